//! Tests the S3 connector against a fake HTTP server, for responses that MinIO does not produce:
//! throttling, redirects to another region, and errors inside a 200 response.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use domicile::connectors::{Connector, Presence, FailureReason, build_connector};
use domicile::ledger::model::Severity;
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::s3::{target, write_key};
use super::suite::{LIMITS, erase, person, probe};
use crate::servers::folder;
use crate::subnet::Subnet;

type Asked = HashMap<String, String>;
/// Maps a request's query parameters and body to a status and a response body. `None` selects the
/// response of an empty bucket.
type Says = Arc<dyn Fn(&Asked, &str) -> Option<(u16, String)> + Send + Sync>;

struct Store {
    credentials: TempDir,
    endpoint: String,
}

impl Store {
    async fn new(
        says: impl Fn(&Asked, &str) -> Option<(u16, String)> + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind((Subnet::new().at(1), 0)).await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let says: Says = Arc::new(says);
        let app = Router::new().fallback(answer).with_state(says);
        tokio::spawn(async { axum::serve(listener, app).await });
        let credentials = folder();
        write_key(credentials.path(), "photos", "secret");
        Self {
            credentials,
            endpoint,
        }
    }

    fn connector(&self) -> Box<dyn Connector> {
        let none = std::path::Path::new("/nonexistent");
        let target = target(&self.endpoint);
        build_connector(&target, none, self.credentials.path(), "x", LIMITS).unwrap()
    }
}

async fn answer(
    State(says): State<Says>,
    Query(asked): Query<Asked>,
    body: String,
) -> (StatusCode, String) {
    let (status, body) = says(&asked, &body).unwrap_or_else(|| nothing(&asked));
    (StatusCode::from_u16(status).unwrap(), body)
}

/// Returns the response of an empty bucket.
fn nothing(asked: &Asked) -> (u16, String) {
    let all = [
        ("versions", "ListVersionsResult"),
        ("list-type", "ListBucketResult"),
        ("uploads", "ListMultipartUploadsResult"),
        ("delete", "DeleteResult"),
        ("versioning", "VersioningConfiguration"),
        ("replication", "ReplicationConfiguration"),
        ("lifecycle", "LifecycleConfiguration"),
        ("object-lock", "ObjectLockConfiguration"),
    ];
    let name = all.iter().find(|(what, _)| asked.contains_key(*what));
    if asked.keys().all(|what| what.starts_with("X-Amz-")) {
        return (404, "<Error><Code>NoSuchKey</Code></Error>".into());
    }
    let name = name.map_or("Result", |(_, name)| name);
    (200, format!("<{name}></{name}>"))
}

fn error(status: u16, code: &str, more: &str) -> Option<(u16, String)> {
    Some((status, format!("<Error><Code>{code}</Code>{more}</Error>")))
}

/// Returns a listing with one version under the requested prefix, if that prefix is under
/// `uploads/`.
fn version(asked: &Asked) -> Option<(u16, String)> {
    let prefix = asked.get("prefix").filter(|p| p.starts_with("uploads/"))?;
    Some((
        200,
        format!(
            "<ListVersionsResult><Version><Key>{prefix}a</Key><VersionId>1</VersionId><IsLatest>true</IsLatest></Version></ListVersionsResult>"
        ),
    ))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_store_is_asked_again() {
    let times: Mutex<HashMap<String, u32>> = Mutex::default();
    let store = Store::new(move |asked, _| {
        let mut question: Vec<_> = asked
            .iter()
            .filter(|(name, _)| !name.starts_with("X-"))
            .collect();
        question.sort();
        let mut times = times.lock().unwrap();
        let times = times.entry(format!("{question:?}")).or_default();
        *times += 1;
        if *times < 3 {
            error(503, "SlowDown", "")
        } else {
            None
        }
    })
    .await;
    let people = [person(1)];
    assert!(erase(&*store.connector(), &people).await.unwrap()[0].is_ok());
    let never = Store::new(|_, _| error(503, "SlowDown", "")).await;
    let failure = erase(&*never.connector(), &people).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Unreachable);
    assert!(failure.detail.contains("busy"), "{failure}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_bulk_answer_leaves_out_is_a_failure() {
    let people = [person(1), person(2)];
    let id = |n: usize| people[n].values("customerId")[0].clone();
    // The first subject's version is not deleted, although the response has status 200.
    for (code, reason) in [
        ("AccessDenied", FailureReason::Refused),
        ("InternalError", FailureReason::Unreachable),
    ] {
        let refused = format!("uploads/{}/a", id(0));
        let store = Store::new(move |asked, _| {
            if asked.contains_key("delete") {
                let error = format!(
                    "<Error><Key>{refused}</Key><VersionId>1</VersionId><Code>{code}</Code></Error>"
                );
                return Some((200, format!("<DeleteResult>{error}</DeleteResult>")));
            }
            version(asked)
        })
        .await;
        let done = erase(&*store.connector(), &people).await.unwrap();
        assert_eq!(done[0].as_ref().unwrap_err().reason, reason);
        assert!(done[1].is_ok());
    }
    // The response reports an error without naming the object.
    let vague = Store::new(|asked, _| {
        let vague = "<DeleteResult><Error><Code>InternalError</Code></Error></DeleteResult>";
        asked
            .get("delete")
            .map(|_| (200, vague.to_owned()))
            .or_else(|| version(asked))
    })
    .await;
    let failure = erase(&*vague.connector(), &people).await.unwrap_err();
    assert!(
        failure.maybe_applied && failure.reason == FailureReason::Protocol,
        "{failure}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stores_that_cant_be_used_say_why() {
    let people = [person(1)];
    let late = "<Message>Request has expired</Message>";
    for (status, code, more, reason, words) in [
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
        (403, "AccessDenied", late, FailureReason::Credentials, "clock"),
        (
            403,
            "InvalidAccessKeyId",
            "",
            FailureReason::Credentials,
            "access key",
        ),
        (404, "NoSuchBucket", "", FailureReason::Missing, "people"),
    ] {
        let store = Store::new(move |_, _| error(status, code, more)).await;
        let c = store.connector();
        for failure in [
            erase(&*c, &people).await.unwrap_err(),
            probe(&*c, &people, &[]).await.unwrap_err(),
        ] {
            assert_eq!(failure.reason, reason, "{failure}");
            assert!(failure.detail.contains(words), "{failure}");
        }
    }
    // A web server that returns the same page for every path.
    let page = Store::new(|_, _| Some((200, "Welcome!".into()))).await;
    let failure = probe(&*page.connector(), &people, &[]).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Protocol);
    // The access key is valid but lacks permissions.
    let denied = Store::new(|_, _| error(403, "AccessDenied", "")).await;
    let c = denied.connector();
    let failure = probe(&*c, &people, &[])
        .await
        .unwrap()
        .remove(0)
        .unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(
        failure.detail.contains("s3:ListBucketVersions"),
        "{failure}"
    );
    let found = c.check().await.unwrap();
    assert!(found.iter().all(|f| f.severity == Severity::Blocking), "{found:?}");
    for permission in [
        "s3:ListBucketVersions",
        "s3:DeleteObjectVersion",
        "s3:ListBucketMultipartUploads",
    ] {
        assert!(
            found.iter().any(|f| f.detail.contains(permission)),
            "{permission}: {found:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_in_other_buckets_are_said() {
    let store = Store::new(|asked, _| {
        asked.contains_key("replication").then(|| {
            let rule = "<Rule><Status>Enabled</Status><Destination><Bucket>arn:aws:s3:::mirror</Bucket></Destination></Rule>";
            (200, format!("<ReplicationConfiguration>{rule}</ReplicationConfiguration>"))
        })
    })
    .await;
    let c = store.connector();
    let seen = probe(&*c, &[person(1)], &[]).await.unwrap().remove(0);
    match seen.unwrap() {
        Presence::Absent { residue_until: bounded, evidence } => {
            assert!(bounded.is_some());
            assert_eq!(evidence.0["copiedTo"][0], "mirror");
        }
        other => panic!("{other:?}"),
    }
    let found = c.check().await.unwrap();
    let copied = found
        .iter()
        .find(|f| f.severity == Severity::Omission)
        .unwrap();
    assert!(copied.detail.contains("mirror"), "{copied:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_without_versions_is_asked_for_objects() {
    let people = [person(1)];
    let there = Arc::new(Mutex::new(true));
    let object = format!("uploads/{}/a", people[0].values("customerId")[0]);
    let (here, of) = (Arc::clone(&there), object.clone());
    let says = move |asked: &Asked, body: &str| {
        let mut there = here.lock().unwrap();
        if asked.contains_key("delete") {
            assert!(body.contains(&of) && !body.contains("VersionId"));
            *there = false;
        }
        if asked.contains_key("versions") || asked.contains_key("versioning") {
            return error(501, "NotImplemented", "");
        }
        let prefix = asked.get("prefix")?;
        let mine = *there && of.starts_with(prefix);
        mine.then(|| {
            (
                200,
                format!(
                    "<ListBucketResult><Contents><Key>{of}</Key></Contents></ListBucketResult>"
                ),
            )
        })
    };
    let store = Store::new(says).await;
    let c = store.connector();
    assert_eq!(
        probe(&*c, &people, &[]).await.unwrap(),
        [Ok(Presence::Present)]
    );
    assert!(erase(&*c, &people).await.unwrap()[0].is_ok());
    assert!(matches!(
        probe(&*c, &people, &[]).await.unwrap()[0],
        Ok(Presence::Absent { .. })
    ));
    // A store that has versioning enabled but cannot list versions would retain the subject's data.
    let hiding = Store::new(|asked, _| {
        if asked.contains_key("versions") {
            return error(501, "NotImplemented", "");
        }
        let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        asked.get("versioning").map(|_| (200, enabled.to_owned()))
    })
    .await;
    let seen = probe(&*hiding.connector(), &people, &[])
        .await
        .unwrap()
        .remove(0);
    assert_eq!(seen.unwrap_err().reason, FailureReason::Refused);
}
