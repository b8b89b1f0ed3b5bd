//! What people get who can't come in: what is wrong, and what to do.
//!
//! Owns the words. Never: offers a page to somebody who may see none.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use domicile_rights::gateway::auth::questions::Subject;
use sha2::{Digest as _, Sha256};
use tracing::warn;

use super::claims::GroupMismatch;
use super::provider::SignInError;
use crate::pages::notice::Notice;
use crate::visitor::Visitor;

/// What a ServiceAccount's user is called.
const ACCOUNT: &str = "system:serviceaccount:";

/// Knows where it is.
pub(super) struct Notices {
    namespace: String,
    workflow: String,
}

/// Where to go on, and what that does.
const AGAIN: (&str, &str) = ("/sign-in", "Sign in again");

impl Notices {
    pub(super) fn new(subject: &Subject) -> Self {
        Self {
            namespace: subject.namespace.clone(),
            workflow: subject.workflow.clone(),
        }
    }

    /// Nobody can sign in at this desk.
    pub(super) fn no_door(&self) -> Response {
        let (namespace, workflow) = (&self.namespace, &self.workflow);
        Notice::new("This desk is opened from a terminal")
            .says("Its workflow names no identity provider (spec.desk.signIn). Whoever may make tokens for a ServiceAccount opens it so:")
            .code(format!(
                "kubectl domicile desk {workflow} -n {namespace} --as-account NAME"
            ))
            .answer(StatusCode::UNAUTHORIZED)
    }

    pub(super) fn unknown_token(&self) -> Response {
        Notice::new("The token isn't known")
            .says("The API server doesn't know it, it has ended, or it isn't for the audience of this desk. Open the desk anew.")
            .answer(StatusCode::UNAUTHORIZED)
    }

    /// For a form or background request without a valid session. `navigation`: this page replaces the form in the browser.
    pub(super) fn session_expired(&self, navigation: bool) -> Response {
        let retry = if navigation {
            "reload this page: your browser sends the form again, with everything you entered"
        } else {
            "submit the form again"
        };
        Notice::new("Your session has expired")
            .says(format!(
                "Nothing was done. Sign in again in a new tab. Then return to this tab and {retry}."
            ))
            .link("/", "Sign in again in a new tab")
            .in_new_tab()
            .answer(StatusCode::UNAUTHORIZED)
    }

    /// Sends the browser to the identity provider. Chromium applies the CSP directive `form-action` to every redirect that follows a
    /// form, so a redirect would be blocked there. A refresh starts a new navigation.
    pub(super) fn continue_at_provider(&self, url: &str) -> Response {
        let page = Notice::new("Signing in").link(url, "Continue to your identity provider");
        (
            [(header::REFRESH, format!("0; url={url}"))],
            page.answer(StatusCode::OK),
        )
            .into_response()
    }

    pub(super) fn no_rights(
        &self,
        visitor: &Visitor,
        mismatch: Option<&GroupMismatch>,
    ) -> Response {
        let (namespace, workflow) = (&self.namespace, &self.workflow);
        let user = &visitor.user;
        let whom = match user.strip_prefix(ACCOUNT) {
            Some(account) => format!("--serviceaccount={account}"),
            None => format!("--user={}", quoted(user)),
        };
        let digest = Sha256::digest(user);
        let name: String = digest.iter().take(4).map(|b| format!("{b:02x}")).collect();
        let groups = match (visitor.groups.as_slice(), mismatch) {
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
            ([], None) => "None of your groups counts here.".to_owned(),
            (all, _) => format!("Your groups here: {}.", all.join(", ")),
        };
        Notice::new("You have no rights here yet")
            .says(format!(
                "You are {user}, and may not see the requests of {workflow}. {groups}"
            ))
            .says("Send this to whoever administers the namespace, and load the page again when it is done:")
            .code(format!(
                "kubectl -n {namespace} create rolebinding desk-{name} --clusterrole=domicile-desk {whom}"
            ))
            .link("/", "Load again")
            .answer(StatusCode::FORBIDDEN)
    }

    pub(super) fn server_away(&self) -> Response {
        let notice = Notice::new("Nobody can say now what you may do here")
            .says("The Kubernetes API server doesn't answer. Load the page again in a moment.");
        let mut response = notice.answer(StatusCode::SERVICE_UNAVAILABLE);
        let headers = response.headers_mut();
        headers.insert(header::RETRY_AFTER, HeaderValue::from_static("2"));
        response
    }

    /// To somebody who comes back with what belongs to no sign-in of theirs.
    pub(super) fn begun_elsewhere(&self) -> Response {
        Notice::new("This sign-in has ended")
            .says("It took more than ten minutes, or it began in another browser. If this comes again and again, your browser keeps no cookies.")
            .link(AGAIN.0, AGAIN.1)
            .answer(StatusCode::BAD_REQUEST)
    }

    pub(super) fn sign_in_failed(&self, error: &SignInError) -> Response {
        let status = match error {
            SignInError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            SignInError::Rejected(_) => StatusCode::FORBIDDEN,
        };
        Notice::new("You can't be signed in")
            .says(format!("Error: {error}."))
            .link(AGAIN.0, AGAIN.1)
            .answer(status)
    }

    pub(super) fn broken(&self, error: &anyhow::Error) -> Response {
        warn!("nobody can sign in: {error:#}");
        Notice::new("You can't be signed in")
            .says("The desk lacks a key; its log says which. Its administrator must act.")
            .answer(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// `elsewhere`: where people sign out at the provider.
    pub(super) fn signed_out(&self, elsewhere: Option<&str>) -> Response {
        let notice = Notice::new("You are signed out")
            .says("At your identity provider you still are signed in: from this browser, anybody can come back without a password.");
        let notice = match elsewhere {
            Some(place) => notice.link(place, "Sign out there, too"),
            None => notice,
        };
        notice.link(AGAIN.0, AGAIN.1).answer(StatusCode::OK)
    }
}

/// A word for a shell.
fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}
