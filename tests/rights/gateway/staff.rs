//! The desk's controls at the gateway: two-person approval, the audit log and the verbs that staff need.

use axum::body::Body;
use axum::http::Request;
use domicile::api::rights_desk::RequestKind;
use domicile::cli::file::filing::AWAITING_APPROVAL;
use domicile::table::settings::{WorkflowContext, ImportSettings};
use domicile::table::parse_spreadsheet;

use super::bed::Gateway;
use super::*;

const CLERK_VERBS: [&str; 5] = ["list", "get", "create", "update", "identify"];

/// Starts a gateway that requires two-person approval for the kinds in `second_person`, with the
/// users `clerk`, `ada` and `ben`. The last two are leads.
async fn start_gateway(bed: &Bed, second_person: &[RequestKind]) -> Gateway {
    for user in ["clerk", "ada", "ben"] {
        bed.kube.grant(user, &CLERK_VERBS);
    }
    for lead in ["ada", "ben"] {
        bed.kube.grant(lead, &["approve", "fetch"]);
    }
    let mut workflow = bed.workflow();
    workflow.second_person = second_person.to_vec();
    workflow.has_desk = true;
    let config = serde_json::to_vec(&workflow).unwrap();
    std::fs::write(bed.dir.path().join("workflow.json"), config).unwrap();
    bed.gateway(&[]).await
}

async fn submit(gateway: &Gateway, user: &str, body: &Value) -> Answer {
    let response = gateway
        .client(&format!("{user}-token"))
        .file(None, body)
        .await;
    assert_eq!(response.status, 201, "{response:?}");
    response
}

/// Posts an action. `Value::Null` sends no body.
async fn act(gateway: &Gateway, user: &str, id: &str, action: &str, body: &Value) -> Answer {
    let mut client = gateway.client(&format!("{user}-token"));
    let path = format!("/v1/requests/{id}/{action}");
    if body.is_null() {
        return client
            .ask(Request::post(path).body(Body::empty()).unwrap())
            .await;
    }
    client.post(&path, body).await
}

/// The audit entries of a request, as `ACTION USER`.
async fn audit_log(bed: &Bed, id: &str) -> Vec<String> {
    let query = "SELECT concat_ws(' ', entry::jsonb ->> 'act', entry::jsonb ->> 'by') FROM ledger.record \
                 WHERE request::text = $1 ORDER BY id";
    let rows = bed.superuser().await.query(query, &[&id]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clerks_spreadsheet_is_audited_and_waits_for_a_lead() {
    bounded(async {
        let bed = Bed::new().await;
        let gateway = start_gateway(&bed, &[RequestKind::Deletion]).await;
        let workflow = bed.workflow();
        let needs = workflow
            .targets
            .iter()
            .map(|t| (t.name.clone(), t.system.requirements()));
        let facts = WorkflowContext {
            identifiers: workflow.identifiers.clone(),
            regimes: workflow.regimes.clone(),
            requirements: needs.collect(),
            max_age_days: 90,
            now: Timestamp::now(),
        };
        let received = (facts.now - 48.hours()).strftime("%Y-%m-%d");
        let csv = format!(
            "Customer ID,Email,Request,Received\nc-30,person30@example.com,deletion,{received}\n"
        );
        let sheet = parse_spreadsheet(csv.as_bytes(), &ImportSettings::default(), &facts).unwrap();
        let first = table::file(&sheet, gateway.client("clerk-token"), &facts, false).await;
        let outcome = first.outcomes.values().next().unwrap();
        assert_eq!(
            (&*outcome.result, &*outcome.reason),
            ("filed", AWAITING_APPROVAL)
        );
        let again = table::file(&sheet, gateway.client("clerk-token"), &facts, false).await;
        assert_eq!(
            again.outcomes.values().next().unwrap().result,
            "filed before"
        );
        let id = &outcome.reference;

        let denied = act(&gateway, "clerk", id, "approve", &Value::Null).await;
        assert_eq!((denied.status, denied.problem()), (403, "forbidden"));
        assert!(
            denied.text.contains("needs the RBAC verb `approve`"),
            "{denied:?}"
        );
        let (worker, lease) = (bed.worker(), Duration::from_secs(60));
        let claim = async || {
            worker
                .claim_erasures("accounts", "here", "w", 9, lease)
                .await
                .unwrap()
                .len()
        };
        assert_eq!(claim().await, 0);

        let approved = act(&gateway, "ada", id, "approve", &Value::Null).await;
        assert_eq!(approved.body["state"], "open", "{approved:?}");
        assert_eq!(claim().await, 1);
        assert_eq!(
            audit_log(&bed, id).await,
            ["file user/clerk", "approve user/ada"]
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_two_person_rule_binds_staff_and_not_service_integrations() {
    bounded(async {
        let bed = Bed::new().await;
        let before_rule = start_gateway(&bed, &[]).await;
        let earlier = before_rule
            .client("ada-token")
            .file(Some("k"), &deletion("c-0"))
            .await;
        assert_eq!(earlier.body["state"], "open");
        let gateway = start_gateway(&bed, &[RequestKind::Deletion, RequestKind::OptOut]).await;
        let retried = gateway
            .client("ada-token")
            .file(Some("k"), &deletion("c-0"))
            .await;
        assert_eq!((retried.status, retried.id()), (200, earlier.id()));

        for needs_approval in [false, true] {
            let mut body = deletion("c-1");
            body["needsApproval"] = json!(needs_approval);
            let submitted = submit(&gateway, "ada", &body).await;
            assert_eq!(submitted.body["state"], "awaiting-approval");
            let id = submitted.id();
            let own = act(&gateway, "ada", &id, "approve", &Value::Null).await;
            assert_eq!((own.status, own.problem()), (409, "wrong-state"));
            let other = act(&gateway, "ben", &id, "approve", &Value::Null).await;
            assert_eq!(other.body["state"], "open");
            assert_eq!(
                audit_log(&bed, &id).await,
                ["file user/ada", "approve user/ben"]
            );
        }

        // California forbids identity verification for opt-outs.
        let opt_out = json!({"kind": "opt-out", "identifiers": {"customerId": "c-2"}});
        let opt_out = submit(&gateway, "clerk", &opt_out).await;
        assert_eq!(opt_out.body["state"], "in-review");
        assert_eq!(audit_log(&bed, &opt_out.id()).await, ["file user/clerk"]);

        // The rule does not list access requests, so the submitter may approve after verifying the identity.
        let access =
            json!({"kind": "access", "identifiers": {"customerId": "c-3"}, "needsApproval": true});
        for user in ["ada", "forms"] {
            let id = submit(&gateway, user, &access).await.id();
            let own = act(&gateway, user, &id, "approve", &Value::Null).await;
            assert_eq!(own.body["state"], "open", "{own:?}");
        }

        let service = submit(&gateway, "forms", &deletion("c-4")).await;
        assert_eq!(service.body["state"], "open");
        assert_eq!(audit_log(&bed, &service.id()).await, [""; 0]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn staff_need_the_desks_verbs_to_refuse_and_to_deliver() {
    bounded(async {
        let bed = Bed::new().await;
        let gateway = start_gateway(&bed, &[]).await;
        let worker = bed.worker();
        worker.publish_targets(1, &bed.workflow().targets).await.unwrap();
        for (kind, action, body, verb) in [
            ("deletion", "refuse", json!({"reason": "other"}), "approve"),
            (
                "correction",
                "close",
                json!({"outcome": "refused"}),
                "approve",
            ),
            ("access", "close", Value::Null, "fetch"),
        ] {
            for permitted in ["ada", "forms"] {
                let request = json!({"kind": kind, "identifiers": {"customerId": "c-1"}});
                let id = submit(&gateway, "forms", &request).await.id();
                if kind == "access" {
                    copies::export(&bed, &worker, b"photo").await;
                }
                let denied = act(&gateway, "clerk", &id, action, &body).await;
                assert_eq!(denied.status, 403, "{kind}: {denied:?}");
                assert!(
                    denied
                        .text
                        .contains(&format!("needs the RBAC verb `{verb}`")),
                    "{denied:?}"
                );
                let done = act(&gateway, permitted, &id, action, &body).await;
                assert_eq!(done.status, 200, "{kind}: {done:?}");
                assert_eq!(
                    audit_log(&bed, &id).await,
                    [format!("{action} user/{permitted}")]
                );
            }
        }
    })
    .await;
}

/// No worker runs here, so only the gateway can enable response tracking.
#[tokio::test(flavor = "multi_thread")]
async fn a_contact_is_kept_until_an_integration_records_the_response() {
    bounded(async {
        let bed = Bed::new().await;
        let gateway = start_gateway(&bed, &[]).await;
        let root = bed.superuser().await;
        let contacts_and_responses = async || -> (i64, i64) {
            let sql = "SELECT (SELECT count(*) FROM ledger.contact), count(responded_at) FROM ledger.closed";
            let row = root.query_one(sql, &[]).await.unwrap();
            (row.get(0), row.get(1))
        };
        let id = submit(&gateway, "forms", &deletion("c-1")).await.id();
        let respond = async || act(&gateway, "forms", &id, "responded", &json!(null)).await;
        assert_eq!(respond().await.status, 409);

        let refused = act(&gateway, "forms", &id, "refuse", &json!({"reason": "other"})).await;
        assert_eq!(refused.status, 200, "{refused:?}");
        assert_eq!(contacts_and_responses().await, (1, 0));
        for _ in 0..2 {
            assert_eq!(respond().await.status, 200);
            assert_eq!(contacts_and_responses().await, (0, 1));
        }
    })
    .await;
}
