//! Writes the status of a workflow, and records Kubernetes events for changes of its conditions.
//!
//! An unchanged status is not written, and changes that only affect the counters of open requests
//! (the backlog) are written at most twice a minute. This limits the load on the API server from a
//! workflow that keeps failing or has many requests.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::PatchParams;
use kube::runtime::events::{Event, EventType};
use kube::{Api, Resource, ResourceExt};
use serde_json::json;

use super::assess::StatusDraft;
use super::backlog::BacklogCache;
use super::controller_state::WorkflowControllerState;
use crate::common::context::{call_api, format_error};
use crate::common::events::readiness_event;
use crate::common::owned_objects::{EVENT_ACTION, is_conflict, is_not_found, truncate_note};
use crate::common::status_patch::apply_status;
use domicile_api::rights_workflow::RightsWorkflowStatus;
use domicile_api::{RightsWorkflow, conditions, names};

/// Builds the status from `draft`, keeping the transition times of unchanged conditions.
#[must_use]
pub fn build_status(
    workflow: &RightsWorkflow,
    draft: &StatusDraft,
    now: Timestamp,
) -> RightsWorkflowStatus {
    let mut old = workflow.status.clone().unwrap_or_default();
    for optional in [conditions::CLUSTERS_AGREE, conditions::ERASURES_VERIFIED] {
        if draft.conditions.iter().all(|c| c.kind != optional) {
            old.conditions.retain(|c| c.type_ != optional);
        }
    }
    let generation = workflow.metadata.generation;
    RightsWorkflowStatus {
        conditions: conditions::merge(&old.conditions, &draft.conditions, generation, now),
        observed_generation: generation,
        pools: draft.pools.clone(),
        backlog: draft.backlog.clone(),
        rules_files: draft.rules_files.clone(),
    }
}

/// Returns whether the new status must be written. Changes to backlog counters count only if
/// `counters_due` is set, or if the backlog became empty or non-empty.
#[must_use]
pub fn needs_write(
    old: &RightsWorkflowStatus,
    new: &RightsWorkflowStatus,
    counters_due: bool,
) -> bool {
    let mut old = old.clone();
    // The API server keeps list entries in insertion order, which is not significant.
    old.pools.sort_by(|a, b| a.region.cmp(&b.region));
    let is_backlog_empty = |s: &RightsWorkflowStatus| s.backlog.as_ref().map(|b| b.open == 0);
    if !counters_due && is_backlog_empty(&old) == is_backlog_empty(new) {
        old.backlog.clone_from(&new.backlog);
    }
    old != *new
}

/// The conditions that cause a warning event when they become false or change their reason while
/// false. `Ready` has its own events.
const WARNING_CONDITIONS: [&str; 9] = [
    conditions::ERASURES_VERIFIED,
    conditions::CLUSTERS_AGREE,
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
pub fn warning_events(old: &[Condition], new: &[Condition]) -> Vec<Event> {
    let find = |list: &[Condition], kind: &str| list.iter().find(|c| c.type_ == kind).cloned();
    let ready = find(new, conditions::READY).map(|c| c.message);
    let candidates = WARNING_CONDITIONS
        .into_iter()
        .filter_map(|kind| find(new, kind));
    candidates
        .filter(|c| c.status == "False" && ready.as_ref() != Some(&c.message))
        .filter(|c| {
            let before = find(old, &c.type_);
            before.is_none_or(|b| b.status != c.status || b.reason != c.reason)
        })
        .map(|c| Event {
            type_: EventType::Warning,
            reason: c.reason,
            note: Some(truncate_note(&c.message)),
            action: EVENT_ACTION.to_owned(),
            secondary: None,
        })
        .collect()
}

/// Returns the status to write, if a write is needed.
pub fn pending_status(
    backlogs: &BacklogCache,
    workflow: &RightsWorkflow,
    draft: &StatusDraft,
    now: Timestamp,
) -> Option<RightsWorkflowStatus> {
    let new = build_status(workflow, draft, now);
    let old = workflow.status.clone().unwrap_or_default();
    let uid = workflow.uid().unwrap_or_default();
    if needs_write(&old, &new, backlogs.is_report_due(&uid)) {
        return Some(new);
    }
    if old.backlog == new.backlog {
        backlogs.mark_reported(&uid, new.backlog.as_ref());
    }
    None
}

/// Writes the status if needed, and records events for the changes.
pub async fn report(
    controller_state: &WorkflowControllerState,
    workflow: &RightsWorkflow,
    draft: &StatusDraft,
    now: Timestamp,
) -> anyhow::Result<()> {
    let (ctx, backlogs) = (&controller_state.ctx, &controller_state.backlogs);
    let Some(new) = pending_status(backlogs, workflow, draft, now) else {
        return Ok(());
    };
    let old = workflow.status.clone().unwrap_or_default();
    let uid = workflow.uid().unwrap_or_default();
    let namespace = workflow.namespace().unwrap_or_default();
    let api: Api<RightsWorkflow> = Api::namespaced(ctx.client.clone(), &namespace);
    let patch = json!({ "status": new });
    let params = PatchParams::apply(names::OPERATOR_FIELD_MANAGER).force();
    let name = workflow.name_any();
    let result = call_api(
        "update the status of the workflow",
        Box::pin(apply_status(&api, &workflow.metadata, &params, patch)),
    )
    .await;
    match result {
        Ok(_) => backlogs.mark_reported(&uid, new.backlog.as_ref()),
        Err(error) if is_not_found(&error) || is_conflict(&error) => return Ok(()),
        Err(error) => return Err(error),
    }
    let reference = workflow.object_ref(&());
    let readiness = readiness_event(&old.conditions, &new.conditions);
    for event in readiness
        .into_iter()
        .chain(warning_events(&old.conditions, &new.conditions))
    {
        // A failure to record an event must not fail the reconciliation.
        let result = call_api("create an event", ctx.recorder.publish(&event, &reference));
        if let Err(error) = result.await {
            tracing::warn!(workflow = %name, %namespace, error = format_error(&error), "failed to record a Kubernetes event");
        }
    }
    Ok(())
}
