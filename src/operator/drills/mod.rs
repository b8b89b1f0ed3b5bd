//! The `FailoverDrill` controller, which injects a fault into a store and cleans up afterwards.
//!
//! Only one run is active in the cluster at a time. It is a single task from preparation through
//! cleanup ([`mod@run`]), and waiting drills report what they are waiting for ([`queue`]). Every
//! run ends with the same cleanup, after which a separate task saves its report ([`completion`]). A
//! run that another operator process started is cleaned up, never resumed.
//!
//! The controller never reads or writes application rows, and never decides a failover.

pub mod client;
pub mod duty;
pub mod ending;
pub mod fault;
pub mod metrics;
pub mod objects;
pub mod preparation;
pub mod queue;
pub mod removal;
pub mod reports;
pub mod run;
pub mod status;
pub mod twin;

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
use tracing::Instrument as _;

use crate::common::context::{Context, words};
use crate::common::unreadable;
use crate::geography::References;
use ending::EndedRun;
use metrics::Shown;
use queue::{AtWork, Queue};

/// A watched drill that may have failed to deserialize.
type Guarded = DeserializeGuard<FailoverDrill>;

/// The controller's shared state.
pub struct Drills {
    pub ctx: Arc<Context>,
    /// Caches of all stores and workflows.
    pub references: Arc<References>,
    /// Cache of all drills.
    all: Store<Guarded>,
    /// A unique ID of this process. A restarted container gets a new one.
    pub process: String,
}

impl Drills {
    /// Returns the drills that deserialized successfully.
    #[must_use]
    pub fn readable(&self) -> Vec<Arc<FailoverDrill>> {
        let all = self.all.state();
        let read = |drill: &Arc<Guarded>| drill.0.as_ref().ok().cloned().map(Arc::new);
        all.iter().filter_map(read).collect()
    }

    /// Returns the latest cached version of a drill, unless it was deleted or replaced.
    #[must_use]
    pub fn current(&self, drill: &FailoverDrill) -> Option<Arc<Guarded>> {
        let namespace = drill.namespace().unwrap_or_default();
        let found = self
            .all
            .get(&ObjectRef::new(&drill.name_any()).within(&namespace));
        found.filter(|found| found.uid() == drill.uid())
    }

    /// Returns the store that a drill references.
    #[must_use]
    pub fn store_of(&self, drill: &FailoverDrill) -> Option<Arc<PrivacyDataStore>> {
        let namespace = drill.namespace().unwrap_or_default();
        let name = &drill.spec.store_ref.name;
        let stores = &self.references.stores;
        stores.get(&ObjectRef::new(name).within(&namespace))
    }

    #[must_use]
    pub fn workflows_in(&self, namespace: &str) -> Vec<Arc<RightsWorkflow>> {
        let mut all = self.references.workflows.state();
        all.retain(|w| w.namespace().as_deref() == Some(namespace));
        all
    }
}

/// Runs the controller until the process exits. Only the leader calls this. The drill cache is
/// published to `metrics_cache` for the metrics collector.
pub async fn run(ctx: Arc<Context>, references: Arc<References>, shown: Shown) {
    let (all, writer) = reflector::store();
    shown.get_or_init(|| all.clone());
    let api = Api::<Guarded>::all(ctx.client.clone());
    let events = watcher(api, watcher::Config::default().timeout(60))
        .default_backoff()
        .reflect(writer);
    pin_mut!(events);
    let drills = Arc::new(Drills {
        process: format!("{}/{:08x}", ctx.identity, rand::random::<u32>()),
        ctx,
        references,
        all,
    });
    let mut queue = Queue::default();
    let mut under_way: JoinSet<Option<EndedRun>> = JoinSet::new();
    let mut reports: JoinSet<()> = JoinSet::new();
    let mut at_work = AtWork::default();
    let mut listed = false;
    let mut pause = Duration::ZERO;
    loop {
        tokio::select! {
            event = events.next() => match event {
                Some(Ok(event)) => {
                    listed |= matches!(event, Event::InitDone);
                    drills.complain(event).await;
                }
                Some(Err(error)) => tracing::warn!(%error, "failed to watch FailoverDrills; retrying"),
                None => return,
            },
            Some(done) = under_way.join_next() => {
                let uid = at_work.run.take();
                match done {
                    Ok(Some(ended)) => {
                        let span = span(ended.drill());
                        let task = reports.spawn(ended.report().instrument(span));
                        at_work.reports.extend(uid.map(|uid| (uid, task)));
                    }
                    Ok(None) => {}
                    Err(error) => tracing::error!(%error, "drill task terminated unexpectedly"),
                }
            }
            Some(done) = reports.join_next() => {
                if let Err(error) = done {
                    tracing::error!(%error, "drill report task terminated unexpectedly");
                }
                at_work.reports.retain(|_, task| !task.is_finished());
            }
            () = tokio::time::sleep(pause), if listed => {}
        }
        // Until the initial list is complete, an interrupted run could be overlooked.
        if !listed {
            continue;
        }
        if at_work.run.is_none()
            && let Err(error) = drills.withdraw_orphans().await
        {
            tracing::warn!(
                error = words(&error),
                "failed to remove an orphaned drill run from its store"
            );
        }
        let turn = drills.turn(&mut queue, &at_work).await;
        pause = turn.pause;
        if let Some(next) = turn.next {
            let span = span(&next.drill);
            at_work.run = next.drill.uid();
            under_way.spawn(run::carry_out(drills.clone(), next).instrument(span));
        }
    }
}

/// Returns the tracing span for a drill's log messages.
fn span(drill: &FailoverDrill) -> tracing::Span {
    let (namespace, name) = (drill.namespace(), drill.name_any());
    tracing::error_span!("reconcile", namespace, drill = name)
}

impl Drills {
    /// Reports a drill that failed to deserialize. If it is being deleted, removes its finalizer,
    /// and its objects are then garbage-collected.
    async fn complain(&self, event: Event<Guarded>) {
        let (Event::Apply(drill) | Event::InitApply(drill)) = event else {
            return;
        };
        let Err(error) = &drill.0 else { return };
        let error = error.to_string();
        let (name, namespace) = (drill.name_any(), drill.namespace().unwrap_or_default());
        let told = unreadable::complain::<FailoverDrill>(
            &self.ctx,
            &namespace,
            &name,
            &error,
            labels::FAILOVER_DRILL_FINALIZER,
            |_| true,
        );
        if let Err(error) = told.await {
            tracing::warn!(drill = %name, %namespace, error = words(&error), "failed to report an unparsable FailoverDrill");
        }
    }
}
