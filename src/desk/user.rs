//! The authenticated user of the desk and their permissions, and the trait through which the pages
//! obtain that user from the sign-in code.

use std::fmt;

use axum::http::request::Parts;
use axum::response::Response;
use futures::future::BoxFuture;

/// An authenticated user.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    /// The user name in Kubernetes RBAC.
    pub name: String,
    /// The group names in Kubernetes RBAC.
    pub groups: Vec<String>,
    pub permissions: Permissions,
}

/// Omits the name and groups: user names are email addresses and must not be logged.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User")
            .field("permissions", &self.permissions)
            .finish_non_exhaustive()
    }
}

/// A user's RBAC verbs on `rightsworkflows/requests` for this workflow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    /// View lists and metrics.
    pub list: bool,
    /// View one request.
    pub get: bool,
    /// Submit requests.
    pub create: bool,
    /// Fulfill, extend and withdraw requests.
    pub update: bool,
    /// View a data subject's identifiers.
    pub identify: bool,
    /// Approve and deny requests.
    pub approve: bool,
    /// Place, view and release legal holds.
    pub hold: bool,
    /// Download exports.
    pub fetch: bool,
    /// View the audit log and the request register.
    pub audit: bool,
}

/// Identifies the user behind an HTTP request.
pub trait Authenticator: Send + Sync + 'static {
    /// Returns the user, or the response to send instead: a redirect to sign in, or the reason why
    /// access is denied.
    fn authenticate<'a>(&'a self, request: &'a Parts) -> BoxFuture<'a, Result<User, Response>>;

    /// Returns whether users can sign out with a POST to `/sign-out`.
    fn supports_sign_out(&self) -> bool {
        false
    }
}
