//! Measures the operator with thousands of stores on a real API server.
//!
//! - `cluster`: the API server with the chart, and requests to it
//! - `fleet`: creates the stores, workflows and other pods, and brings them to a steady state
//! - `instances` and `ledger`: the simulated servers that the operator connects to
//! - `process`: the operator under test

mod cluster;
mod fleet;
mod instances;
mod ledger;
mod process;

use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use domicile_test_support::bench_results::{BenchResult, percentile, publish};
use domicile_testbed::run::{domicile_binary, wait_until};
use futures::future::try_join_all;
use serde_json::json;

use cluster::{Cluster, HANG_TIMEOUT};
use fleet::Fleet;
use instances::InstanceId;
use process::OperatorProcess;

/// The number of stores that fail at once.
const FAILING_STORES: u32 = 50;

#[derive(Debug, clap::Args)]
pub struct OperatorBenchOptions {
    /// Number of stores. For every four stores, there are one workflow and 20 other pods.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(100..=10_000))]
    pub stores: u32,
    /// The `domicile` binary to measure. Defaults to the one next to this program.
    #[arg(long)]
    pub binary: Option<PathBuf>,
    /// Duration of each CPU measurement in seconds.
    #[arg(long, default_value_t = 60)]
    pub seconds: u64,
    /// State directory of a server from `testbed api up`, which keeps its objects for the next run. A run that finds more than a
    /// tenth of the stores does not report `growth`.
    #[arg(long)]
    pub api_server: Option<PathBuf>,
}

/// The cost of a restart and of the steady state after it.
#[derive(Debug)]
struct Usage {
    resync_secs: f64,
    resync_cpu_ms_per_store: f64,
    /// Per minute.
    cpu_ms_per_store: f64,
    requests_per_minute: f64,
    writes: usize,
}

#[derive(Clone, Copy)]
enum Failure {
    PodDeleted,
    PodNotReady,
}

pub async fn bench(options: &OperatorBenchOptions) -> Result<()> {
    let binary = options.binary.clone().map_or_else(domicile_binary, Ok)?;
    let cluster = Cluster::start(options.api_server.as_deref()).await?;
    let mut fleet = Fleet::new(&cluster, &binary).await?;
    let (stores, window) = (options.stores, Duration::from_secs(options.seconds));
    let mut small = None;
    if cluster.count(fleet::STORES).await? <= stores / 10 {
        fleet.grow_to(stores / 10).await?;
        let operator = OperatorProcess::start(&cluster, &binary).await?;
        small = Some(measure_usage(&cluster, &operator, stores / 10, window).await?);
    }
    fleet.grow_to(stores).await?;
    let operator = OperatorProcess::start(&cluster, &binary).await?;
    let usage = measure_usage(&cluster, &operator, stores, window).await?;
    let replaced = measure_reaction(&cluster, Failure::PodDeleted, 0..FAILING_STORES).await?;
    let reported = measure_reaction(
        &cluster,
        Failure::PodNotReady,
        FAILING_STORES..2 * FAILING_STORES,
    )
    .await?;
    let mut rows = vec![
        ("stores", "count", f64::from(stores)),
        ("memory", "MiB", operator.usage()?.peak_rss_mib),
        ("resync", "s", usage.resync_secs),
        ("react", "s", replaced),
        ("react/status", "s", reported),
        ("cpu", "ms/min", usage.cpu_ms_per_store),
        ("requests", "1/min", usage.requests_per_minute),
        ("writes", "count", usage.writes as f64),
    ];
    if let Some(small) = small {
        rows.push((
            "growth",
            "ratio",
            usage.cpu_ms_per_store / small.cpu_ms_per_store,
        ));
        rows.push((
            "growth/resync",
            "ratio",
            usage.resync_cpu_ms_per_store / small.resync_cpu_ms_per_store,
        ));
    }
    let rows = rows
        .into_iter()
        .map(|(name, unit, value)| BenchResult::new(name, unit, &[value]));
    publish("operator", &rows.collect::<Result<Vec<_>>>()?).map(drop)
}

/// Measures an operator that has just been started.
async fn measure_usage(
    cluster: &Cluster,
    operator: &OperatorProcess,
    stores: u32,
    window: Duration,
) -> Result<Usage> {
    let position = cluster.audit_position()?;
    let resync = operator.wait_until_reconciled().await?;
    let (resync_cpu, started_at) = (operator.usage()?.cpu_time, Instant::now());
    let requests = cluster.operator_requests().await?;
    operator.scrape_metrics().await?;
    tokio::time::sleep(window.saturating_sub(started_at.elapsed())).await;
    let (process, minutes) = (operator.usage()?, started_at.elapsed().as_secs_f64() / 60.0);
    let per_store = |cpu: Duration| cpu.as_secs_f64() * 1000.0 / f64::from(stores);
    let usage = Usage {
        resync_secs: resync.as_secs_f64(),
        resync_cpu_ms_per_store: per_store(resync_cpu),
        cpu_ms_per_store: per_store(process.cpu_time - resync_cpu) / minutes,
        requests_per_minute: (cluster.operator_requests().await? - requests) / minutes,
        writes: cluster
            .writes_since(position)?
            .iter()
            .filter(|write| write.by_operator)
            .count(),
    };
    println!(
        "{stores} stores: {usage:.2?}, {:.0} MiB (peak {:.0} MiB)",
        process.rss_mib, process.peak_rss_mib
    );
    Ok(usage)
}

/// Fails the primaries of `stores` at once, and returns the p99 of the time until the operator has
/// replaced the pod or has reported the failure.
async fn measure_reaction(cluster: &Cluster, failure: Failure, stores: Range<u32>) -> Result<f64> {
    let position = cluster.audit_position()?;
    let primaries: Vec<_> = stores.map(InstanceId::primary).collect();
    try_join_all(primaries.iter().map(|primary| async move {
        let path = format!("/api/v1/namespaces/{}/pods/{primary}", primary.namespace());
        match failure {
            Failure::PodDeleted => cluster.delete(&path).await,
            Failure::PodNotReady => {
                let status =
                    json!({ "status": { "conditions": [{ "type": "Ready", "status": "False" }] } });
                cluster.patch(&format!("{path}/status"), status).await
            }
        }
    }))
    .await?;
    let delays = wait_until(
        "the operator to react",
        HANG_TIMEOUT,
        Duration::from_secs(2),
        || async {
            let writes = cluster.writes_since(position)?;
            let first = |by_operator: bool, object: &str| {
                let write = writes
                    .iter()
                    .find(|w| w.by_operator == by_operator && w.object == object);
                write
                    .map(|w| w.completed_at)
                    .with_context(|| format!("{object} was not written"))
            };
            primaries
                .iter()
                .map(|primary| {
                    let pod = format!("pods/{primary}");
                    let reaction = match failure {
                        Failure::PodDeleted => first(true, &pod)?,
                        Failure::PodNotReady => {
                            first(true, &format!("privacydatastores/{}", primary.store_name()))?
                        }
                    };
                    Ok(reaction.duration_since(first(false, &pod)?).as_secs_f64())
                })
                .collect::<Result<Vec<_>>>()
        },
    )
    .await?;
    // The remaining work counts toward the peak memory, but not toward the next measurement.
    wait_until(
        "the operator to finish",
        HANG_TIMEOUT,
        Duration::ZERO,
        || async {
            let position = cluster.audit_position()?;
            tokio::time::sleep(Duration::from_secs(2)).await;
            ensure!(
                cluster
                    .writes_since(position)?
                    .iter()
                    .all(|write| !write.by_operator),
                "the operator is still writing"
            );
            Ok(())
        },
    )
    .await?;
    percentile(&delays, 99)
}
