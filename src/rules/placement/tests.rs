//! Tests the assignment of instances to regions and zones.

use super::*;
use crate::residency::{NodeFacts, ResidencyPermissions, locate_node};
use domicile_api::region::{NodeCriteria, RegionSpec};
use domicile_api::residency_policy::{Data, Permit, ResidencyPolicySpec};
use domicile_api::{Region, ResidencyPolicy};
use proptest::prelude::*;

fn node_in(region: &str, zone: &str) -> NodeLocation {
    NodeLocation {
        region: region.into(),
        zone: zone.into(),
        usable: true,
    }
}

fn request(region: &str, instances: u32) -> RegionRequest {
    RegionRequest {
        region: region.into(),
        instances,
        zones: Vec::new(),
    }
}

fn as_existing(assignments: &[SlotAssignment], has_volume: bool) -> Vec<ExistingInstance> {
    assignments
        .iter()
        .map(|p| ExistingInstance {
            slot: p.slot,
            region: p.region.clone(),
            zone: p.zone.clone(),
            has_volume,
        })
        .collect()
}

#[test]
fn spreads_sample_store_over_zones_and_regions() {
    let nodes = [
        node_in("us-west", "b"),
        node_in("us-west", "a"),
        node_in("us-west", "c"),
        node_in("us-east", "a"),
    ];
    let placement = assign_slots(
        &[request("us-west", 2), request("us-east", 1)],
        &nodes,
        &[],
        None,
    );
    let locations: Vec<_> = placement
        .assignments
        .iter()
        .map(|p| (p.slot, p.region.as_str(), p.zone.as_str()))
        .collect();
    assert_eq!(
        locations,
        [
            (1, "us-west", "a"),
            (2, "us-west", "b"),
            (3, "us-east", "a")
        ]
    );
}

#[test]
fn uses_exactly_the_listed_zones_and_starts_with_one_that_has_a_node() {
    let request = RegionRequest {
        zones: ["a", "b", "c"].map(String::from).into(),
        ..request("r", 3)
    };
    let nodes = [node_in("r", "b"), node_in("r", "d"), node_in("other", "a")];
    let placement = assign_slots(&[request], &nodes, &[], None);
    let zones = Vec::from_iter(placement.assignments.iter().map(|p| p.zone.as_str()));
    assert_eq!(zones, ["b", "a", "c"]);
}

#[test]
fn waits_if_region_has_no_usable_node() {
    let mut unusable = node_in("us-east", "a");
    unusable.usable = false;
    let placement = assign_slots(
        &[request("us-west", 1), request("us-east", 1)],
        &[node_in("us-west", "a"), unusable],
        &[],
        None,
    );
    assert_eq!(placement.assignments.len(), 1);
    assert_eq!(placement.waiting, [("us-east".to_owned(), 1)].into());
}

#[test]
fn keeps_instance_with_volume_when_zone_is_gone() {
    let existing = [ExistingInstance {
        slot: 1,
        region: "r".into(),
        zone: "gone".into(),
        has_volume: true,
    }];
    let placement = assign_slots(&[request("r", 1)], &[node_in("r", "a")], &existing, None);
    assert_eq!(placement.assignments[0].zone, "gone");
}

#[test]
fn moves_instance_without_volume_when_zone_is_gone() {
    let existing = [ExistingInstance {
        slot: 1,
        region: "r".into(),
        zone: "gone".into(),
        has_volume: false,
    }];
    let placement = assign_slots(&[request("r", 1)], &[node_in("r", "a")], &existing, None);
    assert_eq!(placement.assignments[0].zone, "a");
}

#[test]
fn primary_becomes_surplus_last() {
    let existing: Vec<ExistingInstance> = (1..=3)
        .map(|slot| ExistingInstance {
            slot,
            region: "r".into(),
            zone: "a".into(),
            has_volume: true,
        })
        .collect();
    let placement = assign_slots(&[request("r", 1)], &[node_in("r", "a")], &existing, Some(3));
    assert_eq!(
        placement
            .assignments
            .iter()
            .map(|p| p.slot)
            .collect::<Vec<_>>(),
        [3]
    );
    assert_eq!(placement.surplus, [1, 2]);
}

const REGIONS: [&str; 4] = ["ra", "rb", "rc", "rd"];
const ZONES: [&str; 3] = ["z1", "z2", "z3"];

/// A random cluster: Regions defined by label and provider ID, nodes on which the two may disagree,
/// a policy, and a store's requests.
#[derive(Clone, Debug)]
struct Scenario {
    regions: Vec<Region>,
    nodes: Vec<NodeFacts>,
    permissions: ResidencyPermissions,
    requests: Vec<RegionRequest>,
}

impl Scenario {
    fn node_locations(&self) -> Vec<NodeLocation> {
        self.nodes
            .iter()
            .filter_map(|node| {
                let region = locate_node(node, &self.regions).region()?.to_owned();
                let zone = node.labels.get("zone").cloned().unwrap_or_default();
                Some(NodeLocation {
                    region,
                    zone,
                    usable: node.usable,
                })
            })
            .collect()
    }

    /// Returns the requests that the policy permits. Admission and planning reject the others
    /// before placement runs.
    fn permitted_requests(&self) -> Vec<RegionRequest> {
        let permitted = |w: &&RegionRequest| self.permissions.permits(Data::Standby, &w.region);
        self.requests.iter().filter(permitted).cloned().collect()
    }
}

fn any_scenario() -> impl Strategy<Value = Scenario> {
    let regions = proptest::sample::subsequence(&REGIONS, 0..=4).prop_map(|names| {
        names
            .into_iter()
            .map(|name| {
                let labels = [("region".to_owned(), name.to_owned())].into();
                let nodes = NodeCriteria {
                    labels,
                    provider_id_prefix: Some(format!("p:{name}/")),
                    ..NodeCriteria::default()
                };
                Region::new(
                    name,
                    RegionSpec {
                        buckets: None,
                        jurisdictions: vec![],
                        nodes,
                    },
                )
            })
            .collect::<Vec<_>>()
    });
    let node = (0..4usize, 0..4usize, 0..3usize, any::<bool>(), 0..8u8).prop_map(
        |(label, provider, zone, usable, mismatch)| {
            // One node in eight has a provider that contradicts its label.
            let provider = if mismatch == 0 { provider } else { label };
            NodeFacts {
                name: String::new(),
                labels: [("region", REGIONS[label]), ("zone", ZONES[zone])]
                    .map(|(k, v)| (k.to_owned(), v.to_owned()))
                    .into(),
                provider_id: Some(format!("p:{}/n", REGIONS[provider])),
                usable,
            }
        },
    );
    let permit = proptest::sample::subsequence(&REGIONS, 0..=4);
    let requests = (
        proptest::sample::subsequence(&REGIONS, 1..=4),
        proptest::collection::vec(1..4u32, 4),
    );
    (
        regions,
        proptest::collection::vec(node, 0..16),
        permit,
        requests,
    )
        .prop_map(|(regions, nodes, standby, (names, counts))| {
            let permits = vec![Permit {
                data: Data::Standby,
                regions: standby.into_iter().map(str::to_owned).collect(),
                jurisdictions: vec![],
            }];
            let policy = ResidencyPolicy::new(
                "p",
                ResidencyPolicySpec {
                    basis: Default::default(),
                    citation: None,
                    permits,
                    namespaces: None,
                    on_violation: Default::default(),
                },
            );
            let permissions = ResidencyPermissions::resolve(&policy, &regions);
            let requests = names
                .into_iter()
                .zip(counts)
                .map(|(r, n)| request(r, n))
                .collect();
            Scenario {
                regions,
                nodes,
                permissions,
                requests,
            }
        })
}

/// Returns whether the counts differ by at most one.
fn is_balanced(counts: &[usize]) -> bool {
    counts.iter().max().unwrap_or(&0) - counts.iter().min().unwrap_or(&0) <= 1
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(30_000))]

    #[test]
    fn placement_is_permitted_balanced_and_stable(scenario in any_scenario(), has_volume in any::<bool>()) {
        let nodes = scenario.node_locations();
        let requests = scenario.permitted_requests();
        let placement = assign_slots(&requests, &nodes, &[], None);

        for p in &placement.assignments {
            prop_assert!(scenario.permissions.permits(Data::Standby, &p.region), "outside: {:?}", p);
            prop_assert!(scenario.regions.iter().any(|r| r.metadata.name.as_deref() == Some(p.region.as_str())));
            prop_assert!(nodes.iter().any(|s| s.usable && s.region == p.region && s.zone == p.zone), "no node: {:?}", p);
        }
        for w in &requests {
            let in_region: Vec<&SlotAssignment> = placement.assignments.iter().filter(|p| p.region == w.region).collect();
            let waiting = placement.waiting.get(&w.region).copied().unwrap_or(0) as usize;
            prop_assert_eq!(in_region.len() + waiting, w.instances as usize);
            let zones: BTreeSet<&str> =
                nodes.iter().filter(|s| s.usable && s.region == w.region).map(|s| s.zone.as_str()).collect();
            prop_assert_eq!(waiting > 0, zones.is_empty());
            let counts: Vec<usize> = zones.iter().map(|z| in_region.iter().filter(|p| p.zone == *z).count()).collect();
            prop_assert!(is_balanced(&counts), "not spread: {:?}", counts);
        }
        let slots: BTreeSet<u32> = placement.assignments.iter().map(|p| p.slot).collect();
        prop_assert_eq!(slots.len(), placement.assignments.len());

        // The placement is stable, regardless of input order and when it is passed back as
        // `existing`.
        let mut shuffled = nodes;
        shuffled.reverse();
        prop_assert_eq!(&placement, &assign_slots(&requests, &shuffled, &[], None));
        let mut existing = as_existing(&placement.assignments, has_volume);
        existing.reverse();
        let again = assign_slots(&requests, &shuffled, &existing, placement.assignments.first().map(|p| p.slot));
        prop_assert_eq!(&placement.assignments, &again.assignments);
        prop_assert!(again.surplus.is_empty());
    }

    /// When nodes and the store's size change, instances with a volume never move, no desired
    /// instance is dropped, and new instances go only to zones with a usable node.
    #[test]
    fn edits_never_move_a_volume(before in any_scenario(), after in any_scenario()) {
        let assignments = assign_slots(&before.permitted_requests(), &before.node_locations(), &[], None).assignments;
        let primary_slot = assignments.first().map(|p| p.slot);
        let placement = assign_slots(&after.permitted_requests(), &after.node_locations(), &as_existing(&assignments, true), primary_slot);
        for p in &placement.assignments {
            prop_assert!(after.permissions.permits(Data::Standby, &p.region));
            match assignments.iter().find(|old| old.slot == p.slot) {
                Some(old) => prop_assert_eq!(old, p),
                None => prop_assert!(after.node_locations().iter().any(|s| s.usable && s.region == p.region && s.zone == p.zone)),
            }
        }
        for old in &assignments {
            let kept = placement.assignments.iter().any(|p| p.slot == old.slot);
            prop_assert!(kept != placement.surplus.contains(&old.slot));
        }
        if let Some(old) = assignments.first() {
            let requested = after.permitted_requests().iter().any(|w| w.region == old.region);
            prop_assert_eq!(requested, placement.assignments.iter().any(|p| p.slot == old.slot));
        }
    }

    #[test]
    fn first_primary_is_in_permitted_region(scenario in any_scenario(), permitted in proptest::sample::subsequence(&REGIONS, 0..=4)) {
        let assignments = assign_slots(&scenario.permitted_requests(), &scenario.node_locations(), &[], None).assignments;
        match first_primary(&assignments, |r| permitted.contains(&r)) {
            Some(slot) => {
                let region = assignments.iter().find(|p| p.slot == slot).map(|p| p.region.clone()).unwrap();
                prop_assert!(permitted.contains(&region.as_str()));
            }
            None => prop_assert!(assignments.iter().all(|p| !permitted.contains(&p.region.as_str()))),
        }
    }
}
