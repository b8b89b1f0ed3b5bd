//! Installs the Kubernetes metrics server, which a HorizontalPodAutoscaler and `kubectl top` query
//! for resource usage.
//!
//! The server is built on first use, because that takes three minutes and only autoscalers need it.
//! Callers must remove it when they are done: it runs on one node, and while that node is
//! partitioned, API discovery fails and Kubernetes cannot finish deleting any namespace.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::images;
use crate::run::wait_until;
use crate::testbed::TestBed;
use crate::tools::{self, METRICS_SERVER};
use crate::topology::NODES;

const NAME: &str = "metrics-server";
const PORT: u16 = 10250;
/// The shortest supported scrape interval. A rate needs two scrapes.
const METRIC_RESOLUTION: &str = "10s";
/// Time for the server to start and scrape every kubelet twice.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);

fn manifests() -> Vec<Value> {
    let labels = json!({"k8s-app": NAME});
    let meta = json!({"name": NAME, "namespace": "kube-system", "labels": labels});
    let subjects = json!([{"kind": "ServiceAccount", "name": NAME, "namespace": "kube-system"}]);
    let rbac = "rbac.authorization.k8s.io/v1";
    vec![
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": meta}),
        json!({
            "apiVersion": rbac, "kind": "ClusterRole", "metadata": {"name": "system:metrics-server"},
            "rules": [
                {"apiGroups": [""], "resources": ["nodes/metrics"], "verbs": ["get"]},
                {"apiGroups": [""], "resources": ["pods", "nodes"], "verbs": ["get", "list", "watch"]},
            ],
        }),
        json!({
            "apiVersion": rbac, "kind": "ClusterRoleBinding", "metadata": {"name": "system:metrics-server"},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "system:metrics-server"},
            "subjects": subjects,
        }),
        // The server delegates authentication and authorization to the API server.
        json!({
            "apiVersion": rbac, "kind": "ClusterRoleBinding", "metadata": {"name": "metrics-server:system:auth-delegator"},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "system:auth-delegator"},
            "subjects": subjects,
        }),
        json!({
            "apiVersion": rbac, "kind": "RoleBinding",
            "metadata": {"name": "metrics-server-auth-reader", "namespace": "kube-system"},
            "roleRef": {
                "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "extension-apiserver-authentication-reader",
            },
            "subjects": subjects,
        }),
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": meta,
            "spec": {
                "selector": {"matchLabels": labels},
                "template": {
                    "metadata": {"labels": labels},
                    "spec": {
                        "serviceAccountName": NAME,
                        "priorityClassName": "system-cluster-critical",
                        "terminationGracePeriodSeconds": 1,
                        "securityContext": {"runAsNonRoot": true, "runAsUser": 65532},
                        "containers": [{
                            "name": NAME,
                            "image": images::METRICS,
                            "imagePullPolicy": "IfNotPresent",
                            "args": [
                                "--cert-dir=/tmp",
                                format!("--secure-port={PORT}"),
                                "--kubelet-preferred-address-types=InternalIP",
                                "--kubelet-certificate-authority=/cluster/ca.crt",
                                format!("--metric-resolution={METRIC_RESOLUTION}"),
                                "--kubelet-request-timeout=5s",
                            ],
                            "ports": [{"name": "https", "containerPort": PORT}],
                            "readinessProbe": {
                                "httpGet": {"path": "/readyz", "port": "https", "scheme": "HTTPS"}, "periodSeconds": 1,
                            },
                            "resources": {"requests": {"cpu": "10m", "memory": "60Mi"}},
                            "securityContext": {
                                "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true,
                                "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
                            },
                            "volumeMounts": [
                                {"name": "tmp", "mountPath": "/tmp"},
                                {"name": "cluster", "mountPath": "/cluster", "readOnly": true},
                            ],
                        }],
                        "volumes": [
                            {"name": "tmp", "emptyDir": {"medium": "Memory"}},
                            {"name": "cluster", "configMap": {"name": "kube-root-ca.crt"}},
                        ],
                    },
                },
            },
        }),
        json!({
            "apiVersion": "v1", "kind": "Service", "metadata": meta,
            "spec": {"selector": labels, "ports": [{"name": "https", "port": 443, "targetPort": "https"}]},
        }),
        // The server generates a self-signed certificate at startup, as in a standard installation.
        json!({
            "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": {"name": "v1beta1.metrics.k8s.io"},
            "spec": {
                "service": {"name": NAME, "namespace": "kube-system"}, "insecureSkipTLSVerify": true,
                "group": "metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100,
            },
        }),
    ]
}

fn manifest_list() -> String {
    json!({"apiVersion": "v1", "kind": "List", "items": manifests()}).to_string()
}

/// Installs the metrics server, building it if necessary, and waits until it reports every node.
pub async fn install(testbed: &TestBed) -> Result<()> {
    tools::ensure(&[METRICS_SERVER]).await?;
    testbed
        .load_image(&images::ensure_metrics_server().await?)
        .await?;
    testbed.apply(&manifest_list()).await?;
    wait_until(
        "waiting for the metrics server",
        STARTUP_TIMEOUT,
        Duration::from_millis(500),
        || async {
            let path = "/apis/metrics.k8s.io/v1beta1/nodes";
            let response: Value =
                serde_json::from_str(&testbed.kubectl(&["get", "--raw", path]).await?)?;
            let reported = response["items"].as_array().map_or(0, Vec::len);
            ensure!(
                reported >= NODES.len(),
                "metrics are available for {reported} of {} nodes",
                NODES.len()
            );
            Ok(())
        },
    )
    .await
}

/// Uninstalls the metrics server.
pub async fn remove(testbed: &TestBed) -> Result<()> {
    // Delete the APIService first. While it exists without a backend, namespace deletion hangs.
    testbed
        .kubectl(&[
            "delete",
            "--ignore-not-found",
            "apiservice",
            "v1beta1.metrics.k8s.io",
        ])
        .await?;
    testbed.delete(&manifest_list()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_service_references_service_that_selects_pods() {
        let objects = manifests();
        let by_kind = |kind: &str| objects.iter().find(|m| m["kind"] == kind).unwrap();
        let (api, service, deployment) = (
            by_kind("APIService"),
            by_kind("Service"),
            by_kind("Deployment"),
        );
        assert_eq!(api["spec"]["service"]["name"], service["metadata"]["name"]);
        assert_eq!(
            service["spec"]["selector"],
            deployment["spec"]["template"]["metadata"]["labels"]
        );
    }
}
