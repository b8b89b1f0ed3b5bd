//! Holds the reports of a store's remote clusters, and merges them with the local store object.
//!
//! This module does no I/O. A cluster that stops reporting keeps its instances, and a cluster can
//! report only on its own instances.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::word::{ClusterWord, listed, number};
use domicile_api::privacy_data_store::{Cluster, InstanceStatus};
use domicile_api::{PrivacyDataStore, names};

/// An instance that has not reported for this long no longer represents its cluster, if other
/// instances there still report.
pub(super) const SILENCE: Duration = Duration::from_secs(45);

/// The clusters that block the bootstrap of a new store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Missing {
    /// Clusters that have not reported since this process started.
    pub unheard: Vec<String>,
    /// Clusters that have not reported the store's system identifier.
    pub unnamed: Vec<String>,
}

/// The latest reports of remote instances. Cached on the volume.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Neighbours {
    /// The last `spec.clusters` that included the local cluster.
    #[serde(default)]
    pub(super) list: Vec<Cluster>,
    /// The latest report of each instance, by instance name.
    said: BTreeMap<String, ClusterWord>,
    /// When each report arrived, for reports that this process received.
    #[serde(skip)]
    heard: BTreeMap<String, Instant>,
}

impl Neighbours {
    /// Returns the store with the cluster of `instance` first in `spec.clusters`.
    ///
    /// If the local cluster has been removed from the list, the last list that included it is used
    /// instead. Otherwise, a primary in the removed cluster would evict the other clusters instead
    /// of leaving.
    pub fn look(
        &mut self,
        instance: &str,
        mut own: Arc<PrivacyDataStore>,
    ) -> Arc<PrivacyDataStore> {
        if own.spec.clusters.is_empty() {
            self.list.clear();
            return own;
        }
        let store = own.metadata.name.as_deref().unwrap_or_default();
        let here = names::cluster_of(store, instance);
        let spec = &mut Arc::make_mut(&mut own).spec;
        if spec.look_from(|cluster| Some(number(cluster)) == here) {
            self.list.clone_from(&spec.clusters);
        } else if !self.list.is_empty() {
            spec.clusters.clone_from(&self.list);
        }
        own
    }

    /// Records a remote instance's report. Returns whether it has changed, or is the first from
    /// that instance in this process.
    pub fn hear(&mut self, from: &str, word: ClusterWord, now: Instant) -> bool {
        let first = self.heard.insert(from.to_owned(), now).is_none();
        let old = self.said.insert(from.to_owned(), word);
        first || old.as_ref() != self.said.get(from)
    }

    fn silence(&self, speaker: &str, now: Instant) -> Duration {
        let at = self.heard.get(speaker);
        at.map_or(Duration::MAX, |at| now.duration_since(*at))
    }

    /// Selects the instance that represents each cluster: the lowest-numbered one with a recent
    /// report, or else the one that reported last.
    fn speakers(&self, store: &str, now: Instant) -> BTreeMap<u32, &str> {
        let mut all: BTreeMap<u32, Vec<&str>> = BTreeMap::new();
        for name in self.said.keys() {
            if let Some(cluster) = names::cluster_of(store, name) {
                all.entry(cluster).or_default().push(name);
            }
        }
        let rank = |name: &&str| {
            // Among instances with a recent report, only the number matters.
            let silence = Some(self.silence(name, now)).filter(|silence| *silence > SILENCE);
            (silence, names::slot(store, name))
        };
        all.into_iter()
            .filter_map(|(cluster, names)| Some((cluster, names.into_iter().min_by_key(rank)?)))
            .collect()
    }

    /// Returns the remote member clusters by number: those in the local list, and those that a
    /// listed cluster reports.
    ///
    /// A manifest that is updated late therefore removes no cluster, and no cluster remains a
    /// member only because it lists itself.
    fn clusters(&self, own: &PrivacyDataStore, now: Instant) -> BTreeMap<u32, String> {
        let mut all = listed(own);
        let Some(name) = own.metadata.name.as_deref() else {
            return all;
        };
        for (cluster, speaker) in self.speakers(name, now) {
            let lists = self.said.get(speaker).map(|word| &word.clusters);
            let others = lists.into_iter().flatten();
            // Ignore the lists of clusters that are not in the local list.
            if listed(own).contains_key(&cluster) {
                for (number, name) in others.filter(|(number, _)| **number != cluster) {
                    all.entry(*number).or_insert_with(|| name.clone());
                }
            }
        }
        if let Some(here) = own.spec.cluster() {
            all.remove(&number(here));
        }
        all
    }

    /// Returns `local` extended with the clusters and instances from the reports. `addresses` holds
    /// the resolved addresses of remote instances.
    #[must_use]
    pub fn join(
        &self,
        own: &PrivacyDataStore,
        addresses: &BTreeMap<String, IpAddr>,
        now: Instant,
    ) -> PrivacyDataStore {
        let mut all = own.clone();
        let (Some(store), Some(here)) = (own.metadata.name.as_deref(), own.spec.cluster()) else {
            return all;
        };
        let here = number(here);
        let clusters = self.clusters(own, now);
        for (number, name) in &clusters {
            if !listed(own).contains_key(number) {
                all.spec.clusters.push(Cluster {
                    name: name.clone(),
                    first_instance: i32::try_from(number * 100 + 1).ok(),
                    placement: Vec::new(),
                    address: None,
                    service: None,
                });
            }
        }
        let status = all.status.get_or_insert_default();
        let speakers = self.speakers(store, now);
        let address = |name: &str| addresses.get(name).map(ToString::to_string);
        // Add the instances of clusters that have not reported yet by name only, so that one side
        // can make first contact.
        for cluster in own.spec.other_clusters() {
            if !speakers.contains_key(&number(cluster)) {
                let names = cluster.instances(store);
                status.instances.extend(names.map(|name| InstanceStatus {
                    address: address(&name),
                    name,
                    ..InstanceStatus::default()
                }));
            }
        }
        let counted = speakers.into_iter();
        for (cluster, speaker) in counted.filter(|(cluster, _)| clusters.contains_key(cluster)) {
            let Some(word) = self.said.get(speaker) else {
                continue;
            };
            let of_cluster =
                |entry: &&InstanceStatus| names::cluster_of(store, &entry.name) == Some(cluster);
            let entries = word.instances.iter().filter(of_cluster);
            // Readiness is known only while a cluster is reporting.
            let speaks = self.silence(speaker, now) <= SILENCE;
            status.instances.extend(entries.map(|entry| InstanceStatus {
                address: address(&entry.name),
                ready: entry.ready.filter(|_| speaks),
                ..entry.clone()
            }));
            // Within a term, the primary's own cluster is authoritative.
            let at_home = |primary: Option<&String>, cluster| {
                primary.and_then(|primary| names::cluster_of(store, primary)) == Some(cluster)
            };
            let ours = (
                status.term.unwrap_or(0),
                at_home(status.primary.as_ref(), here),
            );
            if (word.term, at_home(word.primary.as_ref(), cluster)) > ours {
                status.term = Some(word.term);
                status.primary.clone_from(&word.primary);
            }
            if status.system_identifier.is_none() {
                status.system_identifier.clone_from(&word.system_identifier);
            }
        }
        all
    }

    /// Returns `failover.detectionSeconds` of each remote member cluster that has reported it.
    #[must_use]
    pub fn detections(&self, own: &PrivacyDataStore, now: Instant) -> Vec<u32> {
        let store = own.metadata.name.as_deref().unwrap_or_default();
        let (counted, speakers) = (self.clusters(own, now), self.speakers(store, now));
        let speakers = speakers.iter().filter(|(n, _)| counted.contains_key(n));
        let words = speakers.filter_map(|(_, speaker)| self.said.get(*speaker));
        let all = words.filter_map(|word| u32::try_from(word.detection_seconds?).ok());
        all.collect()
    }

    /// Returns the clusters that a new store is still waiting for.
    #[must_use]
    pub fn missing(&self, own: &PrivacyDataStore, now: Instant) -> Missing {
        let mut missing = Missing::default();
        let store = own.metadata.name.as_deref().unwrap_or_default();
        let named = own
            .status
            .as_ref()
            .and_then(|s| s.system_identifier.as_ref());
        let speakers = self.speakers(store, now);
        for (cluster, name) in self.clusters(own, now) {
            let speaker = speakers.get(&cluster);
            let speaker = speaker.filter(|speaker| self.heard.contains_key(**speaker));
            let word = speaker.and_then(|speaker| self.said.get(*speaker));
            if word.is_none() {
                missing.unheard.push(name.clone());
            }
            if named.is_none() || word.and_then(|word| word.system_identifier.as_ref()) != named {
                missing.unnamed.push(name);
            }
        }
        missing
    }

    /// Returns the host name of each remote instance that the spec or a report lists, by instance
    /// name.
    #[must_use]
    pub fn wanted(&self, own: &PrivacyDataStore) -> BTreeMap<String, String> {
        let store = own.metadata.name.as_deref().unwrap_or_default();
        let mut all = BTreeMap::new();
        for cluster in own.spec.other_clusters() {
            let said = self.said.values().flat_map(|word| &word.instances);
            let said = said.map(|entry| entry.name.clone());
            let ours = said.filter(|name| names::cluster_of(store, name) == Some(number(cluster)));
            let instances: BTreeSet<String> = cluster.instances(store).chain(ours).collect();
            for instance in instances {
                if let Some(address) = cluster.address_of(&instance) {
                    all.insert(instance, address);
                }
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn store(lists: &[u32], status: &serde_json::Value) -> PrivacyDataStore {
        let cluster = |n: &u32| {
            json!({ "name": format!("c{n}"), "firstInstance": n * 100 + 1, "address": "{instance}.example.com",
                    "placement": [{ "region": format!("r{n}"), "instances": 1 }] })
        };
        let clusters: Vec<_> = lists.iter().map(cluster).collect();
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" }, "clusters": clusters },
            "status": status,
        }))
        .unwrap()
    }

    fn word(lists: &[u32], status: &serde_json::Value) -> ClusterWord {
        ClusterWord::of(&store(lists, status)).unwrap()
    }

    fn listed_now(store: &PrivacyDataStore) -> Vec<&str> {
        let all = store.status.iter().flat_map(|s| &s.instances);
        all.map(|entry| entry.name.as_str()).collect()
    }

    #[test]
    fn each_cluster_speaks_for_its_own_instances_and_the_latest_term_counts() {
        let (mut all, now) = (Neighbours::default(), Instant::now());
        let own = store(
            &[0, 1],
            &json!({ "primary": "s-1", "term": 3, "instances": [{ "name": "s-1" }] }),
        );
        assert_eq!(
            listed_now(&all.join(&own, &BTreeMap::new(), now)),
            ["s-1", "s-101"]
        );
        // The remote cluster also lists a local instance. That entry must be ignored.
        let east = json!({ "primary": "s-101", "term": 4, "systemIdentifier": "7", "instances": [
            { "name": "s-101", "id": "a", "address": "10.0.0.1" }, { "name": "s-1", "id": "z" }] });
        assert!(all.hear("s-101", word(&[1, 0, 2], &east), now));
        assert!(!all.hear("s-101", word(&[1, 0, 2], &east), now));
        let addresses = BTreeMap::from([("s-101".to_owned(), IpAddr::from([192, 0, 2, 1]))]);
        let joined = all.join(&own, &addresses, now);
        let status = joined.status.as_ref().unwrap();
        assert_eq!(listed_now(&joined), ["s-1", "s-101"]);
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
        let mut all = Neighbours::default();
        all.hear(
            "s-2",
            word(&[0, 1], &json!({ "primary": "s-2", "term": 1 })),
            now,
        );
        let joined = all.join(&west, &BTreeMap::new(), now);
        assert_eq!(joined.status.unwrap().primary.as_deref(), Some("s-2"));
    }

    #[test]
    fn a_manifest_that_comes_late_takes_nobody_out_and_silence_changes_nothing() {
        let (mut all, now) = (Neighbours::default(), Instant::now());
        let two = json!({ "instances": [{ "name": "s-201" }] });
        all.hear(
            "s-101",
            word(&[1, 0, 2], &json!({ "instances": [{ "name": "s-101" }] })),
            now,
        );
        all.hear("s-201", word(&[2, 0, 1], &two), now);
        // The local list does not include the third cluster yet, or no longer does.
        let own = store(&[0, 1], &json!({ "instances": [{ "name": "s-1" }] }));
        let hours_later = now + Duration::from_secs(7200);
        let joined = all.join(&own, &BTreeMap::new(), hours_later);
        assert_eq!(listed_now(&joined), ["s-1", "s-101", "s-201"]);
        // Now no other cluster lists it.
        all.hear(
            "s-101",
            word(&[1, 0], &json!({ "instances": [{ "name": "s-101" }] })),
            now,
        );
        let joined = all.join(&own, &BTreeMap::new(), now);
        assert_eq!(listed_now(&joined), ["s-1", "s-101"]);
    }

    #[test]
    fn a_store_begins_once_all_are_heard_and_name_its_database() {
        let (mut all, now) = (Neighbours::default(), Instant::now());
        let own = |identifier| store(&[0, 1, 2], &json!({ "systemIdentifier": identifier }));
        all.hear("s-101", word(&[1, 0, 2], &json!({})), now);
        let missing = all.missing(&own(None), now);
        assert_eq!(missing.unheard, ["c2"]);
        assert_eq!(all.detections(&own(None), now), [3]);
        all.hear(
            "s-201",
            word(&[2, 0, 1], &json!({ "systemIdentifier": "7" })),
            now,
        );
        assert_eq!(all.missing(&own(Some("7")), now).unnamed, ["c1"]);
        all.hear(
            "s-101",
            word(&[1, 0, 2], &json!({ "systemIdentifier": "7" })),
            now,
        );
        assert_eq!(all.missing(&own(Some("7")), now), Missing::default());
        // Cached reports were received by an earlier process, so they do not count.
        let kept = serde_json::to_vec(&all).unwrap();
        let kept: Neighbours = serde_json::from_slice(&kept).unwrap();
        assert_eq!(kept.missing(&own(Some("7")), now).unheard, ["c1", "c2"]);
    }

    #[test]
    fn whoever_is_to_go_keeps_the_list_that_had_it() {
        let (mut all, of) = (Neighbours::default(), |lists: &[u32]| {
            Arc::new(store(lists, &json!({})))
        });
        let first =
            |store: &PrivacyDataStore| store.spec.clusters.iter().map(number).collect::<Vec<_>>();
        assert_eq!(first(&all.look("s-201", of(&[0, 1, 2]))), [2, 0, 1]);
        assert_eq!(first(&all.look("s-201", of(&[0, 1]))), [2, 0, 1]);
        assert_eq!(first(&all.look("s-201", of(&[1, 2]))), [2, 1]);
    }

    #[test]
    fn the_first_that_is_heard_speaks_for_its_cluster() {
        let (mut all, now) = (Neighbours::default(), Instant::now());
        let says = |id: &str| {
            word(
                &[1, 0],
                &json!({ "instances": [{ "name": "s-101", "id": id }] }),
            )
        };
        let own = store(&[0, 1], &json!({}));
        let id = |all: &Neighbours, now| {
            let joined = all.join(&own, &BTreeMap::new(), now);
            joined.status.unwrap().instances[0].id.clone()
        };
        all.hear("s-102", says("new"), now);
        all.hear("s-101", says("old"), now);
        assert_eq!(id(&all, now).as_deref(), Some("old"));
        let later = now + SILENCE + Duration::from_secs(1);
        all.hear("s-102", says("new"), later);
        assert_eq!(id(&all, later).as_deref(), Some("new"));
        // All reports are stale, so the most recent one applies.
        assert_eq!(id(&all, later + SILENCE * 9).as_deref(), Some("new"));
    }
}
