//! The autoscaler's core arithmetic: how many workers (the pods that execute privacy requests) one
//! target's queue needs, and which of its steps will be late even at the maximum pool size.
//!
//! A target is a system to erase or export data from, and a step is the work for one request at one
//! target. Each step has the legal deadline of its request.

use crate::scaling::LedgerTime;
use crate::scaling::backlog::{DueSteps, StepDuration, TargetQueue};
use crate::scaling::reason::ScalingDriver;

/// The step duration assumed until a step has completed. Almost all real steps are faster.
pub(crate) const DEFAULT_STEP_DURATION: StepDuration = StepDuration {
    mean: 1.0,
    longest: 30.0,
};
/// Work is planned to finish within this fraction of the remaining time, leaving the rest for the
/// unforeseen. This costs nothing, because more workers do the same work in less time.
const NORMAL_TIME_FRACTION: f64 = 0.5;
/// Replaces [`NORMAL_TIME_FRACTION`] when little time is left.
const URGENT_TIME_FRACTION: f64 = 0.75;
/// The number of standard deviations added to the expected work.
const SAFETY_STD_DEVS: f64 = 3.0;
/// Allows for a round trip between the ledger (the database of requests) and the operator, and for
/// the time to decide.
const CONTROL_LOOP_MARGIN_SECS: f64 = 15.0;
/// The shortest time that can be planned with.
const MIN_REACTION_SECS: f64 = 5.0;
/// A worker is worth adding if it will be busy for this many times its overhead (the time it spends
/// starting and idling). This test does not apply to workers that are needed to meet a deadline.
pub(crate) const PAYOFF_FACTOR: f64 = 8.0;
/// Limits the extra workers that catch up with a steady stream of requests: at most the average
/// load divided by this number. One extra worker is always allowed.
const CATCH_UP_DIVISOR: f64 = 4.0;
/// The period over which new arrivals are counted.
const ARRIVAL_WINDOW_SECS: f64 = 60.0;
/// The upper bound of all computed worker counts.
const MAX_WORKERS: u32 = 10_000;

/// The number of workers that a target needs, across all regions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WorkersNeeded {
    pub workers: u32,
    /// The factor that requires the most workers.
    pub driver: ScalingDriver,
}

/// The steps at a target that are overdue, or will be late even at the maximum pool size.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LateSteps {
    /// The number of steps that are not yet due but will be late.
    pub projected: u64,
    /// The number of steps whose deadline has passed.
    pub overdue: u64,
    /// The latest time at which raising the maximum would still save some steps. `None` if it is
    /// too late or unnecessary.
    pub scale_up_by: Option<LedgerTime>,
}

/// Returns the worker-seconds that `steps` need, with a safety margin. The variance of a step's
/// duration is at most its mean times the longest duration.
fn work_secs(steps: u64, duration: StepDuration) -> f64 {
    let mean = count_as_f64(steps) * duration.mean;
    mean + SAFETY_STD_DEVS
        * (mean * duration.longest)
            .sqrt()
            .min(mean.max(duration.longest))
}

#[allow(clippy::cast_precision_loss)] // Step counts stay far below 2^52.
pub(crate) fn count_as_f64(n: u64) -> f64 {
    n as f64
}

/// Rounds up to a whole number of workers, capped at [`MAX_WORKERS`].
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
pub(crate) fn ceil_workers(workers: f64) -> u32 {
    if workers.is_finite() {
        workers.ceil().clamp(0.0, f64::from(MAX_WORKERS)) as u32
    } else {
        MAX_WORKERS
    }
}

/// The current and potential workers that may serve a target.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct WorkerCapacity {
    pub ready: u32,
    /// The number of workers that were requested but are not ready yet.
    pub starting: u32,
    /// The seconds until the starting workers are ready.
    pub ready_in: f64,
    /// The seconds until a newly requested worker would be ready.
    pub startup_time: f64,
    /// The maximum number of workers.
    pub max: u32,
}

impl WorkerCapacity {
    /// Returns the number of workers needed to do `work` worker-seconds within `time` seconds. Uses
    /// ready workers first, then starting workers, then new ones.
    fn workers_for(self, work: f64, time: f64) -> u32 {
        if time <= 0.0 {
            return MAX_WORKERS;
        }
        let ready_capacity = f64::from(self.ready) * time;
        if work <= ready_capacity {
            return ceil_workers(work / time);
        }
        let time_after_ready = (time - self.ready_in).max(0.0);
        let remaining_work = work - ready_capacity;
        let starting_capacity = f64::from(self.starting) * time_after_ready;
        if remaining_work <= starting_capacity {
            return self
                .ready
                .saturating_add(ceil_workers(remaining_work / time_after_ready));
        }
        let time_after_startup = time - self.startup_time;
        if time_after_startup <= 0.0 {
            return MAX_WORKERS;
        }
        let requested = self.ready.saturating_add(self.starting);
        requested.saturating_add(ceil_workers(
            (remaining_work - starting_capacity) / time_after_startup,
        ))
    }
}

/// Returns the seconds within which to finish work that is due in `time_left` seconds.
///
/// If a new worker could not be ready before the deadline, returns `PAYOFF_FACTOR` times
/// `worker_overhead`. A worker must be busy for that long to be worth starting.
fn time_budget(
    time_left: f64,
    duration: StepDuration,
    startup_time: f64,
    worker_overhead: f64,
) -> f64 {
    let relaxed = time_left * NORMAL_TIME_FRACTION - duration.longest - CONTROL_LOOP_MARGIN_SECS;
    let soonest = 2.0 * startup_time + CONTROL_LOOP_MARGIN_SECS;
    if relaxed >= soonest {
        return relaxed;
    }
    let latest = time_left - duration.longest.min(time_left / 2.0) - MIN_REACTION_SECS;
    if latest <= startup_time {
        worker_overhead * PAYOFF_FACTOR
    } else {
        soonest.max(latest * URGENT_TIME_FRACTION).min(latest)
    }
}

/// Returns the number of workers that a queue needs at time `at`.
///
/// `load` is the average number of workers that recent arrivals kept busy. `worker_overhead` is the
/// seconds for which a worker is unproductive: while it starts, and while it idles before it is
/// stopped.
#[must_use]
pub fn workers_needed(
    queue: &TargetQueue,
    at: LedgerTime,
    capacity: WorkerCapacity,
    load: f64,
    worker_overhead: f64,
) -> WorkersNeeded {
    let duration = queue.step_duration.unwrap_or(DEFAULT_STEP_DURATION);
    let mut highest = WorkersNeeded::default();
    let mut steps = 0u64;
    for due in &queue.due {
        steps = steps.saturating_add(due.steps);
        let time = time_budget(
            due.deadline - at,
            duration,
            capacity.startup_time,
            worker_overhead,
        );
        let workers = capacity.workers_for(work_secs(steps, duration), time);
        let workers = workers.min(u32::try_from(steps).unwrap_or(u32::MAX));
        if workers > highest.workers {
            let driver = if workers == 1 {
                ScalingDriver::LightLoad {
                    target: queue.target.clone(),
                }
            } else {
                ScalingDriver::Deadline {
                    target: queue.target.clone(),
                    deadline: due.deadline,
                    steps,
                }
            };
            highest = WorkersNeeded { workers, driver };
        }
    }
    let for_arrivals = workers_for_arrivals(queue, steps, load, worker_overhead);
    if for_arrivals > highest.workers.max(1) {
        highest = WorkersNeeded {
            workers: for_arrivals,
            driver: ScalingDriver::Arrivals {
                target: queue.target.clone(),
                steps: queue.recent_arrivals,
            },
        };
    }
    highest
}

/// Returns the number of workers needed to keep up with new arrivals.
///
/// A steady stream needs as many workers as it keeps busy, plus a few to catch up. After a burst,
/// workers are added as long as each one saves more time than `worker_overhead`.
fn workers_for_arrivals(queue: &TargetQueue, steps: u64, load: f64, worker_overhead: f64) -> u32 {
    // There is no estimate without a step duration, and more workers cannot help a failing target.
    let Some(duration) = queue.step_duration.filter(|_| !queue.target_failing) else {
        return 0;
    };
    let open_work = count_as_f64(steps) * duration.mean;
    let new_work = open_work.min(count_as_f64(queue.recent_arrivals) * duration.mean);
    // With n workers the work takes new_work / n, so the nth worker saves new_work / n / (n - 1).
    let burst = (((1.0 + 4.0 * new_work / worker_overhead).sqrt() - 1.0) / 2.0).ceil();
    let catch_up =
        (open_work / worker_overhead / PAYOFF_FACTOR).min((load / CATCH_UP_DIVISOR).max(1.0));
    let steady = (load + catch_up).floor();
    ceil_workers(burst.max(steady)).min(u32::try_from(steps).unwrap_or(u32::MAX))
}

/// Returns the number of workers that the last minute's arrivals keep busy.
#[must_use]
pub fn arrival_load(queue: &TargetQueue) -> f64 {
    queue.step_duration.map_or(0.0, |duration| {
        count_as_f64(queue.recent_arrivals) / ARRIVAL_WINDOW_SECS * duration.mean
    })
}

/// Returns the deadlines that will be missed even at the maximum pool size. Each comes with the
/// number of late steps among all steps due by then.
pub fn missed_deadlines(
    queue: &TargetQueue,
    at: LedgerTime,
    capacity: WorkerCapacity,
) -> impl Iterator<Item = DueSteps> {
    let duration = queue.step_duration.unwrap_or(DEFAULT_STEP_DURATION);
    let ready = capacity.ready.min(capacity.max);
    let additional = f64::from(capacity.max - ready);
    let mut steps = 0u64;
    queue.due.iter().filter_map(move |due| {
        steps = steps.saturating_add(due.steps);
        let deadline = due.deadline;
        let time = deadline - at;
        if time <= 0.0 {
            return (steps > 0).then_some(DueSteps { deadline, steps });
        }
        let usable_time = time - duration.longest.min(time);
        let done = f64::from(ready) * usable_time
            + additional * (usable_time - capacity.startup_time).max(0.0);
        let missing = work_secs(steps, duration) - done;
        let late = (missing / duration.mean.max(f64::MIN_POSITIVE)).ceil();
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let late = (late as u64).clamp(1, steps.max(1));
        (missing > 0.0 && steps > 0).then_some(DueSteps {
            deadline,
            steps: late,
        })
    })
}

/// Returns the steps of a queue that are overdue, or will be late even at the maximum pool size.
#[must_use]
pub fn late_steps(queue: &TargetQueue, at: LedgerTime, capacity: WorkerCapacity) -> LateSteps {
    let longest = queue.step_duration.unwrap_or(DEFAULT_STEP_DURATION).longest;
    let past_due = queue.due.iter().take_while(|due| due.deadline <= at);
    let mut late = LateSteps {
        overdue: past_due.map(|due| due.steps).sum(),
        ..LateSteps::default()
    };
    let due_by = |due_by: LedgerTime| {
        queue
            .due
            .iter()
            .take_while(move |due| due.deadline <= due_by)
    };
    for due in missed_deadlines(queue, at, capacity).filter(|due| due.deadline > at) {
        // Overdue steps run first, so the late steps are the last ones in the queue.
        let total: u64 = due_by(due.deadline).map(|due| due.steps).sum();
        let steps = due.steps.min(total.saturating_sub(late.overdue));
        if steps == 0 {
            continue;
        }
        late.projected = late.projected.max(steps);
        let until = due.deadline - capacity.startup_time - longest;
        if until > at {
            late.scale_up_by = Some(late.scale_up_by.map_or(until, |t| t.min(until)));
        }
    }
    late
}
