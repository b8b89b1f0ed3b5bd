//! Coordinates a switchover with the store's connection poolers.
//!
//! Poolers poll each instance. Before a switchover, the primary announces it in its responses and
//! waits for the poolers to pause. It waits at most one second, and not at all if no pooler is
//! polling.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::Deserialize;
use tokio::time::sleep;

use crate::postgres::session::Session;

/// A pooler that has not polled for this long is considered gone.
const SILENCE: Duration = Duration::from_secs(1);
/// More than any store has. The limit is needed because polls are not authenticated.
const MOST: usize = 64;
/// The maximum time to wait for poolers to pause and for sessions to become idle.
const LONGEST: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(10);

const BUSY: &str = "SELECT 1 FROM pg_stat_activity WHERE backend_type = 'client backend' AND state <> 'idle' AND pid <> pg_backend_pid()";

/// The query parameters of a pooler's poll.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub struct PoolerWord {
    /// The pooler's unique ID.
    pub pooler: u64,
    /// Whether its clients' transactions have finished and it starts no new ones.
    pub paused: bool,
}

/// The poolers that poll this instance. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Poolers(Arc<Mutex<PoolersHeard>>);

#[derive(Debug, Default)]
struct PoolersHeard {
    /// By pooler ID: the time of its last poll, and whether it has paused for the pending
    /// switchover.
    asked: BTreeMap<u64, (Instant, bool)>,
    leaves: bool,
}

impl PoolersHeard {
    fn forget_silent(&mut self) {
        self.asked.retain(|_, (at, _)| at.elapsed() < SILENCE);
    }

    fn have_all_paused(&self) -> bool {
        self.asked.values().all(|(_, paused)| *paused)
    }
}

/// A guard that announces a pending switchover to poolers until it is dropped.
#[derive(Debug)]
pub struct Notice(Poolers);

impl Drop for Notice {
    fn drop(&mut self) {
        self.0.heard().leaves = false;
    }
}

impl Poolers {
    fn heard(&self) -> MutexGuard<'_, PoolersHeard> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a pooler's poll and returns whether a switchover is pending.
    #[must_use]
    pub fn answer(&self, word: PoolerWord) -> bool {
        let mut heard = self.heard();
        if !heard.leaves {
            heard.forget_silent();
        }
        if heard.asked.len() < MOST || heard.asked.contains_key(&word.pooler) {
            let paused = word.paused && heard.leaves;
            heard.asked.insert(word.pooler, (Instant::now(), paused));
        }
        heard.leaves
    }

    /// Announces a switchover, then waits until all poolers have paused and, if `session` is given,
    /// no client session is busy. Returns `None` if no pooler is polling.
    pub async fn give_notice(&self, session: Option<&Session>) -> Option<Notice> {
        let begun = Instant::now();
        {
            let mut heard = self.heard();
            heard.forget_silent();
            if heard.asked.is_empty() {
                return None;
            }
            heard.leaves = true;
        }
        let notice = Notice(self.clone());
        // Idle sessions alone prove nothing, because they are also idle while their pooler is
        // starved of CPU.
        while begun.elapsed() < LONGEST && !self.heard().have_all_paused() {
            sleep(PAUSE).await;
        }
        while begun.elapsed() < LONGEST
            && let Some(session) = session
            && session.any(BUSY, &[]).await.unwrap_or(false)
        {
            sleep(PAUSE).await;
        }
        Some(notice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hand_over_waits_until_each_pooler_that_listens_has_paused() {
        let poolers = Poolers::default();
        let ask = |pooler, paused| poolers.answer(PoolerWord { pooler, paused });
        assert!(poolers.give_notice(None).await.is_none());
        // The second pooler is still paused from an earlier switchover.
        assert!(!ask(1, false) && !ask(2, true));
        let mut notice = std::pin::pin!(poolers.give_notice(None));
        assert!(futures::poll!(&mut notice).is_pending());
        assert!(ask(1, true) && !poolers.heard().have_all_paused());
        assert!(ask(2, true) && poolers.heard().have_all_paused());
        drop(notice.await.unwrap());
        assert!(!ask(1, true));
    }
}
