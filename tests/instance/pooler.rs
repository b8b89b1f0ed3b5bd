//! Tests clients behind a pooler, with a real PgBouncer, during switchovers and a failover.

use std::time::Duration;

use domicile::api::labels::PROMOTE;

use crate::bed::pooled::{Clients, HOST, Pooler};
use crate::bed::writer::connect;
use crate::bed::*;
use crate::bounded;
use crate::failover::{back, of, settled, stop, table};

const PAUSE: Duration = Duration::from_millis(5);

/// Switches over to the next instance and waits until the old primary follows it. Returns the new
/// primary's index.
pub async fn hand_over(bed: &Bed, nodes: &[Option<Node>], primary: usize) -> usize {
    let next = (primary + 1) % nodes.len();
    let name = format!("s-{}", next + 1);
    bed.change(|o| {
        let all = o.metadata.annotations.get_or_insert_default();
        all.insert(PROMOTE.to_owned(), name.clone());
    });
    until("the switchover is complete", async || {
        let status = nodes[next].as_ref().unwrap().status().await;
        status.is_some_and(|s| s.ready && s.primary.as_ref() == Some(&name))
    })
    .await;
    assert_eq!(back(bed, nodes, primary).await, next);
    bed.change(|o| o.metadata.annotations = None);
    next
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_a_pooler_notice_no_hand_over_and_go_on_after_a_death() {
    bounded(async {
        let (bed, mut nodes) = of(Bed::new(3, "Required")).await;
        let mut primary = settled(&nodes, 2).await;
        table(&nodes, primary).await;
        let pooler = Pooler::start(&bed, 3, 4);
        let ca = std::fs::read(bed.path(1, "tls/ca.crt")).unwrap();
        until("the pooler accepts clients", async || {
            connect("s-pooler", bed.address(HOST), &ca).await.is_some()
        })
        .await;

        let clients = Clients::start(&bed, PAUSE);
        clients.until_more(100).await;
        for _ in 0..3 {
            primary = hand_over(&bed, &nodes, primary).await;
            clients.until_more(100).await;
        }
        let (failed, longest) = clients.finish(nodes[primary].as_ref().unwrap()).await;
        println!("three switchovers: the longest statement took {longest:?}");
        assert!(failed.is_empty(), "a switchover must not fail any statement: {failed:?}");

        table(&nodes, primary).await;
        let clients = Clients::start(&bed, PAUSE);
        clients.until_more(100).await;
        nodes[primary].take().unwrap().kill().await;
        let next = settled(&nodes, 1).await;
        clients.until_more(100).await;
        let (failed, longest) = clients.finish(nodes[next].as_ref().unwrap()).await;
        println!(
            "failover: {} statements were in flight, the longest wait was {longest:?}",
            failed.len()
        );
        // Each of the four server connections had at most one statement in flight. Later statements
        // waited.
        let words: Vec<&str> = failed.iter().map(|f| f.words.as_str()).collect();
        assert!(failed.len() <= 4, "{words:?}");

        // An open transaction survives the pooler's shutdown, even if it lasts longer than the
        // delay in which the pooler still accepts new clients.
        let client = connect("s-pooler", bed.address(HOST), &ca).await.unwrap();
        let (began, mut begins) = (client.simple_query("BEGIN").await, Vec::new());
        began.unwrap();
        let last = async {
            begins = client.simple_query("SELECT pg_sleep(4)").await.unwrap();
            client.simple_query("COMMIT").await.unwrap();
        };
        tokio::join!(last, pooler.end());
        assert!(!begins.is_empty());
        stop(nodes).await;
    })
    .await;
}
