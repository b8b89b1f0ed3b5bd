//! Resolves a workflow's spec with the operator's own code, so that a history runs with the
//! defaults and the privileges that a user's manifest gets.

use std::sync::Arc;

use domicile::api::privacy_data_store::{PrivacyDataStoreSpec, RightsAccess};
use domicile::api::{PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow};
use domicile::operator::workflow::claims::registry::ClaimRegistry;
use domicile::operator::workflow::observe::ObservedState;
use domicile::operator::workflow::referenced_secrets::UrlDatabase;
use domicile::operator::workflow::validate::validate;
use domicile::requests::workflow_file::Workflow;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

pub const REGION: &str = "here";
pub const STORE: &str = "store";
pub const POLICY: &str = "records";
const NAMESPACE: &str = "n";

pub struct ResolvedWorkflow {
    /// The content of `workflow.json`, with the store's in-cluster host names.
    pub config: Workflow,
    /// The workflow's entry in the store's `status.rights`.
    pub access: RightsAccess,
}

fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn store_with_databases_of(running: &PrivacyDataStoreSpec) -> PrivacyDataStore {
    let spec = json!({
        "residencyPolicyRef": {"name": POLICY}, "placement": [{"region": REGION, "instances": 1}],
        "storage": {"size": "1Gi"}, "databases": running.databases,
    });
    let mut store = PrivacyDataStore::new(STORE, parse(spec));
    store.metadata.namespace = Some(NAMESPACE.into());
    let instance = json!({"name": format!("{STORE}-1"), "region": REGION});
    store.status = Some(parse(json!({"instances": [instance]})));
    store
}

/// `urls` are the contents of the Secrets that the targets' `urlFrom` fields name.
pub fn observe(
    name: &str,
    spec: Value,
    generation: usize,
    store: &PrivacyDataStoreSpec,
    urls: &[String],
) -> ObservedState {
    let mut workflow = RightsWorkflow::new(name, parse(spec));
    workflow.metadata.namespace = Some(NAMESPACE.into());
    workflow.metadata.generation = Some(generation.try_into().unwrap());
    let permits = ["Gateway", "Worker"].map(|data| json!({"data": data, "regions": [REGION]}));
    let policy = json!({"basis": "Policy", "citation": "Records policy 12", "permits": permits});
    let region = json!({"nodes": {"labels": {"topology.kubernetes.io/region": REGION}}});
    ObservedState {
        policy: Some(Arc::new(ResidencyPolicy::new(POLICY, parse(policy)))),
        regions: vec![Arc::new(Region::new(REGION, parse(region)))],
        stores: [(STORE.to_owned(), Arc::new(store_with_databases_of(store)))].into(),
        url_databases: urls
            .iter()
            .map(|url| UrlDatabase::parse(url.as_bytes()).unwrap())
            .collect(),
        ..ObservedState::new(Arc::new(workflow))
    }
}

/// Shows a new workflow what the operator knows of an `existing` one.
pub fn introduce(new: &mut ObservedState, existing: &ObservedState) {
    let registry = ClaimRegistry::default();
    registry.update(&existing.workflow, existing.claims());
    new.neighbors = registry.update(&new.workflow, new.claims());
}

pub fn resolve(observed: &ObservedState) -> ResolvedWorkflow {
    let mut validated = validate(observed).unwrap();
    assert!(validated.problems.is_empty(), "{:?}", validated.problems);
    ResolvedWorkflow {
        config: validated.config.unwrap(),
        access: validated.access.remove(STORE).unwrap(),
    }
}
