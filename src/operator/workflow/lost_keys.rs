//! Detects lost encryption keys, and plans their replacement once an administrator accepts the
//! loss.
//!
//! The gateways stop first, because they still encrypt with the old keys. Requests that were
//! submitted until then (by the ledger's clock) and encrypted with a lost key are unreadable, and
//! the workers close them.
//!
//! This module does no I/O. It never accepts a loss automatically, never applies an earlier
//! confirmation code to a later loss, and never changes a valid key.

use std::collections::BTreeSet;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt;

use super::keys::{self, EPOCH, HASH, KeysSeen};
use super::observe::Observed;
use super::step::{Accepted, Step};
use super::tally::{Tally, TallyReading};
use crate::common::policy_use::Problem;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::names::rights as names;
use domicile_api::{RightsWorkflow, labels};

/// The maximum number of names listed in a message.
const NAMED: usize = 5;
/// The tolerated clock skew between a gateway and the ledger around midnight.
const CLOCKS: SignedDuration = SignedDuration::from_mins(1);

/// The extent of a key loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyLoss {
    /// The whole Secret is missing.
    Whole,
    /// Some of the Secret's keys are missing or corrupt.
    Part {
        /// Whether the hash key is lost.
        hash: bool,
        /// The days that have open requests but no key.
        days: BTreeSet<Date>,
        /// The names of corrupt daily keys. Gateways and workers refuse to start with a corrupt
        /// key.
        damaged: BTreeSet<String>,
    },
}

impl KeyLoss {
    /// Returns the loss in an existing keys Secret, if any.
    #[must_use]
    pub fn of(seen: &KeysSeen, tally: Option<&Tally>) -> Option<Self> {
        // An accepted loss is not reported again. The workers will close its requests shortly.
        let given_up = |day: &Date| {
            let decided = seen.lost_at.max(seen.lost_days.get(day).copied());
            let decided = decided.and_then(|at| at.checked_add(CLOCKS).ok());
            // A day that had not ended by then received a new key, which can be lost again.
            decided.is_some_and(|at| *day < at.to_zoned(TimeZone::UTC).date())
        };
        let needed = tally.into_iter().flat_map(|t| &t.epochs);
        let days: BTreeSet<Date> = needed
            .filter(|day| !seen.epochs.contains(*day) && !given_up(day))
            .copied()
            .collect();
        let damaged = seen.damaged.iter().filter(|name| name.starts_with(EPOCH));
        let damaged: BTreeSet<String> = damaged.cloned().collect();
        let hash = !seen.hash;
        (hash || !days.is_empty() || !damaged.is_empty()).then_some(Self::Part {
            hash,
            days,
            damaged,
        })
    }

    /// Returns whether the key of `day` is lost.
    #[must_use]
    pub fn names(&self, day: Date) -> bool {
        match self {
            Self::Whole => true,
            Self::Part { days, damaged, .. } => {
                days.contains(&day) || damaged.contains(&keys::epoch(day))
            }
        }
    }

    /// Returns whether the loss keeps gateways and workers from starting. Otherwise it affects only
    /// the requests of some days.
    #[must_use]
    pub fn stops(&self) -> bool {
        match self {
            Self::Whole => true,
            Self::Part { hash, damaged, .. } => *hash || !damaged.is_empty(),
        }
    }

    fn reason(&self) -> &'static str {
        match self {
            Self::Whole => reasons::KEYS_LOST,
            Self::Part { .. } => reasons::KEYS_DAMAGED,
        }
    }

    /// Returns a message that describes the loss and the remedy.
    #[must_use]
    pub fn words(&self, workflow: &str) -> String {
        let what = match self {
            Self::Whole => {
                "is missing, but the ledger holds requests that were encrypted with its keys"
                    .to_owned()
            }
            Self::Part {
                hash,
                days,
                damaged,
            } => {
                let mut all = Vec::new();
                if *hash {
                    all.push(format!("has no valid \"{HASH}\" key"));
                }
                if !damaged.is_empty() {
                    all.push(format!("has corrupt keys ({})", listed(damaged)));
                }
                if !days.is_empty() {
                    let days = listed(days);
                    all.push(format!(
                        "is missing daily keys that open requests were encrypted with ({days})"
                    ));
                }
                all.join(" and ")
            }
        };
        format!(
            "Secret {} {what}. Restore the Secret from a backup. If there is no backup, run `kubectl domicile accept-lost-keys \
             {workflow}` to review the loss and continue with new keys",
            names::keys(workflow)
        )
    }

    /// Describes the consequences of continuing without the lost keys.
    fn cost(&self) -> String {
        let mut all = Vec::new();
        match self {
            Self::Whole => all.push("no open request can be decrypted".to_owned()),
            Self::Part { days, .. } if !days.is_empty() => {
                all.push(format!(
                    "open requests that were encrypted with the daily keys for {} cannot be decrypted",
                    listed(days)
                ));
            }
            Self::Part { .. } => {}
        }
        if matches!(self, Self::Whole | Self::Part { hash: true, .. }) {
            all.push("the desk cannot find earlier requests by identifier".to_owned());
        }
        if all.is_empty() {
            all.push("no request is affected".to_owned());
        }
        all.join(", and ")
    }

    /// Converts the loss to a problem that stalls the workflow.
    #[must_use]
    pub fn problem(&self, workflow: &str) -> Problem {
        Problem {
            reason: reasons::KEYS_LOST,
            message: self.words(workflow),
        }
    }
}

fn listed<T: ToString>(all: &BTreeSet<T>) -> String {
    let mut names: Vec<String> = all.iter().take(NAMED).map(ToString::to_string).collect();
    if all.len() > NAMED {
        names.push("…".to_owned());
    }
    names.join(", ")
}

/// Returns the problem for a Secret that has the name of the keys Secret but not its labels.
#[must_use]
pub fn unlabelled(workflow: &str) -> Problem {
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
pub fn verdict(workflow: &str, seen: Option<&KeysSeen>, loss: Option<&KeyLoss>) -> ConditionDraft {
    let kind = conditions::KEYS_PRESENT;
    if let Some(loss) = loss {
        let words = format!(
            "{}. Without the lost keys, {}",
            loss.words(workflow),
            loss.cost()
        );
        return ConditionDraft::new(kind, false, loss.reason(), words);
    }
    let mut words = "the encryption keys for open requests are present".to_owned();
    if let Some(at) = seen.and_then(|s| s.lost_at) {
        words = format!(
            "{words}; the keys for requests submitted before {at:.0} were lost, and those requests end in the unreadable state"
        );
    }
    let days: BTreeSet<Date> = seen
        .iter()
        .flat_map(|s| s.lost_days.keys().copied())
        .collect();
    if !days.is_empty() {
        words = format!(
            "{words}; the daily keys for {} were lost, and requests that were encrypted with them end in the unreadable state",
            listed(&days)
        );
    }
    ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, words)
}

/// Returns the code with which an administrator accepts the loss that `condition` reports. The code
/// includes the transition time, so it matches no other loss.
#[must_use]
pub fn word(condition: &Condition) -> Option<String> {
    let lost = [reasons::KEYS_LOST, reasons::KEYS_DAMAGED].contains(&condition.reason.as_str());
    if condition.type_ != conditions::KEYS_PRESENT || condition.status != "False" || !lost {
        return None;
    }
    let since = Timestamp::from_second(condition.last_transition_time.0.as_second()).ok()?;
    Some(format!("{}@{since}", condition.reason))
}

/// Returns the confirmation code for the key loss in the workflow's status, if there is one.
#[must_use]
pub fn word_of(workflow: &RightsWorkflow) -> Option<String> {
    let mut conditions = workflow.status.iter().flat_map(|s| &s.conditions);
    conditions.find_map(word)
}

/// An administrator's decision about a key loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossDecision {
    /// No confirmation matches the current loss.
    None,
    /// The loss is accepted. The new keys are created by the planned steps, or once the gateways
    /// have stopped.
    GoOn,
}

/// Plans new keys if an administrator has accepted the loss. `now` is the operator's time, and
/// determines which days get keys.
pub fn decide(
    observed: &Observed,
    loss: &KeyLoss,
    now: Timestamp,
    steps: &mut Vec<Step>,
) -> LossDecision {
    let workflow = &observed.workflow;
    let Some(said) = workflow.annotations().get(labels::ACCEPT_LOST_KEYS) else {
        return LossDecision::None;
    };
    let of_this = |word: &String| word.split('@').next() == Some(loss.reason());
    let right = word_of(workflow).filter(of_this);
    if right.as_ref() != Some(said) {
        refuse(
            said,
            "the confirmation code does not match the current key loss",
            steps,
        );
        return LossDecision::None;
    }
    let TallyReading::Known(tally) = &observed.reading else {
        return LossDecision::GoOn;
    };
    if observed.filers() > 0 {
        return LossDecision::GoOn;
    }
    // `observe` has read the ledger after the last gateway or desk pod terminated.
    let (accepted, given_up) = give_up(said, loss, tally, observed.keys.as_ref());
    // Record the event first: a duplicate event is better than a missing one.
    steps.push(Step::Tell {
        reason: reasons::LOST_KEYS_ACCEPTED,
        note: format!(
            "the loss of encryption keys was accepted, and the operator is generating new keys; {given_up}"
        ),
    });
    let wanted = keys::wanted(now);
    steps.push(match (&observed.keys, loss) {
        (Some(seen), KeyLoss::Part { damaged, .. }) => Step::MendKeys {
            damaged: damaged.clone(),
            epochs: wanted.difference(&seen.epochs).copied().collect(),
            accepted,
            version: seen.version.clone(),
        },
        _ => Step::CreateKeys {
            epochs: wanted,
            accepted: Some(accepted),
        },
    });
    steps.push(forget(said));
    LossDecision::GoOn
}

/// Combines the loss with earlier accepted losses. Returns the record to store with the keys and a
/// description of the impact.
fn give_up(
    word: &str,
    loss: &KeyLoss,
    tally: &Tally,
    before: Option<&KeysSeen>,
) -> (Accepted, String) {
    let mut accepted = Accepted {
        word: word.to_owned(),
        lost_at: before.and_then(|k| k.lost_at),
        lost_days: before.map(|k| k.lost_days.clone()).unwrap_or_default(),
    };
    // Forget earlier losses that no longer affect an open request.
    accepted
        .lost_days
        .retain(|day, _| tally.epochs.contains(day));
    let words = match loss {
        KeyLoss::Whole => {
            accepted.lost_at = Some(tally.at);
            format!(
                "open requests submitted before {:.0} end in the unreadable state",
                tally.at
            )
        }
        KeyLoss::Part { days, .. } => {
            accepted
                .lost_days
                .extend(days.iter().map(|day| (*day, tally.at)));
            format!(
                "open requests that were encrypted with the daily keys for {} end in the unreadable state",
                listed(days)
            )
        }
    };
    let concerned =
        tally.open > 0 && !matches!(loss, KeyLoss::Part { days, .. } if days.is_empty());
    let nobody = || "no open request is affected".to_owned();
    (accepted, if concerned { words } else { nobody() })
}

/// Removes a confirmation annotation that was already acted on, or that was set although no key is
/// lost.
pub fn answered(observed: &Observed, steps: &mut Vec<Step>) {
    let Some(said) = observed
        .workflow
        .annotations()
        .get(labels::ACCEPT_LOST_KEYS)
    else {
        return;
    };
    let done = observed.keys.as_ref().and_then(|k| k.accepted.as_ref());
    if done == Some(said) {
        steps.push(forget(said));
    } else {
        refuse(said, "no key is missing", steps);
    }
}

fn refuse(said: &str, why: &str, steps: &mut Vec<Step>) {
    steps.push(Step::Tell {
        reason: reasons::NOT_CONFIRMED,
        note: format!(
            "ignored the annotation {}={said}: {why}",
            labels::ACCEPT_LOST_KEYS
        ),
    });
    steps.push(forget(said));
}

fn forget(said: &str) -> Step {
    Step::RemoveAnnotation {
        name: labels::ACCEPT_LOST_KEYS,
        value: said.to_owned(),
    }
}
