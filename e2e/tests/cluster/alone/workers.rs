//! Tests that workers run on reachable nodes while a node is partitioned.

use anyhow::{Context, Result, ensure};
use domicile_benchmarks::rights::workflow::workflows;
use domicile_test_support::harness::{DEFAULT_TIMEOUT, Harness, TestNamespace};
use domicile_testbed::faults::Partition;
use domicile_testbed::run::wait_until;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use super::nodes::set_cordoned;
use crate::POLL_INTERVAL;
use crate::shared::scaling::{WORKFLOW, deploy_workflow};

const WORKER_SELECTOR: &str = "app.kubernetes.io/component=worker";
const UNSTARTED_LABEL: &str = "domicile.dev/unstarted-worker";

fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

/// Returns a node in us-west that does not run the operator.
async fn find_spare_node(harness: &Harness) -> Result<&'static str> {
    let pods = Api::<Pod>::namespaced(harness.client(), "domicile-system");
    let pods = pods.list(&ListParams::default()).await?.items;
    let mut nodes = ["w1", "w2", "w3"].into_iter();
    let spare = nodes.find(|node| pods.iter().all(|pod| node_of(pod) != Some(node)));
    spare.context("every node in us-west runs the operator")
}

async fn list_workers(scope: &TestNamespace) -> Result<Vec<Pod>> {
    let selector = ListParams::default().labels(WORKER_SELECTOR);
    Ok(scope.api::<Pod>().list(&selector).await?.items)
}

/// Waits until the whole pool is ready on other nodes than `node`, and returns the pods that remain
/// on that node.
async fn wait_for_pool_outside(scope: &TestNamespace, node: &str) -> Result<Vec<Pod>> {
    wait_until("three workers", DEFAULT_TIMEOUT, POLL_INTERVAL, || async {
        let workers = list_workers(scope).await?.into_iter();
        let (on_node, others): (Vec<_>, Vec<_>) = workers.partition(|p| node_of(p) == Some(node));
        let statuses = others.iter().flat_map(|pod| &pod.status);
        let conditions = statuses.flat_map(|status| &status.conditions).flatten();
        let ready = conditions
            .filter(|c| c.type_ == "Ready" && c.status == "True")
            .count();
        ensure!(ready == 3, "{ready} workers are ready outside {node}");
        Ok(on_node)
    })
    .await
}

/// The scheduler spreads a pool of three over all nodes of the region, including the one that it
/// does not know to be unreachable yet. A burst might need only two workers, so this raises `min`.
#[tokio::test]
#[ignore = "make soak: waits for a worker that never starts"]
async fn replaces_worker_that_a_scale_out_placed_on_an_unreachable_node() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-workers").await?;
    let node = find_spare_node(&harness).await?;
    set_cordoned(&harness, &[node], true).await?;
    let deployed = deploy_workflow(&scope, &[("us-west", 2)]).await;
    set_cordoned(&harness, &[node], false).await?;
    deployed?;

    harness
        .testbed
        .partition_node(node, Partition::BOTH)
        .await?;
    let stranded = async {
        let pools = json!([{ "region": "us-west", "min": 3, "max": 3 }]);
        let patch = Patch::Merge(json!({ "spec": { "workers": { "pools": pools } } }));
        workflows(&scope)
            .patch(WORKFLOW, &PatchParams::default(), &patch)
            .await?;
        wait_for_pool_outside(&scope, node).await
    };
    let stranded = stranded.await;
    harness.testbed.heal_node(node).await?;
    let stranded = stranded?;
    ensure!(
        stranded.len() == 1,
        "{} workers were placed on {node}",
        stranded.len()
    );
    ensure!(
        stranded[0].labels().contains_key(UNSTARTED_LABEL),
        "the operator did not replace the worker"
    );

    wait_until("the node", DEFAULT_TIMEOUT, POLL_INTERVAL, || async {
        let mut workers = list_workers(&scope).await?.into_iter();
        let is_avoided = workers.any(|pod| pod.labels().contains_key(UNSTARTED_LABEL));
        ensure!(!is_avoided, "workers still avoid {node}");
        Ok(())
    })
    .await?;
    scope.remove_in_background().await
}
