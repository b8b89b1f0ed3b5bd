//! Tests a store of two instances with an in-memory witness, whose vote gives the surviving
//! instance a majority.

use std::time::{Duration, Instant};

use domicile::api::privacy_data_store::InstanceRole;

use crate::fixture::writer::Writer;
use crate::fixture::*;
use crate::with_timeout;

/// Twice the detection time, which is long enough for a failover to happen if one were going to.
const OBSERVATION_PERIOD: Duration =
    Duration::from_secs(2 * DETECTION_SECONDS.unsigned_abs() as u64);

type Nodes = [Option<Node>; 2];

fn instance_number(index: usize) -> u32 {
    u32::try_from(index).unwrap() + 1
}

fn node_at(nodes: &Nodes, index: usize) -> &Node {
    nodes[index].as_ref().unwrap()
}

/// Starts two instances and the witness, and waits until all three vote. Also returns the primary's
/// index.
async fn start_with_witness(durability: &str) -> (Fixture, Nodes, usize) {
    let fixture = Fixture::new(2, durability);
    fixture.witness.create("u");
    let nodes = [Some(fixture.start(1)), Some(fixture.start(2))];
    for n in 1..=2 {
        fixture.wait_for_ready(n).await;
    }
    let primary = wait_for_full_quorum(&nodes, "witness/u").await;
    let sql = "CREATE TABLE t (v bigint)";
    node_at(&nodes, primary).app_sql(sql).await.unwrap();
    (fixture, nodes, primary)
}

/// Returns whether the instance is primary with exactly `members` synchronous standbys applied.
async fn is_primary_with(node: &Node, members: usize) -> bool {
    node.status().await.is_some_and(|s| {
        let quorum = s.synchronous.unwrap_or_default();
        s.role == InstanceRole::Primary && quorum.in_force && quorum.members.len() == members
    })
}

/// Waits until both instances and this witness are voters and the standby is synchronous. Returns
/// the primary's index.
async fn wait_for_full_quorum(nodes: &Nodes, witness: &str) -> usize {
    let mut primary = 0;
    wait_until("both instances and the witness vote", async || {
        for (i, node) in nodes.iter().enumerate() {
            let Some(node) = node else { continue };
            let configuration = node
                .status_patch
                .borrow()
                .as_ref()
                .and_then(|w| w.configuration.clone());
            if let Some(configuration) = configuration
                && configuration.voters.len() == 3
                && configuration.witness.as_deref() == Some(witness)
                && is_primary_with(node, 1).await
            {
                primary = i;
                return true;
            }
        }
        false
    })
    .await;
    primary
}

/// Waits until the witness has had no writes for two seconds. While both instances respond, only
/// configuration changes are written to it.
async fn wait_for_idle_witness(fixture: &Fixture) {
    let mut last_change = (Instant::now(), fixture.witness.request_counts().1);
    wait_until("nothing more is written to the witness", async || {
        let writes = fixture.witness.request_counts().1;
        if writes != last_change.1 {
            last_change = (Instant::now(), writes);
        }
        last_change.0.elapsed() >= Duration::from_secs(2)
    })
    .await;
}

/// Stops the writer, asserts that every acknowledged row exists, and empties the table.
async fn verify_writes(label: &str, node: &Node, writer: Writer) {
    writer.finish(label, node).await;
    node.app_sql("TRUNCATE t").await.unwrap();
}

async fn wait_for_rows(node: &Node) {
    wait_until("rows are written", async || {
        let sql = "SELECT count(*) >= 10 FROM t";
        node.sql_in("app", sql).await == Ok("t".into())
    })
    .await;
}

async fn wait_for_message(node: &Node, expected: &str) -> String {
    let mut message = String::new();
    wait_until(
        &format!("the status message contains {expected}"),
        async || {
            message = node
                .status()
                .await
                .and_then(|s| s.message)
                .unwrap_or_default();
            message.contains(expected)
        },
    )
    .await;
    message
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn surviving_instance_keeps_majority_with_witness() {
    with_timeout(async {
        let (fixture, mut nodes, first) = start_with_witness("Required").await;
        wait_for_idle_witness(&fixture).await;

        let writer = Writer::start(&fixture, 2);
        wait_for_rows(node_at(&nodes, first)).await;
        let started = Instant::now();
        nodes[first].take().unwrap().kill().await;
        let second = 1 - first;
        wait_until("the standby is promoted", async || {
            is_primary_with(node_at(&nodes, second), 0).await
        })
        .await;
        println!("new primary after {:?}", started.elapsed());
        // No standby is left to acknowledge commits, so they block.
        // Their number grows, because the writer reconnects after each timeout.
        wait_until("commits wait for a standby", async || {
            let sql = "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
            node_at(&nodes, second).sql(sql).await.as_deref() == Ok("t")
        })
        .await;
        wait_for_message(
            node_at(&nodes, second),
            "writes are blocked: too few synchronous standbys are streaming (0 of 1 required)",
        )
        .await;
        assert!(
            node_at(&nodes, second)
                .app_sql("SELECT count(*) FROM t")
                .await
                .is_ok()
        );
        nodes[first] = Some(fixture.start(instance_number(first)));
        assert_eq!(wait_for_full_quorum(&nodes, "witness/u").await, second);
        fixture.wait_for_ready(instance_number(first)).await;
        wait_for_rows(node_at(&nodes, second)).await;
        verify_writes("primary killed", node_at(&nodes, second), writer).await;
        wait_for_idle_witness(&fixture).await;
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: observes the primary for twice the detection time"]
async fn primary_keeps_lease_through_witness_and_replaces_recreated_witness() {
    with_timeout(async {
        let (fixture, mut nodes, primary) = start_with_witness("Required").await;
        let standby = 1 - primary;
        wait_for_idle_witness(&fixture).await;

        // Without its standby, the primary keeps its role and sends heartbeats to the witness until
        // the standby returns.
        let term = fixture.witness.register().unwrap().promised;
        nodes[standby].take().unwrap().kill().await;
        let before = fixture.witness.request_counts().1;
        let observed_since = Instant::now();
        wait_until("the observation period is over", async || {
            assert!(
                is_primary_with(node_at(&nodes, primary), 1).await,
                "the primary keeps its role"
            );
            observed_since.elapsed() >= OBSERVATION_PERIOD
        })
        .await;
        let heartbeats = fixture.witness.request_counts().1 - before;
        println!("{heartbeats} heartbeats in {OBSERVATION_PERIOD:?}");
        assert!(heartbeats >= 8, "{heartbeats}");
        nodes[standby] = Some(fixture.start(instance_number(standby)));
        fixture.wait_for_ready(instance_number(standby)).await;
        assert_eq!(wait_for_full_quorum(&nodes, "witness/u").await, primary);
        wait_for_idle_witness(&fixture).await;
        assert_eq!(fixture.witness.register().unwrap().promised, term);

        // A recreated witness is a new voter that replaces the old one.
        fixture.witness.create("v");
        assert_eq!(wait_for_full_quorum(&nodes, "witness/v").await, primary);
        wait_for_idle_witness(&fixture).await;
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits twice for the standby to become synchronous"]
async fn survivor_accepts_writes_alone_with_preferred_durability() {
    with_timeout(async {
        let (fixture, mut nodes, first) = start_with_witness("Preferred").await;
        let writer = Writer::start(&fixture, 2);
        wait_for_rows(node_at(&nodes, first)).await;
        let started = Instant::now();
        nodes[first].take().unwrap().kill().await;
        let second = 1 - first;
        wait_until("the standby is promoted", async || {
            is_primary_with(node_at(&nodes, second), 0).await
        })
        .await;
        let sql = "INSERT INTO t VALUES (-1)";
        wait_until("the new primary accepts writes", async || {
            node_at(&nodes, second).app_sql(sql).await.is_ok()
        })
        .await;
        println!("accepted writes again after {:?}", started.elapsed());
        nodes[first] = Some(fixture.start(instance_number(first)));
        assert_eq!(wait_for_full_quorum(&nodes, "witness/u").await, second);
        verify_writes("under Preferred", node_at(&nodes, second), writer).await;
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for several detection times"]
async fn api_server_outage_is_survived_by_two_instances_but_not_one() {
    with_timeout(async {
        let (fixture, mut nodes, first) = start_with_witness("Required").await;
        wait_for_idle_witness(&fixture).await;
        let writer = Writer::start(&fixture, 2);
        wait_for_rows(node_at(&nodes, first)).await;
        fixture.witness.set_unavailable(true);
        fixture.block_api_writes(true);
        let term = node_at(&nodes, first).status().await.unwrap().term;
        let observed_since = Instant::now();
        wait_until("the observation period is over", async || {
            assert!(
                is_primary_with(node_at(&nodes, first), 1).await,
                "the primary keeps its role"
            );
            observed_since.elapsed() >= OBSERVATION_PERIOD
        })
        .await;
        assert_eq!(node_at(&nodes, first).status().await.unwrap().term, term);

        // With the standby down too, there is no majority, and the instance reports that.
        let second = 1 - first;
        nodes[second].take().unwrap().kill().await;
        wait_for_message(node_at(&nodes, first), "there is no primary: ").await;
        let message = wait_for_message(node_at(&nodes, first), "the witness is unavailable").await;
        println!("{message}");
        assert!(message.contains("there is no primary: "), "{message}");
        assert!(message.contains("connection refused"), "{message}");
        assert!(!is_primary_with(node_at(&nodes, first), 1).await);

        // Once the witness is back, the same instance is re-elected.
        fixture.witness.set_unavailable(false);
        fixture.block_api_writes(false);
        wait_until("the instance is primary again", async || {
            is_primary_with(node_at(&nodes, first), 0).await
                || is_primary_with(node_at(&nodes, first), 1).await
        })
        .await;
        nodes[second] = Some(fixture.start(instance_number(second)));
        assert_eq!(wait_for_full_quorum(&nodes, "witness/u").await, first);
        fixture.wait_for_ready(instance_number(second)).await;
        verify_writes("API server outage", node_at(&nodes, first), writer).await;

        // The primary dies during an API server outage. The standby reports why it cannot be
        // promoted.
        wait_for_idle_witness(&fixture).await;
        fixture.witness.set_unavailable(true);
        nodes[first].take().unwrap().kill().await;
        wait_for_message(node_at(&nodes, second), "the witness is unavailable").await;
        fixture.witness.set_unavailable(false);
        wait_until("the standby is promoted", async || {
            is_primary_with(node_at(&nodes, second), 0).await
        })
        .await;
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}
