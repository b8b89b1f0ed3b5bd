//! Decides which nodes a pod may be bound to (scheduled onto), in a namespace that is labeled with
//! a `ResidencyPolicy`. A ResidencyPolicy lists the regions in which personal data is permitted.
//!
//! The API server enforces the decision with the `domicile-binding` admission policy. This module
//! has two parts:
//!
//! - `admission_data` computes the part of the ResidencyPolicy's status that the admission policy
//!   reads.
//! - `check_binding` makes the same decision as the admission policy. A test checks that their
//!   messages are identical.
//!
//! At binding time, the API server shows admission the Binding but not the pod. Any pod of the
//! namespace is therefore admitted wherever the policy permits any kind of pod. Per-instance
//! placement is enforced by node affinity, and checked again in every reconciliation.

use std::collections::BTreeSet;

use super::{NodeFacts, ResidencyPermissions, locate_node};
use domicile_api::residency_policy::{Data, ResidencyPolicyStatus, ResolvedPermit};
use domicile_api::{Region, ResidencyPolicy, labels};

/// The kinds of data that a pod may hold or process. `Backup`, `Snapshot` and `Export` describe
/// data at rest, and do not permit pods.
pub const POD_KINDS: [Data; 4] = [Data::Primary, Data::Standby, Data::Worker, Data::Gateway];
/// The kinds of data that a pod of a store (a PostgreSQL cluster) may hold.
pub const STORE_KINDS: [Data; 2] = [Data::Primary, Data::Standby];
/// The maximum number of nodes in a policy's status. An object in etcd is limited in size, and is
/// sent in full on every change.
pub const MAX_PUBLISHED_NODES: usize = 1000;

/// The part of a policy's status that admission reads.
#[derive(Clone, Debug, PartialEq)]
pub struct AdmissionData {
    /// The permitted regions for each kind of data.
    pub permits: Vec<ResolvedPermit>,
    /// The nodes on which pods are permitted. `None` if there are more than
    /// [`MAX_PUBLISHED_NODES`].
    pub nodes: Option<Vec<String>>,
}

/// Computes the data that admission needs to enforce `permissions`.
#[must_use]
pub fn admission_data<'a>(
    permissions: &ResidencyPermissions,
    regions: impl IntoIterator<Item = &'a Region> + Clone,
    nodes: &[NodeFacts],
) -> AdmissionData {
    let located: Vec<(&NodeFacts, String)> = nodes
        .iter()
        .filter_map(|n| Some((n, locate_node(n, regions.clone()).region()?.to_owned())))
        .collect();
    let mut permits = permissions.resolved_permits(regions);
    for permit in &mut permits {
        // A Region may be defined by provider ID alone. Admission then recognizes it by the region
        // labels of its nodes.
        let label_values = located
            .iter()
            .filter(|(_, region)| permit.regions.contains(region))
            .filter_map(|(node, _)| node.labels.get(labels::NODE_TOPOLOGY_REGION).cloned());
        let merged: BTreeSet<String> = permit.node_regions.drain(..).chain(label_values).collect();
        permit.node_regions = merged.into_iter().collect();
    }
    let permitted_nodes: BTreeSet<String> = located
        .into_iter()
        .filter(|(_, region)| {
            POD_KINDS
                .iter()
                .any(|data| permissions.permits(*data, region))
        })
        .map(|(node, _)| node.name.clone())
        .collect();
    AdmissionData {
        permits,
        nodes: (permitted_nodes.len() <= MAX_PUBLISHED_NODES)
            .then(|| permitted_nodes.into_iter().collect()),
    }
}

/// The binding of a pod to a node, as admission sees it.
#[derive(Clone, Copy, Debug)]
pub struct PodBinding<'a> {
    pub namespace: &'a str,
    pub node: &'a str,
    /// The node's `topology.kubernetes.io/region` label, if the API server copied it to the
    /// request.
    pub region: Option<&'a str>,
    /// The kinds of data that the pod may hold.
    pub kinds: &'a [Data],
}

/// Why a binding is denied. The messages are those of the admission policy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BindingError {
    #[error(
        "ResidencyPolicy {policy} permits nothing until the operator has reconciled its current generation: check its status"
    )]
    PolicyNotReconciled { policy: String },
    #[error(
        "node {} is in region {region}, where ResidencyPolicy {} ({}) does not permit pods of namespace {}; permitted regions: {}",
        .denied.node, .denied.policy, .denied.basis, .denied.namespace, .denied.permitted_regions
    )]
    RegionForbidden {
        region: String,
        denied: Box<DeniedBinding>,
    },
    #[error(
        "node {} is not verified to be in a region where ResidencyPolicy {} ({}) permits pods of namespace {}; \
         permitted regions: {}; for details, run kubectl domicile explain policy {}",
        .denied.node, .denied.policy, .denied.basis, .denied.namespace, .denied.permitted_regions, .denied.policy
    )]
    NodeNotVerified { denied: Box<DeniedBinding> },
}

/// The details that a denial message names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeniedBinding {
    namespace: String,
    node: String,
    policy: String,
    basis: String,
    permitted_regions: String,
}

/// Checks a binding in a namespace labeled with `policy` against the policy's status.
pub fn check_binding(
    policy: &ResidencyPolicy,
    binding: &PodBinding<'_>,
) -> Result<(), BindingError> {
    let name = policy.metadata.name.as_deref().unwrap_or_default();
    let status = policy.status.as_ref().filter(|s| {
        s.observed_generation
            .is_some_and(|observed| observed >= policy.metadata.generation.unwrap_or(0))
    });
    let Some(status) = status else {
        return Err(BindingError::PolicyNotReconciled {
            policy: name.to_owned(),
        });
    };
    let permitted = node_regions(status, binding.kinds);
    let verified = status
        .nodes
        .as_ref()
        .is_none_or(|nodes| nodes.iter().any(|n| n == binding.node));
    let forbidden_region = binding.region.filter(|r| !permitted.contains(*r));
    let has_evidence = binding.region.is_some() || status.nodes.is_some();
    if verified && has_evidence && forbidden_region.is_none() {
        return Ok(());
    }
    let permitted_regions = if permitted.is_empty() {
        "none".to_owned()
    } else {
        permitted.into_iter().collect::<Vec<_>>().join(", ")
    };
    let denied = Box::new(DeniedBinding {
        namespace: binding.namespace.to_owned(),
        node: binding.node.to_owned(),
        policy: name.to_owned(),
        basis: format_basis(policy),
        permitted_regions,
    });
    Err(match forbidden_region {
        Some(region) => BindingError::RegionForbidden {
            region: region.to_owned(),
            denied,
        },
        None => BindingError::NodeNotVerified { denied },
    })
}

/// Returns the values of the node label `topology.kubernetes.io/region` that are permitted for any
/// of `kinds`.
fn node_regions(status: &ResidencyPolicyStatus, kinds: &[Data]) -> BTreeSet<String> {
    status
        .permits
        .iter()
        .filter(|p| kinds.contains(&p.data))
        .flat_map(|p| p.node_regions.iter().cloned())
        .collect()
}

/// Formats the policy's basis (the kind of obligation behind it) and citation, as they appear in
/// every denial message.
#[must_use]
pub fn format_basis(policy: &ResidencyPolicy) -> String {
    let citation = policy.spec.citation.as_deref().unwrap_or_default();
    if citation.is_empty() {
        format!("basis {}", policy.spec.basis)
    } else {
        format!("basis {}: {citation}", policy.spec.basis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::region::{NodeCriteria, RegionSpec};
    use domicile_api::residency_policy::{Permit, ResidencyPolicySpec};

    fn region(name: &str, label: Option<&str>, prefix: Option<&str>) -> Region {
        let labels = label
            .map(|v| (labels::NODE_TOPOLOGY_REGION.to_owned(), v.to_owned()))
            .into_iter()
            .collect();
        Region::new(
            name,
            RegionSpec {
                buckets: None,
                jurisdictions: vec![],
                nodes: NodeCriteria {
                    labels,
                    provider_id_prefix: prefix.map(str::to_owned),
                    ..NodeCriteria::default()
                },
            },
        )
    }

    fn node(name: &str, label: Option<&str>, id: Option<&str>) -> NodeFacts {
        NodeFacts {
            name: name.into(),
            labels: label
                .map(|v| (labels::NODE_TOPOLOGY_REGION.to_owned(), v.to_owned()))
                .into_iter()
                .collect(),
            provider_id: id.map(str::to_owned),
            usable: true,
        }
    }

    fn policy(kinds: &[(Data, &str)]) -> ResidencyPolicy {
        let permits = kinds
            .iter()
            .map(|(data, region)| Permit {
                data: *data,
                regions: vec![(*region).to_owned()],
                jurisdictions: vec![],
            })
            .collect();
        let mut policy = ResidencyPolicy::new(
            "records",
            ResidencyPolicySpec {
                basis: Default::default(),
                citation: Some("Annex 2".into()),
                permits,
                namespaces: None,
                on_violation: Default::default(),
            },
        );
        policy.metadata.generation = Some(1);
        policy
    }

    fn with_status(
        policy: ResidencyPolicy,
        regions: &[Region],
        nodes: &[NodeFacts],
    ) -> ResidencyPolicy {
        let AdmissionData { permits, nodes } = admission_data(
            &ResidencyPermissions::resolve(&policy, regions),
            regions,
            nodes,
        );
        ResidencyPolicy {
            status: Some(ResidencyPolicyStatus {
                observed_generation: Some(1),
                permits,
                nodes,
                ..Default::default()
            }),
            ..policy
        }
    }

    fn binding_to<'a>(node: &'a str, region: Option<&'a str>) -> PodBinding<'a> {
        PodBinding {
            namespace: "records",
            node,
            region,
            kinds: &POD_KINDS,
        }
    }

    #[test]
    fn admits_node_only_if_all_location_signals_match() {
        let regions = [
            region("west", Some("us-west-2"), Some("aws:///us-west-2")),
            region("eu", Some("eu-1"), None),
        ];
        let nodes = [
            node("w1", Some("us-west-2"), Some("aws:///us-west-2a/i")),
            node("liar", Some("us-west-2"), Some("aws:///eu-1/i")),
            node("mute", None, Some("aws:///us-west-2a/j")),
            node("c1", Some("eu-1"), None),
        ];
        let p = with_status(policy(&[(Data::Standby, "west")]), &regions, &nodes);
        assert_eq!(
            p.status.as_ref().unwrap().nodes,
            Some(vec!["w1".to_owned()])
        );
        assert_eq!(
            check_binding(&p, &binding_to("w1", Some("us-west-2"))),
            Ok(())
        );
        assert_eq!(
            check_binding(&p, &binding_to("w1", None)),
            Ok(()),
            "before Kubernetes 1.35"
        );
        let error_for = |b| check_binding(&p, &b).unwrap_err().to_string();
        assert_eq!(
            error_for(binding_to("c1", Some("eu-1"))),
            "node c1 is in region eu-1, where ResidencyPolicy records (basis Policy: Annex 2) does not permit pods of namespace records; \
             permitted regions: us-west-2"
        );
        // The label on the request cannot be trusted if the node is unverified, unlabeled or
        // missing.
        for node in ["liar", "mute", "not-there"] {
            assert!(
                error_for(binding_to(node, Some("us-west-2"))).starts_with(&format!(
                    "node {node} is not verified to be in a region where ResidencyPolicy records"
                ))
            );
        }
        // The node was just relabeled: the status still lists it, but the request has the new
        // label.
        assert!(check_binding(&p, &binding_to("w1", Some("eu-1"))).is_err());
    }

    #[test]
    fn provider_id_region_publishes_its_node_labels() {
        let regions = [region("west", None, Some("aws:///us-west-2"))];
        let nodes = [node("w1", Some("oregon"), Some("aws:///us-west-2a/i"))];
        let p = with_status(policy(&[(Data::Worker, "west")]), &regions, &nodes);
        assert_eq!(check_binding(&p, &binding_to("w1", Some("oregon"))), Ok(()));
    }

    #[test]
    fn admits_pods_only_for_their_data_kinds() {
        let regions = [
            region("a", Some("a-1"), None),
            region("b", Some("b-1"), None),
        ];
        let nodes = [node("n", Some("a-1"), None), node("m", Some("b-1"), None)];
        let p = with_status(
            policy(&[(Data::Backup, "a"), (Data::Worker, "b")]),
            &regions,
            &nodes,
        );
        assert!(check_binding(&p, &binding_to("n", Some("a-1"))).is_err());
        assert_eq!(check_binding(&p, &binding_to("m", Some("b-1"))), Ok(()));
        let store = PodBinding {
            kinds: &STORE_KINDS,
            ..binding_to("m", Some("b-1"))
        };
        assert!(
            check_binding(&p, &store)
                .unwrap_err()
                .to_string()
                .ends_with("permitted regions: none")
        );
    }

    #[test]
    fn requires_region_label_when_node_list_is_too_long() {
        let regions = [region("west", Some("us-west-2"), None)];
        let nodes: Vec<NodeFacts> = (0..=MAX_PUBLISHED_NODES)
            .map(|i| node(&format!("n{i}"), Some("us-west-2"), None))
            .collect();
        let p = with_status(policy(&[(Data::Standby, "west")]), &regions, &nodes);
        assert_eq!(p.status.as_ref().unwrap().nodes, None);
        assert_eq!(
            check_binding(&p, &binding_to("n1", Some("us-west-2"))),
            Ok(())
        );
        assert!(check_binding(&p, &binding_to("n1", None)).is_err());
    }

    #[test]
    fn unreconciled_policy_permits_nothing() {
        let regions = [region("west", Some("us-west-2"), None)];
        let nodes = [node("w1", Some("us-west-2"), None)];
        let mut p = with_status(policy(&[(Data::Standby, "west")]), &regions, &nodes);
        p.metadata.generation = Some(2);
        assert!(
            check_binding(&p, &binding_to("w1", Some("us-west-2")))
                .unwrap_err()
                .to_string()
                .contains("until the operator has reconciled its current generation")
        );
    }
}
