//! Redacts one JSON record of a data subject's export: replaces the values that the `withhold` list
//! (field paths to keep out of exports) selects with a marker. A `Cursor` tracks how much of one
//! path remains to be matched during the walk through the record.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use domicile_erasure::export_values::{is_opaque, parse_json_lossless};
use domicile_erasure::withhold::{Cursor, WILDCARD, matches};
use domicile_requests::export_omissions::withheld_marker;

/// Moves the cursors into the field `name`, and drops those that do not match it.
pub fn descend<'a>(cursors: &[Cursor<'a>], name: &str) -> Vec<Cursor<'a>> {
    let mut next = Vec::new();
    for &Cursor { entry, rest } in cursors {
        let mut advance = |names: usize| {
            let rest = rest.get(names..).unwrap_or_default();
            next.push(Cursor { entry, rest });
        };
        if rest.first().is_none_or(|pattern| matches(pattern, name)) {
            advance(1);
        }
        // OpenSearch treats {"a.b": 1} like {"a": {"b": 1}}.
        let mut parts = rest.iter().zip(name.split('.'));
        if name.contains('.') && parts.all(|(pattern, part)| matches(pattern, part)) {
            advance(name.split('.').count());
        }
    }
    next
}

/// Returns whether the value at `field` is selected or may contain a selected field.
pub fn covers(cursors: Vec<Cursor<'_>>, field: &[&str]) -> bool {
    let remaining = field
        .iter()
        .fold(cursors, |cursors, name| descend(&cursors, name));
    !remaining.is_empty()
}

/// Parses a string that holds a JSON object or array, as MariaDB's JSON columns and many Redis
/// values do.
pub fn embedded_json(text: &str) -> Option<Value> {
    let structured = text.trim_start().starts_with(['{', '[']);
    // The first parse rejects excessive nesting, which bounds the callers' recursion. The second
    // keeps numbers exact.
    let valid = structured && serde_json::from_str::<Value>(text).is_ok();
    valid.then(|| parse_json_lossless(text)).flatten()
}

/// Redacts the records of one export.
pub struct Redactor<'a> {
    /// Whether `{"name": N, "value": V}` stands for the field N, as in a Redis hash with a binary
    /// field name.
    name_value_pairs: bool,
    /// The number of withheld values, by entry.
    pub counts: BTreeMap<&'a str, u64>,
}

impl<'a> Redactor<'a> {
    /// Returns a redactor that has withheld nothing yet.
    pub fn new(name_value_pairs: bool) -> Self {
        Self {
            name_value_pairs,
            counts: BTreeMap::new(),
        }
    }

    /// Counts one withheld value.
    pub fn count(&mut self, entry: &'a str) {
        *self.counts.entry(entry).or_default() += 1;
    }

    /// Returns the record with a marker in place of each selected value.
    pub fn redact_record(&mut self, record: &Value, cursors: &[Cursor<'a>]) -> Value {
        let mut record = record.clone();
        match &mut record {
            // A row whose only column is named `file` is not a file reference.
            Value::Object(fields) => self.redact_fields(fields, cursors),
            other => self.redact(other, cursors),
        };
        record
    }

    /// Redacts the fields of an object, and returns whether any of them has changed.
    fn redact_fields(&mut self, fields: &mut Map<String, Value>, cursors: &[Cursor<'a>]) -> bool {
        let name = fields.get("name").filter(|_| self.name_value_pairs);
        let pair_cursors = name
            .and_then(Value::as_str)
            .map(|name| descend(cursors, name));
        let mut changed = false;
        for (name, value) in fields {
            let mut next = descend(cursors, name);
            if name == "value" {
                next.extend(pair_cursors.iter().flatten());
            }
            changed |= self.redact(value, &next);
        }
        changed
    }

    /// Returns whether the value has changed. Null stays null, so that the export does not claim
    /// data that does not exist.
    fn redact(&mut self, value: &mut Value, cursors: &[Cursor<'a>]) -> bool {
        if cursors.is_empty() || value.is_null() {
            return false;
        }
        let selected = cursors.iter().find(|cursor| cursor.rest.is_empty());
        let cause = match &mut *value {
            _ if selected.is_some() => selected,
            Value::Object(fields) if is_opaque(fields) => cursors.first(),
            Value::Object(fields) => return self.redact_fields(fields, cursors),
            Value::Array(items) => {
                let changes = items.iter_mut().map(|item| self.redact(item, cursors));
                return changes.filter(|changed| *changed).count() > 0;
            }
            Value::String(text) => match embedded_json(text) {
                Some(mut json) => {
                    let changed = self.redact(&mut json, cursors);
                    if changed {
                        *text = json.to_string();
                    }
                    return changed;
                }
                // Text in another format, such as YAML, may hold the field if it contains the
                // field's name.
                None => cursors.iter().find(|cursor| {
                    let name = cursor.rest.last();
                    name.is_some_and(|name| name == WILDCARD || text.contains(name.as_str()))
                }),
            },
            Value::Null | Value::Bool(_) | Value::Number(_) => None,
        };
        if let Some(cursor) = cause {
            *value = withheld_marker();
            self.count(cursor.entry);
        }
        cause.is_some()
    }
}
