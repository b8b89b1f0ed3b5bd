//! Reports the residual copies that targets still have, so that the ledger can check the dates in
//! evidence and letters when they arrive.

use std::time::Duration;

use jiff::Timestamp;
use serde::Serialize;
use serde_json::json;
use tokio_postgres::types::{Json, ToSql, Type};

use super::Ledger;
use super::error::LedgerError;
use super::json::decode_error;
use super::pool::Query;
use domicile_requests::residue::ResidueBound;
use domicile_requests::workflow_file::{System, Target};
use domicile_shared::postgres::Session;

const REPORT_BOUNDS_QUERY: Query = Query {
    sql: "SELECT worker.report_residue($1, $2, $3, $4)",
    types: &[Type::TEXT, Type::TEXT, Type::BOOL, Type::JSONB],
    timeout: Duration::from_secs(5),
};

/// The state of the store that a target names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ResidueReport {
    pub target: String,
    /// Data that was erased before this time has left the instances' files. `None` if unconfirmed.
    pub cleaned_before: Option<Timestamp>,
    /// When the oldest copy of those files, such as a backup, was made. `None` if there is no copy.
    pub copies_since: Option<Timestamp>,
    /// Why copies would outlast their date, with the remedy. Shown only if they do.
    pub cause: String,
}

/// Advances the stores' watermarks, and collects the dates of all targets. Requires an observer
/// session.
pub async fn report_residue(
    session: &Session,
    reports: &[ResidueReport],
) -> Result<(), LedgerError> {
    let sql = "SELECT observer.report_residue($1)";
    session
        .client
        .query_typed(sql, &[(&Json(reports), Type::JSONB)])
        .await?;
    Ok(())
}

impl Ledger {
    /// Replaces the bounds of `target`. Returns false, and stores nothing, if the ledger has other
    /// rules for it.
    pub async fn report_residue_bounds(
        &self,
        target: &Target,
        bounds: &[ResidueBound],
    ) -> Result<bool, LedgerError> {
        // Kafka accepts periods that would overflow a timestamp.
        let seconds = |period: Duration| period.as_secs().min(u32::MAX.into());
        let bounds = bounds.iter().map(|bound| {
            json!({"place": bound.place, "seconds": bound.period.map(seconds), "cause": bound.cause})
        });
        let bounds = Json(bounds.collect::<Vec<_>>());
        let has_store = matches!(target.system, System::PostgreSql { store: Some(_), .. });
        let digest = target.rules_digest();
        let params: [&(dyn ToSql + Sync); 4] = [&target.name, &digest, &has_store, &bounds];
        let rows = self.pool.query(&REPORT_BOUNDS_QUERY, &params).await?;
        Ok(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }
}
