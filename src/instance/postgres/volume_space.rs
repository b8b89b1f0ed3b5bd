//! Decides whether the data volume is full, and how large its reserve file should be. The logic
//! performs no I/O.
//!
//! PostgreSQL needs free space to start, to replay its WAL and to be promoted, and an election may
//! need the WAL position of an instance whose volume is full. The *reserve* is a preallocated file
//! that keeps this space from clients and from the WAL stream. It is released only while neither
//! can use it up.

use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;
/// With less than two WAL segments free, the next statement or checkpoint can fail.
const MIN_FREE: u64 = 8 * MIB;
/// Left free when the reserve is restored, because even a new session writes files.
const SESSION_MARGIN: u64 = 4 * MIB;
/// How long writes must succeed before a volume with little space no longer counts as full.
const RECOVERY_TIME: Duration = Duration::from_secs(60);

/// How much space a volume has, from most to least.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpaceLevel {
    #[default]
    Ample,
    /// Writes succeed, but not for long enough to make a switchover to this instance worthwhile.
    Low,
    /// Writes fail, or are about to.
    Full,
    /// Like `Full`, and less than half of the reserve is allocated. A standby must not start to
    /// stream, because it might be unable to replay what it receives.
    Exhausted,
}

impl SpaceLevel {
    #[must_use]
    pub fn is_full(self) -> bool {
        self >= Self::Full
    }
}

/// One measurement of the volume, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct SpaceSample {
    /// The smaller of the file system's size and the PVC's.
    pub size: u64,
    pub free: u64,
    /// The allocated size of the reserve.
    pub reserved: u64,
}

impl SpaceSample {
    /// Returns the space that does not depend on the state of the reserve.
    fn available(self) -> u64 {
        self.free.saturating_add(self.reserved)
    }

    fn complete_reserve(self) -> u64 {
        (self.size / 64).clamp(16 * MIB, 256 * MIB)
    }

    /// Returns the available space at which a full volume recovers at once. Failed statements,
    /// vacuums and checkpoints free a little space, which must not count.
    fn ample_threshold(self) -> u64 {
        let reserve = self.complete_reserve();
        reserve + (3 * reserve).min(self.size / 8).max(2 * MIN_FREE)
    }
}

/// Tracks whether the volume is full.
#[derive(Clone, Copy, Debug, Default)]
pub struct SpaceTracker {
    is_full: bool,
    /// When a write last failed, or was about to.
    failed_at: Option<Instant>,
    /// A lower bound for the space that a clone needs. A failed clone removes its files, so the
    /// free space does not show that the volume is too small.
    needed_for_clone: u64,
}

impl SpaceTracker {
    #[must_use]
    pub fn is_full(self) -> bool {
        self.is_full
    }

    /// Returns whether the volume was seen to be full since it last had ample space.
    #[must_use]
    pub fn has_been_full(self) -> bool {
        self.failed_at.is_some()
    }

    /// Records a measurement. `write_failed` means that a write has failed for lack of space since
    /// the last one. It is ignored on a volume with ample space, because SQL can raise any error.
    pub fn observe(&mut self, now: Instant, sample: SpaceSample, write_failed: bool) {
        let available = sample.available();
        if available >= sample.ample_threshold().max(self.needed_for_clone) {
            *self = Self::default();
        } else if write_failed || available < sample.complete_reserve() + MIN_FREE {
            self.is_full = true;
            self.failed_at = Some(now);
        } else if self.needed_for_clone == 0
            && self.failed_at.is_none_or(|at| now >= at + RECOVERY_TIME)
        {
            self.is_full = false;
        }
    }

    /// Records that a clone did not fit. `sample` is from after its files were removed.
    pub fn record_failed_clone(&mut self, sample: SpaceSample) {
        self.is_full = true;
        self.needed_for_clone = sample.available() + MIN_FREE;
    }

    pub fn record_finished_clone(&mut self) {
        self.needed_for_clone = 0;
    }

    /// Returns the size that the reserve should have. `takes_writes` means that PostgreSQL is
    /// running while the store has a primary.
    #[must_use]
    pub fn desired_reserve(self, sample: SpaceSample, takes_writes: bool) -> u64 {
        if self.is_full && !takes_writes {
            return 0;
        }
        let affordable = sample.available().saturating_sub(SESSION_MARGIN);
        affordable
            .min(sample.complete_reserve())
            .max(sample.reserved)
    }

    #[must_use]
    pub fn level(self, sample: SpaceSample) -> SpaceLevel {
        match self.is_full {
            true if sample.reserved < sample.complete_reserve() / 2 => SpaceLevel::Exhausted,
            true => SpaceLevel::Full,
            false if sample.available() < sample.ample_threshold() => SpaceLevel::Low,
            false => SpaceLevel::Ample,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::SpaceLevel::{Ample, Exhausted, Full, Low};
    use super::*;

    /// A volume of 512 MiB, whose complete reserve is 16 MiB.
    fn sample(free_mib: u64, reserved_mib: u64) -> SpaceSample {
        SpaceSample {
            size: 512 * MIB,
            free: free_mib * MIB,
            reserved: reserved_mib * MIB,
        }
    }

    fn observe(tracker: &mut SpaceTracker, sample: SpaceSample, write_failed: bool) -> SpaceLevel {
        tracker.observe(Instant::now(), sample, write_failed);
        tracker.level(sample)
    }

    #[test]
    fn stays_full_until_there_is_ample_space() {
        let mut tracker = SpaceTracker::default();
        let levels = [100, 47, 8, 7, 0, 20, 47, 48, 20]
            .map(|free| observe(&mut tracker, sample(free, 16), false));
        let expected = [Ample, Low, Low, Full, Full, Full, Full, Ample, Low];
        assert_eq!(levels, expected);
    }

    #[test]
    fn recovers_with_little_space_once_no_write_has_failed_for_a_minute() {
        let (mut tracker, start) = (SpaceTracker::default(), Instant::now());
        let is_full = [
            (0, true),
            (59, false),
            (60, true),
            (119, false),
            (120, false),
        ]
        .map(|(seconds, write_failed)| {
            tracker.observe(
                start + Duration::from_secs(seconds),
                sample(30, 16),
                write_failed,
            );
            tracker.is_full()
        });
        assert_eq!(is_full, [true, true, true, true, false]);
    }

    #[test]
    fn failed_write_counts_only_while_space_is_low() {
        let mut tracker = SpaceTracker::default();
        assert_eq!(observe(&mut tracker, sample(48, 16), true), Ample);
        assert_eq!(observe(&mut tracker, sample(47, 16), true), Full);
    }

    #[test]
    fn reserve_is_released_only_while_no_writes_can_use_it_up() {
        let mut tracker = SpaceTracker::default();
        assert_eq!(tracker.desired_reserve(sample(100, 0), false), 16 * MIB);
        tracker.observe(Instant::now(), sample(0, 16), false);
        assert_eq!(tracker.desired_reserve(sample(0, 16), true), 16 * MIB);
        assert_eq!(tracker.desired_reserve(sample(0, 16), false), 0);
        assert_eq!(observe(&mut tracker, sample(16, 0), false), Exhausted);
        assert_eq!(tracker.desired_reserve(sample(16, 0), true), 12 * MIB);
        assert_eq!(observe(&mut tracker, sample(0, 12), false), Full);
        assert_eq!(tracker.desired_reserve(sample(0, 12), true), 12 * MIB);
        assert_eq!(observe(&mut tracker, sample(4, 7), false), Exhausted);
    }

    #[test]
    fn volume_that_a_clone_did_not_fit_on_is_full_until_it_grows_or_a_clone_fits() {
        let mut tracker = SpaceTracker::default();
        tracker.record_failed_clone(sample(490, 16));
        for free in [506, 0, 506] {
            assert!(observe(&mut tracker, sample(free, 0), false).is_full());
        }
        assert_eq!(observe(&mut tracker.clone(), sample(600, 0), false), Ample);
        tracker.record_finished_clone();
        assert_eq!(observe(&mut tracker, sample(100, 0), false), Ample);
    }
}
