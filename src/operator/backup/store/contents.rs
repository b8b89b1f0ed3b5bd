//! What a store's folder in the bucket amounts to.
//!
//! The folder has a line for each history of the database: the present one, and those that a restore, a new store of the same name or an
//! accepted loss of data has ended. Another cluster may write there, too, by mistake. Owns what can be restored of them, and what may go.
//! Never: lets anything go that somebody else still writes. Pure.

use std::collections::{BTreeMap, BTreeSet};

use domicile_backup::backups::Done;
use domicile_backup::bucket::BucketObject;
use domicile_backup::extent::Extent;
use domicile_backup::layout::{self, DONE, Lsn};
use domicile_backup::retention::{self, BasePieces, Cut, day, days_before};
use jiff::{SignedDuration, Timestamp};

use super::spans::{Span, restorable_spans};

/// The pods of a deleted store of the same name may write for so long, and clocks differ.
const LAST_WORDS: SignedDuration = SignedDuration::from_hours(1);

/// What an object of a store's folder is, by its name alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind<'a> {
    /// A key, sealed for whoever may recover it.
    Key,
    /// It is in this line's folder, where it is called so.
    Line(&'a str, &'a str),
    /// A person's.
    Other,
}

/// Says it.
#[must_use]
pub fn object_kind(name: &str) -> ObjectKind<'_> {
    if layout::key_day(name).is_some() || layout::workflow_key_parts(name).is_some() {
        return ObjectKind::Key;
    }
    let end = name.find('/').map_or(0, |at| at + 1);
    let (folder, rest) = name.split_at(end);
    match layout::line_term(folder, None) {
        Some(_) => ObjectKind::Line(folder, rest),
        None => ObjectKind::Other,
    }
}

/// A line, as far as it was listed: its size doesn't grow with the number of objects.
#[derive(Clone, Debug, Default)]
pub struct LineSeen {
    /// Its folder, with a slash at its end.
    pub folder: String,
    /// Bytes of a file of its log.
    pub segment_bytes: u64,
    /// Its log.
    pub log: Extent,
    /// The name of the last object of the log.
    pub last_of_log: String,
    /// What is there of its base backups.
    pub pieces: BTreeMap<String, BasePieces>,
    /// Its finished base backups.
    pub backups: Vec<Done>,
    /// When the first and the last object was written that goes by its age.
    lists: Option<(Timestamp, Timestamp)>,
    /// When anything was written there last.
    last: Option<Timestamp>,
}

impl LineSeen {
    /// One of which nothing was listed yet.
    #[must_use]
    pub fn new(folder: &str, segment_bytes: u64) -> Self {
        Self {
            folder: folder.to_owned(),
            segment_bytes,
            log: Extent::new(segment_bytes),
            ..Self::default()
        }
    }

    /// Takes up an object, by its name in the line's folder.
    pub fn add(&mut self, object: &BucketObject) {
        let at = object.written;
        self.last = self.last.max(Some(at));
        if object.name.starts_with("wal/") && object.name > self.last_of_log {
            self.last_of_log.clone_from(&object.name);
        }
        self.log.add(object);
        if retention::is_list(&object.name) {
            let (first, last) = self.lists.unwrap_or((at, at));
            self.lists = Some((first.min(at), last.max(at)));
        }
        if let Some((id, name)) = retention::base(&object.name) {
            let new = BasePieces {
                count: 0,
                first: at,
                last: at,
            };
            let known = self.pieces.entry(id.to_owned()).or_insert(new);
            known.count += u64::from(name != DONE);
            known.first = known.first.min(at);
            known.last = known.last.max(at);
        }
    }

    /// Whether all pieces of a base backup are there.
    fn is_whole(&self, done: &Done) -> bool {
        let pieces = self.pieces.get(&done.id);
        pieces.is_some_and(|pieces| pieces.count >= done.pieces)
    }

    /// Whether a base backup lacks a piece, and a later one doesn't.
    fn is_outdone(&self, done: &Done) -> bool {
        let mut others = self.backups.iter();
        !self.is_whole(done) && others.any(|other| other.end > done.end && self.is_whole(other))
    }

    /// The base backups that count. One that lacks a piece doesn't, unless there is nothing better.
    fn counting(&self) -> Vec<Done> {
        let whole = self.backups.iter().filter(|done| self.is_whole(done));
        let whole: Vec<Done> = whole.cloned().collect();
        if whole.is_empty() {
            return self.backups.clone();
        }
        whole
    }

    /// When the oldest object was written that stays. What lies beside the folders isn't sealed, and may be as old as the line.
    fn oldest(&self, cut: &Cut) -> Option<Timestamp> {
        let bases = self
            .pieces
            .iter()
            .filter(|(id, _)| !cut.bases.contains(*id));
        let bases = bases.map(|(_, pieces)| pieces.first).min();
        let lists = self.lists.filter(|(_, last)| *last >= cut.lists);
        let lists = lists.map(|(first, _)| first.max(cut.lists));
        let all = [bases, lists, self.log.oldest(cut.log)];
        all.into_iter().flatten().min()
    }
}

/// With what backups can be opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupKeysSeen {
    /// The days that have a key.
    pub days: BTreeSet<String>,
    /// How their public halves end.
    pub ends: BTreeSet<String>,
    /// When their Secret was made: if it was lost, no key in it opens what is older.
    pub made: Timestamp,
}

impl BackupKeysSeen {
    /// Whether there is the key for a base backup.
    fn open(&self, done: &Done) -> bool {
        if let Some(key) = &done.key {
            return self.ends.contains(key);
        }
        // One that doesn't say by which key. A Secret that a person has brought back has older days than itself.
        let (then, made) = (day(done.begun_at), day(self.made));
        done.begun_at >= self.made || self.days.iter().any(|day| *day <= then && *day < made)
    }
}

/// Up to where the log of the present line was seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogTail {
    /// The line's folder.
    pub folder: String,
    /// Bytes of a file of its log.
    pub segment_bytes: u64,
    /// Its last object.
    pub last: String,
    /// Where it ends.
    pub end: Lsn,
    /// When that was written.
    pub written: Timestamp,
}

/// Base backups of this store that no key opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unreadable {
    /// How many.
    pub count: usize,
    /// When the first was finished.
    pub from: Timestamp,
    /// And the last.
    pub to: Timestamp,
}

/// What may go of a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Goes {
    /// All of it, with these finished base backups.
    All(BTreeSet<String>),
    /// A part.
    Part(Cut, Extent),
}

/// What is asked.
#[derive(Clone, Copy, Debug)]
pub struct Of<'a> {
    /// The store's uid.
    pub uid: &'a str,
    /// When the store was made; none: nobody knows.
    pub made: Option<Timestamp>,
    /// For how many days any moment can be restored.
    pub keep_days: i64,
    /// With what backups are opened.
    pub keys: &'a BackupKeysSeen,
    /// A person doesn't want those any more that no key opens.
    pub forget: bool,
}

/// What it comes to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// Base backups that can be opened, the newest first.
    pub backups: Vec<Done>,
    /// The newest of the present line.
    pub newest: Option<Done>,
    /// From when on any moment can be restored.
    pub earliest: Option<Timestamp>,
    /// All that can be restored, of whichever line, the earliest first.
    pub spans: Vec<Span>,
    /// The end of the log.
    pub tail: Option<LogTail>,
    /// The log has a gap behind the newest backup.
    pub gap: bool,
    /// A newer one than that lacks a piece.
    pub broken: Option<String>,
    /// What no key opens.
    pub unreadable: Option<Unreadable>,
    /// Folders of lines that somebody else writes.
    pub others: Vec<String>,
    /// Nobody else can have written what is in the store's folder.
    pub is_ours_alone: bool,
    /// What may go, by line.
    pub goes: BTreeMap<String, Goes>,
    /// When the oldest backup was begun that stays.
    pub oldest_backup: Option<Timestamp>,
    /// The oldest object that stays; none while no backup is finished: then each key may be needed.
    pub oldest_object: Option<Timestamp>,
}

/// Looks at all lines of a store's folder.
#[must_use]
pub fn look(lines: &[LineSeen], of: &Of<'_>, now: Timestamp) -> Contents {
    let is_ours = |line: &LineSeen| layout::line_term(&line.folder, Some(of.uid)).is_some();
    // An earlier store of the same name had ended before this one was made. Who writes since is another cluster's.
    let is_foreign = |line: &LineSeen| {
        let since = of.made.and_then(|made| made.checked_add(LAST_WORDS).ok());
        !is_ours(line) && since.is_some_and(|since| line.last > Some(since))
    };
    // Whether somebody else goes on writing is only seen after that time.
    let is_too_early = of
        .made
        .and_then(|made| made.checked_add(LAST_WORDS).ok())
        .is_some_and(|since| now < since);
    let may_be_foreign = |line: &LineSeen| is_too_early && !is_ours(line);
    let (foreign, lines): (Vec<&LineSeen>, Vec<&LineSeen>) =
        lines.iter().partition(|line| is_foreign(line));
    let ours = lines.iter().copied().filter(|line| is_ours(line));
    let present = ours.max_by_key(|line| layout::line_term(&line.folder, None));
    let since = days_before(now, of.keep_days);
    // Nothing of the past goes before there is something in its place.
    let replaced = present.is_some_and(|line| !line.backups.is_empty());
    let over = |line: &LineSeen| {
        let is_present = present.is_some_and(|present| present.folder == line.folder);
        replaced && !is_present && line.last.is_none_or(|last| last < since)
    };
    let stay = || lines.iter().copied().filter(|line| !over(line));
    // Those that nobody can open may be forgotten as soon as there is another.
    let opens = |done: &Done| of.keys.open(done);
    let forget = of.forget && present.is_some_and(|line| line.backups.iter().any(opens));
    let counting = |line: &LineSeen| {
        let mut all = line.counting();
        all.retain(|done| !forget || opens(done));
        all
    };
    let kept = |line: &LineSeen| -> Vec<Done> {
        let all = counting(line);
        let kept = retention::kept(&all, of.keep_days, now);
        kept.into_iter().cloned().collect()
    };
    let begun = stay().flat_map(kept).map(|done| done.begun_at);
    let oldest_backup = begun.min();

    let mut contents = Contents {
        oldest_backup,
        others: foreign.iter().map(|line| line.folder.clone()).collect(),
        is_ours_alone: foreign.is_empty() && !lines.iter().any(|line| may_be_foreign(line)),
        ..Contents::default()
    };
    for line in lines.iter().copied() {
        let ids = |all: &[Done]| all.iter().map(|done| done.id.clone()).collect();
        if over(line) {
            let all = Goes::All(ids(&line.backups));
            if !may_be_foreign(line) {
                contents.goes.insert(line.folder.clone(), all);
            }
            continue;
        }
        let oldest = oldest_backup.unwrap_or(Timestamp::MIN);
        let mut cut = Cut::new(&line.pieces, &counting(line), of.keep_days, oldest, now);
        if forget {
            let lost = line.backups.iter().filter(|done| !opens(done));
            cut.bases.extend(lost.map(|done| done.id.clone()));
        }
        // A restore would begin with it, and fail, though an earlier one reaches the same moments.
        let damaged = line.backups.iter().filter(|done| line.is_outdone(done));
        cut.bases.extend(damaged.map(|done| done.id.clone()));
        contents.oldest_object = [contents.oldest_object, line.oldest(&cut)]
            .into_iter()
            .flatten()
            .min();
        let old = line.lists.is_some_and(|(first, _)| first < cut.lists);
        let any = !cut.bases.is_empty() || old || cut.log > 0 && line.log.has_done_with(cut.log);
        if any && !may_be_foreign(line) {
            let part = Goes::Part(cut, line.log.clone());
            contents.goes.insert(line.folder.clone(), part);
        }
    }
    contents.oldest_object = match oldest_backup {
        Some(begun) => contents.oldest_object.map(|oldest| oldest.min(begun)),
        None => None,
    };
    for line in stay() {
        let (readable, lost): (Vec<Done>, Vec<Done>) = kept(line).into_iter().partition(opens);
        if is_ours(line) {
            contents.miss(&lost);
        }
        let whole: Vec<&Done> = readable.iter().filter(|done| line.is_whole(done)).collect();
        contents.spans.extend(restorable_spans(&line.log, &whole));
        contents.backups.extend(whole.into_iter().cloned());
    }
    contents.spans.sort_unstable();
    contents
        .backups
        .sort_by_key(|done| std::cmp::Reverse(done.finished_at));
    if let Some(line) = present {
        contents.of_present(line, &opens);
    }
    contents
}

impl Contents {
    /// Notes what no key opens.
    fn miss(&mut self, lost: &[Done]) {
        for done in lost {
            let at = done.finished_at;
            let known = self.unreadable.get_or_insert(Unreadable {
                count: 0,
                from: at,
                to: at,
            });
            known.count += 1;
            known.from = known.from.min(at);
            known.to = known.to.max(at);
        }
    }

    fn of_present(&mut self, line: &LineSeen, opens: &dyn Fn(&Done) -> bool) {
        let opened = line.backups.iter().filter(|done| opens(done));
        let (mut backups, broken): (Vec<&Done>, Vec<&Done>) =
            opened.partition(|done| line.is_whole(done));
        backups.sort_by_key(|done| done.end);
        // What was written since another was sealed for a lost key can't be read either.
        let last = backups.last().copied();
        let lost = |done: &Done| !opens(done) && last.is_none_or(|last| done.end > last.end);
        let newest = last.filter(|_| !line.backups.iter().any(lost));
        self.newest = newest.cloned();
        let broken = broken.into_iter().max_by_key(|done| done.end);
        let broken = broken.filter(|done| newest.is_none_or(|newest| newest.end < done.end));
        self.broken = broken.map(|done| done.id.clone());
        let kept = |done: &&&Done| self.backups.iter().any(|kept| kept.id == done.id);
        let whole = |done: &&&Done| line.log.gap(done.start).is_none();
        let first = backups.iter().filter(kept).find(whole);
        let first = first.filter(|_| newest.is_some());
        self.earliest = first.map(|done| done.finished_at);
        self.gap = newest.is_some_and(|done| line.log.gap(done.start).is_some());
        self.tail = line.log.end().map(|(end, written)| LogTail {
            folder: line.folder.clone(),
            segment_bytes: line.segment_bytes,
            last: line.last_of_log.clone(),
            end,
            written,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_backup::layout::{LINE, LogObject, base_folder, base_piece, erased, segment_name};

    const BYTES: u64 = 1 << 30;

    fn at(day: i64) -> Timestamp {
        Timestamp::from_second(day * 86_400 + 7200).unwrap()
    }

    /// The objects of a line with a backup, a file of the log and an erasure a day.
    fn objects(term: u64, days: std::ops::RangeInclusive<i64>) -> Vec<BucketObject> {
        let mut objects = Vec::new();
        let mut add = |name: String, day| {
            objects.push(BucketObject {
                name,
                bytes: 1,
                written: at(day),
            });
        };
        add(LINE.to_owned(), *days.start());
        for day in days {
            let number = u64::try_from(day).unwrap();
            add(base_piece(&id(day), 0), day);
            add(format!("{}{DONE}", base_folder(&id(day))), day);
            let file = segment_name(1, number, BYTES);
            let log = LogObject {
                term,
                file,
                upto: None,
            };
            add(log.name(), day);
            add(erased(term, number), day);
        }
        objects
    }

    fn id(day: i64) -> String {
        at(day).strftime("%Y%m%dT%H%M%SZ").to_string()
    }

    fn seen(uid: &str, term: u64, objects: &[BucketObject]) -> LineSeen {
        let mut line = LineSeen::new(&layout::line_folder(uid, term), BYTES);
        for object in objects {
            line.add(object);
            if object.name.ends_with(DONE) {
                let day = object.written.as_second() / 86_400;
                let number = u64::try_from(day).unwrap();
                line.backups.push(Done {
                    id: id(day),
                    begun_at: at(day),
                    finished_at: at(day),
                    start: number * BYTES,
                    end: number * BYTES + 1,
                    pieces: 1,
                    bytes: 1,
                    unpacked_bytes: 1,
                    behind_seconds: None,
                    key: None,
                });
            }
        }
        line
    }

    fn line(uid: &str, term: u64, days: std::ops::RangeInclusive<i64>) -> LineSeen {
        seen(uid, term, &objects(term, days))
    }

    fn keys() -> BackupKeysSeen {
        BackupKeysSeen {
            days: (0..60).map(|n| day(at(n))).collect(),
            made: at(0),
            ..BackupKeysSeen::default()
        }
    }

    fn look(
        lines: &[LineSeen],
        uid: &str,
        keys: &BackupKeysSeen,
        keep_days: i64,
        now: i64,
    ) -> Contents {
        let of = Of {
            uid,
            made: None,
            keep_days,
            keys,
            forget: false,
        };
        super::look(lines, &of, at(now))
    }

    #[test]
    fn an_object_is_a_key_or_some_line_s() {
        for (name, what) in [
            ("README.txt", ObjectKind::Other),
            ("keys/2026-11-22.age", ObjectKind::Key),
            ("workflow-keys/readers/3f9a01c2/hash.age", ObjectKind::Key),
            ("u_00000001/wal/x", ObjectKind::Line("u_00000001/", "wal/x")),
            ("notes/mine", ObjectKind::Other),
        ] {
            assert_eq!(object_kind(name), what, "{name}");
        }
    }

    #[test]
    fn the_past_stays_as_long_as_it_can_be_wanted_and_goes_as_a_whole() {
        let lines = [line("u", 1, 1..=10), line("u", 4, 11..=15)];
        let seen = look(&lines, "u", &keys(), 7, 15);
        assert_eq!(seen.newest.as_ref().map(|d| d.begun_at), Some(at(15)));
        // Any moment since the 8th, though in two lines; the first of the present one is the 11th.
        assert_eq!(
            (seen.oldest_backup, seen.earliest),
            (Some(at(8)), Some(at(11)))
        );
        let span = |from, to| Span {
            from: at(from),
            to: at(to),
        };
        assert_eq!(seen.spans, [span(8, 10), span(11, 15)]);
        assert_eq!(
            seen.oldest_object,
            Some(at(7)),
            "an erasure of the day before"
        );
        let later = look(&lines, "u", &keys(), 4, 15);
        assert!(matches!(later.goes[&lines[0].folder], Goes::All(_)));
        assert!(later.backups.iter().all(|done| done.begun_at >= at(11)));
        // Another store of the same name, which has no backup yet.
        let new = look(&lines, "v", &keys(), 1, 40);
        assert!(new.newest.is_none() && !new.backups.is_empty() && new.spans.len() == 2);
        assert!(!new.goes.values().any(|goes| matches!(goes, Goes::All(_))));
    }

    #[test]
    fn what_somebody_else_still_writes_never_goes() {
        let lines = [line("theirs", 1, 1..=20), line("u", 1, 18..=30)];
        let of = Of {
            uid: "u",
            made: Some(at(18)),
            keep_days: 1,
            keys: &keys(),
            forget: false,
        };
        let seen = super::look(&lines, &of, at(30));
        assert_eq!(seen.others, ["theirs_00000001/"]);
        assert!(!seen.is_ours_alone);
        // A store that was just made can't know yet.
        let young = [line("theirs", 1, 1..=20), line("u", 1, 20..=20)];
        let just = Of {
            made: at(20).checked_sub(LAST_WORDS / 2).ok(),
            ..of
        };
        let seen = super::look(&young, &just, at(20));
        assert!(seen.goes.is_empty() && !seen.is_ours_alone, "{seen:?}");
        let seen = super::look(&lines, &of, at(30));
        assert!(!seen.goes.contains_key("theirs_00000001/"));
        assert_eq!(seen.oldest_backup, Some(at(29)), "its keys aren't ours");
        // One that had ended before is the store's own past.
        let later = Of {
            made: Some(at(20)),
            ..of
        };
        let seen = super::look(&lines, &later, at(30));
        assert!(seen.others.is_empty() && seen.goes.contains_key("theirs_00000001/"));
    }

    #[test]
    fn who_was_erased_stays_on_the_list_for_backups_of_earlier_lines() {
        let mut second = line("u", 4, 11..=15);
        // Its first backup comes days after its first erasure.
        second.backups.retain(|done| done.begun_at >= at(14));
        let first = line("u", 1, 1..=10);
        let seen = look(&[first, second.clone()], "u", &keys(), 7, 15);
        let Some(Goes::Part(cut, log)) = seen.goes.get(&second.folder) else {
            panic!("the log before its first backup goes");
        };
        let erased = BucketObject {
            name: erased(4, 11),
            bytes: 1,
            written: at(11),
        };
        assert!(!cut.takes(&erased, log));
    }

    #[test]
    fn a_gap_and_a_lost_key_take_backups_out() {
        let missing = segment_name(1, 3, BYTES);
        let mut gap = objects(1, 1..=5);
        gap.retain(|object| !object.name.contains(&missing));
        let mut gap = seen("u", 1, &gap);
        let found = look(&[gap.clone()], "u", &keys(), 30, 5);
        assert_eq!((found.earliest, found.gap), (Some(at(4)), false));
        assert_eq!(found.spans.len(), 2, "{:?}", found.spans);
        gap.backups.truncate(2);
        assert!(look(&[gap.clone()], "u", &keys(), 30, 5).gap);
        let lost = BackupKeysSeen {
            days: [day(at(9)), day(at(10))].into(),
            made: at(9),
            ..BackupKeysSeen::default()
        };
        let found = look(&[gap], "u", &lost, 30, 9);
        assert!(found.newest.is_none() && found.backups.is_empty() && found.spans.is_empty());
        let unreadable = found.unreadable.unwrap();
        assert_eq!((unreadable.count, unreadable.to), (2, at(2)));
    }

    #[test]
    fn a_backup_says_itself_which_key_opens_it() {
        let mut line = line("u", 1, 1..=5);
        line.backups[4].key = Some("new".into());
        line.backups[3].key = Some("old".into());
        let keys = |ends: &[&str]| BackupKeysSeen {
            days: [day(at(5))].into(),
            ends: ends.iter().map(|end| (*end).to_owned()).collect(),
            made: at(5),
        };
        let count = |keys: &BackupKeysSeen| {
            let seen = look(&[line.clone()], "u", keys, 30, 5);
            (seen.backups.len(), seen.unreadable.map(|lost| lost.count))
        };
        assert_eq!(count(&keys(&["new"])), (1, Some(4)));
        // Made a moment after the Secret, for a key that was in the one before.
        assert_eq!(count(&keys(&["other"])), (0, Some(5)));
        assert_eq!(count(&keys(&["new", "old"])), (2, Some(3)));
        // A person gives the others up.
        let keys = keys(&["new"]);
        let of = Of {
            uid: "u",
            made: None,
            keep_days: 30,
            keys: &keys,
            forget: true,
        };
        let seen = super::look(&[line.clone()], &of, at(5));
        let Some(Goes::Part(cut, _)) = seen.goes.get(&line.folder) else {
            panic!("nothing goes");
        };
        assert_eq!((cut.bases.len(), seen.unreadable), (4, None));
    }

    #[test]
    fn a_backup_that_lacks_a_piece_is_none() {
        let lacks = |day| {
            let mut objects = objects(1, 1..=5);
            objects.retain(|object| object.name != base_piece(&id(day), 0));
            look(&[seen("u", 1, &objects)], "u", &keys(), 30, 5)
        };
        let goes = |contents: &Contents| match contents.goes.values().next() {
            Some(Goes::Part(cut, _)) => cut.bases.iter().cloned().collect(),
            _ => Vec::new(),
        };
        let newest = lacks(5);
        assert_eq!(newest.broken, Some(id(5)));
        assert!(goes(&newest).is_empty(), "there is nothing better yet");
        assert_eq!(newest.newest.map(|done| done.begun_at), Some(at(4)));
        let first = lacks(1);
        assert_eq!(goes(&first), [id(1)]);
        assert_eq!((first.broken, first.earliest), (None, Some(at(2))));
    }
}
