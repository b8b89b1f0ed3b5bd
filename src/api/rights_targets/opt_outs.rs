//! The purposes that a data subject can opt out of, and the rules that apply an opt-out in a SQL
//! database.

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Comparison, TableErasure};
use crate::schema::{only_schema, where_schema};
use crate::{table_name, text};

/// A use of personal data that a data subject can opt out of.
#[derive(
    JsonSchema, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum OptOutPurpose {
    /// Sale of personal data.
    Sale,
    /// Targeted advertising, including sharing for cross-context behavioral advertising.
    Advertising,
    /// Profiling for decisions with legal or similarly significant effects.
    Profiling,
    /// Use and disclosure of sensitive personal information (California's request to limit).
    Sensitive,
    /// Direct marketing.
    Marketing,
    /// Processing in general (an objection or a restriction under the GDPR).
    Processing,
}

impl OptOutPurpose {
    /// All purposes.
    pub const ALL: [Self; 6] = [
        Self::Sale,
        Self::Advertising,
        Self::Profiling,
        Self::Sensitive,
        Self::Marketing,
        Self::Processing,
    ];

    /// The purposes of an opt-out that names none.
    pub const DEFAULT: [Self; 2] = [Self::Sale, Self::Advertising];

    /// Returns the name of the purpose in manifests, the requests API and the ledger.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Sale => "sale",
            Self::Advertising => "advertising",
            Self::Profiling => "profiling",
            Self::Sensitive => "sensitive",
            Self::Marketing => "marketing",
            Self::Processing => "processing",
        }
    }

    /// Returns the purpose with this name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|p| p.as_str() == name)
    }
}

/// A rule that records an opt-out in a data subject's rows of one table.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OptOutRule {
    /// The rule applies to an opt-out that has at least one of these purposes.
    #[schemars(length(min = 1, max = 6))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub purposes: Vec<OptOutPurpose>,

    /// Name of the table, written as in an erasure rule.
    #[schemars(length(min = 1, max = 140), regex(pattern = table_name::TABLE))]
    pub table: String,

    /// Map from column name to identifier name, such as `{id: customerId}`. The rule selects the rows in which every listed column equals
    /// the data subject's identifier.
    #[serde(rename = "where")]
    #[schemars(schema_with = "where_schema")]
    pub columns: BTreeMap<String, String>,

    /// Comparison modes for the columns in `where`. A column that is not listed is compared at least as leniently as in the table's erasure
    /// rules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["column".into()]))]
    pub compare: Vec<Comparison>,

    /// Map from column name to the constant value that the rule writes, such as `{do_not_sell: "true"}`. It must not include a column by
    /// which any rule, or `spec.resolve`, selects rows.
    #[serde(deserialize_with = "text::int_or_string_map")]
    #[schemars(schema_with = "only_schema")]
    pub set: BTreeMap<String, String>,
}

impl OptOutRule {
    /// Returns the table rule that writes the same values to the same rows.
    #[must_use]
    pub fn to_table_rule(&self) -> TableErasure {
        TableErasure {
            table: self.table.clone(),
            columns: self.columns.clone(),
            compare: self.compare.clone(),
            clear_columns: self.set.keys().cloned().collect(),
            clear_with: self.set.clone(),
            ..TableErasure::default()
        }
    }
}
