//! Tests the gateway's API over TLS, against a ledger in a real PostgreSQL server.

mod access;
pub mod bed;
pub mod client;
mod copies;
mod endings;
mod input;
mod kube;
mod load;
mod newer;
mod people;
mod staff;
mod table;

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::{Timestamp, ToSpan as _};
use serde_json::{Value, json};

use self::bed::{Bed, CANARY};
use self::client::Answer;
use crate::bounded;
use crate::log::logged;
use crate::servers::until;

fn deletion(customer: &str) -> Value {
    json!({"kind": "deletion", "identifiers": {"customerId": customer}})
}

/// Returns a deletion request whose identifiers contain the canary string.
fn canary(n: impl std::fmt::Display) -> Value {
    json!({"kind": "deletion", "identifiers": {
        "customerId": format!("{CANARY}-{n}"), "email": format!("{n}@{CANARY}.example")}})
}

/// Returns the problem type and JSON pointer of a 422 response. Asserts that all of its errors
/// share them.
fn fault(answer: &Answer) -> (String, String) {
    assert_eq!(answer.status, 422, "{answer:?}");
    let errors = answer.body["errors"].as_array().unwrap();
    let of = |e: &Value, what: &str| e[what].as_str().unwrap().to_owned();
    let found: BTreeSet<(String, String)> = errors
        .iter()
        .map(|e| (of(e, "type"), of(e, "pointer")))
        .collect();
    assert_eq!(found.len(), 1, "{answer:?}");
    let (kind, pointer) = found.into_iter().next().unwrap();
    assert_eq!(answer.body["type"], kind.as_str());
    (kind.rsplit('/').next().unwrap().to_owned(), pointer)
}

async fn count(bed: &Bed) -> i64 {
    let client = bed.superuser().await;
    let row = client
        .query_one("SELECT count(*) FROM ledger.request", &[])
        .await;
    row.unwrap().get(0)
}

/// Asserts that neither the gateway's log nor PostgreSQL's contains an identifier or a token.
fn assert_no_leak(bed: &Bed) {
    let (ours, theirs) = (logged(), bed.postgres.log());
    for (whose, log) in [("the gateway log", &ours), ("the PostgreSQL log", &theirs)] {
        assert!(log.len() > 100, "{whose} is empty");
        for secret in [CANARY, "forms-token", "portal-token"] {
            // PostgreSQL logs `bytea` values in hexadecimal.
            let hex: String = secret.bytes().map(|b| format!("{b:02x}")).collect();
            for form in [secret, &hex] {
                let line = log.lines().find(|l| l.contains(form));
                assert!(line.is_none(), "{whose}: {line:?}");
            }
        }
    }
}
#[tokio::test(flavor = "multi_thread")]
async fn a_request_from_filing_to_its_end() {
    bounded(async {
        let bed = Bed::new().await;
        let gateway = bed.gateway(&[]).await;
        let mut client = gateway.client("forms-token");

        // A repeated idempotency key returns the original request.
        let first = client.file(Some("key-1"), &canary(1)).await;
        assert_eq!(first.status, 201, "{first:?}");
        let id = first.id();
        assert_eq!(first.headers["location"], format!("/v1/requests/{id}"));
        assert_eq!(first.headers["cache-control"], "no-store");
        assert_eq!(first.body["state"], "open");
        assert_eq!(first.body["regimes"], json!(["us-ca-ccpa", "eu-gdpr"]));
        assert!(first.body["acknowledgeBy"].is_string(), "{first:?}");
        let again = client.file(Some("key-1"), &canary(1)).await;
        assert_eq!((again.status, again.id()), (200, id.clone()), "{again:?}");
        let other = client.file(Some("key-1"), &canary(2)).await;
        assert_eq!((other.status, other.problem()), (409, "idempotency-key-reused"));
        // Idempotency keys are scoped to the client. Requests without a key are never deduplicated.
        let foreign = gateway.client("portal-token").file(Some("key-1"), &canary(1)).await;
        assert_eq!(foreign.status, 201, "{foreign:?}");
        let keyless = [client.file(None, &canary(1)).await, client.file(None, &canary(1)).await];
        let ids: BTreeSet<String> = keyless.iter().map(Answer::id).chain([id.clone(), foreign.id()]).collect();
        assert_eq!(ids.len(), 4);
        assert_eq!(count(&bed).await, 4);

        // A submission notifies the workers.
        let worker = bed.worker();
        let listener = worker.work_listener();
        listener.notified().await;
        let heard = tokio::spawn(async move { listener.notified().await });
        until("workers are notified of a submission", async || {
            client.file(None, &canary("wake")).await;
            heard.is_finished()
        })
        .await;

        // Read, approve, withdraw, extend.
        let path = format!("/v1/requests/{id}");
        let read = client.get(&path).await;
        let targets: Vec<&str> = read.body["steps"].as_array().unwrap().iter()
            .map(|s| s["target"].as_str().unwrap()).collect();
        assert_eq!(targets, ["accounts", "sessions"]);
        let mut waiting = canary(3);
        waiting["needsApproval"] = json!(true);
        let waiting = client.file(None, &waiting).await;
        assert_eq!(waiting.body["state"], "awaiting-approval");
        let its = format!("/v1/requests/{}", waiting.id());
        for _ in 0..2 {
            let approved = client.post(&format!("{its}/approve"), &Value::Null).await;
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
            let extended = client.post(&format!("{its}/extend"), &body).await;
            assert_eq!(extended.status, status, "{body}: {extended:?}");
        }
        let extended = client.get(&its).await;
        let time = |v: &Value| v.as_str().unwrap().parse::<Timestamp>().unwrap();
        assert!(time(&extended.body["extendedTo"]) > time(&extended.body["answerBy"]));
        for _ in 0..2 {
            let withdrawn = client.post(&format!("{its}/withdraw"), &Value::Null).await;
            assert_eq!((withdrawn.status, &withdrawn.body["state"]), (200, &json!("withdrawn")), "{withdrawn:?}");
        }
        for (what, body) in [("approve", Value::Null), ("extend", notice("complexity", now))] {
            let late = client.post(&format!("{its}/{what}"), &body).await;
            assert_eq!((late.status, late.problem()), (409, "wrong-state"), "{what}");
        }
        // A request cannot be withdrawn once a worker has claimed one of its steps.
        let claimed = worker.claim_erasures("accounts", "here", "w", 1000, Duration::from_secs(60)).await.unwrap();
        assert!(claimed.iter().any(|c| c.step.request.to_string() == id));
        let late = client.post(&format!("{path}/withdraw"), &Value::Null).await;
        assert_eq!((late.status, late.problem()), (409, "wrong-state"));

        // A backdated request by mail has the nearest deadline and is listed first. Pagination and
        // counts agree with the full list.
        let mut letter = canary(4);
        letter["channel"] = json!("operator");
        letter["receivedAt"] = json!(now.checked_sub((20 * 24).hours()).unwrap());
        let letter = client.file(None, &letter).await;
        assert_eq!(letter.status, 201, "{letter:?}");
        let all = client.get("/v1/requests?limit=500").await;
        let all: Vec<String> = all.body["items"].as_array().unwrap().iter().map(|i| i["id"].as_str().unwrap().to_owned()).collect();
        assert_eq!(all[0], letter.id());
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
        let soon = client.get(&format!("/v1/requests?due-before={due}")).await;
        assert_eq!(soon.body["items"].as_array().unwrap().len(), 1, "{soon:?}");
        let ended = client.get("/v1/requests?state=withdrawn").await;
        assert_eq!(ended.body["items"][0]["id"], waiting.id());
        let counts = client.get("/v1/counts").await;
        assert_eq!(counts.body["open"], all.len(), "{counts:?}");
        assert_eq!(counts.body["nearestDeadline"], letter.body["answerBy"]);
        let metric = r#"rights_requests_total{type="deletion",regime="eu-gdpr",channel="operator",outcome="accepted"} "#;
        assert_eq!(gateway.metric(metric).await, Some(1.0));
        assert!(!gateway.probe("/metrics").await.1.contains(CANARY));
        assert_no_leak(&bed);
    })
    .await;
}
