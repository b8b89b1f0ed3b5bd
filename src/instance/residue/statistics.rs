//! Decides when to remove dead rows from the planner statistics catalogs.
//!
//! Rebuilding a table's statistics leaves the old ones, which contain column values, as dead rows.
//! They can be removed only once no transaction can see them. This module does no I/O.

use std::time::{Duration, Instant};

use super::pace::{CleaningPace, Took};

#[derive(Clone, Debug)]
struct Waiting {
    /// Only transactions older than this XID can see the dead rows.
    before: i64,
    /// The horizon of further dead rows that have appeared since.
    newer: Option<i64>,
    since: Instant,
}

/// The cleanup state of the statistics catalogs.
#[derive(Clone, Debug, Default)]
pub struct Statistics {
    waiting: Option<Waiting>,
    pace: CleaningPace,
    only_vacuumed: bool,
    trouble: Option<String>,
}

impl Statistics {
    /// Records that a table's statistics were rebuilt by a transaction older than `next_xid`.
    pub fn stir(&mut self, next: i64, now: Instant) {
        match &mut self.waiting {
            // Do not postpone the cleanup that is already pending.
            Some(waiting) => waiting.newer = Some(next),
            None => {
                self.waiting = Some(Waiting {
                    before: next,
                    newer: None,
                    since: now,
                });
            }
        }
    }

    /// Returns whether the catalogs contain dead rows to remove.
    #[must_use]
    pub fn are_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Returns whether a cleanup is pending and nothing is known to block it.
    #[must_use]
    pub fn are_near(&self) -> bool {
        self.are_waiting() && self.trouble.is_none()
    }

    /// If a cleanup is due, returns the XID before which no transaction may still be running.
    #[must_use]
    pub fn due(&self, now: Instant) -> Option<i64> {
        let waiting = self.waiting.as_ref()?;
        self.pace.rested(now).then_some(waiting.before)
    }

    /// Returns whether the catalogs only get a plain `VACUUM`, because a rewrite has timed out.
    #[must_use]
    pub fn only_vacuumed(&self) -> bool {
        self.only_vacuumed
    }

    /// Records why the cleanup cannot start.
    pub fn wait(&mut self, by: String) {
        self.trouble = Some(by);
    }

    /// Records that the dead rows have been removed.
    pub fn cleaned(&mut self, took: Took, look: Duration, now: Instant) {
        let newer = self.waiting.take().and_then(|w| w.newer);
        self.trouble = None;
        self.pace.succeeded(took, look, now);
        if let Some(next) = newer {
            self.stir(next, now);
        }
    }

    /// Records a failed cleanup. After a timeout, the catalogs are no longer rewritten.
    pub fn failed(&mut self, why: String, late: bool, took: Took, look: Duration, now: Instant) {
        self.trouble = Some(why);
        self.only_vacuumed |= late;
        self.pace.failed(took, look, now);
    }

    /// Returns the blocker if the pending cleanup is overdue.
    #[must_use]
    pub fn trouble(&self, late: impl Fn(Instant) -> bool) -> Option<&str> {
        let waits = self.waiting.as_ref().is_some_and(|w| late(w.since));
        self.trouble.as_deref().filter(|_| waits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOK: Duration = Duration::from_secs(30);

    #[test]
    fn old_rows_wait_for_who_sees_them_and_no_longer() {
        let begin = Instant::now();
        let mut all = Statistics::default();
        assert_eq!(all.due(begin), None);
        all.stir(100, begin);
        assert!(all.are_near());
        all.wait("a slot".into());
        assert!(!all.are_near());
        // Another rebuild in the meantime has a later horizon.
        all.stir(200, begin);
        assert_eq!(all.due(begin), Some(100));
        assert_eq!(all.trouble(|since| since == begin), Some("a slot"));
        assert_eq!(all.trouble(|_| false), None);
        all.cleaned(Took::default(), LOOK, begin);
        assert!(all.are_waiting() && all.trouble(|_| true).is_none());
        assert_eq!(all.due(begin), None);
        assert_eq!(all.due(begin + LOOK * 5), Some(200));
        all.cleaned(Took::default(), LOOK, begin);
        assert!(!all.are_waiting());
    }

    #[test]
    fn who_takes_too_long_once_keeps_nobody_out_again() {
        let begin = Instant::now();
        let mut all = Statistics::default();
        all.stir(100, begin);
        let took = Took {
            alone: Duration::from_secs(10),
            ..Took::default()
        };
        all.failed("it is in use".into(), false, Took::default(), LOOK, begin);
        assert!(!all.only_vacuumed());
        all.failed("it is in use".into(), true, took, LOOK, begin);
        assert!(all.only_vacuumed() && all.are_waiting());
        assert_eq!(all.due(begin + LOOK * 99), None);
        assert_eq!(all.due(begin + LOOK * 100), Some(100));
    }
}
