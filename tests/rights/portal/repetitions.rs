//! Tests that a visitor who asks twice has one request.

use super::fixture::{PortalFixture, reference, workflow};
use crate::gateway::fixture::GatewayFixture;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn visitor_who_reloads_or_starts_again_gets_the_same_reference() {
    with_timeout(async {
        let ledger = GatewayFixture::new().await;
        ledger.kube.grant("lead", &["approve"]);
        let portal = PortalFixture::start(&ledger, workflow(&ledger), 1_000).await;
        let form = [("regime", "eu-gdpr"), ("kind", "deletion")];
        let mut visitor = portal.verified_visitor("ana@mail.test", None).await;
        let response = visitor.send("/request", &form).await;
        assert_eq!(response.status(), 303);
        let location = response.headers()["location"].to_str().unwrap();

        portal
            .sql("UPDATE ledger.verification SET verified_at = now() - interval '31 minutes'")
            .await;
        let reloaded = portal.http.get(format!("{}{location}", portal.url)).send();
        let id = reference(&reloaded.await.unwrap().text().await.unwrap());
        let mut visitor = portal.verified_visitor("Ana@mail.test", None).await;
        assert_eq!(reference(&visitor.post("/request", &form).await.1), id);
        assert_eq!(portal.view(&id).await["state"], "awaiting-approval");

        let access = [("regime", "eu-gdpr"), ("kind", "access")];
        let access = reference(&visitor.post("/request", &access).await.1);
        assert_eq!(portal.act(&id, "approve").await, 200);
        let page = portal.desk_page(&format!("/requests/{id}"), None).await;
        assert!(page.text.contains(&format!(
            "<a href=\"/requests/{access}\">access request</a>"
        )));

        for email in ["Bo@mail.test", "bo@MAIL.test"] {
            let opt_out = [
                ("email", email),
                ("regime", "us-ca-ccpa"),
                ("purpose", "sale"),
            ];
            assert_eq!(visitor.post("/opt-out", &opt_out).await.0, 200);
        }
        let stored = portal.staff().get("/v1/requests").await.body;
        assert_eq!(stored["items"].as_array().unwrap().len(), 3, "{stored}");
    })
    .await;
}
