//! Builds the `information_schema` queries for the MySQL tables that the connector erases from, and
//! parses their results into a `Catalog` of tables, columns and keys.
//!
//! The catalog is reread for every erasure and every probe (the read that verifies it), because a
//! table can be dropped or replaced by a view at any time. An object that is invisible to the user
//! must not be assumed not to exist.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use mysql_async::Value;

use super::columns::ColumnType;
use crate::rule_graph::{KeyConstraint, OnDelete};
use domicile_api::table_name;

/// The definition of one table or view.
#[derive(Clone, Debug, Default)]
pub struct TableInfo {
    /// The ID by which a [`KeyConstraint`] refers to this table. It is valid only within one
    /// [`Catalog`].
    pub id: u32,
    /// `BASE TABLE`, `VIEW` or `SYSTEM VERSIONED`.
    pub table_type: String,
    /// The storage engine.
    pub engine: String,
    pub columns: HashMap<String, ColumnInfo>,
}

/// The definition of one column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnInfo {
    pub kind: ColumnType,
    /// The full SQL type, such as `varchar(10)`.
    pub type_name: String,
    /// The maximum length in characters, for string types.
    pub max_length: Option<usize>,
    pub nullable: bool,
    pub generated: bool,
    pub in_primary_key: bool,
    /// Whether the column is the first column of an index other than a full-text index.
    pub indexed: bool,
    /// The columns of each unique index that has this one.
    pub unique_keys: Vec<Vec<String>>,
}

impl ColumnInfo {
    /// Returns the labels of an `ENUM` column, parsed from a type such as `enum('a','it''s')`.
    #[must_use]
    pub fn enum_labels(&self) -> Option<Vec<String>> {
        let mut characters = self.type_name.strip_prefix("enum('")?.chars().peekable();
        let (mut labels, mut label) = (Vec::new(), String::new());
        while let Some(character) = characters.next() {
            match character {
                '\'' if characters.next_if_eq(&'\'').is_some() => label.push('\''),
                '\'' => {
                    labels.push(std::mem::take(&mut label));
                    // Skips the comma and the next opening quote.
                    characters.find(|next| *next == '\'');
                }
                '\\' => label.extend(characters.next()),
                other => label.push(other),
            }
        }
        Some(labels)
    }
}

/// A database name and a table name.
pub type QualifiedName = (String, String);

/// A snapshot of the definitions of a set of tables.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    pub tables: BTreeMap<QualifiedName, TableInfo>,
    /// The primary keys of `tables`, and the foreign keys of all tables in their databases.
    pub keys: Vec<KeyConstraint>,
}

const MAX_TABLE_BRANCHES: usize = 64;
const TABLES_SQL: &str =
    "SELECT TABLE_SCHEMA, TABLE_NAME, TABLE_TYPE, ENGINE FROM information_schema.TABLES";
const COLUMNS_SQL: &str = "SELECT TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME, DATA_TYPE, COLUMN_TYPE, CHARACTER_SET_NAME, COLLATION_NAME, \
     NUMERIC_PRECISION, NUMERIC_SCALE, CHARACTER_MAXIMUM_LENGTH, IS_NULLABLE, COLUMN_KEY, GENERATION_EXPRESSION, EXTRA \
     FROM information_schema.COLUMNS";
const KEYS_SQL: &str = "SELECT TABLE_SCHEMA, TABLE_NAME, CONSTRAINT_NAME, ORDINAL_POSITION, COLUMN_NAME, REFERENCED_TABLE_SCHEMA, \
     REFERENCED_TABLE_NAME, REFERENCED_COLUMN_NAME FROM information_schema.KEY_COLUMN_USAGE";
/// `COLUMN_KEY` does not show whether a primary key column leads an index, because it may be a
/// later column of the key.
const INDEXES_SQL: &str = "SELECT TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME, SEQ_IN_INDEX, INDEX_TYPE, NON_UNIQUE, INDEX_NAME \
     FROM information_schema.STATISTICS";

/// Lists the columns of all foreign keys in a database, in the format of [`KEYS_SQL`].
pub const FOREIGN_KEYS_SQL: &str = "SELECT TABLE_SCHEMA, TABLE_NAME, CONSTRAINT_NAME, ORDINAL_POSITION, COLUMN_NAME, \
     REFERENCED_TABLE_SCHEMA, REFERENCED_TABLE_NAME, REFERENCED_COLUMN_NAME FROM information_schema.KEY_COLUMN_USAGE \
     WHERE TABLE_SCHEMA = ? AND REFERENCED_TABLE_NAME IS NOT NULL";
/// Lists the `ON DELETE` actions of all foreign keys in a database.
pub const DELETE_RULES_SQL: &str = "SELECT CONSTRAINT_SCHEMA, TABLE_NAME, CONSTRAINT_NAME, DELETE_RULE \
     FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE CONSTRAINT_SCHEMA = ?";

/// The results of [`FOREIGN_KEYS_SQL`] and [`DELETE_RULES_SQL`].
#[derive(Debug, Default)]
pub struct ForeignKeyRows {
    /// One row for each column of a key.
    pub columns: Vec<Vec<Value>>,
    /// One row for each key.
    pub delete_rules: Vec<Vec<Value>>,
}

/// The results of the [`catalog_queries`], in the order of the queries.
#[derive(Clone, Copy, Debug, Default)]
pub struct CatalogRows<'a> {
    pub tables: &'a [Vec<Value>],
    pub columns: &'a [Vec<Value>],
    pub keys: &'a [Vec<Value>],
    pub indexes: &'a [Vec<Value>],
}

/// Returns the four catalog queries for all tables of one database, whose name is their parameter.
#[must_use]
pub fn database_queries() -> [String; 4] {
    [
        (TABLES_SQL, ""),
        (COLUMNS_SQL, " ORDER BY ORDINAL_POSITION"),
        (KEYS_SQL, ""),
        (INDEXES_SQL, ""),
    ]
    .map(|(query, order)| format!("{query} WHERE TABLE_SCHEMA = ?{order}"))
}

/// Returns the four catalog queries for the named tables, and the parameters that each of them
/// takes.
///
/// Each table has its own `UNION ALL` branch, so that the server opens only that table. For many
/// tables, it is faster to read their whole databases.
#[must_use]
pub fn catalog_queries(names: &[QualifiedName]) -> ([String; 4], Vec<Value>) {
    let databases = BTreeSet::from_iter(names.iter().map(|(database, _)| database));
    let (filter, branches, parameters) = match names.len() > MAX_TABLE_BRANCHES {
        true => ("", databases.len(), Vec::from_iter(databases)),
        false => (
            " AND TABLE_NAME = ?",
            names.len(),
            names
                .iter()
                .flat_map(|(database, table)| [database, table])
                .collect(),
        ),
    };
    let queries = [TABLES_SQL, COLUMNS_SQL, KEYS_SQL, INDEXES_SQL].map(|query| {
        vec![format!("{query} WHERE TABLE_SCHEMA = ?{filter}"); branches].join(" UNION ALL ")
    });
    (queries, parameters.into_iter().map(Value::from).collect())
}

impl Catalog {
    /// Builds the catalog from the query results. Table names are compared again, because the
    /// server may have ignored their case.
    #[must_use]
    pub fn new(
        names: &[QualifiedName],
        rows: CatalogRows<'_>,
        foreign_keys: &ForeignKeyRows,
        database: &str,
    ) -> Self {
        let CatalogRows {
            tables,
            columns,
            keys,
            indexes,
        } = rows;
        let mut catalog = Self::default();
        let mut table_ids: HashMap<QualifiedName, u32> = HashMap::new();
        let mut table_id = |name: QualifiedName| {
            let next = u32::try_from(table_ids.len()).unwrap_or(u32::MAX);
            *table_ids.entry(name).or_insert(next)
        };
        for row in tables {
            let name = (text_at(row, 0), text_at(row, 1));
            if names.contains(&name) {
                let table = TableInfo {
                    id: table_id(name.clone()),
                    table_type: text_at(row, 2),
                    engine: text_at(row, 3),
                    columns: HashMap::new(),
                };
                catalog.tables.insert(name, table);
            }
        }
        let mut auto_increment: HashMap<QualifiedName, String> = HashMap::new();
        for row in columns {
            if text_at(row, 13).to_lowercase().contains("auto_increment") {
                auto_increment.insert((text_at(row, 0), text_at(row, 1)), text_at(row, 2));
            }
            if let Some(table) = catalog.tables.get_mut(&(text_at(row, 0), text_at(row, 1))) {
                table.columns.insert(text_at(row, 2), parse_column(row));
            }
        }
        let index_name = |row: &Vec<Value>| [0, 1, 6].map(|field| text_at(row, field));
        let mut unique_keys: HashMap<_, Vec<String>> = HashMap::new();
        for row in indexes.iter().filter(|row| u64_at(row, 5) == Some(0)) {
            unique_keys
                .entry(index_name(row))
                .or_default()
                .push(text_at(row, 2));
        }
        for row in indexes {
            let table = catalog.tables.get_mut(&(text_at(row, 0), text_at(row, 1)));
            let column = table.and_then(|table| table.columns.get_mut(&text_at(row, 2)));
            if let Some(column) = column {
                column.indexed |= u64_at(row, 3) == Some(1) && text_at(row, 4) != "FULLTEXT";
                column
                    .unique_keys
                    .extend(unique_keys.get(&index_name(row)).cloned());
            }
        }
        // Key columns by table and constraint name. Each part is an ordinal position, a column and
        // the referenced column.
        type KeyPart = (u64, String, String);
        let mut constraints: BTreeMap<(QualifiedName, String), (QualifiedName, Vec<KeyPart>)> =
            BTreeMap::new();
        let is_requested = |row: &&Vec<Value>| {
            catalog
                .tables
                .contains_key(&(text_at(row, 0), text_at(row, 1)))
        };
        let other_foreign_keys = foreign_keys.columns.iter().filter(|row| !is_requested(row));
        for row in keys.iter().filter(is_requested).chain(other_foreign_keys) {
            let (name, constraint) = ((text_at(row, 0), text_at(row, 1)), text_at(row, 2));
            let refers_to = (text_at(row, 5), text_at(row, 6));
            if constraint == "PRIMARY" || !refers_to.1.is_empty() {
                let (_, parts) = constraints
                    .entry((name, constraint))
                    .or_insert_with(|| (refers_to, Vec::new()));
                parts.push((
                    u64_at(row, 3).unwrap_or(0),
                    text_at(row, 4),
                    text_at(row, 7),
                ));
            }
        }
        let delete_rules = foreign_keys.delete_rules.iter().map(|row| {
            (
                ((text_at(row, 0), text_at(row, 1)), text_at(row, 2)),
                text_at(row, 3),
            )
        });
        let delete_rules: BTreeMap<(QualifiedName, String), String> = delete_rules.collect();
        for (constraint, (parent, mut parts)) in constraints {
            let on_delete = match delete_rules.get(&constraint).map(String::as_str) {
                Some("CASCADE") => OnDelete::Cascade,
                Some("SET NULL" | "SET DEFAULT") => OnDelete::Unlink,
                _ => OnDelete::Restrict,
            };
            let (name, _) = constraint;
            parts.sort_unstable();
            let referenced = parts.iter().map(|(_, _, column)| column.clone()).collect();
            let columns: Vec<String> = parts.into_iter().map(|(_, column, _)| column).collect();
            let auto_increment_column = auto_increment.get(&name).filter(|c| columns.contains(c));
            let table = catalog.tables.get(&name).filter(|_| parent.1.is_empty());
            catalog.keys.push(KeyConstraint {
                table_columns: table
                    .iter()
                    .flat_map(|t| t.columns.keys().cloned())
                    .collect(),
                auto_increment: Vec::from_iter(auto_increment_column.cloned()),
                table_name: table_name::join(database, &name.0, &name.1),
                parent_name: table_name::join(database, &parent.0, &parent.1),
                on_delete,
                table: table_id(name),
                columns,
                refers_to: (!parent.1.is_empty()).then(|| (table_id(parent), referenced)),
                ..KeyConstraint::default()
            });
        }
        catalog
    }
}

/// Parses one row of `COLUMNS_SQL`.
pub fn parse_column(row: &[Value]) -> ColumnInfo {
    let (data_type, type_name) = (text_at(row, 3).to_lowercase(), text_at(row, 4));
    let (charset, collation) = (text_at(row, 5), text_at(row, 6));
    let digits = |index| u64_at(row, index).and_then(|n| usize::try_from(n).ok());
    // Character set and collation names are interpolated into SQL.
    let is_safe_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
    };
    let kind = match data_type.as_str() {
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" => ColumnType::Integer {
            unsigned: type_name.contains("unsigned"),
        },
        "decimal" => match (digits(7), digits(8)) {
            (Some(digits), Some(scale)) if scale <= digits => ColumnType::Decimal { digits, scale },
            _ => ColumnType::Other,
        },
        "char" | "varchar" | "tinytext" | "text" | "mediumtext" | "longtext" | "enum"
            if is_safe_name(&charset) && is_safe_name(&collation) =>
        {
            ColumnType::Text { charset, collation }
        }
        "uuid" => ColumnType::Uuid,
        "binary" if type_name == "binary(16)" => ColumnType::UuidBytes,
        "binary" | "varbinary" | "tinyblob" | "blob" | "mediumblob" | "longblob" => {
            ColumnType::Bytes
        }
        "date" | "datetime" | "timestamp" | "time" | "year" => ColumnType::Temporal,
        _ => ColumnType::Other,
    };
    ColumnInfo {
        max_length: digits(9).filter(|_| data_type != "enum"),
        kind,
        type_name,
        nullable: text_at(row, 10) == "YES",
        generated: !text_at(row, 12).is_empty(),
        in_primary_key: text_at(row, 11) == "PRI",
        indexed: false,
        unique_keys: Vec::new(),
    }
}

/// Returns a field of a row as a string, which is empty for NULL.
pub fn text_at(row: &[Value], index: usize) -> String {
    match row.get(index) {
        Some(Value::Bytes(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::new(),
    }
}

pub fn u64_at(row: &[Value], index: usize) -> Option<u64> {
    match row.get(index)? {
        Value::Int(n) => u64::try_from(*n).ok(),
        Value::UInt(n) => Some(*n),
        _ => text_at(row, index).parse().ok(),
    }
}
