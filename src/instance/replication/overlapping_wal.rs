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

use crate::postgres::programs::{self, Programs};
use crate::postgres::reaper::Children;
use crate::postgres::wal;
use domicile_failover::Lsn;
use domicile_shared::files;

/// Timeout for running `pg_waldump` on one segment.
const LIMIT: Duration = Duration::from_secs(60);
/// How many segments with a switch point are examined, newest first. A standby that missed several
/// failovers switches through each of their timelines.
const PARTINGS: usize = 4;

/// One timeline's file of a WAL segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Piece {
    timeline: u32,
    /// The LSN at which the next timeline forked from this one. `None` for the latest timeline.
    left: Option<Lsn>,
    /// The end of the last complete record.
    end: Lsn,
}

/// Returns the timelines whose file must be removed. `segments` is ordered from the newest timeline
/// to the oldest.
fn too_short(pieces: &[Piece]) -> Vec<u32> {
    let foreign = |p: &Piece| p.left.is_some_and(|left| p.end > left);
    let best = pieces.iter().map(|p| p.end).max();
    let Some(best) = best.filter(|_| !pieces.iter().any(foreign)) else {
        return Vec::new();
    };
    // PostgreSQL reads the file of the newest timeline that exists.
    let shorter = pieces.iter().take_while(|p| p.end < best);
    shorter.map(|p| p.timeline).collect()
}

/// Removes the segment files that would shadow a longer file, and returns their timelines.
///
/// Fails if the WAL cannot be read or a file cannot be removed. A failure loses no needed WAL.
pub async fn clear(
    programs: &Programs,
    data: &Path,
    children: &Children,
) -> Result<Vec<u32>, String> {
    let folder = data.join("pg_wal");
    let Some((newest, history)) = newest(&folder)? else {
        return Ok(Vec::new());
    };
    let Some(size) = wal::segment_size(&folder) else {
        return Ok(Vec::new());
    };
    let partings: BTreeSet<Lsn> = history.iter().map(|(_, at)| at - at % size).collect();
    let mut gone = Vec::new();
    for start in partings.into_iter().rev().take(PARTINGS) {
        let path = |timeline| folder.join(wal::segment_name(timeline, start, size));
        let next = |timeline| folder.join(wal::segment_name(timeline, start + size, size));
        let older = history.iter().rev().map(|(t, at)| (*t, Some(*at)));
        let all = std::iter::once((newest, None)).chain(older);
        let there: Vec<(u32, Option<Lsn>)> = all.filter(|(t, _)| path(*t).exists()).collect();
        if there.len() < 2 {
            continue;
        }
        let mut pieces: Vec<Piece> = Vec::new();
        for (timeline, left) in there {
            // A timeline that was left before the end of a newer file cannot add anything to it.
            let longest = pieces.iter().map(|p| p.end).max();
            if left.is_some_and(|left| longest.is_some_and(|end| left <= end)) {
                break;
            }
            // A record that starts before the switch point may end in the next segment.
            let further = Some(next(timeline)).filter(|f| left.is_some() && f.exists());
            let files = [Some(path(timeline)), further];
            let Some(end) = end(programs, files.iter().flatten(), start, children).await? else {
                pieces.clear();
                break;
            };
            pieces.push(Piece {
                timeline,
                left,
                end,
            });
        }
        for timeline in too_short(&pieces) {
            let file = path(timeline);
            std::fs::remove_file(&file)
                .map_err(|e| format!("failed to remove {}: {e}", file.display()))?;
            gone.push(timeline);
        }
    }
    if !gone.is_empty() {
        files::sync_parent(&folder.join("0"))
            .map_err(|e| format!("failed to sync {}: {e}", folder.display()))?;
    }
    Ok(gone)
}

/// Returns the latest timeline and its history.
fn newest(folder: &Path) -> Result<Option<(u32, wal::Left)>, String> {
    let entries = std::fs::read_dir(folder).map_err(|e| format!("failed to read pg_wal: {e}"))?;
    let names = entries
        .flatten()
        .filter_map(|e| e.file_name().into_string().ok());
    let timelines = names.filter_map(|name| {
        let digits = name.strip_suffix(".history")?;
        u32::from_str_radix(digits, 16).ok()
    });
    let Some(newest) = timelines.max() else {
        return Ok(None);
    };
    let history = wal::history(folder, newest)
        .ok_or_else(|| format!("failed to parse the history file of timeline {newest}"))?;
    Ok(Some((newest, history)))
}

/// Returns the end of the last complete record in `files`, the first of which starts at `start`.
/// Returns `None` if the output of `pg_waldump` is inconclusive.
async fn end(
    programs: &Programs,
    files: impl Iterator<Item = &PathBuf>,
    start: Lsn,
    children: &Children,
) -> Result<Option<Lsn>, String> {
    let mut command = programs::command(&programs.dir, "pg_waldump");
    command.arg("--stats").args(files);
    // Ignore the exit status: `pg_waldump` fails whenever the WAL ends inside the file.
    let said = programs::said(command, LIMIT, children)
        .await
        .map_err(|e| format!("pg_waldump: {e}"))?;
    if let Some(end) = parse_stats(&said.0) {
        return Ok(Some(end));
    }
    let nothing = said.1.contains("could not find a valid record")
        // The error for a zero-filled file.
        || said.1.contains("WAL segment size");
    Ok(nothing.then_some(start))
}

fn parse_stats(text: &str) -> Option<Lsn> {
    let line = text
        .lines()
        .find_map(|l| l.strip_prefix("WAL statistics between "))?;
    let (_, end) = line.split_once(" and ")?;
    wal::parse_lsn(end.trim_end_matches(':'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(timeline: u32, left: Option<Lsn>, end: Lsn) -> Piece {
        Piece {
            timeline,
            left,
            end,
        }
    }

    #[test]
    fn a_file_goes_only_if_an_older_one_has_more_of_the_same_history() {
        // The usual case: the new timeline's file extends past the switch point.
        assert!(too_short(&[piece(3, None, 120), piece(2, Some(100), 100)]).is_empty());
        // The standby stopped while streaming the new file.
        for end in [100, 90] {
            let both = [piece(3, None, 40), piece(2, Some(100), end)];
            assert_eq!(too_short(&both), [3]);
        }
        // The same for two consecutive timeline switches.
        let twice = [
            piece(4, None, 40),
            piece(3, Some(100), 60),
            piece(2, Some(100), 100),
        ];
        assert_eq!(too_short(&twice), [4, 3]);
        // The older timeline continued past the switch point, so it has diverged.
        assert!(too_short(&[piece(3, None, 40), piece(2, Some(100), 110)]).is_empty());
        assert!(too_short(&[]).is_empty());
        assert!(too_short(&[piece(3, None, 40)]).is_empty());
    }

    #[test]
    fn what_postgresql_says() {
        let stats = "WAL statistics between 0/5000028 and 0/501FB20:\nType   N\n";
        assert_eq!(parse_stats(stats), Some(0x501_FB20));
        assert_eq!(parse_stats(""), None);
    }

    proptest::proptest! {
        /// For any set of files, the file that PostgreSQL reads afterwards is longer than every
        /// removed file, and has not diverged.
        #[test]
        fn nothing_is_shortened(ends in proptest::collection::vec((0u64..50, 0u64..50), 1..5)) {
            let count = u32::try_from(ends.len()).unwrap();
            let pieces: Vec<Piece> = ends.iter().zip(0u32..).map(|((end, left), n)| {
                piece(count - n, (n > 0).then_some(*left), *end)
            }).collect();
            let gone = too_short(&pieces);
            let read = pieces.iter().find(|p| !gone.contains(&p.timeline));
            let foreign = |p: &Piece| p.left.is_some_and(|left| p.end > left);
            if !gone.is_empty() {
                let read = read.unwrap();
                proptest::prop_assert!(pieces.iter().filter(|p| gone.contains(&p.timeline)).all(|p| p.end < read.end));
                proptest::prop_assert!(!foreign(read));
            }
        }
    }
}
