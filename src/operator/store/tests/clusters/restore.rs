//! Tests which cluster of a new multi-cluster store restores its backup, and when.

use serde_json::{Value, from_value, json};

use super::reporting::ready_in_east;
use super::world_in_cluster;
use crate::store::child_kinds::ChildKind;
use crate::store::restore_container::has_restore_container;
use crate::store::tests::world::World;

fn restoring_world(cluster: &str) -> World {
    let mut world = world_in_cluster(cluster);
    let restore = json!({ "locationRef": { "name": "vault" }, "store": "old" });
    world.update_store(|s| s.spec.restore = from_value(restore).unwrap());
    world
}

/// Reports the remote instances, reconciles, and returns whether the local pod runs a restore.
fn restores_with(world: &mut World, remote: &[&Value]) -> bool {
    world.update_store(|s| {
        s.status.get_or_insert_default().elsewhere = from_value(json!(remote)).unwrap();
    });
    for _ in 0..4 {
        let plan = world.plan();
        plan.steps.iter().for_each(|step| world.execute(step));
        world.write_status(&plan);
    }
    assert!(world.plan().steps.is_empty());
    has_restore_container(&world.observed.workload.pods[0])
}

fn empty_instance(number: u32) -> Value {
    json!({ "name": format!("consumers-{number}"), "role": "Starting" })
}

fn restored_instance(number: u32, restore_id: &str) -> Value {
    json!({ "name": format!("consumers-{number}"), "role": "Standby", "systemIdentifier": "7", "restoreId": restore_id })
}

#[test]
fn the_bootstrap_cluster_restores_once_all_others_have_reported_no_data() {
    let mut west = restoring_world("us-west");
    let (east, central) = (empty_instance(101), empty_instance(201));
    assert!(!restores_with(&mut west, &[]));
    let unreported = json!({ "name": "consumers-201" });
    assert!(!restores_with(&mut west, &[&east, &unreported]));
    assert!(restores_with(&mut west, &[&east, &central]));
    // Silence does not abort a running restore, but another cluster's data does.
    assert!(restores_with(&mut west, &[]));
    assert!(!restores_with(
        &mut west,
        &[&east, &restored_instance(201, "a")]
    ));
}

#[test]
fn a_rebuilt_bootstrap_cluster_does_not_restore_again() {
    let remote = [&restored_instance(101, "a"), &empty_instance(201)];
    assert!(!restores_with(&mut restoring_world("us-west"), &remote));
}

#[test]
fn another_cluster_never_restores_and_keeps_the_first_restore_id() {
    let (mut east, central) = (restoring_world("us-east"), empty_instance(201));
    for west in [
        empty_instance(1),
        restored_instance(1, "a"),
        restored_instance(1, "b"),
    ] {
        assert!(!restores_with(&mut east, &[&west, &central]));
    }
    let status = east.observed.store.status.as_ref().unwrap();
    assert_eq!(status.restore_id.as_deref(), Some("a"));
}

#[test]
fn restore_tests_have_a_network_policy_without_local_backup_spec() {
    let mut east = ready_in_east();
    assert!(east.observed.store.spec.backup.is_none());
    east.settings.create_network_policies = true;
    let plan = east.plan();
    plan.steps.iter().for_each(|step| east.execute(step));
    let key = (ChildKind::NetworkPolicy, "consumers.drill".to_owned());
    let policy = &east.observed.children[&key];
    assert_eq!(policy.data["spec"]["egress"], json!([{}]));
}
