//! Imports an existing PostgreSQL database (the source) into the application database. Runs as a task
//! in the primary's instance manager.
//!
//! - `runner`: the sequence of phases, and the recovery from an interruption
//! - `inventory`, `preflight`: read the source's catalog, and derive blockers and differences
//! - `roles`: the SQL for roles, grants and settings
//! - `copy`: `pg_dump`, `pg_restore` and ownership
//! - `source`: the source's replication slot and fence
//! - `target`: the store's state row, database and subscription
//! - `verify`: compares rows
//!
//! At most one side accepts application writes. While the import role owns the application database, no
//! client can connect to it, and one quorum commit opens it. The source's fence is lifted only after
//! another quorum commit has ruled out that one. The source's code never runs as the superuser.

mod copy;
mod inventory;
mod preflight;
mod roles;
mod runner;
mod source;
mod target;
mod verify;

use std::path::PathBuf;

use tokio::sync::watch;
use tokio_postgres::types::FromSqlOwned;
use tokio_util::task::AbortOnDropHandle;

pub use self::copy::remove_dump;
pub use self::target::{IS_CLOSED_SQL, create_closed_database, discard_copy, pause};
use crate::postgres::jobs::JobContext;
use crate::postgres::session::{PostgresSocket, redact_error};
use domicile_api::privacy_data_store::{Import, ImportStatus, PrivacyDataStoreSpec};
use domicile_api::{PrivacyDataStore, conditions};

/// The text form of `money` depends on this setting, so both sides need the same one.
const MONEY_OPTION: &str = "-c lc_monetary=C";

/// The parts of the store that an import depends on.
#[derive(Clone, Debug, PartialEq)]
pub struct ImportRequest {
    import: Import,
    spec: PrivacyDataStoreSpec,
    generation: i64,
    is_deleted: bool,
    lacks_backups: bool,
}

impl ImportRequest {
    pub fn from_store(store: &PrivacyDataStore) -> Option<Self> {
        let is_backed_up = store
            .status
            .as_ref()
            .is_some_and(|s| conditions::is_true(&s.conditions, conditions::BACKED_UP));
        Some(Self {
            import: store.spec.import.clone()?,
            spec: store.spec.clone(),
            generation: store.metadata.generation.unwrap_or(0),
            is_deleted: store.metadata.deletion_timestamp.is_some(),
            lacks_backups: store.spec.backup.is_some() && !is_backed_up,
        })
    }
}

/// The resources of the instance that an import uses.
#[derive(Clone)]
pub struct ImportContext {
    pub tools: JobContext,
    pub socket: PostgresSocket,
    pub secret_dir: PathBuf,
    pub database: String,
    pub poll_interval: std::time::Duration,
}

/// A running import, which is aborted on drop. It must not outlive the PostgreSQL process.
pub struct Importer {
    request: watch::Sender<ImportRequest>,
    status: watch::Receiver<Option<ImportStatus>>,
    _task: AbortOnDropHandle<()>,
}

impl Importer {
    pub fn start(context: ImportContext, request: ImportRequest) -> Self {
        let ((request, requests), (reports, status)) =
            (watch::channel(request), watch::channel(None));
        let task = tokio::spawn(Box::pin(runner::run(context, requests, reports)));
        Self {
            request,
            status,
            _task: AbortOnDropHandle::new(task),
        }
    }

    pub fn update(&self, request: ImportRequest) {
        if *self.request.borrow() != request {
            self.request.send_replace(request);
        }
    }

    pub fn status(&self) -> Option<ImportStatus> {
        self.status.borrow().clone()
    }
}

/// Runs a query that returns one value.
async fn query_value<T: FromSqlOwned>(
    client: &tokio_postgres::Client,
    sql: &str,
) -> anyhow::Result<T> {
    Ok(client
        .query_typed_one(sql, &[])
        .await
        .map_err(|e| redact_error(&e))?
        .try_get(0)?)
}

/// Polls until a query returns true. The interval is short because it adds to the downtime.
async fn wait_until(client: &tokio_postgres::Client, sql: &str) -> anyhow::Result<()> {
    while !query_value::<bool>(client, sql).await? {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    Ok(())
}
