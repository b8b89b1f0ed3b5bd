//! Performs the PostgreSQL login (TLS and SCRAM) in the pooler's proxy, which sits between
//! PgBouncer and the primary. The proxy logs in on behalf of PgBouncer, which receives the startup
//! response only once the login has succeeded.
//!
//! After a failed login, PgBouncer rejects the next client. Transient failures are therefore
//! retried, possibly at another primary, while PgBouncer waits. Only PostgreSQL's own rejections
//! are forwarded. The server's certificate must contain the name of the store (the PostgreSQL
//! cluster), and the password itself is never sent (SCRAM only).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::BytesMut;
use postgres_protocol::authentication::sasl::{self, ChannelBinding, ScramSha256};
use postgres_protocol::message::frontend;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::process;
use domicile_shared::postgres::tls_client_config;

const LOGIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Size limit of one protocol message, and of the whole startup response.
const MAX_MESSAGE_BYTES: usize = 64 << 10;

/// Request codes that take the place of the protocol version (see "Message Formats" in the
/// PostgreSQL manual).
const CANCEL_REQUEST_CODE: u32 = 80_877_102;
const SSL_REQUEST_CODE: u32 = 80_877_103;
const GSSENC_REQUEST_CODE: u32 = 80_877_104;

/// The first message that PgBouncer sends on a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartupRequest {
    /// A `StartupMessage`, which requests a session.
    Session {
        /// The raw message.
        packet: Vec<u8>,
        /// The value of its `user` parameter.
        role: String,
    },
    /// A raw `CancelRequest` for another session's statement. It gets no response.
    Cancel(Vec<u8>),
}

/// Reads PgBouncer's first message, declining any request for encryption. Fails on a protocol
/// violation.
pub async fn read_startup_request(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> io::Result<StartupRequest> {
    loop {
        let mut packet = stream.read_u32().await?.to_be_bytes().to_vec();
        let body_len =
            u32::from_be_bytes(*packet.first_chunk().unwrap_or(&[0; 4])).saturating_sub(4);
        packet.extend(read_body(stream, body_len).await?);
        let code = packet.get(4..).and_then(|body| body.first_chunk().copied());
        match code.map(u32::from_be_bytes) {
            // The connection uses a Unix socket within the pod, so it needs no encryption.
            Some(SSL_REQUEST_CODE | GSSENC_REQUEST_CODE) => stream.write_all(b"N").await?,
            Some(CANCEL_REQUEST_CODE) => return Ok(StartupRequest::Cancel(packet)),
            Some(_) => {
                let role = parse_user(&packet).ok_or(io::ErrorKind::InvalidData)?;
                return Ok(StartupRequest::Session { packet, role });
            }
            None => return Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

/// Returns the `user` parameter of a `StartupMessage`.
fn parse_user(packet: &[u8]) -> Option<String> {
    let mut fields = packet.get(8..)?.split(|b| *b == 0);
    while let (Some(name), Some(value)) = (fields.next(), fields.next()) {
        if name == b"user" {
            return String::from_utf8(value.to_vec()).ok();
        }
    }
    None
}

async fn read_body(stream: &mut (impl AsyncRead + Unpin), length: u32) -> io::Result<Vec<u8>> {
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    if length > MAX_MESSAGE_BYTES {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "protocol message exceeds the size limit",
        ));
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    Ok(body)
}

/// An authenticated session that is ready for its first statement.
#[derive(Debug)]
pub struct ServerSession {
    pub stream: TlsStream<TcpStream>,
    /// PostgreSQL's raw startup messages, to be forwarded to PgBouncer.
    pub startup_response: Vec<u8>,
    /// The process ID and secret with which a `CancelRequest` for this session ends.
    pub cancel_key: Vec<u8>,
}

/// Why a login failed.
#[derive(Debug)]
pub enum LoginError {
    /// The login was rejected, with this encoded `ErrorResponse`.
    Rejected(Vec<u8>),
    /// The password was rejected, with this encoded `ErrorResponse`. A new password may not have
    /// reached both sides yet.
    InvalidPassword(Vec<u8>),
    /// The role or the server is at its connection limit. Another pooler will soon release idle
    /// connections.
    TooManyConnections,
    /// A failure that a retry may resolve.
    Transient(anyhow::Error),
}

impl<E: Into<anyhow::Error>> From<E> for LoginError {
    fn from(e: E) -> Self {
        Self::Transient(e.into())
    }
}

/// Verifies the primary's certificate and logs in with the mounted passwords.
#[derive(Clone, Debug)]
pub struct Authenticator {
    /// The name that every instance's certificate contains.
    pub server_name: String,
    /// Directory with ca.crt.
    pub tls_dir: PathBuf,
    /// Mount path of the application Secret.
    pub app_secret_dir: PathBuf,
    /// Directory with the passwords of declared roles, one file per role.
    pub roles_dir: PathBuf,
}

impl Authenticator {
    /// Negotiates TLS on a new connection to PostgreSQL.
    async fn start_tls(&self, mut stream: TcpStream) -> anyhow::Result<TlsStream<TcpStream>> {
        // Read the CA bundle for each connection, because it can be rotated at any time.
        let ca = std::fs::read(self.tls_dir.join("ca.crt")).context("failed to read ca.crt")?;
        let config = tls_client_config(Some(&ca), None)?;
        let mut request = BytesMut::new();
        frontend::ssl_request(&mut request);
        stream.write_all(&request).await?;
        ensure!(
            stream.read_u8().await? == b'S',
            "the PostgreSQL server does not support TLS"
        );
        let server = ServerName::try_from(self.server_name.clone())?;
        let connector = TlsConnector::from(Arc::<ClientConfig>::new(config));
        Ok(connector.connect(server, stream).await?)
    }

    /// Forwards a cancel request and waits until the server has processed it. PgBouncer reuses the
    /// session afterwards, so a late cancellation would hit another client's statement.
    pub async fn forward_cancel(&self, stream: TcpStream, packet: &[u8]) -> anyhow::Result<()> {
        let exchange = async {
            let mut stream = self.start_tls(stream).await?;
            stream.write_all(packet).await?;
            stream.flush().await?;
            // The server acknowledges by closing the connection.
            let _ = stream.read_u8().await;
            Ok(())
        };
        timeout(LOGIN_TIMEOUT, exchange).await?
    }

    /// Logs in as `role`, using PgBouncer's startup packet.
    pub async fn log_in(
        &self,
        stream: TcpStream,
        packet: &[u8],
        role: &str,
    ) -> Result<ServerSession, LoginError> {
        timeout(LOGIN_TIMEOUT, self.authenticate(stream, packet, role)).await?
    }

    /// Sends the startup packet over TLS, answers the SCRAM exchange, and collects the server's
    /// messages up to `ReadyForQuery`.
    async fn authenticate(
        &self,
        stream: TcpStream,
        packet: &[u8],
        role: &str,
    ) -> Result<ServerSession, LoginError> {
        let passwords = process::read_passwords(&self.app_secret_dir, &self.roles_dir)?;
        let Some(password) = passwords.get(role) else {
            return Err(LoginError::Rejected(encode_fatal_error(
                "28000",
                "the role is no longer declared in the store",
            )));
        };
        let mut stream = self.start_tls(stream).await?;
        stream.write_all(packet).await?;
        stream.flush().await?;
        let (mut startup_response, mut cancel_key, mut scram) = (Vec::new(), Vec::new(), None);
        loop {
            let kind = stream.read_u8().await?;
            let length = stream.read_u32().await?;
            let body = read_body(&mut stream, length.saturating_sub(4)).await?;
            let frame = || [&[kind][..], &length.to_be_bytes(), &body].concat();
            match kind {
                b'R' => {
                    if let Some(response) = scram_step(&mut scram, password, &body)? {
                        stream.write_all(&response).await?;
                        stream.flush().await?;
                    } else if body == [0; 4] {
                        startup_response.extend(frame());
                    }
                }
                b'E' if is_transient_error(&body) => {
                    return Err(anyhow::anyhow!(
                        "the PostgreSQL server is starting up or shutting down"
                    )
                    .into());
                }
                b'E' if has_field(&body, b"C53300") => return Err(LoginError::TooManyConnections),
                b'E' if has_field(&body, b"C28P01") => {
                    return Err(LoginError::InvalidPassword(frame()));
                }
                b'E' => return Err(LoginError::Rejected(frame())),
                // The server is a former primary, or has not been promoted yet.
                b'S' if body == *b"in_hot_standby\0on\0" => {
                    return Err(anyhow::anyhow!("the PostgreSQL server is a standby").into());
                }
                b'K' => {
                    startup_response.extend(frame());
                    cancel_key.clone_from(&body);
                }
                _ => startup_response.extend(frame()),
            }
            if startup_response.len() > MAX_MESSAGE_BYTES {
                return Err(anyhow::anyhow!(
                    "the startup response of the PostgreSQL server exceeds the size limit"
                )
                .into());
            }
            if kind == b'Z' {
                return Ok(ServerSession {
                    stream,
                    startup_response,
                    cancel_key,
                });
            }
        }
    }
}

/// Handles one authentication message from PostgreSQL, and returns the response to send, if any.
fn scram_step(
    scram: &mut Option<ScramSha256>,
    password: &str,
    body: &[u8],
) -> anyhow::Result<Option<BytesMut>> {
    let (code, rest) = body
        .split_first_chunk::<4>()
        .context("the PostgreSQL server sent an authentication message without a type code")?;
    let mut response = BytesMut::new();
    match (u32::from_be_bytes(*code), scram.as_mut()) {
        (0, _) => return Ok(None),
        (10, None) => {
            let names = rest.split(|b| *b == 0);
            let supported = names
                .into_iter()
                .any(|name| name == sasl::SCRAM_SHA_256.as_bytes());
            ensure!(
                supported,
                "the PostgreSQL server does not offer SCRAM-SHA-256 authentication"
            );
            let exchange = ScramSha256::new(password.as_bytes(), ChannelBinding::unsupported());
            frontend::sasl_initial_response(
                sasl::SCRAM_SHA_256,
                exchange.message(),
                &mut response,
            )?;
            *scram = Some(exchange);
        }
        (11, Some(scram)) => {
            scram.update(rest)?;
            frontend::sasl_response(scram.message(), &mut response)?;
        }
        (12, Some(scram)) => {
            // Verify that the server also knows the password.
            scram.finish(rest)?;
            return Ok(None);
        }
        (code, _) => {
            bail!("the PostgreSQL server requested unsupported authentication type {code}")
        }
    }
    Ok(Some(response))
}

/// Encodes a fatal `ErrorResponse`.
#[must_use]
pub fn encode_fatal_error(sqlstate: &str, message: &str) -> Vec<u8> {
    let body = format!("SFATAL\0VFATAL\0C{sqlstate}\0M{message}\0\0");
    let length = u32::try_from(body.len() + 4).unwrap_or(u32::MAX);
    [b"E", &length.to_be_bytes()[..], body.as_bytes()].concat()
}

/// Returns whether an `ErrorResponse` body has a SQLSTATE of 57Pxx, as when the server is starting
/// up or shutting down.
pub fn is_transient_error(body: &[u8]) -> bool {
    has_field(body, b"C57P")
}

/// Returns whether any field of an `ErrorResponse` body starts with `prefix`, including its type
/// byte.
pub fn has_field(body: &[u8], prefix: &[u8]) -> bool {
    let mut fields = body.split(|b| *b == 0);
    fields.any(|field| field.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(code: u32, rest: &[u8]) -> Vec<u8> {
        let length = u32::try_from(8 + rest.len()).unwrap();
        [&length.to_be_bytes()[..], &code.to_be_bytes(), rest].concat()
    }

    #[tokio::test]
    async fn parses_startup_and_cancel_requests() {
        let session = packet(196_608, b"database\0app\0user\0billing\0\0");
        for (sent, expected) in [
            (
                [packet(SSL_REQUEST_CODE, b""), session.clone()].concat(),
                Some(StartupRequest::Session {
                    packet: session,
                    role: "billing".into(),
                }),
            ),
            (
                packet(CANCEL_REQUEST_CODE, &[7; 8]),
                Some(StartupRequest::Cancel(packet(CANCEL_REQUEST_CODE, &[7; 8]))),
            ),
            (packet(196_608, b"database\0app\0\0"), None),
            (vec![0xff; 32], None),
            (vec![0, 0, 0, 4, 0], None),
        ] {
            let (mut proxy, mut pgbouncer) = tokio::io::duplex(1 << 10);
            pgbouncer.write_all(&sent).await.unwrap();
            drop(pgbouncer.shutdown().await);
            assert_eq!(read_startup_request(&mut proxy).await.ok(), expected);
        }
    }

    #[test]
    fn login_rejection_is_well_formed_message() {
        let frame = encode_fatal_error("28000", "no");
        let (kind, rest) = frame.split_first().unwrap();
        assert_eq!((*kind, rest.len()), (b'E', usize::from(rest[3])));
        assert!(has_field(&rest[4..], b"C28000"));
    }

    #[test]
    fn only_startup_and_shutdown_errors_are_transient() {
        assert!(is_transient_error(
            b"SFATAL\0C57P03\0Mthe database system is starting up\0\0"
        ));
        assert!(!is_transient_error(
            b"SFATAL\0C28P01\0Mpassword authentication failed\0\0"
        ));
    }
}
