//! Executes one run of a failover drill.
//!
//! A run can be aborted at any step, and always finishes through [`super::ending`]. It never
//! injects a fault that the store would not survive, and never resumes a run that another operator
//! process started.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use domicile_api::drill_progress::{ClientPhase, Progress};
use domicile_api::failover_drill::{DrillPhase, FailoverDrillStatus};
use domicile_api::{FailoverDrill, PrivacyDataStore};
use domicile_drill::orders::Orders;
use domicile_rules::drill::{Broken, During, RunEnd, is_over, must_end};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::{Api, ResourceExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::client::{Heard, LOOK, keep_going};
use super::duty::{Duty, duty};
use super::ending::EndedRun;
use super::queue::Next;
use super::status::DrillStatus;
use super::{Drills, ending};
use crate::common::context::{bounded, words};
use crate::common::owned_objects::{Taken, is_forbidden, is_refused};

/// How long a failing API request or a blocked step is retried.
pub const PATIENCE: Duration = Duration::from_secs(60);
pub const AGAIN: Duration = Duration::from_secs(1);
/// How long the drill client or the shadow workflow may take to start. An image pull or a new node
/// may be needed.
pub const MEETS_WITHIN: Duration = Duration::from_secs(300);
/// How long the client may take to check for lost commits. It searches for a primary for up to two
/// minutes.
const COMPARES_WITHIN: Duration = Duration::from_secs(240);
/// A client that has not responded for this long is considered lost. It may have been partitioned
/// along with the primary.
const SILENT: Duration = Duration::from_secs(30);

/// The state of one drill run.
pub struct Run {
    /// State shared by all drills.
    pub drills: Arc<Drills>,
    /// The drill and its status.
    pub status: DrillStatus,
    /// When the run became due.
    pub due: Timestamp,
    /// The name of the run. Set once it starts creating resources.
    pub name: Option<String>,
    /// The most recently observed version of the store.
    pub store: Option<Arc<PrivacyDataStore>>,
    /// The primary into which the fault was injected, and the time of injection.
    pub broken: Option<(String, MicroTime)>,
    /// The latest progress report of the drill client.
    pub client: Option<Progress>,
    pub address: Option<IpAddr>,
    /// Since when fault injection has been blocked although the load is steady.
    pub steady: Option<Instant>,
    /// The term in which a switchover was requested, while the request is outstanding.
    pub asked_in: Option<i64>,
}

/// Re-reads the drill from the API server and performs the work that is due. Returns the finished
/// run, if any, which the caller must still report.
pub async fn carry_out(drills: Arc<Drills>, next: Next) -> Option<EndedRun> {
    let Next { drill, given_up } = next;
    let namespace = drill.namespace().unwrap_or_default();
    let api: Api<FailoverDrill> = Api::namespaced(drills.ctx.client.clone(), &namespace);
    let found = bounded("get the FailoverDrill", api.get_opt(&drill.name_any())).await;
    let drill = match found {
        Ok(Some(found)) if found.uid() == drill.uid() => Arc::new(found),
        Ok(_) => {
            sleep(LOOK).await;
            return None;
        }
        Err(error) => {
            tracing::warn!(
                error = words(&error),
                "failed to read the FailoverDrill; retrying"
            );
            sleep(AGAIN).await;
            return None;
        }
    };
    let duty = duty(&drill, Timestamp::now());
    let mut run = Run {
        store: drills.store_of(&drill),
        status: DrillStatus::of(drills.ctx.clone(), drill.clone()),
        drills,
        due: Timestamp::now(),
        name: None,
        broken: None,
        client: None,
        address: None,
        steady: None,
        asked_in: None,
    };
    let end = match duty {
        Duty::Due(since) => {
            run.due = since;
            match given_up {
                Some(end) => end,
                None => Box::pin(run.go()).await.err().unwrap_or(RunEnd::Whole),
            }
        }
        Duty::CleanUp => {
            let known = run.status.written();
            if known.phase == Some(DrillPhase::Ended) {
                ending::release(&run).await;
                return None;
            }
            run.due = known.next.as_ref().map_or(run.due, |at| at.0);
            run.name.clone_from(&known.run);
            run.broken = known.broken.clone().zip(known.broken_at.clone());
            given_over(&drill, known)
        }
        // The cache was stale.
        Duty::Rest(_) | Duty::Held(_) => {
            sleep(LOOK).await;
            return None;
        }
    };
    Some(ending::end(run, end).await)
}

/// Returns the end reason for a run that this process did not start.
fn given_over(drill: &FailoverDrill, status: &FailoverDrillStatus) -> RunEnd {
    if drill.metadata.deletion_timestamp.is_some() {
        return RunEnd::ByPerson(DELETED.to_owned());
    }
    let phase = status.phase.map_or_else(String::new, |p| format!("{p:?}"));
    RunEnd::NotMeasured(format!(
        "the operator stopped while the drill was in phase {phase}, and an interrupted run is not resumed"
    ))
}

const DELETED: &str = "the FailoverDrill was deleted";

impl Run {
    #[must_use]
    pub fn drill(&self) -> &Arc<FailoverDrill> {
        &self.status.drill
    }

    /// Executes all steps of the run. The error is the reason for an early end.
    async fn go(&mut self) -> Result<(), RunEnd> {
        let original = self.original().await?;
        self.prepare().await?;
        if let Some(original) = original {
            self.make_twin(&original).await?;
        }
        let orders = self.find_client().await?;
        let (says, hears) = watch::channel(None);
        let went = tokio::select! {
            went = self.under_load(&hears) => went,
            () = keep_going(&orders, &says) => Ok(()),
        };
        // Check for lost commits even if the load phase failed, because data loss is the most
        // important result.
        let by_person = matches!(went, Err(RunEnd::ByPerson(_)));
        if self.broken.is_none() || by_person {
            return went;
        }
        let compared = self.compare(&orders).await;
        went.and(compared)
    }

    /// Refreshes the cached store, and fails if a user has canceled the run by deleting or
    /// suspending the drill, making it unparsable, or deleting the store.
    pub fn wanted(&mut self) -> Result<(), RunEnd> {
        let by_person = |words: &str| Err(RunEnd::ByPerson(words.to_owned()));
        let Some(current) = self.drills.current(self.drill()) else {
            return by_person(DELETED);
        };
        let Ok(drill) = &current.0 else {
            return by_person("the FailoverDrill can no longer be parsed");
        };
        if drill.metadata.deletion_timestamp.is_some() {
            return by_person(DELETED);
        }
        if drill.spec.suspend {
            return by_person("the FailoverDrill was suspended");
        }
        let store = self.drills.store_of(drill);
        let same = |s: &Arc<PrivacyDataStore>| {
            s.metadata.deletion_timestamp.is_none()
                && self
                    .store
                    .as_ref()
                    .is_none_or(|known| known.uid() == s.uid())
        };
        match store.filter(same) {
            None => by_person("the store was deleted"),
            Some(store) => {
                self.store = Some(store);
                Ok(())
            }
        }
    }

    /// Retries an API operation until it succeeds.
    ///
    /// Gives up on a permanent error, after [`RETRY_TIMEOUT`], or when the run is canceled.
    pub async fn insist<T, F>(&mut self, attempt: impl Fn() -> F + Send + Sync) -> Result<T, RunEnd>
    where
        F: Future<Output = anyhow::Result<T>> + Send,
        T: Send,
    {
        let until = Instant::now() + PATIENCE;
        loop {
            self.wanted()?;
            let error = match attempt().await {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            let lasts = is_refused(&error) || is_forbidden(&error) || error.is::<Taken>();
            if lasts || Instant::now() >= until {
                return Err(RunEnd::NotMeasured(words(&error)));
            }
            tracing::warn!(error = words(&error), "drill step failed; retrying");
            sleep(AGAIN).await;
        }
    }

    /// Writes the phase, the message and the injected fault to the drill's status.
    pub async fn write(&mut self, phase: DrillPhase, message: String) -> anyhow::Result<()> {
        let (broken, at) = self.broken.clone().unzip();
        let written = self.status.write(|s| {
            s.phase = Some(phase);
            s.message = Some(message);
            s.broken = broken;
            s.broken_at = at;
        });
        written.await
    }

    /// Like [`Self::write_status`], but only logs a failure. The next update includes the missed
    /// state.
    pub async fn tell(&mut self, phase: DrillPhase, message: String) {
        if let Err(error) = self.write(phase, message).await {
            tracing::warn!(
                error = words(&error),
                "failed to update the FailoverDrill status"
            );
        }
    }

    /// Waits for the load to become steady, injects the fault, and waits for the failover to
    /// complete.
    async fn under_load(&mut self, hears: &watch::Receiver<Option<Heard>>) -> Result<(), RunEnd> {
        let until = Instant::now() + MEETS_WITHIN;
        while hears.borrow().is_none() {
            self.wanted()?;
            self.await_client(until).await?;
        }
        let since = Timestamp::now();
        while !self.look(hears, since)? {
            self.ask_once().await;
            let phase = self.client.as_ref().map(|c| c.phase);
            let broken = self.broken.is_some();
            if !broken && phase == Some(ClientPhase::Steady) {
                self.break_store().await?;
            } else if !broken && phase >= Some(ClientPhase::Rising) {
                let rate = self.drill().spec.load.commits_per_second;
                let words = format!(
                    "ramping the load up to {rate} commits per second; no fault injected yet"
                );
                self.tell(DrillPhase::Loading, words).await;
            }
            sleep(LOOK).await;
        }
        Ok(())
    }

    /// Evaluates the store, the workflows and the client's progress, and returns whether the
    /// failover is complete.
    fn look(
        &mut self,
        hears: &watch::Receiver<Option<Heard>>,
        since: Timestamp,
    ) -> Result<bool, RunEnd> {
        self.wanted()?;
        let (Some(heard), Some(store)) = (hears.borrow().clone(), &self.store) else {
            return Ok(false);
        };
        let drill = self.drill();
        let workflows = self
            .drills
            .workflows_in(&drill.namespace().unwrap_or_default());
        let during = During {
            drill: &drill.spec,
            store,
            workflows: &workflows,
            since,
            broken: self
                .broken
                .as_ref()
                .map(|(primary, at)| Broken { primary, at: at.0 }),
            client: &heard.progress,
            unheard: heard.ago(),
            now: Timestamp::now(),
        };
        let verdict = match must_end(&during) {
            Some(end) => Err(end),
            None => Ok(is_over(&during)),
        };
        self.client = Some(heard.progress);
        verdict
    }

    /// Has the client verify that every acknowledged commit is in the database.
    async fn compare(&mut self, orders: &Orders) -> Result<(), RunEnd> {
        let until = Instant::now() + COMPARES_WITHIN;
        let (mut heard, mut last) = (Instant::now(), String::new());
        while Instant::now() < until && heard.elapsed() < SILENT {
            match orders.check().await {
                Ok(progress) => {
                    heard = Instant::now();
                    let phase = progress.phase;
                    let trouble = progress.trouble.clone();
                    self.client = Some(progress);
                    match phase {
                        ClientPhase::Done => return Ok(()),
                        ClientPhase::Failed => {
                            let why = trouble.unwrap_or_default();
                            return Err(RunEnd::NotMeasured(format!(
                                "the drill client failed to check for lost commits: {why}"
                            )));
                        }
                        _ => {}
                    }
                }
                Err(error) => last = format!("{error:#}"),
            }
            self.wanted()?;
            let words = "checking that every acknowledged commit is in the database";
            self.tell(DrillPhase::Checking, words.to_owned()).await;
            sleep(LOOK).await;
        }
        Err(RunEnd::NotMeasured(format!(
            "timed out waiting for the drill client to check for lost commits (limits: {} s in total, {} s without a response): {last}",
            COMPARES_WITHIN.as_secs(),
            SILENT.as_secs()
        )))
    }
}
