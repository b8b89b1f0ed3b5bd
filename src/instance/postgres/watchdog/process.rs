//! The watchdog process, which kills the PostgreSQL primary when its deadline passes or the
//! instance manager exits. The manager keeps extending the deadline over standard input, so a
//! primary whose manager hangs cannot keep serving after a failover.
//!
//! It is single-threaded, and uses only the standard library and system calls. It kills only the
//! postmaster that it was given and that postmaster's processes, and never before the deadline
//! unless the instance manager is gone.
//!
//! The process wakes on a command, on EOF, or on a timer of the boot-time clock, which also
//! advances while the machine is suspended. After each wakeup it first drains the pending commands
//! without blocking, and then reads the clock. Deadlines are absolute, so a command written before
//! a freeze cannot keep PostgreSQL alive after it, and a deadline that is still valid is not missed
//! if the watchdog itself was delayed.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::time::TimeSpec;
use nix::sys::timer::{Expiration, TimerSetTimeFlags};
use nix::sys::timerfd::{ClockId, TimerFd, TimerFlags};

use super::RECORD_SIZE;
use crate::postgres::process_tree::ProcessTree;
use crate::postgres::procfs::ProcessId;
use domicile_shared::clock::boottime_ms;

/// How long one attempt to kill PostgreSQL lasts before its result is reported.
const KILL_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks for surviving processes.
const KILL_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Limits the commands read per wakeup, so that a fast writer cannot starve the deadline check.
const MAX_RECORDS_PER_WAKEUP: usize = 64;

/// A command from the instance manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WatchdogCommand {
    /// This postmaster may run until the deadline, in milliseconds of the boot-time clock.
    Serve(ProcessId, u64),
    /// There is no primary to guard.
    Release,
}

/// Pads `text` with spaces to a full record.
#[must_use]
pub fn encode_record(text: &str) -> [u8; RECORD_SIZE] {
    let mut record = [b' '; RECORD_SIZE];
    for (slot, byte) in record.iter_mut().zip(text.bytes()) {
        *slot = byte;
    }
    record
}

fn parse_command(record: &[u8]) -> Option<WatchdogCommand> {
    let text = std::str::from_utf8(record).ok()?;
    let mut tokens = text.split_ascii_whitespace();
    let command = match tokens.next()? {
        "serve" => {
            let pid = tokens.next()?.parse().ok().filter(|pid| *pid > 1)?;
            let started = tokens.next()?.parse().ok()?;
            WatchdogCommand::Serve(
                ProcessId {
                    pid,
                    start_time: started,
                },
                tokens.next()?.parse().ok()?,
            )
        }
        "release" => WatchdogCommand::Release,
        _ => return None,
    };
    tokens.next().is_none().then_some(command)
}

/// Runs the watchdog until its standard input is closed.
#[must_use]
pub fn main() -> ExitCode {
    // Read unbuffered, because `poll` would not report data in a userspace buffer.
    let input = io::stdin().as_fd().try_clone_to_owned().map(File::from);
    match input.and_then(|input| run(input, &mut io::stdout().lock())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            // The instance manager starts a new watchdog.
            eprintln!("domicile watchdog: {e}");
            ExitCode::FAILURE
        }
    }
}

struct GuardedPrimary {
    processes: ProcessTree,
    deadline_ms: u64,
}

/// Applies the commands from `input`, kills PostgreSQL at the deadline or at EOF, and reports the
/// result to `output`.
fn run(mut input: impl io::Read + AsFd, output: &mut impl io::Write) -> io::Result<()> {
    let flags = OFlag::from_bits_retain(fcntl(input.as_fd(), FcntlArg::F_GETFL)?);
    fcntl(input.as_fd(), FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
    let timer = TimerFd::new(
        ClockId::CLOCK_BOOTTIME,
        TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK,
    )?;
    let mut guarded: Option<GuardedPrimary> = None;
    loop {
        let read_result = read_commands(&mut input);
        // Treat unreadable input as if the instance manager had exited.
        let input_state = *read_result.as_ref().unwrap_or(&InputState::Closed(None));
        if let InputState::Open(Some(command)) | InputState::Closed(Some(command)) = input_state {
            guarded = apply_command(command, guarded);
        }
        let input_closed = matches!(input_state, InputState::Closed(_));
        if let Some(guard) = &mut guarded
            && (input_closed || boottime_ms() >= guard.deadline_ms)
        {
            let (killed, survivors) = kill_all(&mut guard.processes);
            let done = survivors == 0;
            // The write fails if the instance manager is gone.
            let _ = if done {
                writeln!(output, "killed {killed}")
            } else {
                writeln!(output, "left {survivors}")
            };
            let _ = output.flush();
            if done {
                guarded = None;
            } else {
                // Some processes survived. Read new commands, then retry immediately.
                continue;
            }
        }
        if input_closed {
            return read_result.map(|_| ());
        }
        match &guarded {
            Some(guard) => timer.set(
                Expiration::OneShot(deadline_timespec(guard.deadline_ms)),
                TimerSetTimeFlags::TFD_TIMER_ABSTIME,
            )?,
            None => timer.unset()?,
        }
        let mut poll_fds = [
            PollFd::new(input.as_fd(), PollFlags::POLLIN),
            PollFd::new(timer.as_fd(), PollFlags::POLLIN),
        ];
        match poll(&mut poll_fds, PollTimeout::NONE) {
            Ok(_) | Err(nix::errno::Errno::EINTR) => {}
            Err(e) => return Err(e.into()),
        }
    }
}

fn deadline_timespec(ms: u64) -> TimeSpec {
    // Not zero, which would disarm the timer.
    let ms = ms.max(1);
    let duration = Duration::from_millis(ms.min(i64::MAX as u64 / 1_000_000));
    TimeSpec::from_duration(duration)
}

/// Whether the input is still open, and the last command that was read from it.
#[derive(Clone, Copy, Debug)]
enum InputState {
    Open(Option<WatchdogCommand>),
    Closed(Option<WatchdogCommand>),
}

/// Reads the pending commands without blocking. Only the last command is returned.
fn read_commands(input: &mut impl io::Read) -> io::Result<InputState> {
    let mut command = None;
    for _ in 0..MAX_RECORDS_PER_WAKEUP {
        let mut record = [0; RECORD_SIZE];
        let mut filled = 0;
        while let Some(rest) = record.get_mut(filled..).filter(|r| !r.is_empty()) {
            match input.read(rest) {
                Ok(0) => return Ok(InputState::Closed(command)),
                Ok(n) => filled += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock && filled == 0 => {
                    return Ok(InputState::Open(command));
                }
                // The instance manager writes records atomically, so a partial record is an error.
                Err(e) => return Err(e),
            }
        }
        let parsed = parse_command(&record);
        command = Some(parsed.ok_or_else(|| {
            io::Error::other("failed to parse a message from the instance manager")
        })?);
    }
    Ok(InputState::Open(command))
}

fn apply_command(
    command: WatchdogCommand,
    guarded: Option<GuardedPrimary>,
) -> Option<GuardedPrimary> {
    match command {
        WatchdogCommand::Release => None,
        WatchdogCommand::Serve(postmaster, deadline_ms) => {
            let processes = guarded
                .map(|g| g.processes)
                .filter(|f| f.postmaster() == postmaster)
                .unwrap_or_else(|| ProcessTree::new(postmaster));
            Some(GuardedPrimary {
                processes,
                deadline_ms,
            })
        }
    }
}

/// Kills the process tree. Returns how many processes were found, and how many are still alive
/// after [`KILL_ATTEMPT_TIMEOUT`].
fn kill_all(processes: &mut ProcessTree) -> (usize, usize) {
    let started = Instant::now();
    let mut signaled = std::collections::BTreeSet::new();
    loop {
        let survivors = match processes.kill_round() {
            Ok(alive) if alive.is_empty() => return (signaled.len(), 0),
            Ok(alive) => {
                let survivors = alive.len();
                signaled.extend(alive);
                survivors
            }
            // Temporarily out of file descriptors or memory. The processes that were killed are
            // known from earlier rounds.
            Err(_) => 1,
        };
        if started.elapsed() >= KILL_ATTEMPT_TIMEOUT {
            return (signaled.len(), survivors);
        }
        std::thread::sleep(KILL_POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_valid_commands_and_rejects_invalid_ones() {
        let postmaster = ProcessId {
            pid: 42,
            start_time: 7,
        };
        let parse = |text: &str| parse_command(&encode_record(text));
        assert_eq!(
            parse("serve 42 7 99"),
            Some(WatchdogCommand::Serve(postmaster, 99))
        );
        assert_eq!(parse("release"), Some(WatchdogCommand::Release));
        for bad in [
            "",
            "serve 42 7",
            "serve 42 7 99 1",
            "serve 1 7 99",
            "serve -42 7 99",
            "serve 0 7 99",
            "release now",
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
