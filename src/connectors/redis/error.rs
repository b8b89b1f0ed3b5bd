//! Maps Redis errors to `TargetError`, the classified error that connectors return to the worker.
//!
//! The server's error text is never forwarded, because it may quote a key.

use std::time::Duration;

use redis::{ErrorKind, RedisError, ServerErrorKind};

use domicile_buckets::tls::{URL_SECRET_REMEDY, tls_failure};
use domicile_shared::target_error::{FailureReason, TargetError};

/// Converts a Redis error to a failure with the message "failed to `operation`: ...".
pub fn classify_error(error: &RedisError, operation: &str) -> TargetError {
    use ServerErrorKind as Kind;
    if let Some(failure) = tls_failure(error, URL_SECRET_REMEDY) {
        return failure;
    }
    let (reason, cause) = match error.kind() {
        _ if error.is_timeout() => (
            FailureReason::Timeout,
            "timed out waiting for a response from Redis",
        ),
        ErrorKind::AuthenticationFailed => (
            FailureReason::Credentials,
            "Redis rejected the username or password in the URL",
        ),
        ErrorKind::Server(Kind::NoPerm) => (
            FailureReason::Refused,
            "the Redis ACL denied the command. The user needs access to the target's keys and the commands INFO, SCAN, UNLINK, EXISTS \
             and WAIT; access requests also need TYPE, GETRANGE, HSCAN, LRANGE, SSCAN, ZSCAN and XRANGE",
        ),
        ErrorKind::Server(Kind::ReadOnly) => (
            FailureReason::Refused,
            "the Redis server is a read-only replica; use the URL of its primary",
        ),
        ErrorKind::Server(
            Kind::Moved | Kind::Ask | Kind::CrossSlot | Kind::ClusterDown | Kind::TryAgain,
        ) => (
            FailureReason::Refused,
            "the Redis server runs in cluster mode, which is not supported",
        ),
        ErrorKind::Server(Kind::BusyLoading | Kind::MasterDown) => (
            FailureReason::Unreachable,
            "Redis is still loading its dataset or has lost the link to its primary",
        ),
        ErrorKind::Io => (FailureReason::Unreachable, "the connection to Redis failed"),
        ErrorKind::InvalidClientConfig => (
            FailureReason::Credentials,
            "the Redis client rejected the URL as invalid",
        ),
        ErrorKind::Server(_) | ErrorKind::Extension => match error.code() {
            Some("WRONGPASS" | "NOAUTH") => (
                FailureReason::Credentials,
                "Redis rejected the username or password in the URL",
            ),
            Some("BUSY") => (
                FailureReason::Locked,
                "Redis is busy running another client's script (BUSY)",
            ),
            Some("NOREPLICAS") => (
                FailureReason::Unreachable,
                "Redis is rejecting writes because too few replicas are available (NOREPLICAS)",
            ),
            Some("MISCONF") => (
                FailureReason::Unreachable,
                "Redis is rejecting writes because it cannot persist them to disk (MISCONF)",
            ),
            _ => (FailureReason::Refused, "Redis rejected a command"),
        },
        _ => (
            FailureReason::Protocol,
            "the response from Redis could not be parsed",
        ),
    };
    TargetError::new(reason, format!("failed to {operation}: {cause}"))
}

/// Returns the error for a connection attempt that timed out.
pub fn connect_timeout(timeout: Duration) -> TargetError {
    let seconds = timeout.as_secs_f32();
    TargetError::new(
        FailureReason::Unreachable,
        format!(
            "timed out after {seconds}s connecting to Redis; if the URL starts with rediss://, check that the server has TLS enabled \
             on this port"
        ),
    )
}
