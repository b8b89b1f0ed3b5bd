//! Tests the residency checks that the operator performs itself, without any admission policy.

use std::sync::Arc;

use kube::ResourceExt;

use super::super::observed_state::ObservedStorageClass;
use super::drift::{advance_time, name_set, pod_names, reconcile, spread_world};
use super::world::{World, node, policy, region, sample_world};
use crate::common::settings::EnforcementLimits;
use domicile_api::conditions::{self, reasons};
use domicile_api::{ResidencyPolicy, labels};
use domicile_rules::residency::storage_class::StorageClassFacts;

/// Limits the store's namespace to the ResidencyPolicy `name`. `None` means that this policy does
/// not exist.
fn limit_namespace(world: &mut World, namespace_policy: Option<ResidencyPolicy>, name: &str) {
    world
        .observed
        .residency
        .namespace_labels
        .insert(labels::RESIDENCY.to_owned(), name.to_owned());
    world.observed.residency.namespace_policy = namespace_policy.map(|mut policy| {
        policy.metadata.name = Some(name.to_owned());
        Arc::new(policy)
    });
}

fn west_only_policy() -> ResidencyPolicy {
    (*policy(&["us-west"], &["us-west"])).clone()
}

#[test]
fn stalls_store_that_exceeds_namespace_policy() {
    let mut world = sample_world();
    limit_namespace(&mut world, Some(west_only_policy()), "west-only");
    world.settle();
    let (status, reason, message) = world.condition(conditions::STALLED);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("True", reasons::BEYOND_CEILING),
        "{message}"
    );
    assert!(
        message.contains("permits more than ResidencyPolicy west-only"),
        "{message}"
    );
    assert!(world.observed.workload.pods.is_empty() && world.observed.workload.pvcs.is_empty());
}

#[test]
fn missing_namespace_policy_permits_nothing() {
    let mut world = sample_world();
    limit_namespace(&mut world, None, "typo");
    world.settle();
    let (status, reason, message) = world.condition(conditions::STALLED);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("True", reasons::POLICY_NOT_FOUND),
        "{message}"
    );
    assert!(
        message.starts_with("namespace ns is limited to ResidencyPolicy typo by its label"),
        "{message}"
    );
    assert!(world.observed.workload.pods.is_empty());
}

#[test]
fn creates_store_within_namespace_policy() {
    let mut world = sample_world();
    let wide = policy(
        &["us-west", "us-east"],
        &["us-west", "us-east", "eu-central"],
    );
    limit_namespace(&mut world, Some((*wide).clone()), "wide");
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
}

/// The namespace is labeled while the store is running. The new violation is reported, and no pod
/// is created or recreated in the forbidden region.
#[test]
fn later_namespace_policy_prevents_recreating_forbidden_pods() {
    let mut world = sample_world();
    world.settle();
    limit_namespace(&mut world, Some(west_only_policy()), "west-only");
    world.settle();
    let (status, _, message) = world.condition(conditions::RESIDENT);
    assert_eq!(status, "False");
    assert!(
        message.contains("not permitted for Standby by ResidencyPolicy west-only"),
        "{message}"
    );
    world
        .observed
        .workload
        .pods
        .retain(|p| p.name_any() != "consumers-3");
    world.settle();
    assert!(
        world
            .observed
            .workload
            .pods
            .iter()
            .all(|p| p.labels()[labels::REGION] == "us-west"),
        "a pod was recreated in a forbidden region"
    );
    assert!(
        world
            .observed
            .workload
            .pods
            .iter()
            .any(|p| p.labels()[labels::REGION] == "us-west"),
        "compliant pods keep running"
    );
}

#[test]
fn namespace_policy_holds_for_paused_store_and_missing_policy() {
    let pause = |world: &mut World| {
        let key = labels::PAUSE_RECONCILIATION.to_owned();
        world.update_store(|s| drop(s.annotations_mut().insert(key, "true".into())));
    };
    let name_missing_policy = |world: &mut World| world.observed.residency.policy = None;
    for hold in [pause, name_missing_policy] {
        let mut world = spread_world();
        hold(&mut world);
        limit_namespace(&mut world, Some(west_only_policy()), "west-only");
        for pvc in &mut world.observed.workload.pvcs {
            let forged = "9999-12-30T22:00:00Z".to_owned();
            pvc.annotations_mut()
                .insert(labels::TOLERATED_SINCE.into(), forged);
        }
        reconcile(&mut world);
        assert_eq!(pod_names(&world).len(), 3, "the grace period applies");
        for _ in 0..3 {
            advance_time(&mut world, EnforcementLimits::default().grace);
            reconcile(&mut world);
        }
        assert_eq!(pod_names(&world), name_set(&["consumers-1", "consumers-2"]));
        assert_eq!(world.condition(conditions::RESIDENT).0, "False");
    }
}

fn storage_class(immediate: bool) -> ObservedStorageClass {
    ObservedStorageClass::Found(StorageClassFacts {
        name: "standard".into(),
        immediate,
        ..StorageClassFacts::default()
    })
}

#[test]
fn rejects_immediate_or_missing_storage_class_before_creating_pvc() {
    for (observed_class, expected) in [
        (storage_class(true), reasons::STORAGE_CLASS_NOT_PERMITTED),
        (
            ObservedStorageClass::Missing(Some("x".into())),
            reasons::STORAGE_CLASS_NOT_FOUND,
        ),
        (
            ObservedStorageClass::Missing(None),
            reasons::STORAGE_CLASS_NOT_FOUND,
        ),
    ] {
        let mut world = sample_world();
        world.observed.storage_classes.for_new_pvcs = observed_class;
        world.settle();
        let (status, reason, message) = world.condition(conditions::STALLED);
        assert_eq!((status.as_str(), reason.as_str()), ("True", expected));
        assert!(message.contains("StorageClass"), "{message}");
        assert!(world.observed.workload.pvcs.is_empty());
    }
    let mut world = sample_world();
    world.observed.storage_classes.for_new_pvcs = storage_class(false);
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
}

/// The cluster that minikube creates.
#[test]
fn store_becomes_ready_on_one_node_without_topology_labels_and_with_immediate_binding() {
    let mut world = World::new(&[("us-west", 3)]);
    let mut only_node = node("minikube", "", "");
    only_node.labels = [("kubernetes.io/os".to_owned(), "linux".to_owned())].into();
    let mut only_region = (*region("us-west")).clone();
    only_region.spec.nodes.labels.clone_from(&only_node.labels);
    *world.observed.topology.nodes = vec![only_node];
    world.observed.topology.regions = vec![Arc::new(only_region)];
    world.observed.residency.policy = Some(policy(&["us-west"], &["us-west"]));
    world.observed.storage_classes.for_new_pvcs = storage_class(true);
    world.settle();
    let (status, _, message) = world.condition(conditions::READY);
    assert_eq!(status, "True", "{message}");
    assert_eq!(world.observed.workload.pods.len(), 3);
}
