//! Derives the SQL joins of erasure rules, and checks them against the database's primary and
//! foreign keys.
//!
//! A rule selects a data subject's rows in one table. With `follow`, it selects rows that reference
//! the subject's rows, such as the lines of an order. With `referencedBy`, it selects rows that the
//! subject's rows reference, such as a customer's address.
//!
//! A rule is rejected if its join would reach rows of other data subjects. That happens if it joins
//! by only part of a key, or if it contradicts the keys, for example by comparing an address ID
//! with a customer ID. Performs no I/O.
//!
//! - `contradictions`: detects the rules that contradict the keys
//! - `shared_rows`: derives the joins of `referencedBy` rules

mod contradictions;
mod shared_rows;

use std::collections::{BTreeMap, BTreeSet};

use self::contradictions::ColumnRef;
pub use self::shared_rows::Referrer;
use crate::rule_graph::{ForeignKey, RuleGraph, TableRule, clears_only_matched_columns};
use domicile_api::rights_targets::TableErasure;
use domicile_shared::target_error::{FailureReason, TargetError};

/// A join from a rule's table to the data subject's rows of another table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    /// Indexes of the other table's rules. A row that any of them finds belongs to the data
    /// subject.
    pub rules: Vec<usize>,
    /// Pairs of a column in the rule's table and a column in the other table. All pairs must match. Those of
    /// `keyScope` come last.
    pub column_pairs: Vec<(String, String)>,
}

/// How a rule relates to other tables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleJoins {
    /// A row matches only if every join leads to a row of the data subject.
    pub joins: Vec<Join>,
    /// Which of the joined rows the rule skips.
    pub exclusions: Exclusions,
    /// Whether the rule only removes a reference to the data subject from other people's rows. See
    /// [`RuleGraph::clears_reference`].
    pub clears_reference: bool,
}

/// Conditions under which a row may belong to another data subject, although the joins lead to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exclusions {
    /// Outgoing foreign keys, as lists of columns. A row is skipped if any of them is set.
    pub null_keys: Vec<Vec<String>>,
    /// Incoming foreign keys. A row is skipped if any row other than the data subject's own refers
    /// to it by one of these.
    pub referrers: Vec<Referrer>,
}

/// A rule whose joins cannot be resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinError {
    /// The problem and its remedy.
    pub message: String,
    /// Indexes of the rules that contradict the keys. Empty if the error has another cause.
    pub contradicting_rules: Vec<usize>,
}

impl JoinError {
    fn new(message: String) -> Self {
        Self {
            message,
            contradicting_rules: Vec::new(),
        }
    }
}

impl From<JoinError> for TargetError {
    fn from(error: JoinError) -> Self {
        Self::new(FailureReason::Refused, error.message)
    }
}

/// Returns the joins of every rule, in rule order.
///
/// Fails if a rule joins a table that has no rule, by unknown columns, against a foreign key, or in
/// a cycle.
pub fn resolve(graph: &RuleGraph<'_>) -> Result<Vec<RuleJoins>, JoinError> {
    let mut resolved = Vec::with_capacity(graph.rules.len());
    for (index, listed) in graph.rules.iter().enumerate() {
        let mut joins = follow_joins(graph, index, listed)?;
        joins.extend(shared_rows::referenced_by_joins(graph, index, listed)?);
        resolved.push(RuleJoins {
            joins,
            exclusions: Exclusions::default(),
            clears_reference: graph.clears_reference(index),
        });
    }
    contradictions::check_identifiers(graph)?;
    reject_cycles(graph, &resolved)?;
    shared_rows::add_exclusions(graph, &mut resolved)?;
    Ok(resolved)
}

/// Groups the columns of a `follow` or `referencedBy` map by the table that they name.
fn columns_by_table(map: &BTreeMap<String, String>) -> BTreeMap<&str, Vec<&String>> {
    let mut by_table: BTreeMap<&str, Vec<&String>> = BTreeMap::new();
    for (column, table) in map {
        by_table.entry(table).or_default().push(column);
    }
    by_table
}

/// Returns one join for each table that the `follow` of the rule at `index` names.
fn follow_joins(
    graph: &RuleGraph<'_>,
    index: usize,
    listed: &TableRule<'_>,
) -> Result<Vec<Join>, JoinError> {
    let mut joins = Vec::new();
    for (followed, columns) in columns_by_table(&listed.rule.follow) {
        let Some(table) = graph.table_by_name(followed) else {
            let column = columns.first().map_or("", |c| c.as_str());
            return Err(JoinError::new(format!(
                "the rule that sets `follow` on {}.{column} names table {followed}, but the target has no rule for {followed}: add one",
                listed.rule.table
            )));
        };
        let rules = source_rules(graph, index, table)?;
        let mut column_pairs =
            resolve_column_pairs(graph, index, listed, followed, table, &columns)?;
        column_pairs.extend(
            listed
                .rule
                .key_scope
                .iter()
                .map(|name| (name.clone(), name.clone())),
        );
        joins.push(Join {
            rules,
            column_pairs,
        });
    }
    Ok(joins)
}

/// Returns the rules of `table` whose rows the rule at `index` joins to: those that find the data
/// subject's own rows. For example, the lines of an order belong to the customer, not to the
/// seller.
fn source_rules(graph: &RuleGraph<'_>, index: usize, table: u32) -> Result<Vec<usize>, JoinError> {
    // A rule that clears `reply_to` starts from the subject's messages, not from the replies that
    // it finds itself.
    let usable = |(rule_index, rule): &(usize, &TableErasure)| {
        *rule_index != index || !clears_only_matched_columns(rule)
    };
    let own_rules = graph.own_rules_of(table).filter(usable);
    let own_rules: Vec<usize> = own_rules.map(|(rule_index, _)| rule_index).collect();
    if !own_rules.is_empty() {
        return Ok(own_rules);
    }
    let references: Vec<_> = graph.rules_of(table).filter(usable).collect();
    if references.is_empty() {
        // The self-reference is later reported as a cycle.
        return Ok(vec![index]);
    }
    // A cleared reference counts as identifying the owner only if the table has no other link to
    // the same data subjects.
    let mut cleared = graph.outgoing(table).iter().filter(|key| {
        graph
            .rules_of(table)
            .any(|(_, rule)| graph.uses_key(rule, key))
    });
    if let Some((key, other)) = cleared.find_map(|key| Some((key, graph.alternative_key(key)?))) {
        let rule = graph.rules.get(index).map_or("", |l| l.rule.table.as_str());
        let name = graph.table_name(table);
        return Err(JoinError {
            message: format!(
                "the rule for {rule} could match rows of other data subjects. It depends on rows of {name}, and Domicile cannot tell \
                 whether {} or {} identifies the owner of such a row. In the rule for {name} that matches the data subject's own rows, \
                 add the table's personal data columns to clearColumns",
                key.columns.join(", "),
                other.columns.join(", ")
            ),
            contradicting_rules: vec![index],
        });
    }
    Ok(references
        .into_iter()
        .map(|(rule_index, _)| rule_index)
        .collect())
}

/// Returns the column pairs of a `follow`: those of the foreign key that has exactly these columns,
/// or else the single column paired with the other table's key, provided that no key
/// contradicts that.
fn resolve_column_pairs(
    graph: &RuleGraph<'_>,
    index: usize,
    listed: &TableRule<'_>,
    followed: &str,
    followed_table: u32,
    columns: &[&String],
) -> Result<Vec<(String, String)>, JoinError> {
    let follow_columns: BTreeSet<&String> = columns.iter().copied().collect();
    let overlaps = |key: &&ForeignKey<'_>| key.columns.iter().any(|c| follow_columns.contains(c));
    let keys: Vec<&ForeignKey<'_>> = graph
        .outgoing(listed.table)
        .iter()
        .filter(overlaps)
        .collect();
    let keys_to_followed = || keys.iter().filter(|key| key.parent == followed_table);
    let exact = keys_to_followed()
        .find(|key| key.columns.iter().collect::<BTreeSet<_>>() == follow_columns);
    if let Some(key) = exact {
        check_parent_key(listed.rule, key)?;
        return Ok(key.pairs().map(|(a, b)| (a.clone(), b.clone())).collect());
    }
    if let ([column], Some([id])) = (columns, graph.parent_key(listed.rule, followed_table)) {
        let pairs = vec![((*column).clone(), id.clone())];
        if keys_to_followed().any(|key| key.pairs().any(|pair| pair == (*column, id))) {
            return Ok(pairs);
        }
        if keys.is_empty() {
            let column = ColumnRef {
                table: listed.table,
                name: column,
            };
            let id = ColumnRef {
                table: followed_table,
                name: id,
            };
            contradictions::check_undeclared_join(graph, index, column, id)?;
            return Ok(pairs);
        }
    }
    let (table, column) = (
        &listed.rule.table,
        columns.first().map_or("", |c| c.as_str()),
    );
    let message = match (keys_to_followed().next(), keys.first()) {
        (Some(key), _) => format!(
            "{table}.{column} is only part of the foreign key to {followed}, so the rule would match rows of other data subjects: list \
             all columns of the key ({}) in `follow`",
            key.columns.join(", ")
        ),
        (None, Some(key)) => format!(
            "{table}.{column} refers to {}, not to {followed}, so the rule would match rows of other data subjects: set `follow` to the \
             referenced table",
            graph.table_name(key.parent)
        ),
        (None, None) => format!(
            "failed to determine which column of {followed} is referenced by {table}.{column}: set parentKey, or declare a \
             foreign key"
        ),
    };
    Err(JoinError {
        message,
        contradicting_rules: Vec::from_iter((!keys.is_empty()).then_some(index)),
    })
}

/// Rejects a join that differs from the foreign key of the same column.
fn check_parent_key(rule: &TableErasure, key: &ForeignKey<'_>) -> Result<(), JoinError> {
    if (rule.parent_key.is_none() || rule.parent_key.as_slice() == key.referenced)
        && rule.key_pattern.is_none()
    {
        return Ok(());
    }
    Err(JoinError::new(format!(
        "the rule for {} contradicts the foreign key to {} ({}): remove parentKey and keyPattern",
        rule.table,
        key.constraint.parent_name,
        key.referenced.join(", ")
    )))
}

/// Returns whether a rule's `parentKey` and `keyScope` are one of the parent's unique `keys`.
#[must_use]
pub fn is_unique_parent_key(rule: &TableErasure, keys: &[Vec<String>]) -> bool {
    let is_joined =
        |column| rule.parent_key.as_ref() == Some(column) || rule.key_scope.contains(column);
    keys.iter()
        .any(|key| key.len() == 1 + rule.key_scope.len() && key.iter().all(is_joined))
}

/// Rejects a `parentKey` whose value the rows of several data subjects could have. `unique_keys` takes the index of a rule, and a
/// column of its table.
pub fn check_unique_parent_keys<'k>(
    graph: &RuleGraph<'_>,
    unique_keys: impl Fn(usize, &String) -> Option<&'k Vec<Vec<String>>>,
) -> Result<(), JoinError> {
    for TableRule { rule, .. } in &graph.rules {
        let Some((table, column)) = rule.parent_column() else {
            continue;
        };
        let mut rules = graph
            .table_by_name(table)
            .into_iter()
            .flat_map(|table| graph.rules_of(table));
        if !rules.any(|(index, _)| {
            unique_keys(index, column).is_some_and(|keys| is_unique_parent_key(rule, keys))
        }) {
            return Err(JoinError::new(format!(
                "{table} has no unique column {column}, so the rule could match rows of other data subjects: correct parentKey, list exactly the other columns of its unique index in keyScope, or create such an index"
            )));
        }
    }
    Ok(())
}

/// Sorts the rule indexes topologically, so that each rule comes after its dependencies. Omits
/// rules that are in a cycle or depend on one.
#[must_use]
pub fn dependency_order<'r>(rules: impl IntoIterator<Item = &'r RuleJoins>) -> Vec<usize> {
    let rules: Vec<&RuleJoins> = rules.into_iter().collect();
    let (mut order, mut visited) = (Vec::new(), BTreeSet::new());
    loop {
        let previous_len = order.len();
        for (index, rule) in rules.iter().enumerate() {
            if rule
                .dependencies()
                .all(|rule_index| visited.contains(&rule_index))
                && visited.insert(index)
            {
                order.push(index);
            }
        }
        if order.len() == previous_len {
            return order;
        }
    }
}

impl RuleJoins {
    /// Returns the rules whose rows are needed to find this rule's rows.
    fn dependencies(&self) -> impl Iterator<Item = usize> {
        let joined = self.joins.iter().flat_map(|join| &join.rules);
        let referrers = self.exclusions.referrers.iter();
        joined.chain(referrers.flat_map(|r| &r.own_rules)).copied()
    }
}

/// Rejects rules that depend on each other in a cycle, because no identifier can find their rows.
fn reject_cycles(graph: &RuleGraph<'_>, resolved: &[RuleJoins]) -> Result<(), JoinError> {
    let ordered: BTreeSet<usize> = dependency_order(resolved).into_iter().collect();
    let rules = graph.rules.iter().enumerate();
    let cycle = rules.filter(|(index, _)| !ordered.contains(index));
    let cycle: BTreeSet<&str> = cycle.map(|(_, l)| l.rule.table.as_str()).collect();
    if cycle.is_empty() {
        return Ok(());
    }
    Err(JoinError::new(format!(
        "the rules for {} follow each other in a cycle (A follows B, and B follows A) or depend on one, so Domicile cannot find all of \
         the data subject's rows. Replace `follow` with `where` in one of these rules. A rule can follow its own table only to clear the \
         referencing column (clearColumns)",
        Vec::from_iter(cycle).join(", ")
    )))
}

#[cfg(test)]
mod tests;
