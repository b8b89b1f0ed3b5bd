//! Sends commands to PgBouncer's admin console over its Unix socket, and drains the pools during a
//! switchover.
//!
//! Only the pooler's own commands are sent, never a client's statements.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_postgres::config::SslMode;
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};
use tracing::{info, warn};

use crate::configuration::SERVER_LIFETIME;
use crate::routing::Route;
use crate::status_poller::PoolerIdentity;

/// Name of the console's database and user. PgBouncer admits this user without a password from a
/// process with the same Unix user.
const ADMIN_NAME: &str = "pgbouncer";
const CONSOLE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A client for PgBouncer's admin console.
#[derive(Clone, Debug)]
pub struct AdminConsole {
    pub socket_dir: PathBuf,
    /// PgBouncer's port, which is part of the socket's name.
    pub port: u16,
}

/// Client and connection counts, summed over all pools.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PoolStats {
    /// Clients in a transaction.
    pub active: i64,
    /// Clients that wait for a connection.
    pub waiting: i64,
    /// Connections to PostgreSQL.
    pub connections: i64,
    /// How many of these connections are still logging in.
    pub logins: i64,
}

impl AdminConsole {
    async fn connect(&self) -> anyhow::Result<Client> {
        let mut config = Config::new();
        config
            .host_path(&self.socket_dir)
            .port(self.port)
            .user(ADMIN_NAME)
            .dbname(ADMIN_NAME)
            .ssl_mode(SslMode::Disable);
        let connected = timeout(CONSOLE_TIMEOUT, config.connect(NoTls)).await;
        let (client, connection) =
            connected.context("timed out waiting for the PgBouncer admin console")??;
        // The task ends when the client is dropped.
        tokio::spawn(connection);
        Ok(client)
    }

    /// Executes a console command that completes immediately.
    pub async fn execute(&self, command: &str) -> anyhow::Result<Vec<SimpleQueryMessage>> {
        let client = self.connect().await?;
        let result = timeout(CONSOLE_TIMEOUT, client.simple_query(command)).await;
        Ok(result.context("timed out waiting for the PgBouncer admin console")??)
    }

    /// Returns the totals of `SHOW POOLS`, excluding the console's own pool.
    pub async fn pool_stats(&self) -> anyhow::Result<PoolStats> {
        let mut stats = PoolStats::default();
        for message in self.execute("SHOW POOLS").await? {
            let SimpleQueryMessage::Row(row) = message else {
                continue;
            };
            let column = |name: &str| {
                row.try_get(name)
                    .ok()
                    .flatten()
                    .and_then(|n| n.parse().ok())
                    .unwrap_or(0)
            };
            if row.try_get("database")? != Some(ADMIN_NAME) {
                // PgBouncer's `cl_active` would also count connected clients that are idle.
                stats.active += column("sv_active");
                stats.waiting += column("cl_waiting");
                stats.logins += column("sv_login");
                stats.connections += ["sv_active", "sv_idle", "sv_used", "sv_tested", "sv_login"]
                    .map(column)
                    .iter()
                    .sum::<i64>();
            }
        }
        Ok(stats)
    }

    /// Drains the pools during each switchover. Once they are empty, it sets the paused flag of
    /// `identity`, which the pooler's status polls report to the primary.
    pub async fn drain_for_switchovers(
        self,
        identity: PoolerIdentity,
        mut route: watch::Receiver<Route>,
    ) {
        while route
            .wait_for(|route| route.switchover_pending)
            .await
            .is_ok()
        {
            info!(
                "a switchover is pending; draining PgBouncer's connections to the current primary"
            );
            let (console, drain_identity) = (self.clone(), identity.clone());
            let drain = tokio::spawn(async move {
                match console.drain().await {
                    Ok(()) => drain_identity.set_paused(true),
                    Err(e) => warn!(
                        error = format!("{e:#}"),
                        "failed to drain PgBouncer's connections to the primary before a switchover"
                    ),
                }
            });
            let reopened = route.wait_for(|route| route.accepting).await.is_ok();
            drain.abort();
            if !reopened {
                return;
            }
            identity.set_paused(false);
            while let Err(e) = self.set_server_lifetime(SERVER_LIFETIME).await {
                warn!(
                    error = format!("{e:#}"),
                    "failed to reset PgBouncer's server_lifetime to its normal value after a switchover; retrying"
                );
                sleep(RETRY_DELAY).await;
            }
            info!("switchover finished: pooling resumed");
        }
    }

    /// Makes PgBouncer close each connection when its transaction ends, and waits until none is
    /// left. The proxy to the primary holds new logins meanwhile, so clients queue.
    ///
    /// PgBouncer's commands `PAUSE` and `RECONNECT` are unsuitable: they abort pending logins, and
    /// PgBouncer then rejects clients until a login succeeds.
    async fn drain(&self) -> anyhow::Result<()> {
        loop {
            // Repeated because a concurrent RELOAD restores the configured value.
            self.set_server_lifetime(0).await?;
            let stats = self.pool_stats().await?;
            if stats.connections == stats.logins {
                return Ok(());
            }
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    }

    async fn set_server_lifetime(&self, seconds: u32) -> anyhow::Result<()> {
        self.execute(&format!("SET server_lifetime = {seconds}"))
            .await?;
        Ok(())
    }
}
