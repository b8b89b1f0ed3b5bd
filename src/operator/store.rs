//! The operator's controller for `PrivacyDataStore`.
//!
//! Each reconciliation runs these stages:
//!
//! - [`observe`] reads the store and the objects that it depends on.
//! - `plan_store` checks the spec with [`validate`] and computes the steps (API writes).
//! - [`apply`] executes the steps.
//! - [`attest`] signs a statement of the regions in which the data was observed, for auditors.
//! - [`report`] writes the status. If an instance must leave or may no longer be the primary, it
//!   also runs before `attest`.
//!
//! The first two stages run on the caches first. Only if they find work (see `cached_check`) do all
//! stages run on live reads.
//!
//! Planning is pure, and the other stages call the API server. The controller never decides a
//! failover, and stores keep serving without it.
//!
//! The other modules, by topic:
//!
//! - Data between stages: `observed_state` (the input of planning), `step` (its output),
//!   `controller_state` (kept between reconciliations), `child_kinds` and `child_names` (the kinds
//!   and names of child objects).
//! - Basis of the plan: `effective_store` (overrides of the spec), `image` (incompatible images),
//!   `placement` (regions and zones), `instances` (each instance's pod and PVC), `primary` (the
//!   current primary), `first_primary` (that of a new store), `predecessor` (leftovers of a deleted
//!   store), `remote_clusters` (other Kubernetes clusters).
//! - Manifests: `build` (pods, PVCs and most child objects), `node_affinity`, `restore_container`,
//!   `pooler` (PgBouncer), `external` (Services for clients outside the cluster).
//! - Instances: `lifecycle` (creation and rolling updates), `pending_changes` (unapplied spec
//!   changes), `removal` (scale-down and deletion), `node_drains` (detection of drains),
//!   `temporary_standby` (added for a drain), `annotations` (user requests), `switchover_target`
//!   (the best standby to promote).
//! - Volumes: `storage` (expansion), `volume_size` (the desired size), `lost_volumes` (re-cloning).
//! - Secrets: `app_secret` (application), `role_secrets` (other roles), `connection_variants`
//!   (pooler and external clients), `shared_secret` (multi-cluster), `witness_secret` (the bucket
//!   of the tie-breaking voter), `ca_rotation`.
//! - Data in forbidden regions: `residency_violations` (detection and eviction),
//!   `tolerated_violations` (grace period), `violation_mark` (PVC annotations), `stop_limiter`
//!   (rate limit), `evidence_retries` (how long a deletion waits for its record).
//! - Status: `assess` (main conditions), `declared` (databases, roles and extensions),
//!   `pool_capacity` (connection limits), `backup_conditions`, `failover_events`, `metrics`.
//! - Accessors: `pod`, `pvc`, `recorded_status`.

pub mod annotations;
pub mod app_secret;
pub mod apply;
pub mod assess;
pub mod attest;
pub mod backup_conditions;
pub mod build;
pub mod ca_rotation;
mod cached_check;
pub mod child_kinds;
pub(crate) mod child_names;
pub mod connection_variants;
pub mod controller_state;
mod custom_metadata;
pub mod declared;
pub mod effective_store;
pub mod evidence_retries;
pub mod external;
pub mod failover_events;
pub mod first_primary;
mod hardening;
pub mod image;
pub mod import;
pub mod instances;
pub mod lifecycle;
pub mod lost_volumes;
mod maintenance_window;
pub mod metrics;
pub mod node_affinity;
pub mod node_drains;
pub mod observe;
pub mod observed_state;
pub mod pending_changes;
pub mod placement;
pub mod plan;
pub(crate) mod pod;
pub mod pool_capacity;
pub mod pooler;
pub mod predecessor;
pub mod primary;
mod pvc;
pub(crate) mod recorded_status;
pub mod remote_clusters;
pub mod removal;
pub mod report;
pub mod residency_violations;
pub mod restore_container;
pub mod role_secrets;
pub mod shared_secret;
pub mod step;
pub mod stop_limiter;
pub mod storage;
pub mod switchover_target;
pub mod temporary_standby;
pub mod tolerated_violations;
pub mod upgrade;
pub mod validate;
pub mod violation_mark;
mod volume_size;
pub mod witness_secret;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Secret};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::core::{ApiResource, DeserializeGuard};
use kube::runtime::reflector::ObjectRef;
use kube::{Api, ResourceExt};
use std::sync::Arc;
use std::time::Duration;

use super::common::context::{Context, backoff, call_api, format_error};
use super::common::metrics::Metrics;
use super::common::owned_objects::report_apply_error;
use super::common::ownership::apply::delete_remaining_anchor;
use super::common::references::ReferenceCaches;
use super::common::triggers::Triggers;
use super::common::unparsable;
use super::common::work_queue::{Job, ObjectKey, Priority, QueueConfig, Requeue};
use super::coordination::agreement;
use super::coordination::keys::leftovers;
use super::topology::affected;
use apply::ApplyError;
use assess::StatusDraft;
use cached_check::{PendingWork, pending_work};
use child_kinds::ChildKind;
use controller_state::StoreControllerState;
use domicile_api::conditions::{ConditionDraft, reasons};
use domicile_api::{PrivacyDataStore, labels};
use domicile_coordination::keys::conditions::key_conditions;
use observe::Freshness;
use observed_state::ObservedState;
use plan::Plan;
use step::Step;

const QUEUE: QueueConfig = QueueConfig {
    controller: "store",
    name_field: "store",
    debounce: Duration::from_millis(50),
    // Certificates age, and changes to volumes and referenced Secrets trigger nothing.
    resync_interval: Duration::from_secs(60),
    limits: [32, 32, 16],
};

/// The limit for reconciliations that read from the API server.
pub const MAX_CONCURRENT_RECONCILES: usize = 8;
/// The minimum interval between checks for stores that a topology change affects. The topology is
/// the nodes, Regions and residency policies.
const TOPOLOGY_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A failed reconciliation of a store.
#[derive(Debug, thiserror::Error)]
pub enum StoreReconcileError {
    /// Reading the cluster state or writing the status failed.
    #[error("{}", format_error(.0))]
    Io(#[from] anyhow::Error),
    /// A step of the plan failed.
    #[error(transparent)]
    Apply(#[from] ApplyError),
}

/// Runs the controller until the process exits.
pub async fn run(
    stores: Arc<StoreControllerState>,
    references: Arc<ReferenceCaches>,
    triggers: &Triggers,
) {
    let (ctx, queue) = (&*stores.ctx, &triggers.stores);
    let cache = &ctx.caches.objects;
    let owned = [
        ApiResource::erase::<Pod>(&()),
        ApiResource::erase::<PersistentVolumeClaim>(&()),
        ApiResource::erase::<Secret>(&()),
    ];
    for resource in owned.iter().chain(&ChildKind::ALL.map(ChildKind::resource)) {
        cache.watch_owned(&ctx.client, resource, labels::STORE, queue);
    }
    cache.watch_all(&ctx.client, &ApiResource::erase::<PersistentVolume>(&()));
    cache.watch_all(&ctx.client, &ApiResource::erase::<StorageClass>(&()));
    cache.wait_for_sync().await;
    let changes = || triggers.placement.throttled(TOPOLOGY_CHECK_INTERVAL);
    tokio::join!(
        affected::queue_stores_on_changed_nodes(ctx, &references, changes(), queue),
        affected::queue_changed(ctx, &references, changes(), queue, |topology| {
            affected::store_fingerprints(topology, &references.stores.state())
        }),
        queue.run(QUEUE, |job| reconcile(
            stores.clone(),
            references.clone(),
            job
        )),
    );
}

async fn reconcile(
    stores: Arc<StoreControllerState>,
    references: Arc<ReferenceCaches>,
    job: Job,
) -> Requeue {
    // Boxed because the futures hold all of the observed state.
    let result = match Box::pin(reconcile_cached(&stores, &references, &job)).await {
        Ok(Some(requeue)) => Ok(requeue),
        Ok(None) => Box::pin(reconcile_live(&stores, &references, &job.key)).await,
        Err(error) => Err(error.into()),
    };
    result.unwrap_or_else(|error| {
        let (namespace, name) = &job.key;
        let failures = stores.ctx.metrics.count_failure(namespace, name);
        tracing::warn!(store = %name, %namespace, failures, %error, "reconcile failed");
        Requeue::After(backoff(failures))
    })
}

/// Plans from the caches. Returns `None` if the store must be reconciled from live reads.
///
/// Only an urgent job acts on the plan. Its store was settled, so the caches include the operator's
/// own earlier writes. Any job bars an instance on a forbidden node from promotion, which the live
/// reads would delay by seconds while the API server is busy.
async fn reconcile_cached(
    stores: &StoreControllerState,
    references: &ReferenceCaches,
    job: &Job,
) -> anyhow::Result<Option<Requeue>> {
    let (ctx, (namespace, name)) = (&*stores.ctx, &job.key);
    let is_urgent = job.priority == Priority::Urgent;
    let (store, freshness) = if is_urgent {
        (get_store(ctx, &job.key).await?, Freshness::CachedChildren)
    } else {
        let cached = references
            .stores
            .get(&ObjectRef::new(name).within(namespace));
        (cached.map(Arc::unwrap_or_clone), Freshness::Cached)
    };
    let Some(store) = store else {
        return Ok(None);
    };
    let observed = Box::pin(observe::observe(stores, references, store, freshness)).await?;
    let (store, now) = (&*observed.store, Timestamp::now());
    let plan = plan::plan(&observed, &ctx.settings, now);
    let draft = status_after_apply(&plan, &observed, &Ok(()), None);
    if report::status_after_revocation(store, &draft, now).is_some() {
        let current = get_store(ctx, &job.key).await?;
        if let Some(current) = current.filter(|current| current.uid() == store.uid())
            && let Some(status) = report::status_after_revocation(&current, &draft, now)
        {
            // A failure must not delay enforcement. The live reconciliation retries and reports it.
            let _ = Box::pin(report::write_status(ctx, &current, &status)).await;
        }
        return Ok(None);
    }
    let requeue = match pending_work(store, &plan, &draft, now) {
        PendingWork::Nothing
            if leftovers::find(store, None, &observed.secrets.uids).is_empty()
                && attest::is_current(ctx, &stores.attestor, &observed, now).await =>
        {
            next_reconcile(&plan, Requeue::Settled)
        }
        PendingWork::MissingPods if is_urgent => {
            if Box::pin(apply::apply(stores, store, &plan.steps))
                .await
                .is_err()
            {
                return Ok(None);
            }
            Requeue::After(QUEUE.debounce)
        }
        PendingWork::Health if is_urgent => {
            Box::pin(report::update_status(ctx, store, &draft, now)).await?;
            Requeue::After(QUEUE.debounce)
        }
        _ => return Ok(None),
    };
    ctx.metrics
        .record_residency(namespace, name, plan.residency);
    ctx.metrics.count_success(namespace, name);
    Ok(Some(requeue))
}

/// Reconciles one store from live reads: observes, plans, applies, attests and writes the status.
async fn reconcile_live(
    stores: &StoreControllerState,
    references: &ReferenceCaches,
    key: &ObjectKey,
) -> Result<Requeue, StoreReconcileError> {
    let semaphore = &stores.ctx.reconcile_permits;
    let permit = semaphore.acquire().await.map_err(anyhow::Error::from)?;
    let Some(store) = get_store(&stores.ctx, key).await? else {
        stores.attestor.forget_exchange(key);
        return Ok(Requeue::Never);
    };
    let mut observed =
        Box::pin(observe::observe(stores, references, store, Freshness::Live)).await?;
    let now = Timestamp::now();
    let plan = plan_store(stores, &mut observed, now);
    let (steps, final_steps) = plan.split_final_steps();
    let mut applied = apply::apply(stores, &observed.store, steps).await;
    // Instances learn from the status that they must leave or must not become the primary, and
    // attestation can take seconds. After a failure, the write below retries and reports it.
    let mut updated = None;
    if report::is_urgent(&observed.store, &plan.draft.instances) {
        let draft = status_after_apply(&plan, &observed, &applied, None);
        let update = report::update_status(&stores.ctx, &observed.store, &draft, now);
        updated = Box::pin(update).await.ok().flatten().map(Box::new);
    }
    // Release the permit, so that unresponsive instances do not delay other stores during
    // attestation.
    drop(permit);
    // Attest the observed state even if a step failed.
    let attested = attest::attest(&stores.ctx, &stores.attestor, &observed, now).await;
    if !final_steps.is_empty()
        && let Some(failure) = attested
            .as_ref()
            .filter(|c| c.reason == reasons::NOT_ATTESTED)
        && stores
            .evidence_retries
            .should_retry(&observed.store.uid().unwrap_or_default(), now)
    {
        let cause = anyhow::anyhow!(failure.message.clone());
        applied = Err(ApplyError::new("attest the deletion".to_owned(), cause));
    }
    if applied.is_ok() {
        applied = apply::apply(stores, &observed.store, final_steps).await;
    }
    let finalizer_removed = applied.is_ok() && !final_steps.is_empty();
    if !finalizer_removed {
        let draft = status_after_apply(&plan, &observed, &applied, attested);
        let store = updated.as_deref().unwrap_or(&observed.store);
        Box::pin(report::update_status(&stores.ctx, store, &draft, now)).await?;
    }
    applied?;
    let staged = leftovers::find(&observed.store, None, &observed.secrets.uids);
    // An error would replace the plan's timers with a backoff. The next reconciliation retries.
    if let Err(error) = Box::pin(leftovers::mount(&stores.ctx, staged)).await {
        let (namespace, name) = key;
        tracing::warn!(store = %name, %namespace, error = format_error(&error), "failed to mount the staged backup keys");
    }
    record_success(
        &stores.ctx.metrics,
        &observed.store,
        &plan.steps,
        finalizer_removed,
    );
    Ok(next_reconcile(&plan, Requeue::Resync))
}

fn next_reconcile(plan: &Plan, otherwise: Requeue) -> Requeue {
    let delay = plan
        .requeue_after
        .filter(|delay| *delay < QUEUE.resync_interval);
    delay.map_or(otherwise, Requeue::After)
}

/// Reads a store from the API server. Returns `None` if the store is gone, or if it cannot be
/// parsed, which is reported on the object.
async fn get_store(ctx: &Context, key: &ObjectKey) -> anyhow::Result<Option<PrivacyDataStore>> {
    let (namespace, name) = key;
    let api: Api<DeserializeGuard<PrivacyDataStore>> =
        Api::namespaced(ctx.client.clone(), namespace);
    let error = match call_api("get the store", api.get_opt(name)).await? {
        Some(DeserializeGuard(Ok(store))) => return Ok(Some(store)),
        Some(DeserializeGuard(Err(error))) => error.to_string(),
        None => {
            let cleanup =
                delete_remaining_anchor::<PrivacyDataStore>(ctx, key, "store", labels::STORE);
            Box::pin(cleanup).await?;
            ctx.metrics.remove_store(namespace, name);
            return Ok(None);
        }
    };
    // The finalizer of an unparsable store would block namespace deletion forever. Its volumes are
    // retained regardless of its deletion policy.
    unparsable::report_parse_error::<PrivacyDataStore>(
        ctx,
        namespace,
        name,
        &error,
        labels::STORE_FINALIZER,
        |_| true,
    )
    .await?;
    Ok(None)
}

/// Plans the reconciliation and records the residency metrics.
///
/// A plan may stop a store that runs in a forbidden region. Such stops are rate-limited. If the
/// limit is reached, this plans again and leaves the store running.
fn plan_store(stores: &StoreControllerState, observed: &mut ObservedState, now: Timestamp) -> Plan {
    let settings = &stores.ctx.settings;
    let mut plan = plan::plan(observed, settings, now);
    if let Some(stop_mode) = plan.stop_mode
        && !stores.try_acquire_stop_permit(&observed.store, stop_mode, now)
    {
        observed.residency.stop_deferred = true;
        plan = plan::plan(observed, settings, now);
        let delays = plan.requeue_after.into_iter();
        plan.requeue_after = delays.chain([stop_limiter::RETRY_INTERVAL]).min();
    }
    let (name, namespace) = (observed.store.name_any(), observed.store.namespace());
    let metrics = &stores.ctx.metrics;
    metrics.record_residency(
        &namespace.unwrap_or_default(),
        &name,
        plan.residency.clone(),
    );
    plan
}

/// Returns the status to report after the steps have been attempted. `attested` is the `Attested`
/// condition, if there is one.
fn status_after_apply(
    plan: &Plan,
    observed: &ObservedState,
    applied: &Result<(), ApplyError>,
    attested: Option<ConditionDraft>,
) -> StatusDraft {
    let mut draft = plan.draft.clone();
    if let Err(error) = applied {
        let records_primary = |step: &Step| matches!(step, Step::RecordPrimary { .. });
        if plan.steps.iter().any(records_primary) {
            // Recording the primary may have failed because another operator was first, so keep the
            // recorded values.
            let status = observed.store.status.as_ref();
            draft.primary = status.and_then(|s| s.primary.clone());
            draft.term = status.and_then(|s| s.term);
        }
        report_apply_error(&mut draft.conditions, error);
    }
    draft.conditions.extend(attested);
    draft.conditions.extend(agreement::condition(
        &observed.store,
        &observed.clusters,
        observed.coordination_error.as_ref(),
    ));
    let keys = key_conditions(&observed.store, observed.clusters.as_ref().ok());
    draft.conditions.extend(keys);
    backup_conditions::add_backup_conditions(&observed.store, &mut draft.conditions);
    draft
}

/// Updates the metrics after a successful reconciliation. They include the pods and PVCs that it
/// deleted for residency violations. `finalizer_removed` means that the store's deletion is
/// complete.
fn record_success(
    metrics: &Metrics,
    store: &PrivacyDataStore,
    steps: &[Step],
    finalizer_removed: bool,
) {
    let (name, namespace) = (store.name_any(), store.namespace().unwrap_or_default());
    let count_events = |expected_reason: &str| {
        let has_reason = |step: &&Step| matches!(step, Step::EmitEvent { reason, .. } if *reason == expected_reason);
        steps.iter().filter(has_reason).count() as u64
    };
    let (fenced, erased) = (count_events(reasons::FENCED), count_events(reasons::ERASED));
    metrics.count_fenced_and_erased(&namespace, &name, fenced, erased);
    if finalizer_removed {
        metrics.remove_store(&namespace, &name);
    }
    metrics.count_success(&namespace, &name);
}

#[cfg(test)]
pub(crate) mod tests;
