//! The residency benchmark's fixture: three stores under one policy, in a namespace that is
//! restricted to that policy.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::history::History;
use super::sample::Sample;
use crate::failover::inject::Victim;
use crate::harness::{Harness, PATIENCE, Scope, condition, instances};
use crate::topology::NODES;

/// The name of both the policy and the namespace.
pub const NAME: &str = "bench-residency";
pub const STORES: [&str; 3] = ["alpha", "beta", "gamma"];
/// The regions that the policy permits.
pub const PERMITTED: [&str; 2] = ["us-west", "us-east"];
/// The node label by which the sample Regions select their nodes.
pub const REGION: &str = "topology.kubernetes.io/region";
/// The longest that a measured event may take before the run counts as failed.
pub const LIMIT: Duration = Duration::from_secs(60);

/// A scheduled instance of one of the stores.
#[derive(Clone, Debug)]
pub struct Copy {
    pub store: String,
    pub name: String,
    pub node: String,
    pub primary: bool,
    /// The store's election term when the instance was listed.
    pub term: i64,
}

/// The namespace, stores and status history of the residency benchmark.
pub struct Ground {
    pub harness: Harness,
    pub scope: Scope,
    pub history: History,
}

impl Ground {
    /// Creates the policy, namespace and stores if necessary, and waits until the stores are
    /// healthy.
    pub async fn make(harness: Harness) -> Result<Self> {
        permit(&harness, &PERMITTED).await?;
        relabel_all(&harness).await?;
        may_be_stopped(&harness, 100).await?;
        let scope = harness.keep_namespace(NAME).await?;
        let labelled = json!({
            "apiVersion": "v1", "kind": "Namespace",
            "metadata": { "name": NAME, "labels": {
                "pod-security.kubernetes.io/enforce": "restricted", "domicile.dev/residency": NAME,
            } },
        });
        scope.apply(&labelled).await?;
        for store in STORES {
            scope.apply(&manifest(&scope, store)).await?;
        }
        let history = History::begin(&scope);
        let ground = Self {
            harness,
            scope,
            history,
        };
        ground.whole().await?;
        Ok(ground)
    }

    /// Waits until every store has three instances and is `Ready`, `Resident` and `Available`.
    pub async fn whole(&self) -> Result<()> {
        let each = STORES.map(|store| async move {
            let well = |s: &kube::api::DynamicObject| {
                let current =
                    s.data["status"]["observedGeneration"].as_i64() == s.metadata.generation;
                let good = ["Ready", "Resident", "Available"]
                    .iter()
                    .all(|kind| condition(s, kind).is_some_and(|c| c.0 == "True"));
                current && good && instances(s).is_ok_and(|all| all.len() == 3)
            };
            self.scope.wait(store, PATIENCE * 3, well).await
        });
        futures::future::try_join_all(each).await?;
        Ok(())
    }

    /// Lists the instances of all stores.
    pub async fn copies(&self) -> Result<Vec<Copy>> {
        let mut all = Vec::new();
        for store in STORES {
            let found = self.scope.stores().get(store).await?;
            let primary = found.data["status"]["primary"].as_str().unwrap_or_default();
            let term = found.data["status"]["term"].as_i64().unwrap_or_default();
            let ours = ListParams::default().labels(&format!("domicile.dev/store={store}"));
            for pod in self.scope.api::<Pod>().list(&ours).await? {
                let node = pod.spec.as_ref().and_then(|s| s.node_name.clone());
                all.push(Copy {
                    store: store.to_owned(),
                    name: pod.name_any(),
                    node: node
                        .with_context(|| format!("pod {} is not scheduled", pod.name_any()))?,
                    primary: pod.name_any() == primary,
                    term,
                });
            }
        }
        Ok(all)
    }

    /// Patches a node's labels. A null value removes the label.
    pub async fn label(&self, node: &str, labels: &Value) -> Result<()> {
        label(&self.harness, node, labels).await
    }

    /// Measures the time from `start` until the `Resident` condition of `owner` reports the victim
    /// pod, and until `process_name` no longer runs in that pod. Fails if either does not happen.
    pub async fn outside(
        &self,
        owner: &str,
        victim: &Victim,
        program: &str,
        begin: Instant,
    ) -> Result<Sample> {
        let said = format!("{} is on node {}", victim.pod, victim.node);
        let found = self.history.first(owner, begin, LIMIT, |s| {
            s.resident.0 == "False" && s.resident.2.contains(&said)
        });
        let (found, stopped) = tokio::join!(found, stopped(victim, program));
        let seconds = |at: Instant| at.duration_since(begin).as_secs_f64();
        let fenced = stopped.map(seconds)?;
        // The pod can be gone before the operator reports it.
        let found = found.map(seconds).with_context(|| {
            format!(
                "{said}: stopped after {fenced:.2} s, but never reported in the Resident condition"
            )
        })?;
        Ok(Sample::judged(found, fenced, said))
    }

    /// Restores the policy and the node labels.
    pub async fn heal(&self) -> Result<()> {
        permit(&self.harness, &PERMITTED).await?;
        relabel_all(&self.harness).await
    }

    /// Reverts the changes that [`Self::set_up`] made to the operator and the nodes, and deletes
    /// the stores.
    pub async fn leave(&self) -> Result<()> {
        self.heal().await?;
        may_be_stopped(&self.harness, 10).await?;
        self.scope.remove().await
    }
}

/// Waits until `process_name` no longer runs in the pod, and returns that time.
async fn stopped(victim: &Victim, program: &str) -> Result<Instant> {
    let begin = Instant::now();
    while victim.runs(program)? {
        ensure!(
            begin.elapsed() < LIMIT,
            "{} is still running after {LIMIT:?}",
            victim.pod
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(Instant::now())
}

/// Returns the manifest of a store with two instances in us-west and one in us-east.
#[must_use]
pub fn manifest(scope: &Scope, store: &str) -> Value {
    scope.manifest(store, &[("us-west", 2), ("us-east", 1)], |s| {
        s["spec"]["residencyPolicyRef"]["name"] = json!(NAME);
    })
}

/// Applies the policy so that it permits these regions.
pub async fn permit(harness: &Harness, regions: &[&str]) -> Result<()> {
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
    harness.bed.apply(&policy.to_string()).await.map(drop)
}

/// Sets the percentage of stores that the operator may stop within 15 minutes. The benchmark needs
/// it to stop all of them repeatedly.
async fn may_be_stopped(harness: &Harness, percent: u8) -> Result<()> {
    let operator = "deployment/domicile-operator";
    let bound = format!("DOMICILE_RESIDENCY_MOST_STOPPED={percent}");
    for call in [
        ["set", "env", operator, &bound],
        ["rollout", "status", operator, "--timeout=3m"],
    ] {
        let call = [&call[..], &["-n", "domicile-system"]].concat();
        harness.bed.kubectl(&call).await?;
    }
    Ok(())
}

async fn label(harness: &Harness, node: &str, labels: &Value) -> Result<()> {
    let nodes: Api<Node> = Api::all(harness.client());
    let patch = Patch::Merge(json!({ "metadata": { "labels": labels } }));
    nodes.patch(node, &PatchParams::default(), &patch).await?;
    Ok(())
}

async fn relabel_all(harness: &Harness) -> Result<()> {
    for node in NODES {
        label(harness, node.name, &json!({ REGION: node.region.label })).await?;
    }
    Ok(())
}
