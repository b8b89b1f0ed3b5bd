//! Estimates, from recent starts, the time from requesting a worker (a pod that executes privacy
//! requests) until it is ready. The autoscaler uses it to plan ahead.

use std::collections::VecDeque;

/// The estimate before any start has been observed. Assumes a cached image and a node with free
/// capacity.
const DEFAULT_STARTUP_SECS: f64 = 15.0;
/// The number of recent starts that are kept.
const MAX_SAMPLES: usize = 32;
/// Samples are clamped to this range (minimum, maximum), so that a clock jump does not count as a
/// start.
const SAMPLE_BOUNDS_SECS: (f64, f64) = (0.5, 1_800.0);

/// The startup times of the most recent workers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StartupTimeEstimator {
    samples: VecDeque<f64>,
}

impl StartupTimeEstimator {
    /// Records that a worker became ready `seconds` after it was requested.
    pub fn record(&mut self, seconds: f64) {
        if !seconds.is_finite() || seconds < 0.0 {
            return;
        }
        if self.samples.len() == MAX_SAMPLES {
            self.samples.pop_front();
        }
        self.samples
            .push_back(seconds.clamp(SAMPLE_BOUNDS_SECS.0, SAMPLE_BOUNDS_SECS.1));
    }

    /// Returns the 90th percentile of the startup times. With fewer than ten samples, returns the
    /// median, because one start that waited for a new node says little about the next.
    #[must_use]
    pub fn estimate_secs(&self) -> f64 {
        let mut sorted: Vec<f64> = self.samples.iter().copied().collect();
        if sorted.len() < 3 {
            sorted.push(DEFAULT_STARTUP_SECS);
        }
        sorted.sort_by(f64::total_cmp);
        let decile = if sorted.len() < 10 { 5 } else { 9 };
        let index = (sorted.len() * decile).div_ceil(10).saturating_sub(1);
        sorted.get(index).copied().unwrap_or(DEFAULT_STARTUP_SECS)
    }
}
