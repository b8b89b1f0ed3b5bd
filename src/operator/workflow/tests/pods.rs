//! Tests of the pod settings of gateways and workers, and of how pod creation failures are
//! reported.

use serde_json::{Value, json};
use std::sync::Arc;

use super::super::child_kinds::ChildKind;
use super::world::World;
use super::{sample, settled};
use domicile_api::conditions::{self, reasons};
use domicile_api::names::rights as names;

#[test]
fn the_image_is_pulled_with_the_workflows_secrets_or_its_stores() {
    let mut world = sample();
    let pulled = |world: &mut World| {
        world.settle();
        let deployments = world.seen.children.iter();
        let all: Vec<Value> = deployments
            .filter(|((kind, _), _)| *kind == ChildKind::Deployment)
            .map(|(_, d)| d.data["spec"]["template"]["spec"]["imagePullSecrets"].clone())
            .collect();
        assert_eq!(all.len(), 3);
        assert!(all.iter().all(|s| *s == all[0]), "{all:?}");
        all[0].clone()
    };
    let refs = |name: &str| serde_json::from_value(json!([{ "name": name }])).unwrap();
    assert_eq!(pulled(&mut world), Value::Null);
    let main = Arc::make_mut(world.seen.stores.get_mut("main").unwrap());
    main.spec.postgres.image_pull_secrets = refs("registry.example.com");
    assert_eq!(
        pulled(&mut world),
        json!([{ "name": "registry.example.com" }])
    );
    Arc::make_mut(&mut world.seen.workflow)
        .spec
        .image_pull_secrets = refs("own");
    assert_eq!(pulled(&mut world), json!([{ "name": "own" }]));
}

#[test]
fn gateways_and_workers_tolerate_what_they_are_told_to() {
    let mut world = sample();
    let spec = &mut Arc::make_mut(&mut world.seen.workflow).spec;
    let of = |key: &str| json!([{ "key": key, "operator": "Exists" }]);
    spec.gateway.tolerations = serde_json::from_value(of("front")).unwrap();
    spec.workers.tolerations = serde_json::from_value(of("batch")).unwrap();
    spec.workers.priority_class_name = Some("low".into());
    world.settle();
    for ((kind, name), found) in &world.seen.children {
        if *kind == ChildKind::Deployment {
            let gateway = *name == names::gateway("consumers");
            let pod = &found.data["spec"]["template"]["spec"];
            let (key, class) = if gateway {
                ("front", Value::Null)
            } else {
                ("batch", json!("low"))
            };
            assert_eq!(pod["tolerations"], of(key), "{name}");
            assert_eq!(pod["priorityClassName"], class, "{name}");
        }
    }
}

#[test]
fn pods_that_the_cluster_refuses_are_said_in_its_words() {
    let mut world = settled();
    let deployment = (ChildKind::Deployment, names::worker("consumers", "us-east"));
    let words = "pods \"x\" is forbidden: exceeded quota: all";
    let found = world.seen.children.get_mut(&deployment).unwrap();
    found.data["status"]["conditions"] =
        json!([{ "type": "ReplicaFailure", "status": "True", "message": words }]);
    let draft = world.plan().draft;
    assert_eq!(
        draft.verdicts[0].reason,
        reasons::AS_SPECIFIED,
        "no pod is missing"
    );
    world.seen.pods.clear();
    let ready = &world.plan().draft.verdicts[0];
    assert_eq!(
        (ready.kind, ready.reason),
        (conditions::READY, reasons::REFUSED)
    );
    assert!(ready.message.ends_with(words), "{}", ready.message);
}
