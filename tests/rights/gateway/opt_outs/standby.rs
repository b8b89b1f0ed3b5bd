//! Tests the age that a lookup reports when only a lagging standby is left.

use jiff::{SignedDuration, Timestamp};
use serde_json::json;

use super::{Website, start_fixture};
use crate::gateway_client::GatewayResponse;
use crate::ledger::failover_pair::FailoverPair;
use crate::postgres_server::connect;
use crate::servers::wait_until;
use crate::with_timeout;

fn as_of(response: &GatewayResponse) -> Timestamp {
    assert_eq!(response.status, 200, "{response:?}");
    response.body["asOf"].as_str().unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits until a standby is stale"]
async fn standby_reports_its_true_age_and_is_refused_once_stale() {
    with_timeout(async {
        let fixture = start_fixture().await;
        let mut pair = FailoverPair::start_synchronous(&fixture.postgres, &fixture.ca).await;
        let mut workflow = fixture.workflow();
        workflow.ledger.hosts = pair.hosts();
        std::fs::write(
            fixture.dir.path().join("workflow.json"),
            serde_json::to_vec(&workflow).unwrap(),
        )
        .unwrap();
        let gateway = fixture.start_gateway(&[]).await;
        let site = || Website(gateway.client("website-token"));
        let standby = connect(&pair.standby().superuser_config("postgres"))
            .await
            .unwrap();

        // The last commit becomes older than the maximum age, without any lookup in the meantime.
        site().opt_out("ada", &["sale"]).await;
        let idle_since = as_of(&site().look_up("ada").await);
        tokio::time::sleep(std::time::Duration::from_secs(6)).await;
        standby
            .batch_execute("SELECT pg_wal_replay_pause()")
            .await
            .unwrap();
        let is_paused = "SELECT WHERE pg_get_wal_replay_pause_state() = 'paused'";
        wait_until("replay is paused", async || {
            standby.execute(is_paused, &[]).await.unwrap() == 1
        })
        .await;
        site().opt_out("ada", &["marketing"]).await;
        let acknowledged_at = Timestamp::now();
        pair.primary().kill();

        let response = site().look_up("ada").await;
        assert!(
            (idle_since + SignedDuration::from_secs(1)..acknowledged_at)
                .contains(&as_of(&response))
        );
        assert_eq!(response.body["results"][1]["optedOut"], json!(["sale"]));
        wait_until("the standby is stale", async || {
            site().look_up("ada").await.status == 503
        })
        .await;
        pair.fail_over().await;
        site().assert_listed("ada", &["sale", "marketing"]).await;
    })
    .await;
}
