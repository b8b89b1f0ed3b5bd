//! Writes a signed residency attestation when a store's observed state changes, and at least
//! hourly.
//!
//! Attestations form a chain in the ConfigMap `STORE-attestations`; `residency::attestation`
//! defines their content.
//!
//! - A failure never blocks or fails reconciliation. It is reported in the `Attested` condition and
//!   retried in the next reconciliation.
//! - Every write is conditional on the resource version, so another operator's write is never
//!   overwritten.
//! - If the stored chain was modified externally, its entries are discarded and the next
//!   attestation records that.

mod ask;
pub(super) mod evidence;
mod kept;

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use jiff::Timestamp;
use kube::runtime::events::{Event, EventType};
use kube::{Api, Resource, ResourceExt};

use super::observe::Observed;
use super::stores::Stores;
use crate::common::context::{Context, bounded, words};
use crate::common::envelopes::{EnvelopesMap, KeptEnvelopes, NotOurs, entry_key, outrun};
use crate::common::keyring::{self, Keyring};
use crate::common::owned_objects::short;
use domicile_api::conditions::{self, ConditionDraft, event_reasons, reasons};
use domicile_api::{labels, names};
use domicile_rules::residency::attestation::chain::{self, ChainTail, Maker};
use domicile_rules::residency::attestation::seal::{Envelope, NamedKey, PublicKey};
use domicile_rules::residency::attestation::{Content, StoreRef};
use kept::{Footing, changes, footing};

/// The in-memory state of the attestation chains.
#[derive(Default)]
pub struct Attestor {
    /// The last known tail of each chain, by store namespace and name.
    tails: Mutex<HashMap<(String, String), ChainTail>>,
}

impl Attestor {
    fn with<T>(&self, act: impl FnOnce(&mut HashMap<(String, String), ChainTail>) -> T) -> T {
        act(&mut self.tails.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Writes an attestation if one is due, and returns the `Attested` condition. Returns `None` in a
/// terminating namespace.
pub async fn attest(
    stores: &Stores,
    observed: &Observed,
    now: Timestamp,
) -> Option<ConditionDraft> {
    if observed.namespace_ending {
        // No objects can be created, and the ConfigMap is deleted with the namespace.
        return None;
    }
    let store = Store::of(stores, observed);
    Some(match store.attest(now).await {
        Ok(()) => ConditionDraft::new(
            conditions::ATTESTED,
            true,
            reasons::AS_SPECIFIED,
            format!(
                "signed attestations are stored in ConfigMap {}",
                store.map.name
            ),
        ),
        Err(error) => {
            let said = words(&error);
            tracing::warn!(store = %store.name, namespace = %store.namespace, error = said, "failed to write a residency attestation");
            let reason = if error.is::<NotOurs>() {
                reasons::NAME_TAKEN
            } else {
                reasons::NOT_ATTESTED
            };
            ConditionDraft::new(conditions::ATTESTED, false, reason, said)
        }
    })
}

/// Writes the attestation of one store during one reconciliation.
struct Store<'a> {
    ctx: &'a Context,
    attestor: &'a Attestor,
    observed: &'a Observed,
    namespace: String,
    name: String,
    map: EnvelopesMap,
}

impl<'a> Store<'a> {
    fn of(stores: &'a Stores, observed: &'a Observed) -> Self {
        let name = observed.store.name_any();
        let namespace = observed.store.namespace().unwrap_or_default();
        Self {
            ctx: &stores.ctx,
            attestor: &stores.attestor,
            observed,
            map: EnvelopesMap {
                api: Api::namespaced(stores.ctx.client.clone(), &namespace),
                name: names::attestations(&name),
                of: (labels::ATTESTATIONS_OF, name.clone()),
            },
            namespace,
            name,
        }
    }

    fn key(&self) -> (String, String) {
        (self.namespace.clone(), self.name.clone())
    }

    async fn attest(&self, now: Timestamp) -> anyhow::Result<()> {
        let reports = evidence::reports(self.observed).await;
        let content = evidence::content(self.observed, reports);
        // The cached tail lets most reconciliations skip reading the ConfigMap and the keys.
        let last = self.attestor.with(|t| t.get(&self.key()).cloned());
        if last.is_some() && !chain::due(last.as_ref(), &content, now) {
            return Ok(());
        }
        let keyring = keyring::read(&self.ctx.client, &self.ctx.namespace).await?;
        match self.append(&keyring, &content, now).await {
            Err(error) if outrun(&error) => self.append(&keyring, &content, now).await,
            done => done,
        }
    }

    /// Appends an entry if one is due according to the stored chain.
    async fn append(
        &self,
        keyring: &Keyring,
        content: &Content,
        now: Timestamp,
    ) -> anyhow::Result<()> {
        let kept = self.map.read("store").await?;
        let remembered = self.attestor.with(|t| t.get(&self.key()).cloned());
        let Footing {
            tail,
            note,
            anew,
            alarm,
        } = footing(kept.as_ref(), remembered, keyring);
        if note.is_none() && !chain::due(tail.as_ref(), content, now) {
            // Another operator process, usually the previous leader, has already written this
            // attestation.
            if let Some(tail) = tail {
                self.attestor.with(|t| t.insert(self.key(), tail));
            }
            return Ok(());
        }
        let (signer, lost) = match tail.as_ref().map(|t| t.key.as_str()) {
            Some(key) => match keyring.get(key) {
                Some(signer) => (signer, None),
                None => (
                    keyring.current(),
                    Some(format!(
                        "the next attestation must be signed with key {key} to continue the chain, but the operator does not have that \
                         key"
                    )),
                ),
            },
            None => (keyring.current(), None),
        };
        let introduces = (signer.public() != keyring.current().public())
            .then(|| NamedKey::from(&keyring.current().public()));
        let alarms: Vec<String> = [alarm.then(|| note.clone()).flatten(), lost.clone()]
            .into_iter()
            .flatten()
            .collect();
        let notes: Vec<String> = [note, lost].into_iter().flatten().collect();
        let maker = Maker {
            program: concat!("domicile ", env!("CARGO_PKG_VERSION")).to_owned(),
            operator: self.ctx.identity.clone(),
            store: StoreRef {
                namespace: self.namespace.clone(),
                name: self.name.clone(),
                uid: self.observed.store.uid().unwrap_or_default(),
            },
            now,
        };
        let note = (!notes.is_empty()).then(|| notes.join("; "));
        let statement = chain::next(tail.as_ref(), content.clone(), maker, note, introduces);
        let envelope = signer.sign(&statement)?;
        let tail = ChainTail::after(tail.as_ref(), &envelope, &statement)?;
        self.write(kept.as_ref(), anew, &envelope, &signer.public(), &tail)
            .await?;
        // The log holds a second copy of the hash, which lets an auditor detect a truncated chain.
        // Auditors filter the log by this exact message (docs/attestations.md): do not reword it.
        tracing::info!(
            store = %self.name, namespace = %self.namespace, sequence = tail.sequence, hash = %tail.hash,
            verdict = %content.verdict, "attested"
        );
        self.attestor.with(|t| t.insert(self.key(), tail));
        for alarm in alarms {
            self.warn(alarm).await;
        }
        Ok(())
    }

    async fn write(
        &self,
        kept: Option<&KeptEnvelopes>,
        anew: bool,
        envelope: &Envelope,
        key: &PublicKey,
        tail: &ChainTail,
    ) -> anyhow::Result<()> {
        let text = serde_json::to_string(envelope)?;
        let data = changes(kept, anew, (entry_key(tail.sequence), text), key);
        self.map.write(kept, data).await
    }

    /// Logs a broken chain and emits a warning event.
    async fn warn(&self, what: String) {
        tracing::warn!(store = %self.name, namespace = %self.namespace, error = what, "the attestation chain is broken");
        let event = Event {
            type_: EventType::Warning,
            reason: event_reasons::ATTESTATIONS_BROKEN.to_owned(),
            note: Some(short(&what)),
            action: "Attest".to_owned(),
            secondary: None,
        };
        let reference = self.observed.store.object_ref(&());
        let written = bounded(
            "create the event",
            self.ctx.recorder.publish(&event, &reference),
        )
        .await;
        if let Err(error) = written {
            tracing::warn!(store = %self.name, namespace = %self.namespace, error = words(&error), "failed to record a \
                 Kubernetes event");
        }
    }
}
