//! Tests that no acknowledged request is lost under overload, during a graceful shutdown, or when
//! PostgreSQL is killed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::json;

use super::fixture::GatewayFixture;
use super::{assert_no_leak, canary_request, count_open_requests};
use crate::gateway_client::post_request;
use crate::servers::wait_until;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread")]
async fn sheds_excess_load_and_drains_in_flight_requests_on_shutdown() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&["--in-flight=8"]).await;
        let https = gateway.addresses.https;
        // The table lock blocks all submissions.
        let superuser = fixture.superuser().await;
        superuser
            .batch_execute("BEGIN; LOCK TABLE ledger.request IN ACCESS EXCLUSIVE MODE")
            .await
            .unwrap();
        let mut tasks = tokio::task::JoinSet::new();
        for n in 0..40 {
            let mut client = gateway.client("forms-token");
            tasks.spawn(async move {
                client
                    .submit(Some(&format!("load-{n}")), &canary_request(n))
                    .await
            });
        }
        wait_until(
            "all slots are taken and the remaining requests are rejected",
            async || {
                gateway.metric("rights_requests_in_flight ").await == Some(8.0)
                    && gateway
                        .metric(r#"rights_refused_total{reason="overloaded"} "#)
                        .await
                        == Some(32.0)
            },
        )
        .await;
        superuser.batch_execute("COMMIT").await.unwrap();
        let mut accepted = Vec::new();
        while let Some(response) = tasks.join_next().await {
            let response = response.unwrap();
            match response.status {
                201 => accepted.push(response.id()),
                429 => {
                    assert_eq!(response.problem_type(), "overloaded");
                    let retry_after: u64 = response.headers["retry-after"]
                        .to_str()
                        .unwrap()
                        .parse()
                        .unwrap();
                    assert!((1..10).contains(&retry_after));
                }
                _ => panic!("{response:?}"),
            }
        }
        assert_eq!(accepted.len(), 8);
        let mut client = gateway.client("forms-token");
        for id in &accepted {
            assert_eq!(client.get(&format!("/v1/requests/{id}")).await.status, 200);
        }
        assert_eq!(count_open_requests(&fixture).await, 8);

        // On shutdown, the gateway completes the submissions in flight and closes their
        // connections, but accepts no new connection.
        superuser
            .batch_execute("BEGIN; LOCK TABLE ledger.request IN ACCESS EXCLUSIVE MODE")
            .await
            .unwrap();
        let mut tasks = tokio::task::JoinSet::new();
        for n in 100..104 {
            let mut client = gateway.client("forms-token");
            tasks.spawn(async move { client.submit(None, &canary_request(n)).await });
        }
        wait_until("four requests are in flight", async || {
            gateway.metric("rights_requests_in_flight ").await == Some(4.0)
        })
        .await;
        gateway.stop.cancel();
        wait_until("the gateway is no longer ready", async || {
            gateway.probe("/readyz").await.0 != 200
        })
        .await;
        wait_until("the listener is closed", async || {
            tokio::net::TcpStream::connect(https).await.is_err()
        })
        .await;
        assert_eq!(gateway.probe("/readyz").await.0, 503);
        superuser.batch_execute("COMMIT").await.unwrap();
        while let Some(response) = tasks.join_next().await {
            let response = response.unwrap();
            assert_eq!(response.status, 201, "{response:?}");
            accepted.push(response.id());
        }
        let mut gateway = gateway;
        (&mut gateway.task).await.unwrap().unwrap();
        assert_eq!(count_open_requests(&fixture).await, 12);
        assert_no_leak(&fixture);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_submissions_leave_connections_for_single_submissions() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&[]).await;
        let mut client = gateway.client("forms-token");
        // The first submission creates rows for the targets, on which others would wait.
        assert_eq!(client.submit(None, &canary_request(0)).await.status, 201);
        // The lock blocks only the submissions that have a message.
        let superuser = fixture.superuser().await;
        superuser
            .batch_execute("BEGIN; LOCK TABLE ledger.message IN SHARE MODE")
            .await
            .unwrap();
        let blocked = async || -> i64 {
            let sql = "SELECT count(*) FROM pg_locks WHERE NOT granted";
            superuser.query_one(sql, &[]).await.unwrap().get(0)
        };
        let mut bulks = tokio::task::JoinSet::new();
        for n in 1..=12 {
            let (mut client, mut request) = (gateway.client("forms-token"), canary_request(n));
            request["message"] = "Please delete my data.".into();
            let body = json!({"requests": [{"request": request}]});
            bulks.spawn(async move { client.post("/v1/requests/bulk", &body).await });
        }
        wait_until("all bulk submissions are waiting", async || {
            gateway.metric("rights_requests_in_flight ").await == Some(12.0) && blocked().await >= 3
        })
        .await;
        assert_eq!(client.submit(None, &canary_request(13)).await.status, 201);
        assert!(blocked().await < 8, "bulk submissions took the whole pool");
        superuser.batch_execute("COMMIT").await.unwrap();
        for response in bulks.join_all().await {
            assert_eq!(response.body["accepted"], 1, "{response:?}");
        }
        assert_eq!(count_open_requests(&fixture).await, 14);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn acknowledged_requests_survive_ledger_crash() {
    with_timeout(submit_during_crashes(false)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "make soak: waits for the gateway's ledger timeout"]
async fn clients_get_503_during_long_ledger_outage() {
    with_timeout(submit_during_crashes(true)).await;
}

/// Kills PostgreSQL three times while 16 clients submit requests.
async fn submit_during_crashes(long_outage: bool) {
    let fixture = GatewayFixture::new().await;
    let gateway = Arc::new(fixture.start_gateway(&[]).await);
    let stop = Arc::new(AtomicBool::new(false));
    let mut tasks = tokio::task::JoinSet::new();
    for client_index in 0..16 {
        let (gateway, stop) = (gateway.clone(), stop.clone());
        tasks.spawn(async move {
            let mut client = gateway.client("forms-token");
            let (mut acknowledged, mut unavailable) = (Vec::new(), 0u32);
            for n in 0.. {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                let key = format!("kill-{client_index}-{n}");
                // Retry with the same idempotency key until the request is acknowledged, as a
                // real client would.
                loop {
                    let request = post_request("/v1/requests", Some(&key), &canary_request(&key));
                    let response = client.try_send(request).await.expect("a response");
                    match response.status {
                        200 | 201 => break acknowledged.push(response.id()),
                        503 => {
                            assert_eq!(response.problem_type(), "ledger-unavailable");
                            assert!(response.headers.contains_key("retry-after"));
                            unavailable += 1;
                        }
                        429 => {}
                        _ => panic!("{response:?}"),
                    }
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
            (acknowledged, unavailable)
        });
    }
    for round in 0..3 {
        let before = count_open_requests(&fixture).await;
        wait_until("submissions are stored", async || {
            count_open_requests(&fixture).await > before + 100
        })
        .await;
        fixture.postgres.kill();
        if long_outage && round == 1 {
            // Keep PostgreSQL down for longer than a request waits. Clients must get a 503
            // instead of hanging.
            wait_until("a request is rejected as ledger-unavailable", async || {
                gateway
                    .metric(r#"rights_refused_total{reason="ledger-unavailable"} "#)
                    .await
                    .is_some_and(|n| n > 0.0)
            })
            .await;
        }
        fixture.postgres.start_process().await;
    }
    let before = count_open_requests(&fixture).await;
    wait_until("submissions are stored", async || {
        count_open_requests(&fixture).await > before + 100
    })
    .await;
    stop.store(true, Ordering::Relaxed);
    let (mut ids, mut unavailable) = (Vec::new(), 0);
    while let Some(joined) = tasks.join_next().await {
        let (mut acknowledged, task_unavailable) = joined.unwrap();
        ids.append(&mut acknowledged);
        unavailable += task_unavailable;
    }
    assert!(!long_outage || unavailable > 0, "no client received a 503");
    let distinct: BTreeSet<uuid::Uuid> = ids.iter().map(|id| id.parse().unwrap()).collect();
    assert_eq!(distinct.len(), ids.len(), "two keys gave the same request");
    let superuser = fixture.superuser().await;
    let rows = superuser
        .query("SELECT id FROM ledger.request", &[])
        .await
        .unwrap();
    let stored: BTreeSet<uuid::Uuid> = rows.iter().map(|r| r.get(0)).collect();
    let lost = distinct.difference(&stored).count();
    assert_eq!(lost, 0, "of {} acknowledged", distinct.len());
    // Retries created no duplicates: there is one request per idempotency key.
    assert_eq!(stored.len(), distinct.len());
    println!(
        "{} acknowledged, {unavailable} responses with status 503",
        distinct.len()
    );
    assert_no_leak(&fixture);
}
