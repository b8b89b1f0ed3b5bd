//! Limits concurrent requests, the memory used by request bodies, and each client's request rate.
//!
//! The limits keep a flood from exhausting the gateway's memory, and one client from using all of
//! its capacity. A request over a limit is rejected with 429 before it has any effect, so it can be
//! retried safely. The limiter never queues, because that would hide the overload from clients that
//! could use another replica.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, header};
use governor::clock::{Clock as _, DefaultClock};
use governor::{DefaultKeyedRateLimiter, Quota};
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::auth::Caller;
use super::problem::{Problem, ProblemKind};
use super::strict_json;

/// Maximum body size of every endpoint except bulk submission.
pub const SINGLE: usize = 256 << 10;
/// Maximum body size of a bulk submission.
pub const BULK: usize = 4 << 20;
pub const BODY: Duration = Duration::from_secs(10);
/// The number of body bytes that one semaphore permit represents.
const PIECE: usize = 1 << 10;

#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Maximum number of concurrent requests.
    pub in_flight: usize,
    /// Maximum total size of the request bodies held in memory.
    pub bytes: usize,
    /// Requests per second per client. Each item of a bulk submission counts as one request.
    pub rate: NonZeroU32,
    /// Maximum burst of requests per client.
    pub burst: NonZeroU32,
}

/// Enforces the concurrency, memory and rate limits.
pub struct Limits {
    in_flight: Arc<Semaphore>,
    pieces: Arc<Semaphore>,
    rates: DefaultKeyedRateLimiter<Arc<str>>,
    clock: DefaultClock,
}

impl std::fmt::Debug for Limits {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Limits(..)")
    }
}

fn busy() -> Problem {
    Problem::passing(
        ProblemKind::Overloaded,
        "the gateway is handling too many concurrent requests, and no changes were made. Retry with the same Idempotency-Key",
        Duration::from_secs(1),
    )
}

impl Limits {
    #[must_use]
    pub fn new(bounds: Bounds) -> Self {
        let quota = Quota::per_second(bounds.rate).allow_burst(bounds.burst);
        Self {
            in_flight: Arc::new(Semaphore::new(bounds.in_flight)),
            // The largest body must fit.
            pieces: Arc::new(Semaphore::new(bounds.bytes.max(BULK) / PIECE)),
            rates: DefaultKeyedRateLimiter::keyed(quota),
            clock: DefaultClock::default(),
        }
    }

    /// Reserves a concurrency slot until the permit is dropped. Returns 429 if none is free.
    pub fn enter(&self) -> Result<OwnedSemaphorePermit, Problem> {
        self.in_flight
            .clone()
            .try_acquire_owned()
            .map_err(|_| busy())
    }

    /// Charges `requests` to the caller's rate limit. Returns 429 if the rate is exceeded, and 422
    /// if `requests` exceeds the burst size.
    pub fn count(&self, caller: &Caller, requests: NonZeroU32) -> Result<(), Problem> {
        match self.rates.check_key_n(&caller.name, requests) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(until)) => Err(Problem::passing(
                ProblemKind::RateLimited,
                "the client exceeded its rate limit, and no changes were made. Retry after the Retry-After interval with the same \
                 Idempotency-Key",
                until.wait_time_from(self.clock.now()),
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
    pub fn tidy(&self) {
        self.rates.retain_recent();
    }

    /// Reads and parses a JSON body of at most `max_bytes`. Its memory stays reserved until the
    /// permit is dropped.
    ///
    /// # Errors
    /// Returns 400, 408, 413 or 415 for an unacceptable body, and 429 if the memory limit is
    /// reached.
    pub async fn json(
        &self,
        request: Request,
        most: usize,
    ) -> Result<(Value, OwnedSemaphorePermit), Problem> {
        let (parts, body) = request.into_parts();
        is_json(&parts.headers)?;
        let too_large = || {
            Problem::new(
                ProblemKind::TooLarge,
                format!(
                    "the request body exceeds this endpoint's limit of {} KiB",
                    most >> 10
                ),
            )
        };
        let room = match length(&parts.headers) {
            Some(length) if length > most as u64 => return Err(too_large()),
            Some(length) => usize::try_from(length).unwrap_or(most),
            // Without a `Content-Length`, reserve the maximum.
            None => most,
        };
        let pieces = u32::try_from(room.div_ceil(PIECE)).unwrap_or(u32::MAX);
        let held = self
            .pieces
            .clone()
            .try_acquire_many_owned(pieces)
            .map_err(|_| busy())?;
        let bytes = match timeout(BODY, axum::body::to_bytes(body, most)).await {
            Ok(Ok(bytes)) => bytes,
            Ok(Err(e)) if is_too_large(&e) => return Err(too_large()),
            Ok(Err(_)) => {
                return Err(Problem::new(
                    ProblemKind::MalformedRequest,
                    "failed to read the complete request body; no changes were made",
                ));
            }
            Err(_) => {
                return Err(Problem::new(
                    ProblemKind::TooSlow,
                    format!(
                        "timed out after {}s reading the request body; no changes were made",
                        BODY.as_secs()
                    ),
                ));
            }
        };
        Ok((strict_json::parse(&bytes)?, held))
    }

    /// Returns 413 if a request to an endpoint that takes no body declares a large one, so that the
    /// server is not made to read it.
    pub fn none(request: &Request<Body>) -> Result<(), Problem> {
        match length(request.headers()) {
            Some(length) if length > SINGLE as u64 => Err(Problem::new(
                ProblemKind::TooLarge,
                "the request body is too large; this endpoint does not require a body",
            )),
            _ => Ok(()),
        }
    }
}

fn length(headers: &HeaderMap) -> Option<u64> {
    headers
        .get(header::CONTENT_LENGTH)?
        .to_str()
        .ok()?
        .parse()
        .ok()
}

fn is_json(headers: &HeaderMap) -> Result<(), Problem> {
    let essence = headers
        .get(header::CONTENT_TYPE)
        .and_then(|v| v.to_str().ok())
        .and_then(|v| v.split(';').next())
        .map(|v| v.trim().to_ascii_lowercase());
    if essence.as_deref() == Some("application/json") {
        return Ok(());
    }
    Err(Problem::new(
        ProblemKind::UnsupportedMediaType,
        "the request body must be JSON, sent with the header `Content-Type: application/json`",
    ))
}

fn is_too_large(e: &axum::Error) -> bool {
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

    fn limits() -> Limits {
        Limits::new(Bounds {
            in_flight: 2,
            bytes: BULK,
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

    async fn kind(limits: &Limits, request: Request, most: usize) -> Option<ProblemKind> {
        limits.json(request, most).await.err().map(|p| p.kind)
    }

    #[tokio::test]
    async fn a_large_body_is_refused_whether_or_not_its_length_is_said() {
        let limits = limits();
        // The body must not be read, because it never ends.
        let endless =
            || Body::from_stream(futures::stream::pending::<Result<Vec<u8>, std::io::Error>>());
        assert_eq!(
            kind(&limits, post(endless(), Some(10 << 20)), SINGLE).await,
            Some(ProblemKind::TooLarge)
        );
        let large = vec![b' '; SINGLE + 1];
        assert_eq!(
            kind(&limits, post(large.into(), None), SINGLE).await,
            Some(ProblemKind::TooLarge)
        );
        assert_eq!(
            kind(&limits, post("{}".into(), Some(2)), SINGLE).await,
            None
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_never_ends_is_given_up() {
        let endless =
            Body::from_stream(futures::stream::pending::<Result<Vec<u8>, std::io::Error>>());
        assert_eq!(
            kind(&limits(), post(endless, Some(100)), SINGLE).await,
            Some(ProblemKind::TooSlow)
        );
    }

    #[tokio::test]
    async fn room_is_for_all_bodies_together() {
        let limits = limits();
        let (_, held) = limits.json(post("{}".into(), None), BULK).await.unwrap();
        assert_eq!(
            kind(&limits, post("{}".into(), Some(2)), SINGLE).await,
            Some(ProblemKind::Overloaded)
        );
        drop(held);
        assert_eq!(
            kind(&limits, post("{}".into(), Some(2)), SINGLE).await,
            None
        );
    }

    #[test]
    fn places_come_back() {
        let limits = limits();
        let (one, _two) = (limits.enter().unwrap(), limits.enter().unwrap());
        assert_eq!(limits.enter().unwrap_err().kind, ProblemKind::Overloaded);
        drop(one);
        assert!(limits.enter().is_ok());
    }

    #[test]
    fn one_client_does_not_take_anothers_share() {
        let limits = limits();
        let (a, b) = (Caller::service("a"), Caller::service("b"));
        let three = NonZeroU32::new(3).unwrap();
        assert!(limits.count(&a, three).is_ok());
        let problem = limits.count(&a, NonZeroU32::MIN).unwrap_err();
        assert_eq!(problem.kind, ProblemKind::RateLimited);
        assert!(problem.retry_after.is_some());
        assert!(limits.count(&b, three).is_ok());
        let never = limits.count(&b, NonZeroU32::new(4).unwrap()).unwrap_err();
        assert_eq!(never.kind, ProblemKind::Invalid);
    }
}
