//! The controller for `BackupLocation`, the custom resource that describes a bucket for backups
//! and names the geographic Region that the bucket must be in.
//!
//! Each reconcile reads the credentials, probes the bucket ([`probe`]: queries its location and
//! configuration, and writes a test object) and writes the resulting conditions ([`assessment`]). A
//! healthy bucket gets a full probe every few minutes, and immediately if the location, its Region
//! or its Secrets change, or if the credentials are rejected. An unresponsive bucket never blocks
//! another location or a store.

pub mod assessment;
pub mod probe;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::StreamExt;
use jiff::Timestamp;
use kube::api::PatchParams;
use kube::core::DeserializeGuard;
use kube::runtime::controller::{Action, Config};
use kube::runtime::{Controller, watcher};
use kube::{Api, Resource, ResourceExt};
use serde_json::json;
use tracing::Instrument as _;

use super::BackupReconcileError;
use crate::common::context::{Context, backoff, call_api, format_error, reconcile_span};
use crate::common::events::readiness_event;
use crate::common::lock;
use crate::common::owned_objects::{is_conflict, is_not_found};
use crate::common::status_patch::apply_status;
use crate::common::triggers::ReconcileTrigger;
use crate::common::unparsable;
use crate::common::work_queue::object_key;
use domicile_api::backup_location::BackupLocationStatus;
use domicile_api::{BackupLocation, conditions, names};

/// A watched `BackupLocation` that may have failed to deserialize.
type GuardedLocation = DeserializeGuard<BackupLocation>;

/// Interval between reconciles. Secrets are not watched, so this is also how often they are polled.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between full probes of a healthy bucket, whose configuration can change at any time.
const REPROBE_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum interval between triggered reconciles of all locations.
const MIN_TRIGGER_INTERVAL: Duration = Duration::from_secs(2);

/// The controller's in-memory state. It is only a cache and is safe to lose.
pub struct LocationController {
    ctx: Arc<Context>,
    /// The last full probe of each `BackupLocation`, by UID.
    last_probes: Mutex<HashMap<String, LastProbe>>,
}

/// The last full probe of a bucket.
#[derive(Clone, Debug)]
struct LastProbe {
    /// The fingerprint of the probe's inputs.
    fingerprint: String,
    probed_at: Instant,
    /// Whether the probe left the `BackupLocation` Ready.
    ready: bool,
    /// Whether the bucket has passed the write test with these inputs.
    writable: bool,
}

impl LocationController {
    #[must_use]
    pub fn new(ctx: Arc<Context>) -> Self {
        Self {
            ctx,
            last_probes: Mutex::default(),
        }
    }
}

/// Runs the controller until the process exits.
pub async fn run(controller: Arc<LocationController>, triggers: ReconcileTrigger) {
    let api = Api::<GuardedLocation>::all(controller.ctx.client.clone());
    Controller::new(api, watcher::Config::default().timeout(60))
        .reconcile_all_on(triggers.throttled(MIN_TRIGGER_INTERVAL))
        // No concurrency limit: a reconcile spends most of its time waiting for the bucket.
        .with_config(Config::default().debounce(Duration::from_millis(200)))
        .run(
            |location, controller| {
                let span = reconcile_span("location", &object_key(&*location));
                reconcile(location, controller).instrument(span)
            },
            on_error,
            controller,
        )
        .for_each(|outcome| async move {
            // `on_error` has already logged any failure, and an object that was deleted meanwhile
            // is not an error.
            drop(outcome);
        })
        .await;
}

async fn reconcile(
    object: Arc<GuardedLocation>,
    controller: Arc<LocationController>,
) -> Result<Action, BackupReconcileError> {
    let ctx = &controller.ctx;
    let (name, namespace) = (object.name_any(), object.namespace().unwrap_or_default());
    let location = match &object.0 {
        Ok(location) => location,
        Err(error) => {
            let error = error.to_string();
            // Locations have no finalizer to remove.
            unparsable::report_parse_error::<BackupLocation>(
                ctx,
                &namespace,
                &name,
                &error,
                "",
                |_| false,
            )
            .await?;
            return Ok(Action::await_change());
        }
    };
    reconcile_location(&controller, location).await?;
    ctx.metrics.count_success(&namespace, &failure_key(&name));
    Ok(Action::requeue(RESYNC_INTERVAL))
}

/// Reconciles one location, and probes its bucket if a probe is due.
///
/// Returns only Kubernetes API errors. Bucket failures are reported in the location's status.
pub async fn reconcile_location(
    controller: &LocationController,
    location: &BackupLocation,
) -> anyhow::Result<()> {
    let ctx = &controller.ctx;
    let uid = location.uid().unwrap_or_default();
    if location.metadata.deletion_timestamp.is_some() {
        lock(&controller.last_probes).remove(&uid);
        return Ok(());
    }
    let regions = ctx.regions.state();
    let region = regions
        .iter()
        .find(|r| r.name_any() == location.spec.region);
    let region = region.map(AsRef::as_ref);
    let request = probe::prepare_probe(ctx, location, region).await?;
    let fingerprint = request.fingerprint();
    let last = lock(&controller.last_probes).get(&uid).cloned();
    let unchanged = last
        .as_ref()
        .is_some_and(|last| last.fingerprint == fingerprint);
    let was_writable = unchanged && last.as_ref().is_some_and(|last| last.writable);
    let fresh = last.is_some_and(|last| last.ready && last.probed_at.elapsed() < REPROBE_INTERVAL);
    if unchanged && fresh && probe::accepts_credentials(&request).await {
        return Ok(());
    }
    let result = probe::probe_bucket(&request, was_writable).await;
    let writable = matches!(result, probe::ProbeResult::Completed(_, None));
    let draft = assessment::assess_location(location, region, result);
    let ready = draft.is_ready();
    update_status(ctx, location, draft, Timestamp::now()).await?;
    let last_probe = LastProbe {
        fingerprint,
        probed_at: Instant::now(),
        ready,
        writable,
    };
    lock(&controller.last_probes).insert(uid, last_probe);
    Ok(())
}

/// Writes the status if it changed, and publishes an event if readiness changed.
async fn update_status(
    ctx: &Context,
    location: &BackupLocation,
    draft: assessment::LocationStatusDraft,
    now: Timestamp,
) -> anyhow::Result<()> {
    let old = location.status.clone().unwrap_or_default();
    let generation = location.metadata.generation;
    let new = BackupLocationStatus {
        conditions: conditions::merge(&old.conditions, &draft.conditions, generation, now),
        observed_generation: generation,
        seen: draft.observed,
    };
    if new == old {
        return Ok(());
    }
    let api: Api<BackupLocation> = Api::namespaced(
        ctx.client.clone(),
        &location.namespace().unwrap_or_default(),
    );
    let patch = json!({ "status": new });
    let params = PatchParams::apply(names::OPERATOR_FIELD_MANAGER).force();
    let name = location.name_any();
    let request = Box::pin(apply_status(&api, &location.metadata, &params, patch));
    match call_api("update the BackupLocation status", request).await {
        Ok(_) => {}
        Err(error) if is_not_found(&error) || is_conflict(&error) => return Ok(()),
        Err(error) => return Err(error),
    }
    if let Some(event) = readiness_event(&old.conditions, &new.conditions) {
        let object_ref = location.object_ref(&());
        let publish = ctx.recorder.publish(&event, &object_ref);
        if let Err(error) = call_api("publish an event", publish).await {
            tracing::warn!(location = %name, error = format_error(&error), "failed to publish an event");
        }
    }
    Ok(())
}

/// Returns the key for failure counting. The prefix distinguishes the location from a store with
/// the same name.
fn failure_key(name: &str) -> String {
    format!("location/{name}")
}

// kube's `Controller` passes these arguments by value.
#[allow(clippy::needless_pass_by_value)]
fn on_error(
    object: Arc<GuardedLocation>,
    error: &BackupReconcileError,
    controller: Arc<LocationController>,
) -> Action {
    let (name, namespace) = (object.name_any(), object.namespace().unwrap_or_default());
    let metrics = &controller.ctx.metrics;
    let failures = metrics.count_failure(&namespace, &failure_key(&name));
    tracing::warn!(location = %name, %namespace, failures, %error, "reconcile failed");
    Action::requeue(backoff(failures))
}
