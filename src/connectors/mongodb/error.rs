//! Maps MongoDB errors to `TargetError`, the classified error that connectors return to the worker.
//!
//! The text of the original error is never included, because it may quote a document or a query.

use mongodb::bson::Document;
use mongodb::error::{Error, ErrorKind};

use domicile_buckets::tls::{CA_FROM_REMEDY, tls_failure_from_message};
use domicile_shared::target_error::{FailureReason, TargetError};

/// Converts a driver error. `action` completes the phrase "failed to ...".
pub fn map_driver_error(error: &Error, action: &str) -> TargetError {
    let target_error = |reason, detail: &str| TargetError::new(reason, detail);
    match &*error.kind {
        ErrorKind::Command(command) => map_error_code(command.code, action),
        ErrorKind::Authentication { .. } => authentication_error(),
        ErrorKind::ServerSelection { message, .. } => {
            tls_failure_from_message(message, CA_FROM_REMEDY).unwrap_or_else(|| {
                target_error(
                    FailureReason::Unreachable,
                    "failed to connect to MongoDB: no primary is reachable",
                )
            })
        }
        ErrorKind::DnsResolve { .. } => target_error(
            FailureReason::Unreachable,
            "failed to connect to MongoDB: no primary is reachable",
        ),
        ErrorKind::Io(_) | ErrorKind::ConnectionPoolCleared { .. } => {
            target_error(FailureReason::Unreachable, "lost the connection to MongoDB")
                .mark_maybe_applied()
        }
        ErrorKind::InvalidTlsConfig { .. } => target_error(
            FailureReason::Credentials,
            "failed to configure TLS for MongoDB; check the CA certificate in caFrom",
        ),
        _ => target_error(
            FailureReason::Protocol,
            "unexpected response from the server; check that it is MongoDB 4.4 or later",
        )
        .mark_maybe_applied(),
    }
}

fn authentication_error() -> TargetError {
    let message = "MongoDB authentication failed: the username or password was rejected. If the user is defined in another database, add \
        authSource to the URL, for example ?authSource=admin";
    TargetError::new(FailureReason::Credentials, message)
}

/// Converts a server error code.
pub fn map_error_code(code: i32, action: &str) -> TargetError {
    let target_error = |reason, message: String| TargetError::new(reason, message);
    match code {
        13 => target_error(
            FailureReason::Refused,
            format!(
                "failed to {action}: the MongoDB user is not authorized; grant it the readWrite role on the database"
            ),
        ),
        18 => authentication_error(),
        50 | 64 | 202 | 262 => target_error(
            FailureReason::Timeout,
            format!("failed to {action}: the operation timed out on the MongoDB server"),
        )
        .mark_maybe_applied(),
        24 | 46 | 112 => target_error(
            FailureReason::Locked,
            format!(
                "failed to {action}: MongoDB reported a write conflict or lock contention with another operation"
            ),
        ),
        // The server is unreachable, stepping down, shutting down or no longer the primary.
        6 | 7 | 89 | 91 | 189 | 9001 | 10058 | 10107 | 11600 | 11602 | 13435 | 13436 => {
            target_error(
                FailureReason::Unreachable,
                "the MongoDB primary is unreachable, stepping down or shutting down".into(),
            )
            .mark_maybe_applied()
        }
        14031 => target_error(
            FailureReason::Unreachable,
            "the MongoDB server is out of disk space".into(),
        ),
        66 => target_error(
            FailureReason::Refused,
            format!("failed to {action}: MongoDB does not allow an immutable field to be cleared"),
        ),
        121 => target_error(
            FailureReason::Refused,
            format!(
                "failed to {action}: the collection's schema validation rejects documents without the erased fields"
            ),
        ),
        11000 => target_error(
            FailureReason::Refused,
            format!(
                "failed to {action}: a unique index treats documents without the cleared field as duplicates; make it a partial index"
            ),
        ),
        code => target_error(
            FailureReason::Refused,
            format!("failed to {action}: MongoDB returned error code {code}"),
        ),
    }
}

/// Fails if a write response contains a `writeConcernError`.
pub fn check_write_concern(response: &Document, action: &str) -> Result<(), TargetError> {
    let Ok(error) = response.get_document("writeConcernError") else {
        return Ok(());
    };
    let failure = match error.get_i32("code") {
        Ok(64) | Err(_) => TargetError::new(
            FailureReason::Timeout,
            format!(
                "failed to {action}: timed out waiting for a majority of the MongoDB replica set to acknowledge the write"
            ),
        ),
        Ok(code) => map_error_code(code, action),
    };
    Err(failure.mark_maybe_applied())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mongodb::bson::doc;

    #[test]
    fn write_concern_error_fails_as_maybe_applied() {
        assert_eq!(check_write_concern(&doc! {"ok": 1}, "x"), Ok(()));
        for (code, reason) in [
            (64, FailureReason::Timeout),
            (189, FailureReason::Unreachable),
        ] {
            let response = doc! {"ok": 1, "writeConcernError": {"code": code, "errmsg": "ada"}};
            let failure = check_write_concern(&response, "x").unwrap_err();
            assert!(
                failure.reason == reason && failure.maybe_applied,
                "{failure}"
            );
            assert!(!failure.detail.contains("ada"));
        }
    }
}
