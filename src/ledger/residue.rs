//! Reports the residual copies that stores still have, so that the ledger can check the dates in
//! evidence and letters when they arrive.

use jiff::Timestamp;
use serde::Serialize;
use tokio_postgres::types::{Json, Type};

use super::error::LedgerError;
use domicile_shared::postgres::Session;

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

/// Advances the targets' watermarks. Requires an observer session.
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
