//! Merges the clusters' backup settings into one agreement, which all operators and instances
//! follow.
//!
//! `keepDays` is the maximum, so that a stale manifest deletes nothing. Every other setting, and
//! whether backups are enabled, stays until a majority of the clusters has another value.
//!
//! Each cluster keeps a copy of the agreement in its status and its backup Secret. If the document
//! has no agreement, these copies seed it. That covers a store in one cluster, a store that grows to
//! several, and a document that was reset.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{ClusterView, RecordError, majority};
use domicile_api::store_backup::{Backup, BackupArchive, RestoreTestResult, WantedBackup};

/// The name of each cluster's [`BackupDeclaration`], and of the shared [`BackupAgreement`].
pub const RECORD: &str = "backup";
/// The declaration of a cluster that can lead. Its value is whether it can list the bucket.
pub const CANDIDATE_RECORD: &str = "backup-candidate";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupDeclaration {
    pub spec: Option<Backup>,
    /// The bucket folder that `spec` refers to, if the cluster may use it.
    pub bucket: Option<String>,
    /// The bucket folder for which the cluster's instances have credentials.
    pub uploads_to: Option<String>,
    pub archive: BackupArchive,
    /// Whether a bucket may already have objects under `archive`.
    pub archive_in_use: bool,
}

/// The settings that change over time. Instances read them from the document, because the backup
/// Secret becomes stale while its cluster's operator is down.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct InstanceSettings {
    /// The public backup keys by day.
    pub recipients: BTreeMap<String, String>,
    pub tail_seconds: u64,
    /// The days after an erasure until no backup exposes the erased data.
    pub gone_after_days: Option<u32>,
    /// The day of the oldest retained base backup.
    pub oldest_day: Option<String>,
}

/// A cluster's declaration, and its copy of the agreement.
#[derive(Clone, Debug, Default)]
pub struct LocalBackupState {
    pub declaration: BackupDeclaration,
    pub instances: Option<InstanceSettings>,
    pub wanted: Option<WantedBackup>,
    pub last_test: Option<RestoreTestResult>,
}

/// No field changes while the store is idle, because every change is WAL that must be archived.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupAgreement {
    pub archive: BackupArchive,
    /// `None` while backups are disabled.
    pub spec: Option<Backup>,
    pub bucket: Option<String>,
    /// Whether backups are disabled, or no cluster may write to a bucket.
    pub suspended: bool,
    /// Never unset, because erasures must be recorded for as long as a backup may exist.
    pub instances: Option<InstanceSettings>,
    pub wanted: Option<WantedBackup>,
    pub last_test: Option<RestoreTestResult>,
    /// Changes with the base backups in the bucket, so that every cluster lists it again.
    pub catalog_revision: u64,
    /// The leader, if it fails to delete expired backups.
    pub prune_fails_in: Option<String>,
}

/// Each member's declaration, or `None` if it has made none.
pub type Declarations = BTreeMap<String, Option<BackupDeclaration>>;

pub fn declarations(view: &ClusterView) -> Result<Declarations, RecordError> {
    let mut declared = view.declarations(RECORD)?;
    let members = view.members().into_iter();
    Ok(members
        .map(|m| (m.to_owned(), declared.remove(m)))
        .collect())
}

/// Declares the local state and updates the agreement. Returns `None` while a cluster that has not
/// declared yet may have an archive to continue.
pub fn agree(
    view: &mut ClusterView,
    local: &LocalBackupState,
) -> Result<Option<BackupAgreement>, RecordError> {
    view.declare(RECORD, &local.declaration)?;
    let clusters = declarations(view)?;
    let Some(mut agreement) = view.shared(RECORD)?.or_else(|| seed(&clusters, local)) else {
        return Ok(None);
    };
    let declared = || clusters.values().flatten();
    agreement.spec = merge_spec(agreement.spec, &clusters);
    agreement.bucket = vote(&clusters, |d| d.bucket.clone())
        .or(agreement.bucket)
        .or_else(|| majority(declared().filter_map(|d| d.bucket.clone())));
    agreement.suspended = agreement.spec.is_none() || declared().all(|d| d.uploads_to.is_none());
    if agreement.suspended {
        agreement.wanted = None;
    }
    agreement.instances = agreement.instances.or_else(|| local.instances.clone());
    let finished_at = |test: &Option<RestoreTestResult>| test.as_ref().map(|t| t.finished_at.0);
    if finished_at(&local.last_test) > finished_at(&agreement.last_test) {
        agreement.last_test.clone_from(&local.last_test);
    }
    view.set_shared(RECORD, &agreement)?;
    Ok(Some(agreement))
}

/// A cluster that is archiving does not wait for the others, so that its backups continue.
fn seed(clusters: &Declarations, local: &LocalBackupState) -> Option<BackupAgreement> {
    let own = &local.declaration;
    if own.spec.is_some() && own.uploads_to.is_some() {
        return Some(BackupAgreement {
            archive: own.archive.clone(),
            spec: own.spec.clone(),
            bucket: own.uploads_to.clone(),
            wanted: local.wanted.clone(),
            ..BackupAgreement::default()
        });
    }
    let all: Option<Vec<_>> = clusters.values().map(Option::as_ref).collect();
    let created_at = |d: &BackupDeclaration| d.archive.created_at.as_ref().map(|at| at.0);
    let first = all?
        .into_iter()
        .min_by_key(|d| (!d.archive_in_use, created_at(d)))?;
    Some(BackupAgreement {
        archive: first.archive.clone(),
        ..BackupAgreement::default()
    })
}

/// Returns the value that more than half of all members have. Counting only those that have
/// declared would let the first cluster decide alone.
fn vote<T: PartialEq>(
    clusters: &Declarations,
    value: impl Fn(&BackupDeclaration) -> Option<T>,
) -> Option<T> {
    majority(clusters.values().map(|d| value(d.as_ref()?))).flatten()
}

fn merge_spec(current: Option<Backup>, clusters: &Declarations) -> Option<Backup> {
    fn field<T: PartialEq>(clusters: &Declarations, current: &Backup, get: fn(&Backup) -> T) -> T {
        vote(clusters, |d| d.spec.as_ref().map(get)).unwrap_or_else(|| get(current))
    }
    let specs = || clusters.values().flatten().filter_map(|d| d.spec.as_ref());
    let current = match vote(clusters, |d| Some(d.spec.is_some())) {
        Some(false) => None,
        Some(true) => current.or_else(|| specs().next().cloned()),
        None => current,
    }?;
    let keep_days = specs().map(|spec| spec.keep_days).max();
    Some(Backup {
        keep_days: keep_days.unwrap_or(current.keep_days),
        location_ref: field(clusters, &current, |s| s.location_ref.clone()),
        schedule: field(clusters, &current, |s| s.schedule.clone()),
        tail_seconds: field(clusters, &current, |s| s.tail_seconds),
        recovery_recipient: field(clusters, &current, |s| s.recovery_recipient.clone()),
        drill: field(clusters, &current, |s| s.drill.clone()),
    })
}

/// Returns whether the local cluster schedules base backups and restore tests, and prunes. If no
/// cluster can list the bucket, one still leads, so that the instances receive new keys.
pub fn leads(view: &ClusterView) -> Result<bool, RecordError> {
    let candidates = view.declarations::<bool>(CANDIDATE_RECORD)?;
    let listing = candidates.iter().filter(|(_, can_list)| **can_list);
    let leader = view.leader_among(listing.map(|(name, _)| name.as_str()));
    Ok(leader.map_or_else(|| view.leads(CANDIDATE_RECORD), |name| name == view.local()))
}

#[cfg(test)]
mod tests;
