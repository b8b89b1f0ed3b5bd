//! Reports foreign keys, column constraints, publications and rewrite rules that make an erasure
//! fail or leave rows behind.

use super::report::{Reach, Said};
use super::seen::{Key, TablesSeen};
use crate::legacy_text;
use crate::postgresql::catalogue::in_statement;
use crate::postgresql::finding_kinds as kinds;
use crate::rule_graph::{
    can_find_by, clears_only_matched_columns, columns_to_clear, matches_column,
};
use domicile_api::rights_targets::TableErasure;
use domicile_ledger::model::Severity;

/// Tables with fewer rows are cheap to scan and need no index.
pub const MANY_ROWS: f64 = 10_000.0;
/// The placeholder in `clearWith` that expands to a different random string in each row.
const RANDOM: &str = "{random}";

/// Adds the findings about the listed tables to `report`.
pub fn check(seen: &TablesSeen, reach: &Reach<'_>, said: &mut Said) {
    for key in &seen.keys {
        if can_refer_to_deleted_row(key, reach) {
            if reach.has(key.child) {
                listed_child(key, reach, said);
            } else {
                unlisted_child(key, reach, said);
            }
        }
        if !key.indexed && key.rows >= MANY_ROWS {
            said.say(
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
    columns(seen, reach, said);
    published(seen, reach, said);
    for rule in &seen.rules {
        let event = match rule.event.as_str() {
            "4" if reach.deletes(rule.table) => "ON DELETE",
            "2" if reach.clearing(rule.table).next().is_some() => "ON UPDATE",
            _ => continue,
        };
        said.say(
            Severity::Blocking,
            kinds::RULES,
            format!(
                "erasures from {} fail because the table has rewrite rule {} {event}: replace the rewrite rule with a trigger",
                rule.table_name, rule.name
            ),
        );
    }
}

/// Returns whether a row can still refer by this key to a row that is deleted. `referencedBy`
/// deletes a row only when no rows other than the data subject's own refer to it, so only those
/// matter, and only if they are kept.
///
/// Unlike [`crate::rule_graph::RuleGraph::is_shared_parent`], this considers only the rules that
/// delete, and applies to partitions.
fn can_refer_to_deleted_row(key: &Key, reach: &Reach<'_>) -> bool {
    let mut deleting = reach
        .rules(key.parent)
        .filter(|r| r.clear_columns.is_empty());
    let only_unshared = reach.deletes(key.parent) && deleting.all(|r| !r.referenced_by.is_empty());
    let finds_own_rows = reach
        .rules(key.child)
        .any(|r| !clears_only_matched_columns(r) || !r.columns.is_empty());
    !only_unshared || (finds_own_rows && !reach.deletes(key.child))
}

/// Returns advice on adding a rule for the referencing table, which may have no column that holds
/// an identifier.
fn advice(key: &Key, reach: &Reach<'_>) -> String {
    let child = &key.child_name;
    let [column] = key.columns.as_slice() else {
        return format!("add a rule for {child}");
    };
    let parent = &key.parent_name;
    let both = if reach.has_name(parent) {
        format!("a rule for {child}")
    } else {
        format!("rules for {parent} and {child}")
    };
    format!(
        "add {both}. If no column of {child} holds an identifier, use follow: {{{column}: {parent}}}. If its rows belong to other data \
         subjects, use that `follow` with clearColumns: [{column}], so that they are not deleted"
    )
}

fn unlisted_child(key: &Key, reach: &Reach<'_>, said: &mut Said) {
    let Key {
        name,
        child_name,
        parent_name,
        ..
    } = key;
    match key.action.as_str() {
        // `ON DELETE CASCADE` deletes the child rows too.
        "c" => {}
        "n" | "d" => said.leave_out(
            "tables that lose what leads to a person",
            child_name,
            format!(
                "rows of {child_name} remain when the referenced rows of {parent_name} are deleted, and lose their link to the data \
                 subject (foreign key {name}): {}",
                advice(key, reach)
            ),
            legacy_text::unlinked_rows(
                child_name,
                parent_name,
                name,
                &key.columns,
                reach.has_name(parent_name),
            ),
        ),
        _ => said.say(
            Severity::Blocking,
            "foreign keys",
            format!(
                "foreign key {name} blocks the erasure from {parent_name} of data subjects who have rows in {child_name}: {}",
                advice(key, reach)
            ),
        ),
    }
}

/// Checks a foreign key from a listed table. Rows that are kept still refer to the deleted row,
/// unless a referencing column is cleared.
fn listed_child(key: &Key, reach: &Reach<'_>, said: &mut Said) {
    if reach.deletes(key.child) {
        if !matches!(key.action.as_str(), "c" | "n" | "d") && may_be_others(key, reach) {
            others_child(key, reach, said);
        }
        return;
    }
    let Key {
        name,
        child_name,
        parent_name,
        ..
    } = key;
    let lets_go = |rule: &TableErasure| {
        let cleared =
            |c: &String| rule.clear_columns.contains(c) && !rule.clear_with.contains_key(c);
        key.columns.iter().any(cleared)
    };
    let holds = reach.clearing(key.child).any(|rule| !lets_go(rule));
    match key.action.as_str() {
        "n" | "d" => {}
        "c" => said.say(
            Severity::Advice,
            "tables whose rows are not kept",
            format!(
                "the rules only clear columns of {child_name}, but its rows are deleted with those of {parent_name}, because foreign key \
                 {name} is ON DELETE CASCADE. If the rows must be kept, change the foreign key to ON DELETE SET NULL"
            ),
        ),
        _ if holds => said.say(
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
/// That is the case if no rule finds rows by this key, and the key refers to an identifier column,
/// to its own table, or to a table that is searched by different identifiers than the referencing
/// one.
fn may_be_others(key: &Key, reach: &Reach<'_>) -> bool {
    if reach
        .rules(key.child)
        .any(|rule| can_find_by(rule, &key.columns))
    {
        return false;
    }
    let known_by = |table| {
        let columns = reach.rules(table).flat_map(|rule| &rule.columns);
        columns.collect::<Vec<(&String, &String)>>()
    };
    let (child, parent) = (known_by(key.child), known_by(key.parent));
    let shared = parent
        .iter()
        .any(|(_, id)| child.iter().any(|(_, other)| other == id));
    let to_person = parent.iter().any(|&(column, _)| {
        let mut pairs = key.columns.iter().zip(&key.referenced);
        pairs.any(|(own, referenced)| referenced == column && !is_matched(own, key, reach))
    });
    !parent.is_empty() && (to_person || key.child == key.parent || !child.is_empty() && !shared)
}

/// Returns whether a rule of the referencing table matches this column of a key. In a key that no
/// rule finds rows by, such a column is a tenant column.
fn is_matched(column: &str, key: &Key, reach: &Reach<'_>) -> bool {
    reach
        .rules(key.child)
        .any(|rule| matches_column(rule, column))
}

fn others_child(key: &Key, reach: &Reach<'_>, said: &mut Said) {
    // Earlier releases did not report a key of which a rule matches a part, and an upgrade must not make a working target unready.
    let is_partly_matched = key.columns.iter().any(|c| is_matched(c, key, reach));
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
    said.say(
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

fn columns(seen: &TablesSeen, reach: &Reach<'_>, said: &mut Said) {
    let table_name = |oid| {
        let table = seen.listed.iter().find(|l| l.oid == oid);
        table.map_or("?", |t| t.name.as_str())
    };
    for column in seen.columns.iter().filter(|c| c.never_null) {
        let becomes_null = |rule: &TableErasure| {
            rule.clear_columns.contains(&column.name) && !rule.clear_with.contains_key(&column.name)
        };
        if reach.clearing(column.table).any(becomes_null) {
            said.say(
                Severity::Blocking,
                kinds::NEVER_NULL,
                format!(
                    "{}.{} does not allow NULL, because of its type or a constraint: set a replacement value for it in clearWith",
                    column.table_name, column.name
                ),
            );
        }
    }
    for unique in &seen.unique {
        // Whether the column has the same value in every cleared row.
        let is_same = |rule: &TableErasure, column: &String| {
            rule.clear_columns.contains(column)
                && match rule.clear_with.get(column) {
                    Some(text) => !text.contains(RANDOM),
                    None => unique.nulls_too,
                }
        };
        let clashes = |rule: &TableErasure| unique.columns.iter().all(|c| is_same(rule, c));
        if !unique.columns.is_empty() && reach.clearing(unique.table).any(clashes) {
            said.say(
                Severity::Blocking,
                "unique columns",
                format!(
                    "only the first erasure from {} can succeed, because every cleared row gets the same value in {}, which must be \
                     unique (index {}): include {RANDOM} in the clearWith value",
                    table_name(unique.table),
                    unique.columns.join(", "),
                    unique.index
                ),
            );
        }
    }
}

fn published(seen: &TablesSeen, reach: &Reach<'_>, said: &mut Said) {
    for published in seen.published.iter().filter(|p| !p.identity) {
        let what = if published.deletes && reach.deletes(published.table) {
            "delete"
        } else if published.updates && reach.clearing(published.table).next().is_some() {
            "update"
        } else {
            continue;
        };
        let table = &published.table_name;
        said.say(
            Severity::Blocking,
            kinds::PUBLISHED,
            format!(
                "PostgreSQL cannot {what} rows of {table}, which is in publication {} and has no replica identity: add a primary key, \
                 or run ALTER TABLE {} REPLICA IDENTITY FULL",
                published.publication,
                in_statement(table)
            ),
        );
    }
}
