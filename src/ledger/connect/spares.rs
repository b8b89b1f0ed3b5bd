//! Keeps the connections that a search for the primary leaves open, so that the next search or
//! caller can use them.
//!
//! During a failover, a search is often canceled just as a standby is promoted, because the call to
//! the old primary fails. Without these connections, all clients would repeat their handshakes while
//! the new primary is busiest, at six round trips each.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};

/// Covers a caller's retry delay. An unused connection is then closed, to free its backend.
const MAX_IDLE: Duration = Duration::from_millis(500);

/// At most one idle connection per host index, with the time at which it expires.
pub(super) struct SpareConnections<C>(Arc<Mutex<BTreeMap<usize, (C, Instant)>>>);

impl<C> std::fmt::Debug for SpareConnections<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SpareConnections").finish_non_exhaustive()
    }
}

impl<C: Send + 'static> SpareConnections<C> {
    pub(super) fn new() -> Self {
        Self(Arc::default())
    }

    pub(super) fn take(&self, host: usize) -> Option<C> {
        self.lock().remove(&host).map(|(connection, _)| connection)
    }

    pub(super) fn put(&self, host: usize, connection: C) {
        self.put_for(host, connection, Duration::ZERO);
    }

    /// Like [`Self::put`], for a connection that is needed again after `pause`.
    pub(super) fn put_for(&self, host: usize, connection: C, pause: Duration) {
        // A search can be dropped after the runtime has shut down.
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let expiry = Instant::now() + pause + MAX_IDLE;
        self.lock().insert(host, (connection, expiry));
        let spares = Self(self.0.clone());
        runtime.spawn(async move {
            sleep_until(expiry).await;
            spares.lock().retain(|_, (_, at)| *at > expiry);
        });
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<usize, (C, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn connection_is_taken_once_and_expires_from_its_last_use() {
        let spares = SpareConnections::new();
        spares.put(0, "unused");
        spares.put(1, "reused");
        sleep(MAX_IDLE * 2 / 3).await;
        spares.put(1, spares.take(1).unwrap());
        sleep(MAX_IDLE * 2 / 3).await;
        let taken = [0, 1, 1].map(|host| spares.take(host));
        assert_eq!(taken, [None, Some("reused"), None]);
    }
}
