//! Accumulates batch durations, from which the operator's autoscaler estimates the service time per
//! step.
//!
//! The statistics are reported to the ledger on a best-effort basis. A report that fails is
//! dropped.

use std::time::Duration;

use jiff::Timestamp;

use super::clock::Moment;
use domicile_ledger::BatchStats;

/// Minimum interval between reports. It is short, so that the cost of a burst is known while the
/// burst lasts.
const EVERY: Duration = Duration::from_secs(2);
/// A request counts as fresh for this long after its submission.
const FRESH: Duration = Duration::from_secs(60);

/// The batch statistics accumulated since the last report.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    spent: BatchStats,
    told_at: Option<Moment>,
}

impl Pace {
    /// Records that a batch of `steps` steps took `duration`.
    pub fn took(&mut self, steps: u32, time: Duration) {
        let (n, t) = (f64::from(steps), time.as_secs_f64());
        self.spent.time += t * n;
        self.spent.weight += n * n;
        self.spent.longest = self.spent.longest.max(t);
    }

    /// Counts a completed step if its request was fresh when it was claimed. Both times are from
    /// the ledger's clock. Without this count, the arrival rate would miss requests that finish
    /// within a minute.
    pub fn ended(&mut self, filed: Timestamp, claimed: Timestamp) {
        let age = Duration::try_from(claimed.duration_since(filed));
        if age.is_ok_and(|age| age < FRESH) {
            self.spent.fresh += 1.0;
        }
    }

    /// Returns and resets the statistics, if there are any and a report is due.
    pub fn take(&mut self, now: Moment) -> Option<BatchStats> {
        let early = self.told_at.is_some_and(|at| now.since(at) < EVERY);
        if early || self.spent.weight == 0.0 {
            return None;
        }
        self.told_at = Some(now);
        Some(std::mem::take(&mut self.spent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_one_more_step_takes_shows_in_large_batches() {
        let mut pace = Pace::default();
        for _ in 0..100 {
            pace.took(1, Duration::from_millis(20));
        }
        for _ in 0..5 {
            pace.took(250, Duration::from_millis(100));
        }
        let spent = pace.take(Moment(0)).unwrap();
        let step = spent.time / spent.weight;
        assert!((0.0004..0.0005).contains(&step), "{step}");
        assert_eq!(spent.longest, 0.1);
    }

    #[test]
    fn what_is_done_within_a_minute_of_its_filing_is_counted() {
        let mut pace = Pace::default();
        pace.took(4, Duration::from_secs(1));
        let filed = Timestamp::from_second(1_000_000).unwrap();
        for age in [-1, 0, 59, 60, 86_400] {
            pace.ended(filed, filed + jiff::SignedDuration::from_secs(age));
        }
        assert_eq!(pace.take(Moment(0)).unwrap().fresh, 2.0);
    }

    #[test]
    fn the_ledger_is_told_now_and_then_and_of_each_batch_once() {
        let mut pace = Pace::default();
        assert_eq!(pace.take(Moment(0)), None, "no batch was recorded");
        pace.took(1, Duration::from_secs(1));
        assert!(pace.take(Moment(0)).is_some());
        pace.took(1, Duration::from_secs(1));
        assert_eq!(pace.take(Moment(100)), None, "the last report is too recent");
        assert!(pace.take(Moment(2_000)).is_some());
        assert_eq!(pace.take(Moment(9_000)), None);
    }
}
