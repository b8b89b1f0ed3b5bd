//! Computes the region and zone of each instance of a store from its spec, its PVCs and the nodes.
//!
//! A slot is an instance's number, the N in `STORE-N`. The verified region label is the label that
//! the operator sets on a node once it has determined the node's `Region`.
//!
//! This module is pure. An instance whose volume exists is never moved.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use super::node_drains::is_karpenter_node;
use super::observed_state::NodeTopology;
use super::pvc::is_bound;
use super::residency_violations::ResidencyViolations;
use super::validate::ValidatedSpec;
use domicile_api::privacy_data_store::Cluster;
use domicile_api::{PrivacyDataStore, labels, names};
use domicile_rules::placement::{self, ExistingInstance, NodeLocation, SlotAssignment};
use domicile_rules::residency::NodeFacts;

/// Returns the nodes on which instances could be placed, as region, zone and usability. Nodes whose
/// Region cannot be determined are left out.
///
/// All nodes of a region are reported as unusable while a usable one still lacks the verified
/// region label. Pod affinity requires that label, so all instances would otherwise end up
/// permanently on the first node that gets it. A Region whose own labels suffice to identify its
/// nodes is exempt.
#[must_use]
pub fn sites(topology: &NodeTopology) -> Vec<NodeLocation> {
    let located = |node| {
        let location = topology.locate(node);
        Some((node, location.region()?.to_owned()))
    };
    let located: Vec<(&NodeFacts, String)> = topology.nodes.iter().filter_map(located).collect();
    let mut regions_awaiting_label: BTreeSet<&String> = located
        .iter()
        .filter(|(node, region)| {
            node.usable && node.labels.get(labels::NODE_REGION) != Some(region)
        })
        .map(|(_, region)| region)
        .collect();
    regions_awaiting_label.retain(|region| !topology.labels_identify(region));
    located
        .iter()
        .map(|(node, region)| NodeLocation {
            usable: node.usable && !regions_awaiting_label.contains(region),
            region: region.clone(),
            zone: node
                .labels
                .get(labels::NODE_ZONE)
                .cloned()
                .unwrap_or_default(),
        })
        .collect()
}

/// Returns the [`sites`], plus the replacement for a draining node in each region that has no
/// usable node. Karpenter adds that node only once a pod is pending.
fn sites_with_replacements(topology: &NodeTopology) -> Vec<NodeLocation> {
    let mut all = sites(topology);
    let nodes = topology.nodes.iter();
    let draining = nodes.filter(|node| topology.draining_nodes.contains(&node.name));
    for node in draining.filter(|node| is_karpenter_node(node)) {
        let location = topology.locate(node);
        if let Some(region) = location.region()
            && topology.labels_identify(region)
            && !all.iter().any(|site| site.usable && site.region == region)
        {
            let zone = node.labels.get(labels::NODE_ZONE);
            all.push(NodeLocation {
                usable: true,
                region: region.to_owned(),
                zone: zone.cloned().unwrap_or_default(),
            });
        }
    }
    all
}

/// Computes the placement of all instances. Existing instances keep their place.
pub(super) fn compute_placement(
    store: &PrivacyDataStore,
    pvcs: &[PersistentVolumeClaim],
    topology: &NodeTopology,
    validated: &ValidatedSpec,
    primary: Option<&str>,
    violations: &ResidencyViolations,
) -> placement::Placement {
    let store_name = store.name_any();
    let existing: Vec<ExistingInstance> = pvcs
        .iter()
        .filter_map(|pvc| {
            let name = pvc.name_any();
            let region = pvc.labels().get(labels::REGION)?;
            // An abandoned volume counts toward no region, but its instance number stays reserved.
            let abandoned = violations.is_volume_abandoned(&name, primary);
            Some(ExistingInstance {
                slot: names::slot(&store_name, &name)?,
                region: if abandoned {
                    String::new()
                } else {
                    region.clone()
                },
                zone: pvc.labels().get(labels::ZONE).cloned().unwrap_or_default(),
                has_volume: is_bound(pvc),
            })
        })
        .collect();
    // While the spec has validation problems, request no more instances than already exist.
    let requested = if validated.problems.is_empty() {
        validated.placements.clone()
    } else {
        cap_at_existing(&validated.placements, &existing)
    };
    let primary_slot = primary.and_then(|p| names::slot(&store_name, p));
    let first_slot = store.spec.cluster().map_or(1, Cluster::first);
    let mut placement = placement::assign_slots_from(
        first_slot,
        &requested,
        &sites_with_replacements(topology),
        &existing,
        primary_slot,
    );
    keep_primary(&mut placement, &existing, primary_slot);
    if !validated.problems.is_empty() {
        placement.surplus.clear();
        placement.waiting.clear();
    }
    placement
}

/// Keeps the primary in the placement even if its region is no longer requested. It then stays in
/// the application's URI, and its certificate is renewed, until a switchover or failover moves the
/// role.
fn keep_primary(
    placement: &mut placement::Placement,
    existing: &[ExistingInstance],
    primary_slot: Option<u32>,
) {
    let Some(primary) = existing.iter().find(|e| Some(e.slot) == primary_slot) else {
        return;
    };
    if placement.assignments.iter().all(|p| p.slot != primary.slot) {
        placement.assignments.push(SlotAssignment {
            slot: primary.slot,
            region: primary.region.clone(),
            zone: primary.zone.clone(),
        });
        placement.assignments.sort();
        placement.surplus.retain(|slot| *slot != primary.slot);
    }
}

/// Limits the requested number of instances in each region to the number that exists there.
fn cap_at_existing(
    requested: &[placement::RegionRequest],
    existing: &[ExistingInstance],
) -> Vec<placement::RegionRequest> {
    let count = |region: &str| {
        u32::try_from(existing.iter().filter(|e| e.region == region).count()).unwrap_or(0)
    };
    requested
        .iter()
        .map(|w| placement::RegionRequest {
            instances: w.instances.min(count(&w.region)),
            ..w.clone()
        })
        .collect()
}
