//! The state that all request handlers share.
//!
//! The only cached ledger data is the latest task list, which is shown while no ledger instance
//! responds. It contains no personal data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use domicile_api::names::rights::{Role, role};
use domicile_api::rights_desk::RequestKind;
use domicile_api::rights_workflow::Regime;
use domicile_ledger::desk::{TaskList, TaskKind};
use domicile_ledger::instances::{ReadResult, LedgerReader};
use domicile_ledger::model::PrivacyRequestKind;
use domicile_ledger::workflow_file::Workflow;
use domicile_ledger::{Ledger, WorkNotifier};
use domicile_rights::gateway::api::archive::MAX_CONCURRENT_DOWNLOADS;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::visitor::Reception;
use crate::words::IdentifierLabels;

/// A page holds a connection for only a few milliseconds.
const CONNECTIONS: usize = 4;
/// How often the task list is read, so that it is cached before an outage.
const REFRESH: Duration = Duration::from_secs(5);
/// A cached task list that is older than this is not shown.
const KEPT: Duration = Duration::from_secs(600);
/// A spreadsheet of 100,000 rows takes half of the desk's default memory.
const TABLES: usize = 1;
const ENTRIES: u16 = 200;

/// The shared state of one workflow's desk.
pub struct Desk {
    pub(crate) namespace: String,
    pub(crate) workflow: String,
    /// The names of the workflow's identifiers.
    pub(crate) identifiers: Vec<String>,
    pub(crate) identifier_labels: IdentifierLabels,
    /// The laws, identifiers and targets against which new requests are validated.
    pub(crate) rules: Workflow,
    /// Set while the workflow is being deleted.
    pub(crate) closing: bool,
    /// Reads from any ledger instance that responds.
    pub(crate) ledger: LedgerReader,
    /// Connects to the ledger's primary.
    pub(crate) writing: Ledger,
    pub(crate) waker: WorkNotifier,
    /// The directory of the workflow's encryption keys. They are rarely needed, so they are read on
    /// each use.
    pub(crate) keys: PathBuf,
    /// The directory of the custom letter templates.
    pub(crate) letters: PathBuf,
    /// Limits concurrent export downloads, each of which takes a thread and a few MiB.
    pub(crate) copies: Arc<Semaphore>,
    /// Limits the spreadsheets that are being parsed or submitted.
    pub(crate) tables: Arc<Semaphore>,
    /// Serializes slow queries such as the yearly metrics. They take seconds on a large ledger and
    /// must not delay user actions.
    pub(crate) counting: Semaphore,
    pub(crate) reception: Arc<dyn Reception>,
    last: Mutex<Option<ReadResult<TaskList>>>,
}

impl Desk {
    /// Creates the state without connecting. `tls` is the directory of the ledger client
    /// certificate. Fails if the ledger has no hosts.
    pub fn new(
        workflow: &Workflow,
        tls: &Path,
        keys: &Path,
        reception: Arc<dyn Reception>,
    ) -> anyhow::Result<Self> {
        let user = role(&workflow.name, Role::Desk);
        let ledger = LedgerReader::new(&workflow.ledger, &user, tls, CONNECTIONS, "domicile desk")?;
        let writing = Ledger::new(&workflow.ledger, &user, tls, CONNECTIONS, "domicile desk")?;
        Ok(Self {
            namespace: workflow.namespace.clone(),
            workflow: workflow.name.clone(),
            identifiers: workflow.identifiers.clone(),
            identifier_labels: IdentifierLabels::default(),
            rules: workflow.clone(),
            closing: false,
            ledger,
            waker: writing.work_notifier(),
            writing,
            keys: keys.to_owned(),
            letters: PathBuf::new(),
            copies: Arc::new(Semaphore::new(MAX_CONCURRENT_DOWNLOADS)),
            tables: Arc::new(Semaphore::new(TABLES)),
            counting: Semaphore::new(1),
            reception,
            last: Mutex::default(),
        })
    }

    /// Sets whether new requests are rejected because the workflow is being deleted.
    #[must_use]
    pub fn closing(self, closing: bool) -> Self {
        Self { closing, ..self }
    }

    /// Sets the request types that their submitter may not approve.
    #[must_use]
    pub fn second_person(mut self, kinds: &[RequestKind]) -> Self {
        // The desk's own spec stays current while an invalid workflow keeps its previous `workflow.json`.
        self.rules.second_person = kinds.to_vec();
        self
    }

    /// Returns whether a user other than the submitter must approve such a request. An empty `laws`
    /// stands for all of the workflow's laws.
    pub(crate) fn takes_another(&self, kind: PrivacyRequestKind, laws: &[Regime]) -> bool {
        self.rules.requires_two_person_approval(kind, laws)
    }

    /// Sets the directory of the custom letter templates, which need not exist.
    #[must_use]
    pub fn with_letters(self, letters: &Path) -> Self {
        let letters = letters.to_owned();
        Self { letters, ..self }
    }

    /// Sets the display labels of identifiers, by name.
    #[must_use]
    pub fn with_identifier_labels(mut self, labels: BTreeMap<String, String>) -> Self {
        self.identifier_labels = IdentifierLabels(labels);
        self
    }

    /// Tracks the primary's LSN and refreshes the task cache. Never returns.
    pub async fn follow(&self) {
        tokio::join!(self.ledger.track_primary_lsn(), self.keep_reading());
    }

    async fn keep_reading(&self) {
        let mut answers = None;
        loop {
            let read = self.ledger.list_tasks(&TaskKind::ALL, None, ENTRIES).await;
            if answers != Some(read.is_ok()) {
                answers = Some(read.is_ok());
                match &read {
                    Ok(_) => info!("connected to the ledger"),
                    Err(e) => warn!(error = %e, "failed to read the task list from the ledger"),
                }
            }
            if let Ok(read) = read {
                let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
                // A standby that has just reconnected may return older data than the cache has.
                if last.as_ref().is_none_or(|last| last.as_of <= read.as_of) {
                    *last = Some(read);
                }
            }
            sleep(REFRESH).await;
        }
    }

    /// Returns whether the task list has been read once. Until then, this replica must not replace
    /// one that has a cached list.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.last
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .is_some()
    }

    /// Returns the cached task list, unless it is older than [`MAX_CACHE_AGE`].
    pub(crate) fn remembered(&self) -> Option<ReadResult<TaskList>> {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.clone()
            .filter(|last| last.age().is_some_and(|age| age <= KEPT))
    }
}
