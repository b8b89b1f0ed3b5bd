//! Finds the table of accounts from a SQL target's rules and keys. Derives the lookups for a workflow without
//! `spec.resolve`, and reports rules that search by only a part of an account's key. Only
//! [`ambiguity`] and `mismatch` perform I/O.

pub mod ambiguity;
mod mismatch;
pub(crate) mod qualified_ids;

use std::collections::BTreeMap;

use crate::polymorphic_columns::normalize_name;
use crate::reach::{BoundRules, Reach};
use crate::schema::{Column, Schema, Table, TableKind, TypeClass};
use crate::table_name_matching::{entity_name, is_generic, is_named_after, is_row_id};
use domicile_api::rights_targets::{Resolution, TableErasure};
use domicile_api::schema_pattern::SchemaPattern;
use domicile_requests::model::Finding;
use domicile_requests::resolution::derived::{AccountKey, DerivedLookup};
use domicile_shared::target_error::{FailureReason, TargetError};

/// Returns the rules that find a data subject's own rows in a table by identifiers alone.
fn searching_rules<'a>(reach: &Reach<'a>, table: &Table) -> Vec<&'a TableErasure> {
    let rules = reach.graph.own_rules_of(table.oid).map(|(_, rule)| rule);
    rules.filter(|rule| rule.is_plain_search()).collect()
}

/// Returns whether a column describes its own row, unlike `customer_id` in a table of addresses.
fn is_own_column(reach: &Reach<'_>, table: &Table, column: &String) -> bool {
    let names_other_entity = entity_name(column).is_some_and(|entity| !entity.is_empty())
        && !is_named_after(column, &table.name)
        && (reach.schema.tables.iter()).any(|other| is_named_after(column, &other.name));
    !names_other_entity && !reach.graph.is_foreign_key_column(table.oid, column)
}

/// Returns whether a column is named as its table's own ID: `id`, or `customer_id` in `customers`.
fn is_own_id(table: &Table, column: &str) -> bool {
    is_generic(column) || is_named_after(column, &table.name)
}

/// Returns whether a rule selects at most one row for each value.
fn is_unique_search(table: &Table, rule: &TableErasure) -> bool {
    let key = identifying_columns(table, &table.primary_key);
    let mut searched = rule.columns.keys().filter_map(|name| table.column(name));
    searched.any(|column| column.unique)
        || !key.is_empty() && key.iter().all(|name| rule.columns.contains_key(*name))
}

/// Returns whether a rule shows that a table has one row for each account, whatever their names are. A
/// table with one row for each address, such as a mailing list, cannot tell whose the address is.
fn is_account_key(reach: &Reach<'_>, table: &Table, rule: &TableErasure) -> bool {
    let is_address = |column: &Column| column.is_email() || column.is_phone();
    let columns = || rule.columns.keys();
    is_unique_search(table, rule)
        && columns().any(|name| is_own_column(reach, table, name))
        && !columns().any(|name| table.column(name).is_some_and(is_address))
}

/// Returns the table that has one row for each account. In any other, a person may have many rows.
fn account_table<'a>(reach: &Reach<'a>) -> Option<&'a Table> {
    let tables = reach.schema.tables.iter();
    let ranked = tables
        .filter(|t| t.kind == TableKind::Table)
        .filter_map(|table| {
            let rules = searching_rules(reach, table);
            let columns = rules.iter().flat_map(|rule| rule.columns.keys());
            let own: Vec<&String> = columns.filter(|c| is_own_column(reach, table, c)).collect();
            let has_id = own
                .iter()
                .any(|column| table.primary_key.contains(column) && is_own_id(table, column));
            let has_people = !own.is_empty() && table.holds_people();
            let has_key = rules.iter().any(|rule| is_account_key(reach, table, rule));
            let has_contact = table.columns.iter().any(|c| table.is_own_contact(c));
            let is_account = has_key && has_contact;
            // The name of an archive or a history extends that of its original.
            let rank = (!has_people, !is_account, !has_id, table.name.len());
            (has_id || has_people || has_key).then_some((rank, table))
        });
    ranked.min_by_key(|(rank, _)| *rank).map(|(_, table)| table)
}

/// Returns the columns of a unique key that tell accounts apart. Partitioning by time forces the time into
/// every key.
fn identifying_columns<'t>(table: &Table, key: &'t [String]) -> Vec<&'t String> {
    let is_time = |name: &str| table.column(name).map(Column::class) == Some(TypeClass::Time);
    key.iter().filter(|name| !is_time(name)).collect()
}

/// Returns one lookup for each of the addresses of `derived` that the table of accounts has. `rules` are those
/// of its target.
pub fn derive_lookups(
    schema: &Schema,
    rules: &[TableErasure],
    derived: &DerivedLookup,
) -> Result<Vec<Resolution>, TargetError> {
    // An ID from one tenant's schema could name another data subject in the next.
    let mut rules = rules.to_vec();
    rules.retain(|rule| SchemaPattern::split(&rule.table).is_none());
    let bound = BoundRules::new(schema, &rules, &[], None);
    let reach = Reach::new(schema, &bound);
    if let Some(table) = account_table(&reach) {
        return Ok(lookups_in(&reach, table, derived));
    }
    match rules.iter().find(|r| schema.find_table(&r.table).is_none()) {
        None => Ok(Vec::new()),
        Some(TableErasure { table, .. }) => Err(TargetError::new(
            FailureReason::Missing,
            format!(
                "failed to look up the account, because the worker sees no table {table}: create it, grant access to it, or correct its rule"
            ),
        )),
    }
}

fn lookups_in(reach: &Reach<'_>, table: &Table, derived: &DerivedLookup) -> Vec<Resolution> {
    let rules = searching_rules(reach, table);
    let Some(name) = rules.first().map(|rule| &rule.table) else {
        return Vec::new();
    };
    let key = identifying_columns(table, &table.primary_key);
    let has_key = |rule: &&&TableErasure| {
        !key.is_empty() && key.iter().all(|column| rule.columns.contains_key(*column))
    };
    let has_address =
        |rule: &TableErasure| rule.columns.values().any(|n| derived.addresses.contains(n));
    let id_rule = (rules.iter().find(has_key)).or_else(|| rules.iter().find(|r| !has_address(r)));
    let mut yields: BTreeMap<String, String> = match id_rule {
        Some(rule) => (rule.columns.iter())
            .map(|(column, identifier)| (identifier.clone(), column.clone()))
            .collect(),
        None => (key.iter())
            .filter(|column| table.column(column).is_some_and(Column::is_matchable))
            .map(|column| {
                let key = AccountKey {
                    target: &derived.target,
                    table: name,
                };
                (key.name(column), (*column).clone())
            })
            .collect(),
    };

    let is_by_address = |rule: &TableErasure| {
        has_address(rule) && (rule.columns.values()).any(|n| !yields.contains_key(n))
    };
    let mut searches = Vec::new();
    for rule in rules.iter().filter(|rule| is_by_address(rule)) {
        searches.push((rule.columns.clone(), rule.compare.clone()));
    }
    // Other rules search by an address that the account has too, and could find another person by it.
    if id_rule.is_some_and(|rule| {
        rule.columns.len() == 1 && (table.holds_people() || is_account_key(reach, table, rule))
    }) {
        for address in &derived.addresses {
            let is_searched = rules
                .iter()
                .any(|rule| rule.columns.values().any(|n| n == address));
            if let Some(column) = address_column(table, address).filter(|_| !is_searched) {
                searches.push(([(column.name.clone(), address.clone())].into(), Vec::new()));
            }
        }
    }
    // A tenant's ID qualifies both the address and the account's ID.
    for (columns, _) in &searches {
        yields.retain(|_, column| !columns.contains_key(column));
    }
    if yields.is_empty() {
        return Vec::new();
    }
    let id_comparisons = id_rule.map_or(&[][..], |rule| &rule.compare);
    let lookups = searches.into_iter().map(|(columns, compare)| Resolution {
        target: derived.target.clone(),
        table: Some(name.clone()),
        columns,
        compare: [&compare, id_comparisons].concat(),
        yields: yields.clone(),
        ..Resolution::default()
    });
    lookups.collect()
}

/// Returns the column of the account table that is named like an identifier.
fn address_column<'t>(table: &'t Table, identifier: &str) -> Option<&'t Column> {
    let is_email = Column::text(identifier).is_email();
    table.columns.iter().find(|column| {
        column.is_matchable() && normalize_name(&column.name) == normalize_name(identifier)
            || is_email && column.is_email() && table.is_own_contact(column)
    })
}

/// Returns an omission for each table in which a rule would select the rows of every account that shares a
/// part of its key, such as customer 12 of every tenant.
pub(crate) fn check_partial_keys(reach: &Reach<'_>) -> Vec<Finding> {
    let accounts = account_table(reach);
    let account_rules = accounts.map(|table| (table, searching_rules(reach, table)));
    let mut findings = Vec::new();
    for table in &reach.schema.tables {
        let rules = reach.graph.own_rules_of(table.oid).map(|(_, rule)| rule);
        for rule in rules.filter(|rule| rule.joined_tables().next().is_none()) {
            let is_id = |column: &String| is_row_id(column, &table.name);
            let is_history = accounts.is_some_and(|accounts| is_history(table, rule, accounts));
            let missing = if table.holds_people()
                || accounts.is_some_and(|a| a.oid == table.oid)
                || rule.columns.keys().any(is_id) && !is_history
            {
                missing_key_columns(reach, table, rule)
            } else {
                None
            };
            let missing = missing.or_else(|| {
                let (accounts, rules) = account_rules.as_ref()?;
                (rules.iter()).find_map(|other| missing_qualifiers(rule, accounts, other))
            });
            let Some(missing) = missing else { continue };
            let name = reach.name(table);
            let searched: Vec<&str> = rule.columns.keys().map(String::as_str).collect();
            let detail = format!(
                "a rule for {name} searches by {}, which is only a part of an account's key, so it selects the rows of every account with \
                 that value: add the counterpart of {} to the rule's `where`, or use `follow`. If the value means the same person in all rows, \
                 accept this omission",
                searched.join(", "),
                missing.join(", ")
            );
            findings.push(Finding::overreach(format!("partial key of {name}"), detail));
        }
    }
    findings
}

/// Returns whether a table has the versions of each account, as `customer_history (id, revision)` does.
fn is_history(table: &Table, rule: &TableErasure, accounts: &Table) -> bool {
    let first = table.primary_key.first();
    table.name_words().contains(&accounts.noun()) && first.is_some_and(|c| compares(rule, c))
}

fn compares(rule: &TableErasure, column: &str) -> bool {
    rule.columns.contains_key(column) || rule.only.contains_key(column)
}

/// Returns the columns that `rule` lacks of a unique key that it uses, unless it selects at most one row.
fn missing_key_columns<'t>(
    reach: &Reach<'_>,
    table: &'t Table,
    rule: &TableErasure,
) -> Option<Vec<&'t str>> {
    let keys = || std::iter::once(&table.primary_key).chain(&table.composite_keys);
    let missing = |key: &'t Vec<String>| -> Vec<&'t str> {
        let columns = identifying_columns(table, key).into_iter();
        let missing = columns.filter(|column| !compares(rule, column));
        missing.map(String::as_str).collect()
    };
    let searched = || rule.columns.keys().filter_map(|name| table.column(name));
    let is_used = |key: &&Vec<String>| {
        // The account lookup reveals a shared address, and lets staff select by the primary key.
        let is_checked = |column: &Column| column.is_email() && **key != table.primary_key;
        searched().any(|column| {
            key.contains(&column.name)
                && !is_checked(column)
                && is_own_column(reach, table, &column.name)
        })
    };
    let selects_one = searched().any(|column| column.unique)
        || keys()
            .any(|key| key.iter().any(|column| compares(rule, column)) && missing(key).is_empty());
    keys().find(is_used).filter(|_| !selects_one).map(missing)
}

/// Returns the columns of `accounts`, such as `tenant_id`, that `account_rule` needs beside an account's ID,
/// and that `rule` ignores although it searches by that ID. Its own table may name them otherwise, or lack them.
fn missing_qualifiers<'t>(
    rule: &TableErasure,
    accounts: &'t Table,
    account_rule: &TableErasure,
) -> Option<Vec<&'t str>> {
    let is_used = |column: &String| {
        let identifier = account_rule.columns.get(column);
        identifier.is_some_and(|identifier| rule.columns.values().any(|name| name == identifier))
    };
    let is_ambiguous_id = |name: &String| {
        let is_ambiguous = |column: &Column| !column.unique && column.class() != TypeClass::Uuid;
        is_own_id(accounts, name) && accounts.column(name).is_some_and(is_ambiguous)
    };
    let is_missing = |column: &&String| match account_rule.only.get(*column) {
        Some(constant) => rule.only.values().all(|value| value != constant),
        None => account_rule.columns.contains_key(*column) && !is_used(column),
    };
    let key = &accounts.primary_key;
    let missing = key.iter().filter(is_missing);
    let missing = missing.filter(|column| !compares(rule, column));
    let missing: Vec<&str> = missing.map(String::as_str).collect();
    let searches_by_id = key.iter().any(|c| is_used(c) && is_ambiguous_id(c));
    (searches_by_id && !missing.is_empty()).then_some(missing)
}
