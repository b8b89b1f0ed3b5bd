//! Connects the CLI to the gateway or the desk of a `RightsWorkflow`, authenticated as a
//! ServiceAccount. The gateway is the HTTPS API for privacy requests.
//!
//! Both are reachable only inside the cluster, so the connection runs through `kubectl
//! port-forward`. The ServiceAccount token has the workflow's own audience and expires after ten
//! minutes. The token is never printed or written to disk.

use std::time::Duration;

use anyhow::{Context as _, bail};
use k8s_openapi::api::authentication::v1::{TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::{ConfigMap, ServiceAccount};
use kube::api::PostParams;
use kube::{Api, Client};
use reqwest::{Method, RequestBuilder, Response};
use serde_json::Value;

use super::port_forward::{PortForward, start_port_forward};
use super::{ClusterArgs, errors};
use domicile_api::names::rights;
use domicile_shared::postgres::tls_client_config;

/// Token lifetime. This is the minimum that Kubernetes allows.
pub(super) const TOKEN_TTL_SECONDS: i64 = 600;
/// Timeout for connecting through the port-forward, and for each read.
const IO_TIMEOUT: Duration = Duration::from_secs(30);

/// An authenticated connection to a gateway. Dropping it closes the port-forward.
#[derive(Debug)]
pub struct GatewaySession {
    connection: ServiceConnection,
    token: String,
}

/// An HTTPS client for one pod of a Service, connected through a port-forward that is closed on
/// drop.
#[derive(Debug)]
pub(super) struct ServiceConnection {
    pub(super) client: reqwest::Client,
    pub(super) base_url: String,
    _forward: PortForward,
}

impl ServiceConnection {
    /// Starts a port-forward to `service`. The server certificate must be signed by `ca_pem`.
    pub(super) async fn open(
        namespace: &str,
        service: &str,
        ca_pem: &str,
        cluster: &ClusterArgs,
    ) -> anyhow::Result<Self> {
        let resource = format!("service/{service}");
        // The desk listens on the same port.
        let (forward, port) =
            start_port_forward(namespace, &resource, rights::GATEWAY_PORT, cluster).await?;
        let host = format!("{service}.{namespace}.svc");
        let tls = tls_client_config(Some(ca_pem.as_bytes()), None)?;
        let client = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .resolve(&host, ([127, 0, 0, 1], port).into())
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .connect_timeout(IO_TIMEOUT)
            .read_timeout(IO_TIMEOUT)
            .build()
            .context("failed to set up TLS")?;
        Ok(Self {
            client,
            base_url: format!("https://{host}:{port}"),
            _forward: forward,
        })
    }
}

impl GatewaySession {
    /// Connects to the gateway of `workflow` with a new token for the ServiceAccount `account`.
    pub async fn open(
        client: &Client,
        namespace: &str,
        workflow: &str,
        account: &str,
        cluster: &ClusterArgs,
    ) -> anyhow::Result<Self> {
        let ClientSettings { ca_pem, audience } =
            read_client_settings(client, namespace, workflow).await?;
        let token = create_token(client, namespace, account, &audience).await?;
        let service = rights::gateway_service(workflow);
        let connection = ServiceConnection::open(namespace, &service, &ca_pem, cluster).await?;
        Ok(Self { connection, token })
    }

    /// Sends a request without a body. A non-2xx response becomes an error with the gateway's
    /// message.
    pub async fn call(&self, method: Method, path: &str) -> anyhow::Result<Response> {
        let response = self.send(self.build_request(method, path)).await?;
        require_success(response).await
    }

    /// Posts a JSON body. Unlike [`Self::call`], this also returns non-2xx responses.
    pub async fn post(&self, path: &str, body: &Value) -> anyhow::Result<Response> {
        self.send(self.build_request(Method::POST, path).json(body))
            .await
    }

    fn build_request(&self, method: Method, path: &str) -> RequestBuilder {
        let ServiceConnection {
            client, base_url, ..
        } = &self.connection;
        let builder = client.request(method, format!("{base_url}{path}"));
        builder.bearer_auth(&self.token)
    }

    async fn send(&self, request: RequestBuilder) -> anyhow::Result<Response> {
        // Omit the URL from errors, because it is meaningful only inside this process.
        let response = request.send().await.map_err(|e| e.without_url());
        response.context("failed to reach the gateway")
    }
}

/// Converts a non-2xx response to an error with the gateway's message.
pub(super) async fn require_success(response: Response) -> anyhow::Result<Response> {
    if response.status().is_success() {
        return Ok(response);
    }
    let status = response.status();
    let problem: Value = response.json().await.unwrap_or_default();
    let detail = problem["detail"].as_str().unwrap_or("no reason given");
    bail!("the request to the gateway failed ({status}): {detail}");
}

/// What a client needs to call a workflow's gateway and desk.
pub(super) struct ClientSettings {
    /// The certificate of the CA that signs their certificates.
    pub(super) ca_pem: String,
    pub(super) audience: String,
}

pub(super) async fn read_client_settings(
    client: &Client,
    namespace: &str,
    workflow: &str,
) -> anyhow::Result<ClientSettings> {
    let config_maps: Api<ConfigMap> = Api::namespaced(client.clone(), namespace);
    let name = rights::gateway_ca(workflow);
    let config_map = errors::get_optional(&config_maps, &name).await?;
    let mut data = config_map.and_then(|m| m.data).unwrap_or_default();
    let ca_pem = data.remove("ca.crt").with_context(|| {
        format!(
            "ConfigMap {name} with the gateway's CA certificate not found in namespace {namespace}; check that RightsWorkflow \
             {workflow} exists and is Ready"
        )
    })?;
    // The audience in the ConfigMap is not used, because it could name another service.
    let audience = rights::audience(namespace, workflow);
    Ok(ClientSettings { ca_pem, audience })
}

/// Requests a ServiceAccount token that is valid for [`TOKEN_TTL_SECONDS`].
pub(super) async fn create_token(
    client: &Client,
    namespace: &str,
    account: &str,
    audience: &str,
) -> anyhow::Result<String> {
    let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), namespace);
    let request = TokenRequest {
        spec: Some(TokenRequestSpec {
            audiences: Some(vec![audience.to_owned()]),
            expiration_seconds: Some(TOKEN_TTL_SECONDS),
            ..TokenRequestSpec::default()
        }),
        ..TokenRequest::default()
    };
    let response = accounts
        .create_token_request(account, &PostParams::default(), &request)
        .await
        .with_context(|| {
            format!(
                "failed to create a token for ServiceAccount {account} in namespace {namespace}"
            )
        })?;
    response
        .status
        .and_then(|s| s.token)
        .context("the API server returned no ServiceAccount token")
}
