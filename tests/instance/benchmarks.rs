//! Benchmarks of WAL archiving, base backups and restores (`make bench-backup`), described in
//! docs/dev/benchmark-methods.md.
//!
//! Archiving and base backups alternate with the same work done by pgBackRest and `pg_basebackup`.
//! The `clients` module measures how failovers affect clients.

mod clients;
mod lifecycle;
mod pgbackrest;
mod restores;
mod upgrade;

use std::path::Path;

use std::time::{Duration, Instant};

use domicile_test_support::bench_results::{BenchResult, format_table};
use domicile_test_support::bench_run::{is_selected, write_results};
use nix::sys::signal::Signal;
use tokio::process::Command;

use self::pgbackrest::PgBackRest;
use crate::backup::{mount_backup_secret, request_backup, wait_for_lineage};
use crate::fixture::{Fixture, Node, PORT, postgres_bin_dir, wait_until};
use crate::minio::Minio;
use crate::subnet::Subnet;
use domicile::instance::archiving::control::read_status;
use domicile::shared::lsn::parse_lsn;

/// Creates about 700 MiB of rows and a larger amount of WAL, which compresses to a little over half
/// its size.
pub const BULK_LOAD_SQL: &str = "CREATE TABLE big AS SELECT g AS id, md5(g::text) || md5((g + 1)::text) AS a, md5((g * 7)::text) AS b \
    FROM generate_series(1, 5000000) g";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make bench-backup"]
async fn backup() {
    let runs = std::env::var("RUNS").map_or(3, |n| n.parse().expect("a number"));
    let mut results: Vec<BenchResult> = Vec::new();
    if is_selected("archive") {
        results.push(measure_archiving(runs).await);
    }
    if is_selected("base") {
        results.extend(measure_base_backup(runs).await);
    }
    if is_selected("loss") {
        results.push(restores::measure_rpo(runs * 3).await);
    }
    if is_selected("restore") {
        results.push(restores::measure_restore_time(runs).await);
    }
    if is_selected("resurrected") {
        let restores = std::env::var("RESTORES").map_or(100, |n| n.parse().expect("a number"));
        results.push(restores::measure_resurrected_subjects(restores).await);
    }
    assert!(
        !results.is_empty(),
        "CASES are archive, base, loss, restore, resurrected"
    );
    print!("\n{}", format_table(&results));
    write_results(&results);
}

async fn flush_lsn(node: &Node) -> u64 {
    let lsn = node.sql("SELECT pg_current_wal_flush_lsn()").await.unwrap();
    parse_lsn(&lsn).unwrap()
}

/// Measures the throughput of archiving a WAL backlog, relative to pgBackRest's asynchronous push
/// of the same amount.
async fn measure_archiving(runs: usize) -> BenchResult {
    let fixture = Fixture::new(1, "Preferred");
    let minio = Minio::start_tls(&Subnet::new(), 1, &fixture.ca).await;
    let _key = mount_backup_secret(&minio, &fixture, 1);
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let baseline = PgBackRest::start(&minio).await;
    let mut samples = Vec::new();
    for _ in 0..runs {
        // Freeze MinIO to build up a backlog. Archiving resumes as soon as MinIO continues.
        minio.signal(Signal::SIGSTOP);
        let start_lsn = flush_lsn(&node).await;
        node.app_sql(&format!("DROP TABLE IF EXISTS big; {BULK_LOAD_SQL}"))
            .await
            .unwrap();
        let end_lsn = flush_lsn(&node).await;
        minio.signal(Signal::SIGCONT);
        let started = Instant::now();
        // Poll the archiver's state file, because listing the bucket repeatedly would distort the
        // measurement.
        wait_until("the WAL is archived", async || {
            let state = read_status(&node.config.run_dir);
            state.is_some_and(|state| state.archived >= Some(end_lsn))
        })
        .await;
        let domicile_rate = megabytes_per_second(end_lsn - start_lsn, started.elapsed());
        let baseline = baseline.measure_archiving().await;
        println!("WAL archiving: {domicile_rate:.0} MB/s, pgBackRest {baseline:.0}");
        samples.push(domicile_rate / baseline);
    }
    BenchResult::new("archive/ratio", "times", &samples).unwrap()
}

/// Measures a base backup to the bucket relative to `pg_basebackup` to a directory, and the effect
/// of each on commit throughput.
async fn measure_base_backup(runs: usize) -> [BenchResult; 3] {
    let fixture = Fixture::new(1, "Preferred");
    let minio = Minio::start_tls(&Subnet::new(), 1, &fixture.ca).await;
    let _key = mount_backup_secret(&minio, &fixture, 1);
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let lineage = wait_for_lineage(&minio).await;
    node.app_sql(BULK_LOAD_SQL).await.unwrap();
    let (mut ratios, mut commit_ratios, mut baseline_commit_ratios) =
        (Vec::new(), Vec::new(), Vec::new());
    pgbench(&node, &["-i", "-q"]).await;
    for run in 0..runs {
        let dir = fixture.dir.path().join("copy");
        let started = Instant::now();
        run_pg_basebackup(&node, &dir).await;
        let baseline = started.elapsed();
        std::fs::remove_dir_all(&dir).unwrap();
        let backup_time =
            time_base_backup(&fixture, &lineage, &format!("20260101T0000{run:02}Z")).await;
        println!("base backup: {backup_time:?}, pg_basebackup {baseline:?}");
        ratios.push(baseline.as_secs_f64() / backup_time.as_secs_f64());
        // Run the load for as long as one base backup takes.
        let seconds = backup_time.as_secs().max(3).to_string();
        let load = ["-T", seconds.as_str(), "-c", "4"];
        let idle_tps = pgbench(&node, &load).await;
        let id = format!("20260102T0000{run:02}Z");
        let (backup_tps, _) = tokio::join!(
            pgbench(&node, &load),
            time_base_backup(&fixture, &lineage, &id)
        );
        // `pg_basebackup` finishes sooner, so repeat it until the load ends.
        let backup_loop = async {
            loop {
                run_pg_basebackup(&node, &dir).await;
                std::fs::remove_dir_all(&dir).unwrap();
            }
        };
        let baseline: f64 = tokio::select! {
            rate = pgbench(&node, &load) => rate,
            never = backup_loop => never,
        };
        let _ = std::fs::remove_dir_all(&dir);
        println!(
            "commits per second: {backup_tps:.0}, during pg_basebackup {baseline:.0}, without a backup {idle_tps:.0}"
        );
        commit_ratios.push(backup_tps / idle_tps);
        baseline_commit_ratios.push(baseline / idle_tps);
    }
    [
        BenchResult::new("base/ratio", "times", &ratios).unwrap(),
        BenchResult::new("commit/ratio", "times", &commit_ratios).unwrap(),
        BenchResult::new("commit/pg_basebackup", "times", &baseline_commit_ratios).unwrap(),
    ]
}

pub async fn time_base_backup(
    fixture: &Fixture,
    lineage: &domicile::backup::bucket::BackupBucket,
    id: &str,
) -> Duration {
    let started = Instant::now();
    request_backup(fixture, id, "s-1");
    let done_object = format!("base/{id}/done.json");
    wait_until("the base backup is finished", async || {
        lineage.get(&done_object, 1 << 20).await.unwrap().is_some()
    })
    .await;
    started.elapsed()
}

async fn run_pg_basebackup(node: &Node, dir: &Path) {
    let mut command = Command::new(postgres_bin_dir().join("pg_basebackup"));
    command
        .args(["-X", "none", "-c", "fast", "-U", "postgres", "-D"])
        .arg(dir)
        .args(["-p", &PORT.to_string(), "-h"])
        .arg(&node.config.run_dir)
        .kill_on_drop(true);
    assert!(command.status().await.unwrap().success());
}

/// Runs pgbench and returns the transactions per second.
async fn pgbench(node: &Node, arguments: &[&str]) -> f64 {
    let mut command = Command::new(postgres_bin_dir().join("pgbench"));
    command
        .args(arguments)
        .args(["-U", "postgres", "-p", &PORT.to_string(), "-h"])
        .arg(&node.config.run_dir)
        .arg("postgres");
    let output = command.output().await.unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    let rate = stdout.lines().find_map(|line| line.strip_prefix("tps = "));
    let rate = rate.and_then(|rest| rest.split(' ').next()?.parse().ok());
    rate.unwrap_or(0.0)
}

#[allow(clippy::cast_precision_loss, reason = "the rate is only displayed")]
fn megabytes_per_second(bytes: u64, elapsed: Duration) -> f64 {
    bytes as f64 / 1e6 / elapsed.as_secs_f64()
}
