//! Runs the statements that remove erased rows from a table's files and planner statistics.
//!
//! A small table is rewritten with `VACUUM FULL` if its lock is available immediately. A larger one
//! gets a plain `VACUUM`. Planner statistics contain column values, so they are rebuilt.
//! Materialized views that a workflow lists are refreshed, concurrently if they have a unique
//! index.
//!
//! Lock waits are short, because other sessions queue behind a waiting lock request. Exclusive
//! locks are held for seconds at most, and long statements are canceled when they block other
//! sessions. No row content is read.

use std::time::{Duration, Instant};

use tokio_postgres::Client;
use tokio_postgres::error::SqlState;
use tracing::debug;

use super::known::{CleaningJob, CleaningMemory, CleaningProgress, CleaningStage};
use super::pace::Took;
use super::readers::reader;
use super::way::{EndedStatement, run_beside};
use super::{connect, log};
use crate::postgres::session::without_words;
use crate::workflows::PostgresSocket;

/// Statistics catalogs up to this size, in bytes, are rewritten. No query can be planned during the
/// rewrite.
const STATISTICS_UP_TO: i64 = 8 << 20;
/// Timeouts for statements that take an exclusive lock.
const BRIEFLY: &str = "SET lock_timeout = '100ms'; SET statement_timeout = '10s'";
/// Timeouts for a plain `VACUUM`, which may take hours and loses its progress if it is canceled.
const BESIDE: &str = "SET lock_timeout = '2s'; SET statement_timeout = 0";
/// Timeouts for statements that hold back the xmin horizon while they run.
const BOUNDED: &str = "SET lock_timeout = '2s'; SET statement_timeout = '1h'";

/// The SQL for one stage of a cleanup job.
struct CleaningStep {
    limits: String,
    sql: String,
    /// Whether the statement takes an exclusive lock.
    alone: bool,
    next: Option<CleaningStage>,
}

impl CleaningStep {
    /// Set `only` if PostgreSQL would otherwise also process the table's children, which have their
    /// own jobs.
    fn of(job: &CleaningJob, stage: CleaningStage, only: bool) -> Self {
        let name = &job.table.name;
        let name = &if only {
            format!("ONLY {name}")
        } else {
            name.clone()
        };
        let (limits, sql, alone, next) = match stage {
            CleaningStage::Refresh if job.table.unique => {
                let sql = format!("REFRESH MATERIALIZED VIEW CONCURRENTLY {name}");
                (BOUNDED, sql, false, CleaningStage::Rows)
            }
            // This blocks readers for as long as the view's query runs.
            CleaningStage::Refresh => {
                let sql = format!("REFRESH MATERIALIZED VIEW {name}");
                (BRIEFLY, sql, true, CleaningStage::Statistics)
            }
            CleaningStage::Rows if job.small => {
                let sql = format!("VACUUM FULL {name}");
                (BRIEFLY, sql, true, CleaningStage::Statistics)
            }
            // Without `INDEX_CLEANUP ON`, PostgreSQL skips the indexes if there are only a few dead
            // rows.
            CleaningStage::Rows => {
                let sql = format!("VACUUM (INDEX_CLEANUP ON) {name}");
                (BESIDE, sql, false, CleaningStage::Statistics)
            }
            CleaningStage::Statistics => {
                // A parent with many children can take long, so the timeout doubles after each
                // failure.
                let minutes = 1 << job.failures.min(6);
                return Self {
                    limits: format!(
                        "SET lock_timeout = '2s'; SET statement_timeout = '{minutes}min'"
                    ),
                    sql: fresh_statistics(job.table.oid, name),
                    alone: false,
                    next: None,
                };
            }
        };
        Self {
            limits: limits.to_owned(),
            sql,
            alone,
            next: Some(next),
        }
    }
}

/// Like [`clean_table`], on a new connection.
pub async fn clean_beside(
    socket: PostgresSocket,
    database: String,
    job: CleaningJob,
) -> anyhow::Result<CleaningProgress> {
    let link = connect(&socket, &database).await?;
    clean(&link.client, &socket, &job).await
}

/// Runs as many stages of `job` as are possible now.
///
/// A failed statement is reported in the returned progress. An error means that the connection was
/// lost or must be closed.
pub async fn clean(
    client: &Client,
    socket: &PostgresSocket,
    job: &CleaningJob,
) -> anyhow::Result<CleaningProgress> {
    let only = job.table.has_heirs && does_heirs(client).await?;
    let mut came = CleaningProgress {
        left: Some(job.stage),
        ..CleaningProgress::default()
    };
    while let Some(stage) = came.left {
        let step = CleaningStep::of(job, stage, only);
        let begun = Instant::now();
        let ended = run(client, socket, &step.limits, &step.sql, step.alone).await?;
        let took = begun.elapsed();
        if step.alone {
            came.took.alone += took;
        } else {
            came.took.beside += took;
        }
        if let Err(e) = ended.done {
            if e.is_closed() {
                return Err(without_words(&e));
            }
            let late = e.code() == Some(&SqlState::QUERY_CANCELED);
            came.failed = Some((hindrance(&e, job, stage, ended.gave_way), late));
            break;
        }
        came.left = step.next;
        came.next = next_transaction(client).await?;
        // Transactions that read the view during the refresh may still see its old rows.
        if stage == CleaningStage::Refresh
            && step.next == Some(CleaningStage::Rows)
            && (job.small || reader(client, came.next, false).await?.is_some())
        {
            break;
        }
    }
    came.end = log::end(client).await?;
    let (table, took) = (&job.table.name, came.took);
    let left = match came.left {
        Some(CleaningStage::Refresh) => "refresh the materialized view",
        Some(CleaningStage::Rows) => "remove old row versions",
        Some(CleaningStage::Statistics) => "remove old planner statistics",
        None => "nothing",
    };
    debug!(
        table,
        ?took,
        left,
        "finished a cleanup run that removes erased data from a table's data files"
    );
    Ok(came)
}

async fn run(
    client: &Client,
    socket: &PostgresSocket,
    limits: &str,
    sql: &str,
    alone: bool,
) -> anyhow::Result<EndedStatement> {
    let mut done = client.batch_execute(limits).await;
    if done.is_ok() {
        if !alone {
            return run_beside(client, socket, sql).await;
        }
        done = client.batch_execute(sql).await;
    }
    let gave_way = false;
    Ok(EndedStatement { done, gave_way })
}

/// Returns whether `VACUUM` and `ANALYZE` also process a table's inheritance children, as they do
/// from PostgreSQL 18 on.
async fn does_heirs(client: &Client) -> anyhow::Result<bool> {
    let sql = "SELECT current_setting('server_version_num')::int >= 180000";
    let row = client.query_one(sql, &[]).await;
    Ok(row.map_err(|e| without_words(&e))?.try_get(0)?)
}

async fn next_transaction(client: &Client) -> anyhow::Result<i64> {
    let sql = "SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint";
    let row = client.query_one(sql, &[]).await;
    Ok(row.map_err(|e| without_words(&e))?.try_get(0)?)
}

/// Returns the SQL that rebuilds a table's statistics in one transaction. `ANALYZE` alone keeps the
/// old statistics, including column values, of a table that has become empty.
fn fresh_statistics(oid: u32, name: &str) -> String {
    format!(
        "DELETE FROM pg_statistic WHERE starelid = {oid} \
           OR starelid IN (SELECT indexrelid FROM pg_index WHERE indrelid = {oid}); \
         DELETE FROM pg_statistic_ext_data WHERE stxoid IN (SELECT oid FROM pg_statistic_ext WHERE stxrelid = {oid}); \
         ANALYZE {name}"
    )
}

/// Removes dead rows from the statistics catalogs, once no transaction can see them.
pub async fn clean_statistics(
    client: &Client,
    socket: &PostgresSocket,
    memory: &mut CleaningMemory,
    look: Duration,
) -> anyhow::Result<()> {
    let Some(before) = memory.statistics.due(Instant::now()) else {
        return Ok(());
    };
    if let Some(by) = reader(client, before, true).await? {
        memory.statistics.wait(by);
        return Ok(());
    }
    let mut took = Took::default();
    for table in ["pg_statistic", "pg_statistic_ext_data"] {
        let size = "SELECT pg_total_relation_size($1::text::regclass)";
        let row = client.query_one(size, &[&table]).await;
        let size: i64 = row.map_err(|e| without_words(&e))?.try_get(0)?;
        let alone = size <= STATISTICS_UP_TO && !memory.statistics.only_vacuumed();
        let (limits, how) = if alone {
            (BRIEFLY, "VACUUM FULL")
        } else {
            (BOUNDED, "VACUUM (INDEX_CLEANUP ON)")
        };
        let begun = Instant::now();
        let ended = run(client, socket, limits, &format!("{how} {table}"), alone).await?;
        if alone {
            took.alone += begun.elapsed();
        } else {
            took.beside += begun.elapsed();
        }
        match ended.done {
            Ok(()) => {}
            Err(e) if e.is_closed() => return Err(without_words(&e)),
            Err(e) => {
                let late = e.code() == Some(&SqlState::QUERY_CANCELED);
                let why = format!(
                    "{:#}; run {how} {table} during a maintenance window",
                    without_words(&e)
                );
                let now = Instant::now();
                memory.statistics.failed(why, late, took, look, now);
                return Ok(());
            }
        }
    }
    memory.statistics.cleaned(took, look, Instant::now());
    memory.moved(log::end(client).await?);
    Ok(())
}

fn is_busy(error: &tokio_postgres::Error) -> bool {
    [
        &SqlState::LOCK_NOT_AVAILABLE,
        &SqlState::QUERY_CANCELED,
        &SqlState::T_R_DEADLOCK_DETECTED,
    ]
    .into_iter()
    .any(|code| error.code() == Some(code))
}

/// Describes why a stage failed, and the remedy.
fn hindrance(
    error: &tokio_postgres::Error,
    job: &CleaningJob,
    stage: CleaningStage,
    gave_way: bool,
) -> String {
    let by_hand = match stage {
        CleaningStage::Refresh => "REFRESH MATERIALIZED VIEW",
        CleaningStage::Rows if job.small => "VACUUM FULL",
        CleaningStage::Rows => "VACUUM",
        CleaningStage::Statistics => "ANALYZE",
    };
    if !is_busy(error) {
        let error = without_words(error);
        return format!("{error:#}; run {by_hand} manually to see the full error");
    }
    let why = match stage {
        _ if gave_way => "the cleanup was canceled because it blocked other sessions",
        CleaningStage::Refresh if job.table.unique => {
            "the concurrent refresh of the materialized view timed out"
        }
        CleaningStage::Refresh => {
            "the refresh of the materialized view timed out (a refresh that blocks readers is limited to a few seconds; add a unique \
             index to the view to allow a concurrent refresh)"
        }
        CleaningStage::Rows => "the table is continuously in use, so the cleanup could not finish",
        CleaningStage::Statistics => "updating the table's statistics timed out",
    };
    format!("{why}; run {by_hand} during a maintenance window")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::residue::known::{DescribedTable, TableKind};

    #[test]
    fn a_parent_is_cleaned_without_its_heirs() {
        let mut job = CleaningJob {
            table: DescribedTable {
                oid: 1,
                name: "public.visit".into(),
                kind: TableKind::Rows,
                has_heirs: true,
                bytes: 1,
                changes: 0,
                workflows: ["w".to_owned()].into(),
                file: 1,
                unique: false,
            },
            stage: CleaningStage::Rows,
            before: 1,
            small: true,
            failures: 0,
        };
        let sql = |job: &CleaningJob, stage, only| CleaningStep::of(job, stage, only).sql;
        assert_eq!(
            sql(&job, CleaningStage::Rows, true),
            "VACUUM FULL ONLY public.visit"
        );
        // Versions before PostgreSQL 18 do not accept `ONLY` here.
        assert_eq!(
            sql(&job, CleaningStage::Rows, false),
            "VACUUM FULL public.visit"
        );
        let statistics = sql(&job, CleaningStage::Statistics, true);
        assert!(
            statistics.ends_with("ANALYZE ONLY public.visit"),
            "{statistics}"
        );
        job.small = false;
        let vacuum = "VACUUM (INDEX_CLEANUP ON) ONLY public.visit";
        assert_eq!(sql(&job, CleaningStage::Rows, true), vacuum);
    }
}
