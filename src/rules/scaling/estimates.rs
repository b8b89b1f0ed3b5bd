//! The worker autoscaler's running estimates: when requested workers will be ready, how many
//! workers new requests keep busy, and how long a target's first steps take.
//!
//! Workers are the pods that execute privacy requests. A step is the work for one request at one
//! target (a system to erase or export data from).
//!
//! The estimates are kept in memory. After a restart, they are less accurate for a few minutes.

use std::collections::BTreeMap;

use crate::scaling::backlog::{BacklogSample, StepDuration, TargetQueue};
use crate::scaling::pool_state::PoolState;
use crate::scaling::workers_needed::{
    DEFAULT_STEP_DURATION, WorkerCapacity, arrival_load, count_as_f64,
};

/// A region's workers that were requested but are not ready yet.
#[derive(Clone, Copy, Debug, Default)]
struct StartingWorkers {
    workers: u32,
    /// The average time at which they were requested.
    requested_at: f64,
}

/// The running estimates of one `RightsWorkflow`. Times are in seconds on the operator's monotonic
/// clock.
#[derive(Clone, Debug, Default)]
pub struct Estimates {
    /// The starting workers, by region.
    starting: BTreeMap<String, StartingWorkers>,
    /// For each target, the moving average of the number of workers that new arrivals keep busy.
    load: BTreeMap<String, f64>,
    /// For each target without a completed step, the time since which steps have been in progress.
    first_step_since: BTreeMap<String, f64>,
    last_sample_at: f64,
}

impl Estimates {
    /// Updates the number and the average request time of each pool's starting workers.
    pub fn observe_pools(&mut self, now: f64, pools: &[PoolState]) {
        for pool in pools {
            let starting = self.starting.entry(pool.region.clone()).or_default();
            let workers = pool.workers.saturating_sub(pool.ready);
            let added = workers.saturating_sub(starting.workers);
            if added > 0 {
                starting.requested_at +=
                    (now - starting.requested_at) * f64::from(added) / f64::from(workers);
            }
            starting.workers = workers;
        }
    }

    /// Updates the exponential moving average of the arrival load, with `time_constant` in seconds.
    ///
    /// Also fills in the step duration in `sample` for a target that has not completed a step yet.
    /// A step that has run for N seconds is assumed to need up to another N seconds.
    pub fn observe_backlog(&mut self, now: f64, sample: &mut BacklogSample, time_constant: f64) {
        let weight = 1.0 - (-(now - self.last_sample_at).max(0.0) / time_constant).exp();
        self.last_sample_at = now;
        let has_queue = |target: &String| sample.queues.iter().any(|queue| queue.target == *target);
        self.load.retain(|target, _| has_queue(target));
        self.first_step_since.retain(|target, _| has_queue(target));
        let busy = sample.busy_workers.len();
        for queue in &mut sample.queues {
            let average = self.load.entry(queue.target.clone()).or_default();
            *average += (arrival_load(queue) - *average) * weight;
            if queue.step_duration.is_some() || queue.leased == 0 {
                self.first_step_since.remove(&queue.target);
                continue;
            }
            let elapsed = now
                - *self
                    .first_step_since
                    .entry(queue.target.clone())
                    .or_insert(now);
            let steps_per_worker = count_as_f64(queue.leased) / count_as_f64(busy.max(1) as u64);
            if elapsed > DEFAULT_STEP_DURATION.mean * steps_per_worker.max(1.0) {
                queue.step_duration = Some(StepDuration {
                    mean: elapsed / steps_per_worker.max(1.0),
                    longest: DEFAULT_STEP_DURATION.longest.max(2.0 * elapsed),
                });
            }
        }
    }

    /// Returns the average number of workers that new arrivals keep busy at the queue's target.
    pub fn average_load(&self, queue: &TargetQueue) -> f64 {
        self.load.get(&queue.target).copied().unwrap_or(0.0)
    }

    /// Returns the capacity of the pools that may serve `queue`. A worker that should have been
    /// ready N seconds ago is assumed to need another N seconds.
    pub fn worker_capacity(
        &self,
        now: f64,
        queue: &TargetQueue,
        pools: &[PoolState],
        startup_time: f64,
    ) -> WorkerCapacity {
        let mut capacity = WorkerCapacity {
            startup_time,
            ..WorkerCapacity::default()
        };
        for pool in pools.iter().filter(|p| queue.regions.contains(&p.region)) {
            // Workers above the maximum are about to be stopped.
            let ready = pool.ready.min(pool.max);
            capacity.ready = capacity.ready.saturating_add(ready);
            capacity.max = capacity.max.saturating_add(pool.max);
            let Some(pending) = self.starting.get(&pool.region).filter(|s| s.workers > 0) else {
                continue;
            };
            let starting = pending.workers.min(pool.max - ready);
            capacity.starting = capacity.starting.saturating_add(starting);
            let remaining = (startup_time - (now - pending.requested_at))
                .abs()
                .max(startup_time / 10.0);
            let weight = f64::from(starting) / f64::from(capacity.starting.max(1));
            capacity.ready_in += (remaining - capacity.ready_in) * weight;
        }
        capacity
    }
}
