//! Tests the validation of `spec.clusters`: per-cluster placement and the external addresses of
//! instances.

use serde_json::{Value, json};

use super::{PRIVACY_DATA_STORE, accepted, changed, refusals, refused};

/// Returns a store spec whose only entry in `clusters` is `cluster`, with a name and a placement
/// added.
fn within(cluster: &Value) -> Value {
    let mut cluster = cluster.clone();
    cluster["name"] = json!("west");
    cluster["placement"] = json!([{ "region": "us-west", "instances": 2 }]);
    json!({
        "residencyPolicyRef": { "name": "california-records" }, "storage": { "size": "1Gi" }, "clusters": [cluster],
    })
}

#[test]
fn a_store_in_a_cluster_says_there_what_is_placed() {
    let balanced = json!({
        "type": "LoadBalancer", "annotations": { "example.com/scheme": "internal" }, "loadBalancerSourceRanges": ["10.0.0.0/8"],
    });
    for cluster in [
        json!({}),
        json!({ "address": "{instance}.db.example.com" }),
        json!({ "address": "{instance}-west.db.example.com", "service": balanced }),
        json!({ "address": "pg-{instance}.example", "service": { "type": "Headless" } }),
    ] {
        accepted(PRIVACY_DATA_STORE, "/spec", &within(&cluster));
    }
    let mut both = within(&json!({}));
    both["placement"] = both["clusters"][0]["placement"].clone();
    let says = "exactly one of spec.placement and spec.clusters";
    refused(PRIVACY_DATA_STORE, "/spec", &both, says);
    let mut neither = within(&json!({}));
    neither.as_object_mut().unwrap().remove("clusters");
    refused(PRIVACY_DATA_STORE, "/spec", &neither, says);
    let mut alone = within(&json!({}));
    alone["clusters"][0]["placement"][0]["instances"] = json!(1);
    let says = "needs at least 2 instances";
    refused(PRIVACY_DATA_STORE, "/spec", &alone, says);
}

#[test]
fn what_leads_nowhere_outside_is_refused() {
    for address in [
        "db.example.com",
        "{instance}",
        "{Instance}.example.com",
        "{instance}.example.com:5432",
        "{instance}.{instance}.com",
        "https://{instance}.example.com",
    ] {
        let cluster = within(&json!({ "address": address }));
        refused(PRIVACY_DATA_STORE, "/spec", &cluster, "address");
    }
    for (service, says) in [
        (
            json!({ "type": "LoadBalancer" }),
            "service requires address",
        ),
        (json!({ "type": "NodePort" }), "type"),
        (json!({ "annotations": {} }), "type"),
    ] {
        let cluster = within(&json!({ "service": service }));
        refused(PRIVACY_DATA_STORE, "/spec", &cluster, says);
    }
    let ranges = json!({ "type": "Headless", "loadBalancerSourceRanges": ["10.0.0.0/8"] });
    let cluster = within(&json!({ "address": "{instance}.example.com", "service": ranges }));
    let says = "apply only to type LoadBalancer";
    refused(PRIVACY_DATA_STORE, "/spec", &cluster, says);
}

#[test]
fn a_store_that_a_workflow_uses_cannot_be_extended_to_more_clusters() {
    let store = |clusters: &[&str], workflows: &[&str]| {
        let mut spec = within(&json!({ "address": "{instance}.example.com" }));
        let template = spec.as_object_mut().unwrap().remove("clusters").unwrap()[0].take();
        let cluster = |(name, first): (&&str, i32)| {
            let mut cluster = template.clone();
            (cluster["name"], cluster["firstInstance"]) = (json!(name), json!(first));
            cluster
        };
        if clusters.is_empty() {
            spec["placement"] = template["placement"].clone();
        } else {
            spec["clusters"] = clusters.iter().zip([1, 101, 201]).map(cluster).collect();
        }
        spec["sharedSecretRef"] = json!({ "name": "shared" });
        let mut store = changed(PRIVACY_DATA_STORE, "/spec", &spec);
        let grants = workflows
            .iter()
            .map(|name| json!({ "workflow": name, "ledger": true }));
        store["status"] = json!({ "rights": Value::from_iter(grants) });
        store
    };
    for (before, after, is_extension) in [
        (&[][..], &["west", "east"][..], true),
        (&["west"], &["west", "east"], true),
        (&[], &["west"], false),
        // A store that was extended under an older CRD can be updated and shrunk.
        (&["west", "east"], &["west", "east"], false),
        (&["west", "east", "south"], &["west", "east"], false),
        (&["west", "east"], &["west", "east", "south"], true),
        (&["west", "east"], &["west", "south"], true),
    ] {
        let update = |workflows: &[&str]| {
            refusals(&store(after, workflows), Some(&store(before, workflows)))
        };
        assert_eq!(update(&[]), [""; 0], "{before:?} to {after:?}");
        let found = update(&["consumers"]);
        assert_eq!(
            found.len(),
            usize::from(is_extension),
            "{before:?} to {after:?}: {found:?}"
        );
        assert!(
            found
                .iter()
                .all(|message| message.contains("revoke the workflow's database roles")),
            "{found:?}"
        );
    }
}
