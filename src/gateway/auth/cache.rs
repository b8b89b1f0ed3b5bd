//! Caches the Kubernetes API server's decisions on whether a caller is authenticated and
//! authorized, so that the gateway (the HTTPS API for privacy requests) need not query it for every
//! HTTP request. A review is one such query (TokenReview and SubjectAccessReview).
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
pub const ALLOW_TTL: Duration = Duration::from_secs(10);
/// The age at which an allow decision that is in use is refreshed in the background. Without this,
/// all requests with the same token would wait for the API server when the decision expires.
pub const REFRESH_AFTER: Duration = Duration::from_secs(5);
/// How long a deny decision is cached. It is short so that a newly granted role takes effect
/// quickly.
pub const DENY_TTL: Duration = Duration::from_secs(3);
/// How long an allow decision remains usable while the API server is unavailable.
pub const OUTAGE_TTL: Duration = Duration::from_secs(300);

/// The lifetimes of cached decisions.
#[derive(Clone, Copy, Debug)]
pub struct CacheTtls {
    /// Lifetime of an allow decision.
    pub allow: Duration,
    /// The age at which an allow decision that is in use is refreshed in the background.
    pub refresh_after: Duration,
    /// Lifetime of a deny decision.
    pub deny: Duration,
    /// Lifetime of an allow decision while the API server is unavailable.
    pub outage: Duration,
}

impl Default for CacheTtls {
    /// Returns the lifetimes that the gateway uses.
    fn default() -> Self {
        Self {
            allow: ALLOW_TTL,
            refresh_after: REFRESH_AFTER,
            deny: DENY_TTL,
            outage: OUTAGE_TTL,
        }
    }
}

/// Delay before a failed review is retried.
pub const RETRY_BACKOFF: Duration = Duration::from_secs(2);
/// A background refresh that has not completed after this time is considered lost. Must exceed the
/// review timeout.
const REFRESH_LOST_AFTER: Duration = Duration::from_secs(10);
const MAX_ENTRIES: u64 = 10_000;

/// The API server's decision about a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessDecision<T = Caller> {
    /// The caller is authenticated and authorized.
    Allowed(T),
    /// The caller is authenticated but not authorized.
    Denied(T),
    /// The credentials were not accepted.
    Unauthenticated,
}

/// The cached state for one key. In the gateway, the key is a token and a verb.
#[derive(Debug)]
pub struct CacheEntry<T = Caller> {
    ttls: CacheTtls,
    /// The latest decision, and when its review started.
    decision: Option<(AccessDecision<T>, Instant)>,
    /// When the last review failed, unless a review has succeeded since.
    failed_at: Option<Instant>,
    /// When the running background refresh started.
    refreshing_since: Option<Instant>,
}

/// The result of a cache lookup.
#[derive(Debug, PartialEq, Eq)]
pub enum CacheLookup<T = Caller> {
    /// Use the cached decision.
    Hit(AccessDecision<T>),
    /// Use the cached decision, and refresh it in the background.
    HitAndRefresh(AccessDecision<T>),
    /// Wait for a new review.
    Miss,
    /// A review has just failed, and no usable decision is cached.
    Unavailable,
}

impl<T: Clone> CacheEntry<T> {
    #[must_use]
    pub fn new(ttls: CacheTtls) -> Self {
        Self {
            ttls,
            decision: None,
            failed_at: None,
            refreshing_since: None,
        }
    }

    /// Looks up the entry at `now`. Returning `HitAndRefresh` marks a refresh as running.
    #[must_use]
    pub fn lookup(&mut self, now: Instant) -> CacheLookup<T> {
        let ttls = self.ttls;
        let elapsed_since = |at: &Instant| now.saturating_duration_since(*at);
        let in_backoff = self
            .failed_at
            .is_some_and(|at| elapsed_since(&at) < RETRY_BACKOFF);
        if let Some((decision, at)) = &self.decision {
            let age = elapsed_since(at);
            let is_allowed = matches!(decision, AccessDecision::Allowed(_));
            // If a review failed recently, keep using the stale allow decision: making every
            // request wait for a retry would turn an API server outage into a gateway outage. An
            // older failure does not indicate a current outage.
            let serve_stale = self
                .failed_at
                .is_some_and(|at| elapsed_since(&at) < ttls.allow)
                && age < ttls.outage;
            let serve_stale = is_allowed && serve_stale;
            if age < if is_allowed { ttls.allow } else { ttls.deny } || serve_stale {
                let is_refreshing = self
                    .refreshing_since
                    .is_some_and(|at| elapsed_since(&at) < REFRESH_LOST_AFTER);
                if is_allowed && age >= ttls.refresh_after && !in_backoff && !is_refreshing {
                    self.refreshing_since = Some(now);
                    return CacheLookup::HitAndRefresh(decision.clone());
                }
                return CacheLookup::Hit(decision.clone());
            }
        }
        if in_backoff {
            CacheLookup::Unavailable
        } else {
            CacheLookup::Miss
        }
    }

    /// Records the decision of a review that started at `started_at`.
    pub fn record_decision(&mut self, decision: AccessDecision<T>, started_at: Instant) {
        // Of two concurrent reviews, the one that started later wins.
        if self.is_superseded(started_at) {
            return;
        }
        *self = Self {
            decision: Some((decision, started_at)),
            ..Self::new(self.ttls)
        };
    }

    /// Records the failure of a review that started at `started_at`, and repeats the lookup. Never
    /// requests an immediate retry of the failed review.
    pub fn record_failure(&mut self, started_at: Instant, now: Instant) -> CacheLookup<T> {
        if !self.is_superseded(started_at) {
            self.refreshing_since = None;
            self.failed_at = Some(now);
        }
        self.lookup(now)
    }

    /// Returns whether the cached decision comes from a review that started after `started_at`.
    fn is_superseded(&self, started_at: Instant) -> bool {
        self.decision
            .as_ref()
            .is_some_and(|(_, at)| *at > started_at)
    }
}

/// Returns the cached decision, or obtains one by calling `review`. Returns `None` if the API
/// server is unavailable and no usable decision is cached.
///
/// `review(true)` is a foreground review, for which this function waits. `review(false)` is a
/// background refresh. `review` returns:
///
/// - `Ok(Some(_))`: the API server's decision
/// - `Ok(None)`: the API server did not respond
/// - `Err(_)`: the review was never sent, for example because of a rate limit. Only a foreground
///   review passes this error on.
pub async fn get_or_review<T, E, F>(
    entry: Arc<Mutex<CacheEntry<T>>>,
    review: impl FnOnce(bool) -> F,
) -> Result<Option<AccessDecision<T>>, E>
where
    T: Clone + Send + 'static,
    E: Send + 'static,
    F: Future<Output = Result<Option<AccessDecision<T>>, E>> + Send + 'static,
{
    let mut guard = entry.lock().await;
    let lookup = match guard.lookup(Instant::now()) {
        CacheLookup::Miss => {
            let started_at = Instant::now();
            match review(true).await? {
                Some(decision) => {
                    guard.record_decision(decision.clone(), started_at);
                    CacheLookup::Hit(decision)
                }
                None => guard.record_failure(started_at, Instant::now()),
            }
        }
        CacheLookup::HitAndRefresh(decision) => {
            let (started_at, refresh, entry) = (Instant::now(), review(false), entry.clone());
            tokio::spawn(async move {
                let result = refresh.await;
                let mut guard = entry.lock().await;
                match result {
                    Ok(Some(decision)) => guard.record_decision(decision, started_at),
                    _ => drop(guard.record_failure(started_at, Instant::now())),
                }
            });
            CacheLookup::Hit(decision)
        }
        other => other,
    };
    Ok(match lookup {
        CacheLookup::Hit(decision) | CacheLookup::HitAndRefresh(decision) => Some(decision),
        CacheLookup::Miss | CacheLookup::Unavailable => None,
    })
}

/// A bounded cache of access decisions. An entry's lock is held during a foreground review, so that
/// concurrent requests with the same token cause a single review.
pub struct AccessCache<T = Caller> {
    entries: moka::sync::Cache<[u8; 32], Arc<Mutex<CacheEntry<T>>>>,
    ttls: CacheTtls,
}

impl<T> std::fmt::Debug for AccessCache<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("AccessCache(..)")
    }
}

impl<T: Clone + Send + Sync + 'static> AccessCache<T> {
    #[must_use]
    pub fn new(ttls: CacheTtls) -> Self {
        let entries = moka::sync::Cache::builder()
            .max_capacity(MAX_ENTRIES)
            .time_to_idle(ttls.outage)
            .build();
        Self { entries, ttls }
    }

    /// Returns the entry for the key that consists of `key_parts`, such as a verb and a token.
    /// Creates the entry if necessary.
    #[must_use]
    pub fn entry(&self, key_parts: &[&str]) -> Arc<Mutex<CacheEntry<T>>> {
        let mut hash = Sha256::new();
        for part in key_parts {
            // Length prefixes ensure that different lists never hash the same bytes.
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        let new_entry = || Arc::new(Mutex::new(CacheEntry::new(self.ttls)));
        self.entries.get_with(hash.finalize().into(), new_entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn allowed() -> AccessDecision {
        AccessDecision::Allowed(Caller::service("somebody"))
    }

    fn denied() -> AccessDecision {
        AccessDecision::Denied(Caller::service("somebody"))
    }

    fn cached_decision(lookup: CacheLookup) -> Option<AccessDecision> {
        match lookup {
            CacheLookup::Hit(decision) | CacheLookup::HitAndRefresh(decision) => Some(decision),
            CacheLookup::Miss | CacheLookup::Unavailable => None,
        }
    }

    #[test]
    fn refreshes_allow_decision_once_before_expiry() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut entry = CacheEntry::new(CacheTtls::default());
        assert_eq!(entry.lookup(start), CacheLookup::Miss);
        entry.record_decision(allowed(), start);
        assert_eq!(entry.lookup(at(4)), CacheLookup::Hit(allowed()));
        assert_eq!(entry.lookup(at(5)), CacheLookup::HitAndRefresh(allowed()));
        assert_eq!(
            entry.lookup(at(6)),
            CacheLookup::Hit(allowed()),
            "only one refresh runs at a time"
        );
        entry.record_decision(allowed(), at(5));
        assert_eq!(entry.lookup(at(9)), CacheLookup::Hit(allowed()));
        assert_eq!(
            entry.lookup(at(15)),
            CacheLookup::Miss,
            "an unused decision expires"
        );
        entry.record_decision(denied(), at(15));
        assert_eq!(entry.lookup(at(17)), CacheLookup::Hit(denied()));
        assert_eq!(entry.lookup(at(18)), CacheLookup::Miss);
    }

    #[test]
    fn only_allow_decisions_are_served_stale_during_outage() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut entry = CacheEntry::new(CacheTtls::default());
        entry.record_decision(allowed(), start);
        assert_eq!(entry.lookup(at(10)), CacheLookup::Miss);
        assert_eq!(
            entry.record_failure(at(10), at(13)),
            CacheLookup::Hit(allowed())
        );
        assert_eq!(entry.lookup(at(14)), CacheLookup::Hit(allowed()));
        assert_eq!(
            entry.lookup(at(15)),
            CacheLookup::HitAndRefresh(allowed()),
            "the retry runs in the background"
        );
        assert_eq!(entry.lookup(at(16)), CacheLookup::Hit(allowed()));
        assert_eq!(
            entry.record_failure(at(15), at(18)),
            CacheLookup::Hit(allowed())
        );
        assert_eq!(
            entry.record_failure(at(290), at(299)),
            CacheLookup::Hit(allowed())
        );
        assert_eq!(
            entry.record_failure(at(299), at(300)),
            CacheLookup::Unavailable
        );
        entry.record_decision(denied(), at(400));
        assert_eq!(entry.lookup(at(402)), CacheLookup::Hit(denied()));
        assert_eq!(
            entry.record_failure(at(403), at(403)),
            CacheLookup::Unavailable
        );
        assert_eq!(entry.lookup(at(404)), CacheLookup::Unavailable);
    }

    #[test]
    fn old_failure_does_not_extend_ttl() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut entry = CacheEntry::new(CacheTtls::default());
        entry.record_decision(allowed(), start);
        assert_eq!(
            entry.record_failure(at(6), at(9)),
            CacheLookup::Hit(allowed())
        );
        assert_eq!(entry.lookup(at(18)), CacheLookup::HitAndRefresh(allowed()));
        assert_eq!(entry.lookup(at(19)), CacheLookup::Miss);
    }

    #[test]
    fn later_review_wins() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut entry = CacheEntry::new(CacheTtls::default());
        entry.record_decision(denied(), at(2));
        entry.record_decision(allowed(), at(1));
        assert_eq!(entry.lookup(at(3)), CacheLookup::Hit(denied()));
        assert_eq!(
            entry.record_failure(at(1), at(3)),
            CacheLookup::Hit(denied())
        );
        assert_eq!(
            entry.lookup(at(5)),
            CacheLookup::Miss,
            "no backoff: a later review succeeded"
        );
    }

    proptest! {
        /// For any sequence of events, the cache serves only the latest decision, and only within
        /// its TTL. The outage TTL applies only after a recent failure, and an earlier allow
        /// decision never overrides a denial.
        #[test]
        fn never_serves_decision_beyond_its_ttl(
            events in prop::collection::vec((0u64..60, 0u8..4, 0u64..5), 1..60),
        ) {
            let mut now = Instant::now();
            let mut entry = CacheEntry::new(CacheTtls::default());
            let mut last: Option<(AccessDecision, Instant)> = None;
            let mut failed_at: Option<Instant> = None;
            for (wait, outcome, latency) in events {
                now += Duration::from_secs(wait);
                let lookup = entry.lookup(now);
                let needs_review = matches!(lookup, CacheLookup::Miss | CacheLookup::HitAndRefresh(_));
                if let Some(decision) = cached_decision(lookup) {
                    let (latest, at) = last.clone().unwrap();
                    prop_assert_eq!(&decision, &latest);
                    let is_allowed = matches!(decision, AccessDecision::Allowed(_));
                    let ttl = match failed_at {
                        _ if !is_allowed => DENY_TTL,
                        Some(at) if now - at < ALLOW_TTL => OUTAGE_TTL,
                        _ => ALLOW_TTL,
                    };
                    prop_assert!(now - at < ttl);
                }
                if needs_review {
                    let started_at = now;
                    now += Duration::from_secs(latency);
                    if outcome == 0 {
                        let _ = entry.record_failure(started_at, now);
                        failed_at = Some(now);
                    } else {
                        let decision = [allowed(), denied(), AccessDecision::Unauthenticated][usize::from(outcome - 1)].clone();
                        entry.record_decision(decision.clone(), started_at);
                        last = Some((decision, started_at));
                        failed_at = None;
                    }
                }
            }
        }
    }
}
