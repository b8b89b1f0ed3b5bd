//! Tests the validation of `spec.clusters`: per-cluster placement and the external addresses of
//! instances.

use domicile::api::PrivacyDataStore;
use domicile::operator::store::external;
use domicile::rules::placement::SlotAssignment;
use serde_json::{Value, json};

use super::{
    PRIVACY_DATA_STORE, assert_accepted, assert_rejected, parse_yaml, validation_errors, with_field,
};
use crate::packaging::read_repo_file;

/// Returns a store spec whose only entry in `clusters` is `cluster`, with a name and a placement
/// added.
fn spec_with_cluster(cluster: &Value) -> Value {
    let mut cluster = cluster.clone();
    cluster["name"] = json!("west");
    cluster["placement"] = json!([{ "region": "us-west", "instances": 2 }]);
    json!({
        "residencyPolicyRef": { "name": "california-records" }, "storage": { "size": "1Gi" }, "clusters": [cluster],
    })
}

#[test]
fn requires_exactly_one_of_placement_and_clusters() {
    let load_balancer = json!({
        "type": "LoadBalancer", "annotations": { "example.com/scheme": "internal" }, "loadBalancerSourceRanges": ["10.0.0.0/8"],
    });
    for cluster in [
        json!({}),
        json!({ "address": "{instance}.db.example.com" }),
        json!({ "address": "{instance}-west.db.example.com", "service": load_balancer }),
        json!({ "address": "pg-{instance}.example", "service": { "type": "Headless" } }),
    ] {
        assert_accepted(PRIVACY_DATA_STORE, "/spec", &spec_with_cluster(&cluster));
    }
    let mut both = spec_with_cluster(&json!({}));
    both["placement"] = both["clusters"][0]["placement"].clone();
    let expected = "exactly one of spec.placement and spec.clusters";
    assert_rejected(PRIVACY_DATA_STORE, "/spec", &both, expected);
    let mut neither = spec_with_cluster(&json!({}));
    neither.as_object_mut().unwrap().remove("clusters");
    assert_rejected(PRIVACY_DATA_STORE, "/spec", &neither, expected);
    let mut single_instance = spec_with_cluster(&json!({}));
    single_instance["clusters"][0]["placement"][0]["instances"] = json!(1);
    let expected = "needs at least 2 instances";
    assert_rejected(PRIVACY_DATA_STORE, "/spec", &single_instance, expected);
}

#[test]
fn rejects_invalid_external_address_or_service() {
    for address in [
        "db.example.com",
        "{instance}",
        "{Instance}.example.com",
        "{instance}.example.com:5432",
        "{instance}.{instance}.com",
        "https://{instance}.example.com",
    ] {
        let cluster = spec_with_cluster(&json!({ "address": address }));
        assert_rejected(PRIVACY_DATA_STORE, "/spec", &cluster, "address");
    }
    for (service, expected) in [
        (
            json!({ "type": "LoadBalancer" }),
            "service requires address",
        ),
        (json!({ "type": "NodePort" }), "type"),
        (json!({ "annotations": {} }), "type"),
    ] {
        let cluster = spec_with_cluster(&json!({ "service": service }));
        assert_rejected(PRIVACY_DATA_STORE, "/spec", &cluster, expected);
    }
    let ranges = json!({ "type": "Headless", "loadBalancerSourceRanges": ["10.0.0.0/8"] });
    let cluster =
        spec_with_cluster(&json!({ "address": "{instance}.example.com", "service": ranges }));
    let expected = "apply only to type LoadBalancer";
    assert_rejected(PRIVACY_DATA_STORE, "/spec", &cluster, expected);
}

#[test]
fn accepts_traffic_policy_only_for_load_balancers() {
    let spec = |kind: &str| {
        let service = json!({ "type": kind, "externalTrafficPolicy": "Cluster" });
        spec_with_cluster(&json!({ "address": "{instance}.example.com", "service": service }))
    };
    assert_accepted(PRIVACY_DATA_STORE, "/spec", &spec("LoadBalancer"));
    let expected = "externalTrafficPolicy applies only to type LoadBalancer";
    assert_rejected(PRIVACY_DATA_STORE, "/spec", &spec("Headless"), expected);
}

/// Each block must pass validation, and all of its annotations must reach the Service.
#[test]
fn documented_cloud_settings_reach_external_service() {
    let page = read_repo_file("docs/stores/external-access.md");
    let blocks: Vec<&str> = page.split("```yaml\nservice:").skip(1).collect();
    assert_eq!(
        blocks.len(),
        4,
        "two blocks for EKS, one each for GKE and AKS"
    );
    for block in blocks {
        let (block, _) = block.split_once("```").expect("the block ends");
        let mut cluster = parse_yaml(&format!("service:{block}"));
        cluster["address"] = json!("{instance}.example.com");
        let store = with_field(PRIVACY_DATA_STORE, "/spec", &spec_with_cluster(&cluster));
        assert_eq!(validation_errors(&store, None), [""; 0], "{block}");

        let store: PrivacyDataStore = serde_json::from_value(store).expect("a store");
        let placed = SlotAssignment {
            slot: 1,
            region: "us-west".into(),
            zone: "a".into(),
        };
        let (_, service) = external::services(&store, &[placed]).remove(0);
        let actual = json!(service.metadata.annotations);
        let requested = cluster["service"]["annotations"].as_object();
        for (key, value) in requested.expect("annotations") {
            assert_eq!(actual[key], *value, "{key}");
        }
    }
}

#[test]
fn accepts_adding_a_cluster_to_a_store_with_backups_a_pooler_and_a_workflow() {
    let mut spec = spec_with_cluster(&json!({ "address": "{instance}.example.com" }));
    spec["sharedSecretRef"] = json!({ "name": "shared" });
    spec["backup"] = json!({ "locationRef": { "name": "vault" } });
    spec["pooler"] = json!({ "image": "pgbouncer:1" });
    let mut before = with_field(PRIVACY_DATA_STORE, "/spec", &spec);
    before["status"] = json!({ "rights": [{ "workflow": "consumers", "ledger": true }] });
    let (mut after, mut east) = (before.clone(), spec["clusters"][0].clone());
    (east["name"], east["firstInstance"]) = (json!("east"), json!(101));
    after["spec"]["clusters"].as_array_mut().unwrap().push(east);
    assert_eq!(validation_errors(&after, Some(&before)), [""; 0]);
}
