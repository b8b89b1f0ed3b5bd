//! Scales each workflow's workers to meet the request deadlines.
//!
//! - [`ledger_client`]: reads the backlog and receives notifications of new requests
//! - [`domicile_rules::scaling`]: computes the desired worker counts, without I/O
//! - [`pools`]: observes the worker Deployments
//! - [`scale`]: protects busy workers and writes the replica count
//! - [`state`]: caches the latest decisions for conditions, status and metrics
//! - [`reasons`]: explains a decision
//!
//! Each workflow has its own scaling loop, separate from reconciliation: a reconciliation makes a
//! dozen list requests, whereas the replica count must be written within a second of a burst.
//!
//! The loop never scales down because the ledger is unreachable, and does not override a replica
//! count that another field manager has set.

pub mod known_workflows;
pub mod ledger_calls;
pub mod pools;
pub mod reasons;
pub mod scale;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::channel::mpsc;
use k8s_openapi::api::apps::v1::Deployment;
use kube::ResourceExt;
use kube::runtime::reflector::{ObjectRef, Store};
use tokio::task::AbortHandle;

use self::known_workflows::{PoolStanding, WorkflowStanding};
use self::ledger_calls::LedgerCalls;
use self::pools::FoundPool;
use self::scale::Scaled;
use super::backlog::Poke;
use crate::geography::References;
use crate::workflow::workflows::Workflows;
use domicile_api::rights_workflow::Scaling;
use domicile_api::{RightsWorkflow, labels};
use domicile_ledger::demand::TOO_SLOW;
use domicile_rules::scaling::{
    Binding, Doubt, Reading, Reason, ScalingDecision, ScalingMemory, ScalingSettings, StartLag,
    WantedWorkers,
};

/// How often the supervisor checks for created and deleted workflows.
const TICK: Duration = Duration::from_secs(1);
/// How often a ledger is read if it sends no notification.
const POLL: Duration = Duration::from_secs(3);
/// The minimum cooldown after a read. A burst sends thousands of notifications.
const QUIET: Duration = Duration::from_millis(250);
/// The cooldown as a multiple of the last query's duration, because counting a million steps takes
/// a while.
const SHARE: u32 = 10;
/// The maximum cooldown. An older result would be stale.
const PATIENCE: Duration = Duration::from_secs(15);
/// The maximum number of a worker's connections to the ledger, including the one that listens for
/// notifications.
const OF_LEDGER: u32 = 7;
/// A worker's connections to each target in the ledger's store: for erasing, reading and coverage
/// scans.
const OF_TARGET: u32 = 3;

/// Runs a scaling loop for each workflow until the process exits. Status updates are requested
/// through `reconcile_tx`.
pub async fn run(
    workflows: Arc<Workflows>,
    references: Arc<References>,
    deployments: Store<Deployment>,
    poke: mpsc::UnboundedSender<Poke>,
) {
    let mut running: HashMap<String, AbortHandle> = HashMap::new();
    // Until the cache is synced, every workflow would appear to have no workers. This fails only at
    // shutdown.
    if deployments.wait_until_ready().await.is_err() {
        return;
    }
    loop {
        let there: HashMap<String, _> = references
            .workflows
            .state()
            .iter()
            .filter_map(|w| Some((w.uid()?, ObjectRef::from(&**w))))
            .collect();
        running.retain(|uid, task| {
            let stays = there.contains_key(uid);
            if !stays {
                task.abort();
                workflows.standings.forget(uid);
            }
            stays && !task.is_finished()
        });
        for (uid, reference) in there {
            running.entry(uid.clone()).or_insert_with(|| {
                let follower = Follower {
                    workflows: workflows.clone(),
                    references: references.clone(),
                    deployments: deployments.clone(),
                    poke: poke.clone(),
                    reference,
                    uid,
                    began: Instant::now(),
                    calls: LedgerCalls::default(),
                    memory: ScalingMemory::default(),
                    lag: StartLag::default(),
                    asked: HashMap::new(),
                    reported: HashMap::new(),
                    vain: 0,
                };
                tokio::spawn(follower.follow()).abort_handle()
            });
        }
        tokio::time::sleep(TICK).await;
    }
}

/// The scaling loop of one workflow.
struct Follower {
    workflows: Arc<Workflows>,
    references: Arc<References>,
    deployments: Store<Deployment>,
    poke: mpsc::UnboundedSender<Poke>,
    reference: ObjectRef<RightsWorkflow>,
    uid: String,
    began: Instant,
    calls: LedgerCalls,
    memory: ScalingMemory,
    lag: StartLag,
    /// The time and the target count of each region's unfinished scale-up.
    asked: HashMap<String, (Instant, u32)>,
    /// The last recommended worker count of each region, for pools that are scaled externally.
    reported: HashMap<String, u32>,
    /// The number of consecutive failed reads.
    vain: u32,
}

impl Follower {
    async fn follow(mut self) {
        loop {
            let Some(workflow) = self.workflow() else {
                return;
            };
            let mut pause = QUIET;
            if is_paused(&workflow) {
                self.workflows.standings.forget(&self.uid);
            } else {
                let reading = self.read(&workflow).await;
                pause = self.pause(self.calls.took(), reading.as_ref().err());
                self.act(&workflow, reading).await;
            }
            tokio::time::sleep(pause).await;
            // Poll sooner after a failure, because no notifications arrive without a connection.
            let poll = if self.vain > 0 { QUIET } else { POLL };
            tokio::select! {
                () = self.calls.called() => {}
                () = tokio::time::sleep(poll.saturating_sub(pause)) => {}
            }
        }
    }

    /// Returns the cooldown after a read, from its latency and its error.
    fn pause(&mut self, took: Duration, doubt: Option<&Doubt>) -> Duration {
        match doubt {
            // The primary may return at any moment, so retry quickly, with exponential backoff.
            Some(Doubt::Unread(why)) if *why != TOO_SLOW => {
                let pause = QUIET * 2u32.pow(self.vain.min(4));
                self.vain = self.vain.saturating_add(1);
                pause
            }
            _ => {
                self.vain = 0;
                (took * SHARE).clamp(QUIET, PATIENCE)
            }
        }
    }

    fn workflow(&self) -> Option<Arc<RightsWorkflow>> {
        let found = self.references.workflows.get(&self.reference)?;
        (found.uid().as_deref() == Some(&self.uid)).then_some(found)
    }

    async fn read(&mut self, workflow: &RightsWorkflow) -> Result<Reading, Doubt> {
        let store = self.references.ledger_of(workflow);
        let store = store.ok_or(Doubt::Unread("the store does not exist"))?;
        self.calls.read(&self.workflows, workflow, &store).await
    }

    /// Computes the desired worker counts, applies them, and updates the scaling cache.
    async fn act(&mut self, workflow: &RightsWorkflow, reading: Result<Reading, Doubt>) {
        let busy = reading.as_ref().map(|r| r.busy.clone());
        let busy = busy.unwrap_or_default();
        let found = pools::find(workflow, &self.deployments.state(), &busy);
        self.see_starts(&found);
        let recommends = workflow.spec.workers.scaling == Scaling::Recommend;
        let backlog = self.workflows.backlogs.reading(Some(&self.uid));
        let held = backlog.tally().and_then(|tally| tally.held.as_ref());
        let watched = pools::with_watch(&found, held);
        let known = found.iter().zip(&watched).map(|(found, pool)| {
            let mut pool = pool.clone();
            if recommends || found.owner.is_some() {
                // Start from the last recommendation, so that it is stabilized like an applied
                // count.
                let reported = self.reported.get(&pool.region);
                pool.workers = reported.copied().unwrap_or(pool.workers);
            }
            pool
        });
        let known: Vec<_> = known.collect();
        let settings = ScalingSettings {
            lag: self.lag.seconds(),
            promptness: f64::from(workflow.spec.promptness_seconds),
            connections: connections(workflow),
        };
        let now = self.began.elapsed().as_secs_f64();
        let ScalingDecision {
            wishes,
            outlook,
            doubt,
        } = self.memory.decide(now, reading, &known, settings);
        let mut standing = Vec::new();
        for ((found, watched), mut wish) in found.iter().zip(watched).zip(wishes) {
            let idle = matches!(wish.reason, Reason::Limits(Binding::Nothing));
            if idle && watched.min > found.pool.min {
                wish.reason = Reason::Watches;
            }
            self.reported.insert(wish.region.clone(), wish.workers);
            let scaled = if recommends {
                Scaled::OnlyReported
            } else {
                self.set(workflow, found, &wish, &busy).await
            };
            standing.push(PoolStanding {
                found: found.pool.clone(),
                wish,
                scaled,
            });
        }
        let standing = WorkflowStanding {
            pools: standing,
            outlook,
            doubt,
        };
        if self.workflows.standings.note(&self.uid, workflow, standing) {
            let reference = ObjectRef::new(&workflow.name_any())
                .within(&workflow.namespace().unwrap_or_default());
            let _ = self.poke.unbounded_send(reference);
        }
    }

    /// Sets a region's worker count if it differs and the operator manages it.
    async fn set(
        &mut self,
        workflow: &RightsWorkflow,
        found: &FoundPool,
        wish: &WantedWorkers,
        busy: &std::collections::BTreeSet<String>,
    ) -> Scaled {
        let takes_over = workflow
            .annotations()
            .get(labels::TAKE_REPLICAS)
            .is_some_and(|regions| regions.split(',').any(|r| r.trim() == found.pool.region));
        let takes_over = takes_over && found.owner.is_some();
        if let Some(owner) = found.owner.as_ref().filter(|_| !takes_over) {
            return Scaled::SetBy(owner.clone());
        }
        if wish.workers == found.pool.workers && !takes_over {
            return Scaled::AsDecided;
        }
        let change = scale::Change {
            workflow,
            found,
            wish,
            busy,
            takes_over,
        };
        let ctx = &self.workflows.ctx;
        let scaled = scale::scale(&ctx.client, &ctx.recorder, &change).await;
        if matches!(scaled, Scaled::AsDecided) && wish.workers > found.pool.workers {
            let region = found.pool.region.clone();
            self.asked.insert(region, (Instant::now(), wish.workers));
        }
        scaled
    }

    /// Measures the startup time of workers whenever a scale-up has become fully ready.
    fn see_starts(&mut self, found: &[FoundPool]) {
        for found in found {
            let asked = self.asked.get(&found.pool.region).copied();
            let Some((at, workers)) = asked else { continue };
            if found.pool.ready >= workers {
                self.lag.saw(at.elapsed().as_secs_f64());
            }
            if found.pool.ready >= workers || found.pool.workers != workers {
                // A different replica count invalidates the measurement, unless the cache may not
                // have caught up with the scale-up yet.
                let is_seen = found.pool.workers == workers || at.elapsed() > POLL;
                if is_seen {
                    self.asked.remove(&found.pool.region);
                }
            }
        }
    }
}

/// Returns the maximum number of connections from one worker to the ledger's store.
fn connections(workflow: &RightsWorkflow) -> u32 {
    let ledger = &workflow.spec.ledger_ref.name;
    let there = workflow.spec.targets.iter().filter(|target| {
        let store = target
            .postgresql
            .as_ref()
            .and_then(|p| p.store_ref.as_ref());
        store.is_some_and(|store| store.name == *ledger)
    });
    OF_LEDGER + OF_TARGET * u32::try_from(there.count()).unwrap_or(u32::MAX / OF_TARGET / 2)
}

fn is_paused(workflow: &RightsWorkflow) -> bool {
    let paused = workflow.annotations().get(labels::PAUSE);
    paused.is_some_and(|v| v == "true")
}
