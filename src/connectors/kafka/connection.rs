//! A connection to one Kafka broker: TLS, API version negotiation and request-response correlation.
//!
//! With TLS, the broker's certificate is verified before any password is sent. A connection is not
//! reused after a request whose response was not read completely.
//!
//! The child module `sasl` authenticates the connection.

pub mod sasl;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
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

use self::sasl::{SaslCredentials, authenticate};
use domicile_buckets::tls::{CA_FROM_REMEDY, tls_failure};
use domicile_erasure::connector::ConnectorLimits;
use domicile_shared::target_error::{FailureReason, TargetError};

/// Maximum size of a response. A fetch response contains at least one whole record batch, even if
/// that exceeds the requested size.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The TLS and SASL settings for connections to brokers.
#[derive(Clone)]
pub struct SecurityConfig {
    /// `None` for plaintext connections.
    pub tls: Option<Arc<ClientConfig>>,
    /// `None` for unauthenticated connections.
    pub sasl: Option<SaslCredentials>,
}

/// An open connection to one broker, with at most one request in flight.
pub struct BrokerConnection {
    stream: Box<dyn Stream>,
    /// The minimum and maximum version that the broker supports, by API key.
    api_versions: BTreeMap<i16, (i16, i16)>,
    correlation_id: i32,
    /// Set while a response is outstanding. Stays set if the request was canceled or its response
    /// was not read and decoded.
    broken: bool,
    response_timeout: Duration,
}

impl BrokerConnection {
    /// Connects and authenticates to the broker at `address` (`HOST:PORT`) within `timeout`.
    pub async fn open(
        address: &str,
        security: &SecurityConfig,
        limits: &ConnectorLimits,
        timeout: Duration,
    ) -> Result<Self, TargetError> {
        let connecting = Box::pin(Self::connect(address, security, limits));
        let result = tokio::time::timeout(timeout, connecting).await;
        result.unwrap_or_else(|_| {
            let message = format!(
                "timed out after {:.1}s connecting to Kafka broker {address}",
                timeout.as_secs_f32()
            );
            Err(TargetError::new(FailureReason::Unreachable, message))
        })
    }

    async fn connect(
        address: &str,
        security: &SecurityConfig,
        limits: &ConnectorLimits,
    ) -> Result<Self, TargetError> {
        let connect_error = |_| {
            let message = format!("failed to connect to Kafka broker {address}");
            TargetError::new(FailureReason::Unreachable, message)
        };
        let tcp = TcpStream::connect(address).await.map_err(connect_error)?;
        tcp.set_nodelay(true).map_err(connect_error)?;
        let stream: Box<dyn Stream> = match &security.tls {
            None => Box::new(tcp),
            Some(config) => {
                let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
                let host = host.trim_matches(['[', ']']).to_owned();
                let name = ServerName::try_from(host).map_err(|_| {
                    let message = format!("failed to connect to Kafka broker {address}: the host is not a valid TLS server name");
                    TargetError::new(FailureReason::Credentials, message)
                })?;
                let connecting = TlsConnector::from(config.clone()).connect(name, tcp);
                let connected = connecting.await;
                Box::new(connected.map_err(|e| {
                    tls_failure(&e, CA_FROM_REMEDY).unwrap_or_else(|| connect_error(e))
                })?)
            }
        };
        let mut connection = Self {
            stream,
            api_versions: BTreeMap::new(),
            correlation_id: 0,
            broken: false,
            response_timeout: limits.response,
        };
        connection.fetch_api_versions().await?;
        if let Some(credentials) = &security.sasl {
            authenticate(&mut connection, credentials).await?;
        }
        Ok(connection)
    }

    /// Fetches the broker's supported API versions. Every broker accepts this request, even before
    /// authentication.
    pub async fn fetch_api_versions(&mut self) -> Result<(), TargetError> {
        let request = ApiVersionsRequest::default();
        let response: ApiVersionsResponse = self.exchange(ApiKey::ApiVersions, &request, 0).await?;
        let versions = response.api_keys.iter();
        self.api_versions = versions
            .map(|api| (api.api_key, (api.min_version, api.max_version)))
            .collect();
        Ok(())
    }

    /// Returns whether the last response was read completely, so that another request can follow.
    pub fn is_usable(&self) -> bool {
        !self.broken
    }

    /// Returns the newest version of an API within `versions` that the broker supports.
    pub fn negotiate_version(
        &self,
        api_key: ApiKey,
        versions: RangeInclusive<i16>,
    ) -> Result<i16, TargetError> {
        let (oldest, newest) = versions.into_inner();
        let supported = self.api_versions.get(&(api_key as i16));
        supported
            .map(|(min, max)| (oldest.max(*min), newest.min(*max)))
            .filter(|(min, max)| min <= max)
            .map(|(_, max)| max)
            .ok_or_else(|| {
                let message =
                    format!("the Kafka broker supports no compatible version of the {api_key:?} API; Kafka 2.1 or later is required");
                TargetError::new(FailureReason::Protocol, message)
            })
    }

    /// Sends a request in the newest version within `versions` that the broker supports, and
    /// returns the response.
    pub async fn request<Resp: Decodable + HeaderVersion>(
        &mut self,
        api_key: ApiKey,
        body: &(impl Encodable + HeaderVersion),
        versions: RangeInclusive<i16>,
    ) -> Result<Resp, TargetError> {
        let version = self.negotiate_version(api_key, versions)?;
        self.exchange(api_key, body, version).await
    }

    /// Sends a request in exactly this API version, and decodes the response.
    async fn exchange<Req: Encodable + HeaderVersion, Resp: Decodable + HeaderVersion>(
        &mut self,
        api_key: ApiKey,
        body: &Req,
        version: i16,
    ) -> Result<Resp, TargetError> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(api_key as i16)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(StrBytes::from_static_str("domicile")));
        let mut frame = BytesMut::new();
        // Placeholder for the frame length.
        frame.put_i32(0);
        let encoded = header
            .encode(&mut frame, Req::header_version(version))
            .and_then(|()| body.encode(&mut frame, version));
        let length = i32::try_from(frame.len().saturating_sub(4));
        let (Ok(()), Ok(length)) = (encoded, length) else {
            let message = format!("failed to encode the {api_key:?} request for the Kafka broker");
            return Err(TargetError::new(FailureReason::Protocol, message));
        };
        if let Some(length_prefix) = frame.first_chunk_mut() {
            *length_prefix = length.to_be_bytes();
        }
        // If this future is dropped, the response remains unread in the stream.
        self.broken = true;
        let round_trip = tokio::time::timeout(self.response_timeout, self.send_frame(&frame));
        let mut response = round_trip.await.unwrap_or_else(|_| {
            let message = format!(
                "timed out after {}s waiting for a response from a Kafka broker",
                self.response_timeout.as_secs_f32()
            );
            Err(TargetError::new(FailureReason::Timeout, message).mark_maybe_applied())
        })?;
        let invalid_response = || {
            let message = "invalid response from a Kafka broker: it is not in the Kafka protocol or does not match the request";
            TargetError::new(FailureReason::Protocol, message).mark_maybe_applied()
        };
        let header = ResponseHeader::decode(&mut response, Resp::header_version(version));
        if header.map_err(|_| invalid_response())?.correlation_id != self.correlation_id {
            return Err(invalid_response());
        }
        let response = Resp::decode(&mut response, version).map_err(|_| invalid_response())?;
        self.broken = false;
        Ok(response)
    }

    /// Writes a length-prefixed request, and returns the response without its length prefix.
    async fn send_frame(&mut self, frame: &[u8]) -> Result<Bytes, TargetError> {
        let connection_lost = |_| {
            let message = "lost the connection to a Kafka broker";
            TargetError::new(FailureReason::Unreachable, message).mark_maybe_applied()
        };
        self.stream
            .write_all(frame)
            .await
            .map_err(connection_lost)?;
        self.stream.flush().await.map_err(connection_lost)?;
        let mut length = [0; 4];
        self.stream
            .read_exact(&mut length)
            .await
            .map_err(connection_lost)?;
        // The start of a TLS alert record, with which a TLS listener responds to plaintext.
        if let [21, 3, ..] = length {
            let message = "the Kafka broker requires TLS on this port; set caFrom to the CA certificate of the brokers";
            return Err(TargetError::new(FailureReason::Credentials, message));
        }
        let length = usize::try_from(i32::from_be_bytes(length)).unwrap_or(usize::MAX);
        if length > MAX_RESPONSE_BYTES {
            let message = "invalid response from a Kafka broker: it is not in the Kafka protocol or exceeds 64 MiB";
            return Err(TargetError::new(FailureReason::Protocol, message).mark_maybe_applied());
        }
        let mut response = vec![0; length];
        self.stream
            .read_exact(&mut response)
            .await
            .map_err(connection_lost)?;
        Ok(response.into())
    }
}
