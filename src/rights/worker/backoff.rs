//! Computes the retry delay of a failed step.
//!
//! The backoff is exponential with full jitter. It is capped so that several retries still fit
//! before the legal deadline.

use rand::Rng;
use std::time::Duration;

/// Maximum delay after the first failure.
const FIRST: Duration = Duration::from_secs(1);
pub const LONGEST: Duration = Duration::from_secs(300);
/// Without a minimum, full jitter would occasionally produce a burst of immediate retries.
pub const SHORTEST: Duration = Duration::from_millis(100);
/// The deadline never lowers the cap below this value, even after it has passed, so that one step
/// cannot monopolize a target.
const URGENT: Duration = Duration::from_secs(5);
/// The delay is capped so that at least this many retries fit before the deadline.
const TRIES_LEFT: u32 = 16;

/// Returns the minimum and maximum delay after `attempts` failures, including the current one.
/// `remaining` is the time until the deadline.
#[must_use]
pub fn range(attempts: u32, left: Duration) -> (Duration, Duration) {
    let doublings = attempts.saturating_sub(1).min(16);
    let grown = FIRST.saturating_mul(1 << doublings);
    let longest = grown.min(LONGEST).min((left / TRIES_LEFT).max(URGENT));
    (SHORTEST, longest.max(SHORTEST))
}

/// Picks a uniformly random delay from `range`.
pub fn pick(range: (Duration, Duration), rng: &mut impl Rng) -> Duration {
    rng.random_range(range.0..=range.1.max(range.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    #[test]
    fn it_doubles_up_to_five_minutes() {
        let month = Duration::from_secs(30 * 86_400);
        let longest: Vec<_> = (0..12).map(|n| range(n, month).1.as_secs()).collect();
        assert_eq!(
            longest,
            [1, 1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300],
            "by attempts"
        );
    }

    proptest! {
        #[test]
        fn a_pause_is_in_its_range_and_leaves_time_for_more(
            attempts: u32, left in 0u64..10_000_000, seed: u64
        ) {
            let left = Duration::from_secs(left);
            let (low, high) = range(attempts, left);
            prop_assert!(SHORTEST <= low && low <= high && high <= LONGEST);
            prop_assert!(high <= (left / TRIES_LEFT).max(URGENT));
            let pause = pick((low, high), &mut StdRng::seed_from_u64(seed));
            prop_assert!(low <= pause && pause <= high);
        }

        #[test]
        fn more_failures_never_shorten_it(attempts in 0u32..u32::MAX, left in 0u64..10_000_000) {
            let left = Duration::from_secs(left);
            prop_assert!(range(attempts, left).1 <= range(attempts + 1, left).1);
        }

        #[test]
        fn a_nearer_deadline_never_lengthens_it(attempts: u32, a in 0u64..10_000_000, b in 0u64..10_000_000) {
            let (near, far) = (a.min(b), a.max(b));
            prop_assert!(
                range(attempts, Duration::from_secs(near)).1 <= range(attempts, Duration::from_secs(far)).1
            );
        }
    }
}
