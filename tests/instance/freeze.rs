//! Tests freezing instances for a failover drill: the PostgreSQL processes are suspended and never
//! resume under an expired lease.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use domicile::api::labels::STAND_STILL;
use domicile::instance::postgres::procfs::ProcessId;
use nix::sys::signal::Signal;

use crate::failover::{
    postgres_processes, reset_table, start_three_instances, verify_writes, wait_for_primary,
    wait_for_rejoin, wait_for_rows,
};
use crate::fixture::writer::{Writer, wait_for_session};
use crate::fixture::*;
use crate::with_timeout;

/// A freeze that does not expire during a test.
const LONG_FREEZE: Duration = Duration::from_secs(500);

/// Sets the annotation that freezes the instances at these indexes for `duration`.
fn request_freeze(fixture: &Fixture, instances: &[usize], duration: Duration, sessions_hang: bool) {
    let names: Vec<String> = instances.iter().map(|i| format!("s-{}", i + 1)).collect();
    let until = jiff::Timestamp::try_from(SystemTime::now() + duration).unwrap();
    let annotation = serde_json::json!({
        "drill": "d", "instances": names, "until": format!("{until:.6}"), "sessionsHang": sessions_hang,
    });
    fixture.update_store(|o| {
        let annotations = o.metadata.annotations.get_or_insert_default();
        annotations.insert(STAND_STILL.to_owned(), annotation.to_string());
    });
}

fn cancel_freeze(fixture: &Fixture) {
    fixture.update_store(|o| o.metadata.annotations = None);
}

/// Returns whether every live process is stopped. A backend whose session has just closed may have
/// exited, but the postmaster, the oldest process, must still exist.
fn is_frozen(processes: &BTreeSet<ProcessId>) -> bool {
    let is_stopped = |p: &ProcessId| p.stat().is_some_and(|s| s.state == 'T');
    let postmaster = processes
        .iter()
        .min_by_key(|p| (p.start_time, p.pid))
        .unwrap();
    is_stopped(postmaster) && processes.iter().all(|p| is_stopped(p) || !p.is_alive())
}

async fn wait_for_freeze(processes: &BTreeSet<ProcessId>) {
    wait_until("all PostgreSQL processes are stopped", async || {
        is_frozen(processes)
    })
    .await;
}

async fn wait_for_exit(processes: &BTreeSet<ProcessId>) {
    wait_until("all PostgreSQL processes have exited", async || {
        processes.iter().all(|p| !p.is_alive())
    })
    .await;
}

/// With `resume`, the processes are continued from outside while the freeze is still requested.
async fn assert_frozen_primary_is_replaced(resume: bool) {
    with_timeout(async {
        let (fixture, nodes) = start_three_instances().await;
        let node = |index: usize| nodes[index].as_ref().unwrap();
        let primary = wait_for_primary(&nodes, 2).await;
        reset_table(&nodes, primary).await;
        let writer = Writer::start(&fixture, 3);
        wait_for_rows(&nodes, primary, 50).await;
        let old = node(primary);
        let ca = std::fs::read(old.config.tls.join("ca.crt")).unwrap();
        let session = wait_for_session(&old.config.instance, old.config.address, &ca).await;
        let processes = postgres_processes(old);
        request_freeze(&fixture, &[primary], LONG_FREEZE, true);
        wait_for_freeze(&processes).await;
        let insert =
            tokio::spawn(async move { session.execute("INSERT INTO t VALUES (-1)", &[]).await });
        // The old primary's last status may still be returned once.
        wait_until("another instance is primary", async || {
            wait_for_primary(&nodes, 1).await != primary
        })
        .await;
        let message = fixture
            .wait_for_message(
                u32::try_from(primary + 1).unwrap(),
                "suspended by failover drill d until",
            )
            .await;
        println!("{message}");
        // The new primary is established, and the old one's sessions still hang, as in a real
        // outage.
        assert!(is_frozen(&processes) && !insert.is_finished());
        if resume {
            for process in &processes {
                process.signal(Signal::SIGCONT).unwrap();
            }
            wait_for_exit(&processes).await;
            assert!(
                old.postmaster_pid()
                    .is_none_or(|pid| processes.iter().any(|p| p.pid == pid)),
                "no postmaster is started during the freeze"
            );
        }
        cancel_freeze(&fixture);
        wait_for_exit(&processes).await;
        assert!(
            insert.await.unwrap().is_err(),
            "the old primary has acknowledged"
        );
        let new_primary = wait_for_rejoin(&fixture, &nodes, primary).await;
        let gap = verify_writes("primary frozen", &nodes, new_primary, writer).await;
        println!("resumed: {resume}; gap {gap:?}");
        let sql = "SELECT count(*) FROM t WHERE v < 0";
        assert_eq!(
            node(new_primary).sql_in("app", sql).await.as_deref(),
            Ok("0")
        );
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_primary_is_replaced_and_never_acknowledges_again() {
    Box::pin(assert_frozen_primary_is_replaced(true)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for the detection time"]
async fn frozen_primary_is_killed_when_freeze_is_canceled() {
    Box::pin(assert_frozen_primary_is_replaced(false)).await;
}

/// Two of three instances are lost, so there is no primary until the freeze expires on its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: the store is down until the freeze expires"]
async fn simulated_zone_loss_kills_postgres_and_recovers_on_expiry() {
    with_timeout(async {
        let (fixture, nodes) = start_three_instances().await;
        let primary = wait_for_primary(&nodes, 2).await;
        reset_table(&nodes, primary).await;
        let writer = Writer::start(&fixture, 3);
        wait_for_rows(&nodes, primary, 50).await;
        let lost = [primary, (primary + 1) % 3];
        let processes: BTreeSet<ProcessId> = lost
            .iter()
            .flat_map(|i| postgres_processes(nodes[*i].as_ref().unwrap()))
            .collect();
        request_freeze(&fixture, &lost, LONG_FREEZE, false);
        wait_for_exit(&processes).await;
        for index in lost {
            fixture
                .wait_for_message(
                    u32::try_from(index + 1).unwrap(),
                    "suspended by failover drill d until",
                )
                .await;
        }
        request_freeze(&fixture, &lost, Duration::from_secs(2), false);
        let new_primary = wait_for_primary(&nodes, 2).await;
        verify_writes("two of three lost", &nodes, new_primary, writer).await;
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn freeze_resumes_within_lease_and_is_killed_if_manager_dies() {
    with_timeout(async {
        // The lease must outlast the first freeze.
        let fixture = Fixture::new(1, "Preferred").with_detection_seconds(120);
        let node = fixture.start(1);
        fixture.wait_for_ready(1).await;
        // A freeze that has expired or exceeds the maximum duration is ignored.
        for (duration, work_mem) in [(Duration::ZERO, "5MB"), (Duration::from_secs(3600), "6MB")] {
            request_freeze(&fixture, &[0], duration, true);
            // A later change of the store shows that the manager has seen the annotation.
            let fingerprint =
                fixture.set_parameters(&[("shared_buffers", "16MB"), ("work_mem", work_mem)]);
            wait_until("the parameters are loaded", async || {
                fixture.instance_status(1).parameters.as_ref() == Some(&fingerprint)
            })
            .await;
            assert_eq!(node.app_sql("SELECT 1").await.as_deref(), Ok("1"));
        }
        // Within the lease, PostgreSQL simply resumes.
        let (postmaster, term) = (node.postmaster_pid(), fixture.instance_status(1).term);
        let processes = postgres_processes(&node);
        request_freeze(&fixture, &[0], LONG_FREEZE, true);
        wait_for_freeze(&processes).await;
        cancel_freeze(&fixture);
        wait_until("PostgreSQL responds again", async || {
            node.app_sql("SELECT 1").await.as_deref() == Ok("1")
        })
        .await;
        fixture.wait_for_ready(1).await;
        assert_eq!(node.postmaster_pid(), postmaster);
        assert_eq!(fixture.instance_status(1).term, term);

        // If the instance manager dies, the watchdog kills the frozen PostgreSQL.
        let processes = postgres_processes(&node);
        request_freeze(&fixture, &[0], LONG_FREEZE, true);
        wait_for_freeze(&processes).await;
        drop(node);
        wait_for_exit(&processes).await;
    })
    .await;
}
