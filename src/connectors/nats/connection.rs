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
use async_nats::{
    Client, ConnectErrorKind, ConnectOptions, Event, Request, RequestErrorKind, ServerError,
};
use bytes::Bytes;
use domicile_shared::postgres::tls_client_config;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::watch;

use super::Nats;
use super::address::{Address, Login};
use domicile_buckets::tls::{URL_SECRET_REMEDY, tls_failure};
use domicile_erasure::credentials::read_url_and_ca;
use domicile_ledger::failure::{TargetError, FailureReason};

/// A connection to a NATS server. Clones share the connection.
#[derive(Clone)]
pub struct Connection {
    client: Client,
    hindrances: watch::Receiver<Hindrances>,
    /// The name of the target's stream.
    pub stream: Arc<str>,
    answer: Duration,
}

/// The asynchronous errors that prevent requests from getting a response.
#[derive(Default)]
struct Hindrances {
    broken: bool,
    /// The subjects that the user may not publish to, in lowercase.
    refused: BTreeSet<String>,
    /// Whether the user may not subscribe to replies.
    deaf: bool,
}

/// An error from the JetStream API. Its description is not parsed, because it may quote a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct Refusal {
    /// An HTTP-like status code.
    #[serde(default)]
    pub code: u16,
    /// The JetStream error code.
    #[serde(default)]
    pub err_code: u32,
}

#[derive(Deserialize)]
struct ApiResponse {
    error: Option<Refusal>,
}

impl Hindrances {
    fn take(&mut self, event: &Event) {
        match event {
            Event::Disconnected | Event::Closed => self.broken = true,
            Event::ServerError(ServerError::Other(text)) => {
                // Permissions Violation for Publish to "$JS.API.STREAM.PURGE.ORDERS"
                let text = text.to_lowercase();
                if text.contains("permissions violation for publish") {
                    self.refused
                        .extend(text.split('"').nth(1).map(str::to_owned));
                } else if text.contains("permissions violation for subscription") {
                    self.deaf = true;
                }
            }
            _ => {}
        }
    }

    fn of(&self, subject: &str) -> Option<TargetError> {
        if self.broken {
            return Some(broken());
        }
        let words = if self.deaf {
            "the NATS user is not permitted to receive replies; allow it to subscribe to _INBOX.>"
                .to_owned()
        } else if self.refused.contains(&subject.to_lowercase()) {
            format!(
                "the NATS user is not permitted to publish to {subject}; add that subject to its publish permissions"
            )
        } else {
            return None;
        };
        Some(TargetError::new(FailureReason::Refused, words))
    }
}

impl Nats {
    /// Opens a new connection with the target's current credentials.
    pub(super) async fn connect(&self) -> Result<Connection, TargetError> {
        let (url, ca) = read_url_and_ca(&self.credentials)?;
        let setup = |words: &str| TargetError::new(FailureReason::Credentials, words);
        let address = Address::understand(&url).ok_or_else(|| {
            setup(
                "failed to parse the NATS URL: expected nats://USER:PASSWORD@HOST:PORT or tls://…, with special characters in the \
                 password percent-encoded",
            )
        })?;
        let (sender, hindrances) = watch::channel(Hindrances::default());
        let sender = Arc::new(sender);
        let count = address.hosts.len().max(1);
        let each = self.limits.connect / u32::try_from(count).unwrap_or(u32::MAX);
        let mut options = ConnectOptions::new()
            .name("domicile")
            .connection_timeout(each)
            // Reconnecting cannot be disabled. The minimum is one attempt per host.
            .max_reconnects(count)
            .ignore_discovered_servers()
            .event_callback(move |event| {
                sender.send_modify(|hindrances| hindrances.take(&event));
                std::future::ready(())
            });
        options = match address.login {
            Login::Anybody => options,
            Login::Token(token) => options.token(token),
            Login::User(user, password) => options.user_and_password(user, password),
        };
        options = match tls_client_config(ca.as_deref(), None) {
            Ok(tls) if address.tls => options.tls_client_config(tls).require_tls(true),
            // Use TLS if the server requires it.
            Ok(tls) => options.tls_client_config(tls).tls_optional(),
            Err(words) if address.tls || ca.is_some() => return Err(setup(&words)),
            Err(_) => options,
        };
        let connecting = Box::pin(options.connect(address.hosts));
        let client = match tokio::time::timeout(self.limits.connect, connecting).await {
            Ok(Ok(client)) => client,
            Ok(Err(e)) => {
                let failure = tls_failure(&e, URL_SECRET_REMEDY);
                return Err(failure.unwrap_or_else(|| unconnected(e.kind(), each)));
            }
            Err(_) => return Err(silence(self.limits.connect)),
        };
        Ok(Connection {
            client,
            hindrances,
            stream: self.stream.clone(),
            answer: self.limits.response,
        })
    }
}

impl Connection {
    pub fn is_whole(&self) -> bool {
        !self.hindrances.borrow().broken && self.client.connection_state() == State::Connected
    }

    /// Sends a JetStream API request, and parses the response. The inner error is an error that the
    /// API returned.
    pub async fn ask<T: DeserializeOwned>(
        &self,
        question: &str,
        of: &Value,
    ) -> Result<Result<T, Refusal>, TargetError> {
        match self.ask_text(question, of).await? {
            Ok(text) => understand(&text).map(Ok),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Like [`Self::request`], but returns the response payload unparsed.
    pub async fn ask_text(
        &self,
        question: &str,
        of: &Value,
    ) -> Result<Result<Bytes, Refusal>, TargetError> {
        let subject = format!("$JS.API.{question}");
        let mut hindrances = self.hindrances.clone();
        let request = Request::new()
            .payload(of.to_string().into())
            .timeout(Some(self.answer));
        let message = tokio::select! {
            biased;
            answer = self.client.send_request(subject.clone(), request) => {
                answer.map_err(|e| unanswered(e.kind(), self.answer))?
            }
            seen = hindrances.wait_for(|h| h.of(&subject).is_some()) => {
                return Err(seen.ok().and_then(|h| h.of(&subject)).unwrap_or_else(broken));
            }
        };
        let response: ApiResponse = understand(&message.payload)?;
        Ok(response.error.map_or(Ok(message.payload), Err))
    }
}

/// Parses a JSON response.
pub fn understand<'a, T: Deserialize<'a>>(text: &'a [u8]) -> Result<T, TargetError> {
    let strange = |_| {
        TargetError::new(
            FailureReason::Protocol,
            "failed to parse the JetStream API response",
        )
    };
    serde_json::from_slice(text).map_err(strange)
}

fn unconnected(error: ConnectErrorKind, timeout: Duration) -> TargetError {
    let (reason, words) = match error {
        ConnectErrorKind::AuthorizationViolation | ConnectErrorKind::Authentication => (
            FailureReason::Credentials,
            "NATS authentication failed: the server rejected the username and password or the token in the URL",
        ),
        ConnectErrorKind::Tls => (
            FailureReason::Credentials,
            "the NATS server offers no TLS; enable TLS on the server, or use a nats:// URL",
        ),
        ConnectErrorKind::Configuration | ConnectErrorKind::ServerParse => (
            FailureReason::Credentials,
            "the NATS client rejected the URL as invalid",
        ),
        ConnectErrorKind::TimedOut => return silence(timeout),
        _ => (FailureReason::Unreachable, "failed to connect to the NATS server"),
    };
    TargetError::new(reason, words)
}

fn unanswered(error: RequestErrorKind, timeout: Duration) -> TargetError {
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
        _ => broken(),
    }
}

fn broken() -> TargetError {
    TargetError::new(
        FailureReason::Unreachable,
        "lost the connection to the NATS server",
    )
}

fn silence(timeout: Duration) -> TargetError {
    let seconds = timeout.as_secs_f32();
    let message = format!("timed out after {seconds:.1}s connecting to the NATS server");
    TargetError::new(FailureReason::Unreachable, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_server_says_beside_the_answers_hinders_a_question() {
        let mut hindrances = Hindrances::default();
        let purge = "$JS.API.STREAM.PURGE.ORDERS";
        let said = |text: &str| Event::ServerError(ServerError::Other(text.into()));
        hindrances.take(&said("Stale Connection"));
        hindrances.take(&said(&format!(
            "Permissions Violation for Publish to \"{purge}\""
        )));
        let failure = hindrances.of(purge).unwrap();
        assert_eq!(failure.reason, FailureReason::Refused);
        assert!(failure.detail.contains(purge));
        assert_eq!(hindrances.of("$JS.API.STREAM.INFO.ORDERS"), None);
        hindrances.take(&said(
            "Permissions Violation for Subscription to \"_INBOX.x.*\"",
        ));
        assert!(hindrances.of("$JS.API.STREAM.INFO.ORDERS").is_some());
        hindrances.take(&Event::Disconnected);
        let failure = hindrances.of(purge).unwrap();
        assert_eq!(failure.reason, FailureReason::Unreachable);
    }

    #[test]
    fn omissions_accepted_by_their_earlier_text_stay_accepted() {
        let finding_after = |violation: &str| {
            let mut hindrances = Hindrances::default();
            hindrances.take(&Event::ServerError(ServerError::Other(violation.into())));
            let failure = hindrances.of("$JS.API.STREAM.LIST").unwrap();
            super::super::rules::unlisted_streams("S", &failure)
        };
        let finding = finding_after("Permissions Violation for Publish to \"$JS.API.STREAM.LIST\"");
        let earlier = "whether other streams copy this one can't be seen: the server doesn't let the URL's user ask \
            $JS.API.STREAM.LIST: allow it to publish there";
        assert!(finding.matches_acceptance(earlier), "{finding:?}");
        let finding = finding_after("Permissions Violation for Subscription to \"_INBOX.x.*\"");
        let earlier = "whether other streams copy this one can't be seen: the server doesn't let the URL's user hear answers: allow \
            it to subscribe to _INBOX.>";
        assert!(finding.matches_acceptance(earlier), "{finding:?}");
    }
}
