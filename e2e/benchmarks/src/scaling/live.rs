//! Measures autoscaling on the test bed: the time to scale up from zero, and the processing of
//! thousands of requests submitted at once.
//!
//! Scaling is observed through a watch on the Deployment, so the times include the watch latency.

use std::sync::atomic::{AtomicI32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use domicile_test_support::bench_results::{BenchResult, percentile};
use domicile_test_support::harness::{DEFAULT_TIMEOUT, Harness, POLICY, TestNamespace, wait_for};
use domicile_testbed::run::wait_until;
use futures::future::try_join_all;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use serde_json::{Value, json};

use crate::rights::gateway_client::{GatewayClient, GatewayEndpoint};
use crate::rights::workflow::{query_ledger_in_store, wait_for_workflow_condition};
use crate::rights::{sessions, subjects};

const NAMESPACE: &str = "bench-scaling";
const STORE: &str = "consumers";
const REGION: &str = "us-west";
const CLIENT: &str = "app";
/// The number of workflows that are measured in parallel, each with its own workers. A pool takes
/// 90 seconds to scale back to zero, and these waits overlap.
const PARALLEL_WORKFLOWS: usize = 10;
/// The number of requests per bulk call.
const BULK_SIZE: usize = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How the autoscaler learns of a new request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trigger {
    /// The request is submitted through the gateway, which sends a notification.
    Notification,
    /// The request is approved directly in the ledger, which simulates a lost notification.
    Polling,
}

/// Measures `runs` reaction times for each trigger, and a bulk submission of `burst` requests.
/// Fails if a data subject is not erased.
pub async fn measure(runs: usize, burst: usize) -> Result<Vec<BenchResult>> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace(NAMESPACE).await?;
    let measured = measure_in(&scope, runs, burst).await;
    let removed = scope.remove().await;
    let measured = measured?;
    removed.map(|()| measured)
}

async fn measure_in(scope: &TestNamespace, runs: usize, burst: usize) -> Result<Vec<BenchResult>> {
    let manifest = scope.store_manifest(STORE, &[(REGION, 2), ("us-east", 1)], |m| {
        m["spec"]["storage"]["size"] = "4Gi".into();
        m["spec"]["postgres"]["parameters"]["max_connections"] = "300".into();
    });
    scope.apply(&manifest).await?;
    sessions::start(scope, "us-west-2").await?;
    scope.wait_for_ready(STORE).await?;
    scope.start_client(CLIENT, "us-west-2", STORE).await?;
    subjects::populate(scope, CLIENT, burst).await?;
    let names: Vec<String> = (0..PARALLEL_WORKFLOWS.min(runs.max(1)))
        .map(|n| format!("w{n}"))
        .collect();
    let workflows = names.iter().enumerate();
    let workflows = workflows.map(|(n, name)| create_workflow(scope, name, n == 0));
    let gateways = try_join_all(workflows).await?;
    let mut metrics = Vec::new();
    for (metric_name, trigger) in [
        ("react/pushed", Trigger::Notification),
        ("react/polled", Trigger::Polling),
    ] {
        let mut times = Vec::new();
        while times.len() < runs {
            let round = names.iter().zip(&gateways).take(runs - times.len());
            let round =
                round.map(|(name, gateway)| measure_reaction_time(scope, name, gateway, trigger));
            let round = try_join_all(round).await?;
            println!("{metric_name}: {round:.3?} s");
            times.extend(round);
        }
        metrics.push(BenchResult::new(metric_name, "s", &times)?);
        metrics.push(BenchResult::new(
            &format!("{metric_name}/p99"),
            "s",
            &[percentile(&times, 99)?],
        )?);
    }
    let (name, gateway) = (names.first(), gateways.first());
    let (name, gateway) = name.zip(gateway).context("no workflow")?;
    metrics.extend(measure_bulk_submission(scope, name, gateway, burst).await?);
    Ok(metrics)
}

/// Only one workflow may erase the data subjects, so each of the others has Redis keys of its own.
async fn create_workflow(
    scope: &TestNamespace,
    name: &str,
    has_subjects: bool,
) -> Result<GatewayEndpoint> {
    let mut workflow = subjects::workflow_manifest(&scope.namespace, STORE, POLICY, REGION);
    workflow["metadata"]["name"] = json!(name);
    workflow["spec"]["gateway"]["replicas"] = json!({ "min": 1, "max": 1 });
    workflow["spec"]["workers"]["pools"][0] = json!({ "region": REGION, "min": 0, "max": 8 });
    workflow["spec"]["targets"][1]["redis"]["keys"] =
        json!(["session:{customerId}:web", "session:{customerId}:app"]);
    if !has_subjects {
        let mut target = subjects::sessions_target(REGION);
        target["redis"]["keys"] = json!([format!("{name}:{{customerId}}")]);
        workflow["spec"]["targets"] = json!([target]);
    }
    scope.apply(&workflow).await?;
    wait_for_workflow_condition(scope, name, "Ready", "True").await?;
    // A worker runs until it has checked the rules.
    wait_for_workflow_condition(scope, name, "TargetsReady", "True").await?;
    wait_for_replicas(scope, name, |replicas| replicas == 0).await?;
    GatewayEndpoint::for_workflow(scope, name).await
}

/// Waits until the worker Deployment's desired replica count satisfies `predicate`, and returns
/// that count.
async fn wait_for_replicas(
    scope: &TestNamespace,
    name: &str,
    predicate: impl Fn(i32) -> bool,
) -> Result<i32> {
    let deployment = format!("{name}-rights-worker-{REGION}");
    let replicas = |d: &Deployment| d.spec.replicas.unwrap_or(1);
    let scaled = wait_for(scope.api::<Deployment>(), &deployment, |d| {
        predicate(replicas(d))
    });
    let scaled = tokio::time::timeout(DEFAULT_TIMEOUT, scaled).await;
    Ok(replicas(&scaled.with_context(|| {
        format!("timed out waiting for {deployment} to be scaled")
    })??))
}

/// Waits until no worker pod is left. A terminating worker could still claim a new request, and
/// then no scale-up would be needed.
async fn wait_for_zero_workers(scope: &TestNamespace, name: &str) -> Result<()> {
    wait_for_replicas(scope, name, |n| n == 0).await?;
    let workers = ListParams::default().labels(&format!(
        "domicile.dev/workflow={name},app.kubernetes.io/component=worker"
    ));
    wait_until(
        "waiting for all workers to stop",
        DEFAULT_TIMEOUT,
        POLL_INTERVAL,
        || {
            let (pods, workers) = (scope.api::<Pod>(), workers.clone());
            async move {
                let remaining = pods.list_metadata(&workers).await?.items.len();
                ensure!(remaining == 0, "{remaining} workers remain");
                Ok(())
            }
        },
    )
    .await
}

/// Returns the seconds from a request becoming ready until the workers are scaled up from zero.
async fn measure_reaction_time(
    scope: &TestNamespace,
    name: &str,
    gateway: &GatewayEndpoint,
    trigger: Trigger,
) -> Result<f64> {
    wait_for_zero_workers(scope, name).await?;
    let mut client = gateway.client();
    let mut request = subjects::erasure_request(1_000_000_000);
    request["needsApproval"] = json!(trigger == Trigger::Polling);
    let scale_up = wait_for_replicas(scope, name, |n| n > 0);
    let submit = async {
        let response = client
            .request("POST", "/v1/requests", None, Some(&request))
            .await?;
        ensure!(
            response.status == 201,
            "{} {}",
            response.status,
            response.body
        );
        if trigger == Trigger::Notification {
            return Ok(Timestamp::now());
        }
        let id = response.body["id"].as_str().context("no id")?;
        // Use the ledger's timestamp, because starting psql in a pod takes seconds when ten run at
        // once. All nodes share the host's clock.
        let sql = format!(
            "SELECT gateway.act('{id}', NULL, jsonb_build_object('act', 'approve')) || ' ' || clock_timestamp()"
        );
        let output = query_ledger_in_store(scope, STORE, name, &sql).await?;
        let timestamp = output.strip_prefix("changed ");
        Ok(timestamp.with_context(|| output.clone())?.parse()?)
    };
    let watched = async {
        scale_up.await?;
        anyhow::Ok(Timestamp::now())
    };
    let (ready_at, scaled_at) = tokio::try_join!(submit, watched)?;
    Ok(scaled_at.duration_since(ready_at).as_secs_f64())
}

/// Submits `count` erasure requests at once. Measures the time until all are closed, the peak
/// number of workers, and the time until the workers scale to zero.
async fn measure_bulk_submission(
    scope: &TestNamespace,
    name: &str,
    gateway: &GatewayEndpoint,
    count: usize,
) -> Result<Vec<BenchResult>> {
    wait_for_zero_workers(scope, name).await?;
    let start = Instant::now();
    let mut client = gateway.client();
    let subjects: Vec<usize> = (1..=count).collect();
    for chunk in subjects.chunks(BULK_SIZE) {
        submit_bulk(&mut client, chunk).await?;
    }
    let submit_secs = start.elapsed().as_secs_f64();
    let peak_workers = &AtomicI32::new(0);
    wait_until(
        "waiting for all requests to close",
        DEFAULT_TIMEOUT * 4,
        POLL_INTERVAL,
        || {
            let gateway = gateway.clone();
            async move {
                peak_workers.fetch_max(
                    wait_for_replicas(scope, name, |_| true).await?,
                    Ordering::Relaxed,
                );
                let counts = gateway
                    .client()
                    .request("GET", "/v1/counts", None, None)
                    .await?;
                ensure!(counts.body["open"] == 0, "{}", counts.body["open"]);
                Ok(())
            }
        },
    )
    .await?;
    let peak_workers = peak_workers.load(Ordering::Relaxed);
    let closed_secs = start.elapsed().as_secs_f64();
    let remaining = subjects::count_remaining(scope, CLIENT, 1, count).await?;
    ensure!(
        remaining == [0, 0, 0],
        "data remains after the erasures (customers, purchases, sessions): {remaining:?}"
    );
    println!(
        "bulk submission of {count} requests: submitted in {submit_secs:.1} s, all closed after {closed_secs:.1} s, peak of {peak_workers} workers"
    );
    wait_for_replicas(scope, name, |n| n == 0).await?;
    let scaled_down_secs = start.elapsed().as_secs_f64();
    println!("scaled to zero workers after {scaled_down_secs:.0} s");
    Ok(vec![
        BenchResult::new("at-once/closed", "s", &[closed_secs])?,
        BenchResult::new("at-once/workers", "workers", &[f64::from(peak_workers)])?,
        BenchResult::new("at-once/none-left", "s", &[scaled_down_secs])?,
    ])
}

async fn submit_bulk(client: &mut GatewayClient, subjects: &[usize]) -> Result<()> {
    let requests: Vec<Value> = subjects
        .iter()
        .map(|p| json!({ "request": subjects::erasure_request(*p), "idempotencyKey": format!("burst-{p}") }))
        .collect();
    let body = json!({ "requests": requests });
    let deadline = Instant::now() + DEFAULT_TIMEOUT;
    loop {
        let response = client
            .request("POST", "/v1/requests/bulk", None, Some(&body))
            .await?;
        if response.status < 300 {
            let refused = &response.body["refused"];
            ensure!(*refused == 0, "{refused} requests were rejected");
            return Ok(());
        }
        ensure!(
            [429, 503].contains(&response.status) && Instant::now() < deadline,
            "the batch was rejected: {}",
            response.status
        );
        tokio::time::sleep(Duration::from_secs(response.retry_after.unwrap_or(1))).await;
    }
}
