//! Builds the JSON output of `kubectl domicile attest`, and of `verify` for attestations. An
//! attestation is a signed statement of where the data of a store (a replicated PostgreSQL cluster)
//! was observed, and one entry of that store's hash chain.

use std::path::Path;

use serde_json::{Value, json};

use super::{key_origin, signed_ranges};
use domicile_rules::residency::attestation::ResidencyVerdict;
use domicile_rules::residency::attestation::chain::{TrustAnchors, VerifiedAttestation};

/// Returns one summary per attestation.
pub(super) fn list(verified: &[VerifiedAttestation]) -> Value {
    let items = verified.iter().map(|entry| {
        json!({
            "entry": entry.statement.sequence, "observedAt": entry.statement.observed_at, "verdict": entry.content.verdict,
            "findingCount": entry.content.findings.len(), "hash": entry.hash, "note": entry.statement.note,
        })
    });
    let items: Vec<Value> = items.collect();
    json!({ "items": items })
}

/// Returns the latest attestation. `findings` (the observed data locations) and `unobserved` (the
/// data that was not observed) have the form in which they were signed.
pub(super) fn latest(verified: &[VerifiedAttestation]) -> Value {
    let (Some(first), Some(last)) = (verified.first(), verified.last()) else {
        return Value::Null;
    };
    let (statement, content) = (&last.statement, &last.content);
    let policy = content.policy.as_ref().map(|policy| {
        json!({
            "name": policy.name, "generation": policy.generation, "basis": policy.basis, "citation": policy.citation,
            "permits": policy.permits,
        })
    });
    let restored = content.restored.as_ref().map(|record| {
        json!({
            "store": record.store, "backup": record.backup, "lsn": record.lsn, "erasuresReplayed": record.listed,
            "subjectsErased": record.erased, "subjectsRemaining": record.left, "skippedRules": record.skipped_rules,
            "skippedEntries": record.skipped_entries.unwrap_or(0), "unkeyedTables": record.unkeyed_tables,
        })
    });
    json!({
        "namespace": statement.store.namespace,
        "store": statement.store.name,
        "entry": statement.sequence,
        "firstRetainedEntry": first.statement.sequence,
        "observedAt": statement.observed_at,
        "verdict": content.verdict,
        "policy": policy,
        "policyError": content.not_applied,
        "key": last.key_id,
        "operator": statement.operator,
        "program": statement.program,
        "hash": last.hash,
        "deleting": content.deleting,
        "restoredFrom": restored,
        "note": statement.note,
        "findings": content.findings,
        "unobserved": content.unobserved,
    })
}

/// Returns the result of verifying an exported chain.
pub(super) fn verification(
    file: &Path,
    verified: &[VerifiedAttestation],
    anchors: &TrustAnchors,
) -> Value {
    let (Some(first), Some(last)) = (verified.first(), verified.last()) else {
        return Value::Null;
    };
    let count = |verdict: ResidencyVerdict| {
        verified
            .iter()
            .filter(|entry| entry.content.verdict == verdict)
            .count()
    };
    let signers = signed_ranges(verified);
    let keys: Vec<&str> = signers.iter().map(|(key, _)| *key).collect();
    let ranges = signers.iter().map(|(key, (from, to))| {
        let (source, _) = key_origin(anchors.keys.contains(*key), first.key_id == *key);
        json!({ "key": key, "source": source, "firstEntry": from, "lastEntry": to })
    });
    let ranges: Vec<Value> = ranges.collect();
    let notes = verified.iter().filter_map(|entry| {
        let note = entry.statement.note.as_ref()?;
        Some(json!({ "entry": entry.statement.sequence, "note": note }))
    });
    let notes: Vec<Value> = notes.collect();
    let verdicts = json!({
        "within": count(ResidencyVerdict::Within),
        "unknown": count(ResidencyVerdict::Unknown),
        "outside": count(ResidencyVerdict::Outside),
    });
    json!({
        "file": file.to_string_lossy(),
        "kind": "attestations",
        "verified": true,
        "namespace": last.statement.store.namespace,
        "store": last.statement.store.name,
        "entries": verified.len(),
        "firstEntry": first.statement.sequence,
        "lastEntry": last.statement.sequence,
        "firstEntryAt": first.statement.observed_at,
        "lastEntryAt": last.statement.observed_at,
        "verdicts": verdicts,
        "keys": keys,
        "keysTrusted": !anchors.keys.is_empty(),
        "signedRanges": ranges,
        "head": last.hash,
        "previous": first.statement.previous,
        "notes": notes,
    })
}
