//! Maps MongoDB errors to target errors.
//!
//! The text of the original error is never included, because it may quote a document or a query.

use mongodb::bson::Document;
use mongodb::error::{Error, ErrorKind};

use domicile_buckets::tls::{CA_FROM_REMEDY, tls_failure_from_message};
use domicile_ledger::failure::{TargetError, FailureReason};

/// Converts a driver error. `action` completes the phrase "failed to ...".
pub fn failure(error: &Error, doing: &str) -> TargetError {
    let new = |reason, words: &str| TargetError::new(reason, words);
    match &*error.kind {
        ErrorKind::Command(command) => of_code(command.code, doing),
        ErrorKind::Authentication { .. } => refused_login(),
        ErrorKind::ServerSelection { message, .. } => tls_failure_from_message(message, CA_FROM_REMEDY)
            .unwrap_or_else(|| {
                new(
                    FailureReason::Unreachable,
                    "failed to connect to MongoDB: no primary is reachable",
                )
            }),
        ErrorKind::DnsResolve { .. } => new(
            FailureReason::Unreachable,
            "failed to connect to MongoDB: no primary is reachable",
        ),
        ErrorKind::Io(_) | ErrorKind::ConnectionPoolCleared { .. } => {
            new(FailureReason::Unreachable, "lost the connection to MongoDB").mark_maybe_applied()
        }
        ErrorKind::InvalidTlsConfig { .. } => new(
            FailureReason::Credentials,
            "failed to configure TLS for MongoDB; check the CA certificate in caFrom",
        ),
        _ => new(
            FailureReason::Protocol,
            "unexpected response from the server; check that it is MongoDB 4.4 or later",
        )
        .mark_maybe_applied(),
    }
}

fn refused_login() -> TargetError {
    let words = "MongoDB authentication failed: the username or password was rejected. If the user is defined in another database, add \
        authSource to the URL, for example ?authSource=admin";
    TargetError::new(FailureReason::Credentials, words)
}

/// Converts a server error code.
pub fn of_code(code: i32, doing: &str) -> TargetError {
    let new = |reason, words: String| TargetError::new(reason, words);
    match code {
        13 => new(
            FailureReason::Refused,
            format!(
                "failed to {doing}: the MongoDB user is not authorized; grant it the readWrite role on the database"
            ),
        ),
        18 => refused_login(),
        50 | 64 | 202 | 262 => new(
            FailureReason::Timeout,
            format!("failed to {doing}: the operation timed out on the MongoDB server"),
        )
        .mark_maybe_applied(),
        24 | 46 | 112 => new(
            FailureReason::Locked,
            format!(
                "failed to {doing}: MongoDB reported a write conflict or lock contention with another operation"
            ),
        ),
        // The server is unreachable, stepping down, shutting down or no longer the primary.
        6 | 7 | 89 | 91 | 189 | 9001 | 10058 | 10107 | 11600 | 11602 | 13435 | 13436 => new(
            FailureReason::Unreachable,
            "the MongoDB primary is unreachable, stepping down or shutting down".into(),
        )
        .mark_maybe_applied(),
        14031 => new(
            FailureReason::Unreachable,
            "the MongoDB server is out of disk space".into(),
        ),
        66 => new(
            FailureReason::Refused,
            format!("failed to {doing}: MongoDB does not allow an immutable field to be cleared"),
        ),
        121 => new(
            FailureReason::Refused,
            format!(
                "failed to {doing}: the collection's schema validation rejects documents without the erased fields"
            ),
        ),
        11000 => new(
            FailureReason::Refused,
            format!(
                "failed to {doing}: a unique index treats documents without the cleared field as duplicates; make it a partial index"
            ),
        ),
        code => new(
            FailureReason::Refused,
            format!("failed to {doing}: MongoDB returned error code {code}"),
        ),
    }
}

/// Fails if a write response contains a `writeConcernError`.
pub fn of_concern(answer: &Document, doing: &str) -> Result<(), TargetError> {
    let Ok(error) = answer.get_document("writeConcernError") else {
        return Ok(());
    };
    let failure = match error.get_i32("code") {
        Ok(64) | Err(_) => TargetError::new(
            FailureReason::Timeout,
            format!(
                "failed to {doing}: timed out waiting for a majority of the MongoDB replica set to acknowledge the write"
            ),
        ),
        Ok(code) => of_code(code, doing),
    };
    Err(failure.mark_maybe_applied())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mongodb::bson::doc;

    #[test]
    fn what_most_members_lack_isnt_done() {
        assert_eq!(of_concern(&doc! {"ok": 1}, "x"), Ok(()));
        for (code, reason) in [(64, FailureReason::Timeout), (189, FailureReason::Unreachable)] {
            let answer = doc! {"ok": 1, "writeConcernError": {"code": code, "errmsg": "ada"}};
            let failure = of_concern(&answer, "x").unwrap_err();
            assert!(
                failure.reason == reason && failure.maybe_applied,
                "{failure}"
            );
            assert!(!failure.detail.contains("ada"));
        }
    }
}
