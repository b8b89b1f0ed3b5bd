//! Tests the gateway's handling of invalid input, oversized and slow requests, and bulk
//! submissions.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::Request;
use domicile::ledger::sealing::Keyring;
use jiff::{Timestamp, ToSpan as _};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::bed::{Bed, CANARY};
use super::client::post;
use super::{assert_no_leak, canary, count, deletion, fault};
use crate::bounded;
use crate::servers::until;

#[tokio::test(flavor = "multi_thread")]
async fn bad_input_is_refused_with_words_and_good_input_is_kept_as_it_is() {
    bounded(async {
        let bed = Bed::new().await;
        let gateway = bed.gateway(&[]).await;
        let mut client = gateway.client("forms-token");
        let secret = format!("{CANARY}-in-a-wrong-place");

        // Malformed JSON.
        for broken in [
            format!(r#"{{"kind": "deletion", "identifiers": {{"customerId": "{secret}""#),
            secret.clone(),
            String::new(),
            format!(r#"{{"identifiers":{{"email":"{secret}","email":"{secret}"}}}}"#),
        ] {
            let mut request = post("/v1/requests", None, &Value::Null);
            *request.body_mut() = Body::from(broken);
            let answer = client.ask(request).await;
            assert_eq!((answer.status, answer.problem()), (400, "malformed-json"));
            assert!(!answer.text.contains(&secret), "{answer:?}");
        }
        let mut request = post("/v1/requests", None, &deletion("1"));
        request.headers_mut().insert("content-type", "text/plain".parse().unwrap());
        assert_eq!(client.ask(request).await.problem(), "unsupported-media-type");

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
            let answer = client.post("/v1/requests", &body).await;
            assert_eq!(fault(&answer), (kind.to_owned(), pointer.to_owned()), "{body}");
            assert!(!answer.text.contains(CANARY), "{answer:?}");
        }
        // The error lists the regimes and identifiers that the workflow supports.
        let answer = client.post("/v1/requests", &json!({"kind": "deletion", "identifiers": {"phone": "1"}, "regimes": ["br-lgpd"]})).await;
        assert_eq!(answer.problem(), "invalid-request");
        for known in ["us-ca-ccpa, eu-gdpr", "customerId, email"] {
            assert!(answer.text.contains(known), "{answer:?}");
        }
        for key in ["", "a b", &"k".repeat(256)] {
            let answer = client.file(Some(key), &deletion("1")).await;
            assert_eq!(answer.problem(), "malformed-request", "{key}");
        }
        assert_eq!(client.get("/v2").await.problem(), "unknown-path");
        assert_eq!(client.get("/v1/requests/1").await.problem(), "unknown-request");
        assert_eq!(client.get(&format!("/v1/requests/{}", uuid::Uuid::nil())).await.problem(), "unknown-request");
        let delete = Request::delete("/v1/requests").body(Body::empty()).unwrap();
        assert_eq!(client.ask(delete).await.problem(), "method-not-allowed");
        assert_eq!(client.get("/v1/requests?order=asc").await.problem(), "malformed-request");
        assert_eq!(count(&bed).await, 0);

        // These values would change meaning if they were interpolated into a SQL statement, a
        // pattern or a path.
        let worker = bed.worker();
        let keyring = Keyring::load(&bed.keys()).unwrap();
        let values = [
            "'; DROP TABLE ledger.request; --", "$1", "\\", "%_", "*", "session:*", "[a-z]?", "{customerId}",
            "../../etc/passwd", "\" OR \"\"=\"", "\u{202e}drowssap", "$(reboot)", "null", "é\u{301}",
        ];
        for value in values {
            let answer = client.file(None, &deletion(value)).await;
            assert_eq!(answer.status, 201, "{value}: {answer:?}");
        }
        assert_eq!(count(&bed).await, values.len() as i64);
        let claimed = worker.claim_erasures("accounts", "here", "w", 100, Duration::from_secs(60)).await.unwrap();
        let opened: BTreeSet<String> = claimed
            .iter()
            .map(|c| keyring.decrypt_identifiers(c.step.request, c.key_epoch, &c.wrapped_key, &c.ciphertext).unwrap())
            .map(|identifiers| identifiers.values("customerId")[0].clone())
            .collect();
        let wanted: BTreeSet<String> = values.iter().map(|v| (*v).to_owned()).collect();
        assert_eq!(opened, wanted);
        assert_no_leak(&bed);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_and_slow_requests_take_nobodys_place() {
    bounded(async {
        let bed = Bed::new().await;
        let gateway = bed.gateway(&[]).await;
        let client = gateway.client("forms-token");
        let head = |more: &str| {
            format!(
                "POST /v1/requests HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer forms-token\r\n\
                 Content-Type: application/json\r\n{more}\r\n"
            )
        };

        // A declared length of 10 MiB is rejected from the header alone, before the client sends
        // the body.
        let mut stream = client.raw().await.unwrap();
        let length = format!("Content-Length: {}\r\n", 10 << 20);
        stream.write_all(head(&length).as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 413"), "{answer}");
        assert!(answer.contains("problems/too-large"), "{answer}");

        // A chunked body of 10 MiB is rejected once it exceeds the limit, and is not read to the
        // end.
        let mut stream = client.raw().await.unwrap();
        stream
            .write_all(head("Transfer-Encoding: chunked\r\n").as_bytes())
            .await
            .unwrap();
        let (mut read, mut write) = tokio::io::split(stream);
        let sender = tokio::spawn(async move {
            let piece = [b"10000\r\n".as_slice(), &[b' '; 0x10000], b"\r\n"].concat();
            let mut sent = 0;
            while sent < 10 << 20 && write.write_all(&piece).await.is_ok() {
                sent += 0x10000;
            }
            sent
        });
        let mut answer = vec![0; 12];
        read.read_exact(&mut answer).await.unwrap();
        assert_eq!(answer, b"HTTP/1.1 413");
        drop(read);
        let sent = sender.await.unwrap();
        assert!(sent < 10 << 20, "the gateway read the whole body");

        // Headers that are too large, and headers that are never completed.
        let mut stream = client.raw().await.unwrap();
        let endless = format!("X: {}\r\n", "x".repeat(1000)).repeat(60);
        let _ = stream.write_all(head(&endless).as_bytes()).await;
        let mut answer = String::new();
        let _ = stream.read_to_string(&mut answer).await;
        assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 431"), "{answer}");
        let mut slow = client.raw().await.unwrap();
        slow.write_all(b"GET /v1/counts HTTP/1.1\r\nHost: ").await.unwrap();
        // A body that never arrives.
        let mut waiting = client.raw().await.unwrap();
        waiting
            .write_all(head("Content-Length: 100\r\n").as_bytes())
            .await
            .unwrap();
        let began = Instant::now();
        let mut answer = String::new();
        waiting.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 408"), "{answer}");
        let mut rest = Vec::new();
        let _ = slow.read_to_end(&mut rest).await;
        assert!(began.elapsed() < Duration::from_secs(40), "{rest:?}");
        until("all connection and request slots are free", async || {
            gateway.metric("rights_connections ").await == Some(0.0)
                && gateway.metric("rights_requests_in_flight ").await == Some(0.0)
        })
        .await;
        assert_eq!(count(&bed).await, 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_bad_request_of_a_bulk_keeps_out_none_of_the_others() {
    bounded(async {
        let bed = Bed::new().await;
        let gateway = bed.gateway(&["--rate=10", "--burst=3000"]).await;
        let mut client = gateway.client("forms-token");
        let item = |n: usize| json!({"request": canary(n), "idempotencyKey": format!("k-{n}")});
        let mut items: Vec<Value> = (0..100).map(item).collect();
        items[41]["request"]["identifiers"] = json!({"email": format!("{CANARY}-41")});
        items[42]["request"]["regimes"] = json!([format!("{CANARY}-42")]);
        // Add a duplicate, and a different request that reuses an idempotency key.
        items.push(item(7));
        items.push(json!({"request": canary("other"), "idempotencyKey": "k-8"}));
        let answer = client
            .post("/v1/requests/bulk", &json!({"requests": items}))
            .await;
        assert_eq!(answer.status, 200, "{answer:?}");
        assert!(!answer.text.contains(CANARY));
        let results = answer.body["results"].as_array().unwrap();
        let statuses: Vec<u64> = results
            .iter()
            .map(|r| r["status"].as_u64().unwrap())
            .collect();
        for (n, status) in statuses.iter().enumerate() {
            let wanted = match n {
                41 | 42 => 422,
                100 => 200,
                101 => 409,
                _ => 201,
            };
            assert_eq!(*status, wanted, "{n}: {}", results[n]);
        }
        assert_eq!(results[100]["id"], results[7]["id"]);
        assert_eq!(
            results[42]["problem"]["errors"][0]["pointer"],
            "/requests/42/request/regimes/0"
        );
        let numbers = ["accepted", "repeated", "refused"].map(|n| answer.body[n].as_u64().unwrap());
        assert_eq!(numbers, [98, 1, 3]);
        assert_eq!(count(&bed).await, 98);
        for n in [0, 40, 43, 99] {
            let id = results[n]["id"].as_str().unwrap();
            assert_eq!(client.get(&format!("/v1/requests/{id}")).await.status, 200);
        }
        // Repeating the whole call creates nothing.
        let again = client
            .post("/v1/requests/bulk", &json!({"requests": items}))
            .await;
        assert_eq!(again.body["accepted"], 0, "{again:?}");
        assert_eq!(count(&bed).await, 98);

        for (body, kind) in [
            (json!({"requests": []}), "invalid-request"),
            (json!({}), "missing-field"),
            (
                json!({"requests": (0..1001).map(item).collect::<Vec<_>>()}),
                "invalid-request",
            ),
            (json!([]), "wrong-type"),
        ] {
            assert_eq!(
                client.post("/v1/requests/bulk", &body).await.problem(),
                kind
            );
        }
        // The maximum of 1,000 requests is accepted in one call.
        let thousand: Vec<Value> = (1000..2000).map(item).collect();
        let answer = client
            .post("/v1/requests/bulk", &json!({"requests": thousand}))
            .await;
        assert_eq!(answer.body["accepted"], 1000, "{}", answer.status);
        // Further batches exceed the client's rate limit.
        let more: Vec<Value> = (3000..4000).map(item).collect();
        let mut limited = None;
        for _ in 0..3 {
            let answer = client
                .post("/v1/requests/bulk", &json!({"requests": more}))
                .await;
            if answer.status != 200 {
                limited = Some(answer);
                break;
            }
        }
        let limited = limited.expect("the rate limit is reached");
        assert_eq!((limited.status, limited.problem()), (429, "rate-limited"));
        assert!(limited.headers.contains_key("retry-after"));
        assert_no_leak(&bed);
    })
    .await;
}
