//! Helpers for the Kubernetes manifests that the operator generates: spec hashes, detection of live
//! objects that differ from their manifest, and common pod settings.
//!
//! Secrets and personal data never go into an object's name, labels or annotations. Performs no
//! I/O.

use kube::ResourceExt;
use kube::api::{ApiResource, DynamicObject};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::service_accounts;
use domicile_api::privacy_data_store::Resources;
use domicile_api::quantity;
use domicile_api::scheduling::Toleration;

/// The annotation with the hash of the desired object. It reveals that a field was removed, which
/// comparing only the desired fields cannot.
pub const HASH_ANNOTATION: &str = "domicile.dev/hash";

/// Hashes a JSON value. The result is stable across runs, because object keys are sorted.
#[must_use]
pub fn hash(value: &Value) -> String {
    let digest = Sha256::digest(value.to_string().as_bytes());
    hex::encode(&digest[..8])
}

/// Converts a JSON manifest to an object, and adds the hash annotation.
#[must_use]
pub fn to_hashed_object(resource: &ApiResource, mut value: Value) -> DynamicObject {
    let digest = hash(&value);
    value["metadata"]["annotations"][HASH_ANNOTATION] = Value::String(digest);
    let metadata = serde_json::from_value(value["metadata"].take()).unwrap_or_default();
    if let Value::Object(map) = &mut value {
        map.remove("metadata");
    }
    let mut object = DynamicObject::new("", resource).data(value);
    object.metadata = metadata;
    object
}

/// Serializes the object with its `apiVersion` and `kind`, as a create request needs.
#[must_use]
pub fn with_type_meta(resource: &ApiResource, object: &DynamicObject) -> Value {
    let mut value = serde_json::to_value(object).unwrap_or_default();
    value["apiVersion"] = Value::String(resource.api_version.clone());
    value["kind"] = Value::String(resource.kind.clone());
    value
}

/// Returns whether the hash annotation or any desired label differs on the live object.
#[must_use]
pub fn is_outdated(desired: &DynamicObject, actual: &DynamicObject) -> bool {
    let labels_match = desired
        .labels()
        .iter()
        .all(|(k, v)| actual.labels().get(k) == Some(v));
    desired.annotations().get(HASH_ANNOTATION) != actual.annotations().get(HASH_ANNOTATION)
        || !labels_match
}

/// Returns whether the live object is outdated, or a field that the operator sets was edited.
#[must_use]
pub fn needs_update(desired: &DynamicObject, actual: &DynamicObject) -> bool {
    is_outdated(desired, actual)
        || service_accounts::has_drifted(desired, actual)
        || !is_superset(&actual.data, &desired.data)
}

/// Returns whether `actual` contains every field of `desired`. Lists are compared item by item, in
/// order. Quantities are compared numerically, because the API server normalizes them.
fn is_superset(actual: &Value, desired: &Value) -> bool {
    match (actual, desired) {
        (Value::Object(actual), Value::Object(desired)) => desired.iter().all(|(key, desired)| {
            actual.get(key).is_some_and(|actual| match key.as_str() {
                "requests" | "limits" => quantities_match(actual, desired),
                "sizeLimit" => quantity_matches(actual, desired),
                _ => is_superset(actual, desired),
            })
        }),
        (Value::Array(actual), Value::Array(desired)) => {
            actual.len() == desired.len()
                && actual.iter().zip(desired).all(|(f, w)| is_superset(f, w))
        }
        _ => actual == desired,
    }
}

/// Like [`is_superset`], for a map of quantities.
fn quantities_match(actual: &Value, desired: &Value) -> bool {
    let desired = desired.as_object().into_iter().flatten();
    desired.into_iter().all(|(key, desired)| {
        actual
            .get(key)
            .is_some_and(|f| quantity_matches(f, desired))
    })
}

fn quantity_matches(actual: &Value, desired: &Value) -> bool {
    match (actual, desired) {
        (Value::String(actual), Value::String(desired)) => quantity::same(actual, desired),
        _ => actual == desired,
    }
}

/// Returns a container `securityContext` that meets the restricted Pod Security Standard.
#[must_use]
pub fn container_security() -> Value {
    json!({
        "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "runAsNonRoot": true,
        "capabilities": { "drop": ["ALL"] },
    })
}

/// Returns a pod `securityContext` that meets the restricted Pod Security Standard. `user` is the
/// UID and GID, or `None` if the platform assigns them.
#[must_use]
pub fn pod_security(user: Option<i64>) -> Value {
    let mut security =
        json!({ "runAsNonRoot": true, "seccompProfile": { "type": "RuntimeDefault" } });
    if let Some(user) = user {
        for field in ["runAsUser", "runAsGroup", "fsGroup"] {
            security[field] = json!(user);
        }
    }
    security
}

/// Returns a TCP port entry for a NetworkPolicy.
#[must_use]
pub fn port_rule(port: u16) -> Value {
    json!({ "port": port, "protocol": "TCP" })
}

/// Sets an environment variable of a container to a literal value.
pub fn set_env(container: &mut Value, name: &str, value: &str) {
    // The kubelet expands `$(NAME)` and reduces `$$` to `$`.
    let variable = json!({ "name": name, "value": value.replace('$', "$$") });
    push_env(container, variable);
}

/// Appends an entry to a container's `env`.
pub fn push_env(container: &mut Value, variable: Value) {
    match &mut container["env"] {
        Value::Array(env) => env.push(variable),
        unset => *unset = json!([variable]),
    }
}

/// Sets the tolerations and the priority class in a pod spec, if they are configured.
pub fn set_scheduling(pod: &mut Value, tolerations: &[Toleration], priority_class: Option<&str>) {
    if !tolerations.is_empty() {
        pod["tolerations"] = json!(tolerations);
    }
    if let Some(class) = priority_class {
        pod["priorityClassName"] = json!(class);
    }
}

/// The CPU request of the pods that use a store: poolers, gateways, workers, the desk and the portal.
pub const DEFAULT_CPU_REQUEST: &str = "100m";

/// Converts requests and limits to a container's `resources` field, which always reserves CPU time.
/// Without a request, any busy pod on the node would starve the container.
#[must_use]
pub fn resources(specified: Option<&Resources>, default_cpu_request: &str) -> Value {
    let mut result = specified.map_or_else(|| json!({}), |resources| json!(resources));
    // If only a limit is set, Kubernetes uses it as the request.
    if result.pointer("/requests/cpu").is_none() && result.pointer("/limits/cpu").is_none() {
        result["requests"]["cpu"] = json!(default_cpu_request);
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalized_quantity_is_not_drift() {
        let desired = |cpu: &str, memory: &str| {
            json!({ "spec": { "containers": [{ "name": "0.5", "resources": {
                "requests": { "cpu": cpu }, "limits": { "memory": memory },
            } }] } })
        };
        let actual = desired("500m", "1Gi");
        assert!(is_superset(&actual, &desired("0.5", "1024Mi")));
        assert!(!is_superset(&actual, &desired("0.6", "1Gi")));
        assert!(!is_superset(&actual, &desired("0.5", "1G")));
        // Other values are compared literally.
        let named = json!({ "spec": { "containers": [{ "name": "500m" }] } });
        let other = json!({ "spec": { "containers": [{ "name": "0.5" }] } });
        assert!(!is_superset(&named, &other));
    }
}
