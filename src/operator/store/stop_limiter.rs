//! Rate-limits how many serving stores the operator stops for being in a region that their
//! `ResidencyPolicy` forbids.
//!
//! A controller that relabels every node, or a mistaken policy change, must not take down all
//! databases of a cluster at once. The limit applies only to stops that cause an outage. If the
//! store keeps serving, stopping an instance is not rate-limited.
//!
//! A namespace's users can cause stops of their own stores, so namespaces take turns: one namespace
//! delays another by at most one stop. This module does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

/// The sliding window to which the limit applies.
const WINDOW: SignedDuration = SignedDuration::from_mins(15);

/// Whether stopping a store is subject to the operator's rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopMode {
    /// The stop waits until the rate limit allows it.
    RateLimited,
    /// A user has confirmed the stop, which bypasses the rate limit.
    Immediate,
}

/// How often a store whose stop is deferred asks again.
pub const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How long a namespace keeps its turn without asking again.
const TURN_EXPIRY: SignedDuration = SignedDuration::from_mins(2);
/// How long a stop counts when the next turn is decided.
const TURN_HISTORY: SignedDuration = SignedDuration::from_hours(24 * 30);

/// Identifies a store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoreId {
    pub namespace: String,
    pub uid: String,
}

/// Tracks when stores were recently stopped.
#[derive(Clone, Debug, Default)]
pub struct StopLimiter {
    /// Stops that this process permitted.
    granted: BTreeMap<StoreId, (Timestamp, StopMode)>,
    /// Stops that a previous operator process may have permitted.
    inherited: BTreeMap<StoreId, Timestamp>,
    /// By namespace: when it last used the limit.
    last_turns: BTreeMap<String, Timestamp>,
    /// By namespace: when it was last refused.
    waiting: BTreeMap<String, Timestamp>,
}

impl StopLimiter {
    /// Starts with the stops that the stores' statuses show. They use up the limit for other stores,
    /// but do not permit stopping the same store.
    pub fn new(stopped: impl IntoIterator<Item = (StoreId, Timestamp)>, now: Timestamp) -> Self {
        let inherited = stopped.into_iter().map(|(store, at)| (store, at.min(now)));
        let inherited = BTreeMap::from_iter(inherited);
        let last_turns = inherited
            .iter()
            .map(|(store, at)| (store.namespace.clone(), *at));
        Self {
            last_turns: last_turns.collect(),
            inherited,
            ..Self::default()
        }
    }

    /// Returns whether a store may be stopped now, and if so counts it against the limit. A store
    /// that was already granted a stop within the window is always permitted.
    ///
    /// Within `WINDOW`, at most `percent` of `store_count` stores (but at least one) are stopped,
    /// and the stops are spaced evenly across the window. A `percent` of 100 disables the limit.
    pub fn try_acquire(
        &mut self,
        store: &StoreId,
        store_count: usize,
        percent: u8,
        now: Timestamp,
    ) -> bool {
        self.granted
            .retain(|_, (at, _)| now.duration_since(*at) < WINDOW);
        for (times, expiry) in [
            (&mut self.last_turns, TURN_HISTORY),
            (&mut self.waiting, TURN_EXPIRY),
        ] {
            times.retain(|_, at| now.duration_since(*at) < expiry);
        }
        self.inherited
            .retain(|_, at| now.duration_since(*at) < WINDOW);
        if self.granted.contains_key(store) {
            return true;
        }
        let granted = self.granted.iter().filter(|(other, (_, mode))| {
            *mode == StopMode::RateLimited || other.namespace == store.namespace
        });
        let others = self
            .inherited
            .iter()
            .chain(granted.map(|(other, (at, _))| (other, at)));
        let others = BTreeMap::from_iter(others.filter(|(other, _)| *other != store));
        let max_stops = (store_count * usize::from(percent) / 100).max(1);
        let min_spacing = WINDOW / i32::try_from(max_stops).unwrap_or(i32::MAX);
        let last = others.values().max();
        let own_turn = self.last_turns.get(&store.namespace);
        let allowed = percent >= 100
            || (others.len() < max_stops
                && last.is_none_or(|last| now.duration_since(**last) >= min_spacing)
                && self
                    .waiting
                    .keys()
                    .all(|other| self.last_turns.get(other) >= own_turn));
        if allowed {
            self.granted
                .insert(store.clone(), (now, StopMode::RateLimited));
            self.last_turns.insert(store.namespace.clone(), now);
            self.waiting.remove(&store.namespace);
        } else {
            self.waiting.insert(store.namespace.clone(), now);
        }
        allowed
    }

    /// Records a stop that a user has confirmed. It counts only in the store's own namespace.
    pub fn record_confirmed(&mut self, store: StoreId, at: Timestamp) {
        // It makes the namespace wait, during which the namespace must not hold the turn.
        let turn = self.last_turns.entry(store.namespace.clone()).or_insert(at);
        *turn = at.max(*turn);
        self.granted
            .entry(store)
            .or_insert((at, StopMode::Immediate));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn id(namespace: &str, uid: &str) -> StoreId {
        let (namespace, uid) = (namespace.to_owned(), uid.to_owned());
        StoreId { namespace, uid }
    }

    fn at(minutes: i64) -> Timestamp {
        Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minutes)
    }

    #[test]
    fn one_namespace_delays_another_by_at_most_one_stop() {
        let victim = id("b", "victim");
        let mut limiter = StopLimiter::new([(id("a", "forged"), at(100_000))], at(0));
        let stopped_at = (0..60).find(|minute| {
            limiter.record_confirmed(id("a", &format!("confirmed-{minute}")), at(*minute));
            limiter.try_acquire(&victim, 3, 10, at(*minute))
        });
        assert_eq!(stopped_at, Some(15));
        let mut limiter = StopLimiter::default();
        let stopped_at = (0..60).find(|minute| {
            limiter.try_acquire(&id("a", &minute.to_string()), 3, 10, at(*minute));
            limiter.try_acquire(&victim, 3, 10, at(*minute))
        });
        assert_eq!(stopped_at, Some(15));
    }

    #[test]
    fn small_cluster_allows_one_stop_per_window() {
        let mut limiter = StopLimiter::default();
        assert!(limiter.try_acquire(&id("n", "a"), 3, 10, at(0)));
        assert!(
            limiter.try_acquire(&id("n", "a"), 3, 10, at(1)),
            "a granted stop stays granted"
        );
        assert!(!limiter.try_acquire(&id("n", "b"), 3, 10, at(14)));
        assert!(limiter.try_acquire(&id("n", "b"), 3, 10, at(15)));
        assert!(
            limiter.try_acquire(&id("n", "c"), 3, 100, at(15)),
            "100 percent disables the limit"
        );
        limiter.record_confirmed(id("n", "d"), at(16));
        assert!(
            !limiter.try_acquire(&id("n", "e"), 3, 10, at(30)),
            "a manually confirmed stop counts against the limit"
        );
        let mut restarted = StopLimiter::new([(id("n", "a"), at(0))], at(1));
        assert!(
            !restarted.try_acquire(&id("n", "b"), 3, 10, at(1)),
            "the previous operator process already stopped a store"
        );
        assert!(
            restarted.try_acquire(&id("n", "a"), 3, 10, at(1)),
            "the store does not count against itself"
        );
    }

    proptest! {
        /// For any sequence of requests, no window contains stops of more than 10% of the stores
        /// (or one store, if that is more).
        #[test]
        fn never_stops_more_than_ten_percent_per_window(
            stores in 1..200usize,
            requests in proptest::collection::vec((0..200usize, 0..60i64), 1..300),
        ) {
            let mut limiter = StopLimiter::default();
            let mut now = Timestamp::UNIX_EPOCH;
            let mut stopped: BTreeMap<usize, Timestamp> = BTreeMap::new();
            for (store, seconds) in requests {
                now += SignedDuration::from_secs(seconds);
                stopped.retain(|_, at| now.duration_since(*at) < WINDOW);
                if limiter.try_acquire(&id(&(store % 3).to_string(), &store.to_string()), stores, 10, now) {
                    stopped.entry(store).or_insert(now);
                }
                prop_assert!(stopped.len() <= (stores / 10).max(1));
            }
        }
    }
}
