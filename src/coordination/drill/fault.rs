//! Orders the fault of a failover drill, and tracks whether the victim injected it.
//!
//! The victim claims an order before it acts, and the coordinator stops the run to take an order
//! back. Both are transactions, so exactly one of them succeeds. The fault makes the database
//! unavailable, so a cluster that is disconnected draws no conclusion from an unchanged order.

use jiff::{SignedDuration, Timestamp};

use super::declaration::{remote_blockers, remote_declarations};
use super::run::{
    FaultOrder, FaultState, LEASE_DURATION, Primary, SharedRun, StopReason, closed_run, open_run,
};
use crate::{ClusterView, RecordError};
use domicile_api::drill_record::DrillRecord;

/// How long the victim may take to claim an order, and then to inject the fault.
pub const CLAIM_TIMEOUT: SignedDuration = SignedDuration::from_secs(10);
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_secs(30);
/// Shorter than the minute after which a run fails because no standby took over.
const EFFECT_TIMEOUT: SignedDuration = SignedDuration::from_secs(55);
/// How long after the fault's end the victim must have confirmed it.
const COMPLETION_TIMEOUT: SignedDuration = SignedDuration::from_secs(90);

fn active_run(
    view: &ClusterView,
    name: &str,
    now: Timestamp,
) -> Result<Option<SharedRun>, RecordError> {
    Ok(open_run(view, name)?.filter(|run| run.stop.is_none() && now < run.ends_at))
}

/// Orders the fault, or returns what prevents it.
pub fn order_fault(
    view: &mut ClusterView,
    name: &str,
    primary: &Primary,
    duration: SignedDuration,
    now: Timestamp,
) -> Result<Vec<String>, RecordError> {
    let Some(mut run) = active_run(view, name, now)? else {
        return Ok(vec!["the run is not open in the other clusters".to_owned()]);
    };
    // Replacing an order could make the victim inject the fault twice.
    if run.fault.is_some_and(|f| f.state != FaultState::Local) {
        return Ok(Vec::new());
    }
    let mut blockers = remote_blockers(view, Some(name))?;
    if !run.drill_uids.contains_key(&primary.cluster) {
        blockers.push(format!(
            "the primary's cluster {} has not joined the run: see the FailoverDrill there",
            primary.cluster
        ));
    }
    if blockers.is_empty() {
        let is_local = primary.cluster == view.local();
        run.fault = Some(FaultOrder {
            primary: primary.clone(),
            ordered_at: now,
            duration,
            state: if is_local {
                FaultState::Local
            } else {
                FaultState::Ordered
            },
            claimed_at: None,
        });
        // The lease outlasts the fault, even if the coordinator fails now.
        run.ends_at = now + duration + LEASE_DURATION;
        run.save(view)?;
    }
    Ok(blockers)
}

/// Claims the order for `primary`, the current one. Returns the time at which the fault must end,
/// or `None` if it must not be injected.
pub fn claim_fault(
    view: &mut ClusterView,
    name: &str,
    primary: &Primary,
    now: Timestamp,
) -> Result<Option<Timestamp>, RecordError> {
    let run = active_run(view, name, now)?;
    let Some(mut run) = run.filter(|run| view.is_connected(&run.coordinator)) else {
        return Ok(None);
    };
    let Some(order) = run.fault.as_mut().filter(|order| {
        order.state == FaultState::Ordered
            && order.primary == *primary
            && primary.cluster == view.local()
            && now.duration_since(order.ordered_at) < CLAIM_TIMEOUT + MAX_CLOCK_SKEW
    }) else {
        return Ok(None);
    };
    (order.state, order.claimed_at) = (FaultState::Claimed, Some(now));
    let until = now + order.duration;
    run.save(view)?;
    Ok(Some(until))
}

/// Confirms that the victim kept the fault until its end.
pub fn complete_fault(view: &mut ClusterView, name: &str) -> Result<(), RecordError> {
    if let Some(mut run) = open_run(view, name)?
        && let Some(order) = &mut run.fault
    {
        order.state = FaultState::Completed;
        run.save(view)?;
    }
    Ok(())
}

/// What the other clusters' state means for the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Supervision {
    Continue,
    /// The fault is confirmed, so the run may complete.
    Confirmed,
    Stop(StopReason),
}

/// Evaluates the run for its coordinator. `term` is the current primary's election term.
pub fn supervise(
    view: &ClusterView,
    name: &str,
    term: i64,
    now: Timestamp,
) -> Result<Supervision, RecordError> {
    let inconclusive = |message| Ok(Supervision::Stop(StopReason::Inconclusive(message)));
    let Some(run) = open_run(view, name)?.filter(|run| now < run.ends_at) else {
        return inconclusive(
            "the run has expired or is missing in the store's coordination database".to_owned(),
        );
    };
    let safety_limit = remote_declarations(view)?
        .into_iter()
        .find_map(|(cluster, remote)| {
            let limit = remote.safety_limit?;
            Some(StopReason::Aborted(format!(
                "in cluster {cluster}, {limit}"
            )))
        });
    if let Some(reason) = run.stop.or(safety_limit) {
        return Ok(Supervision::Stop(reason));
    }
    let Some(order) = run.fault.filter(|_| view.is_connected(view.local())) else {
        return Ok(Supervision::Continue);
    };
    let (elapsed, victim) = (now.duration_since(order.ordered_at), &order.primary.cluster);
    let missed_step = match order.state {
        FaultState::Local | FaultState::Completed => return Ok(Supervision::Confirmed),
        FaultState::Ordered if elapsed >= CLAIM_TIMEOUT => "accept",
        FaultState::Claimed if elapsed >= EFFECT_TIMEOUT && term == order.primary.term => "inject",
        FaultState::Claimed if elapsed >= order.duration + COMPLETION_TIMEOUT => "confirm",
        FaultState::Ordered | FaultState::Claimed => return Ok(Supervision::Continue),
    };
    inconclusive(format!(
        "timed out after {} s waiting for cluster {victim} to {missed_step} the fault: check the operator there",
        elapsed.as_secs()
    ))
}

#[derive(Clone, Debug, PartialEq)]
pub enum ParticipantStep {
    Wait,
    /// Check the preconditions again, claim the order and inject the fault.
    Claim,
    /// Lift the fault, and then confirm it if it lasted until its end.
    Lift {
        is_complete: bool,
    },
    /// Clean up, and report the coordinator's result if there is one.
    Finish(Option<Box<DrillRecord>>),
}

/// Returns a participant's next step. `fault_until` is the end of the fault that it has injected.
pub fn participant_step(
    view: &ClusterView,
    drill: &str,
    name: &str,
    fault_until: Option<Timestamp>,
    now: Timestamp,
) -> Result<ParticipantStep, RecordError> {
    let Some(run) = open_run(view, name)?.filter(|run| now < run.ends_at) else {
        let closed = closed_run(view, drill)?.filter(|run| run.name == name);
        return Ok(ParticipantStep::Finish(closed.and_then(|run| run.report)));
    };
    let is_ordered_here = run
        .fault
        .is_some_and(|f| f.state == FaultState::Ordered && f.primary.cluster == view.local());
    Ok(match fault_until {
        Some(until) if until <= now || run.stop.is_some() => ParticipantStep::Lift {
            is_complete: until <= now,
        },
        None if is_ordered_here && run.stop.is_none() => ParticipantStep::Claim,
        _ => ParticipantStep::Wait,
    })
}
