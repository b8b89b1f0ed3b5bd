//! Tests what the targets that address data by name have in common: Redis, NATS, object stores and Kafka.

use std::path::Path;

use domicile::connectors::{Connector, FailureReason, Presence, build_connector};
use domicile::erasure::guards::ErasureGuards;
use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::System;
use serde_json::json;

use super::kafka::KafkaFixture;
use super::nats::{self, NatsFixture};
use super::redis::{self, RedisFixture};
use super::s3::{self, S3Fixture};
use super::suite::{
    TEST_LIMITS, TargetFixture, as_subjects, erase_ok, export_accepting, export_ok, identifiers,
    probe, test_subject,
};

/// As the request and the account have the address, and in lowercase.
const SPELLINGS: [&str; 3] = ["ANA@mail.example", "Ana@Mail.example", "ana@mail.example"];

/// Returns the `n`th test subject with other values for the identifier `name`.
fn subject_with(n: u32, name: &str, values: &[&str]) -> Identifiers {
    let mut subject = test_subject(n).only(|other| other != name);
    for value in values {
        subject.add(name, *value);
    }
    subject
}

/// Checks that `pattern`, in which `separator` follows the customer ID, cannot reach a longer ID.
async fn spares_longer_identifier<F: TargetFixture>(pattern: &str, separator: char) {
    let fixture = F::new().await;
    let longer = format!("ada{separator}lovelace");
    let bystander = subject_with(1, "customerId", &[longer.as_str()]);
    let uuid = "550e8400-e29b-41d4-a716-446655440000";
    let people = [
        subject_with(2, "customerId", &["ada"]),
        subject_with(3, "customerId", &[uuid]),
        test_subject(4),
    ];
    fixture.seed(&bystander).await;
    let before = fixture.dump_contents().await;
    fixture.seed(&people[1]).await;
    fixture.seed(&people[2]).await;
    let connector = fixture.connector();

    let export = export_accepting(&*connector, &people[0], &[]).await;
    assert_eq!(export.unwrap_err().reason, FailureReason::Refused);
    let export = export_accepting(&*connector, &people[2], &[]).await;
    assert!(!export.unwrap().is_empty());

    let subjects = as_subjects(&people);
    let erasure = connector.erase_guarded(&subjects, ErasureGuards::default());
    let results = erasure.await.unwrap();
    let refusal = results[0].as_ref().unwrap_err();
    assert_eq!(refusal.reason, FailureReason::Refused);
    assert!(refusal.detail.contains(pattern), "{refusal}");
    assert!(results[1..].iter().all(Result::is_ok), "{results:?}");
    assert_eq!(fixture.dump_contents().await, before);

    let bob = [subject_with(5, "customerId", &["bob"])];
    fixture.seed(&bob[0]).await;
    let accepted = [pattern];
    let export = export_accepting(&*connector, &bob[0], &accepted).await;
    assert!(!export.unwrap().is_empty());
    let guards = ErasureGuards {
        accepted_omissions: &accepted,
        ..ErasureGuards::default()
    };
    let subjects = as_subjects(&bob);
    connector.erase_guarded(&subjects, guards).await.unwrap();
    assert_eq!(fixture.dump_contents().await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_spares_longer_identifier() {
    spares_longer_identifier::<RedisFixture>("session:{customerId}:*", ':').await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nats_spares_longer_identifier() {
    spares_longer_identifier::<NatsFixture>("orders.{customerId}.>", '.').await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn s3_spares_longer_identifier() {
    Box::pin(spares_longer_identifier::<S3Fixture>(
        "uploads/{customerId}/",
        '/',
    ))
    .await;
}

/// Checks that waiving the identifier `name` skips only `pattern`, and that the evidence says so.
async fn skips_waived_pattern<F: TargetFixture>(name: &str, pattern: &str) {
    let fixture = F::new().await;
    let connector = fixture.connector();
    let subject = test_subject(1);
    fixture.seed(&subject).await;
    let housemate = subject_with(2, name, &[subject.values(name)[0].as_str()]);
    let shared = fixture.count_remaining(&housemate).await;
    assert!(shared > 0);
    let mut waived = json!(subject);
    waived[name] = json!([]);
    let request: [Identifiers; 1] = [serde_json::from_value(waived).unwrap()];
    let skipped = json!({pattern: [name]});

    let (evidence, items) = export_ok(&*connector, &request[0]).await;
    assert!(!items.is_empty());
    assert_eq!(evidence["notSearchedBy"], skipped);
    let presences = probe(&*connector, &request, &[]).await.unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);

    let erased = erase_ok(&*connector, &request).await;
    assert_eq!(fixture.count_remaining(&subject).await, shared);
    assert_eq!(fixture.count_remaining(&housemate).await, shared);
    let presences = probe(&*connector, &request, &erased).await.unwrap();
    let [Ok(Presence::Absent { evidence, .. })] = &presences[..] else {
        panic!("{presences:?}");
    };
    assert_eq!(evidence["notSearchedBy"], skipped);

    // An identifier that is merely missing can still be obtained.
    let incomplete = subject.only(|other| other != name);
    let export = export_accepting(&*connector, &incomplete, &[]).await;
    assert_eq!(export.unwrap_err().reason, FailureReason::Identifier);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_skips_waived_pattern() {
    skips_waived_pattern::<RedisFixture>("email", "mail:{email}").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nats_skips_waived_pattern() {
    skips_waived_pattern::<NatsFixture>("account", "seen.*.by-{account}").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn s3_skips_waived_pattern() {
    Box::pin(skips_waived_pattern::<S3Fixture>("email", "mail/{email}")).await;
}

/// Exports and erases a subject. Returns the number of exported items.
async fn export_and_erase(connector: &dyn Connector, request: Identifiers) -> usize {
    let (_, items) = export_ok(connector, &request).await;
    erase_ok(connector, &[request]).await;
    items.len()
}

async fn tries_every_spelling<F: TargetFixture>() {
    let fixture = F::new().await;
    let connector = fixture.connector();
    let request = subject_with(1, "email", &SPELLINGS[..2]);
    let stored = SPELLINGS.map(|spelling| subject_with(2, "email", &[spelling]));
    for subject in &stored {
        fixture.seed(subject).await;
    }
    // Only the address links the request to the stored data.
    let unrelated = subject_with(2, "email", &["other@mail.example"]);
    let remaining = fixture.count_remaining(&unrelated).await;
    assert!(export_and_erase(&*connector, request).await >= SPELLINGS.len());
    for subject in &stored {
        assert_eq!(fixture.count_remaining(subject).await, remaining);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_tries_every_spelling() {
    tries_every_spelling::<RedisFixture>().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn s3_tries_every_spelling() {
    Box::pin(tries_every_spelling::<S3Fixture>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: Kafka is a large program that `make setup` doesn't install"]
async fn kafka_tries_every_spelling() {
    Box::pin(tries_every_spelling::<KafkaFixture>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nats_tries_every_spelling() {
    let fixture = NatsFixture::new().await;
    let client = fixture.server.connect_as_admin().await;
    for spelling in SPELLINGS {
        nats::publish(&client, &format!("profile.{spelling}"), "x").await;
    }
    let target = nats::target("mails", "ORDERS", &["profile.{email}"]);
    let connector = fixture.connector_for_target(&target);
    let request = identifiers(&[("email", SPELLINGS[0]), ("email", SPELLINGS[1])]);
    assert_eq!(export_and_erase(&*connector, request).await, 3);
    assert!(fixture.dump_contents().await.is_empty());
}

/// Erases customers 2 and 3 while customer 1 is held, and checks that only customer 2 waits. The `legacyId`
/// of customer 2 is 1.
async fn assert_only_second_customer_waits(connector: &dyn Connector) {
    let guards = ErasureGuards {
        held: &[identifiers(&[("customerId", "1")])],
        ..ErasureGuards::default()
    };
    let people = [("2", "1"), ("3", "9")]
        .map(|(id, legacy_id)| identifiers(&[("customerId", id), ("legacyId", legacy_id)]));
    let subjects = as_subjects(&people);
    let results = connector.erase_guarded(&subjects, guards).await.unwrap();
    let reasons = results.iter().map(|r| r.as_ref().err().map(|e| e.reason));
    assert_eq!(
        Vec::from_iter(reasons),
        [Some(FailureReason::LegalHold), None]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_spares_keys_that_a_hold_selects_too() {
    let fixture = RedisFixture::new().await;
    for (patterns, keys) in [
        (
            ["session:{customerId}:*", "session:*:to:{customerId}"],
            ["session:2:to:1", "session:3:to:4"],
        ),
        (
            ["profile:{customerId}", "profile:{legacyId}"],
            ["profile:1", "profile:9"],
        ),
    ] {
        for key in keys {
            fixture.server.run_command(&["SET", key, "x"]).await;
        }
        let (target, no_tls) = (redis::target("cache", &patterns), Path::new("/nonexistent"));
        let credentials = fixture.credentials.path();
        let connector = build_connector(&target, no_tls, credentials, "x", TEST_LIMITS).unwrap();
        assert_only_second_customer_waits(&*connector).await;
        for (key, remains) in keys.into_iter().zip([true, false]) {
            let exists: bool = fixture.server.query(&["EXISTS", key]).await.unwrap();
            assert_eq!(exists, remains, "{key}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nats_spares_messages_that_a_hold_selects_too() {
    let fixture = NatsFixture::new().await;
    let client = fixture.server.connect_as_admin().await;
    for subject in ["orders.2.1", "orders.3.4", "orders.4.3"] {
        nats::publish(&client, subject, "x").await;
    }
    let patterns = ["orders.{customerId}.>", "orders.*.{customerId}"];
    let connector = fixture.connector_for_target(&nats::target("trades", "ORDERS", &patterns));
    assert_only_second_customer_waits(&*connector).await;
    assert_eq!(
        Vec::from_iter(fixture.dump_contents().await),
        ["orders.2.1"]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn s3_spares_objects_that_a_hold_selects_too() {
    let fixture = S3Fixture::new().await;
    fixture.put("uploads/1/photo").await;
    let held = fixture.dump_contents().await;
    fixture.put("uploads/9/photo").await;
    let mut target = s3::target(&fixture.endpoint());
    if let System::S3(store) = &mut target.system {
        store.prefixes.push("uploads/{legacyId}/".to_owned());
        store.objects.clear();
    }
    assert_only_second_customer_waits(&*fixture.connector_within(&target, TEST_LIMITS)).await;
    assert_eq!(fixture.dump_contents().await, held);
}
