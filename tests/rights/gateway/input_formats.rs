//! Tests request bodies as users, text editors and web forms produce them.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::body::Body;
use domicile::ledger::encryption::Keyring;
use serde_json::{Value, json};

use super::fixture::{CANARY, GatewayFixture};
use super::{assert_no_leak, count_open_requests, deletion_request};
use crate::claiming::Claiming as _;
use crate::gateway_client::{GatewayClient, GatewayResponse, post_request};
use crate::with_timeout;

/// Posts `body` unchanged.
async fn post_raw(client: &mut GatewayClient, path: &str, body: Vec<u8>) -> GatewayResponse {
    let mut request = post_request(path, None, &Value::Null);
    *request.body_mut() = Body::from(body);
    client.send(request).await
}

#[tokio::test(flavor = "multi_thread")]
async fn accepts_utf8_bom_and_explains_malformed_json() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&[]).await;
        let mut client = gateway.client("forms-token");
        let single =
            format!(r#"{{"kind":"deletion","identifiers":{{"customerId":"{CANARY}-Zoë"}}}}"#);
        let other = single.replace("Zoë", "Noël");
        let bulk = format!(r#"{{"requests":[{{"request":{other}}}]}}"#);

        for (path, text, status) in [
            ("/v1/requests", &single, 201),
            ("/v1/requests/bulk", &bulk, 200),
        ] {
            // Notepad and PowerShell start UTF-8 files with a byte order mark.
            let with_bom = format!("\u{feff}{text}").into_bytes();
            let response = post_raw(&mut client, path, with_bom).await;
            assert_eq!(response.status, status, "{response:?}");

            let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes);
            let utf16 = [0xff, 0xfe].into_iter().chain(utf16).collect();
            let latin1 = text.chars().map(|c| u8::try_from(u32::from(c)).unwrap());
            let trailing_comma = text.replacen("}}", ",}}", 1);
            for (body, cause) in [
                (utf16, "UTF-16"),
                (latin1.collect(), "not valid UTF-8"),
                (trailing_comma.into_bytes(), "not valid JSON (line 1,"),
                (text.replace('"', "'").into_bytes(), "line 1, column 2)"),
                (text.replace('"', "”").into_bytes(), "line 1, column 2)"),
                (text.replace('"', "").into_bytes(), "line 1, column 2)"),
                (format!("{text}\n{text}").into_bytes(), "line 2, column 1)"),
                (
                    format!("kind=deletion&customerId={CANARY}").into_bytes(),
                    "line 1, column 1)",
                ),
            ] {
                let response = post_raw(&mut client, path, body).await;
                assert_eq!(
                    (response.status, response.problem_type()),
                    (400, "malformed-json")
                );
                assert!(response.text.contains(cause), "{cause}: {response:?}");
                assert!(!response.text.contains(CANARY), "{response:?}");
            }
        }
        assert_eq!(count_open_requests(&fixture).await, 2);
        assert_no_leak(&fixture);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn preserves_numeric_identifiers_and_accepts_multiple_values() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&[]).await;
        let mut client = gateway.client("forms-token");
        // This number has too many digits for a JSON number type, so `json!` cannot express it.
        let card = "89014103211118510720123";
        let body = format!(
            r#"{{"kind":"deletion","identifiers":{{"customerId":[{card},7],"email":["b@x.example","a@x.example"]}}}}"#
        );
        let mut request = post_request("/v1/requests", Some("k"), &Value::Null);
        *request.body_mut() = Body::from(body);
        let submitted = client.send(request).await;
        assert_eq!(submitted.status, 201, "{submitted:?}");

        // The same identifiers in another order and notation are the same request.
        let repeated = json!({"kind": "deletion", "identifiers": {
            "email": ["a@x.example", "b@x.example", "a@x.example"], "customerId": ["7", card]}});
        let repeated = client.submit(Some("k"), &repeated).await;
        assert_eq!((repeated.status, repeated.id()), (200, submitted.id()), "{repeated:?}");
        let conflicting = client.submit(Some("k"), &deletion_request("7")).await;
        assert_eq!(conflicting.problem_type(), "idempotency-key-reused");

        let (worker, lease) = (fixture.worker(), Duration::from_secs(60));
        let claimed = worker.claim_erasures("accounts", "here", "w", 9, lease).await.unwrap();
        let [step] = claimed.as_slice() else {
            panic!("{claimed:?}");
        };
        let keyring = Keyring::load(&fixture.keys_dir()).unwrap();
        let id = step.step.request;
        let identifiers = keyring.decrypt_identifiers(id, step.key_epoch, &step.wrapped_key, &step.ciphertext).unwrap();
        assert_eq!(identifiers.values("customerId"), ["7", card]);
        let addresses: BTreeSet<_> = identifiers.values("email").iter().map(String::as_str).collect();
        assert_eq!(addresses, BTreeSet::from(["a@x.example", "b@x.example"]));
        // Each value has its own hash, so a later request can be matched by any one of them.
        let hash_count_sql = "SELECT cardinality(names) FROM ledger.request";
        let row = fixture.superuser().await.query_one(hash_count_sql, &[]).await.unwrap();
        assert_eq!(row.get::<_, i32>(0), 4);
    })
    .await;
}
