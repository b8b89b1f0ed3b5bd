//! Guesses from names, keys and triggers what the rules of a SQL target without a data map miss. Performs
//! no I/O.

use std::collections::BTreeSet;

use crate::coverage::merge_omissions;
use crate::data_map::gaps::{Gap, GapKind, list_gaps};
use crate::polymorphic_columns::normalize_name;
use crate::reach::Reach;
use crate::schema::links::{LinkSource, Links};
use crate::schema::{Column, Table, TableKind};
use domicile_api::table_name::split_or;
use domicile_requests::model::{Finding, Severity};

/// A table with fewer columns may have the same columns as another by coincidence.
pub const MIN_LOOK_ALIKE_COLUMNS: usize = 3;

/// Adds to the `findings` of the connector's own scan, except for objects that it reported.
pub fn apply(reach: &Reach<'_>, findings: &mut Vec<Finding>) {
    let names = reach.identifier_names();
    let mut gaps = list_gaps(reach);
    gaps.retain(|gap| gap.table.kind == TableKind::Table);
    let omissions = gaps
        .iter()
        .filter_map(|gap| find_omission(reach, gap, &names));
    merge_omissions(findings, check_triggers(reach).into_iter().chain(omissions));

    let mut references = Vec::new();
    if let Some(subject) = reach.subject_table() {
        let links = Links::new(reach.schema, subject);
        let guessed = links
            .incoming(subject.oid)
            .iter()
            .filter(|link| link.source == LinkSource::Name);
        references.extend(guessed.map(|link| (link.child.oid, link.column)));
    }
    let mut reported = BTreeSet::from_iter(findings.iter().filter_map(|f| f.about.clone()));
    let tables = reach
        .schema
        .tables
        .iter()
        .filter(|table| table.kind == TableKind::Table);
    for (object, detail) in tables.flat_map(|table| find_suspects(reach, table, &references)) {
        if reported.insert(object.clone()) {
            findings.push(Finding {
                suspected: true,
                ..Finding::new(Severity::Advice, detail).with_object(object)
            });
        }
    }
}

fn omission(object: String, detail: String) -> Finding {
    Finding::new(Severity::Omission, detail).with_object(object)
}

fn is_listed(reach: &Reach<'_>, table: u32) -> bool {
    reach.has_subject_rows(table) || reach.graph.rules_of(table).next().is_some()
}

fn find_omission(reach: &Reach<'_>, gap: &Gap<'_>, names: &BTreeSet<String>) -> Option<Finding> {
    let name = gap.name(reach);
    match &gap.kind {
        GapKind::UnsearchedAddress => Some(omission(name, gap.describe(reach))),
        GapKind::Table if !is_listed(reach, gap.table.oid) => {
            let identifier = gap
                .table
                .list_columns(|c| names.contains(&normalize_name(&c.name)));
            let indication = match identifier {
                Some(column) => format!("its column {column} is named like an identifier"),
                None => format!(
                    "it has the same columns as {}",
                    find_original(reach, gap.table)?.name
                ),
            };
            let detail = format!(
                "{name} is not covered by the rules, and {indication}: add a rule for the table if it holds personal data"
            );
            Some(omission(name, detail))
        }
        GapKind::ForeignKey(key)
            if reach.erased.contains(&key.child) && !is_listed(reach, key.parent) =>
        {
            let parent = reach.tables.get(&key.parent)?;
            is_attachment(gap.table, key.columns, parent).then(|| Finding {
                blocks_erasure: gap.blocks_erasure,
                ..omission(reach.name(parent), gap.describe(reach))
            })
        }
        _ => None,
    }
}

/// Returns whether a row of `parent` appears to be a part of the row that refers to it, such as its photo.
pub fn is_attachment(child: &Table, columns: &[String], parent: &Table) -> bool {
    let is_one_to_one = columns
        .iter()
        .any(|name| child.column(name).is_some_and(|c| c.unique));
    parent.holds_files() || is_one_to_one && parent.columns.iter().any(Column::is_content)
}

/// Returns the erased table of which a MySQL table may be a copy. PostgreSQL's scan has its own search.
fn find_original<'a>(reach: &Reach<'a>, table: &Table) -> Option<&'a Table> {
    let erased = reach
        .erased
        .iter()
        .filter_map(|oid| reach.tables.get(oid).copied());
    erased
        .take_while(|_| reach.schema.is_mysql)
        .find(|original| {
            original.columns.len() >= MIN_LOOK_ALIKE_COLUMNS
                && original.columns.len() == table.columns.len()
                && original
                    .columns
                    .iter()
                    .all(|column| table.column(&column.name).is_some())
        })
}

/// Reports the MySQL triggers that may copy the data subject's rows to a table without a rule.
pub fn check_triggers(reach: &Reach<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for table in reach.erased.iter().filter_map(|oid| reach.tables.get(oid)) {
        for trigger in &table.triggers {
            let (name, source) = (&trigger.name, &table.name);
            let Some(destinations) = &trigger.destinations else {
                let detail = format!(
                    "trigger {name} on {source} may write to other tables, but it calls a procedure or the database user cannot read it: \
                     add rules for the tables that it fills, and accept this omission"
                );
                findings.push(omission(
                    format!("tables filled by trigger {name} of {source}"),
                    detail,
                ));
                continue;
            };
            for destination in destinations {
                // The tokenizer lowercases unquoted names.
                let (database, bare_name) = split_or("", destination);
                let mut tables = reach.schema.tables.iter();
                let object = match tables.find(|t| {
                    t.bare_name.eq_ignore_ascii_case(&bare_name)
                        && t.schema.eq_ignore_ascii_case(&database)
                }) {
                    Some(found) if !is_listed(reach, found.oid) => &found.name,
                    None if database != table.schema => destination,
                    _ => continue,
                };
                let detail = format!(
                    "trigger {name} on {source} writes to {object}, which may hold personal data and is not covered by the rules: add a \
                     rule for it, or change the trigger to omit personal data"
                );
                findings.push(omission(object.clone(), detail));
            }
        }
    }
    findings
}

/// Returns the name and the description of each place whose name suggests personal data. `references` are
/// the columns that are named like a reference to the data subject.
fn find_suspects(
    reach: &Reach<'_>,
    table: &Table,
    references: &[(u32, &Column)],
) -> Vec<(String, String)> {
    let (name, graph) = (reach.name(table), &reach.graph);
    if graph.rules_of(table.oid).next().is_none() {
        let columns =
            table.list_columns(|c| c.is_personal() || references.contains(&(table.oid, c)));
        return Vec::from_iter(columns.filter(|_| !reach.is_covered(table.oid)).map(|columns| {
            let detail = format!("{name} is not covered by the rules, and appears to hold personal data in {columns}: add a rule for the table");
            (name, detail)
        }));
    }
    let has_own_rows = graph.has_own_rows(table.oid);
    let describes_subject =
        has_own_rows && (table.holds_people() || graph.identifies_subjects(table.oid));
    let is_kept = |c: &Column| {
        let remains = !reach.erased.contains(&table.oid) && !c.generated
            || !reach.rules_keeping(table.oid, c).is_empty();
        remains
            && graph
                .rules_of(table.oid)
                .all(|(_, rule)| !rule.clear_columns.contains(&c.name))
    };
    let kept = table
        .columns
        .iter()
        .filter(|c| is_kept(c) && (c.is_personal() || describes_subject && c.is_profile()));
    Vec::from_iter(kept.map(|column| {
        let object = format!("{name}.{}", column.name);
        let detail = format!(
            "{object} appears to hold personal data, and remains in rows that the rules keep: add it to clearColumns in a rule that \
             selects the data subject's own rows"
        );
        (object, detail)
    }))
}
