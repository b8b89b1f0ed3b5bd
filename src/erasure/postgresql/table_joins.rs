//! Adds PostgreSQL equality operators to the joins that [`crate::joins`] resolves, and attaches the
//! joins to the rules.

use super::catalog::{Catalog, DEFAULT_SCHEMA, KeyConstraint};
use super::column_types::MatchableType;
use super::rules::{ResolvedRule, readable_column};
use super::statements::quote_ident;
use crate::joins::{self, Join, RuleJoins};
use crate::rule_graph::{RuleGraph, TableRule};
use domicile_api::rights_targets::TableErasure;
use domicile_shared::target_error::TargetError;

/// A join to the data subject's rows in another table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableJoin {
    /// Indexes of the other table's rules. A row that any of them finds belongs to the data
    /// subject.
    pub rules: Vec<usize>,
    /// All pairs must match.
    pub column_pairs: Vec<ColumnPair>,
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

/// A foreign key by which other rows can share a row: see [`joins::Referrer`].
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
    let listed = rules.iter().zip(oids);
    let listed = listed.map(|(rule, table)| TableRule { rule, table });
    RuleGraph::new(listed.collect(), keys, DEFAULT_SCHEMA)
}

/// Adds the joins to `rules`, which were resolved from `specs`. Fails if a join is rejected, or if
/// the worker's role cannot read its columns.
pub fn add_joins(
    specs: &[TableErasure],
    rules: &mut [ResolvedRule],
    catalog: &Catalog,
) -> Result<(), TargetError> {
    let graph = build_graph(specs, rules.iter().map(|rule| rule.oid), &catalog.keys);
    let resolved = joins::resolve(&graph)?;
    let oids: Vec<u32> = rules.iter().map(|rule| rule.oid).collect();
    for (index, ((rule, spec), joins)) in rules.iter_mut().zip(specs).zip(resolved).enumerate() {
        rule.set_joins(&graph, &oids, joins);
        let Some(table) = catalog.tables.get(&index) else {
            continue;
        };
        let pairs = rule
            .joins
            .iter_mut()
            .flat_map(|join| &mut join.column_pairs);
        for pair in pairs.filter(|pair| spec.follow.contains_key(&pair.column)) {
            // Without a foreign key, only the column's type shows which operator applies.
            let column = readable_column(&spec.table, table, &pair.column)?;
            if let Some(column_type) =
                MatchableType::from_type_name(&column.type_schema, &column.type_name)
            {
                pair.operator = column_type.equality_operator();
            }
        }
    }
    Ok(())
}

impl ResolvedRule {
    /// Stores the rule's joins and exclusions. `oids` holds the table of each rule that the joins
    /// can refer to.
    pub fn set_joins(&mut self, graph: &RuleGraph<'_>, oids: &[u32], joins: RuleJoins) {
        let own_table = self.oid;
        let to_table_join = |other: Option<u32>, join: Join| TableJoin {
            rules: join.rules,
            column_pairs: join
                .column_pairs
                .into_iter()
                .map(|pair| column_pair(graph, own_table, other, pair))
                .collect(),
        };
        let table_joins = joins.joins.into_iter().map(|join| {
            let other = join.rules.first().and_then(|index| oids.get(*index));
            to_table_join(other.copied(), join)
        });
        self.joins = table_joins.collect();
        let referrers = joins.exclusions.referrers.into_iter().map(|referrer| {
            let join = Join {
                rules: referrer.own_rules,
                column_pairs: referrer.column_pairs,
            };
            ReferencingTable {
                name: referrer.name,
                join: to_table_join(Some(referrer.table), join),
            }
        });
        self.referrers = referrers.collect();
        self.null_keys = joins.exclusions.null_keys;
        self.clears_reference = joins.clears_reference;
    }
}

/// Builds a column pair with the equality operator of the foreign key between the two tables, in
/// either direction.
fn column_pair(
    graph: &RuleGraph<'_>,
    own_table: u32,
    other_table: Option<u32>,
    (column, referenced): (String, String),
) -> ColumnPair {
    let outgoing = graph
        .outgoing(own_table)
        .iter()
        .filter(|k| Some(k.parent) == other_table);
    let incoming = graph
        .incoming(own_table)
        .iter()
        .filter(|k| Some(k.child) == other_table);
    let outgoing = outgoing.map(|key| (key, (&column, &referenced)));
    let incoming = incoming.map(|key| (key, (&referenced, &column)));
    let schema = outgoing.chain(incoming).find_map(|(key, pair)| {
        let position = key.pairs().position(|own_table| own_table == pair)?;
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
