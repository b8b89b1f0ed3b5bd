//! Decides how often the search for the primary asks each host.
//!
//! During a failover, the search asks often, because its pauses add to the outage. On overloaded
//! nodes, the searches of all clients would then take the CPU time that the store needs to recover.
//! The search therefore slows down once the outage has lasted longer than a failover.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Covers a failover with the default failure detection time.
const FULL_SPEED_FOR: Duration = Duration::from_secs(5);
/// A pause lengthens an outage by at most this fraction.
const PAUSES_PER_OUTAGE: u32 = 10;
/// Short enough for a waiting call to find a new primary before it times out.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Tracks for how long searches have run without the ledger answering a query.
#[derive(Debug, Default)]
pub(super) struct SearchPace {
    outage_began_at: Mutex<Option<Instant>>,
}

impl SearchPace {
    /// Returns the pause before a host is asked again, which is at least `usual`.
    pub(super) fn pause(&self, usual: Duration) -> Duration {
        let outage = self.lock().get_or_insert_with(Instant::now).elapsed();
        if outage < FULL_SPEED_FOR {
            return usual;
        }
        (outage / PAUSES_PER_OUTAGE).min(MAX_PAUSE).max(usual)
    }

    pub(super) fn end_outage(&self) {
        *self.lock() = None;
    }

    fn lock(&self) -> MutexGuard<'_, Option<Instant>> {
        self.outage_began_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pauses_grow_with_a_long_outage_until_it_ends() {
        let usual = Duration::from_millis(50);
        let pace = SearchPace::default();
        let mut pauses = Vec::new();
        for _ in 0..4 {
            pauses.push(pace.pause(usual).as_millis());
            sleep(Duration::from_secs(4)).await;
        }
        assert_eq!(pauses, [50, 50, 800, 1000]);
        pace.end_outage();
        assert_eq!(pace.pause(usual), usual);
    }
}
