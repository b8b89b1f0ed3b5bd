//! Checks that admission rejects or warns about a change to a Region or a policy exactly if it
//! would cause a residency violation.
//!
//! The admission policies are evaluated on the status that the operator publishes. The expected
//! result comes from the code that locates nodes.

use std::sync::{Arc, LazyLock};

use domicile::api::{PrivacyDataStore, Region, ResidencyPolicy};
use domicile::operator::geography::plan::{ClusterSnapshot, TopologyWrite, plan};
use domicile::rules::residency::{NodeFacts, locate_node};
use jiff::Timestamp;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::admission::Policy;

static CHANGE: LazyLock<Policy> =
    LazyLock::new(|| Policy::read("regions.yaml", "domicile-region-change"));
static OVERLAP: LazyLock<Policy> =
    LazyLock::new(|| Policy::read("regions.yaml", "domicile-region-overlap"));
static NARROWING: LazyLock<Policy> =
    LazyLock::new(|| Policy::read("protection.yaml", "domicile-narrowing"));

const REGION: &str = "topology.kubernetes.io/region";
const ZONE: &str = "topology.kubernetes.io/zone";

fn object(kind: &str, name: &str, spec: &Value) -> Value {
    json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": kind, "metadata": { "name": name, "generation": 3 }, "spec": spec,
    })
}

fn typed<T: serde::de::DeserializeOwned>(value: &Value) -> Arc<T> {
    Arc::new(serde_json::from_value(value.clone()).unwrap_or_else(|e| panic!("{e}: {value}")))
}

/// Returns a store with an instance on each of the nodes. The first is the primary.
fn store(name: &str, nodes: &[&str]) -> Arc<PrivacyDataStore> {
    let mut store = object(
        "PrivacyDataStore",
        name,
        &json!({
            "residencyPolicyRef": { "name": "records" }, "storage": { "size": "1Gi" },
            "placement": [{ "region": "west", "instances": nodes.len().max(2) }],
        }),
    );
    store["metadata"]["namespace"] = json!("ns");
    let instances: Vec<Value> = nodes
        .iter()
        .enumerate()
        .map(|(n, node)| json!({ "name": format!("{name}-{n}"), "node": node }))
        .collect();
    store["status"] = json!({ "primary": format!("{name}-0"), "instances": instances });
    typed(&store)
}

fn node(name: &str, region: &str, zone: &str, id: &str) -> NodeFacts {
    NodeFacts {
        name: name.into(),
        labels: [(REGION, region), (ZONE, zone), ("host", name)]
            .map(|(k, v)| (k.to_owned(), v.to_owned()))
            .into(),
        provider_id: Some(id.into()),
        usable: true,
    }
}

/// Returns a cluster with the nodes w1 and w2 in two zones of us-west-2, c1 in another region, and
/// a store on w1 and w2.
fn world(region: &Value, policy: &Value) -> ClusterSnapshot {
    ClusterSnapshot {
        regions: vec![typed::<Region>(region)],
        policies: vec![typed::<ResidencyPolicy>(policy)],
        nodes: vec![
            node("w1", "us-west-2", "us-west-2a", "aws:///us-west-2a/i-1"),
            node("w2", "us-west-2", "us-west-2b", "aws:///us-west-2b/i-2"),
            node("c1", "eu", "eu-a", "aws:///eu-a/i-3"),
        ],
        stores: vec![store("consumers", &["w1", "w2"])],
        ..ClusterSnapshot::default()
    }
}

/// Returns the object with the status that the operator would write.
fn published(object: &Value, seen: &ClusterSnapshot) -> Value {
    let mut object = object.clone();
    for write in plan(seen, Timestamp::UNIX_EPOCH) {
        let status = match write {
            TopologyWrite::RegionStatus(name, status) if object["metadata"]["name"] == name.as_str() => {
                serde_json::to_value(status)
            }
            TopologyWrite::PolicyStatus(name, status) if object["metadata"]["name"] == name.as_str() => {
                serde_json::to_value(status)
            }
            _ => continue,
        };
        object["status"] = status.expect("a status is JSON");
    }
    object
}

fn west() -> Value {
    object(
        "Region",
        "west",
        &json!({ "jurisdictions": ["US", "US-OR"], "nodes": { "labels": { REGION: "us-west-2" } } }),
    )
}

fn records() -> Value {
    object(
        "ResidencyPolicy",
        "records",
        &json!({ "permits": [{ "data": "Primary", "regions": ["west"] }, { "data": "Standby", "jurisdictions": ["US"] }] }),
    )
}

/// Returns the rejection message, if any, for applying a merge patch to the Region `west`.
fn change(patch: &Value) -> Option<String> {
    let old = published(&west(), &world(&west(), &records()));
    let mut new = old.clone();
    json_patch::merge(&mut new, patch);
    CHANGE.says(&[("object", &new), ("oldObject", &old)])
}

#[test]
fn a_mistyped_label_is_refused_with_the_stores_that_it_hits() {
    let typo = json!({ "spec": { "nodes": { "labels": { REGION: "us-west2" } } } });
    assert_eq!(
        change(&typo).as_deref(),
        Some(
            "this change to Region west would break data residency for the stores that run there (ns/consumers): \
             their nodes have the label topology.kubernetes.io/region=us-west-2, not us-west2. To apply the change anyway, \
             include the annotation domicile.dev/confirm: \"3\""
        )
    );
    let confirmed = |generation: &str| {
        let mut patch = typo.clone();
        patch["metadata"] = json!({ "annotations": { "domicile.dev/confirm": generation } });
        change(&patch)
    };
    assert_eq!(confirmed("3"), None);
    assert!(confirmed("2").is_some(), "the confirmation is for an earlier generation");
}

#[test]
fn every_witness_is_looked_at_and_what_keeps_all_copies_inside_passes() {
    let nodes = |nodes: Value| change(&json!({ "spec": { "nodes": nodes } }));
    for (patch, words) in [
        (
            json!({ "providerIDPrefix": "aws:///us-west-1" }),
            "the providerIDs of their nodes begin with aws:///us-west-2, not aws:///us-west-1",
        ),
        (
            json!({ "labels": { "site": "a" } }),
            "not all of their nodes have the label site=a",
        ),
        (
            json!({ "labels": { ZONE: "us-west-2a" } }),
            "not all of their nodes have the label topology.kubernetes.io/zone=us-west-2a",
        ),
        (
            json!({ "exceptLabels": { ZONE: ["us-west-2b"] } }),
            "exceptLabels excludes some of their nodes by the label topology.kubernetes.io/zone",
        ),
    ] {
        let said = nodes(patch.clone()).unwrap_or_else(|| panic!("{patch} passes"));
        assert!(said.contains(words), "{said}");
    }
    assert_eq!(
        nodes(json!({ "providerIDPrefix": "aws:///us-west-2" })),
        None
    );
    assert_eq!(
        nodes(json!({ "exceptLabels": { ZONE: ["us-west-2-lax-1a"] } })),
        None
    );
    let jurisdictions = |all: &[&str]| change(&json!({ "spec": { "jurisdictions": all } }));
    assert_eq!(jurisdictions(&["US", "US-WA"]), None);
    let said = jurisdictions(&["US-OR"]).expect("the standby is permitted only through jurisdiction US");
    assert!(
        said.contains("a policy permits them in this Region only through jurisdiction US"),
        "{said}"
    );
    assert_eq!(
        change(&json!({ "metadata": { "labels": { "a": "b" } } })),
        None
    );
}

#[test]
fn a_region_that_would_claim_the_nodes_of_copies_in_another_is_refused() {
    let there = published(&west(), &world(&west(), &records()));
    let new = |nodes: Value| {
        let new = object("Region", "copied", &json!({ "nodes": nodes }));
        OVERLAP.says(&[
            ("object", &new),
            ("oldObject", &Value::Null),
            ("params", &there),
        ])
    };
    let said = new(json!({ "labels": { REGION: "us-west-2" } })).expect("the new Region matches the same nodes");
    assert!(
        said.starts_with("Region copied would also match nodes of Region west on which stores run (ns/consumers). A node that matches"),
        "{said}"
    );
    assert!(
        new(json!({ "labels": { ZONE: "us-west-2b" } })).is_some(),
        "one zone of two"
    );
    assert!(new(json!({ "providerIDPrefix": "aws:///" })).is_some());
    assert_eq!(new(json!({ "labels": { REGION: "us-west-1" } })), None);
    assert_eq!(new(json!({ "providerIDPrefix": "aws:///us-west-1" })), None);
    let excepted = json!({ "labels": { REGION: "us-west-2" }, "exceptLabels": { ZONE: ["us-west-2a", "us-west-2b"] } });
    assert_eq!(new(excepted), None);
    let own = OVERLAP.says(&[
        ("object", &there),
        ("oldObject", &Value::Null),
        ("params", &there),
    ]);
    assert_eq!(own, None, "a Region does not overlap itself");
}

#[test]
fn whoever_narrows_a_policy_is_told_whose_copies_are_outside() {
    let old = published(&records(), &world(&west(), &records()));
    let narrowed = |permits: Value| {
        let mut new = old.clone();
        new["spec"]["permits"] = permits;
        NARROWING.says(&[("object", &new), ("oldObject", &old)])
    };
    let primary = json!({ "data": "Primary", "regions": ["west"] });
    let said = narrowed(json!([primary, { "data": "Standby", "jurisdictions": ["DE"] }]));
    assert_eq!(
        said.as_deref(),
        Some(
            "ResidencyPolicy records now permits fewer locations for Standby and is in use (status.usedBy: 1); \
             no longer permitted: Standby in west for ns/consumers; to list the violations, run: kubectl domicile explain policy records"
        )
    );
    let said = narrowed(json!([primary, { "data": "Standby", "regions": ["west"] }]));
    assert!(
        said.is_some_and(|words| !words.contains("no longer permitted")),
        "the policy is narrower, but no store is affected"
    );
}

fn witnesses() -> impl Strategy<Value = Value> {
    let region = proptest::option::of(prop_oneof![Just("r1"), Just("r2")]);
    let prefix = proptest::option::of(prop_oneof![
        Just("p:1"),
        Just("p:12"),
        Just("p:"),
        Just("p:1a")
    ]);
    let except = proptest::option::of(prop_oneof![Just("za"), Just("zb")]);
    (region, prefix, except).prop_map(|(region, prefix, except)| {
        let mut nodes = json!({});
        if let Some(region) = region {
            nodes["labels"] = json!({ REGION: region });
        }
        if let Some(prefix) = prefix {
            nodes["providerIDPrefix"] = json!(prefix);
        }
        if let Some(zone) = except {
            nodes["exceptLabels"] = json!({ ZONE: [zone] });
        }
        nodes
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// For any old and new node criteria and any placement, a change is rejected exactly if a node
    /// with an instance would leave the Region.
    #[test]
    fn a_change_is_refused_exactly_if_a_copy_would_be_outside(
        before in witnesses(),
        after in witnesses(),
        places in proptest::collection::vec(
            (prop_oneof![Just("r1"), Just("r2")], prop_oneof![Just("za"), Just("zb")], "p:1[2a]?[2a]?"), 1..4),
    ) {
        let region = |nodes: &Value| object("Region", "west", &json!({ "nodes": nodes }));
        let names: Vec<String> = (0..places.len()).map(|n| format!("n{n}")).collect();
        let nodes: Vec<NodeFacts> = places.iter().zip(&names)
            .map(|((region, zone, id), name)| node(name, region, zone, id)).collect();
        let on: Vec<&str> = names.iter().map(String::as_str).collect();
        let seen = ClusterSnapshot { nodes, stores: vec![store("s", &on)], ..world(&region(&before), &records()) };
        let old = published(&region(&before), &seen);
        let mut new = old.clone();
        new["spec"]["nodes"] = after.clone();
        let said = CHANGE.says(&[("object", &new), ("oldObject", &old)]);
        let is_in = |spec: &Value, node: &NodeFacts| {
            let region = typed::<Region>(&region(spec));
            locate_node(node, [region.as_ref()]).region().is_some()
        };
        let lost = seen.nodes.iter().any(|n| is_in(&before, n) && !is_in(&after, n));
        // The CRD rejects a Region that has neither labels nor a provider ID prefix.
        prop_assume!(after.get("labels").is_some() || after.get("providerIDPrefix").is_some());
        prop_assert_eq!(said.is_some(), lost, "{:?}", said);
    }
}
