//! The channels through which the watches notify the controllers.

use futures::Stream;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

use super::work_queue::WorkQueue;

#[derive(Clone, Default)]
pub struct Triggers {
    /// Fires when an input to placement changes.
    pub placement: ReconcileTrigger,
    /// Fires when an input to the topology controller's plan changes.
    pub references: ReconcileTrigger,
    /// Fires when a store changes in a way that affects workflows.
    pub referenced_stores: ReconcileTrigger,
    pub stores: WorkQueue,
    pub backups: WorkQueue,
    pub workflows: WorkQueue,
}

/// Notifies controllers of a change that affects all of their objects.
#[derive(Clone)]
pub struct ReconcileTrigger {
    sender: Arc<watch::Sender<u64>>,
}

impl Default for ReconcileTrigger {
    fn default() -> Self {
        Self {
            sender: Arc::new(watch::Sender::new(0)),
        }
    }
}

impl ReconcileTrigger {
    /// Signals a change. Signals that a subscriber has not consumed yet are coalesced.
    pub fn notify(&self) {
        self.sender.send_modify(|n| *n = n.wrapping_add(1));
    }

    /// Returns a stream with one item for each observed change.
    pub fn stream(&self) -> impl Stream<Item = ()> + Send + Sync + use<> {
        futures::stream::unfold(self.sender.subscribe(), |mut receiver| async move {
            receiver.changed().await.ok()?;
            Some(((), receiver))
        })
    }

    /// Like [`Self::stream`], but yields at most one item per `min_interval`. Every trigger
    /// postpones a debounced reconcile that has not started, so frequent triggers would starve it.
    pub fn throttled(
        &self,
        min_interval: Duration,
    ) -> impl Stream<Item = ()> + Send + Sync + use<> {
        let first = tokio::time::Instant::now();
        futures::stream::unfold(
            (self.sender.subscribe(), first),
            move |(mut receiver, next)| async move {
                receiver.changed().await.ok()?;
                tokio::time::sleep_until(next).await;
                // This item also covers the changes during the sleep.
                receiver.mark_unchanged();
                Some(((), (receiver, tokio::time::Instant::now() + min_interval)))
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt;

    #[tokio::test(start_paused = true)]
    async fn throttled_trigger_fires_immediately_then_coalesces() {
        const MIN_INTERVAL: Duration = Duration::from_millis(200);
        let triggers = ReconcileTrigger::default();
        let mut items = std::pin::pin!(triggers.throttled(MIN_INTERVAL));
        let start = tokio::time::Instant::now();
        triggers.notify();
        items.next().await.unwrap();
        assert_eq!(start.elapsed(), Duration::ZERO);
        for _ in 0..50 {
            triggers.notify();
        }
        items.next().await.unwrap();
        assert!(start.elapsed() >= MIN_INTERVAL, "{:?}", start.elapsed());
        // All fifty signals were coalesced into one item.
        let third = tokio::time::timeout(MIN_INTERVAL * 100, items.next()).await;
        assert!(third.is_err());
        triggers.notify();
        let before = start.elapsed();
        items.next().await.unwrap();
        assert_eq!(start.elapsed(), before);
    }
}
