//! The catalog of a PostgreSQL or MySQL database. Holds no contents of the application's rows.
//!
//! - `links`: the references between tables, declared or guessed
//! - `vocabulary`: guesses from its name what a table or column holds

pub(crate) mod links;
pub(crate) mod vocabulary;

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::rule_graph::KeyConstraint;
use domicile_api::table_name;

/// The CRD's limit on the columns in `where`, `follow` and `referencedBy`.
pub(crate) const MAX_KEY_COLUMNS: usize = 4;

/// The application's tables and keys in one database.
#[derive(Clone, Debug)]
pub struct Schema {
    /// Sorted by schema and name. Excludes partitions, which the rules of their root table cover.
    pub(crate) tables: Vec<Table>,
    pub(crate) keys: Vec<KeyConstraint>,
    /// The schema or MySQL database of the tables that rules name without one.
    pub(crate) default_schema: String,
    pub(crate) is_mysql: bool,
    /// The statement that makes all tables visible, if the login may not see some.
    pub(crate) missing_grant: Option<String>,
    pub(crate) hides_triggers: bool,
    /// Set in MySQL, whose [version](crate::guards::TargetVersion) has only the address in the URL.
    pub(crate) server_id: Option<String>,
}

impl Schema {
    pub(crate) fn tables_by_oid(&self) -> BTreeMap<u32, &Table> {
        self.tables.iter().map(|table| (table.oid, table)).collect()
    }

    pub(crate) fn find_table(&self, name: &str) -> Option<&Table> {
        let (schema, name) = table_name::split_or(&self.default_schema, name);
        let position = self
            .tables
            .binary_search_by(|t| (&t.schema, &t.bare_name).cmp(&(&schema, &name)));
        self.tables.get(position.ok()?)
    }

    pub(crate) fn sort_tables(&mut self) {
        self.tables
            .sort_by(|a, b| (&a.schema, &a.bare_name).cmp(&(&b.schema, &b.bare_name)));
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub enum TableKind {
    #[default]
    #[serde(rename = "r", alias = "p")]
    Table,
    #[serde(rename = "m")]
    MaterializedView,
    #[serde(rename = "f")]
    Foreign,
}

/// A MySQL trigger. The PostgreSQL coverage scan reads triggers itself.
#[derive(Clone, Debug)]
pub struct Trigger {
    pub name: String,
    /// The names of the tables that it writes to, unless they are unknown.
    pub destinations: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub struct Table {
    pub kind: TableKind,
    pub oid: u32,
    /// The name as a rule writes it.
    #[serde(skip)]
    pub name: String,
    pub schema: String,
    pub bare_name: String,
    pub columns: Vec<Column>,
    pub primary_key: Vec<String>,
    /// The unique keys that have several columns.
    pub composite_keys: Vec<Vec<String>>,
    /// The partitions and inheritance children, at any depth.
    pub descendants: Vec<u32>,
    /// The columns on which a descendant has a foreign key of its own.
    pub descendant_key_columns: Vec<String>,
    /// Whether a deletion fires a trigger or a rewrite rule.
    pub has_delete_trigger: bool,
    #[serde(skip)]
    pub triggers: Vec<Trigger>,
}

impl Table {
    pub fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// Returns whether a column is a unique number or UUID other than the primary key, such as an insurance number.
    pub fn is_alternate_number(&self, column: &Column) -> bool {
        column.unique
            && matches!(column.class(), TypeClass::Number | TypeClass::Uuid)
            && !self.primary_key.contains(&column.name)
    }

    /// Returns the primary key if it has a single column.
    pub fn id_column(&self) -> Option<&Column> {
        match self.primary_key.as_slice() {
            [name] => self.column(name),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Column {
    pub name: String,
    /// The name of the type, or of the base type for a domain. MySQL's types have the name of their
    /// counterpart in PostgreSQL.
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
    pub(crate) fn text(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            type_name: "text".to_owned(),
            ..Self::default()
        }
    }

    /// Returns whether the values are text, bytes or JSON, or arrays or records that may contain those.
    pub(crate) fn holds_text(&self) -> bool {
        const OTHER_TYPES: [&str; 16] = [
            "bit",
            "bool",
            "enum",
            "float",
            "geography",
            "geometry",
            "halfvec",
            "int",
            "interval",
            "money",
            "numeric",
            "point",
            "time",
            "timetz",
            "vector",
            "year",
        ];
        let element = self
            .type_name
            .trim_start_matches('_')
            .trim_end_matches(['2', '4', '8']);
        matches!(
            self.class(),
            TypeClass::Text | TypeClass::Document | TypeClass::Other
        ) && !OTHER_TYPES.contains(&element)
    }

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

    /// Returns whether the column can carry text, bytes, JSON, a date, a location or a network address.
    pub fn can_carry_content(&self) -> bool {
        match (self.class(), self.type_name.as_str()) {
            (TypeClass::Boolean | TypeClass::Uuid, _) => false,
            (TypeClass::Number, _) | (_, "float4" | "float8" | "money") => self.is_profile(),
            _ => true,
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
