//! Executes the export steps of access requests for one target, one step at a time.
//!
//! The loop has its own connector and connections, so that neither a large export nor a target that
//! cannot export delays erasures. It never erases, and it executes only access requests.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, debug, info, warn};

use super::backoff;
use super::breaker::{PROBE_CREDENTIALS, PROBE_UNREACHABLE};
use super::clock::Moment;
use super::lease::{self, Lease, while_held};
use super::metrics::{Metrics, OfTarget};
use super::open_request::{open_request, unreadable};
use super::pace::Pace;
use super::piece_writer::PieceWriter;
use super::renewal::{self, LEDGER_AGAIN};
use super::results::{self, claimed_at, conclude, finish, tell_pace};
use super::rules::{Looked, first_look};
use super::step_outcome::{StepOutcome, database_time};
use super::wakeups::Wakeups;
use crate::log_fields::batch_span;
use domicile_connectors::{Connector, TargetError, FailureReason, Subject};
use domicile_ledger::model::{PrivacyRequestKind, FinalOutcome};
use domicile_ledger::sealing::Keyring;
use domicile_ledger::workflow_file::Target;
use domicile_ledger::{ClaimedStep, Ledger, LedgerError};

/// Minimum interval after an empty claim, regardless of notifications. Most notifications are for
/// erasure requests.
const LEAST: Duration = Duration::from_millis(250);
/// Poll interval without notifications. None is sent when another worker dies.
const MOST: Duration = Duration::from_secs(5);
/// A backstop for connectors that fail to enforce their own timeouts.
const CALL: Duration = Duration::from_secs(3_600);

/// The export loop of one target.
pub struct ExportLoop {
    pub target: Target,
    pub region: Arc<str>,
    /// The name that identifies this worker in the ledger.
    pub worker: Arc<str>,
    pub ledger: Ledger,
    /// Limits concurrent chunk writes to the ledger across all export loops.
    pub room: Arc<Semaphore>,
    pub connector: Box<dyn Connector>,
    /// The [digest](Target::rules_digest) of the target's rules, which is recorded with each
    /// export.
    pub rules: Arc<str>,
    pub keys: Keyring,
    pub metrics: Arc<Metrics>,
    pub wakeups: Wakeups,
    pub looked: Looked,
    pub stop: CancellationToken,
}

/// The reason why an export did not complete.
enum Trouble {
    /// The step's lease was lost, so the export must restart. This does not count as a failure.
    Lost,
    /// The target or the request caused a failure.
    Failed(TargetError),
}

impl From<TargetError> for Trouble {
    fn from(failure: TargetError) -> Self {
        Self::Failed(failure)
    }
}

impl ExportLoop {
    /// Claims and executes export steps until `stop` is canceled. An export in progress gets a
    /// grace period to finish.
    pub async fn run(mut self) {
        let mut pace = Pace::default();
        // Exports report their timing under a separate name, because they take longer than erasures
        // in the same target.
        let work = format!("{}/exports", self.target.name);
        first_look(self.looked.clone(), &self.stop).await;
        while !self.stop.is_cancelled() {
            let sent = Moment::now();
            let claim = self.ledger.claim_export(
                &self.target.name,
                &self.region,
                &self.worker,
                lease::LENGTH,
            );
            match claim.await {
                Ok(Some(step)) => {
                    let span = batch_span(std::iter::once(step.step.request));
                    let carrying_out = self.carry_out(step, sent, &mut pace);
                    carrying_out.instrument(span).await;
                    let spent = pace.take(Moment::now());
                    tell_pace(&self.ledger, &work, &self.region, spent).await;
                }
                Ok(None) => self.await_work().await,
                Err(error) => {
                    debug!(%error, "failed to claim an export step");
                    let pause = backoff::pick(LEDGER_AGAIN, &mut rand::rng());
                    self.sleep(pause).await;
                }
            }
        }
    }

    async fn await_work(&mut self) {
        self.sleep(LEAST).await;
        let most = MOST.mul_f64(0.75 + rand::random::<f64>() / 2.0);
        tokio::select! {
            () = self.stop.cancelled() => {}
            () = self.wakeups.next() => {}
            () = tokio::time::sleep(most) => {}
        }
    }

    async fn sleep(&self, pause: Duration) {
        tokio::select! {
            () = self.stop.cancelled() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }

    /// Exports one data subject while renewing the lease, and records the result in the ledger.
    async fn carry_out(&self, step: ClaimedStep, sent: Moment, pace: &mut Pace) {
        let metrics = self.metrics.of(&self.target, &self.region);
        metrics.claimed(1);
        let lease = Lease::new(sent);
        let held = renewal::leases(std::slice::from_ref(&step));
        // Boxed because the future, which contains the chunk writer, is large.
        let exporting = Box::pin(self.export(&step, metrics));
        let ended = tokio::select! {
            ended = while_held(&lease, exporting) => ended,
            never = renewal::keep(&self.ledger, &lease, &held, metrics) => match never {},
            never = renewal::give_up_when_stopped(&lease, &self.stop) => match never {},
        };
        let took = Moment::now().since(sent);
        let outcome = match ended {
            Ok(Ok(())) => {
                info!("export completed");
                metrics.task(took, "exported");
                pace.took(1, took);
                pace.ended(step.submitted_at, claimed_at(&step));
                return;
            }
            // Release the step, in case this worker still holds it in the ledger.
            Err(lease::LeaseEnded) => {
                metrics.lease_lost();
                StepOutcome::Back
            }
            Ok(Err(Trouble::Lost)) => StepOutcome::Back,
            Ok(Err(Trouble::Failed(failure))) => {
                metrics.error(failure.reason);
                warn!(reason = failure.reason.as_str(), detail = %failure.detail, "export failed");
                StepOutcome::Retry(failure)
            }
        };
        let pause = match &outcome {
            // One failed login for each waiting request could lock the account.
            StepOutcome::Retry(why) if why.reason == FailureReason::Credentials => PROBE_CREDENTIALS,
            StepOutcome::Retry(why) if why.reason.is_target_wide() => PROBE_UNREACHABLE,
            _ => Duration::ZERO,
        };
        let now = database_time(claimed_at(&step), took);
        let results = vec![conclude(&step, now, outcome, None)];
        finish(&self.ledger, results::Batch { results, sent }, metrics).await;
        self.sleep(pause).await;
    }

    async fn export(&self, step: &ClaimedStep, metrics: OfTarget<'_>) -> Result<(), Trouble> {
        let identifiers = open_request(&self.keys, step, PrivacyRequestKind::Access)?;
        let key = self
            .keys
            .chunk_key(step.step.request, step.key_epoch, &step.wrapped_key)
            .map_err(|why| unreadable(step, &why))?;
        let mut writer = PieceWriter::new(&self.ledger, &self.room, step, key);
        let subject = Subject {
            identifiers: &identifiers,
        };
        let exported =
            tokio::time::timeout(CALL, self.connector.export(subject, &mut writer)).await;
        let exported = exported.unwrap_or_else(|_| {
            let words = "the export timed out after 1 hour";
            Err(TargetError::new(FailureReason::Timeout, words))
        });
        let ended = match exported {
            Ok(evidence) => writer.end().await.map(|pieces| (pieces, evidence)),
            Err(failure) => Err(failure),
        };
        let (pieces, evidence) = match ended {
            Ok(ended) => ended,
            Err(_) if writer.is_lost() => return Err(Trouble::Lost),
            Err(failure) => return Err(Trouble::Failed(failure)),
        };
        if evidence.0.is_empty() {
            let words =
                "the connector returned no evidence for the export; this is a bug in Domicile";
            return Err(Trouble::Failed(TargetError::new(FailureReason::Protocol, words)));
        }
        loop {
            let told = self
                .ledger
                .complete_export(step.step, step.lease, pieces, &evidence, &self.rules);
            match told.await {
                Ok(true) => {
                    metrics.ended(&FinalOutcome::Exported, evidence.found());
                    return Ok(());
                }
                Ok(false) => {
                    metrics.outdated(1);
                    return Err(Trouble::Lost);
                }
                Err(LedgerError::Rejected(code)) => {
                    metrics.ledger_error("deliver");
                    let words = format!(
                        "failed to record the completed export: the ledger returned error {code}"
                    );
                    return Err(Trouble::Failed(TargetError::new(FailureReason::Refused, words)));
                }
                // Retry until the lease expires, which cancels this future.
                Err(error) => {
                    metrics.ledger_error("deliver");
                    debug!(%error, "failed to record the completed export in the ledger; retrying");
                    let pause = backoff::pick(LEDGER_AGAIN, &mut rand::rng());
                    tokio::time::sleep(pause).await;
                }
            }
        }
    }
}
