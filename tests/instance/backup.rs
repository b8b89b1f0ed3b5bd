//! Tests WAL archiving and base backups to a bucket, and a manual restore that uses only standard
//! tools.

use std::path::Path;

use domicile::api::privacy_data_store::InstanceRole;
use domicile::api::store_backup::{BackupStatus, WantedBackup};
use domicile::backup::bucket::BackupBucket;
use domicile::backup::erasure_journal::{ErasureJournalEntry, JournalBatch, JournalRow};
use domicile::backup::layout::{self, WalObject, parse_segment_name};
use domicile::backup::wal_summary::WalSummary;
use domicile::shared::encryption::KeyPair;
use domicile::shared::lsn::parse_lsn;
use tokio::process::Command;
use uuid::Uuid;

use crate::fixture::{Fixture, Node, postgres_bin_dir, psql, wait_until};
use crate::minio::Minio;
use crate::subnet::Subnet;

pub const STORE_PREFIX: &str = "n/s/";
/// Size of a WAL segment, in bytes.
pub const WAL_SEGMENT_BYTES: u64 = 4 << 20;

/// Starts MinIO and configures all instances to back up to it. Returns the server and the backup
/// key pair.
async fn start_bucket(fixture: &Fixture, instances: u32) -> (Minio, KeyPair) {
    let minio = Minio::start(&Subnet::new(), 1).await;
    let key = mount_backup_secret(&minio, fixture, instances);
    (minio, key)
}

/// Writes each instance's backup Secret and returns the new backup key pair.
pub fn mount_backup_secret(minio: &Minio, fixture: &Fixture, instances: u32) -> KeyPair {
    let key = KeyPair::new();
    let recipients = format!("2026-01-01 {}\n", key.public);
    for instance in 1..=instances {
        minio.write_backup_secret(STORE_PREFIX, &recipients, &fixture.path(instance, "backup"));
    }
    key
}

/// Waits for the backup lineage to appear in the bucket, and asserts that there is only one.
pub async fn wait_for_lineage(minio: &Minio) -> BackupBucket {
    let mut prefixes = Vec::new();
    wait_until("the bucket has a lineage", async || {
        prefixes = minio
            .bucket(STORE_PREFIX)
            .list_dirs("")
            .await
            .unwrap_or_default();
        !prefixes.is_empty()
    })
    .await;
    assert_eq!(prefixes.len(), 1, "{prefixes:?}");
    minio.bucket(STORE_PREFIX).with_subdir(&prefixes[0])
}

pub async fn archived_wal(lineage: &BackupBucket) -> WalSummary {
    let objects = lineage.list("wal/", "").await.unwrap_or_default();
    WalSummary::from_objects(&objects, WAL_SEGMENT_BYTES)
}

/// Waits until the archive has all WAL written so far. Segments are uploaded in parallel, so the last one may arrive before others.
pub async fn wait_for_archive(node: &Node, lineage: &BackupBucket) {
    let end = node.sql("SELECT pg_current_wal_flush_lsn()").await.unwrap();
    let end = parse_lsn(&end).unwrap();
    wait_until("the WAL is archived", async || {
        let reached = archived_wal(lineage)
            .await
            .end()
            .is_some_and(|(lsn, _)| lsn >= end);
        reached && archive_gap(lineage).await.is_none()
    })
    .await;
}

/// Returns the LSN range of the first gap in the WAL archive.
pub async fn archive_gap(lineage: &BackupBucket) -> Option<(u64, u64)> {
    let objects = lineage.list("wal/", "").await.unwrap();
    // Timeline history files have the same prefix.
    let files = objects.iter().filter_map(|o| WalObject::parse(&o.name));
    let (_, first) = files
        .filter_map(|o| parse_segment_name(&o.file, WAL_SEGMENT_BYTES))
        .min()?;
    WalSummary::from_objects(&objects, WAL_SEGMENT_BYTES).first_gap(first * WAL_SEGMENT_BYTES)
}

pub fn request_backup(fixture: &Fixture, id: &str, instance: &str) {
    fixture.update_store(|store| {
        store.status.as_mut().unwrap().backup = Some(BackupStatus {
            wanted: Some(WantedBackup {
                id: id.into(),
                instance: instance.into(),
            }),
            ..BackupStatus::default()
        });
    });
}

/// Downloads all objects of the lineage, as any S3 client would.
async fn download(lineage: &BackupBucket, dir: &Path) {
    for object in lineage.list("", "").await.unwrap() {
        let bytes = lineage.get(&object.name, 64 << 20).await.unwrap().unwrap();
        let path = dir.join(&object.name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, bytes).unwrap();
    }
}

async fn run_command(binary: &Path, arguments: &[&str]) -> String {
    let output = Command::new(binary).args(arguments).output().await;
    let output = output.unwrap();
    let to_text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{}", to_text(&output.stderr));
    to_text(&output.stdout)
}

#[tokio::test]
#[ignore = "make soak: a base backup, a switchover and a restore"]
async fn manual_restore_recovers_commits_from_two_primaries() {
    let fixture = Fixture::new(2, "Preferred");
    let (minio, key) = start_bucket(&fixture, 2).await;
    let first = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let second = fixture.start(2);
    fixture.wait_for_ready(2).await;
    first
        .app_sql("CREATE TABLE note AS SELECT 'before' AS text")
        .await
        .unwrap();
    let lineage = wait_for_lineage(&minio).await;
    request_backup(&fixture, "20260102T030405Z", "s-2");
    let done_object = "base/20260102T030405Z/done.json";
    wait_until("the base backup is finished", async || {
        lineage.get(done_object, 1 << 20).await.unwrap().is_some()
    })
    .await;
    first
        .app_sql("INSERT INTO note VALUES ('after')")
        .await
        .unwrap();
    let old_timeline = archived_wal(&lineage).await.latest_timeline();
    fixture.wait_for_sync_standbys(&first, &[2]).await;
    first.stop().await;
    // The standby needs the old primary's vote for a majority.
    let _first = fixture.start(1);
    fixture.wait_for_ready(1).await;
    wait_until("the standby is promoted", async || {
        let entry = fixture.instance_status(2);
        entry.role == Some(InstanceRole::Primary) && entry.ready == Some(true)
    })
    .await;
    // Write more than one WAL segment, so that the last one is partial.
    let bulk_insert = "INSERT INTO note SELECT repeat('x', 1000) FROM generate_series(1, 6000)";
    second.app_sql(bulk_insert).await.unwrap();
    second
        .app_sql("INSERT INTO note VALUES ('last')")
        .await
        .unwrap();
    wait_for_archive(&second, &lineage).await;
    assert!(archived_wal(&lineage).await.latest_timeline() > old_timeline);

    let (download_dir, keys, target) = (
        fixture.dir.path().join("copy"),
        fixture.dir.path().join("keys.txt"),
        fixture.dir.path().join("restored"),
    );
    let subject = [("mail", "a@example.org")].into_iter().collect();
    let erased = ErasureJournalEntry {
        subjects: vec![subject],
        rules: Vec::new(),
        ..ErasureJournalEntry::default()
    };
    let row = JournalRow {
        id: Uuid::from_u128(7),
        sealed: erased.encrypt(&key.public).unwrap(),
    };
    let rows = serde_json::to_vec(&JournalBatch {
        rows: vec![row],
        ..JournalBatch::default()
    })
    .unwrap();
    lineage
        .put(&layout::journal_object_path(1, 1), rows)
        .await
        .unwrap();
    download(&lineage, &download_dir).await;
    std::fs::write(&keys, key.private()).unwrap();
    // The restore script is stored in the bucket, next to the backups.
    let script = fixture.dir.path().join("restore-by-hand.sh");
    let text = minio
        .bucket(STORE_PREFIX)
        .get("restore-by-hand.sh", 1 << 20)
        .await;
    std::fs::write(&script, text.unwrap().unwrap()).unwrap();
    let path = |path: &Path| path.to_str().unwrap().to_owned();
    let (download_dir, keys, target_dir) = (path(&download_dir), path(&keys), path(&target));
    let output = run_command(
        Path::new("bash"),
        &[&path(&script), &download_dir, &keys, &target_dir],
    )
    .await;
    assert!(output.contains("1 erasures are in"), "{output}");
    let journal = std::fs::read_to_string(target.join("erased.jsonl")).unwrap();
    let journal: serde_json::Value = serde_json::from_str(&journal).unwrap();
    assert_eq!(journal["id"], Uuid::from_u128(7).to_string());
    assert_eq!(journal["erased"]["people"][0]["mail"], "a@example.org");
    let data = format!("{target_dir}/data");
    let options = format!("-k {target_dir} -p 15439");
    let log_file = format!("{target_dir}/postgres.log");
    let pg_ctl = postgres_bin_dir().join("pg_ctl");
    run_command(
        &pg_ctl,
        &["start", "-w", "-D", &data, "-o", &options, "-l", &log_file],
    )
    .await;
    let conninfo = format!("host={target_dir} port=15439 user=postgres dbname=app");
    let count = "SELECT count(*), string_agg(text, ',') FILTER (WHERE length(text) < 10) FROM note";
    // PostgreSQL accepts connections before it has replayed all WAL.
    wait_until("recovery has finished", async || {
        psql(&conninfo, "SELECT pg_is_in_recovery()")
            .await
            .as_deref()
            == Ok("f")
    })
    .await;
    let found = psql(&conninfo, count).await;
    run_command(&pg_ctl, &["stop", "-w", "-m", "immediate", "-D", &data]).await;
    let output = std::fs::read_to_string(&log_file).unwrap();
    assert_eq!(found.as_deref(), Ok("6003|before,after,last"), "{output}");
}

/// Attestations use this list. Any entry that is not an instance counts as an unauthorized
/// replication client and a residency violation.
#[tokio::test]
#[ignore = "make soak: polls throughout a base backup at low CPU priority"]
async fn own_base_backup_is_not_listed_as_replication_client() {
    let fixture = Fixture::new(1, "Preferred");
    let (minio, _) = start_bucket(&fixture, 1).await;
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let lineage = wait_for_lineage(&minio).await;
    request_backup(&fixture, "20260102T030405Z", "s-1");
    let (mut polls_during_backup, mut listed) = (0, Vec::new());
    let backup_sessions_sql =
        "SELECT count(*) FROM pg_stat_replication WHERE application_name = 'domicile_base_backup'";
    let backup_running = async || node.sql(backup_sessions_sql).await.as_deref() == Ok("1");
    wait_until("the base backup is finished", async || {
        let was_running = backup_running().await;
        let status = node.status().await.unwrap();
        polls_during_backup += u32::from(was_running && backup_running().await);
        listed.extend(status.replication.into_iter().map(|r| r.name));
        let slots = status.slots.unwrap_or_default();
        listed.extend(slots.into_iter().filter(|s| s.active).map(|s| s.name));
        let done_object = "base/20260102T030405Z/done.json";
        lineage.get(done_object, 1 << 20).await.unwrap().is_some()
    })
    .await;
    assert!(
        polls_during_backup > 0,
        "no poll overlapped the base backup"
    );
    assert_eq!(listed, [""; 0]);
    // Another client's base backup is listed, although it uses the same protocol.
    let target_dir = fixture.dir.path().join("taken");
    let mut pg_basebackup = Command::new(postgres_bin_dir().join("pg_basebackup"))
        .args([
            "-h",
            fixture.path(1, "run").to_str().unwrap(),
            "-U",
            "postgres",
        ])
        .args([
            "-p",
            &crate::fixture::PORT.to_string(),
            "--max-rate=1M",
            "-D",
        ])
        .arg(&target_dir)
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    wait_until("pg_basebackup is listed", async || {
        let status = node.status().await.unwrap();
        status.replication.iter().any(|r| r.name == "pg_basebackup")
    })
    .await;
    pg_basebackup.kill().await.unwrap();
}

/// Otherwise a bucket lifecycle rule that expires old objects would delete the metadata that a
/// restore needs to read the rest.
#[tokio::test]
async fn rewrites_lineage_metadata_with_each_daily_key() {
    let fixture = Fixture::new(1, "Preferred");
    let (minio, key) = start_bucket(&fixture, 1).await;
    let _node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let lineage = wait_for_lineage(&minio).await;
    let last_modified = async || {
        let found = lineage
            .list(layout::LINEAGE_FILE, "")
            .await
            .unwrap_or_default();
        found.first().map(|object| object.last_modified)
    };
    wait_until("the lineage metadata exists", async || {
        last_modified().await.is_some()
    })
    .await;
    let (before, content) = (
        last_modified().await,
        lineage.get(layout::LINEAGE_FILE, 1 << 20).await,
    );
    let recipients = format!("2026-01-01 {0}\n2026-01-02 {0}\n", key.public);
    minio.write_backup_secret(STORE_PREFIX, &recipients, &fixture.path(1, "backup"));
    wait_until("the lineage metadata is rewritten", async || {
        last_modified().await > before
    })
    .await;
    assert_eq!(lineage.get(layout::LINEAGE_FILE, 1 << 20).await, content);
}

#[tokio::test]
async fn writes_continue_during_bucket_outage_and_archive_catches_up() {
    let fixture = Fixture::new(1, "Preferred");
    let (mut minio, _) = start_bucket(&fixture, 1).await;
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let lineage = wait_for_lineage(&minio).await;
    wait_for_archive(&node, &lineage).await;
    minio.stop();
    node.app_sql("CREATE TABLE note AS SELECT repeat('x', 1000) FROM generate_series(1, 20000)")
        .await
        .unwrap();
    let failing_metric = "domicile_instance_archive_fails 1";
    wait_until("the metrics report the archive failure", async || {
        node.http_get("/metrics")
            .await
            .unwrap()
            .1
            .contains(failing_metric)
    })
    .await;
    // WAL that is not yet archived must survive checkpoints.
    let write_and_checkpoint = async || {
        for _ in 0..3 {
            node.app_sql("UPDATE note SET repeat = repeat")
                .await
                .unwrap();
            node.sql("CHECKPOINT").await.unwrap();
        }
    };
    write_and_checkpoint().await;
    minio.start_process().await;
    wait_for_archive(&node, &lineage).await;
    // WAL is also retained while backups are suspended for a while: a permission change can take
    // minutes to propagate.
    let file = |name: &str| fixture.path(1, "backup").join(name);
    let bucket_config = std::fs::read(file("place.json")).unwrap();
    let suspension = r#"{"recipient": "age1", "holdLog": "2999-01-01T00:00:00Z"}"#;
    std::fs::write(file("resting.json"), suspension).unwrap();
    std::fs::remove_file(file("place.json")).unwrap();
    wait_until("backups are suspended", async || {
        let suspended = node.sql("SHOW domicile.backups_rest").await;
        suspended.as_deref() == Ok("on")
    })
    .await;
    write_and_checkpoint().await;
    std::fs::write(file("place.json"), bucket_config).unwrap();
    std::fs::remove_file(file("resting.json")).unwrap();
    wait_for_archive(&node, &lineage).await;
    // Without a bucket, the instance drops the slot that retains WAL for archiving.
    let slots = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'domicile_archive'";
    assert_eq!(node.sql(slots).await.as_deref(), Ok("1"));
    std::fs::remove_file(fixture.path(1, "backup/place.json")).unwrap();
    wait_until("the slot is dropped", async || {
        node.sql(slots).await.as_deref() == Ok("0")
    })
    .await;
}

#[tokio::test]
#[ignore = "make soak: takes a base backup at low CPU priority"]
async fn reports_base_backup_failure_on_corrupt_page() {
    let fixture = Fixture::new(1, "Preferred");
    let (_minio, _) = start_bucket(&fixture, 1).await;
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.app_sql(
        "CREATE TABLE note AS SELECT repeat('x', 1000) AS text FROM generate_series(1, 100)",
    )
    .await
    .unwrap();
    node.sql("CHECKPOINT").await.unwrap();
    let data_dir = node.sql("SHOW data_directory").await.unwrap();
    let file = node.app_sql("SELECT pg_relation_filepath('note')").await;
    let file = Path::new(&data_dir).join(file.unwrap());
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[5000] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    let id = "20260102T030405Z";
    request_backup(&fixture, id, "s-1");
    wait_until("the instance reports the failed backup", async || {
        let failed = fixture.instance_status(1).failed_backup;
        failed.is_some_and(|failed| failed.id == id && failed.message.contains("checksum"))
    })
    .await;
}
