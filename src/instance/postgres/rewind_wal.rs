//! Completes the WAL that a rewound data directory must replay to become consistent. A standby
//! starts without an upstream, and `pg_rewind` can leave these gaps:
//!
//! - It copies only the WAL that existed when it started.
//! - It may remove segments that the source no longer has, including those in which replay begins.
//! - It succeeds although the source lacks WAL after the point of divergence, as a recent clone
//!   does. PostgreSQL would then replay the diverged local segment instead, and wait forever.

use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::ensure;

use super::{volume, wal};
use domicile_failover::Lsn;
use domicile_shared::tls;

/// A timeline and its history.
pub(super) struct Lineage {
    pub ancestors: wal::TimelineHistory,
    pub timeline: u32,
}

impl Lineage {
    /// Returns the timeline that names the segment which ends at `end`, and the switches before it.
    fn up_to(&self, end: Lsn) -> (u32, wal::TimelineHistory) {
        let (before, after): (Vec<_>, Vec<_>) =
            self.ancestors.iter().partition(|(_, at)| *at < end);
        (after.first().map_or(self.timeline, |(t, _)| *t), before)
    }
}

/// Hard links to the local WAL segments, next to PGDATA, where `pg_rewind` does not remove them.
pub(super) struct PreservedWal {
    dir: PathBuf,
    pg_wal: PathBuf,
    segment_size: u64,
}

impl PreservedWal {
    pub(super) fn create(root: &Path, pg_wal: &Path, segment_size: u64) -> anyhow::Result<Self> {
        let dir = root.join(volume::STAGING_DIR);
        tls::create_private_dir(&dir)?;
        for entry in std::fs::read_dir(pg_wal)?.flatten() {
            if entry.file_name().len() == 24 {
                std::fs::hard_link(entry.path(), dir.join(entry.file_name()))?;
            }
        }
        Ok(Self {
            dir,
            pg_wal: pg_wal.to_owned(),
            segment_size,
        })
    }

    /// Restores the missing segments in `needed` that precede the divergence, and returns the names
    /// of those that must be fetched. `copied_to` is where the upstream's WAL ended before the rewind.
    pub(super) fn restore(
        &self,
        local: &Lineage,
        upstream: &Lineage,
        needed: Range<Lsn>,
        copied_to: Lsn,
    ) -> anyhow::Result<Vec<String>> {
        let size = self.segment_size;
        let mut to_fetch = Vec::new();
        for number in needed.start / size..needed.end.div_ceil(size) {
            let (start, end) = (number * size, (number + 1) * size);
            let history = upstream.up_to(end);
            let name = wal::segment_name(history.0, start, size);
            let (path, preserved) = (self.pg_wal.join(&name), self.dir.join(&name));
            if end > copied_to {
                to_fetch.push(name);
            } else if local.up_to(end) != history {
                // A file whose name existed before the rewind may still hold diverged WAL.
                if preserved.exists() || !path.exists() {
                    to_fetch.push(name);
                }
            } else if !path.exists() {
                // `pg_rewind` may have truncated the file, if the source still had it at that time.
                let is_complete = std::fs::metadata(&preserved).is_ok_and(|m| m.len() == size);
                ensure!(is_complete, "WAL segment {name} is missing");
                std::fs::rename(preserved, path)?;
            }
        }
        Ok(to_fetch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 1 << 20;

    fn name((timeline, number): (u32, u64)) -> String {
        wal::segment_name(timeline, number * SIZE, SIZE)
    }

    /// Returns timeline 2, which begins in the segment with this number.
    fn forked_in(number: u64) -> Lineage {
        Lineage {
            ancestors: vec![(1, number * SIZE + 7)],
            timeline: 2,
        }
    }

    /// Simulates a rewind that turns the segments `before` into `after`, while the upstream, which
    /// forked in segment 4, writes segment 6. Returns the segments to fetch, and those in `pg_wal`.
    fn complete(
        local: &Lineage,
        before: &[(u32, u64)],
        after: &[(u32, u64)],
    ) -> anyhow::Result<(Vec<String>, Vec<String>)> {
        let dir = tempfile::tempdir()?;
        let pg_wal = dir.path().join("pg_wal");
        let fill = |segments: &[(u32, u64)]| {
            std::fs::create_dir(&pg_wal)?;
            let mut paths = segments.iter().map(|segment| pg_wal.join(name(*segment)));
            paths.try_for_each(|path| std::fs::File::create(path)?.set_len(SIZE))
        };
        fill(before)?;
        let preserved = PreservedWal::create(dir.path(), &pg_wal, SIZE)?;
        std::fs::remove_dir_all(&pg_wal)?;
        fill(after)?;
        let needed = 2 * SIZE + 9..6 * SIZE + 9;
        let to_fetch = preserved.restore(local, &forked_in(4), needed, 6 * SIZE + 1)?;
        let files = std::fs::read_dir(&pg_wal)?.flatten();
        let mut files = Vec::from_iter(files.map(|f| f.file_name().to_string_lossy().into_owned()));
        files.sort();
        Ok((to_fetch, files))
    }

    const FIRST_TIMELINE: Lineage = Lineage {
        ancestors: Vec::new(),
        timeline: 1,
    };
    const FIRST_SEGMENTS: [(u32, u64); 5] = [(1, 1), (1, 2), (1, 3), (1, 4), (1, 5)];

    #[test]
    fn restores_needed_segments_before_the_divergence() {
        let after = [(2, 4), (2, 5), (2, 6)];
        let (to_fetch, files) = complete(&FIRST_TIMELINE, &FIRST_SEGMENTS, &after).unwrap();
        assert_eq!(to_fetch, [name((2, 6))]);
        assert_eq!(files, [(1, 2), (1, 3), (2, 4), (2, 5), (2, 6)].map(name));
        let error = complete(&FIRST_TIMELINE, &[(1, 3)], &after).unwrap_err();
        assert!(error.to_string().contains(&name((1, 2))), "{error}");
    }

    #[test]
    fn needs_no_segment_that_begins_where_replay_ends() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let preserved = PreservedWal::create(dir.path(), dir.path(), SIZE)?;
        let to_fetch = preserved.restore(&FIRST_TIMELINE, &forked_in(4), 5 * SIZE..6 * SIZE, 0)?;
        assert_eq!(to_fetch, [name((2, 5))]);
        Ok(())
    }

    #[test]
    fn diverged_segment_does_not_replace_one_that_the_upstream_lacks() {
        let after = [(1, 2), (1, 3), (1, 4), (2, 5), (2, 6)];
        let (to_fetch, _) = complete(&FIRST_TIMELINE, &FIRST_SEGMENTS, &after).unwrap();
        assert_eq!(to_fetch, [(2, 4), (2, 6)].map(name));
    }

    #[test]
    fn distrusts_local_segments_after_an_earlier_fork_with_the_same_id() {
        let before = [(1, 2), (1, 3), (2, 3), (2, 4)];
        let after = [(2, 3), (2, 4), (2, 5), (2, 6)];
        let (to_fetch, _) = complete(&forked_in(3), &before, &after).unwrap();
        assert_eq!(to_fetch, [(1, 3), (2, 4), (2, 6)].map(name));
    }
}
