//! Works out the joins of erasure rules that set `referencedBy`. Such a rule selects the parent
//! rows that a data subject's rows point to, such as the address that a customer refers to.
//!
//! Several data subjects can share such a row, so a rule skips it while it is referenced by any row
//! that is not being erased. The referencing tables are those with a foreign key, and those that
//! a rule with `parentKey` names. Performs no I/O.

use super::{
    Exclusions, Join, JoinError, RuleJoins, check_parent_key, columns_by_table, source_rules,
};
use crate::rule_graph::{ForeignKey, ReadAccess, RuleGraph, TableRule, reachable};
use domicile_api::rights_targets::TableErasure;

/// A foreign key by which other rows can share a parent row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Referrer {
    /// The ID of the referencing table.
    pub table: u32,
    /// The referencing table's name, as written in a workflow.
    pub name: String,
    /// Pairs of a column in the parent table and a column in the referencing table.
    pub column_pairs: Vec<(String, String)>,
    /// The rules that find the data subject's own rows in the referencing table. Those rows do not
    /// count as sharing.
    pub own_rules: Vec<usize>,
}

fn parent_child_pairs(key: &ForeignKey<'_>) -> Vec<(String, String)> {
    let pairs = key.pairs();
    pairs
        .map(|(child, parent)| (parent.clone(), child.clone()))
        .collect()
}

/// Returns the referencing table and the column pair of a `referencedBy` rule that needs no foreign key.
fn undeclared_reference(
    graph: &RuleGraph<'_>,
    rule: &TableErasure,
) -> Option<(u32, Vec<(String, String)>)> {
    let (column, child) = rule.referenced_by.first_key_value()?;
    let (child, key) = (graph.table_by_name(child)?, rule.parent_key.clone()?);
    let is_free =
        !graph.is_foreign_key_column(child, column) && !graph.is_auto_increment(child, column);
    (is_free && rule.referenced_by.len() == 1).then(|| (child, vec![(key, column.clone())]))
}

/// Resolves the joins of a rule's `referencedBy`.
pub(super) fn referenced_by_joins(
    graph: &RuleGraph<'_>,
    index: usize,
    listed: &TableRule<'_>,
) -> Result<Vec<Join>, JoinError> {
    let name = &listed.rule.table;
    let mut joins = Vec::new();
    for (child, columns) in columns_by_table(&listed.rule.referenced_by) {
        let Some(table) = graph.table_by_name(child) else {
            return Err(JoinError::new(format!(
                "referencedBy in the rule for {name} names {child}, but the target has no rule for {child}: add one"
            )));
        };
        if !graph.has_own_rows(table) {
            return Err(JoinError::new(format!(
                "referencedBy in the rule for {name} names {child}. The rules for {child} only clear a reference to the data subject, so \
                 the rows of {child} may belong to other data subjects. Add the personal data columns of {child} to clearColumns in its \
                 rule"
            )));
        }
        if graph.identifies_subjects(listed.table) {
            return Err(JoinError::new(format!(
                "referencedBy cannot be used for {name}: another rule identifies data subjects in that table, so the row of {name} that \
                 {child} refers to may belong to another data subject. Remove one of the two rules"
            )));
        }
        if let Some((_, column_pairs)) = undeclared_reference(graph, listed.rule) {
            joins.push(Join {
                rules: source_rules(graph, index, table)?,
                column_pairs,
            });
            continue;
        }
        let keys = || {
            graph
                .incoming(listed.table)
                .iter()
                .filter(|k| k.child == table)
        };
        let Some(key) = keys().find(|key| graph.is_referenced_by(listed.rule, key)) else {
            let column_names: Vec<&str> = columns.iter().map(|c| c.as_str()).collect();
            let existing_keys: Vec<String> = keys()
                .map(|k| format!("({})", k.columns.join(", ")))
                .collect();
            let remedy = match existing_keys.as_slice() {
                [] => {
                    "add that foreign key, set parentKey if the column has none, or use `follow` if the key points in the other direction"
                        .to_owned()
                }
                existing_keys => format!(
                    "referencedBy must list all columns of one existing foreign key. Use a separate rule for each key that you need: {}",
                    existing_keys.join(", ")
                ),
            };
            return Err(JoinError::new(format!(
                "referencedBy in the rule for {name} requires a foreign key from {child} ({}) to {name}, which does not exist: {remedy}",
                column_names.join(", ")
            )));
        };
        check_parent_key(listed.rule, key)?;
        joins.push(Join {
            rules: source_rules(graph, index, table)?,
            column_pairs: parent_child_pairs(key),
        });
    }
    Ok(joins)
}

/// Adds to each `referencedBy` rule the conditions under which it skips a row.
pub(super) fn add_exclusions(
    graph: &RuleGraph<'_>,
    resolved: &mut [RuleJoins],
) -> Result<(), JoinError> {
    for (index, listed) in graph.rules.iter().enumerate() {
        if listed.rule.referenced_by.is_empty() {
            continue;
        }
        let dependencies = |rule_index: usize| {
            resolved
                .get(rule_index)
                .into_iter()
                .flat_map(RuleJoins::dependencies)
        };
        let mut exclusions = Exclusions::default();
        let can_share = |table| {
            !listed.rule.ignore_other_references
                || listed
                    .rule
                    .referenced_by
                    .values()
                    .any(|name| graph.table_by_name(name) == Some(table))
        };
        let mut references = Vec::from_iter(
            graph
                .rules_of(listed.table)
                .filter_map(|(_, rule)| undeclared_reference(graph, rule))
                .filter(|(table, _)| can_share(*table)),
        );
        for key in graph.incoming(listed.table) {
            if is_dependent(graph, key) || !can_share(key.child) {
                continue;
            }
            let name = graph.table_name(key.child);
            if key.constraint.access == ReadAccess::None {
                return Err(JoinError::new(format!(
                    "failed to check whether rows of {} are shared: the worker's role cannot read {} in all rows of {name}: {}",
                    listed.rule.table,
                    key.columns.join(", "),
                    graph.grantor.choose_remedy("GRANT SELECT on those columns")
                )));
            }
            references.push((key.child, parent_child_pairs(key)));
        }
        for (table, column_pairs) in references {
            // A rule that depends on this one cannot be evaluated first. Its rows count as sharing,
            // which erases less.
            let own_rules = graph.own_rules_of(table).map(|(rule_index, _)| rule_index);
            exclusions.referrers.push(Referrer {
                table,
                name: graph.table_name(table).to_owned(),
                column_pairs,
                own_rules: own_rules
                    .filter(|rule_index| !reachable(*rule_index, dependencies).contains(&index))
                    .collect(),
            });
        }
        // A row that refers to its owner is reached through that foreign key, regardless of which
        // other rows refer to it.
        let owners = graph.outgoing(listed.table).iter().filter(|key| {
            graph.has_own_rows(key.parent)
                && !graph.is_shared_parent(key.parent)
                && !graph.covers_key(listed.rule, key)
        });
        exclusions.null_keys = owners.map(|key| key.columns.to_vec()).collect();
        let followed = graph
            .own_rules_of(listed.table)
            .filter(|(other, rule)| *other != index && rule.json_path.is_none())
            .flat_map(|(_, rule)| rule.follow.keys());
        exclusions.null_keys.extend(
            followed
                .filter(|column| !graph.is_foreign_key_column(listed.table, column))
                .map(|column| vec![column.clone()]),
        );
        if let Some(rule) = resolved.get_mut(index) {
            rule.exclusions = exclusions;
        }
    }
    Ok(())
}

/// Returns whether the rows of the referencing table are details of the parent row, such as notes
/// on an address: a rule erases them with the parent, and they have no other link to a data
/// subject.
fn is_dependent(graph: &RuleGraph<'_>, key: &ForeignKey<'_>) -> bool {
    let mut other_keys = graph.outgoing(key.child).iter().filter(|k| !k.is_same(key));
    let mut rules = graph.own_rules_of(key.child);
    graph.has_own_rows(key.child)
        && rules.all(|(_, rule)| rule.columns.is_empty() && graph.covers_key(rule, key))
        && !other_keys.any(|k| graph.has_own_rows(k.parent) || !graph.outgoing(k.parent).is_empty())
}
