//! Reports personal data that a target's rules miss and that the coverage scan does not search for:
//! columns of rows that an erasure keeps, and tables that no foreign key leads to.
//!
//! Workers do not run these checks, because a guess from a name must not stall privacy requests.

use std::collections::BTreeSet;

use super::links::{LinkSource, Links};
use super::schema::{Column, Schema, Table};
use crate::rule_graph::{RuleGraph, TableRule};
use crate::tenants::TenantSchemas;
use domicile_api::rights_targets::TableErasure;
use domicile_requests::model::{Finding, Severity};

/// Adds omissions to the `findings` of a coverage scan, except for objects that the scan reported.
/// Schema patterns in `rules` must have been expanded to `tenants`.
pub fn add_omissions(
    schema: &Schema,
    rules: &[TableErasure],
    tenants: &TenantSchemas,
    findings: &mut Vec<Finding>,
) {
    let listed: Vec<(&TableErasure, &Table)> = rules
        .iter()
        .filter_map(|rule| Some((rule, schema.find_table(&rule.table)?)))
        .collect();
    // The rules of a table also reach the tables that inherit from it.
    let reached = listed.iter().flat_map(|&(rule, table)| {
        let oids = std::iter::once(&table.oid).chain(&table.descendants);
        oids.map(move |&table| TableRule { rule, table })
    });
    let graph = RuleGraph::new(reached.collect(), &schema.keys, "public");
    let cascading: BTreeSet<u32> = graph.cascades().iter().map(|key| key.child).collect();
    let tables = listed.iter().map(|(_, table)| *table);
    let searched = tables.filter(|table| graph.identifies_subjects(table.oid));
    let mut guessed_references = Vec::new();
    if let Some(subject) = searched.min_by_key(|table| !table.holds_people()) {
        let links = Links::new(schema, subject);
        let incoming = links.incoming(subject.oid).iter();
        let guessed = incoming.filter(|link| link.source == LinkSource::Name);
        guessed_references.extend(guessed.map(|link| (link.child.oid, link.column)));
    }

    let mut reported: BTreeSet<String> = findings.iter().filter_map(|f| f.about.clone()).collect();
    let mut report = |object: String, detail: String| {
        let object = tenants.generalize(&object).unwrap_or(object);
        if reported.insert(object.clone()) {
            findings.push(Finding::new(Severity::Omission, detail).with_object(object));
        }
    };
    for table in &schema.tables {
        let name = &table.name;
        let is_deleted_by_cascade =
            cascading.contains(&table.oid) && !graph.has_own_rows(table.oid);
        if is_deleted_by_cascade {
            continue;
        }
        if graph.rules_of(table.oid).next().is_some() {
            for column in find_kept_columns(&graph, table) {
                let object = format!("{name}.{}", column.name);
                let detail = format!(
                    "{object} appears to hold personal data, and remains in rows that the rules keep: add it to clearColumns in a rule \
                     that selects the data subject's own rows"
                );
                report(object, detail);
            }
            continue;
        }
        let refers_to_subject = |c: &Column| guessed_references.contains(&(table.oid, c));
        if let Some(columns) = table.list_columns(|c| c.is_personal() || refers_to_subject(c)) {
            let detail = format!(
                "{name} is not covered by the rules, and appears to hold personal data in {columns}: add a rule for the table"
            );
            report(name.clone(), detail);
        }
    }
}

/// Returns the personal columns that remain in the rows that the table's rules select.
fn find_kept_columns<'t>(graph: &RuleGraph<'_>, table: &'t Table) -> Vec<&'t Column> {
    let has_own_rows = graph.has_own_rows(table.oid);
    let only_unlinks = |index: usize| has_own_rows && graph.clears_reference(index);
    let rules = graph.rules_of(table.oid).filter(|(i, _)| !only_unlinks(*i));
    let cleared: Vec<&String> = rules.flat_map(|(_, rule)| &rule.clear_columns).collect();
    let keeps_rows = !cleared.is_empty();
    let is_people_table = table.holds_people() || graph.identifies_subjects(table.oid);
    let describes_subject = has_own_rows && is_people_table;
    let is_kept = |c: &&Column| keeps_rows && !cleared.contains(&&c.name) && !c.generated;
    let is_personal = |c: &&Column| c.is_personal() || (describes_subject && c.is_profile());
    Vec::from_iter(table.columns.iter().filter(is_kept).filter(is_personal))
}
