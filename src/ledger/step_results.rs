//! Records the results of claimed steps.
//!
//! A step is never marked as done without evidence (the record of what was erased and verified).

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;

use tokio_postgres::types::{Json, Type};
use uuid::Uuid;

use super::Ledger;
use super::error::LedgerError;
use super::json::encode_time;
use super::leases::{Lease, StepId, parse_flags};
use super::pool::Query;
use domicile_requests::evidence::Evidence;
use domicile_requests::model::FinalOutcome;

const FINISH_STEPS_QUERY: Query = Query {
    sql: "SELECT worker.finish_steps(ARRAY(SELECT jsonb_populate_recordset(NULL::worker.step_result, $1)))",
    types: &[Type::JSONB],
    timeout: Duration::from_secs(5),
};
/// The retry delay after a result without valid evidence. Such a result is a connector bug, which
/// the retries make visible.
const INVALID_RESULT_RETRY_SECS: f64 = 60.0;

/// A worker's report on a step that it claimed.
#[derive(Clone, Debug, PartialEq)]
pub struct FinishedStep {
    pub step: StepId,
    pub lease: Lease,
    pub result: AttemptResult,
    /// For a step that is not done, the evidence of unverified erasures, which the next claim
    /// receives. `None` keeps the stored evidence.
    pub unverified_evidence: Option<Evidence>,
    /// The [digest](domicile_requests::workflow_file::Target::rules_digest) of the rules that the worker
    /// applied.
    pub rules_digest: Option<Arc<str>>,
}

/// The result of one attempt at a step.
#[derive(Clone, Debug, PartialEq)]
pub enum AttemptResult {
    /// The step is complete. If the evidence is empty, the step is retried instead.
    Done(FinalOutcome, Evidence),
    /// The erasure was verified, and must be probed again after the settle period.
    Settle {
        /// The settle period.
        after: Duration,
        /// The evidence of the erasure, which the next claim receives.
        erasure: Evidence,
    },
    /// The attempt failed, and the step restarts after a delay.
    Retry {
        after: Duration,
        /// A reason code of at most 64 lowercase letters, digits and `-`.
        reason: &'static str,
        /// A description that may name objects, but never contains data values. Truncated to 500
        /// characters.
        detail: String,
    },
    /// The step is returned unprocessed, for example by a worker that is shutting down. Does not
    /// count as an attempt.
    Release,
}

impl Ledger {
    /// Records the results of claimed steps in one transaction, which is replicated to the quorum
    /// on return. Returns for each result, in order, whether it was accepted. A result is ignored
    /// if its lease was lost or it was already recorded.
    ///
    /// Finishing a request's last step closes the request: its key and encrypted identifiers are
    /// deleted, and their keyed hashes are added to the table of erased identifiers
    /// (`ledger.erased`). After an error the outcome is unknown, and the call can be retried.
    pub async fn finish_steps<F: Borrow<FinishedStep>>(
        &self,
        results: &[F],
    ) -> Result<Vec<bool>, LedgerError> {
        if results.is_empty() {
            return Ok(Vec::new());
        }
        let encoded = Vec::from_iter(
            results
                .iter()
                .map(|r| StepResultParams::from_step(r.borrow())),
        );
        let rows = self
            .pool
            .query(&FINISH_STEPS_QUERY, &[&Json(encoded)])
            .await?;
        parse_flags(results.len(), &rows)
    }
}

/// A value of the SQL type `worker.step_result`.
#[derive(Debug, serde::Serialize)]
struct StepResultParams<'a> {
    request: Uuid,
    queue: i32,
    lease: Uuid,
    rules_digest: Option<&'a str>,
    status: &'static str,
    /// The delay until the step is retried or verified again.
    delay_seconds: f64,
    reason: Option<&'static str>,
    detail: Option<&'a str>,
    outcome: Option<&'static str>,
    /// For the outcome `bounded`, the time by which remaining copies of the erased data are gone.
    until: Option<String>,
    /// For the outcome `excepted`, the section of the law under which the data is retained.
    section: Option<&'a str>,
    evidence: Option<&'a Evidence>,
}

impl<'a> StepResultParams<'a> {
    fn from_step(finished: &'a FinishedStep) -> Self {
        let unverified_evidence = finished.unverified_evidence.as_ref();
        let base = |status| Self {
            request: finished.step.request,
            queue: finished.step.queue,
            lease: finished.lease.0,
            rules_digest: finished.rules_digest.as_deref(),
            status,
            delay_seconds: 0.0,
            reason: None,
            detail: None,
            outcome: None,
            until: None,
            section: None,
            evidence: unverified_evidence.filter(|e| !e.is_empty()),
        };
        match &finished.result {
            // The ledger would reject empty evidence, and with it the whole batch.
            AttemptResult::Done(_, evidence) if evidence.is_empty() => Self {
                delay_seconds: INVALID_RESULT_RETRY_SECS,
                reason: Some("no-evidence"),
                detail: Some("the connector returned no evidence; this is a bug in Domicile"),
                ..base("retry")
            },
            AttemptResult::Done(outcome, evidence) => {
                let evidence = Some(evidence);
                match outcome {
                    FinalOutcome::Absent => Self {
                        outcome: Some("absent"),
                        evidence,
                        ..base("done")
                    },
                    FinalOutcome::Bounded { until } => Self {
                        outcome: Some("bounded"),
                        until: Some(encode_time(*until)),
                        evidence,
                        ..base("done")
                    },
                    // The ledger also rejects a legal exception without a section.
                    FinalOutcome::Excepted { section } if section.is_empty() => Self {
                        delay_seconds: INVALID_RESULT_RETRY_SECS,
                        reason: Some("no-section"),
                        detail: Some(
                            "the connector reported a legal exception without citing a section of the law; this is a bug in Domicile",
                        ),
                        ..base("retry")
                    },
                    FinalOutcome::Excepted { section } => Self {
                        outcome: Some("excepted"),
                        section: Some(section),
                        evidence,
                        ..base("done")
                    },
                    FinalOutcome::Applied if finished.step.queue < 0 => Self {
                        outcome: Some("applied"),
                        evidence,
                        ..base("done")
                    },
                    FinalOutcome::Retired if finished.step.queue < 0 => Self {
                        outcome: Some("retired"),
                        evidence,
                        ..base("done")
                    },
                    // None is the outcome of an erasure by a worker. Users retire and attest steps,
                    // and `Ledger::complete_export` finishes exports.
                    FinalOutcome::Retired
                    | FinalOutcome::Exported
                    | FinalOutcome::Applied
                    | FinalOutcome::Attested => Self {
                        delay_seconds: INVALID_RESULT_RETRY_SECS,
                        reason: Some("no-erasure"),
                        ..base("retry")
                    },
                }
            }
            AttemptResult::Settle { after, erasure } => Self {
                delay_seconds: after.as_secs_f64(),
                evidence: Some(erasure),
                ..base("settle")
            },
            AttemptResult::Retry {
                after,
                reason,
                detail,
            } => Self {
                delay_seconds: after.as_secs_f64(),
                reason: Some(sanitize_reason(reason)),
                detail: Some(detail).filter(|d| !d.is_empty()).map(String::as_str),
                ..base("retry")
            },
            AttemptResult::Release => base("release"),
        }
    }
}

/// Replaces a malformed reason code with `other`. A single malformed code would make the ledger
/// reject the whole batch on every retry.
pub(super) fn sanitize_reason(reason: &'static str) -> &'static str {
    let starts_with_letter = reason.starts_with(|c: char| c.is_ascii_lowercase());
    let has_valid_chars = reason
        .bytes()
        .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
    if starts_with_letter && has_valid_chars && reason.len() <= 64 {
        reason
    } else {
        "other"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_step_without_evidence_or_legal_section() {
        let result_code = |result| {
            let step = StepId {
                request: Uuid::nil(),
                queue: 1,
            };
            let finished = FinishedStep {
                step,
                lease: Lease(Uuid::nil()),
                result,
                unverified_evidence: None,
                rules_digest: None,
            };
            StepResultParams::from_step(&finished).status
        };
        let without_evidence = AttemptResult::Done(FinalOutcome::Absent, Evidence::default());
        assert_eq!(result_code(without_evidence), "retry");
        let evidence: Evidence = serde_json::from_str(r#"{"rows": 1}"#).unwrap();
        assert_eq!(
            result_code(AttemptResult::Done(FinalOutcome::Absent, evidence.clone())),
            "done"
        );
        let without_section = AttemptResult::Done(
            FinalOutcome::Excepted {
                section: String::new(),
            },
            evidence,
        );
        assert_eq!(result_code(without_section), "retry");
    }

    #[test]
    fn replaces_malformed_reason_codes() {
        assert_eq!(sanitize_reason("still-there"), "still-there");
        for bad in ["", "Still There", "-x", "it's"] {
            assert_eq!(sanitize_reason(bad), "other");
        }
    }
}
