//! Failover protocol: determines whether one PostgreSQL instance can stream WAL from another, or
//! has diverged from it.
//!
//! An *era* is the WAL range written by the primary of one *term* (an election number, as in Raft).
//! An instance's *history* is the list of its eras.
//!
//! Histories are compared by term, never by PostgreSQL timeline ID. Only the newest eras are
//! retained, and one WAL counts as a prefix of another only if the retained eras prove it.

use serde::{Deserialize, Serialize};

use super::types::{Lsn, Term};

/// The number of eras that a history retains. The history must fit in a peer message frame, and is
/// written to disk with every promise. An instance that has missed this many failovers is
/// re-cloned.
pub const MAX_ERAS: usize = 128;

/// The WAL range that the primary of `term` wrote, beginning at `start`. A term has one primary,
/// which is promoted once, so two histories that contain the same era agree on all WAL before it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Era {
    pub term: Term,
    /// The PostgreSQL timeline ID, or 0 until it is known. Helps to choose between a rewind and a
    /// re-clone, and is not used to compare histories.
    pub timeline: u32,
    /// The position at which this era forked from the previous one.
    pub start: Lsn,
}

/// The eras of an instance's WAL, oldest first.
///
/// The history is persisted *before* streaming begins, so that an instance never holds WAL without
/// its era. It can therefore list an era of which nothing has been received yet (see
/// [`held_eras`]). If the first era does not start at 0, older eras have been pruned.
pub type EraHistory = Vec<Era>;

/// How an instance's WAL relates to the WAL of a prospective upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WalRelation {
    /// The WAL is a prefix of the upstream's, so the instance can stream the rest.
    Prefix,
    /// The WAL contains records that the upstream lacks, or is too old to compare. The instance
    /// must be rewound or re-cloned.
    Diverged,
}

/// Prunes `history` to its newest `limit` eras.
#[must_use]
pub fn newest_eras(mut history: EraHistory, limit: usize) -> EraHistory {
    history.drain(..history.len().saturating_sub(limit));
    history
}

/// Returns the eras from which a WAL that ends at `end` contains records. The result is empty if
/// the WAL ends before the oldest retained era.
#[must_use]
pub fn held_eras(history: &[Era], end: Lsn) -> &[Era] {
    // An era begins with its own first record, so an era that starts at `end` is not held. The
    // initial era is always held.
    let count = history
        .iter()
        .enumerate()
        .take_while(|(n, era)| era.start < end || (*n == 0 && era.start == 0))
        .count();
    history.get(..count).unwrap_or(&[])
}

/// Compares a WAL that has the history `local` and ends at `end` with the history `upstream`.
///
/// The caller must check the upstream's end position: a WAL can be a prefix according to the
/// histories and still be longer than the upstream's.
///
/// Either history may have been pruned. They must agree from the first era that both contain.
/// Without a common era, the WAL counts as diverged.
#[must_use]
pub fn compare_wal(local: &[Era], end: Lsn, upstream: &[Era]) -> WalRelation {
    let held = held_eras(local, end);
    let Some(oldest) = held.first() else {
        // No held era is known, so only an empty WAL is certain to be a prefix.
        return if end == 0 {
            WalRelation::Prefix
        } else {
            WalRelation::Diverged
        };
    };
    let index_of =
        |eras: &[Era], term: Option<Term>| eras.iter().position(|e| Some(e.term) == term);
    let (local_index, upstream_index) = match index_of(upstream, Some(oldest.term)) {
        Some(upstream_index) => (0, upstream_index),
        None => match index_of(held, upstream.first().map(|e| e.term)) {
            Some(local_index) => (local_index, 0),
            None => return WalRelation::Diverged,
        },
    };
    let (mut local, mut upstream) = (
        held.iter().skip(local_index),
        upstream.iter().skip(upstream_index),
    );
    let eras_match = local.all(|a| {
        upstream
            .next()
            .is_some_and(|b| a.term == b.term && a.start == b.start)
    });
    let ends_before_fork = upstream.next().is_none_or(|next| end <= next.start);
    if eras_match && ends_before_fork {
        WalRelation::Prefix
    } else {
        WalRelation::Diverged
    }
}

/// Returns the last era that both histories contain. The two WALs are identical until either leaves
/// that era.
#[must_use]
pub fn last_common_era<'a>(local: &[Era], upstream: &'a [Era]) -> Option<&'a Era> {
    let same = |a: &Era, b: &Era| a.term == b.term && a.start == b.start;
    upstream
        .iter()
        .rfind(|b| local.iter().rev().any(|a| same(a, b)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn era(term: Term, start: Lsn) -> Era {
        Era {
            term,
            timeline: 1,
            start,
        }
    }

    #[test]
    fn compares_by_term_instead_of_timeline() {
        let old = [era(1, 0)];
        let next = [era(1, 0), era(3, 100)];
        let other = [era(1, 0), era(2, 100)];
        assert_eq!(compare_wal(&old, 100, &next), WalRelation::Prefix);
        assert_eq!(compare_wal(&old, 101, &next), WalRelation::Diverged);
        // The era was recorded before any of its WAL was received.
        assert_eq!(compare_wal(&next, 100, &other), WalRelation::Prefix);
        assert_eq!(compare_wal(&next, 101, &other), WalRelation::Diverged);
        assert_eq!(compare_wal(&next, 120, &next), WalRelation::Prefix);
        assert_eq!(compare_wal(&next, 120, &old), WalRelation::Diverged);
        assert_eq!(compare_wal(&[], 0, &next), WalRelation::Prefix);
        assert_eq!(compare_wal(&[], 1, &next), WalRelation::Diverged);
    }

    #[test]
    fn pruned_eras_do_not_prove_a_prefix() {
        let all = [era(1, 0), era(3, 100), era(4, 200), era(6, 300)];
        // The WAL ends before the oldest era that the upstream, or the instance itself, retains.
        assert_eq!(
            compare_wal(&all[..1], 100, &all[1..]),
            WalRelation::Diverged
        );
        assert_eq!(compare_wal(&all[2..], 200, &all), WalRelation::Diverged);
        assert_eq!(held_eras(&all[2..], 200), &[]);
        // One era in common is enough.
        assert_eq!(compare_wal(&all[..2], 150, &all[1..]), WalRelation::Prefix);
        assert_eq!(
            compare_wal(&all[..2], 201, &all[1..]),
            WalRelation::Diverged
        );
        assert_eq!(compare_wal(&all[2..3], 300, &all[1..]), WalRelation::Prefix);
        // The same term with a different start is a different era.
        assert_eq!(
            compare_wal(&[era(3, 90)], 95, &all[1..]),
            WalRelation::Diverged
        );
    }

    #[test]
    fn node_prunes_loaded_and_received_histories() {
        use crate::{Durability, Event, LocalState, Message, Node, Timing};
        let long: EraHistory = (0..MAX_ERAS as u64 + 900)
            .map(|n| era(n + 1, n * 10))
            .collect();
        let end = long.last().unwrap().start + 5;
        let mut persistent = Node::bootstrap_state(&1u8, Durability::Required);
        persistent.history.clone_from(&long);
        let mut configuration = persistent.configuration.clone().unwrap();
        configuration.term = long.len() as Term;
        persistent.promised = configuration.term;
        persistent.configuration = Some(configuration.clone());
        let mut node = Node::new(2, persistent, Timing::new(3_000), 0, 1);
        assert_eq!(
            node.persistent_state().history,
            newest_eras(long.clone(), MAX_ERAS)
        );
        let _ = node.step(1, Event::StandbyStarted { end });
        let message = Message::Heartbeat {
            configuration,
            seq: 1,
            history: newest_eras(long.clone(), MAX_ERAS),
            position: end,
        };
        let _ = node.step(2, Event::Message { from: 1, message });
        assert!(matches!(node.local_state(), LocalState::Following { .. }));
        assert_eq!(node.primary_history(), Some(&newest_eras(long, MAX_ERAS)));
        assert!(
            !node.persistent_state().rebuilding,
            "pruning must not trigger a rebuild"
        );
    }

    /// A tree of WALs that fork at promotions. Each entry holds the index of its parent and the
    /// fork position.
    #[derive(Clone, Debug)]
    struct ForkTree(Vec<(usize, Lsn)>);

    impl ForkTree {
        /// Returns the history that ends with the era at index `last`.
        fn history(&self, last: usize) -> EraHistory {
            let (parent, start) = self.0[last];
            let mut history = if last == 0 {
                Vec::new()
            } else {
                self.history(parent)
            };
            history.push(era(last as Term + 1, start));
            history
        }
    }

    fn arbitrary_fork_tree() -> impl Strategy<Value = ForkTree> {
        prop::collection::vec((any::<prop::sample::Index>(), 1..30u64), 0..12).prop_map(
            |branches| {
                let mut forks = ForkTree(vec![(0, 0)]);
                for (parent, offset) in branches {
                    let parent = parent.index(forks.0.len());
                    let start = forks.0[parent].1 + offset;
                    forks.0.push((parent, start));
                }
                forks
            },
        )
    }

    /// Returns the term that wrote the byte at `lsn`.
    fn term_at(history: &[Era], lsn: Lsn) -> Option<Term> {
        history
            .iter()
            .rev()
            .find(|e| e.start <= lsn)
            .map(|e| e.term)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]
        #[test]
        fn pruning_never_turns_divergence_into_prefix(
            forks in arbitrary_fork_tree(),
            local_index in any::<prop::sample::Index>(), upstream_index in any::<prop::sample::Index>(),
            length in 1..120u64, planned in prop::option::of(0..20u64),
            local_limit in 1..14usize, upstream_limit in 1..14usize,
        ) {
            let fork_count = forks.0.len();
            let upstream = forks.history(upstream_index.index(fork_count));
            let mut local = forks.history(local_index.index(fork_count));
            // A WAL can lack the newest eras in its history, and the history can list an era that
            // never began.
            if let Some(offset) = planned {
                local.push(era(100, length.max(local.last().map_or(0, |e| e.start)) + offset));
            }
            let is_prefix = (0..length).all(|lsn| term_at(&local, lsn) == term_at(&upstream, lsn));
            let unpruned_result = compare_wal(&local, length, &upstream);
            prop_assert_eq!(unpruned_result == WalRelation::Prefix, is_prefix);

            let (pruned_local, pruned_upstream) = (newest_eras(local.clone(), local_limit), newest_eras(upstream, upstream_limit));
            let pruned_result = compare_wal(&pruned_local, length, &pruned_upstream);
            prop_assert!(pruned_result == WalRelation::Diverged || is_prefix);
            // Pruning causes no re-clone as long as both histories retain the last held era.
            let last = held_eras(&pruned_local, length).last();
            if last.is_some_and(|last| pruned_upstream.contains(last)) {
                prop_assert_eq!(pruned_result, unpruned_result);
            }
            prop_assert!(held_eras(&local, length).ends_with(held_eras(&pruned_local, length)));
        }
    }
}
