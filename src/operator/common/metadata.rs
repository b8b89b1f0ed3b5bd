//! The labels, annotations and owner references of stores, workflows and the objects that they own.

use std::collections::BTreeMap;

use kube::{Resource, ResourceExt};
use serde_json::{Value, json};

use domicile_api::{PrivacyDataStore, RightsWorkflow, labels};

// The values of the label `labels::COMPONENT` on a workflow's objects.
pub const GATEWAY: &str = "gateway";
pub const WORKER: &str = "worker";
pub const DESK: &str = "desk";
pub const PORTAL: &str = "portal";

/// Returns the owner reference through which an object is garbage-collected with `owner`.
#[must_use]
pub fn owner_reference<K: Resource<DynamicType = ()>>(owner: &K) -> Value {
    json!({
        "apiVersion": K::api_version(&()), "kind": K::kind(&()),
        "name": owner.name_any(), "uid": owner.uid().unwrap_or_default(),
        "controller": true, "blockOwnerDeletion": true,
    })
}

/// Returns the labels that every object of a store carries.
#[must_use]
pub fn store_labels(store: &PrivacyDataStore) -> BTreeMap<String, String> {
    BTreeMap::from([
        (
            labels::MANAGED_BY.to_owned(),
            labels::MANAGED_BY_VALUE.to_owned(),
        ),
        (labels::STORE.to_owned(), store.name_any()),
    ])
}

/// Returns the metadata of an object that the store owns.
#[must_use]
pub fn store_metadata(
    store: &PrivacyDataStore,
    name: &str,
    extra_labels: &[(&str, &str)],
) -> Value {
    let mut object_labels = store_labels(store);
    object_labels.extend(
        extra_labels
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned())),
    );
    json!({
        "name": name, "namespace": store.namespace().unwrap_or_default(),
        "labels": object_labels, "ownerReferences": [owner_reference(store)],
    })
}

/// Returns the labels that every object of a workflow carries.
#[must_use]
pub fn workflow_labels(workflow: &str, component: Option<&str>) -> BTreeMap<String, String> {
    let mut result = BTreeMap::from([
        (
            labels::MANAGED_BY.to_owned(),
            labels::MANAGED_BY_VALUE.to_owned(),
        ),
        (labels::WORKFLOW.to_owned(), workflow.to_owned()),
    ]);
    result.extend(component.map(|c| (labels::COMPONENT.to_owned(), c.to_owned())));
    result
}

/// Returns the metadata of an object that the workflow owns.
#[must_use]
pub fn workflow_metadata(workflow: &RightsWorkflow, name: &str, component: Option<&str>) -> Value {
    json!({
        "name": name, "namespace": workflow.namespace().unwrap_or_default(),
        "labels": workflow_labels(&workflow.name_any(), component),
        "ownerReferences": [owner_reference(workflow)],
    })
}

pub fn is_paused(owner: &impl ResourceExt) -> bool {
    let value = owner.annotations().get(labels::PAUSE_RECONCILIATION);
    value.is_some_and(|value| value == "true")
}
