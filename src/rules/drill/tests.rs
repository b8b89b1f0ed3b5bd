//! Fixtures for the drill tests: the stores from `config/samples`, with statuses as the operator
//! and instances write them.

use std::sync::Arc;

use domicile_api::{PrivacyDataStore, RightsWorkflow};
use jiff::Timestamp;
use serde_json::{Value, json};

mod due;
mod erasure_load;
mod forecast;
mod preconditions;
mod running;
mod verdict;

/// The current time in these tests.
const NOW: &str = "2026-12-01T03:04:00Z";

fn at(text: &str) -> Timestamp {
    text.parse().unwrap()
}

fn condition(kind: &str, status: &str, reason: &str, message: &str) -> Value {
    json!({ "type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": "2026-11-01T00:00:00Z" })
}

fn instance(n: u32, region: &str, role: &str) -> Value {
    json!({
        "name": format!("consumers-{n}"), "id": format!("v{n}"), "region": region, "zone": format!("{region}-{n}"),
        "node": format!("node-{n}"), "role": role, "ready": true, "term": 4, "voter": true, "mayBePrimary": region == "us-west",
    })
}

/// Returns the sample store: two instances in us-west, and one in us-east, where no primary is
/// permitted.
fn store_json() -> Value {
    json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
        "metadata": { "name": "consumers", "namespace": "records", "generation": 3 },
        "spec": {
            "residencyPolicyRef": { "name": "california-records" }, "storage": { "size": "1Gi" },
            "placement": [{ "region": "us-west", "instances": 2 }, { "region": "us-east", "instances": 1 }],
        },
        "status": {
            "observedGeneration": 3, "summary": "3/3", "primary": "consumers-1", "term": 4,
            "conditions": [
                condition("Ready", "True", "AsSpecified", "3/3 instances ready; consumers-1 in region us-west is primary"),
                condition("Reconciling", "False", "AsSpecified", ""),
                condition("Stalled", "False", "AsSpecified", ""),
                condition("Available", "True", "AsSpecified", "consumers-1 accepts writes"),
                condition("Resident", "True", "AsSpecified", "every copy is where ResidencyPolicy california-records permits"),
                condition("Durable", "True", "AsSpecified", "a commit is acknowledged only once enough standbys have flushed it"),
                condition("Certified", "True", "AsSpecified", "the active CA 1f2e expires on 2036-11-01"),
            ],
            "instances": [
                instance(1, "us-west", "Primary"), instance(2, "us-west", "Standby"), instance(3, "us-east", "Standby"),
            ],
            "configuration": {
                "term": 4, "version": 3, "primary": "consumers-1/v1", "acks": 1,
                "voters": ["consumers-1/v1", "consumers-2/v2", "consumers-3/v3"],
                "syncMembers": ["consumers-2/v2", "consumers-3/v3"], "mayBePrimary": ["consumers-1/v1", "consumers-2/v2"],
            },
            "rights": [{ "workflow": "consumers", "ledger": true }],
        },
    })
}

/// Returns the sample store with the values at the given JSON pointers replaced.
fn store_with(changes: &[(&str, Value)]) -> PrivacyDataStore {
    let mut store = store_json();
    for (pointer, value) in changes {
        *store.pointer_mut(pointer).unwrap() = value.clone();
    }
    serde_json::from_value(store).unwrap()
}

fn store() -> PrivacyDataStore {
    store_with(&[])
}

/// Returns a store with two instances, and a witness as the third voter.
fn two_instance_store(durability: &str) -> PrivacyDataStore {
    let mut store = store_json();
    store["spec"]["placement"] = json!([{ "region": "us-west", "instances": 2 }]);
    store["spec"]["durability"] = json!(durability);
    store["status"]["instances"] = json!([
        instance(1, "us-west", "Primary"),
        instance(2, "us-west", "Standby")
    ]);
    store["status"]["configuration"] = json!({
        "term": 4, "version": 3, "primary": "consumers-1/v1", "acks": 1, "witness": "witness",
        "voters": ["consumers-1/v1", "consumers-2/v2", "witness"],
        "syncMembers": ["consumers-2/v2"], "mayBePrimary": ["consumers-1/v1", "consumers-2/v2"],
    });
    serde_json::from_value(store).unwrap()
}

/// Returns the sample store after a failover to consumers-2.
fn store_after_failover() -> PrivacyDataStore {
    let mut store = store_json();
    let status = &mut store["status"];
    status["primary"] = json!("consumers-2");
    status["term"] = json!(5);
    status["configuration"]["term"] = json!(5);
    status["configuration"]["primary"] = json!("consumers-2/v2");
    status["configuration"]["syncMembers"] = json!(["consumers-1/v1", "consumers-3/v3"]);
    for (n, role) in ["Standby", "Primary", "Standby"].into_iter().enumerate() {
        status["instances"][n]["role"] = json!(role);
        status["instances"][n]["term"] = json!(5);
    }
    serde_json::from_value(store).unwrap()
}

/// Returns the sample workflow with the given backlog.
fn workflow(name: &str, ledger: &str, backlog: &Value) -> Arc<RightsWorkflow> {
    let workflow = serde_json::from_value(json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow", "metadata": { "name": name, "namespace": "records" },
        "spec": {
            "ledgerRef": { "name": ledger }, "residencyPolicyRef": { "name": "california-records" },
            "regimes": ["us-ca-ccpa"], "identifiers": ["customerId"], "targets": [],
            "workers": { "pools": [{ "region": "us-west", "min": 1, "max": 4 }] },
        },
        "status": {
            "conditions": [condition("BacklogKnown", "True", "AsSpecified", "")],
            "backlog": backlog,
        },
    }));
    Arc::new(workflow.unwrap())
}
