//! Caches the authentication and authorization decisions of the Kubernetes API server.
//!
//! Entries are keyed by a SHA-256 digest, so no token is stored. The cache is bounded, and a flood
//! of invalid tokens does not evict the tokens in use, because moka admits entries by frequency.
//! [`CacheEntry`] is a pure state machine that takes the time as an argument; [`get_or_review`]
//! drives it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sha2::{Digest as _, Sha256};
use tokio::sync::Mutex;

use super::Caller;

/// How long an allow decision is cached. This is also how long a revoked token or role remains
/// effective.
pub const YES: Duration = Duration::from_secs(10);
/// The age at which an allow decision that is in use is refreshed in the background. Without this,
/// all requests with the same token would wait for the API server when the decision expires.
pub const AHEAD: Duration = Duration::from_secs(5);
/// How long a deny decision is cached. It is short so that a newly granted role takes effect
/// quickly.
pub const NO: Duration = Duration::from_secs(3);
/// How long an allow decision remains usable while the API server is unavailable.
pub const WITHOUT_SERVER: Duration = Duration::from_secs(300);

/// The lifetimes of cached decisions.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// Lifetime of an allow decision.
    pub yes: Duration,
    /// The age at which an allow decision that is in use is refreshed in the background.
    pub ahead: Duration,
    /// Lifetime of a deny decision.
    pub no: Duration,
    /// Lifetime of an allow decision while the API server is unavailable.
    pub without_server: Duration,
}

impl Default for Terms {
    /// Returns the lifetimes that the gateway uses.
    fn default() -> Self {
        Self {
            yes: YES,
            ahead: AHEAD,
            no: NO,
            without_server: WITHOUT_SERVER,
        }
    }
}

/// Delay before a failed review is retried.
pub const PAUSE: Duration = Duration::from_secs(2);
/// A background refresh that has not completed after this time is considered lost. Must exceed the
/// review timeout.
const LOST: Duration = Duration::from_secs(10);
const ENTRIES: u64 = 10_000;

/// The API server's decision about a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Access<T = Caller> {
    /// The caller is authenticated and authorized.
    May(T),
    /// The caller is authenticated but not authorized.
    MayNot(T),
    /// The credentials were not accepted.
    Unknown,
}

/// The cached state for one key. In the gateway, the key is a token and a verb.
#[derive(Debug)]
pub struct Slot<T = Caller> {
    terms: Terms,
    /// The latest decision, and when its review started.
    known: Option<(Access<T>, Instant)>,
    /// When the last review failed, unless a review has succeeded since.
    failed: Option<Instant>,
    /// When the running background refresh started.
    asking: Option<Instant>,
}

/// The result of a cache lookup.
#[derive(Debug, PartialEq, Eq)]
pub enum Next<T = Caller> {
    /// Use the cached decision.
    Use(Access<T>),
    /// Use the cached decision, and refresh it in the background.
    Renew(Access<T>),
    /// Wait for a new review.
    Ask,
    /// A review has just failed, and no usable decision is cached.
    Fail,
}

impl<T: Clone> Slot<T> {
    #[must_use]
    pub fn new(terms: Terms) -> Self {
        Self {
            terms,
            known: None,
            failed: None,
            asking: None,
        }
    }

    /// Looks up the entry at `now`. Returning `HitAndRefresh` marks a refresh as running.
    #[must_use]
    pub fn next(&mut self, now: Instant) -> Next<T> {
        let terms = self.terms;
        let since = |at: &Instant| now.saturating_duration_since(*at);
        let paused = self.failed.is_some_and(|at| since(&at) < PAUSE);
        if let Some((verdict, at)) = &self.known {
            let age = since(at);
            let may = matches!(verdict, Access::May(_));
            // If a review failed recently, keep using the stale allow decision: making every
            // request wait for a retry would turn an API server outage into a gateway outage. An
            // older failure does not indicate a current outage.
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

    /// Records the decision of a review that started at `started_at`.
    pub fn said(&mut self, verdict: Access<T>, asked: Instant) {
        // Of two concurrent reviews, the one that started later wins.
        if self.outdated(asked) {
            return;
        }
        *self = Self {
            known: Some((verdict, asked)),
            ..Self::new(self.terms)
        };
    }

    /// Records the failure of a review that started at `started_at`, and repeats the lookup. Never
    /// requests an immediate retry of the failed review.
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

/// Returns the cached decision, or obtains one by calling `review`. Returns `None` if the API
/// server is unavailable and no usable decision is cached.
///
/// The argument of `review` is true if the caller waits for the result, and false for a background
/// refresh. `review` returns `Ok(None)` if the API server did not respond, and an error if it did
/// not send the review. The error of a foreground review is propagated.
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

/// A bounded cache of access decisions. An entry's lock is held during a foreground review, so that
/// concurrent requests with the same token cause a single review.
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
    #[must_use]
    pub fn new(terms: Terms) -> Self {
        let slots = moka::sync::Cache::builder()
            .max_capacity(ENTRIES)
            .time_to_idle(terms.without_server)
            .build();
        Self { slots, terms }
    }

    /// Returns the entry for the key that consists of `key_parts`, such as a verb and a token.
    /// Creates the entry if necessary.
    #[must_use]
    pub fn slot(&self, of: &[&str]) -> Arc<Mutex<Slot<T>>> {
        let mut hash = Sha256::new();
        for text in of {
            // Length prefixes ensure that different lists never hash the same bytes.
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
        assert_eq!(slot.next(at(6)), Next::Use(may()), "only one refresh runs at a time");
        slot.said(may(), at(5));
        assert_eq!(slot.next(at(9)), Next::Use(may()));
        assert_eq!(slot.next(at(15)), Next::Ask, "an unused decision expires");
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
        assert_eq!(slot.next(at(15)), Next::Renew(may()), "the retry runs in the background");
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
            "no backoff: a later review succeeded"
        );
    }

    proptest! {
        /// For any sequence of events, the cache serves only the latest decision, and only within
        /// its TTL. The outage TTL applies only after a recent failure, and an earlier allow
        /// decision never overrides a denial.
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
