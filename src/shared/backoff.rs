//! Exponential backoff for retry and polling loops.

use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBuilder};
use rand::Rng as _;

/// Enough doublings to reach any maximum from any minimum.
const MAX_DOUBLINGS: u32 = 64;

/// A delay that starts at a minimum and doubles after every failure, up to a maximum.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    jitter: bool,
    consecutive_failures: u32,
}

impl Backoff {
    #[must_use]
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self {
            min,
            max,
            jitter: false,
            consecutive_failures: 0,
        }
    }

    /// Shortens each delay at random by up to a half, so that clients which failed together do not
    /// retry together. Unlike `backon`'s jitter, this never exceeds the maximum.
    #[must_use]
    pub const fn with_jitter(self) -> Self {
        Self {
            jitter: true,
            ..self
        }
    }

    /// Returns the delay after `failures` consecutive failures, for callers that count them
    /// themselves. Both 0 and 1 give the minimum.
    #[must_use]
    pub fn delay_after(&self, failures: u32) -> Duration {
        let doublings = failures.saturating_sub(1).min(MAX_DOUBLINGS);
        let delay = ExponentialBuilder::new()
            .with_min_delay(self.min)
            .with_max_delay(self.max)
            .without_max_times()
            .build()
            .nth(doublings as usize)
            .unwrap_or(self.max);
        if self.jitter {
            delay.mul_f64(rand::rng().random_range(0.5..1.0))
        } else {
            delay
        }
    }

    /// Records a failure and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        self.consecutive_failures = self.consecutive_failures.saturating_add(1);
        self.delay_after(self.consecutive_failures)
    }

    /// Records a failure and sleeps until the next attempt.
    pub async fn wait(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }

    /// Records a success: the next delay is the minimum again.
    pub const fn reset(&mut self) {
        self.consecutive_failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(3));

    #[test]
    fn doubles_up_to_maximum_and_resets() {
        let mut backoff = BACKOFF;
        let delays = [(); 6].map(|()| backoff.next_delay().as_millis());
        assert_eq!(delays, [250, 500, 1000, 2000, 3000, 3000]);
        backoff.reset();
        assert_eq!(backoff.next_delay().as_millis(), 250);
        assert_eq!(BACKOFF.delay_after(u32::MAX).as_millis(), 3000);
    }

    #[test]
    fn jitter_shortens_delay_by_at_most_half() {
        let delays = [(); 100].map(|()| BACKOFF.with_jitter().delay_after(10));
        let range = Duration::from_millis(1500)..=Duration::from_secs(3);
        assert!(delays.iter().all(|delay| range.contains(delay)));
        assert!(delays.iter().any(|delay| *delay != delays[0]));
    }
}
