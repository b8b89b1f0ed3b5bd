//! Summarizes which WAL segments a backup lineage has archived.
//!
//! [`WalIndex`](crate::wal_index::WalIndex) tracks every segment, as a restore requires. This
//! module stores only runs of consecutive segments, so a listing can be consumed page by page and
//! months of WAL need little memory. Both types give the same results.

use std::collections::BTreeMap;

use jiff::Timestamp;

use crate::bucket::BucketObject;
use crate::layout::{LogObject, Lsn, segment};
use crate::log::{ON_THEIR_WAY, rank};

/// The archived WAL of one lineage, stored as runs of consecutive segments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    segment_bytes: u64,
    /// Runs of complete segments, keyed by timeline and first segment number.
    whole: BTreeMap<(u32, u64), Stretch>,
    /// Partial segments for which no complete segment was archived, keyed by timeline and segment
    /// number.
    begun: BTreeMap<(u32, u64), Begun>,
    /// Whether any object has been superseded by another.
    doubled: bool,
}

/// Consecutive complete segments that were archived in one term and on one day, and therefore share
/// an encryption key.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Stretch {
    last: u64,
    term: u64,
    first_written: Timestamp,
    last_written: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Begun {
    upto: u64,
    term: u64,
    written: Timestamp,
}

/// Consecutive segments of one timeline: a run or a single partial segment.
struct Part {
    first: u64,
    last: u64,
    /// Archived bytes of the last segment, or `None` if it is complete.
    upto: Option<u64>,
    first_written: Timestamp,
    last_written: Timestamp,
}

impl Extent {
    /// Creates an empty summary for WAL segments of `segment_bytes` each.
    #[must_use]
    pub fn new(segment_bytes: u64) -> Self {
        Self {
            segment_bytes: segment_bytes.max(1),
            ..Self::default()
        }
    }

    #[must_use]
    pub fn of(objects: &[BucketObject], segment_bytes: u64) -> Self {
        let mut extent = Self::new(segment_bytes);
        for object in objects {
            extent.add(object);
        }
        extent
    }

    /// Returns the parsed name, timeline and segment number of an object, or `None` if it is not a
    /// WAL segment.
    fn file(&self, object: &BucketObject) -> Option<(LogObject, (u32, u64))> {
        let parsed = LogObject::parse(&object.name)?;
        let file = segment(&parsed.file, self.segment_bytes)?;
        Some((parsed, file))
    }

    /// Adds an object to the summary. Objects other than WAL segments are ignored.
    pub fn add(&mut self, object: &BucketObject) {
        let Some((parsed, file)) = self.file(object) else {
            return;
        };
        let Some(upto) = parsed.upto else {
            self.doubled |= self.begun.remove(&file).is_some();
            self.add_whole(file, parsed.term, object.written);
            return;
        };
        let known = self.begun.get(&file);
        self.doubled |= known.is_some() || self.stretch(file).is_some();
        let more = known.is_none_or(|known| (upto, parsed.term) > (known.upto, known.term));
        if more && self.stretch(file).is_none() {
            let begun = Begun {
                upto,
                term: parsed.term,
                written: object.written,
            };
            self.begun.insert(file, begun);
        }
    }

    /// Returns the first segment number and the run that contain the given segment.
    fn stretch(&self, (timeline, number): (u32, u64)) -> Option<(u64, &Stretch)> {
        let before = self.whole.range((timeline, 0)..=(timeline, number));
        let ((_, first), stretch) = before.last()?;
        (number <= stretch.last).then_some((*first, stretch))
    }

    fn add_whole(&mut self, (timeline, number): (u32, u64), term: u64, written: Timestamp) {
        let known = self.stretch((timeline, number));
        if let Some((first, known)) = known.map(|(first, known)| (first, known.clone())) {
            self.doubled = true;
            if known.term >= term {
                return;
            }
            // A later term archived the segment again, and its object supersedes the earlier one.
            self.whole.remove(&(timeline, first));
            if first < number {
                let before = Stretch {
                    last: number - 1,
                    ..known
                };
                self.whole.insert((timeline, first), before);
            }
            if number < known.last {
                self.whole.insert((timeline, number + 1), known);
            }
        }
        let before = number.checked_sub(1).and_then(|before| {
            let (first, _) = self.stretch((timeline, before))?;
            self.whole.get_mut(&(timeline, first))
        });
        match before {
            Some(before) if before.term == term && same_day(before.last_written, written) => {
                before.last = number;
                before.first_written = before.first_written.min(written);
                before.last_written = before.last_written.max(written);
            }
            _ => {
                let new = Stretch {
                    last: number,
                    term,
                    first_written: written,
                    last_written: written,
                };
                self.whole.insert((timeline, number), new);
            }
        }
    }

    /// Returns all runs and partial segments in WAL order.
    fn parts(&self) -> Vec<Part> {
        let whole = self.whole.iter().map(|((_, first), stretch)| Part {
            first: *first,
            last: stretch.last,
            upto: None,
            first_written: stretch.first_written,
            last_written: stretch.last_written,
        });
        let begun = self.begun.iter().map(|((_, number), begun)| Part {
            first: *number,
            last: *number,
            upto: Some(begun.upto),
            first_written: begun.written,
            last_written: begun.written,
        });
        let mut all: Vec<Part> = whole.chain(begun).collect();
        all.sort_by_key(|part| part.first);
        all
    }

    fn end_of(&self, part: &Part) -> (Lsn, Timestamp) {
        let upto = part.upto.unwrap_or(self.segment_bytes);
        (part.last * self.segment_bytes + upto, part.last_written)
    }

    /// Returns the end LSN of the archived WAL and the time at which it was written, or `None` if
    /// nothing is archived.
    #[must_use]
    pub fn end(&self) -> Option<(Lsn, Timestamp)> {
        self.parts().iter().map(|part| self.end_of(part)).max()
    }

    /// Returns the LSN from which archiving must resume. Segments are uploaded concurrently, so an
    /// archiver that crashed may have left a gap near the end.
    #[must_use]
    pub fn goes_on_at(&self) -> Option<Lsn> {
        let (end, _) = self.end()?;
        let first = self.parts().first()?.first;
        let certain = end.saturating_sub(ON_THEIR_WAY * self.segment_bytes);
        let gap = self.gap(certain.max(first * self.segment_bytes));
        Some(gap.map_or(end, |(from, _)| from))
    }

    /// Returns the newest timeline and the term in which its last segment was archived.
    #[must_use]
    pub fn newest(&self) -> Option<(u32, u64)> {
        let whole = self.whole.iter();
        let whole = whole.map(|((timeline, _), s)| (*timeline, s.last, s.term));
        let begun = self.begun.iter();
        let begun = begun.map(|((timeline, number), b)| (*timeline, *number, b.term));
        let (timeline, _, term) = whole.chain(begun).max()?;
        Some((timeline, term))
    }

    /// Returns the start and end LSN of the first gap at or after `from`.
    #[must_use]
    pub fn gap(&self, from: Lsn) -> Option<(Lsn, Lsn)> {
        let bytes = self.segment_bytes.max(1);
        let mut next = from / bytes;
        for part in self.parts() {
            if part.last < next {
                continue;
            }
            if part.first > next {
                return Some((next * bytes, part.first * bytes));
            }
            // A partial segment that is followed by another segment is a gap, unless another
            // timeline has the complete segment.
            if part.upto.is_none() {
                next = part.last + 1;
            }
        }
        let end = self.end().map_or(0, |(end, _)| end);
        (end / bytes > next).then(|| (next * bytes, (end / bytes) * bytes))
    }

    /// Returns the LSN up to which the WAL is contiguous from `from`, and the time at which its
    /// last part was written. Returns `None` if `from` itself is not archived.
    #[must_use]
    pub fn reach(&self, from: Lsn) -> Option<(Lsn, Timestamp)> {
        let Some((gap, _)) = self.gap(from) else {
            return self.end().filter(|(end, _)| *end > from);
        };
        let last = (gap / self.segment_bytes.max(1)).checked_sub(1)?;
        let parts = self.parts().into_iter();
        let has = parts.filter(|part| part.first <= last && last <= part.last);
        let written = has.map(|part| part.last_written).max()?;
        (gap > from).then_some((gap, written))
    }

    /// Returns the write time of the oldest object that is needed to replay from `from`.
    #[must_use]
    pub fn oldest(&self, from: Lsn) -> Option<Timestamp> {
        let first = from / self.segment_bytes.max(1);
        let parts = self.parts().into_iter();
        let needed = parts.filter(|part| part.last >= first);
        needed.map(|part| part.first_written).min()
    }

    /// Returns whether [`WalSummary::is_obsolete`] may be true for any object.
    #[must_use]
    pub fn has_done_with(&self, upto: Lsn) -> bool {
        let first = self.parts().first().map(|part| part.first);
        self.doubled || first.is_some_and(|first| (first + 1) * self.segment_bytes <= upto)
    }

    /// Returns whether an object is a segment that lies entirely before `cutoff`, or one that
    /// another object supersedes.
    #[must_use]
    pub fn is_done_with(&self, object: &BucketObject, upto: Lsn) -> bool {
        let Some((parsed, file)) = self.file(object) else {
            return false;
        };
        let begun = self.begun.get(&file);
        let best = match self.stretch(file) {
            Some((_, stretch)) => Some(rank(None, stretch.term)),
            None => begun.map(|begun| rank(Some(begun.upto), begun.term)),
        };
        // The object may be newer than this summary, because archiving continues during pruning.
        let replaced = best.is_some_and(|best| best > rank(parsed.upto, parsed.term));
        (file.1 + 1) * self.segment_bytes <= upto || replaced
    }
}

/// Compares days in UTC, like the daily encryption keys.
fn same_day(one: Timestamp, other: Timestamp) -> bool {
    let day = |at: Timestamp| at.as_second().div_euclid(86_400);
    day(one) == day(other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Log;
    use crate::log::tests::{BYTES, object};
    use proptest::prelude::*;

    proptest! {
        /// The summary agrees with the full index for any combination of terms, timelines and
        /// segments.
        #[test]
        fn it_says_the_same_as_the_whole_log(
            some in proptest::collection::btree_set((1u64..4, 1u32..3, 0u64..12, proptest::option::of(1u64..3)), 0..40),
            from in 0u64..14,
        ) {
            let objects: Vec<BucketObject> = some.into_iter().map(|(term, timeline, number, upto)| object(term, timeline, number, upto)).collect();
            let (log, extent) = (Log::new(&objects, BYTES), Extent::of(&objects, BYTES));
            let from = from * BYTES;
            prop_assert_eq!(extent.end(), log.end());
            prop_assert_eq!(extent.gap(from), log.gap(from));
            prop_assert_eq!(extent.goes_on_at(), log.goes_on_at());
            prop_assert_eq!(extent.newest(), log.timeline().zip(log.last_term()));
            let done: Vec<&BucketObject> = objects.iter().filter(|object| extent.is_done_with(object, from)).collect();
            prop_assert_eq!(&done, &log.done_with(&objects, from).collect::<Vec<_>>());
            prop_assert!(done.is_empty() || extent.has_done_with(from));
        }
    }

    /// Pruning works from a listing that may be an hour old.
    #[test]
    fn what_was_sent_since_has_taken_nobodys_place() {
        let known = [object(1, 1, 5, None), object(1, 1, 6, Some(9))];
        let (log, extent) = (Log::new(&known, BYTES), Extent::of(&known, BYTES));
        let since = [
            object(1, 1, 6, Some(10)),
            object(1, 1, 6, None),
            object(2, 1, 5, None),
        ];
        for object in &since {
            assert!(!extent.is_done_with(object, 5 * BYTES), "{object:?}");
        }
        assert_eq!(log.done_with(&since, 5 * BYTES).count(), 0);
        assert!(extent.is_done_with(&object(1, 1, 6, Some(8)), 5 * BYTES));
    }

    #[test]
    fn a_long_log_takes_no_more_room_than_a_short_one() {
        let mut extent = Extent::new(BYTES);
        for number in 1..=100_000 {
            let mut one = object(1, 1, number, None);
            one.written = Timestamp::UNIX_EPOCH;
            extent.add(&one);
        }
        assert_eq!(extent.whole.len(), 1);
        assert_eq!(extent.end().unwrap().0, 100_001 * BYTES);
    }

    #[test]
    fn the_log_reaches_up_to_its_first_gap() {
        let objects = [1, 2, 3, 5, 6].map(|number| object(1, 1, number, None));
        let extent = Extent::of(&objects, BYTES);
        let reach = |number| extent.reach(number * BYTES + 1);
        assert_eq!(reach(1), Some((4 * BYTES, objects[2].written)));
        assert_eq!(reach(5), Some((7 * BYTES, objects[4].written)));
        assert_eq!((reach(4), reach(8)), (None, None));
        assert_eq!(extent.oldest(5 * BYTES), Some(objects[3].written));
    }
}
