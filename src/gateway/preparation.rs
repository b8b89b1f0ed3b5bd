//! Prepares a newly submitted privacy request for storage in the ledger: validates it, computes its
//! legal deadlines and encrypts its personal data.
//!
//! Both the gateway (the HTTPS API) and the desk use this module, so the same checks apply to every
//! way of submitting a request. It does not write to the ledger.

use std::time::Duration;

use domicile_ledger::EncryptedSubmission;
use domicile_ledger::encryption::Keyring;
use domicile_requests::model::Submission;
use domicile_requests::workflow_file::Workflow;
use domicile_rules::deadlines::{RequestDeadlines, compute_deadlines};
use jiff::Timestamp;
use serde_json::Value;
use uuid::Uuid;

use super::problem::{Fault, Problem, ProblemKind};
use super::validate::{self, SubmissionMode};

/// A validated submission that is ready to be stored.
pub struct PreparedSubmission {
    pub submission: Submission,
    pub deadlines: RequestDeadlines,
    /// The form of `submission` that the ledger stores.
    pub encrypted: EncryptedSubmission,
}

/// Scopes an idempotency key to its client, because different clients may choose the same key. A
/// key contains no NUL, so the result is unambiguous.
#[must_use]
pub fn scoped_idempotency_key(client: &str, key: &str) -> String {
    format!("{client}\0{key}")
}

/// Validates and encrypts a submission. `key` comes from [`scoped_idempotency_key`].
///
/// # Errors
/// Returns all validation errors, or an internal error if no encryption key is available.
pub fn prepare_submission(
    body: Value,
    mode: SubmissionMode,
    key: Option<String>,
    workflow: &Workflow,
    keyring: &Keyring,
) -> Result<PreparedSubmission, Problem> {
    let mut submission =
        validate::validate_submission(body, mode, workflow, Timestamp::now(), Uuid::now_v7())
            .map_err(Problem::from_faults)?;
    submission.idempotency_key = key;
    prepare_validated(submission, mode, keyring)
}

/// Computes the deadlines of a valid submission, and encrypts it.
pub(crate) fn prepare_validated(
    submission: Submission,
    mode: SubmissionMode,
    keyring: &Keyring,
) -> Result<PreparedSubmission, Problem> {
    let deadlines = compute_deadlines(&submission.regimes, submission.kind, submission.received_at)
        .map_err(|e| {
            Problem::from_faults(vec![Fault::new(
                ProblemKind::UnknownRegime,
                mode.pointer(),
                e.to_string(),
            )])
        })?;
    let encrypted = keyring.encrypt_submission(&submission, deadlines.acknowledge_by, deadlines.answer_by).map_err(|e| {
        tracing::error!(error = %e, "failed to encrypt a submitted request");
        Problem::retryable(
            ProblemKind::Internal,
            "the request was not submitted because the workflow's encryption key for today is not available. The Domicile operator \
             creates this key: retry, and check the operator's log if the error persists",
            Duration::from_secs(10),
        )
    })?;
    Ok(PreparedSubmission {
        submission,
        deadlines,
        encrypted,
    })
}
