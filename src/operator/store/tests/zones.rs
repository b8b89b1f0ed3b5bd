//! Tests the zones that a placement lists, and the `FaultTolerant` condition.

use kube::ResourceExt;

use super::world::{World, node, sample_world};
use crate::common::pods::is_pod_ready;
use crate::store::step::Step;
use domicile_api::conditions::{FAULT_TOLERANT, READY, RESIDENT, reasons};
use domicile_api::labels;

fn list_zones(world: &mut World, zones: &[&str]) {
    world.update_store(|s| s.spec.placement[0].zones = zones.iter().map(|&z| z.into()).collect());
}

fn pod_nodes(world: &World) -> Vec<Option<&str>> {
    let mut pods = Vec::from_iter(&world.observed.workload.pods);
    pods.sort_by_key(|pod| pod.name_any());
    let specs = pods.into_iter().flat_map(|pod| &pod.spec);
    specs.map(|spec| spec.node_name.as_deref()).collect()
}

/// Settles the store, completes its quorum as the primary would, and returns the condition.
fn fault_tolerance(world: &mut World) -> (String, String, String) {
    world.settle();
    // Records `mayBePrimary` for the pods that were scheduled last.
    world.write_status(&world.plan());
    world.update_store(|s| {
        let status = s.status.as_mut().unwrap();
        let quorum = status.configuration.as_mut().unwrap();
        let eligible = status.instances.iter();
        let eligible = eligible.filter(|i| i.may_be_primary == Some(true));
        quorum.may_be_primary = eligible.map(|i| format!("{}/v", i.name)).collect();
        quorum.sync_members.clone_from(&quorum.voters);
        let primary = quorum.primary.clone();
        quorum.sync_members.retain(|v| Some(v) != primary.as_ref());
        quorum.acks = 1;
        if quorum.voters.len() == 2 {
            quorum.witness = Some("witness".into());
            quorum.voters.push("witness".into());
        }
    });
    world.write_status(&world.plan());
    assert_eq!(world.condition(READY).0, "True");
    world.condition(FAULT_TOLERANT)
}

/// An autoscaler adds a node only for a pending pod.
#[test]
fn instances_wait_in_listed_zones_that_have_no_node_in_their_region() {
    let mut world = World::new(&[("us-west", 3)]);
    *world.observed.topology.nodes = vec![node("c1", "eu-central", "a")];
    list_zones(&mut world, &["a", "b", "c"]);
    world.settle();
    assert_eq!(pod_nodes(&world), [None; 3]);
    assert_eq!(world.condition(FAULT_TOLERANT).0, "Unknown");

    let nodes = &mut world.observed.topology.nodes;
    nodes.push(node("w1", "us-west", "a"));
    world.settle();
    assert_eq!(pod_nodes(&world), [Some("w1"), None, None]);

    let nodes = &mut world.observed.topology.nodes;
    nodes.extend([node("w2", "us-west", "b"), node("w3", "us-west", "c")]);
    assert_eq!(fault_tolerance(&mut world).0, "True");
    assert_eq!(pod_nodes(&world), [Some("w1"), Some("w2"), Some("w3")]);
    assert_eq!(world.condition(RESIDENT).0, "True");
}

#[test]
fn correcting_misspelled_zones_reschedules_the_waiting_instances() {
    for misspelled in [&["x", "y"], &["a", "y"]] {
        let mut world = sample_world();
        list_zones(&mut world, misspelled);
        world.settle();
        let mut pods = world.observed.workload.pods.iter();
        assert!(!pods.all(|pod| is_pod_ready(Some(pod))));
        list_zones(&mut world, &["a", "b"]);
        world.settle();
        assert_eq!(world.condition(READY).0, "True", "{misspelled:?}");
    }
}

#[test]
fn listing_zones_moves_no_existing_instance() {
    let mut world = sample_world();
    world.settle();
    list_zones(&mut world, &["c", "d"]);
    let steps = Vec::from_iter(world.plan().steps.iter().map(Step::to_string));
    assert_eq!(steps, [""; 0]);
}

#[test]
fn reports_the_node_or_zone_whose_loss_stops_writes_and_stays_ready() {
    assert_eq!(fault_tolerance(&mut sample_world()).0, "True");
    let cases: [(&[(&str, i32)], &str); 3] = [
        (
            &[("us-west", 3)],
            "node w1 (consumers-1, consumers-3) would stop writes: only 1 of 3 voters",
        ),
        (
            &[("us-west", 2)],
            "node w1 (consumers-1) would stop writes: too few synchronous standbys",
        ),
        (
            &[("us-west", 1), ("us-east", 1)],
            "node e1 (consumers-2) would stop writes: too few synchronous standbys",
        ),
    ];
    for (placement, expected) in cases {
        let (status, reason, message) = fault_tolerance(&mut World::new(placement));
        assert_eq!((&*status, &*reason), ("False", reasons::DEPENDS_ON_NODE));
        assert!(message.contains(expected), "{message}");
    }

    // The label of the node counts, not the zone that the instance was once assigned.
    for (zone, expected) in [
        (
            Some("a"),
            "zone a of region us-west (consumers-1, consumers-2)",
        ),
        (None, "nodes without a zone label in region us-west"),
    ] {
        let mut world = sample_world();
        world.local_volumes = true;
        world.settle();
        for node in world.observed.topology.nodes.iter_mut() {
            node.labels.remove(labels::NODE_ZONE);
            let label = zone.map(|zone| (labels::NODE_ZONE.to_owned(), zone.to_owned()));
            node.labels.extend(label);
        }
        let (status, reason, message) = fault_tolerance(&mut world);
        assert_eq!((&*status, &*reason), ("False", reasons::DEPENDS_ON_ZONE));
        assert!(message.contains(expected), "{message}");
    }
}
