//! Protects the gateway (the HTTPS API for privacy requests) from overload: limits concurrent HTTP
//! requests, the memory used by their bodies, and each client's request rate.
//!
//! The limits keep a flood from exhausting the gateway's memory, and one client from using all of
//! its capacity. A request over a limit is rejected with 429 before it has any effect, so it can be
//! retried safely. Queueing would hide the overload from clients that could use another replica, so
//! only bulk submissions queue, which leaves CPU and ledger connections for interactive calls.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, header};
use governor::clock::{Clock as _, DefaultClock};
use governor::{DefaultKeyedRateLimiter, Quota};
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

use super::auth::Caller;
use super::bulk_queue::{BulkPermit, BulkQueue};
use super::problem::{Problem, ProblemKind};
use super::strict_json;

/// Maximum body size of every endpoint except bulk submission and file upload.
pub const MAX_BODY_BYTES: usize = 256 << 10;
/// Maximum body size of a bulk submission or a file upload.
pub const MAX_BULK_BODY_BYTES: usize = 4 << 20;
pub const BODY_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of body bytes that one semaphore permit represents.
const BYTES_PER_PERMIT: usize = 1 << 10;
/// Body memory that bulk submissions leave free for other calls, because they hold theirs in the
/// queue.
const NON_BULK_RESERVE_BYTES: usize = 1 << 20;
/// A larger body is parsed on a blocking thread, so that it does not delay other requests.
const MAX_INLINE_PARSE_BYTES: usize = 32 << 10;

#[derive(Clone, Copy, Debug)]
pub struct LimiterConfig {
    /// Maximum number of concurrent requests.
    pub max_in_flight: usize,
    /// Maximum total size of the request bodies held in memory.
    pub max_total_body_bytes: usize,
    /// Requests per second per client. Each item of a bulk submission counts as one request.
    pub rate: NonZeroU32,
    /// Maximum burst of requests per client.
    pub burst: NonZeroU32,
}

/// Enforces the concurrency, memory and rate limits.
pub struct RequestLimiter {
    in_flight: Arc<Semaphore>,
    body_memory: Arc<Semaphore>,
    bulk_queue: BulkQueue,
    rate_limiter: DefaultKeyedRateLimiter<Arc<str>>,
    clock: DefaultClock,
}

impl std::fmt::Debug for RequestLimiter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RequestLimiter(..)")
    }
}

fn overloaded() -> Problem {
    Problem::retryable(
        ProblemKind::Overloaded,
        "the gateway is handling too many concurrent requests, and no changes were made. Retry with the same Idempotency-Key",
        Duration::from_secs(1),
    )
}

impl RequestLimiter {
    #[must_use]
    pub fn new(config: LimiterConfig) -> Self {
        let quota = Quota::per_second(config.rate).allow_burst(config.burst);
        Self {
            in_flight: Arc::new(Semaphore::new(config.max_in_flight)),
            // The largest body must fit.
            body_memory: Arc::new(Semaphore::new(
                config
                    .max_total_body_bytes
                    .max(MAX_BULK_BODY_BYTES + NON_BULK_RESERVE_BYTES)
                    / BYTES_PER_PERMIT,
            )),
            bulk_queue: BulkQueue::default(),
            rate_limiter: DefaultKeyedRateLimiter::keyed(quota),
            clock: DefaultClock::default(),
        }
    }

    /// Reserves a concurrency slot until the permit is dropped. Returns 429 if none is free.
    pub fn try_acquire(&self) -> Result<OwnedSemaphorePermit, Problem> {
        self.in_flight
            .clone()
            .try_acquire_owned()
            .map_err(|_| overloaded())
    }

    /// Waits, in order of arrival, until a bulk submission of `items` requests may be processed.
    /// Returns 429 at `deadline`.
    pub async fn acquire_bulk(
        &self,
        items: usize,
        deadline: Instant,
    ) -> Result<BulkPermit, Problem> {
        let permit = timeout_at(deadline, self.bulk_queue.acquire(items)).await;
        permit.ok().flatten().ok_or_else(overloaded)
    }

    /// Charges `requests` to the caller's rate limit. Returns 429 if the rate is exceeded, and 422
    /// if `requests` exceeds the burst size.
    pub fn check_rate(&self, caller: &Caller, requests: NonZeroU32) -> Result<(), Problem> {
        match self.rate_limiter.check_key_n(&caller.name, requests) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(not_until)) => Err(Problem::retryable(
                ProblemKind::RateLimited,
                "the client exceeded its rate limit, and no changes were made. Retry after the Retry-After interval with the same \
                 Idempotency-Key",
                not_until.wait_time_from(self.clock.now()),
            )),
            Err(capacity) => Err(Problem::new(
                ProblemKind::Invalid,
                format!(
                    "the bulk submission exceeds the burst limit of {} requests per client: split it into smaller submissions",
                    capacity.0
                ),
            )),
        }
    }

    /// Drops the rate limiter state of idle clients. Call this periodically.
    pub fn evict_idle(&self) {
        self.rate_limiter.retain_recent();
    }

    /// Reads and parses a JSON body of at most `max_bytes`. Its memory stays reserved until the
    /// permit is dropped.
    ///
    /// # Errors
    /// Returns 400, 408, 413 or 415 for an unacceptable body, and 429 if the memory limit is
    /// reached.
    pub async fn read_json(
        &self,
        request: Request,
        max_bytes: usize,
    ) -> Result<(Value, OwnedSemaphorePermit), Problem> {
        require_json_content_type(request.headers())?;
        let (bytes, permit) = self.read_body(request, max_bytes).await?;
        let is_small = bytes.len() <= MAX_INLINE_PARSE_BYTES;
        let parse = move || -> Result<_, Problem> { Ok((strict_json::parse(&bytes)?, permit)) };
        if is_small {
            return parse();
        }
        tokio::task::spawn_blocking(parse).await.map_err(|_| {
            Problem::new(ProblemKind::Internal, "failed to parse the request body because of an internal error; no changes were made")
        })?
    }

    /// Like [`Self::read_json`], for a body of any content type.
    pub async fn read_body(
        &self,
        request: Request,
        max_bytes: usize,
    ) -> Result<(Bytes, OwnedSemaphorePermit), Problem> {
        let (parts, body) = request.into_parts();
        let too_large = || {
            Problem::new(
                ProblemKind::TooLarge,
                format!(
                    "the request body exceeds this endpoint's limit of {} KiB",
                    max_bytes >> 10
                ),
            )
        };
        let reserved_bytes = match content_length(&parts.headers) {
            Some(length) if length > max_bytes as u64 => return Err(too_large()),
            Some(length) => usize::try_from(length).unwrap_or(max_bytes),
            // Without a `Content-Length`, reserve the maximum.
            None => max_bytes,
        };
        let permits = u32::try_from(reserved_bytes.div_ceil(BYTES_PER_PERMIT)).unwrap_or(u32::MAX);
        let free_bytes = self.body_memory.available_permits() * BYTES_PER_PERMIT;
        if max_bytes > MAX_BODY_BYTES && free_bytes < reserved_bytes + NON_BULK_RESERVE_BYTES {
            return Err(overloaded());
        }
        let permit = self
            .body_memory
            .clone()
            .try_acquire_many_owned(permits)
            .map_err(|_| overloaded())?;
        let bytes = match timeout(BODY_READ_TIMEOUT, axum::body::to_bytes(body, max_bytes)).await {
            Ok(Ok(bytes)) => bytes,
            Ok(Err(e)) if is_length_limit_error(&e) => return Err(too_large()),
            Ok(Err(_)) => {
                return Err(Problem::new(
                    ProblemKind::MalformedRequest,
                    "failed to read the complete request body; no changes were made",
                ));
            }
            Err(_) => {
                return Err(Problem::new(
                    ProblemKind::BodyTimeout,
                    format!(
                        "timed out after {}s reading the request body; no changes were made",
                        BODY_READ_TIMEOUT.as_secs()
                    ),
                ));
            }
        };
        Ok((bytes, permit))
    }

    /// Returns 413 if a request to an endpoint that takes no body declares a large one, so that the
    /// server is not made to read it.
    pub fn reject_large_body(request: &Request<Body>) -> Result<(), Problem> {
        match content_length(request.headers()) {
            Some(length) if length > MAX_BODY_BYTES as u64 => Err(Problem::new(
                ProblemKind::TooLarge,
                "the request body is too large; this endpoint does not require a body",
            )),
            _ => Ok(()),
        }
    }
}

fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers
        .get(header::CONTENT_LENGTH)?
        .to_str()
        .ok()?
        .parse()
        .ok()
}

fn require_json_content_type(headers: &HeaderMap) -> Result<(), Problem> {
    let media_type = headers
        .get(header::CONTENT_TYPE)
        .and_then(|v| v.to_str().ok())
        .and_then(|v| v.split(';').next())
        .map(|v| v.trim().to_ascii_lowercase());
    if media_type.as_deref() == Some("application/json") {
        return Ok(());
    }
    Err(Problem::new(
        ProblemKind::UnsupportedMediaType,
        "the request body must be JSON, sent with the header `Content-Type: application/json`",
    ))
}

fn is_length_limit_error(e: &axum::Error) -> bool {
    let mut source: Option<&dyn std::error::Error> = Some(e);
    while let Some(e) = source {
        if e.is::<http_body_util::LengthLimitError>() {
            return true;
        }
        source = e.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_limiter() -> RequestLimiter {
        RequestLimiter::new(LimiterConfig {
            max_in_flight: 2,
            max_total_body_bytes: MAX_BULK_BODY_BYTES,
            rate: NonZeroU32::MIN,
            burst: NonZeroU32::new(3).unwrap(),
        })
    }

    fn post(body: Body, length: Option<usize>) -> Request {
        let mut request =
            Request::post("/").header("content-type", "application/json; charset=utf-8");
        if let Some(n) = length {
            request = request.header("content-length", n);
        }
        request.body(body).unwrap()
    }

    async fn read_error_kind(
        limiter: &RequestLimiter,
        request: Request,
        max_bytes: usize,
    ) -> Option<ProblemKind> {
        limiter
            .read_json(request, max_bytes)
            .await
            .err()
            .map(|p| p.kind)
    }

    #[tokio::test]
    async fn rejects_large_body_with_or_without_content_length() {
        let limiter = test_limiter();
        // The body must not be read, because it never ends.
        let endless =
            || Body::from_stream(futures::stream::pending::<Result<Vec<u8>, std::io::Error>>());
        assert_eq!(
            read_error_kind(&limiter, post(endless(), Some(10 << 20)), MAX_BODY_BYTES).await,
            Some(ProblemKind::TooLarge)
        );
        let large = vec![b' '; MAX_BODY_BYTES + 1];
        assert_eq!(
            read_error_kind(&limiter, post(large.into(), None), MAX_BODY_BYTES).await,
            Some(ProblemKind::TooLarge)
        );
        assert_eq!(
            read_error_kind(&limiter, post("{}".into(), Some(2)), MAX_BODY_BYTES).await,
            None
        );
    }

    #[tokio::test(start_paused = true)]
    async fn times_out_on_stalled_body() {
        let endless =
            Body::from_stream(futures::stream::pending::<Result<Vec<u8>, std::io::Error>>());
        assert_eq!(
            read_error_kind(&test_limiter(), post(endless, Some(100)), MAX_BODY_BYTES).await,
            Some(ProblemKind::BodyTimeout)
        );
    }

    #[tokio::test]
    async fn bulk_bodies_share_memory_limit_and_leave_a_reserve() {
        let limiter = test_limiter();
        let (_, permit) = limiter
            .read_json(post("{}".into(), None), MAX_BULK_BODY_BYTES)
            .await
            .unwrap();
        let read = |max_bytes| read_error_kind(&limiter, post("{}".into(), Some(2)), max_bytes);
        assert_eq!(
            read(MAX_BULK_BODY_BYTES).await,
            Some(ProblemKind::Overloaded)
        );
        assert_eq!(read(MAX_BODY_BYTES).await, None);
        drop(permit);
        assert_eq!(read(MAX_BULK_BODY_BYTES).await, None);
    }

    #[test]
    fn dropping_permit_frees_concurrency_slot() {
        let limiter = test_limiter();
        let (first, _second) = (
            limiter.try_acquire().unwrap(),
            limiter.try_acquire().unwrap(),
        );
        assert_eq!(
            limiter.try_acquire().unwrap_err().kind,
            ProblemKind::Overloaded
        );
        drop(first);
        assert!(limiter.try_acquire().is_ok());
    }

    #[test]
    fn rate_limit_is_per_client() {
        let limiter = test_limiter();
        let (a, b) = (Caller::service("a"), Caller::service("b"));
        let three = NonZeroU32::new(3).unwrap();
        assert!(limiter.check_rate(&a, three).is_ok());
        let problem = limiter.check_rate(&a, NonZeroU32::MIN).unwrap_err();
        assert_eq!(problem.kind, ProblemKind::RateLimited);
        assert!(problem.retry_after.is_some());
        assert!(limiter.check_rate(&b, three).is_ok());
        let over_burst = limiter
            .check_rate(&b, NonZeroU32::new(4).unwrap())
            .unwrap_err();
        assert_eq!(over_burst.kind, ProblemKind::Invalid);
    }
}
