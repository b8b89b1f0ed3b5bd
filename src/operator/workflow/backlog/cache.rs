//! Caches the operator's latest read of each workflow's ledger.
//!
//! The cache also decides when the next poll is due, and when the next status write is due.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::common::lock;
use crate::workflow::ledger_summary::{
    LedgerReadError, LedgerState, LedgerSummary, TargetFailure, backlog_from_summary,
};
use domicile_api::rights_workflow::Backlog;
use domicile_shared::postgres::ClientIdentity;

/// The poll interval for a healthy ledger.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The poll interval after a failed read.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// The poll interval shortly after a spec change, when workers scan their targets (the systems to
/// erase from) for personal data that no erasure rule covers.
const FAST_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long fast polling lasts. New pods need time to start.
const FAST_POLL_PERIOD: Duration = Duration::from_secs(60);
/// The minimum interval between status writes that only update backlog counters.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// The polling state of one workflow's ledger.
#[derive(Default)]
pub(super) struct PollState {
    state: LedgerState,
    consecutive_failures: u32,
    pub(super) last_polled_at: Option<Instant>,
    /// The operator's client certificate for the ledger, and when it was issued.
    pub(super) identity: Option<(Instant, Arc<ClientIdentity>)>,
    /// The backlog that is in the workflow's status, and when that was last recorded.
    last_reported: Option<(Instant, Backlog)>,
    /// Whether the previous read had a `sync_error`.
    sync_failed: bool,
    /// The targets that were failing for some requests at the previous read.
    partially_failing: BTreeSet<String>,
    /// The generation of the latest spec change, and when that change was observed.
    generation: Option<(i64, Instant)>,
    /// The latest revision of the targets that several Kubernetes clusters share.
    merged_revision: Option<i64>,
}

impl PollState {
    /// Starts a period of fast polling if the workflow's generation changed.
    ///
    /// `in_status` is whether the workflow's status already reflects `generation`. Until a change
    /// has been recorded, a generation counts as changed if `in_status` is false.
    pub(super) fn observe_generation(&mut self, generation: i64, in_status: bool, now: Instant) {
        let changed = match self.generation {
            Some((previous, _)) => previous != generation,
            None => !in_status,
        };
        if changed {
            self.generation = Some((generation, now));
        }
    }

    /// Makes a poll due if there is a new revision to publish.
    pub(super) fn observe_merged_revision(&mut self, revision: Option<i64>) {
        if std::mem::replace(&mut self.merged_revision, revision) < revision {
            self.last_polled_at = None;
        }
    }

    /// Makes a poll due until a read fails. The last read before the ledger's pods stop decides
    /// whether a terminating namespace waits for open requests, so it must be recent.
    pub(super) fn observe_terminating_namespace(&mut self) {
        if self.consecutive_failures == 0 {
            self.last_polled_at = None;
        }
    }

    /// Returns whether the ledger must be polled again.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        let since = |at: Instant| now.saturating_duration_since(at);
        let recently_changed = self
            .generation
            .is_some_and(|(_, at)| since(at) < FAST_POLL_PERIOD);
        let interval = if self.consecutive_failures > 0 {
            RETRY_INTERVAL
        } else if recently_changed {
            FAST_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        };
        self.last_polled_at
            .is_none_or(|at| now.saturating_duration_since(at) >= interval)
    }

    /// Records the result of a read, and returns whether it should trigger a reconciliation.
    pub(super) fn record_result(
        &mut self,
        attempt: Result<LedgerSummary, LedgerReadError>,
        now: Instant,
    ) -> bool {
        self.consecutive_failures = if attempt.is_ok() {
            0
        } else {
            self.consecutive_failures.saturating_add(1)
        };
        if self.consecutive_failures > 0 {
            // The certificate may have caused the failure, so issue a new one next time.
            self.identity = None;
        }
        let attempt = attempt.map(|mut summary| {
            // Most target failures are transient. Report only those seen in two consecutive reads.
            let failing_targets = summary
                .partially_failing
                .iter()
                .map(|f| f.target.clone())
                .collect();
            let previous = std::mem::replace(&mut self.partially_failing, failing_targets);
            summary
                .partially_failing
                .retain(|f| previous.contains(&f.target));
            if !std::mem::replace(&mut self.sync_failed, summary.sync_error.is_some()) {
                summary.sync_error = None;
            }
            summary
        });
        let previous = std::mem::take(&mut self.state);
        self.state = previous
            .clone()
            .after_attempt(attempt, self.consecutive_failures);
        is_significant_change(&previous, &self.state)
            || self
                .state
                .summary()
                .map(backlog_from_summary)
                .is_some_and(|backlog| {
                    self.last_reported.as_ref().is_none_or(|(at, reported)| {
                        *reported != backlog
                            && now.saturating_duration_since(*at) >= REPORT_INTERVAL
                    })
                })
    }
}

/// Returns whether conditions, keys or a pending deletion may depend on the difference.
fn is_significant_change(before: &LedgerState, after: &LedgerState) -> bool {
    let facts = |state: &LedgerState| {
        let failed = match state {
            LedgerState::Failed { cause, .. } => Some(*cause),
            _ => None,
        };
        let summary = state.summary().cloned();
        // Ignore the details, which vary between attempts.
        let without_details = |failures: Vec<TargetFailure>| -> Vec<_> {
            failures.into_iter().map(|f| (f.target, f.reason)).collect()
        };
        let facts = summary.map(|t| {
            (
                (t.empty, t.overdue > 0, t.open > 0, t.in_review),
                (
                    without_details(t.failing),
                    without_details(t.partially_failing),
                ),
                (t.retired, t.findings, t.revision, t.overdue_residue),
                (t.rules_digests, t.checked_rules, t.servers, t.sync_error),
                (t.last_hold_at, t.last_active_hold_at),
            )
        });
        (failed, facts)
    };
    facts(before) != facts(after)
}

/// The polling state of all workflows, by UID.
#[derive(Default)]
pub struct BacklogCache {
    entries: Mutex<HashMap<String, PollState>>,
}

impl BacklogCache {
    pub(super) fn with_entry<T>(&self, uid: &str, f: impl FnOnce(&mut PollState) -> T) -> T {
        let mut entries = lock(&self.entries);
        f(entries.entry(uid.to_owned()).or_default())
    }

    /// Returns the last known state of a workflow's ledger.
    #[must_use]
    pub fn ledger_state(&self, uid: Option<&str>) -> LedgerState {
        uid.map_or(LedgerState::Unread, |uid| {
            self.with_entry(uid, |e| e.state.clone())
        })
    }

    /// Like [`Self::ledger_state`], but returns `Failed` as soon as the most recent read has
    /// failed.
    #[must_use]
    pub fn strict_ledger_state(&self, uid: Option<&str>) -> LedgerState {
        let Some(uid) = uid else {
            return LedgerState::Unread;
        };
        self.with_entry(uid, |e| match e.state.clone() {
            LedgerState::Known(summary) if e.consecutive_failures > 0 => LedgerState::Failed {
                cause: "the most recent read failed",
                last: Some(summary),
            },
            state => state,
        })
    }

    /// Returns whether enough time has passed to write a status that only updates backlog counters.
    #[must_use]
    pub fn is_report_due(&self, uid: &str) -> bool {
        self.with_entry(uid, |e| {
            e.last_reported
                .as_ref()
                .is_none_or(|(at, _)| at.elapsed() >= REPORT_INTERVAL)
        })
    }

    /// Records that `backlog` is now in the status.
    pub fn mark_reported(&self, uid: &str, backlog: Option<&Backlog>) {
        self.with_entry(uid, |e| {
            e.last_reported = backlog.map(|b| (Instant::now(), b.clone()));
        });
    }

    /// Drops the state of all workflows whose UID is not in `uids`.
    pub(super) fn retain(&self, uids: &BTreeSet<String>) {
        lock(&self.entries).retain(|uid, _| uids.contains(uid));
    }
}

#[cfg(test)]
mod tests;
