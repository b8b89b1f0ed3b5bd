//! Periodically vacuums the workflow ledgers in this store.
//!
//! A closed request loses its ciphertext, and a day's key is deleted with that day's last request.
//! Autovacuum starts only after thousands of dead rows, which can take years in a small ledger, so
//! this module vacuums within hours. It never rewrites a table, which would block requests, and is
//! throttled like the ledger's autovacuum.

use tracing::warn;

use super::way::run_beside;
use crate::postgres::session::{Link, without_words};
use crate::workflows::{PostgresSocket, WantedRights};
use domicile_api::names::rights::database;

/// Number of poll intervals between two vacuum runs.
pub const EVERY: u32 = 480;

/// The same vacuum cost limits as on the ledger's tables, so that requests take priority.
const OPTIONS: &str =
    "-c client_connection_check_interval=1s -c vacuum_cost_delay=10ms -c vacuum_cost_limit=200";

const DIRTY: &str = "SELECT format('VACUUM (INDEX_CLEANUP ON) %I.%I', schemaname, relname) FROM pg_stat_user_tables \
    WHERE n_dead_tup > 0 ORDER BY n_dead_tup";

/// Vacuums the tables with dead rows in every ledger. Failures are logged, and retried in the next
/// run.
pub async fn vacuum(wanted: WantedRights, socket: PostgresSocket) {
    for workflow in wanted.workflows.iter().filter(|w| w.ledger) {
        if let Err(e) = vacuum_one(&socket, &database(&workflow.workflow)).await {
            let workflow = &workflow.workflow;
            warn!(
                workflow,
                error = format!("{e:#}"),
                "failed to vacuum the workflow's ledger database; retrying"
            );
        }
    }
}

async fn vacuum_one(socket: &PostgresSocket, database: &str) -> anyhow::Result<()> {
    let link = Link::connect(&socket.run, socket.port, database, OPTIONS, super::CONNECT).await?;
    let dirty = link.client.query(DIRTY, &[]).await;
    for row in dirty.map_err(|e| without_words(&e))? {
        let sql: String = row.try_get(0)?;
        let ended = run_beside(&link.client, socket, &sql).await?;
        ended.done.map_err(|e| without_words(&e))?;
    }
    Ok(())
}
