//! The S3 connector's probe: verifies an erasure by listing what remains of the objects of a batch
//! of data subjects.
//!
//! A data subject is absent only if they have no version, no incomplete upload and no delete
//! marker, whose key may itself be personal data. Locked versions that are hidden by a delete
//! marker are counted separately.

use std::collections::HashSet;
use std::time::Duration;

use jiff::Timestamp;

use super::listing::{ListedVersion, SubjectObjects, VersionLister, record_error};
use super::object_lock::{LockStatus, legal_hold_failure, read_locks};
use domicile_buckets::{ObjectStoreClient, ObjectVersion};
use domicile_shared::target_error::TargetError;

/// The versions of a data subject that remain after an erasure because of Object Lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LockedVersions {
    /// Number of locked versions. They can only be read by version ID.
    pub versions: u64,
    /// When the last retention period ends. `None` if no version is locked.
    pub retained_until: Option<Timestamp>,
}

/// Why the probe of a data subject ended early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeStop {
    /// The data subject still has objects.
    Present,
    /// The data subject's objects could not be checked.
    Failed(TargetError),
}

impl From<TargetError> for ProbeStop {
    fn from(failure: TargetError) -> Self {
        Self::Failed(failure)
    }
}

/// Lists the objects of these data subjects and returns what remains of each.
pub async fn probe_objects(
    store: &ObjectStoreClient,
    batch: &[SubjectObjects],
    timeout: Duration,
) -> Result<Vec<Result<LockedVersions, ProbeStop>>, TargetError> {
    let mut results: Vec<Result<LockedVersions, ProbeStop>> =
        vec![Ok(LockedVersions::default()); batch.len()];
    let mut lister = VersionLister::new(batch, timeout);
    let mut markers: Vec<ListedVersion> = Vec::new();
    while let Some(listed) = lister.next_entries(store, &mut results).await? {
        let mut noncurrent = Vec::new();
        for listed in listed {
            match (listed.entry.is_latest, listed.entry.is_delete_marker) {
                (true, true) => markers.push(listed),
                (false, false) => noncurrent.push(listed),
                (true, false) | (false, true) => {
                    record_error(&mut results, listed.owner, ProbeStop::Present);
                }
            }
        }
        noncurrent.retain(|listed| results.get(listed.owner).is_some_and(Result::is_ok));
        let versions: Vec<&ObjectVersion> = noncurrent.iter().map(|f| &f.entry.version).collect();
        let locks = read_locks(store, &versions).await?;
        let mut locked = HashSet::new();
        for (listed, lock) in noncurrent.iter().zip(locks) {
            match lock {
                LockStatus::Unlocked => {
                    record_error(&mut results, listed.owner, ProbeStop::Present);
                }
                LockStatus::LegalHold => {
                    record_error(&mut results, listed.owner, legal_hold_failure());
                }
                LockStatus::RetainedUntil(until) => {
                    locked.insert(listed.entry.version.object.as_str());
                    if let Some(Ok(remaining)) = results.get_mut(listed.owner) {
                        remaining.versions += 1;
                        remaining.retained_until = remaining.retained_until.max(Some(until));
                    }
                }
            }
        }
        // A delete marker that hides no locked version still has to be deleted.
        markers.retain(|marker| {
            let object = marker.entry.version.object.as_str();
            let hides_locked = locked.contains(object);
            let is_incomplete = lister.unfinished.contains(object);
            if !hides_locked && !is_incomplete {
                record_error(&mut results, marker.owner, ProbeStop::Present);
            }
            !hides_locked && is_incomplete
        });
        lister.skip_failed_subjects(&results);
    }
    if results.iter().all(Result::is_err) {
        return Ok(results);
    }
    for (owner, upload) in lister.list_uploads(store).await? {
        let undecided = results.get(owner).is_some_and(Result::is_ok);
        if undecided && store.upload_exists(&upload).await? {
            record_error(&mut results, owner, ProbeStop::Present);
        }
    }
    Ok(results)
}
