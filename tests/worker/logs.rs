//! Tests that a request can be traced through the logs by its ID, and that the logs never contain a
//! subject's identifiers, even after failures or when a client sends them in the wrong field.

use axum::body::Body;
use axum::http::Request;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use uuid::Uuid;

use crate::exports::{submit_access_request, wait_for_export};
use crate::fixture::{WORKFLOW, WorkerFixture, cache_target, redis_target, shop_target};
use crate::gateway_client::{GatewayClient, post_request};
use crate::servers::wait_until;
use crate::subjects::{TestSubject, seed_data, submit_to_gateway};
use crate::{first_request_id, wait_for_requests_to_end};

/// A marker that is part of every identifier in these tests.
const CANARY: &str = "canarymarker";
/// A subject identifier that looks like a request ID.
const UUID_IDENTIFIER: &str = "0198a5c2-7d1e-7b40-9c55-3f0e6a81d2b7";

/// Returns the lowercased `needle` as plain text, in hexadecimal, URL-escaped, JSON-escaped and as
/// a list of bytes.
fn text_encodings(needle: &str) -> Vec<String> {
    let encode = |encode_byte: fn(u8) -> String, separator: &str| {
        let parts: Vec<String> = needle.to_lowercase().bytes().map(encode_byte).collect();
        parts.join(separator)
    };
    vec![
        needle.to_lowercase(),
        hex::encode(needle.to_lowercase()),
        encode(|b| format!("%{b:02x}"), ""),
        encode(|b| format!("\\u{b:04x}"), ""),
        encode(|b| b.to_string(), ","),
        encode(|b| b.to_string(), ", "),
    ]
}

/// Returns the Base64 substrings that `needle` produces at each of the three byte alignments, in
/// both alphabets.
fn base64_encodings(needle: &str) -> Vec<String> {
    let encode_at = |offset: usize| {
        let text = format!("{}{needle}", " ".repeat(offset));
        let stable_range = (offset * 8).div_ceil(6)..text.len() * 8 / 6;
        [STANDARD_NO_PAD.encode(&text), URL_SAFE_NO_PAD.encode(&text)]
            .map(|encoded| encoded[stable_range.clone()].to_owned())
    };
    (0..3).flat_map(encode_at).collect()
}

/// Returns the lines that contain `needle` in any encoding.
fn lines_containing<'a>(log: &'a str, needle: &str) -> Vec<&'a str> {
    let (plain, encoded) = (text_encodings(needle), base64_encodings(needle));
    let contains_needle = |line: &&str| {
        let lowercase = line.to_lowercase();
        plain.iter().any(|s| lowercase.contains(s)) || encoded.iter().any(|s| line.contains(s))
    };
    log.lines().filter(contains_needle).collect()
}

#[test]
fn finds_canary_in_every_encoding() {
    for line in [
        r#"{"message":"no such row: Canarymarker"}"#,
        "GET /%63%61%6E%61%72%79%6D%61%72%6B%65%72",
        r"\u0063\u0061\u006e\u0061\u0072\u0079\u006d\u0061\u0072\u006b\u0065\u0072",
        r"\x63616e6172796d61726b6572",
        "[99, 97, 110, 97, 114, 121, 109, 97, 114, 107, 101, 114]",
        // {"customerId":"canarymarker"}, preceded by zero, one and two spaces.
        "eyJjdXN0b21lcklkIjoiY2FuYXJ5bWFya2VyIn0=",
        "IHsiY3VzdG9tZXJJZCI6ImNhbmFyeW1hcmtlciJ9",
        "ICB7ImN1c3RvbWVySWQiOiJjYW5hcnltYXJrZXIifQ==",
    ] {
        assert_eq!(lines_containing(line, CANARY), [line]);
    }
    assert!(lines_containing("canary, marker", CANARY).is_empty());
}

/// Sends the canary in every part of a request where a client might put an identifier by mistake.
async fn send_misplaced_identifiers(fixture: &WorkerFixture, client: &mut GatewayClient) {
    let without_body = |method: &str, path: &str| {
        Request::builder()
            .method(method)
            .uri(path)
            .body(Body::empty())
            .unwrap()
    };
    let with_header = |name: &str, value: &str| {
        let request = Request::get("/v1/requests").header(name, value);
        request.body(Body::empty()).unwrap()
    };
    let with_body = |content_type: &str, text: String| {
        let request = Request::post("/v1/requests").header("content-type", content_type);
        request.body(Body::from(text)).unwrap()
    };
    let canary_base64 = URL_SAFE_NO_PAD.encode(CANARY);
    for request in [
        without_body("GET", &format!("/{CANARY}")),
        without_body("GET", &format!("/v1/requests/{CANARY}")),
        without_body("GET", &format!("/v1/requests/{UUID_IDENTIFIER}")),
        without_body("GET", &format!("/v1/requests/{UUID_IDENTIFIER}/archive")),
        without_body(
            "GET",
            &format!("/v1/requests?state={CANARY}%40mail.example"),
        ),
        without_body("GET", &format!("/v1/requests?{CANARY}=1")),
        without_body("GET", &format!("/v1/requests?after={canary_base64}")),
        without_body("POST", &format!("/v1/requests/{UUID_IDENTIFIER}/withdraw")),
        without_body("POST", &format!("/v1/requests/{CANARY}/approve")),
        without_body(CANARY, "/v1/requests"),
        with_header("authorization", &format!("Bearer {CANARY}")),
        with_header("authorization", CANARY),
        post_request(
            "/v1/targets/canarymarker/retire",
            None,
            &json!({"reason": CANARY}),
        ),
        post_request("/v1/requests", None, &json!({"kind": CANARY})),
        post_request("/v1/requests", None, &json!({CANARY: "deletion"})),
        post_request(
            "/v1/requests",
            None,
            &json!({"kind": "deletion", "identifiers": {CANARY: "1"}}),
        ),
        post_request(
            "/v1/requests",
            Some(&CANARY.repeat(20)),
            &json!({"kind": "deletion"}),
        ),
        post_request("/v1/requests/bulk", None, &json!({"requests": CANARY})),
        with_body(
            "application/json",
            format!(r#"{{"identifiers": {{"email": "{CANARY}"#),
        ),
        with_body(CANARY, "{}".to_owned()),
    ] {
        let description = format!("{request:?}");
        let response = client.send(request).await;
        assert!(response.status >= 400, "{description}: {response:?}");
    }
    // Send bytes that are not HTTP, then bytes that are not TLS. It does not matter how the gateway
    // closes these connections.
    let mut stream = client.connect_raw().await.unwrap();
    let _ = stream
        .write_all(format!("{CANARY}\r\n\r\n").as_bytes())
        .await;
    let _ = stream.read_to_end(&mut Vec::new()).await;
    let mut stream = TcpStream::connect(("127.0.0.1", fixture.gateway_port))
        .await
        .unwrap();
    let _ = stream.write_all(CANARY.as_bytes()).await;
    let _ = stream.shutdown().await;
    let _ = stream.read_to_end(&mut Vec::new()).await;
}

/// Parses the JSON log lines, skipping one that is only partly written.
fn parse_log_lines(log: &str) -> Vec<Value> {
    let lines = log.lines();
    lines
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect()
}

/// Returns the log lines that mention the request `id`.
fn request_log_lines(fixture: &WorkerFixture, id: &str) -> Vec<Value> {
    let mut lines = parse_log_lines(&fixture.logs());
    lines.retain(|line| {
        let requests = line["request"].as_str().unwrap_or_default();
        requests.split(' ').any(|request_id| request_id == id)
    });
    lines
}

async fn wait_for_log_line(fixture: &WorkerFixture, id: &str, message: &str, target: &str) {
    wait_until(
        &format!("{message} is logged for request {id} and target {target}"),
        async || {
            let mut lines = request_log_lines(fixture, id).into_iter();
            lines.any(|line| line["message"] == message && line["target"] == target)
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_trace_request_by_id_without_identifiers() {
    let unreachable_target = redis_target("nowhere", 0, &["x:{customerId}"]);
    let fixture = WorkerFixture::new(
        1,
        &json!([shop_target(), cache_target(1), unreachable_target]),
    )
    .await;
    let subject = |name: &str| TestSubject {
        id: format!("{name} \"{CANARY}\" 7/é"),
        email: format!("{name}+{CANARY}@mail.example"),
    };
    let (rejected, erased, exported) = (subject("zoe"), subject("eva"), subject("max"));
    let (shop, mut redis) = (
        fixture.shop_admin().await,
        fixture.connect_redis().await.unwrap(),
    );
    seed_data(
        &shop,
        &mut redis,
        &[rejected.clone(), erased.clone(), exported.clone()],
    )
    .await;
    // One target is unreachable. Another rejects the deletion for this subject, and quotes the
    // identifiers in its error.
    shop.batch_execute(&format!(
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             RAISE EXCEPTION 'no: %', OLD.id USING DETAIL = OLD.email; END $$;
         CREATE TRIGGER refuse BEFORE DELETE ON customers FOR EACH ROW WHEN (OLD.id = '{}') EXECUTE FUNCTION refuse();",
        rejected.id
    ))
    .await
    .unwrap();

    fixture.gateway.start();
    let mut client = fixture.gateway_client();
    let export_path = submit_access_request(&mut client, &exported).await;
    let export_id = export_path.rsplit('/').next().unwrap().to_owned();
    let mut deletions = submit_to_gateway(&mut client, std::slice::from_ref(&rejected)).await;
    let id = first_request_id(&deletions).to_string();
    deletions.extend(submit_to_gateway(&mut client, &[erased]).await);
    send_misplaced_identifiers(&fixture, &mut client).await;
    fixture.start_workers();
    wait_for_log_line(
        &fixture,
        &id,
        "request accepted",
        "domicile_gateway::group_commit",
    )
    .await;
    wait_for_log_line(&fixture, &id, "step failed", "shop").await;
    wait_for_log_line(
        &fixture,
        &id,
        "the target is failing; its steps are paused until it recovers",
        "nowhere",
    )
    .await;
    wait_for_log_line(&fixture, &export_id, "export failed", "nowhere").await;

    let url = format!("redis://:r-secret@127.0.0.1:{}", fixture.redis_port);
    std::fs::write(fixture.dir.path().join("targets-a/nowhere/url"), url).unwrap();
    shop.batch_execute("DROP TRIGGER refuse ON customers")
        .await
        .unwrap();
    wait_for_requests_to_end(&fixture, &deletions).await;
    wait_for_export(&mut client, &export_path).await;
    assert_eq!(
        client.get(&format!("{export_path}/archive")).await.status,
        200
    );
    let late_withdrawal = Request::post(format!("/v1/requests/{id}/withdraw")).body(Body::empty());
    assert_eq!(client.send(late_withdrawal.unwrap()).await.status, 409);
    for target in ["shop", "cache", "nowhere"] {
        wait_for_log_line(&fixture, &id, "step completed", target).await;
        wait_for_log_line(&fixture, &export_id, "export completed", target).await;
    }
    wait_for_log_line(
        &fixture,
        &export_id,
        "sending the export archive",
        "domicile_gateway::api::archive",
    )
    .await;
    let is_rejected_withdrawal = |line: &Value| {
        line["route"] == "/v1/requests/{id}/withdraw"
            && line["status"] == 409
            && line["problem"] == "wrong-state"
    };
    wait_until("the rejected withdrawal is logged", async || {
        request_log_lines(&fixture, &id)
            .iter()
            .any(is_rejected_withdrawal)
    })
    .await;

    let lines = parse_log_lines(&fixture.workers[0].logs());
    let ids: Vec<String> = deletions
        .keys()
        .map(Uuid::to_string)
        .chain([export_id])
        .collect();
    let step_messages = [
        "step failed",
        "call to the target failed",
        "step not completed; it will be retried",
        "data verified as absent; a second verification is scheduled",
        "step completed",
        "export failed",
        "export completed",
    ];
    for message in step_messages {
        let mut matching = lines.iter().filter(|line| line["message"] == message);
        assert!(
            matching.clone().next().is_some(),
            "{message} isn't in the log"
        );
        let has_context = |line: &Value| {
            let target = line["target"].as_str().unwrap();
            let requests = line["request"].as_str().unwrap_or_default();
            line["workflow"] == WORKFLOW
                && ["shop", "cache", "nowhere"].contains(&target)
                && requests
                    .split(' ')
                    .all(|request_id| ids.iter().any(|id| id == request_id))
        };
        let incomplete = matching.find(|line| !has_context(line));
        assert_eq!(
            incomplete, None,
            "a log line lacks the workflow, the target or the request ID"
        );
    }

    let log = fixture.logs();
    for needle in [CANARY, UUID_IDENTIFIER, &UUID_IDENTIFIER.replace('-', "")] {
        assert_eq!(lines_containing(&log, needle), Vec::<&str>::new());
    }
    // The malformed requests were logged too, so the search above covers them.
    for expected in [
        "malformed-request",
        "\"route\":\"unknown\"",
        "\"method\":\"other\"",
        "malformed HTTP request",
        "TLS handshake failed",
    ] {
        assert!(log.contains(expected), "{expected} isn't in the log");
    }
}
