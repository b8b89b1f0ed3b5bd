//! The instance manager's supervision of the archiver, a child process that uploads WAL and base
//! backups to the backup bucket. It runs while backups are enabled.
//!
//! In a file called the *directive*, the manager tells the archiver whether this instance is the
//! primary and which base backup to take. It never waits for the archiver.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use tokio::process::{Child, Command};
use tracing::{info, warn};

use super::running_postgres::RunningPostgres;
use super::{Manager, take_if_due};
use crate::archiving::control::{self, ArchiverDirective, ArchiverStatus, BaseBackupStatus};
use crate::archiving::restore_hints::record_interruption;
use crate::archiving::{ARCHIVE_SLOT_NAME, ensure_archive_slot};
use crate::postgres::postmaster::RunMode;
use crate::postgres::reaper::ChildGuard;
use crate::postgres::server_status::ServerStatus;
use crate::postgres::settings::BackupSettings;
use domicile_api::names;
use domicile_api::privacy_data_store::{FailedBackup, RightsAccess};
use domicile_backup::mounted_secret::BackupSecret;
use domicile_cloud::environment::SERVICE_ACCOUNT_VARIABLE;
use domicile_coordination::ClusterView;
use domicile_coordination::backup::{self, BackupAgreement};

/// Minimum time between two starts of the archiver.
const RESTART_INTERVAL: Duration = Duration::from_secs(5);
/// Archiving problems that last less than this, such as a brief bucket outage, are not reported.
const ERROR_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// Amount of unarchived WAL that is considered normal.
const MAX_NORMAL_LAG_BYTES: u64 = 128 << 20;
const LAG_MESSAGE: &str = "more than 128 MiB of WAL is waiting to be archived, either because WAL is written faster than it is \
    uploaded, or because archiving is catching up after an outage";
const NO_BUCKET_MESSAGE: &str = "the instance has no credentials for the store's backup bucket; check the operator and the \
    BackupLocation in its Kubernetes cluster";
/// Interval at which an instance without the bucket checks the slot that retains its WAL.
const SLOT_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// The archiver process and its last known status.
#[derive(Default)]
pub(super) struct ArchiverSupervisor {
    process: Option<(Child, ChildGuard)>,
    started_at: Option<Instant>,
    last_directive: Option<ArchiverDirective>,
    pub(super) status: ArchiverStatus,
    unhealthy_since: Option<Instant>,
    slot_checked_at: Option<Instant>,
    /// Kept until the archiver starts another backup or completes this one.
    failed_backup: Option<FailedBackup>,
    /// The bucket to which the archiver uploads.
    secret: Option<BackupSecret>,
}

impl ArchiverSupervisor {
    /// Returns why WAL archiving is failing or lagging, once that has lasted for
    /// `ERROR_GRACE_PERIOD`.
    pub(super) fn persistent_error(&self) -> Option<&str> {
        let is_persistent = self
            .unhealthy_since
            .is_some_and(|at| at.elapsed() >= ERROR_GRACE_PERIOD);
        let error = self.status.error.as_deref();
        error
            .or((self.status.behind > MAX_NORMAL_LAG_BYTES).then_some(LAG_MESSAGE))
            .filter(|_| is_persistent)
    }

    /// Returns where and as what the archiver uploads, if backups are enabled.
    pub(super) fn assignment(&self) -> Option<(&BackupSecret, &ArchiverDirective)> {
        self.secret.as_ref().zip(self.last_directive.as_ref())
    }

    /// Returns the last base backup that failed.
    pub(super) fn failed_backup(&self) -> Option<FailedBackup> {
        self.failed_backup.clone()
    }

    fn update_status(&mut self, status: ArchiverStatus) {
        let since = self.unhealthy_since;
        let since_or_now = || since.unwrap_or_else(Instant::now);
        let is_unhealthy = status.error.is_some() || status.behind > MAX_NORMAL_LAG_BYTES;
        self.unhealthy_since = is_unhealthy.then(since_or_now);
        match &status.base {
            Some(BaseBackupStatus::Failed { id, error }) => {
                self.failed_backup = Some(FailedBackup {
                    id: id.clone(),
                    message: error.chars().take(512).collect(),
                });
            }
            Some(BaseBackupStatus::Running { .. } | BaseBackupStatus::Done { .. }) => {
                self.failed_backup = None;
            }
            None => {}
        }
        self.status = status;
    }
}

impl Manager {
    /// Reads the clusters' agreement on backups. The document is cached on the volume, so this needs
    /// neither PostgreSQL nor the API server. The last agreement stays while the document has none,
    /// so that erasures are still recorded after a reset of the coordination database.
    pub(super) fn read_backup_agreement(&mut self) {
        let Some(store) = &self.store_cache.store else {
            return;
        };
        let (documents, backups) = (&self.channels.clusters.documents, &mut self.secrets.backups);
        if !store.spec.is_multi_cluster() {
            // The cached document would be outdated if the store grew again.
            documents.send_if_modified(|document| document.take().is_some());
            backups.agreement = None;
            return;
        }
        let document = documents.borrow().clone().unwrap_or_default();
        let view = ClusterView::new(store, document, BTreeSet::new());
        // The local operator reports a record that this release cannot parse.
        if let Ok(Some(mut agreement)) = view.shared::<BackupAgreement>(backup::RECORD) {
            let previous = backups.agreement.take().and_then(|a| a.instances);
            agreement.instances = agreement.instances.or(previous);
            backups.agreement = Some(agreement);
        }
    }

    pub(super) fn journal_settings(&self) -> Option<BackupSettings> {
        self.secrets.backups.journal_settings(Timestamp::now())
    }

    /// Keeps the archiver running, updates its directive, and reads its status.
    pub(super) async fn reconcile_archiver(&mut self, mode: RunMode, server_status: &ServerStatus) {
        let backups = &self.secrets.backups;
        if backups.lacks_bucket() {
            return self.retain_wal_without_bucket().await;
        }
        let status = self
            .store_cache
            .store
            .as_ref()
            .and_then(|s| s.status.as_ref());
        let rights = status.map_or(&[][..], |status| &status.rights);
        let secret = backups.usable_secret();
        if self.archiving.secret.as_ref() != secret
            && let Some(former) = std::mem::replace(&mut self.archiving.secret, secret.cloned())
            && secret.is_none_or(|s| s.destination.folder_id() != former.destination.folder_id())
            && mode == RunMode::Primary
            && rights.iter().any(RightsAccess::erases)
        {
            tokio::spawn(record_interruption(former));
        }
        let additional_databases = BTreeSet::from_iter(
            rights
                .iter()
                .flat_map(|r| &r.databases)
                .map(|d| d.name.clone()),
        );
        if secret.is_none() {
            self.archiving = ArchiverSupervisor::default();
            if !backups.retains_wal(Timestamp::now()) {
                self.drop_archive_slot(server_status).await;
            }
            return;
        }
        let view = self.channels.agent.view.borrow().clone();
        let (Some(store), Some(configuration)) = (&self.store_cache.store, &view.configuration)
        else {
            return;
        };
        let requested = store
            .status
            .as_ref()
            .and_then(|s| s.backup.as_ref()?.wanted.as_ref());
        let requested = backups
            .agreement
            .as_ref()
            .map_or(requested, |agreed| agreed.wanted.as_ref());
        let assigned = requested.filter(|w| w.instance == self.context.config.instance);
        let directive = ArchiverDirective {
            is_primary: mode == RunMode::Primary && view.serving && !server_status.in_recovery,
            term: configuration.term,
            eras: view.history,
            database: store.spec.database.name.clone(),
            additional_databases: Vec::from_iter(additional_databases),
            owner: Some(store.spec.database.owner.clone()),
            backup: assigned.map(|w| w.id.clone()),
            shared: backups.shared_settings().cloned(),
        };
        let run_dir = &self.context.config.run_dir;
        if self.archiving.last_directive.as_ref() != Some(&directive) {
            match control::write_directive(run_dir, &directive) {
                Ok(()) => self.archiving.last_directive = Some(directive),
                Err(e) => {
                    warn!(error = %e, "failed to write the file that passes instructions to the WAL archiver process");
                }
            }
        }
        if let Some((process, _)) = &mut self.archiving.process
            && let Ok(Some(status)) = process.try_wait()
        {
            info!(%status, "the WAL archiver exited");
            self.archiving.process = None;
        }
        let is_recent = |at: Instant| at.elapsed() < RESTART_INTERVAL;
        if self.archiving.process.is_none() && !self.archiving.started_at.is_some_and(is_recent) {
            self.archiving.started_at = Some(Instant::now());
            if let Err(e) = self.spawn_archiver() {
                warn!(error = %e, "failed to start the WAL archiver");
            }
        }
        if let Some(status) = control::read_status(&self.context.config.run_dir) {
            self.context.metrics.record_archiving(&status);
            self.archiving.update_status(status);
        }
    }

    /// Stops the archiver and retains WAL, so that the archive can later continue without a gap.
    async fn retain_wal_without_bucket(&mut self) {
        self.archiving.process = None;
        let status = ArchiverStatus {
            error: Some(NO_BUCKET_MESSAGE.to_owned()),
            ..ArchiverStatus::default()
        };
        self.context.metrics.record_archiving(&status);
        self.archiving.update_status(status);
        if let Some(session) = self.postgres.as_ref().and_then(RunningPostgres::session)
            && take_if_due(&mut self.archiving.slot_checked_at, SLOT_CHECK_INTERVAL)
            && let Err(e) = ensure_archive_slot(session).await
        {
            warn!(
                slot = ARCHIVE_SLOT_NAME,
                error = format!("{e:#}"),
                "failed to create the replication slot of the WAL archiver"
            );
        }
    }

    fn spawn_archiver(&mut self) -> std::io::Result<()> {
        let Some(Ok(binaries)) = &self.disk.binaries else {
            return Ok(());
        };
        let config = &self.context.config;
        let account = format!(
            "{}/{}",
            config.namespace,
            names::instance_account(&config.store)
        );
        // The archiver inherits the environment, which holds the proxy and the cloud identity.
        let mut command = Command::new(&config.executable);
        command
            .arg("archive")
            .arg("--run-dir")
            .arg(&config.run_dir)
            .arg("--port")
            .arg(config.port.to_string())
            .arg("--data")
            .arg(self.context.volume.pgdata())
            .arg("--bin")
            .arg(&binaries.dir)
            .arg("--backup")
            .arg(&config.backup)
            .env(SERVICE_ACCOUNT_VARIABLE, account)
            .env("GLIBC_TUNABLES", crate::archiving::memory::GLIBC_TUNABLES)
            .current_dir("/")
            .stdin(Stdio::null())
            .process_group(0)
            .kill_on_drop(true);
        let process = self.context.children.spawn(command)?;
        let guard = self.context.children.guard(&process);
        self.archiving.process = Some((process, guard));
        Ok(())
    }

    /// Drops the archiver's replication slot, which would otherwise retain WAL that is never
    /// uploaded.
    async fn drop_archive_slot(&self, server_status: &ServerStatus) {
        if !server_status
            .slots
            .iter()
            .any(|slot| slot.name == ARCHIVE_SLOT_NAME)
        {
            return;
        }
        let session = self.postgres.as_ref().and_then(RunningPostgres::session);
        if let Some(session) = session {
            let sql = "SELECT pg_drop_replication_slot($1::text::name)";
            if let Err(e) = session.query_exists(sql, &[ARCHIVE_SLOT_NAME]).await {
                warn!(
                    slot = ARCHIVE_SLOT_NAME,
                    error = format!("{e:#}"),
                    "failed to drop the replication slot of the WAL archiver"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_persistent_lag_without_upload_errors() {
        let mut supervisor = ArchiverSupervisor::default();
        let behind = |behind| ArchiverStatus {
            behind,
            ..ArchiverStatus::default()
        };
        supervisor.update_status(behind(MAX_NORMAL_LAG_BYTES + 1));
        assert_eq!(
            supervisor.persistent_error(),
            None,
            "a short write burst is not reported"
        );
        supervisor.unhealthy_since = Instant::now().checked_sub(ERROR_GRACE_PERIOD);
        supervisor.update_status(behind(MAX_NORMAL_LAG_BYTES + 1));
        assert_eq!(supervisor.persistent_error(), Some(LAG_MESSAGE));
        supervisor.update_status(behind(MAX_NORMAL_LAG_BYTES));
        assert_eq!(supervisor.persistent_error(), None);
    }
}
