//! Tests that a store gets a primary back after a second failure that follows a failover.
//!
//! Only `s-1` and `s-2` may be primary. `s-3` is in a standby-only region.

use super::*;
use crate::replication::remove_segments_before;

const FIRST: usize = 0;
const SUCCESSOR: usize = 1;

/// Sets `mayBePrimary`, as the operator does when a node is relabeled.
fn permit_primary(fixture: &Fixture, index: usize, permitted: bool) {
    fixture.update_store(|store| {
        store.status.as_mut().unwrap().instances[index].may_be_primary = Some(permitted);
    });
}

/// Kills the first primary while it has WAL that no standby received. Returns once its successor
/// has acknowledged row 1, which only the successor and `s-3` have.
async fn fail_over_with_diverged_wal() -> (Fixture, Vec<Option<Node>>) {
    let fixture = Fixture::new(3, "Required");
    permit_primary(&fixture, 2, false);
    let (fixture, mut nodes) = start_instances(fixture).await;
    reset_table(&nodes, FIRST).await;
    // PostgreSQL 15 cannot be rewound before its first checkpoint after promotion.
    node_at(&nodes, FIRST).sql("CHECKPOINT").await.unwrap();
    for standby in [SUCCESSOR, 2] {
        detach_standby(node_at(&nodes, standby)).await;
    }
    let unreplicated = spawn_app_sql(node_at(&nodes, FIRST), "INSERT INTO t VALUES (0)");
    wait_for_blocked_commit(node_at(&nodes, FIRST)).await;
    nodes[FIRST].take().unwrap().kill().await;
    assert!(unreplicated.await.unwrap().is_err());

    assert_eq!(wait_for_primary(&nodes, 1).await, SUCCESSOR);
    let acknowledged = node_at(&nodes, SUCCESSOR).app_sql("INSERT INTO t VALUES (1)");
    acknowledged.await.unwrap();
    (fixture, nodes)
}

/// Does what the operator does when the successor's node moves to a forbidden region. The successor
/// first removes itself from the configuration's eligible instances.
async fn mislabel_successor(fixture: &Fixture, nodes: &mut [Option<Node>]) {
    permit_primary(fixture, SUCCESSOR, false);
    let eligible = [fixture.voter_id(instance_number(FIRST))];
    wait_until("only the first primary is eligible", async || {
        let patch = node_at(nodes, SUCCESSOR).status_patch.borrow().clone();
        let configuration = patch.and_then(|patch| patch.configuration);
        configuration.is_some_and(|c| c.may_be_primary == eligible)
    })
    .await;
    nodes[SUCCESSOR].take().unwrap().kill().await;
}

/// Asserts that the instance becomes the primary and accepts a write, and that it has the
/// acknowledged row but not the unreplicated one.
async fn assert_takes_over(nodes: &[Option<Node>], index: usize) {
    assert_eq!(wait_for_primary(nodes, 1).await, index);
    let primary = node_at(nodes, index);
    primary.app_sql("INSERT INTO t VALUES (2)").await.unwrap();
    let rows = primary.app_sql("SELECT v FROM t ORDER BY v").await;
    assert_eq!(rows.as_deref(), Ok("1\n2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_instance_takes_over_after_two_failovers() {
    with_timeout(async {
        let (fixture, mut nodes) = fail_over_with_diverged_wal().await;
        let pgdata = fixture.pgdata_identity(instance_number(FIRST));
        nodes[SUCCESSOR].take().unwrap().kill().await;
        nodes[FIRST] = Some(fixture.start(instance_number(FIRST)));
        assert_takes_over(&nodes, FIRST).await;
        // PostgreSQL 15 can rewind only from a standby that has replayed a checkpoint since the failover.
        let version = node_at(&nodes, FIRST)
            .sql("SHOW server_version_num")
            .await
            .unwrap();
        let is_rewound = fixture.pgdata_identity(instance_number(FIRST)) == pgdata;
        assert!(
            is_rewound || version.starts_with("15"),
            "the instance was re-cloned"
        );
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

/// A recent clone lacks that WAL too. `pg_rewind` succeeds, but its result cannot become consistent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_instance_rejoins_primary_that_lacks_wal_since_the_failover() {
    with_timeout(async {
        let (fixture, mut nodes) = fail_over_with_diverged_wal().await;
        let primary = node_at(&nodes, SUCCESSOR);
        let segment = primary
            .sql("SELECT pg_walfile_name(pg_switch_wal())")
            .await
            .unwrap();
        primary.app_sql("INSERT INTO t VALUES (2)").await.unwrap();
        primary.sql("CHECKPOINT").await.unwrap();
        std::fs::remove_file(primary.config.volume.join("data/pg_wal").join(segment)).unwrap();

        nodes[FIRST] = Some(fixture.start(instance_number(FIRST)));
        assert_eq!(wait_for_rejoin(&fixture, &nodes, FIRST).await, SUCCESSOR);
        let rows = node_at(&nodes, FIRST)
            .app_sql("SELECT v FROM t ORDER BY v")
            .await;
        assert_eq!(rows.as_deref(), Ok("1\n2"));
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: two failovers and a clone"]
async fn instance_without_data_is_cloned_from_a_standby_and_takes_over() {
    with_timeout(async {
        let (fixture, mut nodes) = fail_over_with_diverged_wal().await;
        nodes[SUCCESSOR].take().unwrap().kill().await;
        // The first primary still takes itself for the last one, whose data elections wait for.
        std::fs::remove_dir_all(fixture.path(instance_number(FIRST), "volume/data")).unwrap();
        nodes[FIRST] = Some(fixture.start(instance_number(FIRST)));
        assert_takes_over(&nodes, FIRST).await;
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: a failover and a clone"]
async fn member_that_is_too_far_behind_is_cloned_from_a_standby_and_takes_over() {
    with_timeout(async {
        let fixture = Fixture::new(3, "Required");
        permit_primary(&fixture, 2, false);
        let (fixture, mut nodes) = start_instances(fixture).await;
        reset_table(&nodes, FIRST).await;
        nodes[SUCCESSOR].take().unwrap().stop().await;
        let (primary, standby) = (node_at(&nodes, FIRST), node_at(&nodes, 2));
        primary.app_sql("INSERT INTO t VALUES (1)").await.unwrap();
        for _ in 0..3 {
            primary.sql("SELECT pg_switch_wal()").await.unwrap();
            primary.sql("CHECKPOINT").await.unwrap();
        }
        let redo_sql = "SELECT redo_wal_file FROM pg_control_checkpoint()";
        let segment = primary.sql(redo_sql).await.unwrap();
        wait_until("the standby needs no earlier WAL", async || {
            standby.sql("CHECKPOINT").await.is_ok()
                && standby.sql(redo_sql).await.as_ref() == Ok(&segment)
        })
        .await;
        remove_segments_before(&standby.config.volume.join("data/pg_wal"), &segment);
        nodes[FIRST].take().unwrap().kill().await;
        nodes[SUCCESSOR] = Some(fixture.start(instance_number(SUCCESSOR)));
        assert_takes_over(&nodes, SUCCESSOR).await;
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: two failovers, a rewind and a rejoin"]
async fn diverged_instance_takes_over_while_successor_is_mislabeled() {
    with_timeout(async {
        let (fixture, mut nodes) = fail_over_with_diverged_wal().await;
        mislabel_successor(&fixture, &mut nodes).await;
        nodes[FIRST] = Some(fixture.start(instance_number(FIRST)));
        assert_takes_over(&nodes, FIRST).await;

        permit_primary(&fixture, SUCCESSOR, true);
        nodes[SUCCESSOR] = Some(fixture.start(instance_number(SUCCESSOR)));
        assert_eq!(wait_for_rejoin(&fixture, &nodes, SUCCESSOR).await, FIRST);
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn successor_is_elected_again_once_its_label_is_corrected() {
    with_timeout(async {
        let (fixture, mut nodes) = fail_over_with_diverged_wal().await;
        mislabel_successor(&fixture, &mut nodes).await;
        permit_primary(&fixture, SUCCESSOR, true);
        nodes[SUCCESSOR] = Some(fixture.start(instance_number(SUCCESSOR)));
        assert_takes_over(&nodes, SUCCESSOR).await;

        nodes[FIRST] = Some(fixture.start(instance_number(FIRST)));
        assert_eq!(wait_for_rejoin(&fixture, &nodes, FIRST).await, SUCCESSOR);
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}
