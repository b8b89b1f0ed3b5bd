//! Part of the PostgreSQL coverage scan (a periodic check of a database for personal data that the
//! configured erasure rules miss). Reports foreign keys, column constraints, publications and
//! rewrite rules (`CREATE RULE`) that make an erasure fail or leave rows behind.
//!
//! A "listed" table is one that an erasure rule names. Such a rule deletes the data subject's rows
//! or, with `clearColumns`, sets columns to NULL or to their `clearWith` value.

use super::report::{CoveredTables, ReportBuilder};
use super::snapshot::{CatalogSnapshot, IncomingKey};
use crate::postgresql::catalog::quote_table_name;
use crate::postgresql::finding_kinds as kinds;
use crate::rule_graph::{
    can_find_by, clears_only_matched_columns, columns_to_clear, matches_column,
};
use domicile_api::rights_targets::TableErasure;
use domicile_requests::model::Severity;

/// Tables with fewer rows are cheap to scan and need no index.
pub const LARGE_TABLE_ROWS: f64 = 10_000.0;
/// The placeholder in `clearWith` that expands to a different random string in each row.
const RANDOM_PLACEHOLDER: &str = "{random}";

/// Adds the findings about the listed tables to `report`.
pub fn check(snapshot: &CatalogSnapshot, covered: &CoveredTables<'_>, report: &mut ReportBuilder) {
    for key in &snapshot.foreign_keys {
        if can_refer_to_deleted_row(key, covered) {
            if covered.contains(key.child) {
                check_listed_child(key, covered, report);
            } else {
                check_unlisted_child(key, covered, report);
            }
        }
        if !key.indexed && key.rows >= LARGE_TABLE_ROWS {
            report.add_message(
                Severity::Advice,
                "foreign keys without an index",
                format!(
                    "for each row deleted from {}, PostgreSQL scans all of {}, which has no index on {} (foreign key {}): create an \
                     index on these columns",
                    key.parent_name,
                    key.child_name,
                    key.columns.join(", "),
                    key.name
                ),
            );
        }
    }
    check_column_constraints(snapshot, covered, report);
    check_replica_identity(snapshot, covered, report);
    for rule in &snapshot.rewrite_rules {
        let event = match rule.event.as_str() {
            "4" if covered.deletes_from(rule.table) => "ON DELETE",
            "2" if covered.clearing_rules(rule.table).next().is_some() => "ON UPDATE",
            _ => continue,
        };
        report.add_message(
            Severity::Blocking,
            kinds::REWRITE_RULES,
            format!(
                "erasures from {} fail because the table has rewrite rule {} {event}: replace the rewrite rule with a trigger",
                rule.table_name, rule.name
            ),
        );
    }
}

/// Returns whether an erasure can delete a parent row while a child row still refers to it by
/// `key`.
///
/// Usually it can. The exception is a parent table whose deleting rules all use `referencedBy`,
/// because such rules skip rows that other people's rows refer to. The result is then true only if
/// the erasure keeps the data subject's own child rows.
///
/// Unlike [`crate::rule_graph::RuleGraph::is_shared_parent`], this considers only the rules that
/// delete, and applies to partitions.
fn can_refer_to_deleted_row(key: &IncomingKey, covered: &CoveredTables<'_>) -> bool {
    let mut deleting = covered
        .rules(key.parent)
        .filter(|r| r.clear_columns.is_empty());
    let only_unshared =
        covered.deletes_from(key.parent) && deleting.all(|r| !r.referenced_by.is_empty());
    let finds_own_rows = covered
        .rules(key.child)
        .any(|r| !clears_only_matched_columns(r) || !r.columns.is_empty());
    !only_unshared || (finds_own_rows && !covered.deletes_from(key.child))
}

/// Returns advice on adding a rule for the referencing table, which may have no column that holds
/// an identifier.
fn add_rule_advice(key: &IncomingKey, covered: &CoveredTables<'_>) -> String {
    let child = &key.child_name;
    let [column] = key.columns.as_slice() else {
        return format!("add a rule for {child}");
    };
    let parent = &key.parent_name;
    let rules_to_add = if covered.contains_name(parent) {
        format!("a rule for {child}")
    } else {
        format!("rules for {parent} and {child}")
    };
    format!(
        "add {rules_to_add}. If no column of {child} holds an identifier, use follow: {{{column}: {parent}}}. If its rows belong to other data \
         subjects, use that `follow` with clearColumns: [{column}], so that they are not deleted"
    )
}

/// Checks a foreign key from a table without a rule. Depending on its `ON DELETE` action, the
/// referencing rows are deleted too, lose their link to the data subject, or block the erasure.
fn check_unlisted_child(
    key: &IncomingKey,
    covered: &CoveredTables<'_>,
    report: &mut ReportBuilder,
) {
    let IncomingKey {
        name,
        child_name,
        parent_name,
        ..
    } = key;
    match key.action.as_str() {
        // `ON DELETE CASCADE` deletes the child rows too.
        "c" => {}
        "n" | "d" => report.add_omission(
            "tables that lose what leads to a person",
            child_name,
            format!(
                "rows of {child_name} remain when the referenced rows of {parent_name} are deleted, and lose their link to the data \
                 subject (foreign key {name}): {}",
                add_rule_advice(key, covered)
            ),
        ),
        _ => report.add_message(
            Severity::Blocking,
            "foreign keys",
            format!(
                "foreign key {name} blocks the erasure from {parent_name} of data subjects who have rows in {child_name}: {}",
                add_rule_advice(key, covered)
            ),
        ),
    }
}

/// Checks a foreign key from a listed table. Rows that are kept still refer to the deleted row,
/// unless a referencing column is cleared.
fn check_listed_child(key: &IncomingKey, covered: &CoveredTables<'_>, report: &mut ReportBuilder) {
    if covered.deletes_from(key.child) {
        if !matches!(key.action.as_str(), "c" | "n" | "d")
            && may_belong_to_other_subjects(key, covered)
        {
            report_other_subjects_rows(key, covered, report);
        }
        return;
    }
    let IncomingKey {
        name,
        child_name,
        parent_name,
        ..
    } = key;
    let clears_key = |rule: &TableErasure| {
        let cleared =
            |c: &String| rule.clear_columns.contains(c) && !rule.clear_with.contains_key(c);
        key.columns.iter().any(cleared)
    };
    let keeps_reference = covered
        .clearing_rules(key.child)
        .any(|rule| !clears_key(rule))
        && !covered.clearing_rules(key.child).any(|rule| {
            clears_key(rule) && rule.only.is_empty() && can_find_by(rule, &key.columns)
        });
    match key.action.as_str() {
        "n" | "d" => {}
        "c" => report.add_message(
            Severity::Advice,
            "tables whose rows are not kept",
            format!(
                "the rules only clear columns of {child_name}, but its rows are deleted with those of {parent_name}, because foreign key \
                 {name} is ON DELETE CASCADE. If the rows must be kept, change the foreign key to ON DELETE SET NULL"
            ),
        ),
        _ if keeps_reference => report.add_message(
            Severity::Blocking,
            "foreign keys",
            format!(
                "foreign key {name} blocks deletions from {parent_name}, because the rules keep the referencing rows of {child_name}: \
                 add {} to clearColumns, without a clearWith value, so that the reference becomes NULL",
                key.columns.join(" or ")
            ),
        ),
        _ => {}
    }
}

/// Returns whether the referencing rows may belong to other data subjects, and so remain after an
/// erasure.
///
/// Returns false if a rule finds rows by this key, or if no `where` rule searches the parent table.
/// Otherwise, any of these is enough:
///
/// - The key refers to a column that holds an identifier.
/// - The key refers to its own table.
/// - Both tables are searched by identifiers, and have none in common.
fn may_belong_to_other_subjects(key: &IncomingKey, covered: &CoveredTables<'_>) -> bool {
    if covered
        .rules(key.child)
        .any(|rule| can_find_by(rule, &key.columns))
    {
        return false;
    }
    let identifier_columns = |table| {
        let columns = covered.rules(table).flat_map(|rule| &rule.columns);
        columns.collect::<Vec<(&String, &String)>>()
    };
    let (child, parent) = (
        identifier_columns(key.child),
        identifier_columns(key.parent),
    );
    let shares_identifier = parent
        .iter()
        .any(|(_, id)| child.iter().any(|(_, other)| other == id));
    let refers_to_subject = parent.iter().any(|&(column, _)| {
        let mut pairs = key.columns.iter().zip(&key.referenced);
        pairs.any(|(child_column, referenced)| {
            referenced == column && !child_rule_matches(child_column, key, covered)
        })
    });
    !parent.is_empty()
        && (refers_to_subject || key.child == key.parent || !child.is_empty() && !shares_identifier)
}

/// Returns whether a rule of the referencing table matches `column`. Callers use this to recognize
/// the tenant column of a composite key, such as `tenant_id` in `(tenant_id, manager_id)`.
fn child_rule_matches(column: &str, key: &IncomingKey, covered: &CoveredTables<'_>) -> bool {
    covered
        .rules(key.child)
        .any(|rule| matches_column(rule, column))
}

fn report_other_subjects_rows(
    key: &IncomingKey,
    covered: &CoveredTables<'_>,
    report: &mut ReportBuilder,
) {
    // Earlier releases did not report a key of which a rule matches a part, and an upgrade must not
    // make a working target unready.
    let is_partly_matched = key
        .columns
        .iter()
        .any(|c| child_rule_matches(c, key, covered));
    let severity = if is_partly_matched {
        Severity::Advice
    } else {
        Severity::Blocking
    };
    let (child, parent) = (&key.child_name, &key.parent_name);
    let columns = key.columns.join(", ");
    let follow: Vec<String> = key
        .columns
        .iter()
        .map(|c| format!("{c}: {parent}"))
        .collect();
    report.add_message(
        severity,
        "foreign keys of listed tables",
        format!(
            "a data subject cannot be erased from {parent} while other data subjects' rows in {child} refer to the row by {columns} \
             (foreign key {}): add another rule for {child} with follow: {{{}}} and clearColumns: [{}]. Without clearColumns, that rule \
             would delete those rows",
            key.name,
            follow.join(", "),
            columns_to_clear(&key.columns, &key.referenced)
        ),
    );
}

/// Reports cleared columns whose new value would violate a NOT NULL or a unique constraint.
fn check_column_constraints(
    snapshot: &CatalogSnapshot,
    covered: &CoveredTables<'_>,
    report: &mut ReportBuilder,
) {
    let table_name = |oid| {
        let table = snapshot.listed.iter().find(|l| l.oid == oid);
        table.map_or("?", |t| t.name.as_str())
    };
    for column in snapshot.columns.iter().filter(|c| c.never_null) {
        let becomes_null = |rule: &TableErasure| {
            rule.clear_columns.contains(&column.name) && !rule.clear_with.contains_key(&column.name)
        };
        if covered.clearing_rules(column.table).any(becomes_null) {
            report.add_message(
                Severity::Blocking,
                kinds::NOT_NULL_COLUMNS,
                format!(
                    "{}.{} does not allow NULL, because of its type or a constraint: set a replacement value for it in clearWith",
                    column.table_name, column.name
                ),
            );
        }
    }
    for unique in &snapshot.unique_indexes {
        // Whether the column has the same value in every cleared row.
        let is_constant = |rule: &TableErasure, column: &String| {
            rule.clear_columns.contains(column)
                && match rule.clear_with.get(column) {
                    Some(text) => !text.contains(RANDOM_PLACEHOLDER),
                    None => unique.nulls_not_distinct,
                }
        };
        let violates_index =
            |rule: &TableErasure| unique.columns.iter().all(|c| is_constant(rule, c));
        if !unique.columns.is_empty() && covered.clearing_rules(unique.table).any(violates_index) {
            report.add_message(
                Severity::Blocking,
                "unique columns",
                format!(
                    "only the first erasure from {} can succeed, because every cleared row gets the same value in {}, which must be \
                     unique (index {}): include {RANDOM_PLACEHOLDER} in the clearWith value",
                    table_name(unique.table),
                    unique.columns.join(", "),
                    unique.index
                ),
            );
        }
    }
}

/// Reports published tables without a replica identity, in which PostgreSQL rejects the erasure.
fn check_replica_identity(
    snapshot: &CatalogSnapshot,
    covered: &CoveredTables<'_>,
    report: &mut ReportBuilder,
) {
    for published in snapshot
        .publications
        .iter()
        .filter(|p| !p.has_replica_identity)
    {
        let operation = if published.deletes && covered.deletes_from(published.table) {
            "delete"
        } else if published.updates && covered.clearing_rules(published.table).next().is_some() {
            "update"
        } else {
            continue;
        };
        let table = &published.table_name;
        report.add_message(
            Severity::Blocking,
            kinds::MISSING_REPLICA_IDENTITY,
            format!(
                "PostgreSQL cannot {operation} rows of {table}, which is in publication {} and has no replica identity: add a primary key, \
                 or run ALTER TABLE {} REPLICA IDENTITY FULL",
                published.publication,
                quote_table_name(table)
            ),
        );
    }
}
