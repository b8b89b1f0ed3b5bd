//! Tests that a store gets a primary back after a second failure that follows a failover.
//!
//! Only `s-1` and `s-2` may be primary. `s-3` is in a standby-only region.

use super::*;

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
        nodes[SUCCESSOR].take().unwrap().kill().await;
        nodes[FIRST] = Some(fixture.start(instance_number(FIRST)));
        assert_takes_over(&nodes, FIRST).await;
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
