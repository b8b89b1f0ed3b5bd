//! Checks the preconditions for starting a run of a failover drill (a chaos test of one store, that
//! is, one replicated PostgreSQL cluster). Each unmet precondition is a blocker: a message for the
//! user.
//!
//! A fault is injected only into a fully healthy store, and only if no privacy request that depends
//! on the store is close to its legal deadline. State that is not yet known blocks the start.

use std::collections::BTreeSet;
use std::sync::Arc;

use domicile_api::conditions::{
    AVAILABLE, BACKLOG_KNOWN, CERTIFIED, DURABLE, READY, RESIDENT, reasons,
};
use domicile_api::failover_drill::{DayRange, DrillFault};
use domicile_api::{PrivacyDataStore, PrivacyDataStoreStatus, RightsWorkflow, labels};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

use super::affected_instances;
use super::store_status::{
    current_primary, dependent_workflows, desired_instances, find_condition, message_suffix,
    projected_late_requests, unready_instances,
};
use crate::whatif::instance_name;

/// No drill starts if a privacy request is due within this period.
const DEADLINE_BLACKOUT: SignedDuration = SignedDuration::from_hours(48);

/// The inputs, besides the store itself, that determine whether a drill may start.
#[derive(Clone, Copy, Debug)]
pub struct StartContext<'a> {
    /// The RightsWorkflows (which process privacy requests) of the store's namespace.
    pub workflows: &'a [Arc<RightsWorkflow>],
    /// The days on which no drill starts (`spec.except`).
    pub except: &'a [DayRange],
    pub fault: &'a DrillFault,
    /// The name of this run, once it has one. Its own resources do not count as leftovers.
    pub run: Option<&'a str>,
    /// The names of other runs that still have objects with the label
    /// `domicile.dev/failover-drill`.
    pub leftover_runs: &'a [String],
    /// Whether a restore test (a trial restore of a backup) is running, that is, a pod's
    /// `domicile.dev/drill-of` label names the store.
    pub restore_test_running: bool,
}

/// Returns one message for each unmet precondition. The drill may start if the result is empty.
#[must_use]
pub fn start_blockers(
    store: &PrivacyDataStore,
    context: &StartContext<'_>,
    now: Timestamp,
) -> Vec<String> {
    let name = store.name_any();
    if store.metadata.deletion_timestamp.is_some() {
        return vec![format!("store {name} is being deleted")];
    }
    let paused = store.annotations().get(labels::PAUSE_RECONCILIATION);
    if paused.is_some_and(|value| value == "true") {
        return vec![format!(
            "reconciliation of store {name} is paused: remove the annotation {} to allow the drill",
            labels::PAUSE_RECONCILIATION
        )];
    }
    let Some(status) = &store.status else {
        return vec![format!("store {name} has no status yet")];
    };
    let mut blockers: Vec<String> = excluded_day_blocker(context.except, now)
        .into_iter()
        .collect();
    blockers.extend(health_blockers(store, status));
    let affected =
        current_primary(store).map(|primary| affected_instances(store, context.fault, primary));
    blockers.extend(
        affected
            .and_then(Result::err)
            .map(|error| error.to_string()),
    );
    blockers.extend(operation_blockers(store, status, context));
    blockers.extend(leftover_blockers(store, status, context));
    let workflows = dependent_workflows(store, context.workflows);
    blockers.extend(workflows.filter_map(|w| backlog_blocker(w, now)));
    blockers
}

/// Returns a blocker if `spec.except` covers the current UTC date.
fn excluded_day_blocker(except: &[DayRange], now: Timestamp) -> Option<String> {
    let today = now.strftime("%Y-%m-%d").to_string();
    let mut ranges = except.iter();
    let range = ranges.find(|days| days.from <= today && today <= days.to)?;
    Some(format!(
        "spec.except does not allow drills from {} to {}",
        range.from, range.to
    ))
}

/// Returns the ways in which the store does not match its spec. The `Ready` condition covers most
/// of them: a missing instance, a rollout, an older release.
fn health_blockers(store: &PrivacyDataStore, status: &PrivacyDataStoreStatus) -> Vec<String> {
    let name = store.name_any();
    let generation = store.metadata.generation;
    if status.observed_generation < generation {
        return vec![format!(
            "the operator has not yet reconciled the latest change to store {name}"
        )];
    }
    let single_instance = desired_instances(store) < 2;
    for kind in [READY, RESIDENT, AVAILABLE, DURABLE] {
        // The forecast handles single-instance stores.
        if kind == DURABLE && single_instance {
            continue;
        }
        match find_condition(&status.conditions, kind) {
            Some(current) if current.status == "True" => {}
            Some(current) => {
                return vec![format!(
                    "condition {kind} of store {name} is not True: {}",
                    current.message
                )];
            }
            None => return vec![format!("store {name} has no {kind} condition yet")],
        }
    }
    // Instance statuses are updated sooner than conditions.
    let unready = unready_instances(store).into_iter();
    let mut blockers: Vec<String> = unready
        .map(|e| format!("instance {} is not ready{}", e.name, message_suffix(e)))
        .collect();
    let leaving = status.instances.iter().filter(|e| e.leaving == Some(true));
    blockers
        .extend(leaving.map(|e| format!("instance {} is being removed from the store", e.name)));
    if blockers.is_empty() {
        blockers.extend(sync_blockers(store, status));
    }
    blockers
}

/// Returns a blocker for each standby that is ready but has yet to catch up and become synchronous.
fn sync_blockers(store: &PrivacyDataStore, status: &PrivacyDataStoreStatus) -> Vec<String> {
    let Some(config) = &status.configuration else {
        return vec![format!(
            "store {} has no quorum configuration yet",
            store.name_any()
        )];
    };
    let sync_members: BTreeSet<&str> = config
        .sync_members
        .iter()
        .map(|m| instance_name(m))
        .collect();
    let standbys = status.instances.iter().map(|e| e.name.as_str());
    let standbys = standbys.filter(|name| Some(*name) != current_primary(store));
    standbys
        .filter(|name| !sync_members.contains(name))
        .map(|name| format!("instance {name} is not a synchronous standby yet"))
        .collect()
}

/// Returns a blocker for each requested or running operation on the store.
fn operation_blockers(
    store: &PrivacyDataStore,
    status: &PrivacyDataStoreStatus,
    context: &StartContext<'_>,
) -> Vec<String> {
    // The operator removes these annotations when the operation has finished.
    let key = [
        labels::PROMOTE,
        labels::ACCEPT_DATA_LOSS,
        labels::ROTATE_AUTHORITY,
        labels::STOP_OUTSIDE,
        labels::BACKUP,
    ];
    let annotations = store.annotations();
    let mut blockers: Vec<String> = key
        .into_iter()
        .filter_map(|key| Some((key, annotations.get(key)?)))
        .map(|(key, value)| {
            format!("the operation requested by annotation {key}={value} has not finished")
        })
        .collect();
    if let Some(backup) = status.backup.as_ref().and_then(|b| b.wanted.as_ref()) {
        blockers.push(format!(
            "instance {} is taking a base backup",
            backup.instance
        ));
    }
    if context.restore_test_running {
        blockers.push("a restore test is in progress".to_owned());
    }
    let certified = find_condition(&status.conditions, CERTIFIED);
    if let Some(rotating) = certified.filter(|c| c.reason == reasons::ROTATING) {
        blockers.push(format!(
            "a CA rotation is in progress: {}",
            rotating.message
        ));
    }
    blockers
}

/// Returns a blocker for each earlier run that left resources behind, because two runs could not be
/// told apart.
fn leftover_blockers(
    store: &PrivacyDataStore,
    status: &PrivacyDataStoreStatus,
    context: &StartContext<'_>,
) -> Vec<String> {
    // Use only the primary's status: a standby may still report what it saw as a former primary.
    let primary_status = status.instances.iter();
    let primary_status = primary_status.filter(|e| Some(e.name.as_str()) == current_primary(store));
    let databases = primary_status.flat_map(|e| &e.drills);
    let runs: BTreeSet<&String> = databases
        .chain(&status.drills)
        .chain(context.leftover_runs)
        .filter(|run| Some(run.as_str()) != context.run)
        .collect();
    runs.into_iter()
        .map(|run| format!("resources of the earlier drill run {run} have not been removed yet"))
        .collect()
}

/// Returns a blocker if the workflow's backlog is unknown, or if a request is late or due soon.
fn backlog_blocker(workflow: &RightsWorkflow, now: Timestamp) -> Option<String> {
    let name = workflow.name_any();
    let status = workflow.status.as_ref();
    let backlog_known = status.and_then(|s| find_condition(&s.conditions, BACKLOG_KNOWN));
    let backlog = status.and_then(|s| s.backlog.as_ref());
    let Some(backlog) = backlog.filter(|_| backlog_known.is_some_and(|c| c.status == "True"))
    else {
        let detail = backlog_known.map_or_else(String::new, |c| format!(": {}", c.message));
        return Some(format!(
            "the request backlog of RightsWorkflow {name} is unknown{detail}"
        ));
    };
    let late = projected_late_requests(workflow);
    if late > 0 {
        return Some(format!(
            "{late} open requests of RightsWorkflow {name} are overdue or projected to miss their deadline: see `kubectl domicile \
             explain workflow {name}`"
        ));
    }
    let due = backlog.nearest_deadline.as_ref()?.0;
    (now.duration_until(due) < DEADLINE_BLACKOUT).then(|| {
        format!("a request of RightsWorkflow {name} is due at {due:.0}, and drills do not start within 48 hours of a deadline")
    })
}
