//! Tests logical replication slots across switchovers and failovers.

use domicile::api::labels::PROMOTE;
use domicile::api::privacy_data_store::InstanceRole;
use domicile::instance::postgres::procfs::ProcessId;
use domicile::instance::replication::wal_receiver;
use nix::sys::signal::Signal;

use crate::failover::{reset_table, start_instances, wait_for_primary, wait_for_rejoin};
use crate::fixture::{Fixture, Node, PORT, postgres_bin_dir, wait_until};
use crate::with_timeout;

const LIST_SLOTS_SQL: &str = "SELECT string_agg(slot_name, ',' ORDER BY slot_name) FROM pg_replication_slots WHERE slot_type = 'logical'";
const CREATE_PLAIN_SLOT_SQL: &str =
    "SELECT pg_create_logical_replication_slot('plain', 'test_decoding')";
const CONSUME_CHANGES_SQL: &str = "SELECT string_agg(split_part(data, ':', 4), ',') \
    FROM pg_logical_slot_get_changes('cdc', NULL, NULL) WHERE data LIKE 'table%'";

fn node_at(nodes: &[Option<Node>], index: usize) -> &Node {
    nodes[index].as_ref().unwrap()
}

async fn wait_for_result(node: &Node, sql: &str, expected: &str) {
    wait_until(&format!("{sql} returns {expected:?}"), async || {
        node.sql(sql).await.as_deref() == Ok(expected)
    })
    .await;
}

async fn switch_over(fixture: &Fixture, nodes: &[Option<Node>], from: usize, to: usize) {
    let name = node_at(nodes, to).config.instance.clone();
    fixture.update_store(|store| {
        store.metadata.annotations = Some([(PROMOTE.to_owned(), name)].into());
    });
    wait_until("the target is the primary", async || {
        let status = node_at(nodes, to).status().await;
        status.is_some_and(|status| status.role == InstanceRole::Primary)
    })
    .await;
    fixture.update_store(|store| store.metadata.annotations = None);
    assert_eq!(wait_for_rejoin(fixture, nodes, from).await, to);
}

fn lost_slots(primary: &Node) -> Option<i32> {
    let patch = primary.status_patch.borrow().clone().unwrap();
    patch.failover.unwrap().lost_logical_slots
}

/// Consumes changes until the standby has synchronized the slot.
async fn wait_for_slot_sync(primary: &Node, standby: &Node) {
    let ready = "SELECT synced AND NOT temporary AND invalidation_reason IS NULL FROM pg_replication_slots WHERE slot_name = 'cdc'";
    wait_until("the standby has the slot", async || {
        primary
            .sql("SELECT pg_log_standby_snapshot()")
            .await
            .unwrap();
        primary.sql_in("app", CONSUME_CHANGES_SQL).await.unwrap();
        standby.sql(ready).await.as_deref() == Ok("t")
    })
    .await;
}

async fn survives_switchover_and_failover(fixture: Fixture, multi_region: bool) {
    // An automatic ANALYZE would use a transaction ID, after which a slot is synchronized only when it is consumed.
    fixture.set_parameters(&[("shared_buffers", "16MB"), ("autovacuum", "off")]);
    let (fixture, mut nodes) = start_instances(fixture.on_postgres_17()).await;
    let first = wait_for_primary(&nodes, 2).await;
    let (second, third) = ((first + 1) % 3, (first + 2) % 3);
    let feedback = "SHOW hot_standby_feedback";
    assert_eq!(
        node_at(&nodes, third).sql(feedback).await.as_deref(),
        Ok("off")
    );
    wait_until("the relay is ready", async || {
        let status = node_at(&nodes, third).status().await.unwrap();
        !multi_region || !status.sessions.is_empty()
    })
    .await;

    // The switchover is requested before any standby can know of the slots.
    reset_table(&nodes, first).await;
    let create =
        "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding', failover => true)";
    for sql in [CREATE_PLAIN_SLOT_SQL, create] {
        node_at(&nodes, first).sql_in("app", sql).await.unwrap();
    }
    switch_over(&fixture, &nodes, first, second).await;
    let primary = node_at(&nodes, second);
    wait_for_result(primary, LIST_SLOTS_SQL, "cdc").await;
    assert_eq!(lost_slots(primary), Some(1));
    for standby in [first, third] {
        wait_for_slot_sync(primary, node_at(&nodes, standby)).await;
    }
    wait_for_result(node_at(&nodes, first), LIST_SLOTS_SQL, "cdc").await;
    let holding = "SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'physical' AND coalesce(xmin, catalog_xmin) IS NOT NULL";
    wait_for_result(node_at(&nodes, first), holding, "0").await;
    // On a busy machine, neighboring instances can measure a latency that selects the relay too.
    if multi_region {
        let relayed = "SELECT sender_host LIKE '%/relay/%' FROM pg_stat_wal_receiver";
        wait_for_result(node_at(&nodes, third), relayed, "t").await;
    }
    assert_eq!(
        fixture
            .instance_status(u32::try_from(second).unwrap() + 1)
            .strangers,
        [""; 0]
    );

    // After a failover the consumer misses nothing, and does not wait for the lost instance.
    primary.app_sql("INSERT INTO t VALUES (1)").await.unwrap();
    nodes[second].take().unwrap().kill().await;
    let elected = wait_for_primary(&nodes, 1).await;
    let (primary, standby) = (
        node_at(&nodes, elected),
        node_at(&nodes, first + third - elected),
    );
    primary.app_sql("INSERT INTO t VALUES (2)").await.unwrap();
    assert_eq!(
        primary.sql_in("app", CONSUME_CHANGES_SQL).await.as_deref(),
        Ok("1,2")
    );
    assert_eq!(lost_slots(primary), None);

    // The consumer does not receive a change that no standby has.
    let pid =
        wal_receiver::find_pid(u32::try_from(standby.postmaster_pid().unwrap()).unwrap()).unwrap();
    let wal_receiver = ProcessId::from_pid(u32::try_from(pid).unwrap()).unwrap();
    wal_receiver.signal(Signal::SIGSTOP).unwrap();
    let unreplicated = "SET synchronous_commit = local; INSERT INTO t VALUES (3)";
    primary.sql_in("app", unreplicated).await.unwrap();
    let mut consume = std::pin::pin!(primary.sql_in("app", CONSUME_CHANGES_SQL));
    let waiting =
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'WaitForStandbyConfirmation'";
    tokio::select! {
        changes = &mut consume => panic!("the consumer is ahead of the standby: {changes:?}"),
        () = wait_for_result(primary, waiting, "1") => {}
    }
    wal_receiver.signal(Signal::SIGCONT).unwrap();
    assert_eq!(consume.await.as_deref(), Ok("3"));

    // A standby that streams without its slot, as after some elections, is reconnected with it.
    let path = standby.config.run_dir.join("conf/upstream.conf");
    let without_slot = std::fs::read_to_string(&path).unwrap() + "primary_slot_name = ''\n";
    std::fs::write(&path, &without_slot).unwrap();
    standby.sql("SELECT pg_reload_conf()").await.unwrap();
    wait_until("the slot is configured again", async || {
        std::fs::read_to_string(&path).unwrap() != without_slot
    })
    .await;
    primary.app_sql("INSERT INTO t VALUES (4)").await.unwrap();
    assert_eq!(
        primary.sql_in("app", CONSUME_CHANGES_SQL).await.as_deref(),
        Ok("4")
    );

    primary
        .sql("SELECT pg_drop_replication_slot('cdc')")
        .await
        .unwrap();
    wait_for_result(standby, feedback, "off").await;
    wait_for_result(standby, LIST_SLOTS_SQL, "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_slot_survives_switchover_and_failover() {
    let fixture = Fixture::new(3, "Required");
    with_timeout(Box::pin(survives_switchover_and_failover(fixture, false))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits until the instances have measured their distance"]
async fn failover_slot_is_synchronized_between_regions() {
    let fixture = Fixture::new(3, "Required").multi_region();
    with_timeout(Box::pin(survives_switchover_and_failover(fixture, true))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: two switchovers among three instances"]
async fn plain_slot_is_reported_lost_and_dropped_on_former_primary() {
    with_timeout(async {
        let (fixture, nodes) = start_instances(Fixture::new(3, "Required")).await;
        let old = wait_for_primary(&nodes, 2).await;
        let new = (old + 1) % 3;
        node_at(&nodes, old)
            .sql_in("app", CREATE_PLAIN_SLOT_SQL)
            .await
            .unwrap();
        let _consumer = tokio::process::Command::new(postgres_bin_dir().join("pg_recvlogical"))
            .args(["--start", "--no-loop", "--slot=plain", "--file=/dev/null"])
            .args(["-d", "app", "-U", "postgres", "-p", &PORT.to_string(), "-h"])
            .arg(&node_at(&nodes, old).config.run_dir)
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let active = "SELECT active FROM pg_replication_slots WHERE slot_name = 'plain'";
        wait_for_result(node_at(&nodes, old), active, "t").await;
        wait_until("the primary reports the slot", async || {
            fixture
                .instance_status(u32::try_from(old).unwrap() + 1)
                .logical_slots
                == Some(1)
        })
        .await;

        switch_over(&fixture, &nodes, old, new).await;
        assert_eq!(lost_slots(node_at(&nodes, new)), Some(1));
        wait_for_result(node_at(&nodes, old), LIST_SLOTS_SQL, "").await;
        // The loss is reported once.
        switch_over(&fixture, &nodes, new, old).await;
        assert_eq!(lost_slots(node_at(&nodes, old)), None);
    })
    .await;
}
