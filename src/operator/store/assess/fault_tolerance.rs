//! Computes the `FaultTolerant` condition of a store: whether it would keep accepting writes after
//! the loss of any one node or zone of this Kubernetes cluster.
//!
//! The condition judges the placement, so it assumes that all other voters are healthy. It does not
//! affect `Ready`, because a store on a single node can be what its user wants.

use std::collections::{BTreeMap, BTreeSet};

use crate::store::instances::Instance;
use domicile_api::conditions::{ConditionDraft, FAULT_TOLERANT, reasons};
use domicile_api::{PrivacyDataStore, labels};
use domicile_rules::residency::NodeFacts;
use domicile_rules::whatif::{Voter, instance_name, predict_failure, quorum_configuration};

/// The voters in each node or zone, by its description.
type FailureDomains = BTreeMap<String, BTreeSet<Voter>>;

pub(super) fn condition(
    store: &PrivacyDataStore,
    instances: &[Instance<'_>],
    nodes: &[NodeFacts],
) -> ConditionDraft {
    let unknown = || {
        let message = "waiting for every instance to run on a node and to join the quorum";
        ConditionDraft::unknown(FAULT_TOLERANT, reasons::STARTING, message)
    };
    let Some(quorum) = quorum_configuration(store).filter(|_| !instances.is_empty()) else {
        return unknown();
    };
    let (mut by_node, mut by_zone) = (FailureDomains::new(), FailureDomains::new());
    for instance in instances {
        let voter = quorum
            .data_voters()
            .find(|voter| instance_name(voter) == instance.name);
        let node_name = instance
            .pod
            .and_then(|pod| pod.spec.as_ref()?.node_name.as_ref());
        let node = nodes.iter().find(|node| Some(&node.name) == node_name);
        let (Some(voter), Some(node)) = (voter, node) else {
            return unknown();
        };
        let domain = format!("node {}", node.name);
        by_node.entry(domain).or_default().insert(voter.clone());
        // Nodes without a zone label are not known to fail independently.
        let region = &instance.placement.region;
        let domain = match node.labels.get(labels::NODE_ZONE) {
            Some(zone) => format!("zone {zone} of region {region}"),
            None => format!("the nodes without a zone label in region {region}"),
        };
        by_zone.entry(domain).or_default().insert(voter.clone());
    }
    for (reason, domains) in [
        (reasons::DEPENDS_ON_NODE, by_node),
        (reasons::DEPENDS_ON_ZONE, by_zone),
    ] {
        for (domain, lost) in domains {
            if let Some(cause) = predict_failure(&quorum, &quorum.voters, &lost).outage_cause() {
                let lost = Vec::from_iter(lost.iter().map(|voter| instance_name(voter)));
                let message = format!(
                    "the loss of {domain} ({}) would stop writes: {cause}. Run at least three instances in different zones, two of \
                     which may be the primary; spec.placement[].zones selects the zones of new instances",
                    lost.join(", ")
                );
                return ConditionDraft::new(FAULT_TOLERANT, false, reason, message);
            }
        }
    }
    let message = "while its other instances are healthy, the store tolerates the loss of any one node or zone of this Kubernetes cluster";
    ConditionDraft::new(FAULT_TOLERANT, true, reasons::AS_SPECIFIED, message)
}
