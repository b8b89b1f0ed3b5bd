//! Tests node drains for a two-instance store that needs both instances for every commit.

use kube::ResourceExt;

use super::world::{World, node};
use domicile_api::conditions::{DURABLE, READY};
use domicile_api::labels;
use domicile_api::privacy_data_store::{DeletionPolicy, Durability};

/// Returns two instances in us-west with local volumes, and a third node that is free.
pub(super) fn two_instance_world() -> World {
    let mut world = World::new(&[("us-west", 2)]);
    world.local_volumes = true;
    world
        .observed
        .topology
        .nodes
        .push(node("w3", "us-west", "c"));
    world.update_store(|s| {
        s.spec.durability = Durability::Required;
        s.spec.deletion_policy = DeletionPolicy::Retain;
    });
    world.settle();
    assert_eq!(pvc_names(&world), ["consumers-1", "consumers-2"]);
    world
}

pub(super) fn pvc_names(world: &World) -> Vec<String> {
    let mut names: Vec<String> = world
        .observed
        .workload
        .pvcs
        .iter()
        .map(ResourceExt::name_any)
        .collect();
    names.sort();
    names
}

pub(super) fn node_of(world: &World, instance: &str) -> String {
    let pod = world
        .observed
        .workload
        .pods
        .iter()
        .find(|p| p.name_any() == instance);
    pod.unwrap().spec.clone().unwrap().node_name.unwrap()
}

/// Reconciles until the returning instance has reported and the surplus one has been removed.
fn settle_after_uncordon(world: &mut World) {
    for _ in 0..3 {
        world.run_pods();
        let plan = world.plan();
        world.write_status(&plan);
    }
    world.settle();
}

fn set_cordoned(world: &mut World, name: &str, cordoned: bool) {
    let node = world
        .observed
        .topology
        .nodes
        .iter_mut()
        .find(|n| n.name == name)
        .unwrap();
    node.usable = !cordoned;
    if cordoned {
        world
            .observed
            .topology
            .draining_nodes
            .insert(name.to_owned());
    } else {
        world.observed.topology.draining_nodes.remove(name);
    }
}

pub(super) fn evict(world: &mut World, instance: &str) {
    assert!(
        i64::try_from(world.observed.workload.pods.len()).unwrap() > world.min_available(),
        "the PodDisruptionBudget blocks the eviction"
    );
    world
        .observed
        .workload
        .pods
        .retain(|p| p.name_any() != instance);
}

#[test]
fn adds_temporary_standby_for_drain_and_deletes_its_pvc() {
    let mut world = two_instance_world();
    assert_eq!(world.min_available(), 2);
    let node = node_of(&world, "consumers-2");
    set_cordoned(&mut world, &node, true);
    world.settle();
    assert_eq!(
        pvc_names(&world),
        ["consumers-1", "consumers-2", "consumers-3"]
    );
    let message = world.condition(DURABLE).2;
    assert!(message.contains("adding a temporary standby"), "{message}");
    // The evicted pod waits for its node, and the temporary standby stays until it is back.
    evict(&mut world, "consumers-2");
    world.settle();
    assert_eq!(pvc_names(&world).len(), 3);
    assert_eq!(world.min_available(), 2);
    set_cordoned(&mut world, &node, false);
    settle_after_uncordon(&mut world);
    assert_eq!(pvc_names(&world), ["consumers-1", "consumers-2"]);
    assert_eq!(world.observed.workload.pods.len(), 2);
    assert_eq!(world.condition(READY).0, "True");
}

/// A new node image marks all nodes as drifted, including the one that the standby runs on.
#[test]
fn removes_temporary_standby_from_draining_node() {
    let mut world = two_instance_world();
    let node = node_of(&world, "consumers-2");
    set_cordoned(&mut world, &node, true);
    world.settle();
    evict(&mut world, "consumers-2");
    world.settle();
    let standby_node = node_of(&world, "consumers-3");
    world.observed.topology.draining_nodes.insert(standby_node);
    set_cordoned(&mut world, &node, false);
    settle_after_uncordon(&mut world);
    assert_eq!(pvc_names(&world), ["consumers-1", "consumers-2"]);
}

#[test]
fn promoted_temporary_standby_becomes_permanent() {
    let mut world = two_instance_world();
    let node = node_of(&world, "consumers-1");
    set_cordoned(&mut world, &node, true);
    world.settle();
    // The temporary standby takes over, as if the second instance were briefly unavailable.
    evict(&mut world, "consumers-1");
    world.update_store(|s| {
        let status = s.status.as_mut().unwrap();
        (status.primary, status.term) = (Some("consumers-3".into()), Some(5));
    });
    world.settle();
    set_cordoned(&mut world, &node, false);
    settle_after_uncordon(&mut world);
    let remaining = pvc_names(&world);
    assert!(
        remaining.len() == 2 && remaining.contains(&"consumers-3".to_owned()),
        "{remaining:?}"
    );
    let is_temporary = |c: &k8s_openapi::api::core::v1::PersistentVolumeClaim| {
        c.annotations().contains_key(labels::SPARE)
    };
    assert!(!world.observed.workload.pvcs.iter().any(is_temporary));
}

/// A PVC that stayed temporary would let a later scale-down delete a PVC despite `Retain`.
#[test]
fn unrelated_pod_with_the_store_label_keeps_no_pvc_temporary() {
    let mut world = two_instance_world();
    let workload = &mut world.observed.workload;
    let mut unrelated = workload.pods[0].clone();
    unrelated.metadata.name = Some("migration".into());
    workload.pods.push(unrelated);
    let annotations = workload.pvcs[1].annotations_mut();
    annotations.insert(labels::SPARE.into(), "true".into());
    let steps: Vec<String> = world.plan().steps.iter().map(ToString::to_string).collect();
    assert_eq!(steps, ["mark the temporary PVC consumers-2 as permanent"]);
}

#[test]
fn skips_standby_without_free_node_or_if_unneeded_or_too_large() {
    let assert_no_standby = |change: &dyn Fn(&mut World)| {
        let mut world = two_instance_world();
        change(&mut world);
        world.settle();
        let node = node_of(&world, "consumers-2");
        set_cordoned(&mut world, &node, true);
        world.settle();
        assert_eq!(pvc_names(&world).len(), 2);
    };
    assert_no_standby(&|world| set_cordoned(world, "w3", true));
    assert_no_standby(&|world| world.update_store(|s| s.spec.durability = Durability::Preferred));
    assert_no_standby(&|world| {
        for pvc in &mut world.observed.workload.pvcs {
            super::world::set_size(pvc, "200Gi");
        }
    });
}
