//! Tests export downloads, which need the `fetch` verb and count only when complete, and requests
//! that staff complete manually.

use std::io::{Cursor, Read as _};
use std::time::Duration;

use domicile::ledger::Ledger;
use domicile::ledger::model::Evidence;
use domicile::ledger::sealing::Keyring;
use domicile::rights::pieces::{self, CHUNK_BYTES, FrameTag};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::bed::{Bed, Gateway, targets};
use super::{CANARY, assert_no_leak};
use crate::bounded;
use crate::servers::until;

fn asks(kind: &str) -> Value {
    json!({"kind": kind, "identifiers": {"customerId": CANARY}, "regimes": ["eu-gdpr"]})
}

/// Acts as a worker that exports the next data subject from each target: a row that contains HTML
/// markup, and `photo` as a file.
pub(super) async fn export(bed: &Bed, worker: &Ledger, photo: &[u8]) {
    let keyring = Keyring::load(&bed.keys()).unwrap();
    for target in targets() {
        let lease = Duration::from_secs(60);
        let claimed = worker.claim_export(&target.name, "here", "w", lease).await;
        let step = claimed.unwrap().unwrap();
        let key = keyring.chunk_key(step.step.request, step.key_epoch, &step.wrapped_key);
        let key = key.unwrap();
        let mut stream = Vec::new();
        pieces::write_frame(&mut stream, FrameTag::Collection, b"public.customer");
        let row = json!({"id": CANARY, "note": "<script>alert(1)</script>"}).to_string();
        pieces::write_frame(&mut stream, FrameTag::Record, row.as_bytes());
        pieces::write_frame(&mut stream, FrameTag::File, b"../../photo.jpg");
        for bytes in photo.chunks(CHUNK_BYTES) {
            pieces::write_frame(&mut stream, FrameTag::Bytes, bytes);
        }
        let mut n = 0;
        for piece in stream.chunks(CHUNK_BYTES) {
            let sealed = key.encrypt(step.step.queue, n, piece).unwrap();
            worker
                .store_chunk(step.step, step.lease, n, &sealed)
                .await
                .unwrap();
            n += 1;
        }
        let evidence = json!({Evidence::FOUND: true, "rows": {"public.customer": 1}});
        let evidence = Evidence(evidence.as_object().unwrap().clone());
        let rules = target.rules_digest();
        let told = worker.complete_export(step.step, step.lease, n, &evidence, &rules);
        assert_eq!(told.await, Ok(true));
    }
}

/// Reads the first `byte_count` bytes of a download response and then disconnects.
async fn break_off(gateway: &Gateway, path: &str, after: usize) {
    let mut wire = gateway.client("officer-token").raw().await.unwrap();
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer officer-token\r\n\r\n"
    );
    wire.write_all(request.as_bytes()).await.unwrap();
    let mut some = vec![0; after];
    wire.read_exact(&mut some).await.unwrap();
    assert!(
        some.starts_with(b"HTTP/1.1 200"),
        "{}",
        String::from_utf8_lossy(&some[..60])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_is_fetched_once_by_who_may_and_a_broken_download_costs_nothing() {
    bounded(async {
        let bed = Bed::new().await;
        let gateway = bed.gateway(&[]).await;
        let worker = bed.worker();
        worker.publish_targets(1, &bed.workflow().targets).await.unwrap();
        let (mut forms, mut officer) = (
            gateway.client("forms-token"),
            gateway.client("officer-token"),
        );
        let filed = forms.file(Some("copy-1"), &asks("access")).await;
        assert_eq!(
            (filed.status, &filed.body["state"]),
            (201, &json!("open")),
            "{filed:?}"
        );
        let path = format!("/v1/requests/{}", filed.id());
        let archive = format!("{path}/archive");
        let early = officer.get(&archive).await;
        assert_eq!((early.status, early.problem()), (409, "wrong-state"));

        // Random bytes do not compress, so the archive keeps its size.
        let photo: Vec<u8> = (0..1_000_000).map(|_| rand::random()).collect();
        export(&bed, &worker, &photo).await;
        let ready = forms.get(&path).await;
        assert_eq!(ready.body["state"], "ready", "{ready:?}");
        assert!(ready.body["fetchBy"].is_string());
        assert_eq!(ready.body["steps"][0]["outcome"], "exported");
        // The verbs to submit, read and update requests do not grant access to the exported data.
        let refused = forms.get(&archive).await;
        assert_eq!((refused.status, refused.problem()), (403, "forbidden"));

        // Abort near the start, in the middle and just before the end.
        for after in [100, 1_000_000, 1_990_000] {
            break_off(&gateway, &archive, after).await;
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(forms.get(&path).await.body["state"], "ready");

        let fetched = officer.get(&archive).await;
        assert_eq!(
            (fetched.status, &fetched.headers["content-type"]),
            (200, &"application/zip".parse().unwrap())
        );
        let mut zip = zip::ZipArchive::new(Cursor::new(&fetched.bytes)).unwrap();
        let mut read = |name: &str| {
            let mut bytes = Vec::new();
            zip.by_name(name).unwrap().read_to_end(&mut bytes).unwrap();
            bytes
        };
        assert_eq!(read("accounts/files/_.._photo.jpg"), photo);
        let page = String::from_utf8(read("sessions/sessions.html")).unwrap();
        assert!(
            page.contains("&lt;script&gt;") && !page.contains("<script"),
            "{page}"
        );
        let manifest: Value = serde_json::from_slice(&read("manifest.json")).unwrap();
        assert_eq!(manifest["request"], filed.id());
        assert_eq!(manifest["files"].as_array().unwrap().len(), 7);

        until("the request is closed", async || {
            forms.get(&path).await.body["state"] == "closed"
        })
        .await;
        let closed = forms.get(&path).await;
        assert!(
            closed.body["decision"]["by"]
                .as_str()
                .unwrap()
                .contains("officer")
        );
        let again = officer.get(&archive).await;
        assert_eq!((again.status, again.problem()), (410, "archive-gone"));
        let left = "SELECT count(*) FROM ledger.piece";
        let left: i64 = bed
            .superuser()
            .await
            .query_one(left, &[])
            .await
            .unwrap()
            .get(0);
        assert_eq!(left, 0);
        // Submitting again with the same idempotency key returns the closed request.
        assert_eq!(
            forms.file(Some("copy-1"), &asks("access")).await.status,
            200
        );
        assert_no_leak(&bed);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corrections_and_opt_outs_wait_in_the_list_until_a_person_closes_them() {
    bounded(async {
        let bed = Bed::new().await;
        let gateway = bed.gateway(&[]).await;
        let mut client = gateway.client("forms-token");
        // A correction does not need the identifiers that the targets require.
        let mut correction = asks("correction");
        correction["identifiers"] = json!({"email": CANARY});
        let correction = client.file(None, &correction).await;
        assert_eq!(
            (correction.status, &correction.body["state"]),
            (201, &json!("in-review"))
        );
        assert!(correction.body["answerBy"].is_string());
        let opt_out = client.file(None, &asks("opt-out")).await;
        let listed = client.get("/v1/requests?state=in-review").await;
        let kinds: Vec<_> = listed.body["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|i| &i["kind"])
            .collect();
        assert_eq!(kinds.len(), 2, "{listed:?}");

        let close = format!("/v1/requests/{}/close", correction.id());
        for (body, problem) in [
            (json!({}), "missing-field"),
            (
                json!({"outcome": format!("{CANARY} moved")}),
                "invalid-request",
            ),
            (json!({"outcome": "done", "why": "x"}), "unknown-field"),
        ] {
            let refused = client.post(&close, &body).await;
            assert_eq!(
                (refused.status, refused.problem()),
                (422, problem),
                "{body}"
            );
        }
        for _ in 0..2 {
            let closed = client.post(&close, &json!({"outcome": "done"})).await;
            assert_eq!(
                (closed.status, &closed.body["state"]),
                (200, &json!("closed")),
                "{closed:?}"
            );
            assert_eq!(closed.body["decision"]["outcome"], "done");
        }
        let archive = format!("/v1/requests/{}/archive", opt_out.id());
        let none = gateway.client("officer-token").get(&archive).await;
        assert_eq!((none.status, none.problem()), (409, "wrong-state"));
        until("the opt-out appears in the metrics", async || {
            let metric = r#"rights_other_requests{type="opt-out",state="in-review"} "#;
            gateway.metric(metric).await == Some(1.0)
        })
        .await;
        assert_no_leak(&bed);
    })
    .await;
}
