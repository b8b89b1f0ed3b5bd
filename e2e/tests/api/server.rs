//! Smoke test for the API server that `testbed api` also starts: pods are scheduled onto the fake
//! nodes.

use anyhow::{Context, Result, ensure};
use domicile_testbed::run::wait_until;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use kube::api::{ListParams, PostParams};
use serde_json::json;

use super::fixture::{ApiFixture, POLL_INTERVAL, WAIT_TIMEOUT};

pub(super) async fn runs_pods_on_fake_nodes(fixture: &ApiFixture) -> Result<()> {
    let nodes = Api::<Node>::all(fixture.client());
    let nodes = nodes.list(&ListParams::default()).await?;
    assert_eq!(nodes.items.len(), 6);
    let pods: Api<Pod> = Api::default_namespaced(fixture.client());
    let pod: Pod = serde_json::from_value(json!({
        "metadata": {"name": "demo"},
        "spec": {
            "nodeSelector": {"topology.kubernetes.io/region": "eu-central-1"},
            "containers": [{"name": "c", "image": "anything"}],
        },
    }))?;
    pods.create(&PostParams::default(), &pod).await?;
    wait_until("the pod to run", WAIT_TIMEOUT, POLL_INTERVAL, || async {
        let pod = pods.get("demo").await?;
        let node = pod.spec.and_then(|s| s.node_name);
        let phase = pod.status.and_then(|s| s.phase).context("no phase")?;
        ensure!(
            phase == "Running" && node.as_deref() == Some("c1"),
            "{phase} on {node:?}"
        );
        Ok(())
    })
    .await
}
