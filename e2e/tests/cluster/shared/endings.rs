//! Tests, as a privacy team and an administrator would see it, that a request closes only once the
//! data is erased, and that no request stays open forever.
//!
//! The test looks for remaining data directly in the tables. The connector, worker and gateway
//! tests cover these cases individually, and this test combines them.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use e2e::harness::{Harness, PATIENCE, POLICY, Scope, condition, gone, wait_for};
use e2e::rights::desk::{Desk, Gateway};
use e2e::rights::workflow::{wait_workflow, workflows};
use k8s_openapi::api::core::v1::{Secret, Service};
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams};
use serde_json::{Value, json};

use crate::standing;

/// The name of the workflow, whose ledger is in the `consumers` store.
const NAME: &str = "desk";
/// The name of the application's client pod.
const APP: &str = "desk-app";
/// The time allowed for a retry after its cause is fixed. A configuration change reaches the
/// workers within a minute.
const SOON: Duration = Duration::from_secs(90);

/// A realistic application schema. Each table has a feature that a simple rule does not cover.
const TABLES: &str = "
    DROP SCHEMA IF EXISTS desk CASCADE; CREATE SCHEMA desk;
    -- Written as people write.
    CREATE TABLE desk.member (email text PRIMARY KEY, name text);
    CREATE INDEX ON desk.member (lower(btrim(email)));
    -- Keys in a circle, one of which is set to NULL.
    CREATE TABLE desk.buyer (id text PRIMARY KEY, name text, main_order text);
    CREATE TABLE desk.purchase (id text PRIMARY KEY, buyer_id text REFERENCES desk.buyer ON DELETE SET NULL, address text);
    ALTER TABLE desk.buyer ADD FOREIGN KEY (main_order) REFERENCES desk.purchase;
    -- Reached only by way of another table.
    CREATE TABLE desk.ticket (id text PRIMARY KEY, purchase_id text REFERENCES desk.purchase, passenger text);
    -- Kept for the tax office, with a name that may not be missing.
    CREATE TABLE desk.invoice (id text PRIMARY KEY, buyer_id text, name text NOT NULL);
    CREATE TABLE desk.parcel (id text PRIMARY KEY, name text)";

fn person(id: &str) -> String {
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
async fn left(scope: &Scope, id: &str) -> Result<String> {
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
    scope.client_sql(APP, &sql).await
}

fn rules() -> Vec<Value> {
    vec![
        json!({ "table": "desk.member", "where": { "email": "email" }, "compare": [{ "column": "email", "like": "AnyCase" }] }),
        json!({ "table": "desk.buyer", "where": { "id": "customerId" } }),
        json!({ "table": "desk.purchase", "where": { "buyer_id": "customerId" } }),
        json!({ "table": "desk.ticket", "follow": { "purchase_id": "desk.purchase" } }),
        json!({ "table": "desk.invoice", "where": { "buyer_id": "customerId" }, "clearColumns": ["name"], "clearWith": { "name": "erased" } }),
    ]
}

fn target(name: &str, rules: &[Value]) -> Value {
    json!({ "name": name, "type": "PostgreSQL", "postgresql": { "storeRef": { "name": "consumers" }, "erase": rules } })
}

async fn apply(scope: &Scope, targets: &[Value]) -> Result<()> {
    scope
        .apply(&json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow",
            "metadata": { "name": NAME, "namespace": scope.namespace },
            "spec": {
                "ledgerRef": { "name": "consumers" }, "residencyPolicyRef": { "name": POLICY },
                "regimes": ["us-va"], "identifiers": ["customerId", "email"], "targets": targets,
                "gateway": { "replicas": { "min": 1, "max": 1 } },
                "workers": { "pools": [{ "region": "us-west", "min": 1, "max": 1 }] },
            },
        }))
        .await
}

async fn file(desk: &mut Desk, id: &str, email: &str, more: Value) -> Result<String> {
    let mut request =
        json!({ "kind": "deletion", "identifiers": { "customerId": id, "email": email } });
    if let (Value::Object(request), Value::Object(more)) = (&mut request, more) {
        request.extend(more);
    }
    let answer = desk
        .exchange("POST", "/v1/requests", None, Some(&request))
        .await?;
    ensure!(answer.status == 201, "{} {}", answer.status, answer.body);
    Ok(answer.body["id"].as_str().context("no id")?.to_owned())
}

/// Waits until a request satisfies `predicate`. Tolerates errors while the only gateway pod is
/// replaced.
async fn until(desk: &mut Desk, id: &str, wanted: impl Fn(&Value) -> bool) -> Result<Value> {
    let begin = Instant::now();
    loop {
        let path = format!("/v1/requests/{id}");
        let answer = desk.exchange("GET", &path, None, None).await;
        match answer {
            Ok(answer) if wanted(&answer.body) => return Ok(answer.body),
            other => ensure!(begin.elapsed() < SOON, "after {SOON:?}: {other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn say(desk: &mut Desk, path: &str, body: Option<&Value>) -> Result<Value> {
    let answer = desk.exchange("POST", path, None, body).await?;
    ensure!(
        answer.status == 200,
        "{path}: {} {}",
        answer.status,
        answer.body
    );
    Ok(answer.body)
}

#[tokio::test]
#[ignore = "make soak: combines cases that the gateway and worker tests cover individually"]
async fn closed_means_gone() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = standing(&harness).await?;
    scope.client(APP, "us-west-2", "consumers").await?;
    for sql in [TABLES, &person("c-1"), &person("c-2"), &person("c-3")] {
        scope.client_sql(APP, sql).await?;
    }
    apply(&scope, &[target("accounts", &rules())]).await?;
    wait_workflow(&scope, NAME, "Ready", "True").await?;
    let gateway = Gateway::of(&scope, NAME).await?;
    let mut desk = gateway.desk();

    // The email address has stray whitespace and different capitalization, as user input often
    // does.
    let id = file(&mut desk, "c-1", " C-1@Example.com", json!({})).await?;
    let ended = until(&mut desk, &id, |r| r["closedAt"].is_string()).await?;
    assert_eq!(ended["state"], "closed", "{ended}");
    assert_eq!(
        left(&scope, "c-1").await?,
        "parcel",
        "a table without a rule must be left unchanged"
    );
    assert_eq!(
        ended["steps"][0]["outcome"], "bounded",
        "erased rows remain in the data files for a time"
    );

    // A request that matches no data is not reported as an erasure.
    let id = file(&mut desk, "c-9", "nobody@example.com", json!({})).await?;
    until(&mut desk, &id, |r| r["state"] == "in-review").await?;
    let ended = say(&mut desk, &format!("/v1/requests/{id}/close"), None).await?;
    assert_eq!(ended["state"], "nobody-found", "{ended}");

    // New targets are added while a request is waiting for approval.
    let id = file(
        &mut desk,
        "c-2",
        "c-2@example.com",
        json!({ "needsApproval": true }),
    )
    .await?;
    let parcels = target(
        "parcels",
        &[json!({ "table": "desk.parcel", "where": { "id": "customerId" } })],
    );
    let nowhere = target(
        "archive",
        &[json!({ "table": "desk.reader", "where": { "id": "customerId" } })],
    );
    apply(
        &scope,
        &[target("accounts", &rules()), parcels.clone(), nowhere],
    )
    .await?;
    // The store reports the missing table immediately. The condition names the target only once the
    // workers have the new rules.
    let said = |workflow: &DynamicObject| {
        let words = condition(workflow, "TargetsReady").map(|c| c.2);
        words.is_some_and(|words| words.contains("target archive"))
    };
    let told = wait_for(workflows(&scope), NAME, said);
    tokio::time::timeout(PATIENCE, told)
        .await
        .context("TargetsReady does not report the archive's missing table")??;
    say(&mut desk, &format!("/v1/requests/{id}/approve"), None).await?;
    let waits = |r: &Value| {
        let steps = r["steps"].as_array().into_iter().flatten();
        let done = steps.clone().filter(|s| s["state"] == "done").count();
        done == 2 && steps.clone().any(|s| s["target"] == "archive")
    };
    until(&mut desk, &id, waits).await?;
    assert_eq!(left(&scope, "c-2").await?, "nothing");

    // The archive is decommissioned and removed from the workflow. The request closes once a user
    // retires the target.
    let retire = json!({ "reason": "switched-off" });
    let refused = desk
        .exchange("POST", "/v1/targets/archive/retire", None, Some(&retire))
        .await?;
    assert_eq!(refused.status, 409, "the target is still in the workflow: {}", refused.body);
    apply(&scope, &[target("accounts", &rules()), parcels.clone()]).await?;
    until(&mut desk, &id, |r| r.to_string().contains("retired")).await?;
    // The gateway and the workers pick up the change independently.
    let begin = Instant::now();
    while let Err(not_yet) = say(&mut desk, "/v1/targets/archive/retire", Some(&retire)).await {
        ensure!(begin.elapsed() < SOON, "{not_yet:#}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let ended = until(&mut desk, &id, |r| r["closedAt"].is_string()).await?;
    assert_eq!(ended["state"], "closed", "{ended}");

    // An unlisted table references the data subject. The request reports that table, and is retried
    // promptly once a rule covers it.
    let loans = "CREATE TABLE desk.loan (id text PRIMARY KEY, buyer_id text REFERENCES desk.buyer);
                 INSERT INTO desk.loan VALUES ('l-3', 'c-3')";
    scope.client_sql(APP, loans).await?;
    let id = file(&mut desk, "c-3", "c-3@example.com", json!({})).await?;
    let failing = until(&mut desk, &id, |r| r.to_string().contains("desk.loan")).await?;
    assert_eq!(failing["state"], "open", "{failing}");
    let mut more = rules();
    more.push(json!({ "table": "desk.loan", "where": { "buyer_id": "customerId" } }));
    apply(&scope, &[target("accounts", &more), parcels]).await?;
    until(&mut desk, &id, |r| r["state"] == "closed").await?;
    assert_eq!(left(&scope, "c-3").await?, "nothing");

    service_comes_back(&scope).await?;
    // The recreated Service has a new IP address.
    let gateway = Gateway::of(&scope, NAME).await?;
    lost_keys(&scope, &gateway).await?;
    let all = workflows(&scope);
    let word =
        json!({ "metadata": { "annotations": { "domicile.dev/abandon-requests": "true" } } });
    all.patch(NAME, &PatchParams::default(), &Patch::Merge(word))
        .await?;
    all.delete(NAME, &DeleteParams::default()).await?;
    tokio::time::timeout(PATIENCE, gone(all, NAME))
        .await
        .context("the workflow was not deleted")?
}

/// Checks that the operator promptly recreates a deleted Service that the workflow owns.
async fn service_comes_back(scope: &Scope) -> Result<()> {
    let services = scope.api::<Service>();
    let name = format!("{NAME}-gateway");
    let before = services.get(&name).await?.metadata.uid;
    services.delete(&name, &DeleteParams::default()).await?;
    let back = |s: &Service| s.metadata.uid != before;
    let begin = Instant::now();
    tokio::time::timeout(PATIENCE, wait_for(services, &name, back)).await??;
    let took = begin.elapsed();
    // The periodic resync would take up to a minute.
    ensure!(took < Duration::from_secs(20), "recreating the Service took {took:?}");
    Ok(())
}

/// After a user accepts the loss of the workflow's keys, open requests become `unreadable` and new
/// requests are accepted.
async fn lost_keys(scope: &Scope, gateway: &Gateway) -> Result<()> {
    let mut desk = gateway.desk();
    let waits = json!({ "needsApproval": true });
    let id = file(&mut desk, "c-8", "c-8@example.com", waits).await?;
    let keys = format!("{NAME}-rights-keys");
    let secrets = scope.api::<Secret>();
    secrets.delete(&keys, &DeleteParams::default()).await?;
    let lost = wait_workflow(scope, NAME, "KeysPresent", "False").await?;
    let conditions = lost.data["status"]["conditions"].as_array();
    let condition = conditions
        .into_iter()
        .flatten()
        .find(|c| c["type"] == "KeysPresent");
    let condition = condition.context("no condition")?;
    let part = |name: &str| condition[name].as_str().unwrap_or_default();
    assert_eq!(part("reason"), "KeysLost");
    // As `kubectl domicile accept-lost-keys --yes` does.
    let word = format!("{}@{}", part("reason"), part("lastTransitionTime"));
    let accept =
        json!({ "metadata": { "annotations": { "domicile.dev/accept-lost-keys": word } } });
    let all = workflows(scope);
    all.patch(NAME, &PatchParams::default(), &Patch::Merge(accept))
        .await?;
    wait_workflow(scope, NAME, "KeysPresent", "True").await?;
    wait_workflow(scope, NAME, "Ready", "True").await?;
    let mut desk = gateway.desk();
    until(&mut desk, &id, |r| r["state"] == "unreadable").await?;
    let id = file(&mut desk, "c-8", "c-8@example.com", json!({})).await?;
    until(&mut desk, &id, |r| r["state"] == "in-review")
        .await
        .map(drop)
}
