//! Determines which tables, columns and foreign keys of a database a target's rules reach. The data map,
//! the content scan and discovery all start from it. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use crate::coverage::erased_tables;
use crate::polymorphic_columns::normalize_name;
use crate::rule_graph::{ForeignKey, OnDelete, RuleGraph, TableRule, matches_column};
use crate::schema::{Column, Schema, Table};
use crate::tenants::{SchemaTables, TenantSchemas, expand_rules};
use domicile_api::rights_targets::{Resolution, RetainRule, TableErasure};

/// Longer chains of joins count as broken by an erasure. The limit also ends a cycle.
const MAX_JOIN_DEPTH: usize = 16;
/// Column names that are too generic to indicate an identifier.
const GENERIC_COLUMN_NAMES: [&str; 10] = [
    "id", "name", "key", "code", "number", "type", "value", "uuid", "guid", "status",
];

/// A target's rules, with one copy for each tenant that a schema pattern matches.
pub struct BoundRules {
    erase: Vec<TableErasure>,
    retain: Vec<TableErasure>,
    /// The workflow's account lookup. It has no table unless it runs in this database.
    lookup: TableErasure,
    tenants: TenantSchemas,
}

impl BoundRules {
    pub fn new(
        schema: &Schema,
        erase: &[TableErasure],
        retain: &[RetainRule],
        lookup: Option<&Resolution>,
    ) -> Self {
        let mut schemas = SchemaTables::new();
        for table in &schema.tables {
            schemas
                .entry(table.schema.clone())
                .or_default()
                .insert(table.bare_name.clone());
        }
        let erase = expand_rules(erase, &schemas);
        let retain = Vec::from_iter(retain.iter().map(RetainRule::to_table_rule));
        let lookup = lookup.map(|lookup| TableErasure {
            table: lookup.table.clone().unwrap_or_default(),
            columns: lookup.columns.clone(),
            ..TableErasure::default()
        });
        Self {
            erase: erase.rules,
            retain: expand_rules(&retain, &schemas).rules,
            lookup: lookup.unwrap_or_default(),
            tenants: erase.tenants,
        }
    }
}

pub struct Reach<'a> {
    pub schema: &'a Schema,
    pub tables: BTreeMap<u32, &'a Table>,
    pub graph: RuleGraph<'a>,
    pub retained: RuleGraph<'a>,
    pub lookup: &'a TableErasure,
    /// The tables in which an erasure deletes or anonymizes the data subject's own rows.
    pub erased: BTreeSet<u32>,
    pub cascades: Vec<ForeignKey<'a>>,
    tenants: &'a TenantSchemas,
}

impl<'a> Reach<'a> {
    /// Ignores the rules whose table does not exist, which the connector reports.
    pub fn new(schema: &'a Schema, rules: &'a BoundRules) -> Self {
        let build = |rules: &'a [TableErasure]| {
            let listed = rules
                .iter()
                .filter_map(|rule| Some((rule, schema.find_table(&rule.table)?)));
            // The rules of a table also reach the tables that inherit from it.
            let reached = listed.flat_map(|(rule, table)| {
                let oids = std::iter::once(&table.oid).chain(&table.descendants);
                oids.map(move |&table| TableRule { rule, table })
            });
            RuleGraph::new(reached.collect(), &schema.keys, &schema.default_schema)
        };
        let graph = build(&rules.erase);
        Self {
            schema,
            tables: schema.tables_by_oid(),
            erased: erased_tables(&graph),
            cascades: graph.cascades(),
            retained: build(&rules.retain),
            lookup: &rules.lookup,
            tenants: &rules.tenants,
            graph,
        }
    }

    /// Returns a table's name, with the pattern in place of a tenant's schema.
    pub fn name(&self, table: &Table) -> String {
        self.generalize(&table.name)
    }

    /// Like [`Self::name`], for a name in a rule.
    pub fn generalize(&self, name: &str) -> String {
        self.tenants
            .generalize(name)
            .unwrap_or_else(|| name.to_owned())
    }

    /// Returns whether the data subject has rows in a table that are erased or retained.
    pub fn has_subject_rows(&self, table: u32) -> bool {
        self.erased.contains(&table) || self.retained.has_own_rows(table)
    }

    /// Returns whether a `retain` rule keeps all of the data subject's rows in a table.
    pub fn is_retained(&self, table: u32) -> bool {
        self.retained
            .rules_of(table)
            .any(|(_, rule)| rule.only.is_empty())
    }

    /// Like [`Self::has_subject_rows`], but ignores the rules that select `only` some of those rows.
    pub fn is_covered(&self, table: u32) -> bool {
        self.is_retained(table)
            || self
                .graph
                .own_rules_of(table)
                .any(|(_, rule)| rule.only.is_empty())
            || self.cascades.iter().any(|key| key.child == table)
    }

    /// Returns whether a rule or a cascade decides what happens at the other end of a foreign key.
    pub fn follows(&self, key: &ForeignKey<'_>) -> bool {
        self.graph.is_covered(key)
            || self.retained.is_covered(key)
            || self.cascades.iter().any(|other| other.is_same(key))
            || self
                .graph
                .rules_of(key.parent)
                .any(|(_, rule)| self.graph.is_referenced_by(rule, key))
    }

    /// Returns the rules that leave a column as it is in the data subject's own rows.
    pub fn rules_keeping(&self, table: u32, column: &Column) -> Vec<&'a TableErasure> {
        let erases = |rule: &TableErasure| {
            rule.clear_columns.is_empty() || rule.clear_columns.contains(&column.name)
        };
        let is_erased = |rule: &TableErasure| {
            self.graph
                .rules_of(table)
                .any(|(_, other)| erases(other) && selects_all_rows_of(other, rule))
        };
        let own = self.graph.own_rules_of(table).map(|(_, rule)| rule);
        own.filter(|rule| !column.generated && !is_erased(rule))
            .collect()
    }

    /// Returns whether a rule or the account lookup compares a column with an identifier, or joins on it.
    pub fn is_searched(&self, table: &Table, column: &str) -> bool {
        let rules = self
            .graph
            .rules_of(table.oid)
            .chain(self.retained.rules_of(table.oid));
        let lookup = self
            .schema
            .find_table(&self.lookup.table)
            .filter(|t| t.oid == table.oid)
            .map(|_| self.lookup);
        rules
            .map(|(_, rule)| rule)
            .chain(lookup)
            .any(|rule| matches_column(rule, column) && !rule.has_embedded_key())
    }

    /// Returns the table that most likely has one row for each data subject.
    pub fn subject_table(&self) -> Option<&'a Table> {
        let listed = self
            .graph
            .rules
            .iter()
            .filter_map(|listed| self.tables.get(&listed.table).copied());
        let searched = listed.filter(|table| self.graph.identifies_subjects(table.oid));
        self.schema
            .find_table(&self.lookup.table)
            .filter(|table| {
                self.graph
                    .own_rules_of(table.oid)
                    .all(|(_, rule)| rule.follow.is_empty())
            })
            .or_else(|| searched.min_by_key(|table| !table.holds_people()))
    }

    /// Returns whether a rule that is added after an erasure can still follow `referenced` columns of the
    /// data subject's rows in `table`.
    pub fn keeps_key(&self, table: u32, referenced: &[String]) -> bool {
        self.keeps_key_within(table, referenced, MAX_JOIN_DEPTH)
    }

    /// Returns whether `rule` finds its rows again after an erasure.
    pub fn keeps_link(&self, table: u32, rule: &TableErasure) -> bool {
        self.keeps_link_within(table, rule, MAX_JOIN_DEPTH)
    }

    /// Returns whether an erasure deletes rows of a table.
    pub fn deletes_from(&self, table: u32) -> bool {
        self.graph
            .rules_of(table)
            .any(|(_, rule)| rule.clear_columns.is_empty())
            || self.cascades.iter().any(|key| key.child == table)
    }

    fn keeps_key_within(&self, table: u32, referenced: &[String], depth: usize) -> bool {
        self.cascades.iter().all(|key| key.child != table)
            && self.graph.own_rules_of(table).all(|(_, rule)| {
                selects_by_key(rule, referenced)
                    || self.keeps_link_within(table, rule, depth)
                        && !rule.clear_columns.iter().any(|c| referenced.contains(c))
            })
    }

    fn keeps_link_within(&self, table: u32, rule: &TableErasure, depth: usize) -> bool {
        let keeps_parent = |(column, parent): (&String, &String)| {
            self.graph.table_by_name(parent).is_some_and(|parent| {
                let referenced = self.followed_key(table, rule, column, parent);
                let key = self.find_key(table, column, parent);
                self.keeps_key_within(parent, &referenced, depth - 1)
                    && !key.is_some_and(|key| self.unlinks(key))
            })
        };
        depth > 0
            && !rule.clear_columns.is_empty()
            && rule.referenced_by.is_empty()
            && !self.clears_link(table, rule)
            && rule.follow.iter().all(keeps_parent)
    }

    /// Returns whether an erasure clears a column by which `rule` selects its rows.
    fn clears_link(&self, table: u32, rule: &TableErasure) -> bool {
        let rules = self.graph.rules_of(table);
        let mut cleared = rules.flat_map(|(_, other)| &other.clear_columns);
        cleared.any(|column| {
            matches_column(rule, column)
                || rule.only.contains_key(column)
                || rule.key_scope.contains(column)
        })
    }

    /// Returns the columns of `parent` to which `rule` follows its `column`.
    pub fn followed_key(
        &self,
        table: u32,
        rule: &TableErasure,
        column: &String,
        parent: u32,
    ) -> Vec<String> {
        let key = self.find_key(table, column, parent);
        let referenced = key
            .map(|key| key.referenced)
            .or(self.graph.parent_key(rule, parent));
        [referenced.unwrap_or_default(), &rule.key_scope].concat()
    }

    fn find_key(&self, table: u32, column: &String, parent: u32) -> Option<&ForeignKey<'a>> {
        let mut keys = self.graph.outgoing(table).iter();
        keys.find(|key| key.parent == parent && key.columns.contains(column))
    }

    /// Returns whether the database overwrites a foreign key during an erasure.
    pub fn unlinks(&self, key: &ForeignKey<'_>) -> bool {
        key.constraint.on_delete == OnDelete::Unlink && self.deletes_from(key.parent)
    }

    /// Returns the [`identifier_names`] of the lookup, and of the rules without `only`, whose columns may
    /// hold other entities' IDs too.
    pub fn identifier_names(&self) -> BTreeSet<String> {
        let rules = self.graph.rules.iter().map(|listed| listed.rule);
        identifier_names(
            rules
                .filter(|rule| rule.only.is_empty())
                .chain([self.lookup]),
        )
    }

    /// Returns the columns of a covered table that are named like an email identifier, and that may hold the
    /// data subject's address in other people's rows.
    pub fn unsearched_addresses(
        &self,
        table: &'a Table,
        names: &BTreeSet<String>,
    ) -> Vec<&'a Column> {
        let is_address = |c: &&Column| {
            c.is_email()
                && !c.generated
                && names.contains(&normalize_name(&c.name))
                && !self.is_searched(table, &c.name)
        };
        let addresses = table.columns.iter().filter(is_address);
        addresses
            .filter(|_| self.erased.contains(&table.oid) && !self.describes_subject(table, names))
            .collect()
    }

    /// Returns whether each row of a table is an account, or a mandatory part of one.
    fn describes_subject(&self, table: &Table, names: &BTreeSet<String>) -> bool {
        let names_account =
            |c: &Column| c.not_null && !c.is_email() && names.contains(&normalize_name(&c.name));
        self.graph.identifies_subjects(table.oid)
            || self.graph.is_shared_parent(table.oid)
            || table.columns.iter().any(names_account)
    }
}

/// Returns whether `rule` compares exactly these columns with identifiers, so that the request itself
/// carries their values.
pub fn selects_by_key(rule: &TableErasure, key: &[String]) -> bool {
    rule.only.is_empty()
        && rule.joined_tables().next().is_none()
        && rule.columns.keys().eq(BTreeSet::from_iter(key))
}

fn selects_all_rows_of(rule: &TableErasure, other: &TableErasure) -> bool {
    (
        &rule.columns,
        &rule.compare,
        &rule.follow,
        &rule.referenced_by,
        &rule.parent_key,
        &rule.json_path,
        &rule.key_pattern,
        &rule.key_scope,
    ) == (
        &other.columns,
        &other.compare,
        &other.follow,
        &other.referenced_by,
        &other.parent_key,
        &other.json_path,
        &other.key_pattern,
        &other.key_scope,
    ) && (rule.only.is_empty() || rule.only == other.only)
        && (rule.ignore_other_references || !other.ignore_other_references)
}

/// Returns the normalized names of the identifiers and of the columns that hold them, except for short and
/// generic names. A column `customers.id` counts as `customer_id`, so that renaming its identifier hides no
/// table.
pub fn identifier_names<'r>(rules: impl IntoIterator<Item = &'r TableErasure>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for rule in rules.into_iter().filter(|rule| rule.json_path.is_none()) {
        names.extend(rule.columns.iter().flat_map(|(column, identifier)| {
            [column, identifier].map(|name| normalize_name(name))
        }));
        if rule.columns.contains_key("id") {
            let table = normalize_name(rule.table.rsplit('.').next().unwrap_or_default());
            names.insert(format!("{}id", table.strip_suffix('s').unwrap_or(&table)));
        }
    }
    names.retain(|name| name.len() > 2 && !GENERIC_COLUMN_NAMES.contains(&name.as_str()));
    names
}
