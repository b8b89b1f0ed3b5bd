//! What the API server said of somebody, remembered for a while.
//!
//! Owns how long an answer is used. Tokens are known by their SHA-256; the memory is bounded, and a flood of worthless
//! tokens doesn't push out those in use (moka's admission is by frequency).
//! Pure but for its lock and [`recall`]: the time is given. Never: keeps a token.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sha2::{Digest as _, Sha256};
use tokio::sync::Mutex;

use super::Caller;

/// For how long a yes is used: also how long a revoked token or role lives on.
pub const YES: Duration = Duration::from_secs(10);
/// From this age on a yes is asked for again while it is still used: whoever comes when it runs out would wait for the
/// API server, and behind them everybody else with the same token.
pub const AHEAD: Duration = Duration::from_secs(5);
/// For how long a no is. Short: somebody is waiting for a role just granted.
pub const NO: Duration = Duration::from_secs(3);
/// For how long a yes is used while the API server can't be asked.
pub const WITHOUT_SERVER: Duration = Duration::from_secs(300);

/// For how long an answer is used.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// A yes.
    pub yes: Duration,
    /// From this age on it is asked for again while it is still used.
    pub ahead: Duration,
    /// A no.
    pub no: Duration,
    /// A yes while the API server can't be asked.
    pub without_server: Duration,
}

impl Default for Terms {
    /// A gateway's.
    fn default() -> Self {
        Self {
            yes: YES,
            ahead: AHEAD,
            no: NO,
            without_server: WITHOUT_SERVER,
        }
    }
}

/// After a vain question, the next is asked this much later.
pub const PAUSE: Duration = Duration::from_secs(2);
/// A question that isn't answered by then never will be: longer than it may take.
const LOST: Duration = Duration::from_secs(10);
/// The most answers remembered.
const ENTRIES: u64 = 10_000;

/// What the API server says of somebody.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Access<T = Caller> {
    /// Somebody who may.
    May(T),
    /// Somebody who may not.
    MayNot(T),
    /// Nobody.
    Unknown,
}

/// What is remembered of somebody: at a gateway, of a token and a verb.
#[derive(Debug)]
pub struct Slot<T = Caller> {
    terms: Terms,
    /// The answer, and when it was asked for.
    known: Option<(Access<T>, Instant)>,
    /// When the last question failed, if none was answered since.
    failed: Option<Instant>,
    /// Since when it is asked for while it is used.
    asking: Option<Instant>,
}

/// What to do.
#[derive(Debug, PartialEq, Eq)]
pub enum Next<T = Caller> {
    /// Use it.
    Use(Access<T>),
    /// Use it, and ask meanwhile.
    Renew(Access<T>),
    /// Ask.
    Ask,
    /// Asking has just failed, and nothing is known that could be used.
    Fail,
}

impl<T: Clone> Slot<T> {
    /// Nothing is known.
    #[must_use]
    pub fn new(terms: Terms) -> Self {
        Self {
            terms,
            known: None,
            failed: None,
            asking: None,
        }
    }

    /// What to do now.
    #[must_use]
    pub fn next(&mut self, now: Instant) -> Next<T> {
        let terms = self.terms;
        let since = |at: &Instant| now.saturating_duration_since(*at);
        let paused = self.failed.is_some_and(|at| since(&at) < PAUSE);
        if let Some((verdict, at)) = &self.known {
            let age = since(at);
            let may = matches!(verdict, Access::May(_));
            // Whoever asked a moment ago found nobody: to let everybody wait while it is tried again would be an outage of
            // ours. A failure of long ago says nothing of now.
            let alone =
                self.failed.is_some_and(|at| since(&at) < terms.yes) && age < terms.without_server;
            let alone = may && alone;
            if age < if may { terms.yes } else { terms.no } || alone {
                let asking = self.asking.is_some_and(|at| since(&at) < LOST);
                if may && age >= terms.ahead && !paused && !asking {
                    self.asking = Some(now);
                    return Next::Renew(verdict.clone());
                }
                return Next::Use(verdict.clone());
            }
        }
        if paused { Next::Fail } else { Next::Ask }
    }

    /// The API server said so, when it was asked at this time.
    pub fn said(&mut self, verdict: Access<T>, asked: Instant) {
        // Of two that asked at the same time, the later question's answer holds.
        if self.outdated(asked) {
            return;
        }
        *self = Self {
            known: Some((verdict, asked)),
            ..Self::new(self.terms)
        };
    }

    /// The API server said nothing, when it was asked at this time. What is left to do, which is never to ask at once.
    pub fn silent(&mut self, asked: Instant, now: Instant) -> Next<T> {
        if !self.outdated(asked) {
            self.asking = None;
            self.failed = Some(now);
        }
        self.next(now)
    }

    fn outdated(&self, asked: Instant) -> bool {
        self.known.as_ref().is_some_and(|(_, at)| *at > asked)
    }
}

/// What is known of somebody, or else what `ask` finds out; `None`: the API server says nothing. `ask` hears whether somebody waits
/// for the answer: a yes in use is renewed while it is used. Its error says that it didn't ask.
///
/// # Errors
/// That of `ask`.
pub async fn recall<T, E, F>(
    slot: Arc<Mutex<Slot<T>>>,
    ask: impl FnOnce(bool) -> F,
) -> Result<Option<Access<T>>, E>
where
    T: Clone + Send + 'static,
    E: Send + 'static,
    F: Future<Output = Result<Option<Access<T>>, E>> + Send + 'static,
{
    let mut known = slot.lock().await;
    let next = match known.next(Instant::now()) {
        Next::Ask => {
            let asked = Instant::now();
            match ask(true).await? {
                Some(verdict) => {
                    known.said(verdict.clone(), asked);
                    Next::Use(verdict)
                }
                None => known.silent(asked, Instant::now()),
            }
        }
        Next::Renew(verdict) => {
            let (asked, answer, slot) = (Instant::now(), ask(false), slot.clone());
            tokio::spawn(async move {
                let said = answer.await;
                let mut known = slot.lock().await;
                match said {
                    Ok(Some(verdict)) => known.said(verdict, asked),
                    _ => drop(known.silent(asked, Instant::now())),
                }
            });
            Next::Use(verdict)
        }
        settled => settled,
    };
    Ok(match next {
        Next::Use(verdict) | Next::Renew(verdict) => Some(verdict),
        Next::Ask | Next::Fail => None,
    })
}

/// All slots. A slot's lock is held while the API server is asked and nothing is known that could be used meanwhile, so
/// that thousands of requests with the same token ask once.
pub struct Memory<T = Caller> {
    slots: moka::sync::Cache<[u8; 32], Arc<Mutex<Slot<T>>>>,
    terms: Terms,
}

impl<T> std::fmt::Debug for Memory<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Memory(..)")
    }
}

impl<T: Clone + Send + Sync + 'static> Memory<T> {
    /// An empty one.
    #[must_use]
    pub fn new(terms: Terms) -> Self {
        let slots = moka::sync::Cache::builder()
            .max_capacity(ENTRIES)
            .time_to_idle(terms.without_server)
            .build();
        Self { slots, terms }
    }

    /// The slot of whoever is known by these texts, such as a token and a verb.
    #[must_use]
    pub fn slot(&self, of: &[&str]) -> Arc<Mutex<Slot<T>>> {
        let mut hash = Sha256::new();
        for text in of {
            // Each with its length, so that no two lists are the same bytes.
            hash.update((text.len() as u64).to_be_bytes());
            hash.update(text);
        }
        let empty = || Arc::new(Mutex::new(Slot::new(self.terms)));
        self.slots.get_with(hash.finalize().into(), empty)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn may() -> Access {
        Access::May(Caller::service("somebody"))
    }

    fn may_not() -> Access {
        Access::MayNot(Caller::service("somebody"))
    }

    fn used(next: Next) -> Option<Access> {
        match next {
            Next::Use(verdict) | Next::Renew(verdict) => Some(verdict),
            Next::Ask | Next::Fail => None,
        }
    }

    #[test]
    fn a_yes_in_use_is_renewed_before_it_runs_out_by_one() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut slot = Slot::new(Terms::default());
        assert_eq!(slot.next(begin), Next::Ask);
        slot.said(may(), begin);
        assert_eq!(slot.next(at(4)), Next::Use(may()));
        assert_eq!(slot.next(at(5)), Next::Renew(may()));
        assert_eq!(slot.next(at(6)), Next::Use(may()), "one asks");
        slot.said(may(), at(5));
        assert_eq!(slot.next(at(9)), Next::Use(may()));
        assert_eq!(slot.next(at(15)), Next::Ask, "nobody used it meanwhile");
        slot.said(may_not(), at(15));
        assert_eq!(slot.next(at(17)), Next::Use(may_not()));
        assert_eq!(slot.next(at(18)), Next::Ask);
    }

    #[test]
    fn a_yes_outlives_the_api_server_for_a_while_and_a_no_does_not() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut slot = Slot::new(Terms::default());
        slot.said(may(), begin);
        assert_eq!(slot.next(at(10)), Next::Ask);
        assert_eq!(slot.silent(at(10), at(13)), Next::Use(may()));
        assert_eq!(slot.next(at(14)), Next::Use(may()));
        assert_eq!(slot.next(at(15)), Next::Renew(may()), "nobody waits for it");
        assert_eq!(slot.next(at(16)), Next::Use(may()));
        assert_eq!(slot.silent(at(15), at(18)), Next::Use(may()));
        assert_eq!(slot.silent(at(290), at(299)), Next::Use(may()));
        assert_eq!(slot.silent(at(299), at(300)), Next::Fail);
        slot.said(may_not(), at(400));
        assert_eq!(slot.next(at(402)), Next::Use(may_not()));
        assert_eq!(slot.silent(at(403), at(403)), Next::Fail);
        assert_eq!(slot.next(at(404)), Next::Fail);
    }

    #[test]
    fn a_failure_of_long_ago_says_nothing_of_now() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut slot = Slot::new(Terms::default());
        slot.said(may(), begin);
        assert_eq!(slot.silent(at(6), at(9)), Next::Use(may()));
        assert_eq!(slot.next(at(18)), Next::Renew(may()));
        assert_eq!(slot.next(at(19)), Next::Ask);
    }

    #[test]
    fn the_later_questions_answer_holds() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut slot = Slot::new(Terms::default());
        slot.said(may_not(), at(2));
        slot.said(may(), at(1));
        assert_eq!(slot.next(at(3)), Next::Use(may_not()));
        assert_eq!(slot.silent(at(1), at(3)), Next::Use(may_not()));
        assert_eq!(
            slot.next(at(5)),
            Next::Ask,
            "no pause: it was answered since"
        );
    }

    proptest! {
        /// Whatever happened: what is used is what was last asked for, no longer ago than the bound; beyond the shorter
        /// one only if a question has just failed; and a no is never overridden by an earlier yes.
        #[test]
        fn nothing_older_than_the_bound_is_used(
            events in prop::collection::vec((0u64..60, 0u8..4, 0u64..5), 1..60),
        ) {
            let mut now = Instant::now();
            let mut slot = Slot::new(Terms::default());
            let mut last: Option<(Access, Instant)> = None;
            let mut failed: Option<Instant> = None;
            for (wait, what, takes) in events {
                now += Duration::from_secs(wait);
                let next = slot.next(now);
                let ask = matches!(next, Next::Ask | Next::Renew(_));
                if let Some(verdict) = used(next) {
                    let (said, at) = last.clone().unwrap();
                    prop_assert_eq!(&verdict, &said);
                    let may = matches!(verdict, Access::May(_));
                    let bound = match failed {
                        _ if !may => NO,
                        Some(at) if now - at < YES => WITHOUT_SERVER,
                        _ => YES,
                    };
                    prop_assert!(now - at < bound);
                }
                if ask {
                    let asked = now;
                    now += Duration::from_secs(takes);
                    if what == 0 {
                        let _ = slot.silent(asked, now);
                        failed = Some(now);
                    } else {
                        let verdict = [may(), may_not(), Access::Unknown][usize::from(what - 1)].clone();
                        slot.said(verdict.clone(), asked);
                        last = Some((verdict, asked));
                        failed = None;
                    }
                }
            }
        }
    }
}
