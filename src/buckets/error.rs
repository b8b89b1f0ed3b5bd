//! The error of a bucket request, and the messages that all providers share.
//!
//! The server's error text is never passed on, because it may contain an object key, which can be
//! personal data.

use domicile_shared::target_error::{FailureReason, TargetError};
use reqwest::StatusCode;

/// The responses that callers distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The object, version, upload or setting does not exist.
    NotFound,
    /// The provider accepted the identity, and reported that it lacks a permission.
    Denied,
    /// The provider did not accept the credentials.
    Unauthenticated,
    /// The request should be repeated later.
    Busy,
    /// Another writer came before a conditional write.
    Conflict,
    /// The object store does not implement the operation.
    Unsupported,
    Other,
}

/// A failed request.
#[derive(Clone, Debug)]
pub struct BucketError {
    pub kind: ErrorKind,
    pub failure: TargetError,
    /// `None` if the error is not an error response.
    pub(crate) status: Option<StatusCode>,
}

impl From<TargetError> for BucketError {
    fn from(failure: TargetError) -> Self {
        Self {
            kind: ErrorKind::Other,
            failure,
            status: None,
        }
    }
}

impl From<BucketError> for TargetError {
    fn from(error: BucketError) -> Self {
        error.failure
    }
}

impl BucketError {
    pub(crate) fn new(kind: ErrorKind, reason: FailureReason, message: impl Into<String>) -> Self {
        Self {
            kind,
            ..TargetError::new(reason, message.into()).into()
        }
    }

    pub(crate) fn refused(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Other, FailureReason::Refused, message)
    }

    pub(crate) fn missing(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Other, FailureReason::Missing, message)
    }

    pub(crate) fn invalid_response(subject: &str) -> Self {
        let message = format!(
            "failed to parse the {subject} returned by the object store; check the endpoint URL"
        );
        Self::new(ErrorKind::Other, FailureReason::Protocol, message)
    }

    pub(crate) fn invalid_listing() -> Self {
        Self::invalid_response("object listing")
    }

    pub(crate) fn archived() -> Self {
        Self::refused(
            "the objects are in an archive storage class and cannot be read until they are restored in the object store",
        )
    }

    pub(crate) fn mark_maybe_applied(self) -> Self {
        Self {
            failure: self.failure.mark_maybe_applied(),
            ..self
        }
    }

    pub fn is_not_found(&self) -> bool {
        self.kind == ErrorKind::NotFound
    }

    /// Whether the connection closed before a response had arrived.
    pub(crate) fn is_connection_lost(&self) -> bool {
        self.status.is_none()
            && self.failure.reason == FailureReason::Unreachable
            && self.failure.maybe_applied
    }

    pub fn is_refused(&self) -> bool {
        self.failure.reason == FailureReason::Refused
    }
}

/// Converts "not found" to `None`.
pub fn if_found<T>(result: Result<T, BucketError>) -> Result<Option<T>, BucketError> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

/// The details of a request that error messages mention.
#[derive(Clone, Copy, Default)]
pub struct RequestContext<'a> {
    pub bucket: &'a str,
    /// The region that an S3 request was signed for.
    pub region: &'a str,
    pub identity: &'a str,
    /// Description of the operation, with the permission that it requires.
    pub operation: &'a str,
}

impl RequestContext<'_> {
    pub fn missing_bucket(self) -> BucketError {
        BucketError::missing(format!("bucket {} does not exist", self.bucket))
    }

    /// Builds the error for a response. `kind` comes from the provider's error code. If it is
    /// `Other`, the status decides, but never for `Denied` or `NotFound`: a proxy also returns 403
    /// and 404, and callers draw conclusions from these two kinds.
    pub fn error(self, kind: ErrorKind, status: StatusCode) -> BucketError {
        let Self {
            bucket,
            identity,
            operation,
            ..
        } = self;
        let kind = match (kind, status.as_u16()) {
            (ErrorKind::Other, 401) => ErrorKind::Unauthenticated,
            (ErrorKind::Other, 412) => ErrorKind::Conflict,
            (ErrorKind::Other, 408 | 429 | 500..) => ErrorKind::Busy,
            _ => kind,
        };
        let (reason, message) = match kind {
            ErrorKind::Unauthenticated => (
                FailureReason::Credentials,
                format!(
                    "the object store rejected the credentials of {identity}; check that its secret or token is correct and current"
                ),
            ),
            ErrorKind::Busy => (
                FailureReason::Unreachable,
                "the object store is busy or temporarily unavailable".to_owned(),
            ),
            ErrorKind::Unsupported => (
                FailureReason::Refused,
                format!("the object store does not support the request to {operation}"),
            ),
            _ if status == StatusCode::FORBIDDEN => (
                FailureReason::Refused,
                format!(
                    "{identity} is not permitted to {operation}; grant this permission for bucket {bucket}"
                ),
            ),
            _ => (
                FailureReason::Refused,
                format!(
                    "the object store rejected the request to {operation} (HTTP status {})",
                    status.as_u16()
                ),
            ),
        };
        BucketError::new(kind, reason, message)
    }
}
