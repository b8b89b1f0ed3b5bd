//! Detects an address and an ID that belong to two people from the rows of any table that rules search by
//! both. Unlike a count of accounts, this needs no key, and allows a person many rows.

use std::collections::{BTreeMap, BTreeSet};

use super::searching_rules;
use crate::connector::{Connector, Subject, SubjectResults};
use crate::reach::Reach;
use crate::schema::{Column, Table, TableKind};
use domicile_api::rights_targets::{Resolution, TableErasure};
use domicile_requests::identifier_variants::{is_email_address, normalize};
use domicile_requests::model::Identifiers;
use domicile_shared::target_error::TargetError;

/// Two rules for one table, each with an identifier that the other lacks.
#[derive(Debug)]
pub struct RulePair {
    /// The table's name, with its schema pattern if it has one.
    pub table: String,
    /// Selects the rows that both rules do.
    both: Resolution,
    /// Each selects one rule's rows, and yields their values in the other rule's columns.
    each: [Resolution; 2],
    has_phone: bool,
}

impl RulePair {
    pub fn find_all(reach: &Reach<'_>) -> Vec<Self> {
        let mut pairs = Vec::new();
        let tables = reach.schema.tables.iter();
        for table in tables.filter(|table| table.kind == TableKind::Table) {
            let is_matchable = |name: &String| table.column(name).is_some_and(Column::is_matchable);
            let mut rules = searching_rules(reach, table);
            // A query has no filter, so it would find the rows that `only` excludes.
            rules.retain(|rule| rule.only.is_empty() && rule.columns.keys().all(is_matchable));
            while let Some(rule) = rules.pop() {
                let others = rules.iter();
                pairs.extend(others.filter_map(|other| Self::new(reach, table, rule, other)));
            }
        }
        pairs
    }

    fn new(
        reach: &Reach<'_>,
        table: &Table,
        first: &TableErasure,
        second: &TableErasure,
    ) -> Option<Self> {
        let query = |rule: &TableErasure, other: &TableErasure| {
            let mut further = other.columns.clone();
            further.retain(|column, name| {
                !rule.columns.contains_key(column) && rule.columns.values().all(|n| n != name)
            });
            let yields: BTreeMap<_, _> = further.into_keys().map(|c| (c.clone(), c)).collect();
            (!yields.is_empty()).then(|| Resolution {
                table: Some(rule.table.clone()),
                columns: rule.columns.clone(),
                compare: rule.compare.clone(),
                yields,
                ..Resolution::default()
            })
        };
        let each = [query(first, second)?, query(second, first)?];
        let mut both = each[0].clone();
        both.columns.extend(second.columns.clone());
        both.compare
            .retain(|c| !second.columns.contains_key(&c.column));
        both.compare.extend(second.compare.iter().cloned());
        let is_phone = |name: &String| table.column(name).is_some_and(Column::is_phone);
        Some(Self {
            table: reach.name(table),
            has_phone: both.columns.keys().any(is_phone),
            both,
            each,
        })
    }

    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.both.columns.values()
    }

    /// Returns whether a request has all identifiers, including an address. Two IDs in one row, such as a
    /// buyer's and a seller's, are usually two people's.
    pub fn applies_to(&self, identifiers: &Identifiers) -> bool {
        let mut values = self.names().flat_map(|name| identifiers.values(name));
        self.names().all(|name| identifiers.has(name))
            && (self.has_phone || values.any(|value| is_email_address(value)))
    }

    /// Returns for each data subject whether no row has both identifiers, but the rows of each name someone
    /// else. One of them must always name the same person: the rows of a correspondent name many.
    pub async fn find_mismatches(
        &self,
        connector: &dyn Connector,
        subjects: &[Subject<'_>],
    ) -> Result<SubjectResults<bool>, TargetError> {
        let confirmations = connector.resolve(&self.both, subjects).await?;
        let (mut results, mut positions, mut unconfirmed) = (Vec::new(), Vec::new(), Vec::new());
        for (subject, rows) in subjects.iter().zip(confirmations) {
            if rows.as_ref().is_ok_and(Vec::is_empty) {
                positions.push(results.len());
                unconfirmed.push(*subject);
            }
            results.push(rows.map(|_| false));
        }
        if unconfirmed.is_empty() {
            return Ok(results);
        }
        let first = connector.resolve(&self.each[0], &unconfirmed).await?;
        let second = connector.resolve(&self.each[1], &unconfirmed).await?;
        for ((position, first), second) in positions.into_iter().zip(first).zip(second) {
            if let Some(result) = results.get_mut(position) {
                *result = first.and_then(|first| Ok(count(&first).min(count(&second?)) == 1));
            }
        }
        Ok(results)
    }
}

/// Counts the rows that differ in more than spelling.
fn count(rows: &[Identifiers]) -> usize {
    let normalized = |row: &Identifiers| Vec::from_iter(row.iter().map(|(_, v)| normalize(v)));
    BTreeSet::from_iter(rows.iter().map(normalized)).len()
}
