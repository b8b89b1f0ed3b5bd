//! Runs a long statement that removes erased rows from the data files, such as `VACUUM`, and
//! cancels it if it blocks another session.
//!
//! PostgreSQL does this only for autovacuum. Behind a manual `VACUUM`, an `ALTER TABLE` could wait
//! for hours, and all other sessions would queue behind it. The cleanup statement is canceled
//! within seconds. Statements of other sessions are never canceled.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::Client;

use super::connect;
use crate::postgres::session::{PostgresSocket, redact_error};

/// Interval between checks for blocked sessions.
const BLOCKING_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Cancels the statement of backend `$1` if it has blocked another session for 200 ms. The
/// threshold ignores the cleanup's own exclusive lock requests, which time out after 100 ms.
const CANCEL_IF_BLOCKING_SQL: &str = "SELECT pg_cancel_backend($1) FROM pg_locks l WHERE NOT l.granted \
    AND l.waitstart < now() - interval '200 ms' AND $1 = ANY (pg_blocking_pids(l.pid)) LIMIT 1";

pub struct StatementOutcome {
    pub result: Result<(), tokio_postgres::Error>,
    /// Whether the statement was canceled because it blocked another session.
    pub yielded: bool,
}

/// Runs `sql`, and cancels it if it blocks another session.
///
/// # Errors
/// Fails if the check for blocked sessions fails. The caller must then close the connection to end
/// the statement.
pub async fn run_yielding(
    client: &Client,
    socket: &PostgresSocket,
    sql: &str,
) -> anyhow::Result<StatementOutcome> {
    let row = client.query_one("SELECT pg_backend_pid()", &[]).await;
    let pid: i32 = row.map_err(|e| redact_error(&e))?.try_get(0)?;
    let mut statement = pin!(client.batch_execute(sql));
    let mut yielded = false;
    // Most statements finish before the first check is needed.
    if let Ok(result) = timeout(BLOCKING_CHECK_INTERVAL, &mut statement).await {
        return Ok(StatementOutcome { result, yielded });
    }
    let monitor = connect(socket, "postgres").await?;
    loop {
        // Await the cancel request, so that it cannot hit the next statement instead.
        let canceled = monitor
            .client
            .query_opt(CANCEL_IF_BLOCKING_SQL, &[&pid])
            .await;
        yielded |= canceled.map_err(|e| redact_error(&e))?.is_some();
        if let Ok(result) = timeout(BLOCKING_CHECK_INTERVAL, &mut statement).await {
            return Ok(StatementOutcome { result, yielded });
        }
    }
}
