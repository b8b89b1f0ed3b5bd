//! Expands schema patterns (wildcards that match one schema per tenant) in the table names that a
//! `RightsWorkflow` erases from, against the catalog. The result determines the tables on which
//! privileges are granted, and those that are vacuumed after erasures.

use tokio_postgres::GenericClient;

use super::privileges::split_name;
use crate::postgres::session::redact_error;
use domicile_api::privacy_data_store::TableAccess;
use domicile_api::schema_pattern::{SchemaPattern, qualify};

const TABLES_NAMED_SQL: &str = "SELECT n.nspname::text, c.relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE c.relname = ANY ($1::text[]::name[]) AND c.relkind IN ('r', 'p', 'm') ORDER BY 1";

/// Returns whether a table's schema is a pattern.
pub(super) fn has_pattern(access: &TableAccess) -> bool {
    SchemaPattern::split(&access.table).is_some()
}

/// Replaces each pattern with the tables that match it. A pattern without a match stays, and is
/// reported as a missing table.
pub async fn expand_patterns(
    client: &impl GenericClient,
    tables: &[TableAccess],
) -> anyhow::Result<Vec<TableAccess>> {
    let patterns = tables.iter().filter(|access| has_pattern(access));
    let names: Vec<String> = patterns.map(|access| split_name(&access.table).1).collect();
    if names.is_empty() {
        return Ok(tables.to_vec());
    }
    let rows = client.query(TABLES_NAMED_SQL, &[&names]).await;
    let mut existing: Vec<(String, String)> = Vec::new();
    for row in rows.map_err(|e| redact_error(&e))? {
        existing.push((row.try_get(0)?, row.try_get(1)?));
    }
    let mut expanded = Vec::new();
    for access in tables {
        let previous_len = expanded.len();
        if let Some((pattern, rest)) = SchemaPattern::split(&access.table) {
            let (_, name) = split_name(&access.table);
            let matching = existing
                .iter()
                .filter(|(schema, table)| *table == name && pattern.matches(schema));
            expanded.extend(matching.map(|(schema, _)| TableAccess {
                table: qualify(schema, rest),
                ..access.clone()
            }));
        }
        if expanded.len() == previous_len {
            expanded.push(access.clone());
        }
    }
    Ok(expanded)
}
