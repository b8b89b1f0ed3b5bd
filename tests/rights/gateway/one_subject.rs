//! Tests what the API reports about several requests of one data subject.

use domicile::ledger::{AttemptResult, FinishedStep};
use domicile::requests::model::FinalOutcome;

use super::fixture::targets;
use super::*;
use crate::gateway_client::GatewayClient;
use crate::ledger::{REGION, absent_result};

fn request_of(kind: &str, email: &str) -> Value {
    json!({"kind": kind, "identifiers": {"customerId": "1", "email": email}})
}

async fn import(client: &mut GatewayClient, request: &Value) -> Value {
    let body = json!({"requests": [{"request": request}]});
    client.post("/v1/requests/bulk", &body).await.body["results"][0].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_of_one_data_subject_have_an_order_and_count_once() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        fixture.kube.grant("ada", &["list", "get", "create"]);
        fixture.kube.grant("form", &["create"]);
        let gateway = fixture.start_gateway(&[]).await;
        let (mut ada, mut form) = (gateway.client("ada-token"), gateway.client("form-token"));

        let access = ada
            .submit(None, &request_of("access", "ana@x.example"))
            .await
            .id();
        let deletion = ada
            .submit(None, &request_of("deletion", "ana@x.example"))
            .await
            .id();
        let view = ada.get(&format!("/v1/requests/{deletion}")).await.body;
        assert_eq!(
            [&view["waitingFor"], &view["awaitedAccess"]],
            ["export", &access]
        );

        let row = request_of("deletion", "Ana@X.example");
        let result = import(&mut ada, &row).await;
        assert_eq!(
            [&result["status"], &result["id"]],
            [&json!(200), &json!(deletion)]
        );
        // This caller must not learn of the request.
        let own = import(&mut form, &row).await;
        assert_eq!(own["status"], 201);
        assert_eq!(import(&mut form, &row).await["id"], own["id"]);

        let mut ids = BTreeSet::new();
        for email in ["Bo@x.example", "bo@X.example"] {
            let mut signal = request_of("opt-out", email);
            signal["source"] = json!("gpc");
            ids.insert(form.submit(None, &signal).await.id());
        }
        assert_eq!(ids.len(), 1);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn opt_out_counts_once_in_any_spelling_and_again_after_an_opt_in() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        fixture.kube.grant("ada", &["create", "update", "lookup"]);
        fixture.kube.grant("form", &["create"]);
        let gateway = fixture.start_gateway(&[]).await;
        let (mut ada, mut form) = (gateway.client("ada-token"), gateway.client("form-token"));
        let opt_out = |email: &str| request_of("opt-out", email);
        let subjects = |email: &str| json!({"subjects": [{"email": email}]});

        let id = form.submit(Some("first"), &opt_out("zo\u{eb}@x.example")).await.id();
        for email in ["Zo\u{eb}@X.example", "ZOE\u{308}@x.example", "zo\u{eb}\u{ff20}x.example"] {
            let repeated = form.submit(None, &opt_out(email)).await;
            assert_eq!((repeated.status, &repeated.body["id"]), (200, &json!(id)), "{email}");
            assert_eq!(import(&mut form, &opt_out(email)).await["id"], id, "{email}");
            let lookup = ada.post("/v1/lookups", &subjects(email)).await.body;
            assert_eq!(lookup["results"][0]["optedOut"], json!(["sale", "advertising"]), "{email}");
        }

        let email = "Zo\u{eb}@X.example";
        let close = format!("SELECT ledger.close_requests('{{{id}}}', 'closed')");
        fixture.superuser().await.batch_execute(&close).await.unwrap();
        let opt_in = json!({"identifiers": opt_out(email)["identifiers"], "purposes": ["sale", "advertising"]});
        assert_eq!(ada.post("/v1/opt-ins", &opt_in).await.status, 204);
        assert_eq!(form.submit(None, &opt_out(email)).await.status, 201);
        let lookup = ada.post("/v1/lookups", &subjects(email)).await.body;
        assert_eq!(lookup["results"][0]["optedOut"], json!(["sale", "advertising"]));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lookup_reports_no_erasure_after_a_deletion_that_kept_everything() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        fixture.kube.grant("ada", &["list", "get", "create", "update", "approve", "hold", "lookup"]);
        let (worker, gateway) = (fixture.worker(), fixture.start_gateway(&[]).await);
        let mut ada = gateway.client("ada-token");
        let retained = |rows: u8| json!({"found": true, "erased": [{"rows": {"customer": rows}}], "retained": [{"table": "invoice", "basis": "tax law", "rows": 1}]});
        // The first target has an exception, and the others report this evidence.
        let cases = [(json!({"found": false}), false), (retained(0), false), (retained(1), true), (json!({"found": true}), true)];
        let mut subjects = Vec::new();
        for (n, (evidence, is_erased)) in cases.iter().enumerate() {
            let request = canary_request(n);
            let id = ada.submit(None, &request).await.id();
            let exception = json!({"targets": [targets()[0].name], "section": "Va. Code 59.1-582", "reason": "legal-claims"});
            assert_eq!(ada.post(&format!("/v1/requests/{id}/exceptions"), &exception).await.status, 200);
            for target in &targets()[1..] {
                let claimed = worker.claim_erasures(&target.name, REGION, "w", 1, Duration::from_secs(600)).await.unwrap();
                let result = AttemptResult::Done(FinalOutcome::Absent, serde_json::from_value(evidence.clone()).unwrap());
                worker.finish_steps(&[FinishedStep { result, ..absent_result(&claimed[0]) }]).await.unwrap();
            }
            let view = ada.get(&format!("/v1/requests/{id}")).await.body;
            assert_eq!(view["outcome"]["disposition"] == "denied", !is_erased, "{view}");
            subjects.push(request["identifiers"].clone());
        }

        let superuser = fixture.superuser().await;
        let purge = "UPDATE ledger.closed SET closed_at = '2020-01-01Z'; SELECT worker.purge_closed_requests(1, 100)";
        for sql in ["", purge] {
            superuser.batch_execute(sql).await.unwrap();
            let lookup = ada.post("/v1/lookups", &json!({"subjects": subjects})).await.body;
            for (n, (_, is_erased)) in cases.iter().enumerate() {
                assert_eq!(lookup["results"][n]["erasedAt"].is_string(), *is_erased, "{lookup}");
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn holds_and_opt_outs_follow_an_address_under_another_name() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        fixture.kube.grant("ada", &["get", "create", "hold", "lookup"]);
        let mut workflow = fixture.workflow();
        workflow.identifiers.push("loginEmail".to_owned());
        std::fs::write(fixture.path("workflow.json"), workflow.to_json().unwrap()).unwrap();
        let gateway = fixture.start_gateway(&[]).await;
        let mut ada = gateway.client("ada-token");

        ada.submit(None, &request_of("opt-out", "quiet@x.example")).await.id();
        let subjects = json!({"subjects": [{"loginEmail": "Quiet@x.example"}, {"loginEmail": "1"}]});
        let results = &ada.post("/v1/lookups", &subjects).await.body["results"];
        assert_eq!([&results[0]["optedOut"], &results[1]["optedOut"]], [&json!(["sale", "advertising"]), &json!([])]);

        let hold = json!({"identifiers": {"email": "held@x.example"}, "basis": "regulatory", "reference": "R-5", "incomplete": true});
        ada.post("/v1/holds", &hold).await.id();
        let deletion = json!({"kind": "deletion", "identifiers": {"customerId": "2", "loginEmail": "Held\u{ff20}X.example"}});
        let id = ada.submit(None, &deletion).await.id();
        assert_eq!(ada.get(&format!("/v1/requests/{id}")).await.body["waitingFor"], "hold");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn opt_outs_follow_only_values_that_mean_one_person_under_any_name() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        fixture.kube.grant("ada", &["create", "lookup"]);
        let mut workflow = fixture.workflow();
        workflow.identifiers.extend(["first".to_owned(), "second".to_owned()]);
        std::fs::write(fixture.path("workflow.json"), workflow.to_json().unwrap()).unwrap();
        let gateway = fixture.start_gateway(&[]).await;
        let mut ada = gateway.client("ada-token");
        for (submitted, looked_up, is_same) in [
            ("+14155550100", "+1 415 555 0100", true),
            ("550e8400-e29b-41d4-a716-446655440000", "550E8400E29B41D4A716446655440000", true),
            ("00000000-0000-0000-0000-000000000007", "00000000-0000-0000-0000-000000000007", false),
            ("14155550199", "14155550199", false),
        ] {
            let opt_out = json!({"kind": "opt-out", "purposes": ["sale"], "identifiers": {"first": submitted}});
            ada.submit(None, &opt_out).await.id();
            let lookup = ada.post("/v1/lookups", &json!({"subjects": [{"second": looked_up}]})).await;
            assert_eq!(lookup.body["results"][0]["optedOut"] == json!(["sale"]), is_same, "{submitted}: {}", lookup.body);
        }
    })
    .await;
}
