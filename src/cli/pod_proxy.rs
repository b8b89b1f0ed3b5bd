//! Lets CLI commands query the HTTP port of a Domicile pod through the API server's pod proxy.
//!
//! A firewall may drop the API server's packets to that port, as is common on Amazon EKS. If the
//! proxy does not respond, the query uses a port-forward, which goes through the kubelet.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::Context as _;
use axum::http::Request;
use kube::Client;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::ClusterArgs;
use super::errors::{FetchError, format_error};
use super::port_forward::{PortForward, start_quiet_port_forward};
use domicile_api::names::HTTP_PORT;
use domicile_shared::postgres::tls_client_config;

const PROXY_TIMEOUT: Duration = Duration::from_secs(3);
/// Includes the start of kubectl, which may have to run a credential plugin.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);

/// Queries the HTTP port of pods.
pub(super) struct PodClient {
    client: Client,
    cluster: ClusterArgs,
    /// The port-forwards that have worked, by namespace and pod, for commands that poll.
    forwards: Mutex<HashMap<(String, String), ForwardedPod>>,
}

struct ForwardedPod {
    http: reqwest::Client,
    port: u16,
    _forward: PortForward,
}

impl PodClient {
    pub(super) fn new(client: &Client, cluster: &ClusterArgs) -> Self {
        Self {
            client: client.clone(),
            cluster: cluster.clone(),
            forwards: Mutex::default(),
        }
    }

    /// Fetches `/status` from the pod of a PostgreSQL instance, or from the pod that generates the
    /// load of a failover drill (a chaos test).
    pub(super) async fn fetch_status<S: DeserializeOwned>(
        &self,
        namespace: &str,
        pod: &str,
    ) -> Result<S, FetchError> {
        self.fetch_json(namespace, pod, "/status").await
    }

    pub(super) async fn fetch_json<T: DeserializeOwned>(
        &self,
        namespace: &str,
        pod: &str,
        path: &str,
    ) -> Result<T, FetchError> {
        let text = Box::pin(self.fetch_text(namespace, pod, path)).await?;
        serde_json::from_str(&text).map_err(|error| {
            FetchError::new(format!(
                "failed to parse the response of pod {pod}: {error}"
            ))
        })
    }

    /// Fetches `path`, which starts with a slash.
    pub(super) async fn fetch_text(
        &self,
        namespace: &str,
        pod: &str,
        path: &str,
    ) -> Result<String, FetchError> {
        let key = (namespace.to_owned(), pod.to_owned());
        // A port-forward is put back only after it has worked again.
        let existing = self.forwards.lock().await.remove(&key);
        if existing.is_none() {
            let url = format!("/api/v1/namespaces/{namespace}/pods/{pod}:{HTTP_PORT}/proxy{path}");
            let request = Request::get(url).body(Vec::new());
            let request = request.map_err(|error| FetchError::new(error.to_string()))?;
            if let Ok(response) = timeout(PROXY_TIMEOUT, self.client.request_text(request)).await {
                return response.map_err(|error| match error {
                    kube::Error::Api(status) if status.reason == "NotFound" => {
                        FetchError::new(format!("pod {pod} not found"))
                    }
                    error => error.into(),
                });
            }
        }
        let fetch = async {
            let forwarded = match existing {
                Some(forwarded) => forwarded,
                None => self.forward(namespace, pod).await?,
            };
            let url = format!("http://127.0.0.1:{}{path}", forwarded.port);
            let response = forwarded.http.get(url).send().await?;
            let text = response.error_for_status()?.text().await?;
            self.forwards.lock().await.insert(key, forwarded);
            anyhow::Ok(text)
        };
        let cause = match timeout(FORWARD_TIMEOUT, Box::pin(fetch)).await {
            Ok(Ok(text)) => return Ok(text),
            Ok(Err(error)) => format_error(&error),
            Err(_) => format!("timed out after {}s", FORWARD_TIMEOUT.as_secs()),
        };
        Err(FetchError::new(format!(
            "timed out after {}s waiting for a response from pod {pod}, and a port-forward failed too ({cause}); if the pod is \
             running, let the API server reach its port {HTTP_PORT}, or grant create on pods/portforward",
            PROXY_TIMEOUT.as_secs()
        )))
    }

    async fn forward(&self, namespace: &str, pod: &str) -> anyhow::Result<ForwardedPod> {
        let resource = format!("pod/{pod}");
        let (forward, port) =
            start_quiet_port_forward(namespace, &resource, HTTP_PORT, &self.cluster).await?;
        // reqwest requires a TLS configuration even for plain HTTP.
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls_client_config(None, None)?)
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .build()
            .context("failed to create the HTTP client")?;
        Ok(ForwardedPod {
            http,
            port,
            _forward: forward,
        })
    }
}
