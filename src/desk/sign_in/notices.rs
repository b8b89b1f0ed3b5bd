//! The pages that the desk shows around sign-in and sign-out, mostly to users who are not signed in
//! or lack permission. Each error page explains the problem and its remedy.
//!
//! They show no data from privacy requests and no navigation.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use domicile_gateway::auth::review_client::ReviewScope;
use sha2::{Digest as _, Sha256};
use tracing::warn;

use super::claims::GroupMismatch;
use super::error::SignInError;
use crate::pages::notice::Notice;
use crate::user::User;

const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";

/// Builds the pages for the desk of one `RightsWorkflow`.
pub(super) struct SignInNotices {
    namespace: String,
    workflow: String,
}

/// The URL and label of the link.
const SIGN_IN_LINK: (&str, &str) = ("/sign-in", "Sign in again");

impl SignInNotices {
    pub(super) fn new(subject: &ReviewScope) -> Self {
        Self {
            namespace: subject.namespace.clone(),
            workflow: subject.workflow.clone(),
        }
    }

    pub(super) fn sso_not_configured(&self) -> Response {
        let (namespace, workflow) = (&self.namespace, &self.workflow);
        Notice::new("Single sign-on is not configured")
            .paragraph("This workflow has no identity provider (spec.desk.signIn). If you have permission to create tokens for a \
                ServiceAccount, open the desk from a terminal:")
            .code(format!(
                "kubectl domicile desk {workflow} -n {namespace} --as-account NAME"
            ))
            .respond(StatusCode::UNAUTHORIZED)
    }

    pub(super) fn invalid_token(&self) -> Response {
        Notice::new("Invalid token")
            .paragraph("The Kubernetes API server rejected the token. It is unknown, has expired, or was issued for another \
                audience. Open the desk again to get a new token.")
            .respond(StatusCode::UNAUTHORIZED)
    }

    /// Returns the 401 page for a form or background request without a valid session. `navigation`
    /// is true if the browser displays this page in place of the form.
    pub(super) fn session_expired(&self, navigation: bool) -> Response {
        let retry = if navigation {
            "reload this page: your browser sends the form again, with everything you entered"
        } else {
            "submit the form again"
        };
        Notice::new("Your session has expired")
            .paragraph(format!(
                "No changes were made. Sign in again in a new tab. Then return to this tab and {retry}."
            ))
            .link("/", "Sign in again in a new tab")
            .in_new_tab()
            .respond(StatusCode::UNAUTHORIZED)
    }

    /// Sends the browser to the identity provider. Chromium applies the CSP directive `form-action`
    /// to every redirect that follows a form, so it would block an HTTP redirect. This page uses a
    /// refresh instead, which starts a new navigation.
    pub(super) fn continue_at_provider(&self, url: &str) -> Response {
        let page = Notice::new("Signing in").link(url, "Continue to your identity provider");
        (
            [(header::REFRESH, format!("0; url={url}"))],
            page.respond(StatusCode::OK),
        )
            .into_response()
    }

    /// Returns the 403 page for a signed-in user without access, with the `kubectl` command that
    /// grants it. `mismatch` explains why the user has none of the configured groups.
    pub(super) fn access_denied(&self, user: &User, mismatch: Option<&GroupMismatch>) -> Response {
        let (namespace, workflow) = (&self.namespace, &self.workflow);
        let user_name = &user.name;
        let subject_flag = match user_name.strip_prefix(SERVICE_ACCOUNT_PREFIX) {
            Some(account) => format!("--serviceaccount={account}"),
            None => format!("--user={}", shell_quote(user_name)),
        };
        let digest = Sha256::digest(user_name);
        let suffix = hex::encode(&digest[..4]);
        let groups = match (user.groups.as_slice(), mismatch) {
            ([], Some(GroupMismatch::Overage)) => "You are in too many groups for the identity provider to list them. An administrator \
                can limit the claim to the groups assigned to this application, or use app roles (spec.desk.signIn.groupsClaim: roles)."
                .to_owned(),
            ([], Some(GroupMismatch::NoClaim)) => "The identity provider sent no groups. An administrator should check \
                spec.desk.signIn.groupsClaim and spec.desk.signIn.scopes."
                .to_owned(),
            ([], Some(GroupMismatch::Unlisted(sample))) => format!(
                "None of your groups is listed in spec.desk.signIn.groups. The groups that the identity provider sent include: {}.",
                sample.join(", ")
            ),
            ([], None) => "You are not in any group that this desk recognizes.".to_owned(),
            (names, _) => format!("Your groups: {}.", names.join(", ")),
        };
        Notice::new("Access denied")
            .paragraph(format!(
                "You are signed in as {user_name} and do not have permission to view the requests of workflow {workflow}. {groups}"
            ))
            .paragraph("Ask the namespace administrator to run this command, then reload the page:")
            .code(format!(
                "kubectl -n {namespace} create rolebinding desk-{suffix} --clusterrole=domicile-desk {subject_flag}"
            ))
            .link("/", "Reload")
            .respond(StatusCode::FORBIDDEN)
    }

    pub(super) fn api_server_unavailable(&self) -> Response {
        let notice = Notice::new("Permissions cannot be checked")
            .paragraph("The Kubernetes API server is not responding. Reload the page in a moment.");
        let mut response = notice.respond(StatusCode::SERVICE_UNAVAILABLE);
        let headers = response.headers_mut();
        headers.insert(header::RETRY_AFTER, HeaderValue::from_static("2"));
        response
    }

    /// For a callback that matches no pending sign-in of this browser.
    pub(super) fn sign_in_expired(&self) -> Response {
        Notice::new("Sign-in expired")
            .paragraph("The sign-in took more than 10 minutes or was started in another browser. If this keeps happening, check that \
                your browser accepts cookies.")
            .link(SIGN_IN_LINK.0, SIGN_IN_LINK.1)
            .respond(StatusCode::BAD_REQUEST)
    }

    pub(super) fn sign_in_failed(&self, error: &SignInError) -> Response {
        let status = match error {
            SignInError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            SignInError::Rejected(_) => StatusCode::FORBIDDEN,
        };
        Notice::new("Sign-in failed")
            .paragraph(format!("Error: {error}."))
            .link(SIGN_IN_LINK.0, SIGN_IN_LINK.1)
            .respond(status)
    }

    pub(super) fn cookie_key_unavailable(&self, error: &anyhow::Error) -> Response {
        warn!(
            error = format!("{error:#}"),
            "failed to start or complete a sign-in"
        );
        Notice::new("Sign-in failed")
            .paragraph("The desk cannot load a key that it needs for sign-in. Ask the workflow administrator to check the desk's logs.")
            .respond(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// `logout_url` ends the session at the identity provider.
    pub(super) fn signed_out(&self, logout_url: Option<&str>) -> Response {
        let notice = Notice::new("You are signed out")
            .paragraph("You are still signed in at your identity provider, so anyone who uses this browser can sign in again without \
                a password.");
        let notice = match logout_url {
            Some(url) => notice.link(url, "Sign out of your identity provider"),
            None => notice,
        };
        notice
            .link(SIGN_IN_LINK.0, SIGN_IN_LINK.1)
            .respond(StatusCode::OK)
    }
}

fn shell_quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
