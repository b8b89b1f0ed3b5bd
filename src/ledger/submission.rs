//! Stores batches of new, already encrypted privacy requests in the ledger database, for the API
//! gateway and the desk. Each request gets one step for every target system.
//!
//! This module only encodes the batch. `functions/submission.sql` detects duplicates and conflicts.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::Date;
use serde_json::{Value, json};
use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use super::Ledger;
use super::error::LedgerError;
use super::json::{encode_bytea, encode_time};
use super::key_pins::KeyFingerprint;
use super::pool::Query;
use super::types::KeyedHash;
use domicile_api::rights_workflow::Regime;
use domicile_requests::model::{Channel, PrivacyRequestKind};
use domicile_requests::operations::TargetCapabilities;
use domicile_requests::workflow_file::Target;

/// The maximum number of submissions in one call.
pub const MAX_SUBMISSIONS_PER_BATCH: usize = 1_000;
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Builds the query for the function in `$schema`.
macro_rules! submit_query {
    ($schema:literal) => {
        Query {
            sql: concat!(
                "SELECT number, result, request FROM ",
                $schema,
                ".submit_requests( \
                     ARRAY(SELECT jsonb_populate_recordset(NULL::shared.submission, $1)), \
                     ARRAY(SELECT jsonb_populate_recordset(NULL::shared.target, $2)), $3) \
                 WHERE shared.require_pinned_keys($4) AND (SELECT staff.use_hash_key(($4)[1]))"
            ),
            types: &[Type::JSONB, Type::JSONB, Type::TEXT, Type::BYTEA_ARRAY],
            timeout: SUBMIT_TIMEOUT,
        }
    };
}
const GATEWAY_SUBMIT_QUERY: Query = submit_query!("gateway");
const DESK_SUBMIT_QUERY: Query = submit_query!("desk");

/// A submission as the ledger stores it, with computed deadlines and encrypted identifiers. Created
/// by [`Keyring::encrypt_submission`](crate::encryption::Keyring::encrypt_submission).
#[derive(Clone, PartialEq, Eq)]
pub struct EncryptedSubmission {
    /// A UUIDv7.
    pub id: Uuid,
    pub kind: PrivacyRequestKind,
    /// The applicable laws.
    pub regimes: Vec<Regime>,
    pub channel: Channel,
    /// The time of receipt, from which the deadlines are computed.
    pub received_at: Timestamp,
    /// Whether a user must approve the request before it is executed.
    pub needs_approval: bool,
    /// The deadline for acknowledging receipt, if a law sets one.
    pub acknowledge_by: Option<Timestamp>,
    /// The legal response deadline.
    pub answer_by: Timestamp,
    /// Keyed hash of all identifiers in canonical form, which a repetition has too.
    pub subject_hash: KeyedHash,
    /// The hashes by which a deletion finds the access requests of its data subject.
    pub subject_keys: BTreeSet<Vec<u8>>,
    /// Whether an equal open request may answer the submission. This reveals that request's ID.
    pub may_repeat: bool,
    /// Limits [`Self::may_repeat`] to the requests of the same [`Self::submitter`].
    pub repeats_only_own: bool,
    /// The caller, who may read the request. Defaults to the user in the audit entry.
    pub submitter: Option<Arc<str>>,
    /// Keyed hash of the idempotency key.
    pub idempotency_hash: Option<KeyedHash>,
    /// Keyed hash of the request's content, which distinguishes a duplicate from a conflict.
    pub content_hash: KeyedHash,
    /// The fingerprints of the hash key and of the day's key.
    pub key_fingerprints: [KeyFingerprint; 2],
    /// The day whose key wraps the request key.
    pub key_epoch: Date,
    /// The wrapped request key.
    pub wrapped_key: Vec<u8>,
    /// The encrypted identifiers.
    pub ciphertext: Vec<u8>,
    /// The data subject's encrypted message.
    pub message: Option<Vec<u8>>,
    /// Whether the request goes to review if no target has a match.
    pub review_if_no_match: bool,
    /// The name and keyed hash of each identifier value.
    pub hashes: Vec<(String, KeyedHash)>,
    /// For each identifier value, the first 16 bytes of the keyed hash of its normalized form. The
    /// desk searches by these.
    pub search_hashes: Vec<[u8; 16]>,
    /// The same for any [folded](domicile_requests::identifier_variants::fold) forms, for legal holds.
    pub folded_hashes: Vec<[u8; 16]>,
    /// The serialized [options](domicile_requests::model::SubmissionOptions).
    pub options: serde_json::Map<String, Value>,
}

impl fmt::Debug for EncryptedSubmission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncryptedSubmission({})", self.id)
    }
}

/// The result of one submission. In every case, the underlying data is replicated to the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubmitResult {
    /// The request was stored.
    Created,
    /// The request with this ID has the same idempotency key or ID, and the same content, or is an
    /// open request that the submission [repeats](EncryptedSubmission::may_repeat). A retry after a
    /// lost response gets this result with its own ID.
    Duplicate(Uuid),
    /// The request with this ID has the same idempotency key or ID, but different content. Nothing
    /// was stored.
    Conflict(Uuid),
}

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
        self.submit_batch(&GATEWAY_SUBMIT_QUERY, submissions, targets, None, &[])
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
            &GATEWAY_SUBMIT_QUERY,
            submissions,
            targets,
            Some(actor),
            self_approvable,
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
        self.submit_batch(&DESK_SUBMIT_QUERY, submissions, targets, Some(actor), &[])
            .await
    }

    async fn submit_batch(
        &self,
        query: &Query,
        submissions: &[EncryptedSubmission],
        targets: &[Target],
        actor: Option<&str>,
        self_approvable: &[Uuid],
    ) -> Result<Vec<SubmitResult>, LedgerError> {
        if submissions.is_empty() {
            return Ok(Vec::new());
        }
        if submissions.len() > MAX_SUBMISSIONS_PER_BATCH {
            return Err(LedgerError::Rejected("DR004".to_owned()));
        }
        let batch = Value::from_iter(
            submissions
                .iter()
                .map(|s| encode_submission(s, self_approvable)),
        );
        let targets = Value::from_iter(targets.iter().map(encode_target));
        let fingerprints = submissions.iter().flat_map(|s| &s.key_fingerprints);
        let fingerprints: BTreeSet<&[u8]> = fingerprints.map(|f| &f[..]).collect();
        // The query registers the first element as the hash key.
        let hash_key = submissions.last().and_then(|s| s.key_fingerprints.first());
        let fingerprints = Vec::from_iter(hash_key.map(|f| &f[..]).into_iter().chain(fingerprints));
        let params: [&(dyn ToSql + Sync); 4] = [&batch, &targets, &actor, &fingerprints];
        let rows = self.pool.query(query, &params).await?;
        parse_results(submissions.len(), &rows)
    }
}

/// Encodes a value of the SQL type `shared.submission`.
fn encode_submission(s: &EncryptedSubmission, self_approvable: &[Uuid]) -> Value {
    let mut value = json!({
        "id": s.id,
        "kind": s.kind,
        "regimes": s.regimes,
        "channel": s.channel,
        "needs_approval": s.needs_approval.then_some(true),
        "self_approvable": (self_approvable.contains(&s.id) || s.options.contains_key("selfApproval")).then_some(true),
        "review_if_no_match": s.review_if_no_match,
        "received_at": encode_time(s.received_at),
        "acknowledge_by": s.acknowledge_by.map(encode_time),
        "answer_by": encode_time(s.answer_by),
        "subject_hash": encode_bytea(s.subject_hash),
        "subject_keys": s.subject_keys.iter().map(encode_bytea).collect::<Vec<_>>(),
        "may_repeat": s.may_repeat.then_some(true),
        "repeats_only_own": s.repeats_only_own.then_some(true),
        "submitter": s.submitter.as_deref(),
        "idempotency_hash": s.idempotency_hash.map(encode_bytea),
        "content_hash": encode_bytea(s.content_hash),
        "key_epoch": s.key_epoch,
        "wrapped_key": encode_bytea(&s.wrapped_key),
        "ciphertext": encode_bytea(&s.ciphertext),
        "message": s.message.as_ref().map(encode_bytea),
        "names": Vec::from_iter(s.hashes.iter().map(|(name, _)| name)),
        "exact_hashes": encode_bytea(Vec::from_iter(s.hashes.iter().flat_map(|(_, hash)| *hash))),
        "search_hashes": Vec::from_iter(s.search_hashes.iter().map(encode_bytea)),
        "folded_hashes": Vec::from_iter(s.folded_hashes.iter().map(encode_bytea)),
        "options": (!s.options.is_empty()).then_some(&s.options),
    });
    // The ledger treats these values as it does missing fields, which it need not parse.
    if let Value::Object(fields) = &mut value {
        fields
            .retain(|_, field| !field.is_null() && field.as_array().is_none_or(|a| !a.is_empty()));
    }
    value
}

/// Encodes a value of the SQL type `shared.target`.
fn encode_target(target: &Target) -> Value {
    let supported = TargetCapabilities::new(target, None);
    json!({"name": target.name, "regions": BTreeSet::from_iter(&target.regions), "operations": supported.operations, "purposes": supported.purposes})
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
