//! Tests the watchdog process and the immediate stop of PostgreSQL, with real processes.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use domicile::instance::postgres::process_tree::{ProcessTree, stop_immediately};
use domicile::instance::postgres::procfs::{self, ProcessId};
use domicile::instance::postgres::reaper::ChildRegistry;
use domicile::instance::postgres::watchdog::{Watchdog, WatchdogEvent, process};
use domicile::shared::clock::boottime_ms;
use nix::sys::signal::Signal;

use crate::fixture::*;
use crate::servers::temp_dir;
use crate::with_timeout;

/// Upper bound for killed processes to exit. It is generous because a process needs CPU time to
/// exit, and compilers may be using all of it.
///
/// The tests print the actual time. On an idle machine it is milliseconds. It should stay below a
/// third of the detection time (one second by default), after which the other instances have a new
/// primary.
const KILL_TIMEOUT: Duration = Duration::from_secs(120);

/// A shell with two children that stands in for a postmaster.
struct FakePostmaster {
    child: Child,
    processes: BTreeSet<ProcessId>,
    _dir: tempfile::TempDir,
}

impl FakePostmaster {
    fn new() -> Self {
        let dir = temp_dir();
        let mut child = Command::new("sh")
            .args(["-c", "sleep 1000 & sleep 1000 & echo up; wait"])
            .current_dir(dir.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut ready_line = [0; 3];
        child
            .stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut ready_line)
            .unwrap();
        let root = ProcessId::from_pid(child.id()).unwrap();
        let processes = ProcessTree::new(root).live_processes().unwrap();
        assert_eq!(processes.len(), 3);
        Self {
            child,
            processes,
            _dir: dir,
        }
    }

    fn root(&self) -> ProcessId {
        ProcessId::from_pid(self.child.id()).unwrap()
    }

    fn signal(&self, signal: Signal) {
        for p in &self.processes {
            p.signal(signal).unwrap();
        }
    }

    fn live_count(&self) -> usize {
        self.processes.iter().filter(|p| p.is_alive()).count()
    }

    async fn wait_for_exit(&self) -> Duration {
        let started = Instant::now();
        while self.live_count() > 0 {
            assert!(
                started.elapsed() < WAIT_TIMEOUT,
                "the processes did not exit"
            );
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        started.elapsed()
    }
}

impl Drop for FakePostmaster {
    fn drop(&mut self) {
        self.signal(Signal::SIGKILL);
        let _ = self.child.wait();
    }
}

/// Starts a watchdog and waits until it processes commands.
async fn start_watchdog() -> Watchdog {
    let mut watchdog = Watchdog::start(&ChildRegistry::default(), &domicile_binary()).unwrap();
    let tree = FakePostmaster::new();
    watchdog.arm(tree.root(), boottime_ms()).unwrap();
    wait_for_kill(&mut watchdog).await;
    watchdog
}

fn watchdog_process(watchdog: &Watchdog) -> ProcessId {
    ProcessId::from_pid(watchdog.pid().unwrap()).unwrap()
}

/// Returns a deadline that does not expire during a test.
fn distant_deadline() -> u64 {
    boottime_ms() + 3_600_000
}

/// Waits until the watchdog has processed all commands. Writing one wakes it, and it sleeps again
/// only when its input is empty.
async fn wait_for_idle(watchdog: ProcessId) {
    wait_until("the watchdog is waiting", async || {
        watchdog.stat().is_some_and(|s| s.state == 'S')
    })
    .await;
}

async fn freeze(watchdog: ProcessId) {
    watchdog.signal(Signal::SIGSTOP).unwrap();
    wait_until("the watchdog is stopped", async || {
        watchdog.stat().is_some_and(|s| s.state == 'T')
    })
    .await;
}

async fn wait_past(deadline_ms: u64) {
    wait_until("the deadline has passed", async || {
        boottime_ms() > deadline_ms + 100
    })
    .await;
}

/// Waits until the watchdog has killed all processes, and returns how many there were. Returns
/// `None` if it needed a second attempt, which restarts the count.
async fn wait_for_kill(watchdog: &mut Watchdog) -> Option<u32> {
    let mut retried = false;
    loop {
        match watchdog.next_event().await {
            WatchdogEvent::Killed(count) => return (!retried).then_some(count),
            WatchdogEvent::StillAlive(_) => retried = true,
            WatchdogEvent::Exited(reason) => panic!("the watchdog exited: {reason}"),
        }
    }
}

#[tokio::test]
async fn kills_processes_only_after_deadline_expires() {
    with_timeout(async {
        let tree = FakePostmaster::new();
        let mut watchdog = start_watchdog().await;
        let deadline = boottime_ms() + 500;
        watchdog.arm(tree.root(), deadline).unwrap();
        tree.wait_for_exit().await;
        let delay_ms = boottime_ms()
            .checked_sub(deadline)
            .expect("nothing is killed before the deadline");
        println!("all gone {delay_ms} ms after the deadline");
        assert!(Duration::from_millis(delay_ms) < KILL_TIMEOUT);
        assert!(
            wait_for_kill(&mut watchdog)
                .await
                .is_none_or(|count| count == 3)
        );
        assert!(
            watchdog.pid().is_some(),
            "the watchdog keeps running for the next postmaster"
        );

        let next = FakePostmaster::new();
        watchdog.arm(next.root(), boottime_ms() + 100).unwrap();
        next.wait_for_exit().await;
        assert!(
            wait_for_kill(&mut watchdog)
                .await
                .is_none_or(|count| count == 3)
        );
    })
    .await;
}

#[tokio::test]
async fn renewal_replaces_earlier_deadline() {
    with_timeout(async {
        let tree = FakePostmaster::new();
        let mut watchdog = start_watchdog().await;
        let process = watchdog_process(&watchdog);
        let deadline = boottime_ms() + 1000;
        watchdog.arm(tree.root(), deadline).unwrap();
        wait_for_idle(process).await;
        watchdog.arm(tree.root(), distant_deadline()).unwrap();
        wait_for_idle(process).await;
        let renewed_too_late = boottime_ms() >= deadline;
        wait_past(deadline).await;
        wait_for_idle(process).await;
        assert!(tree.live_count() == 3 || renewed_too_late);
    })
    .await;
}

#[tokio::test]
async fn released_postmaster_survives_manager_exit() {
    with_timeout(async {
        let tree = FakePostmaster::new();
        let mut watchdog = start_watchdog().await;
        let process = watchdog_process(&watchdog);
        watchdog.arm(tree.root(), distant_deadline()).unwrap();
        wait_for_idle(process).await;
        watchdog.disarm().unwrap();
        drop(watchdog);
        wait_until("the watchdog has exited", async || !process.is_alive()).await;
        assert_eq!(tree.live_count(), 3);
    })
    .await;
}

#[tokio::test]
async fn kills_primary_when_manager_is_killed() {
    with_timeout(async {
        let tree = FakePostmaster::new();
        let ProcessId {
            pid,
            start_time: started,
        } = tree.root();
        let text = format!("serve {pid} {started} {}", distant_deadline());
        let record = String::from_utf8(process::encode_record(&text).to_vec()).unwrap();
        // Stand in for the instance manager with a process that sends this record and then hangs.
        let mut manager = Command::new("sh")
            .args(["-c", "printf %s \"$1\"; exec sleep 1000", "sh", &record])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut watchdog = Command::new(domicile_binary())
            .arg("watchdog")
            .stdin(manager.stdout.take().unwrap())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        wait_until("the record is written", async || {
            let name = std::fs::read_to_string(format!("/proc/{}/comm", manager.id()));
            name.unwrap().trim() == "sleep"
        })
        .await;
        wait_for_idle(ProcessId::from_pid(watchdog.id()).unwrap()).await;
        assert_eq!(tree.live_count(), 3);
        manager.kill().unwrap();
        let elapsed = tree.wait_for_exit().await;
        println!("all gone {elapsed:?} after the manager");
        assert!(elapsed < KILL_TIMEOUT);
        manager.wait().unwrap();
        assert!(watchdog.wait().unwrap().success());
    })
    .await;
}

#[tokio::test]
async fn kills_immediately_when_resumed_after_deadline() {
    with_timeout(async {
        let tree = FakePostmaster::new();
        let mut watchdog = start_watchdog().await;
        let process = watchdog_process(&watchdog);
        watchdog.arm(tree.root(), distant_deadline()).unwrap();
        wait_for_idle(process).await;
        freeze(process).await;
        tree.signal(Signal::SIGSTOP);
        // This renewal stays unread until the watchdog resumes, and has expired by then.
        let deadline = boottime_ms() + 300;
        watchdog.arm(tree.root(), deadline).unwrap();
        wait_past(deadline).await;
        assert_eq!(tree.live_count(), 3, "a frozen watchdog kills nothing");
        tree.signal(Signal::SIGCONT);
        process.signal(Signal::SIGCONT).unwrap();
        let elapsed = tree.wait_for_exit().await;
        println!("all gone {elapsed:?} after the watchdog resumed");
        assert!(elapsed < KILL_TIMEOUT);
        assert!(
            wait_for_kill(&mut watchdog)
                .await
                .is_none_or(|count| count == 3)
        );

        // Only the watchdog is frozen and the manager keeps renewing. On resume, the watchdog
        // honors the pending renewal.
        let tree = FakePostmaster::new();
        let deadline = boottime_ms() + 1000;
        watchdog.arm(tree.root(), deadline).unwrap();
        wait_for_idle(process).await;
        freeze(process).await;
        let frozen_too_late = boottime_ms() >= deadline;
        wait_past(deadline).await;
        watchdog.arm(tree.root(), distant_deadline()).unwrap();
        process.signal(Signal::SIGCONT).unwrap();
        wait_for_idle(process).await;
        assert!(tree.live_count() == 3 || frozen_too_late);
    })
    .await;
}

#[tokio::test]
async fn ignores_process_that_reused_the_pid() {
    with_timeout(async {
        let tree = FakePostmaster::new();
        let mut watchdog = start_watchdog().await;
        let other = ProcessId {
            start_time: tree.root().start_time - 1,
            ..tree.root()
        };
        watchdog.arm(other, boottime_ms()).unwrap();
        assert_eq!(watchdog.next_event().await, WatchdogEvent::Killed(0));
        assert_eq!(tree.live_count(), 3);
    })
    .await;
}

#[tokio::test]
async fn detects_and_replaces_hung_or_dead_watchdog() {
    with_timeout(async {
        let tree = FakePostmaster::new();
        let mut watchdog = start_watchdog().await;
        let first = watchdog_process(&watchdog);
        let renew = |w: &mut Watchdog| w.arm(tree.root(), distant_deadline());
        renew(&mut watchdog).unwrap();
        freeze(first).await;
        let missed = (0..1000)
            .take_while(|_| renew(&mut watchdog).is_ok())
            .count();
        println!("noticed after {missed} renewals");
        assert!(missed < 200);
        let error = renew(&mut watchdog).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock);
        watchdog.restart().unwrap();
        wait_until("the old watchdog has exited", async || !first.is_alive()).await;
        assert_eq!(tree.live_count(), 3);

        let second = watchdog_process(&watchdog);
        assert_ne!(first, second);
        // Holds the read end, as a process that another thread has just forked does.
        let _inherited = std::fs::File::open(format!("/proc/{}/fd/0", second.pid)).unwrap();
        second.signal(Signal::SIGKILL).unwrap();
        assert!(matches!(
            watchdog.next_event().await,
            WatchdogEvent::Exited(_)
        ));
        assert!(renew(&mut watchdog).is_err());
        watchdog.restart().unwrap();
        // The replacement watchdog guards the same postmaster.
        let third = watchdog_process(&watchdog);
        wait_for_idle(third).await;
        let status = std::fs::read_to_string(format!("/proc/{}/status", third.pid)).unwrap();
        let rss: Vec<&str> = status
            .lines()
            .filter(|l| l.contains("Rss") || l.contains("VmRSS"))
            .collect();
        println!("{rss:?}");
        drop(watchdog);
        tree.wait_for_exit().await;
    })
    .await;
}

/// Starts sessions that spin without ever waiting, so they do not notice when the postmaster dies.
async fn start_busy_sessions(node: &Node, count: usize) {
    for _ in 0..count {
        drop(spawn_app_sql(node, "DO $$ BEGIN LOOP END LOOP; END $$"));
    }
    wait_until("the sessions are busy", async || {
        let sql =
            "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'DO %' AND state = 'active'";
        node.sql(sql).await == Ok(count.to_string())
    })
    .await;
}

fn postgres_processes(node: &Node) -> (ProcessId, BTreeSet<ProcessId>) {
    let postmaster =
        ProcessId::from_pid(u32::try_from(node.postmaster_pid().unwrap()).unwrap()).unwrap();
    let processes = ProcessTree::new(postmaster).live_processes().unwrap();
    assert!(processes.len() > 4);
    (postmaster, processes)
}

/// Lists the live processes whose working directory is PGDATA, independently of the code under
/// test.
fn processes_in_pgdata(node: &Node, excluded: &BTreeSet<ProcessId>) -> Vec<ProcessId> {
    let data = node.config.volume.join("data");
    procfs::list_processes()
        .unwrap()
        .into_iter()
        .filter(|(p, stat)| {
            !stat.has_exited()
                && !excluded.contains(p)
                && std::fs::read_link(format!("/proc/{}/cwd", p.pid)).is_ok_and(|cwd| cwd == data)
        })
        .map(|(p, _)| p)
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kills_postgres_and_all_backends_at_deadline() {
    with_timeout(async {
        let binary = domicile_binary();
        let fixture = Fixture::new(1, "Preferred");
        let primary = fixture.start(1);
        fixture.wait_for_ready(1).await;
        start_busy_sessions(&primary, 3).await;
        let (postmaster, processes) = postgres_processes(&primary);
        let mut watchdog = Watchdog::start(&ChildRegistry::default(), &binary).unwrap();
        let deadline = boottime_ms() + 300;
        watchdog.arm(postmaster, deadline).unwrap();
        let count = wait_for_kill(&mut watchdog).await;
        let delay_ms = boottime_ms() - deadline;
        println!("{count:?} processes killed, reported {delay_ms} ms after the deadline");
        assert!(Duration::from_millis(delay_ms) < KILL_TIMEOUT);
        // Expect the three sessions, the postmaster and its background processes. The test's own
        // polling session may have exited.
        assert!(count.is_none_or(|count| count >= 7));
        assert!(processes.iter().all(|p| !p.is_alive()));
        // The instance manager restarts PostgreSQL, and the watchdog leaves the new postmaster
        // alone.
        wait_until("PostgreSQL is restarted", async || {
            primary.sql("SELECT 1").await.is_ok()
        })
        .await;
        primary.stop().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: three crash recoveries next to sessions that use all CPUs"]
async fn immediate_stop_leaves_no_postgres_process() {
    with_timeout(async {
        let fixture = Fixture::new(1, "Preferred");
        for scenario in ["healthy", "frozen", "orphans"] {
            let primary = fixture.start(1);
            fixture.wait_for_ready(1).await;
            wait_until("PostgreSQL accepts writes", async || {
                primary.app_sql("SELECT pg_is_in_recovery()").await == Ok("f".into())
            })
            .await;
            start_busy_sessions(&primary, 2).await;
            let (postmaster, processes) = postgres_processes(&primary);
            let mut process_tree = ProcessTree::new(postmaster);
            match scenario {
                "frozen" => postmaster.signal(Signal::SIGSTOP).unwrap(),
                "orphans" => {
                    postmaster.signal(Signal::SIGKILL).unwrap();
                    // The busy backends do not notice. The instance manager kills them before it
                    // reports that PostgreSQL has exited.
                    let started = Instant::now();
                    wait_until("all PostgreSQL processes have exited", async || {
                        processes.iter().all(|p| !p.is_alive())
                    })
                    .await;
                    println!(
                        "the last process outlived the postmaster by {:?}",
                        started.elapsed()
                    );
                }
                _ => {}
            }
            let elapsed = stop_immediately(&mut process_tree, KILL_TIMEOUT)
                .await
                .unwrap();
            println!("{scenario}: nothing left after {elapsed:?}");
            assert!(processes.iter().all(|p| !p.is_alive()), "{scenario}");
            // Newer processes belong to the postmaster that the instance manager has started since.
            let mut survivors = processes_in_pgdata(&primary, &BTreeSet::new());
            survivors.retain(|p| p.start_time <= postmaster.start_time || processes.contains(p));
            assert_eq!(survivors, Vec::new(), "{scenario}");
            wait_until("PostgreSQL is restarted", async || {
                primary.sql("SELECT 1").await.is_ok()
            })
            .await;
            primary.stop().await;
        }
    })
    .await;
}
