//! Builds the Deployment, Service and supporting objects of the portal of a `RightsWorkflow`.
//!
//! The portal runs where the gateways may. It faces the internet, so it gets no key, ledger certificate
//! or workflow configuration, and its only token is for the gateway's audience.

use kube::ResourceExt;
use serde_json::{Value, json};

use super::deployments::{self, ComponentSpec};
use super::{
    BuildInput, NO_EXPORTS_FLAG, audience, https_service, pod_disruption_budget, selector,
};
use crate::common::manifests;
use crate::common::metadata::{PORTAL, workflow_labels, workflow_metadata};
use crate::workflow::child_kinds::ChildKind;
use domicile_api::names::rights::{self as names, paths};
use domicile_api::names::{HTTP_PORT, HTTP_PORT_NAME};
use domicile_api::rights_portal::PortalSpec;
use domicile_requests::portal::{PortalConfig, files, is_offered};

/// Returns the portal's desired objects, other than Secrets.
pub(super) fn objects(input: &BuildInput<'_>) -> Vec<(ChildKind, Value)> {
    let workflow = input.workflow;
    // While the spec is invalid, the gateways keep their configuration, and a portal that it lacks must not start.
    let is_configured = |config: &String| {
        serde_json::from_str::<Value>(config).is_ok_and(|config| config.get("portal").is_some())
    };
    let Some(portal) = crate::workflow::portal::served(&workflow.spec)
        .filter(|_| input.config.as_ref().is_some_and(is_configured))
    else {
        return Vec::new();
    };
    let (name, namespace) = (
        workflow.name_any(),
        workflow.namespace().unwrap_or_default(),
    );
    let config = json!(PortalConfig {
        gateway_url: format!(
            "https://{}.{namespace}.svc:{}",
            names::gateway_service(&name),
            names::GATEWAY_PORT
        ),
        namespace,
        workflow: name.clone(),
        url: portal.base_url().to_owned(),
        regimes: Vec::from_iter(
            workflow
                .spec
                .regimes
                .iter()
                .copied()
                .filter(|regime| is_offered(*regime))
        ),
        other_methods: portal.other_methods.clone(),
        trusted_proxies: portal.trusted_proxies.clone(),
    })
    .to_string();
    let metadata = workflow_metadata(workflow, &names::portal(&name), Some(PORTAL));
    let service = workflow_metadata(workflow, &names::portal_service(&name), Some(PORTAL));
    let pods = selector(&name, PORTAL, None);
    let policy = json!({
        "podSelector": { "matchLabels": pods },
        "policyTypes": ["Ingress"],
        "ingress": [{ "ports": [manifests::port_rule(names::PORTAL_PORT), manifests::port_rule(HTTP_PORT)] }],
    });
    let mut objects = vec![
        (
            ChildKind::ServiceAccount,
            json!({ "metadata": metadata, "automountServiceAccountToken": false }),
        ),
        (
            ChildKind::ConfigMap,
            json!({ "metadata": metadata, "data": { files::CONFIG: config } }),
        ),
        (
            ChildKind::NetworkPolicy,
            json!({ "metadata": metadata, "spec": policy }),
        ),
        (
            ChildKind::Service,
            https_service(service, &pods, names::PORTAL_PORT, portal.service.as_ref()),
        ),
        (
            ChildKind::PodDisruptionBudget,
            pod_disruption_budget(&metadata, &pods),
        ),
    ];
    if !input.validated.gateway_regions.is_empty() {
        objects.push((ChildKind::Deployment, deployment(input, portal, &config)));
    }
    objects
}

fn deployment(input: &BuildInput<'_>, portal: &PortalSpec, config: &str) -> Value {
    let name = input.workflow.name_any();
    let sources = json!([
        { "configMap": { "name": names::portal(&name) } },
        { "configMap": { "name": names::gateway_ca(&name), "items": [{ "key": "ca.crt", "path": files::GATEWAY_CA }] } },
        { "serviceAccountToken": { "audience": audience(input.workflow), "expirationSeconds": 3600, "path": files::TOKEN } },
    ]);
    let mut volumes = vec![
        (
            "portal",
            json!({ "projected": { "defaultMode": 0o440, "sources": sources } }),
            paths::PORTAL,
        ),
        (
            "serving",
            deployments::secret_volume(&names::portal_serving(&name)),
            paths::SERVING,
        ),
    ];
    let mut command = vec!["portal"];
    // Both volumes are optional, so that the portal starts with its own certificate and texts.
    if let Some(from) = &portal.certificate_from {
        let mut certificate = deployments::secret_volume(&from.secret_ref.name);
        certificate["secret"]["optional"] = json!(true);
        volumes.push(("certificate", certificate, paths::PORTAL_CERTIFICATE));
        command.extend(["--certificate", paths::PORTAL_CERTIFICATE]);
    }
    if let Some(from) = &portal.texts_from {
        volumes.push((
            "texts",
            json!({ "configMap": { "name": from.config_map_ref.name, "optional": true } }),
            paths::PORTAL_TEXTS,
        ));
        command.extend(["--texts", paths::PORTAL_TEXTS]);
    }
    command.extend((!input.validated.may_serve_exports()).then_some(NO_EXPORTS_FLAG));
    let mut pod = deployments::pod_spec(
        input,
        &ComponentSpec {
            component: PORTAL,
            service_account: &names::portal(&name),
            command: deployments::container_command(
                input,
                &command,
                &[("--https", names::PORTAL_PORT), ("--http", HTTP_PORT)],
            ),
            ports: json!([
                { "name": deployments::HTTPS_PORT_NAME, "containerPort": names::PORTAL_PORT, "protocol": "TCP" },
                { "name": HTTP_PORT_NAME, "containerPort": HTTP_PORT, "protocol": "TCP" },
            ]),
            resources: portal.resources.as_ref(),
            grace_seconds: deployments::GATEWAY_GRACE_SECONDS,
            mount_token: false,
        },
        &Vec::from_iter(input.validated.gateway_regions.iter().map(String::as_str)),
        &volumes,
    );
    manifests::set_scheduling(
        &mut pod,
        &portal.tolerations,
        portal.priority_class_name.as_deref(),
    );
    deployments::spread_across_regions(&mut pod, input, PORTAL);
    // It keeps running while the gateways are stopped, to show the other methods.
    deployments::deployment(
        input.workflow,
        &names::portal(&name),
        &workflow_labels(&name, Some(PORTAL)),
        Some(portal.replicas),
        config,
        &pod,
    )
}
