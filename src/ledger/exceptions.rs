//! Records a staff decision to exempt targets from a deletion request.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use crate::casework::{Casework, CaseworkError};
use crate::pool::Query;
use domicile_requests::actions::is_legal_citation;
use domicile_requests::exceptions::EXCEPTION_REASONS;
use domicile_requests::workflow_file::Workflow;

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
