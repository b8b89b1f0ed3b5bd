//! Reads the facts that a failover drill needs from the status of a store and of the workflows that
//! depend on it. A drill is a chaos test of a store: one replicated PostgreSQL cluster. A workflow
//! is a `RightsWorkflow`, which processes privacy requests.

use std::sync::Arc;

use domicile_api::conditions::RESIDENT;
use domicile_api::privacy_data_store::{InstanceStatus, PrivacyDataStoreStatus};
use domicile_api::{PrivacyDataStore, RightsWorkflow};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt;

use crate::whatif::instance_name;

pub(super) fn find_condition<'a>(conditions: &'a [Condition], kind: &str) -> Option<&'a Condition> {
    conditions.iter().find(|c| c.type_ == kind)
}

/// Returns the primary from the quorum configuration, or else from `status.primary`.
pub(super) fn current_primary(store: &PrivacyDataStore) -> Option<&str> {
    let status = store.status.as_ref()?;
    let config = status.configuration.as_ref();
    let config = config.and_then(|c| c.primary.as_deref());
    config.map(instance_name).or(status.primary.as_deref())
}

pub(super) fn desired_instances(store: &PrivacyDataStore) -> usize {
    usize::try_from(store.spec.instances_everywhere()).unwrap_or(0)
}

/// Returns the instances that are not serving, except those that are being removed.
pub(super) fn unready_instances(store: &PrivacyDataStore) -> Vec<&InstanceStatus> {
    let Some(status) = &store.status else {
        return Vec::new();
    };
    let instances = status.instances.iter();
    instances
        .filter(|e| e.leaving != Some(true) && !is_serving(status, e))
        .collect()
}

/// Returns whether an instance is ready in the current term (the number of the latest primary
/// election). A dead instance's last status remains for a while, but has an older term.
fn is_serving(status: &PrivacyDataStoreStatus, instance: &InstanceStatus) -> bool {
    let term = status.configuration.as_ref().map(|c| c.term);
    instance.ready == Some(true) && instance.term >= term
}

/// Returns whether the desired number of instances exists and all of them are serving.
pub(super) fn all_instances_ready(store: &PrivacyDataStore) -> bool {
    let count = store.status.as_ref().map_or(0, |s| s.instances.len());
    count >= desired_instances(store) && unready_instances(store).is_empty()
}

/// Describes a confirmed residency violation (data in a forbidden region). An `Unknown` condition
/// does not count.
pub(super) fn residency_violation(store: &PrivacyDataStore) -> Option<String> {
    let conditions = &store.status.as_ref()?.conditions;
    let resident = find_condition(conditions, RESIDENT).filter(|c| c.status == "False")?;
    Some(format!("residency violation: {}", resident.message))
}

/// Returns the instance's status message as `: message`, or an empty string.
pub(super) fn message_suffix(instance: &InstanceStatus) -> String {
    let message = instance.message.as_deref().filter(|m| !m.is_empty());
    message.map_or_else(String::new, |m| format!(": {m}"))
}

/// Returns the workflows that keep their ledger (the database of requests) in the store or erase
/// from it (`status.rights`). Excludes shadow workflows, which are a drill's temporary copies and
/// have no real requests.
pub(super) fn dependent_workflows<'a>(
    store: &'a PrivacyDataStore,
    workflows: &'a [Arc<RightsWorkflow>],
) -> impl Iterator<Item = &'a RightsWorkflow> {
    let is_listed = move |workflow: &RightsWorkflow| {
        let mut rights = store.status.iter().flat_map(|s| &s.rights);
        rights.any(|r| r.workflow == workflow.name_any())
    };
    let candidates = workflows.iter().map(AsRef::as_ref);
    let candidates = candidates.filter(|w: &&RightsWorkflow| !w.is_shadow());
    candidates.filter(move |w| w.spec.ledger_ref.name == store.name_any() || is_listed(w))
}

/// Returns the number of requests that are projected to miss their legal deadline.
pub(super) fn projected_late_requests(workflow: &RightsWorkflow) -> i64 {
    let backlog = workflow.status.as_ref().and_then(|s| s.backlog.as_ref());
    backlog.map_or(0, |b| b.projected_late)
}
