//! The export format and verification of a drill's signed, hash-chained reports.
//!
//! Each report contains the digest of the previous one. Reports are signed with the same key and in
//! the same DSSE envelope as attestations.

use std::collections::BTreeMap;

use domicile_api::drill_record::DrillRecord;
use serde::{Deserialize, Serialize};

use crate::residency::attestation::chain::{
    Broken, KnownElsewhere, Link, all_used, anchored, open_keys,
};
use crate::residency::attestation::seal::{Envelope, NamedKey, PublicKey};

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
pub struct CheckedReport {
    /// The hex SHA-256 of the payload, by which the next report refers to this one.
    pub digest: String,
    pub key: String,
    pub record: DrillRecord,
}

/// Verifies all signatures, links, sequence numbers and keys in a file. Returns the first error
/// found.
pub fn verify(file: &ReportFile, known: &KnownElsewhere) -> Result<Vec<CheckedReport>, Broken> {
    if file.format != FORMAT {
        return Err(Broken::File(format!(
            "unsupported file format: expected {FORMAT}"
        )));
    }
    if file.reports.is_empty() {
        return Err(Broken::File("the file contains no reports".to_owned()));
    }
    let keys = open_keys(&file.keys)?;
    let mut checked: Vec<CheckedReport> = Vec::new();
    for (index, envelope) in file.reports.iter().enumerate() {
        let report = check(envelope, &keys, checked.last(), known).map_err(|why| {
            let claims = envelope.read_as::<DrillRecord>(PAYLOAD_TYPE);
            Broken::Entry {
                index: index + 1,
                claims: claims.map_or_else(|_| "unknown".to_owned(), |r| r.number.to_string()),
                why,
            }
        })?;
        checked.push(report);
    }
    all_used(&keys, checked.iter().map(|c| c.key.as_str()))?;
    let links: Vec<Link<'_>> = checked
        .iter()
        .map(|c| Link {
            number: c.record.number,
            hash: &c.digest,
            previous: c.record.previous.as_deref(),
        })
        .collect();
    anchored(&links, known)?;
    Ok(checked)
}

/// Verifies one report and its link to `previous`.
fn check(
    envelope: &Envelope,
    keys: &BTreeMap<&str, PublicKey>,
    last: Option<&CheckedReport>,
    known: &KnownElsewhere,
) -> Result<CheckedReport, String> {
    let id = envelope.keyid();
    let key = keys
        .get(id)
        .ok_or_else(|| format!("cannot verify the signature: the report is signed with key {id}, but the exported file does not contain \
            that public key"))?;
    let record: DrillRecord = envelope
        .open_as(PAYLOAD_TYPE, key)
        .map_err(|e| e.to_string())?;
    let digest = envelope
        .payload_digest(PAYLOAD_TYPE)
        .map_err(|e| e.to_string())?;
    trusted(id, last.map(|l| l.key.as_str()), known)?;
    if let Some(last) = last {
        follows(&record, last)?;
    }
    Ok(CheckedReport {
        digest,
        key: id.to_owned(),
        record,
    })
}

/// Checks that `key` may sign the entry that follows one signed with `previous_key`.
pub(crate) fn trusted(key: &str, last: Option<&str>, known: &KnownElsewhere) -> Result<(), String> {
    if known.keys.contains(key) {
        return Ok(());
    }
    match last {
        _ if !known.keys.is_empty() => Err(format!(
            "signed with key {key}, which is not one of the keys passed with --key"
        )),
        Some(last) if last != key => Err(format!(
            "the signing key changed from {last} to {key}: either the operator's key was replaced, or another party signed this entry. \
             If both keys belong to the operator, pass both with --key"
        )),
        _ => Ok(()),
    }
}

/// Checks that `record` directly follows `previous` and belongs to the same drill.
fn follows(record: &DrillRecord, last: &CheckedReport) -> Result<(), String> {
    let due = last.record.number.saturating_add(1);
    if record.number != due {
        return Err(format!(
            "expected report {due} after report {}: reports are missing, duplicated or out of order",
            last.record.number
        ));
    }
    if record.previous.as_ref() != Some(&last.digest) {
        return Err("the hash chain is broken: the hash that this report records for its predecessor does not match the previous report in \
            the file".to_owned());
    }
    let of = |r: &DrillRecord| (r.namespace.clone(), r.drill.clone());
    if of(record) != of(&last.record) {
        return Err("the report belongs to a different drill than the previous report".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests;
