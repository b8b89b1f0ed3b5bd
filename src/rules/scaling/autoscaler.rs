//! Decides how many workers each region's pool should have, from a sample of the backlog.
//!
//! Workers are the pods that execute privacy requests. A step is the work for one request at one
//! target system. The backlog is the open steps in the ledger. A
//! region's need is the number of workers that the backlog requires there.
//!
//! The autoscaler keeps state between decisions: how many workers were needed recently, and the
//! time of the ledger's last failover.

use std::collections::{BTreeMap, VecDeque};

use crate::scaling::LedgerTime;
use crate::scaling::backlog::{BacklogError, BacklogSample, TargetQueue};
use crate::scaling::estimates::Estimates;
use crate::scaling::pool_state::PoolState;
use crate::scaling::reason::{ScalingDriver, ScalingReason};
use crate::scaling::sample_filter::SampleFilter;
use crate::scaling::workers_by_region::workers_by_region;
use crate::scaling::workers_needed::{
    LateSteps, PAYOFF_FACTOR, WorkersNeeded, ceil_workers, count_as_f64, late_steps,
    missed_deadlines, workers_needed,
};

/// A pool shrinks only to the highest need within this window, or within a worker's startup time if
/// that is longer. Stopping and restarting a worker costs about as much as keeping it for that
/// long.
const STABILIZATION_WINDOW_SECS: f64 = 30.0;
/// A longer gap between samples resets the history, because the need during the gap is unknown.
const MAX_SAMPLE_GAP_SECS: f64 = 30.0;
/// No worker is added for this long after a failover.
const FAILOVER_HOLD_SECS: f64 = 3.0;
/// Until this long after a failover, a pool grows by at most 50% or one worker per
/// [`RAMP_INTERVAL_SECS`].
const FAILOVER_RAMP_SECS: f64 = 60.0;
const RAMP_INTERVAL_SECS: f64 = 5.0;
/// An empty pool gets one worker after the backlog has been unknown for this long.
const FALLBACK_WORKER_DELAY_SECS: f64 = 60.0;
/// A pool is not resized if the change is at most its size divided by this number.
const TOLERANCE_DIVISOR: u32 = 8;

/// The autoscaler's inputs other than the backlog and the pools.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScalingSettings {
    /// The seconds from requesting a worker until it is ready.
    pub startup_time: f64,
    /// `spec.promptnessSeconds`. If no deadline requires it, a worker is added only if that clears
    /// the backlog sooner by more than this.
    pub promptness: f64,
    /// The number of connections that each worker opens to the ledger's server.
    pub connections_per_worker: u32,
}

/// The desired size of a region's pool.
#[derive(Clone, Debug, PartialEq)]
pub struct DesiredWorkers {
    pub region: String,
    pub workers: u32,
    /// The number of workers that the backlog requires, ignoring limits. `None` if the backlog is
    /// unknown.
    pub needed: Option<u32>,
    pub reason: ScalingReason,
}

/// The forecast of which steps will miss their deadline.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DeadlineForecast {
    /// The steps that will be late even at the maximum pool size. Its `scale_up_by` applies to
    /// `target`.
    pub late: LateSteps,
    /// The target that needs more workers soonest. If more workers can no longer help any target,
    /// this is the target with the most late steps.
    pub target: Option<String>,
    /// Whether that target is failing, in which case more workers do not help.
    pub target_failing: bool,
    /// The deadlines that will be missed, for each target.
    pub missed: Vec<MissedDeadline>,
}

/// A deadline that will be missed at one target.
#[derive(Clone, Debug, PartialEq)]
pub struct MissedDeadline {
    pub target: String,
    pub deadline: LedgerTime,
    /// How many of the steps that are due by the deadline will be late.
    pub steps: u64,
}

/// The result of one autoscaler run.
#[derive(Clone, Debug, PartialEq)]
pub struct ScalingDecision {
    /// One entry per pool, in input order.
    pub desired: Vec<DesiredWorkers>,
    /// `None` if the backlog is unknown.
    pub forecast: Option<DeadlineForecast>,
    /// Why the backlog is unknown, if it is.
    pub error: Option<BacklogError>,
}

/// The number of workers that each region needed at one sample.
#[derive(Clone, Debug)]
struct NeedRecord {
    at: f64,
    by_region: BTreeMap<String, u32>,
}

/// One interval of a pool's gradual growth after a failover: when it started, and the pool's size
/// then.
#[derive(Clone, Copy, Debug)]
struct RampInterval {
    since: f64,
    initial_workers: u32,
}

/// The autoscaler of one workflow, with its state between decisions.
#[derive(Clone, Debug, Default)]
pub struct Autoscaler {
    filter: SampleFilter,
    estimates: Estimates,
    /// The need at each recent sample, without gaps.
    need_history: VecDeque<NeedRecord>,
    /// When the ledger was last seen to fail over or be replaced.
    failed_over_at: Option<f64>,
    /// The time since which the backlog has been unknown.
    unknown_since: Option<f64>,
    ramp_intervals: BTreeMap<String, RampInterval>,
}

impl Autoscaler {
    /// Decides the size of each pool. `now` is in seconds on a monotonic clock.
    pub fn decide(
        &mut self,
        now: f64,
        sample: Result<BacklogSample, BacklogError>,
        pools: &[PoolState],
        settings: ScalingSettings,
    ) -> ScalingDecision {
        self.estimates.observe_pools(now, pools);
        let accepted = sample.and_then(|sample| {
            if self.filter.accept(now, &sample)? {
                self.failed_over_at = Some(now);
            }
            Ok(sample)
        });
        match accepted {
            Ok(sample) => {
                self.unknown_since = None;
                self.scale_pools(now, sample, pools, settings)
            }
            Err(error) => self.hold_pools(now, error, pools),
        }
    }

    /// Keeps the pool sizes while the backlog is unknown, applying only their limits, which a user
    /// may have changed.
    ///
    /// The need history is cleared, because it no longer justifies scaling down. An empty pool gets
    /// one worker after a delay, because requests may still be arriving.
    fn hold_pools(
        &mut self,
        now: f64,
        error: BacklogError,
        pools: &[PoolState],
    ) -> ScalingDecision {
        self.need_history.clear();
        let needs_fallback =
            now - *self.unknown_since.get_or_insert(now) >= FALLBACK_WORKER_DELAY_SECS;
        let keep = |pool: &PoolState| {
            let (workers, reason) = match clamp_to_limits(pool, pool.workers) {
                0 if needs_fallback => (1, ScalingReason::FallbackWorker(error)),
                same if same == pool.workers => (same, ScalingReason::BacklogUnknown(error)),
                other => (other, ScalingReason::PoolLimit(ScalingDriver::Unknown)),
            };
            DesiredWorkers {
                region: pool.region.clone(),
                workers,
                needed: None,
                reason,
            }
        };
        ScalingDecision {
            desired: pools.iter().map(keep).collect(),
            forecast: None,
            error: Some(error),
        }
    }

    /// Sizes each pool for an accepted sample, and forecasts the steps that will be late.
    fn scale_pools(
        &mut self,
        now: f64,
        mut sample: BacklogSample,
        pools: &[PoolState],
        settings: ScalingSettings,
    ) -> ScalingDecision {
        let window = STABILIZATION_WINDOW_SECS.max(settings.startup_time);
        let worker_overhead = settings.promptness.max(settings.startup_time + window);
        self.estimates
            .observe_backlog(now, &mut sample, PAYOFF_FACTOR * worker_overhead);
        let (by_region, drivers) =
            self.needs_by_region(now, &sample, pools, settings.startup_time, worker_overhead);
        if self
            .need_history
            .back()
            .is_some_and(|n| now - n.at > MAX_SAMPLE_GAP_SECS)
        {
            self.need_history.clear();
        }
        // Keep one record from before the window, to show that the history covers all of it.
        while self
            .need_history
            .get(1)
            .is_some_and(|n| now - n.at >= window)
        {
            self.need_history.pop_front();
        }
        self.need_history.push_back(NeedRecord {
            at: now,
            by_region: by_region.clone(),
        });
        let connection_limit = sample
            .connection_capacity
            .map(|connection_limit| connection_limit / settings.connections_per_worker.max(1));
        let mut headroom = connection_limit.map(|connection_limit| {
            let total_workers: u32 = pools.iter().map(|p| p.workers).sum();
            connection_limit.saturating_sub(total_workers)
        });
        let forecast = self.forecast_deadlines(
            now,
            &sample,
            &cap_by_connections(pools, headroom),
            settings.startup_time,
        );
        let mut desired = Vec::new();
        for pool in pools {
            let needed = by_region.get(&pool.region).copied().unwrap_or(0);
            let driver = drivers.get(&pool.region).cloned().unwrap_or_default();
            let goal_size = clamp_to_limits(pool, needed);
            let (workers, reason) = match goal_size {
                _ if is_within_tolerance(pool, goal_size) => {
                    (pool.workers, sizing_reason(pool, needed, driver))
                }
                more if more > pool.workers => {
                    self.scale_up(now, pool, more, needed, &mut headroom, driver)
                }
                fewer if fewer < pool.workers => {
                    let occupied = occupied_workers(&sample, pools, pool, window).max(pool.busy);
                    self.scale_down(now, window, pool, occupied, needed, driver)
                }
                same => (same, sizing_reason(pool, needed, driver)),
            };
            desired.push(DesiredWorkers {
                region: pool.region.clone(),
                workers,
                needed: Some(needed),
                reason,
            });
        }
        ScalingDecision {
            desired,
            forecast: Some(forecast),
            error: None,
        }
    }

    /// Returns two maps by region: the number of workers needed, and the factor that requires the
    /// most of them.
    fn needs_by_region(
        &self,
        now: f64,
        sample: &BacklogSample,
        pools: &[PoolState],
        startup_time: f64,
        worker_overhead: f64,
    ) -> (BTreeMap<String, u32>, BTreeMap<String, ScalingDriver>) {
        let need = |queue: &TargetQueue| {
            let capacity = self
                .estimates
                .worker_capacity(now, queue, pools, startup_time);
            let load = self.estimates.average_load(queue);
            let mut need = workers_needed(queue, sample.at, capacity, load, worker_overhead);
            if queue.target_failing {
                // The steps are waiting for the failing target, so more workers would not help.
                let current = capacity.ready.saturating_add(capacity.starting);
                need.workers = need.workers.min(current.max(1));
            }
            need
        };
        let needs: Vec<WorkersNeeded> = sample.queues.iter().map(need).collect();
        let queues = || sample.queues.iter().zip(&needs);
        let shares: Vec<_> = queues()
            .map(|(l, need)| (&l.regions, need.workers))
            .collect();
        let by_region = workers_by_region(&shares, pools);
        let mut drivers = BTreeMap::new();
        for pool in pools {
            let in_region = queues().filter(|(queue, _)| queue.regions.contains(&pool.region));
            if let Some((_, need)) = in_region.max_by_key(|(_, need)| need.workers) {
                drivers.insert(pool.region.clone(), need.driver.clone());
            }
        }
        (by_region, drivers)
    }

    /// Forecasts the steps that will be late even at the maximum pool sizes.
    fn forecast_deadlines(
        &self,
        now: f64,
        sample: &BacklogSample,
        pools: &[PoolState],
        startup_time: f64,
    ) -> DeadlineForecast {
        let mut forecast = DeadlineForecast::default();
        let mut earliest = f64::INFINITY;
        for queue in &sample.queues {
            let capacity = self
                .estimates
                .worker_capacity(now, queue, pools, startup_time);
            let late = late_steps(queue, sample.at, capacity);
            for due in missed_deadlines(queue, sample.at, capacity) {
                forecast.missed.push(MissedDeadline {
                    target: queue.target.clone(),
                    deadline: due.deadline,
                    steps: due.steps,
                });
            }
            let until = late.scale_up_by.unwrap_or(f64::MAX);
            let is_first =
                until < earliest || until == earliest && late.projected > forecast.late.projected;
            if late.projected > 0 && is_first {
                earliest = until;
                forecast.target = Some(queue.target.clone());
                forecast.target_failing = queue.target_failing;
                forecast.late.scale_up_by = late.scale_up_by;
            }
            // A request has one step at each target, so the maximum over targets is the best
            // estimate of late requests.
            forecast.late.projected = forecast.late.projected.max(late.projected);
            forecast.late.overdue = forecast.late.overdue.max(late.overdue);
        }
        forecast
    }

    /// Returns the size to which a pool may grow toward `goal_size`, and the reason. `headroom`
    /// is the number of additional workers that the ledger's server has connections for (`None` if
    /// unknown), and is reduced by the workers added.
    fn scale_up(
        &mut self,
        now: f64,
        pool: &PoolState,
        goal_size: u32,
        needed: u32,
        headroom: &mut Option<u32>,
        driver: ScalingDriver,
    ) -> (u32, ScalingReason) {
        let mut workers = goal_size;
        let mut reason = sizing_reason(pool, needed, driver.clone());
        if let Some(ramp_limit) = self.failover_ramp_limit(now, pool)
            && ramp_limit < workers
        {
            workers = ramp_limit;
            reason = ScalingReason::AfterFailover(driver.clone());
        }
        if let Some(headroom) = headroom {
            // Always allow one worker, or no work would ever be done.
            let limit = pool.workers.saturating_add(*headroom).max(1);
            if limit < workers {
                workers = limit;
                reason = ScalingReason::ConnectionLimit(driver);
            }
            *headroom = headroom.saturating_sub(workers.saturating_sub(pool.workers));
        }
        (workers.max(pool.min), reason)
    }

    /// Returns the maximum pool size shortly after a failover, or `None` once the ramp has ended.
    fn failover_ramp_limit(&mut self, now: f64, pool: &PoolState) -> Option<u32> {
        let elapsed = now - self.failed_over_at?;
        if elapsed >= FAILOVER_RAMP_SECS {
            self.failed_over_at = None;
            self.ramp_intervals.clear();
            return None;
        }
        if elapsed < FAILOVER_HOLD_SECS {
            return Some(pool.workers);
        }
        let ramp_interval =
            self.ramp_intervals
                .entry(pool.region.clone())
                .or_insert(RampInterval {
                    since: now,
                    initial_workers: pool.workers,
                });
        if now - ramp_interval.since >= RAMP_INTERVAL_SECS {
            *ramp_interval = RampInterval {
                since: now,
                initial_workers: pool.workers,
            };
        }
        Some(
            ramp_interval
                .initial_workers
                .saturating_add((ramp_interval.initial_workers / 2).max(1)),
        )
    }

    /// Shrinks a pool to the highest need within the window, but not below `occupied`. Waits until
    /// the history covers the whole window.
    fn scale_down(
        &self,
        now: f64,
        window: f64,
        pool: &PoolState,
        occupied: u32,
        needed: u32,
        driver: ScalingDriver,
    ) -> (u32, ScalingReason) {
        let recent_need = self.need_history.iter();
        let recent_need = recent_need.filter_map(|n| n.by_region.get(&pool.region).copied());
        let has_region = |n: &NeedRecord| n.by_region.contains_key(&pool.region);
        let covers_window = self
            .need_history
            .front()
            .is_some_and(|n| now - n.at >= window)
            && self.need_history.iter().all(has_region);
        let recent_need = if covers_window {
            recent_need.max().unwrap_or(needed)
        } else {
            pool.workers
        };
        let goal_size = recent_need.max(occupied).min(pool.workers);
        let workers = clamp_to_limits(pool, goal_size);
        if is_within_tolerance(pool, workers) {
            return (pool.workers, ScalingReason::Stabilizing);
        }
        let reason = if workers != goal_size || workers == clamp_to_limits(pool, needed) {
            sizing_reason(pool, needed, driver)
        } else if occupied > recent_need {
            ScalingReason::Busy
        } else {
            ScalingReason::Stabilizing
        };
        (workers, reason)
    }
}

/// Returns how many of a pool's workers have work for the length of `window`. Stopping one of them
/// saves nothing, because another worker would do its work later.
fn occupied_workers(
    sample: &BacklogSample,
    pools: &[PoolState],
    pool: &PoolState,
    window: f64,
) -> u32 {
    let occupied_by = |queue: &TargetQueue| {
        let duration = queue.step_duration.filter(|_| !queue.target_failing)?;
        let steps = count_as_f64(queue.due.iter().map(|d| d.steps).sum());
        let in_region = pools.iter().filter(|p| queue.regions.contains(&p.region));
        let workers: u32 = in_region.map(|p| p.workers).sum();
        let busy = steps * (duration.mean / window).min(1.0) / f64::from(workers.max(1));
        Some(ceil_workers(f64::from(pool.workers) * busy.min(1.0)))
    };
    let in_region = sample.queues.iter();
    let in_region = in_region.filter(|queue| queue.regions.contains(&pool.region));
    in_region.filter_map(occupied_by).max().unwrap_or(0)
}

/// Lowers each pool's `max` to what the connection capacity of the ledger's server allows.
fn cap_by_connections(pools: &[PoolState], headroom: Option<u32>) -> Vec<PoolState> {
    let limited = |pool: &PoolState| {
        let limit = headroom.map_or(u32::MAX, |headroom| pool.workers.saturating_add(headroom));
        PoolState {
            max: pool.max.min(limit.max(1)),
            ..pool.clone()
        }
    };
    pools.iter().map(limited).collect()
}

fn clamp_to_limits(pool: &PoolState, workers: u32) -> u32 {
    workers.min(pool.max).max(pool.min)
}

/// Returns whether a pool is close enough to `goal_size` to be left alone. Without this tolerance,
/// a burst that lasts minutes would start a worker every few seconds.
///
/// Returns `false` if the pool is outside its `min` and `max`, or if `goal_size` is one of them.
fn is_within_tolerance(pool: &PoolState, goal_size: u32) -> bool {
    let allowed = (pool.min..=pool.max).contains(&pool.workers);
    let is_limit = goal_size == pool.max || goal_size == pool.min;
    allowed && !is_limit && goal_size.abs_diff(pool.workers) <= pool.workers / TOLERANCE_DIVISOR
}

/// Returns `Backlog` if `needed` is within the pool's `min` and `max`, and `PoolLimit` otherwise.
fn sizing_reason(pool: &PoolState, needed: u32, driver: ScalingDriver) -> ScalingReason {
    if (pool.min..=pool.max).contains(&needed) {
        ScalingReason::Backlog(driver)
    } else {
        ScalingReason::PoolLimit(driver)
    }
}
