//! Tests privacy requests end to end: submitted over HTTP, executed in PostgreSQL and Redis, and
//! verified, including during failures.
//!
//! The tests look for remaining data directly in the tables and keys, and read the ledger as the
//! superuser. They do not rely on Domicile's own code to verify Domicile.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use domicile_benchmarks::rights::gateway_client::{GatewayClient, GatewayEndpoint};
use domicile_benchmarks::rights::surge::{self, LoadProfile};
use domicile_benchmarks::rights::workflow::{query_ledger, wait_for_workflow_condition, workflows};
use domicile_benchmarks::rights::{sessions, subjects};
use domicile_test_support::harness::{
    DEFAULT_TIMEOUT, Harness, POLICY, TestNamespace, condition, wait_for, wait_for_deletion,
};
use domicile_testbed::run::wait_until;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{DeleteParams, DynamicObject, ListParams, LogParams, Patch, PatchParams};
use serde_json::{Value, json};

use crate::{DEFAULT_PLACEMENT, POLL_INTERVAL, shared_data_map, shared_store};

/// Creates a workflow for the `consumers` store, waits until it is ready, and returns its gateway.
async fn create_workflow(scope: &TestNamespace) -> Result<GatewayEndpoint> {
    let workflow = subjects::workflow_manifest(&scope.namespace, "consumers", POLICY, "us-west");
    start_workflow(scope, &workflow).await
}

async fn start_workflow(scope: &TestNamespace, workflow: &Value) -> Result<GatewayEndpoint> {
    scope.apply(workflow).await?;
    wait_for_workflow_condition(scope, "consumers", "Ready", "True").await?;
    GatewayEndpoint::for_workflow(scope, "consumers").await
}

/// Drafts a workflow from the `consumers` store. The API server, the drift check and a dry run must
/// accept the draft.
async fn check_discovery(scope: &TestNamespace) -> Result<()> {
    let testbed = &scope.harness().testbed;
    let discover = async |arguments: &[&str]| {
        let command = ["discover", "consumers", "-n", &scope.namespace];
        testbed.domicile(&[&command[..], arguments].concat()).await
    };
    let file = tempfile::NamedTempFile::new()?;
    let path = file.path().display().to_string();
    std::fs::write(
        &path,
        discover(&["--subject", "customer", "--sample", "--accept-all"]).await?,
    )?;
    testbed
        .kubectl(&["apply", "--dry-run=server", "-f", &path])
        .await?;
    discover(&["--check", &path]).await?;
    let counts = discover(&["--dry-run", &path, "--identifier", "customerId=1"]).await?;
    ensure!(counts.contains("Rows to delete: 5."), "{counts}");
    Ok(())
}

/// Waits until the gateway reports every request as closed in `state`, and returns the responses by
/// ID. Callers verify the data separately.
pub async fn wait_for_closed(
    gateway: &GatewayEndpoint,
    ids: &[String],
    state: &str,
    timeout: Duration,
) -> Result<BTreeMap<String, Value>> {
    let deadline = Instant::now() + timeout;
    let mut client = gateway.client();
    let mut closed = BTreeMap::new();
    while closed.len() < ids.len() {
        for id in ids {
            if closed.contains_key(id) {
                continue;
            }
            match client
                .request("GET", &format!("/v1/requests/{id}"), None, None)
                .await
            {
                Ok(response) if response.status == 200 => {
                    if response.body["closedAt"].is_string() {
                        assert_eq!(response.body["state"], state, "{}", response.body);
                        closed.insert(id.clone(), response.body);
                    } else {
                        break;
                    }
                }
                Ok(response) if response.status == 404 => {
                    anyhow::bail!("request {id} was acknowledged and is lost")
                }
                _ => break,
            }
        }
        ensure!(
            Instant::now() < deadline,
            "{} of {} requests have ended after {timeout:?}",
            closed.len(),
            ids.len()
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(closed)
}

#[tokio::test]
async fn deletions_close_with_evidence_during_surge_and_failover() -> Result<()> {
    const SUBJECT_COUNT: usize = 600;
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-rights").await?;
    scope
        .apply(&scope.store_manifest("consumers", &DEFAULT_PLACEMENT, |_| {}))
        .await?;
    sessions::start(&scope, "us-west-2").await?;
    scope.wait_for_ready("consumers").await?;
    scope.start_client("app", "us-east-1", "consumers").await?;
    subjects::populate(&scope, "app", SUBJECT_COUNT).await?;
    check_discovery(&scope).await?;
    exhaust_connection_slots(&scope).await?;
    let gateway = create_workflow(&scope).await?;

    // Start with a single request, to observe its latency.
    let started_at = Instant::now();
    let mut client = gateway.client();
    let first = client
        .submit(
            "first",
            &subjects::erasure_request(1),
            Duration::from_secs(30),
        )
        .await?;
    wait_for_closed(
        &gateway,
        std::slice::from_ref(&first),
        "closed",
        Duration::from_secs(60),
    )
    .await?;
    println!(
        "one request, submitted to closed: {:.3} s",
        started_at.elapsed().as_secs_f64()
    );
    let force_delete = DeleteParams::default().grace_period(0);
    scope
        .api::<Pod>()
        .delete(CONNECTION_HOG_POD, &force_delete)
        .await?;
    wait_until(
        "the abandoned sessions to be closed",
        DEFAULT_TIMEOUT,
        POLL_INTERVAL,
        || scope.client_sql("app", "SELECT 1"),
    )
    .await?;
    assert_eq!(
        subjects::count_remaining(&scope, "app", 1, 1).await?,
        [0, 0, 0]
    );

    // Reusing an idempotency key returns the same request. Reusing it with a different body is a
    // conflict.
    let repeated = client
        .submit(
            "first",
            &subjects::erasure_request(1),
            Duration::from_secs(30),
        )
        .await?;
    assert_eq!(repeated, first);
    let conflict = client
        .request(
            "POST",
            "/v1/requests",
            Some("first"),
            Some(&subjects::erasure_request(2)),
        )
        .await?;
    assert_eq!(conflict.status, 409, "{}", conflict.body);

    // Ramp up the load while the primary's pod is killed.
    let load = LoadProfile {
        rates: (15.0, 60.0),
        phases: [2, 4, 2].map(Duration::from_secs),
        request_timeout: Duration::from_secs(60),
        latency_floor: 0.25,
    };
    let outcome =
        surge::run_with_failover(&scope, "consumers", &gateway, load, "person", |n| n + 2).await?;
    // Only print the count. Test machines are shared, so `make bench-rights` measures it.
    println!(
        "{} requests had to be retried",
        outcome.stats.throttled_requests
    );
    let mut ids: Vec<String> = outcome.samples.into_iter().map(|s| s.id).collect();
    ids.push(first);
    let erased = ids.len();
    ensure!(erased == 301, "{erased} requests");
    let closed = wait_for_closed(&gateway, &ids, "closed", Duration::from_secs(120)).await?;
    println!(
        "{erased} requests with a killed primary: closed {:.1} s after the first",
        started_at.elapsed().as_secs_f64()
    );

    // Verify in the targets themselves, not in Domicile's responses.
    assert_eq!(
        subjects::count_remaining(&scope, "app", 1, erased).await?,
        [0, 0, 0]
    );
    let remaining = SUBJECT_COUNT - erased;
    assert_eq!(
        subjects::count_remaining(&scope, "app", erased + 1, SUBJECT_COUNT).await?,
        [remaining, remaining * 4, remaining * 2],
        "another data subject's data was deleted"
    );
    for (id, request) in &closed {
        let steps = request["steps"].as_array().context("no steps")?;
        let mut names: Vec<&str> = steps.iter().filter_map(|s| s["target"].as_str()).collect();
        names.sort_unstable();
        assert_eq!(names, ["accounts", "sessions"], "{id}");
        for step in steps {
            let outcome = step["outcome"].as_str().unwrap_or_default();
            assert!(["absent", "bounded"].contains(&outcome), "{id}: {step}");
            assert!(
                step["evidence"].as_object().is_some_and(|e| !e.is_empty()),
                "{id}: {step}"
            );
        }
    }

    ensure_no_identifier_leaks(&scope).await?;
    // A namespace does not finish terminating while the status counts open requests.
    let is_idle = |w: &DynamicObject| w.data["status"]["backlog"]["open"] == 0;
    let idle = wait_for(workflows(&scope), "consumers", is_idle);
    tokio::time::timeout(DEFAULT_TIMEOUT, idle)
        .await
        .context("the status still counts open requests")??;
    scope.remove_in_background().await
}

/// The name of the client pod that occupies all connection slots.
const CONNECTION_HOG_POD: &str = "connection-hog";

/// Simulates an application that abandons its sessions mid-transaction and keeps opening more. The
/// gateways and workers start later, and must still be able to connect.
async fn exhaust_connection_slots(scope: &TestNamespace) -> Result<()> {
    const OPEN_SESSIONS_SCRIPT: &str = "for i in $(seq 100); do \
        (while :; do psql \"$URI\" -c BEGIN -c '\\! sleep 600'; sleep 1; done) >/dev/null 2>&1 </dev/null & done";
    scope
        .start_client(CONNECTION_HOG_POD, "us-east-1", "consumers")
        .await?;
    scope
        .exec(CONNECTION_HOG_POD, &["sh", "-c", OPEN_SESSIONS_SCRIPT])
        .await?;
    let started_at = Instant::now();
    loop {
        match scope.client_sql("app", "SELECT 1").await {
            Err(e) if format!("{e:#}").contains("remaining connection slots are reserved") => {
                return Ok(());
            }
            _ => ensure!(
                started_at.elapsed() < DEFAULT_TIMEOUT,
                "the connection slots were never exhausted"
            ),
        }
    }
}

/// Checks that no identifier appears in any pod log, the workflow object or the ledger.
async fn ensure_no_identifier_leaks(scope: &TestNamespace) -> Result<()> {
    // The canaries are the email domain, and the session key and customer ID of data subject 217.
    let mut sources: BTreeMap<String, String> = BTreeMap::new();
    let pods = scope.api::<Pod>();
    for pod in pods.list(&ListParams::default()).await? {
        let name = pod.name_any();
        if ["app", sessions::NAME].contains(&name.as_str()) {
            continue;
        }
        let log = pods
            .logs(&name, &LogParams::default())
            .await
            .unwrap_or_default();
        sources.insert(format!("log of {name}"), log);
    }
    let workflow = workflows(scope).get("consumers").await?;
    sources.insert("workflow".into(), serde_json::to_string(&workflow)?);
    let rows = query_ledger(
        scope,
        "consumers",
        "SELECT string_agg(query_to_xml(format('SELECT t::text FROM %I.%I t', schemaname, tablename), true, false, '')::text, ' ')
           FROM pg_tables WHERE schemaname NOT IN ('pg_catalog', 'information_schema')",
    )
    .await?;
    ensure!(
        rows.len() > 1000,
        "the ledger dump is empty, so the check would be meaningless"
    );
    sources.insert("ledger".into(), rows);
    for (source, text) in sources {
        // A PostgreSQL process may happen to have PID 217.
        let text = text.replace("\"pid\":\"217\"", "");
        for canary in [
            "canary.example",
            "session:217",
            "\"217\"",
            "customerId=217",
            "customerId\":\"217",
        ] {
            assert!(!text.contains(canary), "{canary} is in the {source}");
        }
    }
    Ok(())
}

/// A request for a missing table completes once the table is created. Injection attempts are
/// treated as literal values. An identifier that could match two data subjects keeps its request
/// open for review.
#[tokio::test]
#[ignore = "make soak: tests injection attempts and a table that is created later"]
async fn blocked_requests_stay_open_and_spare_other_subjects() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = shared_store(&harness).await?;
    sessions::start(&scope, "us-west-2").await?;
    scope.start_client("app", "us-west-2", "consumers").await?;
    let tables = "DROP TABLE IF EXISTS purchase, customer";
    scope.client_sql("app", tables).await?;
    let mut workflow =
        subjects::workflow_manifest(&scope.namespace, "consumers", POLICY, "us-west");
    workflow["spec"]["targets"][0]["postgresql"]["dataMap"] = shared_data_map();
    let gateway = start_workflow(&scope, &workflow).await?;
    let mut client = gateway.client();
    // The ledger outlives its workflow and remembers the idempotency keys of earlier runs, so make
    // the keys unique.
    let run = jiff::Timestamp::now().as_second();
    let id = client
        .submit(
            &format!("early-{run}"),
            &subjects::erasure_request(7),
            Duration::from_secs(30),
        )
        .await?;
    let erased = |s: &Value| s["target"] == "sessions" && s["outcome"].is_string();
    wait_for_step(&mut client, &id, erased).await?;
    subjects::populate(&scope, "app", 20).await?;
    wait_for_closed(
        &gateway,
        std::slice::from_ref(&id),
        "closed",
        DEFAULT_TIMEOUT,
    )
    .await?;
    // Sessions that were created after the Redis step finished are not covered by the request.
    assert_eq!(
        subjects::count_remaining(&scope, "app", 7, 7).await?[..2],
        [0, 0]
    );

    let hostile = ["4'; DROP TABLE customer; --", "*", "?", "[0-9]", "5 OR 1=1"];
    let mut ids = Vec::new();
    for (n, hostile) in hostile.iter().enumerate() {
        let request = json!({ "kind": "deletion", "identifiers": { "customerId": hostile } });
        let key = format!("hostile-{run}-{n}");
        ids.push(
            client
                .submit(&key, &request, Duration::from_secs(30))
                .await?,
        );
    }
    wait_for_closed(&gateway, &ids, "nobody-found", Duration::from_secs(60)).await?;
    let request = json!({ "kind": "deletion", "identifiers": { "customerId": "1:*" } });
    let id = client
        .submit(
            &format!("two-people-{run}"),
            &request,
            Duration::from_secs(30),
        )
        .await?;
    wait_for_step(&mut client, &id, |s| s["lastFailure"] == "identifier").await?;
    assert_eq!(
        subjects::count_remaining(&scope, "app", 1, 6).await?,
        [6, 24, 12]
    );
    assert_eq!(
        subjects::count_remaining(&scope, "app", 8, 20).await?,
        [13, 52, 26]
    );

    // Tokens that the API server does not recognize are rejected.
    for token in ["", "not.a.token"] {
        let mut unauthenticated = gateway.with_token(token).client();
        let request = subjects::erasure_request(3);
        let response = unauthenticated
            .request("POST", "/v1/requests", None, Some(&request))
            .await?;
        assert_eq!(response.status, 401, "{}", response.body);
    }

    // The open request blocks the deletion of the workflow, and so of its namespace, until a user
    // abandons the request.
    let workflow_api = workflows(&scope);
    workflow_api
        .delete("consumers", &DeleteParams::default())
        .await?;
    let is_blocked =
        |w: &DynamicObject| condition(w, "Ready").is_some_and(|c| c.1 == "RequestsOpen");
    tokio::time::timeout(
        DEFAULT_TIMEOUT,
        wait_for(workflow_api.clone(), "consumers", is_blocked),
    )
    .await
    .context("the Ready condition does not report the open request")??;
    let abandon =
        json!({ "metadata": { "annotations": { "domicile.dev/abandon-requests": "true" } } });
    workflow_api
        .patch("consumers", &PatchParams::default(), &Patch::Merge(abandon))
        .await?;
    tokio::time::timeout(
        DEFAULT_TIMEOUT,
        wait_for_deletion(workflow_api, "consumers"),
    )
    .await
    .context("the workflow was not deleted")?
}

/// Waits until a step of the request satisfies `predicate`, and asserts that the request stays open
/// meanwhile.
async fn wait_for_step(
    client: &mut GatewayClient,
    id: &str,
    predicate: impl Fn(&Value) -> bool,
) -> Result<()> {
    let started_at = Instant::now();
    loop {
        let path = format!("/v1/requests/{id}");
        let response = client.request("GET", &path, None, None).await?;
        assert_eq!(response.body["state"], "open", "{}", response.body);
        let steps = response.body["steps"].as_array().context("no steps")?;
        if steps.iter().any(&predicate) {
            return Ok(());
        }
        ensure!(
            started_at.elapsed() < Duration::from_secs(60),
            "{}",
            response.body
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
