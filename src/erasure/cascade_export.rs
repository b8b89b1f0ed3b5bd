//! Plans the export of rows that an erasure would delete only through `ON DELETE CASCADE`. A SQL
//! connector must include these rows in the answer to an access request, although no erasure rule
//! selects them. Erasure rules are the configured entries that select a data subject's rows in a
//! table. Performs no I/O.
//!
//! A cascade can also delete rows of other data subjects, such as their comments on the subject's
//! post. A row is therefore exported only if both conditions hold:
//!
//! - Its table has no rule for the subject's own rows. Such a rule takes precedence.
//! - Its owner is clear: the cascading key is the table's only owner column (such as `user_id`), or
//!   none of the row's other foreign keys leads to another data subject.

use std::collections::{BTreeMap, BTreeSet};

use crate::joins::{Exclusions, Join, RuleJoins};
use crate::rule_graph::{ForeignKey, ReadAccess, RuleGraph, reachable};
use crate::table_name_matching::is_owner_column;
use domicile_requests::evidence::{Evidence, Fact};

/// Limits the number of rules that are generated for one table. Besides its cascading key, a row
/// can have other foreign keys that lead to data subjects. Up to this many of them are optional:
/// they may be NULL or lead to the same subject, so each doubles the table's rules. Any further
/// keys must be NULL.
const MAX_OPTIONAL_KEYS: usize = 3;

/// A generated rule that is used only to read. These rules are indexed after the workflow's rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CascadeRule {
    /// The table's ID in the catalog.
    pub table: u32,
    /// The table's name, as written in a workflow.
    pub name: String,
    /// The joins that select the data subject's rows.
    pub joins: RuleJoins,
}

/// The rows that an export reads in addition to those of the workflow's rules.
#[derive(Clone, Debug, Default)]
pub struct CascadeExport {
    pub rules: Vec<CascadeRule>,
    /// Tables that the worker's role cannot read, and tables that are reachable only through those.
    pub unreadable: BTreeSet<String>,
    /// Tables that are exported only in part, or not at all: a cascade can reach rows in them that
    /// may be another data subject's.
    pub partial: BTreeSet<String>,
}

impl CascadeExport {
    /// Adds the unreadable and the partly exported tables to the export's evidence.
    pub fn record_omissions(&self, evidence: &mut Evidence) {
        evidence.record_names(Fact::UnreadableTables, &self.unreadable);
        evidence.record_names(Fact::PartlyExportedTables, &self.partial);
    }
}

/// A rule before the indexes of all rules are known: the keys that must lead to the data subject,
/// and those that must be NULL.
struct DraftRule<'a> {
    followed: Vec<ForeignKey<'a>>,
    null_keys: Vec<ForeignKey<'a>>,
}

impl<'a> DraftRule<'a> {
    fn following(key: ForeignKey<'a>) -> Self {
        Self {
            followed: vec![key],
            null_keys: Vec::new(),
        }
    }
}

/// For each table, the tables whose rows are needed to find its rows.
#[derive(Default)]
struct TableDependencies(BTreeMap<u32, BTreeSet<u32>>);

impl TableDependencies {
    /// Adds the join along a foreign key and returns `true`, unless the join would create a cycle.
    fn try_add(&mut self, key: &ForeignKey<'_>) -> bool {
        let parents = |table| self.0.get(&table).into_iter().flatten().copied();
        let acyclic = !reachable(key.parent, parents).contains(&key.child);
        if acyclic {
            self.0.entry(key.child).or_default().insert(key.parent);
        }
        acyclic
    }
}

/// Generates an export rule for each cascade that safely leads to the data subject's own rows, and
/// lists the tables that are left out. [`crate::joins::resolve`] must have accepted the rules of
/// `graph`.
#[must_use]
pub fn plan_cascade_export(graph: &RuleGraph<'_>) -> CascadeExport {
    let mut export = CascadeExport::default();
    let mut dependencies = TableDependencies::default();
    for listed in &graph.rules {
        let joined = listed
            .rule
            .joined_tables()
            .filter_map(|name| graph.table_by_name(name));
        dependencies
            .0
            .entry(listed.table)
            .or_default()
            .extend(joined);
    }
    let listed = graph.rules.iter().map(|listed| listed.table);
    let mut exported: BTreeSet<u32> = listed.filter(|t| graph.has_own_rows(*t)).collect();
    let mut cascades = Vec::new();
    for key in graph.cascades() {
        let name = graph.table_name(key.child).to_owned();
        if graph.has_own_rows(key.child) {
            // The table's own rules define which of its rows are the data subject's.
            export.partial.insert(name);
        } else if key.constraint.access != ReadAccess::Table
            || export.unreadable.contains(graph.table_name(key.parent))
        {
            export.unreadable.insert(name);
        } else if exported.contains(&key.parent) && dependencies.try_add(&key) {
            exported.insert(key.child);
            cascades.push(key);
        } else {
            export.partial.insert(name);
        }
    }
    let mut drafts = Vec::new();
    for key in cascades {
        let others = other_owner_keys(graph, &key);
        if !others.is_empty() || export.partial.contains(graph.table_name(key.parent)) {
            export
                .partial
                .insert(graph.table_name(key.child).to_owned());
        }
        let mut variants = vec![DraftRule::following(key)];
        for (count, other) in others.into_iter().enumerate() {
            let optional = count < MAX_OPTIONAL_KEYS
                && exported.contains(&other.parent)
                && dependencies.try_add(&other);
            let mut following = Vec::new();
            for draft in &mut variants {
                if optional {
                    following.push(DraftRule {
                        followed: [draft.followed.as_slice(), &[other]].concat(),
                        null_keys: draft.null_keys.clone(),
                    });
                }
                draft.null_keys.push(other);
            }
            variants.append(&mut following);
        }
        drafts.extend(variants.into_iter().map(|draft| (key.child, draft)));
    }
    export.rules = finalize_rules(graph, &drafts);
    export
}

/// Returns the other foreign keys by which a row that `key` leads to could belong to another data
/// subject. A direct key alone does not show ownership: either of `buyer_id` and `seller_id` could
/// identify the owner.
fn other_owner_keys<'a>(graph: &RuleGraph<'a>, key: &ForeignKey<'a>) -> Vec<ForeignKey<'a>> {
    let keys = graph.outgoing(key.child).iter();
    let owners: Vec<_> = keys.filter(|key| is_owner_key(graph, key)).collect();
    if matches!(owners[..], [only] if only.is_same(key)) {
        return Vec::new();
    }
    let others = graph.outgoing(key.child).iter().filter(|other| {
        !other.is_same(key) && other.parent != key.child && graph.leads_to_subjects(other.parent)
    });
    others.copied().collect()
}

/// Returns whether a foreign key refers to the data subjects' table and is named like an owner
/// column, such as `comments.user_id`.
pub(crate) fn is_owner_key(graph: &RuleGraph<'_>, key: &ForeignKey<'_>) -> bool {
    // Posts that a rule finds by their author's e-mail address, and that refer to `users`, are not
    // the data subjects.
    let mut parent_keys = graph.outgoing(key.parent).iter();
    let mut columns = key.columns.iter();
    graph.identifies_subjects(key.parent)
        && parent_keys.all(|parent_key| {
            parent_key.parent == key.parent || !graph.leads_to_subjects(parent_key.parent)
        })
        && columns.any(|column| is_owner_column(column, graph.table_name(key.parent)))
}

/// Numbers the drafts, each given with its table's ID, after the configured rules, and turns their
/// foreign keys into joins.
fn finalize_rules(graph: &RuleGraph<'_>, drafts: &[(u32, DraftRule<'_>)]) -> Vec<CascadeRule> {
    let mut indexes: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
    for (offset, (table, _)) in drafts.iter().enumerate() {
        indexes
            .entry(*table)
            .or_default()
            .push(graph.rules.len() + offset);
    }
    let join = |key: &ForeignKey<'_>| {
        let declared = graph.own_rules_of(key.parent).map(|(index, _)| index);
        let added = indexes.get(&key.parent).into_iter().flatten().copied();
        Join {
            rules: declared.chain(added).collect(),
            column_pairs: key.pairs().map(|(a, b)| (a.clone(), b.clone())).collect(),
        }
    };
    let rules = drafts.iter().map(|(table, draft)| CascadeRule {
        table: *table,
        name: graph.table_name(*table).to_owned(),
        joins: RuleJoins {
            joins: draft.followed.iter().map(join).collect(),
            exclusions: Exclusions {
                null_keys: draft
                    .null_keys
                    .iter()
                    .map(|key| key.columns.to_vec())
                    .collect(),
                referrers: Vec::new(),
            },
            clears_reference: false,
        },
    });
    rules.collect()
}
