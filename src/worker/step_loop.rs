//! Runs the loop of one operation at one target: claims a batch of steps, renews their lease while
//! an [`Executor`] works on them, records the results, and waits for more work.
//!
//! Loops share only the ledger's connection pool, and hold a connection for one call at a time, so
//! neither a hung target nor a backlog of one operation blocks another loop.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, debug};

use crate::backoff::LEDGER_RETRY_DELAY;
use crate::batch_size::{self, BatchSize, HALF_OPEN_BATCH_SIZE};
use crate::batch_stats::BatchStatsRecorder;
use crate::breaker::{BreakerPermit, CircuitBreaker};
use crate::clock::BootInstant;
use crate::lease::{LEASE_DURATION, LocalLease};
use crate::metrics::{Metrics, TargetMetrics};
use crate::polling::DueTimes;
use crate::renewal::{abandon_on_shutdown, keep_renewing};
use crate::results::{StepReport, report_results};
use crate::wakeups::WakeupReceiver;
use domicile_ledger::encryption::Keyring;
use domicile_ledger::log_fields::batch_span;
use domicile_ledger::{BatchStats, Claim, ClaimedBatch, Ledger};
use domicile_requests::operations::Operation;
use domicile_requests::workflow_file::Target;

/// Maximum number of batches whose results are being recorded concurrently. At this limit, the loop
/// waits.
const MAX_PENDING_REPORTS: usize = 2;

/// The part of a loop that depends on its operation.
pub trait Executor {
    const MAX_BATCH_SIZE: u32 = batch_size::MAX_BATCH_SIZE;
    /// Minimum interval after a claim that drained the queue, regardless of notifications.
    const MIN_CLAIM_INTERVAL: Duration = Duration::ZERO;
    /// Whether the loop continues while the results of a batch are being recorded.
    const OVERLAPS_RECORDING: bool = false;

    /// Runs before each claim, and before each wait for the circuit breaker.
    fn prepare_claim(&mut self, _state: &LoopState) {}

    /// Returns the value for [`Claim::rule_set`].
    fn rule_set(&self) -> Option<String> {
        None
    }

    fn observe_claim(&self, _reached_ledger: bool) {}

    /// Removes the steps from a batch that are executed elsewhere, in `tasks`.
    fn divert(
        &mut self,
        _batch: &mut ClaimedBatch,
        _claim_sent_at: BootInstant,
        _tasks: &mut JoinSet<()>,
    ) {
    }

    /// Executes a batch that is not empty, and returns the results that remain to be recorded. Must
    /// not call the target after `lease` has ended.
    async fn execute(
        &mut self,
        state: &mut LoopState,
        batch: ClaimedBatch,
        lease: &LocalLease,
    ) -> Vec<StepReport>;

    /// Runs after each batch, even an empty one. A wait here delays no claimed step.
    async fn follow_up(&mut self);

    /// Returns how long to wait for a notification. `jitter` is in `0..=1`.
    fn poll_delay(state: &mut LoopState, jitter: f64) -> Duration {
        state.due_times.next_delay(BootInstant::now(), jitter)
    }

    /// Completes when a failure of the target may have been fixed.
    async fn wait_for_fix(&self) {
        std::future::pending::<()>().await;
    }
}

/// The state that paces a loop. The executor updates it with the outcome of each batch.
#[derive(Default)]
pub struct LoopState {
    pub breaker: CircuitBreaker,
    pub batch_size: BatchSize,
    pub due_times: DueTimes,
    pub stats: BatchStatsRecorder,
}

/// The configuration and the handles that a loop shares with its executor.
pub struct LoopContext {
    pub operation: Operation,
    pub target: Target,
    /// The [digest](Target::rules_digest) of the target's rules, which is recorded with results.
    pub rules_digest: Arc<str>,
    pub region: Arc<str>,
    /// The name that identifies this worker in the ledger.
    pub worker: String,
    pub ledger: Ledger,
    pub keys: Keyring,
    pub metrics: Arc<Metrics>,
    pub wakeups: WakeupReceiver,
    pub stop: CancellationToken,
}

impl LoopContext {
    pub fn metrics(&self) -> TargetMetrics<'_> {
        self.metrics.for_target(&self.target, &self.region)
    }

    /// Returns early if the loop is stopped.
    pub async fn sleep(&self, delay: Duration) {
        let sleep = tokio::time::sleep(delay);
        self.stop.run_until_cancelled(sleep).await;
    }

    async fn report_stats(&self, stats: Option<BatchStats>) {
        let Some(stats) = stats else { return };
        // The name of the queue in `observer.demand`.
        let queue = match self.operation {
            Operation::Erase => self.target.name.clone(),
            Operation::Export => format!("{}/exports", self.target.name),
            other => format!("{}/{}", self.target.name, other.as_str()),
        };
        let report = self.ledger.report_batch_stats(&queue, &self.region, stats);
        if let Err(error) = report.await {
            // No retry is needed, because the next report is equally representative.
            debug!(%error, "failed to record batch durations in the ledger");
        }
    }
}

/// Claims and executes batches until the loop is stopped, and then waits for the pending results to
/// be recorded. A running batch gets a grace period.
pub async fn run<E: Executor>(context: Arc<LoopContext>, mut executor: E) {
    let mut state = LoopState::default();
    let mut wakeups = context.wakeups.clone();
    let (mut reports, mut diverted) = (JoinSet::new(), JoinSet::new());
    while !context.stop.is_cancelled() {
        let now = BootInstant::now();
        let permit = state.breaker.permit(now);
        executor.prepare_claim(&state);
        let size = state.batch_size.get().min(E::MAX_BATCH_SIZE);
        let limit = match permit {
            BreakerPermit::FullBatch => size,
            BreakerPermit::TrialBatch => size.min(HALF_OPEN_BATCH_SIZE),
            BreakerPermit::Wait(until) => {
                tokio::select! {
                    () = context.sleep(until.duration_since(now)) => {}
                    () = executor.wait_for_fix() => state.breaker.retry_now(BootInstant::now()),
                }
                continue;
            }
        };
        // Measure the lease from before the claim is sent, so that network latency shortens the
        // local lease instead of extending it.
        let claim_sent_at = BootInstant::now();
        let rule_set = executor.rule_set();
        let claim = Claim {
            operation: context.operation,
            target: &context.target.name,
            region: &context.region,
            worker: &context.worker,
            limit,
            lease_duration: LEASE_DURATION,
            rules_digest: Some(&context.rules_digest),
            rule_set: rule_set.as_deref(),
        };
        let claimed = context.ledger.claim_steps(claim).await;
        executor.observe_claim(claimed.is_ok());
        let mut batch = match claimed {
            Ok(batch) => batch,
            Err(error) => {
                context.metrics().record_ledger_error("claim");
                debug!(%error, "failed to claim steps from the ledger");
                let delay = LEDGER_RETRY_DELAY.sample(&mut rand::rng());
                context.sleep(delay).await;
                continue;
            }
        };
        let count = u32::try_from(batch.steps.len()).unwrap_or(u32::MAX);
        // Second probes are no arrivals, and must not make new requests wait for a larger batch.
        let arrivals = batch.steps.iter().filter(|step| !step.settling).count();
        let arrivals = u32::try_from(arrivals).unwrap_or(u32::MAX);
        while diverted.try_join_next().is_some() {}
        executor.divert(&mut batch, claim_sent_at, &mut diverted);
        if batch.steps.is_empty() {
            // The loop is idle, so reporting inline delays no step.
            let stats = state.stats.take_if_due(BootInstant::now());
            context.report_stats(stats).await;
        } else {
            context.metrics().record_claim(batch.steps.len());
            let span = batch_span(batch.steps.iter().map(|s| s.step.request));
            let execution = execute(&context, &mut executor, &mut state, batch, claim_sent_at);
            let results = execution.instrument(span.clone()).await;
            let context = context.clone();
            let recording = record::<E>(context, &mut state, &mut reports, results, claim_sent_at);
            recording.instrument(span).await;
        }
        executor.follow_up().await;
        // A partial batch means that the queue is drained.
        if count < limit {
            let delay = E::poll_delay(&mut state, rand::random());
            tokio::select! {
                () = context.sleep(delay) => {}
                () = wakeups.notified() => {}
                () = executor.wait_for_fix() => state.breaker.retry_now(BootInstant::now()),
            }
            // Steps that arrive during the rest of the interval share a batch.
            let interval = batch_size::claim_interval(arrivals).max(E::MIN_CLAIM_INTERVAL);
            let elapsed = BootInstant::now().duration_since(claim_sent_at);
            context.sleep(interval.saturating_sub(elapsed)).await;
        }
    }
    // Each task has its own timeout.
    while reports.join_next().await.is_some() {}
    while diverted.join_next().await.is_some() {}
}

/// Executes a batch while renewing the leases of all its steps, even of those that fail early,
/// because the results are recorded together.
pub async fn execute(
    context: &LoopContext,
    executor: &mut impl Executor,
    state: &mut LoopState,
    batch: ClaimedBatch,
    claim_sent_at: BootInstant,
) -> Vec<StepReport> {
    let lease = LocalLease::new(claim_sent_at);
    let held_leases = Vec::from_iter(batch.steps.iter().map(|s| (s.step, s.lease)));
    tokio::select! {
        results = executor.execute(state, batch, &lease) => results,
        never = keep_renewing(&context.ledger, &lease, &held_leases, context.metrics()) => match never {},
        never = abandon_on_shutdown(&lease, &context.stop) => match never {},
    }
}

/// Records a batch's results and any statistics that are due, in a task of `reports` if the executor
/// allows that.
async fn record<E: Executor>(
    context: Arc<LoopContext>,
    state: &mut LoopState,
    reports: &mut JoinSet<()>,
    results: Vec<StepReport>,
    claim_sent_at: BootInstant,
) {
    while reports.len() >= MAX_PENDING_REPORTS {
        drop(reports.join_next().await);
    }
    let stats = state.stats.take_if_due(BootInstant::now());
    let report = async move {
        report_results(&context.ledger, results, claim_sent_at, context.metrics()).await;
        context.report_stats(stats).await;
    };
    if E::OVERLAPS_RECORDING {
        reports.spawn(report.in_current_span());
    } else {
        report.await;
    }
}
