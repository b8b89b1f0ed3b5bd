//! Erasures that need more than the usual timeout.

use std::collections::BTreeMap;

use domicile::ledger::casework::Casework;
use domicile::ledger::legal_holds::HoldPlacement;
use domicile::requests::workflow_file::Workflow;
use serde_json::json;
use tokio_postgres::Client;
use uuid::Uuid;

use crate::fixture::{WorkerFixture, shop_target};
use crate::servers::wait_until;
use crate::subjects::{TestSubject, parse_targets, submit_to_ledger};
use crate::wait_for_requests_to_end;

const IS_EXTENDED_SQL: &str =
    "FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query_start < now() - interval '26 s'";
const IMMEDIATE_TRIGGER: &str = "TRIGGER slow BEFORE DELETE ON customers";
const DEFERRED_TRIGGER: &str =
    "CONSTRAINT TRIGGER slow AFTER DELETE ON customers INITIALLY DEFERRED";
const SLOW_CUSTOMER_SQL: &str = "FROM customers WHERE id = 'canary-0'";

/// Requests the erasure of the customers with these numbers.
pub async fn submit(
    fixture: &WorkerFixture,
    numbers: impl IntoIterator<Item = u32>,
) -> BTreeMap<Uuid, TestSubject> {
    let subjects = Vec::from_iter(
        numbers
            .into_iter()
            .map(|number| TestSubject::new(format!("canary-{number}"))),
    );
    submit_to_ledger(fixture, &parse_targets(&json!([shop_target()])), &subjects).await
}

pub async fn exists(client: &Client, from: &str) -> bool {
    client
        .query_one(&format!("SELECT EXISTS (SELECT {from})"), &[])
        .await
        .unwrap()
        .get(0)
}

/// Returns once the erasure of customer 0, which takes 45 seconds, has outlasted the usual timeout.
async fn start_slow_erasure(trigger: &str) -> (WorkerFixture, Client, BTreeMap<Uuid, TestSubject>) {
    // Each rule adds 24 seconds to the timeout.
    let mut target = shop_target();
    target["system"]["erase"]
        .as_array_mut()
        .unwrap()
        .truncate(1);
    let fixture = WorkerFixture::new(1, &json!([target])).await;
    let shop = fixture.shop_admin().await;
    // As in a store, PostgreSQL ends a statement that the worker has abandoned.
    let sql = format!(
        "DROP TABLE orders, mails; INSERT INTO customers SELECT 'canary-' || g FROM generate_series(0, 20) g; \
         ALTER DATABASE shop SET client_connection_check_interval = '1s'; \
         CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(45); RETURN OLD; END'; \
         CREATE {trigger} FOR EACH ROW WHEN (OLD.id = 'canary-0') EXECUTE FUNCTION slow()"
    );
    shop.batch_execute(&sql).await.unwrap();
    let (slow, same_batch) = (submit(&fixture, [0]).await, submit(&fixture, 1..=10).await);
    fixture.start_workers();
    wait_for_requests_to_end(&fixture, &same_batch).await;
    wait_until("the timeout is extended", async || {
        exists(&shop, IS_EXTENDED_SQL).await
    })
    .await;
    (fixture, shop, slow)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for two timeouts"]
async fn slow_erasure_completes_after_the_other_requests() {
    let (fixture, shop, slow) = start_slow_erasure(IMMEDIATE_TRIGGER).await;
    wait_for_requests_to_end(&fixture, &submit(&fixture, 11..=20).await).await;
    assert!(exists(&shop, SLOW_CUSTOMER_SQL).await);
    wait_for_requests_to_end(&fixture, &slow).await;
    assert!(!exists(&shop, "FROM customers").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for two timeouts"]
async fn slow_deferred_constraints_get_longer_timeouts() {
    let (fixture, shop, slow) = start_slow_erasure(DEFERRED_TRIGGER).await;
    wait_for_requests_to_end(&fixture, &slow).await;
    assert!(!exists(&shop, SLOW_CUSTOMER_SQL).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for two timeouts"]
async fn new_hold_interrupts_a_slow_erasure() {
    let (fixture, shop, _) = start_slow_erasure(IMMEDIATE_TRIGGER).await;
    let pid: i32 = shop
        .query_one(&format!("SELECT pid {IS_EXTENDED_SQL}"), &[])
        .await
        .unwrap()
        .get(0);
    let staff = Casework {
        ledger: fixture.ledger_client.clone(),
        keyring: fixture.keyring.clone(),
        actor: "legal".to_owned(),
    };
    let hold = HoldPlacement {
        identifiers: [("customerId", "canary-0")].into_iter().collect(),
        basis: "litigation",
        reference: "Case 1".to_owned(),
        incomplete: true,
        ..HoldPlacement::default()
    };
    staff
        .place_hold(
            &hold,
            &Workflow::from_json(&std::fs::read_to_string(&fixture.config_path).unwrap()).unwrap(),
        )
        .await
        .unwrap();
    wait_until("the erasure has ended", async || {
        !exists(&shop, &format!("FROM pg_stat_activity WHERE pid = {pid}")).await
    })
    .await;
    assert!(exists(&shop, SLOW_CUSTOMER_SQL).await);
}
