//! Runs the workers' queries on the ledger (the database of privacy requests): claiming steps,
//! renewing their leases, recording their results, publishing the workflow's configuration, and
//! maintenance. Also contains the query for request counts.
//!
//! A step is the work for one request at one target (a system that holds personal data), and a
//! lease is a worker's time-limited claim on a step. A target's rules select a data subject's data
//! in it. A finding is a problem with those rules, such as an omission (data that no rule covers).
//!
//! A step is never marked as done without evidence (the record of what was erased and verified).

use std::borrow::Borrow;
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use tokio_postgres::Row;
use tokio_postgres::types::{Json, ToSql, Type};
use uuid::Uuid;

use super::Ledger;
use super::error::LedgerError;
use super::json::{decode_error, decode_json, encode_time, parse_variant};
use super::pool::Query;
use super::requests::target_params;
use super::types::{
    AttemptResult, BatchStats, ClaimedStep, FinishedStep, Lease, LedgerCounts, StepId,
};
use domicile_api::rights_workflow::AcceptedOmission;
use domicile_requests::evidence::Evidence;
use domicile_requests::model::{FinalOutcome, Finding};
use domicile_requests::operations::TargetCapabilities;
use domicile_requests::workflow_file::{LostKeys, Target};

const CLAIM_QUERY: Query = Query {
    sql: "SELECT *, (SELECT worker.held_subjects_digest($1)) AS holds FROM worker.claim_steps($1, $2, 'erase', $3, $4, $5, $6)",
    types: &[
        Type::TEXT,
        Type::TEXT,
        Type::TEXT,
        Type::INT4,
        Type::FLOAT8,
        Type::TEXT,
    ],
    timeout: Duration::from_secs(5),
};
/// The timeout allows for a change of the system, which updates the open requests.
const REPORT_SYSTEM_QUERY: Query = Query {
    sql: "SELECT worker.report_system($1, $2, $3, $4)",
    types: &[Type::TEXT, Type::TEXT, Type::TEXT, Type::BOOL],
    timeout: Duration::from_secs(50),
};
const RENEW_LEASES_QUERY: Query = Query {
    sql: "SELECT worker.renew($1, $2, $3, $4)",
    types: &[
        Type::UUID_ARRAY,
        Type::INT4_ARRAY,
        Type::UUID_ARRAY,
        Type::FLOAT8,
    ],
    timeout: Duration::from_secs(3),
};
/// Records the results of a batch of steps.
const FINISH_STEPS_QUERY: Query = Query {
    sql: "SELECT worker.finish_steps(ARRAY(SELECT jsonb_populate_recordset(NULL::worker.step_result, $1)))",
    types: &[Type::JSONB],
    timeout: Duration::from_secs(5),
};
/// Records or clears a failure of a whole target.
const TARGET_HEALTH_QUERY: Query = Query {
    sql: "SELECT worker.report_target_health($1, $2, $3, $4, $5)",
    types: &[Type::TEXT, Type::TEXT, Type::TEXT, Type::TEXT, Type::FLOAT8],
    timeout: Duration::from_secs(3),
};
/// Records how long steps take.
const BATCH_STATS_QUERY: Query = Query {
    sql: "SELECT worker.report_batch_stats($1, $2, $3, $4, $5, $6)",
    types: &[
        Type::TEXT,
        Type::TEXT,
        Type::FLOAT8,
        Type::FLOAT8,
        Type::FLOAT8,
        Type::FLOAT8,
    ],
    timeout: Duration::from_secs(3),
};
/// Stores the workflow's list of targets.
const PUBLISH_TARGETS_QUERY: Query = Query {
    sql: "SELECT worker.publish_operations($1, $5) FROM worker.publish_targets($1, $2, $3, $4)",
    types: &[
        Type::INT8,
        Type::TEXT_ARRAY,
        Type::TEXT_ARRAY,
        Type::TEXT_ARRAY,
        Type::JSONB,
    ],
    timeout: Duration::from_secs(5),
};
const PUBLISH_ACCEPTANCES_QUERY: Query = Query {
    sql: "SELECT worker.publish_acceptances($1, $2)",
    types: &[Type::INT8, Type::JSONB],
    timeout: Duration::from_secs(5),
};
/// Stores the findings for a target.
const REPORT_FINDINGS_QUERY: Query = Query {
    sql: "SELECT worker.report_findings($1, $2, $3, $4)",
    types: &[Type::TEXT, Type::TEXT, Type::TEXT, Type::JSONB],
    timeout: Duration::from_secs(5),
};
const RESUME_HELD_QUERY: Query = Query {
    sql: "SELECT worker.resume_blocked_requests($1)",
    types: &[Type::INT4],
    timeout: Duration::from_secs(20),
};
/// Makes failed steps due immediately.
const RETRY_FAILED_QUERY: Query = Query {
    sql: "SELECT worker.retry_failed_steps($1, $2)",
    types: &[Type::TEXT, Type::INT4],
    timeout: Duration::from_secs(5),
};
/// Closes requests whose encryption key is lost.
const CLOSE_UNREADABLE_QUERY: Query = Query {
    sql: "SELECT worker.close_unreadable_requests($1, $2, $3)",
    types: &[Type::DATE, Type::TIMESTAMPTZ, Type::INT4],
    timeout: Duration::from_secs(20),
};
/// Deletes closed requests after their retention period.
const PURGE_QUERY: Query = Query {
    sql: "SELECT worker.purge_closed_requests($1, $2)",
    types: &[Type::INT4, Type::INT4],
    timeout: Duration::from_secs(20),
};
/// Counts requests and steps, and merges in the data on omissions. `observer` is the schema of the
/// operator's role.
const COUNTS_QUERY: Query = Query {
    sql: "SELECT observer.census() || observer.omissions()",
    types: &[],
    timeout: Duration::from_secs(20),
};

/// The maximum number of steps or requests that a bulk update changes in one transaction. The
/// backlog can have a million.
pub const UPDATE_BATCH_SIZE: u64 = 2_000;
/// The batch size for purging closed requests.
const PURGE_BATCH_SIZE: i32 = 2_000;
/// The retry delay after a result without valid evidence. Such a result is a connector bug, which
/// the retries make visible.
const INVALID_RESULT_RETRY_SECS: f64 = 60.0;

impl Ledger {
    /// Claims up to `limit` erasure steps of a target for a worker in `region`, earliest deadline
    /// first. Includes steps whose lease has expired.
    ///
    /// The commit does not wait for the quorum. The SQL function `worker.claim_steps` explains why that
    /// is safe.
    pub async fn claim_erasures(
        &self,
        target: &str,
        region: &str,
        worker: &str,
        limit: u32,
        lease_duration: Duration,
    ) -> Result<Vec<ClaimedStep>, LedgerError> {
        let claim = self.claim_erasures_with((target, None), region, worker, limit, lease_duration);
        Ok(claim.await?.0)
    }

    /// Like [`Self::claim_erasures`], for a worker with this digest of the target's rules. Also returns
    /// a digest of [`Self::held_subjects`] as of the claim, or `None` if there are none.
    pub async fn claim_erasures_with(
        &self,
        (target, rules_digest): (&str, Option<&str>),
        region: &str,
        worker: &str,
        limit: u32,
        lease_duration: Duration,
    ) -> Result<(Vec<ClaimedStep>, Option<String>), LedgerError> {
        let (limit, seconds) = (
            i32::try_from(limit).unwrap_or(i32::MAX),
            lease_duration.as_secs_f64(),
        );
        let params: [&(dyn ToSql + Sync); 6] =
            [&target, &region, &worker, &limit, &seconds, &rules_digest];
        let rows = self.pool.query(&CLAIM_QUERY, &params).await?;
        let holds = rows.first().map_or(Ok(None), |row| row.try_get("holds"))?;
        Ok((
            rows.iter()
                .map(parse_claimed_step)
                .collect::<Result<_, _>>()?,
            holds,
        ))
    }

    /// Records which system the workers with one `source` of credentials reach under a target's name, and whether it
    /// resolves identities. The ledger receives only a hash of `identity`.
    pub async fn report_system(
        &self,
        target: &str,
        source: &str,
        identity: &str,
        resolves: bool,
    ) -> Result<(), LedgerError> {
        let digest = hex::encode(Sha256::digest(identity));
        self.pool
            .query(
                &REPORT_SYSTEM_QUERY,
                &[&target, &source, &digest, &resolves],
            )
            .await?;
        Ok(())
    }

    /// Extends leases to the given duration from now. Returns for each lease, in order, whether it
    /// is still held.
    pub async fn renew_leases(
        &self,
        held: &[(StepId, Lease)],
        lease: Duration,
    ) -> Result<Vec<bool>, LedgerError> {
        if held.is_empty() {
            return Ok(Vec::new());
        }
        let requests: Vec<Uuid> = held.iter().map(|(step, _)| step.request).collect();
        let queues: Vec<i32> = held.iter().map(|(step, _)| step.queue).collect();
        let leases: Vec<Uuid> = held.iter().map(|(_, lease)| lease.0).collect();
        let rows = self
            .pool
            .query(
                &RENEW_LEASES_QUERY,
                &[&requests, &queues, &leases, &lease.as_secs_f64()],
            )
            .await?;
        parse_flags(held.len(), &rows)
    }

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

    /// Reports a failure (reason code and detail) of a whole target, as observed from `region`. The
    /// target's steps show the failure until `ttl` expires. `None` reports that the target is
    /// healthy.
    pub async fn report_target_health(
        &self,
        target: &str,
        region: &str,
        failure: Option<(&'static str, &str)>,
        ttl: Duration,
    ) -> Result<(), LedgerError> {
        let reason = failure.map(|(reason, _)| sanitize_reason(reason));
        let detail = failure.map(|(_, detail)| detail);
        let params: [&(dyn ToSql + Sync); 5] =
            [&target, &region, &reason, &detail, &ttl.as_secs_f64()];
        self.pool.query(&TARGET_HEALTH_QUERY, &params).await?;
        Ok(())
    }

    /// Reports the timing of a target's batches in `region` since the last report.
    pub async fn report_batch_stats(
        &self,
        target: &str,
        region: &str,
        stats: BatchStats,
    ) -> Result<(), LedgerError> {
        let params: [&(dyn ToSql + Sync); 6] = [
            &target,
            &region,
            &stats.time,
            &stats.weight,
            &stats.longest,
            &stats.fresh,
        ];
        self.pool.query(&BATCH_STATS_QUERY, &params).await?;
        Ok(())
    }

    /// Publishes the workflow's targets as of `revision`.
    ///
    /// The ledger ignores the call if it has stored a newer revision, and a worker has published
    /// that revision within the last five minutes. The time limit lets revisions go back after the
    /// Kubernetes API server is restored from a backup.
    ///
    /// Open requests get steps for new targets, and for targets with changed rules, when they are
    /// approved or are about to close.
    pub async fn publish_targets(
        &self,
        revision: i64,
        targets: &[Target],
    ) -> Result<(), LedgerError> {
        self.publish_targets_with(revision, targets, None).await
    }

    /// Like [`Self::publish_targets`], for a workflow that may resolve identities at a target.
    pub async fn publish_targets_with(
        &self,
        revision: i64,
        targets: &[Target],
        resolve_target: Option<&str>,
    ) -> Result<(), LedgerError> {
        let capabilities = Json(TargetCapabilities::by_name(targets, resolve_target));
        let (names, regions) = target_params(targets);
        let rules_digests: Vec<String> = targets.iter().map(Target::rules_digest).collect();
        self.pool
            .query(
                &PUBLISH_TARGETS_QUERY,
                &[&revision, &names, &regions, &rules_digests, &capabilities],
            )
            .await?;
        Ok(())
    }

    /// Publishes the workflow's accepted omissions as of `revision`. Ignored if the ledger has a
    /// different revision.
    pub async fn publish_accepted_omissions(
        &self,
        revision: i64,
        omissions: &[AcceptedOmission],
    ) -> Result<(), LedgerError> {
        self.pool
            .query(&PUBLISH_ACCEPTANCES_QUERY, &[&revision, &Json(omissions)])
            .await?;
        Ok(())
    }

    /// Replaces the findings that workers in `region` have reported for a target. `rules_digest` is
    /// the [digest](Target::rules_digest) of the inspected rules, or `None` if the worker knows no
    /// revision of the workflow.
    ///
    /// Returns false, and stores nothing, if the ledger has a different digest for the target.
    pub async fn report_findings(
        &self,
        target: &str,
        region: &str,
        rules_digest: Option<&str>,
        findings: &[Finding],
    ) -> Result<bool, LedgerError> {
        let params: [&(dyn ToSql + Sync); 4] = [&target, &region, &rules_digest, &Json(findings)];
        let rows = self.pool.query(&REPORT_FINDINGS_QUERY, &params).await?;
        Ok(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }

    /// Resumes up to [`UPDATE_BATCH_SIZE`] requests that omissions kept from closing, once all
    /// omissions are covered or accepted. Returns their number. Call it again until that is 0.
    pub async fn resume_held_requests(&self) -> Result<u64, LedgerError> {
        self.query_count(&RESUME_HELD_QUERY, &[&update_batch_size()])
            .await
    }

    /// Makes up to [`UPDATE_BATCH_SIZE`] failed steps of a target due immediately, because the
    /// cause may have been fixed. Returns their number. Call it again if the batch was full.
    pub async fn retry_failed_steps(&self, target: &str) -> Result<u64, LedgerError> {
        self.query_count(&RETRY_FAILED_QUERY, &[&target, &update_batch_size()])
            .await
    }

    /// Closes one batch of open requests that were submitted before an administrator accepted the
    /// loss of their keys. Returns their number. Call it again until that is 0.
    pub async fn close_unreadable_requests(&self, lost: &LostKeys) -> Result<u64, LedgerError> {
        let params: [&(dyn ToSql + Sync); 3] = [&lost.day, &lost.accepted_at, &update_batch_size()];
        self.query_count(&CLOSE_UNREADABLE_QUERY, &params).await
    }

    /// Deletes one batch of requests that closed more than `months` months ago, and returns their
    /// number. Call it again until that is 0. The keyed hashes of erased identifiers (the table
    /// `ledger.erased`) are kept.
    ///
    /// The retention period must be at least one month, so the ledger rejects a `months` of 0
    /// (SQLSTATE `DR003`).
    pub async fn purge_closed_requests(&self, months: u32) -> Result<u64, LedgerError> {
        let months = i32::try_from(months).unwrap_or(i32::MAX);
        self.query_count(&PURGE_QUERY, &[&months, &PURGE_BATCH_SIZE])
            .await
    }

    pub(super) async fn query_count(
        &self,
        query: &Query,
        params: &[&(dyn ToSql + Sync)],
    ) -> Result<u64, LedgerError> {
        let rows = self.pool.query(query, params).await?;
        let count: i32 = match rows.first() {
            Some(row) => row.try_get(0)?,
            None => 0,
        };
        u64::try_from(count).map_err(|_| decode_error())
    }

    /// Returns counts of the open requests and their steps. Requires the observer's privileges.
    pub async fn counts(&self) -> Result<LedgerCounts, LedgerError> {
        let rows = self.pool.query(&COUNTS_QUERY, &[]).await?;
        let row = rows.first().ok_or_else(decode_error)?;
        decode_json(row.try_get(0)?)
    }
}

pub(super) fn update_batch_size() -> i32 {
    i32::try_from(UPDATE_BATCH_SIZE).unwrap_or(i32::MAX)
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
fn sanitize_reason(reason: &'static str) -> &'static str {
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

pub(super) fn parse_claimed_step(row: &Row) -> Result<ClaimedStep, LedgerError> {
    let count = |column: &str| -> Result<u32, LedgerError> {
        let n: i32 = row.try_get(column)?;
        u32::try_from(n).map_err(|_| decode_error())
    };
    Ok(ClaimedStep {
        step: StepId {
            request: row.try_get("request")?,
            queue: row.try_get("queue")?,
        },
        lease: Lease(row.try_get("lease")?),
        leased_until: row.try_get("until")?,
        kind: parse_variant(row.try_get("kind")?)?,
        received_at: row.try_get("received_at")?,
        submitted_at: row.try_get("submitted_at")?,
        deadline: row.try_get("deadline")?,
        attempts: count("attempts")?,
        failures: count("failures")?,
        settling: row.try_get("settling")?,
        prior_evidence: match row.try_get("erasure")? {
            Some(erasure) => decode_json(erasure)?,
            None => None,
        },
        key_epoch: row.try_get("epoch")?,
        wrapped_key: row.try_get("wrapped_key")?,
        ciphertext: row.try_get("ciphertext")?,
    })
}

/// Decodes a result that is one boolean array, with an element for each of `expected_len` inputs.
fn parse_flags(expected_len: usize, rows: &[Row]) -> Result<Vec<bool>, LedgerError> {
    let flags: Vec<bool> = match rows.first() {
        Some(row) => row.try_get(0)?,
        None => Vec::new(),
    };
    if flags.len() == expected_len {
        Ok(flags)
    } else {
        Err(decode_error())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_requests::evidence::Evidence;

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
