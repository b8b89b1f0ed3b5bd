//! Computes how many workers one target's queue needs, and which of its steps will be late even at
//! the maximum pool size.

use crate::scaling::Time;
use crate::scaling::reading::{Due, Lane, Pace};
use crate::scaling::reason::Binding;

/// The step duration assumed until a step has completed. Almost all real steps are faster.
pub(crate) const UNSEEN: Pace = Pace {
    step: 1.0,
    longest: 30.0,
};
/// Work is planned to finish within this fraction of the remaining time, leaving the rest for the
/// unforeseen. This costs nothing, because more workers do the same work in less time.
const USED: f64 = 0.5;
/// Replaces [`TARGET_TIME_FRACTION`] when little time is left.
const HURRIED: f64 = 0.75;
/// The number of standard deviations added to the expected work.
const CAUTION: f64 = 3.0;
/// Allows for a round trip between the ledger and the operator, and for the time to decide.
const MARGIN: f64 = 15.0;
/// The shortest time that can be planned with.
const REACTION: f64 = 5.0;
/// Unless an achievable deadline requires it, a worker is added only if it will be busy for this
/// many times its overhead.
pub(crate) const WORTH: f64 = 8.0;
/// A pool that has fallen behind a steady stream gets at most this fraction (1/4) more workers, or
/// one.
const BEHIND: f64 = 4.0;
/// The period over which new arrivals are counted.
const MINUTE: f64 = 60.0;
/// The upper bound of all computed worker counts.
const MOST: u32 = 10_000;

/// The number of workers that a target needs, across all regions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WorkersNeeded {
    pub workers: u32,
    /// The factor that requires the most workers.
    pub binding: Binding,
}

/// The steps at a target that are overdue, or will be late even at the maximum pool size.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Late {
    /// The number of steps that are not yet due but will be late.
    pub steps: u64,
    /// The number of steps whose deadline has passed.
    pub overdue: u64,
    /// The latest time at which raising the maximum would still save some steps. `None` if it is
    /// too late or unnecessary.
    pub more_until: Option<Time>,
}

/// Returns the worker-seconds that `steps` need, with a safety margin. The variance of a step's
/// duration is at most its mean times the longest duration.
fn work(steps: u64, pace: Pace) -> f64 {
    let mean = count(steps) * pace.step;
    mean + CAUTION * (mean * pace.longest).sqrt().min(mean.max(pace.longest))
}

#[allow(clippy::cast_precision_loss)] // Step counts stay far below 2^52.
pub(crate) fn count(n: u64) -> f64 {
    n as f64
}

/// Rounds up to a whole number of workers, capped at [`MAX_WORKERS`].
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
pub(crate) fn whole(workers: f64) -> u32 {
    if workers.is_finite() {
        workers.ceil().clamp(0.0, f64::from(MOST)) as u32
    } else {
        MOST
    }
}

/// The current and potential workers that may serve a target.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Crew {
    pub ready: u32,
    /// The number of workers that were requested but are not ready yet.
    pub starting: u32,
    /// The seconds until the starting workers are ready.
    pub soon: f64,
    /// The seconds until a newly requested worker would be ready.
    pub lag: f64,
    /// The maximum number of workers.
    pub most: u32,
}

impl Crew {
    /// Returns the number of workers needed to do `work` worker-seconds within `time` seconds. Uses
    /// ready workers first, then starting workers, then new ones.
    fn for_work(self, work: f64, time: f64) -> u32 {
        if time <= 0.0 {
            return MOST;
        }
        let there = f64::from(self.ready) * time;
        if work <= there {
            return whole(work / time);
        }
        let soon = (time - self.soon).max(0.0);
        let more = work - there;
        let coming = f64::from(self.starting) * soon;
        if more <= coming {
            return self.ready.saturating_add(whole(more / soon));
        }
        let others = time - self.lag;
        if others <= 0.0 {
            return MOST;
        }
        let asked = self.ready.saturating_add(self.starting);
        asked.saturating_add(whole((more - coming) / others))
    }
}

/// Returns the seconds within which work that is due in `time_left` seconds should be finished.
/// Work that can no longer meet its deadline is done as fast as `worker_overhead` justifies.
fn aim(left: f64, pace: Pace, lag: f64, costs: f64) -> f64 {
    let calm = left * USED - pace.longest - MARGIN;
    let soonest = 2.0 * lag + MARGIN;
    if calm >= soonest {
        return calm;
    }
    let last = left - pace.longest.min(left / 2.0) - REACTION;
    if last <= lag {
        costs * WORTH
    } else {
        soonest.max(last * HURRIED).min(last)
    }
}

/// Returns the number of workers that a queue needs at time `at`.
///
/// `load` is the average number of workers that recent arrivals kept busy. `worker_overhead` is the
/// seconds for which a worker is unproductive: while it starts, and while it idles before it is
/// stopped.
#[must_use]
pub fn workers_needed(lane: &Lane, at: Time, crew: Crew, load: f64, costs: f64) -> WorkersNeeded {
    let pace = lane.pace.unwrap_or(UNSEEN);
    let mut most = WorkersNeeded::default();
    let mut steps = 0u64;
    for due in &lane.due {
        steps = steps.saturating_add(due.steps);
        let time = aim(due.by - at, pace, crew.lag, costs);
        let workers = crew.for_work(work(steps, pace), time);
        let workers = workers.min(u32::try_from(steps).unwrap_or(u32::MAX));
        if workers > most.workers {
            let binding = if workers == 1 {
                Binding::Some {
                    target: lane.target.clone(),
                }
            } else {
                Binding::Deadline {
                    target: lane.target.clone(),
                    by: due.by,
                    steps,
                }
            };
            most = WorkersNeeded { workers, binding };
        }
    }
    let prompt = keeping_up(lane, steps, load, costs);
    if prompt > most.workers.max(1) {
        most = WorkersNeeded {
            workers: prompt,
            binding: Binding::Fresh {
                target: lane.target.clone(),
                steps: lane.fresh,
            },
        };
    }
    most
}

/// Returns the number of workers needed to keep up with new arrivals.
///
/// A steady stream needs as many workers as it keeps busy, plus a few to catch up. After a burst,
/// workers are added as long as each one saves more time than `worker_overhead`.
fn keeping_up(lane: &Lane, steps: u64, load: f64, costs: f64) -> u32 {
    // There is no estimate without a step duration, and more workers cannot help a failing target.
    let Some(pace) = lane.pace.filter(|_| !lane.held_up) else {
        return 0;
    };
    let open = count(steps) * pace.step;
    let fresh = open.min(count(lane.fresh) * pace.step);
    // With n workers the work takes new_work / n, so the nth worker saves new_work / n / (n - 1).
    let burst = (((1.0 + 4.0 * fresh / costs).sqrt() - 1.0) / 2.0).ceil();
    let behind = (open / costs / WORTH).min((load / BEHIND).max(1.0));
    let steady = (load + behind).floor();
    whole(burst.max(steady)).min(u32::try_from(steps).unwrap_or(u32::MAX))
}

/// Returns the number of workers that the last minute's arrivals keep busy.
#[must_use]
pub fn load(lane: &Lane) -> f64 {
    lane.pace
        .map_or(0.0, |pace| count(lane.fresh) / MINUTE * pace.step)
}

/// Returns the deadlines that will be missed even at the maximum pool size. Each comes with the
/// number of late steps among all steps due by then.
pub fn missed(lane: &Lane, at: Time, crew: Crew) -> impl Iterator<Item = Due> {
    let pace = lane.pace.unwrap_or(UNSEEN);
    let ready = crew.ready.min(crew.most);
    let more = f64::from(crew.most - ready);
    let mut steps = 0u64;
    lane.due.iter().filter_map(move |due| {
        steps = steps.saturating_add(due.steps);
        let by = due.by;
        let time = by - at;
        if time <= 0.0 {
            return (steps > 0).then_some(Due { by, steps });
        }
        let last = time - pace.longest.min(time);
        let done = f64::from(ready) * last + more * (last - crew.lag).max(0.0);
        let missing = work(steps, pace) - done;
        let late = (missing / pace.step.max(f64::MIN_POSITIVE)).ceil();
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let late = (late as u64).clamp(1, steps.max(1));
        (missing > 0.0 && steps > 0).then_some(Due { by, steps: late })
    })
}

/// Returns the steps of a queue that are overdue, or will be late even at the maximum pool size.
#[must_use]
pub fn late(lane: &Lane, at: Time, crew: Crew) -> Late {
    let longest = lane.pace.unwrap_or(UNSEEN).longest;
    let over = lane.due.iter().take_while(|due| due.by <= at);
    let mut found = Late {
        overdue: over.map(|due| due.steps).sum(),
        ..Late::default()
    };
    let by = |by: Time| lane.due.iter().take_while(move |due| due.by <= by);
    for due in missed(lane, at, crew).filter(|due| due.by > at) {
        // Overdue steps run first, so the late steps are the last ones in the queue.
        let all: u64 = by(due.by).map(|due| due.steps).sum();
        let steps = due.steps.min(all.saturating_sub(found.overdue));
        if steps == 0 {
            continue;
        }
        found.steps = found.steps.max(steps);
        let until = due.by - crew.lag - longest;
        if until > at {
            found.more_until = Some(found.more_until.map_or(until, |t| t.min(until)));
        }
    }
    found
}
