//! Builds, prunes, exports and verifies the hash chain of attestations of one store (a PostgreSQL
//! cluster). An attestation is a statement, signed by the operator, of where the store's data was
//! observed.
//!
//! A full entry holds the observed content. If nothing has changed, an entry only refers to the
//! last full entry.
//!
//! Each entry contains the hash of the previous one. To rotate the signing key, an entry signed
//! with the old key announces the new key, which signs the next entry.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::signing::{Envelope, NamedKey, PublicKey, SigningError, json_digest};
use super::{
    AttestationContent, AttestationStatement, EntryRef, PublishedEntry, ResidencyVerdict,
    StatementBody, StoreRef,
};

/// The age at which a new entry is due. Reconciliation runs every minute and takes time, so this
/// keeps entries at most an hour apart.
const MAX_ENTRY_INTERVAL: SignedDuration = SignedDuration::from_mins(57);
/// The minimum time between entries for changes, so that a rollout or a flapping store does not
/// push out its own history. A new violation and a store's deletion are recorded without delay.
const MIN_ENTRY_INTERVAL: SignedDuration = SignedDuration::from_secs(30);
/// The maximum age of the full entry that an unchanged entry refers to.
const FULL_ENTRY_INTERVAL: SignedDuration = SignedDuration::from_hours(24);
/// The number of bytes kept per store, including ConfigMap key names. A ConfigMap holds 1 MiB:
/// <https://kubernetes.io/docs/concepts/configuration/configmap/>.
pub const MAX_CHAIN_BYTES: usize = 768 << 10;

/// The state needed to append to a chain.
#[derive(Clone, Debug, PartialEq)]
pub struct ChainTail {
    /// The sequence number of the last entry.
    pub sequence: u64,
    /// The hash of the last entry.
    pub hash: String,
    /// The observation time of the last entry.
    pub observed_at: Timestamp,
    /// The ID of the key that must sign the next entry.
    pub next_key_id: String,
    /// Whether the last entry announced that key. The next entry completes the rotation.
    pub rotating_key: bool,
    /// The most recent entry with full content.
    pub last_full: EntryRef,
    /// The observation time of `last_full`.
    pub last_full_at: Timestamp,
    /// The digest of the content of `last_full`. The operator keeps a tail for every store, and the
    /// content itself would be the largest part of its memory.
    content_digest: String,
    /// The verdict of `last_full`.
    verdict: ResidencyVerdict,
}

impl ChainTail {
    /// Returns whether a new entry is due even if the content has not changed.
    #[must_use]
    pub fn needs_renewal(&self, now: Timestamp) -> bool {
        let age = now.duration_since(self.observed_at);
        age < SignedDuration::ZERO || age >= MAX_ENTRY_INTERVAL || self.rotating_key
    }

    fn has_content(&self, content: &AttestationContent) -> bool {
        self.content_digest == json_digest(content)
    }

    /// Returns the tail after appending an entry. Fails if the entry refers to a full entry other
    /// than `previous.last_full`.
    pub fn from_entry(
        previous: Option<&ChainTail>,
        envelope: &Envelope,
        statement: &AttestationStatement,
    ) -> Result<Self, SigningError> {
        let hash = envelope.hash()?;
        let (last_full, last_full_at, content_digest, verdict) = match &statement.content {
            StatementBody::Full(content) => (
                EntryRef {
                    sequence: statement.sequence,
                    hash: hash.clone(),
                },
                statement.observed_at,
                json_digest(content),
                content.verdict,
            ),
            StatementBody::Same(reference) => {
                let previous = previous.filter(|t| t.last_full == *reference).ok_or_else(|| {
                    SigningError::InvalidPayload(format!(
                        "the entry reports no change since entry {}, but it must refer to the most recent entry with a full attestation",
                        reference.sequence
                    ))
                })?;
                (
                    previous.last_full.clone(),
                    previous.last_full_at,
                    previous.content_digest.clone(),
                    previous.verdict,
                )
            }
        };
        let announced_key = statement.introduces.as_ref().map(|k| k.keyid.clone());
        Ok(Self {
            sequence: statement.sequence,
            hash,
            observed_at: statement.observed_at,
            rotating_key: announced_key.is_some(),
            next_key_id: announced_key.unwrap_or_else(|| envelope.keyid().to_owned()),
            last_full,
            last_full_at,
            content_digest,
            verdict,
        })
    }
}

/// Returns whether a new entry is due. It is due in each of these cases:
///
/// - The chain is empty.
/// - The last entry is almost an hour old, or is in the future because the clock was set back.
/// - A key rotation must be completed.
/// - The content has changed. Most changes first wait for `MIN_ENTRY_INTERVAL`.
#[must_use]
pub fn is_entry_due(
    last: Option<&ChainTail>,
    content: &AttestationContent,
    now: Timestamp,
) -> bool {
    let Some(last) = last.filter(|last| !last.needs_renewal(now)) else {
        return true;
    };
    let age = now.duration_since(last.observed_at);
    let newly_outside =
        content.verdict == ResidencyVerdict::Outside && last.verdict != ResidencyVerdict::Outside;
    // Record changes of a store that is being deleted immediately, because there may be no later
    // reconciliation.
    !last.has_content(content) && (newly_outside || content.deleting || age >= MIN_ENTRY_INTERVAL)
}

/// Identifies the author, store and time of a statement.
#[derive(Clone, Debug)]
pub struct StatementMetadata {
    /// The name and version of the binary.
    pub program: String,
    /// The name of the operator pod.
    pub operator: String,
    pub store: StoreRef,
    pub observed_at: Timestamp,
}

/// Builds the statement of the next entry. For `note`, see [`super::AttestationStatement::note`].
/// `introduces` announces the next signing key during a key rotation.
#[must_use]
pub fn next_statement(
    last: Option<&ChainTail>,
    content: AttestationContent,
    metadata: StatementMetadata,
    note: Option<String>,
    introduces: Option<NamedKey>,
) -> AttestationStatement {
    let is_repeat = |t: &ChainTail| {
        t.has_content(&content)
            && metadata.observed_at.duration_since(t.last_full_at).abs() < FULL_ENTRY_INTERVAL
            && note.is_none()
    };
    let same = last.filter(|t| is_repeat(t)).map(|t| t.last_full.clone());
    AttestationStatement {
        sequence: last.map_or(0, |t| t.sequence).saturating_add(1),
        previous: last.map(|t| t.hash.clone()),
        note,
        observed_at: metadata.observed_at,
        program: metadata.program,
        operator: metadata.operator,
        store: metadata.store,
        introduces,
        received: BTreeMap::new(),
        content: match same {
            Some(reference) => StatementBody::Same(reference),
            None => StatementBody::Full(Box::new(content)),
        },
    }
}

/// Returns how many of the oldest entries must be removed so that `new_bytes` more fit into
/// `max_bytes`. The remaining entries start with a full entry.
///
/// `entries` holds each entry's size in bytes and whether it is a full entry, oldest first.
#[must_use]
pub fn count_to_prune(entries: &[(usize, bool)], new_bytes: usize, max_bytes: usize) -> usize {
    let mut total = new_bytes + entries.iter().map(|(size, _)| size).sum::<usize>();
    let mut pruned = 0;
    while let Some((size, is_full)) = entries.get(pruned) {
        if total <= max_bytes && *is_full {
            break;
        }
        total -= size;
        pruned += 1;
    }
    pruned
}

/// An exported chain, with the public keys needed to verify it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AttestationExport {
    /// Always [`FORMAT`].
    pub format: String,
    /// Exactly the keys that signed the entries, sorted by ID.
    pub keys: Vec<NamedKey>,
    /// The entries, oldest first.
    pub entries: Vec<Envelope>,
    /// The latest entry of each other cluster of a multi-cluster store, by cluster name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub clusters: BTreeMap<String, PublishedEntry>,
    /// The time of the export, which is not signed. Set only for a multi-cluster store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exported_at: Option<Timestamp>,
}

/// The format identifier of an [`AttestationExport`].
pub const FORMAT: &str = "domicile.dev/attestations.v1";

impl AttestationExport {
    /// Creates an export of `entries`, including only those of `keys` that signed an entry.
    #[must_use]
    pub fn new(entries: Vec<Envelope>, keys: &BTreeMap<String, PublicKey>) -> Self {
        let used: BTreeSet<&str> = entries.iter().map(Envelope::keyid).collect();
        Self {
            format: FORMAT.to_owned(),
            keys: keys
                .iter()
                .filter(|(id, _)| used.contains(id.as_str()))
                .map(|(_, key)| key.into())
                .collect(),
            entries,
            clusters: BTreeMap::new(),
            exported_at: None,
        }
    }
}

/// Keys and hashes that the verifier obtained independently of the file.
#[derive(Clone, Debug, Default)]
pub struct TrustAnchors {
    /// The IDs of the operator's keys. If empty, the key of the first entry is trusted.
    pub keys: BTreeSet<String>,
    /// The expected hash of the last entry.
    pub head: Option<String>,
    /// The hash of a previously seen entry. The file must contain that entry or start directly
    /// after it.
    pub since: Option<String>,
}

/// An entry whose signature and chain link have been verified.
#[derive(Clone, Debug)]
pub struct VerifiedAttestation {
    pub hash: String,
    pub key_id: String,
    pub statement: AttestationStatement,
    /// The full content, taken from the referenced entry if this entry is a repeat.
    pub content: AttestationContent,
}

/// The reason why an exported chain failed verification.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// The error concerns the file as a whole.
    #[error("{0}")]
    File(String),
    /// The error concerns one entry.
    #[error("entry {index} of the file (declared sequence number: {declared_number}): {reason}")]
    Entry {
        /// The entry's position in the file, starting at 1.
        index: usize,
        /// The unverified sequence number in the entry.
        declared_number: String,
        reason: String,
    },
}

/// Why an entry may not follow the previous one.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("signed with key {0}, which is not one of the keys passed with --key")]
    UntrustedKey(String),
    #[error(
        "signed with key {key}, but the previous entry names key {announced} as the next signing key: either the operator lost its key, or \
         another party signed this entry. If both keys belong to the operator, pass both with --key"
    )]
    UnannouncedKey { key: String, announced: String },
    #[error(
        "expected entry {expected} after entry {previous}: entries are missing, duplicated or out of order"
    )]
    OutOfSequence { expected: u64, previous: u64 },
    #[error(
        "the hash chain is broken: the hash that this entry records for its predecessor does not match the previous entry in \
         the file"
    )]
    BrokenChain,
    #[error("the entry belongs to a different store than the previous entry")]
    DifferentStore,
}

/// Verifies all signatures, links, sequence numbers and keys in an export. Returns the first error
/// found.
pub fn verify_chain(
    export: &AttestationExport,
    anchors: &TrustAnchors,
) -> Result<Vec<VerifiedAttestation>, ChainError> {
    let file_error = |reason: String| Err(ChainError::File(reason));
    if export.format != FORMAT {
        return file_error(format!("unsupported file format: expected {FORMAT}"));
    }
    if export.entries.is_empty() {
        return file_error("the file contains no attestations".to_owned());
    }
    let keys = decode_keys(&export.keys)?;
    let mut verified: Vec<VerifiedAttestation> = Vec::new();
    let mut tail: Option<ChainTail> = None;
    for (index, envelope) in export.entries.iter().enumerate() {
        let entry_error = |reason: String| ChainError::Entry {
            index: index + 1,
            declared_number: envelope
                .read_unverified()
                .map_or_else(|_| "unknown".to_owned(), |s| s.sequence.to_string()),
            reason,
        };
        let key = keys.get(envelope.keyid()).ok_or_else(|| {
            entry_error(format!(
                "cannot verify the signature: the entry is signed with key {}, but the exported file does not contain that public key",
                envelope.keyid()
            ))
        })?;
        let statement = envelope
            .verify(key)
            .map_err(|e| entry_error(e.to_string()))?;
        check_entry_key(envelope.keyid(), tail.as_ref(), anchors)
            .map_err(|e| entry_error(e.to_string()))?;
        if let Some(announced) = &statement.introduces {
            announced.decode().map_err(|e| {
                entry_error(format!(
                    "the entry announces an invalid new signing key: {e}"
                ))
            })?;
        }
        if let (Some(last), Some(previous)) = (&tail, verified.last()) {
            check_link(&statement, last, &previous.statement)
                .map_err(|e| entry_error(e.to_string()))?;
        }
        let new_tail = ChainTail::from_entry(tail.as_ref(), envelope, &statement)
            .map_err(|e| entry_error(e.to_string()))?;
        let content = match &statement.content {
            StatementBody::Full(content) => Some(&**content),
            StatementBody::Same(_) => verified.last().map(|previous| &previous.content),
        };
        let content = content.cloned().ok_or_else(|| {
            entry_error("the first entry must have a full attestation".to_owned())
        })?;
        verified.push(VerifiedAttestation {
            hash: new_tail.hash.clone(),
            key_id: envelope.keyid().to_owned(),
            content,
            statement,
        });
        tail = Some(new_tail);
    }
    check_all_keys_used(&keys, verified.iter().map(|c| c.key_id.as_str()))?;
    let links: Vec<ChainLink<'_>> = verified
        .iter()
        .map(|c| ChainLink {
            number: c.statement.sequence,
            hash: &c.hash,
            previous: c.statement.previous.as_deref(),
        })
        .collect();
    check_anchors(&links, anchors)?;
    Ok(verified)
}

/// Decodes a file's public keys and indexes them by ID. Rejects duplicates.
pub(crate) fn decode_keys(named: &[NamedKey]) -> Result<BTreeMap<&str, PublicKey>, ChainError> {
    let mut keys = BTreeMap::new();
    for named in named {
        let key = named.decode().map_err(|e| {
            ChainError::File(format!("invalid key {} in the file: {e}", named.keyid))
        })?;
        if keys.insert(named.keyid.as_str(), key).is_some() {
            return Err(ChainError::File(format!(
                "key {} appears more than once in the file",
                named.keyid
            )));
        }
    }
    Ok(keys)
}

/// Checks that every key in a file signed at least one entry.
pub(crate) fn check_all_keys_used<'a>(
    keys: &BTreeMap<&str, PublicKey>,
    signers: impl Iterator<Item = &'a str>,
) -> Result<(), ChainError> {
    let used: BTreeSet<&str> = signers.collect();
    match keys.keys().find(|id| !used.contains(*id)) {
        Some(unused) => Err(ChainError::File(format!(
            "key {unused} is included in the file but did not sign any entry"
        ))),
        None => Ok(()),
    }
}

/// Checks that `key` may sign the entry after `last`.
fn check_entry_key(
    key: &str,
    last: Option<&ChainTail>,
    anchors: &TrustAnchors,
) -> Result<(), LinkError> {
    if anchors.keys.contains(key) || last.is_some_and(|t| t.next_key_id == key) {
        return Ok(());
    }
    match last {
        None if anchors.keys.is_empty() => Ok(()),
        None => Err(LinkError::UntrustedKey(key.to_owned())),
        Some(last) => Err(LinkError::UnannouncedKey {
            key: key.to_owned(),
            announced: last.next_key_id.clone(),
        }),
    }
}

/// Checks that `statement` directly follows `last` and belongs to the same store.
fn check_link(
    statement: &AttestationStatement,
    last: &ChainTail,
    previous: &AttestationStatement,
) -> Result<(), LinkError> {
    let expected = last.sequence.saturating_add(1);
    if statement.sequence != expected {
        return Err(LinkError::OutOfSequence {
            expected,
            previous: last.sequence,
        });
    }
    if statement.previous.as_ref() != Some(&last.hash) {
        return Err(LinkError::BrokenChain);
    }
    let name = |s: &AttestationStatement| (s.store.namespace.clone(), s.store.name.clone());
    if name(statement) != name(previous) {
        return Err(LinkError::DifferentStore);
    }
    Ok(())
}

/// The position of a verified entry in its chain.
pub(crate) struct ChainLink<'a> {
    pub(crate) number: u64,
    pub(crate) hash: &'a str,
    pub(crate) previous: Option<&'a str>,
}

/// Checks the chain against the `head` and `since` hashes of `anchors`.
pub(crate) fn check_anchors(
    links: &[ChainLink<'_>],
    anchors: &TrustAnchors,
) -> Result<(), ChainError> {
    let (Some(first), Some(last)) = (links.first(), links.last()) else {
        return Ok(());
    };
    if let Some(head) = anchors.head.as_ref().filter(|head| **head != last.hash) {
        let matching = links.iter().find(|l| l.hash == *head);
        return Err(ChainError::File(match matching {
            Some(entry) => format!(
                "the hash passed with --head belongs to entry {}, which is not the last entry in the file",
                entry.number
            ),
            None => format!(
                "the last entry is {} with hash {}, which does not match --head: entries are missing at the end, or the file is a \
                 different chain",
                last.number, last.hash
            ),
        }));
    }
    if let Some(since) = &anchors.since {
        let found =
            links.iter().any(|l| l.hash == *since) || first.previous == Some(since.as_str());
        if !found {
            return Err(ChainError::File(format!(
                "the hash passed with --since ({since}) does not belong to any entry in the file or to the one just before entry {}: \
                 earlier entries are missing, or the file is a different chain",
                first.number
            )));
        }
    }
    Ok(())
}
