//! Serves released exports to the holders of portal sessions. `functions/releases.sql` checks the
//! session and the release.

use std::time::Duration;

use tokio_postgres::types::Type;
use uuid::Uuid;

use super::actions::parse_outcome;
use super::error::LedgerError;
use super::exports::RedactedBytes;
use super::json::decode_error;
use super::maintenance::update_batch_size;
use super::pool::Query;
use super::verification::SessionKey;
use super::{ActionOutcome, Ledger};

const LOG_DOWNLOAD_QUERY: Query = Query {
    sql: "SELECT request, ticket FROM gateway.log_portal_download($1)",
    types: &[Type::BYTEA],
    timeout: Duration::from_secs(5),
};
const CONFIRM_QUERY: Query = Query {
    sql: "SELECT gateway.confirm_portal_download($1)",
    ..LOG_DOWNLOAD_QUERY
};
const READ_CHUNKS_QUERY: Query = Query {
    sql: "SELECT number, ciphertext FROM gateway.released_chunks($1, $2, $3, $4)",
    types: &[Type::INT8, Type::INT4, Type::INT4, Type::INT4],
    timeout: Duration::from_secs(5),
};
const FINISH_QUERY: Query = Query {
    sql: "SELECT gateway.finish_portal_download($1)",
    types: &[Type::INT8],
    timeout: Duration::from_secs(5),
};
const REVOKE_QUERY: Query = Query {
    sql: "SELECT gateway.revoke_dead_links($1, make_interval(secs => $2), $3)",
    types: &[Type::TEXT, Type::FLOAT8, Type::INT4],
    timeout: Duration::from_secs(20),
};

/// The ID of a download's audit entry. It is valid for as long as the same release stands.
#[derive(Clone, Copy, Debug)]
pub struct DownloadTicket(i64);

impl Ledger {
    /// Writes the audit entry for a download. Returns `None` without a session, and otherwise the
    /// session's request, with a ticket if its export is released.
    pub async fn log_portal_download(
        &self,
        session: SessionKey,
    ) -> Result<Option<(Uuid, Option<DownloadTicket>)>, LedgerError> {
        let rows = self
            .pool
            .query(&LOG_DOWNLOAD_QUERY, &[&RedactedBytes(&session.0)])
            .await?;
        let row = rows.first().ok_or_else(decode_error)?;
        let (id, ticket): (Option<Uuid>, Option<i64>) = (row.try_get(0)?, row.try_get(1)?);
        Ok(id.map(|id| (id, ticket.map(DownloadTicket))))
    }

    /// Like [`Self::read_chunks`], but returns nothing once the ticket is invalid.
    pub async fn read_released_chunks(
        &self,
        ticket: DownloadTicket,
        part_id: i32,
        first_index: i32,
    ) -> Result<Vec<(i32, Vec<u8>)>, LedgerError> {
        self.query_chunks(&READ_CHUNKS_QUERY, &ticket.0, part_id, first_index)
            .await
    }

    /// Records that the whole export was sent. Returns `false` if the ticket is invalid.
    pub async fn finish_portal_download(
        &self,
        ticket: DownloadTicket,
    ) -> Result<bool, LedgerError> {
        self.query_value(&FINISH_QUERY, &[&ticket.0]).await
    }

    /// Closes the session's request. Returns `NotFound` without a session, and `TooLate` without a download.
    pub async fn confirm_portal_download(
        &self,
        session: SessionKey,
    ) -> Result<ActionOutcome, LedgerError> {
        let code: String = self
            .query_value(&CONFIRM_QUERY, &[&RedactedBytes(&session.0)])
            .await?;
        parse_outcome(Some(&code))
    }

    /// Revokes one batch of the releases that were not downloaded and do not link to `portal_url`, and
    /// returns their number. The caller has had that setting for `known_for`.
    pub async fn revoke_dead_links(
        &self,
        portal_url: Option<&str>,
        known_for: Duration,
    ) -> Result<u64, LedgerError> {
        let (seconds, max_rows) = (known_for.as_secs_f64(), update_batch_size());
        self.query_count(&REVOKE_QUERY, &[&portal_url, &seconds, &max_rows])
            .await
    }
}
