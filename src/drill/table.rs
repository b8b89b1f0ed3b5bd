//! Creates and reads the drill table, which has one row per commit.
//!
//! The table deliberately has no unique key: a duplicate row must be detected, not rejected.

use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use futures::StreamExt as _;
use tokio::time::timeout;

use domicile_shared::postgres::{Session, redact_error};

use crate::numbers::NumberSet;

/// Name of the table in the run's own database.
pub const TABLE: &str = "commits";
/// Timeout for a statement, and for each row of a result.
const ANSWER: Duration = Duration::from_secs(10);
/// Exceeds every commit number that a client can reach at 2,000 commits per second for an hour.
const NUMBERS: u64 = 10_000_000;

/// The contents of the table.
#[derive(Debug, Default)]
pub struct Rows {
    /// All commit numbers.
    pub numbers: NumberSet,
    /// The numbers that occur more than once.
    pub doubled: NumberSet,
}

/// Creates the table if it does not exist, and returns whether it is empty.
pub async fn make(session: &Session) -> anyhow::Result<bool> {
    let made = async {
        let sql = format!("create table if not exists {TABLE} (number bigint not null)");
        session.client.batch_execute(&sql).await?;
        let sql = format!("select not exists (select from {TABLE})");
        session.client.query_one(&sql, &[]).await?.try_get(0)
    };
    let made = timeout(ANSWER, made)
        .await
        .context("timed out after 10 s creating the drill table");
    made?.map_err(|e| anyhow!(redact_error(&e)))
}

/// Reads the whole table. Fails if it contains a row that the client cannot have written.
pub async fn read(session: &Session) -> anyhow::Result<Rows> {
    let sql = format!("copy {TABLE} to stdout");
    let lines = timeout(ANSWER, session.client.copy_out(&sql)).await;
    let lines = lines.context("timed out after 10 s querying the drill table")?;
    let mut lines = std::pin::pin!(lines.map_err(|e| anyhow!(redact_error(&e)))?);
    let mut rows = Rows::default();
    while let Some(line) = timeout(ANSWER, lines.next())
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
            number < NUMBERS,
            "the drill table contains a row that the drill client did not write"
        );
        if !rows.numbers.insert(number) {
            rows.doubled.insert(number);
        }
    }
    Ok(rows)
}
