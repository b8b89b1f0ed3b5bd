//! Tests adding, configuring and removing a store's poolers.

use serde_json::json;

use super::super::child_kinds::ChildKind;
use super::super::pool_capacity;
use super::world::{World, sample};
use domicile_api::conditions::{POOLS_FIT, READY};
use domicile_api::labels;

/// Sets the number of available poolers, as the Deployment controller does.
fn serve(world: &mut World, poolers: i64) {
    let key = (ChildKind::Deployment, "consumers-pooler".to_owned());
    let found = world.seen.children.get_mut(&key).unwrap();
    found.data["status"] = json!({ "availableReplicas": poolers });
}

/// Instances must still be reconciled if a pooler step fails, for example because the cluster
/// forbids the image.
#[test]
fn nothing_else_rests_on_a_pooler() {
    let mut world = sample();
    world.settle();
    world.store(|s| s.spec.pooler = serde_json::from_value(json!({ "image": "pgbouncer:1" })).ok());
    let steps = world.plan().steps;
    assert!(steps.len() > 4);
    for step in &steps {
        assert!(step.is_for_clients("consumers"), "{step}");
    }
    let instances = sample().plan().steps;
    assert!(
        !instances
            .iter()
            .any(|s| s.is_for_clients("consumers") && s.to_string().contains("Pod"))
    );
}

#[test]
fn poolers_are_where_copies_may_be_and_go_with_all_that_is_theirs() {
    let mut world = sample();
    world.settle();
    let before = world.digest();
    world.store(|s| s.spec.pooler = serde_json::from_value(json!({ "image": "pgbouncer:1" })).ok());
    world.settle();
    let ready = world.condition(READY);
    assert!(
        ready.0 == "False" && ready.2.contains("0 of 2 poolers are ready"),
        "{ready:?}"
    );
    serve(&mut world, 2);
    world.settle();
    assert_eq!(world.condition(READY).0, "True");

    let key = (ChildKind::Deployment, "consumers-pooler".to_owned());
    let template = &world.seen.children[&key].data["spec"]["template"];
    // Poolers lack the store label, so they are never mistaken for instances.
    assert!(template["metadata"]["labels"].get(labels::STORE).is_none());
    let nodes = template["spec"]["affinity"].to_string();
    assert!(
        nodes.contains("us-west") && nodes.contains("us-east") && !nodes.contains("eu-central"),
        "{nodes}"
    );
    assert!(
        world.seen.secrets.contains_key("consumers-pooler")
            && world.seen.secrets.contains_key("consumers-pooler-tls")
    );
    assert_eq!(
        world.seen.certificates["consumers-pooler"].names.len(),
        4,
        "the certificate covers only the pooler Service"
    );

    world.store(|s| s.spec.pooler = None);
    world.settle();
    assert_eq!(world.digest(), before);
    assert_eq!(world.condition(READY).0, "True");
}

#[test]
fn oversized_pools_are_reported_once_and_leave_the_store_ready() {
    let mut world = sample();
    let mut resize = |connections: Option<i32>| {
        let pooler = json!({ "image": "pgbouncer:1", "connections": connections });
        world.store(|s| {
            s.spec.pooler = connections.map(|_| serde_json::from_value(pooler.clone()).unwrap());
        });
        world.settle();
        if connections.is_some() {
            serve(&mut world, 2);
            world.settle();
        }
        assert_eq!(world.condition(READY).0, "True");
        world.seen.store.status.clone().unwrap().conditions
    };
    let [fitting, oversized, removed] = [Some(20), Some(50), None].map(&mut resize);
    assert!(pool_capacity::warning(&[], &fitting).is_none());
    let event = pool_capacity::warning(&fitting, &oversized).unwrap();
    assert_eq!(event.reason, "PoolsTooLarge");
    assert!(pool_capacity::warning(&oversized, &oversized).is_none());
    assert!(removed.iter().all(|c| c.type_ != POOLS_FIT));
}

#[test]
fn poolers_get_their_peers_and_startup_parameters() {
    let mut world = sample();
    let pooler = json!({
        "image": "pgbouncer:1", "ignoreStartupParameters": ["jit", "geqo"], "trackExtraParameters": ["search_path"],
    });
    world.store(|s| s.spec.pooler = serde_json::from_value(pooler.clone()).ok());
    world.settle();
    let spec = |kind, name: &str| &world.seen.children[&(kind, name.to_owned())].data["spec"];
    let template = &spec(ChildKind::Deployment, "consumers-pooler")["template"];
    let service = spec(ChildKind::Service, "consumers-pooler-peers");
    assert_eq!(service["clusterIP"], "None");
    assert_eq!(service["publishNotReadyAddresses"], true);
    assert_eq!(service["selector"], template["metadata"]["labels"]);
    let container = &template["spec"]["containers"][0];
    for flag in [
        "--peers=consumers-pooler-peers",
        "--ignore-startup-parameters=jit,geqo",
        "--track-extra-parameters=search_path",
    ] {
        assert!(
            container["command"]
                .as_array()
                .unwrap()
                .contains(&json!(flag)),
            "{flag}"
        );
    }
    let address = json!({ "name": "DOMICILE_ADDRESS", "valueFrom": { "fieldRef": { "fieldPath": "status.podIP" } } });
    assert!(container["env"].as_array().unwrap().contains(&address));
}
