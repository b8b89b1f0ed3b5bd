//! Spawns the postmaster, sends signals to it and waits for its exit.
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
use rustix::process::setpriority_process;
use tokio::process::Child;
use tokio::task::JoinHandle;
use tokio::time::timeout_at;
use tracing::info;

use super::logs::{self, Signs};
use super::proc;
use super::programs::{self, Programs};
use super::reaper::{Children, Guard};
use super::settings;
use domicile_shared::files;

/// The postmaster's lock file in the data directory.
const PID_FILE: &str = "postmaster.pid";

/// The nice value of PostgreSQL's processes. The manager needs little CPU but needs it promptly,
/// even when dozens of clients reconnect after a failover. Each PostgreSQL process gets a third of
/// the manager's scheduling weight, and their shares relative to each other are unchanged.
pub const NICENESS: i32 = 5;

/// How long to wait for remaining log output after the postmaster exits. A surviving child can keep
/// the pipe open indefinitely.
const LAST_WORDS: Duration = Duration::from_secs(1);

/// The mode in which PostgreSQL runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunMode {
    /// Accepts writes after a promotion. PostgreSQL is never started in this mode.
    Primary,
    /// Accepts writes, but only on the Unix socket. Used for a newly initialized data directory.
    Founding,
    /// Runs in recovery. PostgreSQL starts in this mode without an upstream.
    Standby,
}

/// A handle to the running postmaster process.
pub struct Postmaster {
    child: Child,
    pid: u32,
    mode: RunMode,
    begun: Instant,
    /// The task that forwards stderr. It is awaited after a failure, so that the cause has been
    /// recorded.
    output: Option<JoinHandle<()>>,
    /// The deadline for awaiting `log_task` after the exit.
    last_words_until: Option<Instant>,
    _guard: Guard,
}

/// PostgreSQL's shutdown modes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// Terminates sessions, writes a checkpoint and sends all WAL to the standbys.
    Fast,
    /// Exits without a checkpoint. The next start runs crash recovery.
    Immediate,
}

impl Postmaster {
    /// Starts PostgreSQL on `data` with the configuration in `run_dir`.
    pub fn start(
        programs: &Programs,
        data: &Path,
        run: &Path,
        mode: RunMode,
        signs: &Arc<Signs>,
        children: &Children,
    ) -> anyhow::Result<Self> {
        use std::os::unix::fs::PermissionsExt as _;
        // The kubelet makes the volume's directories group-writable when it mounts them, and
        // PostgreSQL rejects such a data directory.
        let _ = std::fs::set_permissions(data, std::fs::Permissions::from_mode(0o700));
        forget_last(data, run);
        signs.clear_fatal();
        let mut command = programs::command(&programs.dir, "postgres");
        command
            .arg("-D")
            .arg(data)
            .arg("-c")
            .arg(format!(
                "config_file={}",
                run.join("conf/postgresql.conf").display()
            ))
            // Set the prefix on the command line too, so that errors in the configuration file
            // already use it.
            .arg("-c")
            .arg(format!("log_line_prefix={}", settings::LOG_LINE_PREFIX));
        let mut child = children.spawn(command)?;
        let guard = children.guard(&child);
        let id = child.id().and_then(|id| id.try_into().ok());
        if let Some(id) = id.and_then(rustix::process::Pid::from_raw) {
            // The priority is only an optimization.
            let _ = setpriority_process(Some(id), NICENESS);
        }
        let stderr = child.stderr.take();
        let output = stderr.map(|stderr| tokio::spawn(logs::relay(stderr, signs.clone())));
        if let Some(stdout) = child.stdout.take() {
            tokio::spawn(logs::relay(stdout, signs.clone()));
        }
        let pid = child.id().unwrap_or_default();
        let label = match mode {
            RunMode::Primary => "primary",
            RunMode::Founding => "bootstrap (Unix socket only)",
            RunMode::Standby => "standby",
        };
        info!(pid, mode = label, "started PostgreSQL");
        Ok(Self {
            child,
            pid,
            mode,
            begun: Instant::now(),
            output,
            last_words_until: None,
            _guard: guard,
        })
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid
    }

    #[must_use]
    pub fn age(&self) -> Duration {
        self.begun.elapsed()
    }

    /// Returns the start mode, or `Primary` after a promotion.
    #[must_use]
    pub fn mode(&self) -> RunMode {
        self.mode
    }

    pub fn promoted(&mut self) {
        self.mode = RunMode::Primary;
    }

    /// Makes PostgreSQL reload its configuration and certificates.
    pub fn reload(&self) {
        if let Some(pid) = self.child.id().and_then(|p| i32::try_from(p).ok()) {
            proc::reload(pid);
        }
    }

    /// Requests a shutdown. Use [`Postmaster::wait_for_exit`] to wait for it.
    pub fn stop(&self, how: Stop) {
        self.signal(match how {
            Stop::Fast => Signal::SIGINT,
            Stop::Immediate => Signal::SIGQUIT,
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
    pub async fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.child.wait().await.ok()?;
        // A killed process logs no cause, and waiting would delay a failover.
        let gave_reason = status.code().is_some_and(|code| code != 0);
        if gave_reason && let Some(output) = &mut self.output {
            let until = self
                .last_words_until
                .get_or_insert_with(|| Instant::now() + LAST_WORDS);
            let _ = timeout_at((*until).into(), output).await;
            self.output = None;
        }
        Some(status)
    }
}

/// Removes the lock files of a server that is no longer running. PostgreSQL only checks whether the
/// PID in a lock file exists, and in a new pod that PID can belong to any process.
fn forget_last(data: &Path, run: &Path) {
    let sockets = std::fs::read_dir(run).into_iter().flatten().flatten();
    let locks = sockets.map(|file| file.path()).filter(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(".s.PGSQL.") && name.ends_with(".lock")
    });
    for file in locks.chain([data.join(PID_FILE)]) {
        let Some(pid) = number_in(&file) else {
            continue;
        };
        if !runs_in(pid, data) && std::fs::remove_file(&file).is_ok() {
            info!(pid, file = %file.display(), "removed a stale PostgreSQL lock file");
        }
    }
}

/// Reads the PID from the first line of a lock file. Single-user mode writes it as a negative
/// number.
fn number_in(file: &Path) -> Option<u32> {
    let bytes = files::read_bounded(file, 64 << 10).ok()??;
    let text = String::from_utf8_lossy(&bytes);
    let first = text.lines().next().unwrap_or_default().trim();
    first.trim_start_matches('-').parse().ok()
}

/// Returns whether the working directory of `pid` is `data`, as it is for all PostgreSQL processes.
fn runs_in(pid: u32, data: &Path) -> bool {
    let place = |path: &Path| {
        let meta = std::fs::metadata(path).ok()?;
        Some((meta.dev(), meta.ino()))
    };
    let at = place(Path::new(&format!("/proc/{pid}/cwd")));
    at.is_some() && at == place(data)
}

/// Returns whether `postmaster.pid` shows that the server accepts connections.
pub(crate) fn accepts_connections(data: &Path, pid: u32) -> bool {
    says(data, pid, &["ready", "standby"])
}

/// Returns whether `postmaster.pid` shows that the server accepts connections and is not a standby.
pub(crate) fn accepts_writes(data: &Path, pid: u32) -> bool {
    says(data, pid, &["ready"])
}

fn says(data: &Path, pid: u32, any: &[&str]) -> bool {
    let Ok(Some(bytes)) = files::read_bounded(&data.join(PID_FILE), 64 << 10) else {
        return false;
    };
    let text = String::from_utf8_lossy(&bytes);
    let mut lines = text.lines();
    let own = lines.next().and_then(|l| l.trim().parse().ok()) == Some(pid);
    own && lines
        .nth(6)
        .is_some_and(|status| any.contains(&status.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_a_postgresql_that_is_gone_are_removed_and_no_others() {
        let [data, run, elsewhere] = std::array::from_fn(|_| tempfile::tempdir().unwrap());
        let sleeper = |dir: &Path| {
            let mut command = std::process::Command::new("sleep");
            command.arg("60").current_dir(dir).spawn().unwrap()
        };
        let files = [
            data.path().join(PID_FILE),
            run.path().join(".s.PGSQL.5432.lock"),
        ];
        let write = |pid: u32| {
            for file in &files {
                std::fs::write(file, format!("{pid}\n/data\n")).unwrap();
            }
            std::fs::write(run.path().join("other.lock"), "1\n").unwrap();
            forget_last(data.path(), run.path());
            assert!(run.path().join("other.lock").exists());
            files.iter().filter(|file| file.exists()).count()
        };
        let (mut itself, mut other) = (sleeper(data.path()), sleeper(elsewhere.path()));
        assert_eq!(write(itself.id()), 2, "the server is running");
        assert_eq!(write(other.id()), 0, "the PID was reused");
        for process in [&mut itself, &mut other] {
            process.kill().unwrap();
            process.wait().unwrap();
        }
        assert_eq!(write(itself.id()), 0, "the PID does not exist");
    }
}
