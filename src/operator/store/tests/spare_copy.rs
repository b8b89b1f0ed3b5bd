//! Tests node drains for a two-instance store that needs both instances for every commit.

use kube::ResourceExt;

use super::super::child_kinds::ChildKind;
use super::world::{World, node};
use domicile_api::conditions::{DURABLE, READY};
use domicile_api::labels;
use domicile_api::privacy_data_store::{DeletionPolicy, Durability};

/// Returns two instances in us-west with local volumes, and a third node that is free.
fn two() -> World {
    let mut world = World::new(&[("us-west", 2)]);
    world.local = true;
    world.seen.nodes.push(node("w3", "us-west", "c"));
    world.store(|s| {
        s.spec.durability = Durability::Required;
        s.spec.deletion_policy = DeletionPolicy::Retain;
    });
    world.settle();
    assert_eq!(copies(&world), ["consumers-1", "consumers-2"]);
    world
}

fn copies(world: &World) -> Vec<String> {
    let mut all: Vec<String> = world
        .seen
        .claims
        .iter()
        .map(ResourceExt::name_any)
        .collect();
    all.sort();
    all
}

fn node_of(world: &World, instance: &str) -> String {
    let pod = world.seen.pods.iter().find(|p| p.name_any() == instance);
    pod.unwrap().spec.clone().unwrap().node_name.unwrap()
}

/// Reconciles until the returning instance has reported and the surplus one has been removed.
fn settle_again(world: &mut World) {
    for _ in 0..3 {
        world.run_pods();
        let plan = world.plan();
        world.say(&plan);
    }
    world.settle();
}

fn cordon(world: &mut World, name: &str, on: bool) {
    let node = world
        .seen
        .nodes
        .iter_mut()
        .find(|n| n.name == name)
        .unwrap();
    node.usable = !on;
    if on {
        world.seen.emptied.insert(name.to_owned());
    } else {
        world.seen.emptied.remove(name);
    }
}

/// Returns `minAvailable` of the PodDisruptionBudget.
fn budget(world: &World) -> i64 {
    let key = (ChildKind::PodDisruptionBudget, "consumers".to_owned());
    world.seen.children[&key].data["spec"]["minAvailable"]
        .as_i64()
        .unwrap()
}

fn evict(world: &mut World, instance: &str) {
    assert!(
        i64::try_from(world.seen.pods.len()).unwrap() > budget(world),
        "the PodDisruptionBudget blocks the eviction"
    );
    world.seen.pods.retain(|p| p.name_any() != instance);
}

#[test]
fn another_copy_is_made_before_a_node_is_emptied_and_leaves_no_volume() {
    let mut world = two();
    assert_eq!(budget(&world), 2);
    let node = node_of(&world, "consumers-2");
    cordon(&mut world, &node, true);
    world.settle();
    assert_eq!(
        copies(&world),
        ["consumers-1", "consumers-2", "consumers-3"]
    );
    let said = world.condition(DURABLE).2;
    assert!(said.contains("adding a temporary standby"), "{said}");
    // The evicted pod waits for its node, and the temporary standby stays until it is back.
    evict(&mut world, "consumers-2");
    world.settle();
    assert_eq!(copies(&world).len(), 3);
    assert_eq!(budget(&world), 2);
    cordon(&mut world, &node, false);
    settle_again(&mut world);
    assert_eq!(copies(&world), ["consumers-1", "consumers-2"]);
    assert_eq!(world.seen.pods.len(), 2);
    assert_eq!(world.condition(READY).0, "True");
}

#[test]
fn the_copy_that_has_become_primary_stays_like_any_other() {
    let mut world = two();
    let node = node_of(&world, "consumers-1");
    cordon(&mut world, &node, true);
    world.settle();
    // The temporary standby takes over, as if the second instance were briefly unavailable.
    evict(&mut world, "consumers-1");
    world.store(|s| {
        let status = s.status.as_mut().unwrap();
        (status.primary, status.term) = (Some("consumers-3".into()), Some(5));
    });
    world.settle();
    cordon(&mut world, &node, false);
    settle_again(&mut world);
    let left = copies(&world);
    assert!(
        left.len() == 2 && left.contains(&"consumers-3".to_owned()),
        "{left:?}"
    );
    let marked = |c: &k8s_openapi::api::core::v1::PersistentVolumeClaim| {
        c.annotations().contains_key(labels::SPARE)
    };
    assert!(!world.seen.claims.iter().any(marked));
}

#[test]
fn nothing_is_copied_where_there_is_no_node_or_too_much_or_no_need() {
    let unchanged = |change: &dyn Fn(&mut World)| {
        let mut world = two();
        change(&mut world);
        world.settle();
        let node = node_of(&world, "consumers-2");
        cordon(&mut world, &node, true);
        world.settle();
        assert_eq!(copies(&world).len(), 2);
    };
    unchanged(&|world| cordon(world, "w3", true));
    unchanged(&|world| world.store(|s| s.spec.durability = Durability::Preferred));
    unchanged(&|world| {
        for claim in &mut world.seen.claims {
            super::world::set_size(claim, "200Gi");
        }
    });
}
