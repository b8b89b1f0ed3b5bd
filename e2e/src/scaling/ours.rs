//! Runs Domicile's autoscaler in the simulation.
//!
//! This module builds the ledger's backlog sample and the operator's view of its Deployments from
//! the simulated state. The decisions come from the real `domicile_rules::scaling` code.

use std::collections::BTreeSet;

use domicile_rules::scaling::{
    BacklogError, DueSteps, TargetQueue, StepDuration, PoolState, BacklogSample, Autoscaler, ScalingSettings, StartupTimeEstimator,
};

use crate::scaling::trace::Step;
use crate::scaling::world::{Scaler, World};

/// The ledger's Unix time at the start of the simulated day.
const BEGAN: f64 = 1.8e9;
const POLL: f64 = 4.0;
/// The longest time between two samples while nothing changes. Skipping samples speeds up the
/// simulation, and can only make Domicile react later.
const CALM: f64 = 600.0;
/// For this long after an unusable sample, as in a failover, the simulation polls as often as the
/// operator does.
const WARY: f64 = 120.0;
const PROMPTNESS: f64 = 10.0;

/// The state of Domicile's autoscaler during one simulated day.
#[derive(Default)]
pub struct Ours {
    memory: Autoscaler,
    lag: StartupTimeEstimator,
    /// The time and worker count of each region's pending scale-up.
    asked: Vec<Option<(f64, u32)>>,
    regions: Vec<String>,
    lanes: Vec<(String, BTreeSet<String>)>,
    seen: Option<f64>,
    /// The times at which a miss was forecast, by target and deadline.
    called_late: Vec<Vec<Vec<f64>>>,
}

impl Ours {
    /// Returns when a step was first forecast to miss its deadline, if that happened between its
    /// submission and `completed_at`.
    #[must_use]
    pub fn called_late(&self, step: &Step, done: f64) -> Option<f64> {
        let called = self.called_late.get(step.lane)?.get(step.deadline)?;
        let first = called.partition_point(|at| *at < step.filed);
        called.get(first).copied().filter(|at| *at <= done)
    }

    fn begin(&mut self, world: &World<'_>) {
        let name = |region: &usize| format!("region{region}");
        self.regions = (0..world.regions.len()).map(|r| name(&r)).collect();
        let lanes = world.trace.lanes.iter().enumerate();
        let lanes = lanes.map(|(n, here)| (n.to_string(), here.iter().map(name).collect()));
        self.lanes = lanes.collect();
        self.asked = vec![None; self.regions.len()];
        self.called_late = vec![vec![Vec::new(); world.trace.deadlines.len()]; self.lanes.len()];
    }

    fn reading(&self, world: &World<'_>) -> Result<BacklogSample, BacklogError> {
        if !world.readable {
            return Err(BacklogError::Unavailable("the connection failed"));
        }
        let mut reading = BacklogSample {
            at: BEGAN + world.now,
            ledger_id: "one".to_owned(),
            timeline: 1 + world.failovers,
            ..BacklogSample::default()
        };
        for (lane, (target, regions)) in world.lanes.iter().zip(&self.lanes) {
            let mut due: Vec<DueSteps> = Vec::new();
            let mut last = None;
            for (deadline, steps) in world.trace.deadlines.iter().zip(&lane.open) {
                let (by, steps) = (BEGAN + deadline, u64::from(*steps));
                let bin = together(*deadline, world.now);
                match due.last_mut() {
                    _ if steps == 0 => {}
                    Some(due) if last == Some(bin) => due.steps += steps,
                    _ => {
                        last = Some(bin);
                        due.push(DueSteps { deadline: by, steps });
                    }
                }
            }
            let steps: u64 = due.iter().map(|d| d.steps).sum();
            let fresh = f64::from(lane.fresh) + lane.pace.fresh(world.now).round();
            if steps == 0 && fresh == 0.0 {
                continue;
            }
            reading.total_steps += steps;
            // The number of busy workers matters only while the step duration is unknown.
            let names = if lane.pace.known().is_some() {
                lane.leased.min(1)
            } else {
                lane.leased
            };
            reading.busy_workers.extend((0..names).map(|n| n.to_string()));
            reading.queues.push(TargetQueue {
                target: target.clone(),
                regions: regions.clone(),
                due,
                leased: u64::from(lane.leased),
                recent_arrivals: fresh as u64,
                step_duration: lane
                    .pace
                    .known()
                    .map(|(step, longest)| StepDuration { mean: step, longest }),
                target_failing: lane.away,
            });
        }
        Ok(reading)
    }

    fn see_starts(&mut self, world: &World<'_>) {
        for (asked, region) in self.asked.iter_mut().zip(&world.regions) {
            if let Some((at, workers)) = *asked {
                if region.ready >= workers {
                    self.lag.record(world.now - at);
                }
                if region.ready >= workers || region.workers != workers {
                    *asked = None;
                }
            }
        }
    }

    /// Returns how many seconds can pass before a different worker count could be needed.
    fn calm(&self, world: &World<'_>) -> f64 {
        let limits = world.trace.regions.iter();
        if world
            .regions
            .iter()
            .zip(limits)
            .any(|(r, l)| r.busy < r.workers && r.workers > l.min)
        {
            return POLL;
        }
        let mut calm = CALM;
        for lane in &world.lanes {
            let open: u32 = lane.open.iter().sum();
            let ready: u32 = world.regions.iter().map(|r| r.ready).sum();
            if let (Some((step, _)), true) = (lane.pace.known(), open > 0) {
                calm = calm.min(f64::from(open) * step / f64::from(ready.max(1)) / 8.0);
            }
            let deadlines = world.trace.deadlines.iter().zip(&lane.open);
            for (deadline, _) in deadlines.filter(|(_, open)| **open > 0) {
                calm = calm.min((deadline - world.now).abs() / 50.0);
            }
        }
        calm.max(POLL)
    }
}

impl Scaler for Ours {
    const CALLED: bool = true;

    fn look(&mut self, world: &World<'_>, workers: &mut [u32]) -> f64 {
        if self.regions.is_empty() {
            self.begin(world);
        }
        self.see_starts(world);
        let pools: Vec<PoolState> = world
            .regions
            .iter()
            .zip(&world.trace.regions)
            .zip(&self.regions)
            .map(|((region, limits), name)| PoolState {
                region: name.clone(),
                min: limits.min,
                max: limits.max,
                workers: region.workers,
                ready: region.ready,
                busy: if world.readable { region.busy } else { 0 },
            })
            .collect();
        let settings = ScalingSettings {
            startup_time: self.lag.estimate_secs(),
            promptness: PROMPTNESS,
            connections_per_worker: 10,
        };
        let decision = self
            .memory
            .decide(world.now, self.reading(world), &pools, settings);
        let mut same = decision.error.is_none();
        for (region, (wish, before)) in decision.desired.iter().zip(workers).enumerate() {
            if wish.workers > *before {
                self.asked[region] = Some((world.now, wish.workers));
            }
            same &= wish.workers == *before;
            *before = wish.workers;
        }
        if decision.error.is_some() {
            self.seen = Some(world.now);
        }
        for missed in decision.forecast.iter().flat_map(|o| &o.missed) {
            let lane = self
                .lanes
                .iter()
                .position(|(target, _)| *target == missed.target);
            for (n, deadline) in world.trace.deadlines.iter().enumerate() {
                if let Some(lane) = lane
                    && together(*deadline, world.now) == together(missed.deadline - BEGAN, world.now)
                    && *deadline > world.now
                {
                    self.called_late[lane][n].push(world.now);
                }
            }
        }
        let is_wary = self.seen.is_some_and(|at| world.now - at < WARY);
        let at_rest = world.is_idle()
            && world
                .regions
                .iter()
                .zip(&world.trace.regions)
                .all(|(r, l)| r.workers == l.min);
        if at_rest && same && world.readable {
            f64::INFINITY
        } else if same && !is_wary {
            world.now + self.calm(world)
        } else {
            world.now + POLL
        }
    }
}

/// Returns the bin in which the ledger groups a deadline (`observer.demand`): overdue, due within a
/// minute, or logarithmic bins that are 5% wide.
fn together(deadline: f64, now: f64) -> i32 {
    match deadline - now {
        left if left <= 0.0 => -2,
        left if left < 60.0 => -1,
        left => (left / 60.0).log(1.05) as i32,
    }
}
