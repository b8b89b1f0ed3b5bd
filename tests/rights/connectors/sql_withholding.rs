//! Tests `withhold` and `disclose` against the catalogs of PostgreSQL and MariaDB.

use domicile::connectors::{Connector, FailureReason};
use serde_json::json;

use super::postgres::rule;
use super::suite::{ExportItem, TEST_LIMITS, export, export_ok, identifiers, with_withhold};
use super::{mysql, postgres};

const SCHEMA_SQL: &str = "
    CREATE TABLE customer (id int PRIMARY KEY, password_hash text(1000000), ssn text, settings json);
    CREATE TABLE device (id int PRIMARY KEY, owner int, fingerprint text, FOREIGN KEY (owner) REFERENCES customer (id) ON DELETE CASCADE);
    INSERT INTO customer VALUES (1, 'not-a-real-hash', '000-00-0000', '{\"api_key\": \"not-a-real-key\", \"theme\": \"dark\"}');
    INSERT INTO device VALUES (7, 1, 'not-a-real-fingerprint')";

async fn assert_secrets_are_withheld_unless_disclosed(
    connect: impl Fn(&[&str]) -> Box<dyn Connector>,
    execute: impl AsyncFn(&str),
) {
    let subject = identifiers(&[("id", "1")]);
    let (evidence, items) = export_ok(&*connect(&[]), &subject).await;
    assert_eq!(
        evidence["withheld"],
        json!({"customer.password_hash": 1, "customer.settings.api_key": 1, "customer.ssn": 1})
    );
    let text = format!("{items:?}");
    for secret in ["not-a-real-hash", "000-00-0000", "not-a-real-key"] {
        assert!(!text.contains(secret), "{text}");
    }

    let disclosing = connect(&["!customer.ssn", "!customer.settings.api_key"]);
    let (evidence, items) = export_ok(&*disclosing, &subject).await;
    assert_eq!(evidence["withheld"], json!({"customer.password_hash": 1}));
    let text = format!("{items:?}");
    assert!(
        text.contains("000-00-0000") && text.contains("not-a-real-key"),
        "{text}"
    );

    // A value of this length is exported as a file.
    execute("UPDATE customer SET password_hash = repeat('not-a-real-hash', 350000)").await;
    let (_, items) = export_ok(&*connect(&[]), &subject).await;
    assert!(
        !items
            .iter()
            .any(|item| matches!(item, ExportItem::File(..)))
    );
    let (_, items) = export_ok(&*connect(&["!customer.password_hash"]), &subject).await;
    assert!(
        items
            .iter()
            .any(|item| matches!(item, ExportItem::File(..)))
    );

    // No rule lists `device`: only the cascade reaches it.
    let filtered = connect(&[
        "customer.password_hash",
        "customer.ssn",
        "customer.settings.api_key",
        "device.fingerprint",
    ]);
    let (_, items) = export_ok(&*filtered, &subject).await;
    let [ExportItem::Record(_, row), ExportItem::Record(_, device)] = &items[..] else {
        panic!("{items:?}");
    };
    assert_eq!(
        (&row["id"], &row["ssn"]),
        (&json!(1), &json!({"withheld": true}))
    );
    assert_eq!(
        *device,
        json!({"id": 7, "owner": 1, "fingerprint": {"withheld": true}})
    );
    let row = row.to_string();
    assert!(row.contains("dark") && !row.contains("not-a-real"), "{row}");

    execute("ALTER TABLE customer RENAME COLUMN ssn TO tin").await;
    let (result, items) = export(&*filtered, &subject, usize::MAX).await;
    let failure = result.unwrap_err();
    assert_eq!((failure.reason, items.len()), (FailureReason::Missing, 0));
    assert!(failure.detail.contains("customer.ssn"), "{failure}");
}

fn postgres_connector(
    fixture: &postgres::PostgresFixture,
    withhold: &[&str],
) -> Box<dyn Connector> {
    let store = fixture.database(&[&fixture.server.address]);
    let target = postgres::target("app", Some(store), vec![rule("customer", "id", "id", &[])]);
    fixture.connector_for_target(&with_withhold(target, withhold), TEST_LIMITS)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_secrets_are_withheld_unless_disclosed() {
    let fixture =
        postgres::postgres_with_schema(&SCHEMA_SQL.replace("text(1000000)", "text")).await;
    let connect = |withhold: &[&str]| postgres_connector(&fixture, withhold);
    assert_secrets_are_withheld_unless_disclosed(connect, async |sql| {
        fixture.server.execute(sql).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_secrets_are_withheld_unless_disclosed() {
    let fixture = mysql::MariaDbFixture::with_schema(&[], SCHEMA_SQL).await;
    let connect = |withhold: &[&str]| {
        let target = mysql::target("shop", vec![rule("customer", "id", "id", &[])]);
        fixture.connector_for_target(&with_withhold(target, withhold))
    };
    assert_secrets_are_withheld_unless_disclosed(connect, async |sql| {
        fixture.server.execute(sql).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checks_cascading_partition_under_parent_name() {
    let fixture = postgres::postgres_with_schema(
        "CREATE TABLE customer (id int PRIMARY KEY);
         CREATE TABLE login (owner int REFERENCES customer ON DELETE CASCADE, token text) PARTITION BY LIST (owner);
         CREATE TABLE login_all PARTITION OF login DEFAULT;
         CREATE TABLE staff (password text)",
    )
    .await;
    let by_parent = postgres_connector(&fixture, &["login.token"]);
    export_ok(&*by_parent, &identifiers(&[("id", "1")])).await;
    let by_partition = postgres_connector(&fixture, &["login_all.token"]);
    let (result, _) = export(&*by_partition, &identifiers(&[("id", "1")]), usize::MAX).await;
    assert_eq!(result.unwrap_err().reason, FailureReason::Missing);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checks_partition_with_own_foreign_key_under_parent_name() {
    let fixture = postgres::postgres_with_schema(
        "CREATE TABLE customer (id int PRIMARY KEY);
         CREATE TABLE login (owner int, token text) PARTITION BY LIST (owner);
         CREATE TABLE login_all PARTITION OF login (FOREIGN KEY (owner) REFERENCES customer ON DELETE CASCADE) DEFAULT",
    )
    .await;
    let by_parent = postgres_connector(&fixture, &["login.token"]);
    export_ok(&*by_parent, &identifiers(&[("id", "1")])).await;
    let by_partition = postgres_connector(&fixture, &["login_all.token"]);
    let (result, _) = export(&*by_partition, &identifiers(&[("id", "1")]), usize::MAX).await;
    assert_eq!(result.unwrap_err().reason, FailureReason::Missing);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entry_for_partitioned_table_applies_to_listed_partition() {
    let fixture = postgres::postgres_with_schema(
        "CREATE TABLE person (id int, score text) PARTITION BY LIST (id);
         CREATE TABLE customer PARTITION OF person DEFAULT;
         INSERT INTO person VALUES (1, 'low')",
    )
    .await;
    let connector = postgres_connector(&fixture, &["person.score"]);
    let (_, items) = export_ok(&*connector, &identifiers(&[("id", "1")])).await;
    let [ExportItem::Record(_, row)] = &items[..] else {
        panic!("{items:?}");
    };
    assert_eq!(*row, json!({"id": 1, "score": {"withheld": true}}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_secrets_are_withheld_in_cascading_tables() {
    let schema = "CREATE TABLE customer (id int PRIMARY KEY);
         CREATE TABLE login (id int PRIMARY KEY, owner int, token text, FOREIGN KEY (owner) REFERENCES customer (id) ON DELETE CASCADE);
         INSERT INTO customer VALUES (1);
         INSERT INTO login VALUES (7, 1, 'not-a-real-token')";
    let fixture = mysql::MariaDbFixture::with_schema(&[], schema).await;
    let target = mysql::target("shop", vec![rule("customer", "id", "id", &[])]);
    let connector = fixture.connector_for_target(&target);
    let (evidence, _) = export_ok(&*connector, &identifiers(&[("id", "1")])).await;
    assert_eq!(evidence["withheld"], json!({"login.token": 1}));
}
