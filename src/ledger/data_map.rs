//! Passes each target's tables and omissions from the workers to the desk.

use std::time::Duration;

use serde::Deserialize;
use tokio_postgres::types::{Json, Type};
use uuid::Uuid;

use crate::json::decode_json;
use crate::pool::Query;
use crate::standby_reads::{LedgerReader, ReadResult, select_with_lsn};
use crate::{Ledger, LedgerError};
use domicile_requests::content_scan::ScanStatus;
use domicile_requests::data_map::MappedTable;
use domicile_requests::model::Omission;

const TIMEOUT: Duration = Duration::from_secs(5);
const PUBLISH_QUERY: Query = Query {
    sql: "SELECT worker.publish_data_map($1, $2)",
    types: &[Type::TEXT, Type::JSONB],
    timeout: TIMEOUT,
};
const READ_QUERY: Query = Query {
    sql: select_with_lsn!("desk.data_map($1)"),
    types: &[Type::TEXT],
    timeout: TIMEOUT,
};
const FINISH_QUERY: Query = Query {
    sql: "SELECT desk.finish_with_omissions($1, $2)",
    types: &[Type::UUID, Type::TEXT],
    timeout: TIMEOUT,
};

#[derive(Debug, Deserialize)]
pub struct TargetMap {
    /// Empty unless a worker has checked a SQL target.
    pub tables: Vec<MappedTable>,
    pub omissions: Vec<Omission>,
    /// The scans of all targets.
    pub scans: Vec<ScanStatus>,
}

impl Ledger {
    pub async fn publish_data_map(
        &self,
        target: &str,
        tables: &[MappedTable],
    ) -> Result<(), LedgerError> {
        self.pool
            .query(&PUBLISH_QUERY, &[&target, &Json(tables)])
            .await
            .map(drop)
    }

    /// Lets a request finish that only omissions block. Safe to repeat.
    pub async fn finish_with_omissions(
        &self,
        request: Uuid,
        actor: &str,
    ) -> Result<(), LedgerError> {
        self.pool
            .query(&FINISH_QUERY, &[&request, &actor])
            .await
            .map(drop)
    }
}

impl LedgerReader {
    pub async fn data_map(&self, target: &str) -> Result<ReadResult<TargetMap>, LedgerError> {
        self.query(&READ_QUERY, vec![Box::new(target.to_owned())])
            .await?
            .try_map(decode_json)
    }
}
