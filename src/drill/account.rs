//! Records the outcome of a drill's commits compactly: totals, one bit per commit, and one sample
//! per second.
//!
//! Latency is measured from a commit's scheduled time, so that time spent queuing behind other
//! commits counts. The gap (the longest time without an acknowledgment) is measured once the load
//! is steady. This module reads no clock: all times are offsets from the start of the load.

use std::time::Duration;

use domicile_api::drill_progress::Second;
use domicile_api::failover_drill::DrillMeasured;

use crate::numbers::NumberSet;
use crate::rise::LoadSecond;

/// The outcomes of all commits so far.
#[derive(Debug, Default)]
pub struct Account {
    acknowledged: NumberSet,
    measured: DrillMeasured,
    seconds: Vec<Second>,
    /// Time of the latest acknowledgment.
    last: Option<Duration>,
    /// The longest time between two acknowledgments.
    gap: Duration,
    /// The current second's sample during ramp-up. `None` once the load is steady and the gap is
    /// being measured.
    rising: Option<LoadSecond>,
    /// When the load ended.
    ended: Option<Duration>,
}

impl Account {
    /// Creates empty statistics in the ramp-up phase.
    #[must_use]
    pub fn new() -> Self {
        Self {
            rising: Some(LoadSecond::default()),
            ..Self::default()
        }
    }

    /// Records that the server acknowledged a commit.
    pub fn acknowledge(&mut self, number: u64, moment: Duration, now: Duration) {
        self.acknowledged.insert(number);
        self.measured.acknowledged += 1;
        let took = now.saturating_sub(moment);
        if let Some(rising) = &mut self.rising {
            rising.times.push(took);
        } else if let Some(last) = self.last {
            self.gap = self.gap.max(now.saturating_sub(last));
        }
        self.last = self.last.max(Some(now));
        if let Some(second) = self.second(now) {
            second.acknowledged += 1;
            second.slowest_millis = second.slowest_millis.max(millis(took));
        }
    }

    /// Records a commit that was rejected with `error`, or that got no response.
    pub fn give_up(&mut self, moment: Duration, now: Duration, refusal: Option<String>) {
        self.measured.unanswered += 1;
        if let Some(rising) = &mut self.rising {
            rising.times.push(now.saturating_sub(moment));
            rising.failed += 1;
            rising.refusal = refusal.or(rising.refusal.take());
        }
        if let Some(second) = self.second(now) {
            second.failed += 1;
        }
    }

    /// Records a commit that the client itself started late, not because it had to wait for a
    /// session.
    pub fn begin_late(&mut self) {
        self.measured.late += 1;
        if let Some(rising) = &mut self.rising {
            rising.late += 1;
        }
    }

    /// Returns and resets the sample of the second that ends now. The sample is empty once the load
    /// is steady.
    pub fn take_second(&mut self) -> LoadSecond {
        self.rising.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Ends the ramp-up phase and starts measuring the gap.
    pub fn be_steady(&mut self, median: Duration) {
        self.rising = None;
        self.measured.median_micros = i64::try_from(median.as_micros()).unwrap_or(i64::MAX);
    }

    pub fn end(&mut self, now: Duration) {
        self.ended.get_or_insert(now);
    }

    /// Returns the number of acknowledged commits that are not in `found`.
    #[must_use]
    pub fn lost(&self, found: &NumberSet) -> u64 {
        self.acknowledged.missing_in(found)
    }

    /// Returns the totals so far. An ongoing gap counts with its current length.
    #[must_use]
    pub fn measured(&self, now: Duration) -> DrillMeasured {
        let mut gap = self.gap;
        if self.rising.is_none() {
            gap = gap.max(self.silence(now).unwrap_or_default());
        }
        DrillMeasured {
            gap_millis: i64::from(millis(gap)),
            ..self.measured.clone()
        }
    }

    #[must_use]
    pub fn silence(&self, now: Duration) -> Option<Duration> {
        let now = self.ended.unwrap_or(now);
        Some(now.saturating_sub(self.last?))
    }

    /// Returns the samples of all completed seconds, plus the final partial second once the load
    /// has ended.
    #[must_use]
    pub fn seconds(&self, now: Duration) -> Vec<Second> {
        let whole = match self.ended {
            Some(ended) => ended.as_secs() + 1,
            None => now.as_secs(),
        };
        let whole = usize::try_from(whole).unwrap_or(usize::MAX).min(LONGEST);
        let mut seconds = self.seconds.clone();
        seconds.resize(whole, Second::default());
        seconds
    }

    fn second(&mut self, now: Duration) -> Option<&mut Second> {
        let at = usize::try_from(now.as_secs()).ok()?;
        if at >= self.seconds.len() && at < LONGEST {
            self.seconds.resize(at + 1, Second::default());
        }
        self.seconds.get_mut(at)
    }
}

/// Maximum number of per-second samples. A client runs for at most an hour.
const LONGEST: usize = 3600;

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
    fn the_gap_counts_from_when_the_load_is_steady() {
        let mut account = Account::new();
        account.acknowledge(0, ms(0), ms(2));
        account.acknowledge(1, ms(700), ms(702));
        assert_eq!(account.measured(ms(1500)).gap_millis, 0);
        assert_eq!(account.take_second().times, [ms(2), ms(2)]);
        account.be_steady(ms(2));
        account.acknowledge(2, ms(800), ms(803));
        assert_eq!(account.measured(ms(803)).gap_millis, 101);
        // An ongoing gap also counts.
        assert_eq!(account.measured(ms(1903)).gap_millis, 1100);
        account.give_up(ms(900), ms(1900), None);
        account.acknowledge(3, ms(2000), ms(2103));
        account.acknowledge(4, ms(2050), ms(2104));
        account.end(ms(2110));
        let measured = account.measured(ms(9000));
        assert_eq!((measured.gap_millis, measured.median_micros), (1300, 2000));
        assert_eq!((measured.acknowledged, measured.unanswered), (5, 1));
        assert_eq!(account.silence(ms(9000)), Some(ms(6)));
    }

    #[test]
    fn each_second_has_a_line_also_without_a_commit() {
        let mut account = Account::new();
        account.acknowledge(0, ms(0), ms(2));
        account.acknowledge(1, ms(100), ms(130));
        account.give_up(ms(1200), ms(2200), None);
        let line = |acknowledged, slowest_millis, failed| Second {
            acknowledged,
            slowest_millis,
            failed,
        };
        // The third second is not complete yet.
        assert_eq!(account.seconds(ms(2300)), [line(2, 30, 0), line(0, 0, 0)]);
        account.end(ms(2300));
        let all = [line(2, 30, 0), line(0, 0, 0), line(0, 0, 1)];
        assert_eq!(account.seconds(ms(8000)), all);
    }

    #[test]
    fn lost_is_what_was_acknowledged_and_is_not_there() {
        let mut account = Account::new();
        for number in 0..100 {
            account.acknowledge(number, ms(number), ms(number + 1));
        }
        let mut found = NumberSet::default();
        // Commit 100 was not acknowledged, but its row exists.
        for number in (0..=100).filter(|n| *n != 64) {
            found.insert(number);
        }
        assert_eq!(account.lost(&found), 1);
    }
}
