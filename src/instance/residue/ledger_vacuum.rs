//! Periodically vacuums the ledgers on the primary, so that deleted personal data and keys do not
//! linger as dead rows.
//!
//! When a request closes, the ledger deletes its encrypted personal data. A day's encryption key is
//! deleted with that day's last request. Autovacuum starts only after thousands of dead rows, which
//! can take years in a small ledger, so this module vacuums within hours. It never rewrites a
//! table, which would block requests, and is throttled like the ledger's autovacuum.

use tracing::warn;

use super::yielding::run_yielding;
use crate::postgres::session::{LocalConnection, PostgresSocket, redact_error};
use crate::workflows::DesiredAccess;
use domicile_api::names::rights::database;

/// Number of poll intervals (30 seconds each by default) between two vacuum runs.
pub const VACUUM_EVERY_POLLS: u32 = 480;

/// The same vacuum cost limits as on the ledger's tables, so that requests take priority.
const SESSION_OPTIONS: &str =
    "-c client_connection_check_interval=1s -c vacuum_cost_delay=10ms -c vacuum_cost_limit=200";

const LIST_VACUUM_COMMANDS_SQL: &str = "SELECT format('VACUUM (INDEX_CLEANUP ON) %I.%I', schemaname, relname) FROM pg_stat_user_tables \
    WHERE n_dead_tup > 0 ORDER BY n_dead_tup";

/// Vacuums the tables with dead rows in every ledger. Failures are logged, and retried in the next
/// run.
pub async fn vacuum_all(desired: DesiredAccess, socket: PostgresSocket) {
    for workflow in desired.workflows.iter().filter(|w| w.ledger) {
        if let Err(e) = vacuum_database(&socket, &database(&workflow.workflow)).await {
            let workflow = &workflow.workflow;
            warn!(
                workflow,
                error = format!("{e:#}"),
                "failed to vacuum the workflow's ledger database; retrying"
            );
        }
    }
}

async fn vacuum_database(socket: &PostgresSocket, database: &str) -> anyhow::Result<()> {
    let connection = LocalConnection::connect(
        &socket.run_dir,
        socket.port,
        database,
        SESSION_OPTIONS,
        super::CONNECT_TIMEOUT,
    )
    .await?;
    let commands = connection.client.query(LIST_VACUUM_COMMANDS_SQL, &[]).await;
    for row in commands.map_err(|e| redact_error(&e))? {
        let sql: String = row.try_get(0)?;
        let outcome = run_yielding(&connection.client, socket, &sql).await?;
        outcome.result.map_err(|e| redact_error(&e))?;
    }
    Ok(())
}
