//! Resolves schema patterns (wildcards that match one schema per tenant) against a restored backup,
//! so that later erasures can be re-applied for every tenant.
//!
//! The erasure journal (the list of erasures that is kept with the backups) stores table names with
//! their patterns unexpanded. This module expands them for the tenants in the backup. Those may
//! include tenants that were dropped before the erasure.

use super::schema::RestoredTables;
use domicile_api::schema_pattern::{SchemaPattern, qualify};
use domicile_backup::restore_request::RestoreRequest;
use domicile_erasure::tenants::SchemaTables;

/// Groups the backup's tables by schema. Views store no rows, so they do not make a schema a
/// tenant.
pub fn group_by_schema(tables: &RestoredTables) -> SchemaTables {
    let mut schemas = SchemaTables::new();
    for ((schema, name), _) in tables.iter().filter(|(_, table)| table.kind != "v") {
        schemas
            .entry(schema.clone())
            .or_default()
            .insert(name.clone());
    }
    schemas
}

/// Returns `request` with the patterns in `spec.restore.absentTables` and `spec.restore.unrelated`
/// also spelled out for each matching schema.
pub fn expand_request(request: &RestoreRequest, schemas: &SchemaTables) -> RestoreRequest {
    let expand = |names: &[String]| -> Vec<String> {
        let patterns = names.iter().filter_map(|name| SchemaPattern::split(name));
        let expanded = patterns.flat_map(|(pattern, rest)| {
            let matching = schemas.keys().filter(move |schema| pattern.matches(schema));
            matching.map(move |schema| qualify(schema, rest))
        });
        names.iter().cloned().chain(expanded).collect()
    };
    RestoreRequest {
        absent_tables: expand(&request.absent_tables),
        unrelated: expand(&request.unrelated),
        ..request.clone()
    }
}
