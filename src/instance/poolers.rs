//! What poolers are told of a hand-over, and for how long it waits for them.
//!
//! Owns which poolers listen, whether they have paused, and the moment between the notice and the stop. Never: waits for longer
//! than a second, or where nobody listens.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::Deserialize;
use tokio::time::sleep;

use crate::postgres::session::Session;

/// A pooler that hasn't asked for so long is gone.
const SILENCE: Duration = Duration::from_secs(1);
/// More poolers than a store has. Anybody can say that they are one.
const MOST: usize = 64;
/// The longest that sessions are waited for.
const LONGEST: Duration = Duration::from_secs(1);
/// Between two looks whether any is busy.
const PAUSE: Duration = Duration::from_millis(10);

const BUSY: &str = "SELECT 1 FROM pg_stat_activity WHERE backend_type = 'client backend' AND state <> 'idle' AND pid <> pg_backend_pid()";

/// What a pooler says of itself when it asks, in the query.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub struct PoolerWord {
    /// Tells it from the others.
    pub pooler: u64,
    /// Its clients' transactions have ended, and they begin no other.
    pub paused: bool,
}

/// The poolers of the store, as far as this instance hears of them.
#[derive(Clone, Debug, Default)]
pub struct Poolers(Arc<Mutex<PoolersHeard>>);

#[derive(Debug, Default)]
struct PoolersHeard {
    /// By pooler: when it asked last, and whether it had paused for the present notice.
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

/// Poolers are told that this instance hands over, until this goes.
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

    /// A pooler asks. Whether this instance is about to hand over.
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

    /// Tells poolers that this instance hands over, and waits until they begin nothing more: until each says so, and no session
    /// is busy, as far as `session` can say that. None: nobody listens.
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
        // Sessions are idle, too, while their pooler waits for a processor.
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
        // The second is still paused for a hand-over of before.
        assert!(!ask(1, false) && !ask(2, true));
        let mut notice = std::pin::pin!(poolers.give_notice(None));
        assert!(futures::poll!(&mut notice).is_pending());
        assert!(ask(1, true) && !poolers.heard().have_all_paused());
        assert!(ask(2, true) && poolers.heard().have_all_paused());
        drop(notice.await.unwrap());
        assert!(!ask(1, true));
    }
}
