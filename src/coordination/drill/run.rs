//! The shared records of failover drills: the store's open run, and each drill's last closed run.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{ClusterView, RecordError};
use domicile_api::drill_record::DrillRecord;
use domicile_api::failover_drill::DrillPhase;

const OPEN_RECORD: &str = "drill-run";
const CLOSED_PREFIX: &str = "drill-result/";
pub(super) const LEASE_DURATION: SignedDuration = SignedDuration::from_mins(5);
/// Exceeds the maximum of `spec.startWithinMinutes`, so that no cluster can repeat the run.
const CLOSED_RETENTION: SignedDuration = SignedDuration::from_hours(25);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SharedRun {
    pub name: String,
    pub drill: String,
    pub spec_digest: String,
    /// The due time, if the drill has a schedule.
    pub scheduled_at: Option<Timestamp>,
    pub coordinator: String,
    /// The UID of the `FailoverDrill` in each cluster that has opened or joined the run.
    pub drill_uids: BTreeMap<String, String>,
    pub phase: DrillPhase,
    /// When the lease expires, or when the run was closed.
    pub ends_at: Timestamp,
    pub fault: Option<FaultOrder>,
    /// Once this is set, no fault starts, and the victim lifts its fault.
    pub stop: Option<StopReason>,
    /// The coordinator's report. A run that expired has none.
    pub report: Option<Box<DrillRecord>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Primary {
    pub cluster: String,
    pub instance: String,
    pub term: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FaultOrder {
    pub primary: Primary,
    pub ordered_at: Timestamp,
    pub duration: SignedDuration,
    pub state: FaultState,
    /// By the victim's clock.
    pub claimed_at: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FaultState {
    /// The coordinator is the victim, and injects the fault itself.
    Local,
    /// The victim has injected nothing.
    Ordered,
    /// The victim may have injected the fault.
    Claimed,
    /// The victim kept the fault for its whole duration, and has lifted it.
    Completed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopReason {
    /// A user or a safety limit stopped the run.
    Aborted(String),
    /// The run cannot produce a reliable measurement.
    Inconclusive(String),
}

impl SharedRun {
    pub(super) fn save(&self, view: &mut ClusterView) -> Result<(), RecordError> {
        match self.phase {
            DrillPhase::Ended => view.set_shared(&format!("{CLOSED_PREFIX}{}", self.drill), self),
            _ => view.set_shared(OPEN_RECORD, self),
        }
    }
}

/// Returns the open run, even if it has expired.
pub fn current_run(view: &ClusterView) -> Result<Option<SharedRun>, RecordError> {
    view.shared(OPEN_RECORD)
}

pub(super) fn open_run(view: &ClusterView, name: &str) -> Result<Option<SharedRun>, RecordError> {
    Ok(current_run(view)?.filter(|run| run.name == name))
}

pub(super) fn closed_run(
    view: &ClusterView,
    drill: &str,
) -> Result<Option<SharedRun>, RecordError> {
    view.shared(&format!("{CLOSED_PREFIX}{drill}"))
}

/// Parses only `endsAt` of a run, so that a run from an incompatible release is respected until it
/// expires. A record without that field would never expire, and counts as expired.
fn has_ended_by(view: &ClusterView, record: &str, time: Timestamp) -> bool {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Lease {
        ends_at: Timestamp,
    }
    !matches!(view.shared::<Lease>(record), Ok(Some(lease)) if time < lease.ends_at)
}

/// Returns whether a run forbids replacing or evicting an instance.
#[must_use]
pub fn blocks_disruption(view: &ClusterView, now: Timestamp) -> bool {
    !has_ended_by(view, OPEN_RECORD, now)
}

/// Stops the run. Returns true if its fault was ordered but can now never be injected.
pub fn stop_run(
    view: &mut ClusterView,
    name: &str,
    reason: StopReason,
) -> Result<bool, RecordError> {
    let Some(mut run) = open_run(view, name)? else {
        return Ok(false);
    };
    run.stop.get_or_insert(reason);
    run.save(view)?;
    Ok(run.fault.is_some_and(|f| f.state == FaultState::Ordered))
}

/// Records that a participant has ended early. The run continues if that participant has merely
/// failed and is not responsible for the fault.
pub fn leave_run(
    view: &mut ClusterView,
    name: &str,
    reason: StopReason,
) -> Result<(), RecordError> {
    let fault = open_run(view, name)?.and_then(|run| run.fault);
    let owes_fault = fault
        .is_some_and(|f| f.primary.cluster == view.local() && f.state != FaultState::Completed);
    if owes_fault || matches!(reason, StopReason::Aborted(_)) {
        stop_run(view, name, reason)?;
    }
    Ok(())
}

/// Closes the run, unless it is closed already.
pub fn close_run(
    view: &mut ClusterView,
    name: &str,
    report: Option<&DrillRecord>,
    now: Timestamp,
) -> Result<(), RecordError> {
    let Some(mut run) = open_run(view, name)? else {
        return Ok(());
    };
    view.remove_shared(OPEN_RECORD);
    (run.phase, run.ends_at) = (DrillPhase::Ended, now);
    run.report = report.cloned().map(Box::new);
    run.save(view)
}

/// Closes an expired run, and deletes the closed runs that are no longer needed. Records that cannot
/// be parsed expire too, because they would block every later drill.
pub fn expire_runs(view: &mut ClusterView, now: Timestamp) -> Result<(), RecordError> {
    if has_ended_by(view, OPEN_RECORD, now) {
        match current_run(view) {
            Ok(Some(run)) => close_run(view, &run.name, None, now)?,
            Ok(None) | Err(_) => view.remove_shared(OPEN_RECORD),
        }
    }
    for record in view.record_names(CLOSED_PREFIX) {
        if has_ended_by(view, &record, now - CLOSED_RETENTION) {
            view.remove_shared(&record);
        }
    }
    Ok(())
}
