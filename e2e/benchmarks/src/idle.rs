//! Benchmarks the CPU and memory usage of idle instance managers.
//!
//! Measures the release binary in the pods of a store that has no clients. PostgreSQL's own usage
//! is not counted.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use domicile_test_support::bench_results::{BenchResult, publish};
use domicile_test_support::harness::Harness;

use crate::processes::{ProcessUsage, domicile_processes};

/// Time for a new store to finish its initial checkpoints, reports and attestations after it
/// becomes ready.
const SETTLE_TIME: Duration = Duration::from_secs(30);

fn manager_processes() -> Result<BTreeMap<i32, ProcessUsage>> {
    let mut processes = domicile_processes()?;
    processes.retain(|p| ["instance", "watchdog"].contains(&p.command.as_str()));
    Ok(processes.into_iter().map(|p| (p.pid, p)).collect())
}

/// Samples the instance managers and watchdogs of a three-instance store `runs` times, for
/// `run_duration` each. Fails if one of these processes starts or exits during a run.
pub async fn bench(runs: usize, run_duration: Duration) -> Result<()> {
    let harness = Harness::attach().await?;
    ensure!(
        manager_processes()?.is_empty(),
        "other stores are running on this machine; remove them first (make down)"
    );
    let scope = harness.fresh_namespace("bench-idle").await?;
    scope
        .apply(&scope.store_manifest("idle", &[("us-west", 2), ("us-east", 1)], |_| {}))
        .await?;
    scope.wait_for_ready("idle").await?;
    tokio::time::sleep(SETTLE_TIME).await;

    let mut samples: BTreeMap<String, Vec<f64>> = BTreeMap::new();
    for run in 1..=runs {
        let (before, start) = (manager_processes()?, Instant::now());
        tokio::time::sleep(run_duration).await;
        let (after, elapsed) = (manager_processes()?, start.elapsed());
        ensure!(
            before.keys().eq(after.keys()),
            "run {run}: processes started or exited during the measurement, so the store was not idle"
        );
        for (pid, process) in &after {
            let cpu_time = process.cpu_time.saturating_sub(before[pid].cpu_time);
            let percent = 100.0 * cpu_time.as_secs_f64() / elapsed.as_secs_f64();
            let mut add = |metric: &str, value| {
                let name = format!("{metric}/{}", process.command);
                samples.entry(name).or_default().push(value);
            };
            add("processor", percent);
            add("memory", process.rss_mib);
        }
        println!("run {run}: {} processes", after.len());
    }
    let to_metric = |(name, values): (&String, &Vec<f64>)| {
        let unit = if name.starts_with("memory/") {
            "MiB"
        } else {
            "% of a core"
        };
        BenchResult::new(name, unit, values)
    };
    let metrics = samples.iter().map(to_metric).collect::<Result<Vec<_>>>()?;
    publish("idle", &metrics)?;
    scope.remove().await
}
