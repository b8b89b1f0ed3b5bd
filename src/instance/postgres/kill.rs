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

use super::proc::{self, Proc, Stat};

/// How long PostgreSQL gets to exit after SIGQUIT before it is killed.
const OWN_END: Duration = Duration::from_millis(300);
/// After this many rounds, a postmaster that has not stopped (because it is blocked on disk I/O) is
/// killed anyway.
const LOOKS: u32 = 5;

/// The device and inode numbers of a process's executable and working directory.
type Home = [(u64, u64); 2];

/// A postmaster and all processes that it has forked.
#[derive(Clone, Debug)]
pub struct Family {
    postmaster: Proc,
    home: Option<Home>,
    known: BTreeSet<Proc>,
    looks: u32,
}

impl Family {
    /// Creates the tree of `postmaster`. Call this while the postmaster is alive, so that its
    /// orphans can later be recognized by executable and data directory.
    #[must_use]
    pub fn of(postmaster: Proc) -> Self {
        let home = postmaster.alive().then(|| home(postmaster.pid)).flatten();
        Self {
            postmaster,
            // Check again, because the PID may have been reused during the read.
            home: home.filter(|_| postmaster.alive()),
            known: BTreeSet::new(),
            looks: 0,
        }
    }

    /// Creates the tree of a postmaster that was just started on `data` and may not have changed
    /// its working directory yet.
    #[must_use]
    pub fn on(postmaster: Proc, data: &Path) -> Self {
        let mut family = Self::of(postmaster);
        if let (Some([_, cwd]), Ok(meta)) = (&mut family.home, std::fs::metadata(data)) {
            *cwd = (meta.dev(), meta.ino());
        }
        family
    }

    #[must_use]
    pub fn postmaster(&self) -> Proc {
        self.postmaster
    }

    /// Scans `/proc` for the live processes of the tree, including the postmaster, and remembers
    /// them. An empty result is final, because no process is left that could fork another.
    pub fn living(&mut self) -> io::Result<BTreeSet<Proc>> {
        let alive_before = self.postmaster.alive();
        let mut living = self.find_living()?;
        if living.is_empty() && alive_before {
            // The postmaster exited during the scan and may have forked just before.
            living = self.find_living()?;
        }
        self.known.clone_from(&living);
        Ok(living)
    }

    fn find_living(&self) -> io::Result<BTreeSet<Proc>> {
        let all = proc::all()?;
        // Match by parent only while the PID is still the postmaster's. A zombie's children are
        // already reparented, and a process that reuses the PID has unrelated children.
        let parent = self.postmaster.stat().map(|_| self.postmaster.pid);
        Ok(all
            .into_iter()
            .filter(|(candidate, stat)| {
                !stat.ended()
                    && (*candidate == self.postmaster
                        || Some(stat.parent) == parent
                        || self.known.contains(candidate)
                        || self.left_behind(*candidate, stat))
            })
            .map(|(candidate, _)| candidate)
            .collect())
    }

    /// Returns whether `candidate` is an orphaned child of this postmaster, as opposed to a child
    /// of a later one.
    fn left_behind(&self, candidate: Proc, stat: &Stat) -> bool {
        self.home.is_some()
            && candidate.started >= self.postmaster.started
            && home(candidate.pid) == self.home
            && proc::title(candidate.pid).is_some_and(|t| t.starts_with(b"postgres:"))
            && home(stat.parent) != self.home
    }

    /// Runs one round of the kill sequence described in the module documentation. Returns the
    /// processes that were alive at the start of the round, so an empty set means that all have
    /// exited.
    pub fn strike(&mut self) -> io::Result<BTreeSet<Proc>> {
        let state = self.postmaster.stat().filter(|s| !s.ended());
        let stands_still = state.is_none_or(|s| matches!(s.state, 'T' | 't'));
        if !stands_still {
            self.postmaster.signal(Signal::SIGSTOP)?;
        }
        let living = self.living()?;
        for victim in living.iter().filter(|p| **p != self.postmaster) {
            victim.signal(Signal::SIGKILL)?;
        }
        self.looks += 1;
        if stands_still || self.looks > LOOKS {
            self.postmaster.signal(Signal::SIGKILL)?;
        }
        Ok(living)
    }
}

/// Identifies the executable and working directory of a process that runs as the same user.
fn home(pid: i32) -> Option<Home> {
    let of = |what: &str| {
        let meta = std::fs::metadata(format!("/proc/{pid}/{what}")).ok()?;
        Some((meta.dev(), meta.ino()))
    };
    Some([of("exe")?, of("cwd")?])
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
pub async fn stop_now(family: &mut Family, limit: Duration) -> anyhow::Result<Duration> {
    end(family, OWN_END.min(limit / 2), limit).await
}

/// Like [`stop_immediately`], but kills without sending SIGQUIT first. Use this for a server that
/// has no work left, where the grace period would only add delay.
pub async fn finish(family: &mut Family, limit: Duration) -> anyhow::Result<Duration> {
    end(family, Duration::ZERO, limit).await
}

/// Gives the server `grace_period` to exit after SIGQUIT, then kills its remaining processes.
async fn end(family: &mut Family, own: Duration, limit: Duration) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    // Scan before the first signal, so that any orphans are already known.
    let mut living = family.living().context("failed to list processes")?;
    if !own.is_zero() {
        let asked = family.postmaster.signal(Signal::SIGQUIT);
        asked.context("failed to send SIGQUIT to PostgreSQL")?;
    }
    let mut pause = Duration::from_millis(1);
    loop {
        if living.is_empty() {
            return Ok(begun.elapsed());
        }
        if begun.elapsed() >= limit {
            let pids: Vec<String> = living.iter().map(|p| p.pid.to_string()).collect();
            bail!(
                "PostgreSQL processes {} have not exited {} ms after being killed; check whether the disk is responding",
                pids.join(", "),
                begun.elapsed().as_millis()
            );
        }
        // Poll, because there is no exit notification for processes that are not the manager's
        // children.
        tokio::time::sleep(pause).await;
        living = if begun.elapsed() < own && family.postmaster.alive() {
            pause = (pause * 2).min(Duration::from_millis(10));
            family.living()
        } else {
            // Also kill if the postmaster has exited and left orphans, because nothing else will
            // stop them.
            pause = Duration::from_millis(2);
            family.strike()
        }
        .context("failed to kill the PostgreSQL processes")?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command, Stdio};

    /// Starts a shell with two children in `dir`.
    fn tree(dir: &Path) -> Child {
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
    async fn what_ignores_the_request_is_killed_with_its_children() {
        let dir = tempfile::tempdir().unwrap();
        let mut child = tree(dir.path());
        let mut family = Family::of(Proc::of(child.id()).unwrap());
        let before = family.living().unwrap();
        assert_eq!(before.len(), 3);
        // Freeze it like a paused container, so that it cannot handle SIGQUIT.
        family.postmaster().signal(Signal::SIGSTOP).unwrap();
        stop_now(&mut family, Duration::from_secs(60))
            .await
            .unwrap();
        assert!(before.iter().all(|p| !p.alive()));
        child.wait().unwrap();
    }

    #[tokio::test]
    async fn children_that_outlive_it_are_found_again() {
        let dir = tempfile::tempdir().unwrap();
        let mut child = tree(dir.path());
        let mut family = Family::of(Proc::of(child.id()).unwrap());
        let before = family.living().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(family.living().unwrap().len(), 2);
        stop_now(&mut family, Duration::from_secs(5)).await.unwrap();
        assert!(before.iter().all(|p| !p.alive()));
    }

    #[tokio::test]
    async fn also_of_one_that_was_elsewhere_when_it_began() {
        let dir = tempfile::tempdir().unwrap();
        let mut child = tree(dir.path());
        let process = Proc::of(child.id()).unwrap();
        assert_eq!(
            Family::on(process, dir.path()).home,
            Family::of(process).home
        );
        let other = Family::on(process, Path::new("/"));
        assert_ne!(other.home, Family::of(process).home);
        stop_now(&mut Family::of(process), Duration::from_secs(5))
            .await
            .unwrap();
        child.wait().unwrap();
    }

    #[tokio::test]
    async fn another_process_under_the_number_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let mut child = tree(dir.path());
        let real = Proc::of(child.id()).unwrap();
        let mut other = Family::of(Proc {
            started: real.started - 1,
            ..real
        });
        stop_now(&mut other, Duration::from_secs(1)).await.unwrap();
        assert!(real.alive());
        let mut family = Family::of(real);
        stop_now(&mut family, Duration::from_secs(5)).await.unwrap();
        child.wait().unwrap();
    }
}
