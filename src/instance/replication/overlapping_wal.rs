//! Removes a short WAL segment of a newer timeline that would shadow a longer segment of an older
//! timeline.
//!
//! When a standby switches to a new timeline, it streams the segment that contains the switch point
//! from the start into a new file, although the old timeline's file holds the same bytes. If it
//! stops before the new file has caught up, PostgreSQL prefers the new file at the next start and
//! finds less WAL than it has replayed. It then either never accepts connections, or loses the end
//! of the WAL that it acknowledged. See `XLogFileReadAnyTLI` and `RequestXLogStreaming` in
//! PostgreSQL's source.
//!
//! Such a file is removed before PostgreSQL starts, and only if an older timeline's file of the
//! same segment holds more of the same history. A file that continues past the switch point holds a
//! diverged history.
//!
//! The caller must ensure that no process of the previous PostgreSQL is alive. A hung WAL receiver
//! would keep writing to the unlinked file and acknowledging those writes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;

use crate::postgres::binaries::{self, PostgresBinaries};
use crate::postgres::reaper::ChildRegistry;
use crate::postgres::wal;
use domicile_failover::Lsn;
use domicile_shared::files;
use domicile_shared::lsn::parse_lsn;

/// Timeout for running `pg_waldump` on one segment.
const WALDUMP_TIMEOUT: Duration = Duration::from_secs(60);
/// How many segments with a switch point are examined, newest first. A standby that missed several
/// failovers switches through each of their timelines.
const MAX_SWITCH_SEGMENTS: usize = 4;

/// One timeline's file of a WAL segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SegmentFile {
    timeline: u32,
    /// The LSN at which the next timeline forked from this one. `None` for the latest timeline.
    switch_point: Option<Lsn>,
    /// The end of the last complete record.
    end: Lsn,
}

/// Returns the timelines whose file must be removed. `segments` is ordered from the newest timeline
/// to the oldest.
fn timelines_to_remove(segments: &[SegmentFile]) -> Vec<u32> {
    let has_diverged = |segment: &SegmentFile| {
        segment
            .switch_point
            .is_some_and(|switch_point| segment.end > switch_point)
    };
    let max_end = segments.iter().map(|segment| segment.end).max();
    let Some(max_end) = max_end.filter(|_| !segments.iter().any(has_diverged)) else {
        return Vec::new();
    };
    // PostgreSQL reads the file of the newest timeline that exists.
    let shorter = segments.iter().take_while(|segment| segment.end < max_end);
    shorter.map(|segment| segment.timeline).collect()
}

/// Removes the segment files that would shadow a longer file, and returns their timelines.
///
/// Fails if the WAL cannot be read or a file cannot be removed. A failure loses no needed WAL.
pub async fn remove_short_segments(
    installation: &PostgresBinaries,
    pgdata: &Path,
    children: &ChildRegistry,
) -> anyhow::Result<Vec<u32>> {
    let wal_dir = pgdata.join("pg_wal");
    let Some((latest_timeline, history)) = read_latest_history(&wal_dir)? else {
        return Ok(Vec::new());
    };
    let Some(segment_bytes) = wal::segment_size(&wal_dir) else {
        return Ok(Vec::new());
    };
    let switch_segments: BTreeSet<Lsn> = history
        .iter()
        .map(|(_, lsn)| lsn - lsn % segment_bytes)
        .collect();
    let mut removed = Vec::new();
    for start in switch_segments.into_iter().rev().take(MAX_SWITCH_SEGMENTS) {
        let path = |timeline| wal_dir.join(wal::segment_name(timeline, start, segment_bytes));
        let next_path = |timeline| {
            wal_dir.join(wal::segment_name(
                timeline,
                start + segment_bytes,
                segment_bytes,
            ))
        };
        let older = history.iter().rev().map(|(t, lsn)| (*t, Some(*lsn)));
        let timelines = std::iter::once((latest_timeline, None)).chain(older);
        let existing: Vec<(u32, Option<Lsn>)> =
            timelines.filter(|(t, _)| path(*t).exists()).collect();
        if existing.len() < 2 {
            continue;
        }
        let mut segments: Vec<SegmentFile> = Vec::new();
        for (timeline, switch_point) in existing {
            // A timeline that was left before the end of a newer file cannot add anything to it.
            let longest = segments.iter().map(|segment| segment.end).max();
            if switch_point
                .is_some_and(|switch_point| longest.is_some_and(|end| switch_point <= end))
            {
                break;
            }
            // A record that starts before the switch point may end in the next segment.
            let continuation =
                Some(next_path(timeline)).filter(|f| switch_point.is_some() && f.exists());
            let files = [Some(path(timeline)), continuation];
            let Some(end) =
                last_record_end(installation, files.iter().flatten(), start, children).await?
            else {
                segments.clear();
                break;
            };
            segments.push(SegmentFile {
                timeline,
                switch_point,
                end,
            });
        }
        for timeline in timelines_to_remove(&segments) {
            let file = path(timeline);
            std::fs::remove_file(&file)
                .with_context(|| format!("failed to remove {}", file.display()))?;
            removed.push(timeline);
        }
    }
    if !removed.is_empty() {
        files::sync_parent(&wal_dir.join("0"))
            .with_context(|| format!("failed to sync {}", wal_dir.display()))?;
    }
    Ok(removed)
}

/// Returns the latest timeline and its history.
fn read_latest_history(wal_dir: &Path) -> anyhow::Result<Option<(u32, wal::TimelineHistory)>> {
    let entries = std::fs::read_dir(wal_dir).context("failed to read pg_wal")?;
    let names = entries
        .flatten()
        .filter_map(|e| e.file_name().into_string().ok());
    let timelines = names.filter_map(|name| {
        let digits = name.strip_suffix(".history")?;
        u32::from_str_radix(digits, 16).ok()
    });
    let Some(latest_timeline) = timelines.max() else {
        return Ok(None);
    };
    let history = wal::read_history(wal_dir, latest_timeline).with_context(|| {
        format!("failed to parse the history file of timeline {latest_timeline}")
    })?;
    Ok(Some((latest_timeline, history)))
}

/// Returns the end of the last complete record in `files`, the first of which starts at `start`.
/// Returns `None` if the output of `pg_waldump` is inconclusive.
async fn last_record_end(
    installation: &PostgresBinaries,
    files: impl Iterator<Item = &PathBuf>,
    start: Lsn,
    children: &ChildRegistry,
) -> anyhow::Result<Option<Lsn>> {
    let mut command = binaries::command(&installation.dir, "pg_waldump");
    command.arg("--stats").args(files);
    // Ignore the exit status: `pg_waldump` fails whenever the WAL ends inside the file.
    let (stdout, stderr) = binaries::run_unchecked(command, WALDUMP_TIMEOUT, children)
        .await
        .context("pg_waldump")?;
    if let Some(end) = parse_waldump_end(&stdout) {
        return Ok(Some(end));
    }
    let is_empty = stderr.contains("could not find a valid record")
        // The error for a zero-filled file.
        || stderr.contains("WAL segment size");
    Ok(is_empty.then_some(start))
}

fn parse_waldump_end(text: &str) -> Option<Lsn> {
    let line = text
        .lines()
        .find_map(|l| l.strip_prefix("WAL statistics between "))?;
    let (_, end) = line.split_once(" and ")?;
    parse_lsn(end.trim_end_matches(':'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment_file(timeline: u32, switch_point: Option<Lsn>, end: Lsn) -> SegmentFile {
        SegmentFile {
            timeline,
            switch_point,
            end,
        }
    }

    #[test]
    fn removes_file_only_if_older_one_has_more_of_same_history() {
        // The usual case: the new timeline's file extends past the switch point.
        assert!(
            timelines_to_remove(&[segment_file(3, None, 120), segment_file(2, Some(100), 100)])
                .is_empty()
        );
        // The standby stopped while streaming the new file.
        for end in [100, 90] {
            let both = [segment_file(3, None, 40), segment_file(2, Some(100), end)];
            assert_eq!(timelines_to_remove(&both), [3]);
        }
        // The same for two consecutive timeline switches.
        let twice = [
            segment_file(4, None, 40),
            segment_file(3, Some(100), 60),
            segment_file(2, Some(100), 100),
        ];
        assert_eq!(timelines_to_remove(&twice), [4, 3]);
        // The older timeline continued past the switch point, so it has diverged.
        assert!(
            timelines_to_remove(&[segment_file(3, None, 40), segment_file(2, Some(100), 110)])
                .is_empty()
        );
        assert!(timelines_to_remove(&[]).is_empty());
        assert!(timelines_to_remove(&[segment_file(3, None, 40)]).is_empty());
    }

    #[test]
    fn parses_waldump_stats() {
        let stats = "WAL statistics between 0/5000028 and 0/501FB20:\nType   N\n";
        assert_eq!(parse_waldump_end(stats), Some(0x501_FB20));
        assert_eq!(parse_waldump_end(""), None);
    }

    proptest::proptest! {
        /// For any set of files, the file that PostgreSQL reads afterwards is longer than every
        /// removed file, and has not diverged.
        #[test]
        fn never_shortens_wal(ends in proptest::collection::vec((0u64..50, 0u64..50), 1..5)) {
            let count = u32::try_from(ends.len()).unwrap();
            let segments: Vec<SegmentFile> = ends.iter().zip(0u32..).map(|((end, switch_point), n)| {
                segment_file(count - n, (n > 0).then_some(*switch_point), *end)
            }).collect();
            let removed = timelines_to_remove(&segments);
            let read = segments.iter().find(|segment| !removed.contains(&segment.timeline));
            let has_diverged = |segment: &SegmentFile| segment.switch_point.is_some_and(|switch_point| segment.end > switch_point);
            if !removed.is_empty() {
                let read = read.unwrap();
                proptest::prop_assert!(segments.iter().filter(|segment| removed.contains(&segment.timeline)).all(|segment| segment.end < read.end));
                proptest::prop_assert!(!has_diverged(read));
            }
        }
    }
}
