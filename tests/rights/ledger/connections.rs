//! Tests that the ledger client finds the primary on any host, reconnects after a restart, and uses
//! the current certificate.

use std::time::{Duration, Instant};

use domicile::api::names::rights::{Role, role};
use domicile::ledger::{Ledger, LedgerError};
use uuid::Uuid;

use super::fixture::*;
use crate::postgres_server::PORT;
use crate::servers::TestCa;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_hosts_do_not_delay_connecting() {
    with_timeout(async {
        let fixture = PostgresFixture::start(&[]).await;
        fixture.create_ledger("w").await;
        let mut database = fixture.database("w");
        // These hosts accept TCP connections but never respond, like frozen servers. The last host
        // before the primary refuses connections.
        let frozen: Vec<_> = (101..104)
            .map(|host| {
                let address = format!("{}{host}", fixture.address.strip_suffix('1').unwrap());
                let listener = std::net::TcpListener::bind((address.as_str(), PORT)).unwrap();
                database.hosts.insert(0, address);
                listener
            })
            .collect();
        database.hosts.insert(
            3,
            format!("{}99", fixture.address.strip_suffix('1').unwrap()),
        );
        let name = role("w", Role::Gateway);
        let ledger = Ledger::new(&database, &name, &fixture.path(&name), 4, "test").unwrap();
        let started_at = Instant::now();
        assert_eq!(ledger.get_request(Uuid::nil()).await, Ok(None));
        assert!(
            started_at.elapsed() < Duration::from_millis(1_500),
            "{:?}",
            started_at.elapsed()
        );
        drop(frozen);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_standby_with_timeout_and_recovers_after_promotion() {
    with_timeout(async {
        let fixture = PostgresFixture::start(&[]).await;
        fixture.create_ledger("w").await;
        let superuser = fixture.superuser("postgres").await;
        superuser
            .batch_execute("ALTER SYSTEM SET default_transaction_read_only = on")
            .await
            .unwrap();
        superuser
            .batch_execute("SELECT pg_reload_conf()")
            .await
            .unwrap();
        // The client's startup options override the server's read-only default, so the test has to
        // restart the server as a standby.
        let ledger = fixture.ledger("w", Role::Gateway);
        assert!(ledger.get_request(Uuid::nil()).await.is_ok());
        drop(superuser);
        fixture.kill();
        std::fs::write(fixture.path("data").join("standby.signal"), "").unwrap();
        fixture.start_process().await;
        let started_at = Instant::now();
        let failure = ledger.get_request(Uuid::nil()).await;
        assert!(
            matches!(failure, Err(LedgerError::Unavailable(_))),
            "{failure:?}"
        );
        let failure = ledger.get_request(Uuid::nil()).await;
        assert_eq!(
            failure,
            Err(LedgerError::Unavailable("no primary was found"))
        );
        assert!(started_at.elapsed() < Duration::from_secs(30));
        // A call made during a failover completes after the promotion.
        let pending_call = {
            let ledger = ledger.clone();
            tokio::spawn(async move { ledger.get_request(Uuid::nil()).await })
        };
        let superuser = fixture.superuser("postgres").await;
        superuser
            .batch_execute("SELECT pg_promote()")
            .await
            .unwrap();
        assert_eq!(pending_call.await.unwrap(), Ok(None));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaces_idle_connections_after_server_restart() {
    with_timeout(async {
        let fixture = PostgresFixture::start(&[]).await;
        fixture.create_ledger("w").await;
        let ledger = fixture.ledger("w", Role::Gateway);
        let read_concurrently = async || {
            let reads = (0..8).map(|_| ledger.get_request(Uuid::nil()));
            futures::future::join_all(reads).await
        };
        assert!(read_concurrently().await.iter().all(Result::is_ok));
        fixture.kill();
        fixture.start_process().await;
        // The pooled connections were closed while idle.
        assert!(read_concurrently().await.iter().all(Result::is_ok));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uses_renewed_certificate_without_restart() {
    with_timeout(async {
        let fixture = PostgresFixture::start(&[]).await;
        fixture.create_ledger("w").await;
        let name = role("w", Role::Gateway);
        let other_ca = TestCa::new();
        other_ca.write_tls_secret(&fixture.path(&name), &name);
        let ledger = fixture.ledger("w", Role::Gateway);
        let failure = ledger.get_request(Uuid::nil()).await.unwrap_err();
        assert!(matches!(failure, LedgerError::Unavailable(_)), "{failure}");
        std::fs::remove_file(fixture.path(&name).join("tls.key")).unwrap();
        let failure = ledger.get_request(Uuid::nil()).await.unwrap_err();
        assert!(failure.to_string().contains("certificate"), "{failure}");
        fixture.ca.write_tls_secret(&fixture.path(&name), &name);
        assert_eq!(ledger.get_request(Uuid::nil()).await, Ok(None));
        // Connecting through a host name other than the server's fails, and so does an empty host
        // list.
        let mut database = fixture.database("w");
        database.hosts = vec!["localhost".to_owned()];
        assert!(
            Ledger::new(&database, &name, &fixture.path(&name), 1, "test")
                .unwrap()
                .get_request(Uuid::nil())
                .await
                .is_err()
        );
        database.hosts.clear();
        assert!(Ledger::new(&database, &name, &fixture.path(&name), 1, "test").is_err());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listener_receives_notifications_after_server_restart() {
    with_timeout(async {
        let fixture = PostgresFixture::start(&[]).await;
        fixture.create_ledger("w").await;
        let listener = fixture.ledger("w", Role::Worker).work_listener();
        let notifier = fixture.ledger("w", Role::Gateway).work_notifier();
        let is_notified = async || {
            tokio::time::timeout(Duration::from_secs(20), listener.notified())
                .await
                .is_ok()
        };
        assert!(is_notified().await, "the listener signals when it connects");
        for _ in 0..100 {
            notifier.notify();
        }
        assert!(is_notified().await);
        let listening_sessions = async || -> i64 {
            let superuser = fixture.superuser("postgres").await;
            superuser
                .query_one(
                    "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'LISTEN%'",
                    &[],
                )
                .await
                .unwrap()
                .get(0)
        };
        assert_eq!(listening_sessions().await, 1);
        fixture.kill();
        assert!(
            is_notified().await,
            "the listener signals when the connection is lost"
        );
        fixture.start_process().await;
        assert!(
            is_notified().await,
            "the listener signals when it reconnects"
        );
        notifier.notify();
        assert!(is_notified().await);
    })
    .await;
}
