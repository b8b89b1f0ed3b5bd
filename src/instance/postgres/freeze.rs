//! Freezes and resumes all processes of a PostgreSQL server with SIGSTOP and SIGCONT, and checks in
//! `/proc` whether they are running, frozen or gone.

use std::io;

use nix::sys::signal::Signal;

use super::process_tree::ProcessTree;
use super::procfs::ProcessId;

/// Whether a PostgreSQL server can make progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// All of its processes have exited.
    Exited,
    /// At least one process is running, or might be.
    Running,
    /// All processes are stopped, and no new one can be forked.
    Frozen,
}

/// Determines the liveness of the process tree from `/proc`.
pub fn check_liveness(tree: &mut ProcessTree) -> io::Result<Liveness> {
    // Check the postmaster before listing its children. A running postmaster could fork another
    // child right after the listing.
    let postmaster_stopped = is_stopped(tree.postmaster());
    let live = tree.live_processes()?;
    Ok(if live.is_empty() {
        Liveness::Exited
    } else if postmaster_stopped && live.into_iter().all(is_stopped) {
        Liveness::Frozen
    } else {
        Liveness::Running
    })
}

fn is_stopped(process: ProcessId) -> bool {
    let stat = process.stat();
    stat.is_none_or(|stat| stat.has_exited() || matches!(stat.state, 'T' | 't'))
}

/// Sends SIGSTOP to all processes, the postmaster first. A process that is blocked on disk I/O
/// stops as soon as the I/O completes, before it runs any more code.
pub fn suspend(tree: &mut ProcessTree) -> io::Result<()> {
    tree.postmaster().signal(Signal::SIGSTOP)?;
    let live = tree.live_processes()?;
    live.into_iter().try_for_each(|p| p.signal(Signal::SIGSTOP))
}

/// Sends SIGCONT to all processes, the postmaster last.
pub fn resume(tree: &mut ProcessTree) -> io::Result<()> {
    let postmaster = tree.postmaster();
    let live = tree.live_processes()?;
    let mut children = live.into_iter().filter(|p| *p != postmaster);
    children.try_for_each(|p| p.signal(Signal::SIGCONT))?;
    postmaster.signal(Signal::SIGCONT)
}
