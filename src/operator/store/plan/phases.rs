//! The phases that plan one reconciliation of a store: initialize the store, fence instances in
//! forbidden regions, create instances, maintain volumes, update pods, remove surplus instances,
//! keep or delete PVCs, and report outcomes.
//!
//! They run in that order, and each appends its Kubernetes API writes to `steps`. The phases for
//! child objects and CA rotation have modules of their own.

use std::time::Duration;

use jiff::Timestamp;
use kube::ResourceExt;

use super::basis::PlanBasis;
use crate::store::instances::Instance;
use crate::store::lifecycle::{
    LifecycleInput, ensure_certificate, ensure_pvc_and_pod, plan_rolling_update,
};
use crate::store::observed_state::{
    ChildObjects, NodeTopology, ObservedSecrets, ResidencyInputs, StorageClasses, Workload,
};
use crate::store::pending_changes::needs_replacement;
use crate::store::removal::{InstanceRemovals, surplus_deletion_steps};
use crate::store::residency_violations::ResidencyViolations;
use crate::store::step::Step;
use crate::store::{
    annotations, failover_events, lost_volumes, remote_clusters, storage, temporary_standby,
};
use domicile_api::labels;

/// Adds the finalizer and records the first primary, before any pod or PVC exists.
pub(super) fn initialize(basis: &PlanBasis<'_>, steps: &mut Vec<Step>) {
    let store = basis.store;
    let has_finalizer = store
        .finalizers()
        .iter()
        .any(|f| f == labels::STORE_FINALIZER);
    if !has_finalizer && store.metadata.deletion_timestamp.is_none() {
        steps.push(Step::AddFinalizer);
    }
    steps.extend(basis.record_primary.clone());
}

/// Fences (deletes the pods of) the instances that are in a region that the residency policy
/// forbids, and annotates their PVCs. Returns the time until the next instance is due to be fenced.
pub(super) fn fence_violations(
    basis: &PlanBasis<'_>,
    workload: &Workload,
    now: Timestamp,
    steps: &mut Vec<Step>,
) -> Option<Duration> {
    let (store, violations) = (basis.store, &basis.violations);
    let delay = violations.plan_fencing(store, workload, basis.leader(), now, steps);
    violations.plan_pvc_annotations(store, &workload.pvcs, now, steps);
    violations.consume_confirmation(store, steps);
    delay
}

/// Gives each instance its certificate, PVC and pod.
pub(super) fn ensure_instances(
    input: &LifecycleInput<'_>,
    instances: &[Instance<'_>],
    secrets: &ObservedSecrets,
    now: Timestamp,
    steps: &mut Vec<Step>,
) {
    let pods = &input.workload.pods;
    for instance in instances {
        ensure_certificate(input.store, pods, secrets, &instance.name, now, steps);
        ensure_pvc_and_pod(input, instance, steps);
    }
}

/// Replaces a lost volume and outdated unbound PVCs, and expands a volume that is too small.
pub(super) fn maintain_volumes(
    basis: &PlanBasis<'_>,
    workload: &Workload,
    topology: &NodeTopology,
    classes: &StorageClasses,
    now: Timestamp,
    steps: &mut Vec<Step>,
) {
    let (store, instances, leader) = (basis.store, &basis.instances, basis.leader());
    let (volumes, nodes) = (&workload.volumes, &topology.nodes);
    lost_volumes::replace_lost_volume(store, volumes, nodes, instances, leader, now, steps);
    storage::reconcile_pvcs(
        store,
        &workload.pvcs,
        classes,
        instances,
        leader.name,
        steps,
    );
}

/// The progress of a rolling update.
pub(super) struct PodUpdate {
    /// Whether this plan deletes a pod in order to replace it.
    pub(super) deletes_pod: bool,
    /// When to check again whether it is this Kubernetes cluster's turn to take an instance down.
    /// Set only for a store that spans several clusters.
    pub(super) time_slot_delay: Option<Duration>,
}

/// Replaces at most one pod that is outdated or needs a restart.
pub(super) fn update_pods(
    input: &LifecycleInput<'_>,
    instances: &[Instance<'_>],
    violations: &ResidencyViolations,
    now: Timestamp,
    steps: &mut Vec<Step>,
) -> PodUpdate {
    let deletes_pod = plan_rolling_update(input, instances, violations, now, steps);
    let is_outdated =
        |i: &Instance<'_>| needs_replacement(input.store, instances, i, input.settings);
    let disruption_pending =
        instances.iter().any(is_outdated) || input.topology.is_draining(&input.workload.pods);
    PodUpdate {
        deletes_pod,
        time_slot_delay: remote_clusters::time_slot_requeue_delay(input.store, disruption_pending),
    }
}

/// Deletes the instances that the spec no longer asks for, unless the spec has problems.
pub(super) fn remove_surplus(
    basis: &PlanBasis<'_>,
    removals: &InstanceRemovals,
    workload: &Workload,
    children: &ChildObjects,
    secrets: &ObservedSecrets,
    steps: &mut Vec<Step>,
) {
    if basis.validated.problems.is_empty() {
        steps.extend(surplus_deletion_steps(
            basis.store,
            workload,
            children,
            secrets,
            &basis.placement,
            removals,
            basis.leader().name,
        ));
    }
}

/// Keeps the PVC of a temporary standby (added for a node drain) that has become a regular
/// instance. Also deletes the PVCs that are retained in a forbidden location, if the residency
/// policy requires that.
pub(super) fn keep_or_delete_pvcs(
    basis: &PlanBasis<'_>,
    workload: &Workload,
    residency: &ResidencyInputs,
    now: Timestamp,
    steps: &mut Vec<Step>,
) {
    if !basis.adding_temporary_standby {
        temporary_standby::make_pvcs_permanent(
            basis.store,
            &workload.pods,
            &basis.instances,
            steps,
        );
    }
    let violations = &basis.violations;
    violations.plan_volume_deletion(basis.store, workload, residency, basis.leader(), now, steps);
}

/// Reports the results of operations requested by annotation, and of the last failover.
pub(super) fn report_outcomes(
    basis: &PlanBasis<'_>,
    reported_failover_term: Option<i64>,
    now: Timestamp,
    steps: &mut Vec<Step>,
) {
    annotations::resolve_requests(basis.store, &basis.validated, basis.leader(), now, steps);
    let event = failover_events::pending_event(basis.store, reported_failover_term, now);
    steps.extend(event.map(Step::EmitFailoverEvent));
}
