//! Estimates the time from requesting a worker until it is ready, from recent starts.

use std::collections::VecDeque;

/// The estimate before any start has been observed. Assumes a cached image and a node with free
/// capacity.
const FIRST: f64 = 15.0;
/// The number of recent starts that are kept.
const KEPT: usize = 32;
/// Samples are clamped to this range, so that a clock jump does not count as a start.
const BOUNDS: (f64, f64) = (0.5, 1_800.0);

/// The startup times of the most recent workers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StartLag {
    seen: VecDeque<f64>,
}

impl StartLag {
    /// Records that a worker became ready `seconds` after it was requested.
    pub fn saw(&mut self, seconds: f64) {
        if !seconds.is_finite() || seconds < 0.0 {
            return;
        }
        if self.seen.len() == KEPT {
            self.seen.pop_front();
        }
        self.seen.push_back(seconds.clamp(BOUNDS.0, BOUNDS.1));
    }

    /// Returns the 90th percentile of the startup times. With fewer than ten samples, returns the
    /// median, because one start that waited for a new node says little about the next.
    #[must_use]
    pub fn seconds(&self) -> f64 {
        let mut all: Vec<f64> = self.seen.iter().copied().collect();
        if all.len() < 3 {
            all.push(FIRST);
        }
        all.sort_by(f64::total_cmp);
        let part = if all.len() < 10 { 5 } else { 9 };
        let index = (all.len() * part).div_ceil(10).saturating_sub(1);
        all.get(index).copied().unwrap_or(FIRST)
    }
}
