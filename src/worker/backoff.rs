//! Computes the retry delay of a failed step.
//!
//! The backoff is exponential with full jitter. It is capped so that several retries still fit
//! before the legal deadline.

use rand::Rng;
use std::time::Duration;

/// Maximum delay after the first failure.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
pub const MAX_DELAY: Duration = Duration::from_secs(300);
/// Without a minimum, full jitter would occasionally produce a burst of immediate retries.
pub const MIN_DELAY: Duration = Duration::from_millis(100);
/// The deadline never lowers the cap below this value, even after it has passed, so that one step
/// cannot monopolize a target.
const MIN_DEADLINE_CAP: Duration = Duration::from_secs(5);
/// The delay is capped so that at least this many retries fit before the deadline.
const MIN_RETRIES_BEFORE_DEADLINE: u32 = 16;

/// Returns the minimum and maximum delay after `attempts` failures, including the current one.
/// `remaining` is the time until the deadline.
#[must_use]
pub fn delay_range(attempts: u32, remaining: Duration) -> (Duration, Duration) {
    let doublings = attempts.saturating_sub(1).min(16);
    let exponential = INITIAL_DELAY.saturating_mul(1 << doublings);
    let max_delay = exponential
        .min(MAX_DELAY)
        .min((remaining / MIN_RETRIES_BEFORE_DEADLINE).max(MIN_DEADLINE_CAP));
    (MIN_DELAY, max_delay.max(MIN_DELAY))
}

/// Picks a uniformly random delay from `range`.
pub fn random_delay(range: (Duration, Duration), rng: &mut impl Rng) -> Duration {
    rng.random_range(range.0..=range.1.max(range.0))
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
        let max_delays: Vec<_> = (0..12).map(|n| delay_range(n, month).1.as_secs()).collect();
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
            let (low, high) = delay_range(attempts, remaining);
            prop_assert!(MIN_DELAY <= low && low <= high && high <= MAX_DELAY);
            prop_assert!(high <= (remaining / MIN_RETRIES_BEFORE_DEADLINE).max(MIN_DEADLINE_CAP));
            let delay = random_delay((low, high), &mut StdRng::seed_from_u64(seed));
            prop_assert!(low <= delay && delay <= high);
        }

        #[test]
        fn more_failures_never_shorten_delay(attempts in 0u32..u32::MAX, remaining in 0u64..10_000_000) {
            let remaining = Duration::from_secs(remaining);
            prop_assert!(delay_range(attempts, remaining).1 <= delay_range(attempts + 1, remaining).1);
        }

        #[test]
        fn nearer_deadline_never_lengthens_delay(attempts: u32, a in 0u64..10_000_000, b in 0u64..10_000_000) {
            let (near, far) = (a.min(b), a.max(b));
            prop_assert!(
                delay_range(attempts, Duration::from_secs(near)).1 <= delay_range(attempts, Duration::from_secs(far)).1
            );
        }
    }
}
