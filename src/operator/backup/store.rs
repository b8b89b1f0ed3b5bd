//! The controller for the backups and restores of stores. A store's instances upload the backups;
//! this controller configures and checks them.
//!
//! A reconcile of a store with backups has these steps:
//!
//! 1. Agree on the settings with the store's other Kubernetes clusters (`agreement`). Resolve the
//!    bucket, and check that the residency policy permits backups in its region ([`target`]).
//!    `enabled` runs the remaining steps, and `plan` makes their decisions.
//! 2. Create the daily encryption keys ([`keys`]).
//! 3. List and evaluate the bucket's contents ([`catalog`], [`inventory`], [`spans`]).
//! 4. Upload encrypted copies of the keys ([`key_escrow`]) and pass the configuration to the
//!    instances ([`secret`]).
//! 5. Request a base backup ([`scheduling`]) and start a restore test ([`restore_test`],
//!    [`restore_test_volume`]) if they are due. The API calls a restore test `drill`.
//! 6. Write the status ([`health`], `cluster_health`, `readability`, [`backup_status`]).
//! 7. Delete expired backups and destroy their keys (`pruning`).
//!
//! [`restore`] bootstraps a store from a backup. It waits until the workflows also erase from the
//! new store ([`target_adoption`]), and collects the records of past erasures that are not in the
//! bucket yet ([`source_journal`]).
//!
//! A slow bucket never blocks the store controller or the backups of another store.

mod agreement;
pub mod backup_status;
pub mod catalog;
mod cluster_health;
mod enabled;
mod erasure_history;
pub mod health;
mod import_source;
pub mod inventory;
pub mod key_escrow;
pub mod keys;
mod plan;
mod pruning;
mod readability;
mod residency;
pub mod restore;
pub mod restore_test;
pub mod restore_test_volume;
pub mod scheduling;
pub mod secret;
mod source_access;
pub mod source_journal;
pub mod spans;
pub mod target;
pub mod target_adoption;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kube::runtime::reflector::ObjectRef;
use kube::{Api, ResourceExt};

use crate::common::context::{Context, backoff, call_api, format_error};
use crate::common::effective_policy::Problem;
use crate::common::lock;
use crate::common::metadata::is_paused;
use crate::common::owned_objects::{OwnedObjects, is_conflict};
use crate::common::references::ReferenceCaches;
use crate::common::work_queue::{ObjectKey, QueueConfig, Requeue, WorkQueue};
use crate::coordination::CoordinationError;
use crate::coordination::local_cluster::select_local_cluster;
use crate::store::backup_conditions::backed_up_condition;
use crate::store::recorded_status::is_shutting_down;
use crate::workflow::controller_state::WorkflowControllerState;
use agreement::SharedBackups;
use backup_status::BackupStatusFields;
use catalog::BackupCatalog;
use domicile_api::conditions::reasons;
use domicile_api::store_backup::Restore;
use domicile_api::{BackupLocation, PrivacyDataStore, labels, names};
use enabled::EnabledBackups;
use keys::PrivateKeys;
use restore::RestoreProgress;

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

    /// Returns the keys that the store had in the last reconcile.
    fn cached_keys(&self, owned: &OwnedObjects<'_>) -> PrivateKeys {
        let keys = lock(&self.keys);
        let cache_key = format!("{}/{}", owned.namespace(), owned.name());
        keys.get(&cache_key).cloned().unwrap_or_default()
    }

    fn cache_keys(&self, owned: &OwnedObjects<'_>, private_keys: PrivateKeys) {
        let cache_key = format!("{}/{}", owned.namespace(), owned.name());
        lock(&self.keys).insert(cache_key, private_keys);
    }

    fn evict_keys(&self, namespace: &str, name: &str) {
        lock(&self.keys).remove(&format!("{namespace}/{name}"));
    }

    /// Drops the keys of a deleted store, which would survive the deletion of their Secret, and the
    /// catalogs of all deleted stores.
    fn forget_store(&self, namespace: &str, name: &str) {
        self.evict_keys(namespace, name);
        let stores = self.references.stores.state();
        let uids: HashSet<_> = stores.iter().flat_map(|s| &s.metadata.uid).collect();
        lock(&self.catalogs).retain(|uid, _| uids.contains(uid));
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

/// Stops the uploads and the restore test of a paused store if its namespace's policy forbids them.
pub async fn enforce_namespace_policy(
    ctx: &Context,
    store: &PrivacyDataStore,
) -> anyhow::Result<Requeue> {
    let owned = &OwnedObjects::new(ctx, store, "store", labels::STORE);
    let policies = residency::StorePolicies::read(ctx, store).await?;
    if let Some(permissions) = &policies.namespace {
        restore_test::cancel_if_forbidden(owned, permissions).await?;
    }
    let mut region = None;
    if let Some(backup) = store
        .spec
        .backup
        .as_ref()
        .filter(|_| policies.namespace.is_some())
    {
        let locations = Api::<BackupLocation>::namespaced(ctx.client.clone(), owned.namespace());
        let location = locations.get_opt(&backup.location_ref.name);
        let location = Box::pin(call_api("get the BackupLocation", location)).await?;
        region = location.map(|location| location.spec.region);
    }
    if let Some(rejection) = target::namespace_rejection(&policies, store, region.as_deref()) {
        let hold_wal_until = Some(Timestamp::now().checked_add(WAL_HOLD_PERIOD)?);
        let files = secret::read_backup_files(owned).await?;
        secret::suspend_uploads(owned, store, &files, None, hold_wal_until).await?;
        let mut status_update = BackupStatusFields::from_store(store);
        status_update.set_problem(Some(rejection.problem));
        backup_status::write(ctx, store, &status_update).await?;
    }
    Ok(Requeue::Resync)
}

/// Returns whether this controller has any work to do for the store.
fn needs_reconcile(store: &PrivacyDataStore) -> bool {
    let has_status = store.status.as_ref().is_some_and(|s| s.backup.is_some());
    let has_spec =
        store.spec.backup.is_some() || store.spec.restore.is_some() || store.spec.import.is_some();
    // The other clusters may have backups, and wait for this cluster's settings.
    let is_multi_cluster = store.spec.is_multi_cluster();
    !is_paused(store) && !is_shutting_down(store) && (has_spec || has_status || is_multi_cluster)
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
    let Some(cached) = cached else {
        controller.forget_store(namespace, name);
        return Ok(Requeue::Never);
    };
    let result = match needs_reconcile(&cached) {
        true => Box::pin(reconcile_latest(controller, namespace, name)).await,
        false
            if is_paused(&*cached)
                && !is_shutting_down(&cached)
                && backed_up_condition(&cached).is_some() =>
        {
            Box::pin(enforce_namespace_policy(&controller.ctx, &cached)).await
        }
        false => Ok(Requeue::Never),
    };
    if !needs_reconcile(&cached) || result.as_ref().is_err_and(|error| !is_conflict(error)) {
        Box::pin(agreement::resign(&controller.ctx, &cached)).await;
    }
    result
}

async fn reconcile_latest(
    controller: &BackupController,
    namespace: &str,
    name: &str,
) -> anyhow::Result<Requeue> {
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
    let mut store = Box::new(store.clone());
    if select_local_cluster(&mut store.spec, &ctx.settings.cluster).is_err()
        && store.spec.clusters.len() > 1
    {
        // The store controller reports the mismatch.
        return Ok(RESYNC_INTERVAL);
    }
    let store = &*store;
    let owned = OwnedObjects::new(ctx, store, "store", labels::STORE);
    let mut status_update = BackupStatusFields::from_store(store);
    let is_initialized = store
        .status
        .as_ref()
        .is_some_and(|s| s.system_identifier.is_some());
    if let Some(import) = &store.spec.import {
        Box::pin(import_source::reconcile(controller, &owned, store, import)).await?;
        if store.spec.backup.is_none() && status_update.backup.is_none() {
            return Ok(RESYNC_INTERVAL);
        }
    }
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
    if !is_initialized && store.spec.is_multi_cluster() {
        // The coordination database does not exist yet.
        return Ok(RESYNC_INTERVAL);
    }
    if is_initialized {
        Box::pin(erasure_history::record(
            &owned,
            store,
            &controller.references,
        ))
        .await?;
    }
    let reconciled = reconcile_agreed_backups(controller, &owned, store, &mut status_update);
    if let Err(error) = Box::pin(reconciled).await {
        let is_uncoordinated = error.is::<CoordinationError>();
        if !is_conflict(&error) {
            if backed_up_condition(store).is_some() {
                let reason = match is_uncoordinated {
                    true => reasons::NOT_COORDINATED,
                    false => reasons::APPLY_FAILED,
                };
                let message = format_error(&error);
                status_update.set_problem(Some(Problem { reason, message }));
            }
            backup_status::write(ctx, store, &status_update).await?;
        }
        // The store is queued again when the coordination database changes or returns.
        if !is_uncoordinated {
            return Err(error);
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
    // A Secret that was restored with the namespace would make the new primary archive its WAL as
    // part of the former store's history.
    let destination = secret::parse_destination(&secret::read_backup_files(owned).await?);
    if destination.is_some_and(|d| Some(d.store_uid) != store.uid()) {
        secret::remove(owned, &names::backup_secret(owned.name())).await?;
    }
    let state = restore::cancel_outdated(owned, store, restore).await?;
    let references = &controller.references;
    if let Some(problem) = restore::wait_for_other_clusters(store, &state.pods) {
        status_update.set_problem(Some(problem));
        return Ok(());
    }
    let (namespace, name) = (owned.namespace(), owned.name());
    let pending =
        target_adoption::find_pending_adoption(&controller.workflows, references, namespace, name);
    if let Some(problem) = pending.await? {
        status_update.set_problem(Some(problem));
        return Ok(());
    }
    let prepared = restore::prepare(owned, store, restore, references, &state);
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
                let progress = restore::query_progress(&state.pods)
                    .await
                    .map(|progress| format!(": {progress}"))
                    .unwrap_or_default();
                (
                    reasons::RESTORING,
                    format!(
                        "restoring the backup of {}{progress}{previous_error}",
                        restore.store
                    ),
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

/// Agrees on the settings with the other clusters, and then runs or suspends the backups.
async fn reconcile_agreed_backups(
    controller: &BackupController,
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    status_update: &mut BackupStatusFields,
) -> anyhow::Result<()> {
    let (ctx, now) = (owned.ctx, Timestamp::now());
    let hold_wal_until = Some(now.checked_add(WAL_HOLD_PERIOD)?);
    let own = match &store.spec.backup {
        Some(spec) => Some(target::resolve(ctx, store, &spec.location_ref.name).await?),
        None => None,
    };
    let files = secret::read_backup_files(owned).await?;
    let local = agreement::local_state(store, &files, own.iter().flatten().next(), now);
    let shared = match Box::pin(SharedBackups::read(ctx, store, local)).await {
        Ok(shared) => shared,
        Err(error) => {
            // Residency is enforced without the other clusters.
            if matches!(&own, Some(Err(rejection)) if rejection.stop_uploads) {
                secret::suspend_uploads(owned, store, &files, None, hold_wal_until).await?;
            }
            if let Some(status) = &mut status_update.backup {
                restore_test::collect_result(owned, store, None, status).await?;
            }
            return Err(error.into());
        }
    };
    let (agreed, settings) = (&shared.agreement, shared.agreement.instances.as_ref());
    status_update.adopt(agreed, shared.view.is_multi_cluster());
    let Some(spec) = &agreed.spec else {
        secret::suspend_uploads(owned, store, &files, settings, None).await?;
        restore_test::cancel(owned).await?;
        controller.evict_keys(owned.namespace(), owned.name());
        status_update.set_disabled(store.spec.backup.is_some());
        readability::update_while_suspended(owned, store, status_update, now).await?;
        return backup_status::write(ctx, store, status_update).await;
    };
    let rejection = match Box::pin(shared.resolve_target(ctx, store, spec, own)).await? {
        Ok(target) => {
            let (target, shared) = (&target, &shared);
            let enabled = EnabledBackups {
                controller,
                owned,
                store,
                spec,
                target,
                shared,
                now,
            };
            return Box::pin(enabled.reconcile(status_update.clone())).await;
        }
        Err(rejection) => rejection,
    };
    let status = status_update.backup.get_or_insert_default();
    if rejection.stop_uploads || shared.local.declaration.uploads_to != agreed.bucket {
        secret::suspend_uploads(owned, store, &files, settings, hold_wal_until).await?;
        status.wanted = None;
    }
    Box::pin(agreement::resign(ctx, store)).await;
    restore_test::collect_result(owned, store, None, status).await?;
    status_update.set_problem(Some(rejection.problem));
    readability::update_while_suspended(owned, store, status_update, now).await?;
    backup_status::write(ctx, store, status_update).await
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

#[cfg(test)]
mod tests {
    use kube::runtime::reflector::store;

    use super::*;
    use crate::store::tests::attest::{FakeApiServer, new_operator};

    #[tokio::test]
    async fn forgets_the_keys_and_the_catalog_of_a_deleted_store() {
        let references = ReferenceCaches {
            stores: store().0,
            workflows: store().0,
            namespaces: store().0,
            admission_policies: store().0,
            bindings: store().0,
        };
        let workflows = WorkflowControllerState {
            ctx: new_operator(&FakeApiServer::default()).ctx,
            backlogs: Default::default(),
            claims: Default::default(),
            scaling: Arc::default(),
        };
        let controller = BackupController::new(Arc::new(references), Arc::new(workflows));
        let cached = ["ns/deleted", "ns/other"].map(|key| (key.to_owned(), PrivateKeys::new()));
        controller.keys.lock().unwrap().extend(cached);
        lock(&controller.catalogs).insert("deleted-uid".into(), BackupCatalog::default());
        let key = ("ns".to_owned(), "deleted".to_owned());
        Box::pin(reconcile(&controller, &key)).await.unwrap();
        assert!(controller.keys.lock().unwrap().keys().eq(["ns/other"]));
        assert!(controller.catalogs.lock().unwrap().is_empty());
    }
}
