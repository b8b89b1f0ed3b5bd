//! Computes what can be restored from a store's directory in the bucket, and which objects have
//! expired.
//!
//! The directory has one lineage for each WAL history: the current one, and those that were ended
//! by a restore, by a new store with the same name, or by an accepted data loss. Another cluster
//! may also write to the directory by mistake. A lineage that another writer still uses never
//! expires. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use domicile_backup::backups::Done;
use domicile_backup::bucket::BucketObject;
use domicile_backup::extent::Extent;
use domicile_backup::layout::{self, DONE, Lsn};
use domicile_backup::retention::{self, BasePieces, Cut, day, days_before};
use jiff::{SignedDuration, Timestamp};

use super::spans::{Span, restorable_spans};

/// How long after a store's creation the pods of a deleted store with the same name may still
/// write, including clock skew.
const LAST_WORDS: SignedDuration = SignedDuration::from_hours(1);

/// The kind of an object in a store's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind<'a> {
    /// An escrowed key.
    Key,
    /// An object of a lineage: the lineage directory, and the name relative to it.
    Line(&'a str, &'a str),
    /// Any other object, such as a file that a user added.
    Other,
}

/// Classifies an object by its name.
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

/// A summary of one lineage's listing. Its size does not grow with the number of WAL segments or
/// chunks.
#[derive(Clone, Debug, Default)]
pub struct LineSeen {
    /// The lineage directory, with a trailing slash.
    pub folder: String,
    /// WAL segment size in bytes.
    pub segment_bytes: u64,
    /// The archived WAL.
    pub log: Extent,
    /// The name of the last WAL object.
    pub last_of_log: String,
    /// The chunks of each base backup, by backup ID.
    pub pieces: BTreeMap<String, BasePieces>,
    /// The manifests of the completed base backups.
    pub backups: Vec<Done>,
    /// The first and last upload time of the objects that expire by age (erasure journal and
    /// timeline history).
    lists: Option<(Timestamp, Timestamp)>,
    /// The last upload time of any object.
    last: Option<Timestamp>,
}

impl LineSeen {
    #[must_use]
    pub fn new(folder: &str, segment_bytes: u64) -> Self {
        Self {
            folder: folder.to_owned(),
            segment_bytes,
            log: Extent::new(segment_bytes),
            ..Self::default()
        }
    }

    /// Adds a listed object. Its name must be relative to the lineage directory.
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

    /// Returns whether all chunks of a base backup are present.
    fn is_whole(&self, done: &Done) -> bool {
        let pieces = self.pieces.get(&done.id);
        pieces.is_some_and(|pieces| pieces.count >= done.pieces)
    }

    /// Returns whether a base backup lacks a chunk while a later backup is intact.
    fn is_outdone(&self, done: &Done) -> bool {
        let mut others = self.backups.iter();
        !self.is_whole(done) && others.any(|other| other.end > done.end && self.is_whole(other))
    }

    /// Returns the base backups that count for retention: the intact ones, or all of them if none
    /// is intact.
    fn counting(&self) -> Vec<Done> {
        let whole = self.backups.iter().filter(|done| self.is_whole(done));
        let whole: Vec<Done> = whole.cloned().collect();
        if whole.is_empty() {
            return self.backups.clone();
        }
        whole
    }

    /// Returns the upload time of the oldest retained object. Metadata outside the subdirectories
    /// is ignored: it is not encrypted, and can be as old as the lineage.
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

/// Identifies the backup keys that are available, without any key material.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupKeysSeen {
    /// The days that have a key, as `YYYY-MM-DD`.
    pub days: BTreeSet<String>,
    /// The last characters of each public key, which identify it.
    pub ends: BTreeSet<String>,
    /// When the key Secret was created. If an earlier Secret was lost, the generated keys cannot
    /// decrypt anything older.
    pub made: Timestamp,
}

impl BackupKeysSeen {
    /// Returns whether the key of a base backup is available.
    fn open(&self, done: &Done) -> bool {
        if let Some(key) = &done.key {
            return self.ends.contains(key);
        }
        // The manifest does not name its key, so infer from the dates. A Secret that a user
        // restored has keys from before its own creation.
        let (then, made) = (day(done.begun_at), day(self.made));
        done.begun_at >= self.made || self.days.iter().any(|day| *day <= then && *day < made)
    }
}

/// The last observed end of the current lineage's WAL archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogTail {
    /// The lineage directory.
    pub folder: String,
    /// WAL segment size in bytes.
    pub segment_bytes: u64,
    /// The name of the last WAL object.
    pub last: String,
    /// The LSN at which the archive ends.
    pub end: Lsn,
    /// When the WAL up to `end_lsn` was uploaded.
    pub written: Timestamp,
}

/// This store's base backups that no available key decrypts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unreadable {
    pub count: usize,
    /// When the first of them completed.
    pub from: Timestamp,
    /// When the last of them completed.
    pub to: Timestamp,
}

/// The objects of a lineage that can be deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Goes {
    /// The whole lineage. Holds the IDs of its completed base backups.
    All(BTreeSet<String>),
    /// The objects before a retention cutoff. Also holds the lineage's WAL archive.
    Part(Cut, Extent),
}

/// The store's identity, retention settings and keys, by which a listing is evaluated.
#[derive(Clone, Copy, Debug)]
pub struct Of<'a> {
    /// The store's UID.
    pub uid: &'a str,
    /// When the store was created, if known.
    pub made: Option<Timestamp>,
    /// The retention window for point-in-time recovery, in days.
    pub keep_days: i64,
    pub keys: &'a BackupKeysSeen,
    /// Whether a user has asked to discard the backups that cannot be decrypted.
    pub forget: bool,
}

/// What can be restored from a store's directory, and what can be deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The retained base backups that are intact and decryptable, newest first.
    pub backups: Vec<Done>,
    /// The newest usable base backup of the current lineage.
    pub newest: Option<Done>,
    /// The start of the current lineage's uninterrupted recovery window.
    pub earliest: Option<Timestamp>,
    /// The restorable ranges of all lineages, earliest first.
    pub spans: Vec<Span>,
    pub tail: Option<LogTail>,
    /// Whether the WAL archive has a gap after the start of `newest`.
    pub gap: bool,
    /// The ID of a base backup that is more recent than `newest` but lacks a chunk.
    pub broken: Option<String>,
    pub unreadable: Option<Unreadable>,
    /// The directories of lineages that another cluster writes.
    pub others: Vec<String>,
    /// Whether it is certain that no other cluster writes to the store's directory.
    pub is_ours_alone: bool,
    /// The objects that can be deleted, by lineage directory.
    pub goes: BTreeMap<String, Goes>,
    /// When the oldest retained base backup started.
    pub oldest_backup: Option<Timestamp>,
    /// The upload time of the oldest retained object. `None` until a base backup has completed,
    /// because until then every key may be needed.
    pub oldest_object: Option<Timestamp>,
}

/// Evaluates all lineages in a store's directory.
#[must_use]
pub fn look(lines: &[LineSeen], of: &Of<'_>, now: Timestamp) -> Contents {
    let is_ours = |line: &LineSeen| layout::line_term(&line.folder, Some(of.uid)).is_some();
    // A previous store with the same name stopped before this one was created, so a later writer
    // belongs to another cluster.
    let is_foreign = |line: &LineSeen| {
        let since = of.made.and_then(|made| made.checked_add(LAST_WORDS).ok());
        !is_ours(line) && since.is_some_and(|since| line.last > Some(since))
    };
    // A foreign writer can only be detected after the grace period.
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
    // Earlier lineages expire only once the current one has a base backup.
    let replaced = present.is_some_and(|line| !line.backups.is_empty());
    let over = |line: &LineSeen| {
        let is_present = present.is_some_and(|present| present.folder == line.folder);
        replaced && !is_present && line.last.is_none_or(|last| last < since)
    };
    let stay = || lines.iter().copied().filter(|line| !over(line));
    // Undecryptable backups can be discarded only once a decryptable one exists.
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
        // A restore would pick the damaged backup and fail, although an earlier backup reaches the
        // same recovery targets.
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

    /// Fills in the fields that describe the current lineage.
    fn of_present(&mut self, line: &LineSeen, opens: &dyn Fn(&Done) -> bool) {
        let opened = line.backups.iter().filter(|done| opens(done));
        let (mut backups, broken): (Vec<&Done>, Vec<&Done>) =
            opened.partition(|done| line.is_whole(done));
        backups.sort_by_key(|done| done.end);
        // If a later backup was encrypted with a lost key, the WAL since then cannot be decrypted
        // either.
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

    /// Builds the objects of a lineage with one base backup, WAL segment and erasure per day.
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
        // The window starts on day 8 and covers two lineages. The current lineage starts on day 11.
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
        // A new store with the same name, which has no backup yet.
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
        // A newly created store cannot detect a foreign writer yet.
        let young = [line("theirs", 1, 1..=20), line("u", 1, 20..=20)];
        let just = Of {
            made: at(20).checked_sub(LAST_WORDS / 2).ok(),
            ..of
        };
        let seen = super::look(&young, &just, at(20));
        assert!(seen.goes.is_empty() && !seen.is_ours_alone, "{seen:?}");
        let seen = super::look(&lines, &of, at(30));
        assert!(!seen.goes.contains_key("theirs_00000001/"));
        assert_eq!(seen.oldest_backup, Some(at(29)), "foreign backups must not affect key retention");
        // A lineage that ended before the store was created belongs to a predecessor.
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
        // The lineage's first backup is taken days after its first erasure.
        second.backups.retain(|done| done.begun_at >= at(14));
        let first = line("u", 1, 1..=10);
        let seen = look(&[first, second.clone()], "u", &keys(), 7, 15);
        let Some(Goes::Part(cut, log)) = seen.goes.get(&second.folder) else {
            panic!("WAL before the first backup should expire");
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
        // The backup is no older than the Secret, but was encrypted with a key from the previous
        // Secret.
        assert_eq!(count(&keys(&["other"])), (0, Some(5)));
        assert_eq!(count(&keys(&["new", "old"])), (2, Some(3)));
        // The user discards the undecryptable backups.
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
            panic!("undecryptable backups should expire");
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
        assert!(goes(&newest).is_empty(), "no later intact backup exists yet");
        assert_eq!(newest.newest.map(|done| done.begun_at), Some(at(4)));
        let first = lacks(1);
        assert_eq!(goes(&first), [id(1)]);
        assert_eq!((first.broken, first.earliest), (None, Some(at(2))));
    }
}
