//! Provides the worker's monotonic clock.
//!
//! The worker never reads the wall clock, which may be wrong or jump backward. The database decides
//! when a step is due and when its lease expires in the ledger. This clock only measures elapsed
//! time.

use std::time::Duration;

use domicile_shared::clock::boottime_ms;

/// A monotonic time in milliseconds since boot, including time during which the machine was
/// suspended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub u64);

impl Moment {
    #[must_use]
    pub fn now() -> Self {
        Self(boottime_ms())
    }

    /// Returns the instant `duration` later, saturating on overflow.
    #[must_use]
    pub fn after(self, pause: Duration) -> Self {
        let ms = u64::try_from(pause.as_millis()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(ms))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_never_go_below_nothing() {
        let (a, b) = (Moment(5), Moment(7));
        assert_eq!(b.since(a), Duration::from_millis(2));
        assert_eq!(a.since(b), Duration::ZERO);
        assert_eq!(a.after(Duration::from_millis(2)), b);
        assert_eq!(b.after(Duration::MAX), Moment(u64::MAX));
    }

    fn files(dir: &std::path::Path, all: &mut Vec<std::path::PathBuf>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                files(&path, all);
            } else {
                all.push(path);
            }
        }
    }

    /// Checks that no worker source file reads the wall clock, so that a node with a wrong clock
    /// has no effect.
    #[test]
    fn the_time_of_day_is_read_nowhere_in_the_worker() {
        let mut all = Vec::new();
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("worker");
        files(&root, &mut all);
        assert!(all.len() > 10);
        // Each pattern is split in two, so that this file does not match it.
        let words = [
            ("Timestamp", "::now"),
            ("Zoned", "::now"),
            ("System", "Time"),
            ("UNIX", "_EPOCH"),
            ("CLOCK_", "REALTIME"),
            ("now", "_v7"),
            ("Utc", "::now"),
        ]
        .map(|(a, b)| format!("{a}{b}"));
        for path in all {
            let text = std::fs::read_to_string(&path).unwrap();
            for word in &words {
                assert!(!text.contains(word), "{word} in {}", path.display());
            }
        }
    }
}
