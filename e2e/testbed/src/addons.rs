//! Installs the cluster add-ons: region and zone labels on the nodes, CoreDNS, and the
//! StorageClasses.
//!
//! Every step is idempotent. The volume provisioner is the only daemon that this module starts.

use crate::cgroups;
use crate::daemon::{self, Daemon};
use crate::layout::Layout;
use crate::net;
use crate::provisioner;
use crate::run::{run_with_input, wait_until};
use crate::tools::KUBERNETES;
use crate::topology::{Cluster, DNS_SERVICE, GATEWAY, KUBERNETES_SERVICE};
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::Node as KubeNode;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, Client};
use serde_json::{Value, json};
use std::time::Duration;

/// Daemon name of the volume provisioner.
pub const PROVISIONER: &str = "provisioner";

const FIELD_MANAGER: &str = "testbed";
const COREFILE: &str = "\
cluster.local:1053 in-addr.arpa:1053 ip6.arpa:1053 {
    errors
    health :8080
    ready :8181
    kubernetes cluster.local in-addr.arpa ip6.arpa {
        pods insecure
        ttl 5
    }
    cache 5
}
";
/// Corefile block that answers NXDOMAIN for all other names.
const NXDOMAIN_FALLBACK: &str =
    ".:1053 {\n    errors\n    template ANY ANY {\n        rcode NXDOMAIN\n    }\n}\n";

/// Returns the CoreDNS configuration. With one cluster per region, external names are forwarded to
/// the test bed's DNS server.
fn corefile(cluster: Cluster) -> String {
    let fallback = match cluster.region {
        None => NXDOMAIN_FALLBACK.to_owned(),
        Some(_) => format!(".:1053 {{\n    errors\n    forward . {GATEWAY}\n}}\n"),
    };
    format!("{COREFILE}{fallback}")
}

/// Sets the region and zone labels on the cluster's nodes, except in a single-node cluster. Fails
/// if a node has not registered yet.
pub async fn label_nodes(client: &Client, cluster: Cluster) -> Result<()> {
    let api: Api<KubeNode> = Api::all(client.clone());
    let registered = api
        .list(&ListParams::default())
        .await
        .context("failed to list the nodes")?;
    for node in cluster.nodes() {
        let found = registered
            .items
            .iter()
            .find(|n| n.metadata.name.as_deref() == Some(node.name));
        let found = found.with_context(|| format!("node {} has not registered", node.name))?;
        if cluster == Cluster::SINGLE_NODE {
            continue;
        }
        let current = found.metadata.labels.clone().unwrap_or_default();
        let desired = node.labels();
        if desired
            .iter()
            .any(|(key, value)| current.get(*key) != Some(value))
        {
            let labels: serde_json::Map<_, _> = desired
                .into_iter()
                .map(|(k, v)| (k.to_owned(), json!(v)))
                .collect();
            let patch = json!({"metadata": {"labels": labels}});
            api.patch(node.name, &PatchParams::default(), &Patch::Merge(patch))
                .await
                .context("failed to label a node")?;
        }
    }
    Ok(())
}

/// Returns the names of the nodes whose Ready condition is true.
pub async fn ready_nodes(client: &Client) -> Result<Vec<String>> {
    let api: Api<KubeNode> = Api::all(client.clone());
    let nodes = api
        .list(&ListParams::default())
        .await
        .context("failed to list the nodes")?;
    let is_ready = |n: &KubeNode| {
        let conditions = n.status.as_ref().and_then(|s| s.conditions.as_ref());
        conditions.is_some_and(|c| c.iter().any(|c| c.type_ == "Ready" && c.status == "True"))
    };
    Ok(nodes
        .items
        .into_iter()
        .filter(is_ready)
        .filter_map(|n| n.metadata.name)
        .collect())
}

/// Returns the manifests of CoreDNS and the StorageClasses.
fn manifests(cluster: Cluster) -> Vec<Value> {
    let labels = json!({"k8s-app": "kube-dns"});
    let meta = |name: &str| json!({"name": name, "namespace": "kube-system", "labels": labels});
    let mut manifests = vec![
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": meta("coredns")}),
        json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "system:coredns"},
            "rules": [
                {"apiGroups": [""], "resources": ["endpoints", "services", "pods", "namespaces"], "verbs": ["list", "watch"]},
                {"apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": ["list", "watch"]},
            ],
        }),
        json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "system:coredns"},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "system:coredns"},
            "subjects": [{"kind": "ServiceAccount", "name": "coredns", "namespace": "kube-system"}],
        }),
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta("coredns"), "data": {"Corefile": corefile(cluster)}}),
        // Each node runs CoreDNS and prefers its own pod, like a node-local cache. Otherwise a
        // partition of another node could add a five-second timeout to every lookup.
        json!({
            "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": meta("coredns"),
            "spec": {
                "selector": {"matchLabels": labels},
                "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 3}},
                "template": {
                    "metadata": {"labels": labels},
                    "spec": {
                        "serviceAccountName": "coredns",
                        "priorityClassName": "system-cluster-critical",
                        "dnsPolicy": "Default",
                        "terminationGracePeriodSeconds": 1,
                        "tolerations": [{"operator": "Exists"}],
                        "securityContext": {"runAsNonRoot": true, "runAsUser": 65532},
                        "containers": [{
                            "name": "coredns",
                            "image": crate::images::DNS,
                            "imagePullPolicy": "IfNotPresent",
                            "args": ["-conf", "/etc/coredns/Corefile"],
                            "ports": [{"name": "dns", "containerPort": 1053, "protocol": "UDP"}, {"name": "dns-tcp", "containerPort": 1053}],
                            "readinessProbe": {"httpGet": {"path": "/ready", "port": 8181}, "periodSeconds": 1},
                            "livenessProbe": {"httpGet": {"path": "/health", "port": 8080}, "periodSeconds": 10, "timeoutSeconds": 5},
                            "resources": {"requests": {"cpu": "100m", "memory": "30Mi"}},
                            "securityContext": {"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}},
                            "volumeMounts": [{"name": "config", "mountPath": "/etc/coredns", "readOnly": true}],
                        }],
                        "volumes": [{"name": "config", "configMap": {"name": "coredns"}}],
                    },
                },
            },
        }),
        json!({
            "apiVersion": "v1", "kind": "Service", "metadata": meta("kube-dns"),
            "spec": {
                "clusterIP": DNS_SERVICE, "selector": labels, "trafficDistribution": "PreferSameNode",
                "ports": [
                    {"name": "dns", "port": 53, "protocol": "UDP", "targetPort": "dns"},
                    {"name": "dns-tcp", "port": 53, "protocol": "TCP", "targetPort": "dns-tcp"},
                ],
            },
        }),
    ];
    if cluster == Cluster::SINGLE_NODE {
        let mut class = storage_class(provisioner::HOST_PATH_CLASS, false);
        class["volumeBindingMode"] = json!("Immediate");
        manifests.push(class);
    } else {
        manifests.push(storage_class(provisioner::CLASS, false));
        manifests.push(storage_class(provisioner::elastic::CLASS, true));
    }
    manifests
}

/// Returns a StorageClass manifest. The class without volume expansion is the cluster's default.
fn storage_class(name: &str, expandable: bool) -> Value {
    let is_default = (!expandable).to_string();
    json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {"name": name, "annotations": {"storageclass.kubernetes.io/is-default-class": is_default}},
        "provisioner": provisioner::NAME, "volumeBindingMode": "WaitForFirstConsumer",
        "reclaimPolicy": "Delete", "allowVolumeExpansion": expandable,
    })
}

/// Applies the CoreDNS and StorageClass manifests with server-side apply.
pub async fn apply(layout: &Layout) -> Result<()> {
    let manifest =
        json!({"apiVersion": "v1", "kind": "List", "items": manifests(layout.cluster())})
            .to_string();
    let kubectl = KUBERNETES.path("kubectl")?.display().to_string();
    let kubeconfig = layout.kubeconfig().display().to_string();
    let command = [
        "--kubeconfig",
        &kubeconfig,
        "apply",
        "--server-side",
        "--force-conflicts",
        "--field-manager",
        FIELD_MANAGER,
        "-f",
        "-",
    ];
    run_with_input(
        &[&[kubectl.as_str()][..], &command].concat(),
        Some(&manifest),
    )
    .await
    .context("failed to apply the DNS and StorageClass manifests")?;
    Ok(())
}

/// Starts the volume provisioner unless it is already running.
pub async fn start_provisioner(layout: &Layout) -> Result<()> {
    let state = layout.root().display().to_string();
    let provisioner = Daemon {
        name: PROVISIONER.into(),
        netns: None,
        command: vec![
            layout.testbed_binary().display().to_string(),
            "provisioner".into(),
            "--state".into(),
            state,
        ],
        cgroup: Some(cgroups::SYSTEM.into()),
    };
    daemon::ensure_running(layout, &provisioner).await
}

/// Waits up to 90 seconds until CoreDNS is ready on every node and resolves the `kubernetes`
/// Service.
pub async fn wait_for_dns(client: &Client, cluster: Cluster) -> Result<()> {
    let api: Api<DaemonSet> = Api::namespaced(client.clone(), "kube-system");
    wait_until(
        "waiting for the cluster DNS",
        Duration::from_secs(90),
        Duration::from_millis(250),
        || async {
            let status = api
                .get("coredns")
                .await
                .context("failed to read the CoreDNS DaemonSet")?
                .status
                .unwrap_or_default();
            let (ready, desired) = (
                status.number_ready,
                i32::try_from(cluster.nodes().count()).unwrap_or(i32::MAX),
            );
            ensure!(ready >= desired, "{ready} of {desired} pods are ready");
            let (name, server) = ("kubernetes.default.svc.cluster.local", DNS_SERVICE);
            let nslookup = ["busybox", "nslookup", name, &server.to_string()];
            let output = net::run_in_netns(&cluster.netns(), &nslookup).await?;
            ensure!(
                output.contains(&KUBERNETES_SERVICE.to_string()),
                "the DNS response does not contain the expected address: {output}"
            );
            Ok(())
        },
    )
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifests_include_dns_and_storage_classes() {
        let objects = manifests(Cluster::ALL_REGIONS);
        let kinds: Vec<_> = objects.iter().filter_map(|m| m["kind"].as_str()).collect();
        assert!(kinds.contains(&"StorageClass") && kinds.contains(&"DaemonSet"));
        let service = objects.iter().find(|m| m["kind"] == "Service").unwrap();
        assert_eq!(service["spec"]["clusterIP"], DNS_SERVICE.to_string());
    }
}
