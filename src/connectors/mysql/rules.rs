//! Resolves a target's rules against the catalog, and orders the tables for erasure.
//!
//! A rule is rejected if it could match another data subject's rows, or miss rows that queries
//! cannot see.

use std::collections::BTreeSet;

use super::catalogue::{Catalogue, Column as Facts, Name, Table};
use super::clearing::Clear;
use super::columns::{Comparing, Kind, Only};
use super::{in_statement, quote};
use domicile_api::rights_targets::TableErasure;
use domicile_api::table_name::split_or;
use domicile_erasure::cascade_export::CascadeRule;
use domicile_erasure::enums::check_enum_label;
use domicile_erasure::joins::{self, Exclusions, Join, RuleJoins};
use domicile_erasure::rule_graph::{TableRule, RuleGraph};
use domicile_ledger::failure::{TargetError, FailureReason};

/// The storage engines that can roll back a partial erasure.
const WITH_TRANSACTIONS: [&str; 4] = ["InnoDB", "ROCKSDB", "TokuDB", "ndbcluster"];

/// A rule that has been validated against the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// The table name as written in the workflow.
    pub name: String,
    /// The quoted table name, qualified with its database.
    pub table: String,
    /// The table's ID in the catalog.
    pub number: u32,
    /// The primary key columns.
    pub key: Vec<(String, Kind)>,
    /// The identifier columns, all of which must match.
    pub columns: Vec<Column>,
    /// The `only` conditions, all of which must hold.
    pub only: Vec<Only>,
    /// The joins, each of which must lead to a row of the data subject.
    pub follows: Vec<Join>,
    /// The joined rows that the rule skips.
    pub exclusions: Exclusions,
    /// Whether the rows belong to other data subjects, so that the rule only removes a reference
    /// from them.
    pub clears_reference: bool,
    /// The columns to clear. If empty, the rule deletes the rows.
    pub clears: Vec<Clear>,
}

impl Rule {
    fn set_joins(&mut self, joins: RuleJoins) {
        self.follows = joins.joins;
        self.exclusions = joins.exclusions;
        self.clears_reference = joins.clears_reference;
    }

    /// Returns the expressions that select the primary key of the table `alias`.
    #[must_use]
    pub fn selected_key(&self, alias: &str) -> Vec<String> {
        let columns = self.key.iter();
        columns
            .map(|(name, kind)| kind.selected(&format!("{alias}.{}", quote(name))))
            .collect()
    }
}

/// A column that a rule compares with an identifier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    /// The name of the identifier that the column must equal.
    pub identifier: String,
    pub comparing: Comparing,
    /// Whether the column is the first column of an index.
    pub indexed: bool,
}

/// Splits a table name into database and table. `database` is the default for an unqualified name.
#[must_use]
pub fn name(table: &str, database: &str) -> Name {
    split_or(database, table)
}

/// Resolves a target's rules, in workflow order. Fails if a table or column is missing, or cannot
/// be erased from.
pub fn understand(
    rules: &[TableErasure],
    seen: &Catalogue,
    database: &str,
) -> Result<Vec<Rule>, TargetError> {
    let mut understood = Vec::with_capacity(rules.len());
    for rule in rules {
        let name = name(&rule.table, database);
        let table = seen.tables.get(&name).ok_or_else(|| missing(&name))?;
        understood.push(understand_one(rule, table, &name)?);
    }
    let resolved = joins::resolve(&graph(rules, seen, database))?;
    for (rule, joins) in understood.iter_mut().zip(resolved) {
        rule.set_joins(joins);
    }
    for (rule, wanted) in understood.iter().zip(rules) {
        check_links(rule, wanted, &understood, seen, database)?;
    }
    refuse_quarrels(&understood)?;
    Ok(understood)
}

/// Builds the graph of the rules whose tables are in the catalog.
#[must_use]
pub fn graph<'a>(
    rules: &'a [TableErasure],
    seen: &'a Catalogue,
    database: &'a str,
) -> RuleGraph<'a> {
    let listed = rules.iter().filter_map(|rule| {
        let table = seen.tables.get(&name(&rule.table, database))?.number;
        Some(TableRule { rule, table })
    });
    RuleGraph::new(listed.collect(), &seen.keys, database)
}

/// Builds the read-only rule for rows that a cascade would delete. Fails if the table is not in the
/// catalog, or has no primary key.
pub fn cascade_rule(
    cascade: &CascadeRule,
    seen: &Catalogue,
    database: &str,
) -> Result<Rule, TargetError> {
    let name = name(&cascade.name, database);
    let table = seen.tables.get(&name).ok_or_else(|| missing(&name))?;
    let mut rule = Rule {
        name: cascade.name.clone(),
        table: format!("{}.{}", quote(&name.0), quote(&name.1)),
        number: table.number,
        key: key(&cascade.name, table)?,
        ..Rule::default()
    };
    rule.set_joins(cascade.joins.clone());
    Ok(rule)
}

/// Returns whether a table has a primary key by which its rows can be addressed.
#[must_use]
pub fn has_exact_key(table: &Table) -> bool {
    key("", table).is_ok()
}

/// Checks that joined columns have the same type. MySQL would otherwise treat the string `12abc` as
/// equal to the number 12.
fn check_links(
    rule: &Rule,
    wanted: &TableErasure,
    rules: &[Rule],
    seen: &Catalogue,
    database: &str,
) -> Result<(), TargetError> {
    let own = seen.tables.get(&name(&wanted.table, database));
    for way in &rule.follows {
        let other = way.rules.first().and_then(|at| rules.get(*at));
        let other = other.and_then(|o| seen.tables.values().find(|t| t.number == o.number));
        for (column, referenced) in &way.column_pairs {
            let (Some(own), Some(other)) = (own, other) else {
                continue;
            };
            let (a, b) = (
                facts(&rule.name, own, column)?,
                facts(&rule.name, other, referenced)?,
            );
            let alike = match (&a.kind, &b.kind) {
                (Kind::Integer { .. }, Kind::Integer { .. }) => true,
                (a, b) => a == b && *a != Kind::Other,
            };
            if !alike {
                return Err(refused(format!(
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
fn refuse_quarrels(rules: &[Rule]) -> Result<(), TargetError> {
    for (at, rule) in rules.iter().enumerate() {
        let others = rules
            .iter()
            .skip(at + 1)
            .filter(|r| r.number == rule.number);
        let theirs: Vec<&Clear> = others.flat_map(|r| &r.clears).collect();
        for clear in &rule.clears {
            if theirs
                .iter()
                .any(|c| c.column == clear.column && *c != clear)
            {
                return Err(refused(format!(
                    "the rules for {} write different values to column {}: use the same clearWith value in each rule",
                    rule.name, clear.column
                )));
            }
        }
    }
    Ok(())
}

fn refused(words: String) -> TargetError {
    TargetError::new(FailureReason::Refused, words)
}

fn missing((schema, table): &Name) -> TargetError {
    let words = if schema.is_empty() {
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
    TargetError::new(FailureReason::Missing, words)
}

/// Looks up a column, and fails if it is not in the catalog.
fn facts<'t>(name: &str, table: &'t Table, column: &str) -> Result<&'t Facts, TargetError> {
    table.columns.get(column).ok_or_else(|| {
        let words = format!(
            "the database user can see no column {column} in table {name}: correct the rule in the workflow (names are matched exactly), \
             or grant access to the column"
        );
        TargetError::new(FailureReason::Missing, words)
    })
}

/// Checks that rows can be erased from the table verifiably, and that the rule has a condition.
fn check_table(rule: &TableErasure, table: &Table) -> Result<(), TargetError> {
    let name = &rule.table;
    match table.kind.as_str() {
        "BASE TABLE" => {}
        "VIEW" => {
            return Err(refused(format!(
                "{name} is a view, which may hide rows: add rules for its base tables instead"
            )));
        }
        "SYSTEM VERSIONED" => {
            return Err(refused(format!(
                "{name} is system-versioned, so deleted rows would remain in its history: run ALTER TABLE … DROP SYSTEM VERSIONING, or \
                 erase from the table manually"
            )));
        }
        _ => {
            return Err(refused(format!(
                "{name} is not a base table, so rows cannot be erased from it"
            )));
        }
    }
    let engine = &table.engine;
    if !WITH_TRANSACTIONS
        .iter()
        .any(|known| known.eq_ignore_ascii_case(engine))
    {
        return Err(refused(format!(
            "{name} uses the {engine} storage engine, which cannot roll back a partial erasure: run ALTER TABLE {} ENGINE = InnoDB",
            in_statement(name)
        )));
    }
    if !rule.selects_rows() {
        return Err(refused(format!(
            "the rule for {name} has no column to match on, so every row would match"
        )));
    }
    Ok(())
}

/// Returns a table's primary key columns, sorted by name. Fails if there are none, or if one cannot
/// be compared exactly.
fn key(name: &str, table: &Table) -> Result<Vec<(String, Kind)>, TargetError> {
    let key = table.columns.iter().filter(|(_, facts)| facts.in_key);
    let mut key: Vec<_> = key
        .map(|(column, f)| (column.clone(), f.kind.clone()))
        .collect();
    key.sort_by(|(a, _), (b, _)| a.cmp(b));
    if key.is_empty() || key.iter().any(|(_, kind)| *kind == Kind::Other) {
        return Err(refused(format!(
            "{name} has no primary key of a type that can be compared exactly, so its rows cannot be addressed individually. Add one, \
             for example: ALTER TABLE {} ADD COLUMN row_id BIGINT AUTO_INCREMENT PRIMARY KEY INVISIBLE",
            in_statement(name)
        )));
    }
    Ok(key)
}

fn understand_one(
    rule: &TableErasure,
    table: &Table,
    (schema, short): &Name,
) -> Result<Rule, TargetError> {
    check_table(rule, table)?;
    let name = &rule.table;
    let mut columns = Vec::with_capacity(rule.columns.len());
    for (column, identifier) in &rule.columns {
        let facts = facts(name, table, column)?;
        if !facts.kind.identifies() {
            return Err(refused(format!(
                "{name}.{column} is of type {}, which cannot be compared with an identifier. The supported types are integer types, \
                 decimal, text types, uuid and binary(16)",
                facts.type_name
            )));
        }
        let comparison = rule.compare.iter().find(|c| c.column == *column);
        let comparing = Comparing::new(facts.kind.clone(), comparison);
        columns.push(Column {
            name: column.clone(),
            identifier: identifier.clone(),
            comparing: comparing.ok_or_else(|| {
                refused(format!(
                    "{name}.{column} is of type {}, whose values are already compared regardless of formatting: remove the column from \
                     `compare`",
                    facts.type_name
                ))
            })?,
            indexed: facts.indexed,
        });
    }
    let only = rule.only.iter().map(|(column, value)| {
        let facts = facts(name, table, column)?;
        Only::new(column, facts.kind.clone(), value).ok_or_else(|| {
            refused(format!(
                "{name}.{column} is of type {}, and the value in the rule's `only` filter is not valid for that type: correct the value",
                facts.type_name
            ))
        })
    });
    let clears = rule.clear_columns.iter().map(|c| clear(rule, table, c));
    Ok(Rule {
        name: name.clone(),
        table: format!("{}.{}", quote(schema), quote(short)),
        number: table.number,
        key: key(name, table)?,
        columns,
        only: only.collect::<Result<_, TargetError>>()?,
        clears: clears.collect::<Result<_, TargetError>>()?,
        ..Rule::default()
    })
}

fn clear(rule: &TableErasure, table: &Table, column: &str) -> Result<Clear, TargetError> {
    let name = &rule.table;
    let facts = facts(name, table, column)?;
    if facts.generated {
        return Err(refused(format!(
            "{name}.{column} is a generated column and cannot be cleared: remove it from clearColumns, and clear the columns that it is \
             generated from"
        )));
    }
    if facts.in_key {
        return Err(refused(format!(
            "{name}.{column} is part of the primary key and cannot be cleared: remove it from clearColumns"
        )));
    }
    let Some(with) = rule.clear_with.get(column) else {
        return if facts.nullable {
            Ok(Clear::null(column, facts.kind.clone()))
        } else {
            Err(refused(format!(
                "{name}.{column} is NOT NULL and cannot be cleared: set a replacement value in clearWith, such as {{{column}: erased}}, \
                 or make the column nullable"
            )))
        };
    };
    if let Some(labels) = facts.enum_labels() {
        check_enum_label(name, column, with, &labels)?;
    }
    let clear = Clear::with(column, facts.kind.clone(), with).ok_or_else(|| {
        refused(format!(
            "the clearWith value is not supported for {name}.{column}, which is of type {}: {{random}} requires a text column, and \
             constants are supported for text, numeric, date and time columns",
            facts.type_name
        ))
    })?;
    match facts.longest {
        Some(longest) if clear.length() > longest => Err(refused(format!(
            "the clearWith value for {name}.{column} has {} characters, but the column allows {longest}: use a shorter value \
             ({{random}} expands to 16 characters)",
            clear.length()
        ))),
        _ => Ok(clear),
    }
}

/// Groups the rule indexes by table, in the order in which the tables must be erased.
///
/// Referencing tables come first, for two reasons: MySQL checks foreign keys row by row, and a join
/// no longer finds the children of a deleted row.
#[must_use]
pub fn order(rules: &[Rule], seen: &Catalogue) -> Vec<Vec<usize>> {
    let mut left: Vec<u32> = Vec::new();
    for rule in rules {
        if !left.contains(&rule.number) {
            left.push(rule.number);
        }
    }
    let mut follows: BTreeSet<(u32, u32)> = BTreeSet::new();
    // The rows of a `referencedBy` rule are collected beforehand, so it needs no other table's rows to remain.
    for rule in rules
        .iter()
        .filter(|rule| rule.exclusions.referrers.is_empty())
    {
        let followed = rule.follows.iter().flat_map(|way| &way.rules);
        let followed = followed.filter_map(|at| rules.get(*at));
        follows.extend(followed.map(|other| (rule.number, other.number)));
    }
    let keys = seen
        .keys
        .iter()
        .filter_map(|key| Some((key.table, key.refers_to.as_ref()?.0)));
    let refers: BTreeSet<(u32, u32)> = keys.chain(follows.iter().copied()).collect();
    let mut order = Vec::with_capacity(left.len());
    while !left.is_empty() {
        let free = |before: &BTreeSet<(u32, u32)>| {
            let waits = |table: u32| {
                left.iter()
                    .any(|o| *o != table && before.contains(&(*o, table)))
            };
            left.iter().position(|table| !waits(*table))
        };
        // If the foreign keys form a cycle, order by the rules' joins alone.
        let next = free(&refers).or_else(|| free(&follows)).unwrap_or(0);
        let table = left.remove(next);
        let of = (0..rules.len()).filter(|at| rules.get(*at).is_some_and(|r| r.number == table));
        order.push(of.collect());
    }
    order
}

#[cfg(test)]
mod tests;
