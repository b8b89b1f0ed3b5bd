//! Finds what keeps open requests from making progress. The deadline forecast compares work with
//! the maximum number of workers, so it holds only while nothing is blocked.
//!
//! A cause counts once it has lasted for a while, so that a failed attempt, a failover or a
//! worker's start does not change the status. Requests that wait for staff, as for an approval or
//! under a legal hold, are not blocked. This module does no I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use jiff::Timestamp;

use super::state::PoolScalingState;
use crate::workflow::ledger_summary::{LedgerSummary, PendingSteps};
use crate::workflow::worker_startup::STARTUP_ALLOWANCE;
use domicile_api::conditions::reasons;
use domicile_rules::scaling::TargetQueue;

/// How long a failure must last. This spans several reads of the ledger.
const FAILURE_DELAY: Duration = Duration::from_secs(30);
/// How long a pool must be too small. An external autoscaler may add workers in several steps.
const SHORTAGE_DELAY: Duration = Duration::from_secs(300);
/// The ledger's error category for a target that no worker has checked recently.
const NO_WORKER: &str = "no-worker";

/// A cause that keeps requests from completing. Earlier variants can explain later ones.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Blocker {
    /// The ledger's store can be read, but does not accept writes.
    LedgerNotWritable,
    /// The named target fails, or its erasures are suspended, for all requests.
    TargetFails(String),
    /// The named target was removed while requests wait for it.
    TargetRetired(String),
    /// No worker processes the named target.
    NoWorkers(String),
    /// Finished requests stay open because of an unaccepted omission.
    Omissions,
    /// Steps or the rule check fail at the named target. Only erasures report the failure of a whole
    /// target, so an outage that affects only other operations also appears like this.
    RequestsFail(String),
    /// The named region has fewer ready workers than its backlog needs.
    WorkerShortage(String),
}

impl Blocker {
    /// Returns whether the requests certainly wait until the cause is removed.
    #[must_use]
    pub fn is_certain(&self) -> bool {
        !matches!(self, Self::RequestsFail(_) | Self::WorkerShortage(_))
    }

    /// Returns the reason of the `DeadlinesFeasible` condition.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::LedgerNotWritable => reasons::LEDGER_NOT_WRITABLE,
            Self::TargetFails(_) => reasons::TARGET_FAILS,
            Self::TargetRetired(_) => reasons::TARGET_RETIRED,
            Self::NoWorkers(_) | Self::WorkerShortage(_) => reasons::WORKERS_MISSING,
            Self::Omissions => reasons::RULES_LEAVE_OUT,
            Self::RequestsFail(_) => reasons::REQUESTS_FAIL,
        }
    }

    /// Returns the cause and the remedy.
    #[must_use]
    pub fn describe(&self) -> String {
        match self {
            Self::LedgerNotWritable => {
                "the store in spec.ledgerRef does not accept writes: fix the cause in its Available condition".to_owned()
            }
            Self::TargetFails(target) => {
                format!("target {target} is failing for all requests: fix the cause in the TargetsReady condition")
            }
            Self::TargetRetired(target) => {
                format!("target {target} was removed from spec.targets: add it again, or retire it")
            }
            Self::NoWorkers(target) => {
                format!("no worker is processing target {target}: check the workers in its regions, and the Scaled condition")
            }
            Self::Omissions => {
                "the rules may miss personal data: resolve the omissions in the RulesComplete condition".to_owned()
            }
            Self::RequestsFail(target) => {
                format!("target {target} is failing for some or all requests: fix the cause in the TargetsReady condition")
            }
            Self::WorkerShortage(region) => {
                format!("{region} has fewer ready workers than its backlog needs: check the workers, and the Scaled condition")
            }
        }
    }

    fn delay(&self) -> Duration {
        match self {
            Self::NoWorkers(_) => STARTUP_ALLOWANCE,
            Self::WorkerShortage(_) => SHORTAGE_DELAY,
            _ => FAILURE_DELAY,
        }
    }
}

/// The blockers of a workflow, each with the time that is left until the earliest deadline that it
/// may affect.
pub type Blockers = BTreeMap<Blocker, Duration>;

/// The observed state in which blockers are found.
#[derive(Clone, Copy)]
pub struct BlockerInput<'a> {
    pub summary: &'a LedgerSummary,
    /// The queues of the autoscaler's sample, which have the targets' current regions.
    pub queues: &'a [TargetQueue],
    pub pools: &'a [PoolScalingState],
    pub is_ledger_writable: bool,
}

fn find_blockers(input: BlockerInput<'_>) -> Blockers {
    let BlockerInput { summary, pools, .. } = input;
    let mut blockers = Blockers::new();
    let mut add = |blocker: Blocker, deadline: Option<Timestamp>| {
        // Without a deadline, no request is waiting.
        let Some(deadline) = deadline else {
            return;
        };
        let slack = Duration::try_from(deadline.duration_since(summary.read_at));
        let earliest = blockers.entry(blocker).or_insert(Duration::MAX);
        *earliest = slack.unwrap_or_default().min(*earliest);
    };
    if !input.is_ledger_writable {
        add(Blocker::LedgerNotWritable, summary.nearest_deadline);
    }
    if summary.omission_regions.is_some() {
        add(Blocker::Omissions, summary.nearest_deadline);
    }
    for steps in &summary.pending_steps {
        for blocker in target_blockers(input, steps) {
            add(blocker, steps.nearest_deadline);
        }
    }
    for pool in pools {
        let needed = pool.desired.needed.unwrap_or(0).min(pool.desired.workers);
        if pool.observed.ready < needed {
            let region = pool.desired.region.clone();
            add(Blocker::WorkerShortage(region), summary.nearest_deadline);
        }
    }
    blockers
}

fn target_blockers(input: BlockerInput<'_>, steps: &PendingSteps) -> Vec<Blocker> {
    let target = || steps.target.clone();
    if steps.is_retired {
        return vec![Blocker::TargetRetired(target())];
    }
    let category = steps.target_failure.as_deref();
    if category == Some(NO_WORKER) {
        return vec![Blocker::NoWorkers(target())];
    }
    let mut blockers = Vec::from_iter(category.map(|_| Blocker::TargetFails(target())));
    if steps.is_failing {
        blockers.push(Blocker::RequestsFail(target()));
    }
    if lacks_workers(input, &steps.target) {
        blockers.push(Blocker::NoWorkers(target()));
    }
    blockers
}

/// Returns whether a target has steps for workers, and none of its regions has a ready worker. For
/// regions in other Kubernetes clusters, only the ledger can tell that.
fn lacks_workers(input: BlockerInput<'_>, target: &str) -> bool {
    let is_empty = |region: &String| {
        let mut pools = input.pools.iter().map(|pool| &pool.observed);
        pools.any(|pool| pool.region == *region && pool.ready == 0)
    };
    input.queues.iter().any(|queue| {
        queue.target_name() == target && !queue.due.is_empty() && queue.regions.iter().all(is_empty)
    })
}

/// Remembers the time from which each of a workflow's current blockers counts.
#[derive(Default)]
pub struct BlockerTracker(BTreeMap<Blocker, Instant>);

impl BlockerTracker {
    /// Returns the blockers that have lasted long enough. `reported` is the reason in the workflow's
    /// status, which counts at once so that it survives a restart of the operator.
    pub fn update(
        &mut self,
        input: BlockerInput<'_>,
        reported: Option<&str>,
        now: Instant,
    ) -> Blockers {
        let mut blockers = find_blockers(input);
        self.0.retain(|blocker, _| blockers.contains_key(blocker));
        blockers.retain(|blocker, _| {
            let delay = if reported == Some(blocker.reason()) {
                Duration::ZERO
            } else {
                blocker.delay()
            };
            *self.0.entry(blocker.clone()).or_insert(now + delay) <= now
        });
        blockers
    }
}

#[cfg(test)]
mod tests;
