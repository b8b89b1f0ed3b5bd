//! Records step results and batch statistics in the ledger.
//!
//! The call is retried, so that a ledger failover does not lose verified erasures. Retrying is
//! safe, because the ledger accepts a result only once, and only from the lease holder. If the
//! ledger rejects a batch, the batch is split, so that one bad result does not block the others.

use std::borrow::Borrow;
use std::time::Duration;

use jiff::Timestamp;
use tracing::{debug, error, info};

use super::backoff;
use super::clock::Moment;
use super::lease;
use super::metrics::OfTarget;
use super::step_outcome::{StepOutcome, database_time};
use crate::log_fields::Requests;
use domicile_connectors::TargetError;
use domicile_ledger::model::Evidence;
use domicile_ledger::{ClaimedStep, FinishedStep, AttemptResult, Ledger, LedgerError, BatchStats};

/// How long to retry while the ledger is unavailable. This exceeds the lease duration, because a
/// result is accepted until another worker claims the step.
const PATIENCE: Duration = Duration::from_secs(8);
/// Range of the delay between attempts.
const AGAIN: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(400));

/// Range of the delay for a step that was being tried when its target failed, so that the next
/// trial batch uses other steps.
const ANOTHERS_TURN: (Duration, Duration) =
    (Duration::from_millis(500), Duration::from_millis(2_000));

/// The result of one attempt at a step.
#[derive(Debug)]
pub struct EndedStep {
    /// The result to store in the ledger.
    pub finished: FinishedStep,
    /// Set if this attempt first verified the data as absent. Holds the request's submission time
    /// and the step's claim time, both from the ledger's clock.
    pub filed: Option<(Timestamp, Timestamp)>,
}

impl Borrow<FinishedStep> for EndedStep {
    fn borrow(&self) -> &FinishedStep {
        &self.finished
    }
}

/// The results of one batch.
#[derive(Debug)]
pub struct Batch {
    pub results: Vec<EndedStep>,
    /// The time just before the claim was sent.
    pub sent: Moment,
}

/// Converts a step's outcome to its result for the ledger. `now` is the ledger's time. `unverified`
/// is the evidence of erasures that no probe has verified yet.
#[must_use]
pub fn conclude(
    step: &ClaimedStep,
    now: Timestamp,
    outcome: StepOutcome,
    erased: Option<Evidence>,
) -> EndedStep {
    let absent =
        matches!(outcome, StepOutcome::Done(..) | StepOutcome::Settle(..)) && !step.settling;
    let retry = |why: TargetError, range| AttemptResult::Retry {
        after: backoff::pick(range, &mut rand::rng()),
        reason: why.reason.as_str(),
        detail: why.detail,
    };
    let how = match outcome {
        StepOutcome::Done(outcome, evidence) => AttemptResult::Done(outcome, evidence),
        StepOutcome::Settle(after, erasure) => AttemptResult::Settle { after, erasure },
        StepOutcome::Retry(why) => {
            let left = Duration::try_from(step.deadline.duration_since(now)).unwrap_or_default();
            retry(why, backoff::range(step.failures.saturating_add(1), left))
        }
        StepOutcome::Later(why) => retry(why, ANOTHERS_TURN),
        StepOutcome::Back => AttemptResult::Release,
    };
    EndedStep {
        finished: FinishedStep {
            step: step.step,
            lease: step.lease,
            result: how,
            unverified_evidence: erased,
            rules_digest: None,
        },
        filed: absent.then_some((step.submitted_at, claimed_at(step))),
    }
}

/// Returns when the step was claimed, by the ledger's clock.
#[must_use]
pub fn claimed_at(step: &ClaimedStep) -> Timestamp {
    let claimed = step.leased_until.checked_sub(lease::LENGTH);
    claimed.unwrap_or(Timestamp::MIN)
}

/// Records a batch's results in the ledger. If that does not succeed in time, the steps are claimed
/// again, and the next attempt finds the data still absent.
pub async fn finish(ledger: &Ledger, batch: Batch, metrics: OfTarget<'_>) {
    let sent = batch.sent;
    let give_up = Moment::now().after(PATIENCE);
    let mut parts = vec![batch.results];
    while let Some(mut part) = parts.pop() {
        if part.is_empty() {
            continue;
        }
        match ledger.finish_steps(&part).await {
            Ok(taken) => {
                let outdated = taken.iter().filter(|taken| !**taken).count();
                if outdated > 0 {
                    metrics.outdated(outdated);
                    debug!(
                        outdated,
                        "the ledger discarded step results because their leases had expired"
                    );
                }
                log_ends(&part, &taken);
                let passed = Moment::now().since(sent);
                for (one, _) in part.iter().zip(taken).filter(|(_, taken)| *taken) {
                    if let Some((filed, claimed)) = one.filed {
                        let age = database_time(claimed, passed).duration_since(filed);
                        metrics.absent_after(Duration::try_from(age).unwrap_or_default());
                    }
                    if let AttemptResult::Done(outcome, evidence) = &one.finished.result {
                        metrics.ended(outcome, evidence.found());
                    }
                }
            }
            Err(LedgerError::Rejected(code)) if part.len() > 1 => {
                metrics.ledger_error("finish");
                debug!(
                    code,
                    "the ledger rejected a batch of step results; splitting the batch and retrying"
                );
                let rest = part.split_off(part.len() / 2);
                parts.push(rest);
                parts.push(part);
            }
            Err(LedgerError::Rejected(code)) => {
                metrics.ledger_error("finish");
                let request = Requests(part.iter().map(|one| one.finished.step.request));
                error!(
                    code, %request,
                    "the ledger rejected a step result; the step will be processed again"
                );
            }
            Err(why) => {
                metrics.ledger_error("finish");
                if Moment::now() >= give_up {
                    debug!(%why, "failed to record step results in the ledger; the steps will be retried when their leases expire");
                    return;
                }
                parts.push(part);
                let pause = backoff::pick(AGAIN, &mut rand::rng());
                tokio::time::sleep(pause).await;
            }
        }
    }
}

/// Logs the results that the ledger accepted, with one line for each kind of result.
fn log_ends(part: &[EndedStep], taken: &[bool]) {
    let which = |went: fn(&AttemptResult) -> bool| {
        let all = part.iter().zip(taken).filter(|(_, taken)| **taken);
        let all = all.map(|(one, _)| &one.finished);
        Requests(
            all.filter(move |one| went(&one.result))
                .map(|one| one.step.request),
        )
    };
    let done = which(|how| matches!(how, AttemptResult::Done(..)));
    if !done.is_empty() {
        info!(request = %done, "step completed");
    }
    let settling = which(|how| matches!(how, AttemptResult::Settle { .. }));
    if !settling.is_empty() {
        info!(request = %settling, "data verified as absent; a second verification is scheduled");
    }
    let waiting = which(|how| matches!(how, AttemptResult::Retry { .. } | AttemptResult::Release));
    if !waiting.is_empty() {
        debug!(request = %waiting, "step not completed; it will be retried");
    }
}

/// Records batch statistics in the ledger, if there are any.
pub async fn tell_pace(ledger: &Ledger, target: &str, region: &str, spent: Option<BatchStats>) {
    if let Some(spent) = spent
        && let Err(error) = ledger.report_batch_stats(target, region, spent).await
    {
        // No retry is needed, because the next report is equally representative.
        debug!(%error, "failed to record batch durations in the ledger");
    }
}
