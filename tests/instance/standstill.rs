//! Tests freezing instances for a failover drill: the PostgreSQL processes are suspended and never
//! resume under an expired lease.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use domicile::api::labels::STAND_STILL;
use domicile::instance::postgres::proc::ProcessId;
use nix::sys::signal::Signal;

use crate::bed::writer::{Writer, connect};
use crate::bed::*;
use crate::bounded;
use crate::failover::{back, family, finish, settled, stop, table, three, until_rows};

/// Sets the annotation that freezes the instances at these indexes for `duration`.
fn order(bed: &Bed, instances: &[usize], lasts: Duration, sessions_hang: bool) {
    let names: Vec<String> = instances.iter().map(|i| format!("s-{}", i + 1)).collect();
    let until = jiff::Timestamp::try_from(SystemTime::now() + lasts).unwrap();
    let order = serde_json::json!({
        "drill": "d", "instances": names, "until": format!("{until:.6}"), "sessionsHang": sessions_hang,
    });
    bed.change(|o| {
        let all = o.metadata.annotations.get_or_insert_default();
        all.insert(STAND_STILL.to_owned(), order.to_string());
    });
}

fn take_back(bed: &Bed) {
    bed.change(|o| o.metadata.annotations = None);
}

/// Returns whether every live process is stopped. A backend whose session has just closed may have
/// exited, but the postmaster, the oldest process, must still exist.
fn stands(all: &BTreeSet<ProcessId>) -> bool {
    let standing = |p: &ProcessId| p.stat().is_some_and(|s| s.state == 'T');
    let postmaster = all.iter().min_by_key(|p| (p.start_time, p.pid)).unwrap();
    standing(postmaster) && all.iter().all(|p| standing(p) || !p.is_alive())
}

async fn until_stands(all: &BTreeSet<ProcessId>) {
    until("all PostgreSQL processes are stopped", async || stands(all)).await;
}

async fn until_gone(all: &BTreeSet<ProcessId>) {
    until("all PostgreSQL processes have exited", async || {
        all.iter().all(|p| !p.is_alive())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_stands_still_is_replaced_and_never_acknowledges_again() {
    bounded(async {
        let (bed, nodes) = three().await;
        let at = |index: usize| nodes[index].as_ref().unwrap();
        let mut leader = settled(&nodes, 2).await;
        table(&nodes, leader).await;
        for woken in [false, true] {
            let writing = Writer::start(&bed, 3);
            until_rows(&nodes, leader, 50).await;
            let old = at(leader);
            let ca = std::fs::read(old.config.tls.join("ca.crt")).unwrap();
            let session = connect(&old.config.instance, old.config.address, &ca).await;
            let session = session.unwrap();
            let all = family(old);
            order(&bed, &[leader], Duration::from_secs(60), true);
            until_stands(&all).await;
            let asks =
                tokio::spawn(
                    async move { session.execute("INSERT INTO t VALUES (-1)", &[]).await },
                );
            // The old primary's last status may still be returned once.
            until("another instance is primary", async || {
                settled(&nodes, 1).await != leader
            })
            .await;
            let told = bed
                .until_message(
                    u32::try_from(leader + 1).unwrap(),
                    "suspended by failover drill d until",
                )
                .await;
            println!("{told}");
            // The new primary is established, and the old one's sessions still hang, as in a real
            // outage.
            assert!(stands(&all) && !asks.is_finished());
            if woken {
                for process in &all {
                    process.signal(Signal::SIGCONT).unwrap();
                }
                until_gone(&all).await;
                assert!(
                    old.postmaster()
                        .is_none_or(|pid| all.iter().any(|p| p.pid == pid)),
                    "no postmaster is started during the freeze"
                );
            }
            take_back(&bed);
            until_gone(&all).await;
            assert!(
                asks.await.unwrap().is_err(),
                "the old primary has acknowledged"
            );
            let last = back(&bed, &nodes, leader).await;
            let gap = finish("primary frozen", &nodes, last, writing).await;
            println!("resumed: {woken}; gap {gap:?}");
            let sql = "SELECT count(*) FROM t WHERE v < 0";
            assert_eq!(at(last).sql_in("app", sql).await.as_deref(), Ok("0"));
            table(&nodes, last).await;
            leader = last;
        }
        stop(nodes).await;
    })
    .await;
}

/// Two of three instances are lost, so there is no primary until the freeze expires on its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_zone_loses_its_postgresql_and_comes_back_at_the_end() {
    bounded(async {
        let (bed, nodes) = three().await;
        let leader = settled(&nodes, 2).await;
        table(&nodes, leader).await;
        let writing = Writer::start(&bed, 3);
        until_rows(&nodes, leader, 50).await;
        let lost = [leader, (leader + 1) % 3];
        let all: BTreeSet<ProcessId> = lost
            .iter()
            .flat_map(|i| family(nodes[*i].as_ref().unwrap()))
            .collect();
        order(&bed, &lost, Duration::from_secs(15), false);
        until_gone(&all).await;
        for index in lost {
            bed.until_message(
                u32::try_from(index + 1).unwrap(),
                "suspended by failover drill d until",
            )
            .await;
        }
        let last = settled(&nodes, 2).await;
        finish("two of three lost", &nodes, last, writing).await;
        stop(nodes).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whoever_dies_meanwhile_nothing_goes_on_by_itself() {
    bounded(async {
        let bed = Bed::new(1, "Preferred");
        let node = bed.start(1);
        bed.until_ready(1).await;
        // A freeze that has expired or exceeds the maximum duration is ignored.
        for lasts in [Duration::ZERO, Duration::from_secs(3600)] {
            order(&bed, &[0], lasts, true);
            assert_eq!(node.app_sql("SELECT 1").await.as_deref(), Ok("1"));
        }
        // Within the lease, PostgreSQL simply resumes. On a loaded machine the lease may expire
        // first, so retry in that case.
        loop {
            let (postmaster, term) = (node.postmaster(), bed.entry(1).term);
            let all = family(&node);
            order(&bed, &[0], Duration::from_secs(60), true);
            until_stands(&all).await;
            take_back(&bed);
            until("PostgreSQL responds again", async || {
                node.app_sql("SELECT 1").await.as_deref() == Ok("1")
            })
            .await;
            bed.until_ready(1).await;
            if node.postmaster() == postmaster {
                assert_eq!(bed.entry(1).term, term);
                break;
            }
        }

        // If the instance manager dies, the watchdog kills the frozen PostgreSQL.
        let all = family(&node);
        order(&bed, &[0], Duration::from_secs(300), true);
        until_stands(&all).await;
        drop(node);
        until_gone(&all).await;
    })
    .await;
}
