//! Tests WAL archiving and base backups to a bucket, and a manual restore that uses only standard
//! tools.

use std::path::Path;

use domicile::api::privacy_data_store::InstanceRole;
use domicile::api::store_backup::{BackupStatus, WantedBackup};
use domicile::backup::bucket::BackupBucket;
use domicile::backup::erased::{ErasureJournalEntry, JournalRow, JournalBatch};
use domicile::backup::layout::{self, WalObject, parse_lsn, parse_segment_name};
use domicile::backup::log::WalIndex;
use domicile::shared::sealing::KeyPair;
use tokio::process::Command;
use uuid::Uuid;

use crate::bed::{Bed, Node, bin, psql, until};
use crate::minio::Minio;
use crate::subnet::Subnet;

pub const FOLDER: &str = "n/s/";
/// Size of a WAL segment, in bytes.
pub const SEGMENT: u64 = 4 << 20;

/// Starts MinIO and configures all instances to back up to it. Returns the server and the backup
/// key pair.
async fn bucket(bed: &Bed, instances: u32) -> (Minio, KeyPair) {
    let minio = Minio::start(&Subnet::new(), 1).await;
    let key = mount(&minio, bed, instances);
    (minio, key)
}

/// Writes each instance's backup Secret and returns the new backup key pair.
pub fn mount(minio: &Minio, bed: &Bed, instances: u32) -> KeyPair {
    let key = KeyPair::new();
    let recipients = format!("2026-01-01 {}\n", key.public);
    for instance in 1..=instances {
        minio.mount(FOLDER, &recipients, &bed.path(instance, "backup"));
    }
    key
}

/// Waits for the backup lineage to appear in the bucket, and asserts that there is only one.
pub async fn line(minio: &Minio) -> BackupBucket {
    let mut folders = Vec::new();
    until("the bucket has a lineage", async || {
        folders = minio.bucket(FOLDER).list_dirs("").await.unwrap_or_default();
        !folders.is_empty()
    })
    .await;
    assert_eq!(folders.len(), 1, "{folders:?}");
    minio.bucket(FOLDER).with_subdir(&folders[0])
}

pub async fn log(line: &BackupBucket) -> WalIndex {
    let objects = line.list("wal/", "").await.unwrap_or_default();
    WalIndex::new(&objects, SEGMENT)
}

/// Waits until the archive has all WAL written so far. Segments are uploaded in parallel, so the last one may arrive before others.
pub async fn until_archived(node: &Node, line: &BackupBucket) {
    let end = node.sql("SELECT pg_current_wal_flush_lsn()").await.unwrap();
    let end = parse_lsn(&end).unwrap();
    until("the WAL is archived", async || {
        let reached = log(line).await.end().is_some_and(|(at, _)| at >= end);
        reached && gap(line).await.is_none()
    })
    .await;
}

/// Returns the LSN range of the first gap in the WAL archive.
pub async fn gap(line: &BackupBucket) -> Option<(u64, u64)> {
    let objects = line.list("wal/", "").await.unwrap();
    // Timeline history files have the same prefix.
    let files = objects.iter().filter_map(|o| WalObject::parse(&o.name));
    let (_, first) = files.filter_map(|o| parse_segment_name(&o.file, SEGMENT)).min()?;
    WalIndex::new(&objects, SEGMENT).first_gap(first * SEGMENT)
}

pub fn ask_for_backup(bed: &Bed, id: &str, instance: &str) {
    bed.change(|store| {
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
async fn download(line: &BackupBucket, into: &Path) {
    for object in line.list("", "").await.unwrap() {
        let bytes = line.get(&object.name, 64 << 20).await.unwrap().unwrap();
        let path = into.join(&object.name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, bytes).unwrap();
    }
}

async fn run(program: &Path, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().await;
    let output = output.unwrap();
    let said = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{}", said(&output.stderr));
    said(&output.stdout)
}

#[tokio::test]
async fn a_store_comes_back_by_hand_with_commits_of_two_primaries() {
    let bed = Bed::new(2, "Preferred");
    let (minio, key) = bucket(&bed, 2).await;
    let first = bed.start(1);
    bed.until_ready(1).await;
    let second = bed.start(2);
    bed.until_ready(2).await;
    first
        .app_sql("CREATE TABLE note AS SELECT 'before' AS text")
        .await
        .unwrap();
    let line = line(&minio).await;
    ask_for_backup(&bed, "20260102T030405Z", "s-2");
    let done = "base/20260102T030405Z/done.json";
    until("the base backup is finished", async || {
        line.get(done, 1 << 20).await.unwrap().is_some()
    })
    .await;
    first
        .app_sql("INSERT INTO note VALUES ('after')")
        .await
        .unwrap();
    let before = log(&line).await.latest_timeline();
    first.stop().await;
    // The standby needs the old primary's vote for a majority.
    let _first = bed.start(1);
    bed.until_ready(1).await;
    until("the standby is promoted", async || {
        let entry = bed.entry(2);
        entry.role == Some(InstanceRole::Primary) && entry.ready == Some(true)
    })
    .await;
    // Write more than one WAL segment, so that the last one is partial.
    let much = "INSERT INTO note SELECT repeat('x', 1000) FROM generate_series(1, 6000)";
    second.app_sql(much).await.unwrap();
    second
        .app_sql("INSERT INTO note VALUES ('last')")
        .await
        .unwrap();
    until_archived(&second, &line).await;
    assert!(log(&line).await.latest_timeline() > before);

    let (copy, keys, target) = (
        bed.dir.path().join("copy"),
        bed.dir.path().join("keys.txt"),
        bed.dir.path().join("restored"),
    );
    let somebody = [("mail", "a@example.org")].into_iter().collect();
    let erased = ErasureJournalEntry {
        subjects: vec![somebody],
        rules: Vec::new(),
    };
    let row = JournalRow {
        id: Uuid::from_u128(7),
        sealed: erased.encrypt(&key.public).unwrap(),
    };
    let rows = serde_json::to_vec(&JournalBatch { rows: vec![row] }).unwrap();
    line.put(&layout::journal_object_path(1, 1), rows).await.unwrap();
    download(&line, &copy).await;
    std::fs::write(&keys, key.private()).unwrap();
    // The restore script is stored in the bucket, next to the backups.
    let script = bed.dir.path().join("restore-by-hand.sh");
    let text = minio
        .bucket(FOLDER)
        .get("restore-by-hand.sh", 1 << 20)
        .await;
    std::fs::write(&script, text.unwrap().unwrap()).unwrap();
    let path = |path: &Path| path.to_str().unwrap().to_owned();
    let (copy, keys, place) = (path(&copy), path(&keys), path(&target));
    let said = run(Path::new("bash"), &[&path(&script), &copy, &keys, &place]).await;
    assert!(said.contains("1 erasures are in"), "{said}");
    let again = std::fs::read_to_string(target.join("erased.jsonl")).unwrap();
    let again: serde_json::Value = serde_json::from_str(&again).unwrap();
    assert_eq!(again["id"], Uuid::from_u128(7).to_string());
    assert_eq!(again["erased"]["people"][0]["mail"], "a@example.org");
    let data = format!("{place}/data");
    let options = format!("-k {place} -p 15439");
    let log = format!("{place}/postgres.log");
    let control = bin().join("pg_ctl");
    run(
        &control,
        &["start", "-w", "-D", &data, "-o", &options, "-l", &log],
    )
    .await;
    let at = format!("host={place} port=15439 user=postgres dbname=app");
    let count = "SELECT count(*), string_agg(text, ',') FILTER (WHERE length(text) < 10) FROM note";
    // PostgreSQL accepts connections before it has replayed all WAL.
    until("recovery has finished", async || {
        psql(&at, "SELECT pg_is_in_recovery()").await.as_deref() == Ok("f")
    })
    .await;
    let found = psql(&at, count).await;
    run(&control, &["stop", "-w", "-m", "immediate", "-D", &data]).await;
    let said = std::fs::read_to_string(&log).unwrap();
    assert_eq!(found.as_deref(), Ok("6003|before,after,last"), "{said}");
}

/// Attestations use this list. Any entry that is not an instance counts as an unauthorized
/// replication client and a residency violation.
#[tokio::test]
async fn a_stores_own_backup_is_not_listed_among_those_who_take_copies() {
    let bed = Bed::new(1, "Preferred");
    let (minio, _) = bucket(&bed, 1).await;
    let node = bed.start(1);
    bed.until_ready(1).await;
    let line = line(&minio).await;
    ask_for_backup(&bed, "20260102T030405Z", "s-1");
    let (mut looks, mut named) = (0, Vec::new());
    let seen =
        "SELECT count(*) FROM pg_stat_replication WHERE application_name = 'domicile_base_backup'";
    let at_work = async || node.sql(seen).await.as_deref() == Ok("1");
    until("the base backup is finished", async || {
        let before = at_work().await;
        let status = node.status().await.unwrap();
        looks += u32::from(before && at_work().await);
        named.extend(status.replication.into_iter().map(|r| r.name));
        let slots = status.slots.unwrap_or_default();
        named.extend(slots.into_iter().filter(|s| s.active).map(|s| s.name));
        let done = "base/20260102T030405Z/done.json";
        line.get(done, 1 << 20).await.unwrap().is_some()
    })
    .await;
    assert!(looks > 0, "no poll overlapped the base backup");
    assert_eq!(named, [""; 0]);
    // Another client's base backup is listed, although it uses the same protocol.
    let place = bed.dir.path().join("taken");
    let mut taking = Command::new(bin().join("pg_basebackup"))
        .args(["-h", bed.path(1, "run").to_str().unwrap(), "-U", "postgres"])
        .args(["-p", &crate::bed::PORT.to_string(), "--max-rate=1M", "-D"])
        .arg(&place)
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    until("pg_basebackup is listed", async || {
        let status = node.status().await.unwrap();
        status.replication.iter().any(|r| r.name == "pg_basebackup")
    })
    .await;
    taking.kill().await.unwrap();
}

/// Otherwise a bucket lifecycle rule that expires old objects would delete the metadata that a
/// restore needs to read the rest.
#[tokio::test]
async fn what_describes_a_history_is_written_anew_with_each_days_key() {
    let bed = Bed::new(1, "Preferred");
    let (minio, key) = bucket(&bed, 1).await;
    let _node = bed.start(1);
    bed.until_ready(1).await;
    let line = line(&minio).await;
    let written = async || {
        let found = line.list(layout::LINEAGE_FILE, "").await.unwrap_or_default();
        found.first().map(|object| object.last_modified)
    };
    until("the lineage metadata exists", async || written().await.is_some()).await;
    let (before, content) = (written().await, line.get(layout::LINEAGE_FILE, 1 << 20).await);
    let recipients = format!("2026-01-01 {0}\n2026-01-02 {0}\n", key.public);
    minio.mount(FOLDER, &recipients, &bed.path(1, "backup"));
    until("the lineage metadata is rewritten", async || {
        written().await > before
    })
    .await;
    assert_eq!(line.get(layout::LINEAGE_FILE, 1 << 20).await, content);
}

#[tokio::test]
async fn writes_go_on_while_the_bucket_is_away_and_then_all_gets_there() {
    let bed = Bed::new(1, "Preferred");
    let (mut minio, _) = bucket(&bed, 1).await;
    let node = bed.start(1);
    bed.until_ready(1).await;
    let line = line(&minio).await;
    until_archived(&node, &line).await;
    minio.stop();
    node.app_sql("CREATE TABLE note AS SELECT repeat('x', 1000) FROM generate_series(1, 20000)")
        .await
        .unwrap();
    let behind = "domicile_instance_archive_fails 1";
    until("the metrics report the archive failure", async || {
        node.http("/metrics").await.unwrap().1.contains(behind)
    })
    .await;
    // WAL that is not yet archived must survive checkpoints.
    let write_much = async || {
        for _ in 0..3 {
            node.app_sql("UPDATE note SET repeat = repeat")
                .await
                .unwrap();
            node.sql("CHECKPOINT").await.unwrap();
        }
    };
    write_much().await;
    minio.run().await;
    until_archived(&node, &line).await;
    // WAL is also retained while backups are suspended for a while: a permission change can take
    // minutes to propagate.
    let file = |name: &str| bed.path(1, "backup").join(name);
    let place = std::fs::read(file("place.json")).unwrap();
    let resting = r#"{"recipient": "age1", "holdLog": "2999-01-01T00:00:00Z"}"#;
    std::fs::write(file("resting.json"), resting).unwrap();
    std::fs::remove_file(file("place.json")).unwrap();
    until("backups are suspended", async || {
        let rests = node.sql("SHOW domicile.backups_rest").await;
        rests.as_deref() == Ok("on")
    })
    .await;
    write_much().await;
    std::fs::write(file("place.json"), place).unwrap();
    std::fs::remove_file(file("resting.json")).unwrap();
    until_archived(&node, &line).await;
    // Without a bucket, the instance drops the slot that retains WAL for archiving.
    let slots = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'domicile_archive'";
    assert_eq!(node.sql(slots).await.as_deref(), Ok("1"));
    std::fs::remove_file(bed.path(1, "backup/place.json")).unwrap();
    until("the slot is dropped", async || {
        node.sql(slots).await.as_deref() == Ok("0")
    })
    .await;
}

#[tokio::test]
async fn an_instance_with_a_damaged_page_says_that_it_cant_make_base_backups() {
    let bed = Bed::new(1, "Preferred");
    let (_minio, _) = bucket(&bed, 1).await;
    let node = bed.start(1);
    bed.until_ready(1).await;
    node.app_sql(
        "CREATE TABLE note AS SELECT repeat('x', 1000) AS text FROM generate_series(1, 100)",
    )
    .await
    .unwrap();
    node.sql("CHECKPOINT").await.unwrap();
    let folder = node.sql("SHOW data_directory").await.unwrap();
    let file = node.app_sql("SELECT pg_relation_filepath('note')").await;
    let file = Path::new(&folder).join(file.unwrap());
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[5000] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    let id = "20260102T030405Z";
    ask_for_backup(&bed, id, "s-1");
    until("the instance reports the failed backup", async || {
        let failed = bed.entry(1).failed_backup;
        failed.is_some_and(|failed| failed.id == id && failed.message.contains("checksum"))
    })
    .await;
}
