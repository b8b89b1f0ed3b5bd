//! Tests how the API reports requests that are blocked or match no data subject, and the actions
//! that resolve them.

use std::time::Duration;

use domicile::api::rights_workflow::AcceptedOmission;
use domicile::ledger::{AttemptResult, FinishedStep, Ledger};
use domicile::requests::model::{FinalOutcome, Finding, Severity};
use domicile::requests::workflow_file::Workflow;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::deletion_request;
use super::fixture::{GatewayFixture, RunningGateway};
use crate::claiming::Claiming as _;
use crate::gateway_client::GatewayClient;
use crate::servers::wait_until;
use crate::with_timeout;

/// Starts a ledger and a gateway. Also returns a worker that has published the workflow's targets,
/// and a client that may submit, read and update requests.
async fn start() -> (GatewayFixture, RunningGateway, Ledger, GatewayClient) {
    let fixture = GatewayFixture::new().await;
    let gateway = fixture.start_gateway(&[]).await;
    let worker = fixture.worker();
    worker
        .publish_targets(1, &fixture.workflow().targets)
        .await
        .unwrap();
    let client = gateway.client("forms-token");
    (fixture, gateway, worker, client)
}

/// Acts as a worker that claims the steps of `target` and reports `result` for each. Returns the
/// number of steps.
pub(super) async fn finish_steps(
    worker: &Ledger,
    target: &str,
    result: impl Fn() -> AttemptResult,
) -> usize {
    let lease = Duration::from_secs(60);
    let claimed = worker
        .claim_erasures(target, "here", "w", 100, lease)
        .await
        .unwrap();
    let target_config = super::fixture::targets()
        .into_iter()
        .find(|t| t.name == target);
    let rules = target_config.unwrap().rules_digest();
    let finished = claimed.iter().map(|c| FinishedStep {
        step: c.step,
        lease: c.lease,
        result: result(),
        unverified_evidence: None,
        rules_digest: Some(rules.as_str().into()),
    });
    let finished: Vec<FinishedStep> = finished.collect();
    let accepted = worker.finish_steps(&finished).await.unwrap();
    assert!(accepted.iter().all(|c| *c));
    accepted.len()
}

/// Returns a successful result whose evidence records whether the target had data of the subject.
pub(super) fn done_result(found: bool) -> AttemptResult {
    let evidence = json!({"found": found, "rows": {"customer": u8::from(found)}});
    let evidence = evidence.as_object().unwrap().clone();
    AttemptResult::Done(
        FinalOutcome::Absent,
        serde_json::from_value(evidence.into()).unwrap(),
    )
}

async fn request_state(client: &mut GatewayClient, id: &str) -> String {
    let view = client.get(&format!("/v1/requests/{id}")).await;
    view.body["state"].as_str().unwrap().to_owned()
}

/// Posts an action with a null body. Returns the response's status and body.
async fn post_action(client: &mut GatewayClient, id: &str, action: &str) -> (u16, Value) {
    let path = format!("/v1/requests/{id}/{action}");
    let response = client.post(&path, &Value::Null).await;
    (response.status, response.body)
}

async fn ids_in_state(client: &mut GatewayClient, state: &str) -> Vec<String> {
    let page = client.get(&format!("/v1/requests?state={state}")).await;
    let items = page.body["items"].as_array().unwrap();
    let ids = items.iter().map(|i| i["id"].as_str().unwrap().to_owned());
    ids.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn request_without_match_needs_review_unless_submitted_in_bulk() {
    with_timeout(async {
        let (fixture, _gateway, worker, mut client) = start().await;
        let unmatched = client.submit(None, &deletion_request("nobody")).await.id();
        let misspelled = client.submit(None, &deletion_request("Ada ")).await.id();
        let bulk = json!({"requests": [{"request": deletion_request("unknown")}]});
        let bulk = client.post("/v1/requests/bulk", &bulk).await;
        let bulk = bulk.body["results"][0]["id"].as_str().unwrap().to_owned();

        assert_eq!(
            post_action(&mut client, &unmatched, "close").await.0,
            409,
            "an open request cannot be closed"
        );
        for target in ["accounts", "sessions"] {
            assert_eq!(
                finish_steps(&worker, target, || done_result(false)).await,
                3
            );
        }
        assert_eq!(request_state(&mut client, &bulk).await, "nobody-found");
        assert_eq!(ids_in_state(&mut client, "nobody-found").await, [bulk]);
        let mut in_review = ids_in_state(&mut client, "in-review").await;
        in_review.sort();
        assert_eq!(in_review, [unmatched.clone(), misspelled.clone()]);
        let gateway = fixture.start_gateway_for_metrics().await;
        wait_until("the metrics count both states", async || {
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
            let (status, body) = post_action(&mut client, &unmatched, "close").await;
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
        assert_eq!(post_action(&mut client, &unmatched, "retry").await.0, 409);

        // After the rule is corrected, a retry finds the data subject.
        let (status, body) = post_action(&mut client, &misspelled, "retry").await;
        assert_eq!((status, &body["state"]), (200, &json!("open")), "{body}");
        assert_eq!(
            finish_steps(&worker, "accounts", || done_result(true)).await,
            1
        );
        assert_eq!(
            finish_steps(&worker, "sessions", || done_result(false)).await,
            1
        );
        assert_eq!(request_state(&mut client, &misspelled).await, "closed");
        assert_eq!(post_action(&mut client, &misspelled, "close").await.0, 409);

        let counts = client.get("/v1/counts").await.body;
        let closed_counts = counts["ended"].as_array().unwrap();
        let mut closed_counts: Vec<String> = closed_counts
            .iter()
            .map(|e| format!("{} {}", e["count"], e["state"]))
            .collect();
        closed_counts.sort();
        assert_eq!(closed_counts, [r#"1 "closed""#, r#"2 "nobody-found""#]);
        let mut reader = gateway.client("reader-token");
        for action in ["close", "retry"] {
            assert_eq!(
                post_action(&mut reader, &misspelled, action).await.0,
                403,
                "{action}"
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_request_reports_cause_and_next_retry() {
    with_timeout(async {
        let (fixture, _gateway, worker, mut client) = start().await;
        let detail = "loan refers to patron: list loan in erase, too";
        let finding = Finding::new(Severity::Omission, "letters shows patron and isn't listed");
        let rules = fixture.workflow().targets[0].rules_digest();
        let reported = worker
            .report_findings("accounts", "here", &rules, &[finding])
            .await;
        assert_eq!(reported, Ok(true));
        let failure = Some(("missing", "there is no table reader"));
        let ttl = Duration::from_secs(600);
        worker
            .report_target_health("sessions", "here", failure, ttl)
            .await
            .unwrap();

        let id = client.submit(None, &deletion_request("c-1")).await.id();
        let retry_later = || AttemptResult::Retry {
            after: Duration::from_secs(200),
            reason: "refused",
            detail: detail.to_owned(),
        };
        assert_eq!(finish_steps(&worker, "accounts", retry_later).await, 1);

        let path = format!("/v1/requests/{id}");
        let view = client.get(&path).await.body;
        let [accounts, sessions] = view["steps"].as_array().unwrap().as_slice() else {
            panic!("{view}");
        };
        assert_eq!(accounts["state"], "waiting");
        assert_eq!(accounts["lastFailure"], "refused");
        assert_eq!(accounts["detail"], detail);
        let next_try: Timestamp = accounts["nextTry"].as_str().unwrap().parse().unwrap();
        assert!(next_try > Timestamp::now(), "{view}");
        assert_eq!(sessions["heldUp"]["detail"], "there is no table reader");

        // The API and the CLI's probe endpoint report the same details, aggregated over all
        // requests.
        let api_counts = client.get("/v1/counts").await.body;
        let gateway = fixture.start_gateway_for_metrics().await;
        wait_until("the probe endpoint has the same counts", async || {
            let probe_counts = gateway.probe("/counts").await.1;
            let probe_counts: Value = serde_json::from_str(&probe_counts).unwrap();
            probe_counts["targets"] == api_counts["targets"]
        })
        .await;
        assert_eq!(api_counts["targets"][0]["lastFailure"]["detail"], detail);
        assert_eq!(api_counts["targets"][0]["nextTry"], accounts["nextTry"]);
        assert_eq!(api_counts["findings"][0]["weight"], "leaves-out");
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
            let (status, body) = post_action(&mut client, &id, "retry").await;
            assert_eq!(
                (status, &body["steps"][0]["state"]),
                (200, &json!("ready")),
                "{body}"
            );
            assert!(body["steps"][0]["nextTry"].is_null(), "{body}");
        }
        assert_eq!(
            finish_steps(&worker, "accounts", || done_result(true)).await,
            1
        );
    })
    .await;
}

/// Rewrites `workflow.json` without `target`, as the operator would.
fn remove_target(fixture: &GatewayFixture, target: &str) -> Workflow {
    let mut workflow = fixture.workflow();
    workflow.targets.retain(|t| t.name != target);
    let text = serde_json::to_vec(&workflow).unwrap();
    std::fs::write(fixture.dir.path().join("workflow.json"), text).unwrap();
    workflow
}

async fn retire_target(
    gateway: &RunningGateway,
    token: &str,
    target: &str,
    reason: &str,
) -> (u16, Value) {
    let path = format!("/v1/targets/{target}/retire");
    let body = json!({"reason": reason});
    let response = gateway.client(token).post(&path, &body).await;
    (response.status, response.body)
}

#[tokio::test(flavor = "multi_thread")]
async fn retiring_removed_target_completes_its_steps() {
    with_timeout(async {
        let (fixture, gateway, worker, mut client) = start().await;
        let id = client.submit(None, &deletion_request("c-1")).await.id();
        let mut pending = deletion_request("c-2");
        pending["needsApproval"] = json!(true);
        let pending = client.submit(None, &pending).await.id();
        assert_eq!(
            finish_steps(&worker, "accounts", || done_result(true)).await,
            1
        );

        // A target that is still in the workflow cannot be retired.
        let token = "forms-token";
        let (status, body) = retire_target(&gateway, token, "sessions", "switched-off").await;
        assert_eq!(status, 409, "{body}");
        assert!(body["type"].as_str().unwrap().ends_with("/target-in-use"));
        let updated = remove_target(&fixture, "sessions");
        wait_until(
            "the gateway has reloaded the workflow ahead of the workers",
            async || {
                let (_, body) = retire_target(&gateway, token, "sessions", "switched-off").await;
                body["detail"]
                    .as_str()
                    .is_some_and(|d| d.contains("have not yet registered the removal"))
            },
        )
        .await;
        worker.publish_targets(2, &updated.targets).await.unwrap();

        let view = client.get(&format!("/v1/requests/{id}")).await.body;
        let step = &view["steps"][1];
        assert_eq!(
            (&step["target"], &step["retired"]),
            (&json!("sessions"), &json!(true))
        );
        let detail = step["heldUp"]["detail"].as_str().unwrap();
        assert!(
            detail.contains("POST /v1/targets/sessions/retire"),
            "{detail}"
        );
        let gateway = fixture.start_gateway_for_metrics().await;
        wait_until("the metrics count the retired steps", async || {
            gateway
                .metric(r#"rights_retired_steps{sink="sessions"} "#)
                .await
                == Some(2.0)
        })
        .await;

        assert_eq!(
            retire_target(&gateway, "reader-token", "sessions", "renamed")
                .await
                .0,
            403
        );
        assert_eq!(
            retire_target(&gateway, token, "sessions", "because of Ann")
                .await
                .0,
            422
        );
        assert_eq!(
            retire_target(&gateway, token, "a%00b", "renamed").await.0,
            404
        );
        for affected in [2, 0] {
            let response = retire_target(&gateway, token, "sessions", "switched-off").await;
            assert_eq!(
                response,
                (200, json!({"requests": affected, "complete": true}))
            );
        }
        let view = client.get(&format!("/v1/requests/{id}")).await.body;
        assert_eq!(view["state"], "closed", "{view}");
        let step = &view["steps"][1];
        assert_eq!(step["outcome"], "retired");
        assert_eq!(step["evidence"]["reason"], "switched-off");
        assert!(
            step["evidence"]["by"].as_str().unwrap().contains("forms"),
            "{step}"
        );
        assert_eq!(
            request_state(&mut client, &pending).await,
            "awaiting-approval"
        );
    })
    .await;
}

/// A target now requires an email address that the request lacks, so the subject's request is
/// resubmitted with one.
#[tokio::test(flavor = "multi_thread")]
async fn supersede_closes_request_that_lacks_an_identifier() {
    with_timeout(async {
        let (_fixture, _gateway, worker, mut client) = start().await;
        let id = client.submit(None, &deletion_request("ada")).await.id();
        let (status, body) = post_action(&mut client, &id, "supersede").await;
        assert_eq!(status, 409, "{body}");
        assert_eq!(
            finish_steps(&worker, "accounts", || done_result(true)).await,
            1
        );
        let missing_identifier = || AttemptResult::Retry {
            after: Duration::from_secs(300),
            reason: "identifier",
            detail: "the request carries no email".to_owned(),
        };
        assert_eq!(
            finish_steps(&worker, "sessions", missing_identifier).await,
            1
        );
        assert_eq!(request_state(&mut client, &id).await, "open");
        // Nothing shows that this request is the same data subject's, until the caller names it.
        let replacement = client.submit(None, &deletion_request("ada2")).await.id();
        let (status, body) = post_action(&mut client, &id, "supersede").await;
        assert_eq!(status, 409, "{body}");
        assert!(body.to_string().contains("NEW_REQUEST_ID"), "{body}");
        let path = format!("/v1/requests/{id}/supersede");
        for (named, status) in [
            ("ada2", 422),
            (id.as_str(), 409),
            (replacement.as_str(), 200),
        ] {
            let response = client.post(&path, &json!({"replacement": named})).await;
            assert_eq!(response.status, status, "{}", response.body);
        }
        for _ in 0..2 {
            let (status, body) = post_action(&mut client, &id, "supersede").await;
            assert_eq!((status, &body["state"]), (200, &json!("closed")), "{body}");
            let step = &body["steps"][1];
            assert_eq!(step["outcome"], "retired", "{body}");
            assert_eq!(step["evidence"]["reason"], "filed-anew", "{body}");
        }
        let unknown_id = uuid::Uuid::nil().to_string();
        assert_eq!(
            post_action(&mut client, &unknown_id, "supersede").await.0,
            404
        );
    })
    .await;
}

/// An omission is recorded in the request's evidence, and the request cannot be closed until the
/// workflow accepts the omission.
#[tokio::test(flavor = "multi_thread")]
async fn omission_holds_request_and_is_reported_with_its_remedy() {
    with_timeout(async {
        let (fixture, _gateway, worker, mut client) = start().await;
        let history = Finding::new(Severity::Omission, "trigger note fills it: list it");
        let history = history.with_object("audit.history");
        let rules = fixture.workflow().targets[0].rules_digest();
        let reported = worker
            .report_findings("accounts", "here", &rules, &[history])
            .await;
        assert_eq!(reported, Ok(true));
        let id = client.submit(None, &deletion_request("c-1")).await.id();
        for target in ["accounts", "sessions"] {
            assert_eq!(finish_steps(&worker, target, || done_result(true)).await, 1);
        }

        let view = client.get(&format!("/v1/requests/{id}")).await.body;
        assert_eq!(view["state"], "in-review", "{view}");
        assert_eq!(view["heldUp"]["reason"], "rules-leave-out");
        let detail = view["heldUp"]["detail"].as_str().unwrap();
        assert!(
            detail.contains("audit.history in target accounts")
                && detail.contains("spec.acceptedOmissions"),
            "{detail}"
        );
        assert_eq!(view["steps"][0]["omissions"][0]["about"], "audit.history");
        let (status, body) = post_action(&mut client, &id, "close").await;
        assert_eq!(status, 409, "{body}");
        assert!(body["detail"].as_str().unwrap().ends_with(detail), "{body}");
        let gateway = fixture.start_gateway_for_metrics().await;
        wait_until("the metrics count the held request", async || {
            gateway.metric("rights_held_requests ").await == Some(1.0)
        })
        .await;

        let accepted =
            json!([{"target": "accounts", "omission": "audit.history", "reason": "NobodyInIt"}]);
        let accepted: Vec<AcceptedOmission> = serde_json::from_value(accepted).unwrap();
        worker
            .publish_accepted_omissions(1, &accepted)
            .await
            .unwrap();
        assert_eq!(worker.resume_held_requests().await, Ok(1));
        let view = client.get(&format!("/v1/requests/{id}")).await.body;
        assert_eq!(
            (&view["state"], &view["heldUp"]),
            (&json!("closed"), &Value::Null)
        );
        let expected =
            json!([{"about": "audit.history", "accepted": {"reason": "NoPersonalData"}}]);
        assert_eq!(view["steps"][0]["omissions"], expected);
        wait_until(
            "the metrics show no finding and no held request",
            async || {
                let findings = gateway.metric(r#"rights_rule_findings{sink="accounts"} "#);
                findings.await == Some(0.0)
                    && gateway.metric("rights_held_requests ").await == Some(0.0)
            },
        )
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_workflow_allows_closing_requests_but_rejects_new_ones() {
    with_timeout(async {
        let (fixture, _gateway, _worker, mut client) = start().await;
        let mut correction = deletion_request("c-1");
        correction["kind"] = json!("correction");
        let id = client.submit(None, &correction).await.id();

        let draining = fixture.start_gateway(&["--no-new-requests"]).await;
        let mut client = draining.client("forms-token");
        let single = client.post("/v1/requests", &deletion_request("c-2")).await;
        let bulk = json!({"requests": [{"request": deletion_request("c-3")}]});
        let bulk = client.post("/v1/requests/bulk", &bulk).await;
        for rejected in [single, bulk] {
            assert_eq!(rejected.status, 503, "{}", rejected.body);
            let kind = rejected.body["type"].as_str().unwrap();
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
async fn refusal_of_unverifiable_subject_records_the_reason() {
    with_timeout(async {
        let (_fixture, _gateway, _worker, mut client) = start().await;
        let mut unverified = deletion_request("c-1");
        unverified["needsApproval"] = json!(true);
        let id = client.submit(None, &unverified).await.id();
        let path = format!("/v1/requests/{id}/refuse");
        let incomplete = client.post(&path, &json!({"reason": "exempt"})).await;
        assert_eq!(
            (incomplete.status, incomplete.problem_type()),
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
        assert_eq!(post_action(&mut client, &id, "approve").await.0, 409);
    })
    .await;
}
