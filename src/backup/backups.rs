//! Defines the metadata of a completed base backup (`done.json`), and selects the backup from which
//! a restore starts.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::layout::Lsn;

/// Metadata of a completed base backup, stored in `done.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Done {
    /// The backup's ID: the time at which it was requested, such as `20261122T020000Z`.
    pub id: String,
    /// When the backup started. The backup is encrypted with that day's key.
    pub begun_at: Timestamp,
    /// When the backup finished, which is the earliest time that it can be recovered to.
    pub finished_at: Timestamp,
    /// The LSN from which recovery needs the WAL.
    pub start: Lsn,
    /// The LSN up to which recovery must at least replay the WAL.
    pub end: Lsn,
    /// Number of chunks.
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
pub enum Moment {
    /// The last archived commit.
    Latest,
    /// A point in time.
    Time(Timestamp),
    /// An LSN.
    Position(Lsn),
}

/// Returns the newest backup from which `target` can be reached.
#[must_use]
pub fn choose(backups: &[Done], moment: Moment) -> Option<&Done> {
    let reaches = |done: &&Done| match moment {
        Moment::Latest => true,
        Moment::Time(at) => done.finished_at <= at,
        Moment::Position(at) => done.end <= at,
    };
    backups.iter().filter(reaches).max_by_key(|done| done.end)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns a backup taken on `day`, with LSNs derived from the day number.
    pub fn of_day(day: i64) -> Done {
        let begun_at = Timestamp::from_second(day * 86_400).unwrap();
        let at = u64::try_from(day).unwrap() << 30;
        Done {
            id: begun_at.strftime("%Y%m%dT%H%M%SZ").to_string(),
            begun_at,
            finished_at: Timestamp::from_second(day * 86_400 + 600).unwrap(),
            start: at,
            end: at + 100,
            pieces: 1,
            bytes: 1,
            unpacked_bytes: 1,
            behind_seconds: None,
            key: None,
        }
    }

    #[test]
    fn the_newest_that_isnt_too_new_is_chosen() {
        let all = [of_day(1), of_day(3), of_day(2)];
        let chosen = |moment| choose(&all, moment).map(|d| d.end >> 30);
        let time = |seconds| Moment::Time(Timestamp::from_second(seconds).unwrap());
        assert_eq!(chosen(Moment::Latest), Some(3));
        assert_eq!(chosen(time(3 * 86_400 + 600)), Some(3));
        assert_eq!(chosen(time(3 * 86_400 + 599)), Some(2));
        assert_eq!(chosen(time(0)), None);
        assert_eq!(chosen(Moment::Position((2 << 30) + 99)), Some(1));
        assert_eq!(choose(&[], Moment::Latest), None);
    }
}
