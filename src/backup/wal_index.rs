//! The reference model for the tests of `wal_summary`: an index with one entry for each segment.

use std::collections::BTreeMap;

use domicile_failover::Lsn;
use jiff::Timestamp;

use crate::bucket::BucketObject;
use crate::layout::{WalObject, parse_segment_name};

use crate::wal_summary::{MAX_SEGMENTS_IN_FLIGHT, rank};

/// The archived WAL segments and timeline history files of one lineage.
#[derive(Clone, Debug, Default)]
pub struct WalIndex {
    segment_bytes: u64,
    /// Keyed by segment number and timeline.
    segments: BTreeMap<(u64, u32), ArchivedSegment>,
    /// Timeline history files, keyed by timeline.
    histories: BTreeMap<u32, WalObject>,
}

/// A WAL segment in the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivedSegment {
    /// The object that holds the most of the segment.
    pub object: WalObject,
    /// When that object was written.
    pub written: Timestamp,
}

impl WalIndex {
    /// Builds the index from a listing, ignoring objects other than WAL files.
    #[must_use]
    pub fn new(objects: &[BucketObject], segment_bytes: u64) -> Self {
        let mut index = Self {
            segment_bytes,
            ..Self::default()
        };
        for object in objects {
            let Some(parsed) = WalObject::parse(&object.name) else {
                continue;
            };
            if let Some(timeline) = parsed.file.strip_suffix(".history") {
                if let Ok(timeline) = u32::from_str_radix(timeline, 16) {
                    let existing = index.histories.get(&timeline);
                    if existing.is_none_or(|existing| existing.term <= parsed.term) {
                        index.histories.insert(timeline, parsed);
                    }
                }
                continue;
            }
            let Some((timeline, number)) = parse_segment_name(&parsed.file, segment_bytes) else {
                continue;
            };
            let candidate = ArchivedSegment {
                object: parsed,
                written: object.last_modified,
            };
            let best = index
                .segments
                .entry((number, timeline))
                .or_insert(candidate.clone());
            if candidate.object.rank() > best.object.rank() {
                *best = candidate;
            }
        }
        index
    }

    /// Returns the object for a WAL file, given PostgreSQL's name of the file.
    #[must_use]
    pub fn find(&self, file: &str) -> Option<&WalObject> {
        if let Some(timeline) = file.strip_suffix(".history") {
            return self.histories.get(&u32::from_str_radix(timeline, 16).ok()?);
        }
        let (timeline, number) = parse_segment_name(file, self.segment_bytes)?;
        Some(&self.segments.get(&(number, timeline))?.object)
    }

    /// Returns the end LSN of the archived WAL and the time at which it was written, or `None` if
    /// nothing is archived.
    #[must_use]
    pub fn end(&self) -> Option<(Lsn, Timestamp)> {
        let (number, _) = *self.segments.last_key_value()?.0;
        let last = self.segments.range((number, 0)..);
        let archived_len =
            |archived: &ArchivedSegment| archived.object.partial_len.unwrap_or(self.segment_bytes);
        last.map(|(_, archived)| {
            (
                number * self.segment_bytes + archived_len(archived),
                archived.written,
            )
        })
        .max()
    }

    /// Returns the LSN from which archiving must resume. Segments are uploaded concurrently, so an
    /// archiver that crashed may have left a gap near the end.
    #[must_use]
    pub fn resume_lsn(&self) -> Option<Lsn> {
        let (end, _) = self.end()?;
        let ((first, _), _) = self.segments.first_key_value()?;
        let window_start = end.saturating_sub(MAX_SEGMENTS_IN_FLIGHT * self.segment_bytes);
        let gap = self.first_gap(window_start.max(first * self.segment_bytes));
        Some(gap.map_or(end, |(from, _)| from))
    }

    #[must_use]
    pub fn latest_timeline(&self) -> Option<u32> {
        self.segments.keys().map(|(_, timeline)| *timeline).max()
    }

    /// Returns the term in which the last segment of the latest timeline was archived.
    #[must_use]
    pub fn last_term(&self) -> Option<u64> {
        let newest = self.latest_timeline()?;
        let mut last = self.segments.iter().rev();
        let last = last.find(|((_, timeline), _)| *timeline == newest);
        last.map(|(_, archived)| archived.object.term)
    }

    /// Returns the write time of the oldest segment.
    #[must_use]
    pub fn first_write_time(&self) -> Option<Timestamp> {
        self.segments
            .values()
            .map(|archived| archived.written)
            .min()
    }

    /// Returns the write time of the last segment before the one that contains `lsn`.
    #[must_use]
    pub fn last_write_time_before(&self, lsn: Lsn) -> Option<Timestamp> {
        let number = lsn.checked_div(self.segment_bytes)?;
        let last = self.segments.range(..(number, 0)).next_back();
        last.map(|(_, archived)| archived.written)
    }

    /// Returns the start and end LSN of the first gap at or after `from`.
    #[must_use]
    pub fn first_gap(&self, from: Lsn) -> Option<(Lsn, Lsn)> {
        let bytes = self.segment_bytes.max(1);
        let mut next = from / bytes;
        for (number, _) in self.segments.range((next, 0)..).map(|(key, _)| *key) {
            if number > next {
                return Some((next * bytes, number * bytes));
            }
            // A partial segment that is followed by another segment is a gap, unless another
            // timeline has the complete segment.
            let complete = self
                .segments
                .range((number, 0)..=(number, u32::MAX))
                .any(|(_, archived)| archived.object.partial_len.is_none());
            next = if complete { number + 1 } else { number };
        }
        let end = self.end().map_or(0, |(end, _)| end);
        (end / bytes > next).then(|| (next * bytes, (end / bytes) * bytes))
    }

    /// Returns the segments that lie entirely before `cutoff`, and the objects that other objects
    /// supersede.
    pub fn obsolete_objects<'o>(
        &'o self,
        objects: &'o [BucketObject],
        cutoff: Lsn,
    ) -> impl Iterator<Item = &'o BucketObject> {
        let bytes = self.segment_bytes;
        objects.iter().filter(move |object| {
            let Some(parsed) = WalObject::parse(&object.name) else {
                return false;
            };
            let Some((timeline, number)) = parse_segment_name(&parsed.file, bytes) else {
                return false;
            };
            let best = self.segments.get(&(number, timeline));
            (number + 1) * bytes <= cutoff
                || best.is_some_and(|best| best.object.rank() > parsed.rank())
        })
    }
}

impl WalObject {
    fn rank(&self) -> (u64, u64) {
        rank(self.partial_len, self.term)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::layout::segment_name;

    pub const SEGMENT_BYTES: u64 = 4 << 20;

    /// Returns a WAL object whose write time grows with its segment number, at a few segments per
    /// day.
    pub fn wal_object(
        term: u64,
        timeline: u32,
        number: u64,
        partial_len: Option<u64>,
    ) -> BucketObject {
        let file = segment_name(timeline, number, SEGMENT_BYTES);
        BucketObject {
            name: WalObject {
                term,
                file,
                partial_len,
            }
            .name(),
            bytes: 1,
            last_modified: Timestamp::from_second(i64::try_from(number).unwrap() * 20_000).unwrap(),
        }
    }

    #[test]
    fn longest_object_of_a_segment_wins() {
        let objects = [
            wal_object(1, 1, 5, None),
            wal_object(1, 1, 6, Some(100)),
            wal_object(1, 1, 6, Some(300)),
            wal_object(2, 2, 6, Some(400)),
        ];
        let index = WalIndex::new(&objects, SEGMENT_BYTES);
        assert_eq!(index.end().unwrap().0, 6 * SEGMENT_BYTES + 400);
        assert_eq!(
            (index.latest_timeline(), index.last_term()),
            (Some(2), Some(2))
        );
        assert_eq!(index.first_write_time(), Some(objects[0].last_modified));
        let len_on_timeline = |timeline| {
            index
                .find(&segment_name(timeline, 6, SEGMENT_BYTES))
                .unwrap()
                .partial_len
        };
        assert_eq!(
            (len_on_timeline(1), len_on_timeline(2)),
            (Some(300), Some(400))
        );
        assert_eq!(index.find(&segment_name(3, 6, SEGMENT_BYTES)), None);
        assert_eq!(index.first_gap(5 * SEGMENT_BYTES), None);
        let obsolete: Vec<_> = index
            .obsolete_objects(&objects, 6 * SEGMENT_BYTES)
            .collect();
        assert_eq!(obsolete, [&objects[0], &objects[1]]);
    }

    #[test]
    fn missing_or_partial_segment_is_a_gap() {
        let build_index = |objects: &[BucketObject]| WalIndex::new(objects, SEGMENT_BYTES);
        let missing = build_index(&[wal_object(1, 1, 5, None), wal_object(1, 1, 7, Some(1))]);
        assert_eq!(
            missing.first_gap(5 * SEGMENT_BYTES),
            Some((6 * SEGMENT_BYTES, 7 * SEGMENT_BYTES))
        );
        assert_eq!(missing.first_gap(7 * SEGMENT_BYTES), None);
        let last = missing.last_write_time_before(6 * SEGMENT_BYTES);
        assert_eq!(last, Some(wal_object(1, 1, 5, None).last_modified));
        let partial = build_index(&[wal_object(1, 1, 5, Some(9)), wal_object(2, 2, 6, None)]);
        assert_eq!(
            partial.first_gap(5 * SEGMENT_BYTES),
            Some((5 * SEGMENT_BYTES, 6 * SEGMENT_BYTES))
        );
        // The next timeline has the complete segment, including the part from the previous
        // timeline.
        let followed = build_index(&[
            wal_object(1, 1, 5, Some(9)),
            wal_object(2, 2, 5, None),
            wal_object(2, 2, 6, Some(3)),
        ]);
        assert_eq!(followed.first_gap(5 * SEGMENT_BYTES), None);
        assert_eq!(followed.resume_lsn(), Some(6 * SEGMENT_BYTES + 3));
        assert_eq!(missing.resume_lsn(), Some(6 * SEGMENT_BYTES));
        let mut objects = vec![wal_object(1, 1, 5, None)];
        objects
            .extend((7..=7 + MAX_SEGMENTS_IN_FLIGHT).map(|number| wal_object(1, 1, number, None)));
        let old_gap = build_index(&objects);
        assert_eq!(old_gap.resume_lsn(), old_gap.end().map(|(end, _)| end));
        // The first segment that a backup needs is missing.
        assert_eq!(
            followed.first_gap(4 * SEGMENT_BYTES),
            Some((4 * SEGMENT_BYTES, 5 * SEGMENT_BYTES))
        );
    }
}
