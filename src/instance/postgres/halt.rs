//! Freezes and resumes all processes of a PostgreSQL server with SIGSTOP and SIGCONT.

use std::io;

use nix::sys::signal::Signal;

use super::kill::Family;
use super::proc::Proc;

/// Whether a PostgreSQL server can make progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Motion {
    /// All of its processes have exited.
    Gone,
    /// At least one process is running, or might be.
    Moves,
    /// All processes are stopped, and no new one can be forked.
    Stands,
}

/// Determines the liveness of the process tree from `/proc`.
pub fn look(family: &mut Family) -> io::Result<Motion> {
    // Check the postmaster before listing its children. A running postmaster could fork another
    // child right after the listing.
    let postmaster = stands(family.postmaster());
    let living = family.living()?;
    Ok(if living.is_empty() {
        Motion::Gone
    } else if postmaster && living.into_iter().all(stands) {
        Motion::Stands
    } else {
        Motion::Moves
    })
}

fn stands(process: Proc) -> bool {
    let stat = process.stat();
    stat.is_none_or(|stat| stat.ended() || matches!(stat.state, 'T' | 't'))
}

/// Sends SIGSTOP to all processes, the postmaster first. A process that is blocked on disk I/O
/// stops as soon as the I/O completes, before it runs any more code.
pub fn stop(family: &mut Family) -> io::Result<()> {
    family.postmaster().signal(Signal::SIGSTOP)?;
    let living = family.living()?;
    living
        .into_iter()
        .try_for_each(|p| p.signal(Signal::SIGSTOP))
}

/// Sends SIGCONT to all processes, the postmaster last.
pub fn go_on(family: &mut Family) -> io::Result<()> {
    let postmaster = family.postmaster();
    let living = family.living()?;
    let mut children = living.into_iter().filter(|p| *p != postmaster);
    children.try_for_each(|p| p.signal(Signal::SIGCONT))?;
    postmaster.signal(Signal::SIGCONT)
}
