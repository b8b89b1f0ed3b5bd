//! Detects foreign keys through which the erasures of two workflows change the same table. Neither workflow
//! knows the other's legal holds. The operator compares the tables that both name in their rules. Performs no
//! I/O.

use std::collections::{BTreeMap, BTreeSet};

use crate::reach::{BoundRules, Reach};
use crate::rule_graph::OnDelete;
use domicile_api::rights_targets::TableErasure;
use domicile_api::table_name;
use domicile_requests::model::{CASCADE_BETWEEN_WORKFLOWS, Finding, Severity};
use domicile_requests::workflow_file::table_digest;

fn listed_tables(reach: &Reach<'_>) -> BTreeSet<u32> {
    reach.graph.rules.iter().map(|rule| rule.table).collect()
}

/// Returns the tables that the rules change, or that the database changes in turn.
fn changed_tables(reach: &Reach<'_>) -> BTreeSet<u32> {
    let rules = reach.graph.rules.iter();
    let deleted = rules
        .filter(|listed| listed.rule.clear_columns.is_empty())
        .map(|listed| listed.table)
        .chain(reach.cascades.iter().map(|key| key.child));
    let children = deleted
        .flat_map(|table| reach.graph.incoming(table))
        .filter(|key| [OnDelete::Cascade, OnDelete::Unlink].contains(&key.constraint.on_delete))
        .map(|key| key.child);
    children.chain(listed_tables(reach)).collect()
}

/// Returns a rule for each table whose name has one of the digests.
fn neighbor_rules(reach: &Reach<'_>, neighbor_tables: &BTreeSet<String>) -> Vec<TableErasure> {
    let mut names = BTreeMap::<String, BTreeSet<&str>>::new();
    for table in &reach.schema.tables {
        let digest = table_digest(&table.bare_name);
        names.entry(digest).or_default().insert(&table.bare_name);
    }
    let mut rules = Vec::new();
    for entry in neighbor_tables {
        let (schema, digest) = entry.split_at(entry.rfind('.').map_or(0, |dot| dot + 1));
        rules.extend(
            names
                .get(digest)
                .into_iter()
                .flatten()
                .map(|name| TableErasure {
                    table: format!("{schema}{}", table_name::join("", "", name)),
                    ..TableErasure::default()
                }),
        );
    }
    rules
}

/// `neighbor_tables` are the tables that other workflows erase in the same database.
pub fn check_cascades(reach: &Reach<'_>, neighbor_tables: &BTreeSet<String>) -> Option<Finding> {
    if neighbor_tables.is_empty() {
        return None;
    }
    let rules = BoundRules::new(
        reach.schema,
        &neighbor_rules(reach, neighbor_tables),
        &[],
        None,
    );
    let neighbors = Reach::new(reach.schema, &rules);
    let listed_by_both = &listed_tables(reach) & &listed_tables(&neighbors);
    let changed_by_both = &changed_tables(reach) & &changed_tables(&neighbors);
    let table = changed_by_both.difference(&listed_by_both).next()?;
    let detail = format!(
        "because of a foreign key, the erasures of this workflow and of another one both change {}, and a legal hold stops only its \
         own workflow. Move the rules into one workflow, or change the key's ON DELETE action. This omission cannot be accepted",
        reach.name(reach.tables.get(table)?)
    );
    Some(Finding {
        blocks_erasure: true,
        ..Finding::new(Severity::Omission, detail).with_object(CASCADE_BETWEEN_WORKFLOWS)
    })
}
