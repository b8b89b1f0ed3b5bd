//! Runs the workers' bulk updates of requests and steps, one batch in each transaction.

use std::time::Duration;

use tokio_postgres::types::{ToSql, Type};

use super::Ledger;
use super::error::LedgerError;
use super::json::decode_error;
use super::pool::Query;
use domicile_requests::workflow_file::LostKeys;

const RESUME_HELD_QUERY: Query = Query {
    sql: "SELECT worker.resume_blocked_requests($1)",
    types: &[Type::INT4],
    timeout: Duration::from_secs(20),
};
const RETRY_FAILED_QUERY: Query = Query {
    sql: "SELECT worker.retry_failed_steps($1, $2)",
    types: &[Type::TEXT, Type::INT4],
    timeout: Duration::from_secs(5),
};
const CLOSE_UNREADABLE_QUERY: Query = Query {
    sql: "SELECT worker.close_unreadable_requests($1, $2, $3)",
    types: &[Type::DATE, Type::TIMESTAMPTZ, Type::INT4],
    timeout: Duration::from_secs(20),
};
const BACKFILL_QUERY: Query = Query {
    sql: "SELECT worker.backfill_outcome_keys($1)",
    ..RESUME_HELD_QUERY
};
const PURGE_QUERY: Query = Query {
    sql: "SELECT worker.purge_closed_requests($1, $2)",
    types: &[Type::INT4, Type::INT4],
    timeout: Duration::from_secs(20),
};

/// The maximum number of steps or requests that a bulk update changes in one transaction. The
/// backlog can have a million.
pub const UPDATE_BATCH_SIZE: u64 = 2_000;
/// The batch size for purging closed requests.
const PURGE_BATCH_SIZE: i32 = 2_000;

impl Ledger {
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

    /// Prepares one batch of the requests that earlier releases closed for the yearly reports, and
    /// returns their number. Call it again until that is 0.
    pub async fn backfill_outcome_keys(&self) -> Result<u64, LedgerError> {
        self.query_count(&BACKFILL_QUERY, &[&update_batch_size()])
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
}

pub(super) fn update_batch_size() -> i32 {
    i32::try_from(UPDATE_BATCH_SIZE).unwrap_or(i32::MAX)
}
