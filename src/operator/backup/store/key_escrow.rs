//! Uploads copies of the encryption keys of a store to its backup bucket, and deletes them when
//! they expire. The copies (the *escrow*) are encrypted for an administrator's public key,
//! `spec.backup.recoveryRecipient`.
//!
//! The escrow holds the store's backup keys. It also holds the keys of each workflow whose ledger
//! is in the store. If the Kubernetes cluster is lost, an administrator needs these keys to decrypt
//! the backups and execute the requests in them.
//!
//! Each key is uploaded before anything that it decrypts. Losing a Secret does not delete the
//! escrowed copies of its keys, because that is when they are needed.
//!
//! The Secrets' annotations are uploaded too. Without them, a recovered cluster could not tell that
//! a restore lacks erasures or legal holds.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, anyhow, ensure};
use domicile_api::backup_location::BucketSeen;
use domicile_api::store_backup::Backup;
use domicile_api::{RightsWorkflow, labels, names};
use domicile_backup::bucket::BackupBucket;
use domicile_backup::layout::{self, KEYS_DIR, WORKFLOW_KEYS_DIR};
use domicile_backup::retention;
use domicile_coordination::keys::{KeySetId, KeyStatus};
use domicile_coordination::{ClusterView, RecordError};
use domicile_ledger::key_fingerprint;
use domicile_shared::encryption::{derive_public_key, encrypt};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use sha2::{Digest as _, Sha256};

use super::keys::BackupKeys;
use crate::common::context::call_api;
use crate::common::key_names::{DAILY_KEY_PREFIX, HASH_KEY};
use crate::common::owned_objects::OwnedObjects;
use crate::workflow::lost_keys::current_confirmation_code;

/// Each cluster's declaration of its key sets' identifiers, by the fingerprint of their hash key.
const SET_IDS_RECORD: &str = "escrow-sets";

/// The cached state of the escrowed keys in a bucket.
#[derive(Default)]
pub struct KeyEscrow {
    /// The object names of the escrowed keys, or `None` before the first listing.
    object_names: Option<BTreeSet<String>>,
    /// The recipient for which the keys were last encrypted.
    recipient: Option<String>,
    /// The last uploaded content of each annotations file, by object name.
    annotations: BTreeMap<String, String>,
}

/// The keys of the workflows whose ledger is in the store.
pub struct WorkflowKeys {
    local: Vec<WorkflowKeySet>,
    /// Set for a multi-cluster store, where a key that is missing locally may exist elsewhere.
    clusters: Option<ClusterView>,
}

impl WorkflowKeys {
    /// Lets a leader that does not run a workflow distinguish its current set from earlier ones.
    pub fn declare_set_ids(&self, view: &mut ClusterView) -> Result<(), RecordError> {
        let ids: BTreeMap<String, &String> = self
            .local
            .iter()
            .filter_map(|set| Some((key_fingerprint(set.keys.get(HASH_KEY)?), &set.set_id)))
            .collect();
        view.declare(SET_IDS_RECORD, &ids)
    }
}

/// Returns the identifier of the set that `keys` describes, if a cluster has declared it.
fn declared_set_id(view: &ClusterView, keys: &KeyStatus) -> Option<String> {
    let fingerprint = keys.fingerprints().remove(HASH_KEY)?;
    let declared = view
        .declarations::<BTreeMap<String, String>>(SET_IDS_RECORD)
        .ok()?;
    declared
        .into_values()
        .find_map(|mut ids| ids.remove(&fingerprint))
}

fn replicated_keys(view: &ClusterView, workflow: &str) -> Result<KeyStatus, RecordError> {
    KeyStatus::read(view, &KeySetId::Requests(workflow.to_owned()))
}

/// The current contents of a workflow's key Secret.
struct WorkflowKeySet {
    /// The workflow's name.
    name: String,
    /// Identifies the Secret, because the replacement of a lost Secret has different keys.
    set_id: String,
    keys: BTreeMap<String, Vec<u8>>,
    /// Whether keys that the workflow needs are missing.
    has_lost_keys: bool,
    /// The result of [`annotations_patch`].
    annotations: Option<(String, String)>,
}

impl WorkflowKeySet {
    /// Returns `None` if the Secret has no hash key (the key that hashes data subjects'
    /// identifiers), which means that the Secret is still incomplete.
    fn new(workflow: &RightsWorkflow, secret: Secret) -> Option<Self> {
        let annotations = annotations_patch(&secret);
        let keys: BTreeMap<String, Vec<u8>> = secret
            .data
            .unwrap_or_default()
            .into_iter()
            .map(|(name, key)| (name, key.0))
            .collect();
        let digest = Sha256::digest(keys.get(HASH_KEY)?);
        Some(Self {
            name: workflow.name_any(),
            set_id: hex::encode(&digest[..4]),
            keys,
            has_lost_keys: current_confirmation_code(workflow).is_some(),
            annotations,
        })
    }
}

/// Returns the object name and content of a merge patch that restores what the operator has
/// recorded in a key Secret's annotations, if anything.
fn annotations_patch(secret: &Secret) -> Option<(String, String)> {
    let mut recorded = secret.annotations().clone();
    recorded.retain(|name, _| [labels::LEDGER, labels::ERASURE_HISTORY].contains(&name.as_str()));
    let patch = serde_json::json!({ "metadata": { "annotations": recorded } });
    let name = layout::annotations_path(&secret.name_any());
    (!recorded.is_empty()).then(|| (name, patch.to_string()))
}

/// Reads the keys of the workflows whose ledger is in the store.
pub async fn read_workflow_keys(
    owned: &OwnedObjects<'_>,
    workflows: &[std::sync::Arc<RightsWorkflow>],
    view: &ClusterView,
) -> anyhow::Result<WorkflowKeys> {
    let mut key_sets = Vec::new();
    for workflow in workflows {
        let same_namespace = workflow.namespace().as_deref() == Some(owned.namespace());
        // The keys of a shadow workflow (a chaos test's temporary copy) are deleted with it and
        // need no escrow.
        if !same_namespace || workflow.spec.ledger_ref.name != owned.name() || workflow.is_shadow()
        {
            continue;
        }
        let name = names::rights::keys(&workflow.name_any());
        let secrets = owned.secrets();
        let existing = call_api("get the workflow's keys Secret", secrets.get_opt(&name)).await?;
        key_sets.extend(existing.and_then(|secret| WorkflowKeySet::new(workflow, secret)));
    }
    // A returning cluster must not escrow a key that was destroyed in its absence.
    for key_set in &mut key_sets {
        let replicated = replicated_keys(view, &key_set.name)?;
        key_set
            .keys
            .retain(|name, _| !replicated.is_destroyed(name));
    }
    Ok(WorkflowKeys {
        local: key_sets,
        clusters: view.is_multi_cluster().then(|| view.clone()),
    })
}

impl KeyEscrow {
    /// Replaces the cached object names with those of a full listing.
    pub fn set_listed(&mut self, names: BTreeSet<String>) {
        self.object_names = Some(names);
    }

    /// Returns the day of the oldest backup key in the bucket.
    #[must_use]
    pub fn oldest_day(&self) -> Option<&str> {
        let names = self.object_names.iter().flatten();
        names
            .filter_map(|name| layout::day_from_key_path(name))
            .min()
    }

    /// Returns for how many days an expired key can still be recovered from the bucket.
    ///
    /// The whole lock period counts, because a restarted operator uploads every key again, which
    /// starts a new lock. Soft delete begins only after that. Versioning adds nothing, because the
    /// operator deletes all versions.
    #[must_use]
    pub fn residue_days(&self, spec: &Backup, bucket: &BucketSeen) -> u32 {
        let is_empty = self.object_names.as_ref().is_some_and(BTreeSet::is_empty);
        if spec.recovery_recipient.is_none() && is_empty {
            return 0;
        }
        let days = |days: Option<i32>| days.map_or(0, i32::unsigned_abs);
        days(bucket.lock_days).saturating_add(days(bucket.soft_delete_days))
    }

    /// Uploads every key that is not yet escrowed for `recipient`.
    ///
    /// Fails if the recipient is invalid or a bucket request fails.
    pub async fn upload_missing(
        &mut self,
        bucket: &BackupBucket,
        recipient: Option<&str>,
        keys: &BackupKeys,
        workflows: &WorkflowKeys,
    ) -> anyhow::Result<()> {
        let Some(recipient) = recipient else {
            self.recipient = None;
            return Ok(());
        };
        if self.object_names.is_none() {
            let mut escrowed = BTreeSet::new();
            for prefix in [KEYS_DIR, WORKFLOW_KEYS_DIR] {
                let listed = bucket
                    .list(prefix, "")
                    .await
                    .map_err(|e| anyhow!("failed to list recovery keys: {}", e.detail))?;
                escrowed.extend(listed.into_iter().map(|object| object.name));
            }
            self.object_names = Some(escrowed);
        }
        let escrowed = self.object_names.get_or_insert_default();
        // Existing objects may be encrypted for a different recipient.
        let same_recipient = self.recipient.as_deref() == Some(recipient);
        let desired = backup_key_objects(keys)?
            .into_iter()
            .chain(workflow_key_objects(&workflows.local));
        for (name, key) in desired {
            if same_recipient && escrowed.contains(&name) {
                continue;
            }
            let encrypted = encrypt(recipient, key).context("spec.backup.recoveryRecipient")?;
            bucket
                .put(&name, encrypted)
                .await
                .map_err(|e| anyhow!("failed to upload recovery keys: {}", e.detail))?;
            escrowed.insert(name);
        }
        self.recipient = Some(recipient.to_owned());
        let of_workflows = workflows.local.iter().map(|set| set.annotations.clone());
        let patches = Vec::from_iter(
            of_workflows
                .chain([annotations_patch(keys.secret())])
                .flatten(),
        );
        for (name, patch) in patches {
            if self.annotations.get(&name) != Some(&patch) {
                bucket
                    .put(&name, patch.clone())
                    .await
                    .map_err(|e| anyhow!("failed to upload {name}: {}", e.detail))?;
                self.annotations.insert(name, patch);
            }
        }
        Ok(())
    }

    /// Deletes the escrowed keys that have expired. `oldest` is the upload time of the oldest
    /// retained backup object.
    ///
    /// - A backup key expires once no object written since `oldest` needs it.
    /// - A workflow's daily key expires once the workflow has destroyed it.
    /// - If the workflow or its Secret is gone, its daily keys from before the day of `oldest`
    ///   expire.
    pub async fn expire(
        &mut self,
        bucket: &BackupBucket,
        bucket_config: &BucketSeen,
        workflows: &WorkflowKeys,
        oldest: Option<Timestamp>,
    ) -> anyhow::Result<()> {
        let Some(escrowed) = &mut self.object_names else {
            return Ok(());
        };
        let expired_names = expired_objects(escrowed, workflows, oldest);
        if !expired_names.is_empty() {
            let remaining = bucket
                .delete(&expired_names)
                .await
                .map_err(|e| anyhow!("failed to delete expired recovery keys: {}", e.detail))?;
            escrowed.retain(|name| !expired_names.contains(name) || remaining.contains(name));
            for name in &remaining {
                let (objects, now) = (bucket.list(name, "").await?, Timestamp::now());
                ensure!(
                    objects
                        .iter()
                        .any(|o| may_be_locked(bucket_config, o.last_modified, now)),
                    "failed to delete the expired recovery key {name}, so expired data remains readable; remove any hold from the \
                     object, and check the permission to delete object versions"
                );
            }
        }
        Ok(())
    }
}

/// Returns whether the default lock explains why an object remains, with a day for clock skew.
/// `residue_days` accounts for no other cause.
fn may_be_locked(bucket: &BucketSeen, written: Timestamp, now: Timestamp) -> bool {
    bucket
        .lock_days
        .is_some_and(|days| written > retention::days_before(now, i64::from(days) + 1))
}

fn backup_key_objects(keys: &BackupKeys) -> anyhow::Result<BTreeMap<String, &[u8]>> {
    let mut objects = BTreeMap::new();
    for (day, private) in keys.private_keys_by_day() {
        let text = std::str::from_utf8(private)?;
        objects.insert(
            layout::daily_key_path(day, &derive_public_key(text)?),
            private,
        );
    }
    Ok(objects)
}

fn workflow_key_objects(workflows: &[WorkflowKeySet]) -> impl Iterator<Item = (String, &[u8])> {
    workflows.iter().flat_map(|key_set| {
        let entries = key_set.keys.iter();
        entries.map(|(name, key)| {
            let name = layout::workflow_key_path(&key_set.name, &key_set.set_id, name);
            (name, key.as_slice())
        })
    })
}

/// Returns the names of the escrowed objects that `KeyEscrow::expire` deletes.
fn expired_objects(
    escrowed: &BTreeSet<String>,
    workflows: &WorkflowKeys,
    oldest: Option<Timestamp>,
) -> Vec<String> {
    let days = escrowed
        .iter()
        .filter_map(|name| layout::day_from_key_path(name));
    let days: BTreeSet<&str> = days.collect();
    let days = oldest.map(|oldest| retention::expired_key_days(days.into_iter(), oldest));
    let days: BTreeSet<&str> = days.into_iter().flatten().collect();
    let first = oldest.map(retention::format_day);
    let is_expired = |name: &&String| {
        if let Some(day) = layout::day_from_key_path(name) {
            return days.contains(day);
        }
        let Some((workflow, set, key)) = layout::parse_workflow_key_path(name) else {
            return false;
        };
        let Some(day) = key.strip_prefix(DAILY_KEY_PREFIX) else {
            return false;
        };
        let predates_backups = first.as_deref().is_some_and(|first| day < first);
        let local = workflows.local.iter().find(|local| local.name == workflow);
        let same_set = local.filter(|local| local.set_id == set);
        if let Some(view) = &workflows.clusters {
            return replicated_keys(view, workflow).is_ok_and(|keys| {
                // The record describes only the current set, not one whose Secret was lost.
                let is_destroyed = keys.is_destroyed(key)
                    && declared_set_id(view, &keys).map_or(same_set.is_some(), |id| id == set);
                // A lost key stays registered while requests need it. A local key is unregistered
                // just after a reset of the record.
                let is_needed = keys.registered_names().any(|other| other == key)
                    || same_set.is_some_and(|local| local.keys.contains_key(key));
                !is_needed && (is_destroyed || predates_backups)
            });
        }
        match same_set {
            // The workflow destroyed the key, so no copy may reveal the data subjects of that day's
            // requests.
            Some(key_set) => !key_set.has_lost_keys && !key_set.keys.contains_key(key),
            // The Secret or the workflow was lost. Keep the key while a backup may contain requests
            // of that day.
            None => predates_backups,
        }
    };
    escrowed.iter().filter(is_expired).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expires_destroyed_keys_but_keeps_lost_ones() {
        let key_set = |set: &str, has_lost_keys: bool| WorkflowKeySet {
            name: "readers".into(),
            set_id: set.into(),
            keys: [(HASH_KEY, 1), ("epoch-2026-11-22", 2)]
                .map(|(name, key)| (name.to_owned(), vec![key]))
                .into(),
            has_lost_keys,
            annotations: None,
        };
        let name = |key: &str| layout::workflow_key_path("readers", "a", key);
        let escrowed: BTreeSet<String> = [
            name(HASH_KEY),
            name("epoch-2026-11-20"),
            name("epoch-2026-11-22"),
            "keys/2026-11-18.x.age".to_owned(),
            "keys/2026-11-19.x.age".to_owned(),
            "keys/2026-11-20.x.age".to_owned(),
        ]
        .into();
        let oldest = Some("2026-11-20T01:00:00Z".parse().unwrap());
        let expired_for = |local, oldest| {
            expired_objects(
                &escrowed,
                &WorkflowKeys {
                    local,
                    clusters: None,
                },
                oldest,
            )
        };
        assert_eq!(
            expired_for(vec![key_set("a", false)], None),
            [name("epoch-2026-11-20")]
        );
        assert!(
            expired_for(vec![key_set("a", true)], None).is_empty(),
            "some are lost"
        );
        assert!(
            expired_for(vec![key_set("b", false)], None).is_empty(),
            "all were lost"
        );
        assert_eq!(expired_for(vec![], oldest), ["keys/2026-11-18.x.age"]);
        let later = Some("2026-11-21T01:00:00Z".parse().unwrap());
        assert!(expired_for(vec![], later).contains(&name("epoch-2026-11-20")));
    }

    #[test]
    fn multi_cluster_store_keeps_lost_keys_and_those_of_an_earlier_set() {
        let (lost, earlier, destroyed) =
            ("epoch-2026-11-01", "epoch-2026-11-20", "epoch-2026-11-22");
        let store: domicile_api::PrivacyDataStore = serde_json::from_value(serde_json::json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
            "spec": {
                "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" },
                "clusters": [{ "name": "west", "placement": [] }, { "name": "east", "placement": [] }],
            },
        }))
        .unwrap();
        let hash = serde_json::json!({ "name": HASH_KEY, "fingerprint": key_fingerprint(&[1]) });
        let record = serde_json::json!({
            "active": [{ "name": lost, "fingerprint": "1" }, hash],
            "tombstones": [{ "name": destroyed, "fingerprint": "2" }, { "name": HASH_KEY, "fingerprint": "3" }],
            "clusters": { "west": { "mounted": [hash] }, "east": {} },
        });
        let mut view = ClusterView::local_only(&store);
        view.set_shared("keys/requests/readers", &record).unwrap();
        let path = |set: &str, key: &str| layout::workflow_key_path("readers", set, key);
        let expired = [path("a", "epoch-2026-11-02"), path("b", destroyed)];
        let mut escrowed = BTreeSet::from([
            path("a", earlier),
            path("a", destroyed),
            path("b", lost),
            path("b", "epoch-2026-11-23"),
        ]);
        escrowed.extend(expired.clone());
        let current = WorkflowKeySet {
            name: "readers".into(),
            set_id: "b".into(),
            keys: [(HASH_KEY.to_owned(), vec![1])].into(),
            has_lost_keys: true,
            annotations: None,
        };
        let oldest = Some("2026-11-10T01:00:00Z".parse().unwrap());
        let running = WorkflowKeys {
            local: vec![current],
            clusters: None,
        };
        running.declare_set_ids(&mut view).unwrap();
        for local in [running.local, vec![]] {
            let clusters = Some(view.clone());
            let workflows = WorkflowKeys { local, clusters };
            assert_eq!(expired_objects(&escrowed, &workflows, oldest), expired);
        }
    }

    #[test]
    fn locks_and_soft_delete_count_unless_the_escrow_is_known_to_be_unused() {
        let bucket = BucketSeen {
            lock_days: Some(30),
            soft_delete_days: Some(7),
            ..BucketSeen::default()
        };
        let versioned = BucketSeen {
            versions: true,
            ..BucketSeen::default()
        };
        for (recipient, object_names, expected) in [
            (None, Some(BTreeSet::new()), 0),
            (Some("age1"), Some(BTreeSet::new()), 37),
            (None, Some(["keys/earlier".to_owned()].into()), 37),
            (None, None, 37),
        ] {
            let spec = serde_json::json!({ "locationRef": { "name": "l" }, "recoveryRecipient": recipient });
            let spec = serde_json::from_value(spec).unwrap();
            let escrow = KeyEscrow {
                object_names,
                ..KeyEscrow::default()
            };
            assert_eq!(escrow.residue_days(&spec, &bucket), expected);
            assert_eq!(escrow.residue_days(&spec, &versioned), 0);
        }
    }

    #[test]
    fn lock_excuses_an_undeleted_key_only_until_it_ends() {
        let now = Timestamp::UNIX_EPOCH;
        for (lock_days, age, expected) in [
            (None, 0, false),
            (Some(30), 29, true),
            (Some(30), 32, false),
        ] {
            let bucket = BucketSeen {
                lock_days,
                ..BucketSeen::default()
            };
            assert_eq!(
                may_be_locked(&bucket, retention::days_before(now, age), now),
                expected
            );
        }
    }
}
