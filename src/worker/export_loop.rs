//! Runs the export loop for one target (a system that holds personal data). The loop claims one
//! step at a time from the ledger database, reads the data subject's data from the target, and
//! stores it encrypted in the ledger. A step is the export for one access request. A claim is a
//! lease, which the loop renews while the export runs.
//!
//! The loop has its own connector and connections, so that neither a large export nor a target that
//! cannot export delays erasures. It never erases, and it executes only access requests.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, debug, info, warn};

use super::backoff::LEDGER_RETRY_DELAY;
use super::batch_stats::BatchStatsRecorder;
use super::breaker::{MAX_LOGIN_RETRY_INTERVAL, MAX_TRIAL_INTERVAL};
use super::chunk_writer::ChunkWriter;
use super::clock::BootInstant;
use super::decrypt::{decrypt_identifiers, decryption_failure};
use super::lease::{self, LocalLease, while_held};
use super::metrics::{Metrics, TargetMetrics};
use super::renewal;
use super::results::{self, build_step_report, claimed_at, report_results, report_stats};
use super::rule_check::{CheckerSignals, RulesChecked, wait_for_first_check};
use super::step_outcome::{StepOutcome, estimate_database_time};
use super::wakeups::WakeupReceiver;
use domicile_connectors::guards::TargetVersion;
use domicile_connectors::{Connector, FailureReason, Subject, TargetError};
use domicile_ledger::encryption::Keyring;
use domicile_ledger::log_fields::batch_span;
use domicile_ledger::{ClaimedStep, Ledger, LedgerError};
use domicile_requests::model::{FinalOutcome, PrivacyRequestKind};
use domicile_requests::workflow_file::Target;

/// Minimum interval after an empty claim, regardless of notifications. Most notifications are for
/// erasure requests.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Poll interval without notifications. None is sent when another worker dies.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A backstop for connectors that fail to enforce their own timeouts.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The export loop of one target.
pub struct ExportLoop {
    pub target: Target,
    pub region: Arc<str>,
    /// The name that identifies this worker in the ledger.
    pub worker: Arc<str>,
    pub ledger: Ledger,
    /// Limits concurrent chunk writes to the ledger across all export loops.
    pub chunk_write_permits: Arc<Semaphore>,
    pub connector: Box<dyn Connector>,
    /// The [digest](Target::rules_digest) of the target's rules, which is recorded with each
    /// export.
    pub rules_digest: Arc<str>,
    pub keys: Keyring,
    pub metrics: Arc<Metrics>,
    pub wakeups: WakeupReceiver,
    /// Becomes true after the target's rules were first checked. The loop waits for that.
    pub rules_checked: RulesChecked,
    pub signals: Arc<CheckerSignals>,
    pub stop: CancellationToken,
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

impl ExportLoop {
    /// Claims and executes export steps until `stop` is canceled. An export in progress gets a
    /// grace period to finish.
    pub async fn run(mut self) {
        let mut stats = BatchStatsRecorder::default();
        // Exports report their timing under a separate name, because they take longer than erasures
        // in the same target.
        let stats_key = format!("{}/exports", self.target.name);
        wait_for_first_check(self.rules_checked.clone(), &self.stop).await;
        while !self.stop.is_cancelled() {
            let scanned = self.signals.scanned.borrow().clone();
            let claim_sent_at = BootInstant::now();
            let claim = self.ledger.claim_export(
                &self.target.name,
                &self.region,
                &self.worker,
                lease::LEASE_DURATION,
            );
            match claim.await {
                Ok(Some(step)) => {
                    let span = batch_span(std::iter::once(step.step.request));
                    let execution = self.execute_step(step, &scanned, claim_sent_at, &mut stats);
                    execution.instrument(span).await;
                    let sample = stats.take_if_due(BootInstant::now());
                    report_stats(&self.ledger, &stats_key, &self.region, sample).await;
                }
                Ok(None) => self.wait_for_work().await,
                Err(error) => {
                    debug!(%error, "failed to claim an export step");
                    let delay = LEDGER_RETRY_DELAY.sample(&mut rand::rng());
                    self.sleep(delay).await;
                }
            }
        }
    }

    async fn wait_for_work(&mut self) {
        self.sleep(MIN_POLL_INTERVAL).await;
        let poll_interval = IDLE_POLL_INTERVAL.mul_f64(0.75 + rand::random::<f64>() / 2.0);
        tokio::select! {
            () = self.stop.cancelled() => {}
            () = self.wakeups.notified() => {}
            () = tokio::time::sleep(poll_interval) => {}
        }
    }

    async fn sleep(&self, delay: Duration) {
        tokio::select! {
            () = self.stop.cancelled() => {}
            () = tokio::time::sleep(delay) => {}
        }
    }

    /// Exports one data subject while renewing the lease, and records the result in the ledger.
    async fn execute_step(
        &self,
        step: ClaimedStep,
        scanned: &TargetVersion,
        claim_sent_at: BootInstant,
        stats: &mut BatchStatsRecorder,
    ) {
        let metrics = self.metrics.for_target(&self.target, &self.region);
        metrics.record_claim(1);
        let lease = LocalLease::new(claim_sent_at);
        let held_leases = renewal::step_leases(std::slice::from_ref(&step));
        // Boxed because the future, which contains the chunk writer, is large.
        let exporting = Box::pin(self.export(&step, scanned, metrics));
        let result = tokio::select! {
            result = while_held(&lease, exporting) => result,
            never = renewal::keep_renewing(&self.ledger, &lease, &held_leases, metrics) => match never {},
            never = renewal::abandon_on_shutdown(&lease, &self.stop) => match never {},
        };
        let elapsed = BootInstant::now().duration_since(claim_sent_at);
        let needs_scan = matches!(result, Ok(Err(ExportError::UnknownSystem)));
        let outcome = match result {
            Ok(Ok(())) => {
                info!("export completed");
                metrics.observe_batch(elapsed, "exported");
                stats.record_batch(1, elapsed);
                stats.record_completion(step.submitted_at, claimed_at(&step));
                return;
            }
            // Release the step, in case this worker still holds it in the ledger.
            Err(lease::LeaseExpiredError) => {
                metrics.record_lease_loss();
                StepOutcome::Release
            }
            Ok(Err(ExportError::LeaseLost | ExportError::UnknownSystem)) => StepOutcome::Release,
            Ok(Err(ExportError::Failed(failure))) => {
                metrics.record_step_failure(failure.reason);
                warn!(reason = failure.reason.as_str(), detail = %failure.detail, "export failed");
                StepOutcome::Retry(failure)
            }
        };
        let delay = match &outcome {
            // One failed login for each waiting request could lock the account.
            StepOutcome::Retry(failure) if failure.reason == FailureReason::Credentials => {
                MAX_LOGIN_RETRY_INTERVAL
            }
            StepOutcome::Retry(failure) if failure.reason.is_target_wide() => MAX_TRIAL_INTERVAL,
            _ => Duration::ZERO,
        };
        let now = estimate_database_time(claimed_at(&step), elapsed);
        let results = vec![build_step_report(&step, now, outcome, None)];
        report_results(
            &self.ledger,
            results::BatchReport {
                results,
                claim_sent_at,
            },
            metrics,
        )
        .await;
        if needs_scan {
            warn!("exports wait until the ledger knows which system the target leads to");
            self.signals.rescan(scanned, &self.stop).await;
        }
        self.sleep(delay).await;
    }

    /// Streams the data subject's data into the ledger, and marks the step as completed there.
    async fn export(
        &self,
        step: &ClaimedStep,
        scanned: &TargetVersion,
        metrics: TargetMetrics<'_>,
    ) -> Result<(), ExportError> {
        let identifiers = decrypt_identifiers(&self.keys, step, PrivacyRequestKind::Access)?;
        let key = self
            .keys
            .chunk_key(step.step.request, step.key_epoch, &step.wrapped_key)
            .map_err(|error| decryption_failure(step, &error))?;
        let current = self.connector.read_version().await?;
        if current.is_some_and(|current| current.system != scanned.system) {
            return Err(ExportError::UnknownSystem);
        }
        let mut writer = ChunkWriter::new(&self.ledger, &self.chunk_write_permits, step, key);
        let subject = Subject {
            identifiers: &identifiers,
        };
        let exported =
            tokio::time::timeout(EXPORT_TIMEOUT, self.connector.export(subject, &mut writer)).await;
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
            let completion = self.ledger.complete_export(
                step.step,
                step.lease,
                chunk_count,
                &evidence,
                &self.rules_digest,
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
