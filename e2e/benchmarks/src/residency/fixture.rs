//! The residency benchmark's fixture: three stores under one policy, in a namespace that is
//! restricted to that policy.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use domicile_test_support::harness::{
    DEFAULT_TIMEOUT, Harness, TestNamespace, condition, instances,
};
use domicile_testbed::topology::NODES;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::history::StatusHistory;
use super::sample::ViolationSample;
use crate::failover::inject::TargetPod;

/// The name of both the policy and the namespace.
pub const NAME: &str = "bench-residency";
pub const STORES: [&str; 3] = ["alpha", "beta", "gamma"];
/// The regions that the policy permits.
pub const PERMITTED_REGIONS: [&str; 2] = ["us-west", "us-east"];
/// The node label by which the sample Regions select their nodes.
pub const REGION_LABEL: &str = "topology.kubernetes.io/region";
/// The longest that a measured event may take before the run counts as failed.
pub const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// A scheduled instance of one of the stores.
#[derive(Clone, Debug)]
pub struct RunningInstance {
    pub store: String,
    pub name: String,
    pub node: String,
    pub is_primary: bool,
    /// The store's election term when the instance was listed.
    pub term: i64,
}

/// The namespace, stores and status history of the residency benchmark.
pub struct ResidencyFixture {
    pub harness: Harness,
    pub scope: TestNamespace,
    pub history: StatusHistory,
}

impl ResidencyFixture {
    /// Creates the policy, namespace and stores if necessary, and waits until the stores are
    /// healthy.
    pub async fn set_up(harness: Harness) -> Result<Self> {
        apply_policy(&harness, &PERMITTED_REGIONS).await?;
        restore_region_labels(&harness).await?;
        set_max_stopped_percent(&harness, 100).await?;
        let scope = harness.ensure_namespace(NAME).await?;
        let namespace = json!({
            "apiVersion": "v1", "kind": "Namespace",
            "metadata": { "name": NAME, "labels": {
                "pod-security.kubernetes.io/enforce": "restricted", "domicile.dev/residency": NAME,
            } },
        });
        scope.apply(&namespace).await?;
        for store in STORES {
            scope.apply(&store_manifest(&scope, store)).await?;
        }
        let history = StatusHistory::start(&scope);
        let fixture = Self {
            harness,
            scope,
            history,
        };
        fixture.wait_for_healthy().await?;
        Ok(fixture)
    }

    /// Waits until every store has three instances and is `Ready`, `Resident` and `Available`.
    pub async fn wait_for_healthy(&self) -> Result<()> {
        let waits = STORES.map(|store| async move {
            let is_healthy = |s: &kube::api::DynamicObject| {
                let is_current =
                    s.data["status"]["observedGeneration"].as_i64() == s.metadata.generation;
                let conditions_true = ["Ready", "Resident", "Available"]
                    .iter()
                    .all(|kind| condition(s, kind).is_some_and(|c| c.0 == "True"));
                is_current
                    && conditions_true
                    && instances(s).is_ok_and(|entries| entries.len() == 3)
            };
            self.scope
                .wait_for_store(store, DEFAULT_TIMEOUT * 3, is_healthy)
                .await
        });
        futures::future::try_join_all(waits).await?;
        Ok(())
    }

    /// Lists the instances of all stores.
    pub async fn list_instances(&self) -> Result<Vec<RunningInstance>> {
        let mut running = Vec::new();
        for store in STORES {
            let object = self.scope.stores().get(store).await?;
            let primary = object.data["status"]["primary"]
                .as_str()
                .unwrap_or_default();
            let term = object.data["status"]["term"].as_i64().unwrap_or_default();
            let selector = ListParams::default().labels(&format!("domicile.dev/store={store}"));
            for pod in self.scope.api::<Pod>().list(&selector).await? {
                let node = pod.spec.as_ref().and_then(|s| s.node_name.clone());
                running.push(RunningInstance {
                    store: store.to_owned(),
                    name: pod.name_any(),
                    node: node
                        .with_context(|| format!("pod {} is not scheduled", pod.name_any()))?,
                    is_primary: pod.name_any() == primary,
                    term,
                });
            }
        }
        Ok(running)
    }

    /// Patches a node's labels. A null value removes the label.
    pub async fn label_node(&self, node: &str, labels: &Value) -> Result<()> {
        patch_node_labels(&self.harness, node, labels).await
    }

    /// Measures the time from `start` until the `Resident` condition of `owner` reports the victim
    /// pod, and until `process_name` no longer runs in that pod. Fails if either does not happen.
    pub async fn measure_violation(
        &self,
        owner: &str,
        victim: &TargetPod,
        process_name: &str,
        start: Instant,
    ) -> Result<ViolationSample> {
        let expected_message = format!("{} is on node {}", victim.pod, victim.node);
        let detected = self
            .history
            .wait_for_snapshot(owner, start, MEASUREMENT_TIMEOUT, |s| {
                s.resident.0 == "False" && s.resident.2.contains(&expected_message)
            });
        let (detected, stopped_at) = tokio::join!(detected, wait_for_exit(victim, process_name));
        let seconds = |at: Instant| at.duration_since(start).as_secs_f64();
        let fenced = stopped_at.map(seconds)?;
        // The pod can be gone before the operator reports it.
        let detected = detected.map(seconds).with_context(|| {
            format!(
                "{expected_message}: stopped after {fenced:.2} s, but never reported in the Resident condition"
            )
        })?;
        Ok(ViolationSample::evaluate(
            detected,
            fenced,
            expected_message,
        ))
    }

    /// Restores the policy and the node labels.
    pub async fn heal(&self) -> Result<()> {
        apply_policy(&self.harness, &PERMITTED_REGIONS).await?;
        restore_region_labels(&self.harness).await
    }

    /// Reverts the changes that [`Self::set_up`] made to the operator and the nodes, and deletes
    /// the stores.
    pub async fn tear_down(&self) -> Result<()> {
        self.heal().await?;
        set_max_stopped_percent(&self.harness, 10).await?;
        self.scope.remove().await
    }
}

/// Waits until `process_name` no longer runs in the pod, and returns that time.
async fn wait_for_exit(victim: &TargetPod, process_name: &str) -> Result<Instant> {
    let start = Instant::now();
    while victim.has_process(process_name)? {
        ensure!(
            start.elapsed() < MEASUREMENT_TIMEOUT,
            "{} is still running after {MEASUREMENT_TIMEOUT:?}",
            victim.pod
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(Instant::now())
}

/// Returns the manifest of a store with two instances in us-west and one in us-east.
#[must_use]
pub fn store_manifest(scope: &TestNamespace, store: &str) -> Value {
    scope.store_manifest(store, &[("us-west", 2), ("us-east", 1)], |s| {
        s["spec"]["residencyPolicyRef"]["name"] = json!(NAME);
    })
}

/// Applies the policy so that it permits these regions.
pub async fn apply_policy(harness: &Harness, regions: &[&str]) -> Result<()> {
    let policy = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy",
        "metadata": { "name": NAME },
        "spec": { "basis": "Policy", "citation": "Bench", "permits": [
            { "data": "Primary", "regions": regions },
            { "data": "Standby", "regions": regions },
            { "data": "Gateway", "regions": regions },
            { "data": "Worker", "regions": regions },
        ] },
    });
    harness.testbed.apply(&policy.to_string()).await.map(drop)
}

/// Sets the percentage of stores that the operator may stop within 15 minutes. The benchmark needs
/// it to stop all of them repeatedly.
pub async fn set_max_stopped_percent(harness: &Harness, percent: u8) -> Result<()> {
    let operator = "deployment/domicile-operator";
    let setting = format!("DOMICILE_RESIDENCY_MOST_STOPPED={percent}");
    for args in [
        ["set", "env", operator, &setting],
        ["rollout", "status", operator, "--timeout=3m"],
    ] {
        let args = [&args[..], &["-n", "domicile-system"]].concat();
        harness.testbed.kubectl(&args).await?;
    }
    Ok(())
}

pub async fn patch_node_labels(harness: &Harness, node: &str, labels: &Value) -> Result<()> {
    let nodes: Api<Node> = Api::all(harness.client());
    let patch = Patch::Merge(json!({ "metadata": { "labels": labels } }));
    nodes.patch(node, &PatchParams::default(), &patch).await?;
    Ok(())
}

pub async fn restore_region_labels(harness: &Harness) -> Result<()> {
    for node in NODES {
        patch_node_labels(
            harness,
            node.name,
            &json!({ REGION_LABEL: node.region.label }),
        )
        .await?;
    }
    Ok(())
}
