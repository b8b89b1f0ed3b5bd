//! Detects rules that were added too late for an open request: they select rows through other rows that
//! an earlier erasure of that request has deleted or unlinked. Such a rule finds nothing, which proves
//! nothing. Each erasure therefore records which rules it applied. Performs no I/O.

use std::collections::BTreeSet;

use sha2::{Digest as _, Sha256};

use crate::reach::Reach;
use crate::row_keys::{is_generated_key, key_name};
use crate::rule_graph::{TableRule, clears_only_matched_columns, matches_column, reachable};
use domicile_api::rights_targets::TableErasure;
use domicile_requests::evidence::{Evidence, Fact, FactKind};
use domicile_requests::model::Identifiers;

/// What the rules of a SQL target need in order to find their rows. Empty for any other target.
#[derive(Debug, Default)]
pub struct RuleDependencies {
    /// The digests of all rules, separated by spaces.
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

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    table: String,
    /// The name of the [recorded keys](crate::row_keys) that can stand in for the table's rows.
    key_name: Option<String>,
}

/// A table whose erasure breaks a rule's way to its rows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct BrokenLink {
    table: u32,
    /// Whether the primary keys of the erased rows would repair the link.
    needs_only_keys: bool,
}

impl RuleDependencies {
    pub(crate) fn new(reach: &Reach<'_>) -> Self {
        let (mut digests, mut dependent_rules) = (BTreeSet::new(), BTreeSet::new());
        for &TableRule { rule, table } in &reach.graph.rules {
            let digest = digest_rule(reach, rule);
            let sources = find_sources(reach, table, rule);
            if !sources.is_empty() {
                dependent_rules.insert(DependentRule {
                    table: reach.generalize(&rule.table),
                    digest: digest.clone(),
                    sources,
                });
            }
            digests.insert(digest);
        }
        let digests: Vec<String> = digests.into_iter().collect();
        Self {
            digests: digests.join(" "),
            dependent_rules,
        }
    }

    /// Adds the current rules to the evidence of one erasure.
    pub fn record_rules(&self, erased: &mut Evidence) {
        if !self.digests.is_empty() && erased.has(FactKind::Rows) {
            erased.record(Fact::RuleDigests(self.digests.clone()));
        }
    }

    /// Adds the tables with late rules to the evidence of a step's earlier attempts. `identifiers`
    /// include the recorded keys, which an attempt that `only_probes` does not use.
    pub fn record_late_rules(
        &self,
        prior: &mut Evidence,
        identifiers: &Identifiers,
        only_probes: bool,
    ) {
        let Some(erasures) = prior.erasures().filter(|_| !self.digests.is_empty()) else {
            return;
        };
        // The evidence keeps only two erasures, so the one that broke a link may be gone.
        let reported = prior.late_rules().unwrap_or_default();
        let mut late: BTreeSet<&String> = self
            .dependent_rules
            .iter()
            .map(|rule| &rule.table)
            .filter(|table| reported.contains(table))
            .collect();
        // The retry of an erasure whose response was lost counts no rows.
        let has_counts = erasures.first().is_some_and(|e| e.has(FactKind::Rows));
        for (index, erasure) in erasures.iter().enumerate() {
            let (rows, digests) = (erasure.rows().unwrap_or_default(), erasure.rule_digests());
            let is_applied = |rule: &DependentRule| match &digests {
                Some(digests) => digests.contains(&rule.digest),
                // Earlier releases recorded only the tables.
                None => rows.contains_key(&rule.table),
            };
            let uses_keys = !only_probes || index + 1 < erasures.len();
            let is_recorded = |name: &String| {
                let keys = identifiers.values(name);
                uses_keys && !keys.is_empty() && keys.iter().all(|key| is_generated_key(key))
            };
            let is_lost = |source: &Source| {
                let count = rows.get(&source.table);
                count.is_some_and(|count| *count > 0 || !has_counts)
                    && !source.key_name.as_ref().is_some_and(is_recorded)
            };
            let rules = self.dependent_rules.iter();
            let rules = rules.filter(|rule| rule.sources.iter().any(is_lost) && !is_applied(rule));
            late.extend(rules.map(|rule| &rule.table));
        }
        prior.remove(FactKind::LateRules);
        prior.record_names(Fact::LateRules, late);
    }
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
    hex::encode(&Sha256::digest(serde_json::json!(rule).to_string())[..4])
}

fn find_sources(reach: &Reach<'_>, table: u32, rule: &TableErasure) -> BTreeSet<Source> {
    let upstream = |link: BrokenLink| {
        let cascades = reach.cascades.iter().filter(|key| key.child == link.table);
        let cascades = cascades.map(|key| BrokenLink {
            table: key.parent,
            needs_only_keys: false,
        });
        let rules = reach.graph.own_rules_of(link.table);
        let joins = rules.flat_map(|(_, rule)| find_broken_links(reach, link.table, rule));
        cascades.chain(joins).collect::<Vec<_>>()
    };
    let mut links = find_broken_links(reach, table, rule);
    // A rule that only clears its own link has nothing left to do once that link is gone.
    if reach.clears_link(table, rule) && !clears_only_matched_columns(rule) {
        links.push(BrokenLink {
            table,
            needs_only_keys: true,
        });
    }
    let mut sources = BTreeSet::new();
    for link in links.into_iter().flat_map(|link| reachable(link, upstream)) {
        for (_, source) in reach.graph.own_rules_of(link.table) {
            let is_final = source.clear_columns.is_empty() || source.table == reach.lookup.table;
            let is_keyed =
                link.needs_only_keys && is_final && source.joined_tables().next().is_none();
            let key_name = match reach.graph.primary_key(link.table) {
                Some([column]) if is_keyed => Some(key_name(&source.table, column)),
                _ => None,
            };
            // Evidence counts a tenant's rows under the schema pattern, if the rule has one.
            let names = [source.table.clone(), reach.generalize(&source.table)];
            sources.extend(names.map(|table| Source {
                table,
                key_name: key_name.clone(),
            }));
        }
    }
    sources
}

/// Returns the other tables through which `rule` selects its rows, unless an erasure leaves the way intact.
fn find_broken_links(reach: &Reach<'_>, table: u32, rule: &TableErasure) -> Vec<BrokenLink> {
    let graph = &reach.graph;
    let parents = rule.follow.iter().filter_map(|(column, parent)| {
        let parent = graph.table_by_name(parent)?;
        let key = reach.followed_key(table, rule, column, parent);
        (!reach.keeps_key(parent, &key)).then(|| BrokenLink {
            table: parent,
            needs_only_keys: graph.primary_key(parent) == Some(&key),
        })
    });
    let unlinking = graph
        .outgoing(table)
        .iter()
        .filter(|key| reach.unlinks(key) && key.columns.iter().any(|c| matches_column(rule, c)));
    let children = rule.referenced_by.iter().filter_map(|(column, child)| {
        let child = graph.table_by_name(child)?;
        let loses_reference = |(_, other): (usize, &TableErasure)| {
            !reach.keeps_link(child, other) || other.clear_columns.contains(column)
        };
        (reach.deletes_from(child) || graph.own_rules_of(child).any(loses_reference))
            .then_some(child)
    });
    let others = unlinking.map(|key| key.parent).chain(children);
    let others = others.map(|table| BrokenLink {
        table,
        needs_only_keys: false,
    });
    parents.chain(others).collect()
}
