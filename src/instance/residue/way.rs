//! Runs a long cleanup statement, and cancels it if it blocks another session.
//!
//! PostgreSQL does this only for autovacuum. Behind a manual `VACUUM`, an `ALTER TABLE` could wait
//! for hours, and all other sessions would queue behind it. The cleanup statement is canceled
//! within seconds. Statements of other sessions are never canceled.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::Client;

use super::connect;
use crate::postgres::session::without_words;
use crate::workflows::PostgresSocket;

/// Interval between checks for blocked sessions.
const EVERY: Duration = Duration::from_secs(1);

/// Cancels the statement of backend `$1` if it has blocked another session for 200 ms. The
/// threshold ignores the cleanup's own exclusive lock requests, which time out after 100 ms.
const GIVE_WAY: &str = "SELECT pg_cancel_backend($1) FROM pg_locks l WHERE NOT l.granted \
    AND l.waitstart < now() - interval '200 ms' AND $1 = ANY (pg_blocking_pids(l.pid)) LIMIT 1";

pub struct EndedStatement {
    pub done: Result<(), tokio_postgres::Error>,
    /// Whether the statement was canceled because it blocked another session.
    pub gave_way: bool,
}

/// Runs `sql`, and cancels it if it blocks another session.
///
/// # Errors
/// Fails if the check for blocked sessions fails. The caller must then close the connection to end
/// the statement.
pub async fn run_beside(
    client: &Client,
    socket: &PostgresSocket,
    sql: &str,
) -> anyhow::Result<EndedStatement> {
    let row = client.query_one("SELECT pg_backend_pid()", &[]).await;
    let process: i32 = row.map_err(|e| without_words(&e))?.try_get(0)?;
    let mut work = pin!(client.batch_execute(sql));
    let mut gave_way = false;
    // Most statements finish before the first check is needed.
    if let Ok(done) = timeout(EVERY, &mut work).await {
        return Ok(EndedStatement { done, gave_way });
    }
    let watch = connect(socket, "postgres").await?;
    loop {
        // Await the cancel request, so that it cannot hit the next statement instead.
        let ended = watch.client.query_opt(GIVE_WAY, &[&process]).await;
        gave_way |= ended.map_err(|e| without_words(&e))?.is_some();
        if let Ok(done) = timeout(EVERY, &mut work).await {
            return Ok(EndedStatement { done, gave_way });
        }
    }
}
