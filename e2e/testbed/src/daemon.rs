//! Starts and stops daemons that outlive the command that started them.
//!
//! Each daemon has a log file and a PID file that records its PID, start time, boot ID and command.
//! PIDs can be reused, so a process is signaled only if its start time and boot ID match too.

use crate::cgroups;
use crate::layout::{Layout, write_atomically};
use crate::run::{PermanentError, last_lines};
use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

/// The definition of a daemon.
#[derive(Clone, Debug)]
pub struct Daemon {
    /// Base name of the PID file and the log file.
    pub name: String,
    /// The network namespace to run in. If unset, the host's is used.
    pub netns: Option<String>,
    /// The binary and its arguments.
    pub command: Vec<String>,
    /// The test bed cgroup to join, if any. Joining requires root.
    pub cgroup: Option<String>,
}

/// The contents of a daemon's PID file.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq, Eq)]
pub struct DaemonRecord {
    pub pid: i32,
    /// Start time of the process, in clock ticks since boot.
    pub start: u64,
    /// The kernel's boot ID.
    pub boot: String,
    pub command: Vec<String>,
}

/// Parses the start time from the contents of `/proc/PID/stat`. Returns `None` for a zombie or dead
/// process.
fn parse_start_time(stat: &str) -> Option<u64> {
    // The command name in parentheses can contain any character, so count fields from the last
    // parenthesis.
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    if matches!(fields.next()?, "Z" | "X") {
        return None;
    }
    fields.nth(18)?.parse().ok()
}

/// Returns the start time of a running process, in clock ticks since boot.
#[must_use]
pub fn process_start_time(pid: i32) -> Option<u64> {
    parse_start_time(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

/// Returns the kernel's ID for the current boot.
pub fn boot_id() -> Result<String> {
    let path = "/proc/sys/kernel/random/boot_id";
    Ok(fs::read_to_string(path)
        .with_context(|| format!("failed to read {path}"))?
        .trim()
        .to_owned())
}

impl DaemonRecord {
    /// Returns whether the recorded process is still running.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        boot_id().is_ok_and(|b| b == self.boot) && process_start_time(self.pid) == Some(self.start)
    }

    /// Sends SIGTERM, and SIGKILL after `grace_period`. Does nothing if the process has already
    /// exited, and fails if it survives both signals.
    pub async fn stop(&self, grace_period: Duration) -> Result<()> {
        for (signal, grace_period) in [
            (Signal::SIGTERM, grace_period),
            (Signal::SIGKILL, Duration::from_secs(5)),
        ] {
            if !self.is_alive() {
                return Ok(());
            }
            let _ = kill(Pid::from_raw(self.pid), signal);
            let start = Instant::now();
            while self.is_alive() && start.elapsed() < grace_period {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        if self.is_alive() {
            bail!(
                "failed to terminate process {} ({})",
                self.pid,
                self.command.join(" ")
            );
        }
        Ok(())
    }
}

fn record_path(layout: &Layout, name: &str) -> PathBuf {
    layout.pids().join(format!("{name}.json"))
}

#[must_use]
pub fn log_path(layout: &Layout, name: &str) -> PathBuf {
    layout.logs().join(format!("{name}.log"))
}

/// Reads a daemon's PID file. The process may have exited since.
#[must_use]
pub fn read_record(layout: &Layout, name: &str) -> Option<DaemonRecord> {
    serde_json::from_slice(&fs::read(record_path(layout, name)).ok()?).ok()
}

#[must_use]
pub fn is_running(layout: &Layout, name: &str) -> bool {
    read_record(layout, name).is_some_and(|r| r.is_alive())
}

/// Returns the sorted names of all daemons that have a PID file.
#[must_use]
pub fn list_names(layout: &Layout) -> Vec<String> {
    let Ok(entries) = fs::read_dir(layout.pids()) else {
        return Vec::new();
    };
    let mut names: Vec<_> = entries
        .flatten()
        .filter_map(|e| {
            e.file_name()
                .to_string_lossy()
                .strip_suffix(".json")
                .map(str::to_owned)
        })
        .collect();
    names.sort();
    names
}

/// Starts a daemon unless it is already running with the same command. A daemon with the same name
/// but another command is stopped first.
pub async fn ensure_running(layout: &Layout, daemon: &Daemon) -> Result<()> {
    let mut command = Vec::new();
    if let Some(ns) = &daemon.netns {
        // `ip netns exec` would mount its own /sys, which hides the cgroups.
        command.extend(["nsenter".to_owned(), format!("--net=/run/netns/{ns}")]);
    }
    command.extend(daemon.command.iter().cloned());
    if let Some(old) = read_record(layout, &daemon.name) {
        if old.is_alive() && old.command == command {
            return Ok(());
        }
        old.stop(Duration::from_secs(10)).await?;
    }
    let log = log_path(layout, &daemon.name);
    fs::create_dir_all(layout.logs())
        .with_context(|| format!("failed to create {}", layout.logs().display()))?;
    let out = fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(&log)
        .with_context(|| format!("failed to open {}", log.display()))?;
    let err = out
        .try_clone()
        .context("failed to duplicate the log file handle")?;

    // The shell joins the cgroups before it execs the daemon, so that no child of the daemon can
    // start outside them.
    let mut join_cgroups = String::new();
    if let Some(group) = &daemon.cgroup {
        cgroups::create(group)?;
        for file in cgroups::procs_files(group)? {
            join_cgroups.push_str(&format!("echo $$ >'{}' || exit 125; ", file.display()));
        }
    }
    // Close inherited file descriptors. Otherwise the daemon would hold the caller's locks for its
    // whole lifetime.
    let close_fds =
        "for fd in /proc/$$/fd/*; do fd=${fd##*/}; if ((fd > 2)); then exec {fd}>&-; fi; done; ";
    let child = tokio::process::Command::new("setsid")
        .args([
            "bash",
            "-c",
            &format!("{join_cgroups}{close_fds}exec \"$@\""),
            "testbed",
        ])
        .args(&command)
        .current_dir(layout.root())
        .stdin(Stdio::null())
        .stdout(out)
        .stderr(err)
        .spawn()
        .with_context(|| format!("failed to start {}", daemon.name))?;
    let pid = child
        .id()
        .and_then(|p| i32::try_from(p).ok())
        .context("the started process has no PID")?;
    let start = process_start_time(pid).with_context(|| {
        format!(
            "{} exited immediately\n{}",
            daemon.name,
            log_tail(layout, &daemon.name)
        )
    })?;
    let record = DaemonRecord {
        pid,
        start,
        boot: boot_id()?,
        command,
    };
    write_atomically(
        &record_path(layout, &daemon.name),
        serde_json::to_string_pretty(&record)?.as_bytes(),
    )
}

/// Stops a daemon and removes its PID file.
pub async fn stop(layout: &Layout, name: &str, grace_period: Duration) -> Result<()> {
    if let Some(r) = read_record(layout, name) {
        r.stop(grace_period).await?;
    }
    match fs::remove_file(record_path(layout, name)) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            Err(e).context("failed to remove the PID file of a daemon")
        }
        _ => Ok(()),
    }
}

/// Fails with a non-retryable error that includes the tail of the log if the daemon is not running.
pub fn check_running(layout: &Layout, name: &str) -> Result<()> {
    if is_running(layout, name) {
        return Ok(());
    }
    Err(PermanentError(format!("{name} has exited; {}", log_tail(layout, name))).into())
}

/// Returns the path and the last lines of a daemon's log, for error messages.
#[must_use]
pub fn log_tail(layout: &Layout, name: &str) -> String {
    last_lines(&log_path(layout, name), 12)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::wait_until;
    use nix::fcntl::{FcntlArg, FdFlag, fcntl};

    #[test]
    fn parses_start_time_despite_parentheses_in_name() {
        let tail = "S 1 1 1 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 8675309 1 2";
        assert_eq!(
            parse_start_time(&format!("42 (a ) b) {tail}")),
            Some(8_675_309)
        );
        assert_eq!(
            parse_start_time(&format!("42 (x) {}", tail.replace('S', "Z"))),
            None
        );
        assert_eq!(parse_start_time("nonsense"), None);
    }

    #[tokio::test]
    async fn ensure_running_restarts_only_on_command_change() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::at(dir.path());
        let mut daemon = Daemon {
            name: "sleeper".into(),
            netns: None,
            command: vec!["sleep".into(), "600".into()],
            cgroup: None,
        };
        ensure_running(&layout, &daemon).await.unwrap();
        let first = read_record(&layout, "sleeper").unwrap();
        assert!(first.is_alive());
        ensure_running(&layout, &daemon).await.unwrap();
        assert_eq!(read_record(&layout, "sleeper").unwrap(), first);

        daemon.command = vec!["sleep".into(), "601".into()];
        ensure_running(&layout, &daemon).await.unwrap();
        assert!(!first.is_alive());
        let second = read_record(&layout, "sleeper").unwrap();
        assert!(second.is_alive());

        stop(&layout, "sleeper", Duration::from_secs(2))
            .await
            .unwrap();
        assert!(!second.is_alive());
        assert!(list_names(&layout).is_empty());
    }

    #[tokio::test]
    async fn daemon_does_not_inherit_file_descriptors() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::at(dir.path());
        // Clear FD_CLOEXEC, as for a lock that a shell passes to its children.
        let lock = fs::File::create(dir.path().join("lock")).unwrap();
        fcntl(&lock, FcntlArg::F_SETFD(FdFlag::empty())).unwrap();
        let daemon = Daemon {
            name: "sleeper".into(),
            netns: None,
            command: vec!["sleep".into(), "602".into()],
            cgroup: None,
        };
        ensure_running(&layout, &daemon).await.unwrap();
        let pid = read_record(&layout, "sleeper").unwrap().pid;
        let (grace_period, interval) = (Duration::from_secs(10), Duration::from_millis(10));
        wait_until(
            "waiting for sleep to run with three open files",
            grace_period,
            interval,
            || async {
                let name = fs::read_to_string(format!("/proc/{pid}/comm"))?;
                let open = fs::read_dir(format!("/proc/{pid}/fd"))?.count();
                anyhow::ensure!(name.trim() == "sleep" && open == 3, "{name}: {open}");
                Ok(())
            },
        )
        .await
        .unwrap();
        stop(&layout, "sleeper", Duration::ZERO).await.unwrap();
    }

    #[tokio::test]
    async fn does_not_signal_reused_pid() {
        let own_pid = i32::try_from(std::process::id()).unwrap();
        let stale_record = DaemonRecord {
            pid: own_pid,
            start: 1,
            boot: boot_id().unwrap(),
            command: vec![],
        };
        assert!(!stale_record.is_alive());
        stale_record.stop(Duration::from_millis(1)).await.unwrap(); // a signal would kill this test
    }
}
