//! Failover protocol: the conditions under which a store is guaranteed to get a primary (see
//! "Liveness" in `docs/dev/protocol.md`). The tests hold the protocol to them, and the operator
//! reports which one is not met.

use std::collections::BTreeSet;

use super::types::{Configuration, VoterId};

/// What prevents the election of a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionObstacle {
    NoMajority,
    /// The available instances may lack acknowledged commits.
    CommitsMissing,
    /// No available instance may be the primary.
    NoCandidate,
}

impl<I: VoterId> Configuration<I> {
    /// Returns whether one of the instances in `with_wal` is certain to have every commit that was
    /// acknowledged under this configuration.
    #[must_use]
    pub fn has_every_commit(&self, with_wal: &BTreeSet<I>) -> bool {
        let members = self.sync.members.intersection(with_wal).count();
        with_wal.contains(&self.primary) || self.sync.read_quorum().is_some_and(|n| members >= n)
    }

    /// Returns why the `connected` voters cannot elect a primary, or `None` if they will. Of those,
    /// `with_wal` have a valid WAL position, and `candidates` may be the primary.
    #[must_use]
    pub fn election_obstacle(
        &self,
        connected: &BTreeSet<I>,
        with_wal: &BTreeSet<I>,
        candidates: &BTreeSet<I>,
    ) -> Option<ElectionObstacle> {
        if !self.is_majority(connected) {
            Some(ElectionObstacle::NoMajority)
        } else if !self.has_every_commit(&(with_wal & connected)) {
            Some(ElectionObstacle::CommitsMissing)
        } else if self.voters.is_disjoint(&(candidates & connected)) {
            Some(ElectionObstacle::NoCandidate)
        } else {
            None
        }
    }
}
