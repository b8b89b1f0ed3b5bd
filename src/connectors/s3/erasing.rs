//! Deletes the object versions and incomplete multipart uploads of a batch of data subjects.
//!
//! An object's current delete marker is deleted last, because older versions would otherwise become
//! visible again. A locked object gets a delete marker, so that it can only be read by version ID.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use super::copies::{Copied, note};
use super::locks::{Lock, held, locks};
use super::walking::{Found, Person, Walk, fail};
use domicile_buckets::{ObjectStoreClient, ObjectVersion, is_retryable_code, is_not_found_code};
use domicile_ledger::failure::{TargetError, FailureReason};

/// The result of erasing one data subject.
#[derive(Clone, Debug)]
pub struct Erased {
    /// Number of deleted versions and delete markers, per template.
    pub versions: Vec<u64>,
    /// Number of aborted multipart uploads.
    pub uploads: u64,
    /// Number of versions that remain until their retention period ends.
    pub locked: u64,
    pub copied: Copied,
}

/// One result per data subject.
pub type Answers = Vec<Result<Erased, TargetError>>;

/// Deletes everything at the locations of these data subjects.
pub async fn erase(
    store: &ObjectStoreClient,
    people: &[Person],
    names: usize,
    whole: Duration,
) -> Result<Answers, TargetError> {
    let nothing = Erased {
        versions: vec![0; names],
        uploads: 0,
        locked: 0,
        copied: Copied::No,
    };
    let mut answers = vec![Ok(nothing); people.len()];
    let mut walk = Walk::new(people, whole);
    let mut markers: Vec<Found> = Vec::new();
    // Objects that retain a version, and therefore also their delete marker.
    let mut kept: HashSet<String> = HashSet::new();
    while let Some(found) = walk.step(store, &mut answers).await? {
        let (latest, versions): (Vec<_>, Vec<_>) = found
            .into_iter()
            .partition(|f| f.entry.is_delete_marker && f.entry.is_latest);
        markers.extend(latest);
        if store.is_aws {
            note(store, &versions, &mut answers).await?;
        }
        let locked = remove(store, &versions, &mut answers, &mut kept).await?;
        let marked: HashSet<&str> = markers.iter().map(object).collect();
        let open: BTreeSet<ObjectVersion> = locked
            .into_iter()
            .filter(|object| !marked.contains(object.as_str()))
            .map(|object| ObjectVersion { object, id: None })
            .collect();
        let open: Vec<&ObjectVersion> = open.iter().collect();
        if !store.delete_versions(&open).await?.is_empty() {
            let words = "failed to add delete markers to objects retained by Object Lock; grant the access key s3:DeleteObject";
            return Err(TargetError::new(FailureReason::Refused, words).mark_maybe_applied());
        }
        let (later, mut now): (Vec<_>, Vec<_>) = markers
            .into_iter()
            .partition(|m| walk.unfinished.contains(object(m)));
        now.retain(|marker| !kept.contains(object(marker)));
        remove(store, &now, &mut answers, &mut kept).await?;
        markers = later;
        kept.retain(|object| walk.unfinished.contains(object));
    }
    for (who, upload) in walk.uploads(store).await? {
        if !store.upload_exists(&upload).await? {
            continue;
        }
        match store.abort_upload(&upload).await {
            Ok(()) => {
                if let Some(Ok(erased)) = answers.get_mut(who) {
                    erased.uploads += 1;
                }
            }
            Err(fault) if fault.is_not_found() => {}
            Err(fault) if fault.failure.reason == FailureReason::Refused => {
                fail(&mut answers, who, fault.failure);
            }
            Err(fault) => return Err(fault.failure),
        }
    }
    Ok(answers)
}

fn object(found: &Found) -> &str {
    &found.entry.version.object
}

/// Deletes these versions. Adds objects that retain a version to `retained`, and returns the locked
/// ones that were not in it yet.
async fn remove(
    store: &ObjectStoreClient,
    found: &[Found],
    answers: &mut Answers,
    kept: &mut HashSet<String>,
) -> Result<Vec<String>, TargetError> {
    let versions: Vec<&ObjectVersion> = found.iter().map(|f| &f.entry.version).collect();
    let left = store.delete_versions(&versions).await?;
    let mut stuck = Vec::new();
    for found in found {
        match left.get(&found.entry.version) {
            None => {
                if let Some(Ok(erased)) = answers.get_mut(found.who)
                    && let Some(count) = erased.versions.get_mut(found.name)
                {
                    *count += 1;
                }
            }
            Some(code) if is_not_found_code(code) => {}
            Some(code) if is_retryable_code(code) => {
                let words = "failed to delete some of the data subject's objects: the object store is overloaded or throttling \
                    requests";
                fail(
                    answers,
                    found.who,
                    TargetError::new(FailureReason::Unreachable, words).mark_maybe_applied(),
                );
                kept.insert(object(found).to_owned());
            }
            Some(_) => stuck.push(found),
        }
    }
    let versions: Vec<&ObjectVersion> = stuck.iter().map(|f| &f.entry.version).collect();
    let locks = locks(store, &versions)
        .await
        .map_err(TargetError::mark_maybe_applied)?;
    let mut locked = Vec::new();
    for (found, lock) in stuck.into_iter().zip(locks) {
        let new = kept.insert(object(found).to_owned());
        match lock {
            Lock::Until(_) => {
                if let Some(Ok(erased)) = answers.get_mut(found.who) {
                    erased.locked += 1;
                }
                if new {
                    locked.push(object(found).to_owned());
                }
            }
            Lock::Held => fail(answers, found.who, held().mark_maybe_applied()),
            Lock::Free => {
                let words = "the object store refused to delete some of the data subject's objects although they are not locked; grant \
                    the access key s3:DeleteObject and s3:DeleteObjectVersion";
                fail(
                    answers,
                    found.who,
                    TargetError::new(FailureReason::Refused, words).mark_maybe_applied(),
                );
            }
        }
    }
    Ok(locked)
}
