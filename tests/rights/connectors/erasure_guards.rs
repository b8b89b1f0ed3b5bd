//! Tests what a SQL erasure checks before it commits, and the keys that it records, on PostgreSQL and
//! MariaDB.

use domicile::connectors::{Connector, FailureReason, TargetError};
use domicile::erasure::guards::{ErasureGuards, TargetVersion, is_target_change};
use domicile::erasure::row_keys::take_keys;
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;
use serde_json::{Value, json};

use super::mysql::{self, MariaDbFixture};
use super::postgres::{self, AppServer, WORKER_ROLE, postgres_with_schema};
use super::retention::with_rules;
use super::suite::{TEST_LIMITS, as_subjects, identifiers};
use crate::postgres_server::connect;
use crate::servers::wait_until;

const SCHEMA: &str = "CREATE TABLE message (id int PRIMARY KEY, sender int, recipient int); \
    CREATE TABLE note (id int PRIMARY KEY, author int, reader int, body varchar(9)); \
    CREATE TABLE member (id int PRIMARY KEY, email varchar(40)); CREATE TABLE visit (id int PRIMARY KEY, member_id int); \
    CREATE TABLE buyer (id int PRIMARY KEY); CREATE TABLE invoice (id int PRIMARY KEY, buyer_id int); \
    INSERT INTO message VALUES (1, 1, 2), (2, 3, 4); INSERT INTO note VALUES (1, 5, 2, 'text'); \
    INSERT INTO member VALUES (1, 'one'), (2, 'two'), (3, 'three'); INSERT INTO visit VALUES (1, 1), (2, 2), (3, 3); \
    INSERT INTO buyer VALUES (1), (2); INSERT INTO invoice VALUES (1, 1)";
const REMAINING_SQL: &str = "SELECT CONCAT((SELECT count(*) FROM message), (SELECT body FROM note), (SELECT sum(id) FROM visit), \
    (SELECT sum(id) FROM buyer), (SELECT count(*) FROM invoice))";
const ADD_ADDRESSES_SQL: &str = "CREATE TABLE customer (id serial PRIMARY KEY, name text, email text); \
    CREATE TABLE customer_address (id serial PRIMARY KEY, customer_id int, street text)";
const MIGRATIONS: [&str; 3] = [
    "ALTER TABLE note ADD message_id int",
    "ALTER TABLE note ADD CONSTRAINT reply FOREIGN KEY (message_id) REFERENCES message (id)",
    "ALTER TABLE note DROP CONSTRAINT reply; \
     ALTER TABLE note ADD CONSTRAINT reply FOREIGN KEY (message_id) REFERENCES message (id) ON DELETE SET NULL",
];

type Build<'a> = &'a dyn Fn(Value, Value) -> Box<dyn Connector>;

fn customers<const N: usize>(ids: [&str; N]) -> [Identifiers; N] {
    ids.map(|id| identifiers(&[("customerId", id)]))
}

fn by_id(table: &str, column: &str) -> Value {
    json!({"table": table, "where": {column: "customerId"}})
}

async fn erase(
    connector: &dyn Connector,
    subjects: &[Identifiers],
    guards: ErasureGuards<'_>,
) -> Vec<Result<Evidence, TargetError>> {
    let subjects = as_subjects(subjects);
    let results = connector.erase_guarded(&subjects, guards).await;
    results.unwrap_or_else(|error| vec![Err(error)])
}

async fn assert_held_rows_remain(build: Build<'_>) {
    let clear = |column: &str| json!({"table": "note", "where": {column: "customerId"}, "clearColumns": ["body"]});
    let rules = json!([
        by_id("message", "sender"),
        by_id("message", "recipient"),
        clear("author"),
        clear("reader")
    ]);
    let guards = ErasureGuards {
        held: &customers(["2"]),
        ..ErasureGuards::default()
    };
    let results = erase(
        &*build(rules, json!([])),
        &customers(["1", "3", "5"]),
        guards,
    )
    .await;
    let reasons = Vec::from_iter(
        results
            .iter()
            .map(|result| result.as_ref().err().map(|error| error.reason)),
    );
    assert_eq!(
        reasons,
        [
            Some(FailureReason::LegalHold),
            None,
            Some(FailureReason::LegalHold)
        ],
        "{results:?}"
    );

    let follow = |column: &str| json!({"table": "message", "follow": {column: "buyer"}});
    let rules = json!([by_id("buyer", "id"), follow("sender"), follow("recipient")]);
    let mut results = erase(&*build(rules, json!([])), &customers(["1"]), guards).await;
    let error = results.remove(0).unwrap_err();
    assert!(
        error.reason == FailureReason::LegalHold && error.detail.contains("rows of message"),
        "{error}"
    );
}

async fn assert_later_rule_follows_recorded_key(build: Build<'_>) {
    let member = json!({"table": "member", "where": {"email": "email"}});
    let mut subject = [identifiers(&[("email", "one")])];
    let guards = ErasureGuards {
        returns_keys: true,
        ..ErasureGuards::default()
    };
    let mut evidence = erase(&*build(json!([member]), json!([])), &subject, guards)
        .await
        .remove(0)
        .unwrap();
    subject[0].merge(&take_keys(&mut evidence));
    let rules = json!([member, {"table": "visit", "follow": {"member_id": "member"}}]);
    let evidence = erase(&*build(rules, json!([])), &subject, guards)
        .await
        .remove(0)
        .unwrap();
    assert_eq!(evidence["rows"], json!({"member": 0, "visit": 1}));
}

async fn assert_trigger_deletes_no_retained_rows(build: Build<'_>, cause: &str) {
    let retain = json!([{"table": "invoice", "where": {"buyer_id": "customerId"}, "basis": "tax"}]);
    let connector = build(json!([by_id("buyer", "id")]), retain);
    let results = erase(
        &*connector,
        &customers(["1", "2"]),
        ErasureGuards::default(),
    )
    .await;
    let error = results[0].as_ref().unwrap_err();
    let expected = format!("because {cause} deleted retained rows of invoice");
    assert!(error.detail.contains(&expected), "{error}");
    assert!(results[1].is_ok(), "{results:?}");
}

async fn assert_migration_outdates_scan(build: Build<'_>, name: &str, migration: impl Future) {
    let connector = build(json!([by_id("message", "sender")]), json!([]));
    let attempt = async |customer, scanned: &TargetVersion| {
        let guards = ErasureGuards {
            scanned: Some(scanned),
            ..ErasureGuards::default()
        };
        let result = erase(&*connector, &customers([customer]), guards)
            .await
            .remove(0);
        result.map(drop).map_err(|error| is_target_change(&error))
    };
    let scanned = connector.read_version().await.unwrap().unwrap();
    assert_eq!(attempt("9", &scanned).await, Ok(()), "{name}");
    migration.await;
    assert_eq!(attempt("1", &scanned).await, Err(true), "{name}");
    // A worker knows only the system while no scan has succeeded.
    let unscanned = TargetVersion {
        schema: String::new(),
        ..scanned
    };
    assert_eq!(attempt("1", &unscanned).await, Err(true), "{name}");
}

/// Runs `dialect_migrations` after [`MIGRATIONS`].
async fn assert_guards(
    build: Build<'_>,
    trigger: &str,
    dialect_migrations: &[&str],
    execute: impl AsyncFn(&str),
) {
    assert_held_rows_remain(build).await;
    assert_later_rule_follows_recorded_key(build).await;
    assert_trigger_deletes_no_retained_rows(build, trigger).await;

    for sql in MIGRATIONS.iter().chain(dialect_migrations) {
        Box::pin(assert_migration_outdates_scan(build, sql, execute(sql))).await;
    }

    // The table is named after `customer`, but is no copy of it.
    let mistaken = build(
        json!([by_id("customer", "id"), by_id("customer_address", "id")]),
        json!([]),
    );
    let error = erase(&*mistaken, &customers(["1"]), ErasureGuards::default())
        .await
        .remove(0)
        .unwrap_err();
    assert!(
        error.reason == FailureReason::Refused && error.detail.contains("customer_address.id"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_erasure_changes_only_what_it_may() {
    // Each buyer's erasure updates one invoice and deletes another. Only the first deletes a retained one.
    let fixture = postgres_with_schema(&format!(
        "{SCHEMA}; ALTER TABLE invoice ADD referrer int REFERENCES buyer ON DELETE SET NULL; \
         INSERT INTO invoice VALUES (2, NULL, NULL), (3, 9, 1), (4, 2, 2); \
         CREATE FUNCTION tidy() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN DELETE FROM public.invoice WHERE id = OLD.id; RETURN NULL; END'; \
         CREATE CONSTRAINT TRIGGER tidy AFTER DELETE ON buyer INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION tidy()"
    ))
    .await;
    let target = postgres::target(
        "app",
        Some(fixture.database(&[&fixture.server.address])),
        Vec::new(),
    );
    let add_addresses =
        format!("{ADD_ADDRESSES_SQL}; GRANT ALL ON customer, customer_address TO PUBLIC");
    let build = |erase, retain| {
        fixture.connector_for_target(&with_rules(target.clone(), erase, retain), TEST_LIMITS)
    };
    Box::pin(assert_guards(
        &build,
        "trigger tidy",
        &[
            &add_addresses,
            "CREATE TRIGGER another AFTER UPDATE ON buyer FOR EACH ROW EXECUTE FUNCTION tidy()",
        ],
        async |sql| fixture.server.execute(sql).await,
    ))
    .await;
    assert_eq!(fixture.server.query_value(REMAINING_SQL).await, "1text513");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_erasure_changes_only_what_it_may() {
    let schema = format!(
        "{SCHEMA}; CREATE TRIGGER tidy AFTER DELETE ON buyer FOR EACH ROW DELETE FROM invoice WHERE buyer_id = OLD.id"
    );
    let fixture = MariaDbFixture::with_schema(&[], &schema).await;
    let build = |erase, retain| {
        fixture.connector_for_target(&with_rules(
            mysql::target("shop", Vec::new()),
            erase,
            retain,
        ))
    };
    Box::pin(assert_guards(
        &build,
        // The worker's user lacks the TRIGGER privilege, without which it sees no trigger's name.
        "a trigger or an erasure rule",
        &[ADD_ADDRESSES_SQL],
        async |sql| fixture.server.execute(sql).await,
    ))
    .await;
    assert_eq!(
        fixture.server.query_column(REMAINING_SQL).await,
        ["1text511"]
    );
}

/// Erases customer 1 while customer 2 is held. `write` commits a message once the erasure waits for it.
async fn assert_erasure_yields_to_hold(build: Build<'_>, write: impl Future<Output = ()>) {
    let rules = json!([
        by_id("customer", "id"),
        by_id("message", "sender"),
        by_id("message", "recipient")
    ]);
    let connector = build(rules, json!([]));
    let guards = ErasureGuards {
        held: &customers(["2"]),
        ..ErasureGuards::default()
    };
    let erasure = async {
        let mut reason = Some(FailureReason::Locked);
        while reason == Some(FailureReason::Locked) {
            let result = erase(&*connector, &customers(["1"]), guards)
                .await
                .remove(0);
            reason = result.err().map(|error| error.reason);
        }
        assert_eq!(reason, Some(FailureReason::LegalHold));
    };
    tokio::join!(erasure, write);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_protects_held_rows_while_the_application_writes() {
    let fixture = postgres_with_schema(
        "CREATE TABLE customer (id int PRIMARY KEY); INSERT INTO customer VALUES (1), (2), (3); \
         CREATE TABLE message (sender int REFERENCES customer ON DELETE CASCADE, recipient int)",
    )
    .await;
    let server = &fixture.server;
    let target = postgres::target(
        "app",
        Some(fixture.database(&[&server.address])),
        Vec::new(),
    );
    let build = |erase, retain| {
        fixture.connector_for_target(&with_rules(target.clone(), erase, retain), TEST_LIMITS)
    };
    let application = server.connect_as_superuser().await;
    // The cascade would delete the first message. The second keeps the number of held rows the same.
    for sender in [1, 3] {
        let insert = format!(
            "BEGIN; SELECT FROM customer FOR KEY SHARE; INSERT INTO message VALUES ({sender}, 2)"
        );
        application.batch_execute(&insert).await.unwrap();
        let commit = async {
            let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
            wait_until("the erasure waits", async || {
                server.query_value(waiting).await != "0"
            })
            .await;
            application.batch_execute("COMMIT").await.unwrap();
        };
        assert_erasure_yields_to_hold(&build, commit).await;
    }
    assert_eq!(
        server.query_value("SELECT count(*) FROM message").await,
        "2"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_protects_held_rows_while_the_application_writes() {
    let schema = "CREATE TABLE customer (id int PRIMARY KEY); INSERT INTO customer VALUES (1), (2); \
        CREATE TABLE message (id int PRIMARY KEY, sender int REFERENCES customer (id) ON DELETE CASCADE, recipient int)";
    let fixture = MariaDbFixture::with_schema(&[], schema).await;
    let server = &fixture.server;
    let build = |erase, retain| {
        fixture.connector_for_target(&with_rules(
            mysql::target("shop", Vec::new()),
            erase,
            retain,
        ))
    };
    // A prepared transaction outlives its connection.
    server
        .execute("XA START 'a'; INSERT INTO message VALUES (1, 1, 2); XA END 'a'; XA PREPARE 'a'")
        .await;
    let commit = async {
        let waits = "SELECT variable_value FROM information_schema.global_status WHERE variable_name = 'Innodb_row_lock_waits'";
        wait_until("the erasure waits", async || {
            server.query_column(waits).await != ["0"]
        })
        .await;
        server.execute("XA COMMIT 'a'").await;
    };
    assert_erasure_yields_to_hold(&build, commit).await;
    assert_eq!(
        server.query_column("SELECT count(*) FROM message").await,
        ["1"]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_leaves_a_server_that_new_connections_no_longer_reach() {
    let old = postgres_with_schema(SCHEMA).await;
    let new = AppServer::start_primary(&old.ca, true).await;
    let hosts = old.database(&[&old.server.address, &new.address]);
    let target = postgres::target("app", Some(hosts), Vec::new());
    let target = with_rules(target, json!([by_id("buyer", "id")]), json!([]));
    let connector = old.connector_for_target(&target, TEST_LIMITS);
    let scan_and_erase = async |customer| {
        let scanned = connector.read_version().await.unwrap();
        let guards = ErasureGuards {
            scanned: scanned.as_ref(),
            ..ErasureGuards::default()
        };
        erase(&*connector, &customers([customer]), guards)
            .await
            .remove(0)
            .unwrap();
    };
    scan_and_erase("1").await;

    let admin = connect(&new.superuser_config("postgres")).await.unwrap();
    admin.batch_execute("CREATE DATABASE app").await.unwrap();
    new.execute(&format!(
        "{SCHEMA}; GRANT ALL ON buyer TO PUBLIC; CREATE ROLE domicile_rights; CREATE USER \"{WORKER_ROLE}\" IN ROLE domicile_rights"
    )).await;
    old.server
        .execute(&format!("ALTER ROLE \"{WORKER_ROLE}\" NOLOGIN"))
        .await;
    scan_and_erase("2").await;
    let remaining = "SELECT sum(id)::text FROM buyer";
    assert_eq!(old.server.query_value(remaining).await, "2");
    assert_eq!(new.query_value(remaining).await, "1");
}
