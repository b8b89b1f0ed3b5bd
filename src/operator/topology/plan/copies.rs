//! Summarizes where the primaries and standbys of all stores run. The API calls each primary or
//! standby a *copy*. The summaries go into the status of each `Region` and `ResidencyPolicy`, so
//! that admission control can report which stores a change to either would affect.
//!
//! The summaries are bounded, because an object is transferred in full on every change. Only copies
//! on nodes that match exactly one Region are counted. Stores appear by namespace and name, never
//! with personal data.

use std::collections::{BTreeMap, BTreeSet};

use kube::ResourceExt;
use std::sync::Arc;

use super::ClusterSnapshot;
use domicile_api::region::RegionCopies;
use domicile_api::residency_policy::{Data, PolicyCopies};
use domicile_api::{PrivacyDataStore, Region, ResidencyPolicy, labels};
use domicile_rules::residency::{NodeFacts, has_provider_id_prefix, locate_node};

/// The maximum number of stores listed by name. The rest are only counted.
const MAX_STORE_NAMES: usize = 10;
const MAX_NODE_LABELS: usize = 64;
const MAX_JURISDICTION_LISTS: usize = 16;
/// The maximum number of (data kind, region) groups in a policy's status.
const MAX_COPY_GROUPS: usize = 128;

/// One data copy of a store.
#[derive(Clone, Debug)]
struct StoreCopy<'a> {
    /// The store as `NAMESPACE/NAME`.
    store: String,
    /// Whether the copy is a primary or a standby.
    data: Data,
    region: String,
    node: &'a NodeFacts,
    /// The store's policy and its namespace's policy.
    policies: [Option<&'a str>; 2],
}

/// All data copies whose Region is known.
#[derive(Clone, Debug)]
pub struct DataCopies<'a>(Vec<StoreCopy<'a>>);

impl<'a> DataCopies<'a> {
    #[must_use]
    pub fn from_snapshot(snapshot: &'a ClusterSnapshot) -> Self {
        let mut located: BTreeMap<&str, Option<(String, &NodeFacts)>> = BTreeMap::new();
        let nodes: BTreeMap<&str, &NodeFacts> = snapshot
            .nodes
            .iter()
            .map(|n| (n.name.as_str(), n))
            .collect();
        let mut copies = Vec::new();
        for store in &snapshot.stores {
            let namespace = store.namespace().unwrap_or_default();
            let policies = [
                Some(store.spec.residency_policy_ref.name.as_str()),
                snapshot
                    .namespace_policies
                    .get(&namespace)
                    .map(String::as_str),
            ];
            for (data, node_name) in instance_locations(store) {
                let location = located.entry(node_name).or_insert_with(|| {
                    let node = *nodes.get(node_name)?;
                    let region = locate_node(node, snapshot.regions.iter().map(AsRef::as_ref));
                    Some((region.region()?.to_owned(), node))
                });
                if let Some((region, node)) = location.clone() {
                    copies.push(StoreCopy {
                        store: format!("{namespace}/{}", store.name_any()),
                        data,
                        region,
                        node,
                        policies,
                    });
                }
            }
        }
        Self(copies)
    }

    /// Summarizes the copies in a Region. Returns `None` if there are none.
    #[must_use]
    pub fn in_region(&self, region: &Region, snapshot: &ClusterSnapshot) -> Option<RegionCopies> {
        let name = region.name_any();
        let copies: Vec<&StoreCopy<'_>> = self.0.iter().filter(|c| c.region == name).collect();
        if copies.is_empty() {
            return None;
        }
        let (stores, names) = count_and_names(copies.iter().map(|c| c.store.as_str()));
        let nodes: Vec<&NodeFacts> = copies.iter().map(|c| c.node).collect();
        let zones: BTreeSet<&String> = nodes
            .iter()
            .filter_map(|n| n.labels.get(labels::NODE_ZONE))
            .collect();
        let permitted_by: BTreeSet<Vec<String>> = copies
            .iter()
            .flat_map(|copy| required_jurisdictions(copy, region, snapshot))
            .collect();
        Some(RegionCopies {
            stores,
            names,
            node_labels: common_labels(&snapshot.regions, &nodes),
            zones: zones.into_iter().take(64).cloned().collect(),
            provider_id_prefix: common_provider_id_prefix(&nodes),
            permitted_by: permitted_by
                .into_iter()
                .take(MAX_JURISDICTION_LISTS)
                .collect(),
        })
    }

    /// Summarizes the copies that a policy governs, grouped by data kind and region.
    #[must_use]
    pub fn under_policy(&self, policy: &str, snapshot: &ClusterSnapshot) -> Vec<PolicyCopies> {
        let mut groups: BTreeMap<(Data, &str), Vec<&str>> = BTreeMap::new();
        for copy in self.0.iter().filter(|c| c.policies.contains(&Some(policy))) {
            let group = groups.entry((copy.data, copy.region.as_str())).or_default();
            group.push(&copy.store);
        }
        let jurisdictions = |region: &str| {
            let found = snapshot.regions.iter().find(|r| r.name_any() == region);
            found.map_or_else(Vec::new, |r| r.spec.jurisdictions.clone())
        };
        groups
            .into_iter()
            .take(MAX_COPY_GROUPS)
            .map(|((data, region), store_names)| {
                let (stores, names) = count_and_names(store_names.into_iter());
                PolicyCopies {
                    data,
                    region: region.to_owned(),
                    jurisdictions: jurisdictions(region),
                    stores,
                    names,
                }
            })
            .collect()
    }
}

/// Returns the data kind and the node of each scheduled instance of a store.
fn instance_locations(store: &PrivacyDataStore) -> impl Iterator<Item = (Data, &str)> {
    let status = store.status.as_ref();
    let primary = status.and_then(|s| s.primary.as_deref());
    let total: i32 = store.spec.instances_everywhere();
    let instances = status.into_iter().flat_map(|s| &s.instances);
    instances.filter_map(move |instance| {
        // In a single-instance store, an instance other than the primary is a standby that is being
        // removed.
        let is_primary = primary.map_or(total <= 1, |name| name == instance.name);
        let data = if is_primary {
            Data::Primary
        } else {
            Data::Standby
        };
        Some((data, instance.node.as_deref()?))
    })
}

/// Returns the number of distinct stores and the first [`MAX_STORE_NAMES`] names.
fn count_and_names<'a>(stores: impl Iterator<Item = &'a str>) -> (i32, Vec<String>) {
    let distinct: BTreeSet<&str> = stores.collect();
    let count = i32::try_from(distinct.len()).unwrap_or(i32::MAX);
    let first = distinct
        .into_iter()
        .take(MAX_STORE_NAMES)
        .map(str::to_owned)
        .collect();
    (count, first)
}

/// Returns the jurisdictions that the Region needs for the copy to stay permitted. The Region must
/// keep at least one from each list.
///
/// There is one list for each policy that permits the copy through the Region's jurisdictions and
/// not through the Region's name.
fn required_jurisdictions(
    copy: &StoreCopy<'_>,
    region: &Region,
    snapshot: &ClusterSnapshot,
) -> Vec<Vec<String>> {
    let find_policy = |name: &str| snapshot.policies.iter().find(|p| p.name_any() == name);
    let required_by = |policy: &ResidencyPolicy| {
        let mut permits = policy.spec.permits.iter();
        let permit = permits.find(|p| p.data == copy.data)?;
        let jurisdictions = region.spec.jurisdictions.iter();
        let mut matching: Vec<String> = jurisdictions
            .filter(|j| permit.jurisdictions.contains(j))
            .cloned()
            .collect();
        matching.sort();
        (!permit.regions.contains(&copy.region) && !matching.is_empty()).then_some(matching)
    };
    let policies = copy.policies.into_iter().flatten().filter_map(find_policy);
    policies.filter_map(|policy| required_by(policy)).collect()
}

/// Returns the labels that all nodes share. Labels that a Region selects on, or is likely to, come
/// first so that the limit does not drop them.
fn common_labels(regions: &[Arc<Region>], nodes: &[&NodeFacts]) -> BTreeMap<String, String> {
    let Some((first, others)) = nodes.split_first() else {
        return BTreeMap::new();
    };
    // The verified region label is set by the operator, so it is no evidence of location.
    let common = first.labels.iter().filter(|(key, value)| {
        *key != labels::NODE_REGION && others.iter().all(|n| n.labels.get(*key) == Some(*value))
    });
    let (location_labels, rest): (Vec<_>, Vec<_>) = common.partition(|(key, _)| {
        let selects_on_key = |r: &Arc<Region>| {
            let nodes = &r.spec.nodes;
            nodes.labels.contains_key(*key) || nodes.except_labels.contains_key(*key)
        };
        key.starts_with("topology.kubernetes.io/") || regions.iter().any(selects_on_key)
    });
    location_labels
        .into_iter()
        .chain(rest)
        .take(MAX_NODE_LABELS)
        .map(|(k, v)| (k.clone(), v.clone()))
        .collect()
}

/// Returns the longest provider ID prefix that matches all nodes.
fn common_provider_id_prefix(nodes: &[&NodeFacts]) -> Option<String> {
    let ids: Option<Vec<&str>> = nodes.iter().map(|n| n.provider_id.as_deref()).collect();
    let ids = ids?;
    let first = ids.first()?;
    let ends = first.char_indices().map(|(at, c)| at + c.len_utf8());
    let mut prefixes = ends.rev().filter_map(|end| first.get(..end));
    let longest =
        prefixes.find(|p| p.len() <= 253 && ids.iter().all(|id| has_provider_id_prefix(id, p)));
    longest.map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use std::sync::Arc;

    fn object<T: serde::de::DeserializeOwned>(kind: &str, name: &str, spec: &Value) -> T {
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": kind, "metadata": { "name": name, "namespace": "ns" }, "spec": spec,
        }))
        .unwrap()
    }

    fn node(name: &str, zone: &str, id: &str) -> NodeFacts {
        let labels = [("region", "w"), (labels::NODE_ZONE, zone), ("host", name)];
        NodeFacts {
            name: name.into(),
            labels: labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
            provider_id: Some(id.into()),
            usable: true,
        }
    }

    fn store(name: &str, primary: &str, standby: &str) -> Arc<PrivacyDataStore> {
        let mut store: PrivacyDataStore = object(
            "PrivacyDataStore",
            name,
            &json!({
                "residencyPolicyRef": { "name": "records" }, "storage": { "size": "1Gi" },
                "placement": [{ "region": "west", "instances": 2 }],
            }),
        );
        let instances = json!([{ "name": "1", "node": primary }, { "name": "2", "node": standby }]);
        let status = json!({ "primary": "1", "instances": instances });
        store.status = serde_json::from_value(status).unwrap();
        Arc::new(store)
    }

    fn cluster_snapshot() -> ClusterSnapshot {
        let region = |name: &str, label: &str| {
            let nodes = json!({ "labels": { "region": label } });
            let spec = json!({ "jurisdictions": ["US", "US-OR"], "nodes": nodes });
            Arc::new(object::<Region>("Region", name, &spec))
        };
        let permits = json!([
            { "data": "Primary", "regions": ["west"] }, { "data": "Standby", "jurisdictions": ["US", "DE"] },
        ]);
        let records = object("ResidencyPolicy", "records", &json!({ "permits": permits }));
        ClusterSnapshot {
            regions: vec![region("west", "w"), region("east", "e")],
            policies: vec![Arc::new(records)],
            nodes: vec![
                node("w1", "a", "aws:///us-west-2a/i-1"),
                node("w2", "b", "aws:///us-west-2b/i-2"),
                node("w3", "c", "aws:///us-west-21/i-3"),
            ],
            stores: vec![store("one", "w1", "w2"), store("two", "w2", "gone")],
            ..ClusterSnapshot::default()
        }
    }

    #[test]
    fn region_summary_lists_stores_and_common_node_properties() {
        let mut snapshot = cluster_snapshot();
        let summarize = |snapshot: &ClusterSnapshot, n: usize| {
            DataCopies::from_snapshot(snapshot).in_region(&snapshot.regions[n], snapshot)
        };
        let west = summarize(&snapshot, 0).unwrap();
        assert_eq!(
            (west.stores, west.names),
            (2, vec!["ns/one".to_owned(), "ns/two".to_owned()])
        );
        assert_eq!(
            west.node_labels,
            [("region".to_owned(), "w".to_owned())].into()
        );
        assert_eq!(west.zones, ["a", "b"]);
        assert_eq!(west.provider_id_prefix.as_deref(), Some("aws:///us-west-2"));
        assert_eq!(west.permitted_by, [["US".to_owned()]]);
        assert_eq!(summarize(&snapshot, 1), None);
        // A prefix must not end in the middle of a number.
        snapshot.stores.push(store("three", "w3", "w3"));
        let prefix = summarize(&snapshot, 0).unwrap().provider_id_prefix;
        assert_eq!(prefix.as_deref(), Some("aws:///us-west-"));
        snapshot.nodes[0].provider_id = None;
        assert_eq!(summarize(&snapshot, 0).unwrap().provider_id_prefix, None);
    }

    #[test]
    fn policy_summary_groups_copies_by_data_kind_and_region() {
        let mut snapshot = cluster_snapshot();
        snapshot.namespace_policies = [("ns".to_owned(), "above".to_owned())].into();
        let copies = DataCopies::from_snapshot(&snapshot);
        let summary = copies.under_policy("records", &snapshot);
        let rows: Vec<_> = summary
            .iter()
            .map(|c| (c.data, c.region.as_str(), c.names.join(" ")))
            .collect();
        assert_eq!(
            rows,
            [
                (Data::Primary, "west", "ns/one ns/two".to_owned()),
                (Data::Standby, "west", "ns/one".to_owned()),
            ]
        );
        assert_eq!(summary[0].jurisdictions, ["US", "US-OR"]);
        assert_eq!(copies.under_policy("above", &snapshot), summary);
        assert_eq!(copies.under_policy("another", &snapshot), []);
    }

    #[test]
    fn summary_names_at_most_ten_stores() {
        let mut snapshot = cluster_snapshot();
        snapshot.stores = (0..200)
            .map(|n| store(&format!("s{n}"), "w1", "w2"))
            .collect();
        let west = DataCopies::from_snapshot(&snapshot).in_region(&snapshot.regions[0], &snapshot);
        let west = west.unwrap();
        assert_eq!((west.stores, west.names.len()), (200, 10));
    }
}
