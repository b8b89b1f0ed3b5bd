//! The export format and offline verification of the signed, hash-chained reports of a failover
//! drill (a chaos test of one PostgreSQL cluster). Each report records the result of one run.
//!
//! Each report contains the digest of the previous one. Reports use the same key and DSSE (Dead
//! Simple Signing Envelope) format as attestations, the operator's signed statements of where data
//! is located.

use std::collections::BTreeMap;

use domicile_api::drill_record::DrillRecord;
use serde::{Deserialize, Serialize};

use crate::residency::attestation::chain::{
    ChainError, ChainLink, TrustAnchors, check_all_keys_used, check_anchors, decode_keys,
};
use crate::residency::attestation::signing::{Envelope, NamedKey, PublicKey, SigningError};

/// The DSSE `payloadType` of a drill report.
pub const PAYLOAD_TYPE: &str = "application/vnd.domicile.drill-report.v1+json";
/// The format identifier of a [`ReportFile`].
pub const FORMAT: &str = "domicile.dev/drill-reports.v1";

/// The exported reports of one drill, with the public keys needed to verify them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReportFile {
    /// Always [`FORMAT`].
    pub format: String,
    /// Exactly the keys that signed the reports, sorted by ID.
    pub keys: Vec<NamedKey>,
    /// The reports, oldest first.
    pub reports: Vec<Envelope>,
}

impl ReportFile {
    /// Creates a file from `reports`, including only those of `keys` that signed a report.
    #[must_use]
    pub fn new(reports: Vec<Envelope>, keys: &BTreeMap<String, PublicKey>) -> Self {
        let used = |id: &String| reports.iter().any(|r| r.keyid() == id);
        Self {
            format: FORMAT.to_owned(),
            keys: keys
                .iter()
                .filter(|(id, _)| used(id))
                .map(|(_, key)| key.into())
                .collect(),
            reports,
        }
    }
}

/// A report whose signature and chain link have been verified.
#[derive(Clone, Debug, PartialEq)]
pub struct VerifiedReport {
    /// The hex SHA-256 of the payload, by which the next report refers to this one.
    pub digest: String,
    pub key_id: String,
    pub record: DrillRecord,
}

/// Why one report failed verification.
#[derive(Debug, thiserror::Error)]
enum ReportError {
    #[error(
        "cannot verify the signature: the report is signed with key {0}, but the exported file does not contain that public key"
    )]
    MissingKey(String),
    #[error(transparent)]
    Signing(#[from] SigningError),
    #[error(transparent)]
    UntrustedKey(#[from] UntrustedKeyError),
    #[error(
        "expected report {expected} after report {previous}: reports are missing, duplicated or out of order"
    )]
    OutOfSequence { expected: u64, previous: u64 },
    #[error(
        "the hash chain is broken: the hash that this report records for its predecessor does not match the previous report in \
         the file"
    )]
    BrokenChain,
    #[error("the report belongs to a different drill than the previous report")]
    DifferentDrill,
}

/// Why a key may not sign an entry.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UntrustedKeyError {
    #[error("signed with key {0}, which is not one of the keys passed with --key")]
    NotAnAnchor(String),
    #[error(
        "the signing key changed from {previous} to {key}: either the operator's key was replaced, or another party signed this entry. \
         If both keys belong to the operator, pass both with --key"
    )]
    Changed { previous: String, key: String },
}

/// Verifies all signatures, links, sequence numbers and keys in a file, and checks them against
/// `anchors`, the keys and hashes that the user obtained independently. Returns the first error
/// found.
pub fn verify_reports(
    file: &ReportFile,
    anchors: &TrustAnchors,
) -> Result<Vec<VerifiedReport>, ChainError> {
    if file.format != FORMAT {
        return Err(ChainError::File(format!(
            "unsupported file format: expected {FORMAT}"
        )));
    }
    if file.reports.is_empty() {
        return Err(ChainError::File("the file contains no reports".to_owned()));
    }
    let keys = decode_keys(&file.keys)?;
    let mut verified: Vec<VerifiedReport> = Vec::new();
    for (index, envelope) in file.reports.iter().enumerate() {
        let report = verify_report(envelope, &keys, verified.last(), anchors).map_err(|error| {
            let unverified = envelope.read_unverified_as::<DrillRecord>(PAYLOAD_TYPE);
            ChainError::Entry {
                index: index + 1,
                declared_number: unverified
                    .map_or_else(|_| "unknown".to_owned(), |r| r.number.to_string()),
                reason: error.to_string(),
            }
        })?;
        verified.push(report);
    }
    check_all_keys_used(&keys, verified.iter().map(|c| c.key_id.as_str()))?;
    let links: Vec<ChainLink<'_>> = verified
        .iter()
        .map(|c| ChainLink {
            number: c.record.number,
            hash: &c.digest,
            previous: c.record.previous.as_deref(),
        })
        .collect();
    check_anchors(&links, anchors)?;
    Ok(verified)
}

/// Verifies one report and its link to `previous`.
fn verify_report(
    envelope: &Envelope,
    keys: &BTreeMap<&str, PublicKey>,
    previous: Option<&VerifiedReport>,
    anchors: &TrustAnchors,
) -> Result<VerifiedReport, ReportError> {
    let id = envelope.keyid();
    let key = keys
        .get(id)
        .ok_or_else(|| ReportError::MissingKey(id.to_owned()))?;
    let record: DrillRecord = envelope.verify_as(PAYLOAD_TYPE, key)?;
    let digest = envelope.payload_digest(PAYLOAD_TYPE)?;
    check_signing_key(id, previous.map(|l| l.key_id.as_str()), anchors)?;
    if let Some(previous) = previous {
        check_link(&record, previous)?;
    }
    Ok(VerifiedReport {
        digest,
        key_id: id.to_owned(),
        record,
    })
}

/// Checks that `key` may sign a report or an audit log checkpoint. If `anchors` lists keys, it must
/// be one of them. Otherwise, it must equal `previous_key`, if there is one.
pub(crate) fn check_signing_key(
    key: &str,
    previous_key: Option<&str>,
    anchors: &TrustAnchors,
) -> Result<(), UntrustedKeyError> {
    if anchors.keys.contains(key) {
        return Ok(());
    }
    match previous_key {
        _ if !anchors.keys.is_empty() => Err(UntrustedKeyError::NotAnAnchor(key.to_owned())),
        Some(previous_key) if previous_key != key => Err(UntrustedKeyError::Changed {
            previous: previous_key.to_owned(),
            key: key.to_owned(),
        }),
        _ => Ok(()),
    }
}

/// Checks that `record` directly follows `previous` and belongs to the same drill.
fn check_link(record: &DrillRecord, previous: &VerifiedReport) -> Result<(), ReportError> {
    let expected = previous.record.number.saturating_add(1);
    if record.number != expected {
        return Err(ReportError::OutOfSequence {
            expected,
            previous: previous.record.number,
        });
    }
    if record.previous.as_ref() != Some(&previous.digest) {
        return Err(ReportError::BrokenChain);
    }
    let drill_id = |r: &DrillRecord| (r.namespace.clone(), r.drill.clone());
    if drill_id(record) != drill_id(&previous.record) {
        return Err(ReportError::DifferentDrill);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
