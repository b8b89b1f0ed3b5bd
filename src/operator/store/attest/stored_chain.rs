//! Verifies, extends and prunes the hash chain of attestations in the ConfigMap
//! `STORE-attestations`.
//!
//! A *full* entry contains the attested content. While that content is unchanged, later entries
//! only refer to the full one. The *tail* of a chain describes its last entry.
//!
//! This module is pure. It detects a rollback by comparing the stored tail with the last entry that
//! this process remembers. If the stored tail is older or conflicts with that entry, the chain
//! continues from the remembered one.

use anyhow::Context as _;
use jiff::Timestamp;
use serde_json::{Map, Value};

use crate::common::envelopes::{REMOTE_ENTRIES_KEY, StoredEnvelopes, entry_key};
use crate::common::keyring::Keyring;
use domicile_rules::residency::attestation::chain::{
    self, AttestationExport, ChainTail, MAX_CHAIN_BYTES,
};
use domicile_rules::residency::attestation::signing::{Envelope, PublicKey};
use domicile_rules::residency::attestation::{PublishedEntry, StatementBody};

impl StoredEnvelopes {
    /// Exports the local chain and the other clusters' entries, without verifying them.
    pub fn export_attestations(&self, now: Timestamp) -> anyhow::Result<AttestationExport> {
        let parsed = self.parse()?;
        let mut export = AttestationExport::new(parsed.envelopes, &parsed.keys);
        if let Some(text) = &self.remote_entries {
            export.clusters = serde_json::from_str(text).context(REMOTE_ENTRIES_KEY)?;
            export.exported_at = Some(now);
        }
        Ok(export)
    }

    /// Returns the entry that `tail` describes, for the other clusters.
    pub(super) fn published_entry(&self, tail: &ChainTail) -> anyhow::Result<PublishedEntry> {
        let entry = self.parse_entry(&entry_key(tail.sequence))?;
        let full = (tail.last_full.sequence != tail.sequence)
            .then(|| self.parse_entry(&entry_key(tail.last_full.sequence)));
        Ok(PublishedEntry {
            key: (&self.stored_public_key(&entry)?).into(),
            entry,
            full: full.transpose()?,
        })
    }

    fn parse_entry(&self, key: &str) -> anyhow::Result<Envelope> {
        let text = self.entries.get(key);
        let text = text.with_context(|| format!("entry {key} is missing"))?;
        serde_json::from_str(text).with_context(|| format!("failed to parse entry {key}"))
    }

    /// Verifies the last entry, and the full entry that it refers to, and returns the tail of the
    /// chain.
    ///
    /// A new entry links only to the last one, so verifying the rest is left to auditors.
    fn verified_tail(&self, keyring: &Keyring) -> anyhow::Result<Option<ChainTail>> {
        let Some(last) = self.entries.keys().next_back() else {
            return Ok(None);
        };
        let envelope = self.parse_entry(last)?;
        let statement = envelope.verify(&self.public_key(&envelope, keyring)?)?;
        anyhow::ensure!(
            *last == entry_key(statement.sequence),
            "entry {last} has the wrong sequence number {}",
            statement.sequence
        );
        let full_tail = match &statement.content {
            StatementBody::Full(_) => None,
            StatementBody::Same(full) => {
                let full = self.parse_entry(&entry_key(full.sequence))?;
                let full_statement = full.verify(&self.public_key(&full, keyring)?)?;
                Some(ChainTail::from_entry(None, &full, &full_statement)?)
            }
        };
        Ok(Some(ChainTail::from_entry(
            full_tail.as_ref(),
            &envelope,
            &statement,
        )?))
    }

    fn public_key(&self, envelope: &Envelope, keyring: &Keyring) -> anyhow::Result<PublicKey> {
        match keyring.get(envelope.keyid()) {
            Some(key) => Ok(key.public_key()),
            None => self.stored_public_key(envelope),
        }
    }

    fn stored_public_key(&self, envelope: &Envelope) -> anyhow::Result<PublicKey> {
        let name = format!("{}.pem", envelope.keyid());
        let pem = self.keys.get(&name);
        let pem = pem.with_context(|| format!("public key {} is missing", envelope.keyid()))?;
        Ok(PublicKey::from_pem(pem)?)
    }
}

/// The point from which a chain continues.
#[derive(Debug, Default)]
pub(super) struct ResumePoint {
    /// The entry that the next one links to, or `None` to start a new chain.
    pub(super) tail: Option<ChainTail>,
    /// An explanation to include in the next entry.
    pub(super) note: Option<String>,
    /// Whether the stored entries are discarded.
    pub(super) discard_stored: bool,
    /// Whether to emit a warning event.
    pub(super) warn: bool,
}

/// Decides where the chain continues. `remembered` is the last entry that this process knows. If
/// there is such an entry, the stored tail is used only if it is the same entry or a later one.
pub(super) fn find_resume_point(
    stored: Option<&StoredEnvelopes>,
    remembered: Option<ChainTail>,
    keyring: &Keyring,
) -> ResumePoint {
    let stored_tail = stored.map_or(Ok(None), |k| k.verified_tail(keyring));
    let broken = |note: String, tail: Option<ChainTail>| ResumePoint {
        tail,
        note: Some(note),
        discard_stored: true,
        warn: true,
    };
    match (stored_tail, remembered) {
        (Err(error), remembered) => broken(
            format!("the earlier attestations failed verification and were discarded: {error:#}"),
            remembered,
        ),
        (Ok(None), None) => ResumePoint {
            note: Some("no earlier attestations were found".to_owned()),
            ..ResumePoint::default()
        },
        (Ok(None), Some(remembered)) => broken(
            "the earlier attestations were deleted".to_owned(),
            Some(remembered),
        ),
        (Ok(Some(tail)), None) => ResumePoint {
            tail: Some(tail),
            ..ResumePoint::default()
        },
        (Ok(Some(tail)), Some(remembered)) => {
            let same = tail.sequence == remembered.sequence && tail.hash == remembered.hash;
            let later =
                tail.sequence > remembered.sequence && keyring.get(&tail.next_key_id).is_some();
            if same || later {
                ResumePoint {
                    tail: Some(tail),
                    ..ResumePoint::default()
                }
            } else {
                let note = format!(
                    "the operator discarded the earlier attestations because they were modified outside the operator: the newest stored \
                     entry (number {}) differs from the last entry that it wrote",
                    tail.sequence
                );
                broken(note, Some(remembered))
            }
        }
    }
}

/// Returns the ConfigMap data patch that adds an entry, prunes the entries that no longer fit, and
/// keeps the public keys of the remaining entries. `key` and `text` are the new entry's ConfigMap
/// key and value. With `discard_stored`, all earlier entries are pruned.
pub(super) fn append_patch(
    stored: Option<&StoredEnvelopes>,
    discard_stored: bool,
    key: String,
    text: String,
    signer: &PublicKey,
) -> Map<String, Value> {
    let empty = StoredEnvelopes::default();
    let stored = stored.unwrap_or(&empty);
    let is_full_entry = |text: &String| {
        let envelope = serde_json::from_str::<Envelope>(text).ok();
        let statement = envelope.and_then(|e| e.read_unverified().ok());
        statement.is_some_and(|s| matches!(s.content, StatementBody::Full(_)))
    };
    let sizes: Vec<(usize, bool)> = stored
        .entries
        .iter()
        .map(|(k, t)| (k.len() + t.len(), is_full_entry(t)))
        .collect();
    let prune_count = if discard_stored {
        sizes.len()
    } else {
        chain::count_to_prune(
            &sizes,
            stored.bytes_needed(&key, &text, signer),
            MAX_CHAIN_BYTES,
        )
    };
    stored.append_patch(prune_count, key, text, signer)
}
