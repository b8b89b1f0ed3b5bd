//! Plans the removal of the instances that the spec of a store no longer asks for, and the cleanup
//! when a store is deleted.
//!
//! An instance is removed only after all remaining and new instances are ready and it has left the
//! quorum (it is no longer a voter in primary elections or a synchronous standby). The primary is
//! never removed.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use kube::api::DynamicObject;

use super::instances::Instance;
use super::observed_state::{ChildObjects, ObservedSecrets, Workload};
use super::primary::{self, Leader};
use super::pvc::{is_managed_pvc, is_pvc_terminating};
use super::recorded_status::{has_left_quorum, instance_status};
use super::residency_violations::ResidencyViolations;
use super::step::{ObjectKind, Step};
use super::temporary_standby::is_pvc_disposable;
use super::validate::ValidatedSpec;
use crate::common::ownership::Ownership;
use crate::common::pods::is_pod_ready;
use domicile_api::privacy_data_store::DeletionPolicy;
use domicile_api::residency_policy::Data;
use domicile_api::{PrivacyDataStore, labels, names};
use domicile_rules::placement::Placement;

/// The instances that are being removed from a store.
///
/// An instance is first marked as `leaving` in the status. The primary then removes it from the
/// voters, or performs a switchover if it is leaving itself. Only then is the pod deleted.
#[derive(Clone, Debug, Default)]
pub struct InstanceRemovals {
    /// The instances that are marked as leaving, or are to be marked now.
    pub leaving: BTreeSet<String>,
    /// The leaving instances that are no longer in the quorum, so that their pods can be deleted.
    pub released: BTreeSet<String>,
}

impl InstanceRemovals {
    /// Determines which instances must leave, and which of them have left the quorum.
    #[must_use]
    pub fn compute(
        store: &PrivacyDataStore,
        pods: &[Pod],
        validated: &ValidatedSpec,
        placement: &Placement,
        instances: &[Instance<'_>],
        violations: &ResidencyViolations,
        leader: Leader<'_>,
    ) -> Self {
        let mut removals = Self {
            leaving: violations.leaving_instances(store, validated, instances, leader),
            ..Self::default()
        };
        if !validated.problems.is_empty() {
            return removals;
        }
        let all_ready = placement.waiting.is_empty()
            && instances
                .iter()
                .all(|i| i.pod.is_some_and(|p| is_pod_ready(Some(p))));
        let is_marked_leaving =
            |name: &str| instance_status(store, name).is_some_and(|e| e.leaving == Some(true));
        let store_name = store.name_any();
        for pod in pods {
            let name = pod.name_any();
            let surplus = names::slot(&store_name, &name).is_some()
                && name != leader.name
                && instances.iter().all(|i| i.name != name);
            if surplus && (all_ready || is_marked_leaving(&name)) {
                if is_marked_leaving(&name) && has_left_quorum(store, leader, &name) {
                    removals.released.insert(name.clone());
                }
                removals.leaving.insert(name);
            }
        }
        // A primary in a region that the spec no longer lists stays until another instance can take
        // over.
        let is_misplaced_primary = |i: &&Instance<'_>| {
            i.name == leader.name
                && validated
                    .placements
                    .iter()
                    .all(|w| w.region != i.placement.region)
        };
        let can_take_over = |i: &Instance<'_>| {
            i.name != leader.name
                && validated
                    .permissions
                    .permits(Data::Primary, &i.placement.region)
                && instance_status(store, &i.name).is_some_and(|e| e.ready == Some(true))
        };
        if let Some(primary) = instances.iter().find(is_misplaced_primary)
            && (is_marked_leaving(&primary.name)
                || (all_ready && instances.iter().any(can_take_over)))
        {
            removals.leaving.insert(primary.name.clone());
        }
        removals
    }
}

/// Returns the steps that delete surplus instances and the objects named after them.
///
/// Waits until all remaining instances are ready, no instance is waiting for a node, and the
/// surplus instance has left the quorum. Never deletes the primary.
#[must_use]
pub fn surplus_deletion_steps(
    store: &PrivacyDataStore,
    workload: &Workload,
    children: &ChildObjects,
    secrets: &ObservedSecrets,
    placement: &Placement,
    removals: &InstanceRemovals,
    primary: &str,
) -> Vec<Step> {
    let store_name = store.name_any();
    let remaining: Vec<String> = placement
        .assignments
        .iter()
        .map(|p| names::instance(&store_name, p.slot))
        .collect();
    let pod = |name: &str| workload.pods.iter().find(|p| p.name_any() == name);
    let all_ready =
        placement.waiting.is_empty() && remaining.iter().all(|name| is_pod_ready(pod(name)));
    if !placement.surplus.is_empty() && !all_ready {
        return Vec::new();
    }
    let mut steps = Vec::new();
    let is_removable = |name: &str| {
        name != primary
            && names::slot(&store_name, name).is_some()
            && remaining.iter().all(|s| s != name)
            && pod(name).is_none_or(|p| {
                removals.released.contains(name) || p.metadata.deletion_timestamp.is_some()
            })
    };
    for pod in &workload.pods {
        if is_removable(&pod.name_any()) && pod.metadata.deletion_timestamp.is_none() {
            steps.push(Step::delete_pod(pod));
        }
    }
    let obsolete = children.iter().filter(|((_, name), _)| is_removable(name));
    steps.extend(obsolete.map(|((kind, _), object)| Step::delete_child(*kind, object)));
    for (secret, uid) in &secrets.uids {
        if secret.strip_suffix("-tls").is_some_and(is_removable) {
            steps.push(Step::delete_secret(secret, uid));
        }
    }
    let retain_volumes = store.spec.deletion_policy == DeletionPolicy::Retain;
    steps.extend(delete_pvcs(store, &workload.pvcs, |name| {
        is_removable(name) && (!retain_volumes || is_pvc_disposable(store, &workload.pvcs, name))
    }));
    let statuses = store.status.iter().flat_map(|s| &s.instances);
    for entry in statuses.filter(|e| is_removable(&e.name) && pod(&e.name).is_none()) {
        steps.push(Step::RemoveInstanceStatus {
            name: entry.name.clone(),
        });
    }
    steps
}

fn delete_pvcs(
    store: &PrivacyDataStore,
    pvcs: &[PersistentVolumeClaim],
    should_delete: impl Fn(&str) -> bool,
) -> Vec<Step> {
    pvcs.iter()
        .filter(|c| is_managed_pvc(store, c))
        .filter(|c| should_delete(&c.name_any()) && !is_pvc_terminating(c))
        .map(|c| Step::Delete {
            object: ObjectKind::Pvc,
            name: c.name_any(),
            uid: c.uid().unwrap_or_default(),
        })
        .collect()
}

/// Returns whether a `RightsWorkflow` blocks the deletion of a store, because its ledger is there.
///
/// A restored store has an empty `status.rights`, so the workflow's spec counts too. For a deleted
/// workflow only that entry counts, because its removal is what makes the operator check again.
#[must_use]
pub fn blocks_deletion(workflow: &DynamicObject, store: &PrivacyDataStore) -> bool {
    let mut grants = store.status.iter().flat_map(|s| &s.rights);
    let is_granted = grants.any(|r| r.ledger && r.workflow == workflow.name_any());
    let is_requested = workflow.metadata.deletion_timestamp.is_none()
        && workflow.data["spec"]["ledgerRef"]["name"] == store.name_any();
    let mut finalizers = workflow.finalizers().iter();
    (is_granted || is_requested) && finalizers.any(|f| f == labels::RIGHTS_FINALIZER)
}

/// Returns the steps for a deleted store: apply the deletion policy to its PVCs, release all other
/// objects to the garbage collector, and remove the finalizer.
#[must_use]
pub fn deletion_steps(
    store: &PrivacyDataStore,
    pvcs: &[PersistentVolumeClaim],
    ownership: &Ownership,
) -> Vec<Step> {
    if !store
        .finalizers()
        .iter()
        .any(|f| f == labels::STORE_FINALIZER)
    {
        return Vec::new();
    }
    let release = ownership.release.clone().map(Step::Ownership);
    // Foreground propagation promises that the store outlasts its pods.
    if ownership.awaits_dependents {
        return Vec::from_iter(release);
    }
    let mut steps = match store.spec.deletion_policy {
        DeletionPolicy::Delete => delete_pvcs(store, pvcs, |_| true),
        DeletionPolicy::Retain => annotate_last_primary_pvc(store, pvcs).into_iter().collect(),
    };
    steps.extend(release);
    steps.push(Step::RemoveFinalizer);
    steps
}

/// Annotates the primary's PVC with the current term if it is not up to date, so that a store that
/// adopts the retained PVCs starts from this one.
fn annotate_last_primary_pvc(
    store: &PrivacyDataStore,
    pvcs: &[PersistentVolumeClaim],
) -> Option<Step> {
    let leader = primary::current(store)?;
    instance_status(store, leader.name)?
        .system_identifier
        .as_ref()?;
    let pvc = pvcs
        .iter()
        .find(|c| c.name_any() == leader.name && !is_pvc_terminating(c))?;
    let annotated_term = pvc
        .annotations()
        .get(labels::PRIMARY_TERM)
        .and_then(|term| term.parse::<i64>().ok());
    annotated_term
        .is_none_or(|term| term < leader.term)
        .then(|| Step::AnnotatePrimaryPvc {
            name: pvc.name_any(),
            uid: pvc.uid().unwrap_or_default(),
            term: leader.term,
        })
}
