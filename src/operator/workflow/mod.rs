//! The `RightsWorkflow` controller.
//!
//! A reconciliation runs [`observe`] → [`plan`] (which starts with [`validate`]) → [`apply`] →
//! [`report`]. Planning is pure, and the other phases call the API server. In the background,
//! [`backlog`] polls the ledgers, [`scaling`] scales the workers, and [`audit_log`] signs the audit
//! logs.
//!
//! The controller never holds personal data. Gateways accept requests and running workers execute
//! them even while it is down.

pub mod apply;
pub mod assess;
pub mod backlog;
pub mod build;
pub mod child_kinds;
pub mod desk;
pub mod key_material;
pub mod keys;
pub mod lost_keys;
pub mod metrics;
pub mod observe;
pub mod plan;
pub mod pods;
pub mod record;
pub mod report;
pub mod rules;
pub mod scaling;
pub mod step;
pub mod tally;
pub mod targets;
pub mod validate;
pub mod watches;
pub mod workers;
pub mod workflows;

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

use super::common::context::{Triggers, logged, words};
use super::common::owned_objects::{ApplyError, blame};
use super::common::unreadable;
use super::geography::{References, affected};
use assess::Draft;
use domicile_api::conditions::reasons;
use domicile_api::{RightsWorkflow, labels};
use observe::Observed;
use plan::Plan;
use step::Step;
use workflows::Workflows;

/// A workflow that may have failed to deserialize.
type Guarded = DeserializeGuard<RightsWorkflow>;

/// How often a workflow is reconciled without a trigger, so that certificates are renewed and daily
/// keys are added in time. A resync that finds nothing to change only reads.
const RESYNC: Duration = Duration::from_secs(60);
/// The requeue interval while a referenced Secret is missing. Such Secrets are not watched.
const SECRETS: Duration = Duration::from_secs(10);
/// The minimum interval between checks for workflows affected by a change to related objects.
const PACE: Duration = Duration::from_millis(500);

/// The reason that a reconciliation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Failed to read the observed state or to write the status.
    #[error("{}", words(.0))]
    Io(#[from] anyhow::Error),
    /// Failed to apply a step.
    #[error(transparent)]
    Apply(#[from] ApplyError),
}

/// Runs the controller and its background tasks until the process exits.
pub async fn run(workflows: Arc<Workflows>, references: Arc<References>, triggers: Triggers) {
    let concerned = affected::stream(
        workflows.ctx.clone(),
        references.clone(),
        triggers.paced(PACE),
        |geography, references| {
            let (all, stores) = (references.workflows.state(), references.stores.state());
            affected::workflow_marks(geography, &all, &stores)
        },
    );
    let (poke, poked) = mpsc::unbounded();
    let client = workflows.ctx.client.clone();
    let ours = watcher::Config::default()
        .labels(labels::WORKFLOW)
        .timeout(60);
    let touched = watches::touched(&client, &ours);
    let controller = Controller::new(
        Api::<Guarded>::all(client.clone()),
        watcher::Config::default().timeout(60),
    )
    .owns(
        Api::<PartialObjectMeta<Deployment>>::all(client.clone()),
        ours.clone(),
    )
    .watches(
        Api::<PartialObjectMeta<Pod>>::all(client.clone()),
        ours.clone(),
        |object| by_label(&object),
    )
    .watches(
        Api::<PartialObjectMeta<Secret>>::all(client.clone()),
        ours,
        |object| by_label(&object),
    )
    .reconcile_on(concerned)
    .reconcile_on(poked)
    .reconcile_on(touched)
    .with_config(Config::default().debounce(Duration::from_millis(200)))
    .run(logged("workflow", reconcile), on_error, workflows.clone())
    .for_each(|outcome| async move {
        // Errors are logged where they occur, and an object that was deleted in the meantime is not
        // an error.
        drop(outcome);
    });
    let (deployments, followed) = watches::worker_pools(&client);
    tokio::join!(
        controller,
        followed,
        backlog::run(workflows.clone(), references.clone(), poke.clone()),
        record::run(workflows.clone(), references.clone()),
        scaling::run(workflows, references, deployments, poke),
    );
}

fn by_label<K: Resource>(object: &PartialObjectMeta<K>) -> Option<ObjectRef<Guarded>> {
    let name = object.labels().get(labels::WORKFLOW)?;
    Some(ObjectRef::new(name).within(&object.namespace()?))
}

async fn reconcile(object: Arc<Guarded>, workflows: Arc<Workflows>) -> Result<Action, Error> {
    let ctx = &workflows.ctx;
    let place = ctx.passes.acquire().await.map_err(anyhow::Error::from)?;
    let Some(observed) = observe(&workflows, &object).await? else {
        return Ok(Action::await_change());
    };
    let workflow = &observed.workflow;
    let now = Timestamp::now();
    let Plan { steps, mut draft } = plan::plan(&observed, &ctx.settings, now);
    let applied = apply::apply(ctx, workflow, &steps).await;
    drop(place);
    if let Err(error) = &applied {
        blame(&mut draft.verdicts, error);
    }
    let releases = steps.iter().any(|s| matches!(s, Step::RemoveFinalizer));
    if !(releases && applied.is_ok()) {
        report::report(&workflows, workflow, &draft, now).await?;
    }
    applied?;
    let namespace = workflow.namespace().unwrap_or_default();
    ctx.metrics
        .count_success(&namespace, &counted(&workflow.name_any()));
    Ok(Action::requeue(pause(&draft)))
}

/// Reads the observed state. Returns `None` if the workflow no longer exists or cannot be
/// deserialized. The latter is reported on the object.
async fn observe(workflows: &Workflows, object: &Guarded) -> anyhow::Result<Option<Observed>> {
    let (name, namespace) = (object.name_any(), object.namespace().unwrap_or_default());
    if let Err(error) = &object.0 {
        // Whether requests are open is unknown, so only the abandon annotation releases the
        // finalizer.
        let abandoned = |object: &kube::api::DynamicObject| {
            let said = object.annotations().get(labels::ABANDON_REQUESTS);
            said.is_some_and(|v| v == "true")
        };
        unreadable::complain::<RightsWorkflow>(
            &workflows.ctx,
            &namespace,
            &name,
            &error.to_string(),
            labels::RIGHTS_FINALIZER,
            abandoned,
        )
        .await?;
        return Ok(None);
    }
    // Boxed because the future holds the whole observed state.
    Box::pin(observe::observe(workflows, &namespace, &name)).await
}

/// Returns the delay until the next reconciliation if nothing triggers one earlier.
fn pause(draft: &Draft) -> Duration {
    let mut all = draft.verdicts.iter().map(|v| v.reason);
    if all.any(|r| r == reasons::CREDENTIALS_MISSING) {
        SECRETS
    } else {
        RESYNC
    }
}

/// Returns the key under which failures are counted. The prefix distinguishes the workflow from a
/// store of the same name.
fn counted(name: &str) -> String {
    format!("workflow/{name}")
}

// `Controller::run` requires this signature.
#[allow(clippy::needless_pass_by_value)]
fn on_error(object: Arc<Guarded>, error: &Error, workflows: Arc<Workflows>) -> Action {
    let (name, namespace) = (object.name_any(), object.namespace().unwrap_or_default());
    let failures = workflows
        .ctx
        .metrics
        .count_failure(&namespace, &counted(&name));
    tracing::warn!(workflow = %name, %namespace, failures, %error, "reconcile failed");
    Action::requeue(super::common::context::backoff(failures))
}

#[cfg(test)]
mod tests;
