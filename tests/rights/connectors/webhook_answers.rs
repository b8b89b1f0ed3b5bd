//! Tests the webhook connector's requests and its handling of responses, against a fake service
//! with scripted responses.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode};
use domicile::connectors::{Connector, ExportWriter, TargetError, ConnectorLimits, Presence, FailureReason, Subject};
use domicile::ledger::model::{Identifiers, Severity};
use domicile::ledger::workflow_file::System;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::suite::{LIMITS, erase, erased, person, probe, subjects};
use super::webhook::{KEY, connector, target, write_key};
use crate::servers::folder;
use crate::subnet::Subnet;

const CONTRACT: &str = include_str!("../../../docs/webhook/openapi.yaml");

#[derive(Clone, Debug)]
struct Asked {
    path: String,
    headers: HeaderMap,
    body: Value,
}

impl Asked {
    fn header(&self, name: &str) -> &str {
        self.headers[name].to_str().unwrap()
    }

    /// Builds a response body that gives every subject of the request this state.
    fn everybody(&self, state: &str) -> Value {
        let people = self.body["people"].as_array().unwrap();
        let people = people
            .iter()
            .map(|one| json!({"id": one["id"], "state": state}));
        json!({"people": people.collect::<Vec<_>>()})
    }
}

type Answer = Box<dyn Fn(&Asked) -> (u16, String) + Send + Sync>;

/// A webhook service that records requests and responds with the status and body that a handler
/// returns.
struct Fake {
    url: String,
    asked: Arc<Mutex<Vec<Asked>>>,
    credentials: TempDir,
}

impl Fake {
    async fn new(answer: impl Fn(&Asked) -> (u16, String) + Send + Sync + 'static) -> Self {
        let address = Subnet::new().at(1);
        let listener = tokio::net::TcpListener::bind((address, 0)).await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (asked, answer): (Arc<Mutex<Vec<Asked>>>, Arc<Answer>) =
            (Arc::default(), Arc::new(Box::new(answer)));
        let all = asked.clone();
        let router = Router::new().fallback(async move |request: Request| {
            let (parts, body) = request.into_parts();
            let body = to_bytes(body, 1 << 24).await.unwrap();
            let one = Asked {
                path: parts.uri.to_string(),
                headers: parts.headers,
                body: serde_json::from_slice(&body).unwrap(),
            };
            let (status, body) = answer(&one);
            all.lock().unwrap().push(one);
            if status == 0 {
                // Status 0 means that the service never responds.
                std::future::pending::<()>().await;
            }
            let location = [("location", "/probe")];
            (StatusCode::from_u16(status).unwrap(), location, body)
        });
        tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        let credentials = folder();
        write_key(credentials.path(), KEY);
        Self {
            url,
            asked,
            credentials,
        }
    }

    fn connector(&self) -> Box<dyn Connector> {
        self.with(|_| {})
    }

    /// Returns a connector to this service after applying `configure` to the target.
    fn with(
        &self,
        change: impl FnOnce(&mut domicile::ledger::workflow_file::Target),
    ) -> Box<dyn Connector> {
        let mut target = target(&self.url);
        if let System::Webhook(service) = &mut target.system {
            service.export_url = Some(format!("{}/export", self.url));
            service.timeout_seconds = 2;
        }
        change(&mut target);
        connector(&target, self.credentials.path(), LIMITS)
    }

    fn asked(&self) -> Vec<Asked> {
        std::mem::take(&mut self.asked.lock().unwrap())
    }
}

/// Only a well-formed response that covers exactly the requested subjects can prove them absent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lies_and_accidents_are_no_success() {
    type Odd = fn(&Asked) -> (u16, String);
    let odd: [(Odd, FailureReason); 17] = [
        (|_| (200, String::new()), FailureReason::Refused),
        (|_| (204, String::new()), FailureReason::Refused),
        (|_| (200, "<html>gone</html>".into()), FailureReason::Refused),
        (|_| (200, r#"{"people": []}"#.into()), FailureReason::Refused),
        (|_| (200, r#"{"state": "gone"}"#.into()), FailureReason::Refused),
        // An unknown ID, a repeated ID in place of another, and an extra entry.
        (
            |a| {
                let other = a.everybody("gone").to_string();
                (200, other.replace("-1\"", "-2\""))
            },
            FailureReason::Refused,
        ),
        (
            |a| {
                let twice = a.everybody("gone").to_string();
                (200, twice.replace("-1\"", "-0\""))
            },
            FailureReason::Refused,
        ),
        (
            |a| {
                let mut more = a.everybody("gone");
                let one = more["people"][0].clone();
                more["people"].as_array_mut().unwrap().push(one);
                (200, more.to_string())
            },
            FailureReason::Refused,
        ),
        // A state that belongs to the erase endpoint.
        (
            |a| (200, a.everybody("erased").to_string()),
            FailureReason::Refused,
        ),
        (|a| (200, a.everybody("Gone").to_string()), FailureReason::Refused),
        (
            |a| (200, a.everybody("gone").to_string() + &" ".repeat(17 << 20)),
            FailureReason::Protocol,
        ),
        (|a| (302, a.everybody("gone").to_string()), FailureReason::Missing),
        (|a| (404, a.everybody("gone").to_string()), FailureReason::Missing),
        (
            |a| (401, a.everybody("gone").to_string()),
            FailureReason::Credentials,
        ),
        (
            |a| (503, a.everybody("gone").to_string()),
            FailureReason::Unreachable,
        ),
        (|a| (422, a.everybody("gone").to_string()), FailureReason::Refused),
        (|_| (0, String::new()), FailureReason::Timeout),
    ];
    let people = [person(1), person(2)];
    for (n, (answer, reason)) in odd.into_iter().enumerate() {
        let fake = Fake::new(answer).await;
        let c = fake.connector();
        let failure = probe(&*c, &people, &[]).await.unwrap_err();
        assert_eq!(failure.reason, reason, "{n}: {failure}");
        assert_eq!(fake.asked().len(), 1, "{n}: the request was retried or redirected");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_person_has_an_answer_of_their_own() {
    let fake = Fake::new(|asked| {
        let mut answer = asked.everybody("gone");
        let words = match asked.path.as_str() {
            "/erase" => ["erased", "not-found", "started", "refused"],
            _ => ["gone", "still-there", "gone", "gone"],
        };
        let people = answer["people"].as_array_mut().unwrap();
        for (one, word) in people.iter_mut().zip(words) {
            one["state"] = json!(word);
        }
        people.reverse();
        (200, answer.to_string())
    })
    .await;
    let c = fake.connector();
    let people: Vec<Identifiers> = (1..5).map(person).collect();
    let answers = erase(&*c, &people).await.unwrap();
    let found = answers[..3].iter().map(|a| a.as_ref().unwrap().found());
    assert_eq!(found.collect::<Vec<_>>(), [Some(true), Some(false), None]);
    assert_eq!(answers[3].as_ref().unwrap_err().reason, FailureReason::Refused);
    let seen = probe(&*c, &people, &[]).await.unwrap();
    assert_eq!(seen[1], Ok(Presence::Present));
    let gone = |n: usize| matches!(seen[n], Ok(Presence::Absent { .. }));
    assert!(gone(0) && gone(2) && gone(3));
}

/// The evidence states until when the service's backups may hold a subject's data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_are_bounded_as_the_service_and_the_workflow_say() {
    let days = |n: i64| SignedDuration::from_hours(24 * n);
    for (said, residue, expected) in [
        (None, None, Some(30)),
        (None, Some(7), Some(7)),
        (Some(9), None, Some(9)),
        (Some(9), Some(90), Some(90)),
        (Some(9), Some(7), Some(9)),
        (Some(-1), None, None),
        (Some(-1), Some(7), Some(7)),
    ] {
        let fake = Fake::new(move |asked| {
            let mut answer = asked.everybody("gone");
            if let Some(said) = said {
                answer["people"][0]["until"] = json!(Timestamp::now() + days(said));
            }
            (200, answer.to_string())
        })
        .await;
        let c = fake.with(|target| target.residue_days = residue);
        let seen = probe(&*c, &[person(1)], &[]).await.unwrap().remove(0);
        let Ok(Presence::Absent { residue_until: bounded, .. }) = seen else {
            panic!("{seen:?}");
        };
        let left = bounded.map(|until| until.duration_since(Timestamp::now()));
        let left = left.map(|left| (left + SignedDuration::from_hours(1)).as_hours() / 24);
        assert_eq!(left, expected, "{said:?} {residue:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_sent_is_little_and_signed() {
    let fake = Fake::new(|asked| (200, asked.everybody("erased").to_string())).await;
    let c = fake.connector();
    let mut people: Vec<Identifiers> = (0..150).map(person).collect();
    people.push(person(0));
    erased(&*c, &people).await;
    let asked = fake.asked();
    let sizes = asked
        .iter()
        .map(|a| a.body["people"].as_array().unwrap().len());
    assert_eq!(sizes.collect::<Vec<_>>(), [100, 50]);
    for one in &asked {
        assert_eq!(one.path, "/erase");
        assert!(one.header("webhook-signature").starts_with("v1,"));
        let sent = &one.body["people"][0]["identifiers"];
        assert_eq!(sent.as_object().unwrap().len(), 1);
        let at: i64 = one.header("webhook-timestamp").parse().unwrap();
        assert!((Timestamp::now().as_second() - at).abs() < 60);
    }
    // The requests have the same fields as the example in the OpenAPI document.
    let contract: Value = serde_yaml::from_str(CONTRACT).unwrap();
    let example = contract.pointer("/components/schemas/People/example/people/0");
    let names = |of: &Value| of.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(names(example.unwrap()), names(&asked[0].body["people"][0]));
}

/// A retry reuses the message ID and body until the service responds successfully. The next erasure
/// gets a new ID.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_message_has_its_id() {
    let answers = Mutex::new(vec![200, 200, 503, 0]);
    let fake = Fake::new(move |asked| {
        let status = answers.lock().unwrap().pop().unwrap();
        (status, asked.everybody("erased").to_string())
    })
    .await;
    let c = fake.connector();
    let people = [person(1)];
    for _ in 0..2 {
        let failure = erase(&*c, &people).await.unwrap_err();
        assert!(failure.maybe_applied);
    }
    erased(&*c, &people).await;
    erased(&*c, &people).await;
    let asked = fake.asked();
    let ids: Vec<&str> = asked.iter().map(|a| a.header("webhook-id")).collect();
    assert!(ids[0] == ids[1] && ids[1] == ids[2], "{ids:?}");
    assert_eq!(asked[0].body, asked[2].body);
    assert_ne!(ids[2], ids[3]);
    assert_ne!(asked[2].body, asked[3].body);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_is_tried_out_before_anybody_needs_it() {
    let fake = Fake::new(|asked| match asked.path.as_str() {
        "/erase" => (404, String::new()),
        _ => (200, r#"{"people": []}"#.into()),
    })
    .await;
    let findings = fake.connector().check().await.unwrap();
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert_eq!(findings[0].severity, Severity::Blocking);
    assert!(findings[0].detail.contains("eraseURL"), "{findings:?}");
}

/// An export writer that collects each record and file as a string.
#[derive(Default)]
struct Kept(Vec<String>);

impl ExportWriter for Kept {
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
async fn an_export_is_handed_on_line_by_line() {
    // The OpenAPI document's example, plus a second chunk of its file.
    let contract: Value = serde_yaml::from_str(CONTRACT).unwrap();
    let example =
        "/paths/~1export/post/responses/200/content/application~1x-ndjson/example".to_owned();
    let example = contract.pointer(&example).unwrap().as_str().unwrap();
    let pieces = r#"{"file": "letters/1.txt", "base64": "IHNlZSB5b3U="}"#;
    let example = example.replace("{\"end\"", &format!("{pieces}\n{{\"end\""));
    let fake = Fake::new(move |_| (200, example.clone())).await;
    let (c, people) = (fake.connector(), [person(1)]);
    let mut kept = Kept::default();
    let evidence = c.export(subjects(&people)[0], &mut kept).await.unwrap();
    assert_eq!(evidence.0["records"], 1);
    assert_eq!(evidence.found(), Some(true));
    let letter = "letters/1.txt: Dear Ada, see you";
    assert_eq!(kept.0.len(), 2);
    assert!(
        kept.0[0].starts_with("subscriber {") && kept.0[1] == letter,
        "{:?}",
        kept.0
    );
    assert_eq!(fake.asked()[0].path, "/export");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fields_of_a_webhook_export_are_withheld() {
    let line = r#"{"collection": "user", "record": {"pin": "1234", "token": "t"}}"#;
    let service = Fake::new(move |_| (200, format!("{line}\n{{\"end\": true}}"))).await;
    let connector = service.with(|target| target.withhold = vec!["user.pin".into()]);
    let (people, mut kept) = ([person(1)], Kept::default());
    let evidence = connector
        .export(subjects(&people)[0], &mut kept)
        .await
        .unwrap();
    assert_eq!(kept.0, [r#"user {"pin":{"withheld":true},"token":"t"}"#]);
    assert_eq!(evidence.0["possibleSecrets"], json!(["user.token"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_an_export_is_none() {
    let record = r#"{"collection": "a", "record": {}}"#;
    for (body, fine) in [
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
        let answer = body.clone();
        let fake = Fake::new(move |_| (200, answer.clone())).await;
        let (c, people) = (fake.connector(), [person(1)]);
        let exported = c.export(subjects(&people)[0], &mut Kept::default()).await;
        assert_eq!(exported.is_ok(), fine, "{exported:?}");
    }
    // Without an export URL, the error names the missing field.
    let fake = Fake::new(|_| (200, String::new())).await;
    let c = connector(&target(&fake.url), fake.credentials.path(), LIMITS);
    let people = [person(1)];
    let subject: Subject<'_> = subjects(&people)[0];
    let failure = c.export(subject, &mut Kept::default()).await.unwrap_err();
    assert!(failure.detail.contains("exportURL"), "{failure}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_messages_have_a_bound_in_all() {
    let fake = Fake::new(|asked| {
        std::thread::sleep(Duration::from_millis(100));
        (200, asked.everybody("gone").to_string())
    })
    .await;
    let limits = ConnectorLimits {
        operation: Duration::from_millis(50),
        ..LIMITS
    };
    let c = connector(&target(&fake.url), fake.credentials.path(), limits);
    let people: Vec<Identifiers> = (0..500).map(person).collect();
    let begun = Instant::now();
    let seen = probe(&*c, &people, &[]).await.unwrap();
    assert!(begun.elapsed() < Duration::from_secs(30));
    let timeouts = seen.iter().flat_map(|s| s.as_ref().err());
    assert_eq!(
        timeouts.filter(|f| f.reason == FailureReason::Timeout).count(),
        400
    );
}
