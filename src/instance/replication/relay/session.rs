//! Opens a replication session with another instance's PostgreSQL in advance, so that a failover
//! need not wait for the handshake. This is part of the relay, a standby's local proxy for
//! replication from a distant instance.
//!
//! The session handles TLS, startup and liveness, and does not start streaming by itself. The
//! server's certificate must be valid for the peer's name.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::BytesMut;
use futures::FutureExt as _;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::protocol::{self, Frame};
use crate::peers::socket;
use crate::postgres::conninfo::Upstream;
use domicile_api::names;

/// An authenticated replication connection. `S` is a TLS stream except in tests.
pub struct RelaySession<S = TlsStream<TcpStream>> {
    /// The peer's address.
    pub address: IpAddr,
    pub stream: S,
    /// Received bytes that have not been parsed yet.
    pub buffer: BytesMut,
    /// The server's raw ParameterStatus messages.
    pub parameters: Vec<u8>,
    pub system_identifier: String,
}

/// Opens a TLS connection to PostgreSQL on `upstream`, ready for the startup packet.
pub async fn connect_tls(
    upstream: &Upstream,
    tls: Arc<ClientConfig>,
    connection_timeout: Duration,
) -> anyhow::Result<TlsStream<TcpStream>> {
    let address = SocketAddr::new(upstream.address, upstream.port);
    let socket = socket::socket_for(address)?;
    socket::configure_keepalive(&socket, connection_timeout)?;
    let mut stream = socket.connect(address).await?;
    // No direct TLS, unlike a WAL receiver from PostgreSQL 17 on: the extra round trip rarely delays a failover here.
    stream.write_all(&protocol::SSL_REQUEST).await?;
    ensure!(
        stream.read_u8().await? == b'S',
        "the server does not offer TLS"
    );
    let server_name = ServerName::try_from(upstream.name.clone())?;
    Ok(TlsConnector::from(tls).connect(server_name, stream).await?)
}

impl RelaySession {
    /// Connects to `upstream` and authenticates. `application_name` is this instance's name in the
    /// upstream's `synchronous_standby_names`. The connection counts as dead after
    /// `connection_timeout` without traffic.
    pub async fn open(
        upstream: &Upstream,
        application_name: &str,
        tls: Arc<ClientConfig>,
        connection_timeout: Duration,
    ) -> anyhow::Result<Self> {
        let mut stream = connect_tls(upstream, tls, connection_timeout).await?;
        stream
            .write_all(&protocol::encode_startup(
                names::REPLICATION_ROLE,
                application_name,
            ))
            .await?;
        stream.flush().await?;
        let mut buffer = BytesMut::new();
        let mut parameters = Vec::new();
        loop {
            let frame = protocol::read_frame(&mut stream, &mut buffer).await?;
            let frame = frame.context("the upstream closed the connection during startup")?;
            match frame.kind() {
                b'R' => ensure!(
                    frame.body() == [0; 4],
                    "the upstream requested a password instead of accepting the client certificate"
                ),
                b'S' => parameters.extend_from_slice(frame.as_bytes()),
                b'E' => bail!(
                    "the upstream rejected the connection: {}",
                    frame.error_message()
                ),
                b'Z' => break,
                _ => {}
            }
        }
        let mut session = Self {
            address: upstream.address,
            stream,
            buffer,
            parameters,
            system_identifier: String::new(),
        };
        session.send_commands(&["IDENTIFY_SYSTEM"]).await?;
        let (system_identifier, _) =
            protocol::parse_first_two_columns(&session.read_response().await?)
                .context("the upstream returned no system identifier")?;
        session.system_identifier = String::from_utf8(system_identifier)?;
        Ok(session)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> RelaySession<S> {
    /// Returns whether the connection is known to be closed, without blocking. On an idle session,
    /// the server only sends a message to terminate it.
    pub fn is_closed(&mut self) -> bool {
        loop {
            match self.stream.read_buf(&mut self.buffer).now_or_never() {
                None => return self.buffer.first() == Some(&b'E'),
                Some(Ok(0) | Err(_)) => return true,
                Some(Ok(_)) => {}
            }
        }
    }

    /// Sends `commands` in one write, without waiting for responses.
    pub async fn send_commands(&mut self, commands: &[&str]) -> std::io::Result<()> {
        let bytes: Vec<u8> = commands
            .iter()
            .flat_map(|c| protocol::encode_query(c))
            .collect();
        self.stream.write_all(&bytes).await?;
        self.stream.flush().await
    }

    /// Reads the next frame. Fails at EOF.
    pub async fn read_frame(&mut self) -> anyhow::Result<Frame> {
        protocol::read_frame(&mut self.stream, &mut self.buffer)
            .await?
            .context("the upstream closed the connection")
    }

    /// Reads the raw response to one command, up to and including ReadyForQuery. An ErrorResponse
    /// is returned like any other response.
    pub async fn read_response(&mut self) -> anyhow::Result<Vec<u8>> {
        let mut response = Vec::new();
        loop {
            let frame = self.read_frame().await?;
            response.extend_from_slice(frame.as_bytes());
            ensure!(
                response.len() <= protocol::MAX_FRAME_SIZE,
                "the response of the upstream exceeds the size limit"
            );
            if frame.kind() == b'Z' {
                return Ok(response);
            }
        }
    }
}
