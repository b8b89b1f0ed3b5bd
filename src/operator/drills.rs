//! The controller for `FailoverDrill`. A drill is a chaos test, run once or on a schedule, that
//! injects a fault into a store under write load, measures downtime and data loss, and cleans up
//! afterwards. A *run* is one execution of a drill.
//!
//! Only one run is active in the Kubernetes cluster at a time. It is a single task from preparation
//! through cleanup. Every run ends with the same cleanup, after which a separate task saves its
//! report. A run that another operator process started is cleaned up, never resumed.
//!
//! - `next_action`: decides whether a drill is idle, is due or needs cleanup
//! - [`queue`]: selects the next drill, and reports what the others are waiting for
//! - [`dispatch`]: starts the selected drill's run or cleanup
//! - [`mod@run`]: executes the stages of a run
//! - `preparation`: creates the objects that a run needs
//! - `objects`: builds the manifests of the client pod, which generates the write load
//! - `client`: sends heartbeats to the client pod and fetches its measurements
//! - `shadow_workflow`: creates a temporary `RightsWorkflow` for synthetic erasure requests
//! - `fault`: injects the fault
//! - [`completion`]: ends a run and publishes its verdict
//! - `cleanup`: removes what a run created
//! - `reports`: stores the signed report of each run
//! - [`clusters`], `shared_run` and `participant`: coordinate the drills of multi-cluster stores
//! - `status` and `metrics`: the drill's status and its Prometheus metrics
//!
//! The controller never reads or writes application rows, and never decides a failover.

pub mod cleanup;
pub mod client;
pub mod clusters;
pub mod completion;
pub mod dispatch;
pub mod fault;
pub mod metrics;
pub mod next_action;
pub mod objects;
mod participant;
pub mod preparation;
pub mod queue;
pub mod reports;
pub mod run;
pub mod shadow_workflow;
mod shared_run;
pub mod status;

use std::sync::Arc;
use std::time::Duration;

use domicile_api::{FailoverDrill, PrivacyDataStore, RightsWorkflow, labels};
use futures::{StreamExt, pin_mut};
use kube::core::DeserializeGuard;
use kube::runtime::reflector::{self, ObjectRef, Store};
use kube::runtime::watcher::Event;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, ResourceExt};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

use crate::common::context::{Context, format_error};
use crate::common::references::ReferenceCaches;
use crate::common::unparsable;
use completion::EndedRun;
use metrics::SharedDrillCache;
use queue::{ActiveDrills, DrillQueue};

/// A watched drill that may have failed to deserialize.
type GuardedDrill = DeserializeGuard<FailoverDrill>;

/// The controller's shared state.
pub struct DrillController {
    pub ctx: Arc<Context>,
    /// Caches of all stores and workflows (processors of privacy requests).
    pub references: Arc<ReferenceCaches>,
    /// Cache of all drills.
    cache: Store<GuardedDrill>,
    /// A unique ID of this process. A restarted container gets a new one.
    pub process_id: String,
}

impl DrillController {
    /// Returns the drills that deserialized successfully.
    #[must_use]
    pub fn valid_drills(&self) -> Vec<Arc<FailoverDrill>> {
        let cached = self.cache.state();
        let parsed = |drill: &Arc<GuardedDrill>| drill.0.as_ref().ok().cloned().map(Arc::new);
        cached.iter().filter_map(parsed).collect()
    }

    /// Returns the latest cached version of a drill, unless it was deleted or replaced.
    #[must_use]
    pub fn current(&self, drill: &FailoverDrill) -> Option<Arc<GuardedDrill>> {
        let namespace = drill.namespace().unwrap_or_default();
        let cached = self
            .cache
            .get(&ObjectRef::new(&drill.name_any()).within(&namespace));
        cached.filter(|cached| cached.uid() == drill.uid())
    }

    /// Returns the store that a drill references, with the instances of all its clusters.
    #[must_use]
    pub fn store_of(&self, drill: &FailoverDrill) -> Option<Arc<PrivacyDataStore>> {
        let namespace = drill.namespace().unwrap_or_default();
        let name = &drill.spec.store_ref.name;
        let stores = &self.references.stores;
        let store = stores.get(&ObjectRef::new(name).within(&namespace))?;
        Some(Arc::new(clusters::with_all_clusters(
            &self.ctx,
            (*store).clone(),
        )))
    }

    #[must_use]
    pub fn workflows_in(&self, namespace: &str) -> Vec<Arc<RightsWorkflow>> {
        let mut workflows = self.references.workflows.state();
        workflows.retain(|w| w.namespace().as_deref() == Some(namespace));
        workflows
    }
}

/// Runs the controller until the process exits. Only the leader calls this. The drill cache is
/// published to `metrics_cache` for the metrics collector.
pub async fn run(
    ctx: Arc<Context>,
    references: Arc<ReferenceCaches>,
    metrics_cache: SharedDrillCache,
) {
    let (cache, writer) = reflector::store();
    metrics_cache.get_or_init(|| cache.clone());
    let api = Api::<GuardedDrill>::all(ctx.client.clone());
    let events = watcher(api, watcher::Config::default().timeout(60))
        .default_backoff()
        .reflect(writer);
    pin_mut!(events);
    let controller = Arc::new(DrillController {
        process_id: format!("{}/{:08x}", ctx.identity, rand::random::<u32>()),
        ctx,
        references,
        cache,
    });
    let _declarations =
        AbortOnDropHandle::new(tokio::spawn(controller.clone().publish_declarations()));
    let mut queue = DrillQueue::default();
    let mut runs: JoinSet<Option<EndedRun>> = JoinSet::new();
    let mut reports: JoinSet<()> = JoinSet::new();
    let mut active = ActiveDrills::default();
    let mut synced = false;
    let mut poll_delay = Duration::ZERO;
    loop {
        tokio::select! {
            event = events.next() => match event {
                Some(Ok(event)) => {
                    synced |= matches!(event, Event::InitDone);
                    controller.report_if_unparsable(event).await;
                }
                Some(Err(error)) => tracing::warn!(%error, "failed to watch FailoverDrills; retrying"),
                None => return,
            },
            Some(result) = runs.join_next() => {
                let uid = active.run.take();
                match result {
                    Ok(Some(ended)) => {
                        let span = drill_span(ended.drill());
                        let task = reports.spawn(ended.report().instrument(span));
                        active.reports.extend(uid.map(|uid| (uid, task)));
                    }
                    Ok(None) => {}
                    Err(error) => tracing::error!(%error, "drill task terminated unexpectedly"),
                }
            }
            Some(result) = reports.join_next() => {
                if let Err(error) = result {
                    tracing::error!(%error, "drill report task terminated unexpectedly");
                }
                active.reports.retain(|_, task| !task.is_finished());
            }
            () = tokio::time::sleep(poll_delay), if synced => {}
        }
        // Until the initial list is complete, an interrupted run could be overlooked.
        if !synced {
            continue;
        }
        if active.run.is_none()
            && let Err(error) = controller.withdraw_orphaned_requests().await
        {
            tracing::warn!(
                error = format_error(&error),
                "failed to remove an orphaned drill run from its store"
            );
        }
        let decision = controller.poll_queue(&mut queue, &active).await;
        poll_delay = decision.poll_delay;
        if let Some(next) = decision.next {
            let span = drill_span(&next.drill);
            active.run = next.drill.uid();
            runs.spawn(dispatch::execute_drill(controller.clone(), next).instrument(span));
        }
    }
}

/// Returns the tracing span for a drill's log messages.
fn drill_span(drill: &FailoverDrill) -> tracing::Span {
    let (namespace, name) = (drill.namespace(), drill.name_any());
    tracing::error_span!("reconcile", namespace, drill = name)
}

impl DrillController {
    /// Reports a drill that failed to deserialize. If it is being deleted, removes its finalizer,
    /// and its objects are then garbage-collected.
    async fn report_if_unparsable(&self, event: Event<GuardedDrill>) {
        let (Event::Apply(drill) | Event::InitApply(drill)) = event else {
            return;
        };
        let Err(error) = &drill.0 else { return };
        let error = error.to_string();
        let (name, namespace) = (drill.name_any(), drill.namespace().unwrap_or_default());
        let reported = unparsable::report_parse_error::<FailoverDrill>(
            &self.ctx,
            &namespace,
            &name,
            &error,
            labels::FAILOVER_DRILL_FINALIZER,
            |_| true,
        );
        if let Err(error) = reported.await {
            tracing::warn!(drill = %name, %namespace, error = format_error(&error), "failed to report an unparsable FailoverDrill");
        }
    }
}
