//! Computes the cooldown between two cleanups of the same table or of the statistics catalogs. A
//! cleanup (such as a `VACUUM`) removes erased rows from the data files.
//!
//! The more a cleanup has disturbed other sessions, the longer the cooldown, whether or not it
//! succeeded. Cooldowns are counted in poll intervals, the time between two checks for new erasures
//! (30 seconds by default).

use std::time::{Duration, Instant};

/// This much concurrent work costs one poll interval of cooldown.
const CONCURRENT_TIME_PER_POLL: Duration = Duration::from_secs(3);
/// This much work under an exclusive lock costs one poll interval of cooldown.
const EXCLUSIVE_TIME_PER_POLL: Duration = Duration::from_millis(100);
/// The shortest cooldown, in poll intervals.
const MIN_COOLDOWN_POLLS: u32 = 5;
/// The longest cooldown, in poll intervals. It ensures that data erased in the meantime is removed
/// within a day.
pub const MAX_COOLDOWN_POLLS: u32 = 1440;
/// The longest cooldown that failures alone cause.
const MAX_RETRY_POLLS: u32 = 240;

/// The time that a cleanup took, by its effect on other sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CleanupDurations {
    /// Time during which other sessions could use the table.
    pub concurrent: Duration,
    /// Time spent holding or waiting for an exclusive lock, which blocks other sessions.
    pub exclusive: Duration,
}

/// Tracks when an object may be cleaned again.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cooldown {
    ends_at: Option<Instant>,
    failed_attempts: u32,
}

impl Cooldown {
    #[must_use]
    pub fn has_elapsed(&self, now: Instant) -> bool {
        self.ends_at.is_none_or(|at| now >= at)
    }

    /// Returns the number of failures since the last success.
    #[must_use]
    pub fn failures(&self) -> u32 {
        self.failed_attempts
    }

    /// Resets the failure count and starts the cooldown.
    pub fn record_success(
        &mut self,
        durations: CleanupDurations,
        poll_interval: Duration,
        now: Instant,
    ) {
        self.failed_attempts = 0;
        self.start(durations, poll_interval, now);
    }

    /// Starts the cooldown, because a failure disturbs other sessions as much as a success. The
    /// minimum cooldown doubles with each failure.
    pub fn record_failure(
        &mut self,
        durations: CleanupDurations,
        poll_interval: Duration,
        now: Instant,
    ) {
        self.start(durations, poll_interval, now);
        self.failed_attempts = self.failed_attempts.saturating_add(1);
    }

    fn start(&mut self, durations: CleanupDurations, poll_interval: Duration, now: Instant) {
        let cost = durations.concurrent.as_millis() / CONCURRENT_TIME_PER_POLL.as_millis()
            + durations.exclusive.as_millis() / EXCLUSIVE_TIME_PER_POLL.as_millis();
        let polls = u32::try_from(cost).unwrap_or(MAX_COOLDOWN_POLLS);
        let min_polls = (MIN_COOLDOWN_POLLS << self.failed_attempts.min(6)).min(MAX_RETRY_POLLS);
        self.ends_at = Some(now + poll_interval * polls.clamp(min_polls, MAX_COOLDOWN_POLLS));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLL_INTERVAL: Duration = Duration::from_secs(30);

    #[test]
    fn failures_start_cooldown_and_back_off_exponentially() {
        let start = Instant::now();
        let durations = CleanupDurations {
            exclusive: Duration::from_secs(10),
            ..CleanupDurations::default()
        };
        let mut cooldown = Cooldown::default();
        assert!(cooldown.has_elapsed(start));
        cooldown.record_failure(durations, POLL_INTERVAL, start);
        assert!(
            !cooldown.has_elapsed(start + POLL_INTERVAL * 99)
                && cooldown.has_elapsed(start + POLL_INTERVAL * 100)
        );
        // Failures back off even if they took no time.
        let mut cooldown = Cooldown::default();
        for polls in [5, 10, 20, 40, 80, 160, 240, 240] {
            cooldown.record_failure(CleanupDurations::default(), POLL_INTERVAL, start);
            assert!(
                !cooldown.has_elapsed(start + POLL_INTERVAL * (polls - 1)),
                "{polls}"
            );
            assert!(
                cooldown.has_elapsed(start + POLL_INTERVAL * polls),
                "{polls}"
            );
        }
        cooldown.record_success(CleanupDurations::default(), POLL_INTERVAL, start);
        assert!(cooldown.has_elapsed(start + POLL_INTERVAL * 240) && cooldown.failures() == 0);
        cooldown.record_success(CleanupDurations::default(), POLL_INTERVAL, start);
        assert!(cooldown.has_elapsed(start + POLL_INTERVAL * 5));
    }
}
