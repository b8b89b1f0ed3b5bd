//! Tests the erasure journal of a store with backups. Each erasure is recorded so that a restore
//! can re-apply it, and the request stays open until the entry is archived.

use domicile::connectors::Presence;
use domicile::requests::erasure_journal::ErasureJournalEntry;
use domicile::shared::encryption::{KeyPair, Keyring};

use super::postgres::{postgres_with_schema, rule, target};
use super::suite::{LAGGING_REPLICA_LIMITS, assert_absent, erase, erase_ok, identifiers, probe};
use crate::servers::wait_until;

/// Creates the journal table as the instance manager does.
const CREATE_JOURNAL_SQL: &str = "CREATE TABLE domicile.erased (id uuid PRIMARY KEY, sealed bytea NOT NULL, \
      erased_at timestamptz NOT NULL DEFAULT now(), object bigint); \
    GRANT SELECT (id, object), INSERT (id, sealed) ON domicile.erased TO \"rights-w-worker\"";
const CUSTOMER_SCHEMA: &str =
    "CREATE TABLE customer (id text); INSERT INTO customer VALUES ('eva'), ('bob')";

fn enable_backups_sql(key: &KeyPair) -> String {
    format!(
        "ALTER DATABASE app SET domicile.sealed_for = '{}'",
        key.public
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probe_waits_until_journal_entry_is_archived() {
    let fixture = postgres_with_schema(CUSTOMER_SCHEMA).await;
    fixture.server.execute(CREATE_JOURNAL_SQL).await;
    let rules = vec![rule("customer", "id", "id", &[])];
    let eva = identifiers(&[("id", "eva"), ("mail", "eva@example.org")]);
    let subjects = [eva, identifiers(&[("id", "nobody")])];
    let connector = fixture.connector_for_rules(rules.clone());
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_absent(&*connector, &subjects, &evidence).await;
    assert_eq!(
        fixture
            .server
            .query_value("SELECT count(*) FROM domicile.erased")
            .await,
        "0",
        "no backups"
    );

    let key = KeyPair::new();
    fixture.server.execute(&enable_backups_sql(&key)).await;
    let database = fixture.database(&[&fixture.server.address]);
    let target = target("app", Some(database), rules.clone());
    let connector = fixture.connector_for_target(&target, LAGGING_REPLICA_LIMITS);
    let evidence = erase_ok(&*connector, &subjects).await;
    let admin = fixture.server.connect_as_superuser().await;
    let row = admin
        .query_one("SELECT sealed FROM domicile.erased", &[])
        .await;
    let keys = Keyring::new([key.private()]).unwrap();
    let entry = ErasureJournalEntry::decrypt(&keys, row.unwrap().get(0)).unwrap();
    assert_eq!(entry.rules, rules);
    // The entry has only the identifiers that the rules need, and includes subjects who had no
    // rows.
    assert_eq!(
        entry.subjects,
        ["eva", "nobody"].map(|id| identifiers(&[("id", id)]))
    );
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    let is_pending =
        |presences: &Result<Presence, _>| matches!(presences, Ok(Presence::NotDurable { .. }));
    assert!(presences.iter().all(is_pending), "{presences:?}");
    fixture
        .server
        .execute("UPDATE domicile.erased SET object = 1")
        .await;
    assert_absent(&*connector, &subjects, &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_fails_while_journal_is_unavailable() {
    let fixture = postgres_with_schema(CUSTOMER_SCHEMA).await;
    fixture
        .server
        .execute(&enable_backups_sql(&KeyPair::new()))
        .await;
    let connector = fixture.connector_for_rules(vec![rule("customer", "id", "id", &[])]);
    let eva = [identifiers(&[("id", "eva")])];
    let failure = erase(&*connector, &eva).await.unwrap_err();
    assert!(failure.detail.contains("domicile.erased"), "{failure}");
    assert_eq!(
        fixture
            .server
            .query_value("SELECT count(*) FROM customer")
            .await,
        "2"
    );
    fixture.server.execute(CREATE_JOURNAL_SQL).await;
    assert_eq!(erase_ok(&*connector, &eva).await[0].found(), Some(true));
    assert_eq!(
        fixture
            .server
            .query_value("SELECT count(*) FROM domicile.erased")
            .await,
        "1"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_that_began_before_backups_were_enabled_is_journaled() {
    let fixture = postgres_with_schema(CUSTOMER_SCHEMA).await;
    let server = &fixture.server;
    server.execute(CREATE_JOURNAL_SQL).await;
    let application = server.connect_as_superuser().await;
    application
        .batch_execute("BEGIN; SELECT FROM customer FOR UPDATE")
        .await
        .unwrap();
    let enable_backups = async {
        let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
        wait_until("the erasure waits", async || {
            server.query_value(waiting).await == "1"
        })
        .await;
        let (admin, key) = (server.connect_as_superuser().await, KeyPair::new().public);
        // PostgreSQL 16 accepts only the custom parameters that the session knows.
        for sql in [
            "SET domicile.sealed_for = ''",
            &format!("ALTER SYSTEM SET domicile.sealed_for = '{key}'"),
            "SELECT pg_reload_conf()",
        ] {
            admin.batch_execute(sql).await.unwrap();
        }
        let setting = "SELECT coalesce(current_setting('domicile.sealed_for', true), '')";
        wait_until("backups are enabled", async || {
            server.query_value(setting).await == key
        })
        .await;
        application.batch_execute("COMMIT").await.unwrap();
    };
    let connector = fixture.connector_for_rules(vec![rule("customer", "id", "id", &[])]);
    let eva = [identifiers(&[("id", "eva")])];
    tokio::join!(erase_ok(&*connector, &eva), enable_backups);
    assert_eq!(
        server
            .query_value("SELECT count(*) FROM domicile.erased")
            .await,
        "1"
    );
}
