//! Tests extensions that are recorded after the initial response period.

use domicile::requests::actions::Letter;
use jiff::{Timestamp, ToSpan as _};
use serde_json::json;

use super::canary_request;
use super::fixture::GatewayFixture;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread")]
async fn late_extension_needs_timely_notice_in_audit_log() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&[]).await;
        let mut client = gateway.client("forms-token");
        let superuser = fixture.superuser().await;
        let days_ago = |days: i64| Timestamp::now() - (24 * days).hours();
        let (in_time, late) = (days_ago(50), days_ago(1));
        for (n, (events, status)) in [
            (vec![], 422),
            (vec![("letter", late)], 422),
            (vec![("letter", in_time), ("bounce", in_time)], 422),
            (vec![("letter", in_time)], 200),
            (vec![("letter", in_time), ("letter", late)], 200),
            (vec![("bounce", in_time), ("letter", in_time)], 200),
        ]
        .into_iter()
        .enumerate()
        {
            let mut request = canary_request(n);
            request["channel"] = json!("operator");
            request["receivedAt"] = json!(days_ago(55));
            let id = client.submit(None, &request).await.id();
            for (act, at) in &events {
                let entry = json!({"act": act, "details": {"letter": Letter::Extension}});
                let sql = format!(
                    "SELECT ledger.append_audit_entry('{id}', 'ada', '{entry}'); \
                     UPDATE ledger.audit_entry SET at = '{at}' WHERE id = (SELECT max(id) FROM ledger.audit_entry WHERE request = '{id}')"
                );
                superuser.batch_execute(&sql).await.unwrap();
            }
            let body = json!({"noticeSentAt": in_time, "reason": "complexity"});
            let extended = client.post(&format!("/v1/requests/{id}/extend"), &body).await;
            assert_eq!(extended.status, status, "{events:?}: {extended:?}");
            match status {
                200 => assert!(extended.body["extendedTo"].is_string(), "{extended:?}"),
                _ => assert_eq!(extended.problem_type(), "no-extension"),
            }
        }
    })
    .await;
}
