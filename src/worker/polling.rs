//! Decides when a step loop polls the ledger for due steps without having been notified.
//!
//! Steps that the loop itself deferred become due at known times. A slow poll finds all other work,
//! such as the steps of a worker that died.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use super::clock::BootInstant;

/// Average poll interval. New work triggers a notification, but an expired lease does not.
const POLL_INTERVAL: Duration = Duration::from_millis(1_000);
/// Further due times are dropped. The regular poll finds their steps.
const MAX_DUE_TIMES: usize = 4_096;
/// Added to each due time. The database's clock decides what is due, so an early poll would find
/// nothing.
const DUE_TIME_MARGIN: Duration = Duration::from_millis(5);
/// Coalesced due times are rounded up to a multiple of this many milliseconds.
const COALESCING_MS: u64 = 250;

/// The times at which a loop's deferred steps become due.
#[derive(Clone, Debug, Default)]
pub struct DueTimes {
    due: BinaryHeap<Reverse<BootInstant>>,
}

impl DueTimes {
    /// Records that a step becomes due at `at`.
    pub fn add(&mut self, at: BootInstant) {
        if self.due.len() < MAX_DUE_TIMES {
            self.due.push(Reverse(at.saturating_add(DUE_TIME_MARGIN)));
        }
    }

    /// Like [`Self::add`], but lets steps that become due at about the same time share a poll.
    pub fn add_coalesced(&mut self, at: BootInstant) {
        let rounded = at.0.checked_next_multiple_of(COALESCING_MS);
        self.add(rounded.map_or(at, BootInstant));
    }

    /// Returns how long to wait before the next poll, and drops the times that are already due.
    /// `jitter` is in `0..=1`, and keeps workers from polling at the same time.
    pub fn next_delay(&mut self, now: BootInstant, jitter: f64) -> Duration {
        let mut due_now = false;
        while self.due.peek().is_some_and(|Reverse(at)| *at <= now) {
            self.due.pop();
            due_now = true;
        }
        if due_now {
            return Duration::ZERO;
        }
        let interval = POLL_INTERVAL.mul_f64(0.75 + jitter.clamp(0.0, 1.0) / 2.0);
        match self.due.peek() {
            Some(Reverse(at)) => interval.min(at.duration_since(now)),
            None => interval,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn never_sleeps_past_a_due_time(
            due in prop::collection::vec(0u64..10_000, 0..50),
            now in 0u64..10_000, jitter in 0.0f64..=1.0
        ) {
            let mut due_times = DueTimes::default();
            for at in &due {
                due_times.add(BootInstant(*at));
            }
            let now = BootInstant(now);
            let first = due_times.next_delay(now, jitter);
            prop_assert!(first <= POLL_INTERVAL.mul_f64(1.25));
            let any_due = due.iter().any(|at| BootInstant(*at).saturating_add(DUE_TIME_MARGIN) <= now);
            prop_assert_eq!(first.is_zero(), any_due);
            for at in due.iter().map(|at| BootInstant(*at).saturating_add(DUE_TIME_MARGIN)).filter(|at| *at > now) {
                prop_assert!(due_times.next_delay(now, jitter) <= at.duration_since(now));
            }
            prop_assert!(!due_times.next_delay(now, jitter).is_zero(), "a zero delay would cause a busy loop");
        }
    }

    #[test]
    fn coalesced_due_times_share_a_poll() {
        let mut due_times = DueTimes::default();
        for at in [1, 100, 250] {
            due_times.add_coalesced(BootInstant(at));
        }
        let delay = due_times.next_delay(BootInstant(0), 0.0);
        assert_eq!(delay, Duration::from_millis(250) + DUE_TIME_MARGIN);
    }

    #[test]
    fn number_of_due_times_is_bounded() {
        let mut due_times = DueTimes::default();
        for n in 0..100_000 {
            due_times.add(BootInstant(n));
        }
        assert_eq!(due_times.due.len(), MAX_DUE_TIMES);
    }
}
