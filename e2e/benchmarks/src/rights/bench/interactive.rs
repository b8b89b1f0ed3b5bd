//! Measures the latency of interactive clients while bulk submissions and workers saturate the
//! machine.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Result, ensure};
use domicile_test_support::bench_results::{BenchResult, percentile};
use domicile_test_support::harness::{DEFAULT_TIMEOUT, TestNamespace};
use domicile_testbed::run::wait_until;
use futures::future::try_join_all;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio::time::{interval, sleep};

use super::drain::{DRAIN_TIMEOUT, submit_in_bulk};
use super::{
    RightsBenchOptions, STORE, connect_to_primary, force_checkpoint, set_worker_count,
    wait_for_empty_backlog,
};
use crate::failover::session::{Connector, Session};
use crate::failover::store::app_target;
use crate::rights::gateway_client::{GatewayClient, GatewayEndpoint, GatewayResponse};
use crate::rights::subjects;
use crate::rights::workflow::workflows;

const BULK_CLIENTS: usize = 4;
/// The Service assigns each connection to one gateway, and the latency must cover all gateways.
const CONNECTIONS: usize = 8;
const WORKERS: usize = 4;
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
const PAGE_INTERVAL: Duration = Duration::from_millis(330);
/// Opens the connections, whose TLS handshakes would otherwise set the idle p99.
const WARM_UP_DURATION: Duration = Duration::from_secs(5);
const IDLE_DURATION: Duration = Duration::from_secs(30);
/// The data subjects from this number on have no data.
const FIRST_SUBJECT: usize = 3_000_000_000;

pub(super) async fn measure(
    scope: &TestNamespace,
    gateway: &GatewayEndpoint,
    plan: &RightsBenchOptions,
) -> Result<Vec<BenchResult>> {
    set_worker_count(scope, WORKERS).await?;
    let mut clients = InteractiveClients {
        submitters: [(); CONNECTIONS].map(|()| gateway.client()),
        readers: [(); CONNECTIONS].map(|()| gateway.client()),
        desk: start_desk(scope, gateway).await?,
        application: connect_to_primary(&Connector::new(app_target(scope, STORE).await?)?).await?,
    };
    force_checkpoint(scope).await?;
    let idle = async |duration| {
        sleep(duration).await;
        Ok(())
    };
    clients
        .measure_during("warm-up", idle(WARM_UP_DURATION))
        .await?;
    let mut results = clients.measure_during("idle", idle(IDLE_DURATION)).await?;
    let share = plan.batch / BULK_CLIENTS;
    let bulk = (0..BULK_CLIENTS)
        .map(|client| submit_in_bulk(gateway, FIRST_SUBJECT + client * share, share));
    results.extend(clients.measure_during("bulk", try_join_all(bulk)).await?);
    let backlog = wait_for_empty_backlog(scope, DRAIN_TIMEOUT);
    results.extend(clients.measure_during("backlog", backlog).await?);
    wait_for_empty_backlog(scope, DRAIN_TIMEOUT).await?;
    set_worker_count(scope, 1).await?;
    Ok(results)
}

/// Adds a desk to the workflow, and waits until it serves its start page.
async fn start_desk(scope: &TestNamespace, gateway: &GatewayEndpoint) -> Result<GatewayClient> {
    let patch = Patch::Merge(json!({ "spec": { "desk": { "replicas": 1 } } }));
    workflows(scope)
        .patch(STORE, &PatchParams::default(), &patch)
        .await?;
    wait_until("the desk", DEFAULT_TIMEOUT, REQUEST_INTERVAL, || async {
        let mut desk = gateway.desk(scope, STORE).await?.client();
        ensure_success(&desk.request("GET", "/", None, None).await?)?;
        Ok(desk)
    })
    .await
}

fn ensure_success(response: &GatewayResponse) -> Result<()> {
    let status = response.status;
    ensure!(
        status < 300,
        "an interactive request failed with HTTP status {status}"
    );
    Ok(())
}

struct InteractiveClients {
    submitters: [GatewayClient; CONNECTIONS],
    readers: [GatewayClient; CONNECTIONS],
    desk: GatewayClient,
    application: Session,
}

impl InteractiveClients {
    /// Measures the latency of each client until `load` completes.
    async fn measure_during<T>(
        &mut self,
        phase: &str,
        load: impl Future<Output = Result<T>>,
    ) -> Result<Vec<BenchResult>> {
        let is_finished = Cell::new(false);
        let load = async { load.await.inspect(|_| is_finished.set(true)) };
        let request = subjects::erasure_request(FIRST_SUBJECT);
        let submissions = sample_latency(&is_finished, REQUEST_INTERVAL, async |number| {
            let key = format!("interactive-{phase}-{number}");
            let client = &mut self.submitters[number % CONNECTIONS];
            let response = client.request("POST", "/v1/requests", Some(&key), Some(&request));
            ensure_success(&response.await?)
        });
        let lists = sample_latency(&is_finished, REQUEST_INTERVAL, async |number| {
            let client = &mut self.readers[number % CONNECTIONS];
            let response = client.request("GET", "/v1/requests?limit=50", None, None);
            ensure_success(&response.await?)
        });
        let pages = sample_latency(&is_finished, PAGE_INTERVAL, async |_| {
            ensure_success(&self.desk.request("GET", "/", None, None).await?)
        });
        let commits = sample_latency(&is_finished, REQUEST_INTERVAL, async |_| {
            let insert = "INSERT INTO bench_insert DEFAULT VALUES";
            self.application.commit(insert).await.map(drop)
        });
        let (submissions, lists, pages, commits, _) =
            Box::pin(async { tokio::try_join!(submissions, lists, pages, commits, load) }).await?;
        let mut results = Vec::new();
        for (action, latencies) in [
            ("submit", submissions),
            ("list", lists),
            ("desk", pages),
            ("commit", commits),
        ] {
            let name = format!("interactive/{action}/{phase}");
            let p99 = percentile(&latencies, 99)?;
            results.push(BenchResult::new(&name, "s", &latencies)?);
            results.push(BenchResult::new(&format!("{name}/p99"), "s", &[p99])?);
        }
        Ok(results)
    }
}

/// Calls `send` once per `period`. Each latency starts at the scheduled time, so that a stall counts
/// for every request that it delays.
async fn sample_latency(
    is_finished: &Cell<bool>,
    period: Duration,
    mut send: impl AsyncFnMut(usize) -> Result<()>,
) -> Result<Vec<f64>> {
    let (mut schedule, mut latencies) = (interval(period), Vec::new());
    while !is_finished.get() {
        let due = schedule.tick().await;
        send(latencies.len()).await?;
        latencies.push(due.elapsed().as_secs_f64());
    }
    Ok(latencies)
}
