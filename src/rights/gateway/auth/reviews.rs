//! Authenticates and authorizes bearer tokens through the Kubernetes API server, with caching and
//! rate limiting.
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

use super::memory::{Access, Memory, Terms, recall};
use super::questions::{Questions, Subject};
use super::{Caller, StaffPermissions, Verb};
use crate::gateway::metrics::Metrics;
use crate::gateway::problem::{Problem, ProblemKind};
use domicile_api::GROUP;

/// Timeout for all API server calls that review one token and verb.
const CALL: Duration = Duration::from_secs(3);
/// Maximum number of concurrent reviews. Foreground reviews and background refreshes each have this
/// limit, so a flood of invalid tokens cannot starve the refreshes. Further reviews queue within
/// [`REVIEW_TIMEOUT`].
const AT_A_TIME: usize = 16;
/// Rate limit for foreground reviews per IP address. A well-behaved client needs one review per
/// token and verb, and another after it has been idle. Background refreshes do not count.
const PER_SECOND: NonZeroU32 = NonZeroU32::MIN.saturating_add(19);
const AT_ONCE: NonZeroU32 = NonZeroU32::MIN.saturating_add(99);

/// Authenticates and authorizes bearer tokens, and caches the decisions.
pub struct Tokens {
    server: Arc<Server>,
    memory: Memory,
    asked: DefaultKeyedRateLimiter<IpAddr>,
}

/// Runs reviews under the concurrency limits and the timeout.
struct Server {
    questions: Questions,
    room: Semaphore,
    renewals: Semaphore,
    metrics: Arc<Metrics>,
}

impl std::fmt::Debug for Tokens {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tokens")
            .field("subject", self.server.questions.subject())
            .field("memory", &self.memory)
            .finish_non_exhaustive()
    }
}

impl Tokens {
    #[must_use]
    pub fn new(client: Client, subject: Subject, metrics: Arc<Metrics>) -> Self {
        let quota = Quota::per_second(PER_SECOND).allow_burst(AT_ONCE);
        Self {
            server: Arc::new(Server {
                questions: Questions::new(client, subject),
                room: Semaphore::new(AT_A_TIME),
                renewals: Semaphore::new(AT_A_TIME),
                metrics,
            }),
            memory: Memory::new(Terms::default()),
            asked: DefaultKeyedRateLimiter::keyed(quota),
        }
    }

    /// Drops the rate limiter state of idle IP addresses. Call this periodically.
    pub fn tidy(&self) {
        self.asked.retain_recent();
    }

    /// Returns the token's user if that user is authorized for `verb`.
    ///
    /// # Errors
    /// Returns 401 for an invalid token, 403 if the user is not authorized, 429 if `client_ip` sent
    /// too many uncached tokens, and 503 if the API server is unavailable.
    pub async fn caller(&self, token: &str, verb: Verb, from: IpAddr) -> Result<Caller, Problem> {
        let slot = self.memory.slot(&[verb.name(), token]);
        let said = recall(slot, |waited_for| {
            let within = !waited_for || self.asked.check_key(&neighbourhood(from)).is_ok();
            let (server, token) = (self.server.clone(), token.to_owned());
            async move {
                if !within {
                    return Err(Problem::passing(
                        ProblemKind::RateLimited,
                        "too many new tokens were sent from this IP address: reuse the same token until it is due for renewal",
                        Duration::from_secs(1),
                    ));
                }
                let room = if waited_for {
                    &server.room
                } else {
                    &server.renewals
                };
                Ok(server.ask(&token, verb, room).await)
            }
        });
        let subject = self.server.questions.subject();
        match said.await? {
            Some(Access::May(caller)) => Ok(caller),
            Some(Access::MayNot(_)) => Err(Problem::new(
                ProblemKind::Forbidden,
                format!(
                    "permission denied: the token's user needs an RBAC role with verb {verb} on rightsworkflows/requests (API group \
                     {GROUP}) for workflow {} in namespace {}",
                    subject.workflow,
                    subject.namespace,
                    verb = verb.name(),
                ),
            )),
            Some(Access::Unknown) => Err(Problem::new(
                ProblemKind::Unauthenticated,
                format!(
                    "the Kubernetes API server rejected the token because it is invalid, has expired or was not issued for audience \
                     {}: request a new token for that audience",
                    subject.audiences.join(" or ")
                ),
            )),
            None => Err(Problem::passing(
                ProblemKind::AuthenticationUnavailable,
                "failed to verify the token with the Kubernetes API server, so the request was not processed. Retry later",
                Duration::from_secs(2),
            )),
        }
    }
}

impl Server {
    /// Reviews the token and records the result in the metrics. Returns `None` if the review fails
    /// or times out.
    async fn ask(&self, token: &str, verb: Verb, room: &Semaphore) -> Option<Access> {
        let said = tokio::time::timeout(CALL, self.review(token, verb, room)).await;
        match said.unwrap_or(Err("timed out after 3s")) {
            Ok(verdict) => {
                self.metrics.reviewed(match verdict {
                    Access::May(_) => "allowed",
                    Access::MayNot(_) => "denied",
                    Access::Unknown => "unknown",
                });
                Some(verdict)
            }
            Err(why) => {
                self.metrics.reviewed("failed");
                // `reason` is a static string, so it cannot contain the token.
                warn!(error = why, "failed to review a token with the API server");
                None
            }
        }
    }

    async fn review(
        &self,
        token: &str,
        verb: Verb,
        room: &Semaphore,
    ) -> Result<Access, &'static str> {
        let Ok(_permit) = room.acquire().await else {
            return Err("the gateway is shutting down");
        };
        let Some((name, user)) = self.questions.whose(token).await? else {
            return Ok(Access::Unknown);
        };
        let may = |verb: Verb| self.questions.may(user.clone(), verb.name());
        let mut caller = Caller::service(format!("user/{name}"));
        if !may(verb).await? {
            return Ok(Access::MayNot(caller));
        }
        // Cached together with the verb, so that an API server outage cannot make staff pass for a service integration.
        if matches!(verb, Verb::Create | Verb::Update) && may(Verb::Identify).await? {
            let (approve, fetch) = tokio::try_join!(may(Verb::Approve), may(Verb::Fetch))?;
            caller.staff = Some(StaffPermissions { approve, fetch });
        }
        Ok(Access::May(caller))
    }
}

/// Returns the rate limiting key for an address. IPv6 addresses are grouped by /64, because a
/// single host can own a whole /64.
fn neighbourhood(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & !u128::from(u64::MAX)).into(),
        v4 @ IpAddr::V4(_) => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_host_counts_once() {
        let of = |a: &str| neighbourhood(a.parse().unwrap());
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:1"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_ne!(of("192.0.2.1"), of("192.0.2.2"));
        assert_eq!(of("::ffff:192.0.2.1"), of("192.0.2.1"));
    }
}
