//! Settings and erasure rules for SQL databases: PostgreSQL and MySQL. A rule selects a data
//! subject's rows and specifies how they are erased.

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    ContentScan, DataMapEntry, OptOutRule, RetainRule, RulesSource, SecretSource, empty_fields,
};
use crate::authentication::AwsIam;
use crate::region::NameRef;
use crate::schema::{clear_with_schema, follow_schema, only_schema, where_schema};
use crate::{table_name, text};

const ONE_SOURCE_RULE: &str = "has(self.rulesFrom) ? !(has(self.erase) || has(self.optOut) || has(self.retain) || has(self.dataMap)) : has(self.erase)";
const ONE_SOURCE_MESSAGE: &str = "set either erase or rulesFrom: with rulesFrom, move erase, optOut, retain and dataMap into its file";

/// A rule that selects a data subject's rows in one table and defines how they are erased.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.where) || has(self.follow) || has(self.referencedBy)").message(Message::Expression("'the rule for table ' + self.table + ' would match every row: set where, follow or referencedBy to select the rows of one data subject'".into())),
    // A lookup in a map has a lower estimated cost than one in a list. `clearColumns` is a set.
    validation = Rule::new("!has(self.clearWith) || (has(self.clearColumns) && size(self.clearColumns.filter(c, c in self.clearWith)) == size(self.clearWith))").message(Message::Expression("'table ' + self.table + ' has a column in clearWith that is not listed in clearColumns: add it to clearColumns'".into())),
    validation = Rule::new("!has(self.compare) || (has(self.where) && self.compare.all(c, c.column in self.where))").message(Message::Expression("'table ' + self.table + ' has a column in compare that is not listed in where: correct the name, or add it to where'".into()))
)]
pub struct TableErasure {
    /// Name of the table, qualified with its schema or database unless that is the default: `orders` or `shop.orders`. Names are
    /// case-sensitive. Double-quote a name that contains a dot or a quote, as in `shop."eu.orders"`. In PostgreSQL, `*` in an unquoted
    /// schema name matches any text, so `tenant_*.orders` applies to every tenant's schema.
    #[schemars(length(min = 1, max = 140), regex(pattern = table_name::TABLE))]
    pub table: String,

    /// Map from column name to identifier name, such as `{customer_id: customerId}`. The rule selects the rows in which every listed column
    /// equals the data subject's identifier. At least one of `where`, `follow` and `referencedBy` is required.
    #[serde(rename = "where", default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "where_schema")]
    #[x_kube(validation = Rule::new("self.all(c, c.matches('^[^[:cntrl:]]{1,64}$'))").message("a column name must have 1 to 64 characters and no control characters"))]
    pub columns: BTreeMap<String, String>,

    /// Comparison modes for the columns in `where`. A column that is not listed uses the mode `Text`. That mode trims whitespace from the
    /// identifier, treats equivalent Unicode forms (NFC and NFD) as equal, and compares numbers and UUIDs by value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["column".into()]))]
    pub compare: Vec<Comparison>,

    /// Map from column name to a constant value. The rule selects only rows that have all these values. Use it for polymorphic tables whose
    /// ID column refers to several entity types, as in `{item_type: User}`.
    #[serde(
        default,
        deserialize_with = "text::int_or_string_map",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    #[schemars(schema_with = "only_schema")]
    #[x_kube(validation = Rule::new("self.all(c, c.matches('^[^[:cntrl:]]{1,64}$'))").message("a column name must have 1 to 64 characters and no control characters"))]
    pub only: BTreeMap<String, String>,

    /// Selects the child rows of a data subject's rows in a parent table. Each entry maps a column of this rule's table to the parent table
    /// that the column references. For example, in a rule for `ticket`, `{booking_id: booking}` selects the tickets that belong to the data
    /// subject's bookings. The parent table must also be listed in `erase`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "follow_schema")]
    pub follow: BTreeMap<String, String>,

    /// Selects rows that a data subject's rows in another table point to. Each entry maps a foreign key column to the table that contains
    /// the column. For example, in a rule for `address`, `{address_id: customer}` selects the address that `customer.address_id` points to.
    /// The other table (`customer`) must also be listed in `erase`. Without a foreign key, set `parentKey`. A selected row is not erased
    /// while another data subject's row still points to it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "follow_schema")]
    pub referenced_by: BTreeMap<String, String>,

    /// Whether a row counts as shared only while another data subject refers to it from the table in `referencedBy`. For example, a paper is
    /// anonymized with its last author, although reviews refer to it. Requires `clearColumns`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignore_other_references: bool,

    /// Column of the parent table whose values the column in `follow` or `referencedBy` holds, if no foreign key declares that. It must have a
    /// unique index, of its own or with `keyScope`. For `follow`, it defaults to the primary key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64), regex(pattern = table_name::COLUMN))]
    pub parent_key: Option<String>,

    /// Columns within which `parentKey` is unique, such as `tenant_id`. Both tables must have them, and `follow` compares them too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 3), inner(length(min = 1, max = 64), regex(pattern = table_name::COLUMN)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub key_scope: Vec<String>,

    /// Text around the parent's key in the only column of `follow`, as in `gid://shop/User/{key}`. A final `/*` matches any path or none, and must
    /// have the first `/` after the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 5, max = 200),
        regex(pattern = r"^[^{}*[:cntrl:]]*[{]key[}]([^{}*[:cntrl:]]*|[^{}*/[:cntrl:]]*/[*])$")
    )]
    pub key_pattern: Option<String>,

    /// Field to compare, if the only column in `where` or `follow` holds JSON. Dots separate nested fields, as in `customer.id`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 200),
        regex(pattern = r"^[A-Za-z_][A-Za-z0-9_-]*(\.[A-Za-z_][A-Za-z0-9_-]*)*$")
    )]
    pub json_path: Option<String>,

    /// Columns to set to NULL instead of deleting the selected rows. Use this for rows that must be retained, such as orders kept for tax
    /// purposes. If unset, the rows are deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 64),
        inner(
            length(min = 1, max = 64),
            regex(pattern = table_name::COLUMN)
        )
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub clear_columns: Vec<String>,

    /// Replacement values for columns in `clearColumns` that cannot be NULL, such as `{name: erased}`. For unique columns, the placeholder
    /// `{random}` generates a different value for each row, as in `{email: "erased-{random}"}`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "clear_with_schema")]
    pub clear_with: BTreeMap<String, String>,
}

impl TableErasure {
    /// Returns whether the rule selects rows only by comparing whole columns with identifiers.
    #[must_use]
    pub fn is_plain_search(&self) -> bool {
        !self.columns.is_empty()
            && self.json_path.is_none()
            && self.joined_tables().next().is_none()
    }

    /// Returns the tables that `follow` and `referencedBy` name.
    pub fn joined_tables(&self) -> impl Iterator<Item = &String> {
        self.follow.values().chain(self.referenced_by.values())
    }

    /// Returns whether the rule compares only a part of its column's value.
    #[must_use]
    pub fn has_embedded_key(&self) -> bool {
        self.json_path.is_some() || self.key_pattern.is_some()
    }

    /// Returns the table and the column of `parentKey`.
    #[must_use]
    pub fn parent_column(&self) -> Option<(&String, &String)> {
        Some((
            self.follow.values().next().unwrap_or(&self.table),
            self.parent_key.as_ref()?,
        ))
    }

    /// Returns whether the rule is restricted to one data subject's rows. An unrestricted rule
    /// would match every row.
    #[must_use]
    pub fn selects_rows(&self) -> bool {
        !self.columns.is_empty() || self.joined_tables().next().is_some()
    }
}

/// Comparison mode for one column in `where`.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.countryCode) || self.like == 'Telephone'").message("countryCode applies only to the comparison mode Telephone: remove countryCode, or set 'like' to Telephone"))]
pub struct Comparison {
    /// Name of the column, which must be listed in `where`.
    #[schemars(
        length(min = 1, max = 64),
        regex(pattern = table_name::COLUMN)
    )]
    pub column: String,

    /// How the column is compared with the identifier. `Exact` compares character by character. `Text` trims whitespace from the identifier
    /// and treats equivalent Unicode forms (NFC and NFD) as equal. `CaseInsensitive` (or `AnyCase`), for email addresses, works like `Text`
    /// but also ignores letter case and trims the column value. `Code`, for customer or card numbers, works like `CaseInsensitive` but also
    /// ignores spaces and hyphens within the value. `Telephone` compares only the digits of phone numbers.
    pub like: ComparisonMode,

    /// Country calling code to assume for phone numbers in national format. For example, with `"49"`, 0151 234 matches +49 151 234. Only
    /// for the mode `Telephone`. If unset, a number in national format does not match one in international format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 3), regex(pattern = r"^[1-9][0-9]{0,2}$"))]
    pub country_code: Option<String>,
}

/// How a column is compared with an identifier.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[schemars(transform = crate::schema::with_aliases(&["CaseInsensitive"]))]
pub enum ComparisonMode {
    /// Compares character by character.
    Exact,
    /// Ignores whitespace around the identifier and the Unicode normalization form. This is the default.
    #[default]
    Text,
    /// Like `Text`, and also ignores letter case and whitespace around the column value. For email addresses and usernames.
    #[serde(alias = "CaseInsensitive")]
    AnyCase,
    /// Like `AnyCase`, and also ignores inner spaces and hyphens. For customer, contract and card numbers.
    Code,
    /// Compares only the digits, with or without the country code. For phone numbers.
    Telephone,
}

/// Writes the name that the manual uses.
impl std::fmt::Display for ComparisonMode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AnyCase => f.write_str("CaseInsensitive"),
            other => write!(f, "{other:?}"),
        }
    }
}

/// A PostgreSQL target. Rows are erased from all tables at once, and the erasure is complete when no query finds them on the primary or the
/// standbys.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.storeRef) != has(self.urlFrom)").message("exactly one of storeRef and urlFrom must be set: use storeRef for a PrivacyDataStore in this namespace, or urlFrom for any other PostgreSQL database"))]
#[x_kube(
    validation = Rule::new("has(self.urlFrom) || (!has(self.caFrom) && !has(self.awsIam))").message("caFrom and awsIam apply only with urlFrom: remove them, because Domicile manages the credentials for a store")
)]
#[x_kube(validation = Rule::new(ONE_SOURCE_RULE).message(ONE_SOURCE_MESSAGE))]
pub struct PostgreSqlTarget {
    /// Reference to the PrivacyDataStore, in the same namespace, to erase from. The target's regions are taken from the store, and Domicile
    /// manages the credentials. Set either `storeRef` or `urlFrom`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_ref: Option<NameRef>,

    /// Reference to the Secret that holds the connection URL (`postgresql://USER:PASSWORD@HOST/DATABASE`) of a PostgreSQL database that is
    /// not a PrivacyDataStore. Set either `storeRef` or `urlFrom`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url_from: Option<SecretSource>,

    /// Reference to the Secret that holds the PEM-encoded CA certificate for verifying the server. Defaults to the key `ca.crt` of the
    /// Secret in `urlFrom`, or to the public root CAs if there is no such key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// IAM database authentication for Amazon RDS and Aurora. The URL must then have a user and no password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aws_iam: Option<AwsIam>,

    /// Rules that select a data subject's rows. List every table that holds personal data, including tables that are linked by foreign
    /// keys. Required unless `rulesFrom` is set.
    #[serde(
        default,
        deserialize_with = "empty_fields::deserialize_rules",
        skip_serializing_if = "Vec::is_empty"
    )]
    #[schemars(length(min = 1, max = 64))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub erase: Vec<TableErasure>,

    /// Rules that record an opt-out in a data subject's rows. If unset, opt-outs skip this target.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub opt_out: Vec<OptOutRule>,

    /// Rules for rows that a legal exception exempts from erasure, such as invoices. Access requests export these rows, and the evidence of
    /// an erasure names their tables and the legal basis.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub retain: Vec<RetainRule>,

    /// Statements about the tables, columns and foreign keys that the rules do not erase. Anything that is neither covered by a rule nor
    /// declared here is an omission, for which requests wait. `kubectl domicile discover --update` drafts the list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub data_map: Option<Vec<DataMapEntry>>,

    /// YAML file that holds `erase`, `optOut`, `retain` and `dataMap` instead of this object, with room for 2,048 erasure rules. While the
    /// file is missing or invalid, the last valid rules stay in force.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rules_from: Option<RulesSource>,

    /// Enables the content scan, which reads all tables to verify the rules and past erasures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_scan: Option<ContentScan>,
}

/// A MySQL or MariaDB target. Rows are erased in one transaction, in foreign key order.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(ONE_SOURCE_RULE).message(ONE_SOURCE_MESSAGE))]
pub struct MySqlTarget {
    /// Reference to the Secret that holds the connection URL: `mysql://USER:PASSWORD@HOST/DATABASE`.
    pub url_from: SecretSource,

    /// Reference to the Secret that holds the PEM-encoded CA certificate for verifying the server. If unset, the public root CAs are
    /// trusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// IAM database authentication for Amazon RDS and Aurora. The URL must then have a user and no password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aws_iam: Option<AwsIam>,

    /// Rules that select a data subject's rows. List every table that holds personal data, including tables that are linked by foreign
    /// keys. Required unless `rulesFrom` is set.
    #[serde(
        default,
        deserialize_with = "empty_fields::deserialize_rules",
        skip_serializing_if = "Vec::is_empty"
    )]
    #[schemars(length(min = 1, max = 64))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub erase: Vec<TableErasure>,

    /// Rules that record an opt-out in a data subject's rows. If unset, opt-outs skip this target.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub opt_out: Vec<OptOutRule>,

    /// Rules for rows that a legal exception exempts from erasure, such as invoices. Access requests export these rows, and the evidence of
    /// an erasure names their tables and the legal basis.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub retain: Vec<RetainRule>,

    /// Statements about the tables, columns and foreign keys that the rules do not erase. Anything that is neither covered by a rule nor
    /// declared here is an omission, for which requests wait. `kubectl domicile discover --update` drafts the list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub data_map: Option<Vec<DataMapEntry>>,

    /// YAML file that holds `erase`, `optOut`, `retain` and `dataMap` instead of this object, with room for 2,048 erasure rules. While the
    /// file is missing or invalid, the last valid rules stay in force.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rules_from: Option<RulesSource>,

    /// Enables the content scan, which reads all tables to verify the rules and past erasures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_scan: Option<ContentScan>,
}
