//! Runs one cleanup poll: detects new erasures, finds the affected tables, and cleans those that
//! are due.
//!
//! Short jobs run inline, one after another. Long jobs are returned to the caller. No job starts
//! without enough headroom, and no row content is read.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tokio_postgres::Client;
use tracing::info;

use super::clean::{clean, clean_statistics};
use super::connect;
use super::known::{
    CleaningJob, CleaningMemory, CleaningProgress, CleaningStage, DescribedTable, TableKind,
};
use super::readers::reader;
use super::room::Room;
use crate::postgres::session::without_words;
use crate::postgres::statements;
use crate::workflows::{PostgresSocket, WantedRights, tenants};
use domicile_api::names::rights::{Role, role};
use domicile_api::table_name::split_or;

/// Returns the erasure count and the next XID. The count is the number of calls to
/// `domicile.replayed`, which a worker calls for each batch of erased data subjects. Function calls
/// are tracked only for worker roles.
const ERASURES: &str = "SELECT coalesce(sum(pg_stat_get_function_calls(p.oid)), 0)::bigint, \
      pg_snapshot_xmax(pg_current_snapshot())::text::bigint \
    FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace WHERE n.nspname = 'domicile' AND p.proname = 'replayed'";

/// Describes the listed tables and all tables that an erasure reaches from them: partitions,
/// inheritance children, and tables that foreign key actions delete from or update.
const TABLES: &str = "WITH RECURSIVE reached(oid, workflow) AS ( \
      SELECT c.oid, w.workflow FROM unnest($1::text[], $2::text[], $3::text[]) AS w(schema, name, workflow) \
      JOIN pg_namespace n ON n.nspname = w.schema::name \
      JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = w.name::name WHERE c.relkind IN ('r', 'p', 'm') \
      UNION SELECT next.oid, r.workflow FROM reached r, LATERAL ( \
        SELECT i.inhrelid AS oid FROM pg_inherits i WHERE i.inhparent = r.oid \
        UNION ALL SELECT k.conrelid FROM pg_constraint k \
        WHERE k.contype = 'f' AND k.confrelid = r.oid AND k.confdeltype IN ('c', 'n', 'd')) next) \
    SELECT c.oid, format('%I.%I', n.nspname, c.relname), c.relkind::text, pg_total_relation_size(c.oid), \
      pg_stat_get_tuples_deleted(c.oid) + pg_stat_get_tuples_updated(c.oid), array_agg(r.workflow), \
      EXISTS (SELECT FROM pg_inherits i WHERE i.inhparent = c.oid), c.relfilenode, \
      EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisunique AND i.indisvalid AND i.indimmediate \
        AND i.indpred IS NULL AND i.indexprs IS NULL) \
    FROM reached r JOIN pg_class c ON c.oid = r.oid JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE c.relkind IN ('r', 'p', 'm') AND c.relpersistence <> 't' AND c.relispopulated GROUP BY c.oid, n.nspname";

/// Updates `tracker` with new erasures, and runs the short jobs that are due. Returns the long
/// jobs, except for tables in `running_oids`.
///
/// After an error, `tracker` still records the work that was done.
pub async fn clean_erased(
    memory: &mut CleaningMemory,
    wanted: &WantedRights,
    socket: &PostgresSocket,
    room: &Room,
    busy: &BTreeSet<u32>,
    look: Duration,
) -> anyhow::Result<Vec<CleaningJob>> {
    let mut long = Vec::new();
    if wanted.workflows.iter().all(|w| w.tables.is_empty()) {
        return Ok(long);
    }
    let link = connect(socket, &wanted.database).await?;
    let client = &link.client;
    if count_erasures(client, wanted).await? {
        // Earlier erasures were not counted, so clean every table again.
        *memory = CleaningMemory::default();
    }
    let row = client
        .query_one(ERASURES, &[])
        .await
        .map_err(|e| without_words(&e))?;
    let erasures: i64 = row.try_get(0)?;
    let before: i64 = row.try_get(1)?;
    let stirred = memory.count(erasures, Instant::now());
    // A failed reset is returned at the end, so that it does not prevent the table cleanup.
    let forgotten = forget_statements(memory, socket).await;
    if !stirred {
        return forgotten.map(|()| long);
    }
    let seen = tables(client, wanted).await?;
    memory.note(&seen, erasures, before, Instant::now());
    // Do this before the jobs below rebuild more statistics.
    clean_statistics(client, socket, memory, look).await?;
    let mut written = 0;
    for job in memory.due(&seen, look, Instant::now()) {
        if busy.contains(&job.table.oid) || Room::exceeds(&job, written) {
            continue;
        }
        let mut by = room.refuses(&job, written);
        if by.is_none() && job.stage == CleaningStage::Rows {
            by = reader(client, job.before, false).await?;
        }
        if let Some(by) = by {
            memory.waits(&job.table, by);
        } else if job.is_brief() {
            if job.rewrites() {
                written += job.table.bytes;
            }
            let came = clean(client, socket, &job).await;
            let (came, wrong) = match came {
                Ok(came) => (came, None),
                Err(e) => (CleaningProgress::lost(&job), Some(e)),
            };
            memory.worked(&job, came, look, Instant::now());
            if let Some(e) = wrong {
                return Err(e);
            }
        } else {
            long.push(job);
        }
    }
    forgotten.map(|()| long)
}

/// Resets `pg_stat_statements` once for all erasures since the last poll.
async fn forget_statements(
    memory: &mut CleaningMemory,
    socket: &PostgresSocket,
) -> anyhow::Result<()> {
    if memory.has_statements() {
        let link = connect(socket, "postgres").await?;
        statements::forget(&link.client).await?;
        memory.forgot_statements();
    }
    Ok(())
}

/// Enables function call statistics for worker roles that an older version created without them. Open sessions keep their old
/// setting, so they are terminated once all of them are idle, and the worker reconnects. Returns true if counting starts only now.
async fn count_erasures(client: &Client, wanted: &WantedRights) -> anyhow::Result<bool> {
    let workers: Vec<String> = wanted
        .workflows
        .iter()
        .filter(|w| !w.tables.is_empty())
        .map(|w| role(&w.workflow, Role::Worker))
        .collect();
    let new = client
        .query(
            "SELECT format('ALTER ROLE %I SET track_functions = ''all''', r.rolname), r.rolname::text FROM pg_roles r \
             WHERE r.rolname = ANY ($1::text[]) AND NOT 'track_functions=all' = ANY (coalesce(r.rolconfig, '{}')) \
               AND NOT EXISTS (SELECT FROM pg_stat_activity a \
                 WHERE a.usesysid = r.oid AND a.datname = current_database() AND a.state <> 'idle')",
            &[&workers],
        )
        .await
        .map_err(|e| without_words(&e))?;
    let begins = !new.is_empty();
    for row in new {
        let (sql, name): (String, String) = (row.try_get(0)?, row.try_get(1)?);
        client
            .batch_execute(&sql)
            .await
            .map_err(|e| without_words(&e))?;
        let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                   WHERE usename = $1::text::name AND datname = current_database()";
        let ended = client.query(end, &[&name]).await;
        ended.map_err(|e| without_words(&e))?;
        info!(role = %name, "started tracking this role's erasures, so that the erased data can be removed from the data files");
    }
    Ok(begins)
}

async fn tables(client: &Client, wanted: &WantedRights) -> anyhow::Result<Vec<DescribedTable>> {
    let mut schemas = Vec::new();
    let mut names = Vec::new();
    let mut workflows = Vec::new();
    for workflow in &wanted.workflows {
        for table in tenants::expand(client, &workflow.tables).await? {
            let (schema, name) = split_or("public", &table.table);
            schemas.push(schema);
            names.push(name);
            workflows.push(workflow.workflow.as_str());
        }
    }
    let rows = client
        .query(TABLES, &[&schemas, &names, &workflows])
        .await
        .map_err(|e| without_words(&e))?;
    rows.iter()
        .map(|row| {
            let kind: String = row.try_get(2)?;
            let bytes: Option<i64> = row.try_get(3)?;
            let workflows: Vec<String> = row.try_get(5)?;
            Ok(DescribedTable {
                oid: row.try_get(0)?,
                name: row.try_get(1)?,
                kind: match kind.as_str() {
                    "m" => TableKind::View,
                    "p" => TableKind::Partitions,
                    _ => TableKind::Rows,
                },
                has_heirs: row.try_get(6)?,
                bytes: bytes.and_then(|b| b.try_into().ok()).unwrap_or(0),
                changes: row.try_get(4)?,
                workflows: workflows.into_iter().collect::<BTreeSet<_>>(),
                file: row.try_get(7)?,
                unique: row.try_get(8)?,
            })
        })
        .collect()
}
