//! The failover agent's restart of the primary's PostgreSQL without an election, which is the only
//! way to lower parameters such as `max_connections`. A major version upgrade is such a restart too.
//!
//! The agent keeps its lease, and PostgreSQL keeps its timeline and its quorum. To the failover
//! protocol, the restart is therefore only a pause. The instance manager starts the new postmaster
//! suspended, and only while this operation runs. A detach thus either prevents the start or finds
//! the process, and the process never runs unless the watchdog guards it.

use std::time::{Duration, Instant};

use anyhow::ensure;
use nix::sys::signal::Signal;
use tokio::time::sleep;

use super::clean_shutdown::Urgency;
use super::postgres::LocalPostgres;
use crate::postgres::{postmaster, wal};
use domicile_shared::clock::boottime_ms;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Longer than in a switchover, because the restart needs the shutdown checkpoint and no successor
/// is waiting. PostgreSQL keeps serving during the preceding checkpoint, which gets half of this.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the standbys wait for the restart before they may elect another primary.
const START_TIMEOUT: Duration = Duration::from_secs(30);

impl LocalPostgres {
    /// Shuts PostgreSQL down, and waits until it accepts writes again. Logical consumers get
    /// `consumer_timeout` to read all changes.
    pub async fn restart_primary(&self, consumer_timeout: Duration) -> anyhow::Result<()> {
        // Poolers hold their clients' transactions until the notice is dropped.
        let (_, _notice) = self
            .shut_down_with_notice(SHUTDOWN_TIMEOUT, None, consumer_timeout, Urgency::Normal)
            .await;
        // Crash recovery may replay prepared transactions that exceed the lower limits, and the
        // standbys could not take over while it runs.
        ensure!(
            wal::is_shut_down_cleanly(&self.data_dir),
            "PostgreSQL did not shut down cleanly within {SHUTDOWN_TIMEOUT:?}"
        );
        tokio::select! {
            started = self.wait_for_start() => started,
            () = self.wait_for_start_timeout() => anyhow::bail!("timed out after {START_TIMEOUT:?} waiting for PostgreSQL to start"),
        }
    }

    async fn wait_for_start_timeout(&self) {
        let mut since = Instant::now();
        while since.elapsed() < START_TIMEOUT {
            sleep(START_TIMEOUT / 100).await;
            if self.server.is_primary_start_delayed() {
                since = Instant::now();
            }
        }
    }

    async fn wait_for_start(&self) -> anyhow::Result<()> {
        while !self.server.has_fully_exited()? {
            sleep(POLL_INTERVAL).await;
        }
        let previous = self.server.last_postmaster();
        let _permit = self.server.permit_primary_start();
        let started = loop {
            let started = self.server.live_postmaster();
            let has_lease = self.server.lease_deadline() > Some(boottime_ms());
            match started.filter(|started| Some(*started) != previous) {
                Some(started) if has_lease => break started,
                _ => sleep(POLL_INTERVAL).await,
            }
        };
        started.signal(Signal::SIGCONT)?;
        while !postmaster::accepts_writes(&self.data_dir, u32::try_from(started.pid)?) {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
