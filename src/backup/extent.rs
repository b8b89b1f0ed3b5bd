//! How far the log of a line reaches, however long it is.
//!
//! [`Log`](crate::log::Log) knows each file, as a restore must. This keeps only where files that follow each other begin and end, so that
//! a list can be read page by page, and a log of months takes no more memory than one of minutes. Both say the same. Pure.

use std::collections::BTreeMap;

use jiff::Timestamp;

use crate::bucket::BucketObject;
use crate::layout::{LogObject, Lsn, segment};
use crate::log::{ON_THEIR_WAY, rank};

/// What a line has of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    segment_bytes: u64,
    /// Whole files that follow each other, by timeline and the first one's number.
    whole: BTreeMap<(u32, u64), Stretch>,
    /// Begun files of which nobody has sent the whole, by timeline and number.
    begun: BTreeMap<(u32, u64), Begun>,
    /// There are objects that others have taken the place of.
    doubled: bool,
}

/// Whole files that one term has written on one day: the key of that day opens them all.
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

/// Files of one timeline that follow each other.
struct Part {
    first: u64,
    last: u64,
    /// Up to where the last one is written; none: it is whole.
    upto: Option<u64>,
    first_written: Timestamp,
    last_written: Timestamp,
}

impl Extent {
    /// Of a log whose files are as large.
    #[must_use]
    pub fn new(segment_bytes: u64) -> Self {
        Self {
            segment_bytes: segment_bytes.max(1),
            ..Self::default()
        }
    }

    /// Of these objects.
    #[must_use]
    pub fn of(objects: &[BucketObject], segment_bytes: u64) -> Self {
        let mut extent = Self::new(segment_bytes);
        for object in objects {
            extent.add(object);
        }
        extent
    }

    /// Which file of the log an object is; none: another thing.
    fn file(&self, object: &BucketObject) -> Option<(LogObject, (u32, u64))> {
        let parsed = LogObject::parse(&object.name)?;
        let file = segment(&parsed.file, self.segment_bytes)?;
        Some((parsed, file))
    }

    /// Takes up one more. Others than files of the log are nobody's business here.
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

    /// The stretch that has a file, and its first number.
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
            // A later term has sent it again: its object counts from now on.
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

    /// All there is, in the order of the log.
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

    /// Up to where the log is there, and when that was written; none: there is nothing.
    #[must_use]
    pub fn end(&self) -> Option<(Lsn, Timestamp)> {
        self.parts().iter().map(|part| self.end_of(part)).max()
    }

    /// From where on it has to be sent: several files are on their way at once, and a sender that dies may leave one out.
    #[must_use]
    pub fn goes_on_at(&self) -> Option<Lsn> {
        let (end, _) = self.end()?;
        let first = self.parts().first()?.first;
        let certain = end.saturating_sub(ON_THEIR_WAY * self.segment_bytes);
        let gap = self.gap(certain.max(first * self.segment_bytes));
        Some(gap.map_or(end, |(from, _)| from))
    }

    /// The newest timeline that it has, and in which term the end of that was written.
    #[must_use]
    pub fn newest(&self) -> Option<(u32, u64)> {
        let whole = self.whole.iter();
        let whole = whole.map(|((timeline, _), s)| (*timeline, s.last, s.term));
        let begun = self.begun.iter();
        let begun = begun.map(|((timeline, number), b)| (*timeline, *number, b.term));
        let (timeline, _, term) = whole.chain(begun).max()?;
        Some((timeline, term))
    }

    /// Where the first gap begins behind `from`, and where the log goes on; none: there is none.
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
            // A begun one that another file follows is a gap, unless another timeline has all of it.
            if part.upto.is_none() {
                next = part.last + 1;
            }
        }
        let end = self.end().map_or(0, |(end, _)| end);
        (end / bytes > next).then(|| (next * bytes, (end / bytes) * bytes))
    }

    /// Up to where the log is whole from there on, and when the last of that was written; none: it lacks that very place.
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

    /// When the oldest was written of what is needed from there on.
    #[must_use]
    pub fn oldest(&self, from: Lsn) -> Option<Timestamp> {
        let first = from / self.segment_bytes.max(1);
        let parts = self.parts().into_iter();
        let needed = parts.filter(|part| part.last >= first);
        needed.map(|part| part.first_written).min()
    }

    /// Whether there is anything of which [`Extent::is_done_with`] is true.
    #[must_use]
    pub fn has_done_with(&self, upto: Lsn) -> bool {
        let first = self.parts().first().map(|part| part.first);
        self.doubled || first.is_some_and(|first| (first + 1) * self.segment_bytes <= upto)
    }

    /// Whether an object is a file that lies wholly before `upto`, or one that another has taken the place of.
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
        // It may be newer than what is known here: the log goes on while somebody tidies.
        let replaced = best.is_some_and(|best| best > rank(parsed.upto, parsed.term));
        (file.1 + 1) * self.segment_bytes <= upto || replaced
    }
}

/// In UTC, as the days of keys are.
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
        /// Whatever terms have sent, what is short says the same as what knows each file.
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

    /// Whoever tidies goes by what was there an hour ago.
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
