//! Tests the Kafka connector against a real broker: authentication and ACLs, topic cleanup
//! policies, exports, and the removal of erased records from segment files.

use std::path::Path;
use std::time::Duration;

use domicile::api::rights_targets::{SaslMechanism, Topic};
use domicile::connectors::{Connector, ConnectorLimits, Presence, FailureReason};
use domicile::ledger::model::{Evidence, Finding, Severity};
use jiff::{SignedDuration, Timestamp};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{Compression, Record};
use serde_json::json;

use super::kafka::{CLEANED, Kafka, topic};
use super::kafka_client::{Client, record};
use super::suite::{
    LIMITS, Piece, World, erase, erased, exported, identifiers, is_absent, person, probe, proven,
};
use crate::servers::{Authority, until};

const HOUR: SignedDuration = SignedDuration::from_hours(1);

/// Returns how much longer erased bytes may remain, given a probe result that must be `Absent`.
fn bounded(seen: &Presence) -> SignedDuration {
    match seen {
        Presence::Absent {
            residue_until: Some(until),
            ..
        } => until.duration_since(Timestamp::now()),
        _ => panic!("{seen:?}"),
    }
}

async fn weights(c: &dyn Connector) -> Vec<Severity> {
    let findings: Vec<Finding> = c.check().await.unwrap();
    findings.iter().map(|f| f.severity).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: Kafka is a large program that `make setup` doesn't install"]
async fn logins_and_rights_on_kafka() {
    let world = Kafka::new().await;
    let people = [person(1)];
    let topics = [topic("profiles", Some("customer-{customerId}"))];
    for mechanism in [
        SaslMechanism::Plain,
        SaslMechanism::ScramSha256,
        SaslMechanism::ScramSha512,
    ] {
        for tls in [false, true] {
            let target = world.target("events", mechanism, tls, &topics);
            let c = world.connector_to(&target, LIMITS);
            world.forge();
            let failure = erase(&*c, &people).await.unwrap_err();
            assert_eq!(failure.reason, FailureReason::Credentials, "{failure}");
            world.mend();
            let evidence = erased(&*c, &people).await;
            proven(&*c, &people, &evidence).await;
        }
    }
    let secure = world.target("events", SaslMechanism::Plain, true, &topics);
    let authority = world.credentials.path().join("events/ca.crt");
    std::fs::write(&authority, Authority::new().pem).unwrap();
    let failure = erase(&*world.connector_to(&secure, LIMITS), &people).await;
    assert_eq!(failure.unwrap_err().reason, FailureReason::Credentials);
    // Without a CA certificate, the connector sends nothing.
    std::fs::remove_file(&authority).unwrap();
    let failure = erase(&*world.connector_to(&secure, LIMITS), &people).await;
    assert!(failure.unwrap_err().detail.contains("ca.crt"));

    // Grant READ (3, which implies DESCRIBE) first, then DESCRIBE_CONFIGS (10), and finally WRITE
    // (4).
    let client = world.server.client();
    world.plant(&people[0]).await;
    client.allow("profiles", &[3]).await;
    let c = world.connector_with(&topics, LIMITS);
    let failure = erase(&*c, &people).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused, "{failure}");
    client.allow("profiles", &[3, 10]).await;
    assert_eq!(weights(&*c).await, [Severity::Blocking]);
    let answers = erase(&*c, &people).await.unwrap();
    assert_eq!(answers[0].as_ref().unwrap_err().reason, FailureReason::Refused);
    assert_eq!(
        probe(&*c, &people, &[]).await.unwrap(),
        [Ok(Presence::Present)]
    );
    client.allow("profiles", &[4]).await;
    assert!(weights(&*c).await.is_empty());
    let evidence = erased(&*c, &people).await;
    proven(&*c, &people, &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: Kafka is a large program that `make setup` doesn't install"]
async fn what_a_topic_does_is_what_is_said_on_kafka() {
    let world = Kafka::new().await;
    let client = world.server.client();
    let day = "86400000";
    for (name, settings) in [
        ("clicks", vec![("retention.ms", day), ("segment.ms", day)]),
        ("forever", vec![("retention.ms", "-1")]),
        ("compacted", vec![("cleanup.policy", "compact")]),
        ("both", vec![("cleanup.policy", "compact,delete")]),
    ] {
        assert!(client.create(name, &settings).await);
    }
    let people = [person(1)];
    // A topic that is erased by retention is not searched, so no identifier is needed.
    let c = world.connector_with(&[topic("clicks", None)], LIMITS);
    let nobody = [identifiers(&[("somethingElse", "x")])];
    let evidence = erased(&*c, &nobody).await;
    assert_eq!(evidence[0].found(), None);
    let seen = probe(&*c, &nobody, &evidence).await.unwrap();
    let left = bounded(seen[0].as_ref().unwrap());
    assert!(left > HOUR * 48 && left <= HOUR * 49, "{left:?}");
    assert!(weights(&*c).await.is_empty());

    let refused = async |one: Topic, words: &str| {
        let c = world.connector_with(std::slice::from_ref(&one), LIMITS);
        let failure = erase(&*c, &people).await.unwrap_err();
        assert_eq!(failure.reason, FailureReason::Refused);
        assert!(failure.detail.contains(words), "{failure}");
        assert_eq!(probe(&*c, &people, &[]).await.unwrap_err(), failure);
        assert_eq!(c.check().await.unwrap()[0].detail, failure.detail);
    };
    refused(topic("forever", None), "retains records indefinitely").await;
    refused(topic("compacted", None), "is compacted").await;
    // Compaction moves old records into newer segments.
    refused(topic("both", None), "is compacted").await;
    refused(topic("clicks", Some("{customerId}")), "is not compacted").await;
    // Looking up a topic must not auto-create it.
    for _ in 0..2 {
        let c = world.connector_with(&[topic("nowhere", Some("{email}"))], LIMITS);
        let failure = erase(&*c, &people).await.unwrap_err();
        assert_eq!(failure.reason, FailureReason::Missing);
    }

    // Without `max.compaction.lag.ms`, the time of compaction is unknown.
    let c = world.connector_with(&[topic("compacted", Some("{email}"))], LIMITS);
    assert_eq!(weights(&*c).await, [Severity::Advice]);
    let evidence = erased(&*c, &people).await;
    assert_eq!(evidence[0].found(), Some(false));
    let seen = probe(&*c, &people, &evidence).await.unwrap();
    assert!(bounded(seen[0].as_ref().unwrap()) > HOUR * 24 * 29);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: Kafka is a large program that `make setup` doesn't install"]
async fn a_partition_that_nobody_writes_to_is_told_of_on_kafka() {
    let world = Kafka::new().await;
    let client = world.server.client();
    let mut old = record("other", Some(b"x"));
    old.timestamp -= 2 * 3_600_000;
    let c = world.connector_with(&[topic("mails", Some("{email}"))], LIMITS);
    for partition in [0, 2] {
        let records = [old.clone()];
        client
            .put("mails", partition, &records, Compression::None)
            .await;
    }
    let findings = c.check().await.unwrap();
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert!(findings[0].detail.contains("partition 0, 2 of topic mails"));
    // The evidence states the assumption that the topic keeps receiving writes.
    let people = [person(1)];
    let evidence = erased(&*c, &people).await;
    match probe(&*c, &people, &evidence).await.unwrap().remove(0) {
        Ok(Presence::Absent { evidence, .. }) => {
            let assumed = evidence.0["assumed"].as_str().unwrap();
            assert!(assumed.contains("continues to receive writes"), "{assumed}");
        }
        other => panic!("{other:?}"),
    }
    for partition in [0, 2] {
        let records = [record("other", Some(b"x"))];
        client
            .put("mails", partition, &records, Compression::None)
            .await;
    }
    assert!(c.check().await.unwrap().is_empty());
}

/// Returns whether any file under `dir` contains `needle`.
fn holds(dir: &Path, word: &[u8]) -> bool {
    let mut files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    files.any(|file| {
        let path = file.path();
        // The broker may delete a file during the scan.
        let has = |bytes: Vec<u8>| bytes.windows(word.len()).any(|w| w == word);
        // Skip index files, which hold megabytes of offsets and no record data.
        let is_index = path
            .extension()
            .is_some_and(|e| e == "index" || e == "timeindex");
        path.is_dir() && holds(&path, word) || !is_index && std::fs::read(&path).is_ok_and(has)
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: Kafka is a large program that `make setup` doesn't install"]
async fn what_was_erased_leaves_the_files_of_kafka() {
    let world = Kafka::new().await;
    let client = world.server.client();
    let settings = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "100"),
        ("delete.retention.ms", "0"),
        ("file.delete.delay.ms", "0"),
    ];
    assert!(client.create("changes", &settings).await);
    let people = [person(1)];
    let key = &people[0].values("email")[0];
    let word = b"word-of-person-1";
    let data = world.server.dir.path().join("data");
    client
        .put("changes", 1, &[record(key, Some(word))], Compression::None)
        .await;
    assert!(holds(&data, word));
    let c = world.connector_with(&[topic("changes", Some("{email}"))], LIMITS);
    let evidence = erased(&*c, &people).await;
    let seen = probe(&*c, &people, &evidence).await.unwrap();
    assert!(bounded(seen[0].as_ref().unwrap()) <= HOUR + SignedDuration::from_secs(1));
    // A topic is compacted only while other producers keep writing to it.
    let took = until("no segment file contains the subject's data", async || {
        // Segments roll based on record timestamps.
        let other = [record("other", Some(b"x"))];
        client.put("changes", 1, &other, Compression::None).await;
        !holds(&data, word) && !holds(&data, key.as_bytes())
    })
    .await;
    println!("cleaned after {took:?}");
    proven(&*c, &people, &evidence).await;
}

async fn fill(client: &Client, name: &str, by: Compression) {
    let others: Vec<Record> = (0..2000)
        .map(|n| record(&format!("other-{n}"), Some(&[b'x'; 1000])))
        .collect();
    for part in others.chunks(500) {
        client.put(name, 2, part, by).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: Kafka is a large program that `make setup` doesn't install"]
async fn records_of_every_form_on_kafka() {
    let world = Kafka::new().await;
    let client = world.server.client();
    let ada = person(1);
    let key = &ada.values("email")[0];
    let mut all = record(key, Some(br#"{"a": 1}"#));
    all.headers
        .insert(StrBytes::from_static_str("from"), Some("é".into()));
    let c = world.connector_with(&[topic("mails", Some("{email}"))], LIMITS);
    for by in [
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ] {
        fill(&client, "mails", by).await;
        // Records that an earlier iteration erased must not be exported again.
        let values = [
            all.clone(),
            record(key, Some(b"\xff")),
            record(key, Some(&[b'x'; 300_000])),
            record(key, Some(b"text")),
        ];
        client.put("mails", 2, &values, by).await;
        let (evidence, pieces) = exported(&*c, &ada).await;
        assert_eq!(evidence.0["records"]["mails"], 4);
        let [
            Piece::Record(_, json),
            Piece::Record(_, bytes),
            Piece::File(name, large),
            Piece::Record(_, file),
            Piece::Record(_, text),
        ] = pieces.as_slice()
        else {
            panic!("{pieces:?}");
        };
        assert_eq!(
            (&json["json"], &json["headers"]),
            (&json!({"a": 1}), &json!({"from": "é"}))
        );
        assert_eq!(
            (&bytes["base64"], &text["text"]),
            (&json!("/w=="), &json!("text"))
        );
        assert_eq!((&file["file"], large.len()), (&json!(name), 300_000));
        let evidence = erased(&*c, std::slice::from_ref(&ada)).await;
        proven(&*c, std::slice::from_ref(&ada), &evidence).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: Kafka is a large program that `make setup` doesn't install"]
async fn a_topic_too_large_to_be_read_through_on_kafka() {
    let world = Kafka::new().await;
    let client = world.server.client();
    let people = [person(1), person(2)];
    let key = &people[0].values("email")[0];
    let one = [record(key, Some(b"x"))];
    client.put("mails", 0, &one, Compression::None).await;
    let hurried = ConnectorLimits {
        bisection: Duration::ZERO,
        ..LIMITS
    };
    let topics = [topic("mails", Some("{email}"))];
    let c = world.connector_with(&topics, hurried);
    let evidence = erased(&*c, &people).await;
    // Without a scan, both subjects get a tombstone in every partition, and it is unknown whether
    // they had records.
    assert!(
        evidence
            .iter()
            .all(|e| e.0["tombstones"]["mails"] == 3 && e.found().is_none())
    );
    proven(&*c, &people, &evidence).await;
    client.put("mails", 1, &one, Compression::None).await;
    let seen = probe(&*c, &people, &evidence).await.unwrap();
    assert!(
        seen[0] == Ok(Presence::Present) && is_absent(&seen[1]),
        "{seen:?}"
    );

    // Recreate the topic, with a subject's record below the offset that the evidence names.
    let c = world.connector_with(&topics, LIMITS);
    let evidence: Vec<Evidence> = erased(&*c, &people).await;
    client.delete("mails").await;
    until("the topic is recreated", async || {
        client.create("mails", &CLEANED).await
    })
    .await;
    client.put("mails", 1, &one, Compression::None).await;
    fill(&client, "mails", Compression::None).await;
    let others: Vec<Record> = (0..10).map(|n| record(&n.to_string(), None)).collect();
    client.put("mails", 1, &others, Compression::None).await;
    let seen = probe(&*c, &people, &evidence).await.unwrap();
    assert_eq!(seen[0], Ok(Presence::Present));
}
