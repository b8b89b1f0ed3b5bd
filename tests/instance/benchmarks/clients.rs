//! Benchmarks the pooler's throughput, and its clients' errors and latency during switchovers and
//! failovers (`make bench-clients`), described in docs/dev/benchmark-methods.md.

use std::time::{Duration, Instant};

use domicile::api::privacy_data_store::InstanceRole;
use domicile_test_support::bench_results::{BenchResult, format_table};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::Command;

use super::{is_selected, write_results};
use crate::failover;
use crate::fixture::pooler::{
    FailedStatement, PLAIN_PGBOUNCER_HOST, POOLER_HOST, Pooler, PoolerClients,
    start_plain_pgbouncer,
};
use crate::fixture::writer::connect;
use crate::fixture::{
    DEFAULT_DETECTION_SECONDS, Fixture, Node, PASSWORD, PORT, kill_all, pids_with_children,
    postgres_bin_dir, wait_until,
};
use crate::pooler_failover::switch_over;

/// With this interval, eight clients run about 200 statements per second.
const STATEMENT_INTERVAL: Duration = Duration::from_millis(40);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make bench-clients"]
async fn clients() {
    let option = |name, default: usize| {
        std::env::var(name).map_or(default, |n| n.parse().expect("a number"))
    };
    let (fixture, mut nodes) = failover::start_instances(
        Fixture::new(3, "Required").with_detection_seconds(DEFAULT_DETECTION_SECONDS),
    )
    .await;
    let pooler = Pooler::start(&fixture, 3, 20);
    let ca = std::fs::read(fixture.path(1, "tls/ca.crt")).unwrap();
    wait_until("the pooler accepts clients", async || {
        connect("s-pooler", fixture.address(POOLER_HOST), &ca)
            .await
            .is_some()
    })
    .await;
    let mut results = Vec::new();
    for (case, workload, suffix) in [
        ("throughput", "--skip-some-updates", ""),
        ("reads", "--select-only", "/reads"),
    ] {
        if is_selected(case) {
            for mut row in measure_throughput(&fixture, &nodes, workload, option("PAIRS", 20)).await
            {
                row.name.push_str(suffix);
                results.push(row);
            }
        }
    }
    if is_selected("errors") {
        results.extend(measure_errors(&fixture, &mut nodes, option("RUNS", 200)).await);
    }
    if is_selected("frozen") {
        results.push(measure_frozen_primary(&fixture, &nodes).await);
    }
    pooler.shut_down().await;
    kill_all(nodes.into_iter().flatten()).await;
    assert!(
        !results.is_empty(),
        "CASES are throughput, reads, errors, frozen"
    );
    print!("\n{}", format_table(&results));
    write_results(&results);
}

/// Measures failed statements and the longest wait in alternating switchovers and crashes.
async fn measure_errors(
    fixture: &Fixture,
    nodes: &mut [Option<Node>],
    runs: usize,
) -> [BenchResult; 2] {
    let mut primary = failover::wait_for_primary(nodes, 2).await;
    let (mut errors, mut waits) = (Vec::new(), Vec::new());
    for run in 0..runs {
        failover::reset_table(nodes, primary).await;
        let clients = PoolerClients::start(fixture, STATEMENT_INTERVAL);
        clients.wait_for_statements(50).await;
        let mut primary_lost_at = Instant::now();
        let next = if run % 2 == 0 {
            switch_over(fixture, nodes, primary).await
        } else {
            nodes[primary].take().unwrap().kill().await;
            primary_lost_at = Instant::now();
            let next = failover::wait_for_primary(nodes, 1).await;
            nodes[primary] = Some(fixture.start(u32::try_from(primary).unwrap() + 1));
            failover::wait_for_rejoin(fixture, nodes, primary).await;
            next
        };
        clients.wait_for_statements(50).await;
        let (failed, max_latency) = clients.finish(nodes[next].as_ref().unwrap()).await;
        let avoidable: Vec<_> = failed
            .iter()
            .filter(|f| run % 2 == 0 || f.started_at > primary_lost_at)
            .collect();
        for FailedStatement {
            started_at,
            failed_at,
            message,
        } in &failed
        {
            let [started_at, failed_at] = [started_at, failed_at]
                .map(|at| at.saturating_duration_since(primary_lost_at).as_millis());
            println!("{run}: from {started_at} to {failed_at} ms: {message}");
        }
        println!(
            "{run}: {} failed, {} of them avoidably; the longest wait was {max_latency:?}",
            failed.len(),
            avoidable.len()
        );
        errors.push(avoidable.len() as f64);
        waits.push(max_latency.as_secs_f64());
        primary = next;
    }
    [
        BenchResult::new("errors", "statements", &errors).unwrap(),
        BenchResult::new("wait", "s", &waits).unwrap(),
    ]
}

/// Measures how long a session waits for an error when its primary is frozen.
async fn measure_frozen_primary(fixture: &Fixture, nodes: &[Option<Node>]) -> BenchResult {
    let mut primary = failover::wait_for_primary(nodes, 2).await;
    let mut samples = Vec::new();
    for _ in 0..5 {
        failover::reset_table(nodes, primary).await;
        let clients = PoolerClients::start(fixture, STATEMENT_INTERVAL);
        clients.wait_for_statements(50).await;
        let frozen_at = Instant::now();
        let postmaster = nodes[primary].as_ref().unwrap().postmaster_pid().unwrap();
        for process in pids_with_children(postmaster) {
            let _ = kill(Pid::from_raw(process), Signal::SIGSTOP);
        }
        wait_until("another instance is primary", async || {
            let others = nodes.iter().enumerate().filter(|(n, _)| *n != primary);
            for (_, node) in others {
                let status = node.as_ref().unwrap().status().await;
                if status.is_some_and(|s| s.ready && s.role == InstanceRole::Primary) {
                    return true;
                }
            }
            false
        })
        .await;
        let next = failover::wait_for_rejoin(fixture, nodes, primary).await;
        clients.wait_for_statements(50).await;
        let (failed, _) = clients.finish(nodes[next].as_ref().unwrap()).await;
        let last = failed.iter().map(|f| f.failed_at).max();
        samples.push(last.map_or(0.0, |last| last.duration_since(frozen_at).as_secs_f64()));
        primary = next;
    }
    BenchResult::new("frozen", "s", &samples).unwrap()
}

/// Compares the throughput of the pooler, plain PgBouncer and direct connections.
async fn measure_throughput(
    fixture: &Fixture,
    nodes: &[Option<Node>],
    workload: &str,
    pairs: usize,
) -> [BenchResult; 3] {
    let primary = failover::wait_for_primary(nodes, 2).await;
    let node = nodes[primary].as_ref().unwrap();
    let direct = node.config.address.to_string();
    pgbench(&direct, &["--initialize", "--quiet"]).await;
    let _pgbouncer = start_plain_pgbouncer(fixture, node);
    let ca = std::fs::read(fixture.path(1, "tls/ca.crt")).unwrap();
    wait_until("PgBouncer accepts clients", async || {
        connect("s-pooler", fixture.address(PLAIN_PGBOUNCER_HOST), &ca)
            .await
            .is_some()
    })
    .await;
    let load = ["--no-vacuum", workload, "--client=8", "--time=3"];
    let [pooler, pgbouncer] =
        [POOLER_HOST, PLAIN_PGBOUNCER_HOST].map(|host| fixture.address(host).to_string());
    // Fill both pools, so that no sample includes the logins to PostgreSQL.
    tokio::join!(pgbench(&pooler, &load), pgbench(&pgbouncer, &load));
    let (mut own_ratios, mut pooler_ratios, mut pgbouncer_ratios) =
        (Vec::new(), Vec::new(), Vec::new());
    for pair in 0..pairs {
        let direct_tps = pgbench(&direct, &load).await;
        // Alternate the order, so that a drift in the machine's speed favors neither side.
        let mut rates = [0.0; 2];
        for side in [pair % 2, 1 - pair % 2] {
            rates[side] = pgbench([&pooler, &pgbouncer][side], &load).await;
        }
        let [pooler_tps, pgbouncer_tps] = rates;
        assert!(
            direct_tps * pooler_tps * pgbouncer_tps > 0.0,
            "pgbench reported no rate"
        );
        println!(
            "transactions per second: {pooler_tps:.0} through the pooler, {pgbouncer_tps:.0} through plain PgBouncer, {direct_tps:.0} direct"
        );
        own_ratios.push(pooler_tps / pgbouncer_tps);
        pooler_ratios.push(pooler_tps / direct_tps);
        pgbouncer_ratios.push(pgbouncer_tps / direct_tps);
    }
    [
        ("pooler/own", own_ratios),
        ("pooler/ratio", pooler_ratios),
        ("pgbouncer/ratio", pgbouncer_ratios),
    ]
    .map(|(name, ratios)| BenchResult::new(name, "times", &ratios).unwrap())
}

/// Runs pgbench as the application over TLS and returns the transactions per second.
async fn pgbench(host: &str, arguments: &[&str]) -> f64 {
    let mut command = Command::new(postgres_bin_dir().join("pgbench"));
    let (port, uri) = (PORT, "dbname=app user=app sslmode=require");
    command
        .args(arguments)
        .arg(format!("{uri} host={host} port={port}"))
        .env("PGPASSWORD", PASSWORD)
        // Root's home directory is not readable after dropping privileges.
        .env("HOME", "/");
    let output = command.output().await.unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let stdout = String::from_utf8(output.stdout).unwrap();
    let rate = stdout.lines().find_map(|line| line.strip_prefix("tps = "));
    rate.and_then(|rest| rest.split(' ').next()?.parse().ok())
        .unwrap_or(0.0)
}
