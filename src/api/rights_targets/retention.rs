//! Rules for rows that a legal exception exempts from erasure.

use std::collections::BTreeMap;

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::{Comparison, TableErasure};
use crate::schema::{follow_schema, only_schema, where_schema};
use crate::{table_name, text};

/// A rule that selects a data subject's rows that are exported but not erased.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RetainRule {
    /// Name of the table, written as in an erasure rule.
    #[schemars(length(min = 1, max = 140), regex(pattern = table_name::TABLE))]
    pub table: String,

    /// Map from column name to identifier name, such as `{customer_id: customerId}`. At least one of `where` and `follow` is required.
    #[serde(rename = "where", default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "where_schema")]
    pub columns: BTreeMap<String, String>,

    /// Comparison modes for the columns in `where`, as in an erasure rule.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["column".into()]))]
    pub compare: Vec<Comparison>,

    /// Map from column name to a constant value. The rule selects only rows that have all these values.
    #[serde(
        default,
        deserialize_with = "text::int_or_string_map",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    #[schemars(schema_with = "only_schema")]
    pub only: BTreeMap<String, String>,

    /// Selects the child rows of retained rows, as in `{invoice_id: invoice}`. The parent table must also be listed in `retain`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "follow_schema")]
    pub follow: BTreeMap<String, String>,

    /// Legal basis for keeping the rows, such as `Civ. Code 1798.105(d)(8)`. It appears in the evidence and in the response to the data
    /// subject. Do not include personal data.
    #[schemars(length(min = 1, max = 200))]
    pub basis: String,
}

impl RetainRule {
    /// Returns a table rule that selects the same rows. It is for reading only: executed as an
    /// erasure, it would delete them.
    #[must_use]
    pub fn to_table_rule(&self) -> TableErasure {
        TableErasure {
            table: self.table.clone(),
            columns: self.columns.clone(),
            compare: self.compare.clone(),
            only: self.only.clone(),
            follow: self.follow.clone(),
            ..TableErasure::default()
        }
    }
}
