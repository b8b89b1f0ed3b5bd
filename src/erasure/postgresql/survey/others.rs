//! Reports rules that match the wrong rows: polymorphic columns without a filter, `only` filters
//! that match nothing, and rows that also identify another data subject.

use super::report::Said;
use super::seen::{Column, TablesSeen, Unseen};
use crate::along::either_end;
use crate::kinds::{kind_column, unsaid};
use domicile_api::rights_targets::TableErasure;
use domicile_ledger::model::Severity;

/// Adds the findings about the rules' scope to `report`.
pub fn check(seen: &TablesSeen, rules: &[TableErasure], said: &mut Said) {
    for Mixed {
        table,
        column,
        kind,
        ..
    } in mixed(seen, rules).iter().filter(|m| !m.told_apart)
    {
        // The kind is frozen: see `ReportBuilder::add_omission`.
        said.add(
            "rules that don't tell kinds of things apart",
            unsaid(table, column, kind),
        );
    }
    for Unseen { table, column } in &seen.unseen {
        said.say(
            Severity::Advice,
            "kind filters (`only`) that match no row",
            format!(
                "according to the table statistics, no row of {table} has the {column} value in the rule's `only` filter, so the rule \
                 matches nothing: check that the value is spelled as the application writes it"
            ),
        );
    }
    for words in either_end(rules) {
        said.say(
            Severity::Advice,
            "tables with other data subjects' rows",
            words,
        );
    }
}

/// A column that a rule matches, and that holds the IDs of several entity types.
pub struct Mixed<'s> {
    pub table: &'s str,
    pub column: &'s str,
    /// The column that holds the entity type.
    kind: &'s str,
    /// Whether the rule filters on the discriminator.
    told_apart: bool,
}

/// Returns the polymorphic columns that the rules match.
pub fn mixed<'s>(seen: &'s TablesSeen, rules: &'s [TableErasure]) -> Vec<Mixed<'s>> {
    let mut found = Vec::new();
    for listed in seen.listed.iter().filter(|listed| listed.root) {
        let Some(rule) = rules.get(listed.rule) else {
            continue;
        };
        let columns = seen.columns.iter().filter(|c| c.table == listed.oid);
        let columns: Vec<&Column> = columns.collect();
        // A foreign key refers to only one table, so it is not polymorphic.
        let refers = |name: &&String| columns.iter().any(|c| c.name == **name && c.refers);
        let by = rule.columns.keys().chain(rule.follow.keys());
        for column in by.filter(|name| !refers(name)) {
            let names = columns.iter().map(|c| c.name.as_str());
            found.extend(kind_column(column, names).map(|kind| Mixed {
                table: &listed.name,
                column,
                kind,
                told_apart: rule.only.contains_key(kind) || rule.columns.contains_key(kind),
            }));
        }
    }
    found
}
