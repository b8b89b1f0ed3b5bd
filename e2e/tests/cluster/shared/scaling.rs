//! Tests worker autoscaling: a burst of requests scales out, an empty backlog scales in, and an
//! unreadable backlog changes nothing.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::harness::{Harness, PATIENCE, POLICY, Scope, wait_for};
use e2e::rights::desk::{Desk, Gateway};
use e2e::rights::workflow::{wait_workflow, workflows};
use e2e::run::until;
use k8s_openapi::api::apps::v1::Deployment;
use serde_json::{Value, json};

use crate::standing;

/// The name of the workflow, whose ledger is in the `consumers` store.
const NAME: &str = "burst";
/// The name of the application's client pod.
const APP: &str = "burst-app";
const WORKERS: &str = "burst-rights-worker-us-west";
const PAUSE: Duration = Duration::from_millis(200);
/// The number of deletion requests that are submitted at once.
const PEOPLE: usize = 800;

/// A trigger slows down each deletion, as many dependent rows would, so that one worker cannot keep
/// up with the burst.
const TABLE: &str = "
    DROP SCHEMA IF EXISTS burst CASCADE; CREATE SCHEMA burst;
    CREATE TABLE burst.member (id text PRIMARY KEY);
    CREATE FUNCTION burst.take_time() RETURNS trigger LANGUAGE plpgsql AS
        $$ BEGIN PERFORM pg_sleep(0.2); RETURN OLD; END $$;
    CREATE TRIGGER slow BEFORE DELETE ON burst.member FOR EACH ROW EXECUTE FUNCTION burst.take_time()";

fn workflow(scope: &Scope) -> Value {
    json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow",
        "metadata": { "name": NAME, "namespace": scope.namespace },
        "spec": {
            "ledgerRef": { "name": "consumers" }, "residencyPolicyRef": { "name": POLICY },
            "regimes": ["us-va"], "identifiers": ["customerId"], "promptnessSeconds": 2,
            "targets": [{ "name": "members", "type": "PostgreSQL", "postgresql": {
                "storeRef": { "name": "consumers" }, "erase": [{ "table": "burst.member", "where": { "id": "customerId" } }],
            } }],
            // Other tests create tables in the same store.
            "acceptedOmissions": [
                { "target": "members", "omission": "purchase", "reason": "ErasedOtherwise", "because": "by another workflow" },
            ],
            "gateway": { "replicas": { "min": 1, "max": 1 } },
            "workers": { "pools": [{ "region": "us-west", "min": 0, "max": 3 }] },
        },
    })
}

async fn leave(scope: &Scope, desk: &mut Desk, run: &str) -> Result<()> {
    let sql = format!(
        "INSERT INTO burst.member SELECT '{run}-' || n FROM generate_series(1, {PEOPLE}) n"
    );
    scope.client_sql(APP, &sql).await?;
    let requests = (1..=PEOPLE).map(|n| {
        let request =
            json!({ "kind": "deletion", "identifiers": { "customerId": format!("{run}-{n}") } });
        json!({ "request": request, "idempotencyKey": format!("{run}-{n}") })
    });
    let body = json!({ "requests": requests.collect::<Vec<_>>() });
    let answer = desk
        .exchange("POST", "/v1/requests/bulk", None, Some(&body))
        .await?;
    let accepted = &answer.body["accepted"];
    ensure!(*accepted == PEOPLE, "{accepted} requests were accepted");
    Ok(())
}

/// Waits until the worker Deployment's `spec.replicas` satisfies `predicate`, and returns that
/// count.
async fn until_asked(scope: &Scope, what: &str, wanted: impl Fn(i32) -> bool) -> Result<i32> {
    let asked = |d: &Deployment| d.spec.replicas.unwrap_or(1);
    let found = wait_for(scope.api::<Deployment>(), WORKERS, |d| wanted(asked(d)));
    let found = tokio::time::timeout(PATIENCE, found).await;
    Ok(asked(&found.with_context(|| format!("workers: {what}"))??))
}

#[tokio::test]
async fn a_burst_brings_workers_and_its_end_lets_them_go() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = standing(&harness).await?;
    scope.client(APP, "us-west-2", "consumers").await?;
    scope.client_sql(APP, TABLE).await?;
    scope.apply(&workflow(&scope)).await?;
    wait_workflow(&scope, NAME, "Ready", "True").await?;
    wait_workflow(&scope, NAME, "DeadlinesFeasible", "True").await?;
    assert_eq!(until_asked(&scope, "none at first", |n| n == 0).await?, 0);
    let gateway = Gateway::of(&scope, NAME).await?;
    let mut desk = gateway.desk();

    let run = jiff::Timestamp::now().as_millisecond().to_string();
    leave(&scope, &mut desk, &run).await?;
    until_asked(&scope, "more than one", |n| n > 1).await?;
    let told = wait_for(workflows(&scope), NAME, |w| {
        let pool = &w.data["status"]["pools"][0];
        pool["desired"].as_i64() > Some(1) && pool["reason"].is_string()
    });
    let told = tokio::time::timeout(PATIENCE, told).await;
    told.context("the status gives no reason for the scale-out")??;

    // While the backlog cannot be read, the replica count must stay unchanged, even after all
    // requests are done.
    let primary = scope.primary("consumers").await?;
    let database = format!("rights-{NAME}");
    let hide = "ALTER FUNCTION observer.demand() RENAME TO hidden";
    scope.sql(&primary, &database, hide).await?;
    wait_workflow(&scope, NAME, "BacklogKnown", "False").await?;
    until("all requests to close", PATIENCE, PAUSE, || async {
        let mut desk = gateway.desk();
        let counts = desk.exchange("GET", "/v1/counts", None, None).await?;
        ensure!(counts.body["open"] == 0, "{}", counts.body);
        Ok(())
    })
    .await?;
    let left = scope
        .client_sql(APP, "SELECT count(*) FROM burst.member")
        .await?;
    assert_eq!(left, "0");
    let kept = until_asked(&scope, "any", |_| true).await?;
    ensure!(kept > 1, "scaled in to {kept} while the backlog was unknown");
    let back = "ALTER FUNCTION observer.hidden() RENAME TO demand";
    scope.sql(&primary, &database, back).await?;
    wait_workflow(&scope, NAME, "BacklogKnown", "True").await?;
    until_asked(&scope, "none in the end", |n| n == 0).await?;
    Ok(())
}
