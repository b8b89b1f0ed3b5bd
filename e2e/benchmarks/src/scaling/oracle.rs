//! An oracle autoscaler that knows the whole day in advance: every submission, every step's
//! duration, and the worker startup time.
//!
//! The oracle is the baseline for cost. It meets every deadline that the maximum number of workers
//! would meet, with close to the fewest worker-hours. Like Domicile, it keeps a worker running
//! while there is work.

use crate::scaling::simulation::{Scaler, SimulationResult, SimulationState, run_simulation};
use crate::scaling::trace::Trace;

/// The fractions of the time until a deadline that a schedule may use. The largest fraction that
/// meets the deadlines is usually the cheapest.
const TIME_FRACTIONS: [f64; 7] = [1.0, 0.95, 0.9, 0.75, 0.5, 0.25, 0.1];
/// The times, in seconds, within which a schedule clears the backlog. Finishing before an outage
/// can be cheaper.
const DRAIN_TARGETS_SECS: [f64; 3] = [f64::INFINITY, 3_600.0, 600.0];
const POLL_INTERVAL_SECS: f64 = 4.0;
/// The longest time between two decisions.
const MAX_POLL_INTERVAL_SECS: f64 = 600.0;

/// How fast the oracle works through the backlog.
#[derive(Clone, Copy)]
struct Pacing {
    /// The fraction of the time until a deadline to use.
    time_fraction: f64,
    /// The time within which to clear the backlog.
    drain_target_secs: f64,
}

/// An autoscaler with advance knowledge of the trace.
pub struct OracleScaler {
    /// `None` runs the maximum number of workers whenever there is work.
    pacing: Option<Pacing>,
    /// The targets with their permitted regions, most constrained first.
    targets: Vec<(usize, Vec<usize>)>,
    /// How many seconds before a step's submission the oracle starts its workers.
    lookahead: f64,
    /// The number of steps that are included in `work`.
    known_steps: usize,
    /// The total duration of all submitted and imminent steps, by target and deadline.
    work: Vec<Vec<f64>>,
}

impl OracleScaler {
    fn new(trace: &Trace, pacing: Option<Pacing>) -> Self {
        let mut targets: Vec<_> = trace.target_regions.iter().cloned().enumerate().collect();
        targets.sort_by_key(|(_, regions)| regions.len());
        Self {
            pacing,
            targets,
            lookahead: trace.startup_lag * 1.25 + POLL_INTERVAL_SECS,
            known_steps: 0,
            work: vec![vec![0.0; trace.deadlines.len()]; trace.target_regions.len()],
        }
    }

    /// Returns the number of workers that a target needs.
    fn workers_needed(&self, state: &SimulationState<'_>, target: usize, pacing: Pacing) -> u32 {
        let (mut total_work, mut peak_demand) = (0.0, 0.0_f64);
        let done = &state.queues[target].completed_work;
        for (n, deadline) in state.trace.deadlines.iter().enumerate() {
            let work = self.work[target][n] - done[n];
            let time_left = (deadline - state.now) * pacing.time_fraction;
            if work > 1e-6 {
                total_work += work;
                // Overdue work is cheapest when it is not hurried.
                peak_demand = peak_demand
                    .max(if time_left > 0.0 {
                        total_work / time_left
                    } else {
                        0.0
                    })
                    .max(1e-9);
            }
        }
        peak_demand
            .max(total_work / pacing.drain_target_secs)
            .ceil() as u32
    }
}

impl Scaler for OracleScaler {
    const EVENT_DRIVEN: bool = false;

    fn poll(&mut self, state: &SimulationState<'_>, workers: &mut [u32]) -> f64 {
        while let Some(step) = state.trace.steps.get(self.known_steps)
            && step.submitted_at <= state.now + self.lookahead
        {
            self.work[step.target][step.deadline] += step.duration;
            self.known_steps += 1;
        }
        let is_idle = state.is_idle() && self.known_steps == state.submitted;
        let mut desired = vec![0; workers.len()];
        // Assign the most constrained targets first, because their workers also serve the other
        // targets.
        for (target, regions) in &self.targets {
            let target = *target;
            let max_workers = regions.iter().map(|r| state.trace.regions[*r].max).sum();
            let needed = match self.pacing {
                Some(pacing) => self.workers_needed(state, target, pacing).min(max_workers),
                None if is_idle => 0,
                None => max_workers,
            };
            // Add each worker to the region with the most headroom.
            let mut assigned: u32 = regions.iter().map(|r| desired[*r]).sum();
            while assigned < needed {
                let headroom = |r: &&usize| state.trace.regions[**r].max - desired[**r];
                let Some(region) = regions.iter().max_by_key(headroom) else {
                    break;
                };
                desired[*region] += 1;
                assigned += 1;
            }
        }
        let mut unchanged = true;
        for (region, workers) in workers.iter_mut().enumerate() {
            let limits = state.trace.regions[region];
            // Removing a busy worker saves nothing.
            let count = desired[region]
                .max(state.regions[region].busy)
                .clamp(limits.min, limits.max);
            unchanged &= count == *workers;
            *workers = count;
        }
        let next_arrival = state
            .trace
            .steps
            .get(self.known_steps)
            .map_or(f64::INFINITY, |s| s.submitted_at - self.lookahead);
        if is_idle && unchanged {
            return next_arrival;
        }
        let nearest = state
            .trace
            .deadlines
            .iter()
            .map(|d| (d - state.now).abs() / 50.0);
        let nearest = nearest.fold(MAX_POLL_INTERVAL_SECS, f64::min);
        let open: u32 = state.queues.iter().flat_map(|l| &l.open).sum();
        let busy = state.regions.iter().map(|r| r.busy).sum::<u32>().max(1);
        // With many open steps per worker, no worker will be idle soon.
        let interval = if unchanged && open > 20 * busy {
            nearest.max(POLL_INTERVAL_SECS)
        } else {
            POLL_INTERVAL_SECS
        };
        (state.now + interval).min(next_arrival.max(state.now + 1.0))
    }
}

/// Simulates the day with the maximum number of workers whenever there is work.
#[must_use]
pub fn simulate_max_workers(trace: &Trace) -> SimulationResult {
    run_simulation(trace, &mut OracleScaler::new(trace, None))
}

/// Returns the outcomes of the oracle schedules that miss at most `allowed_misses` deadlines. The
/// caller picks the cheapest.
pub fn candidate_schedules(trace: &Trace, allowed_misses: usize) -> Vec<SimulationResult> {
    let run = |time_fraction: &f64, drain_target: f64| {
        let pacing = Pacing {
            time_fraction: *time_fraction,
            drain_target_secs: drain_target,
        };
        run_simulation(trace, &mut OracleScaler::new(trace, Some(pacing)))
    };
    let first_acceptable = |drain_target: &f64| {
        TIME_FRACTIONS
            .iter()
            .map(|time_fraction| run(time_fraction, *drain_target))
            .find(|o| o.missed_deadlines(trace) <= allowed_misses)
    };
    DRAIN_TARGETS_SECS
        .iter()
        .filter_map(first_acceptable)
        .collect()
}
