//! Resolves the index, alias or pattern that an OpenSearch erasure rule names to its concrete
//! indices, and interprets the settings that affect an erasure and its verification.
//!
//! The result is not cached, because the indices behind a pattern change over time. An index that
//! cannot be searched is an error, never an empty result.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::client::OpenSearchClient;
use super::mappings::{FieldMapping, lookup_field, merge_across_indices};
use super::queries::only_filter_query;
use crate::shared_documents::relative_path;
use domicile_api::rights_targets::IndexErasure;
use domicile_shared::target_error::{FailureReason, TargetError};

/// A scroll, which updates also use, takes one of a node's 500 contexts per shard. Above this
/// number of shards, the server skips those that cannot match (`pre_filter_shard_size`).
const MAX_SHARDS_PER_SCROLL: usize = 128;

/// The servers' default for `index.max_result_window`. It also keeps a deletion within the response
/// timeout.
const MAX_HITS: u64 = 10_000;

/// The combined settings and mappings of the indices that a rule covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedIndices {
    pub names: Vec<String>,
    /// Mappings of the fields that the rule matches on, by name.
    pub fields: BTreeMap<String, FieldMapping>,
    /// Indices that do not accept deletes, with the cause.
    pub blocked: BTreeMap<String, &'static str>,
    /// Pairs of a field and an index that lacks it. The rule never matches in such an index.
    pub missing_fields: Vec<(String, String)>,
    /// Whether an index uses segment replication. Replicas may then lag, so only primary shards are
    /// searched.
    pub segment_replication: bool,
    /// Whether an acknowledged write may not be on disk yet.
    pub async_translog: bool,
    /// Days for which soft-deleted documents are retained for offline replicas.
    pub retention_lease_days: u32,
    /// Whether an index stores new fields without indexing them once it reaches its field limit.
    pub ignores_excess_fields: bool,
    /// How many indices one scroll may span, if they have too many shards in total.
    pub indices_per_scroll: Option<usize>,
    /// How many documents one search may return.
    pub max_hits: u64,
}

/// Returns the fields that a rule matches on.
fn field_names(rule: &IndexErasure) -> impl Iterator<Item = &String> {
    rule.fields.keys().chain(rule.only.keys())
}

/// Returns a field name up to the first character that could be special in a `filter_path`.
pub fn field_prefix(name: &str) -> &str {
    let special = |c: char| !c.is_alphanumeric() && !"_@-".contains(c);
    name.split(special).next().unwrap_or_default()
}

impl ResolvedIndices {
    /// Reads the settings and mappings from the server.
    pub async fn fetch(
        server: &OpenSearchClient,
        rule: &IndexErasure,
    ) -> Result<Self, TargetError> {
        let settings = server.settings(&rule.index).await?;
        let mut prefixes: Vec<&str> = field_names(rule).map(|name| field_prefix(name)).collect();
        prefixes.sort_unstable();
        prefixes.dedup();
        let mappings = server.mappings(&rule.index, &prefixes).await?;
        Self::parse(rule, &settings, &mappings)
    }

    /// Parses settings and mappings, both keyed by index name.
    fn parse(rule: &IndexErasure, settings: &Value, mappings: &Value) -> Result<Self, TargetError> {
        let null = Value::Null;
        let indices: BTreeMap<&str, &Value> = settings
            .as_object()
            .into_iter()
            .flatten()
            .map(|(index, entry)| (index.as_str(), entry.get("settings").unwrap_or(&null)))
            .collect();
        let mut resolved = Self {
            names: indices.keys().map(|name| (*name).to_owned()).collect(),
            fields: BTreeMap::new(),
            blocked: BTreeMap::new(),
            missing_fields: Vec::new(),
            segment_replication: false,
            async_translog: false,
            retention_lease_days: 0,
            ignores_excess_fields: false,
            indices_per_scroll: limit_indices_per_scroll(&indices),
            max_hits: MAX_HITS,
        };
        for (index, settings) in &indices {
            let setting = |key: &str| settings.get(key).and_then(Value::as_str);
            let is_set = |key: &str| setting(key) == Some("true");
            let is_follower = is_set("index.xpack.ccr.following_index")
                || setting("index.plugins.replication.follower.leader_index").is_some();
            if is_follower {
                return Err(TargetError::new(
                    FailureReason::Refused,
                    format!(
                        "index {index} is a cross-cluster replication follower; use the URL of the leader cluster"
                    ),
                ));
            }
            if is_set("index.frozen") || is_set("index.search.throttled") {
                return Err(TargetError::new(
                    FailureReason::Refused,
                    format!("index {index} is frozen, so searches skip it; unfreeze it"),
                ));
            }
            if let Some(cause) = block_cause(&setting) {
                resolved.blocked.insert((*index).to_owned(), cause);
            }
            resolved.ignores_excess_fields |=
                is_set("index.mapping.total_fields.ignore_dynamic_beyond_limit");
            resolved.segment_replication |= setting("index.replication.type") == Some("SEGMENT");
            let window = setting("index.max_result_window").and_then(|n| n.parse().ok());
            resolved.max_hits = resolved.max_hits.min(window.unwrap_or(MAX_HITS));
            let durability = setting("index.translog.durability");
            resolved.async_translog |= durability.is_some_and(|d| d.eq_ignore_ascii_case("async"));
            let retention_days =
                setting("index.soft_deletes.retention_lease.period").and_then(parse_days);
            resolved.retention_lease_days = resolved
                .retention_lease_days
                .max(retention_days.unwrap_or(1));
        }
        for name in field_names(rule) {
            let lookups = indices.iter().map(|(index, settings)| {
                let lookups = lookup_field(name, settings, mappings.get(*index));
                (*index, lookups)
            });
            let (field, missing_in) = merge_across_indices(name, &rule.index, lookups)?;
            let missing_in = missing_in.iter().map(|i| (name.clone(), (*i).to_owned()));
            resolved.missing_fields.extend(missing_in);
            resolved.fields.insert(name.clone(), field);
        }
        only_filter_query(rule, &resolved.fields)?;
        resolved.ensure_nested_array(rule)?;
        Ok(resolved)
    }

    /// Requires the `takeOut` array to be mapped as `nested` if the rule matches on several of its
    /// fields. Otherwise the server could match each field in a different element.
    fn ensure_nested_array(&self, rule: &IndexErasure) -> Result<(), TargetError> {
        let Some(array) = &rule.take_out else {
            return Ok(());
        };
        let fields = self.fields.iter();
        let element_fields: Vec<&FieldMapping> = fields
            .filter(|(name, _)| relative_path(name, array).is_some())
            .map(|(_, field)| field)
            .collect();
        let is_nested = |field: &&FieldMapping| field.nested_path.as_ref() == Some(array);
        if element_fields.len() < 2 || element_fields.iter().all(is_nested) {
            return Ok(());
        }
        let message = format!(
            "the rule for index {} matches several fields of the array {array}, which requires {array} to be mapped as type nested. \
             Change the mapping and reindex the documents, or match on a single field",
            rule.index
        );
        Err(TargetError::new(FailureReason::Refused, message))
    }

    /// Returns a query for the documents in blocked indices.
    #[must_use]
    pub fn blocked_query(&self) -> Value {
        let names: Vec<&String> = self.blocked.keys().collect();
        json!({"terms": {"_index": names}})
    }

    /// Returns the error message for data subjects who have documents in a blocked index.
    #[must_use]
    pub fn blocked_message(&self) -> String {
        let descriptions = self.blocked.iter();
        let descriptions: Vec<String> = descriptions
            .map(|(index, cause)| format!("{index} {cause}"))
            .collect();
        format!(
            "cannot delete documents from index {}",
            descriptions.join(" or from index ")
        )
    }
}

fn limit_indices_per_scroll(settings: &BTreeMap<&str, &Value>) -> Option<usize> {
    let shards = settings.values().map(|settings| {
        let count = settings
            .get("index.number_of_shards")
            .and_then(Value::as_str);
        count.and_then(|n| n.parse::<usize>().ok()).unwrap_or(1)
    });
    let largest = shards.clone().max()?;
    (shards.sum::<usize>() > MAX_SHARDS_PER_SCROLL)
        .then(|| (MAX_SHARDS_PER_SCROLL / largest).max(1))
}

/// Returns why an index does not accept deletes, if it does not.
fn block_cause<'a>(setting: &impl Fn(&str) -> Option<&'a str>) -> Option<&'static str> {
    let is_set = |key: &str| setting(key) == Some("true");
    if is_set("index.blocks.read_only_allow_delete") {
        Some("(read-only because the disk reached the flood-stage watermark; free up disk space)")
    } else if matches!(
        setting("index.store.type"),
        Some("snapshot" | "remote_snapshot")
    ) {
        Some(
            "(mounted from a snapshot; delete it from the snapshot, or restore it as a regular index)",
        )
    } else if is_set("index.blocks.write")
        || is_set("index.blocks.read_only")
        || is_set("index.blocks.search_only")
    {
        Some("(read-only; remove its index.blocks setting)")
    } else {
        None
    }
}

/// Parses a duration setting, such as `12h`, and rounds it up to whole days.
fn parse_days(text: &str) -> Option<u32> {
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
