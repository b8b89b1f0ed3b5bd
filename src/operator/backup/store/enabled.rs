//! Reconciles a store whose backups are enabled and whose bucket this Kubernetes cluster may use.
//!
//! Every cluster lists the bucket and derives its own status, so the status is never written to the
//! coordination database. Only the leader schedules and prunes, but each cluster executes the
//! annotation on its own store object.

use anyhow::anyhow;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, ResourceExt};

use super::agreement::{SharedBackups, undeclared};
use super::backup_status::{self, BackupStatusFields};
use super::catalog::{self, BackupCatalog};
use super::cluster_health::ClusterHealth;
use super::inventory::InventoryParams;
use super::key_escrow::{self, WorkflowKeys};
use super::keys::BackupKeys;
use super::target::BackupTarget;
use super::{
    BUCKET_TIMEOUT, BackupController, health, pruning, restore, restore_test, scheduling, secret,
};
use crate::common::bucket_credentials::bucket_files;
use crate::common::context::format_error;
use crate::common::effective_policy::Problem;
use crate::common::mounted_files::refresh_mounted_files;
use crate::common::owned_objects::OwnedObjects;
use domicile_api::conditions::reasons;
use domicile_api::store_backup::{Backup, BackupStatus, WantedBackup};
use domicile_api::{PrivacyDataStore, labels, names};
use domicile_backup::bucket::BackupBucket;
use domicile_backup::mounted_secret::{RECIPIENTS_FILE, format_recipients};
use domicile_backup::retention;
use domicile_coordination::backup::{self, BackupAgreement, InstanceSettings};
use domicile_coordination::store_declaration::whole_store;
use domicile_rules::schedule::longest_interval_days;
use domicile_shared::target_error::{FailureReason, TargetError};

/// The time that new keys need to reach the instances. A base backup that is requested sooner might
/// be encrypted with a lost key.
const KEY_PROPAGATION_DELAY: SignedDuration = SignedDuration::from_secs(25);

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
    pub async fn reconcile(&self, mut status_update: BackupStatusFields) -> anyhow::Result<()> {
        let Self {
            controller,
            owned,
            store,
            spec,
            target,
            shared,
            now,
        } = *self;
        let mut keys = Box::pin(BackupKeys::ensure(
            owned,
            store,
            &controller.cached_keys(owned),
            now,
        ))
        .await?;
        controller.cache_keys(owned, keys.private_keys());
        let workflows = controller.references.workflows.state();
        let workflows = key_escrow::read_workflow_keys(owned, &workflows, &shared.view).await?;
        let uid = store.uid().unwrap_or_default();
        let mut catalog = controller.take_catalog(&uid).for_folder(&target.folder);
        catalog.set_revision(shared.agreement.catalog_revision);
        let mut status = status_update.backup.take().unwrap_or_default();
        status.region = Some(target.region.clone());
        let whole = Box::new(whole_store(store, &shared.view)?);
        let clusters = ClusterHealth {
            store: &whole,
            shared,
        };

        let (available_keys, archive) = (keys.available(), &shared.agreement.archive);
        let params = InventoryParams {
            uid: &archive.id,
            store_created_at: archive.created_at.as_ref().map(|at| at.0),
            keep_days: i64::from(spec.keep_days),
            keys: &available_keys,
            forget: self.annotation() == Some("forget")
                && keys.is_complete()
                && self.is_retention_known(),
        };
        let refreshed = refresh_catalog(&mut catalog, target, &params, &status, now);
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
            true => escrow_keys(&mut catalog, target, recipient, &keys, &workflows).await,
            false => Ok(()),
        };

        if let Some(inventory) = &catalog.inventory {
            backup_status::fill_from_inventory(&mut status, inventory);
        }
        let blocker = pending_keys_problem(&catalog, &keys)
            .or_else(|| clusters.backup_blocker(!status.backups.is_empty()));
        let wanted = refreshed.as_ref().ok().map(|refreshed| {
            let current = status
                .wanted
                .as_ref()
                .filter(|_| !refreshed.progress.completed);
            match blocker {
                Some(_) => current.cloned(),
                None => self.schedule(current, refreshed, &catalog, &keys, &clusters),
            }
        });
        let proposal = Proposal {
            can_list: refreshed.is_ok(),
            wanted: wanted.unwrap_or_else(|| status.wanted.clone()),
            instances: self.instance_settings(&keys, &catalog),
            prune_fails: catalog.prune_error.is_some(),
        };
        let (leads, agreed) = Box::pin(self.commit(&proposal, &workflows)).await?;
        let forgets = params.forget && self.has_same_settings(&agreed);
        status.wanted = agreed.wanted;
        if let Some(settings) = agreed.instances {
            self.update_instance_secret(settings).await?;
        }
        // A restore test that cannot start, for example because of a quota, is reported but does not
        // block backups.
        let requested = self.annotation() == Some("drill");
        let test_started = match &catalog.inventory {
            Some(inventory) if refreshed.is_ok() && keys.is_complete() && (leads || requested) => {
                let test_inputs = restore_test::RestoreTestInputs {
                    spec: spec.drill.as_ref(),
                    requested,
                    target,
                    inventory,
                };
                restore_test::reconcile(owned, store, &test_inputs, &mut status, now).await
            }
            inventory => {
                let collected =
                    restore_test::collect_result(owned, store, inventory.as_ref(), &mut status);
                collected.await.map(|_| false)
            }
        };
        let prune_error = match leads {
            true => catalog.prune_error.clone(),
            false => {
                catalog.prune_error = None;
                agreed.prune_fails_in.map(|cluster| {
                    format!("cluster {cluster} failed to delete expired backups; see the BackedUp condition in that cluster")
                })
            }
        };
        let bucket_error = match &refreshed {
            Err(failure) => Some(format!(
                "BackupLocation {}: {}",
                spec.location_ref.name, failure.detail
            )),
            Ok(_) => escrowed
                .err()
                .map(|error| format_error(&error))
                .or(prune_error),
        };
        let annotation_handled = match self.annotation() {
            Some("now") => status.wanted.is_some(),
            Some("drill") => matches!(test_started, Ok(true)),
            // Once a decryptable backup exists, the undecryptable ones are discarded and the request is
            // complete.
            Some("forget") => {
                let inventory = catalog.inventory.as_ref();
                inventory.is_some_and(|inventory| inventory.undecryptable.is_none())
            }
            _ => false,
        };
        let health_inputs = health::HealthInputs {
            namespace: owned.namespace(),
            store: owned.name(),
            spec,
            inventory: catalog.inventory.as_ref(),
            status: &status,
            instances: clusters.instances(),
            bucket_problem: target
                .problem
                .clone()
                .or(bucket_error.map(bucket_problem))
                .or(blocker),
            bucket_config: &target.observed,
        };
        let problem = health::find_problem(&health_inputs, now)
            .or_else(|| test_started.err().map(restore_test_problem));
        let note = health::warning_message(&health_inputs, clusters.warnings(&target.region), now);
        status_update.backup = Some(status);
        match problem {
            None => status_update.set_healthy(note),
            problem => status_update.set_problem(problem),
        }
        backup_status::write(owned.ctx, store, &status_update).await?;
        if let Some(value) = self.annotation().filter(|_| annotation_handled) {
            owned.remove_annotation(labels::BACKUP, value).await?;
        }

        let may_prune = (leads || forgets) && self.is_retention_known();
        if may_prune && refreshed.is_ok_and(|refreshed| refreshed.fully_listed) {
            Box::pin(self.prune(&mut catalog, &mut keys, &workflows)).await?;
        }
        controller.put_catalog(&uid, catalog);
        Ok(())
    }

    fn annotation(&self) -> Option<&str> {
        self.store
            .annotations()
            .get(labels::BACKUP)
            .map(String::as_str)
    }

    /// Listing the bucket can take minutes, during which the settings may have changed.
    fn has_same_settings(&self, agreed: &BackupAgreement) -> bool {
        let read = &self.shared.agreement;
        agreed.spec == read.spec && agreed.bucket == read.bucket
    }

    fn is_retention_known(&self) -> bool {
        undeclared(&self.shared.clusters).is_empty()
    }

    /// Returns the base backup to request, given the `current` request that has not completed.
    fn schedule(
        &self,
        current: Option<&WantedBackup>,
        refreshed: &RefreshResult,
        catalog: &BackupCatalog,
        keys: &BackupKeys,
        clusters: &ClusterHealth<'_>,
    ) -> Option<WantedBackup> {
        let inventory = catalog.inventory.as_ref()?;
        let keys_propagating = self.now.duration_since(keys.created_at()) < KEY_PROPAGATION_DELAY;
        if keys_propagating && inventory.undecryptable.is_some() {
            return current.cloned();
        }
        let inputs = scheduling::SchedulingInputs {
            schedule: &self.spec.schedule,
            instances: &clusters.backup_candidates(),
            region: &self.target.region,
            current,
            last_chunk_at: refreshed.progress.last_chunk_at,
            newest: inventory.newest.as_ref().map(|backup| backup.begun_at),
            has_gap_or_damaged_backup: inventory.has_wal_gap || inventory.damaged_backup.is_some(),
            requested: self.annotation() == Some("now"),
        };
        scheduling::desired_backup(&inputs, self.now)
    }

    /// Returns the settings for the instances, or `None` until this cluster holds an active key.
    fn instance_settings(
        &self,
        keys: &BackupKeys,
        catalog: &BackupCatalog,
    ) -> Option<InstanceSettings> {
        let mut recipients = keys.recipients(self.now);
        // Only the local keys have just been escrowed.
        recipients.retain(|day, _| keys.private_keys_by_day().any(|(held, _)| held == day));
        let oldest = catalog.inventory.as_ref().and_then(|c| c.oldest_backup);
        // The health check reports an invalid schedule.
        let interval_days = longest_interval_days(&self.spec.schedule, self.now).ok();
        let keep_days = u32::try_from(self.spec.keep_days).unwrap_or(u32::MAX);
        let escrow_days = catalog
            .key_escrow
            .residue_days(self.spec, &self.target.observed);
        (!recipients.is_empty()).then(|| InstanceSettings {
            recipients,
            tail_seconds: u64::try_from(self.spec.tail_seconds).unwrap_or(1),
            gone_after_days: interval_days
                .map(|days| retention::residue_days(keep_days, days).saturating_add(escrow_days)),
            oldest_day: oldest
                .filter(|_| self.is_retention_known())
                .map(retention::format_day),
        })
    }

    /// Commits the parts of the proposal that this cluster decides. Returns whether it leads, and
    /// the resulting agreement.
    async fn commit(
        &self,
        proposal: &Proposal,
        workflows: &WorkflowKeys,
    ) -> anyhow::Result<(bool, BackupAgreement)> {
        let read = &self.shared.agreement;
        let committed = self
            .shared
            .update(self.owned.ctx, self.store, |view, agreed| {
                // Only a cluster whose own manifest enables backups is a candidate to lead them.
                match self.store.spec.backup {
                    Some(_) => view.declare(backup::CANDIDATE_RECORD, &proposal.can_list)?,
                    None => view.withdraw(backup::CANDIDATE_RECORD),
                }
                workflows.declare_set_ids(view)?;
                let is_current = self.has_same_settings(agreed);
                let leads = is_current && backup::leads(view)?;
                if leads {
                    agreed.instances = proposal.instances.clone().or(agreed.instances.take());
                    agreed.prune_fails_in = proposal.prune_fails.then(|| view.local().to_owned());
                }
                if (leads || is_current && self.annotation() == Some("now"))
                    && agreed.catalog_revision == read.catalog_revision
                    && agreed.wanted != proposal.wanted
                {
                    agreed.wanted.clone_from(&proposal.wanted);
                    agreed.catalog_revision += 1;
                }
                Ok((leads, agreed.clone()))
            });
        Ok(committed.await?)
    }

    /// Writes the bucket configuration and the public keys to the instances' backup Secret.
    async fn update_instance_secret(&self, settings: InstanceSettings) -> anyhow::Result<()> {
        let Self {
            owned,
            store,
            target,
            now,
            ..
        } = *self;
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
    ) -> anyhow::Result<()> {
        // A different bucket may hold backups from the same days, so keep the keys for the whole
        // retention window, regardless of what this bucket contains.
        let interval_days = longest_interval_days(&self.spec.schedule, self.now).unwrap_or(1);
        let window_days = i64::from(self.spec.keep_days) + i64::from(interval_days);
        let window_start = retention::days_before(self.now, window_days);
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

/// The changes to the agreement that this cluster would make as the leader.
struct Proposal {
    can_list: bool,
    wanted: Option<WantedBackup>,
    instances: Option<InstanceSettings>,
    prune_fails: bool,
}

/// A backup's key is not lost while another cluster may still supply it.
fn pending_keys_problem(catalog: &BackupCatalog, keys: &BackupKeys) -> Option<Problem> {
    catalog.inventory.as_ref()?.undecryptable?;
    (!keys.is_complete()).then(|| Problem {
        reason: reasons::NOT_COORDINATED,
        message:
            "waiting for the backup keys of the other clusters; see the KeysReplicated condition"
                .to_owned(),
    })
}

fn bucket_problem(message: String) -> Problem {
    Problem {
        reason: reasons::BUCKET_FAILS,
        message,
    }
}

// Takes the error by value for use with `Option::map`.
#[allow(clippy::needless_pass_by_value)]
fn restore_test_problem(error: anyhow::Error) -> Problem {
    Problem {
        reason: reasons::REFUSED,
        message: format!("failed to run the restore test: {}", format_error(&error)),
    }
}

struct RefreshResult {
    progress: catalog::BaseBackupProgress,
    /// Whether the whole directory was listed.
    fully_listed: bool,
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
