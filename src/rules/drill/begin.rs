//! Checks the preconditions for starting a drill.
//!
//! A fault is injected only into a fully healthy store. State that is not yet known blocks the
//! start.

use std::collections::BTreeSet;
use std::sync::Arc;

use domicile_api::conditions::{
    AVAILABLE, BACKLOG_KNOWN, CERTIFIED, DURABLE, READY, RESIDENT, reasons,
};
use domicile_api::failover_drill::{DayRange, DrillFault};
use domicile_api::{PrivacyDataStore, PrivacyDataStoreStatus, RightsWorkflow, labels};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

use super::copies::{absent, condition, primary, projected_late, resting_on, says, wanted};
use super::victims;
use crate::whatif::instance_of;

/// No drill starts if a privacy request is due within this period.
const DUE_SOON: SignedDuration = SignedDuration::from_hours(48);

/// The inputs, besides the store itself, that determine whether a drill may start.
#[derive(Clone, Copy, Debug)]
pub struct Surroundings<'a> {
    /// The RightsWorkflows of the store's namespace.
    pub workflows: &'a [Arc<RightsWorkflow>],
    /// The days on which no drill starts (`spec.except`).
    pub except: &'a [DayRange],
    pub fault: &'a DrillFault,
    /// The name of this run, once it has one. Its own resources do not count as leftovers.
    pub run: Option<&'a str>,
    /// The names of other runs that still have objects with the label
    /// `domicile.dev/failover-drill`.
    pub left_over: &'a [String],
    /// Whether a restore test is running, that is, a pod's `domicile.dev/drill-of` label names the
    /// store.
    pub test_restore: bool,
}

/// Returns one message for each unmet precondition. The drill may start if the result is empty.
#[must_use]
pub fn to_begin(
    store: &PrivacyDataStore,
    around: &Surroundings<'_>,
    now: Timestamp,
) -> Vec<String> {
    let name = store.name_any();
    if store.metadata.deletion_timestamp.is_some() {
        return vec![format!("store {name} is being deleted")];
    }
    let paused = store.annotations().get(labels::PAUSE);
    if paused.is_some_and(|value| value == "true") {
        return vec![format!(
            "reconciliation of store {name} is paused: remove the annotation {} to allow the drill",
            labels::PAUSE
        )];
    }
    let Some(status) = &store.status else {
        return vec![format!("store {name} has no status yet")];
    };
    let mut missing: Vec<String> = excepted(around.except, now).into_iter().collect();
    missing.extend(not_whole(store, status));
    let hit = primary(store).map(|primary| victims(store, around.fault, primary));
    missing.extend(hit.and_then(Result::err));
    missing.extend(busy(store, status, around));
    missing.extend(left_over(store, status, around));
    let workflows = resting_on(store, around.workflows);
    missing.extend(workflows.filter_map(|w| requests_in_the_way(w, now)));
    missing
}

/// Returns a blocker if `spec.except` covers the current UTC date.
fn excepted(except: &[DayRange], now: Timestamp) -> Option<String> {
    let today = now.strftime("%Y-%m-%d").to_string();
    let mut all = except.iter();
    let found = all.find(|days| days.from <= today && today <= days.to)?;
    Some(format!(
        "spec.except does not allow drills from {} to {}",
        found.from, found.to
    ))
}

/// Returns the ways in which the store does not match its spec. The `Ready` condition covers most
/// of them: a missing instance, a rollout, an older release.
fn not_whole(store: &PrivacyDataStore, status: &PrivacyDataStoreStatus) -> Vec<String> {
    let name = store.name_any();
    let generation = store.metadata.generation;
    if status.observed_generation < generation {
        return vec![format!(
            "the operator has not yet reconciled the latest change to store {name}"
        )];
    }
    let alone = wanted(store) < 2;
    for kind in [READY, RESIDENT, AVAILABLE, DURABLE] {
        // The forecast handles single-instance stores.
        if kind == DURABLE && alone {
            continue;
        }
        match condition(&status.conditions, kind) {
            Some(found) if found.status == "True" => {}
            Some(found) => {
                return vec![format!(
                    "condition {kind} of store {name} is not True: {}",
                    found.message
                )];
            }
            None => return vec![format!("store {name} has no {kind} condition yet")],
        }
    }
    // Instance statuses are updated sooner than conditions.
    let absent = absent(store).into_iter();
    let mut missing: Vec<String> = absent
        .map(|e| format!("instance {} is not ready{}", e.name, says(e)))
        .collect();
    let leaving = status.instances.iter().filter(|e| e.leaving == Some(true));
    missing.extend(leaving.map(|e| format!("instance {} is being removed from the store", e.name)));
    if missing.is_empty() {
        missing.extend(out_of_step(store, status));
    }
    missing
}

/// Returns a blocker for each standby that is ready but has yet to catch up and become synchronous.
fn out_of_step(store: &PrivacyDataStore, status: &PrivacyDataStoreStatus) -> Vec<String> {
    let Some(agreed) = &status.configuration else {
        return vec![format!(
            "store {} has no quorum configuration yet",
            store.name_any()
        )];
    };
    let in_step: BTreeSet<&str> = agreed.sync_members.iter().map(|m| instance_of(m)).collect();
    let standbys = status.instances.iter().map(|e| e.name.as_str());
    let standbys = standbys.filter(|name| Some(*name) != primary(store));
    standbys
        .filter(|name| !in_step.contains(name))
        .map(|name| format!("instance {name} is not a synchronous standby yet"))
        .collect()
}

/// Returns a blocker for each requested or running operation on the store.
fn busy(
    store: &PrivacyDataStore,
    status: &PrivacyDataStoreStatus,
    around: &Surroundings<'_>,
) -> Vec<String> {
    // The operator removes these annotations when the operation has finished.
    let asked = [
        labels::PROMOTE,
        labels::ACCEPT_DATA_LOSS,
        labels::ROTATE_AUTHORITY,
        labels::STOP_OUTSIDE,
        labels::BACKUP,
    ];
    let annotations = store.annotations();
    let mut all: Vec<String> = asked
        .into_iter()
        .filter_map(|asked| Some((asked, annotations.get(asked)?)))
        .map(|(asked, value)| {
            format!("the operation requested by annotation {asked}={value} has not finished")
        })
        .collect();
    if let Some(wanted) = status.backup.as_ref().and_then(|b| b.wanted.as_ref()) {
        all.push(format!(
            "instance {} is taking a base backup",
            wanted.instance
        ));
    }
    if around.test_restore {
        all.push("a restore test is in progress".to_owned());
    }
    let certified = condition(&status.conditions, CERTIFIED);
    if let Some(rotating) = certified.filter(|c| c.reason == reasons::ROTATING) {
        all.push(format!(
            "a CA rotation is in progress: {}",
            rotating.message
        ));
    }
    all
}

/// Returns a blocker for each earlier run that left resources behind, because two runs could not be
/// told apart.
fn left_over(
    store: &PrivacyDataStore,
    status: &PrivacyDataStoreStatus,
    around: &Surroundings<'_>,
) -> Vec<String> {
    // Use only the primary's status: a standby may still report what it saw as a former primary.
    let entry = status.instances.iter();
    let entry = entry.filter(|e| Some(e.name.as_str()) == primary(store));
    let databases = entry.flat_map(|e| &e.drills);
    let all: BTreeSet<&String> = databases
        .chain(&status.drills)
        .chain(around.left_over)
        .filter(|run| Some(run.as_str()) != around.run)
        .collect();
    all.into_iter()
        .map(|run| format!("resources of the earlier drill run {run} have not been removed yet"))
        .collect()
}

/// Returns a blocker if the workflow's backlog is unknown, or if a request is late or due soon.
fn requests_in_the_way(workflow: &RightsWorkflow, now: Timestamp) -> Option<String> {
    let name = workflow.name_any();
    let status = workflow.status.as_ref();
    let known = status.and_then(|s| condition(&s.conditions, BACKLOG_KNOWN));
    let backlog = status.and_then(|s| s.backlog.as_ref());
    let Some(backlog) = backlog.filter(|_| known.is_some_and(|c| c.status == "True")) else {
        let why = known.map_or_else(String::new, |c| format!(": {}", c.message));
        return Some(format!(
            "the request backlog of RightsWorkflow {name} is unknown{why}"
        ));
    };
    let late = projected_late(workflow);
    if late > 0 {
        return Some(format!(
            "{late} open requests of RightsWorkflow {name} are overdue or projected to miss their deadline: see `kubectl domicile \
             explain workflow {name}`"
        ));
    }
    let due = backlog.nearest_deadline.as_ref()?.0;
    (now.duration_until(due) < DUE_SOON).then(|| {
        format!("a request of RightsWorkflow {name} is due at {due:.0}, and drills do not start within 48 hours of a deadline")
    })
}
