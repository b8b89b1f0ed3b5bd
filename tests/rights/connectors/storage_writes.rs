//! Tests writes to a backup or witness bucket against responses that no emulator produces.

use std::sync::{Arc, Mutex};

use axum::http::Method;
use axum::response::Response;
use domicile::api::object_storage::ObjectStore;
use domicile::api::secrets::files;
use domicile::backup::bucket::BackupBucket;
use domicile::backup::mounted_secret::BucketCredentials;
use domicile_test_support::cloud_storage::exchange::{
    build_response, gcs_error, json_response, xml_response,
};
use domicile_test_support::cloud_storage::{Cloud, CloudServices};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::object_layout::BUCKET;
use super::storage_model::open_backups;

/// Opens an S3 bucket with a temporary access key. The endpoint requires its session token.
fn open_s3(services: &CloudServices) -> BackupBucket {
    let mut config = services.object_store(BUCKET);
    config.workload_identity = false;
    let mut credentials = BucketCredentials::from_access_key("key-WXYZ", "secret");
    credentials
        .files
        .insert(files::SESSION_TOKEN.into(), b"session\n".to_vec());
    open_backups(config, &credentials)
}

fn s3_error(status: u16, code: &str, message: &str) -> Response {
    xml_response(
        status,
        &format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>"),
    )
}

#[tokio::test]
async fn stale_write_fails_however_the_server_compares_etags() {
    // The first server accepts only unquoted ETags, like some versions of Ceph. The second one
    // ignores an unquoted ETag, and overwrites the object.
    let servers: [fn(&str, u32) -> bool; 2] = [
        |etag, version| etag == version.to_string(),
        |etag, version| etag == format!("\"{version}\"") || !etag.starts_with('"'),
    ];
    Cloud::Aws
        .run(async |services| {
            for accepts in servers {
                let mut version = 1;
                services.intercept(move |request| {
                    if request.method == Method::PUT {
                        if !accepts(request.header("if-match"), version) {
                            return Some(s3_error(412, "PreconditionFailed", ""));
                        }
                        version += 1;
                    }
                    Some(build_response(
                        200,
                        &[("etag", &format!("\"{version}\""))],
                        "",
                    ))
                });
                let bucket = open_s3(services);
                for (version, is_current) in [(0, false), (1, true), (1, false), (2, true)] {
                    let etag = format!("\"{version}\"");
                    assert_eq!(
                        bucket.compare_and_swap("vote", Some(&etag), "x").await,
                        Ok(is_current)
                    );
                }
            }
        })
        .await;
}

#[tokio::test]
async fn conditional_write_is_repeated_only_if_it_was_not_applied() {
    Cloud::Google
        .run(async |services| {
            let bucket = open_backups(services.object_store(BUCKET), &BucketCredentials::default());
            for (status, reason, is_repeated) in [
                (429, "rateLimitExceeded", true),
                (401, "authError", true),
                (503, "backendError", false),
            ] {
                let responses = Arc::new(Mutex::new(vec![
                    json_response(200, &json!({"generation": "8"})),
                    gcs_error(status, reason, ""),
                ]));
                let remaining = Arc::clone(&responses);
                services.intercept(move |request| {
                    assert_eq!(request.parameter("ifGenerationMatch").unwrap(), "7");
                    responses.lock().unwrap().pop()
                });
                let result = bucket.compare_and_swap("vote", Some("7"), "x").await;
                assert_eq!(result.ok(), is_repeated.then_some(true), "{status}");
                assert_eq!(
                    remaining.lock().unwrap().is_empty(),
                    is_repeated,
                    "{status}"
                );
            }
        })
        .await;
}

/// Opens a bucket whose server takes one request per connection, and responds with each status in
/// turn. For `None`, it closes the connection instead. Every write must have the body `x`.
async fn open_scripted(statuses: Vec<Option<u16>>) -> BackupBucket {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        for status in statuses {
            let (mut socket, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !(request.ends_with(b"\r\n\r\nx")
                || request.starts_with(b"GET") && request.ends_with(b"\r\n\r\n"))
            {
                request.push(socket.read_u8().await.unwrap());
            }
            if let Some(status) = status {
                let headers = "etag: \"1\"\r\ncontent-length: 0\r\nconnection: close";
                let response = format!("HTTP/1.1 {status} \r\n{headers}\r\n\r\n");
                socket.write_all(response.as_bytes()).await.unwrap();
            }
        }
    });
    let config = ObjectStore {
        bucket: BUCKET.into(),
        endpoint: Some(endpoint),
        signing_region: "us-west-2".into(),
        ..ObjectStore::default()
    };
    let credentials = BucketCredentials::from_access_key("key", "secret");
    open_backups(config, &credentials)
}

#[tokio::test]
async fn witness_requests_are_repeated_once_after_a_lost_connection() {
    for (statuses, is_written) in [
        (vec![None, Some(200)], Some(true)),
        (vec![Some(412)], Some(false)),
        // The first attempt may be the writer that came first.
        (vec![None, Some(412)], None),
        (vec![None, None, Some(200)], None),
    ] {
        let bucket = open_scripted(statuses.clone()).await;
        let result = bucket.compare_and_swap("vote", None, "x").await;
        let expected = is_written.ok_or(true);
        assert_eq!(
            result.map_err(|e| e.maybe_applied),
            expected,
            "{statuses:?}"
        );
    }
    let bucket = open_scripted(vec![None, Some(200)]).await;
    let found = Some((Vec::new(), "\"1\"".to_owned()));
    assert_eq!(bucket.get_with_etag("vote").await, Ok(found));
}

#[tokio::test]
async fn s3_denials_name_identity_and_permission() {
    Cloud::Aws
        .run(async |services| {
            for permission in ["s3:PutObject", "kms:GenerateDataKey"] {
                let message = format!(
                    "User is not authorized to perform: {permission} on resource: private-name"
                );
                services.intercept(move |_| Some(s3_error(403, "AccessDenied", &message)));
                let detail = open_s3(services).put("a", "x").await.unwrap_err().detail;
                assert!(
                    detail.contains("WXYZ") && detail.contains(permission),
                    "{detail}"
                );
                assert!(!detail.contains("private-name"), "{detail}");
            }
        })
        .await;
}
