//! Benchmarks errors and latency of clients behind a pooler during switchovers and failovers
//! (`make bench-clients`), described in docs/dev/benchmark-methods.md.

use std::time::{Duration, Instant};

use domicile::api::privacy_data_store::InstanceRole;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::Command;

use super::figures::{Figure, table};
use super::write;
use crate::bed::pooled::{BARE, Clients, Failed, HOST, Pooler, bare};
use crate::bed::writer::connect;
use crate::bed::{Bed, Node, PASSWORD, PORT, bin, until, with_children};
use crate::failover;
use crate::pooler::hand_over;

/// With this interval, eight clients run about 200 statements per second.
const PAUSE: Duration = Duration::from_millis(40);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make bench-clients"]
async fn clients() {
    let runs = std::env::var("RUNS").map_or(200, |n| n.parse().expect("a number"));
    let (bed, mut nodes) = failover::of(Bed::new(3, "Required")).await;
    let mut primary = failover::settled(&nodes, 2).await;
    let pooler = Pooler::start(&bed, 3, 20);
    let ca = std::fs::read(bed.path(1, "tls/ca.crt")).unwrap();
    until("the pooler accepts clients", async || {
        connect("s-pooler", bed.address(HOST), &ca).await.is_some()
    })
    .await;
    let mut all = ratios(&bed, nodes[primary].as_ref().unwrap())
        .await
        .to_vec();

    let (mut errors, mut waits) = (Vec::new(), Vec::new());
    for run in 0..runs {
        failover::table(&nodes, primary).await;
        let clients = Clients::start(&bed, PAUSE);
        clients.until_more(50).await;
        let mut gone = Instant::now();
        let next = if run % 2 == 0 {
            hand_over(&bed, &nodes, primary).await
        } else {
            nodes[primary].take().unwrap().kill().await;
            gone = Instant::now();
            let next = failover::settled(&nodes, 1).await;
            nodes[primary] = Some(bed.start(u32::try_from(primary).unwrap() + 1));
            failover::back(&bed, &nodes, primary).await;
            next
        };
        clients.until_more(50).await;
        let (failed, longest) = clients.finish(nodes[next].as_ref().unwrap()).await;
        let late: Vec<_> = failed
            .iter()
            .filter(|f| run % 2 == 0 || f.begun > gone)
            .collect();
        for Failed {
            begun,
            ended,
            words,
        } in &failed
        {
            let [begun, ended] =
                [begun, ended].map(|at| at.saturating_duration_since(gone).as_millis());
            println!("{run}: from {begun} to {ended} ms: {words}");
        }
        println!(
            "{run}: {} failed, {} of them avoidably; the longest wait was {longest:?}",
            failed.len(),
            late.len()
        );
        errors.push(late.len() as f64);
        waits.push(longest.as_secs_f64());
        primary = next;
    }
    all.push(Figure::new("errors", "statements", &errors).unwrap());
    all.push(Figure::new("wait", "s", &waits).unwrap());
    all.push(frozen(&bed, &nodes, primary).await);
    pooler.end().await;
    failover::stop(nodes).await;
    print!("\n{}", table(&all));
    write(&all);
}

/// Measures how long a session waits for an error when its primary is frozen.
async fn frozen(bed: &Bed, nodes: &[Option<Node>], mut primary: usize) -> Figure {
    let mut took = Vec::new();
    for _ in 0..5 {
        failover::table(nodes, primary).await;
        let clients = Clients::start(bed, PAUSE);
        clients.until_more(50).await;
        let begun = Instant::now();
        let postmaster = nodes[primary].as_ref().unwrap().postmaster().unwrap();
        for process in with_children(postmaster) {
            let _ = kill(Pid::from_raw(process), Signal::SIGSTOP);
        }
        until("another instance is primary", async || {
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
        let next = failover::back(bed, nodes, primary).await;
        clients.until_more(50).await;
        let (failed, _) = clients.finish(nodes[next].as_ref().unwrap()).await;
        let last = failed.iter().map(|f| f.ended).max();
        took.push(last.map_or(0.0, |last| last.duration_since(begun).as_secs_f64()));
        primary = next;
    }
    Figure::new("frozen", "s", &took).unwrap()
}

/// Measures throughput through the pooler and through plain PgBouncer, relative to direct
/// connections. The three alternate.
async fn ratios(bed: &Bed, node: &Node) -> [Figure; 2] {
    let direct = node.config.address.to_string();
    pgbench(&direct, &["--initialize", "--quiet"]).await;
    let _bare = bare(bed, node);
    let ca = std::fs::read(bed.path(1, "tls/ca.crt")).unwrap();
    until("PgBouncer accepts clients", async || {
        connect("s-pooler", bed.address(BARE), &ca).await.is_some()
    })
    .await;
    let load = [
        "--no-vacuum",
        "--skip-some-updates",
        "--client=8",
        "--time=10",
    ];
    let (mut pooler, mut alone) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let without = pgbench(&direct, &load).await;
        let by_pooler = pgbench(&bed.address(HOST).to_string(), &load).await;
        let by_pgbouncer = pgbench(&bed.address(BARE).to_string(), &load).await;
        println!(
            "transactions per second: {by_pooler:.0} through the pooler, {by_pgbouncer:.0} through plain PgBouncer, {without:.0} direct"
        );
        pooler.push(by_pooler / without);
        alone.push(by_pgbouncer / without);
    }
    [("pooler/ratio", pooler), ("pgbouncer/ratio", alone)]
        .map(|(name, ratios)| Figure::new(name, "times", &ratios).unwrap())
}

/// Runs pgbench as the application over TLS and returns the transactions per second.
async fn pgbench(host: &str, arguments: &[&str]) -> f64 {
    let mut command = Command::new(bin().join("pgbench"));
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
    let said = String::from_utf8(output.stdout).unwrap();
    let rate = said.lines().find_map(|line| line.strip_prefix("tps = "));
    rate.and_then(|rest| rest.split(' ').next()?.parse().ok())
        .unwrap_or(0.0)
}
