//! Reports when erasing one data subject from a SQL database also deletes rows of other people, such
//! as replies to the subject's messages or the members of the subject's team.
//!
//! A cascade into such rows is an omission, because nobody has decided about it. A rule that deletes them
//! is a decision, and gets only advice. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use crate::cascade_export::is_owner_key;
use crate::coverage::{format_key_map, uncovered_child};
use crate::rule_graph::{ForeignKey, RuleGraph, can_find_by, columns_to_clear, matches_column};
use domicile_api::rights_targets::TableErasure;
use domicile_requests::model::{Finding, Severity};

/// Returns an omission for each foreign key along which the database deletes rows that may be another data
/// subject's too. `erased` are the tables that hold a data subject's own rows.
#[must_use]
pub fn shared_cascades(graph: &RuleGraph<'_>, erased: &BTreeSet<u32>) -> Vec<Finding> {
    let omissions = graph.cascades().into_iter().filter_map(|key| {
        let doubt = describe_other_subject(graph, &key, erased)?;
        let child = graph.table_name(key.child);
        let parent = graph.table_name(key.parent);
        let columns = key.columns.join(", ");
        // A declaration would not delete the rows whose parent is only anonymized.
        let remedy = match uncovered_child(graph, &key) {
            Some(remaining) => format!("In addition, {}", remaining.detail),
            None => format!(
                "To delete them, declare {{table: {child}, columns: [{columns}], subjectData: None}} in dataMap. To keep them, add a \
                 rule for {child} with follow: {} and clearColumns: [{}]",
                format_key_map(&key, parent),
                columns_to_clear(key.columns, key.referenced)
            ),
        };
        let detail = format!(
            "deleting a row of {parent} cascades to the rows of {child} that refer to it by {columns}, {doubt}. {remedy}"
        );
        let name = format!("{child}.{}", key.columns.join(","));
        Some(Finding {
            blocks_erasure: true,
            ..Finding::new(Severity::Omission, detail).with_object(name)
        })
    });
    omissions.collect()
}

/// Describes how the rows that `key` leads to can involve another data subject, if they can.
fn describe_other_subject(
    graph: &RuleGraph<'_>,
    key: &ForeignKey<'_>,
    erased: &BTreeSet<u32>,
) -> Option<String> {
    if graph.identifies_subjects(key.child)
        && (key.child == key.parent || !is_owner_key(graph, key))
    {
        return Some("which may belong to other data subjects".to_owned());
    }
    let other = graph.outgoing(key.child).iter().find(|other| {
        other.parent != key.child
            && erased.contains(&other.parent)
            && !graph.is_shared_parent(other.parent)
            && !other.columns.iter().all(|c| key.columns.contains(c))
            && !graph.is_detail_of_owner(key, other)
    })?;
    Some(format!(
        "even if {} in those rows leads to another data subject",
        other.columns.join(", ")
    ))
}

/// Returns a warning for each table in which a `follow` rule deletes rows that also refer to another data
/// subject.
#[must_use]
pub fn follow_warnings(graph: &RuleGraph<'_>) -> Vec<String> {
    let mut warnings = BTreeMap::new();
    for key in graph.foreign_keys().filter(|key| key.child != key.parent) {
        let rules = || graph.rules_of(key.child).map(|(_, rule)| rule);
        if !rules().any(|rule| deletes_by_key(rule, key)) {
            continue;
        }
        let owner_columns = match is_subject_table(graph, key.parent) {
            true => key.columns.iter().collect(),
            false => owner_columns(graph, key.parent),
        };
        let is_known = |column: &String| {
            owner_columns.contains(column) || rules().any(|rule| mentions_column(rule, column))
        };
        let other = graph.outgoing(key.child).iter().find(|other| {
            other.columns != key.columns
                && is_subject_table(graph, other.parent)
                && !other.columns.iter().all(is_known)
        });
        if let Some(other) = other {
            let child = graph.table_name(key.child);
            warnings.entry(key.child).or_insert(format!(
                "erasing a row of {} also deletes the rows of {child} that refer to it, even if {} in those rows refers to another data \
                 subject. To keep those rows, add {} to clearColumns in the rule for {child}",
                graph.table_name(key.parent),
                other.columns.join(", "),
                key.columns.join(", ")
            ));
        }
    }
    warnings.into_values().collect()
}

/// Returns whether a table holds the data subjects themselves rather than rows that they own: a
/// rule searches it by identifier, and it refers to no other such table.
fn is_subject_table(graph: &RuleGraph<'_>, table: u32) -> bool {
    let is_searched = |table| graph.rules_of(table).any(|(_, r)| !r.columns.is_empty());
    let mut outgoing = graph.outgoing(table).iter();
    is_searched(table) && !outgoing.any(|key| key.parent != table && is_searched(key.parent))
}

/// Returns the columns that identify the owner of a table's rows, in that table or in its
/// ancestors.
fn owner_columns<'a>(graph: &RuleGraph<'a>, table: u32) -> BTreeSet<&'a String> {
    let mut owners = BTreeSet::new();
    let mut visited = BTreeSet::new();
    let mut pending = vec![table];
    while let Some(table) = pending.pop() {
        if !visited.insert(table) {
            continue;
        }
        owners.extend(graph.rules_of(table).flat_map(|(_, r)| r.columns.keys()));
        for key in graph.outgoing(table) {
            if is_subject_table(graph, key.parent) {
                owners.extend(key.columns);
            } else {
                pending.push(key.parent);
            }
        }
    }
    owners
}

/// Returns a warning for each table in which several deleting rules match the same identifier in
/// different columns, such as `sender` and `recipient`. A row that matches in one column can
/// identify another data subject in the other.
#[must_use]
pub fn multi_party_warnings(rules: &[TableErasure]) -> Vec<String> {
    let mut matched_columns: BTreeMap<(&str, &str), BTreeSet<&str>> = BTreeMap::new();
    for rule in rules.iter().filter(|rule| rule.clear_columns.is_empty()) {
        if let Some((column, identifier)) = rule.columns.first_key_value()
            && rule.columns.len() == 1
        {
            let columns = matched_columns
                .entry((&rule.table, identifier))
                .or_default();
            columns.insert(column);
        }
    }
    let multi_party = matched_columns
        .into_iter()
        .filter(|(_, columns)| columns.len() > 1);
    let warnings = multi_party.map(|((table, _), columns)| {
        let columns = columns.into_iter().collect::<Vec<_>>().join(" or ");
        format!(
            "an erasure deletes a row of {table} if the data subject appears in {columns}, even if the row also identifies a different \
             data subject in another of these columns. To keep such rows, clear the data subject's columns instead (clearColumns)"
        )
    });
    warnings.collect()
}

/// Returns whether a rule deletes rows by following this foreign key.
fn deletes_by_key(rule: &TableErasure, key: &ForeignKey<'_>) -> bool {
    let mut columns = key.columns.iter();
    rule.clear_columns.is_empty()
        && can_find_by(rule, key.columns)
        && columns.any(|column| rule.follow.contains_key(column))
}

/// Returns whether a rule matches or clears a column.
fn mentions_column(rule: &TableErasure, column: &String) -> bool {
    matches_column(rule, column) || rule.clear_columns.contains(column)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_when_identifier_is_matched_in_several_columns() {
        let rule = |table: &str, column: &str| TableErasure {
            table: table.into(),
            columns: [(column.to_owned(), "userId".to_owned())].into(),
            ..TableErasure::default()
        };
        let mail = |column| rule("mail", column);
        let warnings = multi_party_warnings(&[mail("sender"), mail("recipient")]);
        assert!(
            warnings[0].contains("in recipient or sender"),
            "{warnings:?}"
        );
        assert_eq!(
            multi_party_warnings(&[mail("sender"), rule("note", "recipient")]),
            [""; 0]
        );
        let mut clearing_rule = mail("recipient");
        clearing_rule.clear_columns = vec!["recipient".into()];
        assert_eq!(
            multi_party_warnings(&[mail("sender"), clearing_rule]),
            [""; 0]
        );
    }
}
