//! The instance manager's exponential backoff after PostgreSQL has crashed or failed to start, or a
//! job on the data directory (such as initdb or a clone) has failed.

use std::time::{Duration, Instant};

use tracing::error;

use crate::config::InstanceTiming;
use domicile_shared::backoff::Backoff;

/// The uptime after which earlier failures no longer count.
const STABLE_UPTIME: Duration = Duration::from_secs(60);
/// Limits the delay to eight times the base backoff.
const MAX_DOUBLINGS_AFTER_START: u32 = 3;

/// Consecutive failures and the current backoff.
#[derive(Default)]
pub(super) struct RetryState {
    /// The number of consecutive starts in which PostgreSQL exited before responding.
    pub(super) failed_starts: u32,
    /// The number of consecutive failed jobs and PostgreSQL crashes. Each doubles the delay.
    pub(super) failed_attempts: u32,
    /// The last error, and the earliest time of the next attempt.
    backoff: Option<(String, Instant)>,
}

impl RetryState {
    /// Records a failure and doubles the delay before the next attempt, up to the maximum.
    pub(super) fn record_failure(&mut self, reason: String, timing: &InstanceTiming) {
        self.failed_attempts = self.failed_attempts.saturating_add(1);
        let delay =
            Backoff::new(timing.backoff, timing.backoff_max).delay_after(self.failed_attempts);
        error!(
            failures = self.failed_attempts,
            error = %reason,
            retry_in = ?delay,
            "PostgreSQL is not running because of an error; retrying"
        );
        self.backoff = Some((reason, Instant::now() + delay));
    }

    /// Shortens the next delay, because PostgreSQL had been responding for `uptime` when it exited.
    /// It is likely to start again, and an election may be waiting for it.
    pub(super) fn record_uptime(&mut self, uptime: Duration) {
        let limit = if uptime >= STABLE_UPTIME {
            0
        } else {
            MAX_DOUBLINGS_AFTER_START
        };
        self.failed_attempts = self.failed_attempts.min(limit);
    }

    /// Delays the next attempt by the base backoff, without counting a failure.
    pub(super) fn delay_retry(&mut self, reason: &str, timing: &InstanceTiming) {
        self.backoff = Some((reason.to_owned(), Instant::now() + timing.backoff));
    }

    /// Resets the backoff after a successful job.
    pub(super) fn record_success(&mut self) {
        self.failed_attempts = 0;
        self.backoff = None;
    }

    /// Returns the last error, even if its backoff has expired.
    pub(super) fn last_failure(&self) -> Option<&str> {
        self.backoff.as_ref().map(|(reason, _)| reason.as_str())
    }

    /// Returns the remaining delay, which is zero after it has expired, or `None` if nothing has
    /// failed.
    pub(super) fn remaining_delay(&self) -> Option<Duration> {
        let (_, retry_at) = self.backoff.as_ref()?;
        Some(retry_at.saturating_duration_since(Instant::now()))
    }

    /// Returns the last error and the remaining delay, or `None` if the backoff has expired.
    pub(super) fn active_backoff(&self) -> Option<(String, Duration)> {
        let remaining = self
            .remaining_delay()
            .filter(|remaining| !remaining.is_zero())?;
        Some((self.last_failure()?.to_owned(), remaining))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_maximum_and_resets_on_success() {
        let timing = InstanceTiming {
            backoff: Duration::from_secs(100),
            backoff_max: Duration::from_secs(300),
            ..InstanceTiming::default()
        };
        let mut retry = RetryState::default();
        assert_eq!(retry.remaining_delay(), None);
        for seconds in [100, 200, 300, 300] {
            retry.record_failure("the disk is slow".to_owned(), &timing);
            let delay = retry.remaining_delay().unwrap();
            assert!(delay > Duration::from_secs(seconds - 50), "{delay:?}");
            assert!(delay <= Duration::from_secs(seconds), "{delay:?}");
        }
        retry.delay_retry("the lease expired", &timing);
        assert!(retry.remaining_delay().unwrap() <= timing.backoff);
        assert_eq!(
            retry.failed_attempts, 4,
            "a delayed retry does not count as a failure"
        );
        retry.record_success();
        assert_eq!(
            (retry.remaining_delay(), retry.last_failure()),
            (None, None)
        );
    }

    #[test]
    fn server_that_keeps_being_killed_restarts_within_eight_seconds() {
        let (mut retry, timing) = (RetryState::default(), InstanceTiming::default());
        for _ in 0..10 {
            retry.record_uptime(Duration::from_secs(1));
            retry.record_failure("killed".to_owned(), &timing);
        }
        assert!(retry.remaining_delay().unwrap() <= Duration::from_secs(8));
    }
}
