//! Builds the desired Deployments, Services and supporting objects of a workflow's gateways,
//! workers and desk.
//!
//! The functions are pure and deterministic, and take validated input. Names, labels and
//! annotations never contain secrets or personal data. Gateways never receive the credentials of
//! targets, and workers never receive the gateway's certificate.
//!
//! - `deployments`: the Deployments of the gateways and the workers
//! - `desk`, `portal`: the objects of the two websites

pub mod deployments;
mod desk;
mod mail;
mod portal;

use kube::ResourceExt;
use kube::api::DynamicObject;
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;

use super::child_kinds::ChildKind;
pub use super::observe::CONFIG_KEY;
use super::validate::ValidatedSpec;
use crate::common::metadata::{GATEWAY, WORKER, workflow_labels, workflow_metadata};
use crate::common::settings::Settings;
use crate::common::{manifests, service_accounts};
use domicile_api::https_service::HttpsService;
use domicile_api::names::rights::{self as names, paths};
use domicile_api::rights_workflow::ReplicaRange;
use domicile_api::secrets::SecretRef;
use domicile_api::{Region, RightsWorkflow, labels};

/// The inputs from which the child objects are built.
pub struct BuildInput<'a> {
    pub workflow: &'a RightsWorkflow,
    pub validated: &'a ValidatedSpec<'a>,
    /// All Regions in the cluster.
    pub regions: &'a [Arc<Region>],
    pub settings: &'a Settings,
    /// The content of the workflow's ConfigMap: the desired configuration, or the existing one
    /// while the spec cannot be resolved.
    pub config: Option<String>,
    /// The CAs that sign the gateway's certificate, in PEM format.
    pub ca_bundle: &'a str,
    /// The pull Secrets for the operator's image, which the pods also run.
    pub pull_secrets: &'a [SecretRef],
    /// Whether gateways and desks are scaled to zero.
    pub frontends_stopped: bool,
    /// Whether gateways and desks reject new requests. They still accept the calls that complete
    /// open ones.
    pub draining: bool,
}

/// The flag that makes a gateway or a desk refuse to serve exports.
pub const NO_EXPORTS_FLAG: &str = "--no-exports";

/// Returns the subcommand of the gateway or the desk, with the flags that restrict it.
fn frontend_command(input: &BuildInput<'_>, subcommand: &str) -> Vec<String> {
    let mut command = vec![subcommand.to_owned()];
    if input.draining {
        command.push("--no-new-requests".to_owned());
    }
    if !input.validated.may_serve_exports() {
        command.push(NO_EXPORTS_FLAG.to_owned());
    }
    // The `Hardened` condition looks for this flag: pods without it may accept the shared audience.
    command.push(format!("--audience={}", audience(input.workflow)));
    command
}

fn audience(workflow: &RightsWorkflow) -> String {
    names::audience(
        &workflow.namespace().unwrap_or_default(),
        &workflow.name_any(),
    )
}

/// Returns the Service of the gateway or the desk.
fn https_service(
    mut metadata: Value,
    selector: &Value,
    port: u16,
    settings: Option<&HttpsService>,
) -> Value {
    let name = deployments::HTTPS_PORT_NAME;
    let mut port = json!({ "name": name, "port": port, "targetPort": name, "protocol": "TCP" });
    if let Some(settings) = settings {
        metadata["annotations"] = json!(settings.annotations);
        if let Some(protocol) = &settings.app_protocol {
            port["appProtocol"] = json!(protocol);
        }
    }
    json!({ "metadata": metadata, "spec": { "type": "ClusterIP", "selector": selector, "ports": [port] } })
}

/// Returns the metadata of an object that outlives the workflow. The objects of a shadow workflow
/// (a chaos test's temporary copy) keep their owner reference, so that nothing is left behind.
#[must_use]
pub fn retained_metadata(workflow: &RightsWorkflow, name: &str) -> Value {
    let mut metadata = workflow_metadata(workflow, name, None);
    if let Value::Object(map) = &mut metadata
        && !workflow.is_shadow()
    {
        map.remove("ownerReferences");
    }
    metadata
}

/// Returns the labels that select a component's pods, optionally in one region.
#[must_use]
pub fn selector(workflow: &str, component: &str, region: Option<&str>) -> Value {
    let mut match_labels = workflow_labels(workflow, Some(component));
    match_labels.extend(region.map(|r| (labels::REGION.to_owned(), r.to_owned())));
    json!(match_labels)
}

/// Returns the ConfigMap with `workflow.json`.
#[must_use]
pub fn config_map(workflow: &RightsWorkflow, config: &str) -> Value {
    let name = names::config(&workflow.name_any());
    json!({ "metadata": workflow_metadata(workflow, &name, None), "data": { CONFIG_KEY: config } })
}

/// Returns all desired child objects, in creation order.
#[must_use]
pub fn children(input: &BuildInput<'_>) -> Vec<(ChildKind, DynamicObject)> {
    let workflow = input.workflow;
    let name = workflow.name_any();
    let component_metadata =
        |name: &str, component: &str| workflow_metadata(workflow, name, Some(component));
    let (gateway, workers) = (names::gateway(&name), names::workers(&name));
    let mut objects = vec![
        (
            ChildKind::ServiceAccount,
            service_accounts::build(component_metadata(&gateway, GATEWAY), None),
        ),
        (
            ChildKind::ServiceAccount,
            service_accounts::build(
                component_metadata(&workers, WORKER),
                workflow.spec.workers.service_account.as_ref(),
            ),
        ),
        (
            ChildKind::ConfigMap,
            json!({
                "metadata": component_metadata(&names::gateway_ca(&name), GATEWAY),
                "data": { "ca.crt": input.ca_bundle, names::AUDIENCE_KEY: audience(input.workflow) },
            }),
        ),
        (
            ChildKind::NetworkPolicy,
            json!({
                "metadata": component_metadata(&gateway, GATEWAY),
                "spec": {
                    "podSelector": { "matchLabels": selector(&name, GATEWAY, None) },
                    // Egress is unrestricted: the gateway needs the ledger and the API server,
                    // whose address is not known here.
                    "policyTypes": ["Ingress"],
                    "ingress": [
                        // Allow API requests from this namespace. Policies are additive, so users
                        // can admit other clients with their own.
                        { "from": [{ "podSelector": {} }], "ports": [manifests::port_rule(names::GATEWAY_PORT)] },
                        // Probes and metrics expose nothing secret, and scrapers run in other
                        // namespaces.
                        { "ports": [manifests::port_rule(domicile_api::names::HTTP_PORT)] },
                    ],
                },
            }),
        ),
        (
            ChildKind::NetworkPolicy,
            json!({
                "metadata": component_metadata(&workers, WORKER),
                "spec": {
                    "podSelector": { "matchLabels": selector(&name, WORKER, None) },
                    // Egress is unrestricted, because targets can be anywhere.
                    "policyTypes": ["Ingress"],
                    "ingress": [{ "ports": [manifests::port_rule(domicile_api::names::HTTP_PORT)] }],
                },
            }),
        ),
        (
            ChildKind::Service,
            https_service(
                component_metadata(&names::gateway_service(&name), GATEWAY),
                &selector(&name, GATEWAY, None),
                names::GATEWAY_PORT,
                workflow.spec.gateway.service.as_ref(),
            ),
        ),
        (
            ChildKind::PodDisruptionBudget,
            pod_disruption_budget(
                &component_metadata(&gateway, GATEWAY),
                &selector(&name, GATEWAY, None),
            ),
        ),
    ];
    objects.extend(desk::objects(input));
    objects.extend(portal::objects(input));
    if input.settings.create_network_policies {
        // An Ingress-only policy leaves egress to the namespace's other policies, which may deny
        // it.
        for (_, policy) in objects
            .iter_mut()
            .filter(|(kind, _)| *kind == ChildKind::NetworkPolicy)
        {
            policy["spec"]["policyTypes"] = json!(["Ingress", "Egress"]);
            policy["spec"]["egress"] = json!([{}]);
        }
    }
    if let Some(config) = &input.config {
        objects.push((ChildKind::ConfigMap, config_map(workflow, config)));
        if !input.validated.gateway_regions.is_empty() {
            objects.push((
                ChildKind::Deployment,
                deployments::gateway_deployment(input, config),
            ));
        }
        for pool in &input.validated.pools {
            objects.push((
                ChildKind::Deployment,
                deployments::worker_deployment(input, pool, config),
            ));
        }
    }
    for pool in &input.validated.pools {
        objects.push((
            ChildKind::PodDisruptionBudget,
            pod_disruption_budget(
                &component_metadata(&names::worker(&name, &pool.region), WORKER),
                &selector(&name, WORKER, Some(&pool.region)),
            ),
        ));
    }
    let replicas = &workflow.spec.gateway.replicas;
    if is_autoscaled(replicas)
        && !input.frontends_stopped
        && !input.validated.gateway_regions.is_empty()
    {
        objects.push((
            ChildKind::HorizontalPodAutoscaler,
            gateway_autoscaler(&component_metadata(&gateway, GATEWAY), &gateway, replicas),
        ));
    }
    let creation_order = |kind: ChildKind| ChildKind::ALL.iter().position(|k| *k == kind);
    objects.sort_by_key(|(kind, _)| creation_order(*kind));
    objects
        .into_iter()
        .map(|(kind, value)| (kind, manifests::to_hashed_object(&kind.resource(), value)))
        .collect()
}

/// Returns whether a HorizontalPodAutoscaler controls the number of gateways.
#[must_use]
pub fn is_autoscaled(replicas: &ReplicaRange) -> bool {
    replicas.min < replicas.max
}

fn pod_disruption_budget(metadata: &Value, selector: &Value) -> Value {
    json!({
        "metadata": metadata,
        "spec": { "maxUnavailable": 1, "selector": { "matchLabels": selector } },
    })
}

/// Builds an HPA that scales up within seconds and scales down slowly, because bursts tend to
/// recur.
fn gateway_autoscaler(metadata: &Value, gateway: &str, replicas: &ReplicaRange) -> Value {
    json!({
        "metadata": metadata,
        "spec": {
            "scaleTargetRef": { "apiVersion": "apps/v1", "kind": "Deployment", "name": gateway },
            "minReplicas": replicas.min, "maxReplicas": replicas.max,
            "metrics": [{
                "type": "Resource",
                "resource": { "name": "cpu", "target": { "type": "Utilization", "averageUtilization": 70 } },
            }],
            "behavior": {
                "scaleUp": {
                    "stabilizationWindowSeconds": 0, "selectPolicy": "Max",
                    "policies": [{ "type": "Percent", "value": 300, "periodSeconds": 15 }],
                },
                "scaleDown": {
                    "stabilizationWindowSeconds": 300, "selectPolicy": "Max",
                    "policies": [{ "type": "Percent", "value": 50, "periodSeconds": 60 }],
                },
            },
        },
    })
}

/// Returns the parent directory of a file path inside a pod.
#[must_use]
pub fn parent_dir(path: &'static str) -> &'static str {
    Path::new(path)
        .parent()
        .and_then(Path::to_str)
        .unwrap_or(paths::CONFIG)
}
