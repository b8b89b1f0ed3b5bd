//! Tracks, on the primary, which tables hold residue (erased rows that remain in data files,
//! planner statistics or WAL), and decides which to clean next.
//!
//! Erasures are made by a workflow (a `RightsWorkflow`, which processes erasure and access
//! requests). They are detected through the erasure count, a counter in PostgreSQL that grows with
//! each batch of erasures.
//!
//! This module does no I/O. The caller passes in the observations and the time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::cooldown::{CleanupDurations, Cooldown};
use super::rewrite_window::{DeferredRewrite, RewriteSchedule, RewriteWindow};
use super::statistics::StatisticsTracker;
use domicile_api::privacy_data_store::MAX_TABLE_REWRITE_BYTES;

/// After this many consecutive failures to rewrite a table, it only gets a plain `VACUUM`.
const MAX_REWRITE_ATTEMPTS: u32 = 3;

/// A rewrite that fails after locking its table for longer waits for the next window.
const MAX_REPEATED_LOCK: Duration = Duration::from_secs(30);
/// The message for a table that could not be rewritten.
const VACUUM_ONLY_MESSAGE: &str = "the table is in use, so only a plain VACUUM could run, which does not remove all erased bytes; run VACUUM FULL \
    during a maintenance window";

const MISSED_WINDOW_MESSAGE: &str = "the table was not rewritten in the last maintenance window; lengthen the window, or run VACUUM FULL";
const NO_WINDOW_MESSAGE: &str = "evidence has promised a rewrite, but rewrites are now disabled; run VACUUM FULL, or set \
     spec.maintenanceWindow.rewriteTables to AfterErasure";
/// The longest delay with which sessions flush their cumulative statistics.
pub const STATS_FLUSH_DELAY: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableKind {
    /// A table that stores rows itself.
    Regular,
    /// A partitioned table. Its partitions are tracked as separate tables.
    Partitioned,
    MaterializedView,
}

/// A table's current state in the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableInfo {
    pub oid: u32,
    /// The schema-qualified name, quoted where necessary.
    pub name: String,
    pub kind: TableKind,
    /// Whether the table has partitions or inheritance children, whose rows its statistics also
    /// cover.
    pub has_children: bool,
    /// Total size, including indexes and TOAST.
    pub bytes: u64,
    /// Cumulative number of deleted and updated rows. A crash resets it.
    pub changed_rows: i64,
    /// The workflows whose erasures reach this table.
    pub workflows: BTreeSet<String>,
    /// Changes when the table is rewritten.
    pub relfilenode: u32,
    /// Whether it has a unique index that allows `REFRESH MATERIALIZED VIEW CONCURRENTLY`.
    pub has_unique_index: bool,
}

/// The stages of a table's cleanup, in the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CleanupStage {
    /// Refresh a materialized view that still contains erased data subjects.
    Refresh,
    /// Remove dead rows from the table's files.
    Vacuum,
    /// Rebuild the planner statistics, which contain values of the erased rows.
    Analyze,
}

/// A table that is due for cleanup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CleanupJob {
    pub table: TableInfo,
    /// The stage to start with.
    pub stage: CleanupStage,
    /// All transactions that erased from the table have a lower XID.
    pub xid_horizon: i64,
    /// Whether `VACUUM FULL` is used instead of a plain `VACUUM`. This is true for a small table,
    /// until it proves too busy to rewrite.
    pub rewritable: bool,
    /// Number of consecutive failures.
    pub failures: u32,
    /// The end of the maintenance window, for a rewrite in that window.
    pub deadline: Option<Instant>,
}

impl CleanupJob {
    /// Returns whether the job rewrites the table under an exclusive lock (`VACUUM FULL`).
    #[must_use]
    pub fn is_rewrite(&self) -> bool {
        self.stage == CleanupStage::Vacuum && self.rewritable
    }

    /// Returns whether the job writes a new copy of the whole relation.
    #[must_use]
    pub fn copies_relation(&self) -> bool {
        self.stage == CleanupStage::Refresh || self.is_rewrite()
    }

    /// Returns whether the job is short enough to run inline. Other jobs run in the background,
    /// including those for parent tables, which also scan the children.
    #[must_use]
    pub fn runs_inline(&self) -> bool {
        let standalone = self.table.kind != TableKind::Partitioned && !self.table.has_children;
        self.stage != CleanupStage::Refresh
            && self.rewritable
            && standalone
            && self.deadline.is_none()
    }
}

/// The outcome of running a [`CleanupJob`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CleanupProgress {
    /// The next stage to run, or `None` if the table is clean.
    pub remaining: Option<CleanupStage>,
    /// `(message, timed_out)` if the job failed. The message is appended to the table's name.
    pub failure: Option<(String, bool)>,
    pub durations: CleanupDurations,
    /// The next XID after the last completed stage.
    pub next_xid: i64,
    /// The end of the WAL after the job.
    pub end_lsn: u64,
}

impl CleanupProgress {
    /// Returns the outcome of a job whose connection was lost. It counts as a timeout, because an
    /// administrator may have terminated the session for blocking others.
    #[must_use]
    pub fn connection_lost(job: &CleanupJob) -> Self {
        Self {
            remaining: Some(job.stage),
            failure: Some(("the cleanup session was terminated".to_owned(), true)),
            ..Self::default()
        }
    }
}

/// A table's pending cleanup, with the state at the time the erasure was detected.
#[derive(Clone, Debug)]
struct PendingCleanup {
    detected_at: Instant,
    /// All transactions that had erased from the table by then have a lower XID.
    xid_horizon: i64,
    /// `(erasure count, the table's changed-row count)` at the time of detection.
    counters: (i64, i64),
    stage: CleanupStage,
}

#[derive(Clone, Debug, Default)]
struct TrackedTable {
    name: String,
    workflows: BTreeSet<String>,
    /// `(erasure count, changed-row count)` up to which the table is clean.
    clean_counters: Option<(i64, i64)>,
    pending: Option<PendingCleanup>,
    cooldown: Cooldown,
    /// Why the last cleanup failed or could not start.
    blocker: Option<String>,
    is_view: bool,
    /// Set once the table has proved too busy to rewrite.
    vacuum_only: bool,
    /// The relfilenode in which a plain `VACUUM` may have left erased bytes, and since when.
    vacuum_residue: Option<(u32, Instant)>,
    deferred: DeferredRewrite,
    rewrite_cooldown: Cooldown,
}

/// The cleanup state of all tables that workflows erase from.
#[derive(Debug, Default)]
pub struct CleanupTracker {
    /// The tracked tables by OID.
    tables: BTreeMap<u32, TrackedTable>,
    /// The end of the WAL after the most recent cleanup.
    cleaned_lsn: u64,
    /// The cleanup state of the planner statistics, which contain column values.
    pub statistics: StatisticsTracker,
    /// The erasure count at the last poll.
    erasure_count: Option<i64>,
    /// The erasure count at the last reset of `pg_stat_statements`.
    erasure_count_at_reset: Option<i64>,
    /// When the erasure count last changed or a table was last cleaned. Further erasures may not
    /// show in the table's counters yet.
    last_activity: Option<Instant>,
    window: Option<RewriteWindow>,
    /// Until when newly detected erasures may have evidence that promises a rewrite.
    promises_until: Option<Instant>,
    /// Whether the volume had the space to rewrite the largest table, at the last inspection.
    pub has_rewrite_space: bool,
    /// What the database has. `None` until it has been read.
    pub saved_schedule: Option<RewriteSchedule>,
}

impl CleanupTracker {
    pub fn set_window(&mut self, window: Option<RewriteWindow>, now: Instant) {
        if self.rewrite_days().is_some() {
            self.promises_until = Some(now + STATS_FLUSH_DELAY * 2);
        }
        self.window = window;
        for tracked in self.tables.values_mut() {
            tracked.deferred.observe_window(window);
            // Inspect the tables even if nothing is written.
            if tracked.deferred.deadline(window, now).is_some() {
                self.last_activity = Some(now);
            }
        }
    }

    /// Returns the days within which large tables are rewritten, unless a rewrite is overdue or impossible.
    #[must_use]
    pub fn rewrite_days(&self) -> Option<u32> {
        self.window
            .filter(|_| {
                self.has_rewrite_space
                    && self.saved_schedule.is_some()
                    && !self.has_missed_rewrite()
            })
            .map(|window| window.bound_days)
    }

    #[must_use]
    pub fn rewrite_schedule(&self) -> RewriteSchedule {
        self.tables
            .values()
            .filter_map(|tracked| tracked.deferred.schedule_entry())
            .collect()
    }

    pub fn resume_rewrites(&mut self, tables: &[TableInfo], saved: RewriteSchedule) {
        for table in tables {
            if let Some(tracked) = self.tables.get_mut(&table.oid) {
                tracked.deferred.resume(table.relfilenode, &saved);
            }
        }
        self.saved_schedule = Some(saved);
    }

    fn has_missed_rewrite(&self) -> bool {
        self.tables
            .values()
            .any(|tracked| tracked.deferred.is_missed(self.window))
    }

    #[must_use]
    pub fn has_due_rewrite(&self, now: Instant) -> bool {
        self.tables
            .values()
            .any(|tracked| tracked.deferred.deadline(self.window, now).is_some())
    }

    /// Returns whether any cleanup is pending, so that a poll is needed even without new WAL.
    #[must_use]
    pub fn has_pending_work(&self) -> bool {
        self.statistics.is_pending()
            || self.window.is_some() && self.rewrite_days().is_none()
            || self.has_missed_rewrite()
            || self
                .saved_schedule
                .as_ref()
                .is_some_and(|saved| *saved != self.rewrite_schedule())
            || self.tables.values().any(|t| t.pending.is_some())
    }

    /// Records the current erasure count. Returns whether the tables must be inspected, because
    /// work is pending or their counters may still change.
    pub fn record_erasure_count(&mut self, erasure_count: i64, now: Instant) -> bool {
        if self.erasure_count != Some(erasure_count) {
            self.erasure_count = Some(erasure_count);
            self.last_activity = Some(now);
        }
        let is_recent = |at: Instant| now.saturating_duration_since(at) <= STATS_FLUSH_DELAY;
        self.has_pending_work() || self.last_activity.is_some_and(is_recent)
    }

    /// Returns whether `pg_stat_statements` may hold query texts that identify an erased data
    /// subject.
    #[must_use]
    pub fn needs_statement_reset(&self) -> bool {
        self.erasure_count_at_reset != self.erasure_count
    }

    /// Records a reset of `pg_stat_statements`, which covers all erasures up to the last poll.
    pub fn record_statement_reset(&mut self) {
        self.erasure_count_at_reset = self.erasure_count;
    }

    /// Returns the end of the WAL after the most recent cleanup. Earlier WAL may contain erased
    /// data.
    #[must_use]
    pub fn cleaned_lsn(&self) -> u64 {
        self.cleaned_lsn
    }

    /// Updates the tracker from the current `tables`, and schedules a cleanup for those affected by
    /// an erasure. `xid_horizon` is the next XID.
    pub fn observe(
        &mut self,
        tables: &[TableInfo],
        erasure_count: i64,
        xid_horizon: i64,
        now: Instant,
    ) {
        self.tables
            .retain(|oid, _| tables.iter().any(|t| t.oid == *oid));
        for table in tables {
            let tracked = self.tables.entry(table.oid).or_default();
            table.name.clone_into(&mut tracked.name);
            tracked.workflows.clone_from(&table.workflows);
            tracked.is_view = table.kind == TableKind::MaterializedView;
            tracked.vacuum_residue = tracked
                .vacuum_residue
                .filter(|(relfilenode, _)| *relfilenode == table.relfilenode);
            tracked.deferred.observe_file(table.relfilenode);
            if self.window.is_some() || self.promises_until.is_some_and(|until| now < until) {
                let awaits_vacuum = tracked
                    .pending
                    .as_ref()
                    .is_some_and(|p| p.stage <= CleanupStage::Vacuum);
                tracked.deferred.record_promise(
                    table.relfilenode,
                    awaits_vacuum && table.bytes > MAX_TABLE_REWRITE_BYTES,
                );
            }
            let counters = (erasure_count, table.changed_rows);
            let stage = match table.kind {
                TableKind::MaterializedView => CleanupStage::Refresh,
                TableKind::Regular => CleanupStage::Vacuum,
                // The partitions are vacuumed as separate tables.
                TableKind::Partitioned => CleanupStage::Analyze,
            };
            if let Some(pending) = &mut tracked.pending {
                // Erasure requests wait until the view no longer contains the data subjects erased
                // in the meantime, so refresh it again.
                if tracked.is_view && pending.counters.0 != erasure_count {
                    *pending = PendingCleanup {
                        xid_horizon,
                        counters,
                        stage,
                        ..*pending
                    };
                }
                continue;
            }
            // The application also deletes and updates rows, so a change alone does not indicate an
            // erasure. The counters of a view or parent do not reflect the tables that it derives
            // from, so any erasure counts for those.
            let is_derived = table.kind != TableKind::Regular || table.has_children;
            let changed =
                tracked
                    .clean_counters
                    .is_none_or(|(clean_erasure_count, clean_changed_rows)| {
                        clean_erasure_count != erasure_count
                            && (is_derived || clean_changed_rows != table.changed_rows)
                    });
            if changed {
                tracked.pending = Some(PendingCleanup {
                    detected_at: now,
                    xid_horizon,
                    counters,
                    stage,
                });
            }
        }
    }

    /// Returns the jobs that are due, view refreshes first and then by table size.
    ///
    /// A table waits for at least one poll interval, so that one cleanup covers many erasures. A
    /// materialized view does not wait, because an erasure request depends on its refresh.
    #[must_use]
    pub fn due_jobs(
        &self,
        tables: &[TableInfo],
        poll_interval: Duration,
        now: Instant,
    ) -> Vec<CleanupJob> {
        let mut jobs: Vec<CleanupJob> = tables
            .iter()
            .filter_map(|table| {
                let tracked = self.tables.get(&table.oid)?;
                let awaits_refresh = tracked
                    .pending
                    .as_ref()
                    .is_some_and(|p| p.stage == CleanupStage::Refresh);
                if let Some(deadline) = tracked
                    .deferred
                    .deadline(self.window, now)
                    .filter(|_| !awaits_refresh && tracked.rewrite_cooldown.has_elapsed(now))
                {
                    // The plain `VACUUM` has already waited for older transactions. Later erasures stay pending.
                    let job = CleanupJob {
                        table: table.clone(),
                        stage: CleanupStage::Vacuum,
                        xid_horizon: 0,
                        rewritable: true,
                        failures: 0,
                        deadline: Some(deadline),
                    };
                    return Some(job);
                }
                let pending = tracked.pending.as_ref()?;
                let waited = now.saturating_duration_since(pending.detected_at) >= poll_interval;
                let is_due = (pending.stage == CleanupStage::Refresh || waited)
                    && tracked.cooldown.has_elapsed(now);
                is_due.then(|| CleanupJob {
                    table: table.clone(),
                    stage: pending.stage,
                    xid_horizon: pending.xid_horizon,
                    rewritable: table.bytes <= MAX_TABLE_REWRITE_BYTES && !tracked.vacuum_only,
                    failures: tracked.cooldown.failures(),
                    deadline: None,
                })
            })
            .collect();
        jobs.sort_by_key(|job| (job.stage != CleanupStage::Refresh, job.table.bytes));
        jobs
    }

    /// Records the outcome of a job, whether or not it succeeded.
    pub fn record_progress(
        &mut self,
        job: &CleanupJob,
        progress: CleanupProgress,
        poll_interval: Duration,
        now: Instant,
    ) {
        if progress.remaining != Some(job.stage) {
            self.cleaned_lsn = self.cleaned_lsn.max(progress.end_lsn);
            self.last_activity = Some(now);
        }
        if progress.remaining.is_none() {
            self.statistics.record_rebuild(progress.next_xid, now);
        }
        let Some(tracked) = self.tables.get_mut(&job.table.oid) else {
            return;
        };
        let vacuumed = job.stage <= CleanupStage::Vacuum
            && progress.remaining.is_none_or(|s| s > CleanupStage::Vacuum);
        if job.deadline.is_some() {
            if vacuumed
                || progress.durations.exclusive > MAX_REPEATED_LOCK
                || progress
                    .failure
                    .as_ref()
                    .is_some_and(|(_, timed_out)| *timed_out)
            {
                tracked.deferred.record_lock(self.window);
            }
            tracked.rewrite_cooldown.record_success(
                CleanupDurations::default(),
                poll_interval,
                now,
            );
            tracked.blocker = progress.failure.map(|(reason, _)| reason);
            return;
        }
        if vacuumed && !job.rewritable {
            tracked.deferred.record_vacuum(job.table.relfilenode);
        }
        if vacuumed && tracked.vacuum_only {
            tracked.vacuum_residue = tracked
                .vacuum_residue
                .or(Some((job.table.relfilenode, now)));
        }
        // A job does not cover erasures that were detected while the view was being refreshed.
        let is_covered = |e: &PendingCleanup| e.xid_horizon == job.xid_horizon;
        if tracked.pending.as_ref().is_some_and(is_covered) {
            match progress.remaining {
                // Erasures in the meantime have changed the counters, so the next poll detects
                // them.
                None => tracked.clean_counters = tracked.pending.take().map(|e| e.counters),
                Some(stage) => {
                    if let Some(pending) = tracked.pending.as_mut().filter(|e| e.stage != stage) {
                        pending.stage = stage;
                        pending.xid_horizon = progress.next_xid;
                    }
                }
            }
        }
        if let Some((reason, timed_out)) = progress.failure {
            tracked.blocker = Some(reason);
            tracked
                .cooldown
                .record_failure(progress.durations, poll_interval, now);
            let attempts_exhausted = tracked.cooldown.failures() >= MAX_REWRITE_ATTEMPTS;
            tracked.vacuum_only |= job.is_rewrite()
                && progress.remaining == Some(job.stage)
                && (timed_out || attempts_exhausted);
        } else {
            tracked.blocker = None;
            tracked
                .cooldown
                .record_success(progress.durations, poll_interval, now);
        }
    }

    /// Records that the WAL up to `lsn` may contain erased values.
    pub fn advance_cleaned_lsn(&mut self, lsn: u64) {
        self.cleaned_lsn = self.cleaned_lsn.max(lsn);
    }

    /// Records why a table's cleanup cannot start. `blocker` is a message to append to the table's
    /// name.
    pub fn record_blocker(&mut self, table: &TableInfo, blocker: String) {
        if let Some(tracked) = self.tables.get_mut(&table.oid) {
            tracked.blocker = Some(blocker);
        }
    }

    /// Returns the workflows whose erasures reach any tracked table.
    pub fn workflows(&self) -> impl Iterator<Item = &str> {
        let workflows: BTreeSet<&str> = self
            .tables
            .values()
            .flat_map(|t| t.workflows.iter().map(String::as_str))
            .collect();
        workflows.into_iter()
    }

    /// Returns `(workflow, message)` pairs for erased data that is overdue for removal, at most one
    /// per workflow.
    #[must_use]
    pub fn overdue_messages(&self, is_overdue: impl Fn(Instant) -> bool) -> Vec<(String, String)> {
        let mut messages = BTreeMap::new();
        for tracked in self.tables.values() {
            // An erasure request waits for the view, so report a refresh as soon as it has failed
            // twice.
            let refresh_failing = |e: &PendingCleanup| {
                e.stage == CleanupStage::Refresh && tracked.cooldown.failures() > 1
            };
            let pending_overdue = tracked
                .pending
                .as_ref()
                .is_some_and(|e| is_overdue(e.detected_at) || refresh_failing(e));
            let residue_overdue = tracked
                .vacuum_residue
                .is_some_and(|(_, since)| is_overdue(since) && self.window.is_none());
            let is_missed = tracked.deferred.is_missed(self.window);
            let reason = tracked
                .blocker
                .as_deref()
                .filter(|_| pending_overdue || is_missed)
                .or(is_missed.then_some(
                    self.window
                        .map_or(NO_WINDOW_MESSAGE, |_| MISSED_WINDOW_MESSAGE),
                ));
            if let Some(reason) = reason.or(residue_overdue.then_some(VACUUM_ONLY_MESSAGE)) {
                let message = format!(
                    "erased data remains in the data files of {}: {reason}",
                    tracked.name
                );
                for workflow in &tracked.workflows {
                    messages.entry(workflow.clone()).or_insert(message.clone());
                }
            }
        }
        if let Some(reason) = self.statistics.overdue_blocker(is_overdue) {
            let message = format!("erased data remains in the planner statistics: {reason}");
            for workflow in self.workflows() {
                messages
                    .entry(workflow.to_owned())
                    .or_insert(message.clone());
            }
        }
        messages.into_iter().collect()
    }
}

#[cfg(test)]
mod tests;
