//! Runs one poll of the primary's residue cleanup: detects new erasures, finds the affected tables,
//! and cleans those that are due. Residue is erased rows that remain in data files, planner
//! statistics or WAL.
//!
//! Short jobs run inline, one after another. Long jobs are returned to the caller. No job starts
//! without enough headroom (free disk space and caught-up standbys), and no row content is read.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tokio_postgres::Client;
use tracing::info;

use super::cleanup::{clean_statistics, clean_table};
use super::connect;
use super::headroom::Headroom;
use super::rewrite_window::RewriteSchedule;
use super::tracker::{
    CleanupJob, CleanupProgress, CleanupStage, CleanupTracker, TableInfo, TableKind,
};
use super::xmin_horizon::find_xmin_holder;
use crate::postgres::session::{PostgresSocket, execute, redact_error};
use crate::postgres::stat_statements;
use crate::workflows::{DesiredAccess, tenants};
use domicile_api::names::rights::{Role, role};
use domicile_api::table_name::split_or;

/// Returns the erasure count and the next XID.
///
/// The erasure count is the number of calls to the function `domicile.replayed`. A worker (a pod
/// that executes privacy requests) calls it after each batch of erasures, to check the standbys'
/// replay progress. Function calls are tracked only for worker roles.
const ERASURE_COUNT_SQL: &str = "SELECT coalesce(sum(pg_stat_get_function_calls(p.oid)), 0)::bigint, \
      pg_snapshot_xmax(pg_current_snapshot())::text::bigint \
    FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace WHERE n.nspname = 'domicile' AND p.proname = 'replayed'";

/// Describes the listed tables and all tables that an erasure reaches from them: partitions,
/// inheritance children, and tables that foreign key actions delete from or update. Also
/// describes the tables whose relfilenode is in `$5`. The size of the tables in `$4` is estimated,
/// because a rewrite may have locked them.
const AFFECTED_TABLES_SQL: &str = concat!(
    "WITH RECURSIVE reached(oid, workflow) AS ( \
      SELECT c.oid, w.workflow FROM unnest($1::text[], $2::text[], $3::text[]) AS w(schema, name, workflow) \
      JOIN pg_namespace n ON n.nspname = w.schema::name \
      JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = w.name::name \
      WHERE c.relkind IN ('r', 'p', 'm') AND ",
    domicile_api::is_user_schema_sql!(),
    " \
      UNION SELECT next.oid, r.workflow FROM reached r, LATERAL ( \
        SELECT i.inhrelid AS oid FROM pg_inherits i WHERE i.inhparent = r.oid \
        UNION ALL SELECT k.conrelid FROM pg_constraint k \
        WHERE k.contype = 'f' AND k.confrelid = r.oid AND k.confdeltype IN ('c', 'n', 'd')) next) \
    SELECT c.oid, format('%I.%I', n.nspname, c.relname), c.relkind::text, \
        CASE WHEN c.oid = ANY ($4) THEN c.relpages * 8192::bigint ELSE pg_total_relation_size(c.oid) END, \
      pg_stat_get_tuples_deleted(c.oid) + pg_stat_get_tuples_updated(c.oid), array_remove(array_agg(r.workflow), NULL), \
      EXISTS (SELECT FROM pg_inherits i WHERE i.inhparent = c.oid), c.relfilenode, \
      EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisunique AND i.indisvalid AND i.indimmediate \
        AND i.indpred IS NULL AND i.indexprs IS NULL) \
    FROM (TABLE reached UNION SELECT oid, NULL FROM pg_class WHERE relfilenode = ANY ($5)) r \
    JOIN pg_class c ON c.oid = r.oid JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE c.relkind IN ('r', 'p', 'm') AND c.relpersistence <> 't' AND c.relispopulated GROUP BY c.oid, n.nspname"
);

/// Updates `tracker` with new erasures, and runs the short jobs that are due. Returns the long
/// jobs, except for tables in `running_oids`.
///
/// After an error, `tracker` still records the work that was done.
pub async fn poll_and_clean(
    tracker: &mut CleanupTracker,
    desired: &DesiredAccess,
    socket: &PostgresSocket,
    headroom: &Headroom,
    running_oids: &BTreeSet<u32>,
    poll_interval: Duration,
) -> anyhow::Result<Vec<CleanupJob>> {
    let mut long_jobs = Vec::new();
    let loaded = match tracker.saved_schedule {
        Some(_) => None,
        None => Some(read_rewrite_schedule(socket, &desired.database).await?),
    };
    // A promised rewrite outlives the rule, partition or workflow that led to it.
    let mut promised = tracker.rewrite_schedule();
    promised.extend(loaded.iter().chain(&tracker.saved_schedule).flatten());
    if promised.is_empty() && desired.workflows.iter().all(|w| w.tables.is_empty()) {
        tracker.resume_rewrites(&[], promised);
        return Ok(long_jobs);
    }
    let connection = connect(socket, &desired.database).await?;
    let client = &connection.client;
    if ensure_erasure_counting(client, desired).await? {
        // Earlier erasures were not counted, so clean every table again.
        *tracker = CleanupTracker::default();
    }
    let row = client
        .query_one(ERASURE_COUNT_SQL, &[])
        .await
        .map_err(|e| redact_error(&e))?;
    let erasure_count: i64 = row.try_get(0)?;
    let xid_horizon: i64 = row.try_get(1)?;
    let needs_inspection = tracker.record_erasure_count(erasure_count, Instant::now());
    // A failed reset is returned at the end, so that it does not prevent the table cleanup.
    let reset_result = reset_statements_if_needed(tracker, socket).await;
    if !needs_inspection {
        return reset_result.map(|()| long_jobs);
    }
    let tables = read_affected_tables(client, desired, running_oids, &promised).await?;
    if running_oids.is_empty() {
        tracker.has_rewrite_space = tables.iter().all(|table| headroom.fits(table.bytes));
    }
    tracker.observe(&tables, erasure_count, xid_horizon, Instant::now());
    if let Some(schedule) = loaded {
        tracker.resume_rewrites(&tables, schedule);
    }
    let save_result = save_rewrite_schedule(tracker, socket, &desired.database).await;
    // Do this before the jobs below rebuild more statistics.
    clean_statistics(client, socket, tracker, poll_interval).await?;
    let mut rewritten_bytes = 0;
    for job in tracker.due_jobs(&tables, poll_interval, Instant::now()) {
        if running_oids.contains(&job.table.oid) || Headroom::exceeds_budget(&job, rewritten_bytes)
        {
            continue;
        }
        let mut blocker = headroom.find_blocker(&job, rewritten_bytes);
        if blocker.is_none() && job.stage == CleanupStage::Vacuum && job.deadline.is_none() {
            blocker = find_xmin_holder(client, job.xid_horizon, false).await?;
        }
        if let Some(blocker) = blocker.take_if(|_| job.deadline.is_some()) {
            // The cooldown lets the plain `VACUUM` run.
            let progress = CleanupProgress {
                remaining: Some(job.stage),
                failure: Some((blocker, false)),
                ..CleanupProgress::default()
            };
            tracker.record_progress(&job, progress, poll_interval, Instant::now());
        } else if let Some(blocker) = blocker {
            tracker.record_blocker(&job.table, blocker);
        } else if job.runs_inline() {
            if job.is_rewrite() {
                rewritten_bytes += job.table.bytes;
            }
            let progress = clean_table(client, socket, &job).await;
            let (progress, error) = match progress {
                Ok(progress) => (progress, None),
                Err(e) => (CleanupProgress::connection_lost(&job), Some(e)),
            };
            tracker.record_progress(&job, progress, poll_interval, Instant::now());
            if let Some(e) = error {
                return Err(e);
            }
        } else {
            long_jobs.push(job);
        }
    }
    reset_result.and(save_result).map(|()| long_jobs)
}

async fn read_rewrite_schedule(
    socket: &PostgresSocket,
    database: &str,
) -> anyhow::Result<RewriteSchedule> {
    const EXISTS_SQL: &str = "SELECT WHERE to_regclass('public.domicile_rewrites') IS NOT NULL";
    const READ_SQL: &str = "SELECT coalesce((SELECT schedule FROM public.domicile_rewrites WHERE database = $1), '{}')";
    let connection = connect(socket, "postgres").await?;
    let table = connection.client.query_opt(EXISTS_SQL, &[]).await;
    if table.map_err(|e| redact_error(&e))?.is_none() {
        return Ok(RewriteSchedule::new());
    }
    let row = connection.client.query_one(READ_SQL, &[&database]).await;
    let schedule = row.map_err(|e| redact_error(&e))?.try_get(0)?;
    Ok(serde_json::from_value(schedule)?)
}

/// Keeps the schedule in a replicated table, so that no restart or failover hides a missed rewrite.
async fn save_rewrite_schedule(
    tracker: &mut CleanupTracker,
    socket: &PostgresSocket,
    database: &str,
) -> anyhow::Result<()> {
    const CREATE_SQL: &str = "CREATE TABLE IF NOT EXISTS public.domicile_rewrites (database text PRIMARY KEY, schedule jsonb)";
    const WRITE_SQL: &str = "INSERT INTO public.domicile_rewrites VALUES ($1, $2) ON CONFLICT (database) DO UPDATE SET schedule = $2";
    let (schedule, saved) = (tracker.rewrite_schedule(), tracker.saved_schedule.as_ref());
    if saved.is_none_or(|saved| *saved == schedule) {
        return Ok(());
    }
    let connection = connect(socket, "postgres").await?;
    execute(&connection.client, CREATE_SQL).await?;
    connection
        .client
        .execute(WRITE_SQL, &[&database, &serde_json::to_value(&schedule)?])
        .await
        .map_err(|e| redact_error(&e))?;
    tracker.saved_schedule = Some(schedule);
    Ok(())
}

/// Resets `pg_stat_statements` once for all erasures since the last poll.
async fn reset_statements_if_needed(
    tracker: &mut CleanupTracker,
    socket: &PostgresSocket,
) -> anyhow::Result<()> {
    if tracker.needs_statement_reset() {
        let connection = connect(socket, "postgres").await?;
        stat_statements::reset_on_primary(&connection.client).await?;
        tracker.record_statement_reset();
    }
    Ok(())
}

/// Enables function call statistics for worker roles that an older version created without them.
/// Open sessions keep their old setting, so they are terminated once all of them are idle, and the
/// worker reconnects. Returns whether this call enabled the statistics for any role.
async fn ensure_erasure_counting(client: &Client, desired: &DesiredAccess) -> anyhow::Result<bool> {
    let workers: Vec<String> = desired
        .workflows
        .iter()
        .filter(|w| !w.tables.is_empty())
        .map(|w| role(&w.workflow, Role::Worker))
        .collect();
    let untracked_roles = client
        .query(
            "SELECT format('ALTER ROLE %I SET track_functions = ''all''', r.rolname), r.rolname::text FROM pg_roles r \
             WHERE r.rolname = ANY ($1::text[]) AND NOT 'track_functions=all' = ANY (coalesce(r.rolconfig, '{}')) \
               AND NOT EXISTS (SELECT FROM pg_stat_activity a \
                 WHERE a.usesysid = r.oid AND a.datname = current_database() AND a.state <> 'idle')",
            &[&workers],
        )
        .await
        .map_err(|e| redact_error(&e))?;
    let newly_enabled = !untracked_roles.is_empty();
    for row in untracked_roles {
        let (sql, name): (String, String) = (row.try_get(0)?, row.try_get(1)?);
        client
            .batch_execute(&sql)
            .await
            .map_err(|e| redact_error(&e))?;
        let terminate_sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                   WHERE usename = $1::text::name AND datname = current_database()";
        let result = client.query(terminate_sql, &[&name]).await;
        result.map_err(|e| redact_error(&e))?;
        info!(role = %name, "started tracking this role's erasures, so that the erased data can be removed from the data files");
    }
    Ok(newly_enabled)
}

async fn read_affected_tables(
    client: &Client,
    desired: &DesiredAccess,
    running_oids: &BTreeSet<u32>,
    promised: &RewriteSchedule,
) -> anyhow::Result<Vec<TableInfo>> {
    let mut schemas = Vec::new();
    let mut names = Vec::new();
    let mut workflows = Vec::new();
    for workflow in &desired.workflows {
        for table in tenants::expand_patterns(client, &workflow.tables).await? {
            // Workers only read this table, so they leave no residue in it.
            if !table.delete && table.clear_columns.is_empty() {
                continue;
            }
            let (schema, name) = split_or("public", &table.table);
            schemas.push(schema);
            names.push(name);
            workflows.push(workflow.workflow.as_str());
        }
    }
    let rows = client
        .query(
            AFFECTED_TABLES_SQL,
            &[
                &schemas,
                &names,
                &workflows,
                &Vec::from_iter(running_oids),
                &Vec::from_iter(promised.keys()),
            ],
        )
        .await
        .map_err(|e| redact_error(&e))?;
    rows.iter()
        .map(|row| {
            let kind: String = row.try_get(2)?;
            let bytes: Option<i64> = row.try_get(3)?;
            let mut workflows: Vec<String> = row.try_get(5)?;
            // Any workflow may have promised the rewrite of a table that no rule reaches any longer.
            if workflows.is_empty() {
                workflows.extend(desired.workflows.iter().map(|w| w.workflow.clone()));
            }
            Ok(TableInfo {
                oid: row.try_get(0)?,
                name: row.try_get(1)?,
                kind: match kind.as_str() {
                    "m" => TableKind::MaterializedView,
                    "p" => TableKind::Partitioned,
                    _ => TableKind::Regular,
                },
                has_children: row.try_get(6)?,
                bytes: bytes.and_then(|b| b.try_into().ok()).unwrap_or(0),
                changed_rows: row.try_get(4)?,
                workflows: workflows.into_iter().collect::<BTreeSet<_>>(),
                relfilenode: row.try_get(7)?,
                has_unique_index: row.try_get(8)?,
            })
        })
        .collect()
}
