//! Tests that the workflow's conditions report the target issues that keep requests from
//! completing.

use std::sync::Arc;

use super::super::tally::Failing;
use super::settled;
use super::world::World;
use domicile_api::conditions::{READY, STALLED, TARGETS_READY, reasons};
use domicile_api::privacy_data_store::{InstanceRole, RightsTrouble};

fn keys(world: &mut World, keys: Option<&[&str]>) {
    let keys = keys.map(|all| all.iter().map(|k| (*k).to_owned()).collect());
    world.seen.named_secrets.insert("sessions".into(), keys);
}

fn said(world: &mut World, kind: &str) -> (String, String, String) {
    world.settle();
    world.condition(kind)
}

#[test]
fn a_secret_without_its_key_is_named_with_the_keys_that_it_has() {
    let mut world = settled();
    assert_eq!(said(&mut world, TARGETS_READY).0, "True");
    let pods = world.pods();
    for (has, expected) in [
        (
            Some(&["uri", "user"][..]),
            "target sessions is missing credentials: Secret sessions has no key address (available keys: uri, user)",
        ),
        (
            Some(&[]),
            "target sessions is missing credentials: Secret sessions has no key address (the Secret is empty)",
        ),
        (
            None,
            "target sessions is missing credentials: Secret sessions does not exist",
        ),
    ] {
        keys(&mut world, has);
        for kind in [READY, TARGETS_READY] {
            let (status, reason, message) = said(&mut world, kind);
            assert_eq!(
                (status.as_str(), reason.as_str(), message.as_str()),
                ("False", reasons::CREDENTIALS_MISSING, expected)
            );
        }
        assert_eq!(
            world.condition(STALLED).0,
            "False",
            "another tool may still create the Secret"
        );
    }
    assert_eq!(world.pods(), pods, "the other targets are still processed");
    keys(&mut world, Some(&["address"]));
    assert_eq!(said(&mut world, READY).0, "True");
    // A Secret that the operator may not read is not reported as missing.
    world.seen.named_secrets.clear();
    assert_eq!(said(&mut world, READY).0, "True");
}

#[test]
fn volumes_of_instances_that_the_store_has_no_more_are_said_and_go_into_the_proofs() {
    let mut world = settled();
    let mut store = (*world.seen.stores["main"]).clone();
    store.status.as_mut().unwrap().kept_volumes = vec!["main-3".into()];
    world.seen.stores.insert("main".into(), Arc::new(store));
    let (status, reason, message) = said(&mut world, TARGETS_READY);
    assert_eq!(
        (status.as_str(), reason.as_str(), message.as_str()),
        (
            "False",
            reasons::STORE_HINDERS,
            "store main: the retained volumes of removed instances (main-3) still hold personal data that erasures cannot reach. \
             Delete their PVCs, as described in the store's Provisioned condition"
        )
    );
    assert_eq!(said(&mut world, READY).0, "True", "erasures still run");
    let mut files = world.seen.children.values();
    let file = files.find_map(|o| o.data["data"]["workflow.json"].as_str());
    let file: serde_json::Value = serde_json::from_str(file.unwrap()).unwrap();
    let store = &file["targets"][0]["system"]["store"];
    assert_eq!(store["keptVolumes"], serde_json::json!(["main-3"]));
}

/// Makes the store's first instance the primary and has it report an error for this workflow.
fn store_says(world: &mut World, blocks: bool, message: &str) {
    let mut store = (*world.seen.stores["main"]).clone();
    let status = store.status.as_mut().unwrap();
    status.primary = Some("main-1".into());
    status.term = Some(1);
    let trouble = |workflow: &str| RightsTrouble {
        workflow: workflow.into(),
        message: message.into(),
        blocks,
    };
    status.instances[0].role = Some(InstanceRole::Primary);
    status.instances[0].rights_troubles = vec![trouble("consumers"), trouble("another")];
    // A stale report from a former primary.
    status.instances[1].rights_troubles = vec![trouble("consumers")];
    world.seen.stores.insert("main".into(), Arc::new(store));
}

#[test]
fn what_a_store_says_is_the_workflows_too() {
    let mut world = settled();
    store_says(
        &mut world,
        false,
        "cannot erase from all listed tables of database app",
    );
    assert_eq!(said(&mut world, READY).0, "True", "the table may still be created");
    let (status, _, message) = world.condition(TARGETS_READY);
    assert_eq!(
        (status.as_str(), message.as_str()),
        (
            "False",
            "store main: cannot erase from all listed tables of database app"
        )
    );
    store_says(
        &mut world,
        true,
        "erasures in database app cannot be verified",
    );
    let (status, reason, message) = said(&mut world, READY);
    assert_eq!(
        (status.as_str(), reason.as_str(), message.as_str()),
        (
            "False",
            reasons::STORE_HINDERS,
            "store main: erasures in database app cannot be verified"
        )
    );
}

#[test]
fn a_target_that_fails_for_everybody_is_named_by_the_workers() {
    let mut world = settled();
    world.ledger.failing = vec![Failing {
        target: "sessions".into(),
        reason: "unreachable".into(),
        detail: "nobody answers".into(),
    }];
    world.run();
    assert_eq!(
        said(&mut world, READY).0,
        "True",
        "the outage may be transient"
    );
    let (status, reason, message) = world.condition(TARGETS_READY);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::TARGET_FAILS)
    );
    assert_eq!(
        message,
        "target sessions is failing for all privacy requests: nobody answers (error category: unreachable)"
    );
    // If credentials are missing, the workers' report adds nothing and is omitted.
    keys(&mut world, None);
    let (_, _, message) = said(&mut world, TARGETS_READY);
    assert!(
        !message.contains("is failing for all privacy requests"),
        "{message}"
    );
}
