//! Tests the headers that instruct a relay, and the events in which SendGrid reports undelivered
//! letters. Postfix stands in for SendGrid's relay.

use axum::body::Body;
use axum::http::Request;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rcgen::{KeyPair, PublicKeyData as _, SigningKey as _};
use serde_json::{Value, json};

use super::fixture::{MailFixture, advance_and_count};
use super::{read, request};
use crate::gateway::fixture::{CANARY, GatewayFixture, RunningGateway};
use crate::gateway_client::GatewayClient;
use crate::log::captured_logs;
use crate::servers::wait_until;
use crate::with_timeout;

const PATH: &str = "/v1/bounces/sendgrid";
const TIMESTAMP: &str = "1799064000";

fn sign(key: &KeyPair, body: &str) -> String {
    BASE64_STANDARD.encode(key.sign(format!("{TIMESTAMP}{body}").as_bytes()).unwrap())
}

/// Posts without a token, and returns the status.
async fn post_events(gateway: &RunningGateway, body: &str, signature: &str) -> u16 {
    let request = Request::post(PATH)
        .header("content-type", "application/json;charset=utf-8")
        .header("x-twilio-email-event-webhook-timestamp", TIMESTAMP)
        .header("x-twilio-email-event-webhook-signature", signature)
        .body(Body::from(body.to_owned()));
    let mut client = GatewayClient::new(gateway.addresses.https, &gateway.ca_pem, None, None);
    client.send(request.unwrap()).await.status
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signed_drops_and_bounces_fail_their_letters() {
    with_timeout(async {
        let ledger = GatewayFixture::new().await;
        let mut fixture = MailFixture::new(&ledger, ledger.workflow()).await;
        let key = KeyPair::generate().unwrap();
        let without_key = ledger.start_gateway(&[]).await;
        assert_eq!(post_events(&without_key, "[]", &sign(&key, "[]")).await, 403);
        fixture.configure(&json!({
            "sendgrid": {"verificationKey": BASE64_STANDARD.encode(key.subject_public_key_info())},
            "headers": [{"name": "X-Stream", "value": "legal notices"}],
        }));
        let (gateway, _worker) = fixture.start().await;
        let (client, superuser) = (&mut gateway.client("forms-token"), ledger.superuser().await);
        let mut ids = Vec::new();
        for _ in 0..3 {
            ids.push(client.submit(None, &request(&json!({}))).await.id());
        }
        let count = async |condition| advance_and_count(&superuser, condition).await;
        wait_until("the letters are sent", async || count("state = 'accepted'").await == 3).await;

        // SendGrid copies the unique arguments of an email into its events.
        let messages = fixture.relay.messages();
        let event = |id: &str, name: &str| {
            let message = messages.iter().find(|message| message.contains(id)).unwrap();
            assert!(message.contains("\nX-Stream: legal notices\n"), "{message}");
            let options = message.lines().find_map(|line| line.strip_prefix("X-SMTPAPI: "));
            let options: Value = serde_json::from_str(options.unwrap()).unwrap();
            assert_eq!(options["filters"], json!({"bypass_list_management": {"settings": {"enable": 1}}}));
            let mut event = json!({"event": name, "email": format!("{CANARY}@mail.test"), "smtp-id": "<a.b@ismtpd>"});
            json_patch::merge(&mut event, &options["unique_args"]);
            event
        };
        let body = json!([
            {"event": "bounce", "smtp-id": format!("<{}.answer@company.test>", uuid::Uuid::nil())},
            {"event": "bounce", "smtp-id": 7, "reason": "a newsletter".repeat(60_000)},
            event(&ids[0], "dropped"),
            {"event": "bounce", "type": "blocked", "smtp-id": format!("<{}.receipt@company.test>", ids[1])},
            event(&ids[2], "deferred"),
            event(&ids[2], "delivered"),
        ])
        .to_string();

        for signature in [sign(&KeyPair::generate().unwrap(), &body), sign(&key, "[]"), "?".to_owned()] {
            assert_eq!(post_events(&gateway, &body, &signature).await, 401);
        }
        assert_eq!(gateway.client("forms-token").post(PATH, &json!([event(&ids[0], "dropped")])).await.status, 401);
        assert_eq!(post_events(&gateway, "{}", &sign(&key, "{}")).await, 400);
        assert_eq!(count("state = 'accepted'").await, 3);

        for _ in 0..2 {
            assert_eq!(post_events(&gateway, &body, &sign(&key, &body)).await, 204);
        }
        for (id, failure) in ids.iter().zip([json!("bounced"), json!("bounced"), Value::Null]) {
            assert_eq!(read(client, id).await["notices"][0]["failure"], failure);
        }
        let reports = "SELECT count(*) FROM ledger.audit_entry WHERE entry::jsonb @> '{\"act\": \"bounce\", \"by\": \"SendGrid\"}'";
        assert_eq!(superuser.query_one(reports, &[]).await.unwrap().get::<_, i64>(0), 2);
        assert!(!captured_logs().contains(CANARY));
    })
    .await;
}
