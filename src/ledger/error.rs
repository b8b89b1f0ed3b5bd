//! Ledger errors, classified by how the caller should react.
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
    Full(&'static str),
    /// The ledger rejected the operation, and a retry would fail too. Nothing was changed. Holds
    /// the SQLSTATE; codes that start with `DR` are defined by the ledger.
    #[error("the ledger rejected the operation (SQLSTATE {0})")]
    Refused(String),
}

pub(super) const CONNECTION: &str = "the connection failed";
pub(super) const SLOW: &str = "timed out waiting for a response";
pub(super) const STOPS: &str = "PostgreSQL is shutting down or starting up";
pub(super) const NO_PRIMARY: &str = "the instance is not the primary";
pub(super) const ENDED: &str = "PostgreSQL terminated the session";
pub(super) const UNCONFIRMED: &str = "the synchronous standbys did not confirm the commit";

impl LedgerError {
    /// Returns whether the connection that produced this error must be discarded.
    pub(super) fn spoils_connection(&self) -> bool {
        matches!(self, Self::Unavailable(why) if [CONNECTION, SLOW, STOPS, ENDED, NO_PRIMARY].contains(why))
    }
}

/// Classifies an error by its SQLSTATE. An error without one is a connection failure.
impl From<&tokio_postgres::Error> for LedgerError {
    fn from(error: &tokio_postgres::Error) -> Self {
        let Some(error) = error.as_db_error() else {
            return Self::Unavailable(CONNECTION);
        };
        let ended = matches!(
            error.parsed_severity(),
            Some(Severity::Fatal | Severity::Panic)
        );
        by_code(error.code(), ended)
    }
}

impl From<tokio_postgres::Error> for LedgerError {
    fn from(error: tokio_postgres::Error) -> Self {
        Self::from(&error)
    }
}

/// Maps a SQLSTATE to an error. `is_fatal` means that the error also terminated the session.
fn by_code(code: &SqlState, ended: bool) -> LedgerError {
    match code.code() {
        "53100" => LedgerError::Full("its disk is full"),
        "53200" => LedgerError::Full("its memory is exhausted"),
        "53300" => LedgerError::Full("its connection limit is reached"),
        "53000" | "53400" => LedgerError::Full("its resource limits are exceeded"),
        // The server is shutting down, starting up, or no longer the primary.
        "57P01" | "57P02" | "57P03" | "57P04" | "57P05" => LedgerError::Unavailable(STOPS),
        "25006" => LedgerError::Unavailable(NO_PRIMARY),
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
        // An I/O error, which may be transient.
        "58000" | "58030" => LedgerError::Unavailable("PostgreSQL reported an I/O or system error"),
        other if other.starts_with("08") => LedgerError::Unavailable(CONNECTION),
        // A fatal internal error is a problem of the server, not of the statement. For example, a
        // session that starts while the disk is full fails with "could not write init file".
        // Treating that as a rejection would tell clients that their request is invalid.
        other if ended && other.starts_with("XX") => LedgerError::Unavailable(ENDED),
        other => LedgerError::Refused(other.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_told_apart_by_what_to_do() {
        let of = |code: &str| by_code(&SqlState::from_code(code), false);
        assert!(matches!(of("53100"), LedgerError::Full(_)));
        assert!(matches!(of("53300"), LedgerError::Full(_)));
        for code in ["57P01", "25006", "08006", "40P01", "57014", "42883"] {
            assert!(matches!(of(code), LedgerError::Unavailable(_)), "{code}");
        }
        assert_eq!(of("23514"), LedgerError::Refused("23514".to_owned()));
        assert_eq!(of("DR001"), LedgerError::Refused("DR001".to_owned()));
        // An internal error, first at statement level and then at session level.
        assert_eq!(of("XX000"), LedgerError::Refused("XX000".to_owned()));
        let ended = by_code(&SqlState::INTERNAL_ERROR, true);
        assert_eq!(ended, LedgerError::Unavailable(ENDED));
        assert!(ended.spoils_connection());
    }
}
