//! Generates the queries for the rows that an erasure must leave alone.

use std::collections::BTreeSet;

use super::{EQ, ParameterLayout, StatementBuilder, qualified_table};
use crate::held_rows::HeldRowsPlan;
use crate::postgresql::catalog::split_table_name;
use crate::postgresql::rules::ResolvedRule;
use crate::postgresql::statements::quote_ident;
use crate::rule_graph::reachable;

/// Returns the query for each rule's index and the fingerprints of its rows: see
/// [`crate::guards::HeldRows`]. `rules` ends with one rule for each key of `plan`.
///
/// `reached` has the rows that an erasure would delete, once for each key that acts on their children.
#[must_use]
pub fn fingerprints_sql(
    rules: &[ResolvedRule],
    plan: &HeldRowsPlan,
    layout: &ParameterLayout<'_>,
) -> String {
    let mut builder = StatementBuilder::new(rules, layout);
    let (mut selects, mut starts, mut steps) = (Vec::new(), Vec::new(), Vec::new());
    let mut acting = BTreeSet::new();
    let next = |key: usize| plan.keys.get(key).map_or(Vec::new(), |k| k.next.clone());
    let reach = |keys: &[usize], rows: &str| {
        format!("SELECT pg_catalog.unnest(ARRAY{keys:?}), t.tableoid, t.ctid FROM {rows}")
    };
    for (index, rule) in rules.iter().enumerate().filter(|(i, _)| layout.applies(*i)) {
        let selection = builder.select_rows_with_shared(index, rule);
        let (table, conditions) = (qualified_table(rule), selection.where_clause());
        let rows = format!("{table} AS t, {} WHERE {conditions}", selection.from);
        selects.push(select_fingerprints(rules, index, rule, &rows));
        let keys = plan.keys_of_rule(index);
        starts.extend((!keys.is_empty()).then(|| reach(keys, &rows)));
        acting.extend(keys.iter().flat_map(|key| reachable(*key, next)));
    }
    for number in acting {
        let index = rules.len() - plan.keys.len() + number;
        let (Some(key), Some(rule)) = (plan.keys.get(number), rules.get(index)) else {
            continue;
        };
        let pairs = rule.joins.iter().flat_map(|join| &join.column_pairs);
        let conditions: Vec<String> = pairs
            .map(|pair| rule.join_condition(pair, &format!("p.{}", quote_ident(&pair.referenced))))
            .collect();
        let (schema, parent) = split_table_name(&key.parent_name);
        let rows = format!(
            "{} AS t, {}.{} AS p, reached AS r WHERE r.k {EQ} {number} AND p.tableoid {EQ} r.o AND p.ctid {EQ} r.c AND {}",
            qualified_table(rule),
            quote_ident(&schema),
            quote_ident(&parent),
            conditions.join(" AND ")
        );
        selects.push(select_fingerprints(rules, index, rule, &rows));
        steps.extend((!key.next.is_empty()).then(|| reach(&key.next, &rows)));
    }
    if !starts.is_empty() {
        let mut reached = starts.join(" UNION ");
        if !steps.is_empty() {
            // The recursive term may name `found` only once.
            reached = format!(
                "WITH RECURSIVE found(k, o, c) AS ({reached} UNION (WITH reached AS (TABLE found) {})) TABLE found",
                steps.join(" UNION ALL ")
            );
        }
        builder
            .ctes
            .push(format!("reached(k, o, c) AS ({reached})"));
    }
    builder.finish(&selects.join(" UNION ALL "))
}

/// `rows` is the SQL after `FROM`, in which `t` is the table of `rule`.
fn select_fingerprints(
    rules: &[ResolvedRule],
    index: usize,
    rule: &ResolvedRule,
    rows: &str,
) -> String {
    let table_rules = rules.iter().filter(|other| other.oid == rule.oid);
    let cleared = table_rules
        .flat_map(|r| &r.cleared_columns)
        .map(|c| &c.column);
    let columns = rule.primary_key.iter().chain(cleared);
    let mut columns = Vec::from_iter(columns.map(|column| format!("t.{}", quote_ident(column))));
    if rule.primary_key.is_empty() {
        // A new row could otherwise take the place of an erased one.
        columns.push("t.tableoid, t.ctid".into());
    }
    format!(
        "SELECT {index}, pg_catalog.array_agg(pg_catalog.hashtextextended(ROW({})::pg_catalog.text COLLATE pg_catalog.\"C\", 0)) \
         FROM {rows}",
        columns.join(", ")
    )
}

/// Returns the query for each rule's index and, for each table or partition, its OID, the tuple IDs of
/// the rule's rows, and the session's counts of deleted and of updated rows.
#[must_use]
pub fn tuples_sql(rules: &[ResolvedRule], layout: &ParameterLayout<'_>) -> String {
    let mut builder = StatementBuilder::new(rules, layout);
    let mut selects = Vec::new();
    for (index, rule) in rules.iter().enumerate().filter(|(i, _)| layout.applies(*i)) {
        let selection = builder.select_rows_with_shared(index, rule);
        selects.push(format!(
            "SELECT {index}, t.tableoid, pg_catalog.array_agg(DISTINCT t.ctid::pg_catalog.text), \
             pg_catalog.pg_stat_get_xact_tuples_deleted(t.tableoid), pg_catalog.pg_stat_get_xact_tuples_updated(t.tableoid) \
             FROM {} AS t, {} WHERE {} GROUP BY t.tableoid",
            qualified_table(rule),
            selection.from,
            selection.where_clause()
        ));
    }
    builder.finish(&selects.join(" UNION ALL "))
}

/// Returns the query for how many of the tuples `$2` in the table or partition `$1` still have a version.
/// `currtid2` follows a tuple's updates, and requires the privilege to read that very partition. Without
/// it, the result is NULL.
#[must_use]
pub fn surviving_tuples_sql(rule: &ResolvedRule) -> String {
    format!(
        "SELECT CASE WHEN pg_catalog.has_table_privilege($1, 'SELECT') THEN (SELECT pg_catalog.count(*) FROM {} AS t \
         WHERE t.tableoid OPERATOR(pg_catalog.=) $1 AND t.ctid OPERATOR(pg_catalog.=) ANY (ARRAY( \
           SELECT pg_catalog.currtid2($1::pg_catalog.regclass::pg_catalog.text, x) FROM pg_catalog.unnest($2::pg_catalog.tid[]) AS x))) END",
        qualified_table(rule)
    )
}

/// Returns the query for how many of the tuples `$2` in the table or partition `$1` are unchanged, and
/// for the same counts as [`tuples_sql`].
#[must_use]
pub fn remaining_tuples_sql(rule: &ResolvedRule) -> String {
    format!(
        "SELECT pg_catalog.count(*), pg_catalog.pg_stat_get_xact_tuples_deleted($1), pg_catalog.pg_stat_get_xact_tuples_updated($1) \
         FROM {} AS t WHERE t.tableoid OPERATOR(pg_catalog.=) $1 AND t.ctid OPERATOR(pg_catalog.=) ANY ($2::pg_catalog.tid[])",
        qualified_table(rule)
    )
}
