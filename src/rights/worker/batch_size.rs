//! Adapts the number of steps that a worker claims at once, and the interval between claims.
//!
//! The size grows while full batches are fast, and shrinks when batches are slow or fail. A batch
//! therefore stays well within its lease, and a poison item is soon isolated.

use std::time::Duration;

/// Larger batches are no more efficient, and would delay more steps if a worker dies.
pub const MOST: u32 = 256;
const FIRST: u32 = 64;
/// Maximum batch size while the target's circuit breaker is half-open.
pub const PROBE: u32 = 4;
/// Below this size, latency does not affect the size, because fixed overhead dominates it.
/// Otherwise, a target that always takes a second to respond would be stuck at one subject per
/// batch.
const FEW: u32 = 16;
/// The duration to aim for. It is shorter than a lease, so that few leases need renewal.
pub const AIM: Duration = Duration::from_millis(1_000);

/// Minimum and maximum interval after a claim that drained the queue.
const BETWEEN: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(100));
const FOR_EACH: Duration = Duration::from_millis(20);

/// Returns the minimum interval until the next claim, after a claim that drained the queue with
/// `claimed` steps.
///
/// Occasional requests are claimed promptly, but a steady stream is grouped into batches. The load
/// on the ledger and the target depends on the number of batches. Without the interval, 50 requests
/// per second would each form a batch, and would cause more load than 200 per second.
#[must_use]
pub fn between_claims(claimed: u32) -> Duration {
    let (least, most) = BETWEEN;
    FOR_EACH.saturating_mul(claimed).clamp(least, most)
}

/// Whether the connector calls of a batch succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Calls {
    /// Every call returned per-subject results.
    AllAnswered,
    /// A call failed as a whole, or had to be split.
    SomeFailed,
}

/// The adaptive batch size of one target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchSize(u32);

impl Default for BatchSize {
    fn default() -> Self {
        Self(FIRST)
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
    pub fn adapted(self, claimed: u32, took: Duration, calls: Calls) -> Self {
        let size = if calls == Calls::SomeFailed {
            // Halve the number actually claimed: if a small batch fails, a larger one is no more
            // likely to succeed.
            claimed.min(self.0) / 2
        } else if took > AIM.saturating_mul(2) && self.0 > FEW {
            (claimed.min(self.0) / 2).max(FEW)
        } else if claimed >= self.0 && (took < AIM || self.0 < FEW) {
            self.0.saturating_mul(2)
        } else {
            self.0
        };
        Self(size.clamp(1, MOST))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn quick_full_batches_make_it_large() {
        let mut size = BatchSize::default();
        for _ in 0..3 {
            size = size.adapted(size.get(), AIM / 10, Calls::AllAnswered);
        }
        assert_eq!(size.get(), MOST);
        assert_eq!(
            size.adapted(3, AIM / 10, Calls::AllAnswered).get(),
            MOST,
            "a short queue must not shrink the batch size"
        );
    }

    #[test]
    fn of_a_stream_claims_are_few_and_of_a_trickle_prompt() {
        let (least, most) = BETWEEN;
        assert_eq!((between_claims(0), between_claims(1)), (least, least));
        for (rate, pause) in [(10.0, least), (25.0, least), (100.0, most), (5_000.0, most)] {
            let mut claimed = 1;
            for _ in 0..50 {
                let came = rate * between_claims(claimed).as_secs_f64();
                claimed = came.ceil() as u32;
            }
            assert_eq!(between_claims(claimed), pause, "{rate} a second");
        }
    }

    #[test]
    fn a_target_that_is_slow_for_anybody_is_not_asked_for_one_at_a_time() {
        let slow = Duration::from_secs(3);
        let mut size = BatchSize(1);
        for _ in 0..20 {
            size = size.adapted(size.get(), slow, Calls::AllAnswered);
        }
        assert_eq!(size.get(), FEW);
    }

    #[test]
    fn after_failures_it_becomes_small_and_then_large_again() {
        let mut size = BatchSize::default();
        for _ in 0..20 {
            size = size.adapted(4, AIM, Calls::SomeFailed);
        }
        assert_eq!(size.get(), 1);
        for _ in 0..8 {
            size = size.adapted(size.get(), AIM / 2, Calls::AllAnswered);
        }
        assert_eq!(size.get(), MOST);
    }

    proptest! {
        /// For any per-subject cost, the size converges so that a batch takes about the target
        /// duration.
        #[test]
        fn it_settles_where_a_batch_takes_what_it_should(micros in 1u64..2_000_000) {
            let cost = |n: u32| Duration::from_micros(micros).saturating_mul(n);
            let mut size = BatchSize::default();
            for _ in 0..20 {
                size = size.adapted(size.get(), cost(size.get()), Calls::AllAnswered);
            }
            prop_assert!(size.get() <= FEW || cost(size.get()) <= AIM * 2);
            prop_assert!(size.get() == MOST || cost(size.get()) >= AIM / 2);
        }

        #[test]
        fn it_stays_in_its_bounds(events in prop::collection::vec((0u32..2_000, 0u64..10_000, any::<bool>()), 0..50)) {
            let mut size = BatchSize::default();
            for (claimed, ms, split) in events {
                let calls = if split { Calls::SomeFailed } else { Calls::AllAnswered };
                size = size.adapted(claimed, Duration::from_millis(ms), calls);
                prop_assert!((1..=MOST).contains(&size.get()));
            }
        }
    }
}
