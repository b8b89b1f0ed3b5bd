//! Decides whether a running drill must be aborted, and whether its failover is complete.

use std::sync::Arc;

use domicile_api::drill_progress::{ClientPhase, Progress, Second};
use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus};
use domicile_api::{FailoverDrillSpec, PrivacyDataStore, RightsWorkflow};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

use super::copies::{absent, all_serve, outside, primary, projected_late, resting_on, says};
use super::{RunEnd, spike, victims};

/// The time that the client has to reach its commit rate. The client normally fails earlier, with a
/// more specific cause.
const RISES_WITHIN: SignedDuration = SignedDuration::from_mins(4);
/// How long the client may be unresponsive. Allows for the stall on a node whose instance was just
/// promoted.
const UNANSWERED: SignedDuration = SignedDuration::from_secs(10);
/// The shortest write outage that aborts a run. A longer RTO in the spec takes precedence.
const NO_COMMITS: SignedDuration = SignedDuration::from_secs(30);
/// The time allowed for a new primary to take over, and for instances that the fault did not target
/// to be ready again.
const OTHERS_HAVE: SignedDuration = SignedDuration::from_mins(1);
/// The time allowed for a targeted instance to recover. Re-cloning may take longer, which the drill
/// then reports as a finding.
const BACK_WITHIN: SignedDuration = SignedDuration::from_mins(10);
/// How many seconds commits must succeed before the failover counts as complete.
const FLOWING: usize = 10;

/// The target and time of an injected fault.
#[derive(Clone, Copy, Debug)]
pub struct Broken<'a> {
    /// The instance that was primary at the time.
    pub primary: &'a str,
    /// The time of injection, by the operator's clock.
    pub at: Timestamp,
}

/// The observed state of a run whose client has responded at least once.
#[derive(Clone, Copy, Debug)]
pub struct During<'a> {
    pub drill: &'a FailoverDrillSpec,
    pub store: &'a PrivacyDataStore,
    /// The RightsWorkflows of the store's namespace.
    pub workflows: &'a [Arc<RightsWorkflow>],
    /// The time of the client's first response.
    pub since: Timestamp,
    /// `None` until the fault is injected.
    pub broken: Option<Broken<'a>>,
    /// The client's latest response.
    pub client: &'a Progress,
    /// The time since that response.
    pub unheard: SignedDuration,
    /// The current time, by the operator's clock.
    pub now: Timestamp,
}

/// Returns why the run must end immediately, if it must. The result becomes
/// [`super::DrillOutcome::end`].
#[must_use]
pub fn must_end(during: &During<'_>) -> Option<RunEnd> {
    let measuring = not_measured(during).map(RunEnd::NotMeasured);
    measuring
        .or_else(|| harm_to_others(during))
        .or_else(|| no_writes(during))
        .or_else(|| not_back(during))
}

/// Returns why the client cannot measure, if it cannot.
fn not_measured(during: &During<'_>) -> Option<String> {
    let client = during.client;
    if client.phase == ClientPhase::Failed {
        let why = client.trouble.as_deref().unwrap_or("no cause was reported");
        return Some(format!("the drill client failed: {why}"));
    }
    if during.unheard >= UNANSWERED {
        return Some(format!(
            "the drill client has not responded for {} s",
            UNANSWERED.as_secs()
        ));
    }
    let rises = client.phase < ClientPhase::Steady && during.broken.is_none();
    (rises && during.now.duration_since(during.since) >= RISES_WITHIN).then(|| {
        let rate = during.drill.load.commits_per_second;
        format!(
            "the drill client did not reach {rate} commits per second within {} minutes",
            RISES_WITHIN.as_mins()
        )
    })
}

/// Ends the run, regardless of its findings, if the store is being deleted, violates residency, or
/// has requests that will be late.
fn harm_to_others(during: &During<'_>) -> Option<RunEnd> {
    let store = during.store;
    if store.metadata.deletion_timestamp.is_some() {
        let words = format!("store {} is being deleted", store.name_any());
        return Some(RunEnd::ByPerson(words));
    }
    if let Some(outside) = outside(store) {
        return Some(RunEnd::LimitCrossed(outside));
    }
    let mut workflows = resting_on(store, during.workflows);
    let late = workflows.find(|w| projected_late(w) > 0)?;
    Some(RunEnd::LimitCrossed(format!(
        "requests of RightsWorkflow {} are projected to miss their deadline",
        late.name_any()
    )))
}

/// Ends the run if no commit has been acknowledged for longer than the timeout.
fn no_writes(during: &During<'_>) -> Option<RunEnd> {
    let expected = i64::from(during.drill.expect.writes_again_seconds);
    let patience = expected.max(NO_COMMITS.as_secs());
    let silent = during.client.silent_millis.unwrap_or(0);
    let commits = during.client.phase <= ClientPhase::Steady;
    if !commits || silent < patience.saturating_mul(1000) {
        return None;
    }
    Some(match during.broken {
        Some(_) => RunEnd::NoWrites,
        None => RunEnd::LimitCrossed(format!(
            "no commit was acknowledged for {patience} s before the fault was injected"
        )),
    })
}

/// Ends the run if an instance has failed or does not recover in time, or if no standby replaces
/// the primary.
fn not_back(during: &During<'_>) -> Option<RunEnd> {
    let absent = absent(during.store);
    let Some(broken) = during.broken else {
        let first = absent.first()?;
        return Some(RunEnd::LimitCrossed(format!(
            "instance {} became unready before the fault was injected{}",
            first.name,
            says(first)
        )));
    };
    let passed = during.now.duration_since(broken.at);
    let failed = |e: &InstanceStatus| e.role == Some(InstanceRole::Failed);
    let fault = &during.drill.fault;
    let hit = victims(during.store, fault, broken.primary)
        .unwrap_or_else(|_| vec![broken.primary.to_owned()]);
    let (own, others): (Vec<_>, Vec<_>) = absent.into_iter().partition(|e| hit.contains(&e.name));
    let mut others = others.into_iter();
    if let Some(other) = others.find(|e| failed(e) || passed >= OTHERS_HAVE) {
        return Some(RunEnd::LimitCrossed(format!(
            "instance {} is not ready, although the fault did not target it{}",
            other.name,
            says(other)
        )));
    }
    let name = broken.primary;
    if passed >= OTHERS_HAVE && primary(during.store) == Some(name) {
        let words = format!("no standby replaced {name} as primary within 1 minute of the fault");
        return Some(RunEnd::NotSurvived(words));
    }
    let mut own = own.into_iter();
    let own = own.find(|e| failed(e) || passed >= BACK_WITHIN + lasts(during))?;
    let minutes = passed.as_mins();
    Some(RunEnd::NotSurvived(format!(
        "instance {} has not recovered {minutes} minutes after the fault{}",
        own.name,
        says(own)
    )))
}

/// Returns how long the fault freezes instances, or zero for an instantaneous fault.
fn lasts(during: &During<'_>) -> SignedDuration {
    let lasts = during.drill.fault.duration().unwrap_or_default();
    SignedDuration::try_from(lasts).unwrap_or_default()
}

/// Returns whether another instance is primary, all instances are ready, commits have succeeded for
/// ten seconds, and the run no longer waits for synthetic erasure requests.
#[must_use]
pub fn is_over(during: &During<'_>) -> bool {
    let Some(broken) = during.broken else {
        return false;
    };
    let another = primary(during.store).is_some_and(|p| p != broken.primary);
    let passed = during.now.duration_since(broken.at);
    if passed < lasts(during) {
        return false;
    }
    let passed = passed.as_secs();
    another
        && all_serve(during.store)
        && usize::try_from(passed).is_ok_and(|s| s > FLOWING)
        && flow(&during.client.seconds, during.drill.load.commits_per_second)
        && spike::is_over(during.drill, during.client, during.since, during.now)
}

/// Returns whether, in the last ten full seconds, no commit failed and at least half of the
/// requested commits were acknowledged.
fn flow(seconds: &[Second], rate: i32) -> bool {
    let latest = seconds.iter().rev().take(FLOWING);
    let acknowledged: u64 = latest.clone().map(|s| u64::from(s.acknowledged)).sum();
    let asked = u64::try_from(rate).unwrap_or(0) * FLOWING as u64;
    latest.len() == FLOWING
        && latest.clone().all(|s| s.failed == 0)
        && acknowledged.saturating_mul(2) >= asked
}
