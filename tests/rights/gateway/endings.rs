//! Tests how the API reports requests that are blocked or match no data subject, and the actions
//! that resolve them.

use std::time::Duration;

use domicile::api::rights_workflow::AcceptedOmission;
use domicile::ledger::model::{Evidence, Finding, FinalOutcome, Severity};
use domicile::ledger::workflow_file::Workflow;
use domicile::ledger::{FinishedStep, AttemptResult, Ledger};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::bed::{Bed, Gateway};
use super::client::Client;
use super::deletion;
use crate::bounded;
use crate::servers::until;

/// Starts a ledger and a gateway. Also returns a worker that has published the workflow's targets,
/// and a client that may submit, read and update requests.
async fn start() -> (Bed, Gateway, Ledger, Client) {
    let bed = Bed::new().await;
    let gateway = bed.gateway(&[]).await;
    let worker = bed.worker();
    worker.publish_targets(1, &bed.workflow().targets).await.unwrap();
    let client = gateway.client("forms-token");
    (bed, gateway, worker, client)
}

/// Acts as a worker that claims the steps of `target` and reports `result` for each. Returns the
/// number of steps.
async fn finish(worker: &Ledger, target: &str, how: impl Fn() -> AttemptResult) -> usize {
    let lease = Duration::from_secs(60);
    let claimed = worker.claim_erasures(target, "here", "w", 100, lease).await.unwrap();
    let by = super::bed::targets().into_iter().find(|t| t.name == target);
    let rules = by.unwrap().rules_digest();
    let finished = claimed.iter().map(|c| FinishedStep {
        step: c.step,
        lease: c.lease,
        result: how(),
        unverified_evidence: None,
        rules_digest: Some(rules.as_str().into()),
    });
    let finished: Vec<FinishedStep> = finished.collect();
    let counted = worker.finish_steps(&finished).await.unwrap();
    assert!(counted.iter().all(|c| *c));
    counted.len()
}

/// Returns a successful result whose evidence records whether the target had data of the subject.
fn done(found: bool) -> AttemptResult {
    let evidence = json!({Evidence::FOUND: found, "rows": {"customer": u8::from(found)}});
    let evidence = evidence.as_object().unwrap().clone();
    AttemptResult::Done(FinalOutcome::Absent, Evidence(evidence))
}

async fn state(client: &mut Client, id: &str) -> String {
    let read = client.get(&format!("/v1/requests/{id}")).await;
    read.body["state"].as_str().unwrap().to_owned()
}

/// Posts an action with a null body. Returns the response's status and body.
async fn decide(client: &mut Client, id: &str, what: &str) -> (u16, Value) {
    let path = format!("/v1/requests/{id}/{what}");
    let answer = client.post(&path, &Value::Null).await;
    (answer.status, answer.body)
}

async fn ids(client: &mut Client, state: &str) -> Vec<String> {
    let page = client.get(&format!("/v1/requests?state={state}")).await;
    let items = page.body["items"].as_array().unwrap();
    let each = items.iter().map(|i| i["id"].as_str().unwrap().to_owned());
    each.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn who_is_found_nowhere_is_looked_for_by_a_person() {
    bounded(async {
        let (_bed, gateway, worker, mut client) = start().await;
        let stranger = client.file(None, &deletion("nobody")).await.id();
        let misspelt = client.file(None, &deletion("Ada ")).await.id();
        let listed = json!({"requests": [{"request": deletion("stranger")}]});
        let listed = client.post("/v1/requests/bulk", &listed).await;
        let listed = listed.body["results"][0]["id"].as_str().unwrap().to_owned();

        assert_eq!(
            decide(&mut client, &stranger, "close").await.0,
            409,
            "an open request cannot be closed"
        );
        for target in ["accounts", "sessions"] {
            assert_eq!(finish(&worker, target, || done(false)).await, 3);
        }
        assert_eq!(state(&mut client, &listed).await, "nobody-found");
        assert_eq!(ids(&mut client, "nobody-found").await, [listed]);
        let mut waiting = ids(&mut client, "in-review").await;
        waiting.sort();
        assert_eq!(waiting, [stranger.clone(), misspelt.clone()]);
        until("the metrics count both states", async || {
            gateway
                .metric(r#"rights_open_requests{state="in-review"} "#)
                .await
                == Some(2.0)
                && gateway
                    .metric(r#"rights_ended_requests{state="nobody-found"} "#)
                    .await
                    == Some(1.0)
        })
        .await;

        // Closing confirms that there is no match. It is idempotent, and a later retry is rejected.
        for _ in 0..2 {
            let (status, body) = decide(&mut client, &stranger, "close").await;
            assert_eq!(
                (status, &body["state"]),
                (200, &json!("nobody-found")),
                "{body}"
            );
            assert_eq!(body["steps"][0]["found"], false);
            assert!(
                body["decision"]["by"].as_str().unwrap().contains("forms"),
                "{body}"
            );
        }
        assert_eq!(decide(&mut client, &stranger, "retry").await.0, 409);

        // After the rule is corrected, a retry finds the data subject.
        let (status, body) = decide(&mut client, &misspelt, "retry").await;
        assert_eq!((status, &body["state"]), (200, &json!("open")), "{body}");
        assert_eq!(finish(&worker, "accounts", || done(true)).await, 1);
        assert_eq!(finish(&worker, "sessions", || done(false)).await, 1);
        assert_eq!(state(&mut client, &misspelt).await, "closed");
        assert_eq!(decide(&mut client, &misspelt, "close").await.0, 409);

        let counts = client.get("/v1/counts").await.body;
        let ended = counts["ended"].as_array().unwrap();
        let mut ended: Vec<String> = ended
            .iter()
            .map(|e| format!("{} {}", e["count"], e["state"]))
            .collect();
        ended.sort();
        assert_eq!(ended, [r#"1 "closed""#, r#"2 "nobody-found""#]);
        let mut reader = gateway.client("reader-token");
        for what in ["close", "retry"] {
            assert_eq!(decide(&mut reader, &misspelt, what).await.0, 403, "{what}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_does_not_end_says_why_and_when_it_is_tried_next() {
    bounded(async {
        let (_bed, gateway, worker, mut client) = start().await;
        let why = "loan refers to patron: list loan in erase, too";
        let finding = Finding::new(Severity::Omission, "letters shows patron and isn't listed");
        let told = worker.report_findings("accounts", "here", None, &[finding]).await;
        assert_eq!(told, Ok(true));
        let gone = Some(("missing", "there is no table reader"));
        let lasts = Duration::from_secs(60);
        worker.report_target_health("sessions", "here", gone, lasts).await.unwrap();

        let id = client.file(None, &deletion("c-1")).await.id();
        let fails = || AttemptResult::Retry {
            after: Duration::from_secs(200),
            reason: "refused",
            detail: why.to_owned(),
        };
        assert_eq!(finish(&worker, "accounts", fails).await, 1);

        let path = format!("/v1/requests/{id}");
        let read = client.get(&path).await.body;
        let [accounts, sessions] = read["steps"].as_array().unwrap().as_slice() else {
            panic!("{read}");
        };
        assert_eq!(accounts["state"], "waiting");
        assert_eq!(accounts["lastFailure"], "refused");
        assert_eq!(accounts["detail"], why);
        let next: Timestamp = accounts["nextTry"].as_str().unwrap().parse().unwrap();
        assert!(next > Timestamp::now(), "{read}");
        assert_eq!(sessions["heldUp"]["detail"], "there is no table reader");

        // The API and the CLI's probe endpoint report the same details, aggregated over all
        // requests.
        let of_all = client.get("/v1/counts").await.body;
        until("the probe endpoint has the same counts", async || {
            let counted = gateway.probe("/counts").await.1;
            let counted: Value = serde_json::from_str(&counted).unwrap();
            counted["targets"] == of_all["targets"]
        })
        .await;
        assert_eq!(of_all["targets"][0]["lastFailure"]["detail"], why);
        assert_eq!(of_all["targets"][0]["nextTry"], accounts["nextTry"]);
        assert_eq!(of_all["findings"][0]["weight"], "leaves-out");
        assert_eq!(
            gateway
                .metric(r#"rights_failing_steps{sink="accounts"} "#)
                .await,
            Some(1.0)
        );
        assert_eq!(
            gateway
                .metric(r#"rights_rule_findings{sink="accounts"} "#)
                .await,
            Some(1.0)
        );

        // After a fix, a manual retry skips the backoff.
        for _ in 0..2 {
            let (status, body) = decide(&mut client, &id, "retry").await;
            assert_eq!(
                (status, &body["steps"][0]["state"]),
                (200, &json!("ready")),
                "{body}"
            );
            assert!(body["steps"][0]["nextTry"].is_null(), "{body}");
        }
        assert_eq!(finish(&worker, "accounts", || done(true)).await, 1);
    })
    .await;
}

/// Rewrites `workflow.json` without `target`, as the operator would.
fn take_out(bed: &Bed, target: &str) -> Workflow {
    let mut workflow = bed.workflow();
    workflow.targets.retain(|t| t.name != target);
    let text = serde_json::to_vec(&workflow).unwrap();
    std::fs::write(bed.dir.path().join("workflow.json"), text).unwrap();
    workflow
}

async fn retire(gateway: &Gateway, token: &str, target: &str, reason: &str) -> (u16, Value) {
    let path = format!("/v1/targets/{target}/retire");
    let body = json!({"reason": reason});
    let answer = gateway.client(token).post(&path, &body).await;
    (answer.status, answer.body)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_is_gone_is_ended_by_a_persons_word() {
    bounded(async {
        let (bed, gateway, worker, mut client) = start().await;
        let id = client.file(None, &deletion("c-1")).await.id();
        let mut waiting = deletion("c-2");
        waiting["needsApproval"] = json!(true);
        let waiting = client.file(None, &waiting).await.id();
        assert_eq!(finish(&worker, "accounts", || done(true)).await, 1);

        // A target that is still in the workflow cannot be retired.
        let forms = "forms-token";
        let (status, body) = retire(&gateway, forms, "sessions", "switched-off").await;
        assert_eq!(status, 409, "{body}");
        assert!(body["type"].as_str().unwrap().ends_with("/target-in-use"));
        let now = take_out(&bed, "sessions");
        until(
            "the gateway has reloaded the workflow ahead of the workers",
            async || {
                let (_, body) = retire(&gateway, forms, "sessions", "switched-off").await;
                body["detail"]
                    .as_str()
                    .is_some_and(|d| d.contains("have not yet registered the removal"))
            },
        )
        .await;
        worker.publish_targets(2, &now.targets).await.unwrap();

        let read = client.get(&format!("/v1/requests/{id}")).await.body;
        let step = &read["steps"][1];
        assert_eq!(
            (&step["target"], &step["retired"]),
            (&json!("sessions"), &json!(true))
        );
        let what = step["heldUp"]["detail"].as_str().unwrap();
        assert!(what.contains("POST /v1/targets/sessions/retire"), "{what}");
        until("the metrics count the retired steps", async || {
            gateway
                .metric(r#"rights_retired_steps{sink="sessions"} "#)
                .await
                == Some(2.0)
        })
        .await;

        assert_eq!(
            retire(&gateway, "reader-token", "sessions", "renamed")
                .await
                .0,
            403
        );
        assert_eq!(
            retire(&gateway, forms, "sessions", "because of Ann")
                .await
                .0,
            422
        );
        assert_eq!(retire(&gateway, forms, "a%00b", "renamed").await.0, 404);
        for waited in [2, 0] {
            let ended = retire(&gateway, forms, "sessions", "switched-off").await;
            assert_eq!(ended, (200, json!({"requests": waited, "complete": true})));
        }
        let read = client.get(&format!("/v1/requests/{id}")).await.body;
        assert_eq!(read["state"], "closed", "{read}");
        let step = &read["steps"][1];
        assert_eq!(step["outcome"], "retired");
        assert_eq!(step["evidence"]["reason"], "switched-off");
        assert!(
            step["evidence"]["by"].as_str().unwrap().contains("forms"),
            "{step}"
        );
        assert_eq!(state(&mut client, &waiting).await, "awaiting-approval");
    })
    .await;
}

/// A target now requires an email address that the request lacks, so the subject's request is
/// resubmitted with one.
#[tokio::test(flavor = "multi_thread")]
async fn what_can_never_be_carried_out_ends_once_the_person_was_filed_anew() {
    bounded(async {
        let (_bed, _gateway, worker, mut client) = start().await;
        let id = client.file(None, &deletion("ada")).await.id();
        let (status, body) = decide(&mut client, &id, "supersede").await;
        assert_eq!(status, 409, "{body}");
        assert_eq!(finish(&worker, "accounts", || done(true)).await, 1);
        let lacking = || AttemptResult::Retry {
            after: Duration::from_secs(300),
            reason: "identifier",
            detail: "the request carries no email".to_owned(),
        };
        assert_eq!(finish(&worker, "sessions", lacking).await, 1);
        assert_eq!(state(&mut client, &id).await, "open");
        for _ in 0..2 {
            let (status, body) = decide(&mut client, &id, "supersede").await;
            assert_eq!((status, &body["state"]), (200, &json!("closed")), "{body}");
            let step = &body["steps"][1];
            assert_eq!(step["outcome"], "retired", "{body}");
            assert_eq!(step["evidence"]["reason"], "filed-anew", "{body}");
        }
        let nobody = uuid::Uuid::nil().to_string();
        assert_eq!(decide(&mut client, &nobody, "supersede").await.0, 404);
    })
    .await;
}

/// An omission is recorded in the request's evidence, and the request cannot be closed until the
/// workflow accepts the omission.
#[tokio::test(flavor = "multi_thread")]
async fn what_the_rules_leave_out_is_told_with_what_to_do_and_stands_in_the_proof() {
    bounded(async {
        let (bed, gateway, worker, mut client) = start().await;
        let history = Finding::new(Severity::Omission, "trigger note fills it: list it");
        let history = history.with_object("audit.history");
        let rules = bed.workflow().targets[0].rules_digest();
        let told = worker
            .report_findings("accounts", "here", Some(&rules), &[history])
            .await;
        assert_eq!(told, Ok(true));
        let id = client.file(None, &deletion("c-1")).await.id();
        for target in ["accounts", "sessions"] {
            assert_eq!(finish(&worker, target, || done(true)).await, 1);
        }

        let read = client.get(&format!("/v1/requests/{id}")).await.body;
        assert_eq!(read["state"], "in-review", "{read}");
        assert_eq!(read["heldUp"]["reason"], "rules-leave-out");
        let why = read["heldUp"]["detail"].as_str().unwrap();
        assert!(
            why.contains("audit.history in target accounts")
                && why.contains("spec.acceptedOmissions"),
            "{why}"
        );
        assert_eq!(read["steps"][0]["omissions"][0]["about"], "audit.history");
        let (status, body) = decide(&mut client, &id, "close").await;
        assert_eq!(status, 409, "{body}");
        assert!(body["detail"].as_str().unwrap().ends_with(why), "{body}");
        until("the metrics count the held request", async || {
            gateway.metric("rights_held_requests ").await == Some(1.0)
        })
        .await;

        let accepted =
            json!([{"target": "accounts", "omission": "audit.history", "reason": "NobodyInIt"}]);
        let accepted: Vec<AcceptedOmission> = serde_json::from_value(accepted).unwrap();
        worker.publish_accepted_omissions(1, &accepted).await.unwrap();
        assert_eq!(worker.resume_held_requests().await, Ok(1));
        let read = client.get(&format!("/v1/requests/{id}")).await.body;
        assert_eq!(
            (&read["state"], &read["heldUp"]),
            (&json!("closed"), &Value::Null)
        );
        let named = json!([{"about": "audit.history", "accepted": {"reason": "NobodyInIt"}}]);
        assert_eq!(read["steps"][0]["omissions"], named);
        until("the metrics show no finding and no held request", async || {
            let findings = gateway.metric(r#"rights_rule_findings{sink="accounts"} "#);
            findings.await == Some(0.0)
                && gateway.metric("rights_held_requests ").await == Some(0.0)
        })
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workflow_that_is_being_deleted_lets_requests_end_and_takes_no_others() {
    bounded(async {
        let (bed, _gateway, _worker, mut client) = start().await;
        let mut correction = deletion("c-1");
        correction["kind"] = json!("correction");
        let id = client.file(None, &correction).await.id();

        let closing = bed.gateway(&["--no-new-requests"]).await;
        let mut client = closing.client("forms-token");
        let one = client.post("/v1/requests", &deletion("c-2")).await;
        let many = json!({"requests": [{"request": deletion("c-3")}]});
        let many = client.post("/v1/requests/bulk", &many).await;
        for refused in [one, many] {
            assert_eq!(refused.status, 503, "{}", refused.body);
            let kind = refused.body["type"].as_str().unwrap();
            assert!(kind.ends_with("/workflow-deleted"), "{kind}");
        }
        let path = format!("/v1/requests/{id}/close");
        let closed = client.post(&path, &json!({"outcome": "done"})).await;
        assert_eq!(
            (closed.status, &closed.body["state"]),
            (200, &json!("closed"))
        );
        let counts = client.get("/v1/counts").await.body;
        assert_eq!(counts["open"], 0, "no new request was accepted: {counts}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn somebody_who_cannot_be_verified_is_refused_with_the_reason() {
    bounded(async {
        let (_bed, _gateway, _worker, mut client) = start().await;
        let mut unproven = deletion("c-1");
        unproven["needsApproval"] = json!(true);
        let id = client.file(None, &unproven).await.id();
        let path = format!("/v1/requests/{id}/refuse");
        let unclear = client.post(&path, &json!({"reason": "exempt"})).await;
        assert_eq!(
            (unclear.status, unclear.problem()),
            (422, "invalid-request")
        );
        for _ in 0..2 {
            let refused = client
                .post(&path, &json!({"reason": "not-verifiable"}))
                .await;
            assert_eq!(
                (refused.status, &refused.body["state"]),
                (200, &json!("withdrawn")),
                "{refused:?}"
            );
            let decision = &refused.body["decision"];
            assert_eq!(decision["outcome"], "refused");
            assert_eq!(decision["reason"], "not-verifiable");
        }
        assert_eq!(decide(&mut client, &id, "approve").await.0, 409);
    })
    .await;
}
