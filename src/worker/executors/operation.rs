//! Executes identity resolutions, opt-outs or corrections, which differ mainly in the connector
//! call. A failure is recorded on the steps and not on the whole target, whose other operations may
//! work.

use std::sync::Arc;
use std::time::Duration;

use tracing::warn;

use super::operation_batch::BatchResult;
use crate::account_lookups::AccountLookups;
use crate::batch_size::CallsOutcome;
use crate::breaker::BreakerFault;
use crate::clock::BootInstant;
use crate::hold_resolution::resolve_holds;
use crate::lease::LocalLease;
use crate::results::{StepReport, build_step_report, claimed_at};
use crate::step_loop::{Executor, LoopContext, LoopState};
use crate::step_outcome::{StepOutcome, estimate_database_time};
use domicile_connectors::{Connector, FailureReason, TargetError};
use domicile_ledger::{AttemptResult, ClaimedBatch, WorkNotifier};
use domicile_requests::operations::Operation;
use domicile_requests::workflow_file::{Resolution, Workflow};

pub struct OperationExecutor {
    pub context: Arc<LoopContext>,
    pub workflow: Arc<Workflow>,
    pub connector: Box<dyn Connector>,
    /// Those of [`Workflow::resolve_copies`] that this worker may reach.
    pub copies: Vec<Box<dyn Connector>>,
    pub lookups: AccountLookups,
    /// Announces the steps that a resolution has released to all workers and to the autoscaler.
    pub notifier: WorkNotifier,
    /// When the executor of resolutions next looks up the accounts of legal holds.
    pub holds_due_at: BootInstant,
}

impl Executor for OperationExecutor {
    async fn execute(
        &mut self,
        state: &mut LoopState,
        batch: ClaimedBatch,
        lease: &LocalLease,
    ) -> Vec<StepReport> {
        let metrics = self.context.metrics();
        let was_healthy = state.breaker.is_known_healthy();
        let batch = Box::pin(self.execute_steps(&batch.steps, lease, was_healthy)).await;
        let elapsed = BootInstant::now().duration_since(lease.claim_sent_at);
        self.record_batch(state, &batch, elapsed);
        let is_resolution = self.context.operation == Operation::Resolve;
        if is_resolution && batch.any_succeeded {
            self.notifier.notify();
        }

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
            report.finished.rules_digest = Some(self.context.rules_digest.clone());
            // The propagation metric measures erasures.
            report.propagation_times = None;
            if let AttemptResult::Retry { after, .. } = report.finished.result {
                state
                    .due_times
                    .add(BootInstant::now().saturating_add(after));
            }
            results.push(report);
        }
        results
    }

    async fn follow_up(&mut self) {
        if self.context.operation == Operation::Resolve && BootInstant::now() >= self.holds_due_at {
            let lookups = Box::pin(resolve_holds(self));
            let delay = self.context.stop.run_until_cancelled(lookups).await;
            self.holds_due_at = BootInstant::now().saturating_add(delay.unwrap_or_default());
        }
    }
}

impl OperationExecutor {
    pub async fn read_lookups(&self) -> Result<Vec<Resolution>, TargetError> {
        let target = &self.context.target;
        Box::pin(self.lookups.read(&self.workflow, target, &*self.connector)).await
    }

    /// Updates the circuit breaker, the batch size and the statistics.
    fn record_batch(&self, state: &mut LoopState, batch: &BatchResult<'_>, elapsed: Duration) {
        let (operation, metrics) = (self.context.operation, self.context.metrics());
        let count = u32::try_from(batch.outcomes.len()).unwrap_or(u32::MAX);
        let mut outcomes = batch.outcomes.iter();
        let calls = if outcomes.all(|(_, outcome)| matches!(outcome, StepOutcome::Done(..))) {
            CallsOutcome::AllSucceeded
        } else {
            CallsOutcome::SomeFailed
        };
        state.batch_size = state.batch_size.adjust(count, elapsed, calls);
        if batch.lease_lost {
            metrics.record_lease_loss();
            metrics.observe_batch(elapsed, "lost");
        } else if batch.any_succeeded {
            metrics.observe_batch(elapsed, "answered");
            state.stats.record_batch(count, elapsed);
            state.breaker.record_success();
        } else if let Some(failure) = &batch.target_failure {
            metrics.observe_batch(elapsed, "failed");
            if state.breaker.is_closed() {
                warn!(
                    operation = operation.as_str(), reason = failure.reason.as_str(), detail = %failure.detail,
                    "the operation is failing at the target; its steps are paused until it recovers"
                );
            }
            let fault = match failure.reason {
                FailureReason::Credentials => BreakerFault::Credentials,
                _ => BreakerFault::Other,
            };
            state
                .breaker
                .record_failure(BootInstant::now(), fault, rand::random());
        }
    }
}
