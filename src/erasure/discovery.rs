//! Drafts erasure rules from the catalog of a PostgreSQL database, and finds personal data that
//! existing rules miss. Uses only names, types and constraints, and performs no I/O.
//!
//! A drafted rule is *active* only if foreign keys show that it changes nothing but the data
//! subject's own rows. Every other rule is a guess, which the draft comments out under `DECIDE`.
//!
//! - `subject`: finds the table of data subjects and its identifiers
//! - `ownership`: decides whether rows belong to the data subject alone
//! - `anonymization`: chooses the columns to clear and their replacement values
//! - `planner`: proposes the rules
//! - `account_lookup`: proposes `spec.resolve`
//! - `yaml`: formats the draft as a `RightsWorkflow`

mod account_lookup;
mod anonymization;
mod ownership;
mod planner;
mod subject;
mod yaml;

use std::fmt;

use self::account_lookup::AccountLookup;
use self::subject::{SubjectTable, collapse_tenants};
pub use self::yaml::WorkflowSettings;
use crate::schema::{MAX_KEY_COLUMNS, Schema};
use domicile_api::rights_targets::TableErasure;
use domicile_api::schema_pattern::SchemaPattern;

/// The CRD's limit on the rules of a target.
const MAX_RULES: usize = 64;

/// The proposed rules for one database.
#[derive(Clone, Debug)]
pub struct Draft {
    /// The identifiers that the rules and the lookup use, including the guesses.
    pub identifiers: Vec<String>,
    /// Starts with the rule for the table of data subjects.
    pub entries: Vec<Entry>,
    /// The columns to keep out of exports.
    pub withhold: Vec<String>,
    lookup: Option<AccountLookup>,
}

/// A proposed rule, or a place that the user must review.
#[derive(Clone, Debug)]
pub struct Entry {
    pub table: String,
    pub reason: String,
    /// Unset if no rule can select the rows.
    pub rule: Option<TableErasure>,
    pub active: bool,
}

impl Draft {
    /// Returns the active rules.
    #[must_use]
    pub fn rules(&self) -> Vec<TableErasure> {
        let active = self.entries.iter().filter(|entry| entry.active);
        active.filter_map(|entry| entry.rule.clone()).collect()
    }

    /// Returns the number of guesses that the user must decide.
    #[must_use]
    pub fn decisions(&self) -> usize {
        let lookups = self.lookup.iter().filter(|lookup| !lookup.active);
        self.entries.iter().filter(|entry| !entry.active).count() + lookups.count()
    }
}

/// The cause and the remedy if the table of data subjects is unknown or unusable.
#[derive(Debug)]
pub struct DraftError(String);

impl fmt::Display for DraftError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "failed to draft rules: {}", yaml::escape(&self.0))
    }
}

impl std::error::Error for DraftError {}

/// Drafts the rules that erase one row of the table `subject` and the rows that belong to it. The
/// name can have a schema pattern. Without a name, the error lists the likely tables.
pub fn draft(schema: &Schema, subject: Option<&str>) -> Result<Draft, DraftError> {
    let pattern = subject.and_then(SchemaPattern::split);
    let collapsed = pattern.map(|(pattern, _)| collapse_tenants(schema, pattern));
    let collapsed = collapsed.transpose()?;
    let schema = collapsed.as_ref().unwrap_or(schema);
    planner::plan(schema, &SubjectTable::find(schema, subject)?)
}
