//! Core protocol types: terms, configurations, the synchronous quorum and quorum arithmetic.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::hash::Hash;

use serde::{Deserialize, Serialize};

/// Milliseconds on a monotonic clock that includes system suspend (`CLOCK_BOOTTIME`).
pub type Millis = u64;
/// The number of an election. Terms only increase.
pub type Term = u64;
/// A byte position in the write-ahead log.
pub type Lsn = u64;

/// The identity of a voter, which is tied to its volume. The instance manager uses `NAME/VOLUME`,
/// and the model checker and the simulation use small integers.
pub trait Id: Clone + Ord + Hash + Debug {}
impl<T: Clone + Ord + Hash + Debug> Id for T {}

/// The synchronous replication quorum: `ANY acks (members)` in `synchronous_standby_names`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rule<I: Id> {
    /// The synchronous standbys.
    pub members: BTreeSet<I>,
    /// The number of members that must confirm a commit. If it exceeds the number of members,
    /// commits block.
    pub acks: usize,
}

impl<I: Id> Default for Rule<I> {
    fn default() -> Self {
        Self {
            members: BTreeSet::new(),
            acks: 0,
        }
    }
}

impl<I: Id> Rule<I> {
    /// Returns whether every set of confirmations that satisfies this quorum also satisfies
    /// `other`.
    #[must_use]
    pub fn implies(&self, other: &Self) -> bool {
        if self.acks > self.members.len() {
            // This quorum cannot be satisfied.
            return true;
        }
        // In the worst case, the confirmations come first from standbys that are not members of
        // `other`.
        let outside = self.members.difference(&other.members).count();
        self.acks.saturating_sub(outside) >= other.acks
    }

    /// Returns a quorum that implies both: the stricter one if either implies the other, or else a
    /// conservative `acks` over the union of their members.
    #[must_use]
    pub fn joint(&self, other: &Self) -> Self {
        if self.implies(other) {
            return self.clone();
        }
        if other.implies(self) {
            return other.clone();
        }
        let union: BTreeSet<I> = self.members.union(&other.members).cloned().collect();
        let need = |rule: &Self| union.len() - rule.members.len() + rule.acks;
        Self {
            acks: need(self).max(need(other)),
            members: union,
        }
    }

    /// Returns whether confirmations from the `confirmed` standbys satisfy this quorum.
    #[must_use]
    pub fn satisfied(&self, by: &BTreeSet<I>) -> bool {
        self.members.intersection(by).count() >= self.acks
    }

    /// Returns how many members must vote, if the primary does not, for an election to see every
    /// acknowledged commit. Returns `None` if there are no members, because then only the primary
    /// is certain to have every commit.
    ///
    /// A commit is on at least `acks` members, so any `members − acks + 1` members include one that
    /// has it. With fewer members than `acks`, no commit was acknowledged under this quorum alone,
    /// and all members have the earlier commits, so one member is enough.
    #[must_use]
    pub fn quorum(&self) -> Option<usize> {
        (!self.members.is_empty())
            .then(|| (self.members.len() + 1).saturating_sub(self.acks).max(1))
    }
}

/// Whether commits block when too few standbys are available.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Durability {
    /// Commits block until enough standbys confirm them.
    #[default]
    Required,
    /// Commits wait only for the standbys that are available.
    Preferred,
}

/// The record that the voters agree on. Configurations are ordered by (term, version).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Configuration<I: Id> {
    pub term: Term,
    /// Counts the changes within the term, starting at 1.
    pub version: u64,
    /// The primary of the term, which is also the candidate to which the voters promised the term.
    pub primary: I,
    /// All voters, including the witness.
    pub voters: BTreeSet<I>,
    /// The tie-breaking voter, which has no data.
    pub witness: Option<I>,
    pub sync: Rule<I>,
    pub durability: Durability,
    /// The instances that the residency policy permits to become primary.
    pub may_be_primary: BTreeSet<I>,
}

impl<I: Id> Configuration<I> {
    /// Returns the key by which configurations are ordered.
    #[must_use]
    pub fn at(&self) -> (Term, u64) {
        (self.term, self.version)
    }

    /// Returns whether `ids` contains more than half of the voters.
    #[must_use]
    pub fn majority(&self, of: &BTreeSet<I>) -> bool {
        self.voters.intersection(of).count() * 2 > self.voters.len()
    }

    /// Returns all voters except the witness.
    pub fn copies(&self) -> impl Iterator<Item = &I> {
        self.voters
            .iter()
            .filter(|v| self.witness.as_ref() != Some(*v))
    }

    /// Returns how many confirmations a commit needs: half of the data voters, and at least one.
    /// With `Preferred` durability, the result is capped at `available_members`.
    #[must_use]
    pub fn acks(&self, members: usize) -> usize {
        let wanted = (self.copies().count() / 2).max(1);
        match self.durability {
            Durability::Required => wanted,
            Durability::Preferred => wanted.min(members),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn set(of: &[u8]) -> BTreeSet<u8> {
        of.iter().copied().collect()
    }

    fn rule(members: &[u8], acks: usize) -> Rule<u8> {
        Rule {
            members: set(members),
            acks,
        }
    }

    #[test]
    fn joint_rules_prefer_the_stricter_one() {
        let (one, both) = (rule(&[2], 1), rule(&[1, 2], 1));
        assert_eq!(one.joint(&both), one);
        assert_eq!(both.joint(&one), one);
        assert_eq!(rule(&[1], 1).joint(&rule(&[2], 1)), rule(&[1, 2], 2));
        assert_eq!(rule(&[], 0).joint(&both), both);
    }

    #[test]
    fn fewer_members_than_acknowledgements_never_count_as_none_needed() {
        assert_eq!(rule(&[], 0).quorum(), None);
        assert_eq!(rule(&[], 1).quorum(), None);
        assert_eq!(rule(&[1], 2).quorum(), Some(1));
        assert_eq!(rule(&[1, 2], 1).quorum(), Some(2));
        assert_eq!(rule(&[1, 2, 3, 4], 2).quorum(), Some(3));
    }

    proptest! {
        #[test]
        fn whatever_satisfies_the_joint_rule_satisfies_both(
            a in prop::collection::btree_set(0u8..5, 0..5), an in 0usize..4,
            b in prop::collection::btree_set(0u8..5, 0..5), bn in 0usize..4,
            by in prop::collection::btree_set(0u8..5, 0..6),
        ) {
            let (a, b) = (Rule { members: a, acks: an }, Rule { members: b, acks: bn });
            let joint = a.joint(&b);
            if joint.satisfied(&by) {
                prop_assert!(a.satisfied(&by) && b.satisfied(&by));
            }
            if a.implies(&b) && a.satisfied(&by) {
                prop_assert!(b.satisfied(&by));
            }
        }

        #[test]
        fn a_quorum_of_members_meets_every_acknowledgement(
            members in prop::collection::btree_set(0u8..5, 1..5), acks in 0usize..6,
            acked in prop::collection::btree_set(0u8..5, 0..6),
            heard in prop::collection::btree_set(0u8..5, 0..6),
        ) {
            let rule = Rule { members, acks };
            let heard: BTreeSet<u8> = heard.intersection(&rule.members).copied().collect();
            if acks > 0 && rule.satisfied(&acked) && heard.len() >= rule.quorum().unwrap() {
                prop_assert!(heard.intersection(&acked).next().is_some());
            }
        }
    }
}
