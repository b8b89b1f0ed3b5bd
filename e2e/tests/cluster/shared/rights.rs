//! Tests privacy requests end to end: submitted over HTTP, executed in PostgreSQL and Redis, and
//! verified.
//!
//! The tests look for remaining data directly in the tables and keys. They do not rely on
//! Domicile's own code to verify Domicile.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use domicile_benchmarks::rights::gateway_client::{GatewayClient, GatewayEndpoint};
use domicile_benchmarks::rights::workflow::{wait_for_workflow_condition, workflows};
use domicile_benchmarks::rights::{sessions, subjects};
use domicile_test_support::harness::{
    DEFAULT_TIMEOUT, Harness, POLICY, TestNamespace, condition, wait_for, wait_for_deletion,
};
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams};
use serde_json::{Value, json};

use crate::{shared_data_map, shared_store};

/// Applies the workflow `consumers`, waits until it is ready, and returns its gateway.
pub async fn start_workflow(scope: &TestNamespace, workflow: &Value) -> Result<GatewayEndpoint> {
    scope.apply(workflow).await?;
    wait_for_workflow_condition(scope, "consumers", "Ready", "True").await?;
    GatewayEndpoint::for_workflow(scope, "consumers").await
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
