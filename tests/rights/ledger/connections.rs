//! Tests that the ledger client finds the primary on any host, reconnects after a restart, and uses
//! the current certificate.

use std::time::Duration;

use domicile::api::names::rights::{Role, role};
use domicile::ledger::{Ledger, LedgerError};
use domicile::shared::postgres::addresses::connect_to_any;
use domicile::shared::postgres::tls_client_config;
use nix::sys::signal::Signal;
use tokio_postgres_rustls::MakeRustlsConnect;
use uuid::Uuid;

use super::fixture::*;
use crate::postgres_server::{PORT, connect};
use crate::servers::{TestCa, wait_until};
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_hosts_do_not_delay_connecting() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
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
        // Trying the hosts in sequence would take longer than the call's timeout.
        assert_eq!(ledger.get_request(Uuid::nil()).await, Ok(None));
        drop(frozen);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for the connection timeout twice"]
async fn rejects_standby_with_timeout_and_recovers_after_promotion() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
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
        // A call made during a failover completes after the promotion.
        let superuser = fixture.superuser("postgres").await;
        let pending_call = {
            let ledger = ledger.clone();
            tokio::spawn(async move { ledger.get_request(Uuid::nil()).await })
        };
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
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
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
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let name = role("w", Role::Gateway);
        let database = fixture.database("w");
        let dirs = ["other-ca", "no-key"].map(|dir| fixture.path(dir));
        TestCa::new().write_tls_secret(&dirs[0], &name);
        fixture.ca.write_tls_secret(&dirs[1], &name);
        let ledgers = dirs
            .each_ref()
            .map(|dir| Ledger::new(&database, &name, dir, 1, "test").unwrap());
        std::fs::remove_file(dirs[1].join("tls.key")).unwrap();
        // Each call fails only after the connection timeout, so they run concurrently.
        let (untrusted, keyless) = tokio::join!(
            ledgers[0].get_request(Uuid::nil()),
            ledgers[1].get_request(Uuid::nil())
        );
        assert!(
            matches!(untrusted, Err(LedgerError::Unavailable(_))),
            "{untrusted:?}"
        );
        let keyless = keyless.unwrap_err();
        assert!(keyless.to_string().contains("certificate"), "{keyless}");
        for (ledger, dir) in ledgers.iter().zip(&dirs) {
            fixture.ca.write_tls_secret(dir, &name);
            assert_eq!(ledger.get_request(Uuid::nil()).await, Ok(None));
        }
        let mut without_hosts = fixture.database("w");
        without_hosts.hosts.clear();
        assert!(Ledger::new(&without_hosts, &name, &dirs[0], 1, "test").is_err());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for the connection timeout"]
async fn rejects_server_certificate_for_another_host() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let read = async || {
            fixture
                .ledger("w", Role::Gateway)
                .get_request(Uuid::nil())
                .await
        };
        assert_eq!(read().await, Ok(None));
        fixture.stop();
        fixture
            .ca
            .write_tls_secret_for(&fixture.path("tls"), &["other.example"]);
        fixture.start_process().await;
        let failure = read().await;
        assert!(
            matches!(failure, Err(LedgerError::Unavailable(_))),
            "{failure:?}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listener_receives_notifications_after_server_restart() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let listener = fixture.ledger("w", Role::Worker).work_listener();
        let notifier = fixture.ledger("w", Role::Gateway).work_notifier();
        let is_notified = async || {
            tokio::time::timeout(Duration::from_secs(60), listener.notified())
                .await
                .is_ok()
        };
        assert!(is_notified().await, "the listener signals when it connects");
        // Notify only once, because a leftover signal would satisfy one of the later waits.
        notifier.notify();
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
        wait_until("the listener has a new session", async || {
            listening_sessions().await == 1
        })
        .await;
        for _ in 0..100 {
            notifier.notify();
        }
        assert!(is_notified().await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandons_silent_primary_only_once_it_has_a_successor() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let standby = fixture.start_standby().await;
        let successor = connect(&standby.superuser_config("postgres"))
            .await
            .unwrap();
        let standby_has_session = async |query: &str| {
            let sql =
                "SELECT FROM pg_stat_activity WHERE application_name = 'test' AND query LIKE $1";
            !successor.query(sql, &[&query]).await.unwrap().is_empty()
        };
        let mut database = fixture.database("w");
        database.hosts.push(standby.address.clone());
        let name = role("w", Role::Gateway);
        let ledger = Ledger::new(&database, &name, &fixture.path(&name), 4, "test").unwrap();
        let listener = ledger.work_listener();
        listener.notified().await;
        assert_eq!(ledger.get_request(Uuid::nil()).await, Ok(None));
        wait_until("the first search has ended", async || {
            !standby_has_session("%").await
        })
        .await;

        fixture.signal(Signal::SIGSTOP);
        let resume = async {
            wait_until("the client polls the standby", async || {
                standby_has_session("%").await
            })
            .await;
            fixture.signal(Signal::SIGCONT);
        };
        let (slow_call, ()) = tokio::join!(ledger.get_request(Uuid::nil()), resume);
        assert_eq!(slow_call, Ok(None));

        fixture.signal(Signal::SIGSTOP);
        successor
            .batch_execute("SELECT pg_promote()")
            .await
            .unwrap();
        let error = ledger.get_request(Uuid::nil()).await.unwrap_err();
        assert!(!error.to_string().contains("timed out"), "{error}");
        assert_eq!(ledger.get_request(Uuid::nil()).await, Ok(None));
        // An idle connection to a frozen server has no timeout.
        wait_until("the listener has moved", async || {
            standby_has_session("LISTEN%").await
        })
        .await;
        fixture.kill();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_addresses_of_a_host_hide_neither_the_server_nor_its_error() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let subnet = fixture.address.strip_suffix('1').unwrap();
        let [silent, refusing, server]: [std::net::IpAddr; 3] =
            [101, 99, 1].map(|host| format!("{subnet}{host}").parse().unwrap());
        let _listener = std::net::TcpListener::bind((silent, PORT)).unwrap();
        let name = role("w", Role::Gateway);
        let [ca, certificate, key] = ["ca.crt", "tls.crt", "tls.key"]
            .map(|file| std::fs::read(fixture.path(&name).join(file)).unwrap());
        let tls = tls_client_config(Some(&ca), Some((&certificate, &key)));
        let tls = MakeRustlsConnect::new(tls.unwrap());
        let mut config = tokio_postgres::Config::new();
        config.host(&fixture.address).port(PORT).user(&name);
        for (database, addresses, expected) in [
            ("rights-w", &[silent, refusing, server][..], Ok(())),
            ("missing", &[silent, server], Err(Some("3D000"))),
            ("rights-w", &[refusing, refusing], Err(None)),
        ] {
            let result = connect_to_any(config.dbname(database), addresses, &tls).await;
            let result = result.as_ref().map_err(|e| e.code().map(|c| c.code()));
            assert_eq!(result.map(|_| ()), expected, "{addresses:?}");
        }
    })
    .await;
}
