//! Tests the poolers and connection Secrets of a store that spans several Kubernetes clusters.

use super::reporting::ready_in_east;
use super::*;
use crate::coordination::CoordinationError;
use crate::store::app_secret::AppSecret;
use crate::store::connection_variants::{ConnectionVariant, VariantSecret};
use domicile_api::conditions::POOLS_FIT;
use domicile_coordination::ClusterView;
use domicile_coordination::store_declaration::{RECORD, StoreDeclaration};

fn with_poolers(mut world: World) -> World {
    world.update_store(|store| {
        store.spec.pooler = serde_json::from_value(json!({ "image": "pgbouncer:1" })).unwrap();
    });
    world.settle();
    let key = (ChildKind::Deployment, "consumers-pooler".to_owned());
    let deployment = world.observed.children.get_mut(&key).unwrap();
    deployment.data["status"] = json!({ "availableReplicas": 2 });
    world
}

#[test]
fn pools_fit_counts_the_poolers_of_all_clusters() {
    let mut east = with_poolers(ready_in_east());
    assert_eq!(east.condition(POOLS_FIT).0, "True");
    let mut store = (*east.observed.store).clone();
    let mut view = ClusterView::local_only(&store);
    for cluster in ["us-west", "eu-central", "us-east"] {
        select_local_cluster(&mut store.spec, cluster).unwrap();
        view = ClusterView::new(&store, view.document().clone(), [].into());
        view.declare(RECORD, &StoreDeclaration::new(&store, [].into()))
            .unwrap();
    }
    east.observed.clusters = Ok(view);
    east.settle();
    let (status, _, message) = east.condition(POOLS_FIT);
    assert_eq!(status, "False");
    assert!(message.contains("all clusters can open 120 "), "{message}");

    east.observed.clusters = Err(CoordinationError::NotRead);
    east.settle();
    assert_eq!(east.condition(POOLS_FIT).0, "Unknown");
}

#[test]
fn network_policies_let_poolers_reach_remote_peer_ports() {
    let mut east = ready_in_east();
    east.settings.create_network_policies = true;
    let children = with_poolers(east).observed.children;
    let spec = |name: &str| &children[&(ChildKind::NetworkPolicy, name.to_owned())].data["spec"];
    assert_eq!(spec("consumers-pooler")["egress"], json!([{}]));
    let from_anywhere = json!({ "ports": [{ "port": 8009, "protocol": "TCP" }] });
    assert_eq!(spec("consumers")["ingress"][1], from_anywhere);
}

/// A service mesh can mirror remote instances as local Services.
#[test]
fn external_secret_keeps_remote_hosts_even_if_they_are_service_names() {
    let mut store = (*world_in_cluster("us-west").observed.store).clone();
    store.spec.clusters[1].address = Some("{instance}-east.ns.svc".into());
    let mut app = AppSecret::new(&store, &[], |_| true);
    app.hosts.insert(0, "consumers-1.ns.svc".into());
    let secret = VariantSecret::new(ConnectionVariant::External, &store, &app).unwrap();
    assert_eq!(
        secret.data("", "")["hosts"],
        "consumers-1.us-west.example.com:5432,consumers-101-east.ns.svc:5432,consumers-201.eu-central.example.com:5432"
    );
}
