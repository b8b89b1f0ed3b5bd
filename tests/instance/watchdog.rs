//! Tests the watchdog process and the immediate stop of PostgreSQL, with real processes.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use domicile::instance::postgres::kill::{ProcessTree, stop_immediately};
use domicile::instance::postgres::proc::{self, ProcessId};
use domicile::instance::postgres::reaper::ChildRegistry;
use domicile::instance::postgres::watchdog::{Watchdog, WatchdogEvent, process};
use domicile::shared::clock::boottime_ms;
use nix::sys::signal::Signal;

use crate::bed::*;
use crate::bounded;
use crate::servers::folder;

/// Upper bound for killed processes to exit. It is generous because a process needs CPU time to
/// exit, and compilers may be using all of it.
///
/// The tests print the actual time. On an idle machine it is milliseconds. It should stay below a
/// third of the detection time (one second by default), after which the other instances have a new
/// primary.
const SOON: Duration = Duration::from_secs(120);

/// A shell with two children that stands in for a postmaster.
struct Tree {
    child: Child,
    all: BTreeSet<ProcessId>,
    _dir: tempfile::TempDir,
}

impl Tree {
    fn new() -> Self {
        let dir = folder();
        let mut child = Command::new("sh")
            .args(["-c", "sleep 1000 & sleep 1000 & echo up; wait"])
            .current_dir(dir.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut up = [0; 3];
        child.stdout.as_mut().unwrap().read_exact(&mut up).unwrap();
        let root = ProcessId::from_pid(child.id()).unwrap();
        let all = ProcessTree::new(root).live_processes().unwrap();
        assert_eq!(all.len(), 3);
        Self {
            child,
            all,
            _dir: dir,
        }
    }

    fn root(&self) -> ProcessId {
        ProcessId::from_pid(self.child.id()).unwrap()
    }

    fn signal(&self, signal: Signal) {
        for p in &self.all {
            p.signal(signal).unwrap();
        }
    }

    fn living(&self) -> usize {
        self.all.iter().filter(|p| p.is_alive()).count()
    }

    async fn until_gone(&self) -> Duration {
        let begun = Instant::now();
        while self.living() > 0 {
            assert!(begun.elapsed() < PATIENCE, "the processes did not exit");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        begun.elapsed()
    }
}

impl Drop for Tree {
    fn drop(&mut self) {
        self.signal(Signal::SIGKILL);
        let _ = self.child.wait();
    }
}

fn start() -> Watchdog {
    Watchdog::start(&ChildRegistry::default(), &program()).unwrap()
}

/// Waits until the watchdog has killed all processes, and returns how many there were. Returns
/// `None` if it needed a second attempt, which restarts the count.
async fn killed(watchdog: &mut Watchdog) -> Option<u32> {
    let mut again = false;
    loop {
        match watchdog.next_event().await {
            WatchdogEvent::Killed(count) => return (!again).then_some(count),
            WatchdogEvent::StillAlive(_) => again = true,
            WatchdogEvent::Exited(why) => panic!("the watchdog exited: {why}"),
        }
    }
}

#[tokio::test]
async fn a_renewed_deadline_lets_live_and_a_passed_one_ends_all() {
    bounded(async {
        let tree = Tree::new();
        let mut watchdog = start();
        let mut deadline = 0;
        for _ in 0..10 {
            deadline = boottime_ms() + 2000;
            watchdog.arm(tree.root(), deadline).unwrap();
            tokio::time::sleep(Duration::from_millis(250)).await;
            assert_eq!(tree.living(), 3, "renewed in time");
        }
        tree.until_gone().await;
        let late = boottime_ms().saturating_sub(deadline);
        println!("all gone {late} ms after the deadline");
        assert!(Duration::from_millis(late) < SOON);
        assert!(killed(&mut watchdog).await.is_none_or(|count| count == 3));
        assert!(watchdog.pid().is_some(), "the watchdog keeps running for the next postmaster");

        let next = Tree::new();
        watchdog.arm(next.root(), boottime_ms() + 100).unwrap();
        next.until_gone().await;
        assert!(killed(&mut watchdog).await.is_none_or(|count| count == 3));
    })
    .await;
}

#[tokio::test]
async fn a_released_one_lives_on_also_when_the_manager_goes() {
    bounded(async {
        let tree = Tree::new();
        let mut watchdog = start();
        watchdog.arm(tree.root(), boottime_ms() + 100).unwrap();
        watchdog.disarm().unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
        let process = ProcessId::from_pid(watchdog.pid().unwrap()).unwrap();
        drop(watchdog);
        until("the watchdog has exited", async || !process.is_alive()).await;
        assert_eq!(tree.living(), 3);
    })
    .await;
}

#[tokio::test]
async fn a_killed_manager_takes_the_primary_along() {
    bounded(async {
        let tree = Tree::new();
        let ProcessId { pid, start_time: started } = tree.root();
        let text = format!("serve {pid} {started} {}", boottime_ms() + 3_600_000);
        let record = String::from_utf8(process::encode_record(&text).to_vec()).unwrap();
        // Stand in for the instance manager with a process that sends this record and then hangs.
        let mut manager = Command::new("sh")
            .args(["-c", "printf %s \"$1\"; exec sleep 1000", "sh", &record])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut watchdog = Command::new(program())
            .arg("watchdog")
            .stdin(manager.stdout.take().unwrap())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert_eq!(tree.living(), 3);
        manager.kill().unwrap();
        let took = tree.until_gone().await;
        println!("all gone {took:?} after the manager");
        assert!(took < SOON);
        manager.wait().unwrap();
        assert!(watchdog.wait().unwrap().success());
    })
    .await;
}

#[tokio::test]
async fn frozen_past_the_deadline_and_thawed_it_ends_at_once() {
    bounded(async {
        let tree = Tree::new();
        let mut watchdog = start();
        let process = ProcessId::from_pid(watchdog.pid().unwrap()).unwrap();
        watchdog.arm(tree.root(), boottime_ms() + 2000).unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
        process.signal(Signal::SIGSTOP).unwrap();
        tree.signal(Signal::SIGSTOP);
        // This renewal stays unread until the watchdog resumes, and has expired by then.
        watchdog.arm(tree.root(), boottime_ms() + 300).unwrap();
        tokio::time::sleep(Duration::from_millis(2500)).await;
        assert_eq!(tree.living(), 3, "a frozen watchdog kills nothing");
        tree.signal(Signal::SIGCONT);
        process.signal(Signal::SIGCONT).unwrap();
        let took = tree.until_gone().await;
        println!("all gone {took:?} after the thaw");
        assert!(took < SOON);
        assert!(killed(&mut watchdog).await.is_none_or(|count| count == 3));

        // Only the watchdog is frozen and the manager keeps renewing. On resume, the watchdog
        // honors the pending renewal.
        let tree = Tree::new();
        watchdog.arm(tree.root(), boottime_ms() + 2000).unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
        process.signal(Signal::SIGSTOP).unwrap();
        tokio::time::sleep(Duration::from_millis(2200)).await;
        watchdog.arm(tree.root(), boottime_ms() + 60_000).unwrap();
        process.signal(Signal::SIGCONT).unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert_eq!(tree.living(), 3);
    })
    .await;
}

#[tokio::test]
async fn another_process_under_the_number_is_left_alone() {
    bounded(async {
        let tree = Tree::new();
        let mut watchdog = start();
        let other = ProcessId {
            start_time: tree.root().start_time - 1,
            ..tree.root()
        };
        watchdog.arm(other, boottime_ms()).unwrap();
        assert_eq!(watchdog.next_event().await, WatchdogEvent::Killed(0));
        assert_eq!(tree.living(), 3);
    })
    .await;
}

#[tokio::test]
async fn a_watchdog_that_hangs_or_dies_is_noticed_and_replaced() {
    bounded(async {
        let tree = Tree::new();
        let mut watchdog = start();
        let first = ProcessId::from_pid(watchdog.pid().unwrap()).unwrap();
        let renew = |w: &mut Watchdog| w.arm(tree.root(), boottime_ms() + 60_000);
        renew(&mut watchdog).unwrap();
        first.signal(Signal::SIGSTOP).unwrap();
        let missed = (0..1000)
            .take_while(|_| renew(&mut watchdog).is_ok())
            .count();
        println!("noticed after {missed} renewals");
        assert!(missed < 200);
        let full = renew(&mut watchdog).unwrap_err();
        assert_eq!(full.kind(), std::io::ErrorKind::WouldBlock);
        watchdog.restart().unwrap();
        until("the old watchdog has exited", async || !first.is_alive()).await;
        assert_eq!(tree.living(), 3);

        let second = ProcessId::from_pid(watchdog.pid().unwrap()).unwrap();
        assert_ne!(first, second);
        second.signal(Signal::SIGKILL).unwrap();
        assert!(matches!(watchdog.next_event().await, WatchdogEvent::Exited(_)));
        assert!(renew(&mut watchdog).is_err());
        watchdog.restart().unwrap();
        // The replacement watchdog guards the same postmaster.
        let third = ProcessId::from_pid(watchdog.pid().unwrap()).unwrap();
        until("the new watchdog is waiting", async || {
            third.stat().is_some_and(|s| s.state == 'S')
        })
        .await;
        let status = std::fs::read_to_string(format!("/proc/{}/status", third.pid)).unwrap();
        let rss: Vec<&str> = status
            .lines()
            .filter(|l| l.contains("Rss") || l.contains("VmRSS"))
            .collect();
        println!("{rss:?}");
        drop(watchdog);
        tree.until_gone().await;
    })
    .await;
}

/// Starts sessions that spin without ever waiting, so they do not notice when the postmaster dies.
async fn busy(node: &Node, count: usize) {
    for _ in 0..count {
        drop(commit(node, "DO $$ BEGIN LOOP END LOOP; END $$"));
    }
    until("the sessions are busy", async || {
        let sql =
            "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'DO %' AND state = 'active'";
        node.sql(sql).await == Ok(count.to_string())
    })
    .await;
}

fn family(node: &Node) -> (ProcessId, BTreeSet<ProcessId>) {
    let postmaster = ProcessId::from_pid(u32::try_from(node.postmaster().unwrap()).unwrap()).unwrap();
    let all = ProcessTree::new(postmaster).live_processes().unwrap();
    assert!(all.len() > 4);
    (postmaster, all)
}

/// Lists the live processes whose working directory is PGDATA, independently of the code under
/// test.
fn remaining(node: &Node, but: &BTreeSet<ProcessId>) -> Vec<ProcessId> {
    let data = node.config.volume.join("data");
    proc::list_processes()
        .unwrap()
        .into_iter()
        .filter(|(p, stat)| {
            !stat.has_exited()
                && !but.contains(p)
                && std::fs::read_link(format!("/proc/{}/cwd", p.pid)).is_ok_and(|cwd| cwd == data)
        })
        .map(|(p, _)| p)
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_real_postgresql_ends_at_its_deadline_with_all_its_sessions() {
    bounded(async {
        let program = program();
        let bed = Bed::new(1, "Preferred");
        let primary = bed.start(1);
        bed.until_ready(1).await;
        busy(&primary, 3).await;
        let (postmaster, all) = family(&primary);
        let mut watchdog = Watchdog::start(&ChildRegistry::default(), &program).unwrap();
        let deadline = boottime_ms() + 300;
        watchdog.arm(postmaster, deadline).unwrap();
        let count = killed(&mut watchdog).await;
        let late = boottime_ms() - deadline;
        println!("{count:?} processes killed, reported {late} ms after the deadline");
        assert!(Duration::from_millis(late) < SOON);
        // Expect the three sessions, the postmaster and its background processes. The test's own
        // polling session may have exited.
        assert!(count.is_none_or(|count| count >= 7));
        assert!(all.iter().all(|p| !p.is_alive()));
        // The instance manager restarts PostgreSQL, and the watchdog leaves the new postmaster
        // alone.
        until("PostgreSQL is restarted", async || primary.sql("SELECT 1").await.is_ok()).await;
        primary.stop().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_of_postgresql_is_left_after_stop_now() {
    bounded(async {
        let bed = Bed::new(1, "Preferred");
        for how in ["healthy", "frozen", "orphans"] {
            let primary = bed.start(1);
            bed.until_ready(1).await;
            until("PostgreSQL accepts writes", async || {
                primary.app_sql("SELECT pg_is_in_recovery()").await == Ok("f".into())
            })
            .await;
            busy(&primary, 2).await;
            let (postmaster, all) = family(&primary);
            let mut family = ProcessTree::new(postmaster);
            match how {
                "frozen" => postmaster.signal(Signal::SIGSTOP).unwrap(),
                "orphans" => {
                    postmaster.signal(Signal::SIGKILL).unwrap();
                    // The busy backends do not notice. The instance manager kills them before it
                    // reports that PostgreSQL has exited.
                    let begun = Instant::now();
                    until("all PostgreSQL processes have exited", async || {
                        all.iter().all(|p| !p.is_alive())
                    })
                    .await;
                    println!(
                        "the last process outlived the postmaster by {:?}",
                        begun.elapsed()
                    );
                }
                _ => {}
            }
            let took = stop_immediately(&mut family, SOON).await.unwrap();
            println!("{how}: nothing left after {took:?}");
            assert!(all.iter().all(|p| !p.is_alive()), "{how}");
            // Newer processes belong to the postmaster that the instance manager has started since.
            let mut left = remaining(&primary, &BTreeSet::new());
            left.retain(|p| p.start_time <= postmaster.start_time || all.contains(p));
            assert_eq!(left, Vec::new(), "{how}");
            until("PostgreSQL is restarted", async || primary.sql("SELECT 1").await.is_ok()).await;
            primary.stop().await;
        }
    })
    .await;
}
