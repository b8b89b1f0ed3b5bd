//! Mounts the keys that were still staged when a store shrank to one cluster. A removed cluster may
//! already have used them, and only mounted keys expire.

use std::collections::{BTreeMap, BTreeSet};

use kube::ResourceExt;

use super::KeySet;
use super::secret::{KeySecret, parse_accepted_loss};
use crate::common::context::Context;
use domicile_api::{PrivacyDataStore, RightsWorkflow};
use domicile_coordination::ClusterView;
use domicile_coordination::keys::{KeySetId, KeyStatus, Keys, SecretKind};

/// Returns the sets of `workflow`, or else of the store, that have leftover keys. `secrets` has the
/// UIDs of that owner's Secrets by name.
#[must_use]
pub fn find<'a>(
    store: &'a PrivacyDataStore,
    workflow: Option<&'a RightsWorkflow>,
    secrets: &BTreeMap<String, String>,
) -> Vec<KeySet<'a>> {
    let ids = match workflow.map(ResourceExt::name_any) {
        _ if store.spec.is_multi_cluster() => Vec::new(),
        Some(name) => vec![KeySetId::Requests(name.clone()), KeySetId::Cookies(name)],
        None => vec![KeySetId::Backup],
    };
    let sets = ids.into_iter().map(|id| KeySet::new(store, id, workflow));
    sets.filter(|set| secrets.contains_key(&set.secret_name(SecretKind::Staged)))
        .collect()
}

/// Mounts each staged key whose name is free, and then deletes the staging Secret. Returns whether
/// a mounted Secret changed.
pub async fn mount(ctx: &Context, sets: Vec<KeySet<'_>>) -> anyhow::Result<bool> {
    let mut has_changed = false;
    for set in &sets {
        let mounted = KeySecret::read(ctx, set, SecretKind::Mounted).await?;
        let staged = KeySecret::read(ctx, set, SecretKind::Staged).await?;
        let Some(secret) = &staged.existing else {
            continue;
        };
        let status = KeyStatus::read(&ClusterView::local_only(set.store), &set.id)?;
        let mut keys = staged.keys.clone();
        keys.retain(|key, _| mounted.keys.keys().all(|other| other.name != key.name));
        keys.extend(mounted.keys.clone());
        let recorded = mounted.existing.as_ref().map(ResourceExt::annotations);
        let loss =
            parse_accepted_loss(secret.annotations()).max(recorded.and_then(parse_accepted_loss));
        has_changed |= mounted
            .write(keys, &status, &BTreeSet::new(), loss.as_ref())
            .await?;
        let names: BTreeSet<String> = secret
            .data
            .iter()
            .flat_map(BTreeMap::keys)
            .cloned()
            .collect();
        staged.write(Keys::new(), &status, &names, None).await?;
    }
    Ok(has_changed)
}
