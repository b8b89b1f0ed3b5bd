//! Defines the error responses of the gateway (the HTTPS API for privacy requests), which are RFC
//! 9457 problem documents. A `Problem` is one response, and a `Fault` is one validation error in
//! it.
//!
//! Each problem has a stable `type` that clients may match on. Messages never echo a value or a
//! field name from the client, because a name may be a misplaced value (`{"identifiers":
//! {"alice@example.com": "email"}}`). Instead, they give the number of unknown names and list the
//! valid ones.

use std::time::Duration;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use utoipa::ToSchema;

/// Prefix of every problem's `type` URI. The URI is only an identifier and does not have to
/// resolve.
pub const TYPE_URI_PREFIX: &str = "https://domicile.dev/problems/";

pub const MEDIA_TYPE: &str = "application/problem+json";

macro_rules! problem_kinds {
    ($($(#[$doc:meta])* $name:ident => $status:literal, $slug:literal, $title:literal;)*) => {
        /// The type of a problem, which determines its URI, HTTP status and title.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum ProblemKind { $($(#[$doc])* $name,)* }

        impl ProblemKind {
            pub const ALL: &[ProblemKind] = &[$(ProblemKind::$name,)*];

            /// Returns the last segment of the `type` URI, which is also the metric label value.
            #[must_use]
            pub fn slug(self) -> &'static str {
                match self { $(ProblemKind::$name => $slug,)* }
            }

            /// Returns the HTTP status code.
            #[must_use]
            pub fn status(self) -> u16 {
                match self { $(ProblemKind::$name => $status,)* }
            }

            /// Returns the title, which is the same for every problem of this kind.
            #[must_use]
            pub fn title(self) -> &'static str {
                match self { $(ProblemKind::$name => $title,)* }
            }
        }
    };
}

problem_kinds! {
    MalformedJson => 400, "malformed-json", "The request body is not valid JSON";
    /// A header, a query parameter or the path is malformed.
    MalformedRequest => 400, "malformed-request", "A header or parameter is malformed";
    Unauthenticated => 401, "unauthenticated", "The caller is not authenticated";
    Forbidden => 403, "forbidden", "The caller is not authorized";
    UnknownRequest => 404, "unknown-request", "Privacy request not found";
    /// The name is not a valid target name.
    UnknownTarget => 404, "unknown-target", "Target not found";
    UnknownHold => 404, "unknown-hold", "Legal hold not found";
    UnknownPath => 404, "unknown-path", "Path not found";
    MethodNotAllowed => 405, "method-not-allowed", "Method not allowed";
    BodyTimeout => 408, "too-slow", "Timed out reading the request";
    KeyReused => 409, "idempotency-key-reused", "The idempotency key was already used for a different request";
    WrongState => 409, "wrong-state", "The privacy request's state does not allow this action";
    TargetInUse => 409, "target-in-use", "The target is still in the workflow";
    NoPortal => 409, "no-portal", "The workflow has no portal";
    SessionExpired => 410, "session-expired", "The code or the session has expired";
    ArchiveGone => 410, "archive-gone", "The export archive has been deleted";
    TooLarge => 413, "too-large", "The request body is too large";
    UnsupportedMediaType => 415, "unsupported-media-type", "The content type must be application/json";
    /// The body has validation errors of several kinds, or of no more specific kind.
    Invalid => 422, "invalid-request", "The request body is invalid";
    UnknownField => 422, "unknown-field", "Unknown field";
    MissingField => 422, "missing-field", "A required field is missing";
    WrongType => 422, "wrong-type", "A field has the wrong type";
    UnknownRegime => 422, "unknown-regime", "The regime is not configured in the workflow";
    UnknownIdentifier => 422, "unknown-identifier", "The identifier is not configured in the workflow";
    /// An identifier value is too long, is empty or contains control characters.
    InvalidIdentifier => 422, "invalid-identifier", "Invalid identifier value";
    MissingIdentifier => 422, "missing-identifier", "An identifier that a target requires is missing";
    UnknownChannel => 422, "unknown-channel", "Unknown channel";
    UnsupportedKind => 422, "unsupported-kind", "This kind of request is not supported";
    /// An applicable law does not allow the request to wait for approval.
    ApprovalForbidden => 422, "approval-forbidden", "Approval cannot be required for this request";
    WrongCode => 422, "wrong-code", "The code is wrong";
    InvalidTime => 422, "invalid-time", "Invalid timestamp";
    /// The applicable laws do not permit the extension.
    ExtensionNotAllowed => 422, "no-extension", "The deadline cannot be extended";
    /// A concurrency or memory limit of the gateway was reached.
    Overloaded => 429, "overloaded", "The gateway is overloaded";
    RateLimited => 429, "rate-limited", "Rate limit exceeded";
    MailboxLimit => 429, "mailbox-limit", "The mailbox has had too many codes";
    PortalLimit => 429, "portal-limit", "The portal has reached its hourly limit";
    Internal => 500, "internal", "Internal gateway error";
    LedgerUnavailable => 503, "ledger-unavailable", "The ledger is unavailable";
    LedgerFull => 503, "ledger-full", "The ledger is out of resources";
    WorkflowDeleted => 503, "workflow-deleted", "The workflow is not accepting new requests";
    ExportNotPermitted => 503, "export-not-permitted", "The residency policy does not permit exports in this region";
    /// The Kubernetes API server could not review the token.
    AuthenticationUnavailable => 503, "authentication-unavailable", "Authentication is temporarily unavailable";
}

/// One validation error in the request body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = Fault)]
pub struct Fault {
    /// A stable URI that identifies the error type.
    #[serde(rename = "type", serialize_with = "serialize_type_uri")]
    #[schema(value_type = String, example = "https://domicile.dev/problems/unknown-regime")]
    pub kind: ProblemKind,
    /// The location of the error in the body, as an RFC 6901 JSON pointer. An empty string refers to the whole body.
    #[schema(example = "/regimes/0")]
    pub pointer: String,
    /// A description of the error and how to fix it.
    pub detail: String,
}

fn serialize_type_uri<S: serde::Serializer>(
    kind: &ProblemKind,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{TYPE_URI_PREFIX}{}", kind.slug()))
}

impl Fault {
    pub fn new(kind: ProblemKind, pointer: impl Into<String>, detail: impl Into<String>) -> Self {
        Self {
            kind,
            pointer: pointer.into(),
            detail: detail.into(),
        }
    }
}

/// An error that a handler returns. It is sent as a problem document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub kind: ProblemKind,
    /// Describes the error and how to fix it.
    pub detail: String,
    /// The individual validation errors in the request body.
    pub faults: Vec<Fault>,
    /// The value of the `Retry-After` header.
    pub retry_after: Option<Duration>,
}

impl Problem {
    pub fn new(kind: ProblemKind, detail: impl Into<String>) -> Self {
        Self {
            kind,
            detail: detail.into(),
            faults: Vec::new(),
            retry_after: None,
        }
    }

    /// Creates a transient problem that the client should retry after `retry_after`.
    pub fn retryable(kind: ProblemKind, detail: impl Into<String>, retry_after: Duration) -> Self {
        Self {
            retry_after: Some(retry_after),
            ..Self::new(kind, detail)
        }
    }

    /// Creates a problem from validation errors. It has their kind if they all share one, and
    /// [`ProblemKind::Invalid`] otherwise.
    #[must_use]
    pub fn from_faults(faults: Vec<Fault>) -> Self {
        let kind = match faults.split_first() {
            Some((first, rest)) if rest.iter().all(|f| f.kind == first.kind) => first.kind,
            _ => ProblemKind::Invalid,
        };
        let detail = match faults.as_slice() {
            [single] => single.detail.clone(),
            several => format!(
                "the request body has {} validation errors; see the errors field",
                several.len()
            ),
        };
        Self {
            kind,
            detail,
            faults,
            retry_after: None,
        }
    }

    /// Converts the problem to its wire format.
    #[must_use]
    pub fn to_document(&self) -> ProblemDocument {
        ProblemDocument {
            kind: format!("{TYPE_URI_PREFIX}{}", self.kind.slug()),
            title: self.kind.title().to_owned(),
            status: self.kind.status(),
            detail: self.detail.clone(),
            errors: self.faults.clone(),
        }
    }
}

/// An error response in the problem details format of RFC 9457.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = Problem)]
pub struct ProblemDocument {
    /// A stable URI that identifies the problem type. Clients should match on this field.
    #[serde(rename = "type")]
    #[schema(example = "https://domicile.dev/problems/unknown-regime")]
    kind: String,
    /// A short summary of the problem type.
    title: String,
    /// The HTTP status code.
    #[schema(example = 422)]
    status: u16,
    /// A description of this occurrence of the problem and how to fix it.
    detail: String,
    /// The individual validation errors in the request body.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    errors: Vec<Fault>,
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status =
            StatusCode::from_u16(self.kind.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let body = serde_json::to_vec(&self.to_document()).unwrap_or_default();
        let mut response = (status, [(header::CONTENT_TYPE, MEDIA_TYPE)], body).into_response();
        let headers = response.headers_mut();
        if let Some(after) = self.retry_after {
            // Round up to whole seconds, so that a sub-second delay does not become an immediate
            // retry.
            let seconds = after.as_secs() + u64::from(after.subsec_nanos() > 0);
            headers.insert(header::RETRY_AFTER, seconds.max(1).into());
        }
        if self.kind == ProblemKind::Unauthenticated {
            headers.insert(
                header::WWW_AUTHENTICATE,
                HeaderValue::from_static("Bearer realm=\"domicile\""),
            );
        }
        // The middleware reads the kind for its logs and metrics.
        response.extensions_mut().insert(self.kind);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn types_are_distinct_and_documented() {
        let slugs: BTreeSet<_> = ProblemKind::ALL.iter().map(|k| k.slug()).collect();
        assert_eq!(slugs.len(), ProblemKind::ALL.len());
        let doc = include_str!("../../docs/reference/requests-api.md");
        for kind in ProblemKind::ALL {
            let row = format!("| {} | `{}` |", kind.status(), kind.slug());
            assert!(
                doc.contains(&row),
                "{row} is missing in docs/reference/requests-api.md"
            );
        }
    }

    #[test]
    fn problem_kind_is_the_common_kind_of_its_faults() {
        let fault = |kind| Fault::new(kind, "/x", "wrong");
        let kind_for = |kinds: &[ProblemKind]| {
            Problem::from_faults(kinds.iter().copied().map(fault).collect()).kind
        };
        assert_eq!(
            kind_for(&[ProblemKind::UnknownRegime]),
            ProblemKind::UnknownRegime
        );
        assert_eq!(
            kind_for(&[ProblemKind::WrongType, ProblemKind::WrongType]),
            ProblemKind::WrongType
        );
        assert_eq!(
            kind_for(&[ProblemKind::WrongType, ProblemKind::UnknownRegime]),
            ProblemKind::Invalid
        );
    }

    #[test]
    fn retry_after_rounds_up_and_is_never_zero() {
        let retry_after = |d| {
            let problem = Problem::retryable(ProblemKind::Overloaded, "busy", d);
            problem.into_response().headers()[header::RETRY_AFTER].clone()
        };
        assert_eq!(retry_after(Duration::ZERO), "1");
        assert_eq!(retry_after(Duration::from_millis(1500)), "2");
    }
}
