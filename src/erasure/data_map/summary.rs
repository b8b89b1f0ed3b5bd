//! Describes what an erasure does to each table.

use std::collections::BTreeSet;

use super::declarations::Declarations;
use crate::reach::Reach;
use crate::schema::Table;
use domicile_api::rights_targets::{RulesFile, SubjectData};
use domicile_api::table_name::may_overlap;
use domicile_requests::data_map::{MappedTable, RemainingData, TableEffect};

/// Returns one entry for each table, or for the same table of all tenants.
pub fn summarize(reach: &Reach<'_>, rules: &RulesFile) -> Vec<MappedTable> {
    let declarations =
        Declarations::new(reach.schema, rules.data_map.as_deref().unwrap_or_default());
    let mut names = BTreeSet::new();
    let tables = reach
        .schema
        .tables
        .iter()
        .filter(|table| names.insert(reach.name(table)));
    tables
        .map(|table| describe(reach, rules, &declarations, table))
        .collect()
}

fn distinct(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    names.filter(|name| seen.insert(name.clone())).collect()
}

fn describe(
    reach: &Reach<'_>,
    file: &RulesFile,
    declarations: &Declarations<'_>,
    table: &Table,
) -> MappedTable {
    let (graph, oid) = (&reach.graph, table.oid);
    // The rules for the data subject's own rows come first, because a diagram shows only the first source.
    let rules = || {
        graph
            .own_rules_of(oid)
            .chain(reach.retained.rules_of(oid))
            .chain(graph.rules_of(oid))
            .map(|(_, rule)| rule)
    };
    let joined = rules()
        .flat_map(|rule| rule.joined_tables())
        .filter_map(|name| reach.schema.find_table(name));
    let cascading = reach
        .cascades
        .iter()
        .filter(|key| key.child == oid)
        .filter_map(|key| reach.tables.get(&key.parent).copied());
    let is_retained = reach.retained.has_own_rows(oid);
    let retained = file.retain.iter().filter(|rule| {
        is_retained && may_overlap(&reach.schema.default_schema, &rule.table, &table.name)
    });
    let retained = retained.map(|rule| RemainingData {
        columns: Vec::new(),
        effect: TableEffect::Retained,
        because: Some(rule.basis.clone()),
    });
    let declared = declarations
        .entries(table)
        .filter(|entry| entry.subject_data != SubjectData::None);
    let declared = declared.map(|entry| RemainingData {
        columns: entry.columns.clone(),
        effect: entry.subject_data.into(),
        because: entry.because.clone(),
    });
    MappedTable {
        name: reach.name(table),
        effect: match () {
            () if reach.is_retained(oid) => TableEffect::Retained,
            () if reach.deletes_from(oid) => TableEffect::Deleted,
            () if graph.has_own_rows(oid) => TableEffect::Anonymized,
            () if is_retained => TableEffect::Retained,
            () if rules().next().is_some() => TableEffect::Unlinked,
            () => declarations
                .of_table(table)
                .map(|entry| entry.subject_data.into())
                .unwrap_or_default(),
        },
        identifiers: distinct(rules().flat_map(|rule| rule.columns.values().cloned())),
        sources: distinct(
            joined
                .chain(cascading)
                .filter(|other| other.oid != oid)
                .map(|other| reach.name(other)),
        ),
        cleared: distinct(rules().flat_map(|rule| rule.clear_columns.clone())),
        remaining: retained.chain(declared).collect(),
    }
}
