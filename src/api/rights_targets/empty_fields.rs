//! Detects erasure rules with a field that has no value. A rule erases more without `clearColumns` or
//! `only`, so an empty one must not pass for a missing one.

use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer};
use serde_json::{Value, json};

use super::TableErasure;

/// The fields of a rule that limit what it erases.
pub const LIMITING_FIELDS: [&str; 2] = ["clearColumns", "only"];

/// The error for a rule in which one of [`LIMITING_FIELDS`] is empty.
pub const EMPTY_FIELD_MESSAGE: &str = "clearColumns or only is empty: give it a value, or remove the field. Without clearColumns, the rule \
    deletes its rows";

/// Returns the field of a rule that is null or an empty list, among [`LIMITING_FIELDS`].
#[must_use]
pub fn find_empty_field(rule: &Value) -> Option<&'static str> {
    let is_empty = |value: &Value| value.is_null() || value.as_array().is_some_and(Vec::is_empty);
    LIMITING_FIELDS
        .into_iter()
        .find(|field| rule.get(field).is_some_and(is_empty))
}

/// Deserializes the rules of a workflow, which must load even if one has an empty field. That rule
/// clears a column without a name instead, which no table has, so it can never delete a row.
pub(super) fn deserialize_rules<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<TableErasure>, D::Error> {
    let rules = Vec::<Value>::deserialize(deserializer)?
        .into_iter()
        .map(|mut rule| {
            if find_empty_field(&rule).is_some() {
                rule["only"] = json!({});
                rule["clearColumns"] = json!([""]);
            }
            serde_json::from_value(rule).map_err(D::Error::custom)
        });
    rules.collect()
}

impl TableErasure {
    /// Returns whether the rule was declared with an empty field.
    #[must_use]
    pub fn has_empty_field(&self) -> bool {
        self.clear_columns == [""]
    }
}
