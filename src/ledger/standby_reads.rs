//! Runs the web console's reads and the gateway's lookups on the ledger. Falls back from the
//! primary to standbys, and bounds the staleness of each result.
//!
//! The primary is queried first, and all other instances if it does not respond promptly. A standby
//! cannot measure its own staleness, because its clock advances even while it receives no WAL. The
//! client therefore samples the primary's LSN every second. A standby that has replayed up to a
//! sampled LSN has every commit from before that sample.
//!
//! A stale result is returned only if no fresh one arrives in time. This module never writes.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_postgres::types::ToSql;

use super::connect::PrimaryConnector;
use super::error::LedgerError;
use super::pool::{Pool, Query};
use domicile_shared::postgres::StoreDatabase;

/// The maximum age at which a result counts as current.
pub const MAX_FRESH_AGE: Duration = Duration::from_secs(5);
/// How long to wait for the primary before also querying the other instances.
const HEDGE_DELAY: Duration = Duration::from_millis(150);
/// How long to wait for a fresh result once a stale one is available.
const FRESH_RESULT_GRACE: Duration = Duration::from_secs(1);
/// How long to wait for any result.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which the primary's LSN is sampled.
const LSN_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_LSN_SAMPLES: usize = 1_200;

/// Builds a query that returns the instance's recovery state and LSN before the given expression.
/// Using one statement keeps the LSN and the result within milliseconds of each other.
macro_rules! select_with_lsn {
    ($sql:literal) => {
        concat!(
            "SELECT pg_is_in_recovery(), (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
             ELSE pg_current_wal_lsn() END - '0/0')::bigint, ",
            $sql
        )
    };
}
pub(super) use select_with_lsn;

/// Returns only the recovery state and the LSN.
const LSN_QUERY: Query = Query {
    sql: select_with_lsn!("NULL::jsonb"),
    types: &[],
    timeout: Duration::from_secs(2),
};

/// A query result and the time up to which it is known to be complete.
#[derive(Clone, Debug)]
pub struct ReadResult<T> {
    pub value: T,
    /// The result includes every commit from before this time. `None` if its age is unknown.
    pub as_of: Option<Instant>,
}

impl<T> ReadResult<T> {
    /// Returns an upper bound on the result's age, if one is known.
    #[must_use]
    pub fn age(&self) -> Option<Duration> {
        self.as_of.map(|at| at.elapsed())
    }

    /// Returns whether the result is at most [`MAX_FRESH_AGE`] old.
    #[must_use]
    pub fn is_fresh(&self) -> bool {
        self.age().is_some_and(|age| age <= MAX_FRESH_AGE)
    }

    /// Converts the value and keeps `as_of`.
    pub fn try_map<R, E>(
        self,
        convert: impl FnOnce(T) -> Result<R, E>,
    ) -> Result<ReadResult<R>, E> {
        Ok(ReadResult {
            value: convert(self.value)?,
            as_of: self.as_of,
        })
    }
}

/// Query parameters that can outlive the caller. A query on a slow instance runs to completion,
/// because a connection that is abandoned mid-query cannot be reused.
pub(super) type OwnedParams = Vec<Box<dyn ToSql + Sync + Send>>;

/// A read-only client with a connection pool for each PostgreSQL instance that hosts the ledger.
#[derive(Clone)]
pub struct LedgerReader(Arc<ReaderInner>);

struct ReaderInner {
    /// Each instance's pool, with one permit for each of its connections.
    pools: Vec<(Pool, Arc<Semaphore>)>,
    state: Mutex<ReplicationState>,
}

#[derive(Default)]
struct ReplicationState {
    /// The index of the instance that last reported being the primary.
    primary: Option<usize>,
    lsn_history: LsnHistory,
}

/// Samples of the primary's LSN, each with the time at which it was taken, oldest first.
#[derive(Default)]
struct LsnHistory(VecDeque<(i64, Instant)>);

impl LsnHistory {
    /// Records that the primary had reached `lsn` at time `at`.
    fn record(&mut self, lsn: i64, at: Instant) {
        let last = self.0.back().map(|(_, at)| *at);
        if last.is_some_and(|last| at < last + LSN_SAMPLE_INTERVAL / 2) {
            return;
        }
        if self.0.len() >= MAX_LSN_SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back((lsn, at));
    }

    /// Returns the time up to which an instance that has replayed to `lsn` is complete.
    fn as_of(&self, lsn: i64) -> Option<Instant> {
        let reached = self
            .0
            .iter()
            .rev()
            .find(|(sampled_lsn, _)| *sampled_lsn <= lsn);
        reached.map(|(_, at)| *at)
    }
}

impl LedgerReader {
    /// Creates a client that opens up to `max_connections` connections per instance on demand.
    /// Certificates are read from `tls_dir` for every new connection.
    ///
    /// Fails if `database` lists no hosts.
    pub fn new(
        database: &StoreDatabase,
        user: &str,
        tls_dir: &Path,
        max_connections: usize,
        application_name: &str,
    ) -> anyhow::Result<Self> {
        anyhow::ensure!(
            !database.hosts.is_empty(),
            "no hosts are configured for the ledger"
        );
        let pool = |host: &String| {
            let single_host = StoreDatabase {
                hosts: vec![host.clone()],
                ..database.clone()
            };
            let connector = PrimaryConnector::new(&single_host, user, tls_dir, application_name)?
                .allow_standby();
            let permits = Arc::new(Semaphore::new(max_connections.max(1)));
            anyhow::Ok((Pool::new(Arc::new(connector), max_connections)?, permits))
        };
        Ok(Self(Arc::new(ReaderInner {
            pools: database
                .hosts
                .iter()
                .map(pool)
                .collect::<anyhow::Result<_>>()?,
            state: Mutex::default(),
        })))
    }

    /// Samples the primary's LSN every second. Never returns.
    pub async fn track_primary_lsn(&self) {
        loop {
            // If the cached host is no longer the primary, the query fans out to all instances and
            // finds the new one.
            let _ = self.query(&LSN_QUERY, Vec::new()).await;
            sleep(LSN_SAMPLE_INTERVAL).await;
        }
    }

    /// Returns the freshest result that arrives within the timeout.
    pub(super) async fn query(
        &self,
        query: &'static Query,
        params: OwnedParams,
    ) -> Result<ReadResult<Value>, LedgerError> {
        let params = Arc::new(params);
        let hosts = 0..self.0.pools.len();
        let primary = self.lock_state().primary;
        let mut remaining: Vec<usize> = hosts.filter(|host| Some(*host) != primary).collect();
        let spawn = |host| self.clone().query_instance(host, query, params.clone());
        let mut in_flight: FuturesUnordered<_> = primary.into_iter().map(spawn).collect();
        let mut hedge_at = Instant::now() + primary.map_or(Duration::ZERO, |_| HEDGE_DELAY);
        let mut deadline = Instant::now() + READ_TIMEOUT;
        let mut best: Option<ReadResult<Value>> = None;
        let mut last_error = LedgerError::Unavailable("no instance responded");
        while !remaining.is_empty() || !in_flight.is_empty() {
            tokio::select! {
                Some(result) = in_flight.next() => match result {
                    Some(Ok(result)) if result.is_fresh() => return Ok(result),
                    Some(Ok(result)) => {
                        deadline = deadline.min(Instant::now() + FRESH_RESULT_GRACE);
                        if best.as_ref().is_none_or(|best| best.as_of < result.as_of) {
                            best = Some(result);
                        }
                        hedge_at = Instant::now();
                    }
                    Some(Err(e)) => {
                        last_error = e;
                        hedge_at = Instant::now();
                    }
                    None => {}
                },
                () = sleep_until(hedge_at), if !remaining.is_empty() => {
                    // Until the primary responds again, other queries need not wait for it. The
                    // pool takes several seconds to report a primary that is down.
                    self.lock_state().primary.take_if(|host| Some(*host) == primary);
                    in_flight.extend(remaining.drain(..).map(spawn));
                }
                () = sleep_until(deadline) => break,
            }
        }
        best.ok_or(last_error)
    }

    /// Queries one instance in a separate task, which completes even if the caller stops waiting.
    /// The task starts only when a connection is free, so that abandoned queries cannot pile up at
    /// an instance that is down.
    async fn query_instance(
        self,
        host: usize,
        query: &'static Query,
        params: Arc<OwnedParams>,
    ) -> Option<Result<ReadResult<Value>, LedgerError>> {
        let (pool, permits) = self.0.pools.get(host)?.clone();
        let permit = permits.acquire_owned().await.ok()?;
        let task = tokio::spawn(async move {
            let _permit = permit;
            let sent_at = Instant::now();
            let param_refs: Vec<&(dyn ToSql + Sync)> =
                params.iter().map(|p| &**p as &(dyn ToSql + Sync)).collect();
            let rows = pool.query(query, &param_refs).await;
            let response = rows.and_then(|rows| {
                let row = rows
                    .first()
                    .ok_or(LedgerError::Unavailable("the query returned no rows"))?;
                let lsn: Option<i64> = row.try_get(1)?;
                let value: Option<Value> = row.try_get(2)?;
                Ok((
                    row.try_get::<_, bool>(0)?,
                    lsn,
                    value.unwrap_or(Value::Null),
                ))
            });
            let mut state = self.lock_state();
            match response {
                Ok((false, lsn, value)) => {
                    state.primary = Some(host);
                    if let Some(lsn) = lsn {
                        state.lsn_history.record(lsn, sent_at);
                    }
                    Ok(ReadResult {
                        value,
                        as_of: Some(sent_at),
                    })
                }
                Ok((true, lsn, value)) => {
                    state.primary.take_if(|primary| *primary == host);
                    let as_of = lsn.and_then(|lsn| state.lsn_history.as_of(lsn));
                    Ok(ReadResult { value, as_of })
                }
                Err(e) => {
                    state.primary.take_if(|primary| *primary == host);
                    Err(e)
                }
            }
        });
        task.await.ok()
    }

    fn lock_state(&self) -> MutexGuard<'_, ReplicationState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn standby_is_current_as_of_last_replayed_sample() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut history = LsnHistory::default();
        assert_eq!(
            history.as_of(i64::MAX),
            None,
            "the age is unknown without samples"
        );
        for (lsn, seconds) in [(100, 0), (200, 1), (200, 2), (300, 3)] {
            history.record(lsn, at(seconds));
        }
        assert_eq!(history.as_of(99), None);
        assert_eq!(history.as_of(199), Some(at(0)));
        // While the primary is idle, a caught-up standby stays current.
        assert_eq!(history.as_of(200), Some(at(2)));
        assert_eq!(history.as_of(5_000), Some(at(3)));
    }

    #[tokio::test(start_paused = true)]
    async fn lsn_history_is_bounded() {
        let (start, mut history) = (Instant::now(), LsnHistory::default());
        for tenth in 0..100_000_u32 {
            history.record(i64::from(tenth), start + LSN_SAMPLE_INTERVAL / 10 * tenth);
        }
        assert_eq!(history.0.len(), MAX_LSN_SAMPLES);
    }
}
