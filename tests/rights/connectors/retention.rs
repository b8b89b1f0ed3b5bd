//! Tests `retain` rules on PostgreSQL and MariaDB.

use domicile::connectors::Connector;
use domicile::requests::model::Severity;
use domicile::requests::workflow_file::{System, Target};
use serde_json::{Value, from_value, json};

use super::mysql::{self, MariaDbFixture};
use super::postgres::{self, WORKER_ROLE, postgres_with_schema, rule};
use super::suite::{TEST_LIMITS, assert_absent, erase, erase_ok, export_ok, identifiers};

const SCHEMA: &str = "CREATE TABLE customer (id int PRIMARY KEY); \
    CREATE TABLE invoice (id int PRIMARY KEY, customer_id int, FOREIGN KEY (customer_id) REFERENCES customer (id) ON DELETE SET NULL); \
    CREATE TABLE item (id int PRIMARY KEY, invoice_id int, FOREIGN KEY (invoice_id) REFERENCES invoice (id)); \
    CREATE TABLE cart (id int PRIMARY KEY, owner int, FOREIGN KEY (owner) REFERENCES customer (id) ON DELETE CASCADE); \
    CREATE TABLE receipt (id int PRIMARY KEY, buyer int, cart_id int, FOREIGN KEY (cart_id) REFERENCES cart (id) ON DELETE CASCADE); \
    INSERT INTO customer VALUES (1), (2), (3); INSERT INTO invoice VALUES (1, 1), (2, 1), (3, 3); INSERT INTO item VALUES (1, 2), (2, 3)";
const COUNTS_SQL: &str = "SELECT CONCAT((SELECT count(*) FROM customer), (SELECT count(*) FROM invoice), (SELECT count(*) FROM item))";
const ADD_CASCADE_SQL: &str = "ALTER TABLE invoice ADD payer int, ADD FOREIGN KEY (payer) REFERENCES customer (id) ON DELETE CASCADE";

pub fn with_rules(mut target: Target, erase_rules: Value, retain_rules: Value) -> Target {
    if let System::PostgreSql { erase, retain, .. } | System::MySql { erase, retain, .. } =
        &mut target.system
    {
        *erase = from_value(erase_rules).unwrap();
        *retain = from_value(retain_rules).unwrap();
    }
    target
}

fn with_retention(target: Target, rules: Value) -> Target {
    with_rules(
        target,
        json!([rule("customer", "id", "customerId", &[])]),
        rules,
    )
}

async fn problems(connector: &dyn Connector) -> String {
    let findings = connector.check().await.unwrap().into_iter();
    findings
        .filter(|f| f.severity != Severity::Advice)
        .map(|f| f.detail)
        .collect()
}

async fn assert_retention(build: impl Fn(Value) -> Box<dyn Connector>, add_cascade: impl Future) {
    let invoice =
        json!({"table": "invoice", "where": {"customer_id": "customerId"}, "basis": "tax"});
    let item = json!({"table": "item", "follow": {"invoice_id": "invoice"}, "basis": "audit"});
    let subjects = ["2", "1"].map(|id| identifiers(&[("customerId", id)]));

    for (table, expected) in [
        (
            "receipt",
            "deleting from cart would also delete retained rows of receipt",
        ),
        ("recipe", "no table"),
    ] {
        let connector =
            build(json!([{"table": table, "where": {"buyer": "customerId"}, "basis": "tax"}]));
        let error = erase(&*connector, &subjects).await.unwrap_err();
        assert!(error.detail.contains(expected), "{error}");
        assert!(problems(&*connector).await.contains(expected));
    }
    let incomplete = problems(&*build(json!([invoice]))).await;
    assert!(
        incomplete.starts_with("rows of item refer to retained rows of invoice"),
        "{incomplete}"
    );

    let connector = build(json!([invoice, item]));
    assert_eq!(problems(&*connector).await, "");
    let (exported, _) = export_ok(&*connector, &subjects[1]).await;
    assert_eq!(
        ["customer", "invoice", "item"].map(|table| exported["rows"][table].as_u64().unwrap()),
        [1, 2, 1]
    );
    let erased = erase_ok(&*connector, &subjects).await;
    assert_eq!(erased[0].get("retained"), None);
    assert_eq!(
        erased[1]["retained"],
        json!([{"table": "invoice", "rows": 2, "basis": "tax"}, {"table": "item", "rows": 1, "basis": "audit"}])
    );
    assert_absent(&*connector, &subjects, &erased).await;

    // No cache may hide a new foreign key from the next batch.
    add_cascade.await;
    let error = erase(&*connector, &subjects).await.unwrap_err();
    assert!(error.detail.contains("foreign key on payer"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_exports_and_names_retained_rows_without_erasing_them() {
    let fixture = postgres_with_schema(SCHEMA).await;
    fixture
        .server
        .execute(&format!(
            "REVOKE UPDATE, DELETE ON invoice, item FROM \"{WORKER_ROLE}\""
        ))
        .await;
    let target = postgres::target(
        "app",
        Some(fixture.database(&[&fixture.server.address])),
        Vec::new(),
    );
    assert_retention(
        |rules| fixture.connector_for_target(&with_retention(target.clone(), rules), TEST_LIMITS),
        fixture.server.execute(ADD_CASCADE_SQL),
    )
    .await;
    assert_eq!(fixture.server.query_value(COUNTS_SQL).await, "132");

    // Swapping the names reverses the cascade without changing any constraint.
    let add_archive = format!(
        "DROP TABLE invoice, item, cart, receipt; CREATE TABLE archive (id int PRIMARY KEY); GRANT ALL ON archive TO \"{WORKER_ROLE}\"; \
         ALTER TABLE customer ADD archive_id int REFERENCES archive ON DELETE CASCADE"
    );
    fixture.server.execute(&add_archive).await;
    let rules = json!([{"table": "archive", "where": {"id": "customerId"}, "basis": "tax"}]);
    let connector = fixture.connector_for_target(&with_retention(target, rules), TEST_LIMITS);
    let subjects = [identifiers(&[("customerId", "3")])];
    erase_ok(&*connector, &subjects).await;
    let swap = "ALTER TABLE archive RENAME TO t; ALTER TABLE customer RENAME TO archive; ALTER TABLE t RENAME TO customer";
    fixture.server.execute(swap).await;
    let error = erase(&*connector, &subjects).await.unwrap_err();
    assert!(error.detail.contains("retained rows of archive"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_exports_and_names_retained_rows_without_erasing_them() {
    let fixture = MariaDbFixture::with_schema(&[], SCHEMA).await;
    assert_retention(
        |rules| {
            fixture.connector_for_target(&with_retention(mysql::target("shop", Vec::new()), rules))
        },
        fixture.server.execute(ADD_CASCADE_SQL),
    )
    .await;
    assert_eq!(fixture.server.query_column(COUNTS_SQL).await, ["132"]);
}
