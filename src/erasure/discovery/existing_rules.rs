//! Limits the proposals for an update to what the user has not decided yet. Performs no I/O.

use std::collections::BTreeSet;

use super::anonymization::to_rules;
use super::{Evidence, Proposal, Topic};
use crate::data_map::declarations::Declarations;
use crate::reach::Reach;
use crate::schema::Table;
use domicile_api::rights_targets::TableErasure;

/// The rules and the map of a target. For a new draft, both are empty.
pub struct ExistingRules<'a> {
    pub written: &'a [TableErasure],
    pub reach: Reach<'a>,
    pub declarations: Declarations<'a>,
    /// The names of the accepted omissions.
    pub accepted: &'a [String],
}

impl ExistingRules<'_> {
    pub fn select_tables(&self, predicate: impl Fn(&Table) -> bool) -> BTreeSet<u32> {
        self.reach
            .schema
            .tables
            .iter()
            .filter(|table| predicate(table))
            .map(|table| table.oid)
            .collect()
    }

    pub fn is_decided(&self, table: &Table) -> bool {
        self.reach.has_subject_rows(table.oid)
            || self.declarations.of_table(table).is_some()
            || self.accepted.contains(&self.reach.name(table))
    }

    fn is_column_decided(&self, table: &Table, column: &String) -> bool {
        self.declarations.of_column(table, column).is_some()
            || [table.name.clone(), format!("{}.{column}", table.name)]
                .iter()
                .any(|name| self.accepted.contains(name))
    }

    /// Returns whether a proposed rule would override a decision. In a decided table, only a foreign key can be open.
    pub fn overrides(&self, evidence: &Evidence<'_>, rule: &TableErasure) -> bool {
        let is_declared = |table: &str, column| {
            evidence
                .schema
                .find_table(table)
                .is_some_and(|t| self.is_column_decided(t, column))
        };
        let is_open_key = |table: &Table| {
            self.reach.graph.outgoing(table.oid).iter().any(|key| {
                key.columns.iter().all(|c| rule.follow.contains_key(c)) && !self.reach.follows(key)
            })
        };
        self.written.contains(rule)
            || rule
                .follow
                .keys()
                .any(|column| is_declared(&rule.table, column))
            || rule
                .referenced_by
                .iter()
                .any(|(column, table)| is_declared(table, column))
            || evidence
                .schema
                .find_table(&rule.table)
                .is_some_and(|table| self.is_decided(table) && !is_open_key(table))
    }

    /// Proposes a second rule next to each one whose anonymized rows keep undeclared content.
    pub fn clear_new_columns(&self, evidence: &Evidence<'_>) -> Vec<Proposal<TableErasure>> {
        let mut rules = Vec::new();
        for (rule, table) in self
            .written
            .iter()
            .filter_map(|rule| Some((rule, evidence.schema.find_table(&rule.table)?)))
        {
            let mut columns = evidence.anonymize(table);
            columns.retain(|(column, _)| {
                !self.reach.is_retained(table.oid)
                    && !self.is_column_decided(table, &column.name)
                    && self
                        .reach
                        .rules_keeping(table.oid, column)
                        .iter()
                        .any(|kept| kept.clear_columns == rule.clear_columns)
            });
            for rule in to_rules(rule, &columns) {
                if !rules.contains(&rule) {
                    rules.push(rule);
                }
            }
        }
        rules
            .into_iter()
            .map(|item| Proposal {
                topic: Topic::NewColumns,
                note: String::new(),
                item,
            })
            .collect()
    }
}
