//! Plans the steps (writes to the Kubernetes API) that bring one workflow to its desired state.
//!
//! The steps have this order:
//!
//! 1. Stop pods in regions that the residency policy forbids (`residency`).
//! 2. Request database privileges from the stores (`access`).
//! 3. Create keys (`request_keys`) and certificates (`certificates`), before pods mount them.
//! 4. Create and update the Deployments and other objects, then delete obsolete ones (`children`).
//! 5. Declare the workflow to the other Kubernetes clusters of its ledger (`shared_config`).
//!
//! `deletion` plans the cleanup of a workflow that is being deleted.
//!
//! [`plan`] is a pure function of the observed state and the time, without I/O or randomness. Once
//! a plan is fully applied, planning again yields no steps. Every region in a step has passed
//! validation. A workflow with open requests keeps its finalizer until they are closed or an
//! administrator abandons them.

mod access;
mod certificates;
mod children;
mod deletion;
mod request_keys;
mod residency;
mod shared_config;

use std::collections::BTreeSet;

use jiff::Timestamp;
use kube::ResourceExt;

use super::assess::{self, PlanFindings, StatusDraft};
use super::child_kinds::ChildKind;
use super::desk;
use super::ledger_identity;
use super::observe::ObservedState;
use super::overlap;
use super::shared_keys;
use super::step::Step;
use super::validate::{ValidatedSpec, validate};
use super::{worker_startup, worker_status};
use crate::common::metadata::is_paused;
use crate::common::settings::Settings;
use access::{ensure_bindings, ensure_store_access};
use certificates::ensure_certificates;
use children::{ChildOptions, ensure_children, plan_suspension};
pub(super) use deletion::are_frontends_stopped;
use deletion::{can_finalize, finalization_steps, is_blocked, is_draining};
use domicile_api::conditions::reasons;
use domicile_api::labels;
use request_keys::{KeyPlan, KeyReadiness, plan_keys};
use residency::{enforce_namespace_policy, fence_violating_pods, is_grace_expired};

/// The result of planning one reconciliation.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The writes to apply, in order. The first failure aborts the reconciliation.
    pub steps: Vec<Step>,
    /// The status to report.
    pub draft: StatusDraft,
}

/// Returns the steps to apply and the status to report.
#[must_use]
pub fn plan(observed: &ObservedState, settings: &Settings, now: Timestamp) -> Plan {
    let workflow = &observed.workflow;
    let deleting = workflow.metadata.deletion_timestamp.is_some();
    if deleting && can_finalize(observed) {
        return Plan {
            steps: finalization_steps(observed, now),
            draft: assess::on_hold(
                observed,
                reasons::DELETING,
                "the workflow is being deleted",
                true,
            ),
        };
    }
    if observed.namespace_terminating {
        return Plan {
            steps: Vec::new(),
            draft: if deleting {
                assess::deletion_blocked(observed)
            } else {
                let message = "the workflow's namespace is being deleted";
                assess::on_hold(observed, reasons::DELETING, message, true)
            },
        };
    }
    let mut plan = plan_objects(observed, settings, now);
    let is_starting = plan.steps.iter().any(|step| {
        matches!(
            step,
            Step::Create(..) | Step::IssueCertificate(_) | Step::RenewCookieKeys { .. }
        )
    });
    let upkeep = observed.ownership.upkeep(is_starting);
    plan.steps
        .splice(..0, upkeep.into_iter().map(Step::Ownership));
    plan
}

/// Plans everything except the finalization and the ownership of the workflow's objects.
fn plan_objects(observed: &ObservedState, settings: &Settings, now: Timestamp) -> Plan {
    if is_paused(&*observed.workflow) {
        let pause = format!(
            "reconciliation is paused while the annotation {} is \"true\"",
            labels::PAUSE_RECONCILIATION
        );
        let suspension = overlap::problem(observed).or_else(|| ledger_identity::problem(observed));
        let message = match suspension {
            Some(problem) => format!("{pause}; {}", problem.message),
            None => pause,
        };
        // Gateways keep accepting requests during a pause, and need a new key every day.
        let mut steps = plan_upkeep(observed, now);
        // The administrator may be restoring a backup, so do not destroy keys during the pause.
        steps.retain(|step| !matches!(step, Step::DestroyDailyKeys { .. }));
        let draft = assess::on_hold(observed, reasons::PAUSED, &message, false);
        return enforce_namespace_policy(Plan { steps, draft }, observed, settings, now);
    }
    match validate(observed) {
        Ok(validated) => plan_phases(observed, validated, settings, now),
        Err(problem) => {
            // A briefly missing policy (renamed or re-applied) must not take anything down, and the
            // running pods still need a new key every day.
            let plan = Plan {
                steps: plan_upkeep(observed, now),
                draft: assess::stalled(observed, &[problem]),
            };
            enforce_namespace_policy(plan, observed, settings, now)
        }
    }
}

/// Runs the phases in the order in which their steps must be applied.
fn plan_phases(
    observed: &ObservedState,
    mut validated: ValidatedSpec<'_>,
    settings: &Settings,
    now: Timestamp,
) -> Plan {
    let workflow = &observed.workflow;
    let deleting = workflow.metadata.deletion_timestamp.is_some();
    let may_create = validated.problems.is_empty();
    let grace_expired = is_grace_expired(observed, settings, now);
    let mut problems = validated.problems.clone();
    problems.extend(desk::issuer_problem(workflow, settings));
    let mut findings = PlanFindings {
        deleting,
        worker_delays: worker_startup::describe_delays(observed, now),
        ..PlanFindings::default()
    };

    let mut all_steps = Vec::new();
    let steps = &mut all_steps;
    let finalizers = workflow.finalizers();
    if !deleting && !finalizers.iter().any(|f| f == labels::RIGHTS_FINALIZER) {
        steps.push(Step::AddFinalizer);
    }
    fence_violating_pods(observed, &validated, grace_expired, &mut findings, steps);
    if may_create {
        ensure_store_access(observed, &validated, steps);
    }
    let keys = match may_create || observed.keys.is_some() {
        true => plan_keys(observed, now, steps),
        false => KeyPlan::default(),
    };
    findings.keys_condition = keys.condition;
    findings.waiting_for.extend(keys.waiting_for);
    problems.extend(keys.problem);
    let certificates_ready = ensure_certificates(observed, may_create, now, &mut findings, steps);
    if may_create || observed.cookie_keys.is_some() {
        steps.extend(desk::plan_cookie_keys(observed, now));
    }
    if validated.config.is_none() && problems.is_empty() {
        findings
            .waiting_for
            .push("waiting for the referenced stores to have instances".to_owned());
    }
    let mut declaration = Vec::new();
    if let Some(local) = validated.config.take() {
        match shared_config::merge_config(observed, local, now, &mut declaration) {
            Ok(merged) => validated.config = Some(merged),
            Err(error) => findings.waiting_for.push(format!(
                "waiting for the targets of all clusters: {error:#}"
            )),
        }
    }
    let options = ChildOptions {
        may_create: may_create && keys.readiness == KeyReadiness::Ready && certificates_ready,
        frontends_stopped: keys.readiness == KeyReadiness::StopFrontends
            || deleting && !is_blocked(observed),
        draining: is_draining(observed),
        spared_pods: match grace_expired {
            true => &BTreeSet::new(),
            false => &findings.spared_pods,
        },
    };
    ensure_children(observed, &validated, settings, options, steps);
    steps.extend(worker_startup::plan_replacements(observed, now));
    if may_create {
        ensure_bindings(observed, &mut problems, steps);
    }
    steps.extend(finish_takeover(observed));
    if observed.keys.is_some() {
        steps.extend(ledger_identity::plan_record(observed, None));
    }
    findings
        .waiting_for
        .extend(overlap::pending_check(observed).map(str::to_owned));
    problems.extend(overlap::problem(observed));
    problems.extend(ledger_identity::problem(observed));
    // Last, so that a failover of the store does not hold up the other steps.
    steps.extend(declaration);

    findings.missing_objects = steps.iter().filter_map(describe_required_object).collect();
    Plan {
        steps: all_steps,
        draft: assess::assess(observed, &validated, &findings, &problems),
    }
}

fn finish_takeover(observed: &ObservedState) -> Option<Step> {
    let regions = observed.workflow.annotations().get(labels::TAKE_REPLICAS)?;
    worker_status::is_takeover_complete(observed, regions).then(|| Step::RemoveAnnotation {
        name: labels::TAKE_REPLICAS,
        value: regions.clone(),
    })
}

/// Describes the object that `step` creates, if request processing depends on it.
fn describe_required_object(step: &Step) -> Option<String> {
    match step {
        Step::Create(ChildKind::PodDisruptionBudget | ChildKind::HorizontalPodAutoscaler, _) => {
            None
        }
        Step::Create(kind, object) => {
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            Some(format!("{kind:?} {name}"))
        }
        Step::CreateBinding(component) => Some(format!(
            "the {}'s ClusterRoleBinding",
            component.label_value()
        )),
        _ => None,
    }
}

/// Plans only what running pods need: the protection of legal holds, and the renewal of keys and
/// certificates. A workflow without keys accepts no requests yet, so it needs no renewal.
fn plan_upkeep(observed: &ObservedState, now: Timestamp) -> Vec<Step> {
    let mut steps = Vec::from_iter(plan_suspension(observed));
    if observed.keys.is_some() {
        // The status already reports why the workflow is on hold.
        let _ = shared_keys::plan_request_keys(observed, now, &mut steps);
        ensure_certificates(
            observed,
            false,
            now,
            &mut PlanFindings::default(),
            &mut steps,
        );
        if observed.cookie_keys.is_some() {
            steps.extend(desk::plan_cookie_keys(observed, now));
        }
        steps.extend(ledger_identity::plan_record(observed, None));
    }
    steps
}
