//! Tests enabling, changing and disabling access to a store from outside the Kubernetes cluster.

use serde_json::{Value, json};

use super::super::child_kinds::ChildKind;
use super::super::other_ways::Way;
use super::world::{World, sample};
use domicile_api::conditions::READY;
use domicile_api::privacy_data_store::Cluster;

fn reach(world: &mut World, service: &Value) {
    let cluster = json!({
        "name": "west", "address": "{instance}.db.example.com", "service": service,
        "placement": world.seen.store.spec.placement(),
    });
    let cluster: Cluster = serde_json::from_value(cluster).unwrap();
    world.store(|s| {
        s.spec.placement.clear();
        s.spec.clusters = vec![cluster];
    });
    world.settle();
}

fn service<'a>(world: &'a mut World, instance: &str) -> &'a mut Value {
    let key = (ChildKind::Service, format!("{instance}-external"));
    &mut world.seen.children.get_mut(&key).unwrap().data
}

/// Assigns addresses to the external Services, as a cloud provider does.
fn balance(world: &mut World) {
    for instance in ["consumers-1", "consumers-2", "consumers-3"] {
        service(world, instance)["status"] =
            json!({ "loadBalancer": { "ingress": [{ "ip": "192.0.2.7" }] } });
    }
}

#[test]
fn instances_have_names_outside_and_lose_them_again() {
    let mut world = sample();
    world.settle();
    let before = world.digest();
    let placement = world.seen.store.spec.placement.clone();

    let inside = json!({ "type": "LoadBalancer", "loadBalancerSourceRanges": ["10.0.0.0/8"],
        "annotations": { "example.com/scheme": "internal" } });
    reach(&mut world, &inside);
    let ready = world.condition(READY);
    assert!(
        ready.0 == "False"
            && ready
                .2
                .contains("waiting for a load balancer address for consumers-1-external, "),
        "{ready:?}"
    );
    balance(&mut world);
    world.settle();
    assert_eq!(world.condition(READY).0, "True");
    let names = &world.seen.certificates["consumers-2"].names;
    assert!(
        names.iter().any(|n| n == "consumers-2.db.example.com"),
        "{names:?}"
    );
    assert!(world.seen.other_ways.contains_key(&Way::External));
    let key = (ChildKind::Service, "consumers-1-external".to_owned());
    let annotations = world.seen.children[&key]
        .metadata
        .annotations
        .clone()
        .unwrap();
    let hostname = "external-dns.alpha.kubernetes.io/hostname";
    assert_eq!(annotations[hostname], "consumers-1.db.example.com");
    assert_eq!(annotations["example.com/scheme"], "internal");

    // The source ranges must be cleared explicitly, not merely omitted from the update.
    reach(&mut world, &json!({ "type": "LoadBalancer" }));
    let spec = &service(&mut world, "consumers-1")["spec"];
    assert!(spec["loadBalancerSourceRanges"].is_null(), "{spec}");
    // The cluster IP of a Service is immutable, so the Service is recreated.
    reach(&mut world, &json!({ "type": "Headless" }));
    assert_eq!(
        service(&mut world, "consumers-1")["spec"]["clusterIP"],
        "None"
    );
    assert_eq!(world.condition(READY).0, "True");

    world.store(|s| {
        s.spec.clusters.clear();
        s.spec.placement = placement;
    });
    world.settle();
    assert_eq!(world.digest(), before);
}
