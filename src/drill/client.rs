//! Runs the phases of the drill client and reports their progress. The drill client is the pod that
//! generates load during a failover drill: it prepares its tables, commits rows while the operator
//! injects a fault, and then verifies that no acknowledged commit is lost or duplicated.
//!
//! The client commits nothing until the operator tells it to start. If the operator's heartbeats
//! stop, the client stops the load but still verifies the result. It never starts a second load.
//!
//! In the reported progress, `Rising` is the ramp-up phase, `trouble` an error, `doubled` the
//! number of duplicates, and `silent_millis` the time since the last acknowledged commit.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::bail;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use domicile_api::drill_progress::{ClientPhase, HEARTBEAT_TIMEOUT_SECONDS, Progress, Second};
use domicile_api::names;

use crate::commit_table;
use crate::load::{LoadGenerator, LoadState};
use crate::primary_finder::PrimaryFinder;
use crate::ramp_up::RampUp;
use crate::submitter::RequestSubmitter;

/// How long to keep trying to reach a primary, before the load and after it.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// Delay between attempts. PostgreSQL sends no notification when it starts to accept connections.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Number of per-second samples in each progress report.
const RECENT_SAMPLES: usize = 60;

/// A command from the operator. Commands only advance, in the order of the variants: `Continue` is
/// ignored after `Check`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DrillCommand {
    /// No command has been received yet.
    None,
    /// Start or continue the load.
    Continue,
    /// Stop the load and verify the result.
    Check,
}

/// The client of one drill run.
pub struct DrillClient {
    store: String,
    ramp: RampUp,
    finder: Arc<PrimaryFinder>,
    /// Present if the drill also submits synthetic erasure requests.
    submitter: Option<Arc<RequestSubmitter>>,
    command: watch::Sender<DrillCommand>,
    state: Mutex<ClientState>,
}

#[derive(Default)]
struct ClientState {
    phase: ClientPhase,
    load: Option<Arc<LoadGenerator>>,
    verification: Verification,
    error: Option<String>,
}

/// The result of comparing the table with the acknowledged commits.
#[derive(Clone, Default)]
struct Verification {
    /// Number of acknowledged commits that are missing from the table.
    lost: i64,
    /// Number of commits that occur in the table more than once.
    duplicated: i64,
    /// The instance from which the table was read. `None` until the comparison is done.
    primary: Option<String>,
}

impl DrillClient {
    #[must_use]
    pub fn new(
        store: String,
        ramp: RampUp,
        finder: Arc<PrimaryFinder>,
        submitter: Option<RequestSubmitter>,
    ) -> Self {
        Self {
            store,
            ramp,
            finder,
            submitter: submitter.map(Arc::new),
            command: watch::Sender::new(DrillCommand::None),
            state: Mutex::default(),
        }
    }

    /// Applies a command from the operator and returns the current progress.
    pub fn handle_command(&self, command: DrillCommand) -> Progress {
        self.command.send_modify(|last| *last = command.max(*last));
        self.progress()
    }

    /// Returns the current phase, the measurements and the most recent samples.
    pub fn progress(&self) -> Progress {
        let state = self.state();
        let mut progress = Progress {
            phase: state.phase,
            trouble: state.error.clone(),
            requests: self.submitter.as_ref().map(|f| f.measurements()),
            ..Progress::default()
        };
        if let Some(load) = &state.load {
            if state.phase == ClientPhase::Rising && load.state() == LoadState::Steady {
                progress.phase = ClientPhase::Steady;
            }
            let (now, stats) = (load.elapsed(), load.stats());
            let verification = state.verification.clone();
            progress.measured = stats.measurements(now);
            progress.measured.lost = verification.lost;
            progress.measured.doubled = verification.duplicated;
            progress.measured.primary = verification.primary;
            let since_last_ack = stats.time_since_last_ack(now);
            progress.silent_millis = since_last_ack.and_then(|s| i64::try_from(s.as_millis()).ok());
            progress.since = Some(MicroTime(load.started_at));
            progress.seconds = stats.timeline(now);
            let excess = progress.seconds.len().saturating_sub(RECENT_SAMPLES);
            progress.seconds.drain(..excess);
        }
        progress
    }

    /// Returns the per-second samples since the start of the load.
    pub fn timeline(&self) -> Vec<Second> {
        let load = self.state().load.clone();
        load.map(|load| load.stats().timeline(load.elapsed()))
            .unwrap_or_default()
    }

    /// Runs the drill to completion, and records any error in the client's state.
    pub async fn run(&self) {
        if let Err(error) = self.run_phases().await {
            let error = format!("{error:#}");
            warn!(error = %error, "the failover drill client failed");
            let mut state = self.state();
            state.phase = ClientPhase::Failed;
            state.error = Some(error);
        }
    }

    /// Prepares the tables, waits for the operator's first command, applies the load until it is
    /// ended, and compares the database with what was acknowledged.
    async fn run_phases(&self) -> anyhow::Result<()> {
        let mut end = std::pin::pin!(wait_for_end_of_load(self.command.subscribe()));
        let ready = async {
            self.prepare_tables().await?;
            info!("waiting for the operator's signal to start the failover drill's test workload");
            // Cannot fail, because `self` holds the sender.
            let _ = self
                .command
                .subscribe()
                .wait_for(|o| *o != DrillCommand::None)
                .await;
            anyhow::Ok(())
        };
        tokio::select! {
            ready = ready => ready?,
            () = &mut end => bail!("the load was stopped before it started"),
        }

        let load = Arc::new(LoadGenerator::new(self.finder.clone()));
        self.state().load = Some(load.clone());
        self.set_phase(ClientPhase::Rising);
        let stop_submitter = CancellationToken::new();
        let submitter = self
            .submitter
            .clone()
            .map(|f| tokio::spawn(f.run(stop_submitter.clone())));
        let load_result = load.run(self.ramp.clone(), end).await;
        stop_submitter.cancel();
        if let Some(submitter) = submitter {
            submitter.await?;
        }
        load_result?;
        if let LoadState::Overloaded(error) = load.state() {
            bail!(error);
        }

        self.set_phase(ClientPhase::Checking);
        let (rows, host) = with_retries(async || {
            let session = self.finder.try_connect().await?;
            if let Some(submitter) = &self.submitter {
                submitter.verify(&session).await?;
            }
            Ok((
                commit_table::read_all(&session).await?,
                session.host.clone(),
            ))
        })
        .await?;
        let count = |n| i64::try_from(n).unwrap_or(i64::MAX);
        let verification = Verification {
            lost: count(load.stats().count_lost(&rows.numbers)),
            duplicated: count(rows.duplicates.count()),
            primary: Some(instance_name(&self.store, &host)),
        };
        info!(
            rows = rows.numbers.count(),
            lost = verification.lost,
            doubled = verification.duplicated,
            "finished checking for lost commits"
        );
        let mut state = self.state();
        state.verification = verification;
        state.phase = ClientPhase::Done;
        Ok(())
    }

    /// Inserts the synthetic data subjects, if any, and creates the table for the commits. Fails if
    /// that table already has rows.
    async fn prepare_tables(&self) -> anyhow::Result<()> {
        if let Some(submitter) = &self.submitter {
            with_retries(async || {
                submitter
                    .insert_subjects(&self.finder.try_connect().await?)
                    .await
            })
            .await?;
        }
        let is_empty = with_retries(async || {
            let session = self.finder.try_connect().await?;
            commit_table::create_if_missing(&session).await
        });
        if !is_empty.await? {
            bail!(
                "the drill table already contains rows from an earlier client: a drill client cannot be restarted within a run"
            );
        }
        Ok(())
    }

    fn set_phase(&self, phase: ClientPhase) {
        info!(?phase, "the failover drill client is entering a new phase");
        self.state().phase = phase;
    }

    fn state(&self) -> MutexGuard<'_, ClientState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits until the operator requests verification or its heartbeats stop.
async fn wait_for_end_of_load(mut command: watch::Receiver<DrillCommand>) {
    let heartbeat_timeout = Duration::from_secs(HEARTBEAT_TIMEOUT_SECONDS);
    if command
        .wait_for(|command| *command != DrillCommand::None)
        .await
        .is_err()
    {
        return;
    }
    while *command.borrow_and_update() != DrillCommand::Check {
        if !matches!(
            timeout(heartbeat_timeout, command.changed()).await,
            Ok(Ok(()))
        ) {
            warn!("no heartbeat from the operator; stopping the failover drill's test workload");
            return;
        }
    }
}

/// Retries `attempt` until it succeeds or [`RETRY_TIMEOUT`] has passed.
async fn with_retries<T>(attempt: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let start = Instant::now();
    let mut last_logged = String::new();
    loop {
        let error = match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let message = format!("{error:#}");
        if start.elapsed() > RETRY_TIMEOUT {
            return Err(error.context("timed out after retrying for 2 minutes"));
        }
        if last_logged != message {
            info!(error = %message, "a database operation of the failover drill client failed; retrying");
            last_logged = message;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the instance that a host name contains. In the address of another Kubernetes cluster,
/// the instance's name can be at any position.
fn instance_name(store: &str, host: &str) -> String {
    let prefix = format!("{store}-");
    let slot = host.split(&prefix).skip(1).find_map(|rest| {
        let digits = rest.split(|c: char| !c.is_ascii_digit()).next()?;
        digits.parse().ok()
    });
    slot.map_or_else(|| host.to_owned(), |slot| names::instance(store, slot))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn heartbeat_timeout_applies_only_after_first_command() {
        let (almost_timeout, rest) = (
            Duration::from_millis(HEARTBEAT_TIMEOUT_SECONDS * 1000 - 100),
            Duration::from_millis(200),
        );
        let command = watch::Sender::new(DrillCommand::None);
        let mut end = Box::pin(wait_for_end_of_load(command.subscribe()));
        assert!((&mut end).now_or_never().is_none());
        advance(Duration::from_secs(60)).await;
        assert!((&mut end).now_or_never().is_none());
        for _ in 0..4 {
            command.send_replace(DrillCommand::Continue);
            assert!((&mut end).now_or_never().is_none());
            advance(almost_timeout).await;
            assert!((&mut end).now_or_never().is_none());
        }
        advance(rest).await;
        assert!((&mut end).now_or_never().is_some());
    }

    #[test]
    fn finds_the_instance_in_local_and_remote_host_names() {
        for host in ["db-101.records.svc", "db-east-db-101-lb.example.com"] {
            assert_eq!(instance_name("db", host), "db-101");
        }
        assert_eq!(instance_name("db", "localhost"), "localhost");
    }

    #[tokio::test(start_paused = true)]
    async fn check_command_ends_load_immediately() {
        let command = watch::Sender::new(DrillCommand::Continue);
        let mut end = Box::pin(wait_for_end_of_load(command.subscribe()));
        assert!((&mut end).now_or_never().is_none());
        command.send_replace(DrillCommand::Check);
        assert!((&mut end).now_or_never().is_some());
    }
}
