//! Manages the table that the clients write to: creates and truncates it before a run, and reads it
//! afterwards.
//!
//! The table deliberately has no unique key, so that a duplicated row is detected and not rejected.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::session::{Connector, Session};
use super::target::ConnectionTarget;

/// Timeout for finding the primary, and for each statement.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of rows in the table for each key `(writer, seq)`.
pub type RowCounts = BTreeMap<(String, u64), u64>;

/// Tries the hosts until one is a writable primary. Returns the session and the host's name.
pub async fn connect_to_primary(target: &ConnectionTarget) -> Result<(Session, String)> {
    let connector = Connector::new(target.clone())?;
    let start = tokio::time::Instant::now();
    let mut last_error = String::new();
    while start.elapsed() < QUERY_TIMEOUT {
        for host in &target.hosts {
            match connector.connect_with_role(host).await {
                Ok((session, identity)) if identity.writable_timeline().is_some() => {
                    return Ok((session, host.name.clone()));
                }
                Ok(_) => last_error = format!("{} is a standby", host.name),
                Err(e) => last_error = format!("{}: {e:#}", host.name),
            }
        }
        // PostgreSQL gives no notification when it starts accepting writes, so poll.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    bail!("no primary among the hosts after {QUERY_TIMEOUT:?}; the last one tried: {last_error}")
}

/// Commits a statement. Errors quote `description` and not the SQL, which may contain a password.
async fn commit(session: &Session, host: &str, sql: &str, description: &str) -> Result<()> {
    tokio::time::timeout(QUERY_TIMEOUT, session.commit(sql))
        .await
        .with_context(|| format!("{host} did not respond: {description}"))?
        .with_context(|| format!("{host}: {description}"))?;
    Ok(())
}

/// Creates the table if necessary and truncates it.
///
/// Also rehashes the role's random password with one SCRAM iteration instead of 4,096. Otherwise
/// three new sessions every 40 ms spend a third of a CPU on hashing, which would be the clients'
/// CPU in production but is shared with the servers here.
pub async fn prepare(target: &ConnectionTarget) -> Result<()> {
    let (session, host) = connect_to_primary(target).await?;
    let table = &target.table;
    for sql in [
        format!(
            "create table if not exists {table} (writer text not null, seq bigint not null, at timestamptz not null default clock_timestamp())"
        ),
        format!("truncate {table}"),
        // PostgreSQL 15, which Debian's Patroni runs, does not have this setting.
        "select set_config(name, '1', false) from pg_settings where name = 'scram_iterations'"
            .to_owned(),
    ] {
        commit(&session, &host, &sql, &sql).await?;
    }
    let sql = format!("alter role current_user password '{}'", target.password);
    commit(&session, &host, &sql, "the password").await?;
    session.close().await;
    Ok(())
}

/// Drops the table.
pub async fn remove(target: &ConnectionTarget) -> Result<()> {
    let (session, host) = connect_to_primary(target).await?;
    let sql = format!("drop table if exists {}", target.table);
    commit(&session, &host, &sql, &sql).await?;
    session.close().await;
    Ok(())
}

/// Reads the number of rows per key from the primary.
pub async fn read_row_counts(target: &ConnectionTarget) -> Result<RowCounts> {
    let (session, host) = connect_to_primary(target).await?;
    let sql = format!(
        "select writer, seq, count(*) from {} group by 1, 2",
        target.table
    );
    let rows = tokio::time::timeout(QUERY_TIMEOUT, session.query_rows(&sql))
        .await
        .with_context(|| format!("{host} did not respond: {sql}"))?
        .with_context(|| format!("{host}: {sql}"))?;
    session.close().await;
    let mut counts = RowCounts::new();
    for row in rows {
        let [writer, seq, count] = <[String; 3]>::try_from(row)
            .map_err(|row| anyhow::anyhow!("unexpected row: {row:?}"))?;
        counts.insert(
            (writer, seq.parse().context("seq")?),
            count.parse().context("count")?,
        );
    }
    Ok(counts)
}
