//! Deploys Redis as an application's session cache: a pod without persistence, a Service, and a
//! Secret with the URL.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use domicile_test_support::harness::{DEFAULT_TIMEOUT, TestNamespace, wait_for};
use k8s_openapi::api::core::v1::{Pod, Service};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// The name of the pod, the Service and the Secret.
pub const NAME: &str = "sessions";

#[must_use]
pub fn manifests(namespace: &str, region: &str) -> Vec<Value> {
    let labels = json!({ "app": NAME });
    vec![
        json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": NAME, "namespace": namespace },
            "stringData": { "url": format!("redis://{NAME}.{namespace}.svc:6379/") } }),
        json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": NAME, "namespace": namespace },
            "spec": { "selector": labels, "ports": [{ "port": 6379 }] } }),
        json!({ "apiVersion": "v1", "kind": "Pod",
            "metadata": { "name": NAME, "namespace": namespace, "labels": labels },
            "spec": {
                "nodeSelector": { "topology.kubernetes.io/region": region },
                "terminationGracePeriodSeconds": 0,
                "securityContext": { "runAsNonRoot": true, "runAsUser": 10003, "seccompProfile": { "type": "RuntimeDefault" } },
                "containers": [{
                    "name": "redis", "image": "redis:8", "imagePullPolicy": "IfNotPresent",
                    "command": ["redis-server", "--save", "", "--appendonly", "no", "--protected-mode", "no", "--dir", "/tmp"],
                    "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
                }],
            } }),
    ]
}

/// Deploys Redis and waits until it responds.
pub async fn start(scope: &TestNamespace, region: &str) -> Result<()> {
    for manifest in manifests(&scope.namespace, region) {
        scope.apply(&manifest).await?;
    }
    let running = wait_for(scope.api::<Pod>(), NAME, |pod| {
        pod.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Running")
    });
    tokio::time::timeout(DEFAULT_TIMEOUT, running)
        .await
        .context("timed out waiting for Redis to start")??;
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    while command(scope, &["PING"]).await.ok().as_deref() != Some("PONG") {
        anyhow::ensure!(
            tokio::time::Instant::now() < deadline,
            "timed out waiting for Redis to respond"
        );
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Runs one command with redis-cli and returns its trimmed output.
pub async fn command(scope: &TestNamespace, command: &[&str]) -> Result<String> {
    let argv = [&["redis-cli", "--no-auth-warning"], command].concat();
    Ok(scope.exec(NAME, &argv).await?.trim().to_owned())
}

/// A direct Redis connection, for measurements in which starting redis-cli would be too slow.
/// Supports only inline commands.
pub struct RedisConnection(BufReader<TcpStream>);

impl RedisConnection {
    /// Connects to the Service's cluster IP.
    pub async fn open(scope: &TestNamespace) -> Result<Self> {
        let service = scope.api::<Service>().get(NAME).await?;
        let address = service
            .spec
            .and_then(|s| s.cluster_ip)
            .context("the Service has no address")?;
        let stream = TcpStream::connect((address.as_str(), 6379)).await?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Returns whether the data subject has a session.
    pub async fn has_session(&mut self, subject: usize) -> Result<bool> {
        let command = format!("EXISTS session:{subject}:web session:{subject}:app\r\n");
        self.0.get_mut().write_all(command.as_bytes()).await?;
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        let count = line.trim_end().strip_prefix(':');
        let count = count.with_context(|| format!("unexpected Redis response: {line}"))?;
        ensure!(!count.is_empty(), "unexpected Redis response: {line}");
        Ok(count != "0")
    }
}
