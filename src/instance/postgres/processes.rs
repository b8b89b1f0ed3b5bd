//! Classifies the postmaster's children by their process titles and sockets.

use std::collections::BTreeSet;
use std::io;

use super::proc::{self, Proc};

/// The type of a PostgreSQL child process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessKind {
    /// The WAL receiver, which may still be starting.
    Receiver,
    /// The worker that copies failover slots from the primary (PostgreSQL 17 and later).
    SlotSync,
    /// A forked child that has not set its title yet. A client backend stays in this state until
    /// the client has identified itself.
    Unnamed,
    Other,
    Gone,
}

/// Lists the postmaster's children.
pub fn children(postmaster: i32) -> io::Result<BTreeSet<Proc>> {
    let all = proc::all()?.into_iter();
    Ok(all
        .filter(|(_, stat)| stat.parent == postmaster)
        .map(|(child, _)| child)
        .collect())
}

/// Classifies a process by its title. A new child inherits `postmaster_title` until it sets its
/// own.
#[must_use]
pub fn kind(of: Proc, own: &[u8]) -> ProcessKind {
    if of.stat().is_none() {
        return ProcessKind::Gone;
    }
    match proc::title(of.pid) {
        // A zombie has no title and can no longer acknowledge WAL.
        Some(title) if !title.is_empty() => classify(&title, own),
        _ => ProcessKind::Gone,
    }
}

/// Returns whether an untitled child is a client backend, that is, whether it has a socket other
/// than the postmaster's `listening` sockets.
///
/// A WAL receiver that was mistaken for a backend could keep acknowledging WAL after this instance
/// has voted. That cannot happen, because a receiver sets its title before it connects. The
/// kernel's connection table would also give the answer, but scanning it for the whole machine
/// takes longer than detaching from the upstream.
#[must_use]
pub fn has_client(of: Proc, own: &[u8], listening: &BTreeSet<u64>) -> bool {
    // A postmaster without listening sockets is exiting, so the comparison proves nothing. Check
    // the title last, because the child may have become a WAL receiver in the meantime.
    !listening.is_empty()
        && proc::sockets(of.pid).is_ok_and(|its| !its.is_subset(listening))
        && kind(of, own) == ProcessKind::Unnamed
}

fn classify(title: &[u8], postmaster: &[u8]) -> ProcessKind {
    let text = String::from_utf8_lossy(title);
    if !text.starts_with("postgres:") || title == postmaster {
        // The child has been forked but has not set its title yet.
        return ProcessKind::Unnamed;
    }
    // The title has the form "postgres: CLUSTER: walreceiver ...".
    if text
        .split([' ', '\0'])
        .any(|word| word == "walreceiver" || word == "wal_receiver")
    {
        ProcessKind::Receiver
    } else if text.contains(": slotsync worker") {
        ProcessKind::SlotSync
    } else {
        ProcessKind::Other
    }
}

/// Returns whether the postmaster has children and all of them are untitled. During a clean
/// shutdown, every process that still writes, sends or archives WAL has a title.
pub fn only_unnamed(postmaster: Proc) -> io::Result<bool> {
    let own = proc::title(postmaster.pid).unwrap_or_default();
    let children = children(postmaster.pid)?.into_iter();
    let kinds: Vec<ProcessKind> = children
        .map(|child| kind(child, &own))
        .filter(|kind| *kind != ProcessKind::Gone)
        .collect();
    Ok(!kinds.is_empty() && kinds.iter().all(|kind| *kind == ProcessKind::Unnamed))
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn titles() {
        let postmaster = b"/usr/bin/postgres\0-D\0/data\0";
        let of = |t: &[u8]| classify(t, postmaster);
        assert_eq!(
            of(b"postgres: s-2: walreceiver streaming 0/3000060\0\0"),
            ProcessKind::Receiver
        );
        assert_eq!(of(b"postgres: s-2: walreceiver \0"), ProcessKind::Receiver);
        assert_eq!(
            of(b"postgres: s-2: startup recovering 0001"),
            ProcessKind::Other
        );
        assert_eq!(
            of(b"postgres: s-2: slotsync worker \0"),
            ProcessKind::SlotSync
        );
        assert_eq!(of(postmaster), ProcessKind::Unnamed);
    }

    /// A child that is not provably a client backend must be waited for, because it may be a WAL
    /// receiver without a title yet.
    #[test]
    fn only_a_socket_of_its_own_tells_a_client() {
        let (ours, its) = std::os::unix::net::UnixStream::pair().unwrap();
        let begin = |stdin: Stdio| {
            let child = Command::new("sleep").arg("100").stdin(stdin).spawn();
            let child = child.unwrap();
            let process = Proc::of(child.id()).unwrap();
            // Right after the spawn the title is empty, like that of an exited process.
            while kind(process, b"") == ProcessKind::Gone {
                std::thread::yield_now();
            }
            (process, child)
        };
        let (alone, mut first) = begin(Stdio::null());
        let (client, mut second) = begin(Stdio::from(std::os::fd::OwnedFd::from(its)));
        let listening = BTreeSet::from([1]);
        assert!(!has_client(alone, b"", &listening));
        assert!(has_client(client, b"", &listening));
        assert!(!has_client(client, b"", &BTreeSet::new()));
        let inherited = proc::sockets(client.pid).unwrap();
        assert!(!has_client(client, b"", &inherited));
        for child in [&mut first, &mut second] {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        assert!(!has_client(client, b"", &listening));
        drop(ours);
    }
}
