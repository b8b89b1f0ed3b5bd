//! Builds attestation chains as the operator does, and checks that tampering is detected.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;

use super::chain::{
    AttestationExport, ChainTail, StatementMetadata, TrustAnchors, VerifiedAttestation,
    count_to_prune, is_entry_due, next_statement, verify_chain,
};
use super::signing::{Envelope, NamedKey, PublicKey, SigningKey};
use super::*;

const START: Timestamp = Timestamp::UNIX_EPOCH;

fn metadata(now: Timestamp) -> StatementMetadata {
    StatementMetadata {
        program: "domicile test".into(),
        operator: "one".into(),
        store: StoreRef {
            namespace: "records".into(),
            name: "s".into(),
            uid: "u".into(),
        },
        observed_at: now,
    }
}

#[derive(Default)]
struct ChainBuilder {
    entries: Vec<Envelope>,
    keys: BTreeMap<String, PublicKey>,
    tail: Option<ChainTail>,
}

impl ChainBuilder {
    fn append(
        &mut self,
        content: AttestationContent,
        hours: i64,
        key: &SigningKey,
        next_key: Option<&SigningKey>,
    ) {
        let now = START + SignedDuration::from_hours(hours);
        let introduces = next_key.map(|k| NamedKey::from(&k.public_key()));
        let tail = self.tail.as_ref();
        let statement = next_statement(tail, content, metadata(now), None, introduces);
        let envelope = key.sign(&statement).unwrap();
        self.tail = Some(ChainTail::from_entry(tail, &envelope, &statement).unwrap());
        self.keys.insert(key.public_key().id(), key.public_key());
        self.entries.push(envelope);
    }

    fn export(&self) -> AttestationExport {
        AttestationExport::new(self.entries.clone(), &self.keys)
    }
}

/// Returns six entries. The second repeats the first, and the fourth announces a new key.
fn sample_chain() -> ChainBuilder {
    let (old, new) = (SigningKey::from_seed(1), SigningKey::from_seed(2));
    let mut chain = ChainBuilder::default();
    chain.append(compliant_content(), 0, &old, None);
    chain.append(compliant_content(), 1, &old, None);
    chain.append(attest(&["us-west"], |_| {}), 2, &old, None);
    chain.append(compliant_content(), 3, &old, Some(&new));
    chain.append(compliant_content(), 4, &new, None);
    chain.append(compliant_content(), 5, &new, None);
    chain
}

fn verify_export(export: &AttestationExport) -> Result<Vec<VerifiedAttestation>, String> {
    verify_chain(export, &TrustAnchors::default()).map_err(|e| e.to_string())
}

#[test]
fn verifies_key_rotation_and_resolves_repeats() {
    let verified = verify_export(&sample_chain().export()).unwrap();
    let verdicts: Vec<ResidencyVerdict> = verified.iter().map(|c| c.content.verdict).collect();
    assert_eq!(verdicts[2], ResidencyVerdict::Outside);
    assert_eq!(
        verdicts
            .iter()
            .filter(|v| **v == ResidencyVerdict::Within)
            .count(),
        5
    );
    let full = |c: &VerifiedAttestation| matches!(c.statement.content, StatementBody::Full(_));
    assert_eq!(
        verified.iter().map(full).collect::<Vec<_>>(),
        [true, false, true, true, false, false]
    );
    assert_eq!(verified[1].content, compliant_content());
}

#[test]
fn unchanged_store_gets_full_entry_daily() {
    let key = SigningKey::from_seed(1);
    let mut chain = ChainBuilder::default();
    for hour in 0..50 {
        chain.append(compliant_content(), hour, &key, None);
    }
    let full: Vec<u64> = verify_export(&chain.export())
        .unwrap()
        .iter()
        .filter(|c| matches!(c.statement.content, StatementBody::Full(_)))
        .map(|c| c.statement.sequence)
        .collect();
    assert_eq!(full, [1, 25, 49]);
}

#[test]
fn trusts_only_given_or_announced_keys() {
    let export = sample_chain().export();
    let verify_with = |keys: &[u8]| {
        let keys = keys
            .iter()
            .map(|k| SigningKey::from_seed(*k).public_key().id())
            .collect();
        let anchors = TrustAnchors {
            keys,
            ..TrustAnchors::default()
        };
        verify_chain(&export, &anchors).map(|c| c.len())
    };
    assert_eq!(verify_with(&[1]), Ok(6));
    assert_eq!(verify_with(&[1, 2]), Ok(6));
    for wrong_keys in [&[2][..], &[3], &[2, 3]] {
        let error = verify_with(wrong_keys).unwrap_err().to_string();
        assert!(error.starts_with("entry 1 "), "{error}");
    }
    // After a key is lost, the chain continues with a key that was never announced.
    let mut lost = ChainBuilder::default();
    lost.append(compliant_content(), 0, &SigningKey::from_seed(1), None);
    lost.append(compliant_content(), 1, &SigningKey::from_seed(2), None);
    let error = verify_export(&lost.export()).unwrap_err();
    assert!(
        error.contains("entry 2 ") && error.contains("lost its key"),
        "{error}"
    );
    let both = TrustAnchors {
        keys: [
            SigningKey::from_seed(1).public_key().id(),
            SigningKey::from_seed(2).public_key().id(),
        ]
        .into(),
        ..TrustAnchors::default()
    };
    assert!(verify_chain(&lost.export(), &both).is_ok());
    // The old key must not sign once a new key has been announced.
    let mut old_key_reused = ChainBuilder::default();
    old_key_reused.append(
        compliant_content(),
        0,
        &SigningKey::from_seed(1),
        Some(&SigningKey::from_seed(2)),
    );
    old_key_reused.append(compliant_content(), 1, &SigningKey::from_seed(1), None);
    assert!(verify_export(&old_key_reused.export()).is_err());
}

#[test]
fn detects_truncation_only_with_known_head() {
    let mut export = sample_chain().export();
    let intact = verify_export(&export).unwrap();
    export.entries.pop();
    assert!(verify_export(&export).is_ok());
    let anchors = |head: Option<&str>, since: Option<&str>| TrustAnchors {
        head: head.map(str::to_owned),
        since: since.map(str::to_owned),
        ..TrustAnchors::default()
    };
    let error = verify_chain(&export, &anchors(Some(&intact[5].hash), None)).unwrap_err();
    assert!(error.to_string().contains("missing at the end"), "{error}");
    let error = verify_chain(&export, &anchors(Some(&intact[3].hash), None)).unwrap_err();
    assert!(
        error.to_string().contains("not the last entry in the file"),
        "{error}"
    );
    assert!(verify_chain(&export, &anchors(Some(&intact[4].hash), None)).is_ok());
    // The `since` entry must be in the file or directly precede it.
    export.entries.drain(..2);
    export = AttestationExport::new(export.entries, &sample_chain().keys);
    for (since, accepted) in [(0, false), (1, true), (3, true), (5, false)] {
        let anchors = anchors(None, Some(&intact[since].hash));
        assert_eq!(verify_chain(&export, &anchors).is_ok(), accepted, "{since}");
    }
}

#[test]
fn rejects_entry_from_another_chain() {
    let mut export = sample_chain().export();
    let mut other = ChainBuilder::default();
    other.append(
        attest(&["us-west"], |_| {}),
        0,
        &SigningKey::from_seed(1),
        None,
    );
    other.append(compliant_content(), 1, &SigningKey::from_seed(1), None);
    export.entries[1] = other.entries[1].clone();
    assert!(verify_export(&export).unwrap_err().starts_with("entry 2 "));
}

#[test]
fn entry_is_due_hourly_on_change_and_on_violation() {
    let mut chain = ChainBuilder::default();
    chain.append(compliant_content(), 0, &SigningKey::from_seed(1), None);
    let at = |seconds: i64| START + SignedDuration::from_secs(seconds);
    let last = chain.tail.as_ref();
    let unknown = attest(&["us-west", "us-east"], |e| e.bound_pods[1].1 = "x".into());
    let outside = attest(&["us-west"], |_| {});
    let deleting = attest(&["us-west", "us-east"], |e| e.deleting = true);
    assert!(is_entry_due(None, &compliant_content(), at(0)));
    for (content, seconds, expected) in [
        (&compliant_content(), 0, false),
        (&compliant_content(), 3400, false),
        (&compliant_content(), 3420, true),
        (&compliant_content(), -1, true),
        (&unknown, 29, false),
        (&unknown, 30, true),
        (&outside, 0, true),
        (&deleting, 0, true),
    ] {
        assert_eq!(
            is_entry_due(last, content, at(seconds)),
            expected,
            "{seconds}"
        );
    }
    chain.append(outside.clone(), 1, &SigningKey::from_seed(1), None);
    let after = |s: i64| START + SignedDuration::from_secs(3600 + s);
    assert!(!is_entry_due(chain.tail.as_ref(), &outside, after(1)));
    assert!(!is_entry_due(
        chain.tail.as_ref(),
        &compliant_content(),
        after(1)
    ));
    assert!(is_entry_due(
        chain.tail.as_ref(),
        &compliant_content(),
        after(31)
    ));
    // A key rotation is completed immediately.
    chain.append(
        compliant_content(),
        2,
        &SigningKey::from_seed(1),
        Some(&SigningKey::from_seed(2)),
    );
    assert!(is_entry_due(
        chain.tail.as_ref(),
        &compliant_content(),
        after(3601)
    ));
}

/// Built once. Each case modifies a copy.
static SAMPLE_CHAIN: LazyLock<ChainBuilder> = LazyLock::new(sample_chain);

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    /// The only changes that pass are to whitespace in the JSON around the envelopes.
    #[test]
    fn detects_any_changed_byte(at in any::<proptest::sample::Index>(), flip in 1u8..=255) {
        let export = SAMPLE_CHAIN.export();
        let mut bytes = serde_json::to_vec_pretty(&export).unwrap();
        let at = at.index(bytes.len());
        bytes[at] ^= flip;
        match serde_json::from_slice::<AttestationExport>(&bytes) {
            Err(_) => {}
            Ok(changed) if changed == export => prop_assert!(bytes[at].is_ascii_whitespace()),
            Ok(changed) => prop_assert!(verify_export(&changed).is_err(), "byte {at}"),
        }
    }

    /// The exception is removing the last entry.
    #[test]
    fn detects_missing_duplicated_or_moved_entry(mutation in 0..3, from in 0..6usize, to in 0..6usize) {
        let intact = &*SAMPLE_CHAIN;
        let mut entries = intact.entries.clone();
        match mutation {
            0 => {
                // Removing the first entry breaks the repeat that refers to it. Removing the last
                // is detected only with a known head.
                prop_assume!(from != 5);
                entries.remove(from);
            }
            1 => entries.insert(to, entries[from].clone()),
            _ => {
                prop_assume!(from != to);
                let moved = entries.remove(from);
                entries.insert(to, moved);
            }
        }
        prop_assert!(verify_export(&AttestationExport::new(entries, &intact.keys)).is_err());
    }

    /// The remaining entries fit and start with a full entry.
    #[test]
    fn prunes_oldest_entries_until_chain_fits(
        entries in proptest::collection::vec((1..400usize, any::<bool>()), 0..40), new_bytes in 1..400usize,
    ) {
        let pruned = count_to_prune(&entries, new_bytes, 2_000);
        let remaining = &entries[pruned..];
        prop_assert!(new_bytes + remaining.iter().map(|(s, _)| s).sum::<usize>() <= 2_000);
        prop_assert!(remaining.first().is_none_or(|(_, full)| *full));
        // Pruning fewer entries would not have been enough.
        if let Some(i) = entries[..pruned].iter().rposition(|(_, full)| *full) {
            prop_assert!(new_bytes + entries[i..].iter().map(|(s, _)| s).sum::<usize>() > 2_000);
        }
    }
}

/// The worst case: nine instances, long names, every channel, and every finding a violation.
#[test]
fn size_limit_holds_days_of_entries_for_largest_store() {
    let long = |name: &str| format!("{name:x<63}");
    let store = format!("{:s<40}", "s");
    let regions: Vec<Region> = (0..64).map(|i| region(&long(&format!("r{i}")))).collect();
    let names: Vec<String> = regions
        .iter()
        .filter_map(|r| r.metadata.name.clone())
        .collect();
    let permits: Vec<_> = [
        "Primary", "Standby", "Backup", "Snapshot", "Worker", "Gateway", "Export",
    ]
    .iter()
    .map(|data| json!({ "data": data, "regions": names }))
    .collect();
    let citation = "c".repeat(1024);
    let spec = json!({ "basis": "Statute", "citation": citation, "permits": permits });
    let policy = ResidencyPolicy::new(&long("p"), serde_json::from_value(spec).unwrap());
    let permissions = ResidencyPermissions::resolve(&policy, &regions);
    let node_name = |i: usize| format!("{:n<253}", format!("n{i}"));
    // The nodes are in no Region, so every finding includes a reason.
    let nodes: Vec<NodeFacts> = (0..9).map(|i| node(&node_name(i), "elsewhere")).collect();
    let instances: Vec<String> = (1..=9).map(|n| format!("{store}-{n}")).collect();
    let report = ReplicationReport {
        clients: Some(instances.iter().cloned().collect()),
        slots: instances
            .iter()
            .map(|i| (i.replace('-', "_"), true))
            .collect(),
    };
    let affinity = |i: usize| {
        Ok(Some(vec![vec![Requirement {
            key: labels::NODE_HOSTNAME.into(),
            operator: "In".into(),
            values: vec![node_name(i)],
        }]]))
    };
    let evidence = StoreEvidence {
        store: &store,
        deleting: false,
        policy: Ok((&policy, &permissions)),
        regions: regions.iter().collect(),
        nodes: &nodes,
        primary: Some(&instances[0]),
        single_instance: false,
        bound_pods: instances
            .iter()
            .cloned()
            .zip((0..9).map(node_name))
            .collect(),
        volumes: (0..9)
            .map(|i| ObservedVolume {
                pvc: instances[i].clone(),
                volume: long("pv"),
                affinity: affinity(i),
            })
            .collect(),
        restored: None,
        reports: instances
            .iter()
            .map(|i| (i.clone(), Ok(report.clone())))
            .collect(),
        endpoints: instances
            .iter()
            .map(|i| ObservedEndpoint {
                slice: format!("{store}-ro"),
                address: "10.0.0.1".into(),
                pod: Some(i.clone()),
            })
            .collect(),
    };
    let content = evaluate_evidence(&evidence);
    assert_eq!(content.verdict, ResidencyVerdict::Outside);
    let mut chain = ChainBuilder::default();
    chain.append(content.clone(), 0, &SigningKey::from_seed(1), None);
    chain.append(content, 1, &SigningKey::from_seed(1), None);
    let size = |i: usize| serde_json::to_string(&chain.entries[i]).unwrap().len();
    let bytes_per_day = size(0) + 23 * size(1);
    assert!(size(0) < chain::MAX_CHAIN_BYTES / 2, "{} bytes", size(0));
    assert!(size(1) < 1_500, "{} bytes", size(1));
    assert!(
        chain::MAX_CHAIN_BYTES / bytes_per_day >= 2,
        "{bytes_per_day} bytes a day"
    );
    let mut typical = ChainBuilder::default();
    typical.append(compliant_content(), 0, &SigningKey::from_seed(1), None);
    let text = serde_json::to_string(&typical.entries[0]).unwrap();
    let bytes_per_day = text.len() + 23 * size(1);
    assert!(
        chain::MAX_CHAIN_BYTES / bytes_per_day >= 14,
        "{bytes_per_day} bytes a day"
    );
}
