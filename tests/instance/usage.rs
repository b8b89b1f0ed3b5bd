//! Tests the metrics on PostgreSQL's resource usage: connections, replication slots, transaction
//! age and pending parameters.

use domicile::api::labels;

use crate::bed::{Bed, Node, commit, until};
use crate::bounded;

/// Used as a slot name and in a statement. It must not appear in the metrics.
const CANARY: &str = "kanarkey";

async fn metrics(node: &Node) -> String {
    node.http("/metrics").await.unwrap_or_default().1
}

/// Returns the value of a metric without labels.
async fn number(node: &Node, metric: &str) -> Option<f64> {
    let line = format!("domicile_instance_{metric} ");
    let text = metrics(node).await;
    let number = text.lines().find_map(|l| l.strip_prefix(&line))?;
    Some(number.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_used_up_is_shown_without_names_and_only_while_postgresql_answers() {
    bounded(async {
        let bed = Bed::new(1, "Preferred");
        let node = bed.start(1);
        bed.until_ready(1).await;
        until("the initial metrics are zero", async || {
            number(&node, "unread_slots").await == Some(0.0)
                && number(&node, "parameters_not_in_force").await == Some(0.0)
        })
        .await;

        let slot = format!("SELECT pg_create_physical_replication_slot('{CANARY}', true)");
        node.sql(&slot).await.unwrap();
        let forgotten = commit(&node, &format!("BEGIN; SELECT pg_sleep(1000), '{CANARY}'"));
        until("a slot and a transaction are reported", async || {
            number(&node, "unread_slots").await == Some(1.0)
                && number(&node, "oldest_transaction_seconds").await > Some(0.0)
        })
        .await;
        let text = metrics(&node).await;
        assert!(
            text.contains("_slot_held_bytes{slot=\"others\"}") && !text.contains(CANARY),
            "{text}"
        );
        let used = number(&node, "connections_used").await.unwrap();
        let usable = number(&node, "connections_usable").await.unwrap();
        assert!(
            2.0 <= used && used < usable && usable < 100.0,
            "{used} of {usable}"
        );
        assert!(number(&node, "transaction_number_age").await > Some(0.0));

        bed.parameters(&[("shared_buffers", "17MB")]);
        until("a parameter is pending restart", async || {
            number(&node, "parameters_not_in_force").await == Some(1.0)
        })
        .await;

        bed.change(|store| {
            let fence = (labels::FENCE.to_owned(), "s-1".to_owned());
            store
                .metadata
                .annotations
                .get_or_insert_default()
                .extend([fence]);
        });
        until("the usage metrics are removed", async || {
            let text = metrics(&node).await;
            text.contains("_ready 0")
                && !text.contains("connections_used")
                && !text.contains("_slot")
        })
        .await;
        forgotten.await.unwrap().unwrap_err();
    })
    .await;
}
