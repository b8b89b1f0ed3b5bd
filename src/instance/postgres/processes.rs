//! PostgreSQL's processes, by what they are.
//!
//! Owns what is read of their titles and sockets. Never: signals one.

use std::collections::BTreeSet;
use std::io;

use super::proc::{self, Proc};

/// What a process of PostgreSQL's is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessKind {
    /// It receives the log, or is about to.
    Receiver,
    /// The worker that copies failover slots from the primary (PostgreSQL 17 and later).
    SlotSync,
    /// It was forked, and hasn't said yet what it is: of a client's, until the client has said who it is.
    Unnamed,
    /// Something else.
    Other,
    /// It has ended.
    Gone,
}

/// The postmaster's children.
///
/// # Errors
/// If `/proc` can't be read.
pub fn children(postmaster: i32) -> io::Result<BTreeSet<Proc>> {
    let all = proc::all()?.into_iter();
    Ok(all
        .filter(|(_, stat)| stat.parent == postmaster)
        .map(|(child, _)| child)
        .collect())
}

/// What a process is, by the title that PostgreSQL gives it; `own` is the postmaster's.
#[must_use]
pub fn kind(of: Proc, own: &[u8]) -> ProcessKind {
    if of.stat().is_none() {
        return ProcessKind::Gone;
    }
    match proc::title(of.pid) {
        // A zombie has no title; it acknowledges nothing any more.
        Some(title) if !title.is_empty() => classify(&title, own),
        _ => ProcessKind::Gone,
    }
}

/// Whether a child without a name was begun for a client: it has a socket that its postmaster, which has `listening` ones
/// only, hasn't. A receiver taken for one would go on acknowledging after the vote: but it has a connection only once it has
/// its name. (The kernel's table of connections would tell as well, but the kernel looks through all of the machine's for
/// it: longer than a cut takes.)
#[must_use]
pub fn has_client(of: Proc, own: &[u8], listening: &BTreeSet<u64>) -> bool {
    // Without any it is about to end, and nothing can be told from it. Its name last: between the two it may have become a
    // receiver.
    !listening.is_empty()
        && proc::sockets(of.pid).is_ok_and(|its| !its.is_subset(listening))
        && kind(of, own) == ProcessKind::Unnamed
}

fn classify(title: &[u8], postmaster: &[u8]) -> ProcessKind {
    let text = String::from_utf8_lossy(title);
    if !text.starts_with("postgres:") || title == postmaster {
        // Forked, and not yet told what it is.
        return ProcessKind::Unnamed;
    }
    // "postgres: CLUSTER: walreceiver …";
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

/// Whether the postmaster has children, and none with a name any more. Of one that stops cleanly, whoever writes, sends or
/// archives has.
///
/// # Errors
/// If `/proc` can't be read.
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

    /// Whoever isn't certainly a client's is waited for: it may be a receiver that hasn't said so yet.
    #[test]
    fn only_a_socket_of_its_own_tells_a_client() {
        let (ours, its) = std::os::unix::net::UnixStream::pair().unwrap();
        let begin = |stdin: Stdio| {
            let child = Command::new("sleep").arg("100").stdin(stdin).spawn();
            let child = child.unwrap();
            let process = Proc::of(child.id()).unwrap();
            // In its first moment it has no title, as if it had ended.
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
