//! Computes the status of a store whose reconciliation by the operator is on hold: it is being
//! deleted, is paused, or is waiting for a node or for user action.
//!
//! Previously recorded facts are preserved, because nothing is known to have changed them.

use super::StatusDraft;
use super::available::{AvailabilityInput, available_condition, durable_condition};
use super::ready::no_node_message;
use crate::common::effective_policy::{Problem, summarize_problems};
use crate::common::progress::Progress;
use crate::store::observed_state::NodeTopology;
use crate::store::primary;
use crate::store::validate::ValidatedSpec;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::labels;
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_rules::placement::Placement;

/// Returns a draft that preserves the recorded status and starts with the `Ready`, `Reconciling`
/// and `Stalled` conditions for `progress`.
fn preserve_status(
    input: &AvailabilityInput<'_>,
    progress: Progress,
    reason: &'static str,
    message: &str,
) -> StatusDraft {
    let status = input.store.status.clone().unwrap_or_default();
    let mut drafts = progress.conditions(reason, message).to_vec();
    // Failovers happen without the operator, so the current primary is still reported.
    let leader = primary::current(input.store);
    let (primary, term) = (leader.map(|l| l.name), leader.map(|l| l.term));
    drafts.push(available_condition(input.store, input.pods, primary));
    drafts.push(ConditionDraft::unknown(
        conditions::RESIDENT,
        reasons::UNKNOWN,
        "residency is not checked while reconciliation of the store is on hold; see the Ready condition for the cause",
    ));
    drafts.push(durable_condition(input, primary));
    StatusDraft {
        conditions: drafts,
        summary: status.summary,
        term: term.or(status.term),
        primary: primary.map(str::to_owned),
        volume_size: status.volume_size,
        retained_volumes: status.kept_volumes,
        refused_image: status.refused_image,
        system_identifier: status.system_identifier,
        restore_id: status.restore_id,
        instances: status
            .instances
            .iter()
            .filter(|i| i.region.is_some())
            .map(|i| InstanceStatus {
                stale: input.has_stale_report(&i.name).then_some(true),
                // The volume and the Secret are not checked while the store is on hold.
                disk: None,
                shared_secret: None,
                ..i.operator_fields()
            })
            .collect(),
    }
}

/// Returns the status of a store that is being deleted.
#[must_use]
pub fn deleting(input: &AvailabilityInput<'_>) -> StatusDraft {
    preserve_status(
        input,
        Progress::Reconciling,
        reasons::DELETING,
        "the store is being deleted",
    )
}

/// Replaces the `Ready`, `Reconciling` and `Stalled` conditions to report that deletion is blocked:
/// the store holds the ledger (the database of privacy requests) of the named `RightsWorkflow`s.
pub fn set_deletion_blocked(draft: &mut StatusDraft, workflows: &[String]) {
    let message = format!(
        "deletion is blocked because the store holds the ledger of a workflow: it proceeds when RightsWorkflow {} has been deleted",
        workflows.join(", ")
    );
    for condition in Progress::Reconciling.conditions(reasons::REQUESTS_OPEN, &message) {
        let mut drafts = draft.conditions.iter_mut();
        if let Some(existing) = drafts.find(|v| v.kind == condition.kind) {
            *existing = condition;
        }
    }
}

/// Returns the status of a store that has the pause annotation.
#[must_use]
pub fn paused(input: &AvailabilityInput<'_>) -> StatusDraft {
    let message = format!(
        "reconciliation is paused while the annotation {} is \"true\"",
        labels::PAUSE_RECONCILIATION
    );
    preserve_status(input, Progress::Idle, reasons::PAUSED, &message)
}

/// Returns the status of a store that waits for the objects of a deleted store with the same name
/// to disappear.
#[must_use]
pub fn waiting_for_predecessor(input: &AvailabilityInput<'_>, message: &str) -> StatusDraft {
    let mut draft = preserve_status(input, Progress::Reconciling, reasons::STARTING, message);
    draft.summary = Some(format!("0/{}", input.store.spec.instances()));
    draft
}

/// Returns the status of a store that needs user action.
#[must_use]
pub fn stalled(input: &AvailabilityInput<'_>, problems: &[Problem]) -> StatusDraft {
    let (reason, message) = summarize_problems(problems);
    preserve_status(input, Progress::Stalled, reason, &message)
}

/// Explains why no instance can be placed where a primary is permitted.
#[must_use]
pub fn no_primary_candidate_message(
    topology: &NodeTopology,
    validated: &ValidatedSpec,
    placement: &Placement,
) -> String {
    let message = no_node_message(topology, placement);
    if !message.is_empty() {
        return message;
    }
    format!(
        "no instance is in a region where ResidencyPolicy {} permits a primary",
        validated.permissions.policy_name()
    )
}

/// Returns the status of a store for which no primary candidate can be placed yet. The reason
/// `NoLawfulNode` means that no node that the residency policy permits is available.
#[must_use]
pub fn waiting_for_node(input: &AvailabilityInput<'_>, message: &str) -> StatusDraft {
    let mut draft = preserve_status(
        input,
        Progress::Reconciling,
        reasons::NO_LAWFUL_NODE,
        message,
    );
    draft.summary = Some(format!("0/{}", input.store.spec.instances()));
    draft
}
