//! Creates the declared databases, roles and extensions: those listed in the spec of a store (a
//! `PrivacyDataStore`). Runs in the primary's instance manager.
//!
//! A run creates whatever is missing. It is a background task, which the manager's loop only starts
//! and collects. A run starts when the spec changes, and periodically, because objects can be
//! dropped with SQL. A run that finds nothing to do costs a few queries, and a store that declares
//! nothing is checked once after each promotion.
//!
//! Nothing is ever dropped, and no statement waits for a standby. One object's failure does not
//! block the others. Errors never include PostgreSQL's message text.
//!
//! - `roles`: creates roles, and sets their memberships and passwords
//! - `databases`: creates databases, and restricts access to their owners
//! - `extensions`: creates the extensions of each database

mod databases;
mod extensions;
pub mod roles;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::FutureExt as _;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use crate::postgres::session::{LocalConnection, PostgresSocket, Session};
use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::{DatabaseLocale, DeclaredRole, declared_fingerprint};
use domicile_shared::backoff::Backoff;
use domicile_shared::tls::RolePasswords;

/// Interval between runs while the spec is unchanged.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// Interval while an object cannot be created, since a user may have fixed the cause.
const RESYNC_INTERVAL_WITH_ERRORS: Duration = Duration::from_secs(30);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));
/// Number of consecutive failures after which the error is reported. A single failure may be caused
/// by a failover.
const REPORT_AFTER_FAILURES: u32 = 3;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout is long because some extensions create thousands of functions. It is set on the
/// server so that an abandoned statement ends there too.
const SESSION_OPTIONS: &str = "-c statement_timeout=180s";
/// This limit and the next two come from the schema of the store's status.
const MAX_ERRORS: usize = 32;
const MAX_ORPHANED_DATABASES: usize = 64;
const MAX_MESSAGE_CHARS: usize = 512;

/// The databases, roles and extensions that must exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeclaredObjects {
    /// Reported in the status, so that the operator knows which spec was reconciled. `None` if
    /// nothing is declared.
    fingerprint: Option<String>,
    app_database: String,
    /// Whether an import may still create the groups of the roles.
    is_importing: bool,
    /// The owner of the application's database, and the default owner of the others.
    owner: String,
    /// The additional databases, each with its explicit owner, if any.
    databases: BTreeMap<String, Option<String>>,
    roles: Vec<DeclaredRole>,
    locales: BTreeMap<String, DatabaseLocale>,
    /// The role passwords that have been mounted so far.
    passwords: RolePasswords,
    /// The extensions of each database that declares any.
    extensions: BTreeMap<String, Vec<String>>,
}

impl DeclaredObjects {
    /// Leaves the application's database to an import.
    pub fn omit_app_database(&mut self) {
        self.extensions.remove(&self.app_database);
        self.locales.remove(&self.app_database);
        self.is_importing = true;
    }

    #[must_use]
    pub fn from_store(store: &PrivacyDataStore, passwords: &RolePasswords) -> Self {
        let spec = &store.spec;
        let app = (&spec.database.name, &spec.database.extensions);
        let others = spec.databases.iter().map(|d| (&d.name, &d.extensions));
        let extensions = std::iter::once(app).chain(others);
        let databases = spec.databases.iter();
        let databases = databases.map(|d| (d.name.clone(), d.owner.clone()));
        let locales = spec
            .databases
            .iter()
            .map(|d| (&d.name, &d.locale))
            .chain([(&spec.database.name, &spec.database.locale)]);
        Self {
            locales: locales
                .filter_map(|(name, locale)| Some((name.clone(), locale.clone()?)))
                .collect(),
            fingerprint: declared_fingerprint(spec),
            is_importing: false,
            app_database: spec.database.name.clone(),
            owner: spec.database.owner.clone(),
            databases: databases.collect(),
            roles: spec.roles.clone(),
            passwords: passwords.clone(),
            extensions: extensions
                .filter(|(_, names)| !names.is_empty())
                .map(|(name, names)| (name.clone(), names.clone()))
                .collect(),
        }
    }
}

/// The result of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ReconcileReport {
    /// One message per missing object, with the cause and the remedy.
    errors: Vec<String>,
    /// Databases that are no longer declared.
    orphaned_databases: Vec<String>,
    /// Whether a role's password has not been mounted yet.
    awaiting_password: bool,
}

/// Schedules the runs and holds the last result. It is discarded when PostgreSQL exits, so that a
/// new primary reconciles again.
#[derive(Debug, Default)]
pub struct DeclaredReconciler {
    /// The objects that the last successful run reconciled, and when its result was collected.
    last_run: Option<(DeclaredObjects, Instant)>,
    /// The running task, and the objects that it reconciles.
    task: Option<(
        DeclaredObjects,
        AbortOnDropHandle<anyhow::Result<ReconcileReport>>,
    )>,
    failed_attempts: u32,
    retry_at: Option<Instant>,
    report: ReconcileReport,
}

impl DeclaredReconciler {
    /// Returns the fingerprint of the last reconciled spec. Returns `None` while a password is
    /// missing, because that role cannot log in yet.
    #[must_use]
    pub fn fingerprint(&self) -> Option<String> {
        if self.report.awaiting_password {
            return None;
        }
        self.last_run.as_ref()?.0.fingerprint.clone()
    }

    /// Returns the error messages of the last run, truncated to fit the status.
    #[must_use]
    pub fn errors(&self) -> Vec<String> {
        let errors = self.report.errors.iter().take(MAX_ERRORS);
        errors
            .map(|message| message.chars().take(MAX_MESSAGE_CHARS).collect())
            .collect()
    }

    /// Returns the databases that are no longer declared. They are left untouched.
    #[must_use]
    pub fn orphaned_databases(&self) -> Vec<String> {
        self.report
            .orphaned_databases
            .iter()
            .take(MAX_ORPHANED_DATABASES)
            .cloned()
            .collect()
    }

    /// Collects the result of a finished run, and starts the next run if it is due.
    pub fn tick(&mut self, desired: &DeclaredObjects, socket: &PostgresSocket, now: Instant) {
        self.collect_result(now);
        if self.task.is_none() && self.is_due(desired, now) {
            let task = reconcile(desired.clone(), socket.clone());
            self.task = Some((desired.clone(), AbortOnDropHandle::new(tokio::spawn(task))));
        }
    }

    fn is_due(&self, desired: &DeclaredObjects, now: Instant) -> bool {
        if self.retry_at.is_some_and(|at| now < at) {
            return false;
        }
        match &self.last_run {
            None => true,
            Some((reconciled, _)) if reconciled != desired => true,
            Some(_) if desired.fingerprint.is_none() => false,
            Some((_, at)) => {
                let complete = self.report.errors.is_empty();
                let interval = if complete {
                    RESYNC_INTERVAL
                } else {
                    RESYNC_INTERVAL_WITH_ERRORS
                };
                now.saturating_duration_since(*at) >= interval
            }
        }
    }

    fn collect_result(&mut self, now: Instant) {
        let Some((desired, task)) = self.task.take_if(|(_, task)| task.is_finished()) else {
            return;
        };
        let outcome = match task.now_or_never() {
            Some(Ok(outcome)) => outcome,
            _ => Err(anyhow::anyhow!("the background task exited unexpectedly")),
        };
        match outcome {
            Ok(report) => {
                let new_errors = report.errors.iter();
                let new_errors = new_errors.filter(|message| !self.report.errors.contains(message));
                new_errors.for_each(|message| warn!("{message}"));
                self.report = report;
                self.last_run = Some((desired, now));
                (self.failed_attempts, self.retry_at) = (0, None);
            }
            Err(e) => {
                let message =
                    format!("failed to apply the declared roles, databases and extensions: {e:#}");
                self.failed_attempts = self.failed_attempts.saturating_add(1);
                self.retry_at = Some(now + RETRY_BACKOFF.delay_after(self.failed_attempts));
                if self.failed_attempts == REPORT_AFTER_FAILURES {
                    warn!("{message}");
                }
                if self.failed_attempts >= REPORT_AFTER_FAILURES {
                    self.report.errors = vec![message];
                }
            }
        }
    }
}

async fn connect(socket: &PostgresSocket, database: &str) -> anyhow::Result<LocalConnection> {
    let connection = LocalConnection::connect(
        &socket.run_dir,
        socket.port,
        database,
        SESSION_OPTIONS,
        CONNECT_TIMEOUT,
    );
    connection
        .await
        .with_context(|| format!("failed to connect to database {database}"))
}

/// Creates the missing objects. Roles come first, because they own the databases.
async fn reconcile(
    desired: DeclaredObjects,
    socket: PostgresSocket,
) -> anyhow::Result<ReconcileReport> {
    let session =
        Session::connect(&socket.run_dir, socket.port, "postgres", CONNECT_TIMEOUT).await?;
    let roles = roles::reconcile(&session, &desired).await?;
    drop(session);
    let connection = connect(&socket, "postgres").await?;
    let mut database_report = databases::reconcile(&connection.client, &desired).await?;
    drop(connection);
    for (database, names) in &desired.extensions {
        // A database that could not be created has already been reported.
        if *database != desired.app_database && !database_report.ready.contains(database) {
            continue;
        }
        match extensions::create_missing(&socket, database, names).await {
            Ok(errors) => database_report.errors.extend(errors),
            Err(e) => database_report.errors.push(format!(
                "failed to create the extensions of database {database}: {e:#}"
            )),
        }
    }
    Ok(ReconcileReport {
        errors: [roles.errors, database_report.errors].concat(),
        orphaned_databases: database_report.orphaned,
        awaiting_password: roles.awaiting_password,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_fingerprint(fingerprint: Option<&str>) -> DeclaredObjects {
        DeclaredObjects {
            fingerprint: fingerprint.map(str::to_owned),
            ..DeclaredObjects::default()
        }
    }

    #[test]
    fn reconciles_on_spec_change_or_after_interval() {
        let start = Instant::now();
        let (empty, declared) = (with_fingerprint(None), with_fingerprint(Some("1")));
        let mut reconciler = DeclaredReconciler::default();
        assert!(
            reconciler.is_due(&empty, start),
            "a database may have been removed from the spec"
        );
        reconciler.last_run = Some((empty.clone(), start));
        assert!(
            !reconciler.is_due(&empty, start + RESYNC_INTERVAL * 9),
            "an empty spec is not resynced"
        );
        assert!(reconciler.is_due(&declared, start));
        reconciler.last_run = Some((declared.clone(), start));
        assert!(!reconciler.is_due(&declared, start + RESYNC_INTERVAL_WITH_ERRORS));
        assert!(reconciler.is_due(&declared, start + RESYNC_INTERVAL));
        reconciler.report.errors = vec!["a typo".into()];
        assert!(reconciler.is_due(&declared, start + RESYNC_INTERVAL_WITH_ERRORS));
        reconciler.retry_at = Some(start + RESYNC_INTERVAL * 2);
        assert!(!reconciler.is_due(&declared, start + RESYNC_INTERVAL));
    }
}
