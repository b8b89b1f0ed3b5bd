//! Tests the maintenance window and custom labels.

use jiff::SignedDuration;
use kube::ResourceExt;
use serde_json::{Value, from_value, json};

use super::world::{World, sample_world};
use domicile_api::conditions::{HARDENED, READY};
use domicile_ledger::migrate::SCHEMA_VERSION;

fn set_spec(world: &mut World, field: &str, value: Value) {
    world.update_store(|store| {
        let mut spec = json!(store.spec);
        spec[field] = value;
        store.spec = from_value(spec).unwrap();
        *store.metadata.generation.get_or_insert(0) += 1;
    });
    world.settle();
}

fn pod_uids(world: &World) -> Vec<Option<String>> {
    world
        .observed
        .workload
        .pods
        .iter()
        .map(ResourceExt::uid)
        .collect()
}

#[test]
fn operator_upgrade_waits_for_the_window_or_a_change_of_the_spec() {
    for changes_spec in [false, true] {
        let mut world = sample_world();
        set_spec(
            &mut world,
            "maintenanceWindow",
            json!({"schedule": "0 3 * * *"}),
        );
        let before = pod_uids(&world);
        world.settings.image = "domicile:next".into();
        world.settle();
        assert_eq!(
            (pod_uids(&world), world.condition(READY).0.as_str()),
            (before.clone(), "True")
        );
        if changes_spec {
            set_spec(&mut world, "priorityClassName", json!("high"));
        } else {
            world.now += SignedDuration::from_hours(3);
            world.settle();
        }
        assert_ne!(pod_uids(&world), before);
    }
}

#[test]
fn unready_instances_and_outdated_ledgers_do_not_wait_for_the_window() {
    for (is_ready, ledger_schema, waits) in [
        (true, SCHEMA_VERSION, true),
        (true, SCHEMA_VERSION - 1, false),
        (false, SCHEMA_VERSION, false),
    ] {
        let mut world = sample_world();
        set_spec(
            &mut world,
            "maintenanceWindow",
            json!({"schedule": "0 3 * * *"}),
        );
        world.settings.image = "domicile:next".into();
        world.update_store(|store| {
            let status = store.status.as_mut().unwrap();
            status.rights = from_value(json!([{"workflow": "w", "ledger": true}])).unwrap();
            for instance in &mut status.instances {
                instance.ledger_schema = Some(ledger_schema);
            }
        });
        if !is_ready {
            let standby = world.observed.workload.pods.last_mut().unwrap();
            standby.status.as_mut().unwrap().conditions = None;
        }
        let before = pod_uids(&world);
        for step in &world.plan().steps {
            world.execute(step);
        }
        assert_eq!(
            pod_uids(&world) == before,
            waits,
            "{is_ready} {ledger_schema}"
        );
    }
}

#[test]
fn custom_labels_change_without_a_restart_and_spare_other_labels() {
    let mut world = sample_world();
    set_spec(
        &mut world,
        "podMetadata",
        json!({"labels": {"team": "a", "tier": "gold"}}),
    );
    let before = pod_uids(&world);
    world.observed.workload.pods[0]
        .labels_mut()
        .insert("manual".into(), "yes".into());
    set_spec(&mut world, "podMetadata", json!({"labels": {"team": "b"}}));
    let labels = world.observed.workload.pods[0].labels();
    assert_eq!(
        ["team", "tier", "manual"].map(|key| labels.get(key).map(String::as_str)),
        [Some("b"), None, Some("yes")]
    );
    assert_eq!(pod_uids(&world), before);
}

#[test]
fn mistyped_name_in_a_restricting_hba_rule_is_reported() {
    let mut world = sample_world();
    set_spec(
        &mut world,
        "postgres",
        json!({"hba": [{"roles": ["read_only"], "method": "Reject"}]}),
    );
    assert!(world.condition(HARDENED).2.contains("restricts read_only"));
}
