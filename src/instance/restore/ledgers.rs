//! Brings the workflow ledgers up to date after a point-in-time recovery.
//!
//! Requests that were submitted after the recovery target, and their evidence, must not be lost. A
//! temporary second copy is therefore recovered to the end of the WAL, and its ledgers replace the
//! older ones. A restored store never keeps an outdated ledger.

use std::path::Path;
use std::time::Duration;

use postgres_protocol::escape::escape_identifier;
use tracing::info;

use super::choice::{self, Choice};
use super::recovery::RecoveredPostgres;
use super::{Copying, STATEMENT, open};
use crate::postgres::jobs::{Tools, supervise};
use crate::postgres::programs;
use crate::postgres::session::{Link, without_words};
use crate::postgres::volume::OLD;
use domicile_api::names::{POSTGRES_PORT, SUPERUSER, rights};
use domicile_backup::backups::Moment;
use domicile_backup::layout::WORKFLOWS;
use domicile_backup::place::Mounted;
use domicile_ledger::record::note_restore;
use domicile_ledger::roles;

const LEDGERS: &str =
    "SELECT datname::text FROM pg_database WHERE datname LIKE 'rights-%' ORDER BY 1";

/// Returns whether the source store ever had ledgers, even if only after the recovery target.
pub async fn were_there(mounted: &Mounted, choice: &Choice) -> Result<bool, String> {
    for folder in std::iter::once(&choice.folder).chain(&choice.relatives) {
        let said = open(mounted, folder)?.get(WORKFLOWS, 1 << 10).await;
        if said
            .map_err(|e| format!("failed to read the backups: {e}"))?
            .is_some()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn workflows(server: &RecoveredPostgres) -> Result<Vec<String>, String> {
    let link = connect(server, "postgres").await?;
    let rows = link.client.query(LEDGERS, &[]).await;
    let rows =
        rows.map_err(|e| format!("failed to list the ledger databases: {}", without_words(&e)))?;
    let names = rows
        .iter()
        .filter_map(|row| row.try_get::<_, String>(0).ok());
    let prefix = rights::database("");
    Ok(names
        .filter_map(|name| name.strip_prefix(&prefix).map(str::to_owned))
        .collect())
}

async fn connect(server: &RecoveredPostgres, database: &str) -> Result<Link, String> {
    let link = Link::connect(&server.run, POSTGRES_PORT, database, "", STATEMENT).await;
    link.map_err(|e| format!("failed to connect to the restored PostgreSQL server: {e:#}"))
}

/// Replaces the ledgers on the `restored` server with their latest archived state.
pub async fn replace(
    copy: &Copying<'_>,
    choice: &Choice,
    restored: &RecoveredPostgres,
) -> Result<(), String> {
    info!(
        "restoring a temporary second copy of the database with all archived WAL, to recover the privacy requests that were submitted \
         after the recovery target"
    );
    // Ignore the lineages of a later store with the same name.
    let own = Some(choice.line.system_identifier.as_str());
    let latest = choice::find(copy.mounted, copy.keys, Moment::Latest, own).await?;
    let folder = copy.volume.root().join(OLD);
    let second = copy.make(&latest, Moment::Latest, &folder, "ledgers").await;
    let (mut second, _) = second.map_err(|why| {
        format!("failed to restore the temporary second copy of the database, from which the latest state of privacy requests is \
            recovered: {why}")
    })?;
    let all = workflows(&second).await?;
    for workflow in &all {
        let file = folder.join("ledger.dump");
        dump(copy.tools, &second, workflow, &file).await?;
        exchange(copy.tools, restored, workflow, &file).await?;
        info!(
            workflow,
            "restored the workflow's ledger (its database of privacy requests) to the latest archived state"
        );
    }
    second.stop().await?;
    let removed = tokio::task::spawn_blocking(move || std::fs::remove_dir_all(folder)).await;
    let removed = removed.map_err(std::io::Error::other).and_then(|done| done);
    removed.map_err(|e| format!("failed to remove the temporary second copy of the database: {e}"))
}

async fn dump(
    tools: &Tools,
    from: &RecoveredPostgres,
    workflow: &str,
    file: &Path,
) -> Result<(), String> {
    let mut command = programs::command(&tools.programs.dir, "pg_dump");
    command.arg("--format=custom").arg("--file").arg(file);
    at(&mut command, from, &rights::database(workflow));
    supervise(command, "pg_dump", tools, None, Duration::MAX).await
}

async fn exchange(
    tools: &Tools,
    to: &RecoveredPostgres,
    workflow: &str,
    file: &Path,
) -> Result<(), String> {
    let link = connect(to, "postgres").await?;
    let failed =
        |e: anyhow::Error| format!("failed to restore the ledger of workflow {workflow}: {e:#}");
    // The workflow's roles may have been created after the recovery target.
    roles::prepare(&link.client, workflow)
        .await
        .map_err(failed)?;
    let name = escape_identifier(&rights::database(workflow));
    let drop = format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)");
    let dropped = link.client.batch_execute(&drop).await;
    dropped.map_err(|e| failed(without_words(&e)))?;
    let mut command = programs::command(&tools.programs.dir, "pg_restore");
    command.args(["--create", "--exit-on-error"]);
    at(&mut command, to, "postgres");
    command.arg(file);
    supervise(command, "pg_restore", tools, None, Duration::MAX).await?;
    let link = connect(to, &rights::database(workflow)).await?;
    note_restore(&link.client).await.map_err(failed)
}

fn at(command: &mut tokio::process::Command, server: &RecoveredPostgres, database: &str) {
    command
        .arg(format!("--host={}", server.run.display()))
        .arg(format!("--port={POSTGRES_PORT}"))
        .arg(format!("--username={SUPERUSER}"))
        .arg(format!("--dbname={database}"))
        .arg("--no-password");
}
