//! Derives a workflow's status (conditions, worker pools and backlog) from the observed state.
//!
//! This module does no I/O. Messages contain no timestamps or request counts, so that an unchanged
//! state yields identical messages and a busy ledger does not cause a status write per request.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;

use super::build::{DESK, GATEWAY, WORKER};
use super::child_kinds::ChildKind;
use super::desk;
use super::observe::Observed;
use super::plan::Obstacles;
use super::rules;
use super::tally::{Tally, TallyReading};
use super::targets::{self, Hindrance};
use super::validate::Lawful;
use super::workers;
use crate::common::pods::{container_trouble, pod_ready, unscheduled};
use crate::common::policy_use::{Problem, sum_up};
use crate::common::progress::Progress;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::labels;
use domicile_api::names::rights as names;
use domicile_api::rights_workflow::{Backlog, PoolStatus, Scaling};

/// The desired status, without transition times.
#[derive(Clone, Debug, PartialEq)]
pub struct Draft {
    /// The conditions, in display order.
    pub verdicts: Vec<ConditionDraft>,
    /// The worker pool of each region.
    pub pools: Vec<PoolStatus>,
    /// The backlog as of the last successful ledger read.
    pub backlog: Option<Backlog>,
}

fn draft(
    observed: &Observed,
    progress: Progress,
    (reason, message): (&'static str, String),
    resident: ConditionDraft,
) -> Draft {
    let mut verdicts = progress.conditions(reason, &message).to_vec();
    verdicts.push(resident);
    verdicts.push(targets::verdict(&targets::hindrances(observed)));
    verdicts.push(rules::verdict(observed));
    verdicts.extend(of_ledger(observed));
    verdicts.push(workers::scaled(observed));
    Draft {
        verdicts,
        pools: workers::pools(observed, |region| ready(observed, WORKER, Some(region))),
        backlog: backlog(observed),
    }
}

fn unchecked() -> ConditionDraft {
    ConditionDraft::unknown(
        conditions::RESIDENT,
        reasons::UNKNOWN,
        "residency is not checked while reconciliation of the workflow is on hold; see the Ready condition for the cause",
    )
}

/// Returns the status of a workflow that is not being reconciled because it is paused or being
/// deleted.
#[must_use]
pub fn resting(observed: &Observed, words: (&'static str, String), reconciling: bool) -> Draft {
    draft(
        observed,
        if reconciling {
            Progress::Reconciling
        } else {
            Progress::Resting
        },
        words,
        unchecked(),
    )
}

/// Returns the status of a workflow that cannot progress until an administrator fixes `problems`.
#[must_use]
pub fn stalled(observed: &Observed, problems: &[Problem]) -> Draft {
    draft(observed, Progress::Stalled, sum_up(problems), unchecked())
}

/// Returns the status of a workflow whose namespace is terminating while requests may be open.
#[must_use]
pub fn held(observed: &Observed) -> Draft {
    draft(observed, Progress::Stalled, closing(observed), unchecked())
}

/// Returns the reason and message that explain what the deletion of the workflow is waiting for.
fn closing(observed: &Observed) -> (&'static str, String) {
    let how = format!(
        "The deletion cannot be canceled. To keep the workflow, finish the deletion by setting the annotation {}: \"true\", then \
         apply the workflow again. Open requests remain unanswered until you apply it again",
        labels::ABANDON_REQUESTS
    );
    let tally = observed.reading.tally();
    let what = if tally.is_some_and(|t| t.open > 0) {
        "waiting for its open requests to finish (status.backlog.open). The gateway rejects new requests, but still accepts actions \
         on requests that need a manual decision"
    } else if matches!(observed.reading, TallyReading::Known(_)) {
        "waiting for its gateways to stop"
    } else {
        "waiting to confirm that no request is open, but the ledger cannot be read at the moment"
    };
    (
        reasons::REQUESTS_OPEN,
        format!("the workflow is being deleted: {what}. {how}"),
    )
}

/// Returns the status of a workflow that is being reconciled normally.
#[must_use]
pub fn assess(
    observed: &Observed,
    lawful: &Lawful<'_>,
    obstacles: &Obstacles,
    problems: &[Problem],
) -> Draft {
    let (counts, short) = counts(observed, lawful);
    let refused = refused(observed);
    let hindrances = targets::hindrances(observed);
    let blocking: Vec<&Hindrance> = hindrances.iter().filter(|h| h.blocks).collect();
    let (progress, words) = if !problems.is_empty() {
        (Progress::Stalled, sum_up(problems))
    } else if obstacles.closing {
        (Progress::Reconciling, closing(observed))
    } else if !obstacles.waits.is_empty() {
        let words = obstacles.waits.join("; ");
        (Progress::Reconciling, (reasons::STARTING, words))
    } else if !obstacles.lacks.is_empty() {
        let words = format!("creating {}", obstacles.lacks.join(", "));
        (Progress::Reconciling, (below(observed), words))
    } else if let Some(first) = blocking.first() {
        // This does not stall the workflow, because another tool may still create the referenced
        // object.
        let words = targets::words(blocking.iter().copied());
        (Progress::Reconciling, (first.reason, words))
    } else if let Some(words) = desk::lacks(observed) {
        (Progress::Reconciling, (reasons::CREDENTIALS_MISSING, words))
    } else if short && !refused.is_empty() {
        let words: Vec<String> = std::iter::once(counts).chain(refused).collect();
        let words = words.join("; ");
        (Progress::Reconciling, (reasons::REFUSED, words))
    } else if short {
        (Progress::Reconciling, (below(observed), counts))
    } else {
        (Progress::Ready, (reasons::AS_SPECIFIED, counts))
    };
    let mut draft = draft(observed, progress, words, resident(lawful, obstacles));
    draft.verdicts.push(respected(obstacles));
    draft.verdicts.extend(obstacles.keys.clone());
    draft
}

/// Returns the reason for a workflow that is not ready: `Degraded` if it was ready before,
/// otherwise `Starting`.
fn below(observed: &Observed) -> &'static str {
    let conditions = observed.workflow.status.iter().flat_map(|s| &s.conditions);
    let mut ready = conditions.filter(|c| c.type_ == conditions::READY);
    if ready.any(|c| c.status == "True" || c.reason == reasons::DEGRADED) {
        reasons::DEGRADED
    } else {
        reasons::STARTING
    }
}

/// Returns the `Respected` condition, which is false while a policy or Region change forbids the
/// location of a pod. Its transition time starts the grace period.
fn respected(obstacles: &Obstacles) -> ConditionDraft {
    let kind = conditions::RESPECTED;
    if obstacles.tolerated.is_empty() {
        let words = "no pod violates the residency policy as a result of a policy or Region change";
        return ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, words);
    }
    ConditionDraft::new(
        kind,
        false,
        reasons::RULES_CHANGED,
        obstacles.tolerated.join("; "),
    )
}

fn resident(lawful: &Lawful<'_>, obstacles: &Obstacles) -> ConditionDraft {
    let kind = conditions::RESIDENT;
    if !obstacles.outside.is_empty() {
        return ConditionDraft::new(kind, false, reasons::OUTSIDE, obstacles.outside.join("; "));
    }
    if !obstacles.tolerated.is_empty() {
        let words = format!(
            "{}. The residency policy or a Region changed after these pods were scheduled, so the pods keep running for a grace \
             period. Correct ResidencyPolicy {}, its Regions or spec.workers.pools",
            obstacles.tolerated.join("; "),
            lawful.permissions.policy()
        );
        return ConditionDraft::new(kind, false, reasons::RULES_CHANGED, words);
    }
    if !obstacles.unsure.is_empty() {
        let words = obstacles.unsure.join("; ");
        let words = format!(
            "{words}; running pods are not stopped, and no new pods are placed in an unverified location"
        );
        return ConditionDraft::unknown(kind, reasons::UNKNOWN, words);
    }
    let policy = lawful.permissions.policy();
    ConditionDraft::new(
        kind,
        true,
        reasons::AS_SPECIFIED,
        format!(
            "all gateway, worker and desk pods run in regions that ResidencyPolicy {policy} permits"
        ),
    )
}

fn ready(observed: &Observed, component: &str, region: Option<&str>) -> i32 {
    let all = observed.pods.iter().filter(|pod| {
        let label = |key: &str| pod.labels().get(key).map(String::as_str);
        label(labels::COMPONENT) == Some(component)
            && (region.is_none() || label(labels::REGION) == region)
            && pod_ready(Some(pod))
    });
    i32::try_from(all.count()).unwrap_or(i32::MAX)
}

/// Returns a summary of ready and desired replicas, and whether any component has too few.
fn counts(observed: &Observed, lawful: &Lawful<'_>) -> (String, bool) {
    let workflow = &observed.workflow;
    let name = workflow.name_any();
    let asked = |deployment: &str| {
        let found = observed
            .children
            .get(&(ChildKind::Deployment, deployment.to_owned()));
        let asked = found.and_then(|d| d.data["spec"]["replicas"].as_i64());
        asked.and_then(|n| i32::try_from(n).ok()).unwrap_or(0)
    };
    let wanted = asked(&names::gateway(&name)).max(workflow.spec.gateway.replicas.min);
    let up = ready(observed, GATEWAY, None);
    // Compare with the minimum: a replica that the autoscaler has just added is still starting and
    // does not make the workflow degraded.
    let mut short = up < workflow.spec.gateway.replicas.min;
    let mut words = vec![format!("{up}/{wanted} gateways ready")];
    for pool in &lawful.pools {
        let up = ready(observed, WORKER, Some(&pool.region));
        let mut wanted = asked(&names::worker(&name, &pool.region));
        if workflow.spec.workers.scaling == Scaling::Recommend {
            // The external scaler may choose fewer replicas than the pool's minimum.
            short |= up < pool.min.min(wanted);
        } else {
            short |= up < pool.min;
            wanted = wanted.max(pool.min);
        }
        words.push(format!("{up}/{wanted} workers ready in {}", pool.region));
    }
    if let Some(desk) = &workflow.spec.desk {
        let up = ready(observed, DESK, None);
        short |= up < desk.replicas;
        words.push(format!("{up}/{} desk replicas ready", desk.replicas));
    }
    if short {
        words.extend(why_not_ready(observed));
    }
    (words.join("; "), short)
}

/// Returns the distinct `ReplicaFailure` messages of the Deployments, which explain why pods could
/// not be created.
fn refused(observed: &Observed) -> BTreeSet<String> {
    let deployments = observed
        .children
        .iter()
        .filter(|((kind, _), _)| *kind == ChildKind::Deployment);
    let conditions = deployments.flat_map(|(_, d)| {
        let all = d.data["status"]["conditions"].as_array();
        all.into_iter().flatten()
    });
    conditions
        .filter(|c| c["type"] == "ReplicaFailure" && c["status"] == "True")
        .filter_map(|c| c["message"].as_str().map(str::to_owned))
        .collect()
}

/// Returns the distinct causes that keep pods from becoming ready.
fn why_not_ready(observed: &Observed) -> BTreeSet<String> {
    let waits = |pod: &&Pod| {
        let component = pod.labels().get(labels::COMPONENT).map(String::as_str);
        matches!(component, Some(GATEWAY | WORKER | DESK)) && !pod_ready(Some(*pod))
    };
    let why = |pod: &Pod| match unscheduled(pod) {
        Some(why) => Some(format!("a pod cannot be scheduled: {why}")),
        None => container_trouble(pod.status.as_ref()?),
    };
    observed.pods.iter().filter(waits).filter_map(why).collect()
}

/// Returns the `BacklogKnown`, `DeadlinesFeasible` and `Reviewed` conditions.
fn of_ledger(observed: &Observed) -> [ConditionDraft; 3] {
    let store = &observed.workflow.spec.ledger_ref.name;
    let (known, feasible) = (conditions::BACKLOG_KNOWN, conditions::DEADLINES_FEASIBLE);
    let doubt = observed.workers.as_ref().and_then(|w| w.standing.doubt);
    let backlog = match (&observed.reading, doubt) {
        (TallyReading::Known(_), Some(doubt)) => ConditionDraft::new(
            known,
            false,
            reasons::DEMAND_UNKNOWN,
            format!(
                "autoscaling cannot read the backlog from the ledger in store {store}: {doubt}. Worker pools keep their current size"
            ),
        ),
        (TallyReading::Known(_), None) => ConditionDraft::new(
            known,
            true,
            reasons::AS_SPECIFIED,
            format!(
                "the operator reads the request backlog from the ledger in store {store} every few seconds"
            ),
        ),
        (TallyReading::Failed { why, .. }, _) => ConditionDraft::new(
            known,
            false,
            reasons::LEDGER_UNREACHABLE,
            format!("failed to read the ledger in store {store}: {why}"),
        ),
        (TallyReading::Never, _) => ConditionDraft::unknown(
            known,
            reasons::UNKNOWN,
            format!("the operator has not read the ledger in store {store} yet"),
        ),
    };
    let deadlines = match observed.reading.tally() {
        Some(tally) => workers::feasible(observed, tally.overdue > 0),
        None => ConditionDraft::unknown(
            feasible,
            reasons::UNKNOWN,
            "the state of the open requests is unknown; see the BacklogKnown condition",
        ),
    };
    [backlog, deadlines, reviewed(observed)]
}

/// Returns the `Reviewed` condition, which is false while unmatched requests await a manual review.
fn reviewed(observed: &Observed) -> ConditionDraft {
    let kind = conditions::REVIEWED;
    match observed.reading.tally() {
        Some(tally) if tally.in_review => ConditionDraft::new(
            kind,
            false,
            reasons::IN_REVIEW,
            "some requests matched no data in any target and need a manual review: either no data is held on the data subject, or it \
             is stored under different identifiers. List the requests (GET /v1/requests?state=in-review), then close or retry each one",
        ),
        Some(_) => ConditionDraft::new(
            kind,
            true,
            reasons::AS_SPECIFIED,
            "no unmatched request is waiting for a manual review",
        ),
        None => ConditionDraft::unknown(
            kind,
            reasons::UNKNOWN,
            "the state of the open requests is unknown; see the BacklogKnown condition",
        ),
    }
}

fn backlog(observed: &Observed) -> Option<Backlog> {
    match observed.reading.tally() {
        Some(tally) => {
            let mut backlog = of_tally(tally);
            backlog.projected_late = backlog
                .projected_late
                .saturating_add(workers::late(observed));
            Some(backlog)
        }
        None => observed.workflow.status.as_ref()?.backlog.clone(),
    }
}

/// Converts a ledger summary to `status.backlog`.
#[must_use]
pub fn of_tally(tally: &Tally) -> Backlog {
    Backlog {
        open: tally.open,
        nearest_deadline: tally.nearest_deadline.map(Time),
        // Only requests that are already overdue. `backlog_status` adds the forecast.
        projected_late: tally.overdue,
    }
}
