//! Selects the backup lineage and the base backup that a restore starts from.
//!
//! A store can have several lineages. A new one starts when the store is bootstrapped or restored,
//! and when an administrator accepts data loss. Each lineage is one unforked WAL history, so
//! recovery cannot follow the wrong branch.
//!
//! A base backup is never selected if WAL that it needs is missing, or if none of the keys decrypts
//! it. Such a backup may belong to another cluster that writes to the same location by mistake.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _};
use jiff::{SignedDuration, Timestamp};

use super::open;
use domicile_backup::backups::{self, Done, Moment};
use domicile_backup::bucket::Bucket;
use domicile_backup::layout::{self, LINE, Line, Lsn, key_end};
use domicile_backup::log::Log;
use domicile_backup::place::Mounted;
use domicile_shared::sealing::Keys;

const SMALL: usize = 64 << 10;
/// The tolerated difference between the bucket's clock and the instances' clocks.
pub const CLOCKS: SignedDuration = SignedDuration::from_hours(1);
/// Number of metadata objects fetched concurrently.
const AT_ONCE: usize = 8;

/// The lineage and base backup that a restore starts from.
pub struct Choice {
    /// The lineage's directory in the bucket.
    pub folder: String,
    /// The lineage's metadata.
    pub line: Line,
    /// The lineage's archived WAL.
    pub log: Log,
    /// The first gap in the WAL after the start of the base backup.
    pub gap: Option<(Lsn, Lsn)>,
    pub done: Done,
    /// The directories of the other lineages of the same database cluster.
    pub relatives: Vec<String>,
    /// When the next lineage of the same database cluster started, if that was not after the
    /// recovery target.
    pub followed_at: Option<Timestamp>,
}

/// A lineage with its archived WAL and base backups.
struct History {
    folder: String,
    line: Line,
    log: Log,
    /// The usable base backups.
    backups: Vec<Done>,
}

impl History {
    /// Returns when the lineage started. Earlier releases did not record this, so fall back to the
    /// object timestamps, unless the bucket is a copy.
    fn began(&self, copied: bool) -> Option<Timestamp> {
        let written = || self.log.begun_at().filter(|_| !copied);
        self.line.begun_at.or_else(written)
    }

    /// Returns whether the object timestamps come from copying the bucket. In the original, WAL is
    /// archived before a base backup that needs it completes.
    fn is_copied(&self) -> bool {
        let first = self.backups.iter().map(|done| done.finished_at).min();
        let log = self.log.begun_at();
        first
            .zip(log)
            .is_some_and(|(first, log)| first.checked_add(CLOCKS).is_ok_and(|latest| log > latest))
    }
}

/// Lists the lineages in the bucket, and selects the base backup for `target`. If
/// `system_identifier` is set, only lineages of that database cluster are considered.
///
/// # Errors
/// Fails if the bucket cannot be read, if no backup reaches the target, or if the backups belong to
/// several stores and the choice is ambiguous.
pub async fn find(
    mounted: &Mounted,
    keys: &Keys,
    moment: Moment,
    of: Option<&str>,
) -> Result<Choice, String> {
    let unread = |e| format!("failed to read the backups: {e}");
    let ends: BTreeSet<String> = keys.public().map(|key| key_end(&key).to_owned()).collect();
    // Earlier releases did not record the key.
    let opens = |done: &Done| done.key.as_ref().is_none_or(|key| ends.contains(key));
    let mut locked = 0;
    let store = open(mounted, "")?;
    let mut all = Vec::new();
    for folder in store.folders("").await.map_err(unread)? {
        if layout::line_term(&folder, None).is_none() {
            continue;
        }
        let bucket = open(mounted, &folder)?;
        let Some(line) = bucket.get(LINE, SMALL).await.map_err(unread)? else {
            continue;
        };
        let line: Line = serde_json::from_slice(&line)
            .map_err(|e| format!("failed to parse {folder}{LINE}: {e}"))?;
        if of.is_some_and(|identifier| identifier != line.system_identifier) {
            continue;
        }
        let log = bucket.list("wal/", "").await.map_err(unread)?;
        let log = Log::new(&log, line.segment_bytes);
        let mut backups = finished(&bucket).await?;
        backups.retain(|done| usable(done, &log));
        let there = backups.len();
        backups.retain(opens);
        locked += there - backups.len();
        all.push(History {
            folder,
            line,
            log,
            backups,
        });
    }
    if moment == Moment::Latest
        && let Some(words) = ambiguous(&all)
    {
        return Err(words);
    }
    let Some((at, done)) = choose(&all, moment) else {
        let first = all.iter().flat_map(|history| &history.backups);
        let first = first.map(|done| done.finished_at).min();
        let why = match first {
            None if locked > 0 => "no base backup can be decrypted".to_owned(),
            None => format!(
                "no completed base backup was found in {}; check spec.restore.store and spec.restore.locationRef",
                mounted.place.folder
            ),
            Some(first) => format!(
                "no base backup completed before the recovery target; the earliest restorable time is {first}"
            ),
        };
        return Err(match locked {
            0 => why,
            _ => format!(
                "{why}. {locked} base backup(s) in {} are encrypted with keys that were not provided; restore with all keys of the \
                 source store's Secret STORE-backup-keys",
                mounted.place.folder
            ),
        });
    };
    let done = done.clone();
    let history = all.swap_remove(at);
    let same = |other: &History| other.line.system_identifier == history.line.system_identifier;
    all.retain(same);
    let followed_at = followed_at(&history, &all, moment);
    Ok(Choice {
        relatives: all.into_iter().map(|other| other.folder).collect(),
        followed_at,
        folder: history.folder,
        gap: history.log.gap(done.start),
        line: history.line,
        log: history.log,
        done,
    })
}

/// Returns an error message if the bucket holds backups of several stores that used the same name
/// in succession. The most recent store is often empty, so it is not a safe default. A store that
/// was restored from another is the same database cluster, and does not count.
fn ambiguous(all: &[History]) -> Option<String> {
    // For each store: when its first base backup started, and when its last WAL was archived.
    let mut stores: BTreeMap<&str, (Timestamp, Timestamp)> = BTreeMap::new();
    for history in all {
        let begun = history.backups.iter().map(|done| done.begun_at).min();
        if let Some((begun, (_, written))) = begun.zip(history.log.end()) {
            let store = stores
                .entry(&history.line.system_identifier)
                .or_insert((begun, written));
            *store = (begun.min(store.0), written.max(store.1));
        }
    }
    if stores.len() < 2 {
        return None;
    }
    let mut stores: Vec<(Timestamp, Timestamp)> = stores.into_values().collect();
    stores.sort_unstable();
    // In a copied bucket, the timestamps are those of the copy. Assume that each store ended when
    // the next one started.
    let copied = all.iter().any(History::is_copied);
    let next = stores.iter().skip(1).map(|(begun, _)| Some(*begun));
    let next = next.chain([None]);
    let ends = stores.iter().zip(next);
    let ends = ends.map(|((_, written), next)| next.filter(|_| copied).unwrap_or(*written));
    let mut ends: Vec<Timestamp> = ends.collect();
    ends.sort_unstable();
    let ends = ends.iter().map(|end| end.strftime("%Y-%m-%dT%H:%M:%SZ"));
    let ends: Vec<String> = ends.map(|end| end.to_string()).collect();
    Some(format!(
        "the bucket contains backups of {} different stores that used this name, with last commits at {}; to select one of these \
         stores, set spec.restore.to.time to a time at which it was running",
        ends.len(),
        ends.join(" and ")
    ))
}

/// Returns when the lineage after `chosen` started, if that was not after `target`. Only that
/// lineage's own base backups could reach the target, and it had none yet.
fn followed_at(chosen: &History, others: &[History], moment: Moment) -> Option<Timestamp> {
    let moment = match moment {
        Moment::Latest => Timestamp::MAX,
        Moment::Time(at) => at,
        Moment::Position(_) => return None,
    };
    let copied = chosen.is_copied() || others.iter().any(History::is_copied);
    let first = chosen.began(copied)?;
    let began = others.iter().filter_map(|other| other.began(copied));
    began.filter(|at| *at > first && *at <= moment).min()
}

/// Returns the completed base backups of a lineage.
pub async fn finished(bucket: &Bucket) -> Result<Vec<Done>, String> {
    let objects = bucket.list("base/", "").await;
    let objects = objects.map_err(|e| format!("failed to read the backups: {e}"))?;
    let ends = objects
        .into_iter()
        .map(|object| object.name)
        .filter(|name| name.ends_with(&format!("/{}", layout::DONE)));
    let read = futures::stream::iter(ends).map(|name| async move {
        let bytes = super::fetching::fetch(bucket, &name, SMALL).await?;
        serde_json::from_slice(&bytes).map_err(|e| format!("failed to parse {name}: {e}"))
    });
    read.buffered(AT_ONCE).try_collect().await
}

/// Returns whether the archive has all WAL that `backup` needs to become consistent.
fn usable(done: &Done, log: &Log) -> bool {
    let reached = log.end().is_some_and(|(end, _)| end >= done.end);
    reached && log.gap(done.start).is_none_or(|(from, _)| from >= done.end)
}

/// Returns the index of the lineage that reaches `target`, and the base backup to use in it.
fn choose(all: &[History], moment: Moment) -> Option<(usize, &Done)> {
    let candidates = all.iter().enumerate().filter_map(|(at, history)| {
        let done = backups::choose(&history.backups, moment)?;
        let (end, _) = history.log.end()?;
        let reaches = match moment {
            Moment::Latest | Moment::Time(_) => true,
            Moment::Position(wanted) => end >= wanted,
        };
        // Lineages are consecutive, so prefer the latest that had started by then. Do not rank by
        // object timestamps, which change when the bucket is copied.
        let rank = (reaches, done.finished_at);
        Some((rank, at, done))
    });
    let best = candidates.max_by_key(|(rank, _, _)| *rank);
    best.map(|(_, at, done)| (at, done))
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_backup::bucket::BucketObject;
    use domicile_backup::layout::{LogObject, segment_name};

    const BYTES: u64 = 1 << 20;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// Builds an archive of `segments`, with the timestamp that `written` returns for each segment
    /// number.
    fn log(files: std::ops::Range<u64>, written: impl Fn(i64) -> Timestamp) -> Log {
        let objects = files.map(|number| BucketObject {
            name: LogObject {
                term: 1,
                file: segment_name(1, number, BYTES),
                upto: None,
            }
            .name(),
            bytes: 1,
            written: written(i64::try_from(number).unwrap()),
        });
        Log::new(&objects.collect::<Vec<_>>(), BYTES)
    }

    /// Builds a lineage whose segments have their number as timestamp, with one base backup in the
    /// first segment.
    fn history(files: std::ops::Range<u64>) -> History {
        let (start, end) = (files.start * BYTES, files.start * BYTES + 100);
        let first = at(i64::try_from(files.start).unwrap());
        History {
            folder: String::new(),
            line: Line {
                system_identifier: "7".into(),
                segment_bytes: BYTES,
                postgres: 17,
                database: "app".into(),
                ..Line::default()
            },
            log: log(files, at),
            backups: vec![Done {
                id: first.to_string(),
                begun_at: first,
                finished_at: first,
                start,
                end,
                pieces: 1,
                bytes: 1,
                unpacked_bytes: 1,
                behind_seconds: None,
                key: None,
            }],
        }
    }

    #[test]
    fn each_moment_has_its_history() {
        // The second lineage starts at an earlier LSN, as after a point-in-time recovery.
        let mut second = history(5..40);
        second.backups[0].finished_at = at(30);
        let all = [history(1..20), second];
        let chosen = |moment| choose(&all, moment).map(|(at, _)| at);
        assert_eq!(chosen(Moment::Latest), Some(1));
        assert_eq!(chosen(Moment::Time(at(29))), Some(0));
        assert_eq!(chosen(Moment::Time(at(31))), Some(1));
        assert_eq!(chosen(Moment::Time(at(0))), None);
        assert_eq!(chosen(Moment::Position(3 * BYTES)), Some(0));
        assert_eq!(chosen(Moment::Position(30 * BYTES)), Some(1));
    }

    #[test]
    fn a_store_of_the_same_name_is_not_taken_for_the_one_before() {
        let (old, mut new) = (history(1..20), history(30..40));
        assert_eq!(ambiguous(&[history(1..20), history(30..40)]), None);
        new.line.system_identifier = "8".into();
        let words = ambiguous(&[old, new]).unwrap();
        assert!(
            words.contains("1970-01-01T00:00:19Z and 1970-01-01T00:00:39Z"),
            "{words}"
        );
    }

    #[test]
    fn a_copy_of_the_bucket_has_the_same_latest_history() {
        // The newer lineage was copied first.
        let copied = |files: std::ops::Range<u64>, day: i64| {
            let mut history = history(files.clone());
            history.log = log(files, |_| at(day * 86_400));
            history.line.begun_at = Some(history.backups[0].begun_at);
            history
        };
        let all = [copied(1..20, 9), copied(30..40, 8)];
        let chosen = choose(&all, Moment::Latest).map(|(at, _)| at);
        assert_eq!(chosen, Some(1));
        let followed = |second| followed_at(&all[0], &all[1..], Moment::Time(at(second)));
        assert_eq!((followed(25), followed(35)), (None, Some(at(30))));
        let [old, mut new] = all;
        new.line.system_identifier = "8".into();
        let words = ambiguous(&[old, new]).unwrap();
        assert!(words.contains("1970-01-01T00:00:30Z and "), "{words}");
    }

    #[test]
    fn a_moment_of_the_next_history_is_not_the_end_of_this_one() {
        let (old, next) = (history(1..20), [history(30..40)]);
        let followed = |second| followed_at(&old, &next, Moment::Time(at(second)));
        assert_eq!(followed(25), None, "nothing was committed since");
        assert_eq!(followed(35), Some(at(30)));
        let latest = followed_at(&old, &next, Moment::Latest);
        assert_eq!(latest, Some(at(30)));
    }

    #[test]
    fn a_backup_without_its_log_is_none() {
        let whole = history(1..9);
        assert!(usable(&whole.backups[0], &whole.log));
        let later = history(3..9);
        assert!(!usable(&whole.backups[0], &later.log));
        assert!(!usable(&later.backups[0], &Log::default()));
    }
}
