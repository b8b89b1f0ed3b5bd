//! Claims the steps that neither erase nor export.

use std::time::Duration;

use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};

use crate::json::parse_variant;
use crate::pool::Query;
use crate::worker::parse_claimed_step;
use crate::{ClaimedStep, Ledger, LedgerError};
use domicile_api::rights_targets::OptOutPurpose;
use domicile_requests::operations::Operation;

const CLAIM_QUERY: Query = Query {
    sql: "SELECT * FROM worker.claim_steps($1, $2, $3, $4, $5, $6, NULL)",
    types: &[
        Type::TEXT,
        Type::TEXT,
        Type::TEXT,
        Type::TEXT,
        Type::INT4,
        Type::FLOAT8,
    ],
    timeout: Duration::from_secs(5),
};

/// A claimed step with the parameters of its operation.
#[derive(Clone)]
pub struct OperationStep {
    pub claim: ClaimedStep,
    /// The purposes of an opt-out.
    pub purposes: Vec<OptOutPurpose>,
    /// The encrypted values of a correction.
    pub correction: Option<Vec<u8>>,
}

impl Ledger {
    /// Like [`Self::claim_erasures`], for the steps of `operation`.
    pub async fn claim_operation(
        &self,
        operation: Operation,
        target: &str,
        region: &str,
        worker: &str,
        limit: u32,
        lease_duration: Duration,
    ) -> Result<Vec<OperationStep>, LedgerError> {
        let limit = i32::try_from(limit).unwrap_or(i32::MAX);
        let (operation, seconds) = (operation.as_str(), lease_duration.as_secs_f64());
        let params: [&(dyn ToSql + Sync); 6] =
            [&target, &region, &operation, &worker, &limit, &seconds];
        let rows = self.pool.query(&CLAIM_QUERY, &params).await?;
        rows.iter().map(parse_operation_step).collect()
    }
}

fn parse_operation_step(row: &Row) -> Result<OperationStep, LedgerError> {
    let purposes: Option<Vec<String>> = row.try_get("purposes")?;
    let purposes = purposes.into_iter().flatten().map(parse_variant);
    Ok(OperationStep {
        claim: parse_claimed_step(row)?,
        purposes: purposes.collect::<Result<_, _>>()?,
        correction: row.try_get("correction")?,
    })
}
