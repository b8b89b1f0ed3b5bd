//! The error of a failed OpenID Connect sign-in to the desk. It can quote the user's claims, so it
//! is shown only to that user.

use std::error::Error;
use std::fmt;

/// Why a user cannot be signed in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SignInError {
    /// The provider is temporarily unavailable.
    Unavailable(String),
    /// The user is not admitted, or the configuration is wrong.
    Rejected(String),
}

impl fmt::Display for SignInError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Unavailable(message) | Self::Rejected(message)) = self;
        f.write_str(message)
    }
}

impl Error for SignInError {}

impl SignInError {
    /// Maps the `error` parameter of an authorization response.
    pub(super) fn from_authorization_error(code: &str) -> Self {
        let message = format!("the identity provider returned {}", sanitize(code));
        match code {
            "temporarily_unavailable" | "server_error" => Self::Unavailable(message),
            "access_denied" => Self::Rejected(format!(
                "{message}: it does not permit you to use this application"
            )),
            "invalid_scope" => Self::Rejected(format!(
                "{message}: list the scopes that this client may request in spec.desk.signIn.scopes"
            )),
            _ => Self::Rejected(message),
        }
    }

    /// Reports that `action` failed, with the innermost cause of `error`.
    pub(super) fn failed_to(action: &str, error: &(dyn Error + 'static)) -> Self {
        let cause = std::iter::successors(Some(error), |&e| e.source())
            .last()
            .unwrap_or(error);
        Self::Rejected(format!(
            "failed to {action}: {}",
            sanitize(&cause.to_string())
        ))
    }
}

/// Reduces text from the provider to one short line.
pub(super) fn sanitize(text: &str) -> String {
    let printable = |c: &char| c.is_ascii_graphic() || *c == ' ';
    text.chars().filter(printable).take(300).collect()
}
