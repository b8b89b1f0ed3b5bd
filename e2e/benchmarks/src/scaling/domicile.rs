//! Runs Domicile's autoscaler in the simulation.
//!
//! This module builds the ledger's backlog sample and the operator's view of its Deployments from
//! the simulated state. The decisions come from the real `domicile_rules::scaling` code.

use std::collections::BTreeSet;

use domicile_rules::scaling::{
    Autoscaler, BacklogError, BacklogSample, DueSteps, PoolState, ScalingSettings,
    StartupTimeEstimator, StepDuration, TargetQueue,
};

use crate::scaling::simulation::{Scaler, SimulationState};
use crate::scaling::trace::Step;

/// The ledger's Unix time at the start of the simulated day.
const START_UNIX_SECS: f64 = 1.8e9;
const POLL_INTERVAL_SECS: f64 = 4.0;
/// The longest time between two samples while nothing changes. Skipping samples speeds up the
/// simulation, and can only make Domicile react later.
const MAX_POLL_INTERVAL_SECS: f64 = 600.0;
/// For this long after an unusable sample, as in a failover, the simulation polls as often as the
/// operator does.
const FAST_POLL_PERIOD_SECS: f64 = 120.0;
const PROMPTNESS: f64 = 10.0;

/// The state of Domicile's autoscaler during one simulated day.
#[derive(Default)]
pub struct DomicileScaler {
    memory: Autoscaler,
    lag: StartupTimeEstimator,
    /// The time and worker count of each region's pending scale-up.
    pending_scale_ups: Vec<Option<(f64, u32)>>,
    regions: Vec<String>,
    targets: Vec<(String, BTreeSet<String>)>,
    last_error_at: Option<f64>,
    /// The times at which a miss was forecast, by target and deadline.
    miss_forecasts: Vec<Vec<Vec<f64>>>,
}

impl DomicileScaler {
    /// Returns when a step was first forecast to miss its deadline, if that happened between its
    /// submission and `completed_at`.
    #[must_use]
    pub fn first_miss_forecast(&self, step: &Step, completed_at: f64) -> Option<f64> {
        let forecasts = self.miss_forecasts.get(step.target)?.get(step.deadline)?;
        let first = forecasts.partition_point(|at| *at < step.submitted_at);
        forecasts
            .get(first)
            .copied()
            .filter(|at| *at <= completed_at)
    }

    fn initialize(&mut self, state: &SimulationState<'_>) {
        let name = |region: &usize| format!("region{region}");
        self.regions = (0..state.regions.len()).map(|r| name(&r)).collect();
        let targets = state.trace.target_regions.iter().enumerate();
        let targets =
            targets.map(|(n, regions)| (n.to_string(), regions.iter().map(name).collect()));
        self.targets = targets.collect();
        self.pending_scale_ups = vec![None; self.regions.len()];
        self.miss_forecasts =
            vec![vec![Vec::new(); state.trace.deadlines.len()]; self.targets.len()];
    }

    fn sample_backlog(&self, state: &SimulationState<'_>) -> Result<BacklogSample, BacklogError> {
        if !state.ledger_readable {
            return Err(BacklogError::Unavailable("the connection failed"));
        }
        let mut sample = BacklogSample {
            at: START_UNIX_SECS + state.now,
            ledger_id: "one".to_owned(),
            timeline: 1 + state.failovers,
            ..BacklogSample::default()
        };
        for (queue, (target, regions)) in state.queues.iter().zip(&self.targets) {
            let mut due: Vec<DueSteps> = Vec::new();
            let mut last_bin = None;
            for (deadline, steps) in state.trace.deadlines.iter().zip(&queue.open) {
                let (by, steps) = (START_UNIX_SECS + deadline, u64::from(*steps));
                let bin = deadline_bin(*deadline, state.now);
                match due.last_mut() {
                    _ if steps == 0 => {}
                    Some(due) if last_bin == Some(bin) => due.steps += steps,
                    _ => {
                        last_bin = Some(bin);
                        due.push(DueSteps {
                            deadline: by,
                            steps,
                        });
                    }
                }
            }
            let steps: u64 = due.iter().map(|d| d.steps).sum();
            let recent_arrivals =
                f64::from(queue.recent_steps) + queue.stats.recent_completions(state.now).round();
            if steps == 0 && recent_arrivals == 0.0 {
                continue;
            }
            sample.total_steps += steps;
            // The number of busy workers matters only while the step duration is unknown.
            let busy_count = if queue.stats.durations().is_some() {
                queue.leased.min(1)
            } else {
                queue.leased
            };
            sample
                .busy_workers
                .extend((0..busy_count).map(|n| n.to_string()));
            sample.queues.push(TargetQueue {
                target: target.clone(),
                regions: regions.clone(),
                due,
                leased: u64::from(queue.leased),
                recent_arrivals: recent_arrivals as u64,
                step_duration: queue.stats.durations().map(|(step, longest)| StepDuration {
                    mean: step,
                    longest,
                }),
                target_failing: queue.unavailable,
            });
        }
        Ok(sample)
    }

    fn record_startup_lags(&mut self, state: &SimulationState<'_>) {
        for (pending, region) in self.pending_scale_ups.iter_mut().zip(&state.regions) {
            if let Some((at, workers)) = *pending {
                if region.ready >= workers {
                    self.lag.record(state.now - at);
                }
                if region.ready >= workers || region.workers != workers {
                    *pending = None;
                }
            }
        }
    }

    /// Returns how many seconds can pass before a different worker count could be needed.
    fn next_poll_interval(&self, state: &SimulationState<'_>) -> f64 {
        let limits = state.trace.regions.iter();
        if state
            .regions
            .iter()
            .zip(limits)
            .any(|(r, l)| r.busy < r.workers && r.workers > l.min)
        {
            return POLL_INTERVAL_SECS;
        }
        let mut interval = MAX_POLL_INTERVAL_SECS;
        for queue in &state.queues {
            let open: u32 = queue.open.iter().sum();
            let ready: u32 = state.regions.iter().map(|r| r.ready).sum();
            if let (Some((step, _)), true) = (queue.stats.durations(), open > 0) {
                interval = interval.min(f64::from(open) * step / f64::from(ready.max(1)) / 8.0);
            }
            let deadlines = state.trace.deadlines.iter().zip(&queue.open);
            for (deadline, _) in deadlines.filter(|(_, open)| **open > 0) {
                interval = interval.min((deadline - state.now).abs() / 50.0);
            }
        }
        interval.max(POLL_INTERVAL_SECS)
    }
}

impl Scaler for DomicileScaler {
    const EVENT_DRIVEN: bool = true;

    fn poll(&mut self, state: &SimulationState<'_>, workers: &mut [u32]) -> f64 {
        if self.regions.is_empty() {
            self.initialize(state);
        }
        self.record_startup_lags(state);
        let pools: Vec<PoolState> = state
            .regions
            .iter()
            .zip(&state.trace.regions)
            .zip(&self.regions)
            .map(|((region, limits), name)| PoolState {
                region: name.clone(),
                min: limits.min,
                max: limits.max,
                workers: region.workers,
                ready: region.ready,
                busy: if state.ledger_readable {
                    region.busy
                } else {
                    0
                },
            })
            .collect();
        let settings = ScalingSettings {
            startup_time: self.lag.estimate_secs(),
            promptness: PROMPTNESS,
            connections_per_worker: 10,
        };
        let decision = self
            .memory
            .decide(state.now, self.sample_backlog(state), &pools, settings);
        let mut unchanged = decision.error.is_none();
        for (region, (desired, current)) in decision.desired.iter().zip(workers).enumerate() {
            if desired.workers > *current {
                self.pending_scale_ups[region] = Some((state.now, desired.workers));
            }
            unchanged &= desired.workers == *current;
            *current = desired.workers;
        }
        if decision.error.is_some() {
            self.last_error_at = Some(state.now);
        }
        for missed in decision.forecast.iter().flat_map(|o| &o.missed) {
            let target_index = self
                .targets
                .iter()
                .position(|(target, _)| *target == missed.target);
            for (n, deadline) in state.trace.deadlines.iter().enumerate() {
                if let Some(target_index) = target_index
                    && deadline_bin(*deadline, state.now)
                        == deadline_bin(missed.deadline - START_UNIX_SECS, state.now)
                    && *deadline > state.now
                {
                    self.miss_forecasts[target_index][n].push(state.now);
                }
            }
        }
        let had_recent_error = self
            .last_error_at
            .is_some_and(|at| state.now - at < FAST_POLL_PERIOD_SECS);
        let at_rest = state.is_idle()
            && state
                .regions
                .iter()
                .zip(&state.trace.regions)
                .all(|(r, l)| r.workers == l.min);
        if at_rest && unchanged && state.ledger_readable {
            f64::INFINITY
        } else if unchanged && !had_recent_error {
            state.now + self.next_poll_interval(state)
        } else {
            state.now + POLL_INTERVAL_SECS
        }
    }
}

/// Returns the bin in which the ledger groups a deadline (`observer.demand`): overdue, due within a
/// minute, or logarithmic bins that are 5% wide.
fn deadline_bin(deadline: f64, now: f64) -> i32 {
    match deadline - now {
        time_left if time_left <= 0.0 => -2,
        time_left if time_left < 60.0 => -1,
        time_left => (time_left / 60.0).log(1.05) as i32,
    }
}
