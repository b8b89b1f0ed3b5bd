//! Holds the status reports that instances in other Kubernetes clusters have sent, and merges them
//! with the local `PrivacyDataStore`. Below, "cluster" means a Kubernetes cluster. A cluster's
//! *number* is the hundreds digit of its instance numbers: instance 201 is in cluster 2.
//!
//! This module does no I/O. A cluster that stops reporting keeps its instances, and a cluster can
//! report only on its own instances.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::coordination::SharedDocument;
use super::report::{ClusterReport, cluster_number, listed_clusters};
use domicile_api::privacy_data_store::{Cluster, InstanceStatus};
use domicile_api::{PrivacyDataStore, names};

/// The age at which a report is stale. A recent report from another instance of the same cluster is
/// then preferred.
pub(super) const REPORT_STALE_AFTER: Duration = Duration::from_secs(45);

/// The clusters that block the bootstrap of a new store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PendingClusters {
    /// Clusters that have not reported since this process started.
    pub unreported: Vec<String>,
    /// Clusters that have not reported the store's system identifier and restore ID.
    pub without_system_identifier: Vec<String>,
    /// Clusters that have `spec.restore`, so that the store must not start with an empty database.
    pub requesting_restore: Vec<String>,
}

/// The latest reports of remote instances. Cached on the volume.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RemoteClusters {
    /// The last `spec.clusters` that included the local cluster.
    #[serde(default)]
    #[serde(rename = "list")]
    pub(super) last_cluster_list: Vec<Cluster>,
    /// The latest report of each instance, by instance name. `said` is its key in the cache file.
    #[serde(rename = "said")]
    reports: BTreeMap<String, ClusterReport>,
    /// The operators' state, as last read from the local coordination database.
    #[serde(default)]
    pub(super) document: SharedDocument,
    /// When each report arrived, for reports that this process received.
    #[serde(skip)]
    received_at: BTreeMap<String, Instant>,
}

impl RemoteClusters {
    /// Returns the store with the cluster of `instance` first in `spec.clusters`.
    ///
    /// If the local cluster has been removed from the list, the last list that included it is used
    /// instead. Otherwise, a primary in the removed cluster would evict the other clusters instead
    /// of leaving.
    pub fn localize(
        &mut self,
        instance: &str,
        mut local: Arc<PrivacyDataStore>,
    ) -> Arc<PrivacyDataStore> {
        if local.spec.clusters.is_empty() {
            self.last_cluster_list.clear();
            return local;
        }
        let store = local.metadata.name.as_deref().unwrap_or_default();
        let local_number = names::cluster_of(store, instance);
        let spec = &mut Arc::make_mut(&mut local).spec;
        if spec.set_local_cluster(|cluster| Some(cluster_number(cluster)) == local_number) {
            self.last_cluster_list.clone_from(&spec.clusters);
        } else if !self.last_cluster_list.is_empty() {
            spec.clusters.clone_from(&self.last_cluster_list);
        }
        local
    }

    /// Records a remote instance's report. Returns whether it has changed, or is the first from
    /// that instance in this process.
    pub fn record_report(&mut self, from: &str, report: ClusterReport, now: Instant) -> bool {
        let first = self.received_at.insert(from.to_owned(), now).is_none();
        let old = self.reports.insert(from.to_owned(), report);
        first || old.as_ref() != self.reports.get(from)
    }

    fn report_age(&self, reporter: &str, now: Instant) -> Duration {
        let at = self.received_at.get(reporter);
        at.map_or(Duration::MAX, |at| now.duration_since(*at))
    }

    /// Selects the instance that represents each cluster: the lowest-numbered one with a recent
    /// report, or else the one that reported last.
    fn reporters(&self, store: &str, now: Instant) -> BTreeMap<u32, &str> {
        let mut by_cluster: BTreeMap<u32, Vec<&str>> = BTreeMap::new();
        for name in self.reports.keys() {
            if let Some(cluster) = names::cluster_of(store, name) {
                by_cluster.entry(cluster).or_default().push(name);
            }
        }
        let rank = |name: &&str| {
            // Among instances with a recent report, only the number matters.
            let stale_age = Some(self.report_age(name, now))
                .filter(|stale_age| *stale_age > REPORT_STALE_AFTER);
            (stale_age, names::slot(store, name))
        };
        by_cluster
            .into_iter()
            .filter_map(|(cluster, names)| Some((cluster, names.into_iter().min_by_key(rank)?)))
            .collect()
    }

    /// Returns the remote member clusters by number: those in the local list, and those that a
    /// listed cluster reports.
    ///
    /// A cluster therefore stays a member even if the local manifest is updated late. A cluster's
    /// listing of itself does not count.
    fn member_clusters(&self, local: &PrivacyDataStore, now: Instant) -> BTreeMap<u32, String> {
        let mut members = listed_clusters(local);
        let Some(name) = local.metadata.name.as_deref() else {
            return members;
        };
        for (cluster, reporter) in self.reporters(name, now) {
            let cluster_numbers = self.reports.get(reporter).map(|report| &report.clusters);
            let others = cluster_numbers.into_iter().flatten();
            // Ignore the lists of clusters that are not in the local list.
            if listed_clusters(local).contains_key(&cluster) {
                for (number, name) in others.filter(|(number, _)| **number != cluster) {
                    members.entry(*number).or_insert_with(|| name.clone());
                }
            }
        }
        if let Some(local_number) = local.spec.cluster() {
            members.remove(&cluster_number(local_number));
        }
        members
    }

    /// Returns `local` extended with the clusters and instances from the reports. `addresses` holds
    /// the selected address of each remote instance.
    #[must_use]
    pub fn merge(
        &self,
        local: &PrivacyDataStore,
        addresses: &BTreeMap<String, IpAddr>,
        now: Instant,
    ) -> PrivacyDataStore {
        let mut merged = local.clone();
        let (Some(store), Some(local_number)) =
            (local.metadata.name.as_deref(), local.spec.cluster())
        else {
            return merged;
        };
        let local_number = cluster_number(local_number);
        let clusters = self.member_clusters(local, now);
        for (number, name) in &clusters {
            if !listed_clusters(local).contains_key(number) {
                merged.spec.clusters.push(Cluster {
                    name: name.clone(),
                    first_instance: i32::try_from(number * 100 + 1).ok(),
                    placement: Vec::new(),
                    address: None,
                    service: None,
                });
            }
        }
        let status = merged.status.get_or_insert_default();
        let reporters = self.reporters(store, now);
        let address = |name: &str| addresses.get(name).map(ToString::to_string);
        // Add the instances of clusters that have not reported yet by name only, so that one side
        // can make first contact.
        for cluster in local.spec.other_clusters() {
            if !reporters.contains_key(&cluster_number(cluster)) {
                let names = cluster.instances(store);
                status.instances.extend(names.map(|name| InstanceStatus {
                    address: address(&name),
                    name,
                    ..InstanceStatus::default()
                }));
            }
        }
        let counted = reporters.into_iter();
        for (cluster, reporter) in counted.filter(|(cluster, _)| clusters.contains_key(cluster)) {
            let Some(report) = self.reports.get(reporter) else {
                continue;
            };
            let is_in_cluster =
                |entry: &&InstanceStatus| names::cluster_of(store, &entry.name) == Some(cluster);
            let entries = report.instances.iter().filter(is_in_cluster);
            // Readiness is known only while a cluster is reporting.
            let is_fresh = self.report_age(reporter, now) <= REPORT_STALE_AFTER;
            status.instances.extend(entries.map(|entry| InstanceStatus {
                address: address(&entry.name),
                ready: entry.ready.filter(|_| is_fresh),
                ..entry.clone()
            }));
            // Within a term (one election of a primary), the primary's own cluster is
            // authoritative.
            let hosts_primary = |primary: Option<&String>, cluster| {
                primary.and_then(|primary| names::cluster_of(store, primary)) == Some(cluster)
            };
            let best_so_far = (
                status.term.unwrap_or(0),
                hosts_primary(status.primary.as_ref(), local_number),
            );
            if (report.term, hosts_primary(report.primary.as_ref(), cluster)) > best_so_far {
                status.term = Some(report.term);
                status.primary.clone_from(&report.primary);
                // A bootstrap cluster whose restore came second has recorded its own. PostgreSQL
                // cannot detect that this data differs from the primary's.
                if report.restore_id.is_some() {
                    status.restore_id.clone_from(&report.restore_id);
                }
            }
            if status.system_identifier.is_none() {
                status
                    .system_identifier
                    .clone_from(&report.system_identifier);
                status.restore_id.clone_from(&report.restore_id);
            }
        }
        merged
    }

    /// Returns the failure detection time of each remote member cluster that has reported it.
    #[must_use]
    pub fn detection_seconds(&self, local: &PrivacyDataStore, now: Instant) -> Vec<u32> {
        let store = local.metadata.name.as_deref().unwrap_or_default();
        let (counted, reporters) = (self.member_clusters(local, now), self.reporters(store, now));
        let reporters = reporters.iter().filter(|(n, _)| counted.contains_key(n));
        let reports = reporters.filter_map(|(_, reporter)| self.reports.get(*reporter));
        let seconds = reports.filter_map(|report| u32::try_from(report.detection_seconds?).ok());
        seconds.collect()
    }

    /// Returns the clusters that a new store is still waiting for.
    #[must_use]
    pub fn pending_clusters(&self, local: &PrivacyDataStore, now: Instant) -> PendingClusters {
        let mut pending = PendingClusters::default();
        let store = local.metadata.name.as_deref().unwrap_or_default();
        let system_identifier = local
            .status
            .as_ref()
            .and_then(|s| s.system_identifier.as_ref());
        let restore_id = local.status.as_ref().and_then(|s| s.restore_id.as_ref());
        let reporters = self.reporters(store, now);
        for (cluster, name) in self.member_clusters(local, now) {
            let reporter = reporters.get(&cluster);
            let reporter = reporter.filter(|reporter| self.received_at.contains_key(**reporter));
            let report = reporter.and_then(|reporter| self.reports.get(*reporter));
            if report.is_none() {
                pending.unreported.push(name.clone());
            }
            if report.is_some_and(|report| report.requests_restore) {
                pending.requesting_restore.push(name.clone());
            }
            if system_identifier.is_none()
                || report.and_then(|report| report.system_identifier.as_ref()) != system_identifier
                || report.and_then(|report| report.restore_id.as_ref()) != restore_id
            {
                pending.without_system_identifier.push(name);
            }
        }
        pending
    }

    /// Returns the host name of each remote instance that the spec or a report lists, by instance
    /// name.
    #[must_use]
    pub fn hosts_to_resolve(&self, local: &PrivacyDataStore) -> BTreeMap<String, String> {
        let store = local.metadata.name.as_deref().unwrap_or_default();
        let mut hosts = BTreeMap::new();
        for cluster in local.spec.other_clusters() {
            let reported = self.reports.values().flat_map(|report| &report.instances);
            let reported = reported.map(|entry| entry.name.clone());
            let in_cluster = reported
                .filter(|name| names::cluster_of(store, name) == Some(cluster_number(cluster)));
            let instances: BTreeSet<String> = cluster.instances(store).chain(in_cluster).collect();
            for instance in instances {
                if let Some(address) = cluster.address_of(&instance) {
                    hosts.insert(instance, address);
                }
            }
        }
        hosts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn store(cluster_numbers: &[u32], status: &serde_json::Value) -> PrivacyDataStore {
        let cluster = |n: &u32| {
            json!({ "name": format!("c{n}"), "firstInstance": n * 100 + 1, "address": "{instance}.example.com",
                    "placement": [{ "region": format!("r{n}"), "instances": 1 }] })
        };
        let clusters: Vec<_> = cluster_numbers.iter().map(cluster).collect();
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" }, "clusters": clusters },
            "status": status,
        }))
        .unwrap()
    }

    fn report(cluster_numbers: &[u32], status: &serde_json::Value) -> ClusterReport {
        ClusterReport::from_store(&store(cluster_numbers, status)).unwrap()
    }

    fn instance_names(store: &PrivacyDataStore) -> Vec<&str> {
        let instances = store.status.iter().flat_map(|s| &s.instances);
        instances.map(|entry| entry.name.as_str()).collect()
    }

    #[test]
    fn merges_each_clusters_own_instances_and_latest_term() {
        let (mut remotes, now) = (RemoteClusters::default(), Instant::now());
        let local = store(
            &[0, 1],
            &json!({ "primary": "s-1", "term": 3, "instances": [{ "name": "s-1" }] }),
        );
        assert_eq!(
            instance_names(&remotes.merge(&local, &BTreeMap::new(), now)),
            ["s-1", "s-101"]
        );
        // The remote cluster also lists a local instance. That entry must be ignored.
        let east = json!({ "primary": "s-101", "term": 4, "systemIdentifier": "7", "instances": [
            { "name": "s-101", "id": "a", "address": "10.0.0.1" }, { "name": "s-1", "id": "z" }] });
        assert!(remotes.record_report("s-101", report(&[1, 0, 2], &east), now));
        assert!(!remotes.record_report("s-101", report(&[1, 0, 2], &east), now));
        let addresses = BTreeMap::from([("s-101".to_owned(), IpAddr::from([192, 0, 2, 1]))]);
        let merged = remotes.merge(&local, &addresses, now);
        let status = merged.status.as_ref().unwrap();
        assert_eq!(instance_names(&merged), ["s-1", "s-101"]);
        assert_eq!(status.instances[1].address.as_deref(), Some("192.0.2.1"));
        assert_eq!(
            (status.primary.as_deref(), status.term),
            (Some("s-101"), Some(4))
        );
        assert_eq!(status.system_identifier.as_deref(), Some("7"));
        // Both clusters derive the first primary from their manifests, but the bootstrap cluster
        // may have chosen another.
        let west = store(
            &[1, 0],
            &json!({ "primary": "s-1", "term": 1, "instances": [] }),
        );
        let mut remotes = RemoteClusters::default();
        remotes.record_report(
            "s-2",
            report(&[0, 1], &json!({ "primary": "s-2", "term": 1 })),
            now,
        );
        let merged = remotes.merge(&west, &BTreeMap::new(), now);
        assert_eq!(merged.status.unwrap().primary.as_deref(), Some("s-2"));
    }

    #[test]
    fn outdated_manifest_or_silence_removes_no_cluster() {
        let (mut remotes, now) = (RemoteClusters::default(), Instant::now());
        let third_status = json!({ "instances": [{ "name": "s-201" }] });
        remotes.record_report(
            "s-101",
            report(&[1, 0, 2], &json!({ "instances": [{ "name": "s-101" }] })),
            now,
        );
        remotes.record_report("s-201", report(&[2, 0, 1], &third_status), now);
        // The local list does not include the third cluster yet, or no longer does.
        let local = store(&[0, 1], &json!({ "instances": [{ "name": "s-1" }] }));
        let hours_later = now + Duration::from_secs(7200);
        let merged = remotes.merge(&local, &BTreeMap::new(), hours_later);
        assert_eq!(instance_names(&merged), ["s-1", "s-101", "s-201"]);
        // Now no other cluster lists it.
        remotes.record_report(
            "s-101",
            report(&[1, 0], &json!({ "instances": [{ "name": "s-101" }] })),
            now,
        );
        let merged = remotes.merge(&local, &BTreeMap::new(), now);
        assert_eq!(instance_names(&merged), ["s-1", "s-101"]);
    }

    #[test]
    fn bootstrap_waits_for_all_clusters_to_report_system_identifier() {
        let (mut remotes, now) = (RemoteClusters::default(), Instant::now());
        let local = |identifier| store(&[0, 1, 2], &json!({ "systemIdentifier": identifier }));
        remotes.record_report("s-101", report(&[1, 0, 2], &json!({})), now);
        let pending = remotes.pending_clusters(&local(None), now);
        assert_eq!(pending.unreported, ["c2"]);
        assert_eq!(remotes.detection_seconds(&local(None), now), [3]);
        remotes.record_report(
            "s-201",
            report(&[2, 0, 1], &json!({ "systemIdentifier": "7" })),
            now,
        );
        assert_eq!(
            remotes
                .pending_clusters(&local(Some("7")), now)
                .without_system_identifier,
            ["c1"]
        );
        remotes.record_report(
            "s-101",
            report(&[1, 0, 2], &json!({ "systemIdentifier": "7" })),
            now,
        );
        assert_eq!(
            remotes.pending_clusters(&local(Some("7")), now),
            PendingClusters::default()
        );
        // Cached reports were received by an earlier process, so they do not count.
        let cached = serde_json::to_vec(&remotes).unwrap();
        let cached: RemoteClusters = serde_json::from_slice(&cached).unwrap();
        assert_eq!(
            cached.pending_clusters(&local(Some("7")), now).unreported,
            ["c1", "c2"]
        );
    }

    #[test]
    fn remote_restore_request_is_pending_until_withdrawn() {
        let (mut remotes, now) = (RemoteClusters::default(), Instant::now());
        let (local, mut remote) = (store(&[0, 1], &json!({})), store(&[1, 0], &json!({})));
        let restore = json!({ "locationRef": { "name": "vault" }, "store": "old" });
        remote.spec.restore = serde_json::from_value(restore).unwrap();
        let mut receive = |body: &[u8]| {
            remotes.record_report("s-101", ClusterReport::decode(body).unwrap(), now);
            remotes.pending_clusters(&local, now).requesting_restore
        };
        let request = ClusterReport::from_store(&remote).unwrap();
        assert_eq!(receive(&request.encode().unwrap()), ["c1"]);
        // Older releases send this form too.
        let without_field = br#"{"cluster":{"clusters":{},"term":0,"instances":[]}}"#;
        assert_eq!(receive(without_field), Vec::<String>::new());
    }

    #[test]
    fn removed_cluster_keeps_last_list_that_included_it() {
        let (mut remotes, store_of) = (RemoteClusters::default(), |cluster_numbers: &[u32]| {
            Arc::new(store(cluster_numbers, &json!({})))
        });
        let numbers = |store: &PrivacyDataStore| {
            store
                .spec
                .clusters
                .iter()
                .map(cluster_number)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            numbers(&remotes.localize("s-201", store_of(&[0, 1, 2]))),
            [2, 0, 1]
        );
        assert_eq!(
            numbers(&remotes.localize("s-201", store_of(&[0, 1]))),
            [2, 0, 1]
        );
        assert_eq!(
            numbers(&remotes.localize("s-201", store_of(&[1, 2]))),
            [2, 1]
        );
    }

    #[test]
    fn lowest_numbered_live_instance_represents_cluster() {
        let (mut remotes, now) = (RemoteClusters::default(), Instant::now());
        let report_with_id = |id: &str| {
            report(
                &[1, 0],
                &json!({ "instances": [{ "name": "s-101", "id": id }] }),
            )
        };
        let local = store(&[0, 1], &json!({}));
        let id = |remotes: &RemoteClusters, now| {
            let merged = remotes.merge(&local, &BTreeMap::new(), now);
            merged.status.unwrap().instances[0].id.clone()
        };
        remotes.record_report("s-102", report_with_id("new"), now);
        remotes.record_report("s-101", report_with_id("old"), now);
        assert_eq!(id(&remotes, now).as_deref(), Some("old"));
        let later = now + REPORT_STALE_AFTER + Duration::from_secs(1);
        remotes.record_report("s-102", report_with_id("new"), later);
        assert_eq!(id(&remotes, later).as_deref(), Some("new"));
        // All reports are stale, so the most recent one applies.
        assert_eq!(
            id(&remotes, later + REPORT_STALE_AFTER * 9).as_deref(),
            Some("new")
        );
    }

    #[test]
    fn only_one_of_two_restores_of_a_backup_opens() {
        let (mut remotes, now) = (RemoteClusters::default(), Instant::now());
        let status = |id, term| json!({ "systemIdentifier": "7", "restoreId": id, "term": term });
        let [first, second] = ["a", "b"].map(|id| store(&[0, 1], &status(id, 1)));
        remotes.record_report("s-101", report(&[1, 0], &status("a", 1)), now);
        let pending = |local| remotes.pending_clusters(local, now);
        assert_eq!(pending(&first), PendingClusters::default());
        assert_eq!(pending(&second).without_system_identifier, ["c1"]);
        remotes.record_report("s-101", report(&[1, 0], &status("a", 2)), now);
        let merged = remotes.merge(&second, &BTreeMap::new(), now);
        assert_eq!(merged.status.unwrap().restore_id.as_deref(), Some("a"));
    }
}
