//! Gives users of the desk audited access to personal data. The methods read a data subject's
//! identifiers, search for requests by identifier, and read exports. Each user may view only a
//! limited number of data subjects per hour.
//!
//! The audit entry is committed first, and confirmed by the synchronous standbys. Its ID then
//! serves as a ticket for reading the data. This module returns only ciphertext and decrypts
//! nothing.

use std::fmt;
use std::time::Duration;

use jiff::civil::Date;
use serde_json::Value;
use tokio_postgres::types::Type;
use uuid::Uuid;

use super::Ledger;
use super::desk::RequestRow;
use super::error::LedgerError;
use super::json::{decode_error, decode_json};
use super::pool::Query;
use super::{ExportArchive, KeyedHash};

/// Logs one access to a data subject's identifiers. Returns the ticket, -1 if the user is
/// rate-limited, or NULL if there is no such data.
const LOG_ACCESS_QUERY: Query = Query {
    sql: "SELECT desk.log_identifier_access($1, $2)",
    types: &[Type::UUID, Type::TEXT],
    timeout: Duration::from_secs(5),
};
/// Exchanges a ticket for the data. `sealed` holds the encrypted identifiers.
const READ_SUBJECT_QUERY: Query = Query {
    sql: "SELECT p.epoch, p.wrapped_key, p.ciphertext, p.message, c.correction, coalesce(c.notes, '{}'), c.candidates \
          FROM desk.read_identifiers($1) p LEFT JOIN staff.case_files(ARRAY[$1]) c ON true",
    types: &[Type::INT8],
    timeout: Duration::from_secs(3),
};

const SEARCH_QUERY: Query = Query {
    sql: "SELECT desk.search($1, $2)",
    types: &[Type::BYTEA_ARRAY, Type::TEXT],
    timeout: Duration::from_secs(5),
};
const SEARCH_RESULTS_QUERY: Query = Query {
    sql: "SELECT desk.search_results($1, $2)",
    types: &[Type::INT8, Type::TEXT],
    timeout: Duration::from_secs(3),
};
const RATE_LIMITED_USERS_QUERY: Query = Query {
    sql: "SELECT desk.rate_limited_users()",
    types: &[],
    timeout: Duration::from_secs(3),
};
const RESET_LIMIT_QUERY: Query = Query {
    sql: "SELECT desk.reset_rate_limit($1, $2)",
    types: &[Type::TEXT, Type::TEXT],
    timeout: Duration::from_secs(5),
};
const LOG_DOWNLOAD_QUERY: Query = Query {
    sql: "SELECT desk.log_download($1, $2)",
    types: &[Type::UUID, Type::TEXT],
    timeout: Duration::from_secs(5),
};
const LOG_REVIEW_QUERY: Query = Query {
    sql: "SELECT desk.log_review($1, $2)",
    ..LOG_DOWNLOAD_QUERY
};
const ARCHIVE_QUERY: Query = Query {
    sql: "SELECT * FROM desk.read_export($1)",
    types: &[Type::INT8],
    timeout: Duration::from_secs(3),
};
/// Reads chunks of an export. The column `sealed` is a chunk's ciphertext.
const READ_CHUNKS_QUERY: Query = Query {
    sql: "SELECT number, ciphertext FROM desk.export_chunks($1, $2, $3, $4)",
    types: &[Type::UUID, Type::INT4, Type::INT4, Type::INT4],
    timeout: Duration::from_secs(5),
};

/// A request's encrypted personal data, as input for
/// [`Keyring::decrypt_identifiers`](crate::encryption::Keyring::decrypt_identifiers).
#[derive(Clone, PartialEq, Eq)]
pub struct EncryptedSubject {
    /// The day whose key wraps the request key.
    pub key_epoch: Date,
    /// The wrapped request key.
    pub wrapped_key: Vec<u8>,
    /// The encrypted identifiers.
    pub ciphertext: Vec<u8>,
    /// The data subject's encrypted message.
    pub message: Option<Vec<u8>>,
    /// The encrypted values that staff accepted for a correction.
    pub correction: Option<Vec<u8>>,
    /// The encrypted notes of staff.
    pub notes: Vec<Vec<u8>>,
    /// The encrypted accounts among which staff must select.
    pub candidates: Option<Vec<u8>>,
}

impl fmt::Debug for EncryptedSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EncryptedSubject(..)")
    }
}

/// The result of an attempt to view a request's personal data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubjectAccess {
    Granted(EncryptedSubject),
    /// The request does not exist, or it has closed and its identifiers were deleted.
    NotFound,
    /// The user has reached the hourly limit on data subjects.
    RateLimited,
}

/// Why a user reads an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportAccess {
    Download,
    /// Never counts toward a delivery.
    Review,
}

impl Ledger {
    /// Logs the access by `actor`, and then returns the request's encrypted personal data. After an
    /// error, the access may have been logged although no data was returned.
    pub async fn access_subject(
        &self,
        id: Uuid,
        actor: &str,
    ) -> Result<SubjectAccess, LedgerError> {
        let ticket = match self.log_access(&LOG_ACCESS_QUERY, id, actor).await? {
            None => return Ok(SubjectAccess::NotFound),
            Some(-1) => return Ok(SubjectAccess::RateLimited),
            Some(ticket) => ticket,
        };
        let rows = self.pool.query(&READ_SUBJECT_QUERY, &[&ticket]).await?;
        let Some(row) = rows.first() else {
            return Ok(SubjectAccess::NotFound);
        };
        Ok(SubjectAccess::Granted(EncryptedSubject {
            key_epoch: row.try_get(0)?,
            wrapped_key: row.try_get(1)?,
            ciphertext: row.try_get(2)?,
            message: row.try_get(3)?,
            correction: row.try_get(4)?,
            notes: row.try_get(5)?,
            candidates: row.try_get(6)?,
        }))
    }

    /// Searches for requests with an identifier that matches one of these [keyed
    /// hashes](crate::encryption::Keyring::hash). The hash of the
    /// [normalized](domicile_requests::identifier_variants::normalize) value matches regardless of case and
    /// spacing.
    ///
    /// The search is logged as a data access. Returns a ticket for [`Self::search_results`], or
    /// `None` if `actor` has reached the hourly limit.
    pub async fn search_subject(
        &self,
        hashes: &[KeyedHash],
        actor: &str,
    ) -> Result<Option<i64>, LedgerError> {
        let hashes: Vec<&[u8]> = hashes.iter().map(<[u8; 32]>::as_slice).collect();
        let rows = self.pool.query(&SEARCH_QUERY, &[&hashes, &actor]).await?;
        Ok(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }

    /// Returns the current state of the requests that a search found (at most the latest 100).
    /// Returns `None` if the ticket is more than an hour old or belongs to another user.
    pub async fn search_results(
        &self,
        ticket: i64,
        actor: &str,
    ) -> Result<Option<Vec<RequestRow>>, LedgerError> {
        let rows = self
            .pool
            .query(&SEARCH_RESULTS_QUERY, &[&ticket, &actor])
            .await?;
        let results: Option<Value> = rows.first().ok_or_else(decode_error)?.try_get(0)?;
        results.map(decode_json).transpose()
    }

    /// Returns the users who have reached the hourly limit on data subjects. See
    /// [`Self::reset_access_limit`].
    pub async fn rate_limited_users(&self) -> Result<Vec<String>, LedgerError> {
        let rows = self.pool.query(&RATE_LIMITED_USERS_QUERY, &[]).await?;
        Ok(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }

    /// Resets the hourly limit of `user` on behalf of `actor`. Returns false if `user` is not
    /// rate-limited or is `actor`.
    pub async fn reset_access_limit(&self, user: &str, actor: &str) -> Result<bool, LedgerError> {
        let rows = self
            .pool
            .query(&RESET_LIMIT_QUERY, &[&user, &actor])
            .await?;
        Ok(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }

    /// Logs the access by `actor`, and then returns the metadata that is needed to read the export.
    /// Returns `None` if the export is not ready. After an error, the access may have been logged.
    pub async fn access_archive(
        &self,
        id: Uuid,
        actor: &str,
        access: ExportAccess,
    ) -> Result<Option<ExportArchive>, LedgerError> {
        let query = match access {
            ExportAccess::Download => &LOG_DOWNLOAD_QUERY,
            ExportAccess::Review => &LOG_REVIEW_QUERY,
        };
        match self.log_access(query, id, actor).await? {
            Some(ticket) => self.query_archive(&ARCHIVE_QUERY, &ticket).await,
            None => Ok(None),
        }
    }

    /// Returns the index and ciphertext of the next few chunks of one part of an export, starting
    /// at `first_index` and using the desk's database role. A part is the data from one exported
    /// system, and `part_id` is its `ArchivePart::queue`. The result is empty if there are no more
    /// chunks or the export was deleted.
    pub async fn read_chunks_for_desk(
        &self,
        id: Uuid,
        part_id: i32,
        first_index: i32,
    ) -> Result<Vec<(i32, Vec<u8>)>, LedgerError> {
        self.query_chunks(&READ_CHUNKS_QUERY, &id, part_id, first_index)
            .await
    }

    /// Writes an audit entry and returns its ID, which is the ticket for the subsequent read.
    async fn log_access(
        &self,
        query: &Query,
        id: Uuid,
        actor: &str,
    ) -> Result<Option<i64>, LedgerError> {
        let rows = self.pool.query(query, &[&id, &actor]).await?;
        Ok(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }
}
