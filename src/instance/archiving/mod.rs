//! `domicile archive`: a process next to PostgreSQL that uploads WAL and base backups to a bucket.
//!
//! - `control`: the files through which the instance manager and the archiver communicate
//! - `lineage`: selects the backup lineage that this WAL continues, or starts a new one
//! - `durable_lsn`: the LSN up to which WAL survives any failover
//! - `wal_uploader`: uploads WAL from the primary
//! - `standby`: retains unarchived WAL on a standby, which may have to upload it after a promotion
//! - `base_backup`, `erasure_journal`: upload base backups and the erasure journal
//! - `memory`: limits the archiver's share of the container's memory
//!
//! The archiver never blocks PostgreSQL, regardless of the bucket's state. It never uploads a
//! commit that a later primary might lack, and it holds no private key.

mod base;
mod erased;
mod flushed;
mod following;
mod line;
mod memory;
pub mod orders;
mod sending;
mod slot;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use self::erased::Exporter;
use self::following::BucketFollower;
use self::orders::{ArchivingState, BaseState, Orders};
use self::sending::LogSender;
use crate::postgres::session::Session;
use domicile_backup::place::Mounted;

pub use self::slot::SLOT;

/// Archives WAL and uploads base backups to a bucket. Started by the instance manager.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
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
const PAUSE: Duration = Duration::from_millis(200);
/// Delay after the first failure. It doubles with each further failure.
const BACKOFF: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Delay after the first failed base backup. It doubles with each further failure.
const BASE_AGAIN: Duration = Duration::from_secs(60);
const STATEMENT: Duration = Duration::from_secs(30);

/// Runs the archiver until backups are disabled. Errors are reported to the manager and retried,
/// not returned.
pub async fn run(args: Args) -> anyhow::Result<()> {
    memory::bound();
    let mut archiver = Archiver {
        args,
        session: None,
        role: None,
        base: None,
        state: ArchivingState::default(),
        failures: 0,
    };
    loop {
        let mounted = match Mounted::read(&archiver.args.backup) {
            Ok(Some(mounted)) => mounted,
            Ok(None) => return Ok(()),
            Err(why) => {
                archiver.fail(&why).await;
                continue;
            }
        };
        let orders = orders::read_orders(&archiver.args.run_dir);
        match orders {
            None => {}
            Some(orders) => match archiver.turn(&mounted, &orders).await {
                Ok(()) => archiver.succeed(),
                Err(why) => {
                    archiver.fail(&format!("{why:#}")).await;
                    continue;
                }
            },
        }
        archiver.report();
        tokio::time::sleep(PAUSE).await;
    }
}

struct Archiver {
    args: Args,
    session: Option<Session>,
    role: Option<Role>,
    base: Option<Base>,
    state: ArchivingState,
    failures: u32,
}

/// The archiver's current work, and the conditions under which it began. The work restarts when any
/// of them changes.
struct Role {
    mounted: Mounted,
    leads: bool,
    term: u64,
    work: Work,
}

enum Work {
    Sends(Box<(LogSender, Exporter)>),
    Follows(BucketFollower),
}

/// A running or finished base backup.
struct Base {
    id: String,
    task: Option<AbortOnDropHandle<Result<(), String>>>,
    again: Option<Instant>,
    failures: u32,
}

impl Archiver {
    async fn turn(&mut self, mounted: &Mounted, orders: &Orders) -> anyhow::Result<()> {
        if self.session.as_ref().is_none_or(Session::closed) {
            self.role = None;
            let (run, port) = (&self.args.run_dir, self.args.port);
            self.session = Some(Session::connect(run, port, "postgres", STATEMENT).await?);
        }
        let Some(session) = &self.session else {
            return Ok(());
        };
        let same = |role: &Role| {
            role.leads == orders.leads && role.term == orders.term && role.mounted == *mounted
        };
        if !self.role.as_ref().is_some_and(same) {
            // Discard what the previous worker knew about the bucket, because another instance may
            // have written to it since.
            self.role = None;
            let work = if orders.leads {
                let data = &self.args.data;
                let sender = LogSender::begin(session, mounted, orders, data).await?;
                let exporter = Exporter::begin(&sender, orders.term).await?;
                Work::Sends(Box::new((sender, exporter)))
            } else {
                Work::Follows(BucketFollower::default())
            };
            self.role = Some(Role {
                mounted: mounted.clone(),
                leads: orders.leads,
                term: orders.term,
                work,
            });
        }
        let Some(role) = &mut self.role else {
            return Ok(());
        };
        match &mut role.work {
            Work::Sends(both) => {
                let (sender, exporter) = &mut **both;
                sender.turn(session, &mut self.state).await?;
                let place = (self.args.run_dir.as_path(), self.args.port);
                let oldest = mounted.place.oldest_day.as_deref();
                exporter
                    .turn(sender.bucket(), place, &orders.database, oldest)
                    .await?;
            }
            Work::Follows(follower) => {
                self.state.behind = 0;
                follower.turn(session, mounted).await?;
            }
        }
        self.make_base(mounted, orders);
        Ok(())
    }

    /// Starts the requested base backup, or collects its result.
    fn make_base(&mut self, mounted: &Mounted, orders: &Orders) {
        let Some(id) = &orders.backup else {
            self.base = None;
            self.state.base = None;
            return;
        };
        if self.base.as_ref().is_none_or(|base| base.id != *id) {
            self.base = Some(Base {
                id: id.clone(),
                task: None,
                again: None,
                failures: 0,
            });
            self.state.base = Some(BaseState::Running { id: id.clone() });
        }
        let Some(base) = &mut self.base else {
            return;
        };
        if let Some(task) = base.task.take_if(|task| task.is_finished()) {
            use futures::FutureExt as _;
            let ended = task.now_or_never();
            let result = match ended {
                Some(Ok(result)) => result,
                Some(Err(e)) => Err(format!("the base backup task exited unexpectedly: {e}")),
                None => return,
            };
            self.state.base = Some(match result {
                Ok(()) => {
                    info!(backup = base.id, "base backup completed");
                    BaseState::Done { id: id.clone() }
                }
                Err(why) => {
                    warn!(backup = base.id, error = %why, "base backup failed");
                    // Each attempt uploads everything again, and some failures are permanent, such
                    // as a corrupt page.
                    let pause = BASE_AGAIN.saturating_mul(1 << base.failures.min(8));
                    base.failures = base.failures.saturating_add(1);
                    base.again = Some(Instant::now() + pause);
                    let id = id.clone();
                    BaseState::Failed { id, why }
                }
            });
        }
        let done = matches!(self.state.base, Some(BaseState::Done { .. }));
        let rests = base.again.is_some_and(|at| Instant::now() < at);
        if base.task.is_none() && !done && !rests {
            info!(backup = id, "starting base backup");
            let work = base::make(self.args.clone(), mounted.clone(), id.clone());
            base.task = Some(AbortOnDropHandle::new(tokio::spawn(work)));
        }
    }

    fn succeed(&mut self) {
        self.failures = 0;
        self.state.trouble = None;
    }

    async fn fail(&mut self, why: &str) {
        let pause = BACKOFF.saturating_mul(1 << self.failures.min(8));
        let pause = pause.min(BACKOFF_MAX);
        if self.state.trouble.as_deref() != Some(why) {
            warn!(error = %why, "WAL archiving failed");
        }
        self.failures = self.failures.saturating_add(1);
        self.state.trouble = Some(why.to_owned());
        // The failed step may be half done, so the next attempt starts from scratch.
        self.role = None;
        self.session = None;
        self.report();
        tokio::time::sleep(pause).await;
    }

    fn report(&self) {
        if let Err(e) = orders::write_state(&self.args.run_dir, &self.state) {
            warn!(error = %e, "failed to report the archiver status to the instance manager");
        }
    }
}

/// Parses an LSN in PostgreSQL's text format.
fn position(text: &str) -> anyhow::Result<u64> {
    crate::postgres::wal::parse_lsn(text)
        .ok_or_else(|| anyhow::anyhow!("PostgreSQL did not report a valid LSN"))
}

fn log_folder(data: &Path) -> PathBuf {
    data.join("pg_wal")
}
