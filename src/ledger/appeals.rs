//! Appeals against the decision on a privacy request. An appeal is itself a request, and
//! `functions/appeals.sql` links it to the original.

use std::time::Duration;

use tokio_postgres::types::Type;
use uuid::Uuid;

use crate::json::decode_error;
use crate::pool::Query;
use crate::{EncryptedSubmission, Ledger, LedgerError};

/// Replaces the laws of an appeal in the compliance metrics, so that it does not count as a request.
pub const APPEALS_GROUP: &str = "appeals";

const MATCH_QUERY: Query = Query {
    sql: "SELECT staff.has_any_identifier($1, $2)",
    types: &[Type::UUID, Type::BYTEA_ARRAY],
    timeout: Duration::from_secs(5),
};

impl Ledger {
    /// Returns whether `appeal` has an identifier in common with the request `original`.
    pub async fn shares_identifier(
        &self,
        original: Uuid,
        appeal: &EncryptedSubmission,
    ) -> Result<bool, LedgerError> {
        // Earlier releases stored the first half of the exact spelling's hash.
        let exact = appeal.hashes.iter().map(|(_, hash)| &hash[..16]);
        let hashes: Vec<&[u8]> = appeal
            .search_hashes
            .iter()
            .map(|h| &h[..])
            .chain(exact)
            .collect();
        let rows = self.pool.query(&MATCH_QUERY, &[&original, &hashes]).await?;
        Ok(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }
}
