//! Decides whether a primary's PostgreSQL that does not respond to status queries hangs or is only
//! busy. Stopping a busy server would end all sessions, and move the same load to its successor.
//!
//! The caller passes in the time and its observations.

use std::time::{Duration, Instant};

/// How long a busy server may be unresponsive. A server can also hang while one process spins.
const BUSY_TIMEOUT: Duration = Duration::from_secs(300);

/// Tracks for how long PostgreSQL has been unresponsive.
pub(super) struct HangDetector {
    last_response_at: Instant,
    last_query_ended_at: Instant,
    /// For how long PostgreSQL has neither responded nor been busy.
    stalled_for: Duration,
}

impl HangDetector {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            last_response_at: now,
            last_query_ended_at: now,
            stalled_for: Duration::ZERO,
        }
    }

    /// Records a failed query, and returns whether PostgreSQL hangs. `is_busy` is whether one of
    /// its processes is running or waiting for a CPU.
    pub(super) fn record_failure(
        &mut self,
        now: Instant,
        is_busy: bool,
        timeout: Duration,
    ) -> bool {
        // One failure is never enough, because the whole container may have been paused.
        let waited = (now - self.last_query_ended_at).min(timeout * 2 / 3);
        let was_failing = self.last_query_ended_at > self.last_response_at;
        self.last_query_ended_at = now;
        self.stalled_for = match is_busy {
            true => Duration::ZERO,
            false => self.stalled_for + waited,
        };
        self.stalled_for >= timeout
            || (was_failing && self.unresponsive_for(now) >= BUSY_TIMEOUT.max(timeout))
    }

    pub(super) fn unresponsive_for(&self, now: Instant) -> Duration {
        now - self.last_response_at
    }

    /// Returns how much longer PostgreSQL may stall before it counts as hanging.
    pub(super) fn remaining(&self, now: Instant, timeout: Duration) -> Duration {
        timeout.saturating_sub(self.stalled_for + (now - self.last_query_ended_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second at which PostgreSQL counts as hanging, given the second of each failed
    /// query and whether PostgreSQL was busy then.
    fn hangs_at(failures: impl IntoIterator<Item = (u64, bool)>) -> Option<u64> {
        let (start, timeout) = (Instant::now(), Duration::from_secs(6));
        let mut detector = HangDetector::new(start);
        let hang = failures.into_iter().find(|(second, is_busy)| {
            detector.record_failure(start + Duration::from_secs(*second), *is_busy, timeout)
        });
        hang.map(|(second, _)| second)
    }

    #[test]
    fn stalled_server_hangs_after_the_timeout() {
        assert_eq!(hangs_at([(4, false), (5, false), (6, false)]), Some(6));
    }

    #[test]
    fn busy_server_hangs_only_after_five_minutes() {
        assert_eq!(hangs_at((1..200).map(|n| (n * 3, true))), Some(300));
    }

    #[test]
    fn timeout_starts_when_the_load_ends() {
        assert_eq!(hangs_at((1..200).map(|n| (n * 3, n <= 10))), Some(36));
    }

    #[test]
    fn pause_of_the_container_is_not_a_hang() {
        assert_eq!(hangs_at([(3_600, false)]), None);
    }
}
