//! Caches the autoscaler's latest decision on the number of workers of each `RightsWorkflow`. The
//! reconciler and the metrics read the cache, and an update reports whether the workflow's status
//! must be rewritten.
//!
//! The cache holds no personal data.

use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use kube::ResourceExt;

use super::blockers::Blockers;
use super::reasons;
use super::scale::ScaleOutcome;
use crate::common::lock;
use domicile_api::RightsWorkflow;
use domicile_rules::scaling::{
    BacklogError, DeadlineForecast, DesiredWorkers, PoolState, ScalingReason,
};

/// The number of consecutive failed reads after which the backlog counts as unknown. Fewer are
/// tolerated because a failover takes about a second.
const FAILURE_THRESHOLD: u32 = 3;
/// How long a forecast of missed deadlines or a scaling reason is kept before it is replaced. This
/// prevents flapping near a threshold.
const STABILIZATION_WINDOW: Duration = Duration::from_secs(60);

/// The scaling decision for one region's workers.
#[derive(Clone, Debug, PartialEq)]
pub struct PoolScalingState {
    pub observed: PoolState,
    pub desired: DesiredWorkers,
    /// The result of applying the decision.
    pub outcome: ScaleOutcome,
}

/// The scaling decision for all workers of a workflow.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WorkflowScalingState {
    /// One entry for each region whose Deployment exists.
    pub pools: Vec<PoolScalingState>,
    /// The forecast of missed deadlines. `None` if unknown.
    pub forecast: Option<DeadlineForecast>,
    /// What keeps requests from completing regardless of the forecast. `None` if unknown.
    pub blockers: Option<Blockers>,
    /// Why the backlog is unknown, if it is.
    pub backlog_error: Option<BacklogError>,
}

/// A workflow's latest scaling decision, with explanations for the status.
#[derive(Clone, Debug, PartialEq)]
pub struct ScalingReport {
    pub state: WorkflowScalingState,
    /// The explanation of each region's worker count. It is updated only when the count or the kind
    /// of reason changes, so that the numbers in it stay stable between reads.
    pub reasons: HashMap<String, String>,
}

/// The reported explanation of a region's worker count.
struct Explanation {
    workers: u32,
    kind: Discriminant<ScalingReason>,
    updated_at: Instant,
    message: String,
}

#[derive(Default)]
struct CacheEntry {
    /// The workflow's namespace and name.
    workflow: (String, String),
    /// Whether the workflow is a shadow workflow: the temporary copy that a chaos test creates.
    is_shadow: bool,
    state: WorkflowScalingState,
    /// The reported explanations, by region.
    reasons: HashMap<String, Explanation>,
    consecutive_failures: u32,
    /// The last forecast that predicted missed deadlines, and when it was made.
    last_late_forecast: Option<(Instant, DeadlineForecast)>,
}

/// The scaling state of all workflows, by UID.
#[derive(Default)]
pub struct ScalingCache {
    entries: Mutex<HashMap<String, CacheEntry>>,
}

impl ScalingCache {
    /// Stores a decision, and returns whether the status must be updated.
    pub fn update(
        &self,
        uid: &str,
        workflow: &RightsWorkflow,
        state: WorkflowScalingState,
    ) -> bool {
        let mut entries = lock(&self.entries);
        let entry = entries.entry(uid.to_owned()).or_default();
        entry.workflow = (
            workflow.namespace().unwrap_or_default(),
            workflow.name_any(),
        );
        entry.is_shadow = workflow.is_shadow();
        entry.update(state, Instant::now())
    }

    /// Returns the latest decision for a workflow.
    #[must_use]
    pub fn get(&self, uid: Option<&str>) -> Option<ScalingReport> {
        let entries = lock(&self.entries);
        let entry = entries.get(uid?)?;
        let reasons = entry.reasons.iter();
        Some(ScalingReport {
            state: entry.state.clone(),
            reasons: reasons
                .map(|(region, explanation)| (region.clone(), explanation.message.clone()))
                .collect(),
        })
    }

    /// Returns the state of each workflow with its namespace and name. Shadow workflows are
    /// excluded, because alerts and dashboards aggregate these values.
    #[must_use]
    pub fn snapshot(&self) -> Vec<((String, String), WorkflowScalingState)> {
        let entries = lock(&self.entries);
        let real_workflows = entries.values().filter(|e| !e.is_shadow);
        real_workflows
            .map(|e| (e.workflow.clone(), e.state.clone()))
            .collect()
    }

    /// Removes the state of a deleted or paused workflow.
    pub fn remove(&self, uid: &str) {
        lock(&self.entries).remove(uid);
    }
}

impl CacheEntry {
    fn update(&mut self, mut state: WorkflowScalingState, now: Instant) -> bool {
        self.consecutive_failures = if state.backlog_error.is_some() {
            self.consecutive_failures.saturating_add(1)
        } else {
            0
        };
        let is_transient_failure =
            self.consecutive_failures > 0 && self.consecutive_failures < FAILURE_THRESHOLD;
        if is_transient_failure {
            // Keep the previous values during a brief outage.
            state.backlog_error = self.state.backlog_error;
            state.forecast.clone_from(&self.state.forecast);
            state.blockers.clone_from(&self.state.blockers);
        }
        match &state.forecast {
            Some(forecast) if forecast.late.projected > 0 => {
                self.last_late_forecast = Some((now, forecast.clone()));
            }
            Some(_) => {
                let late = self.last_late_forecast.take();
                self.last_late_forecast = late
                    .filter(|(at, _)| now.saturating_duration_since(*at) < STABILIZATION_WINDOW);
                if let Some((_, late)) = &self.last_late_forecast {
                    state.forecast = Some(late.clone());
                }
            }
            None => {}
        }
        for pool in &state.pools {
            let (workers, kind) = (pool.desired.workers, discriminant(&pool.desired.reason));
            let previous = self.reasons.get(&pool.desired.region);
            let up_to_date = previous.is_some_and(|previous| {
                let recent =
                    now.saturating_duration_since(previous.updated_at) < STABILIZATION_WINDOW;
                previous.workers == workers
                    && (previous.kind == kind || recent || is_transient_failure)
            });
            if !up_to_date {
                let explanation = Explanation {
                    workers,
                    kind,
                    updated_at: now,
                    message: reasons::explain(&pool.desired.reason),
                };
                self.reasons
                    .insert(pool.desired.region.clone(), explanation);
            }
        }
        let before = std::mem::replace(&mut self.state, state);
        significant_fields(&before) != significant_fields(&self.state)
    }
}

/// Returns the parts of the state that conditions depend on, without the counters that change with
/// every read.
fn significant_fields(state: &WorkflowScalingState) -> impl PartialEq + use<> {
    let pools: Vec<_> = state
        .pools
        .iter()
        .map(|p| {
            (
                p.desired.region.clone(),
                p.desired.workers,
                p.outcome.clone(),
            )
        })
        .collect();
    let late = state.forecast.as_ref().map(|o| o.late.projected > 0);
    let blockers = state.blockers.as_ref();
    let blockers = blockers.map(|blockers| Vec::from_iter(blockers.keys().cloned()));
    (pools, late, blockers, state.backlog_error)
}
