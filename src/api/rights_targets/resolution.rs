//! `spec.resolve` of a `RightsWorkflow`: identity resolution, which finds the identifiers that the
//! targets need from one that the data subject knows.

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::Comparison;
use crate::schema::where_schema;
use crate::table_name;

/// A query that finds a data subject's account, and returns further identifiers from it.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Resolution {
    /// Name of the target to query: a PostgreSQL or MySQL target, or a Webhook target with `resolveURL`.
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub target: String,

    /// Name of the table that lists the accounts, such as `customer` or `shop.customer`. Required for a PostgreSQL or MySQL target, and
    /// must be unset for a Webhook target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 140), regex(pattern = table_name::TABLE))]
    pub table: Option<String>,

    /// Map from column name to the identifier to search by, such as `{email: email}`. For a Webhook target, the keys are the field names
    /// that the service receives.
    #[serde(rename = "where")]
    #[schemars(schema_with = "where_schema")]
    pub columns: BTreeMap<String, String>,

    /// Comparison modes for the columns in `where`, as in an erasure rule. Use `CaseInsensitive` for email addresses. Must be unset for a Webhook
    /// target.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["column".into()]))]
    pub compare: Vec<Comparison>,

    /// Map from identifier name to the column that holds its value, such as `{customerId: id}`. For a Webhook target, the values are the
    /// field names that the service returns. Privacy requests may omit these identifiers.
    #[schemars(schema_with = "yields_schema")]
    pub yields: BTreeMap<String, String>,

    /// Columns of `table` that staff see when they select among matching accounts, such as `[name, last_login]`. The values are cut
    /// to 100 characters, and are never used as identifiers. Must be unset for a Webhook target.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 4),
        inner(length(min = 1, max = 64), regex(pattern = table_name::COLUMN))
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub display_columns: Vec<String>,

    /// What happens if the lookup finds no account, which can mean that the account has another address. With `Proceed`, or if unset, the
    /// rules that search by the address run without an account. With `Review`, the request waits for staff. Opt-outs wait only for the
    /// purpose `processing`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_no_account: Option<NoAccountAction>,
}

/// Handling of a request whose lookup finds no account.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NoAccountAction {
    /// The request continues without an account.
    Proceed,
    /// The request waits for staff.
    Review,
}

fn yields_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "minProperties": 1,
        "maxProperties": 8,
        "additionalProperties": {
            "type": "string", "minLength": 1, "maxLength": 64, "pattern": table_name::COLUMN
        }
    })
}
