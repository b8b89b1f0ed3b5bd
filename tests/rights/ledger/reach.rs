//! Tests that the ledger client finds the primary on any host, reconnects after a restart, and uses
//! the current certificate.

use std::time::{Duration, Instant};

use domicile::api::names::rights::{Role, role};
use domicile::ledger::{Ledger, LedgerError};
use uuid::Uuid;

use super::bed::*;
use crate::bounded;
use crate::postgres_server::PORT;
use crate::servers::Authority;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hosts_that_say_nothing_cost_nothing() {
    bounded(async {
        let bed = Bed::start(&[]).await;
        bed.workflow("w").await;
        let mut database = bed.database("w");
        // These hosts accept TCP connections but never respond, like frozen servers. The last host
        // before the primary refuses connections.
        let frozen: Vec<_> = (101..104)
            .map(|host| {
                let address = format!("{}{host}", bed.address.strip_suffix('1').unwrap());
                let listener = std::net::TcpListener::bind((address.as_str(), PORT)).unwrap();
                database.hosts.insert(0, address);
                listener
            })
            .collect();
        database
            .hosts
            .insert(3, format!("{}99", bed.address.strip_suffix('1').unwrap()));
        let name = role("w", Role::Gateway);
        let ledger = Ledger::new(&database, &name, &bed.path(&name), 4, "test").unwrap();
        let began = Instant::now();
        assert_eq!(ledger.get_request(Uuid::nil()).await, Ok(None));
        assert!(
            began.elapsed() < Duration::from_millis(1_500),
            "{:?}",
            began.elapsed()
        );
        drop(frozen);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_is_no_primary_and_nobody_is_waited_for_without_a_limit() {
    bounded(async {
        let bed = Bed::start(&[]).await;
        bed.workflow("w").await;
        let root = bed.superuser("postgres").await;
        root.batch_execute("ALTER SYSTEM SET default_transaction_read_only = on")
            .await
            .unwrap();
        root.batch_execute("SELECT pg_reload_conf()").await.unwrap();
        // The client's startup options override the server's read-only default, so the test has to
        // restart the server as a standby.
        let ledger = bed.ledger("w", Role::Gateway);
        assert!(ledger.get_request(Uuid::nil()).await.is_ok());
        drop(root);
        bed.kill();
        std::fs::write(bed.path("data").join("standby.signal"), "").unwrap();
        bed.run().await;
        let began = Instant::now();
        let refused = ledger.get_request(Uuid::nil()).await;
        assert!(
            matches!(refused, Err(LedgerError::Unavailable(_))),
            "{refused:?}"
        );
        let refused = ledger.get_request(Uuid::nil()).await;
        assert_eq!(
            refused,
            Err(LedgerError::Unavailable("no primary was found"))
        );
        assert!(began.elapsed() < Duration::from_secs(30));
        // A call made during a failover completes after the promotion.
        let waiting = {
            let ledger = ledger.clone();
            tokio::spawn(async move { ledger.get_request(Uuid::nil()).await })
        };
        let root = bed.superuser("postgres").await;
        root.batch_execute("SELECT pg_promote()").await.unwrap();
        assert_eq!(waiting.await.unwrap(), Ok(None));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_restart_at_most_the_calls_under_way_notice() {
    bounded(async {
        let bed = Bed::start(&[]).await;
        bed.workflow("w").await;
        let ledger = bed.ledger("w", Role::Gateway);
        let all = async || {
            let reads = (0..8).map(|_| ledger.get_request(Uuid::nil()));
            futures::future::join_all(reads).await
        };
        assert!(all().await.iter().all(Result::is_ok));
        bed.kill();
        bed.run().await;
        // The pooled connections were closed while idle.
        assert!(all().await.iter().all(Result::is_ok));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewed_certificate_is_used_without_a_restart() {
    bounded(async {
        let bed = Bed::start(&[]).await;
        bed.workflow("w").await;
        let name = role("w", Role::Gateway);
        let foreign = Authority::new();
        foreign.issue(&bed.path(&name), &name);
        let ledger = bed.ledger("w", Role::Gateway);
        let refused = ledger.get_request(Uuid::nil()).await.unwrap_err();
        assert!(matches!(refused, LedgerError::Unavailable(_)), "{refused}");
        std::fs::remove_file(bed.path(&name).join("tls.key")).unwrap();
        let refused = ledger.get_request(Uuid::nil()).await.unwrap_err();
        assert!(refused.to_string().contains("certificate"), "{refused}");
        bed.authority.issue(&bed.path(&name), &name);
        assert_eq!(ledger.get_request(Uuid::nil()).await, Ok(None));
        // Connecting through a host name other than the server's fails, and so does an empty host
        // list.
        let mut database = bed.database("w");
        database.hosts = vec!["localhost".to_owned()];
        assert!(
            Ledger::new(&database, &name, &bed.path(&name), 1, "test")
                .unwrap()
                .get_request(Uuid::nil())
                .await
                .is_err()
        );
        database.hosts.clear();
        assert!(Ledger::new(&database, &name, &bed.path(&name), 1, "test").is_err());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_listens_hears_also_after_the_server_was_away() {
    bounded(async {
        let bed = Bed::start(&[]).await;
        bed.workflow("w").await;
        let listener = bed.ledger("w", Role::Worker).work_listener();
        let waker = bed.ledger("w", Role::Gateway).work_notifier();
        let heard = async || {
            tokio::time::timeout(Duration::from_secs(20), listener.notified())
                .await
                .is_ok()
        };
        assert!(heard().await, "the listener signals when it connects");
        for _ in 0..100 {
            waker.notify();
        }
        assert!(heard().await);
        let notifications = async || -> i64 {
            let root = bed.superuser("postgres").await;
            root.query_one(
                "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'LISTEN%'",
                &[],
            )
            .await
            .unwrap()
            .get(0)
        };
        assert_eq!(notifications().await, 1);
        bed.kill();
        assert!(heard().await, "the listener signals when the connection is lost");
        bed.run().await;
        assert!(heard().await, "the listener signals when it reconnects");
        waker.notify();
        assert!(heard().await);
    })
    .await;
}
