//! Appeals against the decision on a privacy request. An appeal is itself a request, and
//! `functions/appeals.sql` links it to the original.

use std::time::Duration;

use serde::Deserialize;
use tokio_postgres::types::Type;
use uuid::Uuid;

use crate::json::decode_error;
use crate::model::RequestState;
use crate::operations::WaitingFor;
use crate::pool::Query;
use crate::{EncryptedSubmission, Ledger, LedgerError, RequestView};

/// Replaces the laws of an appeal in the compliance metrics, so that it does not count as a request.
pub const APPEALS_GROUP: &str = "appeals";

const MATCH_QUERY: Query = Query {
    sql: "SELECT staff.has_any_identifier($1, $2)",
    types: &[Type::UUID, Type::BYTEA_ARRAY],
    timeout: Duration::from_secs(5),
};

/// The links between an appeal and the original request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct AppealLinks {
    /// For an appeal, the request whose decision it contests.
    pub original: Option<Uuid>,
    /// For an appeal, the users who may not decide it.
    pub original_deciders: Vec<String>,
    /// For an original request, its pending or decided appeal.
    pub appealed_in: Option<Uuid>,
    /// For an original request, the number of appeals that were withdrawn or became unreadable.
    pub abandoned: u32,
}

impl RequestView {
    #[must_use]
    pub fn is_appeal(&self) -> bool {
        self.appeal.original.is_some()
    }

    /// Returns whether the request has a result that the data subject can contest. A request under a
    /// legal hold is denied in part while it stays open.
    #[must_use]
    pub fn is_appealable(&self) -> bool {
        let has_result = matches!(self.state, RequestState::Closed | RequestState::NobodyFound)
            || self.decision.is_some()
            || self.waiting_for == Some(WaitingFor::Hold);
        has_result && !self.is_appeal()
    }
}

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
            .take(appeal.hashes.len())
            .map(|h| &h[..])
            .chain(exact)
            .collect();
        let rows = self.pool.query(&MATCH_QUERY, &[&original, &hashes]).await?;
        Ok(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }
}
