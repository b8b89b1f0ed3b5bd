//! Measures autoscaling on the test bed: the time to scale up from zero, and the processing of
//! thousands of requests submitted at once.
//!
//! Scaling is observed through a watch on the Deployment, so the times include the watch latency.

use std::sync::atomic::{AtomicI32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use serde_json::{Value, json};

use crate::figures::{Figure, hundredth};
use crate::harness::{Harness, PATIENCE, POLICY, Scope, wait_for};
use crate::rights::desk::{Desk, Gateway};
use crate::rights::workflow::{ledger_of, wait_workflow};
use crate::rights::{people, sessions};
use crate::run::until;

const NAMESPACE: &str = "bench-scaling";
const STORE: &str = "consumers";
const REGION: &str = "us-west";
const CLIENT: &str = "app";
/// The number of workflows that are measured in parallel, each with its own workers. A pool takes
/// 90 seconds to scale back to zero, and these waits overlap.
const AT_ONCE: usize = 10;
/// The number of requests per bulk call.
const IN_BULK: usize = 1_000;
const PAUSE: Duration = Duration::from_millis(500);

/// How the autoscaler learns of a new request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Filed {
    /// The request is submitted through the gateway, which sends a notification.
    Called,
    /// The request is approved directly in the ledger, which simulates a lost notification.
    Silently,
}

/// Measures `runs` reaction times for each trigger, and a bulk submission of `burst` requests.
/// Fails if a data subject is not erased.
pub async fn measure(runs: usize, burst: usize) -> Result<Vec<Figure>> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace(NAMESPACE).await?;
    let measured = measure_in(&scope, runs, burst).await;
    let removed = scope.remove().await;
    let measured = measured?;
    removed.map(|()| measured)
}

async fn measure_in(scope: &Scope, runs: usize, burst: usize) -> Result<Vec<Figure>> {
    let manifest = scope.manifest(STORE, &[(REGION, 2), ("us-east", 1)], |m| {
        m["spec"]["storage"]["size"] = "4Gi".into();
        m["spec"]["postgres"]["parameters"]["max_connections"] = "300".into();
    });
    scope.apply(&manifest).await?;
    sessions::start(scope, "us-west-2").await?;
    scope.wait_ready(STORE).await?;
    scope.client(CLIENT, "us-west-2", STORE).await?;
    people::plant(scope, CLIENT, burst).await?;
    let names: Vec<String> = (0..AT_ONCE.min(runs.max(1)))
        .map(|n| format!("w{n}"))
        .collect();
    let desks = try_join_all(names.iter().map(|name| begin(scope, name))).await?;
    let mut figures = Vec::new();
    for (row, filed) in [
        ("react/pushed", Filed::Called),
        ("react/polled", Filed::Silently),
    ] {
        let mut times = Vec::new();
        while times.len() < runs {
            let round = names.iter().zip(&desks).take(runs - times.len());
            let round = round.map(|(name, gateway)| react(scope, name, gateway, filed));
            let round = try_join_all(round).await?;
            println!("{row}: {round:.3?} s");
            times.extend(round);
        }
        figures.push(Figure::new(row, "s", &times)?);
        figures.push(Figure::new(
            &format!("{row}/p99"),
            "s",
            &[hundredth(&times, 99)?],
        )?);
    }
    let (name, gateway) = (names.first(), desks.first());
    let (name, gateway) = name.zip(gateway).context("no workflow")?;
    figures.extend(at_once(scope, name, gateway, burst).await?);
    Ok(figures)
}

async fn begin(scope: &Scope, name: &str) -> Result<Gateway> {
    let mut workflow = people::workflow(&scope.namespace, STORE, POLICY, REGION);
    workflow["metadata"]["name"] = json!(name);
    workflow["spec"]["gateway"]["replicas"] = json!({ "min": 1, "max": 1 });
    workflow["spec"]["workers"]["pools"][0] = json!({ "region": REGION, "min": 0, "max": 8 });
    workflow["spec"]["targets"][1]["redis"]["keys"] =
        json!(["session:{customerId}:web", "session:{customerId}:app"]);
    scope.apply(&workflow).await?;
    wait_workflow(scope, name, "Ready", "True").await?;
    Gateway::of(scope, name).await
}

/// Waits until the worker Deployment's desired replica count satisfies `predicate`, and returns
/// that count.
async fn asked(scope: &Scope, name: &str, wanted: impl Fn(i32) -> bool) -> Result<i32> {
    let deployment = format!("{name}-rights-worker-{REGION}");
    let replicas = |d: &Deployment| d.spec.replicas.unwrap_or(1);
    let found = wait_for(scope.api::<Deployment>(), &deployment, |d| {
        wanted(replicas(d))
    });
    let found = tokio::time::timeout(PATIENCE, found).await;
    Ok(replicas(&found.with_context(|| {
        format!("timed out waiting for {deployment} to be scaled")
    })??))
}

/// Waits until no worker pod is left. A terminating worker could still claim a new request, and
/// then no scale-up would be needed.
async fn alone(scope: &Scope, name: &str) -> Result<()> {
    asked(scope, name, |n| n == 0).await?;
    let workers = ListParams::default().labels(&format!(
        "domicile.dev/workflow={name},app.kubernetes.io/component=worker"
    ));
    until("waiting for all workers to stop", PATIENCE, PAUSE, || {
        let (pods, workers) = (scope.api::<Pod>(), workers.clone());
        async move {
            let left = pods.list_metadata(&workers).await?.items.len();
            ensure!(left == 0, "{left} workers remain");
            Ok(())
        }
    })
    .await
}

/// Returns the seconds from a request becoming ready until the workers are scaled up from zero.
async fn react(scope: &Scope, name: &str, gateway: &Gateway, filed: Filed) -> Result<f64> {
    alone(scope, name).await?;
    let mut desk = gateway.desk();
    let mut request = people::deletion(1_000_000_000);
    request["needsApproval"] = json!(filed == Filed::Silently);
    let seen = asked(scope, name, |n| n > 0);
    let file = async {
        let answer = desk
            .exchange("POST", "/v1/requests", None, Some(&request))
            .await?;
        ensure!(answer.status == 201, "{} {}", answer.status, answer.body);
        if filed == Filed::Called {
            return Ok(Timestamp::now());
        }
        let id = answer.body["id"].as_str().context("no id")?;
        // Use the ledger's timestamp, because starting psql in a pod takes seconds when ten run at
        // once. All nodes share the host's clock.
        let sql = format!("SELECT gateway.approve('{id}') || ' ' || clock_timestamp()");
        let said = ledger_of(scope, STORE, name, &sql).await?;
        let at = said.strip_prefix("changed ");
        Ok(at.with_context(|| said.clone())?.parse()?)
    };
    let watched = async {
        seen.await?;
        anyhow::Ok(Timestamp::now())
    };
    let (there, scaled) = tokio::try_join!(file, watched)?;
    Ok(scaled.duration_since(there).as_secs_f64())
}

/// Submits `count` erasure requests at once. Measures the time until all are closed, the peak
/// number of workers, and the time until the workers scale to zero.
async fn at_once(
    scope: &Scope,
    name: &str,
    gateway: &Gateway,
    count: usize,
) -> Result<Vec<Figure>> {
    alone(scope, name).await?;
    let begin = Instant::now();
    let mut desk = gateway.desk();
    let people: Vec<usize> = (1..=count).collect();
    for part in people.chunks(IN_BULK) {
        file(&mut desk, part).await?;
    }
    let filed = begin.elapsed().as_secs_f64();
    let most = &AtomicI32::new(0);
    until(
        "waiting for all requests to close",
        PATIENCE * 4,
        PAUSE,
        || {
            let gateway = gateway.clone();
            async move {
                most.fetch_max(asked(scope, name, |_| true).await?, Ordering::Relaxed);
                let counts = gateway
                    .desk()
                    .exchange("GET", "/v1/counts", None, None)
                    .await?;
                ensure!(counts.body["open"] == 0, "{}", counts.body["open"]);
                Ok(())
            }
        },
    )
    .await?;
    let most = most.load(Ordering::Relaxed);
    let took = begin.elapsed().as_secs_f64();
    let left = people::left(scope, CLIENT, 1, count).await?;
    ensure!(
        left == [0, 0, 0],
        "data remains after the erasures (customers, purchases, sessions): {left:?}"
    );
    println!(
        "bulk submission of {count} requests: submitted in {filed:.1} s, all closed after {took:.1} s, peak of {most} workers"
    );
    asked(scope, name, |n| n == 0).await?;
    let gone = begin.elapsed().as_secs_f64();
    println!("scaled to zero workers after {gone:.0} s");
    Ok(vec![
        Figure::new("at-once/closed", "s", &[took])?,
        Figure::new("at-once/workers", "workers", &[f64::from(most)])?,
        Figure::new("at-once/none-left", "s", &[gone])?,
    ])
}

async fn file(desk: &mut Desk, people: &[usize]) -> Result<()> {
    let requests: Vec<Value> = people
        .iter()
        .map(|p| json!({ "request": people::deletion(*p), "idempotencyKey": format!("burst-{p}") }))
        .collect();
    let body = json!({ "requests": requests });
    let deadline = Instant::now() + PATIENCE;
    loop {
        let answer = desk
            .exchange("POST", "/v1/requests/bulk", None, Some(&body))
            .await?;
        if answer.status < 300 {
            let refused = &answer.body["refused"];
            ensure!(*refused == 0, "{refused} requests were rejected");
            return Ok(());
        }
        ensure!(
            [429, 503].contains(&answer.status) && Instant::now() < deadline,
            "the batch was rejected: {}",
            answer.status
        );
        tokio::time::sleep(Duration::from_secs(answer.retry_after.unwrap_or(1))).await;
    }
}
