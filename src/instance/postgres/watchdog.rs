//! The instance manager's handle to the watchdog, a separate process that kills the PostgreSQL
//! primary when its lease expires. A primary therefore stops even if the instance manager hangs.
//!
//! The lease is the time for which a majority of voters lets the primary serve. The manager sends
//! the end of the lease to the watchdog as a deadline, and keeps extending it.
//!
//! This module starts the watchdog, sends it commands and reads its events. The process itself is
//! in [`process`]. The caller chooses the deadlines. Sending a command never blocks.
//!
//! # Protocol
//! The instance manager writes space-padded text records of [`RECORD_SIZE`] bytes to the watchdog's
//! standard input:
//!
//! - `serve PID STARTED DEADLINE`: this postmaster may run as a primary until `DEADLINE`, in
//!   milliseconds of the boot-time clock.
//! - `release`: there is no primary to guard.
//!
//! The watchdog writes lines to its standard output: `killed N` (all N PostgreSQL processes are
//! gone) or `left N` (N are still alive). Records are sized so that the pipe holds eight. A
//! watchdog that has missed that many is detected because the next write would block.

pub mod process;

use std::io::{self, PipeWriter, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tracing::warn;

use super::procfs::ProcessId;
use super::reaper::{ChildGuard, ChildRegistry};

/// Name of the subcommand.
pub const SUBCOMMAND: &str = "watchdog";
/// Size of a command record, in bytes.
pub const RECORD_SIZE: usize = 512;
/// Requested pipe capacity, in bytes. The kernel may round it up to its page size.
const PIPE_CAPACITY: i32 = 4096;

/// A report from the watchdog, or its exit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchdogEvent {
    /// The deadline passed: this many processes were killed, and none is left.
    Killed(u32),
    /// The deadline passed, and this many processes are still alive. The watchdog keeps trying to
    /// kill them.
    StillAlive(u32),
    /// The watchdog process exited. The primary is unguarded until [`Watchdog::restart`].
    Exited(String),
}

/// A handle to the watchdog process. Dropping it while the watchdog is armed kills PostgreSQL.
#[derive(Debug)]
pub struct Watchdog {
    children: ChildRegistry,
    binary: PathBuf,
    child: Child,
    input: PipeWriter,
    output: Lines<BufReader<ChildStdout>>,
    /// The last `serve` command, which a restarted watchdog is sent again. `None` while disarmed.
    armed_record: Option<[u8; RECORD_SIZE]>,
    _guard: ChildGuard,
}

impl Watchdog {
    /// Spawns the watchdog. `binary` is the path of the current executable.
    pub fn start(children: &ChildRegistry, binary: &Path) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        // Best effort: a larger pipe only delays the detection of a hung watchdog.
        let _ = fcntl(writer.as_fd(), FcntlArg::F_SETPIPE_SZ(PIPE_CAPACITY));
        // Only the write end. The watchdog configures the read end itself.
        fcntl(writer.as_fd(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        let mut command = Command::new(binary);
        command
            .arg(SUBCOMMAND)
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::from(OwnedFd::from(reader)))
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            // Signals sent to the instance manager's process group must not reach the watchdog.
            .process_group(0);
        // Not killed on drop: EOF on its input is how the watchdog detects that the instance
        // manager is gone.
        let mut child = children.spawn(command)?;
        let guard = children.guard(&child);
        let output = child.stdout.take().ok_or_else(|| {
            io::Error::other("failed to capture the standard output of the watchdog")
        })?;
        Ok(Self {
            children: children.clone(),
            binary: binary.to_owned(),
            input: writer,
            output: BufReader::new(output).lines(),
            child,
            armed_record: None,
            _guard: guard,
        })
    }

    /// Returns the watchdog's PID while it is running.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.id()
    }

    /// Allows the postmaster to run as a primary until `deadline_ms` on the boot-time clock.
    /// Replaces any earlier deadline.
    ///
    /// # Errors
    /// Returns `WouldBlock` if the watchdog hangs, and another error if it has exited. In both
    /// cases the caller must [`Watchdog::restart`] it.
    pub fn arm(&mut self, postmaster: ProcessId, deadline_ms: u64) -> io::Result<()> {
        let ProcessId {
            pid,
            start_time: started,
        } = postmaster;
        let text = format!("serve {pid} {started} {deadline_ms}");
        let record = process::encode_record(&text);
        self.armed_record = Some(record);
        self.send(&record)
    }

    /// Disarms the watchdog, because there is no primary to guard any more.
    ///
    /// # Errors
    /// Fails like [`Watchdog::arm`]. The watchdog may then still kill PostgreSQL at its previous
    /// deadline.
    pub fn disarm(&mut self) -> io::Result<()> {
        self.armed_record = None;
        self.send(&process::encode_record("release"))
    }

    fn send(&self, record: &[u8; RECORD_SIZE]) -> io::Result<()> {
        // The write could succeed, because a concurrent fork holds the pipe's read end until its exec.
        if self.pid().is_none() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        // A pipe write of at most `PIPE_BUF` bytes is atomic.
        match (&self.input).write(record) {
            Ok(RECORD_SIZE) => Ok(()),
            Ok(_) => Err(io::Error::other(
                "a message to the watchdog was only partially written",
            )),
            Err(e) => Err(e),
        }
    }

    /// Kills the watchdog process, which may be hung, and starts a new one with the same deadline.
    ///
    /// # Errors
    /// Fails like [`Watchdog::start`] and [`Watchdog::arm`]. The old process is killed in any case,
    /// so the primary is then unguarded.
    pub fn restart(&mut self) -> io::Result<()> {
        // Kill it before its input is closed, because EOF would make it kill PostgreSQL.
        let killed = self.child.start_kill();
        let mut replacement = Self::start(&self.children, &self.binary)?;
        replacement.armed_record = self.armed_record;
        if let Some(record) = replacement.armed_record {
            replacement.send(&record)?;
        }
        // Usually the old process has already exited. Its zombie is reaped like any other.
        drop(killed);
        *self = replacement;
        Ok(())
    }

    /// Waits for the next event. Cancel safe.
    pub async fn next_event(&mut self) -> WatchdogEvent {
        while let Ok(Some(line)) = self.output.next_line().await {
            let parse_count = |prefix: &str| line.strip_prefix(prefix)?.parse().ok();
            if let Some(n) = parse_count("killed ") {
                self.armed_record = None;
                return WatchdogEvent::Killed(n);
            }
            if let Some(n) = parse_count("left ") {
                return WatchdogEvent::StillAlive(n);
            }
            warn!(line, "unexpected output from the watchdog");
        }
        match self.child.wait().await {
            Ok(status) => WatchdogEvent::Exited(status.to_string()),
            Err(e) => {
                WatchdogEvent::Exited(format!("failed to wait for the watchdog process: {e}"))
            }
        }
    }
}
