//! Reads and writes one Secret of a key set. Every write is conditional on the version that was
//! read. An entry that is not a valid key is never replicated.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{DeleteParams, PostParams, Preconditions};
use kube::{Api, ResourceExt};

use super::key_set::KeySet;
use crate::common::context::{Context, call_api};
use domicile_api::labels;
use domicile_coordination::keys::{AcceptedLoss, KeyId, KeyStatus, Keys, SecretKind};
use domicile_ledger::key_fingerprint;

const LOSS_ANNOTATIONS: [&str; 3] = [
    labels::ACCEPT_LOST_KEYS,
    labels::KEYS_LOST_AT,
    labels::LOST_DAYS,
];

pub(super) fn identify((name, key): (&String, &ByteString)) -> (KeyId, Vec<u8>) {
    let (name, fingerprint) = (name.clone(), key_fingerprint(&key.0));
    (KeyId { name, fingerprint }, key.0.clone())
}

pub(super) fn parse_accepted_loss(annotations: &BTreeMap<String, String>) -> Option<AcceptedLoss> {
    let (_, at) = annotations.get(labels::ACCEPT_LOST_KEYS)?.split_once('@')?;
    let mut annotations = annotations.clone();
    annotations.retain(|name, _| LOSS_ANNOTATIONS.contains(&name.as_str()));
    Some(AcceptedLoss {
        at: at.parse().ok()?,
        annotations,
    })
}

pub(super) struct KeySecret<'a> {
    api: Api<Secret>,
    set: &'a KeySet<'a>,
    kind: SecretKind,
    pub existing: Option<Secret>,
    /// The valid entries.
    pub keys: Keys,
}

impl<'a> KeySecret<'a> {
    pub async fn read(
        ctx: &Context,
        set: &'a KeySet<'a>,
        kind: SecretKind,
    ) -> anyhow::Result<Self> {
        let (namespace, name) = (
            set.store.namespace().unwrap_or_default(),
            set.secret_name(kind),
        );
        let api: Api<Secret> = Api::namespaced(ctx.client.clone(), &namespace);
        let existing = call_api("get a Secret with encryption keys", api.get_opt(&name)).await?;
        let existing = existing.filter(|_| !set.is_name_reused());
        let mut keys = Keys::new();
        if let Some(secret) = &existing {
            set.check_ownership(kind, secret)?;
            let entries = secret.data.iter().flatten();
            keys.extend(
                entries
                    .filter(|(name, key)| set.is_valid_key(name, &key.0))
                    .map(identify),
            );
        }
        Ok(Self {
            api,
            set,
            kind,
            existing,
            keys,
        })
    }

    /// Replaces the valid entries with `keys`, and returns whether the Secret changed. A corrupt
    /// entry may hold most of a key, so it is deleted when its name is destroyed.
    pub async fn write(
        &self,
        keys: Keys,
        status: &KeyStatus,
        destroyed: &BTreeSet<String>,
        loss: Option<&AcceptedLoss>,
    ) -> anyhow::Result<bool> {
        let mut secret = match &self.existing {
            Some(existing) => existing.clone(),
            None if keys.is_empty() => return Ok(false),
            None => self.set.new_secret(self.kind)?,
        };
        let mut data = secret.data.take().unwrap_or_default();
        for key in self.keys.keys() {
            data.remove(&key.name);
        }
        data.retain(|name, _| !destroyed.contains(name) && !status.has_tombstone(name));
        data.extend(
            keys.into_iter()
                .map(|(key, material)| (key.name, ByteString(material))),
        );
        secret.data = Some(data).filter(|data| !data.is_empty());
        if let Some(loss) = loss {
            let annotations = secret.annotations_mut();
            annotations.retain(|name, _| !LOSS_ANNOTATIONS.contains(&name.as_str()));
            annotations.extend(loss.annotations.clone());
        }
        if self.existing.as_ref() == Some(&secret) {
            return Ok(false);
        }

        let (name, params) = (secret.name_any(), PostParams::default());
        let action = "write a Secret with encryption keys";
        if self.existing.is_none() {
            call_api(action, self.api.create(&params, &secret)).await?;
        } else if secret.data.is_some() {
            call_api(action, self.api.replace(&name, &params, &secret)).await?;
        } else {
            let params = DeleteParams::default().preconditions(Preconditions {
                uid: secret.uid(),
                resource_version: secret.resource_version(),
            });
            call_api(
                "delete a Secret with encryption keys",
                self.api.delete(&name, &params),
            )
            .await?;
        }
        let keys = secret.data.as_ref().map_or(0, BTreeMap::len);
        tracing::info!(
            namespace = secret.namespace(),
            secret = name,
            keys,
            "updated replicated encryption keys"
        );
        Ok(true)
    }
}
