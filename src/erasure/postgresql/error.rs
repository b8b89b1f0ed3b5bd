//! Classifies the errors that the PostgreSQL connector gets while it erases or exports personal
//! data, by SQLSTATE, and builds their messages.
//!
//! PostgreSQL's own message and detail are never passed on, because they quote values. Only error
//! codes and object names are used.

use std::time::Duration;

use tokio_postgres::error::DbError;

use super::finding_kinds as kinds;
pub use crate::bisection::ConnectorError;
use domicile_shared::postgres::ConnectError;
use domicile_shared::target_error::{FailureReason, TargetError};

const MISSING_OBJECT: &str = "a table, column or other database object does not exist";
const INSUFFICIENT_PRIVILEGE: &str = "the worker's role lacks a privilege (often one that a trigger needs), or row-level security hides rows from it";
const NO_REPLICA_IDENTITY: &str =
    "PostgreSQL cannot modify a published table that has no replica identity";
const REWRITE_RULE_UNSUPPORTED: &str =
    "erasure is not supported on a table that has a rewrite rule";
/// For a domain that does not allow NULL, where the error names no column.
const NULL_NOT_ALLOWED: &str = "a cleared column does not allow NULL";
/// Maps an error message to the kind of finding that can explain it. Findings come from the
/// coverage scan (the periodic check of the erasure rules), and name the trigger, table or column
/// at fault. The messages here cannot, because the name is only in PostgreSQL's message text.
///
/// `MISSING_OBJECT` maps to triggers because a trigger function with the wrong search path fails as
/// if its table had been dropped.
const FINDING_KIND_BY_MESSAGE: [(&str, &str); 5] = [
    (MISSING_OBJECT, kinds::FAILING_TRIGGERS),
    (INSUFFICIENT_PRIVILEGE, kinds::FAILING_TRIGGERS),
    (NO_REPLICA_IDENTITY, kinds::MISSING_REPLICA_IDENTITY),
    (REWRITE_RULE_UNSUPPORTED, kinds::REWRITE_RULES),
    (NULL_NOT_ALLOWED, kinds::NOT_NULL_COLUMNS),
];

/// Returns the kind of coverage finding that can name the cause of `failure`.
#[must_use]
pub fn related_finding_kind(failure: &TargetError) -> Option<&'static str> {
    let mut entries = FINDING_KIND_BY_MESSAGE.iter();
    entries
        .find(|(message, _)| failure.detail.contains(message))
        .map(|(_, kind)| *kind)
}

impl ConnectorError {
    /// Creates the error for a response timeout. The connection's state is then unknown, so it must
    /// be discarded.
    #[must_use]
    pub fn timed_out(action: &str, timeout: Duration) -> Self {
        Self {
            failure: TargetError::new(
                FailureReason::Timeout,
                format!("failed to {action}: timed out after {timeout:?} waiting for PostgreSQL"),
            ),
            affects_all: true,
            connection_broken: true,
        }
    }

    /// Classifies a driver error. `action` completes the phrase "failed to …".
    #[must_use]
    pub fn from_postgres(error: &tokio_postgres::Error, action: &str) -> Self {
        let Some(db) = error.as_db_error() else {
            return Self {
                failure: TargetError::new(
                    if error.is_closed() || source_is_io(error) {
                        FailureReason::Unreachable
                    } else {
                        FailureReason::Protocol
                    },
                    format!("failed to {action}: the connection to PostgreSQL failed"),
                ),
                affects_all: true,
                connection_broken: true,
            };
        };
        let (reason, affects_all, message) = classify_sqlstate(db);
        let code = db.code().code();
        Self {
            failure: TargetError::new(
                reason,
                format!("failed to {action} (SQLSTATE {code}): {message}"),
            ),
            affects_all,
            // 25006: the server has become a standby. 26000: a trigger has deallocated the prepared
            // statements.
            connection_broken: code.starts_with("57P")
                || code.starts_with("08")
                || ["25006", "26000"].contains(&code),
        }
    }
}

fn source_is_io(error: &tokio_postgres::Error) -> bool {
    std::error::Error::source(error).is_some_and(|e| e.is::<std::io::Error>())
}

/// Returns the failure reason, whether the error affects the whole batch, and the message.
fn classify_sqlstate(db: &DbError) -> (FailureReason, bool, String) {
    let table = || match (db.schema(), db.table()) {
        (Some(schema), Some(table)) => format!("{schema}.{table}"),
        (None, Some(table)) => table.to_owned(),
        _ => "a table".to_owned(),
    };
    let constraint = || db.constraint().unwrap_or("(unnamed)").to_owned();
    match db.code().code() {
        "42P01" | "3F000" | "42703" | "42883" | "42704" => (
            FailureReason::Missing,
            true,
            MISSING_OBJECT.into(),
        ),
        "42501" => (
            FailureReason::Refused,
            true,
            INSUFFICIENT_PRIVILEGE.into(),
        ),
        "23503" | "23001" => (
            FailureReason::Refused,
            false,
            format!(
                "rows of {} still refer to the data subject's rows by foreign key {}. Add a rule for that table, with `follow` if none \
                 of its columns holds an identifier. To keep rows that belong to other data subjects, use `follow` and list the \
                 referencing column in clearColumns",
                table(),
                constraint()
            ),
        ),
        "23502" => (
            FailureReason::Refused,
            false,
            match db.column() {
                Some(column) => format!(
                    "column {column} of {} does not allow NULL. Set a replacement value in clearWith",
                    table()
                ),
                None => format!("{NULL_NOT_ALLOWED}. Set a replacement value in clearWith"),
            },
        ),
        "23505" => (
            FailureReason::Refused,
            false,
            format!(
                "a duplicate value in {} violates unique index {}. Include {{random}} in the clearWith value",
                table(),
                constraint()
            ),
        ),
        "55000" => (
            FailureReason::Refused,
            false,
            format!(
                "there are two likely causes. {NO_REPLICA_IDENTITY}: add a primary key, or run ALTER TABLE … REPLICA IDENTITY FULL. It also cannot \
                 read a materialized view that has never been refreshed: refresh the view"
            ),
        ),
        "42P10" => (
            FailureReason::Refused,
            false,
            "the row filter or column list of a publication does not match the table's replica identity. Correct the publication"
                .into(),
        ),
        "55P03" => (
            FailureReason::Locked,
            false,
            "another session holds a lock on the rows or the table".into(),
        ),
        "40P01" | "40001" => (
            FailureReason::Locked,
            false,
            "a concurrent transaction caused a deadlock or a serialization failure".into(),
        ),
        "57014" => (
            FailureReason::Timeout,
            false,
            "the statement timed out or was canceled. Check that the columns used by the rules are indexed"
                .into(),
        ),
        "25006" => (
            FailureReason::Unreachable,
            true,
            "the server is read-only".into(),
        ),
        "53100" => (
            FailureReason::Unreachable,
            true,
            "the server's disk is full".into(),
        ),
        "53200" => (
            FailureReason::Unreachable,
            true,
            "the server ran out of memory or locks (rules for many tenants may need a higher max_locks_per_transaction)".into(),
        ),
        "25P02" => (
            FailureReason::Protocol,
            true,
            "the transaction was already aborted by an earlier error".into(),
        ),
        "0A000" => (
            FailureReason::Refused,
            true,
            format!("{REWRITE_RULE_UNSUPPORTED}. Replace the rewrite rule with a trigger"),
        ),
        "P0001" => (FailureReason::Refused, false, "a trigger raised an exception".into()),
        code => match code.get(..2) {
            Some("23") => (
                FailureReason::Refused,
                false,
                format!("the change violates constraint {} of {}", constraint(), table()),
            ),
            Some("53" | "57" | "58" | "08") => (
                FailureReason::Unreachable,
                true,
                "the server is out of resources, is shutting down, or had an I/O or connection error".into(),
            ),
            _ => (FailureReason::Refused, false, "PostgreSQL rejected the statement".into()),
        },
    }
}

/// Converts a failure to connect.
#[must_use]
pub fn from_connect_error(error: &ConnectError) -> TargetError {
    let reason = match error {
        ConnectError::Setup(_) | ConnectError::Credentials(_) => FailureReason::Credentials,
        ConnectError::NoDatabase(_) => FailureReason::Missing,
        ConnectError::Unreachable(_) => FailureReason::Unreachable,
    };
    TargetError::new(reason, error.to_string())
}
