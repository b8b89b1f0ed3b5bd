//! The worker autoscaler's input, and the plausibility checks for it: a sample of the open steps in
//! the ledger.
//!
//! A step is the work for one request at one target (a system to erase or export data from).
//! Workers are the pods that execute steps.

use std::collections::BTreeSet;
use std::fmt;

use crate::scaling::LedgerTime;

/// The maximum drift between the ledger's and the operator's clocks from one sample to the next. A
/// failover may switch to a server with a different clock.
const MAX_CLOCK_JUMP_SECS: f64 = 120.0;
/// No legal deadline is further in the past or future than this.
const MAX_DEADLINE_DISTANCE_SECS: f64 = 20.0 * 366.0 * 86_400.0;

/// The ledger's backlog at one point in time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BacklogSample {
    /// The time of the sample, by the ledger's clock.
    pub at: LedgerTime,
    /// Identifies the ledger. Changes if the database is recreated.
    pub ledger_id: String,
    /// The PostgreSQL timeline ID, which increases with every failover.
    pub timeline: u32,
    /// The number of steps that workers may execute, counted independently of `queues` as a
    /// cross-check.
    pub total_steps: u64,
    pub queues: Vec<TargetQueue>,
    /// The names of the workers with steps in progress.
    pub busy_workers: BTreeSet<String>,
    /// The number of connections that the server has for workers, including those in use. `None` if
    /// it is not reported.
    pub connection_capacity: Option<u32>,
}

/// The steps at one target that workers in the same set of regions may execute.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TargetQueue {
    pub target: String,
    pub regions: BTreeSet<String>,
    /// The step counts by deadline, earliest first. Deadlines that are close together are merged
    /// into the earliest of them.
    pub due: Vec<DueSteps>,
    /// The number of these steps that are in progress (a worker holds their lease).
    pub leased: u64,
    /// The number of steps submitted within the last minute.
    pub recent_arrivals: u64,
    /// `None` until a step has completed.
    pub step_duration: Option<StepDuration>,
    /// Whether the target is failing, so that its steps wait for the target rather than for
    /// workers.
    pub target_failing: bool,
}

impl TargetQueue {
    /// Returns the target's name without the suffix that a queue has unless it holds erasures.
    #[must_use]
    pub fn target_name(&self) -> &str {
        self.target.split('/').next().unwrap_or_default()
    }
}

/// A number of steps with the same deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct DueSteps {
    pub deadline: LedgerTime,
    pub steps: u64,
}

/// How long one worker takes for a target's steps.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct StepDuration {
    /// The average seconds per additional step when many steps are queued.
    pub mean: f64,
    /// The longest recent duration, in seconds.
    pub longest: f64,
}

/// The reason why a backlog sample is missing or was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BacklogError {
    /// The ledger could not be read. Holds the cause.
    Unavailable(&'static str),
    /// The sample is not newer than the previous one.
    Stale,
    /// The sample comes from a server that is no longer the primary.
    FormerPrimary,
    /// The sample comes from a different ledger than the previous one.
    LedgerReplaced,
    /// The ledger's clock does not match the elapsed time.
    ClockJump,
    /// The sample contradicts itself.
    Inconsistent(&'static str),
}

impl fmt::Display for BacklogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unavailable(cause) => f.write_str(cause),
            Self::Stale => f.write_str("the ledger's response is not newer than the previous one"),
            Self::FormerPrimary => f.write_str("the ledger's response came from a former primary"),
            Self::LedgerReplaced => {
                f.write_str("the ledger database was replaced since the previous poll")
            }
            Self::ClockJump => f.write_str("the ledger's clock jumped since the previous poll"),
            Self::Inconsistent(detail) => write!(f, "the ledger's response is invalid: {detail}"),
        }
    }
}

impl BacklogSample {
    /// Checks that the sample is internally consistent.
    pub fn validate(&self) -> Result<(), BacklogError> {
        let inconsistent = |detail| Err(BacklogError::Inconsistent(detail));
        if !self.at.is_finite() {
            return inconsistent("its timestamp is not a finite number");
        }
        let mut steps = 0u64;
        for queue in &self.queues {
            let due: u64 = queue
                .due
                .iter()
                .map(|d| d.steps)
                .fold(0, u64::saturating_add);
            if queue.regions.is_empty() {
                return inconsistent("a queue has no permitted region");
            }
            if queue.leased > due {
                return inconsistent("a queue has more steps in progress than steps in total");
            }
            if queue.leased > 0 && self.busy_workers.is_empty() {
                return inconsistent("steps are in progress but no worker is busy");
            }
            if !queue.due.is_sorted_by(|a, b| a.deadline <= b.deadline) {
                return inconsistent("the deadlines are not sorted");
            }
            let plausible =
                |d: &DueSteps| (d.deadline - self.at).abs() < MAX_DEADLINE_DISTANCE_SECS;
            if !queue.due.iter().all(plausible) {
                return inconsistent("a deadline is more than 20 years in the past or future");
            }
            let in_range = |seconds: f64| (0.0..MAX_DEADLINE_DISTANCE_SECS).contains(&seconds);
            let is_valid_duration = |p: &StepDuration| in_range(p.mean) && in_range(p.longest);
            if !queue.step_duration.as_ref().is_none_or(is_valid_duration) {
                return inconsistent("a step duration is out of range");
            }
            steps = steps.saturating_add(due);
        }
        if steps != self.total_steps {
            return inconsistent("the step counts of the queues do not add up to the total");
        }
        Ok(())
    }

    /// Checks that the sample is consistent with `previous`, which was received `elapsed` seconds
    /// ago.
    pub fn validate_after(&self, previous: &Self, elapsed: f64) -> Result<(), BacklogError> {
        if self.ledger_id != previous.ledger_id {
            return Err(BacklogError::LedgerReplaced);
        }
        if self.timeline < previous.timeline {
            return Err(BacklogError::FormerPrimary);
        }
        let ledger_elapsed = self.at - previous.at;
        if (ledger_elapsed - elapsed).abs() > MAX_CLOCK_JUMP_SECS {
            return Err(BacklogError::ClockJump);
        }
        if ledger_elapsed <= 0.0 && self.timeline == previous.timeline {
            return Err(BacklogError::Stale);
        }
        Ok(())
    }
}
