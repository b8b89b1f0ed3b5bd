//! Runs read queries on the primary, falls back to standbys, and bounds the staleness of each
//! result.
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
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_postgres::types::ToSql;

use super::connect::Route;
use super::error::LedgerError;
use super::pool::{Call, Pool};
use domicile_shared::postgres::Database;

/// The maximum age at which a result counts as current.
pub const FRESH: Duration = Duration::from_secs(5);
/// How long to wait for the primary before also querying the other instances.
const PATIENCE: Duration = Duration::from_millis(150);
/// How long to wait for a fresh result once a stale one is available.
const GRACE: Duration = Duration::from_secs(1);
/// How long to wait for any result.
const LIMIT: Duration = Duration::from_secs(3);
/// The interval at which the primary's LSN is sampled.
const NOTED: Duration = Duration::from_secs(1);
const KEPT: usize = 1_200;

/// Builds a query that returns the instance's recovery state and LSN before the given expression.
/// Using one statement keeps the LSN and the result within milliseconds of each other.
macro_rules! from_any {
    ($sql:literal) => {
        concat!(
            "SELECT pg_is_in_recovery(), (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
             ELSE pg_current_wal_lsn() END - '0/0')::bigint, ",
            $sql
        )
    };
}
pub(super) use from_any;

/// Returns only the recovery state and the LSN.
const PLACE: Call = Call {
    sql: from_any!("NULL::jsonb"),
    types: &[],
    limit: Duration::from_secs(2),
};

/// A query result and the time up to which it is known to be complete.
#[derive(Clone, Debug)]
pub struct Answer<T> {
    pub what: T,
    /// The result includes every commit from before this time. `None` if its age is unknown.
    pub as_of: Option<Instant>,
}

impl<T> Answer<T> {
    /// Returns an upper bound on the result's age, if one is known.
    #[must_use]
    pub fn age(&self) -> Option<Duration> {
        self.as_of.map(|at| at.elapsed())
    }

    /// Returns whether the result is at most [`MAX_FRESH_AGE`] old.
    #[must_use]
    pub fn is_fresh(&self) -> bool {
        self.age().is_some_and(|age| age <= FRESH)
    }

    /// Converts the value and keeps `as_of`.
    pub fn read<R, E>(self, how: impl FnOnce(T) -> Result<R, E>) -> Result<Answer<R>, E> {
        Ok(Answer {
            what: how(self.what)?,
            as_of: self.as_of,
        })
    }
}

/// Query parameters that can outlive the caller. A query on a slow instance runs to completion,
/// because a connection that is abandoned mid-query cannot be reused.
pub(super) type Parameters = Vec<Box<dyn ToSql + Sync + Send>>;

/// A read-only client with a connection pool for each instance of the ledger's store.
#[derive(Clone)]
pub struct Instances(Arc<Shared>);

struct Shared {
    pools: Vec<Pool>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// The index of the instance that last reported being the primary.
    primary: Option<usize>,
    notes: Notes,
}

/// Samples of the primary's LSN, oldest first.
#[derive(Default)]
struct Notes(VecDeque<(i64, Instant)>);

impl Notes {
    /// Records that the primary had reached `lsn` at time `at`.
    fn note(&mut self, place: i64, at: Instant) {
        let last = self.0.back().map(|(_, at)| *at);
        if last.is_some_and(|last| at < last + NOTED / 2) {
            return;
        }
        if self.0.len() >= KEPT {
            self.0.pop_front();
        }
        self.0.push_back((place, at));
    }

    /// Returns the time up to which an instance that has replayed to `lsn` is complete.
    fn as_of(&self, place: i64) -> Option<Instant> {
        let reached = self.0.iter().rev().find(|(noted, _)| *noted <= place);
        reached.map(|(_, at)| *at)
    }
}

impl Instances {
    /// Creates a client that opens up to `max_connections` connections per instance on demand.
    /// Certificates are read from `tls_dir` for every new connection.
    ///
    /// Fails if `database` lists no hosts.
    pub fn new(
        database: &Database,
        user: &str,
        tls: &Path,
        connections: usize,
        application_name: &str,
    ) -> anyhow::Result<Self> {
        anyhow::ensure!(
            !database.hosts.is_empty(),
            "no hosts are configured for the ledger"
        );
        let pool = |host: &String| {
            let one = Database {
                hosts: vec![host.clone()],
                ..database.clone()
            };
            let route = Route::new(&one, user, tls, application_name)?.or_standby();
            Pool::new(Arc::new(route), connections)
        };
        Ok(Self(Arc::new(Shared {
            pools: database
                .hosts
                .iter()
                .map(pool)
                .collect::<anyhow::Result<_>>()?,
            known: Mutex::default(),
        })))
    }

    /// Samples the primary's LSN every second. Never returns.
    pub async fn follow(&self) {
        loop {
            // If the cached host is no longer the primary, the query fans out to all instances and
            // finds the new one.
            let _ = self.ask(&PLACE, Vec::new()).await;
            sleep(NOTED).await;
        }
    }

    /// Returns the freshest result that arrives within the timeout.
    pub(super) async fn ask(
        &self,
        call: &'static Call,
        parameters: Parameters,
    ) -> Result<Answer<Value>, LedgerError> {
        let parameters = Arc::new(parameters);
        let all = 0..self.0.pools.len();
        let first = self.known().primary;
        let mut rest: Vec<usize> = all.filter(|host| Some(*host) != first).collect();
        let ask = |host| self.clone().begin(host, call, parameters.clone());
        let mut under_way: FuturesUnordered<_> = first.into_iter().filter_map(ask).collect();
        let mut others_at = Instant::now() + first.map_or(Duration::ZERO, |_| PATIENCE);
        let mut until = Instant::now() + LIMIT;
        let mut best: Option<Answer<Value>> = None;
        let mut trouble = LedgerError::Unavailable("no instance responded");
        while !rest.is_empty() || !under_way.is_empty() {
            tokio::select! {
                Some(answer) = under_way.next() => match answer {
                    Ok(Ok(answer)) if answer.is_fresh() => return Ok(answer),
                    Ok(Ok(answer)) => {
                        until = until.min(Instant::now() + GRACE);
                        if best.as_ref().is_none_or(|best| best.as_of < answer.as_of) {
                            best = Some(answer);
                        }
                        others_at = Instant::now();
                    }
                    Ok(Err(e)) => {
                        trouble = e;
                        others_at = Instant::now();
                    }
                    Err(_) => {}
                },
                () = sleep_until(others_at), if !rest.is_empty() => {
                    under_way.extend(rest.drain(..).filter_map(ask));
                }
                () = sleep_until(until) => break,
            }
        }
        best.ok_or(trouble)
    }

    /// Queries one instance in a separate task, which completes even if the caller stops waiting.
    fn begin(
        self,
        host: usize,
        call: &'static Call,
        parameters: Arc<Parameters>,
    ) -> Option<JoinHandle<Result<Answer<Value>, LedgerError>>> {
        let pool = self.0.pools.get(host)?.clone();
        Some(tokio::spawn(async move {
            let asked = Instant::now();
            let all: Vec<&(dyn ToSql + Sync)> = parameters
                .iter()
                .map(|p| &**p as &(dyn ToSql + Sync))
                .collect();
            let rows = pool.rows(call, &all).await;
            let heard = rows.and_then(|rows| {
                let row = rows
                    .first()
                    .ok_or(LedgerError::Unavailable("the query returned no rows"))?;
                let place: Option<i64> = row.try_get(1)?;
                let what: Option<Value> = row.try_get(2)?;
                Ok((
                    row.try_get::<_, bool>(0)?,
                    place,
                    what.unwrap_or(Value::Null),
                ))
            });
            let mut known = self.known();
            match heard {
                Ok((false, place, what)) => {
                    known.primary = Some(host);
                    if let Some(place) = place {
                        known.notes.note(place, asked);
                    }
                    Ok(Answer {
                        what,
                        as_of: Some(asked),
                    })
                }
                Ok((true, place, what)) => {
                    known.primary.take_if(|primary| *primary == host);
                    let as_of = place.and_then(|place| known.notes.as_of(place));
                    Ok(Answer { what, as_of })
                }
                Err(e) => {
                    known.primary.take_if(|primary| *primary == host);
                    Err(e)
                }
            }
        }))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_standby_is_as_new_as_the_last_note_that_it_has_reached() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut notes = Notes::default();
        assert_eq!(notes.as_of(i64::MAX), None, "the age is unknown without samples");
        for (place, seconds) in [(100, 0), (200, 1), (200, 2), (300, 3)] {
            notes.note(place, at(seconds));
        }
        assert_eq!(notes.as_of(99), None);
        assert_eq!(notes.as_of(199), Some(at(0)));
        // While the primary is idle, a caught-up standby stays current.
        assert_eq!(notes.as_of(200), Some(at(2)));
        assert_eq!(notes.as_of(5_000), Some(at(3)));
    }

    #[tokio::test(start_paused = true)]
    async fn notes_are_taken_by_the_second_and_do_not_grow_for_ever() {
        let (begin, mut notes) = (Instant::now(), Notes::default());
        for tenth in 0..100_000_u32 {
            notes.note(i64::from(tenth), begin + NOTED / 10 * tenth);
        }
        assert_eq!(notes.0.len(), KEPT);
    }
}
