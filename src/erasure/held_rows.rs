//! Plans how a SQL connector finds the rows of a held data subject that no rule selects: those that the
//! database would delete or unlink in that subject's erasure. Foreign keys can form cycles, as those of
//! replies do, so a connector follows them until it finds no new row. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ptr::from_ref;

use crate::rule_graph::{ForeignKey, OnDelete, ReadAccess, RuleGraph, reachable};

/// A foreign key whose `ON DELETE` action can change held rows.
pub struct ActingKey {
    pub child: u32,
    pub child_name: String,
    pub parent: u32,
    pub parent_name: String,
    /// Each referencing column, with the column that it refers to.
    pub column_pairs: Vec<(String, String)>,
    /// The indexes of the keys that act on the rows that this one deletes.
    pub next: Vec<usize>,
}

/// What the fingerprints of [`crate::guards::HeldRows`] need beyond the workflow's rules.
#[derive(Default)]
pub struct HeldRowsPlan {
    pub keys: Vec<ActingKey>,
    /// A table of `keys` that the worker's role cannot read.
    pub unreadable: Option<String>,
    keys_by_rule: BTreeMap<usize, Vec<usize>>,
    key_columns: BTreeMap<u32, BTreeSet<String>>,
}

impl HeldRowsPlan {
    #[must_use]
    pub fn new(graph: &RuleGraph<'_>) -> Self {
        let uncovered = uncovered_keys(graph);
        let mut keys = acting_keys(graph, &uncovered);
        let needed = needed_tables(graph, &keys);
        keys.retain(|(key, _)| needed.contains(&key.child));
        let mut by_parent: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
        for (index, (key, _)) in keys.iter().enumerate() {
            by_parent.entry(key.parent).or_default().push(index);
        }

        let mut plan = Self::default();
        for (index, (key, is_covered)) in keys.iter().enumerate() {
            for (rule, _) in graph.own_rules_of(key.parent).filter(|_| !*is_covered) {
                plan.keys_by_rule.entry(rule).or_default().push(index);
            }
            let columns = plan.key_columns.entry(key.child).or_default();
            columns.extend(key.columns.iter().cloned());
            // A row that the database only unlinks keeps its children.
            let next = by_parent.get(&key.child).filter(|_| deletes(key));
            let child_name = graph.table_name(key.child).to_owned();
            let access = key.constraint.access;
            if access == ReadAccess::None || access == ReadAccess::KeyColumns && next.is_some() {
                plan.unreadable = Some(child_name.clone());
            }
            plan.keys.push(ActingKey {
                child: key.child,
                child_name,
                parent: key.parent,
                parent_name: graph.table_name(key.parent).to_owned(),
                column_pairs: key.pairs().map(|(a, b)| (a.clone(), b.clone())).collect(),
                next: next.cloned().unwrap_or_default(),
            });
        }
        plan
    }

    /// Returns the indexes of the keys that act on the rows of a rule.
    #[must_use]
    pub fn keys_of_rule(&self, rule: usize) -> &[usize] {
        self.keys_by_rule.get(&rule).map_or(&[], Vec::as_slice)
    }

    /// Returns the foreign key columns by which the database may delete or change a table's rows.
    pub fn key_columns(&self, table: u32) -> impl Iterator<Item = &String> {
        self.key_columns.get(&table).into_iter().flatten()
    }
}

fn deletes(key: &ForeignKey<'_>) -> bool {
    key.constraint.on_delete == OnDelete::Cascade
}

/// Returns the foreign keys whose action an erasure triggers, and whether a rule covers each. Such a rule
/// decides only about the children of the data subject's own rows, and not of those that a cascade deletes.
fn acting_keys<'a>(
    graph: &RuleGraph<'a>,
    uncovered: &[ForeignKey<'a>],
) -> Vec<(ForeignKey<'a>, bool)> {
    let children = |table| {
        let keys = graph.incoming(table).iter();
        keys.filter(|key| deletes(key)).map(|key| key.child)
    };
    let cascades = uncovered.iter().filter(|key| deletes(key));
    let deleted: BTreeSet<u32> = cascades
        .flat_map(|key| reachable(key.child, children))
        .collect();
    let known = BTreeSet::from_iter(uncovered.iter().map(|key| from_ref(key.constraint)));
    let mut keys: Vec<_> = uncovered.iter().map(|key| (*key, false)).collect();
    for key in deleted.iter().flat_map(|table| graph.incoming(*table)) {
        let acts = deletes(key) || key.constraint.on_delete == OnDelete::Unlink;
        if acts && !known.contains(&from_ref(key.constraint)) {
            keys.push((*key, true));
        }
    }
    keys
}

/// A row that an erasure can reach by only one key changes only with its parent, which is protected. Its
/// table therefore needs no query and no privilege, unless it leads to other tables that do.
fn needed_tables(graph: &RuleGraph<'_>, keys: &[(ForeignKey<'_>, bool)]) -> BTreeSet<u32> {
    let mut parents: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for (key, _) in keys {
        parents.entry(key.child).or_default().push(key.parent);
    }
    let shared = parents
        .iter()
        .filter(|(table, all)| all.len() > 1 || graph.rules_of(**table).next().is_some());
    let parents_of = |table: u32| parents.get(&table).cloned().unwrap_or_default();
    shared
        .flat_map(|(table, _)| reachable(*table, parents_of))
        .collect()
}

/// Returns the foreign keys whose `ON DELETE` action an erasure triggers, except those that a rule covers.
fn uncovered_keys<'a>(graph: &RuleGraph<'a>) -> Vec<ForeignKey<'a>> {
    let mut keys = graph.cascades();
    let deleting = graph.rules.iter().filter(|listed| {
        listed.rule.clear_columns.is_empty() && listed.rule.referenced_by.is_empty()
    });
    let deleted: BTreeSet<u32> = deleting
        .map(|listed| listed.table)
        .chain(keys.iter().map(|key| key.child))
        .collect();
    let incoming = deleted.iter().flat_map(|table| graph.incoming(*table));
    keys.extend(
        incoming
            .filter(|key| key.constraint.on_delete == OnDelete::Unlink && !graph.is_covered(key)),
    );
    keys
}
