//! Verifies an exported audit log (the hash-chained record of what users did with privacy requests)
//! offline: every text, hash link, sequence number and signature.
//!
//! Some entries carry a checkpoint: the operator's signature over that entry's number and hash. An
//! entry's text may be purged after the retention period, but its digest and hash remain.
//!
//! The checkpoints of each cluster form their own chain. A chain may end early, because its cluster
//! may be unreachable or removed, but the losses that it reports still count.
//!
//! The file is processed line by line, and an error names the first entry that fails. The file's
//! claims about itself are checked, never trusted.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde::Deserialize as _;
use serde_json::Value;

use super::export::{
    CheckpointSignature, ExportEntry, ExportHeader, ExportTrailer, FORMAT, MULTI_CLUSTER_FORMAT,
};
use super::{
    Checkpoint, GENESIS_HASH, LostCheckpoint, PAYLOAD_TYPE, entry_hash, months_before, text_digest,
};
use crate::drill::reports::{UntrustedKeyError, check_signing_key};
use crate::residency::attestation::chain::{ChainError, TrustAnchors};
use crate::residency::attestation::signing::SigningError;

/// Allows for clock and calendar differences between the ledger (the database that holds the log
/// and purges its texts) and the verifier.
const RETENTION_TOLERANCE: SignedDuration = SignedDuration::from_hours(48);

/// A checkpoint and the ID of the key that signed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedCheckpoint {
    pub checkpoint: Checkpoint,
    pub key_id: String,
}

/// Why one entry failed verification.
#[derive(Debug, thiserror::Error)]
enum EntryError {
    #[error("expected entry {expected}: entries are missing, duplicated or out of order")]
    OutOfSequence { expected: u64 },
    #[error("the entry's text does not match its digest, so one of them was modified")]
    DigestMismatch,
    #[error(
        "the hash chain is broken: the previous entry, or the time, digest or hash of this entry, was modified"
    )]
    BrokenChain,
    #[error("failed to verify the signature: {0}")]
    Signature(SignatureError),
    #[error("failed to verify the signature of cluster {0:?}: {1}")]
    ClusterSignature(String, SignatureError),
    #[error("the entry's time is not a valid timestamp")]
    InvalidTime,
}

/// Why the signed checkpoint of an entry failed verification.
#[derive(Debug, thiserror::Error)]
enum SignatureError {
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
    #[error(transparent)]
    Signing(#[from] SigningError),
    #[error(transparent)]
    UntrustedKey(#[from] UntrustedKeyError),
    #[error("the signature belongs to the audit log of workflow {namespace}/{workflow}")]
    DifferentWorkflow { namespace: String, workflow: String },
    #[error("the signature belongs to the operator of another cluster")]
    DifferentCluster,
    #[error(
        "the signature does not match this entry. One of entries {first} to {last} was modified, and the hashes after it were recomputed"
    )]
    HashMismatch { first: u64, last: u64 },
    #[error("the previous signature, on entry {0}, is missing")]
    PreviousMissing(u64),
}

/// Verifies an exported audit log incrementally.
pub struct AuditLogVerifier<'a> {
    /// The keys and hashes that the user obtained independently of the file.
    anchors: &'a TrustAnchors,
    header: ExportHeader,
    /// The number of lines read after the header.
    lines_read: usize,
    last_hash: String,
    /// The number of entries verified so far.
    entries: u64,
    /// The timestamps of the first and the latest entry.
    time_range: Option<(Timestamp, Timestamp)>,
    /// The number and timestamp of each entry whose text was purged.
    purged: Vec<(u64, Timestamp)>,
    /// The latest checkpoint of each chain, by [`Checkpoint::cluster`].
    last_signed: BTreeMap<Option<String>, SignedCheckpoint>,
    /// The number of the entry with the hash `anchors.since`, which was the newest at an earlier
    /// verification.
    since_entry: Option<u64>,
    /// Whether the entry with the hash `anchors.head` has been seen.
    head_anchor_seen: bool,
    trailer: Option<ExportTrailer>,
}

/// The summary of an audit log that passed verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedAuditLog {
    pub entries: u64,
    /// The timestamps of the first and the last entry.
    pub time_range: (Timestamp, Timestamp),
    /// The number of entries whose text was purged.
    pub purged: usize,
    /// The latest checkpoint.
    pub checkpoint: Checkpoint,
    /// The latest checkpoint of each chain, in the order of the cluster names.
    pub signers: Vec<SignedCheckpoint>,
}

impl VerifiedAuditLog {
    /// Returns the losses that any chain reports.
    #[must_use]
    pub fn losses(&self) -> Vec<&LostCheckpoint> {
        let mut losses: Vec<_> = self
            .signers
            .iter()
            .flat_map(|s| &s.checkpoint.losses)
            .collect();
        losses.sort_by_key(|loss| (loss.signed_at, loss.number));
        losses.dedup();
        losses
    }
}

impl<'a> AuditLogVerifier<'a> {
    /// Starts verification with the file's first line. Fails if that line is not a supported audit
    /// log header.
    pub fn from_header(line: &str, anchors: &'a TrustAnchors) -> Result<Self, ChainError> {
        let header: ExportHeader = serde_json::from_str(line)
            .map_err(|e| ChainError::File(format!("failed to parse the header line of the audit log, which may have been modified: {e}")))?;
        if header.format != FORMAT && header.format != MULTI_CLUSTER_FORMAT {
            return Err(ChainError::File(format!(
                "unsupported file format: expected {FORMAT} or {MULTI_CLUSTER_FORMAT}"
            )));
        }
        Ok(Self {
            anchors,
            header,
            lines_read: 0,
            last_hash: GENESIS_HASH.to_owned(),
            entries: 0,
            time_range: None,
            purged: Vec::new(),
            last_signed: BTreeMap::new(),
            since_entry: None,
            head_anchor_seen: false,
            trailer: None,
        })
    }

    /// Verifies the next line, which is either an entry or the trailer.
    pub fn push_line(&mut self, line: &str) -> Result<(), ChainError> {
        self.lines_read += 1;
        if self.trailer.is_some() {
            return Err(ChainError::File(
                "the file contains data after the end marker of the audit log".to_owned(),
            ));
        }
        if let Ok(trailer) = serde_json::from_str(line) {
            self.trailer = Some(trailer);
            return Ok(());
        }
        let entry_error = |declared_number: String, reason: String| ChainError::Entry {
            index: self.lines_read,
            declared_number,
            reason,
        };
        let entry: ExportEntry = serde_json::from_str(line).map_err(|e| {
            entry_error(
                "unknown".to_owned(),
                format!("failed to parse the entry, which may have been modified: {e}"),
            )
        })?;
        let (at, signed) = self
            .verify_entry(&entry)
            .map_err(|error| entry_error(entry.number.to_string(), error.to_string()))?;
        self.time_range = Some((self.time_range.map_or(at, |(first, _)| first), at));
        if entry.text.is_none() {
            self.purged.push((entry.number, at));
        }
        for signed in signed {
            self.last_signed
                .insert(signed.checkpoint.cluster.clone(), signed);
        }
        if self.anchors.since.as_ref() == Some(&entry.hash) {
            self.since_entry = Some(entry.number);
        }
        self.head_anchor_seen |= self.anchors.head.as_ref() == Some(&entry.hash);
        (self.entries, self.last_hash) = (entry.number, entry.hash);
        Ok(())
    }

    /// Verifies an entry against the previous one. Returns its timestamp and its checkpoints.
    fn verify_entry(
        &self,
        entry: &ExportEntry,
    ) -> Result<(Timestamp, Vec<SignedCheckpoint>), EntryError> {
        let expected = self.entries.saturating_add(1);
        if entry.number != expected {
            return Err(EntryError::OutOfSequence { expected });
        }
        let text = entry.text.as_ref();
        if text.is_some_and(|text| text_digest(text) != entry.digest) {
            return Err(EntryError::DigestMismatch);
        }
        if entry_hash(&self.last_hash, &entry.at, &entry.digest) != entry.hash {
            return Err(EntryError::BrokenChain);
        }
        let mut signed = Vec::new();
        if let Some(signature) = &entry.signature {
            let verified = self.verify_signature(entry, None, signature);
            signed.push(verified.map_err(EntryError::Signature)?);
        }
        for (cluster, signature) in &entry.signatures {
            let verified = self.verify_signature(entry, Some(cluster), signature);
            signed.push(verified.map_err(|e| EntryError::ClusterSignature(cluster.clone(), e))?);
        }
        let at = entry.at.parse().map_err(|_| EntryError::InvalidTime)?;
        Ok((at, signed))
    }

    /// Verifies an entry's signature in the chain of `cluster`.
    fn verify_signature(
        &self,
        entry: &ExportEntry,
        cluster: Option<&str>,
        signature: &Value,
    ) -> Result<SignedCheckpoint, SignatureError> {
        let signature = CheckpointSignature::deserialize(signature)?;
        let key = signature.key.decode()?;
        let checkpoint: Checkpoint = signature.envelope.verify_as(PAYLOAD_TYPE, &key)?;
        if checkpoint.cluster.as_deref() != cluster {
            return Err(SignatureError::DifferentCluster);
        }
        let last = self.last_signed.get(&checkpoint.cluster);
        let keyid = &signature.key.keyid;
        check_signing_key(keyid, last.map(|last| last.key_id.as_str()), self.anchors)?;
        if (&checkpoint.namespace, &checkpoint.workflow)
            != (&self.header.namespace, &self.header.workflow)
        {
            return Err(SignatureError::DifferentWorkflow {
                namespace: checkpoint.namespace,
                workflow: checkpoint.workflow,
            });
        }
        let previous_signed = last.map_or(0, |last| last.checkpoint.number);
        if (checkpoint.number, &checkpoint.hash) != (entry.number, &entry.hash) {
            return Err(SignatureError::HashMismatch {
                first: previous_signed.saturating_add(1),
                last: entry.number,
            });
        }
        let missing = checkpoint
            .previous_signed
            .filter(|expected| *expected != previous_signed && !self.is_purged(*expected));
        match missing {
            Some(missing) => Err(SignatureError::PreviousMissing(missing)),
            None => Ok(SignedCheckpoint {
                checkpoint,
                key_id: keyid.clone(),
            }),
        }
    }

    /// Returns whether an entry's text was purged, which also removes its signature.
    fn is_purged(&self, number: u64) -> bool {
        let found = self
            .purged
            .binary_search_by_key(&number, |(purged, _)| *purged);
        found.is_ok()
    }

    /// Runs the checks that need the whole file. `now` is used to check the retention period.
    pub fn finish(self, now: Timestamp) -> Result<VerifiedAuditLog, ChainError> {
        let file_error = |reason: String| Err(ChainError::File(reason));
        let Some(trailer) = self.trailer else {
            return file_error(format!(
                "the file is truncated after entry {}: download the audit log again",
                self.entries
            ));
        };
        let Some(time_range) = self.time_range else {
            return file_error("the audit log contains no entries".to_owned());
        };
        if trailer.entries != self.entries {
            return file_error(format!(
                "the file ends with entry {}, but its end marker declares {} entries: entries are missing at the end",
                self.entries, trailer.entries
            ));
        }
        let checkpoints = || self.last_signed.values().map(|signed| &signed.checkpoint);
        // While the manifests differ, texts are kept at least for the shortest retention period.
        let latest =
            checkpoints().max_by_key(|c| (c.number, Reverse(c.retention_months), c.signed_at));
        let Some(checkpoint) = latest.cloned() else {
            return file_error("the audit log has no signed entry. The operator normally signs new entries within two minutes: download the \
                 audit log again, and check the operator's logs if it is still unsigned".to_owned());
        };
        if trailer.signed != checkpoint.number {
            return file_error(format!(
                "the signature of entry {} is missing",
                trailer.signed
            ));
        }
        let format = &self.header.format;
        if checkpoints().any(|c| c.cluster.is_some()) != (format == MULTI_CLUSTER_FORMAT) {
            return file_error(format!(
                "the signatures do not match the file format {format}, so the file was modified"
            ));
        }
        let since = self.since_entry;
        let unacknowledged =
            |loss: &&LostCheckpoint| since.is_none_or(|since| since < loss.resumed_at);
        if let Some(loss) = checkpoints().flat_map(|c| &c.losses).find(unacknowledged) {
            return file_error(format!(
                "entry {} with hash {}, signed at {}, is no longer in the audit log: entries were modified or removed, or the ledger was \
                 restored without its latest entries. The audit log resumed from entry {}. After you have established the cause, \
                 acknowledge the gap with --since {}",
                loss.number, loss.hash, loss.signed_at, loss.resumed_at, checkpoint.hash
            ));
        }
        for (anchor, found) in [
            (&self.anchors.since, since.is_some()),
            (&self.anchors.head, self.head_anchor_seen),
        ] {
            if let Some(hash) = anchor.as_ref().filter(|_| !found) {
                return file_error(format!(
                    "the file has no entry with hash {hash}: entries are missing at the end, or the file is a different audit log"
                ));
            }
        }
        let cutoff = checkpoints().map(|c| c.retention_cutoff).fold(
            months_before(now, checkpoint.retention_months),
            Timestamp::max,
        );
        let purged_early = |at: Timestamp| at.duration_since(cutoff) > RETENTION_TOLERANCE;
        if let Some((number, at)) = self.purged.iter().find(|(_, at)| purged_early(*at)) {
            return file_error(format!(
                "the text of entry {number}, written at {at}, was removed before the end of the retention period of {} months",
                checkpoint.retention_months
            ));
        }
        Ok(VerifiedAuditLog {
            entries: self.entries,
            time_range,
            purged: self.purged.len(),
            checkpoint,
            signers: self.last_signed.into_values().collect(),
        })
    }
}
