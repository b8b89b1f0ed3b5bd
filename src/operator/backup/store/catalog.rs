//! Caches the listing of a store's backup directory between reconciles, and deletes expired backup
//! objects. The directory has one subdirectory for each lineage: one unforked WAL history with its
//! base backups.
//!
//! The whole directory is listed once an hour, after a base backup completes, and when the
//! encryption keys change. In between, only new WAL objects are listed. Listings are summarized
//! page by page, so memory use does not grow with the WAL archive. A failed read never causes a
//! deletion. Listing and deleting a large archive take several reconciles.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::{Duration, Instant};

use domicile_api::store_backup::WantedBackup;
use domicile_backup::base_backup::BaseBackup;
use domicile_backup::bucket::{BackupBucket, BucketObject};
use domicile_backup::layout::{
    self, BACKUP_METADATA_FILE, LINEAGE_FILE, LineageMetadata, base_backup_dir,
};
use domicile_backup::mounted_secret::BackupDestination;
use domicile_backup::retention::PrunePlan;
use domicile_backup::wal_summary::WalSummary;
use domicile_requests::workflow_file::ObjectStore;
use domicile_shared::target_error::{FailureReason, TargetError};
use jiff::Timestamp;
use serde::de::DeserializeOwned;

use super::inventory::{
    self, AvailableKeys, BackupInventory, ExpiredObjects, InventoryParams, LineageSummary,
};
use super::key_escrow::KeyEscrow;

/// Maximum size of a JSON metadata object.
const MAX_METADATA_BYTES: usize = 64 << 10;
const FULL_LIST_INTERVAL: Duration = Duration::from_secs(3600);
const WAL_POLL_INTERVAL: Duration = Duration::from_secs(300);
/// Parallel uploads leave brief holes in the WAL archive, and only a full listing shows that one has closed.
const GAP_RELIST_INTERVAL: Duration = Duration::from_secs(60);
/// How long a reconcile keeps listing or deleting before it leaves the rest to the next one.
const TIME_SLICE: Duration = Duration::from_secs(60);
/// Number of objects per delete call.
const DELETE_BATCH_SIZE: usize = 500;

/// The cached state of a store's directory in the bucket. It is safe to lose.
#[derive(Default)]
pub struct BackupCatalog {
    /// The summary of the last full listing, or `None` if no listing has succeeded yet.
    pub inventory: Option<BackupInventory>,
    /// The error of the last attempt to delete expired objects.
    pub prune_error: Option<String>,
    /// The bucket, and the directory in it, that the cache describes.
    location: Option<(ObjectStore, String)>,
    last_full_list: Option<Instant>,
    last_wal_poll: Option<Instant>,
    /// The catalog revision in the clusters' agreement that the listing reflects.
    pub revision: u64,
    pub key_escrow: KeyEscrow,
    /// The available keys at the last full listing, and whether a user had then asked to discard
    /// the backups that cannot be decrypted (`InventoryParams::forget`).
    /// The last field is the retention in days.
    last_list_inputs: Option<(AvailableKeys, bool, i64)>,
    listing: Option<PartialListing>,
    /// The page of the first expired lineage at which deleting continues.
    prune_position: String,
    /// The store's major version at the last full listing.
    major: Option<u32>,
    /// The content of `line.json`, by lineage directory.
    lineages: BTreeMap<String, LineageMetadata>,
    /// Manifests of completed base backups, by object name.
    manifests: BTreeMap<String, BaseBackup>,
}

/// A full listing that is in progress.
#[derive(Default)]
struct PartialListing {
    /// Retention is evaluated as of this time, because the listing may lack later objects.
    started_at: Timestamp,
    /// Whether the requested base backup had completed by then.
    has_requested_backup: bool,
    position: String,
    /// The last object that was counted. An error can interrupt a page.
    last_name: String,
    lineages: BTreeMap<String, LineageSummary>,
    keys: BTreeSet<String>,
    manifests: BTreeMap<String, BaseBackup>,
}

fn corrupt_object_error(name: &str) -> TargetError {
    let message = format!(
        "failed to parse object {name} in the bucket; restore the object from a copy of the bucket, or delete the folder that contains \
         it"
    );
    TargetError::new(FailureReason::Protocol, message)
}

async fn read_json<T: DeserializeOwned>(
    bucket: &BackupBucket,
    name: &str,
) -> Result<Option<T>, TargetError> {
    let Some(bytes) = bucket.get(name, MAX_METADATA_BYTES).await? else {
        return Ok(None);
    };
    let parsed = serde_json::from_slice(&bytes);
    parsed.map(Some).map_err(|_| corrupt_object_error(name))
}

impl BackupCatalog {
    /// Keeps the cache if it describes `place`, and otherwise returns an empty one.
    #[must_use]
    pub fn for_folder(self, place: &BackupDestination) -> Self {
        let place = Some((place.bucket.clone(), place.folder.clone()));
        if self.location == place {
            return self;
        }
        Self {
            location: place,
            ..Self::default()
        }
    }

    /// Makes a full listing due if a cluster has announced a change of the base backups.
    pub fn set_revision(&mut self, revision: u64) {
        if mem::replace(&mut self.revision, revision) != revision {
            (self.last_full_list, self.listing) = (None, None);
        }
    }

    /// Returns whether a full listing is in progress, so that `inventory` may be outdated.
    #[must_use]
    pub fn is_listing(&self) -> bool {
        self.listing.is_some()
    }

    /// Returns whether the deletion of expired objects is to be continued.
    #[must_use]
    pub fn is_pruning(&self) -> bool {
        !self.is_listing() && !self.prune_position.is_empty()
    }

    /// Returns the number of completed base backups, including expired ones.
    #[must_use]
    pub fn base_backup_count(&self) -> usize {
        self.manifests.len()
    }

    /// Lists the whole directory or only the new WAL, if either is due. Returns `true` after a full
    /// listing. Only a full listing finds expired objects.
    ///
    /// Fails if the bucket is unreachable or a metadata object is corrupt.
    pub async fn refresh(
        &mut self,
        bucket: &BackupBucket,
        params: &InventoryParams<'_>,
        backup_completed: bool,
        now: Timestamp,
    ) -> Result<bool, TargetError> {
        let due = |at: Option<Instant>, after| at.is_none_or(|at| at.elapsed() >= after);
        let list_inputs = Some((params.keys.clone(), params.forget, params.keep_days));
        let params = &InventoryParams {
            major: params.major.or(self.major),
            ..*params
        };
        let mut full_list = backup_completed
            || self.major != params.major
            || self.is_listing()
            || self.last_list_inputs != list_inputs
            || due(self.last_full_list, self.relist_interval());
        if !full_list && due(self.last_wal_poll, WAL_POLL_INTERVAL) {
            full_list = self.poll_new_wal(bucket).await?;
            self.last_wal_poll = Some(Instant::now());
        }
        if !full_list {
            return Ok(false);
        }
        self.listing
            .take_if(|listing| backup_completed && !listing.has_requested_backup);
        let listing = self.listing.get_or_insert_with(|| PartialListing {
            started_at: now,
            has_requested_backup: backup_completed,
            ..PartialListing::default()
        });
        let advanced = listing
            .advance(bucket, &mut self.lineages, &self.manifests)
            .await;
        // The object store may have rejected the position.
        self.listing.take_if(|_| {
            advanced
                .as_ref()
                .is_err_and(|error| error.reason == FailureReason::Refused)
        });
        let is_complete = advanced?;
        if let Some(listing) = self.listing.take_if(|_| is_complete) {
            self.manifests = listing.manifests;
            self.key_escrow.set_listed(listing.keys);
            // A directory without lineage metadata was not written by Domicile, or is only now being
            // created.
            let lineages = Vec::from_iter(
                listing
                    .lineages
                    .into_values()
                    .filter(|l| l.segment_bytes > 0),
            );
            self.inventory = Some(inventory::build_inventory(
                &lineages,
                params,
                listing.started_at,
            ));
            self.prune_position.clear();
            (self.last_list_inputs, self.major) = (list_inputs, params.major);
            (self.last_full_list, self.last_wal_poll) =
                (Some(Instant::now()), Some(Instant::now()));
        }
        Ok(is_complete)
    }

    /// How long a full listing stays valid.
    fn relist_interval(&self) -> Duration {
        if self
            .inventory
            .as_ref()
            .is_some_and(|contents| contents.has_wal_gap)
        {
            GAP_RELIST_INTERVAL
        } else if self.prune_error.is_some() {
            WAL_POLL_INTERVAL
        } else {
            FULL_LIST_INTERVAL
        }
    }

    /// Lists the WAL objects that were added since the last listing. Returns whether a full listing
    /// is needed.
    async fn poll_new_wal(&mut self, bucket: &BackupBucket) -> Result<bool, TargetError> {
        let tail = self.inventory.as_mut().and_then(|c| c.wal_end.as_mut());
        let Some(tail) = tail else {
            return Ok(true);
        };
        let (prefix, after) = (
            format!("{}wal/", tail.dir),
            format!("{}{}", tail.dir, tail.last_object),
        );
        let (mut wal, mut last) = (WalSummary::new(tail.segment_bytes), None);
        let mut pages = bucket.list_pages(&prefix, &after);
        while let Some(page) = pages.next_page().await? {
            for mut object in page {
                object.name = object.name.split_off(tail.dir.len());
                wal.add(&object);
                last = Some(object.name);
            }
        }
        if let Some((end, written)) = wal.end() {
            if wal.first_gap(tail.end_lsn).is_some() {
                return Ok(true);
            }
            if end > tail.end_lsn {
                (tail.end_lsn, tail.uploaded_at) = (end, written);
            }
        }
        if let Some(last) = last {
            tail.last_object = last;
        }
        Ok(false)
    }

    /// Deletes the expired objects and returns their number. Objects under Object Lock are deleted
    /// later.
    ///
    /// On error, some objects may already have been deleted.
    pub async fn delete_expired(&mut self, bucket: &BackupBucket) -> Result<usize, TargetError> {
        let Some(BackupInventory { expired, .. }) = &mut self.inventory else {
            return Ok(0);
        };
        // Delete the manifests first, so that a backup never appears complete while chunks are
        // missing.
        let mut manifest_names = Vec::new();
        for (lineage_dir, expired) in &*expired {
            let (ExpiredObjects::All(bases)
            | ExpiredObjects::BeforeCutoff(
                PrunePlan {
                    base_backups: bases,
                    ..
                },
                _,
            )) = expired;
            let names = bases.iter();
            let names = names
                .map(|id| format!("{lineage_dir}{}{BACKUP_METADATA_FILE}", base_backup_dir(id)));
            manifest_names.extend(names.filter(|name| self.manifests.contains_key(name)));
        }
        for names in manifest_names.chunks(DELETE_BATCH_SIZE) {
            bucket.delete(names).await?;
        }
        self.manifests
            .retain(|name, _| !manifest_names.contains(name));
        let mut count = manifest_names.len();
        let started_at = Instant::now();
        while let Some(lineage) = expired.first_entry() {
            let (dir, objects) = (lineage.key(), lineage.get());
            let mut pages = bucket.list_pages(dir, "").resume_at(&self.prune_position);
            while let Some(page) = pages.next_page().await? {
                let names = expired_names(page, dir, objects);
                for names in names.chunks(DELETE_BATCH_SIZE) {
                    bucket.delete(names).await?;
                }
                count += names.len();
                pages
                    .position()
                    .unwrap_or_default()
                    .clone_into(&mut self.prune_position);
                if pages.position().is_some() && started_at.elapsed() >= TIME_SLICE {
                    return Ok(count);
                }
            }
            // Delete the lineage metadata last, because it is needed to interpret the other objects.
            if matches!(objects, ExpiredObjects::All(_)) {
                bucket.delete(&[format!("{dir}{LINEAGE_FILE}")]).await?;
                count += 1;
            }
            lineage.remove();
        }
        Ok(count)
    }
}

fn expired_names(
    page: Vec<BucketObject>,
    lineage_dir: &str,
    expired: &ExpiredObjects,
) -> Vec<String> {
    let names = page.into_iter().filter_map(|mut object| {
        object.name = object.name.split_off(lineage_dir.len());
        let is_expired = match expired {
            ExpiredObjects::All(_) => object.name != LINEAGE_FILE,
            ExpiredObjects::BeforeCutoff(cutoff, wal) => cutoff.should_delete(&object, wal),
        };
        is_expired.then(|| format!("{lineage_dir}{}", object.name))
    });
    names.collect()
}

impl PartialListing {
    /// Lists for one time slice, and returns whether the listing is complete. Cancel-safe.
    async fn advance(
        &mut self,
        bucket: &BackupBucket,
        metadata: &mut BTreeMap<String, LineageMetadata>,
        known_manifests: &BTreeMap<String, BaseBackup>,
    ) -> Result<bool, TargetError> {
        let (started_at, counted) = (Instant::now(), self.last_name.clone());
        let mut pages = bucket.list_pages("", "").resume_at(&self.position);
        while let Some(page) = pages.next_page().await? {
            for object in page.into_iter().skip_while(|object| object.name <= counted) {
                match inventory::object_kind(&object.name) {
                    inventory::ObjectKind::Lineage(folder, name) => {
                        let lineage = match self.lineages.entry(folder.to_owned()) {
                            Entry::Occupied(entry) => entry.into_mut(),
                            Entry::Vacant(entry) => {
                                entry.insert(new_summary(bucket, folder, metadata).await?)
                            }
                        };
                        if name.starts_with("base/") && name.ends_with(BACKUP_METADATA_FILE) {
                            let manifest = match known_manifests.get(&object.name) {
                                Some(manifest) => Some(manifest.clone()),
                                None => read_json::<BaseBackup>(bucket, &object.name).await?,
                            };
                            lineage.backups.extend(manifest.clone());
                            self.manifests
                                .extend(manifest.map(|manifest| (object.name.clone(), manifest)));
                        }
                        lineage.add(&BucketObject {
                            name: name.to_owned(),
                            ..object
                        });
                    }
                    inventory::ObjectKind::EscrowedKey => {
                        self.keys.insert(object.name.clone());
                    }
                    inventory::ObjectKind::Other => {}
                }
                self.last_name = object.name;
            }
            if let Some(position) = pages.position() {
                position.clone_into(&mut self.position);
                if started_at.elapsed() >= TIME_SLICE {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

/// The segment size and the major version are 0 if the lineage's metadata object is missing.
async fn new_summary(
    bucket: &BackupBucket,
    folder: &str,
    cache: &mut BTreeMap<String, LineageMetadata>,
) -> Result<LineageSummary, TargetError> {
    if !cache.contains_key(folder) {
        let metadata = read_json(bucket, &format!("{folder}{LINEAGE_FILE}")).await?;
        cache.extend(metadata.map(|metadata| (folder.to_owned(), metadata)));
    }
    let metadata = cache.get(folder);
    let mut summary = LineageSummary::new(folder, metadata.map_or(0, |m| m.segment_bytes));
    summary.major = metadata.map_or(0, |metadata| metadata.postgres);
    Ok(summary)
}

/// The progress of a requested base backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BaseBackupProgress {
    pub completed: bool,
    /// When the last chunk was uploaded. Only set if the backup is late.
    pub last_chunk_at: Option<Timestamp>,
}

/// Reads the progress of a requested base backup from the current lineage of the store with this
/// `uid`. The backup's chunks are listed only if the request is `late`, to detect a stall.
pub async fn base_backup_progress(
    bucket: &BackupBucket,
    uid: &str,
    requested: &WantedBackup,
    late: bool,
) -> Result<BaseBackupProgress, TargetError> {
    let folders = bucket.list_dirs("").await?;
    let own_lineages = folders.iter().filter_map(|folder| {
        let term = layout::parse_lineage_term(folder, Some(uid))?;
        Some((term, folder))
    });
    let Some((_, lineage_dir)) = own_lineages.max() else {
        return Ok(BaseBackupProgress::default());
    };
    let folder = format!("{lineage_dir}{}", base_backup_dir(&requested.id));
    let manifest = bucket
        .get(
            &format!("{folder}{BACKUP_METADATA_FILE}"),
            MAX_METADATA_BYTES,
        )
        .await?;
    let chunks = match late && manifest.is_none() {
        true => bucket.list(&folder, "").await?,
        false => Vec::new(),
    };
    Ok(BaseBackupProgress {
        completed: manifest.is_some(),
        last_chunk_at: chunks.iter().map(|chunk| chunk.last_modified).max(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_with_gap_is_relisted_after_a_minute() {
        let interval = |gap: bool| {
            let catalog = BackupCatalog {
                inventory: Some(BackupInventory {
                    has_wal_gap: gap,
                    ..BackupInventory::default()
                }),
                ..BackupCatalog::default()
            };
            catalog.relist_interval().as_secs()
        };
        assert_eq!((interval(true), interval(false)), (60, 3600));
    }
}
