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
pub struct ProcessId {
    pub pid: i32,
    /// The start time, in clock ticks since boot.
    pub start_time: u64,
}

/// Selected fields of `/proc/PID/stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessStat {
    /// The state code, such as `R`, `S`, `D`, `T` or `Z`.
    pub state: char,
    /// The parent's PID.
    pub parent: i32,
    /// The start time, in clock ticks since boot.
    pub start_time: u64,
}

impl ProcessStat {
    /// Returns whether the process has exited and only remains to be reaped. Its memory and sockets
    /// are already released.
    #[must_use]
    pub fn has_exited(&self) -> bool {
        matches!(self.state, 'Z' | 'X' | 'x')
    }
}

impl ProcessId {
    /// Identifies the process that currently has `pid`.
    #[must_use]
    pub fn from_pid(pid: u32) -> Option<Self> {
        let pid = i32::try_from(pid).ok()?;
        Some(Self {
            pid,
            start_time: read_stat(pid)?.start_time,
        })
    }

    /// Returns the process's status, even for a zombie. Returns `None` if it has been reaped or its
    /// PID was reused.
    #[must_use]
    pub fn stat(&self) -> Option<ProcessStat> {
        read_stat(self.pid).filter(|s| s.start_time == self.start_time)
    }

    /// Returns whether the process exists and is not a zombie.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.stat().is_some_and(|s| !s.has_exited())
    }

    /// Sends `signal` to the process. Does nothing if the process has exited.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        // The PID could be reused between the check and the signal only if the kernel cycled
        // through all PIDs within microseconds. A PID of 0 or less would signal whole process
        // groups.
        if self.pid <= 0 || !self.is_alive() {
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
pub fn reload_postmaster(postmaster: i32) {
    if postmaster > 0 && has_signal_handler(postmaster, Signal::SIGHUP) {
        let _ = kill(Pid::from_raw(postmaster), Signal::SIGHUP);
    }
}

fn has_signal_handler(pid: i32, signal: Signal) -> bool {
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
pub fn read_stat(pid: i32) -> Option<ProcessStat> {
    // Preallocate, so that one read returns the whole file. This runs many times per second.
    let mut text = Vec::with_capacity(1024);
    let file = File::open(format!("/proc/{pid}/stat")).ok()?;
    file.take(4096).read_to_end(&mut text).ok()?;
    parse_stat(&String::from_utf8_lossy(&text))
}

fn parse_stat(text: &str) -> Option<ProcessStat> {
    // The command name is in parentheses and may itself contain parentheses.
    let mut fields = text.rsplit_once(')')?.1.split_whitespace();
    Some(ProcessStat {
        state: fields.next()?.chars().next()?,
        parent: fields.next()?.parse().ok()?,
        start_time: fields.nth(17)?.parse().ok()?,
    })
}

/// Lists the PIDs of all processes, without reading their status.
pub fn list_pids() -> io::Result<BTreeSet<i32>> {
    let mut pids = BTreeSet::new();
    for entry in std::fs::read_dir("/proc")? {
        let name = entry?.file_name();
        pids.extend(name.to_str().and_then(|n| n.parse::<i32>().ok()));
    }
    Ok(pids)
}

/// Lists all processes, including zombies. A process that exists throughout the call is always
/// included. One that starts during the call may be missing.
pub fn list_processes() -> io::Result<Vec<(ProcessId, ProcessStat)>> {
    let mut processes = Vec::new();
    for pid in list_pids()? {
        // Skip processes that have exited in the meantime.
        if let Some(stat) = read_stat(pid) {
            let start_time = stat.start_time;
            processes.push((ProcessId { pid, start_time }, stat));
        }
    }
    Ok(processes)
}

/// Returns the process's command line or the title that it has set. It is empty for a zombie.
#[must_use]
pub fn title(pid: i32) -> Option<Vec<u8>> {
    std::fs::read(format!("/proc/{pid}/cmdline")).ok()
}

/// Returns the inode numbers of the process's open sockets. Fails if the process has exited or
/// belongs to another user.
pub fn socket_inodes(pid: i32) -> io::Result<BTreeSet<u64>> {
    let mut inodes = BTreeSet::new();
    for entry in std::fs::read_dir(format!("/proc/{pid}/fd"))? {
        // Skip descriptors that have been closed in the meantime.
        let Ok(target) = std::fs::read_link(entry?.path()) else {
            continue;
        };
        let inode = target.to_str().and_then(|t| {
            t.strip_prefix("socket:[")?
                .strip_suffix(']')?
                .parse::<u64>()
                .ok()
        });
        inodes.extend(inode);
    }
    Ok(inodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_newly_opened_sockets() {
        let pid = i32::try_from(std::process::id()).unwrap();
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let before = socket_inodes(pid).unwrap();
        let client = std::net::TcpStream::connect(server.local_addr().unwrap()).unwrap();
        assert!(!socket_inodes(pid).unwrap().is_subset(&before));
        drop(client);
        assert!(socket_inodes(-1).is_err());
    }

    #[test]
    fn reads_own_stat_and_detects_pid_reuse() {
        let current = ProcessId::from_pid(std::process::id()).unwrap();
        let stat = current.stat().unwrap();
        assert_eq!(stat.parent, nix::unistd::getppid().as_raw());
        assert!(current.start_time > 0 && current.is_alive());
        assert!(list_processes().unwrap().iter().any(|(p, _)| *p == current));
        let earlier = ProcessId {
            start_time: current.start_time - 1,
            ..current
        };
        assert_eq!(earlier.stat(), None);
        // This would kill the test process if the start time were ignored.
        earlier.signal(Signal::SIGKILL).unwrap();
    }

    #[test]
    fn parses_stat_with_parentheses_in_command_name() {
        let text = "7 (a) R 1) Z 42 0 0 0 0 0 0 0 0 0 0 0 0 0 20 0 1 0 4711 0 0";
        let stat = parse_stat(text).unwrap();
        assert_eq!((stat.parent, stat.start_time), (42, 4711));
        assert!(stat.has_exited());
        assert_eq!(parse_stat("7 (a) R"), None);
    }
}
