//! Tests, with the real Kubernetes controllers, which worker pods a scale-in removes and which
//! field manager owns the replica count.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use domicile::api::RightsWorkflow;
use domicile::api::names::rights as names;
use domicile::operator::common::events::Recorder;
use domicile::operator::workflow::scaling::pools::{self, ObservedPool};
use domicile::operator::workflow::scaling::scale::{ScaleOutcome, ScaleRequest, scale};
use domicile::rules::scaling::{DesiredWorkers, ScalingDriver, ScalingReason};
use domicile_testbed::run::{step, wait_until};
use futures::future::try_join_all;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{ListParams, Patch, PatchParams};
use kube::runtime::events::Reporter;
use kube::{Api, ResourceExt};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use serde_json::json;

use super::fixture::{ApiFixture, POLL_INTERVAL, TestNamespace, WAIT_TIMEOUT};

const REGION: &str = "us-west";
/// The number of workers before each scale-in.
const INITIAL_WORKERS: u32 = 6;

/// The worker Deployment of one workflow. Its pods run no containers.
struct WorkerPool<'a> {
    namespace: &'a TestNamespace<'a>,
    workflow: RightsWorkflow,
    recorder: Recorder,
}

impl<'a> WorkerPool<'a> {
    async fn create(namespace: &'a TestNamespace<'a>, name: &str) -> Result<Self> {
        let workflow: RightsWorkflow = serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow",
            "metadata": { "name": name, "namespace": namespace.name, "uid": format!("uid-{name}") },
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
            "metadata": { "name": names::worker(name, REGION), "namespace": namespace.name, "labels": labels },
            "spec": {
                "replicas": 0, "selector": { "matchLabels": labels },
                "template": {
                    "metadata": { "labels": labels },
                    "spec": { "containers": [{ "name": "worker", "image": "anything" }] },
                },
            },
        });
        let deployments = namespace.api::<Deployment>();
        let params = PatchParams::apply("domicile-operator");
        let deployment_name = names::worker(name, REGION);
        deployments
            .patch(&deployment_name, &params, &Patch::Apply(deployment))
            .await?;
        let reporter = Reporter {
            controller: "domicile.dev/operator".into(),
            instance: Some("tests".into()),
        };
        Ok(Self {
            namespace,
            workflow,
            recorder: Recorder::new(namespace.fixture.client(), reporter),
        })
    }

    fn deployments(&self) -> Api<Deployment> {
        self.namespace.api()
    }

    async fn observed_pool(&self) -> Result<ObservedPool> {
        let name = names::worker(&self.workflow.name_any(), REGION);
        let deployment = self.deployments().get(&name).await?;
        let observed = pools::observe_pools(&self.workflow, &[deployment.into()], &BTreeSet::new());
        observed
            .into_iter()
            .next()
            .context("the pool was not found")
    }

    async fn scale_to(
        &self,
        workers: u32,
        busy: &BTreeSet<String>,
        takes_over: bool,
    ) -> Result<ScaleOutcome> {
        let observed = self.observed_pool().await?;
        let desired = DesiredWorkers {
            region: REGION.into(),
            workers,
            needed: Some(workers),
            reason: ScalingReason::Backlog(ScalingDriver::Idle),
        };
        let change = ScaleRequest {
            workflow: &self.workflow,
            observed: &observed,
            desired: &desired,
            busy,
            take_over: takes_over,
        };
        // Status updates by the Deployment controller can use up all attempts. The operator then
        // retries in its next reconcile.
        wait_until(
            "the write to be accepted",
            WAIT_TIMEOUT,
            POLL_INTERVAL,
            || async {
                let scaled = scale(&self.namespace.fixture.client(), &self.recorder, &change).await;
                ensure!(!matches!(scaled, ScaleOutcome::Failed(_)), "{scaled:?}");
                Ok(scaled)
            },
        )
        .await
    }

    /// Waits until exactly `workers` pods exist and are running, and returns their names.
    async fn wait_for_workers(&self, workers: u32) -> Result<Vec<String>> {
        let pods = self.namespace.api::<Pod>();
        let selector = format!("domicile.dev/workflow={}", self.workflow.name_any());
        let selector = ListParams::default().labels(&selector);
        wait_until("the workers", WAIT_TIMEOUT, POLL_INTERVAL, || async {
            let list = pods.list(&selector).await?;
            let active = list.iter();
            let active = active.filter(|p| p.metadata.deletion_timestamp.is_none());
            let active: Vec<&Pod> = active.collect();
            let running = active.iter().filter(|p| {
                let phase = p.status.as_ref().and_then(|s| s.phase.as_deref());
                phase == Some("Running")
            });
            let counts = (active.len(), running.count());
            let expected = usize::try_from(workers)?;
            ensure!(
                counts == (expected, expected),
                "{counts:?} instead of {workers}"
            );
            Ok(active.into_iter().map(ResourceExt::name_any).collect())
        })
        .await
    }

    /// Scales out, marks a random subset of workers as busy, scales in, and checks that the busy
    /// workers remain.
    async fn scale_in(&self, rng: &mut StdRng) -> Result<()> {
        ensure!(
            self.scale_to(INITIAL_WORKERS, &BTreeSet::new(), false)
                .await?
                == ScaleOutcome::Applied
        );
        let mut workers = self.wait_for_workers(INITIAL_WORKERS).await?;
        workers.shuffle(rng);
        let busy = workers.iter().take(rng.random_range(0..workers.len()));
        let busy: BTreeSet<String> = busy.cloned().collect();
        let desired = rng.random_range(0..INITIAL_WORKERS);
        ensure!(self.scale_to(desired, &busy, false).await? == ScaleOutcome::Applied);
        let remaining = desired.max(u32::try_from(busy.len())?);
        let remaining: BTreeSet<String> = self
            .wait_for_workers(remaining)
            .await?
            .into_iter()
            .collect();
        ensure!(
            busy.is_subset(&remaining),
            "a busy worker was removed: before {workers:?}, busy {busy:?}, remaining {remaining:?}"
        );
        Ok(())
    }
}

async fn scale_ins_keep_busy_workers(
    fixture: &ApiFixture,
    concurrency: u64,
    rounds: usize,
) -> Result<()> {
    let namespace = fixture.create_namespace("workers").await?;
    let runs = (0..concurrency).map(|n| {
        let namespace = &namespace;
        async move {
            let workers = WorkerPool::create(namespace, &format!("w{n}")).await?;
            let mut rng = StdRng::seed_from_u64(n);
            for _ in 0..rounds {
                workers.scale_in(&mut rng).await?;
            }
            anyhow::Ok(())
        }
    });
    try_join_all(runs).await.map(drop)
}

#[tokio::test]
async fn scaling_keeps_busy_workers_and_external_replica_counts() -> Result<()> {
    let fixture = ApiFixture::without_crds().await?;
    step("scale-ins", scale_ins_keep_busy_workers(&fixture, 4, 3)).await?;
    let external = respects_external_replica_count_until_takeover(&fixture);
    step("external replica count", Box::pin(external)).await?;
    fixture.shut_down()
}

#[tokio::test]
#[ignore = "make soak: a thousand scale-ins"]
async fn thousand_scale_ins_keep_busy_workers() -> Result<()> {
    let fixture = ApiFixture::without_crds().await?;
    scale_ins_keep_busy_workers(&fixture, 20, 50).await?;
    fixture.shut_down()
}

/// The other field manager could be an autoscaler or a user who runs `kubectl scale`.
async fn respects_external_replica_count_until_takeover(fixture: &ApiFixture) -> Result<()> {
    let namespace = fixture.create_namespace("owned").await?;
    let workers = WorkerPool::create(&namespace, "w").await?;
    let none_busy = BTreeSet::new();
    ensure!(workers.scale_to(2, &none_busy, false).await? == ScaleOutcome::Applied);
    assert_eq!(workers.observed_pool().await?.external_manager, None);
    let deployment = format!("deployment/{}", names::worker("w", REGION));
    let scale_args = ["scale", "-n", "owned", &deployment, "--replicas=3"];
    fixture.kubectl(&scale_args).await?;
    let outcome = workers.scale_to(5, &none_busy, false).await?;
    ensure!(
        outcome == ScaleOutcome::ManagedBy("kubectl".into()),
        "{outcome:?}"
    );
    assert_eq!(
        workers.observed_pool().await?.pool.workers,
        3,
        "the operator overwrote the replica count"
    );
    fixture
        .kubectl(&["scale", "-n", "owned", &deployment, "--replicas=0"])
        .await?;
    let outcome = workers.scale_to(5, &none_busy, false).await?;
    ensure!(matches!(outcome, ScaleOutcome::ManagedBy(_)), "{outcome:?}");
    fixture.kubectl(&scale_args).await?;
    // Take over with the same replica count, so that only the field ownership changes.
    ensure!(workers.scale_to(3, &none_busy, true).await? == ScaleOutcome::Applied);
    assert_eq!(workers.observed_pool().await?.external_manager, None);
    ensure!(workers.scale_to(1, &none_busy, false).await? == ScaleOutcome::Applied);
    assert_eq!(workers.observed_pool().await?.pool.workers, 1);
    Ok(())
}
