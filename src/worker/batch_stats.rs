//! Accumulates the durations of a worker's batches, and counts the steps that complete soon after
//! submission. From these, the operator's autoscaler estimates the service time per step and the
//! arrival rate.
//!
//! The statistics are reported to the ledger on a best-effort basis. A report that fails is
//! dropped.

use std::time::Duration;

use jiff::Timestamp;

use super::clock::BootInstant;
use domicile_ledger::BatchStats;

/// Minimum interval between reports. It is short, so that the cost of a burst is known while the
/// burst lasts.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// A request counts as fresh for this long after its submission.
const MAX_FRESH_AGE: Duration = Duration::from_secs(60);

/// The batch statistics accumulated since the last report.
#[derive(Clone, Copy, Debug, Default)]
pub struct BatchStatsRecorder {
    totals: BatchStats,
    reported_at: Option<BootInstant>,
}

impl BatchStatsRecorder {
    /// Records that a batch of `steps` steps took `duration`.
    pub fn record_batch(&mut self, steps: u32, duration: Duration) {
        let (n, t) = (f64::from(steps), duration.as_secs_f64());
        self.totals.time += t * n;
        self.totals.weight += n * n;
        self.totals.longest = self.totals.longest.max(t);
    }

    /// Counts a completed step if its request was fresh when it was claimed. Both times are from
    /// the ledger's clock. Without this count, the arrival rate would miss requests that finish
    /// within a minute.
    pub fn record_completion(&mut self, submitted_at: Timestamp, claimed_at: Timestamp) {
        let age = Duration::try_from(claimed_at.duration_since(submitted_at));
        if age.is_ok_and(|age| age < MAX_FRESH_AGE) {
            self.totals.fresh += 1.0;
        }
    }

    /// Returns and resets the statistics, if there are any and a report is due.
    pub fn take_if_due(&mut self, now: BootInstant) -> Option<BatchStats> {
        let too_soon = self
            .reported_at
            .is_some_and(|at| now.duration_since(at) < REPORT_INTERVAL);
        if too_soon || self.totals.weight == 0.0 {
            return None;
        }
        self.reported_at = Some(now);
        Some(std::mem::take(&mut self.totals))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_batches_dominate_time_per_step() {
        let mut recorder = BatchStatsRecorder::default();
        for _ in 0..100 {
            recorder.record_batch(1, Duration::from_millis(20));
        }
        for _ in 0..5 {
            recorder.record_batch(250, Duration::from_millis(100));
        }
        let totals = recorder.take_if_due(BootInstant(0)).unwrap();
        let time_per_step = totals.time / totals.weight;
        assert!((0.0004..0.0005).contains(&time_per_step), "{time_per_step}");
        assert_eq!(totals.longest, 0.1);
    }

    #[test]
    fn counts_steps_claimed_within_a_minute_of_submission() {
        let mut recorder = BatchStatsRecorder::default();
        recorder.record_batch(4, Duration::from_secs(1));
        let submitted_at = Timestamp::from_second(1_000_000).unwrap();
        for age in [-1, 0, 59, 60, 86_400] {
            recorder.record_completion(
                submitted_at,
                submitted_at + jiff::SignedDuration::from_secs(age),
            );
        }
        assert_eq!(recorder.take_if_due(BootInstant(0)).unwrap().fresh, 2.0);
    }

    #[test]
    fn reports_each_batch_once_and_at_most_once_per_interval() {
        let mut recorder = BatchStatsRecorder::default();
        assert_eq!(
            recorder.take_if_due(BootInstant(0)),
            None,
            "no batch was recorded"
        );
        recorder.record_batch(1, Duration::from_secs(1));
        assert!(recorder.take_if_due(BootInstant(0)).is_some());
        recorder.record_batch(1, Duration::from_secs(1));
        assert_eq!(
            recorder.take_if_due(BootInstant(100)),
            None,
            "the last report is too recent"
        );
        assert!(recorder.take_if_due(BootInstant(2_000)).is_some());
        assert_eq!(recorder.take_if_due(BootInstant(9_000)), None);
    }
}
