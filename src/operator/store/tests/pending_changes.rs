//! Tests how parameter and image changes affect the `Ready` condition, and which instances are
//! restarted to apply them.

use std::collections::BTreeMap;

use super::super::build;
use super::super::plan::Plan;
use super::failover::deleted_objects;
use super::world::{World, sample_world};
use domicile_api::conditions::{self, reasons};
use domicile_api::privacy_data_store::InstanceStatus;

/// Updates the status of the named instances. `update` receives the hash of the current parameters.
fn report_status(world: &mut World, names: &[&str], update: impl Fn(&mut InstanceStatus, &str)) {
    let hash = build::parameters_hash(&world.observed.store);
    world.update_store(|s| {
        let entries = s.status.iter_mut().flat_map(|s| &mut s.instances);
        for entry in entries.filter(|e| names.contains(&e.name.as_str())) {
            update(entry, &hash);
        }
    });
}

const INSTANCES: [&str; 3] = ["consumers-1", "consumers-2", "consumers-3"];

fn mark_applied(entry: &mut InstanceStatus, hash: &str) {
    (entry.parameters, entry.pending_restart) = (Some(hash.to_owned()), None);
}

fn mark_pending_restart(entry: &mut InstanceStatus, hash: &str) {
    (entry.parameters, entry.pending_restart) = (Some(hash.to_owned()), Some(true));
}

/// Returns a ready store whose `max_connections` has just been changed in the spec.
fn world_with_changed_parameter() -> World {
    let mut world = sample_world();
    world.settle();
    report_status(&mut world, &INSTANCES, mark_applied);
    let plan = world.plan();
    world.write_status(&plan);
    assert_eq!(ready_condition(&world).0, "True");
    set_max_connections(&mut world, "120");
    world
}

fn set_max_connections(world: &mut World, connections: &str) {
    let parameters = [("max_connections".to_owned(), connections.to_owned())];
    world.update_store(|s| {
        s.spec.postgres.parameters = BTreeMap::from(parameters);
        s.metadata.generation = s.metadata.generation.map(|g| g + 1);
    });
}

fn ready_condition(world: &World) -> (String, String, String) {
    world.condition(conditions::READY)
}

#[test]
fn store_is_not_ready_if_its_workflow_holds_all_connections_of_applications() {
    for (has_ledger, connections, expected) in [
        (true, "20", reasons::NO_CONNECTIONS),
        (true, "30", reasons::AS_SPECIFIED),
        (false, "20", reasons::AS_SPECIFIED),
    ] {
        let mut world = sample_world();
        set_max_connections(&mut world, connections);
        world.settle();
        report_status(&mut world, &INSTANCES, mark_applied);
        let rights = serde_json::json!([{ "workflow": "requests", "ledger": has_ledger }]);
        let rights = serde_json::from_value(rights).unwrap();
        world.update_store(|s| s.status.as_mut().unwrap().rights = rights);
        reconcile(&mut world);
        assert_eq!(ready_condition(&world).1, expected, "{connections}");
    }
}

/// Runs one reconciliation and returns the deleted objects.
fn reconcile(world: &mut World) -> Vec<String> {
    let plan = world.plan();
    for step in &plan.steps {
        world.execute(step);
    }
    world.write_status(&plan);
    deleted_objects(&plan)
}

#[test]
fn ready_waits_for_parameters_and_primary_restarts_last_and_once() {
    let mut world = world_with_changed_parameter();
    assert!(reconcile(&mut world).is_empty());
    let (status, reason, message) = ready_condition(&world);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::UPDATING)
    );
    assert!(
        message.contains("consumers-3: waiting for PostgreSQL to reload"),
        "{message}"
    );
    let observed_generation = world
        .observed
        .store
        .status
        .as_ref()
        .unwrap()
        .observed_generation;
    assert_eq!(
        observed_generation,
        world.observed.store.metadata.generation
    );

    // Two instances report a pending restart. The operator waits for the third, which might have to
    // restart first.
    report_status(&mut world, &INSTANCES[..2], mark_pending_restart);
    assert!(reconcile(&mut world).is_empty());
    report_status(&mut world, &INSTANCES[2..], mark_pending_restart);
    let mut order = Vec::new();
    for _ in 0..20 {
        let restarted = reconcile(&mut world);
        if restarted.is_empty() && ready_condition(&world).0 == "True" {
            break;
        }
        world.run_pods();
        for pod in &restarted {
            report_status(&mut world, &[pod.trim_start_matches("Pod ")], mark_applied);
        }
        order.extend(restarted);
    }
    assert_eq!(
        order,
        ["Pod consumers-2", "Pod consumers-3", "Pod consumers-1"]
    );
    assert_eq!(ready_condition(&world).0, "True");
}

#[test]
fn ready_waits_for_primary_to_lower_parameter_without_replacing_pods() {
    let mut world = world_with_changed_parameter();
    report_status(&mut world, &INSTANCES, |e, hash| {
        mark_applied(e, hash);
        e.pending_decrease = Some(true);
    });
    assert!(reconcile(&mut world).is_empty());
    let (status, reason, _) = ready_condition(&world);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::UPDATING)
    );
    report_status(&mut world, &INSTANCES, |e, _| e.pending_decrease = None);
    report_status(&mut world, &INSTANCES[1..], mark_pending_restart);
    assert_eq!(reconcile(&mut world), ["Pod consumers-2"]);
}

#[test]
fn parameters_that_fail_on_standby_are_not_tried_on_primary() {
    let mut world = world_with_changed_parameter();
    report_status(&mut world, &INSTANCES, mark_pending_restart);
    assert_eq!(reconcile(&mut world), ["Pod consumers-2"]);
    reconcile(&mut world);
    // The pod becomes ready shortly before the instance reports which parameters it started with.
    report_status(&mut world, &INSTANCES[1..2], |e, _| e.ready = Some(false));
    let start_with_fallback = |world: &mut World| {
        world.run_pods();
        report_status(world, &INSTANCES[1..2], |e, _| {
            (e.parameters, e.pending_restart) = (Some(String::new()), None);
            e.parameters_trouble = Some("PostgreSQL doesn't start with them".into());
        });
    };
    start_with_fallback(&mut world);
    for _ in 0..3 {
        assert!(reconcile(&mut world).is_empty());
        start_with_fallback(&mut world);
    }
    let (status, reason, message) = ready_condition(&world);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::PARAMETERS_REFUSED)
    );
    assert!(
        message.contains("consumers-2: PostgreSQL doesn't start"),
        "{message}"
    );
    assert!(
        message.contains("consumers-1: waiting for a restart"),
        "{message}"
    );
    assert_eq!(world.condition(conditions::STALLED).0, "True");
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");

    // The reverted parameters are reloaded without a restart.
    set_max_connections(&mut world, "100");
    assert!(reconcile(&mut world).is_empty());
    assert_eq!(ready_condition(&world).1, reasons::PARAMETERS_REFUSED);
    report_status(&mut world, &INSTANCES, |e, hash| {
        mark_applied(e, hash);
        e.parameters_trouble = None;
    });
    assert!(reconcile(&mut world).is_empty());
    assert_eq!(ready_condition(&world).0, "True");
}

#[test]
fn reports_rejected_parameters_and_applies_the_rest() {
    let mut world = world_with_changed_parameter();
    report_status(&mut world, &INSTANCES, |e, hash| {
        mark_pending_restart(e, hash);
        e.parameters_trouble = Some("PostgreSQL refuses these parameters: wrok_mem".into());
    });
    assert_eq!(reconcile(&mut world), ["Pod consumers-2"]);
    assert_eq!(ready_condition(&world).1, reasons::PARAMETERS_REFUSED);
}

#[test]
fn restarts_once_if_started_with_parameters_from_volume() {
    let mut world = world_with_changed_parameter();
    // The pods were created after the change, like all pods of a store that adopts retained
    // volumes.
    world.observed.workload.pods.clear();
    world.settle();
    report_status(&mut world, &INSTANCES, mark_pending_restart);
    assert_eq!(reconcile(&mut world), ["Pod consumers-2"]);
    // The last report of the previous pod is ignored.
    report_status(&mut world, &INSTANCES[1..2], |e, _| e.ready = Some(false));
    for _ in 0..3 {
        assert!(reconcile(&mut world).is_empty());
    }
    world.run_pods();
    report_status(&mut world, &INSTANCES[1..2], mark_applied);
    assert_eq!(reconcile(&mut world), ["Pod consumers-3"]);
}

#[test]
fn ready_waits_for_outdated_pods_to_be_replaced() {
    let mut world = world_with_changed_parameter();
    report_status(&mut world, &INSTANCES, mark_applied);
    world.update_store(|s| s.spec.postgres.image = "postgres:17.9".into());
    let plan: Plan = world.plan();
    world.write_status(&plan);
    let (status, reason, _) = ready_condition(&world);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::UPDATING)
    );
}
