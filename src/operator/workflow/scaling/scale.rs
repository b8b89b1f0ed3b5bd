//! Writes the replica count of a region's worker Deployment.
//!
//! A scale-down removes idle workers before busy ones. The write is conditional on the resource
//! version, so it never overwrites a concurrent change.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{ListParams, Patch, PatchParams};
use kube::runtime::events::{Event, EventType, Recorder};
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::json;

use super::pools::{self, FoundPool};
use super::reasons;
use crate::common::context::{bounded, words as plain};
use crate::common::owned_objects::{is_conflict, is_forbidden, is_not_found, short};
use crate::workflow::build::WORKER;
use domicile_api::conditions::event_reasons;
use domicile_api::names::OPERATOR_FIELD_MANAGER;
use domicile_api::{RightsWorkflow, labels};
use domicile_rules::scaling::WantedWorkers;

/// On scale-down, Kubernetes prefers to remove the pods with the lowest value in this annotation.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
/// The deletion cost of a busy worker. Idle workers have no annotation, which counts as 0.
const BUSY: &str = "100";
/// How often a write is attempted when it conflicts with concurrent changes.
const ATTEMPTS: usize = 4;

/// The result of applying a scaling decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scaled {
    /// The replica count follows the decision.
    AsDecided,
    /// The count is only reported, because `spec.workers.scaling` is `Recommend`.
    OnlyReported,
    /// The named field manager controls the replica count.
    SetBy(String),
    /// The write failed with this error message.
    Refused(String),
}

/// A request to scale one worker pool.
pub struct Change<'a> {
    pub workflow: &'a RightsWorkflow,
    /// The pool's state on which the decision was based.
    pub found: &'a FoundPool,
    pub wish: &'a WantedWorkers,
    /// The names of the workers that have claimed steps.
    pub busy: &'a BTreeSet<String>,
    /// Whether an administrator has asked the operator to take the replica count over from another
    /// field manager.
    pub takes_over: bool,
}

/// Writes the replica count and records an event, retrying on conflicts.
pub async fn scale(client: &Client, recorder: &Recorder, change: &Change<'_>) -> Scaled {
    for _ in 0..ATTEMPTS {
        match attempt(client, recorder, change).await {
            // The Deployment changed concurrently. Its status also changes with every pod update.
            Err(error) if is_conflict(&error) => {}
            // The next reconciliation creates the Deployment.
            Err(error) if is_not_found(&error) => return Scaled::AsDecided,
            Err(error) => {
                let remedy = if is_forbidden(&error) {
                    "; update the operator's ClusterRole to the one in this release's Helm chart"
                } else {
                    ""
                };
                return Scaled::Refused(format!("{}{remedy}", plain(&error)));
            }
            Ok(scaled) => return scaled,
        }
    }
    Scaled::Refused(
        "every update conflicted with a concurrent change to the worker Deployment".to_owned(),
    )
}

async fn attempt(
    client: &Client,
    recorder: &Recorder,
    change: &Change<'_>,
) -> anyhow::Result<Scaled> {
    let (workflow, found) = (change.workflow, change.found);
    let namespace = workflow.namespace().unwrap_or_default();
    let deployments: Api<Deployment> = Api::namespaced(client.clone(), &namespace);
    let name = &found.deployment;
    let now = bounded("get the worker Deployment", deployments.get(name)).await?;
    if let Some(owner) = pools::owner(&now).filter(|_| !change.takes_over) {
        return Ok(Scaled::SetBy(owner));
    }
    let before = pools::replicas(&now);
    let mut workers = change.wish.workers;
    if workers < before {
        let most = found.pool.max;
        if workers >= found.pool.workers && before <= most {
            // The decision was based on an outdated, lower count and was not meant as a scale-down.
            return Ok(Scaled::AsDecided);
        }
        // Busy workers beyond the pool's maximum are removed anyway, and release their steps.
        let busy = mark(client, change, &namespace).await?.min(most);
        workers = workers.max(busy).min(before);
    }
    if workers == before && !change.takes_over {
        return Ok(Scaled::AsDecided);
    }
    // Server-side apply makes the operator a field manager even if the value does not change.
    let patch = json!({
        "apiVersion": "autoscaling/v1", "kind": "Scale",
        "metadata": { "name": name, "namespace": namespace, "resourceVersion": now.resource_version() },
        "spec": { "replicas": workers },
    });
    let params = PatchParams::apply(OPERATOR_FIELD_MANAGER).force();
    let patch = Patch::Apply(patch);
    let scale = deployments.patch_scale(name, &params, &patch);
    bounded("scale the worker Deployment", scale).await?;
    if workers != before {
        tell(recorder, change, before, workers);
    }
    Ok(Scaled::AsDecided)
}

/// Logs the change and records an event in the background, so that the next burst is not delayed.
fn tell(recorder: &Recorder, change: &Change<'_>, before: u32, workers: u32) {
    let (region, why) = (&change.found.pool.region, reasons::why(&change.wish.reason));
    let note = format!("scaled workers in {region} from {before} to {workers}, {why}");
    let workflow = change.workflow.name_any();
    let namespace = change.workflow.namespace().unwrap_or_default();
    tracing::info!(%workflow, %namespace, %region, from = before, to = workers, reason = %why, "scaled workers");
    let event = Event {
        type_: EventType::Normal,
        reason: event_reasons::SCALED.to_owned(),
        note: Some(short(&note)),
        // Include the counts, because the recorder merges events that differ only in their note.
        action: format!("Scale-{region}-{before}-{workers}"),
        secondary: None,
    };
    let (recorder, reference) = (recorder.clone(), change.workflow.object_ref(&()));
    tokio::spawn(async move {
        let written = bounded("create an event", recorder.publish(&event, &reference));
        if let Err(error) = written.await {
            tracing::warn!(%workflow, error = plain(&error), "failed to record a Kubernetes event");
        }
    });
}

/// Sets the deletion cost on busy pods and removes it from idle ones. Returns the number of busy
/// pods.
async fn mark(client: &Client, change: &Change<'_>, namespace: &str) -> anyhow::Result<u32> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let labels = format!(
        "{}={},{}={WORKER},{}={}",
        labels::WORKFLOW,
        change.workflow.name_any(),
        labels::COMPONENT,
        labels::REGION,
        change.found.pool.region,
    );
    let all = bounded(
        "list worker pods",
        pods.list_metadata(&ListParams::default().labels(&labels)),
    )
    .await?;
    let mut busy = 0;
    for pod in all {
        let name = pod.name_any();
        let is_busy = change.busy.contains(&name) && pod.metadata.deletion_timestamp.is_none();
        busy += u32::from(is_busy);
        let wanted = is_busy.then_some(BUSY);
        if pod.annotations().get(DELETION_COST).map(String::as_str) == wanted {
            continue;
        }
        let patch = json!({ "metadata": { "annotations": { DELETION_COST: wanted } } });
        let marked = bounded(
            "set the deletion cost of a worker pod",
            pods.patch_metadata(&name, &PatchParams::default(), &Patch::Merge(patch)),
        )
        .await;
        match marked {
            Err(error) if !is_not_found(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(busy)
}
