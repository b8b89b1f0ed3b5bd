//! Computes the SQL privileges that a worker (a pod that erases and exports personal data) needs on
//! the application's tables, and the `GRANT` and `REVOKE` statements that apply them.
//!
//! A worker gets what its workflow (the `RightsWorkflow` that it runs for) requests, on the tables
//! that exist. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use postgres_protocol::escape::escape_identifier;

use crate::journal_schema::SCHEMA;
use domicile_api::privacy_data_store::TableAccess;
use domicile_api::schema_pattern::is_system_schema;
use domicile_api::table_name::split_or;

/// The schema of unqualified table names.
const DEFAULT_SCHEMA: &str = "public";
/// The privilege that the application's triggers may need when a worker erases rows. Only users
/// grant it, never Domicile. It is left in place, because it allows no reads.
const TRIGGER_PRIVILEGE: &str = "INSERT";
/// Maximum number of missing objects that a message names.
const MAX_NAMED_OBJECTS: usize = 5;

/// A privilege on a table, or on one of its columns.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Grant {
    pub(super) schema: String,
    pub(super) table: String,
    pub(super) privilege: String,
    pub(super) column: Option<String>,
}

/// A relation's entry in the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CatalogTable {
    /// `pg_class.relkind`.
    pub(super) kind: String,
    pub(super) row_security: bool,
    pub(super) columns: BTreeSet<String>,
}

/// Relations by schema and name.
pub(super) type CatalogTables = BTreeMap<(String, String), CatalogTable>;

/// Returns `current` and `usable_schemas` without the privileges that triggers may need, and
/// without the schemas used only for them. This keeps those privileges from being revoked.
pub(super) fn exclude_trigger_grants(
    current: BTreeSet<Grant>,
    mut usable_schemas: BTreeSet<String>,
    desired: &BTreeSet<Grant>,
) -> (BTreeSet<Grant>, BTreeSet<String>) {
    let (trigger_grants, current): (BTreeSet<Grant>, BTreeSet<Grant>) = current
        .into_iter()
        .partition(|grant| grant.privilege == TRIGGER_PRIVILEGE);
    let uses_schema =
        |grants: &BTreeSet<Grant>, schema: &String| grants.iter().any(|r| r.schema == *schema);
    usable_schemas
        .retain(|schema| uses_schema(desired, schema) || !uses_schema(&trigger_grants, schema));
    (current, usable_schemas)
}

/// Splits a workflow's table name into schema and name.
pub(super) fn split_name(name: &str) -> (String, String) {
    split_or(DEFAULT_SCHEMA, name)
}

/// Returns the grants for the requested tables that exist, and a message for each request that
/// cannot be met.
pub(super) fn desired_grants(
    desired: &[TableAccess],
    tables: &CatalogTables,
) -> (BTreeSet<Grant>, Vec<String>) {
    let mut grants = BTreeSet::new();
    let mut missing = Vec::new();
    for access in desired {
        let (schema, name) = split_name(&access.table);
        if is_system_schema(&schema) {
            missing.push(format!(
                "{} is in a system schema, which no rule may use",
                access.table
            ));
            continue;
        }
        let Some(table) = tables.get(&(schema.clone(), name.clone())) else {
            missing.push(format!("table {} does not exist", access.table));
            continue;
        };
        // A materialized view is read-only. Its rows are erased by refreshing it.
        let is_view = table.kind == "m";
        if !["r", "p", "m"].contains(&table.kind.as_str()) {
            missing.push(format!("{} is not a table", access.table));
            continue;
        }
        let mut add = |privilege: &str, column: Option<&String>| {
            grants.insert(Grant {
                schema: schema.clone(),
                table: name.clone(),
                privilege: privilege.to_owned(),
                column: column.cloned(),
            });
        };
        add("SELECT", None);
        if access.delete && !is_view {
            add("DELETE", None);
        }
        for column in &access.clear_columns {
            if is_view {
                missing.push(format!(
                    "{} is a materialized view, whose columns cannot be cleared",
                    access.table
                ));
                break;
            }
            if table.columns.contains(column) {
                add("UPDATE", Some(column));
            } else {
                missing.push(format!("table {} has no column {column}", access.table));
            }
        }
    }
    (grants, missing)
}

/// Returns whether a worker with privileges on these tables needs BYPASSRLS. A dedicated policy
/// would not be enough, because restrictive policies would still hide rows. The attribute grants no
/// privilege, so it affects only tables that the worker may access anyway.
pub(super) fn needs_rls_bypass(granted: &CatalogTables) -> bool {
    granted.values().any(|table| table.row_security)
}

/// Builds the status message for the requests that `desired_grants` could not meet.
pub(super) fn describe_missing(database: &str, missing: &[String]) -> String {
    let named = missing
        .iter()
        .take(MAX_NAMED_OBJECTS)
        .cloned()
        .collect::<Vec<_>>();
    let more = match missing.len().saturating_sub(MAX_NAMED_OBJECTS) {
        0 => String::new(),
        more => format!(", and {more} more"),
    };
    format!(
        "cannot erase from all listed tables of database {database}: {}{more}; requests wait until this is fixed",
        named.join(", ")
    )
}

/// Returns the statements that change a role's grants from `current` to `desired`. Set
/// `needs_domicile_schema` if the role also needs `USAGE` on Domicile's schema.
pub(super) fn grant_changes_sql(
    member: &str,
    current: &BTreeSet<Grant>,
    desired: &BTreeSet<Grant>,
    usable_schemas: &BTreeSet<String>,
    needs_domicile_schema: bool,
) -> String {
    let quoted_role = escape_identifier(member);
    let mut sql = String::new();
    let privilege_clause = |grant: &Grant| {
        let column = grant.column.as_deref();
        let column = column.map_or_else(String::new, |c| format!(" ({})", escape_identifier(c)));
        format!(
            "{}{column} ON TABLE {}.{}",
            grant.privilege,
            escape_identifier(&grant.schema),
            escape_identifier(&grant.table)
        )
    };
    for grant in current.difference(desired) {
        sql.push_str(&format!(
            "REVOKE {} FROM {quoted_role} CASCADE;",
            privilege_clause(grant)
        ));
    }
    for grant in desired.difference(current) {
        sql.push_str(&format!(
            "GRANT {} TO {quoted_role};",
            privilege_clause(grant)
        ));
    }
    let mut schemas: BTreeSet<String> = desired.iter().map(|r| r.schema.clone()).collect();
    if needs_domicile_schema {
        schemas.insert(SCHEMA.to_owned());
    }
    for schema in usable_schemas.difference(&schemas) {
        let schema = escape_identifier(schema);
        sql.push_str(&format!(
            "REVOKE ALL ON SCHEMA {schema} FROM {quoted_role} CASCADE;"
        ));
    }
    for schema in schemas.difference(usable_schemas) {
        let schema = escape_identifier(schema);
        sql.push_str(&format!("GRANT USAGE ON SCHEMA {schema} TO {quoted_role};"));
    }
    sql
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn access(table: &str, delete: bool, clear: &[&str]) -> TableAccess {
        TableAccess {
            table: table.into(),
            delete,
            clear_columns: clear.iter().map(|c| (*c).to_owned()).collect(),
            ..TableAccess::default()
        }
    }

    fn table(kind: &str, row_security: bool, columns: &[&str]) -> CatalogTable {
        CatalogTable {
            kind: kind.into(),
            row_security,
            columns: columns.iter().map(|c| (*c).to_owned()).collect(),
        }
    }

    fn catalog(tables: &[(&str, CatalogTable)]) -> CatalogTables {
        tables
            .iter()
            .map(|(name, table)| (split_name(name), table.clone()))
            .collect()
    }

    #[test]
    fn grants_requested_privileges_on_existing_tables() {
        let tables = catalog(&[
            ("customer", table("r", false, &["id"])),
            ("shop.orders", table("p", false, &["id", "name"])),
            ("shop.\"eu.orders-2\"", table("r", false, &["e-mail"])),
            ("hidden", table("r", true, &["id"])),
            ("seen", table("v", false, &["id"])),
            ("letters", table("m", false, &["id"])),
        ]);
        let desired = [
            access("customer", true, &[]),
            access("shop.orders", false, &["name", "gone"]),
            access("shop.\"eu.orders-2\"", true, &["e-mail"]),
            access("hidden", true, &[]),
            access("seen", true, &[]),
            access("letters", true, &[]),
            access("nowhere", true, &[]),
        ];
        let (grants, missing) = desired_grants(&desired, &tables);
        let sql = grant_changes_sql("w", &BTreeSet::new(), &grants, &BTreeSet::new(), true);
        assert_eq!(
            sql.split_terminator(';').collect::<Vec<_>>(),
            [
                "GRANT DELETE ON TABLE \"public\".\"customer\" TO \"w\"",
                "GRANT SELECT ON TABLE \"public\".\"customer\" TO \"w\"",
                "GRANT DELETE ON TABLE \"public\".\"hidden\" TO \"w\"",
                "GRANT SELECT ON TABLE \"public\".\"hidden\" TO \"w\"",
                "GRANT SELECT ON TABLE \"public\".\"letters\" TO \"w\"",
                "GRANT DELETE ON TABLE \"shop\".\"eu.orders-2\" TO \"w\"",
                "GRANT SELECT ON TABLE \"shop\".\"eu.orders-2\" TO \"w\"",
                "GRANT UPDATE (\"e-mail\") ON TABLE \"shop\".\"eu.orders-2\" TO \"w\"",
                "GRANT SELECT ON TABLE \"shop\".\"orders\" TO \"w\"",
                "GRANT UPDATE (\"name\") ON TABLE \"shop\".\"orders\" TO \"w\"",
                "GRANT USAGE ON SCHEMA \"domicile\" TO \"w\"",
                "GRANT USAGE ON SCHEMA \"public\" TO \"w\"",
                "GRANT USAGE ON SCHEMA \"shop\" TO \"w\"",
            ]
        );
        assert_eq!(
            describe_missing("app", &missing),
            "cannot erase from all listed tables of database app: table shop.orders has no column gone, seen is not a table, table \
             nowhere does not exist; requests wait until this is fixed"
        );
    }

    #[test]
    fn keeps_privileges_that_triggers_need() {
        let grant = |schema: &str, table: &str, privilege: &str| Grant {
            schema: schema.into(),
            table: table.into(),
            privilege: privilege.into(),
            column: None,
        };
        let desired: BTreeSet<Grant> = [grant("public", "staff", "DELETE")].into();
        let mut current = desired.clone();
        current.insert(grant("audit", "log", "INSERT"));
        current.insert(grant("payroll", "pay", "SELECT"));
        let usable_schemas = ["audit", "payroll", "public"].map(str::to_owned).into();
        let (current, usable_schemas) = exclude_trigger_grants(current, usable_schemas, &desired);
        assert_eq!(
            grant_changes_sql("w", &current, &desired, &usable_schemas, false),
            "REVOKE SELECT ON TABLE \"payroll\".\"pay\" FROM \"w\" CASCADE;\
             REVOKE ALL ON SCHEMA \"payroll\" FROM \"w\" CASCADE;"
        );
    }

    fn any_grants() -> impl Strategy<Value = BTreeSet<Grant>> {
        let grant = (
            "[ab]",
            "[tu]",
            "SELECT|DELETE|UPDATE",
            proptest::option::of("[xy]"),
        )
            .prop_map(|(schema, table, privilege, column)| Grant {
                schema,
                table,
                privilege,
                column,
            });
        prop::collection::btree_set(grant, 0..8)
    }

    proptest! {
        /// Each statement grants a missing desired privilege or revokes an undesired one. Matching
        /// grants need no statement.
        #[test]
        fn emits_one_statement_per_differing_grant(current in any_grants(), desired in any_grants()) {
            let none = BTreeSet::new();
            let sql = grant_changes_sql("w", &current, &desired, &none, false);
            let on_tables = sql.split_terminator(';').filter(|s| s.contains(" ON TABLE "));
            prop_assert_eq!(on_tables.count(), current.symmetric_difference(&desired).count());
            let schemas: BTreeSet<String> = desired.iter().map(|r| r.schema.clone()).collect();
            prop_assert_eq!(grant_changes_sql("w", &desired, &desired, &schemas, false), "");
        }
    }
}
