//! Generates the CustomResourceDefinitions (CRDs) from the resource types, and applies the schema
//! adjustments that the derive macros cannot express.
//!
//! `domicile crds` prints the result. A test checks that the files in `crds/` match it.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt;
use serde_json::{Value, json};

use super::schema::{VALID_UTF8_MESSAGE, VALID_UTF8_RULE};
use super::{
    BackupLocation, FailoverDrill, PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow,
};

/// Returns the CRDs of all resources, in dependency order.
///
/// # Errors
/// Fails if an adjusted schema cannot be deserialized into a CRD, which a test rules out.
pub fn all() -> Result<Vec<CustomResourceDefinition>, serde_json::Error> {
    [
        Region::crd(),
        ResidencyPolicy::crd(),
        BackupLocation::crd(),
        PrivacyDataStore::crd(),
        RightsWorkflow::crd(),
        FailoverDrill::crd(),
    ]
    .into_iter()
    .map(|crd| {
        let mut value = serde_json::to_value(crd)?;
        strip_nullable(&mut value);
        unwrap_descriptions(&mut value);
        for version in value["spec"]["versions"]
            .as_array_mut()
            .into_iter()
            .flatten()
        {
            let spec = &mut version["schema"]["openAPIV3Schema"]["properties"]["spec"];
            drop_defaults_in_lists(spec, false);
            keep_nulls_in_rules(spec);
            add_utf8_rules(spec);
            replace_quantity_rules_in_pools(spec);
        }
        serde_json::from_value(value)
    })
    .collect()
}

/// Removes the `nullable: true` that is generated for `Option<T>`. The Kubernetes API conventions
/// advise against explicit nulls, and users can omit the field instead.
fn strip_nullable(value: &mut Value) {
    match value {
        Value::Object(map) => {
            if map.get("nullable") == Some(&Value::Bool(true)) {
                map.remove("nullable");
                if let Some(Value::Array(allowed)) = map.get_mut("enum") {
                    allowed.retain(|v| !v.is_null());
                }
            }
            map.values_mut().for_each(strip_nullable);
        }
        Value::Array(items) => items.iter_mut().for_each(strip_nullable),
        _ => {}
    }
}

/// The API server drops a null field unless it is nullable. That would turn an erasure rule with a
/// bare `clearColumns:` into a deletion, before the operator could reject it.
fn keep_nulls_in_rules(spec: &mut Value) {
    for system in ["postgresql", "mysql"] {
        for field in crate::rights_targets::empty_fields::LIMITING_FIELDS {
            let pointer = format!(
                "/properties/targets/items/properties/{system}/properties/erase/items/properties/{field}"
            );
            if let Some(schema) = spec.pointer_mut(&pointer) {
                schema["nullable"] = json!(true);
            }
        }
    }
}

/// Removes schema defaults from list items. GitOps tools such as Argo CD compare a list as a whole,
/// so a defaulted item would differ from its manifest forever. The Rust types apply the same
/// defaults, so behavior is unchanged.
fn drop_defaults_in_lists(schema: &mut Value, in_list: bool) {
    let Value::Object(fields) = schema else {
        return;
    };
    if in_list {
        fields.remove("default");
    }
    for property in fields
        .get_mut("properties")
        .and_then(Value::as_object_mut)
        .into_iter()
        .flat_map(|properties| properties.values_mut())
    {
        drop_defaults_in_lists(property, in_list);
    }
    if let Some(items) = fields.get_mut("items") {
        drop_defaults_in_lists(items, true);
    }
}

/// Validates the resources of worker pools with patterns instead of CEL rules. Before Kubernetes
/// 1.34, the API server ignores the `maxLength` of an int-or-string when it estimates a rule's cost.
/// In a list, such rules exceed the cost limit, and the API server rejects the whole CRD.
fn replace_quantity_rules_in_pools(spec: &mut Value) {
    const RESOURCES: &str = "/properties/workers/properties/pools/items/properties/resources";
    const CPU_PATTERN: &str = "^[+]?([0-9]+[.]?[0-9]*|[.][0-9]+)([numk]|[eE][-+]?[0-9][0-9]?)?$";
    // A small amount without a unit, or with `m`, is a mistake in the unit.
    const MEMORY_PATTERN: &str = "^[+]?(([0-9]+[.]?[0-9]*|[.][0-9]+)([KMGTPE]i|[kMGTPE]|[eE][-+]?[0-9][0-9]?)|0|[0-9]{7,}([.][0-9]*)?|[0-9]{10,}m)$";
    for field in ["requests", "limits"] {
        for (name, pattern) in [("cpu", CPU_PATTERN), ("memory", MEMORY_PATTERN)] {
            let pointer = format!("{RESOURCES}/properties/{field}/properties/{name}");
            if let Some(Value::Object(quantity)) = spec.pointer_mut(&pointer) {
                quantity.remove("x-kubernetes-validations");
                quantity.insert("pattern".to_owned(), json!(pattern));
                quantity.insert("minimum".to_owned(), json!(0));
            }
        }
    }
}

/// Adds [`VALID_UTF8_RULE`] to every free-text field, because such text is repeated in error
/// messages, events and attestations, or compared with external values. A field with an enum, a
/// format, an allowlist pattern or a pattern that excludes U+FFFD already rejects that character.
fn add_utf8_rules(schema: &mut Value) {
    let Value::Object(fields) = schema else {
        return;
    };
    let is_strict = |pattern: &str| !pattern.contains("[^") || pattern.contains(r"\x{FFFD}]");
    let constrained = fields.contains_key("enum")
        || fields.contains_key("format")
        || fields
            .get("pattern")
            .and_then(Value::as_str)
            .is_some_and(is_strict);
    if fields.get("type").is_some_and(|t| t == "string") && !constrained {
        let rules = fields
            .entry("x-kubernetes-validations")
            .or_insert_with(|| json!([]));
        if let Value::Array(rules) = rules {
            rules.push(json!({ "rule": VALID_UTF8_RULE, "message": VALID_UTF8_MESSAGE }));
        }
    }
    for (keyword, inner) in fields.iter_mut() {
        match (keyword.as_str(), inner) {
            ("properties", Value::Object(properties)) => {
                properties.values_mut().for_each(add_utf8_rules);
            }
            ("items" | "additionalProperties", inner) => add_utf8_rules(inner),
            _ => {}
        }
    }
}

/// Replaces single line breaks in descriptions with spaces, and keeps paragraph breaks.
/// Descriptions inherit the wrapping of doc comments, and `kubectl explain` would wrap them a
/// second time.
fn unwrap_descriptions(value: &mut Value) {
    match value {
        Value::Object(map) => {
            for (key, inner) in map {
                match inner {
                    Value::String(text) if key == "description" => {
                        let paragraphs: Vec<String> =
                            text.split("\n\n").map(|p| p.replace('\n', " ")).collect();
                        *text = paragraphs.join("\n\n");
                    }
                    other => unwrap_descriptions(other),
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(unwrap_descriptions),
        _ => {}
    }
}

/// Converts whole floats to integers. The CRD type stores numeric bounds as floats, so a minimum of
/// `1` would otherwise be written as `1.0`.
#[expect(
    clippy::cast_possible_truncation,
    reason = "only whole numbers that fit an i64 exactly are converted"
)]
fn convert_whole_floats(value: &mut Value) {
    const MAX_EXACT_INTEGER: f64 = 9_007_199_254_740_992.0;
    match value {
        Value::Object(map) => map.values_mut().for_each(convert_whole_floats),
        Value::Array(items) => items.iter_mut().for_each(convert_whole_floats),
        Value::Number(number) if number.is_f64() => {
            if let Some(float) = number.as_f64()
                && float.fract() == 0.0
                && float.abs() <= MAX_EXACT_INTEGER
            {
                *value = Value::from(float as i64);
            }
        }
        _ => {}
    }
}

const GENERATED_FILE_HEADER: &str = "# Generated from src/api by `make generate`. Do not edit.\n";

/// Returns the file name and YAML content of each CRD.
///
/// # Errors
/// Fails if [`all`] fails or a CRD cannot be serialized as YAML.
pub fn files() -> anyhow::Result<Vec<(String, String)>> {
    all()?
        .into_iter()
        .map(|crd| {
            let name = format!("{}_{}.yaml", crd.spec.group, crd.spec.names.plural);
            let mut value = serde_json::to_value(crd)?;
            convert_whole_floats(&mut value);
            let yaml = serde_yaml::to_string(&value)?;
            Ok((name, format!("{GENERATED_FILE_HEADER}{yaml}")))
        })
        .collect()
}

/// Returns all CRDs as one multi-document YAML stream.
///
/// # Errors
/// Fails if [`files`] fails.
pub fn yaml() -> anyhow::Result<String> {
    let mut out = String::new();
    for (_, yaml) in files()? {
        out.push_str("---\n");
        out.push_str(&yaml);
    }
    Ok(out)
}
