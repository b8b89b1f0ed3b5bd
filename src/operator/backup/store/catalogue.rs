//! Caches the contents of a store's directory in the bucket between reconciles, and deletes expired
//! objects.
//!
//! The whole directory is listed once an hour, after a base backup completes, and when the keys
//! change. In between, only new WAL objects are listed. Listings are summarized page by page, so
//! memory use does not grow with the WAL archive. A failed read never causes a deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::{Duration, Instant};

use domicile_api::store_backup::WantedBackup;
use domicile_backup::backups::Done;
use domicile_backup::bucket::Bucket;
use domicile_backup::extent::Extent;
use domicile_backup::layout::{self, DONE, LINE, Line, base_folder};
use domicile_backup::place::BackupFolder;
use domicile_backup::retention::Cut;
use domicile_ledger::failure::{Failure, Reason};
use domicile_ledger::workflow_file::ObjectStore;
use jiff::Timestamp;
use serde::de::DeserializeOwned;

use super::contents::{self, BackupKeysSeen, Contents, Goes, LineSeen, Of};
use super::safe::Safe;

/// Maximum size of a JSON metadata object.
const SMALL: usize = 64 << 10;
const LISTED_AGAIN: Duration = Duration::from_secs(3600);
const PEEKED_AGAIN: Duration = Duration::from_secs(300);
/// Parallel uploads leave brief holes in the WAL archive, and only a full listing shows that one has closed.
const GAP_RELIST_INTERVAL: Duration = Duration::from_secs(60);
/// Number of objects per delete call.
const AT_ONCE: usize = 500;

/// The cached state of a store's directory in the bucket. It is safe to lose.
#[derive(Default)]
pub struct Catalogue {
    /// The summary of the last full listing, or `None` if no listing has succeeded yet.
    pub contents: Option<Contents>,
    /// The error of the last attempt to delete expired objects.
    pub untidy: Option<String>,
    /// The bucket and directory that the cache describes.
    place: Option<(ObjectStore, String)>,
    listed: Option<Instant>,
    peeked: Option<Instant>,
    pub safe: Safe,
    /// The available keys and the `forget` flag at the last full listing.
    asked: Option<(BackupKeysSeen, bool)>,
    /// WAL segment size in bytes, by lineage directory.
    segments: BTreeMap<String, u64>,
    /// Manifests of completed base backups, by object name.
    finished: BTreeMap<String, Done>,
}

fn damaged(name: &str) -> Failure {
    let words = format!(
        "failed to parse object {name} in the bucket; restore the object from a copy of the bucket, or delete the folder that contains \
         it"
    );
    Failure::new(Reason::Protocol, words)
}

async fn read<T: DeserializeOwned>(bucket: &Bucket, name: &str) -> Result<Option<T>, Failure> {
    let Some(bytes) = bucket.get(name, SMALL).await? else {
        return Ok(None);
    };
    let read = serde_json::from_slice(&bytes);
    read.map(Some).map_err(|_| damaged(name))
}

impl Catalogue {
    /// Keeps the cache if it describes `place`, and otherwise returns an empty one.
    #[must_use]
    pub fn of(self, place: &BackupFolder) -> Self {
        let place = Some((place.bucket.clone(), place.folder.clone()));
        if self.place == place {
            return self;
        }
        Self {
            place,
            ..Self::default()
        }
    }

    /// Updates the cache as far as is due. Returns whether it did a full listing, which is what
    /// determines the expired objects.
    ///
    /// Fails if the bucket is unreachable or a metadata object is corrupt.
    pub async fn refresh(
        &mut self,
        bucket: &Bucket,
        of: &Of<'_>,
        ended: bool,
        now: Timestamp,
    ) -> Result<bool, Failure> {
        let due = |at: Option<Instant>, after| at.is_none_or(|at| at.elapsed() >= after);
        let asked = Some((of.keys.clone(), of.forget));
        let mut all = ended || self.asked != asked || due(self.listed, self.relist_interval());
        if !all && due(self.peeked, PEEKED_AGAIN) {
            all = self.peek(bucket).await?;
            self.peeked = Some(Instant::now());
        }
        if all {
            self.list(bucket, of, now).await?;
            self.asked = asked;
            (self.listed, self.peeked) = (Some(Instant::now()), Some(Instant::now()));
        }
        Ok(all)
    }

    /// How long a full listing stays valid.
    fn relist_interval(&self) -> Duration {
        if self.contents.as_ref().is_some_and(|contents| contents.gap) {
            GAP_RELIST_INTERVAL
        } else if self.untidy.is_some() {
            PEEKED_AGAIN
        } else {
            LISTED_AGAIN
        }
    }

    async fn list(&mut self, bucket: &Bucket, of: &Of<'_>, now: Timestamp) -> Result<(), Failure> {
        let (mut lines, mut keys) = (BTreeMap::<String, LineSeen>::new(), BTreeSet::new());
        let mut finished = BTreeMap::new();
        let mut pages = bucket.pages("", "");
        while let Some(page) = pages.next().await? {
            for mut object in page {
                let (folder, name) = match contents::object_kind(&object.name) {
                    contents::ObjectKind::Line(folder, name) => {
                        (folder.to_owned(), name.to_owned())
                    }
                    contents::ObjectKind::Key => {
                        keys.insert(object.name);
                        continue;
                    }
                    contents::ObjectKind::Other => continue,
                };
                if !lines.contains_key(&folder) {
                    let bytes = self.segment_bytes(bucket, &folder).await?;
                    lines.insert(folder.clone(), LineSeen::new(&folder, bytes));
                }
                let Some(line) = lines.get_mut(&folder) else {
                    continue;
                };
                let done = mem::replace(&mut object.name, name);
                line.add(&object);
                if !object.name.starts_with("base/") || !object.name.ends_with(DONE) {
                    continue;
                }
                let known = match self.finished.remove(&done) {
                    Some(known) => Some(known),
                    None => read::<Done>(bucket, &done).await?,
                };
                if let Some(known) = known {
                    line.backups.push(known.clone());
                    finished.insert(done, known);
                }
            }
        }
        self.finished = finished;
        self.safe.found(keys);
        // A directory without lineage metadata was not written by Domicile, or is only now being
        // created.
        let lines: Vec<LineSeen> = lines
            .into_values()
            .filter(|l| l.segment_bytes > 0)
            .collect();
        self.contents = Some(contents::look(&lines, of, now));
        Ok(())
    }

    /// Returns the WAL segment size of a lineage, or 0 if its metadata object is missing.
    async fn segment_bytes(&mut self, bucket: &Bucket, folder: &str) -> Result<u64, Failure> {
        if let Some(known) = self.segments.get(folder) {
            return Ok(*known);
        }
        let line = read::<Line>(bucket, &format!("{folder}{LINE}")).await?;
        let Some(line) = line else {
            return Ok(0);
        };
        self.segments.insert(folder.to_owned(), line.segment_bytes);
        Ok(line.segment_bytes)
    }

    /// Lists the WAL objects that were added since the last listing. Returns whether a full listing
    /// is needed.
    async fn peek(&mut self, bucket: &Bucket) -> Result<bool, Failure> {
        let tail = self.contents.as_mut().and_then(|c| c.tail.as_mut());
        let Some(tail) = tail else {
            return Ok(true);
        };
        let (under, after) = (
            format!("{}wal/", tail.folder),
            format!("{}{}", tail.folder, tail.last),
        );
        let (mut log, mut last) = (Extent::new(tail.segment_bytes), None);
        let mut pages = bucket.pages(&under, &after);
        while let Some(page) = pages.next().await? {
            for mut object in page {
                object.name = object.name.split_off(tail.folder.len());
                log.add(&object);
                last = Some(object.name);
            }
        }
        if let Some((end, written)) = log.end() {
            if log.gap(tail.end).is_some() {
                return Ok(true);
            }
            if end > tail.end {
                (tail.end, tail.written) = (end, written);
            }
        }
        if let Some(last) = last {
            tail.last = last;
        }
        Ok(false)
    }

    /// Deletes the expired objects and returns their number. Objects under Object Lock are deleted
    /// later.
    ///
    /// On error, some objects may already have been deleted.
    pub async fn tidy(&mut self, bucket: &Bucket) -> Result<usize, Failure> {
        let goes = self.contents.as_mut().map(|c| mem::take(&mut c.goes));
        let goes = goes.unwrap_or_default();
        // Delete the manifests first, so that a backup never appears complete while chunks are
        // missing.
        let mut ends = Vec::new();
        for (line, goes) in &goes {
            let (Goes::All(bases) | Goes::Part(Cut { bases, .. }, _)) = goes;
            let names = bases.iter();
            let names = names.map(|id| format!("{line}{}{DONE}", base_folder(id)));
            ends.extend(names.filter(|name| self.finished.contains_key(name)));
        }
        for names in ends.chunks(AT_ONCE) {
            bucket.delete(names).await?;
        }
        self.finished.retain(|name, _| !ends.contains(name));
        let mut count = ends.len();
        for (line, goes) in goes {
            count += clear(bucket, &line, &goes).await?;
        }
        Ok(count)
    }
}

/// Deletes the expired objects of one lineage.
async fn clear(bucket: &Bucket, line: &str, goes: &Goes) -> Result<usize, Failure> {
    let (mut count, mut pages) = (0, bucket.pages(line, ""));
    // Delete the lineage metadata last, because it is needed to interpret the other objects.
    let mut last = None;
    while let Some(page) = pages.next().await? {
        let mut names = Vec::new();
        for mut object in page {
            let name = object.name.clone();
            object.name = object.name.split_off(line.len());
            match goes {
                Goes::All(_) if object.name == LINE => last = Some(name),
                Goes::Part(cut, log) if !cut.takes(&object, log) => {}
                _ => names.push(name),
            }
        }
        for names in names.chunks(AT_ONCE) {
            bucket.delete(names).await?;
        }
        count += names.len();
    }
    bucket.delete(last.as_slice()).await?;
    Ok(count + last.iter().len())
}

/// The progress of a requested base backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BaseProgress {
    pub ended: bool,
    /// When the last chunk was uploaded. Only set if the backup is late.
    pub last_piece: Option<Timestamp>,
}

/// Reads the progress of a requested base backup from the store's current lineage.
pub async fn progress(
    bucket: &Bucket,
    uid: &str,
    wanted: &WantedBackup,
    late: bool,
) -> Result<BaseProgress, Failure> {
    let folders = bucket.folders("").await?;
    let ours = folders.iter().filter_map(|folder| {
        let term = layout::line_term(folder, Some(uid))?;
        Some((term, folder))
    });
    let Some((_, line)) = ours.max() else {
        return Ok(BaseProgress::default());
    };
    let folder = format!("{line}{}", base_folder(&wanted.id));
    let done = bucket.get(&format!("{folder}{DONE}"), SMALL).await?;
    let pieces = match late && done.is_none() {
        true => bucket.list(&folder, "").await?,
        false => Vec::new(),
    };
    Ok(BaseProgress {
        ended: done.is_some(),
        last_piece: pieces.iter().map(|piece| piece.written).max(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_with_a_hole_is_listed_again_after_a_minute() {
        let interval = |gap: bool| {
            let catalogue = Catalogue {
                contents: Some(Contents {
                    gap,
                    ..Contents::default()
                }),
                ..Catalogue::default()
            };
            catalogue.relist_interval().as_secs()
        };
        assert_eq!((interval(true), interval(false)), (60, 3600));
    }
}
