//! Defines the metadata of a completed PostgreSQL base backup (`done.json` in the backup bucket),
//! and selects the backup from which a point-in-time restore starts.
//!
//! A base backup is one encrypted tar archive, uploaded as numbered objects (chunks).

use domicile_failover::Lsn;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Metadata of a completed base backup, stored in `done.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BaseBackup {
    /// The backup's ID: the time at which it was requested, such as `20261122T020000Z`.
    pub id: String,
    /// When the backup started. Backups use one encryption key per day, and this day's key applies.
    pub begun_at: Timestamp,
    /// When the backup finished, which is the earliest time that it can be recovered to.
    pub finished_at: Timestamp,
    /// The LSN from which recovery needs the WAL.
    pub start: Lsn,
    /// The LSN up to which recovery must at least replay the WAL.
    pub end: Lsn,
    /// Number of chunks. The name is part of the stored format.
    pub pieces: u64,
    /// Total size of the chunks, in bytes.
    pub bytes: u64,
    /// Total size of the backed-up files, in bytes.
    pub unpacked_bytes: u64,
    /// Seconds until WAL archiving caught up with the WAL that existed when the copy finished.
    /// Losing all instances would have lost that much data. Missing in older backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind_seconds: Option<u64>,
    /// Suffix of the public key that the backup is encrypted to ([`crate::layout::key_suffix`]).
    /// Missing in older backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

/// The point to which a restore recovers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RecoveryTarget {
    /// The last archived commit.
    Latest,
    /// A point in time.
    Time(Timestamp),
    /// An LSN.
    Position(Lsn),
}

/// Returns the newest backup from which `target` can be reached.
#[must_use]
pub fn select_base_backup(backups: &[BaseBackup], target: RecoveryTarget) -> Option<&BaseBackup> {
    let can_reach_target = |backup: &&BaseBackup| match target {
        RecoveryTarget::Latest => true,
        RecoveryTarget::Time(at) => backup.finished_at <= at,
        RecoveryTarget::Position(at) => backup.end <= at,
    };
    backups
        .iter()
        .filter(can_reach_target)
        .max_by_key(|backup| backup.end)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns a backup taken on `day`, with LSNs derived from the day number.
    pub fn backup_on_day(day: i64) -> BaseBackup {
        let begun_at = Timestamp::from_second(day * 86_400).unwrap();
        let start_lsn = u64::try_from(day).unwrap() << 30;
        BaseBackup {
            id: begun_at.strftime("%Y%m%dT%H%M%SZ").to_string(),
            begun_at,
            finished_at: Timestamp::from_second(day * 86_400 + 600).unwrap(),
            start: start_lsn,
            end: start_lsn + 100,
            pieces: 1,
            bytes: 1,
            unpacked_bytes: 1,
            behind_seconds: None,
            key: None,
        }
    }

    #[test]
    fn selects_newest_backup_before_target() {
        let backups = [backup_on_day(1), backup_on_day(3), backup_on_day(2)];
        let selected_day = |target| select_base_backup(&backups, target).map(|d| d.end >> 30);
        let time = |seconds| RecoveryTarget::Time(Timestamp::from_second(seconds).unwrap());
        assert_eq!(selected_day(RecoveryTarget::Latest), Some(3));
        assert_eq!(selected_day(time(3 * 86_400 + 600)), Some(3));
        assert_eq!(selected_day(time(3 * 86_400 + 599)), Some(2));
        assert_eq!(selected_day(time(0)), None);
        assert_eq!(
            selected_day(RecoveryTarget::Position((2 << 30) + 99)),
            Some(1)
        );
        assert_eq!(select_base_backup(&[], RecoveryTarget::Latest), None);
    }
}
