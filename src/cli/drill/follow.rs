//! Monitors a running drill, and stops it when the user presses Ctrl-C.
//!
//! The monitor watches the FailoverDrill and the store, and polls the drill's client pod. It runs
//! no step of the drill itself, so the store is unaffected if this process dies.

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
use super::view::{Scene, conclusion, ended, facts, has_begun, result_json, title};
use crate::cli::output::print_json;
use crate::cli::status::ask;
use domicile_api::drill_progress::Progress;
use domicile_api::failover_drill::DrillVerdict;
use domicile_api::{FailoverDrill, PrivacyDataStore};
use domicile_operator::store::primary;

/// Interval between progress requests to the drill's client pod.
const PAUSE: Duration = Duration::from_millis(500);
/// Time within which a running operator is expected to reconcile a new drill.
const TAKEN_UP: Duration = Duration::from_secs(10);

/// The reason why monitoring ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The drill has ended and its resources are removed.
    Ended(DrillVerdict),
    /// The user interrupted the drill before it started, and the FailoverDrill was deleted.
    NeverBegun,
    /// The user interrupted twice. The operator stops the drill in the background.
    Left,
}

/// The result of the latest poll of the drill's client pod, or `None` before the first poll.
type Answer = Option<Result<Progress, String>>;

/// Displays the progress of one drill.
pub(super) struct Follower {
    client: Client,
    namespace: String,
    drills: Api<FailoverDrill>,
    stores: Api<PrivacyDataStore>,
    scene: Scene,
    screen: Screen,
}

impl Follower {
    /// Creates a monitor for a newly created drill.
    pub(super) fn new(
        client: Client,
        namespace: &str,
        store: &PrivacyDataStore,
        drill: FailoverDrill,
        screen: Screen,
    ) -> Self {
        Self {
            drills: Api::namespaced(client.clone(), namespace),
            stores: Api::namespaced(client.clone(), namespace),
            client,
            namespace: namespace.to_owned(),
            scene: Scene {
                drill,
                primary: primary::current(store).map(|l| l.name.to_owned()),
                client: None,
                trouble: None,
                ending: false,
                overdue: false,
            },
            screen,
        }
    }

    /// Updates the screen until the drill ends or the user interrupts it.
    pub(super) async fn follow(mut self, mut interrupts: Signal) -> anyhow::Result<Outcome> {
        self.screen
            .conclude(&format!("{}\n", title(&self.scene.drill)));
        let store = self.scene.drill.spec.store_ref.name.clone();
        let mut drills = changes(&self.drills, &self.scene.drill.name_any());
        let mut stores = changes(&self.stores, &store);
        let (answers, mut answered) = watch::channel(Answer::None);
        // Moved into the polling task once the name of the client pod is known.
        let mut answers = Some(answers);
        let taken_up = tokio::time::sleep_until(Instant::now() + TAKEN_UP);
        tokio::pin!(taken_up);
        loop {
            if let Some(verdict) = ended(&self.scene.drill) {
                self.screen.conclude(&conclusion(&self.scene, verdict));
                if matches!(self.screen, Screen::Stderr(_)) {
                    print_json(&result_json(&self.scene.drill))?;
                }
                return Ok(Outcome::Ended(verdict));
            }
            if let Some(run) = self.client_to_ask()
                && let Some(answers) = answers.take()
            {
                tokio::spawn(keep_asking(
                    self.client.clone(),
                    self.namespace.clone(),
                    run,
                    answers,
                ));
            }
            self.screen.show(&facts(&self.scene));
            tokio::select! {
                change = drills.next() => self.take_drill(change)?,
                change = stores.next() => self.take_store(change),
                Ok(()) = answered.changed() => {
                    let answer = answered.borrow_and_update().clone();
                    self.take_answer(answer);
                }
                () = &mut taken_up, if !self.scene.overdue => self.scene.overdue = true,
                _ = interrupts.recv() => {
                    if let Some(outcome) = self.interrupted().await? {
                        return Ok(outcome);
                    }
                }
            }
        }
    }

    /// Returns the name of the drill's client pod, once the drill has started.
    fn client_to_ask(&self) -> Option<String> {
        let begun = has_begun(&self.scene.drill);
        let status = self.scene.drill.status.as_ref()?;
        status.run.clone().filter(|_| begun)
    }

    fn take_drill(&mut self, change: Change<FailoverDrill>) -> anyhow::Result<()> {
        match change {
            Some(Ok(Some(drill))) if drill.uid() == self.scene.drill.uid() => {
                self.scene.drill = drill;
            }
            Some(Ok(_)) => {
                bail!("the FailoverDrill was deleted: the operator stops the drill and cleans up")
            }
            // The watcher retries transient errors by itself.
            Some(Err(why)) => {
                if let Some(refusal) = refusal(why) {
                    return Err(refusal)
                        .context("failed to watch the drill, which continues to run");
                }
            }
            None => bail!("the watch on the drill ended unexpectedly; the drill continues to run"),
        }
        Ok(())
    }

    fn take_store(&mut self, change: Change<PrivacyDataStore>) {
        if let Some(Ok(Some(store))) = change {
            self.scene.primary = primary::current(&store).map(|l| l.name.to_owned());
        }
    }

    fn take_answer(&mut self, answer: Answer) {
        match answer {
            Some(Ok(progress)) => {
                self.scene.client = Some(progress);
                self.scene.trouble = None;
            }
            // Errors are expected after the client pod is removed, so keep one only if no progress
            // has arrived yet.
            Some(Err(why)) if self.scene.client.is_none() => self.scene.trouble = Some(why),
            _ => {}
        }
    }

    /// Handles Ctrl-C by deleting or suspending the drill. Returns `Some` if monitoring should end.
    async fn interrupted(&mut self) -> anyhow::Result<Option<Outcome>> {
        let name = self.scene.drill.name_any();
        if self.scene.ending {
            self.screen.conclude(&format!(
                "The operator stops the drill and cleans up in the background. Check its status with: kubectl -n {} get fdr {name}\n",
                self.namespace
            ));
            return Ok(Some(Outcome::Left));
        }
        if self.deleted_unbegun().await? {
            self.screen
                .conclude("The drill had not started and was deleted. No fault was injected.\n");
            return Ok(Some(Outcome::NeverBegun));
        }
        let patch = json!({ "spec": { "suspend": true } });
        self.drills
            .patch(&name, &PatchParams::default(), &Patch::Merge(patch))
            .await
            .with_context(|| format!("failed to suspend the drill, which continues to run (delete FailoverDrill {name} to stop it)"))?;
        self.scene.ending = true;
        Ok(None)
    }

    /// Deletes the drill unless it has started, and returns whether it was deleted. The
    /// `resourceVersion` precondition protects a drill that starts concurrently.
    async fn deleted_unbegun(&mut self) -> anyhow::Result<bool> {
        let name = self.scene.drill.name_any();
        while !has_begun(&self.scene.drill) {
            let only = DeleteParams::default().preconditions(Preconditions {
                uid: self.scene.drill.uid(),
                resource_version: self.scene.drill.resource_version(),
            });
            match self.drills.delete(&name, &only).await {
                Ok(_) => return Ok(true),
                Err(Error::Api(status)) if status.is_conflict() => {
                    self.scene.drill = self.drills.get(&name).await?;
                }
                // A user who cannot delete the drill may still be allowed to suspend it.
                Err(_) => return Ok(false),
            }
        }
        Ok(false)
    }
}

/// An item of a watch stream: the object, `Ok(None)` if it was deleted, or the watch error.
type Change<K> = Option<Result<Option<K>, watcher::Error>>;

/// Streams the current state of an object and every later change.
fn changes<K>(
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
fn refusal(why: watcher::Error) -> Option<Error> {
    let error = match why {
        watcher::Error::InitialListFailed(error)
        | watcher::Error::WatchStartFailed(error)
        | watcher::Error::WatchFailed(error) => error,
        _ => return None,
    };
    matches!(&error, Error::Api(status) if [401, 403, 404].contains(&status.code)).then_some(error)
}

/// Polls the drill's client pod until the receiver is dropped.
async fn keep_asking(
    client: Client,
    namespace: String,
    run: String,
    answers: watch::Sender<Answer>,
) {
    while !answers.is_closed() {
        let answer = ask::<Progress>(&client, &namespace, &run).await;
        answers.send_replace(Some(answer));
        tokio::time::sleep(PAUSE).await;
    }
}
