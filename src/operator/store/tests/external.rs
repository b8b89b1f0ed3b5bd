//! Tests enabling, changing and disabling access to a store from outside the Kubernetes cluster.

use serde_json::{Value, json};

use super::super::child_kinds::ChildKind;
use super::super::connection_variants::ConnectionVariant;
use super::world::{World, sample_world};
use domicile_api::conditions::READY;
use domicile_api::privacy_data_store::Cluster;

fn enable_external_access(world: &mut World, service: &Value) {
    let cluster = json!({
        "name": "west", "address": "{instance}.db.example.com", "service": service,
        "placement": world.observed.store.spec.placement(),
    });
    let cluster: Cluster = serde_json::from_value(cluster).unwrap();
    world.update_store(|s| {
        s.spec.placement.clear();
        s.spec.clusters = vec![cluster];
    });
    world.settle();
}

fn external_service<'a>(world: &'a mut World, instance: &str) -> &'a mut Value {
    let key = (ChildKind::Service, format!("{instance}-external"));
    &mut world.observed.children.get_mut(&key).unwrap().data
}

/// Assigns addresses to the external Services, as a cloud provider does.
fn provision_load_balancers(world: &mut World) {
    for instance in ["consumers-1", "consumers-2", "consumers-3"] {
        external_service(world, instance)["status"] =
            json!({ "loadBalancer": { "ingress": [{ "ip": "192.0.2.7" }] } });
    }
}

#[test]
fn creates_updates_and_removes_external_services() {
    let mut world = sample_world();
    world.settle();
    let before = world.snapshot();
    let placement = world.observed.store.spec.placement.clone();

    let internal = json!({ "type": "LoadBalancer", "loadBalancerSourceRanges": ["10.0.0.0/8"],
        "annotations": { "example.com/scheme": "internal" } });
    enable_external_access(&mut world, &internal);
    let ready = world.condition(READY);
    assert!(
        ready.0 == "False"
            && ready
                .2
                .contains("waiting for a load balancer address for consumers-1-external, "),
        "{ready:?}"
    );
    provision_load_balancers(&mut world);
    world.settle();
    assert_eq!(world.condition(READY).0, "True");
    let names = &world.observed.secrets.certificates["consumers-2"].dns_names;
    assert!(
        names.iter().any(|n| n == "consumers-2.db.example.com"),
        "{names:?}"
    );
    assert!(
        world
            .observed
            .secrets
            .variant_secret_hashes
            .contains_key(&ConnectionVariant::External)
    );
    let key = (ChildKind::Service, "consumers-1-external".to_owned());
    let annotations = world.observed.children[&key]
        .metadata
        .annotations
        .clone()
        .unwrap();
    let hostname = "external-dns.alpha.kubernetes.io/hostname";
    assert_eq!(annotations[hostname], "consumers-1.db.example.com");
    assert_eq!(annotations["example.com/scheme"], "internal");

    // The source ranges must be cleared explicitly, not merely omitted from the update.
    enable_external_access(&mut world, &json!({ "type": "LoadBalancer" }));
    let spec = &external_service(&mut world, "consumers-1")["spec"];
    assert!(spec["loadBalancerSourceRanges"].is_null(), "{spec}");
    // The cluster IP of a Service is immutable, so the Service is recreated.
    enable_external_access(&mut world, &json!({ "type": "Headless" }));
    assert_eq!(
        external_service(&mut world, "consumers-1")["spec"]["clusterIP"],
        "None"
    );
    assert_eq!(world.condition(READY).0, "True");

    world.update_store(|s| {
        s.spec.clusters.clear();
        s.spec.placement = placement;
    });
    world.settle();
    assert_eq!(world.snapshot(), before);
}
