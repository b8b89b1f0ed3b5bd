//! An HTTPS client for gateway tests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, Request};
use http_body_util::BodyExt as _;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Limits each wait for the gateway. A whole download takes as long as its size and the build need.
const IDLE_TIMEOUT: Duration = Duration::from_secs(40);

/// Keeps one HTTP/1.1 connection and reconnects when it has been closed.
pub struct GatewayClient {
    address: SocketAddr,
    tls: TlsConnector,
    token: Option<String>,
    sender: Option<SendRequest<Body>>,
}

/// A buffered response. `body` is null unless the response is JSON.
#[derive(Debug)]
pub struct GatewayResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Value,
    pub text: String,
    pub bytes: Bytes,
}

impl GatewayResponse {
    /// Asserts that the response is a problem document and returns the last segment of its type.
    pub fn problem_type(&self) -> &str {
        assert_eq!(
            self.headers["content-type"], "application/problem+json",
            "{self:?}"
        );
        assert_eq!(self.body["status"], self.status, "{self:?}");
        let kind = self.body["type"].as_str().unwrap();
        kind.strip_prefix("https://domicile.dev/problems/").unwrap()
    }

    /// Returns the request ID in the response body.
    pub fn id(&self) -> String {
        self.body["id"]
            .as_str()
            .unwrap_or_else(|| panic!("{self:?}"))
            .to_owned()
    }
}

impl GatewayClient {
    pub fn new(
        address: SocketAddr,
        ca_pem: &str,
        token: Option<&str>,
        certificate: Option<(String, String)>,
    ) -> Self {
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(ca_pem.as_bytes()).unwrap())
            .unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = match certificate {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => builder
                .with_client_auth_cert(
                    vec![CertificateDer::from_pem_slice(cert.as_bytes()).unwrap()],
                    PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
                )
                .unwrap(),
        };
        Self {
            address,
            tls: TlsConnector::from(Arc::new(config)),
            token: token.map(str::to_owned),
            sender: None,
        }
    }

    /// Opens a TLS connection for sending raw bytes.
    pub async fn connect_raw(&self) -> std::io::Result<TlsStream<TcpStream>> {
        let stream = TcpStream::connect(self.address).await?;
        let name = ServerName::try_from("localhost").unwrap();
        self.tls.connect(name, stream).await
    }

    /// Sends a request. Returns an error if the connection fails or no response arrives within 40
    /// seconds.
    pub async fn try_send(&mut self, mut request: Request<Body>) -> Result<GatewayResponse> {
        let headers = request.headers_mut();
        headers.insert("host", "localhost".parse().unwrap());
        if let Some(token) = &self.token {
            let value = format!("Bearer {token}").parse().unwrap();
            headers.entry("authorization").or_insert(value);
        }
        let alive = match &mut self.sender {
            Some(sender) => sender.ready().await.is_ok(),
            None => false,
        };
        if !alive {
            let stream = self.connect_raw().await?;
            let (sender, connection) = handshake(TokioIo::new(stream)).await?;
            tokio::spawn(connection);
            self.sender = Some(sender);
        }
        let sender = self.sender.as_mut().unwrap();
        let response = timeout(IDLE_TIMEOUT, sender.send_request(request))
            .await
            .context("timed out waiting for the response")??;
        let (parts, mut stream) = response.into_parts();
        let mut body = Vec::new();
        while let Some(frame) = timeout(IDLE_TIMEOUT, stream.frame())
            .await
            .context("the response body stalled")?
        {
            body.extend_from_slice(frame?.data_ref().map_or(&[], |data| data));
        }
        let body = Bytes::from(body);
        Ok(GatewayResponse {
            status: parts.status.as_u16(),
            headers: parts.headers,
            body: serde_json::from_slice(&body).unwrap_or(Value::Null),
            text: String::from_utf8_lossy(&body).into_owned(),
            bytes: body,
        })
    }

    pub async fn send(&mut self, request: Request<Body>) -> GatewayResponse {
        self.try_send(request).await.expect("a response")
    }

    pub async fn get(&mut self, path: &str) -> GatewayResponse {
        self.send(Request::get(path).body(Body::empty()).unwrap())
            .await
    }

    /// Posts a JSON body.
    pub async fn post(&mut self, path: &str, body: &Value) -> GatewayResponse {
        self.send(post_request(path, None, body)).await
    }

    /// Submits a data subject request, with an optional idempotency key.
    pub async fn submit(&mut self, idempotency_key: Option<&str>, body: &Value) -> GatewayResponse {
        self.send(post_request("/v1/requests", idempotency_key, body))
            .await
    }
}

pub fn post_request(path: &str, idempotency_key: Option<&str>, body: &Value) -> Request<Body> {
    let mut request = Request::post(path).header("content-type", "application/json");
    if let Some(idempotency_key) = idempotency_key {
        request = request.header("idempotency-key", idempotency_key);
    }
    request.body(Body::from(body.to_string())).unwrap()
}

/// Sends a GET over plain HTTP and returns the status and body. Status 0 means that there was no
/// response.
pub async fn plain_http_get(address: SocketAddr, path: &str) -> (u16, String) {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        Ok::<_, std::io::Error>(text)
    };
    let text = exchange.await.unwrap_or_default();
    let status = text.split(' ').nth(1).and_then(|s| s.parse().ok());
    let body = text.split_once("\r\n\r\n").map(|(_, b)| b.to_owned());
    (status.unwrap_or(0), body.unwrap_or_default())
}
