//! Provides display labels and value formats for [`Evidence`](crate::model::Evidence): the JSON
//! record of what a privacy request erased or exported in one target (a system that holds personal
//! data), and how that was verified. The CLI and the desk (the web console) share them.
//!
//! The keys are a stored format and part of the API, so they are translated for display only.

use jiff::Timestamp;
use serde_json::{Map, Value};

/// `(key, label)` pairs in display order, for every key that a connector (the driver for one type
/// of target), a worker or the ledger (the database of privacy requests) writes.
const LABELS: &[(&str, &str)] = &[
    ("found", "data found"),
    ("erased", "erasure"),
    ("probed", "verification"),
    // Counts.
    ("rows", "rows"),
    ("keys", "keys"),
    ("messages", "messages"),
    ("documents", "documents"),
    ("records", "records"),
    ("files", "files"),
    ("versions", "object versions"),
    ("unfinishedUploads", "incomplete multipart uploads"),
    ("tombstones", "tombstones written"),
    // `retain` rules.
    ("retained", "retained"),
    ("table", "table"),
    ("basis", "legal basis"),
    // Identity resolution.
    ("accounts", "matching accounts"),
    ("selectedAccounts", "selected accounts"),
    ("awaitsSelection", "awaits a selection of accounts"),
    ("earlierDeletion", "earlier request that may have left data"),
    ("selectOnlyOne", "only one account can be selected"),
    ("approved", "needs only the selection"),
    (
        "sharedIdentifiers",
        "not searched by, because another account shares it",
    ),
    // Erasure.
    ("unanswered", "response from the target was lost"),
    ("position", "WAL position (LSN)"),
    ("transactionId", "transaction ID"),
    ("system", "PostgreSQL system identifier"),
    ("shards", "shards"),
    ("server", "server ID"),
    ("after", "partition end offsets after the erasure"),
    ("erasedAt", "erased at"),
    ("answeredAt", "webhook responded at"),
    ("notedForRestores", "erasure journal entry"),
    (
        "sharedRowsKeptIn",
        "tables in which rows shared with other data subjects were kept",
    ),
    (
        "cannotHold",
        "tables whose column type cannot hold the identifier",
    ),
    ("copiedToOthers", "replicated to other buckets"),
    ("counted", "server statistics at the time of the erasure"),
    ("written", "replication offset"),
    ("snapshots", "RDB snapshots started"),
    ("snapshotDone", "last RDB snapshot (or server start)"),
    ("snapshotRunning", "RDB snapshot in progress"),
    ("rewrites", "AOF rewrites started"),
    // Verification.
    ("readAt", "read at"),
    ("readFrom", "read from"),
    ("standbys", "standbys"),
    ("secondaries", "secondaries"),
    ("replicas", "replicas"),
    ("haveIt", "confirmed the erasure"),
    ("showIt", "confirmed the erasure"),
    ("awayOrBehind", "unavailable or lagging"),
    (
        "replicasAcknowledged",
        "replicas that acknowledged the erasure",
    ),
    ("replicasAwayOrBehind", "unavailable or lagging replicas"),
    // Residual data.
    ("storage", "stream storage"),
    ("disk", "persistence files"),
    ("binaryLogs", "binary logs"),
    ("oplog", "oplog window"),
    ("oplogDays", "oplog window (days)"),
    (
        "leftToRetention",
        "topics whose records remain until retention deletes them",
    ),
    ("copiedTo", "replicated to"),
    ("lockedVersions", "object versions protected by Object Lock"),
    ("lockedUntil", "Object Lock retention ends at"),
    ("bytes", "residual data"),
    ("residue", "residual data"),
    ("backups", "backups"),
    ("staysInBackups", "data remains in backups"),
    (
        "unreadableInBackupsAfterDays",
        "days until the data is unreadable in backups",
    ),
    ("staysInVolumes", "volumes that still hold the data"),
    ("assumed", "assumption"),
    // Exports and partial searches.
    ("withheld", "values withheld from the export"),
    (
        "possibleSecrets",
        "exported fields that may contain secrets",
    ),
    ("notRead", "not searched"),
    (
        "notSearchedBy",
        "rules skipped because the request lacks these identifiers",
    ),
    (
        "unreadableTables",
        "tables that the worker is not permitted to read",
    ),
    (
        "partlyExportedTables",
        "partly exported tables (some rows may belong to other data subjects)",
    ),
    // Manual targets.
    ("attestation", "result stated by staff (not verified)"),
    ("attestedBy", "stated by"),
    // Retired steps.
    ("reason", "reason"),
    ("exception", "reason for the exception"),
    ("exceptedBy", "exception recorded by"),
    ("by", "retired by"),
    ("at", "retired at"),
];

/// Returns whether the object under `key` has evidence keys, which need labels. The keys of any
/// other object are names in the target system, such as tables, topics or key patterns, and must be
/// shown unchanged.
#[must_use]
pub fn has_fields(key: &str) -> bool {
    matches!(
        key,
        "erased" | "probed" | "standbys" | "replicas" | "secondaries" | "counted" | "shards"
    )
}

/// Returns the entries in display order. Unknown keys come last.
#[must_use]
pub fn sorted_fields(fields: &Map<String, Value>) -> Vec<(&String, &Value)> {
    let rank = |key: &str| {
        LABELS
            .iter()
            .position(|(known_key, _)| *known_key == key)
            .unwrap_or(LABELS.len())
    };
    let mut fields: Vec<(&String, &Value)> = fields.iter().collect();
    fields.sort_by_key(|(key, _)| (rank(key), *key));
    fields
}

/// Returns the label of an entry. An unknown key is split into words: `nextCheck` becomes `next
/// check`.
#[must_use]
pub fn label(key: &str, value: &Value) -> String {
    // Some keys have different meanings in different connectors. The type of the value
    // distinguishes them.
    let known = match (key, value) {
        ("position", Value::Array(_)) => Some("oplog timestamp"),
        ("bytes", Value::Number(_)) => Some("bytes exported"),
        ("replicas", Value::Number(_)) => Some("connected replicas"),
        _ => LABELS
            .iter()
            .find(|(known, _)| *known == key)
            .map(|(_, label)| *label),
    };
    if let Some(known) = known {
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
        ("position", Some([seconds, increment])) => {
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
