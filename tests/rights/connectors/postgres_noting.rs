//! Tests the erasure journal of a store with backups. Each erasure is recorded so that a restore
//! can re-apply it, and the request stays open until the entry is archived.

use domicile::connectors::Presence;
use domicile::ledger::erased::ErasureJournalEntry;
use domicile::shared::sealing::{KeyPair, Keyring};

use super::postgres::{rule, world};
use super::suite::{erase, erased, identifiers, probe, proven};

/// Creates the journal table as the instance manager does.
const LIST: &str = "CREATE TABLE domicile.erased (id uuid PRIMARY KEY, sealed bytea NOT NULL, \
      erased_at timestamptz NOT NULL DEFAULT now(), object bigint); \
    GRANT SELECT (id, object), INSERT (id, sealed) ON domicile.erased TO \"rights-w-worker\"";
const CUSTOMERS: &str =
    "CREATE TABLE customer (id text); INSERT INTO customer VALUES ('eva'), ('bob')";

fn backups(key: &KeyPair) -> String {
    format!(
        "ALTER DATABASE app SET domicile.sealed_for = '{}'",
        key.public
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_waits_until_the_backups_have_whom_it_erased() {
    let w = world(CUSTOMERS).await;
    w.server.sql(LIST).await;
    let rules = vec![rule("customer", "id", "id", &[])];
    let eva = identifiers(&[("id", "eva"), ("mail", "eva@example.org")]);
    let people = [eva, identifiers(&[("id", "nobody")])];
    let c = w.by(rules.clone());
    let evidence = erased(&*c, &people).await;
    proven(&*c, &people, &evidence).await;
    assert_eq!(
        w.server.value("SELECT count(*) FROM domicile.erased").await,
        "0",
        "no backups"
    );

    let key = KeyPair::new();
    w.server.sql(&backups(&key)).await;
    let c = w.by(rules.clone());
    let evidence = erased(&*c, &people).await;
    let row = w.server.admin().await;
    let row = row
        .query_one("SELECT sealed FROM domicile.erased", &[])
        .await;
    let keys = Keyring::new([key.private()]).unwrap();
    let noted = ErasureJournalEntry::decrypt(&keys, row.unwrap().get(0)).unwrap();
    assert_eq!(noted.rules, rules);
    // The entry has only the identifiers that the rules need, and includes subjects who had no
    // rows.
    assert_eq!(
        noted.subjects,
        ["eva", "nobody"].map(|id| identifiers(&[("id", id)]))
    );
    let seen = probe(&*c, &people, &evidence).await.unwrap();
    let waits = |seen: &Result<Presence, _>| matches!(seen, Ok(Presence::NotDurable { .. }));
    assert!(seen.iter().all(waits), "{seen:?}");
    w.server.sql("UPDATE domicile.erased SET object = 1").await;
    proven(&*c, &people, &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_cant_be_noted_stays_until_they_can() {
    let w = world(CUSTOMERS).await;
    w.server.sql(&backups(&KeyPair::new())).await;
    let c = w.by(vec![rule("customer", "id", "id", &[])]);
    let eva = [identifiers(&[("id", "eva")])];
    let failure = erase(&*c, &eva).await.unwrap_err();
    assert!(failure.detail.contains("domicile.erased"), "{failure}");
    assert_eq!(w.server.value("SELECT count(*) FROM customer").await, "2");
    w.server.sql(LIST).await;
    assert_eq!(erased(&*c, &eva).await[0].found(), Some(true));
    assert_eq!(
        w.server.value("SELECT count(*) FROM domicile.erased").await,
        "1"
    );
}
