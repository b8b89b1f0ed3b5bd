//! Connects a failover drill's load generator to the current primary. It finds the primary among
//! the cluster's hosts like an application with a multi-host URI and
//! `target_session_attrs=read-write`.
//!
//! All hosts are tried concurrently, so a hung host causes no delay: the drill measures how long no
//! host served, not a driver's timeout. While there is no primary, the sessions' connection
//! attempts are staggered.

use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::{Interval, MissedTickBehavior, interval};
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
    /// Whether the last attempt found a primary. If so, attempts are not rate-limited.
    primary_found: watch::Sender<bool>,
    /// Spaces out the connection attempts while no primary is known.
    attempt_interval: Mutex<Interval>,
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
        let mut attempt_interval = interval(CONNECT_TIMEOUT / MAX_SESSIONS);
        attempt_interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self {
            connector: PgConnector::for_store_with_identity(
                &database,
                run,
                identity,
                "domicile-drill",
            )?,
            primary_found: watch::Sender::new(false),
            attempt_interval: Mutex::new(attempt_interval),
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
        let mut found = self.primary_found.subscribe();
        tokio::select! {
            biased;
            () = async { drop(found.wait_for(|found| *found).await) } => {}
            _ = async { self.attempt_interval.lock().await.tick().await } => {}
        }
        let session = self.connector.connect_primary(CONNECT_TIMEOUT).await;
        let previously_found = self.primary_found.send_replace(session.is_ok());
        if let Ok(session) = &session
            && !previously_found
        {
            info!(host = session.host, "found the primary");
        }
        session
    }
}
