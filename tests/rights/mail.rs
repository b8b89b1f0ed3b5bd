//! Tests the letters that a worker emails through Postfix. `benchmarks::notices` adds failovers, and
//! `desk::emails` tests the tasks.

mod bounce_script;
pub mod fixture;
mod oauth;
mod sendgrid;

use serde_json::{Value, json};

use self::fixture::{METRICS_PORT, MailFixture, PASSWORD, SENDER, advance_and_count};
use crate::gateway::fixture::{CANARY, GatewayFixture};
use crate::gateway_client::{GatewayClient, plain_http_get};
use crate::log::captured_logs;
use crate::mail_relay::{SINK_PORT, STARTTLS_PORT, TLS_PORT};
use crate::servers::{TestCa, wait_until};
use crate::with_timeout;

/// Returns a correction request, which a test can close, with the fields in `overrides`.
fn request(overrides: &Value) -> Value {
    let mut body = json!({
        "kind": "correction", "message": "Bcc: written by the requester",
        "identifiers": {"customerId": "4711", "email": format!("{CANARY}@mail.test")},
    });
    json_patch::merge(&mut body, overrides);
    body
}

async fn act(client: &mut GatewayClient, id: &str, action: &str, body: Value) -> Value {
    let response = client
        .post(&format!("/v1/requests/{id}/{action}"), &body)
        .await;
    assert_eq!(response.status, 200, "{response:?}");
    response.body
}

async fn read(client: &mut GatewayClient, id: &str) -> Value {
    client.get(&format!("/v1/requests/{id}")).await.body
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn letters_reach_only_their_recipient() {
    with_timeout(async {
        let ledger = GatewayFixture::new().await;
        let fixture = MailFixture::new(&ledger, ledger.workflow()).await;
        fixture.write("letters/subject", "Your data");
        fixture.write("letters/answer-correction", "Corrected: {reference}");
        ledger.kube.grant("lead", &["create", "get", "update", "approve"]);
        let (gateway, _worker) = fixture.start().await;
        let (client, superuser) = (&mut gateway.client("lead-token"), ledger.superuser().await);
        let is_drained = async || advance_and_count(&superuser, "state = 'queued'").await == 0;

        let mut ids = Vec::new();
        for overrides in [
            json!({}),
            json!({"channel": "agent", "contact": "agent@agency.test"}),
            json!({"contact": format!("{CANARY}@unknown.test")}),
            json!({}),
        ] {
            ids.push(client.submit(None, &request(&overrides)).await.id());
        }
        let [corrected, denied, bounced, unexplained]: [String; 4] = ids.try_into().unwrap();
        for overrides in [
            json!({"channel": "agent"}),
            json!({"channel": "registry"}),
            json!({"kind": "opt-out", "source": "gpc", "message": null}),
            json!({"identifiers": {"email": ["a@mail.test", "b@mail.test"]}}),
            json!({"identifiers": {"email": "\u{212a}@mail.test"}}),
        ] {
            let id = client.submit(None, &request(&overrides)).await.id();
            assert_eq!(read(client, &id).await["notices"], Value::Null, "{overrides}");
        }
        for overrides in [
            json!({"contact": "a@mail.test\r\nBcc: b@mail.test"}),
            json!({"contact": "a@mail.test", "channel": "registry"}),
        ] {
            let response = client.submit(None, &request(&overrides)).await;
            assert_eq!(response.body["errors"][0]["pointer"], "/contact", "{response:?}");
        }

        for id in [&corrected, &bounced] {
            act(client, id, "extend", json!({"reason": "complexity"})).await;
        }
        wait_until("the first letters are processed", &is_drained).await;
        assert!(read(client, &corrected).await["extendedTo"].is_string());
        let view = read(client, &bounced).await;
        assert_eq!(view["extendedTo"], Value::Null);
        let bounce = json!({"letter": "extension", "state": "failed", "failure": "bounced", "replyCode": 550});
        assert_eq!(view["notices"][1], bounce);

        fixture.set_url("smtps", PASSWORD, TLS_PORT);
        act(client, &corrected, "close", json!({"outcome": "done"})).await;
        act(client, &denied, "refuse", json!({"reason": "not-verifiable"})).await;
        act(client, &unexplained, "refuse", json!({"reason": "other"})).await;
        wait_until("the responses are processed", &is_drained).await;
        assert_eq!(read(client, &unexplained).await["notices"][1]["failure"], "incomplete");
        let kept = superuser.query_one("SELECT request::text FROM ledger.contact", &[]).await;
        assert_eq!(kept.unwrap().get::<_, String>(0), unexplained);

        let (messages, own) = (fixture.relay.messages(), format!("{CANARY}@mail.test"));
        let expected = [
            (&corrected, "receipt", &*own, "We have received your request"),
            (&corrected, "extension", &*own, "because your request is complex"),
            (&corrected, "answer", &*own, "Corrected: "),
            (&denied, "receipt", "agent@agency.test", "Subject: Your data ("),
            (&denied, "answer", "agent@agency.test", "we could not verify your identity"),
            (&unexplained, "receipt", &*own, "Content-Type: text/plain"),
        ];
        assert_eq!(messages.len(), expected.len(), "{messages:#?}");
        for (id, letter, recipient, text) in expected {
            let message_id = format!("<{id}.{letter}@company.test>");
            let message = messages.iter().find(|m| m.contains(&message_id)).unwrap();
            assert!(message.contains(&format!("X-Rcpt-Args: <{recipient}>")), "{message}");
            assert!(message.contains(text) && !message.contains("Bcc") && !message.contains("X-SMTPAPI"), "{message}");
        }

        for (token, action, status, state) in [
            ("lead-token", "delayed", 0, "accepted"),
            ("expired", "failed", 75, "accepted"),
            ("lead-token", "failed", 0, "failed"),
        ] {
            assert_eq!(bounce_script::run(&gateway, token, &denied, action).await, status);
            assert_eq!(read(client, &denied).await["notices"][1]["state"], state);
        }
        for (message_id, status) in [
            (format!("<{denied}.answer@company.test>"), 200),
            (format!("{denied}.answer@company.test"), 200),
            (format!("<{denied}.receipt@company.test>"), 200),
            (format!("<{denied}.extension@company.test>"), 409),
            (format!("<{}.answer@company.test>", uuid::Uuid::nil()), 404),
            (format!("<{CANARY}@mail.test>"), 422),
        ] {
            let response = client.post("/v1/bounces", &json!({"messageId": message_id})).await;
            assert_eq!(response.status, status, "{response:?}");
        }
        let notices = &read(client, &denied).await["notices"];
        assert_eq!([&notices[0]["state"], &notices[1]["state"], &notices[1]["failure"]], ["canceled", "failed", "bounced"]);

        let audit_log = superuser.query_one("SELECT string_agg(entry, '') FROM ledger.audit_entry", &[]).await;
        let audit_log: String = audit_log.unwrap().get(0);
        assert_eq!(audit_log.matches("accepted by relay").count(), expected.len());
        assert_eq!(audit_log.matches("\"bounce\"").count(), 2);
        let (_, metrics) = plain_http_get((fixture.relay.address, METRICS_PORT).into(), "/metrics").await;
        assert!(metrics.contains("rights_notices_total{outcome=\"failed\"} 3"), "{metrics}");
        for output in [audit_log, metrics, captured_logs(), ledger.postgres.log()] {
            assert!(!output.contains(CANARY) && !output.contains(&hex::encode(CANARY)));
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_settings_keep_the_letter_queued() {
    with_timeout(async {
        let ledger = GatewayFixture::new().await;
        let mut fixture = MailFixture::new(&ledger, ledger.workflow()).await;
        fixture.set_sender("other@company.test");
        let gateway = ledger.start_gateway(&[]).await;
        let superuser = ledger.superuser().await;
        gateway
            .client("forms-token")
            .submit(None, &request(&json!({})))
            .await
            .id();
        // Each case gets a new worker, which has not backed off yet.
        let attempt = async |fixture: &MailFixture<'_>, condition: &str, log: &str| {
            let worker = fixture.start_worker(0);
            let is_met = async || {
                advance_and_count(&superuser, condition).await == 1 && captured_logs().contains(log)
            };
            wait_until(&format!("{condition}, and the log has: {log}"), is_met).await;
            worker
        };
        let retried = "state = 'queued' AND failure = 'relay'";

        // Postfix rejects the sender only in its reply to the recipient.
        attempt(
            &fixture,
            &format!("{retried} AND reply_code = 554"),
            "failed to send a letter",
        )
        .await;
        fixture.set_url("smtp", "wrong-password", STARTTLS_PORT);
        fixture.set_sender(SENDER);
        attempt(
            &fixture,
            retried,
            "password in spec.mail.urlFrom): reply code 535",
        )
        .await;
        fixture.set_url("smtp", PASSWORD, SINK_PORT);
        attempt(&fixture, retried, "STARTTLS is not supported").await;
        fixture.write("mail/ca.crt", &TestCa::new().pem);
        fixture.set_url("smtp", PASSWORD, STARTTLS_PORT);
        let _worker = attempt(
            &fixture,
            retried,
            "spec.mail.caFrom): invalid peer certificate",
        )
        .await;
        assert_eq!(fixture.relay.messages().len(), 0);

        fixture.write("mail/ca.crt", &ledger.ca.pem);
        let is_sent = async || advance_and_count(&superuser, "state = 'accepted'").await == 1;
        wait_until("the running worker uses the corrected settings", is_sent).await;
        assert_eq!(fixture.relay.messages().len(), 1);
        assert!(!captured_logs().contains(PASSWORD));
    })
    .await;
}
