//! Rate-limits how many serving stores (PostgreSQL clusters) the operator stops for being in a
//! region that their `ResidencyPolicy` forbids.
//!
//! A controller that relabels every node, or a mistaken policy change, must not take down all
//! databases of a cluster at once. The limit applies only to stops that cause an outage. If the
//! store keeps serving, stopping an instance is not rate-limited. This module does no I/O.

use std::collections::BTreeMap;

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

/// Tracks when stores were recently stopped, by store UID.
#[derive(Clone, Debug, Default)]
pub struct StopLimiter {
    /// Stops that this process permitted.
    granted: BTreeMap<String, Timestamp>,
    /// Stops inferred from store statuses, which a previous operator process may have permitted.
    observed: BTreeMap<String, Timestamp>,
}

impl StopLimiter {
    /// Returns whether a store may be stopped now, and if so counts it against the limit. A store
    /// that was already granted a stop within the window is always permitted.
    ///
    /// Within `WINDOW`, at most `percent` of `store_count` stores (but at least one) are stopped,
    /// and the stops are spaced evenly across the window. A `percent` of 100 disables the limit.
    pub fn try_acquire(
        &mut self,
        uid: &str,
        store_count: usize,
        percent: u8,
        now: Timestamp,
    ) -> bool {
        for stops in [&mut self.granted, &mut self.observed] {
            stops.retain(|_, at| now.duration_since(*at) < WINDOW);
        }
        if self.granted.contains_key(uid) {
            return true;
        }
        let others: BTreeMap<&String, &Timestamp> = self
            .observed
            .iter()
            .chain(&self.granted)
            .filter(|(other, _)| *other != uid)
            .collect();
        let max_stops = (store_count * usize::from(percent) / 100).max(1);
        let min_spacing = WINDOW / i32::try_from(max_stops).unwrap_or(i32::MAX);
        let last = others.values().max();
        let allowed = percent >= 100
            || (others.len() < max_stops
                && last.is_none_or(|last| now.duration_since(**last) >= min_spacing));
        if allowed {
            self.grant(uid, now);
        }
        allowed
    }

    /// Records a stop unconditionally, even if it exceeds the limit.
    pub fn grant(&mut self, uid: &str, at: Timestamp) {
        self.granted.insert(uid.to_owned(), at);
    }

    /// Records that a store's status shows it as down with a residency violation. This uses up the
    /// limit for other stores. Unlike `grant`, it does not permit stopping this store.
    pub fn record_observed(&mut self, uid: &str, at: Timestamp) {
        self.observed.insert(uid.to_owned(), at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn small_cluster_allows_one_stop_per_window() {
        let mut limiter = StopLimiter::default();
        let at = |minutes| Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minutes);
        assert!(limiter.try_acquire("a", 3, 10, at(0)));
        assert!(
            limiter.try_acquire("a", 3, 10, at(1)),
            "a granted stop stays granted"
        );
        assert!(!limiter.try_acquire("b", 3, 10, at(14)));
        assert!(limiter.try_acquire("b", 3, 10, at(15)));
        assert!(
            limiter.try_acquire("c", 3, 100, at(15)),
            "100 percent disables the limit"
        );
        limiter.grant("d", at(16));
        assert!(
            !limiter.try_acquire("e", 3, 10, at(30)),
            "a manually confirmed stop counts against the limit"
        );
        let mut restarted = StopLimiter::default();
        restarted.record_observed("a", at(0));
        assert!(
            !restarted.try_acquire("b", 3, 10, at(1)),
            "the previous operator process already stopped a store"
        );
        assert!(
            restarted.try_acquire("a", 3, 10, at(1)),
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
                if limiter.try_acquire(&store.to_string(), stores, 10, now) {
                    stopped.entry(store).or_insert(now);
                }
                prop_assert!(stopped.len() <= (stores / 10).max(1));
            }
        }
    }
}
