//! Executes a batch of erasure steps against a connector: erases each subject's data, and verifies
//! the erasure with a probe.
//!
//! No call starts after the lease has expired, and no further part of the batch starts after
//! shutdown has begun. A missing result is never treated as success. This module does not access
//! the ledger.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};
use uuid::Uuid;

use super::breaker::BreakerFault;
use super::find_culprit::{CulpritSearch, Fate, Scope, TargetHealth};
use super::lease::{Lease, LeaseEnded, while_held};
use super::metrics::OfTarget;
use super::proof::{last_erasure, unanswered};
use super::step_outcome::{ProbeResult, scope};
use crate::log_fields::Requests;
use domicile_connectors::{SubjectResults, Connector, TargetError, Presence, FailureReason, Subject};
use domicile_ledger::model::{Evidence, Identifiers};

/// A backstop for connectors that fail to enforce their own timeouts. When it expires, the target
/// counts as unreachable.
const CALL: Duration = Duration::from_secs(600);

/// The erasure step of one data subject.
#[derive(Clone, Debug)]
pub struct PersonStep {
    pub request: Uuid,
    pub identifiers: Identifiers,
    /// The step awaits its second verification. It is probed first, and erased again only if the
    /// data has reappeared.
    pub settling: bool,
    /// The evidence that earlier attempts recorded.
    pub before: Evidence,
    /// The number of earlier failed attempts.
    pub failures: u32,
}

/// The result of executing a batch.
#[derive(Debug)]
pub struct BatchOutcome {
    /// One result per step, in input order.
    pub seen: Vec<ProbeResult>,
    /// For each step, the evidence of erasures that were not verified or after which the data
    /// reappeared. An erasure whose response was lost is represented by a placeholder.
    pub unproven: Vec<Vec<Evidence>>,
    /// What the batch shows about the target, or `None` if it stopped before any call completed.
    pub finding: Option<TargetHealth>,
    /// The most recent failure of a whole call.
    pub failure: Option<TargetError>,
    /// Whether any call failed as a whole.
    pub any_failed: bool,
    /// Whether the lease expired during the batch.
    pub lost: bool,
}

impl BatchOutcome {
    /// Classifies the failure for the circuit breaker.
    #[must_use]
    pub fn fault(&self) -> BreakerFault {
        match &self.failure {
            Some(failure) if failure.reason == FailureReason::Credentials => BreakerFault::Credentials,
            _ => BreakerFault::Other,
        }
    }
}

/// Erases and verifies a batch. `was_healthy` is whether the target worked when it was last tried.
pub async fn erase_and_check(
    connector: &dyn Connector,
    lease: &Lease,
    stop: &CancellationToken,
    people: &[PersonStep],
    worked: bool,
    metrics: OfTarget<'_>,
) -> BatchOutcome {
    // Steps that have failed before run last, in a separate call.
    let (mut order, suspects): (Vec<usize>, Vec<usize>) = people
        .iter()
        .enumerate()
        .map(|(i, _)| i)
        .partition(|i| people.get(*i).is_some_and(|p| p.failures == 0));
    let clean = order.len();
    order.extend(suspects);

    let mut batch = Batch {
        connector,
        lease,
        people,
        metrics,
        seen: vec![None; people.len()],
        failures: vec![None; people.len()],
        unproven: vec![Vec::new(); people.len()],
        erased: Vec::new(),
    };
    let mut search = CulpritSearch::new(order.len(), clean);
    let (mut failure, mut lost, mut tried) = (None, false, false);
    while !stop.is_cancelled()
        && let Some(part) = search.next_part()
    {
        let indices = order.get(part.clone()).unwrap_or_default();
        match batch.call(indices).await {
            Err(LeaseEnded) => {
                lost = true;
                break;
            }
            Ok(Ok(Call::Answered)) => search.answered(part),
            Ok(Ok(Call::ForNobody)) => search.skipped(part),
            Ok(Ok(Call::EachFailed(why))) => {
                search.failed_each(part);
                failure = Some(why);
            }
            Ok(Err(why)) => {
                debug!(request = %batch.requests(indices), %why, "call to the target failed");
                for i in indices {
                    batch.blame(*i, why.clone());
                }
                search.failed(part, scope(why.reason));
                failure = Some(why);
            }
        }
        tried = true;
    }

    let any_failed = search.any_failed();
    let failures: Vec<u32> = order
        .iter()
        .map(|i| people.get(*i).map_or(0, |p| p.failures))
        .collect();
    let (fates, finding) = search.conclude(worked, &failures);
    for (i, fate) in order.iter().zip(fates) {
        batch.judge(*i, fate);
    }
    BatchOutcome {
        seen: batch
            .seen
            .into_iter()
            .map(|seen| seen.unwrap_or(ProbeResult::Untouched))
            .collect(),
        unproven: batch.unproven,
        finding: tried.then_some(finding),
        failure,
        any_failed,
        lost,
    }
}

/// The per-step state of a batch in progress.
struct Batch<'a> {
    connector: &'a dyn Connector,
    lease: &'a Lease,
    people: &'a [PersonStep],
    metrics: OfTarget<'a>,
    seen: Vec<Option<ProbeResult>>,
    /// For each step, the error of the last failed call that included it.
    failures: Vec<Option<TargetError>>,
    unproven: Vec<Vec<Evidence>>,
    /// The erasure evidence of the current call. If the call fails, this is the only record that
    /// the subject had data.
    erased: Vec<(usize, Evidence)>,
}

impl<'a> Batch<'a> {
    /// Executes one part of the batch. The outer error means that the lease expired, and the inner
    /// error that the call failed as a whole.
    async fn call(&mut self, indices: &[usize]) -> Result<Result<Call, TargetError>, LeaseEnded> {
        let called = self.call_each(indices).await;
        let erased = std::mem::take(&mut self.erased);
        if !matches!(called, Ok(Ok(_))) {
            for (i, erased) in erased {
                self.keep(i, erased);
            }
        }
        called
    }

    /// Probes the settling steps. Then erases the other steps and those whose data reappeared, and
    /// probes them.
    async fn call_each(&mut self, indices: &[usize]) -> Result<Result<Call, TargetError>, LeaseEnded> {
        let settling = |i: &usize| self.people.get(*i).is_some_and(|p| p.settling);
        let (second, mut rest): (Vec<usize>, Vec<usize>) =
            indices.iter().partition(|i| settling(i));
        let mut answers = Answers::default();
        if !second.is_empty() {
            let before: Vec<Evidence> = second
                .iter()
                .map(|i| {
                    self.people
                        .get(*i)
                        .map_or_else(Evidence::default, |p| last_erasure(&p.before))
                })
                .collect();
            match self.probe(&second, &before).await? {
                Err(failure) if proves_nothing(&failure) => rest.extend(second),
                Err(failure) => return Ok(Err(failure)),
                Ok(answer) => {
                    for (i, presence) in second.into_iter().zip(answer) {
                        match presence {
                            Err(failure) if proves_nothing(&failure) => rest.push(i),
                            Ok(Presence::Present) => {
                                self.metrics.resurrected();
                                rest.push(i);
                            }
                            other => answers.take(i, None, other),
                        }
                    }
                }
            }
        }
        // Data that is still present after the erasure is erased once more immediately, because a
        // concurrent writer may have recreated it.
        for last in [false, true] {
            if rest.is_empty() {
                break;
            }
            let erased = match self.erase(&rest).await? {
                Err(failure) => return Ok(Err(failure)),
                Ok(answer) => answer,
            };
            let (mut gone, mut evidence) = (Vec::new(), Vec::new());
            for (i, erased) in rest.drain(..).zip(erased) {
                match erased {
                    Ok(erased) => {
                        self.erased.push((i, erased.clone()));
                        gone.push(i);
                        evidence.push(erased);
                    }
                    Err(failure) => answers.fail(i, failure),
                }
            }
            if gone.is_empty() {
                break;
            }
            let presences = match self.probe(&gone, &evidence).await? {
                Err(failure) => {
                    for (i, erased) in gone.iter().zip(evidence) {
                        self.keep(*i, erased);
                    }
                    if !last && proves_nothing(&failure) {
                        rest = gone;
                        continue;
                    }
                    return Ok(Err(failure));
                }
                Ok(answer) => answer,
            };
            for ((i, erased), presence) in gone.into_iter().zip(evidence).zip(presences) {
                match presence {
                    Err(failure) => {
                        self.keep(i, erased);
                        if !last && proves_nothing(&failure) {
                            rest.push(i);
                        } else {
                            answers.fail(i, failure);
                        }
                    }
                    Ok(Presence::Present) => {
                        self.keep(i, erased);
                        self.metrics.resurrected();
                        if last {
                            let words = "the data subject's data is still present after two erasures; check whether an application is \
                                 writing it back";
                            answers.fail(i, TargetError::new(FailureReason::StillThere, words));
                        } else {
                            rest.push(i);
                        }
                    }
                    absent => answers.take(i, Some(erased), absent),
                }
            }
        }
        if let Some(failure) = answers.away(indices.len()) {
            return Ok(Err(failure));
        }
        let call = answers.call();
        let undecided = matches!(call, Call::EachFailed(_));
        for (i, answer) in answers.all {
            let seen = match answer {
                Ok(seen) => seen,
                // Whether the subject or the target is at fault is known only at the end of the
                // batch.
                Err(failure) if undecided && !of_person(&failure) => {
                    self.blame(i, failure);
                    continue;
                }
                Err(failure) => {
                    self.metrics.error(failure.reason);
                    if scope(failure.reason) == Scope::Target {
                        // Other subjects in the same call did not fail this way, so the connection
                        // probably broke partway through.
                        ProbeResult::Tried(failure)
                    } else {
                        self.step_failed(i, failure)
                    }
                }
            };
            if let Some(place) = self.seen.get_mut(i) {
                *place = Some(seen);
            }
        }
        Ok(Ok(call))
    }

    fn requests(&self, indices: &[usize]) -> Requests<impl Iterator<Item = Uuid> + Clone> {
        let people = indices.iter().filter_map(|i| self.people.get(*i));
        Requests(people.map(|person| person.request))
    }

    /// Logs a failure that is attributed to the step rather than to the target.
    fn step_failed(&self, i: usize, why: TargetError) -> ProbeResult {
        let request = self.requests(&[i]).to_string();
        warn!(request, reason = why.reason.as_str(), detail = %why.detail, "step failed");
        ProbeResult::Failed(why)
    }

    fn subjects(&self, indices: &[usize]) -> Vec<Subject<'a>> {
        indices
            .iter()
            .filter_map(|i| self.people.get(*i))
            .map(|person| Subject {
                identifiers: &person.identifiers,
            })
            .collect()
    }

    async fn erase(
        &mut self,
        indices: &[usize],
    ) -> Result<Result<SubjectResults<Evidence>, TargetError>, LeaseEnded> {
        let subjects = self.subjects(indices);
        let mut begun = false;
        let call = async {
            begun = true;
            tokio::time::timeout(CALL, self.connector.erase(&subjects)).await
        };
        let answer = while_held(self.lease, call).await;
        let answer = answer.map(|answer| whole(answer, indices.len()));
        // Record erasures whose response was lost. The next attempt may find nothing, and must not
        // report that there never was any data.
        for (nth, i) in indices.iter().enumerate() {
            let lost = match &answer {
                Err(LeaseEnded) => begun,
                Ok(Err(failure)) => failure.maybe_applied,
                Ok(Ok(each)) => {
                    let failure = each.get(nth).and_then(|one| one.as_ref().err());
                    failure.is_some_and(|failure| failure.maybe_applied)
                }
            };
            if lost {
                self.keep(*i, unanswered());
            }
        }
        answer
    }

    async fn probe(
        &self,
        indices: &[usize],
        erased: &[Evidence],
    ) -> Result<Result<SubjectResults<Presence>, TargetError>, LeaseEnded> {
        let subjects = self.subjects(indices);
        let call = tokio::time::timeout(CALL, self.connector.probe(&subjects, erased));
        let answer = whole(while_held(self.lease, call).await?, indices.len());
        match &answer {
            Err(_) => self.metrics.probe_failed(),
            Ok(answer) => {
                for _ in answer.iter().filter(|one| one.is_err()) {
                    self.metrics.probe_failed();
                }
            }
        }
        Ok(answer)
    }

    /// Saves the evidence of an unverified erasure. The next erasure will find nothing, and would
    /// otherwise report that there never was any data.
    fn keep(&mut self, i: usize, erased: Evidence) {
        self.erased.retain(|(of, kept)| *of != i || *kept != erased);
        if let Some(all) = self.unproven.get_mut(i) {
            all.push(erased);
        }
    }

    fn blame(&mut self, i: usize, failure: TargetError) {
        if let Some(place) = self.failures.get_mut(i) {
            *place = Some(failure);
        }
    }

    /// Sets the result of step `i` from the bisection's verdict, unless the step already has a
    /// result.
    fn judge(&mut self, i: usize, fate: Fate) {
        if self.seen.get(i).is_some_and(Option::is_some) {
            return;
        }
        let failure = self.failures.get_mut(i).and_then(Option::take);
        if let Some(failure) = &failure {
            self.metrics.error(failure.reason);
        }
        let unheard = |reason| TargetError::new(reason, "the target did not respond");
        let seen = match fate {
            Fate::Answered => return,
            Fate::Untouched => ProbeResult::Untouched,
            Fate::Tried => {
                ProbeResult::Tried(failure.unwrap_or_else(|| unheard(FailureReason::Unreachable)))
            }
            Fate::Guilty => {
                self.step_failed(i, failure.unwrap_or_else(|| unheard(FailureReason::Protocol)))
            }
        };
        if let Some(place) = self.seen.get_mut(i) {
            *place = Some(seen);
        }
    }
}

/// Converts a timeout, or a response without exactly one result per subject, to a failure of the
/// whole call.
fn whole<T>(
    answer: Result<Result<SubjectResults<T>, TargetError>, tokio::time::error::Elapsed>,
    people: usize,
) -> Result<SubjectResults<T>, TargetError> {
    let Ok(answer) = answer else {
        let words = format!(
            "timed out after {}s waiting for the target to respond",
            CALL.as_secs()
        );
        return Err(TargetError::new(FailureReason::Unreachable, words).mark_maybe_applied());
    };
    let answer = answer?;
    if answer.len() == people {
        Ok(answer)
    } else {
        let words = format!(
            "the connector returned {} results for {people} data subjects",
            answer.len()
        );
        Err(TargetError::new(FailureReason::Protocol, words).mark_maybe_applied())
    }
}

/// The outcome of a call that returned per-subject results.
enum Call {
    /// At least one subject succeeded.
    Answered,
    /// Every subject failed individually.
    EachFailed(TargetError),
    /// No subject reached the target.
    ForNobody,
}

/// Returns whether the erasure must be repeated before a probe can verify it. The probe reached a
/// different server process than the erasure did, and that process may have started from older
/// data. Retrying only the probe would block the step forever.
fn proves_nothing(failure: &TargetError) -> bool {
    failure.reason == FailureReason::Protocol
}

/// Returns whether the request itself causes the failure, regardless of the target's health.
fn of_person(failure: &TargetError) -> bool {
    failure.reason == FailureReason::Identifier
}

/// The per-subject results of one call, with each subject's index in the batch.
#[derive(Default)]
struct Answers {
    all: Vec<(usize, Result<ProbeResult, TargetError>)>,
}

impl Answers {
    fn take(&mut self, i: usize, erased: Option<Evidence>, presence: Result<Presence, TargetError>) {
        match presence {
            Ok(Presence::Absent { evidence, residue_until: bounded }) => {
                let seen = ProbeResult::Gone {
                    erased,
                    probed: evidence,
                    bounded,
                    again: None,
                };
                self.all.push((i, Ok(seen)));
            }
            Ok(Presence::NotDurable { evidence, retry_after: again }) => {
                let seen = ProbeResult::Gone {
                    erased,
                    probed: evidence,
                    bounded: None,
                    again: Some(again),
                };
                self.all.push((i, Ok(seen)));
            }
            Ok(Presence::Present) => {
                self.fail(
                    i,
                    TargetError::new(
                        FailureReason::StillThere,
                        "the data subject's data reappeared after it was erased",
                    ),
                );
            }
            Err(failure) => self.fail(i, failure),
        }
    }

    fn fail(&mut self, i: usize, failure: TargetError) {
        self.all.push((i, Err(failure)));
    }

    /// Summarizes the call. Invalid requests are ignored, because they never reached the target.
    fn call(&self) -> Call {
        let asked = || {
            let all = self.all.iter().map(|(_, answer)| answer);
            all.filter(|answer| !answer.as_ref().is_err_and(of_person))
        };
        let last = asked()
            .filter_map(|answer| answer.as_ref().err())
            .next_back();
        match last {
            Some(failure) if asked().all(Result::is_err) => Call::EachFailed(failure.clone()),
            None if asked().next().is_none() => Call::ForNobody,
            _ => Call::Answered,
        }
    }

    /// Returns a failure if all `subject_count` subjects failed for a reason that only the target
    /// can cause.
    fn away(&self, people: usize) -> Option<TargetError> {
        let mut failures = self
            .all
            .iter()
            .filter_map(|(_, answer)| answer.as_ref().err());
        let targets = |f: &&TargetError| scope(f.reason) == Scope::Target;
        (failures.clone().filter(targets).count() == people && people > 0)
            .then(|| failures.next().cloned())
            .flatten()
    }
}

#[cfg(test)]
mod tests;
