//! Plans the steps of one reconciliation of a store.
//!
//! [`plan`] is a pure function of the observed state and the current time: it performs no I/O and
//! uses no randomness. Once all steps have been applied and the store is observed again, it returns
//! no further steps.
//!
//! The order of steps matters. The first primary is recorded before any pod exists, the objects
//! that pods depend on are created before the pods, and removals come last. Every region in a step
//! comes from placement over the validated spec, so no step violates the residency policy.

mod children;

use std::time::Duration;

use jiff::Timestamp;
use kube::ResourceExt;

use super::assess::{self, AssessmentInput};
use super::failover_events;
use super::first_primary::{FirstPrimary, choose_first_primary, is_initialized, last_primary_pvc};
use super::instances::{Instance, collect_instances, compute_placement};
use super::lifecycle::{ensure_certificate, ensure_pvc_and_pod, plan_rolling_update};
use super::observe::ObservedState;
use super::pending_changes::needs_replacement;
use super::predecessor::PredecessorLeftovers;
use super::primary::{self, Leader};
use super::removal::{InstanceRemovals, deletion_steps, remove_surplus_instances};
use super::residency_violations::ResidencyViolations;
use super::step::Step;
use super::validate::{Problem, ValidatedSpec, validate};
use super::{
    annotations, ca_rotation, image, lost_volumes, remote_clusters, retained_volumes, storage,
    temporary_standby,
};
use crate::common::settings::Settings;
use crate::metrics::ResidencySummary;
use children::ensure_children;
use domicile_api::residency_policy::Data;
use domicile_api::{labels, names};
use domicile_rules::placement::{self, SlotAssignment};

/// The result of planning one reconciliation.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The writes to apply, in order. See `apply` for which failures abort the reconciliation.
    pub steps: Vec<Step>,
    /// The status to report.
    pub draft: assess::StatusDraft,
    /// When to reconcile again even if no watched object changes.
    pub requeue_after: Option<Duration>,
    /// The residency summary for the metrics, or `None` if the store was not checked against a
    /// policy.
    pub residency: Option<ResidencySummary>,
    /// Set if these steps take a serving store down because of residency violations. Such a stop is
    /// rate-limited unless a user has confirmed it.
    pub stop_mode: Option<StopMode>,
}

/// Whether stopping a store is subject to the operator's rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopMode {
    /// The stop waits until the rate limit allows it.
    RateLimited,
    /// A user has confirmed the stop, which bypasses the rate limit.
    Immediate,
}

impl Plan {
    /// Splits the steps into regular steps and the final steps of a deleted store. The final steps
    /// must wait for the last attestation, because the store is not reconciled again once its
    /// finalizer is removed.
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
        observed: &ObservedState,
        now: Timestamp,
        draft: assess::StatusDraft,
    ) -> Self {
        let mut plan = Self::status_only(draft);
        for instance in observed.certificates.keys() {
            ensure_certificate(observed, instance, now, &mut plan.steps);
        }
        plan
    }

    /// Returns a plan without steps.
    fn status_only(draft: assess::StatusDraft) -> Self {
        Self {
            steps: Vec::new(),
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
    let store = &observed.store;
    let deleted = store.metadata.deletion_timestamp.is_some();
    // A deleted store is reconciled as usual while it holds a workflow's requests, which must be
    // closed first.
    if deleted && observed.blocking_workflows.is_empty() {
        return Plan {
            steps: deletion_steps(observed),
            draft: assess::deleting(observed),
            requeue_after: None,
            residency: None,
            stop_mode: None,
        };
    }
    if observed.namespace_terminating {
        return Plan::status_only(assess::deleting(observed));
    }
    if store
        .annotations()
        .get(labels::PAUSE)
        .is_some_and(|v| v == "true")
    {
        return Plan::certificates_only(observed, now, assess::paused(observed));
    }
    if let Some(leftovers) = PredecessorLeftovers::detect(observed) {
        return Plan {
            steps: leftovers.cleanup_steps(),
            ..Plan::status_only(assess::waiting_for_predecessor(
                observed,
                &leftovers.message(),
            ))
        };
    }
    let with_fallback = image::with_fallback_image(observed);
    let observed = with_fallback.as_ref().unwrap_or(observed);
    let with_standby = temporary_standby::with_temporary_standby(observed);
    let observed = with_standby.as_ref().unwrap_or(observed);
    let store = &observed.store;
    let PlanBasis {
        validated,
        violations,
        placement,
        primary,
        term,
        record_primary,
        mut instances,
    } = match build_plan_basis(observed, now) {
        Ok(basis) => basis,
        Err(draft) => return Plan::certificates_only(observed, now, *draft),
    };
    let mut steps = Vec::new();
    if !store
        .finalizers()
        .iter()
        .any(|f| f == labels::STORE_FINALIZER)
        && !deleted
    {
        steps.push(Step::AddFinalizer);
    }
    steps.extend(record_primary);
    let leader = Leader {
        name: &primary,
        term,
    };

    // Handle the primary first, so that a failure for a standby cannot block its recovery.
    instances.sort_by_key(|i| (i.name != primary, i.placement.slot));
    // Fencing comes before the steps that create objects and can fail.
    let fencing_delay = violations.plan_fencing(observed, leader, now, &mut steps);
    violations.plan_pvc_annotations(observed, now, &mut steps);
    violations.consume_confirmation(observed, &mut steps);
    ensure_children(
        observed,
        &validated,
        &placement.assignments,
        settings,
        now,
        &mut steps,
    );
    for instance in &instances {
        ensure_certificate(observed, &instance.name, now, &mut steps);
        ensure_pvc_and_pod(observed, &validated, instance, leader, settings, &mut steps);
    }
    let rotation_delay = ca_rotation::plan_rotation(observed, &instances, now, &mut steps);
    lost_volumes::replace_lost_volume(observed, &instances, leader, now, &mut steps);
    storage::reconcile_pvcs(observed, &instances, &primary, &mut steps);
    let is_rolling_update = plan_rolling_update(
        observed,
        &instances,
        &primary,
        (&validated, &violations),
        (settings, now),
        &mut steps,
    );
    let is_outdated = |i: &Instance<'_>| needs_replacement(observed, &instances, i, settings);
    let slot_delay =
        remote_clusters::slot_requeue_delay(observed, instances.iter().any(is_outdated));
    let departures = InstanceRemovals::compute(
        observed,
        &validated,
        &placement,
        &instances,
        &violations,
        leader,
    );
    if validated.problems.is_empty() && !is_rolling_update {
        remove_surplus_instances(observed, &placement, &departures, &primary, &mut steps);
    }
    temporary_standby::make_pvcs_permanent(observed, &instances, &mut steps);
    violations.plan_erasure(observed, leader, now, &mut steps);
    annotations::resolve_requests(observed, &validated, leader, now, &mut steps);
    if let Some(event) = failover_events::pending_event(store, observed.reported_failover_term, now)
    {
        steps.push(Step::EmitFailoverEvent(event));
    }
    instances.sort_by_key(|i| i.placement.slot);
    let tolerance_delay = violations.tolerated.deadline().map(|until| {
        let remaining = now.duration_until(until);
        Duration::try_from(remaining).unwrap_or_default()
    });
    let mut draft = assess::assess(&AssessmentInput {
        observed,
        validated: &validated,
        placement: &placement,
        instances: &instances,
        violations: &violations,
        departures: &departures,
        leader,
        settings,
        now,
    });
    let certified = ca_rotation::certified_condition(observed, &instances, now);
    draft.conditions.push(certified);
    let mut provisioned = storage::provisioned_condition(observed, &instances);
    if let Some(retained_message) =
        retained_volumes::retained_volumes_message(observed, &draft.retained_volumes, leader)
    {
        provisioned.message = format!("{}; {retained_message}", provisioned.message);
    }
    draft.conditions.push(provisioned);
    if deleted {
        assess::set_deletion_blocked(&mut draft, &observed.blocking_workflows);
    }
    Plan {
        steps,
        draft,
        requeue_after: fencing_delay
            .into_iter()
            .chain(rotation_delay)
            .chain(tolerance_delay)
            .chain(slot_delay)
            .min(),
        residency: Some(violations.summary(observed, &validated, now)),
        stop_mode: violations.causes_outage.then_some(if violations.confirmed {
            StopMode::Immediate
        } else {
            StopMode::RateLimited
        }),
    }
}

/// The decisions that the rest of the plan depends on: permitted regions, violations, placement and
/// the primary.
pub(super) struct PlanBasis<'a> {
    pub(super) validated: ValidatedSpec,
    pub(super) violations: ResidencyViolations,
    pub(super) placement: placement::Placement,
    /// The name of the primary instance.
    pub(super) primary: String,
    /// The primary's term.
    pub(super) term: i64,
    /// The step that records the first primary, if one has just been chosen.
    pub(super) record_primary: Option<Step>,
    /// The observed objects of each placed instance.
    pub(super) instances: Vec<Instance<'a>>,
}

/// Validates the spec, places the instances and determines the primary.
///
/// Returns the status to report if the store cannot be reconciled. Its instances are then left
/// untouched, so that a policy that is briefly missing (renamed or re-applied) does not take the
/// store down.
pub(super) fn build_plan_basis(
    observed: &ObservedState,
    now: Timestamp,
) -> Result<PlanBasis<'_>, Box<assess::StatusDraft>> {
    let stalled = |problems: &[_]| Box::new(assess::stalled(observed, problems));
    let store = &observed.store;
    let validated = validate(observed).map_err(|problem| stalled(&[problem]))?;
    let current = primary::current(store);
    let primary = current.map(|l| l.name.to_owned());
    if primary.is_none() && !validated.problems.is_empty() {
        return Err(stalled(&validated.problems));
    }

    // The instance that holds the data is placed before slots are assigned to the others.
    let created_primary = primary.clone().filter(|name| was_created(observed, name));
    let data_holder = created_primary.or_else(|| Some(last_primary_pvc(observed)?.1.name_any()));
    let data_holder = data_holder.or_else(|| primary.clone());
    let violations = ResidencyViolations::detect(observed, &validated, data_holder.as_deref(), now);
    let placement = compute_placement(observed, &validated, data_holder.as_deref(), &violations);
    let recorded_primary = primary.filter(|p| {
        remote_clusters::is_remote(store, p)
            || !must_choose_new_primary(observed, &validated, &placement.assignments, p)
    });
    let (primary, term, record_primary) = match recorded_primary {
        Some(primary) => (primary, current.map_or(1, |l| l.term), None),
        None => match first_primary(observed, &validated, &placement.assignments) {
            Ok(Some(FirstPrimary { name, term })) => {
                let term = term.max(status_term(observed).map_or(0, |t| t.saturating_add(1)));
                let record_primary = Step::RecordPrimary {
                    name: name.clone(),
                    term,
                    previous: store.status.as_ref().and_then(|s| s.primary.clone()),
                };
                (name, term, Some(record_primary))
            }
            Ok(None) => {
                return Err(Box::new(assess::waiting_for_node(
                    observed, &validated, &placement,
                )));
            }
            Err(problem) => return Err(stalled(&[problem])),
        },
    };
    let instances = collect_instances(observed, &placement.assignments);
    Ok(PlanBasis {
        validated,
        violations,
        placement,
        primary,
        term,
        record_primary,
        instances,
    })
}

/// Chooses the first primary. If another Kubernetes cluster bootstraps the database, no local
/// instance is chosen, regardless of existing volumes.
fn first_primary(
    observed: &ObservedState,
    validated: &ValidatedSpec,
    placed: &[SlotAssignment],
) -> Result<Option<FirstPrimary>, Problem> {
    match remote_clusters::remote_bootstrap_primary(&observed.store) {
        Some(name) => Ok(Some(FirstPrimary { name, term: 1 })),
        None => choose_first_primary(observed, validated, placed),
    }
}

/// Returns whether the recorded primary was ever created.
fn was_created(observed: &ObservedState, primary: &str) -> bool {
    observed.pvcs.iter().any(|c| c.name_any() == primary) || is_initialized(observed)
}

fn status_term(observed: &ObservedState) -> Option<i64> {
    observed.store.status.as_ref().and_then(|s| s.term)
}

/// Returns whether the recorded primary was never created (no PVC and no system identifier) and no
/// longer has a placement that permits a primary.
///
/// This happens if the nodes or the spec changed after it was recorded. Another primary may then be
/// chosen.
fn must_choose_new_primary(
    observed: &ObservedState,
    validated: &ValidatedSpec,
    placed: &[SlotAssignment],
    primary: &str,
) -> bool {
    let store = observed.store.name_any();
    let has_permitted_placement = placed.iter().any(|p| {
        names::instance(&store, p.slot) == primary
            && validated.permissions.permits(Data::Primary, &p.region)
    });
    !was_created(observed, primary) && !has_permitted_placement
}
