//! Authenticates and sends requests. A request is repeated while the object store is busy, and once
//! with new credentials if the object store rejects temporary ones.
//!
//! URLs are never logged or included in errors, because they contain object keys.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use domicile_cloud::aws::{AwsSigner, URL_COMPONENT};
use domicile_cloud::http::{BufferedResponse, HttpClient, StreamingResponse};
use domicile_cloud::token::TokenSource;
use domicile_shared::backoff::Backoff;
use domicile_shared::target_error::{FailureReason, TargetError};
use md5::{Digest as _, Md5};
use percent_encoding::utf8_percent_encode;
use reqwest::{Method, RequestBuilder, StatusCode, Url};

use crate::error::{BucketError, ErrorKind, RequestContext};

/// Reading a streamed error response stops after this many bytes.
const MAX_ERROR_BODY_BYTES: usize = 1 << 16;
/// Maximum number of attempts while the object store is busy.
const MAX_ATTEMPTS: u32 = 4;
const BUSY_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(300), Duration::from_millis(1200)).with_jitter();
/// Google Cloud Storage accepts one write per second to an object name, so the attempts must span
/// more than a second.
const MIN_RATE_LIMIT_DELAY: Duration = Duration::from_millis(400);

/// A request without credentials.
pub struct Request {
    method: Method,
    url: String,
    headers: Vec<(&'static str, String)>,
    body: Option<Bytes>,
    /// Description of the operation for error messages, with the permission that it requires.
    operation: &'static str,
    retries_when_busy: bool,
}

impl Request {
    pub fn new(method: Method, url: impl Into<String>, operation: &'static str) -> Self {
        Self {
            method,
            url: url.into(),
            headers: Vec::new(),
            body: None,
            operation,
            retries_when_busy: true,
        }
    }

    pub fn query(mut self, name: &str, value: &str) -> Self {
        let separator = if self.url.contains('?') { "&" } else { "?" };
        self.url.extend([separator, name, "=", &encode(value)]);
        self
    }

    /// Adds the query parameters whose value is not empty.
    pub fn optional_query(self, pairs: &[(&str, &str)]) -> Self {
        let pairs = pairs.iter().filter(|(_, value)| !value.is_empty());
        pairs.fold(self, |request, (name, value)| request.query(name, value))
    }

    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    pub fn body(mut self, body: Bytes) -> Self {
        // The HTTP client omits the length of an empty body, which object stores require.
        if body.is_empty() {
            self = self.header("content-length", "0");
        }
        self.body = Some(body);
        self
    }

    /// Sets a body that the object store verifies against its digest.
    pub fn verified_body(self, body: Bytes) -> Self {
        self.header("content-md5", md5_base64(&body)).body(body)
    }

    /// Requires that the object has this ETag or, without one, that it does not exist.
    pub fn if_match(self, etag: Option<&str>) -> Self {
        match etag {
            Some(etag) => self.header("if-match", etag),
            None => self.header("if-none-match", "*"),
        }
    }
}

pub fn md5_base64(bytes: &[u8]) -> String {
    STANDARD.encode(Md5::digest(bytes))
}

pub fn encode(component: &str) -> String {
    utf8_percent_encode(component, URL_COMPONENT).to_string()
}

/// Encodes a key as a URL path. Fails for `.` and `..` segments, which URL normalization would
/// resolve to a different object, possibly another data subject's.
pub fn encode_path(object: &str) -> Result<String, BucketError> {
    if object.split('/').any(|part| matches!(part, "." | "..")) {
        return Err(BucketError::refused(
            "an object cannot be addressed by URL because its key contains a . or .. path segment; if it belongs to the data subject, \
             export or delete it manually",
        ));
    }
    Ok(encode(object).replace("%2F", "/"))
}

pub fn parse_endpoint(endpoint: &str) -> Result<Url, TargetError> {
    let url = Url::parse(endpoint).ok().filter(Url::has_host);
    url.ok_or_else(|| {
        TargetError::new(
            FailureReason::Missing,
            "the object store endpoint is not a valid URL",
        )
    })
}

#[derive(Clone)]
pub enum Authenticator {
    Signature {
        signer: AwsSigner,
        /// Whether the object store may report an expired session as `AccessDenied`, as MinIO does.
        denies_expired_sessions: bool,
    },
    Bearer(TokenSource),
}

/// The connection to one API, with one identity.
#[derive(Clone)]
pub struct Transport {
    pub http: HttpClient,
    pub authenticator: Authenticator,
    pub bucket: String,
    /// The signing region of S3.
    pub region: String,
    pub classify_error: fn(StatusCode, &[u8], RequestContext<'_>) -> BucketError,
}

impl Transport {
    pub fn identity(&self) -> &str {
        match &self.authenticator {
            Authenticator::Signature { signer, .. } => signer.identity(),
            Authenticator::Bearer(tokens) => tokens.identity(),
        }
    }

    pub fn context(&self, operation: &'static str) -> RequestContext<'_> {
        RequestContext {
            bucket: &self.bucket,
            region: &self.region,
            identity: self.identity(),
            operation,
        }
    }

    /// Returns the response if it has a success status.
    pub async fn send(&self, request: &Request) -> Result<BufferedResponse, BucketError> {
        self.send_and_parse(request, Ok).await
    }

    /// Sends a read or a conditional write for a witness vote, which has no time to wait for a busy
    /// object store.
    ///
    /// MinIO closes the connection after it rejects a write, and the next request may already be
    /// using it. A request is therefore repeated once if its connection is lost. Only a success
    /// counts then, because a write that was applied would conflict with itself.
    pub async fn send_promptly(
        &self,
        mut request: Request,
    ) -> Result<BufferedResponse, BucketError> {
        request.retries_when_busy = false;
        match self.send(&request).await {
            Err(lost) if lost.is_connection_lost() => match self.send(&request).await {
                Err(error) if request.method == Method::GET => Err(error),
                repeated => repeated.map_err(|_| lost),
            },
            result => result,
        }
    }

    /// Like [`Self::send`], but also retries the errors that `parse` finds in a response.
    pub async fn send_and_parse<T>(
        &self,
        request: &Request,
        parse: impl Fn(BufferedResponse) -> Result<T, BucketError>,
    ) -> Result<T, BucketError> {
        self.retry(request, |authenticated| async {
            let response = self.http.send(authenticated).await?;
            if !response.status.is_success() {
                return Err(self.classify(request, response.status, &response.body));
            }
            parse(response)
        })
        .await
    }

    /// Like [`Self::send`], but streams the response body.
    pub async fn send_streaming(
        &self,
        request: &Request,
    ) -> Result<StreamingResponse, BucketError> {
        self.retry(request, |authenticated| async {
            let mut stream = self.http.send_streaming(authenticated).await?;
            if stream.status.is_success() {
                return Ok(stream);
            }
            let mut body = Vec::new();
            while body.len() <= MAX_ERROR_BODY_BYTES
                && let Some(chunk) = stream.next_chunk().await?
            {
                body.extend_from_slice(&chunk);
            }
            Err(self.classify(request, stream.status, &body))
        })
        .await
    }

    fn classify(&self, request: &Request, status: StatusCode, body: &[u8]) -> BucketError {
        BucketError {
            status: Some(status),
            ..(self.classify_error)(status, body, self.context(request.operation))
        }
    }

    async fn retry<T, F>(
        &self,
        request: &Request,
        attempt: impl Fn(RequestBuilder) -> F,
    ) -> Result<T, BucketError>
    where
        F: Future<Output = Result<T, BucketError>>,
    {
        let (mut attempts, mut is_renewed) = (0, false);
        loop {
            // Boxing keeps the futures of all callers small.
            let authenticated = Box::pin(self.authenticate(request)).await?;
            let error = match Box::pin(attempt(authenticated)).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            if !is_renewed && self.discard_rejected_credentials(request, &error) {
                is_renewed = true;
                continue;
            }
            attempts += 1;
            let delay = BUSY_BACKOFF.delay_after(attempts);
            let delay = match error.status {
                _ if attempts == MAX_ATTEMPTS => return Err(error),
                Some(StatusCode::TOO_MANY_REQUESTS) => delay.max(MIN_RATE_LIMIT_DELAY),
                _ if error.kind == ErrorKind::Busy && request.retries_when_busy => delay,
                _ => return Err(error),
            };
            tokio::time::sleep(delay).await;
        }
    }

    /// Discards temporary credentials that may have caused the error, and returns whether it did.
    fn discard_rejected_credentials(&self, request: &Request, error: &BucketError) -> bool {
        let is_rejected = error.kind == ErrorKind::Unauthenticated;
        match &self.authenticator {
            Authenticator::Signature {
                signer,
                denies_expired_sessions,
            } => {
                // The response to a HEAD request has no body, and therefore no error code.
                let is_ambiguous = if request.method == Method::HEAD {
                    matches!(
                        error.status,
                        Some(StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN)
                    )
                } else {
                    *denies_expired_sessions && error.kind == ErrorKind::Denied
                };
                (is_rejected || is_ambiguous) && signer.discard()
            }
            Authenticator::Bearer(tokens) => {
                if is_rejected {
                    tokens.discard();
                }
                is_rejected
            }
        }
    }

    async fn authenticate(&self, request: &Request) -> Result<RequestBuilder, TargetError> {
        let mut builder = self
            .http
            .client()
            .request(request.method.clone(), &request.url);
        for (name, value) in &request.headers {
            builder = builder.header(*name, value);
        }
        if let Some(body) = &request.body {
            builder = builder.body(body.clone());
        }
        match &self.authenticator {
            Authenticator::Bearer(tokens) => Ok(builder.bearer_auth(tokens.token().await?.secret)),
            Authenticator::Signature { signer, .. } => {
                let (client, built) = builder.build_split();
                let mut built = built.map_err(|_| {
                    let message = format!(
                        "failed to build the request to {}: invalid URL or header",
                        request.operation
                    );
                    TargetError::new(FailureReason::Protocol, message)
                })?;
                signer.sign("s3", &mut built).await?;
                Ok(RequestBuilder::from_parts(client, built))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_dot_segments_are_not_addressable() {
        for object in ["uploads/12/../13/photo.png", "..", "uploads/12/./a"] {
            assert!(encode_path(object).is_err(), "{object}");
        }
        for object in ["uploads/12/a..b", "uploads/12/.hidden", "a//b"] {
            assert_eq!(encode_path(object).unwrap(), object);
        }
        assert_eq!(encode_path("%2e%2F/a b?").unwrap(), "%252e%252F/a%20b%3F");
    }
}
