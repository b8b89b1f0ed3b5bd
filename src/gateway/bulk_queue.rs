//! Admits bulk submissions in order of arrival, and pauses after each one.
//!
//! One bulk submission keeps a core of the primary busy, and its WAL delays every synchronous
//! commit behind it. Back-to-back submissions would leave interactive clients no gap. The pause is
//! unconditional, because most of those clients (applications, the desk and other gateways) are
//! invisible to this process.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

/// How many items of bulk submissions are encrypted and stored at a time.
const MAX_ITEMS_IN_PROGRESS: u32 = 1000;
/// How many small bulk submissions are stored at a time. Each takes a ledger connection.
const MAX_BULKS_IN_PROGRESS: u32 = 3;
/// The pause after a bulk submission, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 2;
/// Limits the pause after a submission that mostly waited, for a distant standby or a new primary.
const MAX_PAUSE_PER_ITEM: Duration = Duration::from_millis(1);

/// The queue of bulk submissions of one gateway, or of one spreadsheet import.
#[derive(Clone, Debug)]
pub struct BulkQueue {
    items: Arc<Semaphore>,
    /// No bulk submission starts before this time.
    paused_until: Arc<Mutex<Option<Instant>>>,
}

/// The turn of one bulk submission. Drop it when its transaction has ended.
#[derive(Debug)]
pub struct BulkPermit {
    queue: BulkQueue,
    items: u32,
    started_at: Instant,
    _permit: OwnedSemaphorePermit,
}

impl Default for BulkQueue {
    fn default() -> Self {
        Self {
            items: Arc::new(Semaphore::new(MAX_ITEMS_IN_PROGRESS as usize)),
            paused_until: Arc::default(),
        }
    }
}

impl BulkQueue {
    fn paused_until(&self) -> MutexGuard<'_, Option<Instant>> {
        self.paused_until
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until a bulk submission of `items` requests may be processed.
    pub async fn acquire(&self, items: usize) -> Option<BulkPermit> {
        let items = u32::try_from(items).ok()?.min(MAX_ITEMS_IN_PROGRESS);
        let permits = items.max(MAX_ITEMS_IN_PROGRESS / MAX_BULKS_IN_PROGRESS);
        let permit = self.items.clone().acquire_many_owned(permits).await.ok()?;
        let paused_until = *self.paused_until();
        if let Some(until) = paused_until {
            sleep_until(until).await;
        }
        Some(BulkPermit {
            queue: self.clone(),
            items,
            started_at: Instant::now(),
            _permit: permit,
        })
    }
}

impl Drop for BulkPermit {
    fn drop(&mut self) {
        let (mut paused_until, now) = (self.queue.paused_until(), Instant::now());
        let pause = ((now - self.started_at) * PAUSE_FACTOR).min(MAX_PAUSE_PER_ITEM * self.items);
        *paused_until = (*paused_until).max(Some(now + pause));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    /// Returns how long a queued submission waits after the end of one that took `duration_ms`.
    async fn pause_ms(queue: &BulkQueue, items: usize, duration_ms: u64) -> u128 {
        let permit = queue.acquire(items).await.unwrap();
        let mut next = std::pin::pin!(queue.acquire(1000));
        assert!(futures::poll!(&mut next).is_pending());
        sleep(Duration::from_millis(duration_ms)).await;
        drop(permit);
        let ended_at = Instant::now();
        next.await.unwrap();
        ended_at.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn pause_is_proportional_to_the_duration() {
        let queue = BulkQueue::default();
        assert_eq!(pause_ms(&queue, 1000, 200).await, 400);
        assert_eq!(pause_ms(&queue, 1000, 50).await, 100);
    }

    #[tokio::test(start_paused = true)]
    async fn failover_does_not_cause_a_long_pause() {
        let queue = BulkQueue::default();
        assert_eq!(pause_ms(&queue, 1000, 5_000).await, 1000);
        assert_eq!(pause_ms(&queue, 10, 5_000).await, 10);
    }
}
