//! Part of the PostgreSQL coverage scan (a periodic check of a database for personal data that the
//! configured erasure rules miss). Reports copies of data that an erasure does not reach:
//! materialized views, related and look-alike tables, other databases and servers, large objects,
//! statement statistics and retained WAL.
//!
//! Most findings are omissions, which the user must cover with a rule or explicitly accept. A
//! "listed" table is one that an erasure rule names.

use std::collections::{BTreeMap, BTreeSet};

use super::report::{CoveredTables, ReportBuilder, format_names};
use super::rule_scope::find_polymorphic_columns;
use super::snapshot::{CatalogSnapshot, TableWithIdentifier};
use crate::polymorphic_columns::{discriminator_column, normalize_name};
use domicile_api::rights_targets::TableErasure;
use domicile_requests::model::Severity;

/// A table with fewer columns may have the same columns as another by coincidence.
const MIN_LOOK_ALIKE_COLUMNS: usize = 3;

/// Extensions that store statements together with their values.
const STATEMENT_HISTORY_EXTENSIONS: [&str; 3] = ["pg_qualstats", "pg_stat_monitor", "powa"];

/// Adds the findings about data copies to `report`.
pub fn check(
    snapshot: &CatalogSnapshot,
    rules: &[TableErasure],
    covered: &CoveredTables<'_>,
    report: &mut ReportBuilder,
) {
    for view in snapshot.views.iter().filter(|v| !covered.contains(v.oid)) {
        let name = &view.name;
        report.add_omission(
            "materialized views",
            name,
            format!(
                "materialized view {name} retains data from {} until it is refreshed: add a rule for the view, as for a table, so that \
                 each erasure stays open until the view is refreshed",
                view.base
            ),
        );
    }
    for view in snapshot.listed.iter().filter(|l| l.kind == "m") {
        report.add_message(
            Severity::Advice,
            "materialized views that have a rule",
            format!(
                "if a data subject appears in materialized view {}, their erasure is not completed until the view is refreshed: refresh \
                 it frequently",
                view.name
            ),
        );
    }
    check_related_tables(snapshot, report);
    check_similar_tables(snapshot, rules, covered, report);
    check_external_copies(snapshot, covered, report);
    check_server_state(snapshot, report);
}

/// Reports unlisted parent tables, foreign partitions, and tables that rewrite rules refer to.
fn check_related_tables(snapshot: &CatalogSnapshot, report: &mut ReportBuilder) {
    for table in &snapshot.parents {
        let (child, parent) = (&table.child, &table.parent);
        let relation = if table.partition {
            "is a partition of {parent}, whose other partitions"
        } else {
            "inherits from {parent}, whose other rows"
        };
        let relation = relation.replace("{parent}", parent);
        report.add_omission(
            "parents of tables",
            parent,
            format!(
                "{child} {relation} may hold data about the same data subjects: add a rule for {parent}"
            ),
        );
    }
    for table in snapshot.listed.iter().filter(|l| l.kind == "f" && !l.root) {
        report.add_omission(
            "foreign tables",
            &table.name,
            format!(
                "{} is a foreign table that is a partition or child of a table in the rules, and Domicile does not check the remote \
                 server for copies of its data: add that server as a separate target",
                table.name
            ),
        );
    }
    for rule in &snapshot.rewrite_rules {
        for other in &rule.others {
            report.add_omission(
                "tables that rules fill",
                other,
                format!(
                    "rewrite rule {} on {} references {other}, which may hold personal data and is not covered by the erasure rules: \
                     add an erasure rule for {other} if the rewrite rule writes to it",
                    rule.name, rule.table_name
                ),
            );
        }
    }
}

/// Reports unlisted tables that have the same columns as a listed one, or a column that is named
/// like an identifier.
fn check_similar_tables(
    snapshot: &CatalogSnapshot,
    rules: &[TableErasure],
    covered: &CoveredTables<'_>,
    report: &mut ReportBuilder,
) {
    for look_alike in snapshot
        .similar
        .look_alikes
        .iter()
        .filter(|t| !covered.contains(t.oid))
    {
        let (name, original) = (&look_alike.name, &look_alike.original);
        if look_alike.columns >= MIN_LOOK_ALIKE_COLUMNS || name.starts_with(original.as_str()) {
            report.add_omission(
                "tables with the columns of listed ones",
                name,
                format!(
                    "{name} has exactly the same columns as {original}, so it may be a copy or a detached partition: add a rule for it, or \
                     drop it"
                ),
            );
        }
    }
    let polymorphic: BTreeSet<String> = find_polymorphic_columns(snapshot, rules)
        .iter()
        .map(|m| normalize_name(m.column))
        .collect();
    for table in snapshot
        .similar
        .with_identifier_columns
        .iter()
        .filter(|n| !covered.contains(n.oid))
    {
        let name = &table.name;
        let Some((column, discriminator)) = identifier_column(table, &polymorphic) else {
            continue;
        };
        let filter_hint = discriminator.map_or_else(String::new, |discriminator| {
            format!(". Include only: {{{discriminator}: …}} in the rule, because the column also holds the IDs of other entity types")
        });
        report.add_omission(
            "tables with a column that may identify people",
            name,
            format!(
                "{name} is not covered by the rules, and its column {column} is named like an identifier: add a rule for the table if it \
                 holds personal data{filter_hint}"
            ),
        );
    }
    if snapshot.similar.timed_out {
        report.add_message(
            Severity::Advice,
            "searches",
            "the search for copies of the tables in the rules timed out, because the database has too many tables: check for copies \
             manually"
                .into(),
        );
    }
}

/// Returns the column that may identify data subjects, with its discriminator if it has one.
/// Columns in `polymorphic` count only if the table has a discriminator for them.
fn identifier_column<'n>(
    table: &'n TableWithIdentifier,
    polymorphic: &BTreeSet<String>,
) -> Option<(&'n str, Option<&'n str>)> {
    let discriminator =
        |column: &str| discriminator_column(column, table.columns.iter().map(String::as_str));
    let candidates = || table.identifier_columns.iter().map(String::as_str);
    let unambiguous = candidates().find(|column| !polymorphic.contains(&normalize_name(column)));
    let column =
        unambiguous.or_else(|| candidates().find(|column| discriminator(column).is_some()))?;
    Some((column, discriminator(column)))
}

/// Reports other databases, publications, subscriptions and large objects.
fn check_external_copies(
    snapshot: &CatalogSnapshot,
    covered: &CoveredTables<'_>,
    report: &mut ReportBuilder,
) {
    for database in &snapshot.databases {
        let name = &database.name;
        report.add_omission(
            "databases",
            &format!("database {name}"),
            format!(
                "the store also has database {name}, which these rules do not cover: add it as a separate target with urlFrom, and then \
                 accept this omission for the current target"
            ),
        );
    }
    let mut publications: BTreeMap<&str, (bool, Vec<&str>)> = BTreeMap::new();
    for published in &snapshot.publications {
        let entry = publications.entry(&published.publication).or_default();
        entry.0 = published.deletes;
        entry.1.push(&published.table_name);
    }
    for (publication, (deletes, tables)) in publications {
        let retention = if deletes {
            "keep a copy and possibly a change history"
        } else {
            "keep a copy and do not receive deletions"
        };
        let remedy = match publication {
            "domicile_import" => "wait for the cutover of the import, which removes it",
            _ => "add the subscribers as targets",
        };
        report.add_omission(
            "publications",
            &format!("publication {publication}"),
            format!(
                "publication {publication} replicates {} to subscribers, which {retention}: {remedy}",
                format_names(&tables)
            ),
        );
    }
    for subscribed in &snapshot.subscriptions {
        report.add_omission(
            "subscriptions",
            &format!("subscription {} of {}", subscribed.subscription, subscribed.table_name),
            format!(
                "{} is replicated by subscription {} from another database, which keeps its own copy of the rows: add that database as \
                 a target",
                subscribed.table_name, subscribed.subscription
            ),
        );
    }
    let columns = snapshot.columns.iter().filter(|c| c.large_object);
    for column in columns.filter(|c| !covered.is_partition(c.table)) {
        let manages_column = |t: &&super::snapshot::Trigger| {
            let mut arguments = t.arguments.split("\\000");
            t.table == column.table && arguments.any(|a| a == column.name)
        };
        if snapshot.triggers.iter().find(manages_column).is_none() {
            report.add_omission(
                "columns with large objects",
                &format!("{}.{}", column.table_name, column.name),
                format!(
                    "{}.{} may reference large objects, which remain when the row is deleted: remove them with a trigger (lo_manage \
                     from the lo extension)",
                    column.table_name, column.name
                ),
            );
        }
    }
}

/// Reports server state that retains erased data: statement statistics, inactive replication slots
/// and old prepared transactions.
fn check_server_state(snapshot: &CatalogSnapshot, report: &mut ReportBuilder) {
    let has_extension = |name: &str| snapshot.extensions.iter().any(|e| e.name == name);
    for name in STATEMENT_HISTORY_EXTENSIONS
        .into_iter()
        .filter(|name| has_extension(name))
    {
        report.add_omission(
            "extensions",
            &format!("extension {name}"),
            format!("extension {name} stores statements with their values, which may include personal data: reset its statistics \
                     regularly"),
        );
    }
    if has_extension("pg_stat_statements") {
        report.add_message(
            Severity::Advice,
            "extensions",
            "extension pg_stat_statements may store the values in some statements, which may include personal data: run SELECT \
             pg_stat_statements_reset() regularly"
                .into(),
        );
    }
    for slot in &snapshot.inactive_slots {
        report.add_omission(
            "replication slots",
            &format!("replication slot {}", slot.name),
            format!(
                "replication slot {} is inactive, so the server retains WAL that contains erased rows: resume the slot's consumer, or \
                 drop the slot",
                slot.name
            ),
        );
    }
    if snapshot.old_prepared_transactions > 0 {
        report.add_omission(
            "prepared transactions",
            "prepared transactions",
            format!(
                "VACUUM cannot remove erased rows while prepared transactions remain open ({} older than one hour): find them in \
                 pg_prepared_xacts, and commit them or roll them back",
                snapshot.old_prepared_transactions
            ),
        );
    }
}
