//! Stores a sequence of signed documents in a ConfigMap. The ConfigMap outlives the resource that
//! the documents describe.
//!
//! An *envelope* is one JSON document with the operator's signature. Envelopes hold attestations of
//! where a database's data was stored, reports of failover drills, or checkpoints of an audit log.
//!
//! Each envelope is stored under its sequence number, next to the public keys that verify it. Every
//! write carries the `resourceVersion` that was read, so a concurrent write is never overwritten.

use std::collections::BTreeMap;

use anyhow::Context as _;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use serde_json::{Map, Value, json};

use super::context::call_api;
use super::owned_objects::{is_already_exists, is_conflict, is_not_found};
use domicile_api::{labels, names};
use domicile_rules::residency::attestation::signing::{Envelope, PublicKey};

/// The ConfigMap key of the other clusters' latest attestations. It must not end in `.json`, which
/// marks an envelope of the local chain.
pub const REMOTE_ENTRIES_KEY: &str = "clusters";

/// Returns the ConfigMap key of an envelope. The keys sort in sequence order.
#[must_use]
pub fn entry_key(number: u64) -> String {
    format!("{number:012}.json")
}

/// The unparsed contents of a ConfigMap, with the version that was read.
#[derive(Clone, Debug, Default)]
pub struct StoredEnvelopes {
    uid: Option<String>,
    /// The `resourceVersion` of the ConfigMap.
    version: Option<String>,
    /// Envelopes as JSON, by ConfigMap key.
    pub(crate) entries: BTreeMap<String, String>,
    /// Public keys as PEM, by ConfigMap key.
    pub(crate) keys: BTreeMap<String, String>,
    /// The JSON under [`REMOTE_ENTRIES_KEY`].
    pub(crate) remote_entries: Option<String>,
}

/// The parsed contents of a ConfigMap.
pub struct ParsedEnvelopes {
    /// The envelopes, oldest first.
    pub envelopes: Vec<Envelope>,
    /// The public keys, by key ID.
    pub keys: BTreeMap<String, PublicKey>,
}

impl StoredEnvelopes {
    #[must_use]
    pub fn from_config_map(config_map: &ConfigMap) -> Self {
        let data = config_map.data.clone().unwrap_or_default();
        let (entries, rest): (BTreeMap<_, _>, BTreeMap<_, _>) =
            data.into_iter().partition(|(k, _)| k.ends_with(".json"));
        Self {
            uid: config_map.uid(),
            version: config_map.resource_version(),
            entries,
            remote_entries: rest.get(REMOTE_ENTRIES_KEY).cloned(),
            keys: rest
                .into_iter()
                .filter(|(k, _)| k.ends_with(".pem"))
                .collect(),
        }
    }

    /// Parses all envelopes and public keys, without verifying any signature.
    pub fn parse(&self) -> anyhow::Result<ParsedEnvelopes> {
        let mut envelopes = Vec::new();
        for (key, text) in &self.entries {
            envelopes.push(serde_json::from_str(text).with_context(|| key.clone())?);
        }
        let mut keys = BTreeMap::new();
        for (key, text) in &self.keys {
            let public = PublicKey::from_pem(text).with_context(|| key.clone())?;
            keys.insert(public.id(), public);
        }
        Ok(ParsedEnvelopes { envelopes, keys })
    }

    /// Returns the bytes needed for a new envelope, plus everything in the ConfigMap that is not an
    /// envelope.
    #[must_use]
    pub fn bytes_needed(&self, key: &str, text: &str, signer: &PublicKey) -> usize {
        let keys: usize = self.keys.iter().map(|(k, t)| k.len() + t.len()).sum();
        key.len() + text.len() + keys + signer.to_pem().len() + 128
    }

    /// Returns a merge patch for the ConfigMap's data that removes the `prune_count` oldest
    /// envelopes, adds one, and keeps only the public keys that are still in use.
    #[must_use]
    pub fn append_patch(
        &self,
        prune_count: usize,
        key: String,
        text: String,
        signer: &PublicKey,
    ) -> Map<String, Value> {
        let mut data = Map::new();
        for key in self.entries.keys().take(prune_count) {
            data.insert(key.clone(), Value::Null);
        }
        let remaining = self.entries.values().skip(prune_count);
        let used: Vec<String> = remaining
            .filter_map(|text| serde_json::from_str::<Envelope>(text).ok())
            .map(|e| format!("{}.pem", e.keyid()))
            .collect();
        for key in self.keys.keys().filter(|key| !used.contains(key)) {
            data.insert(key.clone(), Value::Null);
        }
        data.insert(
            format!("{}.pem", signer.id()),
            Value::String(signer.to_pem()),
        );
        data.insert(key, Value::String(text));
        data
    }
}

/// The ConfigMap that holds one chain of envelopes.
pub struct EnvelopeConfigMap {
    pub api: Api<ConfigMap>,
    pub name: String,
    /// The name and value of the label that identifies the owner. A ConfigMap without it is not
    /// used.
    pub owner_label: (&'static str, String),
}

/// A ConfigMap with the required name exists but belongs to another owner.
#[derive(Debug, thiserror::Error)]
#[error(
    "ConfigMap {name} already exists and does not belong to this {owner}: use another name for the {owner}, or delete the ConfigMap \
     if it is not needed"
)]
pub struct ForeignConfigMapError {
    name: String,
    owner: &'static str,
}

impl EnvelopeConfigMap {
    /// Reads the ConfigMap, if it exists.
    ///
    /// Fails with [`ForeignConfigMapError`] if it lacks the owner label. `owner` is the noun for
    /// the owning resource in that error.
    pub async fn read(&self, owner: &'static str) -> anyhow::Result<Option<StoredEnvelopes>> {
        let config_map = call_api(
            "read the ConfigMap of signed entries",
            self.api.get_opt(&self.name),
        )
        .await?;
        let Some(config_map) = config_map else {
            return Ok(None);
        };
        if config_map.labels().get(self.owner_label.0) != Some(&self.owner_label.1) {
            let name = self.name.clone();
            return Err(ForeignConfigMapError { name, owner }.into());
        }
        Ok(Some(StoredEnvelopes::from_config_map(&config_map)))
    }

    /// Patches the data if the ConfigMap is unchanged since `stored` was read, or creates the
    /// ConfigMap if `stored` is `None`.
    ///
    /// If [`is_concurrent_write`] is true for the error, the caller should read and write again.
    pub async fn write(
        &self,
        stored: Option<&StoredEnvelopes>,
        data: Map<String, Value>,
    ) -> anyhow::Result<()> {
        let manager = Some(names::OPERATOR_FIELD_MANAGER.to_owned());
        let Some(stored) = stored else {
            let new = json!({
                "apiVersion": "v1", "kind": "ConfigMap",
                // No owner reference: the ConfigMap must remain available for audits after the
                // resource is deleted.
                "metadata": { "name": self.name, "labels": { labels::MANAGED_BY: labels::MANAGED_BY_VALUE, self.owner_label.0: self.owner_label.1 } },
                "data": data,
            });
            let new: ConfigMap = serde_json::from_value(new)?;
            let params = PostParams {
                field_manager: manager,
                ..PostParams::default()
            };
            call_api(
                "write the ConfigMap of signed entries",
                self.api.create(&params, &new),
            )
            .await?;
            return Ok(());
        };
        let patch = json!({
            "metadata": { "uid": stored.uid, "resourceVersion": stored.version }, "data": data,
        });
        let params = PatchParams {
            field_manager: manager,
            ..PatchParams::default()
        };
        let patch = Patch::Merge(patch);
        call_api(
            "write the ConfigMap of signed entries",
            self.api.patch(&self.name, &params, &patch),
        )
        .await?;
        Ok(())
    }
}

/// Returns whether another writer changed, created or deleted the ConfigMap between the read and
/// the write.
#[must_use]
pub fn is_concurrent_write(error: &anyhow::Error) -> bool {
    is_conflict(error) || is_already_exists(error) || is_not_found(error)
}
