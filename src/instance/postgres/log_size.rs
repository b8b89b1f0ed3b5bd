//! How large PostgreSQL's log may grow on a volume.
//!
//! Owns the bounds: by the volume's size, and by the room that the data leaves. PostgreSQL itself knows neither, and lets its
//! log grow to a gigabyte on any volume. Pure.

use std::collections::BTreeMap;

const MEGABYTE: u64 = 1024 * 1024;
/// PostgreSQL works with less, but makes a checkpoint at every turn.
const LEAST: u64 = 32;
/// PostgreSQL's own default for `max_wal_size`.
const MOST: u64 = 1024;
/// In MiB. PostgreSQL rejects a `temp_file_limit` of 2 TiB or more.
const MAX_TEMP_FILE_LIMIT: u64 = 1024 * 1024;

/// What the log may take, as far as it is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeRoom {
    /// Size of the volume in bytes.
    pub bytes: u64,
    /// What [`fits`] beside the data, in MiB; none: nobody has looked yet.
    pub fits: Option<u64>,
}

/// How many MiB of log fit beside the data: half of what is free, the log's present size included, so that data can still
/// grow. In powers of two, and back up only with a margin: a step is a reload. `before` is what fitted until now.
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

    /// `max_wal_size` unless somebody says otherwise: an eighth of the volume. A load in one piece reaches it before anybody
    /// could look again how much is left.
    #[must_use]
    pub fn most(self) -> u64 {
        self.within((self.megabytes() / 8).clamp(LEAST, MOST))
    }

    /// `min_wal_size` unless somebody says otherwise: files that are kept ready for use, a sixteenth of the volume, at least
    /// PostgreSQL's own default. After a quiet week PostgreSQL would keep five, and with a spike every commit would wait, once in
    /// 4 MiB, until primary and standbys have filled a new one with zeroes.
    #[must_use]
    pub fn ready(self) -> u64 {
        (self.megabytes() / 16).clamp(80, MOST).min(self.most())
    }

    /// The most that somebody may ask for: a quarter of the volume.
    #[must_use]
    pub fn limit(self) -> u64 {
        self.within((self.megabytes() / 4).max(LEAST))
    }

    /// How much the slots of absent standbys may hold back. Beyond it a standby is cloned anew, which is better than a full
    /// volume, which stops the primary.
    #[must_use]
    pub fn held_back(self) -> u64 {
        self.within((self.megabytes() / 4).max(64))
    }

    /// The default `temp_file_limit` in MiB: a quarter of the volume, and at most a quarter of the space that the data leaves. The limit
    /// is per process, and a parallel query has three by default.
    #[must_use]
    pub fn temp_file_limit(self) -> u64 {
        let available = self.fits.map_or(u64::MAX, |fits| fits / 2);
        (self.megabytes() / 4)
            .min(available)
            .clamp(LEAST / 2, MAX_TEMP_FILE_LIMIT)
    }

    /// Of the user's parameters those that are more than fits, with what they are instead, in MiB.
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

/// A size as PostgreSQL reads these two, whose own unit is the megabyte. What isn't understood here, it refuses itself.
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
    // Never negative, and far from where a float loses a megabyte.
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
        /// Whatever the data does, the log's bound leaves it half of the room, and a little to and fro changes nothing.
        #[test]
        fn it_fits_and_stays(free in 0..100 * GIB, log in 0..2 * GIB, wobble in 0..20u64) {
            let now = fits(free, log, None);
            prop_assert!(now == LEAST || now * MEGABYTE <= (free + log) / 2);
            let less = fits(free - free / 1000 * wobble, log, Some(now));
            prop_assert!(less <= now);
            // Back where it was, it is no more than before, and after a small dip the same as in the dip.
            let back = fits(free, log, Some(less));
            prop_assert!(back <= now && (back == less || fits(free - free / 16, log, None) > less));
        }
    }
}
