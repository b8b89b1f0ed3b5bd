//! Reads from the PostgreSQL system catalog the definitions of the tables that are named by the
//! erasure rules (the configured entries that select a data subject's rows in a table).
//!
//! Every erasure, and every read-back that verifies one, reads the catalog again in its own
//! transaction, because a table can be dropped or replaced by a view at any time. Privileges and
//! row-level security are read too, so that [`super::rules`] never mistakes invisible rows for
//! absent ones.

use std::collections::HashMap;

use tokio_postgres::Row;

use super::statements::quote_ident;
use crate::grantor::Grantor;
pub use crate::rule_graph::KeyConstraint;
use crate::rule_graph::ReadAccess;
use domicile_api::rights_targets::TableErasure;
use domicile_api::table_name::{self, split_or};

/// The schema of a table that a rule names without one.
pub const DEFAULT_SCHEMA: &str = "public";

/// A table's definition, and the worker's privileges on it.
#[derive(Clone, Debug, Default)]
pub struct CatalogTable {
    pub oid: u32,
    /// `pg_class.relkind`.
    pub relkind: String,
    /// Whether row-level security applies to the worker's role.
    pub row_security_active: bool,
    /// Whether the worker's role has `USAGE` on the table's schema.
    pub has_schema_usage: bool,
    /// Whether the worker's role has `DELETE` on the table.
    pub may_delete: bool,
    pub grantor: Grantor,
    /// The columns of the primary key, if the worker can read them and rules can compare them.
    pub primary_key: Vec<String>,
    /// The columns that the rules name, by name.
    pub columns: HashMap<String, CatalogColumn>,
}

/// A column's definition, and the worker's privileges on it.
#[derive(Clone, Debug, Default)]
pub struct CatalogColumn {
    pub type_schema: String,
    /// The name of the column's type, or of the base type for a domain.
    pub type_name: String,
    /// The labels of the column's type, if it is an enum.
    pub enum_labels: Option<Vec<String>>,
    /// The maximum length in characters, if the type has one.
    pub max_length: Option<usize>,
    /// The quoted name of the column's collation, unless it is the database default.
    pub collation: Option<String>,
    /// Whether the collation's version has changed since it was recorded, so that indexes may be in
    /// an outdated sort order.
    pub collation_changed: bool,
    pub not_null: bool,
    /// The columns of each unique index that has this one.
    pub unique_keys: Vec<Vec<String>>,
    /// Whether this is a generated column.
    pub generated: bool,
    /// Whether the worker's role has `SELECT` on the column.
    pub may_select: bool,
    /// Whether the worker's role has `UPDATE` on the column.
    pub may_update: bool,
}

/// The catalog entries for a target's rules.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The table of each rule, by rule index. A missing table has no entry.
    pub tables: HashMap<usize, CatalogTable>,
    /// Keys of these tables, and foreign keys that refer to them. Empty if the rules imply no join.
    pub keys: Vec<KeyConstraint>,
}

/// Splits a rule's table name into schema and table.
#[must_use]
pub fn split_table_name(name: &str) -> (String, String) {
    split_or(DEFAULT_SCHEMA, name)
}

/// Returns the schemas and the table names of `rules`, as the two array parameters of a catalog
/// query.
#[must_use]
pub fn split_tables(rules: &[TableErasure]) -> (Vec<String>, Vec<String>) {
    rules
        .iter()
        .map(|rule| split_table_name(&rule.table))
        .unzip()
}

/// Quotes a rule's table name for use in SQL. Omits the schema if the rule does.
#[must_use]
pub fn quote_table_name(name: &str) -> String {
    match table_name::split(name) {
        (Some(schema), table) => format!("{}.{}", quote_ident(&schema), quote_ident(&table)),
        (None, table) => quote_ident(&table),
    }
}

/// Selects the listed tables. Parameters: schemas and table names. The type OIDs are those of the
/// integers, the character types, `numeric` and `uuid`.
pub const TABLES_SQL: &str = "SELECT w.n::pg_catalog.int4, c.oid, c.relkind::pg_catalog.text, \
     pg_catalog.row_security_active(c.oid), pg_catalog.has_schema_privilege(c.relnamespace, 'USAGE'), \
     pg_catalog.has_table_privilege(c.oid, 'DELETE'), \
     (SELECT pg_catalog.array_agg(a.attname::pg_catalog.text) FROM pg_catalog.pg_index AS i JOIN pg_catalog.pg_attribute AS a \
         ON a.attrelid OPERATOR(pg_catalog.=) c.oid AND a.attnum OPERATOR(pg_catalog.=) ANY (i.indkey) \
       WHERE i.indrelid OPERATOR(pg_catalog.=) c.oid AND i.indisprimary \
       HAVING pg_catalog.bool_and(pg_catalog.has_column_privilege(c.oid, a.attnum, 'SELECT') \
         AND a.atttypid OPERATOR(pg_catalog.=) ANY ('{20,21,23,25,1042,1043,1700,2950}'::pg_catalog.oid[]))) \
     FROM ROWS FROM (unnest($1::pg_catalog.text[], $2::pg_catalog.text[])) WITH ORDINALITY AS w(s, t, n) \
     JOIN pg_catalog.pg_namespace AS s ON s.nspname OPERATOR(pg_catalog.=) w.s::pg_catalog.name \
     JOIN pg_catalog.pg_class AS c ON c.relnamespace OPERATOR(pg_catalog.=) s.oid \
       AND c.relname OPERATOR(pg_catalog.=) w.t::pg_catalog.name";

/// Selects the columns that the rules name. Parameters: schemas, table names and column names.
///
/// OID 100 is the default collation. For character types, `atttypmod` is the maximum length plus 4.
pub const COLUMNS_SQL: &str = "WITH RECURSIVE seen AS ( \
       SELECT a.attrelid, a.attnum, a.attname, a.attnotnull, a.attgenerated, a.atttypid, a.atttypmod, a.attcollation, \
         pg_catalog.has_column_privilege(a.attrelid, a.attnum, 'SELECT') AS may_select, \
         pg_catalog.has_column_privilege(a.attrelid, a.attnum, 'UPDATE') AS may_update \
       FROM (SELECT DISTINCT c.oid FROM unnest($1::pg_catalog.text[], $2::pg_catalog.text[]) AS w(s, t) \
         JOIN pg_catalog.pg_namespace AS s ON s.nspname OPERATOR(pg_catalog.=) w.s::pg_catalog.name \
         JOIN pg_catalog.pg_class AS c ON c.relnamespace OPERATOR(pg_catalog.=) s.oid \
           AND c.relname OPERATOR(pg_catalog.=) w.t::pg_catalog.name) AS r \
       JOIN pg_catalog.pg_attribute AS a ON a.attrelid OPERATOR(pg_catalog.=) r.oid \
       WHERE a.attnum OPERATOR(pg_catalog.>) 0 AND NOT a.attisdropped \
         AND a.attname::pg_catalog.text OPERATOR(pg_catalog.=) ANY ($3::pg_catalog.text[])), \
     base(domain, oid) AS ( \
       SELECT DISTINCT atttypid, atttypid FROM seen \
       UNION ALL SELECT b.domain, t.typbasetype FROM base AS b \
         JOIN pg_catalog.pg_type AS t ON t.oid OPERATOR(pg_catalog.=) b.oid AND t.typtype::pg_catalog.text OPERATOR(pg_catalog.=) 'd') \
     SELECT c.attrelid, c.attname::pg_catalog.text, n.nspname::pg_catalog.text, t.typname::pg_catalog.text, \
       c.attnotnull, c.attgenerated::pg_catalog.text OPERATOR(pg_catalog.<>) '', c.may_select, c.may_update, c.atttypmod, \
       CASE WHEN c.attcollation OPERATOR(pg_catalog.=) ANY ('{0,100}'::pg_catalog.oid[]) THEN NULL ELSE \
         (SELECT pg_catalog.format('%I.%I', s.nspname, l.collname) FROM pg_catalog.pg_collation AS l \
           JOIN pg_catalog.pg_namespace AS s ON s.oid OPERATOR(pg_catalog.=) l.collnamespace \
           WHERE l.oid OPERATOR(pg_catalog.=) c.attcollation) END, \
       COALESCE(CASE c.attcollation WHEN 0 THEN false WHEN 100 THEN \
         (SELECT d.datcollversion OPERATOR(pg_catalog.<>) pg_catalog.pg_database_collation_actual_version(d.oid) \
           FROM pg_catalog.pg_database AS d WHERE d.datname OPERATOR(pg_catalog.=) pg_catalog.current_database()) ELSE \
         (SELECT l.collversion OPERATOR(pg_catalog.<>) pg_catalog.pg_collation_actual_version(l.oid) \
           FROM pg_catalog.pg_collation AS l WHERE l.oid OPERATOR(pg_catalog.=) c.attcollation) END, false), \
       CASE WHEN t.typtype::pg_catalog.text OPERATOR(pg_catalog.=) 'e' THEN \
         ARRAY(SELECT e.enumlabel::pg_catalog.text FROM pg_catalog.pg_enum AS e \
           WHERE e.enumtypid OPERATOR(pg_catalog.=) t.oid ORDER BY e.enumsortorder) END, \
       pg_catalog.to_json(ARRAY(SELECT (SELECT pg_catalog.json_agg(attname) FROM pg_catalog.pg_attribute \
           WHERE attrelid OPERATOR(pg_catalog.=) c.attrelid AND attnum OPERATOR(pg_catalog.=) ANY (k.numbers)) \
         FROM pg_catalog.pg_index AS i, LATERAL (SELECT (i.indkey::pg_catalog.int2[])[0:i.indnkeyatts OPERATOR(pg_catalog.-) 1]) AS k(numbers) \
         WHERE i.indrelid OPERATOR(pg_catalog.=) c.attrelid AND i.indisunique AND i.indisvalid AND i.indpred IS NULL AND i.indexprs IS NULL \
           AND c.attnum OPERATOR(pg_catalog.=) ANY (k.numbers))) \
     FROM seen AS c JOIN base AS b ON b.domain OPERATOR(pg_catalog.=) c.atttypid \
     JOIN pg_catalog.pg_type AS t ON t.oid OPERATOR(pg_catalog.=) b.oid AND t.typtype::pg_catalog.text OPERATOR(pg_catalog.<>) 'd' \
     JOIN pg_catalog.pg_namespace AS n ON n.oid OPERATOR(pg_catalog.=) t.typnamespace";

/// Selects all columns of a table in order, each with whether it has a variable length, is `bytea`
/// (OID 17), is readable, and is `numeric` (OID 1700). Parameter: the table's OID.
pub const ALL_COLUMNS_SQL: &str = "SELECT a.attname::pg_catalog.text, a.attlen OPERATOR(pg_catalog.<) 0, \
     a.atttypid OPERATOR(pg_catalog.=) 17::pg_catalog.oid, pg_catalog.has_column_privilege(a.attrelid, a.attnum, 'SELECT'), \
     1700::pg_catalog.oid OPERATOR(pg_catalog.=) ANY (ARRAY[t.oid, t.typbasetype]) \
     FROM pg_catalog.pg_attribute AS a JOIN pg_catalog.pg_type AS t ON t.oid OPERATOR(pg_catalog.=) a.atttypid \
     WHERE a.attrelid OPERATOR(pg_catalog.=) $1 \
       AND a.attnum OPERATOR(pg_catalog.>) 0 AND NOT a.attisdropped ORDER BY a.attnum";

impl Catalog {
    pub fn set_grantor(&mut self, grantor: Grantor) {
        for table in self.tables.values_mut() {
            table.grantor = grantor;
        }
    }

    /// Treats every privilege as granted, for a catalog that was not read as the worker's role.
    /// PostgreSQL still rejects a query on rows that the connected role cannot see.
    pub fn assume_privileges(&mut self) {
        for table in self.tables.values_mut() {
            table.row_security_active = false;
            (table.has_schema_usage, table.may_delete) = (true, true);
            for column in table.columns.values_mut() {
                (column.may_select, column.may_update) = (true, true);
            }
        }
        for key in &mut self.keys {
            key.access = ReadAccess::Table;
        }
    }

    /// Parses the results of [`TABLES_SQL`] and [`COLUMNS_SQL`]. Leaves `keys` empty.
    pub fn from_rows(tables: &[Row], columns: &[Row]) -> Result<Self, tokio_postgres::Error> {
        let mut by_oid: HashMap<u32, HashMap<String, CatalogColumn>> = HashMap::new();
        for row in columns {
            let modifier: i32 = row.try_get(8)?;
            let column = CatalogColumn {
                type_schema: row.try_get(2)?,
                type_name: row.try_get(3)?,
                not_null: row.try_get(4)?,
                generated: row.try_get(5)?,
                may_select: row.try_get(6)?,
                may_update: row.try_get(7)?,
                max_length: usize::try_from(modifier)
                    .ok()
                    .and_then(|m| m.checked_sub(4)),
                collation: row.try_get(9)?,
                collation_changed: row.try_get(10)?,
                enum_labels: row.try_get(11)?,
                unique_keys: row.try_get::<_, tokio_postgres::types::Json<_>>(12)?.0,
            };
            let table_columns = by_oid.entry(row.try_get(0)?).or_default();
            table_columns.insert(row.try_get(1)?, column);
        }
        let mut catalog = Self::default();
        for row in tables {
            let index: i32 = row.try_get(0)?;
            let oid = row.try_get(1)?;
            let table = CatalogTable {
                oid,
                relkind: row.try_get(2)?,
                row_security_active: row.try_get(3)?,
                has_schema_usage: row.try_get(4)?,
                may_delete: row.try_get(5)?,
                grantor: Grantor::default(),
                primary_key: row.try_get::<_, Option<_>>(6)?.unwrap_or_default(),
                columns: by_oid.get(&oid).cloned().unwrap_or_default(),
            };
            // `WITH ORDINALITY` counts from 1.
            if let Some(index) = usize::try_from(index).ok().and_then(|p| p.checked_sub(1)) {
                catalog.tables.insert(index, table);
            }
        }
        Ok(catalog)
    }
}
