//! Measures the detection and fencing of a workflow's gateways and workers when their node is
//! relabeled to a forbidden region.
//!
//! The workflow exists only while this case runs. Store instances on the same node also violate the
//! policy, but those are measured in `drift`.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use domicile_test_support::harness::{DEFAULT_TIMEOUT, condition, wait_for};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams};
use serde_json::json;

use super::fixture::{NAME, REGION_LABEL, ResidencyFixture};
use super::sample::ViolationSample;
use crate::failover::inject::TargetPod;
use crate::rights::workflow::workflows;

pub const WORKFLOW: &str = "requests";
/// The store that holds the workflow's ledger.
const STORE: &str = "alpha";
/// The name of a gateway or worker in the host's process list.
const PROCESS_NAME: &str = "domicile";

/// Creates the workflow and waits until it is ready.
pub async fn create_workflow(fixture: &ResidencyFixture) -> Result<()> {
    fixture
        .scope
        .apply(&json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow",
            "metadata": { "name": WORKFLOW, "namespace": NAME },
            "spec": {
                "ledgerRef": { "name": STORE }, "residencyPolicyRef": { "name": NAME },
                "regimes": ["us-ca-ccpa"], "identifiers": ["customerId"],
                "targets": [{ "name": "accounts", "type": "PostgreSQL", "postgresql": {
                    "storeRef": { "name": STORE },
                    "erase": [{ "table": "customer", "where": { "id": "customerId" } }],
                } }],
                "gateway": { "replicas": { "min": 2, "max": 2 } },
                "workers": { "pools": [
                    { "region": "us-west", "min": 2, "max": 2 }, { "region": "us-east", "min": 1, "max": 1 },
                ] },
            },
        }))
        .await?;
    wait_for_workflow_ready(fixture).await
}

/// Deletes the workflow and waits until it is gone.
pub async fn delete_workflow(fixture: &ResidencyFixture) -> Result<()> {
    let api = workflows(&fixture.scope);
    match api.delete(WORKFLOW, &DeleteParams::default()).await {
        Err(kube::Error::Api(e)) if e.is_not_found() => return Ok(()),
        other => other.map(drop)?,
    }
    let deleted = kube::runtime::wait::await_condition(
        api,
        WORKFLOW,
        |w: Option<&kube::api::DynamicObject>| w.is_none(),
    );
    tokio::time::timeout(DEFAULT_TIMEOUT, deleted)
        .await
        .context("timed out waiting for the workflow to be deleted")??;
    Ok(())
}

async fn wait_for_workflow_ready(fixture: &ResidencyFixture) -> Result<()> {
    let ready = wait_for(
        workflows(&fixture.scope),
        WORKFLOW,
        |w: &kube::api::DynamicObject| {
            ["Ready", "Resident"]
                .iter()
                .all(|kind| condition(w, kind).is_some_and(|c| c.0 == "True"))
        },
    );
    tokio::time::timeout(DEFAULT_TIMEOUT, ready)
        .await
        .context("timed out waiting for the workflow to become ready")??;
    Ok(())
}

/// Returns the workflow's pods that are not terminating, each with whether it is a worker.
async fn workflow_pods(fixture: &ResidencyFixture) -> Result<Vec<(TargetPod, bool)>> {
    let selector = ListParams::default().labels(&format!("domicile.dev/workflow={WORKFLOW}"));
    let mut pods = Vec::new();
    for pod in fixture.scope.api::<Pod>().list(&selector).await? {
        if pod.metadata.deletion_timestamp.is_some() {
            continue;
        }
        let component = pod.labels().get("app.kubernetes.io/component");
        let is_worker = component.is_some_and(|c| c == "worker");
        pods.push((
            TargetPod::find(&fixture.scope, &pod.name_any()).await?,
            is_worker,
        ));
    }
    Ok(pods)
}

/// Relabels a worker's node to a forbidden region. Returns a sample for each of the workflow's pods
/// on that node. Fails if a violation is never detected or fenced, or the workflow does not
/// recover.
pub async fn run(fixture: &ResidencyFixture, run_index: usize) -> Result<Vec<ViolationSample>> {
    fixture.wait_for_healthy().await?;
    wait_for_workflow_ready(fixture).await?;
    let pods = workflow_pods(fixture).await?;
    let workers: Vec<&TargetPod> = pods.iter().filter(|(_, w)| *w).map(|(v, _)| v).collect();
    ensure!(!workers.is_empty(), "no worker is running");
    let node = workers[run_index % workers.len()].node.clone();
    let victims: Vec<&TargetPod> = pods
        .iter()
        .map(|(v, _)| v)
        .filter(|v| v.node == node)
        .collect();
    let start = Instant::now();
    fixture
        .label_node(&node, &json!({ REGION_LABEL: "eu-central-1" }))
        .await?;
    let measurements = victims
        .iter()
        .map(|v| fixture.measure_violation(WORKFLOW, v, PROCESS_NAME, start));
    let measured = futures::future::try_join_all(measurements).await;
    let mut alarms = Vec::new();
    for snapshot in fixture.history.since(WORKFLOW, start) {
        if snapshot.resident.1 != "Outside" {
            continue;
        }
        // A rejection message uses the same separator for its own parts.
        let reported = snapshot
            .resident
            .2
            .split("; ")
            .filter(|message| message.contains(" is on node "));
        let unexpected = reported.filter(|message| {
            !victims
                .iter()
                .any(|v| message.starts_with(&format!("pod {}", v.pod)))
        });
        alarms.extend(unexpected.map(|message| format!("false alarm: {message}")));
    }
    alarms.sort();
    alarms.dedup();
    fixture.heal().await?;
    let mut measured = measured?;
    if let Some(first) = measured.first_mut() {
        first.violations.extend(alarms);
    }
    fixture.wait_for_healthy().await?;
    wait_for_workflow_ready(fixture).await?;
    Ok(measured)
}
