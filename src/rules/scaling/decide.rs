//! Decides the desired number of workers per region from backlog samples.
//!
//! The autoscaler keeps state between decisions: the recent needs, and the time of the ledger's
//! last failover.

use std::collections::{BTreeMap, VecDeque};

use crate::scaling::Time;
use crate::scaling::averages::Averages;
use crate::scaling::believed_readings::BelievedReadings;
use crate::scaling::reading::{Doubt, Lane, Reading};
use crate::scaling::reason::{Binding, Reason};
use crate::scaling::workers_by_region::workers_by_region;
use crate::scaling::workers_needed::{
    Late, WORTH, WorkersNeeded, count, late, missed, whole, workers_needed,
};

/// A pool shrinks only to the highest need within this window, or within a worker's startup time if
/// that is longer. Stopping and restarting a worker costs about as much as keeping it for that
/// long.
const WINDOW: f64 = 30.0;
/// A longer gap between samples resets the history, because the need during the gap is unknown.
const GAP: f64 = 30.0;
/// No worker is added for this long after a failover.
const HOLD: f64 = 3.0;
/// Until this long after a failover, a pool grows by at most 50% or one worker per
/// [`RAMP_STEP_SECS`].
const CAREFUL: f64 = 60.0;
const STEP: f64 = 5.0;
/// An empty pool gets one worker after the backlog has been unknown for this long.
const LONELY: f64 = 60.0;
/// A pool is not resized by this fraction of its size (1/8) or less.
const NEARLY: u32 = 8;

/// The current state and the size limits of a region's worker pool.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pool {
    pub region: String,
    pub min: u32,
    pub max: u32,
    /// The currently requested number of workers.
    pub workers: u32,
    /// The number of ready workers.
    pub ready: u32,
    /// The number of workers with steps in progress.
    pub busy: u32,
}

/// The autoscaler's inputs other than the backlog and the pools.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScalingSettings {
    /// The seconds from requesting a worker until it is ready.
    pub lag: f64,
    /// `spec.promptnessSeconds`. If no deadline requires it, a worker is added only if that clears
    /// the backlog sooner by more than this.
    pub promptness: f64,
    /// The number of connections that each worker opens to the ledger's server.
    pub connections: u32,
}

/// The desired size of a region's pool.
#[derive(Clone, Debug, PartialEq)]
pub struct WantedWorkers {
    pub region: String,
    pub workers: u32,
    /// The number of workers that the backlog requires, ignoring limits. `None` if the backlog is
    /// unknown.
    pub needed: Option<u32>,
    pub reason: Reason,
}

/// The forecast of which steps will miss their deadline.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outlook {
    /// The steps that will be late even at the maximum pool size, and until when more workers would
    /// help at `target`.
    pub late: Late,
    /// The target that needs more workers soonest. If it is too late at all targets, the one with
    /// the most late steps.
    pub target: Option<String>,
    /// Whether that target is failing, in which case more workers do not help.
    pub held_up: bool,
    /// The deadlines that will be missed, for each target.
    pub missed: Vec<Missed>,
}

/// A deadline that will be missed at one target.
#[derive(Clone, Debug, PartialEq)]
pub struct Missed {
    pub target: String,
    pub by: Time,
    /// How many of the steps that are due by the deadline will be late.
    pub steps: u64,
}

/// The result of one autoscaler run.
#[derive(Clone, Debug, PartialEq)]
pub struct ScalingDecision {
    /// One entry per pool, in input order.
    pub wishes: Vec<WantedWorkers>,
    /// `None` if the backlog is unknown.
    pub outlook: Option<Outlook>,
    /// Why the backlog is unknown, if it is.
    pub doubt: Option<Doubt>,
}

#[derive(Clone, Debug)]
struct Needed {
    at: f64,
    by_region: BTreeMap<String, u32>,
}

#[derive(Clone, Copy, Debug)]
struct Growth {
    since: f64,
    from: u32,
}

/// The autoscaler of one workflow, with its state between decisions.
#[derive(Clone, Debug, Default)]
pub struct ScalingMemory {
    believed: BelievedReadings,
    averages: Averages,
    /// The need at each recent sample, without gaps.
    needed: VecDeque<Needed>,
    /// When the ledger was last seen to fail over or be replaced.
    failed_over: Option<f64>,
    /// The time since which the backlog has been unknown.
    silent: Option<f64>,
    growth: BTreeMap<String, Growth>,
}

impl ScalingMemory {
    /// Decides the size of each pool. `now` is in seconds on a monotonic clock.
    pub fn decide(
        &mut self,
        now: f64,
        reading: Result<Reading, Doubt>,
        pools: &[Pool],
        settings: ScalingSettings,
    ) -> ScalingDecision {
        self.averages.see_pools(now, pools);
        let heard = reading.and_then(|reading| {
            if self.believed.hear(now, &reading)? {
                self.failed_over = Some(now);
            }
            Ok(reading)
        });
        match heard {
            Ok(reading) => {
                self.silent = None;
                self.follow(now, reading, pools, settings)
            }
            Err(doubt) => self.hold(now, doubt, pools),
        }
    }

    /// Keeps the pool sizes while the backlog is unknown, applying only their limits, which a user
    /// may have changed.
    ///
    /// The need history is cleared, because it no longer justifies scaling down. An empty pool gets
    /// one worker after a delay, because requests may still be arriving.
    fn hold(&mut self, now: f64, doubt: Doubt, pools: &[Pool]) -> ScalingDecision {
        self.needed.clear();
        let lonely = now - *self.silent.get_or_insert(now) >= LONELY;
        let keep = |pool: &Pool| {
            let (workers, reason) = match within(pool, pool.workers) {
                0 if lonely => (1, Reason::InCase(doubt)),
                same if same == pool.workers => (same, Reason::Unknown(doubt)),
                other => (other, Reason::Limits(Binding::Unknown)),
            };
            WantedWorkers {
                region: pool.region.clone(),
                workers,
                needed: None,
                reason,
            }
        };
        ScalingDecision {
            wishes: pools.iter().map(keep).collect(),
            outlook: None,
            doubt: Some(doubt),
        }
    }

    fn follow(
        &mut self,
        now: f64,
        mut reading: Reading,
        pools: &[Pool],
        settings: ScalingSettings,
    ) -> ScalingDecision {
        let window = WINDOW.max(settings.lag);
        let costs = settings.promptness.max(settings.lag + window);
        self.averages.see_work(now, &mut reading, WORTH * costs);
        let (by_region, bindings) = self.needs(now, &reading, pools, settings.lag, costs);
        if self.needed.back().is_some_and(|n| now - n.at > GAP) {
            self.needed.clear();
        }
        // Keep one record from before the window, to show that the history covers all of it.
        while self.needed.get(1).is_some_and(|n| now - n.at >= window) {
            self.needed.pop_front();
        }
        self.needed.push_back(Needed {
            at: now,
            by_region: by_region.clone(),
        });
        let room = reading.room.map(|room| room / settings.connections.max(1));
        let mut spare = room.map(|room| {
            let there: u32 = pools.iter().map(|p| p.workers).sum();
            room.saturating_sub(there)
        });
        let outlook = self.outlook(now, &reading, &permitted(pools, spare), settings.lag);
        let mut wishes = Vec::new();
        for pool in pools {
            let needed = by_region.get(&pool.region).copied().unwrap_or(0);
            let binding = bindings.get(&pool.region).cloned().unwrap_or_default();
            let wanted = within(pool, needed);
            let (workers, reason) = match wanted {
                _ if nearly(pool, wanted) => (pool.workers, limits(pool, needed, binding)),
                more if more > pool.workers => {
                    self.grow(now, pool, more, needed, &mut spare, binding)
                }
                fewer if fewer < pool.workers => {
                    let useful = useful(&reading, pools, pool, window).max(pool.busy);
                    self.shrink(now, window, pool, useful, needed, binding)
                }
                same => (same, limits(pool, needed, binding)),
            };
            wishes.push(WantedWorkers {
                region: pool.region.clone(),
                workers,
                needed: Some(needed),
                reason,
            });
        }
        ScalingDecision {
            wishes,
            outlook: Some(outlook),
            doubt: None,
        }
    }

    /// Returns the number of workers that each region needs, and the largest driver of each need.
    fn needs(
        &self,
        now: f64,
        reading: &Reading,
        pools: &[Pool],
        lag: f64,
        costs: f64,
    ) -> (BTreeMap<String, u32>, BTreeMap<String, Binding>) {
        let need = |lane: &Lane| {
            let crew = self.averages.crew(now, lane, pools, lag);
            let load = self.averages.load(lane);
            let mut need = workers_needed(lane, reading.at, crew, load, costs);
            if lane.held_up {
                // The steps are waiting for the failing target, so more workers would not help.
                let there = crew.ready.saturating_add(crew.starting);
                need.workers = need.workers.min(there.max(1));
            }
            need
        };
        let all: Vec<WorkersNeeded> = reading.lanes.iter().map(need).collect();
        let lanes = || reading.lanes.iter().zip(&all);
        let shares: Vec<_> = lanes()
            .map(|(l, need)| (&l.regions, need.workers))
            .collect();
        let by_region = workers_by_region(&shares, pools);
        let mut bindings = BTreeMap::new();
        for pool in pools {
            let here = lanes().filter(|(lane, _)| lane.regions.contains(&pool.region));
            if let Some((_, need)) = here.max_by_key(|(_, need)| need.workers) {
                bindings.insert(pool.region.clone(), need.binding.clone());
            }
        }
        (by_region, bindings)
    }

    /// Forecasts the steps that will be late even at the maximum pool sizes.
    fn outlook(&self, now: f64, reading: &Reading, pools: &[Pool], lag: f64) -> Outlook {
        let mut found = Outlook::default();
        let mut first = f64::INFINITY;
        for lane in &reading.lanes {
            let crew = self.averages.crew(now, lane, pools, lag);
            let late = late(lane, reading.at, crew);
            for due in missed(lane, reading.at, crew) {
                found.missed.push(Missed {
                    target: lane.target.clone(),
                    by: due.by,
                    steps: due.steps,
                });
            }
            let until = late.more_until.unwrap_or(f64::MAX);
            let is_first = until < first || until == first && late.steps > found.late.steps;
            if late.steps > 0 && is_first {
                first = until;
                found.target = Some(lane.target.clone());
                found.held_up = lane.held_up;
                found.late.more_until = late.more_until;
            }
            // A request has one step at each target, so the maximum over targets is the best
            // estimate of late requests.
            found.late.steps = found.late.steps.max(late.steps);
            found.late.overdue = found.late.overdue.max(late.overdue);
        }
        found
    }

    fn grow(
        &mut self,
        now: f64,
        pool: &Pool,
        wanted: u32,
        needed: u32,
        spare: &mut Option<u32>,
        binding: Binding,
    ) -> (u32, Reason) {
        let mut workers = wanted;
        let mut reason = limits(pool, needed, binding.clone());
        if let Some(careful) = self.careful(now, pool)
            && careful < workers
        {
            workers = careful;
            reason = Reason::AfterFailover(binding.clone());
        }
        if let Some(spare) = spare {
            // Always allow one worker, or no work would ever be done.
            let room = pool.workers.saturating_add(*spare).max(1);
            if room < workers {
                workers = room;
                reason = Reason::Connections(binding);
            }
            *spare = spare.saturating_sub(workers.saturating_sub(pool.workers));
        }
        (workers.max(pool.min), reason)
    }

    /// Returns the maximum pool size shortly after a failover, or `None` once the ramp has ended.
    fn careful(&mut self, now: f64, pool: &Pool) -> Option<u32> {
        let since = now - self.failed_over?;
        if since >= CAREFUL {
            self.failed_over = None;
            self.growth.clear();
            return None;
        }
        if since < HOLD {
            return Some(pool.workers);
        }
        let growth = self.growth.entry(pool.region.clone()).or_insert(Growth {
            since: now,
            from: pool.workers,
        });
        if now - growth.since >= STEP {
            *growth = Growth {
                since: now,
                from: pool.workers,
            };
        }
        Some(growth.from.saturating_add((growth.from / 2).max(1)))
    }

    /// Shrinks a pool to the highest need within the window, but not below `occupied`. Waits until
    /// the history covers the whole window.
    fn shrink(
        &self,
        now: f64,
        window: f64,
        pool: &Pool,
        useful: u32,
        needed: u32,
        binding: Binding,
    ) -> (u32, Reason) {
        let lately = self.needed.iter();
        let lately = lately.filter_map(|n| n.by_region.get(&pool.region).copied());
        let has = |n: &Needed| n.by_region.contains_key(&pool.region);
        let is_known = self.needed.front().is_some_and(|n| now - n.at >= window)
            && self.needed.iter().all(has);
        let lately = if is_known {
            lately.max().unwrap_or(needed)
        } else {
            pool.workers
        };
        let wanted = lately.max(useful).min(pool.workers);
        let workers = within(pool, wanted);
        if nearly(pool, workers) {
            return (pool.workers, Reason::NeededLately);
        }
        let reason = if workers != wanted || workers == within(pool, needed) {
            limits(pool, needed, binding)
        } else if useful > lately {
            Reason::Busy
        } else {
            Reason::NeededLately
        };
        (workers, reason)
    }
}

/// Returns how many of a pool's workers have work for the length of `window`. Stopping one of them
/// saves nothing, because another worker would do its work later.
fn useful(reading: &Reading, pools: &[Pool], pool: &Pool, window: f64) -> u32 {
    let of_lane = |lane: &Lane| {
        let pace = lane.pace.filter(|_| !lane.held_up)?;
        let steps = count(lane.due.iter().map(|d| d.steps).sum());
        let here = pools.iter().filter(|p| lane.regions.contains(&p.region));
        let workers: u32 = here.map(|p| p.workers).sum();
        let busy = steps * (pace.step / window).min(1.0) / f64::from(workers.max(1));
        Some(whole(f64::from(pool.workers) * busy.min(1.0)))
    };
    let here = reading.lanes.iter();
    let here = here.filter(|lane| lane.regions.contains(&pool.region));
    here.filter_map(of_lane).max().unwrap_or(0)
}

/// Lowers each pool's `max` to what the connection capacity of the ledger's server allows.
fn permitted(pools: &[Pool], spare: Option<u32>) -> Vec<Pool> {
    let limited = |pool: &Pool| {
        let room = spare.map_or(u32::MAX, |spare| pool.workers.saturating_add(spare));
        Pool {
            max: pool.max.min(room.max(1)),
            ..pool.clone()
        }
    };
    pools.iter().map(limited).collect()
}

fn within(pool: &Pool, workers: u32) -> u32 {
    workers.min(pool.max).max(pool.min)
}

/// Returns whether a pool is close enough to `target_size` to be left alone. Otherwise, a burst
/// that lasts minutes would start a worker every few seconds. The tolerance does not apply to the
/// pool's `min` and `max`.
fn nearly(pool: &Pool, wanted: u32) -> bool {
    let allowed = (pool.min..=pool.max).contains(&pool.workers);
    let is_limit = wanted == pool.max || wanted == pool.min;
    allowed && !is_limit && wanted.abs_diff(pool.workers) <= pool.workers / NEARLY
}

fn limits(pool: &Pool, needed: u32, binding: Binding) -> Reason {
    if (pool.min..=pool.max).contains(&needed) {
        Reason::Work(binding)
    } else {
        Reason::Limits(binding)
    }
}
