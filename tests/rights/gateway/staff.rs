//! The desk's controls at the gateway: two-person approval, the audit log and the verbs that staff need.

use axum::body::Body;
use axum::http::Request;
use domicile::api::rights_desk::RequestKind;
use domicile::requests::identifier_scheme::IdentifierScheme;
use domicile::spreadsheet::parse_spreadsheet;
use domicile::spreadsheet::results::AWAITING_APPROVAL;
use domicile::spreadsheet::settings::{ImportSettings, WorkflowContext};

use super::fixture::RunningGateway;
use super::*;

const CLERK_VERBS: [&str; 5] = ["list", "get", "create", "update", "identify"];

/// Starts a gateway that requires two-person approval for the kinds in `second_person`, with the
/// users `clerk`, `ada` and `ben`. The last two are leads.
async fn start_gateway(fixture: &GatewayFixture, second_person: &[RequestKind]) -> RunningGateway {
    for user in ["clerk", "ada", "ben"] {
        fixture.kube.grant(user, &CLERK_VERBS);
    }
    for lead in ["ada", "ben"] {
        fixture.kube.grant(lead, &["approve", "fetch"]);
    }
    let mut workflow = fixture.workflow();
    workflow.second_person = second_person.to_vec();
    workflow.has_desk = true;
    let config = serde_json::to_vec(&workflow).unwrap();
    std::fs::write(fixture.dir.path().join("workflow.json"), config).unwrap();
    fixture.start_gateway(&[]).await
}

async fn submit(gateway: &RunningGateway, user: &str, body: &Value) -> GatewayResponse {
    let response = gateway
        .client(&format!("{user}-token"))
        .submit(None, body)
        .await;
    assert_eq!(response.status, 201, "{response:?}");
    response
}

/// Posts an action. `Value::Null` sends no body.
async fn post_action(
    gateway: &RunningGateway,
    user: &str,
    id: &str,
    action: &str,
    body: &Value,
) -> GatewayResponse {
    let mut client = gateway.client(&format!("{user}-token"));
    let path = format!("/v1/requests/{id}/{action}");
    if body.is_null() {
        return client
            .send(Request::post(path).body(Body::empty()).unwrap())
            .await;
    }
    client.post(&path, body).await
}

/// The audit entries of a request, as `ACTION USER`.
async fn audit_log(fixture: &GatewayFixture, id: &str) -> Vec<String> {
    let query = "SELECT concat_ws(' ', entry::jsonb ->> 'act', entry::jsonb ->> 'by') FROM ledger.audit_entry \
                 WHERE request::text = $1 ORDER BY id";
    let rows = fixture
        .superuser()
        .await
        .query(query, &[&id])
        .await
        .unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn spreadsheet_from_any_account_is_audited_and_waits_for_approval() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = start_gateway(&fixture, &[RequestKind::Deletion]).await;
        let workflow = fixture.workflow();
        let requirements = workflow
            .targets
            .iter()
            .map(|t| (t.name.clone(), t.system.requirements()));
        let facts = WorkflowContext {
            identifiers: workflow.identifiers.clone(),
            scheme: IdentifierScheme::new(&workflow),
            regimes: workflow.regimes.clone(),
            requirements: requirements.collect(),
            max_age_days: 90,
            now: Timestamp::now(),
        };
        let received = (facts.now - 48.hours()).strftime("%Y-%m-%d");
        let csv = format!(
            "Customer ID,Email,Request,Received\nc-30,person30@example.com,deletion,{received}\n"
        );
        let sheet = parse_spreadsheet(csv.as_bytes(), &ImportSettings::default(), &facts).unwrap();
        let first =
            spreadsheet::submit_spreadsheet(&sheet, gateway.client("forms-token"), &facts, false)
                .await;
        let outcome = first.outcomes.values().next().unwrap();
        assert_eq!(
            (&*outcome.result, &*outcome.reason),
            ("filed", AWAITING_APPROVAL)
        );
        let repeated =
            spreadsheet::submit_spreadsheet(&sheet, gateway.client("forms-token"), &facts, false)
                .await;
        assert_eq!(
            repeated.outcomes.values().next().unwrap().result,
            "filed before"
        );
        let id = &outcome.reference;

        let denied = post_action(&gateway, "clerk", id, "approve", &Value::Null).await;
        assert_eq!((denied.status, denied.problem_type()), (403, "forbidden"));
        let self_approval = post_action(&gateway, "forms", id, "approve", &Value::Null).await;
        assert_eq!(self_approval.status, 409, "{self_approval:?}");
        let (worker, lease) = (fixture.worker(), Duration::from_secs(60));
        let claim_count = async || {
            worker
                .claim_erasures("accounts", "here", "w", 9, lease)
                .await
                .unwrap()
                .len()
        };
        assert_eq!(claim_count().await, 0);

        let approved = post_action(&gateway, "ada", id, "approve", &Value::Null).await;
        assert_eq!(approved.body["state"], "open", "{approved:?}");
        assert_eq!(claim_count().await, 1);
        assert_eq!(
            audit_log(&fixture, id).await,
            ["file user/forms", "approve user/ada"]
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_from_staff_who_may_not_approve_waits_for_verification() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = start_gateway(&fixture, &[]).await;
        for (user, state) in [
            ("clerk", "awaiting-approval"),
            ("ada", "open"),
            ("forms", "open"),
        ] {
            let submitted = submit(&gateway, user, &deletion_request(user)).await;
            assert_eq!(submitted.body["state"], state, "{user}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_person_rule_applies_to_staff_but_not_to_integrations() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let before_rule = start_gateway(&fixture, &[]).await;
        let earlier = before_rule
            .client("ada-token")
            .submit(Some("k"), &deletion_request("c-0"))
            .await;
        assert_eq!(earlier.body["state"], "open");
        let gateway = start_gateway(&fixture, &[RequestKind::Deletion, RequestKind::OptOut]).await;
        let retried = gateway
            .client("ada-token")
            .submit(Some("k"), &deletion_request("c-0"))
            .await;
        assert_eq!((retried.status, retried.id()), (200, earlier.id()));

        for needs_approval in [false, true] {
            let mut body = deletion_request("c-1");
            body["needsApproval"] = json!(needs_approval);
            let submitted = submit(&gateway, "ada", &body).await;
            assert_eq!(submitted.body["state"], "awaiting-approval");
            let id = submitted.id();
            let self_approval = post_action(&gateway, "ada", &id, "approve", &Value::Null).await;
            assert_eq!(
                (self_approval.status, self_approval.problem_type()),
                (409, "wrong-state")
            );
            let second_approval = post_action(&gateway, "ben", &id, "approve", &Value::Null).await;
            assert_eq!(second_approval.body["state"], "open");
            assert_eq!(
                audit_log(&fixture, &id).await,
                ["file user/ada", "approve user/ben"]
            );
        }

        // California forbids identity verification for opt-outs.
        let opt_out = json!({"kind": "opt-out", "identifiers": {"customerId": "c-2"}});
        let opt_out = submit(&gateway, "clerk", &opt_out).await;
        assert_eq!(opt_out.body["state"], "in-review");
        assert_eq!(
            audit_log(&fixture, &opt_out.id()).await,
            ["file user/clerk"]
        );

        // The rule does not list access requests, so the submitter may approve after verifying the identity.
        let access =
            json!({"kind": "access", "identifiers": {"customerId": "c-3"}, "needsApproval": true});
        for user in ["ada", "forms"] {
            let id = submit(&gateway, user, &access).await.id();
            let self_approval = post_action(&gateway, user, &id, "approve", &Value::Null).await;
            assert_eq!(self_approval.body["state"], "open", "{self_approval:?}");
        }

        let service = submit(&gateway, "forms", &deletion_request("c-4")).await;
        assert_eq!(service.body["state"], "open");
        assert_eq!(audit_log(&fixture, &service.id()).await, [""; 0]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_caller_needs_the_verbs_to_decide_and_to_deliver() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = start_gateway(&fixture, &[]).await;
        fixture.kube.grant("tickets", &["get", "update"]);
        let worker = fixture.worker();
        worker
            .publish_targets(1, &fixture.workflow().targets)
            .await
            .unwrap();
        let refused = json!({"outcome": "refused"});
        for (kind, action, body, verb) in [
            ("deletion", "approve", Value::Null, "approve"),
            ("deletion", "refuse", json!({"reason": "other"}), "approve"),
            ("correction", "close", refused, "approve"),
            ("access", "close", Value::Null, "fetch"),
        ] {
            let customer = format!("{kind}-{action}");
            let request = json!({"kind": kind, "identifiers": {"customerId": customer}, "needsApproval": kind == "deletion"});
            let id = submit(&gateway, "forms", &request).await.id();
            if kind == "access" {
                exports::run_export(&fixture, &worker, b"photo").await;
            }
            for user in ["clerk", "tickets"] {
                let denied = post_action(&gateway, user, &id, action, &body).await;
                assert_eq!(denied.status, 403, "{kind}: {denied:?}");
                let cause = format!("needs the verb {verb} ");
                assert!(denied.text.contains(&cause), "{denied:?}");
            }
            let allowed = post_action(&gateway, "ada", &id, action, &body).await;
            assert_eq!(allowed.status, 200, "{kind}: {allowed:?}");
            assert_eq!(
                audit_log(&fixture, &id).await,
                [format!("{action} user/ada")]
            );
        }
    })
    .await;
}

/// No worker runs here, so only the gateway can enable response tracking.
#[tokio::test(flavor = "multi_thread")]
async fn contact_is_kept_until_integration_records_response() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = start_gateway(&fixture, &[]).await;
        let superuser = fixture.superuser().await;
        let contacts_and_responses = async || -> (i64, i64) {
            let sql = "SELECT (SELECT count(*) FROM ledger.contact), count(responded_at) FROM ledger.closed";
            let row = superuser.query_one(sql, &[]).await.unwrap();
            (row.get(0), row.get(1))
        };
        let id = submit(&gateway, "forms", &deletion_request("c-1")).await.id();
        let respond = async || post_action(&gateway, "forms", &id, "responded", &json!(null)).await;
        assert_eq!(respond().await.status, 409);

        let refused = post_action(&gateway, "forms", &id, "refuse", &json!({"reason": "other"})).await;
        assert_eq!(refused.status, 200, "{refused:?}");
        assert_eq!(contacts_and_responses().await, (1, 0));
        for _ in 0..2 {
            assert_eq!(respond().await.status, 200);
            assert_eq!(contacts_and_responses().await, (0, 1));
        }
    })
    .await;
}
