//! Removes the residue of erased rows (data remanence) from a store's files.
//!
//! PostgreSQL hides a deleted row immediately, but its bytes remain in the table, its indexes, the
//! planner statistics and the WAL. Query texts in `pg_stat_statements` can identify a data subject
//! too. Soon after workers have erased data:
//!
//! - The primary finds the affected tables (`poll`, `tracker`).
//! - It cleans them (`cleanup`) once there is enough headroom (`headroom`) and no transaction can
//!   see the old rows (`xmin_horizon`). Long statements yield to blocked sessions (`yielding`).
//! - It rotates out the old WAL segments (`wal_rotation`), and the standbys follow with
//!   restartpoints (`standby`).
//!
//! Workflow ledgers are vacuumed as well (`ledger_vacuum`).
//!
//! All work runs in background tasks. A tick only starts tasks and collects their results, so it
//! never delays the control loop, a commit or a failover. This module does not modify PostgreSQL's
//! files directly or read row content. It is idle in a store without workflows, and while nothing
//! is written.

mod clean;
mod known;
mod ledgers;
mod log;
mod pace;
mod readers;
mod room;
mod standby;
mod statistics;
mod tables;
mod way;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::postgres::session::Link;
use super::workflows::{PostgresSocket, WantedRights};
use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::{RightsAccess, RightsTrouble};
use known::{CleaningJob, CleaningMemory, CleaningProgress, CleaningStage};

pub use room::Room;
pub use standby::RestartpointMaker;

const CONNECT: Duration = Duration::from_secs(5);
/// The CRD schema's limit for a status message.
const MESSAGE_MAX: usize = 512;
/// Number of poll intervals after an erasure until remaining residue is reported to its workflow.
const TOLD_AFTER: u32 = 240;
/// Minimum number of poll intervals between two WAL rotations, each of which writes padding.
const LOG_REST: u32 = 5;
/// Number of poll intervals for which a WAL rotation waits for the statistics cleanup, so that one
/// rotation covers both.
const LOG_PATIENCE: u32 = 10;
/// Makes PostgreSQL cancel a statement whose connection was dropped, and throttles the I/O of
/// `VACUUM`.
const OPTIONS: &str =
    "-c client_connection_check_interval=1s -c vacuum_cost_delay=2ms -c vacuum_cost_limit=400";

/// Returns whether a workflow erases from this store's tables. If so, WAL segments must not be kept
/// for recycling.
#[must_use]
pub fn matters(store: &PrivacyDataStore) -> bool {
    let status = store.status.as_ref();
    let erases = |w: &RightsAccess| !w.drill && !w.tables.is_empty();
    status.is_some_and(|s| s.rights.iter().any(erases))
}

async fn connect(socket: &PostgresSocket, database: &str) -> anyhow::Result<Link> {
    Link::connect(&socket.run, socket.port, database, OPTIONS, CONNECT).await
}

/// A background task that is aborted when its handle is dropped.
type Working<T> = AbortOnDropHandle<T>;

fn begin<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Working<T> {
    AbortOnDropHandle::new(tokio::spawn(work))
}

/// Drives the residue cleanup on a primary.
///
/// The state is discarded when PostgreSQL stops. A new primary cannot know what its predecessor has
/// cleaned, so it cleans every table once.
#[derive(Debug, Default)]
pub struct ResidueKeeper {
    memory: CleaningMemory,
    looking: Option<Working<(CleaningMemory, anyhow::Result<Vec<CleaningJob>>)>>,
    /// Long-running jobs: at most one view refresh and one other job, so that neither waits for the
    /// other.
    beside: Vec<(CleaningJob, Working<anyhow::Result<CleaningProgress>>)>,
    ledgers: Option<(Instant, Working<()>)>,
    looked: Option<Instant>,
    /// The end of the WAL at the last poll. `lsn_changed_at` is when it last differed.
    position: String,
    moved: Option<Instant>,
    turning: Option<(u64, Working<anyhow::Result<log::OldLog>>)>,
    /// The WAL up to this LSN has been removed.
    gone: u64,
    /// Since when more WAL has been waiting for removal.
    stale: Option<Instant>,
    turned: Option<Instant>,
    /// Why the WAL cannot be removed, and since when.
    held: Option<(String, Instant)>,
    complained: String,
    troubles: Vec<RightsTrouble>,
}

impl ResidueKeeper {
    /// Returns the problems to report, by workflow.
    #[must_use]
    pub fn troubles(&self) -> &[RightsTrouble] {
        &self.troubles
    }

    /// Collects finished tasks and starts those that are due. `lsn` is the current end of the WAL.
    pub fn turn(
        &mut self,
        wanted: &WantedRights,
        socket: &PostgresSocket,
        position: &str,
        room: &Room,
        look: Duration,
        now: Instant,
    ) {
        self.collect(wanted, socket, look, now);
        // The first poll waits a full interval, because other work needs the disk right after a
        // failover.
        let looked = *self.looked.get_or_insert(now);
        if self.looking.is_none() && now.saturating_duration_since(looked) >= look {
            self.looked = Some(now);
            self.begin_ledgers(wanted, socket, look, now);
            // Every erasure writes WAL, so an unchanged LSN means no new erasures.
            if self.position != position {
                position.clone_into(&mut self.position);
                self.moved = Some(now);
            }
            let late = |at: Instant| now.saturating_duration_since(at) <= known::COUNTS_LATE + look;
            let memory = &self.memory;
            if self.moved.is_some_and(late) || memory.has_work() || memory.has_statements() {
                let mut memory = std::mem::take(&mut self.memory);
                let (wanted, socket, room) = (wanted.clone(), socket.clone(), room.clone());
                let busy: BTreeSet<u32> = self.beside.iter().map(|(j, _)| j.table.oid).collect();
                self.looking = Some(begin(async move {
                    let done =
                        tables::clean_erased(&mut memory, &wanted, &socket, &room, &busy, look)
                            .await;
                    (memory, done)
                }));
            }
        }
        self.begin_log(socket, room, look, now);
    }

    fn begin_ledgers(
        &mut self,
        wanted: &WantedRights,
        socket: &PostgresSocket,
        look: Duration,
        now: Instant,
    ) {
        let due = self.ledgers.as_ref().is_none_or(|(begun, work)| {
            work.is_finished() && now.saturating_duration_since(*begun) >= look * ledgers::EVERY
        });
        if due {
            let work = ledgers::vacuum(wanted.clone(), socket.clone());
            self.ledgers = Some((now, begin(work)));
        }
    }

    fn begin_log(&mut self, socket: &PostgresSocket, room: &Room, look: Duration, now: Instant) {
        let rested = self
            .turned
            .is_none_or(|at| now.saturating_duration_since(at) >= look * LOG_REST);
        let upto = self.memory.cleaned_at();
        if self.turning.is_some() || self.looking.is_some() || !rested || upto <= self.gone {
            return;
        }
        let stale = *self.stale.get_or_insert(now);
        let patient = now.saturating_duration_since(stale) < look * LOG_PATIENCE;
        if patient && self.memory.statistics.are_near() {
            return;
        }
        if let Some(name) = &room.away {
            // The WAL is retained for the unavailable instance, which will need it.
            self.hold(format!("instance {name} is unavailable and still needs the WAL; bring the instance back online"), now);
            self.turned = Some(now);
            self.tell(look * TOLD_AFTER, now);
            return;
        }
        let work = log::turn_over(socket.clone(), upto, self.held.is_some(), look);
        self.turning = Some((upto, begin(work)));
    }

    fn hold(&mut self, by: String, now: Instant) {
        let since = self.held.take().map_or(now, |(_, since)| since);
        self.held = Some((by, since));
    }

    /// Starts each job unless one of the same kind is running. The next poll returns skipped jobs
    /// again.
    fn begin_beside(
        &mut self,
        jobs: Vec<CleaningJob>,
        wanted: &WantedRights,
        socket: &PostgresSocket,
    ) {
        for job in jobs {
            let shows = |job: &CleaningJob| job.stage == CleaningStage::Refresh;
            if self.beside.iter().all(|(j, _)| shows(j) != shows(&job)) {
                let work =
                    clean::clean_beside(socket.clone(), wanted.database.clone(), job.clone());
                self.beside.push((job, begin(work)));
            }
        }
    }

    fn collect(
        &mut self,
        wanted: &WantedRights,
        socket: &PostgresSocket,
        look: Duration,
        now: Instant,
    ) {
        let mut wrong = None;
        if let Some(work) = self.looking.take_if(|work| work.is_finished()) {
            match work.now_or_never() {
                Some(Ok((memory, done))) => {
                    self.memory = memory;
                    match done {
                        Ok(jobs) => {
                            wrong = Some(None);
                            self.begin_beside(jobs, wanted, socket);
                        }
                        Err(e) => wrong = Some(Some(e)),
                    }
                }
                // The tracker is lost with the task, so every table is cleaned again.
                _ => {
                    wrong = Some(Some(anyhow::anyhow!(
                        "the cleanup task exited unexpectedly"
                    )));
                }
            }
        }
        // A running poll task owns the tracker.
        while self.looking.is_none()
            && let Some(at) = self.beside.iter().position(|(_, work)| work.is_finished())
        {
            let (job, work) = self.beside.swap_remove(at);
            let came = match work.now_or_never() {
                Some(Ok(Ok(came))) => came,
                _ => CleaningProgress::lost(&job),
            };
            self.memory.worked(&job, came, look, now);
        }
        if let Some((upto, work)) = self.turning.take_if(|(_, work)| work.is_finished()) {
            self.turned = Some(now);
            match work.now_or_never() {
                Some(Ok(Ok(log::OldLog::Gone { written }))) => {
                    info!(
                        megabytes = written >> 20,
                        "rotated out the WAL segments that predate an erasure"
                    );
                    self.gone = upto;
                    self.stale = None;
                    self.held = None;
                }
                Some(Ok(Ok(log::OldLog::Held(by)))) => self.hold(by, now),
                Some(Ok(Err(e))) => wrong = Some(Some(e)),
                _ => {
                    wrong = Some(Some(anyhow::anyhow!(
                        "the cleanup task exited unexpectedly"
                    )));
                }
            }
            self.tell(look * TOLD_AFTER, now);
        }
        let Some(wrong) = wrong else { return };
        let wrong = wrong.map_or_else(String::new, |e| format!("{e:#}"));
        if wrong != self.complained && !wrong.is_empty() {
            warn!(error = %wrong, "failed to remove erased data from the data files or WAL, will retry");
        }
        self.complained = wrong;
        self.tell(look * TOLD_AFTER, now);
    }

    /// Rebuilds the list of problems from the cleanups that have been blocked for at least
    /// `report_after`.
    fn tell(&mut self, patience: Duration, now: Instant) {
        if self.looking.is_some() {
            // The poll task owns the tracker. This method is called again when the task finishes.
            return;
        }
        let late = |since: Instant| now.saturating_duration_since(since) >= patience;
        let mut troubles = self.memory.late(late);
        if let Some((by, _)) = self.held.as_ref().filter(|(_, since)| late(*since)) {
            let words =
                format!("erased data remains in WAL segments that cannot be removed yet: {by}");
            let all = self.memory.workflows();
            troubles.extend(all.map(|w| (w.to_owned(), words.clone())));
        }
        self.troubles = troubles
            .into_iter()
            .map(|(workflow, words)| RightsTrouble {
                workflow,
                message: words.chars().take(MESSAGE_MAX).collect(),
                blocks: false,
            })
            .collect();
    }
}
