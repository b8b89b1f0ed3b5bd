//! Decides when a table that has had only a plain `VACUUM` is rewritten in the maintenance window.
//! Does no I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use jiff::Timestamp;

use domicile_api::privacy_data_store::{MaintenanceWindow, TableRewrites};
use domicile_rules::schedule::{longest_interval_days, next_window};

/// The plain `VACUUM` before the window, the window itself, and the removal of the WAL after it can
/// each take a day.
const MARGIN_DAYS: u32 = 3;
/// A rewrite that starts later would lock its table for nothing.
const MIN_REMAINING: Duration = Duration::from_secs(60);

/// The current or next window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RewriteWindow {
    /// Identifies the window.
    pub start: Timestamp,
    /// Set while the window is open.
    pub closes_at: Option<Instant>,
    /// The days after an erasure within which its tables are rewritten.
    pub bound_days: u32,
}

impl RewriteWindow {
    /// Returns `None` unless the user has enabled rewrites with a valid schedule.
    pub fn new(spec: &MaintenanceWindow, time: Timestamp, now: Instant) -> Option<Self> {
        if spec.rewrite_tables == TableRewrites::Never {
            return None;
        }
        let (start, end) = next_window(spec, time).ok()?;
        Some(Self {
            start,
            closes_at: (start <= time).then(|| now + end.duration_since(time).unsigned_abs()),
            bound_days: longest_interval_days(&spec.schedule, time).ok()? + MARGIN_DAYS,
        })
    }
}

/// Each relfilenode whose rewrite evidence may have promised, with the start of its window once that is known.
pub type RewriteSchedule = BTreeMap<u32, Option<Timestamp>>;

/// Whether a table awaits a rewrite.
#[derive(Clone, Copy, Debug, Default)]
pub struct DeferredRewrite {
    /// The relfilenode that may hold erased bytes.
    relfilenode: Option<u32>,
    /// The relfilenode whose rewrite evidence may have promised.
    promised: Option<u32>,
    /// The first window that opens after the `VACUUM`.
    due_in: Option<Timestamp>,
    /// The last window in which the table was rewritten, or ran out of time. Each window locks it only once.
    locked_in: Option<Timestamp>,
    /// The window at the last poll. Consecutive windows may have no gap.
    last_seen: Option<Timestamp>,
}

impl DeferredRewrite {
    pub fn record_vacuum(&mut self, relfilenode: u32) {
        self.relfilenode = Some(relfilenode);
    }

    pub fn record_promise(&mut self, relfilenode: u32, has_pending_vacuum: bool) {
        if has_pending_vacuum || self.relfilenode.is_some() {
            self.promised = Some(relfilenode);
        }
    }

    pub fn schedule_entry(&self) -> Option<(u32, Option<Timestamp>)> {
        Some((self.promised?, self.due_in))
    }

    /// Takes over the rewrite that an earlier primary scheduled.
    pub fn resume(&mut self, relfilenode: u32, schedule: &RewriteSchedule) {
        if let Some(due_in) = schedule.get(&relfilenode) {
            self.promised = Some(relfilenode);
            (self.relfilenode, self.due_in) = (due_in.and(self.promised), *due_in);
        }
    }

    pub fn record_lock(&mut self, window: Option<RewriteWindow>) {
        self.locked_in = window.filter(|w| w.closes_at.is_some()).map(|w| w.start);
    }

    /// Any rewrite counts, including one by an administrator.
    pub fn observe_file(&mut self, relfilenode: u32) {
        self.promised.take_if(|promised| *promised != relfilenode);
        if self.relfilenode != Some(relfilenode) {
            (self.relfilenode, self.due_in) = (None, None);
        }
    }

    pub fn observe_window(&mut self, window: Option<RewriteWindow>) {
        let window = window.filter(|_| self.relfilenode.is_some());
        let last_seen = std::mem::replace(&mut self.last_seen, window.map(|w| w.start));
        let is_whole = |w: RewriteWindow| {
            w.closes_at.is_none() || last_seen.is_some_and(|start| start != w.start)
        };
        self.due_in = window.and_then(|w| self.due_in.or(is_whole(w).then_some(w.start)));
    }

    /// Returns by when the rewrite must end, if it is due.
    pub fn deadline(&self, window: Option<RewriteWindow>, now: Instant) -> Option<Instant> {
        let window =
            window.filter(|w| self.relfilenode.is_some() && self.locked_in != Some(w.start))?;
        window.closes_at.filter(|at| now + MIN_REMAINING < *at)
    }

    /// Returns whether a whole window has passed without the rewrite, or no window remains for it.
    pub fn is_missed(&self, window: Option<RewriteWindow>) -> bool {
        window.map_or(self.promised.is_some(), |window| {
            self.due_in.is_some_and(|due_in| due_in < window.start)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewrites_once_in_each_window_and_reports_a_miss() {
        let (now, mut table) = (Instant::now(), DeferredRewrite::default());
        let spec = MaintenanceWindow {
            schedule: "0 3 * * 0".to_owned(),
            duration_minutes: 60,
            rewrite_tables: TableRewrites::AfterErasure,
        };
        let at = |time: &str| {
            RewriteWindow::new(&spec, format!("2027-01-{time}Z").parse().unwrap(), now)
        };
        let check = |table: &mut DeferredRewrite, time| {
            table.observe_window(at(time));
            (
                table
                    .deadline(at(time), now)
                    .map(|end| (end - now).as_secs() / 60),
                table.is_missed(at(time)),
            )
        };
        assert_eq!(at("02T12:00").unwrap().bound_days, 10);
        table.record_vacuum(1);
        assert_eq!(check(&mut table, "02T12:00"), (None, false));
        assert_eq!(check(&mut table, "03T03:10"), (Some(50), false));
        table.record_lock(at("03T03:20"));
        table.observe_file(2);
        table.record_vacuum(2);
        assert_eq!(check(&mut table, "03T03:30"), (None, false));
        assert_eq!(check(&mut table, "03T04:00"), (None, false));
        assert_eq!(check(&mut table, "10T04:00"), (None, true));
        assert_eq!(check(&mut table, "17T03:00"), (Some(60), true));
        table.observe_file(3);
        assert_eq!(check(&mut table, "17T03:01"), (None, false));
    }
}
