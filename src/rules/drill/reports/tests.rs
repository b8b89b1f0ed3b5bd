//! Tests the verification of drill report files.

use super::*;
use crate::residency::attestation::seal::SigningKey;
use domicile_api::drill_progress::Second;
use serde_json::json;

fn record(number: u64, previous: Option<&str>) -> DrillRecord {
    let record = json!({
        "namespace": "records", "drill": "monthly", "store": "consumers", "storeUid": "u-1",
        "number": number, "previous": previous, "fault": { "type": "PodKilled" },
        "load": { "commitsPerSecond": 20 }, "expect": { "writesAgainSeconds": 10 },
        "verdict": "Passed", "reasons": [], "version": "0.1.0",
        "dueAt": "2026-12-01T03:00:00.000000Z", "endedAt": "2026-12-01T03:02:00.000000Z",
    });
    serde_json::from_value(record).unwrap()
}

/// Builds one report per seed, numbered from `first` and signed with that seed's key.
fn chain(first: u64, seeds: &[u8]) -> ReportFile {
    let (mut reports, mut keys, mut previous) = (Vec::new(), BTreeMap::new(), None);
    if first > 1 {
        previous = Some("d".repeat(64));
    }
    for (number, seed) in (first..).zip(seeds) {
        let key = SigningKey::of_seed(*seed);
        let envelope = key
            .sign_as(PAYLOAD_TYPE, &record(number, previous.as_deref()))
            .unwrap();
        previous = Some(envelope.payload_digest(PAYLOAD_TYPE).unwrap());
        keys.insert(key.public().id(), key.public());
        reports.push(envelope);
    }
    ReportFile::new(reports, &keys)
}

fn refused(file: &ReportFile, known: &KnownElsewhere) -> String {
    verify(file, known).unwrap_err().to_string()
}

fn knowing(seeds: &[u8]) -> KnownElsewhere {
    let id = |seed: &u8| SigningKey::of_seed(*seed).public().id();
    KnownElsewhere {
        keys: seeds.iter().map(id).collect(),
        ..KnownElsewhere::default()
    }
}

#[test]
fn reports_that_follow_each_other_hold() {
    for first in [1, 7] {
        let file = chain(first, &[1, 1, 1]);
        let checked = verify(&file, &KnownElsewhere::default()).unwrap();
        let numbers: Vec<u64> = checked.iter().map(|c| c.record.number).collect();
        assert_eq!(numbers, [first, first + 1, first + 2]);
        let known = KnownElsewhere {
            head: Some(checked[2].digest.clone()),
            since: Some(checked[0].digest.clone()),
            ..knowing(&[1])
        };
        assert_eq!(verify(&file, &known).unwrap(), checked);
    }
}

#[test]
fn what_is_missing_or_was_changed_is_said() {
    let whole = chain(1, &[1, 1, 1]);
    let none = KnownElsewhere::default();

    let mut hole = whole.clone();
    hole.reports.remove(1);
    assert!(
        refused(&hole, &none)
            .contains("entry 2 of the file (declared sequence number: 3): expected report 2"),
        "{}",
        refused(&hole, &none)
    );

    // The last report comes from another chain with the same numbers, as if the second report had
    // been rewritten.
    let mut other = whole.clone();
    let foreign = SigningKey::of_seed(1)
        .sign_as(PAYLOAD_TYPE, &record(3, Some(&"e".repeat(64))))
        .unwrap();
    other.reports[2] = foreign;
    assert!(
        refused(&other, &none)
            .contains("records for its predecessor does not match the previous report")
    );

    let mut cut = whole.clone();
    let head = verify(&whole, &none).unwrap()[2].digest.clone();
    cut.reports.pop();
    let known = KnownElsewhere {
        head: Some(head),
        ..none.clone()
    };
    assert!(refused(&cut, &known).contains("missing at the end"));

    let mut changed = whole;
    let payload = changed.reports[0].payload.clone();
    changed.reports[0].payload = payload.replacen("ey", "eX", 1);
    assert!(refused(&changed, &none).contains("entry 1"));
    assert!(refused(&changed, &none).contains("the signature does not match"));
}

#[test]
fn another_key_is_believed_only_by_who_knows_it() {
    let file = chain(1, &[1, 2]);
    let said = refused(&file, &KnownElsewhere::default());
    assert!(said.contains("the operator's key was replaced"), "{said}");
    assert!(refused(&file, &knowing(&[1])).contains("not one of the keys passed with --key"));
    assert!(
        refused(&chain(1, &[1]), &knowing(&[2])).contains("not one of the keys passed with --key")
    );
    assert_eq!(verify(&file, &knowing(&[1, 2])).unwrap().len(), 2);
}

#[test]
fn an_attestation_is_no_report_and_a_report_no_attestation() {
    let mut file = chain(1, &[1]);
    assert!(file.reports[0].read().is_err());
    // Signed with the same key, but with another payload type.
    file.reports[0] = SigningKey::of_seed(1)
        .sign_as("application/other", &record(1, None))
        .unwrap();
    assert!(refused(&file, &KnownElsewhere::default()).contains("payloadType"));
    file.reports[0].payload_type = PAYLOAD_TYPE.to_owned();
    assert!(refused(&file, &KnownElsewhere::default()).contains("the signature does not match"));
}

#[test]
fn ten_minutes_take_a_few_kilobytes_and_come_back_as_they_were() {
    let second = Second {
        acknowledged: 2000,
        slowest_millis: 120,
        failed: 3,
    };
    let mut long = record(1, None);
    long.seconds = vec![second; 600];
    let text = serde_json::to_string(&long).unwrap();
    assert!(text.len() < 10_000, "{}", text.len());
    assert!(text.contains("[2000,120,3]"));
    assert_eq!(serde_json::from_str::<DrillRecord>(&text).unwrap(), long);
}
