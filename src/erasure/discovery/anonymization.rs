//! Chooses the columns that a drafted rule clears, and replacement values that the table's constraints accept.

use super::Evidence;
use crate::schema::{Column, Table, TypeClass, is_valid_name};
use domicile_api::rights_targets::TableErasure;

/// The CRD's limit on `clearColumns`.
const MAX_CLEARED_COLUMNS: usize = 64;
/// The CRD's limit on `clearWith`.
const MAX_REPLACEMENTS: usize = 24;

/// A column to clear, with its replacement unless that is NULL.
pub type Clearing<'a> = (&'a Column, Option<&'static str>);

/// Returns the rules that clear `columns` in the rows that `selection` finds. A wide table needs several.
pub fn to_rules(selection: &TableErasure, columns: &[Clearing<'_>]) -> Vec<TableErasure> {
    let fits = columns.iter().filter(|(_, value)| value.is_some()).count() <= MAX_REPLACEMENTS;
    let rules = columns
        .chunks(if fits {
            MAX_CLEARED_COLUMNS
        } else {
            MAX_REPLACEMENTS
        })
        .map(|columns| TableErasure {
            clear_columns: columns
                .iter()
                .map(|(column, _)| column.name.clone())
                .collect(),
            clear_with: columns
                .iter()
                .filter_map(|(column, value)| Some((column.name.clone(), (*value)?.to_owned())))
                .collect(),
            ..selection.clone()
        });
    rules.collect()
}

impl Evidence<'_> {
    /// Returns the columns that anonymize a row. The planner decides about the references in it.
    pub fn anonymize<'t>(&self, table: &'t Table) -> Vec<Clearing<'t>> {
        let is_link = |column: &Column| {
            self.links.outgoing(table.oid).iter().any(|link| {
                link.columns.contains(&column)
                    && link.pattern.is_none()
                    && (link.is_declared()
                        || !column.is_content()
                            && (link.is_confirmed() || link.tested == 0 && link.is_joinable()))
                    || link.scope.contains(&column.name)
                    || link.filter.iter().any(|(c, _)| *c == column)
            })
        };
        let is_id = |column: &Column| {
            table.id_column() == Some(column)
                || self
                    .links
                    .incoming(table.oid)
                    .iter()
                    .any(|link| link.key == Some(column))
        };
        let is_name = |column: &Column| {
            column.is_secret()
                || column.is_personal()
                || table.is_alternate_number(column)
                || self.sample.profile(table, column).mentions_others(None)
        };
        let columns = table
            .columns
            .iter()
            .filter(|c| self.is_informative(table, c) && !is_link(c) && (!is_id(c) || is_name(c)));
        columns
            .filter_map(|column| self.clear(table, column))
            .collect()
    }

    /// Returns `None` if the column cannot be changed safely.
    pub fn clear<'t>(&self, table: &Table, column: &'t Column) -> Option<Clearing<'t>> {
        // Changing a referenced column would cascade to other rows, or fail.
        let mut referenced = self
            .schema
            .keys
            .iter()
            .filter_map(|key| key.refers_to.as_ref());
        let is_referenced = referenced.any(|(parent, names)| {
            (*parent == table.oid || table.descendants.contains(parent))
                && names.contains(&column.name)
        });
        // MySQL workers find a row again by its primary key.
        if is_referenced
            || column.generated
            || !is_valid_name(&column.name)
            || self.schema.is_mysql && table.primary_key.contains(&column.name)
        {
            return None;
        }
        if !column.not_null && !column.restricts_null {
            // Applications expect a value in a key that other tables refer to.
            let is_key = self
                .links
                .incoming(table.oid)
                .iter()
                .any(|link| link.key == Some(column));
            return Some((
                column,
                is_key
                    .then(|| self.choose_replacement(table, column))
                    .flatten(),
            ));
        }
        Some((column, Some(self.choose_replacement(table, column)?)))
    }

    fn choose_replacement(&self, table: &Table, column: &Column) -> Option<&'static str> {
        let link = self
            .links
            .outgoing(table.oid)
            .iter()
            .find(|link| link.columns.contains(&column));
        // A constant would be a known credential in place of a password, and could be another account's name in a link.
        let must_differ = column.in_unique_index || column.is_secret() || link.is_some();
        // Each value comes with its length after expansion.
        let candidates: &[(&str, usize)] = match (column.class(), column.type_name.as_str()) {
            _ if column.restricts_values || link.is_some_and(|link| link.is_declared()) => &[],
            (TypeClass::Text, _) if self.is_address(table, column) => {
                &[("{random}@erased.invalid", 31), ("{random}", 16)]
            }
            (TypeClass::Text, _) if must_differ => &[("{random}", 16)],
            _ if must_differ => &[],
            (TypeClass::Text, _) if self.sample.profile(table, column).holds_json() => &[("{}", 2)],
            (TypeClass::Text, _) => &[("erased", 6), ("x", 1)],
            (TypeClass::Time, _) => &[("1970-01-02", 0)],
            (TypeClass::Number, _) => &[("0", 0)],
            _ if self.schema.is_mysql => &[],
            (_, "float4" | "float8" | "bytea") => &[("0", 0)],
            (_, name) if name.starts_with("json") || name.starts_with('_') => &[("{}", 0)],
            (_, "inet") => &[("0.0.0.0", 0)],
            _ => &[],
        };
        let fitting = candidates
            .iter()
            .find(|(_, length)| column.max_length.is_none_or(|max| *length <= max));
        fitting.map(|(value, _)| *value)
    }
}
