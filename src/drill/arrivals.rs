//! Queues scheduled commits and requests until a connection is free to send them.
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
    pub moment: Instant,
}

/// A FIFO queue of due commits or requests.
#[derive(Debug, Default)]
pub struct Arrivals {
    waiting: Mutex<VecDeque<Arrival>>,
    more: Notify,
}

impl Arrivals {
    /// Enqueues `arrival`, and removes and returns the entries that have waited longer than
    /// `max_wait`.
    #[must_use]
    pub fn add(&self, arrival: Arrival, patience: Duration) -> Vec<Arrival> {
        let mut waiting = self.waiting();
        let fresh = waiting.partition_point(|old| old.moment + patience < arrival.moment);
        let given_up = waiting.drain(..fresh).collect();
        waiting.push_back(arrival);
        drop(waiting);
        // Wake the most recent waiter, which already has a session, so that no more sessions are
        // opened than needed.
        self.more.notify_last();
        given_up
    }

    /// Waits for the next entry and dequeues it.
    pub async fn next(&self) -> Arrival {
        self.wait(VecDeque::pop_front).await
    }

    /// Waits until the queue is not empty.
    pub async fn is_due(&self) {
        self.wait(|waiting| waiting.front().copied()).await;
    }

    async fn wait(&self, look: impl Fn(&mut VecDeque<Arrival>) -> Option<Arrival>) -> Arrival {
        loop {
            let mut more = std::pin::pin!(self.more.notified());
            // Register before checking the queue, so that a concurrent push is not missed.
            more.as_mut().enable();
            if let Some(arrival) = look(&mut self.waiting()) {
                return arrival;
            }
            more.await;
        }
    }

    fn waiting(&self) -> MutexGuard<'_, VecDeque<Arrival>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    const PATIENCE: Duration = Duration::from_secs(1);

    #[tokio::test]
    async fn each_is_given_out_once_and_none_waits_for_long() {
        let arrivals = Arrivals::default();
        let begin = Instant::now();
        let due = |number, millis| Arrival {
            number,
            moment: begin + Duration::from_millis(millis),
        };
        assert_eq!(arrivals.next().now_or_never(), None);
        assert_eq!(arrivals.is_due().now_or_never(), None);
        assert!(arrivals.add(due(0, 0), PATIENCE).is_empty());
        assert!(arrivals.add(due(1, 500), PATIENCE).is_empty());
        let old = arrivals.add(due(2, 1200), PATIENCE);
        assert_eq!(old, [due(0, 0)]);
        assert!(arrivals.is_due().now_or_never().is_some());
        assert_eq!(arrivals.next().await, due(1, 500));
        assert_eq!(arrivals.next().await, due(2, 1200));
        assert_eq!(arrivals.next().now_or_never(), None);
    }
}
