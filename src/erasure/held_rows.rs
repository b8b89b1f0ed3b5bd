//! Plans how a SQL connector finds the rows of a held data subject that no rule selects: those that the
//! database would delete or unlink in that subject's erasure. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use crate::cascade_export::{CascadeRule, DraftRule, TableDependencies, finalize_rules};
use crate::rule_graph::{ForeignKey, OnDelete, ReadAccess, RuleGraph, reachable};

/// What the fingerprints of [`crate::guards::HeldRows`] need beyond the workflow's rules.
pub struct HeldRowsPlan {
    /// Indexed after the workflow's rules.
    pub rules: Vec<CascadeRule>,
    /// A table of `rules` whose foreign keys the worker's role cannot read.
    pub unreadable: Option<String>,
    key_columns: BTreeMap<u32, BTreeSet<String>>,
}

impl HeldRowsPlan {
    #[must_use]
    pub fn new(graph: &RuleGraph<'_>) -> Self {
        let keys = acting_keys(graph);
        let mut keys_by_child: BTreeMap<u32, Vec<&ForeignKey<'_>>> = BTreeMap::new();
        for key in &keys {
            keys_by_child.entry(key.child).or_default().push(key);
        }
        // A row that an erasure can reach by only one key changes only with its parent, which is protected.
        // Its table therefore needs no query and no privilege.
        let shared = keys_by_child
            .iter()
            .filter(|(table, keys)| keys.len() > 1 || graph.rules_of(**table).next().is_some());
        let parents = |table| {
            let keys = keys_by_child.get(&table).into_iter().flatten();
            keys.map(|key| key.parent)
        };
        let needed: BTreeSet<u32> = shared
            .flat_map(|(table, _)| reachable(*table, parents))
            .collect();

        let mut dependencies = TableDependencies::default();
        let mut reached = BTreeSet::new();
        let mut key_columns: BTreeMap<u32, BTreeSet<String>> = BTreeMap::new();
        let mut unreadable = None;
        let mut drafts = Vec::new();
        for key in keys.iter().filter(|key| needed.contains(&key.child)) {
            let columns = key_columns.entry(key.child).or_default();
            columns.extend(key.columns.iter().cloned());
            if key.constraint.access == ReadAccess::None {
                unreadable = Some(graph.table_name(key.child).to_owned());
            }
            let cascades = key.constraint.on_delete == OnDelete::Cascade;
            let has_parent = graph.has_own_rows(key.parent) || reached.contains(&key.parent);
            if has_parent && (!cascades || dependencies.try_add(key)) {
                reached.extend(cascades.then_some(key.child));
                drafts.push((key.child, DraftRule::following(*key)));
            }
        }
        Self {
            rules: finalize_rules(graph, &drafts),
            unreadable,
            key_columns,
        }
    }

    /// Returns the foreign key columns by which the database may delete or change a table's rows.
    pub fn key_columns(&self, table: u32) -> impl Iterator<Item = &String> {
        self.key_columns.get(&table).into_iter().flatten()
    }
}

/// Returns the foreign keys whose `ON DELETE` action an erasure triggers, except those that a rule covers.
fn acting_keys<'a>(graph: &RuleGraph<'a>) -> Vec<ForeignKey<'a>> {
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
