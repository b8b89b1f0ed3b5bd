//! Samples the load on the store (the PostgreSQL cluster) that hosts the ledger, so that workers
//! can yield to the store's other clients.

use std::time::{Duration, Instant};

use super::Ledger;
use super::error::LedgerError;
use super::json::decode_error;
use super::pool::Query;

const SAMPLE_LOAD_QUERY: Query = Query {
    sql: "SELECT writers, max_steps FROM worker.sample_load()",
    types: &[],
    timeout: Duration::from_secs(5),
};

/// One sample of the store's load.
#[derive(Clone, Copy, Debug)]
pub struct LoadSample {
    /// The duration of a minimal commit, including the wait for the synchronous standbys.
    pub commit_latency: Duration,
    /// A fingerprint of the open write transactions of applications, gateways and desks, in any
    /// database of the store. `None` if there are none.
    pub writers: Option<i64>,
    /// An upper bound of the number of open steps in this ledger.
    pub max_steps: u64,
}

impl Ledger {
    /// Samples the store's load with one commit. Requires the worker's privileges.
    pub async fn sample_load(&self) -> Result<LoadSample, LedgerError> {
        let started_at = Instant::now();
        let rows = self.pool.query(&SAMPLE_LOAD_QUERY, &[]).await?;
        let row = rows.first().ok_or_else(decode_error)?;
        Ok(LoadSample {
            commit_latency: started_at.elapsed(),
            writers: row.try_get(0)?,
            max_steps: row.try_get::<_, i64>(1)?.unsigned_abs(),
        })
    }
}
