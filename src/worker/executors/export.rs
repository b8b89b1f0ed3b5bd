//! Executes one export at a time: reads the data subject's data from the target, and stores it
//! encrypted in the ledger. It never erases, and it executes only access requests.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use tracing::{debug, info, warn};

use crate::backoff::LEDGER_RETRY_DELAY;
use crate::breaker::{MAX_LOGIN_RETRY_INTERVAL, MAX_TRIAL_INTERVAL};
use crate::chunk_writer::ChunkWriter;
use crate::clock::BootInstant;
use crate::decrypt::{decrypt_identifiers, decryption_failure};
use crate::lease::{self, LocalLease, while_held};
use crate::metrics::TargetMetrics;
use crate::results::{StepReport, build_step_report, claimed_at};
use crate::rule_check::{CheckerSignals, RulesChecked, wait_for_first_check};
use crate::step_loop::{self, Executor, LoopContext, LoopState};
use crate::step_outcome::{StepOutcome, estimate_database_time};
use domicile_connectors::accounts::ambiguity::AccountGuard;
use domicile_connectors::guards::{ErasureGuards, TargetVersion};
use domicile_connectors::{Connector, FailureReason, Subject, TargetError};
use domicile_ledger::{ClaimedBatch, ClaimedStep, LedgerError};
use domicile_requests::model::{FinalOutcome, PrivacyRequestKind};
use domicile_requests::workflow_file::Workflow;

/// Poll interval without notifications. None is sent when another worker dies.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A backstop for connectors that fail to enforce their own timeouts.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(3_600);

pub struct ExportExecutor {
    pub context: Arc<LoopContext>,
    pub workflow: watch::Receiver<Workflow>,
    /// Limits concurrent chunk writes to the ledger across all export loops.
    pub chunk_write_permits: Arc<Semaphore>,
    pub connector: Box<dyn Connector>,
    pub signals: Arc<CheckerSignals>,
    pub attempt: ExportAttempt,
}

/// The state of one claim, from its preparation to its follow-up.
#[derive(Default)]
pub struct ExportAttempt {
    /// The scan that preceded the claim.
    scanned: TargetVersion,
    needs_scan: bool,
    /// The pause after a target-wide failure, which exports use in place of the circuit breaker.
    pause: Option<Duration>,
}

/// The reason why an export did not complete.
enum ExportError {
    /// The step's lease was lost, so the export must restart. This does not count as a failure.
    LeaseLost,
    /// The ledger did not know the target's system at the time of the claim. The data subject's ID
    /// may be another person's there.
    UnknownSystem,
    /// The target or the request caused a failure.
    Failed(TargetError),
}

impl From<TargetError> for ExportError {
    fn from(failure: TargetError) -> Self {
        Self::Failed(failure)
    }
}

impl Executor for ExportExecutor {
    const MAX_BATCH_SIZE: u32 = 1;
    /// Most notifications are for erasure requests.
    const MIN_CLAIM_INTERVAL: Duration = Duration::from_millis(250);

    fn prepare_claim(&mut self, _state: &LoopState) {
        self.attempt = ExportAttempt {
            scanned: self.signals.scanned.borrow().clone(),
            ..ExportAttempt::default()
        };
    }

    async fn execute(
        &mut self,
        state: &mut LoopState,
        batch: ClaimedBatch,
        lease: &LocalLease,
    ) -> Vec<StepReport> {
        let Some(step) = batch.steps.first() else {
            return Vec::new();
        };
        let metrics = self.context.metrics();
        // Boxed because the future, which contains the chunk writer, is large.
        let result = while_held(lease, Box::pin(self.export(step, metrics))).await;
        let elapsed = BootInstant::now().duration_since(lease.claim_sent_at);
        let outcome = match result {
            Ok(Ok(())) => {
                info!("export completed");
                metrics.observe_batch(elapsed, "exported");
                state.stats.record_batch(1, elapsed);
                state
                    .stats
                    .record_completion(step.submitted_at, claimed_at(step));
                return Vec::new();
            }
            // Release the step, in case this worker still holds it in the ledger.
            Err(lease::LeaseExpiredError) => {
                metrics.record_lease_loss();
                StepOutcome::Release
            }
            Ok(Err(ExportError::LeaseLost)) => StepOutcome::Release,
            Ok(Err(ExportError::UnknownSystem)) => {
                warn!("exports wait until the ledger knows which system the target leads to");
                self.attempt.needs_scan = true;
                StepOutcome::Release
            }
            Ok(Err(ExportError::Failed(failure))) => {
                metrics.record_step_failure(failure.reason);
                warn!(reason = failure.reason.as_str(), detail = %failure.detail, "export failed");
                StepOutcome::Retry(failure)
            }
        };
        self.attempt.pause = match &outcome {
            // One failed login for each waiting request could lock the account.
            StepOutcome::Retry(failure) if failure.reason == FailureReason::Credentials => {
                Some(MAX_LOGIN_RETRY_INTERVAL)
            }
            StepOutcome::Retry(failure) if failure.reason.is_target_wide() => {
                Some(MAX_TRIAL_INTERVAL)
            }
            _ => None,
        };
        let now = estimate_database_time(claimed_at(step), elapsed);
        vec![build_step_report(step, now, outcome, None)]
    }

    async fn follow_up(&mut self) {
        let (attempt, context) = (&self.attempt, &self.context);
        if attempt.needs_scan {
            self.signals.rescan(&attempt.scanned, &context.stop).await;
        }
        if let Some(pause) = attempt.pause {
            context.sleep(pause).await;
        }
    }

    fn poll_delay(_state: &mut LoopState, jitter: f64) -> Duration {
        IDLE_POLL_INTERVAL.mul_f64(0.75 + jitter / 2.0)
    }
}

impl ExportExecutor {
    /// Runs the step loop after the first check of the target's rules.
    pub async fn run(self, rules_checked: RulesChecked) {
        wait_for_first_check(rules_checked, &self.context.stop).await;
        step_loop::run(self.context.clone(), self).await;
    }

    async fn check_one_account(
        &self,
        workflow: &Workflow,
        subject: Subject<'_>,
    ) -> Result<(), TargetError> {
        let rules = self.signals.accounts.borrow().clone();
        let guard = AccountGuard {
            rules: &rules,
            workflow,
            target: &self.context.target.name,
        };
        let errors = Box::pin(guard.check(&*self.connector, &[subject])).await?;
        errors.into_iter().flatten().next().map_or(Ok(()), Err)
    }

    /// Streams the data subject's data into the ledger, and marks the step as completed there.
    async fn export(
        &self,
        step: &ClaimedStep,
        metrics: TargetMetrics<'_>,
    ) -> Result<(), ExportError> {
        let identifiers =
            decrypt_identifiers(&self.context.keys, step, PrivacyRequestKind::Access)?;
        let key = self
            .context
            .keys
            .chunk_key(step.step.request, step.key_epoch, &step.wrapped_key)
            .map_err(|error| decryption_failure(step, &error))?;
        let current = self.connector.read_version().await?;
        if current.is_some_and(|current| current.system != self.attempt.scanned.system) {
            return Err(ExportError::UnknownSystem);
        }
        let mut writer =
            ChunkWriter::new(&self.context.ledger, &self.chunk_write_permits, step, key);
        let subject = Subject {
            identifiers: &identifiers,
        };
        let workflow = self.workflow.borrow().clone();
        self.check_one_account(&workflow, subject).await?;
        let accepted = workflow.accepted_omissions_of(&self.context.target.name);
        let guards = ErasureGuards {
            accepted_omissions: &accepted,
            ..ErasureGuards::default()
        };
        let export = self.connector.export_guarded(subject, guards, &mut writer);
        let exported = tokio::time::timeout(EXPORT_TIMEOUT, export).await;
        let exported = exported.unwrap_or_else(|_| {
            let message = "the export timed out after 1 hour";
            Err(TargetError::new(FailureReason::Timeout, message))
        });
        let result = match exported {
            Ok(evidence) => writer
                .finish()
                .await
                .map(|chunk_count| (chunk_count, evidence)),
            Err(failure) => Err(failure),
        };
        let (chunk_count, evidence) = match result {
            Ok(result) => result,
            Err(_) if writer.is_lease_lost() => return Err(ExportError::LeaseLost),
            Err(failure) => return Err(ExportError::Failed(failure)),
        };
        if evidence.is_empty() {
            let message =
                "the connector returned no evidence for the export; this is a bug in Domicile";
            return Err(ExportError::Failed(TargetError::new(
                FailureReason::Protocol,
                message,
            )));
        }
        loop {
            let completion = self.context.ledger.complete_export(
                step.step,
                step.lease,
                chunk_count,
                &evidence,
                &self.context.rules_digest,
            );
            match completion.await {
                Ok(true) => {
                    metrics.record_step_completed(&FinalOutcome::Exported, evidence.found());
                    return Ok(());
                }
                Ok(false) => {
                    metrics.record_outdated_results(1);
                    return Err(ExportError::LeaseLost);
                }
                Err(LedgerError::Rejected(code)) => {
                    metrics.record_ledger_error("deliver");
                    let message = format!(
                        "failed to record the completed export: the ledger returned error {code}"
                    );
                    return Err(ExportError::Failed(TargetError::new(
                        FailureReason::Refused,
                        message,
                    )));
                }
                // Retry until the lease expires, which cancels this future.
                Err(error) => {
                    metrics.record_ledger_error("deliver");
                    debug!(%error, "failed to record the completed export in the ledger; retrying");
                    let delay = LEDGER_RETRY_DELAY.sample(&mut rand::rng());
                    tokio::time::sleep(delay).await;
                }
            }
        }
    }
}
