//! Exchanges the latest attestations between the Kubernetes clusters of a store, so that an export
//! from any cluster covers all of them.
//!
//! Each operator declares its latest entry in the coordination database, and copies the others'
//! entries into its own ConfigMap. Receiving an entry never causes a new one, so the clusters do
//! not trigger each other's writes.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use serde::Deserialize as _;
use serde_json::{Map, Value};

use crate::common::context::Context;
use crate::common::envelopes::{EnvelopeConfigMap, REMOTE_ENTRIES_KEY};
use crate::coordination;
use crate::store::observed_state::ObservedState;
use domicile_api::PrivacyDataStore;
use domicile_rules::residency::attestation::chain::{ChainTail, MAX_CHAIN_BYTES};
use domicile_rules::residency::attestation::signing::json_digest;
use domicile_rules::residency::attestation::{PublishedEntry, ReceivedEntry};

const RECORD: &str = "attestation";
/// The part of a ConfigMap that the local chain leaves free.
const MAX_REMOTE_BYTES: usize = (1 << 20) - MAX_CHAIN_BYTES - REMOTE_ENTRIES_KEY.len();

pub(super) struct Exchange<'a> {
    store: &'a PrivacyDataStore,
    /// The other clusters' entries. They stay unparsed, because a later release may extend them.
    remote: BTreeMap<String, Value>,
}

impl<'a> Exchange<'a> {
    /// Returns `None` for a single-cluster store, and while the other clusters' state is unknown.
    /// The entries that were copied earlier then stay in the ConfigMap.
    pub(super) fn new(observed: &'a ObservedState) -> Option<Self> {
        let view = observed.clusters.as_ref().ok();
        let view = view.filter(|view| view.is_multi_cluster())?;
        let mut remote = view.declarations(RECORD).ok()?;
        remote.remove(view.local());
        let store = &observed.store;
        Some(Self { store, remote })
    }

    /// Returns a value that changes whenever [`Self::run`] must run again.
    pub(super) fn fingerprint(&self, tail: &ChainTail) -> String {
        json_digest(&(&self.store.metadata.uid, &tail.hash, &self.remote))
    }

    /// Returns the references to the other clusters' entries, for the next local entry.
    pub(super) fn received_entries(&self) -> BTreeMap<String, ReceivedEntry> {
        let to_reference = |(cluster, value): (&String, &Value)| {
            let entry = PublishedEntry::deserialize(value).ok()?.entry;
            let received = ReceivedEntry {
                hash: entry.hash().ok()?,
                observed_at: entry.read_unverified().ok()?.observed_at,
            };
            Some((cluster.clone(), received))
        };
        self.remote.iter().filter_map(to_reference).collect()
    }

    /// Publishes the local entry that `tail` describes, and stores the other clusters' entries.
    pub(super) async fn run(
        &self,
        ctx: &Context,
        config_map: &EnvelopeConfigMap,
        tail: &ChainTail,
    ) -> anyhow::Result<()> {
        let stored = config_map.read("store").await?;
        let stored =
            stored.with_context(|| format!("ConfigMap {} was deleted", config_map.name))?;
        let local = serde_json::to_value(stored.published_entry(tail)?)?;
        coordination::poll::keep_declared(ctx, self.store, RECORD, local);

        let text = serde_json::to_string(&self.remote)?;
        ensure!(
            text.len() <= MAX_REMOTE_BYTES,
            "their entries exceed {MAX_REMOTE_BYTES} bytes; export the attestations in each cluster"
        );
        if stored.remote_entries.as_ref() != Some(&text) {
            let data = Map::from_iter([(REMOTE_ENTRIES_KEY.to_owned(), text.into())]);
            config_map.write(Some(&stored), data).await?;
        }
        Ok(())
    }
}
