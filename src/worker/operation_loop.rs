//! Runs the loop for identity resolutions, opt-outs or corrections at one target (a system that
//! holds personal data): claims a batch of steps from the ledger database, executes it while
//! renewing the lease, and records the results.
//!
//! Each loop has its own connector and circuit breaker, so a backlog of erasures delays no opt-out.
//! A failure is recorded on the steps and not on the whole target, whose other operations may work.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, debug, warn};

use super::backoff::LEDGER_RETRY_DELAY;
use super::batch_size::{BatchSize, CallsOutcome, HALF_OPEN_BATCH_SIZE, claim_interval};
use super::batch_stats::BatchStatsRecorder;
use super::breaker::{BreakerFault, BreakerPermit, CircuitBreaker};
use super::clock::BootInstant;
use super::hold_resolution::resolve_holds;
use super::lease::{LEASE_DURATION, LocalLease};
use super::metrics::{Metrics, TargetMetrics};
use super::operation_batch::{BatchResult, OperationExecutor};
use super::polling::DueTimes;
use super::renewal;
use super::results::{BatchReport, build_step_report, claimed_at, report_results, report_stats};
use super::step_outcome::{StepOutcome, estimate_database_time};
use super::wakeups::WakeupReceiver;
use domicile_connectors::FailureReason;
use domicile_ledger::log_fields::batch_span;
use domicile_ledger::operations::OperationStep;
use domicile_ledger::{AttemptResult, WorkNotifier};
use domicile_requests::operations::Operation;

/// The loop of one operation at one target.
pub struct OperationLoop {
    pub executor: OperationExecutor,
    pub region: String,
    /// The name that identifies this worker in the ledger.
    pub worker: String,
    pub metrics: Arc<Metrics>,
    pub wakeups: WakeupReceiver,
    /// Announces the steps that a resolution has released to all workers and to the autoscaler.
    pub notifier: WorkNotifier,
    pub stop: CancellationToken,
}

/// The state that the loop keeps between batches.
#[derive(Default)]
struct LoopState {
    breaker: CircuitBreaker,
    batch_size: BatchSize,
    due_times: DueTimes,
    stats: BatchStatsRecorder,
}

impl OperationLoop {
    /// Claims and executes batches until `stop` is canceled. A running batch gets a grace period.
    pub async fn run(self) {
        let (ledger, target) = (&self.executor.ledger, &self.executor.target);
        let operation = self.executor.operation;
        let metrics = self.metrics.for_target(target, &self.region);
        // The name of the queue in `observer.demand`.
        let stats_key = format!("{}/{}", target.name, operation.as_str());
        let mut wakeups = self.wakeups.clone();
        let mut state = LoopState::default();
        let mut holds_due_at = BootInstant::now();
        while !self.stop.is_cancelled() {
            let claim_sent_at = BootInstant::now();
            let limit = match state.breaker.permit(claim_sent_at) {
                BreakerPermit::FullBatch => state.batch_size.get(),
                BreakerPermit::TrialBatch => state.batch_size.get().min(HALF_OPEN_BATCH_SIZE),
                BreakerPermit::Wait(until) => {
                    self.sleep(until.duration_since(claim_sent_at)).await;
                    continue;
                }
            };
            let (region, worker) = (&self.region, &self.worker);
            let claim = ledger.claim_operation(
                operation,
                &target.name,
                region,
                worker,
                limit,
                LEASE_DURATION,
            );
            let steps = match claim.await {
                Ok(steps) => steps,
                Err(error) => {
                    metrics.record_ledger_error("claim");
                    debug!(%error, "failed to claim steps from the ledger");
                    let delay = LEDGER_RETRY_DELAY.sample(&mut rand::rng());
                    self.sleep(delay).await;
                    continue;
                }
            };
            if !steps.is_empty() {
                let span = batch_span(steps.iter().map(|step| step.claim.step.request));
                let batch = self.process_batch(&mut state, &steps, claim_sent_at, metrics);
                Box::pin(batch).instrument(span).await;
            }
            if operation == Operation::Resolve && BootInstant::now() >= holds_due_at {
                let lookups = Box::pin(resolve_holds(&self.executor));
                let delay = self.stop.run_until_cancelled(lookups).await;
                holds_due_at = BootInstant::now().saturating_add(delay.unwrap_or_default());
            }
            let stats = state.stats.take_if_due(BootInstant::now());
            report_stats(ledger, &stats_key, region, stats).await;
            // A partial batch means that the queue is drained.
            let count = u32::try_from(steps.len()).unwrap_or(u32::MAX);
            if count < limit {
                let delay = state
                    .due_times
                    .next_delay(BootInstant::now(), rand::random());
                tokio::select! {
                    () = wakeups.notified() => {}
                    () = self.sleep(delay) => {}
                }
                let next_claim_at = claim_sent_at.saturating_add(claim_interval(count));
                self.sleep(next_claim_at.duration_since(BootInstant::now()))
                    .await;
            }
        }
    }

    async fn sleep(&self, delay: Duration) {
        self.stop
            .run_until_cancelled(tokio::time::sleep(delay))
            .await;
    }

    async fn process_batch(
        &self,
        state: &mut LoopState,
        steps: &[OperationStep],
        claim_sent_at: BootInstant,
        metrics: TargetMetrics<'_>,
    ) {
        metrics.record_claim(steps.len());
        let ledger = &self.executor.ledger;
        let lease = LocalLease::new(claim_sent_at);
        let held_leases: Vec<_> = steps
            .iter()
            .map(|s| (s.claim.step, s.claim.lease))
            .collect();
        let batch = tokio::select! {
            batch = self.executor.execute(steps, &lease, state.breaker.is_known_healthy()) => batch,
            never = renewal::keep_renewing(ledger, &lease, &held_leases, metrics) => match never {},
            never = renewal::abandon_on_shutdown(&lease, &self.stop) => match never {},
        };
        let elapsed = BootInstant::now().duration_since(claim_sent_at);
        state.record_batch(&batch, self.executor.operation, elapsed, metrics);
        let is_resolution = self.executor.operation == Operation::Resolve;
        if is_resolution && batch.any_succeeded {
            self.notifier.notify();
        }

        let rules_digest: Arc<str> = self.executor.target.rules_digest().into();
        let mut results = Vec::new();
        for (step, outcome) in batch.outcomes {
            match &outcome {
                StepOutcome::Done(outcome, evidence) => {
                    state
                        .stats
                        .record_completion(step.submitted_at, claimed_at(step));
                    // The ledger finished the step when it stored the resolved identifiers.
                    if is_resolution {
                        metrics.record_step_completed(outcome, evidence.found());
                        continue;
                    }
                }
                StepOutcome::Retry(failure) | StepOutcome::Defer(failure) => {
                    metrics.record_step_failure(failure.reason);
                }
                StepOutcome::Settle(..) | StepOutcome::Release => {}
            }
            let now = estimate_database_time(claimed_at(step), elapsed);
            let mut report = build_step_report(step, now, outcome, None);
            report.finished.rules_digest = Some(rules_digest.clone());
            // The propagation metric measures erasures.
            report.propagation_times = None;
            if let AttemptResult::Retry { after, .. } = report.finished.result {
                state
                    .due_times
                    .add(BootInstant::now().saturating_add(after));
            }
            results.push(report);
        }
        report_results(
            ledger,
            BatchReport {
                results,
                claim_sent_at,
            },
            metrics,
        )
        .await;
    }
}

impl LoopState {
    /// Updates the circuit breaker, the batch size and the statistics.
    fn record_batch(
        &mut self,
        batch: &BatchResult<'_>,
        operation: Operation,
        elapsed: Duration,
        metrics: TargetMetrics<'_>,
    ) {
        let count = u32::try_from(batch.outcomes.len()).unwrap_or(u32::MAX);
        let mut outcomes = batch.outcomes.iter();
        let calls = if outcomes.all(|(_, outcome)| matches!(outcome, StepOutcome::Done(..))) {
            CallsOutcome::AllSucceeded
        } else {
            CallsOutcome::SomeFailed
        };
        self.batch_size = self.batch_size.adjust(count, elapsed, calls);
        if batch.lease_lost {
            metrics.record_lease_loss();
            metrics.observe_batch(elapsed, "lost");
        } else if batch.any_succeeded {
            metrics.observe_batch(elapsed, "answered");
            self.stats.record_batch(count, elapsed);
            self.breaker.record_success();
        } else if let Some(failure) = &batch.target_failure {
            metrics.observe_batch(elapsed, "failed");
            if self.breaker.is_closed() {
                warn!(
                    operation = operation.as_str(), reason = failure.reason.as_str(), detail = %failure.detail,
                    "the operation is failing at the target; its steps are paused until it recovers"
                );
            }
            let fault = match failure.reason {
                FailureReason::Credentials => BreakerFault::Credentials,
                _ => BreakerFault::Other,
            };
            self.breaker
                .record_failure(BootInstant::now(), fault, rand::random());
        }
    }
}
