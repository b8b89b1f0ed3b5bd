//! Sends TokenReview and SubjectAccessReview requests to the Kubernetes API server, to find out who
//! owns a bearer token and whether that user may act on the privacy requests of one workflow (a
//! `RightsWorkflow` resource). Access is checked on the subresource `rightsworkflows/requests`.
//!
//! Results are not cached here.

use std::collections::BTreeMap;

use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec, UserInfo};
use k8s_openapi::api::authorization::v1::{
    ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec,
};
use kube::Client;
use kube::api::{Api, PostParams};

use domicile_api::GROUP;
use domicile_api::names::rights as names;

/// The cause of a failed review. It is a static string, so that it cannot leak a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ReviewError(pub &'static str);

/// Returns the workflow's own token audience, followed by the `additional` ones. Fails for an audience
/// that other services accept too.
pub fn accepted_audiences(
    additional: &[String],
    namespace: &str,
    workflow: &str,
) -> anyhow::Result<Vec<String>> {
    let own = names::audience(namespace, workflow);
    let is_shared = |audience: &String| audience.is_empty() || audience == names::SHARED_AUDIENCE;
    anyhow::ensure!(
        !additional.iter().any(is_shared),
        "--audience must not be empty or {}, because other services could use their callers' tokens here: remove the flag, and \
         issue tokens for {own}",
        names::SHARED_AUDIENCE
    );
    let others = additional.iter().filter(|audience| **audience != own);
    Ok(std::iter::once(&own).chain(others).cloned().collect())
}

/// The workflow for which access is reviewed, and the token audiences that it accepts.
#[derive(Clone, Debug)]
pub struct ReviewScope {
    pub namespace: String,
    pub workflow: String,
    /// A token must be issued for at least one of these audiences.
    pub audiences: Vec<String>,
}

/// A client for the token and access reviews of one workflow.
#[derive(Clone)]
pub struct ReviewClient {
    client: Client,
    scope: ReviewScope,
}

impl ReviewClient {
    #[must_use]
    pub fn new(client: Client, scope: ReviewScope) -> Self {
        Self { client, scope }
    }

    #[must_use]
    pub fn scope(&self) -> &ReviewScope {
        &self.scope
    }

    /// Returns the name and details of the token's user, or `None` if the token is not valid for an
    /// accepted audience. Fails if the API server call fails.
    pub async fn review_token(
        &self,
        token: &str,
    ) -> Result<Option<(String, UserInfo)>, ReviewError> {
        let review = TokenReview {
            spec: TokenReviewSpec {
                token: token.to_owned(),
                audiences: Some(self.scope.audiences.clone()),
            },
            ..TokenReview::default()
        };
        let api: Api<TokenReview> = Api::all(self.client.clone());
        let status = api
            .create(&PostParams::default(), &review)
            .await
            .map_err(|e| redact_error(&e))?
            .status
            .unwrap_or_default();
        if status.authenticated != Some(true) {
            return Ok(None);
        }
        // An authenticator without audience support leaves the list empty. The token is then valid
        // only for the API server's own audience.
        let audience_matches = status
            .audiences
            .unwrap_or_default()
            .iter()
            .any(|a| self.scope.audiences.contains(a));
        let user = status.user.filter(|_| audience_matches);
        Ok(user.and_then(|user| {
            let name = user.username.clone().filter(|name| !name.is_empty())?;
            Some((name, user))
        }))
    }

    /// Returns whether `user` may perform `verb` on the workflow's requests. Fails if the API
    /// server call fails.
    pub async fn is_allowed(&self, user: UserInfo, verb: &str) -> Result<bool, ReviewError> {
        let review = SubjectAccessReview {
            spec: SubjectAccessReviewSpec {
                user: user.username,
                uid: user.uid,
                groups: user.groups,
                extra: user
                    .extra
                    .map(|e| e.into_iter().collect::<BTreeMap<_, _>>()),
                resource_attributes: Some(ResourceAttributes {
                    namespace: Some(self.scope.namespace.clone()),
                    verb: Some(verb.to_owned()),
                    group: Some(GROUP.to_owned()),
                    version: Some("*".to_owned()),
                    resource: Some("rightsworkflows".to_owned()),
                    subresource: Some("requests".to_owned()),
                    name: Some(self.scope.workflow.clone()),
                    ..ResourceAttributes::default()
                }),
                ..SubjectAccessReviewSpec::default()
            },
            ..SubjectAccessReview::default()
        };
        let api: Api<SubjectAccessReview> = Api::all(self.client.clone());
        let response = api
            .create(&PostParams::default(), &review)
            .await
            .map_err(|e| redact_error(&e))?;
        let status = response.status.unwrap_or_default();
        Ok(status.allowed && status.denied != Some(true))
    }
}

/// Returns a static description of the error. The original message may quote the request, which
/// contains the token.
fn redact_error(e: &kube::Error) -> ReviewError {
    ReviewError(match e {
        kube::Error::Api(s) if s.is_forbidden() => {
            "forbidden: this pod's service account needs the ClusterRole domicile-rights-gateway, which the operator binds"
        }
        kube::Error::Api(_) => "the API server returned an error",
        _ => "the API server is unreachable",
    })
}
