//! Applies the autoscaler's decision for one region's workers by writing the replica count of their
//! Deployment.
//!
//! A scale-down removes idle workers before busy ones. The write is conditional on the resource
//! version, so it never overwrites a concurrent change.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{ListParams, Patch, PatchParams};
use kube::runtime::events::{Event, EventType};
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::json;

use super::pools::{self, ObservedPool};
use super::reasons;
use crate::common::context::{call_api, format_error};
use crate::common::events::Recorder;
use crate::common::metadata::WORKER;
use crate::common::owned_objects::{is_conflict, is_forbidden, is_not_found, truncate_note};
use domicile_api::conditions::event_reasons;
use domicile_api::names::OPERATOR_FIELD_MANAGER;
use domicile_api::{RightsWorkflow, labels};
use domicile_rules::scaling::DesiredWorkers;

/// On scale-down, Kubernetes prefers to remove the pods with the lowest value in this annotation.
const DELETION_COST_ANNOTATION: &str = "controller.kubernetes.io/pod-deletion-cost";
/// The deletion cost of a busy worker. Idle workers have no annotation, which counts as 0.
const BUSY_DELETION_COST: &str = "100";
/// How often a write is attempted when it conflicts with concurrent changes.
const MAX_ATTEMPTS: usize = 4;

/// The result of applying a scaling decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScaleOutcome {
    /// The replica count follows the decision.
    Applied,
    /// The count is only reported, because `spec.workers.scaling` is `Recommend`.
    RecommendOnly,
    /// The named field manager controls the replica count.
    ManagedBy(String),
    /// The write failed with this error message.
    Failed(String),
}

/// A request to scale one worker pool.
pub struct ScaleRequest<'a> {
    pub workflow: &'a RightsWorkflow,
    /// The pool's state on which the decision was based.
    pub observed: &'a ObservedPool,
    pub desired: &'a DesiredWorkers,
    /// The pod names of the workers that have claimed work.
    pub busy: &'a BTreeSet<String>,
    /// Whether an administrator has asked the operator to take the replica count over from another
    /// field manager.
    pub take_over: bool,
}

/// Writes the replica count and records an event, retrying on conflicts.
pub async fn scale(
    client: &Client,
    recorder: &Recorder,
    request: &ScaleRequest<'_>,
) -> ScaleOutcome {
    for _ in 0..MAX_ATTEMPTS {
        match try_scale(client, recorder, request).await {
            // The Deployment changed concurrently. Its status also changes with every pod update.
            Err(error) if is_conflict(&error) => {}
            // The next reconciliation creates the Deployment.
            Err(error) if is_not_found(&error) => return ScaleOutcome::Applied,
            Err(error) => {
                let remedy = if is_forbidden(&error) {
                    "; update the operator's ClusterRole to the one in this release's Helm chart"
                } else {
                    ""
                };
                return ScaleOutcome::Failed(format!("{}{remedy}", format_error(&error)));
            }
            Ok(outcome) => return outcome,
        }
    }
    ScaleOutcome::Failed(
        "every update conflicted with a concurrent change to the worker Deployment".to_owned(),
    )
}

async fn try_scale(
    client: &Client,
    recorder: &Recorder,
    request: &ScaleRequest<'_>,
) -> anyhow::Result<ScaleOutcome> {
    let (workflow, observed) = (request.workflow, request.observed);
    let namespace = workflow.namespace().unwrap_or_default();
    let deployments: Api<Deployment> = Api::namespaced(client.clone(), &namespace);
    let name = &observed.deployment;
    let deployment = call_api("get the worker Deployment", deployments.get(name)).await?;
    if let Some(manager) = pools::external_manager(&deployment).filter(|_| !request.take_over) {
        return Ok(ScaleOutcome::ManagedBy(manager));
    }
    let before = pools::replicas(&deployment);
    let mut workers = request.desired.workers;
    if workers < before {
        let max_workers = observed.pool.max;
        if workers >= observed.pool.workers && before <= max_workers {
            // The decision was based on an outdated, lower count and was not meant as a scale-down.
            return Ok(ScaleOutcome::Applied);
        }
        // Busy workers beyond the pool's maximum are removed anyway, and release the request steps
        // that they have claimed.
        let busy = update_deletion_costs(client, request, &namespace)
            .await?
            .min(max_workers);
        workers = workers.max(busy).min(before);
    }
    if workers == before && !request.take_over {
        return Ok(ScaleOutcome::Applied);
    }
    // Server-side apply makes the operator a field manager even if the value does not change.
    let patch = json!({
        "apiVersion": "autoscaling/v1", "kind": "Scale",
        "metadata": { "name": name, "namespace": namespace, "resourceVersion": deployment.resource_version() },
        "spec": { "replicas": workers },
    });
    let params = PatchParams::apply(OPERATOR_FIELD_MANAGER).force();
    let patch = Patch::Apply(patch);
    let scale = deployments.patch_scale(name, &params, &patch);
    call_api("scale the worker Deployment", scale).await?;
    if workers != before {
        record_scale_event(recorder, request, before, workers);
    }
    Ok(ScaleOutcome::Applied)
}

/// Logs the change and records an event in the background, so that the next burst is not delayed.
fn record_scale_event(recorder: &Recorder, request: &ScaleRequest<'_>, before: u32, workers: u32) {
    let (region, explanation) = (
        &request.observed.pool.region,
        reasons::explain(&request.desired.reason),
    );
    let note = format!("scaled workers in {region} from {before} to {workers}, {explanation}");
    let workflow = request.workflow.name_any();
    let namespace = request.workflow.namespace().unwrap_or_default();
    tracing::info!(%workflow, %namespace, %region, from = before, to = workers, reason = %explanation, "scaled workers");
    let event = Event {
        type_: EventType::Normal,
        reason: event_reasons::SCALED.to_owned(),
        note: Some(truncate_note(&note)),
        action: "Scale".to_owned(),
        secondary: None,
    };
    let (recorder, reference) = (recorder.clone(), request.workflow.object_ref(&()));
    tokio::spawn(async move {
        let result = call_api("create an event", recorder.publish(&event, &reference));
        if let Err(error) = result.await {
            tracing::warn!(%workflow, error = format_error(&error), "failed to record a Kubernetes event");
        }
    });
}

/// Sets the deletion cost on busy pods and removes it from idle ones. Returns the number of busy
/// pods.
async fn update_deletion_costs(
    client: &Client,
    request: &ScaleRequest<'_>,
    namespace: &str,
) -> anyhow::Result<u32> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let labels = format!(
        "{}={},{}={WORKER},{}={}",
        labels::WORKFLOW,
        request.workflow.name_any(),
        labels::COMPONENT,
        labels::REGION,
        request.observed.pool.region,
    );
    let pod_list = call_api(
        "list worker pods",
        pods.list_metadata(&ListParams::default().labels(&labels)),
    )
    .await?;
    let mut busy = 0;
    for pod in pod_list {
        let name = pod.name_any();
        let is_busy = request.busy.contains(&name) && pod.metadata.deletion_timestamp.is_none();
        busy += u32::from(is_busy);
        let desired_cost = is_busy.then_some(BUSY_DELETION_COST);
        if pod
            .annotations()
            .get(DELETION_COST_ANNOTATION)
            .map(String::as_str)
            == desired_cost
        {
            continue;
        }
        let patch =
            json!({ "metadata": { "annotations": { DELETION_COST_ANNOTATION: desired_cost } } });
        let result = call_api(
            "set the deletion cost of a worker pod",
            pods.patch_metadata(&name, &PatchParams::default(), &Patch::Merge(patch)),
        )
        .await;
        match result {
            Err(error) if !is_not_found(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(busy)
}
