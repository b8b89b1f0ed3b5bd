//! Runs the SQL statements that physically remove rows from a table's files and planner statistics,
//! after a privacy request has erased them.
//!
//! A small table is rewritten with `VACUUM FULL` if its lock is available immediately. A larger one
//! gets a plain `VACUUM`, and optionally a rewrite in the maintenance window.
//! Planner statistics contain column values, so they are rebuilt.
//! Materialized views that a `RightsWorkflow` (the configuration of erasures) lists are refreshed,
//! concurrently if they have a unique index.
//!
//! Lock waits are short, because other sessions queue behind a waiting lock request. Exclusive
//! locks are held for seconds at most outside that window,
//! and long statements are canceled when they block other
//! sessions. No row content is read. The statements can run the code of a table's owner, so they do
//! not use the superuser's connection.

use std::time::{Duration, Instant};

use tokio_postgres::Client;
use tokio_postgres::error::SqlState;
use tracing::debug;

use super::cooldown::CleanupDurations;
use super::tracker::{CleanupJob, CleanupProgress, CleanupStage, CleanupTracker};
use super::xmin_horizon::find_xmin_holder;
use super::yielding::{StatementOutcome, run_yielding};
use super::{SESSION_OPTIONS, connect, wal_rotation};
use crate::postgres::logins::CleanupConnection;
use crate::postgres::session::{PostgresSocket, execute, redact_error};

/// Statistics catalogs up to this size, in bytes, are rewritten. No query can be planned during the
/// rewrite.
const MAX_CATALOG_REWRITE_BYTES: i64 = 8 << 20;
/// Timeouts for statements that take an exclusive lock.
const EXCLUSIVE_TIMEOUTS_SQL: &str = "SET lock_timeout = '100ms'; SET statement_timeout = '10s'";
/// Timeouts for a plain `VACUUM`, which may take hours and loses its progress if it is canceled.
const VACUUM_TIMEOUTS_SQL: &str = "SET lock_timeout = '2s'; SET statement_timeout = 0";
/// Timeouts for statements that hold back the xmin horizon while they run.
const BOUNDED_TIMEOUTS_SQL: &str = "SET lock_timeout = '2s'; SET statement_timeout = '1h'";

/// The SQL for one stage of a cleanup job.
struct CleanupStep {
    timeouts_sql: String,
    sql: String,
    /// Whether the statement takes an exclusive lock.
    exclusive: bool,
    next: Option<CleanupStage>,
}

impl CleanupStep {
    /// Set `only` if PostgreSQL would otherwise also process the table's children, which have their
    /// own jobs.
    fn new(job: &CleanupJob, stage: CleanupStage, only: bool) -> Self {
        let name = &job.table.name;
        let name = &if only {
            format!("ONLY {name}")
        } else {
            name.clone()
        };
        if let Some(deadline) = job.deadline.filter(|_| stage == CleanupStage::Vacuum) {
            let remaining = deadline
                .saturating_duration_since(Instant::now())
                .as_millis()
                .max(1);
            return Self {
                timeouts_sql: format!(
                    "SET lock_timeout = '5s'; SET statement_timeout = {remaining}; SET vacuum_cost_delay = 0"
                ),
                sql: format!("VACUUM FULL {name}"),
                exclusive: true,
                next: Some(CleanupStage::Analyze),
            };
        }
        let (timeouts_sql, sql, exclusive, next) = match stage {
            CleanupStage::Refresh if job.table.has_unique_index => {
                let sql = format!("REFRESH MATERIALIZED VIEW CONCURRENTLY {name}");
                (BOUNDED_TIMEOUTS_SQL, sql, false, CleanupStage::Vacuum)
            }
            // This blocks readers for as long as the view's query runs.
            CleanupStage::Refresh => {
                let sql = format!("REFRESH MATERIALIZED VIEW {name}");
                (EXCLUSIVE_TIMEOUTS_SQL, sql, true, CleanupStage::Analyze)
            }
            CleanupStage::Vacuum if job.rewritable => {
                let sql = format!("VACUUM FULL {name}");
                (EXCLUSIVE_TIMEOUTS_SQL, sql, true, CleanupStage::Analyze)
            }
            // Without `INDEX_CLEANUP ON`, PostgreSQL skips the indexes if there are only a few dead
            // rows.
            CleanupStage::Vacuum => {
                let sql = format!("VACUUM (INDEX_CLEANUP ON) {name}");
                (VACUUM_TIMEOUTS_SQL, sql, false, CleanupStage::Analyze)
            }
            CleanupStage::Analyze => {
                // A parent with many children can take long, so the timeout doubles after each
                // failure.
                let minutes = 1 << job.failures.min(6);
                return Self {
                    timeouts_sql: format!(
                        "SET lock_timeout = '2s'; SET statement_timeout = '{minutes}min'"
                    ),
                    sql: format!("ANALYZE {name}"),
                    exclusive: false,
                    next: None,
                };
            }
        };
        Self {
            timeouts_sql: timeouts_sql.to_owned(),
            sql,
            exclusive,
            next: Some(next),
        }
    }
}

/// Like [`clean_table`], on a new connection.
pub async fn connect_and_clean_table(
    socket: PostgresSocket,
    database: String,
    job: CleanupJob,
) -> anyhow::Result<CleanupProgress> {
    let connection = connect(&socket, &database).await?;
    clean_table(&connection.client, &socket, &job).await
}

/// Runs as many stages of `job` as are possible now.
///
/// A failed statement is reported in the returned progress. An error means that the connection was
/// lost or must be closed.
pub async fn clean_table(
    client: &Client,
    socket: &PostgresSocket,
    job: &CleanupJob,
) -> anyhow::Result<CleanupProgress> {
    let only = job.table.has_children && processes_children(client).await?;
    let mut progress = CleanupProgress {
        remaining: Some(job.stage),
        ..CleanupProgress::default()
    };
    let opened = CleanupConnection::open(client, socket, &job.table.name, SESSION_OPTIONS);
    let cleanup = match Box::pin(opened).await {
        Ok(cleanup) => cleanup,
        Err(error) if client.is_closed() => return Err(error),
        // For example, the database has reached its connection limit.
        Err(error) => {
            progress.failure = Some((format!("{error:#}"), false));
            progress.end_lsn = wal_rotation::current_insert_lsn(client).await?;
            return Ok(progress);
        }
    };
    while let Some(stage) = progress.remaining {
        let step = CleanupStep::new(job, stage, only);
        let stale_statistics_sql = match stage {
            CleanupStage::Analyze => delete_current_statistics_sql(client, job.table.oid).await?,
            _ => String::new(),
        };
        let started = Instant::now();
        let outcome = run_with_timeouts(
            &cleanup.connection.client,
            socket,
            &step.timeouts_sql,
            &step.sql,
            step.exclusive,
        )
        .await?;
        let elapsed = started.elapsed();
        if step.exclusive {
            progress.durations.exclusive += elapsed;
        } else {
            progress.durations.concurrent += elapsed;
        }
        if let Err(e) = outcome.result {
            if e.is_closed() {
                return Err(redact_error(&e));
            }
            let timed_out = e.code() == Some(&SqlState::QUERY_CANCELED);
            progress.failure = Some((describe_failure(&e, job, stage, outcome.yielded), timed_out));
            break;
        }
        cleanup.confirm_access().await?;
        execute(client, &stale_statistics_sql).await?;
        progress.remaining = step.next;
        progress.next_xid = next_xid(client).await?;
        // Transactions that read the view during the refresh may still see its old rows.
        if stage == CleanupStage::Refresh
            && step.next == Some(CleanupStage::Vacuum)
            && (job.rewritable
                || find_xmin_holder(client, progress.next_xid, false)
                    .await?
                    .is_some())
        {
            break;
        }
    }
    progress.end_lsn = wal_rotation::current_insert_lsn(client).await?;
    let (table, elapsed) = (&job.table.name, progress.durations);
    let remaining = match progress.remaining {
        Some(CleanupStage::Refresh) => "refresh the materialized view",
        Some(CleanupStage::Vacuum) => "remove old row versions",
        Some(CleanupStage::Analyze) => "remove old planner statistics",
        None => "nothing",
    };
    debug!(
        table,
        took = ?elapsed,
        left = remaining,
        "finished a cleanup run that removes erased data from a table's data files"
    );
    Ok(progress)
}

/// Runs `timeouts_sql` and then `sql`. Unless `sql` takes an `exclusive` lock, it is canceled when
/// it blocks another session.
async fn run_with_timeouts(
    client: &Client,
    socket: &PostgresSocket,
    timeouts_sql: &str,
    sql: &str,
    exclusive: bool,
) -> anyhow::Result<StatementOutcome> {
    let mut result = client.batch_execute(timeouts_sql).await;
    if result.is_ok() {
        if !exclusive {
            return run_yielding(client, socket, sql).await;
        }
        result = client.batch_execute(sql).await;
    }
    let yielded = false;
    Ok(StatementOutcome { result, yielded })
}

/// Returns whether `VACUUM` and `ANALYZE` also process a table's inheritance children, as they do
/// from PostgreSQL 18 on.
async fn processes_children(client: &Client) -> anyhow::Result<bool> {
    let sql = "SELECT current_setting('server_version_num')::int >= 180000";
    let row = client.query_one(sql, &[]).await;
    Ok(row.map_err(|e| redact_error(&e))?.try_get(0)?)
}

async fn next_xid(client: &Client) -> anyhow::Result<i64> {
    let sql = "SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint";
    let row = client.query_one(sql, &[]).await;
    Ok(row.map_err(|e| redact_error(&e))?.try_get(0)?)
}

/// Returns the SQL that deletes a table's current statistics, unless they have been replaced by then.
/// `ANALYZE` keeps the old statistics, including column values, of a table that has become empty.
async fn delete_current_statistics_sql(client: &Client, oid: u32) -> anyhow::Result<String> {
    let sources = [
        format!(
            "pg_statistic WHERE starelid IN (SELECT {oid}::oid UNION SELECT indexrelid FROM pg_index WHERE indrelid = {oid})"
        ),
        format!(
            "pg_statistic_ext_data WHERE stxoid IN (SELECT oid FROM pg_statistic_ext WHERE stxrelid = {oid})"
        ),
    ];
    let mut sql = "SET LOCAL lock_timeout = '2s';".to_owned();
    for rows in sources {
        let query = format!("SELECT ARRAY(SELECT DISTINCT xmin::text FROM {rows})::text");
        let row = client.query_one(&query, &[]).await;
        let versions: String = row.map_err(|e| redact_error(&e))?.try_get(0)?;
        sql.push_str(&format!(
            "DELETE FROM {rows} AND xmin::text = ANY ('{versions}');"
        ));
    }
    Ok(sql)
}

/// Removes dead rows from the statistics catalogs, once no transaction can see them.
pub async fn clean_statistics(
    client: &Client,
    socket: &PostgresSocket,
    tracker: &mut CleanupTracker,
    poll_interval: Duration,
) -> anyhow::Result<()> {
    let Some(xid_horizon) = tracker.statistics.due_horizon(Instant::now()) else {
        return Ok(());
    };
    if let Some(blocker) = find_xmin_holder(client, xid_horizon, true).await? {
        tracker.statistics.record_blocker(blocker);
        return Ok(());
    }
    let mut durations = CleanupDurations::default();
    for table in ["pg_statistic", "pg_statistic_ext_data"] {
        let size = "SELECT pg_total_relation_size($1::text::regclass)";
        let row = client.query_one(size, &[&table]).await;
        let size: i64 = row.map_err(|e| redact_error(&e))?.try_get(0)?;
        let exclusive = size <= MAX_CATALOG_REWRITE_BYTES && !tracker.statistics.is_vacuum_only();
        let (timeouts_sql, command) = if exclusive {
            (EXCLUSIVE_TIMEOUTS_SQL, "VACUUM FULL")
        } else {
            (BOUNDED_TIMEOUTS_SQL, "VACUUM (INDEX_CLEANUP ON)")
        };
        let started = Instant::now();
        let outcome = run_with_timeouts(
            client,
            socket,
            timeouts_sql,
            &format!("{command} {table}"),
            exclusive,
        )
        .await?;
        if exclusive {
            durations.exclusive += started.elapsed();
        } else {
            durations.concurrent += started.elapsed();
        }
        match outcome.result {
            Ok(()) => {}
            Err(e) if e.is_closed() => return Err(redact_error(&e)),
            Err(e) => {
                let timed_out = e.code() == Some(&SqlState::QUERY_CANCELED);
                let reason = format!(
                    "{:#}; run {command} {table} during a maintenance window",
                    redact_error(&e)
                );
                let now = Instant::now();
                tracker
                    .statistics
                    .record_failure(reason, timed_out, durations, poll_interval, now);
                return Ok(());
            }
        }
    }
    tracker
        .statistics
        .record_success(durations, poll_interval, Instant::now());
    tracker.advance_cleaned_lsn(wal_rotation::current_insert_lsn(client).await?);
    Ok(())
}

fn is_lock_or_timeout_error(error: &tokio_postgres::Error) -> bool {
    [
        &SqlState::LOCK_NOT_AVAILABLE,
        &SqlState::QUERY_CANCELED,
        &SqlState::T_R_DEADLOCK_DETECTED,
    ]
    .into_iter()
    .any(|code| error.code() == Some(code))
}

/// Describes why a stage failed, and the remedy.
fn describe_failure(
    error: &tokio_postgres::Error,
    job: &CleanupJob,
    stage: CleanupStage,
    yielded: bool,
) -> String {
    let manual_command = match stage {
        CleanupStage::Refresh => "REFRESH MATERIALIZED VIEW",
        CleanupStage::Vacuum if job.rewritable => "VACUUM FULL",
        CleanupStage::Vacuum => "VACUUM",
        CleanupStage::Analyze => "ANALYZE",
    };
    if !is_lock_or_timeout_error(error) {
        let error = redact_error(error);
        return format!("{error:#}; run {manual_command} manually to see the full error");
    }
    let reason = match stage {
        _ if yielded => "the cleanup was canceled because it blocked other sessions",
        CleanupStage::Refresh if job.table.has_unique_index => {
            "the concurrent refresh of the materialized view timed out"
        }
        CleanupStage::Refresh => {
            "the refresh of the materialized view timed out (a refresh that blocks readers is limited to a few seconds; add a unique \
             index to the view to allow a concurrent refresh)"
        }
        CleanupStage::Vacuum => "the table is continuously in use, so the cleanup could not finish",
        CleanupStage::Analyze => "updating the table's statistics timed out",
    };
    format!("{reason}; run {manual_command} during a maintenance window")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::residue::tracker::{TableInfo, TableKind};

    #[test]
    fn cleans_parent_table_without_its_children() {
        let mut job = CleanupJob {
            deadline: None,
            table: TableInfo {
                oid: 1,
                name: "public.visit".into(),
                kind: TableKind::Regular,
                has_children: true,
                bytes: 1,
                changed_rows: 0,
                workflows: ["w".to_owned()].into(),
                relfilenode: 1,
                has_unique_index: false,
            },
            stage: CleanupStage::Vacuum,
            xid_horizon: 1,
            rewritable: true,
            failures: 0,
        };
        let sql = |job: &CleanupJob, stage, only| CleanupStep::new(job, stage, only).sql;
        assert_eq!(
            sql(&job, CleanupStage::Vacuum, true),
            "VACUUM FULL ONLY public.visit"
        );
        // Versions before PostgreSQL 18 do not accept `ONLY` here.
        assert_eq!(
            sql(&job, CleanupStage::Vacuum, false),
            "VACUUM FULL public.visit"
        );
        let statistics = sql(&job, CleanupStage::Analyze, true);
        assert!(
            statistics.ends_with("ANALYZE ONLY public.visit"),
            "{statistics}"
        );
        job.rewritable = false;
        let vacuum = "VACUUM (INDEX_CLEANUP ON) ONLY public.visit";
        assert_eq!(sql(&job, CleanupStage::Vacuum, true), vacuum);
    }
}
