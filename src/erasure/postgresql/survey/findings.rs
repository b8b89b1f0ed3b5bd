//! Derives the findings of a coverage scan from a catalog snapshot, without I/O.
//!
//! The order of the checks matters, because only the first omission for an object is kept, so the
//! most informative check runs first. [`super::tables`] checks keys and columns,
//! [`super::triggers`] checks triggers, [`super::data_copies`] checks for data outside the listed
//! tables, and [`super::rule_scope`] checks for rules that match the wrong rows.

use super::report::{Reach, Said, SurveyFindings};
use super::seen::TablesSeen;
use super::{other_places, others, tables, triggers};
use domicile_api::rights_targets::TableErasure;

/// Runs all checks.
#[must_use]
pub fn findings(seen: &TablesSeen, rules: &[TableErasure]) -> SurveyFindings {
    let reach = Reach::new(&seen.listed, rules);
    let mut said = Said::for_tenants(seen.tenants.clone());
    tables::check(seen, &reach, &mut said);
    triggers::check(seen, &reach, &mut said);
    other_places::check(seen, rules, &reach, &mut said);
    others::check(seen, rules, &mut said);
    // These come last. If an earlier check reports the same table, its finding is kept, and is not
    // deferred after an upgrade.
    for finding in &seen.coverage {
        said.add("findings about foreign keys", finding.clone());
    }
    let left_out = seen.views.iter().filter(|v| !reach.has(v.oid));
    said.into_findings(left_out.map(|v| v.name.clone()).collect())
}

#[cfg(test)]
#[path = "findings/legacy_tests.rs"]
mod legacy_tests;
#[cfg(test)]
#[path = "findings/tests.rs"]
mod tests;
