//! Provides a bounded pool of connections to the PostgreSQL primary of the ledger, and runs queries
//! on them with a timeout.
//!
//! A statement whose wait for the synchronous standbys was interrupted counts as failed. After a
//! connection fails, all connections of its generation (those opened since the previous failure)
//! are discarded. The pool never executes a statement twice.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use deadpool::managed::{self, Metrics, Object, PoolError, RecycleError, RecycleResult};
use futures::FutureExt as _;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Row, Statement};

use super::connect::{LedgerConnection, PrimaryConnector};
use super::error::{COMMIT_UNCONFIRMED, LedgerError, NOT_PRIMARY, RESPONSE_TIMED_OUT};

/// How long a query may wait for a connection. Covers a failover with some margin.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(4);
/// The delay between attempts to find a primary.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// A SQL statement with its parameter types and timeout.
#[derive(Debug)]
pub(super) struct Query {
    pub(super) sql: &'static str,
    pub(super) types: &'static [Type],
    pub(super) timeout: Duration,
}

/// Creates and recycles the pool's connections.
#[derive(Debug)]
pub(super) struct ConnectionManager {
    connector: Arc<PrimaryConnector>,
    /// Incremented when a connection fails. Connections of older generations are discarded, because
    /// they may lead to the same dead host.
    generation: AtomicU64,
    /// Limits the number of backends, including those of abandoned connections that are still
    /// waiting for a response.
    backend_permits: Arc<Semaphore>,
}

impl ConnectionManager {
    /// Invalidates all connections of the same generation as `failed`.
    fn retire_generation(&self, failed: &LedgerConnection) {
        let current = self
            .generation
            .fetch_max(failed.generation + 1, Ordering::AcqRel);
        if current == failed.generation {
            self.connector.forget_primary(failed.primary);
        }
    }
}

pub(super) struct PooledConnection {
    connection: LedgerConnection,
    /// The prepared statements, by SQL text.
    prepared: Mutex<HashMap<&'static str, Statement>>,
    /// Set while the outcome of the last statement is unknown. A poisoned connection is not reused.
    poisoned: bool,
}

impl managed::Manager for ConnectionManager {
    type Type = PooledConnection;
    type Error = LedgerError;

    async fn create(&self) -> Result<PooledConnection, LedgerError> {
        let permit = self.backend_permits.clone().try_acquire_owned().map_err(|_| {
            LedgerError::Unavailable(
                "the connection limit is reached because earlier SQL statements have not returned",
            )
        })?;
        let generation = self.generation.load(Ordering::Acquire);
        let connection = self.connector.connect(generation, Some(permit)).await?;
        super::migrate::check_compatibility(&connection.client).await?;
        Ok(PooledConnection {
            connection,
            prepared: Mutex::default(),
            poisoned: false,
        })
    }

    async fn recycle(
        &self,
        pooled: &mut PooledConnection,
        _: &Metrics,
    ) -> RecycleResult<LedgerError> {
        if pooled.connection.client.is_closed() {
            self.retire_generation(&pooled.connection);
        }
        if pooled.poisoned
            || pooled.connection.generation != self.generation.load(Ordering::Acquire)
        {
            return Err(RecycleError::message("the connection is stale"));
        }
        Ok(())
    }
}

#[derive(Clone)]
pub(super) struct Pool(managed::Pool<ConnectionManager>);

impl Pool {
    pub(super) fn new(
        connector: Arc<PrimaryConnector>,
        max_connections: usize,
    ) -> anyhow::Result<Self> {
        let max_connections = max_connections.max(1);
        let manager = ConnectionManager {
            connector,
            generation: AtomicU64::new(0),
            backend_permits: Arc::new(Semaphore::new(2 * max_connections)),
        };
        let pool = managed::Pool::builder(manager)
            .max_size(max_connections)
            .queue_mode(managed::QueueMode::Lifo)
            .runtime(deadpool::Runtime::Tokio1)
            .wait_timeout(Some(ACQUIRE_TIMEOUT))
            .create_timeout(Some(ACQUIRE_TIMEOUT))
            .build()?;
        Ok(Self(pool))
    }

    /// Returns the number of queries that are waiting for a connection.
    pub(super) fn queued_queries(&self) -> usize {
        self.0.status().waiting
    }

    /// Runs a query and returns its rows. On success, its writes are as durable as the SQL function
    /// promises. Fails if the query failed, or if its success could not be confirmed within the
    /// timeouts.
    pub(super) async fn query(
        &self,
        query: &Query,
        params: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, LedgerError> {
        let mut pooled = self.acquire().await?;
        let warnings_before = pooled.connection.warning_count();
        // If this future is dropped before the response arrives, the connection must not be reused.
        pooled.poisoned = true;
        let connector = &self.0.manager().connector;
        let result = tokio::select! {
            biased;
            result = pooled.query(query, params) => result,
            () = tokio::time::sleep(query.timeout) => Err(LedgerError::Unavailable(RESPONSE_TIMED_OUT)),
            () = connector.wait_for_successor(pooled.connection.primary).boxed() => Err(LedgerError::Unavailable(NOT_PRIMARY)),
        };
        let result = match result {
            // A warning means that the wait for the quorum was interrupted. The commit is visible
            // locally, but may not be durable.
            Ok(_) if pooled.connection.warning_count() != warnings_before => {
                Err(LedgerError::Unavailable(COMMIT_UNCONFIRMED))
            }
            other => other,
        };
        match &result {
            Err(e) if e.invalidates_connection() => {
                // The other connections may lead to the same dead host, and each would cost its
                // next user a timeout.
                self.0.manager().retire_generation(&pooled.connection);
            }
            _ => {
                pooled.poisoned = false;
                connector.record_response();
            }
        }
        result
    }

    /// Acquires a connection, retrying during a failover. Retries are safe because no statement has
    /// been sent yet.
    async fn acquire(&self) -> Result<Object<ConnectionManager>, LedgerError> {
        let deadline = Instant::now() + ACQUIRE_TIMEOUT;
        loop {
            let error = match self.0.get().await {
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
            let should_retry = matches!(error, LedgerError::Unavailable(_))
                && Instant::now() + RECONNECT_DELAY < deadline;
            if !should_retry {
                return Err(error);
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }
}

impl PooledConnection {
    async fn query(
        &self,
        query: &Query,
        params: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, LedgerError> {
        let cached = self.cached_statement(query.sql);
        let statement = match cached {
            Some(statement) => statement,
            None => {
                let statement = self
                    .connection
                    .client
                    .prepare_typed(query.sql, query.types)
                    .await?;
                if let Ok(mut prepared) = self.prepared.lock() {
                    prepared.insert(query.sql, statement.clone());
                }
                statement
            }
        };
        Ok(self.connection.client.query(&statement, params).await?)
    }

    fn cached_statement(&self, sql: &str) -> Option<Statement> {
        self.prepared.lock().ok()?.get(sql).cloned()
    }
}
