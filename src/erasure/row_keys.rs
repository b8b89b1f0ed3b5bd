//! Records the primary keys of the rows that an erasure finds by an address, or by another value that
//! can change. A restore finds the rows by these keys even if they had another address in the backup,
//! and a rule that is added later follows them although the rows are gone.
//!
//! Keys travel as identifiers, under names that no workflow can declare. Performs no I/O.

use std::collections::BTreeSet;

use domicile_api::rights_targets::{Resolution, TableErasure};
use domicile_requests::evidence::{Evidence, Fact, FactKind};
use domicile_requests::identifier_scheme::is_id_name;
use domicile_requests::identifier_variants::trim;
use domicile_requests::model::Identifiers;
use domicile_requests::resolution::MAX_ACCOUNTS;
use serde_json::json;

/// Starts the name of a key, which the table and the column follow as a JSON array.
const KEY_PREFIX: &str = "(key) ";

/// A rule whose rows' keys are recorded.
pub struct KeyedRule {
    /// The rule's position among the target's.
    pub index: usize,
    /// The table's primary key.
    pub column: String,
    /// The identifier name for the keys.
    pub name: String,
}

/// Returns the rules that search by a value other than an ID, in a table whose primary key has one
/// column. `primary_keys` has the key of each rule's table, or no column to leave the rule out.
#[must_use]
pub fn keyed_rules(
    rules: &[TableErasure],
    primary_keys: &[Vec<String>],
    resolution: Option<&Resolution>,
) -> Vec<KeyedRule> {
    let rules = || rules.iter().zip(primary_keys);
    let ids = rules().flat_map(|(rule, key)| {
        let is_id = move |column: &String| key.contains(column) || is_id_name(column);
        rule.columns
            .iter()
            .filter(move |(column, _)| is_id(column))
            .map(|(_, name)| name)
    });
    let ids = BTreeSet::from_iter(ids.chain(resolution.into_iter().flat_map(|r| r.yields.keys())));
    let keyed = rules().enumerate().filter_map(|(index, (rule, key))| {
        let [column] = &key[..] else { return None };
        let is_keyed = rule.joined_tables().next().is_none()
            && rule.columns.values().any(|name| !ids.contains(name));
        is_keyed.then(|| KeyedRule {
            index,
            column: column.clone(),
            name: key_name(&rule.table, column),
        })
    });
    keyed.collect()
}

/// Returns the identifier name for the values of a table's primary key.
#[must_use]
pub fn key_name(table: &str, column: &str) -> String {
    format!("{KEY_PREFIX}{}", json!([table, column]))
}

/// Returns whether a key is a number or a UUID. Another person may take over any other, such as a user name.
#[must_use]
pub fn is_generated_key(value: &str) -> bool {
    value.parse::<i64>().is_ok() || uuid::Uuid::try_parse(value).is_ok()
}

#[must_use]
pub fn is_key_name(name: &str) -> bool {
    name.starts_with(KEY_PREFIX)
}

/// Returns a rule that erases like `rule`, but selects rows by the keys called `name`. Returns `None`
/// if those are another table's.
#[must_use]
pub fn rule_by_key(rule: &TableErasure, name: &str) -> Option<TableErasure> {
    let (table, column): (String, String) =
        serde_json::from_str(name.strip_prefix(KEY_PREFIX)?).ok()?;
    (table == rule.table && rule.joined_tables().next().is_none()).then(|| TableErasure {
        columns: [(column, name.to_owned())].into(),
        json_path: None,
        compare: Vec::new(),
        ..rule.clone()
    })
}

/// Returns the keys that are worth recording. More than [`MAX_ACCOUNTS`] rows are not accounts.
#[must_use]
pub fn usable_keys(found: &Identifiers) -> Identifiers {
    let is_usable = |(name, value): &(&str, &str)| {
        found.values(name).len() <= MAX_ACCOUNTS && !trim(value).is_empty()
    };
    found.iter().filter(is_usable).collect()
}

/// Adds keys to the evidence of an erasure.
pub fn put_keys(evidence: &mut Evidence, keys: &Identifiers) {
    if !keys.is_empty() {
        evidence.record(Fact::RowKeys(keys.clone()));
    }
}

/// Takes the keys out of the evidence, which must contain no personal data.
pub fn take_keys(evidence: &mut Evidence) -> Identifiers {
    let keys = evidence.row_keys();
    evidence.remove(FactKind::RowKeys);
    keys.unwrap_or_default()
}
