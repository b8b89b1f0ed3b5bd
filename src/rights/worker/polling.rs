//! Decides when an erasure loop polls the ledger without a notification.
//!
//! Steps that the loop itself deferred become due at known times. A slow poll finds all other work,
//! such as the steps of a worker that died.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use super::clock::Moment;

/// Average poll interval. New work triggers a notification, but an expired lease does not.
const POLL: Duration = Duration::from_millis(1_000);
/// Further due times are dropped. The regular poll finds their steps.
const MOST: usize = 4_096;
/// Added to each due time. The database's clock decides what is due, so an early poll would find
/// nothing.
const LATER: Duration = Duration::from_millis(5);

/// The times at which a loop's deferred steps become due.
#[derive(Clone, Debug, Default)]
pub struct DueTimes {
    due: BinaryHeap<Reverse<Moment>>,
}

impl DueTimes {
    /// Records that a step becomes due at `at`.
    pub fn add(&mut self, at: Moment) {
        if self.due.len() < MOST {
            self.due.push(Reverse(at.after(LATER)));
        }
    }

    /// Returns how long to wait before the next poll, and drops the times that are already due.
    /// `jitter` is in `0..=1`, and keeps workers from polling at the same time.
    pub fn pause(&mut self, now: Moment, dice: f64) -> Duration {
        let mut due_now = false;
        while self.due.peek().is_some_and(|Reverse(at)| *at <= now) {
            self.due.pop();
            due_now = true;
        }
        if due_now {
            return Duration::ZERO;
        }
        let poll = POLL.mul_f64(0.75 + dice.clamp(0.0, 1.0) / 2.0);
        match self.due.peek() {
            Some(Reverse(at)) => poll.min(at.since(now)),
            None => poll,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn nothing_due_is_slept_through(
            due in prop::collection::vec(0u64..10_000, 0..50),
            now in 0u64..10_000, dice in 0.0f64..=1.0
        ) {
            let mut due_times = DueTimes::default();
            for at in &due {
                due_times.add(Moment(*at));
            }
            let now = Moment(now);
            let first = due_times.pause(now, dice);
            prop_assert!(first <= POLL.mul_f64(1.25));
            let passed = due.iter().any(|at| Moment(*at).after(LATER) <= now);
            prop_assert_eq!(first.is_zero(), passed);
            for at in due.iter().map(|at| Moment(*at).after(LATER)).filter(|at| *at > now) {
                prop_assert!(due_times.pause(now, dice) <= at.since(now));
            }
            prop_assert!(!due_times.pause(now, dice).is_zero(), "a zero delay would cause a busy loop");
        }
    }

    #[test]
    fn what_it_remembers_is_bounded() {
        let mut due_times = DueTimes::default();
        for n in 0..100_000 {
            due_times.add(Moment(n));
        }
        assert_eq!(due_times.due.len(), MOST);
    }
}
