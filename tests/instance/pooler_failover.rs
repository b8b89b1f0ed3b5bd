//! Tests clients behind a pooler, with a real PgBouncer, during switchovers and a failover.

use std::time::Duration;

use domicile::api::labels::PROMOTE;

use crate::failover::{reset_table, start_instances, wait_for_primary, wait_for_rejoin};
use crate::fixture::pooler::{POOLER_HOST, Pooler, PoolerClients};
use crate::fixture::writer::wait_for_session;
use crate::fixture::*;
use crate::{multi_cluster, with_timeout};

const STATEMENT_INTERVAL: Duration = Duration::from_millis(5);

/// Switches over to the next instance and waits until the old primary follows it. Returns the new
/// primary's index.
pub async fn switch_over(fixture: &Fixture, nodes: &[Option<Node>], primary: usize) -> usize {
    let next = (primary + 1) % nodes.len();
    let name = format!("s-{}", next + 1);
    fixture.update_store(|o| {
        let annotations = o.metadata.annotations.get_or_insert_default();
        annotations.insert(PROMOTE.to_owned(), name.clone());
    });
    wait_until("the switchover is complete", async || {
        let status = nodes[next].as_ref().unwrap().status().await;
        status.is_some_and(|s| s.ready && s.primary.as_ref() == Some(&name))
    })
    .await;
    assert_eq!(wait_for_rejoin(fixture, nodes, primary).await, next);
    fixture.update_store(|o| o.metadata.annotations = None);
    next
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pooler_hides_switchovers_and_recovers_from_failover() {
    with_timeout(async {
        let (fixture, mut nodes) = start_instances(Fixture::new(3, "Required")).await;
        let mut primary = wait_for_primary(&nodes, 2).await;
        reset_table(&nodes, primary).await;
        let pooler = Pooler::start(&fixture, 3, 4);
        let ca = std::fs::read(fixture.path(1, "tls/ca.crt")).unwrap();
        wait_for_session("s-pooler", fixture.address(POOLER_HOST), &ca).await;

        let clients = PoolerClients::start(&fixture, STATEMENT_INTERVAL);
        clients.wait_for_statements(100).await;
        for _ in 0..3 {
            primary = switch_over(&fixture, &nodes, primary).await;
            clients.wait_for_statements(100).await;
        }
        let (failed, max_latency) = clients.finish(nodes[primary].as_ref().unwrap()).await;
        println!("three switchovers: the longest statement took {max_latency:?}");
        assert!(
            failed.is_empty(),
            "a switchover must not fail any statement: {failed:?}"
        );

        // A transaction that is slow to finish, as on an overloaded node, is not aborted either.
        let client = wait_for_session("s-pooler", fixture.address(POOLER_HOST), &ca).await;
        client.simple_query("BEGIN").await.unwrap();
        let transaction = client.simple_query("SELECT pg_sleep(3); COMMIT");
        let result;
        (result, primary) = tokio::join!(transaction, switch_over(&fixture, &nodes, primary));
        result.unwrap();

        reset_table(&nodes, primary).await;
        let clients = PoolerClients::start(&fixture, STATEMENT_INTERVAL);
        clients.wait_for_statements(100).await;
        nodes[primary].take().unwrap().kill().await;
        let next = wait_for_primary(&nodes, 1).await;
        clients.wait_for_statements(100).await;
        let (failed, max_latency) = clients.finish(nodes[next].as_ref().unwrap()).await;
        println!(
            "failover: {} statements were in flight, the longest wait was {max_latency:?}",
            failed.len()
        );
        // Each of the four server connections had at most one statement in flight. Later statements
        // waited.
        let messages: Vec<&str> = failed.iter().map(|f| f.message.as_str()).collect();
        assert!(failed.len() <= 4, "{messages:?}");

        // An open transaction survives the pooler's shutdown, even if it lasts longer than the
        // delay in which the pooler still accepts new clients.
        let client = wait_for_session("s-pooler", fixture.address(POOLER_HOST), &ca).await;
        let (begin_result, mut rows) = (client.simple_query("BEGIN").await, Vec::new());
        begin_result.unwrap();
        let transaction = async {
            rows = client.simple_query("SELECT pg_sleep(4)").await.unwrap();
            client.simple_query("COMMIT").await.unwrap();
        };
        tokio::join!(transaction, pooler.shut_down());
        assert!(!rows.is_empty());
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

/// The pooler runs in the cluster of `s-1`, and polls the other two instances over mutual TLS.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pooler_follows_the_primary_between_clusters() {
    with_timeout(async {
        let (fixtures, mut nodes, primary) = multi_cluster::start_store().await;
        assert_eq!(primary, 0);
        let local = &fixtures[0];
        reset_table(&nodes, 0).await;
        let local_host = local.address(1).to_string();
        let options = [("--connections", "4"), ("--local-hosts", &local_host)];
        let _pooler = Pooler::start_for(local, &[1, 101, 201], POOLER_HOST, &options);

        let clients = PoolerClients::start(local, STATEMENT_INTERVAL);
        clients.wait_for_statements(100).await;
        for (from, name) in ["s-101", "s-201"].into_iter().enumerate() {
            fixtures[from].update_store(|store| {
                store.metadata.annotations = Some([(PROMOTE.to_owned(), name.to_owned())].into());
            });
            wait_until("the old primary follows the new one", async || {
                let status = nodes[from].as_ref().unwrap().status().await;
                status.is_some_and(|s| s.ready && s.primary.as_deref() == Some(name))
            })
            .await;
            fixtures[from].update_store(|store| store.metadata.annotations = None);
            multi_cluster::wait_for_primary(&nodes, 2).await;
            clients.wait_for_statements(100).await;
        }
        let (failed, _) = clients.finish(nodes[2].as_ref().unwrap()).await;
        assert!(failed.is_empty(), "{failed:?}");

        reset_table(&nodes, 2).await;
        let clients = PoolerClients::start(local, STATEMENT_INTERVAL);
        clients.wait_for_statements(100).await;
        nodes[2].take().unwrap().kill().await;
        let next = multi_cluster::wait_for_primary(&nodes, 1).await as usize;
        clients.wait_for_statements(100).await;
        let (failed, _) = clients.finish(nodes[next].as_ref().unwrap()).await;
        assert!(failed.len() <= 4, "at most one per connection: {failed:?}");
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}
