//! Builds the Deployment, Service and supporting objects of the desk of a `RightsWorkflow`.
//!
//! The desk runs in the regions that the residency policy permits for `Gateway`. It never receives
//! the credentials of targets, and its own secrets are never written to a ConfigMap.

use std::collections::BTreeMap;

use kube::ResourceExt;
use serde_json::{Value, json};

use super::deployments::{self, ComponentSpec};
use super::{
    BuildInput, frontend_command, https_service, parent_dir, pod_disruption_budget, selector,
};
use crate::common::manifests;
use crate::common::metadata::{DESK, workflow_labels, workflow_metadata};
use crate::common::proxy_secret;
use crate::workflow::child_kinds::ChildKind;
use domicile_api::names::rights::{self as names, paths};
use domicile_api::names::{HTTP_PORT, HTTP_PORT_NAME};
use domicile_api::rights_desk::{DeskSpec, files};

/// The spec fields that only the operator reads. They are omitted from the desk's configuration.
const OPERATOR_ONLY_FIELDS: [&str; 5] = [
    "replicas",
    "resources",
    "tolerations",
    "priorityClassName",
    "service",
];

/// Returns the desk's desired objects, other than Secrets.
#[must_use]
pub fn objects(input: &BuildInput<'_>) -> Vec<(ChildKind, Value)> {
    let workflow = input.workflow;
    let Some(desk) = &workflow.spec.desk else {
        return Vec::new();
    };
    let name = workflow.name_any();
    let desk_metadata = workflow_metadata(workflow, &names::desk(&name), Some(DESK));
    let pod_selector = selector(&name, DESK, None);
    let service = workflow_metadata(workflow, &names::desk_service(&name), Some(DESK));
    let mut https_rule = json!({ "ports": [manifests::port_rule(names::DESK_PORT)] });
    if desk.url.is_none() {
        // Without an external URL, allow only this namespace. With one, users sign in through an
        // Ingress controller, which can run anywhere.
        https_rule["from"] = json!([{ "podSelector": {} }]);
    }
    let mut objects = vec![
        (
            ChildKind::ServiceAccount,
            json!({ "metadata": desk_metadata, "automountServiceAccountToken": false }),
        ),
        (
            ChildKind::ConfigMap,
            json!({ "metadata": desk_metadata, "data": { files::SPEC: desk_config(desk).to_string() } }),
        ),
        (
            ChildKind::NetworkPolicy,
            json!({
                "metadata": desk_metadata,
                "spec": {
                    "podSelector": { "matchLabels": pod_selector },
                    // Egress is unrestricted: the desk needs the ledger, the API server and the
                    // identity provider.
                    "policyTypes": ["Ingress"],
                    "ingress": [
                        https_rule,
                        { "ports": [manifests::port_rule(HTTP_PORT)] },
                    ],
                },
            }),
        ),
        (
            ChildKind::Service,
            https_service(
                service,
                &pod_selector,
                names::DESK_PORT,
                desk.service.as_ref(),
            ),
        ),
        (
            ChildKind::PodDisruptionBudget,
            pod_disruption_budget(&desk_metadata, &pod_selector),
        ),
    ];
    if let Some(config) = &input.config
        && !input.validated.gateway_regions.is_empty()
    {
        objects.push((ChildKind::Deployment, deployment(input, desk, config)));
    }
    objects
}

/// Returns the configuration that the desk process reads.
fn desk_config(desk: &DeskSpec) -> Value {
    let mut config = json!(desk);
    if let Value::Object(fields) = &mut config {
        fields.retain(|name, _| !OPERATOR_ONLY_FIELDS.contains(&name.as_str()));
    }
    config
}

fn deployment(input: &BuildInput<'_>, desk: &DeskSpec, config: &str) -> Value {
    let name = input.workflow.name_any();
    let mut volumes = vec![
        (
            "config",
            deployments::config_volume(&name),
            parent_dir(paths::CONFIG),
        ),
        (
            "tls",
            deployments::secret_volume(&names::desk_tls(&name)),
            paths::TLS,
        ),
        // The desk needs the workflow's keys to display a data subject's identifiers.
        (
            "keys",
            deployments::secret_volume(&names::keys(&name)),
            paths::KEYS,
        ),
        (
            "serving",
            deployments::secret_volume(&names::desk_serving(&name)),
            paths::SERVING,
        ),
        (
            "cookie-keys",
            deployments::secret_volume(&names::desk_cookie_keys(&name)),
            paths::COOKIE_KEYS,
        ),
        (
            "desk",
            config_and_credentials_volume(&name, desk),
            paths::DESK,
        ),
    ];
    if let Some(from) = &desk.certificate_from {
        let mut certificate = deployments::secret_volume(&from.secret_ref.name);
        // Until this Secret exists, the desk serves the certificate that the operator issued.
        certificate["secret"]["optional"] = json!(true);
        volumes.push(("certificate", certificate, paths::DESK_CERTIFICATE));
    }
    volumes.extend(super::mail::letters_volume(&input.workflow.spec));
    let ports = [("--https", names::DESK_PORT), ("--http", HTTP_PORT)];
    let command = frontend_command(input, "desk");
    let command = Vec::from_iter(command.iter().map(String::as_str));
    let regions: Vec<&str> = input
        .validated
        .gateway_regions
        .iter()
        .map(String::as_str)
        .collect();
    let mut pod = deployments::pod_spec(
        input,
        &ComponentSpec {
            component: DESK,
            service_account: &names::desk(&name),
            command: deployments::container_command(input, &command, &ports),
            ports: json!([
                { "name": deployments::HTTPS_PORT_NAME, "containerPort": names::DESK_PORT, "protocol": "TCP" },
                { "name": HTTP_PORT_NAME, "containerPort": HTTP_PORT, "protocol": "TCP" },
            ]),
            resources: desk.resources.as_ref(),
            grace_seconds: deployments::GATEWAY_GRACE_SECONDS,
            // The desk authorizes users through the API server.
            mount_token: true,
        },
        &regions,
        &volumes,
    );
    manifests::set_scheduling(
        &mut pod,
        &desk.tolerations,
        desk.priority_class_name.as_deref(),
    );
    input.settings.network_env.apply(
        &mut pod["containers"][0],
        &proxy_secret::name_for_workflow(&name),
    );
    deployments::spread_across_regions(&mut pod, input, DESK);
    // The desk reads its configuration only at startup, so include it in the pod template hash.
    let mut hashed_config: Value = serde_json::from_str(config).unwrap_or_default();
    hashed_config["desk"] = desk_config(desk);
    deployments::deployment(
        input.workflow,
        &names::desk(&name),
        &workflow_labels(&name, Some(DESK)),
        // The desk also accepts new requests, so it stops whenever the gateways do.
        Some(if input.frontends_stopped {
            0
        } else {
            desk.replicas
        }),
        &hashed_config.to_string(),
        &pod,
    )
}

/// Returns a projected volume with the desk's configuration and credentials. The Secrets are
/// optional, so that the desk can start and report what is missing.
fn config_and_credentials_volume(workflow: &str, desk: &DeskSpec) -> Value {
    let mut by_secret: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    for (file, key) in desk.credentials() {
        let item = json!({ "key": key.key, "path": file });
        by_secret.entry(&key.name).or_default().push(item);
    }
    let secrets = by_secret.into_iter().map(
        |(name, items)| json!({ "secret": { "name": name, "items": items, "optional": true } }),
    );
    let config_source = json!({ "configMap": { "name": names::desk(workflow) } });
    let sources: Vec<Value> = std::iter::once(config_source).chain(secrets).collect();
    json!({ "projected": { "defaultMode": 0o440, "sources": sources } })
}
