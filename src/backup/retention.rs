//! Decides which base backups, archived WAL and daily encryption keys in a backup bucket are no
//! longer needed for a restore within the retention window (the last `keep_days` days).
//!
//! Each lineage (one unforked WAL history, with its own directory in the bucket) is pruned
//! separately. That includes its erasure journal, the list of erasures that a restore replays.
//!
//! The newest completed backup, and everything that it depends on, is always retained.

use std::collections::{BTreeMap, BTreeSet};

use domicile_failover::Lsn;
use jiff::{SignedDuration, Timestamp};

use crate::base_backup::BaseBackup;
use crate::bucket::BucketObject;
use crate::layout;
use crate::wal_summary::WalSummary;

/// An incomplete backup that has received no chunk for this long is considered abandoned.
const ABANDONED_AFTER: SignedDuration = SignedDuration::from_hours(48);
/// A generous bound on the clock skew between the instances and the object store.
const CLOCK_SKEW_MARGIN: SignedDuration = SignedDuration::from_hours(24);
/// Suffix of a timeline history object.
const HISTORY_SUFFIX: &str = ".history.zst.age";

/// Returns the backups of a lineage that are needed to recover to any point in the last `keep_days`
/// days, newest first.
#[must_use]
pub fn retained_backups(
    backups: &[BaseBackup],
    keep_days: i64,
    now: Timestamp,
) -> Vec<&BaseBackup> {
    let window_start = days_before(now, keep_days);
    let mut retained: Vec<&BaseBackup> = backups.iter().collect();
    retained.sort_by_key(|backup| std::cmp::Reverse(backup.end));
    // Recovery to the start of the window needs the last backup before it.
    let first = retained
        .iter()
        .position(|backup| backup.finished_at <= window_start);
    retained.truncate(first.map_or(retained.len(), |first| first + 1));
    retained
}

/// Summary of the chunks (numbered objects) of one base backup that are in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkSummary {
    pub count: u64,
    /// When the first chunk was written.
    pub first_written: Timestamp,
    /// When the last chunk was written.
    pub last_written: Timestamp,
}

/// What to delete from a lineage that is itself still needed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrunePlan {
    /// IDs of the base backups to delete. The caller must invalidate a completed backup before
    /// deleting any of its chunks.
    pub base_backups: BTreeSet<String>,
    /// WAL segments that lie entirely before this LSN are deleted.
    pub wal_cutoff: Lsn,
    /// Erasure journal objects and timeline history files written before this time are deleted.
    /// Only earlier backups need them.
    pub age_cutoff: Timestamp,
}

impl PrunePlan {
    /// Computes the plan. `chunks` is keyed by backup ID, and `completed` lists the restorable
    /// backups.
    ///
    /// `oldest` is the start time of the oldest retained backup across all lineages. A restore of
    /// that backup must replay every erasure since then.
    #[must_use]
    pub fn new(
        chunks: &BTreeMap<String, ChunkSummary>,
        completed: &[BaseBackup],
        keep_days: i64,
        oldest: Timestamp,
        now: Timestamp,
    ) -> Self {
        let retained = retained_backups(completed, keep_days, now);
        let completed_ids: BTreeSet<&str> =
            completed.iter().map(|backup| backup.id.as_str()).collect();
        let retained_ids: BTreeSet<&str> =
            retained.iter().map(|backup| backup.id.as_str()).collect();
        let is_expired = |(id, chunks): &(&String, &ChunkSummary)| {
            // Use the last chunk: a large backup takes days, so its first chunks are old while it
            // is still running.
            let abandoned = now.duration_since(chunks.last_written) > ABANDONED_AFTER;
            !retained_ids.contains(id.as_str())
                && (completed_ids.contains(id.as_str()) || abandoned)
        };
        let expired_ids = chunks.iter().filter(is_expired).map(|(id, _)| id.clone());
        let oldest_retained = retained.last();
        let cutoff = oldest
            .checked_sub(CLOCK_SKEW_MARGIN)
            .unwrap_or(Timestamp::MIN);
        Self {
            base_backups: expired_ids.collect(),
            wal_cutoff: oldest_retained.map_or(0, |oldest_retained| oldest_retained.start),
            age_cutoff: oldest_retained.map_or(Timestamp::MIN, |_| cutoff),
        }
    }

    /// Returns whether the plan deletes `object`. `wal` summarizes the lineage's WAL.
    #[must_use]
    pub fn should_delete(&self, object: &BucketObject, wal: &WalSummary) -> bool {
        if let Some((id, _)) = parse_base_backup_path(&object.name) {
            return self.base_backups.contains(id);
        }
        if is_pruned_by_age(&object.name) {
            return object.last_modified < self.age_cutoff;
        }
        self.wal_cutoff > 0 && wal.is_obsolete(object, self.wal_cutoff)
    }
}

/// Splits the name of a base backup object into the backup ID and the file name.
#[must_use]
pub fn parse_base_backup_path(name: &str) -> Option<(&str, &str)> {
    name.strip_prefix("base/")?.split_once('/')
}

/// Returns whether an object is an erasure journal object or a timeline history file, both of which
/// are pruned by age.
#[must_use]
pub fn is_pruned_by_age(name: &str) -> bool {
    layout::parse_journal_number(name).is_some() || name.ends_with(HISTORY_SUFFIX)
}

/// Returns for how many days after an erasure the erased data can remain readable in backups.
///
/// The oldest retained backup can precede the retention window by the longest interval between
/// backups. Three more days cover the encryption keys. Each key is in use for one day. Keys are
/// kept for another two days, because a backup can need objects that are older than itself.
#[must_use]
pub fn residue_days(keep_days: u32, max_interval_days: u32) -> u32 {
    keep_days
        .saturating_add(max_interval_days)
        .saturating_add(3)
}

/// Returns the days whose keys encrypt no retained object. `oldest` is the write time of the oldest
/// retained object.
///
/// The newest key before that day is kept too, because a day without a key of its own uses the
/// previous key.
#[must_use]
pub fn expired_key_days<'a>(
    days: impl Iterator<Item = &'a str>,
    oldest: Timestamp,
) -> Vec<&'a str> {
    let oldest_day = format_day(oldest);
    let mut expired: Vec<&str> = days.filter(|day| **day < *oldest_day).collect();
    expired.sort_unstable();
    expired.pop();
    expired
}

/// Formats the UTC date as `YYYY-MM-DD`.
#[must_use]
pub fn format_day(at: Timestamp) -> String {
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
    use crate::base_backup::tests::backup_on_day;
    use crate::layout::{
        BACKUP_METADATA_FILE, WalObject, base_backup_chunk_path, base_backup_dir,
        journal_object_path, segment_name,
    };
    use proptest::prelude::*;

    const SEGMENT_BYTES: u64 = 1 << 30;

    fn time_on_day(day: i64) -> Timestamp {
        Timestamp::from_second(day * 86_400 + 7200).unwrap()
    }

    fn daily_objects(days: i64) -> Vec<BucketObject> {
        let object = |name: String, day| BucketObject {
            name,
            bytes: 1,
            last_modified: time_on_day(day),
        };
        let mut objects = Vec::new();
        for day in 1..=days {
            let id = backup_on_day(day).id;
            let number = u64::try_from(day).unwrap();
            let file = segment_name(1, number, SEGMENT_BYTES);
            objects.push(object(base_backup_chunk_path(&id, 0), day));
            objects.push(object(
                format!("{}{BACKUP_METADATA_FILE}", base_backup_dir(&id)),
                day,
            ));
            let wal = WalObject {
                term: 1,
                file,
                partial_len: None,
            };
            objects.push(object(wal.name(), day));
            objects.push(object(journal_object_path(1, number), day));
        }
        objects
    }

    fn summarize_chunks(objects: &[BucketObject]) -> BTreeMap<String, ChunkSummary> {
        let mut summaries = BTreeMap::new();
        for object in objects {
            if let Some((id, _)) = parse_base_backup_path(&object.name) {
                let at = object.last_modified;
                let empty = ChunkSummary {
                    count: 0,
                    first_written: at,
                    last_written: at,
                };
                let summary: &mut ChunkSummary = summaries.entry(id.to_owned()).or_insert(empty);
                summary.last_written = summary.last_written.max(at);
            }
        }
        summaries
    }

    fn deleted_names(objects: &[BucketObject], plan: &PrunePlan) -> Vec<String> {
        let wal = WalSummary::from_objects(objects, SEGMENT_BYTES);
        let deleted = objects
            .iter()
            .filter(|object| plan.should_delete(object, &wal));
        deleted.map(|object| object.name.clone()).collect()
    }

    proptest! {
        /// After pruning, every point in the retention window can still be restored, and no older
        /// backup is retained.
        #[test]
        fn pruning_preserves_retention_window(days in 1i64..40, keep in 1i64..40, missing in proptest::collection::btree_set(1i64..40, 0..20)) {
            let backups: Vec<BaseBackup> = (1..=days).filter(|d| !missing.contains(d)).map(backup_on_day).collect();
            let objects = daily_objects(days);
            let retained = retained_backups(&backups, keep, time_on_day(days));
            let first = retained.last().map_or(Timestamp::MIN, |backup| backup.begun_at);
            let deleted = deleted_names(&objects, &PrunePlan::new(&summarize_chunks(&objects), &backups, keep, first, time_on_day(days)));
            prop_assert_eq!(retained.is_empty(), backups.is_empty());
            let window_start = days_before(time_on_day(days), keep);
            for backup in &backups {
                let needed = retained.contains(&backup);
                prop_assert!(needed || backup.finished_at < window_start);
                let name = |name: &str| format!("{}{name}", base_backup_dir(&backup.id));
                for part in ["000000.age", BACKUP_METADATA_FILE] {
                    prop_assert_eq!(deleted.contains(&name(part)), !needed);
                }
            }
            if let Some(oldest) = retained.last() {
                // One backup from before the window is enough.
                prop_assert!(retained.iter().filter(|d| d.finished_at <= window_start).count() <= 1);
                for object in objects.iter().filter(|o| o.name.starts_with("wal/")) {
                    let parsed = WalObject::parse(&object.name).unwrap();
                    let (_, number) = layout::parse_segment_name(&parsed.file, SEGMENT_BYTES).unwrap();
                    prop_assert_eq!(deleted.contains(&object.name), number < oldest.start / SEGMENT_BYTES);
                }
                for object in objects.iter().filter(|o| o.name.starts_with("erased/")) {
                    prop_assert!(!deleted.contains(&object.name) || object.last_modified < oldest.begun_at);
                }
            }
        }
    }

    #[test]
    fn long_running_backup_is_not_pruned() {
        let chunk = |number, day| BucketObject {
            name: base_backup_chunk_path("slow", number),
            bytes: 1,
            last_modified: time_on_day(day),
        };
        let objects = [chunk(0, 1), chunk(1, 4), chunk(2, 5)];
        let deleted_on = |day| {
            let plan = PrunePlan::new(
                &summarize_chunks(&objects),
                &[],
                1,
                time_on_day(1),
                time_on_day(day),
            );
            deleted_names(&objects, &plan)
        };
        assert!(deleted_on(6).is_empty());
        assert_eq!(deleted_on(8).len(), 3);
    }

    #[test]
    fn key_expires_once_no_retained_object_uses_it() {
        let days = ["2026-11-05", "2026-11-07", "2026-11-08", "2026-11-12"];
        let expired_at = |at: &str| expired_key_days(days.into_iter(), at.parse().unwrap());
        assert_eq!(expired_at("2026-11-08T01:00:00Z"), ["2026-11-05"]);
        // Objects of the 10th were encrypted with the key of the 8th.
        assert_eq!(
            expired_at("2026-11-10T01:00:00Z"),
            ["2026-11-05", "2026-11-07"]
        );
        assert!(expired_at("2026-11-05T01:00:00Z").is_empty());
    }
}
