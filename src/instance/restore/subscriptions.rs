//! Disables the logical replication subscriptions that a restored store inherits from the backup. A
//! store is a replicated PostgreSQL cluster, and the source store is the one that wrote the backup.
//!
//! A publisher keeps one replication slot position per subscription. If both stores ran, the
//! restored one would advance that slot, and the source store would miss those changes. The
//! subscriptions stay disabled until a user enables them.

use postgres_protocol::escape::escape_identifier;
use tracing::info;

use super::recovery::RecoveredPostgres;
use crate::postgres::session::redact_error;

const ENABLED_SUBSCRIPTIONS_SQL: &str = "SELECT d.datname::text, s.subname::text FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid \
    WHERE s.subenabled ORDER BY 1, 2";

/// Disables all subscriptions in all databases.
pub async fn disable_all(server: &RecoveredPostgres) -> anyhow::Result<()> {
    let disable_error =
        |e: anyhow::Error| e.context("failed to disable logical replication subscriptions");
    let connection = server.connect("postgres").await.map_err(disable_error)?;
    let rows = connection
        .client
        .query(ENABLED_SUBSCRIPTIONS_SQL, &[])
        .await;
    for row in rows.map_err(|e| disable_error(redact_error(&e)))? {
        let text = |index: usize| {
            row.try_get(index)
                .map_err(|e| disable_error(redact_error(&e)))
        };
        let (database, name): (String, String) = (text(0)?, text(1)?);
        let connection = server.connect(&database).await.map_err(disable_error)?;
        let sql = format!("ALTER SUBSCRIPTION {} DISABLE", escape_identifier(&name));
        connection
            .client
            .batch_execute(&sql)
            .await
            .map_err(|e| disable_error(redact_error(&e)))?;
        info!(
            database,
            name,
            "disabled a subscription in the restored store; enable it once the source store is no longer running"
        );
    }
    Ok(())
}
