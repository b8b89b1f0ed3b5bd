//! Detects rules that were added too late for an open request: they select rows through other rows that
//! an earlier erasure of that request has deleted or unlinked. Such a rule finds nothing, which proves
//! nothing. The rule that did so may have been changed or removed since, so each erasure records both
//! which rules it applied and what they changed. Performs no I/O.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::reach::{Reach, selects_by_key};
use crate::row_keys::{is_generated_key, key_name};
use crate::rule_graph::{
    OnDelete, TableRule, clears_only_matched_columns, matches_column, reachable,
};
use domicile_api::rights_targets::{CollectionErasure, TableErasure};
use domicile_requests::evidence::{Evidence, Fact, FactKind};
use domicile_requests::model::Identifiers;

/// What the rules of a SQL or MongoDB target need in order to find their rows or documents. Empty for
/// any other target.
#[derive(Debug, Default)]
pub struct RuleDependencies {
    /// The digests of all rules, a slash, and those of their [changes](digest_change).
    digests: String,
    dependent_rules: BTreeSet<DependentRule>,
}

/// A rule that may no longer find its rows once an erasure has changed one of its `sources`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DependentRule {
    table: String,
    digest: String,
    sources: BTreeSet<Source>,
}

impl DependentRule {
    /// Returns whether a step has applied the rule without finding it late. It may have used recorded
    /// keys, which no other step has.
    fn was_in_time(&self, step: &Evidence) -> bool {
        let last = step.erasures().unwrap_or_default().pop();
        let confirmed = last.filter(|erasure| !erasure.has(FactKind::ResponseLost));
        let digests = confirmed.and_then(|erasure| erasure.rule_digests());
        digests.is_some_and(|digests| digests.contains(&self.digest))
            && !step.late_rules().unwrap_or_default().contains(&self.table)
    }
}

/// The rows of a table, or one of their columns.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    /// With the schema pattern in place of a tenant's schema.
    table: String,
    /// A name under which evidence may count the table's rows.
    counted_as: String,
    column: Option<String>,
    /// The name of the [recorded keys](crate::row_keys) that can stand in for the table's rows.
    key_name: Option<String>,
}

impl RuleDependencies {
    pub(crate) fn new(reach: &Reach<'_>) -> Self {
        let (mut dependent_rules, mut changes) = (BTreeSet::new(), BTreeSet::new());
        for &TableRule { rule, table } in &reach.graph.rules {
            let (name, digest) = (reach.generalize(&rule.table), digest_rule(reach, rule));
            let deletes = rule.clear_columns.is_empty().then_some(None);
            let columns = rule.clear_columns.iter().map(|c| Some(c.as_str()));
            changes.extend(columns.chain(deletes).map(|c| digest_change(&name, c)));
            dependent_rules.insert(DependentRule {
                table: name,
                digest,
                sources: find_sources(reach, table, rule),
            });
        }
        Self::from_parts(dependent_rules, changes)
    }

    /// Each removed field counts as a rule of its own, so that only an added one can be late.
    #[must_use]
    pub fn of_collections(rules: &[CollectionErasure]) -> Self {
        let (mut dependent_rules, mut changes) = (BTreeSet::new(), BTreeSet::new());
        for rule in rules {
            let name = &rule.collection;
            let fields = Vec::from_iter(rule.fields.keys().chain(rule.only.keys()));
            // A field is also removed with any document or array that contains it.
            let paths = fields.iter().flat_map(|field| {
                let ends = field.match_indices('.').map(|(end, _)| end);
                ends.chain([field.len()]).filter_map(|end| field.get(..end))
            });
            let paths = Vec::from_iter(paths);
            let removed = Vec::from_iter(rule.clear_fields.iter().chain(&rule.take_out));
            changes.extend(
                removed
                    .iter()
                    .map(|f| digest_change(name, Some(f.as_str()))),
            );
            let deletes = removed.is_empty().then_some(None);
            for field in removed.into_iter().map(Some).chain(deletes) {
                let sources = paths.iter().map(|path| Source {
                    table: name.clone(),
                    counted_as: name.clone(),
                    column: Some((*path).to_owned()),
                    key_name: None,
                });
                dependent_rules.insert(DependentRule {
                    table: name.clone(),
                    digest: digest(&json!([name, fields, rule.only, rule.take_out, field])),
                    sources: sources.collect(),
                });
            }
        }
        Self::from_parts(dependent_rules, changes)
    }

    fn from_parts(dependent_rules: BTreeSet<DependentRule>, changes: BTreeSet<String>) -> Self {
        let digests = BTreeSet::from_iter(dependent_rules.iter().map(|rule| rule.digest.clone()));
        let join = |digests: BTreeSet<String>| Vec::from_iter(digests).join(" ");
        Self {
            digests: format!("{} / {}", join(digests), join(changes)),
            dependent_rules,
        }
    }

    /// Returns the current rules in the form in which evidence records them.
    #[must_use]
    pub fn rule_set(&self) -> Option<String> {
        (!self.dependent_rules.is_empty()).then(|| self.digests.clone())
    }

    /// Adds the current rules to the evidence of one erasure.
    pub fn record_rules(&self, erased: &mut Evidence) {
        let kinds = [FactKind::Rows, FactKind::Documents, FactKind::ResponseLost];
        if kinds.into_iter().any(|kind| erased.has(kind)) {
            erased.extend(self.rule_set().map(Fact::RuleDigests));
        }
    }

    /// Adds the tables with late rules to the evidence of a step's earlier attempts, which includes
    /// the steps under former names of the target. `identifiers` include the recorded keys, which an
    /// attempt that `only_probes` does not use.
    pub fn record_late_rules(
        &self,
        prior: &mut Evidence,
        identifiers: &Identifiers,
        only_probes: bool,
    ) {
        if self.digests.is_empty() {
            return;
        }
        let mut late = self.find_late_rules(prior, identifiers, only_probes);
        for former in prior.former_steps().unwrap_or_default() {
            let rules = self.find_late_rules(&former, &Identifiers::default(), false);
            late.extend(rules.into_iter().filter(|rule| !rule.was_in_time(&former)));
        }
        let tables = BTreeSet::from_iter(late.into_iter().map(|rule| &rule.table));
        prior.remove(FactKind::FormerSteps);
        prior.remove(FactKind::LateRules);
        prior.record_names(Fact::LateRules, tables);
    }

    fn find_late_rules(
        &self,
        step: &Evidence,
        identifiers: &Identifiers,
        only_probes: bool,
    ) -> Vec<&DependentRule> {
        let erasures = step.erasures().unwrap_or_default();
        let mut late = Vec::new();
        // Earlier releases recorded no rules with a lost response, and its retry counts no rows.
        let has_counts = erasures
            .first()
            .is_some_and(|e| e.has(FactKind::Rows) || e.has(FactKind::RuleDigests));
        for (index, erasure) in erasures.iter().enumerate() {
            let rows = erasure.rows().or_else(|| erasure.documents());
            let (rows, digests) = (rows.unwrap_or_default(), erasure.rule_digests());
            // Earlier releases recorded only the tables, which may have been changed in any way.
            let recorded = digests.as_deref().and_then(|d| d.split_once('/'));
            let is_applied = |rule: &DependentRule| match recorded {
                Some((rules, _)) => rules.contains(&rule.digest),
                None => rows.contains_key(&rule.table),
            };
            let uses_keys = !only_probes || index + 1 < erasures.len();
            let is_recorded = |name: &String| {
                let keys = identifiers.values(name);
                uses_keys && !keys.is_empty() && keys.iter().all(|key| is_generated_key(key))
            };
            // Without a response, the erasure may have made every change that its rules can make.
            let is_unanswered = recorded.is_some() && erasure.has(FactKind::ResponseLost);
            let is_lost = |source: &Source| {
                let count = rows.get(&source.counted_as);
                (is_unanswered || count.is_some_and(|count| *count > 0 || !has_counts))
                    && recorded.is_none_or(|(_, changes)| {
                        changes.contains(&digest_change(&source.table, source.column.as_deref()))
                    })
                    && !source.key_name.as_ref().is_some_and(is_recorded)
            };
            let rules = self.dependent_rules.iter();
            late.extend(rules.filter(|rule| !is_applied(rule) && rule.sources.iter().any(is_lost)));
        }
        late
    }
}

fn digest(value: &Value) -> String {
    hex::encode(&Sha256::digest(value.to_string())[..4])
}

/// The digest is the same for all tenants, so that a new tenant changes no rule.
fn digest_rule(reach: &Reach<'_>, rule: &TableErasure) -> String {
    let mut rule = rule.clone();
    let joined = rule
        .follow
        .values_mut()
        .chain(rule.referenced_by.values_mut());
    for name in joined.chain([&mut rule.table]) {
        *name = reach.generalize(name);
    }
    digest(&json!(rule))
}

/// Identifies the clearing of a column or, without one, the deletion of rows.
fn digest_change(table: &str, column: Option<&str>) -> String {
    digest(&json!([table, column]))
}

/// Returns all that `rule` reads on the way to its rows, whether or not a current rule changes it.
fn find_sources(reach: &Reach<'_>, table: u32, rule: &TableErasure) -> BTreeSet<Source> {
    let mut search = SourceSearch {
        reach,
        visited: BTreeSet::new(),
        sources: BTreeSet::new(),
    };
    // A rule that only clears its own link has nothing left to do once that link is gone.
    if !clears_only_matched_columns(rule) {
        for column in selecting_columns(rule) {
            search.add(table, Some(column), true);
        }
    }
    search.add_joins(table, rule);
    search.sources
}

fn selecting_columns(rule: &TableErasure) -> impl Iterator<Item = &String> {
    let matched = rule.columns.keys().chain(rule.follow.keys());
    matched.chain(rule.only.keys()).chain(&rule.key_scope)
}

struct SourceSearch<'r, 'a> {
    reach: &'r Reach<'a>,
    /// The rules that a join has led to, with the joined columns.
    visited: BTreeSet<(usize, Vec<String>)>,
    sources: BTreeSet<Source>,
}

impl SourceSearch<'_, '_> {
    fn add_joins(&mut self, table: u32, rule: &TableErasure) {
        let reach = self.reach;
        for (column, parent) in &rule.follow {
            if let Some(parent) = reach.graph.table_by_name(parent) {
                let key = reach.followed_key(table, rule, column, parent);
                self.add_joined_rows(parent, &key, true);
            }
        }
        for (column, child) in &rule.referenced_by {
            if let Some(child) = reach.graph.table_by_name(child) {
                self.add_joined_rows(child, std::slice::from_ref(column), false);
            }
        }
        for key in reach.graph.outgoing(table) {
            let is_matched = key.columns.iter().any(|c| matches_column(rule, c));
            if is_matched && key.constraint.on_delete == OnDelete::Unlink {
                self.add(key.parent, None, false);
                self.add_cascading_ancestors(key.parent);
            }
        }
    }

    /// Adds the data subject's rows in a table, of which a join reads `columns`.
    fn add_joined_rows(&mut self, table: u32, columns: &[String], is_parent: bool) {
        let reach = self.reach;
        let needs_only_keys = is_parent && reach.graph.primary_key(table) == Some(columns);
        for (index, rule) in reach.graph.own_rules_of(table) {
            let is_carried = is_parent && selects_by_key(rule, columns);
            if is_carried || !self.visited.insert((index, columns.to_vec())) {
                continue;
            }
            self.add(table, None, needs_only_keys);
            for column in selecting_columns(rule).chain(columns) {
                self.add(table, Some(column), needs_only_keys);
            }
            self.add_cascading_ancestors(table);
            self.add_joins(table, rule);
        }
    }

    fn add_cascading_ancestors(&mut self, table: u32) {
        let reach = self.reach;
        let parents = |table: u32| {
            let keys = reach.graph.outgoing(table).iter();
            keys.filter(|key| key.constraint.on_delete == OnDelete::Cascade)
                .map(|key| key.parent)
        };
        for ancestor in reachable(table, parents) {
            if ancestor != table {
                self.add(ancestor, None, false);
            }
        }
    }

    /// `needs_only_keys` means that the primary keys of the erased rows would repair the link.
    fn add(&mut self, table: u32, column: Option<&String>, needs_only_keys: bool) {
        let reach = self.reach;
        let is_keyed = reach.graph.own_rules_of(table).all(|(_, rule)| {
            let is_final = rule.clear_columns.is_empty() || rule.table == reach.lookup.table;
            is_final && rule.joined_tables().next().is_none()
        });
        let listed = reach.graph.table_name(table);
        let key_name = match reach.graph.primary_key(table) {
            Some([key]) if needs_only_keys && is_keyed => Some(key_name(listed, key)),
            _ => None,
        };
        // A former rule may have named the table with or without its schema.
        let mut names = BTreeSet::from([listed.to_owned()]);
        if let Some(table) = reach.tables.get(&table) {
            let qualified = format!("{}.{}", table.schema, table.bare_name);
            names.extend([table.name.clone(), qualified]);
        }
        for name in names {
            // Evidence counts a tenant's rows under the schema pattern, if the rule has one.
            let table = reach.generalize(&name);
            self.sources
                .extend([name, table.clone()].map(|counted_as| Source {
                    table: table.clone(),
                    counted_as,
                    column: column.cloned(),
                    key_name: key_name.clone(),
                }));
        }
    }
}
