//! Builds the Deployments of a `RightsWorkflow`: one for its gateways, and one per region for its
//! workers. Gateways serve the API for privacy requests, and workers execute the requests. Also
//! provides the parts that the Deployment of the desk shares with them.
//!
//! This module does no I/O. Node affinity combines the operator's verified region label (set on
//! nodes that match exactly one `Region`) with the node labels that the Region specifies, so that a
//! stale verified label alone cannot attract a pod.

use kube::ResourceExt;
use kube::api::DynamicObject;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

use super::{BuildInput, frontend_command, is_autoscaled, parent_dir, selector};
use crate::common::metadata::{GATEWAY, WORKER, workflow_labels, workflow_metadata};
use crate::common::proxy_secret;
use crate::common::settings::Settings;
use crate::common::{manifests, service_accounts};
use crate::store::node_affinity::NodeRequirements;
use domicile_api::names::rights::{self as names, paths};
use domicile_api::names::{HTTP_PORT, HTTP_PORT_NAME};
use domicile_api::privacy_data_store::Resources;
use domicile_api::rights_targets::{Target, files};
use domicile_api::rights_workflow::WorkerPool;
use domicile_api::{RightsWorkflow, labels};
use domicile_cloud::environment::SERVICE_ACCOUNT_VARIABLE;
use domicile_requests::workflow_file::REVISION_POINTER;

/// The name of the HTTPS port of the gateway and the desk.
pub const HTTPS_PORT_NAME: &str = "https";
/// The pod annotation that holds the hash of the startup configuration. A changed hash rolls the
/// pods.
const CONFIG_HASH_ANNOTATION: &str = "domicile.dev/config-hash";
/// The user ID that the image's processes run as.
const RUN_AS_USER: i64 = 65532;
/// The time that a terminating gateway has to finish in-flight requests.
pub(super) const GATEWAY_GRACE_SECONDS: u32 = 45;
/// The time that a terminating worker has to finish its current batch. Otherwise its lease on that
/// work expires in the ledger (the database of requests).
const WORKER_GRACE_SECONDS: u32 = 60;
/// How long a worker stays on a node that Kubernetes reports as failed. Until it is evicted, it
/// counts as a replica and is not replaced. The default of five minutes suits pods with state.
const FAILED_NODE_TOLERATION_SECONDS: u32 = 15;

/// Builds the gateway Deployment. `config` is the content of the workflow's ConfigMap, whose hash
/// rolls the pods when it changes.
pub fn gateway_deployment(input: &BuildInput<'_>, config: &str) -> Value {
    let workflow = input.workflow;
    let name = workflow.name_any();
    let volumes = [
        ("config", config_volume(&name), parent_dir(paths::CONFIG)),
        ("tls", secret_volume(&names::gateway_tls(&name)), paths::TLS),
        ("keys", secret_volume(&names::keys(&name)), paths::KEYS),
        (
            "serving",
            secret_volume(&names::serving(&name)),
            paths::SERVING,
        ),
    ];
    let ports = json!([
        { "name": HTTPS_PORT_NAME, "containerPort": names::GATEWAY_PORT, "protocol": "TCP" },
        { "name": probe_port_name(workflow), "containerPort": HTTP_PORT, "protocol": "TCP" },
    ]);
    let command = frontend_command(input, "gateway");
    let mut command = Vec::from_iter(command.iter().map(String::as_str));
    let ca_path = format!("{}/ca.crt", paths::TLS);
    if workflow.is_shadow() {
        // The drill client has a certificate from the store's CA, with the run's name as its CN.
        command.extend(["--client-ca", &ca_path, "--allow-cn", &name]);
    }
    let spec = &workflow.spec.gateway;
    let regions: Vec<&str> = input
        .validated
        .gateway_regions
        .iter()
        .map(String::as_str)
        .collect();
    let mut pod = pod_spec(
        input,
        &ComponentSpec {
            component: GATEWAY,
            service_account: &names::gateway(&name),
            command: container_command(
                input,
                &command,
                &[("--https", names::GATEWAY_PORT), ("--http", HTTP_PORT)],
            ),
            ports,
            resources: spec.resources.as_ref(),
            grace_seconds: GATEWAY_GRACE_SECONDS,
            // The gateway authenticates bearer tokens through the API server.
            mount_token: true,
        },
        &regions,
        &volumes,
    );
    manifests::set_scheduling(
        &mut pod,
        &spec.tolerations,
        spec.priority_class_name.as_deref(),
    );
    spread_across_regions(&mut pod, input, GATEWAY);
    let replicas = if input.frontends_stopped {
        Some(0)
    } else {
        // If the gateway is autoscaled, leave the replica count to the HPA.
        (!is_autoscaled(&spec.replicas)).then_some(spec.replicas.min)
    };
    deployment(
        workflow,
        &names::gateway(&name),
        &workflow_labels(&name, Some(GATEWAY)),
        replicas,
        config,
        &pod,
    )
}

/// Builds the worker Deployment of one region.
pub fn worker_deployment(input: &BuildInput<'_>, pool: &WorkerPool, config: &str) -> Value {
    let workflow = input.workflow;
    let name = workflow.name_any();
    let tls = names::worker_tls(&name, &workflow.spec.ledger_ref.name);
    let mut volumes = vec![
        ("config", config_volume(&name), parent_dir(paths::CONFIG)),
        ("tls", secret_volume(&tls), paths::TLS),
        ("keys", secret_volume(&names::keys(&name)), paths::KEYS),
        (
            "targets",
            target_credentials_volume(workflow, &pool.region),
            paths::TARGETS,
        ),
    ];
    volumes.extend(super::mail::worker_volumes(&workflow.spec, &pool.region));
    let command = ["worker", "--region", &pool.region];
    let mut pod = pod_spec(
        input,
        &ComponentSpec {
            component: WORKER,
            service_account: &names::workers(&name),
            command: container_command(input, &command, &[("--listen", HTTP_PORT)]),
            ports: json!([{ "name": probe_port_name(workflow), "containerPort": HTTP_PORT, "protocol": "TCP" }]),
            resources: pool.resources.as_ref(),
            grace_seconds: WORKER_GRACE_SECONDS,
            mount_token: false,
        },
        &[pool.region.as_str()],
        &volumes,
    );
    let workers = &workflow.spec.workers;
    manifests::set_scheduling(
        &mut pod,
        &workers.tolerations,
        workers.priority_class_name.as_deref(),
    );
    avoid_failed_nodes(&mut pod, input.settings);
    let constraint = |key: &str| {
        let mut constraint = spread_constraint(&name, WORKER, key);
        constraint["labelSelector"]["matchLabels"] = selector(&name, WORKER, Some(&pool.region));
        constraint
    };
    pod["topologySpreadConstraints"] = json!([
        constraint(labels::NODE_ZONE),
        constraint(labels::NODE_HOSTNAME)
    ]);
    let mut worker_labels = workflow_labels(&name, Some(WORKER));
    worker_labels.insert(labels::REGION.to_owned(), pool.region.clone());
    let container = &mut pod["containers"][0];
    input
        .settings
        .network_env
        .apply(container, &proxy_secret::name_for_workflow(&name));
    if workflow.spec.targets.iter().any(uses_workload_identity) {
        let namespace = workflow.namespace().unwrap_or_default();
        let account = format!("{namespace}/{}", names::workers(&name));
        manifests::set_env(container, SERVICE_ACCOUNT_VARIABLE, &account);
    }
    let mut deployment = deployment(
        workflow,
        &names::worker(&name, &pool.region),
        &worker_labels,
        // The replica count is set by the `scaling` module or by an external scaler.
        None,
        config,
        &pod,
    );
    let template = &mut deployment["spec"]["template"]["metadata"];
    service_accounts::label_pod(template, workers.service_account.as_ref());
    // Cloud providers inject an identity only into new pods.
    if let Some(annotations) = service_accounts::annotations(workers.service_account.as_ref()) {
        let hash = manifests::hash(&json!([config_hash(config), annotations]));
        template["annotations"][CONFIG_HASH_ANNOTATION] = json!(hash);
    }
    deployment
}

/// Makes a worker leave a failed node soon, and avoid the nodes that `worker_startup` has found to be
/// unresponsive.
fn avoid_failed_nodes(pod: &mut Value, settings: &Settings) {
    // The first matching toleration applies, so those of the spec take precedence.
    let mut tolerations = pod["tolerations"].as_array().cloned().unwrap_or_default();
    tolerations.extend(["not-ready", "unreachable"].map(|taint| {
        json!({
            "key": format!("node.kubernetes.io/{taint}"), "operator": "Exists", "effect": "NoExecute",
            "tolerationSeconds": FAILED_NODE_TOLERATION_SECONDS,
        })
    }));
    pod["tolerations"] = json!(tolerations);
    // GKE Autopilot, which needs this setting, rejects an anti-affinity in pods that request less
    // than half a CPU.
    if !settings.without_node_labels {
        pod["affinity"]["podAntiAffinity"] = json!({ "requiredDuringSchedulingIgnoredDuringExecution": [{
            "topologyKey": labels::NODE_HOSTNAME,
            "labelSelector": { "matchLabels": { labels::UNSTARTED_WORKER: "true" } },
        }] });
    }
}

fn uses_workload_identity(target: &Target) -> bool {
    target.bucket().is_some_and(|b| b.config.workload_identity)
        || target
            .login()
            .aws_iam
            .is_some_and(|iam| iam.workload_identity)
}

/// Wraps the pod spec `pod` in a Deployment. With `replicas` set to `None`, the replica count is
/// left to an autoscaler.
pub(super) fn deployment(
    workflow: &RightsWorkflow,
    name: &str,
    labels: &BTreeMap<String, String>,
    replicas: Option<i32>,
    config: &str,
    pod: &Value,
) -> Value {
    let mut metadata = workflow_metadata(workflow, name, None);
    metadata["labels"] = json!(labels);
    let mut spec = json!({
        "selector": { "matchLabels": labels },
        "revisionHistoryLimit": 2,
        // A new pod must be ready before an old pod is deleted.
        "strategy": { "type": "RollingUpdate", "rollingUpdate": { "maxUnavailable": 0, "maxSurge": 1 } },
        "template": {
            "metadata": {
                "labels": labels,
                "annotations": { CONFIG_HASH_ANNOTATION: config_hash(config) },
            },
            "spec": pod,
        },
    });
    if let Some(replicas) = replicas {
        spec["replicas"] = json!(replicas);
    }
    json!({ "metadata": metadata, "spec": spec })
}

fn config_hash(config: &str) -> String {
    let mut content: Value = serde_json::from_str(config).unwrap_or_else(|_| json!(config));
    // The revision increases with every spec change, even one that does not affect the pods, and
    // the pods reload it themselves.
    if let Some(revision) = content.pointer_mut(REVISION_POINTER) {
        revision.take();
    }
    manifests::hash(&content)
}

/// Returns the container command, with listen addresses that match the cluster's IP family. `ports`
/// holds each listen flag with its port.
pub(super) fn container_command(
    input: &BuildInput<'_>,
    command: &[&str],
    ports: &[(&str, u16)],
) -> Vec<String> {
    let mut args: Vec<String> = std::iter::once("/domicile")
        .chain(command.iter().copied())
        .map(str::to_owned)
        .collect();
    // Without these flags, the process listens on all IPv4 addresses.
    if input.settings.ipv6 {
        for (flag, port) in ports {
            args.extend([(*flag).to_owned(), format!("[::]:{port}")]);
        }
    }
    args
}

/// Returns the name of the probe and metrics port. A shadow workflow (the temporary copy that a
/// failover drill creates) uses a different name, so that the metrics of its synthetic requests are
/// not scraped with those of real workflows.
fn probe_port_name(workflow: &RightsWorkflow) -> &'static str {
    if workflow.is_shadow() {
        "drill"
    } else {
        HTTP_PORT_NAME
    }
}

/// The pod settings that differ between components.
pub(super) struct ComponentSpec<'a> {
    pub(super) component: &'a str,
    pub(super) service_account: &'a str,
    pub(super) command: Vec<String>,
    pub(super) ports: Value,
    pub(super) resources: Option<&'a Resources>,
    pub(super) grace_seconds: u32,
    /// Whether the component calls the API server and needs a ServiceAccount token.
    pub(super) mount_token: bool,
}

/// Builds the spec of a component's pod, restricted to `regions`. Each of `volumes` is a volume
/// name, a volume source and a mount path.
pub(super) fn pod_spec(
    input: &BuildInput<'_>,
    component: &ComponentSpec<'_>,
    regions: &[&str],
    volumes: &[(&str, Value, &str)],
) -> Value {
    let port = probe_port_name(input.workflow);
    let probe = |path: &str| json!({ "path": path, "port": port });
    let mounts: Vec<Value> = volumes
        .iter()
        .map(|(name, _, path)| json!({ "name": name, "mountPath": path, "readOnly": true }))
        .collect();
    let volumes: Vec<Value> = volumes
        .iter()
        .map(|(name, source, _)| {
            let mut volume = source.clone();
            volume["name"] = json!(name);
            volume
        })
        .collect();
    let mut pod = json!({
        "serviceAccountName": component.service_account,
        "automountServiceAccountToken": component.mount_token,
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": component.grace_seconds,
        "securityContext": manifests::pod_security(input.settings.run_as_user(RUN_AS_USER)),
        "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": node_selector_terms(input, regions),
        } } },
        "containers": [{
            "name": component.component, "image": input.settings.image, "imagePullPolicy": "IfNotPresent",
            "command": component.command,
            // Use one malloc arena. With glibc's per-thread arenas, memory allocated in a burst
            // stays in each arena, and a worker that drained a backlog used 53 MiB instead of 45.
            "env": [{ "name": "MALLOC_ARENA_MAX", "value": "1" }],
            "ports": component.ports,
            "startupProbe": { "httpGet": probe("/livez"), "periodSeconds": 1, "timeoutSeconds": 3, "failureThreshold": 60 },
            "livenessProbe": { "httpGet": probe("/livez"), "periodSeconds": 10, "timeoutSeconds": 5, "failureThreshold": 6 },
            "readinessProbe": { "httpGet": probe("/readyz"), "periodSeconds": 2, "timeoutSeconds": 3, "failureThreshold": 2 },
            "resources": container_resources(component.resources),
            "securityContext": manifests::container_security(),
            "volumeMounts": mounts,
        }],
        "volumes": volumes,
    });
    if !input.pull_secrets.is_empty() {
        pod["imagePullSecrets"] = json!(input.pull_secrets);
    }
    pod
}

/// Returns the node selector terms for `regions`, one or two per region.
fn node_selector_terms(input: &BuildInput<'_>, regions: &[&str]) -> Vec<Value> {
    let region_terms = |region: &&str| {
        NodeRequirements::for_region(input.regions, region, input.settings)
            .selector_terms(region, &[])
    };
    regions.iter().flat_map(region_terms).collect()
}

/// Returns the container resources from the spec, or defaults that cover measured usage with
/// headroom. A CPU request is always set, because the HPA measures utilization against it.
fn container_resources(specified: Option<&Resources>) -> Value {
    let Some(specified) = specified else {
        return json!({
            "requests": { "cpu": manifests::DEFAULT_CPU_REQUEST, "memory": "64Mi" }, "limits": { "memory": "256Mi" },
        });
    };
    manifests::resources(Some(specified), manifests::DEFAULT_CPU_REQUEST)
}

pub(super) fn spread_across_regions(pod: &mut Value, input: &BuildInput<'_>, component: &str) {
    let keys = [
        input.settings.region_topology_key(),
        labels::NODE_ZONE,
        labels::NODE_HOSTNAME,
    ];
    pod["topologySpreadConstraints"] =
        json!(keys.map(|key| spread_constraint(&input.workflow.name_any(), component, key)));
}

fn spread_constraint(workflow: &str, component: &str, key: &str) -> Value {
    json!({
        "topologyKey": key, "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": { "matchLabels": selector(workflow, component, None) },
    })
}

pub(super) fn config_volume(workflow: &str) -> Value {
    json!({ "configMap": { "name": names::config(workflow) } })
}

pub(super) fn secret_volume(name: &str) -> Value {
    json!({ "secret": { "secretName": name, "defaultMode": 0o440 } })
}

/// Returns a projected volume with the credentials of each target, in a directory named after the
/// target.
///
/// A connection URL is accompanied by `ca.crt` if its Secret has that key. For a target in a store
/// other than the ledger's, the directory holds the workers' client certificate for that store.
///
/// All sources are optional, so that a missing Secret makes only one target fail and report the
/// error.
fn target_credentials_volume(workflow: &RightsWorkflow, region: &str) -> Value {
    let mut sources = Vec::new();
    let ledger = &workflow.spec.ledger_ref.name;
    let mut add = |secret: &str, items: &[(&str, String)]| {
        let items: Vec<Value> = items
            .iter()
            .map(|(key, path)| json!({ "key": key, "path": path }))
            .collect();
        sources.push(json!({ "secret": { "name": secret, "items": items, "optional": true } }));
    };
    for target in &workflow.spec.targets {
        let name = &target.name;
        let path_of = |file: &str| format!("{name}/{file}");
        // Workers get no credentials for targets in other regions.
        let in_region = target.region.as_deref().is_none_or(|r| r == region);
        let credentials = if in_region {
            target.credentials()
        } else {
            Vec::new()
        };
        for (file, key) in &credentials {
            add(&key.name, &[(&key.key, path_of(file))]);
        }
        let has_ca = credentials.iter().any(|(file, _)| *file == files::CA);
        let url = credentials.iter().find(|(file, _)| *file == files::URL);
        // Unless a CA is configured explicitly, take it from the URL's Secret.
        if let Some((_, url)) = url.filter(|(_, url)| !has_ca && url.key != files::CA) {
            add(&url.name, &[(files::CA, path_of(files::CA))]);
        }
        let store = target
            .postgresql
            .as_ref()
            .and_then(|p| p.store_ref.as_ref());
        if let Some(store) = store.filter(|s| s.name != *ledger) {
            let files = ["ca.crt", "tls.crt", "tls.key"];
            let items: Vec<(&str, String)> = files.iter().map(|f| (*f, path_of(f))).collect();
            add(
                &names::worker_tls(&workflow.name_any(), &store.name),
                &items,
            );
        }
    }
    if sources.is_empty() {
        return json!({ "emptyDir": {} });
    }
    json!({ "projected": { "defaultMode": 0o440, "sources": sources } })
}

/// Returns the initial replica count of a Deployment that is scaled separately afterward.
#[must_use]
pub fn initial_replicas(workflow: &RightsWorkflow, desired: &DynamicObject) -> i32 {
    let region = desired.labels().get(labels::REGION);
    let mut pools = workflow.spec.workers.pools.iter();
    match pools.find(|p| Some(&p.region) == region) {
        Some(pool) => pool.min,
        None => workflow.spec.gateway.replicas.min,
    }
}

/// Sets `spec.replicas` of a new Deployment, unless it is already set.
pub fn with_default_replicas(mut value: Value, replicas: i32) -> Value {
    if let Some(spec) = value["spec"].as_object_mut() {
        let spec: &mut Map<String, Value> = spec;
        spec.entry("replicas").or_insert_with(|| json!(replicas));
    }
    value
}
