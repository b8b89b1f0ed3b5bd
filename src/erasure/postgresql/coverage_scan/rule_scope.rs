//! Reports erasure rules that match the wrong rows, as part of the periodic PostgreSQL coverage
//! scan. It finds polymorphic ID columns (`item_id` beside `item_type`) without a filter on the
//! type, `only` filters that match nothing, and rows that also identify another data subject. An
//! `only` filter lists constant column values that a rule requires.

use super::report::ReportBuilder;
use super::snapshot::{CatalogSnapshot, ListedColumn, UnmatchedFilter};
use crate::cascading_deletes::multi_party_warnings;
use crate::polymorphic_columns::{discriminator_column, missing_filter_finding};
use domicile_api::rights_targets::TableErasure;
use domicile_requests::model::Severity;

/// Adds the findings about the rules' scope to `report`.
pub fn check(snapshot: &CatalogSnapshot, rules: &[TableErasure], report: &mut ReportBuilder) {
    for PolymorphicColumn {
        table,
        column,
        discriminator,
        ..
    } in find_polymorphic_columns(snapshot, rules)
        .iter()
        .filter(|m| !m.is_filtered)
    {
        // The kind must not change: see `ReportBuilder::add_omission`.
        report.add(
            "rules that don't tell kinds of things apart",
            missing_filter_finding(table, column, discriminator),
        );
    }
    for UnmatchedFilter { table, column } in &snapshot.unmatched_filters {
        report.add_message(
            Severity::Advice,
            "kind filters (`only`) that match no row",
            format!(
                "according to the table statistics, no row of {table} has the {column} value in the rule's `only` filter, so the rule \
                 matches nothing: check that the value is spelled as the application writes it"
            ),
        );
    }
    for warning in multi_party_warnings(rules) {
        report.add_message(
            Severity::Advice,
            "tables with other data subjects' rows",
            warning,
        );
    }
}

/// A column that a rule matches, and that holds the IDs of several entity types.
pub struct PolymorphicColumn<'s> {
    pub table: &'s str,
    pub column: &'s str,
    /// The column that holds the entity type.
    discriminator: &'s str,
    /// Whether the rule filters on the discriminator.
    is_filtered: bool,
}

/// Returns the polymorphic columns that the rules match.
pub fn find_polymorphic_columns<'s>(
    snapshot: &'s CatalogSnapshot,
    rules: &'s [TableErasure],
) -> Vec<PolymorphicColumn<'s>> {
    let mut polymorphic = Vec::new();
    for listed in snapshot.listed.iter().filter(|listed| listed.root) {
        let Some(rule) = rules.get(listed.rule) else {
            continue;
        };
        let columns = snapshot.columns.iter().filter(|c| c.table == listed.oid);
        let columns: Vec<&ListedColumn> = columns.collect();
        // A foreign key refers to only one table, so it is not polymorphic.
        let is_foreign_key =
            |name: &&String| columns.iter().any(|c| c.name == **name && c.in_foreign_key);
        let matched = rule
            .columns
            .keys()
            .chain(rule.follow.keys())
            .chain(&rule.key_scope);
        for column in matched.filter(|name| !is_foreign_key(name)) {
            let names = columns.iter().map(|c| c.name.as_str());
            polymorphic.extend(discriminator_column(column, names).map(|discriminator| {
                PolymorphicColumn {
                    table: &listed.name,
                    column,
                    discriminator,
                    is_filtered: rule.only.contains_key(discriminator)
                        || rule.columns.contains_key(discriminator),
                }
            }));
        }
    }
    polymorphic
}
