//! Tests the S3 connector against a fake HTTP server, for responses that MinIO does not produce:
//! throttling, redirects to another region, and errors inside a 200 response.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use domicile::connectors::{Connector, FailureReason, Presence, build_connector};
use domicile::requests::model::Severity;
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::s3::{target, write_access_key};
use super::suite::{TEST_LIMITS, erase, probe, test_subject};
use crate::servers::temp_dir;
use crate::subnet::Subnet;

type QueryParams = HashMap<String, String>;
/// Maps a request's query parameters and body to a status and a response body. `None` selects the
/// response of an empty bucket.
type Handler = Arc<dyn Fn(&QueryParams, &str) -> Option<(u16, String)> + Send + Sync>;

struct FakeS3 {
    credentials: TempDir,
    endpoint: String,
}

impl FakeS3 {
    async fn new(
        handler: impl Fn(&QueryParams, &str) -> Option<(u16, String)> + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind((Subnet::new().address(1), 0))
            .await
            .unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let handler: Handler = Arc::new(handler);
        let app = Router::new().fallback(handle_request).with_state(handler);
        tokio::spawn(async { axum::serve(listener, app).await });
        let credentials = temp_dir();
        write_access_key(credentials.path(), "photos", "secret");
        Self {
            credentials,
            endpoint,
        }
    }

    fn connector(&self) -> Box<dyn Connector> {
        let missing_dir = std::path::Path::new("/nonexistent");
        let target = target(&self.endpoint);
        build_connector(
            &target,
            missing_dir,
            self.credentials.path(),
            "x",
            TEST_LIMITS,
        )
        .unwrap()
    }
}

async fn handle_request(
    State(handler): State<Handler>,
    Query(query): Query<QueryParams>,
    body: String,
) -> (StatusCode, String) {
    let (status, body) = handler(&query, &body).unwrap_or_else(|| empty_bucket_response(&query));
    (StatusCode::from_u16(status).unwrap(), body)
}

/// Returns the response of an empty bucket.
fn empty_bucket_response(query: &QueryParams) -> (u16, String) {
    let root_elements = [
        ("versions", "ListVersionsResult"),
        ("list-type", "ListBucketResult"),
        ("uploads", "ListMultipartUploadsResult"),
        ("delete", "DeleteResult"),
        ("versioning", "VersioningConfiguration"),
        ("replication", "ReplicationConfiguration"),
        ("lifecycle", "LifecycleConfiguration"),
        ("object-lock", "ObjectLockConfiguration"),
    ];
    let name = root_elements
        .iter()
        .find(|(param, _)| query.contains_key(*param));
    if query.keys().all(|param| param.starts_with("X-Amz-")) {
        return (404, "<Error><Code>NoSuchKey</Code></Error>".into());
    }
    let name = name.map_or("Result", |(_, name)| name);
    (200, format!("<{name}></{name}>"))
}

fn error_response(status: u16, code: &str, extra_xml: &str) -> Option<(u16, String)> {
    Some((
        status,
        format!("<Error><Code>{code}</Code>{extra_xml}</Error>"),
    ))
}

/// Returns a listing with one version under the requested prefix, if that prefix is under
/// `uploads/`.
fn single_version_listing(query: &QueryParams) -> Option<(u16, String)> {
    let prefix = query.get("prefix").filter(|p| p.starts_with("uploads/"))?;
    Some((
        200,
        format!(
            "<ListVersionsResult><Version><Key>{prefix}a</Key><VersionId>1</VersionId><IsLatest>true</IsLatest></Version></ListVersionsResult>"
        ),
    ))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_throttled_requests() {
    let attempts: Mutex<HashMap<String, u32>> = Mutex::default();
    let store = FakeS3::new(move |query, _| {
        let mut request_key: Vec<_> = query
            .iter()
            .filter(|(name, _)| !name.starts_with("X-"))
            .collect();
        request_key.sort();
        let mut attempts = attempts.lock().unwrap();
        let attempts = attempts.entry(format!("{request_key:?}")).or_default();
        *attempts += 1;
        if *attempts < 3 {
            error_response(503, "SlowDown", "")
        } else {
            None
        }
    })
    .await;
    let subjects = [test_subject(1)];
    assert!(erase(&*store.connector(), &subjects).await.unwrap()[0].is_ok());
    let always_throttled = FakeS3::new(|_, _| error_response(503, "SlowDown", "")).await;
    let failure = erase(&*always_throttled.connector(), &subjects)
        .await
        .unwrap_err();
    assert_eq!(failure.reason, FailureReason::Unreachable);
    assert!(failure.detail.contains("busy"), "{failure}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_per_object_errors_of_bulk_delete() {
    let subjects = [test_subject(1), test_subject(2)];
    let id = |n: usize| subjects[n].values("customerId")[0].clone();
    // The first subject's version is not deleted, although the response has status 200.
    for (code, reason) in [
        ("AccessDenied", FailureReason::Refused),
        ("InternalError", FailureReason::Unreachable),
    ] {
        let failing_key = format!("uploads/{}/a", id(0));
        let store = FakeS3::new(move |query, _| {
            if query.contains_key("delete") {
                let error = format!(
                    "<Error><Key>{failing_key}</Key><VersionId>1</VersionId><Code>{code}</Code></Error>"
                );
                return Some((200, format!("<DeleteResult>{error}</DeleteResult>")));
            }
            single_version_listing(query)
        })
        .await;
        let results = erase(&*store.connector(), &subjects).await.unwrap();
        assert_eq!(results[0].as_ref().unwrap_err().reason, reason);
        assert!(results[1].is_ok());
    }
    // The response reports an error without naming the object.
    let unattributed = FakeS3::new(|query, _| {
        let unattributed = "<DeleteResult><Error><Code>InternalError</Code></Error></DeleteResult>";
        query
            .get("delete")
            .map(|_| (200, unattributed.to_owned()))
            .or_else(|| single_version_listing(query))
    })
    .await;
    let failure = erase(&*unattributed.connector(), &subjects)
        .await
        .unwrap_err();
    assert!(
        failure.maybe_applied && failure.reason == FailureReason::Protocol,
        "{failure}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explains_why_bucket_is_unusable() {
    let subjects = [test_subject(1)];
    let expired = "<Message>Request has expired</Message>";
    for (status, code, extra_xml, reason, expected_detail) in [
        (
            301,
            "PermanentRedirect",
            "<Region>eu-west-1</Region>",
            FailureReason::Missing,
            "eu-west-1",
        ),
        (
            400,
            "AuthorizationQueryParametersError",
            "<Region>eu-west-1</Region>",
            FailureReason::Missing,
            "eu-west-1",
        ),
        (
            403,
            "AccessDenied",
            expired,
            FailureReason::Credentials,
            "clock",
        ),
        (
            403,
            "InvalidAccessKeyId",
            "",
            FailureReason::Credentials,
            "access key",
        ),
        (404, "NoSuchBucket", "", FailureReason::Missing, "people"),
    ] {
        let store = FakeS3::new(move |_, _| error_response(status, code, extra_xml)).await;
        let connector = store.connector();
        for failure in [
            erase(&*connector, &subjects).await.unwrap_err(),
            probe(&*connector, &subjects, &[]).await.unwrap_err(),
        ] {
            assert_eq!(failure.reason, reason, "{failure}");
            assert!(failure.detail.contains(expected_detail), "{failure}");
        }
    }
    // A web server that returns the same page for every path.
    let web_server = FakeS3::new(|_, _| Some((200, "Welcome!".into()))).await;
    let failure = probe(&*web_server.connector(), &subjects, &[])
        .await
        .unwrap_err();
    assert_eq!(failure.reason, FailureReason::Protocol);
    // The access key is valid but lacks permissions.
    let denied = FakeS3::new(|_, _| error_response(403, "AccessDenied", "")).await;
    let connector = denied.connector();
    let failure = probe(&*connector, &subjects, &[])
        .await
        .unwrap()
        .remove(0)
        .unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(
        failure.detail.contains("s3:ListBucketVersions"),
        "{failure}"
    );
    let findings = connector.check().await.unwrap();
    assert!(
        findings.iter().all(|f| f.severity == Severity::Blocking),
        "{findings:?}"
    );
    for permission in [
        "s3:ListBucketVersions",
        "s3:DeleteObjectVersion",
        "s3:ListBucketMultipartUploads",
    ] {
        assert!(
            findings.iter().any(|f| f.detail.contains(permission)),
            "{permission}: {findings:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_replication_to_other_buckets() {
    let store = FakeS3::new(|query, _| {
        query.contains_key("replication").then(|| {
            let rule = "<Rule><Status>Enabled</Status><Destination><Bucket>arn:aws:s3:::mirror</Bucket></Destination></Rule>";
            (200, format!("<ReplicationConfiguration>{rule}</ReplicationConfiguration>"))
        })
    })
    .await;
    let connector = store.connector();
    let presence = probe(&*connector, &[test_subject(1)], &[])
        .await
        .unwrap()
        .remove(0);
    match presence.unwrap() {
        Presence::Absent {
            residue_until,
            evidence,
        } => {
            assert!(residue_until.is_some());
            assert_eq!(evidence["copiedTo"][0], "mirror");
        }
        other => panic!("{other:?}"),
    }
    let findings = connector.check().await.unwrap();
    let replication_finding = findings
        .iter()
        .find(|f| f.severity == Severity::Omission)
        .unwrap();
    assert!(
        replication_finding.detail.contains("mirror"),
        "{replication_finding:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_objects_if_versioning_is_not_implemented() {
    let subjects = [test_subject(1)];
    let exists = Arc::new(Mutex::new(true));
    let object = format!("uploads/{}/a", subjects[0].values("customerId")[0]);
    let (shared_exists, object_key) = (Arc::clone(&exists), object.clone());
    let handler = move |query: &QueryParams, body: &str| {
        let mut exists = shared_exists.lock().unwrap();
        if query.contains_key("delete") {
            assert!(body.contains(&object_key) && !body.contains("VersionId"));
            *exists = false;
        }
        if query.contains_key("versions") || query.contains_key("versioning") {
            return error_response(501, "NotImplemented", "");
        }
        let prefix = query.get("prefix")?;
        let is_listed = *exists && object_key.starts_with(prefix);
        is_listed.then(|| {
            (
                200,
                format!(
                    "<ListBucketResult><Contents><Key>{object_key}</Key></Contents></ListBucketResult>"
                ),
            )
        })
    };
    let store = FakeS3::new(handler).await;
    let connector = store.connector();
    assert_eq!(
        probe(&*connector, &subjects, &[]).await.unwrap(),
        [Ok(Presence::Present)]
    );
    assert!(erase(&*connector, &subjects).await.unwrap()[0].is_ok());
    assert!(matches!(
        probe(&*connector, &subjects, &[]).await.unwrap()[0],
        Ok(Presence::Absent { .. })
    ));
    // A store that has versioning enabled but cannot list versions would retain the subject's data.
    let unlistable = FakeS3::new(|query, _| {
        if query.contains_key("versions") {
            return error_response(501, "NotImplemented", "");
        }
        let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        query.get("versioning").map(|_| (200, enabled.to_owned()))
    })
    .await;
    let presence = probe(&*unlistable.connector(), &subjects, &[])
        .await
        .unwrap()
        .remove(0);
    assert_eq!(presence.unwrap_err().reason, FailureReason::Refused);
}
