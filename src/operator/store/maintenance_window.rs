//! Defers the restarts that an upgrade of the operator causes to the store's maintenance window.
//!
//! A pod records the store's generation at which it was last up to date. If it is outdated at the
//! same generation, the cause is the operator and not the spec.

use jiff::Timestamp;
use kube::ResourceExt;
use serde_json::json;

use super::instances::Instance;
use super::pending_changes::has_other_template;
use super::step::{ObjectKind, Step};
use crate::common::pods::is_pod_ready;
use crate::common::settings::Settings;
use domicile_api::{PrivacyDataStore, labels};
use domicile_ledger::migrate::SCHEMA_VERSION;
use domicile_rules::schedule::next_window;

/// Makes the pods whose restart can wait count as up to date. Returns the start of the window if there are any.
pub fn defer_restarts(
    store: &PrivacyDataStore,
    instances: &[Instance<'_>],
    settings: &Settings,
    now: Timestamp,
    steps: &mut Vec<Step>,
) -> Option<Timestamp> {
    let (start, _) = next_window(store.spec.maintenance_window.as_ref()?, now).ok()?;
    let generation = store.metadata.generation?.to_string();
    let mut deferred_until = None;
    for instance in instances {
        let Some(pod) = instance.pod else { continue };
        let has_same_spec = pod.annotations().get(labels::STORE_GENERATION) == Some(&generation);
        let is_outdated = has_other_template(store, instance, pod, settings);
        if !is_outdated && !has_same_spec {
            steps.push(Step::patch_metadata(
                ObjectKind::Pod,
                &pod.metadata,
                json!({ "annotations": { labels::STORE_GENERATION: generation } }),
            ));
        }
        let can_wait = has_same_spec
            && now < start
            && is_pod_ready(Some(pod))
            && !blocks_ledger_migration(store);
        instance
            .pod_outdated
            .get_or_init(|| is_outdated && !can_wait);
        if is_outdated && can_wait {
            deferred_until = Some(start);
        }
    }
    deferred_until
}

/// Upgraded gateways and workers cannot serve until an upgraded primary has migrated their ledger.
fn blocks_ledger_migration(store: &PrivacyDataStore) -> bool {
    store.status.as_ref().is_some_and(|status| {
        status.rights.iter().any(|access| access.ledger)
            && status
                .instances
                .iter()
                .any(|i| i.ready == Some(true) && i.ledger_schema < Some(SCHEMA_VERSION))
    })
}
