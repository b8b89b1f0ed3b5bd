//! Tests adding, configuring and removing a store's poolers.

use serde_json::json;

use super::super::child_kinds::ChildKind;
use super::super::pool_capacity;
use super::world::{World, sample_world};
use domicile_api::conditions::{POOLS_FIT, READY};
use domicile_api::labels;

/// Sets the number of available poolers, as the Deployment controller does.
fn set_available_poolers(world: &mut World, poolers: i64) {
    let key = (ChildKind::Deployment, "consumers-pooler".to_owned());
    let deployment = world.observed.children.get_mut(&key).unwrap();
    deployment.data["status"] = json!({ "availableReplicas": poolers });
}

/// Instances must still be reconciled if a pooler step fails, for example because the cluster
/// forbids the image.
#[test]
fn pooler_steps_affect_only_client_access() {
    let mut world = sample_world();
    world.settle();
    world.update_store(|s| {
        s.spec.pooler = serde_json::from_value(json!({ "image": "pgbouncer:1" })).ok();
    });
    let steps = world.plan().steps;
    assert!(steps.len() > 4);
    for step in &steps {
        assert!(step.is_client_access_only("consumers"), "{step}");
    }
    let instance_steps = sample_world().plan().steps;
    assert!(
        !instance_steps
            .iter()
            .any(|s| s.is_client_access_only("consumers") && s.to_string().contains("Pod"))
    );
}

#[test]
fn poolers_run_in_permitted_regions_and_are_removed_completely() {
    let mut world = sample_world();
    world.settle();
    let before = world.snapshot();
    world.update_store(|s| {
        s.spec.pooler = serde_json::from_value(json!({ "image": "pgbouncer:1" })).ok();
    });
    world.settle();
    let ready = world.condition(READY);
    assert!(
        ready.0 == "False" && ready.2.contains("0 of 2 poolers are ready"),
        "{ready:?}"
    );
    set_available_poolers(&mut world, 2);
    world.settle();
    assert_eq!(world.condition(READY).0, "True");

    let key = (ChildKind::Deployment, "consumers-pooler".to_owned());
    let template = &world.observed.children[&key].data["spec"]["template"];
    // Poolers lack the store label, so they are never mistaken for instances.
    assert!(template["metadata"]["labels"].get(labels::STORE).is_none());
    let affinity = template["spec"]["affinity"].to_string();
    assert!(
        affinity.contains("us-west")
            && affinity.contains("us-east")
            && !affinity.contains("eu-central"),
        "{affinity}"
    );
    assert!(
        world.observed.secrets.uids.contains_key("consumers-pooler")
            && world
                .observed
                .secrets
                .uids
                .contains_key("consumers-pooler-tls")
    );
    assert_eq!(
        world.observed.secrets.certificates["consumers-pooler"]
            .dns_names
            .len(),
        4,
        "the certificate covers only the pooler Service"
    );

    world.update_store(|s| s.spec.pooler = None);
    world.settle();
    assert_eq!(world.snapshot(), before);
    assert_eq!(world.condition(READY).0, "True");
}

#[test]
fn oversized_pools_are_reported_once_and_leave_the_store_ready() {
    let mut world = sample_world();
    let mut resize = |connections: Option<i32>| {
        let pooler = json!({ "image": "pgbouncer:1", "connections": connections });
        world.update_store(|s| {
            s.spec.pooler = connections.map(|_| serde_json::from_value(pooler.clone()).unwrap());
        });
        world.settle();
        if connections.is_some() {
            set_available_poolers(&mut world, 2);
            world.settle();
        }
        assert_eq!(world.condition(READY).0, "True");
        world.observed.store.status.clone().unwrap().conditions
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
    let mut world = sample_world();
    let pooler = json!({
        "image": "pgbouncer:1", "ignoreStartupParameters": ["jit", "geqo"], "trackExtraParameters": ["search_path"],
    });
    world.update_store(|s| s.spec.pooler = serde_json::from_value(pooler.clone()).ok());
    world.settle();
    let spec = |kind, name: &str| &world.observed.children[&(kind, name.to_owned())].data["spec"];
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
