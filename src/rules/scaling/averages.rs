//! Running estimates across samples: starting workers, arrival load, and the duration of a target's
//! first steps.
//!
//! The estimates are kept in memory. After a restart, they are less accurate for a few minutes.

use std::collections::BTreeMap;

use crate::scaling::decide::Pool;
use crate::scaling::reading::{Lane, Pace, Reading};
use crate::scaling::workers_needed::{Crew, UNSEEN, count, load};

/// A region's workers that were requested but are not ready yet.
#[derive(Clone, Copy, Debug, Default)]
struct Starting {
    workers: u32,
    /// The average time at which they were requested.
    since: f64,
}

/// The running estimates of one workflow.
#[derive(Clone, Debug, Default)]
pub struct Averages {
    starting: BTreeMap<String, Starting>,
    /// For each target, the moving average of the number of workers that new arrivals keep busy.
    load: BTreeMap<String, f64>,
    /// For each target without a completed step, the time since which steps have been in progress.
    first: BTreeMap<String, f64>,
    read: f64,
}

impl Averages {
    /// Updates the number and the average request time of each pool's starting workers.
    pub fn see_pools(&mut self, now: f64, pools: &[Pool]) {
        for pool in pools {
            let known = self.starting.entry(pool.region.clone()).or_default();
            let workers = pool.workers.saturating_sub(pool.ready);
            let new = workers.saturating_sub(known.workers);
            if new > 0 {
                known.since += (now - known.since) * f64::from(new) / f64::from(workers);
            }
            known.workers = workers;
        }
    }

    /// Updates the exponential moving average of the arrival load, with `time_constant` in seconds.
    ///
    /// For a target without a completed step, also estimates the step duration in `sample`: a step
    /// that has been running for a long time is assumed to need as long again.
    pub fn see_work(&mut self, now: f64, reading: &mut Reading, time: f64) {
        let new = 1.0 - (-(now - self.read).max(0.0) / time).exp();
        self.read = now;
        let here = |target: &String| reading.lanes.iter().any(|lane| lane.target == *target);
        self.load.retain(|target, _| here(target));
        self.first.retain(|target, _| here(target));
        let busy = reading.busy.len();
        for lane in &mut reading.lanes {
            let known = self.load.entry(lane.target.clone()).or_default();
            *known += (load(lane) - *known) * new;
            if lane.pace.is_some() || lane.leased == 0 {
                self.first.remove(&lane.target);
                continue;
            }
            let taken = now - *self.first.entry(lane.target.clone()).or_insert(now);
            let each = count(lane.leased) / count(busy.max(1) as u64);
            if taken > UNSEEN.step * each.max(1.0) {
                lane.pace = Some(Pace {
                    step: taken / each.max(1.0),
                    longest: UNSEEN.longest.max(2.0 * taken),
                });
            }
        }
    }

    /// Returns the average number of workers that new arrivals keep busy at the queue's target.
    pub fn load(&self, lane: &Lane) -> f64 {
        self.load.get(&lane.target).copied().unwrap_or(0.0)
    }

    /// Returns the capacity of the pools that may serve `queue`. A worker that is overdue to be
    /// ready is assumed to need as long again as it is overdue.
    pub fn crew(&self, now: f64, lane: &Lane, pools: &[Pool], lag: f64) -> Crew {
        let mut crew = Crew {
            lag,
            ..Crew::default()
        };
        for pool in pools.iter().filter(|p| lane.regions.contains(&p.region)) {
            // Workers above the maximum are about to be stopped.
            let ready = pool.ready.min(pool.max);
            crew.ready = crew.ready.saturating_add(ready);
            crew.most = crew.most.saturating_add(pool.max);
            let Some(known) = self.starting.get(&pool.region).filter(|s| s.workers > 0) else {
                continue;
            };
            let starting = known.workers.min(pool.max - ready);
            crew.starting = crew.starting.saturating_add(starting);
            let left = (lag - (now - known.since)).abs().max(lag / 10.0);
            let part = f64::from(starting) / f64::from(crew.starting.max(1));
            crew.soon += (left - crew.soon) * part;
        }
        crew
    }
}
