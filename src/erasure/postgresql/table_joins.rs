//! Defines the PostgreSQL form of the joins by which an erasure rule finds a data subject's rows
//! through another table. [`crate::joins`] determines the columns to join on, and this module adds
//! the schema-qualified equality operator for each pair of columns.

use super::catalog::{DEFAULT_SCHEMA, KeyConstraint, split_table_name};
use super::rules::ResolvedRule;
use super::statements::quote_ident;
use crate::cascade_export::CascadeRule;
use crate::joins::Join;
use crate::rule_graph::{RuleGraph, TableRule};
use domicile_api::rights_targets::TableErasure;

/// A join to the data subject's rows in another table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableJoin {
    /// Indexes of the other table's rules. A row that any of them finds belongs to the data
    /// subject.
    pub rules: Vec<usize>,
    /// All pairs must match.
    pub column_pairs: Vec<ColumnPair>,
}

impl TableJoin {
    /// Adds the equality operators to a join from `own_table` to `other_table`.
    pub fn new(
        graph: &RuleGraph<'_>,
        own_table: u32,
        other_table: Option<u32>,
        join: Join,
    ) -> Self {
        let column_pairs = join
            .column_pairs
            .into_iter()
            .map(|(column, referenced)| {
                column_pair(graph, own_table, other_table, column, referenced)
            })
            .collect();
        Self {
            rules: join.rules,
            column_pairs,
        }
    }
}

/// Two columns that a join compares.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnPair {
    /// The column in the rule's table.
    pub column: String,
    /// The column in the other table.
    pub referenced: String,
    /// The schema-qualified equality operator.
    pub operator: String,
}

/// A foreign key by which other rows can share a row: see [`crate::joins::Referrer`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReferencingTable {
    /// The table's name, as written in a workflow.
    pub name: String,
    /// The rules that find the data subject's own rows in that table, and the columns of the
    /// foreign key.
    pub join: TableJoin,
}

/// Builds the graph of `rules`, whose tables have the given OIDs.
pub fn build_graph<'a>(
    rules: &'a [TableErasure],
    oids: impl IntoIterator<Item = u32>,
    keys: &'a [KeyConstraint],
) -> RuleGraph<'a> {
    let listed = rules
        .iter()
        .zip(oids)
        .map(|(rule, table)| TableRule { rule, table });
    RuleGraph::new(listed.collect(), keys, DEFAULT_SCHEMA)
}

/// Appends generated rules to the resolved `rules` of `graph`.
pub fn append_cascade_rules(
    rules: &mut Vec<ResolvedRule>,
    graph: &RuleGraph<'_>,
    cascades: &[CascadeRule],
) {
    let listed = rules.iter().map(|rule| rule.oid);
    let oids: Vec<u32> = listed.chain(cascades.iter().map(|c| c.table)).collect();
    for cascade in cascades {
        let (schema, table) = split_table_name(&cascade.name);
        let mut rule = ResolvedRule {
            name: cascade.name.clone(),
            schema,
            table,
            oid: cascade.table,
            ..ResolvedRule::default()
        };
        rule.set_joins(graph, &oids, cascade.joins.clone());
        rules.push(rule);
    }
}

/// Builds a column pair with the equality operator of the foreign key between the two tables, in
/// either direction.
fn column_pair(
    graph: &RuleGraph<'_>,
    own_table: u32,
    other_table: Option<u32>,
    column: String,
    referenced: String,
) -> ColumnPair {
    let outgoing = graph
        .outgoing(own_table)
        .iter()
        .filter(|k| Some(k.parent) == other_table)
        .map(|key| (key, (&column, &referenced)));
    let incoming = graph
        .incoming(own_table)
        .iter()
        .filter(|k| Some(k.child) == other_table)
        .map(|key| (key, (&referenced, &column)));
    let schema = outgoing.chain(incoming).find_map(|(key, pair)| {
        let position = key.pairs().position(|key_pair| key_pair == pair)?;
        key.constraint.operator_schemas.get(position)
    });
    let operator = match schema.filter(|schema| *schema != "pg_catalog") {
        Some(schema) => format!("OPERATOR({}.=)", quote_ident(schema)),
        None => "OPERATOR(pg_catalog.=)".to_owned(),
    };
    ColumnPair {
        column,
        referenced,
        operator,
    }
}
