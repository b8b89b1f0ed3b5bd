//! Computes the read privileges that workers (the pods that erase and export personal data) need on
//! tables that no rule lists. A rule is an entry in a `RightsWorkflow` that selects a data
//! subject's rows in one table.
//!
//! An export (for a data subject access request) reads the tables that a deletion would reach by
//! `ON DELETE CASCADE`. A `referencedBy` rule reads the foreign key columns that refer to its
//! table, to check whether a row is shared. A legal hold needs the columns of `ON DELETE SET NULL` keys, in
//! a table that has several. Workers get no other privileges on unlisted tables.

use std::collections::BTreeSet;

use tokio_postgres::Transaction;

use super::privileges::Grant;
use crate::postgres::session::redact_error;

/// `$1`, `$2`: schemas and names of the tables from which rows are deleted. `$3`, `$4`: those of
/// `referencedBy` rules. A foreign key of a partition counts as its root table's, which is the
/// table that workers query.
const RELATED_TABLES_SQL: &str = "WITH RECURSIVE foreign_key AS ( \
       SELECT k.conrelid, k.conkey, k.confrelid AS parent, k.confdeltype = 'c' AS cascades, k.confdeltype IN ('n', 'd') AS unlinks, \
         coalesce(pg_partition_root(k.conrelid)::oid, k.conrelid) AS child \
       FROM pg_constraint k WHERE k.contype = 'f'), \
     named AS (SELECT c.oid, w.deleted FROM (SELECT *, true FROM unnest($1::text[], $2::text[]) \
         UNION ALL SELECT *, false FROM unnest($3::text[], $4::text[])) AS w(schema, name, deleted) \
       JOIN pg_namespace n ON n.nspname = w.schema::name \
       JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = w.name::name), \
     cascading(oid) AS (SELECT k.child FROM named JOIN foreign_key k ON k.parent = named.oid WHERE named.deleted AND k.cascades \
       UNION SELECT k.child FROM cascading JOIN foreign_key k ON k.parent = cascading.oid WHERE k.cascades), \
     unlinking AS (SELECT k.*, count(*) OVER (PARTITION BY k.child) AS keys FROM foreign_key k \
       WHERE k.unlinks AND k.parent IN (SELECT oid FROM named WHERE deleted UNION SELECT oid FROM cascading)), \
     needed(oid, column_name) AS (SELECT oid, NULL::text FROM cascading \
       UNION SELECT k.child, a.attname::text FROM unlinking k \
       JOIN pg_attribute a ON a.attrelid = k.conrelid AND a.attnum = ANY (k.conkey) WHERE k.keys > 1 \
       UNION SELECT k.child, a.attname::text FROM named JOIN foreign_key k ON k.parent = named.oid \
       JOIN pg_attribute a ON a.attrelid = k.conrelid AND a.attnum = ANY (k.conkey) WHERE NOT named.deleted) \
     SELECT n.nspname::text, c.relname::text, needed.column_name FROM needed \
     JOIN pg_class c ON c.oid = needed.oid JOIN pg_namespace n ON n.oid = c.relnamespace";

/// Adds the read privileges on related tables to `grants`, which holds the privileges on the listed
/// tables. `referenced` holds the schemas and names of the tables of `referencedBy` rules.
pub(super) async fn add_read_privileges(
    transaction: &Transaction<'_>,
    referenced: &BTreeSet<(String, String)>,
    grants: &mut BTreeSet<Grant>,
) -> anyhow::Result<()> {
    let deleted = grants.iter().filter(|grant| grant.privilege == "DELETE");
    let (schemas, tables): (Vec<&String>, Vec<&String>) =
        deleted.map(|r| (&r.schema, &r.table)).unzip();
    let (parent_schemas, parents): (Vec<&String>, Vec<&String>) =
        referenced.iter().map(|(s, t)| (s, t)).unzip();
    let rows = transaction
        .query(
            RELATED_TABLES_SQL,
            &[&schemas, &tables, &parent_schemas, &parents],
        )
        .await
        .map_err(|e| redact_error(&e))?;
    let related = rows.iter().map(|row| {
        Ok(Grant {
            schema: row.try_get(0)?,
            table: row.try_get(1)?,
            privilege: "SELECT".to_owned(),
            column: row.try_get(2)?,
        })
    });
    let related: Result<Vec<Grant>, tokio_postgres::Error> = related.collect();
    grants.extend(related.map_err(|e| redact_error(&e))?);
    Ok(())
}
