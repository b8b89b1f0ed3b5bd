//! Stores batches of new, already encrypted privacy requests in the ledger database, for the API
//! gateway and the desk (web console). Each request gets one step, or unit of work, for every
//! target system.
//!
//! This module only encodes the batch. `functions/gateway.sql` detects duplicates and conflicts.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::Date;
use tokio_postgres::Row;
use tokio_postgres::types::{Json, ToSql, Type};
use uuid::Uuid;

use super::Ledger;
use super::error::LedgerError;
use super::json::variant_name;
use super::pool::Query;
use super::requests::target_params;
use super::types::{EncryptedSubmission, SubmitResult};
use domicile_requests::operations::TargetCapabilities;
use domicile_requests::workflow_file::Target;

/// The maximum number of submissions in one call.
pub const MAX_SUBMISSIONS_PER_BATCH: usize = 1_000;
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Lists the parameter types of a submit query: the arrays of [`SubmissionColumns`], the targets
/// and their regions, the keys' fingerprints, the capabilities, the options, and any extra types.
macro_rules! types {
    ($($more:ident),*) => {
        &[
            Type::UUID_ARRAY,
            Type::TEXT_ARRAY,
            Type::TEXT_ARRAY,
            Type::TEXT_ARRAY,
            Type::BOOL_ARRAY,
            Type::TIMESTAMPTZ_ARRAY,
            Type::TIMESTAMPTZ_ARRAY,
            Type::TIMESTAMPTZ_ARRAY,
            Type::BYTEA_ARRAY,
            Type::BYTEA_ARRAY,
            Type::BYTEA_ARRAY,
            Type::DATE_ARRAY,
            Type::BYTEA_ARRAY,
            Type::BYTEA_ARRAY,
            Type::TEXT_ARRAY,
            Type::BYTEA_ARRAY,
            Type::BOOL_ARRAY,
            Type::BYTEA_ARRAY,
            Type::TEXT_ARRAY,
            Type::TEXT_ARRAY,
            Type::BYTEA_ARRAY,
            Type::JSONB,
            Type::JSONB_ARRAY,
            $(Type::$more),*
        ]
    };
}

/// `submit` stores a batch. In each result row, `number` is the submission's position (from 1),
/// `how` is `new`, `same` (a duplicate) or `conflict`, and `request` is the stored request's ID.
const GATEWAY_SUBMIT_QUERY: Query = Query {
    sql: "SELECT number, how, request FROM gateway.submit($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, \
          $15, $16, $17, $18, $19, $20, $22, $23, NULL, NULL) WHERE shared.require_pinned_keys($21) AND (SELECT staff.use_hash_key(($21)[1]))",
    types: types!(),
    timeout: SUBMIT_TIMEOUT,
};
const AUDITED_SUBMIT_QUERY: Query = Query {
    sql: "SELECT number, how, request FROM gateway.submit($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, \
          $15, $16, $17, $18, $19, $20, $22, $23, $24, $25) WHERE shared.require_pinned_keys($21) AND (SELECT staff.use_hash_key(($21)[1]))",
    types: types!(TEXT, UUID_ARRAY),
    timeout: SUBMIT_TIMEOUT,
};
const DESK_SUBMIT_QUERY: Query = Query {
    sql: "SELECT number, how, request FROM desk.submit($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, \
          $15, $16, $17, $18, $19, $20, $22, $23, $24) WHERE shared.require_pinned_keys($21) AND (SELECT staff.use_hash_key(($21)[1]))",
    types: types!(TEXT),
    timeout: SUBMIT_TIMEOUT,
};

impl Ledger {
    /// Submits requests in one transaction, each with a step for every target. On return, they are
    /// replicated to the quorum. Returns one result per submission, in order.
    ///
    /// After an error, retry with the same submissions: any that the failed call did store return
    /// [`SubmitResult::Duplicate`]. A request needs at least one target, so the ledger rejects
    /// empty `targets` (SQLSTATE `DR001`).
    pub async fn submit(
        &self,
        submissions: &[EncryptedSubmission],
        targets: &[Target],
    ) -> Result<Vec<SubmitResult>, LedgerError> {
        self.submit_batch(&GATEWAY_SUBMIT_QUERY, submissions, targets, &[])
            .await
    }

    /// Submits requests in one transaction, and writes an audit entry in the name of `actor` for
    /// each new one. See [`Self::submit`] for results and retries. `actor` can later approve only
    /// the requests in `self_approvable`.
    pub async fn submit_audited(
        &self,
        submissions: &[EncryptedSubmission],
        targets: &[Target],
        actor: &str,
        self_approvable: &[Uuid],
    ) -> Result<Vec<SubmitResult>, LedgerError> {
        self.submit_batch(
            &AUDITED_SUBMIT_QUERY,
            submissions,
            targets,
            &[&actor, &self_approvable],
        )
        .await
    }

    /// Submits requests in one transaction with the desk's database role, and writes an audit entry
    /// in the name of `actor` for each new one. See [`Self::submit`] for results and retries.
    pub async fn submit_from_desk(
        &self,
        submissions: &[EncryptedSubmission],
        targets: &[Target],
        actor: &str,
    ) -> Result<Vec<SubmitResult>, LedgerError> {
        self.submit_batch(&DESK_SUBMIT_QUERY, submissions, targets, &[&actor])
            .await
    }

    async fn submit_batch(
        &self,
        query: &Query,
        submissions: &[EncryptedSubmission],
        targets: &[Target],
        extra_params: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<SubmitResult>, LedgerError> {
        if submissions.is_empty() {
            return Ok(Vec::new());
        }
        if submissions.len() > MAX_SUBMISSIONS_PER_BATCH {
            return Err(LedgerError::Rejected("DR004".to_owned()));
        }
        let columns = SubmissionColumns::from_submissions(submissions);
        let (names, regions) = target_params(targets);
        let fingerprints = submissions.iter().flat_map(|s| &s.key_fingerprints);
        let fingerprints: BTreeSet<&[u8]> = fingerprints.map(|f| &f[..]).collect();
        // The query registers the first element as the hash key.
        let hash_key = submissions.last().and_then(|s| s.key_fingerprints.first());
        let fingerprints = Vec::from_iter(hash_key.map(|f| &f[..]).into_iter().chain(fingerprints));
        // The ledger takes a faster path if both of these are null.
        let capabilities = TargetCapabilities::by_name(targets, None);
        let is_basic = capabilities.values().all(TargetCapabilities::is_basic);
        let capabilities = (!is_basic).then_some(Json(capabilities));
        let has_options = submissions.iter().any(|s| !s.options.is_empty());
        let options: Option<Vec<_>> =
            has_options.then(|| submissions.iter().map(|s| Json(&s.options)).collect());
        let mut params: Vec<&(dyn ToSql + Sync)> = vec![
            &columns.ids,
            &columns.kinds,
            &columns.regimes,
            &columns.channels,
            &columns.needs_approval,
            &columns.received_at,
            &columns.acknowledge_by,
            &columns.answer_by,
            &columns.subject_hashes,
            &columns.idempotency_hashes,
            &columns.content_hashes,
            &columns.epochs,
            &columns.wrapped_keys,
            &columns.ciphertexts,
            &columns.names,
            &columns.hashes,
            &columns.review_if_no_match,
            &columns.messages,
            &names,
            &regions,
            &fingerprints,
            &capabilities,
            &options,
        ];
        params.extend(extra_params);
        let rows = self.pool.query(query, &params).await?;
        parse_results(submissions.len(), &rows)
    }
}

/// A batch of submissions with one array per column, so that the number of statement parameters
/// does not depend on the batch size.
struct SubmissionColumns<'a> {
    ids: Vec<Uuid>,
    kinds: Vec<String>,
    regimes: Vec<String>,
    channels: Vec<String>,
    needs_approval: Vec<bool>,
    received_at: Vec<Timestamp>,
    acknowledge_by: Vec<Option<Timestamp>>,
    answer_by: Vec<Timestamp>,
    subject_hashes: Vec<&'a [u8]>,
    idempotency_hashes: Vec<Option<&'a [u8]>>,
    content_hashes: Vec<&'a [u8]>,
    epochs: Vec<Date>,
    wrapped_keys: Vec<&'a [u8]>,
    ciphertexts: Vec<&'a [u8]>,
    /// For each submission, the comma-separated name of each identifier value.
    names: Vec<String>,
    /// For each submission, its identifiers' keyed hashes and then their search hashes,
    /// concatenated.
    hashes: Vec<Vec<u8>>,
    review_if_no_match: Vec<bool>,
    messages: Vec<Option<&'a [u8]>>,
}

impl<'a> SubmissionColumns<'a> {
    fn from_submissions(submissions: &'a [EncryptedSubmission]) -> Self {
        let iter = submissions.iter();
        Self {
            ids: iter.clone().map(|f| f.id).collect(),
            kinds: iter.clone().map(|f| variant_name(&f.kind)).collect(),
            regimes: iter
                .clone()
                .map(|f| {
                    f.regimes
                        .iter()
                        .map(variant_name)
                        .collect::<Vec<_>>()
                        .join(",")
                })
                .collect(),
            channels: iter.clone().map(|f| variant_name(&f.channel)).collect(),
            needs_approval: iter.clone().map(|f| f.needs_approval).collect(),
            received_at: iter.clone().map(|f| f.received_at).collect(),
            acknowledge_by: iter.clone().map(|f| f.acknowledge_by).collect(),
            answer_by: iter.clone().map(|f| f.answer_by).collect(),
            subject_hashes: iter.clone().map(|f| &f.subject_hash[..]).collect(),
            idempotency_hashes: iter
                .clone()
                .map(|f| f.idempotency_hash.as_ref().map(|i| &i[..]))
                .collect(),
            content_hashes: iter.clone().map(|f| &f.content_hash[..]).collect(),
            epochs: iter.clone().map(|f| f.key_epoch).collect(),
            wrapped_keys: iter.clone().map(|f| &f.wrapped_key[..]).collect(),
            ciphertexts: iter.clone().map(|f| &f.ciphertext[..]).collect(),
            names: iter
                .clone()
                .map(|f| {
                    let names: Vec<&str> = f.hashes.iter().map(|(name, _)| name.as_str()).collect();
                    names.join(",")
                })
                .collect(),
            review_if_no_match: iter.clone().map(|f| f.review_if_no_match).collect(),
            messages: iter.clone().map(|f| f.message.as_deref()).collect(),
            hashes: iter
                .map(|f| {
                    let hashes = f.hashes.iter().flat_map(|(_, hash)| *hash);
                    hashes
                        .chain(f.search_hashes.iter().flatten().copied())
                        .collect()
                })
                .collect(),
        }
    }
}

/// Decodes the rows into one result for each of the `count` submissions, in order.
fn parse_results(count: usize, rows: &[Row]) -> Result<Vec<SubmitResult>, LedgerError> {
    let mut results = vec![None; count];
    for row in rows {
        let (number, code, id): (i32, &str, Uuid) =
            (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?);
        let slot = usize::try_from(number)
            .ok()
            .and_then(|n| n.checked_sub(1))
            .and_then(|n| results.get_mut(n));
        if let Some(slot) = slot {
            *slot = match code {
                "new" => Some(SubmitResult::Created),
                "same" => Some(SubmitResult::Duplicate(id)),
                "conflict" => Some(SubmitResult::Conflict(id)),
                _ => None,
            };
        }
    }
    // A result is missing if the conflicting row has since disappeared. The caller must retry.
    results
        .into_iter()
        .collect::<Option<_>>()
        .ok_or(LedgerError::Unavailable(
            "the submission conflicted with a concurrent transaction",
        ))
}
