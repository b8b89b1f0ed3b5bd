//! Verifies, extends and prunes the attestation chain in the ConfigMap `STORE-attestations`.
//!
//! This module is pure. The chain is never continued from an entry that is older than, or conflicts
//! with, the last one that this process knows.

use anyhow::Context as _;
use serde_json::{Map, Value};

use crate::common::envelopes::{KeptEnvelopes, entry_key};
use crate::common::keyring::Keyring;
use domicile_rules::residency::attestation::Body;
use domicile_rules::residency::attestation::chain::{self, BUDGET, ChainTail};
use domicile_rules::residency::attestation::seal::{Envelope, PublicKey};

impl KeptEnvelopes {
    fn entry(&self, key: &str) -> anyhow::Result<Envelope> {
        let text = self.entries.get(key);
        let text = text.with_context(|| format!("entry {key} is missing"))?;
        serde_json::from_str(text).with_context(|| format!("failed to parse entry {key}"))
    }

    /// Verifies the last entry, and the full entry that it refers to, and returns the tail of the
    /// chain.
    ///
    /// A new entry links only to the last one, so verifying the rest is left to auditors.
    fn tail(&self, keyring: &Keyring) -> anyhow::Result<Option<ChainTail>> {
        let Some(last) = self.entries.keys().next_back() else {
            return Ok(None);
        };
        let envelope = self.entry(last)?;
        let statement = envelope.open(&self.public(&envelope, keyring)?)?;
        anyhow::ensure!(
            *last == entry_key(statement.sequence),
            "entry {last} has the wrong sequence number {}",
            statement.sequence
        );
        let before = match &statement.content {
            Body::Full(_) => None,
            Body::Same(full) => {
                let full = self.entry(&entry_key(full.sequence))?;
                let said = full.open(&self.public(&full, keyring)?)?;
                Some(ChainTail::after(None, &full, &said)?)
            }
        };
        Ok(Some(ChainTail::after(
            before.as_ref(),
            &envelope,
            &statement,
        )?))
    }

    fn public(&self, envelope: &Envelope, keyring: &Keyring) -> anyhow::Result<PublicKey> {
        if let Some(key) = keyring.get(envelope.keyid()) {
            return Ok(key.public());
        }
        let name = format!("{}.pem", envelope.keyid());
        let pem = self.keys.get(&name);
        let pem = pem.with_context(|| format!("public key {} is missing", envelope.keyid()))?;
        Ok(PublicKey::from_pem(pem)?)
    }
}

/// The point from which a chain continues.
#[derive(Debug, Default)]
pub(super) struct Footing {
    pub(super) tail: Option<ChainTail>,
    /// An explanation to include in the next entry.
    pub(super) note: Option<String>,
    /// Whether the stored entries are discarded.
    pub(super) anew: bool,
    /// Whether to emit a warning event.
    pub(super) alarm: bool,
}

/// Decides where the chain continues. The stored tail is used only if it is the entry that this
/// process wrote last, or a later one.
pub(super) fn footing(
    kept: Option<&KeptEnvelopes>,
    remembered: Option<ChainTail>,
    keyring: &Keyring,
) -> Footing {
    let found = kept.map_or(Ok(None), |k| k.tail(keyring));
    let broken = |note: String, tail: Option<ChainTail>| Footing {
        tail,
        note: Some(note),
        anew: true,
        alarm: true,
    };
    match (found, remembered) {
        (Err(why), remembered) => broken(
            format!("the earlier attestations failed verification and were discarded: {why:#}"),
            remembered,
        ),
        (Ok(None), None) => Footing {
            note: Some("no earlier attestations were found".to_owned()),
            ..Footing::default()
        },
        (Ok(None), Some(remembered)) => broken(
            "the earlier attestations were deleted".to_owned(),
            Some(remembered),
        ),
        (Ok(Some(tail)), None) => Footing {
            tail: Some(tail),
            ..Footing::default()
        },
        (Ok(Some(tail)), Some(remembered)) => {
            let same = tail.sequence == remembered.sequence && tail.hash == remembered.hash;
            let later = tail.sequence > remembered.sequence && keyring.get(&tail.key).is_some();
            if same || later {
                Footing {
                    tail: Some(tail),
                    ..Footing::default()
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
/// keeps the public keys of the remaining entries.
pub(super) fn changes(
    kept: Option<&KeptEnvelopes>,
    anew: bool,
    (key, text): (String, String),
    signer: &PublicKey,
) -> Map<String, Value> {
    let nothing = KeptEnvelopes::default();
    let kept = kept.unwrap_or(&nothing);
    let full = |text: &String| {
        let envelope = serde_json::from_str::<Envelope>(text).ok();
        let said = envelope.and_then(|e| e.read().ok());
        said.is_some_and(|s| matches!(s.content, Body::Full(_)))
    };
    let sizes: Vec<(usize, bool)> = kept
        .entries
        .iter()
        .map(|(k, t)| (k.len() + t.len(), full(t)))
        .collect();
    let gone = if anew {
        sizes.len()
    } else {
        chain::surplus(&sizes, kept.adding(&key, &text, signer), BUDGET)
    };
    kept.changes(gone, (key, text), signer)
}
