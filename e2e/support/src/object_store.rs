//! Deploys an object store on the test bed: MinIO with one bucket on an `emptyDir` volume, and a
//! Secret with its access key.

use anyhow::{Context as _, Result};
use domicile_testbed::external_dns::HOSTNAME_ANNOTATION;
use domicile_testbed::load_balancers::CROSS_ZONE_ANNOTATION;
use domicile_testbed::object_store::{ACCESS_KEY_ID, SECRET_ACCESS_KEY};
use k8s_openapi::api::apps::v1::Deployment;
use serde_json::{Value, json};

use crate::harness::{DEFAULT_TIMEOUT, TestNamespace, wait_for};

const NAME: &str = "objects";

/// The region with which requests must be signed.
pub const SIGNING_REGION: &str = "us-west-2";

/// The settings of a MinIO deployment with one empty bucket.
#[derive(Clone, Copy, Debug)]
pub struct ObjectStore<'a> {
    /// The region label of the nodes on which it may run.
    pub region: &'a str,
    pub bucket: &'a str,
    /// If set, the object store is exposed through a load balancer under this hostname.
    pub external_hostname: Option<&'a str>,
}

/// Returns the in-cluster URL of the object store in `namespace`.
#[must_use]
pub fn endpoint(namespace: &str) -> String {
    format!("http://{NAME}.{namespace}.svc:9000")
}

/// Returns the manifest of the Secret that holds the access key.
#[must_use]
pub fn secret(namespace: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": { "name": NAME, "namespace": namespace },
        "stringData": { "id": ACCESS_KEY_ID, "secret": SECRET_ACCESS_KEY },
    })
}

/// Returns a `secretKeyRef` to a key of that Secret: `id` or `secret`.
#[must_use]
pub fn secret_key_ref(key: &str) -> Value {
    json!({ "secretKeyRef": { "name": NAME, "key": key } })
}

impl ObjectStore<'_> {
    fn service(&self, namespace: &str) -> Value {
        let mut service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": { "name": NAME, "namespace": namespace },
            "spec": { "selector": { "app": NAME }, "ports": [{ "port": 9000 }] },
        });
        if let Some(name) = self.external_hostname {
            service["metadata"]["annotations"] =
                json!({ HOSTNAME_ANNOTATION: name, CROSS_ZONE_ANNOTATION: "true" });
            service["spec"]["type"] = json!("LoadBalancer");
        }
        service
    }

    fn deployment(&self, namespace: &str) -> Value {
        let labels = json!({ "app": NAME });
        let security =
            json!({ "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } });
        let data = json!([{ "name": "data", "mountPath": "/data" }]);
        // MinIO treats each subdirectory of its data directory as a bucket.
        let bucket = format!("/data/{}", self.bucket);
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": NAME, "namespace": namespace },
            "spec": { "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": {
                "nodeSelector": { "topology.kubernetes.io/region": self.region },
                "securityContext": { "runAsNonRoot": true, "runAsUser": 10005, "seccompProfile": { "type": "RuntimeDefault" } },
                "initContainers": [{
                    "name": "bucket", "image": "busybox:1", "command": ["mkdir", "-p", bucket],
                    "securityContext": security, "volumeMounts": data,
                }],
                "containers": [{
                    "name": "minio", "image": "minio/minio:RELEASE.2025-04-22T22-12-26Z", "command": ["minio", "server", "/data"],
                    "env": [
                        { "name": "MINIO_ROOT_USER", "valueFrom": secret_key_ref("id") },
                        { "name": "MINIO_ROOT_PASSWORD", "valueFrom": secret_key_ref("secret") },
                        { "name": "MINIO_REGION", "value": SIGNING_REGION },
                        { "name": "MINIO_UPDATE", "value": "off" },
                    ],
                    "readinessProbe": { "httpGet": { "path": "/minio/health/ready", "port": 9000 }, "periodSeconds": 1 },
                    "securityContext": security, "volumeMounts": data,
                }],
                "volumes": [{ "name": "data", "emptyDir": {} }],
            } } },
        })
    }

    /// Deploys the object store in a namespace and waits until it is ready.
    pub async fn start(&self, scope: &TestNamespace) -> Result<()> {
        let namespace = &scope.namespace;
        for object in [
            secret(namespace),
            self.service(namespace),
            self.deployment(namespace),
        ] {
            scope.apply(&object).await?;
        }
        let ready = wait_for(scope.api::<Deployment>(), NAME, |d| {
            d.status.as_ref().and_then(|s| s.ready_replicas) == Some(1)
        });
        tokio::time::timeout(DEFAULT_TIMEOUT, ready)
            .await
            .context("timed out waiting for the object store to start")??;
        Ok(())
    }
}
