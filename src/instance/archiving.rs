//! `domicile archive`: the archiver, a process next to PostgreSQL that uploads encrypted WAL and
//! base backups to a bucket. The instance manager starts it.
//!
//! A backup lineage is a bucket directory with one unforked WAL history and its base backups. The
//! erasure journal is the encrypted list of erasures that a restore re-applies.
//!
//! - `configuration`: combines the backup Secret with the settings that all clusters share
//! - `control`: the files through which the instance manager and the archiver communicate
//! - `lineage`: selects the backup lineage that this WAL continues, or starts a new one
//! - `durable_lsn`: the LSN up to which WAL survives any failover
//! - `wal_uploader`: uploads WAL from the primary
//! - `slot`: the replication slot that retains unarchived WAL
//! - `standby`: retains unarchived WAL on a standby, which may have to upload it after a promotion
//! - `base_backup`, `erasure_journal`: upload base backups and the erasure journal
//! - `memory`: limits the archiver's share of the container's memory
//!
//! The archiver never blocks PostgreSQL, regardless of the bucket's state. It never uploads a
//! commit that a later primary might lack, and it holds no private key.

mod base_backup;
pub mod configuration;
pub mod control;
mod durable_lsn;
mod erasure_journal;
mod lineage;
pub(crate) mod memory;
pub(crate) mod restore_hints;
mod slot;
mod standby;
mod wal_uploader;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use futures::FutureExt as _;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use self::control::{ArchiverDirective, ArchiverStatus, BaseBackupStatus};
use self::erasure_journal::JournalUploader;
use self::standby::ArchiveTracker;
use self::wal_uploader::WalUploader;
use crate::postgres::session::Session;
use domicile_backup::mounted_secret::BackupSecret;
use domicile_failover::Lsn;
use domicile_shared::backoff::Backoff;
use domicile_shared::lsn::parse_lsn;
use domicile_shared::progress::ProgressMeter;

pub use self::slot::{ARCHIVE_SLOT_NAME, ensure as ensure_archive_slot};
pub(crate) use self::wal_uploader::FinalWalUpload;

/// Archives WAL and uploads base backups to a bucket. Started by the instance manager.
#[derive(clap::Args, Clone, Debug)]
pub struct ArchiveArgs {
    /// Directory for sockets and configuration files.
    #[arg(long)]
    pub run_dir: PathBuf,
    /// Port that PostgreSQL listens on.
    #[arg(long)]
    pub port: u16,
    /// PostgreSQL data directory (PGDATA).
    #[arg(long)]
    pub data: PathBuf,
    /// Directory of the PostgreSQL binaries.
    #[arg(long)]
    pub bin: PathBuf,
    /// Mount path of the Secret with the backup location and the public keys that encrypt backups.
    #[arg(long)]
    pub backup: PathBuf,
}

/// Loop interval while there are no errors.
const TICK_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// The delays are long because each attempt uploads everything again, and some failures are
/// permanent, such as a corrupt page.
const BASE_BACKUP_BACKOFF: Backoff =
    Backoff::new(Duration::from_secs(60), Duration::from_secs(256 * 60));
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the archiver until backups are disabled. Errors are reported to the manager and retried,
/// not returned.
pub async fn run(args: ArchiveArgs) -> anyhow::Result<()> {
    memory::apply_limits();
    let mut archiver = Archiver {
        args,
        session: None,
        assignment: None,
        base_backup: None,
        state: ArchiverStatus::default(),
        backoff: RETRY_BACKOFF,
    };
    loop {
        let directive = control::read_directive(&archiver.args.run_dir);
        let secret = match BackupSecret::read(&archiver.args.backup) {
            Ok(Some(secret)) => secret,
            Ok(None) => return Ok(()),
            Err(error) => {
                archiver
                    .record_failure_and_back_off(&error.to_string(), directive.as_ref())
                    .await;
                continue;
            }
        };
        let shared = directive.as_ref().and_then(|d| d.shared.as_ref());
        let secret = configuration::with_shared_settings(secret, shared);
        match directive {
            None => {}
            Some(directive) => match archiver.tick(&secret, &directive).await {
                Ok(()) => archiver.record_success(),
                Err(error) => {
                    archiver
                        .record_failure_and_back_off(&format!("{error:#}"), Some(&directive))
                        .await;
                    continue;
                }
            },
        }
        archiver.write_status();
        tokio::time::sleep(TICK_INTERVAL).await;
    }
}

struct Archiver {
    args: ArchiveArgs,
    session: Option<Session>,
    assignment: Option<Assignment>,
    base_backup: Option<BaseBackupJob>,
    state: ArchiverStatus,
    backoff: Backoff,
}

/// The archiver's current work, and the conditions under which it began. The work restarts when any
/// of them changes.
struct Assignment {
    secret: BackupSecret,
    is_primary: bool,
    /// The election term (as in Raft) in which the work began.
    term: u64,
    worker: RoleWorker,
}

/// The work that depends on the role: a primary uploads, and a standby retains unarchived WAL.
enum RoleWorker {
    Primary(Box<(WalUploader, JournalUploader)>),
    Standby(ArchiveTracker),
}

/// A running or finished base backup.
struct BaseBackupJob {
    id: String,
    task: Option<AbortOnDropHandle<anyhow::Result<()>>>,
    retry_at: Option<Instant>,
    progress: ProgressMeter,
    backoff: Backoff,
}

impl Archiver {
    /// Runs one iteration: uploads on a primary or polls the WAL archive on a standby, and then
    /// starts or collects the requested base backup.
    async fn tick(
        &mut self,
        secret: &BackupSecret,
        directive: &ArchiverDirective,
    ) -> anyhow::Result<()> {
        if self.session.as_ref().is_none_or(Session::is_closed) {
            self.assignment = None;
            let (run, port) = (&self.args.run_dir, self.args.port);
            self.session = Some(Session::connect(run, port, "postgres", STATEMENT_TIMEOUT).await?);
        }
        let Some(session) = &self.session else {
            return Ok(());
        };
        let is_current = |assignment: &Assignment| {
            assignment.is_primary == directive.is_primary
                && assignment.term == directive.term
                && assignment.secret == *secret
        };
        if !self.assignment.as_ref().is_some_and(is_current) {
            // Discard what the previous worker knew about the bucket, because another instance may
            // have written to it since.
            self.assignment = None;
            let worker = if directive.is_primary {
                let data = &self.args.data;
                let uploader = WalUploader::new(session, secret, directive, data).await?;
                let journal = JournalUploader::new(&uploader, directive.term).await?;
                RoleWorker::Primary(Box::new((uploader, journal)))
            } else {
                RoleWorker::Standby(ArchiveTracker::default())
            };
            self.assignment = Some(Assignment {
                secret: secret.clone(),
                is_primary: directive.is_primary,
                term: directive.term,
                worker,
            });
        }
        let Some(assignment) = &mut self.assignment else {
            return Ok(());
        };
        match &mut assignment.worker {
            RoleWorker::Primary(uploaders) => {
                let (uploader, journal) = &mut **uploaders;
                uploader.upload_pending(session, &mut self.state).await?;
                let upload = journal.upload_pending(
                    (uploader.bucket(), secret),
                    session,
                    &self.args,
                    directive,
                );
                Box::pin(upload).await?;
            }
            RoleWorker::Standby(tracker) => {
                self.state.behind = 0;
                tracker.poll_if_due(session, secret).await?;
            }
        }
        self.reconcile_base_backup(secret, directive);
        Ok(())
    }

    /// Starts the requested base backup, or collects its result.
    fn reconcile_base_backup(&mut self, secret: &BackupSecret, directive: &ArchiverDirective) {
        let Some(id) = &directive.backup else {
            self.base_backup = None;
            self.state.base = None;
            return;
        };
        if self.base_backup.as_ref().is_none_or(|job| job.id != *id) {
            self.base_backup = Some(BaseBackupJob {
                id: id.clone(),
                task: None,
                retry_at: None,
                progress: ProgressMeter::default(),
                backoff: BASE_BACKUP_BACKOFF,
            });
            self.state.base = Some(BaseBackupStatus::Running { id: id.clone() });
        }
        let Some(job) = &mut self.base_backup else {
            return;
        };
        if let Some(task) = job.task.take_if(|task| task.is_finished()) {
            let result = match task.now_or_never() {
                Some(Ok(result)) => result,
                Some(Err(e)) => Err(anyhow!("the base backup task exited unexpectedly: {e}")),
                None => return,
            };
            self.state.base = Some(match result {
                Ok(()) => {
                    info!(backup = job.id, "base backup completed");
                    BaseBackupStatus::Done { id: id.clone() }
                }
                Err(error) => {
                    let error = format!("{error:#}");
                    warn!(backup = job.id, error = %error, "base backup failed");
                    job.retry_at = Some(Instant::now() + job.backoff.next_delay());
                    let id = id.clone();
                    BaseBackupStatus::Failed { id, error }
                }
            });
        }
        let done = matches!(self.state.base, Some(BaseBackupStatus::Done { .. }));
        let backing_off = job.retry_at.is_some_and(|at| Instant::now() < at);
        if job.task.is_none() && !done && !backing_off {
            info!(backup = id, "starting base backup");
            let backup = base_backup::take_base_backup(
                self.args.clone(),
                secret.clone(),
                id.clone(),
                job.progress.clone(),
            );
            job.task = Some(AbortOnDropHandle::new(tokio::spawn(backup)));
        }
    }

    fn record_success(&mut self) {
        self.backoff.reset();
        self.state.error = None;
    }

    async fn record_failure_and_back_off(
        &mut self,
        error: &str,
        directive: Option<&ArchiverDirective>,
    ) {
        if self.state.error.as_deref() != Some(error) {
            warn!(error = %error, "WAL archiving failed");
        }
        self.state.error = Some(error.to_owned());
        // The failed step may be half done, so the next attempt starts from scratch.
        self.assignment = None;
        self.session = None;
        self.write_status();
        back_off_until_role_change(&mut self.backoff, &self.args.run_dir, directive).await;
    }

    fn write_status(&mut self) {
        let running = self.base_backup.as_ref().filter(|job| job.task.is_some());
        self.state.progress = running.and_then(|job| job.progress.get());
        if let Err(e) = control::write_status(&self.args.run_dir, &self.state) {
            warn!(error = %e, "failed to report the archiver status to the instance manager");
        }
    }
}

/// Waits for the next retry, or resets `backoff` as soon as the role or term differs from that of
/// the `failed` attempt. The archiver fails for as long as PostgreSQL is down, such as during a
/// rewind, and the delay that builds up must not postpone archiving after a promotion.
async fn back_off_until_role_change(
    backoff: &mut Backoff,
    run_dir: &Path,
    failed: Option<&ArchiverDirective>,
) {
    let role = |directive: &ArchiverDirective| (directive.is_primary, directive.term);
    let changed = async {
        while control::read_directive(run_dir).as_ref().map(role) == failed.map(role) {
            tokio::time::sleep(TICK_INTERVAL).await;
        }
    };
    if tokio::time::timeout(backoff.next_delay(), changed)
        .await
        .is_ok()
    {
        backoff.reset();
    }
}

/// Parses an LSN that PostgreSQL or one of its tools has reported.
fn parse_reported_lsn(text: &str) -> anyhow::Result<Lsn> {
    parse_lsn(text).context("PostgreSQL did not report a valid LSN")
}

fn wal_dir(data: &Path) -> PathBuf {
    data.join("pg_wal")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn promotion_ends_and_resets_the_retry_delay() {
        let dir = tempfile::tempdir().unwrap();
        let set_role = |is_primary: bool| {
            let json = serde_json::json!({ "leads": is_primary, "term": 2, "database": "app" });
            let directive: ArchiverDirective = serde_json::from_value(json).unwrap();
            control::write_directive(dir.path(), &directive).unwrap();
            directive
        };
        let (standby, mut backoff) = (set_role(false), RETRY_BACKOFF);
        let start = tokio::time::Instant::now();
        for _ in 0..4 {
            back_off_until_role_change(&mut backoff, dir.path(), Some(&standby)).await;
        }
        assert_eq!(start.elapsed().as_secs(), 1 + 2 + 4 + 8);
        let promote = async {
            tokio::time::sleep(Duration::from_secs(3)).await;
            set_role(true);
        };
        let wait = back_off_until_role_change(&mut backoff, dir.path(), Some(&standby));
        tokio::join!(wait, promote);
        assert_eq!(start.elapsed().as_secs(), 15 + 3);
        assert_eq!(backoff.next_delay(), Duration::from_secs(1));
    }
}
