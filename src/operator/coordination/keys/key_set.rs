//! Describes a key set in the local cluster: the cluster's role, and the names, owners and valid
//! entries of the set's Secrets. This module is pure.

use anyhow::{Context as _, ensure};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use serde_json::from_value;

use super::is_replicated;
use crate::common::key_names::{HASH_KEY, KEY_LEN, parse_daily_key_name};
use crate::common::metadata::{DESK, store_metadata, workflow_metadata};
use domicile_api::{PrivacyDataStore, RightsWorkflow, labels, names};
use domicile_coordination::keys::{KeySetId, Role, SecretKind};
use domicile_shared::encryption::Keyring;

pub struct KeySet<'a> {
    pub(super) store: &'a PrivacyDataStore,
    pub(super) id: KeySetId,
    pub(super) workflow: Option<&'a RightsWorkflow>,
    pub(super) role: Role,
}

impl<'a> KeySet<'a> {
    /// `workflow` is the local workflow that `id` names, if it exists.
    #[must_use]
    pub fn new(
        store: &'a PrivacyDataStore,
        id: KeySetId,
        workflow: Option<&'a RightsWorkflow>,
    ) -> Self {
        let replicated = workflow.filter(|workflow| is_replicated(workflow, store));
        let participates = match id {
            // Even without `spec.backup`, so that any cluster can restore the store alone.
            KeySetId::Backup => true,
            KeySetId::Requests(_) => replicated.is_some(),
            KeySetId::Cookies(_) => replicated.is_some_and(|workflow| workflow.spec.desk.is_some()),
        };
        let role = if participates {
            Role::Participant
        } else {
            Role::Bystander
        };
        Self {
            store,
            id,
            workflow,
            role,
        }
    }

    /// Returns whether the Secrets belong to a workflow of the same name with another ledger.
    pub(super) fn is_name_reused(&self) -> bool {
        self.workflow.is_some_and(|workflow| {
            workflow.spec.ledger_ref.name != self.store.name_any() || workflow.is_shadow()
        })
    }

    pub(super) fn secret_name(&self, kind: SecretKind) -> String {
        let name = self.id.secret_name(&self.store.name_any());
        match kind {
            SecretKind::Mounted => name,
            SecretKind::Staged => names::staged_keys(&name),
        }
    }

    /// Returns an empty Secret. The backup keys and the request keys outlive their owner.
    pub fn new_secret(&self, kind: SecretKind) -> anyhow::Result<Secret> {
        let name = self.secret_name(kind);
        let owner = self.workflow.context("the workflow does not exist");
        let metadata = match self.id {
            KeySetId::Backup => store_metadata(self.store, &name, &[]),
            KeySetId::Requests(_) => workflow_metadata(owner?, &name, None),
            KeySetId::Cookies(_) => workflow_metadata(owner?, &name, Some(DESK)),
        };
        let mut secret = Secret {
            metadata: from_value(metadata)?,
            ..Secret::default()
        };
        if kind == SecretKind::Mounted && !matches!(self.id, KeySetId::Cookies(_)) {
            secret.metadata.owner_references = None;
        }
        Ok(secret)
    }

    /// Fails for a Secret that only has the same name. Its content must not leave the cluster.
    pub fn check_ownership(&self, kind: SecretKind, secret: &Secret) -> anyhow::Result<()> {
        let (name, store) = (secret.name_any(), self.store.name_any());
        let owner = match (self.id.workflow(), kind) {
            (Some(workflow), _) => (labels::WORKFLOW, workflow),
            (None, SecretKind::Staged) => (labels::STORE, store.as_str()),
            // A user may have copied the backup keys from another cluster, without labels.
            (None, SecretKind::Mounted) => {
                ensure!(
                    secret.owner_references().is_empty(),
                    "Secret {name} is owned by another resource and cannot hold the backup keys; use a different store name, or delete \
                     the Secret if it is not needed"
                );
                return Ok(());
            }
        };
        for (label, value) in [owner, (labels::MANAGED_BY, labels::MANAGED_BY_VALUE)] {
            ensure!(
                secret
                    .labels()
                    .get(label)
                    .is_some_and(|found| found == value),
                "Secret {name} lacks the label {label}={value}; add the label if the Secret holds encryption keys of Domicile, or \
                 delete the Secret if it is not needed"
            );
        }
        Ok(())
    }

    pub(super) fn is_valid_key(&self, name: &str, key: &[u8]) -> bool {
        match self.id {
            KeySetId::Backup => {
                std::str::from_utf8(key).is_ok_and(|key| Keyring::new([key]).is_ok())
            }
            _ => key.len() == KEY_LEN && (name == HASH_KEY || parse_daily_key_name(name).is_some()),
        }
    }
}
