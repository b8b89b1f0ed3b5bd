//! Selects the next drill to run, and reports in the other drills' statuses what they are waiting
//! for.
//!
//! Runs that another operator process started are cleaned up first. Next comes the drill that has
//! been due the longest, among those whose preconditions hold. This module never injects a fault.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use domicile_api::failover_drill::{DrillPhase, FaultKind};
use domicile_api::{FailoverDrill, labels};
use domicile_rules::drill::{RunEnd, Surroundings, to_begin, waited_in_vain};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::Drills;
use super::client::LOOK;
use super::duty::{Duty, duty, patience};
use super::removal;
use super::status::DrillStatus;
use crate::common::context::{bounded, words};

/// How long the result of the list calls is cached. They are only made when no other precondition
/// fails.
const SURVEY: Duration = Duration::from_secs(5);
/// The delay after a failed API call.
const AGAIN: Duration = Duration::from_secs(5);
/// The longest delay between polls, in case the system clock is adjusted.
const LONGEST: Duration = Duration::from_secs(600);

/// The drills that have a task in this process, by UID.
#[derive(Default)]
pub struct AtWork {
    /// The drill that is running or being cleaned up. There is at most one in the cluster.
    pub run: Option<String>,
    /// The drills whose reports are being saved.
    pub reports: BTreeMap<String, AbortHandle>,
}

impl AtWork {
    fn on(&self, drill: &FailoverDrill) -> bool {
        let uid = drill.uid().unwrap_or_default();
        self.run.as_ref() == Some(&uid) || self.reports.contains_key(&uid)
    }
}

/// The queue's in-memory state. It is safe to lose.
#[derive(Default)]
pub struct Queue {
    /// Since when each drill's preconditions have held, by UID.
    good: HashMap<String, Instant>,
    /// The last result of the list calls for each drill, by UID.
    surveys: HashMap<String, (Instant, Survey)>,
}

/// Activity that conflicts with a drill and can only be found by listing objects.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The names of runs whose objects still exist.
    left_over: Vec<String>,
    test_restore: bool,
}

/// The result of polling the queue.
pub struct Turn {
    /// The drill to start or to clean up.
    pub next: Option<Next>,
    /// The delay until the next poll, unless an event arrives first.
    pub pause: Duration,
}

/// The drill that the queue selected.
pub struct Next {
    pub drill: Arc<FailoverDrill>,
    /// If set, the drill does not run and ends with this result.
    pub given_up: Option<RunEnd>,
}

/// Returns how long the preconditions must hold before a drill starts. The period is shorter for a
/// switchover, which is routine maintenance.
fn steadiness(drill: &FailoverDrill) -> Duration {
    Duration::from_secs(match drill.spec.fault.kind {
        FaultKind::HandOver => 10,
        FaultKind::PodKilled | FaultKind::Frozen | FaultKind::ZoneLost | FaultKind::RegionLost => {
            30
        }
    })
}

impl Drills {
    /// Evaluates every drill that has no active task, and selects the next one.
    pub async fn turn(&self, queue: &mut Queue, at_work: &AtWork) -> Turn {
        let now = Timestamp::now();
        let mut turn = Turn {
            next: None,
            pause: LONGEST,
        };
        let mut due = Vec::new();
        for drill in self.readable() {
            if at_work.on(&drill) {
                continue;
            }
            let told = match duty(&drill, now) {
                Duty::CleanUp => {
                    turn.next.get_or_insert(Next {
                        drill,
                        given_up: None,
                    });
                    continue;
                }
                Duty::Due(since) => {
                    due.push((since, drill));
                    continue;
                }
                Duty::Rest(at) => {
                    let until = at.map(|at| now.duration_until(at));
                    let until = until.and_then(|time| Duration::try_from(time).ok());
                    turn.pause = turn.pause.min(until.unwrap_or(LONGEST));
                    self.rests(drill, at).await
                }
                Duty::Held(why) => self.waits(drill, None, why).await,
            };
            if let Err(error) = told {
                tracing::warn!(
                    error = words(&error),
                    "failed to update the FailoverDrill status"
                );
                turn.pause = turn.pause.min(AGAIN);
            }
        }
        let uids: Vec<_> = due.iter().filter_map(|(_, drill)| drill.uid()).collect();
        queue.good.retain(|uid, _| uids.contains(uid));
        queue.surveys.retain(|uid, _| uids.contains(uid));
        if !due.is_empty() {
            turn.pause = LOOK;
        }
        due.sort_by_key(|(since, drill)| (*since, drill.namespace(), drill.name_any()));
        for (since, drill) in due {
            let free = at_work.run.is_none() && turn.next.is_none();
            turn.next = match self.wait(queue, since, drill, free, now).await {
                Ok(next) => next.or(turn.next),
                Err(error) => {
                    tracing::warn!(
                        error = words(&error),
                        "failed to process a due drill; retrying"
                    );
                    turn.pause = AGAIN;
                    turn.next
                }
            };
        }
        if at_work.run.is_some() {
            turn.next = None;
        }
        turn
    }

    /// Returns the due drill if it should start or be given up now. Otherwise writes the reason for
    /// waiting to its status.
    async fn wait(
        &self,
        queue: &mut Queue,
        since: Timestamp,
        drill: Arc<FailoverDrill>,
        free: bool,
        now: Timestamp,
    ) -> anyhow::Result<Option<Next>> {
        let uid = drill.uid().unwrap_or_default();
        if self.ctx.settings.without_drills {
            let why = "failover drills are disabled in this cluster: an administrator can enable them with the Helm chart value \
             drills.enabled";
            let given_up = Some(RunEnd::NoGoodMoment(vec![why.to_owned()]));
            return Ok(free.then_some(Next { drill, given_up }));
        }
        let mut missing = self.missing(queue, &drill, now).await?;
        let steady = if missing.is_empty() {
            let good = *queue.good.entry(uid).or_insert_with(Instant::now);
            good.elapsed() >= steadiness(&drill)
        } else {
            queue.good.remove(&uid);
            false
        };
        let waited_enough = now.duration_since(since) >= patience(&drill);
        if steady && free && !waited_enough {
            return Ok(Some(Next {
                drill,
                given_up: None,
            }));
        }
        if steady {
            missing.push("another failover drill is running in this cluster".to_owned());
        } else if missing.is_empty() {
            let seconds = steadiness(&drill).as_secs();
            missing.push(if waited_enough {
                format!("the drill's preconditions did not hold for {seconds} s in a row within spec.startWithinMinutes")
            } else {
                format!("all preconditions are met; the drill starts once they have held for {seconds} s")
            });
        }
        if waited_enough && free {
            let given_up = match self.store_of(&drill) {
                Some(store) => waited_in_vain(&store, &drill.spec.fault, missing),
                None => RunEnd::NoGoodMoment(missing),
            };
            let given_up = Some(given_up);
            return Ok(Some(Next { drill, given_up }));
        }
        self.waits(drill, Some(since), missing.join("; ")).await?;
        Ok(None)
    }

    /// Returns the preconditions of a drill that are not met.
    async fn missing(
        &self,
        queue: &mut Queue,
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
        let mut around = Surroundings {
            workflows: &workflows,
            except: &drill.spec.except,
            fault: &drill.spec.fault,
            run: None,
            left_over: &[],
            test_restore: false,
        };
        let missing = to_begin(&store, &around, now);
        if !missing.is_empty() {
            return Ok(missing);
        }
        let uid = drill.uid().unwrap_or_default();
        let known = queue.surveys.get(&uid);
        let survey = match known.filter(|(at, _)| at.elapsed() < SURVEY) {
            Some((_, survey)) => survey.clone(),
            None => {
                let survey = self.survey(&namespace, name, None).await?;
                queue.surveys.insert(uid, (Instant::now(), survey.clone()));
                survey
            }
        };
        survey.add_to(&mut around);
        Ok(to_begin(&store, &around, now))
    }

    /// Lists the leftover objects of runs other than `run`, and checks whether the store has a
    /// restore test running.
    pub async fn survey(
        &self,
        namespace: &str,
        store: &str,
        run: Option<&str>,
    ) -> anyhow::Result<Survey> {
        let client = &self.ctx.client;
        let ours = ListParams::default().labels(labels::FAILOVER_DRILL);
        let pods = Api::<Pod>::all(client.clone());
        let pods = bounded("list drill pods", pods.list_metadata(&ours)).await?;
        let secrets = Api::<Secret>::all(client.clone());
        let secrets = bounded("list drill Secrets", secrets.list_metadata(&ours)).await?;
        let pods = pods.iter().map(ResourceExt::name_any);
        let secrets = secrets.iter().map(ResourceExt::name_any);
        let mut left_over: Vec<String> = pods.chain(secrets).collect();
        left_over.retain(|name| Some(name.as_str()) != run);
        left_over.sort();
        left_over.dedup();
        let restores = ListParams::default().labels(&format!("{}={store}", labels::DRILL_OF));
        let pods = Api::<Pod>::namespaced(client.clone(), namespace);
        let restores = bounded("list restore test pods", pods.list_metadata(&restores)).await?;
        Ok(Survey {
            left_over,
            test_restore: !restores.items.is_empty(),
        })
    }

    /// Records the next scheduled time of a drill that is not due.
    async fn rests(&self, drill: Arc<FailoverDrill>, at: Option<Timestamp>) -> anyhow::Result<()> {
        let status = drill.status.as_ref();
        let known = status.and_then(|s| s.next.as_ref()).map(|at| at.0);
        // The observed generation determines which missed runs are caught up after a later edit.
        let looked = status.and_then(|s| s.observed_generation) == drill.metadata.generation;
        if known == at && looked || drill.metadata.deletion_timestamp.is_some() {
            return Ok(());
        }
        let mut status = DrillStatus::of(self.ctx.clone(), drill);
        status
            .write(|s| {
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
    async fn waits(
        &self,
        drill: Arc<FailoverDrill>,
        since: Option<Timestamp>,
        why: String,
    ) -> anyhow::Result<()> {
        let mut status = DrillStatus::of(self.ctx.clone(), drill);
        status
            .write(|s| {
                if s.phase != Some(DrillPhase::Waiting) {
                    super::status::begin_anew(s);
                    s.phase = Some(DrillPhase::Waiting);
                }
                s.message = Some(why);
                s.next = since.map(MicroTime);
            })
            .await
    }

    /// Removes from stores the requests of runs that no drill references. This happens if a user
    /// removes a drill's finalizer.
    pub async fn withdraw_orphans(&self) -> anyhow::Result<()> {
        let drills = self.readable();
        for store in self.references.stores.state() {
            let runs = store.status.iter().flat_map(|s| &s.drills);
            let orphans = runs.filter(|run| {
                let known = |d: &Arc<FailoverDrill>| {
                    d.namespace() == store.namespace()
                        && d.status
                            .as_ref()
                            .is_some_and(|s| s.run.as_ref() == Some(*run))
                };
                !drills.iter().any(known)
            });
            for run in orphans {
                let namespace = store.namespace().unwrap_or_default();
                let stores = Api::namespaced(self.ctx.client.clone(), &namespace);
                removal::withdraw(&stores, &store, run).await?;
            }
        }
        Ok(())
    }
}

impl Survey {
    /// Adds this activity to the inputs of the precondition check.
    pub fn add_to<'a>(&'a self, around: &mut Surroundings<'a>) {
        around.left_over = &self.left_over;
        around.test_restore = self.test_restore;
    }
}
