//! Authenticates and authorizes the bearer tokens that callers send to the gateway (the HTTPS API
//! for privacy requests). Each token is checked by a review (TokenReview and SubjectAccessReview
//! calls to the Kubernetes API server), and the decision is cached.
//!
//! An untrusted client cannot cause unbounded reviews: they are rate-limited per IP address, and
//! their total concurrency is limited. Allow decisions that are in use are refreshed in the
//! background, so active callers do not wait for the API server.

use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use governor::{DefaultKeyedRateLimiter, Quota};
use kube::Client;
use tokio::sync::Semaphore;
use tracing::warn;

use super::cache::{AccessCache, AccessDecision, CacheTtls, get_or_review};
use super::review_client::{ReviewClient, ReviewError, ReviewScope};
use super::{Caller, StaffPermissions, Verb};
use crate::metrics::Metrics;
use crate::problem::{Problem, ProblemKind};
use domicile_api::GROUP;
use domicile_api::names::rights as names;

/// Timeout for all API server calls that review one token and verb.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of concurrent reviews. Foreground reviews and background refreshes each have this
/// limit, so a flood of invalid tokens cannot starve the refreshes. Further reviews queue within
/// [`REVIEW_TIMEOUT`].
const MAX_CONCURRENT_REVIEWS: usize = 16;
/// Rate limit for foreground reviews per IP address. A well-behaved client needs one review per
/// token and verb, and another after it has been idle. Background refreshes do not count.
const REVIEWS_PER_SECOND: NonZeroU32 = NonZeroU32::MIN.saturating_add(19);
const REVIEW_BURST: NonZeroU32 = NonZeroU32::MIN.saturating_add(99);

/// Authenticates and authorizes bearer tokens, and caches the decisions.
pub struct TokenAuthenticator {
    reviewer: Arc<Reviewer>,
    cache: AccessCache,
    rate_limiter: DefaultKeyedRateLimiter<IpAddr>,
}

/// Runs reviews under the concurrency limits and the timeout.
struct Reviewer {
    client: ReviewClient,
    foreground_permits: Semaphore,
    refresh_permits: Semaphore,
    metrics: Arc<Metrics>,
}

impl std::fmt::Debug for TokenAuthenticator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenAuthenticator")
            .field("scope", self.reviewer.client.scope())
            .field("cache", &self.cache)
            .finish_non_exhaustive()
    }
}

impl TokenAuthenticator {
    #[must_use]
    pub fn new(client: Client, scope: ReviewScope, metrics: Arc<Metrics>) -> Self {
        let quota = Quota::per_second(REVIEWS_PER_SECOND).allow_burst(REVIEW_BURST);
        Self {
            reviewer: Arc::new(Reviewer {
                client: ReviewClient::new(client, scope),
                foreground_permits: Semaphore::new(MAX_CONCURRENT_REVIEWS),
                refresh_permits: Semaphore::new(MAX_CONCURRENT_REVIEWS),
                metrics,
            }),
            cache: AccessCache::new(CacheTtls::default()),
            rate_limiter: DefaultKeyedRateLimiter::keyed(quota),
        }
    }

    /// Drops the rate limiter state of idle IP addresses. Call this periodically.
    pub fn evict_idle(&self) {
        self.rate_limiter.retain_recent();
    }

    /// Returns the token's user if that user is authorized for `verb`.
    ///
    /// # Errors
    /// Returns 401 for an invalid token, 403 if the user is not authorized, 429 if `client_ip` sent
    /// too many uncached tokens, and 503 if the API server is unavailable.
    pub async fn authorize(
        &self,
        token: &str,
        verb: Verb,
        client_ip: IpAddr,
    ) -> Result<Caller, Problem> {
        let entry = self.cache.entry(&[verb.name(), token]);
        let decision = get_or_review(entry, |is_foreground| {
            let within_rate_limit = !is_foreground
                || self
                    .rate_limiter
                    .check_key(&rate_limit_key(client_ip))
                    .is_ok();
            let (reviewer, token) = (self.reviewer.clone(), token.to_owned());
            async move {
                if !within_rate_limit {
                    return Err(Problem::retryable(
                        ProblemKind::RateLimited,
                        "too many new tokens were sent from this IP address: reuse the same token until it is due for renewal",
                        Duration::from_secs(1),
                    ));
                }
                let permits = if is_foreground {
                    &reviewer.foreground_permits
                } else {
                    &reviewer.refresh_permits
                };
                Ok(reviewer.try_review(&token, verb, permits).await)
            }
        });
        let scope = self.reviewer.client.scope();
        match decision.await? {
            Some(AccessDecision::Allowed(caller)) => Ok(caller),
            Some(AccessDecision::Denied(_)) => Err(Problem::new(
                ProblemKind::Forbidden,
                format!(
                    "permission denied: the token's user needs the verb {verb} on rightsworkflows/requests (API group {GROUP}) for \
                     workflow {} in namespace {}: bind it to the ClusterRole {role} there",
                    scope.workflow,
                    scope.namespace,
                    verb = verb.name(),
                    role = verb.role(),
                ),
            )),
            Some(AccessDecision::Unauthenticated) => Err(Problem::new(
                ProblemKind::Unauthenticated,
                format!(
                    "the Kubernetes API server rejected the token because it is invalid, has expired or was issued for another \
                     audience: run `kubectl create token ACCOUNT --audience {audience}`, or set that audience in the pod's projected \
                     token volume",
                    audience = names::audience(&scope.namespace, &scope.workflow),
                ),
            )),
            None => Err(Problem::retryable(
                ProblemKind::AuthenticationUnavailable,
                "failed to verify the token with the Kubernetes API server, so the request was not processed. Retry later",
                Duration::from_secs(2),
            )),
        }
    }
}

impl Reviewer {
    /// Reviews the token and records the result in the metrics. Returns `None` if the review fails
    /// or times out.
    async fn try_review(
        &self,
        token: &str,
        verb: Verb,
        permits: &Semaphore,
    ) -> Option<AccessDecision> {
        let result = tokio::time::timeout(REVIEW_TIMEOUT, self.review(token, verb, permits)).await;
        match result.unwrap_or(Err(ReviewError("timed out after 3s"))) {
            Ok(decision) => {
                self.metrics.record_review(match decision {
                    AccessDecision::Allowed(_) => "allowed",
                    AccessDecision::Denied(_) => "denied",
                    AccessDecision::Unauthenticated => "unknown",
                });
                Some(decision)
            }
            Err(ReviewError(reason)) => {
                self.metrics.record_review("failed");
                warn!(
                    error = reason,
                    "failed to review a token with the API server"
                );
                None
            }
        }
    }

    /// Authenticates the token and checks `verb`. For `create`, also determines whether the user is
    /// staff.
    async fn review(
        &self,
        token: &str,
        verb: Verb,
        permits: &Semaphore,
    ) -> Result<AccessDecision, ReviewError> {
        let Ok(_permit) = permits.acquire().await else {
            return Err(ReviewError("the gateway is shutting down"));
        };
        let Some((name, user)) = self.client.review_token(token).await? else {
            return Ok(AccessDecision::Unauthenticated);
        };
        let is_allowed = |verb: Verb| self.client.is_allowed(user.clone(), verb.name());
        let mut caller = Caller::service(format!("user/{name}"));
        // The operator cannot grant a verb that it lacks, and this one gives no more than a visitor has.
        let scope = self.client.scope();
        let is_portal = verb == Verb::Portal
            && name
                == format!(
                    "system:serviceaccount:{}:{}",
                    scope.namespace,
                    names::portal(&scope.workflow)
                );
        if !is_portal && !is_allowed(verb).await? {
            return Ok(AccessDecision::Denied(caller));
        }
        // Cached together with the verb, so that an API server outage cannot make staff pass for a
        // service integration.
        if verb == Verb::Create && is_allowed(Verb::Identify).await? {
            let approve = is_allowed(Verb::Approve).await?;
            caller.staff = Some(StaffPermissions { approve });
        }
        Ok(AccessDecision::Allowed(caller))
    }
}

/// Returns the rate limiting key for an address. IPv6 addresses are grouped by /64, because a
/// single host can own a whole /64.
#[must_use]
pub fn rate_limit_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & !u128::from(u64::MAX)).into(),
        v4 @ IpAddr::V4(_) => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_ipv6_addresses_by_64_prefix() {
        let key = |a: &str| rate_limit_key(a.parse().unwrap());
        assert_eq!(key("2001:db8::1"), key("2001:db8::ffff:1"));
        assert_ne!(key("2001:db8::1"), key("2001:db8:0:1::1"));
        assert_ne!(key("192.0.2.1"), key("192.0.2.2"));
        assert_eq!(key("::ffff:192.0.2.1"), key("192.0.2.1"));
    }
}
