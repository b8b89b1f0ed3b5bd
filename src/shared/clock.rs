//! The monotonic clock (`CLOCK_BOOTTIME`) for the expiry of leases, such as the period for which a
//! PostgreSQL primary may serve after its peers have confirmed it. Wall-clock time is unsuitable,
//! because it can be set back.

use nix::time::{ClockId, clock_gettime};

/// Returns the milliseconds since boot, including time spent suspended. All processes on a machine
/// see the same value, so they can exchange deadlines.
#[must_use]
pub fn boottime_ms() -> u64 {
    let millis = clock_gettime(ClockId::CLOCK_BOOTTIME).ok().and_then(|t| {
        let seconds = u64::try_from(t.tv_sec()).ok()?;
        let nanos = u64::try_from(t.tv_nsec()).ok()?;
        Some(
            seconds
                .saturating_mul(1000)
                .saturating_add(nanos / 1_000_000),
        )
    });
    // Linux has had this clock since 2.6.39. If it is unavailable, fail safe by treating every
    // lease as expired.
    millis.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_proc_uptime() {
        let before = boottime_ms();
        let text = std::fs::read_to_string("/proc/uptime").unwrap();
        let uptime: f64 = text.split(' ').next().unwrap().parse().unwrap();
        let after = boottime_ms();
        assert!(before <= after && after < u64::MAX);
        // /proc/uptime has a resolution of 10 ms.
        #[allow(clippy::cast_precision_loss, reason = "far below 2^52")]
        let (low, high) = (before as f64 / 1000.0 - 0.02, after as f64 / 1000.0 + 0.02);
        assert!((low..=high).contains(&uptime), "{low} {uptime} {high}");
    }
}
