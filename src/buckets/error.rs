//! Maps S3 error responses to a `TargetError`, the common error type for external systems, which
//! holds a failure category and a message with the remedy.
//!
//! The server's error text is never passed on, because it may contain an object key, which can be
//! personal data.

use reqwest::StatusCode;

use crate::region::validate_region_name;
use crate::xml::XmlElement;
use domicile_shared::target_error::{FailureReason, TargetError};

/// A failed S3 request.
#[derive(Clone, Debug)]
pub struct S3Error {
    /// The S3 error code. Empty if the error did not come from the object store.
    pub code: String,
    /// The classified failure.
    pub failure: TargetError,
}

impl From<TargetError> for S3Error {
    fn from(failure: TargetError) -> Self {
        let code = String::new();
        Self { code, failure }
    }
}

impl From<S3Error> for TargetError {
    fn from(error: S3Error) -> Self {
        error.failure
    }
}

impl S3Error {
    /// Returns whether the object store does not support the operation.
    pub fn is_not_implemented(&self) -> bool {
        self.code == "NotImplemented"
    }

    /// Returns whether the object, version or upload does not exist.
    pub fn is_not_found(&self) -> bool {
        is_not_found_code(&self.code)
    }
}

/// Returns whether an S3 error code means that the object, version or upload does not exist.
pub fn is_not_found_code(code: &str) -> bool {
    matches!(code, "NoSuchKey" | "NoSuchVersion" | "NoSuchUpload")
}

/// Returns whether an S3 error code means that the request should be retried later.
pub fn is_retryable_code(code: &str) -> bool {
    matches!(
        code,
        "SlowDown"
            | "InternalError"
            | "ServiceUnavailable"
            | "RequestTimeout"
            | "OperationAborted"
            | "Throttling"
    )
}

/// The details of a request that error messages mention.
#[derive(Clone, Copy)]
pub struct RequestContext<'a> {
    pub bucket: &'a str,
    /// The region that the request was signed for.
    pub region: &'a str,
    /// Description of the operation, with the permission that it requires.
    pub operation: &'a str,
}

/// Classifies an error response.
pub fn classify_error(
    status: StatusCode,
    response: &XmlElement,
    context: RequestContext<'_>,
) -> S3Error {
    let RequestContext {
        bucket,
        region,
        operation,
    } = context;
    let code = match response.child_text("Code") {
        "" if status == StatusCode::NOT_IMPLEMENTED => "NotImplemented",
        code => code,
    };
    let server_message = response.child_text("Message");
    let clock_skewed = server_message.starts_with("Request has expired")
        || server_message.starts_with("Request is not valid yet")
        || server_message.starts_with("Request is not yet valid");
    let (reason, detail) = match code {
        "RequestTimeTooSkewed" | "RequestExpired" => (FailureReason::Credentials, clock_skew_message()),
        "AccessDenied" if clock_skewed => (FailureReason::Credentials, clock_skew_message()),
        "InvalidAccessKeyId"
        | "SignatureDoesNotMatch"
        | "InvalidToken"
        | "ExpiredToken"
        | "InvalidSecurity"
        | "AccountProblem"
        | "NotSignedUp" => (
            FailureReason::Credentials,
            "the object store rejected the credentials; check the access key ID and the secret access key".to_owned(),
        ),
        "NoSuchBucket" => (FailureReason::Missing, format!("bucket {bucket} does not exist")),
        "AuthorizationHeaderMalformed"
        | "PermanentRedirect"
        | "TemporaryRedirect"
        | "IllegalLocationConstraintException" => {
            (FailureReason::Missing, wrong_region_message(bucket, region, response))
        }
        "AuthorizationQueryParametersError" if response.child("Region").is_some() => {
            (FailureReason::Missing, wrong_region_message(bucket, region, response))
        }
        "InvalidObjectState" => (
            FailureReason::Refused,
            "the data subject's objects are in an archive storage class and cannot be read until they are restored in the object store"
                .into(),
        ),
        "NotImplemented" | "MethodNotAllowed" => {
            (FailureReason::Refused, format!("the object store does not support the request to {operation}"))
        }
        code if is_retryable_code(code) => (FailureReason::Unreachable, busy_message()),
        _ if status.is_redirection() => (FailureReason::Missing, wrong_region_message(bucket, region, response)),
        _ if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
            (FailureReason::Unreachable, busy_message())
        }
        _ if status == StatusCode::FORBIDDEN => (
            FailureReason::Refused,
            format!(
                "the access key is not permitted to {operation}; grant this permission on bucket {bucket}"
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
    S3Error {
        code: code.to_owned(),
        failure: TargetError::new(reason, detail),
    }
}

fn clock_skew_message() -> String {
    "the clocks of the object store and of the Kubernetes node that connects to it differ by more than 15 minutes; correct the clock \
     that is wrong"
        .into()
}

fn busy_message() -> String {
    "the object store is busy or temporarily unavailable".into()
}

fn wrong_region_message(bucket: &str, region: &str, response: &XmlElement) -> String {
    let reported = match validate_region_name(response.child_text("Region")) {
        Some(region) => format!("the object store reports that it is in {region}"),
        None => "the object store reports a different region or endpoint".into(),
    };
    format!(
        "bucket {bucket} is not in region {region}: {reported}. Correct the signingRegion field. If the endpoint field is set, check it too"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn classify(status: u16, body: &str) -> (FailureReason, String) {
        let context = RequestContext {
            bucket: "photos",
            region: "us-east-1",
            operation: "list objects (s3:ListBucketVersions)",
        };
        let response = XmlElement::parse(body.as_bytes()).unwrap_or_default();
        let failure =
            classify_error(StatusCode::from_u16(status).unwrap(), &response, context).failure;
        (failure.reason, failure.detail)
    }

    #[test]
    fn maps_error_codes_to_reasons() {
        let error = |code: &str, extra: &str| format!("<Error><Code>{code}</Code>{extra}</Error>");
        for (status, code, extra, reason, expected_text) in [
            (
                403,
                "InvalidAccessKeyId",
                "",
                FailureReason::Credentials,
                "access key",
            ),
            (
                403,
                "SignatureDoesNotMatch",
                "",
                FailureReason::Credentials,
                "secret",
            ),
            (
                403,
                "AccessDenied",
                "",
                FailureReason::Refused,
                "s3:ListBucketVersions",
            ),
            (
                403,
                "AccessDenied",
                "<Message>Request has expired</Message>",
                FailureReason::Credentials,
                "clock",
            ),
            (
                403,
                "RequestTimeTooSkewed",
                "",
                FailureReason::Credentials,
                "clock",
            ),
            (404, "NoSuchBucket", "", FailureReason::Missing, "photos"),
            (
                400,
                "AuthorizationQueryParametersError",
                "<Region>eu-west-1</Region>",
                FailureReason::Missing,
                "in eu-west-1.",
            ),
            (
                301,
                "PermanentRedirect",
                "",
                FailureReason::Missing,
                "signingRegion",
            ),
            (503, "SlowDown", "", FailureReason::Unreachable, "busy"),
            (200, "InternalError", "", FailureReason::Unreachable, "busy"),
            (
                501,
                "NotImplemented",
                "",
                FailureReason::Refused,
                "does not support the request to list objects",
            ),
            (
                400,
                "KeyTooLongError",
                "<Key>secret</Key>",
                FailureReason::Refused,
                "400",
            ),
        ] {
            let (actual, detail) = classify(status, &error(code, extra));
            assert_eq!(actual, reason, "{code}: {detail}");
            assert!(detail.contains(expected_text), "{code}: {detail}");
            assert!(!detail.contains("secret<"), "{detail}");
        }
        // Errors from a proxy in front of the object store.
        assert_eq!(classify(502, "<html>").0, FailureReason::Unreachable);
        assert_eq!(classify(307, "").0, FailureReason::Missing);
        assert_eq!(classify(403, "").0, FailureReason::Refused);
        // An invalid region name is not included in the message.
        let invalid_region = error("PermanentRedirect", "<Region>a b@example.org</Region>");
        assert!(!classify(301, &invalid_region).1.contains("example"));
    }
}
