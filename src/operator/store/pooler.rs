//! Builds the Kubernetes objects of a store's PgBouncer poolers and checks their readiness.
//!
//! Rows pass through the poolers, so they run only in regions where the residency policy permits a
//! standby. Their labels differ from those of instances, so that a pooler is never counted as an
//! instance.

use kube::ResourceExt;
use kube::api::DynamicObject;
use serde_json::{Value, json};

use super::app_secret::PASSWORD;
use super::build::{self, metadata, mounts};
use super::child_kinds::ChildKind;
use super::nodes::Witnesses;
use super::observe::Observed;
use super::step::Step;
use super::validate::Lawful;
use crate::common::object_parts::{container_security, finish, pod_security, port_rule, resources};
use crate::common::settings::Settings;
use domicile_api::names::{self, env, paths};
use domicile_api::privacy_data_store::Pooler;
use domicile_api::{PrivacyDataStore, labels};

/// The termination grace period of a pooler pod, in seconds. A pooler waits for open transactions
/// before it exits.
const GRACE: u32 = 40;

/// Returns the labels of the pooler pods.
fn selector(store: &str) -> Value {
    json!({ labels::POOLER: store, labels::MANAGED_BY: labels::MANAGED_BY_VALUE })
}

/// Returns the desired pooler objects, except for Secrets.
#[must_use]
pub fn objects(
    observed: &Observed,
    lawful: &Lawful,
    settings: &Settings,
) -> Vec<(ChildKind, DynamicObject)> {
    let store = &observed.store;
    let Some(pooler) = &store.spec.pooler else {
        return Vec::new();
    };
    let (name, of) = (names::pooler(&store.name_any()), store.name_any());
    let (own, pods) = (metadata(store, &name, &[]), selector(&of));
    let port = |name: &str, port: u16| json!({ "name": name, "port": port, "targetPort": port, "protocol": "TCP" });
    let mut all = vec![
        (
            ChildKind::Service,
            json!({ "metadata": own, "spec": {
                "type": "ClusterIP", "selector": pods,
                "ports": [port("postgres", names::POSTGRES_PORT), port(names::HTTP_PORT_NAME, names::HTTP_PORT)],
            } }),
        ),
        (
            ChildKind::Service,
            // Includes unready pods: a pooler becomes ready only after it is listed here, and a terminating one still has clients.
            json!({ "metadata": metadata(store, &names::pooler_peers(&of), &[]), "spec": {
                "type": "ClusterIP", "clusterIP": "None", "publishNotReadyAddresses": true, "selector": pods,
                "ports": [port("postgres", names::POSTGRES_PORT)],
            } }),
        ),
        (
            ChildKind::PodDisruptionBudget,
            json!({ "metadata": own, "spec": { "maxUnavailable": 1, "selector": { "matchLabels": pods } } }),
        ),
        (
            ChildKind::Deployment,
            deployment(observed, lawful, pooler, settings),
        ),
    ];
    if settings.open_network {
        all.push((
            ChildKind::NetworkPolicy,
            json!({ "metadata": own, "spec": {
                "podSelector": { "matchLabels": pods }, "policyTypes": ["Ingress", "Egress"],
                "ingress": [{ "ports": [port_rule(names::POSTGRES_PORT), port_rule(names::HTTP_PORT)] }],
                "egress": [{}],
            } }),
        ));
    }
    all.into_iter()
        .map(|(kind, value)| (kind, finish(&kind.resource(), value)))
        .collect()
}

fn deployment(observed: &Observed, lawful: &Lawful, pooler: &Pooler, settings: &Settings) -> Value {
    let store = &observed.store;
    let of = store.name_any();
    let regions = lawful.wants.iter().map(|want| want.region.as_str());
    let nodes: Vec<Value> = regions
        .flat_map(|region| Witnesses::of(&observed.regions, region).terms(region, &[]))
        .collect();
    let spread = |key: &str| {
        json!({
            "topologyKey": key, "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": { "matchLabels": selector(&of) },
        })
    };
    let spreads = [
        labels::NODE_REGION,
        labels::NODE_ZONE,
        labels::NODE_HOSTNAME,
    ]
    .map(spread);
    let credentials = ["username", PASSWORD, "hosts"].map(|key| json!({ "key": key, "path": key }));
    let mut spec = json!({
        "automountServiceAccountToken": false, "enableServiceLinks": false, "terminationGracePeriodSeconds": GRACE,
        "securityContext": pod_security(settings.user(names::POD_UID)),
        "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": nodes } } },
        "topologySpreadConstraints": spreads,
        "initContainers": [build::install(pooler.resources.as_ref(), settings)],
        "containers": [container(store, pooler, settings)],
        "volumes": [
            { "name": "bin", "emptyDir": { "sizeLimit": "512Mi" } },
            { "name": "run", "emptyDir": { "medium": "Memory", "sizeLimit": "16Mi" } },
            { "name": "tls", "secret": { "secretName": names::tls_secret(&names::pooler(&of)), "defaultMode": 0o440 } },
            // This Secret appears and disappears with the declared roles, without a pod restart.
            { "name": "roles", "secret": {
                "secretName": names::roles_secret(&of), "defaultMode": 0o440, "optional": true,
            } },
            { "name": "app", "secret": {
                "secretName": names::app_secret(&of), "defaultMode": 0o440,
                "items": credentials,
            } },
        ],
    });
    build::admit(&mut spec, store, settings);
    json!({
        "metadata": metadata(store, &names::pooler(&of), &[]),
        "spec": {
            "replicas": pooler.instances, "revisionHistoryLimit": 2, "selector": { "matchLabels": selector(&of) },
            // A new pod must be ready before an old one is terminated.
            "strategy": { "type": "RollingUpdate", "rollingUpdate": { "maxUnavailable": 0, "maxSurge": 1 } },
            "template": { "metadata": { "labels": selector(&of) }, "spec": spec },
        },
    })
}

/// Returns the DNS name that the certificates of all instances share.
fn server(store: &PrivacyDataStore) -> String {
    let namespace = store.namespace().unwrap_or_default();
    format!("{}.{namespace}.svc", names::rw(&store.name_any()))
}

fn container(store: &PrivacyDataStore, pooler: &Pooler, settings: &Settings) -> Value {
    let probe = |path: &str| json!({ "path": path, "port": names::HTTP_PORT_NAME });
    let mut command = vec![
        format!("{}/domicile", paths::BIN),
        "pooler".to_owned(),
        format!("--server={}", server(store)),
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
    let mut all = mounts(&[
        ("tls", paths::TLS),
        ("app", paths::APP),
        ("roles", paths::ROLES),
    ]);
    let shared = ["bin", "run", "tls", "app", "roles"];
    all.retain(|mount| shared.iter().any(|name| mount["name"] == *name));
    let mut container = json!({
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
        "volumeMounts": all,
    });
    if let Some(amounts) = pooler.resources.as_ref().map(resources) {
        container["resources"] = amounts;
    }
    container
}

/// Plans the deletion of the remaining pooler objects once the spec no longer has a pooler.
pub fn remove(observed: &Observed, steps: &mut Vec<Step>) {
    if observed.store.spec.pooler.is_some() {
        return;
    }
    let name = names::pooler(&observed.store.name_any());
    let peers = names::pooler_peers(&observed.store.name_any());
    let left = observed.children.iter();
    let left = left.filter(|((_, named), found)| {
        (*named == name || *named == peers) && found.metadata.deletion_timestamp.is_none()
    });
    steps.extend(left.map(|((kind, _), found)| Step::delete_child(*kind, found)));
    let certificate = names::tls_secret(&name);
    let left = observed.secrets.get(&certificate);
    steps.extend(left.map(|uid| Step::delete_secret(&certificate, uid)));
}

/// Returns a message if fewer poolers are available than the spec requests.
#[must_use]
pub fn trouble(observed: &Observed) -> Option<String> {
    let wanted = i64::from(observed.store.spec.pooler.as_ref()?.instances);
    let name = names::pooler(&observed.store.name_any());
    let found = observed.children.get(&(ChildKind::Deployment, name));
    let status = found.map(|found| &found.data["status"]);
    let ready = status
        .and_then(|s| s["availableReplicas"].as_i64())
        .unwrap_or(0);
    (ready < wanted).then(|| {
        format!(
            "{ready} of {wanted} poolers are ready: see `kubectl get pods -l {}={}` for the cause",
            labels::POOLER,
            observed.store.name_any()
        )
    })
}
