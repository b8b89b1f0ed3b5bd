//! Writes a workflow's status and records events for condition changes.
//!
//! An unchanged status is not written, and changes that only affect backlog counters are written at
//! most twice a minute. Neither a failing workflow nor a busy ledger therefore adds load on the API
//! server.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::{Patch, PatchParams};
use kube::runtime::events::{Event, EventType};
use kube::{Api, Resource, ResourceExt};
use serde_json::json;

use super::assess::Draft;
use super::workflows::Workflows;
use crate::common::context::{bounded, words};
use crate::common::events::readiness_changed;
use crate::common::owned_objects::{ACTION, is_conflict, is_not_found, short};
use domicile_api::rights_workflow::RightsWorkflowStatus;
use domicile_api::{GROUP, RightsWorkflow, VERSION, conditions, names};

/// Builds the status from `draft`, keeping the transition times of unchanged conditions.
#[must_use]
pub fn status(workflow: &RightsWorkflow, draft: &Draft, now: Timestamp) -> RightsWorkflowStatus {
    let old = workflow.status.clone().unwrap_or_default();
    let generation = workflow.metadata.generation;
    RightsWorkflowStatus {
        conditions: conditions::merge(&old.conditions, &draft.verdicts, generation, now),
        observed_generation: generation,
        pools: draft.pools.clone(),
        backlog: draft.backlog.clone(),
    }
}

/// Returns whether the new status must be written. Changes to backlog counters count only if
/// `counters_due` is set, or if the backlog became empty or non-empty.
#[must_use]
pub fn due(old: &RightsWorkflowStatus, new: &RightsWorkflowStatus, may_report: bool) -> bool {
    let mut old = old.clone();
    // The API server keeps list entries in insertion order, which is not significant.
    old.pools.sort_by(|a, b| a.region.cmp(&b.region));
    let emptied = |s: &RightsWorkflowStatus| s.backlog.as_ref().map(|b| b.open == 0);
    if !may_report && emptied(&old) == emptied(new) {
        old.backlog.clone_from(&new.backlog);
    }
    old != *new
}

/// The conditions that cause a warning event when they become false or change their reason while
/// false. `Ready` has its own events.
const TOLD: [&str; 7] = [
    conditions::KEYS_PRESENT,
    conditions::TARGETS_READY,
    conditions::RULES_COMPLETE,
    conditions::REVIEWED,
    conditions::BACKLOG_KNOWN,
    conditions::DEADLINES_FEASIBLE,
    conditions::SCALED,
];

/// Returns warning events for newly failed conditions, except those whose message `Ready` already
/// reports.
#[must_use]
pub fn news(old: &[Condition], new: &[Condition]) -> Vec<Event> {
    let of = |all: &[Condition], kind: &str| all.iter().find(|c| c.type_ == kind).cloned();
    let ready = of(new, conditions::READY).map(|c| c.message);
    let wrong = TOLD.into_iter().filter_map(|kind| of(new, kind));
    wrong
        .filter(|c| c.status == "False" && ready.as_ref() != Some(&c.message))
        .filter(|c| {
            let before = of(old, &c.type_);
            before.is_none_or(|b| b.status != c.status || b.reason != c.reason)
        })
        .map(|c| Event {
            type_: EventType::Warning,
            reason: c.reason,
            note: Some(short(&c.message)),
            action: ACTION.to_owned(),
            secondary: None,
        })
        .collect()
}

/// Writes the status if needed, and records events for the changes.
pub async fn report(
    workflows: &Workflows,
    workflow: &RightsWorkflow,
    draft: &Draft,
    now: Timestamp,
) -> anyhow::Result<()> {
    let (ctx, backlogs) = (&workflows.ctx, &workflows.backlogs);
    let new = status(workflow, draft, now);
    let old = workflow.status.clone().unwrap_or_default();
    let uid = workflow.uid().unwrap_or_default();
    if !due(&old, &new, backlogs.may_report(&uid)) {
        if old.backlog == new.backlog {
            backlogs.remember_reported(&uid, new.backlog.as_ref());
        }
        return Ok(());
    }
    let namespace = workflow.namespace().unwrap_or_default();
    let api: Api<RightsWorkflow> = Api::namespaced(ctx.client.clone(), &namespace);
    let patch = json!({
        "apiVersion": format!("{GROUP}/{VERSION}"), "kind": "RightsWorkflow",
        // The UID keeps the status from being applied to a recreated workflow of the same name.
        "metadata": { "uid": workflow.uid() }, "status": new,
    });
    let params = PatchParams::apply(names::OPERATOR_FIELD_MANAGER).force();
    let name = workflow.name_any();
    let written = bounded(
        "update the status of the workflow",
        api.patch_status(&name, &params, &Patch::Apply(patch)),
    )
    .await;
    match written {
        Ok(_) => backlogs.remember_reported(&uid, new.backlog.as_ref()),
        Err(error) if is_not_found(&error) || is_conflict(&error) => return Ok(()),
        Err(error) => return Err(error),
    }
    let reference = workflow.object_ref(&());
    let readiness = readiness_changed(&old.conditions, &new.conditions);
    for event in readiness
        .into_iter()
        .chain(news(&old.conditions, &new.conditions))
    {
        // A failure to record an event must not fail the reconciliation.
        let written = bounded("create an event", ctx.recorder.publish(&event, &reference));
        if let Err(error) = written.await {
            tracing::warn!(workflow = %name, %namespace, error = words(&error), "failed to record a Kubernetes event");
        }
    }
    Ok(())
}
