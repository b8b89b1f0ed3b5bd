//! Defines the status report that each instance manager sends to the instances in other Kubernetes
//! clusters, when one PostgreSQL cluster spans several of them.
//!
//! A report always fits in one frame of the peer connection. It contains no addresses, because a
//! pod's address is meaningful only within its own cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus, PrivacyDataStoreStatus};
use domicile_api::quantity::Quantity;
use domicile_api::{PrivacyDataStore, names};

/// One cluster's part of a store, according to that cluster's API server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterReport {
    /// The names of the clusters in the sender's `spec.clusters`, by cluster number.
    pub clusters: BTreeMap<u32, String>,
    /// The latest term (the number of an election of the primary) that the sender's cluster knows.
    pub term: i64,
    /// The primary of that term.
    pub primary: Option<String>,
    /// The system identifier in the sender's status. It never changes once set.
    pub system_identifier: Option<String>,
    /// The restore ID that was recorded with the system identifier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_id: Option<String>,
    /// Whether the sender has `spec.restore`. Older releases omit and ignore this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub requests_restore: bool,
    /// The instances in the sender's cluster.
    pub instances: Vec<InstanceStatus>,
    /// The sender's failure detection time.
    #[serde(default)]
    pub detection_seconds: Option<i32>,
}

/// Wrapper that distinguishes a report from a failover protocol message on the wire.
#[derive(Serialize, Deserialize)]
struct Frame<T> {
    cluster: T,
}

impl ClusterReport {
    /// Builds the local cluster's report. Returns `None` for a single-cluster store.
    #[must_use]
    pub fn from_store(store: &PrivacyDataStore) -> Option<Self> {
        let name = store.metadata.name.as_deref()?;
        let local_number = cluster_number(store.spec.cluster()?);
        if !store.spec.is_multi_cluster() {
            return None;
        }
        let status = store.status.clone().unwrap_or_default();
        let local_instances = status.instances.iter();
        let local_instances = local_instances
            .filter(|entry| names::cluster_of(name, &entry.name) == Some(local_number));
        let grow_to = store.spec.storage.grow_to.as_ref();
        Some(Self {
            clusters: listed_clusters(store),
            term: status.term.unwrap_or(0),
            primary: status.primary.clone(),
            system_identifier: status.system_identifier.clone(),
            restore_id: status.restore_id.clone(),
            requests_restore: store.spec.restore.is_some(),
            instances: local_instances
                .map(|entry| shared_fields(entry, &status, grow_to))
                .collect(),
            detection_seconds: store.spec.detection_seconds().try_into().ok(),
        })
    }

    /// Encodes the report as a frame body.
    pub fn encode(&self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(&Frame { cluster: self })
    }

    /// Decodes a frame body. Returns `None` if it is not a report.
    #[must_use]
    pub fn decode(body: &[u8]) -> Option<Self> {
        let frame: Frame<Self> = serde_json::from_slice(body).ok()?;
        Some(frame.cluster)
    }
}

/// Returns a cluster's number, which is the hundreds digit of its instance numbers.
#[must_use]
pub fn cluster_number(cluster: &domicile_api::privacy_data_store::Cluster) -> u32 {
    cluster.first() / 100
}

/// Returns the names in `spec.clusters`, by cluster number.
#[must_use]
pub fn listed_clusters(store: &PrivacyDataStore) -> BTreeMap<u32, String> {
    let clusters = store.spec.clusters.iter();
    clusters
        .map(|cluster| (cluster_number(cluster), cluster.name.clone()))
        .collect()
}

/// Returns the fields of an instance's status that other clusters need.
fn shared_fields(
    entry: &InstanceStatus,
    status: &PrivacyDataStoreStatus,
    grow_to: Option<&String>,
) -> InstanceStatus {
    // After the primary's volume has grown, the volumes in other clusters must grow too. They
    // create new volumes with this size, so only the actual size may exceed `growTo`.
    let parse = |text: &&String| text.parse::<Quantity>().ok();
    let wanted = entry.volume_wanted.as_ref();
    let request = wanted.and_then(|size| grow_to.into_iter().chain([size]).min_by_key(parse));
    let volume = status.volume_size.iter().chain(request).max_by_key(parse);
    let is_primary = status.primary.as_ref() == Some(&entry.name);
    InstanceStatus {
        name: entry.name.clone(),
        region: entry.region.clone(),
        zone: entry.zone.clone(),
        id: entry.id.clone(),
        role: entry.role,
        ready: entry.ready,
        durable: entry.durable,
        commits_wait: entry.commits_wait,
        volume_full: entry.volume_full,
        system_identifier: entry.system_identifier.clone(),
        restore_id: entry.restore_id.clone(),
        term: entry.term,
        voter: entry.voter,
        may_be_primary: entry.may_be_primary,
        leaving: entry.leaving,
        volume_wanted: volume.filter(|_| is_primary).cloned(),
        // Errors in declared objects are reported only in the primary's cluster.
        declared: entry
            .declared
            .clone()
            .filter(|_| entry.declared_troubles.is_empty()),
        logical_slots: entry.logical_slots,
        failover_slots: entry.failover_slots,
        feature_level: entry.feature_level,
        records_erasures: entry.records_erasures,
        // The role is current even while the operator, which sets `status.primary`, is down.
        archive_trouble: entry
            .archive_trouble
            .clone()
            .filter(|_| entry.role == Some(InstanceRole::Primary)),
        // All blockers might not fit in a frame.
        upgrade: entry.upgrade.clone().map(|mut upgrade| {
            upgrade.blockers.truncate(1);
            upgrade
        }),
        witness_silent: entry.witness_silent,
        shared_secret: entry.shared_secret.clone(),
        ..InstanceStatus::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::MAX_MESSAGE_BYTES;

    /// A cluster that joins later sizes its volumes by this value.
    #[test]
    fn reports_volume_size_of_primary() {
        assert_reported_size("7Gi", None, "7Gi");
    }

    #[test]
    fn reported_size_exceeds_growth_limit_only_if_volume_does() {
        assert_reported_size("7Gi", Some("9Gi"), "9Gi");
        assert_reported_size("7Gi", Some("662Gi"), "10Gi");
        assert_reported_size("20Gi", Some("662Gi"), "20Gi");
    }

    fn assert_reported_size(actual: &str, wanted: Option<&str>, expected: &str) {
        let cluster = |name: &str, first: i32| serde_json::json!({ "name": name, "firstInstance": first, "placement": [], "address": "{instance}.example.com" });
        let store = serde_json::json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi", "growTo": "10Gi" },
                      "clusters": [cluster("west", 1), cluster("east", 101)] },
            "status": { "primary": "s-2", "volumeSize": actual, "instances": [{ "name": "s-1" }, { "name": "s-2", "volumeWanted": wanted }] },
        });
        let report = ClusterReport::from_store(&serde_json::from_value(store).unwrap()).unwrap();
        let sizes = report.instances.iter().map(|i| i.volume_wanted.as_deref());
        assert_eq!(Vec::from_iter(sizes), [None, Some(expected)]);
    }

    #[test]
    fn largest_report_fits_in_frame() {
        let long = |length: usize| Some("x".repeat(length));
        let entry = InstanceStatus {
            name: "x".repeat(63),
            region: long(63),
            zone: long(63),
            id: long(63),
            role: Some(InstanceRole::Standby),
            ready: Some(false),
            system_identifier: long(32),
            restore_id: long(16),
            term: Some(i64::MAX),
            voter: Some(false),
            may_be_primary: Some(false),
            leaving: Some(false),
            volume_wanted: long(32),
            declared: long(64),
            logical_slots: Some(20),
            failover_slots: Some(20),
            witness_silent: Some(false),
            volume_full: Some(false),
            shared_secret: long(64),
            message: long(512),
            ..InstanceStatus::default()
        };
        let status = PrivacyDataStoreStatus {
            primary: long(63),
            ..PrivacyDataStoreStatus::default()
        };
        let report = ClusterReport {
            clusters: (0..5).map(|n| (n, "x".repeat(63))).collect(),
            term: i64::MAX,
            primary: long(63),
            system_identifier: long(32),
            restore_id: long(16),
            requests_restore: true,
            instances: vec![shared_fields(&entry, &status, None); 32],
            detection_seconds: Some(300),
        };
        let body = report.encode().unwrap();
        assert!(body.len() * 2 < MAX_MESSAGE_BYTES, "{} bytes", body.len());
        assert_eq!(ClusterReport::decode(&body), Some(report));
        assert_eq!(ClusterReport::decode(b"{\"from\": \"s-1/x\"}"), None);
    }
}
