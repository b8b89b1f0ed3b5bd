//! Maps MySQL errors to batch errors.
//!
//! The server's message is never included, because it may quote values. Only the error number and
//! the names of tables and foreign keys are used.

use std::time::Duration;

use mysql_async::{DriverError, Error, ServerError};

use domicile_buckets::tls::{CA_FROM_REMEDY, tls_failure};
use domicile_erasure::halving::ConnectorError;
use domicile_ledger::failure::{TargetError, FailureReason};

/// Converts a driver error. `action` completes the phrase "failed to ...".
#[must_use]
pub fn fault(error: &Error, doing: &str) -> ConnectorError {
    let Error::Server(server) = error else {
        return ConnectorError {
            failure: of_connection(error, doing),
            affects_all: true,
            connection_broken: true,
        };
    };
    let (reason, whole, words) = meaning(server);
    let code = server.code;
    ConnectorError {
        failure: TargetError::new(
            reason,
            format!("failed to {doing} (MySQL error {code}): {words}"),
        ),
        affects_all: whole,
        // The server is shutting down, or the connection was killed.
        connection_broken: matches!(code, 1053 | 1077 | 1079 | 1927 | 3169),
    }
}

/// Returns the error for a timed-out statement. The connection is then in an unknown state and
/// cannot be reused.
#[must_use]
pub fn late(doing: &str, timeout: Duration) -> ConnectorError {
    let words = format!("failed to {doing}: timed out after {timeout:?} waiting for MySQL");
    ConnectorError {
        failure: TargetError::new(FailureReason::Timeout, words),
        affects_all: true,
        connection_broken: true,
    }
}

fn of_connection(error: &Error, doing: &str) -> TargetError {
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
            format!("failed to {doing}: the connection to MySQL failed"),
        ),
        _ => TargetError::new(
            FailureReason::Protocol,
            format!("failed to {doing}: MySQL returned an unexpected response"),
        ),
    }
}

/// Returns the failure reason, whether the error affects every data subject of the batch, and a
/// message.
fn meaning(error: &ServerError) -> (FailureReason, bool, String) {
    let (reason, whole, words) = match error.code {
        1045 | 1129 | 1130 | 1251 | 1698 | 1820 | 1862 | 3118 | 3159 | 4151 => (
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
        1051 | 1054 | 1146 => (FailureReason::Missing, true, "a table or column does not exist"),
        1044 | 1142 | 1143 | 1227 | 1370 => (
            FailureReason::Refused,
            true,
            "the database user lacks a privilege. Grant the privileges listed in docs/targets/mysql.md",
        ),
        1217 | 1451 => {
            let words = match names(&error.message) {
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
            let words = format!(
                "{words}. Add a rule for that table, with `follow` if none of its columns holds an identifier. If the referencing rows \
                 belong to other data subjects, or the table references itself, use `follow` and list the referencing column in \
                 clearColumns"
            );
            return (FailureReason::Refused, false, words);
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
        _ if error.state.starts_with("45") => (FailureReason::Refused, false, "a trigger raised an error"),
        _ => (FailureReason::Refused, false, "MySQL rejected the statement"),
    };
    (reason, whole, words.to_owned())
}

/// Extracts the backquoted table and constraint names from a foreign key error, which contains no
/// other backquoted text.
fn names(message: &str) -> Option<(&str, &str)> {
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

    fn understood(code: u16, message: &str) -> ConnectorError {
        let server = ServerError {
            code,
            message: message.into(),
            state: "HY000".into(),
        };
        fault(&Error::Server(server), "erase")
    }

    #[test]
    fn a_foreign_key_is_named_and_nothing_else() {
        let message = "Cannot delete or update a parent row: a foreign key constraint fails (`shop`.`booking`, CONSTRAINT \
                       `whose` FOREIGN KEY (`customer_id`) REFERENCES `customer` (`id`))";
        let fault = understood(1451, message);
        assert!(!fault.affects_all && !fault.connection_broken);
        let detail = fault.failure.detail;
        assert!(
            detail.starts_with(
                "failed to erase (MySQL error 1451): rows of booking still refer to the data subject's rows by foreign key whose."
            )
        );
        let odd = understood(1451, "`a`.`ada@example.org`, `b`").failure;
        assert!(!odd.detail.contains("ada"), "{odd}");
        let double = understood(1062, "Duplicate entry 'ada' for key 'email'").failure;
        assert!(!double.detail.contains("ada"), "{double}");
    }

    #[test]
    fn what_concerns_everybody_is_told_apart() {
        assert!(understood(1290, "").affects_all);
        assert!(!understood(1205, "").affects_all);
        assert!(understood(1927, "").connection_broken);
    }
}
