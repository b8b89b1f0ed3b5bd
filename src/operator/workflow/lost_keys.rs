//! Reports that a `RightsWorkflow` has lost keys that encrypt its stored privacy requests, and
//! plans new keys once an administrator accepts the loss. The administrator does so by annotating
//! the workflow with a confirmation code.
//!
//! The gateways stop before the new keys are created, because they still encrypt with the old ones.
//! The time of the loss is then taken from the clock of the ledger. Earlier requests that used a
//! lost key are unreadable, and the workers close them.
//!
//! This module does no I/O. It never accepts a loss automatically, never applies an earlier
//! confirmation code to a later loss, and never changes a valid key.

use std::collections::BTreeSet;

use jiff::Timestamp;
use jiff::civil::Date;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt;

use super::keys::{self, KeyInventory, KeyLoss};
use super::ledger_summary::{LedgerState, LedgerSummary};
use super::observe::ObservedState;
use super::step::{AcceptedKeyLoss, Step};
use crate::common::effective_policy::Problem;
use crate::common::key_names::HASH_KEY;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::names::rights as names;
use domicile_api::{RightsWorkflow, labels};

/// The maximum number of names listed in a message.
const MAX_LISTED_NAMES: usize = 5;

impl KeyLoss {
    fn reason(&self) -> &'static str {
        match self {
            Self::Total => reasons::KEYS_LOST,
            Self::Partial { .. } => reasons::KEYS_DAMAGED,
        }
    }

    /// Returns a message that describes the loss and the remedy.
    #[must_use]
    pub fn message(&self, workflow: &str) -> String {
        let description = match self {
            Self::Total => {
                "is missing, but the ledger holds requests that were encrypted with its keys"
                    .to_owned()
            }
            Self::Partial {
                hash,
                days,
                damaged,
            } => {
                let mut parts = Vec::new();
                if *hash {
                    parts.push(format!("has no valid \"{HASH_KEY}\" key"));
                }
                if !damaged.is_empty() {
                    parts.push(format!("has corrupt keys ({})", format_list(damaged)));
                }
                if !days.is_empty() {
                    let days = format_list(days);
                    parts.push(format!(
                        "is missing daily keys that open requests were encrypted with ({days})"
                    ));
                }
                parts.join(" and ")
            }
        };
        format!(
            "Secret {} {description}. Restore the Secret from a backup. If there is no backup, run `kubectl domicile accept-lost-keys \
             {workflow}` to review the loss and continue with new keys",
            names::keys(workflow)
        )
    }

    /// Describes the consequences of continuing without the lost keys.
    fn impact(&self) -> String {
        let mut parts = Vec::new();
        match self {
            Self::Total => parts.push("no open request can be decrypted".to_owned()),
            Self::Partial { days, .. } if !days.is_empty() => {
                parts.push(format!(
                    "open requests that were encrypted with the daily keys for {} cannot be decrypted",
                    format_list(days)
                ));
            }
            Self::Partial { .. } => {}
        }
        if matches!(self, Self::Total | Self::Partial { hash: true, .. }) {
            parts.push("the desk cannot find earlier requests by identifier".to_owned());
            parts.push("lookups no longer report earlier opt-outs and erasures".to_owned());
            parts.push("any legal hold suspends all erasures at its targets until it is re-hashed or replaced".to_owned());
        }
        if parts.is_empty() {
            parts.push("no request is affected".to_owned());
        }
        parts.join(", and ")
    }

    /// Converts the loss to a problem that stalls the workflow.
    #[must_use]
    pub fn to_problem(&self, workflow: &str) -> Problem {
        Problem::new(reasons::KEYS_LOST, self.message(workflow))
    }
}

fn format_list<T: ToString>(items: &BTreeSet<T>) -> String {
    let mut names: Vec<String> = items
        .iter()
        .take(MAX_LISTED_NAMES)
        .map(ToString::to_string)
        .collect();
    if items.len() > MAX_LISTED_NAMES {
        names.push("…".to_owned());
    }
    names.join(", ")
}

/// Returns the problem for a Secret that has the name of the keys Secret but not its labels.
#[must_use]
pub fn unlabeled_secret_problem(workflow: &str) -> Problem {
    Problem {
        reason: reasons::NAME_TAKEN,
        message: format!(
            "Secret {secret} exists but is not labeled as belonging to this workflow. If it holds the workflow's encryption keys, run \
             `kubectl label secret {secret} {managed}={ours} {label}={workflow}`; otherwise delete it",
            secret = names::keys(workflow),
            managed = labels::MANAGED_BY,
            ours = labels::MANAGED_BY_VALUE,
            label = labels::WORKFLOW,
        ),
    }
}

/// Returns the `KeysPresent` condition.
#[must_use]
pub fn keys_present_condition(
    workflow: &str,
    inventory: Option<&KeyInventory>,
    loss: Option<&KeyLoss>,
) -> ConditionDraft {
    let kind = conditions::KEYS_PRESENT;
    if let Some(loss) = loss {
        let message = format!(
            "{}. Without the lost keys, {}",
            loss.message(workflow),
            loss.impact()
        );
        return ConditionDraft::new(kind, false, loss.reason(), message);
    }
    let mut message = "the encryption keys for open requests are present".to_owned();
    if let Some(at) = inventory.and_then(|s| s.lost_at) {
        message = format!(
            "{message}; the keys for requests submitted before {at:.0} were lost, and those requests end in the unreadable state"
        );
    }
    let days: BTreeSet<Date> = inventory
        .iter()
        .flat_map(|s| s.lost_days.keys().copied())
        .collect();
    if !days.is_empty() {
        message = format!(
            "{message}; the daily keys for {} were lost, and requests that were encrypted with them end in the unreadable state",
            format_list(&days)
        );
    }
    ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, message)
}

/// Returns the code with which an administrator accepts the loss that `condition` reports. The code
/// includes the transition time, so it matches no other loss.
#[must_use]
pub fn confirmation_code(condition: &Condition) -> Option<String> {
    let lost = [reasons::KEYS_LOST, reasons::KEYS_DAMAGED].contains(&condition.reason.as_str());
    if condition.type_ != conditions::KEYS_PRESENT || condition.status != "False" || !lost {
        return None;
    }
    let since = Timestamp::from_second(condition.last_transition_time.0.as_second()).ok()?;
    Some(format!("{}@{since}", condition.reason))
}

/// Returns the confirmation code for the key loss in the workflow's status, if there is one.
#[must_use]
pub fn current_confirmation_code(workflow: &RightsWorkflow) -> Option<String> {
    let mut conditions = workflow.status.iter().flat_map(|s| &s.conditions);
    conditions.find_map(confirmation_code)
}

/// An administrator's decision about a key loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossDecision {
    /// No confirmation matches the current loss.
    Undecided,
    /// The loss is accepted. The new keys are created by the planned steps, or once the gateways
    /// have stopped.
    Accepted,
}

/// Plans new keys if an administrator has accepted the loss. `now` is the operator's time, and
/// determines which days get keys.
pub fn plan_recovery(
    observed: &ObservedState,
    inventory: Option<&KeyInventory>,
    loss: &KeyLoss,
    now: Timestamp,
    steps: &mut Vec<Step>,
) -> LossDecision {
    let workflow = &observed.workflow;
    let Some(code) = workflow.annotations().get(labels::ACCEPT_LOST_KEYS) else {
        return LossDecision::Undecided;
    };
    let matches_loss = |candidate: &String| candidate.split('@').next() == Some(loss.reason());
    let expected = current_confirmation_code(workflow).filter(matches_loss);
    if expected.as_ref() != Some(code) {
        reject_confirmation(
            code,
            "the confirmation code does not match the current key loss",
            steps,
        );
        return LossDecision::Undecided;
    }
    let LedgerState::Known(summary) = &observed.ledger else {
        return LossDecision::Accepted;
    };
    if observed.frontend_pod_count() > 0 {
        return LossDecision::Accepted;
    }
    // `observe` has read the ledger after the last gateway or desk pod terminated.
    let (accepted, impact) = accept_loss(code, loss, summary, inventory);
    // Record the event first: a duplicate event is better than a missing one.
    steps.push(Step::EmitEvent {
        reason: reasons::LOST_KEYS_ACCEPTED,
        note: format!(
            "the loss of encryption keys was accepted, and the operator is generating new keys; {impact}"
        ),
    });
    let required = keys::required_days(now);
    steps.push(match (inventory, loss) {
        (Some(inventory), KeyLoss::Partial { damaged, .. }) => Step::ReplaceLostKeys {
            damaged: damaged.clone(),
            epochs: required.difference(&inventory.epochs).copied().collect(),
            accepted,
            version: inventory.version.clone(),
        },
        _ => Step::CreateKeys {
            epochs: required,
            accepted: Some(accepted),
        },
    });
    steps.push(remove_confirmation(code));
    LossDecision::Accepted
}

/// Combines the loss with earlier accepted losses. Returns the record to store with the keys and a
/// description of the impact.
fn accept_loss(
    code: &str,
    loss: &KeyLoss,
    summary: &LedgerSummary,
    previous: Option<&KeyInventory>,
) -> (AcceptedKeyLoss, String) {
    let mut accepted = AcceptedKeyLoss {
        confirmation_code: code.to_owned(),
        lost_at: previous.and_then(|k| k.lost_at),
        lost_days: previous.map(|k| k.lost_days.clone()).unwrap_or_default(),
    };
    // Forget earlier losses that no longer affect an open request.
    accepted
        .lost_days
        .retain(|day, _| summary.epochs.contains(day));
    let impact = match loss {
        KeyLoss::Total => {
            accepted.lost_at = Some(summary.read_at);
            format!(
                "open requests submitted before {:.0} end in the unreadable state",
                summary.read_at
            )
        }
        KeyLoss::Partial { days, .. } => {
            accepted
                .lost_days
                .extend(days.iter().map(|day| (*day, summary.read_at)));
            format!(
                "open requests that were encrypted with the daily keys for {} end in the unreadable state",
                format_list(days)
            )
        }
    };
    let affects_requests =
        summary.open > 0 && !matches!(loss, KeyLoss::Partial { days, .. } if days.is_empty());
    let no_impact = || "no open request is affected".to_owned();
    (
        accepted,
        if affects_requests {
            impact
        } else {
            no_impact()
        },
    )
}

/// Removes a confirmation annotation that was already acted on, or that was set although no key is
/// lost.
pub fn clear_stale_confirmation(observed: &ObservedState, steps: &mut Vec<Step>) {
    let Some(code) = observed
        .workflow
        .annotations()
        .get(labels::ACCEPT_LOST_KEYS)
    else {
        return;
    };
    let accepted_code = observed
        .keys
        .as_ref()
        .and_then(|k| k.accepted_code.as_ref());
    if accepted_code == Some(code) {
        steps.push(remove_confirmation(code));
    } else {
        reject_confirmation(code, "no key is missing", steps);
    }
}

fn reject_confirmation(code: &str, cause: &str, steps: &mut Vec<Step>) {
    steps.push(Step::EmitEvent {
        reason: reasons::NOT_CONFIRMED,
        note: format!(
            "ignored the annotation {}={code}: {cause}",
            labels::ACCEPT_LOST_KEYS
        ),
    });
    steps.push(remove_confirmation(code));
}

fn remove_confirmation(code: &str) -> Step {
    Step::RemoveAnnotation {
        name: labels::ACCEPT_LOST_KEYS,
        value: code.to_owned(),
    }
}
