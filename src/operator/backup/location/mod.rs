//! The `BackupLocation` controller.
//!
//! Each reconcile reads the credentials, probes the bucket ([`probe`]) and writes the resulting
//! conditions ([`assessment`]). A healthy bucket gets a full probe every few minutes, and
//! immediately if the location, its Region or its Secrets change, or if the access key is rejected.
//! An unresponsive bucket never blocks another location or a store.

pub mod look;
pub mod verdict;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::StreamExt;
use jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::core::DeserializeGuard;
use kube::runtime::controller::{Action, Config};
use kube::runtime::{Controller, watcher};
use kube::{Api, Resource, ResourceExt};
use serde_json::json;

use super::Error;
use crate::common::context::{Context, Triggers, backoff, bounded, logged, words};
use crate::common::events::readiness_changed;
use crate::common::unreadable;
use domicile_api::backup_location::BackupLocationStatus;
use domicile_api::{BackupLocation, conditions, names};

/// A watched `BackupLocation` that may have failed to deserialize.
type Guarded = DeserializeGuard<BackupLocation>;

/// Interval between reconciles. Secrets are not watched, so this is also how often they are polled.
const RESYNC: Duration = Duration::from_secs(30);
/// Interval between full probes of a healthy bucket, whose configuration can change at any time.
const ASKED_AGAIN: Duration = Duration::from_secs(300);
/// Minimum interval between triggered reconciles of all locations.
const PACE: Duration = Duration::from_secs(2);

/// The controller's in-memory state. It is only a cache and is safe to lose.
pub struct Locations {
    ctx: Arc<Context>,
    asked: Mutex<HashMap<String, Asked>>,
}

/// The last full probe of a bucket.
#[derive(Clone, Debug)]
struct Asked {
    /// The fingerprint of the probe's inputs.
    basis: String,
    at: Instant,
    ready: bool,
}

impl Locations {
    #[must_use]
    pub fn new(ctx: Arc<Context>) -> Self {
        Self {
            ctx,
            asked: Mutex::default(),
        }
    }

    fn asked(&self) -> MutexGuard<'_, HashMap<String, Asked>> {
        self.asked.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs the controller until the process exits.
pub async fn run(locations: Arc<Locations>, triggers: Triggers) {
    let all = Api::<Guarded>::all(locations.ctx.client.clone());
    Controller::new(all, watcher::Config::default().timeout(60))
        .reconcile_all_on(triggers.paced(PACE))
        // No concurrency limit: a reconcile spends most of its time waiting for the bucket.
        .with_config(Config::default().debounce(Duration::from_millis(200)))
        .run(logged("location", reconcile), on_error, locations)
        .for_each(|outcome| async move {
            // `on_error` has already logged any failure, and an object that was deleted meanwhile
            // is not an error.
            drop(outcome);
        })
        .await;
}

async fn reconcile(object: Arc<Guarded>, locations: Arc<Locations>) -> Result<Action, Error> {
    let ctx = &locations.ctx;
    let (name, namespace) = (object.name_any(), object.namespace().unwrap_or_default());
    let location = match &object.0 {
        Ok(location) => location,
        Err(error) => {
            let error = error.to_string();
            // Locations have no finalizer to remove.
            unreadable::complain::<BackupLocation>(ctx, &namespace, &name, &error, "", |_| false)
                .await?;
            return Ok(Action::await_change());
        }
    };
    pass(&locations, location).await?;
    ctx.metrics.count_success(&namespace, &counted(&name));
    Ok(Action::requeue(RESYNC))
}

/// Reconciles one location, and probes its bucket if a probe is due.
///
/// Returns only Kubernetes API errors. Bucket failures are reported in the location's status.
pub async fn pass(locations: &Locations, location: &BackupLocation) -> anyhow::Result<()> {
    let ctx = &locations.ctx;
    let uid = location.uid().unwrap_or_default();
    if location.metadata.deletion_timestamp.is_some() {
        locations.asked().remove(&uid);
        return Ok(());
    }
    let regions = ctx.regions.state();
    let region = regions
        .iter()
        .find(|r| r.name_any() == location.spec.region);
    let region = region.map(AsRef::as_ref);
    let question = look::question(ctx, location, region).await?;
    let basis = question.basis();
    let last = locations.asked().get(&uid).cloned();
    let same = last.as_ref().is_some_and(|last| last.basis == basis);
    let fresh = last.is_some_and(|last| last.ready && last.at.elapsed() < ASKED_AGAIN);
    if same && fresh && look::lets_in(&question).await {
        return Ok(());
    }
    let found = look::look(&question, !same).await;
    let draft = verdict::draft(location, region, found);
    let ready = draft.is_ready();
    report(ctx, location, draft, Timestamp::now()).await?;
    let asked = Asked {
        basis,
        at: Instant::now(),
        ready,
    };
    locations.asked().insert(uid, asked);
    Ok(())
}

/// Writes the status if it changed, and publishes an event if readiness changed.
async fn report(
    ctx: &Context,
    location: &BackupLocation,
    draft: verdict::Draft,
    now: Timestamp,
) -> anyhow::Result<()> {
    let old = location.status.clone().unwrap_or_default();
    let generation = location.metadata.generation;
    let new = BackupLocationStatus {
        conditions: conditions::merge(&old.conditions, &draft.verdicts, generation, now),
        observed_generation: generation,
        seen: draft.seen,
    };
    if new == old {
        return Ok(());
    }
    let api: Api<BackupLocation> = Api::namespaced(
        ctx.client.clone(),
        &location.namespace().unwrap_or_default(),
    );
    let patch = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "BackupLocation",
        // The UID keeps the status of a deleted location from being applied to a new one with the
        // same name.
        "metadata": { "uid": location.uid() }, "status": new,
    });
    let params = PatchParams::apply(names::OPERATOR_FIELD_MANAGER).force();
    let name = location.name_any();
    let patch = Patch::Apply(patch);
    let written = api.patch_status(&name, &params, &patch);
    match bounded("update the BackupLocation status", written).await {
        Ok(_) => {}
        Err(error) if matches!(error.downcast_ref::<kube::Error>(), Some(kube::Error::Api(s)) if s.is_not_found() || s.is_conflict()) =>
        {
            return Ok(());
        }
        Err(error) => return Err(error),
    }
    if let Some(event) = readiness_changed(&old.conditions, &new.conditions) {
        let of = location.object_ref(&());
        let told = ctx.recorder.publish(&event, &of);
        if let Err(error) = bounded("publish an event", told).await {
            tracing::warn!(location = %name, error = words(&error), "failed to publish an event");
        }
    }
    Ok(())
}

/// Returns the key for failure counting. The prefix distinguishes the location from a store with
/// the same name.
fn counted(name: &str) -> String {
    format!("location/{name}")
}

// kube's `Controller` passes these arguments by value.
#[allow(clippy::needless_pass_by_value)]
fn on_error(object: Arc<Guarded>, error: &Error, locations: Arc<Locations>) -> Action {
    let (name, namespace) = (object.name_any(), object.namespace().unwrap_or_default());
    let metrics = &locations.ctx.metrics;
    let failures = metrics.count_failure(&namespace, &counted(&name));
    tracing::warn!(location = %name, %namespace, failures, %error, "reconcile failed");
    Action::requeue(backoff(failures))
}
