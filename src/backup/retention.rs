//! Decides which base backups, WAL and encryption keys are no longer needed for a restore within
//! the retention window.
//!
//! The newest completed backup, and everything that it depends on, is always retained.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use crate::backups::Done;
use crate::bucket::BucketObject;
use crate::extent::Extent;
use crate::layout::{self, Lsn};

/// An incomplete backup that has received no chunk for this long is considered abandoned.
const GIVEN_UP_AFTER: SignedDuration = SignedDuration::from_hours(48);
/// A generous bound on the clock skew between the instances and the object store.
const MARGIN: SignedDuration = SignedDuration::from_hours(24);
/// Suffix of a timeline history object.
const HISTORY: &str = ".history.zst.age";

/// Returns the backups of a lineage that are needed to recover to any point in the last `keep_days`
/// days, newest first.
#[must_use]
pub fn kept(backups: &[Done], keep_days: i64, now: Timestamp) -> Vec<&Done> {
    let since = days_before(now, keep_days);
    let mut all: Vec<&Done> = backups.iter().collect();
    all.sort_by_key(|done| std::cmp::Reverse(done.end));
    // Recovery to the start of the window needs the last backup before it.
    let first = all.iter().position(|done| done.finished_at <= since);
    all.truncate(first.map_or(all.len(), |first| first + 1));
    all
}

/// Summary of the chunks of one base backup that are in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BasePieces {
    pub count: u64,
    /// When the first chunk was written.
    pub first: Timestamp,
    /// When the last chunk was written.
    pub last: Timestamp,
}

/// What to delete from a lineage that is itself still needed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cut {
    /// IDs of the base backups to delete. The caller must invalidate a completed backup before
    /// deleting any of its chunks.
    pub bases: BTreeSet<String>,
    /// WAL segments that lie entirely before this LSN are deleted.
    pub log: Lsn,
    /// Erasure journal objects and timeline history files written before this time are deleted.
    /// Only earlier backups need them.
    pub lists: Timestamp,
}

impl Cut {
    /// Computes the plan from the chunks of each base backup and the list of restorable backups.
    ///
    /// `oldest` is the start time of the oldest retained backup across all lineages. A restore of
    /// that backup must replay every erasure since then.
    #[must_use]
    pub fn new(
        pieces: &BTreeMap<String, BasePieces>,
        finished: &[Done],
        keep_days: i64,
        oldest: Timestamp,
        now: Timestamp,
    ) -> Self {
        let kept = kept(finished, keep_days, now);
        let done: BTreeSet<&str> = finished.iter().map(|done| done.id.as_str()).collect();
        let stays: BTreeSet<&str> = kept.iter().map(|done| done.id.as_str()).collect();
        let goes = |(id, pieces): &(&String, &BasePieces)| {
            // Use the last chunk: a large backup takes days, so its first chunks are old while it
            // is still running.
            let given_up = now.duration_since(pieces.last) > GIVEN_UP_AFTER;
            !stays.contains(id.as_str()) && (done.contains(id.as_str()) || given_up)
        };
        let bases = pieces.iter().filter(goes).map(|(id, _)| id.clone());
        let first = kept.last();
        let before = oldest.checked_sub(MARGIN).unwrap_or(Timestamp::MIN);
        Self {
            bases: bases.collect(),
            log: first.map_or(0, |first| first.start),
            lists: first.map_or(Timestamp::MIN, |_| before),
        }
    }

    /// Returns whether the plan deletes `object`. `wal` summarizes the lineage's WAL.
    #[must_use]
    pub fn takes(&self, object: &BucketObject, log: &Extent) -> bool {
        if let Some((id, _)) = base(&object.name) {
            return self.bases.contains(id);
        }
        if is_list(&object.name) {
            return object.written < self.lists;
        }
        self.log > 0 && log.is_done_with(object, self.log)
    }
}

/// Splits the name of a base backup object into the backup ID and the file name.
#[must_use]
pub fn base(name: &str) -> Option<(&str, &str)> {
    name.strip_prefix("base/")?.split_once('/')
}

/// Returns whether an object is an erasure journal object or a timeline history file, both of which
/// are pruned by age.
#[must_use]
pub fn is_list(name: &str) -> bool {
    layout::erased_number(name).is_some() || name.ends_with(HISTORY)
}

/// Returns the number of days after an erasure until no backup exposes the erased data.
///
/// The oldest retained backup can precede the retention window by the longest interval between
/// backups. Three days are added: a key is used for one day, and two more are kept for objects that
/// are older than their backup.
#[must_use]
pub fn gone_after_days(keep_days: u32, longest_pause: u32) -> u32 {
    keep_days.saturating_add(longest_pause).saturating_add(3)
}

/// Returns the days whose keys encrypt no retained object. `oldest` is the write time of the oldest
/// retained object.
///
/// A day without a key of its own uses the previous key, so one additional key is kept.
#[must_use]
pub fn expired<'a>(days: impl Iterator<Item = &'a str>, oldest: Timestamp) -> Vec<&'a str> {
    let first = day(oldest);
    let mut before: Vec<&str> = days.filter(|day| **day < *first).collect();
    before.sort_unstable();
    before.pop();
    before
}

/// Formats the UTC date as `YYYY-MM-DD`.
#[must_use]
pub fn day(at: Timestamp) -> String {
    at.strftime("%Y-%m-%d").to_string()
}

#[must_use]
pub fn days_before(now: Timestamp, days: i64) -> Timestamp {
    let days = SignedDuration::from_hours(days.saturating_mul(24));
    now.checked_sub(days).unwrap_or(Timestamp::MIN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::tests::of_day;
    use crate::layout::{DONE, LogObject, base_folder, base_piece, erased, segment_name};
    use proptest::prelude::*;

    const BYTES: u64 = 1 << 30;

    fn at(day: i64) -> Timestamp {
        Timestamp::from_second(day * 86_400 + 7200).unwrap()
    }

    fn objects(days: i64) -> Vec<BucketObject> {
        let object = |name: String, day| BucketObject {
            name,
            bytes: 1,
            written: at(day),
        };
        let mut all = Vec::new();
        for day in 1..=days {
            let id = of_day(day).id;
            let number = u64::try_from(day).unwrap();
            let file = segment_name(1, number, BYTES);
            all.push(object(base_piece(&id, 0), day));
            all.push(object(format!("{}{DONE}", base_folder(&id)), day));
            let log = LogObject {
                term: 1,
                file,
                upto: None,
            };
            all.push(object(log.name(), day));
            all.push(object(erased(1, number), day));
        }
        all
    }

    fn pieces(objects: &[BucketObject]) -> BTreeMap<String, BasePieces> {
        let mut all = BTreeMap::new();
        for object in objects {
            if let Some((id, _)) = base(&object.name) {
                let at = object.written;
                let new = BasePieces {
                    count: 0,
                    first: at,
                    last: at,
                };
                let known: &mut BasePieces = all.entry(id.to_owned()).or_insert(new);
                known.last = known.last.max(at);
            }
        }
        all
    }

    fn gone(objects: &[BucketObject], cut: &Cut) -> Vec<String> {
        let log = Extent::of(objects, BYTES);
        let goes = objects.iter().filter(|object| cut.takes(object, &log));
        goes.map(|object| object.name.clone()).collect()
    }

    proptest! {
        /// After pruning, every point in the retention window can still be restored, and no older
        /// backup is retained.
        #[test]
        fn every_moment_that_is_promised_stays(days in 1i64..40, keep in 1i64..40, missing in proptest::collection::btree_set(1i64..40, 0..20)) {
            let backups: Vec<Done> = (1..=days).filter(|d| !missing.contains(d)).map(of_day).collect();
            let objects = objects(days);
            let stays = kept(&backups, keep, at(days));
            let first = stays.last().map_or(Timestamp::MIN, |done| done.begun_at);
            let gone = gone(&objects, &Cut::new(&pieces(&objects), &backups, keep, first, at(days)));
            prop_assert_eq!(stays.is_empty(), backups.is_empty());
            let since = days_before(at(days), keep);
            for done in &backups {
                let needed = stays.contains(&done);
                prop_assert!(needed || done.finished_at < since);
                let name = |name: &str| format!("{}{name}", base_folder(&done.id));
                for part in ["000000.age", DONE] {
                    prop_assert_eq!(gone.contains(&name(part)), !needed);
                }
            }
            if let Some(oldest) = stays.last() {
                // One backup from before the window is enough.
                prop_assert!(stays.iter().filter(|d| d.finished_at <= since).count() <= 1);
                for object in objects.iter().filter(|o| o.name.starts_with("wal/")) {
                    let parsed = LogObject::parse(&object.name).unwrap();
                    let (_, number) = layout::segment(&parsed.file, BYTES).unwrap();
                    prop_assert_eq!(gone.contains(&object.name), number < oldest.start / BYTES);
                }
                for object in objects.iter().filter(|o| o.name.starts_with("erased/")) {
                    prop_assert!(!gone.contains(&object.name) || object.written < oldest.begun_at);
                }
            }
        }
    }

    #[test]
    fn a_backup_that_takes_days_loses_nothing_meanwhile() {
        let piece = |number, day| BucketObject {
            name: base_piece("slow", number),
            bytes: 1,
            written: at(day),
        };
        let objects = [piece(0, 1), piece(1, 4), piece(2, 5)];
        let gone = |day| {
            let cut = Cut::new(&pieces(&objects), &[], 1, at(1), at(day));
            gone(&objects, &cut)
        };
        assert!(gone(6).is_empty());
        assert_eq!(gone(8).len(), 3);
    }

    #[test]
    fn a_key_goes_when_nothing_is_left_of_its_day_or_of_one_that_had_none() {
        let days = ["2026-11-05", "2026-11-07", "2026-11-08", "2026-11-12"];
        let gone = |at: &str| expired(days.into_iter(), at.parse().unwrap());
        assert_eq!(gone("2026-11-08T01:00:00Z"), ["2026-11-05"]);
        // Objects of the 10th were encrypted with the key of the 8th.
        assert_eq!(gone("2026-11-10T01:00:00Z"), ["2026-11-05", "2026-11-07"]);
        assert!(gone("2026-11-05T01:00:00Z").is_empty());
    }
}
