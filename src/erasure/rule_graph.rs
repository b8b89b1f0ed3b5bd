//! Combines the erasure rules of a SQL database with its primary and foreign keys.
//!
//! A rule selects a data subject's rows in one table: by comparing columns with the subject's
//! identifiers (`where`), as children of the subject's rows in another table (`follow`), or as
//! their parents (`referencedBy`). It deletes the rows, or clears the columns in `clearColumns`.
//! Users write the rules in a workflow (a `RightsWorkflow` resource).
//!
//! Join checks, coverage findings and exports all classify tables and rules through [`RuleGraph`],
//! so that they agree on which rows belong to a data subject. The PostgreSQL and MySQL connectors
//! share this module. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::grantor::Grantor;
use crate::table_name_matching::{is_named_after, is_variant_of};
use domicile_api::rights_targets::TableErasure;
use domicile_api::table_name::split_or;

/// A primary key or a foreign key, as the catalog reports it.
#[derive(Clone, Debug, Default)]
pub struct KeyConstraint {
    /// The ID of the table that has the key.
    pub table: u32,
    /// The table's name, as written in a workflow.
    pub table_name: String,
    pub columns: Vec<String>,
    /// For a primary key: those of `columns` that the database generates (serial, identity and
    /// `AUTO_INCREMENT` columns).
    pub auto_increment: Vec<String>,
    /// For a primary key: all columns of the table.
    pub table_columns: Vec<String>,
    /// For a foreign key: the parent table, and its columns in the order of `columns`.
    pub refers_to: Option<(u32, Vec<String>)>,
    /// The parent table's name, as written in a workflow.
    pub parent_name: String,
    /// What the database does to this table's rows when their parent row is deleted.
    pub on_delete: OnDelete,
    /// PostgreSQL only: the schema of the equality operator of each column.
    pub operator_schemas: Vec<String>,
    /// How much of `table` the worker's role can read.
    pub access: ReadAccess,
}

/// The referential action of a foreign key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnDelete {
    /// `RESTRICT` or `NO ACTION`.
    #[default]
    Restrict,
    /// `CASCADE`.
    Cascade,
    /// `SET NULL` or `SET DEFAULT`.
    Unlink,
    /// The key is `NOT ENFORCED`, or its triggers are disabled, so the rows remain as they are.
    Unenforced,
}

/// How much of a table the worker's role can read, in all of its rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadAccess {
    /// Every column.
    #[default]
    Table,
    /// Only the columns of the key.
    KeyColumns,
    /// Not even the columns of the key.
    None,
}

/// A view of a [`KeyConstraint`] that is a foreign key.
#[derive(Clone, Copy, Debug)]
pub struct ForeignKey<'a> {
    /// The catalog entry.
    pub constraint: &'a KeyConstraint,
    /// The referencing table.
    pub child: u32,
    /// The referencing columns.
    pub columns: &'a [String],
    /// The referenced table.
    pub parent: u32,
    /// The referenced columns.
    pub referenced: &'a [String],
}

impl ForeignKey<'_> {
    /// Returns each referencing column with the column that it refers to.
    pub fn pairs(&self) -> impl Iterator<Item = (&String, &String)> {
        self.columns.iter().zip(self.referenced)
    }

    /// Returns whether both are the same constraint.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        std::ptr::eq(self.constraint, other.constraint)
    }
}

/// A rule, and the ID of its table in the catalog.
#[derive(Clone, Copy)]
pub struct TableRule<'a> {
    pub rule: &'a TableErasure,
    pub table: u32,
}

/// Rules and keys, indexed by table. With one schema per tenant, there are thousands of each.
pub struct RuleGraph<'a> {
    /// The rules, in the order of the workflow. A rule is identified by its index here.
    pub rules: Vec<TableRule<'a>>,
    pub grantor: Grantor,
    default_schema: &'a str,
    /// Rule indexes by `(schema, table name)`.
    by_name: BTreeMap<(String, String), Vec<usize>>,
    /// Rule indexes by table ID.
    by_table: BTreeMap<u32, Vec<usize>>,
    primary_keys: BTreeMap<u32, &'a KeyConstraint>,
    outgoing: BTreeMap<u32, Vec<ForeignKey<'a>>>,
    incoming: BTreeMap<u32, Vec<ForeignKey<'a>>>,
}

impl<'a> RuleGraph<'a> {
    /// Builds the graph. `default_schema` is the schema or database of tables that a rule names
    /// without one.
    #[must_use]
    pub fn new(
        rules: Vec<TableRule<'a>>,
        keys: &'a [KeyConstraint],
        default_schema: &'a str,
    ) -> Self {
        let mut graph = Self {
            rules: Vec::new(),
            grantor: Grantor::default(),
            default_schema,
            by_name: BTreeMap::new(),
            by_table: BTreeMap::new(),
            primary_keys: BTreeMap::new(),
            outgoing: BTreeMap::new(),
            incoming: BTreeMap::new(),
        };
        for (index, listed) in rules.iter().enumerate() {
            let name = split_or(default_schema, &listed.rule.table);
            graph.by_name.entry(name).or_default().push(index);
            graph.by_table.entry(listed.table).or_default().push(index);
        }
        graph.rules = rules;
        for key in keys {
            let Some((parent, referenced)) = &key.refers_to else {
                graph.primary_keys.insert(key.table, key);
                continue;
            };
            let foreign = ForeignKey {
                constraint: key,
                child: key.table,
                columns: &key.columns,
                parent: *parent,
                referenced,
            };
            graph.outgoing.entry(key.table).or_default().push(foreign);
            graph.incoming.entry(*parent).or_default().push(foreign);
        }
        graph
    }

    /// Returns the ID of the table that a rule lists under this name.
    #[must_use]
    pub fn table_by_name(&self, name: &str) -> Option<u32> {
        let indexes = self.by_name.get(&split_or(self.default_schema, name))?;
        Some(self.rules.get(*indexes.first()?)?.table)
    }

    /// Returns the schema or database of a rule's table.
    #[must_use]
    pub fn schema(&self, rule: &TableErasure) -> String {
        split_or(self.default_schema, &rule.table).0
    }

    /// Returns a table's name as its rule writes it, or else as the catalog reports it.
    #[must_use]
    pub fn table_name(&self, table: u32) -> &'a str {
        let listed = self.rules_of(table).next().map(|(_, rule)| &rule.table);
        let as_child = || {
            self.outgoing(table)
                .first()
                .map(|k| &k.constraint.table_name)
        };
        let as_parent = || {
            self.incoming(table)
                .first()
                .map(|k| &k.constraint.parent_name)
        };
        let name = listed.or_else(as_child).or_else(as_parent);
        name.map_or("", String::as_str)
    }

    /// Returns the rules of a table, with their indexes.
    pub fn rules_of(&self, table: u32) -> impl Iterator<Item = (usize, &'a TableErasure)> {
        let indexes = self.by_table.get(&table).into_iter().flatten();
        indexes.filter_map(|index| Some((*index, self.rules.get(*index)?.rule)))
    }

    /// Returns the rules of a table that find the data subject's own rows: all except those that
    /// [only clear a reference](Self::clears_reference).
    pub fn own_rules_of(&self, table: u32) -> impl Iterator<Item = (usize, &'a TableErasure)> {
        self.rules_of(table)
            .filter(|(index, _)| !self.clears_reference(*index))
    }

    /// Returns whether a rule finds the data subject's own rows in a table.
    #[must_use]
    pub fn has_own_rows(&self, table: u32) -> bool {
        self.own_rules_of(table).next().is_some()
    }

    /// Returns the columns of a table's primary key.
    #[must_use]
    pub fn primary_key(&self, table: u32) -> Option<&'a [String]> {
        Some(&self.primary_keys.get(&table)?.columns)
    }

    /// Returns the columns of `parent` that a rule joins to if there is no foreign key.
    #[must_use]
    pub fn parent_key<'r>(&self, rule: &'r TableErasure, parent: u32) -> Option<&'r [String]>
    where
        'a: 'r,
    {
        rule.parent_key
            .as_ref()
            .map(std::slice::from_ref)
            .or(self.primary_key(parent))
    }

    /// Returns whether a column is part of the primary key and is generated by the database.
    #[must_use]
    pub fn is_auto_increment(&self, table: u32, column: &String) -> bool {
        let key = self.primary_keys.get(&table);
        key.is_some_and(|key| key.auto_increment.contains(column))
    }

    /// Returns whether a table is an archive or a shard of `original`: it is named after that table, has
    /// at least half of its columns, and has no further column that refers to it.
    #[must_use]
    pub fn is_copy_of(&self, table: u32, original: u32) -> bool {
        let columns = |table| {
            self.primary_keys
                .get(&table)
                .map_or(&[][..], |key| &key.table_columns)
        };
        let (common, further): (Vec<_>, Vec<_>) = columns(table)
            .iter()
            .partition(|c| columns(original).contains(c));
        let name = self.table_name(original);
        is_variant_of(self.table_name(table), name)
            && (columns(table).is_empty() || 2 * common.len() >= columns(original).len())
            && !further.iter().any(|column| is_named_after(column, name))
    }

    pub fn foreign_keys(&self) -> impl Iterator<Item = &ForeignKey<'a>> {
        self.outgoing.values().flatten()
    }

    /// Returns the foreign keys from a table to its parents.
    #[must_use]
    pub fn outgoing(&self, table: u32) -> &[ForeignKey<'a>] {
        self.outgoing.get(&table).map_or(&[], Vec::as_slice)
    }

    /// Returns the foreign keys that refer to a table.
    #[must_use]
    pub fn incoming(&self, table: u32) -> &[ForeignKey<'a>] {
        self.incoming.get(&table).map_or(&[], Vec::as_slice)
    }

    /// Returns whether a column is part of a foreign key.
    #[must_use]
    pub fn is_foreign_key_column(&self, table: u32, column: &String) -> bool {
        let mut keys = self.outgoing(table).iter();
        keys.any(|key| key.columns.contains(column))
    }

    /// Returns whether a rule only removes a reference to the data subject from rows of other data
    /// subjects.
    ///
    /// A `where` rule that clears just the columns that it matches is ambiguous:
    /// `invoice.customer_id` marks the subject's own rows, but `orders.seller_id` does not. The
    /// rule counts as clearing a reference if another rule of the table finds the subject's own
    /// rows, or if another foreign key also leads to data subjects.
    #[must_use]
    pub fn clears_reference(&self, index: usize) -> bool {
        let Some(&TableRule { rule, table }) = self.rules.get(index) else {
            return false;
        };
        if !clears_only_matched_columns(rule) {
            return false;
        }
        let by_foreign_key = rule
            .columns
            .keys()
            .all(|c| self.is_foreign_key_column(table, c));
        let same_identifier = |other: &TableErasure| {
            let mut identifiers = rule.columns.values();
            identifiers.any(|name| other.columns.values().any(|other_name| other_name == name))
        };
        let finds_own_rows = |(_, other): (usize, &TableErasure)| {
            !clears_only_matched_columns(other)
                && !other.columns.keys().eq(rule.columns.keys())
                && (by_foreign_key || same_identifier(other))
        };
        let has_alternative =
            |key: &ForeignKey<'a>| self.uses_key(rule, key) && self.alternative_key(key).is_some();
        rule.columns.is_empty()
            || self.rules_of(table).any(finds_own_rows)
            || (by_foreign_key && self.outgoing(table).iter().any(has_alternative))
    }

    /// Returns another foreign key of the same table that leads, directly or indirectly, to the
    /// same data subjects as `key`.
    #[must_use]
    pub fn alternative_key(&self, key: &ForeignKey<'a>) -> Option<&ForeignKey<'a>> {
        let ancestors = |table| reachable(table, |t| self.outgoing(t).iter().map(|key| key.parent));
        let mut searched = ancestors(key.parent);
        searched.retain(|table| {
            self.rules_of(*table)
                .any(|(_, rule)| !rule.columns.is_empty())
        });
        let mut others = self
            .outgoing(key.child)
            .iter()
            .filter(|k| !k.is_same(key) && k.parent != key.child);
        others.find(|other| {
            !ancestors(other.parent).is_disjoint(&searched) && !self.is_detail_of_owner(key, other)
        })
    }

    /// Returns whether `key` identifies a row's owner and `other` only refers to one of the owner's
    /// rows, as `orders.customer_id` and `orders.address_id` do if addresses are erased with their
    /// customer.
    ///
    /// `reviews.moderator_id` and `reviews.order_id` have the same structure, so `key` must be
    /// named after its parent.
    pub(crate) fn is_detail_of_owner(&self, key: &ForeignKey<'_>, other: &ForeignKey<'_>) -> bool {
        let names_parent = |column: &String| is_named_after(column, self.table_name(key.parent));
        let is_erased_with_parent = |link: &ForeignKey<'_>| {
            let mut rules = self.rules_of(link.child).map(|(_, rule)| rule);
            (link.constraint.on_delete == OnDelete::Cascade && !self.is_covered(link))
                || rules
                    .any(|rule| self.covers_key(rule, link) && !clears_only_matched_columns(rule))
        };
        let mut links = self.outgoing(other.parent).iter();
        other.parent != key.parent
            && key.columns.iter().any(names_parent)
            && links.any(|link| link.parent == key.parent && is_erased_with_parent(link))
    }

    /// Returns whether a table identifies data subjects itself: a rule matches an identifier in a
    /// column that is not a foreign key.
    #[must_use]
    pub fn identifies_subjects(&self, table: u32) -> bool {
        let mut columns = self
            .own_rules_of(table)
            .filter(|(_, r)| r.json_path.is_none())
            .flat_map(|(_, r)| r.columns.keys());
        columns.any(|column| !self.is_foreign_key_column(table, column))
    }

    /// Returns whether a `where` rule finds the subject's own rows in `table`, or in a table that
    /// is reachable from it by foreign keys.
    #[must_use]
    pub fn leads_to_subjects(&self, table: u32) -> bool {
        let ancestors = reachable(table, |t| self.outgoing(t).iter().map(|key| key.parent));
        let mut rules = ancestors.into_iter().flat_map(|t| self.own_rules_of(t));
        rules.any(|(_, rule)| !rule.columns.is_empty())
    }

    /// Returns whether only `referencedBy` rules find the subject's own rows in a table. Such rules
    /// skip every row that another row refers to.
    #[must_use]
    pub fn is_shared_parent(&self, table: u32) -> bool {
        let mut rules = self.own_rules_of(table);
        self.has_own_rows(table) && rules.all(|(_, rule)| !rule.referenced_by.is_empty())
    }

    /// Returns whether a rule finds all rows that refer to a data subject's row by this foreign key
    /// of its table.
    #[must_use]
    pub fn covers_key(&self, rule: &TableErasure, key: &ForeignKey<'_>) -> bool {
        can_find_by(rule, key.columns) && self.uses_key(rule, key)
    }

    /// Returns whether a rule finds rows by this foreign key of its table, possibly only some of
    /// them.
    #[must_use]
    pub fn uses_key(&self, rule: &TableErasure, key: &ForeignKey<'_>) -> bool {
        let matched = |column: &String| matches_column(rule, column);
        // A column such as tenant_id, which other keys have too, does not select this key.
        let distinctive = |column: &&String| {
            let mut others = self.outgoing(key.child).iter().filter(|k| !k.is_same(key));
            !others.any(|other| other.columns.contains(column))
        };
        key.columns.iter().all(matched) || key.columns.iter().filter(distinctive).any(matched)
    }

    /// Returns whether any rule of the referencing table covers this foreign key.
    #[must_use]
    pub fn is_covered(&self, key: &ForeignKey<'_>) -> bool {
        let mut rules = self.rules_of(key.child);
        rules.any(|(_, rule)| self.covers_key(rule, key))
    }

    /// Returns whether a rule's `referencedBy` names this foreign key.
    #[must_use]
    pub fn is_referenced_by(&self, rule: &TableErasure, key: &ForeignKey<'_>) -> bool {
        let names_child =
            |(_, table): &(&String, &String)| self.table_by_name(table) == Some(key.child);
        let columns = rule.referenced_by.iter().filter(names_child);
        let columns: BTreeSet<&String> = columns.map(|(column, _)| column).collect();
        columns == key.columns.iter().collect()
    }

    /// Returns the foreign keys along which the database cascades a deletion by these rules,
    /// nearest first.
    ///
    /// Two kinds of keys are omitted:
    ///
    /// - Keys that a rule covers, because the rule decides what happens to their rows.
    /// - Keys to rows that `referencedBy` deletes, because only the data subject's own rows refer
    ///   to those.
    ///
    /// If a rule anonymizes a row but leaves such a key set, the database still deletes the row.
    /// The search then continues from that row's table.
    #[must_use]
    pub fn cascades(&self) -> Vec<ForeignKey<'a>> {
        let deletes = |l: &&TableRule<'_>| l.rule.clear_columns.is_empty();
        let cascading = |table| {
            let keys = self.incoming(table).iter();
            keys.filter(|key| key.constraint.on_delete == OnDelete::Cascade)
        };
        let mut visited = BTreeSet::new();
        for listed in self.rules.iter().filter(deletes) {
            if listed.rule.referenced_by.is_empty() {
                visited.insert(listed.table);
                continue;
            }
            for key in cascading(listed.table) {
                if self
                    .own_rules_of(key.child)
                    .any(|(_, rule)| keeps_reference(rule, key))
                {
                    visited.insert(key.child);
                }
            }
        }
        let mut queue: VecDeque<u32> = visited.iter().copied().collect();
        let mut cascades = Vec::new();
        while let Some(table) = queue.pop_front() {
            for key in cascading(table) {
                let rules = self.rules_of(key.child).map(|(_, rule)| rule);
                let mut covering = rules.filter(|rule| self.covers_key(rule, key)).peekable();
                if covering.peek().is_none() {
                    cascades.push(*key);
                }
                if covering.all(|rule| keeps_reference(rule, key)) && visited.insert(key.child) {
                    queue.push_back(key.child);
                }
            }
        }
        cascades
    }
}

/// Returns whether a rule finds rows by this column, in its `where` or its `follow`.
#[must_use]
pub fn matches_column(rule: &TableErasure, column: &str) -> bool {
    rule.columns.contains_key(column) || rule.follow.contains_key(column)
}

/// Returns whether a rule can find all rows that refer to a data subject's row by the columns
/// `key`. The rule must match every column of `key`, or match only columns of `key`. For example,
/// `where: {tenant_id, id}` does not find rows by `(tenant_id, manager_id)`.
#[must_use]
pub fn can_find_by(rule: &TableErasure, key: &[String]) -> bool {
    let mut matched = rule.columns.keys().chain(rule.follow.keys()).peekable();
    key.iter().all(|column| matches_column(rule, column))
        || (matched.peek().is_some() && matched.all(|column| key.contains(column)))
}

/// Returns the comma-separated columns of a foreign key to set to NULL in order to remove the
/// reference. One NULL is enough, so a column that has the same name in both tables, such as
/// `tenant_id`, is omitted.
#[must_use]
pub fn columns_to_clear(columns: &[String], referenced: &[String]) -> String {
    let renamed = columns
        .iter()
        .zip(referenced)
        .filter(|(column, other)| column != other);
    let renamed: Vec<&str> = renamed.map(|(column, _)| column.as_str()).collect();
    match columns.last() {
        Some(last) if renamed.is_empty() => last.clone(),
        _ => renamed.join(", "),
    }
}

/// Returns whether the rows that a rule finds remain, and still refer to their parent by `key`.
fn keeps_reference(rule: &TableErasure, key: &ForeignKey<'_>) -> bool {
    let mut cleared = rule.clear_columns.iter();
    !rule.clear_columns.is_empty() && !cleared.any(|column| key.columns.contains(column))
}

/// Returns whether a rule clears only the columns by which it finds a row.
#[must_use]
pub fn clears_only_matched_columns(rule: &TableErasure) -> bool {
    // A JSON document is content, and not only a reference.
    rule.json_path.is_none()
        && !rule.clear_columns.is_empty()
        && rule
            .clear_columns
            .iter()
            .all(|c| matches_column(rule, c) || rule.key_scope.contains(c))
}

/// Returns all nodes that are reachable from `start` through `next`, including `start`.
pub fn reachable<T: Copy + Ord, I: IntoIterator<Item = T>>(
    start: T,
    next: impl Fn(T) -> I,
) -> BTreeSet<T> {
    let (mut visited, mut pending) = (BTreeSet::new(), vec![start]);
    while let Some(node) = pending.pop() {
        if visited.insert(node) {
            pending.extend(next(node));
        }
    }
    visited
}
