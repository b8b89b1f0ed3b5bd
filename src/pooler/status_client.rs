//! Connects to one instance of a store (a replicated PostgreSQL cluster) and fetches its status.
//!
//! An instance in the pooler's Kubernetes cluster responds over HTTP. An instance in another
//! cluster responds on its peer port over mutual TLS, because its HTTP port is not exposed.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode, header};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use domicile_api::pooling::{ALPN_PROTOCOL, PRIMARY, PoolerPoll, PrimaryStatus};
use domicile_shared::postgres::tls_client_config;
use domicile_shared::tls::Certificate;

/// Timeout for each DNS lookup, connection attempt and poll.
const TIMEOUT: Duration = Duration::from_secs(1);
const MAX_RESPONSE_BYTES: usize = 4096;
const MAX_ADDRESSES: usize = 14;

/// The protocol and port on which an instance reports its status.
#[derive(Clone, Debug)]
pub enum Transport {
    Http {
        port: u16,
    },
    MutualTls {
        port: u16,
        /// The host name that the instance's certificate must contain.
        server_name: String,
        /// Directory with ca.crt, tls.crt and tls.key.
        tls_dir: PathBuf,
    },
}

/// Finds an address at which an instance responds.
#[derive(Debug)]
pub struct InstanceDialer {
    transport: Transport,
    resolved: Vec<SocketAddr>,
    /// The address at which the instance last presented its certificate.
    authenticated: Option<SocketAddr>,
}

impl InstanceDialer {
    #[must_use]
    pub fn new(transport: Transport) -> Self {
        Self {
            transport,
            resolved: Vec::new(),
            authenticated: None,
        }
    }

    /// Connects to the last authenticated address, because a change of address closes the pooler's
    /// sessions. If that fails, tries all addresses from `lookup` concurrently, because a load
    /// balancer drops connections in the zones without the instance.
    pub async fn connect(
        &mut self,
        lookup: impl Future<Output = std::io::Result<Vec<SocketAddr>>>,
    ) -> anyhow::Result<StatusConnection> {
        if let Some(address) = self.authenticated
            && let Ok(connection) = StatusConnection::open(self.transport.clone(), address).await
        {
            return Ok(connection);
        }
        // Without a certificate check, an old address could lead to another store's instance.
        let authenticates = matches!(self.transport, Transport::MutualTls { .. });
        match with_timeout(async { Ok(lookup.await?) }).await {
            Ok(addresses) => self.resolved = addresses,
            Err(_) if authenticates && !self.resolved.is_empty() => {}
            Err(error) => return Err(error.context("failed to resolve the host name")),
        }
        let addresses = self.resolved.iter().take(MAX_ADDRESSES);
        let mut attempts: JoinSet<_> = addresses
            .map(|address| StatusConnection::open(self.transport.clone(), *address))
            .collect();
        let mut errors = Vec::new();
        while let Some(attempt) = attempts.join_next().await {
            match attempt? {
                Ok(connection) => {
                    self.authenticated = authenticates.then_some(connection.address);
                    return Ok(connection);
                }
                Err(error) => errors.push(format!("{error:#}")),
            }
        }
        Err(anyhow!("failed to connect: {}", errors.join("; ")))
    }
}

#[derive(Debug)]
pub struct StatusConnection {
    /// The instance's address, with PostgreSQL's port.
    pub address: SocketAddr,
    stream: StatusStream,
}

#[derive(Debug)]
enum StatusStream {
    Http(SendRequest<Body>, SocketAddr),
    MutualTls(Box<TlsStream<TcpStream>>),
}

impl StatusConnection {
    async fn open(transport: Transport, address: SocketAddr) -> anyhow::Result<Self> {
        let (Transport::Http { port } | Transport::MutualTls { port, .. }) = transport;
        let target = SocketAddr::new(address.ip(), port);
        let stream = with_timeout(Box::pin(async {
            Ok(match &transport {
                Transport::Http { .. } => StatusStream::Http(connect_http(target).await?, target),
                Transport::MutualTls {
                    server_name,
                    tls_dir,
                    ..
                } => StatusStream::MutualTls(Box::new(
                    connect_tls(target, server_name, tls_dir).await?,
                )),
            })
        }));
        let stream = stream.await.context(target)?;
        Ok(Self { address, stream })
    }

    /// Fetches the instance's status. After an error, the connection must be dropped.
    pub async fn fetch_status(&mut self, poll: PoolerPoll) -> anyhow::Result<PrimaryStatus> {
        match &mut self.stream {
            StatusStream::Http(sender, target) => {
                with_timeout(poll_http(sender, *target, poll)).await
            }
            StatusStream::MutualTls(stream) => with_timeout(poll_tls(stream, poll)).await,
        }
    }
}

async fn with_timeout<T>(future: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let result = timeout(TIMEOUT, future).await;
    result.map_err(|_| anyhow!("timed out after {TIMEOUT:?}"))?
}

async fn connect_http(target: SocketAddr) -> anyhow::Result<SendRequest<Body>> {
    let stream = TcpStream::connect(target).await?;
    let (sender, task) = handshake(TokioIo::new(stream)).await?;
    // The task ends when the sender is dropped.
    tokio::spawn(task);
    Ok(sender)
}

async fn poll_http(
    sender: &mut SendRequest<Body>,
    target: SocketAddr,
    PoolerPoll {
        pooler,
        paused,
        version,
    }: PoolerPoll,
) -> anyhow::Result<PrimaryStatus> {
    // An instance closes each HTTP connection after a minute.
    if sender.is_closed() {
        *sender = connect_http(target).await?;
    }
    sender.ready().await?;
    let version = version.map_or_else(String::new, |version| format!("&version={version}"));
    let request = Request::get(format!(
        "{PRIMARY}?pooler={pooler}&paused={paused}{version}"
    ))
    .header(header::HOST, target.to_string())
    .body(Body::empty())?;
    let response = sender.send_request(request).await?;
    ensure!(
        response.status() == StatusCode::OK,
        "the instance returned HTTP status {}",
        response.status()
    );
    let body = to_bytes(Body::new(response.into_body()), MAX_RESPONSE_BYTES).await?;
    Ok(serde_json::from_slice(&body)?)
}

async fn connect_tls(
    target: SocketAddr,
    server_name: &str,
    tls_dir: &Path,
) -> anyhow::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(target).await?;
    stream.set_nodelay(true)?;
    // Read the certificate for each connection, because it can be renewed at any time.
    let own = Certificate::read(tls_dir)?.context("the pooler's TLS Secret is incomplete")?;
    let mut config = tls_client_config(Some(own.ca()), Some((own.cert(), own.key())))?;
    config.alpn_protocols = vec![ALPN_PROTOCOL.to_vec()];
    let server_name = ServerName::try_from(server_name.to_owned())?;
    let connector = TlsConnector::from(Arc::new(config));
    Ok(connector.connect(server_name, stream).await?)
}

async fn poll_tls(
    stream: &mut TlsStream<TcpStream>,
    poll: PoolerPoll,
) -> anyhow::Result<PrimaryStatus> {
    let body = serde_json::to_vec(&poll)?;
    let length = u32::try_from(body.len())?.to_be_bytes();
    stream.write_all(&[&length[..], &body].concat()).await?;
    stream.flush().await?;
    let length = usize::try_from(stream.read_u32().await?)?;
    ensure!(
        length <= MAX_RESPONSE_BYTES,
        "the response exceeds {MAX_RESPONSE_BYTES} bytes"
    );
    let mut response = vec![0; length];
    stream.read_exact(&mut response).await?;
    Ok(serde_json::from_slice(&response)?)
}
