//! Tests a requested switchover to a standby that is slower than the old primary.

use domicile::api::labels::PROMOTE;
use domicile::api::privacy_data_store::InstanceRole;
use domicile::instance::postgres::proc::ProcessId;
use nix::sys::signal::Signal;

use crate::bed::writer::Writer;
use crate::bed::*;
use crate::bounded;
use crate::failover::{back, finish, of, settled, stop, table, until_rows};

/// Returns the standby's startup process, which replays WAL.
async fn replay_of(standby: &Node) -> ProcessId {
    let pid = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'";
    ProcessId::from_pid(standby.sql(pid).await.unwrap().parse().unwrap()).unwrap()
}

/// Returns the primary's timeline, which increases with every promotion.
async fn timeline(primary: &Node) -> u32 {
    let file = "SELECT pg_walfile_name(pg_current_wal_lsn())";
    u32::from_str_radix(&primary.sql(file).await.unwrap()[..8], 16).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_successor_is_primary_at_the_first_attempt() {
    bounded(async {
        let bed = Bed::new(3, "Required");
        bed.change(|o| {
            let entries = &mut o.status.as_mut().unwrap().instances;
            entries[2].may_be_primary = Some(false);
        });
        let (bed, nodes) = of(bed).await;
        let at = |index: usize| nodes[index].as_ref().unwrap();
        let old = settled(&nodes, 2).await;
        let next = 1 - old;
        table(&nodes, old).await;
        let before = timeline(at(old)).await;
        let term = at(old).status().await.unwrap().term;
        let writing = Writer::start(&bed, 3);
        until_rows(&nodes, old, 50).await;

        // The target receives all WAL, but cannot vote as a data-bearing voter until it has
        // replayed it.
        let replay = replay_of(at(next)).await;
        replay.signal(Signal::SIGSTOP).unwrap();
        bed.change(|o| {
            let all = o.metadata.annotations.get_or_insert_default();
            all.insert(PROMOTE.to_owned(), at(next).config.instance.clone());
        });
        until("the old primary waits for the target to be elected", async || {
            let Some(status) = at(old).status().await else {
                return false;
            };
            let again = status.role == InstanceRole::Primary && status.term != term;
            assert!(!again, "the old primary was elected again");
            let waits = "the switchover target has not been elected yet";
            status.message.is_some_and(|m| m.contains(waits))
        })
        .await;
        replay.signal(Signal::SIGCONT).unwrap();

        assert_eq!(back(&bed, &nodes, old).await, next);
        assert_eq!(timeline(at(next)).await, before + 1, "there was exactly one promotion");
        let gap = finish("slow switchover target", &nodes, next, writing).await;
        println!("nothing was acknowledged for {gap:?}");
        stop(nodes).await;
    })
    .await;
}
