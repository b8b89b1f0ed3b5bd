//! Autoscales the workers of each `RightsWorkflow`, so that its open privacy requests meet their
//! legal deadlines.
//!
//! - [`ledger_client`]: reads the backlog and receives notifications of new requests
//! - [`domicile_rules::scaling`]: computes the desired worker counts, without I/O
//! - [`share`]: divides the backlog among Kubernetes clusters
//! - [`pools`]: observes the worker Deployments
//! - [`blockers`]: finds what keeps requests from making progress
//! - [`rule_checks`]: starts workers to check the rules
//! - [`scale`]: protects busy workers and writes the replica count
//! - [`state`]: caches the latest decisions for conditions, status and metrics
//! - [`reasons`]: explains a decision
//!
//! Each workflow has its own scaling loop, separate from reconciliation: a reconciliation makes a
//! dozen list requests, whereas the replica count must be written within a second of a burst.
//!
//! The loop never scales down because the ledger is unreachable, and does not override a replica
//! count that another field manager has set.

pub mod blockers;
pub mod ledger_client;
pub mod pools;
pub mod reasons;
pub mod rule_checks;
pub mod scale;
pub mod share;
pub mod state;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::apps::v1::Deployment;
use kube::ResourceExt;
use kube::runtime::reflector::{ObjectRef, Store};
use tokio::task::AbortHandle;

use self::blockers::{BlockerInput, BlockerTracker, Blockers};
use self::ledger_client::LedgerClient;
use self::pools::ObservedPool;
use self::rule_checks::RuleCheckSchedule;
use self::scale::ScaleOutcome;
use self::state::{PoolScalingState, WorkflowScalingState};
use crate::common::metadata::is_paused;
use crate::common::references::ReferenceCaches;
use crate::common::work_queue::{Priority, WorkQueue, object_key};
use crate::workflow::clusters::connected_view;
use crate::workflow::controller_state::WorkflowControllerState;
use crate::workflow::ledger_summary::LedgerState;
use domicile_api::rights_workflow::Scaling;
use domicile_api::{RightsWorkflow, conditions, labels, names};
use domicile_ledger::demand::STATEMENT_TIMED_OUT;
use domicile_rules::scaling::{
    Autoscaler, BacklogError, BacklogSample, DesiredWorkers, ScalingDecision, ScalingDriver,
    ScalingReason, ScalingSettings, StartupTimeEstimator, TargetQueue,
};
use domicile_shared::backoff::Backoff;

/// How often the supervisor checks for created and deleted workflows.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The time between the starts of two loops, so that not all of them connect and poll at once.
const START_SPACING: Duration = Duration::from_millis(10);
/// How often a ledger is read if it sends no notification.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The minimum cooldown after a read. A burst sends thousands of notifications.
const MIN_COOLDOWN: Duration = Duration::from_millis(250);
/// The cooldown as a multiple of the last query's duration, because counting a million steps (each
/// the work for one request at one system) takes a while.
const COOLDOWN_FACTOR: u32 = 10;
/// The maximum cooldown. An older result would be stale.
const MAX_COOLDOWN: Duration = Duration::from_secs(15);
/// The cooldown while the ledger is unavailable.
const RECONNECT_BACKOFF: Backoff = Backoff::new(MIN_COOLDOWN, Duration::from_secs(4));
/// The maximum number of a worker's connections to the ledger, including the one that listens for
/// notifications.
const LEDGER_CONNECTIONS: u32 = 7;
/// A worker's connections to each target (database to erase from) in the ledger's store (its
/// PostgreSQL cluster): for erasing, for reading, and for scanning for data that no erasure rule
/// covers.
const CONNECTIONS_PER_TARGET: u32 = 3;

/// Runs a scaling loop for each workflow until the process exits. Status updates are requested
/// through `queue`.
pub async fn run(
    controller_state: Arc<WorkflowControllerState>,
    references: Arc<ReferenceCaches>,
    deployments: Store<Deployment>,
    queue: &WorkQueue,
) {
    let mut running: HashMap<String, AbortHandle> = HashMap::new();
    // Until the cache is synced, every workflow would appear to have no workers. This fails only at
    // shutdown.
    if deployments.wait_until_ready().await.is_err() {
        return;
    }
    loop {
        let existing: HashMap<String, _> = references
            .workflows
            .state()
            .iter()
            .filter_map(|w| Some((w.uid()?, ObjectRef::from(&**w))))
            .collect();
        running.retain(|uid, task| {
            let exists = existing.contains_key(uid);
            if !exists {
                task.abort();
                controller_state.scaling.remove(uid);
            }
            exists && !task.is_finished()
        });
        let mut delay = Duration::ZERO;
        for (uid, reference) in existing {
            running.entry(uid.clone()).or_insert_with(|| {
                let scaler = WorkflowScaler {
                    controller_state: controller_state.clone(),
                    references: references.clone(),
                    deployments: deployments.clone(),
                    queue: queue.clone(),
                    reference,
                    uid,
                    started_at: Instant::now(),
                    ledger: LedgerClient::default(),
                    autoscaler: Autoscaler::default(),
                    blockers: BlockerTracker::default(),
                    rule_checks: RuleCheckSchedule::default(),
                    startup_time: StartupTimeEstimator::default(),
                    pending_scale_ups: HashMap::new(),
                    last_recommended: HashMap::new(),
                    consecutive_failures: 0,
                };
                delay += START_SPACING;
                tokio::spawn(scaler.run(delay)).abort_handle()
            });
        }
        tokio::time::sleep(TICK_INTERVAL).await;
    }
}

/// The scaling loop of one workflow.
struct WorkflowScaler {
    controller_state: Arc<WorkflowControllerState>,
    references: Arc<ReferenceCaches>,
    deployments: Store<Deployment>,
    queue: WorkQueue,
    reference: ObjectRef<RightsWorkflow>,
    uid: String,
    started_at: Instant,
    ledger: LedgerClient,
    autoscaler: Autoscaler,
    blockers: BlockerTracker,
    rule_checks: RuleCheckSchedule,
    startup_time: StartupTimeEstimator,
    /// The start time and the desired worker count of each unfinished scale-up, by region.
    pending_scale_ups: HashMap<String, (Instant, u32)>,
    /// The last recommended worker count of each region, for pools that are scaled externally.
    last_recommended: HashMap<String, u32>,
    /// The number of consecutive failed reads.
    consecutive_failures: u32,
}

impl WorkflowScaler {
    async fn run(mut self, delay: Duration) {
        tokio::time::sleep(delay).await;
        loop {
            let Some(workflow) = self.workflow() else {
                return;
            };
            let mut cooldown = MIN_COOLDOWN;
            if is_paused(&*workflow) {
                self.controller_state.scaling.remove(&self.uid);
            } else {
                let sample = Box::pin(self.read(&workflow)).await;
                cooldown = self.next_cooldown(self.ledger.last_latency(), sample.as_ref().err());
                Box::pin(self.scale_pools(&workflow, sample)).await;
            }
            tokio::time::sleep(cooldown).await;
            // Poll sooner after a failure, because no notifications arrive without a connection.
            let poll_interval = if self.consecutive_failures > 0 {
                MIN_COOLDOWN
            } else {
                POLL_INTERVAL
            };
            tokio::select! {
                () = self.ledger.wait_for_notification() => {}
                () = tokio::time::sleep(poll_interval.saturating_sub(cooldown)) => {}
            }
        }
    }

    /// Returns the cooldown after a read, from its latency and its error.
    fn next_cooldown(&mut self, latency: Duration, error: Option<&BacklogError>) -> Duration {
        match error {
            // The primary may return at any moment, so retry quickly, with exponential backoff.
            Some(BacklogError::Unavailable(cause)) if *cause != STATEMENT_TIMED_OUT => {
                self.consecutive_failures = self.consecutive_failures.saturating_add(1);
                RECONNECT_BACKOFF.delay_after(self.consecutive_failures)
            }
            _ => {
                self.consecutive_failures = 0;
                (latency * COOLDOWN_FACTOR).clamp(MIN_COOLDOWN, MAX_COOLDOWN)
            }
        }
    }

    fn workflow(&self) -> Option<Arc<RightsWorkflow>> {
        let cached = self.references.workflows.get(&self.reference)?;
        (cached.uid().as_deref() == Some(&self.uid)).then_some(cached)
    }

    fn deployments_of(&self, workflow: &RightsWorkflow) -> Vec<Arc<Deployment>> {
        let (namespace, name) = object_key(workflow);
        let deployments = workflow
            .spec
            .workers
            .pools
            .iter()
            .map(|pool| names::rights::worker(&name, &pool.region));
        deployments
            .filter_map(|name| {
                self.deployments
                    .get(&ObjectRef::new(&name).within(&namespace))
            })
            .collect()
    }

    async fn read(&mut self, workflow: &RightsWorkflow) -> Result<BacklogSample, BacklogError> {
        let store = self.references.ledger_store(workflow);
        let store = store.ok_or(BacklogError::Unavailable("the store does not exist"))?;
        let mut sample = self
            .ledger
            .read(&self.controller_state, workflow, &store)
            .await?;
        if let Some(view) = connected_view(&self.controller_state.ctx, workflow, &store) {
            sample.validate()?;
            share::keep_local_share(&mut sample, &view, &workflow.name_any()).map_err(|_| {
                BacklogError::Unavailable("the worker pools of another cluster could not be parsed")
            })?;
        }
        Ok(sample)
    }

    /// Computes the desired worker counts, applies them, and updates the scaling cache.
    async fn scale_pools(
        &mut self,
        workflow: &RightsWorkflow,
        sample: Result<BacklogSample, BacklogError>,
    ) {
        let busy = sample.as_ref().map(|r| r.busy_workers.clone());
        let busy = busy.unwrap_or_default();
        let queues = sample.as_ref().ok().map(|sample| sample.queues.clone());
        let observed = pools::observe_pools(workflow, &self.deployments_of(workflow), &busy);
        self.record_startup_times(&observed);
        let recommend_only = workflow.spec.workers.scaling == Scaling::Recommend;
        let backlog = self.controller_state.backlogs.ledger_state(Some(&self.uid));
        let omission_regions = backlog
            .summary()
            .and_then(|summary| summary.omission_regions.as_ref());
        let mut adjusted = pools::keep_workers_for_omissions(&observed, omission_regions);
        self.rule_checks
            .keep_workers(workflow, &mut adjusted, Instant::now());
        let inputs = observed.iter().zip(&adjusted).map(|(observed, pool)| {
            let mut pool = pool.clone();
            if recommend_only || observed.external_manager.is_some() {
                // Start from the last recommendation, so that it is stabilized like an applied
                // count.
                let reported = self.last_recommended.get(&pool.region);
                pool.workers = reported.copied().unwrap_or(pool.workers);
            }
            pool
        });
        let inputs: Vec<_> = inputs.collect();
        let settings = ScalingSettings {
            startup_time: self.startup_time.estimate_secs(),
            promptness: f64::from(workflow.spec.promptness_seconds),
            connections_per_worker: connections_per_worker(workflow),
        };
        let now = self.started_at.elapsed().as_secs_f64();
        let ScalingDecision {
            desired: desired_counts,
            forecast,
            error: backlog_error,
        } = self.autoscaler.decide(now, sample, &inputs, settings);
        let mut state = Vec::new();
        for ((observed, adjusted), mut desired) in observed.iter().zip(adjusted).zip(desired_counts)
        {
            let idle = matches!(
                desired.reason,
                ScalingReason::PoolLimit(ScalingDriver::Idle)
            );
            if idle && adjusted.min > observed.pool.min {
                desired.reason = ScalingReason::WatchingBlockers;
            }
            self.last_recommended
                .insert(desired.region.clone(), desired.workers);
            let outcome = if recommend_only {
                ScaleOutcome::RecommendOnly
            } else {
                self.scale_pool(workflow, observed, &desired, &busy).await
            };
            state.push(PoolScalingState {
                observed: observed.pool.clone(),
                desired,
                outcome,
            });
        }
        let blockers = queues
            .filter(|_| backlog_error.is_none())
            .and_then(|queues| self.track_blockers(workflow, &backlog, &queues, &state));
        let state = WorkflowScalingState {
            pools: state,
            forecast,
            blockers,
            backlog_error,
        };
        if self
            .controller_state
            .scaling
            .update(&self.uid, workflow, state)
        {
            self.queue.add(object_key(workflow), Priority::Converging);
        }
    }

    /// Returns the lasting blockers, or `None` without a current summary of the ledger.
    fn track_blockers(
        &mut self,
        workflow: &RightsWorkflow,
        ledger: &LedgerState,
        queues: &[TargetQueue],
        pools: &[PoolScalingState],
    ) -> Option<Blockers> {
        let LedgerState::Known(summary) = ledger else {
            return None;
        };
        let store = self.references.ledger_store(workflow)?;
        let mut store_conditions = store.status.iter().flat_map(|s| &s.conditions);
        let input = BlockerInput {
            summary,
            queues,
            pools,
            is_ledger_writable: !store_conditions
                .any(|c| c.type_ == conditions::AVAILABLE && c.status == "False"),
        };
        let mut reported = workflow.status.iter().flat_map(|s| &s.conditions);
        let reported = reported.find(|c| c.type_ == conditions::DEADLINES_FEASIBLE);
        let reason = reported.map(|c| c.reason.as_str());
        Some(self.blockers.update(input, reason, Instant::now()))
    }

    /// Sets a region's worker count if it differs and the operator manages it.
    async fn scale_pool(
        &mut self,
        workflow: &RightsWorkflow,
        observed: &ObservedPool,
        desired: &DesiredWorkers,
        busy: &std::collections::BTreeSet<String>,
    ) -> ScaleOutcome {
        let take_over = workflow
            .annotations()
            .get(labels::TAKE_REPLICAS)
            .is_some_and(|regions| regions.split(',').any(|r| r.trim() == observed.pool.region));
        let take_over = take_over && observed.external_manager.is_some();
        if let Some(owner) = observed.external_manager.as_ref().filter(|_| !take_over) {
            return ScaleOutcome::ManagedBy(owner.clone());
        }
        if desired.workers == observed.pool.workers && !take_over {
            return ScaleOutcome::Applied;
        }
        let change = scale::ScaleRequest {
            workflow,
            observed,
            desired,
            busy,
            take_over,
        };
        let ctx = &self.controller_state.ctx;
        let outcome = scale::scale(&ctx.client, &ctx.recorder, &change).await;
        if matches!(outcome, ScaleOutcome::Applied) && desired.workers > observed.pool.workers {
            let region = observed.pool.region.clone();
            self.pending_scale_ups
                .insert(region, (Instant::now(), desired.workers));
        }
        outcome
    }

    /// Measures the startup time of workers whenever a scale-up has become fully ready.
    fn record_startup_times(&mut self, observed: &[ObservedPool]) {
        for observed in observed {
            let pending = self.pending_scale_ups.get(&observed.pool.region).copied();
            let Some((at, workers)) = pending else {
                continue;
            };
            if observed.pool.ready >= workers {
                self.startup_time.record(at.elapsed().as_secs_f64());
            }
            if observed.pool.ready >= workers || observed.pool.workers != workers {
                // A different replica count invalidates the measurement, unless the cache may not
                // have caught up with the scale-up yet.
                let cache_synced = observed.pool.workers == workers || at.elapsed() > POLL_INTERVAL;
                if cache_synced {
                    self.pending_scale_ups.remove(&observed.pool.region);
                }
            }
        }
    }
}

/// Returns the maximum number of connections from one worker to the ledger's store.
pub(super) fn connections_per_worker(workflow: &RightsWorkflow) -> u32 {
    let ledger = &workflow.spec.ledger_ref.name;
    let colocated_targets = workflow.spec.targets.iter().filter(|target| {
        let store = target
            .postgresql
            .as_ref()
            .and_then(|p| p.store_ref.as_ref());
        store.is_some_and(|store| store.name == *ledger)
    });
    let resolve_target = super::store_copies::resolve_target(&workflow.spec);
    let to_targets = colocated_targets.map(|target| {
        let has_opt_outs = target
            .postgresql
            .iter()
            .any(|p| !p.opt_out.is_empty() || p.rules_from.is_some());
        let has_retention = target
            .postgresql
            .iter()
            .any(|p| !p.retain.is_empty() || p.rules_from.is_some());
        // Opt-outs write and read back on connections of their own. Resolutions and the counts of
        // retained rows each read on one.
        CONNECTIONS_PER_TARGET
            + 2 * u32::from(has_opt_outs)
            + u32::from(has_retention)
            + u32::from(resolve_target.as_ref() == Some(&target.name))
    });
    // A worker that resolves identities also sends notifications.
    LEDGER_CONNECTIONS + u32::from(resolve_target.is_some()) + to_targets.sum::<u32>()
}
