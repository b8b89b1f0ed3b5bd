//! Rate-limits how many serving stores the operator stops because of residency violations.
//!
//! A controller that relabels every node, or a mistaken policy change, must not take down all
//! databases of a cluster at once. The limit never delays stopping an instance that its store can
//! serve without. This module does no I/O.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

/// The sliding window to which the limit applies.
const WINDOW: SignedDuration = SignedDuration::from_mins(15);

/// Tracks when stores were recently stopped, by store UID.
#[derive(Clone, Debug, Default)]
pub struct Turns {
    /// Stops that this process permitted.
    granted: BTreeMap<String, Timestamp>,
    /// Stops inferred from store statuses, which a previous operator process may have permitted.
    seen: BTreeMap<String, Timestamp>,
}

impl Turns {
    /// Returns whether a store may be stopped now, and if so counts it against the limit. A store
    /// that was already granted a stop within the window is always permitted.
    ///
    /// Within [`WINDOW`], at most `percent` of `store_count` stores (but at least one) are stopped,
    /// and the stops are spaced evenly across the window. A `percent` of 100 disables the limit.
    pub fn take(&mut self, uid: &str, stores: usize, percent: u8, now: Timestamp) -> bool {
        for all in [&mut self.granted, &mut self.seen] {
            all.retain(|_, at| now.duration_since(*at) < WINDOW);
        }
        if self.granted.contains_key(uid) {
            return true;
        }
        let others: BTreeMap<&String, &Timestamp> = self
            .seen
            .iter()
            .chain(&self.granted)
            .filter(|(other, _)| *other != uid)
            .collect();
        let most = (stores * usize::from(percent) / 100).max(1);
        let pace = WINDOW / i32::try_from(most).unwrap_or(i32::MAX);
        let last = others.values().max();
        let free = percent >= 100
            || (others.len() < most && last.is_none_or(|last| now.duration_since(**last) >= pace));
        if free {
            self.grant(uid, now);
        }
        free
    }

    /// Records a stop unconditionally, even if it exceeds the limit.
    pub fn grant(&mut self, uid: &str, at: Timestamp) {
        self.granted.insert(uid.to_owned(), at);
    }

    /// Records that a store is down with a residency violation. This counts against other stores,
    /// but does not grant the store itself a stop.
    pub fn see(&mut self, uid: &str, at: Timestamp) {
        self.seen.insert(uid.to_owned(), at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn of_few_stores_one_is_stopped_within_a_quarter_of_an_hour() {
        let mut turns = Turns::default();
        let at = |minutes| Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minutes);
        assert!(turns.take("a", 3, 10, at(0)));
        assert!(turns.take("a", 3, 10, at(1)), "a granted stop stays granted");
        assert!(!turns.take("b", 3, 10, at(14)));
        assert!(turns.take("b", 3, 10, at(15)));
        assert!(turns.take("c", 3, 100, at(15)), "100 percent disables the limit");
        turns.grant("d", at(16));
        assert!(
            !turns.take("e", 3, 10, at(30)),
            "a manually confirmed stop counts against the limit"
        );
        let mut next = Turns::default();
        next.see("a", at(0));
        assert!(!next.take("b", 3, 10, at(1)), "the previous operator process already stopped a store");
        assert!(next.take("a", 3, 10, at(1)), "the store does not count against itself");
    }

    proptest! {
        /// For any sequence of requests, no window contains stops of more than 10% of the stores
        /// (or one store, if that is more).
        #[test]
        fn no_quarter_of_an_hour_sees_more_than_a_tenth(
            stores in 1..200usize,
            asked in proptest::collection::vec((0..200usize, 0..60i64), 1..300),
        ) {
            let mut turns = Turns::default();
            let mut now = Timestamp::UNIX_EPOCH;
            let mut stopped: BTreeMap<usize, Timestamp> = BTreeMap::new();
            for (store, seconds) in asked {
                now += SignedDuration::from_secs(seconds);
                stopped.retain(|_, at| now.duration_since(*at) < WINDOW);
                if turns.take(&store.to_string(), stores, 10, now) {
                    stopped.entry(store).or_insert(now);
                }
                prop_assert!(stopped.len() <= (stores / 10).max(1));
            }
        }
    }
}
