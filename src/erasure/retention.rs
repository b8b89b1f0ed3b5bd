//! Checks a SQL target's `retain` rules against its erasure rules and foreign keys. Retained rows
//! are exported, but a legal exception exempts them from erasure. Performs no I/O.

use std::collections::BTreeSet;

use futures::future::BoxFuture;

use crate::connector::{Connector, Subject};
use crate::rule_graph::{KeyConstraint, OnDelete};
use domicile_api::rights_targets::{RetainRule, TableErasure};
use domicile_api::schema_pattern::SchemaPattern;
use domicile_api::table_name;
use domicile_requests::evidence::RetainedTable;
use domicile_requests::model::{Finding, Severity};
use domicile_shared::target_error::TargetError;

/// The reads that `retain` rules need from a SQL connector.
pub trait SqlReader: Connector {
    /// Makes erasures roll back if they delete a row that the rules of `retained` select.
    #[must_use]
    fn protecting(self, retained: Self) -> Self;

    /// Reads the current foreign keys that refer to the tables of `all_rows`, directly or
    /// indirectly, and counts the rows that each of this connector's rules selects for each subject.
    /// Omits counts of zero, and subjects with invalid identifiers.
    fn read_retention<'a>(
        &'a self,
        all_rows: &'a Self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<(ForeignKeys, Vec<RowCount>), TargetError>>;
}

/// The number of rows that one rule selects for one data subject.
pub struct RowCount {
    /// The subject's position in the connector's input.
    pub subject: usize,
    /// The rule, with any schema pattern expanded.
    pub rule: TableErasure,
    pub rows: u64,
}

/// Foreign keys, and the schema or database of the tables that are named without one.
pub struct ForeignKeys {
    pub keys: Vec<KeyConstraint>,
    pub default_schema: String,
}

/// Returns whether the table name or pattern in a rule refers to `table`.
fn names_table(written: &str, table: &str, default_schema: &str) -> bool {
    let actual = table_name::split_or(default_schema, table);
    written == table
        || match SchemaPattern::split(written) {
            Some((pattern, rest)) => {
                pattern.matches(&actual.0) && table_name::split(rest).1 == actual.1
            }
            None => table_name::split_or(default_schema, written) == actual,
        }
}

/// The erasure and retention rules of one target.
pub struct RetentionRules {
    pub erase: Vec<TableErasure>,
    pub retain: Vec<RetainRule>,
}

impl RetentionRules {
    /// Returns the evidence of one subject's retained rows, with an entry for each rule that has any.
    #[must_use]
    pub fn to_evidence(&self, counts: &[RowCount], subject: usize) -> Vec<RetainedTable> {
        let entries = self.retain.iter().filter_map(|rule| {
            let own = counts.iter().filter(|count| {
                count.subject == subject
                    && names_table(&rule.table, &count.rule.table, "public")
                    && (&count.rule.columns, &count.rule.only) == (&rule.columns, &rule.only)
                    && count.rule.follow.keys().eq(rule.follow.keys())
            });
            let rows: u64 = own.map(|count| count.rows).sum();
            (rows > 0).then(|| RetainedTable {
                table: rule.table.clone(),
                rows,
                basis: rule.basis.clone(),
                unknown: Default::default(),
            })
        });
        entries.collect()
    }

    /// Describes a foreign key by which an erasure would delete retained rows, or which would make
    /// the erasure fail.
    #[must_use]
    pub fn find_conflict(
        &self,
        ForeignKeys {
            keys,
            default_schema,
        }: &ForeignKeys,
    ) -> Option<String> {
        let names = |written: &str, table: &str| names_table(written, table, default_schema);
        let has_deleting_rule = |table: &&str| {
            // A `referencedBy` rule skips a row to which a retained row refers.
            let mut rules = self
                .erase
                .iter()
                .filter(|rule| rule.referenced_by.is_empty());
            rules.any(|rule| rule.clear_columns.is_empty() && names(&rule.table, table))
        };
        let parents = BTreeSet::from_iter(keys.iter().map(|key| key.parent_name.as_str()));
        let mut deleted: BTreeSet<&str> = parents.into_iter().filter(has_deleting_rule).collect();
        let mut pending = Vec::from_iter(deleted.iter().copied());
        while let Some(parent) = pending.pop() {
            for key in keys.iter().filter(|key| key.parent_name == parent) {
                let child = key.table_name.as_str();
                // Rows that a rule retains by following this key have a retained parent.
                let follows_key =
                    |rule: &RetainRule| key.columns.iter().any(|c| rule.follow.contains_key(c));
                let is_retained = self
                    .retain
                    .iter()
                    .any(|rule| names(&rule.table, child) && !follows_key(rule));
                let clears_key = |rule: &TableErasure| {
                    names(&rule.table, child)
                        && key.columns.iter().any(|c| rule.clear_columns.contains(c))
                };
                let effect = match key.on_delete {
                    OnDelete::Cascade if is_retained => "would also delete",
                    OnDelete::Restrict if is_retained && !self.erase.iter().any(clears_key) => {
                        "is blocked by"
                    }
                    OnDelete::Cascade if deleted.insert(child) => {
                        pending.push(child);
                        continue;
                    }
                    _ => continue,
                };
                return Some(format!(
                    "deleting from {parent} {effect} retained rows of {child}, because of the foreign key on {}: anonymize the rows of \
                     {parent} with clearColumns, or change the key to ON DELETE SET NULL",
                    key.columns.join(", ")
                ));
            }
        }
        None
    }

    /// Adjusts the findings of a coverage scan that considered only the erasure rules.
    pub fn revise_findings(&self, foreign_keys: &ForeignKeys, findings: &mut Vec<Finding>) {
        let names =
            |written: &str, table: &str| names_table(written, table, &foreign_keys.default_schema);
        let is_retained = |table: &str| self.retain.iter().any(|rule| names(&rule.table, table));
        // A rule with `only` leaves the table's other rows uncovered.
        let is_covered = |table: &str| {
            self.retain
                .iter()
                .any(|rule| rule.only.is_empty() && names(&rule.table, table))
        };
        let is_followed = |(table, columns): (&str, &str)| {
            self.retain.iter().any(|rule| {
                rule.only.is_empty()
                    && names(&rule.table, table)
                    && columns
                        .split(',')
                        .all(|c| rule.columns.contains_key(c) || rule.follow.contains_key(c))
            })
        };
        let is_key = |name: &str| {
            foreign_keys.keys.iter().any(|key| {
                key.refers_to.is_some()
                    && name == format!("{}.{}", key.table_name, key.columns.join(","))
            })
        };
        findings.retain(|f| {
            f.severity != Severity::Omission
                || !f.about.as_deref().is_some_and(|name| {
                    is_covered(name)
                        || is_key(name) && name.rsplit_once('.').is_some_and(is_followed)
                })
        });
        for key in foreign_keys
            .keys
            .iter()
            .filter(|key| is_retained(&key.parent_name))
        {
            let (child, parent) = (&key.table_name, &key.parent_name);
            if !is_retained(child)
                && !self.erase.iter().any(|rule| names(&rule.table, child))
                && findings.iter().all(|f| f.about.as_ref() != Some(child))
            {
                let detail = format!(
                    "rows of {child} refer to retained rows of {parent}, but no rule erases or retains them: add a rule for {child} \
                     under retain, with follow"
                );
                findings.push(Finding::new(Severity::Omission, detail).with_object(child.clone()));
            }
        }
        if let Some(conflict) = self.find_conflict(foreign_keys) {
            findings.insert(0, Finding::new(Severity::Blocking, conflict));
        }
        findings.sort_by_key(|finding| finding.severity);
    }
}
