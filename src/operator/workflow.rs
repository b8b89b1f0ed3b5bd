//! The controller for `RightsWorkflow`.
//!
//! A reconciliation runs [`observe`] → [`plan`] (which starts with [`validate`]) → [`apply`] →
//! [`report`]. Planning is pure, and the other phases call the API server. In the background,
//! [`backlog`] polls the ledgers, [`scaling`] scales the workers, and [`audit_log`] signs the audit
//! logs.
//!
//! The first two phases run on the caches first, and all phases run on live reads only if there is
//! something to write.
//!
//! The other modules support these phases and tasks:
//!
//! - `step`: one write in a plan
//! - `build`: the desired Deployments, Services and supporting objects
//! - `child_kinds`: the kinds of those objects
//! - `child_names`: recognizes those objects by name, for adoption
//! - `watches`: watches and caches those objects
//! - `keys`: plans when encryption keys are created and destroyed
//! - `lost_keys`: reports lost keys and plans their replacement
//! - `key_material`: generates and removes the keys in a Secret
//! - `shared_keys`: extends the key planners to the keys of all Kubernetes clusters
//! - `key_pins`: makes the ledger of a multi-cluster store refuse superseded keys
//! - `desk`: checks the desk's Secrets and plans the rotation of its cookie keys
//! - `portal`: validates the portal's settings
//! - `referenced_secrets`: the user-provided Secrets that the spec references
//! - `rules_file`, `effective_rules`: the rules that targets take from ConfigMaps
//! - `store_copies`: the targets in which account lookups run too
//! - `locality`: the Kubernetes cluster of each pool and target, if the ledger spans several
//! - `clusters` and `agreement`: the state that those clusters share, and their differences
//! - `claims` and `overlap`: the data that each workflow erases, and that two have in common
//! - `ledger_summary`: the result of reading a ledger
//! - `residue`: the copies of erased data that the targets' stores can still have
//! - `assess`: derives the workflow's status
//! - `coverage`: reports whether the erasure rules cover all personal data
//! - `targets`: reports issues with the systems to erase from
//! - `worker_startup`: replaces or reports the workers that do not start
//! - `worker_status` and `metrics`: the status and the Prometheus metrics of the workers
//! - `controller_state`: the state that is shared with the background tasks
//!
//! The controller never holds personal data. Gateways accept requests and running workers execute
//! them even while it is down.

pub mod agreement;
pub mod apply;
pub mod assess;
pub mod audit_log;
pub mod backlog;
pub mod build;
pub mod child_kinds;
mod child_names;
pub mod claims;
pub mod clusters;
pub mod controller_state;
pub mod coverage;
pub mod desk;
pub mod effective_rules;
pub mod key_material;
pub mod key_pins;
pub mod keys;
pub mod ledger_identity;
pub mod ledger_summary;
pub mod locality;
pub mod lost_keys;
pub mod metrics;
pub mod observe;
mod orphaned_bindings;
mod overlap;
pub mod plan;
mod portal;
pub mod referenced_secrets;
pub mod report;
mod residue;
pub mod rule_checks;
pub mod rules_file;
pub mod scaling;
pub mod shared_keys;
pub mod step;
mod store_copies;
mod store_residency;
pub mod targets;
pub mod validate;
pub mod watches;
mod worker_startup;
pub mod worker_status;

use jiff::Timestamp;
use kube::core::DeserializeGuard;
use kube::runtime::reflector::ObjectRef;
use kube::{Api, ResourceExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

use super::common::context::{backoff, call_api, format_error};
use super::common::metadata::is_paused;
use super::common::owned_objects::{ApplyError, report_apply_error};
use super::common::ownership::apply::delete_remaining_anchor;
use super::common::reader::Reader;
use super::common::references::ReferenceCaches;
use super::common::triggers::Triggers;
use super::common::unparsable;
use super::common::work_queue::{Job, ObjectKey, Priority, QueueConfig, Requeue, WorkQueue};
use super::coordination::keys::{KeySet, leftovers};
use super::topology::affected;
use assess::StatusDraft;
use controller_state::WorkflowControllerState;
use domicile_api::conditions::reasons;
use domicile_api::{RightsWorkflow, labels};
use ledger_summary::LedgerState;
use plan::Plan;
use step::Step;

const QUEUE: QueueConfig = QueueConfig {
    controller: "workflow",
    name_field: "workflow",
    debounce: Duration::from_millis(200),
    // Certificates must be renewed, and daily encryption keys added, in time.
    resync_interval: Duration::from_secs(60),
    limits: [16, 8, 4],
};

/// How long after startup a status write waits for the first read of the workflow's ledger.
/// Otherwise each restart would briefly report every backlog as unknown.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(20);
const FIRST_READ_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The requeue interval while a referenced Secret or rules file is missing. Those are not watched.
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
    triggers: &Triggers,
) {
    let (ctx, queue, started_at) = (&*controller_state.ctx, &triggers.workflows, Instant::now());
    watches::watch_children(ctx, queue);
    let controller = async {
        ctx.caches.objects.wait_for_sync().await;
        orphaned_bindings::queue_at_startup(ctx, &references, queue);
        observe::register_deployed_claims(&controller_state, &references);
        let changes = futures::stream::select(
            triggers.placement.throttled(TRIGGER_INTERVAL),
            triggers.referenced_stores.throttled(TRIGGER_INTERVAL),
        );
        tokio::join!(
            affected::queue_changed(ctx, &references, changes, queue, |topology| {
                let (workflows, stores) = (references.workflows.state(), references.stores.state());
                affected::workflow_fingerprints(topology, &workflows, &stores)
            }),
            queue.run(QUEUE, |mut job| {
                job.is_initial &= started_at.elapsed() < FIRST_READ_TIMEOUT;
                reconcile(
                    controller_state.clone(),
                    references.clone(),
                    queue.clone(),
                    job,
                )
            }),
        );
    };
    let (deployments, reflector_task) = watches::worker_deployment_reflector(&ctx.client);
    tokio::join!(
        controller,
        reflector_task,
        backlog::run(controller_state.clone(), references.clone(), queue),
        audit_log::run(controller_state.clone(), references.clone()),
        scaling::run(
            controller_state.clone(),
            references.clone(),
            deployments,
            queue
        ),
    );
}

async fn reconcile(
    controller_state: Arc<WorkflowControllerState>,
    references: Arc<ReferenceCaches>,
    queue: WorkQueue,
    job: Job,
) -> Requeue {
    // Boxed because the futures hold the whole observed state.
    let result = match Box::pin(check_cached(&controller_state, &references, &job)).await {
        Ok(Some(requeue)) => Ok(requeue),
        Ok(None) => Box::pin(reconcile_live(&controller_state, &references, &job.key)).await,
        Err(error) => Err(error.into()),
    };
    for neighbor in controller_state.claims.take_affected() {
        queue.add(neighbor, Priority::Converging);
    }
    let (metrics, (namespace, name)) = (&controller_state.ctx.metrics, &job.key);
    match result {
        Ok(requeue) => {
            metrics.count_success(namespace, &failure_key(name));
            requeue
        }
        Err(error) => {
            let failures = metrics.count_failure(namespace, &failure_key(name));
            tracing::warn!(workflow = %name, %namespace, failures, %error, "reconcile failed");
            Requeue::After(backoff(failures))
        }
    }
}

/// Plans from the caches. Returns `None` if there is something to write.
async fn check_cached(
    controller_state: &WorkflowControllerState,
    references: &ReferenceCaches,
    job: &Job,
) -> anyhow::Result<Option<Requeue>> {
    let (ctx, (namespace, name)) = (&*controller_state.ctx, &job.key);
    let cached = references
        .workflows
        .get(&ObjectRef::new(name).within(namespace));
    let Some(workflow) = cached.filter(|workflow| !observe::needs_fresh_ledger(workflow)) else {
        return Ok(None);
    };
    let observed = Box::pin(observe::observe(
        controller_state,
        references,
        workflow,
        Reader::cached(ctx),
    ))
    .await?;
    let now = Timestamp::now();
    let Plan { steps, draft } = plan::plan(&observed, &ctx.settings, now);
    if !steps.is_empty() || !leftover_keys(&observed).is_empty() {
        return Ok(None);
    }
    if job.is_initial
        && !is_paused(&*observed.workflow)
        && (matches!(observed.ledger, LedgerState::Unread)
            || worker_status::awaits_first_decision(&observed)
            || observed.shared_view().is_some_and(|view| view.is_err()))
    {
        return Ok(Some(Requeue::Deferred(FIRST_READ_POLL_INTERVAL)));
    }
    let pending =
        report::pending_status(&controller_state.backlogs, &observed.workflow, &draft, now);
    Ok(pending
        .is_none()
        .then(|| next_reconcile(&observed, &draft, now, Requeue::Settled)))
}

fn leftover_keys(observed: &observe::ObservedState) -> Vec<KeySet<'_>> {
    let workflow = &*observed.workflow;
    let is_writable = !observed.keys_unlabeled && !observed.namespace_terminating;
    match observed.stores.get(&workflow.spec.ledger_ref.name) {
        Some(store) if is_writable => leftovers::find(store, Some(workflow), &observed.secrets),
        _ => Vec::new(),
    }
}

async fn reconcile_live(
    controller_state: &WorkflowControllerState,
    references: &ReferenceCaches,
    key: &ObjectKey,
) -> Result<Requeue, ReconcileError> {
    let ctx = &controller_state.ctx;
    let permit = ctx
        .reconcile_permits
        .acquire()
        .await
        .map_err(anyhow::Error::from)?;
    let Some(workflow) = get_workflow(controller_state, key).await? else {
        return Ok(Requeue::Never);
    };
    let observed = Box::pin(observe::observe(
        controller_state,
        references,
        workflow,
        Reader::live(ctx),
    ))
    .await?;
    // The plan would report a staged key as lost, or create another key for its day.
    if Box::pin(leftovers::mount(ctx, leftover_keys(&observed))).await? {
        return Ok(Requeue::After(QUEUE.debounce));
    }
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
        report::report(controller_state, workflow, &draft, now).await?;
    }
    applied?;
    Ok(next_reconcile(&observed, &draft, now, Requeue::Resync))
}

/// Reads a workflow from the API server. Returns `None` if it no longer exists or cannot be
/// deserialized. The latter is reported on the object.
async fn get_workflow(
    controller_state: &WorkflowControllerState,
    key: &ObjectKey,
) -> anyhow::Result<Option<Arc<RightsWorkflow>>> {
    let (ctx, (namespace, name)) = (&*controller_state.ctx, key);
    let api: Api<DeserializeGuard<RightsWorkflow>> = Api::namespaced(ctx.client.clone(), namespace);
    let error = match call_api("get the workflow", api.get_opt(name)).await? {
        Some(DeserializeGuard(Ok(workflow))) => return Ok(Some(Arc::new(workflow))),
        Some(DeserializeGuard(Err(error))) => error.to_string(),
        None => {
            controller_state.claims.remove(key);
            Box::pin(orphaned_bindings::delete(ctx, key)).await?;
            let cleanup =
                delete_remaining_anchor::<RightsWorkflow>(ctx, key, "workflow", labels::WORKFLOW);
            return Box::pin(cleanup).await.map(|()| None);
        }
    };
    // Whether requests are open is unknown, so only the abandon annotation releases the finalizer.
    let is_abandoned = |object: &kube::api::DynamicObject| {
        let annotation = object.annotations().get(labels::ABANDON_REQUESTS);
        annotation.is_some_and(|v| v == "true")
    };
    unparsable::report_parse_error::<RightsWorkflow>(
        ctx,
        namespace,
        name,
        &error,
        labels::RIGHTS_FINALIZER,
        is_abandoned,
    )
    .await?;
    Ok(None)
}

fn next_reconcile(
    observed: &observe::ObservedState,
    draft: &StatusDraft,
    now: Timestamp,
    otherwise: Requeue,
) -> Requeue {
    let mut condition_reasons = draft.conditions.iter().map(|v| v.reason);
    let lacks_reference = condition_reasons
        .any(|r| [reasons::CREDENTIALS_MISSING, reasons::RULES_FILE_MISSING].contains(&r));
    let delays = [
        lacks_reference.then_some(MISSING_SECRET_INTERVAL),
        worker_startup::next_timeout(observed, now),
    ];
    let delay = delays.into_iter().flatten().min();
    delay.map_or(otherwise, Requeue::After)
}

/// Returns the key under which failures are counted. The prefix distinguishes the workflow from a
/// store of the same name.
fn failure_key(name: &str) -> String {
    format!("workflow/{name}")
}

#[cfg(test)]
mod tests;
