//! Claims steps for a worker, and renews their leases. A lease is an exclusive, time-limited claim.

use std::fmt;
use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::Date;
use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use super::Ledger;
use super::error::LedgerError;
use super::json::{decode_error, decode_json, parse_variant};
use super::pool::Query;
use domicile_api::rights_targets::OptOutPurpose;
use domicile_requests::evidence::Evidence;
use domicile_requests::model::PrivacyRequestKind;
use domicile_requests::operations::Operation;

/// The subquery runs at most once, after the claim has locked the legal holds.
const CLAIM_QUERY: Query = Query {
    sql: "SELECT *, CASE WHEN $3 = 'erase' THEN (SELECT worker.held_subjects_digest($1)) END AS holds \
          FROM worker.claim_steps($1, $2, $3, $4, $5, $6, $7, $8)",
    types: &[
        Type::TEXT,
        Type::TEXT,
        Type::TEXT,
        Type::TEXT,
        Type::INT4,
        Type::FLOAT8,
        Type::TEXT,
        Type::TEXT,
    ],
    timeout: Duration::from_secs(5),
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

/// The parameters of [`Ledger::claim_steps`].
#[derive(Clone, Copy, Debug)]
pub struct Claim<'a> {
    pub operation: Operation,
    pub target: &'a str,
    pub region: &'a str,
    pub worker: &'a str,
    pub limit: u32,
    pub lease_duration: Duration,
    /// The digest of the worker's rules for the target. The ledger checks it only for erasures.
    pub rules_digest: Option<&'a str>,
    /// For erasures at a SQL or MongoDB target, the digests of the single rules. The ledger adds them
    /// to the evidence of an attempt whose result is lost.
    pub rule_set: Option<&'a str>,
}

#[derive(Debug)]
pub struct ClaimedBatch {
    pub steps: Vec<ClaimedStep>,
    /// For erasures, a digest of [`Ledger::held_subjects`] as of the claim, if there are any.
    pub holds_digest: Option<String>,
}

/// The primary key of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StepId {
    pub request: Uuid,
    /// The ID of the work queue (`ledger.queue`) for the target and its regions. Positive only for
    /// erasures.
    pub queue: i32,
}

/// A worker's lease token for a step. Each claim gets a random token, so that two claims of one
/// step always differ, even if a failover lost the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease(pub Uuid);

/// A step that a worker has claimed.
#[derive(Clone, PartialEq, Eq)]
pub struct ClaimedStep {
    pub step: StepId,
    pub lease: Lease,
    /// When the lease expires, by the ledger's clock.
    pub leased_until: Timestamp,
    pub kind: PrivacyRequestKind,
    pub received_at: Timestamp,
    /// When the request was submitted, by the ledger's clock.
    pub submitted_at: Timestamp,
    /// The legal deadline.
    pub deadline: Timestamp,
    /// The number of claims, including this one.
    pub attempts: u32,
    /// The number of earlier failures, including expired leases.
    pub failures: u32,
    /// Whether the erasure was verified once, and this claim is for the second probe.
    pub settling: bool,
    /// The evidence of erasures under earlier claims, which are not yet finally verified.
    pub prior_evidence: Option<Evidence>,
    /// With `wrapped_key` and `ciphertext`, the input for
    /// [`Keyring::decrypt_identifiers`](crate::encryption::Keyring::decrypt_identifiers).
    pub key_epoch: Date,
    pub wrapped_key: Vec<u8>,
    /// The encrypted identifiers.
    pub ciphertext: Vec<u8>,
    /// The purposes of an opt-out.
    pub purposes: Vec<OptOutPurpose>,
    /// The encrypted values of a correction.
    pub correction: Option<Vec<u8>>,
}

impl fmt::Debug for ClaimedStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClaimedStep")
            .field("step", &self.step)
            .field("lease", &self.lease)
            .field("deadline", &self.deadline)
            .field("attempts", &self.attempts)
            .field("settling", &self.settling)
            .finish_non_exhaustive()
    }
}

impl Ledger {
    /// Claims steps, earliest deadline first. Includes steps whose lease has expired.
    ///
    /// The commit does not wait for the quorum. The SQL function `worker.claim_steps` explains why that
    /// is safe.
    pub async fn claim_steps(&self, claim: Claim<'_>) -> Result<ClaimedBatch, LedgerError> {
        let params: [&(dyn ToSql + Sync); 8] = [
            &claim.target,
            &claim.region,
            &claim.operation.as_str(),
            &claim.worker,
            &i32::try_from(claim.limit).unwrap_or(i32::MAX),
            &claim.lease_duration.as_secs_f64(),
            &claim.rules_digest,
            &claim.rule_set,
        ];
        let rows = self.pool.query(&CLAIM_QUERY, &params).await?;
        let steps = rows.iter().map(parse_claimed_step);
        Ok(ClaimedBatch {
            steps: steps.collect::<Result<_, _>>()?,
            holds_digest: rows.first().map_or(Ok(None), |row| row.try_get("holds"))?,
        })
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
}

fn parse_claimed_step(row: &Row) -> Result<ClaimedStep, LedgerError> {
    let count = |column: &str| -> Result<u32, LedgerError> {
        let n: i32 = row.try_get(column)?;
        u32::try_from(n).map_err(|_| decode_error())
    };
    let purposes: Option<Vec<String>> = row.try_get("purposes")?;
    let purposes = purposes.into_iter().flatten().map(parse_variant);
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
        purposes: purposes.collect::<Result<_, _>>()?,
        correction: row.try_get("correction")?,
    })
}

/// Decodes a result that is one boolean array, with an element for each of `expected_len` inputs.
pub(super) fn parse_flags(expected_len: usize, rows: &[Row]) -> Result<Vec<bool>, LedgerError> {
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
