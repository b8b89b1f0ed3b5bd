//! Derives PostgreSQL's size limits (`max_wal_size`, `min_wal_size`, `max_slot_wal_keep_size` and
//! `temp_file_limit`) from the size of the volume and the space that the data leaves free.
//!
//! PostgreSQL considers neither, and by default lets the WAL grow to 1 GB on any volume.

use std::collections::BTreeMap;

const MIB: u64 = 1024 * 1024;
/// PostgreSQL works with less WAL, but then checkpoints constantly.
const MIN_WAL_MIB: u64 = 32;
/// PostgreSQL's default for `max_wal_size`.
const DEFAULT_MAX_WAL_MIB: u64 = 1024;
/// In MiB. PostgreSQL rejects a `temp_file_limit` of 2 TiB or more.
const MAX_TEMP_FILE_LIMIT: u64 = 1024 * 1024;

/// The space that is available for WAL on a volume. All limits derived from it are in MiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalBudget {
    pub volume_bytes: u64,
    /// The last result of [`wal_capacity`], in MiB. `None` before the first measurement.
    pub capacity: Option<u64>,
}

/// Returns how much WAL fits on the volume, in MiB. This is half of the sum of the free space and
/// the current WAL size, so that the data can still grow.
///
/// Each change causes a configuration reload. The result is therefore rounded down to a power of
/// two, which changes rarely. An increase over `previous`, the last result, also needs a margin:
/// seven eighths of the space must be enough for it.
#[must_use]
pub fn wal_capacity(free: u64, wal_bytes: u64, previous: Option<u64>) -> u64 {
    let capacity_for = |available: u64| {
        let half = (available / 2 / MIB).max(MIN_WAL_MIB);
        1 << half.ilog2()
    };
    let available = free.saturating_add(wal_bytes);
    let current = capacity_for(available);
    match previous {
        Some(previous)
            if current > previous && capacity_for(available - available / 8) <= previous =>
        {
            previous
        }
        _ => current,
    }
}

impl WalBudget {
    fn cap_to_capacity(self, mib: u64) -> u64 {
        mib.min(self.capacity.unwrap_or(u64::MAX))
    }

    fn volume_mib(self) -> u64 {
        self.volume_bytes / MIB
    }

    /// Returns the default `max_wal_size`: an eighth of the volume, between 32 MiB and 1 GiB. A
    /// bulk load can reach this size before the free space is measured again.
    #[must_use]
    pub fn default_max_wal_size(self) -> u64 {
        self.cap_to_capacity((self.volume_mib() / 8).clamp(MIN_WAL_MIB, DEFAULT_MAX_WAL_MIB))
    }

    /// Returns the default `min_wal_size`: a sixteenth of the volume, at least PostgreSQL's own
    /// default, and at most the default `max_wal_size`.
    ///
    /// After a quiet period PostgreSQL would keep only a few segments for reuse. In a load spike,
    /// commits would then stall every 4 MiB while the primary and the standbys zero-fill a new
    /// segment.
    #[must_use]
    pub fn default_min_wal_size(self) -> u64 {
        (self.volume_mib() / 16)
            .clamp(80, DEFAULT_MAX_WAL_MIB)
            .min(self.default_max_wal_size())
    }

    /// Returns the upper limit for the user's WAL size parameters: a quarter of the volume.
    #[must_use]
    pub fn user_limit(self) -> u64 {
        self.cap_to_capacity((self.volume_mib() / 4).max(MIN_WAL_MIB))
    }

    /// Returns how much WAL the replication slots of disconnected standbys may retain. A standby
    /// that needs more is re-cloned, which is better than a full volume that stops the primary.
    #[must_use]
    pub fn max_slot_wal_keep_size(self) -> u64 {
        self.cap_to_capacity((self.volume_mib() / 4).max(64))
    }

    /// Returns the default `temp_file_limit`: a quarter of the volume, and at most a quarter of the
    /// space that the data leaves. The limit is per process, and a parallel query has three by
    /// default.
    #[must_use]
    pub fn temp_file_limit(self) -> u64 {
        let available = self.capacity.map_or(u64::MAX, |capacity| capacity / 2);
        (self.volume_mib() / 4)
            .min(available)
            .clamp(MIN_WAL_MIB / 2, MAX_TEMP_FILE_LIMIT)
    }

    /// Returns the user's WAL size parameters that exceed the limit, with the values that replace
    /// them.
    #[must_use]
    pub fn capped_parameters(self, user: &BTreeMap<String, String>) -> BTreeMap<&'static str, u64> {
        ["max_wal_size", "min_wal_size"]
            .into_iter()
            .filter(|name| {
                let requested = user.get(*name).and_then(|v| parse_megabytes(v));
                requested.is_some_and(|requested| requested > self.user_limit())
            })
            .map(|name| (name, self.user_limit()))
            .collect()
    }
}

/// Parses a `max_wal_size` or `min_wal_size` value, whose default unit is MB. Returns `None` for
/// other syntax, which is left to PostgreSQL to reject.
fn parse_megabytes(value: &str) -> Option<u64> {
    let value = value.trim();
    let unit_start = value.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, unit) = value.split_at(unit_start.unwrap_or(value.len()));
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

    const GIB: u64 = 1024 * MIB;

    fn volume(gibibytes: u64) -> WalBudget {
        WalBudget {
            volume_bytes: gibibytes * GIB,
            capacity: None,
        }
    }

    #[test]
    fn wal_limits_scale_with_volume_size() {
        let budgets = [1, 8, 100].map(volume);
        assert_eq!(
            budgets.map(WalBudget::default_max_wal_size),
            [128, 1024, 1024]
        );
        assert_eq!(
            budgets.map(WalBudget::default_min_wal_size),
            [80, 512, 1024]
        );
        assert_eq!(
            budgets.map(WalBudget::max_slot_wal_keep_size),
            [256, 2048, 25600]
        );
    }

    #[test]
    fn wal_limits_shrink_as_data_fills_volume() {
        let full = WalBudget {
            volume_bytes: GIB,
            capacity: Some(wal_capacity(40 * MIB, 100 * MIB, None)),
        };
        assert_eq!(full.capacity, Some(64));
        assert_eq!(
            [
                full.default_max_wal_size(),
                full.default_min_wal_size(),
                full.user_limit(),
                full.max_slot_wal_keep_size()
            ],
            [64; 4]
        );
    }

    #[test]
    fn temp_file_limit_follows_volume_size_and_free_space() {
        let limits = [0, 1, 100, 16384].map(|size| volume(size).temp_file_limit());
        assert_eq!(limits, [16, 256, 25600, 1024 * 1024]);
        let nearly_full = WalBudget {
            volume_bytes: 100 * GIB,
            capacity: Some(wal_capacity(7 * GIB, GIB, None)),
        };
        assert_eq!(nearly_full.temp_file_limit(), 2048);
    }

    #[test]
    fn caps_user_wal_size_only_above_limit() {
        let capped = |value: &str| {
            let user = [("max_wal_size".to_owned(), value.to_owned())].into();
            volume(1)
                .capped_parameters(&user)
                .get("max_wal_size")
                .copied()
        };
        for allowed in ["256MB", "256", "0.25GB", "262144kB", "many"] {
            assert_eq!(capped(allowed), None, "{allowed}");
        }
        for too_large in ["257MB", "1GB", "300", "1TB", "262145 kB"] {
            assert_eq!(capped(too_large), Some(256), "{too_large}");
        }
    }

    proptest! {
        /// The WAL takes at most half of the available space, and small fluctuations do not make
        /// the limit flap.
        #[test]
        fn capacity_is_bounded_and_has_hysteresis(free in 0..100 * GIB, wal_bytes in 0..2 * GIB, dip_permille in 0..20u64) {
            let initial = wal_capacity(free, wal_bytes, None);
            prop_assert!(initial == MIN_WAL_MIB || initial * MIB <= (free + wal_bytes) / 2);
            let during_dip = wal_capacity(free - free / 1000 * dip_permille, wal_bytes, Some(initial));
            prop_assert!(during_dip <= initial);
            // When the space returns, the capacity does not exceed its initial value. After a small
            // dip it stays at the lower value.
            let after_dip = wal_capacity(free, wal_bytes, Some(during_dip));
            prop_assert!(after_dip <= initial && (after_dip == during_dip || wal_capacity(free - free / 16, wal_bytes, None) > during_dip));
        }
    }
}
