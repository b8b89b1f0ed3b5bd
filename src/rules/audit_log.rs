//! Signed checkpoints that make an audit log tamper-evident.
//!
//! The audit log is a hash chain of user actions on privacy requests. Each workflow
//! (`RightsWorkflow`) keeps one in its ledger.
//!
//! - [`export`]: the file format that auditors receive
//! - [`verify`]: offline verification of such a file
//!
//! A checkpoint is the operator's signature over the number and hash of the newest entry. It covers
//! all earlier entries through the hash chain. The operator never sees the text of an entry.
//!
//! In a multi-cluster store, each cluster's operator signs its own chain of checkpoints over the
//! same entries, so no operator depends on another.
//!
//! Checkpoints use the same key and DSSE (Dead Simple Signing Envelope) format as attestations, the
//! signed statements of where data is located.

pub mod export;
pub mod verify;

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// The DSSE `payloadType` of a [`Checkpoint`]. "Record" is the stored name of the audit log.
pub const PAYLOAD_TYPE: &str = "application/vnd.domicile.record.v1+json";
/// The previous hash of the first entry.
pub const GENESIS_HASH: &str = "0000000000000000000000000000000000000000000000000000000000000000";
/// The maximum number of lost checkpoints that a checkpoint lists. The most recent are kept.
const MAX_LOST_CHECKPOINTS: usize = 20;

/// Computes an entry's hash from the previous entry's hash, its own timestamp, and the digest of
/// its text.
///
/// Equivalent to `printf '%s %s %s' "$PREVIOUS" "$AT" "$DIGEST" |
/// sha256sum`. Must match the ledger's `functions/audit_log.sql`.
#[must_use]
pub fn entry_hash(previous_hash: &str, at: &str, digest: &str) -> String {
    hex::encode(Sha256::digest(format!("{previous_hash} {at} {digest}")))
}

/// Returns the hex SHA-256 of an entry's text.
#[must_use]
pub fn text_digest(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

/// The signed statement about the newest entry of an audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Checkpoint {
    pub namespace: String,
    pub workflow: String,
    /// The cluster whose chain this checkpoint belongs to. `None` if the operator has signed only
    /// while the store had one cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The number of the newest entry.
    pub number: u64,
    /// The hash of that entry.
    pub hash: String,
    /// The time of signing, by the operator's clock.
    pub signed_at: Timestamp,
    /// The number of the previous entry in this chain. `None` if there was none or it was lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "before")]
    pub previous_signed: Option<u64>,
    /// The minimum number of months for which entry texts are retained.
    #[serde(rename = "months")]
    pub retention_months: i32,
    /// Texts older than this may have been purged, even if the retention period has since been
    /// increased.
    #[serde(rename = "goneBefore")]
    pub retention_cutoff: Timestamp,
    /// Earlier checkpoints whose entries disappeared from the ledger.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<LostCheckpoint>,
}

/// A checkpoint whose entry was missing or different when the operator next polled the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LostCheckpoint {
    pub number: u64,
    pub hash: String,
    pub signed_at: Timestamp,
    /// The number of the ledger's newest entry at that time, from which the audit log resumed.
    #[serde(rename = "goesOn")]
    pub resumed_at: u64,
}

/// The end of the audit log, as the ledger reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct AuditLogHead {
    /// The newest entry. `None` if the log is empty.
    #[serde(default)]
    pub newest: Option<EntryPosition>,
    /// The ledger's current entry at the number that the last checkpoint signed. `None` if there is
    /// no such entry.
    #[serde(default)]
    pub signed: Option<SignedEntry>,
}

/// The number and hash of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct EntryPosition {
    pub number: u64,
    pub hash: String,
}

/// The entry that the ledger currently holds at the number of the last checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct SignedEntry {
    pub hash: String,
    /// The signature that is stored with the entry.
    #[serde(default)]
    pub signature: Option<Value>,
    /// The clusters' signatures, by cluster name.
    #[serde(default)]
    pub signatures: BTreeMap<String, Value>,
}

impl SignedEntry {
    /// Returns the signature that is stored for the chain of `cluster`.
    #[must_use]
    pub fn signature_of(&self, cluster: Option<&str>) -> Option<&Value> {
        cluster.map_or(self.signature.as_ref(), |name| self.signatures.get(name))
    }
}

/// The workflow that an audit log belongs to.
#[derive(Clone, Copy, Debug)]
pub struct AuditLogOwner<'a> {
    pub namespace: &'a str,
    pub workflow: &'a str,
    /// The operator's cluster, if the ledger is in a multi-cluster store.
    pub cluster: Option<&'a str>,
    /// The workflow's retention period for entry texts.
    pub retention_months: i32,
}

/// Returns the next checkpoint to sign, or `None` if nothing has changed.
///
/// The entry that `last` signed may be missing or different, for example because the ledger was
/// restored without its latest entries. The log is then still signed, and the new checkpoint lists
/// `last` in `losses`.
#[must_use]
pub fn next_checkpoint(
    last: Option<&Checkpoint>,
    head: &AuditLogHead,
    owner: AuditLogOwner<'_>,
    now: Timestamp,
) -> Option<Checkpoint> {
    let newest = head.newest.as_ref()?;
    let mut next = Checkpoint {
        namespace: owner.namespace.to_owned(),
        workflow: owner.workflow.to_owned(),
        cluster: owner.cluster.map(str::to_owned),
        number: newest.number,
        hash: newest.hash.clone(),
        signed_at: now,
        previous_signed: None,
        retention_months: owner.retention_months,
        retention_cutoff: months_before(now, owner.retention_months),
        losses: Vec::new(),
    };
    let Some(last) = last else { return Some(next) };
    // The last cluster of a store keeps its chain, because the unnamed one may be another's.
    next.cluster = next.cluster.or_else(|| last.cluster.clone());
    next.losses.clone_from(&last.losses);
    next.retention_cutoff = next.retention_cutoff.max(last.retention_cutoff);
    let is_intact = head.signed.as_ref().is_some_and(|s| s.hash == last.hash);
    if !is_intact {
        next.losses.push(LostCheckpoint {
            number: last.number,
            hash: last.hash.clone(),
            signed_at: last.signed_at,
            resumed_at: newest.number,
        });
        let excess = next.losses.len().saturating_sub(MAX_LOST_CHECKPOINTS);
        next.losses.drain(..excess);
    } else if next.cluster != last.cluster {
        // The store has gained clusters. The new chain inherits the losses of the old one.
        next.previous_signed = None;
    } else if newest.number != last.number {
        next.previous_signed = Some(last.number);
    } else if last.retention_months == owner.retention_months {
        return None;
    } else {
        next.previous_signed = last.previous_signed;
    }
    Some(next)
}

/// Returns the time `months` months before `now`, saturating at the minimum timestamp.
fn months_before(now: Timestamp, months: i32) -> Timestamp {
    let months = Span::new().try_months(months);
    let earlier = months.and_then(|months| now.to_zoned(TimeZone::UTC).checked_sub(months));
    earlier.map_or(Timestamp::MIN, |earlier| earlier.timestamp())
}

#[cfg(test)]
mod tests;
