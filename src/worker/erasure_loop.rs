//! Runs the erasure loop for one target: claims a batch of steps from the ledger database, executes
//! it, and records the results there. A step is the work for one privacy request at one target, a
//! system that holds personal data. A claim is a lease, which the loop renews while the batch runs.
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

use super::backoff::LEDGER_RETRY_DELAY;
use super::batch_size::{self, BatchSize, CallsOutcome};
use super::batch_stats::BatchStatsRecorder;
use super::bisection::TargetHealth;
use super::breaker::{BreakerPermit, CircuitBreaker};
use super::clock::BootInstant;
use super::decrypt::{decrypt_identifiers, decryption_failure};
use super::erase_and_verify::{BatchOutcome, ErasureStep, erase_and_verify};
use super::evidence::merge_erasures;
use super::guards::{GuardedConnector, HeldSubjects};
use super::lease::{self, LocalLease};
use super::load_monitor::LoadMonitor;
use super::metrics::{Metrics, TargetMetrics};
use super::polling::DueTimes;
use super::renewal;
use super::results::{
    self, StepReport, build_step_report, claimed_at, report_results, report_stats,
};
use super::rule_check::{CheckerSignals, RuleChecker, should_reschedule, wait_for_first_check};
use super::scan_gate::ScanGate;
use super::step_outcome::{ErasureResult, StepContext, decide_outcome, estimate_database_time};
use super::throttle::ExecutedBatch;
use super::wakeups::WakeupReceiver;
use domicile_connectors::guards::ErasureGuards;
use domicile_connectors::row_keys::is_key_name;
use domicile_connectors::{Connector, FailureReason, TargetError};
use domicile_ledger::encryption::Keyring;
use domicile_ledger::log_fields::batch_span;
use domicile_ledger::{AttemptResult, ClaimedStep, FinishedStep, Ledger};
use domicile_requests::evidence::Evidence;
use domicile_requests::model::{Identifiers, PrivacyRequestKind};
use domicile_requests::workflow_file::{Target, Workflow};

/// Maximum number of batches whose results are being recorded concurrently. At this limit, the loop
/// waits.
const MAX_PENDING_REPORTS: usize = 2;
/// Delay before polling for a released step. A release sends no notification, and takes effect only
/// once the ledger has recorded it.
const RELEASED_POLL_DELAY: Duration = Duration::from_millis(100);
/// How often a failing target is reported to the ledger, which shows the failure with the target's
/// steps.
const HEALTH_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How long each report stays valid. This exceeds the longest delay between two attempts.
const HEALTH_REPORT_TTL: Duration = Duration::from_secs(45);

/// The erasure loop of one target.
pub struct ErasureLoop {
    pub target: Target,
    pub workflow: watch::Receiver<Workflow>,
    pub region: Arc<str>,
    /// The name that identifies this worker in the ledger.
    pub worker: Arc<str>,
    pub ledger: Ledger,
    pub connector: Arc<dyn Connector>,
    /// Directory with the target's credentials, if it has any.
    pub credentials_dir: PathBuf,
    /// The [digest](Target::rules_digest) of the target's rules (the configured entries that select
    /// a data subject's data), which is recorded with each result.
    pub rules_digest: Arc<str>,
    /// Whether the workflow configuration has a revision number. The ledger tracks rule digests
    /// only if it has one. Operators of earlier releases set none.
    pub has_revision: bool,
    /// Becomes true after the `RuleChecker` has first checked the rules against the target.
    pub rules_checked: watch::Sender<bool>,
    pub signals: Arc<CheckerSignals>,
    pub keys: Keyring,
    pub metrics: Arc<Metrics>,
    pub wakeups: WakeupReceiver,
    pub load_monitor: Arc<LoadMonitor>,
    /// Whether the most recent claim of any loop reached the ledger.
    pub ledger_reachable: Arc<AtomicBool>,
    pub stop: CancellationToken,
}

/// The state that the loop keeps between batches.
#[derive(Default)]
struct TargetState {
    breaker: CircuitBreaker,
    batch_size: BatchSize,
    due_times: DueTimes,
    stats: BatchStatsRecorder,
    /// The current target-wide failure, if any.
    failure: Option<TargetError>,
    /// The failure that was last reported to the ledger, and when.
    reported: Option<(FailureReason, BootInstant)>,
    /// When a recovery last caused the failed steps to be rescheduled.
    rescheduled_at: Option<BootInstant>,
    signals: Arc<CheckerSignals>,
    holds: HeldSubjects,
    gate: ScanGate,
}

impl ErasureLoop {
    /// Claims and executes batches until `stop` is canceled, and then waits for the pending results
    /// to be recorded.
    pub async fn run(mut self) {
        let residue = self.connector.residue();
        let residue = residue.map(|r| Duration::from_secs(u64::from(r.days) * 86_400));
        self.metrics
            .for_target(&self.target, &self.region)
            .init(residue);
        let signals = self.signals.clone();
        let mut state = TargetState {
            signals: signals.clone(),
            ..TargetState::default()
        };
        // Dropping the set aborts the checker.
        let mut checker_task = JoinSet::new();
        checker_task.spawn(self.new_rule_checker().run().in_current_span());
        let mut report_tasks = JoinSet::new();
        wait_for_first_check(self.rules_checked.subscribe(), &self.stop).await;
        while !self.stop.is_cancelled() {
            let now = BootInstant::now();
            let permit = state.breaker.permit(now);
            let metrics = self.metrics.for_target(&self.target, &self.region);
            metrics.set_breaker_state(state.breaker.state());
            let limit = match permit {
                BreakerPermit::FullBatch => state.batch_size.get(),
                BreakerPermit::TrialBatch => {
                    state.batch_size.get().min(batch_size::HALF_OPEN_BATCH_SIZE)
                }
                BreakerPermit::Wait(until) => {
                    tokio::select! {
                        () = self.sleep(until.duration_since(now)) => {}
                        () = signals.maybe_fixed.notified() => state.breaker.retry_now(BootInstant::now()),
                    }
                    continue;
                }
            };
            state.gate.scanned = signals.scanned.borrow().clone();
            // Measure the lease from before the claim is sent, so that network latency shortens the
            // local lease instead of extending it.
            let claim_sent_at = BootInstant::now();
            let claim = self.ledger.claim_erasures_with(
                (&self.target.name, Some(&self.rules_digest)),
                &self.region,
                &self.worker,
                limit,
                lease::LEASE_DURATION,
            );
            let claim = claim.await;
            self.ledger_reachable
                .store(claim.is_ok(), Ordering::Relaxed);
            match claim {
                Err(error) => {
                    metrics.record_ledger_error("claim");
                    debug!(%error, "failed to claim steps from the ledger");
                    let delay = LEDGER_RETRY_DELAY.sample(&mut rand::rng());
                    self.sleep(delay).await;
                }
                Ok((claimed, holds)) => {
                    let count = u32::try_from(claimed.len()).unwrap_or(u32::MAX);
                    if count == 0 {
                        // The loop is idle, so reporting inline delays no step.
                        let stats = state.stats.take_if_due(BootInstant::now());
                        report_stats(&self.ledger, &self.target.name, &self.region, stats).await;
                    } else {
                        metrics.record_claim(claimed.len());
                        let batch = self.describe_batch(&claimed, claim_sent_at);
                        let span = batch_span(claimed.iter().map(|c| c.step.request));
                        let execution =
                            self.execute_batch(&mut state, claim_sent_at, claimed, holds);
                        let results = execution.instrument(span.clone()).await;
                        while report_tasks.len() >= MAX_PENDING_REPORTS {
                            drop(report_tasks.join_next().await);
                        }
                        let (ledger, worker_metrics) = (self.ledger.clone(), self.metrics.clone());
                        let (target, region) = (self.target.clone(), self.region.clone());
                        let stats = state.stats.take_if_due(BootInstant::now());
                        let report = async move {
                            report_results(
                                &ledger,
                                results,
                                worker_metrics.for_target(&target, &region),
                            )
                            .await;
                            report_stats(&ledger, &target.name, &region, stats).await;
                        };
                        report_tasks.spawn(report.instrument(span));
                        self.report_target_health(&mut state).await;
                        if state.gate.needs_scan() {
                            signals.rescan(&state.gate.scanned, &self.stop).await;
                        }
                        self.yield_to_foreground(batch, claim_sent_at).await;
                    }
                    // A partial batch means that the queue is drained.
                    if count < limit {
                        self.wait_for_work(&mut state, claim_sent_at, count).await;
                    }
                }
            }
        }
        // Each task has its own timeout.
        while report_tasks.join_next().await.is_some() {}
        self.metrics
            .for_target(&self.target, &self.region)
            .remove_gauges();
    }

    /// Returns the throttle's view of a batch that was just claimed.
    fn describe_batch(&self, claimed: &[ClaimedStep], claim_sent_at: BootInstant) -> ExecutedBatch {
        let claimed_at = claimed.first().map(claimed_at).unwrap_or_default();
        let deadline = claimed.iter().map(|step| step.deadline).min();
        let secs_left = deadline.map_or(0, |at| at.duration_since(claimed_at).as_secs())
            - i64::from(self.target.settle_seconds);
        let claim_duration = BootInstant::now().duration_since(claim_sent_at);
        ExecutedBatch {
            steps: u32::try_from(claimed.len()).unwrap_or(u32::MAX),
            claimed_at,
            claim_duration,
            elapsed: claim_duration,
            time_left: Duration::from_secs(u64::try_from(secs_left).unwrap_or(0)),
            jitter: rand::rng().random(),
        }
    }

    /// Pauses if the throttle requires it. The pause delays no claimed step. It is not part of the
    /// batch statistics, because the autoscaler must plan with the worker's full speed.
    async fn yield_to_foreground(&self, mut batch: ExecutedBatch, claim_sent_at: BootInstant) {
        batch.elapsed = BootInstant::now().duration_since(claim_sent_at);
        let pause = self.load_monitor.pause_after(&batch).await;
        if !pause.is_zero() {
            let metrics = self.metrics.for_target(&self.target, &self.region);
            metrics.record_throttling(pause);
            self.sleep(pause).await;
        }
    }

    /// Waits until there may be work, and then for the rest of the claim interval, so that steps
    /// that arrive close together share a batch. The previous claim was sent at `claim_sent_at` and
    /// returned `count` steps.
    async fn wait_for_work(
        &mut self,
        state: &mut TargetState,
        claim_sent_at: BootInstant,
        count: u32,
    ) {
        let jitter = rand::rng().random();
        let delay = state.due_times.next_delay(BootInstant::now(), jitter);
        tokio::select! {
            () = self.stop.cancelled() => {}
            () = self.wakeups.notified() => {}
            () = state.signals.maybe_fixed.notified() => state.breaker.retry_now(BootInstant::now()),
            () = tokio::time::sleep(delay) => {}
        }
        let next_claim_at = claim_sent_at.saturating_add(batch_size::claim_interval(count));
        self.sleep(next_claim_at.duration_since(BootInstant::now()))
            .await;
    }

    fn new_rule_checker(&self) -> RuleChecker {
        RuleChecker {
            workflow: self.workflow.clone(),
            target: self.target.clone(),
            rules_digest: self.has_revision.then(|| self.rules_digest.clone()),
            region: self.region.clone(),
            credentials_dir: self.credentials_dir.clone(),
            ledger: self.ledger.clone(),
            connector: self.connector.clone(),
            metrics: self.metrics.clone(),
            signals: self.signals.clone(),
            rules_checked: self.rules_checked.clone(),
        }
    }

    async fn sleep(&self, delay: Duration) {
        tokio::select! {
            () = self.stop.cancelled() => {}
            () = tokio::time::sleep(delay) => {}
        }
    }

    /// Executes one batch while renewing its lease, and returns the results to record.
    async fn execute_batch(
        &self,
        state: &mut TargetState,
        claim_sent_at: BootInstant,
        claimed: Vec<ClaimedStep>,
        holds_digest: Option<String>,
    ) -> results::BatchReport {
        let lease = LocalLease::new(claim_sent_at);
        let metrics = self.metrics.for_target(&self.target, &self.region);
        let count = u32::try_from(claimed.len()).unwrap_or(u32::MAX);
        // Also renew the leases of steps that cannot be decrypted, because their results are
        // recorded with the rest of the batch.
        let held_leases = renewal::step_leases(&claimed);
        let (mut steps, mut erasure_steps, mut results) = (Vec::new(), Vec::new(), Vec::new());
        for mut step in claimed {
            let mut prior_evidence = step.prior_evidence.take().unwrap_or_default();
            let row_keys = self.keys.detach_row_keys(&step, &mut prior_evidence);
            let identifiers = decrypt_identifiers(&self.keys, &step, PrivacyRequestKind::Deletion)
                .and_then(|mut identifiers| {
                    identifiers
                        .merge(&row_keys.map_err(|error| decryption_failure(&step, &error))?);
                    Ok(identifiers)
                });
            match identifiers {
                Ok(identifiers) => {
                    erasure_steps.push(ErasureStep {
                        request: step.step.request,
                        identifiers,
                        awaits_second_probe: step.settling,
                        prior_evidence,
                        failed_attempts: step.failures,
                    });
                    steps.push(step);
                }
                Err(failure) => {
                    metrics.record_step_failure(failure.reason);
                    let result = ErasureResult::Failed(failure);
                    let report = self.finish_step(
                        state,
                        claim_sent_at,
                        &step,
                        prior_evidence,
                        Vec::new(),
                        result,
                    );
                    results.push(report);
                }
            }
        }
        let started_at = BootInstant::now();
        let (mut outcome, row_keys) = tokio::select! {
            result = self.erase_guarded(state, &lease, &erasure_steps, holds_digest) => result,
            never = renewal::keep_renewing(&self.ledger, &lease, &held_leases, metrics) => match never {},
            never = renewal::abandon_on_shutdown(&lease, &self.stop) => match never {},
        };
        if state.gate.excuses_batch() {
            // Neither the target nor a step has failed.
            outcome.health = None;
            for result in outcome
                .results
                .iter_mut()
                .filter(|r| !matches!(r, ErasureResult::Absent { .. }))
            {
                *result = ErasureResult::NotAttempted;
            }
        }
        let prior_evidence = erasure_steps
            .into_iter()
            .map(|p| p.prior_evidence)
            .zip(row_keys);
        let elapsed = BootInstant::now().duration_since(started_at);
        if !steps.is_empty() {
            let calls = if outcome.any_failed {
                CallsOutcome::SomeFailed
            } else {
                CallsOutcome::AllSucceeded
            };
            state.batch_size = state.batch_size.adjust(count, elapsed, calls);
            if outcome.health == Some(TargetHealth::Healthy) {
                state
                    .stats
                    .record_batch(count, BootInstant::now().duration_since(claim_sent_at));
            }
            self.update_target_health(state, &outcome, elapsed, metrics);
        }
        let result = outcome.unverified.into_iter().zip(outcome.results);
        for ((step, (prior_evidence, row_keys)), (unverified, result)) in
            steps.into_iter().zip(prior_evidence).zip(result)
        {
            let mut report = self.finish_step(
                state,
                claim_sent_at,
                &step,
                prior_evidence,
                unverified,
                result,
            );
            self.attach_row_keys(&step, &row_keys, &mut report.finished);
            if matches!(report.finished.result, AttemptResult::Done(..)) {
                state
                    .stats
                    .record_completion(step.submitted_at, claimed_at(&step));
            }
            results.push(report);
        }
        results::BatchReport {
            results,
            claim_sent_at,
        }
    }

    /// Erases and verifies the steps. Also returns the keys of each step's rows, if it found new ones.
    async fn erase_guarded(
        &self,
        state: &mut TargetState,
        lease: &LocalLease,
        steps: &[ErasureStep],
        holds_digest: Option<String>,
    ) -> (BatchOutcome, Vec<Identifiers>) {
        let (workflow, name) = (self.workflow.borrow().clone(), &self.target.name);
        let ledger = (&self.ledger, &self.keys);
        let refresh = state.holds.refresh(ledger, &workflow, name, holds_digest);
        let refreshed = Box::pin(refresh).await;
        let ignores_schema = state.gate.ignores_schema();
        let guards = ErasureGuards {
            scanned: Some(&state.gate.scanned),
            ignores_schema,
            resolution: workflow.resolve.as_ref().filter(|r| r.target == *name),
            ..ErasureGuards::default()
        };
        let connector =
            GuardedConnector::new(&*self.connector, refreshed.map(|()| &state.holds), guards);
        let (was_healthy, metrics) = (
            state.breaker.is_known_healthy(),
            self.metrics.for_target(&self.target, &self.region),
        );
        let outcome =
            erase_and_verify(&connector, lease, &self.stop, steps, was_healthy, metrics).await;
        let row_keys = Vec::from_iter(steps.iter().map(|step| {
            let mut keys = connector.row_keys(&step.identifiers);
            if !keys.is_empty() {
                keys.merge(&step.identifiers.only(is_key_name));
            }
            keys
        }));
        let is_rolled_back = connector.has_target_changed();
        if ignores_schema && !is_rolled_back {
            warn!("a batch ran without a coverage scan of the current schema");
        }
        state.gate.record_batch(is_rolled_back);
        (outcome, row_keys)
    }

    fn attach_row_keys(&self, step: &ClaimedStep, keys: &Identifiers, finished: &mut FinishedStep) {
        let evidence = match &mut finished.result {
            AttemptResult::Done(_, evidence)
            | AttemptResult::Settle {
                erasure: evidence, ..
            } => Some(evidence),
            AttemptResult::Retry { .. } | AttemptResult::Release => {
                finished.unverified_evidence.as_mut()
            }
        };
        if let Some(evidence) = evidence.filter(|_| !keys.is_empty())
            && let Err(error) = self.keys.attach_row_keys(step, keys, evidence)
        {
            warn!(%error, "failed to record the keys of erased rows");
        }
    }

    /// Updates the circuit breaker and the metrics from a batch's outcome.
    fn update_target_health(
        &self,
        state: &mut TargetState,
        outcome: &BatchOutcome,
        elapsed: Duration,
        metrics: TargetMetrics<'_>,
    ) {
        if outcome.lease_lost {
            metrics.record_lease_loss();
            metrics.observe_batch(elapsed, "lost");
            warn!("aborted a batch because its lease expired");
        }
        match outcome.health {
            None => return,
            Some(TargetHealth::Unknown) => metrics.observe_batch(elapsed, "failed"),
            Some(TargetHealth::Healthy) => {
                metrics.observe_batch(elapsed, "answered");
                if !state.breaker.is_closed() {
                    info!("the target has recovered");
                    state.on_recovery(BootInstant::now());
                }
                state.breaker.record_success();
                state.failure = None;
            }
            Some(TargetHealth::Unhealthy) if outcome.lease_lost && outcome.failure.is_none() => {}
            Some(TargetHealth::Unhealthy) => {
                metrics.observe_batch(elapsed, "failed");
                let failure = outcome.failure.as_ref();
                let reason = failure.map_or("unreachable", |f| f.reason.as_str());
                if state.breaker.is_closed() {
                    let detail = failure.map_or("", |f| f.detail.as_str());
                    warn!(
                        reason,
                        detail, "the target is failing; its steps are paused until it recovers"
                    );
                    state.signals.check_rules.notify_one();
                }
                let no_response =
                    || TargetError::new(FailureReason::Unreachable, "the target did not respond");
                state.failure = Some(failure.cloned().unwrap_or_else(no_response));
                let jitter = rand::rng().random();
                state
                    .breaker
                    .record_failure(BootInstant::now(), outcome.breaker_fault(), jitter);
            }
        }
        metrics.set_breaker_state(state.breaker.state());
    }

    /// Reports to the ledger that the target is failing or has recovered, so that users can see why
    /// its steps are waiting. If the call fails, it is repeated after the next batch. Until then,
    /// the ledger shows the previous report, for at most `HEALTH_REPORT_TTL`.
    async fn report_target_health(&self, state: &mut TargetState) {
        let now = BootInstant::now();
        let is_current = match (&state.failure, &state.reported) {
            (None, None) => true,
            (Some(failure), Some((reason, at))) => {
                failure.reason == *reason && now.duration_since(*at) < HEALTH_REPORT_INTERVAL
            }
            _ => false,
        };
        if is_current {
            return;
        }
        let failure = state.failure.clone();
        let summary = failure.as_ref().map(|t| (t.reason.as_str(), &*t.detail));
        let call = self.ledger.report_target_health(
            &self.target.name,
            &self.region,
            summary,
            HEALTH_REPORT_TTL,
        );
        match call.await {
            Ok(()) => state.reported = failure.map(|t| (t.reason, now)),
            Err(error) => {
                let metrics = self.metrics.for_target(&self.target, &self.region);
                metrics.record_ledger_error("tell");
                debug!(%error, "failed to record the target's health in the ledger");
            }
        }
    }

    /// Builds the result of a step and schedules a poll for when the step is next due.
    /// `prior_evidence` comes from earlier attempts, and `unverified` holds the erasures of this
    /// attempt that no probe verified.
    fn finish_step(
        &self,
        state: &mut TargetState,
        claim_sent_at: BootInstant,
        step: &ClaimedStep,
        prior_evidence: Evidence,
        unverified: Vec<Evidence>,
        result: ErasureResult,
    ) -> StepReport {
        // The claim time is derived from the lease expiry, so it is also by the ledger's clock.
        let now = estimate_database_time(
            claimed_at(step),
            BootInstant::now().duration_since(claim_sent_at),
        );
        let context = StepContext {
            is_second_probe: step.settling,
            settle_time: u64::try_from(self.target.settle_seconds)
                .ok()
                .filter(|seconds| *seconds > 0)
                .map(Duration::from_secs),
            residue: self.connector.residue(),
            now,
        };
        let has_unverified = !unverified.is_empty();
        let prior_evidence = merge_erasures(prior_evidence, unverified);
        let unverified_evidence = has_unverified.then(|| prior_evidence.clone());
        let mut report = build_step_report(
            step,
            now,
            decide_outcome(&context, prior_evidence, result),
            unverified_evidence,
        );
        report.finished.rules_digest = Some(self.rules_digest.clone());
        match &report.finished.result {
            AttemptResult::Settle { after, .. } | AttemptResult::Retry { after, .. } => {
                state
                    .due_times
                    .add(BootInstant::now().saturating_add(*after));
            }
            AttemptResult::Release => state
                .due_times
                .add(BootInstant::now().saturating_add(RELEASED_POLL_DELAY)),
            AttemptResult::Done(..) => {}
        }
        report
    }
}

impl TargetState {
    /// Handles the target's recovery: reschedules its failed steps, unless that was done too
    /// recently.
    fn on_recovery(&mut self, now: BootInstant) {
        let since_last = self.rescheduled_at.map(|at| now.duration_since(at));
        let failure_reason = self.failure.as_ref().map(|failure| failure.reason);
        if failure_reason.is_some_and(|reason| should_reschedule(reason, since_last)) {
            self.rescheduled_at = Some(now);
            self.signals.retry_failed.notify_one();
        }
    }
}
