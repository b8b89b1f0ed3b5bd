//! Tracks which tables hold erased data, and decides which to clean next.
//!
//! This module does no I/O. The caller passes in the observations and the time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::pace::{CleaningPace, Took};
use super::statistics::Statistics;
use domicile_api::privacy_data_store::REWRITTEN_UP_TO;

/// After this many consecutive failures to rewrite a table, it only gets a plain `VACUUM`.
const TRIES: u32 = 3;

/// The message for a table that could not be rewritten.
const LEFT: &str = "the table is in use, so only a plain VACUUM could run, which does not remove all erased bytes; run VACUUM FULL \
    during a maintenance window";

/// The longest delay with which sessions flush their cumulative statistics.
pub const COUNTS_LATE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableKind {
    /// A table that stores rows itself.
    Rows,
    /// A partitioned table. Its partitions are tracked as separate tables.
    Partitions,
    View,
}

/// A table's current state in the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedTable {
    pub oid: u32,
    /// The schema-qualified name, quoted where necessary.
    pub name: String,
    pub kind: TableKind,
    /// Whether the table has partitions or inheritance children, whose rows its statistics also
    /// cover.
    pub has_heirs: bool,
    /// Total size, including indexes and TOAST.
    pub bytes: u64,
    /// Cumulative number of deleted and updated rows. A crash resets it.
    pub changes: i64,
    /// The workflows whose erasures reach this table.
    pub workflows: BTreeSet<String>,
    /// Changes when the table is rewritten.
    pub file: u32,
    /// Whether it has a unique index that allows `REFRESH MATERIALIZED VIEW CONCURRENTLY`.
    pub unique: bool,
}

/// The stages of a table's cleanup, in the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CleaningStage {
    /// Refresh a materialized view that still contains erased data subjects.
    Refresh,
    /// Remove dead rows from the table's files.
    Rows,
    /// Rebuild the planner statistics, which contain values of the erased rows.
    Statistics,
}

/// A table that is due for cleanup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CleaningJob {
    pub table: DescribedTable,
    /// The stage to start with.
    pub stage: CleaningStage,
    /// All transactions that erased from the table have a lower XID.
    pub before: i64,
    /// Whether the table is rewritten instead of vacuumed, because it is small and rewriting has
    /// not been given up.
    pub small: bool,
    /// Number of consecutive failures.
    pub failures: u32,
}

impl CleaningJob {
    /// Returns whether the job rewrites the table under an exclusive lock (`VACUUM FULL`).
    #[must_use]
    pub fn rewrites(&self) -> bool {
        self.stage == CleaningStage::Rows && self.small
    }

    /// Returns whether the job writes a new copy of the whole relation.
    #[must_use]
    pub fn copies(&self) -> bool {
        self.stage == CleaningStage::Refresh || self.rewrites()
    }

    /// Returns whether the job is short enough to run inline. Other jobs run in the background,
    /// including those for parent tables, which also scan the children.
    #[must_use]
    pub fn is_brief(&self) -> bool {
        let alone = self.table.kind != TableKind::Partitions && !self.table.has_heirs;
        self.stage != CleaningStage::Refresh && self.small && alone
    }
}

/// The outcome of running a [`CleanupJob`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CleaningProgress {
    /// The next stage to run, or `None` if the table is clean.
    pub left: Option<CleaningStage>,
    /// Why the job stopped (a message to append to the table's name), and whether it timed out.
    pub failed: Option<(String, bool)>,
    pub took: Took,
    /// The next XID after the last completed stage.
    pub next: i64,
    /// The end of the WAL after the job.
    pub end: u64,
}

impl CleaningProgress {
    /// Returns the outcome of a job whose connection was lost. It counts as a timeout, because an
    /// administrator may have terminated the session for blocking others.
    #[must_use]
    pub fn lost(job: &CleaningJob) -> Self {
        Self {
            left: Some(job.stage),
            failed: Some(("the cleanup session was terminated".to_owned(), true)),
            ..Self::default()
        }
    }
}

/// A table's pending cleanup, with the state at the time the erasure was detected.
#[derive(Clone, Debug)]
struct Erased {
    at: Instant,
    /// All transactions that had erased from the table by then have a lower XID.
    before: i64,
    /// The erasure count and the table's changed-row count.
    state: (i64, i64),
    stage: CleaningStage,
}

#[derive(Clone, Debug, Default)]
struct KnownTable {
    name: String,
    workflows: BTreeSet<String>,
    /// The erasure count and changed-row count up to which the table is clean.
    clean: Option<(i64, i64)>,
    erased: Option<Erased>,
    pace: CleaningPace,
    trouble: Option<String>,
    is_view: bool,
    /// Set once the table has proved too busy to rewrite.
    only_vacuumed: bool,
    /// The relfilenode in which a plain `VACUUM` may have left erased bytes, and since when.
    remains: Option<(u32, Instant)>,
}

/// The cleanup state of all tables that workflows erase from.
#[derive(Debug, Default)]
pub struct CleaningMemory {
    tables: BTreeMap<u32, KnownTable>,
    /// The end of the WAL after the most recent cleanup.
    cleaned_at: u64,
    /// The cleanup state of the planner statistics, which contain column values.
    pub statistics: Statistics,
    /// The erasure count at the last poll.
    erasures: Option<i64>,
    /// The erasure count at the last reset of `pg_stat_statements`.
    forgotten: Option<i64>,
    /// When the erasure count last changed or a table was last cleaned. Further erasures may not
    /// show in the table's counters yet.
    stirred: Option<Instant>,
}

impl CleaningMemory {
    /// Returns whether any cleanup is pending, so that a poll is needed even without new WAL.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.statistics.are_waiting() || self.tables.values().any(|t| t.erased.is_some())
    }

    /// Records the current erasure count. Returns whether the tables must be inspected, because
    /// work is pending or their counters may still change.
    pub fn count(&mut self, erasures: i64, now: Instant) -> bool {
        if self.erasures != Some(erasures) {
            self.erasures = Some(erasures);
            self.stirred = Some(now);
        }
        let late = |at: Instant| now.saturating_duration_since(at) <= COUNTS_LATE;
        self.has_work() || self.stirred.is_some_and(late)
    }

    /// Returns whether `pg_stat_statements` may hold query texts that identify an erased data
    /// subject.
    #[must_use]
    pub fn has_statements(&self) -> bool {
        self.forgotten != self.erasures
    }

    /// Records a reset of `pg_stat_statements`, which covers all erasures up to the last poll.
    pub fn forgot_statements(&mut self) {
        self.forgotten = self.erasures;
    }

    /// Returns the end of the WAL after the most recent cleanup. Earlier WAL may contain erased
    /// data.
    #[must_use]
    pub fn cleaned_at(&self) -> u64 {
        self.cleaned_at
    }

    /// Updates the tracker from the current `tables`, and schedules a cleanup for those affected by
    /// an erasure. `xid_horizon` is the next XID.
    pub fn note(&mut self, seen: &[DescribedTable], erasures: i64, before: i64, now: Instant) {
        self.tables
            .retain(|oid, _| seen.iter().any(|t| t.oid == *oid));
        for table in seen {
            let known = self.tables.entry(table.oid).or_default();
            table.name.clone_into(&mut known.name);
            known.workflows.clone_from(&table.workflows);
            known.is_view = table.kind == TableKind::View;
            known.remains = known.remains.filter(|(file, _)| *file == table.file);
            let state = (erasures, table.changes);
            let stage = match table.kind {
                TableKind::View => CleaningStage::Refresh,
                TableKind::Rows => CleaningStage::Rows,
                // The partitions are vacuumed as separate tables.
                TableKind::Partitions => CleaningStage::Statistics,
            };
            if let Some(erased) = &mut known.erased {
                // Erasure steps wait until the view no longer contains the data subjects erased in
                // the meantime, so refresh it again.
                if known.is_view && erased.state.0 != erasures {
                    *erased = Erased {
                        before,
                        state,
                        stage,
                        ..*erased
                    };
                }
                continue;
            }
            // The application also deletes and updates rows, so a change alone does not indicate an
            // erasure. The counters of a view or parent do not reflect the tables that it derives
            // from, so any erasure counts for those.
            let borrows = table.kind != TableKind::Rows || table.has_heirs;
            let changed = known.clean.is_none_or(|(then, changes)| {
                then != erasures && (borrows || changes != table.changes)
            });
            if changed {
                known.erased = Some(Erased {
                    at: now,
                    before,
                    state,
                    stage,
                });
            }
        }
    }

    /// Returns the jobs that are due, view refreshes first and then by table size.
    ///
    /// A table waits for at least one poll interval, so that one cleanup covers many erasures. A
    /// materialized view does not wait, because an erasure step depends on its refresh.
    #[must_use]
    pub fn due(&self, seen: &[DescribedTable], look: Duration, now: Instant) -> Vec<CleaningJob> {
        let mut due: Vec<CleaningJob> = seen
            .iter()
            .filter_map(|table| {
                let known = self.tables.get(&table.oid)?;
                let erased = known.erased.as_ref()?;
                let waited = now.saturating_duration_since(erased.at) >= look;
                let is_due =
                    (erased.stage == CleaningStage::Refresh || waited) && known.pace.rested(now);
                is_due.then(|| CleaningJob {
                    table: table.clone(),
                    stage: erased.stage,
                    before: erased.before,
                    small: table.bytes <= REWRITTEN_UP_TO && !known.only_vacuumed,
                    failures: known.pace.failures(),
                })
            })
            .collect();
        due.sort_by_key(|job| (job.stage != CleaningStage::Refresh, job.table.bytes));
        due
    }

    /// Records the outcome of a job, whether or not it succeeded.
    pub fn worked(
        &mut self,
        job: &CleaningJob,
        came: CleaningProgress,
        look: Duration,
        now: Instant,
    ) {
        if came.left != Some(job.stage) {
            self.cleaned_at = self.cleaned_at.max(came.end);
            self.stirred = Some(now);
        }
        if came.left.is_none() {
            self.statistics.stir(came.next, now);
        }
        let Some(known) = self.tables.get_mut(&job.table.oid) else {
            return;
        };
        let vacuumed =
            job.stage <= CleaningStage::Rows && came.left.is_none_or(|s| s > CleaningStage::Rows);
        if vacuumed && known.only_vacuumed {
            known.remains = known.remains.or(Some((job.table.file, now)));
        }
        // A job does not cover erasures that were detected while the view was being refreshed.
        let same = |e: &Erased| e.before == job.before;
        if known.erased.as_ref().is_some_and(same) {
            match came.left {
                // Erasures in the meantime have changed the counters, so the next poll detects
                // them.
                None => known.clean = known.erased.take().map(|e| e.state),
                Some(stage) => {
                    if let Some(erased) = known.erased.as_mut().filter(|e| e.stage != stage) {
                        erased.stage = stage;
                        erased.before = came.next;
                    }
                }
            }
        }
        if let Some((why, late)) = came.failed {
            known.trouble = Some(why);
            known.pace.failed(came.took, look, now);
            let often = known.pace.failures() >= TRIES;
            known.only_vacuumed |=
                job.rewrites() && came.left == Some(job.stage) && (late || often);
        } else {
            known.trouble = None;
            known.pace.succeeded(came.took, look, now);
        }
    }

    /// Records that the WAL up to `lsn` may contain erased values.
    pub fn moved(&mut self, at: u64) {
        self.cleaned_at = self.cleaned_at.max(at);
    }

    /// Records why a table's cleanup cannot start. `blocker` is a message to append to the table's
    /// name.
    pub fn waits(&mut self, table: &DescribedTable, by: String) {
        if let Some(known) = self.tables.get_mut(&table.oid) {
            known.trouble = Some(by);
        }
    }

    /// Returns the workflows whose erasures reach any tracked table.
    pub fn workflows(&self) -> impl Iterator<Item = &str> {
        let all: BTreeSet<&str> = self
            .tables
            .values()
            .flat_map(|t| t.workflows.iter().map(String::as_str))
            .collect();
        all.into_iter()
    }

    /// Returns `(workflow, message)` pairs for erased data that is overdue for removal, at most one
    /// per workflow.
    #[must_use]
    pub fn late(&self, late: impl Fn(Instant) -> bool) -> Vec<(String, String)> {
        let mut all = BTreeMap::new();
        for known in self.tables.values() {
            // An erasure step waits for the view, so report a refresh as soon as it has failed
            // twice.
            let shown = |e: &Erased| e.stage == CleaningStage::Refresh && known.pace.failures() > 1;
            let waits = known
                .erased
                .as_ref()
                .is_some_and(|e| late(e.at) || shown(e));
            let left = known.remains.is_some_and(|(_, since)| late(since));
            let why = known.trouble.as_deref().filter(|_| waits);
            if let Some(why) = why.or(left.then_some(LEFT)) {
                let words = format!(
                    "erased data remains in the data files of {}: {why}",
                    known.name
                );
                for workflow in &known.workflows {
                    all.entry(workflow.clone()).or_insert(words.clone());
                }
            }
        }
        if let Some(why) = self.statistics.trouble(late) {
            let words = format!("erased data remains in the planner statistics: {why}");
            for workflow in self.workflows() {
                all.entry(workflow.to_owned()).or_insert(words.clone());
            }
        }
        all.into_iter().collect()
    }
}

#[cfg(test)]
#[path = "known_tests.rs"]
mod tests;
