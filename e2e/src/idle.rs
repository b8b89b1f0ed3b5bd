//! Benchmarks the CPU and memory usage of idle instance managers.
//!
//! Measures the release binary in the pods of a store that has no clients. PostgreSQL's own usage
//! is not counted.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::figures::{Figure, publish};
use crate::harness::Harness;
use crate::processes::{Process, ours};

/// Time for a new store to finish its initial checkpoints, reports and attestations after it
/// becomes ready.
const SETTLE: Duration = Duration::from_secs(30);

fn watched() -> Result<BTreeMap<i32, Process>> {
    let mut all = ours()?;
    all.retain(|p| ["instance", "watchdog"].contains(&p.command.as_str()));
    Ok(all.into_iter().map(|p| (p.pid, p)).collect())
}

/// Samples the instance managers and watchdogs of a three-instance store `runs` times, for
/// `run_duration` each. Fails if one of these processes starts or exits during a run.
pub async fn bench(runs: usize, each: Duration) -> Result<()> {
    let harness = Harness::attach().await?;
    ensure!(
        watched()?.is_empty(),
        "other stores are running on this machine; remove them first (make down)"
    );
    let scope = harness.namespace("bench-idle").await?;
    scope
        .apply(&scope.manifest("idle", &[("us-west", 2), ("us-east", 1)], |_| {}))
        .await?;
    scope.wait_ready("idle").await?;
    tokio::time::sleep(SETTLE).await;

    let mut samples: BTreeMap<String, Vec<f64>> = BTreeMap::new();
    for run in 1..=runs {
        let (before, begin) = (watched()?, Instant::now());
        tokio::time::sleep(each).await;
        let (after, took) = (watched()?, begin.elapsed());
        ensure!(
            before.keys().eq(after.keys()),
            "run {run}: processes started or exited during the measurement, so the store was not idle"
        );
        for (pid, now) in &after {
            let computed = now.computed.saturating_sub(before[pid].computed);
            let percent = 100.0 * computed.as_secs_f64() / took.as_secs_f64();
            let mut add = |what: &str, value| {
                let name = format!("{what}/{}", now.command);
                samples.entry(name).or_default().push(value);
            };
            add("processor", percent);
            add("memory", now.resident);
        }
        println!("run {run}: {} processes", after.len());
    }
    let figure = |(name, all): (&String, &Vec<f64>)| {
        let unit = if name.starts_with("memory/") {
            "MiB"
        } else {
            "% of a core"
        };
        Figure::new(name, unit, all)
    };
    let figures = samples.iter().map(figure).collect::<Result<Vec<_>>>()?;
    publish("idle", &figures)?;
    scope.remove().await
}
