//! Tests failovers between distant instances, which stream through the replication relay.

use super::*;

/// Returns whether the standby streams through the relay: its upstream host is a socket directory,
/// and its WAL receiver has no TLS key.
async fn uses_relay(node: &Node) -> bool {
    let conninfo = node.sql("SHOW primary_conninfo").await;
    conninfo.is_ok_and(|c| c.contains("/relay/s-"))
        && !node.config.run_dir.join("upstream/tls.key").exists()
}

/// Returns the PID of the WAL receiver if it is streaming.
async fn streaming_receiver_pid(node: &Node) -> Option<u32> {
    let pid = "SELECT pid::text FROM pg_stat_wal_receiver WHERE status = 'streaming'";
    node.sql(pid).await.ok()?.parse().ok()
}

/// Waits until each standby has a relay connection open to the other standby, which may become its
/// next upstream.
async fn wait_for_relay_connections(nodes: &[Option<Node>], primary: usize) {
    for standby in (0..nodes.len()).filter(|i| *i != primary) {
        let other = format!("s-{}", instance_number(3 - primary - standby));
        wait_until("the relay connection is open", async || {
            let status = node_at(nodes, standby).status().await;
            status.is_some_and(|s| s.sessions == [other.as_str()])
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: four failovers between regions"]
async fn follows_distant_primary_over_prepared_relay_connection() {
    with_timeout(async {
        let (fixture, mut nodes) = start_instances(fast_detection_fixture().multi_region()).await;
        let mut primary = wait_for_primary(&nodes, 2).await;
        reset_table(&nodes, primary).await;
        for round in 0..4 {
            wait_for_relay_connections(&nodes, primary).await;
            if round == 2 {
                // A relay connection that closes is detected and replaced.
                let other = (primary + 1) % 3;
                nodes[other].take().unwrap().kill().await;
                nodes[other] = Some(fixture.start(instance_number(other)));
                primary = wait_for_rejoin(&fixture, &nodes, other).await;
                wait_for_relay_connections(&nodes, primary).await;
            }
            let writer = Writer::start(&fixture, 3);
            wait_for_rows(&nodes, primary, 50).await;
            let old = primary;
            if round == 1 {
                // One standby lags. It catches up over the same connection before any instance is
                // promoted.
                detach_standby(node_at(&nodes, (old + 1) % 3)).await;
                wait_for_rows(&nodes, primary, 150).await;
            }
            if round == 3 {
                // No relay connection is open, as after a network outage.
                for standby in (0..3).filter(|i| *i != primary) {
                    let terminate_sql =
                        "SELECT pg_terminate_backend(pid)::text FROM pg_stat_replication";
                    node_at(&nodes, standby).sql(terminate_sql).await.unwrap();
                }
            }
            nodes[old].take().unwrap().kill().await;
            primary = wait_for_primary(&nodes, 1).await;
            let standby = 3 - old - primary;
            let mut receiver = None;
            wait_until("the standby streams through the relay", async || {
                let status = node_at(&nodes, standby).status().await;
                receiver = status.filter(|s| s.ready).and_then(|s| s.receiver);
                receiver.is_some() && uses_relay(node_at(&nodes, standby)).await
            })
            .await;
            let upstream = receiver.unwrap().upstream;
            assert_eq!(upstream, format!("s-{}", instance_number(primary)));
            // A connection that breaks later is reopened on the new timeline.
            let follower = node_at(&nodes, standby);
            // The standby briefly stops streaming while it switches timelines.
            let mut before = None;
            wait_until("the standby streams", async || {
                before = streaming_receiver_pid(follower).await;
                before.is_some()
            })
            .await;
            let before = before.unwrap();
            let result = ProcessId::from_pid(before).unwrap().signal(Signal::SIGTERM);
            result.unwrap();
            wait_until("another receiver streams", async || {
                streaming_receiver_pid(follower)
                    .await
                    .is_some_and(|pid| pid != before)
            })
            .await;
            // Crash recovery needs the standby's WAL segment to be complete from its start,
            // although the upstream never sent part of it.
            if round > 0 {
                nodes[standby].take().unwrap().kill().await;
                nodes[standby] = Some(fixture.start(instance_number(standby)));
            }
            nodes[old] = Some(fixture.start(instance_number(old)));
            wait_for_rejoin(&fixture, &nodes, old).await;
            primary = wait_for_rejoin(&fixture, &nodes, standby).await;
            let gap = writer
                .finish("failover through the relay", node_at(&nodes, primary))
                .await;
            println!("round {round}: {gap:?}");
            reset_table(&nodes, primary).await;
        }
        let relay_uses = captured_logs()
            .matches("streaming through the replication relay")
            .count();
        assert!(relay_uses >= 3, "{relay_uses} times");
        // The standby starts following before the new primary accepts writes, unless the promotion
        // was too fast.
        assert!(captured_logs().contains("following the upstream over the prepared connection"));
        for unexpected in [
            "the upstream forked from timeline",
            "is incomplete before",
            "already sent to the primary on its behalf",
        ] {
            assert!(!captured_logs().contains(unexpected), "{unexpected}");
        }
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}
