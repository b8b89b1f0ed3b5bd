//! Decides whether a running failover drill must be aborted, and whether its failover is complete.
//! A drill is a chaos test of a store: one replicated PostgreSQL cluster.
//!
//! The client is the drill's load generator: a pod that commits at a fixed rate and reports its
//! `Progress` to the operator.

use std::sync::Arc;

use domicile_api::drill_progress::{ClientPhase, HEARTBEAT_TIMEOUT_SECONDS, Progress, Second};
use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus};
use domicile_api::{FailoverDrillSpec, PrivacyDataStore, RightsWorkflow};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

use super::store_status::{
    all_instances_ready, current_primary, dependent_workflows, message_suffix,
    projected_late_requests, residency_violation, unready_instances,
};
use super::{RunEnd, affected_instances, erasure_load};

/// The time that the client has to reach its commit rate. The client normally fails earlier, with a
/// more specific cause.
const RAMP_UP_TIMEOUT: SignedDuration = SignedDuration::from_mins(4);
/// How long the client may be unresponsive. Allows for the stall on a node whose instance was just
/// promoted.
const CLIENT_RESPONSE_TIMEOUT: SignedDuration = SignedDuration::from_secs(10);
/// The shortest write outage that aborts a run. A longer RTO in the spec takes precedence.
const MIN_WRITE_OUTAGE_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
/// The time allowed for a new primary to take over, and for instances that the fault did not target
/// to be ready again.
const FAILOVER_TIMEOUT: SignedDuration = SignedDuration::from_mins(1);
/// The time allowed for a targeted instance to recover. Re-cloning may take longer, which the drill
/// then reports as a finding.
const RECOVERY_TIMEOUT: SignedDuration = SignedDuration::from_mins(10);
/// How many seconds commits must succeed before the failover counts as complete.
const STABLE_COMMIT_SECONDS: usize = 10;

/// Which primary a fault was injected into, and when.
#[derive(Clone, Copy, Debug)]
pub struct InjectedFault<'a> {
    /// The instance that was primary at the time.
    pub primary: &'a str,
    /// The time of injection, by the operator's clock.
    pub at: Timestamp,
}

/// The observed state of a run whose client has responded at least once.
#[derive(Clone, Copy, Debug)]
pub struct RunSnapshot<'a> {
    pub drill: &'a FailoverDrillSpec,
    pub store: &'a PrivacyDataStore,
    /// The RightsWorkflows (which process privacy requests) of the store's namespace.
    pub workflows: &'a [Arc<RightsWorkflow>],
    /// The time of the client's first response.
    pub client_started_at: Timestamp,
    /// `None` until the fault is injected.
    pub injected: Option<InjectedFault<'a>>,
    /// The client's latest response.
    pub progress: &'a Progress,
    /// The time since that response.
    pub progress_age: SignedDuration,
    /// The current time, by the operator's clock.
    pub now: Timestamp,
}

/// Returns why the run must end immediately, if it must. The result becomes
/// [`super::DrillOutcome::end`].
#[must_use]
pub fn abort_reason(run: &RunSnapshot<'_>) -> Option<RunEnd> {
    let client_failure = measurement_failure(run).map(RunEnd::MeasurementFailed);
    client_failure
        .or_else(|| check_safety_limits(run))
        .or_else(|| check_write_outage(run))
        .or_else(|| check_recovery(run))
}

/// Returns why the client cannot measure, if it cannot.
fn measurement_failure(run: &RunSnapshot<'_>) -> Option<String> {
    let progress = run.progress;
    if progress.phase == ClientPhase::Failed {
        let cause = progress
            .trouble
            .as_deref()
            .unwrap_or("no cause was reported");
        return Some(format!("the drill client failed: {cause}"));
    }
    // The load never resumes, so the failover could not be seen to complete.
    if progress.phase > ClientPhase::Steady {
        return Some(format!(
            "the drill client stopped its load, because it received no heartbeat from the operator \
             for {HEARTBEAT_TIMEOUT_SECONDS} s; check the CPU load of their nodes, and the network \
             between them"
        ));
    }
    if run.progress_age >= CLIENT_RESPONSE_TIMEOUT {
        return Some(format!(
            "the drill client has not responded for {} s",
            CLIENT_RESPONSE_TIMEOUT.as_secs()
        ));
    }
    let ramping_up = progress.phase < ClientPhase::Steady && run.injected.is_none();
    (ramping_up && run.now.duration_since(run.client_started_at) >= RAMP_UP_TIMEOUT).then(|| {
        let rate = run.drill.load.commits_per_second;
        format!(
            "the drill client did not reach {rate} commits per second within {} minutes",
            RAMP_UP_TIMEOUT.as_mins()
        )
    })
}

/// Ends the run, whatever it has measured, if the store is being deleted or a safety limit is hit.
fn check_safety_limits(run: &RunSnapshot<'_>) -> Option<RunEnd> {
    let store = run.store;
    if store.metadata.deletion_timestamp.is_some() {
        let message = format!("store {} is being deleted", store.name_any());
        return Some(RunEnd::Canceled(message));
    }
    safety_limit(store, run.workflows).map(RunEnd::SafetyLimit)
}

/// Returns a message if the store has data in a region that its residency policy forbids, or if
/// privacy requests that depend on the store are projected to miss their deadline.
#[must_use]
pub fn safety_limit(store: &PrivacyDataStore, workflows: &[Arc<RightsWorkflow>]) -> Option<String> {
    residency_violation(store).or_else(|| {
        let mut workflows = dependent_workflows(store, workflows);
        let late = workflows.find(|w| projected_late_requests(w) > 0)?;
        Some(format!(
            "requests of RightsWorkflow {} are projected to miss their deadline",
            late.name_any()
        ))
    })
}

/// Ends the run if no commit has been acknowledged for longer than the timeout.
fn check_write_outage(run: &RunSnapshot<'_>) -> Option<RunEnd> {
    let expected = i64::from(run.drill.expect.writes_again_seconds);
    let timeout_secs = expected.max(MIN_WRITE_OUTAGE_TIMEOUT.as_secs());
    let outage_millis = run.progress.silent_millis.unwrap_or(0);
    if outage_millis < timeout_secs.saturating_mul(1000) {
        return None;
    }
    Some(match run.injected {
        Some(_) => RunEnd::WriteOutage,
        None => RunEnd::SafetyLimit(format!(
            "no commit was acknowledged for {timeout_secs} s before the fault was injected"
        )),
    })
}

/// Ends the run if an instance has failed or does not recover in time, or if no standby replaces
/// the primary.
fn check_recovery(run: &RunSnapshot<'_>) -> Option<RunEnd> {
    let unready = unready_instances(run.store);
    let Some(injected) = run.injected else {
        let first = unready.first()?;
        return Some(RunEnd::SafetyLimit(format!(
            "instance {} became unready before the fault was injected{}",
            first.name,
            message_suffix(first)
        )));
    };
    let elapsed = run.now.duration_since(injected.at);
    let failed = |e: &InstanceStatus| e.role == Some(InstanceRole::Failed);
    let fault = &run.drill.fault;
    let affected = affected_instances(run.store, fault, injected.primary)
        .unwrap_or_else(|_| vec![injected.primary.to_owned()]);
    let (targeted, others): (Vec<_>, Vec<_>) = unready
        .into_iter()
        .partition(|e| affected.contains(&e.name));
    let mut others = others.into_iter();
    if let Some(other) = others.find(|e| failed(e) || elapsed >= FAILOVER_TIMEOUT) {
        return Some(RunEnd::SafetyLimit(format!(
            "instance {} is not ready, although the fault did not target it{}",
            other.name,
            message_suffix(other)
        )));
    }
    let name = injected.primary;
    if elapsed >= FAILOVER_TIMEOUT && current_primary(run.store) == Some(name) {
        let message = format!("no standby replaced {name} as primary within 1 minute of the fault");
        return Some(RunEnd::NotSurvived(message));
    }
    let mut targeted = targeted.into_iter();
    let targeted =
        targeted.find(|e| failed(e) || elapsed >= RECOVERY_TIMEOUT + fault_duration(run))?;
    let minutes = elapsed.as_mins();
    Some(RunEnd::NotSurvived(format!(
        "instance {} has not recovered {minutes} minutes after the fault{}",
        targeted.name,
        message_suffix(targeted)
    )))
}

/// Returns how long the fault freezes instances, or zero for an instantaneous fault.
fn fault_duration(run: &RunSnapshot<'_>) -> SignedDuration {
    let duration = run.drill.fault.duration().unwrap_or_default();
    SignedDuration::try_from(duration).unwrap_or_default()
}

/// Returns whether another instance is primary, all instances are ready, commits have succeeded for
/// ten seconds, and the run no longer waits for synthetic erasure requests.
#[must_use]
pub fn is_failover_complete(run: &RunSnapshot<'_>) -> bool {
    let Some(injected) = run.injected else {
        return false;
    };
    let primary_changed = current_primary(run.store).is_some_and(|p| p != injected.primary);
    let elapsed = run.now.duration_since(injected.at);
    if elapsed < fault_duration(run) {
        return false;
    }
    let elapsed = elapsed.as_secs();
    primary_changed
        && all_instances_ready(run.store)
        && usize::try_from(elapsed).is_ok_and(|s| s > STABLE_COMMIT_SECONDS)
        && commits_are_stable(&run.progress.seconds, run.drill.load.commits_per_second)
        && erasure_load::is_finished(run.drill, run.progress, run.client_started_at, run.now)
}

/// Returns whether, in the last ten full seconds, no commit failed and at least half of the
/// requested commits were acknowledged.
fn commits_are_stable(seconds: &[Second], rate: i32) -> bool {
    let latest = seconds.iter().rev().take(STABLE_COMMIT_SECONDS);
    let acknowledged: u64 = latest.clone().map(|s| u64::from(s.acknowledged)).sum();
    let expected = u64::try_from(rate).unwrap_or(0) * STABLE_COMMIT_SECONDS as u64;
    latest.len() == STABLE_COMMIT_SECONDS
        && latest.clone().all(|s| s.failed == 0)
        && acknowledged.saturating_mul(2) >= expected
}
