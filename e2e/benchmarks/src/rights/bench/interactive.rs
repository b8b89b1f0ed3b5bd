//! Measures the latency of interactive clients while bulk submissions and workers saturate the
//! machine.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Result, ensure};
use domicile_test_support::bench_results::{BenchResult, percentile};
use domicile_test_support::harness::TestNamespace;
use futures::future::try_join_all;
use tokio::time::{interval, sleep};

use super::drain::{DRAIN_TIMEOUT, submit_in_bulk};
use super::{RightsBenchOptions, force_checkpoint, set_worker_count, wait_for_empty_backlog};
use crate::rights::gateway_client::GatewayEndpoint;
use crate::rights::subjects;

const BULK_CLIENTS: usize = 4;
/// The Service assigns each connection to one gateway, and the latency must cover all gateways.
const CONNECTIONS: usize = 8;
const WORKERS: usize = 4;
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_DURATION: Duration = Duration::from_secs(30);
/// The data subjects from this number on have no data.
const FIRST_SUBJECT: usize = 3_000_000_000;

pub(super) async fn measure(
    scope: &TestNamespace,
    gateway: &GatewayEndpoint,
    plan: &RightsBenchOptions,
) -> Result<Vec<BenchResult>> {
    set_worker_count(scope, WORKERS).await?;
    force_checkpoint(scope).await?;
    let idle = async {
        sleep(IDLE_DURATION).await;
        Ok(())
    };
    let mut results = measure_during(gateway, "idle", idle).await?;
    let share = plan.batch / BULK_CLIENTS;
    let bulk = (0..BULK_CLIENTS)
        .map(|client| submit_in_bulk(gateway, FIRST_SUBJECT + client * share, share));
    results.extend(measure_during(gateway, "bulk", try_join_all(bulk)).await?);
    results.extend(
        measure_during(
            gateway,
            "backlog",
            wait_for_empty_backlog(scope, DRAIN_TIMEOUT),
        )
        .await?,
    );
    wait_for_empty_backlog(scope, DRAIN_TIMEOUT).await?;
    set_worker_count(scope, 1).await?;
    Ok(results)
}

/// Submits and lists requests until `load` completes.
async fn measure_during<T>(
    gateway: &GatewayEndpoint,
    phase: &str,
    load: impl Future<Output = Result<T>>,
) -> Result<Vec<BenchResult>> {
    let is_finished = Cell::new(false);
    let load = async { load.await.inspect(|_| is_finished.set(true)) };
    let connect = || [(); CONNECTIONS].map(|()| gateway.client());
    let (mut submitters, mut readers) = (connect(), connect());
    let request = subjects::erasure_request(FIRST_SUBJECT);
    let submissions = sample_latency(&is_finished, async |number| {
        let key = format!("interactive-{phase}-{number}");
        let response = submitters[number % CONNECTIONS]
            .request("POST", "/v1/requests", Some(&key), Some(&request))
            .await?;
        Ok(response.status)
    });
    let lists = sample_latency(&is_finished, async |number| {
        Ok(readers[number % CONNECTIONS]
            .request("GET", "/v1/requests?limit=50", None, None)
            .await?
            .status)
    });
    let (submissions, lists, _) = tokio::try_join!(submissions, lists, load)?;
    let mut results = Vec::new();
    for (action, latencies) in [("submit", submissions), ("list", lists)] {
        let name = format!("interactive/{action}/{phase}");
        results.push(BenchResult::new(&name, "s", &latencies)?);
        results.push(BenchResult::new(
            &format!("{name}/p99"),
            "s",
            &[percentile(&latencies, 99)?],
        )?);
    }
    Ok(results)
}

/// Calls `send`, which returns an HTTP status, on a fixed schedule. Each latency starts at the
/// scheduled time, so that a stall counts for every request that it delays.
async fn sample_latency(
    is_finished: &Cell<bool>,
    mut send: impl AsyncFnMut(usize) -> Result<u16>,
) -> Result<Vec<f64>> {
    let (mut schedule, mut latencies) = (interval(REQUEST_INTERVAL), Vec::new());
    while !is_finished.get() {
        let due = schedule.tick().await;
        let status = send(latencies.len()).await?;
        ensure!(
            status < 300,
            "an interactive request failed with HTTP status {status}"
        );
        latencies.push(due.elapsed().as_secs_f64());
    }
    Ok(latencies)
}
