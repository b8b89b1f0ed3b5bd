//! An HTTPS client that submits privacy requests to a gateway, as an application would.
//!
//! A request counts as submitted only after the gateway has acknowledged it. The client verifies
//! the gateway's certificate against the CA that the workflow publishes.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use domicile_test_support::harness::{DEFAULT_TIMEOUT, TestNamespace};
use domicile_testbed::net::client_socket;
use domicile_testbed::run::wait_until;
use domicile_testbed::topology::Cluster;
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use k8s_openapi::api::authentication::v1::{TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::{ConfigMap, Service, ServiceAccount};
use kube::Api;
use kube::api::PostParams;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};

use crate::failover::session::tls_config;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The address of a gateway, and the TLS settings and bearer token with which to call it.
#[derive(Clone)]
pub struct GatewayEndpoint {
    cluster: Cluster,
    address: SocketAddr,
    name: ServerName<'static>,
    tls: tokio_rustls::TlsConnector,
    token: String,
}

/// An HTTP response from a gateway.
#[derive(Clone, Debug)]
pub struct GatewayResponse {
    pub status: u16,
    /// The `Retry-After` header, in seconds.
    pub retry_after: Option<u64>,
    /// The `Location` header.
    pub location: Option<String>,
    /// The JSON body, or null if the body is empty or an HTML page.
    pub body: Value,
}

/// A gateway client with one reusable connection.
pub struct GatewayClient {
    gateway: GatewayEndpoint,
    connection: Option<SendRequest<Full<Bytes>>>,
}

/// Returns the address and the TLS server name of a gateway's or a desk's Service.
async fn resolve_service(
    scope: &TestNamespace,
    name: &str,
) -> Result<(SocketAddr, ServerName<'static>)> {
    let service = scope.api::<Service>().get(name).await?;
    let ip = service.spec.and_then(|s| s.cluster_ip);
    let ip: IpAddr = ip
        .with_context(|| format!("Service {name} has no address"))?
        .parse()?;
    let server_name = ServerName::try_from(format!("{name}.{}.svc", scope.namespace))?;
    Ok(((ip, 8443).into(), server_name))
}

impl GatewayEndpoint {
    /// Returns the endpoint of a workflow's gateway. Creates a `front-desk` ServiceAccount that
    /// may submit and manage the workflow's requests, and waits until the gateway accepts its token.
    pub async fn for_workflow(scope: &TestNamespace, workflow: &str) -> Result<Self> {
        let namespace = &scope.namespace;
        // Each workflow in the namespace has its own Role.
        let role = format!("front-desk-{workflow}");
        for manifest in [
            json!({ "apiVersion": "v1", "kind": "ServiceAccount",
                "metadata": { "name": "front-desk", "namespace": namespace } }),
            json!({ "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role",
                "metadata": { "name": role, "namespace": namespace },
                "rules": [{ "apiGroups": ["domicile.dev"], "resources": ["rightsworkflows/requests"],
                    "resourceNames": [workflow], "verbs": ["create", "get", "list", "update", "approve"] }] }),
            json!({ "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding",
                "metadata": { "name": role, "namespace": namespace },
                "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": role },
                "subjects": [{ "kind": "ServiceAccount", "name": "front-desk", "namespace": namespace }] }),
        ] {
            scope.apply(&manifest).await?;
        }
        let request = TokenRequest {
            spec: Some(TokenRequestSpec {
                audiences: Some(vec![format!("domicile.dev/{namespace}/{workflow}")]),
                expiration_seconds: Some(24 * 3600),
                ..TokenRequestSpec::default()
            }),
            ..TokenRequest::default()
        };
        let accounts: Api<ServiceAccount> = scope.api();
        let token = accounts
            .create_token_request("front-desk", &PostParams::default(), &request)
            .await?;
        let (address, name) = resolve_service(scope, &format!("{workflow}-gateway")).await?;
        let config = scope
            .api::<ConfigMap>()
            .get(&format!("{workflow}-gateway-ca"))
            .await?;
        let ca = config
            .data
            .and_then(|mut d| d.remove("ca.crt"))
            .context("the gateway's CA certificate is missing")?;
        let gateway = Self {
            cluster: scope.harness().testbed.layout().cluster(),
            address,
            name,
            tls: tls_config(&ca)?,
            token: token.status.and_then(|s| s.token).context("no token")?,
        };
        // The RoleBinding and the Service's endpoints take a moment to propagate.
        let poll_interval = Duration::from_millis(200);
        wait_until(
            "waiting for the gateway to authorize the front-desk ServiceAccount",
            DEFAULT_TIMEOUT,
            poll_interval,
            || async {
                let unknown_request = "/v1/requests/00000000-0000-0000-0000-000000000000";
                let response = gateway
                    .client()
                    .request("GET", unknown_request, None, None)
                    .await?;
                ensure!(
                    response.status == 404,
                    "{} {}",
                    response.status,
                    response.body
                );
                Ok(())
            },
        )
        .await?;
        Ok(gateway)
    }

    /// Returns the endpoint of the workflow's desk, which has the same CA and accepts the same token.
    pub async fn desk(&self, scope: &TestNamespace, workflow: &str) -> Result<Self> {
        let (address, name) = resolve_service(scope, &format!("{workflow}-desk")).await?;
        Ok(Self {
            address,
            name,
            ..self.clone()
        })
    }

    /// Returns the same endpoint with a different token. An empty token sends no `Authorization`
    /// header.
    #[must_use]
    pub fn with_token(&self, token: &str) -> Self {
        Self {
            token: token.to_owned(),
            ..self.clone()
        }
    }

    /// Returns a new client, which connects on first use.
    #[must_use]
    pub fn client(&self) -> GatewayClient {
        GatewayClient {
            gateway: self.clone(),
            connection: None,
        }
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>> {
        let stream = client_socket(self.cluster)?.connect(self.address).await?;
        stream.set_nodelay(true)?;
        let stream = self.tls.connect(self.name.clone(), stream).await?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        // A closed connection surfaces as an error of the next request.
        tokio::spawn(connection);
        Ok(sender)
    }
}

impl GatewayClient {
    /// Sends one HTTP request with an optional idempotency key, reusing the connection if possible.
    /// After an error, it is unknown whether the gateway processed the request.
    pub async fn request(
        &mut self,
        method: &str,
        path: &str,
        idempotency_key: Option<&str>,
        body: Option<&Value>,
    ) -> Result<GatewayResponse> {
        let bytes = body.map(|b| b.to_string().into_bytes()).unwrap_or_default();
        self.request_raw(method, path, idempotency_key, bytes).await
    }

    /// Like [`Self::request`], with a body that need not be JSON.
    pub async fn request_raw(
        &mut self,
        method: &str,
        path: &str,
        idempotency_key: Option<&str>,
        body: Vec<u8>,
    ) -> Result<GatewayResponse> {
        let mut request = http::Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", "application/json");
        if let Some(idempotency_key) = idempotency_key {
            request = request.header("idempotency-key", idempotency_key);
        }
        self.authenticate_and_send(request, body).await
    }

    /// Posts a URL-encoded form to the desk, as a browser does.
    pub async fn post_form(&mut self, path: &str, form: String) -> Result<GatewayResponse> {
        let request = http::Request::post(path)
            .header("content-type", "application/x-www-form-urlencoded")
            .header("sec-fetch-site", "same-origin");
        self.authenticate_and_send(request, form.into_bytes()).await
    }

    async fn authenticate_and_send(
        &mut self,
        request: http::request::Builder,
        body: Vec<u8>,
    ) -> Result<GatewayResponse> {
        let mut request = request.header("host", self.gateway.name.to_str().as_ref());
        if !self.gateway.token.is_empty() {
            request = request.header("authorization", format!("Bearer {}", self.gateway.token));
        }
        let request = request.body(Full::new(Bytes::from(body)))?;
        tokio::time::timeout(REQUEST_TIMEOUT, self.send(request))
            .await
            .context("no response from the gateway")?
    }

    async fn send(&mut self, request: http::Request<Full<Bytes>>) -> Result<GatewayResponse> {
        let mut sender = match self.connection.take() {
            Some(sender) if !sender.is_closed() => sender,
            _ => self.gateway.connect().await?,
        };
        sender.ready().await?;
        let response = sender.send_request(request).await?;
        let status = response.status().as_u16();
        let retry_after = response
            .headers()
            .get("retry-after")
            .and_then(|v| v.to_str().ok()?.parse().ok());
        let location = response.headers().get("location");
        let location = location.and_then(|v| Some(v.to_str().ok()?.to_owned()));
        let content_type = response.headers().get("content-type");
        let is_page = content_type.is_some_and(|v| v.as_bytes().starts_with(b"text/html"));
        let bytes = response.into_body().collect().await?.to_bytes();
        let body = if bytes.is_empty() || is_page {
            Value::Null
        } else {
            serde_json::from_slice(&bytes).context("the gateway's response is not valid JSON")?
        };
        self.connection = Some(sender);
        Ok(GatewayResponse {
            status,
            retry_after,
            location,
            body,
        })
    }

    /// Submits a privacy request and returns its ID. Retries with the same idempotency key until
    /// the gateway accepts or permanently rejects the request, or `timeout` expires.
    pub async fn submit(
        &mut self,
        idempotency_key: &str,
        request: &Value,
        timeout: Duration,
    ) -> Result<String> {
        let deadline = tokio::time::Instant::now() + timeout;
        loop {
            let response = self
                .request("POST", "/v1/requests", Some(idempotency_key), Some(request))
                .await;
            let last_error = match response {
                Ok(a) if a.status == 201 || a.status == 200 => {
                    return Ok(a.body["id"]
                        .as_str()
                        .context("the response has no request ID")?
                        .to_owned());
                }
                Ok(a) if a.status == 429 || a.status == 503 => format!("{} {}", a.status, a.body),
                Ok(a) => anyhow::bail!("the request was rejected: {} {}", a.status, a.body),
                Err(e) => format!("{e:#}"),
            };
            ensure!(
                tokio::time::Instant::now() < deadline,
                "failed to submit the request within {timeout:?}: {last_error}"
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}
