//! Provides the worker's monotonic clock.
//!
//! The worker never reads the wall clock, which may be wrong or jump backward. The PostgreSQL
//! server of the ledger decides when work is due and when a worker's claim on it expires. This
//! clock only measures elapsed time.

use std::time::Duration;

#[cfg(not(test))]
use domicile_shared::clock::boottime_ms;

/// Follows tokio's clock, so that unit tests can pause it. Starts at one hour, so that they can go
/// back in time regardless of the machine's uptime.
#[cfg(test)]
fn boottime_ms() -> u64 {
    thread_local! {
        static START: tokio::time::Instant = tokio::time::Instant::now();
    }
    let elapsed = START.with(tokio::time::Instant::elapsed);
    3_600_000 + u64::try_from(elapsed.as_millis()).unwrap()
}

/// A monotonic time in milliseconds since boot, including time during which the machine was
/// suspended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootInstant(pub u64);

impl BootInstant {
    #[must_use]
    pub fn now() -> Self {
        Self(boottime_ms())
    }

    /// Returns the instant `duration` later, saturating on overflow.
    #[must_use]
    pub fn saturating_add(self, duration: Duration) -> Self {
        let ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(ms))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    #[must_use]
    pub fn duration_since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates() {
        let (a, b) = (BootInstant(5), BootInstant(7));
        assert_eq!(b.duration_since(a), Duration::from_millis(2));
        assert_eq!(a.duration_since(b), Duration::ZERO);
        assert_eq!(a.saturating_add(Duration::from_millis(2)), b);
        assert_eq!(b.saturating_add(Duration::MAX), BootInstant(u64::MAX));
    }

    fn collect_files(dir: &std::path::Path, paths: &mut Vec<std::path::PathBuf>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                collect_files(&path, paths);
            } else {
                paths.push(path);
            }
        }
    }

    /// Checks that no worker source file reads the wall clock, so that a node with a wrong clock
    /// has no effect.
    #[test]
    fn worker_never_reads_wall_clock() {
        let mut paths = Vec::new();
        collect_files(env!("CARGO_MANIFEST_DIR").as_ref(), &mut paths);
        assert!(paths.len() > 10);
        // Each pattern is split in two, so that this file does not match it.
        let patterns = [
            ("Timestamp", "::now"),
            ("Zoned", "::now"),
            ("System", "Time"),
            ("UNIX", "_EPOCH"),
            ("CLOCK_", "REALTIME"),
            ("now", "_v7"),
            ("Utc", "::now"),
        ]
        .map(|(a, b)| format!("{a}{b}"));
        for path in paths {
            let text = std::fs::read_to_string(&path).unwrap();
            for pattern in &patterns {
                assert!(!text.contains(pattern), "{pattern} in {}", path.display());
            }
        }
    }
}
