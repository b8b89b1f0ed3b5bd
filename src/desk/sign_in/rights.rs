//! Checks a user's RBAC permissions with the Kubernetes API server, and caches the results.
//!
//! Users are never identified by a header that a proxy could set. Tokens and names are never
//! logged.

use std::sync::Arc;
use std::time::Duration;

use domicile_rights::gateway::auth::memory::{AccessDecision, AccessCache, CacheTtls, get_or_review};
use domicile_rights::gateway::auth::questions::ReviewClient;
use futures::future::try_join_all;
use k8s_openapi::api::authentication::v1::UserInfo;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::warn;

use crate::visitor::{Permissions, Visitor};

/// A revoked permission expires within a minute. During an API server outage, users keep their
/// permissions for up to an hour.
const TERMS: CacheTtls = CacheTtls {
    allow: Duration::from_secs(60),
    refresh_after: Duration::from_secs(30),
    deny: Duration::from_secs(3),
    outage: Duration::from_secs(3600),
};
/// The timeout for all API server calls about one user.
const CALL: Duration = Duration::from_secs(3);
/// Applies separately to OIDC users and to bearer tokens, which any client can send.
const AT_A_TIME: usize = 8;

/// The identity whose permissions are checked.
#[derive(Clone)]
pub(super) enum Who {
    /// A Kubernetes bearer token that has not been verified yet.
    Bearer(String),
    /// A user whom the identity provider authenticated, with their RBAC user and group names.
    Person { user: String, groups: Vec<String> },
}

pub(super) struct Rights {
    questions: ReviewClient,
    memory: AccessCache<Visitor>,
    bearers: Arc<Semaphore>,
    people: Arc<Semaphore>,
}

impl Rights {
    pub(super) fn new(questions: ReviewClient) -> Self {
        Self {
            questions,
            memory: AccessCache::new(TERMS),
            bearers: Arc::new(Semaphore::new(AT_A_TIME)),
            people: Arc::new(Semaphore::new(AT_A_TIME)),
        }
    }

    /// Returns the principal's access, or `None` if the API server is unavailable and no cached
    /// result applies.
    pub(super) async fn of(&self, who: Who) -> Option<AccessDecision<Visitor>> {
        let (slot, room) = match &who {
            Who::Bearer(token) => (self.memory.entry(&["bearer", token]), &self.bearers),
            Who::Person { user, groups } => {
                let groups = groups.iter().map(String::as_str);
                let of: Vec<&str> = ["person", user].into_iter().chain(groups).collect();
                (self.memory.entry(&of), &self.people)
            }
        };
        let known = get_or_review(slot, |_| {
            let (questions, room) = (self.questions.clone(), room.clone());
            async move {
                let answer = async {
                    let _place = room.acquire().await.map_err(|_| "closing")?;
                    ask(&questions, who).await
                };
                let said = timeout(CALL, answer).await.unwrap_or(Err("timeout"));
                if let Err(why) = said {
                    warn!(
                        error = why,
                        "failed to check user permissions with the Kubernetes API server"
                    );
                }
                Ok::<_, std::convert::Infallible>(said.ok())
            }
        });
        let Ok(known) = known.await;
        known
    }
}

async fn ask(questions: &ReviewClient, who: Who) -> Result<AccessDecision<Visitor>, &'static str> {
    let (name, user) = match who {
        Who::Bearer(token) => match questions.review_token(&token).await? {
            Some(known) => known,
            None => return Ok(AccessDecision::Unauthenticated),
        },
        Who::Person { user, groups } => {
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
    let all = verbs.map(|verb| questions.is_allowed(user.clone(), verb));
    let all = try_join_all(all).await?;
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
    ) = <[bool; 9]>::try_from(all)
    else {
        return Err("an access review returned no result");
    };
    let visitor = Visitor {
        user: name,
        groups: user.groups.unwrap_or_default(),
        may: Permissions {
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
        AccessDecision::Allowed(visitor)
    } else {
        AccessDecision::Denied(visitor)
    })
}
