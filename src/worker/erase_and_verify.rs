//! Executes a batch of erasure steps. The target's connector erases each data subject's data, and
//! then probes (reads back) to verify that it is gone.
//!
//! No connector call starts after the worker's lease has expired, and no further part of the batch
//! starts after shutdown has begun. A missing result is never treated as success. This module does
//! not access the ledger.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};
use uuid::Uuid;

use super::bisection::{BatchBisector, FailureScope, SubjectVerdict, TargetHealth};
use super::breaker::BreakerFault;
use super::evidence::{last_erasure, lost_response_evidence};
use super::lease::{LeaseExpiredError, LocalLease, while_held};
use super::metrics::TargetMetrics;
use super::slow_erasures::{MAX_TIMEOUT, SLOW_AFTER_TIMEOUTS};
use super::step_outcome::{ErasureResult, failure_scope};
use domicile_connectors::{
    Connector, FailureReason, Presence, Subject, SubjectResults, TargetError,
};
use domicile_ledger::log_fields::RequestIds;
use domicile_requests::evidence::Evidence;
use domicile_requests::model::Identifiers;

/// A backstop for connectors that fail to enforce their own timeouts. When it expires, the target
/// counts as unreachable.
const CONNECTOR_CALL_TIMEOUT: Duration = Duration::from_secs(600);

/// The erasure step of one data subject.
#[derive(Clone, Debug)]
pub struct ErasureStep {
    pub request: Uuid,
    pub identifiers: Identifiers,
    /// The step awaits its second verification. It is probed first, and erased again only if the
    /// data has reappeared.
    pub awaits_second_probe: bool,
    /// The evidence (the JSON record of erasures and probes) that earlier attempts recorded.
    pub prior_evidence: Evidence,
    /// The number of earlier failed attempts.
    pub failed_attempts: u32,
    /// How often the step has timed out in this worker.
    pub timeouts: u32,
}

/// The result of executing a batch.
#[derive(Debug)]
pub struct BatchOutcome {
    /// One result per step, in input order.
    pub results: Vec<ErasureResult>,
    /// For each step, the evidence of erasures that were not verified or after which the data
    /// reappeared. An erasure whose response was lost is represented by a placeholder.
    pub unverified: Vec<Vec<Evidence>>,
    /// What the batch shows about the target, or `None` if it stopped before any call completed.
    pub health: Option<TargetHealth>,
    /// The most recent failure of a whole call.
    pub failure: Option<TargetError>,
    /// Whether any call failed as a whole.
    pub any_failed: bool,
    /// Whether the lease expired during the batch.
    pub lease_lost: bool,
}

impl BatchOutcome {
    /// Classifies the failure for the circuit breaker.
    #[must_use]
    pub fn breaker_fault(&self) -> BreakerFault {
        match &self.failure {
            Some(failure) if failure.reason == FailureReason::Credentials => {
                BreakerFault::Credentials
            }
            _ => BreakerFault::Other,
        }
    }
}

/// Erases and verifies a batch. `was_healthy` is whether the target worked when it was last tried.
pub async fn erase_and_verify(
    connector: &dyn Connector,
    lease: &LocalLease,
    stop: &CancellationToken,
    steps: &[ErasureStep],
    was_healthy: bool,
    metrics: TargetMetrics<'_>,
) -> BatchOutcome {
    // Steps that have failed before run last, in a separate call.
    let (mut order, suspects): (Vec<usize>, Vec<usize>) =
        steps.iter().enumerate().map(|(i, _)| i).partition(|i| {
            steps
                .get(*i)
                .is_some_and(|p| p.failed_attempts == 0 && p.timeouts == 0)
        });
    let first_suspect = order.len();
    order.extend(suspects);

    let mut batch = BatchExecution {
        connector,
        lease,
        steps,
        metrics,
        results: vec![None; steps.len()],
        last_errors: vec![None; steps.len()],
        unverified: vec![Vec::new(); steps.len()],
        pending_evidence: Vec::new(),
    };
    let mut bisector = BatchBisector::new(order.len(), first_suspect);
    if steps.iter().any(|step| step.timeouts > 0) {
        bisector.isolate_from(first_suspect);
    }
    let (mut failure, mut lease_lost, mut any_call_completed) = (None, false, false);
    while !stop.is_cancelled()
        && let Some(part) = bisector.next_part()
    {
        let indices = order.get(part.clone()).unwrap_or_default();
        match batch.run_part(indices).await {
            Err(LeaseExpiredError) => {
                lease_lost = true;
                break;
            }
            Ok(Ok(CallOutcome::Succeeded)) => bisector.record_success(part),
            Ok(Ok(CallOutcome::Skipped)) => bisector.record_skipped(part),
            Ok(Ok(CallOutcome::EachFailed(error))) => {
                bisector.record_individual_failures(part);
                failure = Some(error);
            }
            Ok(Err(error)) => {
                debug!(request = %batch.request_ids(indices), why = %error, "call to the target failed");
                for i in indices {
                    batch.record_failure(*i, error.clone());
                }
                bisector.record_call_failure(part, failure_scope(error.reason));
                failure = Some(error);
            }
        }
        any_call_completed = true;
    }

    let any_failed = bisector.any_failed();
    let failed_attempts: Vec<u32> = order
        .iter()
        .map(|i| steps.get(*i).map_or(0, |p| p.failed_attempts))
        .collect();
    let (verdicts, health) = bisector.finish(was_healthy, &failed_attempts);
    for (i, verdict) in order.iter().zip(verdicts) {
        batch.apply_verdict(*i, verdict);
    }
    BatchOutcome {
        results: batch
            .results
            .into_iter()
            .map(|result| result.unwrap_or(ErasureResult::NotAttempted))
            .collect(),
        unverified: batch.unverified,
        health: any_call_completed.then_some(health),
        failure,
        any_failed,
        lease_lost,
    }
}

/// The per-step state of a batch in progress.
struct BatchExecution<'a> {
    connector: &'a dyn Connector,
    lease: &'a LocalLease,
    steps: &'a [ErasureStep],
    metrics: TargetMetrics<'a>,
    results: Vec<Option<ErasureResult>>,
    /// For each step, the error of the last failed call that included it.
    last_errors: Vec<Option<TargetError>>,
    unverified: Vec<Vec<Evidence>>,
    /// The erasure evidence of the current call, each with its index in `steps`. If the call fails,
    /// this is the only record that the subject had data.
    pending_evidence: Vec<(usize, Evidence)>,
}

impl<'a> BatchExecution<'a> {
    /// Executes one part of the batch. The outer error means that the lease expired, and the inner
    /// error that the call failed as a whole.
    async fn run_part(
        &mut self,
        indices: &[usize],
    ) -> Result<Result<CallOutcome, TargetError>, LeaseExpiredError> {
        let result = self.erase_and_probe(indices).await;
        let erased = std::mem::take(&mut self.pending_evidence);
        if !matches!(result, Ok(Ok(_))) {
            for (i, erased) in erased {
                self.save_unverified(i, erased);
            }
        }
        result
    }

    /// Probes the steps that await their second probe. Then erases the other steps and those whose
    /// data reappeared, and probes them.
    async fn erase_and_probe(
        &mut self,
        indices: &[usize],
    ) -> Result<Result<CallOutcome, TargetError>, LeaseExpiredError> {
        let awaits_second_probe =
            |i: &usize| self.steps.get(*i).is_some_and(|p| p.awaits_second_probe);
        let (to_recheck, mut to_erase): (Vec<usize>, Vec<usize>) =
            indices.iter().partition(|i| awaits_second_probe(i));
        let mut call_results = CallResults::default();
        if !to_recheck.is_empty() {
            let prior_erasures: Vec<Evidence> = to_recheck
                .iter()
                .map(|i| {
                    self.steps
                        .get(*i)
                        .map_or_else(Evidence::default, |p| last_erasure(&p.prior_evidence))
                })
                .collect();
            match self.probe(&to_recheck, &prior_erasures).await? {
                Err(failure) if requires_new_erasure(&failure) => to_erase.extend(to_recheck),
                Err(failure) => return Ok(Err(failure)),
                Ok(response) => {
                    for (i, presence) in to_recheck.into_iter().zip(response) {
                        match presence {
                            Err(failure) if requires_new_erasure(&failure) => to_erase.push(i),
                            // The first probe has shown that an asynchronous erasure had finished.
                            Ok(Presence::Present)
                            | Err(TargetError {
                                reason: FailureReason::InProgress,
                                ..
                            }) => {
                                self.metrics.record_resurrection();
                                to_erase.push(i);
                            }
                            other => call_results.record_presence(i, None, other),
                        }
                    }
                }
            }
        }
        // Data that is still present after the erasure is erased once more immediately, because a
        // concurrent writer may have recreated it.
        for is_last_round in [false, true] {
            if to_erase.is_empty() {
                break;
            }
            let erased = match self.erase(&to_erase).await? {
                Err(failure) => return Ok(Err(failure)),
                Ok(response) => response,
            };
            let (mut to_probe, mut evidence) = (Vec::new(), Vec::new());
            for (i, erased) in to_erase.drain(..).zip(erased) {
                match erased {
                    Ok(erased) => {
                        self.pending_evidence.push((i, erased.clone()));
                        to_probe.push(i);
                        evidence.push(erased);
                    }
                    Err(failure) => call_results.record_failure(i, failure),
                }
            }
            if to_probe.is_empty() {
                break;
            }
            let presences = match self.probe(&to_probe, &evidence).await? {
                Err(failure) => {
                    for (i, erased) in to_probe.iter().zip(evidence) {
                        self.save_unverified(*i, erased);
                    }
                    if !is_last_round && requires_new_erasure(&failure) {
                        to_erase = to_probe;
                        continue;
                    }
                    return Ok(Err(failure));
                }
                Ok(response) => response,
            };
            for ((i, erased), presence) in to_probe.into_iter().zip(evidence).zip(presences) {
                match presence {
                    Err(failure) => {
                        self.save_unverified(i, erased);
                        if !is_last_round && requires_new_erasure(&failure) {
                            to_erase.push(i);
                        } else {
                            call_results.record_failure(i, failure);
                        }
                    }
                    Ok(Presence::Present) => {
                        self.save_unverified(i, erased);
                        self.metrics.record_resurrection();
                        if is_last_round {
                            let message = "the data subject's data is still present after two erasures; check whether an application is \
                                 writing it back";
                            call_results.record_failure(
                                i,
                                TargetError::new(FailureReason::StillThere, message),
                            );
                        } else {
                            to_erase.push(i);
                        }
                    }
                    absent => call_results.record_presence(i, Some(erased), absent),
                }
            }
        }
        if let Some(failure) = call_results.target_wide_failure(indices.len()) {
            return Ok(Err(failure));
        }
        let call_outcome = call_results.outcome();
        let blame_undecided = matches!(call_outcome, CallOutcome::EachFailed(_));
        for (i, response) in call_results.entries {
            let step_result = match response {
                Ok(step_result) => step_result,
                Err(failure) if failure.reason == FailureReason::InProgress => {
                    ErasureResult::Failed(failure)
                }
                // Whether the subject or the target is at fault is known only at the end of the
                // batch.
                Err(failure) if blame_undecided && !is_request_fault(&failure) => {
                    self.record_failure(i, failure);
                    continue;
                }
                Err(failure) => {
                    self.metrics.record_step_failure(failure.reason);
                    if failure_scope(failure.reason) == FailureScope::Target {
                        // Other subjects in the same call did not fail this way, so the connection
                        // probably broke partway through.
                        ErasureResult::TargetFailed(failure)
                    } else {
                        self.fail_step(i, failure)
                    }
                }
            };
            if let Some(slot) = self.results.get_mut(i) {
                *slot = Some(step_result);
            }
        }
        Ok(Ok(call_outcome))
    }

    fn request_ids(&self, indices: &[usize]) -> RequestIds<impl Iterator<Item = Uuid> + Clone> {
        let steps = indices.iter().filter_map(|i| self.steps.get(*i));
        RequestIds(steps.map(|step| step.request))
    }

    /// Logs a failure that is attributed to the step rather than to the target.
    fn fail_step(&self, i: usize, failure: TargetError) -> ErasureResult {
        let request = self.request_ids(&[i]).to_string();
        warn!(request, reason = failure.reason.as_str(), detail = %failure.detail, "step failed");
        ErasureResult::Failed(failure)
    }

    fn subjects(&self, indices: &[usize]) -> Vec<Subject<'a>> {
        indices
            .iter()
            .filter_map(|i| self.steps.get(*i))
            .map(|step| Subject {
                identifiers: &step.identifiers,
            })
            .collect()
    }

    fn call_timeout(&self) -> Duration {
        match self.steps {
            [step] if step.timeouts >= SLOW_AFTER_TIMEOUTS => MAX_TIMEOUT * 4,
            _ => CONNECTOR_CALL_TIMEOUT,
        }
    }

    async fn erase(
        &mut self,
        indices: &[usize],
    ) -> Result<Result<SubjectResults<Evidence>, TargetError>, LeaseExpiredError> {
        let subjects = self.subjects(indices);
        let mut started = false;
        let call = async {
            started = true;
            tokio::time::timeout(self.call_timeout(), self.connector.erase(&subjects)).await
        };
        let response = while_held(self.lease, call).await;
        let response = response.map(|response| require_complete_response(response, indices.len()));
        // Record erasures whose response was lost. The next attempt may find nothing, and must not
        // report that there never was any data.
        for (nth, i) in indices.iter().enumerate() {
            let response_lost = match &response {
                Err(LeaseExpiredError) => started,
                Ok(Err(failure)) => failure.maybe_applied,
                Ok(Ok(results)) => {
                    let failure = results.get(nth).and_then(|result| result.as_ref().err());
                    failure.is_some_and(|failure| failure.maybe_applied)
                }
            };
            if response_lost {
                self.save_unverified(*i, lost_response_evidence());
            }
        }
        response
    }

    async fn probe(
        &self,
        indices: &[usize],
        erased: &[Evidence],
    ) -> Result<Result<SubjectResults<Presence>, TargetError>, LeaseExpiredError> {
        let subjects = self.subjects(indices);
        let call =
            tokio::time::timeout(self.call_timeout(), self.connector.probe(&subjects, erased));
        let response =
            require_complete_response(while_held(self.lease, call).await?, indices.len());
        match &response {
            Err(_) => self.metrics.record_probe_failure(),
            Ok(response) => {
                let failures = response.iter().filter_map(|result| result.as_ref().err());
                for _ in failures.filter(|failure| failure.reason != FailureReason::InProgress) {
                    self.metrics.record_probe_failure();
                }
            }
        }
        Ok(response)
    }

    /// Saves the evidence of an unverified erasure. The next erasure will find nothing, and would
    /// otherwise report that there never was any data.
    fn save_unverified(&mut self, i: usize, erased: Evidence) {
        self.pending_evidence
            .retain(|(index, pending)| *index != i || *pending != erased);
        if let Some(saved) = self.unverified.get_mut(i) {
            saved.push(erased);
        }
    }

    fn record_failure(&mut self, i: usize, failure: TargetError) {
        if let Some(slot) = self.last_errors.get_mut(i) {
            *slot = Some(failure);
        }
    }

    /// Sets the result of step `i` from the bisection's verdict, unless the step already has a
    /// result.
    fn apply_verdict(&mut self, i: usize, verdict: SubjectVerdict) {
        if self.results.get(i).is_some_and(Option::is_some) {
            return;
        }
        let failure = self.last_errors.get_mut(i).and_then(Option::take);
        if let Some(failure) = &failure {
            self.metrics.record_step_failure(failure.reason);
        }
        let no_response = |reason| TargetError::new(reason, "the target did not respond");
        let result = match verdict {
            SubjectVerdict::Processed => return,
            SubjectVerdict::NotAttempted => ErasureResult::NotAttempted,
            SubjectVerdict::Inconclusive => ErasureResult::TargetFailed(
                failure.unwrap_or_else(|| no_response(FailureReason::Unreachable)),
            ),
            SubjectVerdict::AtFault => self.fail_step(
                i,
                failure.unwrap_or_else(|| no_response(FailureReason::Protocol)),
            ),
        };
        if let Some(slot) = self.results.get_mut(i) {
            *slot = Some(result);
        }
    }
}

/// Converts a timeout, or a response without exactly one result per subject, to a failure of the
/// whole call.
fn require_complete_response<T>(
    response: Result<Result<SubjectResults<T>, TargetError>, tokio::time::error::Elapsed>,
    expected: usize,
) -> Result<SubjectResults<T>, TargetError> {
    let Ok(response) = response else {
        let message = format!(
            "timed out after at least {}s waiting for the target to respond",
            CONNECTOR_CALL_TIMEOUT.as_secs()
        );
        return Err(TargetError::new(FailureReason::Unreachable, message).mark_maybe_applied());
    };
    let response = response?;
    if response.len() == expected {
        Ok(response)
    } else {
        let message = format!(
            "the connector returned {} results for {expected} data subjects",
            response.len()
        );
        Err(TargetError::new(FailureReason::Protocol, message).mark_maybe_applied())
    }
}

/// The outcome of a call that returned per-subject results.
enum CallOutcome {
    /// At least one subject succeeded.
    Succeeded,
    /// Every subject failed individually.
    EachFailed(TargetError),
    /// No subject reached the target.
    Skipped,
}

/// Returns whether the erasure must be repeated before a probe can verify it. The probe reached a
/// different server process than the erasure did, and that process may have started from older
/// data. Retrying only the probe would block the step forever.
fn requires_new_erasure(failure: &TargetError) -> bool {
    failure.reason == FailureReason::Protocol
}

/// Returns whether the failure concerns only the request, and says nothing about the target's health.
fn is_request_fault(failure: &TargetError) -> bool {
    matches!(
        failure.reason,
        FailureReason::Identifier | FailureReason::LegalHold | FailureReason::InProgress
    )
}

/// The per-subject results of one call, with each subject's index in the batch.
#[derive(Default)]
struct CallResults {
    entries: Vec<(usize, Result<ErasureResult, TargetError>)>,
}

impl CallResults {
    fn record_presence(
        &mut self,
        i: usize,
        erased: Option<Evidence>,
        presence: Result<Presence, TargetError>,
    ) {
        match presence {
            Ok(Presence::Absent {
                evidence,
                residue_until,
            }) => {
                let result = ErasureResult::Absent {
                    erased,
                    probed: evidence,
                    residue_until,
                    recheck_after: None,
                };
                self.entries.push((i, Ok(result)));
            }
            Ok(Presence::NotDurable {
                evidence,
                retry_after,
            }) => {
                let result = ErasureResult::Absent {
                    erased,
                    probed: evidence,
                    residue_until: None,
                    recheck_after: Some(retry_after),
                };
                self.entries.push((i, Ok(result)));
            }
            Ok(Presence::Present) => {
                self.record_failure(
                    i,
                    TargetError::new(
                        FailureReason::StillThere,
                        "the data subject's data reappeared after it was erased",
                    ),
                );
            }
            Err(failure) => self.record_failure(i, failure),
        }
    }

    fn record_failure(&mut self, i: usize, failure: TargetError) {
        self.entries.push((i, Err(failure)));
    }

    /// Summarizes the call. Failures that concern only a request are ignored.
    fn outcome(&self) -> CallOutcome {
        let attempted = || {
            let results = self.entries.iter().map(|(_, response)| response);
            results.filter(|response| !response.as_ref().is_err_and(is_request_fault))
        };
        let last_failure = attempted()
            .filter_map(|response| response.as_ref().err())
            .next_back();
        match last_failure {
            Some(failure) if attempted().all(Result::is_err) => {
                CallOutcome::EachFailed(failure.clone())
            }
            None if attempted().next().is_none() => CallOutcome::Skipped,
            _ => CallOutcome::Succeeded,
        }
    }

    /// Returns a failure if all `subject_count` subjects failed for a reason that only the target
    /// can cause.
    fn target_wide_failure(&self, subject_count: usize) -> Option<TargetError> {
        let mut failures = self
            .entries
            .iter()
            .filter_map(|(_, response)| response.as_ref().err());
        let is_target_wide = |f: &&TargetError| failure_scope(f.reason) == FailureScope::Target;
        (failures.clone().filter(is_target_wide).count() == subject_count && subject_count > 0)
            .then(|| failures.next().cloned())
            .flatten()
    }
}

#[cfg(test)]
mod tests;
