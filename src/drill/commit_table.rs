//! Creates and reads the table into which a failover drill's load generator inserts one numbered
//! row per commit. Reading it back after the failover reveals lost and duplicated commits.
//!
//! The table deliberately has no unique key: a duplicate row must be detected, not rejected.

use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use futures::StreamExt as _;
use tokio::time::timeout;

use domicile_shared::postgres::{Session, redact_error};

use crate::bitset::BitSet;

/// Name of the table, in the temporary database of one run of the drill.
pub const COMMIT_TABLE: &str = "commits";
/// Timeout for a statement, and for each row of a result.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Exceeds every commit number that a client can reach at 2,000 commits per second for an hour.
const COMMIT_NUMBER_LIMIT: u64 = 10_000_000;

/// The contents of the table.
#[derive(Debug, Default)]
pub struct CommittedRows {
    /// All commit numbers.
    pub numbers: BitSet,
    /// The numbers that occur more than once.
    pub duplicates: BitSet,
}

/// Creates the table if it does not exist, and returns whether it is empty.
pub async fn create_if_missing(session: &Session) -> anyhow::Result<bool> {
    let is_empty = async {
        let sql = format!("create table if not exists {COMMIT_TABLE} (number bigint not null)");
        session.client.batch_execute(&sql).await?;
        let sql = format!("select not exists (select from {COMMIT_TABLE})");
        session.client.query_one(&sql, &[]).await?.try_get(0)
    };
    let is_empty = timeout(QUERY_TIMEOUT, is_empty)
        .await
        .context("timed out after 10 s creating the drill table");
    is_empty?.map_err(|e| anyhow!(redact_error(&e)))
}

/// Reads the whole table. Fails if it contains a row that the client cannot have written.
pub async fn read_all(session: &Session) -> anyhow::Result<CommittedRows> {
    let sql = format!("copy {COMMIT_TABLE} to stdout");
    let lines = timeout(QUERY_TIMEOUT, session.client.copy_out(&sql)).await;
    let lines = lines.context("timed out after 10 s querying the drill table")?;
    let mut lines = std::pin::pin!(lines.map_err(|e| anyhow!(redact_error(&e)))?);
    let mut rows = CommittedRows::default();
    while let Some(line) = timeout(QUERY_TIMEOUT, lines.next())
        .await
        .context("timed out after 10 s waiting for the next row of the drill table")?
    {
        // PostgreSQL sends each row in a separate `CopyData` message.
        let line = line.map_err(|e| anyhow!(redact_error(&e)))?;
        let number = std::str::from_utf8(&line).unwrap_or_default().trim_end();
        let number = number
            .parse()
            .context("the drill table contains a row that is not a number")?;
        ensure!(
            number < COMMIT_NUMBER_LIMIT,
            "the drill table contains a row that the drill client did not write"
        );
        if !rows.numbers.insert(number) {
            rows.duplicates.insert(number);
        }
    }
    Ok(rows)
}
