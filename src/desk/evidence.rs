//! Summarizes the evidence of a step for display.
//!
//! The summary gives the amount of data found and the time of the last read. The page also shows
//! every field of the evidence, with the same labels as the CLI.

use domicile_ledger::evidence_labels::{has_fields, format_inline, label, sorted_fields, format_unix_time};
use domicile_ledger::model::Evidence;
use jiff::Timestamp;
use serde_json::{Map, Value};

/// The counters that connectors report: the JSON key, the singular noun and the plural noun.
const COUNTED: [(&str, &str, &str); 8] = [
    ("rows", "row", "rows"),
    ("keys", "key", "keys"),
    ("messages", "message", "messages"),
    ("documents", "document", "documents"),
    ("versions", "file", "files"),
    ("records", "record", "records"),
    ("tombstones", "tombstone", "tombstones"),
    (
        "unfinishedUploads",
        "unfinished upload",
        "unfinished uploads",
    ),
];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// The data that was found, such as `2 rows in customer, 5 in orders`.
    pub what: Option<String>,
    /// When the target was read, to verify an erasure or to build an export.
    pub read_at: Option<Timestamp>,
    /// Every field of the evidence, as label and value.
    pub all: Vec<(String, String)>,
}

impl Seen {
    #[must_use]
    pub fn of(evidence: &Evidence) -> Self {
        let all = &evidence.0;
        // The first erasure shows how much data existed. The evidence of an export has no erasures.
        let erased = all.get("erased").and_then(|all| all.get(0));
        let first = erased.and_then(Value::as_object).unwrap_or(all);
        let what = COUNTED.iter().filter_map(|names| counted(first, *names));
        let what: Vec<String> = what.collect();
        let read = all
            .get("probed")
            .and_then(Value::as_object)
            .unwrap_or(all)
            .get("readAt");
        Self {
            what: match evidence.found() {
                Some(false) => Some("no matching data".to_owned()),
                _ if what.is_empty() => None,
                _ => Some(what.join(", ")),
            },
            read_at: read.and_then(Value::as_str).and_then(|at| at.parse().ok()),
            all: fields("", all),
        }
    }
}

/// Formats one counter, such as `2 rows in customer, 5 in orders` or `14 keys`.
fn counted(said: &Map<String, Value>, (name, one, many): (&str, &str, &str)) -> Option<String> {
    let noun = |n: u64| if n == 1 { one } else { many };
    match said.get(name)? {
        Value::Object(places) => {
            let there = places
                .iter()
                .filter_map(|(place, n)| Some((place, n.as_u64().filter(|n| *n > 0)?)));
            let parts: Vec<String> = there
                .enumerate()
                .map(|(i, (place, n))| match i {
                    0 => format!("{n} {} in {place}", noun(n)),
                    _ => format!("{n} in {place}"),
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
fn fields(prefix: &str, evidence: &Map<String, Value>) -> Vec<(String, String)> {
    sorted_fields(evidence)
        .into_iter()
        .flat_map(|(key, value)| field(prefix, key, value))
        .collect()
}

fn field(prefix: &str, key: &str, value: &Value) -> Vec<(String, String)> {
    let name = format!("{prefix}{}", label(key, value));
    if let Some(time) = format_unix_time(key, value) {
        return vec![(name, time)];
    }
    match value {
        // A worker keeps only the first and the last erasure of a step.
        Value::Array(erasures) if key == "erased" => match erasures.as_slice() {
            [only] => field(prefix, key, only),
            [Value::Object(first), Value::Object(last)] => [
                fields("first erasure › ", first),
                fields("last erasure › ", last),
            ]
            .concat(),
            _ => lines(&name, value),
        },
        Value::Object(nested) if has_fields(key) => fields(&format!("{name} › "), nested),
        _ => lines(&name, value),
    }
}

/// Flattens a value whose keys are names in the target system, which are shown unchanged.
fn lines(name: &str, value: &Value) -> Vec<(String, String)> {
    if let Some(text) = format_inline(value) {
        return vec![(name.to_owned(), text)];
    }
    match value {
        Value::Object(parts) if !parts.is_empty() => parts
            .iter()
            .flat_map(|(part, value)| lines(&format!("{name} › {part}"), value))
            .collect(),
        Value::Array(parts) if !parts.is_empty() => {
            parts.iter().flat_map(|value| lines(name, value)).collect()
        }
        _ => vec![(name.to_owned(), "none".to_owned())],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn seen(evidence: Value) -> Seen {
        Seen::of(&serde_json::from_value(evidence).unwrap())
    }

    #[test]
    fn what_there_was_comes_first() {
        let proof = seen(json!({
            "found": true,
            "erased": [{"found": true, "rows": {"customer": 1, "letters": 0, "orders": 5}, "position": "0/1"}, {"rows": {"customer": 0}}],
            "probed": {"readAt": "2026-12-01T09:01:12Z", "standbys": ["a", "b"]},
        }));
        assert_eq!(proof.what.unwrap(), "1 row in customer, 5 in orders");
        assert_eq!(proof.read_at, Some("2026-12-01T09:01:12Z".parse().unwrap()));
        let standbys = ("verification › standbys".to_owned(), "a, b".to_owned());
        assert!(proof.all.contains(&standbys), "{:?}", proof.all);
        assert_eq!(proof.all.len(), 9);
    }

    #[test]
    fn postgresql_standbys_are_labeled_and_table_names_are_not() {
        let proof = seen(json!({
            "erased": [{"position": "0/1", "rows": {"showIt": 1}}],
            "probed": {"standbys": {"awayOrBehind": 0, "showIt": 2}},
        }));
        let lines: Vec<String> = proof
            .all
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
    fn copies_and_those_who_were_not_there_are_told_apart() {
        let copy = seen(
            json!({"found": true, "keys": {"session:*": 14}, "readAt": "2026-12-01T09:01:12Z"}),
        );
        assert_eq!(copy.what.unwrap(), "14 keys in session:*");
        assert!(copy.read_at.is_some());
        let nobody =
            seen(json!({"found": false, "erased": [{"found": false, "rows": {"customer": 0}}]}));
        assert_eq!(nobody.what.unwrap(), "no matching data");
        // The response to the erasure was lost, so the amount of data is unknown.
        assert_eq!(seen(json!({"erased": [{"unanswered": true}]})).what, None);
    }
}
