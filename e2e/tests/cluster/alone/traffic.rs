//! Tests the gateway's latency and autoscaling under increasing load.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use domicile_benchmarks::rights::gateway_client::GatewayEndpoint;
use domicile_benchmarks::rights::surge::{self, LoadProfile};
use domicile_benchmarks::rights::workflow::{query_ledger, wait_for_workflow_condition};
use domicile_benchmarks::rights::{sessions, subjects};
use domicile_test_support::bench_results::percentile;
use domicile_test_support::harness::{DEFAULT_TIMEOUT, Harness, POLICY, TestNamespace, wait_for};
use domicile_testbed::metrics_server;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use kube::ResourceExt;
use kube::api::ListParams;
use serde_json::json;

use crate::DEFAULT_PLACEMENT;

const REGION: &str = "us-west";

/// Quadruples the request rate and kills the primary's pod during the ramp-up. No request may be
/// rejected or lost, and latency must be back to normal 30 seconds later. The requests name data
/// subjects that have no data.
#[tokio::test]
#[ignore = "make soak: more than a minute of load"]
async fn latency_recovers_when_traffic_quadruples_during_failover() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-rights-surge").await?;
    scope
        .apply(&scope.store_manifest("consumers", &DEFAULT_PLACEMENT, |_| {}))
        .await?;
    sessions::start(&scope, "us-west-2").await?;
    scope.wait_for_ready("consumers").await?;
    scope.start_client("app", "us-east-1", "consumers").await?;
    subjects::populate(&scope, "app", 1).await?;
    let workflow = subjects::workflow_manifest(&scope.namespace, "consumers", POLICY, REGION);
    scope.apply(&workflow).await?;
    wait_for_workflow_condition(&scope, "consumers", "Ready", "True").await?;
    let gateway = GatewayEndpoint::for_workflow(&scope, "consumers").await?;
    let load = LoadProfile {
        rates: (20.0, 80.0),
        phases: [10, 20, 40].map(Duration::from_secs),
        request_timeout: Duration::from_secs(60),
        latency_floor: 0.25,
    };
    let subject_id = |number| 1_000_000 + number;
    let outcome =
        surge::run_with_failover(&scope, "consumers", &gateway, load, "surge", subject_id).await?;
    surge::verify_none_lost(&scope, "consumers", &outcome.samples).await?;
    println!(
        "{} requests, from 20 to 80 a second with a killed primary: {:?}",
        outcome.samples.len(),
        outcome.stats
    );
    assert_eq!(
        outcome.stats.throttled_requests, 0,
        "some requests had to be retried"
    );
    // Use the 75th percentile of the whole period. A single stall of a shared machine would
    // dominate the per-window percentiles that `make bench-rights` measures. A queue that does not
    // drain affects all requests, and a gateway that does not recover affects half.
    let settled = load.ramp_end() + Duration::from_secs(30);
    let latencies = outcome.samples.iter().filter(|s| s.due >= settled);
    let latencies: Vec<f64> = latencies.map(|s| s.latency.as_secs_f64()).collect();
    let p75 = percentile(&latencies, 75)?;
    let limit = load.latency_limit(outcome.stats.baseline_p99);
    assert!(
        p75 <= limit,
        "p75 latency 30 s after the ramp-up is {p75} s, above the limit of {limit} s"
    );
    let deadline = Instant::now() + Duration::from_secs(60);
    let open_requests_sql = "SELECT count(*) FROM ledger.request";
    while query_ledger(&scope, "consumers", open_requests_sql).await? != "0" {
        ensure!(Instant::now() < deadline, "some requests are still open");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let unproven = query_ledger(
        &scope,
        "consumers",
        "SELECT count(*) FROM ledger.closed c WHERE c.state NOT IN ('closed', 'nobody-found') OR EXISTS (
            SELECT FROM jsonb_array_elements(c.steps) s WHERE s -> 'outcome' IS NULL OR s -> 'evidence' IS NULL)",
    )
    .await?;
    assert_eq!(unproven, "0", "requests were closed without evidence");
    scope.remove().await
}

/// When the load exceeds one gateway's CPU request, the HPA adds gateways, and they receive part of
/// the traffic.
#[tokio::test]
#[ignore = "make soak: needs two minutes of load and a metrics server"]
async fn scales_out_gateway_without_rejecting_requests() -> Result<()> {
    let harness = Harness::attach().await?;
    // A metrics server left by an earlier run would block the deletion of that run's namespace.
    metrics_server::remove(&harness.testbed).await?;
    let scope = harness.fresh_namespace("e2e-rights-scale").await?;
    scope
        .apply(&scope.store_manifest("consumers", &[("us-west", 2)], |_| {}))
        .await?;
    scope.wait_for_ready("consumers").await?;
    scope.start_client("app", "us-west-2", "consumers").await?;
    subjects::populate_tables(&scope, "app", 1).await?;
    let mut workflow = subjects::workflow_manifest(&scope.namespace, "consumers", POLICY, REGION);
    workflow["spec"]["targets"] = json!([workflow["spec"]["targets"][0]]);
    workflow["spec"]["gateway"] = json!({
        "replicas": { "min": 1, "max": 3 }, "resources": { "requests": { "cpu": "20m", "memory": "64Mi" } },
    });
    scope.apply(&workflow).await?;
    wait_for_workflow_condition(&scope, "consumers", "Ready", "True").await?;
    let scale_out = async {
        metrics_server::install(&harness.testbed).await?;
        ensure_gateway_scales_out(&scope).await?;
        // The HPA owns the gateway's replica count, so reconciling a changed workflow must not
        // reset it.
        workflow["spec"]["workers"]["pools"][0]["max"] = json!(3);
        scope.apply(&workflow).await?;
        wait_for_workflow_condition(&scope, "consumers", "Ready", "True").await?;
        let after = scope.api::<Deployment>().get(GATEWAY_DEPLOYMENT).await?;
        let replicas = after.spec.replicas;
        ensure!(
            replicas > Some(1),
            "the operator reset the replica count: {replicas:?}"
        );
        Ok(())
    };
    let scale_out = scale_out.await;
    let removed = metrics_server::remove(&harness.testbed).await;
    scale_out?;
    removed?;
    scope.remove().await
}

/// The name of the gateway Deployment of the `consumers` workflow, and of its HPA.
const GATEWAY_DEPLOYMENT: &str = "consumers-rights-gateway";

/// Applies load and checks that the gateway scales out. Must not panic, because the caller has to
/// clean up.
async fn ensure_gateway_scales_out(scope: &TestNamespace) -> Result<()> {
    let is_scaling_active = |hpa: &HorizontalPodAutoscaler| {
        let conditions = hpa.status.as_ref().and_then(|s| s.conditions.as_ref());
        conditions.is_some_and(|all| {
            all.iter()
                .any(|c| c.type_ == "ScalingActive" && c.status == "True")
        })
    };
    let active = wait_for(scope.api(), GATEWAY_DEPLOYMENT, is_scaling_active);
    let hpa = tokio::time::timeout(DEFAULT_TIMEOUT, active)
        .await
        .context("the HPA has no metrics")??;
    let desired = hpa.status.map(|s| s.desired_replicas);
    ensure!(
        desired == Some(1),
        "desired replicas without traffic: {desired:?}"
    );

    let gateway = GatewayEndpoint::for_workflow(scope, "consumers").await?;
    let load = LoadProfile {
        rates: (25.0, 100.0),
        phases: [5, 10, 90].map(Duration::from_secs),
        request_timeout: Duration::from_secs(60),
        latency_floor: 0.25,
    };
    // Leave more than one connection lifetime of load after the scale-out, so that the new gateway
    // receives traffic.
    let scale_out_timeout = load.phases.iter().sum::<Duration>() - Duration::from_secs(25);
    let started_at = Instant::now();
    let scale_out_time = async {
        let has_several_ready = |deployment: &Deployment| {
            let status = deployment.status.as_ref();
            status.and_then(|s| s.ready_replicas) > Some(1)
        };
        let waited = tokio::time::timeout(
            scale_out_timeout,
            wait_for(scope.api(), GATEWAY_DEPLOYMENT, has_several_ready),
        )
        .await;
        waited.with_context(|| {
            format!("there was one gateway for {scale_out_timeout:?} of the load")
        })??;
        anyhow::Ok(started_at.elapsed())
    };
    let subject_id = |number| 1_000_000 + number;
    let (samples, scale_out_time) = tokio::join!(
        surge::send_load(&gateway, load, "scale", subject_id),
        scale_out_time
    );
    let (samples, scale_out_time) = (samples?, scale_out_time?);
    let surge = surge::analyze(&samples, &load, load.ramp_end());
    println!(
        "{} requests, from 25 to 100 a second: a second gateway {:.1} s after the first request; {} without a response at \
         first; {surge:?}",
        samples.len(),
        scale_out_time.as_secs_f64(),
        samples.iter().filter(|s| s.unanswered > 0).count(),
    );
    surge::verify_none_lost(scope, "consumers", &samples).await?;
    ensure!(
        surge.throttled_requests == 0,
        "some requests had to be retried: {surge:?}"
    );

    // Only the gateways' metrics show how the traffic was distributed.
    let selector = "domicile.dev/workflow=consumers,app.kubernetes.io/component=gateway";
    let gateways = ListParams::default().labels(selector);
    let mut requests_by_pod = BTreeMap::new();
    for pod in scope.api::<Pod>().list(&gateways).await? {
        let conditions = pod.status.as_ref().and_then(|s| s.conditions.as_ref());
        let ready =
            |all: &Vec<PodCondition>| all.iter().any(|c| c.type_ == "Ready" && c.status == "True");
        if !conditions.is_some_and(ready) {
            continue;
        }
        let name = pod.name_any();
        let path = format!(
            "/api/v1/namespaces/{}/pods/{name}:8008/proxy/metrics",
            scope.namespace
        );
        let text = scope
            .harness()
            .testbed
            .kubectl(&["get", "--raw", &path])
            .await?;
        let submitted: f64 = text
            .lines()
            .filter(|l| l.starts_with("rights_requests_total{"))
            .filter_map(|l| l.rsplit(' ').next()?.parse::<f64>().ok())
            .sum();
        requests_by_pod.insert(name, submitted);
    }
    println!("requests by gateway: {requests_by_pod:?}");
    // A third gateway may have started after the load ended.
    ensure!(
        requests_by_pod.values().filter(|n| **n > 0.0).count() > 1,
        "only one gateway received traffic: {requests_by_pod:?}"
    );
    Ok(())
}
