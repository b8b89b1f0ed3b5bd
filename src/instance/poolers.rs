//! Lets the primary pause the connection poolers (PgBouncer pods) before a switchover, so that
//! their clients' transactions can finish first.
//!
//! Poolers of all clusters poll each instance to find the primary. Before a switchover, the primary
//! announces it in its responses and waits for the poolers to pause. It does not wait if no pooler
//! is polling.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::postgres::session::Session;
use domicile_api::pooling::{PgBouncerVersion, PoolerPoll, PrimaryStatus};

/// A pooler that has not polled for this long is considered gone. One poll that times out already
/// causes a gap of more than a second.
const POOLER_EXPIRY: Duration = Duration::from_secs(3);
/// How long a PgBouncer version is reported after its last poll. A pause in the polls must not change
/// the status.
const VERSION_EXPIRY: Duration = Duration::from_secs(30);
/// More than any store has. The limit is needed because HTTP polls are not authenticated.
pub(crate) const MAX_POOLERS: usize = 128;
/// The maximum time to wait for poolers to pause. Even on an idle node, that can take half a second:
/// two polls, and PgBouncer's periodic check that closes idle connections.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which sessions that bypass the poolers no longer delay a switchover. Nothing
/// pauses their clients, so they may never be idle all at once.
const BUSY_SESSION_TIMEOUT: Duration = Duration::from_secs(1);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

const BUSY_SESSIONS_SQL: &str = "SELECT 1 FROM pg_stat_activity WHERE backend_type = 'client backend' AND state <> 'idle' AND pid <> pg_backend_pid()";

/// Computes the response to a pooler's poll, on the HTTP port and on the peer port.
#[derive(Clone)]
pub struct PollResponder(Arc<dyn Fn(PoolerPoll) -> PrimaryStatus + Send + Sync>);

impl PollResponder {
    pub fn new(respond: impl Fn(PoolerPoll) -> PrimaryStatus + Send + Sync + 'static) -> Self {
        Self(Arc::new(respond))
    }

    #[must_use]
    pub fn respond(&self, poll: PoolerPoll) -> PrimaryStatus {
        self.0(poll)
    }
}

impl std::fmt::Debug for PollResponder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PollResponder(..)")
    }
}

/// The poolers that poll this instance. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Poolers(Arc<Mutex<PoolersState>>);

#[derive(Debug, Default)]
struct PoolersState {
    /// By pooler ID: the time of its last poll, and whether it has paused for the pending
    /// switchover.
    last_polls: BTreeMap<u64, (Instant, bool)>,
    switchover_pending: bool,
    /// The oldest PgBouncer version that polls, and the time of its last poll.
    oldest_version: Option<(PgBouncerVersion, Instant)>,
}

impl PoolersState {
    fn remove_expired(&mut self) {
        self.last_polls
            .retain(|_, (at, _)| at.elapsed() < POOLER_EXPIRY);
    }

    fn have_all_paused(&mut self) -> bool {
        self.remove_expired();
        self.last_polls.values().all(|(_, paused)| *paused)
    }
}

/// A guard that announces a pending switchover to poolers until it is dropped.
#[derive(Debug)]
pub struct SwitchoverNotice(Poolers);

impl Drop for SwitchoverNotice {
    fn drop(&mut self) {
        self.0.state().switchover_pending = false;
    }
}

impl Poolers {
    fn state(&self) -> MutexGuard<'_, PoolersState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a pooler's poll and returns whether a switchover is pending.
    #[must_use]
    pub fn handle_poll(&self, poll: PoolerPoll) -> bool {
        let mut state = self.state();
        state.remove_expired();
        if state.last_polls.len() < MAX_POOLERS || state.last_polls.contains_key(&poll.pooler) {
            let paused = poll.paused && state.switchover_pending;
            state
                .last_polls
                .insert(poll.pooler, (Instant::now(), paused));
        }
        let current = state
            .oldest_version
            .filter(|(_, at)| at.elapsed() < VERSION_EXPIRY);
        if let Some(version) = poll
            .version
            .filter(|new| current.is_none_or(|(old, _)| *new <= old))
        {
            state.oldest_version = Some((version, Instant::now()));
        }
        state.switchover_pending
    }

    /// Returns the oldest PgBouncer version among the poolers that have polled recently.
    #[must_use]
    pub fn oldest_version(&self) -> Option<PgBouncerVersion> {
        // Longer than the expiry, so that the next oldest version replaces it without a gap.
        let (version, at) = self.state().oldest_version?;
        (at.elapsed() < VERSION_EXPIRY * 2).then_some(version)
    }

    /// Announces a switchover, then waits until all poolers have paused and, if `session` is given,
    /// no client session is busy. Returns `None` if no pooler is polling.
    pub async fn announce_switchover(&self, session: Option<&Session>) -> Option<SwitchoverNotice> {
        let started_at = Instant::now();
        {
            let mut state = self.state();
            state.remove_expired();
            if state.last_polls.is_empty() {
                return None;
            }
            state.switchover_pending = true;
        }
        let notice = SwitchoverNotice(self.clone());
        // Idle sessions alone prove nothing, because they are also idle while their pooler is
        // starved of CPU.
        while !self.state().have_all_paused() {
            if started_at.elapsed() >= DRAIN_TIMEOUT {
                warn!(timeout = ?DRAIN_TIMEOUT, "timed out waiting for the poolers to drain; their open transactions will be aborted");
                return Some(notice);
            }
            sleep(DRAIN_POLL_INTERVAL).await;
        }
        info!(elapsed = ?started_at.elapsed(), "the poolers have drained");
        while started_at.elapsed() < BUSY_SESSION_TIMEOUT
            && let Some(session) = session
            && session
                .query_exists(BUSY_SESSIONS_SQL, &[])
                .await
                .unwrap_or(false)
        {
            sleep(DRAIN_POLL_INTERVAL).await;
        }
        Some(notice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reports_oldest_version_until_its_pooler_is_replaced() {
        let poolers = Poolers::default();
        let poll = |minor| {
            let version = Some(PgBouncerVersion(1, minor, 1));
            let _ = poolers.handle_poll(PoolerPoll {
                version,
                ..PoolerPoll::default()
            });
            poolers.oldest_version().map(|version| version.1)
        };
        assert_eq!([26, 25, 26].map(poll), [26, 25, 25].map(Some));
        sleep(VERSION_EXPIRY).await;
        assert_eq!(poll(26), Some(26));
        sleep(VERSION_EXPIRY * 2).await;
        assert_eq!(poolers.oldest_version(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn switchover_waits_until_all_poolers_have_paused() {
        let poolers = Poolers::default();
        let send_poll = |pooler, paused| {
            poolers.handle_poll(PoolerPoll {
                pooler,
                paused,
                version: None,
            })
        };
        assert!(poolers.announce_switchover(None).await.is_none());
        // The second pooler is still paused from an earlier switchover.
        assert!(!send_poll(1, false) && !send_poll(2, true));
        let mut notice = std::pin::pin!(poolers.announce_switchover(None));
        assert!(futures::poll!(&mut notice).is_pending());
        assert!(send_poll(1, true) && !poolers.state().have_all_paused());
        assert!(send_poll(2, true) && poolers.state().have_all_paused());
        drop(notice.await.unwrap());
        assert!(!send_poll(1, true));
    }

    /// Returns how many seconds a switchover waits for a pooler that was last heard from `silence`
    /// seconds earlier, and that answers each later poll as `paused(elapsed seconds)` says.
    async fn seconds_waited(silence: u64, paused: impl Fn(u64) -> Option<bool>) -> u64 {
        let poolers = Poolers::default();
        let send_poll = |paused| {
            poolers.handle_poll(PoolerPoll {
                pooler: 1,
                paused,
                version: None,
            })
        };
        send_poll(false);
        sleep(Duration::from_secs(silence)).await;
        let started_at = Instant::now();
        let polls = async {
            loop {
                sleep(Duration::from_millis(100)).await;
                paused(started_at.elapsed().as_secs()).map(send_poll);
            }
        };
        tokio::select! {
            _ = poolers.announce_switchover(None) => started_at.elapsed().as_secs(),
            never = polls => never,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn switchover_waits_for_slow_pooler_but_not_forever() {
        assert_eq!(seconds_waited(0, |at| Some(at >= 4)).await, 4, "slow");
        assert_eq!(seconds_waited(2, |at| Some(at >= 2)).await, 2, "stalled");
        assert_eq!(seconds_waited(0, |_| Some(false)).await, 5, "never idle");
        assert_eq!(seconds_waited(1, |_| None).await, 2, "just terminated");
        assert_eq!(seconds_waited(3, |_| None).await, 0, "gone");
    }
}
