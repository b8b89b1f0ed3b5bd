//! A connection to one Kafka broker: TLS, API version negotiation and request-response correlation.
//!
//! With TLS, the broker's certificate is verified before any password is sent. A connection is not
//! reused after a request whose response was not read completely.
//!
//! The child module `sasl` authenticates the connection.

mod sasl;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, RequestHeader, ResponseHeader,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, StrBytes};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use self::sasl::authenticate;
use super::login::{SaslCredentials, SecurityConfig};
use crate::login::credentials_error;
use domicile_cloud::tls::{CA_FROM_REMEDY, tls_failure};
use domicile_erasure::connector::ConnectorLimits;
use domicile_shared::target_error::{FailureReason, TargetError};

/// Maximum size of a response. A fetch response contains at least one whole record batch, even if
/// that exceeds the requested size.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Opens authenticated connections. It holds a token, so it must not be cached.
pub struct BrokerDialer<'a> {
    security: &'a SecurityConfig,
    credentials: Option<SaslCredentials<'a>>,
    response_timeout: Duration,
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
    /// When to replace the connection. The broker closes it if a request arrives after the end of
    /// the SASL session (KIP-368).
    replace_at: Option<Instant>,
    /// The remedy if the broker closes the connection instead of sending the next response, which
    /// is how it reacts to the wrong security protocol.
    disconnect_remedy: Option<String>,
}

impl<'a> BrokerDialer<'a> {
    /// Obtains the credentials first, so that a failure of the token service is not attributed to
    /// a broker.
    pub async fn new(
        security: &'a SecurityConfig,
        limits: &ConnectorLimits,
    ) -> Result<Self, TargetError> {
        Ok(Self {
            security,
            credentials: security.fetch_credentials().await?,
            response_timeout: limits.response,
        })
    }

    /// Connects and authenticates to the broker at `address` (`HOST:PORT`) within `timeout`.
    pub async fn open(
        &self,
        address: &str,
        timeout: Duration,
    ) -> Result<BrokerConnection, TargetError> {
        let connecting = Box::pin(self.connect(address));
        let result = tokio::time::timeout(timeout, connecting).await;
        result.unwrap_or_else(|_| {
            let message = format!(
                "timed out after {:.1}s connecting to Kafka broker {address}",
                timeout.as_secs_f32()
            );
            Err(TargetError::new(FailureReason::Unreachable, message))
        })
    }

    async fn connect(&self, address: &str) -> Result<BrokerConnection, TargetError> {
        let remedy = self.security.transport_remedy();
        let connect_error = |_| {
            let message = format!("failed to connect to Kafka broker {address}");
            TargetError::new(FailureReason::Unreachable, message)
        };
        let tcp = TcpStream::connect(address).await.map_err(connect_error)?;
        tcp.set_nodelay(true).map_err(connect_error)?;
        let stream: Box<dyn Stream> = match &self.security.tls {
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
                    let may_be_plaintext = is_plaintext_response(&e);
                    let mut error = tls_alert_error(&e, &remedy)
                        .or_else(|| tls_failure(&e, CA_FROM_REMEDY))
                        .unwrap_or_else(|| connect_error(e));
                    if may_be_plaintext {
                        error
                            .detail
                            .push_str(". For a plaintext listener, set tls: false");
                    }
                    error
                })?)
            }
        };
        let mut connection = BrokerConnection {
            stream,
            api_versions: BTreeMap::new(),
            correlation_id: 0,
            broken: false,
            response_timeout: self.response_timeout,
            replace_at: None,
            disconnect_remedy: Some(remedy),
        };
        connection.fetch_api_versions().await?;
        if let Some(credentials) = &self.credentials {
            let result = authenticate(&mut connection, credentials).await;
            result.map_err(|error| match error.reason {
                FailureReason::Credentials => self.security.reject_login(&error.detail),
                _ => error,
            })?;
        } else {
            let remedy = "if the port requires SASL authentication, set sasl, oauth or awsIam";
            connection.disconnect_remedy = Some(remedy.to_owned());
        }
        Ok(connection)
    }
}

/// Returns the error for a TLS alert. With TLS 1.3, a broker rejects a client certificate only after
/// the client has finished its handshake.
fn tls_alert_error(error: &std::io::Error, remedy: &str) -> Option<TargetError> {
    let rustls::Error::AlertReceived(alert) = error.get_ref()?.downcast_ref()? else {
        return None;
    };
    Some(credentials_error(format!(
        "the Kafka broker aborted the TLS handshake ({alert:?}); {remedy}"
    )))
}

/// Returns whether a plaintext listener would make the TLS handshake fail with this error.
fn is_plaintext_response(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{ConnectionReset, UnexpectedEof};
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(error.kind(), ConnectionReset | UnexpectedEof)
        || matches!(cause, Some(rustls::Error::InvalidMessage(_)))
}

impl BrokerConnection {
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

    /// Returns whether the last response was read completely and the session is not about to end,
    /// so that another request can follow.
    pub fn is_usable(&self) -> bool {
        !self.broken && self.replace_at.is_none_or(|time| Instant::now() < time)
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
        let remedy = self.disconnect_remedy.take();
        let connection_lost = |error: std::io::Error| {
            let message = "lost the connection to a Kafka broker";
            let Some(remedy) = &remedy else {
                return TargetError::new(FailureReason::Unreachable, message).mark_maybe_applied();
            };
            tls_alert_error(&error, remedy).unwrap_or_else(|| {
                TargetError::new(FailureReason::Unreachable, format!("{message}; {remedy}"))
                    .mark_maybe_applied()
            })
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
            let message = "the Kafka broker requires TLS on this port; remove tls: false";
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
