//! Resolves the erasure rules of a MySQL target against the catalog (the server's table
//! definitions), and orders the tables for erasure. A rule is a configuration entry that selects a
//! data subject's rows in one table, and deletes them or clears some of their columns.
//!
//! A rule is rejected if it could match another data subject's rows, or miss rows that queries
//! cannot see.

use std::collections::BTreeSet;

use super::catalog::{Catalog, ColumnInfo, QualifiedName, TableInfo};
use super::cleared_column::ClearedColumn;
use super::columns::{ColumnMatcher, ColumnType, OnlyFilter};
use super::{quote_identifier, quote_table_name};
use crate::cascade_export::CascadeRule;
use crate::embedded_keys::{EmbeddedKey, check_pattern};
use crate::enums::check_enum_label;
use crate::joins::{self, Exclusions, Join, RuleJoins};
use crate::rule_graph::{RuleGraph, TableRule};
use domicile_api::rights_targets::TableErasure;
use domicile_api::table_name::split_or;
use domicile_shared::target_error::{FailureReason, TargetError};

/// The storage engines that can roll back a partial erasure.
const TRANSACTIONAL_ENGINES: [&str; 4] = ["InnoDB", "ROCKSDB", "TokuDB", "ndbcluster"];

/// A rule that has been validated against the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolvedRule {
    /// The table name as written in the workflow.
    pub name: String,
    /// The quoted table name, qualified with its database.
    pub quoted_table: String,
    /// The table's ID in the catalog.
    pub table_id: u32,
    /// The primary key columns.
    pub primary_key: Vec<(String, ColumnType)>,
    /// The identifier columns, all of which must match.
    pub columns: Vec<IdentifierColumn>,
    /// The `only` conditions, all of which must hold.
    pub only: Vec<OnlyFilter>,
    /// The joins, each of which must lead to a row of the data subject.
    pub joins: Vec<Join>,
    pub embedded_key: Option<EmbeddedKey>,
    pub has_parent_key: bool,
    /// The joined rows that the rule skips.
    pub exclusions: Exclusions,
    /// Whether the rows belong to other data subjects, so that the rule only removes a reference
    /// from them.
    pub clears_reference: bool,
    /// The columns to clear. If empty, the rule deletes the rows.
    pub cleared_columns: Vec<ClearedColumn>,
}

impl ResolvedRule {
    /// Returns what the rule compares of one of its columns.
    #[must_use]
    pub fn operand(&self, alias: &str, column: &str) -> String {
        let column = format!("{alias}.{}", quote_identifier(column));
        self.embedded_key
            .as_ref()
            .map_or(column.clone(), |key| key.mysql_sql(&column))
    }

    fn set_joins(&mut self, joins: RuleJoins) {
        self.joins = joins.joins;
        self.exclusions = joins.exclusions;
        self.clears_reference = joins.clears_reference;
    }

    /// Returns the expressions that select the primary key of the table `alias`.
    #[must_use]
    pub fn key_expressions(&self, alias: &str) -> Vec<String> {
        let columns = self.primary_key.iter();
        columns
            .map(|(name, kind)| {
                kind.select_expression(&format!("{alias}.{}", quote_identifier(name)))
            })
            .collect()
    }
}

/// A column that a rule compares with an identifier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentifierColumn {
    pub name: String,
    /// The name of the identifier that the column must equal.
    pub identifier: String,
    pub matcher: ColumnMatcher,
    /// Whether the column is the first column of an index.
    pub indexed: bool,
}

/// Splits a table name into database and table. `database` is the default for an unqualified name.
#[must_use]
pub fn qualified_name(table: &str, database: &str) -> QualifiedName {
    split_or(database, table)
}

/// Resolves a target's rules, in workflow order. Fails if a table or column is missing, or cannot
/// be erased from.
pub fn resolve_rules(
    rules: &[TableErasure],
    catalog: &Catalog,
    database: &str,
) -> Result<Vec<ResolvedRule>, TargetError> {
    let mut resolved_rules = Vec::with_capacity(rules.len());
    for rule in rules {
        let name = qualified_name(&rule.table, database);
        let table = catalog
            .tables
            .get(&name)
            .ok_or_else(|| missing_table_error(&name))?;
        resolved_rules.push(resolve_rule(rule, table, &name)?);
    }
    let graph = rule_graph(rules, catalog, database);
    let resolved_joins = joins::resolve(&graph)?;
    joins::check_unique_parent_keys(&graph, |index, name| {
        let table = rules
            .get(index)
            .and_then(|rule| catalog.tables.get(&qualified_name(&rule.table, database)));
        table
            .and_then(|table| table.columns.get(name))
            .map(|column| &column.unique_keys)
    })?;
    for (rule, joins) in resolved_rules.iter_mut().zip(resolved_joins) {
        rule.set_joins(joins);
    }
    for (rule, spec) in resolved_rules.iter().zip(rules) {
        check_join_types(rule, spec, &resolved_rules, catalog, database)?;
    }
    check_replacement_conflicts(&resolved_rules)?;
    Ok(resolved_rules)
}

/// Builds the graph of the rules whose tables are in the catalog.
#[must_use]
pub fn rule_graph<'a>(
    rules: &'a [TableErasure],
    catalog: &'a Catalog,
    database: &'a str,
) -> RuleGraph<'a> {
    let listed = rules.iter().filter_map(|rule| {
        let table = catalog
            .tables
            .get(&qualified_name(&rule.table, database))?
            .id;
        Some(TableRule { rule, table })
    });
    RuleGraph::new(listed.collect(), &catalog.keys, database)
}

/// Builds the read-only rule for rows that a cascade would delete. Fails if the table is not in the
/// catalog, or has no primary key.
pub fn cascade_rule(
    cascade: &CascadeRule,
    catalog: &Catalog,
    database: &str,
) -> Result<ResolvedRule, TargetError> {
    let name = qualified_name(&cascade.name, database);
    let table = catalog
        .tables
        .get(&name)
        .ok_or_else(|| missing_table_error(&name))?;
    let mut rule = ResolvedRule {
        name: cascade.name.clone(),
        quoted_table: format!(
            "{}.{}",
            quote_identifier(&name.0),
            quote_identifier(&name.1)
        ),
        table_id: cascade.table,
        primary_key: primary_key(&cascade.name, table)?,
        ..ResolvedRule::default()
    };
    rule.set_joins(cascade.joins.clone());
    Ok(rule)
}

/// Returns whether a table has a primary key by which its rows can be addressed.
#[must_use]
pub fn has_exact_key(table: &TableInfo) -> bool {
    primary_key("", table).is_ok()
}

/// Checks that joined columns have the same type. MySQL would otherwise treat the string `12abc` as
/// equal to the number 12.
fn check_join_types(
    rule: &ResolvedRule,
    spec: &TableErasure,
    rules: &[ResolvedRule],
    catalog: &Catalog,
    database: &str,
) -> Result<(), TargetError> {
    let table = catalog.tables.get(&qualified_name(&spec.table, database));
    for join in &rule.joins {
        let joined = join.rules.first().and_then(|index| rules.get(*index));
        let joined = joined.and_then(|o| catalog.tables.values().find(|t| t.id == o.table_id));
        for (column, referenced) in &join.column_pairs {
            let (Some(table), Some(joined)) = (table, joined) else {
                continue;
            };
            let (a, b) = (
                require_column(&rule.name, table, column)?,
                require_column(&rule.name, joined, referenced)?,
            );
            check_pattern(spec, b.kind.is_text() || b.kind == ColumnType::Bytes)?;
            let same_type = match (&a.kind, &b.kind) {
                (_, key) if spec.has_embedded_key() => {
                    !matches!(key, ColumnType::UuidBytes | ColumnType::Other)
                }
                (ColumnType::Integer { .. }, ColumnType::Integer { .. }) => true,
                (a, b) => a == b && *a != ColumnType::Other,
            };
            if !same_type {
                return Err(refused_error(format!(
                    "{}.{column} is of type {} and the referenced column is of type {}, so the rule could match rows of other data \
                     subjects: give both columns the same type and collation",
                    rule.name, a.type_name, b.type_name
                )));
            }
        }
    }
    Ok(())
}

/// Rejects rules that write different values to the same column, because one rule would take the
/// other's replacement for personal data.
fn check_replacement_conflicts(rules: &[ResolvedRule]) -> Result<(), TargetError> {
    for (index, rule) in rules.iter().enumerate() {
        let others = rules
            .iter()
            .skip(index + 1)
            .filter(|r| r.table_id == rule.table_id);
        let other_columns: Vec<&ClearedColumn> = others.flat_map(|r| &r.cleared_columns).collect();
        for clear in &rule.cleared_columns {
            if other_columns
                .iter()
                .any(|c| c.column == clear.column && *c != clear)
            {
                return Err(refused_error(format!(
                    "the rules for {} write different values to column {}: use the same clearWith value in each rule",
                    rule.name, clear.column
                )));
            }
        }
    }
    Ok(())
}

fn refused_error(message: String) -> TargetError {
    TargetError::new(FailureReason::Refused, message)
}

fn missing_table_error(name: &QualifiedName) -> TargetError {
    let (schema, table) = name;
    let message = if schema.is_empty() {
        format!(
            "no database is specified for table {table}: append the database name to the target's URL, or write DATABASE.{table} in the \
             rule"
        )
    } else {
        format!(
            "the database user can see no table {table} in database {schema}: create the table, grant access to it, or correct or remove \
             its rule in the workflow (names are matched exactly and are case-sensitive)"
        )
    };
    TargetError::new(FailureReason::Missing, message)
}

/// Looks up a column, and fails if it is not in the catalog.
pub fn require_column<'t>(
    name: &str,
    table: &'t TableInfo,
    column: &str,
) -> Result<&'t ColumnInfo, TargetError> {
    table.columns.get(column).ok_or_else(|| {
        let message = format!(
            "the database user can see no column {column} in table {name}: correct the rule in the workflow (names are matched exactly), \
             or grant access to the column"
        );
        TargetError::new(FailureReason::Missing, message)
    })
}

/// Checks that rows can be erased from the table verifiably, and that the rule has a condition.
fn check_table(rule: &TableErasure, table: &TableInfo) -> Result<(), TargetError> {
    let name = &rule.table;
    match table.table_type.as_str() {
        "BASE TABLE" => {}
        "VIEW" => {
            return Err(refused_error(format!(
                "{name} is a view, which may hide rows: add rules for its base tables instead"
            )));
        }
        "SYSTEM VERSIONED" => {
            return Err(refused_error(format!(
                "{name} is system-versioned, so deleted rows would remain in its history: run ALTER TABLE … DROP SYSTEM VERSIONING, or \
                 erase from the table manually"
            )));
        }
        _ => {
            return Err(refused_error(format!(
                "{name} is not a base table, so rows cannot be erased from it"
            )));
        }
    }
    let engine = &table.engine;
    if !TRANSACTIONAL_ENGINES
        .iter()
        .any(|supported| supported.eq_ignore_ascii_case(engine))
    {
        return Err(refused_error(format!(
            "{name} uses the {engine} storage engine, which cannot roll back a partial erasure: run ALTER TABLE {} ENGINE = InnoDB",
            quote_table_name(name)
        )));
    }
    if !rule.selects_rows() {
        return Err(refused_error(format!(
            "the rule for {name} has no column to match on, so every row would match"
        )));
    }
    Ok(())
}

/// Returns a table's primary key columns, sorted by name. Fails if there are none, or if one cannot
/// be compared exactly.
fn primary_key(name: &str, table: &TableInfo) -> Result<Vec<(String, ColumnType)>, TargetError> {
    let key = table.columns.iter().filter(|(_, info)| info.in_primary_key);
    let mut key: Vec<_> = key
        .map(|(column, f)| (column.clone(), f.kind.clone()))
        .collect();
    key.sort_by(|(a, _), (b, _)| a.cmp(b));
    if key.is_empty() || key.iter().any(|(_, kind)| *kind == ColumnType::Other) {
        return Err(refused_error(format!(
            "{name} has no primary key of a type that can be compared exactly, so its rows cannot be addressed individually. Add one, \
             for example: ALTER TABLE {} ADD COLUMN row_id BIGINT AUTO_INCREMENT PRIMARY KEY INVISIBLE",
            quote_table_name(name)
        )));
    }
    Ok(key)
}

/// Resolves one rule's columns, filter and primary key. The caller adds the joins.
fn resolve_rule(
    rule: &TableErasure,
    table: &TableInfo,
    qualified: &QualifiedName,
) -> Result<ResolvedRule, TargetError> {
    let (schema, table_name) = qualified;
    check_table(rule, table)?;
    let name = &rule.table;
    let mut columns = Vec::with_capacity(rule.columns.len());
    for (column, identifier) in &rule.columns {
        let info = require_column(name, table, column)?;
        let kind = match rule.json_path {
            Some(_) => ColumnType::embedded_key(),
            None => info.kind.clone(),
        };
        if !kind.can_hold_identifier() {
            return Err(refused_error(format!(
                "{name}.{column} is of type {}, which cannot be compared with an identifier. The supported types are integer types, \
                 decimal, text types, uuid and binary(16)",
                info.type_name
            )));
        }
        let comparison = rule.compare.iter().find(|c| c.column == *column);
        let matcher = ColumnMatcher::new(kind, comparison);
        columns.push(IdentifierColumn {
            name: column.clone(),
            identifier: identifier.clone(),
            matcher: matcher.ok_or_else(|| {
                refused_error(format!(
                    "{name}.{column} is of type {}, whose values are already compared regardless of formatting: remove the column from \
                     `compare`",
                    info.type_name
                ))
            })?,
            indexed: info.indexed,
        });
    }
    let only = rule.only.iter().map(|(column, value)| {
        let info = require_column(name, table, column)?;
        OnlyFilter::new(column, info.kind.clone(), value).ok_or_else(|| {
            refused_error(format!(
                "{name}.{column} is of type {}, and the value in the rule's `only` filter is not valid for that type: correct the value",
                info.type_name
            ))
        })
    });
    let cleared_columns = rule
        .clear_columns
        .iter()
        .map(|c| resolve_cleared_column(rule, table, c));
    Ok(ResolvedRule {
        embedded_key: EmbeddedKey::of(rule),
        has_parent_key: rule.parent_key.is_some(),
        name: name.clone(),
        quoted_table: format!(
            "{}.{}",
            quote_identifier(schema),
            quote_identifier(table_name)
        ),
        table_id: table.id,
        primary_key: primary_key(name, table)?,
        columns,
        only: only.collect::<Result<_, TargetError>>()?,
        cleared_columns: cleared_columns.collect::<Result<_, TargetError>>()?,
        ..ResolvedRule::default()
    })
}

/// Checks that `column` can be set to NULL or to the rule's `clearWith` value.
fn resolve_cleared_column(
    rule: &TableErasure,
    table: &TableInfo,
    column: &str,
) -> Result<ClearedColumn, TargetError> {
    let name = &rule.table;
    let info = require_column(name, table, column)?;
    if info.generated {
        return Err(refused_error(format!(
            "{name}.{column} is a generated column and cannot be cleared: remove it from clearColumns, and clear the columns that it is \
             generated from"
        )));
    }
    if info.in_primary_key {
        return Err(refused_error(format!(
            "{name}.{column} is part of the primary key and cannot be cleared: remove it from clearColumns"
        )));
    }
    let Some(replacement) = rule.clear_with.get(column) else {
        return if info.nullable {
            Ok(ClearedColumn::with_null(column, info.kind.clone()))
        } else {
            Err(refused_error(format!(
                "{name}.{column} is NOT NULL and cannot be cleared: set a replacement value in clearWith, such as {{{column}: erased}}, \
                 or make the column nullable"
            )))
        };
    };
    if let Some(labels) = info.enum_labels() {
        check_enum_label(name, column, replacement, &labels)?;
    }
    let clear = ClearedColumn::with_replacement(column, info.kind.clone(), replacement).ok_or_else(|| {
        refused_error(format!(
            "the clearWith value is not supported for {name}.{column}, which is of type {}: {{random}} requires a text column, and \
             constants are supported for text, numeric, date and time columns",
            info.type_name
        ))
    })?;
    match info.max_length {
        Some(max_length) if clear.replacement_length() > max_length => Err(refused_error(format!(
            "the clearWith value for {name}.{column} has {} characters, but the column allows {max_length}: use a shorter value \
             ({{random}} expands to 16 characters)",
            clear.replacement_length()
        ))),
        _ => Ok(clear),
    }
}

/// Groups the rule indexes by table, in the order in which the tables must be erased.
///
/// Referencing tables come first, for two reasons: MySQL checks foreign keys row by row, and a join
/// no longer finds the children of a deleted row.
#[must_use]
pub fn erasure_order(rules: &[ResolvedRule], catalog: &Catalog) -> Vec<Vec<usize>> {
    let mut remaining: Vec<u32> = Vec::new();
    for rule in rules {
        if !remaining.contains(&rule.table_id) {
            remaining.push(rule.table_id);
        }
    }
    let mut join_edges: BTreeSet<(u32, u32)> = BTreeSet::new();
    // The rows of a `referencedBy` rule are collected beforehand, so it needs no other table's rows
    // to remain.
    for rule in rules
        .iter()
        .filter(|rule| rule.exclusions.referrers.is_empty())
    {
        let followed = rule.joins.iter().flat_map(|join| &join.rules);
        let followed = followed.filter_map(|index| rules.get(*index));
        join_edges.extend(followed.map(|other| (rule.table_id, other.table_id)));
    }
    let keys = catalog
        .keys
        .iter()
        .filter_map(|key| Some((key.table, key.refers_to.as_ref()?.0)));
    let all_edges: BTreeSet<(u32, u32)> = keys.chain(join_edges.iter().copied()).collect();
    let mut order = Vec::with_capacity(remaining.len());
    while !remaining.is_empty() {
        let first_unreferenced = |edges: &BTreeSet<(u32, u32)>| {
            let is_referenced = |table: u32| {
                remaining
                    .iter()
                    .any(|o| *o != table && edges.contains(&(*o, table)))
            };
            remaining.iter().position(|table| !is_referenced(*table))
        };
        // If the foreign keys form a cycle, order by the rules' joins alone.
        let next = first_unreferenced(&all_edges)
            .or_else(|| first_unreferenced(&join_edges))
            .unwrap_or(0);
        let table = remaining.remove(next);
        let rule_indexes =
            (0..rules.len()).filter(|index| rules.get(*index).is_some_and(|r| r.table_id == table));
        order.push(rule_indexes.collect());
    }
    order
}

#[cfg(test)]
mod tests;
