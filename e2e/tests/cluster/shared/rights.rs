//! Tests privacy requests end to end: submitted over HTTP, executed in PostgreSQL and Redis, and
//! verified, including during failures.
//!
//! The tests look for remaining data directly in the tables and keys, and read the ledger as the
//! superuser. They do not rely on Domicile's own code to verify Domicile.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use e2e::harness::{Harness, PATIENCE, POLICY, Scope, condition, gone, wait_for};
use e2e::rights::desk::{Desk, Gateway};
use e2e::rights::surge::{self, Load};
use e2e::rights::workflow::{ledger, wait_workflow, workflows};
use e2e::rights::{people, sessions};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{DeleteParams, DynamicObject, ListParams, LogParams, Patch, PatchParams};
use serde_json::{Value, json};

use crate::{SAMPLE, standing};

/// Creates a workflow for the `consumers` store, waits until it is ready, and returns its gateway.
async fn workflow(scope: &Scope) -> Result<Gateway> {
    let workflow = people::workflow(&scope.namespace, "consumers", POLICY, "us-west");
    scope.apply(&workflow).await?;
    wait_workflow(scope, "consumers", "Ready", "True").await?;
    Gateway::of(scope, "consumers").await
}

/// Waits until the gateway reports every request as closed in `state`, and returns the responses by
/// ID. Callers verify the data separately.
pub async fn ended(
    gateway: &Gateway,
    ids: &[String],
    state: &str,
    patience: Duration,
) -> Result<BTreeMap<String, Value>> {
    let deadline = Instant::now() + patience;
    let mut desk = gateway.desk();
    let mut done = BTreeMap::new();
    while done.len() < ids.len() {
        for id in ids {
            if done.contains_key(id) {
                continue;
            }
            match desk
                .exchange("GET", &format!("/v1/requests/{id}"), None, None)
                .await
            {
                Ok(answer) if answer.status == 200 => {
                    if answer.body["closedAt"].is_string() {
                        assert_eq!(answer.body["state"], state, "{}", answer.body);
                        done.insert(id.clone(), answer.body);
                    } else {
                        break;
                    }
                }
                Ok(answer) if answer.status == 404 => {
                    anyhow::bail!("request {id} was acknowledged and is lost")
                }
                _ => break,
            }
        }
        ensure!(
            Instant::now() < deadline,
            "{} of {} requests have ended after {patience:?}",
            done.len(),
            ids.len()
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(done)
}

#[tokio::test]
async fn deletions_end_with_proof_while_traffic_quadruples_and_the_primary_dies() -> Result<()> {
    const PEOPLE: usize = 600;
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-rights").await?;
    scope
        .apply(&scope.manifest("consumers", &SAMPLE, |_| {}))
        .await?;
    sessions::start(&scope, "us-west-2").await?;
    scope.wait_ready("consumers").await?;
    scope.client("app", "us-east-1", "consumers").await?;
    people::plant(&scope, "app", PEOPLE).await?;
    crowd(&scope).await?;
    let gateway = workflow(&scope).await?;

    // Start with a single request, to observe its latency.
    let begin = Instant::now();
    let mut desk = gateway.desk();
    let first = desk
        .file("first", &people::deletion(1), Duration::from_secs(30))
        .await?;
    ended(
        &gateway,
        std::slice::from_ref(&first),
        "closed",
        Duration::from_secs(60),
    )
    .await?;
    println!(
        "one request, submitted to closed: {:.3} s",
        begin.elapsed().as_secs_f64()
    );
    let now = DeleteParams::default().grace_period(0);
    scope.api::<Pod>().delete(CROWD, &now).await?;
    while scope.client_sql("app", "SELECT 1").await.is_err() {
        ensure!(begin.elapsed() < PATIENCE, "the abandoned sessions were not closed");
    }
    assert_eq!(people::left(&scope, "app", 1, 1).await?, [0, 0, 0]);

    // Reusing an idempotency key returns the same request. Reusing it with a different body is a
    // conflict.
    let again = desk
        .file("first", &people::deletion(1), Duration::from_secs(30))
        .await?;
    assert_eq!(again, first);
    let other = desk
        .exchange(
            "POST",
            "/v1/requests",
            Some("first"),
            Some(&people::deletion(2)),
        )
        .await?;
    assert_eq!(other.status, 409, "{}", other.body);

    // Ramp up the load while the primary's pod is killed.
    let load = Load {
        rates: (15.0, 60.0),
        phases: [2, 4, 2].map(Duration::from_secs),
        patience: Duration::from_secs(60),
        normal: 0.25,
    };
    let outcome =
        surge::with_failover(&scope, "consumers", &gateway, load, "person", |n| n + 2).await?;
    // Only print the count. Test machines are shared, so `make bench-rights` measures it.
    println!(
        "{} requests had to be retried",
        outcome.surge.later
    );
    let mut ids: Vec<String> = outcome.shots.into_iter().map(|s| s.id).collect();
    ids.push(first);
    let leaving = ids.len();
    ensure!(leaving == 301, "{leaving} requests");
    let all = ended(&gateway, &ids, "closed", Duration::from_secs(120)).await?;
    println!(
        "{leaving} requests with a killed primary: closed {:.1} s after the first",
        begin.elapsed().as_secs_f64()
    );

    // Verify in the targets themselves, not in Domicile's responses.
    assert_eq!(people::left(&scope, "app", 1, leaving).await?, [0, 0, 0]);
    let others = PEOPLE - leaving;
    assert_eq!(
        people::left(&scope, "app", leaving + 1, PEOPLE).await?,
        [others, others * 4, others * 2],
        "another data subject's data was deleted"
    );
    for (id, request) in &all {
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

    no_canary(&scope).await?;
    scope.leave().await
}

/// The name of the client pod that occupies all connection slots.
const CROWD: &str = "crowd";

/// Simulates an application that abandons its sessions mid-transaction and keeps opening more. The
/// gateways and workers start later, and must still be able to connect.
async fn crowd(scope: &Scope) -> Result<()> {
    const COME: &str = "for i in $(seq 100); do \
        (while :; do psql \"$URI\" -c BEGIN -c '\\! sleep 600'; sleep 1; done) >/dev/null 2>&1 </dev/null & done";
    scope.client(CROWD, "us-east-1", "consumers").await?;
    scope.exec(CROWD, &["sh", "-c", COME]).await?;
    let begin = Instant::now();
    loop {
        match scope.client_sql("app", "SELECT 1").await {
            Err(e) if format!("{e:#}").contains("remaining connection slots are reserved") => {
                return Ok(());
            }
            _ => ensure!(begin.elapsed() < PATIENCE, "the connection slots were never exhausted"),
        }
    }
}

/// Checks that no identifier appears in any pod log, the workflow object or the ledger.
async fn no_canary(scope: &Scope) -> Result<()> {
    // The canaries are the email domain, and the session key and customer ID of data subject 217.
    let mut places: BTreeMap<String, String> = BTreeMap::new();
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
        places.insert(format!("log of {name}"), log);
    }
    let workflow = workflows(scope).get("consumers").await?;
    places.insert("workflow".into(), serde_json::to_string(&workflow)?);
    let rows = ledger(
        scope,
        "consumers",
        "SELECT string_agg(query_to_xml('SELECT * FROM ' || quote_ident(schemaname) || '.' || quote_ident(tablename), true, false, '')::text, ' ')
           FROM pg_tables WHERE schemaname NOT IN ('pg_catalog', 'information_schema')",
    )
    .await?;
    ensure!(
        rows.len() > 1000,
        "the ledger dump is empty, so the check would be meaningless"
    );
    places.insert("ledger".into(), rows);
    for (place, text) in places {
        // A PostgreSQL process may happen to have PID 217.
        let text = text.replace("\"pid\":\"217\"", "");
        for canary in [
            "canary.example",
            "session:217",
            "\"217\"",
            "customerId=217",
            "customerId\":\"217",
        ] {
            assert!(!text.contains(canary), "{canary} is in the {place}");
        }
    }
    Ok(())
}

/// A request for a missing table completes once the table is created. Injection attempts are
/// treated as literal values. An identifier that could match two data subjects keeps its request
/// open for review.
#[tokio::test]
#[ignore = "make soak: tests injection attempts and a table that is created later"]
async fn what_cannot_be_done_yet_stays_open_and_nobody_else_is_deleted() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = standing(&harness).await?;
    sessions::start(&scope, "us-west-2").await?;
    scope.client("app", "us-west-2", "consumers").await?;
    let tables = "DROP TABLE IF EXISTS purchase, customer";
    scope.client_sql("app", tables).await?;
    let gateway = workflow(&scope).await?;
    let mut desk = gateway.desk();
    // The ledger outlives its workflow and remembers the idempotency keys of earlier runs, so make
    // the keys unique.
    let run = jiff::Timestamp::now().as_second();
    let id = desk
        .file(
            &format!("early-{run}"),
            &people::deletion(7),
            Duration::from_secs(30),
        )
        .await?;
    let erased = |s: &Value| s["target"] == "sessions" && s["outcome"].is_string();
    stays_open(&mut desk, &id, erased).await?;
    people::plant(&scope, "app", 20).await?;
    ended(&gateway, std::slice::from_ref(&id), "closed", PATIENCE).await?;
    // Sessions that were created after the Redis step finished are not covered by the request.
    assert_eq!(people::left(&scope, "app", 7, 7).await?[..2], [0, 0]);

    let hostile = ["4'; DROP TABLE customer; --", "*", "?", "[0-9]", "5 OR 1=1"];
    let mut ids = Vec::new();
    for (n, hostile) in hostile.iter().enumerate() {
        let request = json!({ "kind": "deletion", "identifiers": { "customerId": hostile } });
        let key = format!("hostile-{run}-{n}");
        ids.push(desk.file(&key, &request, Duration::from_secs(30)).await?);
    }
    ended(&gateway, &ids, "nobody-found", Duration::from_secs(60)).await?;
    let request = json!({ "kind": "deletion", "identifiers": { "customerId": "1:*" } });
    let id = desk
        .file(
            &format!("two-people-{run}"),
            &request,
            Duration::from_secs(30),
        )
        .await?;
    stays_open(&mut desk, &id, |s| s["lastFailure"] == "identifier").await?;
    assert_eq!(people::left(&scope, "app", 1, 6).await?, [6, 24, 12]);
    assert_eq!(people::left(&scope, "app", 8, 20).await?, [13, 52, 26]);

    // Tokens that the API server does not recognize are rejected.
    for token in ["", "not.a.token"] {
        let mut stranger = gateway.with_token(token).desk();
        let request = people::deletion(3);
        let answer = stranger
            .exchange("POST", "/v1/requests", None, Some(&request))
            .await?;
        assert_eq!(answer.status, 401, "{}", answer.body);
    }

    // The open request blocks the deletion of the workflow, and so of its namespace, until a user
    // abandons the request.
    let all = workflows(&scope);
    all.delete("consumers", &DeleteParams::default()).await?;
    let held = |w: &DynamicObject| condition(w, "Ready").is_some_and(|c| c.1 == "RequestsOpen");
    tokio::time::timeout(PATIENCE, wait_for(all.clone(), "consumers", held))
        .await
        .context("the Ready condition does not report the open request")??;
    let word =
        json!({ "metadata": { "annotations": { "domicile.dev/abandon-requests": "true" } } });
    all.patch("consumers", &PatchParams::default(), &Patch::Merge(word))
        .await?;
    tokio::time::timeout(PATIENCE, gone(all, "consumers"))
        .await
        .context("the workflow was not deleted")?
}

/// Waits until a step of the request satisfies `predicate`, and asserts that the request stays open
/// meanwhile.
async fn stays_open(desk: &mut Desk, id: &str, wanted: impl Fn(&Value) -> bool) -> Result<()> {
    let begin = Instant::now();
    loop {
        let path = format!("/v1/requests/{id}");
        let answer = desk.exchange("GET", &path, None, None).await?;
        assert_eq!(answer.body["state"], "open", "{}", answer.body);
        let steps = answer.body["steps"].as_array().context("no steps")?;
        if steps.iter().any(&wanted) {
            return Ok(());
        }
        ensure!(begin.elapsed() < Duration::from_secs(60), "{}", answer.body);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
