//! Reaps orphaned zombie processes, because the instance manager (which supervises PostgreSQL) runs
//! as PID 1 of its container.
//!
//! Children that the manager spawned are registered and never reaped here, because their waiters
//! would lose the exit status.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

/// The registry of child processes that the manager waits for itself.
#[derive(Clone, Debug, Default)]
pub struct ChildRegistry(Arc<Mutex<BTreeSet<i32>>>);

impl ChildRegistry {
    fn pids(&self) -> std::sync::MutexGuard<'_, BTreeSet<i32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Spawns and registers a child, which the caller must wait for.
    pub fn spawn(&self, mut command: Command) -> io::Result<Child> {
        // Take the lock before the fork, so that a child that exits immediately is not reaped as an
        // orphan.
        let mut pids = self.pids();
        let child = command.spawn()?;
        if let Some(pid) = child.id().and_then(|p| i32::try_from(p).ok()) {
            pids.insert(pid);
        }
        Ok(child)
    }

    /// Unregisters a child after the caller has waited for it, because an orphan may reuse its PID.
    pub fn unregister(&self, pid: Option<u32>) {
        if let Some(pid) = pid.and_then(|p| i32::try_from(p).ok()) {
            self.pids().remove(&pid);
        }
    }

    /// Returns a guard that unregisters the child when dropped, even if the caller stops waiting
    /// for it.
    #[must_use]
    pub fn guard(&self, child: &Child) -> ChildGuard {
        ChildGuard(self.clone(), child.id())
    }

    /// Reaps exited processes that are not registered, and returns their number.
    ///
    /// `group` limits this to one process group. Tests share a process, and would otherwise take
    /// the exit status of each other's children.
    fn reap_orphans(&self, group: Option<Pid>) -> usize {
        let pids = self.pids();
        let mut reaped = 0;
        // The number of zombies is finite, but bound the loop anyway.
        while reaped < 1024 {
            let peek = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
            let Ok(status) = waitid(group.map_or(Id::All, Id::PGid), peek) else {
                break;
            };
            let Some(pid) = exited_pid(&status) else {
                break;
            };
            if pids.contains(&pid.as_raw()) {
                // A registered zombie hides the others until its waiter reaps it. The next run
                // handles them.
                break;
            }
            let take = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG;
            if waitid(Id::Pid(pid), take).is_err() {
                break;
            }
            reaped += 1;
        }
        reaped
    }
}

/// Unregisters a child when dropped.
#[derive(Debug)]
pub struct ChildGuard(ChildRegistry, Option<u32>);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        self.0.unregister(self.1);
    }
}

fn exited_pid(status: &WaitStatus) -> Option<Pid> {
    match status {
        WaitStatus::Exited(pid, _) | WaitStatus::Signaled(pid, _, _) => Some(*pid),
        _ => None,
    }
}

/// Reaps orphans for the life of the process. Run this only as PID 1.
pub async fn run(children: ChildRegistry) {
    let Ok(mut sigchld) = signal(SignalKind::child()) else {
        return;
    };
    // Also poll, because signals coalesce and a registered zombie may have hidden an orphan.
    let mut interval = tokio::time::interval(std::time::Duration::from_secs(5));
    loop {
        tokio::select! {
            _ = sigchld.recv() => {}
            _ = interval.tick() => {}
        }
        children.reap_orphans(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn does_not_reap_registered_child() {
        let children = ChildRegistry::default();
        let mut command = Command::new("true");
        command.process_group(0);
        let mut child = children.spawn(command).unwrap();
        let pid = Pid::from_raw(i32::try_from(child.id().unwrap()).unwrap());
        // Wait until the child is a zombie, without reaping it.
        waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT).unwrap();
        assert_eq!(children.reap_orphans(Some(pid)), 0);
        assert!(child.wait().await.unwrap().success());
    }
}
