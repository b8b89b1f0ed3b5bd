//! A model of KEDA and the HorizontalPodAutoscaler (HPA) that it drives, based on the KEDA and
//! Kubernetes documentation.
//!
//! Every 15 seconds, the HPA divides the queue length by a fixed target per worker. KEDA itself
//! scales from zero to one, and polls every 30 seconds. The model favors KEDA: a failed query
//! changes nothing, pods stop without losing work, and idle pods stop first.

use std::collections::VecDeque;

use crate::scaling::simulation::{Scaler, SimulationState};

const HPA_SYNC_PERIOD_SECS: f64 = 15.0;
const POLL_INTERVAL_SECS: f64 = 30.0;
const COOLDOWN_SECS: f64 = 300.0;
const STABILIZATION_WINDOW_SECS: f64 = 300.0;
const TOLERANCE: f64 = 0.1;
/// The default queue length per worker of KEDA's list scalers.
const DEFAULT_STEPS_PER_WORKER: f64 = 5.0;
/// The tuned configuration aims to clear a queue in this time, which is the shortest deadline.
/// Doubling it costs less but misses thousands more deadlines.
const TUNED_DRAIN_SECS: f64 = 300.0;

/// The state of the KEDA model during one simulated day.
pub struct KedaScaler {
    /// The desired number of open steps per worker, by target.
    steps_per_worker: Vec<f64>,
    /// The times and values of the recommendations in the stabilization window, by region.
    recent_recommendations: Vec<VecDeque<(f64, u32)>>,
    last_active_at: f64,
    last_polled_at: f64,
}

impl KedaScaler {
    /// Creates the model with KEDA's default settings.
    #[must_use]
    pub fn with_defaults(trace: &crate::scaling::trace::Trace) -> Self {
        Self::new(
            vec![DEFAULT_STEPS_PER_WORKER; trace.target_regions.len()],
            trace.regions.len(),
        )
    }

    /// Creates the model tuned to each target's mean step duration.
    #[must_use]
    pub fn tuned(trace: &crate::scaling::trace::Trace) -> Self {
        let steps_per_worker = |target_index| {
            let steps = trace.steps.iter().filter(|s| s.target == target_index);
            let (count, total_duration) =
                steps.fold((0.0, 0.0), |(n, t), s| (n + 1.0, t + s.duration));
            (TUNED_DRAIN_SECS * count / f64::max(total_duration, 1e-9)).max(1.0)
        };
        Self::new(
            (0..trace.target_regions.len())
                .map(steps_per_worker)
                .collect(),
            trace.regions.len(),
        )
    }

    fn new(steps_per_worker: Vec<f64>, regions: usize) -> Self {
        Self {
            steps_per_worker,
            recent_recommendations: vec![VecDeque::new(); regions],
            last_active_at: f64::NEG_INFINITY,
            last_polled_at: f64::NEG_INFINITY,
        }
    }

    /// Returns the HPA's recommendation: the highest replica count that any queue requires.
    fn recommended_workers(&self, state: &SimulationState<'_>, region: usize, workers: u32) -> u32 {
        let mut highest = 0;
        for (target_index, steps_per_worker) in self.steps_per_worker.iter().enumerate() {
            let regions = &state.trace.target_regions[target_index];
            if regions.contains(&region) {
                let open: u32 = state.queues[target_index].open.iter().sum();
                let open = f64::from(open) / regions.len() as f64;
                let usage = open / (steps_per_worker * f64::from(workers));
                let desired = if (usage - 1.0).abs() <= TOLERANCE {
                    workers
                } else {
                    (open / steps_per_worker).ceil() as u32
                };
                highest = highest.max(desired);
            }
        }
        highest
    }
}

impl Scaler for KedaScaler {
    const EVENT_DRIVEN: bool = false;

    fn poll(&mut self, state: &SimulationState<'_>, workers: &mut [u32]) -> f64 {
        let now = state.now;
        let next =
            (now / HPA_SYNC_PERIOD_SECS).floor() * HPA_SYNC_PERIOD_SECS + HPA_SYNC_PERIOD_SECS;
        if !state.ledger_readable {
            return next;
        }
        let poll_due = now - self.last_polled_at >= POLL_INTERVAL_SECS;
        if poll_due {
            self.last_polled_at = now;
            if !state.is_idle() {
                self.last_active_at = now;
            }
        }
        for (region, workers) in workers.iter_mut().enumerate() {
            let limits = state.trace.regions[region];
            if *workers == 0 {
                *workers = u32::from(poll_due && !state.is_idle());
                continue;
            }
            let min_workers = limits.min.max(1);
            let desired = self
                .recommended_workers(state, region, *workers)
                .clamp(min_workers, limits.max);
            let recent = &mut self.recent_recommendations[region];
            recent.retain(|(at, _)| now - at < STABILIZATION_WINDOW_SECS);
            recent.push_back((now, desired));
            let stable = recent.iter().map(|(_, n)| *n).max().unwrap_or(desired);
            *workers = if desired > *workers {
                desired.min((*workers * 2).max(*workers + 4))
            } else {
                stable.min(*workers)
            };
            if limits.min == 0 && poll_due && now - self.last_active_at >= COOLDOWN_SECS {
                *workers = 0;
            }
        }
        let at_rest = workers
            .iter()
            .zip(&state.trace.regions)
            .all(|(n, l)| *n == l.min);
        match state.next_submission() {
            Some(step) if at_rest && state.is_idle() => {
                (step.submitted_at / HPA_SYNC_PERIOD_SECS).ceil() * HPA_SYNC_PERIOD_SECS
            }
            _ => next,
        }
    }
}
