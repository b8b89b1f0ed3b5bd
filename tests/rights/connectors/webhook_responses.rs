//! Tests the webhook connector's requests and its handling of responses, against a fake service
//! with scripted responses.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode};
use domicile::connectors::{
    Connector, ConnectorLimits, ExportWriter, FailureReason, Presence, Subject, TargetError,
};
use domicile::requests::model::{Identifiers, Severity};
use domicile::requests::workflow_file::System;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::suite::{
    TEST_LIMITS, as_subjects, erase, erase_ok, expire_response_timeout, probe, test_subject,
};
use super::webhook::{SIGNING_KEY, target, webhook_connector, write_signing_key};
use crate::servers::temp_dir;
use crate::subnet::Subnet;

const OPENAPI_SPEC: &str = include_str!("../../../docs/webhook/openapi.yaml");

#[derive(Clone, Debug)]
struct RecordedRequest {
    path: String,
    headers: HeaderMap,
    body: Value,
}

impl RecordedRequest {
    fn header(&self, name: &str) -> &str {
        self.headers[name].to_str().unwrap()
    }

    /// Builds a response body that gives every subject of the request this state.
    fn response_for_all(&self, state: &str) -> Value {
        let subjects = self.body["people"].as_array().unwrap();
        let subjects = subjects
            .iter()
            .map(|entry| json!({"id": entry["id"], "state": state}));
        json!({"people": subjects.collect::<Vec<_>>()})
    }
}

type Handler = Box<dyn Fn(&RecordedRequest) -> (u16, String) + Send + Sync>;

/// A webhook service that records requests and responds with the status and body that a handler
/// returns.
struct FakeService {
    url: String,
    requests: Arc<Mutex<Vec<RecordedRequest>>>,
    credentials: TempDir,
}

impl FakeService {
    async fn new(
        handler: impl Fn(&RecordedRequest) -> (u16, String) + Send + Sync + 'static,
    ) -> Self {
        let address = Subnet::new().address(1);
        let listener = tokio::net::TcpListener::bind((address, 0)).await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (requests, handler): (Arc<Mutex<Vec<RecordedRequest>>>, Arc<Handler>) =
            (Arc::default(), Arc::new(Box::new(handler)));
        let shared_requests = requests.clone();
        let router = Router::new().fallback(async move |request: Request| {
            let (parts, body) = request.into_parts();
            let body = to_bytes(body, 1 << 24).await.unwrap();
            let recorded = RecordedRequest {
                path: parts.uri.to_string(),
                headers: parts.headers,
                body: serde_json::from_slice(&body).unwrap(),
            };
            let (status, body) = handler(&recorded);
            shared_requests.lock().unwrap().push(recorded);
            if status == 0 {
                // Status 0 means that the service never responds.
                std::future::pending::<()>().await;
            }
            let location = [("location", "/probe")];
            (StatusCode::from_u16(status).unwrap(), location, body)
        });
        tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        let credentials = temp_dir();
        write_signing_key(credentials.path(), SIGNING_KEY);
        Self {
            url,
            requests,
            credentials,
        }
    }

    fn connector(&self) -> Box<dyn Connector> {
        self.connector_with(|_| {})
    }

    /// Returns a connector to this service after applying `configure` to the target.
    fn connector_with(
        &self,
        configure: impl FnOnce(&mut domicile::requests::workflow_file::Target),
    ) -> Box<dyn Connector> {
        let mut target = target(&self.url);
        if let System::Webhook(service) = &mut target.system {
            service.export_url = Some(format!("{}/export", self.url));
        }
        configure(&mut target);
        webhook_connector(&target, self.credentials.path(), TEST_LIMITS)
    }

    fn has_requests(&self) -> bool {
        !self.requests.lock().unwrap().is_empty()
    }

    fn take_requests(&self) -> Vec<RecordedRequest> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }
}

/// Only a well-formed response that covers exactly the requested subjects can prove them absent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_malformed_and_error_responses() {
    type HandlerFn = fn(&RecordedRequest) -> (u16, String);
    let cases: [(HandlerFn, FailureReason); 16] = [
        (|_| (200, String::new()), FailureReason::Refused),
        (|_| (204, String::new()), FailureReason::Refused),
        (
            |_| (200, "<html>gone</html>".into()),
            FailureReason::Refused,
        ),
        (
            |_| (200, r#"{"people": []}"#.into()),
            FailureReason::Refused,
        ),
        (
            |_| (200, r#"{"state": "gone"}"#.into()),
            FailureReason::Refused,
        ),
        // An unknown ID, a repeated ID in place of another, and an extra entry.
        (
            |request| {
                let other = request.response_for_all("gone").to_string();
                (200, other.replace("-1\"", "-2\""))
            },
            FailureReason::Refused,
        ),
        (
            |request| {
                let twice = request.response_for_all("gone").to_string();
                (200, twice.replace("-1\"", "-0\""))
            },
            FailureReason::Refused,
        ),
        (
            |request| {
                let mut extra = request.response_for_all("gone");
                let duplicate = extra["people"][0].clone();
                extra["people"].as_array_mut().unwrap().push(duplicate);
                (200, extra.to_string())
            },
            FailureReason::Refused,
        ),
        // A state that belongs to the erase endpoint.
        (
            |request| (200, request.response_for_all("erased").to_string()),
            FailureReason::Refused,
        ),
        (
            |request| (200, request.response_for_all("Gone").to_string()),
            FailureReason::Refused,
        ),
        (
            |request| {
                (
                    200,
                    request.response_for_all("gone").to_string() + &" ".repeat(17 << 20),
                )
            },
            FailureReason::Protocol,
        ),
        (
            |request| (302, request.response_for_all("gone").to_string()),
            FailureReason::Missing,
        ),
        (
            |request| (404, request.response_for_all("gone").to_string()),
            FailureReason::Missing,
        ),
        (
            |request| (401, request.response_for_all("gone").to_string()),
            FailureReason::Credentials,
        ),
        (
            |request| (503, request.response_for_all("gone").to_string()),
            FailureReason::Unreachable,
        ),
        (
            |request| (422, request.response_for_all("gone").to_string()),
            FailureReason::Refused,
        ),
    ];
    let subjects = [test_subject(1), test_subject(2)];
    for (n, (handler, reason)) in cases.into_iter().enumerate() {
        let service = FakeService::new(handler).await;
        let connector = service.connector();
        let failure = probe(&*connector, &subjects, &[]).await.unwrap_err();
        assert_eq!(failure.reason, reason, "{n}: {failure}");
        assert_eq!(
            service.take_requests().len(),
            1,
            "{n}: the request was retried or redirected"
        );
    }
}

#[tokio::test]
async fn times_out_without_repeating_request() {
    let service = FakeService::new(|_| (0, String::new())).await;
    let (connector, subjects) = (service.connector(), [test_subject(1), test_subject(2)]);
    let probing = probe(&*connector, &subjects, &[]);
    let result = expire_response_timeout(probing, async || service.has_requests()).await;
    assert_eq!(result.unwrap_err().reason, FailureReason::Timeout);
    assert_eq!(service.take_requests().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maps_results_to_subjects_by_id() {
    let service = FakeService::new(|request| {
        let mut response = request.response_for_all("gone");
        let states = match request.path.as_str() {
            "/erase" => ["erased", "not-found", "started", "refused"],
            _ => ["gone", "still-there", "gone", "gone"],
        };
        let subjects = response["people"].as_array_mut().unwrap();
        for (entry, state) in subjects.iter_mut().zip(states) {
            entry["state"] = json!(state);
        }
        subjects.reverse();
        (200, response.to_string())
    })
    .await;
    let connector = service.connector();
    let subjects: Vec<Identifiers> = (1..5).map(test_subject).collect();
    let results = erase(&*connector, &subjects).await.unwrap();
    let found = results[..3]
        .iter()
        .map(|result| result.as_ref().unwrap().found());
    assert_eq!(found.collect::<Vec<_>>(), [Some(true), Some(false), None]);
    assert_eq!(
        results[3].as_ref().unwrap_err().reason,
        FailureReason::Refused
    );
    let presences = probe(&*connector, &subjects, &[]).await.unwrap();
    assert_eq!(presences[1], Ok(Presence::Present));
    let is_absent = |n: usize| matches!(presences[n], Ok(Presence::Absent { .. }));
    assert!(is_absent(0) && is_absent(2) && is_absent(3));

    // The second data subject is still there, which is expected only after `started`.
    for (state, expected) in [
        (0, Ok(Presence::Present)),
        (2, Err(FailureReason::InProgress)),
    ] {
        let evidence = vec![results[state].clone().unwrap(); subjects.len()];
        let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
        assert_eq!(presences[1].clone().map_err(|e| e.reason), expected);
    }
}

/// The evidence states until when the service's backups may hold a subject's data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn residue_period_combines_service_and_workflow_values() {
    let days = |n: i64| SignedDuration::from_hours(24 * n);
    for (reported_days, residue_days, expected) in [
        (None, None, Some(30)),
        (None, Some(7), Some(7)),
        (Some(9), None, Some(9)),
        (Some(9), Some(90), Some(90)),
        (Some(9), Some(7), Some(9)),
        (Some(-1), None, None),
        (Some(-1), Some(7), Some(7)),
    ] {
        let service = FakeService::new(move |request| {
            let mut response = request.response_for_all("gone");
            if let Some(reported_days) = reported_days {
                response["people"][0]["until"] = json!(Timestamp::now() + days(reported_days));
            }
            (200, response.to_string())
        })
        .await;
        let connector = service.connector_with(|target| target.residue_days = residue_days);
        let presence = probe(&*connector, &[test_subject(1)], &[])
            .await
            .unwrap()
            .remove(0);
        let Ok(Presence::Absent { residue_until, .. }) = presence else {
            panic!("{presence:?}");
        };
        let remaining = residue_until.map(|until| until.duration_since(Timestamp::now()));
        let remaining =
            remaining.map(|remaining| (remaining + SignedDuration::from_hours(1)).as_hours() / 24);
        assert_eq!(remaining, expected, "{reported_days:?} {residue_days:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_batched_minimal_and_signed() {
    let service =
        FakeService::new(|received| (200, received.response_for_all("erased").to_string())).await;
    let connector = service.connector();
    let mut subjects: Vec<Identifiers> = (0..150).map(test_subject).collect();
    subjects.push(test_subject(0));
    erase_ok(&*connector, &subjects).await;
    let received = service.take_requests();
    let batch_sizes = received
        .iter()
        .map(|batch| batch.body["people"].as_array().unwrap().len());
    assert_eq!(batch_sizes.collect::<Vec<_>>(), [100, 50]);
    for recorded in &received {
        assert_eq!(recorded.path, "/erase");
        assert!(recorded.header("webhook-signature").starts_with("v1,"));
        let sent = &recorded.body["people"][0]["identifiers"];
        assert_eq!(sent.as_object().unwrap().len(), 1);
        let timestamp: i64 = recorded.header("webhook-timestamp").parse().unwrap();
        assert!((Timestamp::now().as_second() - timestamp).abs() < 60);
    }
    // The requests have the same fields as the example in the OpenAPI document.
    let spec: Value = serde_yaml::from_str(OPENAPI_SPEC).unwrap();
    let example = spec.pointer("/components/schemas/People/example/people/0");
    let field_names = |object: &Value| {
        object
            .as_object()
            .unwrap()
            .keys()
            .cloned()
            .collect::<Vec<_>>()
    };
    assert_eq!(
        field_names(example.unwrap()),
        field_names(&received[0].body["people"][0])
    );
}

/// A retry reuses the message ID and body until the service responds successfully. The next erasure
/// gets a new ID.
#[tokio::test]
async fn retry_reuses_message_id() {
    let statuses = Mutex::new(vec![200, 200, 503, 0]);
    let service = FakeService::new(move |received| {
        let status = statuses.lock().unwrap().pop().unwrap();
        (status, received.response_for_all("erased").to_string())
    })
    .await;
    let connector = service.connector();
    let subjects = [test_subject(1)];
    let erasing = erase(&*connector, &subjects);
    let timed_out = expire_response_timeout(erasing, async || service.has_requests()).await;
    assert!(timed_out.unwrap_err().maybe_applied);
    let unavailable = erase(&*connector, &subjects).await;
    assert!(unavailable.unwrap_err().maybe_applied);
    erase_ok(&*connector, &subjects).await;
    erase_ok(&*connector, &subjects).await;
    let received = service.take_requests();
    let ids: Vec<&str> = received
        .iter()
        .map(|recorded| recorded.header("webhook-id"))
        .collect();
    assert!(ids[0] == ids[1] && ids[1] == ids[2], "{ids:?}");
    assert_eq!(received[0].body, received[2].body);
    assert_ne!(ids[2], ids[3]);
    assert_ne!(received[2].body, received[3].body);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_reports_missing_erase_endpoint() {
    let service = FakeService::new(|request| match request.path.as_str() {
        "/erase" => (404, String::new()),
        _ => (200, r#"{"people": []}"#.into()),
    })
    .await;
    let findings = service.connector().check().await.unwrap();
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert_eq!(findings[0].severity, Severity::Blocking);
    assert!(findings[0].detail.contains("eraseURL"), "{findings:?}");
}

/// An export writer that collects each record and file as a string.
#[derive(Default)]
struct CollectingWriter(Vec<String>);

impl ExportWriter for CollectingWriter {
    fn write_record<'a>(
        &'a mut self,
        collection: &'a str,
        record: &'a Value,
    ) -> BoxFuture<'a, Result<(), TargetError>> {
        self.0.push(format!("{collection} {record}"));
        async { Ok(()) }.boxed()
    }

    fn start_file<'a>(&'a mut self, name: &'a str) -> BoxFuture<'a, Result<(), TargetError>> {
        self.0.push(format!("{name}: "));
        async { Ok(()) }.boxed()
    }

    fn write_bytes<'a>(&'a mut self, bytes: &'a [u8]) -> BoxFuture<'a, Result<(), TargetError>> {
        let last = self.0.last_mut().unwrap();
        last.push_str(&String::from_utf8_lossy(bytes));
        async { Ok(()) }.boxed()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_ndjson_export() {
    // The OpenAPI document's example, plus a second chunk of its file.
    let spec: Value = serde_yaml::from_str(OPENAPI_SPEC).unwrap();
    let example =
        "/paths/~1export/post/responses/200/content/application~1x-ndjson/example".to_owned();
    let example = spec.pointer(&example).unwrap().as_str().unwrap();
    let second_chunk = r#"{"file": "letters/1.txt", "base64": "IHNlZSB5b3U="}"#;
    let example = example.replace("{\"end\"", &format!("{second_chunk}\n{{\"end\""));
    let service = FakeService::new(move |_| (200, example.clone())).await;
    let (connector, subjects) = (service.connector(), [test_subject(1)]);
    let mut writer = CollectingWriter::default();
    let evidence = connector
        .export(as_subjects(&subjects)[0], &mut writer)
        .await
        .unwrap();
    assert_eq!(evidence["records"], 1);
    assert_eq!(evidence.found(), Some(true));
    let letter = "letters/1.txt: Dear Ada, see you";
    assert_eq!(writer.0.len(), 2);
    assert!(
        writer.0[0].starts_with("subscriber {") && writer.0[1] == letter,
        "{:?}",
        writer.0
    );
    assert_eq!(service.take_requests()[0].path, "/export");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn withholds_fields_of_export() {
    let line = r#"{"collection": "user", "record": {"iban": "i", "score": 1, "token": "t"}}"#;
    let service = FakeService::new(move |_| (200, format!("{line}\n{{\"end\": true}}"))).await;
    let connector = service.connector_with(|target| {
        target.withhold = vec!["user.score".into()];
        target.disclose = vec!["user.iban".into()];
    });
    let (subjects, mut writer) = ([test_subject(1)], CollectingWriter::default());
    let evidence = connector
        .export(as_subjects(&subjects)[0], &mut writer)
        .await
        .unwrap();
    assert_eq!(
        writer.0,
        [r#"user {"iban":"i","score":{"withheld":true},"token":{"withheld":true}}"#]
    );
    assert_eq!(
        evidence["withheld"],
        json!({"user.score": 1, "user.token": 1})
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_truncated_or_malformed_export() {
    let record = r#"{"collection": "a", "record": {}}"#;
    for (body, is_valid) in [
        ("{\"end\": true}".to_owned(), true),
        (format!("{record}\n\n{{\"end\": true}}\n"), true),
        (String::new(), false),
        (record.into(), false),
        (format!("{{\"end\": true}}\n{record}"), false),
        ("{\"end\": false}".into(), false),
        ("{\"collection\": \"a\"}\n{\"end\": true}".into(), false),
        (
            "{\"file\": \"a\", \"base64\": \"!\"}\n{\"end\": true}".into(),
            false,
        ),
        (
            format!("{}{record}\n{{\"end\": true}}", " ".repeat(1 << 20)),
            false,
        ),
    ] {
        let response = body.clone();
        let service = FakeService::new(move |_| (200, response.clone())).await;
        let (connector, subjects) = (service.connector(), [test_subject(1)]);
        let result = connector
            .export(as_subjects(&subjects)[0], &mut CollectingWriter::default())
            .await;
        assert_eq!(result.is_ok(), is_valid, "{result:?}");
    }
    // Without an export URL, the error names the missing field.
    let service = FakeService::new(|_| (200, String::new())).await;
    let connector = webhook_connector(
        &target(&service.url),
        service.credentials.path(),
        TEST_LIMITS,
    );
    let subjects = [test_subject(1)];
    let first_subject: Subject<'_> = as_subjects(&subjects)[0];
    let failure = connector
        .export(first_subject, &mut CollectingWriter::default())
        .await
        .unwrap_err();
    assert!(failure.detail.contains("exportURL"), "{failure}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operation_timeout_covers_all_batches() {
    let service = FakeService::new(|request| {
        std::thread::sleep(Duration::from_millis(100));
        (200, request.response_for_all("gone").to_string())
    })
    .await;
    let limits = ConnectorLimits {
        operation: Duration::from_millis(50),
        ..TEST_LIMITS
    };
    let connector = webhook_connector(&target(&service.url), service.credentials.path(), limits);
    let subjects: Vec<Identifiers> = (0..500).map(test_subject).collect();
    let presences = probe(&*connector, &subjects, &[]).await.unwrap();
    let timeouts = presences.iter().flat_map(|s| s.as_ref().err());
    assert_eq!(
        timeouts
            .filter(|f| f.reason == FailureReason::Timeout)
            .count(),
        400
    );
}
