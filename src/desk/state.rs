//! Holds the state that all HTTP handlers of the desk share: the configuration of its
//! `RightsWorkflow`, connections to the ledger database, and concurrency limits.
//!
//! The only cached ledger data is the latest task list (the requests that wait for manual work),
//! which is shown while no ledger instance responds. It contains no personal data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use domicile_api::names::rights::{Role, role};
use domicile_api::rights_workflow::Regime;
use domicile_gateway::api::archive::MAX_CONCURRENT_DOWNLOADS;
use domicile_ledger::desk::{TaskKind, TaskList};
use domicile_ledger::standby_reads::{LedgerReader, ReadResult};
use domicile_ledger::{Ledger, WorkNotifier};
use domicile_requests::model::PrivacyRequestKind;
use domicile_requests::workflow_file::Workflow;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::ui_text::IdentifierLabels;
use crate::user::Authenticator;

/// A page holds a connection for only a few milliseconds.
const CONNECTIONS_PER_INSTANCE: usize = 4;
/// How often the task list is read, so that it is cached before an outage.
const CACHE_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// A cached task list that is older than this is not shown.
const MAX_CACHE_AGE: Duration = Duration::from_secs(600);
/// A spreadsheet of 100,000 rows takes half of the desk's default memory.
const MAX_CONCURRENT_IMPORTS: usize = 1;
const MAX_CACHED_TASKS: u16 = 200;

/// The shared state of one workflow's desk.
pub struct Desk {
    pub(crate) namespace: String,
    pub(crate) workflow_name: String,
    /// The names of the identifiers by which the workflow finds data subjects, such as `email`.
    pub(crate) identifiers: Vec<String>,
    pub(crate) identifier_labels: IdentifierLabels,
    /// The laws, identifiers and targets against which new requests are validated.
    pub(crate) workflow: Workflow,
    /// Set while the workflow is being deleted.
    pub(crate) rejects_new_requests: bool,
    /// Set if the residency policy does not permit exports where the desk runs.
    pub(crate) refuses_exports: bool,
    /// Reads from any ledger instance that responds.
    pub(crate) reader: LedgerReader,
    /// Connects to the ledger's primary.
    pub(crate) writer: Ledger,
    /// Notifies the workers (the pods that execute requests) of new work.
    pub(crate) notifier: WorkNotifier,
    /// The directory of the workflow's encryption keys. They are rarely needed, so they are read on
    /// each use.
    pub(crate) keys_dir: PathBuf,
    /// The directory of the custom letter templates.
    pub(crate) letters_dir: PathBuf,
    /// Limits concurrent export downloads, each of which takes a thread and a few MiB.
    pub(crate) export_permits: Arc<Semaphore>,
    /// Limits the spreadsheets that are being parsed or submitted.
    pub(crate) import_permits: Arc<Semaphore>,
    /// Serializes slow queries such as the yearly metrics. They take seconds on a large ledger and
    /// must not delay user actions.
    pub(crate) slow_query_permits: Semaphore,
    pub(crate) authenticator: Arc<dyn Authenticator>,
    cached_tasks: Mutex<Option<ReadResult<TaskList>>>,
}

impl Desk {
    /// Creates the state without connecting. `tls` is the directory of the ledger client
    /// certificate. Fails if the ledger has no hosts.
    pub fn new(
        workflow: &Workflow,
        tls: &Path,
        keys_dir: &Path,
        authenticator: Arc<dyn Authenticator>,
    ) -> anyhow::Result<Self> {
        let user = role(&workflow.name, Role::Desk);
        let reader = LedgerReader::new(
            &workflow.ledger,
            &user,
            tls,
            CONNECTIONS_PER_INSTANCE,
            "domicile desk",
        )?;
        let writer = Ledger::for_workflow(
            workflow,
            Role::Desk,
            tls,
            CONNECTIONS_PER_INSTANCE,
            "domicile desk",
        )?;
        Ok(Self {
            namespace: workflow.namespace.clone(),
            workflow_name: workflow.name.clone(),
            identifiers: workflow.identifiers.clone(),
            identifier_labels: IdentifierLabels::default(),
            workflow: workflow.clone(),
            rejects_new_requests: false,
            refuses_exports: false,
            reader,
            notifier: writer.work_notifier(),
            writer,
            keys_dir: keys_dir.to_owned(),
            letters_dir: PathBuf::new(),
            export_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_DOWNLOADS)),
            import_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_IMPORTS)),
            slow_query_permits: Semaphore::new(1),
            authenticator,
            cached_tasks: Mutex::default(),
        })
    }

    /// Sets whether new requests are rejected because the workflow is being deleted.
    #[must_use]
    pub fn with_new_requests_rejected(self, rejects_new_requests: bool) -> Self {
        Self {
            rejects_new_requests,
            ..self
        }
    }

    #[must_use]
    pub fn with_exports_refused(self, refuses_exports: bool) -> Self {
        Self {
            refuses_exports,
            ..self
        }
    }

    /// Sets the request types that their submitter may not approve.
    #[must_use]
    pub fn with_two_person_approval(mut self, kinds: &[PrivacyRequestKind]) -> Self {
        // The desk's own spec stays current while an invalid workflow keeps its previous
        // `workflow.json`.
        self.workflow.second_person = kinds.to_vec();
        self
    }

    /// Returns whether a user other than the submitter must approve such a request. An empty `laws`
    /// stands for all of the workflow's laws.
    pub(crate) fn requires_two_person_approval(
        &self,
        kind: PrivacyRequestKind,
        laws: &[Regime],
    ) -> bool {
        self.workflow.requires_two_person_approval(kind, laws)
    }

    /// Sets the directory of the custom letter templates, which need not exist.
    #[must_use]
    pub fn with_letters_dir(self, letters_dir: &Path) -> Self {
        let letters_dir = letters_dir.to_owned();
        Self {
            letters_dir,
            ..self
        }
    }

    /// Sets the display labels of identifiers, by name.
    #[must_use]
    pub fn with_identifier_labels(mut self, labels: BTreeMap<String, String>) -> Self {
        self.identifier_labels = IdentifierLabels(labels);
        self
    }

    /// Tracks the LSN of the ledger's primary, by which the age of a standby's data is measured,
    /// and refreshes the cached task list. Never returns.
    pub async fn run_background_tasks(&self) {
        tokio::join!(self.reader.track_primary_lsn(), self.refresh_task_cache());
    }

    async fn refresh_task_cache(&self) {
        let mut was_reachable = None;
        loop {
            let result = self
                .reader
                .list_tasks(&TaskKind::ALL, None, MAX_CACHED_TASKS)
                .await;
            if was_reachable != Some(result.is_ok()) {
                was_reachable = Some(result.is_ok());
                match &result {
                    Ok(_) => info!("connected to the ledger"),
                    Err(e) => warn!(error = %e, "failed to read the task list from the ledger"),
                }
            }
            if let Ok(result) = result {
                let mut cached = self
                    .cached_tasks
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner);
                // A standby that has just reconnected may return older data than the cache has.
                if cached
                    .as_ref()
                    .is_none_or(|cached| cached.as_of <= result.as_of)
                {
                    *cached = Some(result);
                }
            }
            sleep(CACHE_REFRESH_INTERVAL).await;
        }
    }

    /// Returns whether the task list has been read once. Until then, this replica has no list to
    /// show during a ledger outage, so it must not replace a replica that has one.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.cached_tasks
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .is_some()
    }

    /// Returns the cached task list, unless it is older than [`MAX_CACHE_AGE`].
    pub(crate) fn cached_task_list(&self) -> Option<ReadResult<TaskList>> {
        let cached = self
            .cached_tasks
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        cached
            .clone()
            .filter(|cached| cached.age().is_some_and(|age| age <= MAX_CACHE_AGE))
    }
}
