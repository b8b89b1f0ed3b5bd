//! Removes residue from PostgreSQL's files: erased rows that remain in data files, planner
//! statistics or WAL. Runs in the instance manager of each instance of a store (a replicated
//! PostgreSQL cluster).
//!
//! PostgreSQL hides a deleted row immediately, but its bytes remain in the table, its indexes, the
//! planner statistics and the WAL. Query texts in `pg_stat_statements` can identify a data subject
//! too.
//!
//! A workflow is a `RightsWorkflow`, which processes erasure and access requests. Soon after a
//! workflow has erased data:
//!
//! - The primary finds the affected tables (`poll`, `tracker`).
//! - It waits until no transaction can see the old rows (`xmin_horizon`).
//! - It checks for headroom: enough free disk space, and standbys that have caught up (`headroom`).
//! - It vacuums or rewrites the tables (`cleanup`), and later the catalogs of planner statistics
//!   (`statistics`). A long statement is canceled if it blocks another session (`yielding`).
//! - It rewrites large tables in the maintenance window, if the user has opted in (`rewrite_window`).
//! - It pauses before it cleans the same table again (`cooldown`).
//! - It makes PostgreSQL remove the old WAL segments, which is called a WAL rotation
//!   (`wal_rotation`). The standbys follow with restartpoints (`standby`).
//! - It confirms in the store's status up to which time that has worked (`confirmation`).
//!
//! Each workflow's ledger is vacuumed as well (`ledger_vacuum`).
//!
//! All work runs in background tasks. The manager's control loop only starts tasks and collects
//! their results, so the cleanup never delays that loop, a commit or a failover. This module does
//! not modify PostgreSQL's files directly or read row content. Apart from promised rewrites, it
//! is idle in a store without workflows, and while nothing is written.

mod cleanup;
mod confirmation;
mod cooldown;
mod headroom;
mod ledger_vacuum;
mod poll;
mod rewrite_window;
mod standby;
mod statistics;
mod tracker;
mod wal_rotation;
mod xmin_horizon;
mod yielding;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::postgres::session::{LocalConnection, PostgresSocket};
use super::workflows::DesiredAccess;
use confirmation::CleanupConfirmation;
use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::{MaintenanceWindow, RightsAccess, RightsTrouble};
use tracker::{CleanupJob, CleanupProgress, CleanupStage, CleanupTracker};

pub use headroom::Headroom;
pub use standby::StandbyCleaner;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The CRD schema's limit for a status message.
const MAX_MESSAGE_CHARS: usize = 512;
/// Number of poll intervals after an erasure until remaining residue is reported to its workflow.
const REPORT_AFTER_POLLS: u32 = 240;
/// The tables, the planner statistics and the WAL can each be blocked that long without a report.
const CONFIRM_AFTER_POLLS: u32 = 3 * REPORT_AFTER_POLLS;
/// Minimum number of poll intervals between two WAL rotations, each of which writes filler messages
/// to the WAL.
const ROTATION_COOLDOWN_POLLS: u32 = 5;
/// Number of poll intervals for which a WAL rotation waits for the statistics cleanup, so that one
/// rotation covers both.
const ROTATION_DEFER_POLLS: u32 = 10;
/// Makes PostgreSQL cancel a statement whose connection was dropped, and throttles the I/O of
/// `VACUUM`.
const SESSION_OPTIONS: &str =
    "-c client_connection_check_interval=1s -c vacuum_cost_delay=2ms -c vacuum_cost_limit=400";

/// Returns whether a workflow erases from this store's tables. If so, WAL segments must not be kept
/// for recycling.
#[must_use]
pub fn is_erasure_target(store: &PrivacyDataStore) -> bool {
    let status = store.status.as_ref();
    let erases = |w: &RightsAccess| !w.drill && !w.tables.is_empty();
    status.is_some_and(|s| s.rights.iter().any(erases))
}

async fn connect(socket: &PostgresSocket, database: &str) -> anyhow::Result<LocalConnection> {
    LocalConnection::connect(
        &socket.run_dir,
        socket.port,
        database,
        SESSION_OPTIONS,
        CONNECT_TIMEOUT,
    )
    .await
}

/// A background task that is aborted when its handle is dropped.
type Task<T> = AbortOnDropHandle<T>;

fn spawn_task<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> Task<T> {
    AbortOnDropHandle::new(tokio::spawn(future))
}

/// Drives the residue cleanup on a primary.
///
/// The state is discarded when PostgreSQL stops. A new primary cannot know what its predecessor has
/// cleaned, so it cleans every table once.
#[derive(Debug, Default)]
pub struct ResidueCleaner {
    tracker: CleanupTracker,
    /// The running poll. It owns the tracker, and returns it together with the long jobs to start.
    poll_task: Option<Task<(CleanupTracker, anyhow::Result<Vec<CleanupJob>>)>>,
    /// Long-running jobs: at most one view refresh and one other job, so that neither waits for the
    /// other.
    background_jobs: Vec<(CleanupJob, Task<anyhow::Result<CleanupProgress>>)>,
    /// When the last vacuum of the ledgers started, and its task.
    ledger_vacuum: Option<(Instant, Task<()>)>,
    last_poll: Option<Instant>,
    /// The end of the WAL at the last poll. `lsn_changed_at` is when it last differed.
    last_lsn: String,
    lsn_changed_at: Option<Instant>,
    /// The running WAL rotation: the LSN up to which it removes the WAL, and its task.
    rotation: Option<(u64, Task<anyhow::Result<wal_rotation::RotationOutcome>>)>,
    /// The WAL up to this LSN has been removed.
    removed_lsn: u64,
    /// Since when more WAL has been waiting for removal.
    rotation_pending_since: Option<Instant>,
    last_rotation: Option<Instant>,
    /// Why the WAL cannot be removed, and since when.
    rotation_blocker: Option<(String, Instant)>,
    last_logged_error: String,
    problems: Vec<RightsTrouble>,
    confirmation: CleanupConfirmation,
    window: Option<MaintenanceWindow>,
    /// A copy from the tracker, which a running poll owns.
    rewrite_days: Option<u32>,
}

impl ResidueCleaner {
    pub fn set_window(&mut self, window: Option<&MaintenanceWindow>) {
        if self.window.as_ref() != window {
            (self.window, self.rewrite_days) = (window.cloned(), None);
        }
    }

    /// Returns the days within which large tables are rewritten after an erasure, if that can be promised.
    #[must_use]
    pub fn rewrite_days(&self) -> Option<u32> {
        self.rewrite_days
    }

    /// Returns the overdue cleanups to report, by workflow (`rightsTroubles` in the status).
    #[must_use]
    pub fn problems(&self) -> &[RightsTrouble] {
        &self.problems
    }

    /// Returns the time before which all erased data has left the files, if that is confirmed.
    #[must_use]
    pub fn cleaned_before(&self) -> Option<Time> {
        self.confirmation.cleaned_before.map(Time)
    }

    /// Collects finished tasks and starts those that are due. `lsn` is the current end of the WAL.
    pub fn tick(
        &mut self,
        desired: &DesiredAccess,
        socket: &PostgresSocket,
        lsn: &str,
        headroom: &Headroom,
        poll_interval: Duration,
        now: Instant,
    ) {
        self.collect_finished(desired, socket, poll_interval, now);
        self.confirmation.observe(
            self.problems.is_empty() && self.last_logged_error.is_empty(),
            poll_interval * CONFIRM_AFTER_POLLS,
            jiff::Timestamp::now(),
        );
        // The first poll waits a full interval, because other work needs the disk right after a
        // failover.
        let last_poll = *self.last_poll.get_or_insert(now);
        if self.poll_task.is_none() && now.saturating_duration_since(last_poll) >= poll_interval {
            self.last_poll = Some(now);
            let window = self.window.as_ref().and_then(|spec| {
                rewrite_window::RewriteWindow::new(spec, jiff::Timestamp::now(), now)
            });
            self.tracker.set_window(window, now);
            self.rewrite_days = self.tracker.rewrite_days();
            self.start_ledger_vacuum_if_due(desired, socket, poll_interval, now);
            // Every erasure writes WAL, so an unchanged LSN means no new erasures.
            if self.last_lsn != lsn {
                lsn.clone_into(&mut self.last_lsn);
                self.lsn_changed_at = Some(now);
            }
            let is_recent = |at: Instant| {
                now.saturating_duration_since(at) <= tracker::STATS_FLUSH_DELAY + poll_interval
            };
            let tracker = &self.tracker;
            if self.lsn_changed_at.is_some_and(is_recent)
                || tracker.has_pending_work()
                || tracker.has_due_rewrite(now)
                || tracker.needs_statement_reset()
            {
                let mut tracker = std::mem::take(&mut self.tracker);
                let (desired, socket, headroom) =
                    (desired.clone(), socket.clone(), headroom.clone());
                let running_oids: BTreeSet<u32> = self
                    .background_jobs
                    .iter()
                    .map(|(j, _)| j.table.oid)
                    .collect();
                self.poll_task = Some(spawn_task(async move {
                    let result = poll::poll_and_clean(
                        &mut tracker,
                        &desired,
                        &socket,
                        &headroom,
                        &running_oids,
                        poll_interval,
                    )
                    .await;
                    (tracker, result)
                }));
            }
        }
        self.start_rotation_if_due(socket, headroom, poll_interval, now);
    }

    fn start_ledger_vacuum_if_due(
        &mut self,
        desired: &DesiredAccess,
        socket: &PostgresSocket,
        poll_interval: Duration,
        now: Instant,
    ) {
        let due = self.ledger_vacuum.as_ref().is_none_or(|(started, task)| {
            task.is_finished()
                && now.saturating_duration_since(*started)
                    >= poll_interval * ledger_vacuum::VACUUM_EVERY_POLLS
        });
        if due {
            let task = ledger_vacuum::vacuum_all(desired.clone(), socket.clone());
            self.ledger_vacuum = Some((now, spawn_task(task)));
        }
    }

    fn start_rotation_if_due(
        &mut self,
        socket: &PostgresSocket,
        headroom: &Headroom,
        poll_interval: Duration,
        now: Instant,
    ) {
        let cooled_down = self.last_rotation.is_none_or(|at| {
            now.saturating_duration_since(at) >= poll_interval * ROTATION_COOLDOWN_POLLS
        });
        let cutoff_lsn = self.tracker.cleaned_lsn();
        if self.rotation.is_some()
            || self.poll_task.is_some()
            || !cooled_down
            || cutoff_lsn <= self.removed_lsn
        {
            return;
        }
        let pending_since = *self.rotation_pending_since.get_or_insert(now);
        let may_defer =
            now.saturating_duration_since(pending_since) < poll_interval * ROTATION_DEFER_POLLS;
        if may_defer && self.tracker.statistics.is_imminent() {
            return;
        }
        if let Some(name) = &headroom.unavailable {
            // The WAL is retained for the unavailable instance, which will need it.
            self.record_rotation_blocker(format!("instance {name} is unavailable and still needs the WAL; bring the instance back online"), now);
            self.last_rotation = Some(now);
            self.update_problems(poll_interval * REPORT_AFTER_POLLS, now);
            return;
        }
        let task = wal_rotation::rotate(
            socket.clone(),
            cutoff_lsn,
            self.rotation_blocker.is_some(),
            poll_interval,
        );
        self.rotation = Some((cutoff_lsn, spawn_task(task)));
    }

    fn record_rotation_blocker(&mut self, reason: String, now: Instant) {
        let since = self.rotation_blocker.take().map_or(now, |(_, since)| since);
        self.rotation_blocker = Some((reason, since));
    }

    /// Starts each job unless one of the same kind is running. The next poll returns skipped jobs
    /// again.
    fn start_background_jobs(
        &mut self,
        jobs: Vec<CleanupJob>,
        desired: &DesiredAccess,
        socket: &PostgresSocket,
    ) {
        for job in jobs {
            let is_refresh = |job: &CleanupJob| job.stage == CleanupStage::Refresh;
            if self
                .background_jobs
                .iter()
                .all(|(j, _)| is_refresh(j) != is_refresh(&job))
            {
                let task = cleanup::connect_and_clean_table(
                    socket.clone(),
                    desired.database.clone(),
                    job.clone(),
                );
                self.background_jobs.push((job, spawn_task(task)));
            }
        }
    }

    /// Collects the results of the finished poll, background jobs and WAL rotation, and starts the
    /// long jobs that the poll returned.
    fn collect_finished(
        &mut self,
        desired: &DesiredAccess,
        socket: &PostgresSocket,
        poll_interval: Duration,
        now: Instant,
    ) {
        let mut error = None;
        if let Some(task) = self.poll_task.take_if(|task| task.is_finished()) {
            match task.now_or_never() {
                Some(Ok((tracker, result))) => {
                    self.tracker = tracker;
                    match result {
                        Ok(jobs) => {
                            error = Some(None);
                            self.start_background_jobs(jobs, desired, socket);
                        }
                        Err(e) => error = Some(Some(e)),
                    }
                }
                // The tracker is lost with the task, so every table is cleaned again.
                _ => {
                    error = Some(Some(anyhow::anyhow!(
                        "the cleanup task exited unexpectedly"
                    )));
                }
            }
        }
        // A running poll task owns the tracker.
        while self.poll_task.is_none()
            && let Some(index) = self
                .background_jobs
                .iter()
                .position(|(_, task)| task.is_finished())
        {
            let (job, task) = self.background_jobs.swap_remove(index);
            let progress = match task.now_or_never() {
                Some(Ok(Ok(progress))) => progress,
                _ => CleanupProgress::connection_lost(&job),
            };
            if job.deadline.is_some() && progress.remaining.is_none() {
                info!(
                    table = job.table.name,
                    "rewrote a table in the maintenance window"
                );
            }
            self.tracker
                .record_progress(&job, progress, poll_interval, now);
        }
        if let Some((cutoff_lsn, task)) = self.rotation.take_if(|(_, task)| task.is_finished()) {
            self.last_rotation = Some(now);
            match task.now_or_never() {
                Some(Ok(Ok(wal_rotation::RotationOutcome::Removed { written }))) => {
                    info!(
                        megabytes = written >> 20,
                        "rotated out the WAL segments that predate an erasure"
                    );
                    self.removed_lsn = cutoff_lsn;
                    self.rotation_pending_since = None;
                    self.rotation_blocker = None;
                }
                Some(Ok(Ok(wal_rotation::RotationOutcome::Retained(reason)))) => {
                    self.record_rotation_blocker(reason, now);
                }
                Some(Ok(Err(e))) => error = Some(Some(e)),
                _ => {
                    error = Some(Some(anyhow::anyhow!(
                        "the cleanup task exited unexpectedly"
                    )));
                }
            }
            self.update_problems(poll_interval * REPORT_AFTER_POLLS, now);
        }
        let Some(error) = error else { return };
        let error = error.map_or_else(String::new, |e| format!("{e:#}"));
        if error != self.last_logged_error && !error.is_empty() {
            warn!(error = %error, "failed to remove erased data from the data files or WAL, will retry");
        }
        self.last_logged_error = error;
        self.update_problems(poll_interval * REPORT_AFTER_POLLS, now);
    }

    /// Rebuilds the list of problems from the cleanups that have been blocked for at least
    /// `report_after`.
    fn update_problems(&mut self, report_after: Duration, now: Instant) {
        if self.poll_task.is_some() {
            // The poll task owns the tracker. This method is called again when the task finishes.
            return;
        }
        let is_overdue = |since: Instant| now.saturating_duration_since(since) >= report_after;
        let mut problems = self.tracker.overdue_messages(is_overdue);
        if let Some((reason, _)) = self
            .rotation_blocker
            .as_ref()
            .filter(|(_, since)| is_overdue(*since))
        {
            let message =
                format!("erased data remains in WAL segments that cannot be removed yet: {reason}");
            let workflows = self.tracker.workflows();
            problems.extend(workflows.map(|w| (w.to_owned(), message.clone())));
        }
        self.problems = problems
            .into_iter()
            .map(|(workflow, message)| RightsTrouble {
                workflow,
                message: message.chars().take(MAX_MESSAGE_CHARS).collect(),
                blocks: false,
            })
            .collect();
    }
}
