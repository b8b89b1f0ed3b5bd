//! Adds PostgreSQL equality operators to the joins that [`crate::joins`] resolves, and attaches the
//! joins to the rules.

use super::catalogue::{Catalogue, DEFAULT_SCHEMA, Key};
use super::rules::{Rule, readable};
use super::statements::quote;
use super::values::Kind;
use crate::joins::{self, Join, RuleJoins};
use crate::rule_graph::{Listed, RuleGraph};
use domicile_api::rights_targets::TableErasure;
use domicile_ledger::failure::TargetError;

/// A join to the data subject's rows in another table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Follow {
    /// Indexes of the other table's rules. A row that any of them finds belongs to the data
    /// subject.
    pub rules: Vec<usize>,
    /// All pairs must match.
    pub links: Vec<Link>,
}

/// Two columns that a join compares.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The column in the rule's table.
    pub column: String,
    /// The column in the other table.
    pub referenced: String,
    /// The schema-qualified equality operator.
    pub equals: String,
}

/// A foreign key by which other rows can share a row: see [`joins::Referrer`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Referrer {
    /// The table's name, as written in a workflow.
    pub name: String,
    /// The rules that find the data subject's own rows in that table, and the columns of the
    /// foreign key.
    pub join: Follow,
}

/// Builds the graph of `rules`, whose tables have the given OIDs.
pub fn graph<'a>(
    rules: &'a [TableErasure],
    oids: impl IntoIterator<Item = u32>,
    keys: &'a [Key],
) -> RuleGraph<'a> {
    let listed = rules.iter().zip(oids);
    let listed = listed.map(|(rule, table)| Listed { rule, table });
    RuleGraph::new(listed.collect(), keys, DEFAULT_SCHEMA)
}

/// Adds the joins to `rules`, which were resolved from `specs`. Fails if a join is rejected, or if
/// the worker's role cannot read its columns.
pub fn add_joins(
    specs: &[TableErasure],
    rules: &mut [Rule],
    seen: &Catalogue,
) -> Result<(), TargetError> {
    let graph = graph(specs, rules.iter().map(|rule| rule.oid), &seen.keys);
    let resolved = joins::resolve(&graph)?;
    let oids: Vec<u32> = rules.iter().map(|rule| rule.oid).collect();
    for (index, ((rule, spec), joins)) in rules.iter_mut().zip(specs).zip(resolved).enumerate() {
        rule.set_joins(&graph, &oids, joins);
        let Some(table) = seen.tables.get(&index) else {
            continue;
        };
        let links = rule.follows.iter_mut().flat_map(|follow| &mut follow.links);
        for link in links.filter(|link| spec.follow.contains_key(&link.column)) {
            // Without a foreign key, only the column's type shows which operator applies.
            let column = readable(&spec.table, table, &link.column)?;
            if let Some(kind) = Kind::of(&column.type_schema, &column.type_name) {
                link.equals = kind.equals();
            }
        }
    }
    Ok(())
}

impl Rule {
    /// Stores the rule's joins and exclusions. `oids` holds the table of each rule that the joins
    /// can refer to.
    pub fn set_joins(&mut self, graph: &RuleGraph<'_>, oids: &[u32], joins: RuleJoins) {
        let own = self.oid;
        let follow = |other: Option<u32>, join: Join| Follow {
            rules: join.rules,
            links: join
                .links
                .into_iter()
                .map(|pair| link(graph, own, other, pair))
                .collect(),
        };
        let follows = joins.joins.into_iter().map(|join| {
            let other = join.rules.first().and_then(|index| oids.get(*index));
            follow(other.copied(), join)
        });
        self.follows = follows.collect();
        let referrers = joins.exclusions.referrers.into_iter().map(|referrer| {
            let join = Join {
                rules: referrer.own_rules,
                links: referrer.links,
            };
            Referrer {
                name: referrer.name,
                join: follow(Some(referrer.table), join),
            }
        });
        self.referrers = referrers.collect();
        self.unset_keys = joins.exclusions.unset_keys;
        self.clears_reference = joins.clears_reference;
    }
}

/// Builds a column pair with the equality operator of the foreign key between the two tables, in
/// either direction.
fn link(
    graph: &RuleGraph<'_>,
    own: u32,
    other: Option<u32>,
    (column, referenced): (String, String),
) -> Link {
    let outgoing = graph
        .outgoing(own)
        .iter()
        .filter(|k| Some(k.parent) == other);
    let incoming = graph
        .incoming(own)
        .iter()
        .filter(|k| Some(k.child) == other);
    let outgoing = outgoing.map(|key| (key, (&column, &referenced)));
    let incoming = incoming.map(|key| (key, (&referenced, &column)));
    let schema = outgoing.chain(incoming).find_map(|(key, pair)| {
        let position = key.pairs().position(|own| own == pair)?;
        key.key.operator_schemas.get(position)
    });
    let equals = match schema.filter(|schema| *schema != "pg_catalog") {
        Some(schema) => format!("OPERATOR({}.=)", quote(schema)),
        None => "OPERATOR(pg_catalog.=)".to_owned(),
    };
    Link {
        column,
        referenced,
        equals,
    }
}
