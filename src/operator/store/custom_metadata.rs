//! Keeps the labels and annotations of `spec.podMetadata` and `spec.secretMetadata` on their objects.
//!
//! An annotation lists the keys that came from the spec, so that a removal spares all other keys.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::ObjectMeta;
use serde_json::{Map, Value, json};

use super::connection_variants::ConnectionVariant;
use super::pod::instance_pods;
use super::step::{ObjectKind, Step};
use domicile_api::privacy_data_store::CustomMetadata;
use domicile_api::{PrivacyDataStore, labels, names};

/// Returns the merge patch that brings `current` up to date, or `None` if it is.
fn patch(current: &ObjectMeta, desired: Option<&CustomMetadata>) -> Option<Value> {
    let CustomMetadata {
        labels,
        mut annotations,
    } = desired.cloned().unwrap_or_default();
    let keys = [&labels, &annotations].map(|map| Vec::from_iter(map.keys().cloned()));
    if keys.iter().any(|keys| !keys.is_empty()) {
        annotations.insert(labels::CUSTOM_METADATA.to_owned(), json!(keys).to_string());
    }
    let recorded = current
        .annotations
        .as_ref()
        .and_then(|all| serde_json::from_str(all.get(labels::CUSTOM_METADATA)?).ok());
    let [old_labels, mut old_annotations]: [Vec<String>; 2] = recorded.unwrap_or_default();
    old_annotations.push(labels::CUSTOM_METADATA.to_owned());
    let [labels, annotations] = [
        (labels, old_labels, &current.labels),
        (annotations, old_annotations, &current.annotations),
    ]
    .map(|(desired, old, current)| {
        let changed = desired
            .keys()
            .chain(&old)
            .filter(|key| current.as_ref().and_then(|all| all.get(*key)) != desired.get(*key));
        Map::from_iter(changed.map(|key| (key.clone(), json!(desired.get(key)))))
    });
    (!labels.is_empty() || !annotations.is_empty())
        .then(|| json!({ "labels": labels, "annotations": annotations }))
}

/// Adds `spec.podMetadata` to the metadata of a new pod, where admission webhooks expect it.
pub fn add_to_pod(metadata: &mut Value, store: &PrivacyDataStore) {
    add_missing(
        metadata,
        patch(&ObjectMeta::default(), store.spec.pod_metadata.as_ref()),
    );
}

/// Makes the `desired` metadata, as a merge patch, remove the custom keys that only `actual` has.
pub fn clear_removed(desired: &mut Value, actual: &Value) {
    add_missing(
        desired,
        patch(
            &serde_json::from_value(actual.clone()).unwrap_or_default(),
            None,
        ),
    );
}

fn add_missing(metadata: &mut Value, patch: Option<Value>) {
    let patch = patch.unwrap_or_default();
    for field in ["labels", "annotations"] {
        for (key, value) in patch[field].as_object().into_iter().flatten() {
            if metadata[field][key].is_null() {
                metadata[field][key] = value.clone();
            }
        }
    }
}

pub fn plan_updates(
    store: &PrivacyDataStore,
    pods: &[Pod],
    secrets: &[ObjectMeta],
    steps: &mut Vec<Step>,
) {
    let (name, spec) = (store.name_any(), &store.spec);
    let mut connection_secrets = vec![names::app_secret(&name)];
    connection_secrets.extend(ConnectionVariant::ALL.map(|variant| variant.secret_name(&name)));
    connection_secrets.extend(
        spec.roles
            .iter()
            .map(|role| names::role_secret(&name, &role.name)),
    );
    let secrets = secrets.iter().filter(|secret| {
        secret
            .name
            .as_ref()
            .is_some_and(|name| connection_secrets.contains(name))
    });
    let secrets = secrets.map(|secret| (ObjectKind::Secret, secret, &spec.secret_metadata));
    let pods =
        instance_pods(store, pods).map(|pod| (ObjectKind::Pod, &pod.metadata, &spec.pod_metadata));
    for (kind, current, desired) in secrets.chain(pods) {
        steps.extend(
            patch(current, desired.as_ref())
                .map(|patch| Step::patch_metadata(kind, current, patch)),
        );
    }
}
