//! Keeps the key sets of one multi-cluster store in sync. It runs apart from the controllers, so
//! that a slow bucket or an invalid or missing workflow never delays the deletion of a key.

use std::sync::Arc;
use std::time::Duration;

use kube::ResourceExt;
use kube::runtime::reflector::ObjectRef;
use tokio::time::Instant;

use super::{KeyChange, KeySet, replicate};
use crate::common::context::{Context, format_error};
use crate::common::references::ReferenceCaches;
use crate::coordination::view;
use domicile_api::{PrivacyDataStore, RightsWorkflow};
use domicile_coordination::ClusterView;
use domicile_coordination::keys::{KeySetId, Role};

/// How often the cached document is checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often the Secrets are read while the document is unchanged.
const RESYNC_INTERVAL: Duration = Duration::from_secs(15);

pub async fn run(
    ctx: Arc<Context>,
    references: Arc<ReferenceCaches>,
    store: ObjectRef<PrivacyDataStore>,
) {
    let mut synced: Option<(ClusterView, Instant)> = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(store) = references.stores.get(&store) else {
            continue;
        };
        let Ok(view) = view(&ctx, &store) else {
            continue;
        };
        let is_current = synced
            .as_ref()
            .is_some_and(|(last, at)| *last == view && at.elapsed() < RESYNC_INTERVAL);
        if is_current || !view.is_multi_cluster() || !view.is_connected(view.local()) {
            continue;
        }
        let workflows = references
            .workflows
            .state_filter(|workflow| workflow.metadata.namespace == store.metadata.namespace);
        for set in key_sets(&store, &view, &workflows) {
            if let Err(error) = replicate(&ctx, &set, KeyChange::default()).await {
                let (namespace, store, error) =
                    (store.namespace(), store.name_any(), format_error(&error));
                tracing::warn!(namespace, store, set = ?set.id, error, "failed to replicate encryption keys");
            }
        }
        synced = Some((view, Instant::now()));
    }
}

/// Returns the sets that any cluster has registered, and those of the local `workflows`.
#[must_use]
pub fn key_sets<'a>(
    store: &'a PrivacyDataStore,
    view: &ClusterView,
    workflows: &'a [Arc<RightsWorkflow>],
) -> Vec<KeySet<'a>> {
    let registered = KeySetId::list(view);
    let mut ids = registered.clone();
    for name in workflows.iter().map(|workflow| workflow.name_any()) {
        ids.extend([KeySetId::Requests(name.clone()), KeySetId::Cookies(name)]);
    }
    let sets = ids.into_iter().map(|id| {
        let workflow = workflows
            .iter()
            .find(|workflow| workflow.metadata.name.as_deref() == id.workflow());
        KeySet::new(store, id, workflow.map(Arc::as_ref))
    });
    sets.filter(|set| set.role == Role::Participant || registered.contains(&set.id))
        .collect()
}
