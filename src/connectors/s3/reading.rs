//! Probes a bucket for the remaining objects of a batch of data subjects.
//!
//! A data subject is absent only if they have no version, no incomplete upload and no delete
//! marker, whose key may itself be personal data. Locked versions that are hidden by a delete
//! marker are counted separately.

use std::collections::HashSet;
use std::time::Duration;

use jiff::Timestamp;

use super::locks::{Lock, held, locks};
use super::walking::{Found, Person, Walk, fail};
use domicile_buckets::{ObjectStoreClient, ObjectVersion};
use domicile_ledger::failure::TargetError;

/// The versions of a data subject that remain after an erasure because of Object Lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Locked {
    /// Number of locked versions. They can only be read by version ID.
    pub versions: u64,
    /// When the last retention period ends. `None` if no version is locked.
    pub until: Option<Timestamp>,
}

/// Why the probe of a data subject ended early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The data subject still has objects.
    There,
    /// The data subject's objects could not be checked.
    Failed(TargetError),
}

impl From<TargetError> for Stop {
    fn from(failure: TargetError) -> Self {
        Self::Failed(failure)
    }
}

/// Lists the objects of these data subjects and returns what remains of each.
pub async fn read(
    store: &ObjectStoreClient,
    people: &[Person],
    whole: Duration,
) -> Result<Vec<Result<Locked, Stop>>, TargetError> {
    let mut answers: Vec<Result<Locked, Stop>> = vec![Ok(Locked::default()); people.len()];
    let mut walk = Walk::new(people, whole);
    let mut markers: Vec<Found> = Vec::new();
    while let Some(found) = walk.step(store, &mut answers).await? {
        let mut old = Vec::new();
        for found in found {
            match (found.entry.is_latest, found.entry.is_delete_marker) {
                (true, true) => markers.push(found),
                (false, false) => old.push(found),
                (true, false) | (false, true) => fail(&mut answers, found.who, Stop::There),
            }
        }
        old.retain(|found| answers.get(found.who).is_some_and(Result::is_ok));
        let versions: Vec<&ObjectVersion> = old.iter().map(|f| &f.entry.version).collect();
        let locks = locks(store, &versions).await?;
        let mut locked = HashSet::new();
        for (found, lock) in old.iter().zip(locks) {
            match lock {
                Lock::Free => fail(&mut answers, found.who, Stop::There),
                Lock::Held => fail(&mut answers, found.who, held()),
                Lock::Until(until) => {
                    locked.insert(found.entry.version.object.as_str());
                    if let Some(Ok(left)) = answers.get_mut(found.who) {
                        left.versions += 1;
                        left.until = left.until.max(Some(until));
                    }
                }
            }
        }
        // A delete marker that hides no locked version still has to be deleted.
        markers.retain(|marker| {
            let object = marker.entry.version.object.as_str();
            let hides = locked.contains(object);
            let waits = walk.unfinished.contains(object);
            if !hides && !waits {
                fail(&mut answers, marker.who, Stop::There);
            }
            !hides && waits
        });
        walk.skip_answered(&answers);
    }
    if answers.iter().all(Result::is_err) {
        return Ok(answers);
    }
    for (who, upload) in walk.uploads(store).await? {
        let open = answers.get(who).is_some_and(Result::is_ok);
        if open && store.upload_exists(&upload).await? {
            fail(&mut answers, who, Stop::There);
        }
    }
    Ok(answers)
}
