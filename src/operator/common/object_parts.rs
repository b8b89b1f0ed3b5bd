//! Helpers for the manifests that the operator generates: spec hashes, drift detection and common
//! pod settings.
//!
//! Secrets and personal data never go into an object's name, labels or annotations. Performs no
//! I/O.

use kube::ResourceExt;
use kube::api::{ApiResource, DynamicObject};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use domicile_api::privacy_data_store::{ResourceAmounts, Resources};
use domicile_api::quantity;
use domicile_api::scheduling::Toleration;

/// The annotation with the hash of the desired object. It reveals that a field was removed, which
/// comparing only the desired fields cannot.
pub const HASH: &str = "domicile.dev/hash";

/// Hashes a JSON value. The result is stable across runs, because object keys are sorted.
#[must_use]
pub fn hash(value: &Value) -> String {
    Sha256::digest(value.to_string().as_bytes())
        .iter()
        .take(8)
        .map(|b| format!("{b:02x}"))
        .collect()
}

/// Converts a JSON manifest to an object, and adds the hash annotation.
#[must_use]
pub fn finish(resource: &ApiResource, mut value: Value) -> DynamicObject {
    let digest = hash(&value);
    value["metadata"]["annotations"][HASH] = Value::String(digest);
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
pub fn complete(resource: &ApiResource, object: &DynamicObject) -> Value {
    let mut value = serde_json::to_value(object).unwrap_or_default();
    value["apiVersion"] = Value::String(resource.api_version.clone());
    value["kind"] = Value::String(resource.kind.clone());
    value
}

/// Returns whether the hash annotation or any desired label differs on the live object.
#[must_use]
pub fn outdated(wanted: &DynamicObject, found: &DynamicObject) -> bool {
    let labels_kept = wanted
        .labels()
        .iter()
        .all(|(k, v)| found.labels().get(k) == Some(v));
    wanted.annotations().get(HASH) != found.annotations().get(HASH) || !labels_kept
}

/// Returns whether the live object is outdated, or a field that the operator sets was edited.
#[must_use]
pub fn differs(wanted: &DynamicObject, found: &DynamicObject) -> bool {
    outdated(wanted, found) || !covers(&found.data, &wanted.data)
}

/// Returns whether `actual` contains every field of `desired`. Lists are compared item by item, in
/// order. Quantities are compared numerically, because the API server normalizes them.
fn covers(found: &Value, wanted: &Value) -> bool {
    match (found, wanted) {
        (Value::Object(found), Value::Object(wanted)) => wanted.iter().all(|(key, wanted)| {
            found.get(key).is_some_and(|found| match key.as_str() {
                "requests" | "limits" => same_amounts(found, wanted),
                "sizeLimit" => same_amount(found, wanted),
                _ => covers(found, wanted),
            })
        }),
        (Value::Array(found), Value::Array(wanted)) => {
            found.len() == wanted.len() && found.iter().zip(wanted).all(|(f, w)| covers(f, w))
        }
        _ => found == wanted,
    }
}

/// Like [`is_superset`], for a map of quantities.
fn same_amounts(found: &Value, wanted: &Value) -> bool {
    let wanted = wanted.as_object().into_iter().flatten();
    wanted
        .into_iter()
        .all(|(key, wanted)| found.get(key).is_some_and(|f| same_amount(f, wanted)))
}

fn same_amount(found: &Value, wanted: &Value) -> bool {
    match (found, wanted) {
        (Value::String(found), Value::String(wanted)) => quantity::same(found, wanted),
        _ => found == wanted,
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

/// Sets the tolerations and the priority class in a pod spec, if they are configured.
pub fn schedule(pod: &mut Value, tolerations: &[Toleration], priority_class: Option<&str>) {
    if !tolerations.is_empty() {
        pod["tolerations"] = json!(tolerations);
    }
    if let Some(class) = priority_class {
        pod["priorityClassName"] = json!(class);
    }
}

/// Converts requests and limits to a container's `resources` field.
#[must_use]
pub fn resources(resources: &Resources) -> Value {
    let amounts = |amounts: &ResourceAmounts| {
        let pairs = [("cpu", &amounts.cpu), ("memory", &amounts.memory)];
        pairs
            .into_iter()
            .filter_map(|(k, v)| Some((k.to_owned(), json!(v.as_ref()?))))
            .collect::<serde_json::Map<_, _>>()
    };
    let mut out = serde_json::Map::new();
    if let Some(requests) = &resources.requests {
        out.insert("requests".to_owned(), Value::Object(amounts(requests)));
    }
    if let Some(limits) = &resources.limits {
        out.insert("limits".to_owned(), Value::Object(amounts(limits)));
    }
    Value::Object(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_amount_that_the_api_server_writes_in_its_own_words_is_no_difference() {
        let wanted = |cpu: &str, memory: &str| {
            json!({ "spec": { "containers": [{ "name": "0.5", "resources": {
                "requests": { "cpu": cpu }, "limits": { "memory": memory },
            } }] } })
        };
        let found = wanted("500m", "1Gi");
        assert!(covers(&found, &wanted("0.5", "1024Mi")));
        assert!(!covers(&found, &wanted("0.6", "1Gi")));
        assert!(!covers(&found, &wanted("0.5", "1G")));
        // Other values are compared literally.
        let named = json!({ "spec": { "containers": [{ "name": "500m" }] } });
        let other = json!({ "spec": { "containers": [{ "name": "0.5" }] } });
        assert!(!covers(&named, &other));
    }
}
