//! The controller for `RightsWorkflow`. A *workflow* processes data subjects' erasure and access
//! requests. Its gateways (an HTTPS API) and its optional desk (the web console) accept the
//! requests, and its worker pods execute them. Its ledger is the database of privacy requests.
//!
//! A reconciliation runs [`observe`] → [`plan`] (which starts with [`validate`]) → [`apply`] →
//! [`report`]. Planning is pure, and the other phases call the API server. In the background,
//! [`backlog`] polls the ledgers, [`scaling`] scales the workers, and [`audit_log`] signs the audit
//! logs.
//!
//! The other modules support these phases and tasks:
//!
//! - `step`: one write in a plan
//! - `build`: the desired Deployments, Services and supporting objects
//! - `child_kinds` and `components`: the kinds of those objects, and their component labels
//! - `watches`: detects edits to those objects
//! - `keys`: plans when encryption keys are created and destroyed
//! - `lost_keys`: reports lost keys and plans their replacement
//! - `key_material`: generates and removes the keys in a Secret
//! - `desk`: checks the desk's Secrets and plans the rotation of its cookie keys
//! - `referenced_secrets`: the user-provided Secrets that the spec references
//! - `store_database`: the hosts through which a database is reached
//! - `ledger_summary`: the result of reading a ledger
//! - `assess`: derives the workflow's status
//! - `coverage`: reports whether the erasure rules cover all personal data
//! - `targets`: reports issues with the systems to erase from
//! - `worker_status` and `metrics`: the status and the Prometheus metrics of the workers
//! - `controller_state`: the state that is shared with the background tasks
//!
//! The controller never holds personal data. Gateways accept requests and running workers execute
//! them even while it is down.

pub mod apply;
pub mod assess;
pub mod audit_log;
pub mod backlog;
pub mod build;
pub mod child_kinds;
pub mod components;
pub mod controller_state;
pub mod coverage;
pub mod desk;
pub mod key_material;
pub mod keys;
pub mod ledger_summary;
pub mod lost_keys;
pub mod metrics;
pub mod observe;
pub mod plan;
pub mod referenced_secrets;
pub mod report;
pub mod scaling;
pub mod step;
pub mod store_database;
pub mod targets;
pub mod validate;
pub mod watches;
pub mod worker_status;

use futures::StreamExt;
use futures::channel::mpsc;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::core::{DeserializeGuard, PartialObjectMeta};
use kube::runtime::controller::{Action, Config};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::{Controller, watcher};
use kube::{Api, Resource, ResourceExt};
use std::sync::Arc;
use std::time::Duration;

use super::common::context::{ReconcileTrigger, format_error, with_reconcile_span};
use super::common::owned_objects::{ApplyError, report_apply_error};
use super::common::unparsable;
use super::topology::{ReferenceCaches, affected};
use assess::StatusDraft;
use controller_state::WorkflowControllerState;
use domicile_api::conditions::reasons;
use domicile_api::{RightsWorkflow, labels};
use observe::ObservedState;
use plan::Plan;
use step::Step;

/// A workflow that may have failed to deserialize.
type GuardedWorkflow = DeserializeGuard<RightsWorkflow>;

/// How often a workflow is reconciled without a trigger, so that certificates are renewed and daily
/// encryption keys are added in time. A resync that finds nothing to change only reads.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// The requeue interval while a referenced Secret is missing. Such Secrets are not watched.
const MISSING_SECRET_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum interval between checks for workflows affected by a change to related objects.
const TRIGGER_INTERVAL: Duration = Duration::from_millis(500);

/// The reason that a reconciliation failed.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    /// Failed to read the observed state or to write the status.
    #[error("{}", format_error(.0))]
    Io(#[from] anyhow::Error),
    /// Failed to apply a step (one write) of the plan.
    #[error(transparent)]
    Apply(#[from] ApplyError),
}

/// Runs the controller and its background tasks until the process exits.
pub async fn run(
    controller_state: Arc<WorkflowControllerState>,
    references: Arc<ReferenceCaches>,
    triggers: ReconcileTrigger,
) {
    let affected_workflows = affected::changed_objects(
        controller_state.ctx.clone(),
        references.clone(),
        triggers.throttled(TRIGGER_INTERVAL),
        |topology, references| {
            let (workflows, stores) = (references.workflows.state(), references.stores.state());
            affected::workflow_fingerprints(topology, &workflows, &stores)
        },
    );
    let (reconcile_tx, reconcile_rx) = mpsc::unbounded();
    let client = controller_state.ctx.client.clone();
    let owned_config = watcher::Config::default()
        .labels(labels::WORKFLOW)
        .timeout(60);
    let changed_children = watches::child_changes(&client, &owned_config);
    let controller = Controller::new(
        Api::<GuardedWorkflow>::all(client.clone()),
        watcher::Config::default().timeout(60),
    )
    .owns(
        Api::<PartialObjectMeta<Deployment>>::all(client.clone()),
        owned_config.clone(),
    )
    .watches(
        Api::<PartialObjectMeta<Pod>>::all(client.clone()),
        owned_config.clone(),
        |object| workflow_from_label(&object),
    )
    .watches(
        Api::<PartialObjectMeta<Secret>>::all(client.clone()),
        owned_config,
        |object| workflow_from_label(&object),
    )
    .reconcile_on(affected_workflows)
    .reconcile_on(reconcile_rx)
    .reconcile_on(changed_children)
    .with_config(Config::default().debounce(Duration::from_millis(200)))
    .run(
        with_reconcile_span("workflow", reconcile),
        on_error,
        controller_state.clone(),
    )
    .for_each(|outcome| async move {
        // Errors are logged where they occur, and an object that was deleted in the meantime is not
        // an error.
        drop(outcome);
    });
    let (deployments, reflector_task) = watches::worker_deployment_reflector(&client);
    tokio::join!(
        controller,
        reflector_task,
        backlog::run(
            controller_state.clone(),
            references.clone(),
            reconcile_tx.clone()
        ),
        audit_log::run(controller_state.clone(), references.clone()),
        scaling::run(controller_state, references, deployments, reconcile_tx),
    );
}

fn workflow_from_label<K: Resource>(
    object: &PartialObjectMeta<K>,
) -> Option<ObjectRef<GuardedWorkflow>> {
    let name = object.labels().get(labels::WORKFLOW)?;
    Some(ObjectRef::new(name).within(&object.namespace()?))
}

async fn reconcile(
    object: Arc<GuardedWorkflow>,
    controller_state: Arc<WorkflowControllerState>,
) -> Result<Action, ReconcileError> {
    let ctx = &controller_state.ctx;
    let permit = ctx
        .reconcile_permits
        .acquire()
        .await
        .map_err(anyhow::Error::from)?;
    let Some(observed) = observe(&controller_state, &object).await? else {
        return Ok(Action::await_change());
    };
    let workflow = &observed.workflow;
    let now = Timestamp::now();
    let Plan { steps, mut draft } = plan::plan(&observed, &ctx.settings, now);
    let applied = apply::apply(ctx, workflow, &steps).await;
    drop(permit);
    if let Err(error) = &applied {
        report_apply_error(&mut draft.conditions, error);
    }
    let removes_finalizer = steps.iter().any(|s| matches!(s, Step::RemoveFinalizer));
    if !(removes_finalizer && applied.is_ok()) {
        report::report(&controller_state, workflow, &draft, now).await?;
    }
    applied?;
    let namespace = workflow.namespace().unwrap_or_default();
    ctx.metrics
        .count_success(&namespace, &failure_key(&workflow.name_any()));
    Ok(Action::requeue(requeue_interval(&draft)))
}

/// Reads the observed state. Returns `None` if the workflow no longer exists or cannot be
/// deserialized. The latter is reported on the object.
async fn observe(
    controller_state: &WorkflowControllerState,
    object: &GuardedWorkflow,
) -> anyhow::Result<Option<ObservedState>> {
    let (name, namespace) = (object.name_any(), object.namespace().unwrap_or_default());
    if let Err(error) = &object.0 {
        // Whether requests are open is unknown, so only the abandon annotation releases the
        // finalizer.
        let is_abandoned = |object: &kube::api::DynamicObject| {
            let annotation = object.annotations().get(labels::ABANDON_REQUESTS);
            annotation.is_some_and(|v| v == "true")
        };
        unparsable::report_parse_error::<RightsWorkflow>(
            &controller_state.ctx,
            &namespace,
            &name,
            &error.to_string(),
            labels::RIGHTS_FINALIZER,
            is_abandoned,
        )
        .await?;
        return Ok(None);
    }
    // Boxed because the future holds the whole observed state.
    Box::pin(observe::observe(controller_state, &namespace, &name)).await
}

/// Returns the delay until the next reconciliation if nothing triggers one earlier.
fn requeue_interval(draft: &StatusDraft) -> Duration {
    let mut condition_reasons = draft.conditions.iter().map(|v| v.reason);
    if condition_reasons.any(|r| r == reasons::CREDENTIALS_MISSING) {
        MISSING_SECRET_INTERVAL
    } else {
        RESYNC_INTERVAL
    }
}

/// Returns the key under which failures are counted. The prefix distinguishes the workflow from a
/// store of the same name.
fn failure_key(name: &str) -> String {
    format!("workflow/{name}")
}

// `Controller::run` requires this signature.
#[allow(clippy::needless_pass_by_value)]
fn on_error(
    object: Arc<GuardedWorkflow>,
    error: &ReconcileError,
    controller_state: Arc<WorkflowControllerState>,
) -> Action {
    let (name, namespace) = (object.name_any(), object.namespace().unwrap_or_default());
    let failures = controller_state
        .ctx
        .metrics
        .count_failure(&namespace, &failure_key(&name));
    tracing::warn!(workflow = %name, %namespace, failures, %error, "reconcile failed");
    Action::requeue(super::common::context::backoff(failures))
}

#[cfg(test)]
mod tests;
