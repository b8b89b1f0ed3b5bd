//! Decides whether a batch of submissions waits (lingers) for more before it is committed.
//!
//! A commit costs the store about ten times as much CPU as another request in the same commit. A
//! few hundred evenly spaced submissions per second rarely overlap, so each would get its own
//! commit and slow down every other user of the store. The submissions of a high-volume caller
//! therefore linger. A submission from any other caller ends the wait.
//!
//! Lingering would throttle a caller that awaits each response before it sends the next request.
//! Such a caller falls silent during the wait, and lingering is then suspended.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

pub(super) const LINGER: Duration = Duration::from_millis(30);
/// A batch of this size gains little from growing further.
const EFFICIENT_BATCH_SIZE: usize = 16;
const RATE_WINDOW: Duration = Duration::from_secs(2);
/// A caller is high-volume above this many submissions in the current or the previous window.
const HIGH_VOLUME_THRESHOLD: u32 = 60;
/// Lingering is suspended after this many consecutive waits with no arrival in their second half.
const MAX_SILENT_WAITS: u32 = 8;
const SUSPENSION: Duration = Duration::from_secs(5);

pub(super) struct LingerPolicy {
    window_start: Instant,
    /// The number of submissions by caller, in the current and in the previous window.
    counts: [HashMap<Arc<str>, u32>; 2],
    last_arrival: Instant,
    silent_waits: u32,
    suspended_until: Instant,
}

impl LingerPolicy {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            window_start: now,
            counts: Default::default(),
            last_arrival: now,
            silent_waits: 0,
            suspended_until: now,
        }
    }

    /// Counts a submission in a batch of `batch_size`, and returns whether it may linger.
    pub(super) fn record_arrival(
        &mut self,
        caller: &Arc<str>,
        batch_size: usize,
        now: Instant,
    ) -> bool {
        let [current, previous] = &mut self.counts;
        let window_age = now - self.window_start;
        if window_age >= RATE_WINDOW {
            *previous = std::mem::take(current);
            if window_age >= 2 * RATE_WINDOW {
                previous.clear();
            }
            self.window_start = now;
        }
        self.last_arrival = now;
        let count = current.entry(caller.clone()).or_default();
        *count += 1;
        let volume = previous.get(caller).copied().unwrap_or(0).max(*count);
        volume > HIGH_VOLUME_THRESHOLD
            && batch_size < EFFICIENT_BATCH_SIZE
            && now >= self.suspended_until
    }

    /// Records that a batch lingered for the full time, until `now`.
    pub(super) fn record_timeout(&mut self, now: Instant) {
        let was_silent = now - self.last_arrival > LINGER / 2;
        self.silent_waits = if was_silent { self.silent_waits + 1 } else { 0 };
        if self.silent_waits >= MAX_SILENT_WAITS {
            self.silent_waits = 0;
            self.suspended_until = now + SUSPENSION;
        }
    }
}
