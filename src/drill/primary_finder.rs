//! Connects a failover drill's load generator to the current primary. It finds the primary among
//! the cluster's hosts like an application with a multi-host URI and
//! `target_session_attrs=read-write`.
//!
//! All hosts are tried concurrently, so a hung host causes no delay: the drill measures how long no
//! host served, not a driver's timeout. The sessions' connection attempts are staggered, because a
//! burst of TLS handshakes would delay the standbys' reconnection to a new primary.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::info;

use domicile_api::names::drills::CONNECTIONS;
use domicile_shared::postgres::{
    ClientIdentity, ConnectError, PgConnector, Session, StoreDatabase,
};

/// Maximum number of concurrent sessions. This is half of the role's connection limit, because a
/// server keeps a dropped session for a while.
pub const MAX_SESSIONS: u32 = CONNECTIONS / 2;
/// The same as `connect_timeout` in the application's URI.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens sessions to the current primary of a store.
pub struct PrimaryFinder {
    connector: PgConnector,
    /// Whether the last attempt found a primary.
    primary_found: AtomicBool,
    /// Held by an attempt until it succeeds or the next one is due.
    attempt_lock: Mutex<()>,
}

impl PrimaryFinder {
    /// Creates a finder for the run's database, whose role has the same name. Fails if the
    /// certificate is invalid.
    pub fn new(
        hosts: Vec<String>,
        port: u16,
        run: &str,
        identity: &ClientIdentity,
    ) -> Result<Self, ConnectError> {
        let database = StoreDatabase {
            hosts,
            port,
            name: run.to_owned(),
            kept_volumes: Vec::new(),
        };
        Ok(Self {
            connector: PgConnector::for_store_with_identity(
                &database,
                run,
                identity,
                "domicile-drill",
            )?
            .with_options("-c search_path=public"),
            primary_found: AtomicBool::new(false),
            attempt_lock: Mutex::default(),
        })
    }

    /// Connects to the primary, retrying until there is one.
    pub async fn connect(&self) -> Session {
        loop {
            if let Ok(session) = self.try_connect().await {
                return session;
            }
        }
    }

    /// Makes one attempt to connect. Fails if no host is currently the primary.
    pub async fn try_connect(&self) -> Result<Session, ConnectError> {
        let guard = self.attempt_lock.lock().await;
        let next_attempt_at = Instant::now() + CONNECT_TIMEOUT / MAX_SESSIONS;
        let mut attempt = Box::pin(self.connector.connect_primary(CONNECT_TIMEOUT));
        let early_result = timeout_at(next_attempt_at, &mut attempt).await;
        if matches!(early_result, Ok(Err(_))) {
            sleep_until(next_attempt_at).await;
        }
        drop(guard);
        let session = match early_result {
            Ok(session) => session,
            Err(_) => attempt.await,
        };
        let previously_found = self.primary_found.swap(session.is_ok(), Ordering::Relaxed);
        if let Ok(session) = &session
            && !previously_found
        {
            info!(host = session.host, "found the primary");
        }
        session
    }
}
