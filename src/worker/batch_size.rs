//! Adapts the number of steps that a worker claims at once from the ledger, and the interval
//! between claims.
//!
//! The size grows while full batches are fast, and shrinks when batches are slow or fail. A batch
//! therefore stays well within its lease, and a poison item (a data subject that makes its whole
//! batch fail) is soon isolated.

use std::time::Duration;

/// Larger batches are no more efficient, and would delay more steps if a worker dies.
pub const MAX_BATCH_SIZE: u32 = 256;
const INITIAL_BATCH_SIZE: u32 = 64;
/// Maximum batch size while the target's circuit breaker is half-open.
pub const HALF_OPEN_BATCH_SIZE: u32 = 4;
/// Slow batches never shrink the size below this value, because fixed overhead dominates the
/// duration of a small batch. A target that always takes a second to respond would otherwise be
/// stuck at one subject per batch.
const SMALL_BATCH_SIZE: u32 = 16;
/// The duration to aim for. It is shorter than a lease, so that few leases need renewal.
pub const DESIRED_BATCH_DURATION: Duration = Duration::from_millis(1_000);

/// Minimum and maximum interval after a claim that drained the queue.
const CLAIM_INTERVAL_RANGE: (Duration, Duration) =
    (Duration::from_millis(20), Duration::from_millis(250));
const CLAIM_INTERVAL_PER_STEP: Duration = Duration::from_millis(20);

/// Returns the minimum interval until the next claim, after a claim that drained the queue with
/// `claimed` steps.
///
/// Occasional requests are claimed promptly, but a steady stream is grouped into batches. The load
/// on the ledger and the target depends on the number of batches. Without the interval, 50 requests
/// per second would each form a batch, and would cause more load than 200 per second.
#[must_use]
pub fn claim_interval(claimed: u32) -> Duration {
    let (min, max) = CLAIM_INTERVAL_RANGE;
    CLAIM_INTERVAL_PER_STEP
        .saturating_mul(claimed)
        .clamp(min, max)
}

/// Whether the connector calls of a batch succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallsOutcome {
    /// Every call returned per-subject results.
    AllSucceeded,
    /// A call failed as a whole, or had to be split.
    SomeFailed,
}

/// The adaptive batch size of one target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchSize(u32);

impl Default for BatchSize {
    fn default() -> Self {
        Self(INITIAL_BATCH_SIZE)
    }
}

impl BatchSize {
    /// Returns the number of steps to claim.
    #[must_use]
    pub fn get(self) -> u32 {
        self.0
    }

    /// Returns the size to use after a batch of `claimed` steps that took `elapsed`.
    #[must_use]
    pub fn adjust(self, claimed: u32, elapsed: Duration, calls: CallsOutcome) -> Self {
        let size = if calls == CallsOutcome::SomeFailed {
            // Halve the number actually claimed: if a small batch fails, a larger one is no more
            // likely to succeed.
            claimed.min(self.0) / 2
        } else if elapsed > DESIRED_BATCH_DURATION.saturating_mul(2) && self.0 > SMALL_BATCH_SIZE {
            (claimed.min(self.0) / 2).max(SMALL_BATCH_SIZE)
        } else if claimed >= self.0
            && (elapsed < DESIRED_BATCH_DURATION || self.0 < SMALL_BATCH_SIZE)
        {
            self.0.saturating_mul(2)
        } else {
            self.0
        };
        Self(size.clamp(1, MAX_BATCH_SIZE))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn grows_to_maximum_while_full_batches_are_fast() {
        let mut size = BatchSize::default();
        for _ in 0..3 {
            size = size.adjust(
                size.get(),
                DESIRED_BATCH_DURATION / 10,
                CallsOutcome::AllSucceeded,
            );
        }
        assert_eq!(size.get(), MAX_BATCH_SIZE);
        assert_eq!(
            size.adjust(3, DESIRED_BATCH_DURATION / 10, CallsOutcome::AllSucceeded)
                .get(),
            MAX_BATCH_SIZE,
            "a short queue must not shrink the batch size"
        );
    }

    #[test]
    fn claim_interval_grows_with_arrival_rate() {
        let (min, max) = CLAIM_INTERVAL_RANGE;
        assert_eq!((claim_interval(0), claim_interval(1)), (min, min));
        for (rate, expected) in [(10.0, min), (25.0, min), (100.0, max), (5_000.0, max)] {
            let mut claimed = 1;
            for _ in 0..50 {
                let arrivals = rate * claim_interval(claimed).as_secs_f64();
                claimed = arrivals.ceil() as u32;
            }
            assert_eq!(claim_interval(claimed), expected, "{rate} a second");
        }
    }

    #[test]
    fn high_fixed_latency_does_not_shrink_batch_to_one() {
        let slow = Duration::from_secs(3);
        let mut size = BatchSize(1);
        for _ in 0..20 {
            size = size.adjust(size.get(), slow, CallsOutcome::AllSucceeded);
        }
        assert_eq!(size.get(), SMALL_BATCH_SIZE);
    }

    #[test]
    fn shrinks_after_failures_and_recovers() {
        let mut size = BatchSize::default();
        for _ in 0..20 {
            size = size.adjust(4, DESIRED_BATCH_DURATION, CallsOutcome::SomeFailed);
        }
        assert_eq!(size.get(), 1);
        for _ in 0..8 {
            size = size.adjust(
                size.get(),
                DESIRED_BATCH_DURATION / 2,
                CallsOutcome::AllSucceeded,
            );
        }
        assert_eq!(size.get(), MAX_BATCH_SIZE);
    }

    proptest! {
        /// For any per-subject cost, the size converges so that a batch takes about the target
        /// duration.
        #[test]
        fn converges_to_target_duration(micros in 1u64..2_000_000) {
            let cost = |n: u32| Duration::from_micros(micros).saturating_mul(n);
            let mut size = BatchSize::default();
            for _ in 0..20 {
                size = size.adjust(size.get(), cost(size.get()), CallsOutcome::AllSucceeded);
            }
            prop_assert!(size.get() <= SMALL_BATCH_SIZE || cost(size.get()) <= DESIRED_BATCH_DURATION * 2);
            prop_assert!(size.get() == MAX_BATCH_SIZE || cost(size.get()) >= DESIRED_BATCH_DURATION / 2);
        }

        #[test]
        fn size_stays_within_limits(events in prop::collection::vec((0u32..2_000, 0u64..10_000, any::<bool>()), 0..50)) {
            let mut size = BatchSize::default();
            for (claimed, ms, split) in events {
                let calls = if split { CallsOutcome::SomeFailed } else { CallsOutcome::AllSucceeded };
                size = size.adjust(claimed, Duration::from_millis(ms), calls);
                prop_assert!((1..=MAX_BATCH_SIZE).contains(&size.get()));
            }
        }
    }
}
