//! Generates the queries for the rows that an erasure must leave alone.

use super::{ParameterLayout, StatementBuilder, qualified_table};
use crate::postgresql::rules::ResolvedRule;
use crate::postgresql::statements::quote_ident;

/// Returns the query for each rule's index and the fingerprints of its rows: see
/// [`crate::guards::HeldRows`].
#[must_use]
pub fn fingerprints_sql(rules: &[ResolvedRule], layout: &ParameterLayout<'_>) -> String {
    let mut builder = StatementBuilder::new(rules, layout);
    let mut selects = Vec::new();
    for (index, rule) in rules.iter().enumerate().filter(|(i, _)| layout.applies(*i)) {
        let table_rules = rules.iter().filter(|other| other.oid == rule.oid);
        let cleared = table_rules
            .flat_map(|r| &r.cleared_columns)
            .map(|c| &c.column);
        let columns = rule.primary_key.iter().chain(cleared);
        let mut columns =
            Vec::from_iter(columns.map(|column| format!("t.{}", quote_ident(column))));
        if rule.primary_key.is_empty() {
            // A new row could otherwise take the place of an erased one.
            columns.push("t.tableoid, t.ctid".into());
        }
        let selection = builder.select_rows_with_shared(index, rule);
        selects.push(format!(
            "SELECT {index}, pg_catalog.array_agg(pg_catalog.hashtextextended(ROW({})::pg_catalog.text COLLATE pg_catalog.\"C\", 0)) \
             FROM {} AS t, {} WHERE {}",
            columns.join(", "),
            qualified_table(rule),
            selection.from,
            selection.where_clause()
        ));
    }
    builder.finish(&selects.join(" UNION ALL "))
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
