//! Records the outcome of a failover drill's commits compactly: totals, one bit per commit, and one
//! sample per second.
//!
//! Latency is measured from a commit's scheduled time, so that time spent queuing behind other
//! commits counts.
//!
//! A gap is a period in which no commit is acknowledged. The longest gap is reported. Gaps are
//! measured only after the commit rate has ramped up to its target.
//!
//! This module reads no clock: all times are offsets from the start of the load.

use std::time::Duration;

use domicile_api::drill_progress::Second;
use domicile_api::failover_drill::DrillMeasured;

use crate::bitset::BitSet;
use crate::ramp_up::RampSample;

/// The outcomes of all commits so far.
#[derive(Debug, Default)]
pub struct CommitStats {
    /// The sequence numbers of the acknowledged commits.
    acknowledged: BitSet,
    totals: DrillMeasured,
    /// One sample per second since the start of the load.
    seconds: Vec<Second>,
    /// Time of the latest acknowledgment.
    last_ack: Option<Duration>,
    /// The longest time between two acknowledgments.
    max_gap: Duration,
    /// The current second's sample during ramp-up. `None` once the load is steady and the gap is
    /// being measured.
    ramp_sample: Option<RampSample>,
    /// When the load ended.
    ended_at: Option<Duration>,
}

impl CommitStats {
    /// Creates empty statistics in the ramp-up phase.
    #[must_use]
    pub fn new() -> Self {
        Self {
            ramp_sample: Some(RampSample::default()),
            ..Self::default()
        }
    }

    /// Records that the server acknowledged a commit.
    pub fn record_ack(&mut self, number: u64, scheduled_at: Duration, now: Duration) {
        self.acknowledged.insert(number);
        self.totals.acknowledged += 1;
        let latency = now.saturating_sub(scheduled_at);
        if let Some(sample) = &mut self.ramp_sample {
            sample.latencies.push(latency);
        } else if let Some(last) = self.last_ack {
            self.max_gap = self.max_gap.max(now.saturating_sub(last));
        }
        self.last_ack = self.last_ack.max(Some(now));
        if let Some(second) = self.sample_mut(now) {
            second.acknowledged += 1;
            second.slowest_millis = second.slowest_millis.max(millis(latency));
        }
    }

    /// Records a commit that was rejected with `error`, or that got no response.
    pub fn record_failure(&mut self, scheduled_at: Duration, now: Duration, error: Option<String>) {
        self.totals.unanswered += 1;
        if let Some(sample) = &mut self.ramp_sample {
            sample.latencies.push(now.saturating_sub(scheduled_at));
            sample.failed += 1;
            sample.last_error = error.or(sample.last_error.take());
        }
        if let Some(second) = self.sample_mut(now) {
            second.failed += 1;
        }
    }

    /// Records that the client fell behind its own schedule for a commit. Waiting for a free
    /// session does not count.
    pub fn record_late_start(&mut self) {
        self.totals.late += 1;
        if let Some(sample) = &mut self.ramp_sample {
            sample.late += 1;
        }
    }

    /// Returns and resets the sample of the second that ends now. The sample is empty once the load
    /// is steady.
    pub fn take_ramp_sample(&mut self) -> RampSample {
        self.ramp_sample
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    }

    /// Ends the ramp-up phase and starts measuring the gap. `median` is the median commit latency
    /// at the target rate.
    pub fn mark_steady(&mut self, median: Duration) {
        self.ramp_sample = None;
        self.totals.median_micros = i64::try_from(median.as_micros()).unwrap_or(i64::MAX);
    }

    pub fn mark_ended(&mut self, now: Duration) {
        self.ended_at.get_or_insert(now);
    }

    /// Returns the number of acknowledged commits that are not in `found`.
    #[must_use]
    pub fn count_lost(&self, found: &BitSet) -> u64 {
        self.acknowledged.difference_count(found)
    }

    /// Returns the totals so far. An ongoing gap counts with its current length.
    #[must_use]
    pub fn measurements(&self, now: Duration) -> DrillMeasured {
        let mut gap = self.max_gap;
        if self.ramp_sample.is_none() {
            gap = gap.max(self.time_since_last_ack(now).unwrap_or_default());
        }
        DrillMeasured {
            gap_millis: i64::from(millis(gap)),
            ..self.totals.clone()
        }
    }

    #[must_use]
    pub fn time_since_last_ack(&self, now: Duration) -> Option<Duration> {
        let now = self.ended_at.unwrap_or(now);
        Some(now.saturating_sub(self.last_ack?))
    }

    /// Returns the samples of all completed seconds, plus the final partial second once the load
    /// has ended.
    #[must_use]
    pub fn timeline(&self, now: Duration) -> Vec<Second> {
        let len = match self.ended_at {
            Some(ended) => ended.as_secs() + 1,
            None => now.as_secs(),
        };
        let len = usize::try_from(len).unwrap_or(usize::MAX).min(MAX_SAMPLES);
        let mut seconds = self.seconds.clone();
        seconds.resize(len, Second::default());
        seconds
    }

    fn sample_mut(&mut self, now: Duration) -> Option<&mut Second> {
        let index = usize::try_from(now.as_secs()).ok()?;
        if index >= self.seconds.len() && index < MAX_SAMPLES {
            self.seconds.resize(index + 1, Second::default());
        }
        self.seconds.get_mut(index)
    }
}

/// Maximum number of per-second samples. A client runs for at most an hour.
const MAX_SAMPLES: usize = 3600;

fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn gap_is_measured_once_load_is_steady() {
        let mut stats = CommitStats::new();
        stats.record_ack(0, ms(0), ms(2));
        stats.record_ack(1, ms(700), ms(702));
        assert_eq!(stats.measurements(ms(1500)).gap_millis, 0);
        assert_eq!(stats.take_ramp_sample().latencies, [ms(2), ms(2)]);
        stats.mark_steady(ms(2));
        stats.record_ack(2, ms(800), ms(803));
        assert_eq!(stats.measurements(ms(803)).gap_millis, 101);
        // An ongoing gap also counts.
        assert_eq!(stats.measurements(ms(1903)).gap_millis, 1100);
        stats.record_failure(ms(900), ms(1900), None);
        stats.record_ack(3, ms(2000), ms(2103));
        stats.record_ack(4, ms(2050), ms(2104));
        stats.mark_ended(ms(2110));
        let measured = stats.measurements(ms(9000));
        assert_eq!((measured.gap_millis, measured.median_micros), (1300, 2000));
        assert_eq!((measured.acknowledged, measured.unanswered), (5, 1));
        assert_eq!(stats.time_since_last_ack(ms(9000)), Some(ms(6)));
    }

    #[test]
    fn timeline_includes_seconds_without_commits() {
        let mut stats = CommitStats::new();
        stats.record_ack(0, ms(0), ms(2));
        stats.record_ack(1, ms(100), ms(130));
        stats.record_failure(ms(1200), ms(2200), None);
        let sample = |acknowledged, slowest_millis, failed| Second {
            acknowledged,
            slowest_millis,
            failed,
        };
        // The third second is not complete yet.
        assert_eq!(
            stats.timeline(ms(2300)),
            [sample(2, 30, 0), sample(0, 0, 0)]
        );
        stats.mark_ended(ms(2300));
        let expected = [sample(2, 30, 0), sample(0, 0, 0), sample(0, 0, 1)];
        assert_eq!(stats.timeline(ms(8000)), expected);
    }

    #[test]
    fn counts_acknowledged_but_missing_commits_as_lost() {
        let mut stats = CommitStats::new();
        for number in 0..100 {
            stats.record_ack(number, ms(number), ms(number + 1));
        }
        let mut found = BitSet::default();
        // Commit 100 was not acknowledged, but its row exists.
        for number in (0..=100).filter(|n| *n != 64) {
            found.insert(number);
        }
        assert_eq!(stats.count_lost(&found), 1);
    }
}
