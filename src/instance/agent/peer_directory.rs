//! Caches the addresses of an instance's peers, and the failover settings (timing and durability)
//! of their `PrivacyDataStore`, for the failover agent.
//!
//! An address comes from the store's status or from the instance itself, and the most recent change
//! wins. An instance in another Kubernetes cluster is dialed at all of its addresses in DNS.
//! Callers must pass only instance names that a certificate has authenticated. This module does no
//! I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::multi_cluster::addresses::ResolvedAddresses;
use crate::postgres::conninfo::Upstream;
use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::Durability as SpecDurability;
use domicile_failover::{Durability, Timing};

/// The agent's knowledge of the store and its instances.
#[derive(Default)]
pub(super) struct PeerDirectory {
    store: Option<Arc<PrivacyDataStore>>,
    /// The most recently learned address of each instance, from any source.
    addresses: BTreeMap<String, IpAddr>,
    /// The address of each instance according to the store's status.
    status_addresses: BTreeMap<String, IpAddr>,
    /// The addresses that DNS has for each remote instance.
    resolved_addresses: ResolvedAddresses,
    /// The failure detection time of each remote cluster.
    remote_detection_seconds: Vec<u32>,
    /// The longest time that a CPU limit has called for. The pod keeps its limit until it is replaced.
    throttling_seconds: u32,
    /// The detection time on which the primary bases its lease. Its copy of the store may differ.
    primary_detection_seconds: u32,
}

impl PeerDirectory {
    pub(super) fn store(&self) -> Option<Arc<PrivacyDataStore>> {
        self.store.clone()
    }

    /// Replaces the store, and returns the instances whose address in the status has changed.
    ///
    /// Such a change overrides the address that an instance reported on its own connection: two
    /// instances that both restart with new addresses cannot reach each other to report them.
    pub(super) fn replace_store(&mut self, new: &Arc<PrivacyDataStore>) -> Vec<(String, IpAddr)> {
        self.store = Some(new.clone());
        self.throttling_seconds = self.throttling_seconds.max(new.spec.throttling_seconds());
        let mut moved = Vec::new();
        for entry in new.status.iter().flat_map(|s| &s.instances) {
            if let Some(address) = entry.address.as_deref().and_then(|a| a.parse().ok())
                && self.status_addresses.insert(entry.name.clone(), address) != Some(address)
            {
                moved.push((entry.name.clone(), address));
            }
        }
        moved
    }

    /// Records an instance's address, and returns whether it changed.
    pub(super) fn set_address(&mut self, instance: &str, address: IpAddr) -> bool {
        self.addresses.insert(instance.to_owned(), address) != Some(address)
    }

    pub(super) fn set_resolved_addresses(&mut self, resolved: ResolvedAddresses) {
        self.resolved_addresses = resolved;
    }

    pub(super) fn addresses(&self) -> &BTreeMap<String, IpAddr> {
        &self.addresses
    }

    /// Returns `instance` as a replication upstream, if its address is known.
    pub(super) fn upstream(&self, instance: &str, port: u16) -> Option<Upstream> {
        Some(Upstream {
            name: instance.to_owned(),
            address: *self.addresses.get(instance)?,
            port,
        })
    }

    /// Returns the candidate socket addresses of every instance except `me`.
    pub(super) fn peers(&self, me: &str, port: u16) -> BTreeMap<String, BTreeSet<SocketAddr>> {
        let mut candidates = self.resolved_addresses.clone();
        for (name, learned) in &self.addresses {
            let known = self.status_addresses.get(name).into_iter().chain([learned]);
            candidates
                .entry(name.clone())
                .or_insert_with(|| known.copied().collect());
        }
        candidates.remove(me);
        let with_port = |address: IpAddr| SocketAddr::new(address, port);
        candidates
            .into_iter()
            .map(|(name, addresses)| (name, addresses.into_iter().map(with_port).collect()))
            .collect()
    }

    /// Returns whether commits may proceed without a synchronous standby.
    pub(super) fn durability(&self) -> Durability {
        match self.store.as_ref().map(|s| s.spec.durability) {
            Some(SpecDurability::Preferred) => Durability::Preferred,
            Some(SpecDurability::Required) | None => Durability::Required,
        }
    }

    /// Returns the failure detection times that the instances of all clusters use.
    fn all_detection_seconds(&self) -> impl Iterator<Item = u32> {
        let store = self.store.as_deref();
        // Voters of the previous release ignore the CPU limit, and no lease may outlast their wait.
        let unextended = store.filter(|store| {
            let mut instances = store.status.iter().flat_map(|s| &s.instances);
            instances.any(|instance| instance.feature_level == Some(1))
        });
        let local = store.map(|s| s.spec.detection_seconds().max(self.throttling_seconds));
        local
            .into_iter()
            .chain(unextended.map(|s| s.spec.failover.detection_seconds.unsigned_abs()))
            .chain(self.remote_detection_seconds.iter().copied())
    }

    pub(super) fn set_remote_detection_seconds(&mut self, seconds: Vec<u32>) {
        self.remote_detection_seconds = seconds;
    }

    /// Records the detection time that a primary has stated, and returns whether it changed.
    pub(super) fn set_primary_detection_seconds(&mut self, seconds: u32) -> bool {
        std::mem::replace(&mut self.primary_detection_seconds, seconds) != seconds
    }

    /// Returns the longest detection time of all clusters and of the primary, so that no standby gives
    /// up on a primary that uses a longer one.
    pub(super) fn detection_seconds(&self) -> u32 {
        let longest = self.all_detection_seconds().max().unwrap_or(3);
        longest.max(self.primary_detection_seconds)
    }

    /// Returns the detection time on which this instance bases its lease as the primary.
    pub(super) fn shortest_detection_seconds(&self) -> u32 {
        self.all_detection_seconds().min().unwrap_or(3)
    }

    /// Returns the base of the timeouts for peer connections and status queries: the detection
    /// timeout, but at least the default. Heartbeats detect a silent primary without them, and
    /// shorter ones would fail a TLS handshake between regions or a query on a busy server.
    pub(super) fn io_timeout(&self) -> Duration {
        Duration::from_secs(self.detection_seconds().max(3).into())
    }

    /// Returns the timeouts of the failover protocol.
    pub(super) fn timing(&self) -> Timing {
        let milliseconds = |seconds: u32| u64::from(seconds) * 1_000;
        let (longest, shortest) = (self.detection_seconds(), self.shortest_detection_seconds());
        Timing::new(milliseconds(longest)).with_shortest_detection(milliseconds(shortest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::privacy_data_store::FEATURE_LEVEL;

    fn store_with(cpu_limit: &str, feature_level: i32) -> Arc<PrivacyDataStore> {
        let store = serde_json::json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": {},
            "spec": {
                "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" },
                "placement": [{ "region": "here", "instances": 3 }],
                "resources": { "limits": { "cpu": cpu_limit } },
            },
            "status": { "instances": [{ "name": "s-2", "featureLevel": feature_level }] },
        });
        Arc::new(serde_json::from_value(store).unwrap())
    }

    fn timing_with(cpu_limit: &str, feature_level: i32) -> Timing {
        let mut directory = PeerDirectory::default();
        directory.replace_store(&store_with(cpu_limit, feature_level));
        directory.timing()
    }

    #[test]
    fn raised_limit_shortens_neither_an_old_pods_lease_nor_the_wait_for_it() {
        let (mut old_pod, mut new_pod) = (PeerDirectory::default(), PeerDirectory::default());
        old_pod.replace_store(&store_with("100m", FEATURE_LEVEL));
        for directory in [&mut old_pod, &mut new_pod] {
            directory.replace_store(&store_with("2", FEATURE_LEVEL));
        }
        assert_eq!(old_pod.timing(), Timing::new(10_000));
        new_pod.set_primary_detection_seconds(old_pod.shortest_detection_seconds());
        assert_eq!(new_pod.timing().detection_timeout, 10_000);
        assert_eq!(new_pod.shortest_detection_seconds(), 3);
    }

    #[test]
    fn small_cpu_limit_extends_detection_and_lease() {
        for (limit, seconds) in [
            ("0", 3),
            ("2", 3),
            ("500m", 3),
            ("0.3", 4),
            ("100m", 10),
            ("1m", 20),
        ] {
            let expected = Timing::new(seconds * 1_000);
            assert_eq!(timing_with(limit, FEATURE_LEVEL), expected, "{limit}");
        }
    }

    #[test]
    fn lease_is_not_extended_while_the_previous_release_votes() {
        let timing = timing_with("100m", 1);
        assert_eq!(timing.lease_duration, Timing::new(3_000).lease_duration);
        assert_eq!(timing.detection_timeout, 10_000);
    }
}
