//! Records every change of a store's status with a timestamp. The watch survives API server
//! outages.

use std::time::Duration;

use anyhow::{Context, Result};
use domicile_test_support::harness::TestNamespace;
use futures::StreamExt;
use kube::runtime::watcher;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::event::monotonic_nanos;
use super::store::StoreSnapshot;

/// Delay before the watch is retried while the API server is unavailable.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// A status and the time at which it was observed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedStatus {
    /// Monotonic time in nanoseconds.
    pub at: u64,
    pub status: StoreSnapshot,
}

/// Records a store's status changes in a background task, until it is dropped.
#[derive(Debug)]
pub struct StatusWatch {
    task: JoinHandle<()>,
    history: watch::Receiver<Vec<ObservedStatus>>,
}

impl Drop for StatusWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl StatusWatch {
    #[must_use]
    pub fn start(scope: &TestNamespace, store: &str) -> Self {
        let events = watcher::watch_object(scope.stores(), store);
        let (sender, history) = watch::channel(Vec::new());
        let task = tokio::spawn(async move {
            let mut events = std::pin::pin!(events);
            while let Some(event) = events.next().await {
                match (event, monotonic_nanos()) {
                    (Ok(Some(store)), Ok(at)) => {
                        let status = StoreSnapshot::from_object(&store);
                        sender.send_if_modified(|statuses: &mut Vec<ObservedStatus>| {
                            let changed = statuses.last().is_none_or(|last| last.status != status);
                            if changed {
                                statuses.push(ObservedStatus { at, status });
                            }
                            changed
                        });
                    }
                    (Ok(_), _) => {}
                    (Err(_), _) => tokio::time::sleep(RETRY_BACKOFF).await,
                }
            }
        });
        Self { task, history }
    }

    /// Returns all observed statuses, oldest first.
    #[must_use]
    pub fn history(&self) -> Vec<ObservedStatus> {
        self.history.borrow().clone()
    }

    /// Returns the most recent status.
    #[must_use]
    pub fn latest(&self) -> Option<StoreSnapshot> {
        self.history.borrow().last().map(|s| s.status.clone())
    }

    /// Waits until the most recent status satisfies `predicate`.
    pub async fn wait_until(
        &mut self,
        description: &str,
        timeout: Duration,
        predicate: impl Fn(&StoreSnapshot) -> bool,
    ) -> Result<()> {
        let matched = self
            .history
            .wait_for(|statuses| statuses.last().is_some_and(|s| predicate(&s.status)));
        tokio::time::timeout(timeout, matched)
            .await
            .with_context(|| format!("{description}: timed out after {} s", timeout.as_secs()))?
            .with_context(|| format!("{description}: the watch has ended"))?;
        Ok(())
    }
}

/// Returns a message for each change in which the term decreased, or the primary changed within a
/// term.
#[must_use]
pub fn term_violations(history: &[ObservedStatus]) -> Vec<String> {
    history
        .windows(2)
        .filter_map(|pair| match pair {
            [a, b] if b.status.term < a.status.term => Some(format!(
                "the term went from {} to {}",
                a.status.term, b.status.term
            )),
            // Each term has one primary, so a new primary requires a later term.
            [a, b]
                if b.status.term == a.status.term
                    && !a.status.primary.is_empty()
                    && b.status.primary != a.status.primary =>
            {
                Some(format!(
                    "term {} had two primaries, {} and {}",
                    a.status.term, a.status.primary, b.status.primary
                ))
            }
            _ => None,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_decreasing_term_and_two_primaries_in_one_term() {
        let observed = |term, primary: &str| ObservedStatus {
            at: 0,
            status: StoreSnapshot {
                term,
                primary: primary.into(),
                ..StoreSnapshot::default()
            },
        };
        assert!(
            term_violations(&[observed(1, "a"), observed(1, "a"), observed(3, "b")]).is_empty()
        );
        assert_eq!(
            term_violations(&[observed(2, "a"), observed(1, "a")]).len(),
            1
        );
        assert_eq!(
            term_violations(&[observed(2, "a"), observed(2, "b")]).len(),
            1
        );
    }
}
