//! Reads this instance's replica of the coordination database, in which the operators of a
//! multi-cluster store declare what they need. The primary also creates the database, and drops it
//! once the store is in a single cluster again.
//!
//! An instance cannot verify the document's MAC, and does not need to: only operators and the
//! superuser can write the document.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::postgres::session::{PostgresSocket, Session};
use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_coordination::{Document, schema, store_declaration};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// `CREATE DATABASE` and `DROP DATABASE` can wait for a checkpoint.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(120);

/// The document, or `None` if the store has no coordination database.
pub type SharedDocument = Option<Arc<Document>>;

/// Keeps an instance from becoming eligible for promotion until it records erasures, if any other
/// instance does. This needs no document, so it also holds while a store grows to several clusters.
///
/// An eligible instance stays eligible, or enabling backups would briefly prevent a failover. The
/// operator instead delays the first base backup.
pub(super) fn require_erasure_journal(store: &mut PrivacyDataStore) {
    let records = |instance: &InstanceStatus| instance.records_erasures == Some(true);
    let status = store.status.iter_mut();
    let with_backups = status.filter(|status| status.instances.iter().any(records));
    for instance in with_backups.flat_map(|status| &mut status.instances) {
        if !records(instance) && instance.may_be_primary == Some(true) {
            instance.may_be_primary = None;
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SyncMode {
    ReadOnStandby,
    CreateAndRead,
    Drop,
}

fn select_mode(store: &PrivacyDataStore, is_primary: bool) -> Option<SyncMode> {
    match (store.spec.is_multi_cluster(), is_primary) {
        (false, false) => None,
        (false, true) => Some(SyncMode::Drop),
        (true, false) => Some(SyncMode::ReadOnStandby),
        (true, true) => Some(SyncMode::CreateAndRead),
    }
}

/// Runs the background task that suits the instance's role.
#[derive(Default)]
pub struct CoordinationSync(Option<SyncTask>);

struct SyncTask {
    mode: SyncMode,
    /// The result of this task's latest successful read.
    read: watch::Receiver<Option<SharedDocument>>,
    _task: AbortOnDropHandle<()>,
}

impl CoordinationSync {
    /// Starts or replaces the task, which sends each new document to `documents`.
    pub fn tick(
        &mut self,
        store: &PrivacyDataStore,
        is_primary: bool,
        socket: PostgresSocket,
        documents: &watch::Sender<SharedDocument>,
    ) {
        let mode = select_mode(store, is_primary);
        if mode == self.0.as_ref().map(|task| task.mode) {
            return;
        }
        self.0 = mode.map(|mode| {
            let (read_tx, read) = watch::channel(None);
            let task = run(mode, socket, documents.clone(), read_tx);
            SyncTask {
                mode,
                read,
                _task: AbortOnDropHandle::new(tokio::spawn(task)),
            }
        });
    }

    /// Returns whether `document` was read in the instance's current role. A new primary must not
    /// revoke or drop anything on the basis of a document that it read as a lagging standby.
    #[must_use]
    pub fn is_current(&self, document: &SharedDocument) -> bool {
        self.0.as_ref().is_none_or(|task| {
            task.mode == SyncMode::Drop || task.read.borrow().as_ref() == Some(document)
        })
    }
}

async fn run(
    mode: SyncMode,
    socket: PostgresSocket,
    documents: watch::Sender<SharedDocument>,
    read: watch::Sender<Option<SharedDocument>>,
) {
    let publish = |mut document: SharedDocument| {
        // A reset of the database must not revoke the privileges that other clusters need.
        let previous = documents.borrow().clone();
        if let (Some(current), Some(previous)) = (&mut document, previous) {
            Arc::make_mut(current).fill_undeclared(&previous, store_declaration::RECORD);
        }
        read.send_replace(Some(document.clone()));
        super::send_if_changed(&documents, document);
    };
    let mut logged_error = String::new();
    while let Err(error) = sync(mode, &socket, &publish).await {
        let error = format!("{error:#}");
        if error != logged_error {
            warn!(%error, "failed to access the coordination database");
            logged_error = error;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Follows the document until a statement fails. Returns `Ok` only after dropping the database.
async fn sync(
    mode: SyncMode,
    socket: &PostgresSocket,
    publish: &impl Fn(SharedDocument),
) -> anyhow::Result<()> {
    let connect = |name| Session::connect(&socket.run_dir, socket.port, name, STATEMENT_TIMEOUT);
    let mut session = connect("postgres").await?;
    if mode == SyncMode::Drop {
        // The old declarations must not count if the store gains clusters again.
        publish(None);
        return session.execute(schema::DROP_DATABASE_SQL).await;
    }
    while !session
        .query_exists(schema::DATABASE_EXISTS_SQL, &[])
        .await?
    {
        if mode == SyncMode::CreateAndRead {
            session.execute(schema::CREATE_ROLE_SQL).await?;
            session.execute(schema::CREATE_DATABASE_SQL).await?;
            info!("created the coordination database");
        } else {
            publish(None);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    session = connect(schema::DATABASE).await?;
    if mode == SyncMode::CreateAndRead {
        session.execute(schema::CREATE_TABLE_SQL).await?;
    }
    let mut revision = String::new();
    loop {
        let rows = session.query(schema::READ_SQL, &[&revision]).await?;
        let row = rows.first().context("the table is empty")?;
        if let Some(text) = row.try_get::<_, Option<&str>>(1)? {
            publish(Some(Arc::new(serde_json::from_str(text)?)));
            revision = row.try_get(0)?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
