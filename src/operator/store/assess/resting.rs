//! Computes the status of a store whose reconciliation is on hold: it is being deleted, is paused,
//! or is waiting for a node or for user action.
//!
//! Previously recorded facts are preserved, because nothing is known to have changed them.

use super::available::{available, durable};
use super::ready::no_node;
use super::{Draft, desired};
use crate::common::policy_use::{Problem, sum_up};
use crate::common::progress::Progress;
use crate::store::observe::Observed;
use crate::store::primary;
use crate::store::validate::Lawful;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::labels;
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_rules::placement::Placement;

/// Returns a draft that preserves the recorded status and starts with the three progress
/// conditions.
fn kept(observed: &Observed, progress: Progress, (reason, message): (&'static str, &str)) -> Draft {
    let status = observed.store.status.clone().unwrap_or_default();
    let mut verdicts = progress.conditions(reason, message).to_vec();
    // Failovers happen without the operator, so the current primary is still reported.
    let leader = primary::of(&observed.store);
    let (primary, term) = (leader.map(|l| l.name), leader.map(|l| l.term));
    verdicts.push(available(observed, primary));
    verdicts.push(ConditionDraft::unknown(
        conditions::RESIDENT,
        reasons::UNKNOWN,
        "residency is not checked while reconciliation of the store is on hold; see the Ready condition for the cause",
    ));
    verdicts.push(durable(observed, primary));
    Draft {
        verdicts,
        summary: status.summary,
        term: term.or(status.term),
        primary: primary.map(str::to_owned),
        volume_size: status.volume_size,
        kept_volumes: status.kept_volumes,
        refused_image: status.refused_image,
        system_identifier: status.system_identifier,
        instances: status
            .instances
            .into_iter()
            .filter(|i| i.region.is_some())
            .map(|i| InstanceStatus {
                name: i.name,
                region: i.region,
                zone: i.zone,
                node: i.node,
                may_be_primary: i.may_be_primary,
                leaving: i.leaving,
                ..Default::default()
            })
            .collect(),
    }
}

/// Returns the status of a store that is being deleted.
#[must_use]
pub fn deleting(observed: &Observed) -> Draft {
    kept(
        observed,
        Progress::Reconciling,
        (reasons::DELETING, "the store is being deleted"),
    )
}

/// Replaces the progress conditions to report that deletion is blocked by the workflows whose
/// ledger the store holds.
pub fn held(draft: &mut Draft, keeps: &[String]) {
    let message = format!(
        "deletion is blocked because the store holds the ledger of a workflow: delete RightsWorkflow {} first",
        keeps.join(", ")
    );
    for condition in Progress::Reconciling.conditions(reasons::REQUESTS_OPEN, &message) {
        let mut all = draft.verdicts.iter_mut();
        if let Some(before) = all.find(|v| v.kind == condition.kind) {
            *before = condition;
        }
    }
}

/// Returns the status of a store that has the pause annotation.
#[must_use]
pub fn paused(observed: &Observed) -> Draft {
    let message = format!(
        "reconciliation is paused while the annotation {} is \"true\"",
        labels::PAUSE
    );
    kept(observed, Progress::Resting, (reasons::PAUSED, &message))
}

/// Returns the status of a store that waits for the objects of a deleted store with the same name
/// to disappear.
#[must_use]
pub fn succeeding(observed: &Observed, message: &str) -> Draft {
    let mut draft = kept(
        observed,
        Progress::Reconciling,
        (reasons::STARTING, message),
    );
    draft.summary = Some(format!("0/{}", desired(observed)));
    draft
}

/// Returns the status of a store that needs user action.
#[must_use]
pub fn stalled(observed: &Observed, problems: &[Problem]) -> Draft {
    let (reason, message) = sum_up(problems);
    kept(observed, Progress::Stalled, (reason, &message))
}

/// Returns the status of a store for which no primary candidate can be placed yet.
#[must_use]
pub fn waiting(observed: &Observed, lawful: &Lawful, placement: &Placement) -> Draft {
    let mut message = no_node(observed, placement);
    if message.is_empty() {
        message = format!(
            "no instance is in a region where ResidencyPolicy {} permits a primary",
            lawful.permissions.policy()
        );
    }
    let mut draft = kept(
        observed,
        Progress::Reconciling,
        (reasons::NO_LAWFUL_NODE, &message),
    );
    draft.summary = Some(format!("0/{}", desired(observed)));
    draft
}
