//! Validates a value against a structural schema, as the API server does with strict field
//! validation.
//!
//! Structural schemas are a small subset of JSON Schema. The `jsonschema` crate supports all of it,
//! but its features would make Cargo build `serde_json`, and every crate that depends on it, a
//! second time for the tests.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use regex::Regex;
use serde_json::Value;

/// Compiles each pattern once, because compiling takes much longer than matching. Returns `None`
/// for an invalid pattern.
pub fn compiled(pattern: &str) -> Option<Arc<Regex>> {
    static PATTERNS: Mutex<BTreeMap<String, Option<Arc<Regex>>>> = Mutex::new(BTreeMap::new());
    let mut patterns = PATTERNS.lock().expect("no test panicked with the lock");
    let regex = patterns
        .entry(pattern.to_owned())
        .or_insert_with(|| Regex::new(pattern).ok().map(Arc::new));
    regex.clone()
}

/// Returns every violation of the schema, including unknown fields.
pub fn validate(schema: &Value, value: &Value) -> Vec<String> {
    let mut errors = Vec::new();
    validate_at("", schema, value, &mut errors);
    errors
}

fn validate_at(path: &str, schema: &Value, value: &Value, errors: &mut Vec<String>) {
    let mut report = |unit: String| errors.push(format!("{path}: {unit}"));
    let number = |keyword: &str| schema[keyword].as_f64();
    let size = |keyword: &str| schema[keyword].as_u64();
    let type_matches = match schema["type"].as_str() {
        Some("object") => value.is_object(),
        Some("array") => value.is_array(),
        Some("string") => value.is_string(),
        Some("integer") => value.is_i64(),
        Some("boolean") => value.is_boolean(),
        None if schema["x-kubernetes-int-or-string"] == true => value.is_i64() || value.is_string(),
        _ => false,
    };
    if !type_matches {
        report(format!("{value} is not of type {}", schema["type"]));
        return;
    }
    if let Some(allowed) = schema["enum"].as_array()
        && !allowed.contains(value)
    {
        report(format!("{value} is none of {allowed:?}"));
    }
    let mut check_length = |unit: &str, actual: usize, min: &str, max: &str| {
        let actual = actual as u64;
        if size(min).is_some_and(|min| actual < min) || size(max).is_some_and(|max| actual > max) {
            errors.push(format!("{path}: {actual} {unit} are too few or too many"));
        }
    };
    match value {
        Value::String(text) => {
            check_length("characters", text.chars().count(), "minLength", "maxLength");
            if let Some(pattern) = schema["pattern"].as_str()
                && !compiled(pattern).is_some_and(|r| r.is_match(text))
            {
                errors.push(format!("{path}: {text:?} doesn't match {pattern}"));
            }
            if schema["format"] == "date-time" && text.parse::<jiff::Timestamp>().is_err() {
                errors.push(format!("{path}: {text:?} is not a time"));
            }
        }
        Value::Number(actual) => {
            let actual = actual.as_f64().unwrap_or(f64::NAN);
            if number("minimum").is_some_and(|min| actual < min)
                || number("maximum").is_some_and(|max| actual > max)
            {
                errors.push(format!("{path}: {actual} is out of bounds"));
            }
        }
        Value::Array(items) => {
            check_length("items", items.len(), "minItems", "maxItems");
            if let Some(keys) = list_key_fn(schema) {
                for (i, item) in items.iter().enumerate() {
                    if items[..i].iter().any(|other| keys(other) == keys(item)) {
                        errors.push(format!("{path}[{i}]: {} is there twice", keys(item)));
                    }
                }
            }
            for (i, item) in items.iter().enumerate() {
                validate_at(&format!("{path}[{i}]"), &schema["items"], item, errors);
            }
        }
        Value::Object(fields) => {
            check_length("entries", fields.len(), "minProperties", "maxProperties");
            for name in schema["required"].as_array().into_iter().flatten() {
                if name.as_str().is_some_and(|name| !fields.contains_key(name)) {
                    errors.push(format!("{path}: {name} is missing"));
                }
            }
            for (name, inner) in fields {
                let path = format!("{path}.{name}");
                let declared = &schema["properties"][name];
                if declared.is_object() {
                    validate_at(&path, declared, inner, errors);
                } else if schema["additionalProperties"].is_object() {
                    validate_at(&path, &schema["additionalProperties"], inner, errors);
                } else {
                    errors.push(format!("{path}: unknown field"));
                }
            }
        }
        _ => {}
    }
}

/// Returns a function that extracts the key by which the items of a set or map list must be unique.
fn list_key_fn(schema: &Value) -> Option<impl Fn(&Value) -> Value> {
    let list_type = schema["x-kubernetes-list-type"].as_str()?;
    let keys = match list_type {
        "map" => schema["x-kubernetes-list-map-keys"].as_array()?.clone(),
        "set" => Vec::new(),
        _ => return None,
    };
    Some(move |item: &Value| {
        if keys.is_empty() {
            item.clone()
        } else {
            keys.iter()
                .filter_map(Value::as_str)
                .map(|key| item[key].clone())
                .collect()
        }
    })
}

#[test]
fn detects_each_kind_of_violation() {
    use serde_json::json;
    let schema = json!({
        "type": "object", "required": ["name"], "maxProperties": 5,
        "properties": {
            "name": {"type": "string", "minLength": 2, "maxLength": 3, "pattern": "^[a-z]+$"},
            "mode": {"type": "string", "enum": ["On"]},
            "at": {"type": "string", "format": "date-time"},
            "count": {"type": "integer", "minimum": 1, "maximum": 2},
            "tags": {"type": "array", "maxItems": 2, "x-kubernetes-list-type": "set", "items": {"type": "string"}},
            "people": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["id"],
                       "items": {"type": "object", "properties": {"id": {"type": "integer"}}}},
            "size": {"x-kubernetes-int-or-string": true, "maxLength": 3},
            "labels": {"type": "object", "additionalProperties": {"type": "string", "maxLength": 1}}
        }
    });
    let valid = json!({"name": "ab", "mode": "On", "at": "2026-01-01T00:00:00Z", "count": 2,
        "tags": ["a", "b"]});
    assert_eq!(validate(&schema, &valid), Vec::<String>::new());
    for size in [json!(10), json!("10M")] {
        assert!(validate(&schema, &json!({"name": "ab", "size": size})).is_empty());
    }
    for invalid in [
        json!([]),
        json!({}),
        json!({"name": null}),
        json!({"name": "a"}),
        json!({"name": "abcd"}),
        json!({"name": "AB"}),
        json!({"name": "ab", "mode": "Off"}),
        json!({"name": "ab", "at": "yesterday"}),
        json!({"name": "ab", "count": 0}),
        json!({"name": "ab", "count": 3}),
        json!({"name": "ab", "count": 1.5}),
        json!({"name": "ab", "tags": ["a", "a"]}),
        json!({"name": "ab", "tags": ["a", "b", "c"]}),
        json!({"name": "ab", "people": [{"id": 1}, {"id": 1}]}),
        json!({"name": "ab", "labels": {"a": "ab"}}),
        json!({"name": "ab", "size": "1000"}),
        json!({"name": "ab", "size": true}),
        json!({"name": "ab", "nam": "ab"}),
    ] {
        assert_eq!(
            validate(&schema, &invalid).len(),
            1,
            "{invalid}: {:?}",
            validate(&schema, &invalid)
        );
    }
}
