//! A connection to one Kafka broker: TLS, API version negotiation and request-response correlation.
//!
//! With TLS, the broker's certificate is verified before any password is sent. A connection is not
//! reused after a request whose response was not read completely.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, RequestHeader, ResponseHeader,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, StrBytes};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::login::{Login, log_in};
use domicile_buckets::tls::{CA_FROM_REMEDY, tls_failure};
use domicile_erasure::connector::ConnectorLimits;
use domicile_ledger::failure::{TargetError, FailureReason};

/// Maximum size of a response. A fetch response contains at least one whole record batch, even if
/// that exceeds the requested size.
const MOST_BYTES: usize = 64 << 20;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The TLS and SASL settings for connections to brokers.
#[derive(Clone)]
pub struct Access {
    /// `None` for plaintext connections.
    pub tls: Option<Arc<ClientConfig>>,
    /// `None` for unauthenticated connections.
    pub login: Option<Login>,
}

pub struct Connection {
    stream: Box<dyn Stream>,
    /// The minimum and maximum version that the broker supports, by API key.
    versions: BTreeMap<i16, (i16, i16)>,
    asked: i32,
    /// Set while a response is outstanding. Stays set if the request was canceled or its response
    /// was not read and decoded.
    broken: bool,
    answer: Duration,
}

impl Connection {
    /// Connects and authenticates to the broker at `address` (`HOST:PORT`) within `timeout`.
    pub async fn open(
        address: &str,
        access: &Access,
        limits: &ConnectorLimits,
        within: Duration,
    ) -> Result<Self, TargetError> {
        let opening = Box::pin(Self::connect(address, access, limits));
        let opened = tokio::time::timeout(within, opening).await;
        opened.unwrap_or_else(|_| {
            let words = format!(
                "timed out after {:.1}s connecting to Kafka broker {address}",
                within.as_secs_f32()
            );
            Err(TargetError::new(FailureReason::Unreachable, words))
        })
    }

    async fn connect(address: &str, access: &Access, limits: &ConnectorLimits) -> Result<Self, TargetError> {
        let unreachable = |_| {
            let words = format!("failed to connect to Kafka broker {address}");
            TargetError::new(FailureReason::Unreachable, words)
        };
        let tcp = TcpStream::connect(address).await.map_err(unreachable)?;
        tcp.set_nodelay(true).map_err(unreachable)?;
        let stream: Box<dyn Stream> = match &access.tls {
            None => Box::new(tcp),
            Some(config) => {
                let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
                let host = host.trim_matches(['[', ']']).to_owned();
                let name = ServerName::try_from(host).map_err(|_| {
                    let words = format!("failed to connect to Kafka broker {address}: the host is not a valid TLS server name");
                    TargetError::new(FailureReason::Credentials, words)
                })?;
                let connecting = TlsConnector::from(config.clone()).connect(name, tcp);
                let connected = connecting.await;
                Box::new(
                    connected
                        .map_err(|e| tls_failure(&e, CA_FROM_REMEDY).unwrap_or_else(|| unreachable(e)))?,
                )
            }
        };
        let mut connection = Self {
            stream,
            versions: BTreeMap::new(),
            asked: 0,
            broken: false,
            answer: limits.response,
        };
        connection.learn_versions().await?;
        if let Some(login) = &access.login {
            log_in(&mut connection, login).await?;
        }
        Ok(connection)
    }

    /// Fetches the broker's supported API versions. Every broker accepts this request, even before
    /// authentication.
    pub async fn learn_versions(&mut self) -> Result<(), TargetError> {
        let question = ApiVersionsRequest::default();
        let answer: ApiVersionsResponse = self.exchange(ApiKey::ApiVersions, &question, 0).await?;
        let versions = answer.api_keys.iter();
        self.versions = versions
            .map(|api| (api.api_key, (api.min_version, api.max_version)))
            .collect();
        Ok(())
    }

    pub fn is_whole(&self) -> bool {
        !self.broken
    }

    /// Returns the newest version of an API in `oldest..=newest` that the broker supports.
    pub fn version(&self, question: ApiKey, (oldest, newest): (i16, i16)) -> Result<i16, TargetError> {
        let understood = self.versions.get(&(question as i16));
        understood
            .map(|(least, most)| (oldest.max(*least), newest.min(*most)))
            .filter(|(least, most)| least <= most)
            .map(|(_, most)| most)
            .ok_or_else(|| {
                let words =
                    format!("the Kafka broker supports no compatible version of the {question:?} API; Kafka 2.1 or later is required");
                TargetError::new(FailureReason::Protocol, words)
            })
    }

    /// Sends a request in the newest version within `versions` that the broker supports, and
    /// returns the response.
    pub async fn ask<A: Decodable + HeaderVersion>(
        &mut self,
        question: ApiKey,
        of: &(impl Encodable + HeaderVersion),
        versions: (i16, i16),
    ) -> Result<A, TargetError> {
        let version = self.version(question, versions)?;
        self.exchange(question, of, version).await
    }

    async fn exchange<Q: Encodable + HeaderVersion, A: Decodable + HeaderVersion>(
        &mut self,
        question: ApiKey,
        of: &Q,
        version: i16,
    ) -> Result<A, TargetError> {
        self.asked = self.asked.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(question as i16)
            .with_request_api_version(version)
            .with_correlation_id(self.asked)
            .with_client_id(Some(StrBytes::from_static_str("domicile")));
        let mut frame = BytesMut::new();
        // Placeholder for the frame length.
        frame.put_i32(0);
        let written = header
            .encode(&mut frame, Q::header_version(version))
            .and_then(|()| of.encode(&mut frame, version));
        let length = i32::try_from(frame.len().saturating_sub(4));
        let (Ok(()), Ok(length)) = (written, length) else {
            let words = format!("failed to encode the {question:?} request for the Kafka broker");
            return Err(TargetError::new(FailureReason::Protocol, words));
        };
        if let Some(place) = frame.first_chunk_mut() {
            *place = length.to_be_bytes();
        }
        // If this future is dropped, the response remains unread in the stream.
        self.broken = true;
        let exchanging = tokio::time::timeout(self.answer, self.send(&frame));
        let mut answer = exchanging.await.unwrap_or_else(|_| {
            let words = format!(
                "timed out after {}s waiting for a response from a Kafka broker",
                self.answer.as_secs_f32()
            );
            Err(TargetError::new(FailureReason::Timeout, words).mark_maybe_applied())
        })?;
        let strange = || {
            let words = "invalid response from a Kafka broker: it is not in the Kafka protocol or does not match the request";
            TargetError::new(FailureReason::Protocol, words).mark_maybe_applied()
        };
        let header = ResponseHeader::decode(&mut answer, A::header_version(version));
        if header.map_err(|_| strange())?.correlation_id != self.asked {
            return Err(strange());
        }
        let answer = A::decode(&mut answer, version).map_err(|_| strange())?;
        self.broken = false;
        Ok(answer)
    }

    async fn send(&mut self, frame: &[u8]) -> Result<Bytes, TargetError> {
        let broken = |_| {
            let words = "lost the connection to a Kafka broker";
            TargetError::new(FailureReason::Unreachable, words).mark_maybe_applied()
        };
        self.stream.write_all(frame).await.map_err(broken)?;
        self.stream.flush().await.map_err(broken)?;
        let mut length = [0; 4];
        self.stream.read_exact(&mut length).await.map_err(broken)?;
        // The start of a TLS alert record, with which a TLS listener responds to plaintext.
        if let [21, 3, ..] = length {
            let words = "the Kafka broker requires TLS on this port; set caFrom to the CA certificate of the brokers";
            return Err(TargetError::new(FailureReason::Credentials, words));
        }
        let length = usize::try_from(i32::from_be_bytes(length)).unwrap_or(usize::MAX);
        if length > MOST_BYTES {
            let words = "invalid response from a Kafka broker: it is not in the Kafka protocol or exceeds 64 MiB";
            return Err(TargetError::new(FailureReason::Protocol, words).mark_maybe_applied());
        }
        let mut answer = vec![0; length];
        self.stream.read_exact(&mut answer).await.map_err(broken)?;
        Ok(answer.into())
    }
}
