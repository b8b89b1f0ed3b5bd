//! Maps S3 error responses to failure reasons and messages.
//!
//! The server's error text is never passed on, because it may contain an object key.

use reqwest::StatusCode;

use crate::region::region_name;
use crate::xml::Element;
use domicile_ledger::failure::{TargetError, FailureReason};

/// A failed S3 request.
#[derive(Clone, Debug)]
pub struct Fault {
    /// The S3 error code. Empty if the error did not come from the object store.
    pub code: String,
    /// The classified failure.
    pub failure: TargetError,
}

impl From<TargetError> for Fault {
    fn from(failure: TargetError) -> Self {
        let code = String::new();
        Self { code, failure }
    }
}

impl From<Fault> for TargetError {
    fn from(fault: Fault) -> Self {
        fault.failure
    }
}

impl Fault {
    /// Returns whether the object store does not support the operation.
    pub fn is_unknown(&self) -> bool {
        self.code == "NotImplemented"
    }

    /// Returns whether the object, version or upload does not exist.
    pub fn is_gone(&self) -> bool {
        is_gone(&self.code)
    }
}

/// Returns whether an S3 error code means that the object, version or upload does not exist.
pub fn is_gone(code: &str) -> bool {
    matches!(code, "NoSuchKey" | "NoSuchVersion" | "NoSuchUpload")
}

/// Returns whether an S3 error code means that the request should be retried later.
pub fn is_busy(code: &str) -> bool {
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
pub struct Asked<'a> {
    pub bucket: &'a str,
    /// The region that the request was signed for.
    pub region: &'a str,
    /// Description of the operation, with the permission that it requires.
    pub doing: &'a str,
}

/// Classifies an error response.
pub fn fault(status: StatusCode, answer: &Element, asked: Asked<'_>) -> Fault {
    let Asked {
        bucket,
        region,
        doing,
    } = asked;
    let code = match answer.text_of("Code") {
        "" if status == StatusCode::NOT_IMPLEMENTED => "NotImplemented",
        code => code,
    };
    let message = answer.text_of("Message");
    let late = message.starts_with("Request has expired")
        || message.starts_with("Request is not valid yet")
        || message.starts_with("Request is not yet valid");
    let (reason, words) = match code {
        "RequestTimeTooSkewed" | "RequestExpired" => (FailureReason::Credentials, clock()),
        "AccessDenied" if late => (FailureReason::Credentials, clock()),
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
            (FailureReason::Missing, elsewhere(bucket, region, answer))
        }
        "AuthorizationQueryParametersError" if answer.child("Region").is_some() => {
            (FailureReason::Missing, elsewhere(bucket, region, answer))
        }
        "InvalidObjectState" => (
            FailureReason::Refused,
            "the data subject's objects are in an archive storage class and cannot be read until they are restored in the object store"
                .into(),
        ),
        "NotImplemented" | "MethodNotAllowed" => {
            (FailureReason::Refused, format!("the object store does not support the request to {doing}"))
        }
        code if is_busy(code) => (FailureReason::Unreachable, busy()),
        _ if status.is_redirection() => (FailureReason::Missing, elsewhere(bucket, region, answer)),
        _ if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
            (FailureReason::Unreachable, busy())
        }
        _ if status == StatusCode::FORBIDDEN => (
            FailureReason::Refused,
            format!(
                "the access key is not permitted to {doing}; grant this permission on bucket {bucket}"
            ),
        ),
        _ => (
            FailureReason::Refused,
            format!(
                "the object store rejected the request to {doing} (HTTP status {})",
                status.as_u16()
            ),
        ),
    };
    Fault {
        code: code.to_owned(),
        failure: TargetError::new(reason, words),
    }
}

fn clock() -> String {
    "the clocks of the object store and of the Kubernetes node that connects to it differ by more than 15 minutes; correct the clock \
     that is wrong"
        .into()
}

fn busy() -> String {
    "the object store is busy or temporarily unavailable".into()
}

fn elsewhere(bucket: &str, region: &str, answer: &Element) -> String {
    let said = match region_name(answer.text_of("Region")) {
        Some(region) => format!("the object store reports that it is in {region}"),
        None => "the object store reports a different region or endpoint".into(),
    };
    format!(
        "bucket {bucket} is not in region {region}: {said}. Correct the signingRegion field. If the endpoint field is set, check it too"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn understood(status: u16, body: &str) -> (FailureReason, String) {
        let asked = Asked {
            bucket: "photos",
            region: "us-east-1",
            doing: "list objects (s3:ListBucketVersions)",
        };
        let answer = Element::parse(body.as_bytes()).unwrap_or_default();
        let failure = fault(StatusCode::from_u16(status).unwrap(), &answer, asked).failure;
        (failure.reason, failure.detail)
    }

    #[test]
    fn errors_have_reasons() {
        let error = |code: &str, more: &str| format!("<Error><Code>{code}</Code>{more}</Error>");
        for (status, code, more, reason, words) in [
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
            let (found, detail) = understood(status, &error(code, more));
            assert_eq!(found, reason, "{code}: {detail}");
            assert!(detail.contains(words), "{code}: {detail}");
            assert!(!detail.contains("secret<"), "{detail}");
        }
        // Errors from a proxy in front of the object store.
        assert_eq!(understood(502, "<html>").0, FailureReason::Unreachable);
        assert_eq!(understood(307, "").0, FailureReason::Missing);
        assert_eq!(understood(403, "").0, FailureReason::Refused);
        // An invalid region name is not included in the message.
        let strange = error("PermanentRedirect", "<Region>a b@example.org</Region>");
        assert!(!understood(301, &strange).1.contains("example"));
    }
}
