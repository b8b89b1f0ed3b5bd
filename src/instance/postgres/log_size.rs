//! Derives the WAL size limits from the size of the volume and the space that the data leaves free.
//!
//! PostgreSQL considers neither, and by default lets the WAL grow to 1 GB on any volume.

use std::collections::BTreeMap;

const MEGABYTE: u64 = 1024 * 1024;
/// PostgreSQL works with less WAL, but then checkpoints constantly.
const LEAST: u64 = 32;
/// PostgreSQL's default for `max_wal_size`.
const MOST: u64 = 1024;
/// In MiB. PostgreSQL rejects a `temp_file_limit` of 2 TiB or more.
const MAX_TEMP_FILE_LIMIT: u64 = 1024 * 1024;

/// The space that is available for WAL on a volume. All limits derived from it are in MiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeRoom {
    pub bytes: u64,
    /// The last result of [`wal_capacity`], in MiB. `None` before the first measurement.
    pub fits: Option<u64>,
}

/// Returns how much WAL fits on the volume, in MiB. This is half of the sum of the free space and
/// the current WAL size, so that the data can still grow.
///
/// Each change causes a configuration reload. The result is therefore rounded down to a power of
/// two, and rises above `previous` only with a margin.
#[must_use]
pub fn fits(free: u64, log: u64, before: Option<u64>) -> u64 {
    let step = |room: u64| {
        let half = (room / 2 / MEGABYTE).max(LEAST);
        1 << half.ilog2()
    };
    let room = free.saturating_add(log);
    let now = step(room);
    match before {
        Some(before) if now > before && step(room - room / 8) <= before => before,
        _ => now,
    }
}

impl VolumeRoom {
    fn within(self, megabytes: u64) -> u64 {
        megabytes.min(self.fits.unwrap_or(u64::MAX))
    }

    fn megabytes(self) -> u64 {
        self.bytes / MEGABYTE
    }

    /// Returns the default `max_wal_size`: an eighth of the volume, between 32 MiB and 1 GiB. A
    /// bulk load can reach this size before the free space is measured again.
    #[must_use]
    pub fn most(self) -> u64 {
        self.within((self.megabytes() / 8).clamp(LEAST, MOST))
    }

    /// Returns the default `min_wal_size`: a sixteenth of the volume, at least PostgreSQL's own
    /// default, and at most the default `max_wal_size`.
    ///
    /// After a quiet period PostgreSQL would keep only a few segments for reuse. In a load spike,
    /// commits would then stall every 4 MiB while the primary and the standbys zero-fill a new
    /// segment.
    #[must_use]
    pub fn ready(self) -> u64 {
        (self.megabytes() / 16).clamp(80, MOST).min(self.most())
    }

    /// Returns the upper limit for the user's WAL size parameters: a quarter of the volume.
    #[must_use]
    pub fn limit(self) -> u64 {
        self.within((self.megabytes() / 4).max(LEAST))
    }

    /// Returns how much WAL the slots of disconnected standbys may retain. A standby that needs
    /// more is re-cloned, which is better than a full volume that stops the primary.
    #[must_use]
    pub fn held_back(self) -> u64 {
        self.within((self.megabytes() / 4).max(64))
    }

    /// Returns the default `temp_file_limit`: a quarter of the volume, and at most a quarter of the
    /// space that the data leaves. The limit is per process, and a parallel query has three by
    /// default.
    #[must_use]
    pub fn temp_file_limit(self) -> u64 {
        let available = self.fits.map_or(u64::MAX, |fits| fits / 2);
        (self.megabytes() / 4)
            .min(available)
            .clamp(LEAST / 2, MAX_TEMP_FILE_LIMIT)
    }

    /// Returns the user's WAL size parameters that exceed the limit, with the values that replace
    /// them.
    #[must_use]
    pub fn limited(self, user: &BTreeMap<String, String>) -> BTreeMap<&'static str, u64> {
        ["max_wal_size", "min_wal_size"]
            .into_iter()
            .filter(|name| {
                let asked = user.get(*name).and_then(|v| megabytes(v));
                asked.is_some_and(|asked| asked > self.limit())
            })
            .map(|name| (name, self.limit()))
            .collect()
    }
}

/// Parses a `max_wal_size` or `min_wal_size` value, whose default unit is MB. Returns `None` for
/// other syntax, which is left to PostgreSQL to reject.
fn megabytes(value: &str) -> Option<u64> {
    let value = value.trim();
    let digits = value.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, unit) = value.split_at(digits.unwrap_or(value.len()));
    let number: f64 = number.parse().ok()?;
    let factor = match unit.trim() {
        "B" => 1.0 / 1024.0 / 1024.0,
        "kB" => 1.0 / 1024.0,
        "" | "MB" => 1.0,
        "GB" => 1024.0,
        "TB" => 1024.0 * 1024.0,
        _ => return None,
    };
    // The value is never negative, and far too small to lose precision.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    Some((number * factor).ceil() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const GIB: u64 = 1024 * MEGABYTE;

    fn volume(gibibytes: u64) -> VolumeRoom {
        VolumeRoom {
            bytes: gibibytes * GIB,
            fits: None,
        }
    }

    #[test]
    fn the_log_follows_the_volume() {
        let all = [1, 8, 100].map(volume);
        assert_eq!(all.map(VolumeRoom::most), [128, 1024, 1024]);
        assert_eq!(all.map(VolumeRoom::ready), [80, 512, 1024]);
        assert_eq!(all.map(VolumeRoom::held_back), [256, 2048, 25600]);
    }

    #[test]
    fn and_gives_way_to_data() {
        let full = VolumeRoom {
            bytes: GIB,
            fits: Some(fits(40 * MEGABYTE, 100 * MEGABYTE, None)),
        };
        assert_eq!(full.fits, Some(64));
        assert_eq!(
            [full.most(), full.ready(), full.limit(), full.held_back()],
            [64; 4]
        );
    }

    #[test]
    fn temp_file_limit_follows_volume_size_and_free_space() {
        let limits = [0, 1, 100, 16384].map(|size| volume(size).temp_file_limit());
        assert_eq!(limits, [16, 256, 25600, 1024 * 1024]);
        let nearly_full = VolumeRoom {
            bytes: 100 * GIB,
            fits: Some(fits(7 * GIB, GIB, None)),
        };
        assert_eq!(nearly_full.temp_file_limit(), 2048);
    }

    #[test]
    fn a_value_of_ones_own_is_kept_as_far_as_it_fits() {
        let limited = |value: &str| {
            let user = [("max_wal_size".to_owned(), value.to_owned())].into();
            volume(1).limited(&user).get("max_wal_size").copied()
        };
        for fits in ["256MB", "256", "0.25GB", "262144kB", "many"] {
            assert_eq!(limited(fits), None, "{fits}");
        }
        for more in ["257MB", "1GB", "300", "1TB", "262145 kB"] {
            assert_eq!(limited(more), Some(256), "{more}");
        }
    }

    proptest! {
        /// The WAL takes at most half of the available space, and small fluctuations do not make
        /// the limit flap.
        #[test]
        fn it_fits_and_stays(free in 0..100 * GIB, log in 0..2 * GIB, wobble in 0..20u64) {
            let now = fits(free, log, None);
            prop_assert!(now == LEAST || now * MEGABYTE <= (free + log) / 2);
            let less = fits(free - free / 1000 * wobble, log, Some(now));
            prop_assert!(less <= now);
            // When the space returns, the capacity does not exceed its initial value. After a small
            // dip it stays at the lower value.
            let back = fits(free, log, Some(less));
            prop_assert!(back <= now && (back == less || fits(free - free / 16, log, None) > less));
        }
    }
}
