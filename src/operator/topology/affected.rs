//! Determines which stores and workflows the operator must reconcile after a change to stores or to
//! the *topology*: the nodes, Regions and residency policies.
//!
//! Each object has a fingerprint (a hash) of the topology that affects it, so a node change
//! triggers reconciliation only for the stores in its region. This is an optimization: every object
//! is also resynced once a minute. Everything except [`queue_changed`] is pure.

use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use futures::{Stream, StreamExt};
use kube::ResourceExt;

use super::spec_version;
use crate::common::context::Context;
use crate::common::full_volumes::full_volumes_outage;
use crate::common::references::ReferenceCaches;
use crate::common::work_queue::{ObjectKey, Priority, WorkQueue};
use domicile_api::{PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow, labels};
use domicile_rules::residency::{NodeFacts, RegionMatch, is_identified_by_labels, locate_node};

/// The cluster-scoped state that can affect a store or a workflow.
pub struct Topology<'a> {
    pub regions: &'a [Arc<Region>],
    pub policies: &'a [Arc<ResidencyPolicy>],
    pub nodes: &'a [NodeFacts],
    /// The labels of each namespace. They name its namespace policy and determine which policies it
    /// may use.
    pub namespaces: &'a BTreeMap<String, BTreeMap<String, String>>,
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A [`Topology`] with node fingerprints indexed by region and by node name.
struct TopologyIndex<'a> {
    topology: &'a Topology<'a>,
    by_region: BTreeMap<String, Vec<u64>>,
    by_node: HashMap<&'a str, u64>,
}

impl<'a> TopologyIndex<'a> {
    fn new(topology: &'a Topology<'a>) -> Self {
        let mut by_region: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        let mut by_node: HashMap<&str, u64> = HashMap::new();
        for node in topology.nodes {
            let location = locate_node(node, topology.regions.iter().map(AsRef::as_ref));
            let matching_regions = match location {
                RegionMatch::Unique(region) => vec![region],
                RegionMatch::Ambiguous(regions) => regions,
                RegionMatch::Unmatched => Vec::new(),
            };
            let fingerprint = hash((node, &matching_regions));
            by_node.insert(&node.name, fingerprint);
            let mut affected_regions: BTreeSet<String> = matching_regions.into_iter().collect();
            // A stale verified region label on a node blocks placement in the region that it names.
            affected_regions.extend(node.labels.get(labels::NODE_REGION).cloned());
            for region in affected_regions {
                by_region.entry(region).or_default().push(fingerprint);
            }
        }
        for fingerprints in by_region.values_mut() {
            fingerprints.sort_unstable();
        }
        Self {
            topology,
            by_region,
            by_node,
        }
    }

    /// Hashes everything that affects one object: its policy and its namespace's policy, the
    /// Regions that they or the object name, the nodes that match those Regions, and the nodes on
    /// which the object runs.
    fn fingerprint<'b>(
        &'b self,
        namespace: &str,
        policy: &String,
        mut region_names: BTreeSet<&'b str>,
        nodes: impl Iterator<Item = &'b str>,
    ) -> u64 {
        let namespace = self.topology.namespaces.get(namespace);
        let namespace_policy = namespace.and_then(|labels| labels.get(labels::RESIDENCY));
        let policies: Vec<&Arc<ResidencyPolicy>> = [Some(policy), namespace_policy]
            .into_iter()
            .flatten()
            .filter_map(|name| {
                let mut candidates = self.topology.policies.iter();
                candidates.find(|p| p.name_any() == *name)
            })
            .collect();
        for permit in policies.iter().flat_map(|p| &p.spec.permits) {
            region_names.extend(permit.regions.iter().map(String::as_str));
            let shares_jurisdiction = |r: &&Arc<Region>| {
                let jurisdictions = &r.spec.jurisdictions;
                jurisdictions
                    .iter()
                    .any(|j| permit.jurisdictions.contains(j))
            };
            let candidates = self.topology.regions.iter().filter(shares_jurisdiction);
            region_names.extend(candidates.filter_map(|r| r.metadata.name.as_deref()));
        }
        let regions: Vec<_> = region_names
            .into_iter()
            .map(|name| {
                let mut candidates = self.topology.regions.iter();
                let region = candidates.find(|r| r.name_any() == name);
                // A pod's node affinity can also depend on the other Regions.
                let others = || self.topology.regions.iter().map(AsRef::as_ref);
                (
                    name,
                    region.map(|r| {
                        (
                            spec_version(r.as_ref()),
                            is_identified_by_labels(r, others()),
                        )
                    }),
                    self.by_region.get(name),
                )
            })
            .collect();
        let current_nodes: Vec<_> = nodes.map(|node| (node, self.by_node.get(node))).collect();
        let policies: Vec<_> = policies.iter().map(|p| spec_version(p.as_ref())).collect();
        hash((namespace, policies, regions, current_nodes))
    }
}

fn object_key(object: &impl ResourceExt) -> Option<ObjectKey> {
    Some((object.namespace()?, object.name_any()))
}

/// Returns the fingerprint of each store. Nodes that are related to a store only through a retained
/// volume are not included.
#[must_use]
pub fn store_fingerprints(
    topology: &Topology<'_>,
    stores: &[Arc<PrivacyDataStore>],
) -> HashMap<ObjectKey, u64> {
    let index = TopologyIndex::new(topology);
    let fingerprint_of = |store: &PrivacyDataStore| {
        let region_names = store.spec.placement().iter().map(|p| p.region.as_str());
        let instances = store.status.iter().flat_map(|s| &s.instances);
        let current_nodes = instances.filter_map(|i| i.node.as_deref());
        let policy = &store.spec.residency_policy_ref.name;
        let key = object_key(store)?;
        let fingerprint = index.fingerprint(&key.0, policy, region_names.collect(), current_nodes);
        Some((key, fingerprint))
    };
    stores.iter().filter_map(|s| fingerprint_of(s)).collect()
}

/// Returns the fingerprint of each workflow, which covers the topology and the stores that the
/// workflow references.
#[must_use]
pub fn workflow_fingerprints(
    topology: &Topology<'_>,
    workflows: &[Arc<RightsWorkflow>],
    stores: &[Arc<PrivacyDataStore>],
) -> HashMap<ObjectKey, u64> {
    let index = TopologyIndex::new(topology);
    let stores: HashMap<ObjectKey, u64> = stores
        .iter()
        .filter_map(|s| Some((object_key(s.as_ref())?, hash_store_for_workflows(s))))
        .collect();
    let fingerprint = |workflow: &RightsWorkflow| {
        let spec = &workflow.spec;
        let references = spec.workers.pools.iter().map(|p| p.region.as_str());
        let key = object_key(workflow)?;
        // Workflow pods run only in permitted regions, which the policy already names.
        let topology_fingerprint = index.fingerprint(
            &key.0,
            &spec.residency_policy_ref.name,
            references.collect(),
            std::iter::empty(),
        );
        let targets = spec.targets.iter().filter_map(|t| t.postgresql.as_ref());
        let references = targets.filter_map(|t| t.store_ref.as_ref());
        let stores: Vec<_> = std::iter::once(&spec.ledger_ref)
            .chain(references)
            .map(|r| stores.get(&(key.0.clone(), r.name.clone())))
            .collect();
        let fingerprint = hash((topology_fingerprint, stores));
        Some((key, fingerprint))
    };
    workflows.iter().filter_map(|w| fingerprint(w)).collect()
}

/// Hashes the parts of a store that affect the workflows that reference it.
pub(super) fn hash_store_for_workflows(store: &PrivacyDataStore) -> u64 {
    let status = store.status.as_ref();
    let mut instances: Vec<_> = status
        .iter()
        .flat_map(|s| &s.instances)
        .map(|i| (&i.name, &i.trusts, &i.signed_by, &i.rights_troubles))
        .collect();
    instances.sort();
    let mut grants: Vec<_> = status.iter().flat_map(|s| &s.rights).collect();
    grants.sort_by(|a, b| a.workflow.cmp(&b.workflow));
    let remote = status.iter().flat_map(|s| &s.elsewhere);
    let remote: BTreeSet<_> = remote.map(|i| &i.name).collect();
    let outage = full_volumes_outage(store);
    hash((spec_version(store), instances, remote, grants, outage))
}

/// Returns the keys whose fingerprint is new or has changed.
#[must_use]
pub fn changed_keys(
    previous: &HashMap<ObjectKey, u64>,
    current: &HashMap<ObjectKey, u64>,
) -> Vec<ObjectKey> {
    current
        .iter()
        .filter(|(key, fingerprint)| previous.get(*key) != Some(fingerprint))
        .map(|(key, _)| key.clone())
        .collect()
}

/// Returns the stores that have an instance on a node that has changed or was deleted. The nodes
/// must be sorted.
fn stores_on_changed_nodes(
    previous: &[NodeFacts],
    current: &[NodeFacts],
    stores: &[Arc<PrivacyDataStore>],
) -> Vec<ObjectKey> {
    let changed = previous
        .iter()
        .filter(|node| current.binary_search(node).is_err());
    let changed: BTreeSet<&String> = changed.map(|node| &node.name).collect();
    let affected = stores.iter().filter(|store| {
        let instances = store.status.iter().flat_map(|s| &s.instances);
        instances
            .filter_map(|i| i.node.as_ref())
            .any(|node| changed.contains(node))
    });
    affected.filter_map(|store| object_key(&**store)).collect()
}

/// Queues the stores on changed nodes ahead of the other stores in the region, for each item of
/// `changes`.
pub async fn queue_stores_on_changed_nodes(
    ctx: &Context,
    references: &ReferenceCaches,
    changes: impl Stream<Item = ()>,
    queue: &WorkQueue,
) {
    let (mut changes, mut previous) = (std::pin::pin!(changes), ctx.node_facts());
    while changes.next().await.is_some() {
        let current = ctx.node_facts();
        for key in stores_on_changed_nodes(&previous, &current, &references.stores.state()) {
            queue.add(key, Priority::Urgent);
        }
        previous = current;
    }
}

/// Queues the objects whose fingerprint has changed, for each item of `changes`.
pub async fn queue_changed(
    ctx: &Context,
    references: &ReferenceCaches,
    changes: impl Stream<Item = ()>,
    queue: &WorkQueue,
    fingerprints: impl Fn(&Topology<'_>) -> HashMap<ObjectKey, u64>,
) {
    let compute = || {
        fingerprints(&Topology {
            regions: &ctx.regions.state(),
            policies: &ctx.policies.state(),
            nodes: &ctx.node_facts(),
            namespaces: &references.namespace_labels(),
        })
    };
    let (mut changes, mut previous) = (std::pin::pin!(changes), compute());
    while changes.next().await.is_some() {
        let current = compute();
        for key in changed_keys(&previous, &current) {
            // The change may be a residency violation, which must not wait behind resyncs.
            queue.add(key, Priority::Converging);
        }
        previous = current;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::region::{NodeCriteria, RegionSpec};
    use serde_json::json;

    const LABEL: &str = "topology.kubernetes.io/region";

    fn region(name: &str) -> Arc<Region> {
        let nodes = NodeCriteria {
            labels: [(LABEL.to_owned(), name.to_owned())].into(),
            provider_id_prefix: None,
            ..NodeCriteria::default()
        };
        Arc::new(Region::new(
            name,
            RegionSpec {
                buckets: None,
                jurisdictions: vec![],
                nodes,
            },
        ))
    }

    fn node(name: &str, region: &str) -> NodeFacts {
        NodeFacts {
            name: name.into(),
            labels: [(LABEL.to_owned(), region.to_owned())].into(),
            provider_id: None,
            usable: true,
        }
    }

    fn store(name: &str, region: &str, node_name: &str) -> Arc<PrivacyDataStore> {
        let object = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
            "metadata": { "name": name, "namespace": "ns" },
            "spec": {
                "residencyPolicyRef": { "name": region },
                "placement": [{ "region": region, "instances": 1 }], "storage": { "size": "1Gi" },
            },
            "status": { "instances": [{ "name": format!("{name}-1"), "node": node_name }] },
        });
        Arc::new(serde_json::from_value(object).unwrap())
    }

    fn policy(name: &str) -> Arc<ResidencyPolicy> {
        let spec = json!({ "permits": [{ "data": "Primary", "regions": [name] }] });
        Arc::new(ResidencyPolicy::new(
            name,
            serde_json::from_value(spec).unwrap(),
        ))
    }

    /// Returns the stores affected by `change`. The fixture has a store in the west (`w`), one in
    /// the east (`e`), and a western store whose instance runs in the north (`n`).
    fn affected_by(change: impl FnOnce(&mut Vec<NodeFacts>, &mut Vec<Arc<Region>>)) -> Vec<String> {
        let stores = [
            store("w", "west", "w1"),
            store("e", "east", "e1"),
            store("n", "west", "n1"),
        ];
        let policies = [policy("west"), policy("east")];
        let mut nodes = vec![
            node("w1", "west"),
            node("e1", "east"),
            node("n1", "north"),
            node("n2", "north"),
        ];
        let mut regions = vec![region("west"), region("east"), region("north")];
        let namespaces = BTreeMap::new();
        let fingerprints = |nodes: &[NodeFacts], regions: &[Arc<Region>]| {
            store_fingerprints(
                &Topology {
                    regions,
                    policies: &policies,
                    nodes,
                    namespaces: &namespaces,
                },
                &stores,
            )
        };
        let before = fingerprints(&nodes, &regions);
        change(&mut nodes, &mut regions);
        let changed = changed_keys(&before, &fingerprints(&nodes, &regions));
        let mut names: Vec<String> = changed.into_iter().map(|(_, name)| name).collect();
        names.sort();
        names
    }

    #[test]
    fn node_change_affects_stores_in_its_region_or_on_the_node() {
        let none: [&str; 0] = [];
        assert_eq!(affected_by(|_, _| ()), none);
        assert_eq!(affected_by(|nodes, _| nodes.reverse()), none);
        assert_eq!(affected_by(|nodes, _| nodes[1].usable = false), ["e"]);
        assert_eq!(affected_by(|nodes, _| drop(nodes.remove(0))), ["n", "w"]);
        assert_eq!(
            affected_by(|nodes, _| nodes.push(node("w2", "west"))),
            ["n", "w"]
        );
        // No policy permits the north, but one instance runs there.
        assert_eq!(affected_by(|nodes, _| nodes[2].usable = false), ["n"]);
        assert_eq!(affected_by(|nodes, _| nodes[3].usable = false), none);
        // A node moves into the east, and a node moves out of it.
        assert_eq!(affected_by(|nodes, _| nodes[3] = node("n2", "east")), ["e"]);
        assert_eq!(
            affected_by(|nodes, _| nodes[1] = node("e1", "north")),
            ["e"]
        );
    }

    #[test]
    fn stale_region_label_affects_stores_of_that_region() {
        let set_region_label = |node: &mut NodeFacts, label: Option<&str>| match label {
            Some(label) => drop(node.labels.insert(labels::NODE_REGION.into(), label.into())),
            None => drop(node.labels.remove(labels::NODE_REGION)),
        };
        assert_eq!(
            affected_by(|n, _| set_region_label(&mut n[3], Some("east"))),
            ["e"]
        );
        assert_eq!(
            affected_by(|n, _| set_region_label(&mut n[3], None)),
            [""; 0]
        );
    }

    #[test]
    fn region_permitted_by_jurisdiction_affects_store() {
        let mut us_policy = (*policy("none")).clone();
        us_policy.spec.permits[0].jurisdictions = vec!["US".into()];
        let policies = [Arc::new(us_policy)];
        let stores = [store("s", "none", "x")];
        let fingerprints = |regions: &[Arc<Region>], nodes: &[NodeFacts]| {
            let topology = Topology {
                regions,
                policies: &policies,
                nodes,
                namespaces: &BTreeMap::new(),
            };
            store_fingerprints(&topology, &stores)
        };
        let mut west = (*region("west")).clone();
        let plain = fingerprints(&[Arc::new(west.clone())], &[]);
        assert_eq!(
            changed_keys(&plain, &fingerprints(&[], &[])),
            [],
            "the policy does not reference the Region"
        );
        west.spec.jurisdictions = vec!["US".into()];
        let listed = fingerprints(&[Arc::new(west.clone())], &[]);
        assert_eq!(changed_keys(&plain, &listed).len(), 1);
        let with_node = fingerprints(&[Arc::new(west)], &[node("w1", "west")]);
        assert_eq!(changed_keys(&listed, &with_node).len(), 1);
    }

    #[test]
    fn relabeled_or_deleted_node_is_urgent_only_for_its_own_stores() {
        let stores = ["w1", "w2", "w3"].map(|name| store(name, "west", name));
        let before = ["w1", "w2", "w3"].map(|name| node(name, "west"));
        let after = [node("w1", "east"), node("w2", "west"), node("w4", "west")];
        let urgent = stores_on_changed_nodes(&before, &after, &stores);
        assert_eq!(
            urgent.iter().map(|(_, name)| name).collect::<Vec<_>>(),
            ["w1", "w3"]
        );
    }

    #[test]
    fn region_change_affects_stores_that_name_it_or_use_its_nodes() {
        let duplicate = |name: &str| {
            let mut duplicate = (*region(name)).clone();
            duplicate.metadata.name = Some("twin".into());
            Arc::new(duplicate)
        };
        assert_eq!(
            affected_by(|_, regions| regions.push(duplicate("east"))),
            ["e"]
        );
        assert_eq!(
            affected_by(|_, regions| regions.push(duplicate("north"))),
            ["n"]
        );
        assert_eq!(affected_by(|_, r| drop(r.remove(1))), ["e"]);
        let changed = |r: &mut Vec<Arc<Region>>, n: usize| {
            let mut region = (*r[n]).clone();
            region.metadata.generation = Some(2);
            r[n] = Arc::new(region);
        };
        assert_eq!(affected_by(|_, r| changed(r, 0)), ["n", "w"]);
        assert_eq!(affected_by(|_, r| changed(r, 2)), [""; 0]);
    }

    #[test]
    fn policy_change_affects_stores_and_namespaces_that_name_it() {
        let stores = [store("w", "west", "w1"), store("e", "east", "e1")];
        let mut policies = vec![policy("west"), policy("east"), policy("ceiling")];
        let fingerprints = |policies: &[Arc<ResidencyPolicy>], namespace_policy: Option<&str>| {
            let labels = |c: &str| [(labels::RESIDENCY.to_owned(), c.to_owned())].into();
            let namespaces = namespace_policy.map(|c| ("ns".to_owned(), labels(c)));
            let topology = Topology {
                regions: &[],
                policies,
                nodes: &[],
                namespaces: &namespaces.into_iter().collect(),
            };
            store_fingerprints(&topology, &stores)
        };
        let (unrestricted, restricted) = (
            fingerprints(&policies, None),
            fingerprints(&policies, Some("ceiling")),
        );
        assert_eq!(changed_keys(&unrestricted, &restricted).len(), 2);
        let mut other = (*policies[2]).clone();
        other.metadata.generation = Some(2);
        policies[2] = Arc::new(other);
        assert_eq!(
            changed_keys(&unrestricted, &fingerprints(&policies, None)),
            []
        );
        assert_eq!(
            changed_keys(&restricted, &fingerprints(&policies, Some("ceiling"))).len(),
            2
        );
        policies.remove(1);
        let changed = changed_keys(&unrestricted, &fingerprints(&policies, None));
        assert_eq!(changed, [("ns".to_owned(), "e".to_owned())]);
        assert_eq!(changed_keys(&HashMap::new(), &unrestricted).len(), 2);
    }
}
