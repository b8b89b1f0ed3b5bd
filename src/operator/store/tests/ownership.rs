//! Tests blocked deletions, and stores whose objects were restored or orphaned.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use kube::api::DynamicObject;
use serde_json::{from_value, json};

use super::super::child_kinds::ChildKind;
use super::super::child_names::is_child;
use super::super::recorded_status::is_shutting_down;
use super::super::removal::blocks_deletion;
use super::world::{NOW, World, sample_world};
use crate::common::ownership::tests::after_foreground_propagation;
use domicile_api::{labels, names};

fn steps(world: &World) -> Vec<String> {
    world.plan().steps.iter().map(ToString::to_string).collect()
}

fn deleted_world() -> World {
    let mut world = sample_world();
    world.settle();
    world.update_store(|s| s.metadata.deletion_timestamp = Some(Time(NOW)));
    world
}

#[test]
fn releases_its_objects_only_when_no_workflow_blocks_the_deletion() {
    let mut world = deleted_world();
    world.observed.ownership = after_foreground_propagation();
    world.observed.blockers.workflows = vec!["requests".into()];
    assert_eq!(
        steps(&world),
        ["create the marker ConfigMap", "adopt Secret s-app"]
    );
    world.observed.blockers.namespace_terminating = true;
    assert_eq!(steps(&world), [""; 0]);
    world.observed.blockers.workflows.clear();
    assert_eq!(steps(&world), ["delete the anchor ConfigMap"]);
    world.observed.ownership.awaits_dependents = false;
    assert_eq!(
        steps(&world),
        ["delete the anchor ConfigMap", "remove the finalizer"]
    );
}

#[test]
fn workflow_blocks_the_deletion_even_if_the_status_does_not_list_it() {
    let mut store = (*deleted_world().observed.store).clone();
    let workflow = |ledger: &str| -> DynamicObject {
        let metadata = json!({ "name": "requests", "finalizers": [labels::RIGHTS_FINALIZER] });
        from_value(json!({ "metadata": metadata, "spec": { "ledgerRef": { "name": ledger } } }))
            .unwrap()
    };
    assert!(blocks_deletion(&workflow("consumers"), &store));
    assert!(!blocks_deletion(&workflow("other"), &store));
    let mut deleted = workflow("consumers");
    deleted.metadata.deletion_timestamp = Some(Time(NOW));
    assert!(!blocks_deletion(&deleted, &store) && is_shutting_down(&store));
    let rights = json!([{ "workflow": "requests", "ledger": true }]);
    store.status.as_mut().unwrap().rights = from_value(rights).unwrap();
    assert!(blocks_deletion(&deleted, &store) && !is_shutting_down(&store));
}

#[test]
fn may_adopt_all_of_its_objects_except_retained_and_referenced_ones() {
    let mut world = sample_world();
    world.settings.create_network_policies = true;
    world.update_store(|s| {
        s.spec.pooler = from_value(json!({ "image": "pgbouncer" })).unwrap();
        s.spec.roles = from_value(json!([{ "name": "read_only" }])).unwrap();
    });
    world.settle();
    let observed = &world.observed;
    let mut store = (*observed.store).clone();
    for (kind, name) in observed.children.keys() {
        assert!(is_child(&store, &kind.resource().kind, name), "{name}");
    }
    let role = "consumers-role-read-only".to_owned();
    let proxy = "consumers-instance-proxy".to_owned();
    for name in observed.secrets.uids.keys().chain([&role, &proxy]) {
        assert!(is_child(&store, "Secret", name), "{name}");
    }
    store.spec.database.password_secret_ref =
        from_value(json!({ "name": "consumers-app", "key": "password" })).unwrap();
    for (kind, name) in [
        ("Secret", "consumers-app"),
        ("Secret", "consumers-backup-keys"),
        ("Secret", "consumers-ca-copy"),
        ("ConfigMap", "consumers-attestations"),
        ("EndpointSlice", "consumers-1-x7k2p"),
        ("Pod", "consumers-debug"),
    ] {
        assert!(!is_child(&store, kind, name), "{name}");
    }
}

#[test]
fn running_instances_keep_their_term_under_a_new_store_object() {
    let mut world = sample_world();
    world.settle();
    let term = world.observed.store.status.as_ref().unwrap().term.unwrap();
    world.update_store(|s| s.status = None);
    assert_eq!(
        steps(&world),
        [format!("record consumers-1 as the primary in term {term}")]
    );
}

#[test]
fn discards_restored_election_state_if_the_volumes_are_gone() {
    let mut world = sample_world();
    world.settle();
    for ((kind, _), object) in &mut world.observed.children {
        match kind {
            ChildKind::ConfigMap => object.data["data"] = json!({ names::WITNESS_KEY: "{}" }),
            ChildKind::EndpointSlice => drop(
                object
                    .annotations_mut()
                    .insert(labels::TERM.into(), "7".into()),
            ),
            _ => {}
        }
    }
    world.update_store(|s| s.status = None);
    assert!(!steps(&world).iter().any(|step| step.starts_with("delete")));
    world.observed.workload = Default::default();
    assert_eq!(
        steps(&world),
        [
            "delete EndpointSlice consumers-ro",
            "delete EndpointSlice consumers-rw",
            "delete ConfigMap consumers-witness"
        ]
    );
    world.settle();
    assert_eq!(world.observed.workload.pods.len(), 3);
}
