//! Summarizes evidence for the request page of the desk. Evidence is the JSON record of what was
//! erased or exported for one privacy request at one target, and of how that was verified.
//!
//! The summary gives the amount of data found and the time of the last read. The page also shows
//! every field of the evidence, with the same labels as the CLI.

use domicile_requests::evidence::labels::{
    format_inline, format_unix_time, has_fields, label, sorted_fields,
};
use domicile_requests::evidence::{Evidence, FactKind};
use jiff::Timestamp;
use serde_json::{Map, Value};

/// A counter that connectors (the drivers for each type of target) report in the evidence, and the
/// nouns for what it counts.
struct Counter {
    kind: FactKind,
    singular: &'static str,
    plural: &'static str,
}

impl Counter {
    const fn new(kind: FactKind, singular: &'static str, plural: &'static str) -> Self {
        Self {
            kind,
            singular,
            plural,
        }
    }
}

const COUNTERS: [Counter; 8] = [
    Counter::new(FactKind::Rows, "row", "rows"),
    Counter::new(FactKind::RedisKeys, "key", "keys"),
    Counter::new(FactKind::Messages, "message", "messages"),
    Counter::new(FactKind::Documents, "document", "documents"),
    Counter::new(FactKind::ObjectVersions, "file", "files"),
    Counter::new(FactKind::Records, "record", "records"),
    Counter::new(FactKind::Tombstones, "tombstone", "tombstones"),
    Counter::new(
        FactKind::IncompleteUploads,
        "unfinished upload",
        "unfinished uploads",
    ),
];

/// The evidence from one target, formatted for display.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EvidenceSummary {
    /// The data that was found, such as `2 rows in customer, 5 in orders`.
    pub found: Option<String>,
    /// When the target was read, to verify an erasure or to build an export.
    pub read_at: Option<Timestamp>,
    /// Every field of the evidence, as label and value.
    pub fields: Vec<(String, String)>,
}

impl EvidenceSummary {
    #[must_use]
    pub fn new(evidence: &Evidence) -> Self {
        // The first erasure shows how much data existed. The evidence of an export has no erasures.
        let erasures = evidence.erasures().unwrap_or_default();
        let counters = erasures.first().unwrap_or(evidence);
        let counts: Vec<String> = COUNTERS
            .iter()
            .filter_map(|counter| format_counter(counters, counter))
            .collect();
        Self {
            found: match evidence.found() {
                Some(false) => Some("no matching data".to_owned()),
                _ if counts.is_empty() => None,
                _ => Some(counts.join(", ")),
            },
            read_at: evidence.probe().as_ref().unwrap_or(evidence).read_at(),
            fields: flatten_fields("", evidence),
        }
    }
}

/// Formats one counter, such as `2 rows in customer, 5 in orders` or `14 keys`.
fn format_counter(counters: &Map<String, Value>, counter: &Counter) -> Option<String> {
    let noun = |n: u64| {
        if n == 1 {
            counter.singular
        } else {
            counter.plural
        }
    };
    match counters.get(counter.kind.key())? {
        Value::Object(counts) => {
            let nonzero = counts
                .iter()
                .filter_map(|(location, n)| Some((location, n.as_u64().filter(|n| *n > 0)?)));
            let parts: Vec<String> = nonzero
                .enumerate()
                .map(|(i, (location, n))| match i {
                    0 => format!("{n} {} in {location}", noun(n)),
                    _ => format!("{n} in {location}"),
                })
                .collect();
            (!parts.is_empty()).then(|| parts.join(", "))
        }
        n => {
            let n = n.as_u64().filter(|n| *n > 0)?;
            Some(format!("{n} {}", noun(n)))
        }
    }
}

/// Flattens evidence into labeled values. Each label starts with `prefix`.
fn flatten_fields(prefix: &str, evidence: &Map<String, Value>) -> Vec<(String, String)> {
    sorted_fields(evidence)
        .into_iter()
        .flat_map(|(key, value)| flatten_field(prefix, key, value))
        .collect()
}

fn flatten_field(prefix: &str, key: &str, value: &Value) -> Vec<(String, String)> {
    let name = format!("{prefix}{}", label(key, value));
    if let Some(time) = format_unix_time(key, value) {
        return vec![(name, time)];
    }
    match value {
        // A worker keeps only the first and the last erasure of a step.
        Value::Array(erasures) if key == FactKind::Erasures.key() => match erasures.as_slice() {
            [only] => flatten_field(prefix, key, only),
            [Value::Object(counters), Value::Object(last)] => [
                flatten_fields("first erasure › ", counters),
                flatten_fields("last erasure › ", last),
            ]
            .concat(),
            _ => flatten_value(&name, value),
        },
        Value::Array(shards) if key == FactKind::Shards.key() => (1..)
            .zip(shards.iter().filter_map(Value::as_object))
            .flat_map(|(n, shard)| flatten_fields(&format!("{prefix}shard {n} › "), shard))
            .collect(),
        Value::Object(nested) if has_fields(key) => flatten_fields(&format!("{name} › "), nested),
        _ => flatten_value(&name, value),
    }
}

/// Flattens a value whose keys are names in the target system, which are shown unchanged.
fn flatten_value(name: &str, value: &Value) -> Vec<(String, String)> {
    if let Some(text) = format_inline(value) {
        return vec![(name.to_owned(), text)];
    }
    match value {
        Value::Object(parts) if !parts.is_empty() => parts
            .iter()
            .flat_map(|(part, value)| flatten_value(&format!("{name} › {part}"), value))
            .collect(),
        Value::Array(parts) if !parts.is_empty() => parts
            .iter()
            .flat_map(|value| flatten_value(name, value))
            .collect(),
        _ => vec![(name.to_owned(), "none".to_owned())],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn summarize(evidence: Value) -> EvidenceSummary {
        EvidenceSummary::new(&serde_json::from_value(evidence).unwrap())
    }

    #[test]
    fn summarizes_counts_of_first_erasure() {
        let summary = summarize(json!({
            "found": true,
            "erased": [{"found": true, "rows": {"customer": 1, "letters": 0, "orders": 5}, "position": "0/1"}, {"rows": {"customer": 0}}],
            "probed": {"readAt": "2026-12-01T09:01:12Z", "standbys": ["a", "b"]},
        }));
        assert_eq!(summary.found.unwrap(), "1 row in customer, 5 in orders");
        assert_eq!(
            summary.read_at,
            Some("2026-12-01T09:01:12Z".parse().unwrap())
        );
        let standbys = ("verification › standbys".to_owned(), "a, b".to_owned());
        assert!(summary.fields.contains(&standbys), "{:?}", summary.fields);
        assert_eq!(summary.fields.len(), 9);
    }

    #[test]
    fn postgresql_standbys_are_labeled_and_table_names_are_not() {
        let summary = summarize(json!({
            "erased": [{"position": "0/1", "rows": {"showIt": 1}}],
            "probed": {"standbys": {"awayOrBehind": 0, "showIt": 2}},
        }));
        let lines: Vec<String> = summary
            .fields
            .iter()
            .map(|(name, value)| format!("{name}: {value}"))
            .collect();
        assert_eq!(
            lines,
            [
                "erasure › rows › showIt: 1",
                "erasure › WAL position (LSN): 0/1",
                "verification › standbys › confirmed the erasure: 2",
                "verification › standbys › unavailable or lagging: 0",
            ]
        );
    }

    #[test]
    fn distinguishes_export_no_match_and_unknown_result() {
        let export = summarize(
            json!({"found": true, "keys": {"session:*": 14}, "readAt": "2026-12-01T09:01:12Z"}),
        );
        assert_eq!(export.found.unwrap(), "14 keys in session:*");
        assert!(export.read_at.is_some());
        let no_match = summarize(
            json!({"found": false, "erased": [{"found": false, "rows": {"customer": 0}}]}),
        );
        assert_eq!(no_match.found.unwrap(), "no matching data");
        // The response to the erasure was lost, so the amount of data is unknown.
        assert_eq!(
            summarize(json!({"erased": [{"unanswered": true}]})).found,
            None
        );
    }
}
