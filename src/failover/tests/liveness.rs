//! The liveness check of the simulation. After the faults, some instances stay lost, and the others
//! must get a primary if they meet the conditions in [`crate::Configuration::election_obstacle`].

use std::collections::BTreeSet;

use super::postgres::SimId;
use super::world::{InstanceSlot, WITNESS_SLOT, World};
use crate::node::DetachReason;
use crate::{Configuration, ElectionObstacle, Millis, Node, VoterId};

impl World {
    /// Ends all faults, but cuts some instances off until [`World::repair`], and may change the
    /// policy a last time.
    pub fn stabilize(&mut self) {
        for i in (0..self.slots.len()).chain([WITNESS_SLOT]) {
            let is_primary = self.slots.get(i).is_some_and(|s| s.pg.is_primary());
            if self.rng.one_in(if is_primary { 2 } else { 6 }) {
                self.lost.insert(i);
            }
        }
        if self.clusters.is_none() && self.rng.one_in(2) {
            self.change_policy();
        }
        let (lost, permitted) = (self.lost.clone(), self.desired.may_be_primary.clone());
        self.log(|| format!("--- stable without {lost:?}, permitted {permitted:?}"));
        self.end_faults();
    }

    fn connected_slots(&self) -> impl Iterator<Item = &InstanceSlot> {
        let slots = self.slots.iter().enumerate();
        slots
            .filter(|(i, _)| !self.lost.contains(i))
            .map(|(_, slot)| slot)
    }

    fn newest_configuration(&self) -> Option<&Configuration<SimId>> {
        let witness = self
            .witness
            .iter()
            .filter(|_| !self.lost.contains(&WITNESS_SLOT));
        self.connected_slots()
            .filter_map(|slot| slot.node.as_ref()?.accepted_or_accepting())
            .chain(witness.filter_map(|(witness, _)| witness.configuration.as_ref()))
            .max_by_key(|config| config.term_version())
    }

    /// Returns why the connected instances need not elect a primary.
    pub fn election_obstacle(&self) -> Option<ElectionObstacle> {
        let Some(config) = self.newest_configuration() else {
            return Some(ElectionObstacle::NoMajority);
        };
        let mut connected: BTreeSet<SimId> = self.connected_slots().map(|slot| slot.id).collect();
        connected.extend(
            self.desired
                .witness
                .filter(|_| !self.lost.contains(&WITNESS_SLOT)),
        );
        let with_wal = self.connected_slots().filter(|slot| slot.has_valid_wal());
        let with_wal = with_wal.map(|slot| slot.id).collect();
        config.election_obstacle(&connected, &with_wal, &self.desired.may_be_primary)
    }

    /// Returns whether the primary has removed a needed voter before it could notice the losses at
    /// `lost_at`. The result is the same as if they had happened just after the removal.
    pub fn is_majority_removed(&self, lost_at: Millis) -> bool {
        self.now <= lost_at + self.timing.lease_duration
            && self.election_obstacle() == Some(ElectionObstacle::NoMajority)
    }

    /// Returns why the connected instances do not serve yet. `commits` is the number of commits that
    /// had been acknowledged when the faults ended.
    pub fn outage_reason(&self, commits: usize) -> Option<String> {
        let serving = self.connected_slots().find_map(|slot| {
            let config = slot.node.as_ref().and_then(Node::serving_configuration)?;
            let is_permitted = self.desired.may_be_primary.contains(&slot.id);
            (is_permitted && self.now < slot.pg.lease_expiry).then_some(config)
        });
        let Some(config) = serving else {
            return Some("no primary".to_owned());
        };
        let standbys = self
            .connected_slots()
            .filter(|slot| slot.id != config.primary && self.desired.voters.contains(&slot.id))
            .count();
        let has_committed = self.oracle.acknowledged[commits..]
            .iter()
            .any(|commit| self.oracle.promoted[&commit.term].0 == config.primary);
        (standbys >= config.required_acks(standbys) && !has_committed)
            .then(|| format!("{} acknowledges no commit", config.primary))
    }
}

impl<I: VoterId> Node<I> {
    /// Returns the configuration that this voter will have once its detach completes.
    pub(super) fn accepted_or_accepting(&self) -> Option<&Configuration<I>> {
        match &self.detach_reason {
            Some(DetachReason::Accept { configuration, .. })
                if self.is_acceptable(configuration) =>
            {
                Some(configuration)
            }
            _ => self.persistent.configuration.as_ref(),
        }
    }
}

impl InstanceSlot {
    fn has_valid_wal(&self) -> bool {
        self.pg.has_data && !self.disk.rebuilding && !self.disk.has_unknown_wal(self.pg.wal.end())
    }
}
