//! Helpers for the Kubernetes object templates in the test corpora: `$NAME` substitution and API
//! paths.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde_json::{Map, Value};

/// Replaces the `$NAME` placeholders in all strings and keys of a JSON value. Fails if a
/// placeholder has no value.
pub fn substitute_json(value: &mut Value, values: &BTreeMap<String, String>) -> Result<()> {
    match value {
        Value::String(text) => *text = substitute_str(text, values)?,
        Value::Array(items) => {
            for item in items {
                substitute_json(item, values)?;
            }
        }
        Value::Object(map) => {
            let mut substituted = Map::new();
            for (key, mut item) in std::mem::take(map) {
                substitute_json(&mut item, values)?;
                substituted.insert(substitute_str(&key, values)?, item);
            }
            *map = substituted;
        }
        _ => {}
    }
    Ok(())
}

/// Replaces the `$NAME` placeholders in a string. Fails if a placeholder has no value.
pub fn substitute_str(text: &str, values: &BTreeMap<String, String>) -> Result<String> {
    let mut text = text.to_owned();
    // Replace the longest names first, so that `$NODE` does not match the start of `$NODES`.
    let mut keys: Vec<&String> = values.keys().collect();
    keys.sort_by_key(|k| std::cmp::Reverse(k.len()));
    for key in keys {
        text = text.replace(&format!("${key}"), &values[key]);
    }
    let remainder = text.split('$').nth(1);
    ensure!(
        remainder.is_none_or(|l| !l.starts_with(|c: char| c.is_ascii_uppercase())),
        "no value in `with` for all of: {text}"
    );
    Ok(text)
}

/// Returns the API path of the collection in which the object is created.
pub fn collection_path(object: &Value) -> Result<String> {
    let kind = object["kind"].as_str().context("no kind")?;
    let version = object["apiVersion"].as_str().context("no apiVersion")?;
    let root = if version == "v1" {
        "/api/v1".to_owned()
    } else {
        format!("/apis/{version}")
    };
    let plural = match kind {
        "ResidencyPolicy" => "residencypolicies".to_owned(),
        other => format!("{}s", other.to_lowercase()),
    };
    Ok(match object["metadata"]["namespace"].as_str() {
        Some(namespace) => format!("{root}/namespaces/{namespace}/{plural}"),
        None => format!("{root}/{plural}"),
    })
}
