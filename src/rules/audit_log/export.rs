//! The file format in which auditors receive the audit log (the hash-chained record of what users
//! did with privacy requests). It is JSON Lines: a header, one line per entry, and a trailer.
//!
//! The format can be streamed, so neither the writer nor the reader holds the whole log in memory.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::residency::attestation::signing::{Envelope, NamedKey};

/// The format identifier in the header. "Record" is the stored name of the audit log.
pub const FORMAT: &str = "domicile.dev/record.v1";
/// The format of a log with [`ExportEntry::signatures`], which earlier releases cannot verify.
pub const MULTI_CLUSTER_FORMAT: &str = "domicile.dev/record.v2";

/// The first line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportHeader {
    /// [`FORMAT`] or [`MULTI_CLUSTER_FORMAT`].
    pub format: String,
    pub namespace: String,
    /// The name of the `RightsWorkflow` that the audit log belongs to.
    pub workflow: String,
}

/// One entry of the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportEntry {
    /// The sequence number, starting at 1.
    pub number: u64,
    /// The timestamp, exactly as it was hashed.
    pub at: String,
    /// The [digest](super::text_digest) of the text.
    pub digest: String,
    /// The [chain hash](super::entry_hash).
    pub hash: String,
    /// The original text. `None` if it was purged after the retention period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The [`CheckpointSignature`] made when this was the newest entry. Untyped, so that a corrupt
    /// signature does not prevent the export.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<Value>,
    /// Like `signature`, for the operators of a multi-cluster store, by cluster name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub signatures: BTreeMap<String, Value>,
}

/// Consecutive entries, as the ledger returns them.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct ExportPage {
    pub entries: Vec<ExportEntry>,
    /// Whether any entry of the whole log has [`ExportEntry::signatures`].
    pub has_cluster_signatures: bool,
}

/// A signed checkpoint (the operator's statement of the newest entry's number and hash) and the
/// public key that verifies it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckpointSignature {
    pub key: NamedKey,
    /// A signed [`Checkpoint`](super::Checkpoint).
    pub envelope: Envelope,
}

/// The last line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportTrailer {
    /// The number of entries in the file.
    pub entries: u64,
    /// The number of the last signed entry, or 0 if no entry is signed.
    pub signed: u64,
}

impl ExportHeader {
    #[must_use]
    pub fn new(namespace: &str, workflow: &str, has_cluster_signatures: bool) -> Self {
        let format = if has_cluster_signatures {
            MULTI_CLUSTER_FORMAT
        } else {
            FORMAT
        };
        Self {
            format: format.to_owned(),
            namespace: namespace.to_owned(),
            workflow: workflow.to_owned(),
        }
    }
}

impl ExportTrailer {
    /// Updates the trailer for one more exported entry.
    pub fn add_entry(&mut self, entry: &ExportEntry) {
        self.entries = entry.number;
        if entry.signature.is_some() || !entry.signatures.is_empty() {
            self.signed = entry.number;
        }
    }
}

/// Serializes `value` as one line of JSON, including the newline.
pub fn to_json_line(value: &impl Serialize) -> serde_json::Result<String> {
    Ok(serde_json::to_string(value)? + "\n")
}
