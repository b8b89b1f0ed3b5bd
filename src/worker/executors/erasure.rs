//! Executes batches of erasures under the legal holds and the scan gate, and tracks the target's
//! health. It reports a failure only as a [`FailureReason`] and the connector's message, which
//! contains no identifiers.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::Rng as _;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{Instrument as _, debug, info, warn};
use uuid::Uuid;

use crate::batch_size::CallsOutcome;
use crate::bisection::TargetHealth;
use crate::clock::BootInstant;
use crate::decrypt::{decrypt_identifiers, decryption_failure};
use crate::erase_and_verify::{BatchOutcome, ErasureStep, erase_and_verify};
use crate::evidence::merge_erasures;
use crate::guards::{GuardedConnector, HeldSubjects};
use crate::lease::LocalLease;
use crate::load_monitor::LoadMonitor;
use crate::results::{StepReport, build_step_report, claimed_at, report_results};
use crate::rule_check::{CheckerSignals, RuleChecker, should_reschedule, wait_for_first_check};
use crate::scan_gate::ScanGate;
use crate::slow_erasures::{
    ConnectorFactory, PAUSE_AFTER, SLOW_AFTER_TIMEOUTS, TimeoutCounts, abandon_on_new_hold,
    extended_limits,
};
use crate::step_loop::{self, Executor, LoopContext, LoopState};
use crate::step_outcome::{ErasureResult, StepContext, decide_outcome, estimate_database_time};
use crate::throttle::ExecutedBatch;
use domicile_connectors::accounts::ambiguity::AccountGuard;
use domicile_connectors::guards::ErasureGuards;
use domicile_connectors::row_keys::is_key_name;
use domicile_connectors::{Connector, ConnectorLimits, FailureReason, TargetError};
use domicile_ledger::{AttemptResult, ClaimedBatch, ClaimedStep, FinishedStep};
use domicile_requests::evidence::Evidence;
use domicile_requests::model::{Identifiers, PrivacyRequestKind};
use domicile_requests::workflow_file::{System, Workflow};

/// Delay before polling for a released step. A release sends no notification, and takes effect only
/// once the ledger has recorded it.
const RELEASED_POLL_DELAY: Duration = Duration::from_millis(100);
/// Added to the delay before the second probe. A request's other targets usually finish a moment after
/// a cache, which would make that probe too early and cost a third.
const SETTLE_MARGIN: Duration = Duration::from_millis(250);
/// How often a failing target is reported to the ledger, which shows the failure with the target's
/// steps.
const HEALTH_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How long each report stays valid. This exceeds the longest delay between two attempts.
const HEALTH_REPORT_TTL: Duration = Duration::from_secs(45);

pub struct ErasureExecutor {
    pub context: Arc<LoopContext>,
    pub workflow: watch::Receiver<Workflow>,
    pub connector: Arc<dyn Connector>,
    pub credentials_dir: PathBuf,
    pub signals: Arc<CheckerSignals>,
    pub load_monitor: Arc<LoadMonitor>,
    /// Whether the most recent claim of erasures, at any target, reached the ledger.
    pub ledger_reachable: Arc<AtomicBool>,
    pub target_state: TargetState,
    /// Creates the connector for a slow erasure. `None` in the executor that runs one.
    pub slow_connectors: Option<ConnectorFactory>,
}

/// The state that the executor keeps between batches.
#[derive(Default)]
pub struct TargetState {
    /// The current target-wide failure, if any.
    failure: Option<TargetError>,
    /// The failure that was last reported to the ledger, and when.
    reported: Option<(FailureReason, BootInstant)>,
    /// When a recovery last caused the failed steps to be rescheduled.
    rescheduled_at: Option<BootInstant>,
    holds: HeldSubjects,
    gate: ScanGate,
    timeouts: TimeoutCounts,
    /// The batch that awaits its follow-up, and when its claim was sent.
    last_batch: Option<(ExecutedBatch, BootInstant)>,
}

impl Executor for ErasureExecutor {
    const OVERLAPS_RECORDING: bool = true;

    fn prepare_claim(&mut self, state: &LoopState) {
        let metrics = self.context.metrics();
        metrics.set_breaker_state(state.breaker.state());
        self.target_state.gate.scanned = self.signals.scanned.borrow().clone();
    }

    fn rule_set(&self) -> Option<String> {
        self.signals.dependencies.borrow().rule_set()
    }

    fn observe_claim(&self, reached_ledger: bool) {
        self.ledger_reachable
            .store(reached_ledger, Ordering::Relaxed);
    }

    fn divert(
        &mut self,
        batch: &mut ClaimedBatch,
        claim_sent_at: BootInstant,
        tasks: &mut JoinSet<()>,
    ) {
        let timeouts = &self.target_state.timeouts;
        let slow = batch
            .steps
            .iter()
            .position(|step| timeouts.get(step.step.request) >= SLOW_AFTER_TIMEOUTS);
        let (Some(index), Some(new_connector), true) =
            (slow, &self.slow_connectors, tasks.is_empty())
        else {
            return;
        };
        let step = batch.steps.remove(index);
        let limits = extended_limits(step.failures.max(timeouts.get(step.step.request)));
        let executor = Self {
            context: self.context.clone(),
            workflow: self.workflow.clone(),
            connector: new_connector(limits).into(),
            credentials_dir: self.credentials_dir.clone(),
            signals: self.signals.clone(),
            load_monitor: self.load_monitor.clone(),
            ledger_reachable: self.ledger_reachable.clone(),
            target_state: TargetState {
                timeouts: timeouts.clone(),
                ..TargetState::default()
            },
            slow_connectors: None,
        };
        let batch = ClaimedBatch {
            steps: vec![step],
            holds_digest: batch.holds_digest.clone(),
        };
        tasks.spawn(
            executor
                .run_slow_erasure(batch, claim_sent_at)
                .in_current_span(),
        );
    }

    async fn execute(
        &mut self,
        state: &mut LoopState,
        batch: ClaimedBatch,
        lease: &LocalLease,
    ) -> Vec<StepReport> {
        let claim_sent_at = lease.claim_sent_at;
        let description = self.describe_batch(&batch.steps, claim_sent_at);
        let count = description.steps;
        self.target_state.last_batch = Some((description, claim_sent_at));
        let (mut steps, mut erasure_steps, mut results) = (Vec::new(), Vec::new(), Vec::new());
        for mut step in batch.steps {
            let mut prior_evidence = step.prior_evidence.take().unwrap_or_default();
            let row_keys = self
                .context
                .keys
                .detach_row_keys(&step, &mut prior_evidence);
            let identifiers =
                decrypt_identifiers(&self.context.keys, &step, PrivacyRequestKind::Deletion)
                    .and_then(|mut identifiers| {
                        identifiers
                            .merge(&row_keys.map_err(|error| decryption_failure(&step, &error))?);
                        Ok(identifiers)
                    });
            let timeouts = self.target_state.timeouts.get(step.step.request);
            let identifiers = match timeouts >= SLOW_AFTER_TIMEOUTS
                && self.slow_connectors.is_some()
            {
                true => Err(TargetError::new(
                    FailureReason::Timeout,
                    "the erasure needs a longer timeout, and waits for another such erasure to finish",
                )),
                false => identifiers,
            };
            match identifiers {
                Ok(identifiers) => {
                    let dependencies = self.signals.dependencies.borrow();
                    dependencies.record_late_rules(
                        &mut prior_evidence,
                        &identifiers,
                        step.settling,
                    );
                    erasure_steps.push(ErasureStep {
                        request: step.step.request,
                        identifiers,
                        awaits_second_probe: step.settling,
                        prior_evidence,
                        failed_attempts: step.failures,
                        timeouts,
                    });
                    steps.push(step);
                }
                Err(failure) => {
                    self.context.metrics().record_step_failure(failure.reason);
                    let result = match failure.reason {
                        FailureReason::Timeout => ErasureResult::TargetFailed(failure),
                        _ => ErasureResult::Failed(failure),
                    };
                    let report = self.finish_step(
                        state,
                        claim_sent_at,
                        &step,
                        &prior_evidence,
                        Vec::new(),
                        result,
                    );
                    results.push(report);
                }
            }
        }
        // Read before the probe, so that the probe follows what the ledger reports.
        let settle_delays = self.read_settle_delays(&steps).await;
        let started_at = BootInstant::now();
        let (mut outcome, row_keys) = self
            .erase_guarded(state, lease, &erasure_steps, batch.holds_digest)
            .await;
        if self.target_state.gate.excuses_batch() {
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
            if self.slow_connectors.is_some() {
                self.update_target_health(state, &outcome, elapsed);
            }
        }
        let result = outcome.unverified.into_iter().zip(outcome.results);
        for ((step, (prior_evidence, row_keys)), (unverified, mut result)) in
            steps.into_iter().zip(prior_evidence).zip(result)
        {
            self.count_timeout(&step, &result);
            if let ErasureResult::Absent { recheck_after, .. } = &mut result {
                let delay = settle_delays.get(&step.step.request).copied();
                *recheck_after = delay.max(*recheck_after);
            }
            let mut report = self.finish_step(
                state,
                claim_sent_at,
                &step,
                &prior_evidence,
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
        results
    }

    async fn follow_up(&mut self) {
        let Some((batch, claim_sent_at)) = self.target_state.last_batch.take() else {
            return;
        };
        self.report_target_health().await;
        let gate = &self.target_state.gate;
        if gate.needs_scan() {
            self.signals.rescan(&gate.scanned, &self.context.stop).await;
        }
        self.yield_to_foreground(batch, claim_sent_at).await;
    }

    async fn wait_for_fix(&self) {
        self.signals.maybe_fixed.notified().await;
    }
}

impl ErasureExecutor {
    /// Runs the target's rule checker and, after its first check, the step loop.
    pub async fn run(self, checker: RuleChecker) {
        let (context, rules_checked) = (self.context.clone(), checker.rules_checked.clone());
        let residue = self.connector.residue();
        let residue = residue.map(|r| Duration::from_secs(u64::from(r.days) * 86_400));
        context.metrics().init(residue);
        // Dropping the set aborts the checker.
        let mut checker_task = JoinSet::new();
        checker_task.spawn(checker.run().in_current_span());
        wait_for_first_check(rules_checked.subscribe(), &context.stop).await;
        step_loop::run(context.clone(), self).await;
        context.metrics().remove_gauges();
    }

    async fn run_slow_erasure(mut self, batch: ClaimedBatch, claim_sent_at: BootInstant) {
        let (context, mut state) = (self.context.clone(), LoopState::default());
        // The usual batches judge the target's health, so a failure here counts against the step.
        state.breaker.record_success();
        self.target_state.gate.scanned = self.signals.scanned.borrow().clone();
        let results = Box::pin(step_loop::execute(
            &context,
            &mut self,
            &mut state,
            batch,
            claim_sent_at,
        ))
        .await;
        let elapsed = BootInstant::now().duration_since(claim_sent_at);
        let is_erased = results.iter().all(|r| {
            matches!(
                r.finished.result,
                AttemptResult::Done(..) | AttemptResult::Settle { .. }
            )
        });
        report_results(&context.ledger, results, claim_sent_at, context.metrics()).await;
        if is_erased && elapsed < ConnectorLimits::default().response / 2 {
            // The target was slow, and not this data subject.
            self.target_state.timeouts.demote_all();
        } else if !is_erased && elapsed > PAUSE_AFTER {
            let _ = tokio::time::timeout(elapsed, context.stop.cancelled()).await;
        }
        let gate = &self.target_state.gate;
        if gate.needs_scan() {
            self.signals.rescan(&gate.scanned, &context.stop).await;
        }
    }

    fn count_timeout(&self, step: &ClaimedStep, result: &ErasureResult) {
        // Other systems keep what an interrupted erasure has done, so a retry makes progress.
        let is_sql = matches!(
            self.context.target.system,
            System::PostgreSql { .. } | System::MySql { .. }
        );
        match result {
            ErasureResult::Failed(error) | ErasureResult::TargetFailed(error)
                if is_sql && error.reason == FailureReason::Timeout && !error.maybe_applied =>
            {
                self.target_state.timeouts.increment(step.step.request);
            }
            ErasureResult::Absent { .. } => self.target_state.timeouts.remove(step.step.request),
            _ => {}
        }
    }

    /// Returns the throttle's view of a batch that was just claimed.
    fn describe_batch(&self, claimed: &[ClaimedStep], claim_sent_at: BootInstant) -> ExecutedBatch {
        let claimed_at = claimed.first().map(claimed_at).unwrap_or_default();
        let deadline = claimed.iter().map(|step| step.deadline).min();
        let secs_left = deadline.map_or(0, |at| at.duration_since(claimed_at).as_secs())
            - i64::from(self.context.target.settle_seconds);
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
            let metrics = self.context.metrics();
            metrics.record_throttling(pause);
            self.context.sleep(pause).await;
        }
    }

    /// Erases and verifies the steps. Also returns the keys of each step's rows, if it found new ones.
    async fn erase_guarded(
        &mut self,
        state: &LoopState,
        lease: &LocalLease,
        steps: &[ErasureStep],
        holds_digest: Option<String>,
    ) -> (BatchOutcome, Vec<Identifiers>) {
        let (workflow, name) = (self.workflow.borrow().clone(), &self.context.target.name);
        let ledger = (&self.context.ledger, &self.context.keys);
        let refresh = self
            .target_state
            .holds
            .refresh(ledger, &workflow, name, holds_digest);
        let refreshed = Box::pin(refresh).await;
        let accepted = workflow.accepted_omissions_of(name);
        let guards = ErasureGuards {
            accepted_omissions: &accepted,
            scanned: Some(&self.target_state.gate.scanned),
            resolution: workflow.resolve.as_ref().filter(|r| r.target == *name),
            ..ErasureGuards::default()
        };
        let account_rules = self.signals.accounts.borrow().clone();
        let accounts = AccountGuard {
            rules: &account_rules,
            workflow: &workflow,
            target: name,
        };
        let connector = GuardedConnector::new(
            &*self.connector,
            &self.credentials_dir,
            refreshed.map(|()| &self.target_state.holds),
            accounts,
            guards,
        );
        let (was_healthy, metrics) = (state.breaker.is_known_healthy(), self.context.metrics());
        let erasure = erase_and_verify(
            &connector,
            lease,
            &self.context.stop,
            steps,
            was_healthy,
            metrics,
        );
        let holds = Box::pin(abandon_on_new_hold(
            &self.context,
            &self.workflow,
            &self.target_state.holds.subjects,
            lease,
        ));
        let outcome = tokio::select! {
            outcome = erasure => outcome,
            never = holds, if self.slow_connectors.is_none() => match never {},
        };
        let row_keys = Vec::from_iter(steps.iter().map(|step| {
            let mut keys = connector.row_keys(&step.identifiers);
            if !keys.is_empty() {
                keys.merge(&step.identifiers.only(is_key_name));
            }
            keys
        }));
        let is_rolled_back = connector.has_target_changed();
        self.target_state.gate.record_batch(is_rolled_back);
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
            && let Err(error) = self.context.keys.attach_row_keys(step, keys, evidence)
        {
            warn!(%error, "failed to record the keys of erased rows");
        }
    }

    /// Updates the circuit breaker and the metrics from a batch's outcome.
    fn update_target_health(
        &mut self,
        state: &mut LoopState,
        outcome: &BatchOutcome,
        elapsed: Duration,
    ) {
        let metrics = self.context.metrics();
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
                    self.target_state
                        .on_recovery(BootInstant::now(), &self.signals);
                }
                state.breaker.record_success();
                self.target_state.failure = None;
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
                    self.signals.check_rules.notify_one();
                }
                let no_response =
                    || TargetError::new(FailureReason::Unreachable, "the target did not respond");
                self.target_state.failure = Some(failure.cloned().unwrap_or_else(no_response));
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
    async fn report_target_health(&mut self) {
        let now = BootInstant::now();
        let is_current = match (&self.target_state.failure, &self.target_state.reported) {
            (None, None) => true,
            (Some(failure), Some((reason, at))) => {
                failure.reason == *reason && now.duration_since(*at) < HEALTH_REPORT_INTERVAL
            }
            _ => false,
        };
        if is_current {
            return;
        }
        let failure = self.target_state.failure.clone();
        let summary = failure.as_ref().map(|t| (t.reason.as_str(), &*t.detail));
        let call = self.context.ledger.report_target_health(
            &self.context.target.name,
            &self.context.region,
            summary,
            HEALTH_REPORT_TTL,
        );
        match call.await {
            Ok(()) => self.target_state.reported = failure.map(|t| (t.reason, now)),
            Err(error) => {
                let metrics = self.context.metrics();
                metrics.record_ledger_error("tell");
                debug!(%error, "failed to record the target's health in the ledger");
            }
        }
    }

    fn settle_time(&self) -> Option<Duration> {
        let seconds = u64::try_from(self.context.target.settle_seconds).ok()?;
        (seconds > 0).then(|| Duration::from_secs(seconds))
    }

    /// Returns the requests whose second probe comes too early to complete the step, each with the delay
    /// until the next one.
    async fn read_settle_delays(&self, steps: &[ClaimedStep]) -> BTreeMap<Uuid, Duration> {
        let settling = steps.iter().filter(|step| step.settling);
        let requests: Vec<Uuid> = settling.map(|step| step.step.request).collect();
        let Some(settle_time) = self.settle_time().filter(|_| !requests.is_empty()) else {
            return BTreeMap::new();
        };
        let (ledger, target) = (&self.context.ledger, &self.context.target.name);
        match ledger.settle_delays(&requests, target, settle_time).await {
            Ok(delays) => delays.into_iter().collect(),
            Err(error) => {
                warn!(%error, "failed to read the progress at the other targets");
                requests.into_iter().map(|id| (id, settle_time)).collect()
            }
        }
    }

    /// Builds the result of a step and schedules a poll for when the step is next due.
    /// `prior_evidence` comes from earlier attempts, and `unverified` holds the erasures of this
    /// attempt that no probe verified.
    fn finish_step(
        &self,
        state: &mut LoopState,
        claim_sent_at: BootInstant,
        step: &ClaimedStep,
        prior_evidence: &Evidence,
        mut unverified: Vec<Evidence>,
        mut result: ErasureResult,
    ) -> StepReport {
        let verified = match &mut result {
            ErasureResult::Absent { erased, .. } => erased.as_mut(),
            _ => None,
        };
        for erased in unverified.iter_mut().chain(verified) {
            self.signals.dependencies.borrow().record_rules(erased);
        }
        // The claim time is derived from the lease expiry, so it is also by the ledger's clock.
        let now = estimate_database_time(
            claimed_at(step),
            BootInstant::now().duration_since(claim_sent_at),
        );
        let context = StepContext {
            is_second_probe: step.settling,
            settle_time: self.settle_time().map(|time| time + SETTLE_MARGIN),
            residue: self.connector.residue(),
            now,
        };
        let has_unverified = !unverified.is_empty();
        let prior_evidence = merge_erasures(prior_evidence, unverified);
        let unverified_evidence = has_unverified.then(|| prior_evidence.clone());
        let mut report = build_step_report(
            step,
            now,
            decide_outcome(&context, &prior_evidence, result),
            unverified_evidence,
        );
        report.finished.rules_digest = Some(self.context.rules_digest.clone());
        match &report.finished.result {
            AttemptResult::Settle { after, .. } => state
                .due_times
                .add_coalesced(BootInstant::now().saturating_add(*after)),
            AttemptResult::Retry { after, .. } => {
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
    fn on_recovery(&mut self, now: BootInstant, signals: &CheckerSignals) {
        let since_last = self.rescheduled_at.map(|at| now.duration_since(at));
        let failure_reason = self.failure.as_ref().map(|failure| failure.reason);
        if failure_reason.is_some_and(|reason| should_reschedule(reason, since_last)) {
            self.rescheduled_at = Some(now);
            signals.retry_failed.notify_one();
        }
    }
}
