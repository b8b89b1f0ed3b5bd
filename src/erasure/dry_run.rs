//! Computes what erasing one data subject would change in a SQL database, from the rows that the
//! erasure rules select and the rows that refer to them. Performs no I/O.
//!
//! The order is the database's: all rules apply at once, and the actions of foreign keys follow.
//! A row whose foreign key a rule clears is therefore not reached through that key.

use std::collections::{BTreeMap, BTreeSet};

/// What an erasure would do with a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowEffect {
    Delete,
    /// A rule clears columns, or a foreign key action overwrites the reference.
    Clear,
    /// The row is kept because another data subject shares it.
    KeepShared,
    /// The row is kept under a legal exception.
    Retain,
    /// The row remains in a materialized view until the view is refreshed.
    AwaitRefresh,
    /// The row's foreign key makes the erasure fail.
    Block,
}

/// The reason why an erasure reaches a row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The index of a rule under `erase`.
    Rule(usize),
    /// The index of a rule under `retain`.
    RetainRule(usize),
    /// The referencing columns of a foreign key.
    ForeignKey(Vec<String>),
}

/// The rows of one table on which one cause has the same effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowGroup {
    pub cause: Cause,
    pub table: String,
    pub effect: RowEffect,
}

/// The result of a dry run.
#[derive(Debug)]
pub struct DryRun {
    /// The number of rows for every rule, and for each foreign key that reaches rows. A deleted row
    /// counts only for the first cause that deletes it.
    pub counts: BTreeMap<RowGroup, usize>,
    pub deleted: usize,
    /// The number of distinct rows that are changed and kept.
    pub cleared: usize,
    /// Why the erasure is incompatible with the `retain` rules, and the remedy.
    pub conflict: Option<String>,
}

impl DryRun {
    /// Returns whether a foreign key or a `retain` rule would make the erasure fail.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.conflict.is_some() || self.counts.keys().any(|g| g.effect == RowEffect::Block)
    }
}

/// Identifies a row within one snapshot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RowId {
    /// The ID of the table or partition that stores the row.
    pub table: u32,
    pub position: String,
}

/// The rows that a dry run has reached so far.
#[derive(Default)]
pub(crate) struct ReachedRows<'a> {
    groups: BTreeMap<RowGroup, BTreeSet<RowId>>,
    deleted: BTreeSet<RowId>,
    /// The rows in which a rule clears a column, by column name.
    cleared: BTreeMap<&'a str, BTreeSet<RowId>>,
}

impl<'a> ReachedRows<'a> {
    /// Records that a rule clears `columns` in `rows`.
    pub fn clear_columns(&mut self, columns: &'a [String], rows: &[RowId]) {
        for column in columns {
            let cleared = self.cleared.entry(column).or_default();
            cleared.extend(rows.iter().cloned());
        }
    }

    /// Adds rows to a group, and returns those that are newly affected. Following only these rows
    /// ends even if foreign keys form a cycle.
    pub fn add(&mut self, group: RowGroup, mut rows: Vec<RowId>) -> Vec<RowId> {
        if let Cause::ForeignKey(columns) = &group.cause {
            for cleared in columns.iter().filter_map(|c| self.cleared.get(c.as_str())) {
                rows.retain(|row| !cleared.contains(row));
            }
        }
        let deletes = group.effect == RowEffect::Delete;
        let members = self.groups.entry(group).or_default();
        rows.retain(|row| !self.deleted.contains(row) && members.insert(row.clone()));
        if deletes {
            self.deleted.extend(rows.iter().cloned());
        }
        rows
    }

    /// `conflict` is the one that the catalog shows, if any. Retained rows must have been added
    /// before deleted rows.
    pub fn into_counts(self, mut conflict: Option<String>) -> DryRun {
        let (mut counts, mut cleared) = (BTreeMap::new(), BTreeSet::new());
        for (group, mut rows) in self.groups {
            if group.effect == RowEffect::Retain && !rows.is_disjoint(&self.deleted) {
                conflict.get_or_insert(format!(
                    "the erasure deletes retained rows of {}: change the rules so that they select different rows",
                    group.table
                ));
            }
            if group.effect != RowEffect::Delete {
                rows.retain(|row| !self.deleted.contains(row));
            }
            let count = rows.len();
            if group.effect == RowEffect::Clear {
                cleared.extend(rows);
            }
            let is_rule = matches!(group.cause, Cause::Rule(_) | Cause::RetainRule(_));
            if count > 0 || (is_rule && group.effect != RowEffect::KeepShared) {
                counts.insert(group, count);
            }
        }
        DryRun {
            counts,
            deleted: self.deleted.len(),
            cleared: cleared.len(),
            conflict,
        }
    }
}
