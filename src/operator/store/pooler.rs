//! Builds the Kubernetes objects of the PgBouncer poolers of a store and checks their readiness.
//!
//! Rows pass through the poolers, so they run only in regions where the store's residency policy
//! permits a standby. Their labels differ from those of the PostgreSQL instances, so that a pooler
//! is never counted as an instance.

use kube::ResourceExt;
use kube::api::DynamicObject;
use serde_json::{Value, json};

use super::app_secret::PASSWORD_KEY;
use super::build::{self, volume_mounts};
use super::child_kinds::ChildKind;
use super::node_affinity::NodeRequirements;
use super::observed_state::{ChildObjects, NodeTopology, ObservedSecrets};
use super::step::Step;
use super::validate::ValidatedSpec;
use crate::common::manifests::{
    DEFAULT_CPU_REQUEST, container_security, pod_security, port_rule, resources, to_hashed_object,
};
use crate::common::metadata::store_metadata;
use crate::common::settings::Settings;
use domicile_api::names::{self, env, paths};
use domicile_api::privacy_data_store::Pooler;
use domicile_api::{PrivacyDataStore, labels};

/// The termination grace period of a pooler pod, in seconds. A pooler waits for open transactions
/// before it exits.
const TERMINATION_GRACE_SECS: u32 = 40;

/// Returns the labels of the pooler pods.
fn selector(store: &str) -> Value {
    json!({ labels::POOLER: store, labels::MANAGED_BY: labels::MANAGED_BY_VALUE })
}

/// Returns the desired pooler objects, except for Secrets.
#[must_use]
pub fn build_objects(
    store: &PrivacyDataStore,
    topology: &NodeTopology,
    validated: &ValidatedSpec,
    settings: &Settings,
) -> Vec<(ChildKind, DynamicObject)> {
    let Some(pooler) = &store.spec.pooler else {
        return Vec::new();
    };
    let (name, store_name) = (names::pooler(&store.name_any()), store.name_any());
    let (object_meta, pod_labels) = (store_metadata(store, &name, &[]), selector(&store_name));
    let port = |name: &str, port: u16| json!({ "name": name, "port": port, "targetPort": port, "protocol": "TCP" });
    let mut manifests = vec![
        (
            ChildKind::Service,
            json!({ "metadata": object_meta, "spec": {
                "type": "ClusterIP", "selector": pod_labels,
                "ports": [port("postgres", names::POSTGRES_PORT), port(names::HTTP_PORT_NAME, names::HTTP_PORT)],
            } }),
        ),
        (
            ChildKind::Service,
            // Includes unready pods: a pooler becomes ready only after it is listed here, and a
            // terminating one still has clients.
            json!({ "metadata": store_metadata(store, &names::pooler_peers(&store_name), &[]), "spec": {
                "type": "ClusterIP", "clusterIP": "None", "publishNotReadyAddresses": true, "selector": pod_labels,
                "ports": [port("postgres", names::POSTGRES_PORT)],
            } }),
        ),
        (
            ChildKind::PodDisruptionBudget,
            json!({ "metadata": object_meta, "spec": { "maxUnavailable": 1, "selector": { "matchLabels": pod_labels } } }),
        ),
        (
            ChildKind::Deployment,
            deployment(store, topology, validated, pooler, settings),
        ),
    ];
    if settings.create_network_policies {
        manifests.push((
            ChildKind::NetworkPolicy,
            json!({ "metadata": object_meta, "spec": {
                "podSelector": { "matchLabels": pod_labels }, "policyTypes": ["Ingress", "Egress"],
                "ingress": [{ "ports": [port_rule(names::POSTGRES_PORT), port_rule(names::HTTP_PORT)] }],
                "egress": [{}],
            } }),
        ));
    }
    manifests
        .into_iter()
        .map(|(kind, value)| (kind, to_hashed_object(&kind.resource(), value)))
        .collect()
}

fn deployment(
    store: &PrivacyDataStore,
    topology: &NodeTopology,
    validated: &ValidatedSpec,
    pooler: &Pooler,
    settings: &Settings,
) -> Value {
    let store_name = store.name_any();
    let regions = validated.placements.iter().map(|want| want.region.as_str());
    let node_terms: Vec<Value> = regions
        .flat_map(|region| {
            NodeRequirements::for_region(&topology.regions, region, settings)
                .selector_terms(region, &[])
        })
        .collect();
    let spread = |key: &str| {
        json!({
            "topologyKey": key, "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": { "matchLabels": selector(&store_name) },
        })
    };
    let spreads = [
        settings.region_topology_key(),
        labels::NODE_ZONE,
        labels::NODE_HOSTNAME,
    ]
    .map(spread);
    let credentials =
        ["username", PASSWORD_KEY, "hosts"].map(|key| json!({ "key": key, "path": key }));
    let mut spec = json!({
        "automountServiceAccountToken": false, "enableServiceLinks": false, "terminationGracePeriodSeconds": TERMINATION_GRACE_SECS,
        "securityContext": pod_security(settings.run_as_user(names::POD_UID)),
        "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": node_terms } } },
        "topologySpreadConstraints": spreads,
        "initContainers": [build::install_container(&pooler_resources(pooler), settings)],
        "containers": [container(store, pooler, settings)],
        "volumes": [
            { "name": "bin", "emptyDir": { "sizeLimit": "512Mi" } },
            { "name": "run", "emptyDir": { "medium": "Memory", "sizeLimit": "16Mi" } },
            { "name": "tls", "secret": { "secretName": names::tls_secret(&names::pooler(&store_name)), "defaultMode": 0o440 } },
            // This Secret appears and disappears with the declared roles, without a pod restart.
            { "name": "roles", "secret": {
                "secretName": names::roles_secret(&store_name), "defaultMode": 0o440, "optional": true,
            } },
            { "name": "app", "secret": {
                "secretName": names::app_secret(&store_name), "defaultMode": 0o440,
                "items": credentials,
            } },
        ],
    });
    build::apply_pod_settings(&mut spec, store, settings);
    let mut metadata = json!({ "labels": selector(&store_name), "annotations": { build::DISPOSABLE_VOLUMES_ANNOTATION: "bin" } });
    super::custom_metadata::add_to_pod(&mut metadata, store);
    json!({
        "metadata": store_metadata(store, &names::pooler(&store_name), &[]),
        "spec": {
            "replicas": pooler.instances, "revisionHistoryLimit": 2, "selector": { "matchLabels": selector(&store_name) },
            // A new pod must be ready before an old one is terminated.
            "strategy": { "type": "RollingUpdate", "rollingUpdate": { "maxUnavailable": 0, "maxSurge": 1 } },
            "template": {
                "metadata": metadata,
                "spec": spec,
            },
        },
    })
}

/// Returns the DNS name that the certificates of all instances share.
fn server_name(store: &PrivacyDataStore) -> String {
    let namespace = store.namespace().unwrap_or_default();
    format!("{}.{namespace}.svc", names::rw(&store.name_any()))
}

fn container(store: &PrivacyDataStore, pooler: &Pooler, settings: &Settings) -> Value {
    let probe = |path: &str| json!({ "path": path, "port": names::HTTP_PORT_NAME });
    let mut command = vec![
        format!("{}/domicile", paths::BIN),
        "pooler".to_owned(),
        format!("--server={}", server_name(store)),
        format!("--connections={}", pooler.connections),
        format!("--peers={}", names::pooler_peers(&store.name_any())),
    ];
    for (flag, parameters) in [
        (
            "ignore-startup-parameters",
            &pooler.ignore_startup_parameters,
        ),
        ("track-extra-parameters", &pooler.track_extra_parameters),
    ] {
        if !parameters.is_empty() {
            command.push(format!("--{flag}={}", parameters.join(",")));
        }
    }
    if settings.ipv6 {
        command.push(format!("--listen=[::]:{}", names::POSTGRES_PORT));
        command.push(format!("--http=[::]:{}", names::HTTP_PORT));
    }
    let mut pooler_mounts = volume_mounts(&[
        ("tls", paths::TLS),
        ("app", paths::APP),
        ("roles", paths::ROLES),
    ]);
    let volume_names = ["bin", "run", "tls", "app", "roles"];
    pooler_mounts.retain(|mount| volume_names.iter().any(|name| mount["name"] == *name));
    json!({
        "name": "pgbouncer", "image": pooler.image, "imagePullPolicy": "IfNotPresent", "command": command,
        "env": [
            { "name": env::STORE, "value": store.name_any() },
            { "name": env::NAMESPACE, "valueFrom": { "fieldRef": { "fieldPath": "metadata.namespace" } } },
            { "name": env::ADDRESS, "valueFrom": { "fieldRef": { "fieldPath": "status.podIP" } } },
        ],
        "ports": [
            { "name": "postgres", "containerPort": names::POSTGRES_PORT, "protocol": "TCP" },
            { "name": names::HTTP_PORT_NAME, "containerPort": names::HTTP_PORT, "protocol": "TCP" },
        ],
        "livenessProbe": { "httpGet": probe("/livez"), "periodSeconds": 10, "timeoutSeconds": 5, "failureThreshold": 6 },
        "readinessProbe": { "httpGet": probe("/readyz"), "periodSeconds": 2, "timeoutSeconds": 3, "failureThreshold": 2 },
        "securityContext": container_security(),
        "resources": pooler_resources(pooler),
        "volumeMounts": pooler_mounts,
    })
}

fn pooler_resources(pooler: &Pooler) -> Value {
    resources(pooler.resources.as_ref(), DEFAULT_CPU_REQUEST)
}

/// Plans the deletion of the remaining pooler objects once the spec no longer has a pooler.
pub fn delete_obsolete(
    store: &PrivacyDataStore,
    children: &ChildObjects,
    secrets: &ObservedSecrets,
    steps: &mut Vec<Step>,
) {
    if store.spec.pooler.is_some() {
        return;
    }
    let name = names::pooler(&store.name_any());
    let peers = names::pooler_peers(&store.name_any());
    let obsolete = children.iter().filter(|((_, child_name), existing)| {
        (*child_name == name || *child_name == peers)
            && existing.metadata.deletion_timestamp.is_none()
    });
    steps.extend(obsolete.map(|((kind, _), existing)| Step::delete_child(*kind, existing)));
    let certificate = names::tls_secret(&name);
    let obsolete = secrets.uids.get(&certificate);
    steps.extend(obsolete.map(|uid| Step::delete_secret(&certificate, uid)));
}

/// Returns a message if fewer poolers are available than the spec requests.
#[must_use]
pub fn readiness_issue(store: &PrivacyDataStore, children: &ChildObjects) -> Option<String> {
    let desired = i64::from(store.spec.pooler.as_ref()?.instances);
    let name = names::pooler(&store.name_any());
    let existing = children.get(&(ChildKind::Deployment, name));
    let status = existing.map(|existing| &existing.data["status"]);
    let ready = status
        .and_then(|s| s["availableReplicas"].as_i64())
        .unwrap_or(0);
    (ready < desired).then(|| {
        format!(
            "{ready} of {desired} poolers are ready: see `kubectl get pods -l {}={}` for the cause",
            labels::POOLER,
            store.name_any()
        )
    })
}
