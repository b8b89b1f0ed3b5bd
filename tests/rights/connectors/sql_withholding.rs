//! Tests `withhold` and the detection of secrets against the catalogs of PostgreSQL and MariaDB.

use domicile::connectors::{Connector, FailureReason};
use domicile::requests::model::Severity;
use serde_json::json;

use super::postgres::rule;
use super::suite::{ExportItem, TEST_LIMITS, export, export_ok, identifiers, with_withhold};
use super::{mysql, postgres};

const SCHEMA_SQL: &str = "
    CREATE TABLE customer (id int PRIMARY KEY, password_hash text, ssn text, settings json);
    CREATE TABLE device (id int PRIMARY KEY, owner int, fingerprint text, FOREIGN KEY (owner) REFERENCES customer (id) ON DELETE CASCADE);
    INSERT INTO customer VALUES (1, 'not-a-real-hash', '000-00-0000', '{\"api_key\": \"not-a-real-key\", \"theme\": \"dark\"}');
    INSERT INTO device VALUES (7, 1, 'not-a-real-fingerprint')";

async fn secret_advice(connector: &dyn Connector) -> Vec<String> {
    let findings = connector.check().await.unwrap().into_iter();
    let advice =
        findings.filter(|f| f.severity == Severity::Advice && f.detail.contains("secrets"));
    advice.map(|finding| finding.detail).collect()
}

async fn assert_secrets_are_flagged_until_withheld(
    connect: impl Fn(&[&str]) -> Box<dyn Connector>,
    execute: impl AsyncFn(&str),
) {
    let subject = identifiers(&[("id", "1")]);
    let unfiltered = connect(&[]);
    let (evidence, _) = export_ok(&*unfiltered, &subject).await;
    assert_eq!(
        evidence["possibleSecrets"],
        json!([
            "customer.password_hash",
            "customer.settings.api_key",
            "customer.ssn"
        ])
    );
    let advice = secret_advice(&*unfiltered).await.concat();
    assert!(
        advice.contains("secrets: customer.password_hash, customer.ssn. "),
        "{advice}"
    );

    // No rule lists `device`: only the cascade reaches it.
    let filtered = connect(&[
        "customer.password_hash",
        "customer.ssn",
        "customer.settings.api_key",
        "device.fingerprint",
    ]);
    let (evidence, items) = export_ok(&*filtered, &subject).await;
    assert_eq!(evidence.get("possibleSecrets"), None);
    assert_eq!(secret_advice(&*filtered).await, [""; 0]);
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
async fn postgresql_secrets_are_flagged_until_withheld() {
    let fixture = postgres::postgres_with_schema(SCHEMA_SQL).await;
    let connect = |withhold: &[&str]| postgres_connector(&fixture, withhold);
    assert_secrets_are_flagged_until_withheld(connect, async |sql| {
        fixture.server.execute(sql).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_secrets_are_flagged_until_withheld() {
    let fixture = mysql::MariaDbFixture::with_schema(&[], SCHEMA_SQL).await;
    let connect = |withhold: &[&str]| {
        let target = mysql::target("shop", vec![rule("customer", "id", "id", &[])]);
        fixture.connector_for_target(&with_withhold(target, withhold))
    };
    assert_secrets_are_flagged_until_withheld(connect, async |sql| {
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
    let advice = secret_advice(&*postgres_connector(&fixture, &[]))
        .await
        .concat();
    assert!(advice.contains("secrets: login.token. "), "{advice}");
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
    let advice = secret_advice(&*postgres_connector(&fixture, &[]))
        .await
        .concat();
    assert!(advice.contains("secrets: login.token. "), "{advice}");
    let by_partition = postgres_connector(&fixture, &["login_all.token"]);
    let (result, _) = export(&*by_partition, &identifiers(&[("id", "1")]), usize::MAX).await;
    assert_eq!(result.unwrap_err().reason, FailureReason::Missing);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entry_for_partitioned_table_applies_to_listed_partition() {
    let fixture = postgres::postgres_with_schema(
        "CREATE TABLE person (id int, ssn text) PARTITION BY LIST (id);
         CREATE TABLE customer PARTITION OF person DEFAULT;
         INSERT INTO person VALUES (1, '000-00-0000')",
    )
    .await;
    let connector = postgres_connector(&fixture, &["person.ssn"]);
    let (_, items) = export_ok(&*connector, &identifiers(&[("id", "1")])).await;
    let [ExportItem::Record(_, row)] = &items[..] else {
        panic!("{items:?}");
    };
    assert_eq!(*row, json!({"id": 1, "ssn": {"withheld": true}}));
    assert_eq!(secret_advice(&*connector).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_secrets_are_flagged_in_cascading_tables() {
    let schema = "CREATE TABLE customer (id int PRIMARY KEY);
         CREATE TABLE login (id int PRIMARY KEY, owner int, token text, FOREIGN KEY (owner) REFERENCES customer (id) ON DELETE CASCADE);
         CREATE TABLE staff (password text)";
    let fixture = mysql::MariaDbFixture::with_schema(&[], schema).await;
    let target = mysql::target("shop", vec![rule("customer", "id", "id", &[])]);
    let connector = fixture.connector_for_target(&with_withhold(target, &[]));
    let advice = secret_advice(&*connector).await.concat();
    assert!(advice.contains("secrets: login.token. "), "{advice}");
}
