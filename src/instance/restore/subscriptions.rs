//! Disables the logical replication subscriptions that a restored store inherits from its source.
//!
//! A publisher keeps one slot position per subscription. If both stores ran, the restored one would
//! advance that slot, and the source store would miss those changes. The subscriptions stay
//! disabled until a user enables them.

use postgres_protocol::escape::escape_identifier;
use tracing::info;

use super::STATEMENT;
use super::recovery::RecoveredPostgres;
use crate::postgres::session::{Link, without_words};
use domicile_api::names::POSTGRES_PORT;

const ALL: &str = "SELECT d.datname::text, s.subname::text FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid \
    WHERE s.subenabled ORDER BY 1, 2";

/// Disables all subscriptions in all databases.
pub async fn rest(server: &RecoveredPostgres) -> Result<(), String> {
    let failed = |e| format!("failed to disable logical replication subscriptions: {e:#}");
    let connect = |database: String| async move {
        Link::connect(&server.run, POSTGRES_PORT, &database, "", STATEMENT).await
    };
    let link = connect("postgres".to_owned()).await.map_err(failed)?;
    let all = link.client.query(ALL, &[]).await;
    for row in all.map_err(|e| failed(without_words(&e)))? {
        let text = |at: usize| row.try_get(at).map_err(|e| failed(without_words(&e)));
        let (database, name): (String, String) = (text(0)?, text(1)?);
        let link = connect(database.clone()).await.map_err(failed)?;
        let sql = format!("ALTER SUBSCRIPTION {} DISABLE", escape_identifier(&name));
        let done = link.client.batch_execute(&sql).await;
        done.map_err(|e| failed(without_words(&e)))?;
        info!(
            database,
            name,
            "disabled a subscription in the restored store; enable it once the source store is no longer running"
        );
    }
    Ok(())
}
