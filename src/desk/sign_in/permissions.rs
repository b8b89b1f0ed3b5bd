//! Asks the Kubernetes API server which RBAC verbs a user of the desk has on the privacy requests
//! of its `RightsWorkflow`, and caches the results.
//!
//! Users are never identified by a header that a proxy could set. Tokens and names are never
//! logged.

use std::sync::Arc;
use std::time::Duration;

use domicile_gateway::auth::cache::{AccessCache, AccessDecision, CacheTtls, get_or_review};
use domicile_gateway::auth::review_client::{ReviewClient, ReviewError};
use futures::future::try_join_all;
use k8s_openapi::api::authentication::v1::UserInfo;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::warn;

use crate::user::{Permissions, User};

/// A revoked permission expires within a minute. During an API server outage, users keep their
/// permissions for up to an hour.
const CACHE_TTLS: CacheTtls = CacheTtls {
    allow: Duration::from_secs(60),
    refresh_after: Duration::from_secs(30),
    deny: Duration::from_secs(3),
    outage: Duration::from_secs(3600),
};
/// The timeout for all API server calls about one user.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(3);
/// Applies separately to OIDC users and to bearer tokens, which any client can send.
const MAX_CONCURRENT_REVIEWS: usize = 8;

/// The identity whose permissions are checked.
#[derive(Clone)]
pub(super) enum Principal {
    /// A Kubernetes bearer token that has not been verified yet.
    Bearer(String),
    /// A user whom the identity provider authenticated, with their RBAC user and group names.
    OidcUser { user: String, groups: Vec<String> },
}

/// Checks permissions through a cache, and limits the concurrent checks at the API server.
pub(super) struct PermissionChecker {
    reviewer: ReviewClient,
    cache: AccessCache<User>,
    bearer_permits: Arc<Semaphore>,
    oidc_permits: Arc<Semaphore>,
}

impl PermissionChecker {
    pub(super) fn new(reviewer: ReviewClient) -> Self {
        Self {
            reviewer,
            cache: AccessCache::new(CACHE_TTLS),
            bearer_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_REVIEWS)),
            oidc_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_REVIEWS)),
        }
    }

    /// Returns the principal's access, or `None` if the API server is unavailable and no cached
    /// result applies.
    pub(super) async fn check(&self, principal: Principal) -> Option<AccessDecision<User>> {
        let (slot, permits) = match &principal {
            Principal::Bearer(token) => {
                (self.cache.entry(&["bearer", token]), &self.bearer_permits)
            }
            Principal::OidcUser { user, groups } => {
                let groups = groups.iter().map(String::as_str);
                let cache_key: Vec<&str> = ["person", user].into_iter().chain(groups).collect();
                (self.cache.entry(&cache_key), &self.oidc_permits)
            }
        };
        let access = get_or_review(slot, |_| {
            let (reviewer, permits) = (self.reviewer.clone(), permits.clone());
            async move {
                let review = async {
                    let _permit = permits
                        .acquire()
                        .await
                        .map_err(|_| ReviewError("closing"))?;
                    review_access(&reviewer, principal).await
                };
                let result = timeout(REVIEW_TIMEOUT, review)
                    .await
                    .unwrap_or(Err(ReviewError("timeout")));
                if let Err(ReviewError(error)) = result {
                    warn!(
                        error = error,
                        "failed to check user permissions with the Kubernetes API server"
                    );
                }
                Ok::<_, std::convert::Infallible>(result.ok())
            }
        });
        let Ok(access) = access.await;
        access
    }
}

/// Authenticates a bearer token with a TokenReview, and checks each verb with a
/// SubjectAccessReview. A user is admitted to the desk only with the verb `list`.
async fn review_access(
    reviewer: &ReviewClient,
    principal: Principal,
) -> Result<AccessDecision<User>, ReviewError> {
    let (name, user_info) = match principal {
        Principal::Bearer(token) => match reviewer.review_token(&token).await? {
            Some(identity) => identity,
            None => return Ok(AccessDecision::Unauthenticated),
        },
        Principal::OidcUser { user, groups } => {
            let info = UserInfo {
                username: Some(user.clone()),
                // Do not add `system:authenticated`, which is for users whom the API server itself
                // authenticated.
                groups: Some(groups),
                ..UserInfo::default()
            };
            (user, info)
        }
    };
    let verbs = [
        "list", "get", "create", "update", "identify", "approve", "hold", "fetch", "audit",
    ];
    let decisions = verbs.map(|verb| reviewer.is_allowed(user_info.clone(), verb));
    let decisions = try_join_all(decisions).await?;
    let Ok(
        [
            list,
            get,
            create,
            update,
            identify,
            approve,
            hold,
            fetch,
            audit,
        ],
    ) = <[bool; 9]>::try_from(decisions)
    else {
        return Err(ReviewError("an access review returned no result"));
    };
    let user = User {
        name,
        groups: user_info.groups.unwrap_or_default(),
        permissions: Permissions {
            list,
            get,
            create,
            update,
            identify,
            approve,
            hold,
            fetch,
            audit,
        },
    };
    Ok(if list {
        AccessDecision::Allowed(user)
    } else {
        AccessDecision::Denied(user)
    })
}
