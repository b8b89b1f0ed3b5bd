//! Tests that the gateway tolerates ledger rows written by a newer release.

use jiff::Timestamp;
use serde_json::json;

use super::canary_request;
use super::fixture::GatewayFixture;
use crate::with_timeout;

/// The request can be read, listed and withdrawn. Only an extension fails, because the regime's
/// rules for it are unknown.
#[tokio::test(flavor = "multi_thread")]
async fn serves_request_with_unknown_regime() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&[]).await;
        let mut client = gateway.client("forms-token");
        let path = format!(
            "/v1/requests/{}",
            client.submit(None, &canary_request(1)).await.id()
        );
        let sql = "UPDATE ledger.request SET regimes = '{xx-new,eu-gdpr}'";
        let changed = fixture.superuser().await.execute(sql, &[]).await.unwrap();
        assert_eq!(changed, 1);
        let regimes = json!(["xx-new", "eu-gdpr"]);
        assert_eq!(client.get(&path).await.body["regimes"], regimes);
        let list = client.get("/v1/requests").await;
        assert_eq!(list.body["items"][0]["regimes"], regimes, "{list:?}");
        let notice = json!({"noticeSentAt": Timestamp::now(), "reason": "complexity"});
        let extended = client.post(&format!("{path}/extend"), &notice).await;
        assert_eq!(extended.problem_type(), "no-extension");
        assert!(extended.text.contains("xx-new"), "{extended:?}");
        let withdrawn = client.post(&format!("{path}/withdraw"), &json!(null)).await;
        assert_eq!(withdrawn.body["state"], "withdrawn", "{withdrawn:?}");
    })
    .await;
}
