//! The `PrivacyDataStore` controller.
//!
//! Each reconciliation runs [`observe`], [`plan`] (which starts with [`validate`]), [`apply`],
//! [`attest`] and [`report`]. Planning is pure, and the other stages call the API server. The
//! controller never decides a failover, and stores keep serving without it.

pub mod annotations;
pub mod app_secret;
pub mod apply;
pub mod assess;
pub mod attest;
pub mod build;
pub mod child_kinds;
pub mod declared;
pub mod elsewhere;
pub mod external;
pub mod failover_events;
pub mod first_primary;
pub mod image;
pub mod in_force;
pub mod instances;
pub mod kept_volumes;
pub mod lifecycle;
pub mod lost_volumes;
pub mod metrics;
pub mod nodes;
pub mod observe;
pub mod other_ways;
pub mod outside_copies;
pub mod plan;
pub mod pool_capacity;
pub mod pooler;
pub mod predecessor;
pub mod primary;
pub mod report;
pub mod restoring;
pub mod retirement;
pub mod role_secrets;
mod room;
pub mod rotation;
pub mod shared_secret;
pub mod spare_copy;
pub mod step;
pub mod storage;
pub mod stores;
pub mod successor;
pub mod tolerated_copies;
pub mod turns;
pub mod validate;
pub mod witness_secret;

use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::core::{DeserializeGuard, PartialObjectMeta};
use kube::runtime::controller::{Action, Config};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::{Controller, watcher};
use kube::{Api, ResourceExt};
use std::sync::Arc;
use std::time::Duration;

use super::backup::condition;
use super::common::context::{Metrics, Triggers, logged};
use super::common::owned_objects::blame;
use super::common::unreadable;
use super::geography::{References, affected};
use apply::ApplyError;
use assess::Draft;
use domicile_api::conditions::{ConditionDraft, reasons};
use domicile_api::{PrivacyDataStore, labels};
use observe::Observed;
use plan::Plan;
use step::Step;
use stores::Stores;

/// A store that may have failed to deserialize.
type Guarded = DeserializeGuard<PrivacyDataStore>;

/// How often each store is reconciled without a watch event, because certificates age and not all
/// namespace labels are watched. A resync that finds no change only reads.
const RESYNC: Duration = Duration::from_secs(60);
pub const CONCURRENCY: usize = 8;
/// The minimum interval between checks for stores that a topology change affects.
const PACE: Duration = Duration::from_millis(200);

/// A failed reconciliation of a store.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Reading the cluster state or writing the status failed.
    #[error("{}", super::common::context::words(.0))]
    Io(#[from] anyhow::Error),
    /// A step of the plan failed.
    #[error(transparent)]
    Apply(#[from] ApplyError),
}

/// Runs the controller until the process exits.
pub async fn run(stores: Arc<Stores>, references: Arc<References>, triggers: Triggers) {
    let concerned = affected::stream(
        stores.ctx.clone(),
        references,
        triggers.paced(PACE),
        |geography, references| affected::marks(geography, &references.stores.state()),
    );
    let client = stores.ctx.client.clone();
    let ours = watcher::Config::default()
        .labels(&format!(
            "{}={}",
            labels::MANAGED_BY,
            labels::MANAGED_BY_VALUE
        ))
        .timeout(60);
    let all = Api::<Guarded>::all(client.clone());
    let by_label = |object: PartialObjectMeta<PersistentVolumeClaim>| {
        let name = object.labels().get(labels::STORE).cloned();
        name.zip(object.namespace())
            .map(|(name, ns)| ObjectRef::<Guarded>::new(&name).within(&ns))
    };
    Controller::new(all, watcher::Config::default().timeout(60))
        .owns(
            Api::<PartialObjectMeta<Pod>>::all(client.clone()),
            ours.clone(),
        )
        .owns(
            Api::<PartialObjectMeta<Service>>::all(client.clone()),
            ours.clone(),
        )
        .owns(
            Api::<PartialObjectMeta<Secret>>::all(client.clone()),
            ours.clone(),
        )
        .owns(
            Api::<PartialObjectMeta<EndpointSlice>>::all(client.clone()),
            ours.clone(),
        )
        .owns(
            Api::<PartialObjectMeta<Deployment>>::all(client.clone()),
            ours.clone(),
        )
        .watches(
            Api::<PartialObjectMeta<PersistentVolumeClaim>>::all(client),
            ours.clone(),
            by_label,
        )
        .reconcile_on(concerned)
        // Concurrency is limited by the semaphore in the operator's `Context`, not here.
        .with_config(Config::default().debounce(Duration::from_millis(50)))
        .run(logged("store", reconcile), on_error, stores)
        .for_each(|outcome| async move {
            // Failures are logged where they occur, and an object that was deleted in the meantime
            // is not a failure.
            drop(outcome);
        })
        .await;
}

async fn reconcile(object: Arc<Guarded>, stores: Arc<Stores>) -> Result<Action, Error> {
    let passes = &stores.ctx.passes;
    let place = passes.acquire().await.map_err(anyhow::Error::from)?;
    let Some(mut observed) = observe(&stores, &object).await? else {
        return Ok(Action::await_change());
    };
    let now = Timestamp::now();
    let plan = plan(&stores, &mut observed, now);
    let (steps, release) = plan.steps_and_release();
    let mut applied = apply::apply(&stores, &observed.store, steps).await;
    // Release the permit, so that unresponsive instances do not delay other stores during
    // attestation.
    drop(place);
    // Attest the observed state even if a step failed.
    let attested = attest::attest(&stores, &observed, now).await;
    if applied.is_ok() {
        applied = apply::apply(&stores, &observed.store, release).await;
    }
    let released = applied.is_ok() && !release.is_empty();
    if !released {
        let draft = draft_after(&plan, &observed, &applied, attested);
        report::report(&stores.ctx, &observed.store, &draft, now).await?;
    }
    applied?;
    count(&stores.ctx.metrics, &observed.store, &plan.steps, released);
    let pause = plan.again.map_or(RESYNC, |again| again.min(RESYNC));
    Ok(Action::requeue(pause))
}

/// Reads the state of a store. Returns `None` if the store is gone, or if it cannot be parsed,
/// which is reported on the object.
async fn observe(stores: &Stores, object: &Guarded) -> anyhow::Result<Option<Observed>> {
    let (name, namespace) = (object.name_any(), object.namespace().unwrap_or_default());
    if let Err(error) = &object.0 {
        // The finalizer of an unparsable store would block namespace deletion forever. Its volumes
        // are retained regardless of its deletion policy.
        unreadable::complain::<PrivacyDataStore>(
            &stores.ctx,
            &namespace,
            &name,
            &error.to_string(),
            labels::STORE_FINALIZER,
            |_| true,
        )
        .await?;
        return Ok(None);
    }
    // Boxed because the future holds all of the observed state.
    let observed = Box::pin(observe::observe(stores, &namespace, &name)).await?;
    if observed.is_none() {
        stores.ctx.metrics.forget(&namespace, &name);
    }
    Ok(observed)
}

/// Plans the reconciliation and records the residency metrics. If the plan would stop the store for
/// a residency violation but the rate limit forbids that now, plans again with the store left
/// running.
fn plan(stores: &Stores, observed: &mut Observed, now: Timestamp) -> Plan {
    let settings = &stores.ctx.settings;
    let mut plan = plan::plan(observed, settings, now);
    if let Some(word) = plan.stops_the_store
        && !stores.may_stop(&observed.store, word, now)
    {
        observed.held_back = true;
        plan = plan::plan(observed, settings, now);
    }
    let (name, namespace) = (observed.store.name_any(), observed.store.namespace());
    let metrics = &stores.ctx.metrics;
    metrics.record_residence(
        &namespace.unwrap_or_default(),
        &name,
        plan.residence.clone(),
    );
    plan
}

/// Returns the status to report after the steps have been attempted.
fn draft_after(
    plan: &Plan,
    observed: &Observed,
    applied: &Result<(), ApplyError>,
    attested: Option<ConditionDraft>,
) -> Draft {
    let mut draft = plan.draft.clone();
    if let Err(error) = applied {
        let names_primary = |step: &Step| matches!(step, Step::RecordPrimary { .. });
        if plan.steps.iter().any(names_primary) {
            // Recording the primary may have failed because another operator was first, so keep the
            // recorded values.
            let status = observed.store.status.as_ref();
            draft.primary = status.and_then(|s| s.primary.clone());
            draft.term = status.and_then(|s| s.term);
        }
        blame(&mut draft.verdicts, error);
    }
    draft.verdicts.extend(attested);
    condition::add(&observed.store, &mut draft.verdicts);
    draft
}

/// Counts a successful reconciliation, and the instances and PVCs that it fenced and erased.
fn count(metrics: &Metrics, store: &PrivacyDataStore, steps: &[Step], released: bool) {
    let (name, namespace) = (store.name_any(), store.namespace().unwrap_or_default());
    let events = |wanted: &str| {
        let of = |step: &&Step| matches!(step, Step::Tell { reason, .. } if *reason == wanted);
        steps.iter().filter(of).count() as u64
    };
    let (fenced, erased) = (events(reasons::FENCED), events(reasons::ERASED));
    metrics.count_stopped_and_erased(&namespace, &name, fenced, erased);
    if released {
        metrics.forget(&namespace, &name);
    }
    metrics.count_success(&namespace, &name);
}

// The kube-rs controller passes these arguments by value.
#[allow(clippy::needless_pass_by_value)]
fn on_error(object: Arc<Guarded>, error: &Error, stores: Arc<Stores>) -> Action {
    let (name, namespace) = (object.name_any(), object.namespace().unwrap_or_default());
    let failures = stores.ctx.metrics.count_failure(&namespace, &name);
    tracing::warn!(store = %name, %namespace, failures, %error, "reconcile failed");
    Action::requeue(super::common::context::backoff(failures))
}

#[cfg(test)]
mod tests;
