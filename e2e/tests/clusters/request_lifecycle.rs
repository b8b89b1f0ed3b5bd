//! Tests requests that have only an email address, from submission to the emailed response, in three
//! clusters and through the loss of the primary's cluster. Consecutive calls use different clusters.

use anyhow::{Context as _, Result, ensure};
use domicile_benchmarks::multi_cluster::STORE;
use domicile_benchmarks::multi_cluster::fixture::{
    CLIENT, Features, Fixture, STORE_TARGET, phase, poll, store_target,
};
use domicile_benchmarks::rights::workflow::workflows;
use domicile_test_support::mail_relay::{TestRelay, start_postfix_helper};
use domicile_test_support::servers::TestCa;
use domicile_testbed::topology::REGIONS;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

const NAMESPACE: &str = "e2e-request-lifecycle";
const RETENTION_BASIS: &str = "Civ. Code 1798.105(d)(8)";
// Customer IDs. Customer 4 makes no request.
const WITH_INVOICE: usize = 1;
const OPTED_OUT: usize = 2;
const ON_HOLD: usize = 3;

#[tokio::test]
#[ignore = "make soak: three clusters, each with a control plane"]
async fn holds_opt_outs_tasks_and_emails_survive_the_loss_of_a_cluster() -> Result<()> {
    start_postfix_helper();
    let ca = TestCa::new();
    let relay = TestRelay::start(&ca, tempfile::tempdir()?).await;
    let features = Features {
        workflow: true,
        subjects: 4,
        ..Features::default()
    };
    let fixture = Box::pin(Fixture::create(NAMESPACE, features)).await?;
    let home = fixture.primary(0).await?;
    Box::pin(extend_workflow(&fixture, home, &relay, &ca)).await?;
    Box::pin(deletion_names_retained_data(&fixture, &relay)).await?;
    let result = Box::pin(hold_and_opt_out_survive(&fixture, home)).await;
    fixture.heal().await?;
    result?;
    phase("waiting for the response that was queued while the mail region was lost");
    wait_for_email(&relay, ON_HOLD, "deleted").await?;
    fixture.wait_for_ready().await?;
    fixture.remove().await
}

/// Adds identity resolution, an opt-out rule, a retention rule, a manual target and email to the
/// running workflow. Only `mail_cluster` gets the relay's Secret.
async fn extend_workflow(
    fixture: &Fixture,
    mail_cluster: usize,
    relay: &TestRelay,
    ca: &TestCa,
) -> Result<()> {
    phase("extending the workflow");
    let schema = format!(
        "ALTER TABLE customer ADD do_not_sell boolean NOT NULL DEFAULT false;
         CREATE TABLE invoice AS SELECT {WITH_INVOICE}::bigint AS customer_id"
    );
    fixture.scopes[0].client_sql(CLIENT, &schema).await?;
    let address = relay.expose_to_test_bed().await;
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "smtp", "namespace": NAMESPACE },
        "stringData": { "url": format!("smtp://domicile:relay%2Fpassword@{address}"), "ca": ca.pem },
    });
    fixture.scopes[mail_cluster].apply(&secret).await?;

    let mut accounts = store_target(STORE_TARGET, STORE);
    accounts["postgresql"]["optOut"] = json!([{
        "purposes": ["sale", "advertising"], "table": "customer", "where": { "id": "customerId" }, "set": { "do_not_sell": "true" },
    }]);
    accounts["postgresql"]["retain"] = json!([{ "table": "invoice", "where": { "customer_id": "customerId" }, "basis": RETENTION_BASIS }]);
    let vendor = json!({ "name": "vendor", "type": "Manual", "manual": {
        "kinds": ["deletion"], "identifiers": ["email"], "owner": "support@company.test", "instructions": "Delete the user.",
    } });
    let from_secret = |key: &str| json!({ "secretKeyRef": { "name": "smtp", "key": key } });
    let patch = Patch::Merge(json!({ "spec": {
        "identifiers": ["customerId", "email"],
        "resolve": { "target": STORE_TARGET, "table": "customer", "where": { "email": "email" }, "yields": { "customerId": "id" } },
        "targets": [accounts, vendor],
        "mail": {
            "region": REGIONS[mail_cluster].name, "from": "privacy@company.test",
            "urlFrom": from_secret("url"), "caFrom": from_secret("ca"),
        },
    } }));
    for scope in &fixture.scopes {
        for role in ["domicile-desk-lead", "domicile-lookups"] {
            let grant = format!(
                "create rolebinding {role} -n {NAMESPACE} --clusterrole {role} --serviceaccount {NAMESPACE}:front-desk"
            );
            let testbed = &scope.harness().testbed;
            testbed.kubectl(&Vec::from_iter(grant.split(' '))).await?;
        }
        workflows(scope)
            .patch(STORE, &PatchParams::default(), &patch)
            .await?;
    }
    fixture.wait_for_ready().await
}

async fn deletion_names_retained_data(fixture: &Fixture, relay: &TestRelay) -> Result<()> {
    phase("erasing a customer who has an invoice");
    let id = submit(fixture, 0, "deletion", WITH_INVOICE).await?;
    complete_manual_task(fixture, 1, &id).await?;
    let request = fixture.wait_for_request(2, &id, is_closed).await?;
    ensure!(request.to_string().contains(RETENTION_BASIS), "{request}");
    ensure_rows(fixture, 0, "SELECT id FROM customer", "2 3 4").await?;
    ensure_rows(fixture, 0, "TABLE invoice", "1").await?;
    wait_for_email(relay, WITH_INVOICE, RETENTION_BASIS).await
}

async fn hold_and_opt_out_survive(fixture: &Fixture, home: usize) -> Result<()> {
    let [first, second] = [1, 2].map(|offset| (home + offset) % REGIONS.len());
    phase("placing a hold and submitting an opt-out");
    let identifiers = json!({ "customerId": ON_HOLD.to_string() });
    let hold = json!({ "identifiers": identifiers, "incomplete": true, "basis": "litigation", "reference": "case-1" });
    let hold = post(fixture, home, "/v1/holds", Some("hold"), &hold).await?;
    let opt_out = submit(fixture, home, "opt-out", OPTED_OUT).await?;
    fixture.lose(home).await?;

    fixture.wait_for_request(first, &opt_out, is_closed).await?;
    let flagged = "SELECT id FROM customer WHERE do_not_sell";
    ensure_rows(fixture, first, flagged, "2").await?;
    let subjects = [WITH_INVOICE, OPTED_OUT, ON_HOLD].map(|id| json!({ "customerId": id }));
    let lookup = json!({ "subjects": subjects });
    let lookup = post(fixture, second, "/v1/lookups", None, &lookup).await?;
    let results = &lookup["results"];
    ensure!(
        results[0]["erasedAt"].is_string()
            && results[1]["optedOut"] == json!(["sale", "advertising"])
            && results[2]["optedOut"] == json!([]),
        "{lookup}"
    );

    phase("submitting a deletion that the hold covers");
    let deletion = submit(fixture, first, "deletion", ON_HOLD).await?;
    fixture
        .wait_for_request(second, &deletion, |request| request["waitingFor"] == "hold")
        .await?;
    ensure_rows(fixture, first, "SELECT id FROM customer", "2 3 4").await?;

    phase("releasing the hold");
    let release = format!("/v1/holds/{}/release", id_of(&hold)?);
    post(fixture, second, &release, None, &json!({})).await?;
    complete_manual_task(fixture, first, &deletion).await?;
    fixture
        .wait_for_request(second, &deletion, is_closed)
        .await?;
    ensure_rows(fixture, first, "SELECT id FROM customer", "2 4").await
}

fn email(customer: usize) -> String {
    format!("person{customer}@canary.example")
}

fn is_closed(request: &Value) -> bool {
    request["state"] == "closed"
}

fn id_of(response: &Value) -> Result<&str> {
    response["id"].as_str().context("the response has no ID")
}

/// Repeats the call until it succeeds, because it may coincide with a rollout or a failover.
async fn post(
    fixture: &Fixture,
    cluster: usize,
    path: &str,
    idempotency_key: Option<&str>,
    body: &Value,
) -> Result<Value> {
    poll(&format!("{path} in {}", REGIONS[cluster]), || async {
        let mut client = fixture.gateways[cluster].client();
        let response = client
            .request("POST", path, idempotency_key, Some(body))
            .await?;
        ensure!(response.status < 300, "{response:?}");
        Ok(response.body)
    })
    .await
}

async fn submit(fixture: &Fixture, cluster: usize, kind: &str, customer: usize) -> Result<String> {
    let request = json!({ "kind": kind, "identifiers": { "email": email(customer) } });
    let key = customer.to_string();
    let response = post(fixture, cluster, "/v1/requests", Some(&key), &request).await?;
    id_of(&response).map(str::to_owned)
}

/// Checks that the request stays open after its erasure in the store, and completes its task.
async fn complete_manual_task(fixture: &Fixture, cluster: usize, id: &str) -> Result<()> {
    let is_erased = |request: &Value| {
        let mut steps = request["steps"].as_array().into_iter().flatten();
        steps.any(|step| step["operation"] != "resolve" && step["outcome"].is_string())
    };
    let request = fixture.wait_for_request(cluster, id, is_erased).await?;
    ensure!(request["state"] == "open", "{request}");
    let result = json!({ "requests": [id], "result": "done" });
    let response = post(fixture, cluster, "/v1/targets/vendor/tasks", None, &result).await?;
    ensure!(response["skipped"] == json!([]), "{response}");
    Ok(())
}

/// Checks the sorted result of a query on the primary, using the client pod in `cluster`.
async fn ensure_rows(fixture: &Fixture, cluster: usize, query: &str, expected: &str) -> Result<()> {
    let sql = format!("{query} ORDER BY 1");
    let scope = &fixture.scopes[cluster];
    let rows = poll("the primary", || scope.client_sql(CLIENT, &sql)).await?;
    ensure!(
        rows.split_whitespace().eq(expected.split(' ')),
        "{query} returned {rows:?}, expected {expected}"
    );
    Ok(())
}

async fn wait_for_email(relay: &TestRelay, customer: usize, text: &str) -> Result<()> {
    poll(&format!("an email that contains {text:?}"), || async {
        let messages = relay.messages();
        let matches =
            |message: &String| message.contains(&email(customer)) && message.contains(text);
        ensure!(messages.iter().any(matches), "{messages:#?}");
        Ok(())
    })
    .await
}
