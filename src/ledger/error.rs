//! Defines the errors of calls to the ledger, classified by how the caller should react.
//!
//! Errors are derived from the SQLSTATE alone. They never include PostgreSQL's message, which can
//! quote row values.

use tokio_postgres::error::{Severity, SqlState};

/// A failed ledger operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LedgerError {
    /// The ledger is unreachable, timed out, or did not confirm the commit. The operation may or
    /// may not have taken effect. Every operation is safe to retry.
    #[error("the ledger is unavailable: {0}")]
    Unavailable(&'static str),
    /// The ledger is out of resources, such as disk space or connections. Nothing was changed.
    #[error("the ledger is out of resources: {0}")]
    ResourceExhausted(&'static str),
    /// The ledger rejected the operation, and a retry would fail too. Nothing was changed. Holds
    /// the SQLSTATE; codes that start with `DR` are defined by the ledger.
    #[error("the ledger rejected the operation (SQLSTATE {0})")]
    Rejected(String),
}

pub(super) const CONNECTION_FAILED: &str = "the connection failed";
pub(super) const RESPONSE_TIMED_OUT: &str = "timed out waiting for a response";
pub(super) const SERVER_RESTARTING: &str = "PostgreSQL is shutting down or starting up";
pub(super) const NOT_PRIMARY: &str = "the instance is not the primary";
pub(super) const SESSION_TERMINATED: &str = "PostgreSQL terminated the session";
pub(super) const COMMIT_UNCONFIRMED: &str = "the synchronous standbys did not confirm the commit";

impl LedgerError {
    /// Returns whether the connection that produced this error must be discarded.
    pub(super) fn invalidates_connection(&self) -> bool {
        matches!(self, Self::Unavailable(cause) if [CONNECTION_FAILED, RESPONSE_TIMED_OUT, SERVER_RESTARTING, SESSION_TERMINATED, NOT_PRIMARY].contains(cause))
    }
}

/// Classifies an error by its SQLSTATE. An error without one is a connection failure.
impl From<&tokio_postgres::Error> for LedgerError {
    fn from(error: &tokio_postgres::Error) -> Self {
        let Some(error) = error.as_db_error() else {
            return Self::Unavailable(CONNECTION_FAILED);
        };
        let is_fatal = matches!(
            error.parsed_severity(),
            Some(Severity::Fatal | Severity::Panic)
        );
        classify_sqlstate(error.code(), is_fatal)
    }
}

impl From<tokio_postgres::Error> for LedgerError {
    fn from(error: tokio_postgres::Error) -> Self {
        Self::from(&error)
    }
}

/// Maps a SQLSTATE to an error. `is_fatal` means that the error also terminated the session.
fn classify_sqlstate(code: &SqlState, is_fatal: bool) -> LedgerError {
    match code.code() {
        "53100" => LedgerError::ResourceExhausted("its disk is full"),
        "53200" => LedgerError::ResourceExhausted("its memory is exhausted"),
        "53300" => LedgerError::ResourceExhausted("its connection limit is reached"),
        "53000" | "53400" => LedgerError::ResourceExhausted("its resource limits are exceeded"),
        // The server is shutting down, starting up, or no longer the primary.
        "57P01" | "57P02" | "57P03" | "57P04" | "57P05" => {
            LedgerError::Unavailable(SERVER_RESTARTING)
        }
        "25006" => LedgerError::Unavailable(NOT_PRIMARY),
        "57014" | "55P03" | "25P03" | "25P04" => {
            LedgerError::Unavailable("a statement, lock or transaction timeout expired")
        }
        "40001" | "40P01" => {
            LedgerError::Unavailable("the transaction conflicted with a concurrent transaction")
        }
        // The instance manager has not created the database, role, schema or functions yet.
        "3D000" | "28000" | "3F000" | "42883" | "42P01" => LedgerError::Unavailable(
            "the primary's instance manager has not created the ledger's database, roles or schema yet",
        ),
        // Transient if the key is new, because the operator pins it at its next poll.
        "DR009" => LedgerError::Unavailable(
            "this pod has an encryption key that the store's clusters have not agreed on; check the store's KeysReplicated condition",
        ),
        // An I/O error, which may be transient.
        "58000" | "58030" => LedgerError::Unavailable("PostgreSQL reported an I/O or system error"),
        other if other.starts_with("08") => LedgerError::Unavailable(CONNECTION_FAILED),
        // A fatal internal error is a problem of the server, not of the statement. For example, a
        // session that starts while the disk is full fails with "could not write init file".
        // Treating that as a rejection would tell clients that their request is invalid.
        other if is_fatal && other.starts_with("XX") => {
            LedgerError::Unavailable(SESSION_TERMINATED)
        }
        other => LedgerError::Rejected(other.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_sqlstates() {
        let classify = |code: &str| classify_sqlstate(&SqlState::from_code(code), false);
        assert!(matches!(
            classify("53100"),
            LedgerError::ResourceExhausted(_)
        ));
        assert!(matches!(
            classify("53300"),
            LedgerError::ResourceExhausted(_)
        ));
        for code in ["57P01", "25006", "08006", "40P01", "57014", "42883"] {
            assert!(
                matches!(classify(code), LedgerError::Unavailable(_)),
                "{code}"
            );
        }
        assert_eq!(classify("23514"), LedgerError::Rejected("23514".to_owned()));
        assert_eq!(classify("DR001"), LedgerError::Rejected("DR001".to_owned()));
        // An internal error, first at statement level and then at session level.
        assert_eq!(classify("XX000"), LedgerError::Rejected("XX000".to_owned()));
        let fatal = classify_sqlstate(&SqlState::INTERNAL_ERROR, true);
        assert_eq!(fatal, LedgerError::Unavailable(SESSION_TERMINATED));
        assert!(fatal.invalidates_connection());
    }
}
