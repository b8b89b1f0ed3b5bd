//! Benchmarks of imports and upgrades, and of backups and restores at a larger size (`make bench-lifecycle`).

#![allow(clippy::cast_precision_loss, reason = "the values are only displayed")]

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use domicile::api::privacy_data_store::{ImportPhase, ImportStage};
use domicile::backup::base_backup::RecoveryTarget;
use domicile::backup::bucket::BackupBucket;
use domicile::backup::wal_listing::WalListing;
use domicile_test_support::bench_run::{Samples, env_or, is_selected};
use serde_json::json;
use tokio::process::Command;

use super::pgbackrest::{PgBackRest, run_checked};
use super::time_base_backup;
use crate::backup::{WAL_SEGMENT_BYTES, wait_for_archive};
use crate::fixture::{Fixture, Node, PASSWORD, pids_with_children, psql, wait_until};
use crate::import::faults::{Application, Fault, LOAD_TABLE_SQL, STEPS, import_with_fault};
use crate::import::source::Source;
use crate::large_archive::{PAGE_LATENCY, simulate_archive, time_key_expiry};
use crate::minio::Minio;
use crate::restore::fixture::BackupFixture;
use crate::restore::{create_erasure_journal, current_time_target};
use crate::servers::temp_dir;
use crate::subnet::Subnet;
use crate::unreliable_proxy::{CHUNK_BYTES, UnreliableProxy};

const TABLE_MIB: u32 = 256;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make bench-lifecycle"]
async fn lifecycle() {
    let (runs, mut samples) = (env_or("RUNS", 3), Samples::default());
    if is_selected("offline") || is_selected("online") {
        Box::pin(measure_imports(runs, &mut samples)).await;
    }
    if is_selected("lost") {
        for (step, fault) in STEPS.into_iter().flat_map(|step| {
            [Fault::Failover, Fault::Switchover, Fault::SourceCrash].map(|fault| (step, fault))
        }) {
            let (wrong, erased) = Box::pin(import_with_fault(step, fault)).await;
            samples.add("import/lost", "rows", wrong as f64);
            samples.add("import/erased", "rows", erased as f64);
        }
    }
    if is_selected("backup") || is_selected("resent") || is_selected("pitr") {
        Box::pin(measure_backups(runs, &mut samples)).await;
    }
    Box::pin(super::upgrade::measure(runs, &mut samples)).await;
    if is_selected("archive") {
        let minio = Minio::start(&Subnet::new(), 1).await;
        let (bucket, _) = simulate_archive(&minio, PAGE_LATENCY).await;
        samples.add(
            "archive/resume",
            "s",
            seconds(async {
                WalListing::read_tail(&bucket, WAL_SEGMENT_BYTES)
                    .await
                    .unwrap()
            })
            .await,
        );
        samples.add(
            "archive/key-expiry",
            "s",
            Box::pin(time_key_expiry(3000)).await.as_secs_f64(),
        );
    }
}

pub(super) async fn seconds<T>(work: impl Future<Output = T>) -> f64 {
    let started_at = Instant::now();
    Box::pin(work).await;
    started_at.elapsed().as_secs_f64()
}

/// Adds tables until the database has about `mib`.
pub(super) async fn grow_to(conninfo: &str, mib: u32) {
    for table in 0..mib.div_ceil(TABLE_MIB) {
        let sql = format!(
            "CREATE TABLE IF NOT EXISTS t{table} AS SELECT g AS id, md5(g || 'a{table}') AS token, 'customer-' || g || '@example.org' AS email, \
             to_timestamp(g) AS created_at, jsonb_build_object('plan', g % 7, 'note', md5(g || 'b{table}')) AS profile FROM generate_series(1, 1350000) g; \
             CREATE UNIQUE INDEX IF NOT EXISTS i{table} ON t{table} (id); ALTER TABLE t{table} ALTER id SET NOT NULL, REPLICA IDENTITY USING INDEX i{table}"
        );
        psql(conninfo, &sql).await.unwrap();
    }
    psql(conninfo, "VACUUM (ANALYZE)").await.unwrap();
    println!(
        "the database has {}",
        psql(
            conninfo,
            "SELECT pg_size_pretty(pg_database_size(current_database()))"
        )
        .await
        .unwrap()
    );
}

/// Returns a store with the default parameters.
pub(super) fn new_store(instances: u32) -> Fixture {
    let fixture = Fixture::new(
        instances,
        if instances > 1 {
            "Required"
        } else {
            "Preferred"
        },
    );
    fixture.set_parameters(&[]);
    fixture.update_store(|store| {
        store.spec.storage = serde_json::from_value(json!({"size": "20Gi"})).unwrap();
    });
    fixture
}

pub(super) async fn start_instances(fixture: &Fixture) -> [Node; 3] {
    let nodes = [1, 2, 3].map(|instance| fixture.start(instance));
    fixture.wait_for_sync_standbys(&nodes[0], &[2, 3]).await;
    fixture.wait_for_ready(1).await;
    nix::unistd::sync();
    nodes
}

async fn measure_imports(runs: u32, samples: &mut Samples) {
    const DUMP_AND_RESTORE: &str =
        r#"pg_dump -j2 -Fd -Z1 --no-sync -f dump "$FROM" && pg_restore -j2 -d "$TO" dump"#;
    const PGCOPYDB: &str = r#"pgcopydb clone --dir "$PWD/work" --table-jobs 2 --index-jobs 2 --source "$FROM" --target "$TO""#;
    let source = Source::start(&new_store(1), "").await;
    source.sql("app", LOAD_TABLE_SQL).await.unwrap();
    grow_to(&source.uri("app"), env_or("IMPORT_MIB", 5120)).await;
    for _ in 0..runs {
        if is_selected("offline") {
            let own = Box::pin(time_import(&source, "Offline")).await;
            samples.add("import/time", "s", own);
            for (row, script) in [
                ("import/ratio", DUMP_AND_RESTORE),
                ("import/pgcopydb", PGCOPYDB),
            ] {
                let (fixture, dir, mut shell) = (new_store(3), temp_dir(), Command::new("sh"));
                let nodes = start_instances(&fixture).await;
                shell
                    .args(["-c", script])
                    .current_dir(dir.path())
                    .env("HOME", dir.path())
                    .env(
                        "PATH",
                        format!("{}:/usr/bin:/bin", fixture.bin_dir.display()),
                    )
                    .env("PGPASSWORD", PASSWORD)
                    .env("FROM", source.uri("app"))
                    .env("TO", crate::import::admin_conninfo(&nodes[0]));
                samples.add(row, "times", own / seconds(run_checked(&mut shell)).await);
            }
        }
        if is_selected("online") {
            samples.add(
                "import/gap",
                "s",
                Box::pin(time_import(&source, "Online")).await,
            );
        }
    }
}

/// Returns the seconds for which neither side accepts writes.
async fn time_import(source: &Source, mode: &str) -> f64 {
    let fixture = new_store(3);
    source.import_into(&fixture, json!({"mode": mode, "verify": "AfterOpen"}));
    let nodes = start_instances(&fixture).await;
    fixture.wait_for_phase(ImportPhase::Checked).await;
    let gap = if mode == "Online" {
        let application = Application::start(&fixture, source);
        fixture.import_until(ImportStage::Synchronized);
        fixture.wait_for_phase(ImportPhase::Synchronized).await;
        fixture.import_until(ImportStage::CutOver);
        let (wrong, seen) = application.finish(&nodes[0]).await;
        assert_eq!(wrong, 0);
        (seen.first_at_store.unwrap() - seen.last_at_source.unwrap()).as_secs_f64()
    } else {
        fixture.import_until(ImportStage::CutOver);
        seconds(fixture.wait_for_import(|status| ImportPhase::OPEN.contains(&status.phase))).await
    };
    fixture.wait_for_phase(ImportPhase::Completed).await;
    source
        .sql("importer", "CALL domicile_import.cancel(force => true)")
        .await
        .unwrap();
    gap
}

/// Returns the largest value that `measure` has during `work`.
async fn peak<T>(measure: impl Fn() -> f64, work: impl Future<Output = T>) -> f64 {
    let (mut peak, mut work) = (0.0, Box::pin(work));
    while tokio::time::timeout(Duration::from_millis(200), &mut work)
        .await
        .is_err()
    {
        peak = measure().max(peak);
    }
    peak
}

/// Returns the heap of this process, which runs the instance manager, and of the archiver.
fn manager_mib() -> f64 {
    let statuses = pids_with_children(std::process::id().try_into().unwrap())
        .into_iter()
        .filter_map(|pid| std::fs::read_to_string(format!("/proc/{pid}/status")).ok());
    let own = statuses.filter(|status| {
        !status.starts_with("Name:\tpostgres") && !status.starts_with("Name:\tminio")
    });
    own.filter_map(|status| {
        status
            .split_once("RssAnon:")?
            .1
            .split_whitespace()
            .next()?
            .parse::<f64>()
            .ok()
    })
    .sum::<f64>()
        / 1024.0
}

fn used_kib(dir: &Path) -> f64 {
    let output = std::process::Command::new("du")
        .arg("-sk")
        .arg(dir)
        .output()
        .unwrap()
        .stdout;
    String::from_utf8_lossy(&output)
        .split('\t')
        .next()
        .unwrap()
        .parse()
        .unwrap()
}

async fn delete_prefix(bucket: &BackupBucket, prefix: &str) {
    let names = Vec::from_iter(
        bucket
            .list(prefix, "")
            .await
            .unwrap()
            .into_iter()
            .map(|object| object.name),
    );
    for names in names.chunks(500) {
        bucket.delete(names).await.unwrap();
    }
}

/// Replaces the base backup, to save disk space, and returns the seconds that the new one took.
async fn back_up(fixture: &Fixture, lineage: &BackupBucket) -> f64 {
    delete_prefix(lineage, "base/").await;
    nix::unistd::sync();
    time_base_backup(
        fixture,
        lineage,
        &jiff::Timestamp::now()
            .strftime("%Y%m%dT%H%M%SZ")
            .to_string(),
    )
    .await
    .as_secs_f64()
}

async fn restore(backups: &BackupFixture) -> f64 {
    let destination = new_store(1);
    nix::unistd::sync();
    seconds(async {
        backups
            .restore(&destination, RecoveryTarget::Latest, &[])
            .await
            .unwrap()
    })
    .await
}

async fn measure_backups(runs: u32, samples: &mut Samples) {
    let fixture = new_store(1);
    let minio = Minio::start_tls(&Subnet::new(), 1, &fixture.ca).await;
    let mut backups = BackupFixture::in_bucket(&minio, &fixture, 1);
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.app_sql("CREATE TABLE customer (id text PRIMARY KEY)")
        .await
        .unwrap();
    create_erasure_journal(&fixture, &node).await;
    let (lineage, mib) = (
        backups.wait_for_lineage().await,
        env_or("BACKUP_MIB", 10240),
    );
    for (row, mib) in [("backup/memory-small", mib / 10), ("backup/memory", mib)] {
        grow_to(&node.app_conninfo(""), mib).await;
        wait_for_archive(&node, &lineage).await;
        samples.add(
            row,
            "MiB",
            peak(manager_mib, back_up(&fixture, &lineage)).await,
        );
    }
    for _ in (0..runs).filter(|_| is_selected("backup")) {
        let own = [back_up(&fixture, &lineage).await, restore(&backups).await];
        let baseline = PgBackRest::time_backup_and_restore(&minio, &node).await;
        delete_prefix(&minio.bucket(""), "pgbackrest/").await;
        for (name, (own, baseline)) in ["backup", "restore"]
            .into_iter()
            .zip(own.into_iter().zip(baseline))
        {
            samples.add(&format!("{name}/time"), "s", own);
            samples.add(
                &format!("{name}/ratio"),
                "times",
                own / baseline.as_secs_f64(),
            );
        }
    }
    if is_selected("pitr") {
        let (target, destination) = (current_time_target(&node).await, new_store(1));
        node.app_sql("INSERT INTO customer VALUES ('later')")
            .await
            .unwrap();
        wait_for_archive(&node, &lineage).await;
        let used = peak(|| used_kib(destination.dir.path()), async {
            backups.restore(&destination, target, &[]).await.unwrap()
        })
        .await;
        samples.add(
            "restore/peak-disk",
            "times",
            used / used_kib(&node.config.volume.join("data/base")),
        );
    }
    if is_selected("resent") {
        let proxy = UnreliableProxy::start(&minio).await;
        backups.access = proxy.access.clone();
        backups.mount_backup_secret(&fixture, 1);
        wait_until("the archiver uses the proxy", async || {
            proxy.traffic.bytes.load(Relaxed) > 0
        })
        .await;
        samples.add(
            "backup/resent",
            "times",
            Box::pin(resent_ratio(&proxy, async || {
                back_up(&fixture, &lineage).await
            }))
            .await,
        );
        samples.add(
            "restore/resent",
            "times",
            Box::pin(resent_ratio(&proxy, async || restore(&backups).await)).await,
        );
    }
}

async fn resent_ratio(proxy: &UnreliableProxy, transfer: impl AsyncFn() -> f64) -> f64 {
    let traffic = &proxy.traffic;
    traffic.bytes.store(0, Relaxed);
    transfer().await;
    let undisturbed = traffic.bytes.swap(0, Relaxed);
    traffic.reset_every.store(100 * CHUNK_BYTES, Relaxed);
    tokio::join!(
        transfer(),
        proxy.interrupt_after(undisturbed / 3, Duration::from_secs(120))
    );
    traffic.reset_every.store(0, Relaxed);
    traffic.bytes.load(Relaxed) as f64 / undisturbed as f64
}
