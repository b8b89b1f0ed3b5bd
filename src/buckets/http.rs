//! An HTTP client for object stores and other targets, with TLS, timeouts and response size limits.
//!
//! The client never follows redirects and ignores proxy settings in the environment. Its errors
//! never include text from the server, which may contain personal data.

use std::time::Duration;

use bytes::Bytes;
use domicile_shared::postgres::tls_client_config;
use reqwest::header::HeaderMap;
use reqwest::{Client, RequestBuilder, Response, StatusCode};

use crate::tls::{CA_FROM, tls_failure};
use domicile_ledger::failure::{TargetError, FailureReason};

/// Size limit of a buffered response. A listing of 1,000 objects takes about a tenth of it.
pub const MOST_BYTES: usize = 16 << 20;

/// A fully read response with any status.
pub struct Reply {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

/// A response whose body is read in chunks, without a size limit.
pub struct Stream {
    pub status: StatusCode,
    response: Response,
    answer: Duration,
}

impl Stream {
    /// Returns the next chunk, or `None` at the end of the body. Fails on a timeout or a lost
    /// connection.
    pub async fn next(&mut self) -> Result<Option<Bytes>, TargetError> {
        let next = tokio::time::timeout(self.answer, self.response.chunk()).await;
        let next = next.map_err(|_| silent(self.answer))?;
        next.map_err(|e| failure(&e))
    }
}

/// An HTTP client for one server.
#[derive(Clone)]
pub struct Http {
    client: Client,
    answer: Duration,
}

impl Http {
    /// Creates a client that verifies the server's certificate against `ca` (PEM), or against the
    /// system roots if `ca` is `None`. Fails if the CA bundle is invalid.
    pub fn new(ca: Option<&[u8]>, connect: Duration, answer: Duration) -> Result<Self, TargetError> {
        let unusable = |what: String| TargetError::new(FailureReason::Credentials, what);
        let tls = tls_client_config(ca, None).map_err(unusable)?;
        let client = Client::builder()
            .tls_backend_preconfigured(tls)
            .connect_timeout(connect)
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .build()
            .map_err(|_| unusable("failed to initialize the TLS client".into()))?;
        Ok(Self { client, answer })
    }

    /// Returns the underlying client, for building requests.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Sends a request and reads the whole response. Fails on a timeout, or if the body exceeds
    /// [`MAX_RESPONSE_BYTES`].
    pub async fn ask(&self, request: RequestBuilder) -> Result<Reply, TargetError> {
        self.ask_within(request, self.answer).await
    }

    /// Sends a request and returns as soon as the response headers have arrived.
    pub async fn begin(&self, request: RequestBuilder) -> Result<Stream, TargetError> {
        let begun = tokio::time::timeout(self.answer, request.send()).await;
        let response = begun.map_err(|_| silent(self.answer))?;
        let response = response.map_err(|e| failure(&e))?;
        Ok(Stream {
            status: response.status(),
            response,
            answer: self.answer,
        })
    }

    /// Like [`HttpClient::send`], with a different timeout.
    pub async fn ask_within(
        &self,
        request: RequestBuilder,
        within: Duration,
    ) -> Result<Reply, TargetError> {
        let asked = tokio::time::timeout(within, read(request, MOST_BYTES)).await;
        let reply = asked.unwrap_or_else(|_| Err(silent(within)))?;
        reply.ok_or_else(|| {
            let words = format!(
                "the server's response exceeds the size limit of {} MiB",
                MOST_BYTES >> 20
            );
            TargetError::new(FailureReason::Protocol, words).mark_maybe_applied()
        })
    }

    /// Like [`HttpClient::send`], but returns `None` if the body exceeds `max_bytes`.
    pub async fn ask_at_most(
        &self,
        request: RequestBuilder,
        bytes: usize,
    ) -> Result<Option<Reply>, TargetError> {
        let asked = tokio::time::timeout(self.answer, read(request, bytes)).await;
        asked.unwrap_or_else(|_| Err(silent(self.answer)))
    }
}

async fn read(request: RequestBuilder, most: usize) -> Result<Option<Reply>, TargetError> {
    let mut response = request.send().await.map_err(|e| failure(&e))?;
    let status = response.status();
    let headers = std::mem::take(response.headers_mut());
    let mut body = Vec::new();
    while let Some(part) = response.chunk().await.map_err(|e| failure(&e))? {
        if body.len() + part.len() > most {
            return Ok(None);
        }
        body.extend_from_slice(&part);
    }
    let reply = Reply {
        status,
        headers,
        body,
    };
    Ok(Some(reply))
}

fn silent(within: Duration) -> TargetError {
    let words = format!(
        "timed out after {}s waiting for the server to respond",
        within.as_secs_f32()
    );
    TargetError::new(FailureReason::Timeout, words).mark_maybe_applied()
}

/// Converts an error by its kind only, because its text contains the URL.
fn failure(error: &reqwest::Error) -> TargetError {
    if let Some(failure) = tls_failure(error, CA_FROM) {
        return failure;
    }
    if error.is_connect() {
        return TargetError::new(FailureReason::Unreachable, "failed to connect to the server");
    }
    if error.is_timeout() {
        return TargetError::new(
            FailureReason::Timeout,
            "timed out waiting for the server to respond",
        )
        .mark_maybe_applied();
    }
    TargetError::new(FailureReason::Unreachable, "the connection to the server was lost").mark_maybe_applied()
}
