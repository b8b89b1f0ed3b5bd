//! Finds and kills all processes of a PostgreSQL server, and verifies that none can still respond
//! to a client or acknowledge a commit.
//!
//! Processes of another server, and processes that merely reuse a PID, are never signaled.
//!
//! # Finding the processes
//! Children are normally found by their parent PID. If the postmaster exits first they are
//! reparented, and a backend in the middle of a statement keeps running. Such an orphan is
//! recognized because an earlier scan saw it, or because it runs the same executable in the same
//! data directory with a PostgreSQL process title.
//!
//! # Why the postmaster is stopped before it is killed
//! A running postmaster could fork a child between the scan and the kill, and that child would be
//! orphaned. The order is therefore: send SIGSTOP to the postmaster, kill its children, scan and
//! kill again once it is observed to be stopped, and finally kill the postmaster.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use nix::sys::signal::Signal;

use super::procfs::{self, ProcessId, ProcessStat};
use domicile_shared::backoff::Backoff;

/// How long PostgreSQL gets to exit after SIGQUIT before it is killed.
const SIGQUIT_GRACE_PERIOD: Duration = Duration::from_millis(300);
/// Delays between checks while PostgreSQL exits by itself.
const EXIT_POLL_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(1), Duration::from_millis(10));
const KILL_ROUND_INTERVAL: Duration = Duration::from_millis(2);
/// After this many rounds, a postmaster that has not stopped (because it is blocked on disk I/O) is
/// killed anyway.
const MAX_ROUNDS_BEFORE_KILL: u32 = 5;

/// The device and inode numbers of a process's executable and working directory.
type ExeAndCwd = [(u64, u64); 2];

/// A postmaster and all processes that it has forked.
#[derive(Clone, Debug)]
pub struct ProcessTree {
    postmaster: ProcessId,
    exe_and_cwd: Option<ExeAndCwd>,
    known_members: BTreeSet<ProcessId>,
    kill_rounds: u32,
}

impl ProcessTree {
    /// Creates the tree of `postmaster`. Call this while the postmaster is alive, so that its
    /// orphans can later be recognized by executable and data directory.
    #[must_use]
    pub fn new(postmaster: ProcessId) -> Self {
        let identity = postmaster
            .is_alive()
            .then(|| read_exe_and_cwd(postmaster.pid))
            .flatten();
        Self {
            postmaster,
            // Check again, because the PID may have been reused during the read.
            exe_and_cwd: identity.filter(|_| postmaster.is_alive()),
            known_members: BTreeSet::new(),
            kill_rounds: 0,
        }
    }

    /// Creates the tree of a postmaster that was just started on `data` and may not have changed
    /// its working directory yet.
    #[must_use]
    pub fn with_data_dir(postmaster: ProcessId, data: &Path) -> Self {
        let mut tree = Self::new(postmaster);
        if let (Some([_, cwd]), Ok(meta)) = (&mut tree.exe_and_cwd, std::fs::metadata(data)) {
            *cwd = (meta.dev(), meta.ino());
        }
        tree
    }

    #[must_use]
    pub fn postmaster(&self) -> ProcessId {
        self.postmaster
    }

    /// Scans `/proc` for the live processes of the tree, including the postmaster, and remembers
    /// them. An empty result is final, because no process is left that could fork another.
    pub fn live_processes(&mut self) -> io::Result<BTreeSet<ProcessId>> {
        let alive_before = self.postmaster.is_alive();
        let mut live = self.scan()?;
        if live.is_empty() && alive_before {
            // The postmaster exited during the scan and may have forked just before.
            live = self.scan()?;
        }
        self.known_members.clone_from(&live);
        Ok(live)
    }

    /// Returns whether a process is running or waiting for a CPU, and the postmaster is not
    /// suspended.
    pub fn is_busy(&mut self) -> bool {
        let has_state =
            |process: &ProcessId, state| process.stat().is_some_and(|s| s.state == state);
        let live = self.live_processes().unwrap_or_default();
        !has_state(&self.postmaster, 'T') && live.iter().any(|process| has_state(process, 'R'))
    }

    fn scan(&self) -> io::Result<BTreeSet<ProcessId>> {
        let processes = procfs::list_processes()?;
        // Match by parent only while the PID is still the postmaster's. A zombie's children are
        // already reparented, and a process that reuses the PID has unrelated children.
        let parent = self.postmaster.stat().map(|_| self.postmaster.pid);
        Ok(processes
            .into_iter()
            .filter(|(candidate, stat)| {
                !stat.has_exited()
                    && (*candidate == self.postmaster
                        || Some(stat.parent) == parent
                        || self.known_members.contains(candidate)
                        || self.is_orphan(*candidate, stat))
            })
            .map(|(candidate, _)| candidate)
            .collect())
    }

    /// Returns whether `candidate` is an orphaned child of this postmaster, as opposed to a child
    /// of a later one.
    fn is_orphan(&self, candidate: ProcessId, stat: &ProcessStat) -> bool {
        self.exe_and_cwd.is_some()
            && candidate.start_time >= self.postmaster.start_time
            && read_exe_and_cwd(candidate.pid) == self.exe_and_cwd
            && procfs::title(candidate.pid).is_some_and(|t| t.starts_with(b"postgres:"))
            && read_exe_and_cwd(stat.parent) != self.exe_and_cwd
    }

    /// Runs one round of the kill sequence described in the module documentation. Returns the
    /// processes that were alive at the start of the round, so an empty set means that all have
    /// exited.
    pub fn kill_round(&mut self) -> io::Result<BTreeSet<ProcessId>> {
        let state = self.postmaster.stat().filter(|s| !s.has_exited());
        let postmaster_stopped = state.is_none_or(|s| matches!(s.state, 'T' | 't'));
        if !postmaster_stopped {
            self.postmaster.signal(Signal::SIGSTOP)?;
        }
        let live = self.live_processes()?;
        for child in live.iter().filter(|p| **p != self.postmaster) {
            child.signal(Signal::SIGKILL)?;
        }
        self.kill_rounds += 1;
        if postmaster_stopped || self.kill_rounds > MAX_ROUNDS_BEFORE_KILL {
            self.postmaster.signal(Signal::SIGKILL)?;
        }
        Ok(live)
    }
}

/// Identifies the executable and working directory of a process that runs as the same user.
fn read_exe_and_cwd(pid: i32) -> Option<ExeAndCwd> {
    let file_id = |link: &str| {
        let meta = std::fs::metadata(format!("/proc/{pid}/{link}")).ok()?;
        Some((meta.dev(), meta.ino()))
    };
    Some([file_id("exe")?, file_id("cwd")?])
}

/// Performs an immediate shutdown: sends SIGQUIT, then kills the processes that remain after a
/// short grace period. Returns the elapsed time.
///
/// On success, no process of the server can respond or acknowledge a commit. The postmaster may
/// remain as a zombie for its parent to reap.
///
/// # Errors
/// Fails if processes remain after `timeout`, usually because they are blocked on disk I/O. They
/// may still respond to clients.
pub async fn stop_immediately(
    tree: &mut ProcessTree,
    timeout: Duration,
) -> anyhow::Result<Duration> {
    terminate(tree, SIGQUIT_GRACE_PERIOD.min(timeout / 2), timeout).await
}

/// Like [`stop_immediately`], but kills without sending SIGQUIT first. Use this for a server that
/// has no work left, where the grace period would only add delay.
pub async fn kill_all(tree: &mut ProcessTree, timeout: Duration) -> anyhow::Result<Duration> {
    terminate(tree, Duration::ZERO, timeout).await
}

/// Gives the server `grace_period` to exit after SIGQUIT, then kills its remaining processes.
async fn terminate(
    tree: &mut ProcessTree,
    grace_period: Duration,
    timeout: Duration,
) -> anyhow::Result<Duration> {
    let started_at = Instant::now();
    // Scan before the first signal, so that any orphans are already known.
    let mut live = tree.live_processes().context("failed to list processes")?;
    if !grace_period.is_zero() {
        let result = tree.postmaster.signal(Signal::SIGQUIT);
        result.context("failed to send SIGQUIT to PostgreSQL")?;
    }
    let mut backoff = EXIT_POLL_BACKOFF;
    let mut delay = backoff.next_delay();
    loop {
        if live.is_empty() {
            return Ok(started_at.elapsed());
        }
        if started_at.elapsed() >= timeout {
            let pids: Vec<String> = live.iter().map(|p| p.pid.to_string()).collect();
            bail!(
                "PostgreSQL processes {} have not exited {} ms after being killed; check whether the disk is responding",
                pids.join(", "),
                started_at.elapsed().as_millis()
            );
        }
        // Poll, because there is no exit notification for processes that are not the manager's
        // children.
        tokio::time::sleep(delay).await;
        live = if started_at.elapsed() < grace_period && tree.postmaster.is_alive() {
            delay = backoff.next_delay();
            tree.live_processes()
        } else {
            // Also kill if the postmaster has exited and left orphans, because nothing else will
            // stop them.
            delay = KILL_ROUND_INTERVAL;
            tree.kill_round()
        }
        .context("failed to kill the PostgreSQL processes")?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command, Stdio};

    const TEST_TIMEOUT: Duration = Duration::from_secs(60);

    /// Starts a shell with two children in `dir`.
    fn spawn_tree(dir: &Path) -> Child {
        let mut child = Command::new("sh")
            .args(["-c", "sleep 1000 & sleep 1000 & echo up; wait"])
            .current_dir(dir)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut up = [0; 3];
        io::Read::read_exact(child.stdout.as_mut().unwrap(), &mut up).unwrap();
        child
    }

    #[tokio::test]
    async fn kills_unresponsive_postmaster_and_its_children() {
        let dir = tempfile::tempdir().unwrap();
        let mut child = spawn_tree(dir.path());
        let mut tree = ProcessTree::new(ProcessId::from_pid(child.id()).unwrap());
        let before = tree.live_processes().unwrap();
        assert_eq!(before.len(), 3);
        // Freeze it like a paused container, so that it cannot handle SIGQUIT.
        tree.postmaster().signal(Signal::SIGSTOP).unwrap();
        stop_immediately(&mut tree, TEST_TIMEOUT).await.unwrap();
        assert!(before.iter().all(|p| !p.is_alive()));
        child.wait().unwrap();
    }

    #[tokio::test]
    async fn is_busy_only_while_a_process_runs_under_an_active_postmaster() {
        let script = "read line; while :; do :; done & wait";
        let mut shell = Command::new("sh");
        let child = shell.args(["-c", script]).stdin(Stdio::piped()).spawn();
        let mut child = child.unwrap();
        let postmaster = ProcessId::from_pid(child.id()).unwrap();
        let mut tree = ProcessTree::new(postmaster);
        let mut wait_for = |is_busy: bool, process_count: usize| {
            let deadline = Instant::now() + TEST_TIMEOUT;
            while tree.live_processes().unwrap().len() != process_count || tree.is_busy() != is_busy
            {
                assert!(Instant::now() < deadline, "is_busy never became {is_busy}");
                std::thread::yield_now();
            }
        };
        wait_for(false, 1);
        drop(child.stdin.take());
        wait_for(true, 2);
        postmaster.signal(Signal::SIGSTOP).unwrap();
        wait_for(false, 2);
        kill_all(&mut tree, TEST_TIMEOUT).await.unwrap();
        child.wait().unwrap();
    }

    #[tokio::test]
    async fn finds_and_kills_orphaned_children() {
        let dir = tempfile::tempdir().unwrap();
        let mut child = spawn_tree(dir.path());
        let mut tree = ProcessTree::new(ProcessId::from_pid(child.id()).unwrap());
        let before = tree.live_processes().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(tree.live_processes().unwrap().len(), 2);
        stop_immediately(&mut tree, TEST_TIMEOUT).await.unwrap();
        assert!(before.iter().all(|p| !p.is_alive()));
    }

    #[tokio::test]
    async fn with_data_dir_overrides_working_directory() {
        let dir = tempfile::tempdir().unwrap();
        let mut child = spawn_tree(dir.path());
        let process = ProcessId::from_pid(child.id()).unwrap();
        assert_eq!(
            ProcessTree::with_data_dir(process, dir.path()).exe_and_cwd,
            ProcessTree::new(process).exe_and_cwd
        );
        let other = ProcessTree::with_data_dir(process, Path::new("/"));
        assert_ne!(other.exe_and_cwd, ProcessTree::new(process).exe_and_cwd);
        stop_immediately(&mut ProcessTree::new(process), TEST_TIMEOUT)
            .await
            .unwrap();
        child.wait().unwrap();
    }

    #[tokio::test]
    async fn does_not_kill_process_that_reuses_pid() {
        let dir = tempfile::tempdir().unwrap();
        let mut child = spawn_tree(dir.path());
        let real = ProcessId::from_pid(child.id()).unwrap();
        let mut other = ProcessTree::new(ProcessId {
            start_time: real.start_time - 1,
            ..real
        });
        stop_immediately(&mut other, TEST_TIMEOUT).await.unwrap();
        assert!(real.is_alive());
        let mut tree = ProcessTree::new(real);
        stop_immediately(&mut tree, TEST_TIMEOUT).await.unwrap();
        child.wait().unwrap();
    }
}
