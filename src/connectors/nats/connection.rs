//! Connects to a NATS server, and sends JetStream API requests.
//!
//! The server reports permission violations asynchronously instead of responding, so a request also
//! watches for them and fails early. Errors never contain the URL. The client connects only to
//! hosts in the URL, and a connection is not used again after a disconnect, even if the client has
//! reconnected.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_nats::connection::State;
use async_nats::{Client, ConnectErrorKind, Event, Request, RequestErrorKind, ServerError};
use bytes::Bytes;
use domicile_shared::postgres::tls_client_config;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::watch;

use super::NatsConnector;
use super::login::NatsLogin;
use super::url::NatsUrl;
use crate::login::credentials_error;
use domicile_api::rights_targets::files;
use domicile_cloud::tls::{CA_FROM_REMEDY, tls_failure};
use domicile_erasure::credentials::{CredentialsVersion, read_secret, read_target_ca};
use domicile_shared::target_error::{FailureReason, TargetError};

/// A connection to a NATS server. Clones share the connection.
#[derive(Clone)]
pub struct NatsConnection {
    client: Client,
    version: CredentialsVersion,
    async_errors: watch::Receiver<AsyncErrors>,
    /// The name of the target's stream.
    pub stream: Arc<str>,
    response_timeout: Duration,
}

/// The asynchronous errors that prevent requests from getting a response.
#[derive(Default)]
struct AsyncErrors {
    /// Names the connection's user in messages.
    identity: String,
    disconnected: bool,
    /// The subjects that the user may not publish to, in lowercase.
    publish_denied: BTreeSet<String>,
    /// Whether the user may not subscribe to replies.
    subscribe_denied: bool,
}

/// An error from the JetStream API. Its description is not parsed, because it may quote a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct JetStreamApiError {
    /// An HTTP-like status code.
    #[serde(default)]
    pub code: u16,
    /// The JetStream error code.
    #[serde(default)]
    pub err_code: u32,
}

#[derive(Deserialize)]
struct ApiResponse {
    error: Option<JetStreamApiError>,
}

impl AsyncErrors {
    fn record(&mut self, event: &Event) {
        match event {
            Event::Disconnected | Event::Closed => self.disconnected = true,
            Event::ServerError(ServerError::Other(text)) => {
                // Permissions Violation for Publish to "$JS.API.STREAM.PURGE.ORDERS"
                let text = text.to_lowercase();
                if text.contains("permissions violation for publish") {
                    self.publish_denied
                        .extend(text.split('"').nth(1).map(str::to_owned));
                } else if text.contains("permissions violation for subscription") {
                    self.subscribe_denied = true;
                }
            }
            _ => {}
        }
    }

    /// Returns the recorded error that keeps a request to this NATS subject from being answered.
    fn error_for(&self, subject: &str) -> Option<TargetError> {
        if self.disconnected {
            return Some(connection_lost_error());
        }
        let identity = &self.identity;
        let message = if self.subscribe_denied {
            format!(
                "{identity} is not permitted to receive replies; allow it to subscribe to _INBOX.>"
            )
        } else if self.publish_denied.contains(&subject.to_lowercase()) {
            format!(
                "{identity} is not permitted to publish to {subject}; add that subject to its publish permissions"
            )
        } else {
            return None;
        };
        Some(TargetError::new(FailureReason::Refused, message))
    }
}

impl NatsConnector {
    /// Opens a new connection with the target's current credentials.
    pub(super) async fn connect(&self) -> Result<NatsConnection, TargetError> {
        let version = CredentialsVersion::read(&self.credentials_dir);
        let url = read_secret(&self.credentials_dir, files::URL)?;
        let ca = read_target_ca(&self.credentials_dir, &self.login)?;
        let mut nats_url = NatsUrl::parse(&url).ok_or_else(|| {
            credentials_error(
                "failed to parse the NATS URL: expected nats://USER:PASSWORD@HOST:PORT or tls://…, with special characters in the \
                 password percent-encoded",
            )
        })?;
        nats_url.tls |= self.login.ca;
        let login = if self.login.nats_credentials {
            let content = read_secret(&self.credentials_dir, files::NATS_CREDENTIALS)?;
            NatsLogin::from_credentials_file(&nats_url, &content)?
        } else {
            NatsLogin::from_url(&nats_url)
        };
        let (sender, async_errors) = watch::channel(AsyncErrors {
            identity: login.identity.clone(),
            ..AsyncErrors::default()
        });
        let sender = Arc::new(sender);
        let count = nats_url.hosts.len().max(1);
        let host_timeout = self.limits.connect / u32::try_from(count).unwrap_or(u32::MAX);
        let mut options = login
            .options
            .name("domicile")
            .connection_timeout(host_timeout)
            // Reconnecting cannot be disabled. The minimum is one attempt per host.
            .max_reconnects(count)
            .ignore_discovered_servers()
            .event_callback(move |event| {
                sender.send_modify(|async_errors| async_errors.record(&event));
                std::future::ready(())
            });
        options = match tls_client_config(ca.as_deref(), None) {
            Ok(tls) if nats_url.tls => options.tls_client_config(tls).require_tls(true),
            // Use TLS if the server requires it.
            Ok(tls) => options.tls_client_config(tls).tls_optional(),
            Err(error) if nats_url.tls || ca.is_some() => {
                return Err(credentials_error(error.to_string()));
            }
            Err(_) => options,
        };
        let connecting = Box::pin(options.connect(nats_url.hosts));
        let client = match tokio::time::timeout(self.limits.connect, connecting).await {
            Ok(Ok(client)) => client,
            Ok(Err(e))
                if matches!(
                    e.kind(),
                    ConnectErrorKind::AuthorizationViolation | ConnectErrorKind::Authentication
                ) =>
            {
                return Err(credentials_error(format!(
                    "failed to authenticate to NATS as {}: the server rejected the login; {}",
                    login.identity, login.remedy
                )));
            }
            Ok(Err(e)) => {
                let tls_error = tls_failure(&e, CA_FROM_REMEDY);
                return Err(tls_error.unwrap_or_else(|| map_connect_error(e.kind(), host_timeout)));
            }
            Err(_) => return Err(connect_timeout_error(self.limits.connect)),
        };
        Ok(NatsConnection {
            client,
            version,
            async_errors,
            stream: self.stream.clone(),
            response_timeout: self.limits.response,
        })
    }
}

impl NatsConnection {
    /// Returns whether the client has the current credentials and has never been disconnected.
    pub fn is_usable(&self, credentials: &CredentialsVersion) -> bool {
        self.version == *credentials
            && !self.async_errors.borrow().disconnected
            && self.client.connection_state() == State::Connected
    }

    /// Sends a JetStream API request, and parses the response. The inner error is an error that the
    /// API returned.
    pub async fn request<T: DeserializeOwned>(
        &self,
        endpoint: &str,
        body: &Value,
    ) -> Result<Result<T, JetStreamApiError>, TargetError> {
        match self.request_raw(endpoint, body).await? {
            Ok(payload) => parse_response(&payload).map(Ok),
            Err(api_error) => Ok(Err(api_error)),
        }
    }

    /// Sends a request as [`Self::request`] does, and returns the response payload unparsed.
    pub async fn request_raw(
        &self,
        endpoint: &str,
        body: &Value,
    ) -> Result<Result<Bytes, JetStreamApiError>, TargetError> {
        let subject = format!("$JS.API.{endpoint}");
        let mut async_errors = self.async_errors.clone();
        let request = Request::new()
            .payload(body.to_string().into())
            .timeout(Some(self.response_timeout));
        let message = tokio::select! {
            biased;
            reply = self.client.send_request(subject.clone(), request) => {
                reply.map_err(|e| map_request_error(e.kind(), self.response_timeout))?
            }
            errors = async_errors.wait_for(|h| h.error_for(&subject).is_some()) => {
                return Err(errors.ok().and_then(|h| h.error_for(&subject)).unwrap_or_else(connection_lost_error));
            }
        };
        let response: ApiResponse = parse_response(&message.payload)?;
        Ok(response.error.map_or(Ok(message.payload), Err))
    }
}

/// Parses a JSON response.
pub fn parse_response<'a, T: Deserialize<'a>>(payload: &'a [u8]) -> Result<T, TargetError> {
    let parse_error = |_| {
        TargetError::new(
            FailureReason::Protocol,
            "failed to parse the JetStream API response",
        )
    };
    serde_json::from_slice(payload).map_err(parse_error)
}

fn map_connect_error(error: ConnectErrorKind, timeout: Duration) -> TargetError {
    let (reason, message) = match error {
        ConnectErrorKind::Tls => (
            FailureReason::Credentials,
            "the NATS server offers no TLS; enable TLS on the server, or use a nats:// URL without caFrom",
        ),
        ConnectErrorKind::Configuration | ConnectErrorKind::ServerParse => (
            FailureReason::Credentials,
            "the NATS client rejected the URL as invalid",
        ),
        ConnectErrorKind::TimedOut => return connect_timeout_error(timeout),
        _ => (
            FailureReason::Unreachable,
            "failed to connect to the NATS server",
        ),
    };
    TargetError::new(reason, message)
}

fn map_request_error(error: RequestErrorKind, timeout: Duration) -> TargetError {
    match error {
        RequestErrorKind::TimedOut => {
            let seconds = timeout.as_secs_f32();
            let message = format!("timed out after {seconds}s waiting for a JetStream response");
            TargetError::new(FailureReason::Timeout, message)
        }
        RequestErrorKind::NoResponders => TargetError::new(
            FailureReason::Unreachable,
            "JetStream is not enabled or not ready on the NATS server (no responders)",
        ),
        _ => connection_lost_error(),
    }
}

fn connection_lost_error() -> TargetError {
    TargetError::new(
        FailureReason::Unreachable,
        "lost the connection to the NATS server",
    )
}

fn connect_timeout_error(timeout: Duration) -> TargetError {
    let seconds = timeout.as_secs_f32();
    let message = format!("timed out after {seconds:.1}s connecting to the NATS server");
    TargetError::new(FailureReason::Unreachable, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn async_errors_fail_the_affected_requests() {
        let mut async_errors = AsyncErrors::default();
        let purge = "$JS.API.STREAM.PURGE.ORDERS";
        let server_error = |text: &str| Event::ServerError(ServerError::Other(text.into()));
        async_errors.record(&server_error("Stale Connection"));
        async_errors.record(&server_error(&format!(
            "Permissions Violation for Publish to \"{purge}\""
        )));
        let tls_error = async_errors.error_for(purge).unwrap();
        assert_eq!(tls_error.reason, FailureReason::Refused);
        assert!(tls_error.detail.contains(purge));
        assert_eq!(async_errors.error_for("$JS.API.STREAM.INFO.ORDERS"), None);
        async_errors.record(&server_error(
            "Permissions Violation for Subscription to \"_INBOX.x.*\"",
        ));
        assert!(
            async_errors
                .error_for("$JS.API.STREAM.INFO.ORDERS")
                .is_some()
        );
        async_errors.record(&Event::Disconnected);
        let tls_error = async_errors.error_for(purge).unwrap();
        assert_eq!(tls_error.reason, FailureReason::Unreachable);
    }

    #[test]
    fn refused_stream_listing_is_an_omission() {
        let finding_after = |violation: &str| {
            let mut async_errors = AsyncErrors::default();
            async_errors.record(&Event::ServerError(ServerError::Other(violation.into())));
            let tls_error = async_errors.error_for("$JS.API.STREAM.LIST").unwrap();
            super::super::checks::stream_listing_refused_finding("S", &tls_error)
        };
        let finding = finding_after("Permissions Violation for Publish to \"$JS.API.STREAM.LIST\"");
        assert_eq!(finding.name(), "S:copies");
        let accepted = "failed to check whether other streams mirror or source this stream: the NATS user is not permitted to publish \
            to $JS.API.STREAM.LIST; add that subject to its publish permissions";
        assert!(finding.matches_acceptance(accepted), "{finding:?}");
        let finding = finding_after("Permissions Violation for Subscription to \"_INBOX.x.*\"");
        assert_eq!(finding.name(), "S:copies");
    }
}
