//! Tests the metrics on PostgreSQL's resource usage: connections, replication slots, transaction
//! age and pending parameters.

use domicile::api::labels;

use crate::fixture::{Fixture, Node, spawn_app_sql, wait_until};
use crate::with_timeout;

/// Used as a slot name and in a statement. It must not appear in the metrics.
const CANARY: &str = "kanarkey";

async fn scrape_metrics(node: &Node) -> String {
    node.http_get("/metrics").await.unwrap_or_default().1
}

/// Returns the value of a metric without labels.
async fn metric_value(node: &Node, metric: &str) -> Option<f64> {
    let prefix = format!("domicile_instance_{metric} ");
    let text = scrape_metrics(node).await;
    let value = text.lines().find_map(|l| l.strip_prefix(&prefix))?;
    Some(value.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_metrics_omit_names_and_vanish_when_postgres_stops() {
    with_timeout(async {
        let fixture = Fixture::new(1, "Preferred");
        let node = fixture.start(1);
        fixture.wait_for_ready(1).await;
        wait_until("the initial metrics are zero", async || {
            metric_value(&node, "unread_slots").await == Some(0.0)
                && metric_value(&node, "parameters_not_in_force").await == Some(0.0)
        })
        .await;

        let slot = format!("SELECT pg_create_physical_replication_slot('{CANARY}', true)");
        node.sql(&slot).await.unwrap();
        let open_transaction =
            spawn_app_sql(&node, &format!("BEGIN; SELECT pg_sleep(1000), '{CANARY}'"));
        wait_until("a slot and a transaction are reported", async || {
            metric_value(&node, "unread_slots").await == Some(1.0)
                && metric_value(&node, "oldest_transaction_seconds").await > Some(0.0)
        })
        .await;
        let text = scrape_metrics(&node).await;
        assert!(
            text.contains("_slot_held_bytes{slot=\"others\"}") && !text.contains(CANARY),
            "{text}"
        );
        let mut used = 0.0;
        wait_until("both sessions are counted", async || {
            used = metric_value(&node, "connections_used")
                .await
                .unwrap_or_default();
            used >= 2.0
        })
        .await;
        let usable = metric_value(&node, "connections_usable").await.unwrap();
        assert!(used < usable && usable < 100.0, "{used} of {usable}");
        assert!(metric_value(&node, "transaction_number_age").await > Some(0.0));

        fixture.set_parameters(&[("shared_buffers", "17MB")]);
        wait_until("a parameter is pending restart", async || {
            metric_value(&node, "parameters_not_in_force").await == Some(1.0)
        })
        .await;

        fixture.update_store(|store| {
            let fence = (labels::FENCE.to_owned(), "s-1".to_owned());
            store
                .metadata
                .annotations
                .get_or_insert_default()
                .extend([fence]);
        });
        wait_until("the usage metrics are removed", async || {
            let text = scrape_metrics(&node).await;
            text.contains("_ready 0")
                && !text.contains("connections_used")
                && !text.contains("_slot")
        })
        .await;
        open_transaction.await.unwrap().unwrap_err();
    })
    .await;
}
