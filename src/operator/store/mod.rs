//! The controller of `PrivacyDataStore`.
//!
//! A pass: [`observe`] → [`plan`], which begins by [`validate`] → [`apply`] → [`attest`] → [`report`]. `plan` is pure; the others
//! hold a client.
//! Never: decides a failover; is needed for a store to keep serving.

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

/// A store as it comes: perhaps not understood.
type Guarded = DeserializeGuard<PrivacyDataStore>;

/// Every store is looked at this often even if nothing was heard: certificates age, and a namespace's labels
/// aren't watched. Reads only.
const RESYNC: Duration = Duration::from_secs(60);
/// Stores reconciled at the same time.
pub const CONCURRENCY: usize = 8;
/// Between two looks at which stores are concerned by what changed around them.
const PACE: Duration = Duration::from_millis(200);

/// A pass that failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The world couldn't be read, or the status not written.
    #[error("{}", super::common::context::words(.0))]
    Io(#[from] anyhow::Error),
    /// A step didn't succeed.
    #[error(transparent)]
    Apply(#[from] ApplyError),
}

/// Runs until the process ends.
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
        // Unbounded here: see `passes` of the operator's `Context`.
        .with_config(Config::default().debounce(Duration::from_millis(50)))
        .run(logged("store", reconcile), on_error, stores)
        .for_each(|outcome| async move {
            // Failures are logged where they happen; an object that is gone meanwhile is no failure.
            drop(outcome);
        })
        .await;
}

/// One pass.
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
    // Instances that don't answer keep nobody else waiting.
    drop(place);
    // Whatever became of the steps: what was seen was seen.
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

/// What there is of a store. `None`: it is gone, or can't be understood, which is said.
async fn observe(stores: &Stores, object: &Guarded) -> anyhow::Result<Option<Observed>> {
    let (name, namespace) = (object.name_any(), object.namespace().unwrap_or_default());
    if let Err(error) = &object.0 {
        // Its finalizer would hold its namespace for ever. Volumes are kept, whatever its deletion policy was.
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
    // Boxed: it holds everything that is read of a store.
    let observed = Box::pin(observe::observe(stores, &namespace, &name)).await?;
    if observed.is_none() {
        stores.ctx.metrics.forget(&namespace, &name);
    }
    Ok(observed)
}

/// What is to be done. A store that would be stopped for the sake of residency, and whose turn it isn't, goes on.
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

/// What to say now that the steps were tried.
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
            // It may have been refused because another operator was first: its word stands.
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

/// Counts a pass that succeeded, and what it has stopped and erased.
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

// The controller hands these over by value.
#[allow(clippy::needless_pass_by_value)]
fn on_error(object: Arc<Guarded>, error: &Error, stores: Arc<Stores>) -> Action {
    let (name, namespace) = (object.name_any(), object.namespace().unwrap_or_default());
    let failures = stores.ctx.metrics.count_failure(&namespace, &name);
    tracing::warn!(store = %name, %namespace, failures, %error, "reconcile failed");
    Action::requeue(super::common::context::backoff(failures))
}

#[cfg(test)]
mod tests;
