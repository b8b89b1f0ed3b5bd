//! Tests appeals against the decision on a request.

use axum::body::Body;
use axum::http::Request;
use domicile::api::rights_desk::RequestKind;
use domicile::api::rights_workflow::Regime;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn appeal_has_its_own_deadline_and_needs_another_decider() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        for user in ["ada", "ben", "cy"] {
            fixture
                .kube
                .grant(user, &["get", "create", "update", "identify", "approve"]);
        }
        let mut workflow = fixture.workflow();
        workflow.regimes = vec![Regime::UsVa, Regime::EuGdpr];
        workflow.second_person = vec![RequestKind::Deletion];
        std::fs::write(
            fixture.dir.path().join("workflow.json"),
            workflow.to_json().unwrap(),
        )
        .unwrap();
        let gateway = fixture.start_gateway(&[]).await;
        let post = async |user: &str, request: &Value, action: &str, body: &Value, status: u16| {
            let path = format!("/v1/requests/{}/{action}", request["id"].as_str().unwrap());
            let mut client = gateway.client(&format!("{user}-token"));
            let response = match body {
                Value::Null => {
                    client
                        .send(Request::post(path).body(Body::empty()).unwrap())
                        .await
                }
                body => client.post(&path, body).await,
            };
            assert_eq!(response.status, status, "{user} {action}: {response:?}");
            response.body
        };
        let mut request = canary_request(1);
        request["regimes"] = json!(["us-va"]);
        let original = gateway
            .client("ada-token")
            .submit(None, &request)
            .await
            .body;
        let body = json!({"identifiers": request["identifiers"], "message": CANARY});
        let stranger = json!({"identifiers": canary_request(2)["identifiers"]});
        let (denial, none) = (json!({"reason": "not-verifiable"}), Value::Null);

        post("ben", &original, "appeal", &body, 409).await;
        post("ada", &original, "refuse", &denial, 200).await;
        post("ben", &original, "appeal", &stranger, 422).await;
        post("ben", &original, "appeal", &request, 422).await;
        let first = post("ben", &original, "appeal", &body, 201).await;
        assert_eq!(
            post("cy", &original, "appeal", &body, 200).await["id"],
            first["id"]
        );
        post("ben", &original, "appeal", &stranger, 409).await;
        post("ben", &first, "withdraw", &none, 200).await;

        let appeal = post("ben", &original, "appeal", &body, 201).await;
        assert_eq!(appeal["appealOf"], original["id"]);
        assert_eq!(appeal["state"], "awaiting-approval");
        let time = |field: &str| {
            appeal[field]
                .as_str()
                .unwrap()
                .parse::<Timestamp>()
                .unwrap()
        };
        let hours = time("answerBy")
            .duration_since(time("receivedAt"))
            .as_hours();
        assert!((59..=61).contains(&(hours / 24)), "{appeal}");
        // Virginia allows an extension for a request, but not for an appeal.
        let extension = json!({"noticeSentAt": Timestamp::now(), "reason": "complexity"});
        let problem = post("cy", &appeal, "extend", &extension, 422).await;
        assert!(
            problem
                .to_string()
                .contains("cannot be extended under us-va"),
            "{problem}"
        );

        post("ada", &appeal, "approve", &none, 409).await;
        post("ada", &appeal, "refuse", &denial, 409).await;
        post("ben", &appeal, "approve", &none, 409).await;
        let (worker, lease) = (fixture.worker(), Duration::from_secs(60));
        let claim = || worker.claim_erasures("accounts", "here", "w", 9, lease);
        assert_eq!(claim().await.unwrap().len(), 0);
        post("cy", &appeal, "approve", &none, 200).await;
        assert_eq!(claim().await.unwrap().len(), 1);

        // The appeal of an opt-out keeps its purposes, and cannot be appealed in turn.
        (request["kind"], request["purposes"]) = (json!("opt-out"), json!(["profiling"]));
        let original = gateway
            .client("ada-token")
            .submit(None, &request)
            .await
            .body;
        post("ada", &original, "refuse", &denial, 200).await;
        let appeal = post("ada", &original, "appeal", &body, 201).await;
        assert_eq!(appeal["purposes"], request["purposes"]);
        post("ben", &appeal, "refuse", &denial, 200).await;
        post("ben", &appeal, "appeal", &body, 409).await;
        assert!(!captured_logs().contains(CANARY));
    })
    .await;
}
