//! Tests the verification of drill report files.

use super::*;
use crate::residency::attestation::signing::SigningKey;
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
fn report_chain(first: u64, seeds: &[u8]) -> ReportFile {
    let (mut reports, mut keys, mut previous) = (Vec::new(), BTreeMap::new(), None);
    if first > 1 {
        previous = Some("d".repeat(64));
    }
    for (number, seed) in (first..).zip(seeds) {
        let key = SigningKey::from_seed(*seed);
        let envelope = key
            .sign_as(PAYLOAD_TYPE, &record(number, previous.as_deref()))
            .unwrap();
        previous = Some(envelope.payload_digest(PAYLOAD_TYPE).unwrap());
        keys.insert(key.public_key().id(), key.public_key());
        reports.push(envelope);
    }
    ReportFile::new(reports, &keys)
}

fn verify_error(file: &ReportFile, anchors: &TrustAnchors) -> String {
    verify_reports(file, anchors).unwrap_err().to_string()
}

fn trusting_keys(seeds: &[u8]) -> TrustAnchors {
    let id = |seed: &u8| SigningKey::from_seed(*seed).public_key().id();
    TrustAnchors {
        keys: seeds.iter().map(id).collect(),
        ..TrustAnchors::default()
    }
}

#[test]
fn verifies_consecutive_reports() {
    for first in [1, 7] {
        let file = report_chain(first, &[1, 1, 1]);
        let verified = verify_reports(&file, &TrustAnchors::default()).unwrap();
        let numbers: Vec<u64> = verified.iter().map(|c| c.record.number).collect();
        assert_eq!(numbers, [first, first + 1, first + 2]);
        let anchors = TrustAnchors {
            head: Some(verified[2].digest.clone()),
            since: Some(verified[0].digest.clone()),
            ..trusting_keys(&[1])
        };
        assert_eq!(verify_reports(&file, &anchors).unwrap(), verified);
    }
}

#[test]
fn detects_missing_or_modified_reports() {
    let intact = report_chain(1, &[1, 1, 1]);
    let no_anchors = TrustAnchors::default();

    let mut with_gap = intact.clone();
    with_gap.reports.remove(1);
    assert!(
        verify_error(&with_gap, &no_anchors)
            .contains("entry 2 of the file (declared sequence number: 3): expected report 2"),
        "{}",
        verify_error(&with_gap, &no_anchors)
    );

    // The last report comes from another chain with the same numbers, as if the second report had
    // been rewritten.
    let mut forked = intact.clone();
    let foreign = SigningKey::from_seed(1)
        .sign_as(PAYLOAD_TYPE, &record(3, Some(&"e".repeat(64))))
        .unwrap();
    forked.reports[2] = foreign;
    assert!(
        verify_error(&forked, &no_anchors)
            .contains("records for its predecessor does not match the previous report")
    );

    let mut truncated = intact.clone();
    let head = verify_reports(&intact, &no_anchors).unwrap()[2]
        .digest
        .clone();
    truncated.reports.pop();
    let anchors = TrustAnchors {
        head: Some(head),
        ..no_anchors.clone()
    };
    assert!(verify_error(&truncated, &anchors).contains("missing at the end"));

    let mut changed = intact;
    let payload = changed.reports[0].payload.clone();
    changed.reports[0].payload = payload.replacen("ey", "eX", 1);
    assert!(verify_error(&changed, &no_anchors).contains("entry 1"));
    assert!(verify_error(&changed, &no_anchors).contains("the signature does not match"));
}

#[test]
fn accepts_key_change_only_if_both_keys_are_trusted() {
    let file = report_chain(1, &[1, 2]);
    let message = verify_error(&file, &TrustAnchors::default());
    assert!(
        message.contains("the operator's key was replaced"),
        "{message}"
    );
    assert!(
        verify_error(&file, &trusting_keys(&[1])).contains("not one of the keys passed with --key")
    );
    assert!(
        verify_error(&report_chain(1, &[1]), &trusting_keys(&[2]))
            .contains("not one of the keys passed with --key")
    );
    assert_eq!(
        verify_reports(&file, &trusting_keys(&[1, 2]))
            .unwrap()
            .len(),
        2
    );
}

#[test]
fn rejects_other_payload_types() {
    let mut file = report_chain(1, &[1]);
    assert!(file.reports[0].read_unverified().is_err());
    // Signed with the same key, but with another payload type.
    file.reports[0] = SigningKey::from_seed(1)
        .sign_as("application/other", &record(1, None))
        .unwrap();
    assert!(verify_error(&file, &TrustAnchors::default()).contains("payloadType"));
    file.reports[0].payload_type = PAYLOAD_TYPE.to_owned();
    assert!(verify_error(&file, &TrustAnchors::default()).contains("the signature does not match"));
}

#[test]
fn ten_minute_report_is_small_and_round_trips() {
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
