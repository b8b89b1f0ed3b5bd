//! Tests the gateway's API over TLS, against a ledger in a real PostgreSQL server.

mod appeals;
mod auth;
mod casework;
pub mod exports;
mod extensions;
mod failover;
mod fake_api_server;
pub mod fixture;
mod forward_compatibility;
mod identity_changes;
mod input;
mod input_formats;
mod legal_holds;
mod load;
mod one_subject;
mod opt_outs;
mod resolution;
mod roles;
mod spreadsheet;
mod staff;

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::{Timestamp, ToSpan as _};
use serde_json::{Value, json};

use self::fixture::{CANARY, GatewayFixture};
use crate::claiming::Claiming as _;
use crate::gateway_client::GatewayResponse;
use crate::log::captured_logs;
use crate::with_timeout;

fn deletion_request(customer_id: &str) -> Value {
    json!({"kind": "deletion", "identifiers": {"customerId": customer_id}})
}

/// Returns a deletion request whose identifiers contain the canary string.
fn canary_request(n: impl std::fmt::Display) -> Value {
    json!({"kind": "deletion", "identifiers": {
        "customerId": format!("{CANARY}-{n}"), "email": format!("{n}@{CANARY}.example")}})
}

/// Returns the problem type and JSON pointer of a 422 response. Asserts that all of its errors
/// share them.
fn validation_error(response: &GatewayResponse) -> (String, String) {
    assert_eq!(response.status, 422, "{response:?}");
    let errors = response.body["errors"].as_array().unwrap();
    let field = |error: &Value, name: &str| error[name].as_str().unwrap().to_owned();
    let distinct: BTreeSet<(String, String)> = errors
        .iter()
        .map(|error| (field(error, "type"), field(error, "pointer")))
        .collect();
    assert_eq!(distinct.len(), 1, "{response:?}");
    let (kind, pointer) = distinct.into_iter().next().unwrap();
    assert_eq!(response.body["type"], kind.as_str());
    (kind.rsplit('/').next().unwrap().to_owned(), pointer)
}

async fn count_open_requests(fixture: &GatewayFixture) -> i64 {
    let client = fixture.superuser().await;
    let row = client
        .query_one("SELECT count(*) FROM ledger.request", &[])
        .await;
    row.unwrap().get(0)
}

/// Asserts that neither the gateway's log nor PostgreSQL's contains an identifier or a token.
fn assert_no_leak(fixture: &GatewayFixture) {
    let (gateway_log, postgres_log) = (captured_logs(), fixture.postgres.log());
    for (source, log) in [
        ("the gateway log", &gateway_log),
        ("the PostgreSQL log", &postgres_log),
    ] {
        assert!(log.len() > 100, "{source} is empty");
        for secret in [CANARY, "forms-token", "portal-token"] {
            // PostgreSQL logs `bytea` values in hexadecimal.
            let encoded = hex::encode(secret);
            for needle in [secret, &encoded] {
                let line = log.lines().find(|l| l.contains(needle));
                assert!(line.is_none(), "{source}: {line:?}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_request_lifecycle_from_submission_to_closure() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&[]).await;
        let mut client = gateway.client("forms-token");

        // The listener signals once when it has connected.
        let worker = fixture.worker();
        let listener = worker.work_listener();
        listener.notified().await;

        // A repeated idempotency key returns the original request.
        let first = client.submit(Some("key-1"), &canary_request(1)).await;
        assert_eq!(first.status, 201, "{first:?}");
        // A submission notifies the workers.
        listener.notified().await;
        let id = first.id();
        assert_eq!(first.headers["location"], format!("/v1/requests/{id}"));
        assert_eq!(first.headers["cache-control"], "no-store");
        assert_eq!(first.body["state"], "open");
        assert_eq!(first.body["regimes"], json!(["us-ca-ccpa", "eu-gdpr"]));
        assert!(first.body["acknowledgeBy"].is_string(), "{first:?}");
        let repeated = client.submit(Some("key-1"), &canary_request(1)).await;
        assert_eq!((repeated.status, repeated.id()), (200, id.clone()), "{repeated:?}");
        let conflicting = client.submit(Some("key-1"), &canary_request(2)).await;
        assert_eq!((conflicting.status, conflicting.problem_type()), (409, "idempotency-key-reused"));
        // Idempotency keys are scoped to the client. Requests without a key are never deduplicated.
        let other_client = gateway.client("portal-token").submit(Some("key-1"), &canary_request(1)).await;
        assert_eq!(other_client.status, 201, "{other_client:?}");
        let keyless = [client.submit(None, &canary_request(1)).await, client.submit(None, &canary_request(1)).await];
        let ids: BTreeSet<String> = keyless.iter().map(GatewayResponse::id).chain([id.clone(), other_client.id()]).collect();
        assert_eq!(ids.len(), 4);
        assert_eq!(count_open_requests(&fixture).await, 4);

        // Read, approve, withdraw, extend.
        let path = format!("/v1/requests/{id}");
        let fetched = client.get(&path).await;
        let targets: Vec<&str> = fetched.body["steps"].as_array().unwrap().iter()
            .map(|s| s["target"].as_str().unwrap()).collect();
        assert_eq!(targets, ["accounts", "sessions"]);
        let mut pending = canary_request(3);
        pending["needsApproval"] = json!(true);
        let pending = client.submit(None, &pending).await;
        assert_eq!(pending.body["state"], "awaiting-approval");
        let pending_path = format!("/v1/requests/{}", pending.id());
        for _ in 0..2 {
            let approved = client.post(&format!("{pending_path}/approve"), &Value::Null).await;
            assert_eq!((approved.status, &approved.body["state"]), (200, &json!("open")), "{approved:?}");
        }
        let notice = |reason: &str, at: Timestamp| json!({"noticeSentAt": at, "reason": reason});
        let now = Timestamp::now();
        for (body, status) in [
            (notice("because", now), 422),
            (json!({"reason": "complexity"}), 422),
            (notice("complexity", now.checked_add(1.hour()).unwrap()), 422),
            (notice("complexity", now), 200),
            (notice("complexity", now), 200),
        ] {
            let extended = client.post(&format!("{pending_path}/extend"), &body).await;
            assert_eq!(extended.status, status, "{body}: {extended:?}");
        }
        let extended = client.get(&pending_path).await;
        let parse_time = |v: &Value| v.as_str().unwrap().parse::<Timestamp>().unwrap();
        assert!(parse_time(&extended.body["extendedTo"]) > parse_time(&extended.body["answerBy"]));
        for _ in 0..2 {
            let withdrawn = client.post(&format!("{pending_path}/withdraw"), &Value::Null).await;
            assert_eq!((withdrawn.status, &withdrawn.body["state"]), (200, &json!("withdrawn")), "{withdrawn:?}");
        }
        for (action, body) in [("approve", Value::Null), ("extend", notice("complexity", now))] {
            let late = client.post(&format!("{pending_path}/{action}"), &body).await;
            assert_eq!((late.status, late.problem_type()), (409, "wrong-state"), "{action}");
        }
        // A request cannot be withdrawn once a worker has claimed one of its steps.
        let claimed = worker.claim_erasures("accounts", "here", "w", 1000, Duration::from_secs(60)).await.unwrap();
        assert!(claimed.iter().any(|c| c.step.request.to_string() == id));
        let late = client.post(&format!("{path}/withdraw"), &Value::Null).await;
        assert_eq!((late.status, late.problem_type()), (409, "wrong-state"));

        // A backdated request by mail has the nearest deadline and is listed first. Pagination and
        // counts agree with the full list.
        let mut backdated = canary_request(4);
        backdated["channel"] = json!("operator");
        backdated["receivedAt"] = json!(now.checked_sub((20 * 24).hours()).unwrap());
        let backdated = client.submit(None, &backdated).await;
        assert_eq!(backdated.status, 201, "{backdated:?}");
        let all = client.get("/v1/requests?limit=500").await;
        let all: Vec<String> = all.body["items"].as_array().unwrap().iter().map(|i| i["id"].as_str().unwrap().to_owned()).collect();
        assert_eq!(all[0], backdated.id());
        let (mut paged, mut next) = (Vec::new(), String::new());
        loop {
            let page = client.get(&format!("/v1/requests?limit=2{next}")).await;
            assert_eq!(page.status, 200, "{page:?}");
            for item in page.body["items"].as_array().unwrap() {
                paged.push(item["id"].as_str().unwrap().to_owned());
            }
            match page.body["next"].as_str() {
                Some(cursor) => next = format!("&after={cursor}"),
                None => break,
            }
        }
        assert_eq!(paged, all);
        let due = now.checked_add((15 * 24).hours()).unwrap();
        let due_soon = client.get(&format!("/v1/requests?due-before={due}")).await;
        assert_eq!(due_soon.body["items"].as_array().unwrap().len(), 1, "{due_soon:?}");
        let withdrawn_list = client.get("/v1/requests?state=withdrawn").await;
        assert_eq!(withdrawn_list.body["items"][0]["id"], pending.id());
        let counts = client.get("/v1/counts").await;
        assert_eq!(counts.body["open"], all.len(), "{counts:?}");
        assert_eq!(counts.body["nearestDeadline"], backdated.body["answerBy"]);
        let metric = r#"rights_requests_total{type="deletion",regime="eu-gdpr",channel="operator",outcome="accepted"} "#;
        assert_eq!(gateway.metric(metric).await, Some(1.0));
        assert!(!gateway.probe("/metrics").await.1.contains(CANARY));
        assert_no_leak(&fixture);
    })
    .await;
}
