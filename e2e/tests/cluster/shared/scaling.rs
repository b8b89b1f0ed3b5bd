//! Tests worker autoscaling: a burst of requests scales out, an empty backlog scales in, an
//! unreadable backlog changes nothing, and a failing target makes the deadlines infeasible.

use anyhow::{Context, Result, ensure};
use domicile_benchmarks::rights::gateway_client::{GatewayClient, GatewayEndpoint};
use domicile_benchmarks::rights::workflow::{wait_for_workflow_condition, workflows};
use domicile_test_support::harness::{
    DEFAULT_TIMEOUT, Harness, POLICY, TestNamespace, condition, wait_for,
};
use domicile_testbed::run::wait_until;
use k8s_openapi::api::apps::v1::Deployment;
use serde_json::{Value, json};

use crate::{DEFAULT_PLACEMENT, POLL_INTERVAL, relax_failure_detection};

/// The name of the workflow, whose ledger is in the `consumers` store.
pub(crate) const WORKFLOW: &str = "burst";
/// The name of the application's client pod.
const APP_POD: &str = "burst-app";
const WORKER_DEPLOYMENT: &str = "burst-rights-worker-us-west";
/// The number of deletion requests that are submitted at once.
const BURST_SIZE: usize = 800;

/// A trigger slows down each deletion, as many dependent rows would, so that one worker cannot keep
/// up with the burst.
const CREATE_TABLE_SQL: &str = "
    CREATE SCHEMA burst;
    CREATE TABLE burst.member (id text PRIMARY KEY);
    CREATE FUNCTION burst.delay() RETURNS trigger LANGUAGE plpgsql AS
        $$ BEGIN PERFORM pg_sleep(0.2); RETURN OLD; END $$;
    CREATE TRIGGER slow BEFORE DELETE ON burst.member FOR EACH ROW EXECUTE FUNCTION burst.delay()";

fn workflow_manifest(scope: &TestNamespace) -> Value {
    json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow",
        "metadata": { "name": WORKFLOW, "namespace": scope.namespace },
        "spec": {
            "ledgerRef": { "name": "consumers" }, "residencyPolicyRef": { "name": POLICY },
            "regimes": ["us-va"], "identifiers": ["customerId"], "promptnessSeconds": 2,
            "targets": [{ "name": "members", "type": "PostgreSQL", "postgresql": {
                "storeRef": { "name": "consumers" }, "erase": [{ "table": "burst.member", "where": { "id": "customerId" } }],
            } }],
            "gateway": { "replicas": { "min": 1, "max": 1 } },
            "workers": { "pools": [{ "region": "us-west", "min": 0, "max": 3 }] },
        },
    })
}

/// Creates the workflow and its store, and waits until a worker has checked the rules.
pub(crate) async fn deploy_workflow(
    scope: &TestNamespace,
    placement: &[(&str, i32)],
) -> Result<()> {
    scope
        .apply(&scope.store_manifest("consumers", placement, relax_failure_detection))
        .await?;
    scope.wait_for_ready("consumers").await?;
    scope
        .start_client(APP_POD, "us-west-2", "consumers")
        .await?;
    scope.client_sql(APP_POD, CREATE_TABLE_SQL).await?;
    scope.apply(&workflow_manifest(scope)).await?;
    wait_for_workflow_condition(scope, WORKFLOW, "Ready", "True").await?;
    wait_for_workflow_condition(scope, WORKFLOW, "DeadlinesFeasible", "True").await?;
    // The empty pool starts a worker for the check.
    wait_for_workflow_condition(scope, WORKFLOW, "TargetsReady", "True").await?;
    Ok(())
}

async fn submit_burst(scope: &TestNamespace, client: &mut GatewayClient, run: &str) -> Result<()> {
    let sql = format!(
        "INSERT INTO burst.member SELECT '{run}-' || n FROM generate_series(1, {BURST_SIZE}) n"
    );
    scope.client_sql(APP_POD, &sql).await?;
    let requests = (1..=BURST_SIZE).map(|n| {
        let request =
            json!({ "kind": "deletion", "identifiers": { "customerId": format!("{run}-{n}") } });
        json!({ "request": request, "idempotencyKey": format!("{run}-{n}") })
    });
    let body = json!({ "requests": requests.collect::<Vec<_>>() });
    let response = client
        .request("POST", "/v1/requests/bulk", None, Some(&body))
        .await?;
    let accepted = &response.body["accepted"];
    ensure!(*accepted == BURST_SIZE, "{accepted} requests were accepted");
    Ok(())
}

/// Waits until the worker Deployment's `spec.replicas` satisfies `predicate`, and returns that
/// count.
async fn wait_for_replicas(
    scope: &TestNamespace,
    description: &str,
    predicate: impl Fn(i32) -> bool,
) -> Result<i32> {
    let replicas = |d: &Deployment| d.spec.replicas.unwrap_or(1);
    let result = wait_for(scope.api::<Deployment>(), WORKER_DEPLOYMENT, |d| {
        predicate(replicas(d))
    });
    let result = tokio::time::timeout(DEFAULT_TIMEOUT, result).await;
    Ok(replicas(
        &result.with_context(|| format!("workers: {description}"))??,
    ))
}

#[tokio::test]
#[ignore = "make soak: processes 800 slow requests, then waits a minute for the scale-in"]
async fn scales_workers_out_for_burst_and_back_to_zero() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-scaling").await?;
    deploy_workflow(&scope, &DEFAULT_PLACEMENT).await?;
    assert_eq!(
        wait_for_replicas(&scope, "none after the check", |n| n == 0).await?,
        0
    );
    let gateway = GatewayEndpoint::for_workflow(&scope, WORKFLOW).await?;
    let mut client = gateway.client();

    let run = jiff::Timestamp::now().as_millisecond().to_string();
    submit_burst(&scope, &mut client, &run).await?;
    wait_for_replicas(&scope, "more than one", |n| n > 1).await?;
    let reported = wait_for(workflows(&scope), WORKFLOW, |w| {
        let pool = &w.data["status"]["pools"][0];
        pool["desired"].as_i64() > Some(1) && pool["reason"].is_string()
    });
    let reported = tokio::time::timeout(DEFAULT_TIMEOUT, reported).await;
    reported.context("the status gives no reason for the scale-out")??;

    // While the backlog cannot be read, the replica count must stay unchanged, even after all
    // requests are done.
    let primary = scope.primary("consumers").await?;
    let database = format!("rights-{WORKFLOW}");
    let hide = "ALTER FUNCTION observer.demand() RENAME TO hidden";
    scope.sql(&primary, &database, hide).await?;
    wait_for_workflow_condition(&scope, WORKFLOW, "BacklogKnown", "False").await?;
    wait_until(
        "all requests to close",
        DEFAULT_TIMEOUT,
        POLL_INTERVAL,
        || async {
            let mut client = gateway.client();
            let counts = client.request("GET", "/v1/counts", None, None).await?;
            ensure!(counts.body["open"] == 0, "{}", counts.body);
            Ok(())
        },
    )
    .await?;
    let remaining = scope
        .client_sql(APP_POD, "SELECT count(*) FROM burst.member")
        .await?;
    assert_eq!(remaining, "0");
    let replicas = wait_for_replicas(&scope, "any", |_| true).await?;
    ensure!(
        replicas > 1,
        "scaled in to {replicas} while the backlog was unknown"
    );
    let unhide = "ALTER FUNCTION observer.hidden() RENAME TO demand";
    scope.sql(&primary, &database, unhide).await?;
    wait_for_workflow_condition(&scope, WORKFLOW, "BacklogKnown", "True").await?;
    wait_for_replicas(&scope, "none in the end", |n| n == 0).await?;
    scope.remove_in_background().await
}

#[tokio::test]
#[ignore = "make soak: a target must fail for half a minute"]
async fn deadlines_are_not_feasible_while_a_target_fails() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-blocked").await?;
    deploy_workflow(&scope, &[("us-west", 2)]).await?;
    let gateway = GatewayEndpoint::for_workflow(&scope, WORKFLOW).await?;
    submit_burst(&scope, &mut gateway.client(), "blocked").await?;
    let hide = "ALTER SCHEMA burst RENAME TO hidden";
    scope.client_sql(APP_POD, hide).await?;

    let workflow =
        wait_for_workflow_condition(&scope, WORKFLOW, "DeadlinesFeasible", "False").await?;
    let (_, reason, _) = condition(&workflow, "DeadlinesFeasible").context("no condition")?;
    assert_eq!(reason, "TargetFails");
    let explain = ["explain", "workflow", WORKFLOW, "-n", &scope.namespace];
    let text = harness.testbed.domicile(&explain).await?;
    let (_, actions) = text.split_once("RECOMMENDED").context("no actions")?;
    ensure!(
        actions.contains("target members is failing") && !text.contains("none projected"),
        "{text}"
    );

    let unhide = "ALTER SCHEMA hidden RENAME TO burst; DROP TRIGGER slow ON burst.member";
    scope.client_sql(APP_POD, unhide).await?;
    wait_for_workflow_condition(&scope, WORKFLOW, "DeadlinesFeasible", "True").await?;
    scope.remove_in_background().await
}
