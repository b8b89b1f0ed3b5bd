//! Tests the account lookup of each connector that has one.

use domicile::api::rights_targets::{Resolution, TableErasure};
use domicile::connectors::{Connector, FailureReason};
use domicile::erasure::account_search::AccountTable;
use domicile::requests::model::Identifiers;
use domicile::requests::resolution::AccountSearch;
use domicile::requests::workflow_file::System;
use serde_json::{Value, from_value, json};

use super::mysql::MariaDbFixture;
use super::postgres::{postgres_with_schema, rule};
use super::suite::{
    TEST_LIMITS, TargetFixture as _, as_subjects, erase_ok, export_ok, identifiers, is_absent,
    probe,
};
use super::webhook::{self, WebhookFixture};

const SCHEMA: &str = "CREATE TABLE customer (id int PRIMARY KEY, email varchar(40), card varchar(9)); \
    CREATE TABLE orders (id int PRIMARY KEY, customer_id int); CREATE TABLE guest (email varchar(40) PRIMARY KEY); \
    INSERT INTO customer VALUES (1, 'One', 'a'), (3, 'two', NULL), (2, 'two', ''), (4, 'twö', 'b'); \
    ALTER TABLE customer ADD seen date; UPDATE customer SET seen = '2024-05-01' WHERE id = 1; \
    INSERT INTO orders VALUES (1, NULL), (2, 1); INSERT INTO guest VALUES (CONCAT('guest', '@lookup.example'))";

fn rules() -> Vec<TableErasure> {
    vec![
        rule("orders", "customer_id", "customerId", &[]),
        rule("guest", "email", "email", &[]),
    ]
}

async fn look_up(connector: &dyn Connector, resolution: &Resolution, addresses: &[&str]) -> Value {
    let subjects = Vec::from_iter(
        addresses
            .iter()
            .map(|address| identifiers(&[("email", address)])),
    );
    let results = connector
        .resolve(resolution, &as_subjects(&subjects))
        .await
        .unwrap();
    results
        .into_iter()
        .map(|result| result.map_or_else(|e| json!(e.reason.as_str()), |accounts| json!(accounts)))
        .collect()
}

async fn assert_mistyped_id_reveals_its_account(connector: &dyn Connector) {
    let resolution = json!({
        "target": "app", "table": "customer", "where": {"email": "email"},
        "compare": [{"column": "email", "like": "AnyCase"}], "yields": {"customerId": "id"},
        "displayColumns": ["seen", "card"],
    });
    let mut resolution: Resolution = from_value(resolution).unwrap();
    let search = AccountSearch {
        submitted: identifiers(&[("email", "oNE"), ("customerId", "4")]),
        known: Vec::new(),
    };
    let table = AccountTable::new(connector, &resolution, &[]);
    let mut results = table.search(&[search]).await.unwrap();
    table.add_details(&mut results).await.unwrap();
    let found = results.remove(0).unwrap();
    assert_eq!(
        json!([found.matches, found.named]),
        json!([[{"customerId": "1", "email": "One"}], [{"customerId": "4", "email": "twö"}]])
    );
    assert_eq!(
        json!(Vec::from_iter(found.details)),
        json!([[{"customerId": "1"}, {"card": "a", "seen": "2024-05-01"}], [{"customerId": "4"}, {"card": "b"}]])
    );
    resolution.display_columns.push("nickname".into());
    let error = connector.resolve(&resolution, &[]).await.unwrap_err();
    assert!(error.detail.contains("no column nickname"), "{error}");
}

async fn assert_sql_lookup(connector: &dyn Connector) {
    assert_mistyped_id_reveals_its_account(connector).await;
    let mut resolution: Resolution = from_value(json!({
        "target": "app", "table": "customer", "where": {"email": "email"},
        "compare": [{"column": "email", "like": "AnyCase"}], "yields": {"customerId": "id", "loyalty": "card"},
    }))
    .unwrap();
    assert_eq!(
        look_up(connector, &resolution, &[" ", "oNE", "two", "t%"]).await,
        json!(["identifier", [{"customerId": "1", "loyalty": "a"}], [{"customerId": "2"}, {"customerId": "3"}], []])
    );
    resolution.yields.insert("loyalty".into(), "cart".into());
    let error = connector.resolve(&resolution, &[]).await.unwrap_err();
    assert!(
        error.reason == FailureReason::Missing && error.detail.contains("cart"),
        "{error}"
    );

    // A data subject without an account.
    let guests: [Identifiers; 1] =
        from_value(json!([{"customerId": [], "email": "guest@lookup.example"}])).unwrap();
    let (evidence, items) = export_ok(connector, &guests[0]).await;
    assert_eq!(
        (items.len(), &evidence["notSearchedBy"]),
        (1, &json!({"orders": ["customerId"]}))
    );
    let erased = erase_ok(connector, &guests).await;
    assert_eq!(erased[0]["rows"], json!({"guest": 1, "orders": 0}));
    assert!(is_absent(
        &probe(connector, &guests, &erased).await.unwrap()[0]
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_looks_up_accounts() {
    let fixture = postgres_with_schema(SCHEMA).await;
    fixture
        .server
        .execute("REVOKE DELETE ON customer FROM \"rights-w-worker\"")
        .await;
    assert_sql_lookup(&*fixture.connector_for_rules(rules())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_looks_up_accounts() {
    let fixture = MariaDbFixture::with_schema(&[], SCHEMA).await;
    assert_sql_lookup(&*fixture.connector_for_rules(rules())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn example_webhook_looks_up_accounts() {
    let fixture = WebhookFixture::new().await;
    fixture.sql("CREATE TABLE account (id, email)", &[]);
    fixture.sql(
        "INSERT INTO account VALUES (1, 'one'), ('3', 'two'), (2, 'two'), (1.5, 'odd')",
        &[],
    );
    let mut target = webhook::target(&fixture.url());
    if let System::Webhook(service) = &mut target.system {
        service.resolve_url = Some(format!("{}/resolve", fixture.url()));
    }
    let connector = webhook::webhook_connector(&target, fixture.credentials.path(), TEST_LIMITS);
    let yielding = |field: &str| -> Resolution {
        from_value(json!({"target": "letters", "where": {"email": "email"}, "yields": {"customerId": field}})).unwrap()
    };
    assert_eq!(
        look_up(&*connector, &yielding("id"), &["odd", "one", "two", "none"]).await,
        json!(["refused", [{"customerId": "1"}], [{"customerId": "2"}, {"customerId": "3"}], []])
    );
    assert_eq!(
        look_up(&*connector, &yielding("misspelled"), &["one"]).await,
        json!(["refused"])
    );
}
