//! Reads and caches primary and foreign keys from the PostgreSQL system catalog. The connector
//! needs them to build and check the joins that lead from a data subject's rows to related tables.
//! A "listed" table is one that an erasure rule of the workflow names.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures::try_join;
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use super::PostgreSqlConnector;
use super::catalog::{Catalog, DEFAULT_SCHEMA, TABLES_SQL, split_table_name, split_tables};
use super::connection::{Parameter, TargetConnection};
use super::error::ConnectorError;
use crate::rule_graph::{KeyConstraint, OnDelete, ReadAccess, clears_only_matched_columns};
use domicile_api::rights_targets::TableErasure;
use domicile_api::table_name;

/// Expands to the condition that a deletion triggers the action of the foreign key `k`. Only PostgreSQL 18
/// and later have `conenforced`, and a key that is not enforced is never validated.
macro_rules! is_enforced {
    () => {
        "((k.convalidated OR (pg_catalog.to_jsonb(k) OPERATOR(pg_catalog.->>) 'conenforced')::pg_catalog.bool IS NOT FALSE) \
         AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgconstraint OPERATOR(pg_catalog.=) k.oid \
           AND tgtype OPERATOR(pg_catalog.=) 9 AND tgenabled OPERATOR(pg_catalog.=) ANY ('{D,R}') OFFSET 0))"
    };
}
pub(super) use is_enforced;

/// Selects the keys of the listed tables, and the foreign keys that refer to them. `$1`, `$2`:
/// schemas and table names. `$3`: whether to include the foreign keys of all tables that refer to
/// those, directly or indirectly.
///
/// A foreign key of an unlisted partition counts as its root table's. The copies that PostgreSQL
/// keeps of a constraint for each partition are returned only for listed partitions.
///
/// The last two columns are for a primary key: its columns that own a sequence, and all columns of its
/// table. The subqueries keep the planner on the catalog's indexes while statistics are stale.
const KEYS_SQL: &str = concat!(
    "WITH RECURSIVE listed AS ( \
       SELECT c.oid FROM unnest($1::pg_catalog.text[], $2::pg_catalog.text[]) AS w(s, t) \
       JOIN pg_catalog.pg_namespace AS s ON s.nspname OPERATOR(pg_catalog.=) w.s::pg_catalog.name \
       JOIN pg_catalog.pg_class AS c ON c.relnamespace OPERATOR(pg_catalog.=) s.oid \
         AND c.relname OPERATOR(pg_catalog.=) w.t::pg_catalog.name), \
     reached AS (SELECT oid FROM listed UNION SELECT k.conrelid FROM reached AS r \
       JOIN pg_catalog.pg_constraint AS k ON k.confrelid OPERATOR(pg_catalog.=) r.oid WHERE $3), \
     found AS (SELECT k.*, k.conrelid OPERATOR(pg_catalog.=) ANY (SELECT oid FROM listed) AS of_listed, \
         k.confrelid OPERATOR(pg_catalog.=) ANY (SELECT oid FROM listed) AS to_listed \
       FROM pg_catalog.pg_constraint AS k WHERE k.contype OPERATOR(pg_catalog.=) ANY ('{f,p}') \
         AND (k.conrelid OPERATOR(pg_catalog.=) ANY (SELECT oid FROM reached) \
           OR pg_catalog.pg_partition_root(k.conrelid)::pg_catalog.oid OPERATOR(pg_catalog.=) ANY (SELECT oid FROM listed) \
           OR k.confrelid OPERATOR(pg_catalog.=) ANY (SELECT oid FROM reached))) \
     SELECT DISTINCT c.oid, cs.nspname::pg_catalog.text, c.relname::pg_catalog.text, x.columns, \
       k.confrelid, ps.nspname::pg_catalog.text, p.relname::pg_catalog.text, x.referenced, \
       CASE WHEN ",
    is_enforced!(),
    " THEN k.confdeltype::pg_catalog.text ELSE 'u' END, x.operators, \
       pg_catalog.has_schema_privilege(cs.oid, 'USAGE') AND NOT pg_catalog.row_security_active(c.oid), \
       pg_catalog.has_table_privilege(c.oid, 'SELECT'), \
       (SELECT pg_catalog.bool_and(pg_catalog.has_column_privilege(c.oid, n, 'SELECT')) FROM pg_catalog.unnest(x.columns) AS n), \
       ARRAY(SELECT x.columns[pg_catalog.array_position(k.conkey, d.refobjsubid::pg_catalog.int2)] \
         FROM (SELECT classid, objid, refobjsubid FROM pg_catalog.pg_depend WHERE p.oid IS NULL \
           AND refclassid OPERATOR(pg_catalog.=) c.tableoid AND refobjid OPERATOR(pg_catalog.=) k.conrelid OFFSET 0) AS d \
         WHERE d.classid OPERATOR(pg_catalog.=) c.tableoid AND d.refobjsubid OPERATOR(pg_catalog.=) ANY (k.conkey) \
           AND (SELECT relkind OPERATOR(pg_catalog.=) 'S' FROM pg_catalog.pg_class WHERE oid OPERATOR(pg_catalog.=) d.objid)), \
       ARRAY(SELECT a.attname::pg_catalog.text FROM pg_catalog.pg_attribute AS a WHERE p.oid IS NULL \
         AND a.attrelid OPERATOR(pg_catalog.=) c.oid AND a.attnum OPERATOR(pg_catalog.>) 0 AND NOT a.attisdropped) \
     FROM found AS k \
     JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) CASE WHEN k.of_listed THEN k.conrelid \
       ELSE COALESCE(pg_catalog.pg_partition_root(k.conrelid)::pg_catalog.oid, k.conrelid) END \
     JOIN pg_catalog.pg_namespace AS cs ON cs.oid OPERATOR(pg_catalog.=) c.relnamespace \
     LEFT JOIN pg_catalog.pg_class AS p ON p.oid OPERATOR(pg_catalog.=) k.confrelid \
     LEFT JOIN pg_catalog.pg_namespace AS ps ON ps.oid OPERATOR(pg_catalog.=) p.relnamespace \
     CROSS JOIN LATERAL (SELECT pg_catalog.array_agg(a.attname::pg_catalog.text ORDER BY u.place) AS columns, \
         pg_catalog.array_agg(COALESCE(b.attname::pg_catalog.text, '') ORDER BY u.place) AS referenced, \
         pg_catalog.array_agg(COALESCE(os.nspname::pg_catalog.text, '') ORDER BY u.place) AS operators \
       FROM unnest(k.conkey, k.confkey, k.conpfeqop) WITH ORDINALITY AS u(own, other, equals, place) \
       JOIN pg_catalog.pg_attribute AS a ON a.attrelid OPERATOR(pg_catalog.=) k.conrelid AND a.attnum OPERATOR(pg_catalog.=) u.own \
       LEFT JOIN pg_catalog.pg_attribute AS b ON b.attrelid OPERATOR(pg_catalog.=) k.confrelid \
         AND b.attnum OPERATOR(pg_catalog.=) u.other \
       LEFT JOIN pg_catalog.pg_operator AS o ON o.oid OPERATOR(pg_catalog.=) u.equals \
       LEFT JOIN pg_catalog.pg_namespace AS os ON os.oid OPERATOR(pg_catalog.=) o.oprnamespace) AS x \
     WHERE CASE WHEN p.oid IS NULL THEN k.of_listed ELSE k.conparentid OPERATOR(pg_catalog.=) 0::pg_catalog.oid \
       OR k.to_listed OR (k.of_listed AND NOT p.relispartition) END \
     ORDER BY 1, 4, 5"
);

/// Selects a fingerprint that changes whenever a constraint is added or dropped.
const CONSTRAINTS_VERSION_SQL: &str = "SELECT pg_catalog.concat(pg_catalog.count(*), ' ', \
     pg_catalog.sum(k.oid::pg_catalog.int8)) FROM pg_catalog.pg_constraint AS k";

/// Limits how long a renamed column or a new sequence goes unnoticed. Neither changes the result of
/// [`CONSTRAINTS_VERSION_SQL`].
const CACHE_MAX_AGE: Duration = Duration::from_secs(60);

/// Caches the keys that the last erasure used, because planning [`KEYS_SQL`] takes longer than
/// erasing a small batch.
#[derive(Default)]
pub struct KeyCache(Mutex<Option<CachedKeys>>);

struct CachedKeys {
    version: String,
    read_at: Instant,
    keys: Vec<KeyConstraint>,
}

impl KeyCache {
    fn get(&self, version: &str) -> Option<Vec<KeyConstraint>> {
        let cached = self.0.lock().ok()?;
        let cached = cached.as_ref()?;
        (cached.version == version && cached.read_at.elapsed() < CACHE_MAX_AGE)
            .then(|| cached.keys.clone())
    }

    fn set(&self, version: String, keys: &[KeyConstraint]) {
        if let Ok(mut cached) = self.0.lock() {
            *cached = Some(CachedKeys {
                version,
                read_at: Instant::now(),
                keys: keys.to_vec(),
            });
        }
    }
}

pub async fn read_constraints_version(
    connection: &TargetConnection,
) -> Result<String, tokio_postgres::Error> {
    connection
        .query_one(CONSTRAINTS_VERSION_SQL, &[])
        .await?
        .try_get(0)
}

/// Adds the listed tables to the version of the constraints, because renaming a table or a schema
/// changes no constraint.
#[must_use]
pub fn cache_version(constraints: &str, catalog: &Catalog) -> String {
    let tables = catalog.tables.iter().map(|(rule, table)| (rule, table.oid));
    format!("{constraints} {:?}", tables.collect::<BTreeSet<_>>())
}

/// Returns whether the rules imply a join that must be checked against the keys.
#[must_use]
pub fn needs_key_constraints(rules: &[TableErasure]) -> bool {
    rules.len() > 1
        || rules
            .iter()
            .any(|rule| rule.columns.is_empty() || !rule.follow.is_empty())
}

/// Returns whether the joins also depend on the keys of unlisted tables that refer to the listed
/// ones.
///
/// That is the case if all rules of some table clear only the columns that they match. Such rules
/// could find the data subject's own rows or other people's, and the additional keys help to decide
/// which: see [`crate::rule_graph::RuleGraph::alternative_key`].
fn needs_descendant_keys(rules: &[TableErasure]) -> bool {
    let erases_more = rules
        .iter()
        .filter(|rule| !clears_only_matched_columns(rule));
    let erased: BTreeSet<_> = erases_more
        .map(|rule| split_table_name(&rule.table))
        .collect();
    rules
        .iter()
        .any(|rule| !erased.contains(&split_table_name(&rule.table)))
}

fn key_from_row(row: &Row) -> Result<KeyConstraint, tokio_postgres::Error> {
    let name = |schema: usize| -> Result<String, tokio_postgres::Error> {
        let parts: (Option<&str>, Option<&str>) = (row.try_get(schema)?, row.try_get(schema + 1)?);
        Ok(match parts {
            (Some(schema), Some(table)) => table_name::join(DEFAULT_SCHEMA, schema, table),
            _ => String::new(),
        })
    };
    let (parent, referenced): (u32, Vec<String>) = (row.try_get(4)?, row.try_get(7)?);
    Ok(KeyConstraint {
        table: row.try_get(0)?,
        table_name: name(1)?,
        columns: row.try_get(3)?,
        auto_increment: row.try_get(13)?,
        table_columns: row.try_get(14)?,
        refers_to: (parent != 0).then_some((parent, referenced)),
        parent_name: name(5)?,
        on_delete: match row.try_get(8)? {
            "c" => OnDelete::Cascade,
            "n" | "d" => OnDelete::Unlink,
            "u" => OnDelete::Unenforced,
            _ => OnDelete::Restrict,
        },
        operator_schemas: row.try_get(9)?,
        access: match (row.try_get(10)?, row.try_get(11)?, row.try_get(12)?) {
            (true, true, _) => ReadAccess::Table,
            (true, false, true) => ReadAccess::KeyColumns,
            _ => ReadAccess::None,
        },
    })
}

impl PostgreSqlConnector {
    /// Returns the keys against which the joins of `rules` are resolved. `version` is the result of
    /// [`cache_version`].
    pub(super) async fn join_keys(
        &self,
        connection: &TargetConnection,
        rules: &[TableErasure],
        version: String,
    ) -> Result<Vec<KeyConstraint>, ConnectorError> {
        // `referencedBy` depends on the worker's privileges too, which the version does not cover.
        let is_cacheable = rules.iter().all(|rule| rule.referenced_by.is_empty());
        if let Some(keys) = self.key_cache.get(&version).filter(|_| is_cacheable) {
            return Ok(keys);
        }
        let keys = self
            .read_keys(connection, rules, needs_descendant_keys(rules))
            .await?;
        self.key_cache.set(version, &keys);
        Ok(keys)
    }

    /// Returns the keys of the tables of `rules`, and of all tables that refer to them, directly or
    /// indirectly.
    pub(super) async fn descendant_keys(
        &self,
        connection: &TargetConnection,
        rules: &[TableErasure],
    ) -> Result<Vec<KeyConstraint>, ConnectorError> {
        self.read_keys(connection, rules, true).await
    }

    /// Like [`Self::descendant_keys`], but reuses the last result while no constraint has changed.
    pub(super) async fn cached_descendant_keys(
        &self,
        connection: &TargetConnection,
        rules: &[TableErasure],
    ) -> Result<Vec<KeyConstraint>, ConnectorError> {
        let (schemas, tables) = split_tables(rules);
        let parameters: [Parameter<'_>; 2] =
            [(&schemas, Type::TEXT_ARRAY), (&tables, Type::TEXT_ARRAY)];
        let queries = Box::pin(async {
            let (constraints, tables) = try_join!(
                read_constraints_version(connection),
                connection.query(TABLES_SQL, &parameters)
            )?;
            Ok(cache_version(
                &constraints,
                &Catalog::from_rows(&tables, &[])?,
            ))
        });
        let version = self.await_query(queries, "read the foreign keys").await?;
        if let Some(keys) = self.descendant_key_cache.get(&version) {
            return Ok(keys);
        }
        let keys = self.descendant_keys(connection, rules).await?;
        self.descendant_key_cache.set(version, &keys);
        Ok(keys)
    }

    pub(super) async fn read_keys(
        &self,
        connection: &TargetConnection,
        rules: &[TableErasure],
        include_descendants: bool,
    ) -> Result<Vec<KeyConstraint>, ConnectorError> {
        let action = "read the foreign keys";
        let (schemas, tables) = split_tables(rules);
        let parameters: [Parameter<'_>; 3] = [
            (&schemas, Type::TEXT_ARRAY),
            (&tables, Type::TEXT_ARRAY),
            (&include_descendants, Type::BOOL),
        ];
        let rows = self
            .await_query(connection.query(KEYS_SQL, &parameters), action)
            .await?;
        let keys = rows
            .iter()
            .map(|row| key_from_row(row).map_err(|e| ConnectorError::from_postgres(&e, action)));
        keys.collect()
    }
}
