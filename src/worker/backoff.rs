//! Computes the worker's retry delays for failed steps and for failed calls to the ledger.
//!
//! A step's backoff is exponential with full jitter. It is capped so that several retries still fit
//! before the legal deadline.

use std::time::Duration;

use domicile_shared::backoff::Backoff;
use rand::Rng;

/// The upper bound of a step's random delay, which grows with each failure.
const STEP_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), MAX_DELAY);
pub const MAX_DELAY: Duration = Duration::from_secs(300);
/// Without a minimum, full jitter would occasionally produce a burst of immediate retries.
pub const MIN_DELAY: Duration = Duration::from_millis(100);
/// The lowest cap that a near or missed deadline can put on the delay, so that one step cannot
/// monopolize a target.
const MIN_DEADLINE_CAP: Duration = Duration::from_secs(5);
/// The delay is capped so that at least this many retries fit before the deadline.
const MIN_RETRIES_BEFORE_DEADLINE: u32 = 16;

/// The delay between attempts to reach the ledger.
pub const LEDGER_RETRY_DELAY: DelayRange = DelayRange::from_millis(50, 500);

/// The inclusive bounds of a random delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DelayRange {
    min: Duration,
    max: Duration,
}

impl DelayRange {
    #[must_use]
    pub const fn from_millis(min: u64, max: u64) -> Self {
        Self {
            min: Duration::from_millis(min),
            max: Duration::from_millis(max),
        }
    }

    /// Picks a uniformly random delay.
    pub fn sample(self, rng: &mut impl Rng) -> Duration {
        rng.random_range(self.min..=self.max.max(self.min))
    }
}

/// Returns the range of a step's delay. `failures` includes the current failure, and `remaining` is
/// the time until the deadline.
#[must_use]
pub fn delay_range(failures: u32, remaining: Duration) -> DelayRange {
    let deadline_cap = (remaining / MIN_RETRIES_BEFORE_DEADLINE).max(MIN_DEADLINE_CAP);
    DelayRange {
        min: MIN_DELAY,
        max: STEP_BACKOFF.delay_after(failures).min(deadline_cap),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    #[test]
    fn delay_doubles_up_to_five_minutes() {
        let month = Duration::from_secs(30 * 86_400);
        let max_delays: Vec<_> = (0..12)
            .map(|n| delay_range(n, month).max.as_secs())
            .collect();
        assert_eq!(
            max_delays,
            [1, 1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300],
            "by attempts"
        );
    }

    proptest! {
        #[test]
        fn delay_is_in_range_and_leaves_time_for_retries(
            attempts: u32, remaining in 0u64..10_000_000, seed: u64
        ) {
            let remaining = Duration::from_secs(remaining);
            let range = delay_range(attempts, remaining);
            let (low, high) = (range.min, range.max);
            prop_assert!(MIN_DELAY <= low && low <= high && high <= MAX_DELAY);
            prop_assert!(high <= (remaining / MIN_RETRIES_BEFORE_DEADLINE).max(MIN_DEADLINE_CAP));
            let delay = range.sample(&mut StdRng::seed_from_u64(seed));
            prop_assert!(low <= delay && delay <= high);
        }

        #[test]
        fn more_failures_never_shorten_delay(attempts in 0u32..u32::MAX, remaining in 0u64..10_000_000) {
            let remaining = Duration::from_secs(remaining);
            prop_assert!(delay_range(attempts, remaining).max <= delay_range(attempts + 1, remaining).max);
        }

        #[test]
        fn nearer_deadline_never_lengthens_delay(attempts: u32, a in 0u64..10_000_000, b in 0u64..10_000_000) {
            let (near, far) = (a.min(b), a.max(b));
            prop_assert!(
                delay_range(attempts, Duration::from_secs(near)).max <= delay_range(attempts, Duration::from_secs(far)).max
            );
        }
    }
}
