//! Rejects erasure rules whose joins compare the keys of two different entities, such as an address
//! ID with a customer ID. Erasure rules are the configured entries that select a data subject's
//! rows in a table. A join is either explicit (`follow`), or implied by two rules whose `where`
//! compares columns with the same identifier of the request.
//!
//! Comparing such keys finds rows of other data subjects, because address 12 need not belong to
//! customer 12. A missing foreign key alone is no reason to reject a join, because many schemas
//! declare few foreign keys or none. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::JoinError;
use crate::polymorphic_columns::normalize_name;
use crate::rule_graph::{ForeignKey, RuleGraph, reachable};
use crate::table_name_matching::{NameMatch, entity_name, is_generic, is_named_after, match_name};

/// A column of a table in the rule graph.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ColumnRef<'a> {
    pub table: u32,
    pub name: &'a String,
}

/// Returns how closely a column or identifier is named after a table. Like [`match_name`], but
/// ignores a suffix match if the name also fits a parent of the table: `user_id` is unrelated to a
/// table `group_users` that refers to `users` or `auth_user`.
fn match_table(graph: &RuleGraph<'_>, name: &str, table: u32) -> NameMatch {
    let mut parents = graph.outgoing(table).iter().map(|key| key.parent);
    let name_match = match_name(name, graph.table_name(table));
    if name_match == NameMatch::Suffix
        && parents.any(|p| p != table && is_named_after(name, graph.table_name(p)))
    {
        return NameMatch::Unrelated;
    }
    name_match
}

/// Returns whether the names of two columns indicate that `column` holds the values of `other`.
fn is_named_like(graph: &RuleGraph<'_>, column: ColumnRef<'_>, other: ColumnRef<'_>) -> bool {
    // `users.user_id` is named after its own table rather than after `admin_users`.
    let required = match_name(column.name, graph.table_name(column.table)).max(NameMatch::Suffix);
    match_table(graph, column.name, other.table) >= required
        || (normalize_name(column.name) == normalize_name(other.name) && !is_generic(column.name))
}

fn is_referenced(graph: &RuleGraph<'_>, column: ColumnRef<'_>) -> bool {
    let mut keys = graph.incoming(column.table).iter();
    keys.any(|key| key.referenced.contains(column.name))
}

fn is_primary_key(graph: &RuleGraph<'_>, column: ColumnRef<'_>) -> bool {
    graph.primary_key(column.table) == Some(std::slice::from_ref(column.name))
}

/// Returns whether the database generates the two keys independently of each other. Archive tables
/// and shards are exempt: they copy the original's column definition, but hold the original's keys.
fn have_separate_sequences(
    graph: &RuleGraph<'_>,
    key: ColumnRef<'_>,
    original: ColumnRef<'_>,
) -> bool {
    graph.is_auto_increment(key.table, key.name)
        && graph.is_auto_increment(original.table, original.name)
        && !graph.is_copy_of(key.table, original.table)
}

/// Checks a `follow` of the rule at index `rule`. It compares `column`, which has no foreign key,
/// with the key `id` of the followed table.
pub(super) fn check_undeclared_join(
    graph: &RuleGraph<'_>,
    rule: usize,
    column: ColumnRef<'_>,
    id: ColumnRef<'_>,
) -> Result<(), JoinError> {
    let contradiction = |message: String| JoinError {
        message,
        contradicting_rules: vec![rule],
    };
    let (table, followed) = (graph.table_name(column.table), graph.table_name(id.table));
    let reverse: Vec<_> = graph
        .incoming(column.table)
        .iter()
        .filter(|k| k.child == id.table)
        .collect();
    let shares_key = |key: &&ForeignKey<'_>| key.pairs().any(|pair| pair == (id.name, column.name));
    if reverse.iter().any(shares_key) || is_named_like(graph, column, id) {
        return Ok(());
    }
    let comparison = format!(
        "the rule for {table} compares {table}.{} with {followed}.{}, which would erase rows of other data subjects",
        column.name, id.name
    );
    let other_direction = reverse
        .iter()
        .find(|key| key.referenced.contains(column.name));
    if let Some(key) = other_direction.filter(|_| column.table != id.table) {
        let columns = key.columns.iter().map(|c| format!("{c}: {followed}"));
        return Err(contradiction(format!(
            "{comparison}: the foreign key points from {followed} to {table}. Replace `follow` with referencedBy: {{{}}}",
            columns.collect::<Vec<_>>().join(", ")
        )));
    }
    let incoming = graph.incoming(column.table);
    let referenced_alone = incoming
        .iter()
        .any(|k| k.referenced == std::slice::from_ref(column.name));
    let uses_foreign_keys = !incoming.is_empty() || !graph.outgoing(column.table).is_empty();
    let resembles_own_key = referenced_alone
        || (is_primary_key(graph, column)
            && (uses_foreign_keys || is_named_after(column.name, table)))
        || (uses_foreign_keys && is_surrogate_in_primary_key(graph, column));
    let is_explicit = graph.rules.get(rule).is_some_and(|listed| {
        listed.rule.parent_key.is_some() || listed.rule.key_pattern.is_some()
    });
    if have_separate_sequences(graph, column, id) || resembles_own_key && !is_explicit {
        return Err(contradiction(format!(
            "{comparison}: {} is the key of {table} itself. Use `follow` on the column that refers to {followed}. If the two tables do \
             share their key, declare a foreign key between them",
            column.name
        )));
    }
    Ok(())
}

/// Returns whether a column of a (composite) primary key is named like the table's own key: `id`,
/// or `address_id` in `address`.
fn is_surrogate_in_primary_key(graph: &RuleGraph<'_>, column: ColumnRef<'_>) -> bool {
    let ColumnRef { table, name } = column;
    graph
        .primary_key(table)
        .is_some_and(|key| key.contains(name))
        && (is_generic(name) || is_named_after(name, graph.table_name(table)))
}

/// Returns the keys whose values a column holds: the ends of its foreign key chains, or the column
/// itself if it is a key.
fn origin_keys<'a>(graph: &RuleGraph<'a>, column: ColumnRef<'a>) -> BTreeSet<ColumnRef<'a>> {
    let (mut origins, mut visited, mut pending) = (BTreeSet::new(), BTreeSet::new(), vec![column]);
    while let Some(column) = pending.pop() {
        if !visited.insert(column) {
            continue;
        }
        let pending_len = pending.len();
        for key in graph.outgoing(column.table) {
            let pairs = key.columns.iter().zip(key.referenced);
            let parents = pairs.filter(|(child_column, _)| *child_column == column.name);
            pending.extend(parents.map(|(_, name)| ColumnRef {
                table: key.parent,
                name,
            }));
        }
        let is_key = is_referenced(graph, column)
            || is_primary_key(graph, column)
            || graph.is_auto_increment(column.table, column.name)
            || is_surrogate_in_primary_key(graph, column);
        if pending.len() == pending_len && is_key {
            origins.insert(column);
        }
    }
    origins
}

/// A key column that a `where` compares with an identifier, directly or through foreign keys.
struct KeyMatch<'a> {
    rule: usize,
    column: ColumnRef<'a>,
    /// The keys whose values the column holds: see `origin_keys`.
    origins: BTreeSet<ColumnRef<'a>>,
    /// How closely the key's name matches the identifier's.
    name_match: NameMatch,
}

/// Key matches, grouped by `(identifier name, schema)`.
type KeyMatches<'a> = BTreeMap<(&'a String, String), Vec<KeyMatch<'a>>>;

/// Checks the joins that `where` implies: all columns that are compared with one identifier must
/// hold the same key.
pub(super) fn check_identifiers(graph: &RuleGraph<'_>) -> Result<(), JoinError> {
    // Group by schema too, because two tenants have the same identifier in unrelated keys.
    let mut matches: KeyMatches<'_> = BTreeMap::new();
    for (rule, listed) in graph.rules.iter().enumerate() {
        for (name, identifier) in &listed.rule.columns {
            let column = ColumnRef {
                table: listed.table,
                name,
            };
            let origins = origin_keys(graph, column);
            let name_matches = origins.iter().map(|key| {
                if normalize_name(key.name) == normalize_name(identifier) && !is_generic(key.name) {
                    NameMatch::Exact
                } else {
                    match_table(graph, identifier, key.table)
                }
            });
            // A column without origins is not a key.
            if let Some(name_match) = name_matches.max() {
                let schema = graph.schema(listed.rule);
                matches
                    .entry((identifier, schema))
                    .or_default()
                    .push(KeyMatch {
                        rule,
                        column,
                        name_match,
                        origins,
                    });
            }
        }
    }
    for ((identifier, _), matches) in &matches {
        check_matches(graph, identifier, &Vec::from_iter(matches))?;
    }
    check_across_schemas(graph, &matches)
}

/// Checks that the matches of one identifier hold the same key across schemas. Compares only tables
/// that a chain of foreign keys links, so that separate tenants are never compared.
fn check_across_schemas(graph: &RuleGraph<'_>, matches: &KeyMatches<'_>) -> Result<(), JoinError> {
    // Keep one match for each key, so that the work is not quadratic in the number of tenants.
    let mut by_table: BTreeMap<(&String, u32), Vec<(&String, &KeyMatch<'_>)>> = BTreeMap::new();
    for ((identifier, schema), matches) in matches {
        for key_match in matches {
            for origin in &key_match.origins {
                let entries = by_table.entry((*identifier, origin.table)).or_default();
                if entries
                    .iter()
                    .all(|(_, other)| other.origins != key_match.origins)
                {
                    entries.push((schema, key_match));
                }
            }
        }
    }
    let parents = |table| graph.outgoing(table).iter().map(|key| key.parent);
    for (&(identifier, table), children) in &by_table {
        let ancestors = reachable(table, parents).into_iter();
        let linked = ancestors.filter_map(|ancestor| by_table.get(&(identifier, ancestor)));
        for &(parent_schema, parent) in linked.flatten() {
            for &(schema, child) in children {
                if schema != parent_schema {
                    check_matches(graph, identifier, &[parent, child])?;
                }
            }
        }
    }
    Ok(())
}

/// Checks that these matches of one identifier hold the same key.
fn check_matches(
    graph: &RuleGraph<'_>,
    identifier: &str,
    matches: &[&KeyMatch<'_>],
) -> Result<(), JoinError> {
    // The identifier is meant for the keys that are named most like it.
    let best = matches.iter().map(|m| m.name_match).max();
    let any_intended = best > Some(NameMatch::Unrelated);
    let anchors = || {
        matches
            .iter()
            .copied()
            .filter(|m| Some(m.name_match) == best)
    };
    let suspects = matches.iter().copied();
    for suspect in suspects.filter(|m| !any_intended || Some(m.name_match) != best) {
        let agrees = |anchor: &KeyMatch<'_>| !keys_conflict(graph, identifier, anchor, suspect);
        if any_intended && anchors().any(agrees) {
            continue;
        }
        if let Some(anchor) = anchors().find(|anchor| !agrees(anchor)) {
            return Err(conflict_error(graph, identifier, anchor, suspect));
        }
    }
    Ok(())
}

/// Returns whether the keys show that `suspect` and `anchor` hold the surrogate keys of different
/// entities. `anchor` is a match whose key is named most like the identifier, and `suspect` is the
/// match that is checked against it.
fn keys_conflict(
    graph: &RuleGraph<'_>,
    identifier: &str,
    anchor: &KeyMatch<'_>,
    suspect: &KeyMatch<'_>,
) -> bool {
    let parents = |table| graph.outgoing(table).iter().map(|key| key.parent);
    // Without a foreign key, only a table that the identifier is named after shows which entity the
    // identifier refers to.
    let are_own_keys = |a: ColumnRef<'_>, s: ColumnRef<'_>| {
        let name_match = match_table(graph, identifier, a.table);
        let table = graph.table_name(s.table);
        (name_match != NameMatch::Unrelated && have_separate_sequences(graph, s, a))
            || (name_match == NameMatch::Exact
                && is_named_after(s.name, table)
                && !graph.is_copy_of(s.table, a.table))
    };
    let differ = |a: ColumnRef<'_>, s: ColumnRef<'_>| {
        let reaches = |from, to| from != to && reachable(from, parents).contains(&to);
        a != s
            && entity_name(s.name).is_some()
            && !is_named_like(graph, s, a)
            && !is_named_like(graph, a, s)
            && (is_referenced(graph, s)
                || are_own_keys(a, s)
                || reaches(a.table, s.table)
                || reaches(s.table, a.table))
    };
    let mut anchors = anchor.origins.iter();
    anchors.all(|a| suspect.origins.iter().all(|s| differ(*a, *s)))
}

fn conflict_error(
    graph: &RuleGraph<'_>,
    identifier: &str,
    anchor: &KeyMatch<'_>,
    suspect: &KeyMatch<'_>,
) -> JoinError {
    let describe = |key_match: &KeyMatch<'_>| {
        let origin = key_match
            .origins
            .first()
            .map_or("", |o| graph.table_name(o.table));
        let ColumnRef { table, name } = key_match.column;
        format!(
            "{}.{name}, which identifies rows of {origin}",
            graph.table_name(table)
        )
    };
    let mut contradicting = vec![suspect.rule];
    if anchor.name_match == NameMatch::Unrelated {
        // The names do not show which of the two is wrong.
        contradicting.push(anchor.rule);
    }
    JoinError {
        message: format!(
            "the rules compare identifier {identifier} with {}, and with {}. One of these comparisons would erase rows of other data \
             subjects. In the rule whose column does not hold {identifier}, use `follow` or `referencedBy` instead of `where`. If both \
             columns do hold {identifier}, declare a foreign key between the two tables",
            describe(anchor),
            describe(suspect)
        ),
        contradicting_rules: contradicting,
    }
}
