//! Summarizes which WAL segments of a backup lineage are in the bucket, in order to find the end of
//! the WAL archive, its gaps and its obsolete objects. A lineage is one unforked WAL history.
//!
//! A segment can be archived more than once: partially while it is still being written, and again
//! in a later term (the tenure of one elected primary). The longest object supersedes the others,
//! and the later term breaks ties.
//!
//! Only runs of consecutive segments are stored, so a listing can be consumed page by page and
//! months of WAL need little memory.

use std::collections::BTreeMap;

use domicile_failover::Lsn;
use jiff::Timestamp;

use crate::bucket::BucketObject;
use crate::layout::{WalObject, parse_segment_name};

/// Upper bound on the number of segments that an archiver uploads concurrently.
pub(crate) const MAX_SEGMENTS_IN_FLIGHT: u64 = 8;

/// Returns a sort key (length, term) for the objects of one segment: the longer object ranks
/// higher, and the later term breaks ties. A complete segment (`partial_len` is `None`) is the
/// longest.
pub(crate) fn rank(partial_len: Option<u64>, term: u64) -> (u64, u64) {
    (partial_len.unwrap_or(u64::MAX), term)
}

/// The archived WAL of one lineage, stored as runs of consecutive segments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalSummary {
    segment_bytes: u64,
    /// Runs of complete segments, keyed by timeline and first segment number.
    runs: BTreeMap<(u32, u64), SegmentRun>,
    /// Partial segments for which no complete segment was archived, keyed by timeline and segment
    /// number.
    partials: BTreeMap<(u32, u64), PartialSegment>,
    /// The latest term that archived each timeline history file, by file name.
    histories: BTreeMap<String, u64>,
    /// Whether any object has been superseded by another.
    has_superseded: bool,
}

/// Consecutive complete segments that were archived in one term and on one day, and therefore share
/// an encryption key.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SegmentRun {
    /// Number of the run's last segment.
    last: u64,
    term: u64,
    first_written: Timestamp,
    last_written: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct PartialSegment {
    /// Archived bytes of the segment.
    len: u64,
    term: u64,
    written: Timestamp,
}

/// Consecutive segments of one timeline: a run or a single partial segment.
struct SegmentRange {
    first: u64,
    last: u64,
    /// Archived bytes of the last segment, or `None` if it is complete.
    partial_len: Option<u64>,
    first_written: Timestamp,
    last_written: Timestamp,
}

impl WalSummary {
    /// Creates an empty summary for WAL segments of `segment_bytes` each.
    #[must_use]
    pub fn new(segment_bytes: u64) -> Self {
        Self {
            segment_bytes: segment_bytes.max(1),
            ..Self::default()
        }
    }

    #[must_use]
    pub fn from_objects(objects: &[BucketObject], segment_bytes: u64) -> Self {
        let mut summary = Self::new(segment_bytes);
        for object in objects {
            summary.add(object);
        }
        summary
    }

    /// Returns the parsed name, timeline and segment number of an object, or `None` if it is not a
    /// WAL segment.
    fn parse_segment(&self, object: &BucketObject) -> Option<(WalObject, (u32, u64))> {
        let parsed = WalObject::parse(&object.name)?;
        let segment_id = parse_segment_name(&parsed.file, self.segment_bytes)?;
        Some((parsed, segment_id))
    }

    /// Adds an object to the summary. Objects other than WAL files are ignored.
    pub fn add(&mut self, object: &BucketObject) {
        let Some((parsed, segment_id)) = self.parse_segment(object) else {
            if let Some(history) =
                WalObject::parse(&object.name).filter(|o| o.file.ends_with(".history"))
            {
                let term = self.histories.entry(history.file).or_default();
                *term = history.term.max(*term);
            }
            return;
        };
        let (timeline, number) = segment_id;
        let Some(len) = parsed.partial_len else {
            self.has_superseded |= self.partials.remove(&segment_id).is_some();
            self.add_complete_segment(timeline, number, parsed.term, object.last_modified);
            return;
        };
        let existing = self.partials.get(&segment_id);
        let is_complete = self.find_run(timeline, number).is_some();
        self.has_superseded |= existing.is_some() || is_complete;
        let is_better =
            existing.is_none_or(|existing| (len, parsed.term) > (existing.len, existing.term));
        if is_better && !is_complete {
            let partial = PartialSegment {
                len,
                term: parsed.term,
                written: object.last_modified,
            };
            self.partials.insert(segment_id, partial);
        }
    }

    /// Returns the object for a WAL file, given PostgreSQL's name of the file.
    #[must_use]
    pub fn find(&self, file: &str) -> Option<WalObject> {
        let (term, partial_len) = match parse_segment_name(file, self.segment_bytes) {
            None => (*self.histories.get(file)?, None),
            Some((timeline, number)) => match self.find_run(timeline, number) {
                Some((_, run)) => (run.term, None),
                None => self
                    .partials
                    .get(&(timeline, number))
                    .map(|partial| (partial.term, Some(partial.len)))?,
            },
        };
        Some(WalObject {
            term,
            file: file.to_owned(),
            partial_len,
        })
    }

    #[must_use]
    pub fn latest_timeline(&self) -> Option<u32> {
        self.latest_timeline_and_term()
            .map(|(timeline, _)| timeline)
    }

    /// Returns the distance between the first and the last segment.
    pub(crate) fn spanned_segments(&self) -> u64 {
        let ranges = self.ranges();
        let last = ranges.iter().map(|range| range.last).max();
        ranges
            .first()
            .zip(last)
            .map_or(0, |(range, last)| last - range.first)
    }

    /// Returns the first segment number and the run that contain the given segment.
    fn find_run(&self, timeline: u32, number: u64) -> Option<(u64, &SegmentRun)> {
        let earlier_runs = self.runs.range((timeline, 0)..=(timeline, number));
        let ((_, first), run) = earlier_runs.last()?;
        (number <= run.last).then_some((*first, run))
    }

    /// Adds a complete segment, extending the preceding run if it has the same term and day.
    fn add_complete_segment(&mut self, timeline: u32, number: u64, term: u64, written: Timestamp) {
        let existing = self.find_run(timeline, number);
        if let Some((first, existing)) = existing.map(|(first, existing)| (first, existing.clone()))
        {
            self.has_superseded = true;
            if existing.term >= term {
                return;
            }
            // A later term archived the segment again, and its object supersedes the earlier one.
            self.runs.remove(&(timeline, first));
            if first < number {
                let previous = SegmentRun {
                    last: number - 1,
                    ..existing
                };
                self.runs.insert((timeline, first), previous);
            }
            if number < existing.last {
                self.runs.insert((timeline, number + 1), existing);
            }
        }
        let previous = number.checked_sub(1).and_then(|previous| {
            let (first, _) = self.find_run(timeline, previous)?;
            self.runs.get_mut(&(timeline, first))
        });
        match previous {
            Some(previous)
                if previous.term == term && is_same_day(previous.last_written, written) =>
            {
                previous.last = number;
                previous.first_written = previous.first_written.min(written);
                previous.last_written = previous.last_written.max(written);
            }
            _ => {
                let run = SegmentRun {
                    last: number,
                    term,
                    first_written: written,
                    last_written: written,
                };
                self.runs.insert((timeline, number), run);
            }
        }
    }

    /// Returns all runs and partial segments in WAL order.
    fn ranges(&self) -> Vec<SegmentRange> {
        let complete = self.runs.iter().map(|((_, first), run)| SegmentRange {
            first: *first,
            last: run.last,
            partial_len: None,
            first_written: run.first_written,
            last_written: run.last_written,
        });
        let partial = self
            .partials
            .iter()
            .map(|((_, number), partial)| SegmentRange {
                first: *number,
                last: *number,
                partial_len: Some(partial.len),
                first_written: partial.written,
                last_written: partial.written,
            });
        let mut ranges: Vec<SegmentRange> = complete.chain(partial).collect();
        ranges.sort_by_key(|range| range.first);
        ranges
    }

    /// Returns the end LSN of `range` and the time at which its last segment was written.
    fn range_end(&self, range: &SegmentRange) -> (Lsn, Timestamp) {
        let len = range.partial_len.unwrap_or(self.segment_bytes);
        (range.last * self.segment_bytes + len, range.last_written)
    }

    /// Returns the end LSN of the archived WAL and the time at which it was written, or `None` if
    /// nothing is archived.
    #[must_use]
    pub fn end(&self) -> Option<(Lsn, Timestamp)> {
        self.ranges()
            .iter()
            .map(|range| self.range_end(range))
            .max()
    }

    /// Returns the LSN from which archiving must resume. Segments are uploaded concurrently, so an
    /// archiver that crashed may have left a gap near the end.
    #[must_use]
    pub fn resume_lsn(&self) -> Option<Lsn> {
        let (end, _) = self.end()?;
        let first = self.ranges().first()?.first;
        let window_start = end.saturating_sub(MAX_SEGMENTS_IN_FLIGHT * self.segment_bytes);
        let gap = self.first_gap(window_start.max(first * self.segment_bytes));
        Some(gap.map_or(end, |(from, _)| from))
    }

    /// Returns the newest timeline and the term in which its last segment was archived.
    #[must_use]
    pub fn latest_timeline_and_term(&self) -> Option<(u32, u64)> {
        let complete = self.runs.iter();
        let complete = complete.map(|((timeline, _), s)| (*timeline, s.last, s.term));
        let partial = self.partials.iter();
        let partial = partial.map(|((timeline, number), b)| (*timeline, *number, b.term));
        let (timeline, _, term) = complete.chain(partial).max()?;
        Some((timeline, term))
    }

    /// Returns the start and end LSN of the first gap at or after `from`.
    #[must_use]
    pub fn first_gap(&self, from: Lsn) -> Option<(Lsn, Lsn)> {
        let bytes = self.segment_bytes.max(1);
        let mut next = from / bytes;
        for range in self.ranges() {
            if range.last < next {
                continue;
            }
            if range.first > next {
                return Some((next * bytes, range.first * bytes));
            }
            // A partial segment that is followed by another segment is a gap, unless another
            // timeline has the complete segment.
            if range.partial_len.is_none() {
                next = range.last + 1;
            }
        }
        let end = self.end().map_or(0, |(end, _)| end);
        (end / bytes > next).then(|| (next * bytes, (end / bytes) * bytes))
    }

    /// Returns the LSN up to which the WAL is contiguous from `from`, and the time at which its
    /// last part was written. Returns `None` if `from` itself is not archived.
    #[must_use]
    pub fn contiguous_end(&self, from: Lsn) -> Option<(Lsn, Timestamp)> {
        let Some((gap, _)) = self.first_gap(from) else {
            return self.end().filter(|(end, _)| *end > from);
        };
        let last = (gap / self.segment_bytes.max(1)).checked_sub(1)?;
        let ranges = self.ranges().into_iter();
        let containing = ranges.filter(|range| range.first <= last && last <= range.last);
        let written = containing.map(|range| range.last_written).max()?;
        (gap > from).then_some((gap, written))
    }

    /// Returns the write time of the oldest object that is needed to replay from `from`.
    #[must_use]
    pub fn oldest_write_time(&self, from: Lsn) -> Option<Timestamp> {
        let first = from / self.segment_bytes.max(1);
        let ranges = self.ranges().into_iter();
        let needed = ranges.filter(|range| range.last >= first);
        needed.map(|range| range.first_written).min()
    }

    /// Returns whether [`WalSummary::is_obsolete`] may be true for any object.
    #[must_use]
    pub fn has_obsolete(&self, cutoff: Lsn) -> bool {
        let first = self.ranges().first().map(|range| range.first);
        self.has_superseded || first.is_some_and(|first| (first + 1) * self.segment_bytes <= cutoff)
    }

    /// Returns whether an object is a segment that lies entirely before `cutoff`, or one that
    /// another object supersedes.
    #[must_use]
    pub fn is_obsolete(&self, object: &BucketObject, cutoff: Lsn) -> bool {
        let Some((parsed, segment_id)) = self.parse_segment(object) else {
            return false;
        };
        let partial = self.partials.get(&segment_id);
        let (timeline, number) = segment_id;
        let best = match self.find_run(timeline, number) {
            Some((_, run)) => Some(rank(None, run.term)),
            None => partial.map(|partial| rank(Some(partial.len), partial.term)),
        };
        // The object may be newer than this summary, because archiving continues during pruning.
        let superseded = best.is_some_and(|best| best > rank(parsed.partial_len, parsed.term));
        (number + 1) * self.segment_bytes <= cutoff || superseded
    }
}

/// Compares days in UTC, like the daily encryption keys.
fn is_same_day(a: Timestamp, b: Timestamp) -> bool {
    let day = |at: Timestamp| at.as_second().div_euclid(86_400);
    day(a) == day(b)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal_index::WalIndex;
    use crate::wal_index::tests::{SEGMENT_BYTES, wal_object};
    use proptest::prelude::*;

    proptest! {
        /// The summary agrees with the full index for any combination of terms, timelines and
        /// segments.
        #[test]
        fn summary_matches_full_index(
            segments in proptest::collection::btree_set((1u64..4, 1u32..3, 0u64..12, proptest::option::of(1u64..3)), 0..40),
            from in 0u64..14,
        ) {
            let objects: Vec<BucketObject> = segments.into_iter().map(|(term, timeline, number, upto)| wal_object(term, timeline, number, upto)).collect();
            let (index, summary) = (WalIndex::new(&objects, SEGMENT_BYTES), WalSummary::from_objects(&objects, SEGMENT_BYTES));
            let from = from * SEGMENT_BYTES;
            prop_assert_eq!(summary.end(), index.end());
            for file in objects.iter().map(|object| WalObject::parse(&object.name).unwrap().file) {
                prop_assert_eq!(summary.find(&file), index.find(&file).cloned());
            }
            prop_assert_eq!(summary.first_gap(from), index.first_gap(from));
            prop_assert_eq!(summary.resume_lsn(), index.resume_lsn());
            prop_assert_eq!(summary.latest_timeline_and_term(), index.latest_timeline().zip(index.last_term()));
            let obsolete: Vec<&BucketObject> = objects.iter().filter(|object| summary.is_obsolete(object, from)).collect();
            prop_assert_eq!(&obsolete, &index.obsolete_objects(&objects, from).collect::<Vec<_>>());
            prop_assert!(obsolete.is_empty() || summary.has_obsolete(from));
        }
    }

    /// Pruning works from a listing that may be an hour old.
    #[test]
    fn objects_newer_than_listing_are_not_obsolete() {
        let listed = [wal_object(1, 1, 5, None), wal_object(1, 1, 6, Some(9))];
        let (index, summary) = (
            WalIndex::new(&listed, SEGMENT_BYTES),
            WalSummary::from_objects(&listed, SEGMENT_BYTES),
        );
        let newer = [
            wal_object(1, 1, 6, Some(10)),
            wal_object(1, 1, 6, None),
            wal_object(2, 1, 5, None),
        ];
        for object in &newer {
            assert!(
                !summary.is_obsolete(object, 5 * SEGMENT_BYTES),
                "{object:?}"
            );
        }
        assert_eq!(index.obsolete_objects(&newer, 5 * SEGMENT_BYTES).count(), 0);
        assert!(summary.is_obsolete(&wal_object(1, 1, 6, Some(8)), 5 * SEGMENT_BYTES));
    }

    #[test]
    fn consecutive_segments_collapse_into_one_run() {
        let mut summary = WalSummary::new(SEGMENT_BYTES);
        for number in 1..=100_000 {
            let mut wal_segment = wal_object(1, 1, number, None);
            wal_segment.last_modified = Timestamp::UNIX_EPOCH;
            summary.add(&wal_segment);
        }
        assert_eq!(summary.runs.len(), 1);
        assert_eq!(summary.end().unwrap().0, 100_001 * SEGMENT_BYTES);
    }

    #[test]
    fn contiguous_end_stops_at_first_gap() {
        let objects = [1, 2, 3, 5, 6].map(|number| wal_object(1, 1, number, None));
        let summary = WalSummary::from_objects(&objects, SEGMENT_BYTES);
        let end_from = |number| summary.contiguous_end(number * SEGMENT_BYTES + 1);
        assert_eq!(
            end_from(1),
            Some((4 * SEGMENT_BYTES, objects[2].last_modified))
        );
        assert_eq!(
            end_from(5),
            Some((7 * SEGMENT_BYTES, objects[4].last_modified))
        );
        assert_eq!((end_from(4), end_from(8)), (None, None));
        assert_eq!(
            summary.oldest_write_time(5 * SEGMENT_BYTES),
            Some(objects[3].last_modified)
        );
    }
}
