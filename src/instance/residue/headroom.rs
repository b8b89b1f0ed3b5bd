//! Decides whether the primary has the headroom to rewrite a relation. Headroom means enough free
//! disk space, and standbys that have caught up. A rewrite is a `VACUUM FULL` or a materialized
//! view refresh that removes erased rows from the relation's files.
//!
//! A rewrite takes space on every volume and in the WAL, and has to reach every standby.

use super::tracker::CleanupJob;

const MEGABYTE: u64 = 1 << 20;
/// Limits the bytes rewritten per poll (one periodic check for new erasures), so that a new
/// primary, which cleans every table once, spreads out the work.
const MAX_REWRITE_BYTES_PER_POLL: u64 = 64 * MEGABYTE;
/// A standby counts as lagging above this.
const MAX_LAG_BYTES: i64 = 16 << 20;

/// The primary's free space, and the state of its standbys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Headroom {
    pub free_bytes: u64,
    pub volume_bytes: u64,
    /// An instance that is not streaming, if any.
    pub unavailable: Option<String>,
    /// An instance that is streaming but lagging, if any.
    pub lagging: Option<String>,
}

impl Headroom {
    /// Returns whether there is space to rewrite `bytes`. The old file, the new file and the WAL exist at the same time.
    #[must_use]
    pub fn fits(&self, bytes: u64) -> bool {
        self.free_bytes >= bytes.saturating_mul(3) + self.reserved_bytes()
    }

    /// `others` are the other instances of this PostgreSQL cluster. `streaming` lists those that
    /// stream, with their lag in bytes.
    #[must_use]
    pub fn new<'a>(
        free_bytes: u64,
        volume_bytes: u64,
        others: impl IntoIterator<Item = &'a String>,
        streaming: &[(&str, i64)],
    ) -> Self {
        let mut headroom = Self {
            free_bytes,
            volume_bytes,
            ..Self::default()
        };
        for other in others {
            match streaming.iter().find(|(name, _)| name == other) {
                None => headroom.unavailable = Some(other.clone()),
                Some((_, lag_bytes)) if *lag_bytes > MAX_LAG_BYTES => {
                    headroom.lagging = Some(other.clone());
                }
                Some(_) => {}
            }
        }
        headroom
    }

    /// Returns the space that must stay free: a sixteenth of the volume, but between 64 MiB and 1
    /// GiB.
    fn reserved_bytes(&self) -> u64 {
        (self.volume_bytes / 16).clamp(64 * MEGABYTE, 1024 * MEGABYTE)
    }

    /// Returns why `job` cannot run now, as a message to append to the table's name.
    /// `rewritten_bytes` is what this poll has already rewritten.
    #[must_use]
    pub fn find_blocker(&self, job: &CleanupJob, rewritten_bytes: u64) -> Option<String> {
        if !job.copies_relation() {
            return None;
        }
        if !self.fits(job.table.bytes + rewritten_bytes) {
            return Some(
                "the volume does not have enough free space to rewrite the relation; increase the store's spec.storage.size"
                    .to_owned(),
            );
        }
        // Queries still find erased data subjects in a stale view, so a refresh does not wait for
        // the standbys.
        if !job.is_rewrite() {
            return None;
        }
        let unavailable = self
            .unavailable
            .as_ref()
            .map(|name| (name, "is unavailable"));
        let lagging = self.lagging.as_ref().map(|name| (name, "is lagging"));
        let (name, state) = unavailable.or(lagging)?;
        Some(format!(
            "the table cannot be rewritten until all standbys are caught up. Instance {name} {state}; fix its replication"
        ))
    }

    /// Returns whether `job` would exceed this poll's rewrite budget.
    #[must_use]
    pub fn exceeds_budget(job: &CleanupJob, rewritten_bytes: u64) -> bool {
        job.deadline.is_none()
            && job.is_rewrite()
            && rewritten_bytes + job.table.bytes > MAX_REWRITE_BYTES_PER_POLL
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::residue::tracker::{CleanupStage, TableInfo, TableKind};

    const GIB: u64 = 1024 * MEGABYTE;

    fn job(stage: CleanupStage, megabytes: u64, rewritable: bool) -> CleanupJob {
        CleanupJob {
            deadline: None,
            table: TableInfo {
                oid: 1,
                name: "public.t".into(),
                kind: TableKind::Regular,
                has_children: false,
                bytes: megabytes * MEGABYTE,
                changed_rows: 0,
                workflows: ["w".to_owned()].into(),
                relfilenode: 1,
                has_unique_index: false,
            },
            stage,
            xid_horizon: 1,
            rewritable,
            failures: 0,
        }
    }

    #[test]
    fn rewrite_needs_three_times_table_size_free() {
        let with_free = |megabytes| Headroom::new(megabytes * MEGABYTE, GIB, [], &[]);
        let rewrite = job(CleanupStage::Vacuum, 10, true);
        assert_eq!(with_free(94).find_blocker(&rewrite, 0), None);
        let blocker = with_free(93).find_blocker(&rewrite, 0).unwrap();
        assert!(blocker.contains("spec.storage.size"), "{blocker}");
        assert!(with_free(94).find_blocker(&rewrite, MEGABYTE).is_some());
        // A plain `VACUUM` needs no free space.
        assert_eq!(
            with_free(0).find_blocker(&job(CleanupStage::Vacuum, 10, false), 0),
            None
        );
        assert!(
            with_free(0)
                .find_blocker(&job(CleanupStage::Refresh, 10, true), 0)
                .is_some()
        );
    }

    #[test]
    fn blocks_rewrite_while_standby_is_unavailable_or_lagging() {
        let others = ["s-2".to_owned(), "s-3".to_owned()];
        let headroom = |streaming: &[(&str, i64)]| Headroom::new(GIB, GIB, &others, streaming);
        let rewrite = job(CleanupStage::Vacuum, 10, true);
        let blocker = |streaming: &[(&str, i64)]| headroom(streaming).find_blocker(&rewrite, 0);
        assert_eq!(blocker(&[("s-2", 0), ("s-3", MAX_LAG_BYTES)]), None);
        let lagging = blocker(&[("s-2", 0), ("s-3", MAX_LAG_BYTES + 1)]).unwrap();
        assert!(lagging.contains("s-3 is lagging"), "{lagging}");
        let unavailable = blocker(&[("s-3", MAX_LAG_BYTES + 1)]).unwrap();
        assert!(unavailable.contains("s-2 is unavailable"), "{unavailable}");
        // A view contains erased data subjects until it is refreshed, so it does not wait.
        assert_eq!(
            headroom(&[]).find_blocker(&job(CleanupStage::Refresh, 10, true), 0),
            None
        );
    }

    #[test]
    fn limits_rewritten_bytes_per_poll() {
        assert!(!Headroom::exceeds_budget(
            &job(CleanupStage::Vacuum, 16, true),
            48 * MEGABYTE
        ));
        assert!(Headroom::exceeds_budget(
            &job(CleanupStage::Vacuum, 16, true),
            49 * MEGABYTE
        ));
        assert!(!Headroom::exceeds_budget(
            &job(CleanupStage::Vacuum, 99, false),
            64 * MEGABYTE
        ));
    }
}
