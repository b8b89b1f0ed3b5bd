//! Indexes the archived WAL of a backup lineage by segment.
//!
//! The index selects the object to use for a segment that was archived more than once, and finds
//! gaps in the WAL.

use std::collections::BTreeMap;

use jiff::Timestamp;

use crate::bucket::BucketObject;
use crate::layout::{LogObject, Lsn, segment};

/// Upper bound on the number of segments that an archiver uploads concurrently.
pub(crate) const ON_THEIR_WAY: u64 = 8;

/// The archived WAL segments and timeline history files of one lineage.
#[derive(Clone, Debug, Default)]
pub struct Log {
    segment_bytes: u64,
    /// Keyed by segment number and timeline.
    files: BTreeMap<(u64, u32), KeptLogFile>,
    histories: BTreeMap<u32, LogObject>,
}

/// A WAL segment in the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptLogFile {
    /// The object that holds the most of the segment.
    pub object: LogObject,
    /// When that object was written.
    pub written: Timestamp,
}

impl Log {
    /// Builds the index from a listing, ignoring objects other than WAL files.
    #[must_use]
    pub fn new(objects: &[BucketObject], segment_bytes: u64) -> Self {
        let mut log = Self {
            segment_bytes,
            ..Self::default()
        };
        for object in objects {
            let Some(parsed) = LogObject::parse(&object.name) else {
                continue;
            };
            if let Some(timeline) = parsed.file.strip_suffix(".history") {
                if let Ok(timeline) = u32::from_str_radix(timeline, 16) {
                    let known = log.histories.get(&timeline);
                    if known.is_none_or(|known| known.term <= parsed.term) {
                        log.histories.insert(timeline, parsed);
                    }
                }
                continue;
            }
            let Some((timeline, number)) = segment(&parsed.file, segment_bytes) else {
                continue;
            };
            let found = KeptLogFile {
                object: parsed,
                written: object.written,
            };
            let place = log.files.entry((number, timeline)).or_insert(found.clone());
            if found.object.rank() > place.object.rank() {
                *place = found;
            }
        }
        log
    }

    /// Returns the object for a WAL file, given PostgreSQL's name of the file.
    #[must_use]
    pub fn find(&self, file: &str) -> Option<&LogObject> {
        if let Some(timeline) = file.strip_suffix(".history") {
            return self.histories.get(&u32::from_str_radix(timeline, 16).ok()?);
        }
        let (timeline, number) = segment(file, self.segment_bytes)?;
        Some(&self.files.get(&(number, timeline))?.object)
    }

    /// Returns the end LSN of the archived WAL and the time at which it was written, or `None` if
    /// nothing is archived.
    #[must_use]
    pub fn end(&self) -> Option<(Lsn, Timestamp)> {
        let (number, _) = *self.files.last_key_value()?.0;
        let last = self.files.range((number, 0)..);
        let end = |kept: &KeptLogFile| kept.object.upto.unwrap_or(self.segment_bytes);
        last.map(|(_, kept)| (number * self.segment_bytes + end(kept), kept.written))
            .max()
    }

    /// Returns the LSN from which archiving must resume. Segments are uploaded concurrently, so an
    /// archiver that crashed may have left a gap near the end.
    #[must_use]
    pub fn goes_on_at(&self) -> Option<Lsn> {
        let (end, _) = self.end()?;
        let ((first, _), _) = self.files.first_key_value()?;
        let certain = end.saturating_sub(ON_THEIR_WAY * self.segment_bytes);
        let gap = self.gap(certain.max(first * self.segment_bytes));
        Some(gap.map_or(end, |(from, _)| from))
    }

    #[must_use]
    pub fn timeline(&self) -> Option<u32> {
        self.files.keys().map(|(_, timeline)| *timeline).max()
    }

    /// Returns the term in which the last segment of the latest timeline was archived.
    #[must_use]
    pub fn last_term(&self) -> Option<u64> {
        let newest = self.timeline()?;
        let mut last = self.files.iter().rev();
        let last = last.find(|((_, timeline), _)| *timeline == newest);
        last.map(|(_, kept)| kept.object.term)
    }

    /// Returns the write time of the oldest segment.
    #[must_use]
    pub fn begun_at(&self) -> Option<Timestamp> {
        self.files.values().map(|kept| kept.written).min()
    }

    /// Returns the write time of the last segment before the one that contains `lsn`.
    #[must_use]
    pub fn written_before(&self, at: Lsn) -> Option<Timestamp> {
        let number = at.checked_div(self.segment_bytes)?;
        let last = self.files.range(..(number, 0)).next_back();
        last.map(|(_, kept)| kept.written)
    }

    /// Returns the start and end LSN of the first gap at or after `from`.
    #[must_use]
    pub fn gap(&self, from: Lsn) -> Option<(Lsn, Lsn)> {
        let bytes = self.segment_bytes.max(1);
        let mut next = from / bytes;
        for (number, _) in self.files.range((next, 0)..).map(|(key, _)| *key) {
            if number > next {
                return Some((next * bytes, number * bytes));
            }
            // A partial segment that is followed by another segment is a gap, unless another
            // timeline has the complete segment.
            let whole = self
                .files
                .range((number, 0)..=(number, u32::MAX))
                .any(|(_, kept)| kept.object.upto.is_none());
            next = if whole { number + 1 } else { number };
        }
        let end = self.end().map_or(0, |(end, _)| end);
        (end / bytes > next).then(|| (next * bytes, (end / bytes) * bytes))
    }

    /// Returns the segments that lie entirely before `cutoff`, and the objects that other objects
    /// supersede.
    pub fn done_with<'o>(
        &'o self,
        objects: &'o [BucketObject],
        upto: Lsn,
    ) -> impl Iterator<Item = &'o BucketObject> {
        let bytes = self.segment_bytes;
        objects.iter().filter(move |object| {
            let Some(parsed) = LogObject::parse(&object.name) else {
                return false;
            };
            let Some((timeline, number)) = segment(&parsed.file, bytes) else {
                return false;
            };
            let best = self.files.get(&(number, timeline));
            (number + 1) * bytes <= upto
                || best.is_some_and(|best| best.object.rank() > parsed.rank())
        })
    }
}

/// Orders the objects of one segment: the longer object ranks higher, and the later term breaks
/// ties.
pub(crate) fn rank(upto: Option<u64>, term: u64) -> (u64, u64) {
    (upto.unwrap_or(u64::MAX), term)
}

impl LogObject {
    fn rank(&self) -> (u64, u64) {
        rank(self.upto, self.term)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::layout::segment_name;

    pub const BYTES: u64 = 4 << 20;

    /// Returns a WAL object whose write time grows with its segment number, at a few segments per
    /// day.
    pub fn object(term: u64, timeline: u32, number: u64, upto: Option<u64>) -> BucketObject {
        let file = segment_name(timeline, number, BYTES);
        BucketObject {
            name: LogObject { term, file, upto }.name(),
            bytes: 1,
            written: Timestamp::from_second(i64::try_from(number).unwrap() * 20_000).unwrap(),
        }
    }

    #[test]
    fn the_fullest_of_several_objects_counts() {
        let objects = [
            object(1, 1, 5, None),
            object(1, 1, 6, Some(100)),
            object(1, 1, 6, Some(300)),
            object(2, 2, 6, Some(400)),
        ];
        let log = Log::new(&objects, BYTES);
        assert_eq!(log.end().unwrap().0, 6 * BYTES + 400);
        assert_eq!((log.timeline(), log.last_term()), (Some(2), Some(2)));
        assert_eq!(log.begun_at(), Some(objects[0].written));
        let found = |timeline| log.find(&segment_name(timeline, 6, BYTES)).unwrap().upto;
        assert_eq!((found(1), found(2)), (Some(300), Some(400)));
        assert_eq!(log.find(&segment_name(3, 6, BYTES)), None);
        assert_eq!(log.gap(5 * BYTES), None);
        let gone: Vec<_> = log.done_with(&objects, 6 * BYTES).collect();
        assert_eq!(gone, [&objects[0], &objects[1]]);
    }

    #[test]
    fn a_file_that_is_missing_or_half_there_is_a_gap() {
        let log = |objects: &[BucketObject]| Log::new(objects, BYTES);
        let missing = log(&[object(1, 1, 5, None), object(1, 1, 7, Some(1))]);
        assert_eq!(missing.gap(5 * BYTES), Some((6 * BYTES, 7 * BYTES)));
        assert_eq!(missing.gap(7 * BYTES), None);
        let last = missing.written_before(6 * BYTES);
        assert_eq!(last, Some(object(1, 1, 5, None).written));
        let half = log(&[object(1, 1, 5, Some(9)), object(2, 2, 6, None)]);
        assert_eq!(half.gap(5 * BYTES), Some((5 * BYTES, 6 * BYTES)));
        // The next timeline has the complete segment, including the part from the previous
        // timeline.
        let followed = log(&[
            object(1, 1, 5, Some(9)),
            object(2, 2, 5, None),
            object(2, 2, 6, Some(3)),
        ]);
        assert_eq!(followed.gap(5 * BYTES), None);
        assert_eq!(followed.goes_on_at(), Some(6 * BYTES + 3));
        assert_eq!(missing.goes_on_at(), Some(6 * BYTES));
        let mut objects = vec![object(1, 1, 5, None)];
        objects.extend((7..=7 + ON_THEIR_WAY).map(|number| object(1, 1, number, None)));
        let lost_long_ago = log(&objects);
        assert_eq!(
            lost_long_ago.goes_on_at(),
            lost_long_ago.end().map(|(end, _)| end)
        );
        // The first segment that a backup needs is missing.
        assert_eq!(followed.gap(4 * BYTES), Some((4 * BYTES, 5 * BYTES)));
    }
}
