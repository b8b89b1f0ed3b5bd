//! Tests the gateway's latency and autoscaling under increasing load.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use e2e::figures::hundredth;
use e2e::harness::{Harness, PATIENCE, POLICY, Scope, wait_for};
use e2e::metrics;
use e2e::rights::desk::Gateway;
use e2e::rights::surge::{self, Load};
use e2e::rights::workflow::{ledger, wait_workflow};
use e2e::rights::{people, sessions};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use kube::ResourceExt;
use kube::api::ListParams;
use serde_json::json;

use crate::SAMPLE;

const REGION: &str = "us-west";

/// Quadruples the request rate and kills the primary's pod during the ramp-up. No request may be
/// rejected or lost, and latency must be back to normal 30 seconds later. The requests name data
/// subjects that have no data.
#[tokio::test]
#[ignore = "make soak: more than a minute of load"]
async fn traffic_quadruples_while_the_primary_dies_and_is_served_as_before() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-rights-surge").await?;
    scope
        .apply(&scope.manifest("consumers", &SAMPLE, |_| {}))
        .await?;
    sessions::start(&scope, "us-west-2").await?;
    scope.wait_ready("consumers").await?;
    scope.client("app", "us-east-1", "consumers").await?;
    people::plant(&scope, "app", 1).await?;
    let workflow = people::workflow(&scope.namespace, "consumers", POLICY, REGION);
    scope.apply(&workflow).await?;
    wait_workflow(&scope, "consumers", "Ready", "True").await?;
    let gateway = Gateway::of(&scope, "consumers").await?;
    let load = Load {
        rates: (20.0, 80.0),
        phases: [10, 20, 40].map(Duration::from_secs),
        patience: Duration::from_secs(60),
        normal: 0.25,
    };
    let person = |number| 1_000_000 + number;
    let outcome =
        surge::with_failover(&scope, "consumers", &gateway, load, "surge", person).await?;
    surge::none_lost(&scope, "consumers", &outcome.shots).await?;
    println!(
        "{} requests, from 20 to 80 a second with a killed primary: {:?}",
        outcome.shots.len(),
        outcome.surge
    );
    assert_eq!(outcome.surge.later, 0, "some requests had to be retried");
    // Use the 75th percentile of the whole period. A single stall of a shared machine would
    // dominate the per-window percentiles that `make bench-rights` measures. A queue that does not
    // drain affects all requests, and a gateway that does not recover affects half.
    let settled = load.risen() + Duration::from_secs(30);
    let late = outcome.shots.iter().filter(|s| s.due >= settled);
    let late: Vec<f64> = late.map(|s| s.took.as_secs_f64()).collect();
    let most = hundredth(&late, 75)?;
    let limit = load.limit(outcome.surge.normal);
    assert!(
        most <= limit,
        "p75 latency 30 s after the ramp-up is {most} s, above the limit of {limit} s"
    );
    let deadline = Instant::now() + Duration::from_secs(60);
    let open = "SELECT count(*) FROM ledger.request";
    while ledger(&scope, "consumers", open).await? != "0" {
        ensure!(Instant::now() < deadline, "some requests are still open");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let unproven = ledger(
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
async fn the_gateway_grows_with_its_traffic_and_nobody_is_turned_away() -> Result<()> {
    let harness = Harness::attach().await?;
    // A metrics server left by an earlier run would block the deletion of that run's namespace.
    metrics::remove(&harness.bed).await?;
    let scope = harness.namespace("e2e-rights-scale").await?;
    scope
        .apply(&scope.manifest("consumers", &[("us-west", 2)], |_| {}))
        .await?;
    scope.wait_ready("consumers").await?;
    scope.client("app", "us-west-2", "consumers").await?;
    people::tables(&scope, "app", 1).await?;
    let mut workflow = people::workflow(&scope.namespace, "consumers", POLICY, REGION);
    workflow["spec"]["targets"] = json!([workflow["spec"]["targets"][0]]);
    workflow["spec"]["gateway"] = json!({
        "replicas": { "min": 1, "max": 3 }, "resources": { "requests": { "cpu": "20m", "memory": "64Mi" } },
    });
    scope.apply(&workflow).await?;
    wait_workflow(&scope, "consumers", "Ready", "True").await?;
    let grown = async {
        metrics::install(&harness.bed).await?;
        grows(&scope).await?;
        // The HPA owns the gateway's replica count, so reconciling a changed workflow must not
        // reset it.
        workflow["spec"]["workers"]["pools"][0]["max"] = json!(3);
        scope.apply(&workflow).await?;
        wait_workflow(&scope, "consumers", "Ready", "True").await?;
        let after = scope.api::<Deployment>().get(GATEWAYS).await?;
        let asked = after.spec.replicas;
        ensure!(asked > Some(1), "the operator reset the replica count: {asked:?}");
        Ok(())
    };
    let grown = grown.await;
    let removed = metrics::remove(&harness.bed).await;
    grown?;
    removed?;
    scope.remove().await
}

/// The name of the gateway Deployment of the `consumers` workflow, and of its HPA.
const GATEWAYS: &str = "consumers-rights-gateway";

/// Applies load and checks that the gateway scales out. Must not panic, because the caller has to
/// clean up.
async fn grows(scope: &Scope) -> Result<()> {
    let measures = |scaler: &HorizontalPodAutoscaler| {
        let conditions = scaler.status.as_ref().and_then(|s| s.conditions.as_ref());
        conditions.is_some_and(|all| {
            all.iter()
                .any(|c| c.type_ == "ScalingActive" && c.status == "True")
        })
    };
    let measured = wait_for(scope.api(), GATEWAYS, measures);
    let scaler = tokio::time::timeout(PATIENCE, measured)
        .await
        .context("the HPA has no metrics")??;
    let desired = scaler.status.map(|s| s.desired_replicas);
    ensure!(desired == Some(1), "desired replicas without traffic: {desired:?}");

    let gateway = Gateway::of(scope, "consumers").await?;
    let load = Load {
        rates: (25.0, 100.0),
        phases: [5, 10, 90].map(Duration::from_secs),
        patience: Duration::from_secs(60),
        normal: 0.25,
    };
    // Leave more than one connection lifetime of load after the scale-out, so that the new gateway
    // receives traffic.
    let early = load.phases.iter().sum::<Duration>() - Duration::from_secs(25);
    let begin = Instant::now();
    let grown = async {
        let more = |deployment: &Deployment| {
            let status = deployment.status.as_ref();
            status.and_then(|s| s.ready_replicas) > Some(1)
        };
        let waited = tokio::time::timeout(early, wait_for(scope.api(), GATEWAYS, more)).await;
        waited.with_context(|| format!("there was one gateway for {early:?} of the load"))??;
        anyhow::Ok(begin.elapsed())
    };
    let person = |number| 1_000_000 + number;
    let (shots, grown) = tokio::join!(surge::fire(&gateway, load, "scale", person), grown);
    let (shots, grown) = (shots?, grown?);
    let surge = surge::reckon(&shots, &load, load.risen());
    println!(
        "{} requests, from 25 to 100 a second: a second gateway {:.1} s after the first request; {} without a response at \
         first; {surge:?}",
        shots.len(),
        grown.as_secs_f64(),
        shots.iter().filter(|s| s.silent > 0).count(),
    );
    surge::none_lost(scope, "consumers", &shots).await?;
    ensure!(surge.later == 0, "some requests had to be retried: {surge:?}");

    // Only the gateways' metrics show how the traffic was distributed.
    let selector = "domicile.dev/workflow=consumers,app.kubernetes.io/component=gateway";
    let gateways = ListParams::default().labels(selector);
    let mut took = BTreeMap::new();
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
            .bed
            .kubectl(&["get", "--raw", &path])
            .await?;
        let filed: f64 = text
            .lines()
            .filter(|l| l.starts_with("rights_requests_total{"))
            .filter_map(|l| l.rsplit(' ').next()?.parse::<f64>().ok())
            .sum();
        took.insert(name, filed);
    }
    println!("requests by gateway: {took:?}");
    // A third gateway may have started after the load ended.
    ensure!(
        took.values().filter(|n| **n > 0.0).count() > 1,
        "only one gateway received traffic: {took:?}"
    );
    Ok(())
}
