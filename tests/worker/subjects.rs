//! Synthetic data subjects, their data in the targets, and helpers that submit their erasure
//! requests.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use domicile::api::rights_workflow::Regime;
use domicile::ledger::{EncryptedSubmission, SubmitResult};
use domicile::requests::model::{Channel, Identifiers, PrivacyRequestKind, Submission};
use domicile::requests::workflow_file::Target;
use jiff::{SignedDuration, Timestamp};
use serde_json::json;
use tokio_postgres::Client;
use uuid::Uuid;

use crate::fixture::WorkerFixture;
use crate::gateway_client::{GatewayClient, post_request};
use crate::servers::{WAIT_TIMEOUT, wait_until};

#[derive(Clone, Debug)]
pub struct TestSubject {
    pub id: String,
    pub email: String,
}

impl TestSubject {
    pub fn new(id: String) -> Self {
        Self {
            email: format!("{id}@example.org"),
            id,
        }
    }

    /// Returns the subject's two Redis keys. The worker can find the second one only by scanning.
    pub fn redis_keys(&self) -> Vec<String> {
        vec![
            format!("profile:{}", self.id),
            format!("session:{}:x", self.id),
        ]
    }

    /// Returns the number of rows and of Redis keys that [`seed_data`] creates.
    pub fn seeded_counts(&self) -> (i64, i64) {
        (4, 2)
    }

    pub fn erasure_submission(&self) -> Submission {
        let identifiers = [("customerId", &self.id), ("email", &self.email)];
        Submission {
            id: Uuid::now_v7(),
            kind: PrivacyRequestKind::Deletion,
            regimes: vec![Regime::EuGdpr],
            identifiers: Identifiers::from_iter(identifiers),
            channel: Channel::Api,
            received_at: Timestamp::now(),
            needs_approval: false,
            idempotency_key: None,
            review_if_no_match: false,
            options: Default::default(),
            message: None,
        }
    }
}

/// Returns subjects who request erasure, and bystanders whose identifiers resemble theirs.
///
/// The first list has `count` ordinary subjects, followed by five whose identifiers contain
/// wildcards or SQL.
pub fn generate_subjects(prefix: &str, count: usize) -> (Vec<TestSubject>, Vec<TestSubject>) {
    let subject = |suffix: &str| TestSubject::new(format!("canary-{prefix}-{suffix}"));
    let mut subjects: Vec<TestSubject> = (0..count).map(|n| subject(&format!("{n:03}"))).collect();
    for pattern in ["*", "0?0", "%", "[0-9]00", "'; DROP TABLE customers; --"] {
        subjects.push(subject(pattern));
    }
    let mut bystanders: Vec<TestSubject> = (0..count)
        .step_by(4)
        .flat_map(|n| [format!("{n:03}0"), format!("{n:03}*"), format!("{n:02}")])
        .map(|suffix| subject(&suffix))
        .collect();
    bystanders.push(TestSubject::new(format!("*{prefix}")));
    bystanders.push(TestSubject::new(format!("{prefix}-%")));
    bystanders.retain(|bystander| {
        subjects
            .iter()
            .all(|requester| requester.id != bystander.id)
    });
    (subjects, bystanders)
}

/// Inserts a customer, two orders, a mail and two Redis keys for each subject.
pub async fn seed_data(
    shop: &Client,
    redis: &mut redis::aio::MultiplexedConnection,
    subjects: &[TestSubject],
) {
    let ids: Vec<&str> = subjects.iter().map(|p| p.id.as_str()).collect();
    let emails: Vec<&str> = subjects.iter().map(|p| p.email.as_str()).collect();
    shop.execute(
        "INSERT INTO customers SELECT i, e, 'name' FROM unnest($1::text[], $2::text[]) AS t (i, e)",
        &[&ids, &emails],
    )
    .await
    .unwrap();
    shop.execute(
        "INSERT INTO orders (customer_id, what) SELECT i, 'thing' FROM unnest($1::text[]) AS t (i), generate_series(1, 2)",
        &[&ids],
    )
    .await
    .unwrap();
    shop.execute(
        "INSERT INTO mails (address, body) SELECT e, 'text' FROM unnest($1::text[]) AS t (e)",
        &[&emails],
    )
    .await
    .unwrap();
    for chunk in subjects.chunks(500) {
        let mut pipe = redis::pipe();
        for subject in chunk {
            for key in subject.redis_keys() {
                pipe.set(key, "value").ignore();
            }
        }
        pipe.query_async::<()>(redis).await.unwrap();
    }
}

pub fn parse_targets(value: &serde_json::Value) -> Vec<Target> {
    serde_json::from_value(value.clone()).unwrap()
}

pub fn encrypted_submission(fixture: &WorkerFixture, subject: &TestSubject) -> EncryptedSubmission {
    let submission = subject.erasure_submission();
    let deadline = submission.received_at + SignedDuration::from_hours(24 * 30);
    fixture
        .keyring
        .encrypt_submission(&submission, None, deadline)
        .unwrap()
}

/// Submits erasure requests directly to the ledger, retrying until it acknowledges them. Returns
/// the subjects by request ID.
pub async fn submit_to_ledger(
    fixture: &WorkerFixture,
    targets: &[Target],
    subjects: &[TestSubject],
) -> BTreeMap<Uuid, TestSubject> {
    let submissions: Vec<EncryptedSubmission> = subjects
        .iter()
        .map(|p| encrypted_submission(fixture, p))
        .collect();
    wait_until("the ledger acknowledges the requests", async || {
        let Ok(results) = fixture.ledger_client.submit(&submissions, targets).await else {
            return false;
        };
        for result in results {
            assert!(!matches!(result, SubmitResult::Conflict(_)));
        }
        true
    })
    .await;
    fixture.waker.notify();
    let ids = submissions.iter().map(|submission| submission.id);
    ids.zip(subjects.iter().cloned()).collect()
}

/// Submits an erasure request for each subject to the gateway, each with its own idempotency key,
/// and retries through gateway and ledger failures. Returns the subjects by the request ID that the
/// gateway assigned.
pub async fn submit_to_gateway(
    client: &mut GatewayClient,
    subjects: &[TestSubject],
) -> BTreeMap<Uuid, TestSubject> {
    let mut requests = BTreeMap::new();
    for subject in subjects {
        let body = json!({ "kind": "deletion",
            "identifiers": { "customerId": subject.id, "email": subject.email } });
        let idempotency_key = Uuid::now_v7().to_string();
        let start = Instant::now();
        let id = loop {
            assert!(
                start.elapsed() < WAIT_TIMEOUT,
                "timed out waiting for the gateway to accept the request"
            );
            let response = client
                .try_send(post_request("/v1/requests", Some(&idempotency_key), &body))
                .await;
            match response {
                Ok(response) if [200, 201].contains(&response.status) => break response.id(),
                Ok(response) => assert!(
                    [429, 503].contains(&response.status),
                    "{} {}",
                    response.status,
                    response.text
                ),
                // Without a response, the request may or may not have been stored. Retry with the
                // same key.
                Err(_) => {}
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        };
        requests.insert(id.parse().unwrap(), subject.clone());
    }
    requests
}
