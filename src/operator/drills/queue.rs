//! Selects the next failover drill to run, and writes to the other drills' statuses what they are
//! waiting for. Only one drill may run in the Kubernetes cluster at a time.
//!
//! Runs that another operator process started are cleaned up first. Next comes the drill that has
//! been due the longest, among those whose preconditions hold. This module never injects a fault.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use domicile_api::failover_drill::{DrillPhase, FaultKind};
use domicile_api::names::drills::field_manager;
use domicile_api::{FailoverDrill, labels};
use domicile_coordination::drill::StartDecision;
use domicile_rules::drill::{
    FaultLocationError, RunEnd, StartContext, end_after_start_timeout, start_blockers,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::DrillController;
use super::cleanup;
use super::client::POLL_INTERVAL;
use super::next_action::{DrillAction, next_action, start_window};
use super::status::DrillStatusWriter;
use crate::common::context::{call_api, format_error};

/// How long the result of `list_conflicting_activity` is cached. Its list calls are only made when
/// no other precondition fails.
const ACTIVITY_CACHE_TTL: Duration = Duration::from_secs(5);
/// The delay after a failed API call.
const ERROR_BACKOFF: Duration = Duration::from_secs(5);
/// The longest delay between polls, in case the system clock is adjusted.
const MAX_POLL_DELAY: Duration = Duration::from_secs(600);

/// The drills that have a task in this process, by UID.
#[derive(Default)]
pub struct ActiveDrills {
    /// The drill that is running or being cleaned up. There is at most one in the cluster.
    pub run: Option<String>,
    /// The drills whose reports are being saved.
    pub reports: BTreeMap<String, AbortHandle>,
}

impl ActiveDrills {
    fn contains(&self, drill: &FailoverDrill) -> bool {
        let uid = drill.uid().unwrap_or_default();
        self.run.as_ref() == Some(&uid) || self.reports.contains_key(&uid)
    }
}

/// The queue's in-memory state. It is safe to lose.
#[derive(Default)]
pub struct DrillQueue {
    /// Since when each drill's preconditions have held, by UID.
    ready_since: HashMap<String, Instant>,
    /// The time and result of the last `list_conflicting_activity` for each drill, by UID.
    activity_cache: HashMap<String, (Instant, ConflictingActivity)>,
}

/// Activity that conflicts with a drill and can only be found by listing objects.
#[derive(Clone, Debug, Default)]
pub struct ConflictingActivity {
    /// The names of runs whose objects still exist.
    leftover_runs: Vec<String>,
    /// Whether an automated restore of one of the store's backups is running.
    restore_test_running: bool,
}

/// The result of polling the queue.
pub struct QueueDecision {
    /// The drill to start or to clean up.
    pub next: Option<SelectedDrill>,
    /// The delay until the next poll, unless an event arrives first.
    pub poll_delay: Duration,
}

/// The drill that the queue selected.
pub struct SelectedDrill {
    pub drill: Arc<FailoverDrill>,
    /// If set, the drill does not run and ends with this result.
    pub forced_end: Option<RunEnd>,
    /// Whether the preconditions allow a new run, and not only joining that of another cluster.
    pub may_open: bool,
}

/// Returns how long the preconditions must hold before a drill starts. The period is shorter for a
/// switchover, which is routine maintenance.
fn stability_period(drill: &FailoverDrill) -> Duration {
    Duration::from_secs(match drill.spec.fault.kind {
        FaultKind::HandOver => 10,
        FaultKind::PodKilled
        | FaultKind::Frozen
        | FaultKind::ZoneLost
        | FaultKind::RegionLost
        | FaultKind::ClusterLost => 30,
    })
}

impl DrillController {
    /// Evaluates every drill that has no active task, and selects the next one.
    pub async fn poll_queue(&self, queue: &mut DrillQueue, active: &ActiveDrills) -> QueueDecision {
        let now = Timestamp::now();
        let mut decision = QueueDecision {
            next: None,
            poll_delay: MAX_POLL_DELAY,
        };
        let mut due = Vec::new();
        for drill in self.valid_drills() {
            if active.contains(&drill) {
                continue;
            }
            let updated = match next_action(&drill, now) {
                DrillAction::CleanUp => {
                    decision.next.get_or_insert(SelectedDrill {
                        drill,
                        forced_end: None,
                        may_open: false,
                    });
                    continue;
                }
                DrillAction::Due(since) => {
                    due.push((since, drill));
                    continue;
                }
                DrillAction::Idle(at) => {
                    let until = at.map(|at| now.duration_until(at));
                    let until = until.and_then(|time| Duration::try_from(time).ok());
                    decision.poll_delay = decision.poll_delay.min(until.unwrap_or(MAX_POLL_DELAY));
                    self.set_idle_status(drill, at).await
                }
                DrillAction::Blocked(message) => {
                    self.set_waiting_status(drill, None, message).await
                }
            };
            if let Err(error) = updated {
                tracing::warn!(
                    error = format_error(&error),
                    "failed to update the FailoverDrill status"
                );
                decision.poll_delay = decision.poll_delay.min(ERROR_BACKOFF);
            }
        }
        let uids: Vec<_> = due.iter().filter_map(|(_, drill)| drill.uid()).collect();
        queue.ready_since.retain(|uid, _| uids.contains(uid));
        queue.activity_cache.retain(|uid, _| uids.contains(uid));
        if !due.is_empty() {
            decision.poll_delay = POLL_INTERVAL;
        }
        due.sort_by_key(|(since, drill)| (*since, drill.namespace(), drill.name_any()));
        for (since, drill) in due {
            let slot_free = active.run.is_none() && decision.next.is_none();
            decision.next = match self
                .evaluate_due_drill(queue, since, drill, slot_free, now)
                .await
            {
                Ok(next) => next.or(decision.next),
                Err(error) => {
                    tracing::warn!(
                        error = format_error(&error),
                        "failed to process a due drill; retrying"
                    );
                    decision.poll_delay = ERROR_BACKOFF;
                    decision.next
                }
            };
        }
        if active.run.is_some() {
            decision.next = None;
        }
        decision
    }

    /// Returns the due drill if it should start or be given up now. Otherwise writes the reason for
    /// waiting to its status. `since` is when it became due, and `slot_free` is whether no other
    /// drill is running or selected.
    async fn evaluate_due_drill(
        &self,
        queue: &mut DrillQueue,
        since: Timestamp,
        drill: Arc<FailoverDrill>,
        slot_free: bool,
        now: Timestamp,
    ) -> anyhow::Result<Option<SelectedDrill>> {
        let uid = drill.uid().unwrap_or_default();
        if let Some(message) = self.refusal(&drill) {
            let forced_end = Some(RunEnd::NeverStarted(vec![message]));
            return Ok(slot_free.then_some(SelectedDrill {
                drill,
                forced_end,
                may_open: false,
            }));
        }
        let remote_blockers = match self.decide_start(&drill, since) {
            StartDecision::Join(_) if slot_free => {
                return Ok(Some(SelectedDrill {
                    drill,
                    forced_end: None,
                    may_open: false,
                }));
            }
            StartDecision::Join(_) | StartDecision::Open => Vec::new(),
            StartDecision::Wait(blockers) => blockers,
        };
        let mut blockers = self.unmet_preconditions(queue, &drill, now).await?;
        // The other clusters would repeat most local blockers.
        if blockers.is_empty() {
            blockers = remote_blockers;
        }
        let is_stable = if blockers.is_empty() {
            let ready_since = *queue.ready_since.entry(uid).or_insert_with(Instant::now);
            ready_since.elapsed() >= stability_period(&drill)
        } else {
            queue.ready_since.remove(&uid);
            false
        };
        let window_expired = now.duration_since(since) >= start_window(&drill);
        if is_stable && slot_free && !window_expired {
            return Ok(Some(SelectedDrill {
                drill,
                forced_end: None,
                may_open: true,
            }));
        }
        if is_stable {
            blockers.push("another failover drill is running in this cluster".to_owned());
        } else if blockers.is_empty() {
            let seconds = stability_period(&drill).as_secs();
            blockers.push(if window_expired {
                format!("the drill's preconditions did not hold for {seconds} s in a row within spec.startWithinMinutes")
            } else {
                format!("all preconditions are met; the drill starts once they have held for {seconds} s")
            });
        }
        if window_expired && slot_free {
            let forced_end = match self.store_of(&drill) {
                Some(store) => end_after_start_timeout(&store, &drill.spec.fault, blockers),
                None => RunEnd::NeverStarted(blockers),
            };
            let forced_end = Some(forced_end);
            return Ok(Some(SelectedDrill {
                drill,
                forced_end,
                may_open: false,
            }));
        }
        self.set_waiting_status(drill, Some(since), blockers.join("; "))
            .await?;
        Ok(None)
    }

    /// Returns why the drill cannot run, however long it waits.
    fn refusal(&self, drill: &FailoverDrill) -> Option<String> {
        if self.ctx.settings.drills_disabled {
            let message = "failover drills are disabled in this cluster: an administrator can enable them with the Helm chart value \
             drills.enabled";
            return Some(message.to_owned());
        }
        let lacks_clusters = drill.spec.fault.kind == FaultKind::ClusterLost
            && self
                .store_of(drill)
                .is_some_and(|store| !store.spec.is_multi_cluster());
        lacks_clusters.then(|| FaultLocationError::SingleCluster.to_string())
    }

    /// Returns the preconditions of a drill that are not met.
    async fn unmet_preconditions(
        &self,
        queue: &mut DrillQueue,
        drill: &FailoverDrill,
        now: Timestamp,
    ) -> anyhow::Result<Vec<String>> {
        let namespace = drill.namespace().unwrap_or_default();
        let name = &drill.spec.store_ref.name;
        let Some(store) = self.store_of(drill) else {
            return Ok(vec![format!(
                "PrivacyDataStore {name} does not exist in namespace {namespace}: create it, or create a new FailoverDrill with the \
                 correct spec.storeRef.name"
            )]);
        };
        let workflows = self.workflows_in(&namespace);
        let mut surroundings = StartContext {
            workflows: &workflows,
            except: &drill.spec.except,
            fault: &drill.spec.fault,
            run: None,
            leftover_runs: &[],
            restore_test_running: false,
        };
        let blockers = start_blockers(&store, &surroundings, now);
        if !blockers.is_empty() {
            return Ok(blockers);
        }
        let uid = drill.uid().unwrap_or_default();
        let cached = queue.activity_cache.get(&uid);
        let activity = match cached.filter(|(at, _)| at.elapsed() < ACTIVITY_CACHE_TTL) {
            Some((_, activity)) => activity.clone(),
            None => {
                let activity = self
                    .list_conflicting_activity(&namespace, name, None)
                    .await?;
                queue
                    .activity_cache
                    .insert(uid, (Instant::now(), activity.clone()));
                activity
            }
        };
        activity.add_to(&mut surroundings);
        Ok(start_blockers(&store, &surroundings, now))
    }

    /// Lists the leftover objects of runs other than `run`, and checks whether the store has a
    /// restore test running.
    pub async fn list_conflicting_activity(
        &self,
        namespace: &str,
        store: &str,
        run: Option<&str>,
    ) -> anyhow::Result<ConflictingActivity> {
        let client = &self.ctx.client;
        let drill_selector = ListParams::default().labels(labels::FAILOVER_DRILL);
        let pods = Api::<Pod>::all(client.clone());
        let pods = call_api("list drill pods", pods.list_metadata(&drill_selector)).await?;
        let secrets = Api::<Secret>::all(client.clone());
        let secrets =
            call_api("list drill Secrets", secrets.list_metadata(&drill_selector)).await?;
        let pods = pods.iter().map(ResourceExt::name_any);
        let secrets = secrets.iter().map(ResourceExt::name_any);
        let mut leftover_runs: Vec<String> = pods.chain(secrets).collect();
        leftover_runs.retain(|name| Some(name.as_str()) != run);
        leftover_runs.sort();
        leftover_runs.dedup();
        Ok(ConflictingActivity {
            leftover_runs,
            restore_test_running: self.is_restore_test_running(namespace, store).await?,
        })
    }

    pub(super) async fn is_restore_test_running(
        &self,
        namespace: &str,
        store: &str,
    ) -> anyhow::Result<bool> {
        let restores = ListParams::default().labels(&format!("{}={store}", labels::DRILL_OF));
        let pods = Api::<Pod>::namespaced(self.ctx.client.clone(), namespace);
        let restores = call_api("list restore test pods", pods.list_metadata(&restores)).await?;
        Ok(!restores.items.is_empty())
    }

    /// Records the next scheduled time of a drill that is not due.
    async fn set_idle_status(
        &self,
        drill: Arc<FailoverDrill>,
        at: Option<Timestamp>,
    ) -> anyhow::Result<()> {
        let status = drill.status.as_ref();
        let recorded = status.and_then(|s| s.next.as_ref()).map(|at| at.0);
        // The observed generation determines which missed runs are caught up after a later edit.
        let spec_observed = status.and_then(|s| s.observed_generation) == drill.metadata.generation;
        if recorded == at && spec_observed || drill.metadata.deletion_timestamp.is_some() {
            return Ok(());
        }
        let mut status = DrillStatusWriter::new(self.ctx.clone(), drill);
        status
            .update(|s| {
                s.next = at.map(MicroTime);
                if s.phase == Some(DrillPhase::Waiting) {
                    // The schedule was edited while the drill was waiting.
                    s.phase = None;
                    s.message = None;
                }
            })
            .await
    }

    /// Records what a drill is waiting for.
    async fn set_waiting_status(
        &self,
        drill: Arc<FailoverDrill>,
        since: Option<Timestamp>,
        message: String,
    ) -> anyhow::Result<()> {
        let mut status = DrillStatusWriter::new(self.ctx.clone(), drill);
        status
            .update(|s| {
                if s.phase != Some(DrillPhase::Waiting) {
                    super::status::reset_for_new_run(s);
                    s.phase = Some(DrillPhase::Waiting);
                }
                s.message = Some(message);
                s.next = since.map(MicroTime);
            })
            .await
    }

    /// Withdraws the requests of runs that no longer belong to a drill. A run writes its requests,
    /// such as a switchover, to the store's status and annotations. Such requests remain if a user
    /// removes a drill's finalizer.
    pub async fn withdraw_orphaned_requests(&self) -> anyhow::Result<()> {
        let drills = self.valid_drills();
        for store in self.references.stores.state() {
            let requested = store.status.iter().flat_map(|s| &s.drills);
            // The victim of a run in another cluster has only the annotation.
            let is_frozen = store.annotations().contains_key(labels::STAND_STILL);
            let managers = store.managed_fields().iter().filter(|_| is_frozen);
            let runs: BTreeSet<&str> = managers
                .filter_map(|entry| entry.manager.as_ref()?.strip_prefix(&field_manager("")))
                .chain(requested.map(String::as_str))
                .collect();
            let orphans = runs.into_iter().filter(|run| {
                let owns_run = |d: &Arc<FailoverDrill>| {
                    d.namespace() == store.namespace()
                        && d.status
                            .as_ref()
                            .is_some_and(|s| s.run.as_deref() == Some(*run))
                };
                !drills.iter().any(owns_run)
            });
            for run in orphans {
                let namespace = store.namespace().unwrap_or_default();
                let stores = Api::namespaced(self.ctx.client.clone(), &namespace);
                cleanup::withdraw_requests(&stores, &store, run).await?;
            }
        }
        Ok(())
    }
}

impl ConflictingActivity {
    /// Adds this activity to the inputs of the precondition check.
    pub fn add_to<'a>(&'a self, surroundings: &mut StartContext<'a>) {
        surroundings.leftover_runs = &self.leftover_runs;
        surroundings.restore_test_running = self.restore_test_running;
    }
}
