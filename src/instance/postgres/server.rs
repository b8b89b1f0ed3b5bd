//! The state of the PostgreSQL process that the manager and the failover agent share.
//!
//! It records the most recently started postmaster, whether that may accept writes, and whether the
//! agent is stopping it. The state of one postmaster is never attributed to another. This module
//! does not start or stop processes.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::postgres::kill::Family;
use crate::postgres::proc::Proc;
use domicile_shared::clock::boottime_ms;

/// A handle to the shared state of the PostgreSQL process.
#[derive(Clone, Debug, Default)]
pub struct PostgresProcess(Arc<Mutex<ProcessState>>);

#[derive(Debug, Default)]
struct ProcessState {
    family: Option<Family>,
    /// Whether the server accepts writes or is about to, because it is being promoted or was
    /// started for bootstrap.
    leads: bool,
    stopped: bool,
    /// When the lease expires and the watchdog kills the server, in milliseconds on the boot-time
    /// clock.
    until: Option<u64>,
}

/// Describes the exit of a PostgreSQL server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndedPostgres {
    /// The postmaster that exited.
    pub postmaster: Option<Proc>,
    /// Whether the agent stopped it.
    pub by_agent: bool,
    /// Whether its lease had expired, in which case the watchdog may have killed it.
    pub lease_over: bool,
}

impl PostgresProcess {
    fn state(&self) -> MutexGuard<'_, ProcessState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a newly started postmaster, replacing the state of the previous one.
    pub fn started(&self, pid: u32, data: &Path, leads: bool) {
        *self.state() = ProcessState {
            family: Proc::of(pid).map(|p| Family::on(p, data)),
            leads,
            stopped: false,
            until: None,
        };
    }

    /// Sets the lease expiry, in milliseconds on the boot-time clock.
    pub(crate) fn may_serve(&self, until: u64) {
        self.state().until = Some(until);
    }

    /// Returns the lease expiry, if the server is writable.
    #[must_use]
    pub(crate) fn lease(&self) -> Option<u64> {
        let state = self.state();
        state.until.filter(|_| state.leads)
    }

    /// Returns the process tree of the most recently started server.
    #[must_use]
    pub(crate) fn family(&self) -> Option<Family> {
        self.state().family.clone()
    }

    /// Records that the server has exited, and returns the circumstances.
    #[must_use]
    pub fn ended(&self) -> EndedPostgres {
        let mut state = self.state();
        EndedPostgres {
            postmaster: state.family.as_ref().map(Family::postmaster),
            by_agent: std::mem::take(&mut state.stopped),
            // An abandoned promotion leaves a standby with an expired deadline, which is not an
            // expired lease.
            lease_over: state.leads && state.until.take().is_some_and(|t| t <= boottime_ms()),
        }
    }

    /// Returns the most recently started postmaster. It may have exited, even while its children
    /// are still running.
    #[must_use]
    pub fn latest(&self) -> Option<Proc> {
        self.state().family.as_ref().map(Family::postmaster)
    }

    /// Returns the postmaster if it is alive.
    #[must_use]
    pub fn process(&self) -> Option<Proc> {
        let state = self.state();
        let process = state.family.as_ref()?.postmaster();
        process.alive().then_some(process)
    }

    /// Returns whether all processes of the most recently started server have exited, including
    /// orphaned children.
    pub fn is_over(&self) -> std::io::Result<bool> {
        let family = self.state().family.clone();
        family.map_or(Ok(true), |mut family| Ok(family.living()?.is_empty()))
    }

    /// Returns whether the server accepts writes or is about to.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.state().leads
    }

    pub(crate) fn set_leads(&self) {
        self.state().leads = true;
    }

    /// Marks the server as stopped by the agent and returns its process tree. If `expected` is set
    /// and another postmaster has been started since, does nothing and returns `None`.
    ///
    /// The check and the mark are atomic. Marking the next postmaster by mistake would make its
    /// crash look like a requested stop.
    pub(crate) fn stops(&self, only: Option<Proc>) -> Option<Family> {
        let mut state = self.state();
        let family = state.family.clone()?;
        if only.is_some_and(|p| p != family.postmaster()) {
            return None;
        }
        state.stopped = true;
        Some(family)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command};

    fn process(dir: &Path) -> (Child, Proc) {
        let child = Command::new("sleep")
            .arg("1000")
            .current_dir(dir)
            .spawn()
            .unwrap();
        let process = Proc::of(child.id()).unwrap();
        (child, process)
    }

    #[test]
    fn the_end_of_an_earlier_one_is_not_its_successors() {
        let dir = tempfile::tempdir().unwrap();
        let (mut first, was) = process(dir.path());
        let (mut second, is) = process(dir.path());
        let server = PostgresProcess::default();
        let end = |postmaster, by_agent, lease_over| EndedPostgres {
            postmaster: Some(postmaster),
            by_agent,
            lease_over,
        };
        server.started(first.id(), dir.path(), true);
        server.may_serve(boottime_ms() + 60_000);
        assert_eq!(server.ended(), end(was, false, false));
        server.may_serve(boottime_ms());
        assert_eq!(server.ended(), end(was, false, true));
        server.started(first.id(), dir.path(), false);
        server.may_serve(boottime_ms());
        assert_eq!(server.ended(), end(was, false, false));
        server.may_serve(boottime_ms());

        // The agent tries to stop the first postmaster after the second one has started.
        server.started(second.id(), dir.path(), false);
        assert!(server.stops(Some(was)).is_none());
        assert_eq!(server.ended(), end(is, false, false), "the agent did not stop it");

        let family = server.stops(Some(is)).unwrap();
        assert_eq!(family.postmaster(), is);
        assert_eq!(server.ended(), end(is, true, false));
        assert!(server.stops(None).is_some());
        assert!(!server.is_over().unwrap());
        for child in [&mut first, &mut second] {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        assert_eq!(server.process(), None);
        assert!(server.is_over().unwrap());
        assert_eq!(server.latest(), Some(is));
    }
}
