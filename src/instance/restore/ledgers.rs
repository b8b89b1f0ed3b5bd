//! Brings the ledgers up to date after a point-in-time recovery. Their databases are named
//! `rights-*`.
//!
//! Requests that were submitted after the recovery target, and the records of what was erased, must
//! not be lost. A temporary copy of the backup is therefore recovered to the end of the WAL,
//! and its ledgers replace the older ones. That copy is deleted before the main one is extracted,
//! so the volume needs room for only one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use postgres_protocol::escape::escape_identifier;
use tracing::info;

use super::recovery::RecoveredPostgres;
use super::selection::{self, SelectedBackup};
use super::{RestoreContext, SQL_TIMEOUT, open_lineage};
use crate::archiving::restore_hints::read_sequences;
use crate::postgres::binaries;
use crate::postgres::jobs::{JobContext, run_tool, watch_tool};
use crate::postgres::session::{Session, redact_error};
use crate::postgres::volume::OLD_DATA_DIR;
use domicile_api::names::{POSTGRES_PORT, rights};
use domicile_backup::base_backup::RecoveryTarget;
use domicile_backup::layout::WORKFLOWS_MARKER_FILE;
use domicile_backup::mounted_secret::BackupSecret;
use domicile_backup::restore_request::RestoreRequest;
use domicile_backup::source_history::{IssuedValue, JournalGap, describe_unaccepted};
use domicile_ledger::audit_log::log_restore;
use domicile_ledger::roles;
use domicile_ledger::suppression::mark_incomplete;
use domicile_shared::encryption::Keyring;
use domicile_shared::postgres::local::Login;

const LIST_LEDGERS_SQL: &str =
    "SELECT datname::text FROM pg_database WHERE datname LIKE 'rights-%' ORDER BY 1";

/// Returns whether the source store ever had ledgers, even if only after the recovery target.
pub async fn source_had_ledgers(
    mounted: &BackupSecret,
    selected: &SelectedBackup,
) -> anyhow::Result<bool> {
    for dir in std::iter::once(&selected.lineage_dir).chain(&selected.related_dirs) {
        let marker = open_lineage(mounted, dir)?
            .get(WORKFLOWS_MARKER_FILE, 1 << 10)
            .await;
        if marker.context("failed to read the backups")?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the names of the ledgers' databases.
pub async fn list_databases(server: &RecoveredPostgres) -> anyhow::Result<Vec<String>> {
    let connection = server.connect("postgres").await?;
    let rows = connection
        .client
        .query(LIST_LEDGERS_SQL, &[])
        .await
        .map_err(|e| redact_error(&e))
        .context("failed to list the ledger databases")?;
    Ok(rows
        .iter()
        .map(|row| row.try_get(0))
        .collect::<Result<_, _>>()?)
}

/// Records that the ledgers may lack the opt-outs that the source store had not archived.
pub async fn mark_all_incomplete(server: &RecoveredPostgres) -> anyhow::Result<()> {
    for database in list_databases(server).await? {
        mark_incomplete(
            &server.connect(&database).await?.client,
            jiff::Timestamp::now(),
        )
        .await?;
    }
    Ok(())
}

/// The dumps of the ledgers in their latest state.
pub struct LatestLedgers {
    /// Has the binaries that wrote the dumps, which may be newer than the restored server.
    tools: JobContext,
    dir: PathBuf,
    workflows: Vec<String>,
    /// The last values of the application database's sequences in that state.
    issued: Vec<IssuedValue>,
}

impl LatestLedgers {
    /// Replaces the ledgers on the `restored` server, and returns the sequences' values.
    pub async fn restore(self, restored: &RecoveredPostgres) -> anyhow::Result<Vec<IssuedValue>> {
        for workflow in &self.workflows {
            restore_ledger(&self.tools, restored, workflow, &self.dir.join(workflow)).await?;
            info!(
                workflow,
                "restored the workflow's ledger (its database of privacy requests) to the latest archived state"
            );
        }
        tokio::fs::remove_dir_all(&self.dir)
            .await
            .context("failed to remove the dumps of the ledgers")?;
        Ok(self.issued)
    }
}

/// Selects the backup in the folder of `mounted` that has the latest state of the ledgers.
pub async fn select_latest(
    mounted: &BackupSecret,
    keys: &Keyring,
    selected: &SelectedBackup,
    request: &RestoreRequest,
) -> anyhow::Result<SelectedBackup> {
    // Ignore the lineages of a later store with the same name.
    let system_identifier = Some(selected.lineage.system_identifier.as_str());
    let mut latest =
        selection::select_backup(mounted, keys, RecoveryTarget::Latest, system_identifier).await?;
    let gap = latest.superseded_at.take().map(|at| {
        let cause = format!(
            "has completed no base backup since it began a new backup lineage at {at:.0}, so the restore would lack the privacy \
             requests, legal holds and opt-outs since then (if it still runs, wait for its base backup)"
        );
        JournalGap::new(&request.store, cause)
    });
    match describe_unaccepted(gap.as_slice(), &request.accept_missing_erasures) {
        Some(message) => bail!(message),
        None => Ok(latest),
    }
}

/// Dumps the ledgers of the backup `latest`, with all of its WAL.
pub async fn dump_latest(
    context: &RestoreContext<'_>,
    latest: &SelectedBackup,
    database: &str,
) -> anyhow::Result<LatestLedgers> {
    info!(
        "restoring a temporary copy of the database with all archived WAL, to recover the privacy requests that were submitted \
         after the recovery target"
    );
    let (dir, pgdata) = (
        context.volume.root().join(OLD_DATA_DIR),
        context.volume.staging_dir(),
    );
    let (mut temporary, _) = context
        .restore_into(latest, RecoveryTarget::Latest, &pgdata, "ledgers")
        .await
        .context(
            "failed to restore the temporary copy of the database, from which the latest \
             state of privacy requests is recovered",
        )?;
    let (databases, prefix) = (list_databases(&temporary).await?, rights::database(""));
    let workflows = Vec::from_iter(
        databases
            .iter()
            .filter_map(|name| Some(name.strip_prefix(&prefix)?.to_owned())),
    );
    domicile_shared::tls::create_private_dir(&dir)?;
    for workflow in &workflows {
        dump_ledger(context.tools, &temporary, workflow, &dir.join(workflow)).await?;
    }
    let issued = async {
        read_sequences(
            &Session::connect(&temporary.run_dir, POSTGRES_PORT, database, SQL_TIMEOUT).await?,
        )
        .await
    };
    // The restore may be due to the loss of that database.
    let issued = Box::pin(issued).await.unwrap_or_default();
    temporary.stop().await?;
    tokio::fs::remove_dir_all(pgdata)
        .await
        .context("failed to remove the temporary copy of the database")?;
    Ok(LatestLedgers {
        tools: context.tools.clone(),
        dir,
        workflows,
        issued,
    })
}

async fn dump_ledger(
    tools: &JobContext,
    source: &RecoveredPostgres,
    workflow: &str,
    file: &Path,
) -> anyhow::Result<()> {
    let mut command = binaries::command(&tools.binaries.dir, "pg_dump");
    command.arg("--format=custom").arg("--file").arg(file);
    add_connection_args(&mut command, source, &rights::database(workflow));
    run_tool(command, "pg_dump", tools, None, Duration::MAX).await?;
    Ok(())
}

async fn restore_ledger(
    tools: &JobContext,
    target: &RecoveredPostgres,
    workflow: &str,
    file: &Path,
) -> anyhow::Result<()> {
    let connection = target.connect("postgres").await?;
    let restore_error = |e: anyhow::Error| {
        e.context(format!(
            "failed to restore the ledger of workflow {workflow}"
        ))
    };
    // The workflow's roles may have been created after the recovery target.
    roles::ensure_roles_and_database(&connection.client, workflow, false)
        .await
        .map_err(restore_error)?;
    let name = escape_identifier(&rights::database(workflow));
    let drop_sql = format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)");
    connection
        .client
        .batch_execute(&drop_sql)
        .await
        .map_err(|e| restore_error(redact_error(&e)))?;
    let mut command = binaries::command(&tools.binaries.dir, "pg_restore");
    command.args(["--create"]);
    add_connection_args(&mut command, target, "postgres");
    command.arg(file);
    // From PostgreSQL 17 on, a dump sets this parameter, which an older server does not know.
    let (mut error, mut has_finished) = (None, false);
    let on_line = |line: &str| {
        has_finished |= line.contains("errors ignored on restore");
        if line.starts_with("pg_restore: error:") && !line.ends_with("\"transaction_timeout\"") {
            error.get_or_insert_with(|| line.to_owned());
        }
    };
    let succeeded = watch_tool(command, "pg_restore", tools, None, Duration::MAX, on_line).await?;
    if error.is_some() || !(succeeded || has_finished) {
        return Err(restore_error(anyhow!(
            error.unwrap_or_else(|| "pg_restore failed".to_owned())
        )));
    }
    let connection = target.connect(&rights::database(workflow)).await?;
    log_restore(&connection.client).await.map_err(restore_error)
}

fn add_connection_args(
    command: &mut tokio::process::Command,
    server: &RecoveredPostgres,
    database: &str,
) {
    command
        .arg(format!("--host={}", server.run_dir.display()))
        .arg(format!("--port={POSTGRES_PORT}"))
        .arg(format!("--dbname={database}"))
        .arg("--no-password")
        .envs(Login::Superuser.client_env(""));
}
