//! Decides when to remove dead rows from the planner statistics catalogs (`pg_statistic` and
//! `pg_statistic_ext_data`), where values of erased personal data can remain.
//!
//! Rebuilding a table's statistics leaves the old ones, which contain column values, as dead rows.
//! They can be removed only once no transaction can see them. This module does no I/O.

use std::time::{Duration, Instant};

use super::cooldown::{CleanupDurations, Cooldown};

/// Dead rows in the statistics catalogs that are waiting for removal.
#[derive(Clone, Debug)]
struct PendingStatistics {
    /// Only transactions older than this XID can see the dead rows.
    xid_horizon: i64,
    /// The horizon of further dead rows that have appeared since.
    next_xid_horizon: Option<i64>,
    since: Instant,
}

/// The cleanup state of the statistics catalogs.
#[derive(Clone, Debug, Default)]
pub struct StatisticsTracker {
    pending: Option<PendingStatistics>,
    cooldown: Cooldown,
    vacuum_only: bool,
    blocker: Option<String>,
}

impl StatisticsTracker {
    /// Records that a table's statistics were rebuilt by a transaction older than `next_xid`.
    pub fn record_rebuild(&mut self, next_xid: i64, now: Instant) {
        match &mut self.pending {
            // Do not postpone the cleanup that is already pending.
            Some(pending) => pending.next_xid_horizon = Some(next_xid),
            None => {
                self.pending = Some(PendingStatistics {
                    xid_horizon: next_xid,
                    next_xid_horizon: None,
                    since: now,
                });
            }
        }
    }

    /// Returns whether the catalogs contain dead rows to remove.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Returns whether a cleanup is pending and has no known blocker.
    #[must_use]
    pub fn is_imminent(&self) -> bool {
        self.is_pending() && self.blocker.is_none()
    }

    /// Returns an XID if a cleanup is due. The cleanup must wait until all older transactions have
    /// ended.
    #[must_use]
    pub fn due_horizon(&self, now: Instant) -> Option<i64> {
        let pending = self.pending.as_ref()?;
        self.cooldown
            .has_elapsed(now)
            .then_some(pending.xid_horizon)
    }

    /// Returns whether the catalogs only get a plain `VACUUM`, because a rewrite has timed out.
    #[must_use]
    pub fn is_vacuum_only(&self) -> bool {
        self.vacuum_only
    }

    /// Records why the cleanup cannot start.
    pub fn record_blocker(&mut self, blocker: String) {
        self.blocker = Some(blocker);
    }

    /// Records that the dead rows have been removed.
    pub fn record_success(
        &mut self,
        durations: CleanupDurations,
        poll_interval: Duration,
        now: Instant,
    ) {
        let next_horizon = self.pending.take().and_then(|w| w.next_xid_horizon);
        self.blocker = None;
        self.cooldown.record_success(durations, poll_interval, now);
        if let Some(next_xid) = next_horizon {
            self.record_rebuild(next_xid, now);
        }
    }

    /// Records a failed cleanup. After a timeout, the catalogs are no longer rewritten.
    pub fn record_failure(
        &mut self,
        reason: String,
        timed_out: bool,
        durations: CleanupDurations,
        poll_interval: Duration,
        now: Instant,
    ) {
        self.blocker = Some(reason);
        self.vacuum_only |= timed_out;
        self.cooldown.record_failure(durations, poll_interval, now);
    }

    /// Returns the blocker if the pending cleanup is overdue.
    #[must_use]
    pub fn overdue_blocker(&self, is_overdue: impl Fn(Instant) -> bool) -> Option<&str> {
        let overdue = self.pending.as_ref().is_some_and(|w| is_overdue(w.since));
        self.blocker.as_deref().filter(|_| overdue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLL_INTERVAL: Duration = Duration::from_secs(30);

    #[test]
    fn later_rebuild_does_not_postpone_pending_cleanup() {
        let start = Instant::now();
        let mut tracker = StatisticsTracker::default();
        assert_eq!(tracker.due_horizon(start), None);
        tracker.record_rebuild(100, start);
        assert!(tracker.is_imminent());
        tracker.record_blocker("a slot".into());
        assert!(!tracker.is_imminent());
        // Another rebuild in the meantime has a later horizon.
        tracker.record_rebuild(200, start);
        assert_eq!(tracker.due_horizon(start), Some(100));
        assert_eq!(
            tracker.overdue_blocker(|since| since == start),
            Some("a slot")
        );
        assert_eq!(tracker.overdue_blocker(|_| false), None);
        tracker.record_success(CleanupDurations::default(), POLL_INTERVAL, start);
        assert!(tracker.is_pending() && tracker.overdue_blocker(|_| true).is_none());
        assert_eq!(tracker.due_horizon(start), None);
        assert_eq!(tracker.due_horizon(start + POLL_INTERVAL * 5), Some(200));
        tracker.record_success(CleanupDurations::default(), POLL_INTERVAL, start);
        assert!(!tracker.is_pending());
    }

    #[test]
    fn falls_back_to_plain_vacuum_after_timeout() {
        let start = Instant::now();
        let mut tracker = StatisticsTracker::default();
        tracker.record_rebuild(100, start);
        let durations = CleanupDurations {
            exclusive: Duration::from_secs(10),
            ..CleanupDurations::default()
        };
        tracker.record_failure(
            "it is in use".into(),
            false,
            CleanupDurations::default(),
            POLL_INTERVAL,
            start,
        );
        assert!(!tracker.is_vacuum_only());
        tracker.record_failure("it is in use".into(), true, durations, POLL_INTERVAL, start);
        assert!(tracker.is_vacuum_only() && tracker.is_pending());
        assert_eq!(tracker.due_horizon(start + POLL_INTERVAL * 99), None);
        assert_eq!(tracker.due_horizon(start + POLL_INTERVAL * 100), Some(100));
    }
}
