//! Plans the steps that bring one workflow to its desired state.
//!
//! Steps are ordered: first stop pods that violate residency, then request access from the stores,
//! create keys and certificates before the pods that mount them, and delete obsolete objects after
//! that.
//!
//! [`plan`] is a pure function of the observed state and the time, without I/O or randomness. Once
//! a plan is fully applied, planning again yields no steps. Every region in a step has passed
//! validation, and a workflow with open requests is released for deletion only if an administrator
//! abandons them.

mod access;
mod certificates;
mod deletion;
mod objects;
mod residence;

use std::collections::BTreeSet;

use jiff::Timestamp;
use kube::ResourceExt;

use super::assess::{self, Draft};
use super::child_kinds::ChildKind;
use super::desk;
use super::keys;
use super::lost_keys::{self, LossDecision};
use super::observe::Observed;
use super::step::Step;
use super::tally::TallyReading;
use super::validate::validate;
use super::workers;
use crate::common::policy_use::Problem;
use crate::common::settings::Settings;
use access::{bind, grant};
use certificates::certify;
use deletion::{has_open_requests, may_go, steps_of_deletion};
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;
use objects::{Extent, furnish};
use residence::{grace_is_over, stop_outside};

/// The result of planning one reconciliation.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The writes to apply, in order. The first failure aborts the reconciliation.
    pub steps: Vec<Step>,
    /// The status to report.
    pub draft: Draft,
}

/// What planning found that keeps a workflow from matching its spec, other than validation
/// problems.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Obstacles {
    /// Messages about what the workflow is waiting for.
    pub waits: Vec<String>,
    /// Messages about pods that violate the residency policy.
    pub outside: Vec<String>,
    /// Messages about pods that violate a changed policy or Region and are within the grace period.
    pub tolerated: Vec<String>,
    /// Messages about pods whose location cannot be verified.
    pub unsure: Vec<String>,
    /// The names of the pods in `tolerated` and `unverified`.
    pub spared: BTreeSet<String>,
    /// Whether the workflow is being deleted and is waiting for its open requests to finish.
    pub closing: bool,
    /// The kind and name of each object being created that request processing depends on.
    pub lacks: Vec<String>,
    /// The `KeysPresent` condition. `None` if it cannot be determined now, which keeps the previous
    /// value.
    pub keys: Option<conditions::ConditionDraft>,
}

/// Returns the steps to apply and the status to report.
#[must_use]
pub fn plan(observed: &Observed, settings: &Settings, now: Timestamp) -> Plan {
    let workflow = &observed.workflow;
    let deleted = workflow.metadata.deletion_timestamp.is_some();
    if deleted && may_go(observed) {
        return Plan {
            steps: steps_of_deletion(observed),
            draft: assess::resting(
                observed,
                (reasons::DELETING, "the workflow is being deleted".into()),
                true,
            ),
        };
    }
    if observed.namespace_ending {
        return Plan {
            steps: Vec::new(),
            draft: if deleted {
                assess::held(observed)
            } else {
                let words = "the workflow's namespace is being deleted".to_owned();
                assess::resting(observed, (reasons::DELETING, words), true)
            },
        };
    }
    let paused = workflow.annotations().get(labels::PAUSE);
    if paused.is_some_and(|v| v == "true") {
        let words = format!(
            "reconciliation is paused while the annotation {} is \"true\"",
            labels::PAUSE
        );
        // Gateways keep accepting requests during a pause, and need a new key every day.
        let mut steps = upkeep(observed, now);
        // The administrator may be restoring a backup, so do not destroy keys during the pause.
        steps.retain(|step| !matches!(step, Step::DestroyEpochs { .. }));
        return Plan {
            steps,
            draft: assess::resting(observed, (reasons::PAUSED, words), false),
        };
    }
    let lawful = match validate(observed) {
        Ok(lawful) => lawful,
        Err(problem) => {
            // A briefly missing policy (renamed or re-applied) must not take anything down, and the
            // running pods still need a new key every day.
            return Plan {
                steps: upkeep(observed, now),
                draft: assess::stalled(observed, &[problem]),
            };
        }
    };
    let mut steps = Vec::new();
    let mut obstacles = Obstacles {
        closing: deleted,
        ..Obstacles::default()
    };
    let mut problems = lawful.problems.clone();
    if !workflow
        .finalizers()
        .iter()
        .any(|f| f == labels::RIGHTS_FINALIZER)
        && !deleted
    {
        steps.push(Step::AddFinalizer);
    }
    let (over, nobody) = (grace_is_over(observed, settings, now), BTreeSet::new());
    stop_outside(observed, &lawful, over, &mut obstacles, &mut steps);
    let grows = problems.is_empty();
    if grows {
        grant(observed, &lawful, &mut steps);
    }
    let (equipped, pauses) = if grows || observed.keys.is_some() {
        provide_keys(observed, now, &mut obstacles, &mut problems, &mut steps)
    } else {
        (false, false)
    };
    let certified = certify(observed, grows, now, &mut obstacles, &mut steps);
    if grows || observed.cookie_keys.is_some() {
        steps.extend(desk::cookie_keys(observed, now));
    }
    if lawful.config.is_none() && problems.is_empty() {
        obstacles
            .waits
            .push("waiting for the referenced stores to have instances".to_owned());
    }
    furnish(
        observed,
        &lawful,
        settings,
        Extent {
            grows: grows && equipped && certified,
            closed: pauses || deleted && !has_open_requests(observed),
            ending: deleted,
            spared: if over { &nobody } else { &obstacles.spared },
        },
        &mut steps,
    );
    if grows {
        bind(observed, &mut problems, &mut steps);
    }
    let given = workflow.annotations().get(labels::TAKE_REPLICAS);
    if let Some(regions) = given.filter(|regions| workers::are_taken_over(observed, regions)) {
        steps.push(Step::RemoveAnnotation {
            name: labels::TAKE_REPLICAS,
            value: regions.clone(),
        });
    }
    obstacles.lacks = steps.iter().filter_map(needed_by_requests).collect();
    let draft = assess::assess(observed, &lawful, &obstacles, &problems);
    Plan { steps, draft }
}

/// Plans the encryption keys. Returns whether pods can start with the available keys, and whether
/// gateways and desks must stop until lost keys are replaced.
fn provide_keys(
    observed: &Observed,
    now: Timestamp,
    obstacles: &mut Obstacles,
    problems: &mut Vec<Problem>,
    steps: &mut Vec<Step>,
) -> (bool, bool) {
    let workflow = &observed.workflow;
    let (name, ledger) = (workflow.name_any(), &workflow.spec.ledger_ref.name);
    let seen = observed.keys.as_ref();
    let waits_for_ledger = || {
        let why = match &observed.reading {
            TallyReading::Failed { why, .. } => format!(": {why}"),
            _ => String::new(),
        };
        format!("waiting for the ledger in store {ledger}{why}")
    };
    if seen.is_none() && observed.keys_unlabelled {
        let problem = lost_keys::unlabelled(&name);
        let (reason, words) = (problem.reason, problem.message.clone());
        obstacles.keys = Some(conditions::ConditionDraft::new(
            conditions::KEYS_PRESENT,
            false,
            reason,
            words,
        ));
        problems.push(problem);
        return (false, false);
    }
    match keys::keep(seen, &observed.reading, now, steps) {
        keys::KeyPresence::There => {
            // Only the ledger knows which keys the open requests need.
            if observed.reading.tally().is_some() {
                obstacles.keys = Some(lost_keys::verdict(&name, seen, None));
                lost_keys::answered(observed, steps);
            }
            (true, false)
        }
        keys::KeyPresence::Waits => {
            obstacles.waits.push(waits_for_ledger());
            (false, false)
        }
        keys::KeyPresence::Lost(loss) => {
            obstacles.keys = Some(lost_keys::verdict(&name, seen, Some(&loss)));
            match lost_keys::decide(observed, &loss, now, steps) {
                LossDecision::None => {
                    if loss.stops() {
                        problems.push(loss.problem(&name));
                    }
                    (!loss.stops(), false)
                }
                LossDecision::GoOn => {
                    obstacles.waits.push(if matches!(observed.reading, TallyReading::Known(_)) {
                        "waiting for the gateways to stop before replacing the lost encryption keys"
                            .to_owned()
                    } else {
                        waits_for_ledger()
                    });
                    (false, true)
                }
            }
        }
    }
}

/// Describes the object that `step` creates, if request processing depends on it.
fn needed_by_requests(step: &Step) -> Option<String> {
    match step {
        Step::Create(ChildKind::PodDisruptionBudget | ChildKind::HorizontalPodAutoscaler, _) => {
            None
        }
        Step::Create(kind, object) => {
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            Some(format!("{kind:?} {name}"))
        }
        Step::Bind(asker) => Some(format!("the {}'s ClusterRoleBinding", asker.component())),
        _ => None,
    }
}

/// Plans only the renewal of keys and certificates. A workflow without keys accepts no requests
/// yet, so it needs no renewal.
fn upkeep(observed: &Observed, now: Timestamp) -> Vec<Step> {
    let mut steps = Vec::new();
    if observed.keys.is_some() {
        keys::keep(observed.keys.as_ref(), &observed.reading, now, &mut steps);
        certify(observed, false, now, &mut Obstacles::default(), &mut steps);
        if observed.cookie_keys.is_some() {
            steps.extend(desk::cookie_keys(observed, now));
        }
    }
    steps
}
