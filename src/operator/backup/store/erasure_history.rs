//! Records the events after which a store's erasure journal in the bucket may be incomplete, and tells a
//! restore about them. The record is an annotation on the store's backup keys Secret, which outlives the
//! store and without which nobody can restore it.

use std::collections::{BTreeMap, BTreeSet};

use domicile_api::conditions::{READY, is_true};
use domicile_api::privacy_data_store::RightsAccess;
use domicile_api::{PrivacyDataStore, RightsWorkflow, labels, names};
use domicile_backup::mounted_secret::SUSPENDED_FILE;
use domicile_backup::source_history::{DESCENDANT_KEYS_FILE, JournalGap, SourceHistory};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::PostParams;
use kube::runtime::reflector::ObjectRef;
use serde::{Deserialize, Serialize};

use super::ReferenceCaches;
use super::target_adoption::targets_for_store;
use crate::common::context::call_api;
use crate::common::object_cache::Owner;
use crate::common::owned_objects::OwnedObjects;
use crate::common::reader::Reader;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Record {
    /// The workflows that have erased from the store.
    workflows: BTreeSet<String>,
    /// Those of them that went on without it.
    left_by: BTreeSet<String>,
    /// Whether the store is not uploading its journal.
    suspended: bool,
    /// Whether workflows have erased from its additional databases, whose journals the operator cannot read.
    additional_databases: bool,
    /// The BackupLocation that received the journal last.
    location: Option<String>,
    /// Those that received it earlier.
    former_locations: BTreeSet<String>,
    /// The stores in this namespace that were restored from this one, and became targets.
    descendants: BTreeMap<String, Descendant>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Descendant {
    /// Whether it may have received erasures that its source did not.
    diverged: bool,
    /// Whether it had no backups then, and so no journal.
    lacked_backups: bool,
}

impl Record {
    fn parse(annotations: &BTreeMap<String, String>) -> Self {
        let json = annotations.get(labels::ERASURE_HISTORY);
        json.and_then(|json| serde_json::from_str(json).ok())
            .unwrap_or_default()
    }

    /// `continues` tells whether a workflow exists, and has no target for the store.
    fn observe(
        &mut self,
        erasing: &BTreeSet<String>,
        continues: impl Fn(&String) -> bool,
        is_suspended: bool,
    ) {
        let left = self
            .workflows
            .difference(erasing)
            .filter(|name| continues(name));
        self.left_by.extend(left.cloned());
        self.workflows.extend(erasing.iter().cloned());
        self.suspended = is_suspended && !self.workflows.is_empty();
    }

    fn observe_location(&mut self, location: &str) {
        if !self.workflows.is_empty() {
            let former = self.location.replace(location.to_owned());
            self.former_locations
                .extend(former.filter(|former| former != location));
        }
    }
}

/// Returns the cached Secrets of a store, which may have been deleted.
async fn list_secrets(
    owned: &OwnedObjects<'_>,
    namespace: &str,
    name: &str,
) -> anyhow::Result<Vec<Secret>> {
    let owner = Owner {
        label: labels::STORE,
        namespace,
        name,
    };
    Reader::cached(owned.ctx)
        .list("list a store's Secrets", owner)
        .await
}

fn find_keys<'s>(secrets: &'s [Secret], store: &str) -> Option<&'s Secret> {
    secrets
        .iter()
        .find(|secret| secret.name_any() == names::backup_keys(store))
}

/// Reads the Secret again, because the cache has no resource version to make the update conditional.
async fn update_secret(
    owned: &OwnedObjects<'_>,
    name: &str,
    change: impl FnOnce(&mut Secret) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let api = owned.secrets();
    if let Some(mut secret) = call_api("get a Secret of the store", api.get_opt(name)).await? {
        change(&mut secret)?;
        call_api(
            "update a Secret of the store",
            api.replace(name, &PostParams::default(), &secret),
        )
        .await?;
    }
    Ok(())
}

async fn update_record(
    owned: &OwnedObjects<'_>,
    keys: Option<&Secret>,
    change: impl Fn(&mut Record),
) -> anyhow::Result<()> {
    let changed = |secret: &Secret| {
        let mut record = Record::parse(secret.annotations());
        change(&mut record);
        record
    };
    let Some(keys) = keys.filter(|keys| changed(keys) != Record::parse(keys.annotations())) else {
        return Ok(());
    };
    update_secret(owned, &keys.name_any(), |secret| {
        let json = serde_json::to_string(&changed(secret))?;
        secret
            .annotations_mut()
            .insert(labels::ERASURE_HISTORY.into(), json);
        Ok(())
    })
    .await
}

fn has_urls(workflow: &RightsWorkflow) -> bool {
    let mut targets = workflow
        .spec
        .targets
        .iter()
        .filter_map(|target| target.postgresql.as_ref());
    targets.any(|target| target.store_ref.is_none())
}

fn erasing_rights(store: &PrivacyDataStore) -> impl Iterator<Item = &RightsAccess> {
    let rights = store.status.iter().flat_map(|status| &status.rights);
    rights.filter(|access| access.erases())
}

/// Returns whether a workflow exists, and has no target for a store.
fn lacks_target(
    references: &ReferenceCaches,
    namespace: &str,
    workflow: &str,
    store: &str,
) -> bool {
    let workflow = references
        .workflows
        .get(&ObjectRef::new(workflow).within(namespace));
    // A workflow that has just been created again, or lacks a URL's Secret, has yet to request its access.
    workflow.is_some_and(|w| {
        w.metadata.deletion_timestamp.is_none()
            && w.status
                .as_ref()
                .is_some_and(|status| is_true(&status.conditions, READY) || !has_urls(&w))
            && targets_for_store(&w, store).is_empty()
    })
}

/// Updates the records of an initialized store and of its source.
pub async fn record(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    references: &ReferenceCaches,
) -> anyhow::Result<()> {
    let (namespace, name) = (owned.namespace(), owned.name());
    let rights = Vec::from_iter(erasing_rights(store));
    let erasing = BTreeSet::from_iter(rights.iter().map(|access| access.workflow.clone()));
    let lacks_target =
        |workflow: &str, store: &str| lacks_target(references, namespace, workflow, store);
    let secrets = list_secrets(owned, namespace, name).await?;
    let has_file = |secret: &Secret, file: &str| {
        secret
            .data
            .as_ref()
            .is_some_and(|data| data.contains_key(file))
    };
    let find = |secret_name: String| {
        secrets
            .iter()
            .find(|secret| secret.name_any() == secret_name)
    };
    let is_suspended = store.spec.backup.is_none()
        || find(names::backup_secret(name)).is_some_and(|s| has_file(s, SUSPENDED_FILE));
    update_record(owned, find_keys(&secrets, name), |record| {
        record.observe(
            &erasing,
            |workflow| lacks_target(workflow, name),
            is_suspended,
        );
        record.additional_databases |= rights.iter().any(|access| !access.databases.is_empty());
        if let Some(backup) = &store.spec.backup {
            record.observe_location(&backup.location_ref.name);
        }
    })
    .await?;
    // A copy of a key must not outlive its restore.
    if let Some(secret) =
        find(names::restore_secret(name)).filter(|s| has_file(s, DESCENDANT_KEYS_FILE))
    {
        let remove = |secret: &mut Secret| {
            secret
                .data
                .get_or_insert_default()
                .remove(DESCENDANT_KEYS_FILE);
            Ok(())
        };
        update_secret(owned, &secret.name_any(), remove).await?;
    }
    let source = store
        .spec
        .restore
        .as_ref()
        .map(|r| r.store.trim_start_matches(&format!("{namespace}/")));
    if let Some(source) =
        source.filter(|source| *source != name && !source.contains('/') && !erasing.is_empty())
    {
        let source_secrets = list_secrets(owned, namespace, source).await?;
        let has_no_journal = store.spec.backup.is_none() && find_keys(&secrets, name).is_none();
        // A URL does not tell which of two stores it leads to.
        let is_diverging = references
            .stores
            .get(&ObjectRef::new(source).within(namespace))
            .is_none()
            || rights.iter().any(|access| {
                access.owner_login
                    || !access.databases.is_empty()
                    || lacks_target(&access.workflow, source)
            });
        let add = |record: &mut Record| {
            let descendant = record.descendants.entry(name.to_owned()).or_default();
            descendant.diverged |= is_diverging;
            descendant.lacked_backups |= is_diverging && has_no_journal;
        };
        update_record(owned, find_keys(&source_secrets, source), add).await?;
    }
    Ok(())
}

/// The source store of a restore.
pub struct Source<'a> {
    pub namespace: &'a str,
    pub name: &'a str,
    pub exists: bool,
    /// The BackupLocation that the restore reads, if it is in the source's namespace.
    pub location: Option<&'a str>,
    /// The annotations of the Secret that the restore takes the keys from, which may be a copy.
    pub presented: &'a BTreeMap<String, String>,
}

/// Returns the source's history, and the content of [`DESCENDANT_KEYS_FILE`]. The caller has read the
/// unarchived entries of the application database, if the source exists.
pub async fn read(
    owned: &OwnedObjects<'_>,
    source: &Source<'_>,
    references: &ReferenceCaches,
) -> anyhow::Result<(SourceHistory, Vec<u8>)> {
    let (mut records, mut keys, mut pending) =
        (BTreeMap::new(), Vec::new(), vec![source.name.to_owned()]);
    while let Some(name) = pending.pop() {
        if records.contains_key(&name) {
            continue;
        }
        let secrets = list_secrets(owned, source.namespace, &name).await?;
        let (secret, is_source) = (find_keys(&secrets, &name), name == source.name);
        let annotations = secret
            .map(ResourceExt::annotations)
            .or(is_source.then_some(source.presented));
        let mut record = annotations.map(Record::parse).unwrap_or_default();
        // A workflow may have left since the store's last reconcile. If the store is gone, the new one
        // can take its place.
        let store = references
            .stores
            .get(&ObjectRef::new(&name).within(source.namespace));
        let has_left = |workflow: &String| {
            let lacks = |store| lacks_target(references, source.namespace, workflow, store);
            lacks(&name)
                && (store.is_some() || source.namespace != owned.namespace() || lacks(owned.name()))
        };
        let erasing = BTreeSet::from_iter(
            store
                .iter()
                .flat_map(|s| erasing_rights(s))
                .map(|access| access.workflow.clone()),
        );
        let left = Vec::from_iter(
            record
                .workflows
                .difference(&erasing)
                .filter(|w| has_left(w))
                .cloned(),
        );
        record.left_by.extend(left);
        pending.extend(record.descendants.keys().cloned());
        // Holding the source's keys gives no claim to another namespace's other keys.
        if let Some(secret) = secret.filter(|_| !is_source && source.namespace == owned.namespace())
        {
            keys.extend(secret.data.iter().flatten().map(|(_, key)| key.0.clone()));
        }
        records.insert(name, record);
    }
    let history = derive_history(source, &records);
    keys.retain(|_| !history.descendants.is_empty());
    Ok((history, keys.join(&b'\n')))
}

fn derive_history(source: &Source<'_>, records: &BTreeMap<String, Record>) -> SourceHistory {
    let qualify = |name: &str| format!("{}/{name}", source.namespace);
    let own = records.get(source.name).cloned().unwrap_or_default();
    let mut history = SourceHistory {
        has_read_source: source.exists && !own.additional_databases,
        ..SourceHistory::default()
    };
    if let Some(location) = source
        .location
        .filter(|l| own.former_locations.contains(*l))
    {
        let cause = format!(
            "has moved its backups away from BackupLocation {location}, which lacks its later erasures"
        );
        history
            .gaps
            .push(JournalGap::new(&qualify(source.name), cause));
    }
    let source = source.name;
    for (name, descendant) in records
        .values()
        .flat_map(|record| &record.descendants)
        .filter(|(name, _)| *name != source)
    {
        if !descendant.diverged {
            history.covered.push(qualify(name));
            continue;
        }
        history.descendants.push(qualify(name));
        if descendant.lacked_backups {
            history.gaps.push(JournalGap::new(
                &qualify(name),
                "was restored from the source, and was a workflow's target without backups",
            ));
        }
    }
    for (name, record) in records
        .iter()
        .filter(|(name, _)| !history.covered.contains(&qualify(name)))
    {
        if record.suspended && !(name == source && history.has_read_source) {
            history.gaps.push(JournalGap::new(
                &qualify(name),
                "has erasures that are not in the bucket, because its backups were disabled (if it still runs, enable them again)",
            ));
        }
        let is_followed = |workflow: &&String| {
            records
                .values()
                .any(|r| r.workflows.contains(*workflow) && !r.left_by.contains(*workflow))
        };
        if let Some(workflow) = record
            .left_by
            .iter()
            .find(|workflow| !is_followed(workflow))
        {
            let cause = format!(
                "was removed from the targets of workflow {workflow}, whose later erasures did not reach it"
            );
            history.gaps.push(JournalGap::new(&qualify(name), cause));
        }
    }
    history
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the descendants to follow, and the stores that have gaps.
    fn history(exists: bool, records: Value) -> (Vec<String>, Vec<String>) {
        let source = Source {
            namespace: "n",
            name: "shop",
            exists,
            location: Some("eu"),
            presented: &BTreeMap::new(),
        };
        let history = derive_history(&source, &serde_json::from_value(records).unwrap());
        (
            history.descendants,
            history.gaps.into_iter().map(|gap| gap.store).collect(),
        )
    }

    #[test]
    fn store_that_its_workflow_has_left_has_a_gap_unless_a_descendant_took_over() {
        let mut record = Record::default();
        record.observe(&["w".to_owned()].into(), |_| true, false);
        record.observe(&BTreeSet::new(), |_| false, false);
        assert!(record.left_by.is_empty(), "the workflow was only deleted");
        record.observe(&BTreeSet::new(), |_| true, false);
        assert_eq!(history(true, json!({"shop": record})).1, ["n/shop"]);
        record
            .descendants
            .entry("again".into())
            .or_default()
            .diverged = true;
        let followed = history(
            false,
            json!({"shop": record, "again": {"workflows": ["w"]}}),
        );
        assert_eq!(followed, (vec!["n/again".to_owned()], Vec::new()));
    }

    #[test]
    fn suspension_is_a_gap_unless_the_operator_can_read_all_journals() {
        let mut records = json!({"shop": {"workflows": ["w"], "suspended": true}});
        assert!(history(true, records.clone()).1.is_empty());
        assert_eq!(history(false, records.clone()).1, ["n/shop"]);
        records["shop"]["additionalDatabases"] = json!(true);
        assert_eq!(history(true, records).1, ["n/shop"]);
    }

    #[test]
    fn former_location_has_a_gap() {
        let mut record = Record {
            workflows: ["w".to_owned()].into(),
            ..Record::default()
        };
        for (location, gaps) in [("eu", 0), ("eu", 0), ("de", 1)] {
            record.observe_location(location);
            assert_eq!(history(true, json!({"shop": record})).1.len(), gaps);
        }
    }

    #[test]
    fn descendant_without_backups_is_a_gap_unless_the_source_got_its_erasures() {
        let records =
            |again| json!({"shop": {"workflows": ["w"], "descendants": {"again": again}}});
        assert_eq!(history(false, records(json!({}))), Default::default());
        let diverged = json!({"diverged": true, "lackedBackups": true});
        assert_eq!(history(true, records(diverged)).1, ["n/again"]);
    }
}
