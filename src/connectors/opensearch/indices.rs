//! Resolves a rule's index pattern and interprets the settings that affect an erasure and its
//! verification.
//!
//! The result is not cached, because the indices behind a pattern change over time. An index that
//! cannot be searched is an error, never an empty result.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::fields::{Field, find, of_all};
use super::queries::of_kind;
use super::server::Server;
use crate::several::within;
use domicile_api::rights_targets::IndexErasure;
use domicile_ledger::failure::{TargetError, FailureReason};

/// The combined settings and mappings of the indices that a rule covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Indices {
    /// Mappings of the fields that the rule matches on, by name.
    pub fields: BTreeMap<String, Field>,
    /// Indices that do not accept deletes, with the cause.
    pub blocked: BTreeMap<String, &'static str>,
    /// Pairs of a field and an index that lacks it. The rule never matches in such an index.
    pub without: Vec<(String, String)>,
    /// Whether an index uses segment replication. Replicas may then lag, so only primary shards are
    /// searched.
    pub by_segments: bool,
    /// Whether an acknowledged write may not be on disk yet.
    pub unsynced: bool,
    /// Days for which soft-deleted documents are retained for offline replicas.
    pub kept_days: u32,
    /// Whether an index stores new fields without indexing them once it reaches its field limit.
    pub ignoring: bool,
}

/// Returns the fields that a rule matches on.
fn names(rule: &IndexErasure) -> impl Iterator<Item = &String> {
    rule.fields.keys().chain(rule.only.keys())
}

/// Returns a field name up to the first character that could be special in a `filter_path`.
pub fn beginning(name: &str) -> &str {
    let special = |c: char| !c.is_alphanumeric() && !"_@-".contains(c);
    name.split(special).next().unwrap_or_default()
}

impl Indices {
    /// Reads the settings and mappings from the server.
    pub async fn of(server: &Server, rule: &IndexErasure) -> Result<Self, TargetError> {
        let settings = server.settings(&rule.index).await?;
        let mut beginnings: Vec<&str> = names(rule).map(|name| beginning(name)).collect();
        beginnings.sort_unstable();
        beginnings.dedup();
        let mappings = server.mappings(&rule.index, &beginnings).await?;
        Self::understand(rule, &settings, &mappings)
    }

    /// Parses settings and mappings, both keyed by index name.
    fn understand(
        rule: &IndexErasure,
        settings: &Value,
        mappings: &Value,
    ) -> Result<Self, TargetError> {
        let none = Value::Null;
        let indices: BTreeMap<&str, &Value> = settings
            .as_object()
            .into_iter()
            .flatten()
            .map(|(index, of)| (index.as_str(), of.get("settings").unwrap_or(&none)))
            .collect();
        let mut understood = Self {
            fields: BTreeMap::new(),
            blocked: BTreeMap::new(),
            without: Vec::new(),
            by_segments: false,
            unsynced: false,
            kept_days: 0,
            ignoring: false,
        };
        for (index, settings) in &indices {
            let text = |key: &str| settings.get(key).and_then(Value::as_str);
            let is = |key: &str| text(key) == Some("true");
            let of_elsewhere = is("index.xpack.ccr.following_index")
                || text("index.plugins.replication.follower.leader_index").is_some();
            if of_elsewhere {
                return Err(TargetError::new(
                    FailureReason::Refused,
                    format!(
                        "index {index} is a cross-cluster replication follower; use the URL of the leader cluster"
                    ),
                ));
            }
            if is("index.frozen") || is("index.search.throttled") {
                return Err(TargetError::new(
                    FailureReason::Refused,
                    format!("index {index} is frozen, so searches skip it; unfreeze it"),
                ));
            }
            if let Some(why) = blocked(&text) {
                understood.blocked.insert((*index).to_owned(), why);
            }
            understood.ignoring |= is("index.mapping.total_fields.ignore_dynamic_beyond_limit");
            understood.by_segments |= text("index.replication.type") == Some("SEGMENT");
            let durability = text("index.translog.durability");
            understood.unsynced |= durability.is_some_and(|d| d.eq_ignore_ascii_case("async"));
            let kept = text("index.soft_deletes.retention_lease.period").and_then(days);
            understood.kept_days = understood.kept_days.max(kept.unwrap_or(1));
        }
        for name in names(rule) {
            let found = indices.iter().map(|(index, settings)| {
                let found = find(name, settings, mappings.get(*index));
                (*index, found)
            });
            let (field, without) = of_all(name, &rule.index, found)?;
            let without = without.iter().map(|i| (name.clone(), (*i).to_owned()));
            understood.without.extend(without);
            understood.fields.insert(name.clone(), field);
        }
        of_kind(rule, &understood.fields)?;
        understood.tells_elements_apart(rule)?;
        Ok(understood)
    }

    /// Fails if the rule matches on several fields of an array that is not `nested`. Only then does
    /// the server associate the fields of one element.
    fn tells_elements_apart(&self, rule: &IndexErasure) -> Result<(), TargetError> {
        let Some(list) = &rule.take_out else {
            return Ok(());
        };
        let fields = self.fields.iter();
        let own: Vec<&Field> = fields
            .filter(|(name, _)| within(name, list).is_some())
            .map(|(_, field)| field)
            .collect();
        let together = |field: &&Field| field.nested.as_ref() == Some(list);
        if own.len() < 2 || own.iter().all(together) {
            return Ok(());
        }
        let words = format!(
            "the rule for index {} matches several fields of the array {list}, which requires {list} to be mapped as type nested. \
             Change the mapping and reindex the documents, or match on a single field",
            rule.index
        );
        Err(TargetError::new(FailureReason::Refused, words))
    }

    /// Returns a query for the documents in blocked indices.
    #[must_use]
    pub fn in_blocked(&self) -> Value {
        let names: Vec<&String> = self.blocked.keys().collect();
        json!({"terms": {"_index": names}})
    }

    /// Returns the error message for data subjects who have documents in a blocked index.
    #[must_use]
    pub fn blocked_words(&self) -> String {
        let each = self.blocked.iter();
        let each: Vec<String> = each.map(|(index, why)| format!("{index} {why}")).collect();
        format!(
            "cannot delete documents from index {}",
            each.join(" or from index ")
        )
    }
}

/// Returns why an index does not accept deletes, if it does not.
fn blocked<'a>(text: &impl Fn(&str) -> Option<&'a str>) -> Option<&'static str> {
    let is = |key: &str| text(key) == Some("true");
    if is("index.blocks.read_only_allow_delete") {
        Some("(read-only because the disk reached the flood-stage watermark; free up disk space)")
    } else if matches!(
        text("index.store.type"),
        Some("snapshot" | "remote_snapshot")
    ) {
        Some(
            "(mounted from a snapshot; delete it from the snapshot, or restore it as a regular index)",
        )
    } else if is("index.blocks.write")
        || is("index.blocks.read_only")
        || is("index.blocks.search_only")
    {
        Some("(read-only; remove its index.blocks setting)")
    } else {
        None
    }
}

/// Parses a duration setting, such as `12h`, and rounds it up to whole days.
fn days(text: &str) -> Option<u32> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let number: u64 = number.parse().ok()?;
    let seconds = match unit {
        "d" => 86_400,
        "h" => 3600,
        "m" => 60,
        "s" => 1,
        _ => 0,
    };
    u32::try_from(number.saturating_mul(seconds).div_ceil(86_400)).ok()
}

#[cfg(test)]
mod tests;
