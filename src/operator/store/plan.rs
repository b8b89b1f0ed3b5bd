//! Plans the steps and the status for one reconciliation of a store. Each step is a write to the
//! Kubernetes API.
//!
//! [`plan`] is a pure function of the observed state and the current time: it performs no I/O and
//! uses no randomness. Once all steps have been applied and the store is observed again, it returns
//! no further steps.
//!
//! - `basis`: the decisions that all phases share: residency violations, placement and the primary
//! - `phases`: the phases that `plan_phases` runs in order
//! - `children`: the phase that plans Services, RBAC objects, poolers and Secrets
//! - `namespace_policy`: what is still enforced while the store is paused or has no valid policy
//!
//! The order of steps matters. The first primary is recorded before any pod exists, the objects
//! that pods depend on are created before the pods, and removals come last. Every region in a step
//! comes from placement over the validated spec, so no step violates the residency policy.

pub(super) mod basis;
mod children;
mod namespace_policy;
mod phases;

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use super::assess::available::AvailabilityInput;
use super::assess::{self, StatusDraft};
use super::ca_rotation;
use super::effective_store::EffectiveStore;
use super::lifecycle::{ensure_certificate, revoke_safe_to_evict};
use super::observed_state::{ObservedSecrets, ObservedState};
use super::predecessor::PredecessorLeftovers;
use super::remote_clusters::drill_blocks_disruption;
use super::removal::deletion_steps;
use super::step::Step;
use super::stop_limiter::StopMode;
use super::validate::{ValidationInput, validate};
use super::{custom_metadata, maintenance_window};
use crate::common::metadata::is_paused;
use crate::common::metrics::ResidencySummary;
use crate::common::settings::Settings;
use basis::{HoldReason, PlanBasis};
use children::{ChildrenInput, ensure_children};
use domicile_api::PrivacyDataStore;

/// The result of planning one reconciliation.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The writes to apply, in order. See `apply` for which failures abort the reconciliation.
    pub steps: Vec<Step>,
    /// The status to report.
    pub draft: StatusDraft,
    /// When to reconcile again even if no watched object changes.
    pub requeue_after: Option<Duration>,
    /// The residency summary for the metrics, or `None` if the store was not checked against a
    /// policy.
    pub residency: Option<ResidencySummary>,
    /// Set if these steps take a serving store down because of residency violations (instances or
    /// volumes in a region that the `ResidencyPolicy` forbids). Such a stop is rate-limited unless
    /// a user has confirmed it.
    pub stop_mode: Option<StopMode>,
}

impl Plan {
    /// Splits the steps into (regular steps, final steps of a deleted store). The final steps must
    /// wait for the last attestation (the signed statement of where the data is located), because
    /// the store is not reconciled again once its finalizer is removed.
    #[must_use]
    pub fn split_final_steps(&self) -> (&[Step], &[Step]) {
        if matches!(self.steps.last(), Some(Step::RemoveFinalizer)) {
            (&[], &self.steps)
        } else {
            (&self.steps, &[])
        }
    }

    /// Returns a plan that only maintains existing certificates, which would otherwise expire while
    /// the store waits for user action.
    fn certificates_only(
        store: &PrivacyDataStore,
        pods: &[Pod],
        secrets: &ObservedSecrets,
        now: Timestamp,
        draft: StatusDraft,
    ) -> Self {
        let mut steps = Vec::new();
        for instance in secrets.certificates.keys() {
            ensure_certificate(store, pods, secrets, instance, now, &mut steps);
        }
        Self::on_hold(steps, draft)
    }

    /// Returns a plan for a store whose instances are not reconciled.
    fn on_hold(steps: Vec<Step>, draft: StatusDraft) -> Self {
        Self {
            steps,
            draft,
            requeue_after: None,
            residency: None,
            stop_mode: None,
        }
    }
}

/// Plans one reconciliation of the observed store.
#[must_use]
pub fn plan(observed: &ObservedState, settings: &Settings, now: Timestamp) -> Plan {
    let mut plan = plan_objects(observed, settings, now);
    if !may_finalize(observed) && !observed.blockers.namespace_terminating {
        let is_starting = plan.steps.iter().any(|s| matches!(s, Step::Create(..)));
        let upkeep = observed.ownership.upkeep(is_starting);
        plan.steps
            .splice(..0, upkeep.into_iter().map(Step::Ownership));
    }
    plan
}

/// A deleted store is reconciled as usual while it holds a workflow's requests, which must be
/// closed first.
fn may_finalize(observed: &ObservedState) -> bool {
    observed.store.metadata.deletion_timestamp.is_some() && observed.blockers.workflows.is_empty()
}

/// Plans everything except the ownership of the store's objects.
fn plan_objects(observed: &ObservedState, settings: &Settings, now: Timestamp) -> Plan {
    if let Some(plan) = plan_if_on_hold(observed, now) {
        return plan;
    }
    let ObservedState {
        workload,
        secrets,
        topology,
        residency,
        ..
    } = observed;
    let validation = ValidationInput::new(observed);
    let effective = EffectiveStore::resolve(&observed.store, workload, topology, &validation);
    let store: &PrivacyDataStore = &effective.store;
    let basis = validate(store, &validation)
        .map_err(HoldReason::from)
        .and_then(|spec| PlanBasis::decide(&effective, spec, workload, topology, residency, now));
    match basis {
        Ok(basis) => plan_phases(&basis, observed, settings, now),
        Err(reason) => {
            let draft = reason.status(&AvailabilityInput {
                store,
                pods: &workload.pods,
                nodes: &topology.nodes,
                draining_nodes: &topology.draining_nodes,
                adding_temporary_standby: effective.adding_temporary_standby,
            });
            let plan = Plan::certificates_only(store, &workload.pods, secrets, now, draft);
            namespace_policy::enforce(plan, observed, now)
        }
    }
}

/// Returns the plan for a store that is being deleted, is paused, or waits for the objects of a
/// deleted store of the same name to disappear. Returns `None` for any other store.
fn plan_if_on_hold(observed: &ObservedState, now: Timestamp) -> Option<Plan> {
    let ObservedState {
        workload,
        secrets,
        topology,
        blockers,
        ..
    } = observed;
    let store: &PrivacyDataStore = &observed.store;
    let availability = AvailabilityInput {
        store,
        pods: &workload.pods,
        nodes: &topology.nodes,
        draining_nodes: &topology.draining_nodes,
        adding_temporary_standby: false,
    };
    if may_finalize(observed) {
        let Some(mut steps) = super::import::release_source(store, now) else {
            return Some(Plan {
                requeue_after: Some(Duration::from_secs(10)),
                ..Plan::on_hold(Vec::new(), assess::deleting(&availability))
            });
        };
        steps.extend(deletion_steps(store, &workload.pvcs, &observed.ownership));
        return Some(Plan::on_hold(steps, assess::deleting(&availability)));
    }
    if blockers.namespace_terminating {
        return Some(Plan::on_hold(Vec::new(), assess::deleting(&availability)));
    }
    if is_paused(store) {
        let draft = assess::paused(&availability);
        let plan = Plan::certificates_only(store, &workload.pods, secrets, now, draft);
        return Some(namespace_policy::enforce(plan, observed, now));
    }
    let leftovers = PredecessorLeftovers::detect(observed)?;
    let draft = assess::waiting_for_predecessor(&availability, &leftovers.message());
    Some(Plan::on_hold(leftovers.cleanup_steps(), draft))
}

/// Runs the phases in the order in which their steps must be applied. They use `basis.store`, whose
/// spec includes the operator's overrides: a retained image or a temporary standby.
fn plan_phases(
    basis: &PlanBasis<'_>,
    observed: &ObservedState,
    settings: &Settings,
    now: Timestamp,
) -> Plan {
    let ObservedState {
        workload,
        children,
        secrets,
        topology,
        residency,
        storage_classes,
        ..
    } = observed;
    let (store, pods, violations) = (basis.store, &workload.pods, &basis.violations);
    let drill_running = drill_blocks_disruption(&observed.clusters, now);
    let lifecycle = basis.lifecycle_input(workload, topology, settings, drill_running);
    let children_input = ChildrenInput {
        drill_running,
        store,
        pods,
        children,
        secrets,
        topology,
        validated: &basis.validated,
        placed: &basis.placement.assignments,
        settings,
    };
    let mut metadata_steps = Vec::new();
    let window_start = maintenance_window::defer_restarts(
        store,
        &basis.instances,
        settings,
        now,
        &mut metadata_steps,
    );
    let removals = basis.removals(pods);

    let mut all_steps = Vec::new();
    let steps = &mut all_steps;
    phases::initialize(basis, steps);
    // Deleting the pods that violate the residency policy comes before the steps that create
    // objects and can fail.
    let fencing_delay = phases::fence_violations(basis, workload, now, steps);
    ensure_children(&children_input, now, steps);
    phases::ensure_instances(&lifecycle, &basis.instances, secrets, now, steps);
    let rotation = basis.rotation_input(observed, now);
    let rotation_delay = ca_rotation::plan_rotation(rotation, steps);
    phases::maintain_volumes(basis, workload, topology, storage_classes, now, steps);
    let update = phases::update_pods(&lifecycle, &basis.instances, violations, now, steps);
    if !update.deletes_pod {
        phases::remove_surplus(basis, &removals, workload, children, secrets, steps);
    }
    phases::keep_or_delete_pvcs(basis, workload, residency, now, steps);
    phases::report_outcomes(basis, observed.reported_failover_term, now, steps);
    revoke_safe_to_evict(&lifecycle, steps);
    steps.append(&mut metadata_steps);
    custom_metadata::plan_updates(store, pods, &secrets.metadata, steps);

    let instances = basis.instances_by_slot();
    let mut draft =
        assess::assess(&basis.assessment_input(observed, &instances, &removals, settings, now));
    if store.metadata.deletion_timestamp.is_some() {
        assess::set_deletion_blocked(&mut draft, &observed.blockers.workflows);
    }
    let ready = draft
        .conditions
        .iter_mut()
        .find(|c| c.kind == domicile_api::conditions::READY);
    if let Some((ready, start)) = ready.zip(window_start) {
        ready.message += &format!(
            "; the instances get the upgraded Domicile in the maintenance window at {start}"
        );
    }
    let tolerance_delay = violations.tolerated.remaining(now);
    let delays = [
        fencing_delay,
        rotation_delay,
        tolerance_delay,
        assess::outage::remaining_grace(store, now).filter(|rest| !rest.is_zero()),
        update.time_slot_delay,
        window_start.map(|start| {
            start
                .duration_since(now)
                .unsigned_abs()
                .min(Duration::from_secs(60))
        }),
    ];
    Plan {
        steps: all_steps,
        draft,
        requeue_after: delays.into_iter().flatten().min(),
        residency: Some(violations.summary(&workload.pvcs, &basis.validated, now)),
        stop_mode: violations.stop_mode(),
    }
}
