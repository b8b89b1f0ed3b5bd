//! Tests the Kafka connector against a real broker: authentication and ACLs, topic cleanup
//! policies, exports, and the removal of erased records from segment files.

use std::path::Path;
use std::time::Duration;

use domicile::api::rights_targets::{SaslMechanism, Topic};
use domicile::connectors::{Connector, ConnectorLimits, FailureReason, Presence};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::{Finding, Severity};
use jiff::{SignedDuration, Timestamp};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{Compression, Record};
use serde_json::json;

use super::kafka::{COMPACTED_TOPIC_CONFIG, KafkaFixture, topic};
use super::kafka_client::{KafkaTestClient, record};
use super::suite::{
    ExportItem, TEST_LIMITS, TargetFixture, assert_absent, erase, erase_ok, export_ok, identifiers,
    is_absent, probe, residue_hours, test_subject,
};
use crate::servers::{TestCa, wait_until};

const HOUR: SignedDuration = SignedDuration::from_hours(1);

/// Returns how much longer erased bytes may remain, given a probe result that must be `Absent`.
fn remaining_residue(presence: &Presence) -> SignedDuration {
    match presence {
        Presence::Absent {
            residue_until: Some(residue_until),
            ..
        } => residue_until.duration_since(Timestamp::now()),
        _ => panic!("{presence:?}"),
    }
}

async fn finding_severities(connector: &dyn Connector) -> Vec<Severity> {
    let findings: Vec<Finding> = connector.check().await.unwrap();
    findings.iter().map(|f| f.severity).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: Kafka is a large program that `make setup` doesn't install"]
async fn supports_sasl_and_tls_and_reports_missing_acls() {
    let fixture = KafkaFixture::new().await;
    let subjects = [test_subject(1)];
    let topics = [topic("profiles", Some("customer-{customerId}"))];
    for mechanism in [
        SaslMechanism::Plain,
        SaslMechanism::ScramSha256,
        SaslMechanism::ScramSha512,
    ] {
        for tls in [false, true] {
            let target = fixture.target("events", mechanism, tls, &topics);
            let connector = fixture.connector_for_target(&target, TEST_LIMITS);
            fixture.break_credentials();
            let failure = erase(&*connector, &subjects).await.unwrap_err();
            assert_eq!(failure.reason, FailureReason::Credentials, "{failure}");
            assert!(failure.detail.contains("sasl.usernameFrom"), "{failure}");
            fixture.restore_credentials();
            let evidence = erase_ok(&*connector, &subjects).await;
            assert_absent(&*connector, &subjects, &evidence).await;
        }
    }
    let tls_target = fixture.target("events", SaslMechanism::Plain, true, &topics);
    let ca_file = fixture.credentials.path().join("events/ca.crt");
    std::fs::write(&ca_file, TestCa::new().pem).unwrap();
    let failure = erase(
        &*fixture.connector_for_target(&tls_target, TEST_LIMITS),
        &subjects,
    )
    .await;
    assert_eq!(failure.unwrap_err().reason, FailureReason::Credentials);
    // Without a CA certificate, only the public root CAs are trusted.
    std::fs::remove_file(&ca_file).unwrap();
    let failure = erase(
        &*fixture.connector_for_target(&tls_target, TEST_LIMITS),
        &subjects,
    )
    .await;
    assert!(failure.unwrap_err().detail.contains("unknown CA"));

    // Grant READ (3, which implies DESCRIBE) first, then DESCRIBE_CONFIGS (10), and finally WRITE
    // (4).
    let client = fixture.server.client();
    fixture.seed(&subjects[0]).await;
    client.grant_operations("profiles", &[3]).await;
    let connector = fixture.connector_for_topics(&topics, TEST_LIMITS);
    let failure = erase(&*connector, &subjects).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused, "{failure}");
    client.grant_operations("profiles", &[3, 10]).await;
    assert_eq!(finding_severities(&*connector).await, [Severity::Blocking]);
    let results = erase(&*connector, &subjects).await.unwrap();
    assert_eq!(
        results[0].as_ref().unwrap_err().reason,
        FailureReason::Refused
    );
    assert_eq!(
        probe(&*connector, &subjects, &[]).await.unwrap(),
        [Ok(Presence::Present)]
    );
    client.grant_operations("profiles", &[4]).await;
    assert!(finding_severities(&*connector).await.is_empty());
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_absent(&*connector, &subjects, &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: Kafka is a large program that `make setup` doesn't install"]
async fn validates_erasure_method_against_cleanup_policy() {
    let fixture = KafkaFixture::new().await;
    let client = fixture.server.client();
    let day = "86400000";
    for (name, settings) in [
        ("clicks", vec![("retention.ms", day), ("segment.ms", day)]),
        ("forever", vec![("retention.ms", "-1")]),
        ("compacted", vec![("cleanup.policy", "compact")]),
        ("both", vec![("cleanup.policy", "compact,delete")]),
    ] {
        assert!(client.create_topic(name, &settings).await);
    }
    let subjects = [test_subject(1)];
    // A topic that is erased by retention is not searched, so no identifier is needed.
    let connector = fixture.connector_for_topics(&[topic("clicks", None)], TEST_LIMITS);
    let without_identifier = [identifiers(&[("somethingElse", "x")])];
    let evidence = erase_ok(&*connector, &without_identifier).await;
    assert_eq!(evidence[0].found(), None);
    let presences = probe(&*connector, &without_identifier, &evidence)
        .await
        .unwrap();
    let residue = remaining_residue(presences[0].as_ref().unwrap());
    assert!(residue > HOUR * 48 && residue <= HOUR * 49, "{residue:?}");
    assert!(finding_severities(&*connector).await.is_empty());

    let assert_rejected = async |rule: Topic, expected_detail: &str| {
        let connector = fixture.connector_for_topics(std::slice::from_ref(&rule), TEST_LIMITS);
        let failure = erase(&*connector, &subjects).await.unwrap_err();
        assert_eq!(failure.reason, FailureReason::Refused);
        assert!(failure.detail.contains(expected_detail), "{failure}");
        assert_eq!(
            probe(&*connector, &subjects, &[]).await.unwrap_err(),
            failure
        );
        assert_eq!(connector.check().await.unwrap()[0].detail, failure.detail);
    };
    assert_rejected(topic("forever", None), "retains records indefinitely").await;
    assert_rejected(topic("compacted", None), "is compacted").await;
    // Compaction moves old records into newer segments.
    assert_rejected(topic("both", None), "is compacted").await;
    assert_rejected(topic("clicks", Some("{customerId}")), "is not compacted").await;
    // Looking up a topic must not auto-create it.
    for _ in 0..2 {
        let connector =
            fixture.connector_for_topics(&[topic("nowhere", Some("{email}"))], TEST_LIMITS);
        let failure = erase(&*connector, &subjects).await.unwrap_err();
        assert_eq!(failure.reason, FailureReason::Missing);
    }

    // Without `max.compaction.lag.ms`, the time of compaction is unknown.
    let connector =
        fixture.connector_for_topics(&[topic("compacted", Some("{email}"))], TEST_LIMITS);
    assert_eq!(finding_severities(&*connector).await, [Severity::Advice]);
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(evidence[0].found(), Some(false));
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    assert!(remaining_residue(presences[0].as_ref().unwrap()) > HOUR * 24 * 29);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: Kafka is a large program that `make setup` doesn't install"]
async fn reports_idle_partitions() {
    let fixture = KafkaFixture::new().await;
    let client = fixture.server.client();
    let mut old = record("other", Some(b"x"));
    old.timestamp -= 2 * 3_600_000;
    let connector = fixture.connector_for_topics(&[topic("mails", Some("{email}"))], TEST_LIMITS);
    for partition in [0, 2] {
        let records = [old.clone()];
        client
            .produce("mails", partition, &records, Compression::None)
            .await;
    }
    let findings = connector.check().await.unwrap();
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert!(findings[0].detail.contains("partition 0, 2 of topic mails"));
    // The evidence states the assumption that the topic keeps receiving writes.
    let subjects = [test_subject(1)];
    let evidence = erase_ok(&*connector, &subjects).await;
    match probe(&*connector, &subjects, &evidence)
        .await
        .unwrap()
        .remove(0)
    {
        Ok(Presence::Absent { evidence, .. }) => {
            let assumed = evidence["assumed"].as_str().unwrap();
            assert!(assumed.contains("continues to receive writes"), "{assumed}");
        }
        other => panic!("{other:?}"),
    }
    for partition in [0, 2] {
        let records = [record("other", Some(b"x"))];
        client
            .produce("mails", partition, &records, Compression::None)
            .await;
    }
    assert!(connector.check().await.unwrap().is_empty());
}

/// Returns whether any file under `dir` contains `needle`.
fn dir_contains(dir: &Path, needle: &[u8]) -> bool {
    let mut files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    files.any(|file| {
        let path = file.path();
        // The broker may delete a file during the scan.
        let has_needle = |bytes: Vec<u8>| bytes.windows(needle.len()).any(|w| w == needle);
        // Skip index files, which hold megabytes of offsets and no record data.
        let is_index = path
            .extension()
            .is_some_and(|e| e == "index" || e == "timeindex");
        path.is_dir() && dir_contains(&path, needle)
            || !is_index && std::fs::read(&path).is_ok_and(has_needle)
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: Kafka is a large program that `make setup` doesn't install"]
async fn compaction_removes_erased_records_from_segment_files() {
    let fixture = KafkaFixture::new().await;
    let client = fixture.server.client();
    let settings = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "100"),
        ("delete.retention.ms", "0"),
        // Without a delay, the broker can delete a segment that a fetch is still reading.
        ("file.delete.delay.ms", "5000"),
    ];
    assert!(client.create_topic("changes", &settings).await);
    let subjects = [test_subject(1)];
    let key = &subjects[0].values("email")[0];
    let payload = b"word-of-person-1";
    let data_dir = fixture.server.dir.path().join("data");
    client
        .produce(
            "changes",
            1,
            &[record(key, Some(payload))],
            Compression::None,
        )
        .await;
    assert!(dir_contains(&data_dir, payload));
    let connector = fixture.connector_for_topics(&[topic("changes", Some("{email}"))], TEST_LIMITS);
    let evidence = erase_ok(&*connector, &subjects).await;
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    assert!(
        remaining_residue(presences[0].as_ref().unwrap()) <= HOUR + SignedDuration::from_secs(1)
    );
    assert_eq!(residue_hours(&*connector).await, [Some(1)]);
    // A topic is compacted only while other producers keep writing to it.
    let elapsed = wait_until("no segment file contains the subject's data", async || {
        // Segments roll based on record timestamps.
        let other = [record("other", Some(b"x"))];
        client
            .produce("changes", 1, &other, Compression::None)
            .await;
        !dir_contains(&data_dir, payload) && !dir_contains(&data_dir, key.as_bytes())
    })
    .await;
    println!("cleaned after {elapsed:?}");
    assert_absent(&*connector, &subjects, &evidence).await;
}

async fn produce_filler(client: &KafkaTestClient, name: &str, compression: Compression) {
    let others: Vec<Record> = (0..2000)
        .map(|n| record(&format!("other-{n}"), Some(&[b'x'; 1000])))
        .collect();
    for batch in others.chunks(500) {
        client.produce(name, 2, batch, compression).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: Kafka is a large program that `make setup` doesn't install"]
async fn exports_and_erases_all_value_types_and_compression_codecs() {
    let fixture = KafkaFixture::new().await;
    let client = fixture.server.client();
    let ada = test_subject(1);
    let key = &ada.values("email")[0];
    let mut json_record = record(key, Some(br#"{"a": 1}"#));
    json_record
        .headers
        .insert(StrBytes::from_static_str("from"), Some("é".into()));
    let connector = fixture.connector_for_topics(&[topic("mails", Some("{email}"))], TEST_LIMITS);
    for compression in [
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ] {
        produce_filler(&client, "mails", compression).await;
        // Records that an earlier iteration erased must not be exported again.
        let values = [
            json_record.clone(),
            record(key, Some(b"\xff")),
            record(key, Some(&[b'x'; 300_000])),
            record(key, Some(b"text")),
        ];
        client.produce("mails", 2, &values, compression).await;
        let (evidence, items) = export_ok(&*connector, &ada).await;
        assert_eq!(evidence["records"]["mails"], 4);
        let [
            ExportItem::Record(_, json),
            ExportItem::Record(_, bytes),
            ExportItem::File(name, large),
            ExportItem::Record(_, file),
            ExportItem::Record(_, text),
        ] = items.as_slice()
        else {
            panic!("{items:?}");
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
        let evidence = erase_ok(&*connector, std::slice::from_ref(&ada)).await;
        assert_absent(&*connector, std::slice::from_ref(&ada), &evidence).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: Kafka is a large program that `make setup` doesn't install"]
async fn tombstones_every_partition_if_topic_scan_times_out() {
    let fixture = KafkaFixture::new().await;
    let client = fixture.server.client();
    let subjects = [test_subject(1), test_subject(2)];
    let key = &subjects[0].values("email")[0];
    let records = [record(key, Some(b"x"))];
    client
        .produce("mails", 0, &records, Compression::None)
        .await;
    let no_scan_budget = ConnectorLimits {
        bisection: Duration::ZERO,
        ..TEST_LIMITS
    };
    let topics = [topic("mails", Some("{email}"))];
    let connector = fixture.connector_for_topics(&topics, no_scan_budget);
    let evidence = erase_ok(&*connector, &subjects).await;
    // Without a scan, both subjects get a tombstone in every partition, and it is unknown whether
    // they had records.
    assert!(
        evidence
            .iter()
            .all(|e| e["tombstones"]["mails"] == 3 && e.found().is_none())
    );
    assert_absent(&*connector, &subjects, &evidence).await;
    client
        .produce("mails", 1, &records, Compression::None)
        .await;
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    assert!(
        presences[0] == Ok(Presence::Present) && is_absent(&presences[1]),
        "{presences:?}"
    );

    // Recreate the topic, with a subject's record below the offset that the evidence names.
    let connector = fixture.connector_for_topics(&topics, TEST_LIMITS);
    let evidence: Vec<Evidence> = erase_ok(&*connector, &subjects).await;
    client.delete_topic("mails").await;
    wait_until("the topic is recreated", async || {
        client.create_topic("mails", &COMPACTED_TOPIC_CONFIG).await
    })
    .await;
    client
        .produce("mails", 1, &records, Compression::None)
        .await;
    produce_filler(&client, "mails", Compression::None).await;
    let others: Vec<Record> = (0..10).map(|n| record(&n.to_string(), None)).collect();
    client.produce("mails", 1, &others, Compression::None).await;
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    assert_eq!(presences[0], Ok(Presence::Present));
}
