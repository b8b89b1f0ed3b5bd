//! Follows a running failover drill (a chaos test of one PostgreSQL cluster, the store) for
//! `kubectl domicile drill`, and stops the drill when the user presses Ctrl-C.
//!
//! The monitor watches the FailoverDrill and the store, and polls the drill's client pod, which
//! generates the write load. It runs no part of the drill itself, so the store is unaffected if
//! this process dies.

use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::{Stream, StreamExt as _};
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, Client, Error, Resource, ResourceExt as _};
use serde_json::json;
use tokio::signal::unix::Signal;
use tokio::sync::watch;
use tokio::time::Instant;

use super::screen::Screen;
use super::view::{
    DrillState, final_verdict, has_started, progress_lines, render_result, result_json, title,
};
use crate::ClusterArgs;
use crate::errors::FetchError;
use crate::output::print_json;
use crate::pod_proxy::PodClient;
use domicile_api::drill_progress::Progress;
use domicile_api::failover_drill::DrillVerdict;
use domicile_api::{FailoverDrill, PrivacyDataStore};
use domicile_operator::store::primary;

/// Interval between progress requests to the drill's client pod.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time within which a running operator is expected to reconcile a new drill.
const FIRST_RECONCILE_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why monitoring ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MonitorOutcome {
    /// The drill has ended and its resources are removed.
    Ended(DrillVerdict),
    /// The user interrupted the drill before it started, and the FailoverDrill was deleted.
    Canceled,
    /// The user interrupted twice. The operator stops the drill in the background.
    Detached,
}

/// The result of the latest poll of the drill's client pod, or `None` before the first poll.
type ProgressUpdate = Option<Result<Progress, FetchError>>;

/// Displays the progress of one drill.
pub(super) struct DrillMonitor {
    client: Client,
    cluster: ClusterArgs,
    namespace: String,
    drills: Api<FailoverDrill>,
    stores: Api<PrivacyDataStore>,
    state: DrillState,
    screen: Screen,
}

impl DrillMonitor {
    /// Creates a monitor for a newly created drill.
    pub(super) fn new(
        client: Client,
        cluster: &ClusterArgs,
        namespace: &str,
        store: &PrivacyDataStore,
        drill: FailoverDrill,
        screen: Screen,
    ) -> Self {
        Self {
            drills: Api::namespaced(client.clone(), namespace),
            stores: Api::namespaced(client.clone(), namespace),
            client,
            cluster: cluster.clone(),
            namespace: namespace.to_owned(),
            state: DrillState {
                drill,
                primary: primary::current(store).map(|l| l.name.to_owned()),
                progress: None,
                progress_error: None,
                stopping: false,
                reconcile_overdue: false,
            },
            screen,
        }
    }

    /// Updates the screen until the drill ends or the user interrupts it.
    pub(super) async fn run(mut self, mut interrupts: Signal) -> anyhow::Result<MonitorOutcome> {
        self.screen
            .print_permanent(&format!("{}\n", title(&self.state.drill)));
        let store = self.state.drill.spec.store_ref.name.clone();
        let mut drills = watch_by_name(&self.drills, &self.state.drill.name_any());
        let mut stores = watch_by_name(&self.stores, &store);
        let (progress_tx, mut progress_rx) = watch::channel(ProgressUpdate::None);
        // Moved into the polling task once the name of the client pod is known.
        let mut progress_tx = Some(progress_tx);
        let reconcile_deadline = tokio::time::sleep_until(Instant::now() + FIRST_RECONCILE_TIMEOUT);
        tokio::pin!(reconcile_deadline);
        loop {
            if let Some(verdict) = final_verdict(&self.state.drill) {
                self.screen
                    .print_permanent(&render_result(&self.state, verdict));
                if matches!(self.screen, Screen::Stderr(_)) {
                    print_json(&result_json(&self.state.drill))?;
                }
                return Ok(MonitorOutcome::Ended(verdict));
            }
            if let Some(pod) = self.client_pod()
                && let Some(progress_tx) = progress_tx.take()
            {
                tokio::spawn(poll_progress(
                    PodClient::new(&self.client, &self.cluster),
                    self.namespace.clone(),
                    pod,
                    progress_tx,
                ));
            }
            self.screen.update(&progress_lines(&self.state));
            tokio::select! {
                event = drills.next() => self.on_drill_event(event)?,
                event = stores.next() => self.on_store_event(event),
                Ok(()) = progress_rx.changed() => {
                    let update = progress_rx.borrow_and_update().clone();
                    self.on_progress(update);
                }
                () = &mut reconcile_deadline, if !self.state.reconcile_overdue => self.state.reconcile_overdue = true,
                _ = interrupts.recv() => {
                    if let Some(outcome) = self.on_interrupt().await? {
                        return Ok(outcome);
                    }
                }
            }
        }
    }

    /// Returns the name of the drill's client pod, once the drill has started.
    fn client_pod(&self) -> Option<String> {
        let started = has_started(&self.state.drill);
        let status = self.state.drill.status.as_ref()?;
        // Without an operator, the client runs in another Kubernetes cluster.
        status
            .run
            .clone()
            .filter(|_| started && status.operator.is_some())
    }

    fn on_drill_event(&mut self, event: WatchItem<FailoverDrill>) -> anyhow::Result<()> {
        match event {
            Some(Ok(Some(drill))) if drill.uid() == self.state.drill.uid() => {
                self.state.drill = drill;
            }
            Some(Ok(_)) => {
                bail!("the FailoverDrill was deleted: the operator stops the drill and cleans up")
            }
            // The watcher retries transient errors by itself.
            Some(Err(watch_error)) => {
                if let Some(error) = permanent_error(watch_error) {
                    return Err(error).context("failed to watch the drill, which continues to run");
                }
            }
            None => bail!("the watch on the drill ended unexpectedly; the drill continues to run"),
        }
        Ok(())
    }

    fn on_store_event(&mut self, event: WatchItem<PrivacyDataStore>) {
        if let Some(Ok(Some(store))) = event {
            self.state.primary = primary::current(&store).map(|l| l.name.to_owned());
        }
    }

    fn on_progress(&mut self, update: ProgressUpdate) {
        match update {
            Some(Ok(progress)) => {
                self.state.progress = Some(progress);
                self.state.progress_error = None;
            }
            // Errors are expected after the client pod is removed, so keep one only if no progress
            // has arrived yet.
            Some(Err(error)) if self.state.progress.is_none() => {
                self.state.progress_error = Some(error.to_string());
            }
            _ => {}
        }
    }

    /// Handles Ctrl-C by deleting or suspending the drill. Returns `Some` if monitoring should end.
    async fn on_interrupt(&mut self) -> anyhow::Result<Option<MonitorOutcome>> {
        let name = self.state.drill.name_any();
        if self.state.stopping {
            self.screen.print_permanent(&format!(
                "The operator stops the drill and cleans up in the background. Check its status with: kubectl -n {} get fdr {name}\n",
                self.namespace
            ));
            return Ok(Some(MonitorOutcome::Detached));
        }
        if self.delete_if_not_started().await? {
            self.screen.print_permanent(
                "The drill had not started and was deleted. No fault was injected.\n",
            );
            return Ok(Some(MonitorOutcome::Canceled));
        }
        let patch = json!({ "spec": { "suspend": true } });
        self.drills
            .patch(&name, &PatchParams::default(), &Patch::Merge(patch))
            .await
            .with_context(|| format!("failed to suspend the drill, which continues to run (delete FailoverDrill {name} to stop it)"))?;
        self.state.stopping = true;
        Ok(None)
    }

    /// Deletes the drill unless it has started, and returns whether it was deleted. The
    /// `resourceVersion` precondition protects a drill that starts concurrently.
    async fn delete_if_not_started(&mut self) -> anyhow::Result<bool> {
        let name = self.state.drill.name_any();
        while !has_started(&self.state.drill) {
            let params = DeleteParams::default().preconditions(Preconditions {
                uid: self.state.drill.uid(),
                resource_version: self.state.drill.resource_version(),
            });
            match self.drills.delete(&name, &params).await {
                Ok(_) => return Ok(true),
                Err(Error::Api(status)) if status.is_conflict() => {
                    self.state.drill = self.drills.get(&name).await?;
                }
                // A user who cannot delete the drill may still be allowed to suspend it.
                Err(_) => return Ok(false),
            }
        }
        Ok(false)
    }
}

/// An item of a watch stream. `None` means that the stream has ended, and `Some(Ok(None))` that the
/// object was deleted.
type WatchItem<K> = Option<Result<Option<K>, watcher::Error>>;

/// Streams the current state of an object and every later change.
fn watch_by_name<K>(
    api: &Api<K>,
    name: &str,
) -> impl Stream<Item = Result<Option<K>, watcher::Error>> + Unpin + use<K>
where
    K: Resource + Clone + serde::de::DeserializeOwned + std::fmt::Debug + Send + 'static,
{
    watcher::watch_object(api.clone(), name)
        .default_backoff()
        .boxed()
}

/// Returns the underlying API error if retrying cannot help (401, 403 or 404).
fn permanent_error(watch_error: watcher::Error) -> Option<Error> {
    let error = match watch_error {
        watcher::Error::InitialListFailed(error)
        | watcher::Error::WatchStartFailed(error)
        | watcher::Error::WatchFailed(error) => error,
        _ => return None,
    };
    matches!(&error, Error::Api(status) if [401, 403, 404].contains(&status.code)).then_some(error)
}

/// Polls the drill's client pod until the receiver is dropped.
async fn poll_progress(
    pods: PodClient,
    namespace: String,
    pod: String,
    progress_tx: watch::Sender<ProgressUpdate>,
) {
    while !progress_tx.is_closed() {
        let update = pods.fetch_status::<Progress>(&namespace, &pod).await;
        progress_tx.send_replace(Some(update));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
