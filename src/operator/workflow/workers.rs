//! Derives the worker-related parts of a workflow's status: the pools, and the `Scaled` and
//! `DeadlinesFeasible` conditions.
//!
//! This module does no I/O. Counters that change with every read go in status fields and not in
//! messages, so that an unchanged state yields identical messages.

use super::observe::Observed;
use super::scaling::known_workflows::{PoolStanding, WorkflowStanding};
use super::scaling::reasons::moment;
use super::scaling::scale::Scaled;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::labels;
use domicile_api::rights_workflow::{PoolStatus, Scaling};
use domicile_rules::scaling::{Outlook, Reason};

fn standing(observed: &Observed) -> Option<&WorkflowStanding> {
    observed.workers.as_ref().map(|known| &known.standing)
}

/// Returns the number of requests projected to miss their deadline, excluding those already
/// overdue.
#[must_use]
pub fn late(observed: &Observed) -> i64 {
    let outlook = standing(observed).and_then(|s| s.outlook.as_ref());
    outlook.map_or(0, |o| i64::try_from(o.late.steps).unwrap_or(i64::MAX))
}

/// Returns the status of each pool. `ready` returns the number of ready workers in a region.
#[must_use]
pub fn pools(observed: &Observed, ready: impl Fn(&str) -> i32) -> Vec<PoolStatus> {
    let said = observed.workflow.status.iter().flat_map(|s| &s.pools);
    let said: Vec<&PoolStatus> = said.collect();
    let spec = &observed.workflow.spec.workers;
    let number = |n: u32| i32::try_from(n).ok();
    let of_pool = |region: &String| {
        let known = standing(observed).into_iter().flat_map(|s| &s.pools);
        let wish = known.map(|p| &p.wish).find(|wish| wish.region == *region);
        // Without a current decision, keep the previous values, because an external scaler may use
        // them.
        let before = said.iter().find(|p| p.region == *region);
        let reasons = observed.workers.as_ref().map(|known| &known.reasons);
        PoolStatus {
            region: region.clone(),
            desired: wish.map_or(before.and_then(|p| p.desired), |w| number(w.workers)),
            needed: wish.and_then(|w| w.needed).and_then(number),
            ready: Some(ready(region)),
            reason: match reasons {
                Some(reasons) => reasons.get(region).cloned(),
                None => before.and_then(|p| p.reason.clone()),
            },
        }
    };
    let mut all: Vec<PoolStatus> = spec.pools.iter().map(|p| of_pool(&p.region)).collect();
    all.sort_by(|a, b| a.region.cmp(&b.region));
    all
}

/// Returns the `Scaled` condition.
#[must_use]
pub fn scaled(observed: &Observed) -> ConditionDraft {
    let kind = conditions::SCALED;
    let Some(standing) = standing(observed) else {
        let words = "the operator has not calculated the number of workers yet";
        return ConditionDraft::unknown(kind, reasons::UNKNOWN, words);
    };
    if observed.workflow.spec.workers.scaling == Scaling::Recommend {
        let words = "spec.workers.scaling is Recommend, so the operator reports the required number of workers in status.pools and \
            leaves scaling to an external autoscaler or administrator";
        return ConditionDraft::new(kind, true, reasons::RECOMMENDED, words);
    }
    let refused = standing.pools.iter().filter_map(|pool| match &pool.scaled {
        Scaled::Refused(why) => Some(format!("{}: {why}", pool.wish.region)),
        _ => None,
    });
    let refused: Vec<String> = refused.collect();
    if !refused.is_empty() {
        let words = format!("failed to scale workers in {}", refused.join("; "));
        return ConditionDraft::new(kind, false, reasons::APPLY_FAILED, words);
    }
    let foreign: Vec<String> = standing.pools.iter().filter_map(set_elsewhere).collect();
    if !foreign.is_empty() {
        let words = format!(
            "{}. The operator reports the required number of workers in status.pools but does not apply it. If this is intended, set \
             spec.workers.scaling to Recommend. To let the operator scale the workers again, stop the external scaling and annotate \
             the workflow with {}: REGION",
            foreign.join("; "),
            labels::TAKE_REPLICAS,
        );
        return ConditionDraft::new(kind, false, reasons::SET_ELSEWHERE, words);
    }
    let short = |p: &&PoolStanding| matches!(p.wish.reason, Reason::Connections(_));
    let short: Vec<&str> = standing
        .pools
        .iter()
        .filter(short)
        .map(|p| p.wish.region.as_str())
        .collect();
    if !short.is_empty() {
        let words = format!(
            "store {} does not have enough free connections for the workers needed in {}: raise max_connections in the store's \
             spec.postgres.parameters, or reduce the number of application connections",
            observed.workflow.spec.ledger_ref.name,
            short.join(", "),
        );
        return ConditionDraft::new(kind, false, reasons::NO_CONNECTIONS, words);
    }
    if standing.doubt.is_some() {
        let words = "the required number of workers is unknown, so every pool keeps its current size; see the BacklogKnown condition";
        return ConditionDraft::unknown(kind, reasons::UNKNOWN, words);
    }
    let words = "every worker pool is scaled to meet the request deadlines, within its min and max";
    ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, words)
}

fn set_elsewhere(pool: &PoolStanding) -> Option<String> {
    let Scaled::SetBy(owner) = &pool.scaled else {
        return None;
    };
    let who = match owner.as_str() {
        "kube-controller-manager" => "an autoscaler controls",
        _ => "another client has set",
    };
    let region = &pool.wish.region;
    Some(format!(
        "{who} the number of workers in {region} (field manager {owner})"
    ))
}

/// Returns whether the operator now manages the worker count in all of the comma-separated
/// `regions`, so that the takeover annotation can be removed.
#[must_use]
pub fn are_taken_over(observed: &Observed, regions: &str) -> bool {
    let named = |pool: &&PoolStanding| regions.split(',').any(|r| r.trim() == pool.wish.region);
    let mut pools = standing(observed).into_iter().flat_map(|s| &s.pools);
    standing(observed).is_some() && pools.all(|p| !named(&p) || p.scaled == Scaled::AsDecided)
}

/// Returns the `DeadlinesFeasible` condition for a ledger that has been read. `overdue` is whether
/// any open request is already past its deadline.
#[must_use]
pub fn feasible(observed: &Observed, overdue: bool) -> ConditionDraft {
    const LATE: &str = "some open requests are past their legal deadline";
    let kind = conditions::DEADLINES_FEASIBLE;
    let outlook = standing(observed).and_then(|s| s.outlook.as_ref());
    match outlook.filter(|o| o.late.steps > 0) {
        Some(outlook) => {
            let (reason, words) = at_risk(outlook);
            let before = if overdue {
                format!("{LATE}, and others ")
            } else {
                "some requests ".to_owned()
            };
            ConditionDraft::new(kind, false, reason, format!("{before}{words}"))
        }
        None if overdue => {
            let words = format!("{LATE}; see status.backlog.projectedLate for the count");
            ConditionDraft::new(kind, false, reasons::OVERDUE, words)
        }
        None if outlook.is_none() => {
            let words = "no open request is past its legal deadline, but the operator cannot currently predict whether open requests will \
             complete in time; see the BacklogKnown condition";
            ConditionDraft::unknown(kind, reasons::NOT_PROJECTED, words)
        }
        None => {
            let words = "all open requests can complete by their legal deadline within the limits of spec.workers.pools";
            ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, words)
        }
    }
}

/// Returns the reason and message that explain why requests will be late, and the remedy.
fn at_risk(outlook: &Outlook) -> (&'static str, String) {
    let target = outlook.target.as_deref().unwrap_or("(unknown)");
    let begin = format!(
        "will miss their legal deadline at target {target} (see status.backlog.projectedLate for the count)"
    );
    if outlook.held_up {
        let words = format!(
            "{begin} because the target is failing. More workers would not help; see the TargetsReady condition for the cause"
        );
        return (reasons::TARGET_FAILS, words);
    }
    let remedy = match outlook.late.more_until {
        Some(until) => format!(
            "raise max in spec.workers.pools before {}. After that time, additional workers can no longer meet the earliest deadline",
            moment(until)
        ),
        None => "it is too late to add workers, so extend the deadlines where the applicable law permits it (POST /v1/requests/ID/extend)"
            .to_owned(),
    };
    let words = format!("{begin} even with the maximum number of workers: {remedy}");
    (reasons::TOO_FEW_WORKERS, words)
}
