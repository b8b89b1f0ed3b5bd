//! The catalog data from which rules are drafted. Holds no contents of the application's rows.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::rule_graph::KeyConstraint;
use domicile_api::table_name;

/// The application's tables and keys in one database.
#[derive(Clone, Debug)]
pub struct Schema {
    /// Sorted by name. Excludes partitions, which the rules of their root table cover.
    pub(crate) tables: Vec<Table>,
    pub(crate) keys: Vec<KeyConstraint>,
}

impl Schema {
    pub(super) fn tables_by_oid(&self) -> BTreeMap<u32, &Table> {
        self.tables.iter().map(|table| (table.oid, table)).collect()
    }

    pub(super) fn find_table(&self, name: &str) -> Option<&Table> {
        let (schema, name) = table_name::split_or("public", name);
        let mut tables = self.tables.iter();
        tables.find(|table| table.bare_name == name && table.schema == schema)
    }
}

#[derive(Clone, Debug, Deserialize)]
pub struct Table {
    pub oid: u32,
    /// The name as a rule writes it.
    #[serde(skip)]
    pub name: String,
    pub schema: String,
    pub bare_name: String,
    pub columns: Vec<Column>,
    pub primary_key: Vec<String>,
    /// The partitions and inheritance children, at any depth.
    pub descendants: Vec<u32>,
    /// The columns on which a descendant has a foreign key of its own.
    pub descendant_key_columns: Vec<String>,
    /// Whether a deletion fires a trigger or a rewrite rule.
    pub has_delete_trigger: bool,
}

impl Table {
    pub fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// Returns the primary key if it has a single column.
    pub fn id_column(&self) -> Option<&Column> {
        match self.primary_key.as_slice() {
            [name] => self.column(name),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Column {
    pub name: String,
    /// The name of the type, or of the base type for a domain.
    pub type_name: String,
    pub max_length: Option<usize>,
    pub not_null: bool,
    pub generated: bool,
    /// Whether a constraint or a partition bound may reject a replacement value.
    pub restricts_values: bool,
    /// Whether a constraint other than `NOT NULL`, or a partition bound, may reject NULL.
    pub restricts_null: bool,
    pub in_unique_index: bool,
    /// Whether the column is unique by itself, in all rows.
    pub unique: bool,
}

/// A group of types whose values can be compared with each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TypeClass {
    Number,
    Uuid,
    Text,
    Document,
    Network,
    Time,
    Boolean,
    Other,
}

impl Column {
    pub fn class(&self) -> TypeClass {
        match self.type_name.as_str() {
            "int2" | "int4" | "int8" | "numeric" => TypeClass::Number,
            "uuid" => TypeClass::Uuid,
            "text" | "varchar" | "bpchar" | "citext" => TypeClass::Text,
            "json" | "jsonb" | "hstore" | "xml" => TypeClass::Document,
            "inet" | "macaddr" => TypeClass::Network,
            "date" | "timestamp" | "timestamptz" => TypeClass::Time,
            "bool" => TypeClass::Boolean,
            _ => TypeClass::Other,
        }
    }

    /// Returns whether `where` can compare the column with an identifier.
    pub fn is_matchable(&self) -> bool {
        matches!(
            self.class(),
            TypeClass::Number | TypeClass::Uuid | TypeClass::Text
        )
    }
}

/// Returns whether the CRD allows a table or column name.
pub fn is_valid_name(name: &str) -> bool {
    !name.contains(|c: char| c.is_control() || ('\u{FFFD}'..='\u{FFFF}').contains(&c))
}
