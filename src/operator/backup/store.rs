//! The controller for the backups and restores of stores (replicated PostgreSQL clusters). A
//! store's instances (its PostgreSQL pods) upload the backups; this controller configures and
//! checks them.
//!
//! A reconcile of a store with backups has these steps:
//!
//! 1. Resolve the bucket, and check that the residency policy permits backups in the bucket's
//!    region ([`target`]).
//! 2. Create the daily encryption keys ([`keys`]).
//! 3. List and evaluate the bucket's contents ([`catalog`], [`inventory`], [`spans`]).
//! 4. Upload encrypted copies of the keys ([`key_escrow`]) and pass the configuration to the
//!    instances ([`secret`]).
//! 5. Request a base backup ([`scheduling`]) and start a restore test ([`restore_test`],
//!    [`restore_test_volume`]) if they are due. The API calls a restore test `drill`.
//! 6. Write the status ([`health`], [`backup_status`]).
//! 7. Delete expired backups and destroy their keys.
//!
//! [`restore`] bootstraps a store from a backup. It waits until the workflows (which execute
//! erasure requests) also erase from the new store ([`target_adoption`]), and collects the records
//! of past erasures that are not in the bucket yet ([`source_journal`]).
//!
//! A slow bucket never blocks the store controller or the backups of another store.

pub mod backup_status;
pub mod catalog;
pub mod health;
pub mod inventory;
pub mod key_escrow;
pub mod keys;
pub mod restore;
pub mod restore_test;
pub mod restore_test_volume;
pub mod scheduling;
pub mod secret;
pub mod source_journal;
pub mod spans;
pub mod target;
pub mod target_adoption;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::anyhow;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::runtime::reflector::ObjectRef;
use kube::{Api, ResourceExt};

use crate::common::context::{Context, backoff, call_api, format_error};
use crate::common::effective_policy::Problem;
use crate::common::mounted_files::refresh_mounted_files;
use crate::common::owned_objects::{OwnedObjects, is_conflict};
use crate::common::work_queue::{ObjectKey, QueueConfig, Requeue, WorkQueue};
use crate::topology::ReferenceCaches;
use crate::workflow::controller_state::WorkflowControllerState;
use backup_status::BackupStatusFields;
use catalog::BackupCatalog;
use domicile_api::conditions::reasons;
use domicile_api::store_backup::{Backup, BackupStatus, Restore};
use domicile_api::{PrivacyDataStore, labels, names};
use domicile_backup::bucket::BackupBucket;
use domicile_backup::mounted_secret::{RECIPIENTS_FILE, format_recipients};
use domicile_backup::retention;
use domicile_rules::schedule::longest_interval_days;
use domicile_shared::target_error::TargetError;
use inventory::InventoryParams;
use key_escrow::WorkflowKeySet;
use keys::{BackupKeys, PrivateKeys};
use restore::RestoreProgress;
use target::BackupTarget;

const QUEUE: QueueConfig = QueueConfig {
    controller: "backup",
    name_field: "store",
    debounce: Duration::from_secs(1),
    resync_interval: RESYNC_INTERVAL,
    // High, so that the stores of an unresponsive bucket leave capacity for the others.
    limits: [256, 256, 128],
};

const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between reconciles during a restore.
const RESTORE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The time that new keys need to reach the instances. A base backup that is requested sooner might
/// be encrypted with a lost key.
const KEY_PROPAGATION_DELAY: SignedDuration = SignedDuration::from_secs(25);
/// How long instances retain WAL for a bucket that they are no longer permitted to use. Permission
/// changes take minutes to propagate, and mistakes take hours to correct. The retained WAL is also
/// limited to a fraction of the volume.
const WAL_HOLD_PERIOD: SignedDuration = SignedDuration::from_hours(24);
/// Timeout for each phase that accesses the bucket: listing, key escrow and pruning.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(300);

/// The controller's dependencies and caches. The caches are safe to lose.
pub struct BackupController {
    ctx: Arc<Context>,
    references: Arc<ReferenceCaches>,
    workflows: Arc<WorkflowControllerState>,
    /// The cached listing of each store's directory in the bucket, by store UID.
    catalogs: Mutex<HashMap<String, BackupCatalog>>,
    /// Each store's backup keys by `namespace/name`, so that overwriting the key Secret loses no
    /// key.
    keys: Mutex<HashMap<String, PrivateKeys>>,
}

impl BackupController {
    #[must_use]
    pub fn new(references: Arc<ReferenceCaches>, workflows: Arc<WorkflowControllerState>) -> Self {
        Self {
            ctx: workflows.ctx.clone(),
            references,
            workflows,
            catalogs: Mutex::default(),
            keys: Mutex::default(),
        }
    }

    /// Takes a store's catalog out of the cache. The caller puts it back unless the reconcile
    /// fails.
    fn take_catalog(&self, uid: &str) -> BackupCatalog {
        let mut catalogs = self.catalogs.lock().unwrap_or_else(PoisonError::into_inner);
        catalogs.remove(uid).unwrap_or_default()
    }

    fn put_catalog(&self, uid: &str, catalog: BackupCatalog) {
        let mut catalogs = self.catalogs.lock().unwrap_or_else(PoisonError::into_inner);
        catalogs.insert(uid.to_owned(), catalog);
    }

    /// Returns the keys that the store had in the last reconcile.
    fn cached_keys(&self, owned: &OwnedObjects<'_>) -> PrivateKeys {
        let keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        let cache_key = format!("{}/{}", owned.namespace(), owned.name());
        keys.get(&cache_key).cloned().unwrap_or_default()
    }

    fn cache_keys(&self, owned: &OwnedObjects<'_>, private_keys: PrivateKeys) {
        let mut keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        keys.insert(
            format!("{}/{}", owned.namespace(), owned.name()),
            private_keys,
        );
    }

    fn evict_keys(&self, namespace: &str, name: &str) {
        let mut keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        keys.remove(&format!("{namespace}/{name}"));
    }
}

/// Runs the controller until the process exits.
pub async fn run(controller: Arc<BackupController>, queue: WorkQueue) {
    queue
        .run(QUEUE, |job| {
            let controller = controller.clone();
            async move {
                let result = Box::pin(reconcile(&controller, &job.key)).await;
                result.unwrap_or_else(|error| on_error(&controller.ctx, &job.key, &error))
            }
        })
        .await;
}

/// Returns whether this controller has any work to do for the store.
fn needs_reconcile(store: &PrivacyDataStore) -> bool {
    let has_status = store.status.as_ref().is_some_and(|s| s.backup.is_some());
    let paused = store
        .annotations()
        .get(labels::PAUSE_RECONCILIATION)
        .is_some_and(|v| v == "true");
    let is_terminating = store.metadata.deletion_timestamp.is_some();
    let has_spec = store.spec.backup.is_some() || store.spec.restore.is_some();
    !paused && !is_terminating && (has_spec || has_status)
}

async fn reconcile(
    controller: &BackupController,
    (namespace, name): &ObjectKey,
) -> anyhow::Result<Requeue> {
    // The store controller reports stores that fail to deserialize.
    let cached = controller
        .references
        .stores
        .get(&ObjectRef::new(name).within(namespace));
    if !cached.is_some_and(|store| needs_reconcile(&store)) {
        return Ok(Requeue::Never);
    }
    let ctx = &controller.ctx;
    // Bypass the cache: with a stale status, a base backup that was just requested would be
    // requested again.
    let api: Api<PrivacyDataStore> = Api::namespaced(ctx.client.clone(), namespace);
    let store = call_api("get the store", api.get_opt(name)).await?;
    let Some(store) = store.filter(needs_reconcile) else {
        controller.evict_keys(namespace, name);
        return Ok(Requeue::Never);
    };
    let requeue_after = Box::pin(reconcile_backups(controller, &store)).await?;
    ctx.metrics.count_success(namespace, &failure_key(name));
    Ok(if requeue_after < RESYNC_INTERVAL {
        Requeue::After(requeue_after)
    } else {
        Requeue::Resync
    })
}

/// Reconciles the backups or the restore of one store. Returns the delay until the next reconcile.
///
/// Bucket failures are reported in the store's status, not returned as errors.
pub async fn reconcile_backups(
    controller: &BackupController,
    store: &PrivacyDataStore,
) -> anyhow::Result<Duration> {
    let ctx = &*controller.ctx;
    let owned = OwnedObjects::new(ctx, store, "store", labels::STORE);
    let mut status_update = BackupStatusFields::from_store(store);
    let is_initialized = store
        .status
        .as_ref()
        .is_some_and(|s| s.system_identifier.is_some());
    if let Some(restore) = &store.spec.restore {
        if !is_initialized {
            reconcile_restore(controller, &owned, store, restore, &mut status_update).await?;
            backup_status::write(ctx, store, &status_update).await?;
            return Ok(RESTORE_POLL_INTERVAL);
        }
        if restore::needs_follow_up(status_update.restored.as_ref(), Timestamp::now()) {
            let pods = restore::list_instance_pods(&owned).await?;
            if let RestoreProgress::Completed(record) =
                restore::restore_progress(&pods, Timestamp::now())
            {
                restore::allow_eviction(&owned, &pods).await;
                status_update.restored = Some(*record);
            }
        }
    }
    match &store.spec.backup {
        Some(spec) => {
            let result = Box::pin(reconcile_enabled_backups(
                controller,
                &owned,
                store,
                spec,
                status_update.clone(),
            ))
            .await;
            if let Err(error) = result.as_ref()
                && !is_conflict(error)
            {
                status_update.set_problem(Some(Problem {
                    reason: reasons::APPLY_FAILED,
                    message: format_error(error),
                }));
                backup_status::write(ctx, store, &status_update).await?;
            }
            result?;
        }
        None => {
            secret::suspend_uploads(&owned, store, &names::backup_secret(owned.name()), None)
                .await?;
            restore_test::cancel(&owned).await?;
            controller.evict_keys(owned.namespace(), owned.name());
            // Existing backups stay in the bucket and can still be restored.
            let with_backups = status_update
                .backup
                .filter(|existing| !existing.backups.is_empty());
            status_update.backup = with_backups.map(|existing| BackupStatus {
                wanted: None,
                reason: None,
                message: None,
                ..existing
            });
            backup_status::write(ctx, store, &status_update).await?;
        }
    }
    Ok(RESYNC_INTERVAL)
}

/// Advances the restore of a store that is not initialized yet.
async fn reconcile_restore(
    controller: &BackupController,
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    restore: &Restore,
    status_update: &mut BackupStatusFields,
) -> anyhow::Result<()> {
    let state = restore::cancel_outdated(owned, store, restore).await?;
    let references = &controller.references;
    let (namespace, name) = (owned.namespace(), owned.name());
    let pending =
        target_adoption::find_pending_adoption(&controller.workflows, references, namespace, name);
    if let Some(problem) = pending.await? {
        status_update.set_problem(Some(problem));
        return Ok(());
    }
    let workflows = references.workflows.state();
    let prepared = restore::prepare(owned, store, restore, &workflows, &state);
    let (reason, message) = match prepared.await? {
        Err(problem) => (problem.reason, problem.message),
        Ok(()) => match restore::restore_progress(&state.pods, Timestamp::now()) {
            RestoreProgress::Pending => (
                reasons::STARTING,
                format!(
                    "waiting to restore the backup of {} before the store starts",
                    restore.store
                ),
            ),
            // While the status has this reason, admission rejects the removal of `spec.restore`.
            RestoreProgress::Running(previous_error) => {
                let previous_error =
                    previous_error.map(|cause| format!("; the previous attempt failed: {cause}"));
                let previous_error = previous_error.unwrap_or_default();
                (
                    reasons::RESTORING,
                    format!("restoring the backup of {}{previous_error}", restore.store),
                )
            }
            RestoreProgress::Failed(cause) => (
                reasons::RESTORE_FAILS,
                format!("failed to restore the backup of {}: {cause}", restore.store),
            ),
            RestoreProgress::Completed(record) => {
                restore::allow_eviction(owned, &state.pods).await;
                status_update.restored = Some(*record);
                (
                    reasons::STARTING,
                    "the backup has been restored and PostgreSQL is starting".to_owned(),
                )
            }
        },
    };
    let problem = Problem { reason, message };
    status_update.set_problem(Some(problem));
    Ok(())
}

/// Runs the seven numbered steps in the module header for a store that has backups enabled.
/// `status.backup.wanted` holds the outstanding request for a base backup.
async fn reconcile_enabled_backups(
    controller: &BackupController,
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    spec: &Backup,
    mut status_update: BackupStatusFields,
) -> anyhow::Result<()> {
    let (ctx, now) = (owned.ctx, Timestamp::now());
    let target = match target::resolve(ctx, store, &spec.location_ref.name).await? {
        Ok(target) => target,
        Err(refusal) => {
            if refusal.stop_uploads {
                let hold_wal_until = now.checked_add(WAL_HOLD_PERIOD)?;
                let secret = names::backup_secret(owned.name());
                secret::suspend_uploads(owned, store, &secret, Some(hold_wal_until)).await?;
                status_update.backup.get_or_insert_default().wanted = None;
            }
            restore_test::collect_result(owned, None, status_update.backup.get_or_insert_default())
                .await?;
            status_update.set_problem(Some(refusal.problem));
            return backup_status::write(ctx, store, &status_update).await;
        }
    };
    let mut keys = BackupKeys::ensure(owned, store, &controller.cached_keys(owned), now).await?;
    controller.cache_keys(owned, keys.private_keys());
    let workflows =
        key_escrow::read_workflow_keys(owned, &controller.references.workflows.state()).await?;
    let uid = store.uid().unwrap_or_default();
    let mut catalog = controller.take_catalog(&uid).for_folder(&target.folder);
    let mut status = status_update.backup.clone().unwrap_or_default();
    let annotation = store.annotations().get(labels::BACKUP).map(String::as_str);
    let instances = store.status.as_ref().map_or(&[][..], |s| &s.instances);

    let available_keys = keys.available();
    let params = InventoryParams {
        uid: &uid,
        store_created_at: store.creation_timestamp().map(|at| at.0),
        keep_days: i64::from(spec.keep_days),
        keys: &available_keys,
        forget: annotation == Some("forget"),
    };
    let refreshed = refresh_catalog(&mut catalog, &target, &params, &status, now);
    let refreshed = tokio::time::timeout(BUCKET_TIMEOUT, refreshed).await;
    let refreshed = refreshed.unwrap_or_else(|_| {
        let message = format!(
            "timed out after {}s listing the backups in the bucket",
            BUCKET_TIMEOUT.as_secs()
        );
        Err(TargetError::new(
            domicile_shared::target_error::FailureReason::Timeout,
            message,
        ))
    });
    // Escrow the keys before the instances encrypt anything with them.
    let recipient = spec.recovery_recipient.as_deref();
    let escrowed = match refreshed.is_ok() {
        true => escrow_keys(&mut catalog, &target, recipient, &keys, &workflows).await,
        false => Ok(()),
    };
    update_instance_secret(owned, store, spec, &target, &keys, &catalog, now).await?;
    if let Some(inventory) = &catalog.inventory {
        backup_status::fill_from_inventory(&mut status, inventory);
    }
    if let (Ok(refreshed), Some(inventory)) = (&refreshed, &catalog.inventory) {
        let inputs = scheduling::SchedulingInputs {
            schedule: &spec.schedule,
            instances,
            region: &target.region,
            current: status
                .wanted
                .as_ref()
                .filter(|_| !refreshed.progress.completed),
            last_chunk_at: refreshed.progress.last_chunk_at,
            newest: inventory.newest.as_ref().map(|backup| backup.begun_at),
            has_gap_or_damaged_backup: inventory.has_wal_gap || inventory.damaged_backup.is_some(),
            requested: annotation == Some("now"),
        };
        let keys_propagating = now.duration_since(keys.created_at()) < KEY_PROPAGATION_DELAY;
        status.wanted = match inventory.undecryptable {
            Some(_) if keys_propagating => inputs.current.cloned(),
            _ => scheduling::desired_backup(&inputs, now),
        };
    }
    // A restore test that cannot start, for example because of a quota, is reported but does not
    // block backups.
    let test_started = match &catalog.inventory {
        Some(inventory) if refreshed.is_ok() => {
            let test_inputs = restore_test::RestoreTestInputs {
                spec: spec.drill.as_ref(),
                requested: annotation == Some("drill"),
                target: &target,
                inventory,
            };
            restore_test::reconcile(owned, store, &test_inputs, &mut status, now).await
        }
        inventory => {
            let collected = restore_test::collect_result(owned, inventory.as_ref(), &mut status);
            collected.await.map(|_| false)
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
            .or_else(|| catalog.prune_error.clone()),
    };
    let annotation_handled = match annotation {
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
        instances,
        bucket_problem: target.problem.clone().or(bucket_error.map(bucket_problem)),
        bucket_config: &target.observed,
    };
    let problem = health::find_problem(&health_inputs, now)
        .or_else(|| test_started.err().map(restore_test_problem));
    let note = health::warning_message(&health_inputs, now);
    status_update.backup = Some(status);
    match problem {
        None => status_update.set_healthy(note),
        problem => status_update.set_problem(problem),
    }
    backup_status::write(ctx, store, &status_update).await?;
    if let Some(value) = annotation.filter(|_| annotation_handled) {
        owned.remove_annotation(labels::BACKUP, value).await?;
    }
    if refreshed.is_ok_and(|refreshed| refreshed.fully_listed) {
        // A different bucket may hold backups from the same days, so keep the keys for the whole
        // retention window, regardless of what this bucket contains.
        let interval_days = longest_interval_days(&spec.schedule, now).unwrap_or(1);
        let retention_window = i64::from(spec.keep_days) + i64::from(interval_days);
        let retention_window = retention::days_before(now, retention_window);
        let pruned = prune_expired(
            owned,
            &mut catalog,
            &target,
            &mut keys,
            &workflows,
            retention_window,
        );
        catalog.prune_error = pruned.await;
        controller.cache_keys(owned, keys.private_keys());
    }
    controller.put_catalog(&uid, catalog);
    Ok(())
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
    workflows: &[WorkflowKeySet],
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

/// Writes the bucket configuration and the public keys to the instances' backup Secret.
async fn update_instance_secret(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    spec: &Backup,
    target: &BackupTarget,
    keys: &BackupKeys,
    catalog: &BackupCatalog,
    now: Timestamp,
) -> anyhow::Result<()> {
    let mut folder = target.folder.clone();
    folder.store_uid = store.uid().unwrap_or_default();
    folder.tail_seconds = u64::try_from(spec.tail_seconds).unwrap_or(1);
    let oldest = catalog.inventory.as_ref().and_then(|c| c.oldest_backup);
    // The health check reports an invalid schedule.
    let interval_days = longest_interval_days(&spec.schedule, now).ok();
    let keep_days = u32::try_from(spec.keep_days).unwrap_or(u32::MAX);
    let escrow_days = catalog.key_escrow.residue_days(spec, &target.observed);
    folder.gone_after_days = interval_days
        .map(|days| retention::residue_days(keep_days, days).saturating_add(escrow_days));
    folder.oldest_day = oldest.map(retention::format_day);
    let mut files = secret::bucket_files(&folder, &target.credentials)?;
    let recipients = format_recipients(&keys.recipients(now));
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

/// Deletes expired backups and destroys their keys. Keys that are needed since `window_start` are
/// always kept. Returns the error message on failure.
async fn prune_expired(
    owned: &OwnedObjects<'_>,
    catalog: &mut BackupCatalog,
    target: &BackupTarget,
    keys: &mut BackupKeys,
    workflows: &[WorkflowKeySet],
    window_start: Timestamp,
) -> Option<String> {
    let inventory = catalog.inventory.as_ref();
    let is_sole_writer = inventory.is_some_and(|c| c.is_sole_writer);
    let oldest = inventory
        .and_then(|c| c.oldest_object)
        .map(|oldest| oldest.min(window_start));
    let work = async {
        let bucket = BackupBucket::open(&target.folder, &target.credentials.access)
            .map_err(|e| anyhow!(e.detail))?;
        let deleted =
            with_timeout("deleting expired backups", catalog.delete_expired(&bucket)).await;
        // Destroy the keys even if the deletion failed. Without the keys, the objects and any
        // copies of them are unreadable.
        if let Some(oldest) = oldest {
            let days = keys.expire(owned, oldest).await?;
            if !days.is_empty() {
                tracing::info!(store = owned.name(), ?days, "deleted expired backup keys");
            }
        }
        // Another cluster's escrowed keys have the same names. If that cluster is lost, they are
        // the only way to decrypt its backups.
        if is_sole_writer {
            let expired = catalog
                .key_escrow
                .expire(&bucket, &target.observed, workflows, oldest);
            with_timeout("deleting expired recovery keys", expired).await??;
        }
        let deleted =
            deleted?.map_err(|e| anyhow!("failed to delete expired backups: {}", e.detail))?;
        if deleted > 0 {
            tracing::info!(
                store = owned.name(),
                objects = deleted,
                "deleted expired backups"
            );
        }
        anyhow::Ok(())
    };
    work.await.err().map(|error| format_error(&error))
}

/// Limits one step of pruning, so that a slow deletion cannot prevent the destruction of keys.
async fn with_timeout<T>(action: &str, step: impl Future<Output = T>) -> anyhow::Result<T> {
    let seconds = BUCKET_TIMEOUT.as_secs();
    let result = tokio::time::timeout(BUCKET_TIMEOUT, Box::pin(step)).await;
    result.map_err(|_| anyhow!("timed out after {seconds}s {action}; the operator will try again"))
}

/// Returns the key for failure counting. The prefix distinguishes it from the store controller's
/// key.
fn failure_key(name: &str) -> String {
    format!("backup/{name}")
}

fn on_error(ctx: &Context, (namespace, name): &ObjectKey, error: &anyhow::Error) -> Requeue {
    let failures = ctx.metrics.count_failure(namespace, &failure_key(name));
    tracing::warn!(store = %name, %namespace, failures, error = format_error(error), "failed to reconcile backups");
    Requeue::After(backoff(failures))
}
