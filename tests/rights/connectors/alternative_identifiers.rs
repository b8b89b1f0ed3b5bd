//! Tests that a table or collection with two rules is searched by whichever identifier the request
//! contains.

use domicile::api::rights_targets::TableErasure;
use domicile::connectors::{Connector, FailureReason, Presence};
use mongodb::bson::doc;
use serde_json::json;

use super::mongodb::{MongoDbFixture, target};
use super::mysql::MariaDbFixture;
use super::postgres::postgres_with_schema;
use super::suite::{TargetFixture as _, erase, erase_ok, export_ok, identifiers, probe};

/// The identifiers are computed in SQL, because the driver logs this text and the suite searches
/// the logs for them.
const SCHEMA: &str = "CREATE TABLE customer (id int PRIMARY KEY, email varchar(40)); \
    CREATE TABLE orders (id int PRIMARY KEY, customer_id int, FOREIGN KEY (customer_id) REFERENCES customer (id)); \
    INSERT INTO customer VALUES (8406000 + 1, CONCAT('ada', '@either.example')), \
      (8406000 + 2, CONCAT('bob', '@either.example')), (8406000 + 3, NULL), (8406000 + 4, ''); \
    INSERT INTO orders SELECT id - 8406000, id FROM customer";

fn table_rules() -> Vec<TableErasure> {
    serde_json::from_value(json!([
        {"table": "customer", "where": {"id": "customerId"}},
        {"table": "customer", "where": {"email": "email"}},
        {"table": "orders", "follow": {"customer_id": "customer"}},
    ]))
    .unwrap()
}

/// Exports and erases the first customer by email address and the second by ID. Each customer has
/// `record_count` records.
async fn assert_erases_by_either_identifier(connector: &dyn Connector, record_count: usize) {
    let subjects = [
        identifiers(&[("email", "ada@either.example")]),
        identifiers(&[("customerId", "8406002")]),
    ];
    let unsearched = ["customerId", "email"].map(|name| json!({"customer": [name]}));
    for (subject, unsearched) in subjects.iter().zip(&unsearched) {
        let (evidence, items) = export_ok(connector, subject).await;
        assert_eq!(items.len(), record_count, "{items:?}");
        assert_eq!(&evidence["notSearchedBy"], unsearched);
    }
    let presences = probe(connector, &subjects, &[]).await.unwrap();
    assert_eq!(presences, [Ok(Presence::Present), Ok(Presence::Present)]);

    // With only the first subject in the batch, one of the rules has no value to search for.
    let mut evidence = erase_ok(connector, &subjects[..1]).await;
    evidence.push(erase_ok(connector, &subjects).await.remove(1));
    for evidence in &evidence {
        assert_eq!(evidence.found(), Some(true));
        assert!(!evidence.contains_key("cannotHold"), "{evidence:?}");
    }
    let presences = probe(connector, &subjects, &evidence).await.unwrap();
    for (presences, unsearched) in presences.iter().zip(&unsearched) {
        let Ok(Presence::Absent { evidence, .. }) = presences else {
            panic!("{presences:?}");
        };
        assert_eq!(&evidence["notSearchedBy"], unsearched);
    }

    let unusable = [
        identifiers(&[("phone", "5550100200")]),
        identifiers(&[("customerId", "8406003"), ("email", "")]),
    ];
    for result in erase(connector, &unusable).await.unwrap() {
        assert_eq!(result.unwrap_err().reason, FailureReason::Identifier);
    }
    for result in probe(connector, &unusable, &[]).await.unwrap() {
        assert_eq!(result.unwrap_err().reason, FailureReason::Identifier);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_erases_by_either_identifier() {
    let fixture = postgres_with_schema(SCHEMA).await;
    assert_erases_by_either_identifier(&*fixture.connector_for_rules(table_rules()), 2).await;
    let remaining_sql = "SELECT string_agg(id::text, ',' ORDER BY id) FROM orders";
    assert_eq!(fixture.server.query_value(remaining_sql).await, "3,4");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_erases_by_either_identifier() {
    let fixture = MariaDbFixture::with_schema(&[], SCHEMA).await;
    assert_erases_by_either_identifier(&*fixture.connector_for_rules(table_rules()), 2).await;
    let remaining_sql = "SELECT CAST(id AS CHAR) FROM orders ORDER BY id";
    assert_eq!(fixture.server.query_column(remaining_sql).await, ["3", "4"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn mongodb_erases_by_either_identifier() {
    let fixture = MongoDbFixture::new().await;
    let customers = fixture.collection("customer");
    let documents = [
        doc! {"number": 8_406_001, "email": "ada@either.example"},
        doc! {"number": 8_406_002, "email": "bob@either.example"},
        doc! {"number": 8_406_003},
        doc! {"email": []},
    ];
    customers.insert_many(documents).await.unwrap();
    let rules = json!([
        {"collection": "customer", "where": {"number": "customerId"}},
        {"collection": "customer", "where": {"email": "email"}},
    ]);
    let target = target(serde_json::from_value(rules).unwrap());
    assert_erases_by_either_identifier(&*fixture.connector_for_target(&target), 1).await;
    assert_eq!(customers.count_documents(doc! {}).await.unwrap(), 2);
}
