//! Benchmarks restores: erased data subjects that reappear, restore time, and data loss (RPO).

use std::time::{Duration, Instant};

use domicile::backup::base_backup::RecoveryTarget;
use domicile::shared::lsn::parse_lsn;
use domicile_test_support::bench_results::BenchResult;
use tokio::process::Command;

use super::{BULK_LOAD_SQL, time_base_backup};
use crate::backup::wait_for_archive;
use crate::fixture::{
    DEFAULT_DETECTION_SECONDS, Fixture, Node, PORT, postgres_bin_dir, wait_until,
};
use crate::restore::{
    BackupFixture, create_erasure_journal, current_time_target, erase, erase_all,
};

/// Rounds in the store's history. Each round adds one customer and erases another.
const ROUNDS: usize = 12;
const DEFAULT_TAIL_SECONDS: u32 = 10;
/// Number of data subjects erased between a backup and its restore.
const ERASED_SUBJECTS: i64 = 10_000;

/// Counts erased data subjects that reappear after a PITR, over a history with two failovers, two
/// base backups and a lost ledger.
pub async fn measure_resurrected_subjects(restores: usize) -> BenchResult {
    let fixture = Fixture::new(2, "Preferred").with_detection_seconds(DEFAULT_DETECTION_SECONDS);
    let backups = BackupFixture::new(&fixture, 2).await;
    let mut nodes = [Some(fixture.start(1)), None];
    fixture.wait_for_ready(1).await;
    nodes[1] = Some(fixture.start(2));
    fixture.wait_for_ready(2).await;
    let mut primary = 0;
    let first = nodes[0].as_ref().unwrap();
    let setup_sql = format!(
        "CREATE TABLE customer (id text); INSERT INTO customer SELECT 'gone-' || g FROM generate_series(0, {ROUNDS}) g"
    );
    first.app_sql(&setup_sql).await.unwrap();
    create_erasure_journal(&fixture, first).await;
    let lineage = backups.take_base_backup(&fixture, "s-2").await;
    let mut targets = Vec::new();
    for round in 0..ROUNDS {
        match round {
            3 | 8 => primary = switch_over(&fixture, &mut nodes, primary).await,
            5 => {
                time_base_backup(&fixture, &lineage, "20260202T030405Z").await;
            }
            7 => {
                let node = nodes[primary].as_ref().unwrap();
                let drop_ledger = "DROP DATABASE \"rights-consumers\" WITH (FORCE)";
                node.sql(drop_ledger).await.unwrap();
            }
            _ => {}
        }
        let node = nodes[primary].as_ref().unwrap();
        let insert = format!("INSERT INTO customer VALUES ('kept-{round}')");
        node.app_sql(&insert).await.unwrap();
        let lsn = node
            .sql("SELECT pg_current_wal_insert_lsn()")
            .await
            .unwrap();
        targets.push((RecoveryTarget::Position(parse_lsn(&lsn).unwrap()), round));
        targets.push((current_time_target(node).await, round));
        erase(node, "customer", &format!("gone-{round}")).await;
    }
    targets.push((RecoveryTarget::Latest, ROUNDS - 1));
    wait_for_archive(nodes[primary].as_ref().unwrap(), &lineage).await;

    let mut samples = Vec::new();
    for (recovery_target, round) in targets.iter().cycle().take(restores) {
        let (_fixture, node, record) = backups.restore_and_start(*recovery_target, &[]).await;
        // Customers that were never erased must be restored.
        let kept = "SELECT count(*) FROM customer WHERE id LIKE 'kept-%'";
        let kept = node.app_sql(kept).await.unwrap();
        assert_eq!(
            kept,
            (round + 1).to_string(),
            "{recovery_target:?}: {record:?}"
        );
        let erased_sql = format!(
            "SELECT count(*) FROM customer WHERE id LIKE 'gone-%' AND id <> 'gone-{ROUNDS}'"
        );
        let resurrected: f64 = node.app_sql(&erased_sql).await.unwrap().parse().unwrap();
        if resurrected > 0.0 {
            println!("{resurrected} erased subjects reappeared at {recovery_target:?}: {record:?}");
        }
        samples.push(resurrected);
    }
    BenchResult::new("resurrected", "people", &samples).unwrap()
}

/// Switches over to the other instance and returns its index.
async fn switch_over(fixture: &Fixture, nodes: &mut [Option<Node>; 2], primary: usize) -> usize {
    let next = 1 - primary;
    nodes[primary].take().unwrap().stop().await;
    // The standby needs the old primary's vote for a majority.
    nodes[primary] = Some(fixture.start(if primary == 0 { 1 } else { 2 }));
    let new_primary = nodes[next].as_ref().unwrap();
    wait_until("the standby is promoted", async || {
        new_primary
            .sql("SELECT pg_is_in_recovery()")
            .await
            .as_deref()
            == Ok("f")
            && new_primary.app_sql("SELECT 1").await.is_ok()
    })
    .await;
    fixture
        .wait_for_ready(if primary == 0 { 1 } else { 2 })
        .await;
    next
}

/// Measures the RPO: the seconds between the last commit of a store that is lost entirely and the
/// last commit restored from its bucket.
pub async fn measure_rpo(runs: usize) -> BenchResult {
    let fixture = Fixture::new(1, "Preferred");
    let backups = BackupFixture::new(&fixture, 1).await;
    // The fixture uploads more often than a store does by default.
    let destination = fixture.path(1, "backup/place.json");
    let mut settings: serde_json::Value =
        serde_json::from_slice(&std::fs::read(&destination).unwrap()).unwrap();
    *settings.get_mut("tailSeconds").unwrap() = DEFAULT_TAIL_SECONDS.into();
    std::fs::write(destination, settings.to_string()).unwrap();
    let mut node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let tables = "CREATE TABLE customer AS SELECT 1 AS id; CREATE TABLE beat (at timestamptz DEFAULT clock_timestamp())";
    node.app_sql(tables).await.unwrap();
    backups.take_base_backup(&fixture, "s-1").await;
    let script = fixture.dir.path().join("beat.sql");
    std::fs::write(&script, "INSERT INTO beat DEFAULT VALUES").unwrap();
    let newest = "SELECT extract(epoch FROM max(at)) FROM beat";
    let mut samples = Vec::new();
    for run in 0..runs {
        let mut writer = Command::new(postgres_bin_dir().join("pgbench"));
        writer
            .args(["-n", "-T", "3600", "-R", "200", "-U", "postgres", "-f"])
            .arg(&script)
            .args(["-p", &PORT.to_string(), "-h"])
            .arg(&node.config.run_dir)
            .arg("app")
            .kill_on_drop(true);
        let mut writer = writer.spawn().unwrap();
        // Kill the instance at a different point of the partial WAL upload interval in each run.
        tokio::time::sleep(Duration::from_millis(10_000 + 3_700 * run as u64 % 10_000)).await;
        node.kill().await;
        writer.wait().await.unwrap();
        let (_fixture, restored, _) = backups.restore_and_start(RecoveryTarget::Latest, &[]).await;
        let last_restored: f64 = restored.app_sql(newest).await.unwrap().parse().unwrap();
        // The volume, which a real disaster would destroy too, shows the last commit.
        node = fixture.start(1);
        let mut last_committed = None;
        wait_until("the killed instance accepts queries again", async || {
            let newest = node.app_sql(newest).await;
            last_committed = newest.ok().and_then(|epoch| epoch.parse::<f64>().ok());
            last_committed.is_some()
        })
        .await;
        samples.push(last_committed.unwrap() - last_restored);
    }
    BenchResult::new("lost-seconds", "s", &samples).unwrap()
}

/// Measures the time to restore 1 GB to a point before 10,000 erasures, replay those erasures, and
/// accept writes.
pub async fn measure_restore_time(runs: usize) -> BenchResult {
    let fixture = Fixture::new(1, "Preferred");
    let backups = BackupFixture::new(&fixture, 1).await;
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let setup_sql = format!(
        "CREATE TABLE customer (id text PRIMARY KEY); INSERT INTO customer SELECT g FROM generate_series(0, {ERASED_SUBJECTS}) g"
    );
    node.app_sql(&setup_sql).await.unwrap();
    node.app_sql(BULK_LOAD_SQL).await.unwrap();
    node.app_sql("CREATE INDEX ON big (a); CREATE INDEX ON big (id)")
        .await
        .unwrap();
    create_erasure_journal(&fixture, &node).await;
    let size = "SELECT pg_size_pretty(pg_database_size('app'))";
    println!("the database has {}", node.sql(size).await.unwrap());
    let lineage = backups.take_base_backup(&fixture, "s-1").await;
    let recovery_target = current_time_target(&node).await;
    let names: Vec<String> = (1..=ERASED_SUBJECTS).map(|n| n.to_string()).collect();
    for batch in names.chunks(256) {
        erase_all(&node, "customer", batch).await;
    }
    wait_for_archive(&node, &lineage).await;
    let mut samples = Vec::new();
    for _ in 0..runs {
        let started = Instant::now();
        let (_fixture, restored, record) = backups.restore_and_start(recovery_target, &[]).await;
        let write = "INSERT INTO customer VALUES ('new')";
        restored.app_sql(write).await.unwrap();
        samples.push(started.elapsed().as_secs_f64());
        assert_eq!((record.erased, record.left), (ERASED_SUBJECTS, 0));
        let remaining = restored.app_sql("SELECT count(*) FROM customer").await;
        assert_eq!(remaining.as_deref(), Ok("2"));
    }
    BenchResult::new("restore/latency", "s", &samples).unwrap()
}
