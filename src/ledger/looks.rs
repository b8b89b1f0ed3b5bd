//! Gives desk users audited access to data subjects' identifiers and exports.
//!
//! The audit entry is committed to the quorum first. Its ID then serves as a ticket for reading the
//! data. This module returns only ciphertext and decrypts nothing.

use std::fmt;
use std::time::Duration;

use jiff::civil::Date;
use serde_json::Value;
use tokio_postgres::types::Type;
use uuid::Uuid;

use super::Ledger;
use super::desk::Entry;
use super::error::LedgerError;
use super::filing::{not_understood, view};
use super::pool::Call;
use super::types::{Archive, Hash};

const LOOK: Call = Call {
    sql: "SELECT desk.look($1, $2)",
    types: &[Type::UUID, Type::TEXT],
    limit: Duration::from_secs(5),
};
const PERSON: Call = Call {
    sql: "SELECT epoch, wrapped_key, sealed, message FROM desk.person($1)",
    types: &[Type::INT8],
    limit: Duration::from_secs(3),
};

const SEARCH: Call = Call {
    sql: "SELECT desk.search($1, $2)",
    types: &[Type::BYTEA_ARRAY, Type::TEXT],
    limit: Duration::from_secs(5),
};
const FOUND: Call = Call {
    sql: "SELECT desk.found($1, $2)",
    types: &[Type::INT8, Type::TEXT],
    limit: Duration::from_secs(3),
};
const STOPPED: Call = Call {
    sql: "SELECT desk.stopped()",
    types: &[],
    limit: Duration::from_secs(3),
};
const PERMIT: Call = Call {
    sql: "SELECT desk.permit($1, $2)",
    types: &[Type::TEXT, Type::TEXT],
    limit: Duration::from_secs(5),
};
const FETCH: Call = Call {
    sql: "SELECT desk.fetch($1, $2)",
    types: &[Type::UUID, Type::TEXT],
    limit: Duration::from_secs(5),
};
const ARCHIVE: Call = Call {
    sql: "SELECT * FROM desk.archive($1)",
    types: &[Type::INT8],
    limit: Duration::from_secs(3),
};
const PIECES: Call = Call {
    sql: "SELECT number, sealed FROM desk.pieces($1, $2, $3, $4)",
    types: &[Type::UUID, Type::INT4, Type::INT4, Type::INT4],
    limit: Duration::from_secs(5),
};

/// A request's encrypted personal data, as input for
/// [`Keyring::decrypt_identifiers`](crate::encryption::Keyring::decrypt_identifiers).
#[derive(Clone, PartialEq, Eq)]
pub struct SealedPerson {
    /// The day whose key wraps the request key.
    pub key_epoch: Date,
    /// The wrapped request key.
    pub wrapped_key: Vec<u8>,
    /// The encrypted identifiers.
    pub sealed: Vec<u8>,
    /// The data subject's encrypted message.
    pub message: Option<Vec<u8>>,
}

impl fmt::Debug for SealedPerson {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SealedPerson(..)")
    }
}

/// The result of an attempt to view a request's personal data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Looked {
    At(SealedPerson),
    /// The request does not exist, or it has closed and its identifiers were deleted.
    Gone,
    /// The user has reached the hourly limit on data subjects.
    TooMany,
}

impl Ledger {
    /// Logs the access by `actor`, and then returns the request's encrypted personal data. After an
    /// error, the access may have been logged although no data was returned.
    pub async fn look(&self, id: Uuid, who: &str) -> Result<Looked, LedgerError> {
        let ticket = match self.ticket(&LOOK, id, who).await? {
            None => return Ok(Looked::Gone),
            Some(-1) => return Ok(Looked::TooMany),
            Some(ticket) => ticket,
        };
        let rows = self.pool.rows(&PERSON, &[&ticket]).await?;
        let Some(row) = rows.first() else {
            return Ok(Looked::Gone);
        };
        Ok(Looked::At(SealedPerson {
            key_epoch: row.try_get(0)?,
            wrapped_key: row.try_get(1)?,
            sealed: row.try_get(2)?,
            message: row.try_get(3)?,
        }))
    }

    /// Searches for requests with an identifier that matches one of these [keyed
    /// hashes](crate::encryption::Keyring::hash). The hash of the
    /// [normalized](crate::identifier_variants::normalize) value matches regardless of case and
    /// spacing.
    ///
    /// The search is logged as a data access. Returns a ticket for [`Self::search_results`], or
    /// `None` if `actor` has reached the hourly limit.
    pub async fn search(&self, hashes: &[Hash], who: &str) -> Result<Option<i64>, LedgerError> {
        let hashes: Vec<&[u8]> = hashes.iter().map(<[u8; 32]>::as_slice).collect();
        let rows = self.pool.rows(&SEARCH, &[&hashes, &who]).await?;
        Ok(rows.first().ok_or_else(not_understood)?.try_get(0)?)
    }

    /// Returns the current state of the requests that a search found (at most the latest 100).
    /// Returns `None` if the ticket is more than an hour old or belongs to another user.
    pub async fn found(&self, look: i64, who: &str) -> Result<Option<Vec<Entry>>, LedgerError> {
        let rows = self.pool.rows(&FOUND, &[&look, &who]).await?;
        let found: Option<Value> = rows.first().ok_or_else(not_understood)?.try_get(0)?;
        found.map(view).transpose()
    }

    /// Returns the users who have reached the hourly limit on data subjects. See
    /// [`Self::reset_access_limit`].
    pub async fn stopped(&self) -> Result<Vec<String>, LedgerError> {
        let rows = self.pool.rows(&STOPPED, &[]).await?;
        Ok(rows.first().ok_or_else(not_understood)?.try_get(0)?)
    }

    /// Resets the hourly limit of `user` on behalf of `actor`. Returns false if `user` is not
    /// rate-limited or is `actor`.
    pub async fn permit(&self, user: &str, who: &str) -> Result<bool, LedgerError> {
        let rows = self.pool.rows(&PERMIT, &[&user, &who]).await?;
        Ok(rows.first().ok_or_else(not_understood)?.try_get(0)?)
    }

    /// Logs a download by `actor`, and then returns the metadata that is needed to read the export.
    /// Returns `None` if the export is not ready. After an error, the download may have been
    /// logged.
    pub async fn copy(&self, id: Uuid, who: &str) -> Result<Option<Archive>, LedgerError> {
        match self.ticket(&FETCH, id, who).await? {
            Some(ticket) => self.archive_by(&ARCHIVE, &ticket).await,
            None => Ok(None),
        }
    }

    /// Like [`Self::read_chunks`], for the desk's role.
    pub async fn copy_pieces(
        &self,
        id: Uuid,
        lane: i32,
        first: i32,
    ) -> Result<Vec<(i32, Vec<u8>)>, LedgerError> {
        self.pieces_by(&PIECES, id, lane, first).await
    }

    /// Writes an audit entry and returns its ID, which is the ticket for the subsequent read.
    async fn ticket(&self, call: &Call, id: Uuid, who: &str) -> Result<Option<i64>, LedgerError> {
        let rows = self.pool.rows(call, &[&id, &who]).await?;
        Ok(rows.first().ok_or_else(not_understood)?.try_get(0)?)
    }
}
