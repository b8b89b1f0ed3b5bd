//! Era histories, which record the term that wrote each range of WAL and determine whether one
//! instance can stream from another.
//!
//! Histories are compared by term, never by PostgreSQL timeline ID. Only the newest eras are
//! retained, and one WAL counts as a prefix of another only if the retained eras prove it.

use serde::{Deserialize, Serialize};

use super::types::{Lsn, Term};

/// The number of eras that a history retains. The history must fit in a peer message frame, and is
/// written to disk with every promise. An instance that has missed this many failovers is
/// re-cloned.
pub const KEPT: usize = 128;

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
pub type History = Vec<Era>;

/// How an instance's WAL relates to the WAL of a prospective upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Relation {
    /// The WAL is a prefix of the upstream's, so the instance can stream the rest.
    Prefix,
    /// The WAL contains records that the upstream lacks, or is too old to compare. The instance
    /// must be rewound or re-cloned.
    Diverged,
}

/// Prunes `history` to its newest `limit` eras.
#[must_use]
pub fn newest(mut history: History, most: usize) -> History {
    history.drain(..history.len().saturating_sub(most));
    history
}

/// Returns the eras from which a WAL that ends at `end` contains records. The result is empty if
/// the WAL ends before the oldest retained era.
#[must_use]
pub fn held(history: &[Era], end: Lsn) -> &[Era] {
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
pub fn relation(mine: &[Era], end: Lsn, theirs: &[Era]) -> Relation {
    let held = held(mine, end);
    let Some(oldest) = held.first() else {
        // No held era is known, so only an empty WAL is certain to be a prefix.
        return if end == 0 {
            Relation::Prefix
        } else {
            Relation::Diverged
        };
    };
    let place = |of: &[Era], term: Option<Term>| of.iter().position(|e| Some(e.term) == term);
    let (here, there) = match place(theirs, Some(oldest.term)) {
        Some(there) => (0, there),
        None => match place(held, theirs.first().map(|e| e.term)) {
            Some(here) => (here, 0),
            None => return Relation::Diverged,
        },
    };
    let (mut mine, mut theirs) = (held.iter().skip(here), theirs.iter().skip(there));
    let same = mine.all(|a| {
        theirs
            .next()
            .is_some_and(|b| a.term == b.term && a.start == b.start)
    });
    let fits = theirs.next().is_none_or(|next| end <= next.start);
    if same && fits {
        Relation::Prefix
    } else {
        Relation::Diverged
    }
}

/// Returns the last era that both histories contain. The two WALs are identical until either leaves
/// that era.
#[must_use]
pub fn shared<'a>(mine: &[Era], theirs: &'a [Era]) -> Option<&'a Era> {
    let same = |a: &Era, b: &Era| a.term == b.term && a.start == b.start;
    theirs
        .iter()
        .rfind(|b| mine.iter().rev().any(|a| same(a, b)))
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
    fn copies_are_compared_by_terms_and_not_by_timelines() {
        let old = [era(1, 0)];
        let next = [era(1, 0), era(3, 100)];
        let other = [era(1, 0), era(2, 100)];
        assert_eq!(relation(&old, 100, &next), Relation::Prefix);
        assert_eq!(relation(&old, 101, &next), Relation::Diverged);
        // The era was recorded before any of its WAL was received.
        assert_eq!(relation(&next, 100, &other), Relation::Prefix);
        assert_eq!(relation(&next, 101, &other), Relation::Diverged);
        assert_eq!(relation(&next, 120, &next), Relation::Prefix);
        assert_eq!(relation(&next, 120, &old), Relation::Diverged);
        assert_eq!(relation(&[], 0, &next), Relation::Prefix);
        assert_eq!(relation(&[], 1, &next), Relation::Diverged);
    }

    #[test]
    fn what_is_forgotten_proves_nothing() {
        let all = [era(1, 0), era(3, 100), era(4, 200), era(6, 300)];
        // The WAL ends before the oldest era that the upstream, or the instance itself, retains.
        assert_eq!(relation(&all[..1], 100, &all[1..]), Relation::Diverged);
        assert_eq!(relation(&all[2..], 200, &all), Relation::Diverged);
        assert_eq!(held(&all[2..], 200), &[]);
        // One era in common is enough.
        assert_eq!(relation(&all[..2], 150, &all[1..]), Relation::Prefix);
        assert_eq!(relation(&all[..2], 201, &all[1..]), Relation::Diverged);
        assert_eq!(relation(&all[2..3], 300, &all[1..]), Relation::Prefix);
        // The same term with a different start is a different era.
        assert_eq!(relation(&[era(3, 90)], 95, &all[1..]), Relation::Diverged);
    }

    #[test]
    fn a_node_keeps_the_newest_whatever_it_is_given() {
        use crate::{Durability, Event, Local, Message, Node, Timing};
        let long: History = (0..KEPT as u64 + 900).map(|n| era(n + 1, n * 10)).collect();
        let end = long.last().unwrap().start + 5;
        let mut durable = Node::founding(&1u8, Durability::Required);
        durable.history.clone_from(&long);
        let mut configuration = durable.configuration.clone().unwrap();
        configuration.term = long.len() as Term;
        durable.promised = configuration.term;
        durable.configuration = Some(configuration.clone());
        let mut node = Node::new(2, durable, Timing::new(3_000), 0, 1);
        assert_eq!(node.durable().history, newest(long.clone(), KEPT));
        let _ = node.step(1, Event::Standby { end });
        let message = Message::Heartbeat {
            configuration,
            seq: 1,
            history: long.clone(),
            position: end,
        };
        let _ = node.step(2, Event::Message { from: 1, message });
        assert!(matches!(node.local(), Local::Following { .. }));
        assert_eq!(node.seen_history(), Some(&newest(long, KEPT)));
        assert!(!node.durable().rebuilding, "pruning must not trigger a rebuild");
    }

    /// A tree of WALs that fork at promotions. Each entry holds the index of its parent and the
    /// fork position.
    #[derive(Clone, Debug)]
    struct Forks(Vec<(usize, Lsn)>);

    impl Forks {
        /// Returns the history that ends with the era at index `last`.
        fn history(&self, last: usize) -> History {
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

    fn forks() -> impl Strategy<Value = Forks> {
        prop::collection::vec((any::<prop::sample::Index>(), 1..30u64), 0..12).prop_map(|made| {
            let mut forks = Forks(vec![(0, 0)]);
            for (parent, further) in made {
                let parent = parent.index(forks.0.len());
                let start = forks.0[parent].1 + further;
                forks.0.push((parent, start));
            }
            forks
        })
    }

    /// Returns the term that wrote the byte at `lsn`.
    fn writer(history: &[Era], at: Lsn) -> Option<Term> {
        history.iter().rev().find(|e| e.start <= at).map(|e| e.term)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]
        #[test]
        fn forgetting_never_makes_a_beginning_of_what_is_none(
            forks in forks(),
            one in any::<prop::sample::Index>(), other in any::<prop::sample::Index>(),
            length in 1..120u64, planned in prop::option::of(0..20u64),
            mine_kept in 1..14usize, their_kept in 1..14usize,
        ) {
            let all = forks.0.len();
            let theirs = forks.history(other.index(all));
            let mut mine = forks.history(one.index(all));
            // A WAL can lack the newest eras in its history, and the history can list an era that
            // never began.
            if let Some(beyond) = planned {
                mine.push(era(100, length.max(mine.last().map_or(0, |e| e.start)) + beyond));
            }
            let truth = (0..length).all(|at| writer(&mine, at) == writer(&theirs, at));
            let whole = relation(&mine, length, &theirs);
            prop_assert_eq!(whole == Relation::Prefix, truth);

            let (short, shorter) = (newest(mine.clone(), mine_kept), newest(theirs, their_kept));
            let kept = relation(&short, length, &shorter);
            prop_assert!(kept == Relation::Diverged || truth);
            // Pruning causes no re-clone as long as both histories retain the last held era.
            let last = held(&short, length).last();
            if last.is_some_and(|last| shorter.contains(last)) {
                prop_assert_eq!(kept, whole);
            }
            prop_assert!(held(&mine, length).ends_with(held(&short, length)));
        }
    }
}
