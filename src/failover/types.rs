//! Core types of the failover protocol, with which PostgreSQL instances elect their primary: terms
//! (election numbers), the configuration that the voters agree on, and the synchronous replication
//! quorum with its arithmetic.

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
pub trait VoterId: Clone + Ord + Hash + Debug {}
impl<T: Clone + Ord + Hash + Debug> VoterId for T {}

/// The synchronous replication quorum: `ANY acks (members)` in `synchronous_standby_names`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SyncQuorum<I: VoterId> {
    /// The synchronous standbys.
    pub members: BTreeSet<I>,
    /// The number of members that must confirm a commit. If it exceeds the number of members,
    /// commits block.
    pub acks: usize,
}

impl<I: VoterId> Default for SyncQuorum<I> {
    fn default() -> Self {
        Self {
            members: BTreeSet::new(),
            acks: 0,
        }
    }
}

impl<I: VoterId> SyncQuorum<I> {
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
        let exclusive_members = self.members.difference(&other.members).count();
        self.acks.saturating_sub(exclusive_members) >= other.acks
    }

    /// Returns a quorum that implies both: the stricter one if either implies the other, or else a
    /// conservative `acks` over the union of their members.
    #[must_use]
    pub fn joint_with(&self, other: &Self) -> Self {
        if self.implies(other) {
            return self.clone();
        }
        if other.implies(self) {
            return other.clone();
        }
        let union: BTreeSet<I> = self.members.union(&other.members).cloned().collect();
        let acks_needed = |quorum: &Self| union.len() - quorum.members.len() + quorum.acks;
        Self {
            acks: acks_needed(self).max(acks_needed(other)),
            members: union,
        }
    }

    /// Returns whether confirmations from the `confirmed` standbys satisfy this quorum.
    #[must_use]
    pub fn is_satisfied_by(&self, confirmed: &BTreeSet<I>) -> bool {
        self.members.intersection(confirmed).count() >= self.acks
    }

    /// Returns how many members must vote, if the primary does not, for an election to see every
    /// acknowledged commit. Returns `None` if there are no members, because then only the primary
    /// is certain to have every commit.
    ///
    /// A commit is on at least `acks` members, so any `members − acks + 1` members include one that
    /// has it. With fewer members than `acks`, no commit was acknowledged under this quorum alone,
    /// and all members have the earlier commits, so one member is enough.
    #[must_use]
    pub fn read_quorum(&self) -> Option<usize> {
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
pub struct Configuration<I: VoterId> {
    pub term: Term,
    /// Counts the changes within the term, starting at 1.
    pub version: u64,
    /// The primary of the term, which is also the candidate to which the voters promised the term.
    pub primary: I,
    /// All voters, including the witness.
    pub voters: BTreeSet<I>,
    /// The tie-breaking voter, which has no data.
    pub witness: Option<I>,
    pub sync: SyncQuorum<I>,
    pub durability: Durability,
    /// The instances that the data residency policy permits to become primary.
    pub may_be_primary: BTreeSet<I>,
}

impl<I: VoterId> Configuration<I> {
    /// Returns the key by which configurations are ordered.
    #[must_use]
    pub fn term_version(&self) -> (Term, u64) {
        (self.term, self.version)
    }

    /// Returns whether `ids` contains more than half of the voters.
    #[must_use]
    pub fn is_majority(&self, ids: &BTreeSet<I>) -> bool {
        self.voters.intersection(ids).count() * 2 > self.voters.len()
    }

    /// Returns all voters except the witness.
    pub fn data_voters(&self) -> impl Iterator<Item = &I> {
        self.voters
            .iter()
            .filter(|v| self.witness.as_ref() != Some(*v))
    }

    /// Returns how many confirmations a commit needs: half of the data voters, and at least one.
    /// With `Preferred` durability, the result is capped at `available_members`.
    #[must_use]
    pub fn required_acks(&self, available_members: usize) -> usize {
        let required = (self.data_voters().count() / 2).max(1);
        match self.durability {
            Durability::Required => required,
            Durability::Preferred => required.min(available_members),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn set(ids: &[u8]) -> BTreeSet<u8> {
        ids.iter().copied().collect()
    }

    fn quorum(members: &[u8], acks: usize) -> SyncQuorum<u8> {
        SyncQuorum {
            members: set(members),
            acks,
        }
    }

    #[test]
    fn joint_quorum_is_the_stricter_of_two() {
        let (strict, lenient) = (quorum(&[2], 1), quorum(&[1, 2], 1));
        assert_eq!(strict.joint_with(&lenient), strict);
        assert_eq!(lenient.joint_with(&strict), strict);
        assert_eq!(
            quorum(&[1], 1).joint_with(&quorum(&[2], 1)),
            quorum(&[1, 2], 2)
        );
        assert_eq!(quorum(&[], 0).joint_with(&lenient), lenient);
    }

    #[test]
    fn read_quorum_is_never_zero() {
        assert_eq!(quorum(&[], 0).read_quorum(), None);
        assert_eq!(quorum(&[], 1).read_quorum(), None);
        assert_eq!(quorum(&[1], 2).read_quorum(), Some(1));
        assert_eq!(quorum(&[1, 2], 1).read_quorum(), Some(2));
        assert_eq!(quorum(&[1, 2, 3, 4], 2).read_quorum(), Some(3));
    }

    proptest! {
        #[test]
        fn joint_quorum_implies_both_quorums(
            a in prop::collection::btree_set(0u8..5, 0..5), a_acks in 0usize..4,
            b in prop::collection::btree_set(0u8..5, 0..5), b_acks in 0usize..4,
            confirmed in prop::collection::btree_set(0u8..5, 0..6),
        ) {
            let (a, b) = (SyncQuorum { members: a, acks: a_acks }, SyncQuorum { members: b, acks: b_acks });
            let joint = a.joint_with(&b);
            if joint.is_satisfied_by(&confirmed) {
                prop_assert!(a.is_satisfied_by(&confirmed) && b.is_satisfied_by(&confirmed));
            }
            if a.implies(&b) && a.is_satisfied_by(&confirmed) {
                prop_assert!(b.is_satisfied_by(&confirmed));
            }
        }

        #[test]
        fn read_quorum_intersects_every_write_quorum(
            members in prop::collection::btree_set(0u8..5, 1..5), acks in 0usize..6,
            acked in prop::collection::btree_set(0u8..5, 0..6),
            voted in prop::collection::btree_set(0u8..5, 0..6),
        ) {
            let quorum = SyncQuorum { members, acks };
            let voted: BTreeSet<u8> = voted.intersection(&quorum.members).copied().collect();
            if acks > 0 && quorum.is_satisfied_by(&acked) && voted.len() >= quorum.read_quorum().unwrap() {
                prop_assert!(voted.intersection(&acked).next().is_some());
            }
        }
    }
}
