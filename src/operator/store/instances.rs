//! Computes the placement of a store's instances and matches each with its pod and PVC.
//!
//! This module is pure. An instance whose volume exists is never moved.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;

use super::node_affinity::NodeRequirements;
use super::observe::ObservedState;
use super::residency_violations::ResidencyViolations;
use super::validate::ValidatedSpec;
use domicile_api::privacy_data_store::Cluster;
use domicile_api::{labels, names};
use domicile_rules::placement::{self, ExistingInstance, NodeLocation, SlotAssignment};
use domicile_rules::residency::{NodeFacts, locate_node};

/// The desired placement of an instance, with its existing pod and PVC.
#[derive(Clone, Debug)]
pub struct Instance<'a> {
    pub name: String,
    pub placement: SlotAssignment,
    pub pod: Option<&'a Pod>,
    pub pvc: Option<&'a PersistentVolumeClaim>,
}

/// Returns a placement site for each node whose region is verified.
///
/// Unless a Region's labels are sufficient, pod affinity requires the verified region label. While
/// any usable node of a region lacks that label, the whole region is treated as unusable. Otherwise
/// the instances would end up permanently on the first node that gets the label.
#[must_use]
pub fn sites(observed: &ObservedState) -> Vec<NodeLocation> {
    let located = |node| {
        let location = locate_node(node, observed.regions.iter().map(AsRef::as_ref));
        Some((node, location.region()?.to_owned()))
    };
    let located: Vec<(&NodeFacts, String)> = observed.nodes.iter().filter_map(located).collect();
    let mut regions_awaiting_label: BTreeSet<&String> = located
        .iter()
        .filter(|(node, region)| {
            node.usable && node.labels.get(labels::NODE_REGION) != Some(region)
        })
        .map(|(_, region)| region)
        .collect();
    regions_awaiting_label
        .retain(|region| !NodeRequirements::for_region(&observed.regions, region).labels_suffice);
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

/// Computes the placement of all instances. Existing instances keep their place.
pub(super) fn compute_placement(
    observed: &ObservedState,
    validated: &ValidatedSpec,
    primary: Option<&str>,
    violations: &ResidencyViolations,
) -> placement::Placement {
    let store = observed.store.name_any();
    let existing: Vec<ExistingInstance> = observed
        .pvcs
        .iter()
        .filter_map(|pvc| {
            let name = pvc.name_any();
            let region = pvc.labels().get(labels::REGION)?;
            // An abandoned volume counts toward no region, but its instance number stays reserved.
            let abandoned = violations.is_volume_abandoned(&name, primary);
            Some(ExistingInstance {
                slot: names::slot(&store, &name)?,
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
    let primary_slot = primary.and_then(|p| names::slot(&store, p));
    let first_slot = observed.store.spec.cluster().map_or(1, Cluster::first);
    let mut placement = placement::assign_slots_from(
        first_slot,
        &requested,
        &sites(observed),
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
            region: w.region.clone(),
            instances: w.instances.min(count(&w.region)),
        })
        .collect()
}

/// Returns whether the PVC is bound to a volume.
#[must_use]
pub fn is_bound(pvc: &PersistentVolumeClaim) -> bool {
    pvc.spec
        .as_ref()
        .and_then(|s| s.volume_name.as_deref())
        .is_some_and(|v| !v.is_empty())
}

/// Matches each placed instance with its pod and PVC.
pub(super) fn collect_instances<'a>(
    observed: &'a ObservedState,
    placed: &[SlotAssignment],
) -> Vec<Instance<'a>> {
    let store = observed.store.name_any();
    placed
        .iter()
        .map(|placement| {
            let name = names::instance(&store, placement.slot);
            Instance {
                placement: placement.clone(),
                pod: observed.pods.iter().find(|p| p.name_any() == name),
                pvc: observed.pvcs.iter().find(|c| c.name_any() == name),
                name,
            }
        })
        .collect()
}
