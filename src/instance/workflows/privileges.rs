//! Computes a worker's desired privileges, and the `GRANT` and `REVOKE` statements that apply them.
//!
//! A worker gets what its workflow requests, on the tables that exist. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use postgres_protocol::escape::escape_identifier;

use super::access::SCHEMA;
use domicile_api::privacy_data_store::TableAccess;
use domicile_api::table_name::split_or;

/// The schema of unqualified table names.
const DEFAULT_SCHEMA: &str = "public";
/// The privilege that the application's triggers may need when a worker erases rows. Domicile never
/// grants it, so a user did, and it allows no reads.
const OF_TRIGGERS: &str = "INSERT";
/// Maximum number of missing objects that a message names.
const NAMED: usize = 5;

/// A privilege on a table, or on one of its columns.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Right {
    pub(super) schema: String,
    pub(super) table: String,
    pub(super) privilege: String,
    pub(super) column: Option<String>,
}

/// A relation's entry in the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Table {
    /// `pg_class.relkind`.
    pub(super) kind: String,
    pub(super) row_security: bool,
    pub(super) columns: BTreeSet<String>,
}

pub(super) type Tables = BTreeMap<(String, String), Table>;

/// Removes the privileges that triggers may need, and the schemas used only for them, from a
/// worker's current grants, so that they are not revoked.
pub(super) fn without_triggers(
    found: BTreeSet<Right>,
    mut usages: BTreeSet<String>,
    wanted: &BTreeSet<Right>,
) -> (BTreeSet<Right>, BTreeSet<String>) {
    let (of_triggers, found): (BTreeSet<Right>, BTreeSet<Right>) = found
        .into_iter()
        .partition(|right| right.privilege == OF_TRIGGERS);
    let has =
        |rights: &BTreeSet<Right>, schema: &String| rights.iter().any(|r| r.schema == *schema);
    usages.retain(|schema| has(wanted, schema) || !has(&of_triggers, schema));
    (found, usages)
}

/// Splits a workflow's table name into schema and name.
pub(super) fn split(name: &str) -> (String, String) {
    split_or(DEFAULT_SCHEMA, name)
}

/// Returns the grants for the requested tables that exist, and a message for each request that
/// cannot be met.
pub(super) fn rights(wanted: &[TableAccess], tables: &Tables) -> (BTreeSet<Right>, Vec<String>) {
    let mut rights = BTreeSet::new();
    let mut missing = Vec::new();
    for access in wanted {
        let (schema, name) = split(&access.table);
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
            rights.insert(Right {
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
    (rights, missing)
}

/// Returns whether a worker with privileges on these tables needs BYPASSRLS. A dedicated policy
/// would not be enough, because restrictive policies would still hide rows. The attribute grants no
/// privilege, so it affects only tables that the worker may access anyway.
pub(super) fn needs_rls_bypass(granted: &Tables) -> bool {
    granted.values().any(|table| table.row_security)
}

pub(super) fn describe_missing(database: &str, missing: &[String]) -> String {
    let named = missing.iter().take(NAMED).cloned().collect::<Vec<_>>();
    let more = match missing.len().saturating_sub(NAMED) {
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
pub(super) fn changes(
    member: &str,
    found: &BTreeSet<Right>,
    wanted: &BTreeSet<Right>,
    usages: &BTreeSet<String>,
    calls: bool,
) -> String {
    let who = escape_identifier(member);
    let mut sql = String::new();
    let on = |right: &Right| {
        let column = right.column.as_deref();
        let column = column.map_or_else(String::new, |c| format!(" ({})", escape_identifier(c)));
        format!(
            "{}{column} ON TABLE {}.{}",
            right.privilege,
            escape_identifier(&right.schema),
            escape_identifier(&right.table)
        )
    };
    for right in found.difference(wanted) {
        sql.push_str(&format!("REVOKE {} FROM {who} CASCADE;", on(right)));
    }
    for right in wanted.difference(found) {
        sql.push_str(&format!("GRANT {} TO {who};", on(right)));
    }
    let mut schemas: BTreeSet<String> = wanted.iter().map(|r| r.schema.clone()).collect();
    if calls {
        schemas.insert(SCHEMA.to_owned());
    }
    for schema in usages.difference(&schemas) {
        let schema = escape_identifier(schema);
        sql.push_str(&format!(
            "REVOKE ALL ON SCHEMA {schema} FROM {who} CASCADE;"
        ));
    }
    for schema in schemas.difference(usages) {
        let schema = escape_identifier(schema);
        sql.push_str(&format!("GRANT USAGE ON SCHEMA {schema} TO {who};"));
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

    fn table(kind: &str, row_security: bool, columns: &[&str]) -> Table {
        Table {
            kind: kind.into(),
            row_security,
            columns: columns.iter().map(|c| (*c).to_owned()).collect(),
        }
    }

    fn there(all: &[(&str, Table)]) -> Tables {
        all.iter()
            .map(|(name, table)| (split(name), table.clone()))
            .collect()
    }

    #[test]
    fn what_is_asked_for_is_granted_on_what_is_there() {
        let tables = there(&[
            ("customer", table("r", false, &["id"])),
            ("shop.orders", table("p", false, &["id", "name"])),
            ("shop.\"eu.orders-2\"", table("r", false, &["e-mail"])),
            ("hidden", table("r", true, &["id"])),
            ("seen", table("v", false, &["id"])),
            ("letters", table("m", false, &["id"])),
        ]);
        let wanted = [
            access("customer", true, &[]),
            access("shop.orders", false, &["name", "gone"]),
            access("shop.\"eu.orders-2\"", true, &["e-mail"]),
            access("hidden", true, &[]),
            access("seen", true, &[]),
            access("letters", true, &[]),
            access("nowhere", true, &[]),
        ];
        let (rights, missing) = rights(&wanted, &tables);
        let sql = changes("w", &BTreeSet::new(), &rights, &BTreeSet::new(), true);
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
    fn what_triggers_need_is_left_as_it_is() {
        let right = |schema: &str, table: &str, privilege: &str| Right {
            schema: schema.into(),
            table: table.into(),
            privilege: privilege.into(),
            column: None,
        };
        let wanted: BTreeSet<Right> = [right("public", "staff", "DELETE")].into();
        let mut found = wanted.clone();
        found.insert(right("audit", "log", "INSERT"));
        found.insert(right("payroll", "pay", "SELECT"));
        let usages = ["audit", "payroll", "public"].map(str::to_owned).into();
        let (found, usages) = without_triggers(found, usages, &wanted);
        assert_eq!(
            changes("w", &found, &wanted, &usages, false),
            "REVOKE SELECT ON TABLE \"payroll\".\"pay\" FROM \"w\" CASCADE;\
             REVOKE ALL ON SCHEMA \"payroll\" FROM \"w\" CASCADE;"
        );
    }

    fn any_rights() -> impl Strategy<Value = BTreeSet<Right>> {
        let right = (
            "[ab]",
            "[tu]",
            "SELECT|DELETE|UPDATE",
            proptest::option::of("[xy]"),
        )
            .prop_map(|(schema, table, privilege, column)| Right {
                schema,
                table,
                privilege,
                column,
            });
        prop::collection::btree_set(right, 0..8)
    }

    proptest! {
        /// Each statement grants a missing desired privilege or revokes an undesired one. Matching
        /// grants need no statement.
        #[test]
        fn nothing_is_granted_that_is_not_wanted(found in any_rights(), wanted in any_rights()) {
            let none = BTreeSet::new();
            let sql = changes("w", &found, &wanted, &none, false);
            let on_tables = sql.split_terminator(';').filter(|s| s.contains(" ON TABLE "));
            prop_assert_eq!(on_tables.count(), found.symmetric_difference(&wanted).count());
            let schemas: BTreeSet<String> = wanted.iter().map(|r| r.schema.clone()).collect();
            prop_assert_eq!(changes("w", &wanted, &wanted, &schemas, false), "");
        }
    }
}
