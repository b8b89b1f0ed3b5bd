//! Detects foreign keys through which the erasures of two workflows change the same table. Neither workflow
//! knows the other's legal holds. The operator compares the tables that both name in their rules. Performs no
//! I/O.

use std::collections::BTreeSet;

use crate::reach::{BoundRules, Reach};
use crate::rule_graph::OnDelete;
use domicile_api::rights_targets::TableErasure;
use domicile_requests::model::{CASCADE_BETWEEN_WORKFLOWS, Finding, Severity};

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

/// `neighbor_tables` are the tables that other workflows erase in the same database.
pub fn check_cascades(reach: &Reach<'_>, neighbor_tables: &BTreeSet<String>) -> Option<Finding> {
    if neighbor_tables.is_empty() {
        return None;
    }
    let rules = Vec::from_iter(neighbor_tables.iter().map(|table| TableErasure {
        table: table.clone(),
        ..TableErasure::default()
    }));
    let rules = BoundRules::new(reach.schema, &rules, &[], None);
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
