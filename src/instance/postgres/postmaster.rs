//! Spawns the postmaster as a child of the instance manager, sends signals to it and waits for its
//! exit.
//!
//! A lock file is removed only if its process no longer runs in the data directory, so a second
//! postmaster is never started on the same data.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::Child;
use tokio::task::JoinHandle;
use tokio::time::timeout_at;
use tokio_util::task::AbortOnDropHandle;
use tracing::info;

use super::binaries::{self, PostgresBinaries};
use super::logs::{self, LogEvents};
use super::priority;
use super::procfs;
use super::reaper::{ChildGuard, ChildRegistry};
use domicile_shared::files;

/// The postmaster's lock file in the data directory.
const PID_FILE: &str = "postmaster.pid";

/// How long to wait for remaining log output after the postmaster exits. A surviving child can keep
/// the pipe open indefinitely.
const LOG_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The mode in which PostgreSQL runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunMode {
    /// Accepts writes after a promotion. PostgreSQL is started in this mode only when the failover
    /// agent restarts the primary, and is then suspended until the agent resumes it.
    Primary,
    /// Accepts writes, but only on the Unix socket. Used for a newly initialized data directory.
    Bootstrap,
    /// Runs in recovery. PostgreSQL starts in this mode without an upstream.
    Standby,
}

/// A handle to the running postmaster process.
pub struct Postmaster {
    child: Child,
    pid: u32,
    mode: RunMode,
    started_at: Instant,
    /// The task that forwards stderr. It is awaited after a failure, so that the cause has been
    /// recorded.
    log_task: Option<JoinHandle<()>>,
    /// The deadline for awaiting `log_task` after the exit.
    log_drain_deadline: Option<Instant>,
    _priority_task: AbortOnDropHandle<()>,
    _guard: ChildGuard,
}

/// PostgreSQL's shutdown modes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownMode {
    /// Terminates sessions, writes a checkpoint and sends all WAL to the standbys.
    Fast,
    /// Exits without a checkpoint. The next start runs crash recovery.
    Immediate,
}

impl Postmaster {
    /// Starts PostgreSQL on `data` with the configuration in `run_dir`.
    pub fn start(
        binaries: &PostgresBinaries,
        data: &Path,
        run_dir: &Path,
        mode: RunMode,
        log_events: &Arc<LogEvents>,
        children: &ChildRegistry,
    ) -> anyhow::Result<Self> {
        use std::os::unix::fs::PermissionsExt as _;
        // The kubelet makes the volume's directories group-writable when it mounts them, and
        // PostgreSQL rejects such a data directory.
        let _ = std::fs::set_permissions(data, std::fs::Permissions::from_mode(0o700));
        remove_stale_lock_files(data, run_dir);
        log_events.clear_fatal();
        let mut command = binaries::command(&binaries.dir, "postgres");
        command.arg("-D").arg(data).arg("-c").arg(format!(
            "config_file={}",
            run_dir.join("conf/postgresql.conf").display()
        ));
        let mut child = children.spawn(command)?;
        let guard = children.guard(&child);
        if let (RunMode::Primary, Some(pid)) = (mode, child.id()) {
            kill(Pid::from_raw(pid.try_into()?), Signal::SIGSTOP)?;
        }
        let pid = child.id().unwrap_or_default();
        priority::set_niceness(Some(pid), priority::SERVER_NICENESS);
        let stderr = child.stderr.take();
        let log_task =
            stderr.map(|stderr| tokio::spawn(logs::forward_output(stderr, log_events.clone())));
        if let Some(stdout) = child.stdout.take() {
            tokio::spawn(logs::forward_output(stdout, log_events.clone()));
        }
        let label = match mode {
            RunMode::Primary => "primary",
            RunMode::Bootstrap => "bootstrap (Unix socket only)",
            RunMode::Standby => "standby",
        };
        info!(pid, mode = label, "started PostgreSQL");
        Ok(Self {
            child,
            pid,
            mode,
            started_at: Instant::now(),
            log_task,
            log_drain_deadline: None,
            _priority_task: AbortOnDropHandle::new(tokio::spawn(priority::demote_workload(pid))),
            _guard: guard,
        })
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid
    }

    #[must_use]
    pub fn uptime(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Returns the start mode, or `Primary` after a promotion.
    #[must_use]
    pub fn mode(&self) -> RunMode {
        self.mode
    }

    pub fn mark_promoted(&mut self) {
        self.mode = RunMode::Primary;
    }

    /// Makes PostgreSQL reload its configuration and certificates.
    pub fn reload(&self) {
        if let Some(pid) = self.child.id().and_then(|p| i32::try_from(p).ok()) {
            procfs::reload_postmaster(pid);
        }
    }

    /// Requests a shutdown. Use [`Postmaster::wait_for_exit`] to wait for it.
    pub fn stop(&self, mode: ShutdownMode) {
        self.signal(match mode {
            ShutdownMode::Fast => Signal::SIGINT,
            ShutdownMode::Immediate => Signal::SIGQUIT,
        });
    }

    /// Sends SIGKILL to the postmaster. Its children notice this and exit too.
    pub fn kill(&self) {
        self.signal(Signal::SIGKILL);
    }

    fn signal(&self, signal: Signal) {
        // `id` returns `None` once the child is reaped, so a reused PID is never signaled.
        if let Some(pid) = self.child.id().and_then(|p| i32::try_from(p).ok()) {
            let _ = kill(Pid::from_raw(pid), signal);
        }
    }

    /// Waits for the postmaster to exit and, after a nonzero exit code, for its remaining log
    /// output. This method is cancel safe.
    pub async fn wait_for_exit(&mut self) -> Option<ExitStatus> {
        let status = self.child.wait().await.ok()?;
        // A killed process logs no cause, and waiting would delay a failover.
        let exited_with_error = status.code().is_some_and(|code| code != 0);
        if exited_with_error && let Some(log_task) = &mut self.log_task {
            let deadline = self
                .log_drain_deadline
                .get_or_insert_with(|| Instant::now() + LOG_DRAIN_TIMEOUT);
            let _ = timeout_at((*deadline).into(), log_task).await;
            self.log_task = None;
        }
        Some(status)
    }
}

/// Removes the lock files of a server that is no longer running. PostgreSQL only checks whether the
/// PID in a lock file exists, and in a new pod that PID can belong to any process.
fn remove_stale_lock_files(data: &Path, run_dir: &Path) {
    let sockets = std::fs::read_dir(run_dir).into_iter().flatten().flatten();
    let locks = sockets.map(|file| file.path()).filter(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(".s.PGSQL.") && name.ends_with(".lock")
    });
    for file in locks.chain([data.join(PID_FILE)]) {
        let Some(pid) = read_lock_file_pid(&file) else {
            continue;
        };
        if !runs_in_data_dir(pid, data) && std::fs::remove_file(&file).is_ok() {
            info!(pid, file = %file.display(), "removed a stale PostgreSQL lock file");
        }
    }
}

/// Reads the PID from the first line of a lock file. Single-user mode writes it as a negative
/// number.
fn read_lock_file_pid(file: &Path) -> Option<u32> {
    let bytes = files::read_bounded(file, 64 << 10).ok()??;
    let text = String::from_utf8_lossy(&bytes);
    let first = text.lines().next().unwrap_or_default().trim();
    first.trim_start_matches('-').parse().ok()
}

/// Returns whether the working directory of `pid` is `data`, as it is for all PostgreSQL processes.
fn runs_in_data_dir(pid: u32, data: &Path) -> bool {
    let file_id = |path: &Path| {
        let meta = std::fs::metadata(path).ok()?;
        Some((meta.dev(), meta.ino()))
    };
    let cwd = file_id(Path::new(&format!("/proc/{pid}/cwd")));
    cwd.is_some() && cwd == file_id(data)
}

/// Returns whether `postmaster.pid` shows that the server accepts connections.
pub(crate) fn accepts_connections(data: &Path, pid: u32) -> bool {
    has_pid_file_status(data, pid, &["ready", "standby"])
}

/// Returns whether `postmaster.pid` shows that the server accepts connections and is not a standby.
pub(crate) fn accepts_writes(data: &Path, pid: u32) -> bool {
    has_pid_file_status(data, pid, &["ready"])
}

fn has_pid_file_status(data: &Path, pid: u32, statuses: &[&str]) -> bool {
    let Ok(Some(bytes)) = files::read_bounded(&data.join(PID_FILE), 64 << 10) else {
        return false;
    };
    let text = String::from_utf8_lossy(&bytes);
    let mut lines = text.lines();
    let pid_matches = lines.next().and_then(|l| l.trim().parse().ok()) == Some(pid);
    pid_matches
        && lines
            .nth(6)
            .is_some_and(|status| statuses.contains(&status.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_stale_lock_files() {
        let [data, run_dir, other_dir] = std::array::from_fn(|_| tempfile::tempdir().unwrap());
        let sleeper = |dir: &Path| {
            let mut command = std::process::Command::new("sleep");
            command.arg("60").current_dir(dir).spawn().unwrap()
        };
        let files = [
            data.path().join(PID_FILE),
            run_dir.path().join(".s.PGSQL.5432.lock"),
        ];
        let remaining_locks = |pid: u32| {
            for file in &files {
                std::fs::write(file, format!("{pid}\n/data\n")).unwrap();
            }
            std::fs::write(run_dir.path().join("other.lock"), "1\n").unwrap();
            remove_stale_lock_files(data.path(), run_dir.path());
            assert!(run_dir.path().join("other.lock").exists());
            files.iter().filter(|file| file.exists()).count()
        };
        let (mut server, mut other) = (sleeper(data.path()), sleeper(other_dir.path()));
        assert_eq!(remaining_locks(server.id()), 2, "the server is running");
        assert_eq!(remaining_locks(other.id()), 0, "the PID was reused");
        for process in [&mut server, &mut other] {
            process.kill().unwrap();
            process.wait().unwrap();
        }
        assert_eq!(remaining_locks(server.id()), 0, "the PID does not exist");
    }
}
