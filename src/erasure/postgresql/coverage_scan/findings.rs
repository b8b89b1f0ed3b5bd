//! Derives the findings of the PostgreSQL coverage scan from a snapshot of the catalog, without
//! I/O. The scan is a periodic check of a database for personal data that the configured erasure
//! rules miss.
//!
//! The order of the checks matters. Only the first omission (finding of uncovered data) for a table
//! or other database object is kept, so the most informative check runs first. [`super::tables`]
//! checks keys and columns, [`super::triggers`] checks triggers, [`super::data_copies`] checks for
//! data outside the tables that have rules, and [`super::rule_scope`] checks for rules that match
//! the wrong rows.

use super::report::{CoveredTables, ReportBuilder, ScanReport};
use super::snapshot::CatalogSnapshot;
use super::{data_copies, rule_scope, tables, triggers};
use domicile_api::rights_targets::TableErasure;

/// Runs all checks.
#[must_use]
pub fn derive_findings(snapshot: &CatalogSnapshot, rules: &[TableErasure]) -> ScanReport {
    let covered = CoveredTables::new(&snapshot.listed, rules);
    let mut report = ReportBuilder::for_tenants(snapshot.tenants.clone());
    tables::check(snapshot, &covered, &mut report);
    triggers::check(snapshot, &covered, &mut report);
    data_copies::check(snapshot, rules, &covered, &mut report);
    rule_scope::check(snapshot, rules, &mut report);
    // These come last. If an earlier check reports the same table, its finding is kept, and is not
    // deferred after an upgrade.
    for finding in &snapshot.foreign_key_findings {
        report.add("findings about foreign keys", finding.clone());
    }
    let unlisted_views = snapshot.views.iter().filter(|v| !covered.contains(v.oid));
    report.build(unlisted_views.map(|v| v.name.clone()).collect())
}

#[cfg(test)]
mod omission_names;
#[cfg(test)]
mod tests;
