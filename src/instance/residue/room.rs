//! Decides whether there is enough disk and replication headroom to rewrite a relation.
//!
//! A rewrite takes space on every volume and in the WAL, and has to reach every standby.

use super::known::CleaningJob;

const MEGABYTE: u64 = 1 << 20;
/// Limits the bytes rewritten per poll, so that a new primary, which cleans every table once,
/// spreads out the work.
const BUDGET: u64 = 64 * MEGABYTE;
/// A standby counts as lagging above this.
const BEHIND: i64 = 16 << 20;

/// The primary's free space, and the state of its standbys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Room {
    pub free: u64,
    pub size: u64,
    /// An instance that is not streaming, if any.
    pub away: Option<String>,
    /// An instance that is streaming but lagging, if any.
    pub behind: Option<String>,
}

impl Room {
    /// `others` are the store's other instances. `streaming` lists those that stream, with their
    /// lag in bytes.
    #[must_use]
    pub fn of<'a>(
        (free, size): (u64, u64),
        others: impl IntoIterator<Item = &'a String>,
        streaming: &[(&str, i64)],
    ) -> Self {
        let mut room = Self {
            free,
            size,
            ..Self::default()
        };
        for other in others {
            match streaming.iter().find(|(name, _)| name == other) {
                None => room.away = Some(other.clone()),
                Some((_, lacks)) if *lacks > BEHIND => room.behind = Some(other.clone()),
                Some(_) => {}
            }
        }
        room
    }

    /// Returns the space that must stay free: a sixteenth of the volume, but between 64 MiB and 1
    /// GiB.
    fn reserve(&self) -> u64 {
        (self.size / 16).clamp(64 * MEGABYTE, 1024 * MEGABYTE)
    }

    /// Returns why `job` cannot run now, as a message to append to the table's name.
    /// `rewritten_bytes` is what this poll has already rewritten.
    #[must_use]
    pub fn refuses(&self, job: &CleaningJob, written: u64) -> Option<String> {
        if !job.copies() {
            return None;
        }
        // The old file, the new file and the WAL exist at the same time.
        let needed = (job.table.bytes + written).saturating_mul(3) + self.reserve();
        if self.free < needed {
            return Some(
                "the volume does not have enough free space to rewrite the relation; increase the store's spec.storage.size"
                    .to_owned(),
            );
        }
        // Queries still find erased data subjects in a stale view, so a refresh does not wait for
        // the standbys.
        if !job.rewrites() {
            return None;
        }
        let away = self.away.as_ref().map(|name| (name, "is unavailable"));
        let late = self.behind.as_ref().map(|name| (name, "is lagging"));
        let (name, how) = away.or(late)?;
        Some(format!(
            "the table cannot be rewritten until all standbys are caught up. Instance {name} {how}; fix its replication"
        ))
    }

    /// Returns whether `job` would exceed this poll's rewrite budget.
    #[must_use]
    pub fn exceeds(job: &CleaningJob, written: u64) -> bool {
        job.rewrites() && written + job.table.bytes > BUDGET
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::residue::known::{CleaningStage, DescribedTable, TableKind};

    const GIB: u64 = 1024 * MEGABYTE;

    fn job(stage: CleaningStage, megabytes: u64, small: bool) -> CleaningJob {
        CleaningJob {
            table: DescribedTable {
                oid: 1,
                name: "public.t".into(),
                kind: TableKind::Rows,
                has_heirs: false,
                bytes: megabytes * MEGABYTE,
                changes: 0,
                workflows: ["w".to_owned()].into(),
                file: 1,
                unique: false,
            },
            stage,
            before: 1,
            small,
            failures: 0,
        }
    }

    #[test]
    fn only_where_there_is_room_three_times_over_is_a_table_rewritten() {
        let free = |megabytes| Room::of((megabytes * MEGABYTE, GIB), [], &[]);
        let rewrite = job(CleaningStage::Rows, 10, true);
        assert_eq!(free(94).refuses(&rewrite, 0), None);
        let why = free(93).refuses(&rewrite, 0).unwrap();
        assert!(why.contains("spec.storage.size"), "{why}");
        assert!(free(94).refuses(&rewrite, MEGABYTE).is_some());
        // A plain `VACUUM` needs no free space.
        assert_eq!(
            free(0).refuses(&job(CleaningStage::Rows, 10, false), 0),
            None
        );
        assert!(
            free(0)
                .refuses(&job(CleaningStage::Refresh, 10, true), 0)
                .is_some()
        );
    }

    #[test]
    fn nor_while_a_standby_is_away_or_behind() {
        let others = ["s-2".to_owned(), "s-3".to_owned()];
        let room = |streaming: &[(&str, i64)]| Room::of((GIB, GIB), &others, streaming);
        let rewrite = job(CleaningStage::Rows, 10, true);
        let why = |streaming: &[(&str, i64)]| room(streaming).refuses(&rewrite, 0);
        assert_eq!(why(&[("s-2", 0), ("s-3", BEHIND)]), None);
        let behind = why(&[("s-2", 0), ("s-3", BEHIND + 1)]).unwrap();
        assert!(behind.contains("s-3 is lagging"), "{behind}");
        let away = why(&[("s-3", BEHIND + 1)]).unwrap();
        assert!(away.contains("s-2 is unavailable"), "{away}");
        // A view contains erased data subjects until it is refreshed, so it does not wait.
        assert_eq!(
            room(&[]).refuses(&job(CleaningStage::Refresh, 10, true), 0),
            None
        );
    }

    #[test]
    fn a_new_primary_rewrites_little_by_little() {
        assert!(!Room::exceeds(
            &job(CleaningStage::Rows, 16, true),
            48 * MEGABYTE
        ));
        assert!(Room::exceeds(
            &job(CleaningStage::Rows, 16, true),
            49 * MEGABYTE
        ));
        assert!(!Room::exceeds(
            &job(CleaningStage::Rows, 99, false),
            64 * MEGABYTE
        ));
    }
}
