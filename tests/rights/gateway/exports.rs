//! Tests export downloads, which need the `fetch` verb and count only when confirmed, and requests
//! that staff complete manually.

use std::io::{Cursor, Read as _};
use std::time::Duration;

use domicile::ledger::Ledger;
use domicile::ledger::encryption::Keyring;
use domicile::requests::export_format;
use domicile::requests::export_format::{CHUNK_BYTES, FrameTag};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::fixture::{GatewayFixture, RunningGateway, targets};
use super::{CANARY, assert_no_leak};
use crate::claiming::Claiming as _;
use crate::servers::wait_until;
use crate::with_timeout;

fn request_of_kind(kind: &str) -> Value {
    json!({"kind": kind, "identifiers": {"customerId": CANARY}, "regimes": ["eu-gdpr"]})
}

/// Acts as a worker that exports the next data subject from each target: a row that contains HTML
/// markup, and `photo` as a file.
pub async fn run_export(fixture: &GatewayFixture, worker: &Ledger, photo: &[u8]) {
    let keyring = Keyring::load(&fixture.keys_dir()).unwrap();
    for target in targets() {
        let lease = Duration::from_secs(60);
        let claimed = worker.claim_export(&target.name, "here", "w", lease).await;
        let step = claimed.unwrap().unwrap();
        let key = keyring.chunk_key(step.step.request, step.key_epoch, &step.wrapped_key);
        let key = key.unwrap();
        let mut stream = Vec::new();
        export_format::write_frame(&mut stream, FrameTag::Collection, b"public.customer");
        let row = json!({"id": CANARY, "note": "<script>alert(1)</script>"}).to_string();
        export_format::write_frame(&mut stream, FrameTag::Record, row.as_bytes());
        export_format::write_frame(&mut stream, FrameTag::File, b"../../photo.jpg");
        for bytes in photo.chunks(CHUNK_BYTES) {
            export_format::write_frame(&mut stream, FrameTag::Bytes, bytes);
        }
        let mut n = 0;
        for chunk in stream.chunks(CHUNK_BYTES) {
            let ciphertext = key.encrypt(step.step.queue, n, chunk).unwrap();
            worker
                .store_chunk(step.step, step.lease, n, &ciphertext)
                .await
                .unwrap();
            n += 1;
        }
        let evidence = json!({"found": true, "rows": {"public.customer": 1}});
        let evidence = serde_json::from_value(evidence.clone()).unwrap();
        let rules = target.rules_digest();
        let completed = worker.complete_export(step.step, step.lease, n, &evidence, &rules);
        assert_eq!(completed.await, Ok(true));
    }
}

/// Reads the first `byte_count` bytes of a download response and then disconnects.
async fn abort_download(gateway: &RunningGateway, path: &str, byte_count: usize) {
    let mut stream = gateway.client("officer-token").connect_raw().await.unwrap();
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer officer-token\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut received = vec![0; byte_count];
    stream.read_exact(&mut received).await.unwrap();
    assert!(
        received.starts_with(b"HTTP/1.1 200"),
        "{}",
        String::from_utf8_lossy(&received[..60])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn export_is_kept_until_the_client_confirms_its_download() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&[]).await;
        let worker = fixture.worker();
        worker
            .publish_targets(1, &fixture.workflow().targets)
            .await
            .unwrap();
        let (mut forms, mut officer) = (
            gateway.client("forms-token"),
            gateway.client("officer-token"),
        );
        let submitted = forms
            .submit(Some("copy-1"), &request_of_kind("access"))
            .await;
        assert_eq!(
            (submitted.status, &submitted.body["state"]),
            (201, &json!("open")),
            "{submitted:?}"
        );
        let path = format!("/v1/requests/{}", submitted.id());
        let archive_path = format!("{path}/archive");
        let early = officer.get(&archive_path).await;
        assert_eq!((early.status, early.problem_type()), (409, "wrong-state"));

        // Random bytes do not compress, so the archive keeps its size.
        let photo: Vec<u8> = (0..1_000_000).map(|_| rand::random()).collect();
        run_export(&fixture, &worker, &photo).await;
        let ready = forms.get(&path).await;
        assert_eq!(ready.body["state"], "ready", "{ready:?}");
        assert!(ready.body["fetchBy"].is_string());
        assert_eq!(ready.body["steps"][0]["outcome"], "exported");
        // The verbs to submit, read and update requests do not grant access to the exported data.
        let rejected = forms.get(&archive_path).await;
        assert_eq!(
            (rejected.status, rejected.problem_type()),
            (403, "forbidden")
        );

        let restricted = fixture.start_gateway(&["--no-exports"]).await;
        let refused = restricted.client("officer-token").get(&archive_path).await;
        assert_eq!(
            (refused.status, refused.problem_type()),
            (503, "export-not-permitted")
        );

        // Abort near the start, in the middle and near the end, and then read everything as a proxy would.
        let connections = async || gateway.metric("rights_connections ").await.unwrap();
        let idle_connections = connections().await;
        for byte_count in [100, 1_000_000, 1_900_000] {
            abort_download(&gateway, &archive_path, byte_count).await;
        }
        assert_eq!(officer.get(&archive_path).await.status, 200);
        drop(officer);
        wait_until("the connections are closed", async || {
            connections().await < idle_connections
        })
        .await;
        assert_eq!(forms.get(&path).await.body["state"], "ready");

        let mut officer = gateway.client("officer-token");
        let fetched = officer.get(&archive_path).await;
        assert_eq!(
            (fetched.status, &fetched.headers["content-type"]),
            (200, &"application/zip".parse().unwrap())
        );
        let mut zip = zip::ZipArchive::new(Cursor::new(&fetched.bytes)).unwrap();
        let mut read_entry = |name: &str| {
            let mut bytes = Vec::new();
            zip.by_name(name).unwrap().read_to_end(&mut bytes).unwrap();
            bytes
        };
        assert_eq!(read_entry("accounts/files/_.._photo.jpg"), photo);
        let page = String::from_utf8(read_entry("sessions/sessions.html")).unwrap();
        assert!(
            page.contains("&lt;script&gt;") && !page.contains("<script"),
            "{page}"
        );
        let manifest: Value = serde_json::from_slice(&read_entry("manifest.json")).unwrap();
        assert_eq!(manifest["request"], submitted.id());
        assert_eq!(manifest["files"].as_array().unwrap().len(), 7);

        let closed = officer.post(&format!("{path}/close"), &Value::Null).await;
        assert_eq!(closed.body["state"], "closed", "{closed:?}");
        let repeated = officer.post(&format!("{path}/close"), &Value::Null).await;
        assert_eq!(repeated.status, 200, "{repeated:?}");
        assert!(
            closed.body["decision"]["by"]
                .as_str()
                .unwrap()
                .contains("officer")
        );
        let second_download = officer.get(&archive_path).await;
        assert_eq!(
            (second_download.status, second_download.problem_type()),
            (410, "archive-gone")
        );
        let chunk_count = "SELECT count(*) FROM ledger.export_chunk";
        let chunk_count: i64 = fixture
            .superuser()
            .await
            .query_one(chunk_count, &[])
            .await
            .unwrap()
            .get(0);
        assert_eq!(chunk_count, 0);
        // Submitting again with the same idempotency key returns the closed request.
        assert_eq!(
            forms
                .submit(Some("copy-1"), &request_of_kind("access"))
                .await
                .status,
            200
        );
        assert_no_leak(&fixture);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corrections_and_opt_outs_stay_in_review_until_closed_manually() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&[]).await;
        let mut client = gateway.client("forms-token");
        // A correction does not need the identifiers that the targets require.
        let mut correction = request_of_kind("correction");
        correction["identifiers"] = json!({"email": CANARY});
        let correction = client.submit(None, &correction).await;
        assert_eq!(
            (correction.status, &correction.body["state"]),
            (201, &json!("in-review"))
        );
        assert!(correction.body["answerBy"].is_string());
        let opt_out = client.submit(None, &request_of_kind("opt-out")).await;
        let listed = client.get("/v1/requests?state=in-review").await;
        let kinds: Vec<_> = listed.body["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|i| &i["kind"])
            .collect();
        assert_eq!(kinds.len(), 2, "{listed:?}");

        let close_path = format!("/v1/requests/{}/close", correction.id());
        for (body, problem) in [
            (json!({}), "missing-field"),
            (
                json!({"outcome": format!("{CANARY} moved")}),
                "invalid-request",
            ),
            (json!({"outcome": "done", "why": "x"}), "unknown-field"),
        ] {
            let rejected = client.post(&close_path, &body).await;
            assert_eq!(
                (rejected.status, rejected.problem_type()),
                (422, problem),
                "{body}"
            );
        }
        for _ in 0..2 {
            let closed = client.post(&close_path, &json!({"outcome": "done"})).await;
            assert_eq!(
                (closed.status, &closed.body["state"]),
                (200, &json!("closed")),
                "{closed:?}"
            );
            assert_eq!(closed.body["decision"]["outcome"], "done");
        }
        let archive_path = format!("/v1/requests/{}/archive", opt_out.id());
        let no_export = gateway.client("officer-token").get(&archive_path).await;
        assert_eq!(
            (no_export.status, no_export.problem_type()),
            (409, "wrong-state")
        );
        // The verb `fetch` closes only a request whose export is ready.
        let close_path = format!("/v1/requests/{}/close", opt_out.id());
        let mut officer = gateway.client("officer-token");
        let denied = officer.post(&close_path, &json!({"outcome": "done"})).await;
        assert_eq!(denied.status, 403, "{denied:?}");
        let gateway = fixture.start_gateway_for_metrics().await;
        wait_until("the opt-out appears in the metrics", async || {
            let metric = r#"rights_other_requests{type="opt-out",state="in-review"} "#;
            gateway.metric(metric).await == Some(1.0)
        })
        .await;
        assert_no_leak(&fixture);
    })
    .await;
}
