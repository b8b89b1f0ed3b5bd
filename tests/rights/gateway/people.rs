//! Tests request bodies as users, text editors and web forms produce them.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::body::Body;
use domicile::ledger::sealing::Keyring;
use serde_json::{Value, json};

use super::bed::{Bed, CANARY};
use super::client::{Answer, Client, post};
use super::{assert_no_leak, count, deletion};
use crate::bounded;

/// Posts `body` unchanged.
async fn send(client: &mut Client, path: &str, body: Vec<u8>) -> Answer {
    let mut request = post(path, None, &Value::Null);
    *request.body_mut() = Body::from(body);
    client.ask(request).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_from_a_file_is_taken_or_refused_with_its_cause() {
    bounded(async {
        let bed = Bed::new().await;
        let gateway = bed.gateway(&[]).await;
        let mut client = gateway.client("forms-token");
        let one = format!(r#"{{"kind":"deletion","identifiers":{{"customerId":"{CANARY}-Zoë"}}}}"#);
        let many = format!(r#"{{"requests":[{{"request":{one}}}]}}"#);

        for (path, text, status) in [
            ("/v1/requests", &one, 201),
            ("/v1/requests/bulk", &many, 200),
        ] {
            // Notepad and PowerShell start UTF-8 files with a byte order mark.
            let marked = format!("\u{feff}{text}").into_bytes();
            let answer = send(&mut client, path, marked).await;
            assert_eq!(answer.status, status, "{answer:?}");

            let wide = text.encode_utf16().flat_map(u16::to_le_bytes);
            let wide = [0xff, 0xfe].into_iter().chain(wide).collect();
            let windows = text.chars().map(|c| u8::try_from(u32::from(c)).unwrap());
            let comma = text.replacen("}}", ",}}", 1);
            for (body, cause) in [
                (wide, "UTF-16"),
                (windows.collect(), "not valid UTF-8"),
                (comma.into_bytes(), "trailing comma before }"),
                (text.replace('"', "'").into_bytes(), "single quotes"),
                (text.replace('"', "”").into_bytes(), "(curly) quotes"),
                (text.replace('"', "").into_bytes(), "unquoted key or string"),
                (
                    format!("{text}\n{text}").into_bytes(),
                    "extra data after the JSON object",
                ),
                (
                    format!("kind=deletion&customerId={CANARY}").into_bytes(),
                    "form data",
                ),
            ] {
                let answer = send(&mut client, path, body).await;
                assert_eq!((answer.status, answer.problem()), (400, "malformed-json"));
                assert!(answer.text.contains(cause), "{cause}: {answer:?}");
                assert!(!answer.text.contains(CANARY), "{answer:?}");
            }
        }
        assert_eq!(count(&bed).await, 2);
        assert_no_leak(&bed);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn numbers_are_their_digits_and_a_person_may_have_several_addresses() {
    bounded(async {
        let bed = Bed::new().await;
        let gateway = bed.gateway(&[]).await;
        let mut client = gateway.client("forms-token");
        // This number has too many digits for a JSON number type, so `json!` cannot express it.
        let card = "89014103211118510720123";
        let body = format!(
            r#"{{"kind":"deletion","identifiers":{{"customerId":[{card},7],"email":["b@x.example","a@x.example"]}}}}"#
        );
        let mut request = post("/v1/requests", Some("k"), &Value::Null);
        *request.body_mut() = Body::from(body);
        let filed = client.ask(request).await;
        assert_eq!(filed.status, 201, "{filed:?}");

        // The same identifiers in another order and notation are the same request.
        let again = json!({"kind": "deletion", "identifiers": {
            "email": ["a@x.example", "b@x.example", "a@x.example"], "customerId": ["7", card]}});
        let again = client.file(Some("k"), &again).await;
        assert_eq!((again.status, again.id()), (200, filed.id()), "{again:?}");
        let other = client.file(Some("k"), &deletion("7")).await;
        assert_eq!(other.problem(), "idempotency-key-reused");

        let (worker, lease) = (bed.worker(), Duration::from_secs(60));
        let claimed = worker.claim_erasures("accounts", "here", "w", 9, lease).await.unwrap();
        let [step] = claimed.as_slice() else {
            panic!("{claimed:?}");
        };
        let keyring = Keyring::load(&bed.keys()).unwrap();
        let id = step.step.request;
        let person = keyring.decrypt_identifiers(id, step.key_epoch, &step.wrapped_key, &step.ciphertext).unwrap();
        assert_eq!(person.values("customerId"), ["7", card]);
        let addresses: BTreeSet<_> = person.values("email").iter().map(String::as_str).collect();
        assert_eq!(addresses, BTreeSet::from(["a@x.example", "b@x.example"]));
        // Each value has its own hash, so a later request can be matched by any one of them.
        let hashes = "SELECT cardinality(names) FROM ledger.request";
        let row = bed.superuser().await.query_one(hashes, &[]).await.unwrap();
        assert_eq!(row.get::<_, i32>(0), 4);
    })
    .await;
}
