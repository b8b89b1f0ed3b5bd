//! Tests, with the real Kubernetes controllers, which worker pods a scale-in removes and which
//! field manager owns the replica count.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use domicile::api::RightsWorkflow;
use domicile::api::names::rights as names;
use domicile::operator::workflow::scaling::pools::{self, ObservedPool};
use domicile::operator::workflow::scaling::scale::{ScaleRequest, ScaleOutcome, scale};
use domicile::rules::scaling::{ScalingDriver, ScalingReason, DesiredWorkers};
use e2e::run::until;
use futures::future::try_join_all;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{ListParams, Patch, PatchParams};
use kube::runtime::events::{Recorder, Reporter};
use kube::{Api, ResourceExt};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use serde_json::json;

use super::world::{PATIENCE, PAUSE, Place, World};

const REGION: &str = "us-west";
/// The number of workers before each scale-in.
const ALL: u32 = 6;

/// The worker Deployment of one workflow. Its pods run no containers.
struct Workers<'a> {
    place: &'a Place<'a>,
    workflow: RightsWorkflow,
    recorder: Recorder,
}

impl<'a> Workers<'a> {
    async fn begin(place: &'a Place<'a>, name: &str) -> Result<Self> {
        let workflow: RightsWorkflow = serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow",
            "metadata": { "name": name, "namespace": place.namespace, "uid": format!("uid-{name}") },
            "spec": {
                "ledgerRef": { "name": "consumers" }, "residencyPolicyRef": { "name": "records" },
                "regimes": ["us-va"], "identifiers": ["id"], "targets": [],
                "workers": { "pools": [{ "region": REGION, "min": 0, "max": 10 }] },
            },
        }))?;
        let labels = json!({
            "app.kubernetes.io/managed-by": "domicile.dev", "app.kubernetes.io/component": "worker",
            "domicile.dev/workflow": name, "domicile.dev/region": REGION,
        });
        let deployment = json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": { "name": names::worker(name, REGION), "namespace": place.namespace, "labels": labels },
            "spec": {
                "replicas": 0, "selector": { "matchLabels": labels },
                "template": {
                    "metadata": { "labels": labels },
                    "spec": { "containers": [{ "name": "worker", "image": "anything" }] },
                },
            },
        });
        let deployments = place.within::<Deployment>();
        let params = PatchParams::apply("domicile-operator");
        let made = names::worker(name, REGION);
        deployments
            .patch(&made, &params, &Patch::Apply(deployment))
            .await?;
        let reporter = Reporter {
            controller: "domicile.dev/operator".into(),
            instance: Some("tests".into()),
        };
        Ok(Self {
            place,
            workflow,
            recorder: Recorder::new(place.world.client(), reporter),
        })
    }

    fn deployments(&self) -> Api<Deployment> {
        self.place.within()
    }

    async fn found(&self) -> Result<ObservedPool> {
        let name = names::worker(&self.workflow.name_any(), REGION);
        let deployment = self.deployments().get(&name).await?;
        let found = pools::observe_pools(&self.workflow, &[deployment.into()], &BTreeSet::new());
        found.into_iter().next().context("the pool was not found")
    }

    async fn set(&self, workers: u32, busy: &BTreeSet<String>, takes_over: bool) -> Result<ScaleOutcome> {
        let found = self.found().await?;
        let wish = DesiredWorkers {
            region: REGION.into(),
            workers,
            needed: Some(workers),
            reason: ScalingReason::Backlog(ScalingDriver::Idle),
        };
        let change = ScaleRequest {
            workflow: &self.workflow,
            observed: &found,
            desired: &wish,
            busy,
            take_over: takes_over,
        };
        // Status updates by the Deployment controller can use up all attempts. The operator then retries in its next reconcile.
        until("the write to be accepted", PATIENCE, PAUSE, || async {
            let scaled = scale(&self.place.world.client(), &self.recorder, &change).await;
            ensure!(!matches!(scaled, ScaleOutcome::Failed(_)), "{scaled:?}");
            Ok(scaled)
        })
        .await
    }

    /// Waits until exactly `workers` pods exist and are running, and returns their names.
    async fn until_there_are(&self, workers: u32) -> Result<Vec<String>> {
        let pods = self.place.within::<Pod>();
        let ours = format!("domicile.dev/workflow={}", self.workflow.name_any());
        let ours = ListParams::default().labels(&ours);
        until("the workers", PATIENCE, PAUSE, || async {
            let all = pods.list(&ours).await?;
            let there = all.iter();
            let there = there.filter(|p| p.metadata.deletion_timestamp.is_none());
            let there: Vec<&Pod> = there.collect();
            let running = there.iter().filter(|p| {
                let phase = p.status.as_ref().and_then(|s| s.phase.as_deref());
                phase == Some("Running")
            });
            let found = (there.len(), running.count());
            let wanted = usize::try_from(workers)?;
            ensure!(found == (wanted, wanted), "{found:?} instead of {workers}");
            Ok(there.into_iter().map(ResourceExt::name_any).collect())
        })
        .await
    }

    /// Scales out, marks a random subset of workers as busy, scales in, and checks that the busy
    /// workers remain.
    async fn scale_in(&self, dice: &mut StdRng) -> Result<()> {
        ensure!(self.set(ALL, &BTreeSet::new(), false).await? == ScaleOutcome::Applied);
        let mut there = self.until_there_are(ALL).await?;
        there.shuffle(dice);
        let busy = there.iter().take(dice.random_range(0..there.len()));
        let busy: BTreeSet<String> = busy.cloned().collect();
        let wanted = dice.random_range(0..ALL);
        ensure!(self.set(wanted, &busy, false).await? == ScaleOutcome::Applied);
        let left = wanted.max(u32::try_from(busy.len())?);
        let left: BTreeSet<String> = self.until_there_are(left).await?.into_iter().collect();
        ensure!(
            busy.is_subset(&left),
            "a busy worker was removed: before {there:?}, busy {busy:?}, remaining {left:?}"
        );
        Ok(())
    }
}

async fn scale_ins(at_once: u64, each: usize) -> Result<()> {
    let world = World::without_kinds().await?;
    let place = world.place("workers").await?;
    let runs = (0..at_once).map(|n| {
        let place = &place;
        async move {
            let workers = Workers::begin(place, &format!("w{n}")).await?;
            let mut dice = StdRng::seed_from_u64(n);
            for _ in 0..each {
                workers.scale_in(&mut dice).await?;
            }
            anyhow::Ok(())
        }
    });
    try_join_all(runs).await?;
    world.end()
}

#[tokio::test]
async fn busy_workers_stay_while_idle_ones_go() -> Result<()> {
    scale_ins(10, 5).await
}

#[tokio::test]
#[ignore = "make soak: a thousand scale-ins"]
async fn busy_workers_stay_through_a_thousand_scale_ins() -> Result<()> {
    scale_ins(20, 50).await
}

/// The other field manager could be an autoscaler or a user who runs `kubectl scale`.
#[tokio::test]
async fn a_number_that_somebody_else_sets_is_left_alone_until_a_person_gives_it_back() -> Result<()>
{
    let world = World::without_kinds().await?;
    let place = world.place("owned").await?;
    let workers = Workers::begin(&place, "w").await?;
    let nobody = BTreeSet::new();
    ensure!(workers.set(2, &nobody, false).await? == ScaleOutcome::Applied);
    assert_eq!(workers.found().await?.external_manager, None);
    let deployment = format!("deployment/{}", names::worker("w", REGION));
    let scaled = ["scale", "-n", "owned", &deployment, "--replicas=3"];
    world.kubectl(&scaled).await?;
    let refused = workers.set(5, &nobody, false).await?;
    ensure!(refused == ScaleOutcome::ManagedBy("kubectl".into()), "{refused:?}");
    assert_eq!(workers.found().await?.pool.workers, 3, "the operator overwrote the replica count");
    world
        .kubectl(&["scale", "-n", "owned", &deployment, "--replicas=0"])
        .await?;
    let refused = workers.set(5, &nobody, false).await?;
    ensure!(matches!(refused, ScaleOutcome::ManagedBy(_)), "{refused:?}");
    world.kubectl(&scaled).await?;
    // Take over with the same replica count, so that only the field ownership changes.
    ensure!(workers.set(3, &nobody, true).await? == ScaleOutcome::Applied);
    assert_eq!(workers.found().await?.external_manager, None);
    ensure!(workers.set(1, &nobody, false).await? == ScaleOutcome::Applied);
    assert_eq!(workers.found().await?.pool.workers, 1);
    world.end()
}
