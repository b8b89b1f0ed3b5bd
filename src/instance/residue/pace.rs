//! Computes the cooldown between two cleanups of the same object.
//!
//! The more a cleanup has disturbed other sessions, the longer the cooldown, whether or not it
//! succeeded.

use std::time::{Duration, Instant};

/// This much concurrent work costs one poll interval of cooldown.
const BESIDE: Duration = Duration::from_secs(3);
/// This much work under an exclusive lock costs one poll interval of cooldown.
const ALONE: Duration = Duration::from_millis(100);
/// The shortest cooldown, in poll intervals.
const REST: u32 = 5;
/// The longest cooldown, in poll intervals. It ensures that data erased in the meantime is removed
/// within a day.
pub const REST_MAX: u32 = 240;

/// The time that a cleanup took, by its effect on other sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Took {
    /// Time during which other sessions could use the table.
    pub beside: Duration,
    /// Time spent holding or waiting for an exclusive lock, which blocks other sessions.
    pub alone: Duration,
}

/// Tracks when an object may be cleaned again.
#[derive(Clone, Copy, Debug, Default)]
pub struct CleaningPace {
    until: Option<Instant>,
    failures: u32,
}

impl CleaningPace {
    #[must_use]
    pub fn rested(&self, now: Instant) -> bool {
        self.until.is_none_or(|until| now >= until)
    }

    /// Returns the number of failures since the last success.
    #[must_use]
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Resets the failure count and starts the cooldown.
    pub fn succeeded(&mut self, took: Took, look: Duration, now: Instant) {
        self.failures = 0;
        self.rest(took, look, now);
    }

    /// Starts the cooldown, because a failure disturbs other sessions as much as a success. The
    /// minimum cooldown doubles with each failure.
    pub fn failed(&mut self, took: Took, look: Duration, now: Instant) {
        self.rest(took, look, now);
        self.failures = self.failures.saturating_add(1);
    }

    fn rest(&mut self, took: Took, look: Duration, now: Instant) {
        let price = took.beside.as_millis() / BESIDE.as_millis()
            + took.alone.as_millis() / ALONE.as_millis();
        let looks = u32::try_from(price).unwrap_or(REST_MAX);
        let least = (REST << self.failures.min(6)).min(REST_MAX);
        self.until = Some(now + look * looks.clamp(least, REST_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOK: Duration = Duration::from_secs(30);

    #[test]
    fn failures_rest_as_long_as_successes_and_longer_each_time() {
        let begin = Instant::now();
        let took = Took {
            alone: Duration::from_secs(10),
            ..Took::default()
        };
        let mut pace = CleaningPace::default();
        assert!(pace.rested(begin));
        pace.failed(took, LOOK, begin);
        assert!(!pace.rested(begin + LOOK * 99) && pace.rested(begin + LOOK * 100));
        // Failures back off even if they took no time.
        let mut pace = CleaningPace::default();
        for looks in [5, 10, 20, 40, 80, 160, 240, 240] {
            pace.failed(Took::default(), LOOK, begin);
            assert!(!pace.rested(begin + LOOK * (looks - 1)), "{looks}");
            assert!(pace.rested(begin + LOOK * looks), "{looks}");
        }
        pace.succeeded(Took::default(), LOOK, begin);
        assert!(pace.rested(begin + LOOK * 240) && pace.failures() == 0);
        pace.succeeded(Took::default(), LOOK, begin);
        assert!(pace.rested(begin + LOOK * 5));
    }
}
