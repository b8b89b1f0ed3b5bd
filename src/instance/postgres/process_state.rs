//! Holds the state of the PostgreSQL process that the instance manager's reconcile loop shares with
//! the failover agent, the task that runs elections.
//!
//! It records the most recently started postmaster, whether that may accept writes, and whether the
//! agent is stopping it. The state of one postmaster is never attributed to another. This module
//! does not start or stop processes.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::postgres::process_tree::ProcessTree;
use crate::postgres::procfs::ProcessId;
use domicile_shared::clock::boottime_ms;

/// A handle to the shared state of the PostgreSQL process.
#[derive(Clone, Debug, Default)]
pub struct PostgresProcess {
    state: Arc<Mutex<ProcessState>>,
    /// Whether the manager may start PostgreSQL as a primary. Locked for the whole of such a start.
    may_start_primary: Arc<Mutex<bool>>,
    /// Has a further reference while an upgrade delays that start.
    #[expect(
        clippy::redundant_allocation,
        reason = "clones of this struct must not count"
    )]
    start_delays: Arc<Arc<()>>,
    /// Why the agent abandoned a restart of the primary, until the manager has taken the error.
    restart_error: Arc<Mutex<Option<String>>>,
}

/// Lets the manager start PostgreSQL as a primary once. When the permit has been dropped, that start
/// is either recorded or impossible.
pub(crate) struct PrimaryStartPermit<'a>(&'a PostgresProcess);

impl Drop for PrimaryStartPermit<'_> {
    fn drop(&mut self) {
        *self.0.permission() = false;
    }
}

#[derive(Debug, Default)]
struct ProcessState {
    tree: Option<ProcessTree>,
    /// Whether the server accepts writes or is about to, because it is being promoted or was
    /// started for bootstrap.
    writable: bool,
    stopped_by_agent: bool,
    /// When the primary's lease (the time for which a majority of voters lets it serve) expires and
    /// the watchdog process kills the server, in milliseconds on the boot-time clock.
    lease_deadline: Option<u64>,
}

/// Describes the exit of a PostgreSQL server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PostgresExit {
    /// The postmaster that exited.
    pub postmaster: Option<ProcessId>,
    /// Whether the agent stopped it.
    pub by_agent: bool,
    /// Whether its lease had expired, in which case the watchdog may have killed it.
    pub lease_expired: bool,
}

impl PostgresProcess {
    fn state(&self) -> MutexGuard<'_, ProcessState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn permission(&self) -> MutexGuard<'_, bool> {
        let permission = self.may_start_primary.lock();
        permission.unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn permit_primary_start(&self) -> PrimaryStartPermit<'_> {
        *self.permission() = true;
        PrimaryStartPermit(self)
    }

    #[must_use]
    pub fn may_start_primary(&self) -> bool {
        *self.permission()
    }

    /// Uses up the [`PrimaryStartPermit`] and calls `start`. Returns `None` if there is no permit.
    pub(crate) fn with_primary_permit<T>(&self, start: impl FnOnce() -> T) -> Option<T> {
        let mut permission = self.permission();
        std::mem::take(&mut *permission).then(start)
    }

    /// Makes the agent wait for the primary's start until the returned guard is dropped.
    pub(crate) fn delay_primary_start(&self) -> Arc<()> {
        Arc::clone(&*self.start_delays)
    }

    pub(crate) fn is_primary_start_delayed(&self) -> bool {
        Arc::strong_count(&*self.start_delays) > 1
    }

    pub(crate) fn record_restart_error(&self, error: String) {
        let slot = self.restart_error.lock();
        *slot.unwrap_or_else(PoisonError::into_inner) = Some(error);
    }

    pub(crate) fn take_restart_error(&self) -> Option<String> {
        let slot = self.restart_error.lock();
        slot.unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Records a newly started postmaster, replacing the state of the previous one. `writable` is
    /// whether it was started to accept writes rather than as a standby.
    pub fn record_start(&self, pid: u32, data: &Path, writable: bool) {
        *self.state() = ProcessState {
            tree: ProcessId::from_pid(pid).map(|p| ProcessTree::with_data_dir(p, data)),
            writable,
            stopped_by_agent: false,
            lease_deadline: None,
        };
    }

    /// Sets the lease expiry, in milliseconds on the boot-time clock.
    pub(crate) fn set_lease_deadline(&self, deadline: u64) {
        self.state().lease_deadline = Some(deadline);
    }

    /// Returns the lease expiry, if the server is writable.
    #[must_use]
    pub(crate) fn lease_deadline(&self) -> Option<u64> {
        let state = self.state();
        state.lease_deadline.filter(|_| state.writable)
    }

    /// Returns the process tree of the most recently started server.
    #[must_use]
    pub(crate) fn process_tree(&self) -> Option<ProcessTree> {
        self.state().tree.clone()
    }

    /// Records that the server has exited, and returns the circumstances.
    #[must_use]
    pub fn record_exit(&self) -> PostgresExit {
        let mut state = self.state();
        PostgresExit {
            postmaster: state.tree.as_ref().map(ProcessTree::postmaster),
            by_agent: std::mem::take(&mut state.stopped_by_agent),
            // An abandoned promotion leaves a standby with an expired deadline, which is not an
            // expired lease.
            lease_expired: state.writable
                && state
                    .lease_deadline
                    .take()
                    .is_some_and(|t| t <= boottime_ms()),
        }
    }

    /// Returns the most recently started postmaster. It may have exited, even while its children
    /// are still running.
    #[must_use]
    pub fn last_postmaster(&self) -> Option<ProcessId> {
        self.state().tree.as_ref().map(ProcessTree::postmaster)
    }

    /// Returns the postmaster if it is alive.
    #[must_use]
    pub fn live_postmaster(&self) -> Option<ProcessId> {
        let state = self.state();
        let process = state.tree.as_ref()?.postmaster();
        process.is_alive().then_some(process)
    }

    /// Returns whether all processes of the most recently started server have exited, including
    /// orphaned children.
    pub fn has_fully_exited(&self) -> std::io::Result<bool> {
        let tree = self.state().tree.clone();
        tree.map_or(Ok(true), |mut tree| Ok(tree.live_processes()?.is_empty()))
    }

    /// Returns whether the server accepts writes or is about to.
    #[must_use]
    pub fn is_writable(&self) -> bool {
        self.state().writable
    }

    pub(crate) fn mark_writable(&self) {
        self.state().writable = true;
    }

    /// Marks the server as stopped by the agent and returns its process tree. If `expected` is set
    /// and another postmaster has been started since, does nothing and returns `None`.
    ///
    /// The check and the mark are atomic. Marking the next postmaster by mistake would make its
    /// crash look like a requested stop.
    pub(crate) fn begin_agent_stop(&self, expected: Option<ProcessId>) -> Option<ProcessTree> {
        let mut state = self.state();
        let tree = state.tree.clone()?;
        if expected.is_some_and(|p| p != tree.postmaster()) {
            return None;
        }
        state.stopped_by_agent = true;
        Some(tree)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command};

    fn spawn_process(dir: &Path) -> (Child, ProcessId) {
        let child = Command::new("sleep")
            .arg("1000")
            .current_dir(dir)
            .spawn()
            .unwrap();
        let process = ProcessId::from_pid(child.id()).unwrap();
        (child, process)
    }

    #[test]
    fn primary_starts_only_once_and_only_while_permitted() {
        let server = PostgresProcess::default();
        drop(server.permit_primary_start());
        assert_eq!(server.with_primary_permit(|| ()), None);
        let _permit = server.permit_primary_start();
        assert_eq!(server.with_primary_permit(|| ()), Some(()));
        assert_eq!(server.with_primary_permit(|| ()), None);
    }

    #[test]
    fn stop_of_previous_postmaster_does_not_affect_next() {
        let dir = tempfile::tempdir().unwrap();
        let (mut first, first_id) = spawn_process(dir.path());
        let (mut second, second_id) = spawn_process(dir.path());
        let server = PostgresProcess::default();
        let exit = |postmaster, by_agent, lease_expired| PostgresExit {
            postmaster: Some(postmaster),
            by_agent,
            lease_expired,
        };
        server.record_start(first.id(), dir.path(), true);
        server.set_lease_deadline(boottime_ms() + 60_000);
        assert_eq!(server.record_exit(), exit(first_id, false, false));
        server.set_lease_deadline(boottime_ms());
        assert_eq!(server.record_exit(), exit(first_id, false, true));
        server.record_start(first.id(), dir.path(), false);
        server.set_lease_deadline(boottime_ms());
        assert_eq!(server.record_exit(), exit(first_id, false, false));
        server.set_lease_deadline(boottime_ms());

        // The agent tries to stop the first postmaster after the second one has started.
        server.record_start(second.id(), dir.path(), false);
        assert!(server.begin_agent_stop(Some(first_id)).is_none());
        assert_eq!(
            server.record_exit(),
            exit(second_id, false, false),
            "the agent did not stop it"
        );

        let tree = server.begin_agent_stop(Some(second_id)).unwrap();
        assert_eq!(tree.postmaster(), second_id);
        assert_eq!(server.record_exit(), exit(second_id, true, false));
        assert!(server.begin_agent_stop(None).is_some());
        assert!(!server.has_fully_exited().unwrap());
        for child in [&mut first, &mut second] {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        assert_eq!(server.live_postmaster(), None);
        assert!(server.has_fully_exited().unwrap());
        assert_eq!(server.last_postmaster(), Some(second_id));
    }
}
