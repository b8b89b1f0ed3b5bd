//! Reads process information from `/proc`.
//!
//! A process is identified by its PID and start time, which guards against PID reuse. A zombie
//! counts as exited. No function waits for a process.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// A process, identified by its PID and start time so that a reused PID does not match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Proc {
    pub pid: i32,
    /// The start time, in clock ticks since boot.
    pub started: u64,
}

/// Selected fields of `/proc/PID/stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    /// The state code, such as `R`, `S`, `D`, `T` or `Z`.
    pub state: char,
    /// The parent's PID.
    pub parent: i32,
    /// The start time, in clock ticks since boot.
    pub started: u64,
}

impl Stat {
    /// Returns whether the process has exited and only remains to be reaped. Its memory and sockets
    /// are already released.
    #[must_use]
    pub fn ended(&self) -> bool {
        matches!(self.state, 'Z' | 'X' | 'x')
    }
}

impl Proc {
    /// Identifies the process that currently has `pid`.
    #[must_use]
    pub fn of(pid: u32) -> Option<Self> {
        let pid = i32::try_from(pid).ok()?;
        Some(Self {
            pid,
            started: stat(pid)?.started,
        })
    }

    /// Returns the process's status, even for a zombie. Returns `None` if it has been reaped or its
    /// PID was reused.
    #[must_use]
    pub fn stat(&self) -> Option<Stat> {
        stat(self.pid).filter(|s| s.started == self.started)
    }

    /// Returns whether the process exists and is not a zombie.
    #[must_use]
    pub fn alive(&self) -> bool {
        self.stat().is_some_and(|s| !s.ended())
    }

    /// Sends `signal` to the process. Does nothing if the process has exited.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        // The PID could be reused between the check and the signal only if the kernel cycled
        // through all PIDs within microseconds. A PID of 0 or less would signal whole process
        // groups.
        if self.pid <= 0 || !self.alive() {
            return Ok(());
        }
        match kill(Pid::from_raw(self.pid), signal) {
            Err(Errno::ESRCH) | Ok(()) => Ok(()),
            Err(e) => Err(e.into()),
        }
    }
}

/// Sends SIGHUP to the postmaster, unless it has not installed its handler yet. The signal would
/// terminate it at that stage, and it is about to read its configuration anyway.
pub fn reload(postmaster: i32) {
    if postmaster > 0 && catches(postmaster, Signal::SIGHUP) {
        let _ = kill(Pid::from_raw(postmaster), Signal::SIGHUP);
    }
}

fn catches(pid: i32, signal: Signal) -> bool {
    let Ok(status) = std::fs::read_to_string(format!("/proc/{pid}/status")) else {
        return false;
    };
    status
        .lines()
        .find_map(|line| line.strip_prefix("SigCgt:"))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & (1 << (signal as i32 - 1)) != 0)
}

/// Reads `/proc/PID/stat`.
#[must_use]
pub fn stat(pid: i32) -> Option<Stat> {
    // Preallocate, so that one read returns the whole file. This runs many times per second.
    let mut text = Vec::with_capacity(1024);
    let file = File::open(format!("/proc/{pid}/stat")).ok()?;
    file.take(4096).read_to_end(&mut text).ok()?;
    parse(&String::from_utf8_lossy(&text))
}

fn parse(text: &str) -> Option<Stat> {
    // The command name is in parentheses and may itself contain parentheses.
    let mut fields = text.rsplit_once(')')?.1.split_whitespace();
    Some(Stat {
        state: fields.next()?.chars().next()?,
        parent: fields.next()?.parse().ok()?,
        started: fields.nth(17)?.parse().ok()?,
    })
}

/// Lists all processes, including zombies. A process that exists throughout the call is always
/// included. One that starts during the call may be missing.
pub fn all() -> io::Result<Vec<(Proc, Stat)>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|n| n.parse::<i32>().ok()) else {
            continue;
        };
        // Skip processes that have exited in the meantime.
        if let Some(stat) = stat(pid) {
            let started = stat.started;
            found.push((Proc { pid, started }, stat));
        }
    }
    Ok(found)
}

/// Returns the process's command line or the title that it has set. It is empty for a zombie.
#[must_use]
pub fn title(pid: i32) -> Option<Vec<u8>> {
    std::fs::read(format!("/proc/{pid}/cmdline")).ok()
}

/// Returns the inode numbers of the process's open sockets. Fails if the process has exited or
/// belongs to another user.
pub fn sockets(pid: i32) -> io::Result<BTreeSet<u64>> {
    let mut found = BTreeSet::new();
    for entry in std::fs::read_dir(format!("/proc/{pid}/fd"))? {
        // Skip descriptors that have been closed in the meantime.
        let Ok(target) = std::fs::read_link(entry?.path()) else {
            continue;
        };
        let number = target.to_str().and_then(|t| {
            t.strip_prefix("socket:[")?
                .strip_suffix(']')?
                .parse::<u64>()
                .ok()
        });
        found.extend(number);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_are_told_apart() {
        let me = i32::try_from(std::process::id()).unwrap();
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let before = sockets(me).unwrap();
        let client = std::net::TcpStream::connect(server.local_addr().unwrap()).unwrap();
        assert!(!sockets(me).unwrap().is_subset(&before));
        drop(client);
        assert!(sockets(-1).is_err());
    }

    #[test]
    fn own_stat_can_be_read() {
        let me = Proc::of(std::process::id()).unwrap();
        let stat = me.stat().unwrap();
        assert_eq!(stat.parent, nix::unistd::getppid().as_raw());
        assert!(me.started > 0 && me.alive());
        assert!(all().unwrap().iter().any(|(p, _)| *p == me));
        let earlier = Proc {
            started: me.started - 1,
            ..me
        };
        assert_eq!(earlier.stat(), None);
        // This would kill the test process if the start time were ignored.
        earlier.signal(Signal::SIGKILL).unwrap();
    }

    #[test]
    fn a_name_may_contain_anything() {
        let text = "7 (a) R 1) Z 42 0 0 0 0 0 0 0 0 0 0 0 0 0 20 0 1 0 4711 0 0";
        let stat = parse(text).unwrap();
        assert_eq!((stat.parent, stat.started), (42, 4711));
        assert!(stat.ended());
        assert_eq!(parse("7 (a) R"), None);
    }
}
