//! Tests the signing and verification of the audit log.

mod clusters;

use std::collections::BTreeSet;
use std::sync::LazyLock;

use jiff::ToSpan as _;
use proptest::prelude::*;

use super::export::{CheckpointSignature, ExportEntry, ExportHeader, ExportTrailer, to_json_line};
use super::verify::{AuditLogVerifier, VerifiedAuditLog};
use super::*;
use crate::residency::attestation::chain::{ChainError, TrustAnchors};
use crate::residency::attestation::signing::{NamedKey, SigningKey};

const OWNER: AuditLogOwner<'static> = AuditLogOwner {
    namespace: "records",
    workflow: "consumers",
    cluster: None,
    retention_months: 24,
};

fn now() -> Timestamp {
    "2026-12-24T09:00:00Z".parse().unwrap()
}

/// An in-memory audit log, with the operator's last checkpoint.
#[derive(Clone, Default)]
struct FakeLedger {
    entries: Vec<ExportEntry>,
    signed: Option<Checkpoint>,
}

impl FakeLedger {
    /// Creates a log in which every third entry and the last entry are signed.
    fn with_entries(entries: u64) -> Self {
        let mut ledger = Self::default();
        for n in 1..=entries {
            ledger.append(&format!("{{\"act\": \"approve\", \"n\": {n}}}"));
            if n % 3 == 0 || n == entries {
                ledger.sign();
            }
        }
        ledger
    }

    fn append(&mut self, text: &str) {
        let number = u64::try_from(self.entries.len()).unwrap() + 1;
        let at = now() - 3.hours() + i64::try_from(number).unwrap().seconds();
        let previous_hash = self.entries.last().map_or(GENESIS_HASH, |e| &e.hash);
        let (at, digest) = (format!("{at:.6}"), text_digest(text));
        self.entries.push(ExportEntry {
            number,
            hash: entry_hash(previous_hash, &at, &digest),
            at,
            digest,
            text: Some(text.to_owned()),
            signature: None,
            signatures: BTreeMap::new(),
        });
    }

    fn head(&self) -> AuditLogHead {
        let position = |e: &ExportEntry| EntryPosition {
            number: e.number,
            hash: e.hash.clone(),
        };
        let signed = self.signed.as_ref().map_or(0, |s| s.number);
        let signed_entry = self.entries.iter().find(|e| e.number == signed);
        AuditLogHead {
            newest: self.entries.last().map(position),
            signed: signed_entry.map(|e| SignedEntry {
                hash: e.hash.clone(),
                signature: None,
                signatures: BTreeMap::new(),
            }),
        }
    }

    /// Signs a checkpoint as the operator does. Returns `false` if there was nothing new to sign.
    fn sign(&mut self) -> bool {
        self.sign_as(OWNER, &SigningKey::from_seed(1))
    }

    fn sign_as(&mut self, owner: AuditLogOwner<'_>, key: &SigningKey) -> bool {
        let Some(next) = next_checkpoint(self.signed.as_ref(), &self.head(), owner, now()) else {
            return false;
        };
        let signature = CheckpointSignature {
            key: NamedKey::from(&key.public_key()),
            envelope: key.sign_as(PAYLOAD_TYPE, &next).unwrap(),
        };
        let signature = serde_json::to_value(signature).unwrap();
        let entry = self.entries.last_mut().unwrap();
        match next.cluster.clone() {
            Some(cluster) => entry.signatures.extend([(cluster, signature)]),
            None => entry.signature = Some(signature),
        }
        self.signed = Some(next);
        true
    }

    fn export(&self) -> String {
        let has_clusters = self.entries.iter().any(|e| !e.signatures.is_empty());
        let header = ExportHeader::new(OWNER.namespace, OWNER.workflow, has_clusters);
        let mut text = to_json_line(&header).unwrap();
        let mut trailer = ExportTrailer::default();
        for entry in &self.entries {
            trailer.add_entry(entry);
            text += &to_json_line(entry).unwrap();
        }
        text + &to_json_line(&trailer).unwrap()
    }

    /// Recomputes the hash chain after a modification, as an attacker could.
    fn recompute_hashes(&mut self) {
        let mut previous_hash = GENESIS_HASH.to_owned();
        for entry in &mut self.entries {
            if let Some(text) = &entry.text {
                entry.digest = text_digest(text);
            }
            entry.hash = entry_hash(&previous_hash, &entry.at, &entry.digest);
            previous_hash.clone_from(&entry.hash);
        }
    }
}

fn verify_export(file: &str, anchors: &TrustAnchors) -> Result<VerifiedAuditLog, ChainError> {
    let mut lines = file.lines();
    let mut verifier = AuditLogVerifier::from_header(lines.next().unwrap_or_default(), anchors)?;
    for line in lines {
        verifier.push_line(line)?;
    }
    verifier.finish(now())
}

fn verify_error(file: &str) -> String {
    let result = verify_export(file, &TrustAnchors::default());
    result.expect_err("it was changed").to_string()
}

#[test]
fn verifies_growing_audit_log() {
    let mut ledger = FakeLedger::with_entries(10);
    let anchors = TrustAnchors {
        keys: BTreeSet::from([SigningKey::from_seed(1).public_key().id()]),
        since: Some(ledger.entries[3].hash.clone()),
        head: Some(ledger.entries[9].hash.clone()),
    };
    assert!(!ledger.sign(), "nothing is new");
    ledger.append("not signed yet");
    let verified = verify_export(&ledger.export(), &anchors).unwrap();
    assert_eq!((verified.entries, verified.checkpoint.number), (11, 10));
    assert_eq!(verified.checkpoint.previous_signed, Some(9));
    let wrong_key = TrustAnchors {
        keys: BTreeSet::from([SigningKey::from_seed(2).public_key().id()]),
        ..anchors
    };
    let message = verify_export(&ledger.export(), &wrong_key)
        .unwrap_err()
        .to_string();
    assert!(
        message.contains("not one of the keys passed with --key"),
        "{message}"
    );
}

#[test]
fn names_first_invalid_entry() {
    let intact = FakeLedger::with_entries(12);
    let mut cases: Vec<(&str, FakeLedger, &str)> = Vec::new();
    let mut case = |label, expected, change: &dyn Fn(&mut Vec<ExportEntry>)| {
        let mut changed = intact.clone();
        change(&mut changed.entries);
        cases.push((label, changed, expected));
    };
    case("changed", "entry 5 of", &|e| e[4].text = Some("{}".into()));
    case(
        "left out",
        "entry 5 of the file (declared sequence number: 6)",
        &|e| {
            e.remove(4);
        },
    );
    case(
        "doubled",
        "entry 6 of the file (declared sequence number: 5)",
        &|e| {
            e.insert(5, e[4].clone());
        },
    );
    case(
        "moved",
        "entry 5 of the file (declared sequence number: 6)",
        &|e| e.swap(4, 5),
    );
    case("another time", "entry 5 of", &|e| e[4].at = e[3].at.clone());
    case(
        "a text that is gone too early",
        "the text of entry 5",
        &|e| {
            e[4].text = None;
        },
    );
    case(
        "a signature",
        "the previous signature, on entry 6, is missing",
        &|e| {
            e[5].signature = None;
        },
    );
    for (label, changed, expected) in cases {
        let message = verify_error(&changed.export());
        assert!(message.contains(expected), "{label}: {message}");
    }
    let file = intact.export();
    let truncated: Vec<&str> = file.lines().take(9).collect();
    assert!(verify_error(&truncated.join("\n")).contains("truncated after entry 8"));
}

#[test]
fn detects_tampering_with_recomputed_hashes() {
    let mut changed = FakeLedger::with_entries(12);
    changed.entries[4].text = Some("{}".into());
    changed.recompute_hashes();
    let message = verify_error(&changed.export());
    assert!(
        message.contains("One of entries 4 to 6 was modified"),
        "{message}"
    );
    // Signing again does not hide the modification.
    changed.append("{}");
    assert!(changed.sign());
    for entry in &mut changed.entries[..12] {
        entry.signature = None;
    }
    assert!(verify_error(&changed.export()).contains("entry 12 with hash"));
}

#[test]
fn reports_entries_lost_in_restore() {
    let mut ledger = FakeLedger::with_entries(12);
    ledger.entries.truncate(10);
    assert!(ledger.sign());
    ledger.append("since then");
    assert!(ledger.sign());
    let message = verify_error(&ledger.export());
    assert!(message.contains("entry 12 with hash"), "{message}");
    let head = &ledger.signed.as_ref().unwrap().hash;
    assert!(message.ends_with(&format!("--since {head}")), "{message}");
    let anchors = TrustAnchors {
        since: Some(head.clone()),
        ..TrustAnchors::default()
    };
    assert_eq!(
        verify_export(&ledger.export(), &anchors).unwrap().entries,
        11
    );
}

#[test]
fn allows_purged_texts_only_after_retention_period() {
    let mut ledger = FakeLedger::with_entries(6);
    let purge = |ledger: &mut FakeLedger, months: i32| {
        let mut old = ledger.clone();
        for entry in &mut old.entries[..2] {
            let at = now().to_zoned(TimeZone::UTC) - months.months();
            entry.at = format!("{:.6}", at.timestamp());
            entry.text = None;
        }
        for entry in &mut old.entries {
            entry.signature = None;
        }
        old.recompute_hashes();
        old.signed = None;
        old.sign();
        old
    };
    let old = purge(&mut ledger, 25);
    let verified = verify_export(&old.export(), &TrustAnchors::default()).unwrap();
    assert_eq!(verified.purged, 2);
    assert!(verify_error(&purge(&mut ledger, 23).export()).contains("the text of entry 1"));
    // Texts purged under a shorter retention period remain acceptable after it is increased.
    let shorter = AuditLogOwner {
        retention_months: 12,
        ..OWNER
    };
    let first = next_checkpoint(None, &old.head(), shorter, now()).unwrap();
    let mut head = old.head();
    head.signed = Some(SignedEntry {
        hash: first.hash.clone(),
        signature: None,
        signatures: BTreeMap::new(),
    });
    let second = next_checkpoint(Some(&first), &head, OWNER, now()).unwrap();
    assert_eq!(
        (second.retention_months, second.retention_cutoff),
        (24, first.retention_cutoff)
    );
    assert_eq!(next_checkpoint(Some(&second), &head, OWNER, now()), None);
}

static FILE: LazyLock<String> = LazyLock::new(|| FakeLedger::with_entries(9).export());

proptest! {
    /// Verification covers every byte of the file.
    #[test]
    fn detects_any_changed_byte(index in any::<prop::sample::Index>(), byte in b'!'..=b'~') {
        let mut file = FILE.clone().into_bytes();
        let index = index.index(file.len() - 1);
        prop_assume!(file[index] != byte);
        file[index] = byte;
        verify_error(&String::from_utf8(file).unwrap());
    }

    #[test]
    fn detects_missing_duplicated_or_moved_line(from in 0..11_usize, to in 0..11_usize, mutation in 0..3) {
        let mut lines: Vec<&str> = FILE.lines().collect();
        match mutation {
            0 => drop(lines.remove(from)),
            1 => lines.insert(to, lines[from]),
            _ => {
                prop_assume!(from != to);
                lines.swap(from, to);
            }
        }
        verify_error(&lines.join("\n"));
    }
}
