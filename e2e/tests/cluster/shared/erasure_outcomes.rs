//! Tests, as a privacy team and an administrator would see it, that a request closes only once the
//! data is erased, and that no request stays open forever.
//!
//! The test looks for remaining data directly in the tables. The connector, worker and gateway
//! tests cover these cases individually, and this test combines them.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use domicile_benchmarks::rights::gateway_client::{GatewayClient, GatewayEndpoint};
use domicile_benchmarks::rights::workflow::{wait_for_workflow_condition, workflows};
use domicile_test_support::harness::{
    DEFAULT_TIMEOUT, Harness, POLICY, TestNamespace, condition, wait_for, wait_for_deletion,
};
use k8s_openapi::api::core::v1::{Secret, Service};
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams};
use serde_json::{Value, json};

use crate::{shared_data_map, shared_store};

/// The name of the workflow, whose ledger is in the `consumers` store.
const WORKFLOW: &str = "desk";
/// The name of the application's client pod.
const APP_POD: &str = "desk-app";
/// The time allowed for a retry after its cause is fixed. A configuration change reaches the
/// workers within a minute.
const RETRY_TIMEOUT: Duration = Duration::from_secs(90);

/// A realistic application schema. Each table has a feature that a simple rule does not cover.
const CREATE_TABLES_SQL: &str = "
    DROP SCHEMA IF EXISTS desk CASCADE; CREATE SCHEMA desk;
    -- Addresses are stored as entered, with any case and whitespace.
    CREATE TABLE desk.member (email text PRIMARY KEY, name text);
    CREATE INDEX ON desk.member (lower(btrim(email)));
    -- Circular foreign keys, one with ON DELETE SET NULL.
    CREATE TABLE desk.buyer (id text PRIMARY KEY, name text, main_order text);
    CREATE TABLE desk.purchase (id text PRIMARY KEY, buyer_id text REFERENCES desk.buyer ON DELETE SET NULL, address text);
    ALTER TABLE desk.buyer ADD FOREIGN KEY (main_order) REFERENCES desk.purchase;
    -- Reachable only through another table.
    CREATE TABLE desk.ticket (id text PRIMARY KEY, purchase_id text REFERENCES desk.purchase, passenger text);
    -- Retained for tax purposes, so the NOT NULL name is overwritten.
    CREATE TABLE desk.invoice (id text PRIMARY KEY, buyer_id text, name text NOT NULL);
    CREATE TABLE desk.parcel (id text PRIMARY KEY, name text)";

fn insert_subject_sql(id: &str) -> String {
    format!(
        "INSERT INTO desk.member VALUES ('{id}@example.com', 'Name of {id}');
         INSERT INTO desk.buyer VALUES ('{id}', 'Name of {id}');
         INSERT INTO desk.purchase VALUES ('o-{id}', '{id}', 'Street of {id}');
         UPDATE desk.buyer SET main_order = 'o-{id}' WHERE id = '{id}';
         INSERT INTO desk.ticket VALUES ('t-{id}', 'o-{id}', 'Name of {id}');
         INSERT INTO desk.invoice VALUES ('i-{id}', '{id}', 'Name of {id}');
         INSERT INTO desk.parcel VALUES ('{id}', 'Name of {id}')"
    )
}

/// Returns the names of the tables that still contain the data subject's data in any column, or
/// `nothing`.
async fn tables_with_subject(scope: &TestNamespace, id: &str) -> Result<String> {
    let tables = ["member", "buyer", "purchase", "ticket", "invoice", "parcel"];
    let counts: Vec<String> = tables
        .iter()
        .map(|t| {
            format!(
                "SELECT '{t}' AS t, count(*) AS n FROM desk.{t} AS x WHERE x::text ~ 'of {id}\\M'"
            )
        })
        .collect();
    let sql = format!(
        "SELECT coalesce(string_agg(t, ' ' ORDER BY t), 'nothing') FROM ({}) c WHERE n > 0",
        counts.join(" UNION ALL ")
    );
    scope.client_sql(APP_POD, &sql).await
}

fn erasure_rules() -> Vec<Value> {
    vec![
        json!({ "table": "desk.member", "where": { "email": "email" }, "compare": [{ "column": "email", "like": "AnyCase" }] }),
        json!({ "table": "desk.buyer", "where": { "id": "customerId" } }),
        json!({ "table": "desk.purchase", "where": { "buyer_id": "customerId" } }),
        json!({ "table": "desk.ticket", "follow": { "purchase_id": "desk.purchase" } }),
        json!({ "table": "desk.invoice", "where": { "buyer_id": "customerId" }, "clearColumns": ["name"], "clearWith": { "name": "erased" } }),
    ]
}

fn postgres_target(name: &str, rules: &[Value]) -> Value {
    json!({ "name": name, "type": "PostgreSQL", "postgresql": { "storeRef": { "name": "consumers" }, "erase": rules, "dataMap": shared_data_map() } })
}

async fn apply_workflow(scope: &TestNamespace, targets: &[Value]) -> Result<()> {
    scope
        .apply(&json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow",
            "metadata": { "name": WORKFLOW, "namespace": scope.namespace },
            "spec": {
                "ledgerRef": { "name": "consumers" }, "residencyPolicyRef": { "name": POLICY },
                "regimes": ["us-va"], "identifiers": ["customerId", "email"], "targets": targets,
                "gateway": { "replicas": { "min": 1, "max": 1 } },
                "workers": { "pools": [{ "region": "us-west", "min": 1, "max": 1 }] },
            },
        }))
        .await
}

async fn submit_deletion(
    client: &mut GatewayClient,
    id: &str,
    email: &str,
    extra_fields: Value,
) -> Result<String> {
    let mut request =
        json!({ "kind": "deletion", "identifiers": { "customerId": id, "email": email } });
    if let (Value::Object(request), Value::Object(extra_fields)) = (&mut request, extra_fields) {
        request.extend(extra_fields);
    }
    let response = client
        .request("POST", "/v1/requests", None, Some(&request))
        .await?;
    ensure!(
        response.status == 201,
        "{} {}",
        response.status,
        response.body
    );
    Ok(response.body["id"].as_str().context("no id")?.to_owned())
}

/// Waits until a request satisfies `predicate`. Tolerates errors while the only gateway pod is
/// replaced.
async fn wait_for_request(
    client: &mut GatewayClient,
    id: &str,
    predicate: impl Fn(&Value) -> bool,
) -> Result<Value> {
    let started_at = Instant::now();
    loop {
        let path = format!("/v1/requests/{id}");
        let response = client.request("GET", &path, None, None).await;
        match response {
            Ok(response) if predicate(&response.body) => return Ok(response.body),
            other => ensure!(
                started_at.elapsed() < RETRY_TIMEOUT,
                "after {RETRY_TIMEOUT:?}: {other:?}"
            ),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn post_ok(client: &mut GatewayClient, path: &str, body: Option<&Value>) -> Result<Value> {
    let response = client.request("POST", path, None, body).await?;
    ensure!(
        response.status == 200,
        "{path}: {} {}",
        response.status,
        response.body
    );
    Ok(response.body)
}

#[tokio::test]
#[ignore = "make soak: combines cases that the gateway and worker tests cover individually"]
async fn request_closes_only_after_data_is_erased() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = shared_store(&harness).await?;
    scope
        .start_client(APP_POD, "us-west-2", "consumers")
        .await?;
    for sql in [
        CREATE_TABLES_SQL,
        &insert_subject_sql("c-1"),
        &insert_subject_sql("c-2"),
        &insert_subject_sql("c-3"),
    ] {
        scope.client_sql(APP_POD, sql).await?;
    }
    apply_workflow(&scope, &[postgres_target("accounts", &erasure_rules())]).await?;
    wait_for_workflow_condition(&scope, WORKFLOW, "Ready", "True").await?;
    let gateway = GatewayEndpoint::for_workflow(&scope, WORKFLOW).await?;
    let mut client = gateway.client();

    // The email address has stray whitespace and different capitalization, as user input often
    // does.
    let id = submit_deletion(&mut client, "c-1", " C-1@Example.com", json!({})).await?;
    let closed = wait_for_request(&mut client, &id, |r| r["closedAt"].is_string()).await?;
    assert_eq!(closed["state"], "closed", "{closed}");
    assert_eq!(
        tables_with_subject(&scope, "c-1").await?,
        "parcel",
        "a table without a rule must be left unchanged"
    );
    // The first step is the lookup of the account.
    assert_eq!(
        closed["steps"][1]["outcome"], "bounded",
        "erased rows remain in the data files for a time"
    );

    // A request that matches no data is not reported as an erasure.
    let id = submit_deletion(&mut client, "c-9", "nobody@example.com", json!({})).await?;
    wait_for_request(&mut client, &id, |r| r["state"] == "in-review").await?;
    let closed = post_ok(&mut client, &format!("/v1/requests/{id}/close"), None).await?;
    assert_eq!(closed["state"], "nobody-found", "{closed}");

    // New targets are added while a request is waiting for approval.
    let id = submit_deletion(
        &mut client,
        "c-2",
        "c-2@example.com",
        json!({ "needsApproval": true }),
    )
    .await?;
    let parcels = postgres_target(
        "parcels",
        &[json!({ "table": "desk.parcel", "where": { "id": "customerId" } })],
    );
    let missing_table = postgres_target(
        "archive",
        &[json!({ "table": "desk.reader", "where": { "id": "customerId" } })],
    );
    apply_workflow(
        &scope,
        &[
            postgres_target("accounts", &erasure_rules()),
            parcels.clone(),
            missing_table,
        ],
    )
    .await?;
    // The store reports the missing table immediately. The condition names the target only once the
    // workers have the new rules.
    let names_target = |workflow: &DynamicObject| {
        let message = condition(workflow, "TargetsReady").map(|c| c.2);
        message.is_some_and(|message| message.contains("target archive"))
    };
    let reported = wait_for(workflows(&scope), WORKFLOW, names_target);
    tokio::time::timeout(DEFAULT_TIMEOUT, reported)
        .await
        .context("TargetsReady does not report the archive's missing table")??;
    post_ok(&mut client, &format!("/v1/requests/{id}/approve"), None).await?;
    let only_archive_pending = |r: &Value| {
        let steps = r["steps"].as_array().into_iter().flatten();
        let erasures = steps.clone().filter(|s| s["operation"] != "resolve");
        let done = erasures.filter(|s| s["state"] == "done").count();
        done == 2 && steps.clone().any(|s| s["target"] == "archive")
    };
    wait_for_request(&mut client, &id, only_archive_pending).await?;
    assert_eq!(tables_with_subject(&scope, "c-2").await?, "nothing");

    // The archive is decommissioned and removed from the workflow. The request closes once a user
    // retires the target.
    let retire = json!({ "reason": "switched-off" });
    let conflict = client
        .request("POST", "/v1/targets/archive/retire", None, Some(&retire))
        .await?;
    assert_eq!(
        conflict.status, 409,
        "the target is still in the workflow: {}",
        conflict.body
    );
    apply_workflow(
        &scope,
        &[
            postgres_target("accounts", &erasure_rules()),
            parcels.clone(),
        ],
    )
    .await?;
    wait_for_request(&mut client, &id, |r| r.to_string().contains("retired")).await?;
    // The gateway and the workers pick up the change independently.
    let started_at = Instant::now();
    while let Err(error) = post_ok(&mut client, "/v1/targets/archive/retire", Some(&retire)).await {
        ensure!(started_at.elapsed() < RETRY_TIMEOUT, "{error:#}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let closed = wait_for_request(&mut client, &id, |r| r["closedAt"].is_string()).await?;
    assert_eq!(closed["state"], "closed", "{closed}");

    // An unlisted table references the data subject. The request reports that table, and is retried
    // promptly once a rule covers it.
    let loans = "CREATE TABLE desk.loan (id text PRIMARY KEY, buyer_id text REFERENCES desk.buyer);
                 INSERT INTO desk.loan VALUES ('l-3', 'c-3')";
    scope.client_sql(APP_POD, loans).await?;
    let id = submit_deletion(&mut client, "c-3", "c-3@example.com", json!({})).await?;
    let failing =
        wait_for_request(&mut client, &id, |r| r.to_string().contains("desk.loan")).await?;
    assert_eq!(failing["state"], "open", "{failing}");
    let mut extended_rules = erasure_rules();
    extended_rules.push(json!({ "table": "desk.loan", "where": { "buyer_id": "customerId" } }));
    apply_workflow(
        &scope,
        &[postgres_target("accounts", &extended_rules), parcels],
    )
    .await?;
    wait_for_request(&mut client, &id, |r| r["state"] == "closed").await?;
    assert_eq!(tables_with_subject(&scope, "c-3").await?, "nothing");

    deleted_service_is_recreated(&scope).await?;
    // The recreated Service has a new IP address.
    let gateway = GatewayEndpoint::for_workflow(&scope, WORKFLOW).await?;
    recovers_from_lost_keys(&scope, &gateway).await?;
    let workflow_api = workflows(&scope);
    let abandon =
        json!({ "metadata": { "annotations": { "domicile.dev/abandon-requests": "true" } } });
    workflow_api
        .patch(WORKFLOW, &PatchParams::default(), &Patch::Merge(abandon))
        .await?;
    workflow_api
        .delete(WORKFLOW, &DeleteParams::default())
        .await?;
    tokio::time::timeout(DEFAULT_TIMEOUT, wait_for_deletion(workflow_api, WORKFLOW))
        .await
        .context("the workflow was not deleted")?
}

/// Checks that the operator recreates a deleted Service that the workflow owns. The API tests check
/// that it does not wait for a resync.
async fn deleted_service_is_recreated(scope: &TestNamespace) -> Result<()> {
    let services = scope.api::<Service>();
    let name = format!("{WORKFLOW}-gateway");
    let old_uid = services.get(&name).await?.metadata.uid;
    services.delete(&name, &DeleteParams::default()).await?;
    let is_recreated = |s: &Service| s.metadata.uid != old_uid;
    tokio::time::timeout(DEFAULT_TIMEOUT, wait_for(services, &name, is_recreated))
        .await
        .context("the Service was not recreated")??;
    Ok(())
}

/// After a user accepts the loss of the workflow's keys, open requests become `unreadable` and new
/// requests are accepted.
async fn recovers_from_lost_keys(scope: &TestNamespace, gateway: &GatewayEndpoint) -> Result<()> {
    let mut client = gateway.client();
    let needs_approval = json!({ "needsApproval": true });
    let id = submit_deletion(&mut client, "c-8", "c-8@example.com", needs_approval).await?;
    let keys = format!("{WORKFLOW}-rights-keys");
    let secrets = scope.api::<Secret>();
    secrets.delete(&keys, &DeleteParams::default()).await?;
    let lost = wait_for_workflow_condition(scope, WORKFLOW, "KeysPresent", "False").await?;
    let conditions = lost.data["status"]["conditions"].as_array();
    let condition = conditions
        .into_iter()
        .flatten()
        .find(|c| c["type"] == "KeysPresent");
    let condition = condition.context("no condition")?;
    let field = |name: &str| condition[name].as_str().unwrap_or_default();
    assert_eq!(field("reason"), "KeysLost");
    // As `kubectl domicile accept-lost-keys --yes` does.
    let confirmation = format!("{}@{}", field("reason"), field("lastTransitionTime"));
    let accept =
        json!({ "metadata": { "annotations": { "domicile.dev/accept-lost-keys": confirmation } } });
    let workflow_api = workflows(scope);
    workflow_api
        .patch(WORKFLOW, &PatchParams::default(), &Patch::Merge(accept))
        .await?;
    wait_for_workflow_condition(scope, WORKFLOW, "KeysPresent", "True").await?;
    wait_for_workflow_condition(scope, WORKFLOW, "Ready", "True").await?;
    let mut client = gateway.client();
    wait_for_request(&mut client, &id, |r| r["state"] == "unreadable").await?;
    let id = submit_deletion(&mut client, "c-8", "c-8@example.com", json!({})).await?;
    wait_for_request(&mut client, &id, |r| r["state"] == "in-review")
        .await
        .map(drop)
}
