//! Escrows keys in the bucket, encrypted for `spec.backup.recoveryRecipient`.
//!
//! The escrow holds the backup keys, and the keys of the workflows whose ledger is in the store.
//! After the loss of the Kubernetes cluster, they allow an administrator to decrypt the backups and
//! execute the requests in them. Each key is uploaded before anything that it decrypts. A key is
//! never deleted because its Secret was lost, since that is when the escrowed copy is needed.

use std::collections::{BTreeMap, BTreeSet};

use domicile_api::{RightsWorkflow, names};
use domicile_backup::bucket::Bucket;
use domicile_backup::layout::{self, KEYS, WORKFLOW_KEYS};
use domicile_backup::retention;
use domicile_shared::sealing::{public_half, seal};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use sha2::{Digest as _, Sha256};

use super::keys::BackupKeys;
use crate::common::context::bounded;
use crate::common::owned_objects::OwnedObjects;
use crate::workflow::keys::{EPOCH, HASH};
use crate::workflow::lost_keys::word_of;

/// The cached state of the escrowed keys in a bucket.
#[derive(Default)]
pub struct Safe {
    /// The object names of the escrowed keys, or `None` before the first listing.
    there: Option<BTreeSet<String>>,
    /// The recipient for which the keys were last encrypted.
    recipient: Option<String>,
}

/// The current contents of a workflow's key Secret.
pub struct OfWorkflow {
    name: String,
    /// Identifies the Secret, because the replacement of a lost Secret has different keys.
    set: String,
    keys: BTreeMap<String, Vec<u8>>,
    /// Whether keys that the workflow needs are missing.
    lacks: bool,
}

impl OfWorkflow {
    /// Returns `None` if the Secret has no hash key, which means that it is still incomplete.
    fn new(workflow: &RightsWorkflow, secret: Secret) -> Option<Self> {
        let keys = secret.data.unwrap_or_default().into_iter();
        let keys: BTreeMap<String, Vec<u8>> = keys.map(|(name, key)| (name, key.0)).collect();
        let digest = Sha256::digest(keys.get(HASH)?);
        let set = digest.iter().take(4).map(|byte| format!("{byte:02x}"));
        Some(Self {
            name: workflow.name_any(),
            set: set.collect(),
            keys,
            lacks: word_of(workflow).is_some(),
        })
    }
}

/// Reads the keys of the workflows whose ledger is in the store.
pub async fn of_workflows(
    owned: &OwnedObjects<'_>,
    workflows: &[std::sync::Arc<RightsWorkflow>],
) -> anyhow::Result<Vec<OfWorkflow>> {
    let mut all = Vec::new();
    for workflow in workflows {
        let here = workflow.namespace().as_deref() == Some(owned.namespace());
        // The keys of a shadow workflow are deleted with it and need no escrow.
        if !here || workflow.spec.ledger_ref.name != owned.name() || workflow.is_twin() {
            continue;
        }
        let name = names::rights::keys(&workflow.name_any());
        let secrets = owned.secrets();
        let found = bounded("get the workflow's keys Secret", secrets.get_opt(&name)).await?;
        all.extend(found.and_then(|secret| OfWorkflow::new(workflow, secret)));
    }
    Ok(all)
}

impl Safe {
    /// Replaces the cached object names with those of a full listing.
    pub fn found(&mut self, names: BTreeSet<String>) {
        self.there = Some(names);
    }

    /// Uploads every key that is not yet escrowed for `recipient`.
    ///
    /// Returns an error message if the recipient is invalid or a bucket request fails.
    pub async fn keep(
        &mut self,
        bucket: &Bucket,
        recipient: Option<&str>,
        keys: &BackupKeys,
        workflows: &[OfWorkflow],
    ) -> Result<(), String> {
        let Some(recipient) = recipient else {
            self.recipient = None;
            return Ok(());
        };
        if self.there.is_none() {
            let mut there = BTreeSet::new();
            for under in [KEYS, WORKFLOW_KEYS] {
                let found = bucket.list(under, "").await;
                let found =
                    found.map_err(|e| format!("failed to list recovery keys: {}", e.detail))?;
                there.extend(found.into_iter().map(|object| object.name));
            }
            self.there = Some(there);
        }
        let there = self.there.get_or_insert_default();
        // Existing objects may be encrypted for a different recipient.
        let same = self.recipient.as_deref() == Some(recipient);
        let wanted = of_backups(keys)?.into_iter().chain(of_all(workflows));
        for (name, key) in wanted {
            if same && there.contains(&name) {
                continue;
            }
            let sealed = seal(recipient, key)
                .map_err(|why| format!("spec.backup.recoveryRecipient: {why}"))?;
            let uploaded = bucket.put(&name, sealed).await;
            uploaded.map_err(|e| format!("failed to upload recovery keys: {}", e.detail))?;
            there.insert(name);
        }
        self.recipient = Some(recipient.to_owned());
        Ok(())
    }

    /// Deletes the escrowed keys that no object written since `oldest` needs, and the request keys
    /// that their workflow has destroyed.
    pub async fn expire(
        &mut self,
        bucket: &Bucket,
        workflows: &[OfWorkflow],
        oldest: Option<Timestamp>,
    ) -> Result<(), String> {
        let Some(there) = &mut self.there else {
            return Ok(());
        };
        let gone = expired(there, workflows, oldest);
        if !gone.is_empty() {
            let deleted = bucket.delete(&gone).await;
            deleted.map_err(|e| format!("failed to delete expired recovery keys: {}", e.detail))?;
            there.retain(|name| !gone.contains(name));
        }
        Ok(())
    }
}

fn of_backups(keys: &BackupKeys) -> Result<BTreeMap<String, &[u8]>, String> {
    let mut all = BTreeMap::new();
    for (day, private) in keys.all() {
        let text = std::str::from_utf8(private).map_err(|e| e.to_string())?;
        all.insert(layout::key(day, &public_half(text)?), private);
    }
    Ok(all)
}

fn of_all(workflows: &[OfWorkflow]) -> impl Iterator<Item = (String, &[u8])> {
    workflows.iter().flat_map(|of| {
        let all = of.keys.iter();
        all.map(|(name, key)| {
            let name = layout::workflow_key(&of.name, &of.set, name);
            (name, key.as_slice())
        })
    })
}

fn expired(
    there: &BTreeSet<String>,
    workflows: &[OfWorkflow],
    oldest: Option<Timestamp>,
) -> Vec<String> {
    let days = there.iter().filter_map(|name| layout::key_day(name));
    let days: BTreeSet<&str> = days.collect();
    let days = oldest.map(|oldest| retention::expired(days.into_iter(), oldest));
    let days: BTreeSet<&str> = days.into_iter().flatten().collect();
    let first = oldest.map(retention::day);
    let goes = |name: &&String| {
        if let Some(day) = layout::key_day(name) {
            return days.contains(day);
        }
        let Some((workflow, set, key)) = layout::workflow_key_parts(name) else {
            return false;
        };
        let Some(day) = key.strip_prefix(EPOCH) else {
            return false;
        };
        match workflows
            .iter()
            .find(|of| of.name == workflow && of.set == set)
        {
            // The workflow destroyed the key, so no copy may reveal the data subjects of that day's
            // requests.
            Some(of) => !of.lacks && !of.keys.contains_key(key),
            // The Secret or the workflow was lost. Keep the key while a backup may contain requests
            // of that day.
            None => first.as_deref().is_some_and(|first| day < first),
        }
    };
    there.iter().filter(goes).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_goes_when_it_was_destroyed_and_not_when_it_was_lost() {
        let of = |set: &str, lacks: bool| OfWorkflow {
            name: "readers".into(),
            set: set.into(),
            keys: [(HASH, 1), ("epoch-2026-11-22", 2)]
                .map(|(name, key)| (name.to_owned(), vec![key]))
                .into(),
            lacks,
        };
        let name = |key: &str| layout::workflow_key("readers", "a", key);
        let there: BTreeSet<String> = [
            name(HASH),
            name("epoch-2026-11-20"),
            name("epoch-2026-11-22"),
            "keys/2026-11-18.x.age".to_owned(),
            "keys/2026-11-19.x.age".to_owned(),
            "keys/2026-11-20.x.age".to_owned(),
        ]
        .into();
        let oldest = Some("2026-11-20T01:00:00Z".parse().unwrap());
        let gone = |workflows: &[OfWorkflow], oldest| expired(&there, workflows, oldest);
        assert_eq!(gone(&[of("a", false)], None), [name("epoch-2026-11-20")]);
        assert!(gone(&[of("a", true)], None).is_empty(), "some are lost");
        assert!(gone(&[of("b", false)], None).is_empty(), "all were lost");
        assert_eq!(gone(&[], oldest), ["keys/2026-11-18.x.age"]);
        let later = Some("2026-11-21T01:00:00Z".parse().unwrap());
        assert!(gone(&[], later).contains(&name("epoch-2026-11-20")));
    }
}
