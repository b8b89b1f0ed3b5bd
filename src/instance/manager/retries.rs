//! Exponential backoff for failed jobs and PostgreSQL starts.

use std::time::{Duration, Instant};

use tracing::error;

use crate::config::Timing;

/// Consecutive failures and the current backoff.
#[derive(Default)]
pub(super) struct Retries {
    /// The number of consecutive starts in which PostgreSQL exited before responding.
    pub(super) starts_in_vain: u32,
    /// The number of consecutive failed jobs and PostgreSQL crashes. Each doubles the delay.
    pub(super) failures: u32,
    /// The last error, and the earliest time of the next attempt.
    failed: Option<(String, Instant)>,
}

impl Retries {
    /// Records a failure and doubles the delay before the next attempt, up to the maximum.
    pub(super) fn fail(&mut self, why: String, timing: &Timing) {
        self.failures = self.failures.saturating_add(1);
        let pause = timing
            .backoff
            .saturating_mul(1u32.checked_shl(self.failures - 1).unwrap_or(u32::MAX))
            .min(timing.backoff_max);
        error!(
            failures = self.failures,
            error = %why,
            retry_in = ?pause,
            "PostgreSQL is not running because of an error; retrying"
        );
        self.failed = Some((why, Instant::now() + pause));
    }

    /// Delays the next attempt by the base backoff, without counting a failure.
    pub(super) fn rest(&mut self, why: &str, timing: &Timing) {
        self.failed = Some((why.to_owned(), Instant::now() + timing.backoff));
    }

    /// Resets the backoff after a successful job.
    pub(super) fn succeed(&mut self) {
        self.failures = 0;
        self.failed = None;
    }

    /// Returns the last error, even if its backoff has expired.
    pub(super) fn last_failure(&self) -> Option<&str> {
        self.failed.as_ref().map(|(why, _)| why.as_str())
    }

    /// Returns the remaining delay, which is zero after it has expired, or `None` if nothing has
    /// failed.
    pub(super) fn pause(&self) -> Option<Duration> {
        let (_, until) = self.failed.as_ref()?;
        Some(until.saturating_duration_since(Instant::now()))
    }

    /// Returns the last error and the remaining delay, or `None` if the backoff has expired.
    pub(super) fn backing_off(&self) -> Option<(String, Duration)> {
        let left = self.pause().filter(|left| !left.is_zero())?;
        Some((self.last_failure()?.to_owned(), left))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_to_a_bound_and_end_with_a_success() {
        let timing = Timing {
            backoff: Duration::from_secs(100),
            backoff_max: Duration::from_secs(300),
            ..Timing::default()
        };
        let mut retries = Retries::default();
        assert_eq!(retries.pause(), None);
        for seconds in [100, 200, 300, 300] {
            retries.fail("the disk is slow".to_owned(), &timing);
            let pause = retries.pause().unwrap();
            assert!(pause > Duration::from_secs(seconds - 50), "{pause:?}");
            assert!(pause <= Duration::from_secs(seconds), "{pause:?}");
        }
        retries.rest("the lease was over", &timing);
        assert!(retries.pause().unwrap() <= timing.backoff);
        assert_eq!(retries.failures, 4, "a delayed retry does not count as a failure");
        retries.succeed();
        assert_eq!((retries.pause(), retries.last_failure()), (None, None));
    }
}
