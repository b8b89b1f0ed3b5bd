//! Computes the time ranges (*spans*) that point-in-time recovery can reach, from the base backups
//! and the WAL archive in a backup bucket. Performs no I/O.
//!
//! A bucket listing shows when WAL was uploaded, not when its transactions committed. Archiving can
//! lag, so the last segment before a gap in the WAL may have been uploaded after commits that are
//! lost in the gap. Its upload time is therefore never used as the end of a span.

use domicile_backup::base_backup::BaseBackup;
use domicile_backup::wal_summary::WalSummary;
use domicile_failover::Lsn;
use jiff::Timestamp;

/// A range of recovery targets, including both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RestorableSpan {
    /// The earliest recovery target.
    pub from: Timestamp,
    /// The latest recovery target.
    pub to: Timestamp,
}

/// Returns the ranges that the base backups of one lineage (one unforked WAL history) can restore,
/// the earliest first.
pub(super) fn restorable_spans(wal: &WalSummary, backups: &[&BaseBackup]) -> Vec<RestorableSpan> {
    let mut backups = backups.to_vec();
    backups.sort_by_key(|backup| backup.end);
    let mut spans: Vec<(Lsn, RestorableSpan)> = Vec::new();
    for backup in backups {
        let Some((end, uploaded_at)) = wal
            .contiguous_end(backup.start)
            .filter(|(at, _)| *at >= backup.end)
        else {
            continue;
        };
        let from = backup.finished_at;
        // Commits from before a backup began precede its end LSN. `finished_at` is no such bound: it includes the wait for the archiver.
        let to = match wal.first_gap(backup.start) {
            Some(_) => backup.begun_at,
            None => uploaded_at.max(from),
        };
        match spans.last_mut() {
            Some((span_end, span)) if *span_end == end => span.to = span.to.max(to),
            _ => spans.push((
                end,
                RestorableSpan {
                    from,
                    to: to.max(from),
                },
            )),
        }
    }
    spans.into_iter().map(|(_, span)| span).collect()
}

#[cfg(test)]
mod tests {
    use domicile_backup::bucket::BucketObject;
    use domicile_backup::layout::{WalObject, segment_name};

    use super::*;

    const SEGMENT_BYTES: u64 = 1 << 24;

    fn at(hour: i64) -> Timestamp {
        Timestamp::from_second(hour * 3600).unwrap()
    }

    fn span(from: i64, to: i64) -> RestorableSpan {
        RestorableSpan {
            from: at(from),
            to: at(to),
        }
    }

    /// A base backup within one segment, which takes an hour.
    fn backup(segment: u64, start_hour: i64) -> BaseBackup {
        BaseBackup {
            id: segment.to_string(),
            begun_at: at(start_hour),
            finished_at: at(start_hour + 1),
            start: segment * SEGMENT_BYTES,
            end: segment * SEGMENT_BYTES + 1,
            pieces: 1,
            bytes: 1,
            unpacked_bytes: 1,
            behind_seconds: None,
            key: None,
        }
    }

    /// Segments 1 to `last`, all uploaded at hour 20, after a backlog.
    fn archive(last: u64, missing: Option<u64>) -> WalSummary {
        let mut wal = WalSummary::new(SEGMENT_BYTES);
        for number in (1..=last).filter(|number| Some(*number) != missing) {
            let object = WalObject {
                term: 1,
                file: segment_name(1, number, SEGMENT_BYTES),
                partial_len: None,
            };
            wal.add(&BucketObject {
                name: object.name(),
                bytes: 1,
                last_modified: at(20),
            });
        }
        wal
    }

    #[test]
    fn range_before_gap_ends_at_start_of_last_base_backup() {
        let (first, second) = (backup(1, 1), backup(3, 10));
        let spans = |wal: WalSummary| restorable_spans(&wal, &[&second, &first]);
        assert_eq!(spans(archive(6, None)), [span(2, 20)]);
        // The hole is next to the end of the WAL archive, or far from it.
        for last in [6, 100] {
            assert_eq!(spans(archive(last, Some(5))), [span(2, 10)], "{last}");
        }
    }

    #[test]
    fn base_backup_after_gap_starts_new_range() {
        let (before, after) = (backup(1, 1), backup(50, 15));
        assert_eq!(
            restorable_spans(&archive(100, Some(5)), &[&before, &after]),
            [span(2, 2), span(16, 20)]
        );
    }
}
