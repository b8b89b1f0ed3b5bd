//! Maps MySQL errors to `ConnectorError`, which tells the caller whether the failure affects the
//! whole batch of data subjects, and whether the connection can be reused.
//!
//! The server's message is never included, because it may quote values. Only the error number and
//! the names of tables and foreign keys are used.

use std::time::Duration;

use mysql_async::{DriverError, Error, ServerError};

use crate::bisection::ConnectorError;
use domicile_cloud::tls::{CA_FROM_REMEDY, tls_failure};
use domicile_shared::target_error::{FailureReason, TargetError};

/// Converts a driver error. `action` completes the phrase "failed to ...".
#[must_use]
pub fn map_driver_error(error: &Error, action: &str) -> ConnectorError {
    let Error::Server(server_error) = error else {
        return ConnectorError {
            failure: map_connection_error(error, action),
            affects_all: true,
            connection_broken: true,
        };
    };
    let (reason, affects_all, message) = classify_server_error(server_error);
    let code = server_error.code;
    ConnectorError {
        failure: TargetError::new(
            reason,
            format!("failed to {action} (MySQL error {code}): {message}"),
        ),
        affects_all,
        // The server is shutting down, or the connection was killed.
        connection_broken: matches!(code, 1053 | 1077 | 1079 | 1927 | 3169),
    }
}

/// The server's error number for rejected credentials.
pub const ACCESS_DENIED: u16 = 1045;

/// Converts the error of a connection attempt. `remedy` applies to rejected credentials.
#[must_use]
pub fn map_login_error(error: &Error, user: &str, remedy: &str) -> TargetError {
    let action = format!("connect to the server as user {user}");
    let message = match error {
        Error::Server(ServerError {
            code: code @ (ACCESS_DENIED | 1698),
            ..
        }) => {
            format!(
                "failed to {action} (MySQL error {code}): the server rejected the login; {remedy}"
            )
        }
        Error::Driver(DriverError::CleartextPluginDisabled) => format!(
            "failed to {action}: the server requests a cleartext password, which workers send only for IAM authentication; set awsIam, \
             or use an account with a password"
        ),
        Error::Driver(DriverError::UnknownAuthPlugin { .. }) => format!(
            "failed to {action}: the account's authentication plugin is not supported; use caching_sha2_password, \
             mysql_native_password or ed25519"
        ),
        _ => return map_driver_error(error, &action).failure,
    };
    TargetError::new(FailureReason::Credentials, message)
}

/// Returns the error for a timed-out statement. The connection is then in an unknown state and
/// cannot be reused.
#[must_use]
pub fn timeout_error(action: &str, timeout: Duration) -> ConnectorError {
    let message = format!("failed to {action}: timed out after {timeout:?} waiting for MySQL");
    ConnectorError {
        failure: TargetError::new(FailureReason::Timeout, message),
        affects_all: true,
        connection_broken: true,
    }
}

fn map_connection_error(error: &Error, action: &str) -> TargetError {
    if let Some(failure) = tls_failure(error, CA_FROM_REMEDY) {
        return failure;
    }
    match error {
        Error::Driver(DriverError::NoClientSslFlagFromServer) => TargetError::new(
            FailureReason::Credentials,
            "the server does not support TLS: enable TLS on the server, or append ?ssl-mode=DISABLED to the target's URL",
        ),
        Error::Io(_) | Error::Driver(DriverError::ConnectionClosed) => TargetError::new(
            FailureReason::Unreachable,
            format!("failed to {action}: the connection to MySQL failed"),
        ),
        _ => TargetError::new(
            FailureReason::Protocol,
            format!("failed to {action}: MySQL returned an unexpected response"),
        ),
    }
}

/// Returns the failure reason, whether the error affects every data subject of the batch, and a
/// message.
fn classify_server_error(error: &ServerError) -> (FailureReason, bool, String) {
    let (reason, affects_all, message) = match error.code {
        1129 | 1130 => (
            FailureReason::Credentials,
            true,
            "the server does not accept logins from the worker's address",
        ),
        1820 | 1862 | 3118 | 4151 => (
            FailureReason::Credentials,
            true,
            "the account is locked, or its password has expired",
        ),
        3159 => (
            FailureReason::Credentials,
            true,
            "the server requires TLS. Remove ssl-mode from the target's URL",
        ),
        ACCESS_DENIED | 1251 | 1698 => (
            FailureReason::Credentials,
            true,
            "the server rejected the login. Check the user name and password in the target's URL",
        ),
        1040 | 1203 | 1226 => (
            FailureReason::Unreachable,
            true,
            "the server has reached a connection limit",
        ),
        1049 => (
            FailureReason::Missing,
            true,
            "the database does not exist. Correct the target's URL",
        ),
        1051 | 1054 | 1146 => (
            FailureReason::Missing,
            true,
            "a table or column does not exist",
        ),
        1044 | 1142 | 1143 | 1227 | 1370 => (
            FailureReason::Refused,
            true,
            "the database user lacks a privilege. Grant the privileges listed in docs/targets/mysql.md",
        ),
        1217 | 1451 => {
            let message = match parse_constraint_names(&error.message) {
                Some((table, key)) => {
                    format!(
                        "rows of {table} still refer to the data subject's rows by foreign key {key}"
                    )
                }
                None => {
                    "rows of another table still refer to the data subject's rows by a foreign key"
                        .into()
                }
            };
            let message = format!(
                "{message}. Add a rule for that table, with `follow` if none of its columns holds an identifier. If the referencing rows \
                 belong to other data subjects, or the table references itself, use `follow` and list the referencing column in \
                 clearColumns"
            );
            return (FailureReason::Refused, false, message);
        }
        1048 => (
            FailureReason::Refused,
            false,
            "a cleared column does not allow NULL. Set a replacement value in clearWith",
        ),
        1062 | 1586 => (
            FailureReason::Refused,
            false,
            "a duplicate value violates a unique index. Include {random} in the clearWith value",
        ),
        1264 | 1265 | 1292 | 1366 | 1406 | 1452 | 1525 | 3819 | 4025 => (
            FailureReason::Refused,
            false,
            "a clearWith value is not valid for its column",
        ),
        1205 | 1213 | 3058 | 3572 => (
            FailureReason::Locked,
            false,
            "another session holds a lock on the rows or the table",
        ),
        1317 | 1969 | 3024 => (
            FailureReason::Timeout,
            false,
            "the statement timed out or was interrupted. Check that the columns used by the rules are indexed",
        ),
        1290 | 1792 | 1836 => (FailureReason::Unreachable, true, "the server is read-only"),
        3 | 28 | 1021 | 1026 | 1114 => (
            FailureReason::Unreachable,
            true,
            "the server's disk or the table is full, or a write to disk failed",
        ),
        1053 | 1077 | 1079 | 1158..=1161 | 1927 | 3169 => (
            FailureReason::Unreachable,
            true,
            "the server is shutting down or closed the connection",
        ),
        _ if error.state.starts_with("45") => {
            (FailureReason::Refused, false, "a trigger raised an error")
        }
        _ => (
            FailureReason::Refused,
            false,
            "MySQL rejected the statement",
        ),
    };
    (reason, affects_all, message.to_owned())
}

/// Extracts the backquoted table and constraint names from a foreign key error, which contains no
/// other backquoted text.
fn parse_constraint_names(message: &str) -> Option<(&str, &str)> {
    let mut quoted = message.split('`').skip(1).step_by(2);
    let (_, table, key) = (quoted.next()?, quoted.next()?, quoted.next()?);
    let is_name = |name: &str| {
        !name.is_empty()
            && name.len() <= 64
            && name
                .chars()
                .all(|c| c.is_alphanumeric() || "_$- ".contains(c))
    };
    (is_name(table) && is_name(key)).then_some((table, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map_server_error(code: u16, message: &str) -> ConnectorError {
        let server_error = ServerError {
            code,
            message: message.into(),
            state: "HY000".into(),
        };
        map_driver_error(&Error::Server(server_error), "erase")
    }

    #[test]
    fn error_names_foreign_key_but_no_values() {
        let message = "Cannot delete or update a parent row: a foreign key constraint fails (`shop`.`booking`, CONSTRAINT \
                       `whose` FOREIGN KEY (`customer_id`) REFERENCES `customer` (`id`))";
        let error = map_server_error(1451, message);
        assert!(!error.affects_all && !error.connection_broken);
        let detail = error.failure.detail;
        assert!(
            detail.starts_with(
                "failed to erase (MySQL error 1451): rows of booking still refer to the data subject's rows by foreign key whose."
            )
        );
        let malformed = map_server_error(1451, "`a`.`ada@example.org`, `b`").failure;
        assert!(!malformed.detail.contains("ada"), "{malformed}");
        let duplicate = map_server_error(1062, "Duplicate entry 'ada' for key 'email'").failure;
        assert!(!duplicate.detail.contains("ada"), "{duplicate}");
    }

    #[test]
    fn classifies_batch_wide_and_connection_errors() {
        assert!(map_server_error(1290, "").affects_all);
        assert!(!map_server_error(1205, "").affects_all);
        assert!(map_server_error(1927, "").connection_broken);
    }
}
