//! Labels and value formats with which the CLI and the desk display evidence.

use jiff::Timestamp;
use serde_json::{Map, Value};

use super::{FactKind, kinds_under};

/// The labels of the fields of structured values, in display order.
const FIELD_LABELS: &[(&str, &str)] = &[
    ("written", "replication offset"),
    ("snapshots", "RDB snapshots started"),
    ("snapshotDone", "last RDB snapshot (or server start)"),
    ("snapshotRunning", "RDB snapshot in progress"),
    ("rewrites", "AOF rewrites started"),
    ("haveIt", "confirmed the erasure"),
    ("showIt", "confirmed the erasure"),
    ("awayOrBehind", "unavailable or lagging"),
];

/// Returns whether the object under `key` has evidence keys, which need labels. The keys of any
/// other object are names in the target system, such as tables, topics or key patterns, and must be
/// shown unchanged.
#[must_use]
pub fn has_fields(key: &str) -> bool {
    use FactKind::*;
    let nested = [Erasures, Probe, Shards, RedisCounters];
    let mut kinds = nested.iter().chain(&[Standbys, Replicas, Secondaries]);
    kinds.any(|kind| kind.key() == key)
}

/// Returns the entries in display order. Unknown keys come last.
#[must_use]
pub fn sorted_fields(fields: &Map<String, Value>) -> Vec<(&String, &Value)> {
    let rank = |key: &str| {
        let facts = FactKind::ALL.iter().map(|kind| kind.key());
        let mut keys = facts.chain(FIELD_LABELS.iter().map(|field| field.0));
        keys.position(|known| known == key).unwrap_or(usize::MAX)
    };
    let mut fields: Vec<(&String, &Value)> = fields.iter().collect();
    fields.sort_by_key(|(key, _)| (rank(key), *key));
    fields
}

/// Returns the label of an entry. An unknown key is split into words: `nextCheck` becomes `next
/// check`.
#[must_use]
pub fn label(key: &str, value: &Value) -> String {
    let kind = kinds_under(key).min_by_key(|kind| kind.parse(value).is_none());
    let field = FIELD_LABELS.iter().find(|field| field.0 == key);
    if let Some(known) = kind.map(|kind| kind.label()).or(field.map(|field| field.1)) {
        return known.to_owned();
    }
    let mut derived_label = String::new();
    let mut after_lowercase = false;
    for letter in key.chars() {
        if after_lowercase && letter.is_ascii_uppercase() {
            derived_label.push(' ');
        }
        derived_label.push(letter.to_ascii_lowercase());
        after_lowercase = letter.is_ascii_lowercase();
    }
    derived_label
}

/// Formats the value of an entry that holds a Unix time. Returns `None` for any other entry.
#[must_use]
pub fn format_unix_time(key: &str, value: &Value) -> Option<String> {
    let time = |seconds: &Value| {
        Timestamp::from_second(seconds.as_i64()?)
            .ok()
            .map(format_time)
    };
    match (key, value.as_array().map(Vec::as_slice)) {
        ("snapshotDone", _) => time(value),
        (_, Some([seconds, increment])) if key == FactKind::OplogTimestamp.key() => {
            Some(format!("{}, increment {increment}", time(seconds)?))
        }
        _ => None,
    }
}

/// Formats a scalar, or a non-empty list of scalars, on one line.
#[must_use]
pub fn format_inline(value: &Value) -> Option<String> {
    match value {
        Value::Array(items) if !items.is_empty() => Some(
            items
                .iter()
                .map(format_scalar)
                .collect::<Option<Vec<_>>>()?
                .join(", "),
        ),
        _ => format_scalar(value),
    }
}

fn format_scalar(value: &Value) -> Option<String> {
    Some(match value {
        Value::Null => "unknown".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::Number(number) => number.to_string(),
        Value::String(text) => match text.parse::<Timestamp>() {
            Ok(at) => format_time(at),
            Err(_) => text.clone(),
        },
        Value::Array(_) | Value::Object(_) => return None,
    })
}

fn format_time(at: Timestamp) -> String {
    at.strftime("%Y-%m-%d %H:%M:%S UTC").to_string()
}
