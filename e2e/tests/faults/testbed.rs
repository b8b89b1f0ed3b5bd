//! Runs a store on the test bed, under the real operator and kubelets.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use domicile::api::{PrivacyDataStore, names};
use domicile_benchmarks::failover::inject::{TargetPod, request_switchover};
use domicile_benchmarks::failover::store::app_target;
use domicile_benchmarks::failover::target::ConnectionTarget;
use domicile_benchmarks::residency::fixture::{
    REGION_LABEL, patch_node_labels, restore_region_labels, set_max_stopped_percent,
};
use domicile_test_support::harness::{Harness, TestNamespace};
use domicile_testbed::faults::Partition;
use domicile_testbed::provisioner::elastic;
use domicile_testbed::topology::NODES;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume, Pod};
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use crate::campaign::Campaign;
use crate::driver::{Driver, Instance, Observation, STORE, VOLUME_MIB};
use crate::plan::{Fault, Placement, Plan, Step, Target};
use crate::runner::{self, Outcome};
use crate::volume;

/// The name of both the namespace and the policy.
const NAME: &str = "e2e-faults";
const FORBIDDEN_REGION_LABEL: &str = "eu-central-1";

#[test]
#[ignore = "make soak: each fault takes several seconds"]
fn stores_recover_from_random_faults() -> Result<()> {
    Campaign::from_env(100, 1)?.run(run_plan)
}

/// The runner limits how long a primary serves on a mislabeled node.
#[test]
#[ignore = "make soak: three outages"]
fn mislabeled_primary_stops_in_time_without_successor() -> Result<()> {
    let mislabel = [
        Step::Inject(Fault::Mislabel, Target::Primary),
        Step::Pause(Duration::from_secs(8)),
        Step::Undo(0),
        Step::Undo(0),
        Step::Verify,
    ];
    let partition = |target| Step::Inject(Fault::Partition, target);
    let steps = [
        // The only other instance that may be the primary is unreachable.
        &[partition(Target::Standby(0)), Step::Verify][..],
        &mislabel,
        // The same, just after a failover.
        &[partition(Target::Primary), Step::Verify],
        &mislabel,
        // No standby is reachable.
        &[partition(Target::Standby(0)), partition(Target::Standby(0))],
        &mislabel,
    ];
    let plan = Plan {
        placement: Placement::STANDBY_ONLY_REGION,
        steps: steps.concat(),
    };
    println!("{}", run_plan(&plan)?.into_result()?);
    Ok(())
}

fn run_plan(plan: &Plan) -> Result<Outcome> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(async {
        let harness = Harness::attach().await?;
        prepare_operator(&harness).await?;
        let mut driver = TestBedDriver::start(&harness, plan.placement).await?;
        let outcome = Box::pin(runner::run(&mut driver, plan)).await;
        harness.testbed.heal_all().await?;
        restore_region_labels(&harness).await?;
        driver.scope.remove().await?;
        outcome
    })
}

/// Moves the operator to the region without instances, where no fault hits it, and lets it stop any
/// number of stores.
async fn prepare_operator(harness: &Harness) -> Result<()> {
    let selector = json!({ "nodeSelector": { "kubernetes.io/hostname": "c1" } });
    let patch = json!({ "spec": { "template": { "spec": selector } } }).to_string();
    let operator = ["-n", "domicile-system", "deployment/domicile-operator"];
    let arguments = [&["patch", "--patch", &patch], &operator[..]].concat();
    harness.testbed.kubectl(&arguments).await?;
    set_max_stopped_percent(harness, 100).await
}

struct TestBedDriver {
    scope: TestNamespace,
    application: ConnectionTarget,
    /// By node. The operator may delete the pod before it is thawed.
    frozen: BTreeMap<String, TargetPod>,
}

impl TestBedDriver {
    async fn start(harness: &Harness, placement: Placement) -> Result<Self> {
        let scope = harness.fresh_namespace(NAME).await?;
        let regions = Vec::from_iter(placement.regions().map(|(region, _)| region));
        let primary_regions = regions.iter().filter(|r| placement.permits_primary(r));
        let policy = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy",
            "metadata": { "name": NAME },
            "spec": { "basis": "Policy", "citation": "End-to-end tests", "permits": [
                { "data": "Primary", "regions": Vec::from_iter(primary_regions) },
                { "data": "Standby", "regions": regions },
            ] },
        });
        scope.apply(&policy).await?;
        let counts = placement.regions();
        let counts = counts.map(|(region, count)| Ok((region, i32::try_from(count)?)));
        let counts = counts.collect::<Result<Vec<_>>>()?;
        let store = scope.store_manifest(STORE, &counts, |store| {
            let spec = &mut store["spec"];
            spec["residencyPolicyRef"]["name"] = json!(NAME);
            spec["durability"] = json!("Required");
            spec["storage"] =
                json!({ "size": format!("{VOLUME_MIB}Mi"), "storageClassName": elastic::CLASS });
        });
        scope.apply(&store).await?;
        scope.wait_for_ready(STORE).await?;
        Ok(Self {
            application: app_target(&scope, STORE).await?,
            scope,
            frozen: BTreeMap::new(),
        })
    }

    /// Returns the instance that a volume belongs to, if it is one of the store's.
    fn instance_of(&self, volume: &PersistentVolume, pods: &[Pod]) -> Option<Instance> {
        let spec = volume.spec.as_ref()?;
        let claim = spec.claim_ref.as_ref()?;
        let is_bound = volume.status.as_ref()?.phase.as_deref() == Some("Bound");
        (is_bound && claim.namespace.as_deref() == Some(NAME)).then_some(())?;
        let name = claim.name.clone()?;
        let path = std::path::PathBuf::from(&spec.local.as_ref()?.path);
        let layout = self.scope.harness().testbed.layout();
        let mut nodes = NODES.iter();
        let node = nodes.find(|node| path.starts_with(layout.volumes(node.name)))?;
        let pod = pods.iter().find(|pod| pod.name_any() == name);
        Some(Instance {
            address: pod.and_then(|pod| pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()),
            name,
            node: node.name.to_owned(),
            region: node.region.name,
            volume: path,
        })
    }

    /// Fails if the pod or the process is not running.
    async fn hit_pod(&mut self, fault: Fault, instance: &Instance) -> Result<()> {
        let pod = TargetPod::find(&self.scope, &instance.name).await?;
        if fault == Fault::KillPostgres {
            pod.kill_postmaster()
        } else if fault == Fault::KillPod {
            pod.kill()?;
            // After repeated kills, the kubelet would wait for up to five minutes.
            pod.delete(&self.scope, Some(0)).await
        } else {
            pod.set_frozen(true).await?;
            self.frozen.insert(instance.node.clone(), pod);
            Ok(())
        }
    }
}

impl Driver for TestBedDriver {
    const HAS_OPERATOR: bool = true;

    fn application(&self) -> ConnectionTarget {
        self.application.clone()
    }

    async fn observe(&mut self) -> Result<Observation> {
        let all = ListParams::default();
        let pods = self.scope.api::<Pod>().list(&all).await?.items;
        let volumes = Api::<PersistentVolume>::all(self.scope.harness().client());
        let volumes = volumes.list(&all).await?;
        let instances = volumes.iter().filter_map(|v| self.instance_of(v, &pods));
        let mut instances = Vec::from_iter(instances);
        // Sorted as in the placement, so that an index selects the same region as on this machine.
        instances.sort_by_key(|i| (i.region != "us-west", i.name.clone()));
        let config_maps = self.scope.api::<ConfigMap>();
        Ok(Observation {
            instances,
            store: self.scope.api::<PrivacyDataStore>().get(STORE).await?,
            witness: config_maps.get(&names::witness(STORE)).await?,
        })
    }

    async fn inject(&mut self, fault: Fault, instance: &Instance) -> Result<bool> {
        let (harness, node) = (self.scope.harness(), &instance.node);
        match fault {
            Fault::KillPod | Fault::KillPostgres | Fault::Freeze => {
                return Ok(self.hit_pod(fault, instance).await.is_ok());
            }
            Fault::Switchover => request_switchover(&self.scope, STORE, &instance.name).await?,
            Fault::Partition => {
                harness
                    .testbed
                    .partition_node(node, Partition::BOTH)
                    .await?;
            }
            Fault::Mislabel => {
                let labels = json!({ REGION_LABEL: FORBIDDEN_REGION_LABEL });
                patch_node_labels(harness, node, &labels).await?;
            }
            Fault::FullVolume => volume::fill(&instance.volume).await?,
        }
        Ok(true)
    }

    async fn undo(&mut self, fault: Fault, instance: &Instance) -> Result<()> {
        let (harness, node) = (self.scope.harness(), &instance.node);
        match fault {
            Fault::Freeze => {
                let pod = self.frozen.remove(node).context("no pod is frozen")?;
                // A pod that has been deleted has no cgroup. Any other stays unready, which the
                // runner reports.
                let _ = pod.set_frozen(false).await;
            }
            Fault::Partition => harness.testbed.heal_node(node).await?,
            Fault::Mislabel => {
                let region = domicile_testbed::testbed::find_region(instance.region)?;
                patch_node_labels(harness, node, &json!({ REGION_LABEL: region.label })).await?;
            }
            Fault::FullVolume => volume::free_space(&instance.volume)?,
            Fault::KillPod | Fault::KillPostgres | Fault::Switchover => {}
        }
        Ok(())
    }

    async fn log(&self, instance: &Instance) -> Result<String> {
        let arguments = ["logs", "--request-timeout=5s", "-n", NAME, &instance.name];
        self.scope.harness().testbed.kubectl(&arguments).await
    }
}
