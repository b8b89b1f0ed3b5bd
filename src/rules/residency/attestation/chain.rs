//! Builds, prunes, exports and verifies a store's hash chain of attestations.
//!
//! Each entry contains the hash of the previous one. To rotate the signing key, an entry signed
//! with the old key announces the new key, which signs the next entry.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::seal::{Envelope, NamedKey, PublicKey, SealError};
use super::{AttestedStanding, Body, Content, EntryRef, Statement, StoreRef};

/// The age at which a new entry is due. Reconciliation runs every minute and takes time, so this
/// keeps entries at most an hour apart.
const INTERVAL: SignedDuration = SignedDuration::from_mins(57);
/// The minimum time between entries for changes, so that a rollout or a flapping store does not
/// push out its own history. A new violation and a store's deletion are recorded without delay.
const GAP: SignedDuration = SignedDuration::from_secs(30);
/// The maximum age of the full entry that an unchanged entry refers to.
const FULL: SignedDuration = SignedDuration::from_hours(24);
/// The number of bytes kept per store, including ConfigMap key names. A ConfigMap holds 1 MiB:
/// <https://kubernetes.io/docs/concepts/configuration/configmap/>.
pub const BUDGET: usize = 768 << 10;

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
    pub key: String,
    /// Whether the last entry announced that key. The next entry completes the rotation.
    pub introduced: bool,
    /// The most recent entry with full content.
    pub full: EntryRef,
    /// The observation time of `last_full`.
    pub full_at: Timestamp,
    /// The content of `last_full`.
    pub content: Content,
}

impl ChainTail {
    /// Returns the tail after appending an entry. Fails if the entry refers to a full entry other
    /// than `previous.last_full`.
    pub fn after(
        before: Option<&ChainTail>,
        envelope: &Envelope,
        statement: &Statement,
    ) -> Result<Self, SealError> {
        let hash = envelope.hash()?;
        let (full, full_at, content) = match &statement.content {
            Body::Full(content) => (
                EntryRef {
                    sequence: statement.sequence,
                    hash: hash.clone(),
                },
                statement.observed_at,
                (**content).clone(),
            ),
            Body::Same(reference) => {
                let before = before.filter(|t| t.full == *reference).ok_or_else(|| {
                    SealError::Statement(format!(
                        "the entry reports no change since entry {}, but it must refer to the most recent entry with a full attestation",
                        reference.sequence
                    ))
                })?;
                (before.full.clone(), before.full_at, before.content.clone())
            }
        };
        let introduced = statement.introduces.as_ref().map(|k| k.keyid.clone());
        Ok(Self {
            sequence: statement.sequence,
            hash,
            observed_at: statement.observed_at,
            introduced: introduced.is_some(),
            key: introduced.unwrap_or_else(|| envelope.keyid().to_owned()),
            full,
            full_at,
            content,
        })
    }
}

/// Returns whether a new entry is due: the chain is empty, the last entry is almost an hour old or
/// in the future (the clock was set back), the content has changed, or a key rotation must be
/// completed.
#[must_use]
pub fn due(last: Option<&ChainTail>, content: &Content, now: Timestamp) -> bool {
    let Some(last) = last else { return true };
    let age = now.duration_since(last.observed_at);
    if age < SignedDuration::ZERO || age >= INTERVAL || last.introduced {
        return true;
    }
    let worse = content.verdict == AttestedStanding::Outside
        && last.content.verdict != AttestedStanding::Outside;
    // Record changes of a store that is being deleted immediately, because there may be no later
    // reconciliation.
    last.content != *content && (worse || content.deleting || age >= GAP)
}

/// Identifies the author, store and time of a statement.
#[derive(Clone, Debug)]
pub struct Maker {
    /// The name and version of the binary.
    pub program: String,
    /// The name of the operator pod.
    pub operator: String,
    pub store: StoreRef,
    pub now: Timestamp,
}

/// Builds the statement of the next entry. For `note`, see [`super::AttestationStatement::note`].
#[must_use]
pub fn next(
    last: Option<&ChainTail>,
    content: Content,
    maker: Maker,
    note: Option<String>,
    introduces: Option<NamedKey>,
) -> Statement {
    let recent = |t: &ChainTail| {
        t.content == content && maker.now.duration_since(t.full_at).abs() < FULL && note.is_none()
    };
    let same = last.filter(|t| recent(t)).map(|t| t.full.clone());
    Statement {
        sequence: last.map_or(0, |t| t.sequence).saturating_add(1),
        previous: last.map(|t| t.hash.clone()),
        note,
        observed_at: maker.now,
        program: maker.program,
        operator: maker.operator,
        store: maker.store,
        introduces,
        content: match same {
            Some(reference) => Body::Same(reference),
            None => Body::Full(Box::new(content)),
        },
    }
}

/// Returns how many of the oldest entries must be removed so that `new_bytes` more fit into
/// `max_bytes`. The remaining entries start with a full entry.
///
/// `entries` holds each entry's size in bytes and whether it is a full entry, oldest first.
#[must_use]
pub fn surplus(kept: &[(usize, bool)], adding: usize, budget: usize) -> usize {
    let mut total = adding + kept.iter().map(|(size, _)| size).sum::<usize>();
    let mut gone = 0;
    while let Some((size, full)) = kept.get(gone) {
        if total <= budget && *full {
            break;
        }
        total -= size;
        gone += 1;
    }
    gone
}

/// An exported chain, with the public keys needed to verify it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Export {
    /// Always [`FORMAT`].
    pub format: String,
    /// Exactly the keys that signed the entries, sorted by ID.
    pub keys: Vec<NamedKey>,
    /// The entries, oldest first.
    pub entries: Vec<Envelope>,
}

/// The format identifier of an [`AttestationExport`].
pub const FORMAT: &str = "domicile.dev/attestations.v1";

impl Export {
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
        }
    }
}

/// Keys and hashes that the verifier obtained independently of the file.
#[derive(Clone, Debug, Default)]
pub struct KnownElsewhere {
    /// The IDs of the operator's keys. If empty, the key of the first entry is trusted.
    pub keys: BTreeSet<String>,
    /// The expected hash of the last entry.
    pub head: Option<String>,
    /// The hash of a previously seen entry. The file must contain that entry or start directly
    /// after it.
    pub since: Option<String>,
}

#[derive(Clone, Debug)]
pub struct Checked {
    pub hash: String,
    pub key: String,
    pub statement: Statement,
    /// The full content, taken from the referenced entry if this entry is a repeat.
    pub content: Content,
}

/// The reason why an exported chain failed verification.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Broken {
    /// The error concerns the file as a whole.
    #[error("{0}")]
    File(String),
    /// The error concerns one entry.
    #[error("entry {index} of the file (declared sequence number: {claims}): {why}")]
    Entry {
        /// The entry's position in the file, starting at 1.
        index: usize,
        /// The unverified sequence number in the entry.
        claims: String,
        why: String,
    },
}

/// Verifies all signatures, links, sequence numbers and keys in an export. Returns the first error
/// found.
pub fn verify(export: &Export, known: &KnownElsewhere) -> Result<Vec<Checked>, Broken> {
    let file = |why: String| Err(Broken::File(why));
    if export.format != FORMAT {
        return file(format!("unsupported file format: expected {FORMAT}"));
    }
    if export.entries.is_empty() {
        return file("the file contains no attestations".to_owned());
    }
    let keys = open_keys(&export.keys)?;
    let mut checked: Vec<Checked> = Vec::new();
    let mut tail: Option<ChainTail> = None;
    for (index, envelope) in export.entries.iter().enumerate() {
        let entry = |why: String| Broken::Entry {
            index: index + 1,
            claims: envelope
                .read()
                .map_or_else(|_| "unknown".to_owned(), |s| s.sequence.to_string()),
            why,
        };
        let key = keys.get(envelope.keyid()).ok_or_else(|| {
            entry(format!(
                "cannot verify the signature: the entry is signed with key {}, but the exported file does not contain that public key",
                envelope.keyid()
            ))
        })?;
        let statement = envelope.open(key).map_err(|e| entry(e.to_string()))?;
        trusted(envelope.keyid(), tail.as_ref(), known).map_err(entry)?;
        if let Some(introduced) = &statement.introduces {
            introduced.open().map_err(|e| {
                entry(format!(
                    "the entry announces an invalid new signing key: {e}"
                ))
            })?;
        }
        if let (Some(last), Some(before)) = (&tail, checked.last()) {
            follows(&statement, last, &before.statement).map_err(entry)?;
        }
        let now = ChainTail::after(tail.as_ref(), envelope, &statement)
            .map_err(|e| entry(e.to_string()))?;
        checked.push(Checked {
            hash: now.hash.clone(),
            key: envelope.keyid().to_owned(),
            content: now.content.clone(),
            statement,
        });
        tail = Some(now);
    }
    all_used(&keys, checked.iter().map(|c| c.key.as_str()))?;
    let links: Vec<Link<'_>> = checked
        .iter()
        .map(|c| Link {
            number: c.statement.sequence,
            hash: &c.hash,
            previous: c.statement.previous.as_deref(),
        })
        .collect();
    anchored(&links, known)?;
    Ok(checked)
}

/// Decodes a file's public keys and indexes them by ID. Rejects duplicates.
pub(crate) fn open_keys(named: &[NamedKey]) -> Result<BTreeMap<&str, PublicKey>, Broken> {
    let mut keys = BTreeMap::new();
    for named in named {
        let key = named
            .open()
            .map_err(|e| Broken::File(format!("invalid key {} in the file: {e}", named.keyid)))?;
        if keys.insert(named.keyid.as_str(), key).is_some() {
            return Err(Broken::File(format!(
                "key {} appears more than once in the file",
                named.keyid
            )));
        }
    }
    Ok(keys)
}

/// Checks that every key in a file signed at least one entry.
pub(crate) fn all_used<'a>(
    keys: &BTreeMap<&str, PublicKey>,
    signers: impl Iterator<Item = &'a str>,
) -> Result<(), Broken> {
    let used: BTreeSet<&str> = signers.collect();
    match keys.keys().find(|id| !used.contains(*id)) {
        Some(unused) => Err(Broken::File(format!(
            "key {unused} is included in the file but did not sign any entry"
        ))),
        None => Ok(()),
    }
}

/// Checks that `key` may sign the entry after `last`.
fn trusted(key: &str, last: Option<&ChainTail>, known: &KnownElsewhere) -> Result<(), String> {
    if known.keys.contains(key) || last.is_some_and(|t| t.key == key) {
        return Ok(());
    }
    match last {
        None if known.keys.is_empty() => Ok(()),
        None => Err(format!(
            "signed with key {key}, which is not one of the keys passed with --key"
        )),
        Some(last) => Err(format!(
            "signed with key {key}, but the previous entry names key {} as the next signing key: either the operator lost its key, or \
             another party signed \
             this entry. If both keys belong to the operator, pass both with --key",
            last.key
        )),
    }
}

/// Checks that `statement` directly follows `last` and belongs to the same store.
fn follows(statement: &Statement, last: &ChainTail, before: &Statement) -> Result<(), String> {
    if statement.sequence != last.sequence.saturating_add(1) {
        return Err(format!(
            "expected entry {} after entry {}: entries are missing, duplicated or out of order",
            last.sequence.saturating_add(1),
            last.sequence
        ));
    }
    if statement.previous.as_ref() != Some(&last.hash) {
        return Err("the hash chain is broken: the hash that this entry records for its predecessor does not match the previous entry in \
            the file".to_owned());
    }
    let name = |s: &Statement| (s.store.namespace.clone(), s.store.name.clone());
    if name(statement) != name(before) {
        return Err("the entry belongs to a different store than the previous entry".to_owned());
    }
    Ok(())
}

/// The position of a verified entry in its chain.
pub(crate) struct Link<'a> {
    pub(crate) number: u64,
    pub(crate) hash: &'a str,
    pub(crate) previous: Option<&'a str>,
}

/// Checks the chain against the `head` and `since` hashes of `anchors`.
pub(crate) fn anchored(links: &[Link<'_>], known: &KnownElsewhere) -> Result<(), Broken> {
    let (Some(first), Some(last)) = (links.first(), links.last()) else {
        return Ok(());
    };
    if let Some(head) = known.head.as_ref().filter(|head| **head != last.hash) {
        let inside = links.iter().find(|l| l.hash == *head);
        return Err(Broken::File(match inside {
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
    if let Some(since) = &known.since {
        let held = links.iter().any(|l| l.hash == *since) || first.previous == Some(since.as_str());
        if !held {
            return Err(Broken::File(format!(
                "the hash passed with --since ({since}) does not belong to any entry in the file or to the one just before entry {}: \
                 earlier entries are missing, or the file is a different chain",
                first.number
            )));
        }
    }
    Ok(())
}
