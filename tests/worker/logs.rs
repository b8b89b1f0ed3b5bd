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

use crate::bed::{Bed, WORKFLOW, cache, redis_target, shop};
use crate::client::{Client as Desk, post};
use crate::copies::{ask as ask_for_copy, ready};
use crate::people::{Person, ask, plant};
use crate::servers::until;
use crate::{ALONE, drained, only};

/// A marker that is part of every identifier in these tests.
const CANARY: &str = "kanarienvogel";
/// A subject identifier that looks like a request ID.
const NUMBER: &str = "0198a5c2-7d1e-7b40-9c55-3f0e6a81d2b7";

/// Returns the lowercased `needle` as plain text, in hexadecimal, URL-escaped, JSON-escaped and as
/// a list of bytes.
fn spellings(word: &str) -> Vec<String> {
    let each = |write: fn(u8) -> String, between: &str| {
        let all: Vec<String> = word.to_lowercase().bytes().map(write).collect();
        all.join(between)
    };
    vec![
        word.to_lowercase(),
        each(|b| format!("{b:02x}"), ""),
        each(|b| format!("%{b:02x}"), ""),
        each(|b| format!("\\u{b:04x}"), ""),
        each(|b| b.to_string(), ","),
        each(|b| b.to_string(), ", "),
    ]
}

/// Returns the Base64 substrings that `needle` produces at each of the three byte alignments, in
/// both alphabets.
fn in_base64(word: &str) -> Vec<String> {
    let at = |before: usize| {
        let text = format!("{}{word}", " ".repeat(before));
        let own = (before * 8).div_ceil(6)..text.len() * 8 / 6;
        [STANDARD_NO_PAD.encode(&text), URL_SAFE_NO_PAD.encode(&text)]
            .map(|all| all[own.clone()].to_owned())
    };
    (0..3).flat_map(at).collect()
}

/// Returns the lines that contain `needle` in any encoding.
fn telling<'a>(log: &'a str, word: &str) -> Vec<&'a str> {
    let (plain, encoded) = (spellings(word), in_base64(word));
    let tells = |line: &&str| {
        let small = line.to_lowercase();
        plain.iter().any(|s| small.contains(s)) || encoded.iter().any(|s| line.contains(s))
    };
    log.lines().filter(tells).collect()
}

#[test]
fn a_word_is_found_however_it_is_written() {
    for line in [
        r#"{"message":"no such row: Kanarienvogel"}"#,
        "GET /%6B%61%6E%61%72%69%65%6E%76%6F%67%65%6C",
        r"\u006b\u0061\u006e\u0061\u0072\u0069\u0065\u006e\u0076\u006f\u0067\u0065\u006c",
        r"\x6b616e617269656e766f67656c",
        "[107, 97, 110, 97, 114, 105, 101, 110, 118, 111, 103, 101, 108]",
        // {"customerId":"kanarienvogel"}, preceded by zero, one and two spaces.
        "eyJjdXN0b21lcklkIjoia2FuYXJpZW52b2dlbCJ9",
        "IHsiY3VzdG9tZXJJZCI6ImthbmFyaWVudm9nZWwifQ==",
        "ICB7ImN1c3RvbWVySWQiOiJrYW5hcmllbnZvZ2VsIn0=",
    ] {
        assert_eq!(telling(line, CANARY), [line]);
    }
    assert!(telling("kanarien, vogel", CANARY).is_empty());
}

/// Sends the canary in every part of a request where a client might put an identifier by mistake.
async fn write_in_wrong_places(bed: &Bed, desk: &mut Desk) {
    let bare = |method: &str, path: &str| {
        Request::builder()
            .method(method)
            .uri(path)
            .body(Body::empty())
            .unwrap()
    };
    let with = |name: &str, value: &str| {
        let request = Request::get("/v1/requests").header(name, value);
        request.body(Body::empty()).unwrap()
    };
    let body = |kind: &str, text: String| {
        let request = Request::post("/v1/requests").header("content-type", kind);
        request.body(Body::from(text)).unwrap()
    };
    let in_base64 = URL_SAFE_NO_PAD.encode(CANARY);
    for request in [
        bare("GET", &format!("/{CANARY}")),
        bare("GET", &format!("/v1/requests/{CANARY}")),
        bare("GET", &format!("/v1/requests/{NUMBER}")),
        bare("GET", &format!("/v1/requests/{NUMBER}/archive")),
        bare(
            "GET",
            &format!("/v1/requests?state={CANARY}%40mail.example"),
        ),
        bare("GET", &format!("/v1/requests?{CANARY}=1")),
        bare("GET", &format!("/v1/requests?after={in_base64}")),
        bare("POST", &format!("/v1/requests/{NUMBER}/withdraw")),
        bare("POST", &format!("/v1/requests/{CANARY}/approve")),
        bare(CANARY, "/v1/requests"),
        with("authorization", &format!("Bearer {CANARY}")),
        with("authorization", CANARY),
        post(
            "/v1/targets/kanarienvogel/retire",
            None,
            &json!({"reason": CANARY}),
        ),
        post("/v1/requests", None, &json!({"kind": CANARY})),
        post("/v1/requests", None, &json!({CANARY: "deletion"})),
        post(
            "/v1/requests",
            None,
            &json!({"kind": "deletion", "identifiers": {CANARY: "1"}}),
        ),
        post(
            "/v1/requests",
            Some(&CANARY.repeat(20)),
            &json!({"kind": "deletion"}),
        ),
        post("/v1/requests/bulk", None, &json!({"requests": CANARY})),
        body(
            "application/json",
            format!(r#"{{"identifiers": {{"email": "{CANARY}"#),
        ),
        body(CANARY, "{}".to_owned()),
    ] {
        let what = format!("{request:?}");
        let answer = desk.ask(request).await;
        assert!(answer.status >= 400, "{what}: {answer:?}");
    }
    // Send bytes that are not HTTP, then bytes that are not TLS. It does not matter how the gateway
    // closes these connections.
    let mut stream = desk.raw().await.unwrap();
    let _ = stream
        .write_all(format!("{CANARY}\r\n\r\n").as_bytes())
        .await;
    let _ = stream.read_to_end(&mut Vec::new()).await;
    let mut stream = TcpStream::connect(("127.0.0.1", bed.gateway_port))
        .await
        .unwrap();
    let _ = stream.write_all(CANARY.as_bytes()).await;
    let _ = stream.shutdown().await;
    let _ = stream.read_to_end(&mut Vec::new()).await;
}

/// Parses the JSON log lines, skipping one that is only partly written.
fn lines(log: &str) -> Vec<Value> {
    let lines = log.lines();
    lines
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect()
}

/// Returns the log lines that mention the request `id`.
fn about(bed: &Bed, id: &str) -> Vec<Value> {
    let mut lines = lines(&bed.logged());
    lines.retain(|line| {
        let requests = line["request"].as_str().unwrap_or_default();
        requests.split(' ').any(|one| one == id)
    });
    lines
}

async fn says(bed: &Bed, id: &str, message: &str, target: &str) {
    until(
        &format!("{message} is logged for request {id} and target {target}"),
        async || {
            let mut lines = about(bed, id).into_iter();
            lines.any(|line| line["message"] == message && line["target"] == target)
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_is_followed_by_its_id_and_nobody_is_named() {
    let _alone = ALONE.read().await;
    let nowhere = redis_target("nowhere", 0, &["x:{customerId}"]);
    let bed = Bed::new(1, &json!([shop(), cache(1), nowhere])).await;
    let person = |name: &str| Person {
        id: format!("{name} \"{CANARY}\" 7/é"),
        email: format!("{name}+{CANARY}@mail.example"),
    };
    let (refused, erased, copied) = (person("zoe"), person("eva"), person("max"));
    let (shop, mut redis) = (bed.shop_admin().await, bed.redis().await.unwrap());
    plant(
        &shop,
        &mut redis,
        &[refused.clone(), erased.clone(), copied.clone()],
    )
    .await;
    // One target is unreachable. Another rejects the deletion for this subject, and quotes the
    // identifiers in its error.
    shop.batch_execute(&format!(
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             RAISE EXCEPTION 'no: %', OLD.id USING DETAIL = OLD.email; END $$;
         CREATE TRIGGER refuse BEFORE DELETE ON customers FOR EACH ROW WHEN (OLD.id = '{}') EXECUTE FUNCTION refuse();",
        refused.id
    ))
    .await
    .unwrap();

    bed.gateway.start();
    let mut desk = bed.desk();
    let copy = ask_for_copy(&mut desk, &copied).await;
    let copy_id = copy.rsplit('/').next().unwrap().to_owned();
    let mut asked = ask(&mut desk, std::slice::from_ref(&refused)).await;
    let id = only(&asked).to_string();
    asked.extend(ask(&mut desk, &[erased]).await);
    write_in_wrong_places(&bed, &mut desk).await;
    bed.start();
    says(
        &bed,
        &id,
        "request accepted",
        "domicile_rights::gateway::group_commit",
    )
    .await;
    says(&bed, &id, "step failed", "shop").await;
    says(
        &bed,
        &id,
        "the target is failing; its steps are paused until it recovers",
        "nowhere",
    )
    .await;
    says(&bed, &copy_id, "export failed", "nowhere").await;

    let url = format!("redis://:r-secret@127.0.0.1:{}", bed.redis_port);
    std::fs::write(bed.dir.path().join("targets-a/nowhere/url"), url).unwrap();
    shop.batch_execute("DROP TRIGGER refuse ON customers")
        .await
        .unwrap();
    drained(&bed, &asked).await;
    ready(&mut desk, &copy).await;
    assert_eq!(desk.get(&format!("{copy}/archive")).await.status, 200);
    let late = Request::post(format!("/v1/requests/{id}/withdraw")).body(Body::empty());
    assert_eq!(desk.ask(late.unwrap()).await.status, 409);
    for target in ["shop", "cache", "nowhere"] {
        says(&bed, &id, "step completed", target).await;
        says(&bed, &copy_id, "export completed", target).await;
    }
    says(
        &bed,
        &copy_id,
        "export archive downloaded",
        "domicile_rights::gateway::api::archive",
    )
    .await;
    let too_late = |line: &Value| {
        line["route"] == "/v1/requests/{id}/withdraw"
            && line["status"] == 409
            && line["problem"] == "wrong-state"
    };
    assert!(about(&bed, &id).iter().any(too_late));

    let lines = lines(&bed.workers[0].logged());
    let ids: Vec<String> = asked.keys().map(Uuid::to_string).chain([copy_id]).collect();
    let of_steps = [
        "step failed",
        "call to the target failed",
        "step not completed; it will be retried",
        "data verified as absent; a second verification is scheduled",
        "step completed",
        "export failed",
        "export completed",
    ];
    for message in of_steps {
        let mut all = lines.iter().filter(|line| line["message"] == message);
        assert!(all.clone().next().is_some(), "{message} isn't in the log");
        let whole = |line: &Value| {
            let target = line["target"].as_str().unwrap();
            let requests = line["request"].as_str().unwrap_or_default();
            line["workflow"] == WORKFLOW
                && ["shop", "cache", "nowhere"].contains(&target)
                && requests
                    .split(' ')
                    .all(|one| ids.iter().any(|id| id == one))
        };
        let lacks = all.find(|line| !whole(line));
        assert_eq!(lacks, None, "a log line lacks the workflow, the target or the request ID");
    }

    let log = bed.logged();
    for word in [CANARY, NUMBER, &NUMBER.replace('-', "")] {
        assert_eq!(telling(&log, word), Vec::<&str>::new());
    }
    // The malformed requests were logged too, so the search above covers them.
    for said in [
        "malformed-request",
        "\"route\":\"unknown\"",
        "\"method\":\"other\"",
        "malformed HTTP request",
        "TLS handshake failed",
    ] {
        assert!(log.contains(said), "{said} isn't in the log");
    }
}
