//! Writes residency attestations for a store: signed statements, for auditors, of the regions in
//! which the operator observed its data. One is written when the observed state changes, and at
//! least hourly.
//!
//! Attestations form a hash chain in the ConfigMap `STORE-attestations`; `residency::attestation`
//! defines their content.
//!
//! `evidence` collects that content, `status_client` fetches each instance's report for it, and
//! `stored_chain` verifies and extends the chain. `exchange` shares its last entry with the
//! store's other Kubernetes clusters.
//!
//! - A failure never blocks or fails reconciliation. It is reported in the `Attested` condition and
//!   retried in the next reconciliation. Only the deletion of a store waits briefly for that retry.
//! - Every write is conditional on the resource version, so another operator's write is never
//!   overwritten.
//! - If the stored chain was modified externally, its entries are discarded and the next
//!   attestation records that.

pub(super) mod evidence;
mod exchange;
mod status_client;
mod stored_chain;

use std::collections::HashMap;
use std::sync::Mutex;

use anyhow::Context as _;
use jiff::Timestamp;
use kube::runtime::events::{Event, EventType};
use kube::{Api, Resource, ResourceExt};
use tokio::sync::OnceCell;

use super::observed_state::ObservedState;
use crate::common::context::{Context, call_api, format_error};
use crate::common::envelopes::{
    EnvelopeConfigMap, ForeignConfigMapError, REMOTE_ENTRIES_KEY, StoredEnvelopes, entry_key,
    is_concurrent_write,
};
use crate::common::keyring::{self, Keyring};
use crate::common::lock;
use crate::common::owned_objects::truncate_note;
use domicile_api::conditions::{self, ConditionDraft, event_reasons, reasons};
use domicile_api::{labels, names};
use domicile_rules::residency::attestation::chain::{self, ChainTail, StatementMetadata};
use domicile_rules::residency::attestation::signing::{Envelope, NamedKey, PublicKey};
use domicile_rules::residency::attestation::{AttestationContent, StoreRef};
use exchange::Exchange;
use stored_chain::{ResumePoint, append_patch, find_resume_point};

/// The in-memory state of the attestation chains.
#[derive(Default)]
pub struct Attestor {
    /// The last known entry of each chain, by (namespace, store name).
    tails: Mutex<HashMap<(String, String), ChainTail>>,
    /// The fingerprint of each multi-cluster store's last exchange, by (namespace, store name).
    exchanged: Mutex<HashMap<(String, String), String>>,
    /// The keys that verify the stored chains after a restart. They never sign.
    startup_keyring: OnceCell<Keyring>,
}

impl Attestor {
    /// Drops the last exchange of a deleted store.
    pub fn forget_exchange(&self, store: &(String, String)) {
        lock(&self.exchanged).remove(store);
    }

    fn with_tails<T>(&self, f: impl FnOnce(&mut HashMap<(String, String), ChainTail>) -> T) -> T {
        f(&mut lock(&self.tails))
    }
}

/// Returns whether no attestation is due. `observed` may come from the caches, because this signs
/// nothing. Any failure gives false, so that [`attest`] reports it.
pub async fn is_current(
    ctx: &Context,
    attestor: &Attestor,
    observed: &ObservedState,
    now: Timestamp,
) -> bool {
    let writer = AttestationWriter::new(ctx, attestor, observed);
    let Some(tail) = writer.load_tail().await else {
        return false;
    };
    if tail.needs_renewal(now) || writer.is_exchange_due(&tail) {
        return false;
    }
    let reports = evidence::fetch_reports(&observed.workload.pods).await;
    !chain::is_entry_due(
        Some(&tail),
        &evidence::attestation_content(observed, reports),
        now,
    )
}

/// Writes an attestation if one is due, and returns the `Attested` condition. Returns `None` in a
/// terminating namespace.
pub async fn attest(
    ctx: &Context,
    attestor: &Attestor,
    observed: &ObservedState,
    now: Timestamp,
) -> Option<ConditionDraft> {
    if observed.blockers.namespace_terminating {
        // No objects can be created, and the ConfigMap is deleted with the namespace.
        return None;
    }
    let writer = AttestationWriter::new(ctx, attestor, observed);
    Some(match writer.attest(now).await {
        Ok(()) => ConditionDraft::new(
            conditions::ATTESTED,
            true,
            reasons::AS_SPECIFIED,
            format!(
                "signed attestations are stored in ConfigMap {}",
                writer.config_map.name
            ),
        ),
        Err(error) => {
            let message = format_error(&error);
            tracing::warn!(store = %writer.name, namespace = %writer.namespace, error = message, "failed to write a residency attestation");
            let reason = if error.is::<ForeignConfigMapError>() {
                reasons::NAME_TAKEN
            } else {
                reasons::NOT_ATTESTED
            };
            ConditionDraft::new(conditions::ATTESTED, false, reason, message)
        }
    })
}

/// Writes the attestation of one store during one reconciliation.
struct AttestationWriter<'a> {
    ctx: &'a Context,
    attestor: &'a Attestor,
    observed: &'a ObservedState,
    namespace: String,
    name: String,
    config_map: EnvelopeConfigMap,
    exchange: Option<Exchange<'a>>,
}

impl<'a> AttestationWriter<'a> {
    fn new(ctx: &'a Context, attestor: &'a Attestor, observed: &'a ObservedState) -> Self {
        let name = observed.store.name_any();
        let namespace = observed.store.namespace().unwrap_or_default();
        Self {
            ctx,
            attestor,
            observed,
            exchange: Exchange::new(observed),
            config_map: EnvelopeConfigMap {
                api: Api::namespaced(ctx.client.clone(), &namespace),
                name: names::attestations(&name),
                owner_label: (labels::ATTESTATIONS_OF, name.clone()),
            },
            namespace,
            name,
        }
    }

    fn key(&self) -> (String, String) {
        (self.namespace.clone(), self.name.clone())
    }

    /// Returns the last entry of the chain. Reads and verifies it if this process has not seen it.
    async fn load_tail(&self) -> Option<ChainTail> {
        if let Some(tail) = self.attestor.with_tails(|t| t.get(&self.key()).cloned()) {
            return Some(tail);
        }
        let load = || {
            Box::pin(keyring::load_or_create(
                &self.ctx.client,
                &self.ctx.namespace,
            ))
        };
        let keyring = self
            .attestor
            .startup_keyring
            .get_or_try_init(load)
            .await
            .ok()?;
        let stored = self.config_map.read("store").await.ok()?;
        let tail = find_resume_point(stored.as_ref(), None, keyring).tail?;
        self.attestor
            .with_tails(|t| t.insert(self.key(), tail.clone()));
        Some(tail)
    }

    /// Collects the evidence and appends an attestation if one is due. Retries once after a
    /// concurrent write.
    async fn attest(&self, now: Timestamp) -> anyhow::Result<()> {
        let reports = evidence::fetch_reports(&self.observed.workload.pods).await;
        let content = evidence::attestation_content(self.observed, reports);
        // The cached tail lets most reconciliations skip reading the ConfigMap and the keys.
        let last = self.attestor.with_tails(|t| t.get(&self.key()).cloned());
        if last.is_some_and(|last| {
            !chain::is_entry_due(Some(&last), &content, now) && !self.is_exchange_due(&last)
        }) {
            return Ok(());
        }
        let keyring = keyring::load_or_create(&self.ctx.client, &self.ctx.namespace).await?;
        match self.append(&keyring, &content, now).await {
            Err(error) if is_concurrent_write(&error) => {
                self.append(&keyring, &content, now).await?;
            }
            result => result?,
        }
        let tail = self.attestor.with_tails(|t| t.get(&self.key()).cloned());
        if let (Some(exchange), Some(tail)) = (&self.exchange, tail) {
            let result = Box::pin(exchange.run(self.ctx, &self.config_map, &tail)).await;
            result.context("failed to exchange attestations with the other clusters")?;
            let fingerprint = exchange.fingerprint(&tail);
            lock(&self.attestor.exchanged).insert(self.key(), fingerprint);
        }
        Ok(())
    }

    fn is_exchange_due(&self, tail: &ChainTail) -> bool {
        let fingerprint = self.exchange.as_ref().map(|e| e.fingerprint(tail));
        fingerprint.is_some_and(|f| lock(&self.attestor.exchanged).get(&self.key()) != Some(&f))
    }

    /// Appends an entry if one is due according to the stored chain.
    async fn append(
        &self,
        keyring: &Keyring,
        content: &AttestationContent,
        now: Timestamp,
    ) -> anyhow::Result<()> {
        let stored = self.config_map.read("store").await?;
        let remembered = self.attestor.with_tails(|t| t.get(&self.key()).cloned());
        let ResumePoint {
            tail,
            note,
            discard_stored,
            warn: warning,
        } = find_resume_point(stored.as_ref(), remembered, keyring);
        if note.is_none() && !chain::is_entry_due(tail.as_ref(), content, now) {
            // Another operator process, usually the previous leader, has already written this
            // attestation.
            if let Some(tail) = tail {
                self.attestor.with_tails(|t| t.insert(self.key(), tail));
            }
            return Ok(());
        }
        let (signer, missing_key_note) = match tail.as_ref().map(|t| t.next_key_id.as_str()) {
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
        let next_key = (signer.public_key() != keyring.current().public_key())
            .then(|| NamedKey::from(&keyring.current().public_key()));
        let warnings: Vec<String> = [
            warning.then(|| note.clone()).flatten(),
            missing_key_note.clone(),
        ]
        .into_iter()
        .flatten()
        .collect();
        let notes: Vec<String> = [note, missing_key_note].into_iter().flatten().collect();
        let metadata = StatementMetadata {
            program: concat!("domicile ", env!("CARGO_PKG_VERSION")).to_owned(),
            operator: self.ctx.identity.clone(),
            store: StoreRef {
                namespace: self.namespace.clone(),
                name: self.name.clone(),
                uid: self.observed.store.uid().unwrap_or_default(),
            },
            observed_at: now,
        };
        let note = (!notes.is_empty()).then(|| notes.join("; "));
        let mut statement =
            chain::next_statement(tail.as_ref(), content.clone(), metadata, note, next_key);
        if let Some(exchange) = &self.exchange {
            statement.received = exchange.received_entries();
        }
        let envelope = signer.sign(&statement)?;
        let tail = ChainTail::from_entry(tail.as_ref(), &envelope, &statement)?;
        self.write_entry(
            stored.as_ref(),
            discard_stored,
            &envelope,
            &signer.public_key(),
            &tail,
        )
        .await?;
        // The log holds a second copy of the hash, which lets an auditor detect a truncated chain.
        // Auditors filter the log by this exact message (docs/residency/attestations.md): do not reword it.
        tracing::info!(
            store = %self.name, namespace = %self.namespace, sequence = tail.sequence, hash = %tail.hash,
            verdict = %content.verdict, "attested"
        );
        self.attestor.with_tails(|t| t.insert(self.key(), tail));
        for warning in warnings {
            self.warn_chain_broken(warning).await;
        }
        Ok(())
    }

    /// Adds `envelope` (a signed attestation) to the ConfigMap. With `discard_stored`, all earlier
    /// entries are removed.
    async fn write_entry(
        &self,
        stored: Option<&StoredEnvelopes>,
        discard_stored: bool,
        envelope: &Envelope,
        key: &PublicKey,
        tail: &ChainTail,
    ) -> anyhow::Result<()> {
        let text = serde_json::to_string(envelope)?;
        let mut data = append_patch(stored, discard_stored, entry_key(tail.sequence), text, key);
        if !self.observed.store.spec.is_multi_cluster()
            && stored.is_some_and(|stored| stored.remote_entries.is_some())
        {
            data.insert(REMOTE_ENTRIES_KEY.to_owned(), serde_json::Value::Null);
        }
        self.config_map.write(stored, data).await
    }

    /// Logs a broken chain and emits a warning event.
    async fn warn_chain_broken(&self, message: String) {
        tracing::warn!(store = %self.name, namespace = %self.namespace, error = message, "the attestation chain is broken");
        let event = Event {
            type_: EventType::Warning,
            reason: event_reasons::ATTESTATIONS_BROKEN.to_owned(),
            note: Some(truncate_note(&message)),
            action: "Attest".to_owned(),
            secondary: None,
        };
        let reference = self.observed.store.object_ref(&());
        let result = call_api(
            "create the event",
            self.ctx.recorder.publish(&event, &reference),
        )
        .await;
        if let Err(error) = result {
            tracing::warn!(store = %self.name, namespace = %self.namespace, error = format_error(&error), "failed to record a \
                 Kubernetes event");
        }
    }
}
