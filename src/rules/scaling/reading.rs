//! A sample of the ledger's backlog, and the plausibility checks for it.

use std::collections::BTreeSet;
use std::fmt;

use crate::scaling::Time;

/// The maximum drift between the ledger's and the operator's clocks from one sample to the next. A
/// failover may switch to a server with a different clock.
const JUMP: f64 = 120.0;
/// No legal deadline is further in the past or future than this.
const FAR: f64 = 20.0 * 366.0 * 86_400.0;

/// The ledger's backlog at one point in time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Reading {
    /// The time of the sample, by the ledger's clock.
    pub at: Time,
    /// Identifies the ledger. Changes if the database is recreated.
    pub ledger: String,
    /// The PostgreSQL timeline ID, which increases with every failover.
    pub timeline: u32,
    /// The number of steps that workers may execute, counted independently of `queues` as a
    /// cross-check.
    pub steps: u64,
    pub lanes: Vec<Lane>,
    /// The names of the workers with steps in progress.
    pub busy: BTreeSet<String>,
    /// The number of connections that the server has for workers, including those in use. `None` if
    /// it is not reported.
    pub room: Option<u32>,
}

/// The steps at one target that workers in the same set of regions may execute.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Lane {
    pub target: String,
    pub regions: BTreeSet<String>,
    /// The step counts by deadline, earliest first. Deadlines that are close together are merged
    /// into the earliest of them.
    pub due: Vec<Due>,
    /// The number of these steps that are in progress.
    pub leased: u64,
    /// The number of steps submitted within the last minute.
    pub fresh: u64,
    /// `None` until a step has completed.
    pub pace: Option<Pace>,
    /// Whether the target is failing, so that its steps wait for the target rather than for
    /// workers.
    pub held_up: bool,
}

/// A number of steps with the same deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Due {
    pub by: Time,
    pub steps: u64,
}

/// How long one worker takes for a target's steps.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Pace {
    /// The average seconds per additional step when many steps are queued.
    pub step: f64,
    /// The longest recent duration, in seconds.
    pub longest: f64,
}

/// The reason why a backlog sample is missing or was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// The ledger could not be read. Holds the cause.
    Unread(&'static str),
    /// The sample is not newer than the previous one.
    Stale,
    /// The sample comes from a server that is no longer the primary.
    Former,
    /// The sample comes from a different ledger than the previous one.
    Replaced,
    /// The ledger's clock does not match the elapsed time.
    Clock,
    /// The sample contradicts itself.
    Impossible(&'static str),
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unread(why) => f.write_str(why),
            Self::Stale => f.write_str("the ledger's response is not newer than the previous one"),
            Self::Former => f.write_str("the ledger's response came from a former primary"),
            Self::Replaced => {
                f.write_str("the ledger database was replaced since the previous poll")
            }
            Self::Clock => f.write_str("the ledger's clock jumped since the previous poll"),
            Self::Impossible(what) => write!(f, "the ledger's response is invalid: {what}"),
        }
    }
}

impl Reading {
    /// Checks that the sample is internally consistent.
    pub fn check(&self) -> Result<(), Doubt> {
        let impossible = |what| Err(Doubt::Impossible(what));
        if !self.at.is_finite() {
            return impossible("its timestamp is not a finite number");
        }
        let mut steps = 0u64;
        for lane in &self.lanes {
            let due: u64 = lane
                .due
                .iter()
                .map(|d| d.steps)
                .fold(0, u64::saturating_add);
            if lane.regions.is_empty() {
                return impossible("a queue has no permitted region");
            }
            if lane.leased > due {
                return impossible("a queue has more steps in progress than steps in total");
            }
            if lane.leased > 0 && self.busy.is_empty() {
                return impossible("steps are in progress but no worker is busy");
            }
            if !lane.due.is_sorted_by(|a, b| a.by <= b.by) {
                return impossible("the deadlines are not sorted");
            }
            let plausible = |d: &Due| (d.by - self.at).abs() < FAR;
            if !lane.due.iter().all(plausible) {
                return impossible("a deadline is more than 20 years in the past or future");
            }
            let takes = |seconds: f64| (0.0..FAR).contains(&seconds);
            let paced = |p: &Pace| takes(p.step) && takes(p.longest);
            if !lane.pace.as_ref().is_none_or(paced) {
                return impossible("a step duration is out of range");
            }
            steps = steps.saturating_add(due);
        }
        if steps != self.steps {
            return impossible("the step counts of the queues do not add up to the total");
        }
        Ok(())
    }

    /// Checks that the sample is consistent with `previous`, which was received `elapsed` seconds
    /// ago.
    pub fn follows(&self, before: &Self, elapsed: f64) -> Result<(), Doubt> {
        if self.ledger != before.ledger {
            return Err(Doubt::Replaced);
        }
        if self.timeline < before.timeline {
            return Err(Doubt::Former);
        }
        let passed = self.at - before.at;
        if (passed - elapsed).abs() > JUMP {
            return Err(Doubt::Clock);
        }
        if passed <= 0.0 && self.timeline == before.timeline {
            return Err(Doubt::Stale);
        }
        Ok(())
    }
}
