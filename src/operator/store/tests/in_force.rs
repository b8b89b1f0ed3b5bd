//! Tests how parameter and image changes affect the `Ready` condition, and which instances are
//! restarted to apply them.

use std::collections::BTreeMap;

use super::super::build;
use super::super::plan::Plan;
use super::failover::deleted;
use super::world::{World, sample};
use domicile_api::conditions::{self, reasons};
use domicile_api::privacy_data_store::InstanceStatus;

/// Updates the status of the named instances. `update` receives the hash of the current parameters.
fn tell(world: &mut World, names: &[&str], say: impl Fn(&mut InstanceStatus, &str)) {
    let hash = build::parameters_hash(&world.seen.store);
    world.store(|s| {
        let entries = s.status.iter_mut().flat_map(|s| &mut s.instances);
        for entry in entries.filter(|e| names.contains(&e.name.as_str())) {
            say(entry, &hash);
        }
    });
}

const ALL: [&str; 3] = ["consumers-1", "consumers-2", "consumers-3"];

fn read(entry: &mut InstanceStatus, hash: &str) {
    (entry.parameters, entry.pending_restart) = (Some(hash.to_owned()), None);
}

fn read_and_waits(entry: &mut InstanceStatus, hash: &str) {
    (entry.parameters, entry.pending_restart) = (Some(hash.to_owned()), Some(true));
}

/// Returns a ready store whose `max_connections` has just been changed in the spec.
fn changed() -> World {
    let mut world = sample();
    world.settle();
    tell(&mut world, &ALL, read);
    let plan = world.plan();
    world.say(&plan);
    assert_eq!(ready(&world).0, "True");
    ask(&mut world, "120");
    world
}

fn ask(world: &mut World, connections: &str) {
    let asked = [("max_connections".to_owned(), connections.to_owned())];
    world.store(|s| {
        s.spec.postgres.parameters = BTreeMap::from(asked);
        s.metadata.generation = s.metadata.generation.map(|g| g + 1);
    });
}

fn ready(world: &World) -> (String, String, String) {
    world.condition(conditions::READY)
}

/// Runs one reconciliation and returns the deleted objects.
fn pass(world: &mut World) -> Vec<String> {
    let plan = world.plan();
    for step in &plan.steps {
        world.execute(step);
    }
    world.say(&plan);
    deleted(&plan)
}

#[test]
fn ready_waits_for_changed_parameters_and_the_primary_is_restarted_last_and_once() {
    let mut world = changed();
    assert!(pass(&mut world).is_empty());
    let (status, reason, words) = ready(&world);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::UPDATING)
    );
    assert!(
        words.contains("consumers-3: waiting for PostgreSQL to reload"),
        "{words}"
    );
    let told = world
        .seen
        .store
        .status
        .as_ref()
        .unwrap()
        .observed_generation;
    assert_eq!(told, world.seen.store.metadata.generation);

    // Two instances report a pending restart. The operator waits for the third, which might have to
    // restart first.
    tell(&mut world, &ALL[..2], read_and_waits);
    assert!(pass(&mut world).is_empty());
    tell(&mut world, &ALL[2..], read_and_waits);
    let mut order = Vec::new();
    for _ in 0..20 {
        let gone = pass(&mut world);
        if gone.is_empty() && ready(&world).0 == "True" {
            break;
        }
        world.run_pods();
        for pod in &gone {
            tell(&mut world, &[pod.trim_start_matches("Pod ")], read);
        }
        order.extend(gone);
    }
    assert_eq!(
        order,
        ["Pod consumers-2", "Pod consumers-3", "Pod consumers-1"]
    );
    assert_eq!(ready(&world).0, "True");
}

#[test]
fn what_one_copy_could_not_start_with_is_not_tried_on_the_primary() {
    let mut world = changed();
    tell(&mut world, &ALL, read_and_waits);
    assert_eq!(pass(&mut world), ["Pod consumers-2"]);
    pass(&mut world);
    // The pod becomes ready shortly before the instance reports which parameters it started with.
    tell(&mut world, &ALL[1..2], |e, _| e.ready = Some(false));
    let running = |world: &mut World| {
        world.run_pods();
        tell(world, &ALL[1..2], |e, _| {
            (e.parameters, e.pending_restart) = (Some(String::new()), None);
            e.parameters_trouble = Some("PostgreSQL doesn't start with them".into());
        });
    };
    running(&mut world);
    for _ in 0..3 {
        assert!(pass(&mut world).is_empty());
        running(&mut world);
    }
    let (status, reason, words) = ready(&world);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::PARAMETERS_REFUSED)
    );
    assert!(
        words.contains("consumers-2: PostgreSQL doesn't start"),
        "{words}"
    );
    assert!(
        words.contains("consumers-1: waiting for a restart"),
        "{words}"
    );
    assert_eq!(world.condition(conditions::STALLED).0, "True");
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");

    // The reverted parameters are reloaded without a restart.
    ask(&mut world, "100");
    assert!(pass(&mut world).is_empty());
    assert_eq!(ready(&world).1, reasons::PARAMETERS_REFUSED);
    tell(&mut world, &ALL, |e, hash| {
        read(e, hash);
        e.parameters_trouble = None;
    });
    assert!(pass(&mut world).is_empty());
    assert_eq!(ready(&world).0, "True");
}

#[test]
fn parameters_that_are_left_out_are_told_and_the_others_come_into_force() {
    let mut world = changed();
    tell(&mut world, &ALL, |e, hash| {
        read_and_waits(e, hash);
        e.parameters_trouble = Some("PostgreSQL refuses these parameters: wrok_mem".into());
    });
    assert_eq!(pass(&mut world), ["Pod consumers-2"]);
    assert_eq!(ready(&world).1, reasons::PARAMETERS_REFUSED);
}

#[test]
fn who_began_with_what_the_volume_remembered_is_restarted_once() {
    let mut world = changed();
    // The pods were created after the change, like all pods of a store that adopts retained
    // volumes.
    world.seen.pods.clear();
    world.settle();
    tell(&mut world, &ALL, read_and_waits);
    assert_eq!(pass(&mut world), ["Pod consumers-2"]);
    // The last report of the previous pod is ignored.
    tell(&mut world, &ALL[1..2], |e, _| e.ready = Some(false));
    for _ in 0..3 {
        assert!(pass(&mut world).is_empty());
    }
    world.run_pods();
    tell(&mut world, &ALL[1..2], read);
    assert_eq!(pass(&mut world), ["Pod consumers-3"]);
}

#[test]
fn ready_waits_for_pods_of_the_new_description() {
    let mut world = changed();
    tell(&mut world, &ALL, read);
    world.store(|s| s.spec.postgres.image = "postgres:17.9".into());
    let plan: Plan = world.plan();
    world.say(&plan);
    let (status, reason, _) = ready(&world);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::UPDATING)
    );
}

#[test]
fn an_older_instance_manager_that_says_nothing_of_parameters_keeps_no_store_from_ready() {
    let mut world = sample();
    world.settle();
    // The instances report a pending restart for a setting that a restart did not apply.
    tell(&mut world, &ALL, |e, _| e.pending_restart = Some(true));
    assert!(pass(&mut world).is_empty());
    assert_eq!(ready(&world).0, "True");
}
