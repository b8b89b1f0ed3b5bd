//! Tests that no acknowledged request is lost under overload, during a graceful shutdown, or when
//! PostgreSQL is killed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::bed::Bed;
use super::client::post;
use super::{assert_no_leak, canary, count};
use crate::bounded;
use crate::servers::until;

#[tokio::test(flavor = "multi_thread")]
async fn what_is_too_much_is_refused_before_anything_is_lost_and_a_stop_loses_nothing() {
    bounded(async {
        let bed = Bed::new().await;
        let gateway = bed.gateway(&["--in-flight=8"]).await;
        let https = gateway.addresses.https;
        // The table lock blocks all submissions.
        let superuser = bed.superuser().await;
        superuser
            .batch_execute("BEGIN; LOCK TABLE ledger.request IN ACCESS EXCLUSIVE MODE")
            .await
            .unwrap();
        let mut tasks = tokio::task::JoinSet::new();
        for n in 0..40 {
            let mut client = gateway.client("forms-token");
            tasks.spawn(async move { client.file(Some(&format!("load-{n}")), &canary(n)).await });
        }
        until("all slots are taken and the remaining requests are rejected", async || {
            gateway.metric("rights_requests_in_flight ").await == Some(8.0)
                && gateway
                    .metric(r#"rights_refused_total{reason="overloaded"} "#)
                    .await
                    == Some(32.0)
        })
        .await;
        superuser.batch_execute("COMMIT").await.unwrap();
        let mut accepted = Vec::new();
        while let Some(answer) = tasks.join_next().await {
            let answer = answer.unwrap();
            match answer.status {
                201 => accepted.push(answer.id()),
                429 => {
                    assert_eq!(answer.problem(), "overloaded");
                    let after: u64 = answer.headers["retry-after"]
                        .to_str()
                        .unwrap()
                        .parse()
                        .unwrap();
                    assert!((1..10).contains(&after));
                }
                _ => panic!("{answer:?}"),
            }
        }
        assert_eq!(accepted.len(), 8);
        let mut client = gateway.client("forms-token");
        for id in &accepted {
            assert_eq!(client.get(&format!("/v1/requests/{id}")).await.status, 200);
        }
        assert_eq!(count(&bed).await, 8);

        // On shutdown, the gateway completes the submissions in flight and closes their
        // connections, but accepts no new connection.
        superuser
            .batch_execute("BEGIN; LOCK TABLE ledger.request IN ACCESS EXCLUSIVE MODE")
            .await
            .unwrap();
        let mut tasks = tokio::task::JoinSet::new();
        for n in 100..104 {
            let mut client = gateway.client("forms-token");
            tasks.spawn(async move { client.file(None, &canary(n)).await });
        }
        until("four requests are in flight", async || {
            gateway.metric("rights_requests_in_flight ").await == Some(4.0)
        })
        .await;
        gateway.stop.cancel();
        until("the gateway is no longer ready", async || {
            gateway.probe("/readyz").await.0 != 200
        })
        .await;
        until("the listener is closed", async || {
            tokio::net::TcpStream::connect(https).await.is_err()
        })
        .await;
        assert_eq!(gateway.probe("/readyz").await.0, 503);
        superuser.batch_execute("COMMIT").await.unwrap();
        while let Some(answer) = tasks.join_next().await {
            let answer = answer.unwrap();
            assert_eq!(answer.status, 201, "{answer:?}");
            accepted.push(answer.id());
        }
        let mut gateway = gateway;
        let ended = tokio::time::timeout(Duration::from_secs(20), &mut gateway.task).await;
        ended.expect("the gateway exits").unwrap().unwrap();
        assert_eq!(count(&bed).await, 12);
        assert_no_leak(&bed);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_acknowledged_request_is_found_after_the_ledger_was_killed() {
    bounded(async {
        let bed = Bed::new().await;
        let gateway = Arc::new(bed.gateway(&[]).await);
        let enough = Arc::new(AtomicBool::new(false));
        let mut tasks = tokio::task::JoinSet::new();
        for c in 0..16 {
            let (gateway, enough) = (gateway.clone(), enough.clone());
            tasks.spawn(async move {
                let mut client = gateway.client("forms-token");
                let (mut acknowledged, mut away) = (Vec::new(), 0u32);
                for n in 0.. {
                    if enough.load(Ordering::Relaxed) {
                        break;
                    }
                    let key = format!("kill-{c}-{n}");
                    // Retry with the same idempotency key until the request is acknowledged, as a
                    // real client would.
                    loop {
                        let request = post("/v1/requests", Some(&key), &canary(&key));
                        let answer = client.try_ask(request).await.expect("a response");
                        match answer.status {
                            200 | 201 => break acknowledged.push(answer.id()),
                            503 => {
                                assert_eq!(answer.problem(), "ledger-unavailable");
                                assert!(answer.headers.contains_key("retry-after"));
                                away += 1;
                            }
                            429 => {}
                            _ => panic!("{answer:?}"),
                        }
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                }
                (acknowledged, away)
            });
        }
        for round in 0..3 {
            let before = count(&bed).await;
            until("submissions are stored", async || count(&bed).await > before + 100).await;
            bed.postgres.kill();
            if round == 1 {
                // Keep PostgreSQL down for longer than a request waits. Clients must get a 503
                // instead of hanging.
                until("a request is rejected as ledger-unavailable", async || {
                    gateway
                        .metric(r#"rights_refused_total{reason="ledger-unavailable"} "#)
                        .await
                        .is_some_and(|n| n > 0.0)
                })
                .await;
            }
            bed.postgres.run().await;
        }
        let before = count(&bed).await;
        until("submissions are stored", async || count(&bed).await > before + 100).await;
        enough.store(true, Ordering::Relaxed);
        let (mut ids, mut away) = (Vec::new(), 0);
        while let Some(done) = tasks.join_next().await {
            let (mut acknowledged, told) = done.unwrap();
            ids.append(&mut acknowledged);
            away += told;
        }
        assert!(away > 0, "no client received a 503");
        let distinct: BTreeSet<uuid::Uuid> = ids.iter().map(|id| id.parse().unwrap()).collect();
        assert_eq!(distinct.len(), ids.len(), "two keys gave the same request");
        let superuser = bed.superuser().await;
        let rows = superuser
            .query("SELECT id FROM ledger.request", &[])
            .await
            .unwrap();
        let there: BTreeSet<uuid::Uuid> = rows.iter().map(|r| r.get(0)).collect();
        let lost = distinct.difference(&there).count();
        assert_eq!(lost, 0, "of {} acknowledged", distinct.len());
        // Retries created no duplicates: there is one request per idempotency key.
        assert_eq!(there.len(), distinct.len());
        println!(
            "{} acknowledged, {away} responses with status 503",
            distinct.len()
        );
        assert_no_leak(&bed);
    })
    .await;
}
