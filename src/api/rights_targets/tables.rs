//! Targets with tables: which rows are a person's, and what becomes of them.
//!
//! Owns the types and their schemas.

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::SecretSource;
use crate::region::NameRef;
use crate::schema::{clear_with_schema, follow_schema, only_schema, where_schema};
use crate::{table_name, text};

/// Which rows of a table are a person's.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.where) || has(self.follow) || has(self.referencedBy)").message(Message::Expression("'table ' + self.table + ' needs where, follow or referencedBy, since every row would match without: say by which columns rows are a person\\'s'".into())),
    validation = Rule::new("!has(self.clearWith) || (has(self.clearColumns) && self.clearWith.all(c, c in self.clearColumns))").message(Message::Expression("'table ' + self.table + ' has a column in clearWith that clearColumns doesn\\'t list: add it there'".into())),
    validation = Rule::new("!has(self.compare) || (has(self.where) && self.compare.all(c, c.column in self.where))").message(Message::Expression("'table ' + self.table + ' has a column in compare that where doesn\\'t list: correct its name, or add it to where'".into()))
)]
pub struct TableErasure {
    /// Name of the table, with its schema or database if that isn't the default: orders, or shop.orders. It is
    /// taken literally, upper and lower case included. A name with a dot or a quote in it stands in double quotes:
    /// 'shop."eu.orders"'. In PostgreSQL, * in an unquoted schema name matches any text, so that tenant_*.orders
    /// applies to every tenant's schema.
    #[schemars(length(min = 1, max = 140), regex(pattern = table_name::TABLE))]
    pub table: String,

    /// Column to identifier: the rows in which every column given equals the person's identifier. Give at least
    /// one, or follow, or every row would match.
    #[serde(rename = "where", default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "where_schema")]
    #[x_kube(validation = Rule::new("self.all(c, c.matches('^[^[:cntrl:]]{1,64}$'))").message("a column's name has 1 to 64 characters"))]
    pub columns: BTreeMap<String, String>,

    /// How columns of where are compared. Absent: with the identifier as it is written, without spaces around it, and in
    /// either Unicode form; numbers and UUIDs by their value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["column".into()]))]
    pub compare: Vec<Comparison>,

    /// Column to value: only rows that have it there. Where a table has numbers of several kinds of things, this says which kind
    /// people are: {item_type: User}.
    #[serde(
        default,
        deserialize_with = "text::each",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    #[schemars(schema_with = "only_schema")]
    #[x_kube(validation = Rule::new("self.all(c, c.matches('^[^[:cntrl:]]{1,64}$'))").message("a column's name has 1 to 64 characters"))]
    pub only: BTreeMap<String, String>,

    /// Column to table: rows that belong to a person's rows of another table, such as the tickets of their bookings:
    /// {booking_id: booking}. That table must be listed, too, and the column must refer to it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "follow_schema")]
    pub follow: BTreeMap<String, String>,

    /// Column to table: the rows that the data subject's rows of another table refer to, such as a customer's address:
    /// {address_id: customer}. The column belongs to that table, which must be listed and have a foreign key to this one. A row
    /// is kept while a row of another data subject refers to it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "follow_schema")]
    pub referenced_by: BTreeMap<String, String>,

    /// Columns to set to NULL instead of deleting the rows, where the rows must be kept, such as orders for the
    /// tax office. Absent: the rows are deleted.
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

    /// What to write into columns of clearColumns instead of NULL, where they may not be NULL: {name: erased}. Where values
    /// may not be the same twice, {random} stands for another text in every row: {email: "erased-{random}"}.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "clear_with_schema")]
    pub clear_with: BTreeMap<String, String>,
}

impl TableErasure {
    /// The tables that `follow` and `referencedBy` name.
    pub fn joined_tables(&self) -> impl Iterator<Item = &String> {
        self.follow.values().chain(self.referenced_by.values())
    }

    /// Whether the rule restricts its rows to a data subject's. A rule that does not would match every row.
    #[must_use]
    pub fn selects_rows(&self) -> bool {
        !self.columns.is_empty() || self.joined_tables().next().is_some()
    }
}

/// How a column is compared with an identifier.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.countryCode) || self.like == 'Telephone'").message("countryCode is for columns that are compared as Telephone: remove it, or correct like"))]
pub struct Comparison {
    /// A column of where.
    #[schemars(
        length(min = 1, max = 64),
        regex(pattern = table_name::COLUMN)
    )]
    pub column: String,

    /// What its values are.
    pub like: Likeness,

    /// The country whose numbers are written without one, such as "49": then 0151 234 is +49 151 234. Absent: only numbers with
    /// their country are compared with such.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 3), regex(pattern = r"^[1-9][0-9]{0,2}$"))]
    pub country_code: Option<String>,
}

/// When two texts are the same.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Likeness {
    /// Character by character.
    Exact,
    /// Whatever spaces are around the identifier, and whatever Unicode form it has. What holds where nothing is said.
    #[default]
    Text,
    /// As Text, and whatever the case of its letters and the spaces around what the column has: e-mail addresses, user names.
    AnyCase,
    /// As AnyCase, and whatever spaces and hyphens are in it: numbers of customers, contracts, cards.
    Code,
    /// By its digits, with or without the country: telephone numbers.
    Telephone,
}

/// Erasure from PostgreSQL: rows by key, those of all tables at once; done when no query finds them on the primary and
/// on the standbys.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.storeRef) != has(self.urlFrom)").message("say where the database is in one way: storeRef for a PrivacyDataStore of this namespace, or urlFrom for any other PostgreSQL"))]
pub struct PostgreSqlTarget {
    /// A PrivacyDataStore in the same namespace. The target's regions follow from it, and credentials are
    /// Domicile's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_ref: Option<NameRef>,

    /// Connection URL (postgresql://USER:PASSWORD@HOST/DATABASE) of a PostgreSQL that isn't a PrivacyDataStore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url_from: Option<SecretSource>,

    /// What is a person's. Where tables refer to each other, name each that holds personal data.
    #[schemars(length(min = 1, max = 64))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub erase: Vec<TableErasure>,
}

/// Erasure from MySQL or MariaDB: rows by key, tables in the order of their foreign keys, in one transaction.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MySqlTarget {
    /// Connection URL: mysql://USER:PASSWORD@HOST/DATABASE.
    pub url_from: SecretSource,

    /// Certificate authority (PEM) of the server. Absent: the public ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// What is a person's. Where tables refer to each other, name each that holds personal data.
    #[schemars(length(min = 1, max = 64))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub erase: Vec<TableErasure>,
}
