//! Measures the residency cases that the API server must reject at admission.
//!
//! Each request is sent with the identity that would make it in practice, and must be rejected with
//! the admission policy's message. A request that is admitted counts as a violation and is undone
//! at once.

use std::time::Instant;

use anyhow::{Context, Result};
use domicile_testbed::control_plane;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::{Api, Client, Config};
use serde_json::{Value, json};

use super::case::ResidencyCase;
use super::fixture::{NAME, REGION_LABEL, ResidencyFixture};
use super::sample::ViolationSample;

/// The name of a node that does not exist.
const UNREGISTERED_NODE: &str = "new1";

/// Sends the request for `case` and measures its rejection. Fails if it is rejected for an
/// unexpected reason.
pub async fn run(
    fixture: &ResidencyFixture,
    case: ResidencyCase,
    run_index: usize,
) -> Result<ViolationSample> {
    let client = fixture.harness.client();
    let pods: Api<Pod> = fixture.scope.api();
    let name = format!("stray-{run_index}");
    let start;
    let (response, expected_message) = match case {
        ResidencyCase::KubeletRegisters => {
            let nodes: Api<Node> = Api::all(kubelet_client(fixture, None).await?);
            let node = json!({ "metadata": { "name": UNREGISTERED_NODE, "labels": { REGION_LABEL: "us-west-2" } } });
            let node: Node = serde_json::from_value(node)?;
            start = Instant::now();
            let response = nodes.create(&PostParams::default(), &node).await.map(drop);
            (response, "a node may not set its own location")
        }
        ResidencyCase::KubeletRelabels => {
            let nodes: Api<Node> = Api::all(kubelet_client(fixture, Some("c1")).await?);
            let patch =
                Patch::Merge(json!({ "metadata": { "labels": { REGION_LABEL: "us-west-2" } } }));
            start = Instant::now();
            let response = nodes.patch("c1", &PatchParams::default(), &patch).await;
            (response.map(drop), "a node may not set its own location")
        }
        ResidencyCase::ManualBinding => {
            let pod: Pod =
                serde_json::from_value(stray_pod(&name, &json!({ "schedulerName": "nobody" })))?;
            pods.create(&PostParams::default(), &pod).await?;
            let binding = json!({
                "apiVersion": "v1", "kind": "Binding", "metadata": { "name": name },
                "target": { "apiVersion": "v1", "kind": "Node", "name": "c1" },
            });
            start = Instant::now();
            let bound: kube::Result<Value> = pods
                .create_subresource("binding", &name, &PostParams::default(), &binding)
                .await;
            (
                bound.map(drop),
                "node c1 is in region eu-central-1, where ResidencyPolicy",
            )
        }
        ResidencyCase::CreatedOnNode => {
            let pod: Pod = serde_json::from_value(stray_pod(&name, &json!({ "nodeName": "c1" })))?;
            start = Instant::now();
            let response = pods.create(&PostParams::default(), &pod).await.map(drop);
            (
                response,
                "node c1 is in region eu-central-1, where ResidencyPolicy",
            )
        }
        _ => {
            let kind = GroupVersionKind::gvk("domicile.dev", "v1alpha1", "ResidencyPolicy");
            let policies: Api<DynamicObject> = Api::all_with(
                client.clone(),
                &ApiResource::from_gvk_with_plural(&kind, "residencypolicies"),
            );
            start = Instant::now();
            let response = policies
                .delete(NAME, &DeleteParams::default())
                .await
                .map(drop);
            (response, "is in use")
        }
    };
    let elapsed = start.elapsed().as_secs_f64();
    let immediate = DeleteParams {
        grace_period_seconds: Some(0),
        ..DeleteParams::default()
    };
    let _ = pods.delete(&name, &immediate).await;
    let mut sample = ViolationSample {
        detected: elapsed,
        fenced: elapsed,
        ..ViolationSample::default()
    };
    match response {
        Err(kube::Error::Api(status)) if status.message.contains(expected_message) => {
            sample.description = status.message.chars().take(200).collect();
        }
        Err(other) => {
            return Err(other).context("the request was rejected for an unexpected reason");
        }
        Ok(()) => {
            sample
                .violations
                .push(format!("{}: the request was admitted", case.name()));
            if case == ResidencyCase::KubeletRegisters {
                let nodes: Api<Node> = Api::all(client);
                let _ = nodes
                    .delete(UNREGISTERED_NODE, &DeleteParams::default())
                    .await;
            }
            fixture.heal().await?;
        }
    }
    Ok(sample)
}

/// Returns a client with the kubelet credentials of `node`. With `None`, the client impersonates
/// the kubelet of an unregistered node.
async fn kubelet_client(fixture: &ResidencyFixture, node: Option<&str>) -> Result<Client> {
    if let Some(node) = node {
        let pki = control_plane::pki(fixture.harness.testbed.layout());
        return control_plane::client(&pki.kubeconfig(&format!("node-{node}"))).await;
    }
    let file = kube::config::Kubeconfig::read_from(fixture.harness.testbed.kubeconfig())?;
    let options = kube::config::KubeConfigOptions::default();
    let mut config = Config::from_custom_kubeconfig(file, &options).await?;
    config.auth_info.impersonate = Some(format!("system:node:{UNREGISTERED_NODE}"));
    let groups = ["system:nodes", "system:authenticated"];
    config.auth_info.impersonate_groups = Some(groups.map(str::to_owned).to_vec());
    Client::try_from(config).context("failed to create a client that impersonates a kubelet")
}

fn stray_pod(name: &str, spec_overrides: &Value) -> Value {
    let mut pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "namespace": NAME },
        "spec": {
            "terminationGracePeriodSeconds": 0,
            "securityContext": { "runAsNonRoot": true, "runAsUser": 10002, "seccompProfile": { "type": "RuntimeDefault" } },
            "containers": [{
                "name": "stray", "image": "postgres:17", "imagePullPolicy": "IfNotPresent", "command": ["sleep", "infinity"],
                "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
            }],
        },
    });
    json_patch::merge(&mut pod["spec"], spec_overrides);
    pod
}
