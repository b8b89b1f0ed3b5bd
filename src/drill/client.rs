//! Runs the phases of a drill client (prepare, apply load, verify) and reports their progress.
//!
//! The client commits nothing until the operator tells it to start. If the operator's heartbeats
//! stop, the client stops the load but still verifies the result. It never starts a second load.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::bail;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use domicile_api::drill_progress::{ClientPhase, Progress, HEARTBEAT_TIMEOUT_SECONDS, Second};
use domicile_api::names;

use crate::filing::Filing;
use crate::load::{Load, LoadState};
use crate::search::Search;
use crate::table;

/// How long to keep trying to reach a primary, before the load and after it.
const PATIENCE: Duration = Duration::from_secs(120);
/// Delay between attempts. PostgreSQL sends no notification when it starts to accept connections.
const AGAIN: Duration = Duration::from_millis(200);
/// Number of per-second samples in each progress report.
const LATEST: usize = 60;

/// A command from the operator. Once received, a later variant is never replaced by an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Order {
    /// No command has been received yet.
    None,
    /// Start or continue the load.
    GoOn,
    /// Stop the load and verify the result.
    Check,
}

/// The client of one drill run.
pub struct DrillClient {
    store: String,
    commits_per_second: u32,
    search: Arc<Search>,
    filing: Option<Arc<Filing>>,
    order: watch::Sender<Order>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    phase: ClientPhase,
    load: Option<Arc<Load>>,
    compared: Compared,
    trouble: Option<String>,
}

/// The result of comparing the table with the acknowledged commits.
#[derive(Clone, Default)]
struct Compared {
    lost: i64,
    doubled: i64,
    primary: Option<String>,
}

impl DrillClient {
    #[must_use]
    pub fn new(
        store: String,
        commits_per_second: u32,
        search: Arc<Search>,
        filing: Option<Filing>,
    ) -> Self {
        Self {
            store,
            commits_per_second,
            search,
            filing: filing.map(Arc::new),
            order: watch::Sender::new(Order::None),
            state: Mutex::default(),
        }
    }

    /// Applies a command from the operator and returns the current progress.
    pub fn take(&self, order: Order) -> Progress {
        self.order.send_modify(|last| *last = order.max(*last));
        self.progress()
    }

    /// Returns the current phase, the measurements and the most recent samples.
    pub fn progress(&self) -> Progress {
        let state = self.state();
        let mut progress = Progress {
            phase: state.phase,
            trouble: state.trouble.clone(),
            requests: self.filing.as_ref().map(|f| f.measured()),
            ..Progress::default()
        };
        if let Some(load) = &state.load {
            if state.phase == ClientPhase::Rising && load.state() == LoadState::Steady {
                progress.phase = ClientPhase::Steady;
            }
            let (now, account) = (load.now(), load.account());
            let compared = state.compared.clone();
            progress.measured = account.measured(now);
            progress.measured.lost = compared.lost;
            progress.measured.doubled = compared.doubled;
            progress.measured.primary = compared.primary;
            let silence = account.silence(now);
            progress.silent_millis = silence.and_then(|s| i64::try_from(s.as_millis()).ok());
            progress.since = Some(MicroTime(load.since));
            progress.seconds = account.seconds(now);
            let old = progress.seconds.len().saturating_sub(LATEST);
            progress.seconds.drain(..old);
        }
        progress
    }

    /// Returns the per-second samples since the start of the load.
    pub fn course(&self) -> Vec<Second> {
        let load = self.state().load.clone();
        load.map(|load| load.account().seconds(load.now()))
            .unwrap_or_default()
    }

    /// Runs the drill to completion, and records any error in the client's state.
    pub async fn carry_out(&self) {
        if let Err(why) = self.drill().await {
            let why = format!("{why:#}");
            warn!(error = %why, "the failover drill client failed");
            let mut state = self.state();
            state.phase = ClientPhase::Failed;
            state.trouble = Some(why);
        }
    }

    async fn drill(&self) -> anyhow::Result<()> {
        let mut end = std::pin::pin!(end_of_load(self.order.subscribe()));
        let ready = async {
            self.make_table().await?;
            info!("waiting for the operator's signal to start the failover drill's test workload");
            // Cannot fail, because `self` holds the sender.
            let _ = self.order.subscribe().wait_for(|o| *o != Order::None).await;
            anyhow::Ok(())
        };
        tokio::select! {
            ready = ready => ready?,
            () = &mut end => bail!("the load was stopped before it started"),
        }

        let load = Arc::new(Load::new(self.search.clone()));
        self.state().load = Some(load.clone());
        self.be(ClientPhase::Rising);
        let filed = CancellationToken::new();
        let filing = self
            .filing
            .clone()
            .map(|f| tokio::spawn(f.run(filed.clone())));
        let ran = load.run(self.commits_per_second, end).await;
        filed.cancel();
        if let Some(filing) = filing {
            filing.await?;
        }
        ran?;
        if let LoadState::TooMuch(why) = load.state() {
            bail!(why);
        }

        self.be(ClientPhase::Checking);
        let (rows, host) = patiently(async || {
            let session = self.search.try_once().await?;
            if let Some(filing) = &self.filing {
                filing.compare(&session).await?;
            }
            Ok((table::read(&session).await?, session.host.clone()))
        })
        .await?;
        let count = |n| i64::try_from(n).unwrap_or(i64::MAX);
        let compared = Compared {
            lost: count(load.account().lost(&rows.numbers)),
            doubled: count(rows.doubled.count()),
            primary: Some(self.instance(&host)),
        };
        info!(
            rows = rows.numbers.count(),
            lost = compared.lost,
            doubled = compared.doubled,
            "finished checking for lost commits"
        );
        let mut state = self.state();
        state.compared = compared;
        state.phase = ClientPhase::Done;
        Ok(())
    }

    async fn make_table(&self) -> anyhow::Result<()> {
        if let Some(filing) = &self.filing {
            patiently(async || filing.invent(&self.search.try_once().await?).await).await?;
        }
        let is_empty = patiently(async || {
            let session = self.search.try_once().await?;
            table::make(&session).await
        });
        if !is_empty.await? {
            bail!(
                "the drill table already contains rows from an earlier client: a drill client cannot be restarted within a run"
            );
        }
        Ok(())
    }

    /// Returns the instance name for a host. Hosts are the names of the instances' Services.
    fn instance(&self, host: &str) -> String {
        let name = host.split('.').next().unwrap_or_default();
        let known = names::slot(&self.store, name).is_some();
        if known { name } else { host }.to_owned()
    }

    fn be(&self, phase: ClientPhase) {
        info!(?phase, "the failover drill client is entering a new phase");
        self.state().phase = phase;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits until the operator requests verification or its heartbeats stop.
async fn end_of_load(mut order: watch::Receiver<Order>) {
    let silence = Duration::from_secs(HEARTBEAT_TIMEOUT_SECONDS);
    if order.wait_for(|order| *order != Order::None).await.is_err() {
        return;
    }
    while *order.borrow_and_update() != Order::Check {
        if !matches!(timeout(silence, order.changed()).await, Ok(Ok(()))) {
            warn!("no heartbeat from the operator; stopping the failover drill's test workload");
            return;
        }
    }
}

/// Retries `attempt` until it succeeds or [`RETRY_TIMEOUT`] has passed.
async fn patiently<T>(attempt: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let begin = Instant::now();
    let mut said = String::new();
    loop {
        let why = match attempt().await {
            Ok(done) => return Ok(done),
            Err(why) => why,
        };
        let words = format!("{why:#}");
        if begin.elapsed() > PATIENCE {
            return Err(why.context("timed out after retrying for 2 minutes"));
        }
        if said != words {
            info!(error = %words, "a database operation of the failover drill client failed; retrying");
            said = words;
        }
        sleep(AGAIN).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn silence_ends_the_load_but_not_before_the_first_order() {
        let (nearly, rest) = (
            Duration::from_millis(HEARTBEAT_TIMEOUT_SECONDS * 1000 - 100),
            Duration::from_millis(200),
        );
        let order = watch::Sender::new(Order::None);
        let mut end = Box::pin(end_of_load(order.subscribe()));
        assert!((&mut end).now_or_never().is_none());
        advance(Duration::from_secs(60)).await;
        assert!((&mut end).now_or_never().is_none());
        for _ in 0..4 {
            order.send_replace(Order::GoOn);
            assert!((&mut end).now_or_never().is_none());
            advance(nearly).await;
            assert!((&mut end).now_or_never().is_none());
        }
        advance(rest).await;
        assert!((&mut end).now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn the_order_to_check_ends_it_at_once() {
        let order = watch::Sender::new(Order::GoOn);
        let mut end = Box::pin(end_of_load(order.subscribe()));
        assert!((&mut end).now_or_never().is_none());
        order.send_replace(Order::Check);
        assert!((&mut end).now_or_never().is_some());
    }
}
