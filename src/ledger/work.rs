//! Worker queries that claim, renew and finish steps, publish the workflow's configuration and run
//! maintenance. Also contains the observer's count query.
//!
//! A step is never marked as done without evidence.

use std::borrow::Borrow;
use std::time::Duration;

use jiff::Timestamp;
use tokio_postgres::Row;
use tokio_postgres::types::{Json, ToSql, Type};
use uuid::Uuid;

use super::Ledger;
use super::error::LedgerError;
use super::filing::{not_understood, steps, view};
use super::pool::Call;
use super::types::{Claimed, Counts, Finished, How, Lease, Spent, StepId};
use crate::model::{Evidence, Finding, Outcome};
use crate::workflow_file::{LostKeys, Target};
use domicile_api::rights_workflow::AcceptedOmission;

const CLAIM: Call = Call {
    sql: "SELECT * FROM worker.claim($1, $2, $3, $4, $5)",
    types: &[Type::TEXT, Type::TEXT, Type::TEXT, Type::INT4, Type::FLOAT8],
    limit: Duration::from_secs(5),
};
const RENEW: Call = Call {
    sql: "SELECT worker.renew($1, $2, $3, $4)",
    types: &[
        Type::UUID_ARRAY,
        Type::INT4_ARRAY,
        Type::UUID_ARRAY,
        Type::FLOAT8,
    ],
    limit: Duration::from_secs(3),
};
const FINISH: Call = Call {
    sql: "SELECT worker.conclude($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12)",
    types: &[
        Type::UUID_ARRAY,
        Type::INT4_ARRAY,
        Type::UUID_ARRAY,
        Type::TEXT_ARRAY,
        Type::FLOAT8_ARRAY,
        Type::TEXT_ARRAY,
        Type::TEXT_ARRAY,
        Type::TEXT_ARRAY,
        Type::TIMESTAMPTZ_ARRAY,
        Type::TEXT_ARRAY,
        Type::JSONB_ARRAY,
        Type::TEXT_ARRAY,
    ],
    limit: Duration::from_secs(5),
};
const TELL: Call = Call {
    sql: "SELECT worker.tell($1, $2, $3, $4, $5)",
    types: &[Type::TEXT, Type::TEXT, Type::TEXT, Type::TEXT, Type::FLOAT8],
    limit: Duration::from_secs(3),
};
const PACE: Call = Call {
    sql: "SELECT worker.pace($1, $2, $3, $4, $5, $6)",
    types: &[
        Type::TEXT,
        Type::TEXT,
        Type::FLOAT8,
        Type::FLOAT8,
        Type::FLOAT8,
        Type::FLOAT8,
    ],
    limit: Duration::from_secs(3),
};
const ADOPT: Call = Call {
    sql: "SELECT worker.adopt($1, $2, $3, $4)",
    types: &[
        Type::INT8,
        Type::TEXT_ARRAY,
        Type::TEXT_ARRAY,
        Type::TEXT_ARRAY,
    ],
    limit: Duration::from_secs(5),
};
const ACCEPT: Call = Call {
    sql: "SELECT worker.accept($1, $2)",
    types: &[Type::INT8, Type::JSONB],
    limit: Duration::from_secs(5),
};
const REPORT: Call = Call {
    sql: "SELECT worker.survey($1, $2, $3, $4)",
    types: &[Type::TEXT, Type::TEXT, Type::TEXT, Type::JSONB],
    limit: Duration::from_secs(5),
};
const RESUME: Call = Call {
    sql: "SELECT worker.resume($1)",
    types: &[Type::INT4],
    limit: Duration::from_secs(20),
};
const HURRY: Call = Call {
    sql: "SELECT worker.hurry($1, $2)",
    types: &[Type::TEXT, Type::INT4],
    limit: Duration::from_secs(5),
};
const GIVE_UP: Call = Call {
    sql: "SELECT worker.give_up($1, $2, $3)",
    types: &[Type::DATE, Type::TIMESTAMPTZ, Type::INT4],
    limit: Duration::from_secs(20),
};
const FORGET: Call = Call {
    sql: "SELECT worker.forget($1, $2)",
    types: &[Type::INT4, Type::INT4],
    limit: Duration::from_secs(20),
};
const COUNTS: Call = Call {
    sql: "SELECT observer.census() || observer.omissions()",
    types: &[],
    limit: Duration::from_secs(20),
};

/// The maximum number of steps or requests that a bulk update changes in one transaction. The
/// backlog can have a million.
pub const CHANGED_AT_ONCE: u64 = 2_000;
/// The batch size for purging closed requests.
const FORGOTTEN_AT_ONCE: i32 = 2_000;
/// The retry delay after a result without valid evidence. Such a result is a connector bug, which
/// the retries make visible.
const UNPROVEN_AFTER: f64 = 60.0;

impl Ledger {
    /// Claims up to `limit` erasure steps of a target for a worker in `region`, earliest deadline
    /// first. Includes steps whose lease has expired.
    ///
    /// The commit does not wait for the quorum. The SQL function `ledger.claim` explains why that
    /// is safe.
    pub async fn claim(
        &self,
        target: &str,
        region: &str,
        worker: &str,
        most: u32,
        lease: Duration,
    ) -> Result<Vec<Claimed>, LedgerError> {
        let most = i32::try_from(most).unwrap_or(i32::MAX);
        self.pool
            .rows(
                &CLAIM,
                &[&target, &region, &worker, &most, &lease.as_secs_f64()],
            )
            .await?
            .iter()
            .map(claimed)
            .collect()
    }

    /// Extends leases to the given duration from now. Returns for each lease, in order, whether it
    /// is still held.
    pub async fn renew(
        &self,
        held: &[(StepId, Lease)],
        lease: Duration,
    ) -> Result<Vec<bool>, LedgerError> {
        if held.is_empty() {
            return Ok(Vec::new());
        }
        let requests: Vec<Uuid> = held.iter().map(|(step, _)| step.request).collect();
        let lanes: Vec<i32> = held.iter().map(|(step, _)| step.lane).collect();
        let leases: Vec<Uuid> = held.iter().map(|(_, lease)| lease.0).collect();
        let rows = self
            .pool
            .rows(&RENEW, &[&requests, &lanes, &leases, &lease.as_secs_f64()])
            .await?;
        counted(held.len(), &rows)
    }

    /// Records the results of claimed steps in one transaction, which is replicated to the quorum
    /// on return. Returns for each result, in order, whether it was accepted. A result is ignored
    /// if its lease was lost or it was already recorded.
    ///
    /// Finishing a request's last step closes the request: its key and encrypted identifiers are
    /// deleted, and their keyed hashes are added to `ledger.erased`. After an error the outcome is
    /// unknown, and the call can be retried.
    pub async fn finish<F: Borrow<Finished>>(
        &self,
        results: &[F],
    ) -> Result<Vec<bool>, LedgerError> {
        if results.is_empty() {
            return Ok(Vec::new());
        }
        let finished = || results.iter().map(F::borrow);
        let requests: Vec<Uuid> = finished().map(|r| r.step.request).collect();
        let lanes: Vec<i32> = finished().map(|r| r.step.lane).collect();
        let leases: Vec<Uuid> = finished().map(|r| r.lease.0).collect();
        let said: Vec<Said<'_>> = finished().map(Said::of).collect();
        let hows: Vec<&str> = said.iter().map(|s| s.how).collect();
        let seconds: Vec<f64> = said.iter().map(|s| s.seconds).collect();
        let reasons: Vec<Option<&str>> = said.iter().map(|s| s.reason).collect();
        let details: Vec<Option<&str>> = said.iter().map(|s| s.detail).collect();
        let outcomes: Vec<Option<&str>> = said.iter().map(|s| s.outcome).collect();
        let untils: Vec<Option<Timestamp>> = said.iter().map(|s| s.until).collect();
        let sections: Vec<Option<&str>> = said.iter().map(|s| s.section).collect();
        let evidences: Vec<Option<Json<&Evidence>>> =
            said.iter().map(|s| s.evidence.map(Json)).collect();
        let rules: Vec<Option<&str>> = finished().map(|r| r.rules.as_deref()).collect();
        let rows = self
            .pool
            .rows(
                &FINISH,
                &[
                    &requests, &lanes, &leases, &hows, &seconds, &reasons, &details, &outcomes,
                    &untils, &sections, &evidences, &rules,
                ],
            )
            .await?;
        counted(results.len(), &rows)
    }

    /// Reports a failure (reason code and detail) of a whole target, as observed from `region`. The
    /// target's steps show the failure until `ttl` expires. `None` reports that the target is
    /// healthy.
    pub async fn tell(
        &self,
        target: &str,
        region: &str,
        trouble: Option<(&'static str, &str)>,
        lasts: Duration,
    ) -> Result<(), LedgerError> {
        let reason = trouble.map(|(reason, _)| fit(reason));
        let words = trouble.map(|(_, words)| words);
        let of: [&(dyn ToSql + Sync); 5] =
            [&target, &region, &reason, &words, &lasts.as_secs_f64()];
        self.pool.rows(&TELL, &of).await?;
        Ok(())
    }

    /// Reports the timing of a target's batches in `region` since the last report.
    pub async fn pace(&self, target: &str, region: &str, spent: Spent) -> Result<(), LedgerError> {
        let of: [&(dyn ToSql + Sync); 6] = [
            &target,
            &region,
            &spent.time,
            &spent.weight,
            &spent.longest,
            &spent.fresh,
        ];
        self.pool.rows(&PACE, &of).await?;
        Ok(())
    }

    /// Publishes the workflow's targets as of `revision`. A revision older than the ledger's is
    /// ignored, unless no worker has published the ledger's revision for five minutes.
    ///
    /// Open requests get steps for new targets, and for targets with changed rules, when they are
    /// approved or are about to close.
    pub async fn adopt(&self, revision: i64, targets: &[Target]) -> Result<(), LedgerError> {
        let (names, regions) = steps(targets);
        let rules: Vec<String> = targets.iter().map(Target::rules).collect();
        self.pool
            .rows(&ADOPT, &[&revision, &names, &regions, &rules])
            .await?;
        Ok(())
    }

    /// Publishes the workflow's accepted omissions as of `revision`. Ignored if the ledger has a
    /// different revision.
    pub async fn accept(
        &self,
        revision: i64,
        omissions: &[AcceptedOmission],
    ) -> Result<(), LedgerError> {
        self.pool
            .rows(&ACCEPT, &[&revision, &Json(omissions)])
            .await?;
        Ok(())
    }

    /// Replaces the findings that workers in `region` have reported for a target. `rules_digest` is
    /// the [digest](Target::rules_digest) of the inspected rules, or `None` if the worker knows no
    /// revision of the workflow.
    ///
    /// Returns false, and stores nothing, if the ledger has a different digest for the target.
    pub async fn report(
        &self,
        target: &str,
        region: &str,
        rules: Option<&str>,
        findings: &[Finding],
    ) -> Result<bool, LedgerError> {
        let of: [&(dyn ToSql + Sync); 4] = [&target, &region, &rules, &Json(findings)];
        let rows = self.pool.rows(&REPORT, &of).await?;
        Ok(rows.first().ok_or_else(not_understood)?.try_get(0)?)
    }

    /// Resumes up to [`UPDATE_BATCH_SIZE`] held requests, once all omissions are covered or
    /// accepted. Returns their number. Call it again until that is 0.
    pub async fn resume(&self) -> Result<u64, LedgerError> {
        self.number(&RESUME, &[&at_once()]).await
    }

    /// Makes up to [`UPDATE_BATCH_SIZE`] failed steps of a target due immediately, because the
    /// cause may have been fixed. Returns their number. Call it again if the batch was full.
    pub async fn hurry(&self, target: &str) -> Result<u64, LedgerError> {
        self.number(&HURRY, &[&target, &at_once()]).await
    }

    /// Closes one batch of open requests that were submitted before an administrator accepted the
    /// loss of their keys. Returns their number. Call it again until that is 0.
    pub async fn give_up(&self, lost: &LostKeys) -> Result<u64, LedgerError> {
        let of: [&(dyn ToSql + Sync); 3] = [&lost.day, &lost.accepted_at, &at_once()];
        self.number(&GIVE_UP, &of).await
    }

    /// Deletes one batch of requests that closed more than `months` months ago, and returns their
    /// number. Call it again until that is 0. The hashes in `ledger.erased` are kept.
    ///
    /// Fails with `DR003` if `months` is 0.
    pub async fn forget_old(&self, months: u32) -> Result<u64, LedgerError> {
        let months = i32::try_from(months).unwrap_or(i32::MAX);
        self.number(&FORGET, &[&months, &FORGOTTEN_AT_ONCE]).await
    }

    pub(super) async fn number(
        &self,
        call: &Call,
        of: &[&(dyn ToSql + Sync)],
    ) -> Result<u64, LedgerError> {
        let rows = self.pool.rows(call, of).await?;
        let number: i32 = match rows.first() {
            Some(row) => row.try_get(0)?,
            None => 0,
        };
        u64::try_from(number).map_err(|_| not_understood())
    }

    /// Returns counts of the open requests and their steps. Requires the observer's privileges.
    pub async fn counts(&self) -> Result<Counts, LedgerError> {
        let rows = self.pool.rows(&COUNTS, &[]).await?;
        let row = rows.first().ok_or_else(not_understood)?;
        view(row.try_get(0)?)
    }
}

pub(super) fn at_once() -> i32 {
    i32::try_from(CHANGED_AT_ONCE).unwrap_or(i32::MAX)
}

/// A step result, encoded as arguments for `worker.conclude`.
struct Said<'a> {
    how: &'static str,
    seconds: f64,
    reason: Option<&'static str>,
    detail: Option<&'a str>,
    outcome: Option<&'static str>,
    until: Option<Timestamp>,
    section: Option<&'a str>,
    evidence: Option<&'a Evidence>,
}

impl<'a> Said<'a> {
    fn of(finished: &'a Finished) -> Self {
        let erased = finished.erased.as_ref();
        let only = |how| Self {
            how,
            seconds: 0.0,
            reason: None,
            detail: None,
            outcome: None,
            until: None,
            section: None,
            evidence: erased.filter(|e| !e.0.is_empty()),
        };
        match &finished.how {
            // The ledger would reject empty evidence, and with it the whole batch.
            How::Done(_, evidence) if evidence.0.is_empty() => Self {
                seconds: UNPROVEN_AFTER,
                reason: Some("no-evidence"),
                detail: Some("the connector returned no evidence; this is a bug in Domicile"),
                ..only("retry")
            },
            How::Done(outcome, evidence) => {
                let evidence = Some(evidence);
                match outcome {
                    Outcome::Absent => Self {
                        outcome: Some("absent"),
                        evidence,
                        ..only("done")
                    },
                    Outcome::Bounded { until } => Self {
                        outcome: Some("bounded"),
                        until: Some(*until),
                        evidence,
                        ..only("done")
                    },
                    // The ledger also rejects a legal exception without a section.
                    Outcome::Excepted { section } if section.is_empty() => Self {
                        seconds: UNPROVEN_AFTER,
                        reason: Some("no-section"),
                        detail: Some(
                            "the connector reported a legal exception without citing a section of the law; this is a bug in Domicile",
                        ),
                        ..only("retry")
                    },
                    Outcome::Excepted { section } => Self {
                        outcome: Some("excepted"),
                        section: Some(section),
                        evidence,
                        ..only("done")
                    },
                    // Neither is the outcome of an erasure. Users retire steps through the gateway,
                    // and `Ledger::complete_export` finishes exports.
                    Outcome::Retired | Outcome::Exported => Self {
                        seconds: UNPROVEN_AFTER,
                        reason: Some("no-erasure"),
                        ..only("retry")
                    },
                }
            }
            How::Settle { after, erasure } => Self {
                seconds: after.as_secs_f64(),
                evidence: Some(erasure),
                ..only("settle")
            },
            How::Retry {
                after,
                reason,
                detail,
            } => Self {
                seconds: after.as_secs_f64(),
                reason: Some(fit(reason)),
                detail: Some(detail).filter(|d| !d.is_empty()).map(String::as_str),
                ..only("retry")
            },
            How::Release => only("release"),
        }
    }
}

/// Replaces a malformed reason code with `other`. A single malformed code would make the ledger
/// reject the whole batch on every retry.
fn fit(reason: &'static str) -> &'static str {
    let letters = reason.starts_with(|c: char| c.is_ascii_lowercase());
    let word = reason
        .bytes()
        .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
    if letters && word && reason.len() <= 64 {
        reason
    } else {
        "other"
    }
}

pub(super) fn claimed(row: &Row) -> Result<Claimed, LedgerError> {
    let number = |column: &str| -> Result<u32, LedgerError> {
        let n: i32 = row.try_get(column)?;
        u32::try_from(n).map_err(|_| not_understood())
    };
    Ok(Claimed {
        step: StepId {
            request: row.try_get("request")?,
            lane: row.try_get("lane")?,
        },
        lease: Lease(row.try_get("lease")?),
        leased_until: row.try_get("until")?,
        kind: view(serde_json::Value::String(row.try_get("kind")?))?,
        received_at: row.try_get("received_at")?,
        filed_at: row.try_get("filed_at")?,
        deadline: row.try_get("deadline")?,
        attempts: number("attempts")?,
        failures: number("failures")?,
        settling: row.try_get("settling")?,
        erasure: match row.try_get("erasure")? {
            Some(erasure) => view(erasure)?,
            None => None,
        },
        key_epoch: row.try_get("epoch")?,
        wrapped_key: row.try_get("wrapped_key")?,
        sealed: row.try_get("sealed")?,
    })
}

fn counted(results: usize, rows: &[Row]) -> Result<Vec<bool>, LedgerError> {
    let counted: Vec<bool> = match rows.first() {
        Some(row) => row.try_get(0)?,
        None => Vec::new(),
    };
    if counted.len() == results {
        Ok(counted)
    } else {
        Err(not_understood())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Evidence;

    #[test]
    fn nothing_is_done_without_evidence_or_section() {
        let said = |how| {
            let step = StepId {
                request: Uuid::nil(),
                lane: 1,
            };
            let finished = Finished {
                step,
                lease: Lease(Uuid::nil()),
                how,
                erased: None,
                rules: None,
            };
            Said::of(&finished).how
        };
        let none = How::Done(Outcome::Absent, Evidence::default());
        assert_eq!(said(none), "retry");
        let mut some = Evidence::default();
        some.0.insert("rows".to_owned(), 1.into());
        assert_eq!(said(How::Done(Outcome::Absent, some.clone())), "done");
        let nowhere = How::Done(
            Outcome::Excepted {
                section: String::new(),
            },
            some,
        );
        assert_eq!(said(nowhere), "retry");
    }

    #[test]
    fn a_reason_is_a_word() {
        assert_eq!(fit("still-there"), "still-there");
        for bad in ["", "Still There", "-x", "it's"] {
            assert_eq!(fit(bad), "other");
        }
    }
}
