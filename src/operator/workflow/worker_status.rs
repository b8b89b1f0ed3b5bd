//! Derives the parts of the status of a `RightsWorkflow` that describe its workers: the pool in
//! each region, and the `Scaled` and `DeadlinesFeasible` conditions, which report whether
//! autoscaling works and whether legal deadlines can be met.
//!
//! This module does no I/O. Counters that change with every read go in status fields and not in
//! messages, so that an unchanged state yields identical messages.

use std::collections::BTreeSet;

use super::ledger_summary::LedgerState;
use super::observe::ObservedState;
use super::scaling::blockers::{Blocker, Blockers};
use super::scaling::reasons::format_time;
use super::scaling::scale::ScaleOutcome;
use super::scaling::state::{PoolScalingState, WorkflowScalingState};
use crate::common::metadata::is_paused;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::labels;
use domicile_api::rights_workflow::{PoolStatus, Scaling};
use domicile_rules::scaling::{DeadlineForecast, ScalingReason};

const OVERDUE_MESSAGE: &str = "some open requests are past their legal deadline";

fn scaling_state(observed: &ObservedState) -> Option<&WorkflowScalingState> {
    observed.scaling.as_ref().map(|report| &report.state)
}

/// Returns whether the autoscaler has made no decision yet, or none since the ledger could be read.
#[must_use]
pub fn awaits_first_decision(observed: &ObservedState) -> bool {
    let is_ledger_known = matches!(observed.ledger, LedgerState::Known(_));
    scaling_state(observed).is_none_or(|state| is_ledger_known && state.blockers.is_none())
}

/// Returns the number of requests projected to miss their deadline, excluding those already
/// overdue.
#[must_use]
pub fn projected_late(observed: &ObservedState) -> i64 {
    let forecast = scaling_state(observed).and_then(|s| s.forecast.as_ref());
    forecast.map_or(0, |o| i64::try_from(o.late.projected).unwrap_or(i64::MAX))
}

/// Returns the status of each pool. `ready` returns the number of ready workers in a region.
#[must_use]
pub fn pool_statuses(observed: &ObservedState, ready: impl Fn(&str) -> i32) -> Vec<PoolStatus> {
    let reported = observed.workflow.status.iter().flat_map(|s| &s.pools);
    let reported: Vec<&PoolStatus> = reported.collect();
    let local = observed.locality().local_part();
    let spec = &local.spec.workers;
    let to_i32 = |n: u32| i32::try_from(n).ok();
    let pool_status = |region: &String| {
        let scaling = scaling_state(observed).into_iter().flat_map(|s| &s.pools);
        let desired = scaling
            .map(|p| &p.desired)
            .find(|desired| desired.region == *region);
        // Without a current decision, keep the previous values, because an external scaler may use
        // them.
        let previous = reported.iter().find(|p| p.region == *region);
        let reasons = observed.scaling.as_ref().map(|scaling| &scaling.reasons);
        PoolStatus {
            region: region.clone(),
            desired: desired.map_or(previous.and_then(|p| p.desired), |w| to_i32(w.workers)),
            needed: desired.and_then(|w| w.needed).and_then(to_i32),
            ready: Some(ready(region)),
            reason: match reasons {
                Some(reasons) => reasons.get(region).cloned(),
                None => previous.and_then(|p| p.reason.clone()),
            },
        }
    };
    let mut statuses: Vec<PoolStatus> = spec.pools.iter().map(|p| pool_status(&p.region)).collect();
    statuses.sort_by(|a, b| a.region.cmp(&b.region));
    statuses
}

/// Returns the `Scaled` condition: whether the worker pools follow the autoscaler's decision.
#[must_use]
pub fn scaled_condition(observed: &ObservedState) -> ConditionDraft {
    let kind = conditions::SCALED;
    let Some(state) = scaling_state(observed) else {
        let message = "the operator has not calculated the number of workers yet";
        return ConditionDraft::unknown(kind, reasons::UNKNOWN, message);
    };
    if observed.workflow.spec.workers.scaling == Scaling::Recommend {
        let message = "spec.workers.scaling is Recommend, so the operator reports the required number of workers in status.pools and \
            leaves scaling to an external autoscaler or administrator";
        return ConditionDraft::new(kind, true, reasons::RECOMMENDED, message);
    }
    let failures = state.pools.iter().filter_map(|pool| match &pool.outcome {
        ScaleOutcome::Failed(cause) => Some(format!("{}: {cause}", pool.desired.region)),
        _ => None,
    });
    let failures: Vec<String> = failures.collect();
    if !failures.is_empty() {
        let message = format!("failed to scale workers in {}", failures.join("; "));
        return ConditionDraft::new(kind, false, reasons::APPLY_FAILED, message);
    }
    let externally_scaled: Vec<String> = state
        .pools
        .iter()
        .filter_map(external_scaling_message)
        .collect();
    if !externally_scaled.is_empty() {
        let message = format!(
            "{}. The operator reports the required number of workers in status.pools but does not apply it. If this is intended, set \
             spec.workers.scaling to Recommend. To let the operator scale the workers again, stop the external scaling and annotate \
             the workflow with {}: REGION",
            externally_scaled.join("; "),
            labels::TAKE_REPLICAS,
        );
        return ConditionDraft::new(kind, false, reasons::SET_ELSEWHERE, message);
    }
    let connection_limited =
        |p: &&PoolScalingState| matches!(p.desired.reason, ScalingReason::ConnectionLimit(_));
    let connection_limited: Vec<&str> = state
        .pools
        .iter()
        .filter(connection_limited)
        .map(|p| p.desired.region.as_str())
        .collect();
    if !connection_limited.is_empty() {
        let message = format!(
            "store {} does not have enough free connections for the workers needed in {}: raise max_connections in the store's \
             spec.postgres.parameters, or reduce the number of application connections",
            observed.workflow.spec.ledger_ref.name,
            connection_limited.join(", "),
        );
        return ConditionDraft::new(kind, false, reasons::NO_CONNECTIONS, message);
    }
    if state.backlog_error.is_some() {
        let message = "the required number of workers is unknown, so every pool keeps its current size; see the BacklogKnown condition";
        return ConditionDraft::unknown(kind, reasons::UNKNOWN, message);
    }
    let message =
        "every worker pool is scaled to meet the request deadlines, within its min and max";
    ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, message)
}

/// Makes a true `Scaled` condition false if there are `problems` that keep requested workers from
/// running.
pub fn report_missing_workers(drafts: &mut [ConditionDraft], problems: BTreeSet<String>) {
    let kind = conditions::SCALED;
    if let Some(scaled) = drafts.iter_mut().find(|c| c.kind == kind)
        && scaled.status == Some(true)
        && !problems.is_empty()
    {
        let problems = Vec::from_iter(problems).join("; ");
        let message = format!("some requested workers are not running: {problems}");
        *scaled = ConditionDraft::new(kind, false, reasons::WORKERS_MISSING, message);
    }
}

fn external_scaling_message(pool: &PoolScalingState) -> Option<String> {
    let ScaleOutcome::ManagedBy(manager) = &pool.outcome else {
        return None;
    };
    let actor = match manager.as_str() {
        "kube-controller-manager" => "an autoscaler controls",
        _ => "another client has set",
    };
    let region = &pool.desired.region;
    Some(format!(
        "{actor} the number of workers in {region} (field manager {manager})"
    ))
}

/// Returns whether the operator now manages the worker count in all of the comma-separated
/// `regions`, so that the takeover annotation can be removed.
#[must_use]
pub fn is_takeover_complete(observed: &ObservedState, regions: &str) -> bool {
    let is_requested =
        |pool: &&PoolScalingState| regions.split(',').any(|r| r.trim() == pool.desired.region);
    let mut pools = scaling_state(observed).into_iter().flat_map(|s| &s.pools);
    scaling_state(observed).is_some()
        && pools.all(|p| !is_requested(&p) || p.outcome == ScaleOutcome::Applied)
}

/// Returns the `DeadlinesFeasible` condition for a ledger that has been read. `overdue` is whether
/// any open request is already past its deadline.
#[must_use]
pub fn deadlines_feasible_condition(observed: &ObservedState, overdue: bool) -> ConditionDraft {
    let kind = conditions::DEADLINES_FEASIBLE;
    let forecast = scaling_state(observed).and_then(|s| s.forecast.as_ref());
    let blockers = scaling_state(observed).and_then(|s| s.blockers.as_ref());
    let blocked = blockers.and_then(|blockers| blocked_condition(blockers, overdue));
    if let Some(blocked) = blocked.clone().filter(|c| c.status == Some(false)) {
        return blocked;
    }
    match forecast.filter(|o| o.late.projected > 0) {
        Some(forecast) => {
            let (reason, message) = explain_late_requests(forecast);
            let prefix = if overdue {
                format!("{OVERDUE_MESSAGE}, and others ")
            } else {
                "some requests ".to_owned()
            };
            ConditionDraft::new(kind, false, reason, format!("{prefix}{message}"))
        }
        None if overdue => {
            let message =
                format!("{OVERDUE_MESSAGE}; see status.backlog.projectedLate for the count");
            ConditionDraft::new(kind, false, reasons::OVERDUE, message)
        }
        None if let Some(blocked) = blocked => blocked,
        None if forecast.is_none() || blockers.is_none() => {
            let cause = if is_paused(&*observed.workflow) {
                conditions::READY
            } else {
                conditions::BACKLOG_KNOWN
            };
            let message = format!(
                "no open request is past its legal deadline, but the operator cannot currently predict whether open requests will \
                 complete in time; see the {cause} condition"
            );
            ConditionDraft::unknown(kind, reasons::NOT_PROJECTED, message)
        }
        None => {
            let message = "all open requests can complete by their legal deadline within the limits of spec.workers.pools";
            ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, message)
        }
    }
}

/// Returns the `DeadlinesFeasible` condition that the most serious of the `blockers` imply.
fn blocked_condition(blockers: &Blockers, overdue: bool) -> Option<ConditionDraft> {
    let (kind, first) = (conditions::DEADLINES_FEASIBLE, blockers.keys().next()?);
    let as_serious = blockers
        .keys()
        .filter(|blocker| blocker.is_certain() == first.is_certain());
    let causes = Vec::from_iter(as_serious.map(Blocker::describe)).join("; ");
    if !first.is_certain() {
        let message = format!("open requests may miss their legal deadline, because {causes}");
        return Some(ConditionDraft::unknown(kind, first.reason(), message));
    }
    let mut message = format!("open requests cannot complete, because {causes}");
    if overdue {
        message = format!("{OVERDUE_MESSAGE}, and {message}");
    }
    Some(ConditionDraft::new(kind, false, first.reason(), message))
}

/// Returns the reason and message that explain why requests will be late, and the remedy.
fn explain_late_requests(forecast: &DeadlineForecast) -> (&'static str, String) {
    let target = forecast.target.as_deref().unwrap_or("(unknown)");
    let prefix = format!(
        "will miss their legal deadline at target {target} (see status.backlog.projectedLate for the count)"
    );
    if forecast.target_failing {
        let message = format!(
            "{prefix} because the target is failing. More workers would not help; see the TargetsReady condition for the cause"
        );
        return (reasons::TARGET_FAILS, message);
    }
    let remedy = match forecast.late.scale_up_by {
        Some(deadline) => format!(
            "raise max in spec.workers.pools before {}. After that time, additional workers can no longer meet the earliest deadline",
            format_time(deadline)
        ),
        None => "it is too late to add workers, so extend the deadlines where the applicable law permits it (POST /v1/requests/ID/extend)"
            .to_owned(),
    };
    let message = format!("{prefix} even with the maximum number of workers: {remedy}");
    (reasons::TOO_FEW_WORKERS, message)
}
