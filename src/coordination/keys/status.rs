//! Evaluates the record of a key set for one cluster. An unreachable member counts with the keys
//! that it last reported. A removed cluster counts only for the keys that it has yet to delete.

use std::collections::{BTreeMap, BTreeSet};

use super::registry::{AcceptedLoss, Holdings, KeyId, KeyRegistry, KeySetId, Role};
use crate::{ClusterView, RecordError};

/// The record of a key set, with the clusters of the store. It is empty for a single-cluster store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyStatus {
    pub(super) registry: KeyRegistry,
    pub(super) local: String,
    pub(super) members: BTreeSet<String>,
    pub(super) connected: BTreeSet<String>,
}

impl KeyStatus {
    pub fn read(view: &ClusterView, set: &KeySetId) -> Result<Self, RecordError> {
        let members: BTreeSet<String> = view.members().into_iter().map(str::to_owned).collect();
        let connected = members.iter().filter(|name| view.is_connected(name));
        Ok(Self {
            registry: view.shared(&set.record())?.unwrap_or_default(),
            local: view.local().to_owned(),
            connected: connected.cloned().collect(),
            members,
        })
    }

    /// Stores the record, or deletes it if no cluster uses the keys and no deletion is pending.
    pub fn write(&self, view: &mut ClusterView, set: &KeySetId) -> Result<(), RecordError> {
        if self.is_unused() {
            view.remove_shared(&set.record());
            return Ok(());
        }
        view.set_shared(&set.record(), &self.registry)
    }

    pub(super) fn is_unused(&self) -> bool {
        self.participants().next().is_none() && self.pending_deletions().is_empty()
    }

    fn member_holdings(&self) -> impl Iterator<Item = (&String, &Holdings)> {
        let clusters = self.registry.clusters.iter();
        clusters.filter(|(name, _)| self.members.contains(*name))
    }

    pub(super) fn participants(&self) -> impl Iterator<Item = (&String, &Holdings)> {
        self.member_holdings()
            .filter(|(_, holdings)| holdings.role == Role::Participant)
    }

    pub(super) fn holders(&self, key: &KeyId) -> impl Iterator<Item = &String> {
        self.member_holdings()
            .filter_map(move |(name, holdings)| holdings.holds(key).then_some(name))
    }

    /// Returns whether it is certain that no member that has reported has the key.
    pub(super) fn is_lost(&self, key: &KeyId) -> bool {
        !self
            .member_holdings()
            .any(|(_, holdings)| holdings.may_hold(key))
    }

    /// Iterates over the active keys that are not lost.
    pub(super) fn live_keys(&self) -> impl Iterator<Item = &KeyId> {
        self.registry.active.iter().filter(|key| !self.is_lost(key))
    }

    fn local_active_keys(&self) -> impl Iterator<Item = &KeyId> {
        let local = self.registry.clusters.get(&self.local);
        let keys = local.into_iter().flat_map(Holdings::keys);
        keys.filter(|key| self.registry.active.contains(key))
    }

    /// Returns the members whose keys are unknown.
    #[must_use]
    pub fn unreported(&self) -> Vec<&str> {
        let members = self.members.iter().map(String::as_str);
        members
            .filter(|name| !self.registry.clusters.contains_key(*name))
            .collect()
    }

    /// Returns whether new keys can be proposed. The first key of a set waits for every member's
    /// report, because any of them may hold the keys of a restored or formerly single-cluster store.
    #[must_use]
    pub fn accepts_proposals(&self) -> bool {
        self.registry.clusters.contains_key(&self.local)
            && (self.unreported().is_empty() || self.live_keys().next().is_some())
    }

    /// Returns the names of the active and proposed keys, including the lost ones.
    pub fn registered_names(&self) -> impl Iterator<Item = &str> {
        self.registry.registered().map(|key| key.name.as_str())
    }

    /// Returns the names of the active and proposed keys that are not lost.
    #[must_use]
    pub fn available_names(&self) -> BTreeSet<&str> {
        let available = self.registry.registered().filter(|key| !self.is_lost(key));
        available.map(|key| key.name.as_str()).collect()
    }

    /// Returns the fingerprints of the active keys that are not lost, by name.
    #[must_use]
    pub fn fingerprints(&self) -> BTreeMap<String, String> {
        self.live_keys()
            .map(|key| (key.name.clone(), key.fingerprint.clone()))
            .collect()
    }

    /// Returns the public halves of the recent active backup keys that a member holds, by day.
    #[must_use]
    pub fn recipients(&self) -> BTreeMap<String, String> {
        let recipient = |key: &KeyId| {
            self.holders(key).next()?;
            let public = self.registry.public_keys.get(&key.fingerprint)?;
            Some((key.slot().to_owned(), public.clone()))
        };
        self.registry.active.iter().filter_map(recipient).collect()
    }

    #[must_use]
    pub fn accepted_loss(&self) -> Option<&AcceptedLoss> {
        self.registry.accepted_loss.as_ref()
    }

    /// Returns whether any member may hold the active key `name`.
    #[must_use]
    pub fn is_held(&self, name: &str) -> bool {
        self.held_names().any(|held| held == name)
    }

    /// Iterates over the names of the active keys that any member may hold.
    pub fn held_names(&self) -> impl Iterator<Item = &str> {
        self.live_keys().map(|key| key.name.as_str())
    }

    #[must_use]
    pub fn has_tombstone(&self, name: &str) -> bool {
        self.registry.tombstones.iter().any(|key| key.name == name)
    }

    /// Returns whether the daily key `name` was destroyed, as opposed to lost: a lost key stays
    /// registered. Old tombstones are pruned, so a later day's tombstone stands in for them.
    #[must_use]
    pub fn is_destroyed(&self, name: &str) -> bool {
        let newest = self
            .registry
            .tombstones
            .iter()
            .rfind(|key| key.starts_at().is_some());
        let is_pruned = newest.is_some_and(|key| *key.name > *name) && self.unreported().is_empty();
        (self.has_tombstone(name) || is_pruned)
            && self.registered_names().all(|other| other != name)
    }

    /// Returns whether the local Secret has every active key that any member holds.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        let local = self.registry.clusters.get(&self.local);
        self.unreported().is_empty()
            && local.is_some_and(|local| self.live_keys().all(|key| local.mounted.contains(key)))
    }

    /// Returns whether another connected participant has every active key of the local cluster.
    #[must_use]
    pub fn is_held_elsewhere(&self) -> bool {
        self.participants().any(|(name, holdings)| {
            *name != self.local
                && self.connected.contains(name)
                && self
                    .local_active_keys()
                    .all(|key| holdings.mounted.contains(key))
        })
    }

    /// Returns the current and former members that may still have a destroyed key.
    #[must_use]
    pub fn pending_deletions(&self) -> Vec<&str> {
        let (clusters, tombstones) = (self.registry.clusters.iter(), &self.registry.tombstones);
        let pending =
            clusters.filter(|(_, holdings)| tombstones.iter().any(|key| holdings.may_hold(key)));
        pending.map(|(name, _)| name.as_str()).collect()
    }

    /// Returns a member and a key that it has mounted in place of the active key of that name.
    pub(super) fn find_conflict(&self) -> Option<(&String, &KeyId)> {
        self.member_holdings().find_map(|(name, holdings)| {
            let mut inactive = holdings.mounted.difference(&self.registry.active);
            Some((
                name,
                inactive.find(|key| !self.registry.tombstones.contains(key))?,
            ))
        })
    }
}
