//! Tests that submissions wait out a failover in which the old primary never responds again.

use std::collections::BTreeSet;

use domicile::api::names::rights::database;
use nix::sys::signal::Signal;
use serde_json::json;

use super::canary_request;
use super::fixture::{GatewayFixture, WORKFLOW};
use crate::ledger::fixture::PostgresFixture;
use crate::postgres_server::{PostgresServer, connect};
use crate::servers::wait_until;
use crate::{TEST_PROCESS, with_timeout};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: clones and promotes a standby"]
async fn single_and_bulk_submissions_wait_for_successor_of_frozen_primary() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let standby = PostgresServer::new(&TEST_PROCESS, &fixture.ca);
        PostgresFixture::clone_standby(&fixture.postgres, &standby).await;
        let mut workflow = fixture.workflow();
        workflow.ledger.hosts.push(standby.address.clone());
        let path = fixture.dir.path().join("workflow.json");
        std::fs::write(path, serde_json::to_vec(&workflow).unwrap()).unwrap();
        let gateway = fixture.start_gateway(&[]).await;
        let successor = connect(&standby.superuser_config(&database(WORKFLOW)))
            .await
            .unwrap();
        let stored_ids = async || -> BTreeSet<String> {
            let rows = successor
                .query("SELECT id::text FROM ledger.request", &[])
                .await;
            rows.unwrap().iter().map(|row| row.get(0)).collect()
        };
        // The first request reaches the standby, but the old primary never acknowledges it. No
        // request has an idempotency key that could hide a duplicate.
        PostgresFixture::require_missing_standby_on(&fixture.postgres).await;
        let mut client = gateway.client("forms-token");
        let single = tokio::spawn(async move { client.submit(None, &canary_request(0)).await });
        wait_until("the request is replicated", async || {
            stored_ids().await.len() == 1
        })
        .await;
        fixture.postgres.signal(Signal::SIGSTOP);

        let mut client = gateway.client("forms-token");
        let items = [1, 2].map(|n| json!({"request": canary_request(n)}));
        let body = json!({"requests": items});
        let bulk = tokio::spawn(async move { client.post("/v1/requests/bulk", &body).await });
        wait_until("both submissions are waiting", async || {
            gateway.metric("rights_requests_in_flight ").await == Some(2.0)
        })
        .await;
        successor
            .batch_execute("SELECT pg_promote()")
            .await
            .unwrap();

        let (single, bulk) = (single.await.unwrap(), bulk.await.unwrap());
        assert_eq!(single.status, 201, "{single:?}");
        assert_eq!(bulk.body["accepted"], 2, "{bulk:?}");
        let bulk_id = |n: usize| bulk.body["results"][n]["id"].as_str().unwrap().to_owned();
        assert_eq!(
            stored_ids().await,
            BTreeSet::from([single.id(), bulk_id(0), bulk_id(1)])
        );
        fixture.postgres.kill();
    })
    .await;
}
