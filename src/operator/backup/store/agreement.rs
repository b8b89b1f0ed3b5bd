//! Reads and changes the agreement of a store's Kubernetes clusters on their backups. A
//! single-cluster store agrees with itself in memory, on the basis of its status and backup Secret.

use anyhow::Context as _;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::ResourceExt;

use super::secret;
use super::target::{self, BackupTarget, TargetRejection};
use crate::common::bucket_credentials::SecretFiles;
use crate::common::context::Context;
use crate::common::effective_policy::Problem;
use crate::coordination::{CoordinationError, transact};
use domicile_api::PrivacyDataStore;
use domicile_api::conditions::reasons;
use domicile_api::store_backup::{Backup, BackupArchive};
use domicile_coordination::ClusterView;
use domicile_coordination::backup::{
    self, BackupAgreement, BackupDeclaration, Declarations, LocalBackupState,
};

/// Returns what the local cluster contributes. `files` is the instances' backup Secret, and `target`
/// the bucket that the local spec refers to.
pub(super) fn local_state(
    store: &PrivacyDataStore,
    files: &SecretFiles,
    target: Option<&BackupTarget>,
    now: Timestamp,
) -> LocalBackupState {
    let status = store.status.as_ref().and_then(|s| s.backup.clone());
    let status = status.unwrap_or_default();
    let instances = secret::parse_settings(files, now);
    LocalBackupState {
        declaration: BackupDeclaration {
            spec: store.spec.backup.clone(),
            bucket: target.map(|target| target.folder.folder_id()),
            uploads_to: secret::parse_destination(files).map(|folder| folder.folder_id()),
            archive_in_use: instances.is_some() || !status.backups.is_empty(),
            archive: status.archive.unwrap_or_else(|| BackupArchive {
                id: store.uid().unwrap_or_default(),
                created_at: store.creation_timestamp().map(|at| MicroTime(at.0)),
            }),
        },
        instances,
        wanted: status.wanted,
        last_test: status.last_drill,
    }
}

/// The agreement and the declarations at the start of a reconcile.
pub(super) struct SharedBackups {
    pub local: LocalBackupState,
    pub agreement: BackupAgreement,
    pub clusters: Declarations,
    pub view: ClusterView,
}

impl SharedBackups {
    pub async fn read(
        ctx: &Context,
        store: &PrivacyDataStore,
        local: LocalBackupState,
    ) -> Result<Self, CoordinationError> {
        let declare = |view: &mut ClusterView| Ok((backup::agree(view, &local)?, view.clone()));
        let (agreement, view) = transact(ctx, store, declare).await?;
        let clusters = backup::declarations(&view)?;
        let agreement = agreement.ok_or_else(|| {
            CoordinationError::Aborted(format!(
                "waiting for the backup settings of cluster {}: check that its operator is running and has the same release",
                undeclared(&clusters).join(", ")
            ))
        })?;
        Ok(Self {
            local,
            agreement,
            clusters,
            view,
        })
    }

    /// Changes the current agreement, which may be newer than `self.agreement`.
    pub async fn update<R: Send>(
        &self,
        ctx: &Context,
        store: &PrivacyDataStore,
        change: impl Fn(&mut ClusterView, &mut BackupAgreement) -> anyhow::Result<R> + Sync,
    ) -> Result<R, CoordinationError> {
        transact(ctx, store, |view| {
            let agreement = backup::agree(view, &self.local)?;
            let mut agreement = agreement.context("the coordination database was just reset")?;
            let result = change(view, &mut agreement)?;
            view.set_shared(backup::RECORD, &agreement)?;
            Ok(result)
        })
        .await
    }

    /// Returns the local access to the agreed bucket. If the local spec does not lead to it
    /// (`own`), the BackupLocation that the other clusters name may, so archiving continues while a
    /// change is rolled out.
    pub async fn resolve_target(
        &self,
        ctx: &Context,
        store: &PrivacyDataStore,
        agreed: &Backup,
        own: Option<Result<BackupTarget, TargetRejection>>,
    ) -> anyhow::Result<Result<BackupTarget, TargetRejection>> {
        let bucket = self.agreement.bucket.as_deref();
        let is_agreed = |target: &BackupTarget| Some(&*target.folder.folder_id()) == bucket;
        let name = &agreed.location_ref.name;
        let same_name = store.spec.backup.as_ref().map(|b| &b.location_ref.name) == Some(name);
        let resolved = match own {
            Some(own) if same_name || own.as_ref().is_ok_and(is_agreed) => own,
            _ => target::resolve(ctx, store, name).await?,
        };
        Ok(match resolved {
            Ok(target) if !is_agreed(&target) => Err(TargetRejection {
                problem: Problem {
                    reason: reasons::CLUSTERS_DIFFER,
                    message: format!(
                        "BackupLocation {name} refers to {}, but the store uses {} until a majority of its clusters agree on a change; \
                         apply the same BackupLocation in every cluster",
                        target.folder.folder_id(),
                        bucket.unwrap_or("no bucket")
                    ),
                },
                stop_uploads: true,
            }),
            resolved => resolved,
        })
    }
}

/// Returns the clusters whose settings, including `keepDays`, are unknown.
pub(super) fn undeclared(clusters: &Declarations) -> Vec<&str> {
    let undeclared = clusters.iter().filter(|(_, declared)| declared.is_none());
    undeclared.map(|(name, _)| name.as_str()).collect()
}

/// Lets another cluster lead. A failure needs no handling, because it closes the operator's session,
/// and a cluster without a session does not lead.
pub(super) async fn resign(ctx: &Context, store: &PrivacyDataStore) {
    let withdraw = |view: &mut ClusterView| {
        view.withdraw(backup::CANDIDATE_RECORD);
        Ok(())
    };
    let _ = transact(ctx, store, withdraw).await;
}
