//! Queues the scheduled commits and erasure requests of a failover drill until a connection is free
//! to send them.
//!
//! Entries expire as they would in an application with a timeout. This bounds the backlog that
//! builds up during an outage, so that it does not flood the new primary. Each entry is dequeued at
//! most once.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// A commit or request that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// Unique sequence number. For a commit, this is the value of its row.
    pub number: u64,
    pub scheduled_at: Instant,
}

/// A FIFO queue of due commits or requests.
#[derive(Debug, Default)]
pub struct ArrivalQueue {
    queue: Mutex<VecDeque<Arrival>>,
    notify: Notify,
}

impl ArrivalQueue {
    /// Enqueues `arrival`, and removes and returns the entries that have waited longer than
    /// `max_wait`.
    #[must_use]
    pub fn push(&self, arrival: Arrival, max_wait: Duration) -> Vec<Arrival> {
        let mut queue = self.lock_queue();
        let first_unexpired =
            queue.partition_point(|old| old.scheduled_at + max_wait < arrival.scheduled_at);
        let expired = queue.drain(..first_unexpired).collect();
        queue.push_back(arrival);
        drop(queue);
        // Wake the most recent waiter, which already has a session, so that no more sessions are
        // opened than needed.
        self.notify.notify_last();
        expired
    }

    /// Waits for the next entry and dequeues it.
    pub async fn pop(&self) -> Arrival {
        self.wait_for(VecDeque::pop_front).await
    }

    /// Waits until the queue is not empty.
    pub async fn wait_until_nonempty(&self) {
        self.wait_for(|queue| queue.front().copied()).await;
    }

    async fn wait_for(
        &self,
        try_get: impl Fn(&mut VecDeque<Arrival>) -> Option<Arrival>,
    ) -> Arrival {
        loop {
            let mut notified = std::pin::pin!(self.notify.notified());
            // Register before checking the queue, so that a concurrent push is not missed.
            notified.as_mut().enable();
            if let Some(arrival) = try_get(&mut self.lock_queue()) {
                return arrival;
            }
            notified.await;
        }
    }

    fn lock_queue(&self) -> MutexGuard<'_, VecDeque<Arrival>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    const MAX_WAIT: Duration = Duration::from_secs(1);

    #[tokio::test]
    async fn dequeues_each_entry_once_and_expires_old_ones() {
        let arrivals = ArrivalQueue::default();
        let start = Instant::now();
        let due = |number, millis| Arrival {
            number,
            scheduled_at: start + Duration::from_millis(millis),
        };
        assert_eq!(arrivals.pop().now_or_never(), None);
        assert_eq!(arrivals.wait_until_nonempty().now_or_never(), None);
        assert!(arrivals.push(due(0, 0), MAX_WAIT).is_empty());
        assert!(arrivals.push(due(1, 500), MAX_WAIT).is_empty());
        let expired = arrivals.push(due(2, 1200), MAX_WAIT);
        assert_eq!(expired, [due(0, 0)]);
        assert!(arrivals.wait_until_nonempty().now_or_never().is_some());
        assert_eq!(arrivals.pop().await, due(1, 500));
        assert_eq!(arrivals.pop().await, due(2, 1200));
        assert_eq!(arrivals.pop().now_or_never(), None);
    }
}
