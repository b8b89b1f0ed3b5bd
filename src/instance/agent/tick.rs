//! Decides how long the agent's loop sleeps if no event arrives.

use std::time::Duration;

/// The shortest interval while an election, a configuration change or an operation is pending.
pub(super) const BUSY_TICK_INTERVAL: Duration = Duration::from_millis(5);
/// The longest interval at any time.
pub(super) const IDLE_TICK_INTERVAL: Duration = Duration::from_millis(100);
/// How many times longer the loop sleeps than it works.
const SLEEP_PER_WORK: u32 = 40;

/// Returns the interval during a transition, if an iteration of the loop takes `work`.
///
/// The manager has a higher CPU priority than PostgreSQL. If the pod is short of CPU time, a fixed
/// interval would starve the server that the transition waits for.
pub(super) fn busy_interval(work: Duration) -> Duration {
    (work * SLEEP_PER_WORK).clamp(BUSY_TICK_INTERVAL, IDLE_TICK_INTERVAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_loop_leaves_the_cpu_to_postgres() {
        let intervals = [50, 1_000, 50_000].map(|us| busy_interval(Duration::from_micros(us)));
        assert_eq!(intervals, [5, 40, 100].map(Duration::from_millis));
    }
}
