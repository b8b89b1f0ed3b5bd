//! Benchmarks of WAL archiving, base backups and restores (`make bench-backup`), described in
//! docs/dev/benchmark-methods.md.
//!
//! Archiving and base backups alternate with the same work done by pgBackRest and `pg_basebackup`.
//! The `clients` module measures how failovers affect clients.

mod clients;
#[path = "../../e2e/src/figures.rs"]
#[allow(dead_code, reason = "the e2e benchmarks use the rest")]
mod figures;
mod pgbackrest;
mod restores;

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use tokio::process::Command;

use self::figures::Figure;
use self::pgbackrest::PgBackRest;
use crate::backup::{ask_for_backup, line, mount};
use crate::bed::{Bed, Node, PORT, bin, until};
use crate::minio::Minio;
use crate::subnet::Subnet;
use domicile::backup::layout::parse_lsn;
use domicile::instance::archiving::orders::read_status;

/// The results file named by `DOMICILE_FIGURES`, which scripts/bench sets.
static FIGURES: OnceLock<File> = OnceLock::new();

/// Opens the results file before the process drops root privileges. Returns whether a benchmark is
/// running.
pub fn prepare() -> bool {
    let Some(path) = std::env::var_os("DOMICILE_FIGURES") else {
        return false;
    };
    let file =
        File::create(&path).unwrap_or_else(|e| panic!("failed to create {}: {e}", path.display()));
    FIGURES.set(file).unwrap();
    true
}

/// Creates about 700 MiB of rows and a larger amount of WAL, which compresses to a little over half
/// its size.
pub const FILL: &str = "CREATE TABLE big AS SELECT g AS id, md5(g::text) || md5((g + 1)::text) AS a, md5((g * 7)::text) AS b \
    FROM generate_series(1, 5000000) g";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make bench-backup"]
async fn backup() {
    let cases = std::env::var("CASES").unwrap_or_default();
    let wanted = |case: &str| cases.is_empty() || cases.split([',', ' ']).any(|c| c == case);
    let runs = std::env::var("RUNS").map_or(3, |n| n.parse().expect("a number"));
    let mut all: Vec<Figure> = Vec::new();
    if wanted("archive") {
        all.push(archive_ratio(runs).await);
    }
    if wanted("base") {
        all.extend(base_ratio(runs).await);
    }
    if wanted("loss") {
        all.push(restores::lost_seconds(runs * 3).await);
    }
    if wanted("restore") {
        all.push(restores::restore_latency(runs).await);
    }
    if wanted("resurrected") {
        let restores = std::env::var("RESTORES").map_or(100, |n| n.parse().expect("a number"));
        all.push(restores::resurrected(restores).await);
    }
    assert!(
        !all.is_empty(),
        "CASES are archive, base, loss, restore, resurrected"
    );
    print!("\n{}", figures::table(&all));
    write(&all);
}

/// Writes the results as JSON for scripts/bench.
fn write(all: &[Figure]) {
    if let Some(mut file) = FIGURES.get() {
        let json = serde_json::to_string_pretty(all).unwrap();
        writeln!(file, "{json}").unwrap();
    }
}

async fn position(node: &Node) -> u64 {
    let at = node.sql("SELECT pg_current_wal_flush_lsn()").await.unwrap();
    parse_lsn(&at).unwrap()
}

/// Measures the throughput of archiving a WAL backlog, relative to pgBackRest's asynchronous push
/// of the same amount.
async fn archive_ratio(runs: usize) -> Figure {
    let bed = Bed::new(1, "Preferred");
    let minio = Minio::start_tls(&Subnet::new(), 1, &bed.authority).await;
    let _key = mount(&minio, &bed, 1);
    let node = bed.start(1);
    bed.until_ready(1).await;
    let theirs = PgBackRest::start(&minio).await;
    let mut samples = Vec::new();
    for _ in 0..runs {
        // Freeze MinIO to build up a backlog. Archiving resumes as soon as MinIO continues.
        minio.signal(Signal::SIGSTOP);
        let begin = position(&node).await;
        node.app_sql(&format!("DROP TABLE IF EXISTS big; {FILL}"))
            .await
            .unwrap();
        let end = position(&node).await;
        minio.signal(Signal::SIGCONT);
        let begun = Instant::now();
        // Poll the archiver's state file, because listing the bucket repeatedly would distort the
        // measurement.
        until("the WAL is archived", async || {
            let state = read_status(&node.config.run_dir);
            state.is_some_and(|state| state.archived >= Some(end))
        })
        .await;
        let ours = rate(end - begin, begun.elapsed());
        let theirs = theirs.archive().await;
        println!("WAL archiving: {ours:.0} MB/s, pgBackRest {theirs:.0}");
        samples.push(ours / theirs);
    }
    Figure::new("archive/ratio", "times", &samples).unwrap()
}

/// Measures a base backup to the bucket relative to `pg_basebackup` to a directory, and the effect
/// of each on commit throughput.
async fn base_ratio(runs: usize) -> [Figure; 3] {
    let bed = Bed::new(1, "Preferred");
    let minio = Minio::start_tls(&Subnet::new(), 1, &bed.authority).await;
    let _key = mount(&minio, &bed, 1);
    let node = bed.start(1);
    bed.until_ready(1).await;
    let line = line(&minio).await;
    node.app_sql(FILL).await.unwrap();
    let (mut ratios, mut commits, mut beside_theirs) = (Vec::new(), Vec::new(), Vec::new());
    pgbench(&node, &["-i", "-q"]).await;
    for run in 0..runs {
        let folder = bed.dir.path().join("copy");
        let begun = Instant::now();
        local_copy(&node, &folder).await;
        let theirs = begun.elapsed();
        std::fs::remove_dir_all(&folder).unwrap();
        let ours = base(&bed, &line, &format!("20260101T0000{run:02}Z")).await;
        println!("base backup: {ours:?}, pg_basebackup {theirs:?}");
        ratios.push(theirs.as_secs_f64() / ours.as_secs_f64());
        // Run the load for as long as one base backup takes.
        let seconds = ours.as_secs().max(3).to_string();
        let load = ["-T", seconds.as_str(), "-c", "4"];
        let alone = pgbench(&node, &load).await;
        let id = format!("20260102T0000{run:02}Z");
        let (beside, _) = tokio::join!(pgbench(&node, &load), base(&bed, &line, &id));
        // `pg_basebackup` finishes sooner, so repeat it until the load ends.
        let copies = async {
            loop {
                local_copy(&node, &folder).await;
                std::fs::remove_dir_all(&folder).unwrap();
            }
        };
        let theirs: f64 = tokio::select! {
            rate = pgbench(&node, &load) => rate,
            never = copies => never,
        };
        let _ = std::fs::remove_dir_all(&folder);
        println!(
            "commits per second: {beside:.0}, during pg_basebackup {theirs:.0}, without a backup {alone:.0}"
        );
        commits.push(beside / alone);
        beside_theirs.push(theirs / alone);
    }
    [
        Figure::new("base/ratio", "times", &ratios).unwrap(),
        Figure::new("commit/ratio", "times", &commits).unwrap(),
        Figure::new("commit/pg_basebackup", "times", &beside_theirs).unwrap(),
    ]
}

pub async fn base(bed: &Bed, line: &domicile::backup::bucket::BackupBucket, id: &str) -> Duration {
    let begun = Instant::now();
    ask_for_backup(bed, id, "s-1");
    let done = format!("base/{id}/done.json");
    until("the base backup is finished", async || {
        line.get(&done, 1 << 20).await.unwrap().is_some()
    })
    .await;
    begun.elapsed()
}

async fn local_copy(node: &Node, folder: &Path) {
    let mut command = Command::new(bin().join("pg_basebackup"));
    command
        .args(["-X", "none", "-c", "fast", "-U", "postgres", "-D"])
        .arg(folder)
        .args(["-p", &PORT.to_string(), "-h"])
        .arg(&node.config.run_dir)
        .kill_on_drop(true);
    assert!(command.status().await.unwrap().success());
}

/// Runs pgbench and returns the transactions per second.
async fn pgbench(node: &Node, arguments: &[&str]) -> f64 {
    let mut command = Command::new(bin().join("pgbench"));
    command
        .args(arguments)
        .args(["-U", "postgres", "-p", &PORT.to_string(), "-h"])
        .arg(&node.config.run_dir)
        .arg("postgres");
    let output = command.output().await.unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    let rate = said.lines().find_map(|line| line.strip_prefix("tps = "));
    let rate = rate.and_then(|rest| rest.split(' ').next()?.parse().ok());
    rate.unwrap_or(0.0)
}

#[allow(clippy::cast_precision_loss, reason = "the rate is only displayed")]
fn rate(bytes: u64, took: Duration) -> f64 {
    bytes as f64 / 1e6 / took.as_secs_f64()
}
