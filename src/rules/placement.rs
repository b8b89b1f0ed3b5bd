//! Assigns the instances of a store (a replicated PostgreSQL cluster) to regions and zones, and
//! chooses the first primary. An instance is identified by its slot: the number in its name, such
//! as 2 in `STORE-2`. This is unrelated to replication slots.
//!
//! The Kubernetes scheduler picks the node within the assigned region and zone. The assignment is
//! deterministic and never moves an instance that has a volume. It uses only requested regions, and
//! only zones that are requested or have a usable node. Callers check the requested regions against
//! the residency policy beforehand.

pub mod tolerations;

use std::collections::{BTreeMap, BTreeSet};

/// The desired number of instances in a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionRequest {
    pub region: String,
    pub instances: u32,
    /// The zones to use, even those without a node. If empty, all zones with a usable node.
    pub zones: Vec<String>,
}

/// The location of a node whose region has been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeLocation {
    /// The region, as verified by [`crate::residency::locate_node`].
    pub region: String,
    /// Empty if the cluster has no zones.
    pub zone: String,
    /// Whether the node currently accepts pods.
    pub usable: bool,
}

/// An instance that already has a PVC or a pod.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExistingInstance {
    pub slot: u32,
    pub region: String,
    /// The assigned zone. Empty if the cluster has no zones.
    pub zone: String,
    /// Whether the instance's volume has been provisioned, so that the instance can no longer move.
    pub has_volume: bool,
}

/// The region and zone assigned to an instance.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotAssignment {
    pub slot: u32,
    /// The required region.
    pub region: String,
    /// The required zone, or empty for any zone.
    pub zone: String,
}

/// The result of [`assign_slots`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// The assignment of every instance, sorted by slot (instance number).
    pub assignments: Vec<SlotAssignment>,
    /// The slots (numbers) of existing instances that are no longer desired, sorted.
    pub surplus: Vec<u32>,
    /// The number of instances per region that are waiting for a usable node.
    pub waiting: BTreeMap<String, u32>,
}

/// Assigns the requested instances to slots (instance numbers), keeping `existing` instances in
/// place and spreading new ones over zones.
///
/// `primary_slot` never becomes surplus while its region is requested. The result does not depend
/// on the order of the inputs, except that new slots are numbered in the order of `requests`.
/// Passing the result back as `existing` changes nothing.
#[must_use]
pub fn assign_slots(
    requests: &[RegionRequest],
    nodes: &[NodeLocation],
    existing: &[ExistingInstance],
    primary_slot: Option<u32>,
) -> Placement {
    assign_slots_from(1, requests, nodes, existing, primary_slot)
}

/// Like [`assign_slots`], but numbers new slots from `first_slot`.
#[must_use]
pub fn assign_slots_from(
    first_slot: u32,
    requests: &[RegionRequest],
    nodes: &[NodeLocation],
    existing: &[ExistingInstance],
    primary_slot: Option<u32>,
) -> Placement {
    let mut placement = Placement::default();
    let mut taken: BTreeSet<u32> = existing.iter().map(|e| e.slot).collect();
    let mut by_slot = existing.to_vec();
    by_slot.sort();

    for request in requests {
        let with_node: BTreeSet<&str> = nodes
            .iter()
            .filter(|s| s.usable && s.region == request.region)
            .map(|s| s.zone.as_str())
            .collect();
        let mut zones: BTreeMap<&str, u32> = if request.zones.is_empty() {
            with_node.iter().map(|zone| (*zone, 0)).collect()
        } else {
            request.zones.iter().map(|z| (z.as_str(), 0)).collect()
        };
        let mut in_region: Vec<&ExistingInstance> = by_slot
            .iter()
            .filter(|e| e.region == request.region)
            .collect();
        in_region.sort_by_key(|e| (Some(e.slot) != primary_slot, e.slot));

        // Count the pinned instances first, so that the others spread around them.
        let (pinned, movable): (Vec<&ExistingInstance>, Vec<&ExistingInstance>) = in_region
            .into_iter()
            .take(request.instances as usize)
            .partition(|e| e.has_volume);
        for e in pinned {
            if let Some(count) = zones.get_mut(e.zone.as_str()) {
                *count += 1;
            }
            placement.assignments.push(SlotAssignment {
                slot: e.slot,
                region: e.region.clone(),
                zone: e.zone.clone(),
            });
        }
        let mut missing = request
            .instances
            .saturating_sub(placement.count_in_region(&request.region));
        let mut displaced = Vec::new();
        for e in movable {
            match zones.get_mut(e.zone.as_str()) {
                // The zone still accepts pods, so keep the assignment stable.
                Some(count) => {
                    *count += 1;
                    placement.assignments.push(SlotAssignment {
                        slot: e.slot,
                        region: e.region.clone(),
                        zone: e.zone.clone(),
                    });
                }
                None => displaced.push(e),
            }
            missing = missing.saturating_sub(1);
        }
        for e in displaced {
            let zone = take_emptiest_zone(&mut zones, &with_node).unwrap_or_else(|| e.zone.clone());
            placement.assignments.push(SlotAssignment {
                slot: e.slot,
                region: e.region.clone(),
                zone,
            });
        }
        for _ in 0..missing {
            let Some(zone) = take_emptiest_zone(&mut zones, &with_node) else {
                *placement.waiting.entry(request.region.clone()).or_default() += 1;
                continue;
            };
            let slot = (first_slot..)
                .find(|n| !taken.contains(n))
                .unwrap_or(u32::MAX);
            taken.insert(slot);
            placement.assignments.push(SlotAssignment {
                slot,
                region: request.region.clone(),
                zone,
            });
        }
    }
    placement.assignments.sort();
    let assigned: BTreeSet<u32> = placement.assignments.iter().map(|p| p.slot).collect();
    placement.surplus = by_slot
        .iter()
        .map(|e| e.slot)
        .filter(|slot| !assigned.contains(slot))
        .collect();
    placement.surplus.dedup();
    placement
}

impl Placement {
    fn count_in_region(&self, region: &str) -> u32 {
        u32::try_from(
            self.assignments
                .iter()
                .filter(|p| p.region == region)
                .count(),
        )
        .unwrap_or(u32::MAX)
    }
}

/// Returns the zone with the fewest instances and increments its count. Ties are broken in favor
/// of a zone that has a node, and then by name.
fn take_emptiest_zone(
    zones: &mut BTreeMap<&str, u32>,
    with_node: &BTreeSet<&str>,
) -> Option<String> {
    let zone = zones
        .iter()
        .min_by_key(|(name, count)| (**count, !with_node.contains(**name), **name))
        .map(|(name, _)| *name)?;
    *zones.entry(zone).or_default() += 1;
    Some(zone.to_owned())
}

/// Returns the slot (instance number) of the first primary: the lowest slot in a region where a
/// primary is permitted.
#[must_use]
pub fn first_primary(
    assignments: &[SlotAssignment],
    may_be_primary: impl Fn(&str) -> bool,
) -> Option<u32> {
    assignments
        .iter()
        .filter(|p| may_be_primary(&p.region))
        .map(|p| p.slot)
        .min()
}

#[cfg(test)]
mod tests;
