//! A bounded pool of connections to the primary, through which queries run with a timeout.
//!
//! A result counts as a success only if the commit was confirmed. After a connection fails, all
//! connections of its generation are discarded. The pool never executes a statement twice.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use deadpool::managed::{self, Metrics, Object, PoolError, RecycleError, RecycleResult};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Row, Statement};

use super::connect::{Link, Route};
use super::error::{LedgerError, SLOW, UNCONFIRMED};

/// How long a query may wait for a connection. Covers a failover with some margin.
const CONNECTION: Duration = Duration::from_secs(4);
/// The delay between attempts to find a primary.
const PAUSE: Duration = Duration::from_millis(50);

/// A SQL statement with its parameter types and timeout.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) sql: &'static str,
    pub(super) types: &'static [Type],
    pub(super) limit: Duration,
}

/// Creates and recycles the pool's connections.
#[derive(Debug)]
pub(super) struct Maker {
    route: Arc<Route>,
    /// Incremented when a connection fails. Connections of older generations are discarded, because
    /// they may lead to the same dead host.
    generation: AtomicU64,
    /// Limits the number of backends, including those of abandoned connections that are still
    /// waiting for a response.
    backends: Arc<Semaphore>,
}

impl Maker {
    /// Invalidates all connections of this generation, and forces a new search for the primary.
    fn leave(&self, generation: u64) {
        let left = self.generation.compare_exchange(
            generation,
            generation + 1,
            Ordering::AcqRel,
            Ordering::Acquire,
        );
        if left.is_ok() {
            self.route.leave();
        }
    }
}

pub(super) struct Pooled {
    link: Link,
    prepared: Mutex<HashMap<&'static str, Statement>>,
    /// Set while the outcome of the last statement is unknown. A poisoned connection is not reused.
    spoilt: bool,
}

impl managed::Manager for Maker {
    type Type = Pooled;
    type Error = LedgerError;

    async fn create(&self) -> Result<Pooled, LedgerError> {
        let permit = self.backends.clone().try_acquire_owned().map_err(|_| {
            LedgerError::Unavailable(
                "the connection limit is reached because earlier SQL statements have not returned",
            )
        })?;
        let generation = self.generation.load(Ordering::Acquire);
        let link = self.route.connect(generation, Some(permit)).await?;
        super::migrate::check(&link.client).await?;
        Ok(Pooled {
            link,
            prepared: Mutex::default(),
            spoilt: false,
        })
    }

    async fn recycle(&self, pooled: &mut Pooled, _: &Metrics) -> RecycleResult<LedgerError> {
        if pooled.link.client.is_closed() {
            self.leave(pooled.link.generation);
        }
        if pooled.spoilt || pooled.link.generation != self.generation.load(Ordering::Acquire) {
            return Err(RecycleError::message("the connection is stale"));
        }
        Ok(())
    }
}

#[derive(Clone)]
pub(super) struct Pool(managed::Pool<Maker>);

impl Pool {
    pub(super) fn new(route: Arc<Route>, connections: usize) -> anyhow::Result<Self> {
        let connections = connections.max(1);
        let maker = Maker {
            route,
            generation: AtomicU64::new(0),
            backends: Arc::new(Semaphore::new(2 * connections)),
        };
        let pool = managed::Pool::builder(maker)
            .max_size(connections)
            .queue_mode(managed::QueueMode::Lifo)
            .runtime(deadpool::Runtime::Tokio1)
            .wait_timeout(Some(CONNECTION))
            .create_timeout(Some(CONNECTION))
            .build()?;
        Ok(Self(pool))
    }

    /// Returns the number of queries that are waiting for a connection.
    pub(super) fn waiting(&self) -> usize {
        self.0.status().waiting
    }

    /// Runs a query and returns its rows. On success, its writes are as durable as the SQL function
    /// promises. Fails if the query failed, or if its success could not be confirmed within the
    /// timeouts.
    pub(super) async fn rows(
        &self,
        call: &Call,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, LedgerError> {
        let mut pooled = self.connection().await?;
        let warned = pooled.link.warnings();
        // If this future is dropped before the response arrives, the connection must not be reused.
        pooled.spoilt = true;
        let answer = match tokio::time::timeout(call.limit, pooled.query(call, parameters)).await {
            Ok(answer) => answer,
            Err(_) => Err(LedgerError::Unavailable(SLOW)),
        };
        let answer = match answer {
            // A warning means that the wait for the quorum was interrupted. The commit is visible
            // locally, but may not be durable.
            Ok(_) if pooled.link.warnings() != warned => Err(LedgerError::Unavailable(UNCONFIRMED)),
            other => other,
        };
        match &answer {
            Err(e) if e.spoils_connection() => {
                // The other connections may lead to the same dead host, and each would cost its
                // next user a timeout.
                self.0.manager().leave(pooled.link.generation);
            }
            _ => pooled.spoilt = false,
        }
        answer
    }

    /// Acquires a connection, retrying during a failover. Retries are safe because no statement has
    /// been sent yet.
    async fn connection(&self) -> Result<Object<Maker>, LedgerError> {
        let deadline = Instant::now() + CONNECTION;
        loop {
            let failed = match self.0.get().await {
                Ok(pooled) => return Ok(pooled),
                Err(PoolError::Backend(e)) => e,
                Err(PoolError::Timeout(managed::TimeoutType::Wait)) => {
                    return Err(LedgerError::Unavailable(
                        "timed out waiting for a free connection in the pool",
                    ));
                }
                Err(PoolError::Timeout(_)) => {
                    LedgerError::Unavailable("timed out connecting to the primary")
                }
                Err(
                    PoolError::Closed
                    | PoolError::NoRuntimeSpecified
                    | PoolError::PostCreateHook(_),
                ) => {
                    return Err(LedgerError::Unavailable("this process is shutting down"));
                }
            };
            let again =
                matches!(failed, LedgerError::Unavailable(_)) && Instant::now() + PAUSE < deadline;
            if !again {
                return Err(failed);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

impl Pooled {
    async fn query(
        &self,
        call: &Call,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, LedgerError> {
        let known = self.known(call.sql);
        let statement = match known {
            Some(statement) => statement,
            None => {
                let statement = self.link.client.prepare_typed(call.sql, call.types).await?;
                if let Ok(mut prepared) = self.prepared.lock() {
                    prepared.insert(call.sql, statement.clone());
                }
                statement
            }
        };
        Ok(self.link.client.query(&statement, parameters).await?)
    }

    fn known(&self, sql: &str) -> Option<Statement> {
        self.prepared.lock().ok()?.get(sql).cloned()
    }
}
