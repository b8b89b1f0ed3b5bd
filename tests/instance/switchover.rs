//! Tests switchovers with a slow checkpoint, and to a standby that is slower than the old primary.

use domicile::api::labels::PROMOTE;
use domicile::api::privacy_data_store::InstanceRole;
use domicile::instance::postgres::procfs::ProcessId;
use nix::sys::signal::Signal;

use crate::failover::{
    reset_table, start_instances, verify_writes, wait_for_primary, wait_for_rejoin, wait_for_rows,
};
use crate::fixture::writer::Writer;
use crate::fixture::*;
use crate::with_timeout;

async fn find_process(node: &Node, backend_type: &str) -> ProcessId {
    let pid = format!("SELECT pid FROM pg_stat_activity WHERE backend_type = '{backend_type}'");
    ProcessId::from_pid(node.sql(&pid).await.unwrap().parse().unwrap()).unwrap()
}

/// Returns the primary's timeline, which increases with every promotion.
async fn current_timeline(primary: &Node) -> u32 {
    let sql = "SELECT pg_walfile_name(pg_current_wal_lsn())";
    u32::from_str_radix(&primary.sql(sql).await.unwrap()[..8], 16).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for a switchover to stall"]
async fn slow_switchover_target_is_promoted_on_first_attempt() {
    with_timeout(async {
        let fixture = Fixture::new(3, "Required");
        fixture.update_store(|o| {
            let entries = &mut o.status.as_mut().unwrap().instances;
            entries[2].may_be_primary = Some(false);
        });
        let (fixture, nodes) = start_instances(fixture).await;
        let node = |index: usize| nodes[index].as_ref().unwrap();
        let old = wait_for_primary(&nodes, 2).await;
        let target = 1 - old;
        reset_table(&nodes, old).await;
        let old_timeline = current_timeline(node(old)).await;
        let term = node(old).status().await.unwrap().term;
        let writer = Writer::start(&fixture, 3);
        wait_for_rows(&nodes, old, 50).await;

        // The target receives all WAL, but cannot vote as a data-bearing voter until it has
        // replayed it.
        let replay = find_process(node(target), "startup").await;
        replay.signal(Signal::SIGSTOP).unwrap();
        let checkpointer = find_process(node(old), "checkpointer").await;
        checkpointer.signal(Signal::SIGSTOP).unwrap();
        fixture.update_store(|o| {
            let annotations = o.metadata.annotations.get_or_insert_default();
            annotations.insert(PROMOTE.to_owned(), node(target).config.instance.clone());
        });
        // A shutdown would have been forced by now.
        let sql = "SELECT count(*) FROM pg_stat_activity WHERE query = 'CHECKPOINT' AND state = 'active' \
            AND query_start < now() - interval '6 s' AND NOT pg_is_in_recovery()";
        wait_until("the primary serves during a slow checkpoint", async || {
            node(old).sql(sql).await.as_deref() == Ok("1")
        })
        .await;
        checkpointer.signal(Signal::SIGCONT).unwrap();
        wait_until(
            "the old primary waits for the target to be elected",
            async || {
                let Some(status) = node(old).status().await else {
                    return false;
                };
                let reelected = status.role == InstanceRole::Primary && status.term != term;
                assert!(!reelected, "the old primary was elected again");
                let expected = "the switchover target has not been elected yet";
                status.message.is_some_and(|m| m.contains(expected))
            },
        )
        .await;
        replay.signal(Signal::SIGCONT).unwrap();

        assert_eq!(wait_for_rejoin(&fixture, &nodes, old).await, target);
        assert_eq!(
            current_timeline(node(target)).await,
            old_timeline + 1,
            "there was exactly one promotion"
        );
        let gap = verify_writes("slow switchover target", &nodes, target, writer).await;
        println!("nothing was acknowledged for {gap:?}");
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

/// The operator deletes the pod of a primary on a forbidden node, even if it has no successor.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forbidden_primary_stops_serving_without_waiting_for_checkpoint() {
    with_timeout(async {
        let fixture = Fixture::new(1, "Preferred");
        let node = fixture.start(1);
        fixture.wait_for_ready(1).await;
        fixture.update_store(|o| {
            o.status.as_mut().unwrap().instances[0].may_be_primary = Some(false);
        });
        // A later change of the store shows that the manager has seen the first.
        let fingerprint =
            fixture.set_parameters(&[("shared_buffers", "16MB"), ("work_mem", "5MB")]);
        wait_until("the parameters are loaded", async || {
            fixture.instance_status(1).parameters.as_ref() == Some(&fingerprint)
        })
        .await;

        let checkpointer = find_process(&node, "checkpointer").await;
        checkpointer.signal(Signal::SIGSTOP).unwrap();
        node.request_stop();
        let sql = "SELECT count(*) FROM pg_stat_activity WHERE query = 'CHECKPOINT'";
        wait_until("PostgreSQL rejects sessions", async || {
            let checkpoints = node.sql(sql).await;
            assert_ne!(
                checkpoints.as_deref(),
                Ok("1"),
                "it served during a checkpoint"
            );
            checkpoints.is_err()
        })
        .await;
        node.kill().await;
    })
    .await;
}
