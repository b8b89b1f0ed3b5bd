//! Classifies the child processes of PostgreSQL's postmaster by their titles and sockets in
//! `/proc`, mainly to find WAL receivers without querying PostgreSQL.

use std::collections::BTreeSet;
use std::io;

use super::procfs::{self, ProcessId};

/// The type of a PostgreSQL child process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessKind {
    /// The WAL receiver, which may still be starting.
    WalReceiver,
    /// The worker that copies failover slots from the primary (PostgreSQL 17 and later).
    SlotSync,
    /// A forked child that has not set its title yet. A client backend stays in this state until
    /// the client has identified itself.
    Untitled,
    Other,
    Exited,
}

/// Lists the postmaster's children.
pub fn children(postmaster: i32) -> io::Result<BTreeSet<ProcessId>> {
    let processes = procfs::list_processes()?.into_iter();
    Ok(processes
        .filter(|(_, stat)| stat.parent == postmaster)
        .map(|(child, _)| child)
        .collect())
}

/// Classifies a process by its title. A new child inherits `postmaster_title` until it sets its
/// own.
#[must_use]
pub fn classify_process(process: ProcessId, postmaster_title: &[u8]) -> ProcessKind {
    if process.stat().is_none() {
        return ProcessKind::Exited;
    }
    match procfs::title(process.pid) {
        // A zombie has no title and can no longer acknowledge WAL.
        Some(title) if !title.is_empty() => classify_title(&title, postmaster_title),
        _ => ProcessKind::Exited,
    }
}

/// Returns whether an untitled child is a client backend, that is, whether it has a socket other
/// than the postmaster's `listening` sockets.
///
/// A WAL receiver that was mistaken for a backend could keep acknowledging WAL after this instance
/// has voted in the election of a new primary. That cannot happen, because a receiver sets its
/// title before it connects.
///
/// The kernel's connection table is not used. It covers the whole machine, and scanning it takes
/// longer than stopping the receiver.
#[must_use]
pub fn is_client_backend(
    process: ProcessId,
    postmaster_title: &[u8],
    listening: &BTreeSet<u64>,
) -> bool {
    // A postmaster without listening sockets is exiting, so the comparison proves nothing. Check
    // the title last, because the child may have become a WAL receiver in the meantime.
    !listening.is_empty()
        && procfs::socket_inodes(process.pid).is_ok_and(|sockets| !sockets.is_subset(listening))
        && classify_process(process, postmaster_title) == ProcessKind::Untitled
}

fn classify_title(title: &[u8], postmaster_title: &[u8]) -> ProcessKind {
    let text = String::from_utf8_lossy(title);
    if !text.starts_with("postgres:") || title == postmaster_title {
        // The child has been forked but has not set its title yet.
        return ProcessKind::Untitled;
    }
    // The title has the form "postgres: CLUSTER: walreceiver ...".
    if text
        .split([' ', '\0'])
        .any(|word| word == "walreceiver" || word == "wal_receiver")
    {
        ProcessKind::WalReceiver
    } else if text.contains(": slotsync worker") {
        ProcessKind::SlotSync
    } else {
        ProcessKind::Other
    }
}

/// Returns whether the postmaster has children and all of them are untitled. During a clean
/// shutdown, this means that no child still writes, sends or archives WAL, because all such
/// processes have a title.
pub fn has_only_untitled_children(postmaster: ProcessId) -> io::Result<bool> {
    let postmaster_title = procfs::title(postmaster.pid).unwrap_or_default();
    let children = children(postmaster.pid)?.into_iter();
    let kinds: Vec<ProcessKind> = children
        .map(|child| classify_process(child, &postmaster_title))
        .filter(|kind| *kind != ProcessKind::Exited)
        .collect();
    Ok(!kinds.is_empty() && kinds.iter().all(|kind| *kind == ProcessKind::Untitled))
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn classifies_process_titles() {
        let postmaster = b"/usr/bin/postgres\0-D\0/data\0";
        let kind_of = |t: &[u8]| classify_title(t, postmaster);
        assert_eq!(
            kind_of(b"postgres: s-2: walreceiver streaming 0/3000060\0\0"),
            ProcessKind::WalReceiver
        );
        assert_eq!(
            kind_of(b"postgres: s-2: walreceiver \0"),
            ProcessKind::WalReceiver
        );
        assert_eq!(
            kind_of(b"postgres: s-2: startup recovering 0001"),
            ProcessKind::Other
        );
        assert_eq!(
            kind_of(b"postgres: s-2: slotsync worker \0"),
            ProcessKind::SlotSync
        );
        assert_eq!(kind_of(postmaster), ProcessKind::Untitled);
    }

    /// A child that is not provably a client backend must be waited for, because it may be a WAL
    /// receiver without a title yet.
    #[test]
    fn detects_client_backend_only_by_its_own_socket() {
        let (local_end, child_end) = std::os::unix::net::UnixStream::pair().unwrap();
        let spawn = |stdin: Stdio| {
            let child = Command::new("sleep").arg("100").stdin(stdin).spawn();
            let child = child.unwrap();
            let process = ProcessId::from_pid(child.id()).unwrap();
            let deadline = Instant::now() + Duration::from_secs(60);
            // Right after the spawn the title is empty, like that of an exited process.
            while classify_process(process, b"") == ProcessKind::Exited {
                assert!(Instant::now() < deadline, "the child never got a title");
                std::thread::yield_now();
            }
            (process, child)
        };
        let (socketless, mut first) = spawn(Stdio::null());
        let (client, mut second) = spawn(Stdio::from(std::os::fd::OwnedFd::from(child_end)));
        let listening = BTreeSet::from([1]);
        assert!(!is_client_backend(socketless, b"", &listening));
        assert!(is_client_backend(client, b"", &listening));
        assert!(!is_client_backend(client, b"", &BTreeSet::new()));
        let inherited = procfs::socket_inodes(client.pid).unwrap();
        assert!(!is_client_backend(client, b"", &inherited));
        for child in [&mut first, &mut second] {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        assert!(!is_client_backend(client, b"", &listening));
        drop(local_end);
    }
}
