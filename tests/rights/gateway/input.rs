//! Tests the gateway's handling of invalid input, oversized and slow requests, and bulk
//! submissions.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use domicile::ledger::encryption::Keyring;
use jiff::{Timestamp, ToSpan as _};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::fixture::{CANARY, GatewayFixture, RunningGateway};
use super::{
    assert_no_leak, canary_request, count_open_requests, deletion_request, validation_error,
};
use crate::claiming::Claiming as _;
use crate::gateway_client::post_request;
use crate::servers::wait_until;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread")]
async fn rejects_invalid_input_and_stores_valid_input_verbatim() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&[]).await;
        let mut client = gateway.client("forms-token");
        let secret = format!("{CANARY}-in-a-wrong-place");

        // Malformed JSON.
        for malformed in [
            format!(r#"{{"kind": "deletion", "identifiers": {{"customerId": "{secret}""#),
            secret.clone(),
            String::new(),
            format!(r#"{{"identifiers":{{"email":"{secret}","email":"{secret}"}}}}"#),
        ] {
            let mut request = post_request("/v1/requests", None, &Value::Null);
            *request.body_mut() = Body::from(malformed);
            let response = client.send(request).await;
            assert_eq!((response.status, response.problem_type()), (400, "malformed-json"));
            assert!(!response.text.contains(&secret), "{response:?}");
        }
        let mut request = post_request("/v1/requests", None, &deletion_request("1"));
        request.headers_mut().insert("content-type", "text/plain".parse().unwrap());
        assert_eq!(client.send(request).await.problem_type(), "unsupported-media-type");

        // Well-formed JSON with invalid content.
        for (body, kind, pointer) in [
            (json!([]), "wrong-type", ""),
            (json!({"identifiers": {"customerId": "1"}}), "missing-field", ""),
            (json!({"kind": "deletion"}), "missing-field", ""),
            (json!({"kind": secret, "identifiers": {"customerId": "1"}}), "unsupported-kind", "/kind"),
            (json!({"kind": "access", "identifiers": {"email": "a@example.org"}}), "missing-identifier", "/identifiers"),
            (json!({"kind": "correction", "identifiers": {}}), "invalid-identifier", "/identifiers"),
            (json!({"kind": "deletion", "identifiers": {"customerId": "1"}, secret.clone(): 1}), "unknown-field", ""),
            (json!({"kind": "deletion", "identifiers": {"customerId": "1"}, "regimes": ["eu-gdpr", secret]}), "unknown-regime", "/regimes/1"),
            (json!({"kind": "deletion", "identifiers": {"customerId": "1"}, "regimes": ["kr-pipa"]}), "unknown-regime", "/regimes/0"),
            (json!({"kind": "deletion", "identifiers": {"customerId": "1"}, "regimes": []}), "unknown-regime", "/regimes"),
            (json!({"kind": "deletion", "identifiers": {"customerId": "1", secret.clone(): "email"}}), "unknown-identifier", "/identifiers"),
            (json!({"kind": "deletion", "identifiers": {"email": secret}}), "missing-identifier", "/identifiers"),
            (json!({"kind": "deletion", "identifiers": {"customerId": true}}), "wrong-type", "/identifiers/customerId"),
            (json!({"kind": "deletion", "identifiers": {"customerId": 1.5}}), "invalid-identifier", "/identifiers/customerId"),
            (json!({"kind": "deletion", "identifiers": {"customerId": "1", "email": []}}), "invalid-identifier", "/identifiers/email"),
            (json!({"kind": "deletion", "identifiers": {"customerId": "   "}}), "invalid-identifier", "/identifiers/customerId"),
            (json!({"kind": "deletion", "identifiers": {"customerId": "a\u{0}b"}}), "invalid-identifier", "/identifiers/customerId"),
            (json!({"kind": "deletion", "identifiers": {"customerId": format!("{secret}\n")}}), "invalid-identifier", "/identifiers/customerId"),
            (json!({"kind": "deletion", "identifiers": {"customerId": "x".repeat(513)}}), "invalid-identifier", "/identifiers/customerId"),
            (json!({"kind": "deletion", "identifiers": {"customerId": "1"}, "channel": secret}), "unknown-channel", "/channel"),
            (json!({"kind": "deletion", "identifiers": {"customerId": "1"}, "receivedAt": secret}), "invalid-time", "/receivedAt"),
            (json!({"kind": "deletion", "identifiers": {"customerId": "1"}, "receivedAt": Timestamp::now().checked_add(1.hour()).unwrap()}), "invalid-time", "/receivedAt"),
            (json!({"kind": "deletion", "identifiers": {"customerId": "1"}, "receivedAt": Timestamp::now().checked_sub((91 * 24).hours()).unwrap()}), "invalid-time", "/receivedAt"),
            (json!({"kind": "deletion", "identifiers": {"customerId": "1"}, "needsApproval": "yes"}), "wrong-type", "/needsApproval"),
        ] {
            let response = client.post("/v1/requests", &body).await;
            assert_eq!(validation_error(&response), (kind.to_owned(), pointer.to_owned()), "{body}");
            assert!(!response.text.contains(CANARY), "{response:?}");
        }
        // The error lists the regimes and identifiers that the workflow supports.
        let response = client.post("/v1/requests", &json!({"kind": "deletion", "identifiers": {"phone": "1"}, "regimes": ["br-lgpd"]})).await;
        assert_eq!(response.problem_type(), "invalid-request");
        for supported in ["us-ca-ccpa, eu-gdpr", "customerId, email"] {
            assert!(response.text.contains(supported), "{response:?}");
        }
        for key in ["", "a b", &"k".repeat(256)] {
            let response = client.submit(Some(key), &deletion_request("1")).await;
            assert_eq!(response.problem_type(), "malformed-request", "{key}");
        }
        assert_eq!(client.get("/v2").await.problem_type(), "unknown-path");
        assert_eq!(client.get("/v1/requests/1").await.problem_type(), "unknown-request");
        assert_eq!(client.get(&format!("/v1/requests/{}", uuid::Uuid::nil())).await.problem_type(), "unknown-request");
        let delete = Request::delete("/v1/requests").body(Body::empty()).unwrap();
        assert_eq!(client.send(delete).await.problem_type(), "method-not-allowed");
        assert_eq!(client.get("/v1/requests?order=asc").await.problem_type(), "malformed-request");
        assert_eq!(count_open_requests(&fixture).await, 0);

        // These values would change meaning if they were interpolated into a SQL statement, a
        // pattern or a path.
        let worker = fixture.worker();
        let keyring = Keyring::load(&fixture.keys_dir()).unwrap();
        let values = [
            "'; DROP TABLE ledger.request; --", "$1", "\\", "%_", "*", "session:*", "[a-z]?", "{customerId}",
            "../../etc/passwd", "\" OR \"\"=\"", "\u{202e}drowssap", "$(reboot)", "null", "é\u{301}",
        ];
        for value in values {
            let response = client.submit(None, &deletion_request(value)).await;
            assert_eq!(response.status, 201, "{value}: {response:?}");
        }
        assert_eq!(count_open_requests(&fixture).await, values.len() as i64);
        let claimed = worker.claim_erasures("accounts", "here", "w", 100, Duration::from_secs(60)).await.unwrap();
        let decrypted: BTreeSet<String> = claimed
            .iter()
            .map(|c| keyring.decrypt_identifiers(c.step.request, c.key_epoch, &c.wrapped_key, &c.ciphertext).unwrap())
            .map(|identifiers| identifiers.values("customerId")[0].clone())
            .collect();
        let expected: BTreeSet<String> = values.iter().map(|v| (*v).to_owned()).collect();
        assert_eq!(decrypted, expected);
        assert_no_leak(&fixture);
    })
    .await;
}

fn request_head(extra_headers: &str) -> String {
    format!(
        "POST /v1/requests HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer forms-token\r\n\
         Content-Type: application/json\r\n{extra_headers}\r\n"
    )
}

/// Asserts that the rejected requests hold no slot and were not stored.
async fn assert_slots_are_freed(fixture: &GatewayFixture, gateway: &RunningGateway) {
    wait_until("all connection and request slots are free", async || {
        gateway.metric("rights_connections ").await == Some(0.0)
            && gateway.metric("rights_requests_in_flight ").await == Some(0.0)
    })
    .await;
    assert_eq!(count_open_requests(fixture).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_requests_are_rejected_and_free_their_slots() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&[]).await;
        let client = gateway.client("forms-token");

        // A declared length of 10 MiB is rejected from the header alone, before the client sends
        // the body.
        let mut stream = client.connect_raw().await.unwrap();
        let length = format!("Content-Length: {}\r\n", 10 << 20);
        stream
            .write_all(request_head(&length).as_bytes())
            .await
            .unwrap();
        stream.flush().await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 413"), "{response}");
        assert!(response.contains("problems/too-large"), "{response}");

        // An endless chunked body is rejected once it exceeds the limit. The sender stops only if
        // the gateway closes the connection.
        let mut stream = client.connect_raw().await.unwrap();
        stream
            .write_all(request_head("Transfer-Encoding: chunked\r\n").as_bytes())
            .await
            .unwrap();
        let (mut reader, mut writer) = tokio::io::split(stream);
        let sender = tokio::spawn(async move {
            let chunk = [b"10000\r\n".as_slice(), &[b' '; 0x10000], b"\r\n"].concat();
            while writer.write_all(&chunk).await.is_ok() {}
        });
        let mut response = vec![0; 12];
        reader.read_exact(&mut response).await.unwrap();
        assert_eq!(response, b"HTTP/1.1 413");
        drop(reader);
        sender.await.unwrap();

        // Headers that are too large.
        let mut stream = client.connect_raw().await.unwrap();
        let oversized = format!("X: {}\r\n", "x".repeat(1000)).repeat(60);
        let _ = stream.write_all(request_head(&oversized).as_bytes()).await;
        let mut response = String::new();
        let _ = stream.read_to_string(&mut response).await;
        assert!(
            response.is_empty() || response.starts_with("HTTP/1.1 431"),
            "{response}"
        );
        assert_slots_are_freed(&fixture, &gateway).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak: waits for the body and header timeouts"]
async fn slow_requests_are_rejected_and_free_their_slots() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&[]).await;
        let client = gateway.client("forms-token");
        // Headers that are never completed.
        let mut slow = client.connect_raw().await.unwrap();
        slow.write_all(b"GET /v1/counts HTTP/1.1\r\nHost: ")
            .await
            .unwrap();
        // A body that never arrives.
        let mut bodyless = client.connect_raw().await.unwrap();
        bodyless
            .write_all(request_head("Content-Length: 100\r\n").as_bytes())
            .await
            .unwrap();
        let mut response = String::new();
        bodyless.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 408"), "{response}");
        let mut rest = Vec::new();
        let _ = slow.read_to_end(&mut rest).await;
        assert_slots_are_freed(&fixture, &gateway).await;
    })
    .await;
}

fn bulk_item(n: usize) -> Value {
    json!({"request": canary_request(n), "idempotencyKey": format!("k-{n}")})
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_bulk_item_does_not_block_the_others() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&["--rate=10", "--burst=3000"]).await;
        let mut client = gateway.client("forms-token");
        let mut items: Vec<Value> = (0..100).map(bulk_item).collect();
        items[41]["request"]["identifiers"] = json!({"email": format!("{CANARY}-41")});
        items[42]["request"]["regimes"] = json!([format!("{CANARY}-42")]);
        // Add a duplicate, and a different request that reuses an idempotency key.
        items.push(bulk_item(7));
        items.push(json!({"request": canary_request("other"), "idempotencyKey": "k-8"}));
        let response = client
            .post("/v1/requests/bulk", &json!({"requests": items}))
            .await;
        assert_eq!(response.status, 200, "{response:?}");
        assert!(!response.text.contains(CANARY));
        let results = response.body["results"].as_array().unwrap();
        let statuses: Vec<u64> = results
            .iter()
            .map(|r| r["status"].as_u64().unwrap())
            .collect();
        for (n, status) in statuses.iter().enumerate() {
            let expected = match n {
                41 | 42 => 422,
                100 => 200,
                101 => 409,
                _ => 201,
            };
            assert_eq!(*status, expected, "{n}: {}", results[n]);
        }
        assert_eq!(results[100]["id"], results[7]["id"]);
        assert_eq!(
            results[42]["problem"]["errors"][0]["pointer"],
            "/requests/42/request/regimes/0"
        );
        let totals =
            ["accepted", "repeated", "refused"].map(|n| response.body[n].as_u64().unwrap());
        assert_eq!(totals, [98, 1, 3]);
        assert_eq!(count_open_requests(&fixture).await, 98);
        for n in [0, 40, 43, 99] {
            let id = results[n]["id"].as_str().unwrap();
            assert_eq!(client.get(&format!("/v1/requests/{id}")).await.status, 200);
        }
        // Repeating the whole call creates nothing.
        let repeated = client
            .post("/v1/requests/bulk", &json!({"requests": items}))
            .await;
        assert_eq!(repeated.body["accepted"], 0, "{repeated:?}");
        assert_eq!(count_open_requests(&fixture).await, 98);

        for (body, kind) in [
            (json!({"requests": []}), "invalid-request"),
            (json!({}), "missing-field"),
            (
                json!({"requests": (0..1001).map(bulk_item).collect::<Vec<_>>()}),
                "invalid-request",
            ),
            (json!([]), "wrong-type"),
        ] {
            assert_eq!(
                client.post("/v1/requests/bulk", &body).await.problem_type(),
                kind
            );
        }
        assert_no_leak(&fixture);
    })
    .await;
}

/// `make test` runs this test alone: an unoptimized build needs up to half of a core to store the
/// requests before the gateway's deadline.
#[tokio::test(flavor = "multi_thread")]
async fn largest_bulk_is_accepted_and_counts_toward_the_rate_limit() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&["--rate=1", "--burst=1500"]).await;
        let mut client = gateway.client("forms-token");
        let bulk =
            |first| json!({"requests": Vec::from_iter((first..first + 1000).map(bulk_item))});
        let response = client.post("/v1/requests/bulk", &bulk(0)).await;
        assert_eq!(response.body["accepted"], 1000, "{}", response.status);
        let limited = client.post("/v1/requests/bulk", &bulk(1000)).await;
        assert_eq!(
            (limited.status, limited.problem_type()),
            (429, "rate-limited")
        );
        assert!(limited.headers.contains_key("retry-after"));
        assert_no_leak(&fixture);
    })
    .await;
}
