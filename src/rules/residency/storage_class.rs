//! Checks that a StorageClass cannot provision volumes in a region that the data residency policy
//! forbids.
//!
//! If a volume is provisioned before its pod is scheduled, the driver chooses the location. A class
//! must therefore use `WaitForFirstConsumer`, or be restricted to nodes in permitted regions. The
//! region of a topology is determined from the nodes that match it, never from its name.

use std::collections::{BTreeMap, BTreeSet};

use super::{NodeFacts, locate_node};
use domicile_api::Region;

/// The properties of a StorageClass that affect residency.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StorageClassFacts {
    pub name: String,
    /// Whether `volumeBindingMode` is `Immediate` (the Kubernetes default), which binds before the
    /// pod is scheduled.
    pub immediate: bool,
    /// Whether the class binds existing volumes (`kubernetes.io/no-provisioner`), regardless of its
    /// topologies.
    pub statically_provisioned: bool,
    /// The `allowedTopologies`: alternative terms, each of which maps labels to their allowed
    /// values.
    pub topologies: Vec<BTreeMap<String, BTreeSet<String>>>,
}

/// A StorageClass that could provision a volume in a forbidden region.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "StorageClass {class} has volumeBindingMode Immediate and {cause}: use a StorageClass with volumeBindingMode WaitForFirstConsumer"
)]
pub struct StorageClassError {
    pub class: String,
    pub cause: TopologyError,
}

/// Why the topologies of a class with immediate binding do not confine its volumes. Each message
/// continues the sentence of [`StorageClassError`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TopologyError {
    #[error("binds PVCs to existing volumes, which could be in any region")]
    StaticallyProvisioned,
    #[error("no allowedTopologies, so a volume could be provisioned in any region")]
    Unrestricted,
    #[error("allows topology {topology}, whose region is unknown because no node matches it")]
    NoMatchingNode { topology: String },
    #[error(
        "allows topology {topology}, which includes node {node} in region {region}. The residency policy does not permit that region"
    )]
    RegionForbidden {
        topology: String,
        node: String,
        region: String,
    },
    #[error("allows topology {topology}, which includes node {node}, whose region is not verified")]
    NodeNotVerified { topology: String, node: String },
}

/// Checks that `class` can provision volumes only in regions that `permitted` accepts.
pub fn check_storage_class<'a>(
    class: &StorageClassFacts,
    permitted: impl Fn(&str) -> bool,
    nodes: &[NodeFacts],
    regions: impl IntoIterator<Item = &'a Region>,
) -> Result<(), StorageClassError> {
    if !class.immediate {
        return Ok(());
    }
    let reject = |cause| {
        Err(StorageClassError {
            class: class.name.clone(),
            cause,
        })
    };
    if class.statically_provisioned {
        return reject(TopologyError::StaticallyProvisioned);
    }
    if class.topologies.is_empty() {
        return reject(TopologyError::Unrestricted);
    }
    let regions: Vec<&Region> = regions.into_iter().collect();
    for term in &class.topologies {
        let topology = term
            .iter()
            .map(|(key, values)| {
                let values: Vec<&str> = values.iter().map(String::as_str).collect();
                format!("{key}={}", values.join("|"))
            })
            .collect::<Vec<_>>()
            .join(", ");
        let matching_nodes: Vec<&NodeFacts> = nodes
            .iter()
            .filter(|n| {
                term.iter().all(|(key, values)| {
                    n.labels
                        .get(key)
                        .is_some_and(|value| values.contains(value))
                })
            })
            .collect();
        if matching_nodes.is_empty() {
            return reject(TopologyError::NoMatchingNode { topology });
        }
        for node in matching_nodes {
            let location = locate_node(node, regions.iter().copied());
            match location.region() {
                Some(region) if permitted(region) => {}
                Some(region) => {
                    return reject(TopologyError::RegionForbidden {
                        topology,
                        node: node.name.clone(),
                        region: region.to_owned(),
                    });
                }
                None => {
                    return reject(TopologyError::NodeNotVerified {
                        topology,
                        node: node.name.clone(),
                    });
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::region::{NodeCriteria, RegionSpec};

    fn nodes_and_regions() -> (Vec<NodeFacts>, Vec<Region>) {
        let node = |name: &str, region: &str, zone: &str| NodeFacts {
            name: name.into(),
            labels: [("region", region), ("zone", zone)]
                .map(|(k, v)| (k.to_owned(), v.to_owned()))
                .into(),
            ..NodeFacts::default()
        };
        let region = |name: &str| {
            Region::new(
                name,
                RegionSpec {
                    buckets: None,
                    jurisdictions: vec![],
                    nodes: NodeCriteria {
                        labels: [("region".to_owned(), name.to_owned())].into(),
                        provider_id_prefix: None,
                        ..NodeCriteria::default()
                    },
                },
            )
        };
        (
            vec![
                node("w1", "west", "a"),
                node("w2", "west", "b"),
                node("c1", "eu", "c"),
                node("x", "?", "d"),
            ],
            vec![region("west"), region("eu")],
        )
    }

    fn class(immediate: bool, topologies: &[&[(&str, &[&str])]]) -> StorageClassFacts {
        StorageClassFacts {
            name: "fast".into(),
            immediate,
            statically_provisioned: false,
            topologies: topologies
                .iter()
                .map(|term| {
                    term.iter()
                        .map(|(k, v)| {
                            ((*k).to_owned(), v.iter().map(|v| (*v).to_owned()).collect())
                        })
                        .collect()
                })
                .collect(),
        }
    }

    fn verdict(class: &StorageClassFacts) -> Result<(), String> {
        let (nodes, regions) = nodes_and_regions();
        check_storage_class(class, |r| r == "west", &nodes, &regions)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn immediate_binding_requires_permitted_topologies() {
        assert_eq!(verdict(&class(false, &[])), Ok(()));
        assert_eq!(verdict(&class(true, &[&[("zone", &["a", "b"])]])), Ok(()));
        assert_eq!(
            verdict(&class(true, &[&[("region", &["west"]), ("zone", &["a"])]])),
            Ok(())
        );
        assert_eq!(
            verdict(&class(true, &[])).unwrap_err(),
            "StorageClass fast has volumeBindingMode Immediate and no allowedTopologies, so a volume could be provisioned in any \
             region: use a StorageClass with volumeBindingMode WaitForFirstConsumer"
        );
        let out_of_policy = verdict(&class(true, &[&[("zone", &["a"])], &[("zone", &["c"])]]));
        assert!(
            out_of_policy
                .unwrap_err()
                .contains("includes node c1 in region eu")
        );
        let unverified = verdict(&class(true, &[&[("zone", &["d"])]]));
        assert!(
            unverified
                .unwrap_err()
                .contains("node x, whose region is not verified")
        );
        let unknown = verdict(&class(true, &[&[("zone", &["z"])]]));
        assert!(
            unknown
                .unwrap_err()
                .contains("unknown because no node matches it")
        );
        let static_class = StorageClassFacts {
            statically_provisioned: true,
            ..class(true, &[&[("zone", &["a"])]])
        };
        assert!(verdict(&static_class).is_err());
    }
}
