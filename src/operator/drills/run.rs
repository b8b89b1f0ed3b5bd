//! Executes one run of a failover drill: starts a client pod that generates write load, injects the
//! fault, waits for the failover, and has the client check that no acknowledged commit was lost. A
//! drill that names a workflow also sends synthetic erasure requests to a temporary copy of it, the
//! *shadow workflow*.
//!
//! A run can be aborted at any stage, and always finishes through [`super::completion`]. It never
//! injects a fault that the store would not survive.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use domicile_api::drill_progress::{ClientPhase, Progress};
use domicile_api::drill_record::DrillRecord;
use domicile_api::failover_drill::DrillPhase;
use domicile_api::{FailoverDrill, PrivacyDataStore};
use domicile_coordination::drill::RunRole;
use domicile_drill::controller::DrillClientHandle;
use domicile_rules::drill::{
    InjectedFault, RunEnd, RunSnapshot, abort_reason, is_failover_complete,
};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::ResourceExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::DrillController;
use super::client::{ClientReport, POLL_INTERVAL, send_heartbeats};
use super::status::DrillStatusWriter;
use crate::common::context::format_error;
use crate::common::owned_objects::{NameConflictError, is_admission_denied, is_forbidden};

/// How long a failing API request or a blocked stage of a run, such as the fault injection, is
/// retried.
pub const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
pub const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long the drill client or the shadow workflow may take to start. An image pull or a new node
/// may be needed.
pub const STARTUP_TIMEOUT: Duration = Duration::from_secs(300);
/// How long the client may take to check for lost commits. It searches for a primary for up to two
/// minutes.
const COMMIT_CHECK_TIMEOUT: Duration = Duration::from_secs(240);
/// A client that has not responded for this long is considered lost. It may have been partitioned
/// along with the primary.
const CLIENT_RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of one drill run.
pub struct DrillRun {
    /// State shared by all drills.
    pub drills: Arc<DrillController>,
    /// The drill and its status.
    pub status: DrillStatusWriter,
    /// When the run became due.
    pub due_at: Timestamp,
    /// The name of the run. Set once it starts creating resources.
    pub name: Option<String>,
    /// The most recently observed version of the store.
    pub store: Option<Arc<PrivacyDataStore>>,
    /// The primary into which the fault was injected, and the time of injection.
    pub injected_fault: Option<(String, MicroTime)>,
    /// The latest progress report of the drill client.
    pub client_progress: Option<Progress>,
    pub client_address: Option<IpAddr>,
    /// Since when fault injection has been blocked although the load is steady.
    pub blocked_since: Option<Instant>,
    /// The store's election term (as in Raft) when a switchover was requested, while the request is
    /// outstanding.
    pub switchover_term: Option<i64>,
    /// For a multi-cluster store, the name of the run in all clusters and this cluster's role.
    pub shared: Option<(String, RunRole)>,
    /// The coordinator's report, once a participant has received it.
    pub received_report: Option<Box<DrillRecord>>,
}

pub(super) fn new_run_name() -> String {
    format!("drill-{:08x}", rand::random::<u32>())
}

pub(super) const DRILL_DELETED_MESSAGE: &str = "the FailoverDrill was deleted";

impl DrillRun {
    #[must_use]
    pub fn drill(&self) -> &Arc<FailoverDrill> {
        &self.status.drill
    }

    /// Executes all stages of the run. The error is the reason for an early end.
    pub(super) async fn execute(&mut self) -> Result<(), RunEnd> {
        if self.role() == Some(RunRole::Participant) {
            self.received_report = Some(Box::pin(self.follow()).await?);
            return Ok(());
        }
        let original = self.get_original_workflow().await?;
        self.prepare().await?;
        if let Some(original) = original {
            self.create_shadow_workflow(&original).await?;
        }
        let client = self.connect_to_client().await?;
        let (progress_tx, progress_rx) = watch::channel(None);
        let load_result = tokio::select! {
            load_result = self.run_under_load(&progress_rx) => load_result,
            () = send_heartbeats(&client, &progress_tx) => Ok(()),
        };
        self.revoke_fault().await;
        // Check for lost commits even if the load phase failed, because data loss is the most
        // important result.
        let canceled = matches!(load_result, Err(RunEnd::Canceled(_)));
        if self.injected_fault.is_none() || canceled {
            return load_result;
        }
        let check_result = self.check_commits(&client).await;
        load_result.and(check_result)
    }

    /// Refreshes the cached store, and fails if a user has canceled the run by deleting or
    /// suspending the drill, making it unparsable, or deleting the store.
    pub fn ensure_not_canceled(&mut self) -> Result<(), RunEnd> {
        let canceled = |message: &str| Err(RunEnd::Canceled(message.to_owned()));
        let Some(current) = self.drills.current(self.drill()) else {
            return canceled(DRILL_DELETED_MESSAGE);
        };
        let Ok(drill) = &current.0 else {
            return canceled("the FailoverDrill can no longer be parsed");
        };
        if drill.metadata.deletion_timestamp.is_some() {
            return canceled(DRILL_DELETED_MESSAGE);
        }
        if drill.spec.suspend {
            return canceled("the FailoverDrill was suspended");
        }
        let store = self.drills.store_of(drill);
        let is_same_store = |s: &Arc<PrivacyDataStore>| {
            s.metadata.deletion_timestamp.is_none()
                && self
                    .store
                    .as_ref()
                    .is_none_or(|previous| previous.uid() == s.uid())
        };
        match store.filter(is_same_store) {
            None => canceled("the store was deleted"),
            Some(store) => {
                self.store = Some(store);
                Ok(())
            }
        }
    }

    /// Retries an API operation until it succeeds.
    ///
    /// Gives up on a permanent error, after [`RETRY_TIMEOUT`], or when the run is canceled.
    pub async fn retry<T, F>(&mut self, attempt: impl Fn() -> F + Send + Sync) -> Result<T, RunEnd>
    where
        F: Future<Output = anyhow::Result<T>> + Send,
        T: Send,
    {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            self.ensure_not_canceled()?;
            let error = match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let is_permanent = is_admission_denied(&error)
                || is_forbidden(&error)
                || error.is::<NameConflictError>();
            if is_permanent || Instant::now() >= deadline {
                return Err(RunEnd::MeasurementFailed(format_error(&error)));
            }
            tracing::warn!(error = format_error(&error), "drill step failed; retrying");
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Writes the phase, the message and the injected fault (`broken` and `broken_at`) to the
    /// drill's status.
    pub async fn write_status(&mut self, phase: DrillPhase, message: String) -> anyhow::Result<()> {
        let (primary, injected_at) = self.injected_fault.clone().unzip();
        let update = self.status.update(|s| {
            s.phase = Some(phase);
            s.message = Some(message);
            s.broken = primary;
            s.broken_at = injected_at;
        });
        update.await
    }

    /// Like [`Self::write_status`], but only logs a failure. The next update includes the missed
    /// state.
    pub async fn report_progress(&mut self, phase: DrillPhase, message: String) {
        if let Err(error) = self.write_status(phase, message).await {
            tracing::warn!(
                error = format_error(&error),
                "failed to update the FailoverDrill status"
            );
        }
    }

    /// Waits for the load to become steady, injects the fault, and waits for the failover to
    /// complete.
    async fn run_under_load(
        &mut self,
        progress_rx: &watch::Receiver<Option<ClientReport>>,
    ) -> Result<(), RunEnd> {
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        while progress_rx.borrow().is_none() {
            self.ensure_not_canceled()?;
            self.poll_client_pod(deadline).await?;
        }
        let since = Timestamp::now();
        loop {
            let is_fault_confirmed = self.supervise().await?;
            if self.check_failover_complete(progress_rx, since)? && is_fault_confirmed {
                return Ok(());
            }
            self.withdraw_switchover_after_election().await;
            let phase = self.client_progress.as_ref().map(|c| c.phase);
            let fault_injected = self.injected_fault.is_some();
            if !fault_injected && phase == Some(ClientPhase::Steady) {
                Box::pin(self.inject_fault()).await?;
            } else if !fault_injected && phase >= Some(ClientPhase::Rising) {
                let rate = self.drill().spec.load.commits_per_second;
                let message = format!(
                    "ramping the load up to {rate} commits per second; no fault injected yet"
                );
                self.report_progress(DrillPhase::Loading, message).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Evaluates the store, the workflows and the client's progress, and returns whether the
    /// failover is complete.
    fn check_failover_complete(
        &mut self,
        progress_rx: &watch::Receiver<Option<ClientReport>>,
        since: Timestamp,
    ) -> Result<bool, RunEnd> {
        self.ensure_not_canceled()?;
        let (Some(report), Some(store)) = (progress_rx.borrow().clone(), &self.store) else {
            return Ok(false);
        };
        let drill = self.drill();
        let workflows = self
            .drills
            .workflows_in(&drill.namespace().unwrap_or_default());
        let snapshot = RunSnapshot {
            drill: &drill.spec,
            store,
            workflows: &workflows,
            client_started_at: since,
            injected: self
                .injected_fault
                .as_ref()
                .map(|(primary, at)| InjectedFault { primary, at: at.0 }),
            progress: &report.progress,
            progress_age: report.age(),
            now: Timestamp::now(),
        };
        let result = match abort_reason(&snapshot) {
            Some(end) => Err(end),
            None => Ok(is_failover_complete(&snapshot)),
        };
        self.client_progress = Some(report.progress);
        result
    }

    /// Has the client verify that every acknowledged commit is in the database.
    async fn check_commits(&mut self, client: &DrillClientHandle) -> Result<(), RunEnd> {
        let deadline = Instant::now() + COMMIT_CHECK_TIMEOUT;
        let (mut last_response_at, mut last_error) = (Instant::now(), String::new());
        while Instant::now() < deadline && last_response_at.elapsed() < CLIENT_RESPONSE_TIMEOUT {
            match client.request_check().await {
                Ok(progress) => {
                    last_response_at = Instant::now();
                    let phase = progress.phase;
                    let client_error = progress.trouble.clone();
                    self.client_progress = Some(progress);
                    match phase {
                        ClientPhase::Done => return Ok(()),
                        ClientPhase::Failed => {
                            let cause = client_error.unwrap_or_default();
                            return Err(RunEnd::MeasurementFailed(format!(
                                "the drill client failed to check for lost commits: {cause}"
                            )));
                        }
                        _ => {}
                    }
                }
                Err(error) => last_error = format!("{error:#}"),
            }
            self.ensure_not_canceled()?;
            let message = "checking that every acknowledged commit is in the database";
            self.report_progress(DrillPhase::Checking, message.to_owned())
                .await;
            sleep(POLL_INTERVAL).await;
        }
        Err(RunEnd::MeasurementFailed(format!(
            "timed out waiting for the drill client to check for lost commits (limits: {} s in total, {} s without a response): {last_error}",
            COMMIT_CHECK_TIMEOUT.as_secs(),
            CLIENT_RESPONSE_TIMEOUT.as_secs()
        )))
    }
}
