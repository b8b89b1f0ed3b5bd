//! Summarizes data copies for the status of Regions and policies, so that admission control can
//! report which stores a change would affect.
//!
//! The summaries are bounded, because an object is transferred in full on every change. Only copies
//! on nodes with a verified Region are counted. Stores appear by namespace and name, never with
//! personal data.

use std::collections::{BTreeMap, BTreeSet};

use kube::ResourceExt;
use std::sync::Arc;

use super::plan::ClusterSeen;
use domicile_api::region::RegionCopies;
use domicile_api::residency_policy::{Data, PolicyCopies};
use domicile_api::{PrivacyDataStore, Region, ResidencyPolicy, labels};
use domicile_rules::residency::{NodeFacts, has_prefix, locate};

/// The maximum number of stores listed by name. The rest are only counted.
const NAMED: usize = 10;
const LABELS: usize = 64;
const NEEDS: usize = 16;
/// The maximum number of (data kind, region) groups in a policy's status.
const KINDS: usize = 128;

/// One data copy of a store.
#[derive(Clone, Debug)]
struct StoreCopy<'a> {
    /// The store as `NAMESPACE/NAME`.
    store: String,
    data: Data,
    region: String,
    node: &'a NodeFacts,
    /// The store's policy and its namespace's policy.
    policies: [Option<&'a str>; 2],
}

/// All data copies whose Region is known.
#[derive(Clone, Debug)]
pub struct Copies<'a>(Vec<StoreCopy<'a>>);

impl<'a> Copies<'a> {
    #[must_use]
    pub fn of(seen: &'a ClusterSeen) -> Self {
        let mut located: BTreeMap<&str, Option<(String, &NodeFacts)>> = BTreeMap::new();
        let nodes: BTreeMap<&str, &NodeFacts> =
            seen.nodes.iter().map(|n| (n.name.as_str(), n)).collect();
        let mut all = Vec::new();
        for store in &seen.stores {
            let namespace = store.namespace().unwrap_or_default();
            let policies = [
                Some(store.spec.residency_policy_ref.name.as_str()),
                seen.ceilings.get(&namespace).map(String::as_str),
            ];
            for (data, on) in instances(store) {
                let place = located.entry(on).or_insert_with(|| {
                    let node = *nodes.get(on)?;
                    let region = locate(node, seen.regions.iter().map(AsRef::as_ref));
                    Some((region.region()?.to_owned(), node))
                });
                if let Some((region, node)) = place.clone() {
                    all.push(StoreCopy {
                        store: format!("{namespace}/{}", store.name_any()),
                        data,
                        region,
                        node,
                        policies,
                    });
                }
            }
        }
        Self(all)
    }

    /// Summarizes the copies in a Region. Returns `None` if there are none.
    #[must_use]
    pub fn in_region(&self, region: &Region, seen: &ClusterSeen) -> Option<RegionCopies> {
        let name = region.name_any();
        let here: Vec<&StoreCopy<'_>> = self.0.iter().filter(|c| c.region == name).collect();
        if here.is_empty() {
            return None;
        }
        let (stores, names) = named(here.iter().map(|c| c.store.as_str()));
        let nodes: Vec<&NodeFacts> = here.iter().map(|c| c.node).collect();
        let zones: BTreeSet<&String> = nodes
            .iter()
            .filter_map(|n| n.labels.get(labels::NODE_ZONE))
            .collect();
        let needs: BTreeSet<Vec<String>> = here
            .iter()
            .flat_map(|copy| needs(copy, region, seen))
            .collect();
        Some(RegionCopies {
            stores,
            names,
            node_labels: common_labels(&seen.regions, &nodes),
            zones: zones.into_iter().take(64).cloned().collect(),
            provider_id_prefix: common_prefix(&nodes),
            permitted_by: needs.into_iter().take(NEEDS).collect(),
        })
    }

    /// Summarizes the copies that a policy governs, grouped by data kind and region.
    #[must_use]
    pub fn under_policy(&self, policy: &str, seen: &ClusterSeen) -> Vec<PolicyCopies> {
        let mut kinds: BTreeMap<(Data, &str), Vec<&str>> = BTreeMap::new();
        for copy in self.0.iter().filter(|c| c.policies.contains(&Some(policy))) {
            let kind = kinds.entry((copy.data, copy.region.as_str())).or_default();
            kind.push(&copy.store);
        }
        let jurisdictions = |region: &str| {
            let found = seen.regions.iter().find(|r| r.name_any() == region);
            found.map_or_else(Vec::new, |r| r.spec.jurisdictions.clone())
        };
        kinds
            .into_iter()
            .take(KINDS)
            .map(|((data, region), all)| {
                let (stores, names) = named(all.into_iter());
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
fn instances(store: &PrivacyDataStore) -> impl Iterator<Item = (Data, &str)> {
    let status = store.status.as_ref();
    let primary = status.and_then(|s| s.primary.as_deref());
    let total: i32 = store.spec.instances_everywhere();
    let all = status.into_iter().flat_map(|s| &s.instances);
    all.filter_map(move |instance| {
        // In a single-instance store, an instance other than the primary is a standby that is being
        // removed.
        let leads = primary.map_or(total <= 1, |name| name == instance.name);
        let data = if leads { Data::Primary } else { Data::Standby };
        Some((data, instance.node.as_deref()?))
    })
}

/// Returns the number of distinct stores and the first [`MAX_STORE_NAMES`] names.
fn named<'a>(stores: impl Iterator<Item = &'a str>) -> (i32, Vec<String>) {
    let all: BTreeSet<&str> = stores.collect();
    let count = i32::try_from(all.len()).unwrap_or(i32::MAX);
    let first = all.into_iter().take(NAMED).map(str::to_owned).collect();
    (count, first)
}

/// Returns, for each policy that permits the copy only by jurisdiction, the Region's matching
/// jurisdictions. The Region must keep at least one from each list.
fn needs(copy: &StoreCopy<'_>, region: &Region, seen: &ClusterSeen) -> Vec<Vec<String>> {
    let of = |name: &str| seen.policies.iter().find(|p| p.name_any() == name);
    let need = |policy: &ResidencyPolicy| {
        let mut permits = policy.spec.permits.iter();
        let permit = permits.find(|p| p.data == copy.data)?;
        let own = region.spec.jurisdictions.iter();
        let mut all: Vec<String> = own
            .filter(|j| permit.jurisdictions.contains(j))
            .cloned()
            .collect();
        all.sort();
        (!permit.regions.contains(&copy.region) && !all.is_empty()).then_some(all)
    };
    let policies = copy.policies.into_iter().flatten().filter_map(of);
    policies.filter_map(|policy| need(policy)).collect()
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
    let (witnesses, rest): (Vec<_>, Vec<_>) = common.partition(|(key, _)| {
        let named = |r: &Arc<Region>| {
            let nodes = &r.spec.nodes;
            nodes.labels.contains_key(*key) || nodes.except_labels.contains_key(*key)
        };
        key.starts_with("topology.kubernetes.io/") || regions.iter().any(named)
    });
    witnesses
        .into_iter()
        .chain(rest)
        .take(LABELS)
        .map(|(k, v)| (k.clone(), v.clone()))
        .collect()
}

/// Returns the longest provider ID prefix that matches all nodes.
fn common_prefix(nodes: &[&NodeFacts]) -> Option<String> {
    let ids: Option<Vec<&str>> = nodes.iter().map(|n| n.provider_id.as_deref()).collect();
    let ids = ids?;
    let first = ids.first()?;
    let ends = first.char_indices().map(|(at, c)| at + c.len_utf8());
    let mut prefixes = ends.rev().filter_map(|end| first.get(..end));
    let longest = prefixes.find(|p| p.len() <= 253 && ids.iter().all(|id| has_prefix(id, p)));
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

    fn world() -> ClusterSeen {
        let region = |name: &str, label: &str| {
            let nodes = json!({ "labels": { "region": label } });
            let spec = json!({ "jurisdictions": ["US", "US-OR"], "nodes": nodes });
            Arc::new(object::<Region>("Region", name, &spec))
        };
        let permits = json!([
            { "data": "Primary", "regions": ["west"] }, { "data": "Standby", "jurisdictions": ["US", "DE"] },
        ]);
        let records = object("ResidencyPolicy", "records", &json!({ "permits": permits }));
        ClusterSeen {
            regions: vec![region("west", "w"), region("east", "e")],
            policies: vec![Arc::new(records)],
            nodes: vec![
                node("w1", "a", "aws:///us-west-2a/i-1"),
                node("w2", "b", "aws:///us-west-2b/i-2"),
                node("w3", "c", "aws:///us-west-21/i-3"),
            ],
            stores: vec![store("one", "w1", "w2"), store("two", "w2", "gone")],
            ..ClusterSeen::default()
        }
    }

    #[test]
    fn a_region_says_who_is_there_and_what_their_nodes_have_in_common() {
        let mut seen = world();
        let of = |seen: &ClusterSeen, n: usize| Copies::of(seen).in_region(&seen.regions[n], seen);
        let west = of(&seen, 0).unwrap();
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
        assert_eq!(of(&seen, 1), None);
        // A prefix must not end in the middle of a number.
        seen.stores.push(store("three", "w3", "w3"));
        let prefix = of(&seen, 0).unwrap().provider_id_prefix;
        assert_eq!(prefix.as_deref(), Some("aws:///us-west-"));
        seen.nodes[0].provider_id = None;
        assert_eq!(of(&seen, 0).unwrap().provider_id_prefix, None);
    }

    #[test]
    fn a_policy_says_whose_copies_of_which_kind_are_where() {
        let mut seen = world();
        seen.ceilings = [("ns".to_owned(), "above".to_owned())].into();
        let copies = Copies::of(&seen);
        let told = copies.under_policy("records", &seen);
        let brief: Vec<_> = told
            .iter()
            .map(|c| (c.data, c.region.as_str(), c.names.join(" ")))
            .collect();
        assert_eq!(
            brief,
            [
                (Data::Primary, "west", "ns/one ns/two".to_owned()),
                (Data::Standby, "west", "ns/one".to_owned()),
            ]
        );
        assert_eq!(told[0].jurisdictions, ["US", "US-OR"]);
        assert_eq!(copies.under_policy("above", &seen), told);
        assert_eq!(copies.under_policy("another", &seen), []);
    }

    #[test]
    fn however_many_stores_there_are_ten_are_named() {
        let mut seen = world();
        seen.stores = (0..200)
            .map(|n| store(&format!("s{n}"), "w1", "w2"))
            .collect();
        let west = Copies::of(&seen).in_region(&seen.regions[0], &seen);
        let west = west.unwrap();
        assert_eq!((west.stores, west.names.len()), (200, 10));
    }
}
