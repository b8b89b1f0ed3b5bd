//! The operations with which staff work on open privacy requests. The gateway (the HTTPS API) and
//! the desk share them, including their validation and their error messages.
//!
//! This module defines the session. [`crate::assignment`], [`crate::notes`],
//! [`crate::corrections`], [`crate::manual_tasks`] and [`crate::case_files`] add the operations,
//! each of which is safe to repeat and waits out a failover.

use std::time::Duration;

use tokio_postgres::Row;
use tokio_postgres::types::{FromSqlOwned, ToSql, Type};
use uuid::Uuid;

use crate::encryption::{CryptoError, Keyring, WrappedKey};
use crate::json::decode_error;
use crate::pool::Query;
use crate::{Ledger, LedgerError, retry_while_unavailable};

/// How long each statement is retried while the ledger is unavailable.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

const REQUEST_KEY_QUERY: Query = Query {
    sql: "SELECT epoch, wrapped_key FROM staff.request_key($1)",
    types: &[Type::UUID],
    timeout: Duration::from_secs(3),
};

const REQUEST_CLOSED: &str = "the request is closed";
pub(crate) const NO_UPLOAD_TASK: &str = "the request has no open task at this target that takes a file, and an uploaded file cannot be replaced; check the status of its steps";

/// A failed operation. No message quotes the user's input.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CaseworkError {
    #[error("invalid {field}: {remedy}")]
    Invalid { field: &'static str, remedy: String },
    #[error("the request does not exist")]
    NotFound,
    /// The request's state does not allow the operation.
    #[error("{0}")]
    Conflict(&'static str),
    #[error("you have viewed 500 data subjects in the past hour, which is the limit per user")]
    RateLimited,
    #[error(transparent)]
    Crypto(#[from] CryptoError),
    #[error(transparent)]
    Ledger(#[from] LedgerError),
}

impl CaseworkError {
    pub fn invalid(field: &'static str, remedy: impl Into<String>) -> Self {
        let remedy = remedy.into();
        Self::Invalid { field, remedy }
    }
}

impl From<tokio_postgres::Error> for CaseworkError {
    fn from(error: tokio_postgres::Error) -> Self {
        Self::Ledger(error.into())
    }
}

/// The session of one user, whom the caller has authorized.
pub struct Casework {
    /// A client with the gateway's or the desk's role.
    pub ledger: Ledger,
    pub keyring: Keyring,
    /// The user's name in the audit log.
    pub actor: String,
}

impl Casework {
    pub(crate) async fn query(
        &self,
        query: &Query,
        params: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, LedgerError> {
        retry_while_unavailable(RETRY_TIMEOUT, || self.ledger.pool.query(query, params)).await
    }

    pub(crate) async fn query_value<T: FromSqlOwned>(
        &self,
        query: &Query,
        params: &[&(dyn ToSql + Sync)],
    ) -> Result<T, LedgerError> {
        let rows = self.query(query, params).await?;
        Ok(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }

    /// Runs a function that changes one request, and decodes its result code.
    pub(crate) async fn apply(
        &self,
        query: &Query,
        params: &[&(dyn ToSql + Sync)],
    ) -> Result<(), CaseworkError> {
        let conflict = match &*self.query_value::<String>(query, params).await? {
            "changed" | "already" => return Ok(()),
            "unknown" => return Err(CaseworkError::NotFound),
            "closed" => REQUEST_CLOSED,
            "too-many-notes" => "the request has 100 notes, which is the limit",
            "not-a-correction" => "the request is not a correction request",
            "not-approved" => "the request awaits approval; approve it first",
            "no-targets" => {
                "no target takes corrections; make the correction yourself, and then close the request"
            }
            "in-progress" => "a worker is sending the previous values; try again in a minute",
            "own-decision" => {
                "you decided the original request, so another user must decide the appeal"
            }
            "no-pending-erasure" => {
                "a selected target has no pending erasure, or has already started it; check the status of the request's steps"
            }
            "no-new-targets" => "no erasure waits for the review of an exception",
            "hold-released" => "the legal hold was released; place a new one",
            "hold-id-reused" => {
                "this idempotency key or form was used for a different or a released hold; use a new key, or reload the form"
            }
            "nothing-retained" => "the legal hold is active, or no exception retained data for it",
            "not-resubmitted" => {
                "no deletion request for this data subject was submitted since the release; submit one first"
            }
            "no-task" => NO_UPLOAD_TASK,
            _ => return Err(decode_error().into()),
        };
        Err(CaseworkError::Conflict(conflict))
    }

    pub(crate) async fn request_key(&self, request: Uuid) -> Result<WrappedKey, CaseworkError> {
        let rows = self.query(&REQUEST_KEY_QUERY, &[&request]).await?;
        let row = rows.first().ok_or(CaseworkError::NotFound)?;
        let bytes: Option<Vec<u8>> = row.try_get(1)?;
        Ok(WrappedKey {
            request,
            bytes: bytes.ok_or(CaseworkError::Conflict(REQUEST_CLOSED))?,
            epoch: row.try_get(0)?,
        })
    }
}

/// Returns whether `text` is one line of 1 to `max_chars` characters.
pub(crate) fn is_single_line(text: &str, max_chars: usize) -> bool {
    (1..=max_chars).contains(&text.chars().count()) && !text.contains(char::is_control)
}
