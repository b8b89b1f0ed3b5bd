//! Records the results of a worker's steps in the ledger.
//!
//! Ledger writes are retried, so that a failover does not lose verified erasures. Retrying is safe,
//! because the ledger accepts a result only once, and only from the worker that holds the step's
//! lease. If the ledger rejects a batch, the batch is split, so that one bad result does not block
//! the others.

use std::borrow::Borrow;
use std::time::Duration;

use jiff::Timestamp;
use tracing::{debug, error, info};

use super::backoff::{self, DelayRange};
use super::clock::BootInstant;
use super::lease;
use super::metrics::TargetMetrics;
use super::step_outcome::{StepOutcome, estimate_database_time};
use domicile_connectors::TargetError;
use domicile_ledger::log_fields::RequestIds;
use domicile_ledger::{AttemptResult, ClaimedStep, FinishedStep, Ledger, LedgerError};
use domicile_requests::evidence::Evidence;

/// How long to retry while the ledger is unavailable. This exceeds the lease duration, because a
/// result is accepted until another worker claims the step.
const RETRY_TIMEOUT: Duration = Duration::from_secs(8);
/// Range of the delay between attempts.
const RETRY_DELAY: DelayRange = DelayRange::from_millis(50, 400);

/// Postpones a step that was running when its target failed, so that the batch that tests whether
/// the target has recovered uses other steps.
const DEFER_DELAY: DelayRange = DelayRange::from_millis(500, 2_000);

/// A finished step together with the timestamps that its latency metric needs.
#[derive(Debug)]
pub struct StepReport {
    /// The result to store in the ledger.
    pub finished: FinishedStep,
    /// Set if this attempt first verified the data as absent. Holds `(request's submission time,
    /// step's claim time)`, both from the ledger's clock, for the `propagation` latency metric.
    pub propagation_times: Option<(Timestamp, Timestamp)>,
}

impl Borrow<FinishedStep> for StepReport {
    fn borrow(&self) -> &FinishedStep {
        &self.finished
    }
}

/// Converts a step's outcome to its result for the ledger. `now` is the ledger's time. `unverified`
/// is the evidence of erasures that no probe has verified yet.
#[must_use]
pub fn build_step_report(
    step: &ClaimedStep,
    now: Timestamp,
    outcome: StepOutcome,
    unverified: Option<Evidence>,
) -> StepReport {
    let newly_absent =
        matches!(outcome, StepOutcome::Done(..) | StepOutcome::Settle(..)) && !step.settling;
    let retry = |failure: TargetError, range: DelayRange| AttemptResult::Retry {
        after: range.sample(&mut rand::rng()),
        reason: failure.reason.as_str(),
        detail: failure.detail,
    };
    let result = match outcome {
        StepOutcome::Done(outcome, evidence) => AttemptResult::Done(outcome, evidence),
        StepOutcome::Settle(after, erasure) => AttemptResult::Settle { after, erasure },
        StepOutcome::Retry(failure) => {
            let remaining =
                Duration::try_from(step.deadline.duration_since(now)).unwrap_or_default();
            retry(
                failure,
                backoff::delay_range(step.failures.saturating_add(1), remaining),
            )
        }
        StepOutcome::Defer(failure) => retry(failure, DEFER_DELAY),
        StepOutcome::Release => AttemptResult::Release,
    };
    StepReport {
        finished: FinishedStep {
            step: step.step,
            lease: step.lease,
            result,
            unverified_evidence: unverified,
            rules_digest: None,
        },
        propagation_times: newly_absent.then_some((step.submitted_at, claimed_at(step))),
    }
}

/// Returns when the step was claimed, by the ledger's clock.
#[must_use]
pub fn claimed_at(step: &ClaimedStep) -> Timestamp {
    let claimed = step.leased_until.checked_sub(lease::LEASE_DURATION);
    claimed.unwrap_or(Timestamp::MIN)
}

/// Records a batch's results in the ledger. If that does not succeed in time, the steps are claimed
/// again, and the next attempt finds the data still absent.
pub async fn report_results(
    ledger: &Ledger,
    results: Vec<StepReport>,
    claim_sent_at: BootInstant,
    metrics: TargetMetrics<'_>,
) {
    let deadline = BootInstant::now().saturating_add(RETRY_TIMEOUT);
    let mut parts = vec![results];
    while let Some(mut part) = parts.pop() {
        if part.is_empty() {
            continue;
        }
        match ledger.finish_steps(&part).await {
            Ok(accepted) => {
                let outdated = accepted.iter().filter(|accepted| !**accepted).count();
                if outdated > 0 {
                    metrics.record_outdated_results(outdated);
                    debug!(
                        outdated,
                        "the ledger discarded step results because their leases had expired"
                    );
                }
                log_results(&part, &accepted);
                let elapsed = BootInstant::now().duration_since(claim_sent_at);
                for (report, _) in part.iter().zip(accepted).filter(|(_, accepted)| *accepted) {
                    if let Some((submitted_at, claimed)) = report.propagation_times {
                        let age =
                            estimate_database_time(claimed, elapsed).duration_since(submitted_at);
                        metrics.observe_propagation(Duration::try_from(age).unwrap_or_default());
                    }
                    if let AttemptResult::Done(outcome, evidence) = &report.finished.result {
                        metrics.record_step_completed(outcome, evidence.found());
                    }
                }
            }
            Err(LedgerError::Rejected(code)) if part.len() > 1 => {
                metrics.record_ledger_error("finish");
                debug!(
                    code,
                    "the ledger rejected a batch of step results; splitting the batch and retrying"
                );
                let rest = part.split_off(part.len() / 2);
                parts.push(rest);
                parts.push(part);
            }
            Err(LedgerError::Rejected(code)) => {
                metrics.record_ledger_error("finish");
                let request = RequestIds(part.iter().map(|report| report.finished.step.request));
                error!(
                    code, %request,
                    "the ledger rejected a step result; the step will be processed again"
                );
            }
            Err(error) => {
                metrics.record_ledger_error("finish");
                if BootInstant::now() >= deadline {
                    debug!(why = %error, "failed to record step results in the ledger; the steps will be retried when their leases expire");
                    return;
                }
                parts.push(part);
                let delay = RETRY_DELAY.sample(&mut rand::rng());
                tokio::time::sleep(delay).await;
            }
        }
    }
}

/// Logs the results that the ledger accepted, with one line for each kind of result.
fn log_results(part: &[StepReport], accepted: &[bool]) {
    let ids_where = |predicate: fn(&AttemptResult) -> bool| {
        let steps = part.iter().zip(accepted).filter(|(_, accepted)| **accepted);
        let steps = steps.map(|(report, _)| &report.finished);
        RequestIds(
            steps
                .filter(move |report| predicate(&report.result))
                .map(|report| report.step.request),
        )
    };
    let done = ids_where(|result| matches!(result, AttemptResult::Done(..)));
    if !done.is_empty() {
        info!(request = %done, "step completed");
    }
    let settling = ids_where(|result| matches!(result, AttemptResult::Settle { .. }));
    if !settling.is_empty() {
        info!(request = %settling, "data verified as absent; a second verification is scheduled");
    }
    let waiting =
        ids_where(|result| matches!(result, AttemptResult::Retry { .. } | AttemptResult::Release));
    if !waiting.is_empty() {
        debug!(request = %waiting, "step not completed; it will be retried");
    }
}
