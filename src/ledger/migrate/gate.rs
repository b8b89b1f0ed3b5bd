//! Holds back the calls of the ledger's clients while a migration changes the schema.
//!
//! Locking the tables would not be enough. Calls lock them in many orders, and would deadlock with
//! the migration. Worse, a call that waits for a table has already loaded its function, and would
//! run the old definition on the new schema: it could store an opt-out after a backfill, in the old
//! format. Every call therefore waits at one lock, before it selects the function to run.
//!
//! Clients know nothing of this gate, so it works for those of every release. It consists of
//! temporary functions with the names that clients call (`gate.sql`). The ledger works normally
//! after each of the following steps, so a migration can fail or be interrupted at any point.
//!
//! 1. [`install`] creates the gate functions, and waits for the calls that started without them.
//! 2. [`close`] takes the lock in the migration's transaction, and frees the functions' names.
//! 3. [`remove`] drops the gate functions, once the calls that waited in them have ended.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use domicile_shared::backoff::Backoff;
use tokio::time::{Instant, sleep};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Transaction};

use super::{LOCK_TIMEOUT, POLL_INTERVAL, WAIT_TIMEOUT, execute, query_value, redact_error};

/// How long an attempt waits for a lock. New calls queue behind it, so this stays below their
/// timeouts, and a pause of the same length follows each failed attempt.
const LOCK_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(1));

/// Lists the ledger's tables, starting with the one on which the gate functions wait. No call is
/// running once that is locked, so only other sessions, such as autovacuum, can hold the rest.
const TABLES_SQL: &str = "\
    SELECT string_agg(oid::regclass::text, ', ' ORDER BY relname <> 'schema_version', relname) \
    FROM pg_class WHERE relnamespace = 'ledger'::regnamespace AND relkind = 'r'";

/// Builds the statements that drop the previous functions, and rename each gate function to
/// `NAME__gate`. It must not be dropped or replaced yet, because a waiting call may have resolved it
/// without having loaded it.
const RETIRE_SQL: &str = "\
    SELECT string_agg(statement, ';') FROM ( \
        SELECT format('DROP SCHEMA %I CASCADE', nspname), nspowner FROM pg_namespace WHERE nspname ~ '__ungated$' \
        UNION ALL \
        SELECT format('ALTER FUNCTION %s RENAME TO %I', oid::regprocedure, proname || '__gate'), proowner \
        FROM pg_proc WHERE prosrc ~ '__ungated') s (statement, owner) \
    WHERE pg_get_userbyid(owner) = current_user";

/// Builds the statement that drops the renamed gate functions, or null if there are none.
pub(super) const REMOVE_SQL: &str = "\
    SELECT 'DROP FUNCTION ' || string_agg(p.oid::regprocedure::text, ', ') \
    FROM pg_proc p JOIN pg_namespace n ON n.nspowner = p.proowner AND n.nspname = 'ledger' WHERE p.proname ~ '__gate$'";

/// Lists the open transactions of the roles `$1`, only among `$2` unless that is null. Unlike the
/// start times in `pg_stat_activity`, these IDs do not depend on the setting `track_activities`.
const TRANSACTIONS_SQL: &str = "\
    SELECT array_agg(l.virtualxid) FROM pg_locks l JOIN pg_stat_activity a USING (pid) \
    WHERE l.locktype = 'virtualxid' AND l.granted AND a.datname = current_database() AND a.usename::text = ANY ($1) \
        AND coalesce(l.virtualxid = ANY ($2), true)";

/// Makes all calls pass through the gate, which is open.
pub(super) async fn install(client: &Client, workflow: &str) -> anyhow::Result<()> {
    execute(client, include_str!("gate.sql"))
        .await
        .context("failed to prepare the ledger's functions for the migration")?;
    wait_for_running_calls(client, workflow).await
}

/// Locks all tables, and holds back new calls until `transaction` ends. The caller must then create
/// the functions that clients call.
pub(super) async fn close(transaction: &mut Transaction<'_>) -> anyhow::Result<()> {
    let tables: String = query_value(&*transaction, TABLES_SQL, &[]).await?;
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut backoff = LOCK_BACKOFF;
    loop {
        let timeout = backoff.next_delay();
        let locked = try_lock(transaction, &tables, timeout).await;
        if locked.map_err(|e| redact_error(&e))? {
            break;
        }
        ensure!(
            Instant::now() < deadline,
            "timed out after {WAIT_TIMEOUT:?} waiting to lock the ledger's tables: another session is using them, such as pg_dump, an \
             open transaction, or a commit that waits for a standby. The migration is retried, and pg_locks lists the session"
        );
        sleep(timeout).await;
    }
    let retire: String = query_value(&*transaction, RETIRE_SQL, &[]).await?;
    execute(&*transaction, &retire).await
}

/// Locks all of `tables` or none. `timeout` limits the wait for each lock.
async fn try_lock(
    transaction: &mut Transaction<'_>,
    tables: &str,
    timeout: Duration,
) -> Result<bool, tokio_postgres::Error> {
    let attempt = transaction.savepoint("attempt").await?;
    let lock = format!(
        "SET LOCAL lock_timeout = {}; LOCK TABLE {tables}; SET LOCAL lock_timeout = '{LOCK_TIMEOUT}'",
        timeout.as_millis()
    );
    let conflicts = [
        SqlState::LOCK_NOT_AVAILABLE,
        SqlState::T_R_DEADLOCK_DETECTED,
    ];
    match attempt.batch_execute(&lock).await {
        Ok(()) => attempt.commit().await.map(|()| true),
        Err(e) if e.code().is_some_and(|code| conflicts.contains(code)) => {
            attempt.rollback().await.map(|()| false)
        }
        Err(e) => Err(e),
    }
}

/// Drops the gate functions of a migration that has committed, if any remain.
pub(super) async fn remove(client: &Client, workflow: &str) -> anyhow::Result<()> {
    let Some(drop) = query_value::<Option<String>>(client, REMOVE_SQL, &[]).await? else {
        return Ok(());
    };
    wait_for_running_calls(client, workflow).await?;
    execute(client, &drop)
        .await
        .context("failed to drop the migration's temporary functions")
}

/// Waits until the clients' transactions that are open now have ended. Delays no call.
async fn wait_for_running_calls(client: &Client, workflow: &str) -> anyhow::Result<()> {
    let roles = crate::roles::login_roles(workflow);
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut open: Option<Vec<String>> = None;
    loop {
        open = query_value(client, TRANSACTIONS_SQL, &[&roles, &open]).await?;
        if open.is_none() {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "timed out after {WAIT_TIMEOUT:?} waiting for a call to the ledger to end; check that the store has a synchronous standby"
        );
        sleep(POLL_INTERVAL).await;
    }
}
