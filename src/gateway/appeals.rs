//! Prepares an appeal against the decision on a privacy request, for the gateway and the desk. An
//! appeal is a request of the same kind that awaits approval and has its own legal deadline.

use domicile_ledger::encryption::Keyring;
use domicile_ledger::{Ledger, retry_while_unavailable};
use domicile_requests::view::RequestView;
use domicile_requests::workflow_file::Workflow;
use domicile_rules::deadlines::compute_appeal_deadlines;
use serde_json::{Value, json};

use crate::api::{LEDGER_TIMEOUT, ledger_problem};
use crate::preparation::{PreparedSubmission, prepare_submission, scoped_idempotency_key};
use crate::problem::{Fault, Problem, ProblemKind};
use crate::validate::{SubmissionMode, wire_name};

/// The fields of a submission that an appeal does not inherit from the original request.
pub const APPEAL_FIELDS: &[&str] = &["identifiers", "channel", "receivedAt", "message", "contact"];

/// Validates and encrypts an appeal against `original`. Reads only the [`APPEAL_FIELDS`] of `body`.
pub async fn prepare_appeal(
    ledger: &Ledger,
    original: &RequestView,
    body: &Value,
    mode: SubmissionMode,
    workflow: &Workflow,
    keyring: &Keyring,
) -> Result<PreparedSubmission, Problem> {
    if !original.is_appealable() {
        return Err(Problem::new(
            ProblemKind::WrongState,
            "the request cannot be appealed, because it has no result or is itself an appeal: wait for its result, or submit a new request",
        ));
    }
    // All callers share this key, so a request has at most one appeal that was not abandoned.
    let key = format!("appeal {} {}", original.id, original.appeal.abandoned);
    let key = Some(scoped_idempotency_key("", &key));
    let mut prepared = prepare_submission(
        inherit_fields(original, body, workflow),
        mode,
        key,
        workflow,
        keyring,
    )?;
    let PreparedSubmission {
        submission,
        deadlines,
        encrypted,
    } = &mut prepared;
    *deadlines =
        compute_appeal_deadlines(&submission.regimes, submission.kind, submission.received_at)
            .map_err(|e| Problem::new(ProblemKind::UnknownRegime, e.to_string()))?;
    // This approval decides the appeal, so laws that forbid identity verification do not rule it out.
    submission.needs_approval = true;
    submission.options.appeal_of = Some(original.id);
    encrypted.needs_approval = true;
    encrypted.options.extend(submission.options.to_json());
    encrypted.acknowledge_by = deadlines.acknowledge_by;
    encrypted.answer_by = deadlines.answer_by;

    // A second appeal is never stored, and its response should not confirm a guessed identifier.
    let shares_identifier = || ledger.shares_identifier(original.id, &prepared.encrypted);
    if original.appeal.appealed_in.is_none()
        && !retry_while_unavailable(LEDGER_TIMEOUT, shares_identifier)
            .await
            .map_err(|e| ledger_problem(&e))?
    {
        return Err(Problem::from_faults(vec![Fault::new(
            ProblemKind::InvalidIdentifier,
            "/identifiers",
            "none of the identifiers belongs to the original request: include one that it was submitted with",
        )]));
    }
    Ok(prepared)
}

/// Returns the body of a submission with the kind, purposes and laws of `original`. If the workflow
/// no longer has any of those laws, its current ones apply.
fn inherit_fields(original: &RequestView, body: &Value, workflow: &Workflow) -> Value {
    let own = APPEAL_FIELDS
        .iter()
        .filter_map(|name| Some((*name, body.get(name)?.clone())));
    let mut submission: Value = own.collect();
    submission["kind"] = json!(original.kind);
    let mut regimes: Vec<String> = workflow.regimes.iter().map(wire_name).collect();
    regimes.retain(|regime| original.regimes.contains(regime));
    if !regimes.is_empty() {
        submission["regimes"] = json!(regimes);
    }
    if !original.purposes.is_empty() {
        submission["purposes"] = json!(original.purposes);
    }
    submission
}
