//! Validates a value against a CRD's schema as the API server does, for input that the API server never
//! sees. No message quotes a value, which could be a password in the wrong field.

use std::collections::{BTreeSet, HashMap};

use kube_cel::{ErrorKind, Validator, compile_schema};
use regex::Regex;
use serde_json::Value;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// A path such as `erase[3].where`.
    pub path: String,
    pub message: String,
}

pub const UNKNOWN_FIELD: &str = "unknown field: correct its name or indentation, or remove it";

/// Drops the null fields of `value`, sets its defaults, and returns its violations.
pub fn validate(schema: &Value, value: &mut Value) -> Vec<Violation> {
    let mut check = StructureCheck::default();
    check.visit(schema, value, "");
    // CEL rules assume a valid structure.
    if check.violations.is_empty()
        && let Err(errors) =
            Validator::new().validate_compiled(&compile_schema(schema), value, None)
    {
        let failures = errors
            .into_vec()
            .into_iter()
            .filter(|error| error.kind == ErrorKind::ValidationFailure);
        return failures
            .map(|error| Violation {
                path: error.field_path,
                message: error.message,
            })
            .collect();
    }
    check.violations
}

#[must_use]
pub fn field_path(parent: &str, name: &str) -> String {
    match parent {
        "" => name.to_owned(),
        _ => format!("{parent}.{name}"),
    }
}

#[derive(Default)]
struct StructureCheck<'s> {
    violations: Vec<Violation>,
    patterns: HashMap<&'s str, Option<Regex>>,
}

fn strings(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
}

impl<'s> StructureCheck<'s> {
    fn report(&mut self, path: &str, message: impl Into<String>) {
        self.violations.push(Violation {
            path: path.to_owned(),
            message: message.into(),
        });
    }

    fn visit(&mut self, schema: &'s Value, value: &mut Value, path: &str) {
        let (has_type, expected) = match schema["type"].as_str() {
            Some("object") => (value.is_object(), "a map, such as {name: value}"),
            Some("array") => (value.is_array(), "a list, such as [a, b]"),
            Some("string") => (
                value.is_string(),
                "a string; put numbers, and words such as no and true, in quotes",
            ),
            Some("integer") => (value.is_i64(), "an integer"),
            Some("number") => (value.is_number(), "a number"),
            Some("boolean") => (value.is_boolean(), "true or false"),
            _ => (
                schema["x-kubernetes-int-or-string"] != true || value.is_string() || value.is_i64(),
                "an integer, or a string in quotes",
            ),
        };
        if !has_type {
            return self.report(path, format!("must be {expected}"));
        }
        if schema["enum"]
            .as_array()
            .is_some_and(|allowed| !allowed.contains(value))
        {
            self.report(
                path,
                format!(
                    "must be one of {}",
                    Vec::from_iter(strings(&schema["enum"])).join(", ")
                ),
            );
        }
        let (size, bounds, unit) = match value {
            Value::Object(fields) => {
                self.visit_fields(schema, fields, path);
                (
                    fields.len() as f64,
                    ["minProperties", "maxProperties"],
                    "number of entries",
                )
            }
            Value::Array(items) => {
                self.visit_items(schema, items, path);
                (
                    items.len() as f64,
                    ["minItems", "maxItems"],
                    "number of entries",
                )
            }
            Value::String(text) => {
                let pattern = schema["pattern"].as_str().unwrap_or_default();
                let regex = self
                    .patterns
                    .entry(pattern)
                    .or_insert_with(|| Regex::new(pattern).ok());
                if regex.as_ref().is_some_and(|regex| !regex.is_match(text)) {
                    self.report(
                        path,
                        format!(
                            "has invalid characters or an invalid format: it must match {pattern}{}", schema["description"].as_str().map(|text| format!(". {}", text.replace('\n', " "))).unwrap_or_default()
                        ),
                    );
                }
                (
                    text.chars().count() as f64,
                    ["minLength", "maxLength"],
                    "length",
                )
            }
            other => (
                other.as_f64().unwrap_or_default(),
                ["minimum", "maximum"],
                "value",
            ),
        };
        match bounds.map(|bound| schema[bound].as_f64()) {
            [Some(min), _] if size < min => self.report(
                path,
                format!("the {unit} is {size}, but must be at least {min}"),
            ),
            [_, Some(max)] if size > max => self.report(
                path,
                format!("the {unit} is {size}, but must be at most {max}"),
            ),
            _ => {}
        }
    }

    fn visit_fields(
        &mut self,
        schema: &'s Value,
        fields: &mut serde_json::Map<String, Value>,
        path: &str,
    ) {
        let properties = schema["properties"].as_object();
        fields.retain(|name, value| {
            !value.is_null() || properties.is_some_and(|known| !known.contains_key(name))
        });
        for (name, property) in properties.into_iter().flatten() {
            if let Some(default) = property.get("default") {
                fields.entry(name).or_insert_with(|| default.clone());
            }
        }
        for (name, field) in fields.iter_mut() {
            match properties.map_or(Some(&schema["additionalProperties"]), |known| {
                known.get(name)
            }) {
                Some(schema) => self.visit(schema, field, &field_path(path, name)),
                None => self.report(&field_path(path, name), UNKNOWN_FIELD),
            }
        }
        for name in strings(&schema["required"]).filter(|name| !fields.contains_key(*name)) {
            self.report(&field_path(path, name), "is required: add the field");
        }
    }

    fn visit_items(&mut self, schema: &'s Value, items: &mut [Value], path: &str) {
        let mut keys = BTreeSet::new();
        for (index, item) in items.iter_mut().enumerate() {
            let path = format!("{path}[{index}]");
            self.visit(&schema["items"], item, &path);
            let key = match schema["x-kubernetes-list-type"].as_str() {
                Some("set") => item.to_string(),
                Some("map") => strings(&schema["x-kubernetes-list-map-keys"])
                    .map(|key| item.get(key).unwrap_or(&Value::Null).to_string())
                    .collect(),
                _ => continue,
            };
            if !keys.insert(key) {
                self.report(&path, "repeats an earlier entry: remove one of them");
            }
        }
    }
}
