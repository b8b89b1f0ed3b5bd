//! Splits an erasure into several SQL statements of one transaction when there are many erasure
//! rules, as with one schema per tenant and one rule for each table of each tenant.
//!
//! PostgreSQL's planning time is quadratic in the number of a statement's tables, and its parser
//! runs out of stack at a few thousand.
//!
//! Tables that depend on each other need a single statement, so the rules of one schema stay
//! together. The last statement changes the shared schemas: those that another schema depends on,
//! through a rule's join or a foreign key.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::catalog::{KeyConstraint, split_table_name};
use super::rules::ResolvedRule;
use domicile_api::rights_targets::TableErasure;

/// The number of rules above which an erasure is split. The rules of one schema are never split.
const MAX_RULES_PER_STATEMENT: usize = 64;

/// Returns the rule indexes of each statement, in execution order. `listed` holds the rules as
/// configured or expanded, and `rules` their resolved forms at the same indexes.
pub fn statement_groups(
    listed: &[TableErasure],
    rules: &[ResolvedRule],
    keys: &[KeyConstraint],
) -> Vec<Vec<usize>> {
    if rules.len() <= MAX_RULES_PER_STATEMENT {
        return vec![(0..rules.len()).collect()];
    }
    let shared = shared_schemas(listed, rules, keys);
    let mut by_schema: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    let mut last = Vec::new();
    for (index, rule) in rules.iter().enumerate() {
        if shared.contains(&rule.schema) {
            last.push(index);
        } else {
            by_schema.entry(&rule.schema).or_default().push(index);
        }
    }
    let mut groups: Vec<Vec<usize>> = Vec::new();
    for indexes in by_schema.into_values() {
        match groups.last_mut() {
            Some(group) if group.len() + indexes.len() <= MAX_RULES_PER_STATEMENT => {
                group.extend(indexes);
            }
            _ => groups.push(indexes),
        }
    }
    groups.extend((!last.is_empty()).then_some(last));
    groups
}

/// Returns the schemas on which a listed table of another schema depends.
fn shared_schemas(
    listed: &[TableErasure],
    rules: &[ResolvedRule],
    keys: &[KeyConstraint],
) -> BTreeSet<String> {
    let schemas: HashMap<u32, &String> =
        rules.iter().map(|rule| (rule.oid, &rule.schema)).collect();
    let by_key = keys.iter().filter_map(|key| {
        let (parent, _) = key.refers_to.as_ref()?;
        Some((*schemas.get(&key.table)?, (*schemas.get(parent)?).clone()))
    });
    let by_rule = listed.iter().zip(rules).flat_map(|(listed, rule)| {
        listed
            .joined_tables()
            .map(|source| (&rule.schema, split_table_name(source).0))
    });
    let cross_schema = by_key.chain(by_rule).filter(|(from, to)| *from != to);
    cross_schema.map(|(_, to)| to).collect()
}
