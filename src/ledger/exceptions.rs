//! The data that a deletion request lawfully retains: at a whole target by an exception that staff
//! record, or in a table by a `retain` rule.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Deserialize;
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use crate::StepView;
use crate::actions::is_legal_citation;
use crate::casework::{Casework, CaseworkError};
use crate::model::Evidence;
use crate::pool::Query;
use crate::workflow_file::Workflow;

/// The reason codes of exceptions, each with its explanation for the data subject. Free text could
/// put personal data into the evidence. For `other`, staff write the explanation into the letter.
pub const EXCEPTION_REASONS: [(&str, Option<&str>); 7] = [
    (
        "legal-obligation",
        Some("to comply with a legal obligation"),
    ),
    (
        "legal-claims",
        Some("to establish, exercise or defend legal claims"),
    ),
    (
        "contract",
        Some("to complete a transaction or perform a contract"),
    ),
    ("security", Some("to help ensure security and integrity")),
    (
        "free-expression",
        Some("to protect freedom of expression and information"),
    ),
    (
        "research",
        Some("for research or archiving in the public interest"),
    ),
    ("other", None),
];

const RECORD_EXCEPTION_QUERY: Query = Query {
    sql: "SELECT staff.record_exception($1, $2, $3, $4, $5, $6)",
    types: &[
        Type::UUID,
        Type::TEXT,
        Type::TEXT_ARRAY,
        Type::TEXT,
        Type::TEXT,
        Type::BOOL,
    ],
    timeout: Duration::from_secs(5),
};
const CONFIRM_TARGETS_QUERY: Query = Query {
    sql: "SELECT staff.confirm_targets($1, $2)",
    types: &[Type::UUID, Type::TEXT],
    timeout: Duration::from_secs(5),
};

/// A decision not to erase at some targets, as a user has entered it.
pub struct Exception {
    pub targets: BTreeSet<String>,
    /// The legal provision.
    pub section: String,
    /// A code in [`EXCEPTION_REASONS`].
    pub reason: String,
}

/// The data subject's rows that a `retain` rule keeps, as recorded in the evidence.
#[derive(Debug, Deserialize)]
pub struct RetainedTable {
    pub table: String,
    pub basis: String,
}

/// Returns the explanation for a reason code, if it has one.
#[must_use]
pub fn explain_exception(reason: &str) -> Option<&'static str> {
    EXCEPTION_REASONS
        .iter()
        .find(|(code, _)| *code == reason)?
        .1
}

impl StepView {
    /// Returns the reason code of the step's exception.
    #[must_use]
    pub fn exception_reason(&self) -> Option<&str> {
        self.evidence.as_ref()?.0.get("exception")?.as_str()
    }

    #[must_use]
    pub fn retained_tables(&self) -> Vec<RetainedTable> {
        let retained = self
            .evidence
            .as_ref()
            .and_then(|evidence| evidence.0.get(Evidence::RETAINED));
        retained
            .and_then(|tables| Vec::deserialize(tables).ok())
            .unwrap_or_default()
    }
}

impl Casework {
    /// Ends a deletion request's steps at the exception's targets without erasing. An entirely empty
    /// exception starts the steps that wait because their targets are newer than an exception.
    pub async fn record_exception(
        &self,
        id: Uuid,
        exception: &Exception,
        workflow: &Workflow,
    ) -> Result<(), CaseworkError> {
        if exception.targets.is_empty()
            && exception.section.is_empty()
            && exception.reason.is_empty()
        {
            return self
                .apply(&CONFIRM_TARGETS_QUERY, &[&id, &self.actor])
                .await;
        }
        let names = Vec::from_iter(workflow.targets.iter().map(|target| target.name.as_str()));
        let targets = Vec::from_iter(exception.targets.iter().map(String::as_str));
        if targets.is_empty() || !targets.iter().all(|target| names.contains(target)) {
            return Err(CaseworkError::invalid(
                "targets",
                format!("select one or more of {}", names.join(", ")),
            ));
        }
        let section = exception.section.trim();
        if !is_legal_citation(section) {
            let remedy =
                "cite a legal provision in at most 40 characters, such as GDPR Art. 17(3)(b)";
            return Err(CaseworkError::invalid("section", remedy));
        }
        let codes = EXCEPTION_REASONS.map(|(code, _)| code);
        if !codes.contains(&exception.reason.as_str()) {
            return Err(CaseworkError::invalid(
                "reason",
                format!("select one of {}", codes.join(", ")),
            ));
        }
        let params: [&(dyn ToSql + Sync); 6] = [
            &id,
            &self.actor,
            &targets,
            &section,
            &exception.reason,
            &workflow.has_desk,
        ];
        self.apply(&RECORD_EXCEPTION_QUERY, &params).await
    }
}
