//! Renders the evidence of a step as indented text, for `kubectl domicile requests`.
//!
//! Every entry is shown, because connectors (the drivers for each type of system) and later
//! releases may add keys. An unknown key gets a label that is derived from the key. Names of
//! tables, topics and key patterns are shown unchanged.

use domicile_requests::evidence::FactKind;
use domicile_requests::evidence::labels::{
    format_inline, format_unix_time, has_fields, label, sorted_fields,
};
use serde_json::{Map, Value};

/// The keys of objects that hold a count per table, topic or key pattern.
const COUNT_KEYS: [&str; 8] = [
    FactKind::Rows.key(),
    FactKind::RedisKeys.key(),
    FactKind::Messages.key(),
    FactKind::Documents.key(),
    FactKind::Records.key(),
    FactKind::ObjectVersions.key(),
    FactKind::Tombstones.key(),
    FactKind::Withheld.key(),
];

/// Returns one line per entry. Nested entries are indented.
pub(super) fn render(evidence: &Map<String, Value>) -> Vec<String> {
    sorted_fields(evidence)
        .into_iter()
        .flat_map(|(key, value)| render_field(key, value))
        .collect()
}

/// Renders one entry of the evidence, with special formats for times, erasures and counts.
fn render_field(key: &str, value: &Value) -> Vec<String> {
    let title = label(key, value);
    if let Some(time) = format_unix_time(key, value) {
        return vec![format!("{title}: {time}")];
    }
    match value {
        // A worker keeps only the first and the last erasure of a step.
        Value::Array(erasures) if key == FactKind::Erasures.key() => match erasures.as_slice() {
            [only] => render_field(key, only),
            [Value::Object(first), Value::Object(last)] => [
                render_block("first erasure", &render(first)),
                render_block("last erasure", &render(last)),
            ]
            .concat(),
            _ => render_value(&title, value),
        },
        Value::Array(shards) if key == FactKind::Shards.key() => (1..)
            .zip(shards.iter().filter_map(Value::as_object))
            .flat_map(|(n, shard)| render_block(&format!("shard {n}"), &render(shard)))
            .collect(),
        Value::Object(fields) if has_fields(key) => render_block(&title, &render(fields)),
        Value::Object(counts)
            if COUNT_KEYS.contains(&key)
                && !counts.is_empty()
                && counts.values().all(Value::is_u64) =>
        {
            let counts: Vec<String> = counts
                .iter()
                .map(|(name, count)| format!("{count} in {name}"))
                .collect();
            vec![format!("{title}: {}", counts.join(", "))]
        }
        _ => render_value(&title, value),
    }
}

/// Renders any value under `name`.
fn render_value(name: &str, value: &Value) -> Vec<String> {
    if let Some(text) = format_inline(value) {
        return vec![format!("{name}: {text}")];
    }
    let members = value
        .as_object()
        .into_iter()
        .flatten()
        .flat_map(|(name, member)| render_value(name, member));
    let items = value.as_array().into_iter().flatten().zip(1_usize..);
    let items = items.flat_map(|(item, number)| render_value(&number.to_string(), item));
    render_block(name, &members.chain(items).collect::<Vec<_>>())
}

fn render_block(title: &str, body: &[String]) -> Vec<String> {
    if body.is_empty() {
        return vec![format!("{title}: none")];
    }
    let body = body.iter().map(|line| format!("  {line}"));
    std::iter::once(format!("{title}:")).chain(body).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn render_object(evidence: &Value) -> Vec<String> {
        render(evidence.as_object().unwrap())
    }

    #[test]
    fn erasure_is_followed_by_its_verification() {
        let evidence = json!({
            "erased": [{ "erasedAt": "2027-01-01T00:00:01.5Z", "position": "0/1", "rows": { "customer": 1, "orderItems": 5 } }],
            "found": true,
            "probed": { "readAt": "2027-01-01T00:00:02Z", "replicas": { "awayOrBehind": 0, "haveIt": 2 }, "standbys": ["a", "b"] },
        });
        assert_eq!(
            render_object(&evidence),
            [
                "data found: yes",
                "erasure:",
                "  rows: 1 in customer, 5 in orderItems",
                "  WAL position (LSN): 0/1",
                "  erased at: 2027-01-01 00:00:01 UTC",
                "verification:",
                "  read at: 2027-01-01 00:00:02 UTC",
                "  standbys: a, b",
                "  replicas:",
                "    confirmed the erasure: 2",
                "    unavailable or lagging: 0",
            ]
        );
    }

    #[test]
    fn postgresql_standbys_are_labeled_and_table_names_are_not() {
        let evidence =
            json!({ "rows": { "showIt": 1 }, "standbys": { "awayOrBehind": 0, "showIt": 2 } });
        assert_eq!(
            render_object(&evidence),
            [
                "rows: 1 in showIt",
                "standbys:",
                "  confirmed the erasure: 2",
                "  unavailable or lagging: 0"
            ]
        );
    }

    #[test]
    fn unix_times_are_shown_as_times() {
        let evidence =
            json!({ "counted": { "snapshotDone": 1_798_289_633 }, "position": [1_798_289_633, 3] });
        assert_eq!(
            render_object(&evidence),
            [
                "oplog timestamp: 2026-12-26 12:53:53 UTC, increment 3",
                "server statistics at the time of the erasure:",
                "  last RDB snapshot (or server start): 2026-12-26 12:53:53 UTC",
            ]
        );
    }

    #[test]
    fn repeated_erasures_are_listed_separately() {
        let evidence = json!({ "erased": [{ "unanswered": true }, { "found": false, "keys": { "session:*": 0 } }] });
        assert_eq!(
            render_object(&evidence),
            [
                "first erasure:",
                "  response from the target was lost: yes",
                "last erasure:",
                "  data found: no",
                "  keys: 0 in session:*"
            ]
        );
        assert_eq!(render_object(&json!({ "erased": [] })), ["erasure: none"]);
    }

    #[test]
    fn unknown_keys_of_any_shape_are_shown_without_json_syntax() {
        let evidence = json!({
            "emptyList": [], "nextCheck": null, "perShard": { "euWest": [{ "lagBytes": 3 }, [1, 2]] }, "probeURL": "x", "rows": "many",
        });
        assert_eq!(
            render_object(&evidence),
            [
                "rows: many",
                "empty list: none",
                "next check: unknown",
                "per shard:",
                "  euWest:",
                "    1:",
                "      lagBytes: 3",
                "    2: 1, 2",
                "probe url: x",
            ]
        );
    }
}
