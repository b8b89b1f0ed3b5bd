//! Tests that a lack of CPU time is not treated as a failure. The cluster tests apply real limits.

use std::time::Duration;

use domicile::api::labels::FENCE;
use domicile::instance::postgres::priority::WORKLOAD_NICENESS;

use crate::fixture::*;
use crate::with_timeout;

fn niceness(pid: i32) -> Option<i32> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    fields.nth(16)?.parse().ok()
}

/// Has a single thread, so that blocking it stalls the instance manager.
#[tokio::test]
async fn sole_primary_outlives_stalled_manager_until_it_is_fenced() {
    with_timeout(async {
        let fixture = Fixture::new(1, "Preferred").with_detection_seconds(1);
        let node = fixture.start(1);
        fixture.wait_for_ready(1).await;
        let postmaster = node.postmaster_pid();
        // Longer than the lease of a primary with standbys.
        std::thread::sleep(Duration::from_millis(1_200));
        assert_eq!(node.app_sql("SELECT 1").await.as_deref(), Ok("1"));
        assert_eq!(node.postmaster_pid(), postmaster);

        fixture.update_store(|store| {
            let annotations = store.metadata.annotations.get_or_insert_default();
            annotations.insert(FENCE.to_owned(), "s-1".to_owned());
        });
        wait_until("PostgreSQL has stopped", async || {
            node.sql("SELECT 1").await.is_err()
        })
        .await;
        node.kill().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_yield_to_replication_and_status_queries() {
    with_timeout(async {
        let fixture = Fixture::new(2, "Required").with_fixed_primary();
        let nodes = [fixture.start(1), fixture.start(2)];
        let [primary, standby] = &nodes;
        fixture.wait_for_sync_standbys(primary, &[2]).await;
        for (node, replication) in [(primary, "walsender"), (standby, "walreceiver")] {
            let niceness_where = async |condition: &str| {
                let sql = format!(
                    "SELECT pid FROM pg_stat_activity WHERE {condition} ORDER BY backend_start LIMIT 1"
                );
                niceness(node.sql(&sql).await.ok()?.parse().ok()?)
            };
            drop(spawn_app_sql(node, "SELECT pg_sleep(600)"));
            wait_until("the client's backend is demoted", async || {
                niceness_where("usename = 'app'").await == Some(WORKLOAD_NICENESS)
            })
            .await;
            for condition in [
                &format!("backend_type = '{replication}'"),
                "application_name = 'domicile' AND datname = 'postgres'",
            ] {
                let inherited = niceness(node.postmaster_pid().unwrap());
                assert_eq!(niceness_where(condition).await, inherited, "{condition}");
            }
        }
        kill_all(nodes).await;
    })
    .await;
}
