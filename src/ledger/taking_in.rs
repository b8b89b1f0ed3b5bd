//! Submits batches of requests to the ledger, from the gateway or the desk.
//!
//! This module only encodes the batch. `functions/gateway.sql` detects duplicates and conflicts.

use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::Date;
use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use super::Ledger;
use super::error::LedgerError;
use super::filing::{steps, word};
use super::pool::Call;
use super::types::{Filed, SealedFiling};
use crate::workflow_file::Target;

/// The maximum number of submissions in one call.
pub const MOST_FILINGS: usize = 1_000;
const LIMIT: Duration = Duration::from_secs(5);

/// Lists the parameter types of a submit query: the arrays of [`SubmissionColumns`], the targets
/// and their regions, and any extra types.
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
            $(Type::$more),*
        ]
    };
}

const AT_GATEWAY: Call = Call {
    sql: "SELECT number, how, request FROM gateway.take_in($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, \
          $15, $16, $17, $18, $19, $20)",
    types: types!(),
    limit: LIMIT,
};
const AT_GATEWAY_AUDITED: Call = Call {
    sql: "SELECT number, how, request FROM gateway.take_in_audited($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, \
          $15, $16, $17, $18, $19, $20, $21, $22)",
    types: types!(TEXT, UUID_ARRAY),
    limit: LIMIT,
};
const AT_DESK: Call = Call {
    sql: "SELECT number, how, request FROM desk.take_in($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, \
          $15, $16, $17, $18, $19, $20, $21)",
    types: types!(TEXT),
    limit: LIMIT,
};

impl Ledger {
    /// Submits requests in one transaction, each with a step for every target. On return, they are
    /// replicated to the quorum. Returns one result per submission, in order.
    ///
    /// After an error, retry with the same submissions: those that were stored after all return
    /// [`SubmitResult::Duplicate`]. Fails with `DR001` if `targets` is empty.
    pub async fn file(
        &self,
        filings: &[SealedFiling],
        targets: &[Target],
    ) -> Result<Vec<Filed>, LedgerError> {
        self.take_in(&AT_GATEWAY, filings, targets, &[]).await
    }

    /// Like [`Self::submit`], with an audit entry in the name of `actor` for each new request.
    /// `actor` can later approve only the requests in `self_approvable`.
    pub async fn file_audited(
        &self,
        filings: &[SealedFiling],
        targets: &[Target],
        who: &str,
        self_approvable: &[Uuid],
    ) -> Result<Vec<Filed>, LedgerError> {
        self.take_in(
            &AT_GATEWAY_AUDITED,
            filings,
            targets,
            &[&who, &self_approvable],
        )
        .await
    }

    /// Like [`Self::submit`], for the desk's role. Writes an audit entry in the name of `actor` for
    /// each new request.
    pub async fn file_at_desk(
        &self,
        filings: &[SealedFiling],
        targets: &[Target],
        who: &str,
    ) -> Result<Vec<Filed>, LedgerError> {
        self.take_in(&AT_DESK, filings, targets, &[&who]).await
    }

    async fn take_in(
        &self,
        call: &Call,
        filings: &[SealedFiling],
        targets: &[Target],
        extra_params: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Filed>, LedgerError> {
        if filings.is_empty() {
            return Ok(Vec::new());
        }
        if filings.len() > MOST_FILINGS {
            return Err(LedgerError::Refused("DR004".to_owned()));
        }
        let columns = Columns::of(filings);
        let (names, regions) = steps(targets);
        let mut of: Vec<&(dyn ToSql + Sync)> = vec![
            &columns.ids,
            &columns.kinds,
            &columns.regimes,
            &columns.channels,
            &columns.approvals,
            &columns.received,
            &columns.acknowledge,
            &columns.answer,
            &columns.subjects,
            &columns.idempotencies,
            &columns.contents,
            &columns.epochs,
            &columns.wrapped_keys,
            &columns.sealeds,
            &columns.names,
            &columns.hashes,
            &columns.reviews,
            &columns.messages,
            &names,
            &regions,
        ];
        of.extend(extra_params);
        let rows = self.pool.rows(call, &of).await?;
        answers(filings.len(), &rows)
    }
}

/// A batch of submissions with one array per column, so that the number of statement parameters
/// does not depend on the batch size.
struct Columns<'a> {
    ids: Vec<Uuid>,
    kinds: Vec<String>,
    regimes: Vec<String>,
    channels: Vec<String>,
    approvals: Vec<bool>,
    received: Vec<Timestamp>,
    acknowledge: Vec<Option<Timestamp>>,
    answer: Vec<Timestamp>,
    subjects: Vec<&'a [u8]>,
    idempotencies: Vec<Option<&'a [u8]>>,
    contents: Vec<&'a [u8]>,
    epochs: Vec<Date>,
    wrapped_keys: Vec<&'a [u8]>,
    sealeds: Vec<&'a [u8]>,
    names: Vec<String>,
    hashes: Vec<Vec<u8>>,
    reviews: Vec<bool>,
    messages: Vec<Option<&'a [u8]>>,
}

impl<'a> Columns<'a> {
    fn of(filings: &'a [SealedFiling]) -> Self {
        let each = filings.iter();
        Self {
            ids: each.clone().map(|f| f.id).collect(),
            kinds: each.clone().map(|f| word(&f.kind)).collect(),
            regimes: each
                .clone()
                .map(|f| f.regimes.iter().map(word).collect::<Vec<_>>().join(","))
                .collect(),
            channels: each.clone().map(|f| word(&f.channel)).collect(),
            approvals: each.clone().map(|f| f.needs_approval).collect(),
            received: each.clone().map(|f| f.received_at).collect(),
            acknowledge: each.clone().map(|f| f.acknowledge_by).collect(),
            answer: each.clone().map(|f| f.answer_by).collect(),
            subjects: each.clone().map(|f| &f.subject[..]).collect(),
            idempotencies: each
                .clone()
                .map(|f| f.idempotency.as_ref().map(|i| &i[..]))
                .collect(),
            contents: each.clone().map(|f| &f.content[..]).collect(),
            epochs: each.clone().map(|f| f.key_epoch).collect(),
            wrapped_keys: each.clone().map(|f| &f.wrapped_key[..]).collect(),
            sealeds: each.clone().map(|f| &f.sealed[..]).collect(),
            names: each
                .clone()
                .map(|f| {
                    let names: Vec<&str> = f.hashes.iter().map(|(name, _)| name.as_str()).collect();
                    names.join(",")
                })
                .collect(),
            reviews: each.clone().map(|f| f.reviewed).collect(),
            messages: each.clone().map(|f| f.message.as_deref()).collect(),
            hashes: each
                .map(|f| {
                    let hashes = f.hashes.iter().flat_map(|(_, hash)| *hash);
                    hashes.chain(f.mentions.iter().flatten().copied()).collect()
                })
                .collect(),
        }
    }
}

fn answers(filings: usize, rows: &[Row]) -> Result<Vec<Filed>, LedgerError> {
    let mut answers = vec![None; filings];
    for row in rows {
        let (number, how, id): (i32, &str, Uuid) =
            (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?);
        let slot = usize::try_from(number)
            .ok()
            .and_then(|n| n.checked_sub(1))
            .and_then(|n| answers.get_mut(n));
        if let Some(slot) = slot {
            *slot = match how {
                "new" => Some(Filed::New),
                "same" => Some(Filed::Same(id)),
                "conflict" => Some(Filed::Conflict(id)),
                _ => None,
            };
        }
    }
    // A result is missing if the conflicting row has since disappeared. The caller must retry.
    answers
        .into_iter()
        .collect::<Option<_>>()
        .ok_or(LedgerError::Unavailable(
            "the submission conflicted with a concurrent transaction",
        ))
}
