//! Tells a worker whether the second verification of an erasure comes late enough. Until a request's
//! other targets are erased, the application can copy the data from them back into a cache.

use std::time::Duration;

use tokio_postgres::types::Type;
use uuid::Uuid;

use super::Ledger;
use super::error::LedgerError;
use super::pool::Query;

const SETTLE_DELAYS_QUERY: Query = Query {
    sql: "SELECT request, seconds FROM worker.settle_delays($1, $2, $3)",
    types: &[Type::UUID_ARRAY, Type::TEXT, Type::FLOAT8],
    timeout: Duration::from_secs(2),
};

impl Ledger {
    /// Returns the requests whose other targets have not been erased for `settle_time` yet, each with the
    /// delay after which to verify `target` again.
    pub async fn settle_delays(
        &self,
        requests: &[Uuid],
        target: &str,
        settle_time: Duration,
    ) -> Result<Vec<(Uuid, Duration)>, LedgerError> {
        let seconds = settle_time.as_secs_f64();
        let rows = self
            .pool
            .query(&SETTLE_DELAYS_QUERY, &[&requests, &target, &seconds])
            .await?;
        let delays = rows.iter().map(|row| {
            let delay = Duration::try_from_secs_f64(row.try_get("seconds")?);
            Ok((row.try_get("request")?, delay.unwrap_or(settle_time)))
        });
        delays.collect()
    }
}
