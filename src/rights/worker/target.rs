//! Runs the erasure loop of one target: claims a batch of steps, executes it, and records the
//! results in the ledger.
//!
//! Each loop has its own connector, circuit breaker and batch size. Loops share only the ledger
//! connection pool, and hold a connection for one call at a time, so a hung target does not block
//! other targets. The next batch runs while the results of the previous one are being recorded.
//!
//! The loop executes only erasure requests. It reports a failure only as a [`FailureReason`] and
//! the connector's message, which contains no identifiers.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::Rng as _;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, debug, info, warn};

use super::backoff;
use super::batch_size::{self, BatchSize, Calls};
use super::breaker::{Breaker, Permit};
use super::clock::Moment;
use super::erase_and_check::{BatchOutcome, PersonStep, erase_and_check};
use super::find_culprit::TargetHealth;
use super::lease::{self, Lease};
use super::metrics::{Metrics, OfTarget};
use super::open_request::open_request;
use super::pace::Pace;
use super::polling::DueTimes;
use super::proof::erasures;
use super::renewal::{self, LEDGER_AGAIN};
use super::results::{self, EndedStep, claimed_at, conclude, finish, tell_pace};
use super::rules::{Signals, Watch, first_look, may_hurry};
use super::step_outcome::{ProbeResult, StepContext, database_time, decide_outcome};
use super::wakeups::Wakeups;
use crate::log_fields::batch_span;
use domicile_connectors::{Connector, TargetError, FailureReason};
use domicile_ledger::model::{Evidence, PrivacyRequestKind};
use domicile_ledger::sealing::Keyring;
use domicile_ledger::workflow_file::Target;
use domicile_ledger::{ClaimedStep, AttemptResult, Ledger};

/// Maximum number of batches whose results are being recorded concurrently. At this limit, the loop
/// waits.
const FINISHING: usize = 2;
/// Delay before polling for a released step. A release sends no notification, and takes effect only
/// once the ledger has recorded it.
const GIVEN_BACK: Duration = Duration::from_millis(100);
/// How often a failing target is reported to the ledger, which shows the failure with the target's
/// steps.
const TELL_EVERY: Duration = Duration::from_secs(10);
/// How long each report stays valid. This exceeds the longest delay between two attempts.
const TOLD_FOR: Duration = Duration::from_secs(45);

/// The erasure loop of one target.
pub struct TargetLoop {
    pub target: Target,
    pub region: Arc<str>,
    /// The name that identifies this worker in the ledger.
    pub worker: Arc<str>,
    pub ledger: Ledger,
    pub connector: Arc<dyn Connector>,
    /// Directory with the target's credentials, if it has any.
    pub credentials: PathBuf,
    /// The [digest](Target::rules_digest) of the target's rules, which is recorded with each
    /// result.
    pub rules: Arc<str>,
    /// Whether the workflow has a revision. Only then does the ledger track rule digests.
    pub revised: bool,
    /// Becomes true after the first rule check.
    pub looked: watch::Sender<bool>,
    pub keys: Keyring,
    pub metrics: Arc<Metrics>,
    pub wakeups: Wakeups,
    /// Whether the most recent claim of any loop reached the ledger.
    pub answers: Arc<AtomicBool>,
    pub stop: CancellationToken,
}

/// The state that the loop keeps between batches.
#[derive(Default)]
struct TargetState {
    breaker: Breaker,
    size: BatchSize,
    due_times: DueTimes,
    pace: Pace,
    /// The current target-wide failure, if any.
    trouble: Option<TargetError>,
    /// The failure that was last reported to the ledger, and when.
    reported: Option<(FailureReason, Moment)>,
    /// When a recovery last caused the failed steps to be rescheduled.
    hurried: Option<Moment>,
    signals: Arc<Signals>,
}

impl TargetLoop {
    /// Claims and executes batches until `stop` is canceled, and then waits for the pending results
    /// to be recorded.
    pub async fn run(mut self) {
        let residue = self.connector.residue();
        let residue = residue.map(|r| Duration::from_secs(u64::from(r.days) * 86_400));
        self.metrics.of(&self.target, &self.region).begin(residue);
        let mut state = TargetState::default();
        let signals = state.signals.clone();
        // Dropping the set aborts the checker.
        let mut watching = JoinSet::new();
        watching.spawn(self.rules_watch(signals.clone()).run().in_current_span());
        let mut finishing = JoinSet::new();
        first_look(self.looked.subscribe(), &self.stop).await;
        while !self.stop.is_cancelled() {
            let now = Moment::now();
            let permit = state.breaker.permit(now);
            let metrics = self.metrics.of(&self.target, &self.region);
            metrics.breaker(state.breaker.state());
            let most = match permit {
                Permit::Whole => state.size.get(),
                Permit::Probe => state.size.get().min(batch_size::PROBE),
                Permit::Wait(until) => {
                    tokio::select! {
                        () = self.sleep(until.since(now)) => {}
                        () = signals.mended.notified() => state.breaker.mended(Moment::now()),
                    }
                    continue;
                }
            };
            // Measure the lease from before the claim is sent, so that network latency shortens the
            // local lease instead of extending it.
            let sent = Moment::now();
            let claim = self.ledger.claim_erasures(
                &self.target.name,
                &self.region,
                &self.worker,
                most,
                lease::LENGTH,
            );
            let claim = claim.await;
            self.answers.store(claim.is_ok(), Ordering::Relaxed);
            match claim {
                Err(error) => {
                    metrics.ledger_error("claim");
                    debug!(%error, "failed to claim steps from the ledger");
                    self.sleep(between(LEDGER_AGAIN)).await;
                }
                Ok(claimed) => {
                    let count = u32::try_from(claimed.len()).unwrap_or(u32::MAX);
                    if count == 0 {
                        // The loop is idle, so reporting inline delays no step.
                        let spent = state.pace.take(Moment::now());
                        tell_pace(&self.ledger, &self.target.name, &self.region, spent).await;
                    } else {
                        metrics.claimed(claimed.len());
                        let span = batch_span(claimed.iter().map(|c| c.step.request));
                        let carrying_out = self.carry_out(&mut state, sent, claimed);
                        let results = carrying_out.instrument(span.clone()).await;
                        while finishing.len() >= FINISHING {
                            drop(finishing.join_next().await);
                        }
                        let (ledger, all) = (self.ledger.clone(), self.metrics.clone());
                        let (target, region) = (self.target.clone(), self.region.clone());
                        let spent = state.pace.take(Moment::now());
                        let telling = async move {
                            finish(&ledger, results, all.of(&target, &region)).await;
                            tell_pace(&ledger, &target.name, &region, spent).await;
                        };
                        finishing.spawn(telling.instrument(span));
                        self.report_trouble(&mut state).await;
                    }
                    // A partial batch means that the queue is drained.
                    if count < most {
                        self.await_work(&mut state, sent, count).await;
                    }
                }
            }
        }
        // Each task has its own timeout.
        while finishing.join_next().await.is_some() {}
        self.metrics.of(&self.target, &self.region).end();
    }

    /// Waits until there may be work, and then for the rest of the claim interval, so that steps
    /// that arrive close together share a batch. The previous claim was sent at `claim_sent_at` and
    /// returned `count` steps.
    async fn await_work(&mut self, state: &mut TargetState, claimed: Moment, count: u32) {
        let dice = rand::rng().random();
        let pause = state.due_times.pause(Moment::now(), dice);
        tokio::select! {
            () = self.stop.cancelled() => {}
            () = self.wakeups.next() => {}
            () = state.signals.mended.notified() => state.breaker.mended(Moment::now()),
            () = tokio::time::sleep(pause) => {}
        }
        let next = claimed.after(batch_size::between_claims(count));
        self.sleep(next.since(Moment::now())).await;
    }

    fn rules_watch(&self, signals: Arc<Signals>) -> Watch {
        Watch {
            target: self.target.clone(),
            rules: self.revised.then(|| self.rules.clone()),
            region: self.region.clone(),
            credentials: self.credentials.clone(),
            ledger: self.ledger.clone(),
            connector: self.connector.clone(),
            metrics: self.metrics.clone(),
            signals,
            looked: self.looked.clone(),
        }
    }

    async fn sleep(&self, pause: Duration) {
        tokio::select! {
            () = self.stop.cancelled() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }

    /// Executes one batch while renewing its lease, and returns the results to record.
    async fn carry_out(
        &self,
        state: &mut TargetState,
        sent: Moment,
        claimed: Vec<ClaimedStep>,
    ) -> results::Batch {
        let lease = Lease::new(sent);
        let metrics = self.metrics.of(&self.target, &self.region);
        let count = u32::try_from(claimed.len()).unwrap_or(u32::MAX);
        // Also renew the leases of steps that cannot be decrypted, because their results are
        // recorded with the rest of the batch.
        let held = renewal::leases(&claimed);
        let (mut steps, mut people, mut results) = (Vec::new(), Vec::new(), Vec::new());
        for mut step in claimed {
            let before = step.prior_evidence.take().unwrap_or_default();
            match open_request(&self.keys, &step, PrivacyRequestKind::Deletion) {
                Ok(identifiers) => {
                    people.push(PersonStep {
                        request: step.step.request,
                        identifiers,
                        settling: step.settling,
                        before,
                        failures: step.failures,
                    });
                    steps.push(step);
                }
                Err(failure) => {
                    metrics.error(failure.reason);
                    let seen = ProbeResult::Failed(failure);
                    let ended = self.conclude_step(state, sent, &step, before, Vec::new(), seen);
                    results.push(ended);
                }
            }
        }
        let began = Moment::now();
        let worked = state.breaker.works();
        let outcome = tokio::select! {
            outcome = erase_and_check(&*self.connector, &lease, &self.stop, &people, worked, metrics) => outcome,
            never = renewal::keep(&self.ledger, &lease, &held, metrics) => match never {},
            never = renewal::give_up_when_stopped(&lease, &self.stop) => match never {},
        };
        let before: Vec<Evidence> = people.into_iter().map(|p| p.before).collect();
        let took = Moment::now().since(began);
        if !steps.is_empty() {
            let calls = if outcome.any_failed {
                Calls::SomeFailed
            } else {
                Calls::AllAnswered
            };
            state.size = state.size.adapted(count, took, calls);
            if outcome.finding == Some(TargetHealth::Works) {
                state.pace.took(count, Moment::now().since(sent));
            }
            self.judge_target(state, &outcome, took, metrics);
        }
        let seen = outcome.unproven.into_iter().zip(outcome.seen);
        for ((step, before), (unproven, seen)) in steps.into_iter().zip(before).zip(seen) {
            let ended = self.conclude_step(state, sent, &step, before, unproven, seen);
            if matches!(ended.finished.result, AttemptResult::Done(..)) {
                state.pace.ended(step.submitted_at, claimed_at(&step));
            }
            results.push(ended);
        }
        results::Batch { results, sent }
    }

    /// Updates the circuit breaker and the metrics from a batch's outcome.
    fn judge_target(
        &self,
        state: &mut TargetState,
        outcome: &BatchOutcome,
        took: Duration,
        metrics: OfTarget<'_>,
    ) {
        if outcome.lost {
            metrics.lease_lost();
            metrics.task(took, "lost");
            warn!("aborted a batch because its lease expired");
        }
        match outcome.finding {
            None => return,
            Some(TargetHealth::Unknown) => metrics.task(took, "failed"),
            Some(TargetHealth::Works) => {
                metrics.task(took, "answered");
                if !state.breaker.closed() {
                    info!("the target has recovered");
                    state.works_again(Moment::now());
                }
                state.breaker.succeeded();
                state.trouble = None;
            }
            Some(TargetHealth::Fails) if outcome.lost && outcome.failure.is_none() => {}
            Some(TargetHealth::Fails) => {
                metrics.task(took, "failed");
                let why = outcome.failure.as_ref();
                let reason = why.map_or("unreachable", |f| f.reason.as_str());
                if state.breaker.closed() {
                    let detail = why.map_or("", |f| f.detail.as_str());
                    warn!(
                        reason,
                        detail, "the target is failing; its steps are paused until it recovers"
                    );
                    state.signals.check_rules.notify_one();
                }
                let unheard = || TargetError::new(FailureReason::Unreachable, "the target did not respond");
                state.trouble = Some(why.cloned().unwrap_or_else(unheard));
                let dice = rand::rng().random();
                state.breaker.failed(Moment::now(), outcome.fault(), dice);
            }
        }
        metrics.breaker(state.breaker.state());
    }

    /// Reports to the ledger that the target is failing or has recovered, so that users can see why
    /// its steps are waiting. A report that fails is repeated after the next batch, or the previous
    /// report expires.
    async fn report_trouble(&self, state: &mut TargetState) {
        let now = Moment::now();
        let current = match (&state.trouble, &state.reported) {
            (None, None) => true,
            (Some(trouble), Some((reason, at))) => {
                trouble.reason == *reason && now.since(*at) < TELL_EVERY
            }
            _ => false,
        };
        if current {
            return;
        }
        let trouble = state.trouble.clone();
        let words = trouble.as_ref().map(|t| (t.reason.as_str(), &*t.detail));
        let telling = self
            .ledger
            .report_target_health(&self.target.name, &self.region, words, TOLD_FOR);
        match telling.await {
            Ok(()) => state.reported = trouble.map(|t| (t.reason, now)),
            Err(error) => {
                let metrics = self.metrics.of(&self.target, &self.region);
                metrics.ledger_error("tell");
                debug!(%error, "failed to record the target's health in the ledger");
            }
        }
    }

    /// Builds the result of a step and schedules a poll for when the step is next due.
    /// `prior_evidence` comes from earlier attempts, and `unverified` holds the erasures of this
    /// attempt that no probe verified.
    fn conclude_step(
        &self,
        state: &mut TargetState,
        sent: Moment,
        step: &ClaimedStep,
        before: Evidence,
        unproven: Vec<Evidence>,
        seen: ProbeResult,
    ) -> EndedStep {
        // The claim time is derived from the lease expiry, so it is also by the ledger's clock.
        let now = database_time(claimed_at(step), Moment::now().since(sent));
        let facts = StepContext {
            settling: step.settling,
            settle: u64::try_from(self.target.settle_seconds)
                .ok()
                .filter(|seconds| *seconds > 0)
                .map(Duration::from_secs),
            residue: self.connector.residue(),
            now,
        };
        let news = !unproven.is_empty();
        let before = erasures(before, unproven);
        let erased = news.then(|| before.clone());
        let mut ended = conclude(step, now, decide_outcome(&facts, before, seen), erased);
        ended.finished.rules_digest = Some(self.rules.clone());
        match &ended.finished.result {
            AttemptResult::Settle { after, .. } | AttemptResult::Retry { after, .. } => {
                state.due_times.add(Moment::now().after(*after));
            }
            AttemptResult::Release => state.due_times.add(Moment::now().after(GIVEN_BACK)),
            AttemptResult::Done(..) => {}
        }
        ended
    }
}

impl TargetState {
    /// Handles the target's recovery: reschedules its failed steps, unless that was done too
    /// recently.
    fn works_again(&mut self, now: Moment) {
        let last = self.hurried.map(|at| now.since(at));
        let failed = self.trouble.as_ref().map(|trouble| trouble.reason);
        if failed.is_some_and(|reason| may_hurry(reason, last)) {
            self.hurried = Some(now);
            self.signals.hurry.notify_one();
        }
    }
}

fn between(range: (Duration, Duration)) -> Duration {
    backoff::pick(range, &mut rand::rng())
}
