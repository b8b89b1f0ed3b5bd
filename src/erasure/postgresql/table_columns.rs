//! Reads the column names of the PostgreSQL tables that are exported for access requests. They are
//! used to validate the `withhold` and `disclose` settings (the columns to keep out of exports, or in them).

use tokio_postgres::types::Type;

use super::PostgreSqlConnector;
use super::catalog::split_tables;
use super::connection::Parameter;
use super::error::ConnectorError;
use crate::export::TableColumns;
use domicile_shared::target_error::TargetError;

/// Selects the columns of the exported tables. Parameters: the schemas and tables of the rules,
/// whether each rule deletes rows, and additional table names.
///
/// A partition counts only if a rule lists it: its rows are otherwise exported under the parent's
/// name, so a `withhold` entry with the partition's name would match nothing.
const TABLE_COLUMNS_SQL: &str = "WITH RECURSIVE reached(oid, deletes) AS ( \
       SELECT c.oid, r.deletes \
       FROM ROWS FROM (pg_catalog.unnest($1), pg_catalog.unnest($2), pg_catalog.unnest($3)) AS r(s, t, deletes) \
       JOIN pg_catalog.pg_namespace AS n ON n.nspname OPERATOR(pg_catalog.=) r.s::pg_catalog.name \
       JOIN pg_catalog.pg_class AS c ON c.relnamespace OPERATOR(pg_catalog.=) n.oid \
         AND c.relname OPERATOR(pg_catalog.=) r.t::pg_catalog.name \
       UNION SELECT COALESCE(pg_catalog.pg_partition_root(k.conrelid)::pg_catalog.oid, k.conrelid), true FROM reached AS r \
       JOIN pg_catalog.pg_constraint AS k ON k.confrelid OPERATOR(pg_catalog.=) r.oid \
       WHERE r.deletes AND k.confdeltype OPERATOR(pg_catalog.=) 'c' AND k.conparentid OPERATOR(pg_catalog.=) 0), \
     chosen(oid, exported) AS ( \
       SELECT oid, true FROM reached \
       UNION ALL SELECT c.oid, false FROM pg_catalog.pg_class AS c \
       WHERE c.relname OPERATOR(pg_catalog.=) ANY ($4::pg_catalog.name[]) AND NOT c.relispartition \
         AND c.relkind OPERATOR(pg_catalog.=) ANY ('{r,p,f}')) \
     SELECT n.nspname::pg_catalog.text, c.relname::pg_catalog.text, \
       ARRAY(SELECT a.attname::pg_catalog.text FROM pg_catalog.pg_attribute AS a \
         WHERE a.attrelid OPERATOR(pg_catalog.=) c.oid AND a.attnum OPERATOR(pg_catalog.>) 0 AND NOT a.attisdropped), \
       t.exported, COALESCE(parents.schemas, '{}'), COALESCE(parents.names, '{}') \
     FROM (SELECT oid, pg_catalog.bool_or(exported) AS exported FROM chosen GROUP BY oid) AS t \
     JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) t.oid \
     JOIN pg_catalog.pg_namespace AS n ON n.oid OPERATOR(pg_catalog.=) c.relnamespace \
     CROSS JOIN LATERAL (SELECT pg_catalog.array_agg(s.nspname::pg_catalog.text) AS schemas, \
         pg_catalog.array_agg(p.relname::pg_catalog.text) AS names \
       FROM pg_catalog.pg_partition_ancestors(c.oid) AS a(relid) \
       JOIN pg_catalog.pg_class AS p ON p.oid OPERATOR(pg_catalog.=) a.relid::pg_catalog.oid \
       JOIN pg_catalog.pg_namespace AS s ON s.oid OPERATOR(pg_catalog.=) p.relnamespace \
       WHERE c.relispartition AND p.oid OPERATOR(pg_catalog.<>) c.oid) AS parents";

impl PostgreSqlConnector {
    /// Returns the columns of the tables that the erasure rules reach, directly or through `ON
    /// DELETE CASCADE`, and of the tables in any schema that are named in `more_tables`.
    pub(super) async fn read_table_columns(
        &self,
        more_tables: &[String],
    ) -> Result<Vec<TableColumns>, TargetError> {
        let action = "read the column names";
        let connection = Box::pin(self.connect("domicile-rights-catalog")).await?;
        // The rule check and the export report a pattern that cannot be expanded.
        let expansion = Box::pin(self.expand_patterns(&connection))
            .await
            .ok()
            .flatten();
        let rules = expansion.as_ref().map_or(&self.rules, |e| &e.rules);
        let (schemas, tables) = split_tables(rules);
        let deletes: Vec<bool> = rules
            .iter()
            .map(|rule| rule.clear_columns.is_empty())
            .collect();
        let parameters: [Parameter<'_>; 4] = [
            (&schemas, Type::TEXT_ARRAY),
            (&tables, Type::TEXT_ARRAY),
            (&deletes, Type::BOOL_ARRAY),
            (&more_tables, Type::TEXT_ARRAY),
        ];
        let query = connection
            .session
            .client
            .query_typed(TABLE_COLUMNS_SQL, &parameters);
        let rows = self
            .await_query(query, action)
            .await
            .map_err(|error| error.failure)?;
        let tables = rows.iter().map(|row| {
            let parent_schemas: Vec<String> = row.try_get(4)?;
            let parent_names: Vec<String> = row.try_get(5)?;
            Ok(TableColumns {
                schema: row.try_get(0)?,
                table: row.try_get(1)?,
                columns: row.try_get(2)?,
                exported: row.try_get(3)?,
                partition_of: parent_schemas.into_iter().zip(parent_names).collect(),
            })
        });
        let tables: Result<_, tokio_postgres::Error> = tables.collect();
        tables.map_err(|error| ConnectorError::from_postgres(&error, action).failure)
    }
}
