//! Decides which cluster coordinates a due failover drill, so that a drill that exists in several
//! clusters runs once.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::declaration::{DueDrill, remote_blockers, remote_declarations};
use super::run::{LEASE_DURATION, SharedRun, closed_run, current_run};
use crate::{ClusterView, RecordError};
use domicile_api::failover_drill::{DrillPhase, FaultKind};

#[derive(Clone, Debug, PartialEq)]
pub enum StartDecision {
    /// The local cluster may open a run.
    Open,
    /// This open or closed run is the due run.
    Join(Box<SharedRun>),
    Wait(Vec<String>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunRole {
    Coordinator,
    Participant,
}

/// Decides what the local cluster does about a due drill. `victim` is the primary's cluster.
pub fn decide_start(
    view: &ClusterView,
    due: &DueDrill,
    victim: &str,
) -> Result<StartDecision, RecordError> {
    let wait = |message| Ok(StartDecision::Wait(vec![message]));
    let (open, closed) = (current_run(view)?, closed_run(view, &due.name)?);
    for run in open
        .iter()
        .chain(&closed)
        .filter(|run| run.drill == due.name)
    {
        if is_due_run(run, due, view.local()) {
            return Ok(StartDecision::Join(Box::new(run.clone())));
        }
        if may_be_late_manifest(run, due, view.local()) {
            return wait(format!(
                "cluster {} ran this drill just before it was created here: see the result there, or use another name for a new run",
                run.coordinator
            ));
        }
        if due.is_scheduled && run.scheduled_at >= Some(due.due_at) {
            return wait(format!(
                "cluster {} has already started this drill with a different spec or due time: apply the same FailoverDrill in every cluster",
                run.coordinator
            ));
        }
    }
    if let Some(run) = open {
        return wait(format!(
            "FailoverDrill {} is running in cluster {}",
            run.drill, run.coordinator
        ));
    }
    let blockers = remote_blockers(view, None)?;
    if !blockers.is_empty() {
        return Ok(StartDecision::Wait(blockers));
    }
    let declarations = remote_declarations(view)?;
    let mut willing = BTreeMap::from([(view.local(), due)]);
    willing.extend(declarations.iter().filter_map(|(cluster, remote)| {
        let is_same = |d: &&DueDrill| d.name == due.name && d.spec_digest == due.spec_digest;
        Some((cluster.as_str(), remote.due.iter().find(is_same)?))
    }));
    let remedy = format!(
        "apply FailoverDrill {} there with the same spec, and check that drills are enabled there",
        due.name
    );
    if willing.remove(victim).is_none() {
        return wait(format!(
            "the primary is in cluster {victim}, where this drill is not due: {remedy}"
        ));
    }
    let coordinator = if due.fault == FaultKind::ClusterLost {
        let survivor = willing.into_iter().min_by_key(|(_, d)| d.lacks_workers);
        survivor.map(|(cluster, _)| cluster)
    } else {
        Some(victim)
    };
    match coordinator {
        Some(cluster) if cluster == view.local() => Ok(StartDecision::Open),
        Some(cluster) => wait(format!(
            "cluster {cluster} coordinates this drill and has not started it: see the FailoverDrill there"
        )),
        None => wait(format!(
            "another cluster must measure the loss of cluster {victim}: {remedy}"
        )),
    }
}

fn is_due_run(run: &SharedRun, due: &DueDrill, local: &str) -> bool {
    if run.spec_digest != due.spec_digest {
        return false;
    }
    if due.is_scheduled {
        return run.scheduled_at == Some(due.due_at);
    }
    match run.drill_uids.get(local) {
        // Recreating a drill requests a new run.
        Some(uid) => *uid == due.uid,
        None => due.due_at <= run.ends_at,
    }
}

/// A manifest reaches the clusters at different times, and must not cause a fault in each. A late
/// one is indistinguishable from a request for a new run, so it does not get the old result either.
fn may_be_late_manifest(run: &SharedRun, due: &DueDrill, local: &str) -> bool {
    !due.is_scheduled
        && run.spec_digest == due.spec_digest
        && !run.drill_uids.contains_key(local)
        && due.due_at.duration_since(run.ends_at) < due.start_window
}

/// Joins the due run, or opens it as `new_name` if that is given. Returns the run's name and the
/// local cluster's role, or `None` if the drill must wait. It is safe to repeat the call.
pub fn enter_run(
    view: &mut ClusterView,
    due: &DueDrill,
    victim: &str,
    new_name: Option<&str>,
    now: Timestamp,
) -> Result<Option<(String, RunRole)>, RecordError> {
    let local = view.local().to_owned();
    let mut run = match (decide_start(view, due, victim)?, new_name) {
        (StartDecision::Wait(_), _) | (StartDecision::Open, None) => return Ok(None),
        (StartDecision::Join(run), _) => *run,
        (StartDecision::Open, Some(name)) => SharedRun {
            name: name.to_owned(),
            drill: due.name.clone(),
            spec_digest: due.spec_digest.clone(),
            scheduled_at: due.is_scheduled.then_some(due.due_at),
            coordinator: local.clone(),
            drill_uids: BTreeMap::new(),
            phase: DrillPhase::Preparing,
            ends_at: now + LEASE_DURATION,
            fault: None,
            stop: None,
            report: None,
        },
    };
    // The drill is still due, so a coordinator that finds its own run has created nothing for it.
    let role = if run.coordinator == local && run.phase == DrillPhase::Preparing {
        RunRole::Coordinator
    } else {
        RunRole::Participant
    };
    run.drill_uids.insert(local, due.uid.clone());
    run.save(view)?;
    Ok(Some((run.name, role)))
}
