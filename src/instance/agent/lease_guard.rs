//! The failover agent's handle to the watchdog, a separate process that guards PostgreSQL while it
//! serves as the primary.
//!
//! A primary may serve only until its *lease* expires, which a majority of the voters must keep
//! extending. The watchdog then kills PostgreSQL, even if the agent hangs. This module only passes
//! on the expiry time; the failover protocol extends the lease.

use std::path::PathBuf;

use tracing::{debug, error, warn};

use crate::postgres::procfs::ProcessId;
use crate::postgres::reaper::ChildRegistry;
use crate::postgres::watchdog::{self, Watchdog};

/// Starts the watchdog on demand and holds it while it runs.
pub(super) struct LeaseGuard {
    children: ChildRegistry,
    executable: PathBuf,
    watchdog: Option<Watchdog>,
}

impl LeaseGuard {
    pub(super) fn new(children: ChildRegistry, executable: PathBuf) -> Self {
        Self {
            children,
            executable,
            watchdog: None,
        }
    }

    /// Allows `postmaster` to run until `until`, in milliseconds on the boot-time clock. Returns
    /// whether the watchdog is armed.
    pub(super) fn extend(&mut self, postmaster: ProcessId, until: u64) -> bool {
        if self.watchdog.is_none() {
            let started = Watchdog::start(&self.children, &self.executable);
            let started =
                started.inspect_err(|e| error!(error = %e, "failed to start the watchdog"));
            self.watchdog = started.ok();
        }
        let Some(watchdog) = &mut self.watchdog else {
            return false;
        };
        let Err(e) = watchdog.arm(postmaster, until) else {
            return true;
        };
        warn!(error = %e, "failed to send the primary lease's expiry time to the watchdog process; restarting the watchdog");
        if let Err(e) = watchdog.restart() {
            error!(error = %e, "failed to start the watchdog");
            self.watchdog = None;
        }
        false
    }

    /// Disarms the watchdog, once no primary process is left to guard.
    pub(super) fn release(&mut self) {
        if let Some(watchdog) = &mut self.watchdog {
            let _ = watchdog.disarm();
        }
    }

    /// Waits for the watchdog's next event. Never completes if no watchdog is running.
    pub(super) async fn next_event(&mut self) -> watchdog::WatchdogEvent {
        match &mut self.watchdog {
            Some(watchdog) => watchdog.next_event().await,
            None => std::future::pending().await,
        }
    }

    /// Logs a watchdog event, and forgets a watchdog that has exited.
    pub(super) fn on_event(&mut self, event: watchdog::WatchdogEvent) {
        match event {
            watchdog::WatchdogEvent::Killed(0) => {
                debug!(
                    "the primary lease expired, and the watchdog found no PostgreSQL processes left to kill"
                );
            }
            watchdog::WatchdogEvent::Killed(count) => {
                error!(
                    count,
                    "the watchdog killed PostgreSQL because the primary lease expired"
                );
            }
            watchdog::WatchdogEvent::StillAlive(count) => {
                error!(
                    count,
                    "the primary lease expired, but the watchdog failed to kill some PostgreSQL processes"
                );
            }
            watchdog::WatchdogEvent::Exited(reason) => {
                error!(reason = %reason, "the watchdog exited");
                self.watchdog = None;
            }
        }
    }
}
