//! Client and schema of the ledger: the PostgreSQL database of a workflow's privacy requests. A
//! workflow (a `RightsWorkflow` resource) lists targets, the systems from which personal data is
//! erased or exported, and each request has one step (unit of work) per target. The ledger is in
//! the PostgreSQL cluster that the workflow's `ledgerRef` names.
//!
//! All state transitions are SQL functions (`functions/*.sql`) that run in one transaction and use
//! the database's clock. There are four client roles: gateway (the HTTPS API), worker (executes
//! steps), observer (the operator) and desk (the web console). They can execute only the functions
//! granted to them, and have no table privileges.
//!
//! A submission, an action or a step result is reported as successful only after the synchronous
//! standbys have confirmed the commit. The client never re-executes a statement on its own, and
//! every wait has a timeout. PostgreSQL's error messages are never propagated, because they can
//! quote personal data.
//!
//! Types and formats:
//!
//! - [`types`]: types that several queries share
//! - [`error`]: errors from the ledger, classified by how the caller should react
//! - [`encryption`]: per-request encryption and keyed hashes of identifiers
//! - [`log_fields`]: the tracing spans that identify a request in the logs
//!
//! Queries:
//!
//! - `submission`, `requests`: submitting, reading and listing requests
//! - [`actions`]: user actions on requests
//! - `leases`, `step_results`, `exports`: claiming and finishing steps; storing and reading exports
//! - [`outbox`]: letters that are sent by email
//! - [`verification`], `releases`: the portal's codes and sessions; its downloads
//! - `targets`, `maintenance`: the workers' reports on targets; their bulk updates
//! - `account_lookups`, `account_selection`: the results of identity resolution
//! - `contacts`: contact addresses that are kept for the final response
//! - [`desk`], [`data_access`]: the web console's lists; audited access to personal data
//! - [`casework`]: the work of staff on a request, which consists of [`assignment`], [`notes`],
//!   [`corrections`], [`manual_tasks`] and the audited read of [`case_files`]
//! - [`legal_holds`], [`exceptions`]: suspending and waiving erasures
//! - [`suppression`]: lookups of opt-outs and erasures; opt-ins
//! - [`audit_log`]: reading and signing the hash-chained audit log
//! - [`compliance_metrics`]: yearly statistics and the request register
//! - [`key_pins`]: the keys that the clusters of a multi-cluster store have agreed on
//! - [`residue`]: reports on the residual copies in targets
//! - `counts`, [`demand`]: counts of requests and steps; the autoscaler's inputs
//! - [`store_load`]: the inputs of the workers' throttle
//! - `json`: encoding of parameters and decoding of results
//!
//! Connections and setup:
//!
//! - `connect`, `pool`, `retry`: primary discovery, connection pooling and retries
//! - [`standby_reads`]: reads that fall back to standbys, with a staleness bound
//! - [`notify`]: `LISTEN`/`NOTIFY` wake-ups for workers
//! - [`roles`], [`mod@migrate`]: roles, database and schema, set up by the primary's instance
//!   manager; `functions`: installs the SQL functions

pub mod actions;
pub mod appeals;
pub mod assignment;
pub mod audit_log;
pub mod case_files;
pub mod casework;
pub mod compliance_metrics;
pub mod content_scans;
pub mod corrections;
pub mod data_access;
pub mod data_map;
pub mod demand;
pub mod desk;
pub mod encryption;
pub mod error;
pub mod exceptions;
pub mod key_pins;
pub mod legal_holds;
pub mod log_fields;
pub mod manual_tasks;
pub mod migrate;
pub mod notes;
pub mod notify;
pub mod outbox;
pub mod residue;
pub mod roles;
pub mod settling;
pub mod standby_reads;
pub mod store_load;
pub mod suppression;
pub mod types;
pub mod verification;

mod account_lookups;
mod account_selection;
mod connect;
mod contacts;
mod counts;
mod exports;
mod functions;
mod json;
mod leases;
mod maintenance;
mod pool;
mod releases;
mod requests;
mod retry;
mod step_results;
mod submission;
mod targets;

use std::path::Path;
use std::sync::Arc;

pub use counts::{ClosedCount, KindCount, LedgerCounts, RequestCount, RuleFinding, StepCount};
pub use error::LedgerError;
pub use exports::{ArchivePart, CHUNKS_PER_READ, ExportArchive, StoreChunkResult};
pub use key_pins::key_fingerprint;
pub use leases::{Claim, ClaimedBatch, ClaimedStep, Lease, StepId};
pub use maintenance::UPDATE_BATCH_SIZE;
pub use migrate::{MigrationOutcome, migrate};
pub use notify::{WorkListener, WorkNotifier};
pub use requests::{ListFilter, MAX_PAGE_SIZE, RequestSummary};
pub use retry::retry_while_unavailable;
pub use step_results::{AttemptResult, FinishedStep};
pub use submission::{EncryptedSubmission, MAX_SUBMISSIONS_PER_BATCH, SubmitResult};
pub use targets::BatchStats;
pub use types::*;

use anyhow::Context as _;
use domicile_api::names::rights::{Role, ledger_login, role};
use domicile_requests::workflow_file::Workflow;
use domicile_shared::postgres::StoreDatabase;

/// A ledger client that authenticates with a role's client certificate. Clones share one connection
/// pool.
#[derive(Clone)]
pub struct Ledger {
    pool: pool::Pool,
    connector: Arc<connect::PrimaryConnector>,
}

impl Ledger {
    /// Creates a client. Connections are opened on demand and reopened after failures. `ca.crt`,
    /// `tls.crt` and `tls.key` are read from `tls_dir` for every new connection.
    ///
    /// Fails if `database` lists no hosts.
    pub fn new(
        database: &StoreDatabase,
        user: &str,
        tls_dir: &Path,
        max_connections: usize,
        application_name: &str,
    ) -> anyhow::Result<Self> {
        let connector = connect::PrimaryConnector::new(database, user, tls_dir, application_name)?;
        Self::with_connector(connector, max_connections)
    }

    /// Like [`Self::new`], for a pod of `workflow`. In a multi-cluster store, the ledger records the
    /// pod's cluster in audit entries and checks the pod's keys against the [`key_pins`].
    pub fn for_workflow(
        workflow: &Workflow,
        client_role: Role,
        tls_dir: &Path,
        max_connections: usize,
        application_name: &str,
    ) -> anyhow::Result<Self> {
        let user = role(&workflow.name, client_role);
        let connector_for = |user: &str| {
            connect::PrimaryConnector::new(&workflow.ledger, user, tls_dir, application_name)
        };
        let mut connector = match client_role {
            Role::Worker => {
                let mut connector = connector_for(&ledger_login(&workflow.name))?;
                // The ledgers of failover drills have no separate login.
                connector.set_fallback_role(user);
                connector
            }
            _ => connector_for(&user)?,
        };
        if let Some(cluster) = &workflow.cluster {
            connector.set_cluster(cluster);
        }
        Self::with_connector(connector, max_connections)
    }

    fn with_connector(
        connector: connect::PrimaryConnector,
        max_connections: usize,
    ) -> anyhow::Result<Self> {
        let connector = Arc::new(connector);
        Ok(Self {
            pool: pool::Pool::new(connector.clone(), max_connections)?,
            connector,
        })
    }

    /// Returns the number of queries that are waiting for a connection, as a measure of load.
    #[must_use]
    pub fn queued_queries(&self) -> usize {
        self.pool.queued_queries()
    }

    /// Starts a notifier that wakes workers over a dedicated connection.
    #[must_use]
    pub fn work_notifier(&self) -> WorkNotifier {
        WorkNotifier::new(self.connector.clone())
    }

    /// Starts listening for work notifications on a dedicated connection.
    #[must_use]
    pub fn work_listener(&self) -> WorkListener {
        WorkListener::new(self.connector.clone())
    }
}

/// Reads and parses `workflow.json`.
pub fn read_workflow(path: &Path) -> anyhow::Result<Workflow> {
    let text = std::fs::read_to_string(path)
        .with_context(|| format!("failed to read {}", path.display()))?;
    Workflow::from_json(&text).with_context(|| {
        format!(
            "failed to parse the workflow configuration in {}",
            path.display()
        )
    })
}
