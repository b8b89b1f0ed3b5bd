//! Reconciles a store whose backups are enabled and whose bucket this Kubernetes cluster may use.
//!
//! Every cluster lists the bucket and derives its own status, so the status is never written to the
//! coordination database. Only the leader schedules and prunes, but each cluster executes the
//! annotation on its own store object.

use anyhow::anyhow;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, ResourceExt};

use super::agreement::SharedBackups;
use super::backup_status::{self, BackupStatusFields};
use super::catalog::{self, BackupCatalog};
use super::cluster_health::ClusterHealth;
use super::inventory::InventoryParams;
use super::key_escrow::{self, WorkflowKeys};
use super::keys::BackupKeys;
use super::plan::{self, ObservedBackups, Proposal, RefreshResult};
use super::readability::RetainedKeys;
use super::target::BackupTarget;
use super::{BUCKET_TIMEOUT, BackupController, pruning, restore, restore_test, scheduling, secret};
use crate::common::bucket_credentials::bucket_files;
use crate::common::context::format_error;
use crate::common::lock;
use crate::common::mounted_files::refresh_mounted_files;
use crate::common::owned_objects::OwnedObjects;
use domicile_api::store_backup::{Backup, BackupStatus};
use domicile_api::{PrivacyDataStore, labels, names};
use domicile_backup::bucket::BackupBucket;
use domicile_backup::mounted_secret::{RECIPIENTS_FILE, format_recipients};
use domicile_coordination::backup::{self, BackupAgreement, InstanceSettings};
use domicile_coordination::store_declaration::whole_store;
use domicile_shared::target_error::{FailureReason, TargetError};

/// The inputs of one reconcile.
pub(super) struct EnabledBackups<'a> {
    pub controller: &'a BackupController,
    pub owned: &'a OwnedObjects<'a>,
    pub store: &'a PrivacyDataStore,
    /// The agreed settings, which may differ from the local `spec.backup`.
    pub spec: &'a Backup,
    pub target: &'a BackupTarget,
    pub shared: &'a SharedBackups,
    pub now: Timestamp,
}

impl EnabledBackups<'_> {
    /// Runs steps 2 to 7 in the header of the parent module.
    pub async fn reconcile(&self, status_update: BackupStatusFields) -> anyhow::Result<()> {
        let (catalogs, uid) = (
            &self.controller.catalogs,
            self.store.uid().unwrap_or_default(),
        );
        let cached = lock(catalogs).remove(&uid);
        let mut catalog = cached.unwrap_or_default().for_folder(&self.target.folder);
        let result = Box::pin(self.reconcile_with(&mut catalog, status_update)).await;
        // A failure may have skipped the pruning that follows a listing, which must then be repeated.
        if result.is_ok() || catalog.is_listing() || catalog.is_pruning() {
            lock(catalogs).insert(uid, catalog);
        }
        result
    }

    async fn reconcile_with(
        &self,
        catalog: &mut BackupCatalog,
        mut status_update: BackupStatusFields,
    ) -> anyhow::Result<()> {
        let (controller, owned, store) = (self.controller, self.owned, self.store);
        let (target, shared, now) = (self.target, self.shared, self.now);
        let previous = controller.cached_keys(owned);
        let mut keys = Box::pin(BackupKeys::ensure(owned, store, &previous, now)).await?;
        controller.cache_keys(owned, keys.private_keys());
        let workflows = controller.references.workflows.state();
        let workflows = key_escrow::read_workflow_keys(owned, &workflows, &shared.view).await?;

        catalog.set_revision(shared.agreement.catalog_revision);
        let mut status = status_update.backup.take().unwrap_or_default();
        status.region = Some(target.region.clone());
        let whole = Box::new(whole_store(store, &shared.view)?);

        let observed = self.observe(&whole, catalog, &keys, &workflows, &status);
        let observed = Box::pin(observed).await;
        let inventory = observed.catalog.inventory.as_ref();
        if let Some(inventory) = inventory {
            backup_status::fill_from_inventory(&mut status, inventory);
            backup_status::exclude_import(&mut status, store);
            let available = keys.available();
            let escrow = &observed.catalog.key_escrow;
            let retained = RetainedKeys {
                oldest_day: available.days.first().map(String::as_str),
                oldest_escrowed_day: escrow.oldest_day(),
                escrow_residue_days: escrow.residue_days(self.spec, &target.observed),
                oldest_backup: inventory.oldest_backup,
            };
            status.readable_since = retained.readable_since();
        }
        let proposal = observed.propose(&status);
        let (leads, agreed) = Box::pin(self.commit(&observed, &proposal, &workflows)).await?;
        let plan = observed.plan(&status, leads, &agreed);

        status.wanted = agreed.wanted;
        if let Some(settings) = agreed.instances {
            self.update_instance_secret(settings).await?;
        }
        // A restore test that cannot start, for example because of a quota, is reported but does not
        // block backups.
        let test_started = match &plan.restore_test {
            Some(inputs) => restore_test::reconcile(owned, store, inputs, &mut status, now).await,
            None => restore_test::collect_result(owned, store, inventory, &mut status)
                .await
                .map(|_| false),
        };
        let handled = observed.handled_annotation(&status, matches!(test_started, Ok(true)));
        let health = observed.assess(&status, plan.bucket_problem, test_started.err());
        if inventory.is_none() && status.backups.is_empty() && status.reason.is_none() {
            status.reason = Some(domicile_api::conditions::reasons::FIRST_BACKUP.to_owned());
            status.message = Some("listing the backups in the bucket".to_owned());
        }
        status_update.backup = Some(status);
        match health {
            // Until the first listing is complete, the last assessment stands.
            Ok(_) if inventory.is_none() => {}
            Ok(note) => status_update.set_healthy(note),
            Err(problem) => status_update.set_problem(Some(problem)),
        }
        backup_status::write(owned.ctx, store, &status_update).await?;
        if let Some(value) = handled {
            owned.remove_annotation(labels::BACKUP, value).await?;
        }

        if let Some(window_start) = plan.prune_window_start {
            Box::pin(self.prune(catalog, &mut keys, &workflows, window_start)).await?;
        } else if !leads {
            catalog.prune_error = None;
        }

        Ok(())
    }

    /// Lists the bucket and escrows the keys. `whole` has the instances of all clusters.
    async fn observe<'a>(
        &'a self,
        whole: &'a PrivacyDataStore,
        catalog: &'a mut BackupCatalog,
        keys: &BackupKeys,
        workflows: &WorkflowKeys,
        status: &BackupStatus,
    ) -> ObservedBackups<'a> {
        let (spec, target, shared, now) = (self.spec, self.target, self.shared, self.now);
        let (available_keys, archive) = (keys.available(), &shared.agreement.archive);
        let params = InventoryParams {
            uid: &archive.id,
            store_created_at: archive.created_at.as_ref().map(|at| at.0),
            keep_days: i64::from(spec.keep_days),
            keys: &available_keys,
            major: crate::store::upgrade::running_major(self.store),
            forget: plan::forgets(self.store, shared, keys.is_complete()),
        };
        let refreshed = refresh_catalog(catalog, target, &params, status, now);
        let refreshed = tokio::time::timeout(BUCKET_TIMEOUT, refreshed).await;
        let refreshed = refreshed.unwrap_or_else(|_| {
            let message = format!(
                "timed out after {}s listing the backups in the bucket",
                BUCKET_TIMEOUT.as_secs()
            );
            Err(TargetError::new(FailureReason::Timeout, message))
        });
        // Escrow the keys before the instances encrypt anything with them.
        let recipient = spec.recovery_recipient.as_deref();
        let escrowed = match refreshed.is_ok() {
            true => escrow_keys(catalog, target, recipient, keys, workflows).await,
            false => Ok(()),
        };
        let mut recipients = keys.recipients(now);
        // Only the local keys have just been escrowed.
        recipients.retain(|day, _| keys.private_keys_by_day().any(|(held, _)| held == day));
        ObservedBackups {
            store: self.store,
            spec,
            target,
            shared,
            clusters: ClusterHealth {
                store: whole,
                shared,
            },
            catalog,
            refreshed,
            escrow_error: escrowed.err().map(|error| format_error(&error)),
            has_all_keys: keys.is_complete(),
            keys_created_at: keys.created_at(),
            recipients,
            now,
        }
    }

    /// Returns whether this cluster leads, and the committed agreement.
    async fn commit(
        &self,
        observed: &ObservedBackups<'_>,
        proposal: &Proposal,
        workflows: &WorkflowKeys,
    ) -> anyhow::Result<(bool, BackupAgreement)> {
        let (ctx, can_list) = (self.owned.ctx, observed.refreshed.is_ok());
        let committed = self.shared.update(ctx, self.store, |view, agreed| {
            // Only a cluster whose own manifest enables backups is a candidate to lead them.
            match self.store.spec.backup {
                Some(_) => view.declare(backup::CANDIDATE_RECORD, &can_list)?,
                None => view.withdraw(backup::CANDIDATE_RECORD),
            }
            workflows.declare_set_ids(view)?;
            let leads = observed.merge_proposal(proposal, view, agreed)?;
            Ok((leads, agreed.clone()))
        });
        Ok(committed.await?)
    }

    /// Writes the bucket configuration and the public keys to the instances' backup Secret.
    async fn update_instance_secret(&self, settings: InstanceSettings) -> anyhow::Result<()> {
        let (owned, store, target, now) = (self.owned, self.store, self.target, self.now);
        let mut folder = target.folder.clone();
        folder
            .store_uid
            .clone_from(&self.shared.agreement.archive.id);
        folder.tail_seconds = settings.tail_seconds;
        folder.gone_after_days = settings.gone_after_days;
        folder.oldest_day = settings.oldest_day;
        let mut files = bucket_files(&folder, &target.credentials)?;
        let recipients = format_recipients(&settings.recipients);
        files.insert(RECIPIENTS_FILE.to_owned(), recipients.into_bytes());
        let secret = names::backup_secret(owned.name());
        let written = secret::put(owned, store, &secret, files).await?;
        if written.changed {
            // Best effort: otherwise the kubelet updates the files at its next sync.
            if let Ok(pods) = restore::list_instance_pods(owned).await {
                let api: Api<Pod> = Api::namespaced(owned.ctx.client.clone(), owned.namespace());
                refresh_mounted_files(&api, &pods, &now.to_string()).await;
            }
        }
        Ok(())
    }

    async fn prune(
        &self,
        catalog: &mut BackupCatalog,
        keys: &mut BackupKeys,
        workflows: &WorkflowKeys,
        window_start: Timestamp,
    ) -> anyhow::Result<()> {
        let backups_before = catalog.base_backup_count();
        let pruned = pruning::prune_expired(
            self.owned,
            catalog,
            self.target,
            keys,
            workflows,
            window_start,
        );
        catalog.prune_error = Box::pin(pruned).await;
        self.controller.cache_keys(self.owned, keys.private_keys());
        if catalog.base_backup_count() < backups_before && self.shared.view.is_multi_cluster() {
            let announced = self.shared.update(self.owned.ctx, self.store, |_, agreed| {
                agreed.catalog_revision += 1;
                Ok(agreed.catalog_revision)
            });
            // Listing again would loop on a locked backup, which is deleted after every listing.
            let revision = Box::pin(announced).await?;
            if revision == catalog.revision + 1 {
                catalog.revision = revision;
            }
        }
        Ok(())
    }
}

/// Reads the progress of the requested base backup, and refreshes the catalog.
async fn refresh_catalog(
    catalog: &mut BackupCatalog,
    target: &BackupTarget,
    params: &InventoryParams<'_>,
    status: &BackupStatus,
    now: Timestamp,
) -> Result<RefreshResult, TargetError> {
    let bucket = BackupBucket::open(&target.folder, &target.credentials.access)?;
    let progress = match &status.wanted {
        Some(requested) => {
            let late = scheduling::is_late(requested, now);
            catalog::base_backup_progress(&bucket, params.uid, requested, late).await?
        }
        None => catalog::BaseBackupProgress::default(),
    };
    let fully_listed = catalog
        .refresh(&bucket, params, progress.completed, now)
        .await?;
    Ok(RefreshResult {
        progress,
        fully_listed,
    })
}

/// Uploads the keys to the bucket, encrypted for the recovery recipient.
async fn escrow_keys(
    catalog: &mut BackupCatalog,
    target: &BackupTarget,
    recipient: Option<&str>,
    keys: &BackupKeys,
    workflows: &WorkflowKeys,
) -> anyhow::Result<()> {
    let bucket = BackupBucket::open(&target.folder, &target.credentials.access)
        .map_err(|e| anyhow!(e.detail))?;
    let upload = catalog
        .key_escrow
        .upload_missing(&bucket, recipient, keys, workflows);
    tokio::time::timeout(BUCKET_TIMEOUT, upload).await.unwrap_or_else(|_| {
        Err(anyhow!(
            "timed out after {}s uploading recovery keys (spec.backup.recoveryRecipient) to bucket \"{}\"; check that the object store \
             is reachable",
            BUCKET_TIMEOUT.as_secs(),
            target.folder.bucket.bucket
        ))
    })
}
