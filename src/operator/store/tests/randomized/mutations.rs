//! Provides the initial states for the randomized residency tests, and the random changes that are
//! applied to them.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Affinity, PodSpec};
use kube::ResourceExt;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::super::world::{World, policy, region, store, volume_on_node};
use domicile_api::labels;
use domicile_api::privacy_data_store::InstanceRole;
use domicile_api::residency_policy::OnViolation;
use domicile_rules::residency::locate_node;

const REGIONS: [&str; 3] = ["us-west", "us-east", "eu-central"];
const LABEL_VALUES: [&str; 4] = ["us-west", "us-east", "eu-central", "nowhere"];

/// Returns settled stores with various placements, followed by one newly created store.
pub fn scenarios() -> Vec<World> {
    let placements: [&[(&str, i32)]; 5] = [
        &[("us-west", 2), ("us-east", 1)],
        &[("us-west", 1)],
        &[("us-west", 1), ("us-east", 1), ("eu-central", 1)],
        &[("us-west", 3), ("us-east", 2)],
        &[("us-west", 1), ("us-east", 1)],
    ];
    let mut worlds = Vec::new();
    for placement in placements {
        for (local, provider) in [(true, false), (false, true)] {
            let mut world = World::new(placement);
            world.local_volumes = local;
            let permissive = policy(&REGIONS, &REGIONS);
            world.observed.residency.policy = Some(permissive);
            if provider {
                require_provider_id(&mut world);
            }
            world.settle();
            worlds.push(world);
        }
    }
    worlds.push(World::new(&[("us-west", 2), ("us-east", 1)]));
    for world in &mut worlds {
        strip_irrelevant_data(world);
    }
    worlds
}

/// Removes irrelevant data, because the world is cloned for every case.
fn strip_irrelevant_data(world: &mut World) {
    for pod in &mut world.observed.workload.pods {
        let spec = pod.spec.take().unwrap_or_default();
        let nodes = spec.affinity.and_then(|a| a.node_affinity);
        pod.spec = Some(PodSpec {
            node_name: spec.node_name,
            // The node affinity records how the pod was placed.
            affinity: Some(Affinity {
                node_affinity: nodes,
                ..Affinity::default()
            }),
            ..PodSpec::default()
        });
    }
    world.observed.children.clear();
    world.observed.secrets.uids.clear();
    world.observed.secrets.certificates.clear();
}

/// Picks a random scenario. The newly created store is picked rarely, because it takes longest to
/// plan.
pub fn pick_scenario<'a>(scenarios: &'a [World], rng: &mut StdRng) -> &'a World {
    let last = scenarios.len() - 1;
    let settled = rng.random_range(0..last);
    &scenarios[if rng.random_ratio(1, 40) {
        last
    } else {
        settled
    }]
}

/// Makes the Regions also match on the node's provider ID.
fn require_provider_id(world: &mut World) {
    for region in &mut world.observed.topology.regions {
        let mut new = (**region).clone();
        new.spec.nodes.provider_id_prefix = Some(format!("cloud://{}/", region.name_any()));
        *region = Arc::new(new);
    }
    for node in world.observed.topology.nodes.iter_mut() {
        let region = node.labels[labels::NODE_TOPOLOGY_REGION].clone();
        node.provider_id = Some(format!("cloud://{region}/{}", node.name));
    }
}

/// Updates the nodes' verified region labels, as the topology controller does.
fn sync_region_labels(world: &mut World) {
    for node in world.observed.topology.nodes.iter_mut() {
        let location = locate_node(
            node,
            world.observed.topology.regions.iter().map(AsRef::as_ref),
        );
        match location.region().map(str::to_owned) {
            Some(region) => node.labels.insert(labels::NODE_REGION.into(), region),
            None => node.labels.remove(labels::NODE_REGION),
        };
    }
}

fn random_subset<'a>(rng: &mut StdRng, items: &[&'a str]) -> Vec<&'a str> {
    items
        .iter()
        .copied()
        .filter(|_| rng.random_ratio(3, 5))
        .collect()
}

/// Applies a random change to the world and returns its description.
pub fn mutate(world: &mut World, rng: &mut StdRng) -> String {
    let node_index = rng.random_range(0..world.observed.topology.nodes.len().max(1));
    let value = *LABEL_VALUES.choose(rng).unwrap();
    let pod = world
        .observed
        .workload
        .pods
        .choose(rng)
        .map(ResourceExt::name_any);
    let node_name = world
        .observed
        .topology
        .nodes
        .get(node_index)
        .map(|n| n.name.clone());
    match (rng.random_range(0..20), node_name, pod) {
        // Node changes: a missing or changed topology label, with an updated or stale verified
        // region label; a forged or removed verified region label; a conflicting provider ID.
        (0..=3, Some(name), _) => {
            let missing = rng.random_ratio(1, 4);
            let labels = &mut world.observed.topology.nodes[node_index].labels;
            if missing {
                labels.remove(labels::NODE_TOPOLOGY_REGION);
            } else {
                labels.insert(labels::NODE_TOPOLOGY_REGION.into(), value.into());
            }
            let stale = rng.random_ratio(1, 2);
            if !stale {
                sync_region_labels(world);
            }
            format!("{name} is labeled {value} (missing: {missing}, verified label stale: {stale})")
        }
        (4, Some(name), _) => {
            let labels = &mut world.observed.topology.nodes[node_index].labels;
            labels.insert(labels::NODE_REGION.into(), value.into());
            format!("the verified region label of {name} is forged: {value}")
        }
        (5, Some(name), _) => {
            world.observed.topology.nodes[node_index]
                .labels
                .remove(labels::NODE_REGION);
            format!("the verified region label of {name} is gone")
        }
        (6, Some(name), _) => {
            world.observed.topology.nodes[node_index].provider_id =
                Some(format!("cloud://{value}/{name}"));
            sync_region_labels(world);
            format!("{name} has a provider ID in {value}")
        }
        (7, Some(name), _) => {
            let removed = rng.random_ratio(1, 3);
            if removed {
                world.observed.topology.nodes.remove(node_index);
            } else {
                world.observed.topology.nodes[node_index].usable = false;
            }
            format!("{name} is removed or cordoned ({removed})")
        }
        (8..=10, ..) => {
            let (primary, standby) = (random_subset(rng, &REGIONS), random_subset(rng, &REGIONS));
            let mut new = (*policy(&primary, &standby)).clone();
            if rng.random_ratio(1, 2) {
                new.spec.on_violation = OnViolation::FenceAndErase;
            }
            world.observed.residency.policy = Some(Arc::new(new));
            format!("the policy permits {primary:?}, {standby:?}")
        }
        (11, ..) if rng.random_ratio(1, 4) => {
            world.observed.residency.policy = None;
            "the policy is deleted".to_owned()
        }
        (11 | 12, ..) => {
            let permitted = random_subset(rng, &REGIONS);
            let mut namespace_policy = (*policy(&permitted, &permitted)).clone();
            namespace_policy.metadata.name = Some("ceiling".into());
            let label = (labels::RESIDENCY.to_owned(), "ceiling".to_owned());
            world.observed.residency.namespace_labels.extend([label]);
            world.observed.residency.namespace_policy = Some(Arc::new(namespace_policy));
            format!("the namespace stays within {permitted:?}")
        }
        (13, ..) => {
            let region_name = *REGIONS.choose(rng).unwrap();
            let mut overlapping = (*region(region_name)).clone();
            overlapping.metadata.name = Some("twin".into());
            world
                .observed
                .topology
                .regions
                .retain(|r| r.name_any() != "twin");
            world.observed.topology.regions.push(Arc::new(overlapping));
            if rng.random_ratio(1, 2) {
                sync_region_labels(world);
            }
            format!("another Region matches the same nodes as {region_name}")
        }
        (14, ..) => {
            let region_name = *REGIONS.choose(rng).unwrap();
            world
                .observed
                .topology
                .regions
                .retain(|r| r.name_any() != region_name);
            sync_region_labels(world);
            format!("Region {region_name} is deleted")
        }
        (15, ..) => {
            let mut placement: Vec<(&str, i32)> = Vec::new();
            for name in random_subset(rng, &REGIONS) {
                placement.push((name, rng.random_range(1..3)));
            }
            if placement.is_empty() {
                placement.push(("us-west", 2));
            }
            let spec = store(&placement).spec;
            world.update_store(|s| s.spec = spec);
            format!("new placement: {placement:?}")
        }
        (16, Some(node), Some(name)) => {
            let pods = world.observed.workload.pods.iter_mut();
            for pod in pods.filter(|p| p.name_any() == name) {
                pod.spec.as_mut().unwrap().node_name = Some(node.clone());
            }
            if world.local_volumes {
                world
                    .observed
                    .workload
                    .volumes
                    .insert(name.clone(), volume_on_node(&node));
            }
            format!("{name} was bound to {node} by hand")
        }
        (17, Some(node), Some(name)) => {
            world
                .observed
                .workload
                .volumes
                .insert(name.clone(), volume_on_node(&node));
            format!("the volume of {name} is on {node}")
        }
        (18, _, Some(name)) => {
            world
                .observed
                .workload
                .pods
                .retain(|p| p.name_any() != name);
            format!("the pod {name} is killed")
        }
        (_, _, Some(name)) => {
            // Another instance has been elected since the last reconciliation.
            world.update_store(|s| {
                let Some(status) = s.status.as_mut() else {
                    return;
                };
                let term = status.term.unwrap_or(1) + 1;
                for entry in status.instances.iter_mut().filter(|i| i.name == name) {
                    entry.role = Some(InstanceRole::Primary);
                    entry.term = Some(term);
                }
            });
            format!("{name} reports itself as primary")
        }
        _ => "nothing".to_owned(),
    }
}
